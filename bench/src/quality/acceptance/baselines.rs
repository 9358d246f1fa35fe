//! Counting and ranking, which the simple baselines share.

use crate::quality::acceptance::protocol::EvaluationProtocol;
use crate::quality::scoring::ScoresByUser;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the distinct items, the most frequent first. Among equally frequent items, the one that occurs first leads.
pub(super) fn most_frequent(items: impl IntoIterator<Item = u32>) -> Vec<u32> {
    let mut counts = BTreeMap::<u32, usize>::new();
    let mut ranking = Vec::new();
    for item in items {
        let count = counts.entry(item).or_default();
        if *count == 0 {
            ranking.push(item);
        }
        *count += 1;
    }
    ranking.sort_by_cached_key(|item| Reverse(counts[item]));
    ranking
}

/// Returns the `count` items with the highest scores, best first, each with its score.
pub(super) fn top_scored(scores: impl IntoIterator<Item = (u32, f64)>, count: usize) -> Vec<(u32, f64)> {
    let mut ranking: Vec<(u32, f64)> = scores.into_iter().collect();
    ranking.sort_by(|a, b| b.1.total_cmp(&a.1));
    ranking.truncate(count);
    ranking
}

/// Returns the first `count` distinct items.
pub(super) fn first_distinct(items: impl IntoIterator<Item = u32>, count: usize) -> Vec<u32> {
    let mut seen = BTreeSet::new();
    items.into_iter().filter(|item| seen.insert(*item)).take(count).collect()
}

/// Scores the items with the most training events of all time, without each case's known items.
pub(super) fn score_popularity(protocol: &EvaluationProtocol) -> ScoresByUser {
    score_recent_popularity(protocol, i64::MAX)
}

/// Scores the items with the most training events in the last `window_ms`, without each case's known items.
pub(super) fn score_recent_popularity(protocol: &EvaluationProtocol, window_ms: i64) -> ScoresByUser {
    let recent_events = protocol.events.iter().filter(|event| event.time_ms >= -window_ms);
    let ranking = most_frequent(recent_events.map(|event| event.item));
    protocol.score_baseline(|known_items| {
        ranking.iter().copied().filter(|item| !known_items.contains(item)).take(protocol.k).collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quality::acceptance::protocol::TestCase;
    use docent_chaos::corpus::CorpusEvent;
    use serde_json::json;

    #[test]
    fn equally_frequent_items_keep_the_order_of_their_first_occurrence() {
        assert_eq!(most_frequent([9, 3, 5, 5, 1]), [5, 9, 3, 1]);
    }

    #[test]
    fn popularity_counts_only_its_window_and_skips_known_items() {
        let mut events = Vec::new();
        for (item, time_ms, users) in [(1, 0, 4), (2, 95, 3), (3, 90, 2)] {
            events.extend((0..users).map(|user| CorpusEvent::like(user, item, time_ms)));
        }
        let case = TestCase { request: json!({}), known_items: vec![2], relevant_items: [3].into() };
        let protocol = EvaluationProtocol::new(events, 100, vec![case], 2);
        assert_eq!(score_popularity(&protocol)[&0].mrr, 0.5);
        assert_eq!(score_recent_popularity(&protocol, 10)[&0].mrr, 1.0);
        assert_eq!(score_recent_popularity(&protocol, 9)[&0].mrr, 0.0);
    }
}
