//! Acknowledged means kept, and nothing is acknowledged before it is synced.

use std::io;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use bytes::Bytes;
use docent_raft::{GroupStatus, ProposeError, RaftMessageKind};
use docent_runtime::disk::{CrashKind, Disk, DiskFile, DiskLock, DiskSpace, MemDisk, RealDisk};

use crate::cluster::{GROUP, RaftTestCluster, TEST_TIMEOUT, leader, member, options, propose, wait_for_agreed_leader};
use crate::state_machine::recorder;

/// The real disk with a gate before every sync of a file.
#[derive(Clone, Default)]
pub(crate) struct GatedDisk {
    gate: Arc<(Mutex<bool>, Condvar)>,
}

impl GatedDisk {
    pub(crate) fn hold_syncs(&self, hold: bool) {
        *self.gate.0.lock().unwrap() = hold;
        self.gate.1.notify_all();
    }

    fn file(&self, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(GatedFile { file, gate: self.gate.clone() })
    }
}

struct GatedFile {
    file: Arc<dyn DiskFile>,
    gate: Arc<(Mutex<bool>, Condvar)>,
}

impl DiskFile for GatedFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.file.read_at(buf, offset)
    }
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_at(bytes, offset)
    }
    fn sync(&self) -> io::Result<Duration> {
        drop(self.gate.1.wait_while(self.gate.0.lock().unwrap(), |held| *held).unwrap());
        self.file.sync()
    }
    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }
}

impl Disk for GatedDisk {
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        RealDisk.create_dir_all(dir)
    }
    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        RealDisk.list(dir)
    }
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.create(path).map(|file| self.file(file))
    }
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        RealDisk.open(path).map(|file| self.file(file))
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
async fn a_proposal_is_not_answered_before_its_sync() {
    let disk = GatedDisk::default();
    let cluster = RaftTestCluster::with_disk(options(), Arc::new(disk.clone()));
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "open").await;
    disk.hold_syncs(true);
    let held = nodes[0].group.propose(Bytes::from_static(b"held"), Duration::from_millis(300)).await;
    assert!(matches!(held, Err(ProposeError::Unknown { .. })), "{held:?}");
    assert_eq!(nodes[0].state_machine.payloads().len(), 1, "nothing is applied before it is durable");
    disk.hold_syncs(false);
    // Unknown was the right word: it is committed after all.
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
    let mut machines = Vec::new();
    for node in nodes {
        let id = node.id;
        let machine = node.stop(&cluster.net).await;
        machine.lose_power();
        assert!(machine.payloads().is_empty());
        machines.push((id, machine));
    }
    let mut nodes = Vec::new();
    for (id, machine) in machines {
        nodes.push(cluster.start(id, machine).await);
    }
    let last = propose(&nodes, "after").await;
    for node in &nodes {
        node.wait_applied(last.index).await;
        let expected: Vec<Bytes> = (0..40).map(|n| format!("p{n}").into()).chain(["after".into()]).collect();
        assert_eq!(node.state_machine.payloads(), expected);
    }
}

/// Its state was at 598, its log ended at 594, its snapshot at 400: it led, and sent that snapshot 90 times a second.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_killed_on_a_slow_disk_can_lead_and_bring_a_new_one_up_to_date() {
    let disk = MemDisk::new();
    let mut cluster = RaftTestCluster::new(options());
    let mut nodes = vec![cluster.start(1, recorder()).await, cluster.start(2, recorder()).await];
    let real = std::mem::replace(&mut cluster.disk, Arc::new(disk.clone()));
    nodes.push(cluster.start(3, recorder()).await);
    nodes[0].group.initialize((1..=3).map(member).collect()).await.unwrap();
    wait_for_agreed_leader(&nodes).await;
    if leader(&nodes).await == 2 {
        nodes[2].group.transfer_leadership(1, TEST_TIMEOUT).await.unwrap();
    }
    let first = propose(&nodes, "in the snapshot").await;
    nodes[2].wait_applied(first.index).await;
    let snapshot = nodes[2].group.snapshot_now().await.unwrap();
    nodes[2].wait("the purge", |status| status.purged_index == snapshot).await;
    // It gets entries that the others have committed already, while its journal is busy with another group's.
    cluster.net.drop_appends_to(3);
    disk.hold_syncs(true);
    nodes[2].journal.group(GROUP + 1).save_vote(Bytes::from_static(b"vote"), Box::new(|_| {}));
    let mut last = first.index;
    for n in 0..10 {
        last = propose(&nodes[..2], &format!("p{n}")).await.index;
    }
    cluster.net.heal();
    nodes[2].wait("the commit", |status| status.commit_index >= Some(last)).await;
    // Time enough to apply, for whoever does not wait for the disk.
    let place = leader(&nodes[..2]).await as u64 + 1;
    let heartbeats = cluster.net.count(place, RaftMessageKind::Heartbeat);
    cluster.net.wait_sent(place, RaftMessageKind::Heartbeat, heartbeats + 20).await;
    disk.crash(CrashKind::KillProcess);
    let machine = nodes.remove(2).stop(&cluster.net).await;
    nodes.push(cluster.start(3, machine).await);
    nodes[2].wait_applied(last).await;
    let place = leader(&nodes).await;
    nodes[place].group.transfer_leadership(3, TEST_TIMEOUT).await.unwrap();
    cluster.disk = real;
    let new = cluster.start(4, recorder()).await;
    nodes[2].group.add_learner(member(4), TEST_TIMEOUT).await.unwrap();
    new.wait_applied(last).await;
    assert_eq!(new.state_machine.payloads(), nodes[0].state_machine.payloads());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_committed_position_survives_a_restart_without_any_peer() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(3).await;
    let place = leader(&nodes).await;
    let last = nodes[place].propose("x").await.unwrap();
    let mut machines = Vec::new();
    for node in nodes {
        let id = node.id;
        machines.push((id, node.stop(&cluster.net).await));
    }
    let (id, machine) = machines.swap_remove(place);
    machine.lose_power();
    // Alone it can neither lead nor hear of a commit: what it applies comes from its own disk.
    let node = cluster.start(id, machine).await;
    node.wait_applied(last.index).await;
    assert!(!node.group.status().is_leader());
    assert_eq!(node.state_machine.payloads(), ["x"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_machine_that_fails_stops_the_group_and_tells_the_supervisor() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "fine").await;
    nodes[0].state_machine.fail.store(true, std::sync::atomic::Ordering::SeqCst);
    let error = nodes[0].propose("fatal").await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    nodes[0].wait("the end", |status: &GroupStatus| status.fatal_error.is_some()).await;
    let message = nodes[0].supervisor.wait_fatal().await;
    assert!(message.contains("raft group 7"), "{message}");
    let error = nodes[0].propose("after").await.unwrap_err();
    assert!(matches!(error, ProposeError::Fatal { .. } | ProposeError::Unknown { .. }), "{error}");
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy(&entry.path(), &to);
        } else {
            std::fs::copy(entry.path(), to).unwrap();
        }
    }
}

/// Found by setting a node back to a snapshot of its machine: the leader knew it better, and never sent what it lacked.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_on_an_old_copy_of_its_log_is_filled_again() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_with_leader(3).await;
    let first = propose(&nodes, "first").await;
    let follower = nodes.remove((leader(&nodes).await + 1) % 3);
    let (id, saved) = (follower.id, cluster.dir(9));
    follower.wait_applied(first.index).await;
    follower.stop(&cluster.net).await;
    copy(&cluster.dir(id), &saved);
    let follower = cluster.start(id, recorder()).await;
    let second = propose(&nodes, "second").await;
    follower.wait_applied(second.index).await;
    // The leader has heard that it has everything.
    let place = leader(&nodes).await;
    nodes[place]
        .wait("the acknowledgement", |status| status.matched_indexes.get(&id) == Some(&Some(second.index)))
        .await;
    follower.stop(&cluster.net).await;
    std::fs::remove_dir_all(cluster.dir(id)).unwrap();
    copy(&saved, &cluster.dir(id));
    let follower = cluster.start(id, recorder()).await;
    follower.wait_applied(second.index).await;
}
