//! Finds the items that accompany orders regardless of their contents, such as postage.
//!
//! Such an item is in far more orders than any product: in the whole shop, in a group of customers, or among its own
//! buyers. Hiding a best seller is the worse mistake, so an item stays if there is a sign that customers choose it: they
//! look at it, they order it alone, or it goes with only a part of the catalog.
//!
//! Visits have such items too: the pages that everybody passes on the way to others.

use docent_types::context::ContextFeature;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::f64::consts::FRAC_1_SQRT_2;

/// The number of the most ordered items that are examined.
const MAX_CANDIDATES: usize = 128;
/// An item needs this share of all orders, and the next number of buyers.
const MIN_ORDER_SHARE: f64 = 0.02;
const MIN_BUYERS: usize = 20;
/// Shares of fewer orders than this say little.
const MIN_ORDERS: usize = 20;
/// The number of items that can stand out together. More than that are the staples of a shop.
const MAX_OUTLIERS: usize = 4;

/// An ancillary item must be in this share of all orders, or of the orders of the customer groups that buy it.
const MIN_OUTLIER_SHARE: f64 = 0.4;
/// The same in its buyers' later orders. In the training part of online-retail, postage has 0.75.
const MIN_REORDER_SHARE: f64 = 0.6;
/// A group needs this many customers, and the item in the next share of its orders.
const MIN_GROUP_CUSTOMERS: usize = 10;
const MIN_SINGLE_GROUP_SHARE: f64 = 0.25;
/// An item is confined to groups that have at most half of all orders, and this share of those with the item.
const MIN_CONFINED_SHARE: f64 = 0.75;

/// The share of an ancillary item's buyers who may have other events on it, such as views.
const MAX_VIEWER_SHARE: f64 = 0.25;
/// The share of its orders that may have no product.
const MAX_ALONE_SHARE: f64 = 0.03;
/// The same for an item that only a minority pays, which is stronger evidence. Postage is sometimes invoiced separately.
const MAX_ALONE_SHARE_IN_MINORITY: f64 = 0.12;
/// An ancillary item is ordered with this many different items, which have the next share of the shop's order lines.
const MIN_COMPANIONS: usize = 12;
const MIN_ACCOMPANIED_SHARE: f64 = 0.65;
/// If chance would put two items into fewer common orders than this, it means nothing that they have none.
const MIN_EXPECTED_PAIRS: f64 = 3.0;
/// An item accompanies another one if they have this share of the common orders that chance would give them.
const MIN_LIFT: f64 = 0.125;

/// A page that everybody passes is in this share of the visits with several items, also of those who have seen it
/// before.
const MIN_VISIT_SHARE: f64 = 0.25;
/// It is the last item of at most this share of the visits that it would end by chance.
const MAX_EXIT_LIFT: f64 = 0.4;

/// The fingerprints of the distinct items of an order, in any order.
type Order = Vec<u64>;

/// What the search needs to know about one customer.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SampledCustomer {
    /// Oldest first.
    pub(super) orders: Vec<Order>,
    /// The ordered items on which the customer also has positive events other than purchases.
    pub(super) viewed: BTreeSet<u64>,
    /// The customer's attributes, and the context of their newest purchase.
    pub(super) groups: BTreeSet<ContextFeature>,
    /// The visits with several items, oldest first. The items of each are in the order of their first events.
    pub(super) visits: Vec<Order>,
}

impl SampledCustomer {
    fn orders_with(&self, item: u64) -> impl Iterator<Item = &Order> {
        self.orders.iter().filter(move |order| order.contains(&item))
    }

    /// Iterates over the orders that follow the first one with `item`.
    fn orders_after(&self, item: u64) -> impl Iterator<Item = &Order> {
        self.orders.iter().skip_while(move |order| !order.contains(&item)).skip(1)
    }
}

/// Returns the fingerprint of each ancillary item with its share of all orders.
pub(super) fn find_ancillary_items(customers: &[SampledCustomer], anonymity_threshold: usize) -> BTreeMap<u64, f64> {
    let all_orders: Vec<&Order> = customers.iter().flat_map(|customer| &customer.orders).collect();
    let item_counts = count_items(&all_orders);
    let mut candidates: Vec<(u64, usize)> = item_counts.iter().map(|(item, count)| (*item, *count)).collect();
    candidates.retain(|(_, count)| share(*count, all_orders.len()) >= MIN_ORDER_SHARE);
    candidates.sort_unstable_by_key(|(item, count)| (Reverse(*count), *item));
    candidates.truncate(MAX_CANDIDATES);

    let mut found: BTreeMap<u64, f64> = BTreeMap::new();
    for (item, order_count) in candidates {
        let buyers: Vec<&SampledCustomer> =
            customers.iter().filter(|customer| customer.orders_with(item).next().is_some()).collect();
        let viewer_count = buyers.iter().filter(|buyer| buyer.viewed.contains(&item)).count();
        if buyers.len() < MIN_BUYERS.max(anonymity_threshold) || share(viewer_count, buyers.len()) > MAX_VIEWER_SHARE {
            continue;
        }

        // A product with nothing but its postage was ordered alone.
        let orders: Vec<&Order> = buyers.iter().flat_map(|buyer| buyer.orders_with(item)).collect();
        let alone = orders.iter().filter(|order| order.iter().all(|other| *other == item || found.contains_key(other)));
        let is_minority = 2 * buyers.len() < customers.len();
        let max_alone_share = if is_minority { MAX_ALONE_SHARE_IN_MINORITY } else { MAX_ALONE_SHARE };
        if share(alone.count(), order_count) > max_alone_share {
            continue;
        }

        let later_orders: Vec<&Order> = buyers.iter().flat_map(|buyer| buyer.orders_after(item)).collect();
        let is_outlier = stands_out(item, &all_orders, MIN_OUTLIER_SHARE)
            || stands_out(item, &later_orders, MIN_REORDER_SHARE)
            || stands_out_in_groups(item, customers, order_count, all_orders.len());
        let order_share = share(order_count, all_orders.len());
        if is_outlier && accompanies_most_items(item, &orders, order_share, &item_counts) {
            found.insert(item, order_share);
        }
    }
    if found.len() > MAX_OUTLIERS {
        // The customers of this shop have habits, so an item that some of them always order is nothing unusual.
        found.retain(|item, _| stands_out(*item, &all_orders, MIN_OUTLIER_SHARE));
    }
    found
}

/// Returns the fingerprint of each page that visitors only pass, such as a home page, with its share of all visits.
///
/// The story of the day is in many visits too, but its readers do not return to it. A favourite ends visits.
pub(super) fn find_passed_pages(visitors: &[SampledCustomer], anonymity_threshold: usize) -> BTreeMap<u64, f64> {
    let all_visits: Vec<&Order> = visitors.iter().flat_map(|visitor| &visitor.visits).collect();
    let item_counts = count_items(&all_visits);
    let mut found = BTreeMap::new();
    for (&item, &visit_count) in &item_counts {
        let visit_share = share(visit_count, all_visits.len());
        if visit_share < MIN_VISIT_SHARE {
            continue;
        }
        let mut viewer_count = 0;
        let mut later_visits: Vec<&Order> = Vec::new();
        for visitor in visitors {
            if let Some(first) = visitor.visits.iter().position(|visit| visit.contains(&item)) {
                viewer_count += 1;
                later_visits.extend(&visitor.visits[first + 1..]);
            }
        }
        let visits: Vec<&Order> = all_visits.iter().copied().filter(|visit| visit.contains(&item)).collect();
        let exits = visits.iter().filter(|visit| visit.last() == Some(&item)).count();
        let expected_exits: f64 = visits.iter().map(|visit| share(1, visit.len())).sum();
        let is_ordered = visitors.iter().any(|visitor| visitor.orders_with(item).next().is_some());
        if viewer_count >= MIN_BUYERS.max(anonymity_threshold)
            && !is_ordered
            && exits as f64 <= MAX_EXIT_LIFT * expected_exits
            && stands_out(item, &later_visits, MIN_VISIT_SHARE)
            && accompanies_most_items(item, &visits, visit_share, &item_counts)
        {
            found.insert(item, visit_share);
        }
    }
    found
}

fn share(count: usize, total: usize) -> f64 {
    count as f64 / total.max(1) as f64
}

fn count_items(orders: &[&Order]) -> HashMap<u64, usize> {
    let mut counts = HashMap::new();
    for item in orders.iter().copied().flatten() {
        *counts.entry(*item).or_default() += 1;
    }
    counts
}

fn count_orders_with(item: u64, orders: &[&Order]) -> usize {
    orders.iter().filter(|order| order.contains(&item)).count()
}

/// Returns true if `item` is in `min_share` of the orders, and among a few items that a gap separates from all others.
fn stands_out(item: u64, orders: &[&Order], min_share: f64) -> bool {
    let item_count = count_orders_with(item, orders);
    if orders.len() < MIN_ORDERS || share(item_count, orders.len()) < min_share {
        return false;
    }
    let mut counts: Vec<usize> = count_items(orders).into_values().collect();
    counts.sort_unstable_by_key(|count| Reverse(*count));
    counts.windows(2).take(MAX_OUTLIERS).any(|pair| item_count >= pair[0] && is_gap(pair[0], pair[1], orders.len()))
}

/// Returns true if an item in `higher` orders would have to be chosen 2.5 times as often as one in `lower` orders, with a
/// standard error of their difference to spare. Under Zipf's law, the best seller is chosen twice as often as the
/// second.
///
/// An item that is chosen at the rate `r` is missing from the share `exp(-r)` of the orders, so the powers of those
/// shares compare the rates.
fn is_gap(higher: usize, lower: usize, order_count: usize) -> bool {
    let without_higher = missing_share(higher, order_count, FRAC_1_SQRT_2);
    let without_lower = missing_share(lower, order_count, -FRAC_1_SQRT_2);
    without_higher.powi(2) <= without_lower.powi(5)
}

/// Estimates the share of the orders that lack an item, plus a number of standard errors.
fn missing_share(count: usize, order_count: usize, standard_errors: f64) -> f64 {
    let missing = 1.0 - share(count + 1, order_count + 2);
    missing + standard_errors * (missing * (1.0 - missing) / (order_count + 2) as f64).sqrt()
}

#[derive(Default)]
struct GroupCounts {
    customers: usize,
    orders: usize,
    orders_with_item: usize,
}

/// Returns true if `item` is confined to some groups, such as the customers of some countries, and stands out there.
fn stands_out_in_groups(item: u64, customers: &[SampledCustomer], item_count: usize, order_count: usize) -> bool {
    let mut groups: HashMap<ContextFeature, GroupCounts> = HashMap::new();
    for customer in customers.iter().filter(|customer| !customer.groups.is_empty()) {
        let orders_with_item = customer.orders_with(item).count();
        for group in &customer.groups {
            let counts = groups.entry(*group).or_default();
            counts.customers += 1;
            counts.orders += customer.orders.len();
            counts.orders_with_item += orders_with_item;
        }
    }
    // A group that has nothing to do with the item has about the share of the whole shop.
    let min_share = MIN_SINGLE_GROUP_SHARE.max(1.5 * share(item_count, order_count));
    groups.retain(|_, counts| {
        counts.customers >= MIN_GROUP_CUSTOMERS && share(counts.orders_with_item, counts.orders) >= min_share
    });

    let members = customers.iter().filter(|customer| customer.groups.iter().any(|group| groups.contains_key(group)));
    let orders: Vec<&Order> = members.flat_map(|member| &member.orders).collect();
    let is_confined =
        2 * orders.len() <= order_count && share(count_orders_with(item, &orders), item_count) >= MIN_CONFINED_SHARE;
    is_confined && stands_out(item, &orders, MIN_OUTLIER_SHARE)
}

/// Returns false for an accessory, such as a memory card, whose `orders` have only a part of what the shop sells.
fn accompanies_most_items(item: u64, orders: &[&Order], order_share: f64, item_counts: &HashMap<u64, usize>) -> bool {
    let pair_counts = count_items(orders);
    let mut examined_lines = 0;
    let mut accompanied_lines = 0;
    for (other, &count) in item_counts {
        let expected_pairs = count as f64 * order_share;
        if *other == item || expected_pairs < MIN_EXPECTED_PAIRS {
            continue;
        }
        examined_lines += count;
        if pair_counts.get(other).is_some_and(|pairs| *pairs as f64 >= MIN_LIFT * expected_pairs) {
            accompanied_lines += count;
        }
    }
    pair_counts.len() > MIN_COMPANIONS
        && (examined_lines == 0 || share(accompanied_lines, examined_lines) >= MIN_ACCOMPANIED_SHARE)
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTRA: u64 = 1_000;

    /// Returns 400 customers whose orders have two of 41 goods. `edit` gets each order with its customer's number.
    fn shop(orders_each: u64, edit: impl Fn(u64, &mut Order)) -> Vec<SampledCustomer> {
        let mut customers = Vec::new();
        for number in 0..400 {
            let mut customer = SampledCustomer::default();
            for week in 0..orders_each {
                let mut order = vec![(number + 7 * week) % 41, (number + 7 * week + 1) % 41];
                edit(number, &mut order);
                customer.orders.push(order);
            }
            customers.push(customer);
        }
        customers
    }

    fn found(customers: &[SampledCustomer]) -> Vec<u64> {
        find_ancillary_items(customers, 1).into_keys().collect()
    }

    #[test]
    fn a_fee_and_a_bag_are_found_and_a_best_seller_stays() {
        let customers = shop(1, |number, order| {
            order.push(EXTRA);
            order.extend((number % 5 < 3).then_some(EXTRA + 1));
            order.extend((number % 3 == 1).then_some(EXTRA + 2));
        });
        assert_eq!(found(&customers), [EXTRA, EXTRA + 1]);
    }

    #[test]
    fn postage_for_some_customers_is_found_by_their_later_orders_or_by_their_country() {
        let add_postage = |number: u64, order: &mut Order| order.extend((number < 40).then_some(EXTRA));
        assert_eq!(found(&shop(4, add_postage)), [EXTRA]);
        assert!(find_ancillary_items(&shop(4, add_postage), 41).is_empty(), "it has too few buyers to be named");

        let mut customers = shop(1, add_postage);
        assert!(found(&customers).is_empty());
        for (number, customer) in customers.iter_mut().enumerate() {
            customer.groups.insert((0, u32::from(number < 87)));
        }
        assert_eq!(found(&customers), [EXTRA]);
    }

    #[test]
    fn an_item_that_customers_view_or_order_alone_stays() {
        let mut viewing = shop(2, |_, order| order.push(EXTRA));
        for customer in &mut viewing[..200] {
            customer.viewed.insert(EXTRA);
        }
        assert!(found(&viewing).is_empty());

        let ordering_alone = shop(2, |number, order| {
            if number < 40 {
                order.clear();
            }
            order.push(EXTRA);
        });
        assert!(found(&ordering_alone).is_empty());
    }

    #[test]
    fn accessories_and_staples_stay() {
        let with_accessory = shop(1, |_, order| {
            if order[0] < 21 {
                order.push(EXTRA);
            }
        });
        assert!(found(&with_accessory).is_empty());
        assert!(found(&shop(8, |number, order| order.push(EXTRA + number % 10))).is_empty());
    }
}
