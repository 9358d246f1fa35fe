//! Puts a user's events in the order in which the sequence model reads them, in training and in serving.
//!
//! Simultaneous events, such as the lines of an order, have no order of their own. They are sorted by their items'
//! fingerprints, because ids often correlate with age or popularity. Training salts the fingerprints for each user, or
//! the model would learn that an item is followed by those with higher fingerprints.

use docent_placement::hash::fingerprint;
use docent_serving::algorithm::UserFeedback;
use docent_train::user_side::UserSide;
use docent_types::ItemId;

/// The salt with which [`ordered_items`] gives the order of [`newest_items`].
pub(crate) const SERVING_SALT: u64 = 0;

/// Returns the key by which simultaneous events are sorted. The odd factor spreads the salt over all bits.
fn tie_breaker(item_id: &str, salt: u64) -> u64 {
    (fingerprint(item_id) ^ salt).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// Returns the item of each of a user's training events, oldest first, as an index into the referenced items. Items
/// that are not in the model are left out.
pub(crate) fn ordered_items(side: &UserSide, user: usize, salt: u64) -> Vec<u32> {
    let timelines = &side.timelines;
    let Some(timeline) = timelines.users.get(user) else { return Vec::new() };
    let mut events = timeline.trained_events(|positive| fingerprint(timelines.item_id(positive)));
    events.sort_by_cached_key(|event| (event.timestamp_ms, tie_breaker(&timelines.items[event.item as usize].1, salt)));
    events.iter().filter_map(|event| side.referenced_item(user, event.item)).collect()
}

/// Returns the items of a user's newest `length` positive events, oldest first.
pub(super) fn newest_items(feedback: &UserFeedback, length: u16) -> Vec<&ItemId> {
    let mut events: Vec<(i64, u64, &ItemId)> = Vec::with_capacity(feedback.liked.len());
    for like in &feedback.liked {
        let tie_breaker = tie_breaker(like.item_id.as_str(), SERVING_SALT);
        let times = like.earlier_likes.iter().map(|moment| moment.time_ms).chain([like.last_ms]);
        events.extend(times.map(|time_ms| (time_ms, tie_breaker, &like.item_id)));
    }
    let first = events.len().saturating_sub(length.into());
    if first > 0 {
        events.select_nth_unstable(first - 1);
    }
    events[first..].sort_unstable();
    events[first..].iter().map(|(.., item_id)| *item_id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_shard::{Interaction, LikeEvent};
    use docent_types::visit::EventMoment;

    #[test]
    fn the_newest_events_are_read_in_order_with_their_repeats() {
        let liked = [("a", [1, 3, 6]), ("b", [2, 4, 5])].map(|(id, times)| {
            let like =
                |time_ms| LikeEvent { moment: EventMoment { time_ms, session: 0 }, weight: 1.0, is_purchase: false };
            Interaction::from_likes(ItemId::new(id).unwrap(), times.map(like)).unwrap()
        });
        let feedback = UserFeedback { liked: liked.into(), ..UserFeedback::default() };
        let items: Vec<&str> = newest_items(&feedback, 4).into_iter().map(ItemId::as_str).collect();
        assert_eq!(items, ["a", "b", "b", "a"]);
    }
}
