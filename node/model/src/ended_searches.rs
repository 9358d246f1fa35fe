//! Finds the kinds of items for which a purchase ends the search, such as mattresses but not coffee.
//!
//! A *kind* is a content term whose buyers compare several items. If their later visits have it less often than any
//! visit does, they are done with it. That takes only counts, so it works in a shop that is too small to fit a ranker.
//! How often buyers return to a kind is estimated from all kinds, and is the prior for each (empirical Bayes).

use crate::arithmetic::{exp, ln};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// A term is a kind if this share of its buyers had looked at another item with it.
const MIN_SEARCHER_SHARE: f64 = 0.3;
/// A kind is not judged unless this many of its buyers have come back for anything.
const MIN_RETURNING_BUYERS: u32 = 3;
/// How often a buyer's later visit may have the kind, relative to any visit. The first stands for an ended search.
const LIFTS: [f64; 4] = [0.25, 1.5, 6.0, 24.0];
/// No lift makes it certain that a visit has a kind.
const MAX_CHANCE: f64 = 0.9;
/// The prior counts these further kinds with each lift, so that a search goes on unless the data says otherwise.
const PRIOR_KINDS: ByLift = [0.0, 1.0, 0.5, 0.5];
const PRIOR_ITERATIONS: usize = 200;
/// A kind begins to count at the first of these probabilities that its search ends, and counts fully at the second.
const PROBABILITIES: [f64; 2] = [0.75, 0.9];
const MAX_KINDS: usize = 256;

/// One value for each of the [`LIFTS`].
type ByLift = [f64; LIFTS.len()];

/// A positive event of a buyer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct BuyerLike {
    /// The fingerprint of the item's id.
    pub item: u64,
    pub is_purchase: bool,
}

/// One buyer's visits, oldest first.
pub type BuyerVisits = Vec<Vec<BuyerLike>>;

/// The hashes of each item's terms, by the item's fingerprint.
pub type TermsByItem = BTreeMap<u64, Vec<u64>>;

/// A kind of item that its buyers do not look for again. Models store this layout.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct OneTimePurchaseKind {
    /// The hash of the term.
    pub term: u64,
    /// Above 0 and at most 1.
    pub certainty: f32,
    /// The ascending fingerprints of the trained items that have the term.
    pub items: Vec<u64>,
}

impl OneTimePurchaseKind {
    /// Returns true if the certainty is within its range and the items are in order.
    pub fn is_valid(&self) -> bool {
        (0.0..=1.0).contains(&self.certainty) && self.items.is_sorted()
    }
}

#[derive(Clone, Copy, Default)]
struct TermCounts {
    /// The visits of all buyers that have the term.
    visits: u32,
    buyers: u32,
    /// The buyers who had looked at an item with the term that they did not buy.
    searchers: u32,
    returning_buyers: u32,
    /// The buyers' visits after the purchase, up to the first that has the term again, and the number of those first.
    later_visits: u32,
    later_visits_with_term: u32,
}

#[derive(Default)]
struct VisitCounts {
    visits: u32,
    by_term: HashMap<u64, TermCounts>,
}

impl VisitCounts {
    fn add_buyer(&mut self, visits: &BuyerVisits, item_terms: &TermsByItem) {
        let terms_of = |like: &BuyerLike| item_terms.get(&like.item).into_iter().flatten().copied();
        let ever_bought: BTreeSet<u64> =
            visits.iter().flatten().filter(|like| like.is_purchase).map(|like| like.item).collect();
        let mut owned_items = BTreeSet::new();
        let mut compared_terms = BTreeSet::new();
        let mut bought_terms = BTreeSet::new();
        // The bought terms that no later visit has had yet, each with whether there has been a later visit at all.
        let mut awaited_terms: Vec<(u64, bool)> = Vec::new();
        for visit in visits {
            // Looking at what one owns is no search, but buying it again shows that the need returns.
            let wanted = visit.iter().filter(|like| like.is_purchase || !owned_items.contains(&like.item));
            let terms: BTreeSet<u64> = wanted.flat_map(terms_of).collect();
            if terms.is_empty() {
                continue;
            }
            self.visits += 1;
            for term in &terms {
                self.by_term.entry(*term).or_default().visits += 1;
            }
            for (term, has_returned) in &mut awaited_terms {
                let counts = self.by_term.entry(*term).or_default();
                counts.returning_buyers += u32::from(!*has_returned);
                counts.later_visits += 1;
                counts.later_visits_with_term += u32::from(terms.contains(term));
                *has_returned = true;
            }
            awaited_terms.retain(|(term, _)| !terms.contains(term));

            compared_terms.extend(visit.iter().filter(|like| !ever_bought.contains(&like.item)).flat_map(terms_of));
            for purchase in visit.iter().filter(|like| like.is_purchase) {
                owned_items.insert(purchase.item);
                for term in terms_of(purchase) {
                    if bought_terms.insert(term) {
                        let counts = self.by_term.entry(term).or_default();
                        counts.buyers += 1;
                        counts.searchers += u32::from(compared_terms.contains(&term));
                        awaited_terms.push((term, false));
                    }
                }
            }
        }
    }

    /// Returns each kind, with the likelihoods of its later visits.
    fn likelihoods(&self, min_users: u32) -> BTreeMap<u64, ByLift> {
        let mut likelihoods = BTreeMap::new();
        for (term, counts) in &self.by_term {
            let is_kind = f64::from(counts.searchers) >= MIN_SEARCHER_SHARE * f64::from(counts.buyers);
            if is_kind && counts.returning_buyers >= MIN_RETURNING_BUYERS.max(min_users) {
                likelihoods.insert(*term, counts.likelihoods(self.visits));
            }
        }
        likelihoods
    }
}

impl TermCounts {
    /// Returns the binomial likelihoods of the later visits, relative to the largest.
    fn likelihoods(&self, all_visits: u32) -> ByLift {
        let share = f64::from(self.visits) / f64::from(all_visits);
        let hits = f64::from(self.later_visits_with_term);
        let misses = f64::from(self.later_visits) - hits;
        let chances = LIFTS.map(|lift| (lift * share).min(MAX_CHANCE));
        let logarithms = chances.map(|chance| hits * ln(chance) + misses * ln(1.0 - chance));
        let largest = logarithms.into_iter().fold(f64::MIN, f64::max);
        logarithms.map(|logarithm| exp((logarithm - largest).max(-30.0)))
    }
}

fn posterior(prior: ByLift, likelihoods: ByLift) -> ByLift {
    let joint: ByLift = std::array::from_fn(|index| prior[index] * likelihoods[index]);
    let total: f64 = joint.iter().sum();
    joint.map(|weight| weight / total)
}

/// Estimates how many kinds have each lift, by expectation maximization.
fn fit_prior(likelihoods: &BTreeMap<u64, ByLift>) -> ByLift {
    let mut prior = [1.0; LIFTS.len()];
    for _ in 0..PRIOR_ITERATIONS {
        let mut kind_counts = PRIOR_KINDS;
        for of_kind in likelihoods.values() {
            for (count, probability) in kind_counts.iter_mut().zip(posterior(prior, *of_kind)) {
                *count += probability;
            }
        }
        prior = kind_counts;
    }
    prior
}

/// Returns the categories, tags and words of items that buyers stop looking at after a purchase, most certain first.
/// Each is based on at least `min_users` buyers.
pub fn find_one_time_kinds(
    buyers: &[BuyerVisits],
    item_terms: &TermsByItem,
    min_users: u32,
) -> Vec<OneTimePurchaseKind> {
    let mut counts = VisitCounts::default();
    for visits in buyers {
        counts.add_buyer(visits, item_terms);
    }
    let likelihoods = counts.likelihoods(min_users);
    let prior = fit_prior(&likelihoods);

    let [from, to] = PROBABILITIES;
    let mut probabilities =
        Vec::from_iter(likelihoods.into_iter().map(|(term, of_kind)| (term, posterior(prior, of_kind)[0])));
    probabilities.retain(|(_, probability)| *probability > from);
    probabilities.sort_by(|a, b| b.1.total_cmp(&a.1));
    let mut kinds = Vec::new();
    for (term, probability) in probabilities.into_iter().take(MAX_KINDS) {
        let items = item_terms.iter().filter(|(_, terms)| terms.contains(&term)).map(|(item, _)| *item).collect();
        kinds.push(OneTimePurchaseKind {
            term,
            certainty: ((probability - from) / (to - from)).min(1.0) as f32,
            items,
        });
    }
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    const ACCESSORIES: u64 = 99;

    /// Returns a visit that views some items of a kind, and buys the first. An item's kind is its number divided by 10.
    fn visit(kind: u64, item_count: u64) -> Vec<BuyerLike> {
        let views = (0..item_count).map(|number| BuyerLike { item: 10 * kind + number, is_purchase: false });
        views.chain([BuyerLike { item: 10 * kind, is_purchase: true }]).collect()
    }

    /// Returns the ended kinds if `buyers_per_kind` buy each of `kind_count` kinds, with the visits of `shop`.
    fn ended(kind_count: u64, buyers_per_kind: u64, shop: fn(u64) -> BuyerVisits) -> Vec<u64> {
        let item_terms = (0..1_000).map(|item| (item, vec![item / 10])).collect();
        let buyers = Vec::from_iter((0..kind_count * buyers_per_kind).map(|buyer| shop(buyer % kind_count)));
        let kinds = find_one_time_kinds(&buyers, &item_terms, 1);
        assert!(kinds.iter().all(|kind| kind.is_valid() && kind.items.len() == 10));
        kinds.into_iter().map(|kind| kind.term).collect()
    }

    #[test]
    fn a_search_ends_only_for_the_kinds_that_buyers_neither_look_at_nor_buy_again() {
        let shop = |kind| match kind {
            0 => vec![visit(kind, 3), visit(ACCESSORIES, 1)],
            1 => vec![visit(kind, 3), visit(kind, 3)],
            2 => vec![visit(kind, 3), visit(kind, 0)],
            _ => vec![visit(kind, 3)],
        };
        assert_eq!(ended(4, 40, shop), [0]);
    }

    #[test]
    fn many_kinds_together_show_what_one_has_too_few_buyers_for() {
        let shop = |kind| vec![visit(kind, 3), visit(ACCESSORIES, 1)];
        assert_eq!(ended(50, 40, shop).len(), 50);
        let one_among_repeated = |kind| vec![visit(kind, 3), visit(if kind == 0 { ACCESSORIES } else { kind }, 1)];
        assert!(ended(50, 40, one_among_repeated).is_empty());
    }

    #[test]
    fn kinds_that_are_bought_again_do_not_hide_those_that_are_not() {
        let shop = |kind| vec![visit(kind, 3), visit(if kind < 10 { ACCESSORIES } else { kind }, 1)];
        assert_eq!(ended(20, 40, shop), Vec::from_iter(0..10));
    }

    #[test]
    fn a_term_that_nobody_compared_is_no_kind() {
        assert!(ended(4, 40, |kind| vec![visit(kind, 1), visit(ACCESSORIES, 1)]).is_empty());
    }
}
