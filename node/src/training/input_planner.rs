//! Plans the input of a training attempt: reuses or creates a training snapshot, and assigns the virtual workers to
//! nodes. Users are trained where their events are. So are the items of a small job; a larger one spreads them.

use super::item_copies::PinnedItemsLocation;
use bytes::Bytes;
use docent_gateway::data::snapshot::SnapshotAccess;
use docent_placement::initial::{SLOTS_PER_VIRTUAL_WORKER, VIRTUAL_WORKERS};
use docent_placement::item_owners::{ItemWorkload, MIN_SPREAD_BYTES};
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_runtime::Deadline;
use docent_train::WorkerAssignment;
use docent_types::collection::CollectionState;
use docent_types::metadata::TrainingJob;
use docent_types::placement::NodeState;
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, Keyspace, LogPosition, NodeId, Result, ShardId, Slot, codec};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for the leaders to create a training snapshot. It is long enough to span an election.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);
/// A replica that takes longer than this to reach the snapshot's position does not take part.
const MAX_REPLICA_LAG: Duration = Duration::from_secs(1);
/// Timeout for the leaders to report the sizes of their shards.
const SIZE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before another round, when a shard had no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The input of an attempt and its placement.
pub(super) struct PlannedInput {
    /// The node of each virtual worker.
    pub(super) assignment: WorkerAssignment,
    /// For each item virtual worker, a node that has pinned its items.
    pub(super) item_sources: Vec<u64>,
    /// The items that each owner has to copy.
    pub(super) missing_items: BTreeMap<NodeId, Vec<PinnedItemsLocation>>,
    /// For each virtual worker, another node that stores a copy of its checkpoints; the worker's own node if there is
    /// no other. For users, it is one that also stores their events.
    pub(super) checkpoint_replicas: WorkerAssignment,
    /// All nodes that may have checkpoints.
    pub(super) nodes: Vec<u64>,
    /// The log position of the training snapshot in each shard.
    pub(super) snapshot_positions: Vec<LogPosition>,
    /// A hash of `snapshot_positions`, which identifies the input that a checkpoint belongs to.
    pub(super) snapshot_hash: [u8; 32],
}

impl PlannedInput {
    /// Gives the item virtual workers to `owners`. `holders` lists the nodes that have pinned the items of each.
    fn reassign_items(&mut self, owners: &[NodeId], holders: &[Vec<NodeId>]) {
        self.assignment.items = owners.iter().map(|owner| owner.0).collect();
        let workers = self.assignment.nodes();
        for (index, owner) in owners.iter().enumerate() {
            let next_worker = workers.partition_point(|worker| *worker <= owner.0) % workers.len();
            self.checkpoint_replicas.items[index] = workers[next_worker];
            if !holders[index].contains(owner) {
                let source =
                    PinnedItemsLocation { virtual_worker: index as u16, node: NodeId(self.item_sources[index]) };
                self.missing_items.entry(*owner).or_default().push(source);
            }
        }
    }
}

/// A shard's position in a training snapshot, and the nodes that have pinned its state there.
#[derive(Clone)]
struct ShardHolders {
    position: LogPosition,
    nodes: Vec<NodeId>,
}

type SnapshotHolders = BTreeMap<ShardId, ShardHolders>;

/// The result of asking all nodes to pin a snapshot.
struct PinnedSnapshot {
    holders: SnapshotHolders,
    /// The nodes that responded. They know the attempt and its schema, even if they have none of its shards.
    responders: Vec<NodeId>,
}

/// Plans the input of one attempt, on the job's driver.
pub(super) struct InputPlanner<'a> {
    pub(super) peer_client: &'a dyn PeerClient,
    /// The gateway of the job's collection.
    pub(super) gateway: &'a docent_gateway::Gateway,
    pub(super) job: &'a TrainingJob,
    /// True if the job's algorithm combines several models under a ranker.
    pub(super) has_ranker: bool,
    /// The job's event schema.
    pub(super) schema: Arc<Schema>,
}

impl InputPlanner<'_> {
    /// Pins the attempt's input and assigns the work. An earlier attempt's snapshot is reused if every shard of it is
    /// still pinned somewhere, so that its checkpoints stay valid.
    pub(super) async fn plan_input(&self) -> Result<PlannedInput> {
        let earlier_snapshot = if self.job.epoch > 1 { self.reuse_earlier_snapshot().await } else { None };
        let (leaders, PinnedSnapshot { holders, responders }) = match earlier_snapshot {
            Some(pinned) => (SnapshotHolders::new(), pinned),
            None => {
                // A visitor who is merged while the snapshot is taken would count twice or not at all.
                let leaders = SnapshotAccess::new(self.gateway).between_merges(|| self.create_snapshot()).await?;
                let pinned = self.pin_on_replicas(&leaders).await;
                (leaders, pinned)
            }
        };

        let collection = self.gateway.collection();
        let mut assigner = WorkerAssigner {
            collection: &collection,
            leaders: &leaders,
            holders: &holders,
            worker_counts: VirtualWorkerCounts::default(),
            checkpoint_counts: VirtualWorkerCounts::default(),
        };
        let users = assigner.assign(Keyspace::Users)?;
        let items = assigner.assign(Keyspace::Items)?;

        let snapshot_positions: Vec<LogPosition> = holders.values().map(|shard| shard.position).collect();
        let snapshot_hash = *blake3::hash(&codec::encode(&snapshot_positions)).as_bytes();
        let mut input = PlannedInput {
            item_sources: items.workers.clone(),
            missing_items: BTreeMap::new(),
            assignment: WorkerAssignment { users: users.workers, items: items.workers },
            checkpoint_replicas: WorkerAssignment {
                users: users.checkpoint_replicas,
                items: items.checkpoint_replicas,
            },
            nodes: self.alive_nodes().into_iter().map(|node| node.0).collect(),
            snapshot_positions,
            snapshot_hash,
        };
        let ranker_worker = self.has_ranker.then_some(NodeId(input.assignment.ranker_worker()));
        if let Some(owners) = self.spread_items(responders, &items.holders, ranker_worker).await {
            input.reassign_items(&owners, &items.holders);
        }
        Ok(input)
    }

    /// Chooses the owner of each item virtual worker among `nodes`. Returns `None` if the items stay with their shards.
    async fn spread_items(
        &self,
        mut nodes: Vec<NodeId>,
        holders: &[Vec<NodeId>],
        ranker_worker: Option<NodeId>,
    ) -> Option<Vec<NodeId>> {
        // An owner has the only copy of its parts until they are staged, so it must not be about to leave.
        let metadata = self.gateway.newest_metadata();
        nodes.retain(|node| metadata.nodes.get(node).is_some_and(|member| member.state == NodeState::Active));
        if nodes.len() < 2 {
            return None;
        }
        // A job of unknown size counts as large, because too few owners could run out of memory.
        let stored_bytes = self.gateway.stored_bytes(Deadline::after(SIZE_TIMEOUT)).await.unwrap_or(u64::MAX);
        if stored_bytes < MIN_SPREAD_BYTES {
            return None;
        }
        let owners = ItemWorkload { stored_bytes, nodes: &nodes, holders, ranker_worker }.assign_owners()?;
        tracing::info!(job = self.job.id, stored_bytes, ?ranker_worker, ?owners, "assigned a job's items to nodes");
        Some(owners)
    }

    fn alive_nodes(&self) -> Vec<NodeId> {
        self.gateway.newest_metadata().nodes.values().filter(|node| node.is_alive).map(|node| node.id).collect()
    }

    /// Takes over an earlier attempt's snapshot, using for each shard the position that most nodes have pinned. Returns
    /// `None` if some shard is no longer pinned anywhere.
    async fn reuse_earlier_snapshot(&self) -> Option<PinnedSnapshot> {
        // The number of nodes that have pinned each log index of each shard.
        let mut pin_counts: BTreeMap<ShardId, BTreeMap<u64, usize>> = BTreeMap::new();
        let request = ShardRequest::ListPinnedShards { job: self.job.id };
        for (_, positions) in self.broadcast(&request, MAX_REPLICA_LAG).await {
            for position in positions {
                *pin_counts.entry(position.shard).or_default().entry(position.index).or_default() += 1;
            }
        }

        // The pins of a shard that has been split since are of no use.
        let collection = self.gateway.collection();
        pin_counts.retain(|shard, _| collection.shards.contains_key(shard));
        let mut snapshot = SnapshotHolders::new();
        for (shard, counts) in pin_counts {
            if let Some((index, _)) = counts.into_iter().max_by_key(|(index, count)| (*count, *index)) {
                snapshot.insert(shard, ShardHolders { position: LogPosition { shard, index }, nodes: Vec::new() });
            }
        }
        let pinned = self.pin_on_replicas(&snapshot).await;
        let is_complete = self
            .gateway
            .collection()
            .shards
            .keys()
            .all(|id| pinned.holders.get(id).is_some_and(|shard| !shard.nodes.is_empty()));
        is_complete.then_some(pinned)
    }

    /// Asks every alive node to snapshot the shards that it leads, and repeats until one round covers all shards.
    /// Returns each shard with its leader as the only holder.
    async fn create_snapshot(&self) -> Result<SnapshotHolders> {
        let deadline = Deadline::after(SNAPSHOT_TIMEOUT);
        let request = ShardRequest::CreateTrainingSnapshot {
            collection: self.gateway.collection_id(),
            job: self.job.id,
            epoch: self.job.epoch,
            schema: self.schema.clone(),
        };
        loop {
            let mut leaders = SnapshotHolders::new();
            for (node, positions) in self.broadcast(&request, deadline.remaining().min(SNAPSHOT_TIMEOUT / 4)).await {
                for position in positions {
                    leaders.insert(position.shard, ShardHolders { position, nodes: vec![node] });
                }
            }

            let collection = self.gateway.collection();
            let missing_shard = collection.shards.keys().find(|shard| !leaders.contains_key(shard));
            if missing_shard.is_none() && !collection.shards.is_empty() {
                return Ok(leaders);
            }
            if deadline.has_passed() {
                let shard = missing_shard.map(ToString::to_string).unwrap_or_default();
                let message = format!(
                    "timed out creating the training snapshot of shard {shard}; check its leader with `docent status`"
                );
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Asks every alive node to pin its replicas at the snapshot's positions. Returns `snapshot` with the nodes that
    /// did so added as holders.
    async fn pin_on_replicas(&self, snapshot: &SnapshotHolders) -> PinnedSnapshot {
        let request = ShardRequest::PinTrainingSnapshot {
            job: self.job.id,
            epoch: self.job.epoch,
            positions: snapshot.values().map(|shard| shard.position).collect(),
            schema: self.schema.clone(),
        };
        let mut holders = snapshot.clone();
        let mut responders = Vec::new();
        for (node, positions) in self.broadcast(&request, 2 * MAX_REPLICA_LAG).await {
            responders.push(node);
            for position in positions {
                if let Some(shard) = holders.get_mut(&position.shard)
                    && shard.position == position
                    && !shard.nodes.contains(&node)
                {
                    shard.nodes.push(node);
                }
            }
        }
        PinnedSnapshot { holders, responders }
    }

    /// Sends `request` to every alive node and returns those that responded, with the positions that each has pinned.
    async fn broadcast(&self, request: &ShardRequest, timeout: Duration) -> Vec<(NodeId, Vec<LogPosition>)> {
        let body = request.encode();
        let calls = self.alive_nodes().into_iter().map(|node| {
            let call = self.peer_client.call(node, ServiceId::Shard, body.clone(), Deadline::after(timeout));
            async move { decode_pinned_positions(node, call.await).map(|positions| (node, positions)) }
        });
        join_all(calls).await.into_iter().flatten().collect()
    }
}

fn decode_pinned_positions(node: NodeId, response: Result<Bytes>) -> Option<Vec<LogPosition>> {
    match response.and_then(|bytes| ShardResponse::decode(&bytes)) {
        Ok(ShardResponse::SnapshotPositions(positions)) => Some(positions),
        Ok(_) => None,
        Err(error) => {
            tracing::debug!(%node, %error, "a node could not pin the training snapshot");
            None
        }
    }
}

/// Assigns virtual workers to nodes. All virtual workers of a shard go to the same node.
struct WorkerAssigner<'a> {
    collection: &'a CollectionState,
    /// Empty if an earlier snapshot is reused.
    leaders: &'a SnapshotHolders,
    holders: &'a SnapshotHolders,
    worker_counts: VirtualWorkerCounts,
    checkpoint_counts: VirtualWorkerCounts,
}

/// Node ids for one keyspace, indexed by virtual worker.
#[derive(Default)]
struct KeyspaceAssignment {
    workers: Vec<u64>,
    checkpoint_replicas: Vec<u64>,
    holders: Vec<Vec<NodeId>>,
}

/// The nodes chosen for one shard.
#[derive(Clone, Copy)]
struct ShardNodes {
    worker: NodeId,
    checkpoint_replica: NodeId,
}

impl WorkerAssigner<'_> {
    fn assign(&mut self, keyspace: Keyspace) -> Result<KeyspaceAssignment> {
        let mut assignment = KeyspaceAssignment::default();
        let mut chosen: BTreeMap<ShardId, ShardNodes> = BTreeMap::new();
        for virtual_worker in 0..VIRTUAL_WORKERS {
            let first_slot = Slot(virtual_worker * SLOTS_PER_VIRTUAL_WORKER);
            let Some(shard) = self.collection.shard_for_slot(keyspace, first_slot) else {
                return Err(no_worker_error(keyspace, virtual_worker));
            };
            let nodes = match chosen.get(&shard.id) {
                Some(nodes) => *nodes,
                None => self.choose_nodes(shard.id).ok_or_else(|| no_worker_error(keyspace, virtual_worker))?,
            };
            chosen.insert(shard.id, nodes);
            self.worker_counts.add(nodes.worker.0);
            self.checkpoint_counts.add(nodes.checkpoint_replica.0);
            assignment.holders.push(self.holders[&shard.id].nodes.clone());
            assignment.workers.push(nodes.worker.0);
            assignment.checkpoint_replicas.push(nodes.checkpoint_replica.0);
        }
        Ok(assignment)
    }

    /// Chooses the shard's leader as its worker, or else the least loaded holder, and the least loaded other holder for
    /// its checkpoints. Returns `None` if the shard has no holder.
    fn choose_nodes(&self, shard: ShardId) -> Option<ShardNodes> {
        let holders = &self.holders.get(&shard)?.nodes;
        let worker = match self.leaders.get(&shard).and_then(|leader| leader.nodes.first()) {
            Some(leader) if holders.contains(leader) => *leader,
            _ => self.worker_counts.least_loaded(holders)?,
        };
        let other_holders: Vec<NodeId> = holders.iter().copied().filter(|node| *node != worker).collect();
        let checkpoint_replica = self.checkpoint_counts.least_loaded(&other_holders).unwrap_or(worker);
        Some(ShardNodes { worker, checkpoint_replica })
    }
}

fn no_worker_error(keyspace: Keyspace, virtual_worker: u16) -> Error {
    let message = format!(
        "no reachable node has the training snapshot for {keyspace:?} virtual worker {virtual_worker}; \
             see `docent status`"
    );
    Error::new(ErrorKind::Unavailable, message)
}

/// The number of virtual workers assigned to each node.
#[derive(Default)]
struct VirtualWorkerCounts(BTreeMap<u64, usize>);

impl VirtualWorkerCounts {
    fn add(&mut self, node: u64) {
        *self.0.entry(node).or_default() += 1;
    }

    fn least_loaded(&self, nodes: &[NodeId]) -> Option<NodeId> {
        nodes.iter().copied().min_by_key(|node| (self.0.get(&node.0).copied().unwrap_or(0), *node))
    }
}
