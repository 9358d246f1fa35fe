//! Matches one user's refunds with their purchases, and so decides what the user has kept.
//!
//! A *refund* is a cancellation or a return. It applies to the purchase of its product in the order that it names, or
//! else to the latest earlier one that is not known to be of another order. Without a value, it refunds all of it.

mod copies;

use crate::meaning::{ClassifiedEvent, OrderRole};
use docent_placement::hash::fingerprint;
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_types::event_record::EventRecord;
use docent_types::experiment::{ORDER_ID_KEY, SESSION_IS_ORDER};
use docent_types::order_line::{MAX_RETURN_FEE_SHARE, OrderSource};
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
    /// The fingerprint of the event's type.
    event_type: u64,
    source: OrderSource,
    /// The import that first stored the event, or 0 for a line of a connector. A later state does not change it.
    first_import: Option<u32>,
    is_undated: bool,
    names_list: bool,
    lacks_product_id: bool,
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
            timestamp_ms: record.timestamp_ms,
            item: fingerprint(record.item_id),
            // Shops set the total of a cancelled line to 0, which must not mean that nothing is cancelled.
            value: record.value.filter(|value| role != OrderRole::Cancellation || *value != 0.0),
            event_type: fingerprint(record.event_type),
            source: record.order_source(),
            first_import: record.import.or_else(|| record.order()?.revision.map(|_| 0)),
            is_undated: record.origin.is_undated,
            names_list: record.recommendation_id.is_some(),
            lacks_product_id: record.order().is_some_and(|line| line.lacks_product_id),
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
        let is_own_copy = self.order.ordered_ms.is_some()
            && self.source != purchase.source
            && copies::may_be_one_order(self, purchase);
        purchase.order.is_same_order(&self.order) && !is_other_line && !is_own_copy
    }

    /// Returns false if the events may be two reports of one line, such as a `checkout` and a `purchase`.
    fn is_reported_like(&self, other: &OrderEvent) -> bool {
        self.source == other.source && self.event_type == other.event_type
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
        self.0.iter().any(|(_, event)| event.role != OrderRole::Purchase || event.is_refunded_early)
            || copies::has_copies(&self.0)
    }

    /// Applies the refunds, and leaves one copy of each line. `product_of` returns a number that the events of one
    /// product share, and is called only if [`Self::has_refunds`]. The order of arrival does not matter.
    pub(crate) fn match_refunds(&self, product_of: &dyn Fn(usize) -> u64) -> RefundEffects {
        let mut effects = RefundEffects::default();
        if !self.has_refunds() {
            return effects;
        }
        let mut events = Vec::with_capacity(self.0.len());
        for (index, event) in &self.0 {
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
        copies::count_once(&mut lines);

        let mut kept_products = BTreeSet::new();
        for line in lines.iter().filter(|line| line.event.role == OrderRole::Purchase) {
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
            if entry.event.role == OrderRole::Purchase {
                purchases.push(PurchaseBalance::new(entry));
            } else {
                refunds.push(entry);
            }
            if entry.event.role == OrderRole::Cancellation || entry.event.is_refunded_early {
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
            if refund.event.order.ordered_ms.is_some() {
                lines.push(PurchaseBalance::new(refund));
            }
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

/// A purchase, or a refund that has replaced its own purchase, and how much of it was refunded.
struct PurchaseBalance<'a> {
    index: usize,
    product: u64,
    event: &'a OrderEvent,
    price: f64,
    refunded: f64,
    /// False once it is refunded in full, or another copy counts instead.
    is_kept: bool,
    has_return: bool,
    /// The source and the amount of the latest refund.
    last_refund: Option<(OrderSource, f64)>,
}

impl<'a> PurchaseBalance<'a> {
    fn new(entry: &ProductOrderEvent<'a>) -> PurchaseBalance<'a> {
        let ProductOrderEvent { product, index, event } = *entry;
        let price = event.amount().unwrap_or(0.0);
        let mut balance = PurchaseBalance {
            index,
            product,
            event,
            price,
            refunded: 0.0,
            is_kept: true,
            has_return: false,
            last_refund: None,
        };
        if event.is_refunded_early || event.role != OrderRole::Purchase {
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

    /// Deducts a refund, unless another source has reported it. Returns the part that exceeds the balance.
    fn apply(&mut self, refund: &OrderEvent) -> f64 {
        if self.last_refund.is_some_and(|(source, amount)| source != refund.source && Some(amount) == refund.amount()) {
            return 0.0;
        }
        self.last_refund = refund.amount().map(|amount| (refund.source, amount));
        self.has_return |= refund.role == OrderRole::Return;
        self.refund(refund.amount())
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
    let has_lines = !lines.is_empty();
    // A source refunds its own copy of the order. Another one may have other prices, or be net of this refund already.
    if lines.iter().any(|line| line.event.source == refund.source) {
        lines.retain(|line| [refund.source, OrderSource::Browser].contains(&line.event.source));
    }
    while let Some(refunded) = refund_best_line(&mut lines, refund) {
        // Another report of the same line would otherwise look like a second unit that was kept.
        lines.retain(|line| line.event.item == refunded.item && !line.event.is_reported_like(refunded));
    }
    has_lines
}

/// Deducts a refund from that of an order's `lines` which fits it best, and returns that line.
fn refund_best_line<'e>(lines: &mut [&mut PurchaseBalance<'e>], refund: &OrderEvent) -> Option<&'e OrderEvent> {
    // An order may have several variants of a product. If the refund names none of them, prices tell them apart.
    let best = lines.iter_mut().max_by_key(|line| {
        let has_same_item = line.event.item == refund.item;
        let has_same_price = line.event.amount() == refund.amount();
        (has_same_item, line.is_kept, line.event.timestamp_ms <= refund.timestamp_ms, has_same_price)
    })?;
    let refunded = best.event;
    // One refund may cover several lines of the same item.
    let mut excess = best.apply(refund);
    for line in lines {
        if excess > 0.0 && line.event.item == refund.item && line.event.is_reported_like(refunded) {
            excess = line.refund(Some(excess));
        }
    }
    Some(refunded)
}

/// Deducts a refund from the latest earlier purchase that may be its own. Returns false if there is none.
fn refund_latest_purchase(purchases: &mut [PurchaseBalance<'_>], refund: &OrderEvent) -> bool {
    let eligible = nearby_purchases(purchases, refund).iter_mut().filter(|purchase| {
        let is_other_order = refund.order.is_explicit && purchase.event.order.name().is_some();
        purchase.is_kept && purchase.event.timestamp_ms <= refund.timestamp_ms && !is_other_order
    });
    // Of several maxima, this returns the last.
    let Some(latest) = eligible.max_by_key(|purchase| purchase.event.item == refund.item) else { return false };
    latest.apply(refund);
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
