//! The checkers: pure functions from a history to a verdict.
//!
//! A checker never guesses. If the history has too little information, it returns [`CheckVerdict::Unknown`], which is
//! not a pass.

mod collections;
mod consent;
pub mod coverage;
mod events;
mod fault_spans;
mod identity;
mod linearizability;
mod liveness;
mod logs;
mod metadata;
mod raft;
mod recoveries;
mod register_writes;
mod replicas;
mod responses;
mod sessions;
mod shard_sets;

pub use crate::expectations::CheckerKind;
pub use fault_spans::{FaultSpan, fault_spans};
pub use responses::{FaultQueryStats, query_stats_by_fault};

use crate::collections::{DEFAULT_COLLECTION, IDLE_COLLECTION};
use crate::expectations::Expectations;
use crate::history::History;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A broken guarantee, with minimal evidence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Violation {
    /// A short name for the kind of violation, such as `lost`, `duplicated` or `phantom`.
    pub kind: String,
    /// A human-readable description, with ids and times.
    pub message: String,
    /// The ids of the operations that demonstrate the violation.
    #[serde(default)]
    pub operations: Vec<u64>,
    /// The time of the violation, if it has a single one.
    #[serde(default)]
    pub at_us: Option<u64>,
}

/// A checker's result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "verdict", rename_all = "snake_case", deny_unknown_fields)]
pub enum CheckVerdict {
    /// At least one case was checked, and no violation was found.
    Pass {
        /// Number of cases checked; never 0.
        checked: u64,
    },
    /// At least one violation was found.
    Fail {
        /// Total number of violations.
        count: u64,
        /// The first violations found, up to [`MAX_REPORTED_VIOLATIONS`].
        evidence: Vec<Violation>,
    },
    /// The checker could not decide. This is not a pass.
    Unknown { reason: String },
    /// The history contains nothing for this checker to check.
    NotApplicable {
        /// What the history lacks for this checker to apply.
        reason: String,
    },
}

/// The maximum number of violations that a checker reports in detail. Further ones are only counted.
pub const MAX_REPORTED_VIOLATIONS: usize = 10;

impl CheckVerdict {
    /// Returns true for [`CheckVerdict::Pass`].
    pub fn is_pass(&self) -> bool {
        matches!(self, CheckVerdict::Pass { .. })
    }

    /// Returns true for [`CheckVerdict::Fail`].
    pub fn is_fail(&self) -> bool {
        matches!(self, CheckVerdict::Fail { .. })
    }
}

impl fmt::Display for CheckVerdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CheckVerdict::Pass { checked } => write!(f, "pass ({checked} checked)"),
            CheckVerdict::Fail { count, evidence } => {
                write!(f, "FAIL ({count} violations)")?;
                for violation in evidence {
                    write!(f, "\n  {}: {}", violation.kind, violation.message)?;
                }
                Ok(())
            }
            CheckVerdict::Unknown { reason } => write!(f, "UNKNOWN: {reason}"),
            CheckVerdict::NotApplicable { reason } => write!(f, "not applicable: {reason}"),
        }
    }
}

/// The verdicts of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckResults {
    /// The verdict of each checker that ran, in the order of [`CheckerKind::ALL`].
    pub verdicts: Vec<(CheckerKind, CheckVerdict)>,
}

impl CheckResults {
    /// Returns a checker's verdict, or `None` if it did not run.
    pub fn verdict(&self, checker: CheckerKind) -> Option<&CheckVerdict> {
        self.verdicts.iter().find(|(kind, _)| *kind == checker).map(|(_, verdict)| verdict)
    }

    /// Returns true if at least one checker passed and all others passed or were not applicable.
    ///
    /// An inapplicable checker does not fail the run, because [`CheckerKind::Coverage`] enforces what a run must
    /// exercise.
    pub fn is_pass(&self) -> bool {
        let is_acceptable =
            |verdict: &CheckVerdict| matches!(verdict, CheckVerdict::Pass { .. } | CheckVerdict::NotApplicable { .. });
        self.verdicts.iter().any(|(_, verdict)| verdict.is_pass())
            && self.verdicts.iter().all(|(_, verdict)| is_acceptable(verdict))
    }
}

/// Runs one checker on the history of each collection.
pub fn run_checker(checker: CheckerKind, history: &History, expect: &Expectations) -> CheckVerdict {
    let mut verdict = check_collection(checker, DEFAULT_COLLECTION, history, expect);
    for (name, history) in &history.collections {
        verdict = collections::combine(verdict, name, check_collection(checker, name, history, expect));
    }
    verdict
}

fn check_collection(checker: CheckerKind, collection: &str, history: &History, expect: &Expectations) -> CheckVerdict {
    match checker {
        CheckerKind::Events => events::check(history),
        CheckerKind::Linearizability => linearizability::check(history),
        CheckerKind::Sessions => sessions::check(history),
        CheckerKind::Replicas => replicas::check(history),
        CheckerKind::Responses => responses::check(history, expect),
        CheckerKind::Consent => consent::check(history),
        CheckerKind::Merges => identity::check_merges(history),
        CheckerKind::Backups => identity::check_backups(history),
        CheckerKind::Metadata => metadata::check(history),
        CheckerKind::Collections => collections::check(collection, history),
        CheckerKind::Raft => raft::check(history),
        CheckerKind::Liveness => liveness::check(history, expect),
        CheckerKind::Coverage if collection == IDLE_COLLECTION => coverage::check(history, &Expectations::default()),
        CheckerKind::Coverage => coverage::check(history, expect),
        CheckerKind::Logs => logs::check(history, expect),
    }
}

/// Runs each checker that the scenario lists, once.
pub fn check_history(history: &History, expect: &Expectations) -> CheckResults {
    let requested = CheckerKind::ALL.iter().filter(|checker| expect.checkers.contains(checker));
    CheckResults { verdicts: requested.map(|checker| (*checker, run_checker(*checker, history, expect))).collect() }
}

/// Collects violations for a verdict. It counts all of them and retains the first few of each kind.
#[derive(Clone, Debug, Default)]
struct ViolationCollector {
    checked_count: u64,
    violation_count: u64,
    evidence: Vec<Violation>,
}

/// Limits the reported violations of each kind, so that a frequent kind cannot hide a rare one.
const MAX_REPORTED_VIOLATIONS_PER_KIND: usize = 3;

impl ViolationCollector {
    fn add(&mut self, kind: &str, message: String, operations: Vec<u64>, at_us: Option<u64>) {
        self.violation_count += 1;
        let reported_count = self.evidence.iter().filter(|violation| violation.kind == kind).count();
        if reported_count < MAX_REPORTED_VIOLATIONS_PER_KIND && self.evidence.len() < MAX_REPORTED_VIOLATIONS {
            self.evidence.push(Violation { kind: kind.to_owned(), message, operations, at_us });
        }
    }

    /// Returns `Fail` if there is a violation, `Pass` if anything was checked, and otherwise `NotApplicable` with the
    /// given reason.
    fn into_verdict(self, inapplicable_reason: &str) -> CheckVerdict {
        match (self.violation_count, self.checked_count) {
            (0, 0) => CheckVerdict::NotApplicable { reason: inapplicable_reason.to_owned() },
            (0, checked) => CheckVerdict::Pass { checked },
            (count, _) => CheckVerdict::Fail { count, evidence: self.evidence },
        }
    }
}

/// Formats microseconds as seconds with three decimals.
fn format_seconds(us: u64) -> String {
    format!("{}.{:03} s", us / 1_000_000, us / 1_000 % 1_000)
}

#[cfg(test)]
pub(crate) mod history_builder;
#[cfg(test)]
mod tests;
