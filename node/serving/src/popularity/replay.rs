//! Ranks items by popularity as it was at an earlier moment, so that a training job can measure that list.

use super::{PopularityDecay, PopularityEntry, PopularityIndex, ScoreRules};
use docent_feedback::popularity_counts::{BucketLayout, GoalSignal, PopularityCounts, TimedFeedback, UserItemSignal};
use docent_types::burst::HistoryDepth;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::HashMap;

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

/// Returns, for each of `memories`, the fingerprints of the items that were popular just before `now_ms`, best first.
pub fn rank_likes(
    likes: &[ReplayedLike],
    goals: &[ReplayedLike],
    now_ms: i64,
    anonymity_threshold: u32,
    memories: &[Option<PopularityDecay>],
) -> Vec<Vec<u64>> {
    let layout = BucketLayout::at(now_ms);
    let mut catalog = PopularityCounts::default();
    let mut items: HashMap<u64, PopularityEntry, foldhash::fast::RandomState> = HashMap::default();
    let likes = likes.iter().map(|like| (like, like.to_like_signal()));
    let goals = goals.iter().map(|goal| (goal, goal.to_goal_signal()));
    for (like, signal) in likes.chain(goals).filter(|(like, _)| like.counts_at(now_ms)) {
        items.entry(like.item).or_default().counts.add_signal(signal, layout);
        catalog.add_signal(signal, layout);
    }

    let mut index = PopularityIndex::default();
    index.set_time(now_ms);
    index.set_anonymity_threshold(anonymity_threshold);
    index.add_catalog_counts(&catalog);
    let mut rankings = Vec::with_capacity(memories.len());
    for &short_memory in memories {
        let rules = ScoreRules { short_memory, ..index.rules };
        let mut ranked = Vec::with_capacity(items.len());
        for (item, entry) in &items {
            let score = entry.decayed_score(index.now, &rules).value;
            if score > 0 {
                ranked.push((Reverse(score), *item));
            }
        }
        ranked.sort_unstable();
        rankings.push(ranked.into_iter().map(|(_, item)| item).collect());
    }
    rankings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_counts_once_for_an_item_and_the_future_does_not_count() {
        let likes = [(1, 1, Some(2)), (2, 1, Some(3)), (3, 1, None), (4, 2, None), (5, 2, Some(9)), (9, 3, None)];
        let likes = likes.map(|(time_ms, item, replaced_ms)| ReplayedLike { time_ms, item, replaced_ms });
        assert_eq!(rank_likes(&likes, &[], 9, 1, &[None]), [[2, 1]]);
    }
}
