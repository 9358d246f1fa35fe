//! Checks linearizability per key. A history is linearizable if and only if each of its objects is (Herlihy and Wing
//! 1990, theorem 1).
//!
//! The objects are each user's consent, block list, profile and event count. Model activations in the cluster metadata
//! and each user's seen items have their own, simpler checks.

mod objects;
mod search;
mod seen_items;

use super::{CheckVerdict, ViolationCollector};
use crate::history::{CallResponse, History};
use objects::{ObjectHistory, SequentialSpec};
use search::{LinearizationResult, ObjectCall};
use std::collections::BTreeMap;

/// The budget of steps for all searches together. A history that needs more gets an unknown verdict.
const MAX_SEARCH_STEPS: u64 = 20_000_000;

pub(super) fn check(history: &History) -> CheckVerdict {
    let mut violations = ViolationCollector::default();
    let mut undecided = Vec::new();
    let mut steps_left = MAX_SEARCH_STEPS;
    for (key, question) in objects::object_histories(history) {
        let outcome = match &question {
            ObjectHistory::Consent(entries) => {
                check_object(&key, &objects::RegisterSpec::default(), entries, &mut steps_left)
            }
            ObjectHistory::Blocks(entries) => {
                check_object(&key, &objects::RegisterSpec::default(), entries, &mut steps_left)
            }
            ObjectHistory::Profile(entries) => {
                check_object(&key, &objects::RegisterSpec::default(), entries, &mut steps_left)
            }
            ObjectHistory::Count(entries) => check_object(&key, &objects::EventCounterSpec, entries, &mut steps_left),
        };
        match outcome {
            ObjectVerdict::Linearizable(judged) => violations.checked_count += judged,
            ObjectVerdict::Violation(what, operations) => violations.add("not linearizable", what, operations, None),
            ObjectVerdict::Undecided => undecided.push(key),
        }
    }
    check_activations(history, &mut violations);
    seen_items::check(history, &mut violations);
    match (violations.violation_count, undecided.first()) {
        (0, Some(key)) => CheckVerdict::Unknown {
            why: format!(
                "{} objects, such as {key}, were not decided within {MAX_SEARCH_STEPS} steps",
                undecided.len()
            ),
        },
        _ => violations.into_verdict("nothing was read that was written"),
    }
}

enum ObjectVerdict {
    Linearizable(u64),
    Violation(String, Vec<u64>),
    Undecided,
}

fn check_object<O: SequentialSpec>(
    key: &str,
    object: &O,
    entries: &[ObjectCall<O::Action>],
    steps_left: &mut u64,
) -> ObjectVerdict
where
    O::Action: Clone + std::fmt::Debug,
{
    match search::search(object, entries, steps_left) {
        LinearizationResult::Linearizable => ObjectVerdict::Linearizable(entries.len() as u64),
        LinearizationResult::BudgetExhausted => ObjectVerdict::Undecided,
        LinearizationResult::Violation(place) => {
            let shown = minimal_evidence(object, entries, place);
            let lines = shown.iter().map(|entry| {
                let end = entry.returned_us.map_or("unknown".to_owned(), |returned| returned.to_string());
                format!("#{} [{}, {end}] {:?}", entry.id, entry.called_us, entry.action)
            });
            let what = format!("{key}: no order explains {}", lines.collect::<Vec<_>>().join("; "));
            ObjectVerdict::Violation(what, shown.iter().map(|entry| entry.id).collect())
        }
    }
}

/// The maximum number of writes that are reported with a violation.
const MAX_REPORTED_WRITES: usize = 6;
/// The maximum number of other reads that are tried in the search for a conflicting pair.
const MAX_PARTNER_READS: usize = 64;
/// The budget of steps for each search that minimizes evidence.
const MAX_EVIDENCE_SEARCH_STEPS: u64 = 200_000;

/// Selects the calls that demonstrate a violation: the call that cannot be linearized, a conflicting read if one is
/// needed, and the latest writes.
///
/// Removing a read from a history cannot create a violation, but removing a write can. The searches therefore include
/// all writes, and older ones are only omitted from the report.
fn minimal_evidence<'a, O: SequentialSpec>(
    object: &O,
    entries: &'a [ObjectCall<O::Action>],
    place: usize,
) -> Vec<&'a ObjectCall<O::Action>>
where
    O::Action: Clone,
{
    let last = &entries[place];
    let until = last.returned_us.unwrap_or(u64::MAX);
    let before: Vec<&ObjectCall<O::Action>> = entries.iter().filter(|entry| entry.called_us <= until).collect();
    let (reads, writes): (Vec<_>, Vec<_>) = before.into_iter().partition(|entry| object.is_read(&entry.action));
    let is_broken = |partners: &[&ObjectCall<O::Action>]| {
        let chosen = writes.iter().chain(partners).copied().chain(object.is_read(&last.action).then_some(last));
        let mut chosen: Vec<ObjectCall<O::Action>> = chosen.cloned().collect();
        chosen.sort_by_key(|entry| entry.called_us);
        matches!(
            search::search(object, &chosen, &mut MAX_EVIDENCE_SEARCH_STEPS.clone()),
            LinearizationResult::Violation(_)
        )
    };
    let others: Vec<&ObjectCall<O::Action>> =
        reads.iter().rev().filter(|entry| entry.id != last.id).take(MAX_PARTNER_READS).copied().collect();
    let mut shown: Vec<&ObjectCall<O::Action>> = Vec::new();
    if !is_broken(&[]) {
        match others.iter().find(|other| is_broken(&[**other])) {
            Some(other) => shown.push(other),
            None => shown.extend(others.iter().take(MAX_REPORTED_WRITES)),
        }
    }
    shown.extend(writes.iter().rev().filter(|write| write.id != last.id).take(MAX_REPORTED_WRITES));
    shown.push(last);
    shown.sort_by_key(|entry| entry.called_us);
    shown
}

/// Checks that activations are totally ordered: each epoch has one version, and epochs respect real-time order.
fn check_activations(history: &History, violations: &mut ViolationCollector) {
    let mut done: Vec<(u64, u64, u64, u64, u64)> = Vec::new();
    for operation in &history.operations {
        if let (Some(CallResponse::Activated { version, epoch }), Some(returned)) =
            (operation.response(), operation.returned_us)
        {
            done.push((operation.called_us, returned, *epoch, *version, operation.id));
        }
    }
    violations.checked_count += done.len() as u64;
    let mut versions: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for (_, returned, epoch, version, id) in &done {
        let (first, first_id) = *versions.entry(*epoch).or_insert((*version, *id));
        if first != *version {
            let what = format!("epoch {epoch} is of version {first} and of version {version}");
            violations.add("two versions of an epoch", what, vec![first_id, *id], Some(*returned));
        }
    }
    let mut by_return = done.clone();
    by_return.sort_by_key(|(_, returned, ..)| *returned);
    done.sort_unstable();
    let mut ended = by_return.iter().peekable();
    let mut newest = None::<(u64, u64)>;
    for (called, _, epoch, version, id) in &done {
        while let Some((_, _, earlier, _, earlier_id)) = ended.next_if(|(_, returned, ..)| returned < called) {
            newest = newest.max(Some((*earlier, *earlier_id)));
        }
        if let Some((newest, newest_id)) = newest.filter(|(newest, _)| newest > epoch) {
            let what = format!("version {version} was activated as epoch {epoch} after epoch {newest} had been acked");
            violations.add("epoch went back", what, vec![newest_id, *id], Some(*called));
        }
    }
}

#[cfg(test)]
mod tests;
