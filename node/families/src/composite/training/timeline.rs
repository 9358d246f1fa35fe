//! Builds the queries that serving would have built at some point of a user's timeline.

use super::owner_index::ReplayQuery;
use super::owners::KnownItems;
use crate::composite::query::with_time_features;
use crate::composite::{CompositeQuery, ModelParameters};
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::{RowsByItem, UserFeedback};
use docent_shard::Interaction;
use docent_train::timeline::{UserTimeline, UserTimelines};
use docent_train::user_side::UserSide;
use docent_train::{Positive, TrainError};
use docent_types::ItemId;
use docent_types::context::{ContextFeature, EncodedContext};
use std::sync::Arc;

/// The maximum number of users whose queries are sent to the owners together.
const MAX_USERS_PER_BATCH: usize = 64;
/// A batch ends once its users have this many likes, which bounds the size of its calls and responses.
const MAX_LIKES_PER_BATCH: usize = 16_384;

/// Divides users into batches, each of which is one round of calls to the owners. `row_of` returns a user's row.
pub(super) fn into_batches<T>(side: &UserSide, users: Vec<T>, row_of: impl Fn(&T) -> usize) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut like_count = 0;
    for user in users {
        let UserTimeline { trained, held_out, .. } = &side.timelines.users[row_of(&user)];
        match batches.last_mut() {
            Some(batch) if batch.len() < MAX_USERS_PER_BATCH && like_count < MAX_LIKES_PER_BATCH => batch.push(user),
            _ => {
                batches.push(vec![user]);
                like_count = 0;
            }
        }
        like_count += trained.len() + held_out.len();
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
    pub(super) fn new(side: &'a UserSide, row: usize) -> TimelineView<'a> {
        TimelineView { timelines: &side.timelines, timeline: &side.timelines.users[row] }
    }

    pub(super) fn item_id(self, like: &Positive) -> &'a Arc<str> {
        &self.timelines.items[like.item as usize].1
    }

    pub(super) fn item_fingerprint(self, like: &Positive) -> u64 {
        fingerprint(self.item_id(like))
    }

    pub(super) fn attributes(self) -> &'a [ContextFeature] {
        self.timeline.side_features.as_ref().map_or(&[], |features| &features.attribute_features)
    }

    /// Returns the context that a like's event recorded, and its hour and weekday if `has_clock` is set.
    pub(super) fn encoded_context(self, like: &Positive, has_clock: bool) -> EncodedContext {
        with_time_features(
            self.recorded_context(like).cloned().unwrap_or_default(),
            has_clock.then_some(like.last_ts_ms),
        )
    }

    pub(super) fn recorded_context(self, like: &Positive) -> Option<&'a EncodedContext> {
        self.timeline.side_features.as_ref()?.context(like.details)
    }

    /// Returns true if any of the user's events has a context feature or a location.
    pub(super) fn has_contexts(self) -> bool {
        let mut contexts = self.timeline.side_features.iter().flat_map(|features| &features.contexts);
        contexts.any(|context| !context.features.is_empty() || context.location.is_some())
    }

    /// Returns the list position, counted from 1, that a like's event recorded. A like without one counts as the first.
    pub(super) fn position(self, like: &Positive) -> f32 {
        self.recorded_context(like).and_then(|context| context.position).unwrap_or(1) as f32
    }

    /// Builds the query of a request at `now_ms`, for the history `past`.
    pub(super) fn build_query(
        self,
        model: &ModelParameters,
        known: &KnownItems,
        past: &[Positive],
        now_ms: i64,
    ) -> Result<ReplayQuery, TrainError> {
        let mut liked = Vec::with_capacity(past.len());
        let mut rows = RowsByItem::new();
        for like in past {
            let item_id = ItemId::new(self.item_id(like))?;
            if let Some(item) = known.get(item_id.as_str()) {
                rows.insert(item_id.clone(), item.payload.clone());
            }
            liked.push(Interaction { item_id, confidence: like.confidence, last_ms: like.last_ts_ms });
        }
        liked.sort_unstable_by(|a, b| a.item_id.cmp(&b.item_id));
        let feedback = UserFeedback { liked, disliked: Vec::new(), attribute_features: self.attributes().to_vec() };

        let mut query = CompositeQuery::new(model, &feedback, &rows)?;
        // With a random holdout split, the history can contain likes from after `now_ms`.
        query.likes.retain(|(time_ms, _)| *time_ms <= now_ms);
        let seen = query.history.sources().liked.to_vec();
        Ok(ReplayQuery { query: Arc::new(query.with_request_time(model, now_ms)), seen })
    }
}
