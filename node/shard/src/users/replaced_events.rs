//! Keeps the events that imports have replaced or removed, so that undoing an import restores them.
//!
//! The key of a record has the user and the event's id. Its value has the earlier states, oldest first, each with the
//! import that ended it. A write without an import forgets them, because no undo may take it back.
//! The record's slot is among the [slots](crate::writes::import_slots) of each of these imports.

use crate::ApplyEffects;
use crate::events::Placement;
use crate::events::fold_state::read_fold_state;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::orders::settled_number;
use crate::users::state_machine::UserShard;
use crate::writes::import_slots;
use docent_types::codec::encoded_len;
use docent_types::command::UserOutcome;
use docent_types::event::Event;
use docent_types::event_record::{EventRecord, EventSequence};
use docent_types::merge::MergeLink;
use docent_types::order::{ReplacedEvent, RestoredOrders};
use docent_types::{Keyspace, Result, Slot, SlotRange, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

/// The number of an event's states that are kept. All replicas must use the same values.
const MAX_STATES: usize = 4;
/// A command begins no further slot after reading this many records.
const MAX_READ_RECORDS: usize = 2_000;
/// A merge takes along so many bytes of states.
const MAX_MERGED_BYTES: usize = 1 << 20;

/// The earlier states of one event. There is at least one.
type States = Vec<ReplacedEvent>;

fn read_states(view: &dyn StateView, prefix: &[u8]) -> Result<Vec<States>> {
    let mut records = Vec::new();
    view.scan_prefix(prefix, &mut |_, value| {
        records.push(decode("replaced event", value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(records)
}

/// Returns true if a record of a backup is well formed.
pub(crate) fn is_valid_record(value: &[u8]) -> bool {
    decode::<States>("replaced event", value).is_ok_and(|states| !states.is_empty())
}

/// Stores the record of a backup.
pub(crate) fn put_restored_states(tx: &mut Transaction<'_>, states_key: &[u8], value: &[u8]) -> Result<()> {
    put_states(tx, states_key.to_vec(), &decode("replaced event", value)?)
}

fn put_states(tx: &mut Transaction<'_>, states_key: Vec<u8>, states: &States) -> Result<()> {
    let slot = key::parse(&states_key).ok_or_else(key::malformed_key)?.slot;
    for state in states {
        import_slots::mark(tx, Keyspace::Users, state.import, slot)?;
    }
    tx.put(states_key, encode(states));
    Ok(())
}

/// The import that is being undone, and those that have been.
#[derive(Clone, Copy)]
pub(crate) struct Undo<'a> {
    pub(crate) import: u32,
    pub(crate) undone_imports: &'a [u32],
    pub(crate) is_dry_run: bool,
}

impl Undo<'_> {
    fn stands(self, import: u32) -> bool {
        import != self.import && !self.undone_imports.contains(&import)
    }
}

impl UserShard {
    fn states_key(&self, user_id: &UserId, event_id: &str) -> Vec<u8> {
        key::event(&self.key(RecordKind::ReplacedEvent, user_id), event_id)
    }

    /// Records that `import`, or a write without one, has replaced or removed an event.
    pub(crate) fn note_replacement(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        import: Option<u32>,
        before: &EventRecord<'_>,
    ) -> Result<()> {
        match import {
            // Undoing the import deletes such an event.
            Some(import) if before.imports().eq([import]) => Ok(()),
            Some(import) => self.add_state(tx, ReplacedEvent { import, event: before.to_event(user_id.clone())? }),
            None => {
                let states_key = self.states_key(user_id, before.event_id);
                if tx.contains(&states_key)? {
                    tx.delete(states_key);
                }
                Ok(())
            }
        }
    }

    fn add_state(&self, tx: &mut Transaction<'_>, state: ReplacedEvent) -> Result<()> {
        let states_key = self.states_key(&state.event.user_id, state.event.event_id.as_str());
        let mut states: States =
            tx.get(&states_key)?.map_or(Ok(Vec::new()), |bytes| decode("replaced event", &bytes))?;
        if states.last().is_none_or(|last| last.import != state.import) && !states.contains(&state) {
            states.push(state);
            states.drain(..states.len().saturating_sub(MAX_STATES));
            put_states(tx, states_key, &states)?;
        }
        Ok(())
    }

    /// Returns the earlier states of a user's events, as far as they fit into one command.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn replaced_events(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<ReplacedEvent>> {
        let mut size_bytes = 0;
        let records = read_states(view, &self.key(RecordKind::ReplacedEvent, user_id))?.into_iter();
        let fitting = records.take_while(|states| {
            size_bytes += encoded_len(states);
            size_bytes <= MAX_MERGED_BYTES
        });
        Ok(fitting.flatten().collect())
    }

    pub(crate) fn copy_replaced(
        &self,
        tx: &mut Transaction<'_>,
        link: &MergeLink,
        states: Vec<ReplacedEvent>,
    ) -> Result<UserOutcome> {
        let account = self.record_or_initial(tx, &link.account)?;
        if account.has_accepted(link) && account.visitors.get(&link.visitor).is_some_and(|visitor| visitor.keeps_events)
        {
            let erasures = self.erasures(tx, &link.account)?;
            for state in states {
                let Event { event_id, timestamp_ms, .. } = &state.event;
                if !erasures.covers(event_id.as_str(), *timestamp_ms)
                    && !account.opt_out_periods.includes(*timestamp_ms)
                {
                    self.add_state(tx, state)?;
                }
            }
        }
        Ok(UserOutcome::Done)
    }

    /// Forgets all states of the events of which `is_selected` selects one.
    pub(crate) fn forget_replaced(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        is_selected: &dyn Fn(&Event) -> bool,
    ) -> Result<()> {
        for states in read_states(tx, &self.key(RecordKind::ReplacedEvent, user_id))? {
            if let Some(state) = states.iter().find(|state| is_selected(&state.event)) {
                tx.delete(self.states_key(user_id, state.event.event_id.as_str()));
            }
        }
        Ok(())
    }

    pub(crate) fn has_replaced_events(&self, view: &dyn StateView, user_id: &UserId) -> Result<bool> {
        Ok(read_fold_state(view)?.is_some()
            && !read_states(view, &self.key(RecordKind::ReplacedEvent, user_id))?.is_empty())
    }

    /// Restores what an import has replaced in the first of `slots`, and in as many further ones as the budget allows.
    pub(crate) fn restore_replaced(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        undo: Undo<'_>,
        slots: SlotRange,
    ) -> Result<(UserOutcome, ApplyEffects)> {
        let mut progress = RestoredOrders::default();
        let mut users_changed = Vec::new();
        let mut read_count = 0;
        let written = import_slots::read(tx, Keyspace::Users, undo.import)?;
        for slot in (slots.first..slots.end).filter(|slot| written.contains(Slot(*slot))) {
            if read_count >= MAX_READ_RECORDS {
                progress.next_slot = Some(slot);
                break;
            }
            let mut records = read_states(tx, &key::prefix(Slot(slot), RecordKind::ReplacedEvent))?;
            read_count += records.len();
            records.retain(|states| states.iter().any(|state| state.import == undo.import));
            for of_user in records.chunk_by(|a, b| a[0].event.user_id == b[0].event.user_id) {
                let restored = self.undo_states(tx, of_user, undo)?;
                let numbers = BTreeSet::from_iter(restored.iter().filter_map(|event| settled_number(&event.into())));
                progress.event_count += restored.len() as u64;
                progress.order_count += numbers.len() as u64;
                if !undo.is_dry_run && !restored.is_empty() {
                    let user_id = &of_user[0][0].event.user_id;
                    self.store_restored(tx, user_id, &restored, log_index)?;
                    self.settle_orders(tx, user_id, &|number| numbers.contains(number))?;
                    users_changed.push(user_id.clone());
                }
            }
        }
        users_changed.sort();
        Ok((UserOutcome::Restored(progress), ApplyEffects { users_changed, ..ApplyEffects::default() }))
    }

    /// Takes the import out of one user's states, and returns the events that come back.
    fn undo_states(&self, tx: &mut Transaction<'_>, records: &[States], undo: Undo<'_>) -> Result<Vec<Event>> {
        let user_id = &records[0][0].event.user_id;
        // The first later import that has had each event, and each whole order.
        let mut later_by_id: BTreeMap<&str, Option<u32>> = BTreeMap::new();
        let mut later_by_number: BTreeMap<String, u32> = BTreeMap::new();
        let ids = BTreeSet::from_iter(records.iter().map(|states| states[0].event.event_id.as_str()));
        self.events(user_id).for_each(tx, |current| {
            let later = current.imports().filter(|&import| import > undo.import && undo.stands(import)).min();
            let marks = current.order().map(|line| line.marks).unwrap_or_default();
            later_by_id.extend(ids.get(current.event_id).filter(|_| !marks.is_replaced).map(|id| (*id, later)));
            later_by_number.extend(
                current
                    .session_id
                    .filter(|_| marks.is_whole)
                    .zip(later)
                    .map(|(number, import)| (number.to_owned(), import)),
            );
            Ok(())
        })?;

        let mut restored = Vec::new();
        for states in records {
            let event_id = states[0].event.event_id.as_str();
            let of_order = || later_by_number.get(settled_number(&(&states[0].event).into())?).copied();
            let later_import = later_by_id.get(event_id).copied().unwrap_or_else(of_order);

            let mut kept = States::new();
            let mut ended: Option<Event> = None;
            for state in states.iter().cloned() {
                if state.import == undo.import {
                    ended.get_or_insert(state.event);
                } else {
                    kept.push(ReplacedEvent { import: state.import, event: ended.take().unwrap_or(state.event) });
                }
            }
            match (ended, later_import) {
                // A later import agrees with what there is now, and takes over what came before.
                (Some(event), Some(import)) => kept.push(ReplacedEvent { import, event }),
                (Some(mut event), None) => {
                    // The search for the import's own events must find one whose imports are all undone.
                    if event.import.is_some() && !event.imports().any(|import| undo.stands(import)) {
                        event.origin.later_imports.add(undo.import);
                    }
                    restored.push(event);
                }
                (None, _) => {}
            }
            if !undo.is_dry_run && kept.is_empty() {
                tx.delete(self.states_key(user_id, event_id));
            } else if !undo.is_dry_run {
                put_states(tx, self.states_key(user_id, event_id), &kept)?;
            }
        }
        Ok(restored)
    }

    fn store_restored(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        events: &[Event],
        log_index: u64,
    ) -> Result<()> {
        let stored = self.events(user_id);
        let loaded = stored.load(tx, events.iter().map(|event| event.event_id.as_str()).collect(), Placement::Bulk)?;
        let mut editor = loaded.edit()?;
        for (offset, event) in (0..).zip(events) {
            let slot = editor.slot(event.event_id.as_str())?;
            let sequence = slot.get().map_or(EventSequence { log_index, offset }, |current| current.sequence);
            slot.set(Some(EventRecord::from(event).sequenced_at(sequence)));
        }
        editor.commit(tx)?;
        self.update_record(tx, user_id, |user| {
            for id in
                events.iter().flat_map(|event| event.session_id.as_deref().into_iter().chain([event.event_id.as_str()]))
            {
                self.unmark_removed_line(&mut user.deleted_events, id);
            }
        })
    }
}
