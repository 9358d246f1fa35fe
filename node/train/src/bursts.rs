//! Leaves the newcomers of a burst out of training; see [`docent_types::burst`].
//!
//! Each virtual worker judges its own users, who are a random 64th of all. That needs no exchange, and gives the same
//! model on any number of nodes. The price is that a few dozen ids of a burst can remain.

use crate::{Positive, UserHistory};
use docent_types::DAY_MS;
use docent_types::burst::{BurstRule, CountsByDepth, HistoryDepth};
use std::collections::{BTreeMap, HashMap};

/// With fewer likes from users with a history, a virtual worker knows nothing about what is usual.
const MIN_OTHER_LIKES: i64 = 20;

/// Returns the number of a virtual worker's suspects on one item and day that are never a burst. Those with several
/// items meet by chance more often.
fn allowance(rule: &BurstRule) -> i64 {
    if rule.depth == HistoryDepth::OneItem { 1 } else { 2 }
}

fn day(positive: &Positive) -> i64 {
    positive.last_ts_ms.div_euclid(DAY_MS)
}

/// Removes those of one virtual worker's users who are suspects in a burst, and returns their number.
pub(crate) fn remove_burst_users(users: &mut Vec<UserHistory>) -> usize {
    let mut by_item_and_day: HashMap<(u32, i64), CountsByDepth> = HashMap::new();
    for user in users.iter().filter(|user| user.depth != HistoryDepth::Established) {
        for positive in &user.positives {
            by_item_and_day.insert((positive.item, day(positive)), CountsByDepth::default());
        }
    }
    if by_item_and_day.is_empty() {
        return 0;
    }

    let mut by_day: BTreeMap<i64, CountsByDepth> = BTreeMap::new();
    for user in users.iter() {
        for positive in &user.positives {
            by_day.entry(day(positive)).or_default().add(user.depth, 1);
            if let Some(counts) = by_item_and_day.get_mut(&(positive.item, day(positive))) {
                counts.add(user.depth, 1);
            }
        }
    }

    let user_count = users.len();
    let days: Vec<CountsByDepth> = by_day.into_values().collect();
    for rule in BurstRule::fit(&days, MIN_OTHER_LIKES) {
        users.retain(|user| {
            let mut liked = user.positives.iter().filter_map(|like| by_item_and_day.get(&(like.item, day(like))));
            !rule.applies_to(user.depth) || !liked.any(|counts| rule.is_burst(counts, allowance(&rule)))
        });
    }
    user_count - users.len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::burst::HistoryExtent;

    /// Returns a user who likes each item on the given day.
    fn user(likes: &[(u32, i64)]) -> UserHistory {
        let positives = likes.iter().map(|&(item, day)| Positive {
            item,
            confidence: 1.0,
            last_ts_ms: day * DAY_MS,
            first_log_index: 1,
            details: Default::default(),
        });
        let items = likes.len();
        let span_ms = (likes[items - 1].1 - likes[0].1) * DAY_MS;
        let depth =
            HistoryExtent { items, feedback_items: items, reported_items: items, span_ms, is_undated: false }.depth();
        UserHistory { slot: 0, id: "u".into(), positives: positives.collect(), side_features: None, depth }
    }

    #[test]
    fn bursts_are_removed_with_their_decoys_and_other_newcomers_stay() {
        let mut honest = vec![user(&[(0, 0), (1, 1), (2, 2)]); 20];
        honest.extend(vec![user(&[(2, 2)]); 10]);
        honest.push(user(&[(3, 2)]));
        let mut users = honest.clone();
        users.extend(vec![user(&[(8, 3)]); 80]);
        users.extend((10..15).map(|decoy| user(&[(9, 3), (decoy, 3)])));
        assert_eq!(remove_burst_users(&mut users), 85);
        assert_eq!(users, honest);
        assert_eq!(remove_burst_users(&mut vec![user(&[(8, 3)]); 80]), 0, "there is nobody to compare with");
    }
}
