//! Matches one user's refunds with their purchases, and so decides what the user has kept.
//!
//! A *refund* is a cancellation or a return. It applies to the purchase of its product in the order that it names, or
//! else to the latest earlier one that is not known to be of another order. Without a value, it refunds all of it.
//! Of an order that has come in several ways, only the events that its settlement has chosen take part.

use crate::meaning::{ClassifiedEvent, OrderRole};
use crate::unchosen::unchosen_lines;
use docent_placement::hash::fingerprint;
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_shard::users::orders::{OrderFacts, needs_settlement, settle};
use docent_types::currency::CurrencyCode;
use docent_types::event_record::EventRecord;
use docent_types::experiment::{ORDER_ID_KEY, SESSION_IS_ORDER};
use docent_types::line_marks::Standing;
use docent_types::order_line::{MAX_RETURN_FEE_SHARE, OrderLine};
use std::collections::{BTreeMap, BTreeSet};

/// A refund that leaves less than this part of a price is a full one. Values are stored as `f32`, so they are rounded.
const FULL_REFUND_TOLERANCE: f64 = 1e-6;
/// The number of a product's purchases before a refund, and after it, to which the refund can apply.
const MAX_SEARCHED_PURCHASES: usize = 1_000;

/// The fields by which a refund is matched with its purchase. Ids are held as 64-bit hashes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OrderReference {
    pub(crate) order_id: Option<u64>,
    /// The session, which is the order for the collector and for many backends, but may also be a visit.
    pub(crate) session_id: Option<u64>,
    /// The session as which an import would store `order_id`.
    order_session: Option<u64>,
    pub(crate) store: Option<u64>,
    /// True if the event certainly names an order.
    pub(crate) is_explicit: bool,
    /// See [`OrderLine::names_order`].
    is_named_by_source: bool,
    /// For a refund that has replaced its own purchase, the time of the order in milliseconds since 1970.
    pub(crate) ordered_ms: Option<i64>,
}

impl OrderReference {
    fn from_event(event: &EventRecord<'_>) -> OrderReference {
        let order_id = event.context_value(ORDER_ID_KEY).map(fingerprint);
        let is_explicit = order_id.is_some() || event.context.contains(&SESSION_IS_ORDER);
        let ordered_ms = event.ordered_ms();
        OrderReference {
            order_id,
            session_id: event.session_id.map(fingerprint),
            order_session: event.order().and_then(|line| line.order_session).map(fingerprint),
            store: event.order().and_then(|line| line.store).map(fingerprint),
            is_explicit,
            is_named_by_source: event.order().is_some_and(OrderLine::names_order),
            ordered_ms,
        }
    }

    /// Returns the order's id or else its session.
    pub(crate) fn name(&self) -> Option<u64> {
        self.order_session.or(self.order_id).or(self.session_id)
    }

    /// Returns the name that the order has in every source.
    fn shared_name(&self) -> Option<u64> {
        self.order_session.or(self.session_id)
    }

    /// Returns the name that the order has in every source, unless that may be a visit.
    pub(crate) fn stated_number(&self) -> Option<u64> {
        self.shared_name().filter(|_| self.is_named_by_source)
    }

    fn has_other_store(&self, other: &OrderReference) -> bool {
        self.store.is_some() && other.store.is_some() && self.store != other.store
    }

    fn names(&self) -> impl Iterator<Item = u64> {
        self.order_id.into_iter().chain(self.session_id).chain(self.order_session)
    }

    fn is_same_order(&self, other: &OrderReference) -> bool {
        if self.has_other_store(other) {
            return false;
        }
        if self.order_id.is_some() && other.order_id.is_some() {
            return self.order_id == other.order_id;
        }
        let has_same_session = self.session_id.is_some() && self.session_id == other.session_id;
        has_same_session || (self.shared_name().is_some() && self.shared_name() == other.shared_name())
    }
}

/// A purchase or a refund.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderEvent {
    pub(crate) role: OrderRole,
    pub(crate) timestamp_ms: i64,
    /// The fingerprint of the item's own id, which tells the variants of a product apart.
    pub(crate) item: u64,
    pub(crate) value: Option<f32>,
    pub(crate) currency: Option<CurrencyCode>,
    /// True if the source marks the line as a gift or as the part of a kit.
    pub(crate) is_unchosen: bool,
    facts: OrderFacts,
    /// The earliest and the latest time at which it may have happened.
    pub(crate) span_ms: (i64, i64),
    pub(crate) order: OrderReference,
    /// True if the whole order was refunded before this event arrived.
    pub(crate) is_refunded_early: bool,
}

impl OrderEvent {
    /// Returns `None` for an event that is neither a purchase nor a refund.
    pub(crate) fn new(event: &ClassifiedEvent<'_>, early_refunds: &EarlyRefunds) -> Option<OrderEvent> {
        let role = event.order_role?;
        let record = event.record;
        let order_session = record.order().and_then(|line| line.order_session);
        Some(OrderEvent {
            role,
            timestamp_ms: if event.span_ms.0 == event.span_ms.1 { event.span_ms.0 } else { record.timestamp_ms },
            item: fingerprint(record.item_id),
            // Shops set the total of a cancelled line to 0, which must not mean that nothing is cancelled.
            value: record.value.filter(|value| role != OrderRole::Cancellation || *value != 0.0),
            currency: CurrencyCode::from_context(&record.context),
            is_unchosen: record.order().is_some_and(|line| line.marks.is_unchosen),
            facts: OrderFacts::new(record, role == OrderRole::Purchase),
            span_ms: event.span_ms,
            order: OrderReference::from_event(record),
            is_refunded_early: record.session_id.into_iter().chain(order_session).any(|id| early_refunds.contains(id)),
        })
    }

    /// Returns the amount of money, which shops write with either sign for a refund.
    pub(crate) fn amount(&self) -> Option<f64> {
        self.value.map(|value| f64::from(value.abs()))
    }

    /// Returns true if this refund names the order of `purchase` and may be deducted from it.
    fn may_refund(&self, purchase: &OrderEvent) -> bool {
        // A line that has replaced its own purchase must not refund the other lines that were ordered with it.
        let is_other_line = self.order.ordered_ms.is_some_and(|ordered_ms| purchase.timestamp_ms >= ordered_ms);
        let is_own_copy = self.order.ordered_ms.is_some() && self.facts.is_from_other_copy(&purchase.facts);
        purchase.order.is_same_order(&self.order) && !is_other_line && !is_own_copy
    }
}

/// The purchases and refunds of one user, each with the index that it has among the caller's events.
#[derive(Default)]
pub(crate) struct UserOrders(Vec<(usize, OrderEvent)>);

impl UserOrders {
    /// Adds an event if it is a purchase or a refund.
    pub(crate) fn add(&mut self, index: usize, event: Option<OrderEvent>) {
        if let Some(event) = event {
            self.0.push((index, event));
        }
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }

    /// Returns true if there is a refund, or an order that has come in several ways.
    pub(crate) fn has_refunds(&self) -> bool {
        let is_plain = |event: &OrderEvent| {
            event.role == OrderRole::Purchase && !event.is_refunded_early && event.facts.marks.standing.is_none()
        };
        !self.0.iter().all(|(_, event)| is_plain(event)) || !self.unsettled_orders().is_empty()
    }

    /// Returns the positions of the events of each order that its shard has not settled. That takes the schema for a
    /// type such as `checkout`, the catalog for variants, and a migration for the lines of format 35.
    fn unsettled_orders(&self) -> Vec<Vec<usize>> {
        let facts = |position: &usize| &self.0[*position].1.facts;
        if !needs_settlement(self.0.iter().map(|(_, event)| &event.facts)) {
            return Vec::new();
        }
        let mut positions = Vec::from_iter((0..self.0.len()).filter(|position| facts(position).number.is_some()));
        positions.sort_by_key(|position| facts(position).number);
        let orders = positions.chunk_by(|a, b| facts(a).number == facts(b).number).filter(|order| {
            order.iter().any(|position| facts(position).marks.standing.is_none())
                && needs_settlement(order.iter().map(facts))
        });
        orders.map(<[usize]>::to_vec).collect()
    }

    /// Returns the events with their standings and their settled amounts.
    fn settled(&self, product_of: &dyn Fn(usize) -> u64) -> Vec<(usize, OrderEvent)> {
        let mut events = self.0.clone();
        for order in self.unsettled_orders() {
            let facts = Vec::from_iter(order.iter().map(|&position| self.0[position].1.facts));
            let (standings, _) = settle(&facts, Some(&|index| product_of(self.0[order[index]].0)));
            for (&position, standing) in order.iter().zip(standings) {
                events[position].1.facts.marks.standing = Some(standing);
            }
        }
        events.iter_mut().for_each(|(_, event)| event.value = event.facts.marks.amount(event.value));
        events
    }

    /// Applies the refunds to the events that count. `product_of` returns a number that the events of one
    /// product share, and is called only if [`Self::has_refunds`]. The order of arrival does not matter.
    pub(crate) fn match_refunds(&self, product_of: &dyn Fn(usize) -> u64) -> RefundEffects {
        let mut effects = RefundEffects::default();
        if !self.has_refunds() {
            effects.void_unchosen(unchosen_lines(&self.0));
            return effects;
        }
        let mut settled = self.settled(product_of);
        let mut events = Vec::with_capacity(settled.len());
        for (index, event) in settled.iter().filter(|(_, event)| !event.facts.marks.is_for_order) {
            events.push(ProductOrderEvent { product: product_of(*index), index: *index, event });
        }
        events.sort_by_key(|ProductOrderEvent { product, event, .. }| {
            (*product, event.timestamp_ms, event.role, event.item, event.value.map(f32::to_bits), event.order.name())
        });
        let mut lines = Vec::new();
        let mut returns = Vec::new();
        for product_events in events.chunk_by(|a, b| a.product == b.product) {
            effects.add_product(product_events, &mut lines, &mut returns);
        }
        for (index, refund) in settled.iter().filter(|(_, event)| event.facts.marks.is_for_order) {
            effects.void_events.insert(*index);
            if !refund.facts.marks.is_void() {
                refund_order(&mut lines, refund);
            }
        }

        let mut kept_products = BTreeSet::new();
        for line in &lines {
            if line.is_kept && !line.is_return_fee() {
                kept_products.insert(line.product);
            } else {
                effects.void_events.insert(line.index);
            }
            if line.is_kept {
                effects.net_values.insert(line.index, line.net_value());
            }
        }
        for ProductOrderEvent { product, index, .. } in returns {
            if kept_products.contains(&product) {
                effects.void_events.insert(index);
            } else {
                effects.returned_products.insert(product);
            }
        }
        settled.retain(|(_, event)| event.facts.marks.standing != Some(Standing::Copy));
        effects.void_unchosen(unchosen_lines(&settled));
        effects
    }
}

#[derive(Clone, Copy)]
struct ProductOrderEvent<'a> {
    product: u64,
    index: usize,
    event: &'a OrderEvent,
}

/// What a user's refunds have done to their events. Events are named by the caller's indexes.
#[derive(Debug, Default)]
pub(crate) struct RefundEffects {
    /// The events that are no feedback: purchases that were taken back, further copies of a purchase, cancellations,
    /// and returns that do not speak against their product.
    pub(crate) void_events: BTreeSet<usize>,
    /// The products of which the user has kept nothing after a return. No like of them counts, not even a later one,
    /// because people look at what they have sent back.
    pub(crate) returned_products: BTreeSet<u64>,
    /// What the shop has kept of each price. Of a void purchase, that can only be the fee for its return.
    net_values: BTreeMap<usize, f64>,
}

impl RefundEffects {
    /// Returns what is left of an event's value, or `None` if it is no sale.
    pub(crate) fn net_value(&self, index: usize, value: f64) -> Option<f64> {
        if let Some(net_value) = self.net_values.get(&index) {
            return Some(*net_value);
        }
        (!self.void_events.contains(&index)).then_some(value)
    }

    /// Makes lines that nobody chose no feedback. They remain sales if something was paid for them.
    fn void_unchosen(&mut self, lines: Vec<&(usize, OrderEvent)>) {
        for (index, line) in lines {
            match self.net_value(*index, line.amount().unwrap_or(0.0)).filter(|value| *value > 0.0) {
                Some(value) => self.net_values.insert(*index, value),
                None => self.net_values.remove(index),
            };
            self.void_events.insert(*index);
        }
    }

    /// Applies the refunds among the chronological events of one product. It adds the product's order lines to `lines`,
    /// and to `returns` the refunds that speak against it unless something was kept.
    fn add_product<'e>(
        &mut self,
        events: &[ProductOrderEvent<'e>],
        lines: &mut Vec<PurchaseBalance<'e>>,
        returns: &mut Vec<ProductOrderEvent<'e>>,
    ) {
        let mut purchases = Vec::new();
        let mut refunds = Vec::new();
        let mut cancelled = CancelledLines::default();
        for entry in events {
            if entry.event.facts.marks.is_void() {
                self.void_events.insert(entry.index);
            } else if entry.event.role == OrderRole::Purchase {
                purchases.push(PurchaseBalance::new(entry));
            } else {
                refunds.push(entry);
            }
            let is_cancellation = entry.event.role == OrderRole::Cancellation && !entry.event.facts.marks.is_replaced;
            if is_cancellation || entry.event.is_refunded_early {
                cancelled.add(entry.event);
            }
        }

        // Refunds that name their order come first, so that a guess does not take their purchase.
        let mut without_order = Vec::new();
        for refund in &refunds {
            let is_applied = refund_named_order(&mut purchases, refund.event);
            if !is_applied && refund.event.order.ordered_ms.is_none() {
                without_order.push(refund);
            }
        }
        let mut without_purchase = BTreeSet::new();
        for refund in without_order {
            if !refund_latest_purchase(&mut purchases, refund.event) {
                without_purchase.insert(refund.index);
            }
        }

        lines.append(&mut purchases);
        for refund in refunds {
            let is_repayment = cancelled.is_repaid_by(refund.event, without_purchase.contains(&refund.index));
            if refund.event.role == OrderRole::Cancellation || is_repayment {
                self.void_events.insert(refund.index);
            } else {
                returns.push(*refund);
            }
        }
    }
}

/// The cancelled items of one product, each with the ids and sessions of its cancelled orders.
#[derive(Default)]
struct CancelledLines(BTreeMap<u64, BTreeSet<u64>>);

impl CancelledLines {
    fn add(&mut self, event: &OrderEvent) {
        self.0.entry(event.item).or_default().extend(event.order.names());
    }

    /// Returns true if a refund only pays back what was cancelled, which shops report as an event of its own.
    fn is_repaid_by(&self, refund: &OrderEvent, lacks_purchase: bool) -> bool {
        let Some(orders) = self.0.get(&refund.item) else { return false };
        let names_cancelled_order = refund.order.names().any(|name| orders.contains(&name));
        names_cancelled_order || (lacks_purchase && !refund.order.is_explicit)
    }
}

/// A purchase, and how much of it was refunded.
struct PurchaseBalance<'a> {
    index: usize,
    product: u64,
    event: &'a OrderEvent,
    price: f64,
    refunded: f64,
    /// False once it is refunded in full.
    is_kept: bool,
    has_return: bool,
}

impl<'a> PurchaseBalance<'a> {
    fn new(entry: &ProductOrderEvent<'a>) -> PurchaseBalance<'a> {
        let ProductOrderEvent { product, index, event } = *entry;
        let price = event.amount().unwrap_or(0.0);
        let mut balance =
            PurchaseBalance { index, product, event, price, refunded: 0.0, is_kept: true, has_return: false };
        if event.is_refunded_early {
            balance.refund(None);
        }
        balance
    }

    fn net_value(&self) -> f64 {
        self.price - self.refunded
    }

    /// Returns true if the product came back, and the shop has kept only a fee.
    fn is_return_fee(&self) -> bool {
        self.has_return && self.net_value() < self.price * (MAX_RETURN_FEE_SHARE - FULL_REFUND_TOLERANCE)
    }

    /// Deducts `amount` of a refund. Returns the part that exceeds the balance.
    fn apply(&mut self, refund: &OrderEvent, amount: Option<f64>) -> f64 {
        self.has_return |= refund.role == OrderRole::Return;
        self.refund(amount)
    }

    /// Refunds `amount`, or else the whole price. Returns the part of the amount that exceeds the balance.
    fn refund(&mut self, amount: Option<f64>) -> f64 {
        let balance = self.price - self.refunded;
        let amount = amount.unwrap_or(balance);
        self.refunded += amount.min(balance);
        self.is_kept = self.refunded < self.price * (1.0 - FULL_REFUND_TOLERANCE);
        (amount - balance).max(0.0)
    }
}

/// Deducts a refund from the order that it names. Returns false if that has no purchase of the product.
fn refund_named_order(purchases: &mut [PurchaseBalance<'_>], refund: &OrderEvent) -> bool {
    let nearby = nearby_purchases(purchases, refund).iter_mut();
    let mut lines = Vec::from_iter(nearby.filter(|purchase| refund.may_refund(purchase.event)));
    // An order may have several variants of a product. If the refund names none of them, prices tell them apart.
    let best = lines.iter_mut().max_by_key(|line| {
        let has_same_item = line.event.item == refund.item;
        let has_same_price = line.event.amount() == refund.amount();
        (has_same_item, line.is_kept, line.event.timestamp_ms <= refund.timestamp_ms, has_same_price)
    });
    let Some(best) = best else { return false };
    // One refund may cover several lines of the same item.
    let mut excess = best.apply(refund, refund.amount());
    for line in lines {
        if excess > 0.0 && line.event.item == refund.item {
            excess = line.refund(Some(excess));
        }
    }
    true
}

/// Shares the refund of a whole order among its lines, in proportion to what is left of them.
fn refund_order(purchases: &mut [PurchaseBalance<'_>], refund: &OrderEvent) {
    let of_order = purchases.iter_mut().filter(|line| line.is_kept && line.event.order.is_same_order(&refund.order));
    let lines = Vec::from_iter(of_order);
    let balance: f64 = lines.iter().map(|line| line.net_value()).sum();
    let share = refund.amount().map(|amount| amount / balance).filter(|share| *share < 1.0 - FULL_REFUND_TOLERANCE);
    // An amount cannot be deducted from an order without prices.
    if balance > 0.0 || refund.amount().is_none() {
        for line in lines.into_iter().filter(|line| share.is_none() || line.price > 0.0) {
            line.apply(refund, share.map(|share| share * line.net_value()));
        }
    }
}

/// Deducts a refund from the latest earlier purchase that may be its own. Returns false if there is none.
fn refund_latest_purchase(purchases: &mut [PurchaseBalance<'_>], refund: &OrderEvent) -> bool {
    let eligible = nearby_purchases(purchases, refund).iter_mut().filter(|purchase| {
        let is_other_order = refund.order.is_explicit && purchase.event.order.name().is_some();
        purchase.is_kept && purchase.event.timestamp_ms <= refund.timestamp_ms && !is_other_order
    });
    // Of several maxima, this returns the last.
    let Some(latest) = eligible.max_by_key(|purchase| purchase.event.item == refund.item) else { return false };
    latest.apply(refund, refund.amount());
    true
}

/// Returns the purchases that are searched for a refund. The limit keeps one user from causing quadratic work.
fn nearby_purchases<'p, 'e>(
    purchases: &'p mut [PurchaseBalance<'e>],
    refund: &OrderEvent,
) -> &'p mut [PurchaseBalance<'e>] {
    let earlier_count = purchases.partition_point(|purchase| purchase.event.timestamp_ms <= refund.timestamp_ms);
    let end = purchases.len().min(earlier_count + MAX_SEARCHED_PURCHASES);
    &mut purchases[earlier_count.saturating_sub(MAX_SEARCHED_PURCHASES)..end]
}
