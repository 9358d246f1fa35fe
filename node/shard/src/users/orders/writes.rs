//! Writes readings of orders, and settles orders again after other writes have changed their events.

use super::facts::{OrderFacts, line_number, settled_number, unnumbered_local_event};
use super::reading::Revision;
use super::settlement::{needs_settlement, net_revenue, settle};
use crate::ApplyEffects;
use crate::events::fold_state::{enable_blocks, read_fold_state};
use crate::events::{EventEditor, Placement};
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{UserRecord, decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::append_command::{AppendedEvent, TimestampSource};
use crate::users::erasure::UserErasures;
use crate::users::order_lines::{LineState, has_same_content};
use crate::users::purge;
use crate::users::state_machine::UserShard;
use docent_types::append::Comparison;
use docent_types::command::UserOutcome;
use docent_types::event::EventOutcome;
use docent_types::event_block::BlockWriter;
use docent_types::event_record::{EventRecord, EventSequence};
use docent_types::limits::MAX_ERASED_EVENT_IDS;
use docent_types::line_marks::Standing;
use docent_types::order::{Order, OrderChange, OrderOutcome, OrderTime};
use docent_types::results::REVENUE_SCALE;
use docent_types::{Keyspace, Result, UserId};
use std::collections::{BTreeMap, BTreeSet};

/// What decides whether a user's readings are stored.
pub(super) struct Owner<'a> {
    shard: &'a UserShard,
    user_id: &'a UserId,
    record: UserRecord,
    erasures: UserErasures,
}

/// The readings of one user in progress.
struct OwnerWrite<'o, 'a> {
    owner: Owner<'a>,
    editor: EventEditor<'a>,
    ids_by_number: BTreeMap<&'a str, Vec<&'a str>>,
    /// By their wall clock, the events without a number that were stored under another time zone.
    ids_by_wall_ms: BTreeMap<i64, Vec<&'a str>>,
    next_sequence: &'o mut EventSequence,
    /// See [`ApplyEffects::added_events`].
    added: Option<BlockWriter<'a>>,
    /// The events that were replaced or removed, each with the import that has done so.
    replaced: Vec<(Option<u32>, EventRecord<'a>)>,
    is_changed: bool,
    is_record_changed: bool,
    has_corrections: bool,
}

impl UserShard {
    pub(crate) fn write_orders(
        &self,
        tx: &mut Transaction<'_>,
        log_index: u64,
        orders: &[Order],
    ) -> Result<(UserOutcome, ApplyEffects)> {
        enable_blocks(tx)?;
        let import_slots =
            orders.first().and_then(|order| order.import).map(|import| key::import_slots(Keyspace::Users, import));
        tx.prefetch([key::fold_state(), key::imported_erasure_keys()].into_iter().chain(import_slots))?;

        let mut indexed = Vec::from_iter(orders.iter().enumerate());
        indexed.sort_by_key(|(_, order)| &order.owner);
        let mut outcomes = vec![OrderOutcome::default(); orders.len()];
        let mut effects = ApplyEffects { has_only_added_events: true, ..ApplyEffects::default() };
        let mut next_sequence = EventSequence { log_index, offset: 0 };
        for of_owner in indexed.chunk_by(|(_, a), (_, b)| a.owner == b.owner) {
            self.write_orders_of(tx, of_owner, &mut next_sequence, &mut outcomes, &mut effects)?;
        }
        Ok((UserOutcome::Orders(outcomes), effects))
    }

    /// Returns what writing these readings would do.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn preview_orders(&self, view: &dyn StateView, orders: &[Order]) -> Result<Vec<OrderOutcome>> {
        let (outcome, _) = self.write_orders(&mut Transaction::new(view), 0, orders)?;
        Ok(if let UserOutcome::Orders(outcomes) = outcome { outcomes } else { Vec::new() })
    }

    /// Returns the readings that an erasure or an opt-out refuses as a whole, by their index. The leader drops them, so
    /// that they reach no replica's log.
    pub(crate) fn refused_orders(
        &self,
        view: &dyn StateView,
        orders: &[Order],
    ) -> Result<BTreeMap<usize, EventOutcome>> {
        let mut restricted = BTreeSet::new();
        for user_id in BTreeSet::from_iter(orders.iter().map(|order| &order.owner)) {
            let user = self.owner(view, user_id, self.user_record(view, user_id)?)?.record;
            let has_opted_out = !user.consent.collect || !user.opt_out_periods.is_empty();
            if user.was_erased || has_opted_out || !user.deleted_events.is_empty() {
                restricted.insert(user_id);
            }
        }
        let doubtful = orders.iter().enumerate().filter(|(_, order)| restricted.contains(&order.owner));
        let (indexes, doubtful): (Vec<_>, Vec<_>) = doubtful.map(|(index, order)| (index, order.clone())).unzip();
        let outcomes = indexes.into_iter().zip(self.preview_orders(view, &doubtful)?);
        Ok(outcomes.filter_map(|(index, outcome)| Some((index, outcome.refusal.filter(is_refusal)?))).collect())
    }

    fn owner<'a>(&'a self, view: &dyn StateView, user_id: &'a UserId, stored: Option<UserRecord>) -> Result<Owner<'a>> {
        let erasures = match &stored {
            Some(user) if !user.was_erased => UserErasures::default(),
            _ => self.erasures(view, user_id)?,
        };
        Ok(Owner { shard: self, user_id, record: stored.unwrap_or_else(|| erasures.initial_record()), erasures })
    }

    fn write_orders_of(
        &self,
        tx: &mut Transaction<'_>,
        orders: &[(usize, &Order)],
        next_sequence: &mut EventSequence,
        outcomes: &mut [OrderOutcome],
        effects: &mut ApplyEffects,
    ) -> Result<()> {
        let user_id = &orders[0].1.owner;
        let user_key = self.key(RecordKind::User, user_id);
        let (record, is_in_base) = tx.get_with_base_presence(&user_key)?;
        let is_known = record.is_some();
        let mut owner = self.owner(tx, user_id, record.map(|bytes| decode("user", &bytes)).transpose()?)?;
        if owner.record.redirects_writes() {
            for (index, order) in orders {
                outcomes[*index] = OrderOutcome::refused(order, owner.redirect(order));
            }
            tx.put(user_key, encode(&owner.record));
            return purge::record_removal(tx, true, &UserOutcome::Done);
        }

        let stored = self.events(user_id);
        let mut numbered_ids: Vec<(&str, String)> = Vec::new();
        let mut rezoned_ids: Vec<(i64, String)> = Vec::new();
        let stated_ids = BTreeSet::from_iter(orders.iter().flat_map(|(_, order)| order.event_ids()));
        let mut has_stated_id = false;
        if is_known {
            let numbers = BTreeSet::from_iter(orders.iter().filter_map(|(_, order)| order.number.as_deref()));
            let local_times = BTreeMap::from_iter(orders.iter().filter_map(|(_, order)| unnumbered_local_time(order)));
            stored.for_each(tx, |event| {
                has_stated_id |= stated_ids.contains(event.event_id);
                let number = line_number(event).and_then(|number| numbers.get(number));
                numbered_ids.extend(number.map(|number| (*number, event.event_id.to_owned())));
                if !local_times.is_empty() {
                    let wall_ms = find_rezoned_order(event, &local_times);
                    rezoned_ids.extend(wall_ms.map(|wall_ms| (wall_ms, event.event_id.to_owned())));
                }
                Ok(())
            })?;
        }
        let mut ids_by_number: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        numbered_ids.iter().for_each(|(number, id)| ids_by_number.entry(number).or_default().push(id));
        let mut ids_by_wall_ms: BTreeMap<i64, Vec<&str>> = BTreeMap::new();
        rezoned_ids.iter().for_each(|(wall_ms, id)| ids_by_wall_ms.entry(*wall_ms).or_default().push(id));
        let are_all_new = !has_stated_id && numbered_ids.is_empty() && rezoned_ids.is_empty();
        let found_ids = ids_by_number.values().chain(ids_by_wall_ms.values()).flatten().copied();
        let ids = Vec::from_iter(found_ids.chain(stated_ids));
        let placement = if orders[0].1.import.is_some() { Placement::Bulk } else { Placement::Single };
        let loaded = match (is_known, are_all_new) {
            (false, _) => stored.load_none(tx, ids, placement)?,
            (true, true) => stored.load_blocks(tx, ids, placement)?,
            (true, false) => stored.load(tx, ids, placement)?,
        };

        let mut write = OwnerWrite {
            owner,
            editor: loaded.edit()?,
            ids_by_number,
            ids_by_wall_ms,
            next_sequence,
            added: is_in_base.then(BlockWriter::default),
            replaced: Vec::new(),
            is_changed: false,
            is_record_changed: false,
            has_corrections: false,
        };
        let mut has_refusals = false;
        for &(index, order) in orders {
            outcomes[index] = write.write(order)?;
            has_refusals |= outcomes[index].refusal.is_some() || outcomes[index].events.iter().any(is_refusal);
        }
        write.editor.commit(tx)?;
        for (import, event) in &write.replaced {
            self.note_replacement(tx, user_id, *import, event)?;
        }
        purge::record_removal(tx, has_refusals || !write.replaced.is_empty(), &UserOutcome::Done)?;
        if write.is_record_changed || (write.is_changed && !is_known) {
            tx.put(user_key, encode(&write.owner.record));
        }
        effects.has_only_added_events &= !write.has_corrections;
        if write.is_changed {
            effects.users_changed.push(user_id.clone());
        }
        if let Some(added) = write.added.filter(|added| !added.is_empty()) {
            effects.added_events.push((user_id.clone(), added.finish().into()));
        }
        Ok(())
    }

    /// Marks the other sources' copies of lines that were deleted one by one, so that they do not count instead.
    pub(crate) fn withdraw_copies(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        import: Option<u32>,
        deleted: &[EventRecord<'_>],
    ) -> Result<()> {
        let lines = deleted.iter().map(OrderFacts::read).filter(|line| line.is_line && line.number.is_some());
        let mut lines = BTreeMap::from_iter(lines.map(|line| ((line.number, line.item), line)));
        let stored = self.events(user_id);
        let mut copies = Vec::new();
        stored.for_each(tx, |event| {
            let Some(facts) = line_number(event).map(|_| OrderFacts::read(event)) else { return Ok(()) };
            let key = (facts.number, facts.item);
            match lines.get(&key).filter(|line| facts.is_line && line.may_be_one_order(&facts)) {
                Some(line) if line.reporter == facts.reporter => drop(lines.remove(&key)),
                Some(_) if facts.is_purchase => copies.push((key, event.event_id.to_owned())),
                _ => {}
            }
            Ok(())
        })?;
        let ids = Vec::from_iter(copies.iter().filter(|(key, _)| lines.contains_key(key)).map(|(_, id)| id.as_str()));
        let loaded = stored.load(tx, ids.clone(), Placement::Single)?;
        let mut editor = loaded.edit()?;
        for id in ids {
            if let Some(copy) = editor.slot(id)?.get_mut() {
                self.note_replacement(tx, user_id, import, copy)?;
                copy.kind.change_order(|line| line.marks.is_replaced = true);
            }
        }
        editor.commit(tx)
    }

    /// Settles those of a user's orders whose numbers are selected. Returns true if that has changed any event. It does
    /// nothing while the shard writes format 35.
    pub(crate) fn settle_orders(
        &self,
        tx: &mut Transaction<'_>,
        user_id: &UserId,
        is_selected: &dyn Fn(&str) -> bool,
    ) -> Result<bool> {
        if read_fold_state(tx)?.is_none() {
            return Ok(false);
        }
        let stored = self.events(user_id);
        let mut events = Vec::new();
        stored.for_each(tx, |event| {
            if settled_number(event).is_some_and(is_selected) {
                events.push((event.event_id.to_owned(), OrderFacts::read(event)));
            }
            Ok(())
        })?;
        events.sort_by_key(|(_, facts)| facts.number);
        let mut changes = Vec::new();
        for order in events.chunk_by(|(_, a), (_, b)| a.number == b.number) {
            let standings = standings_to_store(&Vec::from_iter(order.iter().map(|(_, facts)| *facts)));
            let changed =
                order.iter().zip(standings).filter(|((_, facts), standing)| facts.marks.standing != *standing);
            changes.extend(changed.map(|((id, _), standing)| (id.as_str(), standing)));
        }
        if changes.is_empty() {
            return Ok(false);
        }
        let loaded = stored.load(tx, changes.iter().map(|(id, _)| *id).collect(), Placement::Single)?;
        let mut editor = loaded.edit()?;
        for (id, standing) in changes {
            if let Some(event) = editor.slot(id)?.get_mut() {
                event.kind.change_order(|line| line.marks.standing = standing);
            }
        }
        editor.commit(tx)?;
        Ok(true)
    }
}

/// Returns the wall clock and the offset in minutes of an order that has a local time and no number.
fn unnumbered_local_time(order: &Order) -> Option<(i64, i16)> {
    match order.time {
        OrderTime::Local { wall_ms, offset_minutes } if order.number.is_none() => Some((wall_ms, offset_minutes)),
        _ => None,
    }
}

/// Returns the wall clock among `local_times` that an event has under another offset.
fn find_rezoned_order(event: &EventRecord<'_>, local_times: &BTreeMap<i64, i16>) -> Option<i64> {
    let facts = unnumbered_local_event(event)?;
    // A credit note is dated a millisecond after its order.
    let (wall_ms, offset_minutes) =
        local_times.range(facts.wall_ms().saturating_sub(1)..=facts.wall_ms()).next_back()?;
    (facts.marks.offset_minutes.unwrap_or(0) != *offset_minutes).then_some(*wall_ms)
}

fn is_refusal(outcome: &EventOutcome) -> bool {
    matches!(outcome, EventOutcome::Erased | EventOutcome::NotCollected)
}

/// An order of one source needs no standings. One that only the catalog can settle is left to its readers.
fn standings_to_store(order: &[OrderFacts]) -> Vec<Option<Standing>> {
    match needs_settlement(order).then(|| settle(order, None)) {
        Some((standings, true)) => standings.into_iter().map(Some).collect(),
        _ => vec![None; order.len()],
    }
}

/// Settles the events that a reading has left. Returns their revenue and the number of their purchases.
pub(super) fn settle_records<'e, 'a: 'e>(records: impl Iterator<Item = &'e mut EventRecord<'a>>) -> (f64, usize) {
    let (mut settled, others): (Vec<_>, Vec<_>) = records.partition(|event| settled_number(event).is_some());
    let mut facts = Vec::from_iter(settled.iter().map(|event| OrderFacts::read(event)));
    for (index, standing) in standings_to_store(&facts).into_iter().enumerate() {
        if facts[index].marks.standing != standing {
            facts[index].marks.standing = standing;
            settled[index].kind.change_order(|line| line.marks.standing = standing);
        }
    }
    facts.extend(others.iter().map(|event| OrderFacts::read(event)));
    net_revenue(&facts)
}

impl Owner<'_> {
    /// Returns where the reading of a visitor must go instead. A later erasure of the alias covers its events.
    fn redirect(&mut self, order: &Order) -> EventOutcome {
        let Some(target) = self.record.merge_target.as_ref().filter(|target| target.is_committed) else {
            return EventOutcome::MergePending;
        };
        let link = target.link(self.user_id);
        if let Some(refusal) = order.records().find_map(|record| self.deletion_of(&record, false)) {
            return refusal;
        }
        let hashes = &mut self.record.moved_event_hashes;
        for hash in order.event_ids().map(|id| self.shard.erasure_hasher.event_hash(id)) {
            if !hashes.contains(&hash) {
                hashes.push(hash);
            }
        }
        hashes.drain(..hashes.len().saturating_sub(MAX_ERASED_EVENT_IDS));
        EventOutcome::Alias(link)
    }

    fn as_appended<'e>(&'e self, record: &EventRecord<'e>) -> AppendedEvent<'e> {
        let (dating, comparison) = (TimestampSource::Copy, Comparison::Content);
        AppendedEvent { user_id: self.user_id, record: record.clone(), dating, comparison, noted_import: None }
    }

    /// Refuses an event that was erased or deleted.
    fn deletion_of(&self, record: &EventRecord<'_>, is_stored: bool) -> Option<EventOutcome> {
        let deleted = &self.record.deleted_events;
        let is_deleted = || {
            self.shard.repeats_deleted_event(deleted, record, TimestampSource::Copy)
                || (!is_stored && self.shard.matches_deleted_row(&self.record, &self.as_appended(record)))
        };
        let is_erased = self.erasures.covers(record.event_id, record.source_time_ms());
        (is_erased || (!deleted.is_empty() && is_deleted())).then_some(EventOutcome::Erased)
    }

    fn refusal_of(&self, record: &EventRecord<'_>, is_stored: bool) -> Option<EventOutcome> {
        let state = LineState::changed_at(record.order().and_then(|line| line.revision?.time_ms()));
        let predates_removal = |id| self.shard.predates_removal(&self.record.deleted_events, id, state);
        if !is_stored && record.session_id.into_iter().chain([record.event_id]).any(predates_removal) {
            return Some(EventOutcome::Duplicate);
        }
        // A line that is stored was collected with consent, so only an opt-out in force stops its corrections.
        let may_predate_opt_in = !is_stored && !self.record.opt_out_periods.is_empty();
        let is_refused = !self.record.consent.collect
            || (may_predate_opt_in && self.record.refuses_event(&self.as_appended(record)));
        self.deletion_of(record, is_stored).or(is_refused.then_some(EventOutcome::NotCollected))
    }
}

impl<'a> OwnerWrite<'_, 'a> {
    fn write(&mut self, order: &'a Order) -> Result<OrderOutcome> {
        let numbered = order.number.as_deref().and_then(|number| self.ids_by_number.get(number));
        let rezoned = unnumbered_local_time(order).and_then(|(wall_ms, _)| self.ids_by_wall_ms.get(&wall_ms));
        let mut ids = Vec::from_iter(numbered.or(rezoned).into_iter().flatten().copied().chain(order.event_ids()));
        ids.sort_unstable();
        ids.dedup();
        let mut stored = Vec::new();
        for id in ids {
            stored.extend(self.editor.slot(id)?.get().cloned());
        }
        let is_erased = stored.is_empty()
            && self.owner.record.was_erased
            && self.owner.erasures.covers("", order.header().source_time_ms());
        if is_erased && order.records().all(|record| record.order().is_some_and(|line| line.removal.is_some())) {
            return Ok(OrderOutcome::refused(order, EventOutcome::Erased));
        }

        let (revenue_before, _) = net_revenue(&Vec::from_iter(stored.iter().map(OrderFacts::read)));
        let sequence = &mut *self.next_sequence;
        let records = Vec::from_iter(order.records().map(|record| {
            sequence.offset += 1;
            record.sequenced_at(EventSequence { offset: sequence.offset - 1, ..*sequence })
        }));
        let mut revision =
            Revision::new(order, records, stored, &|record, is_stored| self.owner.refusal_of(record, is_stored));
        let (revenue, _) = settle_records(revision.events.iter_mut().filter_map(|event| event.after.as_mut()));

        let change = match (revision.is_changed, revision.was_stored()) {
            (false, _) => OrderChange::Unchanged,
            (true, false) => OrderChange::Added,
            (true, true) => OrderChange::Changed,
        };
        let is_refused = !revision.is_changed && revision.outcomes.iter().all(is_refusal);
        if !(is_refused && order.event_count() > 0) {
            let is_gone = revision.events.iter().all(|event| event.after.is_none());
            self.mark_removal(order.number.as_deref().filter(|_| is_gone && revision.is_changed), order);
            for event in revision.events {
                self.store(order, event.before, event.after)?;
            }
        }
        Ok(OrderOutcome {
            change,
            refusal: revision.outcomes.first().filter(|_| is_refused).cloned(),
            events: revision.outcomes,
            removed_count: revision.removed_count,
            revenue_change: ((revenue - revenue_before) * REVENUE_SCALE).round() as i64,
            was_legacy_sale: revision.was_legacy_sale,
        })
    }

    /// Keeps older readings from bringing back the line or the order with this id.
    fn mark_removal(&mut self, id: Option<&str>, order: &Order) {
        if let (Some(id), Some(changed_ms)) = (id, order.changed_ms) {
            self.owner.shard.mark_removed_line(&mut self.owner.record.deleted_events, id, changed_ms);
            self.is_record_changed = true;
        }
    }

    fn store(
        &mut self,
        order: &'a Order,
        before: Option<EventRecord<'a>>,
        after: Option<EventRecord<'a>>,
    ) -> Result<()> {
        let Some(event_id) = before.as_ref().or(after.as_ref()).map(|event| event.event_id) else { return Ok(()) };
        if before == after {
            return Ok(());
        }
        match (before, &after) {
            (None, Some(event)) => {
                if let Some(added) = &mut self.added {
                    added.push(event);
                }
                if let Some(number) = order.number.as_deref() {
                    self.ids_by_number.entry(number).or_default().push(event_id);
                }
                self.is_changed = true;
            }
            (Some(before), after) => {
                let marks = |event: &EventRecord<'a>| event.order().map(|line| line.marks).unwrap_or_default();
                let state = |event: &EventRecord<'a>| {
                    (event.order().and_then(|line| line.changed_ms()), marks(event).is_replaced)
                };
                let is_kept = after.as_ref().is_some_and(|after| has_same_content(&before, after));
                if !is_kept || after.as_ref().is_some_and(|after| marks(after) != marks(&before)) {
                    self.is_changed = true;
                    self.has_corrections = true;
                }
                self.mark_removal(after.is_none().then_some(event_id), order);
                if !is_kept || after.as_ref().is_some_and(|after| state(after) != state(&before)) {
                    self.replaced.push((order.import, before));
                }
            }
            (None, None) => {}
        }
        self.editor.slot(event_id)?.set(after);
        Ok(())
    }
}
