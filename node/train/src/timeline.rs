//! Users' positives in chronological order, for algorithms that [need
//! it](crate::algorithm::TrainableAlgorithm::needs_event_order).
mod packed_timelines;

pub use packed_timelines::PackedTimelines;

use crate::{Positive, user_side::ItemKey};
use docent_placement::hash::fingerprint;
use docent_types::context::{BadRating, EventDetails, RepeatedEvent, UserSideFeatures};
use docent_types::visit::EventMoment;
use std::{cmp::Reverse, sync::Arc};

/// One user's positives, oldest first. On equal timestamps the lower item id counts as newer, as it does in serving, so
/// the order of the log has no effect.
#[derive(Debug, Default, PartialEq)]
pub struct UserTimeline {
    /// The user's id.
    pub id: Arc<str>,
    /// The positives that are trained on, without their held-out events. It is empty for a user who began after the
    /// cut, and for a [cold-start user](crate::algorithm::TrainableAlgorithm::holds_out_cold_start_users).
    pub trained: Vec<Positive>,
    /// The positives of which every event is held out.
    pub held_out: Vec<Positive>,
    /// Those of `trained` that the user liked again after the cut, aggregated over all their events. Sorted by item.
    pub held_out_repeats: Vec<Positive>,
    /// The time from which this user's events are held out, in Unix milliseconds, if they were split by time.
    pub cut_ms: Option<i64>,
    pub side_features: Option<Arc<UserSideFeatures>>,
}

/// The timelines of a worker's users.
#[derive(Debug, Default)]
pub struct UserTimelines {
    /// One timeline per user row. Empty unless an algorithm of the job needs the event order.
    pub users: PackedTimelines,
    /// The keys that [`Positive::item`] indexes. Unlike the referenced items, they are not renumbered by item
    /// selection.
    pub items: Arc<Vec<ItemKey>>,
}

/// One positive event of a user.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct TimelineEvent {
    /// The index of the item in [`UserTimelines::items`].
    pub item: u32,
    /// The event time, in Unix milliseconds.
    pub timestamp_ms: i64,
    /// The event's weight. An item's newest event has that of its strongest one.
    pub weight: f32,
    pub details: EventDetails,
}

impl TimelineEvent {
    /// Returns the event's time and session.
    pub fn moment(&self) -> EventMoment {
        EventMoment { time_ms: self.timestamp_ms, session: self.details.session.into() }
    }
}

/// Returns a user's events on one item except the newest, oldest first. The item's fingerprint is computed only if the
/// user has repeated anything.
pub(crate) fn earlier_events(
    features: Option<&UserSideFeatures>,
    fingerprint: impl FnOnce() -> u64,
) -> &[RepeatedEvent] {
    let Some(repeated) = features.map(|features| &features.repeated_events).filter(|events| !events.is_empty()) else {
        return &[];
    };
    let fingerprint = fingerprint();
    let start = repeated.partition_point(|event| event.item_fingerprint < fingerprint);
    let end = repeated.partition_point(|event| event.item_fingerprint <= fingerprint);
    &repeated[start..end]
}

impl UserTimeline {
    /// Sorts the trained and the held-out positives by time.
    pub(crate) fn into_chronological(mut self, items: &[ItemKey]) -> Self {
        for positives in [&mut self.trained, &mut self.held_out] {
            positives.sort_unstable_by_key(|positive| (positive.last_ts_ms, Reverse(&items[positive.item as usize].1)));
        }
        self
    }

    /// Returns a training positive as it is with its held-out events, if it has any.
    fn with_held_out_repeats(&self, trained: &Positive) -> Option<&Positive> {
        let index = self.held_out_repeats.binary_search_by_key(&trained.item, |positive| positive.item).ok()?;
        Some(&self.held_out_repeats[index])
    }

    /// Iterates over all positives as they were before the split.
    pub fn all_positives(&self) -> impl Iterator<Item = &Positive> {
        let trained = self.trained.iter().map(|positive| self.with_held_out_repeats(positive).unwrap_or(positive));
        trained.chain(&self.held_out)
    }

    /// Returns the events of one of [`Self::all_positives`], oldest first. `fingerprint` returns the fingerprint of a
    /// positive's item.
    pub fn item_events<'a, F: Fn(&Positive) -> u64>(
        &'a self,
        positive: &Positive,
        fingerprint: F,
    ) -> impl Iterator<Item = TimelineEvent> + use<'a, F> {
        let Positive { item, confidence, last_ts_ms, details, .. } = *positive;
        let earlier = earlier_events(self.side_features.as_deref(), || fingerprint(positive));
        let earlier = earlier.iter().map(move |event| TimelineEvent {
            item,
            timestamp_ms: event.timestamp_ms,
            weight: event.weight,
            details: event.details,
        });
        earlier.chain([TimelineEvent { item, timestamp_ms: last_ts_ms, weight: confidence, details }])
    }

    /// Returns the training events of one of [`Self::trained`], oldest first.
    pub fn trained_item_events<'a, F: Fn(&Positive) -> u64>(
        &'a self,
        trained: &Positive,
        fingerprint: F,
    ) -> impl Iterator<Item = TimelineEvent> + use<'a, F> {
        let last_ms = trained.last_ts_ms;
        let complete = self.with_held_out_repeats(trained).unwrap_or(trained);
        self.item_events(complete, fingerprint).take_while(move |event| event.timestamp_ms <= last_ms)
    }

    /// Returns every training event, oldest first, including repeated events on the same item.
    pub fn trained_events(&self, fingerprint: impl Fn(&Positive) -> u64) -> Vec<TimelineEvent> {
        let mut events = Vec::with_capacity(self.trained.len());
        for positive in &self.trained {
            events.extend(self.trained_item_events(positive, &fingerprint));
        }
        events.sort_by_key(|event| event.timestamp_ms);
        events
    }

    /// Returns every held-out event, oldest first.
    pub fn held_out_events(&self, fingerprint: impl Fn(&Positive) -> u64) -> Vec<TimelineEvent> {
        let mut events = Vec::new();
        for positive in self.held_out.iter().chain(&self.held_out_repeats) {
            events.extend(self.item_events(positive, &fingerprint));
        }
        events.retain(|event| self.cut_ms.is_none_or(|cut_ms| event.timestamp_ms >= cut_ms));
        events.sort_by_key(|event| event.timestamp_ms);
        events
    }

    /// Returns true if any event is held out.
    pub fn has_held_out_events(&self) -> bool {
        !self.held_out.is_empty() || !self.held_out_repeats.is_empty()
    }

    /// Returns true if the training positives have different timestamps. Data imported without timestamps does not.
    pub fn has_order(&self) -> bool {
        self.trained.first().zip(self.trained.last()).is_some_and(|(first, last)| first.last_ts_ms < last.last_ts_ms)
    }

    /// See [`UserSideFeatures::bad_ratings`].
    pub fn bad_ratings(&self) -> &[BadRating] {
        self.side_features.as_ref().map_or(&[], |features| &features.bad_ratings)
    }

    /// Returns true if a bad rating is held out: by its time, or else at random and as often as the user's likes are.
    pub fn is_held_out(&self, rating: &BadRating) -> bool {
        if let Some(cut_ms) = self.cut_ms {
            return rating.timestamp_ms >= cut_ms;
        }
        let like_count = (self.trained.len() + self.held_out.len()).max(1) as u64;
        (rating.item_fingerprint ^ fingerprint(&self.id)) % like_count < self.held_out.len() as u64
    }

    /// See [`UserSideFeatures::is_unnamed`].
    pub fn is_unnamed(&self) -> bool {
        self.side_features.as_ref().is_some_and(|features| features.is_unnamed)
    }

    /// Returns true if only pages have reported the user's likes of this type.
    pub fn is_claimed(&self, event_type: u8) -> bool {
        self.side_features.as_ref().is_some_and(|features| features.claimed_types.contains(&event_type))
    }

    /// See [`UserSideFeatures::is_unproven`].
    pub fn is_unproven(&self) -> bool {
        self.side_features.as_ref().is_some_and(|features| features.is_unproven)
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
        let mut users = PackedTimelines::with_capacity_of(std::slice::from_ref(&self.users));
        for user in self.users.iter() {
            let mut trained: Vec<Positive> = Vec::with_capacity(user.trained.len() + user.held_out.len());
            trained.extend(user.all_positives());
            let merged =
                UserTimeline { id: user.id, trained, side_features: user.side_features, ..UserTimeline::default() };
            users.push(&merged.into_chronological(&self.items));
        }
        Self { users, items: self.items.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let repeat = |item_fingerprint, timestamp_ms| RepeatedEvent {
            item_fingerprint,
            timestamp_ms,
            weight: 1.0,
            details: in_session(1),
        };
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
