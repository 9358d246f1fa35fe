//! Matches one user's refunds with their purchases, and so decides what the user has kept (decision 0162).
//!
//! A *refund* is a cancellation or a return. It applies to the purchase of its product in the order that it names, or
//! else to the latest earlier one that is not known to be of another order. Without a value, it refunds all of it.

use crate::meaning::{ClassifiedEvent, OrderRole};
use docent_placement::hash::fingerprint;
use docent_shard::layout::record::EventRecord;
use docent_shard::users::early_refunds::EarlyRefunds;
use docent_shard::users::order_lines::find_time;
use docent_types::experiment::{ORDER_ID_KEY, SESSION_IS_ORDER};
use docent_types::order_line::ORDERED_MS_KEY;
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
    /// True if the event certainly names an order.
    pub(crate) is_explicit: bool,
    /// For a refund that has replaced its own purchase, the time of the order in milliseconds since 1970.
    pub(crate) ordered_ms: Option<i64>,
}

impl OrderReference {
    fn from_event(event: &EventRecord<'_>) -> OrderReference {
        let order_id = event.context.iter().find(|(key, _)| *key == ORDER_ID_KEY).map(|(_, id)| fingerprint(id));
        let is_explicit = order_id.is_some() || event.context.contains(&SESSION_IS_ORDER);
        let ordered_ms = find_time(&event.context, ORDERED_MS_KEY);
        OrderReference { order_id, session_id: event.session_id.map(fingerprint), is_explicit, ordered_ms }
    }

    /// Returns the order's id or else its session.
    pub(crate) fn name(&self) -> Option<u64> {
        self.order_id.or(self.session_id)
    }

    fn names(&self) -> impl Iterator<Item = u64> {
        self.order_id.into_iter().chain(self.session_id)
    }

    fn is_same_order(&self, other: &OrderReference) -> bool {
        if self.order_id.is_some() && other.order_id.is_some() {
            return self.order_id == other.order_id;
        }
        self.session_id.is_some() && self.session_id == other.session_id
    }
}

/// How an event was reported. A shop may report one order line in several ways, such as from the page and from the
/// backend, or as `checkout` and as `purchase`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReportSource {
    /// The fingerprint of the event's type.
    event_type: u64,
    is_from_browser: bool,
}

/// A purchase or a refund.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderEvent {
    pub(crate) role: OrderRole,
    pub(crate) timestamp_ms: i64,
    /// The fingerprint of the item's own id, which tells the variants of a product apart.
    pub(crate) item: u64,
    pub(crate) value: Option<f32>,
    source: ReportSource,
    pub(crate) order: OrderReference,
    /// True if the whole order was refunded before this event arrived.
    pub(crate) is_refunded_early: bool,
}

impl OrderEvent {
    /// Returns `None` for an event that is neither a purchase nor a refund.
    pub(crate) fn new(event: &ClassifiedEvent<'_>, early_refunds: &EarlyRefunds) -> Option<OrderEvent> {
        let role = event.order_role?;
        let record = event.record;
        Some(OrderEvent {
            role,
            timestamp_ms: record.timestamp_ms,
            item: fingerprint(record.item_id),
            // Shops set the total of a cancelled line to 0, which must not mean that nothing is cancelled.
            value: record.value.filter(|value| role != OrderRole::Cancellation || *value != 0.0),
            source: ReportSource {
                event_type: fingerprint(record.event_type),
                is_from_browser: record.is_from_browser(),
            },
            order: OrderReference::from_event(record),
            is_refunded_early: record.session_id.is_some_and(|id| early_refunds.contains(id)),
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
        purchase.order.is_same_order(&self.order) && !is_other_line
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

    pub(crate) fn has_refunds(&self) -> bool {
        self.0.iter().any(|(_, event)| event.role != OrderRole::Purchase || event.is_refunded_early)
    }

    /// Applies the refunds. `product_of` returns a number that the events of one product share, and is called only if
    /// there are refunds. The result does not depend on the order in which the events arrived.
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
        for product_events in events.chunk_by(|a, b| a.product == b.product) {
            effects.add_product(product_events);
        }
        effects
    }
}

struct ProductOrderEvent<'a> {
    product: u64,
    index: usize,
    event: &'a OrderEvent,
}

/// What a user's refunds have done to their events. Events are named by the caller's indexes.
#[derive(Debug, Default)]
pub(crate) struct RefundEffects {
    /// The events that count neither as a sale nor as feedback: purchases that are refunded in full, cancellations,
    /// and returns that do not speak against their product.
    pub(crate) void_events: BTreeSet<usize>,
    /// The products of which the user has kept nothing after a return. No like of them counts, not even a later one,
    /// because people look at what they have sent back.
    pub(crate) returned_products: BTreeSet<u64>,
    /// The amounts that were deducted from the purchases that still stand.
    partial_refunds: BTreeMap<usize, f64>,
}

impl RefundEffects {
    /// Returns what is left of an event's value, or `None` if the event is void.
    pub(crate) fn net_value(&self, index: usize, value: f64) -> Option<f64> {
        if self.void_events.contains(&index) {
            return None;
        }
        Some(value - self.partial_refunds.get(&index).unwrap_or(&0.0))
    }

    /// Adds the effects among the chronological events of one product.
    fn add_product(&mut self, events: &[ProductOrderEvent<'_>]) {
        let mut purchases = Vec::new();
        let mut refunds = Vec::new();
        let mut cancelled = CancelledLines::default();
        for entry in events {
            if entry.event.role == OrderRole::Purchase {
                purchases.push(PurchaseBalance::new(entry.index, entry.event));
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

        for purchase in &purchases {
            if !purchase.is_kept {
                self.void_events.insert(purchase.index);
            } else if purchase.refunded > 0.0 {
                self.partial_refunds.insert(purchase.index, purchase.refunded);
            }
        }
        let has_kept_any = purchases.iter().any(|purchase| purchase.is_kept);
        for &ProductOrderEvent { product, index, event } in refunds {
            let is_repayment = cancelled.is_repaid_by(event, without_purchase.contains(&index));
            if event.role == OrderRole::Cancellation || is_repayment || has_kept_any {
                self.void_events.insert(index);
            } else {
                self.returned_products.insert(product);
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
    event: &'a OrderEvent,
    price: f64,
    refunded: f64,
    /// False once it is refunded in full.
    is_kept: bool,
}

impl PurchaseBalance<'_> {
    fn new(index: usize, event: &OrderEvent) -> PurchaseBalance<'_> {
        let mut balance =
            PurchaseBalance { index, event, price: event.amount().unwrap_or(0.0), refunded: 0.0, is_kept: true };
        if event.is_refunded_early {
            balance.refund(None);
        }
        balance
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
    while let Some(refunded) = refund_best_line(&mut lines, refund) {
        // Another report of the same line would otherwise look like a second unit that was kept.
        lines.retain(|line| line.event.item == refunded.item && line.event.source != refunded.source);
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
    let mut excess = best.refund(refund.amount());
    for line in lines {
        if excess > 0.0 && line.event.item == refund.item && line.event.source == refunded.source {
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
    latest.refund(refund.amount());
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
