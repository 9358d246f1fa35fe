//! Tests that acknowledged writes survive failures, and that nothing is acknowledged before it is synced.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use docent_raft::{GroupStatus, ProposeError, RaftMessageKind};
use docent_runtime::disk::{CrashKind, Disk, DiskFile, DiskLock, DiskSpace, MemDisk, RealDisk};

use crate::cluster::{GROUP, RaftTestCluster, TEST_TIMEOUT, leader, member, options, propose, wait_for_agreed_leader};
use crate::latch::Latch;
use crate::state_machine::recorder;

/// The real disk, except that file syncs can be blocked.
#[derive(Clone, Default)]
pub(crate) struct BlockableDisk {
    sync_latch: Latch,
}

impl BlockableDisk {
    pub(crate) fn hold_syncs(&self, should_hold: bool) {
        self.sync_latch.set_closed(should_hold);
    }

    fn wrap(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(BlockableFile { file, sync_latch: self.sync_latch.clone() })
    }
}

struct BlockableFile {
    file: Arc<dyn DiskFile>,
    sync_latch: Latch,
}

impl DiskFile for BlockableFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }
    fn sync(&self) -> io::Result<Duration> {
        self.sync_latch.wait_until_open();
        self.file.sync()
    }
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
}

impl Disk for BlockableDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.create(path).map(|file| self.wrap(file))
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open(path).map(|file| self.wrap(file))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        RealDisk.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        RealDisk.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        RealDisk.sync_dir(dir)
    }
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>> {
        RealDisk.lock(path)
    }
    fn space(&self, dir: &Path) -> io::Result<DiskSpace> {
        RealDisk.space(dir)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proposal_is_not_acknowledged_before_its_sync() {
    let disk = BlockableDisk::default();
    let cluster = RaftTestCluster::with_disk(options(), Arc::new(disk.clone()));
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "open").await;
    disk.hold_syncs(true);
    let held = nodes[0].group.propose(Bytes::from_static(b"held"), Duration::from_millis(300)).await;
    assert!(matches!(held, Err(ProposeError::Unknown { .. })), "{held:?}");
    assert_eq!(nodes[0].state_machine.payloads().len(), 1, "an entry should not be applied before it is durable");
    disk.hold_syncs(false);
    // The proposal whose outcome was reported as unknown is committed later.
    propose(&nodes, "after").await;
    assert_eq!(nodes[0].state_machine.payloads(), ["open", "held", "after"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_the_loss_of_every_state_machine() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    for n in 0..40 {
        propose(&nodes, &format!("p{n}")).await;
    }
    let mut state_machines = Vec::new();
    for node in nodes {
        let id = node.id;
        let state_machine = node.stop(&cluster.net).await;
        state_machine.lose_power();
        assert!(state_machine.payloads().is_empty());
        state_machines.push((id, state_machine));
    }
    let mut nodes = Vec::new();
    for (id, state_machine) in state_machines {
        nodes.push(cluster.start(id, state_machine).await);
    }
    let last = propose(&nodes, "after").await;
    for node in &nodes {
        node.wait_applied(last.index).await;
        let expected: Vec<Bytes> = (0..40).map(|n| format!("p{n}").into()).chain(["after".into()]).collect();
        assert_eq!(node.state_machine.payloads(), expected);
    }
}

/// Regression test. A replica restarted with its state at index 598, its log at 594 and its snapshot at 400. As leader,
/// it sent that snapshot 90 times per second without ever bringing a new replica up to date.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_killed_on_a_slow_disk_can_lead_and_bring_a_new_one_up_to_date() {
    let disk = MemDisk::new();
    let mut cluster = RaftTestCluster::new(options());
    let mut nodes = vec![cluster.start(1, recorder()).await, cluster.start(2, recorder()).await];
    let real_disk = std::mem::replace(&mut cluster.disk, Arc::new(disk.clone()));
    nodes.push(cluster.start(3, recorder()).await);
    nodes[0].group.initialize((1..=3).map(member).collect()).await.unwrap();
    wait_for_agreed_leader(&nodes).await;
    if leader(&nodes).await == 2 {
        nodes[2].group.transfer_leadership(1, TEST_TIMEOUT).await.unwrap();
    }
    let first = propose(&nodes, "in the snapshot").await;
    nodes[2].wait_applied(first.index).await;
    let snapshot = nodes[2].group.snapshot_now().await.unwrap();
    nodes[2].wait("the log to be purged", |status| status.purged_index == snapshot).await;

    // Node 3 receives entries that the others have already committed, while its journal is stuck syncing another group.
    cluster.net.drop_appends_to(3);
    disk.hold_syncs(true);
    nodes[2].journal.group(GROUP + 1).save_vote(Bytes::from_static(b"vote"), Box::new(|_| {}));
    let mut last = first.index;
    for n in 0..10 {
        last = propose(&nodes[..2], &format!("p{n}")).await.index;
    }
    cluster.net.heal();
    nodes[2].wait("the entry to be committed", |status| status.commit_index >= Some(last)).await;

    // Allow enough time for a replica that does not wait for its disk to apply the entries.
    let leader_id = leader(&nodes[..2]).await as u64 + 1;
    let heartbeats = cluster.net.count(leader_id, RaftMessageKind::Heartbeat);
    cluster.net.wait_sent(leader_id, RaftMessageKind::Heartbeat, heartbeats + 20).await;
    disk.crash(CrashKind::KillProcess);
    let state_machine = nodes.remove(2).stop(&cluster.net).await;
    nodes.push(cluster.start(3, state_machine).await);
    nodes[2].wait_applied(last).await;

    let leader_index = leader(&nodes).await;
    nodes[leader_index].group.transfer_leadership(3, TEST_TIMEOUT).await.unwrap();
    cluster.disk = real_disk;
    let new = cluster.start(4, recorder()).await;
    nodes[2].group.add_learner(member(4), TEST_TIMEOUT).await.unwrap();
    new.wait_applied(last).await;
    assert_eq!(new.state_machine.payloads(), nodes[0].state_machine.payloads());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_committed_position_survives_a_restart_without_any_peer() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    let last = nodes[leader_index].propose("x").await.unwrap();
    let mut state_machines = Vec::new();
    for node in nodes {
        let id = node.id;
        state_machines.push((id, node.stop(&cluster.net).await));
    }
    let (id, state_machine) = state_machines.swap_remove(leader_index);
    state_machine.lose_power();
    // On its own, the restarted node can neither become leader nor learn of a commit, so it must have read the commit
    // index from its own disk.
    let node = cluster.start(id, state_machine).await;
    node.wait_applied(last.index).await;
    assert!(!node.group.status().is_leader());
    assert_eq!(node.state_machine.payloads(), ["x"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_machine_error_stops_the_group_and_is_reported_as_fatal() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "fine").await;
    nodes[0].state_machine.fail.store(true, std::sync::atomic::Ordering::SeqCst);
    let error = nodes[0].propose("fatal").await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    nodes[0].wait("the group to stop", |status: &GroupStatus| status.fatal_error.is_some()).await;
    let message = nodes[0].supervisor.wait_fatal().await;
    assert!(message.contains("raft group 7"), "{message}");
    let error = nodes[0].propose("after").await.unwrap_err();
    assert!(matches!(error, ProposeError::Fatal { .. } | ProposeError::Unknown { .. }), "{error}");
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Regression test. After a node was restored from a machine snapshot, the leader trusted its earlier acknowledgements
/// and never sent the missing entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_with_an_old_copy_of_its_log_catches_up_again() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_with_leader(3).await;
    let first = propose(&nodes, "first").await;
    let follower = nodes.remove((leader(&nodes).await + 1) % 3);
    let id = follower.id;
    let saved = cluster.dir(9);
    follower.wait_applied(first.index).await;
    follower.stop(&cluster.net).await;
    copy_dir(&cluster.dir(id), &saved);

    let follower = cluster.start(id, recorder()).await;
    let second = propose(&nodes, "second").await;
    follower.wait_applied(second.index).await;
    // Wait until the leader knows that the follower has everything.
    let leader_index = leader(&nodes).await;
    nodes[leader_index]
        .wait("the acknowledgement", |status| status.matched_indexes.get(&id) == Some(&Some(second.index)))
        .await;

    follower.stop(&cluster.net).await;
    std::fs::remove_dir_all(cluster.dir(id)).unwrap();
    copy_dir(&saved, &cluster.dir(id));
    let follower = cluster.start(id, recorder()).await;
    follower.wait_applied(second.index).await;
}
