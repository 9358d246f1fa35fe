//! Builds the queries that serving would have built at some point of a user's timeline.

use super::owners::KnownItems;
use crate::channels::{CompositeQuery, EventTypeTable};
use crate::composite::ModelParameters;
use crate::composite::query::with_time_features;
use docent_feedback::{Interaction, LikeEvent};
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::{RowsByItem, UserFeedback};
use docent_train::timeline::{TimelineEvent, UserTimeline, UserTimelines};
use docent_train::user_side::UserSide;
use docent_train::{Positive, TrainError};
use docent_types::ItemId;
use docent_types::context::{ContextFeature, EncodedContext, EventDetails};
use std::sync::Arc;

/// The maximum number of users whose queries are sent to the owners together.
const MAX_USERS_PER_BATCH: usize = 64;
/// A batch ends once its histories have this many items, which bounds the size of its calls and responses.
const MAX_ITEMS_PER_BATCH: usize = 16_384;
/// The number of a user's training events, and of held-out ones, that are replayed. It bounds the cost of a bot.
const MAX_EVENTS: usize = 4_096;

/// Divides users into batches, each of which is one round of calls to the owners. `count_items` returns the number of
/// items in a user's history.
pub(super) fn into_batches<T>(users: Vec<T>, count_items: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut item_count = 0;
    for user in users {
        let user_item_count = count_items(&user);
        match batches.last_mut() {
            Some(batch) if batch.len() < MAX_USERS_PER_BATCH && item_count < MAX_ITEMS_PER_BATCH => batch.push(user),
            _ => {
                batches.push(vec![user]);
                item_count = 0;
            }
        }
        item_count += user_item_count;
    }
    batches
}

/// One user's timeline, with access to the ids of its items.
#[derive(Clone, Copy)]
pub(super) struct TimelineView<'a> {
    timelines: &'a UserTimelines,
    pub(super) timeline: &'a UserTimeline,
}

impl<'a> TimelineView<'a> {
    /// Views a user of a bounded sample. The timeline stays decoded for the rest of the run.
    pub(super) fn new(side: &'a UserSide, row: usize) -> TimelineView<'a> {
        TimelineView::from_decoded(side, &side.timelines.users[row])
    }

    /// Views a timeline that the caller has decoded, as in a pass over all users.
    pub(super) fn from_decoded(side: &'a UserSide, timeline: &'a UserTimeline) -> TimelineView<'a> {
        TimelineView { timelines: &side.timelines, timeline }
    }

    /// Returns the id of an item of the timeline.
    pub(super) fn item_id(self, item: u32) -> &'a Arc<str> {
        &self.timelines.items[item as usize].1
    }

    /// Returns the number of items that the user likes, held out or not.
    pub(super) fn liked_count(self) -> usize {
        self.timeline.trained.len() + self.timeline.held_out.len()
    }

    pub(super) fn attributes(self) -> &'a [ContextFeature] {
        self.timeline.side_features.as_ref().map_or(&[], |features| &features.attribute_features)
    }

    /// Returns the context that an event recorded, with the hour and the weekday of `time_ms` if that is given.
    pub(super) fn encoded_context(self, event: EventDetails, time_ms: Option<i64>) -> EncodedContext {
        with_time_features(self.recorded_context(event).cloned().unwrap_or_default(), time_ms)
    }

    pub(super) fn recorded_context(self, event: EventDetails) -> Option<&'a EncodedContext> {
        self.timeline.side_features.as_ref()?.context(event)
    }

    /// Returns true if any of the user's events has a context feature or a location.
    pub(super) fn has_contexts(self) -> bool {
        let mut contexts = self.timeline.side_features.iter().flat_map(|features| &features.contexts);
        contexts.any(|context| !context.features.is_empty() || context.location.is_some())
    }

    /// Returns the list position, counted from 1, that an event recorded. An event without one counts as the first.
    pub(super) fn position(self, event: EventDetails) -> u32 {
        self.recorded_context(event).and_then(|context| context.position).unwrap_or(1)
    }

    /// Returns the user's events. Simultaneous ones are in an order that depends only on the items and on `seed`, so
    /// that the order of ids is not mistaken for a sequence.
    pub(super) fn events(self, seed: u64) -> UserEvents {
        let item_fingerprint = |positive: &Positive| fingerprint(self.item_id(positive.item));
        let mut trained = self.timeline.trained_events(item_fingerprint);
        let mut held_out = self.timeline.held_out_events(item_fingerprint);
        for events in [&mut trained, &mut held_out] {
            events.sort_by_cached_key(|event| (event.timestamp_ms, fingerprint(self.item_id(event.item)) ^ seed));
        }
        trained.drain(..trained.len().saturating_sub(MAX_EVENTS));
        held_out.truncate(MAX_EVENTS);
        UserEvents { trained_count: trained.len(), all: [trained, held_out].concat() }
    }

    /// Aggregates events by item, as a user shard does.
    pub(super) fn interactions(
        self,
        events: &[TimelineEvent],
        event_types: &EventTypeTable,
    ) -> Result<Vec<Interaction>, TrainError> {
        let mut events: Vec<&TimelineEvent> = events.iter().collect();
        events.sort_by_key(|event| (self.item_id(event.item), event.timestamp_ms));
        let mut liked = Vec::new();
        for item_events in events.chunk_by(|a, b| a.item == b.item) {
            let likes = item_events.iter().map(|event| LikeEvent {
                moment: event.moment(),
                weight: event.weight,
                is_purchase: event_types.of(event).is_purchase,
            });
            liked.extend(Interaction::from_likes(ItemId::new(self.item_id(item_events[0].item))?, likes));
        }
        Ok(liked)
    }

    /// Builds the query of a request at `now_ms`, from `feedback` and the user's attributes.
    pub(super) fn build_query(
        self,
        model: &ModelParameters,
        known: &KnownItems,
        mut feedback: UserFeedback,
        now_ms: i64,
    ) -> Result<CompositeQuery, TrainError> {
        feedback.attribute_features = self.attributes().to_vec();
        let mut rows = RowsByItem::new();
        for interaction in feedback.liked.iter().chain(&feedback.disliked) {
            if let Some(item) = known.get(interaction.item_id.as_str()) {
                rows.insert(interaction.item_id.clone(), item.payload.clone());
            }
        }

        let mut query = CompositeQuery::new(model, &feedback, &rows)?;
        // With a random holdout split, the history can contain likes from after `now_ms`.
        query.likes.retain(|(time_ms, _)| *time_ms <= now_ms);
        Ok(query.with_request_time(model, now_ms))
    }
}

/// A user's positive events.
pub(super) struct UserEvents {
    /// The training events and then the held-out ones, each oldest first.
    pub(super) all: Vec<TimelineEvent>,
    pub(super) trained_count: usize,
}

impl UserEvents {
    pub(super) fn trained(&self) -> &[TimelineEvent] {
        &self.all[..self.trained_count]
    }

    /// Returns the time of the first held-out event, or `i64::MAX` if there is none.
    pub(super) fn holdout_start_ms(&self) -> i64 {
        self.all.get(self.trained_count).map_or(i64::MAX, |event| event.timestamp_ms)
    }
}
