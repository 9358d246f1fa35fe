//! Finds the items that match a request's text, and re-orders the best of them by the user's taste.

use super::personalized_similar::{best_unboosted, order_by_taste};
use super::{PreparedQuery, read_item_query};
use crate::backend::{PipelineBackend, read_one_shard};
use crate::context::QueryContext;
use crate::report::QueryReport;
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{ItemReadRequest, ReadKind, RetrievalSource, ShardRequest, ShardResponse};
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::text_encoder::TextEmbedding;
use docent_types::{ItemId, Result};

/// The number of matches from which a page is filled, beyond its own size. Boosts, caps and taste choose among them.
const SPARE_MATCHES: u32 = 200;

/// Returns the model's query for a text, or `None` with a warning if the model can do nothing with it.
pub(super) async fn model_query(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    text: &str,
    report: &mut QueryReport,
) -> Result<Option<EncodedQuery>> {
    // Any shard can encode a text. Routing by its hash spreads the load.
    let routing_id = ItemId::new(fingerprint(text).to_string())?;
    let embedding = read_embedding(context, version, text, &routing_id).await.unwrap_or_else(|error| {
        // The cause may name files and nodes, which `docent status` shows only to operators.
        tracing::debug!(%error, "could not encode the text of a request");
        report.warn("text was matched by its words alone, because the text encoder is busy or does not work");
        None
    });
    let kind = ReadKind::TextQuery { version, text: text.to_owned(), embedding };
    let query = read_item_query(context, version, kind, &routing_id).await?;
    if version == 0 {
        report.warn("text needs a model; run `docent train`");
    } else if query.is_none() {
        report.warn("text had no effect: it has no usable word, or the model's algorithm does not read content");
    }
    Ok(query)
}

/// Encodes a request's text with the encoder that the model `version` was trained with. Returns `None` if it had none.
async fn read_embedding(
    context: &QueryContext<'_, impl PipelineBackend>,
    version: u64,
    text: &str,
    routing_id: &ItemId,
) -> Result<Option<TextEmbedding>> {
    let backend = context.backend;
    let Some(encoder) = backend.collection().models.get(&version).and_then(|model| model.text_encoder) else {
        return Ok(None);
    };
    let shard = backend.item_shard(routing_id)?;
    let kind = ReadKind::TextEmbedding { encoder, text: text.to_owned() };
    let request = ShardRequest::ReadItems(ItemReadRequest { kind, shards: vec![(shard, vec![routing_id.clone()])] });
    let extract_results = |response| match response {
        ShardResponse::TextEmbeddings(results) => Some(results),
        _ => None,
    };
    read_one_shard(backend, shard, version, &request, extract_results, context.partial_deadline(40)).await.map(Some)
}

/// Limits the query's first channel to the items that match at all, and lets `taste` re-order them.
pub(super) async fn rank_matches(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &mut PreparedQuery,
    taste: Option<&RetrievalSource>,
    report: &mut QueryReport,
) {
    let Some(channel) = query.channels.first().filter(|channel| !channel.is_backfill) else { return };
    let limit = (context.page_size + SPARE_MATCHES).min(MAX_RESPONSE_ITEMS);
    let mut matches = best_unboosted(context, query, &channel.retrieval_source, limit, report).await;
    matches.retain(|item| item.score > 0.0);
    let ranked = order_by_taste(context, query, &matches, 0.0, taste, report).await;
    query.channels[0].retrieval_source = RetrievalSource::Scored(ranked);
}
