//! Reads a user's recent items, and chooses the one with which `because_you_viewed` begins.

use super::read_similar_query;
use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::hydrate::is_visible;
use crate::stages::load_user::UserContext;
use crate::stages::retrieve::to_candidate;
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_proto::internal::shard::{
    RecentItemsRequest, RetrievalSource, ShardRequest, ShardResponse, unexpected_shard_response,
};
use docent_types::history_list::{HistoryList, RecentItem};
use docent_types::item::Item;
use docent_types::query::{ItemSource, RecommendedItem, ScoredItem};
use docent_types::{ItemId, Result};
use std::collections::BTreeSet;

/// The number of a user's newest likes that may become the source of a list.
const MAX_SOURCE_CANDIDATES: usize = 20;
/// The number of those whose metadata is read at once. Nearly always the first will do.
const SOURCES_PER_FETCH: usize = 4;

/// The item with which a list of similar items begins.
pub(super) struct SourceItem {
    pub(super) item: RecommendedItem,
    pub(super) similar_query: EncodedQuery,
}

/// Returns the user's items, newest first. There are none without consent, and none if the user's shard does not
/// respond, which the coverage reports.
pub(crate) async fn read_recent(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    list: HistoryList,
    event_types: Option<&[String]>,
    report: &mut QueryReport,
) -> Result<Vec<RecentItem>> {
    let Some(resolved) = user.resolved.as_ref().filter(|user| user.consent.recommend) else { return Ok(Vec::new()) };
    let request = ShardRequest::ListRecentItems(RecentItemsRequest {
        shard: resolved.shard,
        user_id: resolved.id.clone(),
        list,
        event_types: event_types.map(<[String]>::to_vec),
        pending_events: user.usable_pending_events(&context.request).to_vec(),
    });
    match context.backend.read_from_leader(resolved.shard, &request, context.partial_deadline(50)).await {
        Ok(ShardResponse::RecentItems(items)) => Ok(items),
        Ok(_) => Err(unexpected_shard_response(resolved.shard)),
        Err(error) => {
            tracing::debug!(shard = %resolved.shard, %error, "could not read a user's recent items");
            report.coverage.record_missing_user_state(resolved.shard);
            Ok(Vec::new())
        }
    }
}

/// Returns the ranking of these items, in which the k-th has the score 1 / k.
pub(crate) fn in_given_order<'a>(item_ids: impl Iterator<Item = &'a ItemId>) -> RetrievalSource {
    let ranked = item_ids.zip(1_u16..);
    let scored = ranked.map(|(id, rank)| ScoredItem { item_id: id.clone(), score: f32::from(rank).recip() });
    RetrievalSource::Scored(scored.collect())
}

/// Returns the newest of the `recent` likes that the user may be shown and that the model knows, other than the page's
/// item. A later page keeps the item of the first, and a row of a page takes another one than the rows above it.
pub(super) async fn choose_source(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    recent: &[RecentItem],
    report: &mut QueryReport,
) -> Result<Option<SourceItem>> {
    let request = &*context.request;
    if user.model_version == 0 {
        report.warn("because_you_viewed needs a model; run `docent train`");
        return Ok(None);
    }
    let is_candidate = |item_id: &&ItemId| {
        context.cursor.source_item.is_none_or(|source| source == fingerprint(item_id.as_str()))
            && !user.is_blocked(item_id)
            && request.page_item_id.as_ref() != Some(*item_id)
            && !request.used_source_ids.contains(item_id)
    };
    let recent_ids = recent.iter().map(|item| &item.item_id);
    let candidates = Vec::from_iter(recent_ids.filter(is_candidate).take(MAX_SOURCE_CANDIDATES).cloned());

    for item_ids in candidates.chunks(SOURCES_PER_FETCH) {
        for item in fetch_nameable(context, item_ids, report).await? {
            match read_similar_query(context, user.model_version, &item.item_id).await {
                Ok(Some(similar_query)) => {
                    let source =
                        to_candidate(ScoredItem { item_id: item.item_id.clone(), score: 0.0 }, ItemSource::History);
                    return Ok(Some(SourceItem {
                        item: RecommendedItem { item: Some(item), ..source },
                        similar_query,
                    }));
                }
                Ok(None) => {}
                Err(error) => {
                    tracing::debug!(%error, "could not build the query for an item of a user's history");
                    report.coverage.record_missing_user_state(context.backend.item_shard(&item.item_id)?);
                }
            }
        }
    }
    Ok(None)
}

/// Returns those of the items that a heading may name. They keep their order, but those without a title come last.
async fn fetch_nameable(
    context: &QueryContext<'_, impl PipelineBackend>,
    item_ids: &[ItemId],
    report: &mut QueryReport,
) -> Result<Vec<Item>> {
    let wanted = BTreeSet::from_iter(item_ids.iter().cloned());
    let mut states = context.backend.fetch_items(&wanted, None, context.partial_deadline(30)).await?.states;
    let mut items = Vec::new();
    for item_id in item_ids {
        match states.remove(item_id) {
            Some(Some(state)) if is_visible(&state, context.now_ms) && !context.is_ancillary(&state.item) => {
                items.push(state.item);
            }
            Some(_) => {}
            None => report.coverage.record_missing_user_state(context.backend.item_shard(item_id)?),
        }
    }
    items.sort_by_key(|item| item.title.is_none());
    Ok(items)
}
