//! Stores the events of an append, user by user, and decides the outcome of each.

use crate::ApplyEffects;
use crate::events::fold_state::read_fold_state;
use crate::events::{EventEditor, EventSlot, Placement};
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{BrowserUsage, UserRecord, decode, encode};
use crate::state::view::Transaction;
use crate::users::append_command::{AppendedEvent, TimestampSource};
use crate::users::erasure::UserErasures;
use crate::users::impressions::{ReportOutcome, add_impressions};
use crate::users::order_lines::LineState;
use crate::users::orders::settled_number;
use crate::users::purge;
use crate::users::state_machine::UserShard;
use docent_types::append::{AppendPolicy, Comparison};
use docent_types::command::UserOutcome;
use docent_types::event::{EventOutcome, Impression};
use docent_types::event_block::BlockWriter;
use docent_types::event_record::{EventRecord, EventSequence};
use docent_types::legacy::reserved_keys::has_empty_revision;
use docent_types::limits::MAX_ERASED_EVENT_IDS;
use docent_types::order_line::Removal;
use docent_types::packed_impressions::packed_record_id;
use docent_types::{Result, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// So many events of one user come in bulk, as do all events of an import. All replicas must use the same value.
const MIN_BULK_EVENTS: usize = 8;
/// An append for this many users reads the records that they share only once.
const MIN_USERS_TO_PREFETCH: usize = 3;

/// An append in progress.
struct Append<'e, 'a> {
    shard: &'e UserShard,
    log_index: u64,
    policy: AppendPolicy,
    events: &'e [AppendedEvent<'a>],
    outcomes: Vec<EventOutcome>,
    effects: ApplyEffects,
}

/// The part of an append that concerns one user.
struct UserAppend<'e, 'a> {
    shard: &'e UserShard,
    policy: AppendPolicy,
    user: UserRecord,
    erasures: UserErasures,
    is_known: bool,
    editor: EventEditor<'a>,
    /// See [`ApplyEffects::added_events`]. It is `None` for a user who is unknown in the committed state.
    added: Option<BlockWriter<'a>>,
    is_changed: bool,
    /// Whether `user` must be saved, because its marks of events or its usage of the quota have changed.
    is_record_changed: bool,
    /// Whether a stored event was replaced or removed.
    has_corrections: bool,
    /// Whether the command holds an impression that was deleted.
    has_deleted_impression: bool,
}

impl UserShard {
    /// Stores a batch of events and reports an outcome for each.
    pub(crate) fn append(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        events: &[AppendedEvent<'_>],
        policy: AppendPolicy,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut runs_by_user: BTreeMap<&UserId, Vec<Range<usize>>> = BTreeMap::new();
        let mut start = 0;
        for run in events.chunk_by(|event, next| event.user_id == next.user_id) {
            runs_by_user.entry(run[0].user_id).or_default().push(start..start + run.len());
            start += run.len();
        }
        if runs_by_user.len() >= MIN_USERS_TO_PREFETCH {
            tx.prefetch([key::fold_state(), key::imported_erasure_keys()])?;
        }
        let mut append = Append {
            shard: self,
            log_index,
            policy,
            events,
            outcomes: vec![EventOutcome::Accepted; events.len()],
            effects: ApplyEffects { has_only_added_events: true, ..ApplyEffects::default() },
        };
        for (user_id, runs) in runs_by_user {
            append.store_events_of(tx, user_id, &Vec::from_iter(runs.into_iter().flatten()))?;
        }
        Ok((UserOutcome::Events(append.outcomes), append.effects))
    }
}

impl Append<'_, '_> {
    fn store_events_of(&mut self, tx: &mut Transaction<'_>, user_id: &UserId, offsets: &[usize]) -> Result<()> {
        let Append { shard, events, .. } = *self;
        let slot = shard.slot(user_id);
        let user_key = key::user(slot, RecordKind::User, user_id);
        let (record, is_in_base) = tx.get_with_base_presence(&user_key)?;
        let stored_user = record.map(|bytes| decode::<UserRecord>("user", &bytes)).transpose()?;
        let erasures = match &stored_user {
            Some(user) if !user.was_erased => UserErasures::default(),
            _ => shard.erasures(tx, user_id)?,
        };

        let is_known = stored_user.is_some();
        let is_bulk = offsets.len() >= MIN_BULK_EVENTS || events[offsets[0]].record.import.is_some();
        let placement = if is_bulk { Placement::Bulk } else { Placement::Single };
        let ids = Vec::from_iter(offsets.iter().map(|&offset| events[offset].record.event_id));
        let stored = crate::events::UserEvents::new(slot, user_id);
        let loaded = if is_known { stored.load(tx, ids, placement)? } else { stored.load_none(tx, ids, placement)? };
        let mut append = UserAppend {
            shard,
            policy: self.policy,
            user: stored_user.unwrap_or_else(|| erasures.initial_record()),
            erasures,
            is_known,
            editor: loaded.edit()?,
            added: is_in_base.then(BlockWriter::default),
            is_changed: false,
            is_record_changed: false,
            has_corrections: false,
            has_deleted_impression: false,
        };
        let earlier_usage = append.user.browser_usage;
        let mut replaced = Vec::new();
        let mut deleted_lines = Vec::new();
        let mut order_numbers = BTreeSet::new();
        for &offset in offsets {
            let sequence = EventSequence { log_index: self.log_index, offset: offset as u32 };
            let record = &events[offset].record;
            let may_replace = self.policy == AppendPolicy::Replace && is_known && !record.is_list();
            let before = if may_replace { append.editor.slot(record.event_id)?.get().cloned() } else { None };
            self.outcomes[offset] = append.store(&events[offset], sequence)?;
            if self.outcomes[offset] == EventOutcome::Accepted {
                let of_orders = before.iter().chain([record]).filter(|event| event.order().is_some());
                order_numbers.extend(of_orders.filter_map(settled_number));
                let is_deletion = record.order().is_some_and(|line| line.removal == Some(Removal::Deleted));
                deleted_lines.extend(before.clone().filter(|_| is_deletion));
                replaced.extend(before.map(|before| (record.import, before)));
            }
        }

        append.editor.commit(tx)?;
        if !replaced.is_empty() && read_fold_state(tx)?.is_some() {
            replaced.iter().try_for_each(|(import, before)| shard.note_replacement(tx, user_id, *import, before))?;
            if !deleted_lines.is_empty() {
                shard.withdraw_copies(tx, user_id, replaced[0].0, &deleted_lines)?;
            }
        }
        if !order_numbers.is_empty() && shard.settle_orders(tx, user_id, &|number| order_numbers.contains(number))? {
            self.effects.has_only_added_events = false;
        }
        purge::record_removal(tx, append.has_corrections || append.has_deleted_impression, &UserOutcome::Done)?;
        // The record is created with the first accepted event, so that a rejected event does not create a user.
        if append.is_record_changed || (append.is_changed && !is_known) {
            tx.put(user_key, encode(&append.user));
        }
        if append.is_record_changed && append.user.browser_usage.is_over_quota() {
            self.effects.evicted_event_count += shard.enforce_browser_quota(tx, user_id)?;
            self.effects.users_with_evictions.push(user_id.clone());
        } else if append.user.browser_usage.has_approached_quota(earlier_usage) {
            self.effects.users_near_quota.push(user_id.clone());
        }
        self.effects.has_only_added_events &= !append.has_corrections;
        if append.is_changed {
            self.effects.users_changed.push(user_id.clone());
        }
        if let Some(added) = append.added.filter(|added| !added.is_empty()) {
            self.effects.added_events.push((user_id.clone(), added.finish().into()));
        }
        Ok(())
    }
}

impl<'a> UserAppend<'_, 'a> {
    fn store(&mut self, event: &AppendedEvent<'a>, sequence: EventSequence) -> Result<EventOutcome> {
        let line = if self.policy == AppendPolicy::Replace { LineState::read(event) } else { None };
        // The line has usually moved to this alias's account, where a forwarded removal would delete it.
        if line.is_some_and(|line| line.is_moved) && self.user.merged_into().is_some() {
            return Ok(EventOutcome::Duplicate);
        }
        if self.was_deleted(event, line)? {
            return Ok(EventOutcome::Erased);
        }
        if let Some(target) = &self.user.merge_target {
            if !target.is_committed {
                return Ok(EventOutcome::MergePending);
            }
            let link = target.link(event.user_id);
            self.record_moved_event(event.record.event_id);
            return Ok(EventOutcome::Alias(link));
        }
        // An export contains only events that were collected with consent. If it lacks their user, that user was erased
        // in the source cluster.
        let may_collect =
            if self.policy == AppendPolicy::FromExport { self.is_known } else { !self.user.refuses_event(event) };

        let mut record = event.record.clone().sequenced_at(sequence);
        if packed_record_id(record.event_id).is_some() {
            return if may_collect {
                self.store_impressions(&record, event.dating)
            } else {
                Ok(EventOutcome::NotCollected)
            };
        }
        if let Some(line) = line {
            if has_empty_revision(&record) {
                record.kind.change_order(|order| order.revision = None);
            }
            if let Some(outcome) = self.store_line_state(line, &record)? {
                return Ok(outcome);
            }
        }

        let slot = self.editor.slot(record.event_id)?;
        if slot.get().is_some() {
            // An event that was stored before an opt-out is still there, so a retry of it is a duplicate.
            let outcome = resolve_conflict(slot, record, event, self.policy, may_collect);
            self.has_corrections |= outcome == EventOutcome::Accepted;
            self.is_changed |= outcome == EventOutcome::Accepted;
            return Ok(outcome);
        }
        if !may_collect {
            return Ok(EventOutcome::NotCollected);
        }
        if let Some(usage) = BrowserUsage::for_event(&record) {
            self.user.browser_usage += usage;
            self.is_record_changed = true;
        }
        if let Some(added) = &mut self.added {
            added.push(&record);
        }
        slot.set(Some(record));
        self.is_changed = true;
        Ok(EventOutcome::Accepted)
    }

    /// Returns true if an erasure, a deletion or the removal of its line rejects the event.
    fn was_deleted(&mut self, event: &AppendedEvent<'a>, line: Option<LineState>) -> Result<bool> {
        let record = &event.record;
        let is_from_source = event.dating == TimestampSource::Row || line.is_some();
        let happened_ms = if is_from_source { record.source_time_ms() } else { record.timestamp_ms };
        let deleted = &self.user.deleted_events;
        Ok(self.erasures.covers(record.event_id, happened_ms)
            || line.is_some_and(|line| self.shard.predates_removal(deleted, record.event_id, line))
            || self.shard.repeats_deleted_event(deleted, record, event.dating)
            || (self.shard.matches_deleted_row(&self.user, event)
                && self.editor.slot(record.event_id)?.get().is_none()))
    }

    /// Returns `None` if the state is to be added as a new event.
    fn store_line_state(&mut self, line: LineState, record: &EventRecord<'a>) -> Result<Option<EventOutcome>> {
        // A line that is stored was collected with consent, so only an opt-out in force stops its corrections.
        let outcome = line.apply(self.editor.slot(record.event_id)?, record, self.user.consent.collect);
        if outcome == Some(EventOutcome::Accepted) {
            self.has_corrections = true;
            self.is_changed = true;
            if line.is_removed
                && let Some(revision_ms) = line.revision_ms
            {
                self.shard.mark_removed_line(&mut self.user.deleted_events, record.event_id, revision_ms);
                self.is_record_changed = true;
            }
        }
        Ok(outcome)
    }

    /// Stores the new items of a list.
    fn store_impressions(&mut self, report: &EventRecord<'a>, dating: TimestampSource) -> Result<EventOutcome> {
        let mut impressions = report.impressions();
        let was_deleted = |seen: &Impression<&'a str>| {
            self.shard.repeats_deleted_event(&self.user.deleted_events, &report.with_impression(seen), dating)
        };
        impressions.retain(|seen| !was_deleted(seen));
        // A deleted item is in the log again, whatever the outcome of the others.
        self.has_deleted_impression |= impressions.len() < report.event_count();
        if impressions.is_empty() {
            return Ok(EventOutcome::Erased);
        }
        match add_impressions(self.editor.slot(report.event_id)?, report, impressions) {
            ReportOutcome::Unchanged(outcome) => Ok(outcome),
            ReportOutcome::Added { record, usage } => {
                if let Some(added) = &mut self.added {
                    added.push(&record);
                }
                self.user.browser_usage += usage;
                self.is_record_changed |= usage.event_count > 0;
                self.is_changed = true;
                Ok(EventOutcome::Accepted)
            }
        }
    }

    /// Records the id of an event that is forwarded to the account, so that a later erasure of the alias covers it.
    fn record_moved_event(&mut self, event_id: &str) {
        let event_hash = self.shard.erasure_hasher.event_hash(event_id);
        let hashes = &mut self.user.moved_event_hashes;
        if !hashes.contains(&event_hash) {
            if hashes.len() == MAX_ERASED_EVENT_IDS {
                hashes.remove(0);
            }
            hashes.push(event_hash);
        }
        self.is_record_changed = true;
    }
}

/// Keeps or replaces the stored event with the id of `record`, which is that of `event` at its place in the log.
fn resolve_conflict<'a>(
    slot: &mut EventSlot<'a>,
    mut record: EventRecord<'a>,
    event: &AppendedEvent<'a>,
    policy: AppendPolicy,
    may_collect: bool,
) -> EventOutcome {
    note_import(slot, record.import, event.noted_import);
    let Some(stored) = slot.get() else { return EventOutcome::Duplicate };
    if policy == AppendPolicy::FromExport || !differs(stored, &record, event.comparison) {
        return EventOutcome::Duplicate;
    }
    if policy != AppendPolicy::Replace {
        return EventOutcome::ValueDiffers;
    }
    if !may_collect {
        return EventOutcome::NotCollected;
    }
    // A corrected event is not new. It keeps its place in the log, and its first import, so that undoing the correcting
    // one does not delete it.
    record.sequence = stored.sequence;
    record.import = stored.import;
    record.origin.later_imports = stored.origin.later_imports;
    slot.set(Some(record));
    EventOutcome::Accepted
}

/// Lists `noted_import` among the later imports of the stored event, when a duplicate comes with `import`.
pub(super) fn note_import(slot: &mut EventSlot<'_>, import: Option<u32>, noted_import: Option<u32>) {
    let (Some(stored), Some(import), Some(noted_import)) = (slot.get(), import, noted_import) else { return };
    // No undo deletes an event that came without an import.
    let is_other_import = stored.import.is_some_and(|first_import| first_import != import);
    if is_other_import
        && !stored.origin.later_imports.as_slice().contains(&noted_import)
        && let Some(stored) = slot.get_mut()
    {
        stored.origin.later_imports.add(noted_import);
    }
}

fn differs(stored: &EventRecord<'_>, event: &EventRecord<'_>, comparison: Comparison) -> bool {
    let is_same_action = stored.item_id == event.item_id && stored.event_type == event.event_type;
    let has_other_value = stored.value != event.value;
    match comparison {
        Comparison::Value => is_same_action && has_other_value,
        Comparison::Content => !is_same_action || has_other_value,
        Comparison::ContentAndTime => {
            !is_same_action || has_other_value || stored.timestamp_ms.abs_diff(event.timestamp_ms) >= 1_000
        }
    }
}
