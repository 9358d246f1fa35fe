//! Stores the latest recommendations served to each user, numbered in order of arrival.
//!
//! No write here reports its user as changed, so cached histories and queries stay valid.

use crate::layout::key::{self, RecordKind};
use crate::layout::record::{check_stored_id, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use docent_placement::impressions::for_each_event_by_id;
use docent_types::event_record::EventRecord;
use docent_types::limits::MAX_STORED_RECOMMENDATIONS;
use docent_types::recommendation_store::{AttributedEvent, RecommendationWithEvents, StoredRecommendation};
use docent_types::{EventId, Result, Slot, SlotRange, UserId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The maximum number of events listed for one impression.
const MAX_ATTRIBUTED_EVENTS: usize = 10;

/// Each stored recommendation of a user has a sequence number, and this is their range `first..end`. With it a write
/// needs no scan, and a read skips the storage engine's tombstones of older recommendations.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct RecommendationWindow {
    first: u64,
    end: u64,
    /// A lower bound on the timestamps of the stored recommendations.
    oldest_ms: i64,
    /// The newest schema revision under which a recommendation was stored.
    schema_revision: u64,
}

/// Reads and writes the stored recommendations of one user.
#[derive(Clone, Copy, Debug)]
pub struct UserRecommendationStore<'a> {
    shard: &'a UserShard,
    user_id: &'a UserId,
}

impl UserShard {
    /// Returns a handle to the stored recommendations of a user.
    pub fn stored_recommendations<'a>(&'a self, user_id: &'a UserId) -> UserRecommendationStore<'a> {
        UserRecommendationStore { shard: self, user_id }
    }

    /// Returns the users of a slot who may have stored recommendations.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a key is corrupt.
    pub fn users_with_recommendations(view: &dyn StateView, slot: Slot) -> Result<BTreeSet<UserId>> {
        let prefix = key::prefix(slot, RecordKind::RecommendationWindow);
        let mut user_ids = BTreeSet::new();
        view.scan_prefix(&prefix, &mut |record_key, _| {
            user_ids.insert(check_stored_id(UserId::new(key::split_id(&record_key[prefix.len()..])?.0))?);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(user_ids)
    }
}

impl UserRecommendationStore<'_> {
    fn key(&self, kind: RecordKind) -> Vec<u8> {
        self.shard.key(kind, self.user_id)
    }

    fn recommendation_key(&self, number: u64) -> Vec<u8> {
        [&self.key(RecordKind::StoredRecommendation)[..], &number.to_be_bytes()].concat()
    }

    fn window(&self, view: &dyn StateView) -> Result<Option<RecommendationWindow>> {
        view.get(&self.key(RecordKind::RecommendationWindow))?
            .map(|bytes| decode("recommendation window", &bytes))
            .transpose()
    }

    fn scan(
        &self,
        view: &dyn StateView,
        window: RecommendationWindow,
        mut visit: impl FnMut(&[u8], StoredRecommendation),
    ) -> Result<()> {
        let from = self.recommendation_key(window.first);
        let to = self.recommendation_key(window.end);
        view.scan(&from, Some(&to), &mut |key, value| {
            visit(key, decode("recommendation", value)?);
            Ok(ControlFlow::Continue(()))
        })
    }

    /// Returns false if the user is unknown, or if an erasure, an opt-out or a merge was applied before the
    /// recommendation arrived here.
    fn can_store(
        &self,
        view: &dyn StateView,
        recommendation: &StoredRecommendation,
        needs_train_consent: bool,
    ) -> Result<bool> {
        let Some(user) = self.shard.user_record(view, self.user_id)? else { return Ok(false) };
        let erased_ms = self.shard.last_erased_ms(view, self.user_id, &user)?;
        let is_erased = erased_ms.is_some_and(|erased_ms| recommendation.timestamp_ms <= erased_ms);
        let has_consent =
            user.consent.collect && user.consent.recommend && (user.consent.train || !needs_train_consent);
        let is_from_opt_out = user.opt_out_periods.includes(recommendation.timestamp_ms);
        Ok(has_consent && !is_from_opt_out && user.merged_into().is_none() && !is_erased)
    }

    /// Stores a recommendation, evicting the user's oldest one if they have too many.
    pub(crate) fn store(
        &self,
        tx: &mut Transaction<'_>,
        recommendation: &StoredRecommendation,
        schema_revision: u64,
        needs_train_consent: bool,
    ) -> Result<()> {
        if !self.can_store(tx, recommendation, needs_train_consent)? {
            return self.shard.record_unstored_write(tx, self.user_id);
        }
        let mut window =
            self.window(tx)?.unwrap_or(RecommendationWindow { first: 0, end: 0, oldest_ms: i64::MAX, schema_revision });
        tx.put(self.recommendation_key(window.end), encode(recommendation));
        window.end += 1;
        window.oldest_ms = window.oldest_ms.min(recommendation.timestamp_ms);
        window.schema_revision = window.schema_revision.max(schema_revision);
        if window.end - window.first > u64::from(MAX_STORED_RECOMMENDATIONS) {
            tx.delete(self.recommendation_key(window.first));
            window.first += 1;
        }
        tx.put(self.key(RecordKind::RecommendationWindow), encode(&window));
        Ok(())
    }

    /// Removes the recommendations served before `before_ms`, and returns how many there were.
    pub(crate) fn expire(&self, tx: &mut Transaction<'_>, before_ms: i64) -> Result<u64> {
        let Some(window) = self.window(tx)? else { return Ok(0) };
        let mut expired_keys = Vec::new();
        let mut retained_timestamps = Vec::new();
        self.scan(tx, window, |key, recommendation| {
            if recommendation.timestamp_ms < before_ms {
                expired_keys.push(key.to_vec());
            } else {
                retained_timestamps.push(recommendation.timestamp_ms);
            }
        })?;

        let window_key = self.key(RecordKind::RecommendationWindow);
        match retained_timestamps.into_iter().min() {
            Some(oldest_ms) => tx.put(window_key, encode(&RecommendationWindow { oldest_ms, ..window })),
            None => tx.delete(window_key),
        }
        let expired_count = expired_keys.len() as u64;
        for key in expired_keys {
            tx.delete(key);
        }
        Ok(expired_count)
    }

    /// Returns the recommendations served at or after `since_ms`, newest first, without duplicates from retried writes.
    pub fn read_since(&self, view: &dyn StateView, since_ms: i64) -> Result<Vec<StoredRecommendation>> {
        let mut recommendations: Vec<StoredRecommendation> = Vec::new();
        if let Some(window) = self.window(view)? {
            self.scan(view, window, |_, recommendation| {
                if recommendation.timestamp_ms >= since_ms {
                    recommendations.push(recommendation);
                }
            })?;
        }
        recommendations
            .sort_by(|a, b| (b.timestamp_ms, &b.recommendation_id).cmp(&(a.timestamp_ms, &a.recommendation_id)));
        recommendations.dedup_by(|a, b| a.recommendation_id == b.recommendation_id);
        Ok(recommendations)
    }

    /// Visits each of the user's events that refers to an item of one of `recommendations`. The visitor receives
    /// `(recommendation index, item index)` and the event.
    pub(crate) fn join_events(
        &self,
        view: &dyn StateView,
        recommendations: &[StoredRecommendation],
        mut visit: impl FnMut((usize, usize), &EventRecord<'_>) -> Result<()>,
    ) -> Result<()> {
        if recommendations.is_empty() {
            return Ok(());
        }
        let index_by_id: BTreeMap<&str, usize> =
            recommendations.iter().map(|recommendation| &*recommendation.recommendation_id).zip(0..).collect();
        self.shard.events(self.user_id).for_each(view, |stored| {
            let Some(&index) = stored.recommendation_id.and_then(|id| index_by_id.get(id)) else { return Ok(()) };
            let items = &recommendations[index].items;
            for_each_event_by_id(stored, |event| {
                match items.iter().position(|item| item.item_id.as_str() == event.item_id) {
                    Some(item_index) => visit((index, item_index), event),
                    None => Ok(()),
                }
            })
        })
    }

    /// Returns the newest `limit` recommendations served at or after `since_ms`, with the earliest events on each item.
    /// Scans all of the user's events.
    pub fn read_with_events(
        &self,
        view: &dyn StateView,
        since_ms: i64,
        limit: usize,
    ) -> Result<Vec<RecommendationWithEvents>> {
        let mut recommendations = self.read_since(view, since_ms)?;
        recommendations.truncate(limit);

        // Indexed by recommendation and then by item.
        let mut attributed: Vec<Vec<Vec<AttributedEvent>>> =
            recommendations.iter().map(|recommendation| vec![Vec::new(); recommendation.items.len()]).collect();
        self.join_events(view, &recommendations, |(index, item_index), event| {
            let item_events = &mut attributed[index][item_index];
            item_events.push(AttributedEvent {
                event_id: check_stored_id(EventId::new(event.event_id))?,
                event_type: event.event_type.to_owned(),
                value: event.value,
                timestamp_ms: event.timestamp_ms,
            });
            item_events.sort_by_key(|event| event.timestamp_ms);
            item_events.truncate(MAX_ATTRIBUTED_EVENTS);
            Ok(())
        })?;
        Ok(recommendations
            .into_iter()
            .zip(attributed)
            .map(|(recommendation, attributed_events)| RecommendationWithEvents { recommendation, attributed_events })
            .collect())
    }

    /// Returns all recommendations served at or after `since_ms` with their events, for an export of all users. Such an
    /// export serves analysis and training, so it has nothing of a user who opted out of anything.
    pub fn read_for_export(&self, view: &dyn StateView, since_ms: i64) -> Result<Vec<RecommendationWithEvents>> {
        if let Some(user) = self.shard.user_record(view, self.user_id)? {
            let has_full_consent = user.consent.collect && user.consent.recommend && user.consent.train;
            // The recommendations of a merged visitor are exported with the account.
            if !has_full_consent || user.merged_into().is_some() {
                return Ok(Vec::new());
            }
        }
        self.read_with_events(view, since_ms, usize::MAX)
    }
}

/// Returns the users of `slots` who have stored recommendations.
pub fn users_with_recommendations(view: &dyn StateView, slots: SlotRange) -> Result<Vec<UserId>> {
    let mut user_ids = Vec::new();
    scan_windows(view, slots, |user_id, _| {
        user_ids.push(user_id);
        Ok(())
    })?;
    Ok(user_ids)
}

/// Visits the users of `slots` who have stored recommendations.
pub(crate) fn scan_windows(
    view: &dyn StateView,
    slots: SlotRange,
    mut visit: impl FnMut(UserId, RecommendationWindow) -> Result<()>,
) -> Result<()> {
    for slot in slots.first..slots.end {
        let prefix = key::prefix(Slot(slot), RecordKind::RecommendationWindow);
        view.scan_prefix(&prefix, &mut |key, value| {
            let (user_id, _) = key::split_id(&key[prefix.len()..])?;
            visit(check_stored_id(UserId::new(user_id))?, decode("recommendation window", value)?)?;
            Ok(ControlFlow::Continue(()))
        })?;
    }
    Ok(())
}

/// Returns the users who may have recommendations from before `before_ms`.
///
/// Users with a recommendation stored under a revision newer than `schema_revision` are skipped, so that a node with
/// stale cluster metadata does not apply an outdated retention period.
pub fn users_due_for_expiry(
    view: &dyn StateView,
    slots: SlotRange,
    before_ms: i64,
    schema_revision: u64,
) -> Result<Vec<UserId>> {
    let mut user_ids = Vec::new();
    scan_windows(view, slots, |user_id, window| {
        if window.oldest_ms < before_ms && window.schema_revision <= schema_revision {
            user_ids.push(user_id);
        }
        Ok(())
    })?;
    Ok(user_ids)
}
