//! Expectations for a simulated run, and the report that it contributes to a batch.

use crate::run::SimResult;
use docent_checker::FaultKind;
use docent_checker::check::{CheckResults, CheckVerdict, check_history, coverage};
use docent_checker::collections::SECOND_COLLECTION;
use docent_checker::history::ObservationKind;
use docent_checker::scenario::Expectations;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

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
    /// The same counts in the second collection, if the run has one.
    pub second_collection: BTreeMap<ObservationKind, u64>,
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
    pub fn from_run(seed: u64, result: &SimResult) -> SimReport {
        // The coverage that is required of a single run is low. The batch enforces coverage minimums over all of its
        // seeds.
        let expect = Expectations { failed_queries_max: u64::MAX, ..Expectations::default() };
        let check_results = check_history(&result.history, &expect);
        let others = &result.history.collections;
        SimReport {
            seed,
            is_pass: check_results.is_pass() && result.stuck_reason.is_none(),
            check_results,
            stuck: result.stuck_reason.clone(),
            observations: coverage::observation_counts(&result.history),
            second_collection: others.get(SECOND_COLLECTION).map(coverage::observation_counts).unwrap_or_default(),
            faults: coverage::fault_counts(&result.history),
            operations: others.values().chain([&result.history]).map(|history| history.operations.len() as u64).sum(),
            trace: result.trace.hash.clone(),
            trace_lines: result.trace.line_count,
            simulated_s: result.simulated_time.as_secs_f64(),
        }
    }

    /// Returns one line per checker that did not pass, preceded by the reason if the run got stuck.
    pub fn failure_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if let Some(reason) = &self.stuck {
            lines.push(format!("stuck: {reason}"));
        }
        for (checker, verdict) in &self.check_results.verdicts {
            if !matches!(verdict, CheckVerdict::Pass { .. } | CheckVerdict::NotApplicable { .. }) {
                lines.push(format!("{checker}: {verdict}"));
            }
        }
        lines
    }
}
