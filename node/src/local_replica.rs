//! The replicas that this node hosts.

use crate::histories::HistorySummary;
use crate::popularity_counter::ShardPopularity;
use docent_proto::internal::coordinator::{GroupMembership, ReplicaCondition, ReplicaReport};
use docent_proto::internal::shard::ReplicaLog;
use docent_raft::{GroupStatus, ProposeError, RaftGroup, RaftMemberStatus, ReadError};
use docent_runtime::Deadline;
use docent_serving::cache::{ItemRecordCache, QueryCache, VersionedCache};
use docent_serving::change_tracker::ChangeTracker;
use docent_serving::item_table::ItemTable;
use docent_shard::view::StateView;
use docent_shard::{ItemShard, UserShard};
use docent_store::ShardStore;
use docent_types::metadata::ReplicaPlacement;
use docent_types::sabotage::PlantedBugState;
use docent_types::user::Consent;
use docent_types::{Error, ErrorKind, LogPosition, NodeId, ReplicaId, Result, ShardId, SlotRange, UserId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

/// One replica of one shard.
pub struct LocalReplica {
    pub shard_id: ShardId,
    pub replica_id: ReplicaId,
    pub slots: SlotRange,
    /// Its raft group.
    pub group: RaftGroup,
    /// Its materialised state.
    pub store: ShardStore,
    pub state: ReplicaState,
    /// Nodes whose replicas the group has left out lately.
    pub removed_nodes: RemovedReplicaNodes,
    /// Whether it is known to have all of its records: it cannot be restored any more then.
    pub is_complete: AtomicBool,
}

/// Upper bound on the time a removed replica keeps serving: it refuses after six seconds without hearing from a leader.
const REMOVED_REPLICA_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Nodes whose replicas a group has left out lately, as its steward saw it.
#[derive(Default)]
pub struct RemovedReplicaNodes(Mutex<Vec<(NodeId, Instant)>>);

impl RemovedReplicaNodes {
    /// The members of a group changed.
    pub fn record_membership_change(&self, before: &BTreeSet<NodeId>, now: &BTreeSet<NodeId>) {
        let mut departed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        departed.retain(|(_, at)| at.elapsed() < REMOVED_REPLICA_GRACE_PERIOD);
        departed.extend(before.difference(now).map(|node| (*node, Instant::now())));
    }

    fn recent(&self) -> Vec<NodeId> {
        let departed = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        departed.iter().filter(|(_, at)| at.elapsed() < REMOVED_REPLICA_GRACE_PERIOD).map(|(node, _)| *node).collect()
    }
}

/// The kind of a replica, with its in-memory state.
#[derive(Clone, Debug)]
pub enum ReplicaState {
    Users(Arc<UserReplicaState>),
    Items(Arc<ItemReplicaState>),
}

impl ReplicaState {
    /// The replica's change tracker.
    pub fn changes(&self) -> &Arc<ChangeTracker> {
        match self {
            ReplicaState::Users(users) => &users.changes,
            ReplicaState::Items(items) => &items.changes,
        }
    }
}

/// A replica of a user shard.
#[derive(Debug)]
pub struct UserReplicaState {
    /// The state machine.
    pub machine: UserShard,
    /// Tracks changes to users.
    pub changes: Arc<ChangeTracker>,
    /// Cached retrieval queries of recently requested users.
    pub query_cache: QueryCache,
    /// The latest popularity tallies of these users.
    pub popularity: Arc<ShardPopularity>,
    /// The latest count of clicks and purchases.
    pub(crate) outcomes_cache: crate::outcomes::OutcomesCache,
    /// Histories that were asked for.
    pub history_cache: VersionedCache<Arc<HistorySummary>>,
    /// The snapshots for backups and exports that this replica takes part in.
    pub snapshots: crate::user_snapshots::ReplicaSnapshots,
    /// For [`docent_types::sabotage::Bug::OptOutOnlyInCache`]; nothing in an ordinary build.
    pub sabotaged_consents: PlantedBugState<UserId, Consent>,
}

/// A replica of an item shard.
#[derive(Debug)]
pub struct ItemReplicaState {
    /// The state machine.
    pub machine: ItemShard,
    /// Tracks item creation, removal and metadata changes, but not event counts.
    pub changes: Arc<ChangeTracker>,
    /// Items that were asked for.
    pub record_cache: ItemRecordCache,
    /// Popularity and indexes.
    pub serving: ItemTable,
}

impl LocalReplica {
    /// The state as it is now.
    pub fn view(&self) -> Result<Arc<dyn StateView>> {
        Ok(Arc::new(self.store.view()?))
    }

    /// The extent of the log, for an operator who must choose a survivor.
    pub fn log_status(&self) -> ReplicaLog {
        let status = self.group.status();
        let last = self.group.last_entry_id();
        ReplicaLog {
            replica: self.replica_id,
            term: status.term,
            last_index: last.map_or(0, |last| last.index),
            last_term: last.map_or(0, |last| last.term),
            commit_index: status.commit_index.unwrap_or(0),
            leader: status.leader.as_ref().map(|leader| NodeId(leader.node)),
            voters: voters(&status),
        }
    }

    /// Nodes that may show this shard's items, by this replica's knowledge of its group.
    pub fn item_holders(&self) -> Vec<NodeId> {
        let status = self.group.status();
        let members = status.members.iter().map(|member| NodeId(member.member.node));
        members.chain(self.removed_nodes.recent()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Proposes and waits for the outcome.
    pub async fn propose(&self, payload: bytes::Bytes, deadline: Deadline) -> Result<(LogPosition, bytes::Bytes)> {
        let committed =
            self.group.propose(payload, deadline.remaining()).await.map_err(|error| self.proposal_error(error))?;
        Ok((LogPosition { shard: self.shard_id, index: committed.index }, committed.response))
    }

    /// Waits until this replica has applied the entry of log index `index`.
    ///
    /// # Errors
    /// `Unavailable` where the shard is closing here.
    pub async fn wait_until_applied(&self, index: u64) -> Result<()> {
        let mut status = self.group.watch_status();
        let there = status.wait_for(|status| status.applied_index >= Some(index)).await;
        let closing =
            |_| Error::new(ErrorKind::Unavailable, format!("shard {} is closing on this node", self.shard_id));
        there.map(|_| ()).map_err(closing)
    }

    fn proposal_error(&self, error: ProposeError) -> Error {
        let shard = self.shard_id;
        match error {
            ProposeError::NotLeader { hint, .. } => self.not_leader_error(hint.map(|member| NodeId(member.node))),
            ProposeError::Overloaded { retry_after_ms, .. } => {
                let wait = u32::try_from(retry_after_ms).unwrap_or(u32::MAX);
                Error::overloaded(
                    format!(
                        "shard {shard} takes no writes now: too many are in flight, or the disks of its nodes are full"
                    ),
                    wait,
                )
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
        Error::new(ErrorKind::NotLeader, format!("shard {} is not led from here", self.shard_id)).with_hint(hint)
    }

    /// Reads the newest state at the leader: `read` runs behind a barrier, and its result counts only if leadership still held after.
    pub async fn read_at_leader<T>(
        &self,
        deadline: Deadline,
        read: impl FnOnce(&dyn StateView) -> Result<T>,
    ) -> Result<(T, u64)> {
        let guard = self.group.read_barrier(deadline.remaining()).await.map_err(|error| match error {
            ReadError::NotLeader { hint, .. } => self.not_leader_error(hint.map(|member| NodeId(member.node))),
            other => Error::new(ErrorKind::Unavailable, format!("shard {}: {other}", self.shard_id)),
        })?;
        let value = read(&*self.view()?)?;
        match guard.is_still_leader().await {
            true => Ok((value, guard.read_index())),
            false => Err(self.not_leader_error(None)),
        }
    }
}

/// All replicas of this node, by shard.
pub struct LocalReplicas {
    open_replicas: RwLock<BTreeMap<ShardId, Arc<LocalReplica>>>,
    lost_replicas: RwLock<BTreeMap<ShardId, (ReplicaId, String)>>,
    /// Counts changes that the coordinator wants to hear of.
    heartbeat_trigger: watch::Sender<u64>,
    /// Sends operators' requests to the task that opens and closes replicas. The receiver is kept here until that task
    /// starts.
    recovery_sender: mpsc::Sender<RecoveryRequest>,
    recovery_receiver: Mutex<Option<mpsc::Receiver<RecoveryRequest>>>,
}

/// An operator's order to make a replica its shard's only one.
#[derive(Debug)]
pub struct RecoveryRequest {
    pub shard: ShardId,
    pub replica: ReplicaId,
    /// The replica's last log index as seen by the operator.
    pub last_index: u64,
    /// Takes the outcome: the index from which on it is alone.
    pub result_sender: oneshot::Sender<Result<u64>>,
}

impl Default for LocalReplicas {
    fn default() -> Self {
        let (orders, taken) = mpsc::channel(1);
        let taken = Mutex::new(Some(taken));
        LocalReplicas {
            open_replicas: RwLock::default(),
            lost_replicas: RwLock::default(),
            heartbeat_trigger: watch::channel(0).0,
            recovery_sender: orders,
            recovery_receiver: taken,
        }
    }
}

impl LocalReplicas {
    /// The replica of a shard; an error that sends the caller elsewhere where there is none.
    pub fn get(&self, id: ShardId) -> Result<Arc<LocalReplica>> {
        let found = self.open_replicas.read().unwrap_or_else(PoisonError::into_inner).get(&id).cloned();
        found.ok_or_else(|| Error::new(ErrorKind::WrongShard, format!("shard {id} is not on this node")))
    }

    /// A replica of an item shard.
    pub fn item_replica(&self, id: ShardId) -> Result<(Arc<LocalReplica>, Arc<ItemReplicaState>)> {
        let hosted = self.get(id)?;
        match &hosted.state {
            ReplicaState::Items(items) => Ok((hosted.clone(), items.clone())),
            ReplicaState::Users(_) => Err(Error::invalid("shard", format!("shard {id} does not hold items"))),
        }
    }

    /// A replica of a user shard.
    pub fn user_replica(&self, id: ShardId) -> Result<(Arc<LocalReplica>, Arc<UserReplicaState>)> {
        let hosted = self.get(id)?;
        match &hosted.state {
            ReplicaState::Users(users) => Ok((hosted.clone(), users.clone())),
            ReplicaState::Items(_) => Err(Error::invalid("shard", format!("shard {id} does not hold users"))),
        }
    }

    /// All of them.
    pub fn all(&self) -> Vec<Arc<LocalReplica>> {
        self.open_replicas.read().unwrap_or_else(PoisonError::into_inner).values().cloned().collect()
    }

    /// Enters a replica that is ready to take part.
    pub fn insert(&self, hosted: Arc<LocalReplica>) {
        self.open_replicas.write().unwrap_or_else(PoisonError::into_inner).insert(hosted.shard_id, hosted);
        self.trigger_heartbeat();
    }

    /// Takes a replica out: from now on requests for it are sent elsewhere.
    pub fn remove(&self, id: ShardId) -> Option<Arc<LocalReplica>> {
        self.open_replicas.write().unwrap_or_else(PoisonError::into_inner).remove(&id)
    }

    /// Notes that a replica can never take part again; its place is made anew under another id.
    pub fn mark_lost(&self, id: ShardId, replica: ReplicaId, reason: String) {
        self.remove(id);
        self.lost_replicas.write().unwrap_or_else(PoisonError::into_inner).insert(id, (replica, reason));
        metrics::counter!("docent_replicas_lost_total").increment(1);
        self.trigger_heartbeat();
    }

    /// The lost replica of a shard.
    pub fn lost_replica(&self, id: ShardId) -> Option<ReplicaId> {
        self.lost_replicas.read().unwrap_or_else(PoisonError::into_inner).get(&id).map(|(replica, _)| *replica)
    }

    /// A lost replica's remains are gone.
    pub fn clear_lost(&self, id: ShardId) {
        self.lost_replicas.write().unwrap_or_else(PoisonError::into_inner).remove(&id);
        self.trigger_heartbeat();
    }

    /// Makes a replica its shard's only one, by the task that opens and closes replicas.
    pub async fn recover(&self, shard: ShardId, replica: ReplicaId, last: u64, deadline: Deadline) -> Result<u64> {
        let (done, outcome) = oneshot::channel();
        let gone = || Error::new(ErrorKind::Unavailable, "this node is shutting down");
        let ordered = async {
            self.recovery_sender
                .send(RecoveryRequest { shard, replica, last_index: last, result_sender: done })
                .await
                .map_err(|_| gone())?;
            outcome.await.map_err(|_| gone())?
        };
        deadline.run_with_timeout("the recovery", ordered).await
    }

    /// The orders, for the one task that carries them out.
    pub(crate) fn take_recovery_receiver(&self) -> Option<mpsc::Receiver<RecoveryRequest>> {
        self.recovery_receiver.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// Something happened that the coordinator should not wait for.
    pub fn trigger_heartbeat(&self) {
        self.heartbeat_trigger.send_modify(|count| *count += 1);
    }

    /// Wakes with each [`LocalReplicas::beat_now`].
    pub fn subscribe_to_heartbeat_trigger(&self) -> watch::Receiver<u64> {
        self.heartbeat_trigger.subscribe()
    }

    /// Every replica as it is, for the heartbeat.
    pub fn replica_reports(&self) -> Vec<ReplicaReport> {
        let hosted = self.all().into_iter().map(|hosted| ReplicaReport {
            shard: hosted.shard_id,
            replica: hosted.replica_id,
            condition: replica_condition(&hosted.group.status()),
        });
        let lost = self.lost_replicas.read().unwrap_or_else(PoisonError::into_inner);
        let lost = lost.iter().map(|(shard, (replica, reason))| ReplicaReport {
            shard: *shard,
            replica: *replica,
            condition: ReplicaCondition::Lost(reason.clone()),
        });
        hosted.chain(lost).collect()
    }

    /// The number of events that each user shard led by this node has ever accepted.
    pub fn event_counts(&self) -> Vec<(ShardId, u64)> {
        let led = self.all().into_iter().filter(|hosted| hosted.group.status().is_leader());
        led.filter_map(|hosted| match &hosted.state {
            ReplicaState::Users(_) => {
                Some((hosted.shard_id, docent_shard::ingest_count::read(&*hosted.view().ok()?).ok()?))
            }
            ReplicaState::Items(_) => None,
        })
        .collect()
    }
}

fn replica_condition(status: &GroupStatus) -> ReplicaCondition {
    if !status.is_leader() {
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
    let is_voter = |member: &&RaftMemberStatus| status.voters.contains(&member.member.replica);
    let replica = |member: &RaftMemberStatus| ReplicaPlacement {
        id: ReplicaId(member.member.replica),
        node: NodeId(member.member.node),
    };
    status.members.iter().filter(is_voter).map(replica).collect()
}
