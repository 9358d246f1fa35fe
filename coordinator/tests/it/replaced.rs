//! Tests of coordinators whose data directories are lost or stale.

use crate::cluster::CoordinatorTestCluster;
use docent_coordinator::{Coordinator, CoordinatorSettings};
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_runtime::{Platform, Supervisor};
use docent_types::NodeId;
use std::path::Path;
use std::time::Duration;

fn default_settings(_: &mut CoordinatorSettings) {}

/// A wait that is far longer than an election takes.
const ELECTION_WAIT: Duration = Duration::from_secs(4);

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        if entry.path().is_dir() {
            copy(&entry.path(), &to.join(entry.file_name()));
        } else {
            std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
        }
    }
}

impl CoordinatorTestCluster {
    fn wipe(&self, position: usize) {
        std::fs::remove_dir_all(&self.settings[position].data_dir).unwrap();
    }

    fn replica(&self, position: usize) -> u64 {
        self.processes[position].as_ref().unwrap().coordinator.group().replica_id()
    }

    /// Waits until the voters are exactly the running coordinators, and that membership is committed and not joint.
    fn wait_voters(&self) {
        let mut running: Vec<u64> =
            self.processes.iter().flatten().map(|process| process.coordinator.group().replica_id()).collect();
        running.sort_unstable();
        self.poll("every coordinator's vote", || {
            let mut statuses = self.processes.iter().flatten().map(|process| process.coordinator.group().status());
            let is_settled = |status: docent_raft::GroupStatus| {
                let mut voters = status.voters.to_vec();
                voters.sort_unstable();
                voters == running && !status.is_joint && status.membership_index <= status.commit_index
            };
            statuses.all(is_settled).then_some(())
        });
    }
}

#[test]
fn an_acknowledged_change_outlives_an_emptied_coordinator_while_another_one_is_down() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    assert_eq!(cluster.join(1), NodeId(101));
    cluster.wait("the node", |metadata| metadata.nodes.len() == 1);
    // The first coordinator misses the next change.
    cluster.kill(0);
    assert_eq!(cluster.join(2), NodeId(102));
    cluster.wait("the second node", |metadata| metadata.nodes.len() == 2);
    cluster.kill(1);
    cluster.kill(2);
    cluster.wipe(2);
    cluster.restart(0);
    cluster.restart(2);
    // These two coordinators would form a majority if the one with the empty directory still counted as its old
    // replica.
    std::thread::sleep(ELECTION_WAIT);
    let outcome = cluster.call_coordinator(0, &CoordinatorRequest::Join(cluster.join_request(3)));
    assert!(outcome.is_err(), "no running coordinator knows node 102, yet a join returned {outcome:?}");
    cluster.restart(1);
    cluster.wait_voters();
    let metadata = cluster.wait("all nodes to appear in the metadata", |metadata| metadata.nodes.len() == 2);
    assert!(metadata.nodes.contains_key(&NodeId(102)));
    assert_eq!(cluster.join(4), NodeId(103), "a node id must not be reused");
}

#[test]
fn a_coordinator_is_replaced_by_one_on_an_empty_directory() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    cluster.join(1);
    cluster.wait_voters();
    let leader = cluster.leader();
    let before = cluster.replica(leader);
    cluster.kill(leader);
    cluster.wipe(leader);
    cluster.restart(leader);
    assert_ne!(cluster.replica(leader), before, "the coordinator should have a new replica id");
    cluster.wait_voters();
    // The replacement is a voter: together with one other coordinator it forms a quorum.
    cluster.kill((leader + 1) % 3);
    cluster.join(2);
    cluster.wait("the second node", |metadata| metadata.nodes.len() == 2);
}

#[test]
fn a_coordinator_with_a_stale_directory_rejoins_as_a_new_replica() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    cluster.join(1);
    cluster.wait("the node", |metadata| metadata.nodes.len() == 1);
    let follower = (cluster.leader() + 1) % 3;
    let saved = cluster.dir.path().join("saved");
    let dir = cluster.settings[follower].data_dir.clone();
    cluster.stop(follower);
    copy(&dir, &saved);
    cluster.restart(follower);
    let before = cluster.replica(follower);
    for nonce in 2..=4 {
        cluster.join(nonce);
    }
    cluster.wait("four nodes", |metadata| metadata.nodes.len() == 4);
    cluster.stop(follower);
    cluster.restart(follower);
    assert_eq!(cluster.replica(follower), before, "a restart should not change the replica id");
    cluster.wait("the restarted coordinator to catch up", |metadata| metadata.nodes.len() == 4);
    cluster.kill(follower);
    cluster.wipe(follower);
    copy(&saved, &dir);
    cluster.leader();
    cluster.restart(follower);
    assert_ne!(
        cluster.replica(follower),
        before,
        "a coordinator that lost acknowledged entries should get a new replica id"
    );
    cluster.wait_voters();
    cluster.wait("all nodes to appear in the metadata", |metadata| metadata.nodes.len() == 4);
}

#[test]
fn the_last_coordinator_with_metadata_can_recover_alone_and_replicate_to_the_others() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    let node = cluster.join(1);
    cluster.wait("the node", |metadata| metadata.nodes.contains_key(&node));
    cluster.wait_voters();
    let recover = |cluster: &CoordinatorTestCluster, position: usize| {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
        let settings = cluster.settings[position].clone();
        // The node is only an entry in the metadata, so it cannot send its copy.
        runtime.block_on(Coordinator::recover(settings, Platform::real(), Supervisor::new(), [node].into()))
    };
    cluster.stop(0);
    let error = recover(&cluster, 0).unwrap_err();
    assert!(error.message.contains("start this one too"), "{error}");
    for position in [1, 2] {
        cluster.kill(position);
        cluster.wipe(position);
    }
    recover(&cluster, 0).unwrap();
    for position in 0..3 {
        cluster.restart(position);
    }
    cluster.wait_voters();
    cluster.wait("the metadata", |metadata| metadata.nodes.contains_key(&node));
    assert_ne!(cluster.join(2), node);
    let Ok(CoordinatorResponse::Problems(report)) = cluster.request(&CoordinatorRequest::ListProblems) else {
        panic!("the coordinator did not return the list of problems")
    };
    assert!(report.problems.iter().all(|problem| problem.shard.is_none()), "{report:?}");
}

#[test]
fn one_coordinator_becomes_three() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    let all = cluster.settings[0].coordinators.clone();
    for position in 0..3 {
        cluster.kill(position);
        cluster.wipe(position);
    }
    cluster.settings[0].coordinators.truncate(1);
    cluster.restart(0);
    let node = cluster.join(1);
    cluster.stop(0);
    cluster.settings[0].coordinators = all;
    for position in 0..3 {
        cluster.restart(position);
    }
    cluster.wait_voters();
    cluster.wait("the metadata", |metadata| metadata.nodes.contains_key(&node) && metadata.coordinators.len() == 3);
}
