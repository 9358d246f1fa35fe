//! Checks that a person is treated consistently under all their ids. Consent, blocks, events, stored recommendations
//! and erasures must follow merges, a rejected merge must leave no trace, and no backup or export may contain a partial
//! merge or erasure.
//!
//! A merge is not atomic for readers of the account, so there is no search for a linearization. Each rule compares a
//! read with what must have happened before it began and with what may have happened before it ended.

mod person;
mod recommendations;
mod records;
mod snapshots;
#[cfg(test)]
mod tests;

use super::{CheckVerdict, ViolationCollector};
use crate::backend::RunPhase;
use crate::history::{
    ConsentFlag, History, IdentityCall, IdentityOperation, IdentityOutcome, Observation, RecordedUserSnapshot,
    UserSnapshotSource,
};
use person::{PersonHistories, PersonHistory};
use records::RecordRead;
use std::collections::BTreeMap;

/// Checks every call of the identity workload, and the state that is left at the audit.
pub(super) fn check_merges(history: &History) -> CheckVerdict {
    let people = PersonHistories::from_history(history);
    let mut violations = ViolationCollector::default();
    for person in people.all() {
        for operation in &person.operations {
            check_operation(&people, person, operation, &mut violations);
        }
        if let Some(audit_us) = history.phase_start_us(RunPhase::Audit) {
            check_final_state(person, audit_us, &mut violations);
        }
    }
    for snapshot in user_snapshots(history).filter(|snapshot| is_final_export(history, snapshot)) {
        snapshots::check(&people, snapshot, &mut violations);
    }
    violations.into_verdict("no ids were merged")
}

/// Checks every backup, and every export that was taken under load.
pub(super) fn check_backups(history: &History) -> CheckVerdict {
    let people = PersonHistories::from_history(history);
    let mut violations = ViolationCollector::default();
    for snapshot in user_snapshots(history).filter(|snapshot| !is_final_export(history, snapshot)) {
        snapshots::check(&people, snapshot, &mut violations);
    }
    for observation in &history.observations {
        if let Observation::UnreadableBackup { reason } = &observation.fact {
            report(&mut violations, "backup cannot be restored", reason.clone(), observation.at_us);
        }
    }
    violations.into_verdict("no backup was taken")
}

fn user_snapshots(history: &History) -> impl Iterator<Item = &RecordedUserSnapshot> {
    history.observations.iter().filter_map(|observation| match &observation.fact {
        Observation::UserSnapshot { snapshot } => Some(snapshot),
        _ => None,
    })
}

fn is_final_export(history: &History, snapshot: &RecordedUserSnapshot) -> bool {
    snapshot.source == UserSnapshotSource::Export && history.phase_at(snapshot.started_us) == RunPhase::Audit
}

fn report(violations: &mut ViolationCollector, kind: &str, message: String, at_us: u64) {
    violations.add(kind, message, Vec::new(), Some(at_us));
}

fn check_operation(
    people: &PersonHistories<'_>,
    person: &PersonHistory<'_>,
    operation: &IdentityOperation,
    violations: &mut ViolationCollector,
) {
    violations.checked_count += 1;
    let read = RecordRead::from_operation(operation);
    match (&operation.call, &operation.outcome) {
        (IdentityCall::ReadUser {}, IdentityOutcome::User(state)) => {
            records::check(person, &operation.user, Some(state), &read, violations);
        }
        (IdentityCall::ReadUser {}, IdentityOutcome::Absent {}) => {
            records::check(person, &operation.user, None, &read, violations);
        }
        (IdentityCall::Recommend {}, _) => recommendations::check_response(person, operation, violations),
        (IdentityCall::ReadStoredRecommendations {}, _) => recommendations::check_stored(person, operation, violations),
        (IdentityCall::Event { event_id }, IdentityOutcome::Done {}) => {
            // A repeat of an event that was stored before the opt-out is acknowledged as a duplicate.
            let first_sent_us = person.sends(event_id).map(|send| send.called_us).min().unwrap_or_default();
            if let Some(opt_out) = person.opt_out_in_force(&operation.user, ConsentFlag::Collect, first_sent_us) {
                let message = format!("{operation} was stored after {opt_out}");
                report(violations, "collected after opt-out", message, operation.returned_us);
            }
        }
        (IdentityCall::Merge { .. }, IdentityOutcome::Conflict { .. }) if people.is_contested(operation) => {}
        (_, IdentityOutcome::Conflict { message }) => {
            report(violations, "valid call rejected", format!("{operation}: {message}"), operation.returned_us);
        }
        _ => {}
    }
}

/// Checks that every id accepts writes again at the audit, and that the links between the ids are complete.
fn check_final_state(person: &PersonHistory<'_>, audit_us: u64, violations: &mut ViolationCollector) {
    let mut states = BTreeMap::new();
    for user in &person.ids {
        let mut is_writable = false;
        for operation in
            person.operations.iter().filter(|operation| operation.user == *user && operation.called_us >= audit_us)
        {
            match &operation.outcome {
                IdentityOutcome::Done {} => is_writable = true,
                IdentityOutcome::User(state) => drop(states.insert((*user).to_owned(), state.clone())),
                _ => {}
            }
        }
        if !is_writable || !states.contains_key(*user) {
            let message = format!("{user} cannot be written and read at the audit");
            return report(violations, "unavailable at the audit", message, audit_us);
        }
    }
    let read = RecordRead { name: "the audit".to_owned(), from_us: audit_us, until_us: audit_us };
    records::check_links_agree(&states, &read, violations);
}
