//! Stage: gives each item that the model chose its reasons, which are the history items that contributed most to its
//! score. It runs only if the request sets `explain`.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::stages::build_query::{PreparedQuery, fold_in_basket};
use crate::stages::hydrate::is_visible;
use docent_proto::internal::shard::{ShardRequest, ShardResponse, unexpected_shard_response};
use docent_types::query::{ItemSource, QuerySubject, RecommendationReason, RecommendedItem};
use docent_types::{ItemId, Result};
use std::collections::BTreeSet;

/// Adds reasons to `items`. A failure leaves them without reasons and does not fail the request.
///
/// A reason shows an item to the user, so it names only items that are known to be visible and not blocked.
pub(crate) async fn add_reasons(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    items: &mut [RecommendedItem],
) {
    let model_items: Vec<&mut RecommendedItem> =
        items.iter_mut().filter(|item| item.source == ItemSource::Model).collect();
    let candidates = model_items.iter().map(|item| item.item_id.clone()).collect();
    let contributions = match fetch_contributions(context, query, candidates).await {
        Ok(contributions) => contributions,
        Err(error) => {
            tracing::debug!(%error, "could not read score contributions; the response has no reasons");
            return;
        }
    };

    let reason_ids: BTreeSet<ItemId> = contributions
        .iter()
        .flatten()
        .map(|(item_id, _)| item_id.clone())
        .filter(|item_id| !query.user.is_blocked(item_id))
        .collect();
    let Ok(fetched) = context.backend.fetch_items(&reason_ids, context.deadline).await else { return };

    for (item, item_contributions) in model_items.into_iter().zip(contributions) {
        for (item_id, contribution) in item_contributions {
            if let Some(Some(state)) = fetched.states.get(&item_id)
                && is_visible(state, context.now_ms)
                && !context.is_ancillary(&state.item)
            {
                item.reasons.push(RecommendationReason { item_id, title: state.item.title.clone(), contribution });
            }
        }
    }
}

/// Returns, for each candidate in order, the history or basket items that add most to its score, with the amounts.
async fn fetch_contributions(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    candidates: Vec<ItemId>,
) -> Result<Vec<Vec<(ItemId, f32)>>> {
    if candidates.is_empty() {
        return Ok(Vec::new());
    }
    let version = query.user.model_version;
    if let QuerySubject::Basket(events, _) = &context.request.subject {
        return Ok(fold_in_basket(context, version, events, candidates).await?.reasons);
    }

    let Some(user) = &query.user.resolved else { return Ok(Vec::new()) };
    let request = ShardRequest::Explain {
        shard: user.shard,
        tenant: context.backend.tenant(),
        user_id: user.id.clone(),
        version,
        candidates,
        reasons: context.reason_options(version),
    };
    match context.backend.read_from_leader(user.shard, &request, context.partial_deadline(60)).await? {
        ShardResponse::Contributions(contributions) => Ok(contributions),
        _ => Err(unexpected_shard_response(user.shard)),
    }
}
