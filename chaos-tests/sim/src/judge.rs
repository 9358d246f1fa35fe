//! Expectations for a simulated run, and the report that it contributes to a batch.

use crate::run::Ran;
use docent_trial::Kind;
use docent_trial::check::{Judgement, Verdict, coverage, judge_all};
use docent_trial::history::Sight;
use docent_trial::scenario::Expect;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Substrings of log lines that are expected after a given fault, in addition to those that the log checker allows.
const EXPLAINED: &[(Kind, &str)] =
    &[(Kind::DiskFull, "the disk is full: this node takes no writes and goes on reading")];

/// The result of checking one run. A child process sends it to the batch runner as JSON.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub seed: u64,
    /// True if all checkers passed and the run did not get stuck.
    pub is_pass: bool,
    pub judgement: Judgement,
    /// The reason the run got stuck, if it did.
    pub stuck: Option<String>,
    /// Counts of observed events.
    pub sights: BTreeMap<Sight, u64>,
    /// Counts of injected faults.
    pub faults: BTreeMap<Kind, u64>,
    /// The number of client operations.
    pub operations: u64,
    /// The digest of the trace.
    pub trace: String,
    pub trace_lines: u64,
    pub simulated_s: f64,
}

impl Report {
    /// Runs all checkers on the history of a run.
    pub fn of(seed: u64, ran: &Ran) -> Report {
        // A single run has to observe very little. The batch enforces coverage minimums over all of its seeds.
        let is_done = |kind: Kind| ran.history.faults.iter().any(|mark| mark.fault.kind() == kind);
        let explained = EXPLAINED.iter().filter(|(kind, _)| is_done(*kind)).map(|(_, line)| (*line).to_owned());
        let logs = explained.collect();
        let expect = Expect { queries_fail_max: u64::MAX, logs, ..Expect::default() };
        let judgement = judge_all(&ran.history, &expect);
        Report {
            seed,
            is_pass: judgement.is_pass() && ran.stuck.is_none(),
            judgement,
            stuck: ran.stuck.clone(),
            sights: coverage::sights(&ran.history),
            faults: coverage::faults(&ran.history),
            operations: ran.history.operations.len() as u64,
            trace: ran.trace.1.clone(),
            trace_lines: ran.trace.0,
            simulated_s: ran.simulated.as_secs_f64(),
        }
    }

    /// Returns one line per checker that did not pass, preceded by the reason if the run got stuck.
    pub fn complaints(&self) -> Vec<String> {
        let is_well = |verdict: &Verdict| matches!(verdict, Verdict::Pass { .. } | Verdict::NotApplicable { .. });
        let wrong = self.judgement.verdicts.iter().filter(|(_, verdict)| !is_well(verdict));
        let said = wrong.map(|(checker, verdict)| format!("{checker}: {verdict}"));
        self.stuck.iter().map(|why| format!("stuck: {why}")).chain(said).collect()
    }
}
