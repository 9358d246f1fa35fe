//! Checks that the logs contain no unexplained warning, error or panic. This file lists the lines that each kind of
//! fault explains, and a scenario can add its own in `expect.logs`.

use super::{CheckVerdict, ViolationCollector};
use crate::expectations::Expectations;
use crate::fault::{FaultKind, FaultLayer};
use crate::history::{History, LogLevel, Observation};

/// The faults that may explain a log line.
enum LogLineCause {
    /// Any fault of these layers.
    Layers(&'static [FaultLayer]),
    Kinds(&'static [FaultKind]),
}

const ANY_FAULT: LogLineCause = LogLineCause::Layers(&[
    FaultLayer::Process,
    FaultLayer::Network,
    FaultLayer::Resource,
    FaultLayer::Clock,
    FaultLayer::Disk,
]);
const ANY_FAULT_OR_OPERATOR: LogLineCause = LogLineCause::Layers(&[
    FaultLayer::Process,
    FaultLayer::Network,
    FaultLayer::Resource,
    FaultLayer::Clock,
    FaultLayer::Disk,
    FaultLayer::Operator,
]);
const DISK_FAULTS: LogLineCause = LogLineCause::Layers(&[FaultLayer::Disk]);
const WRITE_FAILURES: LogLineCause =
    LogLineCause::Kinds(&[FaultKind::DiskFull, FaultKind::DiskReadOnly, FaultKind::SyncError]);
const CORRUPTION_FAULTS: LogLineCause =
    LogLineCause::Kinds(&[FaultKind::BitRot, FaultKind::SyncError, FaultKind::DiskReadOnly, FaultKind::DiskFull]);

/// Faults that leave a data directory empty, stale or corrupt.
const STALE_DATA_FAULTS: LogLineCause = LogLineCause::Kinds(&[
    FaultKind::CopyDisk,
    FaultKind::RestoreDisk,
    FaultKind::Wipe,
    FaultKind::BitRot,
    FaultKind::RecoverCoordinators,
]);
const REPLACED_DATA_FAULTS: LogLineCause = LogLineCause::Kinds(&[FaultKind::RestoreDisk, FaultKind::Wipe]);
const UNSYNCED_WRITE_FAULTS: LogLineCause =
    LogLineCause::Kinds(&[FaultKind::PowerLoss, FaultKind::LostWrites, FaultKind::TornWrite]);

/// Substrings of log lines, each with the faults that explain it. They must match the messages in Docent's source code.
const EXPECTED_LOG_LINES: &[(&str, LogLineCause)] = &[
    ("the coordinators are unreachable; serving with the stored cluster metadata", ANY_FAULT_OR_OPERATOR),
    ("did not shut down cleanly; no acknowledged write is lost", ANY_FAULT),
    ("tasks did not end in time", ANY_FAULT),
    ("could not search for other owners of reported orders", ANY_FAULT_OR_OPERATOR),
    ("could not register reported orders", ANY_FAULT_OR_OPERATOR),
    ("could not register a user's orders before an erasure", ANY_FAULT_OR_OPERATOR),
    ("training attempt failed", ANY_FAULT_OR_OPERATOR),
    ("cannot save a checkpoint", ANY_FAULT),
    ("cannot compare the new model with the live version", ANY_FAULT_OR_OPERATOR),
    ("cannot report a job's result; retrying", ANY_FAULT_OR_OPERATOR),
    ("the limit of training sessions is reached", ANY_FAULT_OR_OPERATOR),
    ("model version cannot be staged on this node", ANY_FAULT_OR_OPERATOR),
    ("could not delete a replica; retrying", ANY_FAULT_OR_OPERATOR),
    ("could not delete a replica that was set aside; retrying", WRITE_FAILURES),
    ("could not store the cluster metadata; using the previous copy", WRITE_FAILURES),
    ("cannot build a raft snapshot; will retry", ANY_FAULT),
    ("cannot purge the raft log; will retry", ANY_FAULT),
    ("the journal stops", WRITE_FAILURES),
    ("the process will exit", CORRUPTION_FAULTS),
    ("the disk is full: this node rejects writes but serves reads", LogLineCause::Kinds(&[FaultKind::DiskFull])),
    // Logged by sled, which reinitializes a store that was created but never flushed.
    ("sled::config: empty/corrupt configuration file found", UNSYNCED_WRITE_FAULTS),
    ("no disk space for the journal: free space soon", LogLineCause::Kinds(&[FaultKind::DiskFull])),
    ("cannot read the free disk space", DISK_FAULTS),
    ("state was not flushed; it is rebuilt from the journal", DISK_FAULTS),
    ("could not write the cluster metadata file", DISK_FAULTS),
    ("could not store the time; deletions may be late after a restart", WRITE_FAILURES),
    ("the state store has failed; the next start", CORRUPTION_FAULTS),
    ("the state store failed before the restart but is intact", CORRUPTION_FAULTS),
    ("cannot write the corruption marker of the state store", CORRUPTION_FAULTS),
    (
        "the state store was corrupt: it is removed and rebuilt from snapshots and logs",
        LogLineCause::Kinds(&[
            FaultKind::BitRot,
            FaultKind::SyncError,
            FaultKind::DiskReadOnly,
            FaultKind::DiskFull,
            FaultKind::PowerLoss,
            FaultKind::LostWrites,
            FaultKind::TornWrite,
        ]),
    ),
    ("journal group quarantined: re-create its replica under a new id", LogLineCause::Kinds(&[FaultKind::BitRot])),
    ("replica is lost and must be recreated", LogLineCause::Kinds(&[FaultKind::BitRot, FaultKind::Wipe])),
    ("removing a damaged snapshot", LogLineCause::Kinds(&[FaultKind::BitRot])),
    ("this node's directory is an old copy", STALE_DATA_FAULTS),
    ("copying the cluster metadata from the other coordinators", STALE_DATA_FAULTS),
    ("this coordinator's directory is empty", STALE_DATA_FAULTS),
    ("the coordinators lack cluster metadata that a node has", REPLACED_DATA_FAULTS),
    ("the coordinators have another cluster's metadata", REPLACED_DATA_FAULTS),
    ("the coordinators have no leader; unreachable", ANY_FAULT),
    ("the clock has jumped, or this coordinator was off", LogLineCause::Layers(&[FaultLayer::Clock])),
    ("lost its data directory and has replaced itself", LogLineCause::Kinds(&[FaultKind::Wipe])),
    ("an operator made this replica the only one", LogLineCause::Kinds(&[FaultKind::LosePermanently])),
    ("this node cannot join the cluster yet", ANY_FAULT),
    ("no coordinator has sent the cluster metadata yet", ANY_FAULT),
];

/// Returns true if a fault that began by `at_us` explains the line. The fault's target is ignored, because a fault on
/// one member also causes warnings on others.
fn is_explained(line: &str, at_us: u64, started: &[(u64, FaultKind)]) -> bool {
    let has_cause = |cause: &LogLineCause| {
        started.iter().filter(|(from_us, _)| *from_us <= at_us).any(|(_, kind)| match cause {
            LogLineCause::Layers(layers) => layers.contains(&kind.layer()),
            LogLineCause::Kinds(kinds) => kinds.contains(kind),
        })
    };
    EXPECTED_LOG_LINES.iter().filter(|(fragment, _)| line.contains(fragment)).any(|(_, cause)| has_cause(cause))
}

pub(super) fn check(history: &History, expect: &Expectations) -> CheckVerdict {
    let injected = history
        .faults
        .iter()
        .filter(|record| !matches!(record.result, crate::backend::InjectionResult::Skipped { .. }));
    let started: Vec<(u64, FaultKind)> = injected.map(|record| (record.from_us, record.fault.kind())).collect();
    let mut violations = ViolationCollector::default();
    for observation in &history.observations {
        let (member, level, line) = match &observation.fact {
            Observation::Log { member, level, line } => (member, level, line),
            Observation::LogEnd { .. } => {
                violations.checked_count += 1;
                continue;
            }
            _ => continue,
        };
        violations.checked_count += 1;
        let is_allowed = match level {
            LogLevel::Info => true,
            // No fault excuses a panic. Only a scenario can declare one as expected.
            LogLevel::Panic => expect.logs.iter().any(|fragment| line.contains(fragment)),
            LogLevel::Warn | LogLevel::Error => {
                is_explained(line, observation.at_us, &started)
                    || expect.logs.iter().any(|fragment| line.contains(fragment))
            }
        };
        if !is_allowed {
            let message = format!("{member} logged {}: {}", level, line.chars().take(300).collect::<String>());
            violations.add(&format!("unexpected {level}"), message, Vec::new(), Some(observation.at_us));
        }
    }
    violations.into_verdict("no log was read")
}

#[cfg(test)]
mod tests {
    use super::super::history_builder::{HistoryBuilder, violation_kinds};
    use super::*;
    use crate::names::MemberName;

    fn log(level: LogLevel, line: &str) -> Observation {
        Observation::Log { member: MemberName::node(2), level, line: line.to_owned() }
    }

    #[test]
    fn a_line_that_a_fault_explains_passes_only_after_it() {
        let line = "WARN cannot build a raft snapshot; will retry group=3";
        let mut builder = HistoryBuilder::new();
        builder.observe(5, log(LogLevel::Warn, line));
        assert_eq!(violation_kinds(&check(&builder.history, &Expectations::default())), ["unexpected warn"]);
        builder.fault(9, "kill node-1", &[MemberName::node(1)]);
        assert_eq!(
            violation_kinds(&check(&builder.history, &Expectations::default())),
            ["unexpected warn"],
            "a fault should not excuse a warning that was logged before it"
        );
        builder.fault(4, "kill node-1", &[MemberName::node(1)]);
        assert!(check(&builder.history, &Expectations::default()).is_pass());
    }

    #[test]
    fn a_fault_does_not_explain_the_lines_of_other_faults() {
        let mut builder = HistoryBuilder::new();
        builder
            .fault(1, "kill node-1", &[MemberName::node(1)])
            .observe(5, log(LogLevel::Error, "journal group quarantined: re-create its replica under a new id"));
        assert_eq!(violation_kinds(&check(&builder.history, &Expectations::default())), ["unexpected error"]);
    }

    #[test]
    fn a_panic_fails_unless_the_scenario_expects_it() {
        let mut builder = HistoryBuilder::new();
        builder
            .fault(1, "kill all", &[])
            .observe(5, log(LogLevel::Panic, "thread 'x' panicked at y"))
            .observe(6, log(LogLevel::Info, "listening"));
        assert_eq!(violation_kinds(&check(&builder.history, &Expectations::default())), ["unexpected panic"]);
        let expect = Expectations { logs: vec!["panicked at y".to_owned()], ..Expectations::default() };
        assert!(check(&builder.history, &expect).is_pass());
    }

    #[test]
    fn the_check_does_not_apply_if_no_log_was_read() {
        assert!(matches!(
            check(&HistoryBuilder::new().history, &Expectations::default()),
            CheckVerdict::NotApplicable { .. }
        ));
        let mut builder = HistoryBuilder::new();
        builder.observe(1, Observation::LogEnd { member: MemberName::node(1), lines: 7 });
        assert!(check(&builder.history, &Expectations::default()).is_pass());
    }
}
