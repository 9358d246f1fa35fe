//! Merges the shards' rankings into the exact top n.

use crate::backend::ShardReply;
use docent_proto::internal::clicks::{ClickResults, TrialCandidate};
use docent_proto::internal::products::merge_product_hits;
use docent_proto::internal::shard::ShardHits;
use docent_types::ItemId;
use docent_types::query::{ScoredItem, compare_by_rank};
use itertools::Itertools;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the best `n` items of all lists, in `O((k + n) log k)` for `k` sorted lists.
///
/// [`compare_by_rank`] is a total order, so the result does not depend on how the items are spread over shards. A list
/// that is not sorted, which would be a bug in a shard, is sorted first.
pub(super) fn top_n(n: usize, mut lists: Vec<Vec<ScoredItem>>) -> Vec<ScoredItem> {
    for list in &mut lists {
        if !list.is_sorted_by(|left, right| compare_by_rank(left, right).is_le()) {
            list.sort_by(compare_by_rank);
        }
    }
    lists.into_iter().kmerge_by(|left, right| compare_by_rank(left, right).is_lt()).take(n).collect()
}

/// Takes the click model's results out of the replies and merges them, or returns `None` if no reply has any.
pub(super) fn take_click_results(replies: &mut [ShardReply<ShardHits>]) -> Option<ClickResults> {
    let mut all_results = replies.iter_mut().filter_map(|reply| reply.value.clicks.take());
    let mut merged = all_results.next()?;
    for results in all_results {
        merged.weights = merged.weights.or(results.weights);
        merged.features.extend(results.features);
        merged.trials.extend(results.trials);
    }
    merged.trials.sort_by(TrialCandidate::best_first);

    Some(merged)
}

/// Returns the best variants of the best `n` products. Leaves one trial for each product, and makes it the variant that
/// is among those hits, so that no list gets two variants of one product.
pub(super) fn top_products(n: usize, results: Vec<ShardHits>, trials: &mut Vec<TrialCandidate>) -> Vec<ScoredItem> {
    let mut tried_products = BTreeSet::new();
    trials.retain(|trial| tried_products.insert(trial.product));
    let mut products: BTreeMap<ItemId, u64> = BTreeMap::new();
    for (hit, rank) in results.iter().flat_map(|result| result.hits.iter().zip(&result.variant_ranks)) {
        if tried_products.contains(&Some(rank.product)) {
            products.insert(hit.item_id.clone(), rank.product);
        }
    }

    let hits = merge_product_hits(results, n);
    for hit in &hits {
        if let Some(product) = products.get(&hit.item_id)
            && let Some(trial) = trials.iter_mut().find(|trial| trial.product == Some(*product))
        {
            trial.item = hit.clone();
        }
    }
    hits
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use proptest::prelude::*;

    proptest! {
        /// There are only a few distinct scores, and ids of several lengths, so most comparisons are ties.
        #[test]
        fn the_merge_equals_brute_force_ties_included(
            items in proptest::collection::btree_map("[ab]{1,6}", (-3i8..3, 0usize..5), 0..60), n in 0usize..80, shuffled: bool
        ) {
            let mut lists = vec![Vec::new(); 5];
            for (id, (score, list)) in &items {
                // -0.0 and 0.0 are different in the total order, so the merge must order them as a single machine
                // would.
                let score = if *score == -1 { -0.0 } else { f32::from(*score) };
                lists[*list].push(ScoredItem { item_id: ItemId::new(id).unwrap(), score });
            }
            let mut brute: Vec<ScoredItem> = lists.iter().flatten().cloned().collect();
            brute.sort_by(compare_by_rank);
            brute.truncate(n);
            if !shuffled {
                for list in &mut lists {
                    list.sort_by(compare_by_rank);
                }
            }
            let merged = top_n(n, lists);
            let bits = |items: &[ScoredItem]| items.iter().map(|i| (i.item_id.clone(), i.score.to_bits())).collect::<Vec<_>>();
            prop_assert_eq!(bits(&merged), bits(&brute));
        }
    }
}
