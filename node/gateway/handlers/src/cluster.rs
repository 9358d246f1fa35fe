//! The status of the cluster, changes of the placement, and the activation of model versions.

mod health;
mod join_tokens;
mod json;
mod overview;
pub mod recovery;
mod verify;

use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::gateway::metadata::{METADATA_PROPAGATION_TIMEOUT, unexpected_coordinator_response};
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_types::health::{HealthProblem, HealthProblemKind, HealthReport};
use docent_types::metadata::{ClusterMetadata, ModelActivation, RegisteredModel};
use docent_types::placement::{PlacementChange, PlacementPlan};
use docent_types::split::SplitStatus;
use docent_types::{Error, ErrorKind, NodeId, Result, ShardId};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The node's copy of the cluster metadata.
    pub cluster_metadata: Arc<ClusterMetadata>,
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
    /// The splits that are queued or in progress, by parent.
    pub splits: BTreeMap<ShardId, SplitStatus>,
}

/// A model version with its evaluation against the live version.
#[derive(Clone, Debug)]
pub struct ModelListing {
    pub model: RegisteredModel,
    /// The reason automatic activation was withheld.
    pub held_back_reason: Option<String>,
    /// The result of comparing this version with the previously live one.
    pub live_comparison: Option<String>,
}

impl ModelListing {
    pub(crate) fn new(metadata: &ClusterMetadata, model: &RegisteredModel) -> ModelListing {
        ModelListing {
            held_back_reason: metadata.held_back_reason(model),
            live_comparison: metadata.describe_comparison(model),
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
        let (not_ready_reason, mut health) = tokio::join!(self.gateway.not_ready_reason(), self.fetch_health_report());
        let cluster_metadata = self.gateway.newest_metadata();
        // The readiness check waits for a node that has just died, which may have been marked as down since the report.
        if health.problems.is_empty() && cluster_metadata.index != index_before_report {
            health = self.fetch_health_report().await;
        }
        let HealthReport { problems, seconds_since_last_seen, split_progress } = health;
        let is_ready =
            not_ready_reason.is_none() && !problems.iter().any(|problem| problem.kind == HealthProblemKind::NoWrites);
        let mut leaders = self.gateway.router().leaders.all();
        leaders.retain(|shard, _| cluster_metadata.collection.shards.contains_key(shard));
        let splits = cluster_metadata
            .collection
            .shard_splits
            .iter()
            .map(|(parent, split)| (*parent, split.status(*parent, split_progress.get(parent).copied())))
            .collect();
        ClusterStatus {
            splits,
            is_ready,
            cluster_metadata,
            node_id: self.gateway.router().local_node_id,
            leaders,
            problems,
            seconds_since_last_seen,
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
            let metadata = self.gateway.newest_metadata();
            Ok(metadata.collection.models.values().map(|model| ModelListing::new(&metadata, model)).collect())
        };
        self.gateway.admit(Operation::ListModels, work)
    }

    /// Makes a staged or retired version live.
    ///
    /// # Errors
    /// `Conflict` if the version is not staged, or is worse than the live one and `is_forced` is false. `NotFound` for
    /// an unknown version; `Unavailable` if the coordinators have no leader.
    pub fn activate_model(self, version: u64, is_forced: bool) -> BoxFuture<'a, Result<ModelActivation>> {
        let work = async move {
            let metadata = self.gateway.newest_metadata();
            if !is_forced
                && let Some(model) = metadata.collection.models.get(&version)
                && let Some(reason) = metadata.worse_than_live_reason(model)
            {
                let message = format!("version {version} is not made live: {reason}; use force to activate it anyway");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            self.change_live_version(CoordinatorRequest::Activate(version)).await
        };
        self.gateway.admit(Operation::ActivateModel, work)
    }

    /// Makes the previous version live.
    ///
    /// # Errors
    /// `Conflict` if there is no previous version, or if the nodes must load it again first.
    pub fn rollback_model(self) -> BoxFuture<'a, Result<ModelActivation>> {
        self.gateway.admit(Operation::RollbackModel, self.change_live_version(CoordinatorRequest::Rollback))
    }

    async fn change_live_version(self, request: CoordinatorRequest) -> Result<ModelActivation> {
        match self.gateway.coordinators().call(request, self.gateway.write_deadline()).await? {
            CoordinatorResponse::Activated(activation) => {
                self.gateway
                    .wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| {
                        metadata.collection.live.is_some_and(|live| live.epoch >= activation.epoch)
                    })
                    .await;
                Ok(activation)
            }
            _ => Err(unexpected_coordinator_response()),
        }
    }

    /// Changes the placement and returns the resulting moves and splits. A dry run only returns them.
    ///
    /// # Errors
    /// `NotFound` for an unknown node or shard; `Conflict`, which says what has to be done first.
    pub fn change_placement(self, change: PlacementChange, is_dry_run: bool) -> BoxFuture<'a, Result<PlacementPlan>> {
        let work = async move {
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
