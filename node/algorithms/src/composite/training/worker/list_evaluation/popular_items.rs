//! Chooses the memory of the popular list on the visitors who began before the cut, and then measures that list on
//! those who began after it.

use super::ndcg;
use crate::composite::training::list_sample::{ListSample, WantedItems};
use crate::composite::training::reused_choices::ReusedChoices;
use crate::ranker::best_sellers::{BestSellers, PairedNdcg, compare_with_best_sellers};
use crate::ranker::learned::{MIN_REPLAYED_USERS, ndcg_gain};
use docent_model::ranker::NDCG_CUTOFF;
use docent_serving::popularity::PopularityDecay;
use docent_serving::popularity::replay::PopularityReplay;
use docent_types::DAY_MS;
use docent_types::quality::lists::NEW_VISITORS;

/// The half-lives that are tried. The first stands for no short memory.
const HALF_LIVES_HOURS: [u16; 5] = [0, 8, 24, 72, 216];
/// The number of moments for which a new visitor's list is reported. Its baseline is just as old.
const REPORTED_MOMENTS: usize = 8;
/// The largest number of moments at which the half-lives are compared.
const MAX_VALIDATION_MOMENTS: usize = 32;
/// Each moment counts all likes again, so there are fewer if they would count more than this together.
const MAX_RECOUNTED_LIKES: usize = 8_000_000;

/// What the popular list of an earlier moment is computed from.
pub(super) struct PopularReplay<'a> {
    pub(super) sample: &'a ListSample,
    /// True if serving weighs likes by how often they reach the goal.
    pub(super) counts_goals: bool,
    pub(super) anonymity_threshold: u32,
}

impl PopularReplay<'_> {
    /// Returns the metrics of [`NEW_VISITORS`], and the half-life that serving is to use if it is not 0.
    pub(super) fn evaluate(&self, reused: Option<ReusedChoices>) -> (Vec<(String, f64)>, Option<u16>) {
        let goals = if self.counts_goals { self.sample.sales.as_slice() } else { &[] };
        let likes = PopularityReplay::new(&self.sample.popular_likes, goals, self.anonymity_threshold);
        let half_life_hours = match reused {
            Some(reused) => reused.popularity_half_life_hours.unwrap_or(0),
            None => self.choose_half_life(&likes),
        };
        let scores = self.score_new_visitors(&likes, PopularityDecay::from_half_life(half_life_hours));
        (compare_with_best_sellers(NEW_VISITORS, &scores), (half_life_hours > 0).then_some(half_life_hours))
    }

    /// Returns the best of the half-lives that significantly beat the slow decay alone, or 0.
    fn choose_half_life(&self, likes: &PopularityReplay) -> u16 {
        let moment_count = MAX_RECOUNTED_LIKES / self.sample.popular_likes.len().max(1);
        let moment_count = moment_count.clamp(REPORTED_MOMENTS, MAX_VALIDATION_MOMENTS);
        let groups = latest_groups(&self.sample.earlier_visitors, moment_count);
        if groups.iter().map(|visitors| visitors.len()).sum::<usize>() < MIN_REPLAYED_USERS {
            return 0;
        }
        let mut ndcgs = HALF_LIVES_HOURS.map(|_| Vec::new());
        for visitors in groups {
            let rankings =
                likes.rank(visitors[0].time_ms, &HALF_LIVES_HOURS.map(PopularityDecay::from_half_life), NDCG_CUTOFF);
            for (ndcgs, ranking) in ndcgs.iter_mut().zip(rankings) {
                ndcgs.extend(visitors.iter().map(|visitor| ndcg(ranking.iter().copied(), visitor)));
            }
        }
        let gains = ndcgs.iter().map(|candidate| ndcg_gain(candidate, &ndcgs[0]));
        let significant = gains.zip(HALF_LIVES_HOURS).filter(|(gain, _)| gain.is_significant());
        significant.max_by(|a, b| a.0.sum.total_cmp(&b.0.sum)).map_or(0, |(_, hours)| hours)
    }

    fn score_new_visitors(&self, likes: &PopularityReplay, memory: Option<PopularityDecay>) -> Vec<PairedNdcg> {
        let new_visitors = &self.sample.new_visitors;
        let mut baseline = BestSellers::new(&self.sample.sales);
        let mut scores = Vec::new();
        for visitors in new_visitors.chunks(new_visitors.len().div_ceil(REPORTED_MOMENTS).max(1)) {
            let now_ms = visitors[0].time_ms;
            let popular = likes.rank(now_ms, &[memory], NDCG_CUTOFF).swap_remove(0);
            let rankings = baseline.advance_to(now_ms);
            for visitor in visitors {
                let best_sellers = rankings.map(|ranking| ndcg(ranking.items(), visitor));
                scores.push(PairedNdcg { served: ndcg(popular.iter().copied(), visitor), best_sellers });
            }
        }
        scores
    }
}

/// Divides the latest of the chronological `visitors` into up to `count` groups, each of which gets one list. A group
/// spans less than a day, because an older list would understate a short memory.
fn latest_groups(mut visitors: &[WantedItems], count: usize) -> Vec<&[WantedItems]> {
    let max_len = visitors.len().div_ceil(count);
    let mut groups = Vec::new();
    while let Some(last) = visitors.last()
        && groups.len() < count
    {
        let day_start = visitors.partition_point(|visitor| last.time_ms.saturating_sub(visitor.time_ms) >= DAY_MS);
        let (earlier, group) = visitors.split_at(day_start.max(visitors.len().saturating_sub(max_len)));
        groups.push(group);
        visitors = earlier;
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_serving::popularity::replay::ReplayedLike;
    use std::collections::BTreeMap;

    const CUT_DAY: i64 = 20;

    /// Evaluates 24 days with 48 visitors each, who like the item that `choose` returns for the day and
    /// the visitor's number.
    fn evaluate(choose: fn(i64, i64) -> i64) -> (BTreeMap<String, f64>, Option<u16>) {
        let mut sample = ListSample::default();
        for number in 0..24 * 48 {
            let day = number / 48;
            let time_ms = number * DAY_MS / 48;
            let item = choose(day, number) as u64;
            sample.sales.push(ReplayedLike { time_ms, item, replaced_ms: None });
            let visitors = if day < CUT_DAY { &mut sample.earlier_visitors } else { &mut sample.new_visitors };
            visitors.push(WantedItems { time_ms, fingerprints: [item].into() });
        }
        sample.popular_likes.clone_from(&sample.sales);
        let (metrics, half_life_hours) =
            PopularReplay { sample: &sample, counts_goals: false, anonymity_threshold: 1 }.evaluate(None);
        (metrics.into_iter().collect(), half_life_hours)
    }

    #[test]
    fn a_short_memory_is_chosen_and_measured_where_stories_change_every_few_days() {
        let (news, half_life_hours) = evaluate(|day, number| day / 3 * 4 + number % 4);
        assert!(half_life_hours.is_some_and(|hours| hours <= 24), "{half_life_hours:?}");
        assert!(news[NEW_VISITORS.value] > 0.9 * news[NEW_VISITORS.best_sellers], "{news:?}");
    }

    #[test]
    fn steady_demand_keeps_the_slow_decay_whatever_happens_after_the_cut() {
        let (steady, half_life_hours) =
            evaluate(|day, number| if day < CUT_DAY { (number * 37 % 101).isqrt() } else { 100 + day / 2 });
        assert_eq!(half_life_hours, None, "{steady:?}");
    }
}
