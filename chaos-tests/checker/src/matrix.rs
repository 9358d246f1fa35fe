//! The matrix of required scenarios. A scenario that is not implemented is reported as missing, never as passed.

use crate::backend::BackendKind;
use crate::text::named;

/// A required scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MatrixRow {
    /// The name, which matches [`crate::ChaosScenario::name`].
    pub name: &'static str,
    /// A description of the scenario.
    pub description: &'static str,
    /// The backends on which the scenario is required.
    pub backends: &'static [BackendKind],
    /// The feature that the scenario needs and Docent lacks, if any.
    pub missing_feature: Option<&'static str>,
}

const SIM_AND_LOCAL: &[BackendKind] = &[BackendKind::Sim, BackendKind::Local];
const LOCAL_ONLY: &[BackendKind] = &[BackendKind::Local];
const ALL_BACKENDS: &[BackendKind] = &[BackendKind::Sim, BackendKind::Local, BackendKind::Drill];

const fn row(name: &'static str, description: &'static str, backends: &'static [BackendKind]) -> MatrixRow {
    MatrixRow { name, description, backends, missing_feature: None }
}

const fn unsupported_row(
    name: &'static str,
    description: &'static str,
    backends: &'static [BackendKind],
    missing_feature: &'static str,
) -> MatrixRow {
    MatrixRow { name, description, backends, missing_feature: Some(missing_feature) }
}

/// All required scenarios.
pub const MATRIX: &[MatrixRow] = &[
    row("leader-loss", "the node that leads most shards is killed", ALL_BACKENDS),
    row("follower-loss", "a node that leads few shards is killed", ALL_BACKENDS),
    row("node-loss-under-write-load", "a node is killed under a heavy write load", ALL_BACKENDS),
    row("rolling-restart", "every member is restarted gracefully, one at a time", ALL_BACKENDS),
    row("whole-cluster-kill", "every process is killed at once and started again", SIM_AND_LOCAL),
    row("whole-cluster-power-loss", "every process loses power at once, and unsynced writes are lost", SIM_AND_LOCAL),
    row("coordinator-leader-loss", "the coordinator leader is killed", ALL_BACKENDS),
    row("coordinator-quorum-loss", "the coordinators lose quorum: queries and events still succeed", SIM_AND_LOCAL),
    row("partition-symmetric", "a node is partitioned from all other members", SIM_AND_LOCAL),
    row("partition-asymmetric", "a node loses all inbound or all outbound traffic", SIM_AND_LOCAL),
    row("partition-bridge", "two nodes can reach a third, but not each other", SIM_AND_LOCAL),
    row("minority-leader", "a leader is isolated with its clients: no stale read, no false ack", SIM_AND_LOCAL),
    row("refused-leader", "a leader is presumed dead while it serves clients: no stale read", SIM_AND_LOCAL),
    row("pause-between-check-and-reply", "a leader pauses between its leadership check and its reply", SIM_AND_LOCAL),
    row("flapping-node", "a node repeatedly disconnects: the term must not keep rising", SIM_AND_LOCAL),
    row("slow-disk", "fsync is slow on one node", SIM_AND_LOCAL),
    row("full-disk", "a node's disk is full: writes are rejected, reads succeed", SIM_AND_LOCAL),
    row("sync-error", "fsync fails on one node", SIM_AND_LOCAL),
    row("clock-jump", "a node's clock jumps: all guarantees still hold", SIM_AND_LOCAL),
    row("join", "a node joins under load", ALL_BACKENDS),
    row("drain", "a node is drained under load", ALL_BACKENDS),
    row("replace", "a dead node is replaced", SIM_AND_LOCAL),
    row("self-replace", "a node restarts with an empty volume and replaces itself", SIM_AND_LOCAL),
    row("shard-move-and-return", "a shard moves from A to B and back to A", SIM_AND_LOCAL),
    row("shard-splits", "shards are split while their leaders die", SIM_AND_LOCAL),
    row("move-kill-begun-coordinator", "the coordinator leader dies when a move begins", SIM_AND_LOCAL),
    row("move-kill-begun-source", "a move's source node dies when the move begins", SIM_AND_LOCAL),
    row("move-kill-begun-target", "a move's target node dies when the move begins", SIM_AND_LOCAL),
    row("move-kill-learner-coordinator", "the coordinator leader dies while the learner catches up", SIM_AND_LOCAL),
    row("move-kill-learner-source", "a move's source dies while the learner catches up", SIM_AND_LOCAL),
    row("move-kill-learner-target", "a move's target dies while it catches up", SIM_AND_LOCAL),
    row("move-kill-joint-coordinator", "the coordinator leader dies during joint consensus", SIM_AND_LOCAL),
    row("move-kill-joint-source", "a move's source dies during joint consensus", SIM_AND_LOCAL),
    row("move-kill-joint-target", "a move's target dies during joint consensus", SIM_AND_LOCAL),
    row("move-kill-leaving-coordinator", "the coordinator leader dies while the old replica leaves", SIM_AND_LOCAL),
    row("move-kill-leaving-source", "a move's source dies while its replica leaves", SIM_AND_LOCAL),
    row("move-kill-leaving-target", "a move's target dies while the old replica leaves", SIM_AND_LOCAL),
    row("training-kill-at-90", "the driver of a training job is killed at 90 % progress", LOCAL_ONLY),
    unsupported_row(
        "training-duplicate-push",
        "every gradient push is delivered twice",
        SIM_AND_LOCAL,
        "no scenario: the tests in it::training and docent-train duplicate every request between workers",
    ),
    row("training-network-cut", "a training worker is partitioned from the cluster", LOCAL_ONLY),
    row("activations-under-load", "model versions are activated repeatedly under load, with kills", SIM_AND_LOCAL),
    row("opt-out-race", "users opt out while other nodes serve their queries", ALL_BACKENDS),
    row("block-race", "users block items while other nodes serve their queries", ALL_BACKENDS),
    row("take-down-race", "items are taken down while other nodes serve queries", ALL_BACKENDS),
    row("zone-loss", "every member of a zone is lost", SIM_AND_LOCAL),
    row("permanent-quorum-loss", "a shard permanently loses quorum: the data loss is reported exactly", LOCAL_ONLY),
    row("overload", "open-loop load rises fivefold, and the cluster recovers afterwards", LOCAL_ONLY),
    row("gray-failure", "one node is ten times slower", SIM_AND_LOCAL),
    row("late-syncs", "a node with delayed fsyncs dies, and a new replica catches up from its log", LOCAL_ONLY),
    row("coordinator-replaced", "a coordinator starts on an empty directory while another is down", LOCAL_ONLY),
    row("stale-data-directory", "a node restarts from a stale copy of its data directory", LOCAL_ONLY),
    row("dead-target", "a node fails permanently while replicas are moving to it", LOCAL_ONLY),
    row("one-replica", "a node is drained with a replication factor of 1", SIM_AND_LOCAL),
    row("heavy-account", "a user with 20,000 seen items is queried alongside normal traffic", LOCAL_ONLY),
    row("growing-catalog", "a model is trained after the catalog has grown tenfold", LOCAL_ONLY),
    row(
        "event-deletion-and-schema-change",
        "events are deleted and the event schema changes while nodes are killed",
        LOCAL_ONLY,
    ),
    row("exposure", "lists are ranked by clicks and impressions during failovers and splits", LOCAL_ONLY),
    row("shop-lists", "buy again, bought together, reserves and rows are requested during failovers", LOCAL_ONLY),
    row("greedy-readers", "clients send hundreds of concurrent requests for long lists", LOCAL_ONLY),
    row("slow-readers", "clients request megabytes and read the responses very slowly", LOCAL_ONLY),
];

named! {
    /// The implementation status of a scenario on a backend.
    "state of a scenario" ImplementationState {
        /// The scenario can be run.
        Implemented = "built",
        /// Docent supports the scenario, but it has not been written.
        Unwritten = "missing: not written",
        /// The scenario needs a feature that Docent does not have yet.
        MissingFeature = "missing: feature",
    }
}

/// The status of one scenario on one backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScenarioStatus {
    pub row: &'static MatrixRow,
    pub backend: BackendKind,
    pub state: ImplementationState,
}

impl ScenarioStatus {
    /// Returns the reason that the scenario is missing, or an empty string if it is implemented.
    pub fn missing_reason(&self) -> String {
        match self.state {
            ImplementationState::Implemented => String::new(),
            ImplementationState::Unwritten => {
                format!("{} is not implemented for the {} backend", self.row.name, self.backend)
            }
            ImplementationState::MissingFeature => self.row.missing_feature.unwrap_or_default().to_owned(),
        }
    }
}

/// Returns the status of each required scenario on each of its backends, given the pairs that the runner implements.
///
/// Scenarios outside the matrix are ignored. A row with a missing feature is reported as such even if it is in `built`.
pub fn scenario_statuses(built: &[(&str, BackendKind)]) -> Vec<ScenarioStatus> {
    let mut statuses = Vec::new();
    for row in MATRIX {
        for &backend in row.backends {
            let state = if row.missing_feature.is_some() {
                ImplementationState::MissingFeature
            } else if built.contains(&(row.name, backend)) {
                ImplementationState::Implemented
            } else {
                ImplementationState::Unwritten
            };
            statuses.push(ScenarioStatus { row, backend, state });
        }
    }
    statuses
}

/// Returns the row with the given name, if there is one.
pub fn find(name: &str) -> Option<&'static MatrixRow> {
    MATRIX.iter().find(|row| row.name == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn names_are_unique_and_fit_a_scenario() {
        let names: BTreeSet<&str> = MATRIX.iter().map(|row| row.name).collect();
        assert_eq!(names.len(), MATRIX.len());
        let is_word = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
        assert!(names.iter().all(|name| name.len() <= 64 && name.bytes().all(is_word)));
        assert!(MATRIX.iter().all(|row| !row.backends.is_empty() && !row.description.is_empty()));
    }

    #[test]
    fn every_phase_of_a_move_has_a_scenario_for_each_participant() {
        for phase in crate::schedule::MovePhase::ALL {
            for party in ["coordinator", "source", "target"] {
                assert!(find(&format!("move-kill-{phase}-{party}")).is_some(), "{phase} {party}");
            }
        }
    }

    #[test]
    fn unimplemented_and_unsupported_scenarios_are_reported_as_missing() {
        let statuses =
            scenario_statuses(&[("leader-loss", BackendKind::Local), ("training-duplicate-push", BackendKind::Local)]);
        let state = |name: &str, backend| {
            statuses
                .iter()
                .find(|status| status.row.name == name && status.backend == backend)
                .map(|status| status.state)
        };
        assert_eq!(state("leader-loss", BackendKind::Local), Some(ImplementationState::Implemented));
        assert_eq!(state("leader-loss", BackendKind::Sim), Some(ImplementationState::Unwritten));
        assert_eq!(state("training-duplicate-push", BackendKind::Local), Some(ImplementationState::MissingFeature));
        assert!(
            statuses
                .iter()
                .all(|status| (status.state == ImplementationState::Implemented) == status.missing_reason().is_empty())
        );
    }
}
