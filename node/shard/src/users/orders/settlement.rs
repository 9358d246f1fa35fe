//! Decides which events count in an order that has come in several ways.
//!
//! A *copy* is what one source says about one item of one order. Copies are compared as a whole, because one source may
//! have a line for each unit where another has a quantity. The result does not depend on the order of arrival.

use super::facts::{OrderFacts, latest_order_time_ms};
use docent_placement::hash::fingerprint;
use docent_types::DAY_MS;
use docent_types::line_marks::{LineMarks, Standing};
use docent_types::order_line::{OrderSource, UNKNOWN_PRODUCT_ID};
use std::collections::BTreeMap;

/// The most lines or refunds with which one is compared, which keeps one user from causing quadratic work.
const MAX_COMPARISONS: usize = 1_000;
/// Amounts that differ by less are equal.
const AMOUNT_TOLERANCE: f64 = 0.005;
/// A cancellation itself changes its order in the shop's records, so only a later change can be a reinstatement.
const MIN_REINSTATEMENT_DELAY_MS: i64 = 60_000;

/// Returns true if the events with one number are of several sources, or a reading has replaced one of them.
pub fn needs_settlement<'e>(events: impl IntoIterator<Item = &'e OrderFacts>) -> bool {
    let mut first = None;
    events.into_iter().any(|event| event.marks.is_replaced || *first.get_or_insert(event.reporter) != event.reporter)
}

/// Returns the standing of each of the events with one number.
///
/// `product_of` returns a number that the variants of a product share. Without it, the second result is false if one
/// source may name a variant where another names its product.
pub fn settle(events: &[OrderFacts], product_of: Option<&dyn Fn(usize) -> u64>) -> (Vec<Standing>, bool) {
    let standings = vec![Standing::Copy; events.len()];
    let ordered_ms = latest_order_time_ms(events);
    let mut settlement = Settlement { events, product_of, ordered_ms, items: Vec::new(), standings };
    let is_certain = settlement.match_lines();
    let mut loose_refunds = settlement.assign_refunds();
    for copies in std::mem::take(&mut settlement.items) {
        loose_refunds.extend(settlement.count_one_copy(&copies));
    }
    settlement.count_loose_refunds(loose_refunds);
    (settlement.standings, is_certain)
}

/// Returns what the shop has kept of an order, and the number of its purchases, by the standings in the marks.
pub(super) fn net_revenue(events: &[OrderFacts]) -> (f64, usize) {
    let mut balances: BTreeMap<u64, (f64, usize)> = BTreeMap::new();
    let counted = || events.iter().filter(|event| !event.marks.is_void() && event.reporter.step == 0);
    let amount = |event: &OrderFacts| event.marks.amount(event.amount).map(f64::from);
    for purchase in counted().filter(|event| event.is_purchase) {
        let (paid, count) = balances.entry(purchase.item).or_default();
        *paid += amount(purchase).unwrap_or(0.0);
        *count += 1;
    }
    let deduct = |balance: &mut (f64, usize), refund: &OrderFacts| {
        let rest = amount(refund).map_or(0.0, |amount| balance.0 - amount);
        *balance = if rest < AMOUNT_TOLERANCE { (0.0, 0) } else { (rest, balance.1) };
    };
    let refunds = || counted().filter(|event| !event.is_line);
    for refund in refunds().filter(|refund| !refund.marks.is_for_order) {
        deduct(balances.entry(refund.item).or_default(), refund);
    }
    let mut total = balances.into_values().fold((0.0, 0), |sum, (paid, count)| (sum.0 + paid, sum.1 + count));
    refunds().filter(|refund| refund.marks.is_for_order).for_each(|refund| deduct(&mut total, refund));
    total
}

/// The indexes of the events of a copy. It has at least one line.
struct ItemCopy {
    lines: Vec<usize>,
    refunds: Vec<usize>,
}

/// What two copies have in common, from the most certain to the least.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Likeness {
    Item,
    Product,
    /// It is all that a line has left whose product was deleted.
    Price,
}

struct Settlement<'a> {
    events: &'a [OrderFacts],
    product_of: Option<&'a dyn Fn(usize) -> u64>,
    /// See [`latest_order_time_ms`].
    ordered_ms: i64,
    /// The copies of each ordered item, the most reliable first.
    items: Vec<Vec<ItemCopy>>,
    standings: Vec<Standing>,
}

impl<'a> Settlement<'a> {
    fn first_line(&self, copy: &ItemCopy) -> &'a OrderFacts {
        &self.events[copy.lines[0]]
    }

    fn amount(&self, index: usize) -> Option<f64> {
        self.events[index].amount.map(f64::from)
    }

    fn purchases<'c>(&self, copy: &'c ItemCopy) -> impl Iterator<Item = usize> + use<'a, 'c> {
        let events = self.events;
        copy.lines.iter().copied().filter(move |&line| events[line].is_purchase)
    }

    fn paid(&self, copy: &ItemCopy) -> f64 {
        self.purchases(copy).filter_map(|line| self.amount(line)).sum()
    }

    fn product_key(&self, index: usize) -> u64 {
        self.product_of.map_or(self.events[index].item, |product_of| product_of(index))
    }

    /// Groups the lines into copies, and those into items. Returns false if that needs the products.
    fn match_lines(&mut self) -> bool {
        let events = self.events;
        let is_line = |&index: &usize| events[index].is_line && !self.is_outdated(&events[index]);
        let mut lines = Vec::from_iter((0..events.len()).filter(is_line));
        lines.sort_by_key(|&index| {
            (events[index].reporter, events[index].item, events[index].store, events[index].time_ms)
        });
        let unknown_product = fingerprint(UNKNOWN_PRODUCT_ID);
        let is_one_copy =
            |a: &OrderFacts, b: &OrderFacts| a.item == b.item && a.item != unknown_product && a.may_be_one_order(b);

        let mut is_certain = true;
        for of_reporter in lines.chunk_by(|&a, &b| events[a].reporter == events[b].reporter) {
            let copies = of_reporter.chunk_by(|&a, &b| is_one_copy(&events[a], &events[b]));
            let mut unmatched =
                Vec::from_iter(copies.map(|lines| ItemCopy { lines: lines.to_vec(), refunds: Vec::new() }));
            for likeness in [Likeness::Item, Likeness::Product, Likeness::Price] {
                unmatched = self.add_to_items(unmatched, likeness);
            }
            let mut pairs = unmatched.iter().flat_map(|copy| self.items.iter().map(move |item| (item, copy)));
            is_certain &= self.product_of.is_some()
                || (unmatched.len() * self.items.len() <= MAX_COMPARISONS
                    && !pairs.any(|(item, copy)| self.may_repeat(item, copy, Likeness::Product)));
            self.items.extend(unmatched.into_iter().map(|copy| vec![copy]));
        }
        is_certain
    }

    /// Adds the copies of one source to the items that they repeat, and returns the others.
    fn add_to_items(&mut self, copies: Vec<ItemCopy>, likeness: Likeness) -> Vec<ItemCopy> {
        let key = |this: &Self, copy: &ItemCopy| match likeness {
            Likeness::Item => this.first_line(copy).item,
            Likeness::Product => this.product_key(copy.lines[0]),
            Likeness::Price => {
                (100.0 * copy.lines.iter().filter_map(|&line| this.amount(line)).sum::<f64>()).round() as u64
            }
        };
        let mut positions_by_key: BTreeMap<u64, Vec<usize>> = BTreeMap::new();
        for (position, item) in self.items.iter().enumerate() {
            positions_by_key.entry(key(self, &item[0])).or_default().push(position);
        }
        let mut unmatched = Vec::new();
        for copy in copies {
            let candidates = positions_by_key.get(&key(self, &copy)).into_iter().flatten().take(MAX_COMPARISONS);
            let matches = candidates.filter(|&&position| self.may_repeat(&self.items[position], &copy, likeness));
            let time_ms = self.first_line(&copy).time_ms;
            match matches.min_by_key(|&&position| self.first_line(&self.items[position][0]).time_ms.abs_diff(time_ms)) {
                Some(&position) => self.items[position].push(copy),
                None => unmatched.push(copy),
            }
        }
        unmatched
    }

    fn may_repeat(&self, item: &[ItemCopy], copy: &ItemCopy, likeness: Likeness) -> bool {
        let (own, other) = (self.first_line(&item[0]), self.first_line(copy));
        let is_comparable = match likeness {
            Likeness::Item => true,
            // Two sizes in the shop's own records are two lines.
            Likeness::Product if own.reporter.feed.is_some() => !other.is_table(),
            Likeness::Product => own.import.is_none() || own.import != other.import,
            Likeness::Price => own.lacks_product_id || other.lacks_product_id,
        };
        let is_new = item.iter().all(|known| self.first_line(known).reporter != other.reporter);
        is_comparable && is_new && own.may_be_one_order(other)
    }

    /// Gives each refund to its source's own copy of the item. Returns those that have none.
    fn assign_refunds(&mut self) -> Vec<usize> {
        let events = self.events;
        let mut places: BTreeMap<_, Vec<(usize, usize)>> = BTreeMap::new();
        for (position, item) in self.items.iter().enumerate() {
            for (rank, copy) in item.iter().enumerate() {
                let line = self.first_line(copy);
                places.entry((line.reporter.source, line.item)).or_default().push((position, rank));
            }
        }
        let mut loose = Vec::new();
        for (index, refund) in events.iter().enumerate() {
            if refund.is_line || self.is_outdated(refund) {
                continue;
            }
            let own = places.get(&(refund.reporter.source, refund.item)).into_iter().flatten().take(MAX_COMPARISONS);
            let of_order =
                own.filter(|&&(position, rank)| self.first_line(&self.items[position][rank]).may_be_one_order(refund));
            // What a page claims must not decide which copy counts.
            let is_loose = refund.marks.is_for_order || refund.reporter.source == OrderSource::Browser;
            match of_order.max_by_key(|(position, rank)| (*position, std::cmp::Reverse(*rank))).filter(|_| !is_loose) {
                Some(&(position, rank)) => self.items[position][rank].refunds.push(index),
                None => loose.push(index),
            }
        }
        loose
    }

    /// Returns true for a reported cancellation of a line that the shop's records have had as a sale since.
    fn is_outdated(&self, refund: &OrderFacts) -> bool {
        if refund.marks.is_replaced && !refund.is_purchase {
            return true;
        }
        let earliest_ms = refund.changed_ms.unwrap_or(refund.time_ms).saturating_add(MIN_REINSTATEMENT_DELAY_MS);
        let is_later_sale = |line: &OrderFacts| {
            (line.is_purchase && line.reporter.feed.is_some() && line.changed_ms > Some(earliest_ms))
                && (refund.marks.is_for_order || line.item == refund.item)
                && line.may_be_one_order(refund)
        };
        refund.is_cancellation && !refund.is_table() && self.events.iter().take(MAX_COMPARISONS).any(is_later_sale)
    }

    /// Returns true for a report of an item that a whole reading of the shop's records has not had since.
    fn is_withdrawn(&self, copy: &ItemCopy) -> bool {
        let is_later_whole = |line: &OrderFacts, report: &OrderFacts| {
            line.is_table() && line.marks.whole_ms >= Some(report.time_ms) && line.may_be_one_order(report)
        };
        copy.lines.iter().map(|&line| &self.events[line]).all(|report| {
            let mut lines = self.events.iter().take(MAX_COMPARISONS);
            report.marks.is_replaced || (!report.is_table() && lines.any(|line| is_later_whole(line, report)))
        })
    }

    /// Returns what a copy has left, if it knows of a refund. It is negative if nothing is kept, not even for free.
    fn balance_after_refunds(&self, copy: &ItemCopy, known_price: f64) -> Option<f64> {
        let is_reversal = |&line: &usize| !self.events[line].is_purchase;
        if copy.refunds.is_empty() && !copy.lines.iter().any(is_reversal) {
            return None;
        }
        let is_priced = self.purchases(copy).all(|line| self.amount(line).is_some());
        let paid = if is_priced { self.paid(copy) } else { known_price };
        let refunded: Option<f64> = copy.refunds.iter().map(|&refund| self.amount(refund)).sum();
        Some(refunded.map(|refunded| paid - refunded).filter(|rest| *rest >= AMOUNT_TOLERANCE).unwrap_or(-1.0))
    }

    /// Lets the most reliable copy count, or else the one that refunds have left the least of. Several copies may know
    /// of the same refund, so nothing is added up. Returns the refunds of the others that it certainly does not know.
    fn count_one_copy(&mut self, copies: &[ItemCopy]) -> Vec<usize> {
        let Some(best) = copies.iter().find(|copy| !self.is_withdrawn(copy)) else { return Vec::new() };
        let known_price = copies.iter().map(|copy| self.paid(copy)).find(|paid| *paid > 0.0).unwrap_or(0.0);
        let mut counted = best;
        let mut least = self.balance_after_refunds(best, known_price).unwrap_or(known_price);
        for copy in copies.iter().filter(|copy| self.first_line(copy).reporter.source != OrderSource::Browser) {
            if let Some(balance) = self.balance_after_refunds(copy, known_price)
                && balance < least - AMOUNT_TOLERANCE
            {
                (counted, least) = (copy, balance);
            }
        }

        for &index in counted.lines.iter().chain(&counted.refunds) {
            self.standings[index] = Standing::Counts;
        }
        let mut missing_price = (self.paid(counted) == 0.0 && known_price > 0.0).then_some(known_price as f32);
        let others = || copies.iter().filter(|copy| !std::ptr::eq(*copy, counted));
        for (place, line) in self.purchases(counted).enumerate() {
            let own = &self.events[line];
            let amount = own.amount.or_else(|| missing_price.take());
            // The amount stays, but readers see it at the event that knows the most about its click.
            let rivals = Vec::from_iter(others().filter_map(|copy| self.purchases(copy).nth(place)));
            let credited = rivals.into_iter().fold(line, |best, rival| {
                if knows_click_better(&self.events[rival], &self.events[best]) { rival } else { best }
            });
            self.standings[line] = Standing::Copy;
            self.standings[credited] = match amount {
                Some(amount) if Some(amount) != self.events[credited].amount => Standing::CountsAs(amount.to_bits()),
                _ => Standing::Counts,
            };
        }

        // A copy without any refund may have the amount that is left after them.
        let known = counted.lines.iter().chain(&counted.refunds).map(|&index| &self.events[index]);
        let known = Vec::from_iter(known.filter(|event| !event.is_purchase).take(MAX_COMPARISONS));
        let is_unknown = |&index: &usize| {
            !known.is_empty()
                && !known.iter().any(|known| known.may_be_one_refund(&self.events[index], self.ordered_ms))
        };
        others().flat_map(|copy| copy.refunds.iter().copied()).filter(is_unknown).collect()
    }

    /// Lets the refunds without a copy of their own count, as far as another source has not reported them.
    fn count_loose_refunds(&mut self, mut loose: Vec<usize>) {
        let events = self.events;
        loose.sort_by_key(|&index| (events[index].marks.is_for_order, events[index].reporter, events[index].time_ms));
        for of_source in loose.chunk_by(|&a, &b| events[a].reporter.source == events[b].reporter.source) {
            let source = events[of_source[0]].reporter.source;
            let is_known = |index: &usize| self.standings[*index] != Standing::Copy && !events[*index].is_purchase;
            let known = (0..events.len()).filter(is_known).filter(|&index| events[index].reporter.source != source);
            // Each has its product, and the part of its amount that no refund of this source has repeated yet.
            let mut known = Vec::from_iter(known.take(MAX_COMPARISONS).map(|index| {
                let settled = LineMarks { standing: Some(self.standings[index]), ..LineMarks::default() };
                let amount = settled.amount(events[index].amount).map_or(0.0, f64::from);
                (&events[index], (!events[index].is_line).then(|| self.product_key(index)), amount)
            }));
            // A typed reading may state the sum of several refunds. Loose events state each one.
            let has_sums = known.iter().any(|(other, ..)| other.marks.feed.is_some())
                || of_source.iter().any(|&index| events[index].marks.feed.is_some());
            for &index in of_source {
                let refund = &events[index];
                let product = (!refund.marks.is_for_order).then(|| self.product_key(index));
                let amount = self.amount(index).unwrap_or(0.0);
                let mut rest = amount;
                for (other, other_product, unrepeated) in &mut known {
                    let is_comparable =
                        product.is_none() || (product == *other_product && (has_sums || other.amount == refund.amount));
                    if is_comparable && refund.may_be_one_refund(other, self.ordered_ms) {
                        let repeated = rest.min(*unrepeated);
                        *unrepeated -= repeated;
                        rest -= repeated;
                    }
                }
                self.standings[index] = if rest >= amount {
                    Standing::Counts
                } else if rest < 2.0 * AMOUNT_TOLERANCE {
                    Standing::Copy
                } else {
                    Standing::CountsAs((rest as f32).to_bits())
                };
            }
        }
    }
}

fn knows_click_better(other: &OrderFacts, own: &OrderFacts) -> bool {
    if other.reporter.source == OrderSource::Browser || own.names_list {
        return false;
    }
    // A time that a table has cut to the day or to the second may precede its click.
    let is_slightly_later = (1..DAY_MS).contains(&other.time_ms.saturating_sub(own.time_ms));
    let has_exact_time = own.is_table() && !other.is_table() && is_slightly_later;
    other.names_list || has_exact_time || (own.lacks_product_id && !other.lacks_product_id)
}
