//! Puts a user's events in the order in which the sequence model reads them, in training and in serving.
//!
//! Simultaneous events, such as the lines of an order, have no order of their own. They are sorted by their items'
//! fingerprints, because ids often correlate with age or popularity. Training salts the fingerprints for each user, or
//! the model would learn that an item is followed by those with higher fingerprints.

use docent_placement::hash::fingerprint;
use docent_serving::algorithm::UserFeedback;
use docent_train::user_side::UserSide;
use docent_types::ItemId;

/// The salt with which [`ordered_events`] gives the order of [`newest_items`].
pub(crate) const SERVING_SALT: u64 = 0;

/// Returns the key by which simultaneous events are sorted. The odd factor spreads the salt over all bits.
fn tie_breaker(item_id: &str, salt: u64) -> u64 {
    (fingerprint(item_id) ^ salt).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// One of a user's training events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SequenceEvent {
    /// An index into the referenced items.
    pub(crate) item: u32,
    pub(crate) time_ms: i64,
}

/// Returns a user's training events, oldest first. Items that are not in the model are left out.
pub(crate) fn ordered_events(side: &UserSide, user: usize, salt: u64) -> Vec<SequenceEvent> {
    let timelines = &side.timelines;
    let Some(timeline) = timelines.users.get(user) else { return Vec::new() };
    let mut events = timeline.trained_events(|positive| fingerprint(timelines.item_id(positive)));
    events.sort_by_cached_key(|event| (event.timestamp_ms, tie_breaker(&timelines.items[event.item as usize].1, salt)));
    let in_model = events.iter().filter_map(|event| {
        Some(SequenceEvent { item: side.referenced_item(user, event.item)?, time_ms: event.timestamp_ms })
    });
    in_model.collect()
}

/// Returns the time of the oldest like that a user added after `log_position`, or `None` if there is none.
pub(crate) fn first_new_like_ms(side: &UserSide, user: usize, log_position: u64) -> Option<i64> {
    let timeline = side.timelines.users.get(user)?;
    let first = timeline.trained.iter().find(|positive| positive.first_log_index > log_position)?;
    Some(first.last_ts_ms)
}

/// Drops the oldest events of all `histories` until at most `max_targets` follow another event of their history. Among
/// simultaneous events, those of earlier histories go first, so that the remaining histories stay long.
pub(crate) fn keep_newest_targets(histories: &mut [Vec<SequenceEvent>], max_targets: usize) {
    let mut targets: Vec<(i64, usize)> = Vec::new();
    for (index, history) in histories.iter().enumerate() {
        targets.extend(history.iter().skip(1).map(|event| (event.time_ms, index)));
    }
    if targets.len() <= max_targets {
        return;
    }
    let excess = targets.len() - max_targets;
    targets.select_nth_unstable(excess - 1);
    let mut dropped_counts = vec![0_usize; histories.len()];
    for (_, index) in &targets[..excess] {
        dropped_counts[*index] += 1;
    }
    for (history, count) in histories.iter_mut().zip(dropped_counts) {
        history.drain(..count);
    }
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
    use docent_feedback::{Interaction, LikeEvent};
    use docent_types::visit::EventMoment;

    #[test]
    fn a_limit_keeps_the_newest_targets_and_the_event_before_them() {
        let kept_times = |max_targets: usize| -> Vec<Vec<i64>> {
            let mut histories = [[1, 2, 3], [1, 7, 8], [4, 7, 9]]
                .map(|times: [i64; 3]| times.map(|time_ms| SequenceEvent { item: 0, time_ms }).to_vec());
            keep_newest_targets(&mut histories, max_targets);
            histories.iter().map(|history| history.iter().map(|event| event.time_ms).collect()).collect()
        };
        assert_eq!(kept_times(6), [[1, 2, 3], [1, 7, 8], [4, 7, 9]]);
        assert_eq!(kept_times(3), [vec![3], vec![7, 8], vec![4, 7, 9]]);
        assert_eq!(kept_times(0), [[3], [8], [9]]);
    }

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
