//! The cluster and models: read from the catalog that every node watches, changed through the coordinator.

use crate::gateway::Gateway;
use crate::route::Repeat;
use docent_proto::internal::coordinator::{Request as Ask, Response as Told};
use docent_proto::internal::shard::Request;
use docent_runtime::Deadline;
use docent_types::catalog::{Activation, Catalog, Model, TrafficSplit};
use docent_types::command::ItemCommand;
use docent_types::health::{Problem, Trouble};
use docent_types::placement::{PlacementChange, PlannedMove};
use docent_types::{Error, Keyspace, Kind, NodeId, Result, ShardId, UserId};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The cluster as one node sees it.
#[derive(Clone, Debug)]
pub struct ClusterStatus {
    /// The catalog as that node knows it.
    pub catalog: Arc<Catalog>,
    /// The node that answers.
    pub node: NodeId,
    /// Leaders that it knows.
    pub leaders: BTreeMap<ShardId, NodeId>,
    /// Whether this node is ready, as `/readyz` says, and every shard takes writes.
    pub is_ready: bool,
    /// Problems that need an operator's attention, most severe first.
    pub problems: Vec<Problem>,
}

/// A model version with what speaks for and against it.
#[derive(Clone, Debug)]
pub struct Listed {
    pub model: Model,
    /// The reason automatic activation was withheld.
    pub held_back: Option<String>,
    /// The result of comparing this version with the previously live one.
    pub compared: Option<String>,
    /// Its share of the users during a split.
    pub split_percent: Option<u32>,
}

/// Timeout for discovering unknown leaders.
const PROBE: Duration = Duration::from_millis(1_000);
/// Timeout for fetching the list of problems from the coordinators.
const LOOK: Duration = Duration::from_millis(1_000);
/// Maximum wait for a change to reach this node's catalog, so that the next read reflects it.
pub(crate) const SEEN: Duration = Duration::from_millis(2_000);

impl Gateway {
    /// The cluster as this node sees it.
    ///
    /// # Errors
    /// None so far; `Overloaded` when too many requests are at work.
    pub async fn cluster(&self) -> Result<ClusterStatus> {
        let work = async {
            let (unready, problems) = tokio::join!(self.unready(), self.problems());
            let is_ready = unready.is_none() && !problems.iter().any(|problem| problem.trouble == Trouble::NoWrites);
            let catalog = self.shared.route.catalog.borrow().clone();
            let mut leaders = self.shared.route.leaders.all();
            leaders.retain(|shard, _| catalog.shards.contains_key(shard));
            Ok(ClusterStatus { is_ready, catalog, node: self.shared.route.me, leaders, problems })
        };
        self.admit("get_cluster", work).await
    }

    /// Fetches the current problems from the coordinators.
    async fn problems(&self) -> Vec<Problem> {
        match self.shared.coordinators.call(Ask::Problems, Deadline::after(LOOK)).await {
            Ok(Told::Problems(problems)) => problems,
            _ => {
                let message = "the coordinators have no reachable leader: nothing is repaired, trained or activated";
                vec![Problem { trouble: Trouble::Endangered, shard: None, member: None, message: message.to_owned() }]
            }
        }
    }

    /// The reason this node should get no requests, or `None` if it is ready. A ready node is not draining, its
    /// replicas take part in their groups, and it knows a leader for every shard.
    pub async fn unready(&self) -> Option<String> {
        if self.is_draining() {
            return Some("draining".to_owned());
        }
        if let Some(lack) = self.lack() {
            return Some(format!("not ready: {lack}"));
        }
        (!self.probe().await).then(|| "not ready: some shard has no leader yet".to_owned())
    }

    /// Looks for leaders that are not known; `true` once all are.
    async fn probe(&self) -> bool {
        let Ok(view) = self.view() else { return false };
        let mut known = self.shared.route.leaders.all();
        // One on a dead node leads no more, even if nobody has asked it since.
        known.retain(|_, leader| view.catalog.nodes.get(leader).is_some_and(|node| node.is_alive));
        let unknown = view.catalog.shards.keys().filter(|shard| !known.contains_key(shard));
        let looks = unknown.map(|shard| self.find_leader(*shard));
        join_all(looks).await.into_iter().all(|outcome| outcome.is_ok())
    }

    /// Asks something that only a leader answers. Item shards have no such read: an empty write does.
    async fn find_leader(&self, shard: ShardId) -> Result<()> {
        let tenant = self.tenant();
        let request = match shard.keyspace {
            Keyspace::Users => Request::GetUser { shard, tenant, user_id: UserId::new("docent-probe")? },
            Keyspace::Items => {
                Request::WriteItems { shard, command: ItemCommand::Ensure { tenant, item_ids: Vec::new() } }
            }
        };
        self.shared.route.leader(shard, &request, Repeat::Deduplicated, Deadline::after(PROBE)).await.map(|_| ())
    }

    /// All models, by version, each with what speaks for and against it.
    ///
    /// # Errors
    /// `Overloaded` when too many requests are at work.
    pub async fn models(&self) -> Result<Vec<Listed>> {
        let work = async {
            let catalog = self.shared.route.catalog.borrow().clone();
            let listed = |model: &Model| Listed {
                held_back: catalog.held_back(model),
                compared: catalog.compared(model),
                split_percent: catalog.split_percent(model.version),
                model: model.clone(),
            };
            Ok(catalog.models.values().map(listed).collect())
        };
        self.admit("list_models", work).await
    }

    /// Makes a staged or retired version live; one that is worse than the live one only by force.
    ///
    /// # Errors
    /// `Conflict` when it is worse; the coordinator's: `NotFound`, `Conflict` when it is not staged, `Unavailable`.
    pub async fn activate(&self, version: u64, is_forced: bool) -> Result<Activation> {
        let work = async {
            let catalog = self.shared.route.catalog.borrow().clone();
            let worse = catalog.models.get(&version).and_then(|model| catalog.worse_than_live(model));
            if let Some(why) = worse.filter(|_| !is_forced) {
                let message = format!("version {version} is not made live: {why}; use force to activate it anyway");
                return Err(Error::new(Kind::Conflict, message));
            }
            self.change_live(Ask::Activate(version)).await
        };
        self.admit_write("activate_model", work).await
    }

    /// Makes the previous version live.
    ///
    /// # Errors
    /// The coordinator's: `Conflict` when there is none.
    pub async fn rollback(&self) -> Result<Activation> {
        self.admit_write("rollback_model", self.change_live(Ask::Rollback)).await
    }

    /// Gives a version a share of the users, replacing any earlier split.
    ///
    /// # Errors
    /// The coordinator's: `Invalid`, `NotFound`, `Conflict` when the version is not staged or none is live.
    pub async fn set_split(&self, version: u64, percent: u32) -> Result<()> {
        let split = TrafficSplit { version, percent, since_ms: self.shared.clock.now_ms() };
        self.admit_write("set_split", self.change(Ask::SetSplit(Some(split)))).await
    }

    /// Returns all users to the live version.
    ///
    /// # Errors
    /// `Unavailable` without a coordinator.
    pub async fn end_split(&self) -> Result<()> {
        self.admit_write("end_split", self.change(Ask::SetSplit(None))).await
    }

    async fn change_live(&self, ask: Ask) -> Result<Activation> {
        match self.shared.coordinators.call(ask, self.write_deadline()).await? {
            Told::Activated(activation) => {
                self.wait_catalog(SEEN, |catalog| catalog.live.is_some_and(|live| live.epoch >= activation.epoch))
                    .await;
                Ok(activation)
            }
            _ => Err(unfitting()),
        }
    }

    /// Changes where replicas live, or with `is_dry_run` only tells the moves that it would lead to.
    ///
    /// # Errors
    /// The coordinator's: `NotFound`, `Conflict` with what has to be done first.
    pub async fn change_placement(&self, change: PlacementChange, is_dry_run: bool) -> Result<Vec<PlannedMove>> {
        let work = async {
            match self.shared.coordinators.call(Ask::Place { change, is_dry_run }, self.write_deadline()).await? {
                Told::Moves(moves) => Ok(moves),
                _ => Err(unfitting()),
            }
        };
        self.admit_write("change_placement", work).await
    }

    /// Waits until this node's catalog satisfies `is_there`, at most `within`.
    pub(crate) async fn wait_catalog(&self, within: Duration, is_there: impl Fn(&Catalog) -> bool) -> bool {
        let mut catalog = self.shared.route.catalog.clone();
        let seen = tokio::time::timeout(within, catalog.wait_for(|catalog| is_there(catalog))).await;
        matches!(seen, Ok(Ok(_)))
    }
}

pub(crate) fn unfitting() -> Error {
    Error::new(Kind::Internal, "the coordinator sent an unexpected response")
}
