//! The status and readiness of the cluster, changes of the placement, and the activation of model versions.

use crate::gateway::Gateway;
use crate::routing::concurrent::join_all;
use crate::routing::router::RetryPolicy;
use docent_api::operations::Operation;
use docent_proto::internal::coordinator::{CoordinatorRequest, CoordinatorResponse};
use docent_proto::internal::shard::ShardRequest;
use docent_runtime::Deadline;
use docent_security::pseudonym::IdKind;
use docent_types::command::ItemCommand;
use docent_types::health::{HealthProblem, HealthProblemKind, HealthReport};
use docent_types::metadata::{ClusterMetadata, ModelActivation, RegisteredModel};
use docent_types::placement::{PlacementChange, PlacementPlan};
use docent_types::split::SplitStatus;
use docent_types::{Error, ErrorKind, Keyspace, NodeId, Result, ShardId, UserId};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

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
    pub(super) fn new(metadata: &ClusterMetadata, model: &RegisteredModel) -> ModelListing {
        ModelListing {
            held_back_reason: metadata.held_back_reason(model),
            live_comparison: metadata.describe_comparison(model),
            model: model.clone(),
        }
    }
}

/// Timeout for discovering unknown leaders.
const LEADER_PROBE_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout for fetching the list of problems from the coordinators.
const PROBLEMS_FETCH_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Maximum wait for a change to reach this node's copy of the cluster metadata, so that the next read reflects it.
pub(crate) const METADATA_PROPAGATION_TIMEOUT: Duration = Duration::from_millis(2_000);

impl Gateway {
    /// Returns the cluster as this node sees it.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub async fn cluster_status(&self) -> Result<ClusterStatus> {
        self.admit(Operation::GetCluster, async { Ok(self.read_cluster_status().await) }).await
    }

    /// Returns the cluster as this node sees it, for an operation that has been admitted.
    pub(super) async fn read_cluster_status(&self) -> ClusterStatus {
        let (not_ready_reason, health) = tokio::join!(self.not_ready_reason(), self.fetch_health_report());
        let HealthReport { problems, seconds_since_last_seen, split_progress } = health;
        let is_ready =
            not_ready_reason.is_none() && !problems.iter().any(|problem| problem.kind == HealthProblemKind::NoWrites);
        let cluster_metadata = self.inner.router.cluster_metadata.borrow().clone();
        let mut leaders = self.inner.router.leaders.all();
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
            node_id: self.inner.router.local_node_id,
            leaders,
            problems,
            seconds_since_last_seen,
        }
    }

    /// Raises the cluster's format to the newest one among the members, and returns it.
    ///
    /// # Errors
    /// `Conflict` if a member is down or runs an older binary; `Unavailable` if the coordinators have no leader.
    pub async fn finalize_upgrade(&self) -> Result<u8> {
        let work = async {
            let request = CoordinatorRequest::FinalizeUpgrade;
            let response = self.inner.coordinators.call(request, self.write_deadline()).await?;
            let CoordinatorResponse::ClusterFormat(format) = response else {
                return Err(unexpected_coordinator_response());
            };
            self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| metadata.format() >= format).await;
            Ok(format)
        };
        self.admit(Operation::FinalizeUpgrade, work).await
    }

    /// Fetches the current problems from the coordinators.
    async fn fetch_health_report(&self) -> HealthReport {
        match self
            .inner
            .coordinators
            .call(CoordinatorRequest::ListProblems, Deadline::after(PROBLEMS_FETCH_TIMEOUT))
            .await
        {
            Ok(CoordinatorResponse::Problems(report)) => report,
            _ => {
                let message =
                    "the coordinators have no reachable leader: repairs, training and model activation are paused";
                let problem = HealthProblem {
                    kind: HealthProblemKind::CoordinatorsUnreachable,
                    shard: None,
                    member: None,
                    message: message.to_owned(),
                };
                let problems = std::iter::once(problem).chain(self.inner.coordinators.certificate_problem()).collect();
                HealthReport { problems, ..HealthReport::default() }
            }
        }
    }

    /// Returns why this node should get no requests, or `None` if it is ready. A ready node is not draining, its
    /// replicas take part in their groups, and it knows a leader for every shard.
    pub async fn not_ready_reason(&self) -> Option<String> {
        if self.is_draining() {
            return Some("draining".to_owned());
        }
        if let Some(reason) = self.local_not_ready_reason() {
            return Some(format!("not ready: {reason}"));
        }
        if !self.discover_all_leaders().await {
            return Some("not ready: some shard has no leader yet".to_owned());
        }
        None
    }

    /// Searches for all unknown leaders, and returns whether every shard has one.
    async fn discover_all_leaders(&self) -> bool {
        let Ok(view) = self.metadata_view() else { return false };
        let mut leaders = self.inner.router.leaders.all();
        // A cached leader on a node that is down is stale, even if no call has failed yet.
        leaders.retain(|_, leader| view.is_alive(*leader));
        let leaderless_shards =
            view.cluster_metadata.collection.shards.keys().filter(|shard| !leaders.contains_key(shard));
        let results = join_all(leaderless_shards.map(|shard| self.find_leader(*shard))).await;
        results.iter().all(|result| result.as_ref().err().is_none_or(Error::is_shard_retired))
    }

    /// Fills the leader cache by sending a request that only a leader serves. Item shards have no such read, so they
    /// get an empty write.
    async fn find_leader(&self, shard: ShardId) -> Result<()> {
        let tenant = self.tenant();
        let request = match shard.keyspace {
            Keyspace::Users => {
                let user_id =
                    UserId::new(self.inner.pseudonym_key.cipher().pseudonymize(IdKind::User, "docent-probe")?)?;
                ShardRequest::GetUser { shard, tenant, user_id }
            }
            Keyspace::Items => {
                ShardRequest::WriteItems { shard, command: ItemCommand::CreateStubs { tenant, item_ids: Vec::new() } }
            }
        };
        let deadline = Deadline::after(LEADER_PROBE_TIMEOUT);
        self.inner.router.call_leader(shard, &request, RetryPolicy::Deduplicated, deadline).await?;
        Ok(())
    }

    /// Lists all models in order of version.
    ///
    /// # Errors
    /// `Overloaded` if too many requests are in flight.
    pub async fn list_models(&self) -> Result<Vec<ModelListing>> {
        let work = async {
            let metadata = self.inner.router.cluster_metadata.borrow().clone();
            Ok(metadata.collection.models.values().map(|model| ModelListing::new(&metadata, model)).collect())
        };
        self.admit(Operation::ListModels, work).await
    }

    /// Makes a staged or retired version live.
    ///
    /// # Errors
    /// `Conflict` if the version is not staged, or is worse than the live one and `is_forced` is false. `NotFound` for
    /// an unknown version; `Unavailable` if the coordinators have no leader.
    pub async fn activate_model(&self, version: u64, is_forced: bool) -> Result<ModelActivation> {
        let work = async {
            let metadata = self.inner.router.cluster_metadata.borrow().clone();
            if !is_forced
                && let Some(model) = metadata.collection.models.get(&version)
                && let Some(reason) = metadata.worse_than_live_reason(model)
            {
                let message = format!("version {version} is not made live: {reason}; use force to activate it anyway");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            self.change_live_version(CoordinatorRequest::Activate(version)).await
        };
        self.admit(Operation::ActivateModel, work).await
    }

    /// Makes the previous version live.
    ///
    /// # Errors
    /// `Conflict` if there is no previous version.
    pub async fn rollback_model(&self) -> Result<ModelActivation> {
        self.admit(Operation::RollbackModel, self.change_live_version(CoordinatorRequest::Rollback)).await
    }

    async fn change_live_version(&self, request: CoordinatorRequest) -> Result<ModelActivation> {
        match self.inner.coordinators.call(request, self.write_deadline()).await? {
            CoordinatorResponse::Activated(activation) => {
                self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| {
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
    pub async fn change_placement(&self, change: PlacementChange, is_dry_run: bool) -> Result<PlacementPlan> {
        let work = async {
            let request = CoordinatorRequest::ChangePlacement { change, is_dry_run };
            match self.inner.coordinators.call(request, self.write_deadline()).await? {
                CoordinatorResponse::Placement(plan) => {
                    self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| {
                        metadata.index >= plan.metadata_index
                    })
                    .await;
                    Ok(plan)
                }
                _ => Err(unexpected_coordinator_response()),
            }
        };
        self.admit(Operation::ChangePlacement, work).await
    }

    /// Sends a change to the coordinators, and waits until this node's copy of the cluster metadata reflects it.
    pub(crate) async fn change_cluster_metadata(&self, request: CoordinatorRequest) -> Result<()> {
        match self.inner.coordinators.call(request, self.write_deadline()).await? {
            CoordinatorResponse::MetadataIndex(index) => {
                self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |metadata| metadata.index >= index).await;
                Ok(())
            }
            _ => Err(unexpected_coordinator_response()),
        }
    }

    /// Waits until this node's copy of the cluster metadata satisfies `condition`. Returns false after `timeout`.
    pub(crate) fn wait_for_metadata<'a>(
        &self,
        timeout: Duration,
        condition: impl Fn(&ClusterMetadata) -> bool + Send + 'a,
    ) -> BoxFuture<'a, bool> {
        self.wait_for_boxed_condition(timeout, Box::new(condition))
    }

    fn wait_for_boxed_condition<'a>(
        &self,
        timeout: Duration,
        condition: Box<dyn Fn(&ClusterMetadata) -> bool + Send + 'a>,
    ) -> BoxFuture<'a, bool> {
        let mut updates = self.inner.router.cluster_metadata.clone();
        Box::pin(async move {
            let result = tokio::time::timeout(timeout, updates.wait_for(move |metadata| condition(metadata))).await;
            matches!(result, Ok(Ok(_)))
        })
    }
}

pub(crate) fn unexpected_coordinator_response() -> Error {
    Error::new(ErrorKind::Internal, "the coordinator sent an unexpected response")
}
