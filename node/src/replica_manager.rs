//! The replicas that the catalog places on this node: opened where they belong, destroyed where they do not any more.

use crate::local_replica::{
    ItemReplicaState, LocalReplica, LocalReplicas, RecoveryRequest, RemovedReplicaNodes, ReplicaState, UserReplicaState,
};
use crate::membership_reconciler::{MembershipReconciler, PreferredLeaders, replica_key, to_raft_member};
use crate::settings::NodeSettings;
use crate::state_machine::ShardStateMachine;
use docent_gateway::Gateway;
use docent_journal::Journal;
use docent_meta::LocalMetaStore;
use docent_placement::SlotHasher;
use docent_proto::internal::shard::ReplicaLog;
use docent_raft::{MultiRaft, StateMachineError};
use docent_runtime::{BlockingExecutor, Clock, OnExit, Supervisor};
use docent_serving::cache::{ItemRecordCache, QueryCache, VersionedCache};
use docent_serving::change_tracker::ChangeTracker;
use docent_serving::item_table::ItemTable;
use docent_shard::{ItemShard, UserShard};
use docent_store::StateStore;
use docent_types::metadata::{ClusterMetadata, ReplicaPlacement, ShardPlacement};
use docent_types::placement::PendingDeletion;
use docent_types::{Error, ErrorKind, Keyspace, NodeId, ReplicaId, Result, ShardId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;

/// Pause before a destruction that failed is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Users of a shard whose changes are remembered one by one.
const MAX_TRACKED_USER_CHANGES: usize = 100_000;

/// Opens and closes this node's replicas.
#[derive(Clone)]
pub(crate) struct ReplicaManager {
    pub(crate) node: NodeId,
    /// Records the replicas that had a log here and those that were destroyed.
    pub(crate) meta_store: LocalMetaStore,
    pub(crate) journal: Journal,
    /// The raft groups.
    pub(crate) multi_raft: MultiRaft,
    /// The materialised states.
    pub(crate) store: StateStore,
    /// The registry of open replicas.
    pub(crate) replicas: Arc<LocalReplicas>,
    /// The cluster's slot hash.
    pub(crate) hasher: SlotHasher,
    /// The node's settings.
    pub(crate) settings: Arc<NodeSettings>,
    /// Told of each shard's leader, so that it need not search.
    pub(crate) gateway: Gateway,
    /// Runs the stewards.
    pub(crate) supervisor: Supervisor,
    /// Runs blocking work.
    pub(crate) threads: BlockingExecutor,
    /// Says which items are shown by now.
    pub(crate) clock: Arc<dyn Clock>,
    /// Shared by the stewards.
    pub(crate) preferred_leaders: Arc<PreferredLeaders>,
    /// Destroyed replicas, told with each heartbeat while the catalog names them.
    pub(crate) deleted_replicas: watch::Sender<BTreeSet<ReplicaId>>,
}

/// The reason a replica failed to open.
enum OpenReplicaError {
    /// It never will be.
    Lost(String),
    /// The node must end.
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

impl ReplicaManager {
    /// Follows the catalog for the life of the process.
    pub(crate) async fn run(self, mut catalog: watch::Receiver<Arc<ClusterMetadata>>) -> Result<()> {
        let no_orders = || Error::new(ErrorKind::Internal, "the replicas of this node are followed already");
        let mut orders = self.replicas.take_recovery_receiver().ok_or_else(no_orders)?;
        self.clean_up_deleted_replicas().await;
        loop {
            let current = catalog.borrow_and_update().clone();
            // Graves first: a shard's next replica on this node needs the place.
            let is_done = self.process_pending_deletions(&current, &catalog).await;
            for shard in current.shards.values() {
                // A lost replica and the one that takes its place may both be here: the newer one counts.
                let here = |replica: &ReplicaPlacement| {
                    replica.node == self.node && !current.pending_deletions.contains_key(&replica.id)
                };
                match shard.all_replicas().filter(here).max_by_key(|replica| replica.id) {
                    Some(replica) => self.ensure_open(&current, shard, replica, &catalog).await?,
                    None => self.delete_if_unassigned(&current, shard.id).await?,
                }
            }
            let pause = if is_done { Duration::MAX } else { RETRY_INTERVAL };
            tokio::select! {
                changed = catalog.changed() => if changed.is_err() { return Ok(()) },
                () = tokio::time::sleep(pause) => {} // the next try
                () = self.supervisor.cancelled() => return Ok(()),
                order = orders.recv() => if let Some(order) = order {
                    let outcome = self.recover(&current, &order, &catalog).await;
                    // The operator may have stopped waiting; the shard list shows what came of it.
                    drop(order.result_sender.send(outcome));
                },
            }
        }
    }

    /// Removes what is still here of destroyed replicas: a whole shard each, with the events of people who may be erased by now.
    async fn clean_up_deleted_replicas(&self) {
        for shard in self.journal.group_ids().into_iter().filter_map(ShardId::from_group) {
            // Its key goes last: where it is still there, a crash came between.
            let known = self.meta_store.get::<ReplicaId>(&replica_key(shard)).map_err(internal_error);
            let destroyed = match (known, self.tombstone(shard)) {
                (Ok(Some(known)), Ok(Some(last))) if known <= last => self.delete_replica(shard, last).await,
                (Ok(_), Ok(_)) => Ok(()),
                (Err(error), _) | (_, Err(error)) => Err(error),
            };
            if let Err(error) = destroyed {
                tracing::warn!(%shard, %error, "a destroyed replica is still here; the next start tries again");
            }
        }
        let meta = self.meta_store.clone();
        let is_gone = move |group, replica| {
            let last = ShardId::from_group(group).map(|shard| meta.get::<ReplicaId>(&tombstone_key(shard)));
            matches!(last, Some(Ok(Some(last))) if replica <= last.0)
        };
        match self.multi_raft.remove_orphan_snapshots(is_gone).await {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "removed snapshots of replicas that were destroyed"),
            Err(error) => {
                tracing::warn!(%error, "snapshots of destroyed replicas may still be here; the next start tries again")
            }
        }
    }

    /// Makes a replica its shard's only one: an operator has decided that the majority is lost for good. From there the coordinators let
    /// the shard grow again.
    async fn recover(
        &self,
        current: &ClusterMetadata,
        order: &RecoveryRequest,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<u64> {
        let hosted = self.replicas.get(order.shard)?;
        let shard = current.shards.get(&order.shard).ok_or_else(|| internal_error("the catalog has no such shard"))?;
        ensure_recoverable(current, &hosted.log_status(), order)?;
        let replica = ReplicaPlacement { id: order.replica, node: self.node };
        self.replicas.remove(order.shard);
        let forced = self
            .multi_raft
            .force_sole_voter(order.shard.group(), &to_raft_member(current, &replica), order.last_index)
            .await;
        // Open again in any case: as it was where it was refused.
        match self.open(current, shard, replica, catalog).await {
            Ok(()) => {}
            Err(OpenReplicaError::Fatal(error)) => return Err(error),
            Err(OpenReplicaError::Lost(reason)) => return Err(Error::new(ErrorKind::Corrupt, reason)),
        }
        let index = forced.map_err(|error| Error::new(ErrorKind::Conflict, error.to_string()))?;
        tracing::error!(shard = %order.shard, replica = %order.replica, index, "an operator made this replica the only one: what the lost majority had beyond it is gone");
        Ok(index)
    }

    /// Opens a replica that is not open yet, unless its life here is over.
    async fn ensure_open(
        &self,
        current: &ClusterMetadata,
        shard: &ShardPlacement,
        replica: ReplicaPlacement,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<()> {
        let hosted = self.replicas.get(shard.id).ok().map(|hosted| hosted.replica_id);
        if hosted.is_some_and(|hosted| hosted >= replica.id) || current.pending_deletions.contains_key(&replica.id) {
            return Ok(());
        }
        if let Some(older) = hosted {
            if current.pending_deletions.contains_key(&older) {
                return Ok(()); // until it is known what becomes of that one
            }
            // Only a lost replica is made anew where it lies. That it could be opened after all does not bring it back.
            self.mark_lost(shard.id, older, "another one takes its place").await;
        }
        let lost = self.replicas.lost_replica(shard.id);
        if self.tombstone(shard.id)?.is_some_and(|last| replica.id <= last) {
            // Destroyed, and a member all the same: the group gave it a vote after its node had looked.
            if shard.has_replica(replica.id) && lost != Some(replica.id) {
                self.mark_lost(shard.id, replica.id, "it was destroyed here before its group took it in").await;
            }
            return Ok(());
        }
        match lost {
            Some(lost) if lost == replica.id => return Ok(()),
            Some(lost) => self.delete_replica(shard.id, lost).await?,
            None => {}
        }
        match self.open(current, shard, replica, catalog).await {
            Ok(()) => Ok(()),
            Err(OpenReplicaError::Fatal(error)) => Err(error),
            // Not the replica's end but the store's, which the next start begins anew.
            Err(OpenReplicaError::Lost(reason)) if self.store.failure().is_some() => {
                Err(Error::new(ErrorKind::Corrupt, reason))
            }
            Err(OpenReplicaError::Lost(reason)) => {
                self.mark_lost(shard.id, replica.id, &reason).await;
                Ok(())
            }
        }
    }

    /// Takes a replica out for good; the coordinators let the group make another one.
    async fn mark_lost(&self, shard: ShardId, replica: ReplicaId, reason: &str) {
        tracing::error!(%shard, %replica, reason, "replica is lost and must be made anew");
        self.replicas.remove(shard);
        self.multi_raft.close_group(shard.group()).await;
        self.replicas.mark_lost(shard, replica, reason.to_owned());
    }

    /// Destroys a replica that the catalog does not know any more: it was destroyed before, and is back with an old copy of the directory.
    async fn delete_if_unassigned(&self, current: &ClusterMetadata, shard: ShardId) -> Result<()> {
        let hosted = self.replicas.get(shard).ok().map(|hosted| hosted.replica_id);
        let here = hosted.map_or_else(
            || self.meta_store.get(&replica_key(shard)).map_err(internal_error),
            |hosted| Ok(Some(hosted)),
        );
        let left = here?.filter(|replica| !current.pending_deletions.contains_key(replica));
        match left.filter(|_| current.nodes.contains_key(&self.node)) {
            Some(replica) => self.delete_replica(shard, replica).await,
            None => Ok(()),
        }
    }

    /// Destroys what the catalog has graves for here; `false` if some of it must be tried again.
    async fn process_pending_deletions(
        &self,
        current: &ClusterMetadata,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> bool {
        let mut is_done = true;
        let mine = current.pending_deletions.iter().filter(|(_, grave)| grave.node == self.node);
        for (&replica, grave) in mine {
            if self.deleted_replicas.borrow().contains(&replica) {
                continue;
            }
            match self.process_pending_deletion(current, replica, *grave, catalog).await {
                Ok(true) => {
                    self.deleted_replicas.send_if_modified(|buried| buried.insert(replica));
                    self.replicas.trigger_heartbeat();
                }
                // Its leader will tell the coordinators that it stays, or tell it that it does not.
                Ok(false) => is_done = false,
                Err(error) => {
                    tracing::warn!(shard = %grave.shard, %replica, %error, "replica was not destroyed yet");
                    is_done = false;
                }
            }
        }
        self.deleted_replicas.send_if_modified(|buried| {
            let before = buried.len();
            buried.retain(|replica| current.pending_deletions.contains_key(replica));
            before != buried.len()
        });
        is_done
    }

    /// Whether nothing is left of the replica.
    async fn process_pending_deletion(
        &self,
        current: &ClusterMetadata,
        replica: ReplicaId,
        grave: PendingDeletion,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<bool> {
        let hosted = self.replicas.get(grave.shard).ok().map(|hosted| hosted.replica_id);
        // A later one is here, or the earlier one that it should have replaced: this one is gone or never was.
        if hosted.is_some_and(|hosted| hosted != replica) {
            return Ok(true);
        }
        // The one that was to come: its leader may have let it in before it heard that the change is given up. Then it stays.
        if let Some(shard) = current.shards.get(&grave.shard).filter(|_| grave.may_vote)
            && self.tombstone(shard.id)?.is_none_or(|last| last < replica)
        {
            let new = ReplicaPlacement { id: replica, node: self.node };
            let opened = match hosted {
                Some(_) => Ok(()),
                None => self.open(current, shard, new, catalog).await,
            };
            match opened {
                Ok(()) if self.close_unless_voter(current, shard, new, catalog).await? => return Ok(false),
                Ok(()) | Err(OpenReplicaError::Lost(_)) => {}
                Err(OpenReplicaError::Fatal(error)) => return Err(error),
            }
        }
        self.delete_replica(grave.shard, replica).await?;
        Ok(true)
    }

    /// Closes a replica, and opens it again if it has a vote that counts.
    async fn close_unless_voter(
        &self,
        current: &ClusterMetadata,
        shard: &ShardPlacement,
        replica: ReplicaPlacement,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<bool> {
        let group = shard.id.group();
        // The group is known to have gone on without it: an older vote is none, even if no leader will ever tell the replica.
        let left_out = (!shard.has_replica(replica.id)).then_some(shard.membership_index);
        if self.multi_raft.is_voter(group, left_out) {
            return Ok(true);
        }
        self.replicas.remove(shard.id);
        if self.multi_raft.close_and_check_non_voter(group, left_out).await {
            return Ok(false);
        }
        tracing::info!(shard = %shard.id, replica = %replica.id, "the replica has a vote by now and stays");
        match self.open(current, shard, replica, catalog).await {
            Ok(()) => Ok(true),
            Err(OpenReplicaError::Fatal(error)) => Err(error),
            Err(OpenReplicaError::Lost(reason)) => Err(Error::new(ErrorKind::Corrupt, reason)),
        }
    }

    /// Tombstone first, then what it stands for: a crash in between leaves a replica that is never opened again.
    async fn delete_replica(&self, shard: ShardId, replica: ReplicaId) -> Result<()> {
        let last = self.tombstone(shard)?.map_or(replica, |last| last.max(replica));
        self.meta_store.put(&tombstone_key(shard), &last).map_err(internal_error)?;
        self.replicas.remove(shard);
        self.multi_raft.delete_replica(shard.group(), replica.0).await.map_err(internal_error)?;
        let store = self.store.clone();
        let destroyed = self.threads.run_blocking(move || store.delete_shard(shard)).await.map_err(internal_error)?;
        destroyed.map_err(Error::from)?;
        self.meta_store.remove(&replica_key(shard)).map_err(internal_error)?;
        self.replicas.clear_lost(shard);
        tracing::info!(%shard, %replica, "replica destroyed");
        Ok(())
    }

    /// The highest replica of the shard that was destroyed here.
    fn tombstone(&self, shard: ShardId) -> Result<Option<ReplicaId>> {
        self.meta_store.get(&tombstone_key(shard)).map_err(internal_error)
    }

    /// A replica that was here before but whose log is gone must not come back: it would vote as if it had never acked anything.
    fn ensure_log_exists(&self, shard: ShardId, replica: ReplicaId) -> std::result::Result<(), OpenReplicaError> {
        let known: Option<ReplicaId> = self.meta_store.get(&replica_key(shard)).map_err(internal_error)?;
        if known == Some(replica) && self.journal.group(shard.group()).state().vote.is_none() {
            let dir = self.settings.data_dir.display();
            return Err(OpenReplicaError::Lost(format!("its journal is gone from {dir}")));
        }
        Ok(())
    }

    async fn open(
        &self,
        current: &ClusterMetadata,
        shard: &ShardPlacement,
        replica: ReplicaPlacement,
        catalog: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> std::result::Result<(), OpenReplicaError> {
        let id = shard.id;
        self.ensure_log_exists(id, replica.id)?;
        // A new one is written to the disk, and waits where that is full.
        let store = self.store.clone();
        let opened = self.threads.run_blocking(move || store.shard(id)).await;
        let store = opened.map_err(|error| Error::new(ErrorKind::Internal, error.to_string()))?.map_err(Error::from)?;
        let role = match id.keyspace {
            Keyspace::Users => {
                let shards = current.shards.keys().filter(|id| id.keyspace == Keyspace::Users).count().max(1);
                let bytes_max = self.settings.serving.user_cache_bytes / shards as u64 / 2;
                let changes = Arc::new(ChangeTracker::new(MAX_TRACKED_USER_CHANGES));
                let queries = QueryCache::new(bytes_max, changes.clone());
                let histories = VersionedCache::new(bytes_max, changes.clone());
                ReplicaState::Users(Arc::new(UserReplicaState {
                    machine: UserShard::new(self.hasher),
                    changes,
                    query_cache: queries,
                    popularity: Arc::default(),
                    outcomes_cache: Arc::default(),
                    history_cache: histories,
                    snapshots: Default::default(),
                    sabotaged_consents: Default::default(),
                }))
            }
            Keyspace::Items => {
                let view = store.view().map_err(Error::from)?;
                let engine = (self.settings.serving.engine, self.settings.index.clone());
                let serving = ItemTable::open(shard.slots, engine, &view, self.clock.now_ms())?;
                // Whether anything changed is all that is asked of items.
                let changes = Arc::new(ChangeTracker::new(0));
                let shards = current.shards.keys().filter(|id| id.keyspace == Keyspace::Items).count().max(1);
                let bytes_max = self.settings.serving.item_cache_bytes / shards as u64;
                let records = ItemRecordCache::new(bytes_max, changes.clone());
                ReplicaState::Items(Arc::new(ItemReplicaState {
                    machine: ItemShard::new(self.hasher),
                    changes,
                    record_cache: records,
                    serving,
                }))
            }
        };
        let machine = Arc::new(ShardStateMachine::new(store.clone(), role.clone())?);
        let group = self.multi_raft.open_group(id.group(), replica.id.0, machine).await;
        let group = group.map_err(|error| classify_open_error(shard, replica, error))?;
        // Only the first replicas begin a log; every later one gets it from the leader.
        if shard.membership_index == 0 && shard.has_replica(replica.id) {
            let members = shard.replicas.iter().map(|replica| to_raft_member(current, replica)).collect();
            group.initialize(members).await.map_err(|error| classify_open_error(shard, replica, error))?;
        }
        tracing::info!(shard = %id, replica = %replica.id, "replica opened");
        let hosted = Arc::new(LocalReplica {
            shard_id: id,
            replica_id: replica.id,
            slots: shard.slots,
            group,
            store,
            state: role,
            removed_nodes: RemovedReplicaNodes::default(),
            is_complete: AtomicBool::new(false),
        });
        self.replicas.insert(hosted.clone());
        let steward = MembershipReconciler {
            local_replica: hosted,
            cluster_metadata: catalog.clone(),
            replicas: self.replicas.clone(),
            preferred_leaders: self.preferred_leaders.clone(),
            gateway: self.gateway.clone(),
            meta_store: self.meta_store.clone(),
            node: self.node,
        };
        self.supervisor.spawn("steward", OnExit::FatalIfFailed, steward.run(self.supervisor.clone()));
        Ok(())
    }
}

/// Refuses where the shard can still go on, or could if living nodes were waited for.
fn ensure_recoverable(current: &ClusterMetadata, log: &ReplicaLog, order: &RecoveryRequest) -> Result<()> {
    let refuse = |message: String| Err(Error::new(ErrorKind::Conflict, message));
    let shard = order.shard;
    if log.replica != order.replica {
        return refuse(format!("replica {} of shard {shard} is not on this node; look again", order.replica));
    }
    let alive: Vec<String> = log
        .voters
        .iter()
        .filter(|voter| current.nodes.get(&voter.node).is_some_and(|node| node.is_alive))
        .map(|voter| voter.node.to_string())
        .collect();
    if alive.len() * 2 > log.voters.len() {
        return refuse(format!(
            "shard {shard} has a majority of its replicas on living nodes ({}): it recovers by itself",
            alive.join(", ")
        ));
    }
    if log.last_index != order.last_index {
        return refuse(format!(
            "the log of shard {shard} ends at {} here, not at {}; look again",
            log.last_index, order.last_index
        ));
    }
    Ok(())
}

/// Damage loses the replica; anything else ends the node.
fn classify_open_error(
    shard: &ShardPlacement,
    replica: ReplicaPlacement,
    error: docent_raft::GroupError,
) -> OpenReplicaError {
    use docent_raft::GroupError as Raft;
    let message = format!("cannot open shard {} (replica {}): {error}", shard.id, replica.id);
    match error {
        Raft::Quarantined { .. } | Raft::WrongReplica { .. } | Raft::Malformed { .. } => {
            OpenReplicaError::Lost(message)
        }
        Raft::StateMachine { source: StateMachineError::Corrupt { .. }, .. } => OpenReplicaError::Lost(message),
        _ => OpenReplicaError::Fatal(Error::new(ErrorKind::Internal, message)),
    }
}

fn tombstone_key(shard: ShardId) -> String {
    format!("tombstone/{shard}")
}

fn internal_error(error: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Internal, error.to_string())
}
