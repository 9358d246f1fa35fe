//! Searches for a linearization with the just-in-time algorithm (Lowe 2017, "Testing for linearizability", section 4;
//! after Wing and Gong 1993). The search is breadth first and deduplicates configurations.
//!
//! A configuration consists of the object's state and the set of pending calls that have already taken effect. Calls
//! are linearized as late as possible: when a call returns, each configuration in which it has not taken effect is
//! extended by every sequence of pending calls that ends with it.
//!
//! A call with an unknown outcome stays pending forever. Having used fewer such calls never rules out a linearization,
//! so a configuration is dropped if another one reaches the same state with a subset of them.

use std::collections::{BTreeMap, BTreeSet};

/// The behaviour of an object when its operations run one at a time.
pub(super) trait SequentialSpec {
    type State: Clone + Ord;
    type Action: PartialEq;
    fn initial_state(&self) -> Self::State;
    /// Returns the state after `action`, or `None` if the action's result is impossible in `state`.
    fn step(&self, state: &Self::State, action: &Self::Action) -> Option<Self::State>;
    /// Returns true if the action never changes the state.
    fn is_read(&self, action: &Self::Action) -> bool;
}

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

/// The configurations that the search has reached. For each object state and set of linearized calls that return, it
/// holds the minimal sets of linearized calls with an unknown outcome.
struct SearchFrontier<S> {
    configurations: BTreeMap<(S, BTreeSet<usize>), Vec<BTreeSet<usize>>>,
}

impl<S: Clone + Ord> SearchFrontier<S> {
    fn new() -> SearchFrontier<S> {
        SearchFrontier { configurations: BTreeMap::new() }
    }

    /// Adds a configuration unless an existing one subsumes it, and returns whether it was added.
    fn add(&mut self, state: S, linearized: LinearizedCalls) -> bool {
        let minimal_sets = self.configurations.entry((state, linearized.returning)).or_default();
        if minimal_sets.iter().any(|existing| existing.is_subset(&linearized.unknown)) {
            return false;
        }
        minimal_sets.retain(|existing| !linearized.unknown.is_subset(existing));
        minimal_sets.push(linearized.unknown);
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
    let calls = entries.iter().enumerate().map(|(call_index, entry)| (entry.called_us, false, call_index));
    let returns =
        entries.iter().enumerate().filter_map(|(call_index, entry)| Some((entry.returned_us?, true, call_index)));
    let mut timeline: Vec<(u64, bool, usize)> = calls.chain(returns).collect();
    timeline.sort_unstable();
    let mut frontier = SearchFrontier::new();
    frontier.add(object.initial_state(), LinearizedCalls::default());
    let mut pending = PendingCalls::default();
    for (_, is_return, call_index) in timeline {
        if !is_return {
            pending.begin(call_index, entries);
            continue;
        }
        let mut next = SearchFrontier::new();
        let mut visited = SearchFrontier::new();
        for (state, mut linearized) in frontier.into_configurations() {
            if linearized.returning.remove(&call_index) {
                next.add(state, linearized);
                continue;
            }
            if !extend(object, entries, &pending, call_index, (state, linearized), &mut visited, &mut next, steps_left)
            {
                return LinearizationResult::BudgetExhausted;
            }
        }
        pending.returning.remove(&call_index);
        if next.configurations.is_empty() {
            return LinearizationResult::Violation(call_index);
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
    fn begin<A: PartialEq>(&mut self, call_index: usize, entries: &[ObjectCall<A>]) {
        if entries[call_index].returned_us.is_some() {
            self.returning.insert(call_index);
            return;
        }
        let equal_calls =
            self.unknown.iter_mut().find(|equal_calls| entries[equal_calls[0]].action == entries[call_index].action);
        match equal_calls {
            Some(equal_calls) => equal_calls.push(call_index),
            None => self.unknown.push(vec![call_index]),
        }
    }

    /// Returns the calls to try next. If any linearization continues from here, one continues with one of these.
    ///
    /// Calls pile up while a shard has no leader, and trying all of them would visit each of their subsets.
    fn choices<O: SequentialSpec>(
        &self,
        object: &O,
        entries: &[ObjectCall<O::Action>],
        state: &O::State,
        linearized: &LinearizedCalls,
    ) -> Vec<usize> {
        let mut by_return: Vec<usize> = self.returning.difference(&linearized.returning).copied().collect();
        by_return.sort_by_key(|call_index| entries[*call_index].returned_us);
        let mut returning: Vec<usize> = Vec::new();
        for call_index in by_return {
            let action = &entries[call_index].action;
            // A read changes nothing, so there is no reason to postpone one that is valid now.
            if object.is_read(action) && object.step(state, action).is_some() {
                return vec![call_index];
            }
            // Pending calls with equal actions can swap places, so the one that returns first goes first.
            if returning.iter().all(|earlier| entries[*earlier].action != *action) {
                returning.push(call_index);
            }
        }
        let first_unused = |equal_calls: &Vec<usize>| {
            equal_calls.iter().find(|call_index| !linearized.unknown.contains(call_index)).copied()
        };
        returning.into_iter().chain(self.unknown.iter().filter_map(first_unused)).collect()
    }
}

/// Adds to `next` every configuration reachable from `from` by a sequence of pending calls that ends with the returning
/// call. Returns false if the budget of steps runs out.
fn extend<O: SequentialSpec>(
    object: &O,
    entries: &[ObjectCall<O::Action>],
    pending: &PendingCalls,
    call_index: usize,
    from: (O::State, LinearizedCalls),
    visited: &mut SearchFrontier<O::State>,
    next: &mut SearchFrontier<O::State>,
    steps_left: &mut u64,
) -> bool {
    let mut stack = vec![from];
    while let Some((state, linearized)) = stack.pop() {
        for choice in pending.choices(object, entries, &state, &linearized) {
            if *steps_left == 0 {
                return false;
            }
            *steps_left -= 1;
            let Some(after) = object.step(&state, &entries[choice].action) else { continue };
            let mut linearized = linearized.clone();
            if choice == call_index {
                next.add(after, linearized);
                continue;
            }
            if entries[choice].returned_us.is_some() {
                linearized.returning.insert(choice);
            } else if after == state {
                continue; // An indeterminate call without an effect cannot enable any other call.
            } else {
                linearized.unknown.insert(choice);
            }
            if visited.add(after.clone(), linearized.clone()) {
                stack.push((after, linearized));
            }
        }
    }
    true
}
