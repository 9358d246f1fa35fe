//! Counts an order once although it has come in several ways.
//!
//! A *copy* is what one source says about one item of one order. Copies are compared as a whole, because one source
//! may have a line for each unit where another has a quantity.

use super::{MAX_SEARCHED_PURCHASES, OrderEvent, PurchaseBalance};
use docent_placement::hash::fingerprint;
use docent_types::DAY_MS;
use docent_types::order_line::{OrderSource, UNKNOWN_PRODUCT_ID};
use std::collections::BTreeMap;

/// The longest time after an order at which a backend reports it, for example when it is paid.
const MAX_REPORTING_DELAY_MS: i64 = 30 * DAY_MS;

/// Returns true if an order has events of several sources.
pub(super) fn has_copies(events: &[(usize, OrderEvent)]) -> bool {
    if events.windows(2).all(|pair| pair[0].1.source == pair[1].1.source) {
        return false;
    }
    let mut first_sources = BTreeMap::new();
    events.iter().any(|(_, event)| {
        event.order.shared_name().is_some_and(|name| *first_sources.entry(name).or_insert(event.source) != event.source)
    })
}

/// Returns false if the stores or the times of two lines show that their order's number was used twice.
pub(super) fn may_be_one_order(a: &OrderEvent, b: &OrderEvent) -> bool {
    let later = if ordered_ms(a) > ordered_ms(b) { a } else { b };
    // A table may have another time zone, or only the date.
    let is_delayed = !later.source.is_table() && a.source != b.source;
    let limit_ms = if is_delayed { MAX_REPORTING_DELAY_MS } else { DAY_MS };
    let is_near = ordered_ms(a).abs_diff(ordered_ms(b)) < limit_ms.unsigned_abs();
    !a.order.has_other_store(&b.order) && (is_near || a.is_undated || b.is_undated)
}

fn ordered_ms(event: &OrderEvent) -> i64 {
    event.order.ordered_ms.unwrap_or(event.timestamp_ms)
}

/// Leaves one copy of each ordered item kept. It reorders `lines`, to which their refunds must have been applied.
pub(super) fn count_once(lines: &mut [PurchaseBalance<'_>]) {
    lines.sort_by_key(|line| {
        let event = line.event;
        (event.order.shared_name(), event.source, event.item, event.order.store, ordered_ms(event))
    });
    for order in lines.chunk_by_mut(|a, b| a.event.order.shared_name() == b.event.order.shared_name()) {
        let first = order[0].event;
        if first.order.shared_name().is_none() || order.iter().all(|line| line.event.source == first.source) {
            continue;
        }
        let mut counted = Vec::new();
        for of_source in order.chunk_by_mut(|a, b| a.event.source == b.event.source) {
            let by_item = of_source.chunk_by_mut(|a, b| is_one_copy(a.event, b.event));
            let mut unmatched =
                Vec::from_iter(by_item.map(|lines| ItemCopy { lines, last_absorbed: None, has_list: false }));
            for criterion in [MatchCriterion::Item, MatchCriterion::Product, MatchCriterion::Price] {
                absorb_matches(&mut counted, &mut unmatched, criterion);
            }
            counted.append(&mut unmatched);
        }
    }
}

/// Returns true if two lines of one source belong to one copy. Unknown products may differ.
fn is_one_copy(a: &OrderEvent, b: &OrderEvent) -> bool {
    a.item == b.item && a.item != fingerprint(UNKNOWN_PRODUCT_ID) && may_be_one_order(a, b)
}

/// What two copies have in common, from the most certain to the least.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MatchCriterion {
    Item,
    /// One source may name the variant, and another its product.
    Product,
    /// It is all that a line has left whose product was deleted.
    Price,
}

/// Removes from `unmatched`, which are of one source, the copies that repeat one of `counted`.
fn absorb_matches(counted: &mut [ItemCopy<'_, '_>], unmatched: &mut Vec<ItemCopy<'_, '_>>, criterion: MatchCriterion) {
    let mut positions_by_key: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
    for (position, copy) in counted.iter().enumerate() {
        positions_by_key.entry(copy.key(criterion)).or_default().push(position);
    }
    unmatched.retain_mut(|copy| {
        let Some(positions) = positions_by_key.get(&copy.key(criterion)) else { return true };
        let event = copy.lines[0].event;
        let candidates = positions.iter().copied().take(MAX_SEARCHED_PURCHASES);
        let matches = candidates.filter(|position| counted[*position].can_absorb(event, criterion));
        let nearest =
            matches.min_by_key(|position| ordered_ms(counted[*position].lines[0].event).abs_diff(ordered_ms(event)));
        let Some(position) = nearest else { return true };
        counted[position].absorb(copy);
        false
    });
}

/// The lines that one source has for one item of one order. There is at least one.
struct ItemCopy<'l, 'e> {
    lines: &'l mut [PurchaseBalance<'e>],
    /// The source of the latest copy that was found to repeat this one.
    last_absorbed: Option<OrderSource>,
    /// Whether it has taken over an event that names a list, which no further copy may displace.
    has_list: bool,
}

impl ItemCopy<'_, '_> {
    fn key(&self, criterion: MatchCriterion) -> u64 {
        match criterion {
            MatchCriterion::Item => self.lines[0].event.item,
            MatchCriterion::Product => self.lines[0].product,
            MatchCriterion::Price => (100.0 * self.price()).round() as u64,
        }
    }

    fn price(&self) -> f64 {
        self.lines.iter().map(|line| line.price).sum()
    }

    fn net_value(&self) -> f64 {
        self.lines.iter().map(PurchaseBalance::net_value).sum()
    }

    fn can_absorb(&self, other: &OrderEvent, criterion: MatchCriterion) -> bool {
        let own = self.lines[0].event;
        let is_comparable = match criterion {
            MatchCriterion::Item => true,
            // Release 0.2.0 did not mark sources, so a line that has changed since seems to have another source than
            // the other sizes in its order.
            MatchCriterion::Product => own.first_import.is_none() || own.first_import != other.first_import,
            MatchCriterion::Price => own.lacks_product_id || other.lacks_product_id,
        };
        is_comparable && self.last_absorbed != Some(other.source) && may_be_one_order(own, other)
    }

    /// Takes over what only a less reliable copy knows, and makes that one count no longer.
    fn absorb(&mut self, other: &mut ItemCopy<'_, '_>) {
        self.last_absorbed = Some(other.lines[0].event.source);
        if self.price() == 0.0
            && let Some(line) = self.lines.iter_mut().find(|line| line.is_kept && line.event.value.is_none())
        {
            line.price = other.price();
        }

        // Both copies may know of the same refund, so the lower of their values counts, and nothing is added up.
        let is_taken_back = other.lines.iter().all(|line| !line.is_kept);
        let has_refund = other.net_value() < other.price();
        let has_return = other.lines.iter().any(|line| line.has_return);
        let mut excess = if has_refund { self.net_value() - other.net_value() } else { 0.0 };
        for line in self.lines.iter_mut().filter(|line| line.is_kept) {
            line.has_return |= has_return;
            if is_taken_back {
                line.refund(None);
            } else if excess > 0.0 {
                excess = line.refund(Some(excess));
            }
        }

        let mut has_taken_list = false;
        let mut own_lines = self.lines.iter_mut().filter(|line| line.is_kept);
        for repeated in other.lines.iter_mut().filter(|line| line.is_kept) {
            repeated.is_kept = false;
            if let Some(own) = own_lines.next()
                && !self.has_list
                && is_better_for_attribution(repeated.event, own.event)
            {
                // The amounts stay, but readers see them at the other event.
                std::mem::swap(&mut own.index, &mut repeated.index);
                own.product = repeated.product;
                has_taken_list |= repeated.event.names_list;
            }
        }
        self.has_list |= has_taken_list;
    }
}

/// Returns true if `other` knows more than `own` about the click that has led to the purchase.
fn is_better_for_attribution(other: &OrderEvent, own: &OrderEvent) -> bool {
    if other.source == OrderSource::Browser || own.names_list {
        return false;
    }
    // A time that a table has cut to the day or to the second may precede its click.
    let is_slightly_later = (1..DAY_MS).contains(&other.timestamp_ms.saturating_sub(own.timestamp_ms));
    let has_exact_time = own.source.is_table() && !other.source.is_table() && is_slightly_later;
    other.names_list || has_exact_time || (own.lacks_product_id && !other.lacks_product_id)
}
