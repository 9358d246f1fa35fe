//! Re-orders the items that are most similar to an item by a user's taste.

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
    // Boosts apply once, when the channel is scanned.
    let without_boosts = |filter| ScanFilter { boosts: Vec::new(), ..query.scan_filter(context, filter) };
    let pool_scan = ScanRequest {
        retrieval_source: similarity,
        limit: context.page_size.max(MIN_POOL_SIZE),
        excluded: &query.excluded,
        scan_filter: &without_boosts(ItemFilter::default()),
        variant_context: query.variant_context.as_deref(),
    };
    let pool = scan_item_shards(context.backend, pool_scan, &mut report.coverage, context.partial_deadline(40)).await;
    if pool.is_empty() {
        return None;
    }

    let only_pool = without_boosts(ItemFilter::from_item_ids(pool.iter().map(|item| &item.item_id)));
    let taste_scan =
        ScanRequest { retrieval_source: taste, limit: pool.len() as u32, scan_filter: &only_pool, ..pool_scan };
    let deadline = context.partial_deadline(40);
    let by_taste = scan_item_shards(context.backend, taste_scan, &mut report.coverage, deadline).await;
    report.record_stage_time(context, "retrieval");
    Some(CandidateChannel::new(RetrievalSource::Scored(combine(&pool, &by_taste)), ItemSource::Similar))
}

/// Scores each item of `pool` from 0 to 2. Both lists are ordered best first.
///
/// Similarity is scaled to run from 0 to 1 within the pool, and is multiplied by a factor from 1 to 2 that follows the
/// item's rank by taste. An item therefore never overtakes one that is more than twice as similar, however much the
/// user likes it, and the result does not depend on the scale of an algorithm's scores.
fn combine(pool: &[ScoredItem], by_taste: &[ScoredItem]) -> Vec<ScoredItem> {
    let (Some(best), Some(worst)) = (pool.first(), pool.last()) else { return Vec::new() };
    let range = best.score - worst.score;
    let mut similarities = BTreeMap::new();
    for item in pool {
        similarities.insert(&item.item_id, if range > 0.0 { (item.score - worst.score) / range } else { 1.0 });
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
        let mut combined = combine(&pool, &by_taste);
        combined.sort_by(compare_by_rank);
        let ids: Vec<&str> = combined.iter().map(|item| item.item_id.as_str()).collect();
        assert_eq!(ids, ["red-boot", "black-boot", "red-hat", "kettle"]);
    }
}
