//! Asks the nodes for a job's input: a cut that somebody still holds, or a new one; and who computes what on it.

use docent_placement::initial::{SLOTS_PER_VIRTUAL_WORKER, VIRTUAL_WORKERS};
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::{ShardRequest, ShardResponse};
use docent_rpc::PeerClient;
use docent_runtime::Deadline;
use docent_train::WorkerAssignment;
use docent_types::metadata::{ClusterMetadata, TrainingJob};
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, Keyspace, LogPosition, NodeId, Result, ShardId, Slot, codec};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Timeout for the leaders to mark a cut; long enough to span an election.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum time a replica may lag behind a mark and still take part.
const MAX_REPLICA_LAG: Duration = Duration::from_secs(1);
/// Pause before leaders that are missing are asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The input of an attempt and its placement.
pub(super) struct PlannedInput {
    /// The assignment of work to hosts. Work runs where its events are, so that none crosses the network.
    pub(super) assignment: WorkerAssignment,
    /// Another node that holds the same input, or the host itself if there is none.
    pub(super) checkpoint_replicas: WorkerAssignment,
    /// Everybody who may have checkpoints.
    pub(super) nodes: Vec<u64>,
    /// The log position of the cut in each shard.
    pub(super) snapshot_positions: Vec<LogPosition>,
    /// Of the cut.
    pub(super) snapshot_hash: [u8; 32],
}

/// Each shard's position and the nodes that hold its state at that position.
type SnapshotHolders = BTreeMap<ShardId, (LogPosition, Vec<NodeId>)>;

/// A driver's questions about one attempt.
pub(super) struct InputPlanner<'a> {
    pub(super) peer_client: &'a dyn PeerClient,
    pub(super) gateway: &'a docent_gateway::Gateway,
    pub(super) job: &'a TrainingJob,
    pub(super) cluster_metadata: &'a watch::Receiver<Arc<ClusterMetadata>>,
    /// The job's event schema.
    pub(super) schema: Arc<Schema>,
}

impl InputPlanner<'_> {
    /// The input of this attempt: the cut of an earlier one if every shard of it is still held, so that what that one had done counts.
    pub(super) async fn plan_input(&self) -> Result<PlannedInput> {
        let held = if self.job.epoch > 1 { self.reuse_earlier_snapshot().await } else { None };
        let (leaders, holders) = match held {
            Some(holders) => (SnapshotHolders::new(), holders),
            None => {
                // A visitor who is merged while the shards are marked would count twice or not at all.
                let leaders = self.gateway.between_merges(|| self.create_snapshot()).await?;
                let holders = self.pin_on_replicas(&leaders).await;
                (leaders, holders)
            }
        };
        let (hosts, keepers) = assign_workers(&self.current_metadata(), &leaders, &holders)?;
        let positions: Vec<LogPosition> = holders.into_values().map(|(position, _)| position).collect();
        let identity = *blake3::hash(&codec::encode(&positions)).as_bytes();
        let nodes = self.alive_nodes().into_iter().map(|node| node.0).collect();
        Ok(PlannedInput {
            assignment: hosts,
            checkpoint_replicas: keepers,
            nodes,
            snapshot_positions: positions,
            snapshot_hash: identity,
        })
    }

    fn current_metadata(&self) -> Arc<ClusterMetadata> {
        self.cluster_metadata.borrow().clone()
    }

    fn alive_nodes(&self) -> Vec<NodeId> {
        self.current_metadata().nodes.values().filter(|node| node.is_alive).map(|node| node.id).collect()
    }

    /// The cut that most of an earlier attempt's pins are of, taken over by this one; `None` where a shard has nobody left.
    async fn reuse_earlier_snapshot(&self) -> Option<SnapshotHolders> {
        let mut known: BTreeMap<ShardId, BTreeMap<u64, usize>> = BTreeMap::new();
        for (_, positions) in
            self.broadcast(&ShardRequest::ListPinnedShards { job: self.job.id }, MAX_REPLICA_LAG).await
        {
            for position in positions {
                *known.entry(position.shard).or_default().entry(position.index).or_default() += 1;
            }
        }
        let most = known.into_iter().filter_map(|(shard, indexes)| {
            let (index, _) = indexes.into_iter().max_by_key(|(index, holders)| (*holders, *index))?;
            Some((shard, (LogPosition { shard, index }, Vec::new())))
        });
        let holders = self.pin_on_replicas(&most.collect()).await;
        let is_whole =
            self.current_metadata().shards.keys().all(|shard| holders.get(shard).is_some_and(|(_, on)| !on.is_empty()));
        is_whole.then_some(holders)
    }

    /// Asks every living node to mark the shards that it leads, until every shard is marked once.
    async fn create_snapshot(&self) -> Result<SnapshotHolders> {
        let deadline = Deadline::after(SNAPSHOT_TIMEOUT);
        loop {
            let mut marked = SnapshotHolders::new();
            let request = ShardRequest::CreateTrainingSnapshot {
                job: self.job.id,
                epoch: self.job.epoch,
                schema: self.schema.clone(),
            };
            for (node, positions) in self.broadcast(&request, deadline.remaining().min(SNAPSHOT_TIMEOUT / 4)).await {
                marked.extend(positions.into_iter().map(|position| (position.shard, (position, vec![node]))));
            }
            let current = self.current_metadata();
            let missing = current.shards.keys().find(|shard| !marked.contains_key(shard));
            match missing {
                None if !current.shards.is_empty() => return Ok(marked),
                _ if deadline.has_passed() => {
                    let shard = missing.map(ToString::to_string).unwrap_or_default();
                    return Err(Error::new(
                        ErrorKind::Unavailable,
                        format!("no leader of shard {shard} gave its training input"),
                    ));
                }
                _ => tokio::time::sleep(RETRY_INTERVAL).await, // a pause between rounds over leaders
            }
        }
    }

    /// Asks every living node to hold the replicas that it has at a cut; adds those that do.
    async fn pin_on_replicas(&self, cut: &SnapshotHolders) -> SnapshotHolders {
        let positions: Vec<LogPosition> = cut.values().map(|(position, _)| *position).collect();
        let mut holders = cut.clone();
        let request = ShardRequest::PinTrainingSnapshot {
            job: self.job.id,
            epoch: self.job.epoch,
            positions,
            schema: self.schema.clone(),
        };
        for (node, positions) in self.broadcast(&request, 2 * MAX_REPLICA_LAG).await {
            for position in positions {
                let of_cut = holders.get_mut(&position.shard).filter(|(of_cut, _)| *of_cut == position);
                if let Some((_, nodes)) = of_cut.filter(|(_, nodes)| !nodes.contains(&node)) {
                    nodes.push(node);
                }
            }
        }
        holders
    }

    /// Sends `request` to each live node and collects its pinned positions; none for a node that does not answer.
    async fn broadcast(&self, request: &ShardRequest, within: Duration) -> Vec<(NodeId, Vec<LogPosition>)> {
        let body = codec::encode(request);
        let asked = self.alive_nodes().into_iter().map(|node| {
            let called = self.peer_client.call(node, ServiceId::Shard, body.clone(), Deadline::after(within));
            async move { (node, called.await.and_then(|bytes| codec::decode("a cut", &bytes))) }
        });
        let positions = |(node, answer): (NodeId, Result<ShardResponse>)| match answer {
            Ok(ShardResponse::SnapshotPositions(positions)) => (node, positions),
            Ok(_) => (node, Vec::new()),
            Err(error) => {
                tracing::debug!(%node, %error, "a node pinned nothing");
                (node, Vec::new())
            }
        };
        join_all(asked).await.into_iter().map(positions).collect()
    }
}

/// Gives each shard's virtual workers to its leader, or to the holder that has the fewest, and their copies to the next such holder.
fn assign_workers(
    catalog: &ClusterMetadata,
    leaders: &SnapshotHolders,
    holders: &SnapshotHolders,
) -> Result<(WorkerAssignment, WorkerAssignment)> {
    let (mut hosts, mut keepers) = (VirtualWorkerCounts::default(), VirtualWorkerCounts::default());
    let mut of = |keyspace: Keyspace| -> Result<(Vec<u64>, Vec<u64>)> {
        let mut chosen: BTreeMap<ShardId, (u64, u64)> = BTreeMap::new();
        let all = (0..VIRTUAL_WORKERS).map(|vworker| {
            let none =
                || Error::new(ErrorKind::Unavailable, format!("virtual worker {vworker} of {keyspace:?} has no host"));
            let shard = catalog.shard_for_slot(keyspace, Slot(vworker * SLOTS_PER_VIRTUAL_WORKER)).ok_or_else(none)?.id;
            let (_, nodes) = holders.get(&shard).ok_or_else(none)?;
            let leader = leaders.get(&shard).and_then(|(_, nodes)| nodes.first());
            let (host, keeper) = match chosen.get(&shard) {
                Some(both) => *both,
                None => {
                    let leader = leader.filter(|leader| nodes.contains(leader)).copied();
                    let host = leader.or_else(|| hosts.least_loaded(nodes)).ok_or_else(none)?;
                    let others: Vec<NodeId> = nodes.iter().copied().filter(|node| *node != host).collect();
                    (host.0, keepers.least_loaded(&others).unwrap_or(host).0)
                }
            };
            chosen.insert(shard, (host, keeper));
            hosts.add(host);
            keepers.add(keeper);
            Ok((host, keeper))
        });
        all.collect()
    };
    let (users, kept_users) = of(Keyspace::Users)?;
    let (items, kept_items) = of(Keyspace::Items)?;
    Ok((WorkerAssignment { users, items }, WorkerAssignment { users: kept_users, items: kept_items }))
}

/// Number of virtual workers per node.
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
