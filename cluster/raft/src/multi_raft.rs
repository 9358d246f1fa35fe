//! All raft groups of a process: opens them from disk, takes in what other hosts send, closes them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use docent_journal::{GroupLog, Journal};
use docent_runtime::disk::{Disk, DiskReserve};
use docent_runtime::{BlockingExecutor, OnExit, Platform, Supervisor};
use futures::StreamExt;
use futures::stream::BoxStream;
use openraft::async_runtime::WatchReceiver;
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::time::{Instant, timeout};

use crate::compaction::LogCompactor;
use crate::fast_failover::LeaderTerm;
use crate::group::{self, DiskFullReplicas, JournalSpace, RaftGroup, RaftGroupInner, SharedDiskReserve};
use crate::lagging_replicas::OutgoingSnapshots;
use crate::leader_contact::LeaderContact;
use crate::log_store::JournalLogStore;
use crate::network::ReplicaLinkFactory;
use crate::raft_metrics::RaftMetrics;
use crate::read_leases::{ReadLeases, lease_holder};
use crate::snapshot_store::{self, RaftSnapshotFile, RaftSnapshotStore};
use crate::state_machine_adapter::StateMachineAdapter;
use crate::type_config::{LeaderId, Raft, ReplicaAddress, openraft_config};
use crate::wire::{SnapshotStreamHeader, dispatch, encode_snapshot_response};
use crate::{
    GroupError, GroupStatus, GroupTransport, RaftMember, RaftMessageKind, RaftOptions, StateMachine, TransportError,
    fast_failover, record, recovery, status,
};

/// A snapshot's sender that gives no chunk for this long is given up: it holds one of few places to receive in.
const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_secs(30);

/// The raft groups of one process. Clones share everything.
#[derive(Clone)]
pub struct MultiRaft {
    inner: Arc<MultiRaftInner>,
}

struct MultiRaftInner {
    journal: Journal,
    disk: Arc<dyn Disk>,
    threads: BlockingExecutor,
    snapshot_dir: PathBuf,
    transport: Arc<dyn GroupTransport>,
    supervisor: Supervisor,
    options: Arc<RaftOptions>,
    groups: Mutex<BTreeMap<u64, GroupEntry>>,
    /// By group and replica, as long as anything of that replica may still write one: a build outlives its group.
    snapshot_stores: Mutex<BTreeMap<(u64, u64), Weak<RaftSnapshotStore>>>,
    /// Snapshots being built, and being received, at the same time.
    snapshot_build_permits: Arc<Semaphore>,
    snapshot_receive_permits: Semaphore,
    /// See [`JournalSpace`].
    last_full_probe_at: Arc<Mutex<Option<Instant>>>,
    disk_reserve: SharedDiskReserve,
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
    /// A host without groups yet. `snapshot_dir` is made if missing; what a crash left half written there is removed.
    /// A group that stops for good tells `supervisor`, and the process ends.
    ///
    /// # Errors
    /// [`Error::RaftOptions`], [`Error::Storage`].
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
            threads: platform.threads,
            snapshot_dir,
            transport,
            supervisor,
            groups: Mutex::default(),
            snapshot_stores: Mutex::default(),
            snapshot_build_permits: Arc::new(Semaphore::new(options.snapshots_in_flight_max)),
            snapshot_receive_permits: Semaphore::new(options.snapshots_in_flight_max),
            options: Arc::new(options),
            last_full_probe_at: Arc::default(),
            disk_reserve: Arc::new(OnceLock::new()),
        };
        Ok(MultiRaft { inner: Arc::new(inner) })
    }

    /// From now on the groups take data only while there is room: below the reserve none from other leaders, and below half of it no
    /// proposals either. A second call changes nothing.
    pub fn set_disk_reserve(&self, reserve: DiskReserve) {
        // The first one stays.
        let _second = self.inner.disk_reserve.set(reserve);
    }

    /// Opens a group as it was left (or new), re-applying what was committed. The group then waits for messages and,
    /// if it is a voter, for its election timer; a new group waits for [`RaftGroup::initialize`] or for a leader.
    ///
    /// # Errors
    /// [`Error::Open`], [`Error::WrongReplica`] if another replica id lived here, [`Error::Quarantined`],
    /// [`Error::Malformed`], [`Error::StateMachine`], [`Error::Fatal`].
    pub async fn open_group(
        &self,
        group: u64,
        replica: u64,
        machine: Arc<dyn StateMachine>,
    ) -> Result<RaftGroup, GroupError> {
        match self.lock_groups().entry(group) {
            std::collections::btree_map::Entry::Occupied(_) => return Err(GroupError::AlreadyOpen { group }),
            std::collections::btree_map::Entry::Vacant(slot) => {
                slot.insert(GroupEntry::Opening);
            }
        }
        let mut reservation = GroupOpenGuard { multi_raft: self, group, is_opened: false };
        let hosted = self.build_group(group, replica, machine).await?;
        self.lock_groups().insert(group, GroupEntry::Open(hosted.clone()));
        reservation.is_opened = true;
        Ok(hosted.group)
    }

    async fn build_group(
        &self,
        group: u64,
        replica: u64,
        machine: Arc<dyn StateMachine>,
    ) -> Result<OpenGroup, GroupError> {
        let inner = &self.inner;
        let (options, meters) = (Arc::clone(&inner.options), RaftMetrics::for_group(group));
        let records = inner.journal.group(group);
        let log = JournalLogStore::open(group, replica, records.clone(), options.append_bytes_max)?;
        let leases = Arc::new(ReadLeases::new(&options, log.has_vote().then(Instant::now)));
        let snapshots = self.open_snapshot_store(group, replica).await?;
        let state = StateMachineAdapter::open(
            group,
            Arc::clone(&machine),
            log.watch_synced_index(),
            Arc::clone(&snapshots),
            Arc::clone(&options),
            inner.threads,
            meters.clone(),
        )?;
        check_log_is_complete(group, &log, &state, &snapshots)?;
        let (applied_bytes, full, sending) =
            (state.applied_bytes(), DiskFullReplicas::default(), OutgoingSnapshots::default());
        let network = ReplicaLinkFactory {
            group,
            replica,
            transport: Arc::clone(&inner.transport),
            options: Arc::clone(&options),
            threads: inner.threads,
            metrics: meters.clone(),
            disk_full_replicas: full.clone(),
            outgoing_snapshots: sending.clone(),
            leases: Arc::clone(&leases),
        };
        let raft = Raft::new(replica, openraft_config(group, &options)?, network, log, state).await;
        let raft = raft.map_err(|error| GroupError::Fatal { group, message: error.to_string() })?;
        let compaction = Arc::new(LogCompactor {
            group,
            raft: raft.clone(),
            state_machine: machine,
            snapshots: Arc::clone(&snapshots),
            options: Arc::clone(&options),
            threads: inner.threads,
            metrics: meters.clone(),
            build_permits: Arc::clone(&inner.snapshot_build_permits),
            applied_bytes,
            bytes_at_snapshot: AtomicU64::new(0),
            compaction_lock: tokio::sync::Mutex::default(),
            log: records.clone(),
            outgoing_snapshots: sending,
            disk_reserve: Arc::clone(&inner.disk_reserve),
        });
        let (status_sender, status) = watch::channel(GroupStatus { group, replica, ..GroupStatus::default() });
        let shared = RaftGroupInner {
            group_id: group,
            replica_id: replica,
            raft,
            status,
            metrics: meters,
            compactor: compaction,
            proposal_permits: Arc::new(Semaphore::new(options.proposals_in_flight_max)),
            proposal_byte_permits: Arc::new(Semaphore::new(options.proposal_bytes_in_flight_max)),
            options,
            last_transfer_term: AtomicU64::new(0),
            leader_contact: Mutex::new(LeaderContact::default()),
            leases,
            journal_space: self.journal_space(records),
            disk_full_replicas: full,
            closed: watch::channel(false).0,
        };
        let group = RaftGroup::new(shared);
        self.start_tasks(&group, status_sender);
        Ok(OpenGroup { group, snapshots })
    }

    /// The one keeper of a replica's snapshots. What an earlier life of the replica in this process is still writing goes through the same.
    async fn open_snapshot_store(&self, group: u64, replica: u64) -> Result<Arc<RaftSnapshotStore>, GroupError> {
        let known = self.lock_snapshot_stores().get(&(group, replica)).and_then(Weak::upgrade);
        if let Some(known) = known {
            return Ok(known);
        }
        let (disk, dir) = (Arc::clone(&self.inner.disk), self.inner.snapshot_dir.clone());
        let opened = self.inner.threads.run_blocking(move || RaftSnapshotStore::open(group, replica, disk, dir)).await;
        let opened = Arc::new(opened.map_err(|error| GroupError::Storage { group, message: error.to_string() })??);
        let mut keepers = self.lock_snapshot_stores();
        keepers.retain(|_, keeper| keeper.strong_count() > 0);
        keepers.insert((group, replica), Arc::downgrade(&opened));
        Ok(opened)
    }

    fn lock_snapshot_stores(&self) -> MutexGuard<'_, BTreeMap<(u64, u64), Weak<RaftSnapshotStore>>> {
        self.inner.snapshot_stores.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Removes snapshots that replicas left behind which are gone by `is_gone` (group, replica): what a crash kept [`MultiRaft::destroy`] from
    /// removing. Says how many there were.
    ///
    /// # Errors
    /// [`Error::Storage`].
    pub async fn remove_orphan_snapshots(
        &self,
        is_gone: impl Fn(u64, u64) -> bool + Send + 'static,
    ) -> Result<usize, GroupError> {
        let (disk, dir) = (Arc::clone(&self.inner.disk), self.inner.snapshot_dir.clone());
        let swept =
            self.inner.threads.run_blocking(move || snapshot_store::remove_orphans(disk.as_ref(), &dir, is_gone)).await;
        swept.and_then(|swept| swept).map_err(|error| GroupError::Storage { group: 0, message: error.to_string() })
    }

    fn journal_space(&self, log: GroupLog) -> JournalSpace {
        let inner = &self.inner;
        let (asked, kept) = (Arc::clone(&inner.last_full_probe_at), Arc::clone(&inner.disk_reserve));
        JournalSpace { journal: inner.journal.clone(), log, last_probe_at: asked, disk_reserve: kept }
    }

    fn start_tasks(&self, group: &RaftGroup, status: watch::Sender<GroupStatus>) {
        let supervisor = &self.inner.supervisor;
        let shared = group.inner();
        let (told, meters) = (group.clone(), shared.metrics.clone());
        let teller = supervisor.clone();
        let (reigns, reign) = watch::channel((0, None));
        supervisor.spawn("raft status", OnExit::FatalIfFailed, async move {
            publish_status(&told, &meters, (&status, &reigns), &teller).await;
            Ok(())
        });
        let succession = fast_failover::run(group.clone(), Arc::clone(&self.inner.transport), reign);
        supervisor.spawn_cancellable("raft succession", OnExit::Log, async move {
            succession.await;
            Ok(())
        });
        let compaction = Arc::clone(&shared.compactor);
        let mut closed = shared.closed.subscribe();
        let ender = supervisor.clone();
        supervisor.spawn("raft compaction", OnExit::Log, async move {
            tokio::select! {
                () = compaction.run() => {}
                _ = closed.wait_for(|is_closed| *is_closed) => {}
                () = ender.cancelled() => {}
            }
            Ok(())
        });
    }

    /// The last log index of each group on this disk, open or not. Empty logs are omitted.
    pub fn last_log_indexes(&self) -> Vec<(u64, u64)> {
        let journal = &self.inner.journal;
        let last = |group: u64| {
            let state = journal.group(group).state();
            let last = state.last_entry.map(|(last, _)| last).max(state.purged.map(|purged| purged.index))?;
            Some((group, JournalLogStore::raft_index(last)))
        };
        journal.group_ids().into_iter().filter_map(last).collect()
    }

    /// The open group, if this process hosts it.
    pub fn group(&self, group: u64) -> Option<RaftGroup> {
        self.find_open_group(group).map(|hosted| hosted.group)
    }

    /// The open groups, by id.
    pub fn open_groups(&self) -> Vec<RaftGroup> {
        let groups = self.lock_groups();
        let open = groups.values().filter_map(|slot| match slot {
            GroupEntry::Open(hosted) => Some(hosted.group.clone()),
            GroupEntry::Opening => None,
        });
        open.collect()
    }

    /// Takes in one message of [`GroupTransport::call`] and gives the answer to send back.
    ///
    /// # Errors
    /// [`Error::GroupNotFound`], [`Error::WrongReplica`], [`Error::Malformed`], [`Error::Fatal`]: the transport tells the
    /// sender that it was refused.
    pub async fn handle_message(
        &self,
        group: u64,
        to_replica: u64,
        kind: RaftMessageKind,
        body: Bytes,
    ) -> Result<Bytes, GroupError> {
        let hosted = self.group_for_replica(group, to_replica)?;
        dispatch(&hosted.group, kind, &body).await
    }

    /// Takes in one stream of [`GroupTransport::send_snapshot`], installs it, and gives the answer to send back.
    ///
    /// # Errors
    /// As [`MultiRaft::handle`], and [`Error::Storage`]. Nothing is changed unless the whole of it arrived and verified.
    pub async fn handle_snapshot(
        &self,
        group: u64,
        to_replica: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, TransportError>>,
    ) -> Result<Bytes, GroupError> {
        let hosted = self.group_for_replica(group, to_replica)?;
        if group::is_disk_low(&self.inner.disk_reserve) {
            return Err(GroupError::DiskFull { group });
        }
        let header: SnapshotStreamHeader = record::decode("snapshot message", &header)?;
        let fatal = |message: String| GroupError::Fatal { group, message };
        let _turn = self.inner.snapshot_receive_permits.acquire().await.map_err(|error| fatal(error.to_string()))?;
        let snapshot = self.receive_snapshot(group, &hosted.snapshots, &header, chunks).await?;
        let snapshot =
            openraft::Snapshot::<LeaderId, u64, ReplicaAddress, RaftSnapshotFile> { meta: header.meta, snapshot };
        hosted.group.leases().grant(Instant::now(), lease_holder(&header.vote));
        let response = hosted.group.raft().install_full_snapshot(header.vote, snapshot).await;
        response.map(|response| encode_snapshot_response(&response)).map_err(|error| fatal(error.to_string()))
    }

    async fn receive_snapshot(
        &self,
        group: u64,
        snapshots: &Arc<RaftSnapshotStore>,
        header: &SnapshotStreamHeader,
        mut chunks: BoxStream<'static, Result<Bytes, TransportError>>,
    ) -> Result<RaftSnapshotFile, GroupError> {
        let threads = self.inner.threads;
        let storage = |error: std::io::Error| GroupError::Storage { group, message: error.to_string() };
        if header.size_bytes > self.inner.options.snapshot_bytes_max {
            let message =
                format!("{} bytes announced, at most {}", header.size_bytes, self.inner.options.snapshot_bytes_max);
            return Err(record::malformed("snapshot", message));
        }
        let (opener, bytes_max) = (Arc::clone(snapshots), header.size_bytes);
        let mut receiver = threads.run_blocking(move || opener.start_receiving(bytes_max)).await.map_err(storage)??;
        let stalled =
            |_| record::malformed("snapshot", format!("no chunk came for {} s", SNAPSHOT_CHUNK_TIMEOUT.as_secs()));
        while let Some(chunk) = timeout(SNAPSHOT_CHUNK_TIMEOUT, chunks.next()).await.map_err(stalled)? {
            let chunk = chunk.map_err(|error| record::malformed("snapshot", error))?;
            let pushed = threads.run_blocking(move || receiver.push(&chunk).map(|()| receiver)).await;
            receiver = pushed.map_err(storage)??;
        }
        let snapshot = threads.run_blocking(move || receiver.finish()).await.map_err(storage)??;
        if snapshot.meta != header.meta || snapshot.size_bytes != header.size_bytes {
            return Err(record::malformed("snapshot", "the file is not the one announced"));
        }
        Ok(snapshot)
    }

    /// Stops a group; what it has on disk stays. No error if it is not open.
    pub async fn close_group(&self, group: u64) {
        let Some(hosted) = self.find_open_group(group) else { return };
        hosted.group.inner().closed.send_replace(true);
        // openraft's own tasks are joined here; a panic among them was told as fatal already.
        hosted.group.raft().shutdown().await.ok();
        self.lock_groups().remove(&group);
    }

    /// Stops a group, and tells whether its replica has no vote: none by the last membership in its own log, or only by one up to
    /// `left_out`, the index of a committed membership without it. What it acknowledged as a learner counts for nothing, and after the stop it acknowledges nothing: without a vote it may be destroyed, even if some leader is just about to give
    /// it one. With a vote it has to be opened again. A group that is not open has none to tell of: `false`.
    pub async fn close_and_check_non_voter(&self, group: u64, left_out: Option<u64>) -> bool {
        let Some(hosted) = self.find_open_group(group) else { return false };
        self.close_group(group).await;
        !is_voter_after(&hosted.group, left_out)
    }

    /// Whether the replica of an open group has a vote now, in the sense of [`MultiRaft::close_if_voteless`].
    pub fn is_voter(&self, group: u64, left_out: Option<u64>) -> bool {
        self.find_open_group(group).is_some_and(|hosted| is_voter_after(&hosted.group, left_out))
    }

    /// Stops a group and makes this replica its only voter, from the end of its log at `expected_last` on. Open it again afterwards; it
    /// then leads by itself. Only for a group whose majority is lost for good: what that had committed beyond this log is gone.
    /// Gives the index of the new membership.
    ///
    /// # Errors
    /// [`Error::Membership`] if the log does not end there, [`Error::WrongReplica`], [`Error::Quarantined`], [`Error::Storage`].
    pub async fn force_sole_voter(
        &self,
        group: u64,
        member: &RaftMember,
        expected_last: u64,
    ) -> Result<u64, GroupError> {
        self.close_group(group).await;
        let records = self.inner.journal.group(group);
        recovery::force_sole_voter(group, records, member, expected_last, self.inner.options.append_bytes_max).await
    }

    /// Stops a group and removes its log and its snapshot for good. The replica id must never be used again.
    ///
    /// # Errors
    /// [`Error::Storage`]: call it again.
    pub async fn delete_replica(&self, group: u64, replica: u64) -> Result<(), GroupError> {
        self.close_group(group).await;
        let keeper = self.lock_snapshot_stores().remove(&(group, replica)).and_then(|keeper| keeper.upgrade());
        let (disk, dir) = (Arc::clone(&self.inner.disk), self.inner.snapshot_dir.clone());
        let snapshots =
            keeper.unwrap_or_else(|| Arc::new(RaftSnapshotStore::without_loading(group, replica, disk, dir)));
        let storage = |message: String| GroupError::Storage { group, message };
        let removed = self.inner.threads.run_blocking(move || snapshots.remove()).await;
        removed.map_err(|error| storage(error.to_string()))??;
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result| {
            sender.send(result).ok();
        });
        self.inner.journal.remove_group(group, done);
        match receiver.await {
            Ok(result) => result.map_err(|error| storage(error.to_string())),
            Err(_) => Err(storage("the journal was closed before the removal was synced".to_owned())),
        }
    }

    /// Stops every group. The journal stays open: it is the caller's to close, after this.
    pub async fn shutdown(&self) {
        let closing = self.open_groups().into_iter().map(|group| async move { self.close_group(group.id()).await });
        futures::future::join_all(closing).await;
    }

    fn group_for_replica(&self, group: u64, to_replica: u64) -> Result<OpenGroup, GroupError> {
        let hosted = self.find_open_group(group).ok_or(GroupError::GroupNotFound { group })?;
        let ours = hosted.group.replica_id();
        if ours == to_replica { Ok(hosted) } else { Err(GroupError::WrongReplica { group, ours, theirs: to_replica }) }
    }

    fn find_open_group(&self, group: u64) -> Option<OpenGroup> {
        match self.lock_groups().get(&group) {
            Some(GroupEntry::Open(hosted)) => Some(hosted.clone()),
            _ => None,
        }
    }

    fn lock_groups(&self) -> MutexGuard<'_, BTreeMap<u64, GroupEntry>> {
        self.inner.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether the last membership in the group's own log gives its replica a vote and comes after `left_out`.
fn is_voter_after(group: &RaftGroup, left_out: Option<u64>) -> bool {
    let last = status::from_metrics(group.id(), &group.raft().metrics().borrow_watched(), &GroupStatus::default());
    last.membership_index > left_out
        && last.members.iter().any(|member| member.is_voter && member.member.replica == last.replica)
}

/// Refuses a log whose purged beginning is nowhere any more: what went on from there would be another state than that of the others.
fn check_log_is_complete(
    group: u64,
    log: &JournalLogStore,
    state: &StateMachineAdapter,
    snapshots: &RaftSnapshotStore,
) -> Result<(), GroupError> {
    let storage = |error: std::io::Error| GroupError::Storage { group, message: error.to_string() };
    let Some(purged) = log.last_purged_log_id().map_err(storage)? else { return Ok(()) };
    let snapshot = snapshots.current().and_then(|snapshot| snapshot.meta.last_log_id);
    let known = state.last_applied().max(snapshot);
    if known.is_none_or(|known| known.index < purged.index) {
        let reason =
            format!("its log begins after entry {}, and neither its state nor a snapshot reaches that", purged.index);
        return Err(GroupError::Quarantined { group, reason });
    }
    Ok(())
}

/// Gives a group's place back if opening it fails or is given up.
struct GroupOpenGuard<'a> {
    multi_raft: &'a MultiRaft,
    group: u64,
    is_opened: bool,
}

impl Drop for GroupOpenGuard<'_> {
    fn drop(&mut self) {
        if !self.is_opened {
            self.multi_raft.lock_groups().remove(&self.group);
        }
    }
}

/// Turns openraft's metrics into our status until the group has stopped; a group that stopped for good ends the process.
async fn publish_status(
    group: &RaftGroup,
    meters: &RaftMetrics,
    (sender, reigns): (&watch::Sender<GroupStatus>, &watch::Sender<LeaderTerm>),
    supervisor: &Supervisor,
) {
    let (id, mut metrics) = (group.id(), group.raft().metrics());
    loop {
        let before = sender.borrow().clone();
        group.record_own_leader_contact();
        let now = status::from_metrics(id, &metrics.borrow_watched(), &before);
        status::report_log_regressions(&before, &now);
        if now.is_leader() != before.is_leader() || now.leader != before.leader {
            meters.leader_changes.increment(1);
            meters.is_leader.set(if now.is_leader() { 1.0 } else { 0.0 });
        }
        reigns.send_if_modified(|reign| {
            let is_new = reign.0 != now.term || reign.1 != now.leader;
            if is_new {
                *reign = (now.term, now.leader.clone());
            }
            is_new
        });
        meters.term.set(now.term as f64);
        meters.applied_index.set(now.applied_index.map_or(0.0, |applied| applied as f64));
        let (fatal, is_closed) = (now.fatal_error.clone(), now.is_closed);
        sender.send_if_modified(|status| {
            let is_new = *status != now;
            *status = now;
            is_new
        });
        if let Some(message) = fatal {
            supervisor.fatal(format!("raft group {id} has stopped: {message}"));
            return;
        }
        if is_closed || metrics.changed().await.is_err() {
            sender.send_if_modified(|status| !std::mem::replace(&mut status.is_closed, true));
            return;
        }
    }
}
