//! Ranks items by popularity as it was at an earlier moment, so that a training job can measure that list.

use super::{PopularityDecay, PopularityEntry, PopularityIndex, ScoreRules};
use docent_feedback::popularity_counts::{BucketLayout, GoalSignal, PopularityCounts, TimedFeedback, UserItemSignal};
use docent_types::burst::HistoryDepth;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A like without its user, ordered by time. Times are in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ReplayedLike {
    pub time_ms: i64,
    /// The fingerprint of the item's id.
    pub item: u64,
    /// The time of the same user's next like of the item, which replaces this one in the counts.
    pub replaced_ms: Option<i64>,
}

impl ReplayedLike {
    fn counts_at(self, now_ms: i64) -> bool {
        self.time_ms < now_ms && self.replaced_ms.is_none_or(|replaced_ms| replaced_ms >= now_ms)
    }

    fn to_like_signal(self) -> UserItemSignal {
        let feedback = TimedFeedback::Like { first_ms: self.time_ms, newest_ms: self.time_ms, organic_ms: None };
        UserItemSignal { feedback: Some(feedback), depth: HistoryDepth::Established, goal: None }
    }

    fn to_goal_signal(self) -> UserItemSignal {
        let goal = GoalSignal { time_ms: self.time_ms, store: None };
        UserItemSignal { feedback: None, depth: HistoryDepth::Established, goal: Some(goal) }
    }
}

/// A like, and whether it counts as reaching the goal and not as a like.
type ReplayedSignal = (ReplayedLike, bool);

/// Adds the signals that count just before `now_ms`.
fn count_signals(counts: &mut PopularityCounts, signals: &[ReplayedSignal], now_ms: i64, layout: BucketLayout) {
    for (like, is_goal) in signals.iter().filter(|(like, _)| like.counts_at(now_ms)) {
        counts.add_signal(if *is_goal { like.to_goal_signal() } else { like.to_like_signal() }, layout);
    }
}

/// The likes of some period, in the orders in which they are quickest to count.
pub struct PopularityReplay {
    by_time: Vec<ReplayedSignal>,
    by_item: Vec<ReplayedSignal>,
    anonymity_threshold: u32,
}

impl PopularityReplay {
    pub fn new(likes: &[ReplayedLike], goals: &[ReplayedLike], anonymity_threshold: u32) -> PopularityReplay {
        let goals = goals.iter().map(|goal| (*goal, true));
        let mut by_time = Vec::from_iter(likes.iter().map(|like| (*like, false)).chain(goals));
        by_time.sort_unstable_by_key(|(like, _)| like.time_ms);
        let mut by_item = by_time.clone();
        by_item.sort_by_key(|(like, _)| like.item);
        PopularityReplay { by_time, by_item, anonymity_threshold }
    }

    /// Returns, for each of `memories`, the fingerprints of the `limit` most popular items just before `now_ms`, best
    /// first.
    pub fn rank(&self, now_ms: i64, memories: &[Option<PopularityDecay>], limit: usize) -> Vec<Vec<u64>> {
        let layout = BucketLayout::at(now_ms);
        let mut catalog = PopularityCounts::default();
        count_signals(&mut catalog, &self.by_time, now_ms, layout);
        let mut index = PopularityIndex::default();
        index.set_time(now_ms);
        index.set_anonymity_threshold(self.anonymity_threshold);
        index.add_catalog_counts(&catalog);

        let rules = Vec::from_iter(memories.iter().map(|&short_memory| ScoreRules { short_memory, ..index.rules }));
        let mut rankings = vec![BinaryHeap::with_capacity(limit + 1); memories.len()];
        let mut entry = PopularityEntry::default();
        for signals in self.by_item.chunk_by(|(a, _), (b, _)| a.item == b.item) {
            entry.counts.buckets.clear();
            count_signals(&mut entry.counts, signals, now_ms, layout);
            for (ranking, rules) in rankings.iter_mut().zip(&rules) {
                let score = entry.decayed_score(index.now, rules).value;
                let key = (Reverse(score), signals[0].0.item);
                if score > 0 && (ranking.len() < limit || ranking.peek().is_some_and(|worst| key < *worst)) {
                    ranking.push(key);
                }
                if ranking.len() > limit {
                    ranking.pop();
                }
            }
        }
        let into_items = |ranking: BinaryHeap<_>| ranking.into_sorted_vec().into_iter().map(|(_, item)| item).collect();
        rankings.into_iter().map(into_items).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_counts_once_for_an_item_and_the_future_does_not_count() {
        let likes = [(1, 1, Some(2)), (2, 1, Some(3)), (3, 1, None), (4, 2, None), (5, 2, Some(9)), (9, 3, None)];
        let likes = likes.map(|(time_ms, item, replaced_ms)| ReplayedLike { time_ms, item, replaced_ms });
        assert_eq!(PopularityReplay::new(&likes, &[], 1).rank(9, &[None], 5), [[2, 1]]);
    }
}
