//! Re-orders the items that are most similar to an item or a text by a user's taste.

use super::{CandidateChannel, PreparedQuery};
use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::retrieve::{ScanRequest, scan_item_shards};
use docent_proto::internal::shard::RetrievalSource;
use docent_rules::filter::{ItemFilter, ScanFilter};
use docent_types::query::{ItemSource, ScoredItem};
use std::collections::BTreeMap;

/// The number of similar items that are re-ordered, unless the page is larger.
const MIN_POOL_SIZE: u32 = 100;
/// The scaled similarity from which taste can lift an item to the first position.
const CLOSE_SIMILARITY: f32 = 0.5;

/// Returns a channel with the best eligible items of `similarity`, scored by both that and `taste`. Returns `None` if
/// there are no such items.
pub(super) async fn channel(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    similarity: &RetrievalSource,
    taste: &RetrievalSource,
    report: &mut QueryReport,
) -> Option<CandidateChannel> {
    let pool = best_unboosted(context, query, similarity, context.page_size.max(MIN_POOL_SIZE), report).await;
    let lowest_score = pool.last()?.score;
    let ranked = order_by_taste(context, query, &pool, lowest_score, Some(taste), report).await;
    Some(CandidateChannel::new(RetrievalSource::Scored(ranked), ItemSource::Similar))
}

/// Returns the best eligible items of `source`. Boosts apply once, when the finished channel is scanned.
pub(super) async fn best_unboosted(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    source: &RetrievalSource,
    limit: u32,
    report: &mut QueryReport,
) -> Vec<ScoredItem> {
    scan_unboosted(context, query, source, ItemFilter::default(), limit, report).await
}

/// Scores the items of `pool` by their similarity above `lowest_score`, and by `taste` if there is one.
pub(super) async fn order_by_taste(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    pool: &[ScoredItem],
    lowest_score: f32,
    taste: Option<&RetrievalSource>,
    report: &mut QueryReport,
) -> Vec<ScoredItem> {
    let mut by_taste = Vec::new();
    if let Some(taste) = taste.filter(|_| !pool.is_empty()) {
        let only_pool = ItemFilter::from_item_ids(pool.iter().map(|item| &item.item_id));
        by_taste = scan_unboosted(context, query, taste, only_pool, pool.len() as u32, report).await;
    }
    report.record_stage_time(context, "retrieval");
    combine(pool, lowest_score, &by_taste)
}

async fn scan_unboosted(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    retrieval_source: &RetrievalSource,
    filter: ItemFilter,
    limit: u32,
    report: &mut QueryReport,
) -> Vec<ScoredItem> {
    let scan = ScanRequest {
        retrieval_source,
        limit,
        excluded: &query.excluded,
        scan_filter: &ScanFilter { boosts: Vec::new(), ..query.scan_filter(context, filter) },
        variant_context: query.variant_context.as_deref(),
    };
    scan_item_shards(context.backend, scan, &mut report.coverage, context.partial_deadline(40)).await
}

/// Scores each item of `pool` from 0 to 2. Both lists are ordered best first.
///
/// Similarity is scaled to run from 0 at `lowest_score` to 1, and is multiplied by a factor from 1 to 2 that follows
/// the item's rank by taste. An item therefore never overtakes one that is more than twice as similar, however much the
/// user likes it, and the result does not depend on the scale of an algorithm's scores.
fn combine(pool: &[ScoredItem], lowest_score: f32, by_taste: &[ScoredItem]) -> Vec<ScoredItem> {
    let Some(best) = pool.first() else { return Vec::new() };
    let range = best.score - lowest_score;
    let mut similarities = BTreeMap::new();
    for item in pool {
        similarities.insert(&item.item_id, if range > 0.0 { (item.score - lowest_score) / range } else { 1.0 });
    }

    // Only close items count towards a rank. Many distant ones would otherwise leave the close ones with almost the
    // same factor.
    let close_count = similarities.values().filter(|similarity| **similarity >= CLOSE_SIMILARITY).count().max(1);
    let mut factors = BTreeMap::new();
    let mut rank = 0;
    for item in by_taste {
        factors.insert(&item.item_id, 2.0 - rank as f32 / close_count as f32);
        if similarities.get(&item.item_id).is_some_and(|similarity| *similarity >= CLOSE_SIMILARITY) {
            rank += 1;
        }
    }

    let mut combined = Vec::with_capacity(pool.len());
    for (item_id, similarity) in similarities {
        let factor = factors.get(item_id).copied().unwrap_or(1.0);
        combined.push(ScoredItem { item_id: item_id.clone(), score: similarity * factor });
    }
    combined
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use docent_types::query::compare_by_rank;

    fn scored(items: &[(&str, f32)]) -> Vec<ScoredItem> {
        items.iter().map(|&(id, score)| ScoredItem { item_id: ItemId::new(id).unwrap(), score }).collect()
    }

    #[test]
    fn taste_reorders_similar_items_but_does_not_lift_a_dissimilar_one() {
        let pool = scored(&[("black-boot", -1.0), ("red-boot", -2.0), ("red-hat", -8.0), ("kettle", -10.0)]);
        let by_taste = scored(&[("red-hat", 90.0), ("red-boot", 3.0), ("kettle", 2.0), ("black-boot", 1.0)]);
        let mut combined = combine(&pool, -10.0, &by_taste);
        combined.sort_by(compare_by_rank);
        let ids: Vec<&str> = combined.iter().map(|item| item.item_id.as_str()).collect();
        assert_eq!(ids, ["red-boot", "black-boot", "red-hat", "kettle"]);
    }
}
