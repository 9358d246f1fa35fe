//! The matrix of required scenarios. A scenario that is not implemented is reported as missing, never as passed.

use crate::text::named;
use crate::world::WorldKind;

/// A required scenario.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Row {
    /// The name, which matches [`crate::ChaosScenario::name`].
    pub name: &'static str,
    /// A description of the scenario.
    pub what: &'static str,
    /// The backends on which the scenario is required.
    pub worlds: &'static [WorldKind],
    /// The feature that Docent lacks for it, if any.
    pub lacks: Option<&'static str>,
}

const BOTH: &[WorldKind] = &[WorldKind::Sim, WorldKind::Lab];
const LAB: &[WorldKind] = &[WorldKind::Lab];
const ALL: &[WorldKind] = &[WorldKind::Sim, WorldKind::Lab, WorldKind::Drill];

const fn row(name: &'static str, what: &'static str, worlds: &'static [WorldKind]) -> Row {
    Row { name, what, worlds, lacks: None }
}

const fn lacking(name: &'static str, what: &'static str, worlds: &'static [WorldKind], lacks: &'static str) -> Row {
    Row { name, what, worlds, lacks: Some(lacks) }
}

/// All required scenarios.
pub const MATRIX: &[Row] = &[
    row("leader-loss", "the node that leads most shards is killed", ALL),
    row("follower-loss", "a node that leads few shards is killed", ALL),
    row("node-loss-under-write-load", "a node is killed while many events come in", ALL),
    row("rolling-restart", "every member is restarted in order, one after the other", ALL),
    row("whole-cluster-kill", "every process is killed at once and started again", BOTH),
    row("whole-cluster-power-loss", "every process ends at once and nothing unsynced is left", BOTH),
    row("coordinator-leader-loss", "the coordinator that leads is killed", ALL),
    row("coordinator-quorum-loss", "most coordinators are dead: queries and events go on", BOTH),
    row("partition-symmetric", "a node is cut off from everybody", BOTH),
    row("partition-asymmetric", "a node hears nobody, or is heard by nobody", BOTH),
    row("partition-bridge", "two nodes hear only the third, not each other", BOTH),
    row("minority-leader", "a leader is isolated with its clients: no stale read, no zombie ack", BOTH),
    row("refused-leader", "a leader is taken for dead while it serves its clients: no stale read", BOTH),
    row("pause-between-check-and-reply", "a leader is stopped between its check and its reply", BOTH),
    row("flapping-node", "a node comes and goes: the term must not climb", BOTH),
    row("slow-disk", "the syncs of a node are slow", BOTH),
    row("full-disk", "a node's disk is full: writes refused, reads go on", BOTH),
    row("sync-error", "the syncs of a node fail", BOTH),
    row("clock-jump", "a node's clock jumps: no promise depends on it", BOTH),
    row("join", "a node joins under load", ALL),
    row("drain", "a node gives everything away under load", ALL),
    row("replace", "a dead node is replaced", BOTH),
    row("shard-there-and-back", "a shard moves from A to B and back to A", BOTH),
    row("move-kill-begun-coordinator", "the coordinators' leader dies when a move begins", BOTH),
    row("move-kill-begun-source", "a move's source dies when it begins", BOTH),
    row("move-kill-begun-target", "a move's target dies when it begins", BOTH),
    row("move-kill-learner-coordinator", "the coordinators' leader dies while the new replica learns", BOTH),
    row("move-kill-learner-source", "a move's source dies while the new replica learns", BOTH),
    row("move-kill-learner-target", "a move's target dies while it learns", BOTH),
    row("move-kill-joint-coordinator", "the coordinators' leader dies while the membership is joint", BOTH),
    row("move-kill-joint-source", "a move's source dies while the membership is joint", BOTH),
    row("move-kill-joint-target", "a move's target dies while the membership is joint", BOTH),
    row("move-kill-leaving-coordinator", "the coordinators' leader dies while the old replica leaves", BOTH),
    row("move-kill-leaving-source", "a move's source dies while its replica leaves", BOTH),
    row("move-kill-leaving-target", "a move's target dies while the old replica leaves", BOTH),
    row("training-kill-at-90", "the driver of a training is killed when 90 % is done", LAB),
    lacking(
        "training-duplicate-push",
        "every push of gradients comes twice",
        BOTH,
        "no scenario: a test makes every request between trainers twice (it::training, and in one process docent-train)",
    ),
    row("training-network-cut", "a host of a training is cut off", LAB),
    row("activations-under-load", "50 activations under load, with kills", BOTH),
    row("opt-out-race", "opt-outs race queries on other gateways", ALL),
    row("block-race", "block lists race queries on other gateways", ALL),
    row("take-down-race", "take-downs race queries on other gateways", ALL),
    row("zone-loss", "every member of a zone is lost", BOTH),
    row("majority-lost-for-good", "most replicas of a shard are gone for good: what is lost is said exactly", LAB),
    row("overload", "five times the load, open loop, and recovery", LAB),
    row("gray-failure", "one node is ten times slower", BOTH),
    row("late-syncs", "a node dies while its disk is late, and a newcomer is filled from its log", LAB),
    row("coordinator-replaced", "a coordinator starts on an empty directory while another is dead", LAB),
    row("old-copy", "a node goes on from an old copy of its directory", LAB),
    row("dead-target", "a node dies for good while replicas are on their way to it", LAB),
    row("one-replica", "a node drains where each shard has one replica", BOTH),
    row("heavy-account", "queries for an account that has seen 20,000 items, beside everybody else's", LAB),
    row("growing-catalogue", "a training after the catalogue has grown tenfold", LAB),
    row("second-thoughts", "events are taken back and their meaning changes while nodes die", LAB),
    row("greedy-readers", "clients that ask for hundreds of long lists at a time", LAB),
    row("slow-readers", "clients that ask for megabytes and hardly read them", LAB),
];

named! {
    /// The implementation status of a scenario on a backend.
    "state of a scenario" State {
        /// The scenario can be run.
        Built = "built",
        /// Docent supports the scenario, but it has not been written.
        Unwritten = "missing: not written",
        /// The scenario needs a feature that Docent does not have yet.
        Lacking = "missing: feature",
    }
}

/// The status of one scenario on one backend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    pub row: &'static Row,
    pub world: WorldKind,
    pub state: State,
}

impl Standing {
    /// Returns the reason that the scenario is missing, or an empty string if it is implemented.
    pub fn why(&self) -> String {
        match self.state {
            State::Built => String::new(),
            State::Unwritten => format!("nobody wrote {} for the {}", self.row.name, self.world),
            State::Lacking => self.row.lacks.unwrap_or_default().to_owned(),
        }
    }
}

/// Returns the status of each required scenario on each of its backends, given the pairs that the runner implements.
///
/// Scenarios outside the matrix are ignored. A row with a missing feature is reported as such even if it is in `built`.
pub fn standings(built: &[(&str, WorldKind)]) -> Vec<Standing> {
    let each = MATRIX.iter().flat_map(|row| row.worlds.iter().map(move |world| (row, *world)));
    let standing = each.map(|(row, world)| {
        let state = match (row.lacks, built.contains(&(row.name, world))) {
            (Some(_), _) => State::Lacking,
            (None, true) => State::Built,
            (None, false) => State::Unwritten,
        };
        Standing { row, world, state }
    });
    standing.collect()
}

/// Returns the row with the given name, if there is one.
pub fn find(name: &str) -> Option<&'static Row> {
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
        assert!(MATRIX.iter().all(|row| !row.worlds.is_empty() && !row.what.is_empty()));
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
        let standings = standings(&[("leader-loss", WorldKind::Lab), ("training-duplicate-push", WorldKind::Lab)]);
        let state = |name: &str, world| {
            standings.iter().find(|one| one.row.name == name && one.world == world).map(|one| one.state)
        };
        assert_eq!(state("leader-loss", WorldKind::Lab), Some(State::Built));
        assert_eq!(state("leader-loss", WorldKind::Sim), Some(State::Unwritten));
        assert_eq!(state("training-duplicate-push", WorldKind::Lab), Some(State::Lacking));
        assert!(standings.iter().all(|one| (one.state == State::Built) == one.why().is_empty()));
    }
}
