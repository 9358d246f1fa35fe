//! The `[expect]` table of a scenario, which selects the checkers and sets their limits.

use crate::fault::FaultKind;
use crate::history::ObservationKind;
use crate::text::named;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

named! {
    /// A check of one class of guarantees against a history.
    "checker" CheckerKind {
        /// No acknowledged event is lost, no event is stored twice, and every stored event was sent.
        Events = "events",
        /// Consent, blocks, profiles, seen sets, counters and cluster metadata are linearizable per key.
        Linearizability = "linearizability",
        /// Versions and log positions never decrease for one client, and a client reads its own writes.
        Sessions = "sessions",
        /// Replicas have the same state at the same index.
        Replicas = "replicas",
        /// Every response reports its true version and coverage, and meets the availability and latency limits.
        Responses = "responses",
        /// No response contradicts an acknowledged opt-out, block or take-down.
        Consent = "consent",
        /// Consent, blocks, events, stored recommendations and erasures hold under all ids of a merged person.
        Merges = "merges",
        /// A backup or export that is taken under load contains every acknowledged event once, and no half-finished
        /// merge or erasure.
        Backups = "backups",
        /// No acknowledged key, scenario, import or collection is lost, none that was removed returns, and no import
        /// number is reused.
        Metadata = "metadata",
        /// No list contains an item of another collection.
        Collections = "collections",
        /// Each term has at most one leader, logs match, leaders have all committed entries, and the commit index never
        /// decreases.
        Raft = "raft",
        /// The cluster recovers in time after all faults are healed.
        Liveness = "liveness",
        /// The run exercised the faults and situations that its scenario requires.
        Coverage = "coverage",
        /// Every warning, error and panic in the logs is explained by a fault or by the scenario.
        Logs = "logs",
    }
}

/// The conditions that a run must meet to pass.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Expectations {
    /// The number of queries that may fail on healthy gateways.
    pub failed_queries_max: u64,
    /// Maximum p99 latency of answered queries while no fault is active; `None` disables the check.
    pub p99_ms_max: Option<u64>,
    /// The maximum ratio of p90 query latency in the chaos phase to that in the baseline; `None` disables the check.
    pub slowdown_max: Option<f64>,
    /// The time allowed for new writes to succeed after healing, in addition to the time allowed for elections.
    pub writes_after_heal_ms: u64,
    /// If true, all replica moves must have finished by the end of the run.
    pub moves_must_finish: bool,
    pub checkers: Vec<CheckerKind>,
    /// Minimum counts of observed events. A run with fewer has exercised too little to prove anything, and fails.
    pub observations: BTreeMap<ObservationKind, u64>,
    /// Minimum counts of injected faults. A run with fewer has exercised too little to prove anything, and fails.
    pub faults: BTreeMap<FaultKind, u64>,
    /// Substrings of log lines that are expected in this scenario, in addition to those that its faults explain.
    pub logs: Vec<String>,
}

impl Default for Expectations {
    fn default() -> Expectations {
        Expectations {
            failed_queries_max: 0,
            p99_ms_max: None,
            slowdown_max: None,
            writes_after_heal_ms: 5_000,
            moves_must_finish: true,
            checkers: CheckerKind::ALL.to_vec(),
            observations: BTreeMap::new(),
            faults: BTreeMap::new(),
            logs: Vec::new(),
        }
    }
}
