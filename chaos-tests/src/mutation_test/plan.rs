//! Assigns each planted bug to the detection methods and checkers that must catch it.
//!
//! The bug names come from `docent_types::sabotage`. This crate does not depend on that one, so a test compares the two
//! lists.

use docent_checker::check::CheckerKind;
use std::fmt;

/// A kind of run that may catch a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DetectionMethod {
    /// The simulation with its default schedules.
    Sim,
    /// The simulation with the schedules of one fault theme.
    Theme(&'static str),
    /// The simulation with several collections.
    Collections,
    /// The simulation of more than a year.
    Calendar,
    /// A chaos scenario on a local test cluster.
    Scenario(&'static str),
    /// One of the [`super::PROBES`] on a local test cluster.
    Probe(&'static str),
}

impl fmt::Display for DetectionMethod {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DetectionMethod::Sim => formatter.write_str("sim"),
            DetectionMethod::Theme(name) => write!(formatter, "sim, theme {name}"),
            DetectionMethod::Collections => formatter.write_str("sim, collections"),
            DetectionMethod::Calendar => formatter.write_str("sim, calendar"),
            DetectionMethod::Scenario(name) => write!(formatter, "local, scenario {name}"),
            DetectionMethod::Probe(name) => write!(formatter, "local, probe {name}"),
        }
    }
}

/// A detection method with its budget of runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DetectionAttempt {
    pub method: DetectionMethod,
    /// The method runs with seeds from 1 up to this number, until the bug is caught.
    pub max_seeds: u64,
}

/// Specifies how one planted bug must be caught.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DetectionPlan {
    /// The bug's name.
    pub bug: &'static str,
    /// The detection methods, which are tried in order until one catches the bug.
    pub attempts: &'static [DetectionAttempt],
    /// The checkers that are expected to catch the bug. A violation from any other checker does not count.
    pub checkers: &'static [CheckerKind],
}

const fn probe(name: &'static str, max_seeds: u64) -> DetectionAttempt {
    DetectionAttempt { method: DetectionMethod::Probe(name), max_seeds }
}

const fn scenario(name: &'static str, max_seeds: u64) -> DetectionAttempt {
    DetectionAttempt { method: DetectionMethod::Scenario(name), max_seeds }
}

const fn sim(max_seeds: u64) -> DetectionAttempt {
    DetectionAttempt { method: DetectionMethod::Sim, max_seeds }
}

const fn theme(name: &'static str, max_seeds: u64) -> DetectionAttempt {
    DetectionAttempt { method: DetectionMethod::Theme(name), max_seeds }
}

const fn collections(max_seeds: u64) -> DetectionAttempt {
    DetectionAttempt { method: DetectionMethod::Collections, max_seeds }
}

const fn calendar(max_seeds: u64) -> DetectionAttempt {
    DetectionAttempt { method: DetectionMethod::Calendar, max_seeds }
}

/// One plan per planted bug.
pub const PLANS: &[DetectionPlan] = {
    use CheckerKind::{
        Backups, Collections, Consent, Events, Linearizability, Liveness, Logs, Merges, Metadata, Raft, Replicas,
        Responses, Sessions,
    };
    &[
        plan("ack-before-quorum", &[sim(16), probe("leader-killed", 3)], &[Events, Linearizability, Sessions]),
        plan("skipped-fsync", &[sim(16), probe("power-loss", 2)], &[Events, Liveness, Logs]),
        plan("vote-not-saved", &[sim(16), probe("restart", 1)], &[Raft, Liveness, Logs]),
        plan("truncate-forgotten", &[sim(16), probe("leader-killed", 2)], &[Liveness, Logs]),
        plan("applied-before-synced", &[theme("late-syncs", 8)], &[Raft, Liveness, Logs]),
        plan("purge-before-durable", &[sim(16), probe("power-loss-after-purge", 3)], &[Events, Liveness, Logs]),
        plan("dedupe-lost-in-snapshot", &[probe("snapshot", 2)], &[Replicas]),
        plan("snapshot-skips-blocks", &[probe("snapshot", 2)], &[Replicas]),
        plan("apply-sees-batch", &[sim(16), probe("digests", 3)], &[Replicas]),
        plan(
            "lease-not-rechecked",
            &[scenario("minority-leader", 2), probe("stale-read", 1), sim(40)],
            &[Linearizability, Consent, Sessions],
        ),
        plan("replica-id-reused", &[probe("move", 1)], &[Liveness, Raft]),
        plan("erase-keeps-history", &[sim(16), probe("erasure", 1)], &[Events, Linearizability]),
        plan("opt-out-only-in-cache", &[sim(16), probe("restart", 1)], &[Linearizability, Consent]),
        plan("mixed-versions", &[probe("cached-answers", 1)], &[Responses]),
        plan("stale-user-vector", &[probe("cached-answers", 1)], &[Responses]),
        plan("stale-items-not-refused", &[probe("paused-replica", 3)], &[Consent]),
        plan("fresh-on-arrival", &[theme("pauses", 4)], &[Consent]),
        plan("take-down-acked-early", &[probe("take-down", 2)], &[Consent]),
        plan("blocks-not-filtered", &[probe("blocks", 1)], &[Consent]),
        plan("merge-ignores-missing-shard", &[probe("lost-shard", 1)], &[Responses]),
        plan("shard-returns-too-few", &[probe("prefix", 1)], &[Responses]),
        plan(
            "unknown-retried-with-new-id",
            &[sim(16), probe("leader-killed", 4), probe("leader-paused", 2)],
            &[Events],
        ),
        plan("activation-before-ready", &[probe("activation", 3)], &[Responses]),
        plan("empty-coordinator-votes", &[theme("empty-coordinators", 4)], &[Liveness, Raft, Sessions]),
        plan("old-copy-trusted", &[probe("stale-data-dir", 2)], &[Raft]),
        plan("appends-cut-short", &[theme("slow-link", 4)], &[Liveness]),
        plan("dead-target-blocks-moves", &[theme("dead-targets", 4)], &[Liveness]),
        plan("sole-replica-never-moves", &[theme("few-replicas", 4)], &[Liveness]),
        plan("catalog-goes-back", &[probe("lagging-coordinator", 3)], &[Sessions]),
        plan("merge-without-freeze", &[sim(16)], &[Merges]),
        plan("split-skips-changes", &[sim(24)], &[Events, Linearizability, Merges]),
        plan("snapshot-ignores-merges", &[sim(16)], &[Backups]),
        plan("recovery-trusts-copy", &[theme("disasters", 12)], &[Metadata, Events]),
        plan("recovery-reuses-numbers", &[theme("disasters", 6)], &[Metadata]),
        plan("node-forgets-metadata", &[theme("disasters", 22)], &[Metadata]),
        plan("write-to-other-collection", &[collections(3)], &[Events]),
        plan("cache-shared-by-collections", &[collections(3)], &[Collections, Consent, Linearizability]),
        plan("daily-job-never-activates", &[calendar(1)], &[Liveness]),
        plan("one-clock-deletes", &[calendar(1)], &[Events]),
    ]
};

const fn plan(
    bug: &'static str,
    attempts: &'static [DetectionAttempt],
    checkers: &'static [CheckerKind],
) -> DetectionPlan {
    DetectionPlan { bug, attempts, checkers }
}

/// Returns the plan for the bug with this name.
pub fn for_bug(bug: &str) -> Option<&'static DetectionPlan> {
    PLANS.iter().find(|plan| plan.bug == bug)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Parses the list of bugs from the source of `docent-types`, because this crate must not depend on it.
    #[test]
    fn every_planted_bug_has_a_plan() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../cluster/types/src/sabotage.rs");
        let text = std::fs::read_to_string(root).unwrap();
        let list = text.split("\nbugs! {\n").nth(1).unwrap().split("\n}").next().unwrap();
        let planted: BTreeSet<&str> = list.lines().filter_map(|line| line.split('"').nth(1)).collect();
        assert_eq!(planted, PLANS.iter().map(|plan| plan.bug).collect());
        assert!(planted.len() >= 14);
    }

    #[test]
    fn plans_use_only_existing_probes_and_every_probe_is_used() {
        let mut used_probes = BTreeSet::new();
        for plan in PLANS {
            assert!(!plan.attempts.is_empty() && !plan.checkers.is_empty(), "{}", plan.bug);
            for attempt in plan.attempts {
                assert!(attempt.max_seeds > 0, "{}", plan.bug);
                if let DetectionMethod::Probe(name) = attempt.method {
                    assert!(super::super::find_probe(name).is_ok(), "{name}");
                    used_probes.insert(name);
                }
            }
        }
        let all: BTreeSet<&str> = super::super::PROBES.iter().map(|(name, _)| *name).collect();
        assert_eq!(used_probes, all);
        let bugs: BTreeSet<&str> = PLANS.iter().map(|plan| plan.bug).collect();
        assert_eq!(bugs.len(), PLANS.len());
    }
}
