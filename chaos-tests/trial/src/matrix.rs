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
    /// The feature that Docent lacks for it, if any.
    pub missing_feature: Option<&'static str>,
}

const SIM_AND_LOCAL: &[BackendKind] = &[BackendKind::Sim, BackendKind::Local];
const LOCAL_ONLY: &[BackendKind] = &[BackendKind::Local];
const ALL_BACKENDS: &[BackendKind] = &[BackendKind::Sim, BackendKind::Local, BackendKind::Drill];

const fn row(name: &'static str, what: &'static str, worlds: &'static [BackendKind]) -> MatrixRow {
    MatrixRow { name, description: what, backends: worlds, missing_feature: None }
}

const fn unsupported_row(
    name: &'static str,
    what: &'static str,
    worlds: &'static [BackendKind],
    lacks: &'static str,
) -> MatrixRow {
    MatrixRow { name, description: what, backends: worlds, missing_feature: Some(lacks) }
}

/// All required scenarios.
pub const MATRIX: &[MatrixRow] = &[
    row("leader-loss", "the node that leads most shards is killed", ALL_BACKENDS),
    row("follower-loss", "a node that leads few shards is killed", ALL_BACKENDS),
    row("node-loss-under-write-load", "a node is killed while many events come in", ALL_BACKENDS),
    row("rolling-restart", "every member is restarted in order, one after the other", ALL_BACKENDS),
    row("whole-cluster-kill", "every process is killed at once and started again", SIM_AND_LOCAL),
    row("whole-cluster-power-loss", "every process ends at once and nothing unsynced is left", SIM_AND_LOCAL),
    row("coordinator-leader-loss", "the coordinator that leads is killed", ALL_BACKENDS),
    row("coordinator-quorum-loss", "most coordinators are dead: queries and events go on", SIM_AND_LOCAL),
    row("partition-symmetric", "a node is cut off from everybody", SIM_AND_LOCAL),
    row("partition-asymmetric", "a node hears nobody, or is heard by nobody", SIM_AND_LOCAL),
    row("partition-bridge", "two nodes hear only the third, not each other", SIM_AND_LOCAL),
    row("minority-leader", "a leader is isolated with its clients: no stale read, no zombie ack", SIM_AND_LOCAL),
    row("refused-leader", "a leader is taken for dead while it serves its clients: no stale read", SIM_AND_LOCAL),
    row("pause-between-check-and-reply", "a leader is stopped between its check and its reply", SIM_AND_LOCAL),
    row("flapping-node", "a node comes and goes: the term must not climb", SIM_AND_LOCAL),
    row("slow-disk", "the syncs of a node are slow", SIM_AND_LOCAL),
    row("full-disk", "a node's disk is full: writes refused, reads go on", SIM_AND_LOCAL),
    row("sync-error", "the syncs of a node fail", SIM_AND_LOCAL),
    row("clock-jump", "a node's clock jumps: no promise depends on it", SIM_AND_LOCAL),
    row("join", "a node joins under load", ALL_BACKENDS),
    row("drain", "a node gives everything away under load", ALL_BACKENDS),
    row("replace", "a dead node is replaced", SIM_AND_LOCAL),
    row("shard-there-and-back", "a shard moves from A to B and back to A", SIM_AND_LOCAL),
    row("move-kill-begun-coordinator", "the coordinators' leader dies when a move begins", SIM_AND_LOCAL),
    row("move-kill-begun-source", "a move's source dies when it begins", SIM_AND_LOCAL),
    row("move-kill-begun-target", "a move's target dies when it begins", SIM_AND_LOCAL),
    row("move-kill-learner-coordinator", "the coordinators' leader dies while the new replica learns", SIM_AND_LOCAL),
    row("move-kill-learner-source", "a move's source dies while the new replica learns", SIM_AND_LOCAL),
    row("move-kill-learner-target", "a move's target dies while it learns", SIM_AND_LOCAL),
    row("move-kill-joint-coordinator", "the coordinators' leader dies while the membership is joint", SIM_AND_LOCAL),
    row("move-kill-joint-source", "a move's source dies while the membership is joint", SIM_AND_LOCAL),
    row("move-kill-joint-target", "a move's target dies while the membership is joint", SIM_AND_LOCAL),
    row("move-kill-leaving-coordinator", "the coordinators' leader dies while the old replica leaves", SIM_AND_LOCAL),
    row("move-kill-leaving-source", "a move's source dies while its replica leaves", SIM_AND_LOCAL),
    row("move-kill-leaving-target", "a move's target dies while the old replica leaves", SIM_AND_LOCAL),
    row("training-kill-at-90", "the driver of a training is killed when 90 % is done", LOCAL_ONLY),
    unsupported_row(
        "training-duplicate-push",
        "every push of gradients comes twice",
        SIM_AND_LOCAL,
        "no scenario: a test makes every request between trainers twice (it::training, and in one process docent-train)",
    ),
    row("training-network-cut", "a host of a training is cut off", LOCAL_ONLY),
    row("activations-under-load", "50 activations under load, with kills", SIM_AND_LOCAL),
    row("opt-out-race", "opt-outs race queries on other gateways", ALL_BACKENDS),
    row("block-race", "block lists race queries on other gateways", ALL_BACKENDS),
    row("take-down-race", "take-downs race queries on other gateways", ALL_BACKENDS),
    row("zone-loss", "every member of a zone is lost", SIM_AND_LOCAL),
    row(
        "majority-lost-for-good",
        "most replicas of a shard are gone for good: what is lost is said exactly",
        LOCAL_ONLY,
    ),
    row("overload", "five times the load, open loop, and recovery", LOCAL_ONLY),
    row("gray-failure", "one node is ten times slower", SIM_AND_LOCAL),
    row("late-syncs", "a node dies while its disk is late, and a newcomer is filled from its log", LOCAL_ONLY),
    row("coordinator-replaced", "a coordinator starts on an empty directory while another is dead", LOCAL_ONLY),
    row("old-copy", "a node goes on from an old copy of its directory", LOCAL_ONLY),
    row("dead-target", "a node dies for good while replicas are on their way to it", LOCAL_ONLY),
    row("one-replica", "a node drains where each shard has one replica", SIM_AND_LOCAL),
    row("heavy-account", "queries for an account that has seen 20,000 items, beside everybody else's", LOCAL_ONLY),
    row("growing-catalogue", "a training after the catalogue has grown tenfold", LOCAL_ONLY),
    row("second-thoughts", "events are taken back and their meaning changes while nodes die", LOCAL_ONLY),
    row("greedy-readers", "clients that ask for hundreds of long lists at a time", LOCAL_ONLY),
    row("slow-readers", "clients that ask for megabytes and hardly read them", LOCAL_ONLY),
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
            ImplementationState::Unwritten => format!("nobody wrote {} for the {}", self.row.name, self.backend),
            ImplementationState::MissingFeature => self.row.missing_feature.unwrap_or_default().to_owned(),
        }
    }
}

/// Returns the status of each required scenario on each of its backends, given the pairs that the runner implements.
///
/// Scenarios outside the matrix are ignored. A row with a missing feature is reported as such even if it is in `built`.
pub fn scenario_statuses(built: &[(&str, BackendKind)]) -> Vec<ScenarioStatus> {
    let each = MATRIX.iter().flat_map(|row| row.backends.iter().map(move |world| (row, *world)));
    let standing = each.map(|(row, world)| {
        let state = match (row.missing_feature, built.contains(&(row.name, world))) {
            (Some(_), _) => ImplementationState::MissingFeature,
            (None, true) => ImplementationState::Implemented,
            (None, false) => ImplementationState::Unwritten,
        };
        ScenarioStatus { row, backend: world, state }
    });
    standing.collect()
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
    fn every_phase_of_a_move_is_attacked_at_all_three_parties() {
        for phase in crate::schedule::MovePhase::ALL {
            for party in ["coordinator", "source", "target"] {
                assert!(find(&format!("move-kill-{phase}-{party}")).is_some(), "{phase} {party}");
            }
        }
    }

    #[test]
    fn what_nobody_built_counts_as_missing_and_what_docent_lacks_says_so() {
        let standings =
            scenario_statuses(&[("leader-loss", BackendKind::Local), ("training-duplicate-push", BackendKind::Local)]);
        let state = |name: &str, backend| {
            standings.iter().find(|one| one.row.name == name && one.backend == backend).map(|one| one.state)
        };
        assert_eq!(state("leader-loss", BackendKind::Local), Some(ImplementationState::Implemented));
        assert_eq!(state("leader-loss", BackendKind::Sim), Some(ImplementationState::Unwritten));
        assert_eq!(state("training-duplicate-push", BackendKind::Local), Some(ImplementationState::MissingFeature));
        assert!(
            standings
                .iter()
                .all(|one| (one.state == ImplementationState::Implemented) == one.missing_reason().is_empty())
        );
    }
}
