//! Corrects the results that an erased order has left, when its cancellation or its refund is read afterwards.
//!
//! An erasure keeps the amounts and times of the person's newest orders under a keyed hash of the person and the number.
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
use std::collections::{BTreeMap, BTreeSet};

/// The number of a person's orders that stay correctable. The erasure reads their events once for each.
const MAX_ORDERS: usize = 16;
/// A larger order is not kept.
const MAX_EVENTS: usize = 1_000;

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
}

impl Anonymizer {
    /// Sixteen bits are enough to tell the lines of an order apart.
    fn hide(&self, id: &str) -> String {
        format!("{:x}", self.hasher.erasure_hash(&format!("{}\0{id}", self.order_hash)) as u16)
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
        Anonymizer { hasher, order_hash: hasher.erasure_hash(&format!("{}\0{number}", holder.hash)) }
    }

    /// Returns the ids of the events of each of a user's newest orders. An erasure keeps an order correctable if it has
    /// a contribution of its own that names one of them.
    ///
    /// # Errors
    /// Fails if the store cannot be read or a record is corrupt.
    pub fn newest_orders(&self, view: &dyn StateView, user_id: &UserId) -> Result<Vec<BTreeSet<String>>> {
        let mut orders: BTreeMap<String, (i64, BTreeSet<String>)> = BTreeMap::new();
        self.events(user_id).for_each(view, |event| {
            if let Some(number) = line_number(event) {
                let (time_ms, ids) = orders.entry(number.to_owned()).or_default();
                *time_ms = event.timestamp_ms.max(*time_ms);
                ids.insert(event.event_id.to_owned());
            }
            Ok(())
        })?;
        let mut orders = Vec::from_iter(orders.into_values().filter(|(_, ids)| ids.len() <= MAX_EVENTS));
        orders.sort_by_key(|(time_ms, _)| std::cmp::Reverse(*time_ms));
        Ok(orders.into_iter().take(MAX_ORDERS).map(|(_, ids)| ids).collect())
    }

    /// Returns the key and the value that keep the order of a contribution correctable, before its user is erased.
    pub(crate) fn erased_order(
        &self,
        view: &dyn StateView,
        contribution: &UserContribution,
    ) -> Result<Option<(Vec<u8>, ErasedOrder)>> {
        let stored = self.events(&contribution.user_id);
        let mut number = None;
        stored.for_each_with_id(view, vec![contribution.event_id.as_str()], |event| {
            number = line_number(event).map(str::to_owned);
            Ok(())
        })?;
        let Some(number) = number else { return Ok(None) };
        let holder = self.hasher.order_holder(contribution.user_id.as_str());
        let anonymizer = self.anonymizer(holder, &number);
        let counts = Vec::from_iter(contribution.counts.iter().filter(|(key, _)| key.item_id.is_none()).cloned());
        let mut order = ErasedOrder { events: Vec::new(), counts, balance: (0.0, 0) };
        stored.for_each(view, |event| {
            let facts = OrderFacts::read(event);
            if line_number(event) == Some(&number) && !facts.marks.is_void() && facts.reporter.step == 0 {
                order.events.push(anonymizer.event(event)?);
            }
            Ok(())
        })?;
        order.balance = order.balance();
        Ok(Some((record_key(holder.slot, &anonymizer.number()), order)))
    }

    /// Returns those readings whose erased orders are correctable, in the form in which they may enter the log.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn anonymize_orders(
        &self,
        view: &dyn StateView,
        orders: &[(OrderHolder, Order)],
    ) -> Result<Vec<(OrderHolder, Order)>> {
        let mut hidden = Vec::new();
        for (holder, order) in orders {
            let Some(anonymizer) = order.number.as_ref().map(|number| self.anonymizer(*holder, number)) else {
                continue;
            };
            if view.contains(&record_key(holder.slot, &anonymizer.number()))? {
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
