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
use objects::ObjectHistory;
use search::{LinearizationResult, ObjectCall, SequentialSpec};
use std::collections::BTreeMap;

/// The budget of steps for all searches together. A history that needs more gets an unknown verdict.
const MAX_SEARCH_STEPS: u64 = 20_000_000;

pub(super) fn check(history: &History) -> CheckVerdict {
    let mut violations = ViolationCollector::default();
    let mut undecided = Vec::new();
    let mut steps_left = MAX_SEARCH_STEPS;
    for (key, object_history) in objects::object_histories(history) {
        let outcome = match &object_history {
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
            ObjectVerdict::Linearizable(call_count) => violations.checked_count += call_count,
            ObjectVerdict::Violation(message, operations) => {
                violations.add("not linearizable", message, operations, None)
            }
            ObjectVerdict::Undecided => undecided.push(key),
        }
    }
    check_activations(history, &mut violations);
    seen_items::check(history, &mut violations);
    match (violations.violation_count, undecided.first()) {
        (0, Some(key)) => CheckVerdict::Unknown {
            reason: format!(
                "{} objects, such as {key}, were not decided within {MAX_SEARCH_STEPS} steps",
                undecided.len()
            ),
        },
        _ => violations.into_verdict("no written value was read"),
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
        LinearizationResult::Violation(index) => {
            let evidence = minimal_evidence(object, entries, index);
            let lines = evidence.iter().map(|entry| {
                let end = entry.returned_us.map_or("unknown".to_owned(), |returned| returned.to_string());
                format!("#{} [{}, {end}] {:?}", entry.id, entry.called_us, entry.action)
            });
            let message = format!("{key}: no order explains {}", lines.collect::<Vec<_>>().join("; "));
            ObjectVerdict::Violation(message, evidence.iter().map(|entry| entry.id).collect())
        }
    }
}

/// The maximum number of writes that are reported with a violation.
const MAX_REPORTED_WRITES: usize = 6;
/// The maximum number of other reads that are tried in the search for a conflicting pair.
const MAX_PARTNER_READS: usize = 64;
/// The maximum number of steps for each search that reduces a violation to the fewest calls that show it.
const MAX_EVIDENCE_SEARCH_STEPS: u64 = 200_000;

/// Selects the calls that demonstrate a violation: the call that cannot be linearized, a conflicting read if one is
/// needed, and the latest writes.
///
/// Removing a read from a history cannot create a violation, but removing a write can. The searches therefore include
/// all writes, and older ones are only omitted from the report.
fn minimal_evidence<'a, O: SequentialSpec>(
    object: &O,
    entries: &'a [ObjectCall<O::Action>],
    index: usize,
) -> Vec<&'a ObjectCall<O::Action>>
where
    O::Action: Clone,
{
    let last = &entries[index];
    let until_us = last.returned_us.unwrap_or(u64::MAX);
    let before: Vec<&ObjectCall<O::Action>> = entries.iter().filter(|entry| entry.called_us <= until_us).collect();
    let (reads, writes): (Vec<_>, Vec<_>) = before.into_iter().partition(|entry| object.is_read(&entry.action));
    let is_violation = |partners: &[&ObjectCall<O::Action>]| {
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
    let mut evidence: Vec<&ObjectCall<O::Action>> = Vec::new();
    if !is_violation(&[]) {
        match others.iter().find(|other| is_violation(&[**other])) {
            Some(other) => evidence.push(other),
            None => evidence.extend(others.iter().take(MAX_REPORTED_WRITES)),
        }
    }
    evidence.extend(writes.iter().rev().filter(|write| write.id != last.id).take(MAX_REPORTED_WRITES));
    evidence.push(last);
    evidence.sort_by_key(|entry| entry.called_us);
    evidence
}

/// An acknowledged model activation. The derived order sorts by call time first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct AckedActivation {
    called_us: u64,
    returned_us: u64,
    epoch: u64,
    version: u64,
    operation_id: u64,
}

/// Checks that activations are totally ordered: each epoch has one version, and epochs respect real-time order.
fn check_activations(history: &History, violations: &mut ViolationCollector) {
    let mut activations = Vec::new();
    for operation in &history.operations {
        if let Some(CallResponse::Activated { version, epoch }) = operation.response()
            && let Some(returned_us) = operation.returned_us
        {
            activations.push(AckedActivation {
                called_us: operation.called_us,
                returned_us,
                epoch: *epoch,
                version: *version,
                operation_id: operation.id,
            });
        }
    }
    violations.checked_count += activations.len() as u64;

    let mut first_by_epoch: BTreeMap<u64, AckedActivation> = BTreeMap::new();
    for activation in &activations {
        let first = *first_by_epoch.entry(activation.epoch).or_insert(*activation);
        if first.version != activation.version {
            let message =
                format!("epoch {} has both version {} and version {}", first.epoch, first.version, activation.version);
            let operation_ids = vec![first.operation_id, activation.operation_id];
            violations.add("conflicting activations", message, operation_ids, Some(activation.returned_us));
        }
    }

    let mut by_return = activations.clone();
    by_return.sort_by_key(|activation| activation.returned_us);
    activations.sort_unstable();
    let mut completed = by_return.iter().peekable();
    let mut newest = None::<(u64, u64)>;
    for AckedActivation { called_us, epoch, version, operation_id, .. } in activations {
        while let Some(earlier) = completed.next_if(|earlier| earlier.returned_us < called_us) {
            newest = newest.max(Some((earlier.epoch, earlier.operation_id)));
        }
        if let Some((newest_epoch, newest_id)) = newest
            && newest_epoch > epoch
        {
            let message =
                format!("version {version} was activated as epoch {epoch} after epoch {newest_epoch} was acked");
            violations.add("epoch decreased", message, vec![newest_id, operation_id], Some(called_us));
        }
    }
}

#[cfg(test)]
mod tests;
