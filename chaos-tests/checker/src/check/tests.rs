//! Tests of all checkers together, on histories as large as those of a run of several minutes.

use super::history_builder::{HistoryBuilder, header, recorded_recommendation};
use super::*;
use crate::backend::RunPhase;
use crate::history::{
    CallError, CallOutcome, CallResponse, ClientCall, ClientOperation, Observation, RecordedConsent,
    RecordedEventOutcome, RecordedItemSource,
};
use crate::names::{GroupName, MemberName};
use crate::workload::Workload;
use std::collections::{BTreeMap, BTreeSet};

/// The state of one user in the model that produces the responses of [`large_history`].
#[derive(Default)]
struct ModelUser {
    consent: RecordedConsent,
    blocks: BTreeSet<String>,
}

/// Builds a valid history of 16 concurrent clients, in which each call takes effect halfway through its duration.
fn large_history(count: u64) -> HistoryBuilder {
    let mut builder = HistoryBuilder { history: History::new(header()), client: 1, gateway: MemberName::node(1) };
    let workload = Workload { users: 200, items: 400, erase_percent: 1, ..Workload::default() };
    let mut users: BTreeMap<String, ModelUser> = BTreeMap::new();
    let mut stored_events: BTreeMap<String, (String, String)> = BTreeMap::new();
    builder.phase(0, RunPhase::Baseline).phase(count * 60 + 2_000_000, RunPhase::Converge);
    for number in 0..count {
        let call =
            if number % 3 == 0 { workload.generate_read(7, number) } else { workload.generate_write(7, "e", number) };
        let is_unknown = number % 97 == 0 && !call.is_read();
        let user = call.user().unwrap_or_default().to_owned();
        let state = users.entry(user.clone()).or_default();
        let response = match &call {
            ClientCall::Event { event_id, user, item, .. } => {
                stored_events.insert(event_id.clone(), (user.clone(), item.clone()));
                let position =
                    Some(crate::RecordedLogPosition { group: GroupName::Users(0), index: number + 1, term: None });
                CallResponse::Event { outcome: RecordedEventOutcome::Accepted, position }
            }
            ClientCall::SetConsent { consent, .. } => {
                state.consent = *consent;
                CallResponse::Done {}
            }
            ClientCall::SetBlocks { items, .. } => {
                state.blocks = items.clone();
                CallResponse::Done {}
            }
            ClientCall::EraseUser { user } => {
                state.blocks.clear();
                stored_events.retain(|_, (owner, _)| owner != user);
                CallResponse::Done {}
            }
            ClientCall::ReadConsent { .. } => CallResponse::Consent(state.consent),
            ClientCall::ReadBlocks { .. } => CallResponse::Blocks(state.blocks.clone()),
            ClientCall::ReadItem { .. } => CallResponse::Item { title: String::new(), is_taken_down: true, events: 0 },
            ClientCall::ReadMetadata {} => CallResponse::Metadata { live_version: 1, index: 5 },
            ClientCall::Recommend { .. }
            | ClientCall::Similar { .. }
            | ClientCall::Popular { .. }
            | ClientCall::Trending { .. } => {
                CallResponse::Recommendations(recorded_recommendation(RecordedItemSource::Popular, &["x1", "x2"]))
            }
            _ => CallResponse::Done {},
        };
        if matches!(call, ClientCall::ReadUser { .. }) {
            continue; // attributes are not kept here
        }
        let outcome =
            if is_unknown { CallOutcome::Unknown(CallError::new("timeout", "")) } else { CallOutcome::Ok(response) };
        let called_us = number * 60;
        let operation = ClientOperation {
            id: number,
            client: (number % 16) as u32,
            gateway: MemberName::node((number % 3) as u32 + 1),
            call,
            called_us,
            returned_us: Some(called_us + 900),
            outcome,
        };
        builder.history.operations.push(operation);
    }
    for (event_id, (user, item)) in &stored_events {
        builder
            .observe(0, Observation::Exported { event_id: event_id.clone(), user: user.clone(), item: item.clone() });
    }
    builder.observe(0, Observation::ExportEnd { events: stored_events.len() as u64 });
    builder
}

#[test]
fn one_wrong_read_among_a_hundred_thousand_operations_is_found() {
    let mut builder = large_history(100_000);
    let expect = Expectations::default();
    for checker in [
        CheckerKind::Events,
        CheckerKind::Sessions,
        CheckerKind::Responses,
        CheckerKind::Consent,
        CheckerKind::Linearizability,
    ] {
        let verdict = run_checker(checker, &builder.history, &expect);
        assert!(verdict.is_pass(), "{checker}: {verdict}");
    }
    // Corrupt the result of the last consent read.
    let read = builder.history.operations.iter_mut().rev().find_map(|operation| match &mut operation.outcome {
        CallOutcome::Ok(CallResponse::Consent(consent)) => Some(consent),
        _ => None,
    });
    let read = read.unwrap();
    read.collect = !read.collect;
    assert!(run_checker(CheckerKind::Linearizability, &builder.history, &expect).is_fail());
}

#[test]
fn a_run_passes_only_without_failed_or_unknown_verdicts() {
    let results = |verdicts: &[CheckVerdict]| CheckResults {
        verdicts: verdicts.iter().map(|verdict| (CheckerKind::Events, verdict.clone())).collect(),
    };
    let pass = CheckVerdict::Pass { checked: 1 };
    let not_applicable = CheckVerdict::NotApplicable { reason: String::new() };
    assert!(results(&[pass.clone(), not_applicable.clone()]).is_pass());
    assert!(!results(&[not_applicable]).is_pass(), "a run in which no checker applied must not pass");
    assert!(!results(&[pass.clone(), CheckVerdict::Unknown { reason: String::new() }]).is_pass());
    assert!(!results(&[pass, CheckVerdict::Fail { count: 1, evidence: Vec::new() }]).is_pass());
}

#[test]
fn one_kind_of_violation_does_not_hide_another() {
    let mut violations = ViolationCollector::default();
    for number in 0..1_000 {
        violations.add("many", number.to_string(), Vec::new(), None);
    }
    violations.add("rare", String::new(), Vec::new(), None);
    let CheckVerdict::Fail { count, evidence } = violations.into_verdict("") else { panic!("expected a violation") };
    assert_eq!((count, evidence.len()), (1_001, MAX_REPORTED_VIOLATIONS_PER_KIND + 1));
}

#[test]
fn each_checker_of_the_scenario_runs_once() {
    let expect = Expectations {
        checkers: vec![CheckerKind::Logs, CheckerKind::Events, CheckerKind::Logs],
        ..Expectations::default()
    };
    let results = check_history(&HistoryBuilder::new().history, &expect);
    let checkers_run: Vec<CheckerKind> = results.verdicts.iter().map(|(checker, _)| *checker).collect();
    assert_eq!(checkers_run, [CheckerKind::Events, CheckerKind::Logs]);
}
