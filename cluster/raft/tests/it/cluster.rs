//! A test cluster with one Raft group, whose nodes have real journals in a temporary directory and share an in-memory
//! network.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use docent_journal::Journal;
use docent_raft::{CommittedProposal, GroupStatus, MultiRaft, ProposeError, RaftGroup, RaftMember, RaftOptions};
use docent_runtime::disk::{Disk, RealDisk};
use docent_runtime::{Platform, Supervisor};
use tempfile::TempDir;

use crate::network::{InMemoryNetwork, InMemoryTransport};
use crate::state_machine::{RecordingStateMachine, recorder};

/// The id of the only group in these tests.
pub(crate) const GROUP: u64 = 7;
/// A timeout that no passing test reaches, even on a busy machine.
pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct RaftTestNode {
    pub(crate) id: u64,
    pub(crate) multi_raft: MultiRaft,
    pub(crate) group: RaftGroup,
    pub(crate) state_machine: Arc<RecordingStateMachine>,
    pub(crate) supervisor: Supervisor,
    pub(crate) journal: Journal,
}

pub(crate) struct RaftTestCluster {
    pub(crate) net: Arc<InMemoryNetwork>,
    pub(crate) options: RaftOptions,
    pub(crate) disk: Arc<dyn Disk>,
    dir: TempDir,
}

/// Returns options with timers that are short, but long enough that a busy machine does not cause elections.
pub(crate) fn options() -> RaftOptions {
    RaftOptions {
        heartbeat_interval_ms: 60,
        election_timeout_min_ms: 300,
        election_timeout_max_ms: 600,
        purge_margin_entries: 0,
        catch_up_bytes_max: 0,
        // Tests trigger compaction explicitly.
        compaction_interval_ms: 3_600_000,
        chunk_bytes: 512,
        ..RaftOptions::default()
    }
}

pub(crate) fn member(node: u64) -> RaftMember {
    RaftMember { replica: node, node, addr: format!("node-{node}") }
}

impl RaftTestCluster {
    pub(crate) fn new(options: RaftOptions) -> RaftTestCluster {
        RaftTestCluster::with_disk(options, Arc::new(RealDisk))
    }

    pub(crate) fn with_disk(options: RaftOptions, disk: Arc<dyn Disk>) -> RaftTestCluster {
        RaftTestCluster { net: Arc::new(InMemoryNetwork::default()), options, disk, dir: tempfile::tempdir().unwrap() }
    }

    pub(crate) fn dir(&self, node: u64) -> PathBuf {
        self.dir.path().join(format!("node-{node}"))
    }

    pub(crate) fn new_multi_raft(&self, node: u64) -> (MultiRaft, Journal, Supervisor) {
        let dir = self.dir(node);
        let journal = docent_journal::JournalOptions::new(dir.join("journal"));
        let journal = Journal::open(journal, Arc::clone(&self.disk)).unwrap();
        let supervisor = Supervisor::new();
        let transport = Arc::new(InMemoryTransport { node, net: Arc::clone(&self.net) });
        let platform = Platform { disk: Arc::clone(&self.disk), ..Platform::real() };
        let snapshot_dir = dir.join("snapshots");
        let options = self.options.clone();
        let multi_raft =
            MultiRaft::new(journal.clone(), &platform, snapshot_dir, transport, supervisor.clone(), options).unwrap();
        (multi_raft, journal, supervisor)
    }

    /// Starts or restarts a node with the given state machine.
    pub(crate) async fn start(&self, id: u64, state_machine: Arc<RecordingStateMachine>) -> RaftTestNode {
        let (multi_raft, journal, supervisor) = self.new_multi_raft(id);
        let group = multi_raft.open_group(GROUP, id, state_machine.clone()).await.unwrap();
        self.net.connect(id, multi_raft.clone());
        RaftTestNode { id, multi_raft, group, state_machine, supervisor, journal }
    }

    /// Starts nodes `1..=count`, initializes the group on each, and waits until they agree on a leader.
    pub(crate) async fn start_all(&self, count: u64) -> Vec<RaftTestNode> {
        let mut nodes = Vec::new();
        for id in 1..=count {
            nodes.push(self.start(id, recorder()).await);
        }
        for node in &nodes {
            node.group.initialize((1..=count).map(member).collect()).await.unwrap();
        }
        wait_for_agreed_leader(&nodes).await;
        nodes
    }

    /// Starts nodes like [`RaftTestCluster::start_all`], but only node 1 initializes the group and campaigns. Use it
    /// with long election timeouts, where a split vote would outlast the test.
    pub(crate) async fn start_with_leader(&self, count: u64) -> Vec<RaftTestNode> {
        let mut nodes = Vec::new();
        for id in 1..=count {
            nodes.push(self.start(id, recorder()).await);
        }
        nodes[0].group.initialize((1..=count).map(member).collect()).await.unwrap();
        wait_for_agreed_leader(&nodes).await;
        nodes
    }
}

impl RaftTestNode {
    /// Shuts the node down cleanly and returns its state machine for a restart.
    pub(crate) async fn stop(self, net: &InMemoryNetwork) -> Arc<RecordingStateMachine> {
        net.disconnect(self.id);
        self.multi_raft.shutdown().await;
        assert!(self.supervisor.shutdown(TEST_TIMEOUT).await);
        self.journal.close();
        self.state_machine
    }

    pub(crate) async fn propose(&self, payload: impl Into<Bytes>) -> Result<CommittedProposal, ProposeError> {
        self.group.propose(payload.into(), TEST_TIMEOUT).await
    }

    /// Waits until the node's status satisfies `condition`, and panics with `description` on a timeout.
    pub(crate) async fn wait(&self, description: &str, condition: impl Fn(&GroupStatus) -> bool) -> GroupStatus {
        let mut watch = self.group.watch_status();
        let result = tokio::time::timeout(TEST_TIMEOUT, watch.wait_for(condition)).await;
        match result {
            Ok(status) => status.unwrap().clone(),
            Err(_) => panic!("node {} timed out waiting for {description}: {:?}", self.id, self.group.status()),
        }
    }

    pub(crate) async fn wait_applied(&self, index: u64) {
        self.wait("an applied index", |status| status.applied_index >= Some(index)).await;
    }
}

/// Waits until all nodes have the same leader and term, so that no earlier election can still change the leader.
pub(crate) async fn wait_for_agreed_leader(nodes: &[RaftTestNode]) {
    let mut term = 0;
    loop {
        let has_leader = |status: &GroupStatus| status.leader.is_some() && status.term >= term;
        let waits = nodes.iter().map(|node| node.wait("a leader", has_leader));
        let statuses = futures::future::join_all(waits).await;
        if statuses.iter().all(|status| status.term == statuses[0].term && status.leader == statuses[0].leader) {
            return;
        }
        term = statuses.iter().map(|status| status.term).max().unwrap_or(0);
        tokio::task::yield_now().await;
    }
}

/// Waits until a node is the leader, and returns its index in `nodes`.
pub(crate) async fn leader(nodes: &[RaftTestNode]) -> usize {
    let waits = nodes.iter().map(|node| Box::pin(node.wait("leadership", GroupStatus::is_leader)));
    futures::future::select_all(waits).await.1
}

/// Proposes on the current leader, retrying if the leader changes.
pub(crate) async fn propose(nodes: &[RaftTestNode], payload: &str) -> CommittedProposal {
    loop {
        let leader_index = leader(nodes).await;
        match nodes[leader_index].propose(payload.to_owned()).await {
            Ok(committed) => return committed,
            Err(ProposeError::NotLeader { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{payload}: {error}"),
        }
    }
}
