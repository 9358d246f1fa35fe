//! The replicas that the catalog places on this node: opened where they belong, destroyed where they do not any more.

use crate::machine::ShardMachine;
use crate::settings::Settings;
use crate::shards::{Departed, Hosted, ItemsRole, Recovery, Role, Shards, Users};
use crate::steward::{Steward, Wished, member, replica_key};
use docent_gateway::Gateway;
use docent_journal::Journal;
use docent_meta::Meta;
use docent_placement::SlotHasher;
use docent_proto::internal::shard::ReplicaLog;
use docent_raft::{Host, MachineError};
use docent_runtime::{Clock, OnExit, Supervisor, Threads};
use docent_serving::cache::{Cache, Queries, Records};
use docent_serving::changes::Changes;
use docent_serving::table::ItemTable;
use docent_shard::{ItemShard, UserShard};
use docent_store::Store;
use docent_types::catalog::{Catalog, Replica, Shard};
use docent_types::placement::Grave;
use docent_types::{Error, Keyspace, Kind, NodeId, ReplicaId, Result, ShardId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;

/// Pause before a destruction that failed is tried again.
const RETRY: Duration = Duration::from_secs(1);
/// Users of a shard whose changes are remembered one by one.
const CHANGED_USERS_MAX: usize = 100_000;

/// Opens and closes this node's replicas.
#[derive(Clone)]
pub(crate) struct Replicas {
    pub(crate) node: NodeId,
    /// Records the replicas that had a log here and those that were destroyed.
    pub(crate) meta: Meta,
    pub(crate) journal: Journal,
    /// The raft groups.
    pub(crate) host: Host,
    /// The materialised states.
    pub(crate) store: Store,
    /// The registry of open replicas.
    pub(crate) shards: Arc<Shards>,
    /// The cluster's slot hash.
    pub(crate) hasher: SlotHasher,
    /// The node's settings.
    pub(crate) settings: Arc<Settings>,
    /// Told of each shard's leader, so that it need not search.
    pub(crate) gateway: Gateway,
    /// Runs the stewards.
    pub(crate) supervisor: Supervisor,
    /// Runs blocking work.
    pub(crate) threads: Threads,
    /// Says which items are shown by now.
    pub(crate) clock: Arc<dyn Clock>,
    /// Shared by the stewards.
    pub(crate) wished: Arc<Wished>,
    /// Destroyed replicas, told with each heartbeat while the catalog names them.
    pub(crate) buried: watch::Sender<BTreeSet<ReplicaId>>,
}

/// The reason a replica failed to open.
enum NotOpen {
    /// It never will be.
    Lost(String),
    /// The node must end.
    Fatal(Error),
}

impl From<Error> for NotOpen {
    fn from(error: Error) -> Self {
        match error.kind {
            Kind::Corrupt => NotOpen::Lost(error.message),
            _ => NotOpen::Fatal(error),
        }
    }
}

impl Replicas {
    /// Follows the catalog for the life of the process.
    pub(crate) async fn follow(self, mut catalog: watch::Receiver<Arc<Catalog>>) -> Result<()> {
        let no_orders = || Error::new(Kind::Internal, "the replicas of this node are followed already");
        let mut orders = self.shards.orders().ok_or_else(no_orders)?;
        self.sweep().await;
        loop {
            let current = catalog.borrow_and_update().clone();
            // Graves first: a shard's next replica on this node needs the place.
            let is_done = self.bury(&current, &catalog).await;
            for shard in current.shards.values() {
                // A lost replica and the one that takes its place may both be here: the newer one counts.
                let here = |replica: &Replica| replica.node == self.node && !current.graves.contains_key(&replica.id);
                match shard.hosts().filter(here).max_by_key(|replica| replica.id) {
                    Some(replica) => self.have(&current, shard, replica, &catalog).await?,
                    None => self.clear(&current, shard.id).await?,
                }
            }
            let pause = if is_done { Duration::MAX } else { RETRY };
            tokio::select! {
                changed = catalog.changed() => if changed.is_err() { return Ok(()) },
                () = tokio::time::sleep(pause) => {} // the next try
                () = self.supervisor.cancelled() => return Ok(()),
                order = orders.recv() => if let Some(order) = order {
                    let outcome = self.recover(&current, &order, &catalog).await;
                    // The operator may have stopped waiting; the shard list shows what came of it.
                    drop(order.done.send(outcome));
                },
            }
        }
    }

    /// Removes what is still here of destroyed replicas: a whole shard each, with the events of people who may be erased by now.
    async fn sweep(&self) {
        for shard in self.journal.groups().into_iter().filter_map(ShardId::from_group) {
            // Its key goes last: where it is still there, a crash came between.
            let known = self.meta.get::<ReplicaId>(&replica_key(shard)).map_err(internal);
            let destroyed = match (known, self.tombstone(shard)) {
                (Ok(Some(known)), Ok(Some(last))) if known <= last => self.destroy(shard, last).await,
                (Ok(_), Ok(_)) => Ok(()),
                (Err(error), _) | (_, Err(error)) => Err(error),
            };
            if let Err(error) = destroyed {
                tracing::warn!(%shard, %error, "a destroyed replica is still here; the next start tries again");
            }
        }
        let meta = self.meta.clone();
        let is_gone = move |group, replica| {
            let last = ShardId::from_group(group).map(|shard| meta.get::<ReplicaId>(&tombstone_key(shard)));
            matches!(last, Some(Ok(Some(last))) if replica <= last.0)
        };
        match self.host.sweep(is_gone).await {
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
        current: &Catalog,
        order: &Recovery,
        catalog: &watch::Receiver<Arc<Catalog>>,
    ) -> Result<u64> {
        let hosted = self.shards.get(order.shard)?;
        let shard = current.shards.get(&order.shard).ok_or_else(|| internal("the catalog has no such shard"))?;
        recoverable(current, &hosted.log(), order)?;
        let replica = Replica { id: order.replica, node: self.node };
        self.shards.remove(order.shard);
        let forced = self.host.force_sole_voter(order.shard.group(), &member(current, &replica), order.last).await;
        // Open again in any case: as it was where it was refused.
        match self.open(current, shard, replica, catalog).await {
            Ok(()) => {}
            Err(NotOpen::Fatal(error)) => return Err(error),
            Err(NotOpen::Lost(reason)) => return Err(Error::new(Kind::Corrupt, reason)),
        }
        let index = forced.map_err(|error| Error::new(Kind::Conflict, error.to_string()))?;
        tracing::error!(shard = %order.shard, replica = %order.replica, index, "an operator made this replica the only one: what the lost majority had beyond it is gone");
        Ok(index)
    }

    /// Opens a replica that is not open yet, unless its life here is over.
    async fn have(
        &self,
        current: &Catalog,
        shard: &Shard,
        replica: Replica,
        catalog: &watch::Receiver<Arc<Catalog>>,
    ) -> Result<()> {
        let hosted = self.shards.get(shard.id).ok().map(|hosted| hosted.replica);
        if hosted.is_some_and(|hosted| hosted >= replica.id) || current.graves.contains_key(&replica.id) {
            return Ok(());
        }
        if let Some(older) = hosted {
            if current.graves.contains_key(&older) {
                return Ok(()); // until it is known what becomes of that one
            }
            // Only a lost replica is made anew where it lies. That it could be opened after all does not bring it back.
            self.lose(shard.id, older, "another one takes its place").await;
        }
        let lost = self.shards.lost(shard.id);
        if self.tombstone(shard.id)?.is_some_and(|last| replica.id <= last) {
            // Destroyed, and a member all the same: the group gave it a vote after its node had looked.
            if shard.has(replica.id) && lost != Some(replica.id) {
                self.lose(shard.id, replica.id, "it was destroyed here before its group took it in").await;
            }
            return Ok(());
        }
        match lost {
            Some(lost) if lost == replica.id => return Ok(()),
            Some(lost) => self.destroy(shard.id, lost).await?,
            None => {}
        }
        match self.open(current, shard, replica, catalog).await {
            Ok(()) => Ok(()),
            Err(NotOpen::Fatal(error)) => Err(error),
            // Not the replica's end but the store's, which the next start begins anew.
            Err(NotOpen::Lost(reason)) if self.store.failure().is_some() => Err(Error::new(Kind::Corrupt, reason)),
            Err(NotOpen::Lost(reason)) => {
                self.lose(shard.id, replica.id, &reason).await;
                Ok(())
            }
        }
    }

    /// Takes a replica out for good; the coordinators let the group make another one.
    async fn lose(&self, shard: ShardId, replica: ReplicaId, reason: &str) {
        tracing::error!(%shard, %replica, reason, "replica is lost and must be made anew");
        self.shards.remove(shard);
        self.host.close(shard.group()).await;
        self.shards.lose(shard, replica, reason.to_owned());
    }

    /// Destroys a replica that the catalog does not know any more: it was destroyed before, and is back with an old copy of the directory.
    async fn clear(&self, current: &Catalog, shard: ShardId) -> Result<()> {
        let hosted = self.shards.get(shard).ok().map(|hosted| hosted.replica);
        let here =
            hosted.map_or_else(|| self.meta.get(&replica_key(shard)).map_err(internal), |hosted| Ok(Some(hosted)));
        let left = here?.filter(|replica| !current.graves.contains_key(replica));
        match left.filter(|_| current.nodes.contains_key(&self.node)) {
            Some(replica) => self.destroy(shard, replica).await,
            None => Ok(()),
        }
    }

    /// Destroys what the catalog has graves for here; `false` if some of it must be tried again.
    async fn bury(&self, current: &Catalog, catalog: &watch::Receiver<Arc<Catalog>>) -> bool {
        let mut is_done = true;
        let mine = current.graves.iter().filter(|(_, grave)| grave.node == self.node);
        for (&replica, grave) in mine {
            if self.buried.borrow().contains(&replica) {
                continue;
            }
            match self.bury_one(current, replica, *grave, catalog).await {
                Ok(true) => {
                    self.buried.send_if_modified(|buried| buried.insert(replica));
                    self.shards.beat_now();
                }
                // Its leader will tell the coordinators that it stays, or tell it that it does not.
                Ok(false) => is_done = false,
                Err(error) => {
                    tracing::warn!(shard = %grave.shard, %replica, %error, "replica was not destroyed yet");
                    is_done = false;
                }
            }
        }
        self.buried.send_if_modified(|buried| {
            let before = buried.len();
            buried.retain(|replica| current.graves.contains_key(replica));
            before != buried.len()
        });
        is_done
    }

    /// Whether nothing is left of the replica.
    async fn bury_one(
        &self,
        current: &Catalog,
        replica: ReplicaId,
        grave: Grave,
        catalog: &watch::Receiver<Arc<Catalog>>,
    ) -> Result<bool> {
        let hosted = self.shards.get(grave.shard).ok().map(|hosted| hosted.replica);
        // A later one is here, or the earlier one that it should have replaced: this one is gone or never was.
        if hosted.is_some_and(|hosted| hosted != replica) {
            return Ok(true);
        }
        // The one that was to come: its leader may have let it in before it heard that the change is given up. Then it stays.
        if let Some(shard) = current.shards.get(&grave.shard).filter(|_| grave.may_vote)
            && self.tombstone(shard.id)?.is_none_or(|last| last < replica)
        {
            let new = Replica { id: replica, node: self.node };
            let opened = match hosted {
                Some(_) => Ok(()),
                None => self.open(current, shard, new, catalog).await,
            };
            match opened {
                Ok(()) if self.stays(current, shard, new, catalog).await? => return Ok(false),
                Ok(()) | Err(NotOpen::Lost(_)) => {}
                Err(NotOpen::Fatal(error)) => return Err(error),
            }
        }
        self.destroy(grave.shard, replica).await?;
        Ok(true)
    }

    /// Closes a replica, and opens it again if it has a vote that counts.
    async fn stays(
        &self,
        current: &Catalog,
        shard: &Shard,
        replica: Replica,
        catalog: &watch::Receiver<Arc<Catalog>>,
    ) -> Result<bool> {
        let group = shard.id.group();
        // The group is known to have gone on without it: an older vote is none, even if no leader will ever tell the replica.
        let left_out = (!shard.has(replica.id)).then_some(shard.membership);
        if self.host.has_vote(group, left_out) {
            return Ok(true);
        }
        self.shards.remove(shard.id);
        if self.host.close_if_voteless(group, left_out).await {
            return Ok(false);
        }
        tracing::info!(shard = %shard.id, replica = %replica.id, "the replica has a vote by now and stays");
        match self.open(current, shard, replica, catalog).await {
            Ok(()) => Ok(true),
            Err(NotOpen::Fatal(error)) => Err(error),
            Err(NotOpen::Lost(reason)) => Err(Error::new(Kind::Corrupt, reason)),
        }
    }

    /// Tombstone first, then what it stands for: a crash in between leaves a replica that is never opened again.
    async fn destroy(&self, shard: ShardId, replica: ReplicaId) -> Result<()> {
        let last = self.tombstone(shard)?.map_or(replica, |last| last.max(replica));
        self.meta.put(&tombstone_key(shard), &last).map_err(internal)?;
        self.shards.remove(shard);
        self.host.destroy(shard.group(), replica.0).await.map_err(internal)?;
        let store = self.store.clone();
        let destroyed = self.threads.blocking(move || store.destroy(shard)).await.map_err(internal)?;
        destroyed.map_err(Error::from)?;
        self.meta.remove(&replica_key(shard)).map_err(internal)?;
        self.shards.forget_lost(shard);
        tracing::info!(%shard, %replica, "replica destroyed");
        Ok(())
    }

    /// The highest replica of the shard that was destroyed here.
    fn tombstone(&self, shard: ShardId) -> Result<Option<ReplicaId>> {
        self.meta.get(&tombstone_key(shard)).map_err(internal)
    }

    /// A replica that was here before but whose log is gone must not come back: it would vote as if it had never acked anything.
    fn check_log(&self, shard: ShardId, replica: ReplicaId) -> std::result::Result<(), NotOpen> {
        let known: Option<ReplicaId> = self.meta.get(&replica_key(shard)).map_err(internal)?;
        if known == Some(replica) && self.journal.group(shard.group()).state().vote.is_none() {
            let dir = self.settings.data_dir.display();
            return Err(NotOpen::Lost(format!("its journal is gone from {dir}")));
        }
        Ok(())
    }

    async fn open(
        &self,
        current: &Catalog,
        shard: &Shard,
        replica: Replica,
        catalog: &watch::Receiver<Arc<Catalog>>,
    ) -> std::result::Result<(), NotOpen> {
        let id = shard.id;
        self.check_log(id, replica.id)?;
        // A new one is written to the disk, and waits where that is full.
        let store = self.store.clone();
        let opened = self.threads.blocking(move || store.shard(id)).await;
        let store = opened.map_err(|error| Error::new(Kind::Internal, error.to_string()))?.map_err(Error::from)?;
        let role = match id.keyspace {
            Keyspace::Users => {
                let shards = current.shards.keys().filter(|id| id.keyspace == Keyspace::Users).count().max(1);
                let bytes_max = self.settings.serving.user_cache_bytes / shards as u64 / 2;
                let changes = Arc::new(Changes::new(CHANGED_USERS_MAX));
                let queries = Queries::new(bytes_max, changes.clone());
                let histories = Cache::new(bytes_max, changes.clone());
                Role::Users(Arc::new(Users {
                    machine: UserShard::new(self.hasher),
                    changes,
                    queries,
                    counted: Arc::default(),
                    outcomes: Arc::default(),
                    histories,
                    snapshots: Default::default(),
                    consents: Default::default(),
                }))
            }
            Keyspace::Items => {
                let view = store.view().map_err(Error::from)?;
                let engine = (self.settings.serving.engine, self.settings.index.clone());
                let serving = ItemTable::open(shard.slots, engine, &view, self.clock.now_ms())?;
                // Whether anything changed is all that is asked of items.
                let changes = Arc::new(Changes::new(0));
                let shards = current.shards.keys().filter(|id| id.keyspace == Keyspace::Items).count().max(1);
                let bytes_max = self.settings.serving.item_cache_bytes / shards as u64;
                let records = Records::new(bytes_max, changes.clone());
                Role::Items(Arc::new(ItemsRole { machine: ItemShard::new(self.hasher), changes, records, serving }))
            }
        };
        let machine = Arc::new(ShardMachine::new(store.clone(), role.clone())?);
        let group = self.host.open(id.group(), replica.id.0, machine).await;
        let group = group.map_err(|error| not_open(shard, replica, error))?;
        // Only the first replicas begin a log; every later one gets it from the leader.
        if shard.membership == 0 && shard.has(replica.id) {
            let members = shard.replicas.iter().map(|replica| member(current, replica)).collect();
            group.initialize(members).await.map_err(|error| not_open(shard, replica, error))?;
        }
        tracing::info!(shard = %id, replica = %replica.id, "replica opened");
        let hosted = Arc::new(Hosted {
            id,
            replica: replica.id,
            slots: shard.slots,
            group,
            store,
            role,
            departed: Departed::default(),
            is_alive: AtomicBool::new(false),
        });
        self.shards.insert(hosted.clone());
        let steward = Steward {
            hosted,
            catalog: catalog.clone(),
            shards: self.shards.clone(),
            wished: self.wished.clone(),
            gateway: self.gateway.clone(),
            meta: self.meta.clone(),
            node: self.node,
        };
        self.supervisor.spawn("steward", OnExit::FatalIfFailed, steward.run(self.supervisor.clone()));
        Ok(())
    }
}

/// Refuses where the shard can still go on, or could if living nodes were waited for.
fn recoverable(current: &Catalog, log: &ReplicaLog, order: &Recovery) -> Result<()> {
    let refuse = |message: String| Err(Error::new(Kind::Conflict, message));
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
    if log.last != order.last {
        return refuse(format!(
            "the log of shard {shard} ends at {} here, not at {}; look again",
            log.last, order.last
        ));
    }
    Ok(())
}

/// Damage loses the replica; anything else ends the node.
fn not_open(shard: &Shard, replica: Replica, error: docent_raft::Error) -> NotOpen {
    use docent_raft::Error as Raft;
    let message = format!("cannot open shard {} (replica {}): {error}", shard.id, replica.id);
    match error {
        Raft::Quarantined { .. } | Raft::WrongReplica { .. } | Raft::Malformed { .. } => NotOpen::Lost(message),
        Raft::Machine { source: MachineError::Corrupt { .. }, .. } => NotOpen::Lost(message),
        _ => NotOpen::Fatal(Error::new(Kind::Internal, message)),
    }
}

fn tombstone_key(shard: ShardId) -> String {
    format!("tombstone/{shard}")
}

fn internal(error: impl std::fmt::Display) -> Error {
    Error::new(Kind::Internal, error.to_string())
}
