//! [`MultiRaft`], which opens and closes all Raft groups of a process and routes incoming messages to them.

use std::collections::{BTreeMap, btree_map};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use docent_journal::{GroupLog, Journal};
use docent_runtime::disk::{Disk, DiskReserve};
use docent_runtime::{BlockingExecutor, OnExit, Platform, Supervisor};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, timeout};

use crate::append_pacer::AppendPacing;
use crate::compaction::LogCompactor;
use crate::disk_space::{self, SharedDiskReserve};
use crate::fast_failover::LeaderTerm;
use crate::group::{DiskFullReplicas, JournalSpace, RaftGroup, RaftGroupInner};
use crate::lagging_replicas::OutgoingSnapshots;
use crate::leader_contact::LeaderContact;
use crate::log_store::{self, JournalLogStore};
use crate::network::ReplicaLinkFactory;
use crate::options::MAX_APPEND_BYTES;
use crate::raft_metrics::RaftMetrics;
use crate::read_leases::{ReadLeases, lease_holder};
use crate::sleep::ReplicaSleep;
use crate::snapshot_store::{self, RaftSnapshotFile, RaftSnapshotStore};
use crate::stalls::{self, SLOW_DISK_MEMORY, StallDetector};
use crate::standby::choose_standbys;
use crate::state_machine_adapter::StateMachineAdapter;
use crate::type_config::{Raft, RaftSnapshot, openraft_config};
use crate::wire::{self, SnapshotStreamHeader, encode_snapshot_response};
use crate::{
    GroupError, GroupStatus, GroupTransport, RaftMember, RaftMessageKind, RaftOptions, StateMachine, TransportError,
    fast_failover, freshness, node_heartbeats, record, recovery, status,
};

/// Receiving a snapshot is aborted after this long without a chunk, because it holds one of only a few permits.
const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// The Raft groups of one process. Clones share them.
#[derive(Clone)]
pub struct MultiRaft {
    inner: Arc<MultiRaftInner>,
}

struct MultiRaftInner {
    journal: Journal,
    disk: Arc<dyn Disk>,
    executor: BlockingExecutor,
    snapshot_dir: PathBuf,
    transport: Arc<dyn GroupTransport>,
    supervisor: Supervisor,
    options: Arc<RaftOptions>,
    groups: Mutex<BTreeMap<u64, GroupEntry>>,
    is_shut_down: AtomicBool,
    /// The snapshot stores by group and replica id. A store stays here while it is in use, which can be after its group
    /// was closed, because a snapshot build cannot be cancelled.
    snapshot_stores: Mutex<BTreeMap<(u64, u64), Weak<RaftSnapshotStore>>>,
    /// Limits the number of snapshots that are built concurrently.
    snapshot_build_permits: Arc<Semaphore>,
    snapshot_receive_permits: Semaphore,
    /// Shared by the [`JournalSpace`] of all groups.
    last_full_probe_at: Arc<Mutex<Option<Instant>>>,
    disk_reserve: SharedDiskReserve,
    /// See [`AppendPacing::origin`].
    pacing_origin: Instant,
    /// Is notified when a follower need not wait for the next interval to get a proof of its freshness.
    freshness_trigger: Arc<Notify>,
}

enum GroupEntry {
    Opening,
    Open(OpenGroup),
}

#[derive(Clone)]
struct OpenGroup {
    group: RaftGroup,
    snapshots: Arc<RaftSnapshotStore>,
}

impl MultiRaft {
    /// Creates a `MultiRaft` with no open groups. It creates `snapshot_dir` if necessary and removes incomplete
    /// snapshots from it. If a group later fails permanently, that is reported to `supervisor` as fatal.
    ///
    /// # Errors
    /// Returns [`GroupError::InvalidOptions`] or [`GroupError::Storage`].
    pub fn new(
        journal: Journal,
        platform: &Platform,
        snapshot_dir: PathBuf,
        transport: Arc<dyn GroupTransport>,
        supervisor: Supervisor,
        options: RaftOptions,
    ) -> Result<MultiRaft, GroupError> {
        options.validate()?;
        snapshot_store::prepare_directory(platform.disk.as_ref(), &snapshot_dir).map_err(|error| {
            let message = format!("snapshot directory {}: {error}", snapshot_dir.display());
            GroupError::Storage { group: 0, message }
        })?;
        let inner = MultiRaftInner {
            journal,
            disk: Arc::clone(&platform.disk),
            executor: platform.threads,
            snapshot_dir,
            transport,
            supervisor,
            groups: Mutex::default(),
            is_shut_down: AtomicBool::new(false),
            snapshot_stores: Mutex::default(),
            snapshot_build_permits: Arc::new(Semaphore::new(options.snapshots_in_flight_max)),
            snapshot_receive_permits: Semaphore::new(options.snapshots_in_flight_max),
            options: Arc::new(options),
            last_full_probe_at: Arc::default(),
            disk_reserve: Arc::new(OnceLock::new()),
            pacing_origin: Instant::now(),
            freshness_trigger: Arc::default(),
        };
        let inner = Arc::new(inner);
        let interval = Duration::from_millis(inner.options.heartbeat_interval_ms);
        let heartbeats = run_shared_timer(Arc::downgrade(&inner), interval, Arc::clone(&inner.freshness_trigger));
        inner.supervisor.spawn_cancellable("raft node heartbeats", OnExit::FatalIfFailed, heartbeats);
        Ok(MultiRaft { inner })
    }

    /// Makes the groups respect a disk reserve. With less than the reserve free, they reject entries and snapshots from
    /// leaders. With less than half, they also reject proposals. Only the first call has an effect.
    pub fn set_disk_reserve(&self, reserve: DiskReserve) {
        let _ = self.inner.disk_reserve.set(reserve);
    }

    /// Opens a new or existing replica of a group, and applies the committed entries that its state machine is missing.
    /// A new replica stays idle until [`RaftGroup::initialize`] is called or a leader contacts it.
    ///
    /// # Errors
    /// Returns [`GroupError::AlreadyOpen`], [`GroupError::WrongReplica`] if the group's log belongs to another replica
    /// id, [`GroupError::Quarantined`], [`GroupError::Malformed`], [`GroupError::Storage`],
    /// [`GroupError::StateMachine`] or [`GroupError::Fatal`].
    pub fn open_group(
        &self,
        group: u64,
        replica: u64,
        state_machine: Arc<dyn StateMachine>,
    ) -> BoxFuture<'_, Result<RaftGroup, GroupError>> {
        Box::pin(async move {
            match self.inner.groups.lock().entry(group) {
                btree_map::Entry::Occupied(_) => return Err(GroupError::AlreadyOpen { group }),
                btree_map::Entry::Vacant(slot) => {
                    slot.insert(GroupEntry::Opening);
                }
            }

            let mut open_guard = GroupOpenGuard { multi_raft: self, group, is_opened: false };
            let open_group = self.build_group(group, replica, state_machine).await?;
            self.inner.groups.lock().insert(group, GroupEntry::Open(open_group.clone()));
            open_guard.is_opened = true;
            // A group that outlived the shutdown would fail at its next write to the journal. An error would look like
            // a fault, so the caller waits until the shutdown cancels its task.
            if self.inner.is_shut_down.load(Ordering::SeqCst) {
                self.close_group(group).await;
                return std::future::pending().await;
            }
            Ok(open_group.group)
        })
    }

    /// Opens a replica's storage, starts openraft on it, and spawns the group's background tasks.
    async fn build_group(
        &self,
        group: u64,
        replica: u64,
        state_machine: Arc<dyn StateMachine>,
    ) -> Result<OpenGroup, GroupError> {
        let inner = &self.inner;
        let options = Arc::clone(&inner.options);
        let metrics = RaftMetrics::for_group(group);

        let group_log = inner.journal.group(group);
        let mut log = JournalLogStore::open(group, replica, group_log.clone(), MAX_APPEND_BYTES)?;
        if state_machine.can_followers_lag() {
            log.commit_record_interval = options.pacing_window();
        }
        let leases = Arc::new(ReadLeases::new(&options, log.has_vote().then(Instant::now)));
        let snapshots = self.open_snapshot_store(group, replica).await?;
        let adapter = StateMachineAdapter::open(
            group,
            Arc::clone(&state_machine),
            log.watch_synced_index(),
            Arc::clone(&snapshots),
            Arc::clone(&options),
            inner.executor,
            metrics.clone(),
        )?;
        check_log_is_complete(group, &log, &adapter, &snapshots)?;

        let applied_bytes = adapter.applied_bytes();
        let acknowledged_index = Arc::clone(&adapter.acknowledged_index);
        let stalls = StallDetector::new(log.watch_synced_index());
        let disk_full_replicas = DiskFullReplicas::default();
        let outgoing_snapshots = OutgoingSnapshots::default();
        let senders = StatusSenders {
            status: watch::Sender::new(GroupStatus { group, replica, ..GroupStatus::default() }),
            leader: watch::Sender::default(),
            standbys: watch::Sender::default(),
            role_changes: watch::Sender::default(),
            freshness_trigger: Arc::clone(&inner.freshness_trigger),
        };
        let pacing = state_machine.can_followers_lag().then(|| AppendPacing {
            origin: inner.pacing_origin,
            window: options.pacing_window(),
            standbys: senders.standbys.subscribe(),
        });
        let sleep = Arc::new(ReplicaSleep::new(group, replica, &options));
        let defers_first_election = Arc::new(AtomicBool::new(false));
        let network = ReplicaLinkFactory {
            group,
            replica,
            transport: Arc::clone(&inner.transport),
            options: Arc::clone(&options),
            executor: inner.executor,
            metrics: metrics.clone(),
            disk_full_replicas: disk_full_replicas.clone(),
            outgoing_snapshots: outgoing_snapshots.clone(),
            leases: Arc::clone(&leases),
            sleep: Arc::clone(&sleep),
            defers_first_election: Arc::clone(&defers_first_election),
            pacing,
        };
        let raft = Raft::new(replica, openraft_config(group, &options)?, network, log, adapter).await;
        let raft = raft.map_err(|error| GroupError::Fatal { group, message: error.to_string() })?;

        let compactor = Arc::new(LogCompactor {
            group,
            raft: raft.clone(),
            state_machine,
            snapshots: Arc::clone(&snapshots),
            options: Arc::clone(&options),
            executor: inner.executor,
            metrics: metrics.clone(),
            build_permits: Arc::clone(&inner.snapshot_build_permits),
            applied_bytes,
            volume_at_snapshot: Mutex::default(),
            compaction_lock: tokio::sync::Mutex::default(),
            log: group_log.clone(),
            outgoing_snapshots,
            disk_reserve: Arc::clone(&inner.disk_reserve),
        });

        let group_inner = RaftGroupInner {
            group_id: group,
            replica_id: replica,
            raft,
            status: senders.status.subscribe(),
            role_changes: senders.role_changes.subscribe(),
            metrics,
            compactor,
            proposal_permits: Arc::new(Semaphore::new(options.proposals_in_flight_max)),
            proposal_byte_permits: Arc::new(Semaphore::new(options.proposal_bytes_in_flight_max)),
            options,
            last_transfer_term: AtomicU64::new(0),
            leader_contact: Mutex::new(LeaderContact::default()),
            acknowledged_index,
            stalls,
            leases,
            sleep,
            defers_first_election,
            last_barrier: Mutex::new(None),
            journal_space: self.journal_space(group_log),
            disk_full_replicas,
            closed: watch::channel(false).0,
        };
        let group = RaftGroup::new(group_inner);
        self.start_tasks(&group, senders);
        Ok(OpenGroup { group, snapshots })
    }

    /// Returns a replica's snapshot store. It reuses the store of a closed replica that is still building a snapshot,
    /// so that two stores never write the same file.
    async fn open_snapshot_store(&self, group: u64, replica: u64) -> Result<Arc<RaftSnapshotStore>, GroupError> {
        let existing = self.inner.snapshot_stores.lock().get(&(group, replica)).and_then(Weak::upgrade);
        if let Some(store) = existing {
            return Ok(store);
        }

        let disk = Arc::clone(&self.inner.disk);
        let dir = self.inner.snapshot_dir.clone();
        let opened = self.inner.executor.run_blocking(move || RaftSnapshotStore::open(group, replica, disk, dir)).await;
        let store = Arc::new(opened.map_err(|error| storage_error(group, error))??);

        let mut stores = self.inner.snapshot_stores.lock();
        stores.retain(|_, store| store.strong_count() > 0);
        stores.insert((group, replica), Arc::downgrade(&store));
        Ok(store)
    }

    /// Removes the snapshots for which `is_deleted(group, replica)` is true, and returns their number. Such files
    /// remain if a crash interrupts [`MultiRaft::delete_replica`].
    ///
    /// # Errors
    /// Returns [`GroupError::Storage`].
    pub async fn remove_orphan_snapshots(
        &self,
        is_deleted: impl Fn(u64, u64) -> bool + Send + 'static,
    ) -> Result<usize, GroupError> {
        let disk = Arc::clone(&self.inner.disk);
        let dir = self.inner.snapshot_dir.clone();
        let removed = self
            .inner
            .executor
            .run_blocking(move || snapshot_store::remove_orphans(disk.as_ref(), &dir, is_deleted))
            .await;
        removed.flatten().map_err(|error| storage_error(0, error))
    }

    fn journal_space(&self, log: GroupLog) -> JournalSpace {
        JournalSpace {
            journal: self.inner.journal.clone(),
            log,
            last_probe_at: Arc::clone(&self.inner.last_full_probe_at),
            disk_reserve: Arc::clone(&self.inner.disk_reserve),
        }
    }

    /// Spawns a group's three background tasks: status publishing, fast failover and compaction.
    fn start_tasks(&self, group: &RaftGroup, senders: StatusSenders) {
        let supervisor = &self.inner.supervisor;
        let leader_watch = senders.leader.subscribe();

        let status_group = group.clone();
        let status_supervisor = supervisor.clone();
        supervisor.spawn("raft status", OnExit::FatalIfFailed, async move {
            publish_status(&status_group, &senders, &status_supervisor).await;
            Ok(())
        });

        let failover = fast_failover::run(group.clone(), Arc::clone(&self.inner.transport), leader_watch);
        supervisor.spawn_cancellable("raft failover", OnExit::Log, async move {
            failover.await;
            Ok(())
        });

        let compactor = Arc::clone(&group.inner().compactor);
        let mut closed = group.inner().closed.subscribe();
        let compaction_supervisor = supervisor.clone();
        supervisor.spawn("raft compaction", OnExit::Log, async move {
            tokio::select! {
                () = compactor.run() => {}
                _ = closed.wait_for(|is_closed| *is_closed) => {}
                () = compaction_supervisor.cancelled() => {}
            }
            Ok(())
        });
    }

    /// Returns the group id and last log index of every non-empty log in the journal, whether or not its group is open.
    pub fn last_log_indexes(&self) -> Vec<(u64, u64)> {
        let mut last_indexes = Vec::new();
        for group in self.inner.journal.group_ids() {
            let state = self.inner.journal.group(group).state();
            let last_entry_index = state.last_entry.map(|(index, _)| index);
            let purged_index = state.purged.map(|purged| purged.index);
            if let Some(journal_index) = last_entry_index.max(purged_index) {
                last_indexes.push((group, JournalLogStore::raft_index(journal_index)));
            }
        }
        last_indexes
    }

    /// Returns the group if it is open in this process.
    pub fn group(&self, group: u64) -> Option<RaftGroup> {
        self.find_open_group(group).map(|open_group| open_group.group)
    }

    /// Returns all open groups, in order of their ids.
    pub fn open_groups(&self) -> Vec<RaftGroup> {
        self.inner
            .groups
            .lock()
            .values()
            .filter_map(|entry| match entry {
                GroupEntry::Open(open_group) => Some(open_group.group.clone()),
                GroupEntry::Opening => None,
            })
            .collect()
    }

    /// Handles a message that another node sent with [`GroupTransport::call`], and returns the response to send back.
    ///
    /// # Errors
    /// Returns [`GroupError::GroupNotFound`], [`GroupError::WrongReplica`], [`GroupError::Malformed`],
    /// [`GroupError::DiskFull`] or [`GroupError::Fatal`]. The transport must report any of them to the sender as a
    /// rejection.
    pub async fn handle_message(
        &self,
        group: u64,
        to_replica: u64,
        kind: RaftMessageKind,
        body: Bytes,
    ) -> Result<Bytes, GroupError> {
        let addressee = self.group_for_replica(group, to_replica).map(|open_group| open_group.group);
        match kind {
            RaftMessageKind::Append => wire::handle_append(&addressee?, &body).await,
            RaftMessageKind::Heartbeat => wire::handle_heartbeat(&addressee?, &body).await,
            RaftMessageKind::Freshness => freshness::handle(self, &body),
            RaftMessageKind::Vote => wire::handle_vote(&addressee?, &body).await,
            RaftMessageKind::PreVote => wire::handle_pre_vote(&addressee?, &body).await,
            RaftMessageKind::TransferLeader => wire::handle_transfer_leader(&addressee?, &body).await,
            RaftMessageKind::NodeHeartbeat => {
                node_heartbeats::handle(self, &body, disk_space::is_disk_low(&self.inner.disk_reserve))
            }
        }
    }

    /// Receives and installs a snapshot that another node sent with [`GroupTransport::send_snapshot`], and returns the
    /// response to send back. Nothing changes unless the whole snapshot arrives and is verified.
    ///
    /// # Errors
    /// The same as for [`MultiRaft::handle_message`], and [`GroupError::Storage`].
    pub fn handle_snapshot(
        &self,
        group: u64,
        to_replica: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, TransportError>>,
    ) -> BoxFuture<'_, Result<Bytes, GroupError>> {
        Box::pin(async move {
            let open_group = self.group_for_replica(group, to_replica)?;
            if disk_space::is_disk_low(&self.inner.disk_reserve) {
                return Err(GroupError::DiskFull { group });
            }
            let header: SnapshotStreamHeader = record::decode("snapshot message", &header)?;

            let fatal_error = |message: String| GroupError::Fatal { group, message };
            let _receive_permit =
                self.inner.snapshot_receive_permits.acquire().await.map_err(|error| fatal_error(error.to_string()))?;
            let file = self.receive_snapshot(group, &open_group.snapshots, &header, chunks).await?;
            let snapshot = RaftSnapshot { meta: header.meta, snapshot: file };

            // The leader counts the response as an acknowledgement, so it grants a read lease like any other.
            open_group.group.leases().grant(Instant::now(), lease_holder(&header.vote));
            let response = open_group.group.raft().install_full_snapshot(header.vote, snapshot).await;
            response.map(|response| encode_snapshot_response(&response)).map_err(|error| fatal_error(error.to_string()))
        })
    }

    /// Writes an incoming snapshot to a temporary file, and verifies it against its checksum and `header`.
    async fn receive_snapshot(
        &self,
        group: u64,
        snapshots: &Arc<RaftSnapshotStore>,
        header: &SnapshotStreamHeader,
        mut chunks: BoxStream<'static, Result<Bytes, TransportError>>,
    ) -> Result<RaftSnapshotFile, GroupError> {
        let snapshot_bytes_max = self.inner.options.snapshot_bytes_max;
        if header.size_bytes > snapshot_bytes_max {
            let message =
                format!("its size of {} bytes exceeds snapshot_bytes_max ({snapshot_bytes_max})", header.size_bytes);
            return Err(record::malformed("snapshot", message));
        }

        let executor = self.inner.executor;
        let to_storage_error = |error: std::io::Error| storage_error(group, error);
        let store = Arc::clone(snapshots);
        let size_bytes = header.size_bytes;
        let mut incoming =
            executor.run_blocking(move || store.create_temp_file(size_bytes)).await.map_err(to_storage_error)??;
        loop {
            let Ok(next) = timeout(SNAPSHOT_CHUNK_TIMEOUT, chunks.next()).await else {
                let message = format!("no chunk arrived for {} s", SNAPSHOT_CHUNK_TIMEOUT.as_secs());
                return Err(record::malformed("snapshot", message));
            };
            let Some(chunk) = next else { break };
            let chunk = chunk.map_err(|error| record::malformed("snapshot", error))?;
            let pushed = executor.run_blocking(move || incoming.push(&chunk).map(|()| incoming)).await;
            incoming = pushed.map_err(to_storage_error)??;
        }

        let snapshot = executor.run_blocking(move || incoming.finish()).await.map_err(to_storage_error)??;
        if snapshot.meta != header.meta || snapshot.size_bytes != header.size_bytes {
            return Err(record::malformed("snapshot", "the received file does not match the stream's header"));
        }
        Ok(snapshot)
    }

    /// Stops a group and keeps its data on disk. It does nothing if the group is not open.
    pub fn close_group(&self, group: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(open_group) = self.find_open_group(group) else { return };
            open_group.group.inner().closed.send_replace(true);
            // This joins openraft's tasks. If one has panicked, that was already reported as fatal.
            open_group.group.raft().shutdown().await.ok();
            self.inner.groups.lock().remove(&group);
        })
    }

    /// Stops a group and returns the status in which it stopped, or `None` if it was not open.
    pub async fn close_and_read_status(&self, group: u64) -> Option<GroupStatus> {
        let open_group = self.find_open_group(group)?;
        self.close_group(group).await;
        // The published status may lag behind the last entries that the replica has acknowledged.
        let metrics = open_group.group.raft().metrics();
        Some(status::from_metrics(group, &metrics.borrow_watched(), &GroupStatus::default()))
    }

    /// Stops a group and appends a membership in which `member` is the only voter. Returns the index of that entry.
    /// When the caller reopens the group, it elects itself. Observers order memberships by index, so the entry comes
    /// after `known_membership_index`, even if this replica has missed that change.
    ///
    /// Use this only after a majority has been lost permanently. Any writes that were committed without this replica
    /// are lost.
    ///
    /// # Errors
    /// Returns [`GroupError::Membership`] if the log does not end at `expected_last_index`, or
    /// [`GroupError::WrongReplica`], [`GroupError::Quarantined`] or [`GroupError::Storage`].
    pub fn force_sole_voter<'a>(
        &'a self,
        group: u64,
        member: &'a RaftMember,
        expected_last_index: u64,
        known_membership_index: u64,
    ) -> BoxFuture<'a, Result<u64, GroupError>> {
        Box::pin(async move {
            self.close_group(group).await;
            let group_log = self.inner.journal.group(group);
            recovery::force_sole_voter(
                group,
                group_log,
                member,
                expected_last_index,
                known_membership_index,
                MAX_APPEND_BYTES,
            )
            .await
        })
    }

    /// Stops a group and permanently deletes the replica's log and snapshot. The replica id must never be used again.
    ///
    /// # Errors
    /// Returns [`GroupError::Storage`], after which the call can be retried.
    pub fn delete_replica(&self, group: u64, replica: u64) -> BoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            self.close_group(group).await;

            // Use the existing store, if any, so that a build that is still running cannot publish its snapshot.
            let existing =
                self.inner.snapshot_stores.lock().remove(&(group, replica)).and_then(|store| store.upgrade());
            let snapshots = existing.unwrap_or_else(|| {
                let disk = Arc::clone(&self.inner.disk);
                Arc::new(RaftSnapshotStore::without_loading(group, replica, disk, self.inner.snapshot_dir.clone()))
            });
            let removed = self.inner.executor.run_blocking(move || snapshots.remove()).await;
            removed.map_err(|error| storage_error(group, error))??;

            log_store::write_durably(|done| self.inner.journal.remove_group(group, done))
                .await
                .map_err(|error| storage_error(group, error))
        })
    }

    /// Stops all groups, and keeps [`Self::open_group`] from returning another. The journal stays open, and the caller
    /// closes it afterwards.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.inner.is_shut_down.store(true, Ordering::SeqCst);
            let closing = self.open_groups().into_iter().map(|group| async move { self.close_group(group.id()).await });
            futures::future::join_all(closing).await;
        })
    }

    /// Returns the open group, after checking that a message's addressee is the replica on this node.
    fn group_for_replica(&self, group: u64, to_replica: u64) -> Result<OpenGroup, GroupError> {
        let open_group = self.find_open_group(group).ok_or(GroupError::GroupNotFound { group })?;
        let local_replica = open_group.group.replica_id();
        if local_replica != to_replica {
            return Err(GroupError::WrongReplica { group, ours: local_replica, theirs: to_replica });
        }
        Ok(open_group)
    }

    fn find_open_group(&self, group: u64) -> Option<OpenGroup> {
        match self.inner.groups.lock().get(&group) {
            Some(GroupEntry::Open(open_group)) => Some(open_group.clone()),
            _ => None,
        }
    }
}

/// Runs the one timer that all groups share, until the [`MultiRaft`] is dropped.
async fn run_shared_timer(
    multi_raft: Weak<MultiRaftInner>,
    interval: Duration,
    freshness_trigger: Arc<Notify>,
) -> docent_types::Result<()> {
    let mut next_tick_at = Instant::now() + interval;
    let mut slow_sync_at: Option<Instant> = None;
    loop {
        if tokio::time::timeout_at(next_tick_at, freshness_trigger.notified()).await.is_ok() {
            tokio::time::sleep(interval / 25).await; // Groups that have failed over together share one probe.
        }
        let Some(multi_raft) = multi_raft.upgrade().map(|inner| MultiRaft { inner }) else { return Ok(()) };
        let inner = &multi_raft.inner;
        let groups = multi_raft.open_groups();
        // A late response still counts, because waking all groups would make a slow node slower.
        let timeout = Duration::from_millis(inner.options.election_timeout_max_ms);

        if Instant::now() >= next_tick_at {
            next_tick_at = Instant::now() + interval;
            for message in node_heartbeats::tick(&groups) {
                inner.spawn("raft node heartbeat", message.send(Arc::clone(&inner.transport), timeout));
            }
            for group in &groups {
                let sync_wait = group.inner().stalls.tick(group, interval);
                if sync_wait >= Duration::from_millis(inner.options.election_timeout_min_ms) {
                    slow_sync_at = Some(Instant::now());
                }
                if sync_wait >= timeout
                    && let Some(successor) = stalls::choose_successor(group)
                {
                    inner.spawn("raft leadership transfer", yield_leadership(group.clone(), successor, interval));
                }
            }
        }

        let is_disk_slow = slow_sync_at.is_some_and(|time| time.elapsed() < SLOW_DISK_MEMORY);
        for probe in freshness::plan_probes(&groups) {
            inner.spawn("raft freshness probe", probe.send(Arc::clone(&inner.transport), is_disk_slow, timeout));
        }
    }
}

async fn yield_leadership(group: RaftGroup, successor: u64, timeout: Duration) {
    tracing::info!(group = group.id(), successor, "transferring the leadership, because the disk has stalled");
    // This replica learns of its successor only after a sync, so even a transfer that succeeds times out.
    group.transfer_leadership(successor, timeout).await.ok();
}

impl MultiRaftInner {
    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.supervisor.spawn_cancellable(name, OnExit::Log, async move {
            work.await;
            Ok(())
        });
    }
}

fn storage_error(group: u64, error: std::io::Error) -> GroupError {
    GroupError::Storage { group, message: error.to_string() }
}

/// Checks that the state machine or the snapshot covers all purged entries. Otherwise the replica would skip those
/// entries and diverge from the others.
fn check_log_is_complete(
    group: u64,
    log: &JournalLogStore,
    adapter: &StateMachineAdapter,
    snapshots: &RaftSnapshotStore,
) -> Result<(), GroupError> {
    let Some(purged) = log.last_purged_log_id().map_err(|error| storage_error(group, error))? else { return Ok(()) };
    let last_in_snapshot = snapshots.current().and_then(|snapshot| snapshot.meta.last_log_id);
    let last_covered = adapter.last_applied().max(last_in_snapshot);
    if last_covered.is_none_or(|covered| covered.index < purged.index) {
        let reason = format!(
            "its log is purged through entry {}, but neither its state nor a snapshot covers that",
            purged.index
        );
        return Err(GroupError::Quarantined { group, reason });
    }
    Ok(())
}

/// Removes a group's [`GroupEntry::Opening`] entry if opening fails or is cancelled.
struct GroupOpenGuard<'a> {
    multi_raft: &'a MultiRaft,
    group: u64,
    is_opened: bool,
}

impl Drop for GroupOpenGuard<'_> {
    fn drop(&mut self) {
        if !self.is_opened {
            self.multi_raft.inner.groups.lock().remove(&self.group);
        }
    }
}

/// The channels for a group's status, and for the parts of it that change less often than with every entry.
struct StatusSenders {
    status: watch::Sender<GroupStatus>,
    leader: watch::Sender<LeaderTerm>,
    standbys: watch::Sender<Vec<u64>>,
    role_changes: watch::Sender<()>,
    freshness_trigger: Arc<Notify>,
}

/// Publishes a new [`GroupStatus`] whenever openraft's metrics change, until the group stops. If it stops with an
/// error, that is reported to `supervisor` as fatal.
async fn publish_status(group: &RaftGroup, senders: &StatusSenders, supervisor: &Supervisor) {
    let metrics = &group.inner().metrics;
    let mut openraft_metrics = group.raft().metrics();
    let mut applied_leader = None;
    loop {
        let previous = senders.status.borrow().clone();
        group.record_own_leader_contact();
        let current = {
            let latest = openraft_metrics.borrow_watched();
            let current = status::from_metrics(group.id(), &latest, &previous);
            group.sleep().observe(group.raft(), &latest, &current);
            current
        };
        status::report_log_regressions(&previous, &current);
        if current.is_joint && !previous.is_joint {
            // The chaos tests wait for this line.
            tracing::info!(group = current.group, replica = current.replica, "entered joint consensus");
        }

        if current.is_leader() != previous.is_leader() || current.leader != previous.leader {
            metrics.leader_changes.increment(1);
            metrics.is_leader.set(if current.is_leader() { 1.0 } else { 0.0 });
        }
        metrics.term.set(current.term as f64);
        metrics.applied_index.set(current.applied_index.map_or(0.0, |index| index as f64));

        senders.leader.send_if_modified(|published| {
            let has_changed = published.term != current.term || published.leader != current.leader;
            if has_changed {
                *published = LeaderTerm { term: current.term, leader: current.leader.clone() };
            }
            has_changed
        });
        // The target of a leadership transfer cannot campaign until it has the whole log.
        let standbys = if group.is_transferring(current.term) { Vec::new() } else { choose_standbys(&current) };
        senders.standbys.send_if_modified(|published| {
            let has_changed = *published != standbys;
            *published = standbys;
            has_changed
        });
        let fatal_error = current.fatal_error.clone();
        let is_closed = current.is_closed;
        let has_new_roles = current.has_other_roles_than(&previous);
        senders.status.send_if_modified(|published| {
            let has_changed = *published != current;
            *published = current;
            has_changed
        });
        if has_new_roles {
            senders.role_changes.send_replace(());
        }

        // A new leader can report its progress once its first entry is applied.
        let latest_applied_leader = openraft_metrics.borrow_watched().last_applied.map(|id| id.leader_id);
        if std::mem::replace(&mut applied_leader, latest_applied_leader) != latest_applied_leader {
            senders.freshness_trigger.notify_one();
        }

        if let Some(message) = fatal_error {
            supervisor.fatal(format!("raft group {} has stopped: {message}", group.id()));
            return;
        }
        if is_closed || openraft_metrics.changed().await.is_err() {
            senders.status.send_if_modified(|published| !std::mem::replace(&mut published.is_closed, true));
            return;
        }
    }
}
