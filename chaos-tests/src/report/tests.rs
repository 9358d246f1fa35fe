//! Tests of the HTML report, using hand-built histories.

use super::render_page;
use crate::run::{ChaosRun, check_recorded_run};
use docent_checker::check::{CheckVerdict, CheckerKind, Violation};
use docent_checker::history::{
    CallError, CallOutcome, CallResponse, ClientCall, ClientOperation, FaultRecord, HISTORY_FORMAT_VERSION,
    HistoryHeader, Observation, PhaseRecord, RecordedCoverage, RecordedDegradation, RecordedDegradationKind,
    RecordedEventOutcome, RecordedItem, RecordedItemSource, RecordedRecommendation, TimedObservation,
};
use docent_checker::{
    BackendKind, ChaosScenario, Fault, GroupName, History, InjectionResult, MemberName, RecordedLogPosition, RunPhase,
};
use std::collections::BTreeSet;

/// An HTML injection payload for names, log lines and errors.
const HOSTILE: &str = "</title><script>alert(1)</script>\"'&";
const MAX_PAGE_BYTES: usize = 400_000;

fn scenario() -> ChaosScenario {
    let text = "name = \"leader-loss\"\ndescription = \"the death of a leader costs nothing\"\nsteps = [\"2s for 3s kill node-2\"]\n";
    ChaosScenario::from_toml(text).unwrap()
}

fn history(seconds: u64, operations_per_s: u64) -> History {
    let header = HistoryHeader {
        format: HISTORY_FORMAT_VERSION,
        backend: BackendKind::Local,
        scenario: "leader-loss".to_owned(),
        seed: 7,
        schedule: "seed 7\n2000ms for 3000ms kill node-2\n".to_owned(),
        nodes: 3,
        coordinators: 3,
        replication: 3,
        user_shards: 8,
        item_shards: 4,
        election_timeout_max_ms: 1_500,
    };
    let mut history = History::new(header);
    for (at_s, phase) in [
        (0, RunPhase::Baseline),
        (2, RunPhase::Chaos),
        (seconds / 2, RunPhase::Heal),
        (seconds / 2 + 1, RunPhase::Converge),
    ] {
        history.phases.push(PhaseRecord { at_us: at_s * 1_000_000, phase });
    }
    for id in 0..seconds * operations_per_s {
        history.operations.push(operation(id, id * 1_000_000 / operations_per_s));
    }
    history
}

fn operation(id: u64, called_us: u64) -> ClientOperation {
    let position = Some(RecordedLogPosition { group: GroupName::Users(3), index: id + 1, term: Some(1) });
    let degraded = vec![RecordedDegradation { kind: RecordedDegradationKind::UserState, shard: GroupName::Users(3) }];
    let coverage = RecordedCoverage {
        asked: 4,
        answered: 3,
        items: 9,
        degraded: if id % 40 == 1 { degraded } else { Vec::new() },
    };
    let recommendation = RecordedRecommendation {
        items: vec![RecordedItem { id: "i1".to_owned(), score: 1.0, source: RecordedItemSource::Popular }],
        version: Some(1),
        coverage: Some(coverage),
        session: None,
        oracle: None,
    };
    let recommend = ClientCall::Recommend { user: "u1".to_owned(), n: 1, exclude: BTreeSet::new(), session: None };
    let event =
        |event_id| ClientCall::Event { event_id, user: "u1".into(), item: "i1".into(), event_type: "click".into() };
    let (call, outcome) = match id % 4 {
        0 => (
            event(format!("e{id}")),
            CallOutcome::Ok(CallResponse::Event { outcome: RecordedEventOutcome::Accepted, position }),
        ),
        2 if id % 80 == 2 => (recommend, CallOutcome::Unknown(CallError::new("timeout", HOSTILE))),
        _ => (recommend, CallOutcome::Ok(CallResponse::Recommendations(recommendation))),
    };
    let returned_us = Some(called_us + 2_000 + id % 1_000);
    ClientOperation { id, client: 1, gateway: MemberName::node(1), call, called_us, returned_us, outcome }
}

fn fault_record(at_s: u64, step: usize, fault: &str, is_end: bool, result: InjectionResult) -> FaultRecord {
    let at_us = at_s * 1_000_000;
    FaultRecord { from_us: at_us, at_us, step: Some(step), fault: fault.parse::<Fault>().unwrap(), is_end, result }
}

/// Builds a failed run with an injected fault, a skipped fault, a violation, and HTML injection payloads in its texts.
fn sample_run() -> ChaosRun {
    let mut history = history(12, 40);
    let node = MemberName::node(2);
    history.faults.extend([
        fault_record(2, 0, "kill node-2", false, InjectionResult::injected(format!("killed node-2 {HOSTILE}"), [node])),
        fault_record(3, 1, "disk-full node-1", false, InjectionResult::skipped("needs root")),
        fault_record(5, 0, "kill node-2", true, InjectionResult::injected("started node-2", [node])),
    ]);
    for (at_us, term, member) in [(1, 1, node), (3_500_000, 2, MemberName::node(3))] {
        let observation = Observation::Leader { group: GroupName::Users(3), term, member };
        history.observations.push(TimedObservation { at_us, fact: observation });
    }
    history.observe(6_000_000, Observation::Note { text: format!("note {HOSTILE}") });
    let mut run = check_recorded_run(&scenario(), history);
    let evidence =
        Violation { kind: "lost".into(), message: format!("e8 {HOSTILE}"), operations: vec![8], at_us: Some(9) };
    run.check_results.verdicts = vec![
        (CheckerKind::Events, CheckVerdict::Fail { count: 1, evidence: vec![evidence] }),
        (CheckerKind::Responses, CheckVerdict::Pass { checked: 350 }),
        (CheckerKind::Raft, CheckVerdict::Unknown { reason: "no terms were seen".to_owned() }),
    ];
    run.is_passed = false;
    run.description = HOSTILE.to_owned();
    run
}

/// Checks that the page's tags are properly nested, and returns how many there are.
fn check_nesting(page: &str) -> Result<usize, String> {
    let mut open = Vec::new();
    let mut count = 0;
    let mut rest = page;
    while let Some((_, tag)) = rest.split_once('<') {
        let (tag, after) = tag.split_once('>').ok_or_else(|| format!("an open tag: {tag:.40}"))?;
        rest = after;
        let name: String = tag.trim_start_matches('/').chars().take_while(|c| c.is_alphanumeric()).collect();
        let is_void = tag.starts_with('!') || tag.ends_with('/') || name == "meta";
        if tag.starts_with('/') {
            if open.pop().as_deref() != Some(name.as_str()) {
                return Err(format!("a stray </{name}>"));
            }
        } else if !is_void {
            open.push(name);
        }
        count += 1;
    }
    if open.is_empty() { Ok(count) } else { Err(format!("never closed: {open:?}")) }
}

#[test]
fn the_page_shows_the_verdict_first_then_faults_charts_checks_and_how_to_rerun() {
    let page = render_page(&sample_run()).unwrap();
    let offsets: Vec<usize> = [
        "Failed</p>",
        "<h1>leader-loss</h1>",
        "1.50 s", // The time to a new leader.
        "Injected faults",
        "killed node-2",
        "id=\"timeline-title\"",
        "leads users/3",
        "Verdicts",
        "350 checked",
        "UNKNOWN (not a pass)",
        "Skipped faults and checks",
        "skipped</b>: needs root",
        "docent-chaos run --scenario leader-loss --seed 7",
        "2000ms for 3000ms kill node-2",
    ]
    .iter()
    .map(|part| page.find(part).unwrap_or_else(|| panic!("{part:?} is not in the page")))
    .collect();
    assert!(offsets.is_sorted(), "the page's sections are out of order; their offsets are {offsets:?}");
}

#[test]
fn the_page_is_self_contained_and_well_formed_with_a_table_for_each_chart() {
    let page = render_page(&sample_run()).unwrap();
    assert!(check_nesting(&page).unwrap() > 500);
    for external_reference in ["http://", "https://", "src=", "<link", "<script", "@import", "url("] {
        let found: Vec<_> = page
            .match_indices(external_reference)
            .map(|(offset, _)| &page[offset..(offset + 40).min(page.len())])
            .collect();
        assert!(found.iter().all(|text| text.starts_with("http://www.w3.org/2000/svg")), "{found:?}");
    }
    let count = |part: &str| page.matches(part).count();
    assert_eq!((count("<svg "), count("role=\"img\""), count("<desc "), count("<details>")), (5, 5, 5, 5));
    // Each id that `aria-labelledby` refers to must exist exactly once.
    for id in ["timeline", "queries", "coverage", "acked", "latency"] {
        assert_eq!(count(&format!("<title id=\"{id}-title\">")), 1, "{id}");
    }
    assert!(page.contains("prefers-color-scheme: dark") && page.contains("@media print"));
}

#[test]
fn html_in_external_text_is_escaped() {
    let page = render_page(&sample_run()).unwrap();
    assert!(!page.contains("<script") && page.contains("&lt;script&gt;alert(1)&lt;/script&gt;"));
    check_nesting(&page).unwrap();
}

#[test]
fn the_page_size_is_bounded_for_a_long_history() {
    let mut history = history(2_000, 50);
    assert_eq!(history.operations.len(), 100_000);
    for step in 0..1_000 {
        let result = InjectionResult::injected("x".repeat(5_000), [MemberName::node(2)]);
        history.faults.push(fault_record(step as u64, step, "pause node-2", false, result));
        let observation =
            Observation::Leader { group: GroupName::Users(1), term: step as u64, member: MemberName::node(1) };
        history.observations.push(TimedObservation { at_us: step as u64 * 1_000_000, fact: observation });
    }
    let page = render_page(&check_recorded_run(&scenario(), history)).unwrap();
    assert!(page.len() < MAX_PAGE_BYTES, "{} bytes", page.len());
    check_nesting(&page).unwrap();
}

#[test]
fn an_empty_run_renders_a_well_formed_page() {
    let mut empty = history(0, 1);
    empty.phases.clear();
    check_nesting(&render_page(&check_recorded_run(&scenario(), empty)).unwrap()).unwrap();
}

/// To view a sample report, run `DOCENT_REPORT=FILE cargo test -p docent-chaos --lib report::`.
#[test]
fn a_sample_report_can_be_written_to_a_file() {
    let page = render_page(&sample_run()).unwrap();
    if let Some(path) = std::env::var_os("DOCENT_REPORT") {
        std::fs::write(path, &page).unwrap();
    }
    assert!(page.starts_with("<!DOCTYPE html>"));
}
