//! Extends [`FaultBackend`] with what the runner needs from real processes: client addresses and observations.
//!
//! The local test cluster and drills implement it. The simulation has its own runner, because its clients run in
//! simulated time.

use crate::logs;
use crate::test_cluster::{self, backend::LocalBackend};
use docent_checker::history::Observation;
use docent_checker::{FaultBackend, MemberName};
use std::collections::BTreeSet;
use std::path::PathBuf;

/// A cluster of real processes on which a chaos run can be executed.
pub trait ProcessBackend: FaultBackend {
    /// The client-facing address of every past or present node, dead ones included, ordered by number. Called
    /// repeatedly, because nodes join.
    fn gateways(&self) -> Vec<(MemberName, String)>;

    /// Takes the observations since the last call. They must include every WARN, ERROR or panic line of the logs; other
    /// lines are optional. They also carry counts that only the backend knows, such as restarts and dropped packets.
    fn observe(&mut self) -> Vec<Observation>;

    /// Returns the path of the `docent` CLI, which the audit uses to export events and compare replicas.
    fn cli_path(&self) -> PathBuf;

    /// Returns the members' `raft.election_timeout_max_ms`, the longest time a follower waits before it starts an
    /// election.
    fn election_timeout_max_ms(&self) -> u64 {
        1_500
    }

    /// Returns the members whose disks are stalled so that a trigger does not miss the phase of a move.
    fn stalled_members(&self) -> BTreeSet<MemberName> {
        BTreeSet::new()
    }

    /// Returns the paths of the logs that are readable on this machine.
    fn log_paths(&self) -> Vec<(MemberName, PathBuf)>;
}

impl ProcessBackend for LocalBackend {
    fn stalled_members(&self) -> BTreeSet<MemberName> {
        self.nodes_with_held_syncs()
    }

    fn gateways(&self) -> Vec<(MemberName, String)> {
        let numbered_nodes = self.cluster().nodes.iter().zip(1..);
        numbered_nodes.map(|(node, number)| (MemberName::node(number), node.query_addr.clone())).collect()
    }

    fn observe(&mut self) -> Vec<Observation> {
        LocalBackend::observe(self)
    }

    fn cli_path(&self) -> PathBuf {
        // Starting the test cluster normally requires this binary, so the fallback is not expected to be used.
        test_cluster::docent_binary().unwrap_or_else(|_| PathBuf::from("docent"))
    }

    fn log_paths(&self) -> Vec<(MemberName, PathBuf)> {
        let coordinators = self
            .cluster()
            .coordinators
            .iter()
            .zip(1..)
            .map(|(process, number)| (MemberName::coordinator(number), process));
        let nodes = self.cluster().nodes.iter().zip(1..).map(|(process, number)| (MemberName::node(number), process));
        coordinators.chain(nodes).map(|(name, process)| (name, process.log_path().to_owned())).collect()
    }
}

/// Returns the last `lines` lines of every readable log, for diagnosing a failed run.
pub fn log_tails(backend: &dyn ProcessBackend, lines: usize) -> String {
    backend
        .log_paths()
        .into_iter()
        .map(|(member, path)| format!("--- {member}\n{}\n", logs::tail(&path, lines)))
        .collect()
}
