//! The reads from shards on which reasons rest.

use crate::backend::{PipelineBackend, ReplicaRead, group_by_shard, read_one_shard};
use crate::basket;
use crate::context::QueryContext;
use crate::coverage::CoverageTracker;
use crate::exclusions::ExcludedItems;
use crate::stages::build_query::{PreparedQuery, fold_in_basket};
use crate::stages::retrieve::{ScanRequest, scan_item_shards};
use docent_proto::internal::reasons::{ExplainedHistory, MeasureReasonsRequest, MeasuredReasons};
use docent_proto::internal::shard::{
    ItemReadRequest, PerShard, PopularitySearch, ReadKind, RetrievalSource, ShardRequest, ShardResponse,
    unexpected_shard_response,
};
use docent_rules::filter::{ItemFilter, ScanFilter};
use docent_types::query::{BasketEvent, EventSignal, FeatureContribution, QuerySubject, ScoredItem};
use docent_types::{ItemId, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The number of most popular items that stand for the catalog.
const SAMPLE_SIZE: u32 = 50;
/// In a small catalog, at most one item in this many is a best seller.
const ITEMS_PER_BEST_SELLER: u64 = 20;

/// Returns, for each candidate in order, the history or basket items that add most to its channels' scores, with the
/// amounts.
pub(super) async fn estimates(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    candidates: &[ItemId],
) -> Result<Vec<Vec<(ItemId, f32)>>> {
    let version = query.user.model_version;
    if let QuerySubject::Basket(events, _) = &context.request.subject {
        return Ok(fold_in_basket(context, version, events, candidates.to_vec()).await?.reasons);
    }

    let Some(user) = &query.user.resolved else { return Ok(Vec::new()) };
    let request = ShardRequest::Explain {
        shard: user.shard,
        user_id: user.id.clone(),
        version,
        candidates: candidates.to_vec(),
        reasons: context.reason_options(version),
        pending_events: context.pending_signals(),
    };
    match context.backend.read_from_leader(user.shard, &request, context.partial_deadline(60)).await? {
        ShardResponse::Contributions(contributions) => Ok(contributions),
        _ => Err(unexpected_shard_response(user.shard)),
    }
}

/// Measures what the likes of `shortlist` do for each candidate.
pub(super) async fn measure(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    candidates: &[ItemId],
    shortlist: Vec<ItemId>,
) -> Result<MeasuredReasons> {
    let backend = context.backend;
    // The history of someone who merely views a list is never read, because that would need another permission.
    let (shard, history) = match (&context.request.subject, &query.user.resolved) {
        (QuerySubject::User(_) | QuerySubject::BuyAgain(..), Some(user)) => {
            (user.shard, ExplainedHistory::User(user.id.clone()))
        }
        (QuerySubject::Basket(events, _), _) if !events.is_empty() => {
            (backend.item_shard(&events[0].item_id)?, ExplainedHistory::Basket(signals(context, events)))
        }
        (QuerySubject::BoughtTogether(cart), _) if !cart.is_empty() => {
            let events: Vec<BasketEvent> = cart.iter().cloned().map(BasketEvent::like).collect();
            (backend.item_shard(&cart[0])?, ExplainedHistory::Cart(signals(context, &events)))
        }
        _ => return Ok(MeasuredReasons::default()),
    };

    let is_stored = matches!(history, ExplainedHistory::User(_));
    let version = query.user.model_version;
    let request = ShardRequest::MeasureReasons(MeasureReasonsRequest {
        shard,
        history,
        version,
        context: context.request.context.clone(),
        at_ms: context.at_ms().unwrap_or(context.now_ms),
        candidates: candidates.to_vec(),
        shortlist,
        pending_events: context.pending_signals(),
    });
    let deadline = context.partial_deadline(70);
    if !is_stored {
        return read_one_shard(backend, shard, version, &request, extract_measured, deadline).await;
    }
    let response = backend.read_from_leader(shard, &request, deadline).await?;
    match extract_measured(response).unwrap_or_default().pop() {
        Some((_, result)) => result,
        None => Err(unexpected_shard_response(shard)),
    }
}

fn signals(context: &QueryContext<'_, impl PipelineBackend>, events: &[BasketEvent]) -> Vec<EventSignal> {
    let schema = context.schema();
    basket::signals(events, schema, context.request_time_ms()).map(|signal| signal.to_event_signal(schema)).collect()
}

fn extract_measured(response: ShardResponse) -> Option<PerShard<MeasuredReasons>> {
    match response {
        ShardResponse::MeasuredReasons(results) => Some(results),
        _ => None,
    }
}

/// Returns the ranking features behind the scores of items, whether or not they are eligible. There are none unless a
/// model ranks the list.
pub(crate) async fn features(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item_ids: &[ItemId],
) -> Result<BTreeMap<ItemId, Vec<FeatureContribution>>> {
    let main_source = query.main_channel().map(|channel| channel.retrieval_source.clone());
    let Some(RetrievalSource::Model { version, query: model_query }) = main_source else { return Ok(BTreeMap::new()) };

    let backend = context.backend;
    let ids_by_shard = group_by_shard(backend, item_ids.iter().cloned())?;
    let read = ReplicaRead {
        shards: ids_by_shard.keys().copied().collect(),
        build_request: &|shards| {
            let shards = shards.iter().map(|shard| (*shard, ids_by_shard.get(shard).cloned().unwrap_or_default()));
            ShardRequest::ReadItems(ItemReadRequest {
                kind: ReadKind::Features { version, query: model_query.clone() },
                shards: shards.collect(),
            })
        },
        extract_results: |response| match response {
            ShardResponse::Features(results) => Some(results),
            _ => None,
        },
        model_version: Some(version),
    };
    let results = backend.read_from_replicas(read, context.partial_deadline(50)).await;
    if let Some(error) = results.missing.into_values().next() {
        return Err(error);
    }
    let mut features = BTreeMap::new();
    for reply in results.replies {
        features.extend(ids_by_shard.get(&reply.shard).into_iter().flatten().cloned().zip(reply.value));
    }
    Ok(features)
}

/// The most popular items of the catalog.
#[derive(Default)]
pub(super) struct CatalogSample {
    pub(super) item_ids: Vec<ItemId>,
    pub(super) best_seller_ids: Vec<ItemId>,
}

pub(super) async fn catalog_sample(context: &QueryContext<'_, impl PipelineBackend>) -> CatalogSample {
    let mut coverage = CoverageTracker::default();
    let hits = scan_popular(context, ItemFilter::default(), SAMPLE_SIZE, &mut coverage).await;
    let best_seller_count = (coverage.finish().items / ITEMS_PER_BEST_SELLER) as usize;
    let best_sellers = hits.iter().take(best_seller_count).filter(|hit| hit.score > 0.0);
    let best_seller_ids = best_sellers.map(|hit| hit.item_id.clone()).collect();
    CatalogSample { item_ids: hits.into_iter().map(|hit| hit.item_id).collect(), best_seller_ids }
}

/// Returns those of `item_ids` whose popularity is positive. Their scores in a list do not tell, because boosts and the
/// click model change them.
pub(super) async fn liked_items(
    context: &QueryContext<'_, impl PipelineBackend>,
    item_ids: &[ItemId],
) -> BTreeSet<ItemId> {
    let popularities = popularities(context, item_ids).await;
    popularities.into_iter().filter(|(_, popularity)| *popularity > 0.0).map(|(item_id, _)| item_id).collect()
}

/// Returns the popularity of those of `item_ids` whose shards respond.
pub(super) async fn popularities(
    context: &QueryContext<'_, impl PipelineBackend>,
    item_ids: &[ItemId],
) -> BTreeMap<ItemId, f32> {
    if item_ids.is_empty() {
        return BTreeMap::new();
    }
    let filter = ItemFilter::from_item_ids(item_ids);
    let hits = scan_popular(context, filter, item_ids.len() as u32, &mut CoverageTracker::default()).await;
    hits.into_iter().map(|hit| (hit.item_id, hit.score)).collect()
}

async fn scan_popular(
    context: &QueryContext<'_, impl PipelineBackend>,
    filter: ItemFilter,
    limit: u32,
    coverage: &mut CoverageTracker,
) -> Vec<ScoredItem> {
    let scan = ScanRequest {
        retrieval_source: &RetrievalSource::Popular(PopularitySearch::default()),
        limit,
        excluded: &ExcludedItems::default(),
        scan_filter: &ScanFilter { filter, boosts: Vec::new() },
        variant_context: None,
    };
    scan_item_shards(context.backend, scan, coverage, context.partial_deadline(40)).await
}
