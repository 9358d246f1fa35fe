//! Stage: fills the page from a pool of candidates with the enabled [`rerankers`](crate::rerankers).
//!
//! This file reads the data that the re-rankers need. It also hydrates, because the order of the two steps varies:
//! usually only the chosen items need metadata, but caps and category vectors need it for the whole pool.

use crate::backend::{PipelineBackend, ReplicaRead, group_by_shard};
use crate::context::QueryContext;
use crate::page::item_ids;
use crate::report::QueryReport;
use crate::rerankers::{self, PoolLayout, RerankPool, RerankRequirements};
use crate::similarity::ItemSimilarity;
use crate::stages::build_query::PreparedQuery;
use crate::stages::hydrate::{Hydration, hydrate_candidates};
use docent_proto::internal::shard::{ItemReadRequest, ReadKind, ShardRequest, ShardResponse};
use docent_rules::page::{FillProgress, PageBuilder};
use docent_runtime::threads::block_in_place_if;
use docent_types::query::{ItemSource, RecommendedItem};
use docent_types::{ItemId, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The largest pool that is re-ranked on an async thread. A larger one would delay the thread's other tasks.
const MAX_INLINE_POOL_SIZE: usize = 128;

/// Fills open positions of `page` with hydrated items from `candidates`, which are ordered best first.
pub(crate) async fn rerank<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    query: &PreparedQuery,
    requirements: RerankRequirements,
    mut candidates: Vec<RecommendedItem>,
    page: &mut PageBuilder,
    report: &mut QueryReport,
) -> Result<(FillProgress, Hydration<B>)> {
    if let Some(warning) = requirements.warning {
        report.warn_once(warning);
    }

    let needs_similarity = requirements.needs_similarity && !candidates.is_empty();
    let mut similarity = if needs_similarity {
        fetch_item_similarity(context, query, &candidates, page, report).await?
    } else {
        ItemSimilarity::default()
    };
    let needs_category_vectors = needs_similarity && !has_any_vector(&similarity, &candidates);
    if !needs_category_vectors && !context.rules.may_have_caps() {
        return choose_then_hydrate(context, query, candidates, &similarity, page, report).await;
    }

    let mut reference_ids = BTreeSet::new();
    if needs_category_vectors {
        reference_ids.extend(reference_items(query, page).cloned());
    }
    // This reservation is dropped before the pool's is made, or the request could wait for memory that it holds itself.
    let references = context.backend.fetch_items(&reference_ids, None, context.partial_deadline(40)).await?.states;
    let hydration = hydrate_candidates(context, query, &mut candidates, report).await?;

    if needs_category_vectors {
        let candidate_items = candidates.iter().flat_map(|candidate| &candidate.item);
        let reference_items = references.values().flatten().map(|state| &state.item);
        similarity = similarity.with_category_vectors(candidate_items.chain(reference_items));
        if !candidates.is_empty() && !has_any_vector(&similarity, &candidates) {
            report.warn_once("the similarity of items was ignored: they have neither model vectors nor categories");
        }
    }
    let progress = run_rerankers(context, query, &candidates, &similarity, page, report);
    Ok((progress, hydration))
}

/// Chooses the items first and hydrates only those. If hydration drops one, hydrates the whole pool and chooses again.
async fn choose_then_hydrate<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    query: &PreparedQuery,
    mut candidates: Vec<RecommendedItem>,
    similarity: &ItemSimilarity,
    page: &mut PageBuilder,
    report: &mut QueryReport,
) -> Result<(FillProgress, Hydration<B>)> {
    let placed_before = page.items().len();
    let mut tentative_page = page.clone();
    let progress = run_rerankers(context, query, &candidates, similarity, &mut tentative_page, report);
    let mut chosen = tentative_page.items()[placed_before..].to_vec();
    let hydration = hydrate_candidates(context, query, &mut chosen, report).await?;
    if hydration.dropped_ids.is_empty() {
        tentative_page.items_mut()[placed_before..].swap_with_slice(&mut chosen);
        *page = tentative_page;
        return Ok((progress, hydration));
    }

    let dropped_ids = hydration.release_memory();
    candidates.retain(|candidate| !dropped_ids.contains(&candidate.item_id));
    let mut hydration = hydrate_candidates(context, query, &mut candidates, report).await?;
    hydration.dropped_ids = [dropped_ids, hydration.dropped_ids].concat();
    let progress = run_rerankers(context, query, &candidates, similarity, page, report);
    Ok((progress, hydration))
}

fn run_rerankers(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    candidates: &[RecommendedItem],
    similarity: &ItemSimilarity,
    page: &mut PageBuilder,
    report: &mut QueryReport,
) -> FillProgress {
    let ranked = &candidates[..candidates.partition_point(|candidate| candidate.source != ItemSource::Explored)];
    let unfatigued_count = item_ids(ranked).take_while(|id| query.user.fatigue_visit_count(id).is_none()).count();
    let layout = PoolLayout {
        preferred_count: item_ids(&ranked[..unfatigued_count])
            .take_while(|id| !report.backfilled_items.contains(*id))
            .count(),
        unfatigued_count,
        ranked_count: ranked.len(),
        unliked_item_count: report.unliked_item_count,
    };
    let progress = block_in_place_if(candidates.len() > MAX_INLINE_POOL_SIZE, || {
        let seed = context.backend.next_seed();
        let pool = RerankPool::new(context.rerank_options(), candidates, similarity, &query.history_sample, seed);
        rerankers::fill_page(page, &pool, layout)
    });
    report.record_stage_time(context, "rerank");
    progress
}

fn has_any_vector(similarity: &ItemSimilarity, candidates: &[RecommendedItem]) -> bool {
    item_ids(candidates).any(|item_id| similarity.has_vector(item_id))
}

/// Returns the items outside the pool that candidates are compared with: the history, the pinned and reserved
/// items, and the page so far.
fn reference_items<'a>(query: &'a PreparedQuery, page: &'a PageBuilder) -> impl Iterator<Item = &'a ItemId> {
    let pending_ids = page.pending_items().map(|item| &item.item_id);
    query.history_sample.iter().chain(pending_ids).chain(item_ids(page.items()))
}

/// Reads the model vectors and event counts of the candidates and the reference items, in one scatter.
async fn fetch_item_similarity(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    candidates: &[RecommendedItem],
    page: &PageBuilder,
    report: &mut QueryReport,
) -> Result<ItemSimilarity> {
    let backend = context.backend;
    let version = query.user.model_version;
    let mut ids_by_shard = group_by_shard(backend, item_ids(candidates).chain(reference_items(query, page)).cloned())?;
    let read = ReplicaRead {
        shards: ids_by_shard.keys().copied().collect(),
        build_request: &|shards| {
            let shards = shards.iter().map(|shard| (*shard, ids_by_shard.get(shard).cloned().unwrap_or_default()));
            ShardRequest::ReadItems(ItemReadRequest {
                kind: ReadKind::RerankFeatures { version },
                shards: shards.collect(),
            })
        },
        extract_results: |response| match response {
            ShardResponse::RerankFeatures(results) => Some(results),
            _ => None,
        },
        model_version: (version != 0).then_some(version),
    };
    let results = backend.read_from_replicas(read, context.partial_deadline(50)).await;
    if !results.missing.is_empty() {
        report.warn_once("the similarity of some items was estimated: a shard did not answer in time");
    }

    let mut vectors = Vec::new();
    let mut event_counts = BTreeMap::new();
    for reply in results.replies {
        let requested_ids = ids_by_shard.remove(&reply.shard).unwrap_or_default();
        for (item_id, features) in requested_ids.into_iter().zip(reply.value) {
            if let Some(row) = features.row {
                vectors.push((item_id.clone(), row));
            }
            event_counts.insert(item_id, features.events);
        }
    }
    report.record_stage_time(context, "vectors");
    Ok(ItemSimilarity::new(vectors, event_counts))
}
