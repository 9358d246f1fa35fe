//! Extends [`FaultBackend`] with what the runner needs from real processes: client addresses and observations.
//!
//! The local test cluster and drills implement it. The simulation has its own runner, because its clients run in
//! simulated time.

use crate::lab::{self, world::LabWorld};
use crate::logs;
use docent_trial::history::Observed;
use docent_trial::{Member, World};
use std::path::PathBuf;

/// A cluster of real processes on which a chaos run can be executed.
pub trait Stage: World {
    /// The client-facing address of every past or present node, dead ones included, ordered by number. Called
    /// repeatedly, because nodes join.
    fn gateways(&self) -> Vec<(Member, String)>;

    /// Takes the observations since the last call. They must include every WARN, ERROR or panic line of the logs; other
    /// lines are optional. They also carry counts that only the backend knows, such as restarts and dropped packets.
    fn observe(&mut self) -> Vec<Observed>;

    /// Returns the path of the `docent` CLI, which the audit uses to export events and compare replicas.
    fn tool(&self) -> PathBuf;

    /// Returns the members' `raft.election_timeout_max_ms`, the longest time a follower waits before it starts an
    /// election.
    fn election_timeout_max_ms(&self) -> u64 {
        1_500
    }

    /// Returns the paths of the logs that are readable on this machine.
    fn logs(&self) -> Vec<(Member, PathBuf)>;
}

impl Stage for LabWorld {
    fn gateways(&self) -> Vec<(Member, String)> {
        let named = |(node, number): (&lab::Member, u32)| (Member::node(number), node.query_addr.clone());
        self.lab().nodes.iter().zip(1..).map(named).collect()
    }

    fn observe(&mut self) -> Vec<Observed> {
        LabWorld::observe(self)
    }

    fn tool(&self) -> PathBuf {
        // Starting the test cluster normally requires this binary, so the fallback is not expected to be used.
        lab::docent().unwrap_or_else(|_| PathBuf::from("docent"))
    }

    fn logs(&self) -> Vec<(Member, PathBuf)> {
        let coordinators =
            self.lab().coordinators.iter().zip(1..).map(|(one, number)| (Member::coordinator(number), one));
        let nodes = self.lab().nodes.iter().zip(1..).map(|(one, number)| (Member::node(number), one));
        coordinators.chain(nodes).map(|(name, one)| (name, one.log().to_owned())).collect()
    }
}

/// Returns the last `lines` lines of every readable log, for diagnosing a failed run.
pub fn tails(stage: &dyn Stage, lines: usize) -> String {
    stage.logs().into_iter().map(|(member, path)| format!("--- {member}\n{}\n", logs::tail(&path, lines))).collect()
}
