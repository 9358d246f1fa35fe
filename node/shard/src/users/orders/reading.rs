//! Applies a reading to the stored events of its order.
//!
//! The shop's records have one set of lines, whichever file or table they were read from, and the collector has another.
//! A reading changes only its own set. It may mark the reports of other sources as replaced.

use super::facts::{OrderFacts, latest_order_time_ms};
use crate::users::legacy::adopt_line;
use crate::users::order_lines::{has_same_content, revise};
use docent_types::currency::CURRENCY_KEY;
use docent_types::event::EventOutcome;
use docent_types::event_record::EventRecord;
use docent_types::order::{Extent, LineKey, Order, OrderStatus, reverse_line};
use docent_types::order_line::OrderSource;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the reason for which an event may not be written, given whether the order has its line.
pub(super) type Admission<'f, 'a> = &'f dyn Fn(&EventRecord<'a>, bool) -> Option<EventOutcome>;

/// A stored event, or one that the reading adds.
pub(super) struct OrderEvent<'a> {
    pub(super) before: Option<EventRecord<'a>>,
    pub(super) after: Option<EventRecord<'a>>,
    facts: OrderFacts,
    /// Whether it is of the reading's order, and not of another one with its number.
    is_of_order: bool,
    is_own: bool,
    is_named: bool,
}

/// The events of an order before and after a reading.
pub(super) struct Revision<'a> {
    order: &'a Order,
    pub(super) events: Vec<OrderEvent<'a>>,
    /// The outcomes of the reading's lines and refunds.
    pub(super) outcomes: Vec<EventOutcome>,
    /// The number of events that have been removed without being named.
    pub(super) removed_count: u32,
    pub(super) is_changed: bool,
    pub(super) was_legacy_sale: bool,
    /// The time of change of the newest whole reading before this one.
    whole_ms: Option<i64>,
    removed_items: BTreeSet<u64>,
    reinstated_items: BTreeSet<u64>,
}

impl<'a> Revision<'a> {
    /// Applies `order`, whose events are `records`. `stored` has the events with its number or with one of their ids.
    /// In place of a number, it goes by the wall clock.
    pub(super) fn new(
        order: &'a Order,
        mut records: Vec<EventRecord<'a>>,
        stored: Vec<EventRecord<'a>>,
        admit: Admission<'_, 'a>,
    ) -> Revision<'a> {
        let mut revision = Revision {
            order,
            events: Vec::with_capacity(stored.len().max(records.len())),
            outcomes: Vec::with_capacity(records.len()),
            removed_count: 0,
            is_changed: false,
            was_legacy_sale: false,
            whole_ms: None,
            removed_items: BTreeSet::new(),
            reinstated_items: BTreeSet::new(),
        };
        revision.load(stored, &records);
        revision.take_known_time(&mut records);
        let mut positions_by_id = BTreeMap::new();
        let mut unnamed_by_item: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (position, event) in revision.events.iter().enumerate().rev() {
            positions_by_id.extend(event.before.as_ref().map(|stored| (stored.event_id, position)));
            if event.is_own && event.is_of_order && !event.is_named {
                unnamed_by_item.entry(event.facts.item).or_default().push(position);
            }
        }

        let stored_facts = revision.events.iter().filter(|event| event.is_of_order).map(|event| &event.facts);
        let ordered_ms = latest_order_time_ms(stored_facts);
        let mut stated_items = BTreeSet::new();
        for record in records {
            let facts = OrderFacts::read(&record);
            let event_id = record.event_id;
            let position = positions_by_id.get(event_id).copied().or_else(|| {
                let candidates = unnamed_by_item.get_mut(&facts.item)?;
                let is_same = |&position: &usize| revision.is_same_line(&revision.events[position], &facts, ordered_ms);
                Some(candidates.remove(candidates.iter().rposition(is_same)?))
            });
            let event_count = revision.events.len();
            let outcome = revision.write(record, facts, position, admit);
            if revision.events.len() > event_count {
                positions_by_id.insert(event_id, event_count);
            }
            if facts.is_line && matches!(outcome, EventOutcome::Accepted | EventOutcome::Duplicate) {
                stated_items.insert(facts.item);
            }
            revision.is_changed |= outcome == EventOutcome::Accepted;
            revision.outcomes.push(outcome);
        }
        if !revision.is_older_than(revision.whole_ms) {
            revision.change_unnamed(&stated_items);
            revision.replace_reports();
        }
        revision
    }

    fn load(&mut self, stored: Vec<EventRecord<'a>>, records: &[EventRecord<'a>]) {
        if stored.is_empty() {
            return;
        }
        let named_ids = BTreeSet::from_iter(records.iter().map(|record| record.event_id));
        let header = self.order.header();
        let stated = OrderFacts::new(&header, true);
        // A line with a known id shows where the order is, although its time has been corrected.
        let known = stored.iter().filter(|event| named_ids.contains(event.event_id)).map(OrderFacts::read);
        let known = known.into_iter().find(|line| line.is_line && line.number == stated.number);
        for event in stored {
            let facts = OrderFacts::read(&event);
            let is_named = named_ids.contains(event.event_id);
            let is_near = stated.may_be_one_order(&facts) || known.is_some_and(|line| line.may_be_one_order(&facts));
            let is_of_order = is_named || (is_near && facts.number == stated.number);
            let is_own =
                if self.order.is_report { facts.reporter.source == OrderSource::Collector } else { facts.is_table() };
            let mut after = event.clone();
            if is_own && is_of_order {
                self.whole_ms = self.whole_ms.max(facts.marks.whole_ms);
                if facts.marks.feed.is_none() {
                    self.was_legacy_sale |= facts.is_purchase && facts.is_table();
                    adopt_line(&mut after, records.first().unwrap_or(&header));
                }
            }
            let facts = OrderFacts::read(&after);
            self.events.push(OrderEvent {
                before: Some(event),
                after: Some(after),
                facts,
                is_of_order,
                is_own,
                is_named,
            });
        }
    }

    /// Returns true if any source had the order before.
    pub(super) fn was_stored(&self) -> bool {
        self.events.iter().any(|event| event.is_of_order && event.before.is_some())
    }

    /// Gives the lines of a reading without a time the one that their order has.
    fn take_known_time(&self, records: &mut [EventRecord<'a>]) {
        let dated =
            self.events.iter().filter(|event| event.is_of_order && event.facts.is_line && !event.facts.is_undated);
        let Some(known) = dated.min_by_key(|event| !event.is_own).map(|event| event.facts) else { return };
        for record in records.iter_mut().filter(|record| record.origin.is_undated) {
            record.origin.is_undated = false;
            record.timestamp_ms = known.time_ms.saturating_add(i64::from(record.ordered_ms().is_some()));
            record.kind.change_order(|line| {
                line.ordered_ms = line.ordered_ms.map(|_| known.time_ms);
                (line.marks.is_date, line.marks.offset_minutes) = (known.marks.is_date, known.marks.offset_minutes);
            });
        }
    }

    /// Without two times of change, the reading that arrives later is the newer one.
    fn is_older_than(&self, changed_ms: Option<i64>) -> bool {
        // A connector sees the present, whereas concurrent transactions can move a time of change backwards.
        let is_from_connector = self.order.lines.first().is_some_and(|line| line.connector_mark.is_some());
        !is_from_connector && self.order.changed_ms.is_some() && self.order.changed_ms < changed_ms
    }

    /// Returns true if the reading would have to name the event for it to stay.
    fn replaces(&self, event: &OrderEvent<'a>) -> bool {
        let has_import = |stored: &EventRecord<'_>| {
            event.facts.marks.is_whole && stored.imports().any(|import| Some(import) == self.order.import)
        };
        // The refund in a credit note is no part of its order's later readings.
        (event.facts.is_line || event.facts.marks.is_whole)
            && match self.order.extent {
                Extent::Partial => false,
                Extent::Whole => true,
                Extent::WholeWithImport => !event.before.as_ref().is_some_and(has_import),
            }
    }

    /// Returns true if a stored event of the same item is this line or refund under another id.
    fn is_same_line(&self, event: &OrderEvent<'a>, stated: &OrderFacts, ordered_ms: i64) -> bool {
        let stored = &event.facts;
        if !stored.is_line && !stated.is_line && stored.refund_id.is_some() && stored.refund_id == stated.refund_id {
            return true;
        }
        // An id depends on the time if its line has no key, or its order has no number.
        let has_key = self.order.lines.iter().any(|line| line.key != LineKey::Product);
        let has_dated_id = (stored.is_line && !has_key) || self.order.number.is_none();
        let is_redated = has_dated_id && stored.time_ms != stated.time_ms;
        let is_alike = stored.is_line == stated.is_line && (stored.is_line || stored.amount == stated.amount);
        // The collector's withdrawal of a cancellation looks like the refund of a whole order, but must not delete one.
        let is_for_all = stated.marks.is_for_order && stated.amount.is_none();
        let may_repeat = stored.is_line || (!is_for_all && stored.may_be_one_refund(stated, ordered_ms));
        let is_other_copy = stored.marks.feed != stated.marks.feed && may_repeat;
        is_alike && (self.replaces(event) || is_other_copy || is_redated)
    }

    /// Writes a line or a refund of the reading over the event at `position`, if the order has it.
    fn write(
        &mut self,
        record: EventRecord<'a>,
        facts: OrderFacts,
        position: Option<usize>,
        admit: Admission<'_, 'a>,
    ) -> EventOutcome {
        let is_removal = record.order().is_some_and(|line| line.removal.is_some());
        let current = position.and_then(|position| Some((position, self.events[position].after.clone()?)));
        let Some((position, stored)) = current else {
            if is_removal {
                self.removed_items.extend(facts.is_line.then_some(facts.item));
            }
            if is_removal || (facts.is_line && self.is_older_than(self.whole_ms)) {
                return EventOutcome::Duplicate;
            }
            if let Some(refusal) = admit(&record, false) {
                return refusal;
            }
            match position {
                Some(position) => self.events[position].after = Some(record),
                None => self.add(record, facts),
            }
            return EventOutcome::Accepted;
        };

        self.events[position].is_named = true;
        let stored_facts = self.events[position].facts;
        if self.is_older_than(stored_facts.changed_ms) {
            self.confirm(position, &stored_facts);
            return EventOutcome::Duplicate;
        }
        if is_removal {
            self.remove(position);
            return EventOutcome::Accepted;
        }
        let is_other_id = stored.event_id != record.event_id;
        let mut revised = revise(&stored, &record, facts.lacks_product_id);
        let is_repeated = if is_other_id {
            let sale = |event: &EventRecord<'a>| (event.event_type, event.value, event.context_value(CURRENCY_KEY));
            // Only its time finds an event without a number again, so that must be corrected whatever its feed.
            let keeps_time = stored_facts.marks.feed != facts.marks.feed && facts.number.is_some();
            sale(&stored) == sale(&revised) && (keeps_time || stored.timestamp_ms == revised.timestamp_ms)
        } else {
            has_same_content(&stored, &revised)
        };
        if !is_repeated && let Some(refusal) = admit(&record, true) {
            return refusal;
        }
        if facts.is_purchase && stored_facts.is_cancellation {
            self.reinstated_items.insert(facts.item);
        }
        // After an update, the collector's lines are no parts any more, to which a further message could add.
        let is_update = self.order.is_report && self.order.extent == Extent::Whole;
        if is_other_id && is_repeated && stored_facts.marks.feed != facts.marks.feed && !is_update {
            self.confirm(position, &stored_facts);
        } else if is_other_id {
            self.events[position].after = None;
            (revised.import, revised.origin.later_imports) = (record.import, Default::default());
            self.add(revised, facts);
            self.confirm(self.events.len() - 1, &stored_facts);
        } else {
            let is_retry = is_repeated && facts.changed_ms <= stored_facts.changed_ms;
            revised.kind.change_order(|line| line.marks.is_replaced = stored_facts.marks.is_replaced && is_retry);
            self.events[position].after = Some(revised);
            self.confirm(position, &stored_facts);
        }
        if is_repeated { EventOutcome::Duplicate } else { EventOutcome::Accepted }
    }

    fn add(&mut self, record: EventRecord<'a>, facts: OrderFacts) {
        let after = Some(record);
        self.events.push(OrderEvent { before: None, after, facts, is_of_order: true, is_own: true, is_named: true });
    }

    fn remove(&mut self, position: usize) {
        let event = &mut self.events[position];
        event.after = None;
        self.removed_items.extend(event.facts.is_line.then_some(event.facts.item));
    }

    /// Notes this reading on an event, beside those that its `earlier` state had.
    fn confirm(&mut self, position: usize, earlier: &OrderFacts) {
        let Order { import, changed_ms, extent, .. } = *self.order;
        let Some(event) = &mut self.events[position].after else { return };
        // No undo deletes an event that came without an import.
        if let (Some(import), Some(first_import)) = (import, event.import)
            && import != first_import
        {
            event.origin.later_imports.add(import);
        }
        event.kind.change_order(|line| {
            let is_whole = extent != Extent::Partial;
            line.marks.is_whole = is_whole || earlier.marks.is_whole;
            line.marks.whole_ms = changed_ms.filter(|_| is_whole).max(earlier.marks.whole_ms);
            line.marks.standing = earlier.marks.standing;
            line.set_changed_ms(changed_ms.max(earlier.changed_ms));
        });
    }

    /// Removes the own events that the reading replaces, or gives them the status of a reading without lines.
    fn change_unnamed(&mut self, stated_items: &BTreeSet<u64>) {
        let Order { status, reversed_ms, feed, .. } = *self.order;
        for position in 0..self.events.len() {
            let event = &self.events[position];
            let facts = event.facts;
            if !event.is_own || !event.is_of_order || event.is_named || self.is_older_than(facts.changed_ms) {
                continue;
            }
            let is_other_copy = facts.is_line && facts.marks.feed != Some(feed) && stated_items.contains(&facts.item);
            if self.has_only_status() && status != OrderStatus::Removed {
                let Some(line) = self.events[position].after.as_mut().filter(|_| facts.is_line) else { continue };
                let stored = line.clone();
                reverse_line(line, status, reversed_ms);
                self.is_changed |= *line != stored;
                self.confirm(position, &facts);
            } else if self.has_only_status() || self.replaces(event) || is_other_copy {
                self.remove(position);
                self.removed_count += 1;
                self.is_changed = true;
            }
        }
    }

    fn has_only_status(&self) -> bool {
        self.order.lines.is_empty() && self.order.status != OrderStatus::Sale
    }

    /// Marks the reported purchases that the shop's records contradict, and the cancellations that they have undone.
    fn replace_reports(&mut self) {
        if self.order.is_report || self.events.iter().all(|event| event.is_own) {
            return;
        }
        let own_lines = self.events.iter().filter(|event| event.is_own && event.is_of_order && event.facts.is_line);
        let own_items =
            BTreeSet::from_iter(own_lines.filter(|event| event.after.is_some()).map(|event| event.facts.item));
        let is_whole = self.order.extent != Extent::Partial || self.has_only_status();
        for position in 0..self.events.len() {
            let OrderEvent { facts, is_own, is_of_order, .. } = self.events[position];
            let is_contradicted = if facts.is_purchase {
                !own_items.contains(&facts.item) && (is_whole || self.removed_items.contains(&facts.item))
            } else {
                let is_reinstated = |item: &u64| *item == facts.item || facts.marks.is_for_order;
                facts.is_cancellation && self.reinstated_items.iter().any(is_reinstated)
            };
            // A backend may well report an order after the last change of one that was never paid.
            let is_newer = self.is_older_than(Some(facts.time_ms)) && self.order.status == OrderStatus::Sale;
            if is_contradicted
                && is_of_order
                && !is_own
                && !is_newer
                && !facts.marks.is_replaced
                && let Some(report) = &mut self.events[position].after
            {
                report.kind.change_order(|line| line.marks.is_replaced = true);
                self.is_changed = true;
            }
        }
    }
}
