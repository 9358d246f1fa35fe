//! The status of the cluster, changes of the placement, and the activation of model versions.

mod activation;
mod health;
mod join_tokens;
mod json;
mod overview;
pub mod recovery;
mod verify;

use crate::purge_status::purge_status;
use docent_api::backups::BackupStatus;
use docent_api::operations::Operation;
use docent_api::purges::PurgeStatus;
use docent_gateway::Gateway;
use docent_gateway::gateway::metadata::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use docent_gateway::routing::concurrent::join_all;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_types::collection::CollectionState;
use docent_types::health::{HealthProblem, HealthProblemKind, HealthReport};
use docent_types::metadata::{ClusterMetadata, RegisteredModel, ShardPlacement};
use docent_types::model_updates::ModelUpdateMode;
use docent_types::placement::{PlacementChange, PlacementPlan};
use docent_types::split::{SplitStatus, SplitTarget};
use docent_types::{CollectionId, NodeId, Result, ShardId};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most other collections whose unknown leaders one status searches for. Later ones continue with the rest.
const MAX_PROBED_COLLECTIONS: usize = 64;

/// The cluster as one node sees it, and as far as the caller may see it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The node's copy of the cluster metadata.
    pub cluster_metadata: Arc<ClusterMetadata>,
    /// The request's collection.
    pub collection: Arc<CollectionState>,
    /// What replaces that collection's live model.
    pub model_updates: ModelUpdateMode,
    /// Why model updates are paused, or what the next one waits for.
    pub model_updates_reason: Option<String>,
    /// The shards of the collections that the request covers.
    pub shards: Vec<ShardPlacement>,
    pub purge: Option<PurgeStatus>,
    pub backups: Option<BackupStatus>,
    /// How much of those shards' events has been migrated to blocks, unless all are.
    pub event_migration_percent: Option<u32>,
    /// The responding node.
    pub node_id: NodeId,
    /// The shard leaders that the node knows.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// Whether this node is ready, as `/readyz` reports, and every shard accepts writes.
    pub is_ready: bool,
    /// Problems that need an operator's attention, most severe first.
    pub problems: Vec<HealthProblem>,
    /// The age of the last heartbeat of each member that is down, where the coordinators know it.
    pub seconds_since_last_seen: BTreeMap<NodeId, u64>,
    /// The replicas on each node, in all collections. It is empty for the key of a collection.
    pub replica_counts: BTreeMap<NodeId, u64>,
    /// The splits that are queued or in progress, by parent.
    pub splits: BTreeMap<ShardId, SplitStatus>,
}

impl ClusterStatus {
    /// Returns the name to show beside a shard or a problem, which is none while `default` is the only collection.
    pub fn collection_label(&self, id: CollectionId) -> Option<String> {
        let collections = &self.cluster_metadata.collections;
        collections.get(id).filter(|_| !collections.has_only_default()).map(|collection| collection.name.to_string())
    }
}

/// Returns the mean progress of the user shards, or `None` if none of them is in `progress`.
fn migrated_percent(shards: &[ShardPlacement], progress: &BTreeMap<ShardId, u8>) -> Option<u32> {
    let user_shards = shards.iter().filter(|shard| shard.id.keyspace == docent_types::Keyspace::Users);
    let percentages = Vec::from_iter(user_shards.map(|shard| progress.get(&shard.id).copied()));
    if percentages.iter().all(Option::is_none) {
        return None;
    }
    let sum: u32 = percentages.iter().map(|percent| percent.map_or(100, u32::from)).sum();
    Some(sum / percentages.len() as u32)
}

/// A model version with its evaluation against the live version.
#[derive(Clone, Debug)]
pub struct ModelListing {
    pub model: RegisteredModel,
    /// The reason automatic activation was withheld.
    pub held_back_reason: Option<String>,
    /// The result of comparing this version with the previously live one.
    pub live_comparison: Option<String>,
    pub goal_event_types: Vec<String>,
    pub is_rollback_target: bool,
}

impl ModelListing {
    pub(crate) fn new(collection: &CollectionState, model: &RegisteredModel) -> ModelListing {
        ModelListing {
            held_back_reason: collection.held_back_reason(model),
            live_comparison: collection.describe_comparison(model),
            goal_event_types: collection.goal_event_types(model).into_iter().map(str::to_owned).collect(),
            is_rollback_target: collection.live.is_some_and(|live| live.previous == Some(model.version)),
            model: model.clone(),
        }
    }
}

/// The operations on the cluster's members, shards and model versions.
#[derive(Clone, Copy)]
pub struct ClusterHandlers<'a> {
    gateway: &'a Gateway,
}

impl<'a> ClusterHandlers<'a> {
    /// Creates the handlers, which run with the permissions of the client that `gateway` was authenticated for.
    pub fn new(gateway: &'a Gateway) -> Self {
        Self { gateway }
    }

    /// Returns the cluster as this node sees it.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn cluster_status(self) -> BoxFuture<'a, Result<ClusterStatus>> {
        self.gateway.admit(Operation::GetCluster, async move { Ok(self.read_cluster_status().await) })
    }

    /// Returns the cluster as this node sees it, for an operation that has been admitted.
    async fn read_cluster_status(self) -> ClusterStatus {
        let index_before_report = self.gateway.newest_metadata().index;
        let (has_leaders, (), mut health) = tokio::join!(
            self.gateway.discover_all_leaders(),
            self.discover_other_leaders(),
            self.fetch_health_report()
        );
        let cluster_metadata = self.gateway.newest_metadata();
        // The readiness check waits for a node that has just died, which may have been marked as down since the report.
        let reports_outage = health.problems.iter().any(|problem| problem.kind <= HealthProblemKind::MemberDown);
        if !reports_outage && cluster_metadata.index != index_before_report {
            health = self.fetch_health_report().await;
        }
        let HealthReport { mut problems, seconds_since_last_seen, split_progress, migration_progress } = health;
        for collection in cluster_metadata.collections.active() {
            if let Ok(gateway) = self.gateway.in_collection(collection.id) {
                problems.extend_from_slice(&gateway.list_problems().lock());
            }
        }
        problems.retain(|problem| self.shows_problem(problem));
        let is_ready = has_leaders
            && self.gateway.not_ready_reason().is_none()
            && !problems.iter().any(|problem| problem.kind == HealthProblemKind::NoWrites);
        let mut shards = Vec::new();
        let mut splits = BTreeMap::new();
        for collection in cluster_metadata.collections.iter().filter(|collection| self.gateway.covers(collection.id)) {
            shards.extend(collection.shards.values().cloned());
            for (parent, split) in &collection.shard_splits {
                splits.insert(*parent, split.status(*parent, split_progress.get(parent).copied()));
            }
        }
        let mut leaders = self.gateway.router().leaders.all();
        leaders.retain(|shard, _| cluster_metadata.shard(*shard).is_some());
        let has_cluster_key = self.gateway.principal().own_collection().is_none();
        let collection = self.gateway.collection_in(&cluster_metadata);
        let updates = collection.model_update_status(&cluster_metadata, None, self.gateway.clock().now_ms());
        let counted_nodes = cluster_metadata.nodes.keys().filter(|_| has_cluster_key);
        let replica_counts = counted_nodes.map(|node| (*node, cluster_metadata.replica_count_on(*node))).collect();
        ClusterStatus {
            replica_counts,
            collection,
            model_updates: updates.mode,
            model_updates_reason: updates.reason,
            event_migration_percent: migrated_percent(&shards, &migration_progress),
            shards,
            purge: purge_status(self.gateway),
            backups: BackupStatus::from_metadata(&cluster_metadata).filter(|_| has_cluster_key),
            splits,
            is_ready,
            cluster_metadata,
            node_id: self.gateway.router().local_node_id,
            leaders,
            problems,
            seconds_since_last_seen,
        }
    }

    /// Searches for the unknown leaders of the other collections that the request covers.
    async fn discover_other_leaders(self) {
        let mut others = Vec::new();
        for collection in self.gateway.newest_metadata().collections.iter() {
            let is_other = collection.id != self.gateway.collection_id() && self.gateway.covers(collection.id);
            if is_other
                && others.len() < MAX_PROBED_COLLECTIONS
                && collection.shards.keys().any(|shard| self.gateway.known_leader(*shard).is_none())
            {
                others.extend(self.gateway.in_collection(collection.id));
            }
        }
        let searches: Vec<_> = others.iter().map(Gateway::discover_all_leaders).collect();
        join_all(searches).await;
    }

    /// Returns true for a problem of a collection that the request covers. Of the cluster's problems, whose messages
    /// may name any collection, the key of a collection sees only those that never do.
    fn shows_problem(self, problem: &HealthProblem) -> bool {
        match problem.collection.or(problem.shard.map(|shard| shard.collection)) {
            Some(collection) => self.gateway.covers(collection),
            None if self.gateway.principal().own_collection().is_none() => true,
            None => matches!(problem.kind, HealthProblemKind::MemberDown | HealthProblemKind::CoordinatorsUnreachable),
        }
    }

    /// Raises the cluster's format to the newest one among the members, and returns it.
    ///
    /// # Errors
    /// `Conflict` if a member is down or runs an older binary; `Unavailable` if the coordinators have no leader.
    pub fn finalize_upgrade(self) -> BoxFuture<'a, Result<u8>> {
        let work = async move {
            let request = CoordinatorRequest::FinalizeUpgrade;
            let response = self.gateway.coordinators().call(request, self.gateway.write_deadline()).await?;
            let CoordinatorResponse::ClusterFormat(format) = response else {
                return Err(unexpected_coordinator_response());
            };
            self.gateway.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| metadata.format() >= format).await;
            Ok(format)
        };
        self.gateway.admit(Operation::FinalizeUpgrade, work)
    }

    /// Lists all models in order of version.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub fn list_models(self) -> BoxFuture<'a, Result<Vec<ModelListing>>> {
        let work = async move {
            let collection = self.gateway.collection();
            Ok(collection.models.values().map(|model| ModelListing::new(&collection, model)).collect())
        };
        self.gateway.admit(Operation::ListModels, work)
    }

    /// Changes the placement and returns the resulting moves and splits. A dry run only returns them.
    ///
    /// # Errors
    /// `NotFound` for an unknown node or shard; `Conflict`, which says what has to be done first.
    pub fn change_placement(
        self,
        mut change: PlacementChange,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<PlacementPlan>> {
        let work = async move {
            if let PlacementChange::Move { shard, .. }
            | PlacementChange::Cancel(shard)
            | PlacementChange::Split(SplitTarget::Shard(shard)) = &mut change
            {
                *shard = self.gateway.resolve_shard(*shard)?;
            }
            let request = CoordinatorRequest::ChangePlacement { change, is_dry_run };
            match self.gateway.coordinators().call(request, self.gateway.write_deadline()).await? {
                CoordinatorResponse::Placement(plan) => {
                    self.gateway
                        .wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| {
                            metadata.index >= plan.metadata_index
                        })
                        .await;
                    Ok(plan)
                }
                _ => Err(unexpected_coordinator_response()),
            }
        };
        self.gateway.admit(Operation::ChangePlacement, work)
    }
}
