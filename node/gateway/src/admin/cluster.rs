//! The cluster and models: read from the catalog that every node watches, changed through the coordinator.

use crate::gateway::Gateway;
use crate::routing::router::RetryPolicy;
use docent_proto::internal::coordinator::{CoordinatorRequest as Ask, CoordinatorResponse as Told};
use docent_proto::internal::shard::ShardRequest;
use docent_runtime::Deadline;
use docent_types::command::ItemCommand;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::{ClusterMetadata, ModelActivation, RegisteredModel, TrafficSplit};
use docent_types::placement::{PlacementChange, PlannedMove};
use docent_types::{Error, ErrorKind, Keyspace, NodeId, Result, ShardId, UserId};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The catalog as that node knows it.
    pub cluster_metadata: Arc<ClusterMetadata>,
    /// The node that answers.
    pub node_id: NodeId,
    /// Leaders that it knows.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// Whether this node is ready, as `/readyz` says, and every shard takes writes.
    pub is_ready: bool,
    /// Problems that need an operator's attention, most severe first.
    pub problems: Vec<HealthProblem>,
}

/// A model version with what speaks for and against it.
#[derive(Clone, Debug)]
pub struct ModelListing {
    pub model: RegisteredModel,
    /// The reason automatic activation was withheld.
    pub held_back_reason: Option<String>,
    /// The result of comparing this version with the previously live one.
    pub live_comparison: Option<String>,
    /// Its share of the users during a split.
    pub split_percent: Option<u32>,
}

/// Timeout for discovering unknown leaders.
const LEADER_PROBE_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Timeout for fetching the list of problems from the coordinators.
const PROBLEMS_FETCH_TIMEOUT: Duration = Duration::from_millis(1_000);
/// Maximum wait for a change to reach this node's catalog, so that the next read reflects it.
pub(crate) const METADATA_PROPAGATION_TIMEOUT: Duration = Duration::from_millis(2_000);

impl Gateway {
    /// The cluster as this node sees it.
    ///
    /// # Errors
    /// None so far; `Overloaded` when too many requests are at work.
    pub async fn cluster_status(&self) -> Result<ClusterStatus> {
        let work = async {
            let (unready, problems) = tokio::join!(self.not_ready_reason(), self.fetch_health_problems());
            let is_ready =
                unready.is_none() && !problems.iter().any(|problem| problem.kind == HealthProblemKind::NoWrites);
            let catalog = self.inner.router.cluster_metadata.borrow().clone();
            let mut leaders = self.inner.router.leaders.all();
            leaders.retain(|shard, _| catalog.shards.contains_key(shard));
            Ok(ClusterStatus {
                is_ready,
                cluster_metadata: catalog,
                node_id: self.inner.router.local_node_id,
                leaders,
                problems,
            })
        };
        self.admit_query("get_cluster", work).await
    }

    /// Fetches the current problems from the coordinators.
    async fn fetch_health_problems(&self) -> Vec<HealthProblem> {
        match self.inner.coordinators.call(Ask::ListProblems, Deadline::after(PROBLEMS_FETCH_TIMEOUT)).await {
            Ok(Told::Problems(problems)) => problems,
            _ => {
                let message = "the coordinators have no reachable leader: nothing is repaired, trained or activated";
                vec![HealthProblem {
                    kind: HealthProblemKind::UnderReplicated,
                    shard: None,
                    member: None,
                    message: message.to_owned(),
                }]
            }
        }
    }

    /// The reason this node should get no requests, or `None` if it is ready. A ready node is not draining, its
    /// replicas take part in their groups, and it knows a leader for every shard.
    pub async fn not_ready_reason(&self) -> Option<String> {
        if self.is_draining() {
            return Some("draining".to_owned());
        }
        if let Some(lack) = self.local_not_ready_reason() {
            return Some(format!("not ready: {lack}"));
        }
        (!self.discover_all_leaders().await).then(|| "not ready: some shard has no leader yet".to_owned())
    }

    /// Looks for leaders that are not known; `true` once all are.
    async fn discover_all_leaders(&self) -> bool {
        let Ok(view) = self.metadata_view() else { return false };
        let mut known = self.inner.router.leaders.all();
        // One on a dead node leads no more, even if nobody has asked it since.
        known.retain(|_, leader| view.cluster_metadata.nodes.get(leader).is_some_and(|node| node.is_alive));
        let unknown = view.cluster_metadata.shards.keys().filter(|shard| !known.contains_key(shard));
        let looks = unknown.map(|shard| self.find_leader(*shard));
        join_all(looks).await.into_iter().all(|outcome| outcome.is_ok())
    }

    /// Asks something that only a leader answers. Item shards have no such read: an empty write does.
    async fn find_leader(&self, shard: ShardId) -> Result<()> {
        let tenant = self.tenant();
        let request = match shard.keyspace {
            Keyspace::Users => ShardRequest::GetUser { shard, tenant, user_id: UserId::new("docent-probe")? },
            Keyspace::Items => {
                ShardRequest::WriteItems { shard, command: ItemCommand::CreateStubs { tenant, item_ids: Vec::new() } }
            }
        };
        self.inner
            .router
            .call_leader(shard, &request, RetryPolicy::Deduplicated, Deadline::after(LEADER_PROBE_TIMEOUT))
            .await
            .map(|_| ())
    }

    /// All models, by version, each with what speaks for and against it.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn list_models(&self) -> Result<Vec<ModelListing>> {
        let work = async {
            let catalog = self.inner.router.cluster_metadata.borrow().clone();
            let listed = |model: &RegisteredModel| ModelListing {
                held_back_reason: catalog.held_back_reason(model),
                live_comparison: catalog.describe_comparison(model),
                split_percent: catalog.split_percent(model.version),
                model: model.clone(),
            };
            Ok(catalog.models.values().map(listed).collect())
        };
        self.admit_query("list_models", work).await
    }

    /// Makes a staged or retired version live; one that is worse than the live one only by force.
    ///
    /// # Errors
    /// `Conflict` when it is worse; the coordinator's: `NotFound`, `Conflict` when it is not staged, `Unavailable`.
    pub async fn activate_model(&self, version: u64, is_forced: bool) -> Result<ModelActivation> {
        let work = async {
            let catalog = self.inner.router.cluster_metadata.borrow().clone();
            let worse = catalog.models.get(&version).and_then(|model| catalog.worse_than_live_reason(model));
            if let Some(why) = worse.filter(|_| !is_forced) {
                let message = format!("version {version} is not made live: {why}; use force to activate it anyway");
                return Err(Error::new(ErrorKind::Conflict, message));
            }
            self.change_live_version(Ask::Activate(version)).await
        };
        self.admit_write("activate_model", work).await
    }

    /// Makes the previous version live.
    ///
    /// # Errors
    /// The coordinator's: `Conflict` when there is none.
    pub async fn rollback_model(&self) -> Result<ModelActivation> {
        self.admit_write("rollback_model", self.change_live_version(Ask::Rollback)).await
    }

    /// Gives a version a share of the users, replacing any earlier split.
    ///
    /// # Errors
    /// The coordinator's: `Invalid`, `NotFound`, `Conflict` when the version is not staged or none is live.
    pub async fn set_split(&self, version: u64, percent: u32) -> Result<()> {
        let split = TrafficSplit { version, percent, since_ms: self.inner.clock.now_ms() };
        self.admit_write("set_split", self.change_cluster_metadata(Ask::SetSplit(Some(split)))).await
    }

    /// Returns all users to the live version.
    ///
    /// # Errors
    /// `Unavailable` without a coordinator.
    pub async fn end_split(&self) -> Result<()> {
        self.admit_write("end_split", self.change_cluster_metadata(Ask::SetSplit(None))).await
    }

    async fn change_live_version(&self, ask: Ask) -> Result<ModelActivation> {
        match self.inner.coordinators.call(ask, self.write_deadline()).await? {
            Told::Activated(activation) => {
                self.wait_for_metadata(METADATA_PROPAGATION_TIMEOUT, |catalog| {
                    catalog.live.is_some_and(|live| live.epoch >= activation.epoch)
                })
                .await;
                Ok(activation)
            }
            _ => Err(unexpected_coordinator_response()),
        }
    }

    /// Changes where replicas live, or with `is_dry_run` only tells the moves that it would lead to.
    ///
    /// # Errors
    /// The coordinator's: `NotFound`, `Conflict` with what has to be done first.
    pub async fn change_placement(&self, change: PlacementChange, is_dry_run: bool) -> Result<Vec<PlannedMove>> {
        let work = async {
            match self
                .inner
                .coordinators
                .call(Ask::ChangePlacement { change, is_dry_run }, self.write_deadline())
                .await?
            {
                Told::Moves(moves) => Ok(moves),
                _ => Err(unexpected_coordinator_response()),
            }
        };
        self.admit_write("change_placement", work).await
    }

    /// Waits until this node's catalog satisfies `is_there`, at most `within`.
    pub(crate) async fn wait_for_metadata(
        &self,
        within: Duration,
        is_there: impl Fn(&ClusterMetadata) -> bool,
    ) -> bool {
        let mut catalog = self.inner.router.cluster_metadata.clone();
        let seen = tokio::time::timeout(within, catalog.wait_for(|catalog| is_there(catalog))).await;
        matches!(seen, Ok(Ok(_)))
    }
}

pub(crate) fn unexpected_coordinator_response() -> Error {
    Error::new(ErrorKind::Internal, "the coordinator sent an unexpected response")
}
