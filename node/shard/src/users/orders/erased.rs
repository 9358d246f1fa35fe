//! Corrects the results that an erased order has left, when its cancellation or its refund is read afterwards.
//!
//! An erasure keeps the amounts and times of the person's orders under a keyed hash of the person and the number.
//! Nothing else leads to that key, and every id in the value is a short hash that depends on it.

use super::facts::{OrderFacts, line_number};
use super::reading::Revision;
use super::settlement::net_revenue;
use super::writes::settle_records;
use crate::layout::key::{self, RecordKind};
use crate::layout::record::{decode, encode};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::UserShard;
use crate::users::stored_results::add_counts;
use docent_placement::SlotHasher;
use docent_types::event::Event;
use docent_types::event_record::EventRecord;
use docent_types::order::Order;
use docent_types::order_line::REFUND_ID_KEY;
use docent_types::order_owner::OrderHolder;
use docent_types::results::{ResultCounts, ResultKey, UserContribution};
use docent_types::{EventId, ItemId, Result, Slot, UserId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A reading that would leave more events is ignored, so that no record grows without bound.
const MAX_EVENTS: usize = 100_000;
/// The ids of an order with more events have 32 bits. With 16, two of its lines would too often get the same one.
const MAX_EVENTS_WITH_SHORT_IDS: usize = 32;
const LONG_ID_DIGITS: usize = 8;

#[derive(Serialize, Deserialize)]
pub(crate) struct ErasedOrder {
    events: Vec<Event>,
    /// What the order had added to the totals when it was erased, and its revenue and number of purchases then.
    counts: Vec<(ResultKey, ResultCounts)>,
    balance: (f64, u64),
}

impl ErasedOrder {
    fn balance(&self) -> (f64, u64) {
        let (revenue, count) =
            net_revenue(&Vec::from_iter(self.events.iter().map(|event| OrderFacts::read(&event.into()))));
        (revenue, count as u64)
    }

    /// Returns what the order adds to a total now, if it had added `counts` when it was erased.
    fn scale(&self, counts: ResultCounts, (revenue, count): (f64, u64)) -> ResultCounts {
        let scale = |number: i64, now: f64, then: f64| {
            if then > 0.0 { (number as f64 * now / then).round() as i64 } else { number }
        };
        ResultCounts {
            revenue: scale(counts.revenue, revenue, self.balance.0),
            purchases: scale(counts.purchases, count as f64, self.balance.1 as f64),
            orders: if count > 0 { counts.orders } else { 0 },
            ..counts
        }
    }
}

/// Replaces the ids of one erased order.
struct Anonymizer {
    hasher: SlotHasher,
    order_hash: u64,
    has_long_ids: bool,
}

impl Anonymizer {
    fn hide(&self, id: &str) -> String {
        let hash = self.hasher.erasure_hash(&format!("{}\0{id}", self.order_hash));
        if self.has_long_ids { format!("{:0LONG_ID_DIGITS$x}", hash as u32) } else { format!("{:x}", hash as u16) }
    }

    fn number(&self) -> String {
        format!("{:016x}", self.order_hash)
    }

    fn refund_context(&self, refund_id: Option<&str>) -> BTreeMap<String, String> {
        BTreeMap::from_iter(refund_id.map(|id| (REFUND_ID_KEY.to_owned(), self.hide(id))))
    }

    fn event(&self, stored: &EventRecord<'_>) -> Result<Event> {
        let event_id = EventId::new(self.hide(stored.event_id))?;
        let item_id = ItemId::new(self.hide(stored.item_id))?;
        let mut event =
            Event::new(event_id, UserId::new(self.number())?, item_id, stored.event_type.into(), stored.timestamp_ms);
        event.session_id = Some(self.number().into());
        event.context = self.refund_context(stored.context_value(REFUND_ID_KEY));
        event.origin.is_undated = stored.origin.is_undated;
        // The shop's own records must be able to replace a line, wherever it came from.
        event.kind.change_order(|line| {
            let own = stored.order().cloned().unwrap_or_default();
            line.ordered_ms = own.ordered_ms;
            line.marks = own.marks;
            line.marks.changed_ms = own.changed_ms();
            line.marks.standing = None;
            line.marks.is_replaced = false;
            line.marks.feed = own.marks.feed.or(Some(0));
        });
        event.value = stored.order().map_or(stored.value, |line| line.marks.amount(stored.value));
        Ok(event)
    }

    fn order(&self, order: &Order) -> Result<Order> {
        let mut hidden = Order {
            owner: UserId::new(self.number())?,
            number: Some(self.number()),
            store: None,
            is_report: false,
            ..order.clone()
        };
        for line in &mut hidden.lines {
            line.event_id = EventId::new(self.hide(line.event_id.as_str()))?;
            line.item_id = ItemId::new(self.hide(line.item_id.as_str()))?;
            (line.product, line.recommendation_id, line.connector_mark) = (None, None, None);
            line.context.clear();
        }
        for refund in &mut hidden.refunds {
            refund.event_id = EventId::new(self.hide(refund.event_id.as_str()))?;
            refund.item_id = refund.item_id.as_ref().map(|id| ItemId::new(self.hide(id.as_str()))).transpose()?;
            (refund.product, refund.connector_mark) = (None, None);
            refund.context = self.refund_context(refund.context.get(REFUND_ID_KEY).map(String::as_str));
        }
        Ok(hidden)
    }
}

fn record_key(slot: Slot, hidden_number: &str) -> Vec<u8> {
    [key::prefix(slot, RecordKind::ErasedOrder), hidden_number.into()].concat()
}

impl UserShard {
    fn anonymizer(&self, holder: OrderHolder, number: &str) -> Anonymizer {
        let hasher = SlotHasher::new(&self.hasher.erasure_mark_key());
        let order_hash = hasher.erasure_hash(&format!("{}\0{number}", holder.hash));
        Anonymizer { hasher, order_hash, has_long_ids: false }
    }

    /// Returns the keys and the values that keep the orders of one user's contributions correctable, before that user
    /// is erased. It drops the contributions whose events are gone.
    pub(crate) fn erased_orders(
        &self,
        view: &dyn StateView,
        contributions: &mut Vec<UserContribution>,
    ) -> Result<Vec<(Vec<u8>, ErasedOrder)>> {
        let Some(user_id) = contributions.first().map(|first| first.user_id.clone()) else { return Ok(Vec::new()) };
        let mut numbers_by_event: BTreeMap<String, String> = BTreeMap::new();
        let mut events_by_number: BTreeMap<String, Vec<Event>> = BTreeMap::new();
        self.events(&user_id).for_each(view, |event| {
            let Some(number) = line_number(event) else { return Ok(()) };
            numbers_by_event.insert(event.event_id.to_owned(), number.to_owned());
            let facts = OrderFacts::read(event);
            if !facts.marks.is_void() && facts.reporter.step == 0 {
                events_by_number.entry(number.to_owned()).or_default().push(event.to_event(user_id.clone())?);
            }
            Ok(())
        })?;
        contributions.retain(|contribution| numbers_by_event.contains_key(contribution.event_id.as_str()));

        let holder = self.hasher.order_holder(user_id.as_str());
        let mut orders = Vec::with_capacity(contributions.len());
        for UserContribution { event_id, counts, .. } in contributions.iter() {
            let number = &numbers_by_event[event_id.as_str()];
            let events = events_by_number.remove(number).unwrap_or_default();
            let has_long_ids = events.len() > MAX_EVENTS_WITH_SHORT_IDS;
            let anonymizer = Anonymizer { has_long_ids, ..self.anonymizer(holder, number) };
            let mut order = ErasedOrder {
                events: events.iter().map(|event| anonymizer.event(&event.into())).collect::<Result<_>>()?,
                counts: counts.iter().filter(|(key, _)| key.item_id.is_none()).cloned().collect(),
                balance: (0.0, 0),
            };
            order.balance = order.balance();
            orders.push((record_key(holder.slot, &anonymizer.number()), order));
        }
        Ok(orders)
    }

    /// Returns those readings whose erased orders are correctable, in the form in which they may enter the log.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn anonymize_orders(
        &self,
        view: &dyn StateView,
        orders: &[(OrderHolder, Order)],
    ) -> Result<Vec<(OrderHolder, Order)>> {
        let mut hidden = Vec::new();
        for (holder, order) in orders {
            let Some(mut anonymizer) = order.number.as_ref().map(|number| self.anonymizer(*holder, number)) else {
                continue;
            };
            if let Some(bytes) = view.get(&record_key(holder.slot, &anonymizer.number()))? {
                let erased: ErasedOrder = decode("erased order", &bytes)?;
                anonymizer.has_long_ids =
                    erased.events.iter().any(|event| event.event_id.as_str().len() == LONG_ID_DIGITS);
                hidden.push((OrderHolder { hash: 0, ..*holder }, anonymizer.order(order)?));
            }
        }
        Ok(hidden)
    }
}

/// Applies anonymized readings, and adds the differences to the totals in `slot`.
pub(crate) fn correct_results(tx: &mut Transaction<'_>, slot: Slot, orders: &[(OrderHolder, Order)]) -> Result<()> {
    for (holder, order) in orders {
        let record_key = record_key(holder.slot, order.number.as_deref().unwrap_or_default());
        let Some(bytes) = tx.get(&record_key)? else { continue };
        let mut erased: ErasedOrder = decode("erased order", &bytes)?;
        let earlier_balance = erased.balance();
        let stored = Vec::from_iter(erased.events.iter().map(EventRecord::from));
        let mut revision = Revision::new(order, order.records().collect(), stored, &|_, _| None);
        // Another order may have had the same number.
        if !revision.is_changed || !revision.was_stored() || revision.events.len() > MAX_EVENTS {
            continue;
        }
        settle_records(revision.events.iter_mut().filter_map(|event| event.after.as_mut()));
        let revised = revision.events.iter().filter_map(|event| event.after.as_ref());
        erased.events = revised.map(|event| event.to_event(order.owner.clone())).collect::<Result<_>>()?;
        let balance = erased.balance();
        for (key, counts) in &erased.counts {
            let mut difference = erased.scale(*counts, balance);
            difference.accumulate(erased.scale(*counts, earlier_balance).negated());
            add_counts(tx, slot, key, difference)?;
        }
        tx.put(record_key, encode(&erased));
    }
    Ok(())
}
