//! The baseline of every kind of list: the recent best sellers, as they were at each moment of a replay.
//!
//! A *sale* is a like that reaches the goal. Sales decay exponentially, and a list is compared with the half-life that
//! does best on the same requests, as a team would have tuned it.

use super::ReplayedUser;
use docent_model::arithmetic::{exp, logarithms};
use docent_model::blend::search::NdcgGain;
use docent_model::metrics::RankingMetrics;
use docent_model::ranker::NDCG_CUTOFF;
use docent_model::reduction_tree::TreeSum;
use docent_serving::popularity::replay::ReplayedLike;
use docent_types::DAY_MS;
use docent_types::quality::lists::ListMetrics;
use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

const HALF_LIVES_DAYS: [f64; 5] = [1.0 / 3.0, 1.0, 3.0, 9.0, 27.0];
/// The length of a ranking. It leaves a full page after a user's hidden items are removed.
const MAX_RANKED_ITEMS: usize = 256;

/// One value for each half-life.
pub(crate) type ByHalfLife<T> = [T; HALF_LIVES_DAYS.len()];

/// The best sellers under one half-life.
///
/// An item's *level* is the logarithm of its sales, of which later ones count more. That gives the order of decayed
/// sales, but changes only with the item's own (Cormode et al., *Forward decay*, 2009).
#[derive(Default)]
pub(crate) struct SalesRanking {
    /// The highest levels with their items. Levels are not negative, so their bits have the same order.
    best: BTreeSet<(Reverse<u64>, u64)>,
}

impl SalesRanking {
    fn raise(&mut self, item: u64, old_level: f64, level: f64) {
        let key = (Reverse(level.to_bits()), item);
        if self.best.len() < MAX_RANKED_ITEMS || self.best.last().is_some_and(|last| key < *last) {
            self.best.remove(&(Reverse(old_level.to_bits()), item));
            self.best.insert(key);
        }
        if self.best.len() > MAX_RANKED_ITEMS {
            self.best.pop_last();
        }
    }

    /// Iterates over the fingerprints of the items, best first.
    pub(crate) fn items(&self) -> impl Iterator<Item = u64> {
        self.best.iter().map(|(_, item)| *item)
    }
}

/// Follows the best sellers through time.
pub(crate) struct BestSellers<'a> {
    sales: &'a [ReplayedLike],
    counted: usize,
    levels: HashMap<u64, ByHalfLife<f64>, foldhash::fast::RandomState>,
    rankings: ByHalfLife<SalesRanking>,
}

impl<'a> BestSellers<'a> {
    /// `sales` must be oldest first.
    pub(crate) fn new(sales: &'a [ReplayedLike]) -> BestSellers<'a> {
        BestSellers { sales, counted: 0, levels: HashMap::default(), rankings: Default::default() }
    }

    /// Returns the rankings by the sales before `time_ms`, which must not decrease between calls.
    pub(crate) fn advance_to(&mut self, time_ms: i64) -> ByHalfLife<&SalesRanking> {
        while let Some(sale) = self.sales.get(self.counted).filter(|sale| sale.time_ms < time_ms) {
            let days = sale.time_ms.abs_diff(self.sales[0].time_ms) as f64 / DAY_MS as f64;
            let log_weights = HALF_LIVES_DAYS.map(|half_life| std::f64::consts::LN_2 * days / half_life);
            let levels = self.levels.entry(sale.item).or_insert([f64::NEG_INFINITY; _]);
            let gains: ByHalfLife<f64> =
                logarithms(std::array::from_fn(|index| 1.0 + exp(-(levels[index] - log_weights[index]).abs())));
            for (index, ranking) in self.rankings.iter_mut().enumerate() {
                let level = log_weights[index].max(levels[index]) + gains[index];
                ranking.raise(sale.item, std::mem::replace(&mut levels[index], level), level);
            }
            self.counted += 1;
        }
        self.rankings.each_ref()
    }

    /// Gives each replayed request the NDCG of the best sellers among its visible candidates.
    pub(crate) fn score_requests(mut self, users: &mut [ReplayedUser]) {
        let mut requests = Vec::from_iter(users.iter_mut().flat_map(|user| &mut user.requests));
        requests.sort_by_key(|request| request.split_key);
        for request in requests {
            let ndcg = self.advance_to(request.split_key.time_ms).map(|ranking| {
                let indexes =
                    ranking.items().filter_map(|item| request.fingerprints.iter().position(|own| *own == item));
                let visible = indexes.map(|index| index as u32).filter(|index| !request.hidden.contains(index));
                let hits = visible.map(|index| request.example.is_hit(index));
                RankingMetrics::from_hits(hits, request.relevant_count() as usize, NDCG_CUTOFF).ndcg
            });
            request.best_sellers_ndcg = Some(ndcg);
        }
    }
}

/// One user's NDCG with the served list and with the best sellers.
pub(crate) struct PairedNdcg {
    pub(crate) served: f64,
    pub(crate) best_sellers: ByHalfLife<f64>,
}

/// Returns the metrics that compare a kind of list with the best half-life. Without users, it has only their number.
pub(crate) fn compare_with_best_sellers(names: ListMetrics, users: &[PairedNdcg]) -> Vec<(String, f64)> {
    let user_count = users.len() as f64;
    let mut metrics = vec![(names.users.to_owned(), user_count)];
    if users.is_empty() {
        return metrics;
    }
    let sums: ByHalfLife<f64> = std::array::from_fn(|index| users.iter().map(|user| user.best_sellers[index]).sum());
    let best = (0..sums.len()).max_by(|a, b| sums[*a].total_cmp(&sums[*b])).unwrap_or_default();
    let mut gain = NdcgGain::default();
    for user in users {
        let difference = user.served - user.best_sellers[best];
        gain.add(NdcgGain { user_count: 1.0, sum: difference, sum_of_squares: difference * difference });
    }
    metrics.push((names.value.to_owned(), users.iter().map(|user| user.served).sum::<f64>() / user_count));
    metrics.push((names.best_sellers.to_owned(), sums[best] / user_count));
    metrics.push((names.standard_error.to_owned(), gain.standard_error()));
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ranker::{ReplayedRequest, SplitKey};
    use docent_model::ranker::{Hit, RankingExample};
    use docent_types::quality::lists::NEW_VISITORS;

    /// Item 1 sells three times, and item 2 once, six days later.
    fn sales() -> [ReplayedLike; 4] {
        [(0, 1), (0, 1), (0, 1), (6, 2)].map(|(day, item)| ReplayedLike {
            time_ms: day * DAY_MS,
            item,
            replaced_ms: None,
        })
    }

    #[test]
    fn short_half_lives_prefer_the_newer_sale_but_never_see_the_one_that_they_predict() {
        let sales = sales();
        let mut best_sellers = BestSellers::new(&sales);
        let mut first_at = |time_ms| best_sellers.advance_to(time_ms).map(|ranking| ranking.items().next().unwrap());
        assert_eq!(first_at(6 * DAY_MS), [1; 5]);
        assert_eq!(first_at(6 * DAY_MS + 1), [2, 2, 2, 1, 1]);
    }

    #[test]
    fn a_hidden_best_seller_takes_no_place() {
        let request = ReplayedRequest {
            example: RankingExample { hits: vec![Hit::new(1)], ..RankingExample::default() },
            fingerprints: vec![1, 2],
            hidden: vec![0],
            split_key: SplitKey::new(Some(7 * DAY_MS), 0),
            discovery_count: 1,
            ..ReplayedRequest::default()
        };
        let mut users = [ReplayedUser { requests: vec![request], ..ReplayedUser::default() }];
        BestSellers::new(&sales()).score_requests(&mut users);
        assert_eq!(users[0].requests[0].best_sellers_ndcg, Some([1.0; 5]));
    }

    #[test]
    fn the_baseline_is_the_one_half_life_that_is_best_for_all_users() {
        let users = [[0.75, 0.5, 0.0, 0.0, 0.0], [0.0, 0.5, 0.0, 0.0, 0.75]];
        let users = users.map(|best_sellers| PairedNdcg { served: 0.25, best_sellers });
        let metrics = compare_with_best_sellers(NEW_VISITORS, &users);
        assert_eq!(Vec::from_iter(metrics.into_iter().map(|(_, value)| value)), [2.0, 0.25, 0.5, 0.0]);
    }
}
