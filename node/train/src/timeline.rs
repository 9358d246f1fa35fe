//! Users' positives in chronological order, for algorithms that [need
//! it](crate::algorithm::TrainableAlgorithm::needs_event_order).
use crate::{Positive, user_side::ItemKey};
use docent_types::context::{EventDetails, UserSideFeatures};
use std::{cmp::Reverse, sync::Arc};

/// One user's positives, oldest first. On equal timestamps the lower item id counts as newer, as it does in serving, so
/// the order of the log has no effect.
#[derive(Debug, Default)]
pub struct UserTimeline {
    /// The user's id.
    pub id: Arc<str>,
    /// The positives that are trained on. It is empty for a [cold-start
    /// user](crate::algorithm::TrainableAlgorithm::holds_out_cold_start_users).
    pub trained: Vec<Positive>,
    pub held_out: Vec<Positive>,
    pub side_features: Option<Arc<UserSideFeatures>>,
}

/// The timelines of a worker's users.
#[derive(Debug, Default)]
pub struct UserTimelines {
    /// One timeline per user row. Empty unless an algorithm of the job needs the event order.
    pub users: Vec<UserTimeline>,
    /// The keys that [`Positive::item`] indexes. Unlike the referenced items, they are not renumbered by item
    /// selection.
    pub items: Arc<Vec<ItemKey>>,
}

/// One positive event of a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimelineEvent {
    /// The index of the item in [`UserTimelines::items`].
    pub item: u32,
    /// The event time, in Unix milliseconds.
    pub timestamp_ms: i64,
    pub details: EventDetails,
}

impl UserTimeline {
    pub(crate) fn new(
        id: Arc<str>,
        mut trained: Vec<Positive>,
        mut held_out: Vec<Positive>,
        side_features: Option<Arc<UserSideFeatures>>,
        items: &[ItemKey],
    ) -> Self {
        for positives in [&mut trained, &mut held_out] {
            positives.sort_unstable_by_key(|positive| (positive.last_ts_ms, Reverse(&items[positive.item as usize].1)));
        }
        Self { id, trained, held_out, side_features }
    }

    /// Returns every event of the training positives, oldest first, including repeated events on the same item. The
    /// events of held-out items are left out. `fingerprint` returns the fingerprint of a positive's item.
    pub fn trained_events(&self, fingerprint: impl Fn(&Positive) -> u64) -> Vec<TimelineEvent> {
        let repeated = self.side_features.as_ref().map_or(&[][..], |features| &features.repeated_events);
        let mut events = Vec::with_capacity(self.trained.len() + repeated.len());
        for positive in &self.trained {
            let item = positive.item;
            let item_fingerprint = fingerprint(positive);
            let first = repeated.partition_point(|event| event.item_fingerprint < item_fingerprint);
            for event in repeated[first..].iter().take_while(|event| event.item_fingerprint == item_fingerprint) {
                events.push(TimelineEvent { item, timestamp_ms: event.timestamp_ms, details: event.details });
            }
            events.push(TimelineEvent { item, timestamp_ms: positive.last_ts_ms, details: positive.details });
        }
        events.sort_by_key(|event| event.timestamp_ms);
        events
    }

    /// Returns true if the training positives have different timestamps. Data imported without timestamps does not.
    pub fn has_order(&self) -> bool {
        self.trained.first().zip(self.trained.last()).is_some_and(|(first, last)| first.last_ts_ms < last.last_ts_ms)
    }

    /// Returns true if the user has attributes, contexts or distinct timestamps.
    pub(crate) fn has_side_information(&self) -> bool {
        let mut times = self.trained.iter().chain(&self.held_out).map(|positive| positive.last_ts_ms);
        let has_features = self
            .side_features
            .as_ref()
            .is_some_and(|features| !features.attribute_features.is_empty() || !features.contexts.is_empty());
        has_features || times.next().is_some_and(|first| times.any(|time| time != first))
    }
}

impl UserTimelines {
    /// Returns the id of a positive's item.
    pub fn item_id(&self, positive: &Positive) -> &str {
        &self.items[positive.item as usize].1
    }

    /// Returns a copy in which the held-out positives are merged back into the training positives.
    pub(crate) fn without_holdout(&self) -> Self {
        let users = self.users.iter().map(|user| {
            let all_positives = [&user.trained[..], &user.held_out[..]].concat();
            UserTimeline::new(user.id.clone(), all_positives, Vec::new(), user.side_features.clone(), &self.items)
        });
        Self { users: users.collect(), items: self.items.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::context::RepeatedEvent;

    #[test]
    fn events_include_repeats_in_order_and_none_of_a_held_out_item() {
        let in_session = |session| EventDetails { session, ..EventDetails::default() };
        let like = |item, last_ts_ms| Positive {
            item,
            confidence: 1.0,
            last_ts_ms,
            first_log_index: 1,
            details: in_session(2),
        };
        let repeat =
            |item_fingerprint, timestamp_ms| RepeatedEvent { item_fingerprint, timestamp_ms, details: in_session(1) };
        let features = UserSideFeatures { repeated_events: vec![repeat(1, 5), repeat(2, 6)], ..Default::default() };
        let timeline = UserTimeline {
            trained: vec![like(0, 10), like(1, 20)],
            held_out: vec![like(2, 30)],
            side_features: Some(Arc::new(features)),
            ..UserTimeline::default()
        };
        let events = timeline.trained_events(|positive| positive.item.into());
        let events: Vec<_> =
            events.iter().map(|event| (event.item, event.timestamp_ms, event.details.session)).collect();
        assert_eq!(events, [(1, 5, 1), (0, 10, 2), (1, 20, 2)]);
    }
}
