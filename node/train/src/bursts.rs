//! Leaves the newcomers of a burst, and excess unnamed visitors, out of training; see [`docent_types::burst`].
//!
//! Each virtual worker judges its own users, who are a random 64th of all. That needs no exchange, and gives the same
//! model on any number of nodes. The price is that a few dozen ids of a burst can remain.

use crate::{Positive, UserHistory};
use docent_types::DAY_MS;
use docent_types::burst::{BurstRule, CountsByDepth, HistoryDepth};
use std::collections::{BTreeMap, HashMap};

/// With fewer likes from users with a history, a virtual worker knows nothing about what is usual.
const MIN_OTHER_LIKES: i64 = 20;
/// A backend no longer counts as reporting orders if no customer has a like in this many days before the newest like.
const MAX_DAYS_WITHOUT_CUSTOMERS: i64 = 90;
/// The number by which a virtual worker's unnamed visitors of an item may exceed its other users.
const UNNAMED_ALLOWANCE: i64 = 1;

/// Returns the number of a virtual worker's suspects on one item and day that are never a burst. Those with several
/// items meet by chance more often.
fn allowance(rule: &BurstRule) -> i64 {
    if rule.depth == HistoryDepth::OneItem { 1 } else { 2 }
}

fn day(positive: &Positive) -> i64 {
    positive.last_ts_ms.div_euclid(DAY_MS)
}

/// Removes the users of one virtual worker from whom no model should learn, and returns their number.
pub(crate) fn remove_suspect_users(users: &mut Vec<UserHistory>) -> usize {
    let user_count = users.len();
    let is_bounded = users.iter().any(UserHistory::is_unnamed) && has_recent_customer(users);
    remove_burst_users(users);
    if is_bounded {
        bound_unnamed_users(users);
    }
    user_count - users.len()
}

fn has_recent_customer(users: &[UserHistory]) -> bool {
    let newest_day = users.iter().flat_map(|user| &user.positives).map(day).max().unwrap_or(0);
    let mut likes_of_customers = users.iter().filter(|user| user.is_customer).flat_map(|user| &user.positives);
    likes_of_customers.any(|like| newest_day - day(like) <= MAX_DAYS_WITHOUT_CUSTOMERS)
}

/// Keeps unnamed visitors only while they do not outnumber the other users of any of their items.
fn bound_unnamed_users(users: &mut Vec<UserHistory>) {
    let mut remaining_by_item: HashMap<u32, i64> = HashMap::new();
    for user in users.iter() {
        for like in &user.positives {
            *remaining_by_item.entry(like.item).or_insert(UNNAMED_ALLOWANCE) += i64::from(!user.is_unnamed());
        }
    }
    // Cached and newly read users come in different orders, which must not change the model.
    users.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    users.retain(|user| {
        if !user.is_unnamed() {
            return true;
        }
        if user.positives.iter().any(|like| remaining_by_item[&like.item] == 0) {
            return false;
        }
        for like in &user.positives {
            *remaining_by_item.entry(like.item).or_default() -= 1;
        }
        true
    });
}

/// Removes those of one virtual worker's users who are suspects in a burst, and returns their number.
fn remove_burst_users(users: &mut Vec<UserHistory>) -> usize {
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
    use docent_types::context::UserSideFeatures;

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
        UserHistory {
            slot: 0,
            id: "u".into(),
            positives: positives.collect(),
            side_features: None,
            depth,
            is_customer: false,
        }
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

    #[test]
    fn returning_visitors_are_bounded_only_while_a_backend_reports_orders() {
        let features = UserSideFeatures { is_unnamed: true, ..UserSideFeatures::default() };
        for (is_customer, day, kept_count) in [(true, 2, 6 + 1), (false, 2, 100), (true, 200, 100)] {
            let mut users = vec![UserHistory { is_customer, ..user(&[(0, 0), (1, 1)]) }; 5];
            for item in [0, 8] {
                let mut visitor = user(&[(item, day), (item + 1, day + 1)]);
                visitor.side_features = Some(features.clone().into());
                users.extend(vec![visitor; 50]);
            }
            assert_eq!(remove_suspect_users(&mut users), 100 - kept_count);
        }
    }
}
