//! Groups the identity workload's calls by person, and derives what must and what may have happened to each.

use crate::fault::FaultKind;
use crate::history::{ConsentFlag, History, IdentityCall, IdentityOperation, Observation};
use std::collections::{BTreeMap, BTreeSet};

/// The identity workload's calls, grouped by person.
pub(super) struct PersonHistories<'a> {
    people: Vec<PersonHistory<'a>>,
}

/// A set of user ids that merges may have connected, and every call that was made under one of them. A rejected merge
/// does not connect its ids.
pub(super) struct PersonHistory<'a> {
    pub(super) ids: BTreeSet<&'a str>,
    pub(super) operations: Vec<&'a IdentityOperation>,
    /// Whether a node's clock was changed in the run. Timestamps then do not follow the order of the calls.
    pub(super) has_clock_skew: bool,
}

/// Returns the target account of a merge, or `None` for any other call.
pub(super) fn merge_account(operation: &IdentityOperation) -> Option<&str> {
    match &operation.call {
        IdentityCall::Merge { account } => Some(account),
        _ => None,
    }
}

fn merge_involves(merge: &IdentityOperation, user: &str) -> bool {
    merge_account(merge).is_some_and(|account| account == user || merge.user == user)
}

impl<'a> PersonHistories<'a> {
    pub(super) fn from_history(history: &'a History) -> PersonHistories<'a> {
        let mut operations = Vec::new();
        for observation in &history.observations {
            if let Observation::IdentityOperation { operation } = &observation.fact {
                operations.push(operation);
            }
        }
        let mut groups: Vec<BTreeSet<&str>> = Vec::new();
        for operation in &operations {
            let mut group = BTreeSet::from([operation.user.as_str()]);
            group.extend(merge_account(operation).filter(|_| operation.may_apply()));
            let (connected, others): (Vec<_>, Vec<_>) =
                groups.into_iter().partition(|existing| !existing.is_disjoint(&group));
            group.extend(connected.into_iter().flatten());
            groups = others;
            groups.push(group);
        }
        let has_clock_skew = history.faults.iter().any(|record| record.fault.kind() == FaultKind::ClockJump);
        let mut people = Vec::new();
        for ids in groups {
            let operations =
                operations.iter().copied().filter(|operation| ids.contains(operation.user.as_str())).collect();
            people.push(PersonHistory { ids, operations, has_clock_skew });
        }
        PersonHistories { people }
    }

    pub(super) fn all(&self) -> &[PersonHistory<'a>] {
        &self.people
    }

    /// Returns true if an earlier or concurrent merge of another pair shares an id with `merge`, which may then be
    /// rejected. The other merge need not succeed: two merges in opposite directions may both be rejected.
    pub(super) fn is_contested(&self, merge: &IdentityOperation) -> bool {
        let mut operations = self.people.iter().flat_map(|person| &person.operations);
        operations.any(|other| {
            let is_repeat = other.user == merge.user && other.call == merge.call;
            let shares_id =
                merge_involves(merge, &other.user) || merge_account(other).is_some_and(|id| merge_involves(merge, id));
            merge_account(other).is_some() && shares_id && !is_repeat && other.called_us <= merge.returned_us
        })
    }
}

impl<'a> PersonHistory<'a> {
    /// Returns the calls that equal `call` and may have had an effect.
    pub(super) fn calls(&self, call: IdentityCall) -> impl Iterator<Item = &'a IdentityOperation> {
        self.operations.iter().copied().filter(move |operation| operation.call == call && operation.may_apply())
    }

    /// Returns the merges that may have had an effect.
    pub(super) fn merges(&self) -> impl Iterator<Item = &'a IdentityOperation> {
        self.operations.iter().copied().filter(|operation| merge_account(operation).is_some() && operation.may_apply())
    }

    /// Returns the calls that may have stored the given event.
    pub(super) fn sends(&self, event_id: &str) -> impl Iterator<Item = &'a IdentityOperation> {
        self.calls(IdentityCall::Event { event_id: event_id.to_owned() })
    }

    /// Returns true if an erasure under any of the ids may have taken effect between the two times.
    pub(super) fn may_be_erased(&self, from_us: u64, until_us: u64) -> bool {
        self.calls(IdentityCall::Erase {}).any(|erasure| erasure.may_apply_within(from_us, until_us))
    }

    /// Works like [`PersonHistory::may_be_erased`], for timestamped data. A merge drops data that is older than an
    /// erasure of the account, and under clock skew any data can appear older.
    pub(super) fn may_be_erased_by_timestamp(&self, from_us: u64, until_us: u64) -> bool {
        self.may_be_erased(if self.has_clock_skew { 0 } else { from_us }, until_us)
    }

    /// Given state that `user` had at `since_us`, returns the time from which each linked id must have it too, unless
    /// it was erased. State crosses an acknowledged merge in either direction, provided that no erasure may have
    /// removed the link first.
    fn propagate(&self, user: &'a str, since_us: u64) -> BTreeMap<&'a str, u64> {
        let mut reached = BTreeMap::from([(user, since_us)]);
        // A path between two ids has fewer links than there are ids, which bounds the number of rounds.
        for _ in &self.ids {
            for merge in self.merges().filter(|merge| merge.is_acked_before(u64::MAX)) {
                let visitor = merge.user.as_str();
                let Some(account) = merge_account(merge) else { continue };
                for (from, to) in [(visitor, account), (account, visitor)] {
                    let Some(from_us) = reached.get(from) else { continue };
                    let crossed_us = merge.returned_us.max(*from_us);
                    if !self.may_be_erased(merge.called_us, crossed_us) {
                        let known_us = reached.entry(to).or_insert(crossed_us);
                        *known_us = crossed_us.min(*known_us);
                    }
                }
            }
        }
        reached
    }

    /// Returns true if the effect of `source` must have reached `user` before `at_us`.
    pub(super) fn has_reached(&self, source: &'a IdentityOperation, user: &str, at_us: u64) -> bool {
        let reached = self.propagate(&source.user, source.effect_complete_us());
        reached.get(user).is_some_and(|since_us| *since_us < at_us)
    }

    /// Returns an opt-out that applies to `user` from `at_us` on, if there is one. An erasure does not lift it.
    pub(super) fn opt_out_in_force(&self, user: &str, flag: ConsentFlag, at_us: u64) -> Option<&'a IdentityOperation> {
        self.calls(IdentityCall::OptOut { flag }).find(|opt_out| self.has_reached(opt_out, user, at_us))
    }

    /// Returns the blocks that `user` must have throughout the time between `from_us` and `until_us`, by item.
    pub(super) fn blocks_in_force(
        &self,
        user: &str,
        from_us: u64,
        until_us: u64,
    ) -> BTreeMap<&'a str, &'a IdentityOperation> {
        let mut blocks = BTreeMap::new();
        for operation in self.operations.iter().copied().filter(|operation| operation.may_apply()) {
            if let IdentityCall::Block { item } = &operation.call
                && self.has_reached(operation, user, from_us)
                && !self.may_be_erased(operation.called_us, until_us)
            {
                blocks.insert(item.as_str(), operation);
            }
        }
        blocks
    }

    /// Returns an erasure that was acknowledged before `at_us` and must have removed what `write` stored, if there is
    /// one.
    pub(super) fn erasure_covering(&self, write: &'a IdentityOperation, at_us: u64) -> Option<&'a IdentityOperation> {
        self.calls(IdentityCall::Erase {})
            .filter(|erasure| erasure.is_acked_before(at_us))
            .find(|erasure| self.has_reached(write, &erasure.user, erasure.called_us))
    }
}
