//! Deletes chosen events of a user, and rejects their repetitions.
//!
//! A stored event is its own record of deduplication, so a deleted one leaves a mark in its place. The marks are in the
//! user's record, which an append reads anyway, and which an alias keeps after a merge.

use crate::ApplyEffects;
use crate::events::UserEvents;
use crate::layout::key::RecordKind;
use crate::layout::record::{DeletedEvent, UserRecord, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::append_command::{AppendedEvent, TimestampSource};
use crate::users::impressions::{EventLocation, delete_located};
use crate::users::order_lines::LineState;
use crate::users::orders::settled_number;
use crate::users::state_machine::UserShard;
use docent_placement::impressions::for_each_event_by_id;
use docent_types::command::{DeletionReason, EventSelector, UserCommand, UserOutcome};
use docent_types::event_record::{EventRecord, EventSequence};
use docent_types::limits::MAX_ERASED_EVENT_IDS;
use docent_types::packed_impressions::packed_record_id;
use docent_types::{EventId, Result, UserId};
use std::collections::BTreeSet;

/// An event that is about to be deleted.
struct EventToDelete {
    location: EventLocation,
    sequence: EventSequence,
    /// The number of its order, if other events depend on it.
    order_number: Option<String>,
    /// Its mark if it is to leave one, which still has the time of the event.
    mark: Option<DeletedEvent>,
}

impl UserShard {
    pub(crate) fn delete_events(
        &self,
        tx: &mut Transaction<'_>,
        user_id: UserId,
        selector: EventSelector,
        reason: Option<DeletionReason>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let stored = self.events(&user_id);
        let marks_events = matches!(reason, Some(DeletionReason::Unwanted { .. }));
        let events = self.select_events(tx, &stored, &selector, marks_events)?;
        if marks_events {
            self.forget_replaced(tx, &user_id, &|event| match &selector {
                EventSelector::Ids(ids) => ids.contains(&event.event_id),
                EventSelector::Item(item_id) => {
                    event.item_id == *item_id
                        || events.iter().any(|own| own.location.record_id == event.event_id.as_str())
                }
            })?;
        }
        if events.is_empty() {
            return Ok((UserOutcome::Deleted(0), ApplyEffects::default()));
        }
        if let Some(DeletionReason::Unwanted { deleted_ms, should_mark_rows }) = reason {
            self.mark_deleted_events(tx, &user_id, &events, deleted_ms, should_mark_rows)?;
        }
        let outcome = UserOutcome::Deleted(events.len() as u64);
        let numbers = BTreeSet::from_iter(events.iter().filter_map(|event| event.order_number.clone()));
        delete_located(tx, &stored, &Vec::from_iter(events.into_iter().map(|event| event.location)))?;
        if !numbers.is_empty() {
            self.settle_orders(tx, &user_id, &|number| numbers.contains(number))?;
        }
        if reason == Some(DeletionReason::UndoneImport) && !self.has_any_data(tx, &user_id)? {
            tx.delete(self.key(RecordKind::User, &user_id));
        }
        Ok((outcome, ApplyEffects { users_changed: vec![user_id], ..ApplyEffects::default() }))
    }

    /// Deletes the events of an import that is undone, for all users but those who are being merged or are aliases.
    pub(crate) fn undo_events(
        &self,
        tx: &mut Transaction<'_>,
        events: Vec<(UserId, Vec<EventId>)>,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut event_count = 0;
        let mut redirected = Vec::new();
        let mut users_changed = BTreeSet::new();
        for (index, (user_id, event_ids)) in (0..).zip(events) {
            let reason = Some(DeletionReason::UndoneImport);
            let deletion = UserCommand::DeleteEvents { user_id, events: EventSelector::Ids(event_ids), reason };
            let (outcome, effects) = self.execute(tx, 0, deletion)?;
            match outcome {
                UserOutcome::Deleted(count) => event_count += count,
                _ => redirected.push(index),
            }
            users_changed.extend(effects.users_changed);
        }
        let effects = ApplyEffects { users_changed: Vec::from_iter(users_changed), ..ApplyEffects::default() };
        Ok((UserOutcome::Undone { event_count, redirected }, effects))
    }

    /// Returns true if `event` repeats one of the `deleted` ones. An id can be used again for other content, or with a
    /// time after the deletion. That time must be the client's own, and not that of its arrival.
    pub(crate) fn repeats_deleted_event(
        &self,
        deleted: &[DeletedEvent],
        event: &EventRecord<'_>,
        dating: TimestampSource,
    ) -> bool {
        // The impressions of a list are checked one by one.
        if deleted.is_empty() || event.is_list() {
            return false;
        }
        let id_hash = self.erasure_hasher.event_hash(event.event_id);
        let content_hash = self.content_hash(event.event_id, event.item_id, event.event_type, event.value);
        let has_own_time = match dating {
            TimestampSource::Client => true,
            TimestampSource::Row => event.source_time_ms() > 0,
            TimestampSource::Arrival | TimestampSource::Unknown | TimestampSource::Copy => false,
        };
        let mut marks = deleted.iter().filter(|mark| mark.id_hash == id_hash && mark.content_hash == content_hash);
        marks.any(|mark| !has_own_time || event.timestamp_ms <= mark.deleted_ms)
    }

    /// Returns true if a source would bring back a deleted event under another id or with other content, as it does
    /// after a change of its query or the cancellation of an order line. The caller must check that no event has its id,
    /// because a similar one that the person has kept must still get its corrections.
    pub(crate) fn matches_deleted_row(&self, user: &UserRecord, appended: &AppendedEvent<'_>) -> bool {
        let event = &appended.record;
        let is_from_source = matches!(appended.dating, TimestampSource::Row | TimestampSource::Copy);
        if !is_from_source || user.deleted_events.is_empty() || packed_record_id(event.event_id).is_some() {
            return false;
        }
        let time_ms = event.source_time_ms();
        // A row that had no time when it was deleted may have one now.
        let row_hashes = [Some(self.row_hash(event.item_id, time_ms)), Some(self.row_hash(event.item_id, 0))];
        // A row gets another item when its product is deleted, or when another variant stands for that product.
        let id_hash = self.erasure_hasher.event_hash(event.event_id);
        let mut marks = user.deleted_events.iter().filter(|mark| mark.row_hash.is_some() && time_ms <= mark.deleted_ms);
        user.deletion_overflow_ms.is_some_and(|overflow_ms| time_ms <= overflow_ms)
            || marks.any(|mark| mark.id_hash == id_hash || row_hashes.contains(&mark.row_hash))
    }

    fn row_hash(&self, item_id: &str, time_ms: i64) -> [u8; 4] {
        self.erasure_hasher.event_hash(&format!("{item_id}\0{time_ms}"))
    }

    /// Returns true if the order line was removed at a later revision than that of this state.
    pub(crate) fn predates_removal(&self, deleted: &[DeletedEvent], event_id: &str, line: LineState) -> bool {
        let Some(revision_ms) = line.revision_ms.filter(|_| !deleted.is_empty()) else { return false };
        let own = self.removal_mark(event_id, revision_ms);
        let mut marks = deleted.iter().filter(|mark| mark.id_hash == own.id_hash);
        marks.any(|mark| mark.content_hash == own.content_hash && revision_ms < mark.deleted_ms)
    }

    pub(crate) fn mark_removed_line(&self, deleted: &mut Vec<DeletedEvent>, event_id: &str, revision_ms: i64) {
        if deleted.len() >= MAX_ERASED_EVENT_IDS {
            deleted.remove(0);
        }
        deleted.push(self.removal_mark(event_id, revision_ms));
    }

    pub(crate) fn unmark_removed_line(&self, deleted: &mut Vec<DeletedEvent>, event_id: &str) {
        let own = self.removal_mark(event_id, 0);
        deleted.retain(|mark| (mark.id_hash, mark.content_hash) != (own.id_hash, own.content_hash));
    }

    /// The mark of a removed order line has a content that no event has, and the removal's revision as its time.
    fn removal_mark(&self, event_id: &str, revision_ms: i64) -> DeletedEvent {
        DeletedEvent {
            id_hash: self.erasure_hasher.event_hash(event_id),
            content_hash: self.content_hash(event_id, "", "", None),
            deleted_ms: revision_ms,
            row_hash: None,
        }
    }

    fn content_hash(&self, event_id: &str, item_id: &str, event_type: &str, value: Option<f32>) -> [u8; 4] {
        let value_bits = value.map_or(u32::MAX, f32::to_bits);
        self.erasure_hasher.event_hash(&format!("{event_id}\0{item_id}\0{event_type}\0{value_bits}"))
    }

    fn mark_deleted_events(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        events: &[EventToDelete],
        deleted_ms: i64,
        should_mark_rows: bool,
    ) -> Result<()> {
        let mut marks = Vec::with_capacity(events.len());
        for event in events {
            let Some(mark) = &event.mark else { continue };
            let mark = DeletedEvent {
                deleted_ms: deleted_ms.max(mark.deleted_ms),
                row_hash: mark.row_hash.filter(|_| should_mark_rows),
                ..*mark
            };
            marks.push((event.sequence, mark));
        }
        // The events that arrived last are the most likely to be retried, so their marks are dropped last.
        marks.sort_by_key(|(sequence, _)| *sequence);

        let mut user = self.record_or_initial(tx, user_id)?;
        user.deleted_events.extend(marks.into_iter().map(|(_, mark)| mark));
        let excess_count = user.deleted_events.len().saturating_sub(MAX_ERASED_EVENT_IDS);
        user.deleted_events.drain(..excess_count);
        if should_mark_rows && excess_count > 0 {
            user.deletion_overflow_ms = user.deletion_overflow_ms.max(Some(deleted_ms));
        }
        tx.put(self.key(RecordKind::User, user_id), encode(&user));
        Ok(())
    }

    /// Returns true if more is stored about a user than that they exist.
    fn has_any_data(&self, view: &dyn StateView, user_id: &UserId) -> Result<bool> {
        Ok(self.user_record(view, user_id)? != Some(UserRecord::default())
            || !self.events(user_id).is_empty(view)?
            || self.has_blocks_lists_or_vectors(view, user_id)?
            || self.has_replaced_events(view, user_id)?)
    }

    pub(super) fn has_blocks_lists_or_vectors(&self, view: &dyn StateView, user_id: &UserId) -> Result<bool> {
        Ok(view.contains(&self.key(RecordKind::Blocks, user_id))?
            || view.contains(&self.key(RecordKind::RecommendationWindow, user_id))?
            || !self.vectors(view, user_id)?.is_empty())
    }

    /// Returns the selected events, in the order of their ids.
    fn select_events(
        &self,
        view: &dyn StateView,
        events: &UserEvents,
        selector: &EventSelector,
        marks_events: bool,
    ) -> Result<Vec<EventToDelete>> {
        let mut wanted_ids: Vec<&str> = match selector {
            EventSelector::Ids(ids) => ids.iter().map(EventId::as_str).collect(),
            EventSelector::Item(_) => Vec::new(),
        };
        wanted_ids.sort_unstable();
        let mut selected = Vec::new();
        let mut select_from = |record: &EventRecord<'_>| {
            for_each_event_by_id(record, |event| {
                let is_selected = match selector {
                    EventSelector::Ids(_) => wanted_ids.binary_search(&event.event_id).is_ok(),
                    EventSelector::Item(item_id) => event.item_id == item_id.as_str(),
                };
                if is_selected {
                    let mark = marks_events.then(|| self.deletion_mark(record.event_id, event));
                    let location = EventLocation::new(record, event);
                    let is_settled = event.order().is_some_and(|line| line.marks.standing.is_some());
                    let order_number = settled_number(event).filter(|_| is_settled).map(str::to_owned);
                    selected.push(EventToDelete { location, sequence: event.sequence, order_number, mark });
                }
                Ok(())
            })
        };
        match selector {
            EventSelector::Ids(_) => {
                let record_ids = wanted_ids.iter().map(|&id| packed_record_id(id).unwrap_or(id)).collect();
                events.for_each_with_id(view, record_ids, &mut select_from)?;
            }
            EventSelector::Item(_) => events.for_each(view, &mut select_from)?,
        }
        Ok(selected)
    }

    fn deletion_mark(&self, record_id: &str, event: &EventRecord<'_>) -> DeletedEvent {
        DeletedEvent {
            id_hash: self.erasure_hasher.event_hash(record_id),
            content_hash: self.content_hash(record_id, event.item_id, event.event_type, event.value),
            deleted_ms: event.timestamp_ms,
            row_hash: Some(self.row_hash(event.item_id, event.source_time_ms())),
        }
    }
}
