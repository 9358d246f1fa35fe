//! Tells when the orders of one id count as those of many people, as those of a till's default customer must.
//!
//! Nothing in the data tells a till from a hotel that buys as much, and both sell what they ring up. Such an id
//! therefore keeps its history, and only popularity counts each of its orders.

use crate::unchosen::OrderIdentity;
use docent_types::DAY_MS;
use std::collections::{BTreeMap, BTreeSet};

/// Somebody who orders less than this, or less often on the days on which they order, shops like one person.
const MIN_ORDERS: usize = 50;
const MIN_ORDERS_PER_DAY: usize = 2;
/// Many people do not all buy the same few things, but a reseller or a test account does.
const MIN_ITEMS: usize = 5;
const MAX_PERCENT_WITH_ONE_ITEM: usize = 75;

/// A purchase that a backend has reported, and that stands.
#[derive(Clone, Copy)]
pub(super) struct ReportedSale {
    pub(super) order: OrderIdentity,
    pub(super) item: u32,
    pub(super) timestamp_ms: i64,
}

/// Returns true if these sales of one id look like those of many people.
pub(super) fn is_shared_id(sales: impl Iterator<Item = ReportedSale> + Clone) -> bool {
    if sales.clone().count() < MIN_ORDERS {
        return false;
    }
    let order_count = BTreeSet::from_iter(sales.clone().map(|sale| sale.order)).len();
    let day_count = BTreeSet::from_iter(sales.clone().map(|sale| sale.timestamp_ms / DAY_MS)).len();
    if order_count < MIN_ORDERS.max(MIN_ORDERS_PER_DAY * day_count) {
        return false;
    }
    let mut orders_by_item: BTreeMap<u32, usize> = BTreeMap::new();
    for (item, _) in BTreeSet::from_iter(sales.map(|sale| (sale.item, sale.order))) {
        *orders_by_item.entry(item).or_default() += 1;
    }
    orders_by_item.len() >= MIN_ITEMS
        && orders_by_item.values().all(|count| 100 * count <= MAX_PERCENT_WITH_ONE_ITEM * order_count)
}
