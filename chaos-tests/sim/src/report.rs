//! Expectations for a simulated run, and the report that it contributes to a batch.

use crate::run::SimResult;
use docent_trial::FaultKind;
use docent_trial::check::{CheckResults, CheckVerdict, check_history, coverage};
use docent_trial::history::ObservationKind;
use docent_trial::scenario::Expectations;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Substrings of log lines that are expected after a given fault, in addition to those that the log checker allows.
const EXPECTED_LOG_LINES: &[(FaultKind, &str)] =
    &[(FaultKind::DiskFull, "the disk is full: this node rejects writes but serves reads")];

/// The result of checking one run. A child process sends it to the batch runner as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SimReport {
    pub seed: u64,
    /// True if all checkers passed and the run did not get stuck.
    pub is_pass: bool,
    pub check_results: CheckResults,
    /// The reason the run got stuck, if it did.
    pub stuck: Option<String>,
    /// Counts of observed events.
    pub observations: BTreeMap<ObservationKind, u64>,
    /// Counts of injected faults.
    pub faults: BTreeMap<FaultKind, u64>,
    /// The number of client operations.
    pub operations: u64,
    /// The digest of the trace.
    pub trace: String,
    pub trace_lines: u64,
    pub simulated_s: f64,
}

impl SimReport {
    /// Runs all checkers on the history of a run.
    pub fn from_run(seed: u64, ran: &SimResult) -> SimReport {
        // A single run has to observe very little. The batch enforces coverage minimums over all of its seeds.
        let is_done = |kind: FaultKind| ran.history.faults.iter().any(|mark| mark.fault.kind() == kind);
        let explained =
            EXPECTED_LOG_LINES.iter().filter(|(kind, _)| is_done(*kind)).map(|(_, line)| (*line).to_owned());
        let logs = explained.collect();
        let expect = Expectations { failed_queries_max: u64::MAX, logs, ..Expectations::default() };
        let check_results = check_history(&ran.history, &expect);
        SimReport {
            seed,
            is_pass: check_results.is_pass() && ran.stuck_reason.is_none(),
            check_results,
            stuck: ran.stuck_reason.clone(),
            observations: coverage::observation_counts(&ran.history),
            faults: coverage::fault_counts(&ran.history),
            operations: ran.history.operations.len() as u64,
            trace: ran.trace.1.clone(),
            trace_lines: ran.trace.0,
            simulated_s: ran.simulated_time.as_secs_f64(),
        }
    }

    /// Returns one line per checker that did not pass, preceded by the reason if the run got stuck.
    pub fn failure_lines(&self) -> Vec<String> {
        let is_well =
            |verdict: &CheckVerdict| matches!(verdict, CheckVerdict::Pass { .. } | CheckVerdict::NotApplicable { .. });
        let problems = self.check_results.verdicts.iter().filter(|(_, verdict)| !is_well(verdict));
        let said = problems.map(|(checker, verdict)| format!("{checker}: {verdict}"));
        self.stuck.iter().map(|reason| format!("stuck: {reason}")).chain(said).collect()
    }
}
