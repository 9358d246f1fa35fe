//! Checks that a run exercised what its scenario requires. A run that did not proves nothing, and fails as vacuous.

use super::{CheckVerdict, ViolationCollector};
use crate::backend::RunPhase;
use crate::expectations::Expectations;
use crate::fault::FaultKind;
use crate::history::{
    CallOutcome, CallResponse, ClientCall, ClientOperation, History, IdentityCall, IdentityOperation, IdentityOutcome,
    Observation, ObservationKind, RecordedEventOutcome, RecordedItemSource, RecordedRecommendation, UserListCall,
    UserListKind,
};
use crate::names::GroupName;
use std::collections::{BTreeMap, BTreeSet};

/// Counts each [`ObservationKind`], from the history's records and the counts that the backend reported.
pub fn observation_counts(history: &History) -> BTreeMap<ObservationKind, u64> {
    let mut counts: BTreeMap<ObservationKind, u64> = BTreeMap::new();
    let mut add = |kind: ObservationKind, count: u64| *counts.entry(kind).or_default() += count;
    let healed_us = history.phase_start_us(RunPhase::Converge).unwrap_or(u64::MAX);
    let mut versions = BTreeSet::new();
    for operation in &history.operations {
        for kind in classify_operation(operation, healed_us) {
            add(kind, 1);
        }
        versions.extend(
            operation.recommendation().and_then(|recommendation| recommendation.version).filter(|version| *version > 0),
        );
    }
    add(ObservationKind::Versions, versions.len() as u64);
    for (kind, count) in count_backend_observations(history) {
        add(kind, count);
    }
    add(ObservationKind::Faults, fault_counts(history).values().sum());
    counts
}

/// Counts the faults that were definitely injected, by kind. Records that undo a fault are excluded.
pub fn fault_counts(history: &History) -> BTreeMap<FaultKind, u64> {
    let mut faults: BTreeMap<FaultKind, u64> = BTreeMap::new();
    for record in history.faults.iter().filter(|record| !record.is_end && record.result.is_injected()) {
        *faults.entry(record.fault.kind()).or_default() += 1;
    }
    faults.remove(&FaultKind::Heal);
    faults
}

fn classify_operation(operation: &ClientOperation, healed_us: u64) -> Vec<ObservationKind> {
    let response = match &operation.outcome {
        CallOutcome::Unknown(_) => return vec![ObservationKind::UnknownOutcomes],
        CallOutcome::Rejected(_) => return vec![ObservationKind::Rejections],
        CallOutcome::Ok(response) => response,
    };
    match (&operation.call, response) {
        (ClientCall::SetConsent { consent, .. }, _) if !consent.recommend => vec![ObservationKind::OptOuts],
        (ClientCall::SetBlocks { .. }, _) => vec![ObservationKind::Blocks],
        (ClientCall::TakeDown { .. }, _) => vec![ObservationKind::TakeDowns],
        (ClientCall::EraseUser { .. }, _) => vec![ObservationKind::Erasures],
        (ClientCall::DeleteEvent { .. }, CallResponse::Done {}) => vec![ObservationKind::DeletedEvents],
        (ClientCall::SetSchema { .. }, CallResponse::Schema { .. }) => vec![ObservationKind::SchemaChanges],
        (ClientCall::DeleteItem { .. }, CallResponse::Done {}) => vec![ObservationKind::Deletions],
        (ClientCall::Activate { .. } | ClientCall::RollBack {}, CallResponse::Activated { .. }) => {
            vec![ObservationKind::Activations]
        }
        (_, CallResponse::Event { outcome: RecordedEventOutcome::Erased, .. }) => vec![ObservationKind::LateEvents],
        (_, CallResponse::Event { outcome: RecordedEventOutcome::NotCollected, .. }) => Vec::new(),
        (_, CallResponse::Event { outcome, .. }) => {
            let duplicate = (*outcome == RecordedEventOutcome::Duplicate).then_some(ObservationKind::Duplicates);
            let fresh = (operation.called_us >= healed_us).then_some(ObservationKind::FreshWrites);
            [Some(ObservationKind::EventsAcked), duplicate, fresh].into_iter().flatten().collect()
        }
        (_, CallResponse::Recommendations(recommendation)) => {
            let personalized = recommendation.is_personalized().then_some(ObservationKind::PersonalizedResponses);
            let degraded = (!recommendation.has_full_coverage()).then_some(ObservationKind::DegradedResponses);
            let oracle = recommendation.oracle.is_some().then_some(ObservationKind::OracleResponses);
            let mut kinds: Vec<ObservationKind> =
                [Some(ObservationKind::Queries), personalized, degraded, oracle].into_iter().flatten().collect();
            if recommendation.has_source(RecordedItemSource::Trial) {
                kinds.push(ObservationKind::TrialResponses);
            }
            if let Some(call) = operation.call.user_list() {
                kinds.extend(classify_user_list(call, recommendation));
            }
            kinds
        }
        _ => Vec::new(),
    }
}

/// An empty list does not count, because it cannot violate a block or a take-down.
fn classify_user_list(call: &UserListCall, recommendation: &RecordedRecommendation) -> Vec<ObservationKind> {
    if recommendation.items.is_empty() {
        return Vec::new();
    }
    let mut kinds = Vec::new();
    match &call.list {
        UserListKind::BuyAgain {} => kinds.push(ObservationKind::BuyAgainResponses),
        UserListKind::BoughtTogether { .. } => kinds.push(ObservationKind::BoughtTogetherResponses),
        UserListKind::Search { .. } => kinds.push(ObservationKind::SearchResponses),
        UserListKind::WithFormula {} => kinds.push(ObservationKind::FormulaResponses),
        UserListKind::WithReserve { items } => {
            if recommendation.items.iter().any(|item| items.contains(&item.id)) {
                kinds.push(ObservationKind::ReserveResponses);
            }
        }
    }
    if call.page.is_some() {
        kinds.push(ObservationKind::Rows);
    }
    kinds
}

fn classify_identity_operation(operation: &IdentityOperation) -> Option<(ObservationKind, u64)> {
    match (&operation.call, &operation.outcome) {
        (IdentityCall::Merge { .. }, IdentityOutcome::Done {}) => Some((ObservationKind::Merges, 1)),
        (IdentityCall::Merge { .. }, IdentityOutcome::Conflict { .. }) => Some((ObservationKind::RejectedMerges, 1)),
        (IdentityCall::Merge { .. }, IdentityOutcome::Unknown { .. }) => Some((ObservationKind::InterruptedMerges, 1)),
        (_, IdentityOutcome::StoredRecommendations(ids)) => {
            Some((ObservationKind::StoredRecommendations, ids.len() as u64))
        }
        _ => None,
    }
}

fn count_backend_observations(history: &History) -> Vec<(ObservationKind, u64)> {
    let mut terms: BTreeMap<GroupName, BTreeSet<u64>> = BTreeMap::new();
    let mut memberships = BTreeSet::new();
    let mut counts = Vec::new();
    for observation in &history.observations {
        match &observation.fact {
            Observation::Counter { counter, count } => counts.push((*counter, *count)),
            Observation::Leader { group, term, .. } => {
                terms.entry(*group).or_default().insert(*term);
            }
            Observation::Membership { group, index, .. } => {
                memberships.insert((*group, *index));
            }
            Observation::Move { is_finished: true, .. } => counts.push((ObservationKind::Moves, 1)),
            Observation::Digest { .. } => counts.push((ObservationKind::Digests, 1)),
            Observation::MetadataCreated { import_number: Some(_), .. } => counts.push((ObservationKind::Imports, 1)),
            Observation::MetadataRemoved { is_acked: true, .. } => counts.push((ObservationKind::MetadataRemovals, 1)),
            Observation::Recovered { .. } => counts.push((ObservationKind::ShardRecoveries, 1)),
            Observation::IdentityOperation { operation } => counts.extend(classify_identity_operation(operation)),
            Observation::UserSnapshot { snapshot } if history.phase_at(snapshot.started_us) != RunPhase::Audit => {
                counts.push((ObservationKind::SnapshotsUnderLoad, 1));
            }
            _ => {}
        }
    }
    counts.push((ObservationKind::Splits, super::shard_sets::ObservedShardMaps::new(history).completed_split_count()));
    // A group's first membership and first leader come from its bootstrap, so they are not counted.
    let groups: BTreeSet<GroupName> = memberships.iter().map(|(group, _)| *group).collect();
    counts.push((ObservationKind::MembershipChanges, (memberships.len() - groups.len()) as u64));
    counts.push((ObservationKind::Elections, terms.values().map(|terms| terms.len() as u64 - 1).sum()));
    counts
}

pub(super) fn check(history: &History, expect: &Expectations) -> CheckVerdict {
    let counts = observation_counts(history);
    let faults = fault_counts(history);
    let mut violations = ViolationCollector::default();
    let mut require = |name: String, required: u64, observed: u64| {
        violations.checked_count += 1;
        if observed < required {
            let message = format!("{name}: observed {observed}, but at least {required} are required");
            violations.add("vacuous", message, Vec::new(), None);
        }
    };
    for (kind, required) in &expect.observations {
        require(kind.to_string(), *required, counts.get(kind).copied().unwrap_or(0));
    }
    for (kind, required) in &expect.faults {
        require(format!("fault {kind}"), *required, faults.get(kind).copied().unwrap_or(0));
    }
    // In every scenario, a run is vacuous if it made no calls or if all of its scheduled faults were skipped.
    require("calls".to_owned(), 1, history.operations.len() as u64);
    if history.header.schedule.lines().any(|line| !line.trim().is_empty() && !line.starts_with("seed")) {
        require("faults of the schedule".to_owned(), 1, counts.get(&ObservationKind::Faults).copied().unwrap_or(0));
    }
    violations.into_verdict("the scenario requires no observations")
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, consent, recorded_recommendation, violation_kinds};
    use super::*;
    use crate::names::MemberName;

    fn sample_history() -> HistoryBuilder {
        let mut builder = HistoryBuilder::new();
        builder.event((0, 5), "a", RecordedEventOutcome::Accepted, "users/0@1");
        builder.event((6, 9), "a", RecordedEventOutcome::Duplicate, "");
        builder.done((10, 11), consent(false)).unknown((12, 13), consent(true)).rejected((12, 13), consent(true));
        builder.recommendation((14, 15), "u1", recorded_recommendation(RecordedItemSource::Model, &["i1"]));
        builder.fault(3, "kill node-1", &[MemberName::node(1)]);
        let leader = |term| Observation::Leader { group: GroupName::Users(0), term, member: MemberName::node(1) };
        builder
            .observe(1, leader(1))
            .observe(7, leader(2))
            .observe(8, leader(2))
            .observe(8, Observation::Counter { counter: ObservationKind::Truncations, count: 2 });
        builder
    }

    #[test]
    fn observations_are_counted_from_the_history() {
        let counts = observation_counts(&sample_history().history);
        let expected_counts = [
            (ObservationKind::EventsAcked, 2),
            (ObservationKind::Duplicates, 1),
            (ObservationKind::OptOuts, 1),
            (ObservationKind::UnknownOutcomes, 1),
            (ObservationKind::Rejections, 1),
            (ObservationKind::Queries, 1),
            (ObservationKind::PersonalizedResponses, 1),
            (ObservationKind::Versions, 1),
            (ObservationKind::Faults, 1),
            (ObservationKind::Elections, 1),
            (ObservationKind::Truncations, 2),
        ];
        for (kind, count) in expected_counts {
            assert_eq!(counts.get(&kind), Some(&count), "{kind}");
        }
    }

    #[test]
    fn a_run_without_the_required_observations_is_vacuous() {
        let requiring = |observations: &[(ObservationKind, u64)], faults: &[(FaultKind, u64)]| Expectations {
            observations: observations.iter().copied().collect(),
            faults: faults.iter().copied().collect(),
            ..Expectations::default()
        };
        let verdict_for = |expect: &Expectations| check(&sample_history().history, expect);
        assert!(verdict_for(&requiring(&[(ObservationKind::Elections, 1)], &[(FaultKind::Kill, 1)])).is_pass());
        assert_eq!(
            violation_kinds(&verdict_for(&requiring(&[(ObservationKind::SnapshotInstalls, 1)], &[]))),
            ["vacuous"]
        );
        assert_eq!(violation_kinds(&verdict_for(&requiring(&[], &[(FaultKind::Pause, 1)]))), ["vacuous"]);
        assert_eq!(
            violation_kinds(&check(&HistoryBuilder::new().history, &Expectations::default())),
            ["vacuous"],
            "a run without client calls should be reported as vacuous"
        );
        let mut skipped = HistoryBuilder::new();
        skipped.done((1, 2), consent(false)).history.header.schedule = "seed 1\n5ms kill node-1\n".to_owned();
        assert_eq!(
            violation_kinds(&check(&skipped.history, &Expectations::default())),
            ["vacuous"],
            "a run in which no scheduled fault was injected should be reported as vacuous"
        );
    }
}
