//! Searches for a linearization with the just-in-time algorithm (Lowe 2017, "Testing for linearizability", section 4;
//! after Wing and Gong 1993). The search is breadth first and deduplicates configurations.
//!
//! A configuration consists of the object's state and the set of pending calls that have already taken effect. Calls
//! are linearized as late as possible: when a call returns, each configuration in which it has not taken effect is
//! extended by every sequence of pending calls that ends with it.
//!
//! A call with an unknown outcome stays pending forever. Having used fewer such calls never rules out a linearization,
//! so a configuration is dropped if another one reaches the same state with a subset of them.

use super::objects::SequentialSpec;
use std::collections::{BTreeMap, BTreeSet};

/// A call on one object.
#[derive(Clone, Debug)]
pub(super) struct ObjectCall<A> {
    pub(super) id: u64,
    pub(super) called_us: u64,
    /// `None` if the outcome is unknown. The call may then take effect at any later time, or never.
    pub(super) returned_us: Option<u64>,
    pub(super) action: A,
}

/// The result of a linearizability search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinearizationResult {
    /// A valid linearization exists.
    Linearizable,
    /// No linearization exists. Contains the index of the first returning call that cannot be linearized.
    Violation(usize),
    /// The budget of steps ran out before the search finished.
    BudgetExhausted,
}

/// The pending calls that have taken effect: those that will return, and those with an unknown outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct LinearizedCalls {
    returning: BTreeSet<usize>,
    unknown: BTreeSet<usize>,
}

/// A set of configurations. For each state and set of returning calls, it holds the minimal sets of unknown calls.
struct SearchFrontier<S> {
    configurations: BTreeMap<(S, BTreeSet<usize>), Vec<BTreeSet<usize>>>,
}

impl<S: Clone + Ord> SearchFrontier<S> {
    fn new() -> SearchFrontier<S> {
        SearchFrontier { configurations: BTreeMap::new() }
    }

    /// Adds a configuration unless an existing one subsumes it, and returns whether it was added.
    fn add(&mut self, state: S, happened: LinearizedCalls) -> bool {
        let kept = self.configurations.entry((state, happened.returning)).or_default();
        if kept.iter().any(|one| one.is_subset(&happened.unknown)) {
            return false;
        }
        kept.retain(|one| !happened.unknown.is_subset(one));
        kept.push(happened.unknown);
        true
    }

    fn into_configurations(self) -> impl Iterator<Item = (S, LinearizedCalls)> {
        self.configurations.into_iter().flat_map(|((state, returning), unknowns)| {
            unknowns
                .into_iter()
                .map(move |unknown| (state.clone(), LinearizedCalls { returning: returning.clone(), unknown }))
        })
    }
}

/// Searches for an order of `entries` that respects real time and is valid for `object`. Each step decrements
/// `steps_left`.
pub(super) fn search<O: SequentialSpec>(
    object: &O,
    entries: &[ObjectCall<O::Action>],
    steps_left: &mut u64,
) -> LinearizationResult {
    // At equal times, calls sort before returns, because the operations may have overlapped.
    let calls = entries.iter().enumerate().map(|(place, entry)| (entry.called_us, false, place));
    let returns = entries.iter().enumerate().filter_map(|(place, entry)| Some((entry.returned_us?, true, place)));
    let mut moments: Vec<(u64, bool, usize)> = calls.chain(returns).collect();
    moments.sort_unstable();
    let mut frontier = SearchFrontier::new();
    frontier.add(object.initial_state(), LinearizedCalls::default());
    let mut open = PendingCalls::default();
    for (_, is_return, place) in moments {
        if !is_return {
            open.begin(place, entries);
            continue;
        }
        let mut next = SearchFrontier::new();
        let mut tried = SearchFrontier::new();
        for (state, mut happened) in frontier.into_configurations() {
            if happened.returning.remove(&place) {
                next.add(state, happened);
                continue;
            }
            if !extend(object, entries, &open, place, (state, happened), &mut tried, &mut next, steps_left) {
                return LinearizationResult::BudgetExhausted;
            }
        }
        open.returning.remove(&place);
        if next.configurations.is_empty() {
            return LinearizationResult::Violation(place);
        }
        frontier = next;
    }
    LinearizationResult::Linearizable
}

/// The calls that have started and have not returned.
#[derive(Default)]
struct PendingCalls {
    returning: BTreeSet<usize>,
    /// Calls with an unknown outcome, grouped by equal action. They are interchangeable, so each group is used in
    /// order.
    unknown: Vec<Vec<usize>>,
}

impl PendingCalls {
    fn begin<A: PartialEq>(&mut self, place: usize, entries: &[ObjectCall<A>]) {
        if entries[place].returned_us.is_some() {
            self.returning.insert(place);
            return;
        }
        let same = self.unknown.iter_mut().find(|same| entries[same[0]].action == entries[place].action);
        match same {
            Some(same) => same.push(place),
            None => self.unknown.push(vec![place]),
        }
    }

    /// Returns the calls that may take effect next.
    fn choices(&self, happened: &LinearizedCalls) -> Vec<usize> {
        let returning = self.returning.difference(&happened.returning).copied();
        let first_unused = |same: &Vec<usize>| same.iter().find(|place| !happened.unknown.contains(place)).copied();
        returning.chain(self.unknown.iter().filter_map(first_unused)).collect()
    }
}

/// Adds to `next` every configuration reachable from `from` by a sequence of pending calls that ends with the returning
/// call. Returns false if the budget of steps runs out.
fn extend<O: SequentialSpec>(
    object: &O,
    entries: &[ObjectCall<O::Action>],
    open: &PendingCalls,
    place: usize,
    from: (O::State, LinearizedCalls),
    tried: &mut SearchFrontier<O::State>,
    next: &mut SearchFrontier<O::State>,
    steps_left: &mut u64,
) -> bool {
    let mut stack = vec![from];
    while let Some((state, happened)) = stack.pop() {
        for choice in open.choices(&happened) {
            if *steps_left == 0 {
                return false;
            }
            *steps_left -= 1;
            let Some(after) = object.step(&state, &entries[choice].action) else { continue };
            let mut happened = happened.clone();
            if choice == place {
                next.add(after, happened);
                continue;
            }
            if entries[choice].returned_us.is_some() {
                happened.returning.insert(choice);
            } else if after == state {
                continue; // an unknown call that changes nothing helps nobody
            } else {
                happened.unknown.insert(choice);
            }
            if tried.add(after.clone(), happened.clone()) {
                stack.push((after, happened));
            }
        }
    }
    true
}
