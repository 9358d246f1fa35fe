//! The shard replicas on this node, and the registry through which requests find them.

use crate::replicas::released_stubs::ReleasedStubs;
use crate::replicas::service_state::ServiceStates;
use crate::replicas::split_state::ReplicaSplitState;
use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport};
use docent_proto::internal::shard::ReplicaLog;
use docent_raft::{GroupStatus, ProposeError, RaftGroup, ReadError, ReadGuard};
use docent_runtime::Deadline;
use docent_serving::cache::ItemRecordCache;
use docent_serving::change_tracker::ChangeTracker;
use docent_serving::item_table::{ItemShardHandle, ItemTable};
use docent_shard::lifecycle::split::SplitPhase;
use docent_shard::users::folding::read_fold_state;
use docent_shard::{ItemShard, StateView, UserShard};
use docent_store::ShardStore;
use docent_types::append::FoldState;
use docent_types::metadata::ReplicaPlacement;
use docent_types::split::SplitReport;
use docent_types::{
    CollectionId, Error, ErrorKind, Keyspace, LogPosition, NodeId, ReplicaId, Result, ShardId, SlotRange, UserId,
};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// One replica of one shard.
pub struct LocalReplica {
    pub shard_id: ShardId,
    pub replica_id: ReplicaId,
    pub slots: SlotRange,
    pub group: RaftGroup,
    /// The durable state that results from applying the log.
    pub store: ShardStore,
    pub state: ReplicaState,
    /// The replica's phase in a split, which decides whether it may serve.
    pub split: Arc<ReplicaSplitState>,
    /// Nodes whose replicas recently left the group.
    pub removed_nodes: RemovedReplicaNodes,
    /// Caches that the replica is not being restored. Once set it stays set, because only an empty shard can be
    /// restored.
    pub is_complete: AtomicBool,
    /// The bytes by which this replica, as the leader, has let its shard grow since the collection became full.
    pub growth_while_full: Mutex<u64>,
    pub(crate) freshness: CachedFreshness,
    /// The log index of the last command since the replica was opened that may have changed the erasure list, or 0.
    pub(crate) last_listed_change: Arc<AtomicU64>,
}

/// A time before which the replica is known to have applied every acknowledged write. That stays true whatever happens
/// to its Raft group, so a query need not examine the group of each of its shards.
#[derive(Debug, Default)]
pub struct CachedFreshness(Mutex<Option<Instant>>);

impl CachedFreshness {
    /// Returns true if the replica is at most `max_lag_ms` behind at `now`. It calls `staleness_ms` only if the cached
    /// time is too old to prove that.
    pub fn is_within(&self, max_lag_ms: u64, now: Instant, staleness_ms: impl FnOnce() -> Option<u64>) -> bool {
        let caught_up_at = *self.0.lock();
        if caught_up_at.is_some_and(|time| now.saturating_duration_since(time) <= Duration::from_millis(max_lag_ms)) {
            return true;
        }
        let Some(lag_ms) = staleness_ms() else { return false };
        // The lag has been rounded down, and the cached time must not be later than the true one.
        *self.0.lock() = now.checked_sub(Duration::from_millis(lag_ms.saturating_add(1)));
        lag_ms <= max_lag_ms
    }

    /// Returns true if an earlier check has found that the replica caught up with a leader, however long ago.
    pub fn is_known(&self) -> bool {
        self.0.lock().is_some()
    }
}

/// A leader that has applied none of its waiting entries for this long is no longer reported as one, so that the status
/// says that its shard takes no writes. Nobody would depose the sole voter of a shard.
const STUCK_LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// An upper bound on how long a removed replica keeps serving. By default it stops six seconds after its last contact
/// with a leader.
const REMOVED_REPLICA_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Nodes whose replicas recently left a Raft group, with the time of their removal. Such a replica may still serve
/// items for a while, so a take-down must wait for it too.
#[derive(Default)]
pub struct RemovedReplicaNodes(Mutex<Vec<(NodeId, Instant)>>);

impl RemovedReplicaNodes {
    /// Records the nodes that are in `previous` but not in `current`.
    pub fn record_membership_change(&self, previous: &BTreeSet<NodeId>, current: &BTreeSet<NodeId>) {
        let mut removed = self.0.lock();
        removed.retain(|(_, removed_at)| removed_at.elapsed() < REMOVED_REPLICA_GRACE_PERIOD);
        removed.extend(previous.difference(current).map(|node| (*node, Instant::now())));
    }

    /// Records a node whose replica is about to be removed, so that a take-down during the removal waits for it too.
    pub(crate) fn record_removal(&self, node: NodeId) {
        self.record_membership_change(&BTreeSet::from([node]), &BTreeSet::new());
    }

    fn recent(&self) -> Vec<NodeId> {
        let removed = self.0.lock();
        removed
            .iter()
            .filter(|(_, removed_at)| removed_at.elapsed() < REMOVED_REPLICA_GRACE_PERIOD)
            .map(|(node, _)| *node)
            .collect()
    }
}

/// The kind of a replica, with its in-memory state.
#[derive(Clone, Debug)]
pub enum ReplicaState {
    Users(Arc<UserReplicaState>),
    Items(Arc<ItemReplicaState>),
}

impl ReplicaState {
    /// Returns the tracker of the replica's recent changes.
    pub fn changes(&self) -> &Arc<ChangeTracker> {
        match self {
            ReplicaState::Users(users) => &users.changes,
            ReplicaState::Items(items) => &items.changes,
        }
    }
}

/// The in-memory state of a replica of a user shard.
#[derive(Debug)]
pub struct UserReplicaState {
    pub machine: UserShard,
    /// Tracks changes to users.
    pub changes: Arc<ChangeTracker>,
    /// What the services keep for this replica, such as caches and counts.
    pub(crate) services: ServiceStates,
    /// The number of events that the shard has ever accepted.
    pub(crate) event_count: CachedShardRecord<u64>,
    /// It is `None` on a follower, and until a new leader has taken its first sample.
    pub(crate) removed_events: Mutex<Option<RemovedEventEstimate>>,
    /// The users whose merge or erasure has begun and not ended.
    pub(crate) pending_merges: CachedShardRecord<Vec<UserId>>,
    pub(crate) fold_state: CachedShardRecord<Option<FoldState>>,
}

/// A value that is polled often, and is read from the store only if the replica has applied an entry since.
#[derive(Debug, Default)]
pub(crate) struct CachedShardRecord<T>(Mutex<Option<(u64, T)>>);

impl<T: Clone> CachedShardRecord<T> {
    pub(crate) fn get(&self, replica: &LocalReplica, read: fn(&dyn StateView) -> Result<T>) -> Result<T> {
        let applied_index = replica.group.applied_index();
        let mut cached = self.0.lock();
        if let Some((index, value)) = &*cached
            && *index == applied_index
        {
            return Ok(value.clone());
        }
        let value = read(&*replica.view()?)?;
        *cached = Some((applied_index, value.clone()));
        Ok(value)
    }
}

/// The in-memory state of a replica of an item shard.
#[derive(Debug)]
pub struct ItemReplicaState {
    pub machine: ItemShard,
    /// Tracks item creation, removal and metadata changes, but not event counts.
    pub changes: Arc<ChangeTracker>,
    /// Cached records of recently requested items.
    pub record_cache: ItemRecordCache,
    /// The replica's part of the table with the items' popularity and search indexes.
    pub serving: ItemShardHandle,
    pub released_stubs: ReleasedStubs,
}

impl LocalReplica {
    /// Returns a snapshot of the replica's applied state. It may be stale; see [`Self::read_at_leader`].
    pub fn view(&self) -> Result<Arc<dyn StateView>> {
        Ok(Arc::new(self.store.view()?))
    }

    /// Describes the replica's log, so that an operator can choose which replica to recover a shard from.
    pub fn log_status(&self) -> ReplicaLog {
        let status = self.group.status();
        let last_entry = self.group.last_entry_id();
        ReplicaLog {
            replica: self.replica_id,
            term: status.term,
            last_index: last_entry.map_or(0, |last_entry| last_entry.index),
            last_term: last_entry.map_or(0, |last_entry| last_entry.term),
            commit_index: status.commit_index.unwrap_or(0),
            leader: status.leader.as_ref().map(|leader| NodeId(leader.node)),
            voters: voters(&status),
        }
    }

    /// Returns true if this replica's own log makes it a voter.
    pub(crate) fn is_voter(&self) -> bool {
        self.group.is_voter()
    }

    /// Returns true for an item replica that does not vote, and has not yet received its log and its popularity counts
    /// since it was opened. The voters respond in its place.
    pub(crate) fn is_being_filled(&self) -> bool {
        let ReplicaState::Items(items) = &self.state else { return false };
        let has_log = self.freshness.is_known() || self.group.staleness_ms().is_some();
        let is_filled = has_log && items.serving.has_popularity_counts();
        !is_filled && !self.is_voter()
    }

    /// Returns true if this replica has applied every write that was acknowledged more than `max_lag_ms` ago.
    pub(crate) fn is_fresh_within(&self, max_lag_ms: u64) -> bool {
        self.freshness.is_within(max_lag_ms, Instant::now(), || self.group.staleness_ms())
    }

    /// Returns the nodes that may be serving this shard's items: the group's members and those recently removed.
    pub fn item_holders(&self) -> Vec<NodeId> {
        let status = self.group.status();
        let members = status.members.iter().map(|member| NodeId(member.member.node));
        members.chain(self.removed_nodes.recent()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Proposes a command and waits until it is applied. Returns its log position and its encoded outcome.
    ///
    /// # Errors
    /// After `NotLeader`, `Overloaded` or `Invalid` the command was not applied. After `Unknown` it may have been.
    pub async fn propose(&self, payload: bytes::Bytes, deadline: Deadline) -> Result<(LogPosition, bytes::Bytes)> {
        let committed =
            self.group.propose(payload, deadline.remaining()).await.map_err(|error| self.proposal_error(error))?;
        Ok((LogPosition { shard: self.shard_id, index: committed.index }, committed.response))
    }

    /// Waits briefly if a split has paused writes at this leader, and fails with `WrongShard` if the shard still
    /// accepts none.
    pub(crate) async fn wait_until_writable(&self, deadline: Deadline) -> Result<()> {
        let phase = self.split.record().phase;
        if phase.accepts_writes() {
            return Ok(());
        }
        let status = self.group.status();
        if status.is_leader() {
            self.split.wait_for_handover(deadline).await;
        } else if !matches!(phase, SplitPhase::Retired(_)) {
            return Err(self.not_leader_error(status.leader.map(|leader| NodeId(leader.node))));
        }
        if self.split.record().phase.accepts_writes() { Ok(()) } else { Err(self.split.not_serving_error()) }
    }

    /// Returns the error for a write that a split kept from being applied. It first waits for the split to end, so that
    /// the error tells the gateway where to send the write next.
    pub(crate) async fn paused_write_error(&self, deadline: Deadline) -> Error {
        self.split.wait_for_handover(deadline).await;
        self.split.not_serving_error()
    }

    /// Waits until this replica has applied the entry at `log_index`.
    ///
    /// # Errors
    /// Returns `Unavailable` if the replica is closed first.
    pub async fn wait_until_applied(&self, log_index: u64) -> Result<()> {
        let mut status = self.group.watch_status();
        if status.wait_for(|status| status.applied_index >= Some(log_index)).await.is_err() {
            return Err(Error::new(ErrorKind::Unavailable, format!("shard {} is closing on this node", self.shard_id)));
        }
        Ok(())
    }

    fn proposal_error(&self, error: ProposeError) -> Error {
        let shard = self.shard_id;
        match error {
            ProposeError::NotLeader { hint, .. } => self.not_leader_error(hint.map(|member| NodeId(member.node))),
            ProposeError::Overloaded { retry_after_ms, .. } => {
                let message =
                    format!("shard {shard} is rejecting writes: too many are in flight, or its disks are full");
                Error::overloaded(message, u32::try_from(retry_after_ms).unwrap_or(u32::MAX))
            }
            ProposeError::TooLarge { bytes, bytes_max, .. } => Error::new(
                ErrorKind::Invalid,
                format!(
                    "a write of {bytes} bytes to shard {shard} is over the limit of {bytes_max}: send smaller batches"
                ),
            ),
            ProposeError::Unknown { reason, .. } => {
                Error::new(ErrorKind::Unknown, format!("the outcome of a write to shard {shard} is unknown: {reason}"))
            }
            other => Error::new(ErrorKind::Unknown, format!("shard {shard}: {other}")),
        }
    }

    fn not_leader_error(&self, hint: Option<NodeId>) -> Error {
        let message = format!("this node is not the leader of shard {}", self.shard_id);
        Error::new(ErrorKind::NotLeader, message).with_hint(hint)
    }

    /// Performs a linearizable read, and returns its result with the log index that it reflects.
    ///
    /// `read` runs behind a Raft read barrier, and its result is discarded if leadership was lost in the meantime.
    ///
    /// # Errors
    /// Returns `NotLeader` on a follower, `Unavailable` if the barrier fails, `WrongShard` if the shard does not own
    /// its slots because of a split, or the error of `read`.
    pub async fn read_at_leader<T>(
        &self,
        deadline: Deadline,
        read: impl FnOnce(&dyn StateView) -> Result<T>,
    ) -> Result<(T, u64)> {
        let guard = self.begin_leader_read(deadline).await?;
        let value = read(&*self.view()?)?;
        let log_index = self.finish_leader_read(guard).await?;
        Ok((value, log_index))
    }

    async fn begin_leader_read(&self, deadline: Deadline) -> Result<ReadGuard> {
        // A retired shard may have lost its quorum, because its replicas are being deleted.
        if matches!(self.split.record().phase, SplitPhase::Retired(_)) {
            return Err(self.split.not_serving_error());
        }
        if !self.split.owns_slots() && self.group.is_leader() {
            self.split.wait_for_activation(deadline).await;
        }
        let guard = self.group.read_barrier(deadline.remaining()).await.map_err(|error| match error {
            ReadError::NotLeader { hint, .. } => self.not_leader_error(hint.map(|member| NodeId(member.node))),
            other => Error::new(ErrorKind::Unavailable, format!("shard {}: {other}", self.shard_id)),
        })?;
        // This check must follow the barrier: once the retirement is committed, the children may have newer data.
        self.split.ensure_owns_slots()?;
        Ok(guard)
    }

    async fn finish_leader_read(&self, guard: ReadGuard) -> Result<u64> {
        if !guard.is_still_leader().await {
            return Err(self.not_leader_error(None));
        }
        Ok(guard.read_index())
    }
}

/// All replicas of this node, by shard.
pub struct LocalReplicas {
    /// True if this node has a `backup_dir`, and its last attempt to write an erasure list there has not failed.
    pub(crate) can_write_erasure_lists: AtomicBool,
    open_replicas: RwLock<BTreeMap<ShardId, Arc<LocalReplica>>>,
    /// The table that each collection's item replicas share. It is dropped with the last of them.
    item_tables: Mutex<BTreeMap<CollectionId, Weak<ItemTable>>>,
    /// Replicas that can never be opened again, each with the reason.
    lost_replicas: RwLock<BTreeMap<ShardId, (ReplicaId, String)>>,
    /// Replicas on this disk that the cluster metadata neither assigns nor has ordered to delete.
    unknown_replicas: RwLock<BTreeMap<ShardId, ReplicaId>>,
    /// The shards that splits have replaced, according to the cluster metadata.
    retired_shards: RwLock<BTreeSet<ShardId>>,
    /// Incremented to request an immediate heartbeat.
    heartbeat_trigger: watch::Sender<u64>,
    /// Sends operators' requests to the task that opens and closes replicas. The receiver is kept here until that task
    /// starts.
    recovery_sender: mpsc::Sender<RecoveryRequest>,
    recovery_receiver: Mutex<Option<mpsc::Receiver<RecoveryRequest>>>,
}

/// An operator's request to make a replica the only voter of its shard, after the majority was permanently lost.
#[derive(Debug)]
pub struct RecoveryRequest {
    pub shard: ShardId,
    pub replica: ReplicaId,
    /// The replica's last log index as seen by the operator.
    pub last_index: u64,
    /// Receives the log index from which the replica is the only voter.
    pub result_sender: oneshot::Sender<Result<u64>>,
}

impl Default for LocalReplicas {
    fn default() -> Self {
        let (recovery_sender, recovery_receiver) = mpsc::channel(1);
        LocalReplicas {
            can_write_erasure_lists: AtomicBool::new(false),
            open_replicas: RwLock::default(),
            item_tables: Mutex::default(),
            lost_replicas: RwLock::default(),
            unknown_replicas: RwLock::default(),
            retired_shards: RwLock::default(),
            heartbeat_trigger: watch::channel(0).0,
            recovery_sender,
            recovery_receiver: Mutex::new(Some(recovery_receiver)),
        }
    }
}

impl LocalReplicas {
    /// Returns the replica of a shard, or `WrongShard`, which makes the caller try another node or, if the shard has
    /// been split, its children.
    pub fn get(&self, shard: ShardId) -> Result<Arc<LocalReplica>> {
        let replica = self.open_replicas.read().get(&shard).cloned();
        match replica {
            Some(replica) => Ok(replica),
            None if self.retired_shards.read().contains(&shard) => Err(Error::shard_retired(shard)),
            None => Err(Error::new(ErrorKind::WrongShard, format!("shard {shard} is not on this node"))),
        }
    }

    /// Records shards that splits have replaced. This must precede the deletion of their replicas.
    pub fn record_retired(&self, shards: impl Iterator<Item = ShardId>) {
        *self.retired_shards.write() = shards.collect();
    }

    /// Replaces the replicas that the cluster metadata does not know, and returns the previous ones.
    pub(crate) fn replace_unknown(&self, replicas: BTreeMap<ShardId, ReplicaId>) -> BTreeMap<ShardId, ReplicaId> {
        std::mem::replace(&mut *self.unknown_replicas.write(), replicas)
    }

    /// Returns the replica of an item shard with its in-memory state.
    pub fn item_replica(&self, shard: ShardId) -> Result<(Arc<LocalReplica>, Arc<ItemReplicaState>)> {
        let replica = self.get(shard)?;
        match replica.state.clone() {
            ReplicaState::Items(items) => Ok((replica, items)),
            ReplicaState::Users(_) => Err(Error::invalid("shard", format!("shard {shard} is not an item shard"))),
        }
    }

    /// Returns the table of a collection's items, or `None` if this node has none of its item shards.
    pub(crate) fn item_table(&self, collection: CollectionId) -> Option<Arc<ItemTable>> {
        self.item_tables.lock().get(&collection)?.upgrade()
    }

    /// Returns the item tables of all collections.
    pub(crate) fn item_tables(&self) -> Vec<Arc<ItemTable>> {
        self.item_tables.lock().values().filter_map(Weak::upgrade).collect()
    }

    pub(super) fn get_or_create_item_table(
        &self,
        collection: CollectionId,
        create: impl FnOnce() -> ItemTable,
    ) -> Arc<ItemTable> {
        let mut tables = self.item_tables.lock();
        tables.retain(|_, table| table.strong_count() > 0);
        let table = tables.get(&collection).and_then(Weak::upgrade).unwrap_or_else(|| Arc::new(create()));
        tables.insert(collection, Arc::downgrade(&table));
        table
    }

    /// Returns the replica of a user shard with its in-memory state.
    pub fn user_replica(&self, shard: ShardId) -> Result<(Arc<LocalReplica>, Arc<UserReplicaState>)> {
        let replica = self.get(shard)?;
        match &replica.state {
            ReplicaState::Users(users) => Ok((replica.clone(), users.clone())),
            ReplicaState::Items(_) => Err(Error::invalid("shard", format!("shard {shard} is not a user shard"))),
        }
    }

    /// Returns all open replicas, ordered by shard.
    pub fn all(&self) -> Vec<Arc<LocalReplica>> {
        self.open_replicas.read().values().cloned().collect()
    }

    /// Returns the open replicas of one collection, ordered by shard.
    pub fn in_collection(&self, collection: CollectionId) -> Vec<Arc<LocalReplica>> {
        let first = ShardId { collection, keyspace: Keyspace::Users, index: 0 };
        let last = ShardId { collection, keyspace: Keyspace::Items, index: u16::MAX };
        self.open_replicas.read().range(first..=last).map(|(_, replica)| replica.clone()).collect()
    }

    /// Like [`Self::owning_slots`], for one collection.
    pub fn owning_slots_in(&self, collection: CollectionId) -> Vec<Arc<LocalReplica>> {
        self.in_collection(collection).into_iter().filter(|replica| replica.split.owns_slots()).collect()
    }

    /// Returns the open replicas without the parents that have retired and the children that are still being filled.
    pub fn owning_slots(&self) -> Vec<Arc<LocalReplica>> {
        self.all().into_iter().filter(|replica| replica.split.owns_slots()).collect()
    }

    /// Returns the number of a collection's user shards that this node leads.
    pub(crate) fn led_user_shard_count(&self, collection: CollectionId) -> usize {
        let replicas = self.owning_slots_in(collection);
        let user_replicas = replicas.iter().filter(|replica| matches!(replica.state, ReplicaState::Users(_)));
        user_replicas.filter(|replica| replica.group.is_leader()).count()
    }

    /// Registers a replica that has been opened.
    pub fn insert(&self, replica: Arc<LocalReplica>) {
        self.open_replicas.write().insert(replica.shard_id, replica);
        self.trigger_heartbeat();
    }

    /// Unregisters a replica, so that further requests for its shard go to other nodes.
    pub fn remove(&self, shard: ShardId) -> Option<Arc<LocalReplica>> {
        self.open_replicas.write().remove(&shard)
    }

    /// Records that a replica is permanently unusable. The coordinators then replace it with one that has a new id.
    pub fn mark_lost(&self, shard: ShardId, replica_id: ReplicaId, reason: String) {
        self.remove(shard);
        self.lost_replicas.write().insert(shard, (replica_id, reason));
        metrics::counter!("docent_replicas_lost_total").increment(1);
        self.trigger_heartbeat();
    }

    /// Returns the id of the shard's lost replica on this node, if there is one.
    pub fn lost_replica(&self, shard: ShardId) -> Option<ReplicaId> {
        self.lost_replicas.read().get(&shard).map(|(replica_id, _)| *replica_id)
    }

    /// Stops reporting a lost replica, once its data has been deleted.
    pub fn clear_lost(&self, shard: ShardId) {
        self.lost_replicas.write().remove(&shard);
        self.trigger_heartbeat();
    }

    /// Describes the log of the shard's local replica.
    ///
    /// # Errors
    /// `Corrupt` if the replica is lost, by which a recovery tells it from one that is not open yet.
    pub fn log_status(&self, shard: ShardId) -> Result<ReplicaLog> {
        match self.get(shard) {
            Ok(replica) => Ok(replica.log_status()),
            Err(_) if self.lost_replica(shard).is_some() => {
                Err(Error::new(ErrorKind::Corrupt, format!("the node is up, but has lost its replica of {shard}")))
            }
            Err(error) => Err(error),
        }
    }

    /// Asks the replica manager to make a replica the only voter of its shard. Returns the log index of that change.
    pub async fn recover(
        &self,
        shard: ShardId,
        replica: ReplicaId,
        last_index: u64,
        deadline: Deadline,
    ) -> Result<u64> {
        let (result_sender, result_receiver) = oneshot::channel();
        let request = RecoveryRequest { shard, replica, last_index, result_sender };
        let shutting_down = || Error::new(ErrorKind::Unavailable, "this node is shutting down");
        let recovery = async {
            self.recovery_sender.send(request).await.map_err(|_| shutting_down())?;
            result_receiver.await.map_err(|_| shutting_down())?
        };
        deadline.run_with_timeout("the recovery", recovery).await
    }

    /// Hands the queue of recovery requests to the replica manager. Later calls return `None`.
    pub(crate) fn take_recovery_receiver(&self) -> Option<mpsc::Receiver<RecoveryRequest>> {
        self.recovery_receiver.lock().take()
    }

    /// Requests a heartbeat now, so that the coordinator learns of a change without waiting for the interval.
    pub fn trigger_heartbeat(&self) {
        self.heartbeat_trigger.send_modify(|count| *count += 1);
    }

    /// Returns a receiver that is notified by each [`Self::trigger_heartbeat`].
    pub fn subscribe_to_heartbeat_trigger(&self) -> watch::Receiver<u64> {
        self.heartbeat_trigger.subscribe()
    }

    /// Returns the condition of every open, lost or unknown replica, for the heartbeat.
    pub fn replica_reports(&self) -> Vec<ReplicaReport> {
        let open_reports = self.all().into_iter().map(|replica| ReplicaReport {
            shard: replica.shard_id,
            replica: replica.replica_id,
            condition: replica_condition(&replica.group),
        });
        let lost_replicas = self.lost_replicas.read();
        let lost_reports = lost_replicas.iter().map(|(shard, (replica_id, reason))| ReplicaReport {
            shard: *shard,
            replica: *replica_id,
            condition: ReplicaCondition::Lost(reason.clone()),
        });
        let mut reports: Vec<ReplicaReport> = open_reports.chain(lost_reports).collect();
        for (&shard, &replica) in self.unknown_replicas.read().iter() {
            if !reports.iter().any(|report| report.replica == replica) {
                reports.push(ReplicaReport { shard, replica, condition: ReplicaCondition::Follower });
            }
        }
        reports
    }

    /// Returns the state of the splits in which the open replicas are the parent, for the heartbeat.
    pub fn split_reports(&self) -> Vec<(ShardId, SplitReport)> {
        self.all().iter().filter_map(|replica| Some((replica.shard_id, replica.split.report()?))).collect()
    }

    /// Returns the highest number of recommendable items that this node holds for any one collection.
    pub fn largest_catalog_size(&self) -> u64 {
        let mut counts = BTreeMap::new();
        for replica in self.all() {
            if let ReplicaState::Items(items) = &replica.state {
                *counts.entry(replica.shard_id.collection).or_insert(0) += items.serving.visible_count();
            }
        }
        counts.into_values().max().unwrap_or(0)
    }

    /// Returns the approximate number of events or items in each shard that this node leads.
    pub fn shard_sizes(&self) -> Vec<(ShardId, u64)> {
        let mut sizes = self.event_counts();
        for replica in self.owning_slots() {
            if let ReplicaState::Items(items) = &replica.state
                && replica.group.is_leader()
            {
                sizes.push((replica.shard_id, items.serving.visible_count()));
            }
        }
        sizes
    }

    /// Returns the led user shards whose events are not all migrated to blocks, each with the percentage of its slots
    /// that are. A shard that has never had an event has nothing to migrate.
    pub(crate) fn migration_progress(&self) -> Vec<(ShardId, u8)> {
        let mut progress = Vec::new();
        for (shard, _) in self.event_counts().into_iter().filter(|(_, count)| *count > 0) {
            let Ok((replica, users)) = self.user_replica(shard) else { continue };
            let state = users.fold_state.get(&replica, read_fold_state).ok().flatten().unwrap_or_default();
            if !state.is_migrated {
                let SlotRange { first, end } = replica.slots;
                let migrated_count = u32::from(state.next_slot.unwrap_or(first).clamp(first, end) - first);
                progress.push((shard, (100 * migrated_count / u32::from(end - first)) as u8));
            }
        }
        progress
    }

    /// Returns the number of events that each user shard led by this node has ever accepted. A shard that cannot be
    /// read is omitted.
    pub fn event_counts(&self) -> Vec<(ShardId, u64)> {
        let mut counts = Vec::new();
        for replica in self.owning_slots() {
            if replica.group.is_leader()
                && let ReplicaState::Users(users) = &replica.state
                && let Ok(count) = users.event_count.get(&replica, docent_shard::writes::ingest_count::read)
            {
                counts.push((replica.shard_id, count));
            }
        }
        counts
    }
}

fn replica_condition(group: &RaftGroup) -> ReplicaCondition {
    let is_stuck = group.time_without_progress() > STUCK_LEADER_TIMEOUT;
    let status_watch = group.watch_status();
    let status = &*status_watch.borrow();
    if !status.is_leader() || is_stuck {
        return ReplicaCondition::Follower;
    }
    ReplicaCondition::Leader(GroupMembership {
        term: status.term,
        index: status.membership_index.unwrap_or(0),
        is_stable: !status.is_joint && status.membership_index <= status.commit_index,
        voters: voters(status),
        acknowledged: status.acknowledged_indexes().map(|(replica, index)| (ReplicaId(replica), index)).collect(),
        commit_index: status.commit_index.unwrap_or(0),
    })
}

fn voters(status: &GroupStatus) -> Vec<ReplicaPlacement> {
    status
        .members
        .iter()
        .map(|member_status| &member_status.member)
        .filter(|member| status.voters.contains(&member.replica))
        .map(|member| ReplicaPlacement { id: ReplicaId(member.replica), node: NodeId(member.node) })
        .collect()
}

/// The result of a leader's latest sample of its stored events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemovedEventEstimate {
    pub(super) count: u64,
    pub(super) applied_index: u64,
    /// The monotonic time from which the next sample may be taken.
    pub(super) next_sample_at: Duration,
}
