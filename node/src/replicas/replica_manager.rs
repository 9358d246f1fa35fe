//! Opens the replicas that the cluster metadata assigns to this node, and deletes those whose deletion it orders.
//!
//! A replica that has lost its log or was deleted must never come back under the same id: it would vote as if it had
//! acknowledged nothing. The meta store therefore records, for each shard, the replica that has had a log here and a
//! tombstone with the highest id that was deleted here.

pub mod cancelled_move;
mod set_aside;

use crate::internal_error;
use crate::replicas::local_collection::LocalCollections;
use crate::replicas::local_replica::{
    ItemReplicaState, LocalReplica, LocalReplicas, RecoveryRequest, RemovedReplicaNodes, ReplicaState, UserReplicaState,
};
use crate::replicas::membership_reconciler::{MembershipReconciler, PreferredLeaders, replica_key, to_raft_member};
use crate::replicas::recovery_check::ensure_recoverable;
use crate::replicas::service_state::ServiceStates;
use crate::replicas::split_state::ReplicaSplitState;
use crate::replicas::state_machine::ShardStateMachine;
use crate::settings::NodeSettings;
use docent_gateway::Gateway;
use docent_journal::Journal;
use docent_meta::LocalMetaStore;
use docent_placement::SlotHasher;
use docent_raft::{GroupError, MultiRaft, StateMachineError};
use docent_runtime::disk::DiskReserve;
use docent_runtime::{BlockingExecutor, Clock, Deadline, OnExit, Supervisor};
use docent_serving::cache::CachePool;
use docent_serving::change_tracker::ChangeTracker;
use docent_serving::item_table::{ItemShardHandle, ItemTable};
use docent_shard::lifecycle::split::SplitRecord;
use docent_shard::{ItemShard, UserShard};
use docent_store::{ShardStore, StateStore};
use docent_types::item::ItemState;
use docent_types::metadata::{ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::PendingDeletion;
use docent_types::{Error, ErrorKind, Keyspace, NodeId, ReplicaId, Result, ShardId, SlotRange};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;

/// The meta store's key for the number of the last purge that this data directory went through.
pub(crate) const PURGED_THROUGH_KEY: &str = "purged_through";
/// The pause before a failed deletion is retried, and between checks of the replicas that are set aside.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The number of changed users that a shard tracks individually.
const MAX_TRACKED_USER_CHANGES: usize = 100_000;

/// The number of replicas that are opened at a time, so that they share their syncs and a large one delays no other.
const CONCURRENT_OPENS: usize = 8;
/// Replicas are opened in batches of this size, because thousands of simultaneous elections would all time out.
const OPEN_BATCH_SIZE: usize = 128;
/// The longest wait for the leaders of one batch.
const BATCH_LEADER_WAIT: Duration = Duration::from_secs(5);

/// Creates the services' states for a replica of the user shard with these slots.
pub(crate) type ServiceStateFactory = Arc<dyn Fn(SlotRange, &Arc<ChangeTracker>) -> ServiceStates + Send + Sync>;

/// Opens and closes this node's replicas.
#[derive(Clone)]
pub(crate) struct ReplicaManager {
    pub(crate) node: NodeId,
    /// Records the replicas that have had a log here and those that were deleted.
    pub(crate) meta_store: LocalMetaStore,
    pub(crate) journal: Journal,
    pub(crate) multi_raft: MultiRaft,
    pub(crate) store: StateStore,
    pub(crate) reserve: DiskReserve,
    /// The registry of open replicas.
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) hasher: SlotHasher,
    pub(crate) settings: Arc<NodeSettings>,
    pub(crate) collections: Arc<LocalCollections>,
    pub(crate) new_service_states: ServiceStateFactory,
    pub(crate) item_records: Arc<CachePool<Option<Arc<ItemState>>>>,
    /// The gateway. The reconcilers tell it each shard's leader, which saves it a lookup.
    pub(crate) gateway: Gateway,
    /// Runs the membership reconcilers.
    pub(crate) supervisor: Supervisor,
    pub(crate) threads: BlockingExecutor,
    /// Decides which items are within their availability window.
    pub(crate) clock: Arc<dyn Clock>,
    /// Shared by the membership reconcilers.
    pub(crate) preferred_leaders: Arc<PreferredLeaders>,
    /// Replicas whose deletion is complete. Heartbeats report them until the cluster metadata drops their pending
    /// deletion.
    pub(crate) deleted_replicas: watch::Sender<BTreeSet<ReplicaId>>,
    /// The monotonic time at which this process first saw that the move of each of these replicas was cancelled.
    pub(crate) cancellation_times: Arc<Mutex<BTreeMap<ReplicaId, Duration>>>,
}

/// The reason a replica failed to open.
enum OpenReplicaError {
    /// The replica is permanently unusable and must be recreated with a new id.
    Lost(String),
    /// The node must stop.
    Fatal(Error),
}

impl From<Error> for OpenReplicaError {
    fn from(error: Error) -> Self {
        match error.kind {
            ErrorKind::Corrupt => OpenReplicaError::Lost(error.message),
            _ => OpenReplicaError::Fatal(error),
        }
    }
}

impl OpenReplicaError {
    /// Converts the error for a caller that cannot continue without the replica.
    fn into_error(self) -> Error {
        match self {
            OpenReplicaError::Lost(reason) => Error::new(ErrorKind::Corrupt, reason),
            OpenReplicaError::Fatal(error) => error,
        }
    }
}

impl ReplicaManager {
    /// Reconciles the local replicas with each update of the cluster metadata, and executes operators' recovery
    /// requests, for the life of the process.
    pub(crate) async fn run(self, mut metadata_watch: watch::Receiver<Arc<ClusterMetadata>>) -> Result<()> {
        let Some(mut recovery_requests) = self.replicas.take_recovery_receiver() else {
            return Err(internal_error("the replica manager is already running"));
        };
        self.clean_up_deleted_replicas().await;
        loop {
            let cluster_metadata = metadata_watch.borrow_and_update().clone();
            self.replicas.record_retired(retired_shards(&cluster_metadata));

            // Delete first, because a new replica of a shard uses the same storage as the old one.
            let are_deletions_done = self.process_pending_deletions(&cluster_metadata, &metadata_watch).await;
            self.open_assigned_replicas(&cluster_metadata, &metadata_watch).await?;
            self.check_unassigned_replicas(&cluster_metadata).await?;
            let is_nothing_set_aside = self.expire_set_aside(&cluster_metadata).await.unwrap_or_else(|error| {
                tracing::warn!(%error, "could not delete a replica that was set aside; retrying");
                false
            });

            let pause = if are_deletions_done && is_nothing_set_aside { Duration::MAX } else { RETRY_INTERVAL };
            tokio::select! {
                changed = metadata_watch.changed() => if changed.is_err() { return Ok(()) },
                () = tokio::time::sleep(pause) => {}
                () = self.supervisor.cancelled() => return Ok(()),
                request = recovery_requests.recv() => if let Some(request) = request {
                    let result = self.recover(&cluster_metadata, &request, &metadata_watch).await;
                    // The operator may have stopped waiting, and can then see the result in the list of shards.
                    drop(request.result_sender.send(result));
                },
            }
        }
    }

    async fn open_assigned_replicas(
        &self,
        cluster_metadata: &ClusterMetadata,
        metadata_watch: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<()> {
        let mut closed = Vec::new();
        for shard in cluster_metadata.hosted_shards() {
            if let Some(replica) = self.assigned_replica(cluster_metadata, shard)
                && self.open_replica_id(shard.id) != Some(replica.id)
            {
                closed.push((shard, replica));
            }
        }
        for batch in closed.chunks(OPEN_BATCH_SIZE) {
            let mut openings = Vec::new();
            for (shard, replica) in batch {
                openings.push(self.ensure_open(cluster_metadata, shard, *replica, metadata_watch));
            }
            futures::stream::iter(openings).buffer_unordered(CONCURRENT_OPENS).try_collect::<()>().await?;
            if batch.len() == OPEN_BATCH_SIZE {
                self.wait_for_leaders(batch).await;
            }
        }
        Ok(())
    }

    async fn wait_for_leaders(&self, batch: &[(&ShardPlacement, ReplicaPlacement)]) {
        let deadline = Deadline::after(BATCH_LEADER_WAIT);
        for (shard, _) in batch {
            let Ok(replica) = self.replicas.get(shard.id) else { continue };
            while replica.group.millis_since_leader_contact().is_none() && !deadline.has_passed() {
                tokio::time::sleep(BATCH_LEADER_WAIT / 100).await; // No event signals a contact with the leader.
            }
        }
    }

    /// Returns the shard's replica on this node. If both a lost replica and its replacement are listed, returns the
    /// replacement.
    fn assigned_replica(&self, cluster_metadata: &ClusterMetadata, shard: &ShardPlacement) -> Option<ReplicaPlacement> {
        shard
            .all_replicas()
            .filter(|replica| {
                replica.node == self.node && !cluster_metadata.pending_deletions.contains_key(&replica.id)
            })
            .max_by_key(|replica| replica.id)
    }

    /// Returns the id of the shard's open replica, if there is one.
    fn open_replica_id(&self, shard: ShardId) -> Option<ReplicaId> {
        self.replicas.get(shard).ok().map(|replica| replica.replica_id)
    }

    /// Returns the id of the shard's replica that has had a log on this node.
    fn recorded_replica_id(&self, shard: ShardId) -> Result<Option<ReplicaId>> {
        self.meta_store.get(&replica_key(shard)).map_err(internal_error)
    }

    /// Removes the leftovers of deleted replicas at startup. Each is a copy of a whole shard, and may contain events of
    /// users who have since been erased.
    async fn clean_up_deleted_replicas(&self) {
        for shard in self.journal.group_ids().into_iter().filter_map(ShardId::from_group) {
            if let Err(error) = self.finish_interrupted_deletion(shard).await {
                tracing::warn!(%shard, %error, "could not remove a deleted replica's data; retrying at the next start");
            }
        }

        let meta_store = self.meta_store.clone();
        let removal = self
            .multi_raft
            .remove_orphan_snapshots(move |group, replica_id| has_tombstone(&meta_store, group, replica_id));
        match removal.await {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "removed snapshots of deleted replicas"),
            Err(error) => {
                tracing::warn!(%error, "could not remove snapshots of deleted replicas; retrying at the next start");
            }
        }
    }

    /// A deletion writes the tombstone first and removes the replica's record last, so finding both means that a crash
    /// interrupted it.
    async fn finish_interrupted_deletion(&self, shard: ShardId) -> Result<()> {
        let recorded_id = self.recorded_replica_id(shard)?;
        let last_deleted_id = self.tombstone(shard)?;
        if let (Some(recorded_id), Some(last_deleted_id)) = (recorded_id, last_deleted_id)
            && recorded_id <= last_deleted_id
        {
            self.delete_replica(shard, last_deleted_id).await?;
        }
        Ok(())
    }

    /// Makes a replica the only voter of its shard, after an operator has decided that the majority is permanently
    /// lost. The coordinators then add replicas again.
    async fn recover(
        &self,
        cluster_metadata: &ClusterMetadata,
        request: &RecoveryRequest,
        metadata_watch: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<u64> {
        let local_replica = self.replicas.get(request.shard)?;
        let shard = cluster_metadata
            .shard(request.shard)
            .ok_or_else(|| internal_error("the cluster metadata has no such shard"))?;
        ensure_recoverable(&self.gateway, cluster_metadata, shard, &local_replica, request).await?;

        let replica = ReplicaPlacement { id: request.replica, node: self.node };
        let member = to_raft_member(cluster_metadata, &replica);
        self.replicas.remove(request.shard);
        let group = request.shard.group();
        let result = self.multi_raft.force_sole_voter(group, &member, request.last_index, shard.membership_index).await;
        // The replica is reopened even if the change was rejected, so that it continues as before.
        self.open(cluster_metadata, shard, replica, metadata_watch).await.map_err(OpenReplicaError::into_error)?;
        let index = result.map_err(|error| Error::new(ErrorKind::Conflict, error.to_string()))?;
        tracing::error!(
            shard = %request.shard,
            replica = %request.replica,
            index,
            "an operator made this replica the only one: writes that only the lost replicas had are gone"
        );
        Ok(index)
    }

    /// Opens a replica, unless it is already open, lost or deleted.
    async fn ensure_open(
        &self,
        cluster_metadata: &ClusterMetadata,
        shard: &ShardPlacement,
        replica: ReplicaPlacement,
        metadata_watch: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<()> {
        let open_id = self.open_replica_id(shard.id);
        if open_id.is_some_and(|open_id| open_id >= replica.id)
            || cluster_metadata.pending_deletions.contains_key(&replica.id)
        {
            return Ok(());
        }
        if let Some(older_id) = open_id {
            if cluster_metadata.pending_deletions.contains_key(&older_id) {
                // Wait until the older replica has been deleted or has turned out to be a voter.
                return Ok(());
            }
            // A replica is replaced on its own node only if it was reported lost. It stays lost even if it has since
            // been opened successfully.
            self.mark_lost(shard.id, older_id, "it has been replaced by a newer replica").await;
        }
        let lost_id = self.replicas.lost_replica(shard.id);
        if self.tombstone(shard.id)?.is_some_and(|last_deleted_id| replica.id <= last_deleted_id) {
            // The group may have made the replica a voter just after this node deleted it, or recovered coordinators may
            // not know of its deletion.
            let is_member = shard.has_replica(replica.id) || shard.serving_replicas.contains(&replica);
            if is_member && lost_id != Some(replica.id) {
                self.mark_lost(shard.id, replica.id, "it was deleted, but is still a member of its group").await;
            }
            return Ok(());
        }
        match lost_id {
            Some(lost_id) if lost_id == replica.id => return Ok(()),
            Some(lost_id) => self.delete_replica(shard.id, lost_id).await?,
            None => {}
        }
        match self.open(cluster_metadata, shard, replica, metadata_watch).await {
            Ok(()) => Ok(()),
            Err(OpenReplicaError::Fatal(error)) => Err(error),
            // The whole store has failed, not this replica. Stop the node, so that the next start rebuilds the store.
            Err(OpenReplicaError::Lost(reason)) if self.store.failure().is_some() => {
                Err(Error::new(ErrorKind::Corrupt, reason))
            }
            Err(OpenReplicaError::Lost(reason)) => {
                self.mark_lost(shard.id, replica.id, &reason).await;
                Ok(())
            }
        }
    }

    /// Closes a replica permanently and reports it as lost, so that the coordinators replace it.
    async fn mark_lost(&self, shard: ShardId, replica: ReplicaId, reason: &str) {
        tracing::error!(%shard, %replica, reason, "replica is lost and must be recreated");
        self.replicas.remove(shard);
        self.multi_raft.close_group(shard.group()).await;
        self.replicas.mark_lost(shard, replica, reason.to_owned());
    }

    /// Handles the local replicas that the cluster metadata does not mention. One whose deletion was ordered has come
    /// back with an old copy of the data directory, and is deleted again. Any other is kept and reported.
    async fn check_unassigned_replicas(&self, cluster_metadata: &ClusterMetadata) -> Result<()> {
        let mut shards: BTreeSet<ShardId> = retired_shards(cluster_metadata).collect();
        shards.extend(cluster_metadata.hosted_shards().map(|shard| shard.id));
        shards.extend(self.journal.group_ids().into_iter().filter_map(ShardId::from_group));
        shards.extend(self.replicas.all().iter().map(|replica| replica.shard_id));
        let mut unknown = BTreeMap::new();
        for shard in shards {
            let placement = cluster_metadata.hosted_shard(shard);
            if placement.is_some_and(|placement| self.assigned_replica(cluster_metadata, placement).is_some()) {
                continue;
            }
            let Some(replica) = self.open_replica_id(shard).or(self.recorded_replica_id(shard)?) else { continue };
            if cluster_metadata.pending_deletions.contains_key(&replica)
                || !cluster_metadata.nodes.contains_key(&self.node)
            {
                continue;
            }
            if cluster_metadata.has_ordered_deletion(shard, replica) {
                self.set_aside(shard, replica).await?;
            } else if !self.is_set_aside(shard, replica)? {
                unknown.insert(shard, replica);
            }
        }

        let already_logged = self.replicas.replace_unknown(unknown.clone());
        for (shard, replica) in unknown {
            if !already_logged.contains_key(&shard) {
                tracing::warn!(
                    %shard,
                    %replica,
                    "keeping a replica that the cluster metadata does not know; to remove it, replace this node"
                );
            }
        }
        Ok(())
    }

    /// Executes this node's pending deletions. Returns false if any must be retried.
    async fn process_pending_deletions(
        &self,
        cluster_metadata: &ClusterMetadata,
        metadata_watch: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> bool {
        let mut is_done = true;
        let local_deletions =
            cluster_metadata.pending_deletions.iter().filter(|(_, deletion)| deletion.node == self.node);
        for (&replica, deletion) in local_deletions {
            if self.deleted_replicas.borrow().contains(&replica) {
                continue;
            }
            match self.process_pending_deletion(cluster_metadata, replica, *deletion, metadata_watch).await {
                Ok(true) => {
                    self.deleted_replicas.send_if_modified(|deleted| deleted.insert(replica));
                    self.replicas.trigger_heartbeat();
                }
                // The replica is a member. Its leader will either remove it or tell the coordinators that it stays.
                Ok(false) => is_done = false,
                Err(error) => {
                    tracing::warn!(shard = %deletion.shard, %replica, %error, "could not delete a replica; retrying");
                    is_done = false;
                }
            }
        }
        self.deleted_replicas.send_if_modified(|deleted| {
            let previous_count = deleted.len();
            deleted.retain(|replica| cluster_metadata.pending_deletions.contains_key(replica));
            previous_count != deleted.len()
        });
        self.cancellation_times.lock().retain(|replica, _| cluster_metadata.pending_deletions.contains_key(replica));
        is_done
    }

    /// Deletes a replica unless its group may need its vote. Returns true if it is deleted or set aside.
    async fn process_pending_deletion(
        &self,
        cluster_metadata: &ClusterMetadata,
        replica: ReplicaId,
        deletion: PendingDeletion,
        metadata_watch: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<bool> {
        let open_id = self.open_replica_id(deletion.shard);
        // If another replica of the shard is here, this one has already been deleted or was never created.
        if open_id.is_some_and(|open_id| open_id != replica)
            || self.recorded_replica_id(deletion.shard)? > Some(replica)
        {
            return Ok(true);
        }
        // `may_vote` marks the target of a cancelled move. Its leader may make it a voter before learning of the
        // cancellation.
        if deletion.may_vote
            && let Some(shard) = cluster_metadata.shard(deletion.shard)
            && self.tombstone(shard.id)?.is_none_or(|last_deleted_id| last_deleted_id < replica)
        {
            let placement = ReplicaPlacement { id: replica, node: self.node };
            let opened = match open_id {
                Some(_) => Ok(()),
                None => self.open(cluster_metadata, shard, placement, metadata_watch).await,
            };
            match opened {
                Ok(()) if self.close_unless_needed(cluster_metadata, shard, placement, metadata_watch).await? => {
                    return Ok(false);
                }
                Ok(()) | Err(OpenReplicaError::Lost(_)) => {}
                Err(OpenReplicaError::Fatal(error)) => return Err(error),
            }
            // A replica that never voted has nothing that the voters lack.
            self.delete_replica(deletion.shard, replica).await?;
            return Ok(true);
        }
        self.set_aside(deletion.shard, replica).await?;
        Ok(true)
    }

    /// Deletes a replica's log and state. The tombstone is written first, so that a replica left half deleted by a
    /// crash is never opened again.
    async fn delete_replica(&self, shard: ShardId, replica: ReplicaId) -> Result<()> {
        let last_deleted_id = self.tombstone(shard)?.map_or(replica, |last_deleted_id| last_deleted_id.max(replica));
        self.meta_store.put(&tombstone_key(shard), &last_deleted_id).map_err(internal_error)?;
        self.replicas.remove(shard);
        self.multi_raft.delete_replica(shard.group(), replica.0).await.map_err(internal_error)?;
        let store = self.store.clone();
        let deletion = self.threads.run_blocking(move || store.delete_shard(shard)).await.map_err(internal_error)?;
        deletion.map_err(Error::from)?;
        self.meta_store.remove(&replica_key(shard)).map_err(internal_error)?;
        self.replicas.clear_lost(shard);
        tracing::info!(%shard, %replica, "replica deleted");
        Ok(())
    }

    /// Returns the highest id among the shard's replicas that were deleted on this node.
    fn tombstone(&self, shard: ShardId) -> Result<Option<ReplicaId>> {
        self.meta_store.get(&tombstone_key(shard)).map_err(internal_error)
    }

    /// Reports a replica as lost if it once had a log here and that log is gone. It would otherwise vote as if it had
    /// never acknowledged anything.
    fn ensure_log_exists(&self, shard: ShardId, replica: ReplicaId) -> std::result::Result<(), OpenReplicaError> {
        if self.recorded_replica_id(shard)? == Some(replica) && self.journal.group(shard.group()).state().vote.is_none()
        {
            let dir = self.settings.data_dir.display();
            return Err(OpenReplicaError::Lost(format!("its journal is missing from {dir}")));
        }
        Ok(())
    }

    /// Opens a replica's store and Raft group, registers the replica, and starts its membership reconciler.
    async fn open(
        &self,
        cluster_metadata: &ClusterMetadata,
        shard: &ShardPlacement,
        replica: ReplicaPlacement,
        metadata_watch: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> std::result::Result<(), OpenReplicaError> {
        let shard_id = shard.id;
        self.release_set_aside(shard_id, Some(replica.id)).await?;
        self.ensure_log_exists(shard_id, replica.id)?;
        // Opening a new shard writes to the disk, which blocks while the disk is full.
        let state_store = self.store.clone();
        let opened = self.threads.run_blocking(move || state_store.shard(shard_id)).await;
        let store = opened.map_err(internal_error)?.map_err(Error::from)?;

        let collection = cluster_metadata.collections.require(shard_id.collection)?;
        let is_child = !collection.ancestors(shard_id).is_empty();
        let split = Arc::new(ReplicaSplitState::open(shard_id, is_child, &store.view().map_err(Error::from)?)?);
        let state = match shard_id.keyspace {
            Keyspace::Users => ReplicaState::Users(Arc::new(self.new_user_state(shard.slots))),
            Keyspace::Items => {
                ReplicaState::Items(Arc::new(self.load_item_state(shard, &store, split.record()).await?))
            }
        };

        let machine = Arc::new(ShardStateMachine::new(store.clone(), state.clone(), split.clone())?);
        let last_listed_change = machine.last_listed_change.clone();
        let group = self.multi_raft.open_group(shard_id.group(), replica.id.0, machine).await;
        let group = group.map_err(|error| classify_open_error(shard, replica, error))?;
        // Only a shard's initial replicas start a log. Later ones receive it from the leader.
        if shard.membership_index == 0 && shard.has_replica(replica.id) {
            let members = shard.replicas.iter().map(|replica| to_raft_member(cluster_metadata, replica)).collect();
            group.initialize(members).await.map_err(|error| classify_open_error(shard, replica, error))?;
        }
        tracing::info!(shard = %shard_id, replica = %replica.id, "replica opened");

        let local_replica = Arc::new(LocalReplica {
            shard_id,
            replica_id: replica.id,
            slots: shard.slots,
            group,
            store,
            state,
            split,
            removed_nodes: RemovedReplicaNodes::default(),
            is_complete: AtomicBool::new(false),
            freshness: Default::default(),
            last_listed_change,
            growth_while_full: Default::default(),
        });
        self.replicas.insert(local_replica.clone());
        if let Ok(collection) = self.collections.get(shard_id.collection) {
            collection.wake();
        }
        let reconciler = MembershipReconciler {
            local_replica,
            cluster_metadata: metadata_watch.clone(),
            replicas: self.replicas.clone(),
            preferred_leaders: self.preferred_leaders.clone(),
            gateway: self.gateway.clone(),
            meta_store: self.meta_store.clone(),
            node: self.node,
        };
        self.supervisor.spawn("membership reconciler", OnExit::FatalIfFailed, reconciler.run(self.supervisor.clone()));
        Ok(())
    }

    fn new_user_state(&self, slots: SlotRange) -> UserReplicaState {
        let changes = Arc::new(ChangeTracker::new(MAX_TRACKED_USER_CHANGES));
        let services = (self.new_service_states)(slots, &changes);
        UserReplicaState {
            machine: UserShard::new(self.hasher),
            changes,
            services,
            event_count: Default::default(),
            pending_merges: Default::default(),
            fold_state: Default::default(),
            removed_events: Default::default(),
        }
    }

    async fn load_item_state(
        &self,
        shard: &ShardPlacement,
        store: &ShardStore,
        split: SplitRecord,
    ) -> Result<ItemReplicaState> {
        let view = store.view().map_err(Error::from)?;
        let table = self.replicas.get_or_create_item_table(shard.id.collection, || {
            let NodeSettings { serving, index, .. } = &*self.settings;
            ItemTable::new(
                self.hasher,
                serving.engine,
                index.clone(),
                serving.disabled_scoring.clone(),
                self.clock.now_ms(),
            )
        });
        let slots = shard.slots;
        let load = self.threads.run_blocking(move || ItemShardHandle::open(table, slots, &view, split));
        let serving = load.await.map_err(internal_error)??;
        // Callers only ask whether any item has changed, so no ids are tracked.
        let changes = Arc::new(ChangeTracker::new(0));
        let record_cache = self.item_records.new_cache(shard.slots, changes.clone());
        Ok(ItemReplicaState {
            machine: ItemShard::new(self.hasher),
            changes,
            record_cache,
            serving,
            released_stubs: Default::default(),
        })
    }
}

fn retired_shards(cluster_metadata: &ClusterMetadata) -> impl Iterator<Item = ShardId> {
    cluster_metadata.collections.iter().flat_map(|collection| collection.retired_shards.keys().copied())
}

/// Corruption makes only this replica unusable. Any other error stops the node.
fn classify_open_error(shard: &ShardPlacement, replica: ReplicaPlacement, error: GroupError) -> OpenReplicaError {
    let message = format!("cannot open shard {} (replica {}): {error}", shard.id, replica.id);
    match error {
        GroupError::Quarantined { .. }
        | GroupError::WrongReplica { .. }
        | GroupError::Malformed { .. }
        | GroupError::StateMachine { source: StateMachineError::Corrupt { .. }, .. } => OpenReplicaError::Lost(message),
        _ => OpenReplicaError::Fatal(Error::new(ErrorKind::Internal, message)),
    }
}

fn tombstone_key(shard: ShardId) -> String {
    format!("tombstone/{shard}")
}

/// Returns true if the replica is known to have been deleted on this node.
fn has_tombstone(meta_store: &LocalMetaStore, group: u64, replica_id: u64) -> bool {
    let Some(shard) = ShardId::from_group(group) else { return false };
    let last_deleted = meta_store.get::<ReplicaId>(&tombstone_key(shard));
    matches!(last_deleted, Ok(Some(last_deleted)) if replica_id <= last_deleted.0)
}
