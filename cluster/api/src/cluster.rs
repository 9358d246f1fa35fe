//! State of the cluster: members, shards, replicas on their way, problems; and changes of the placement.

use crate::document::OpenApi;
use crate::endpoint::Endpoint;
use crate::external_schemas;
use docent_types::health::{self, HealthProblemKind};
use docent_types::metadata;
use docent_types::placement::{MoveCause, NodeState, PlacementChange, PlannedMove};
use docent_types::{ErrorKind, NodeId, Result};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// State of the cluster as one node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// Id of the cluster, 32 hexadecimal digits; `null` before its birth.
    pub cluster_id: Option<String>,
    /// Id of the node that answers.
    pub node: u64,
    /// Whether that node is ready, as `/readyz` says, and every shard takes writes.
    pub is_ready: bool,
    /// Version of the live model; 0 while none is.
    pub live_version: u64,
    /// Replicas of each shard.
    pub replication: u8,
    /// Index of the catalog; never falls.
    pub metadata_index: u64,
    /// Format of records and of messages between members.
    pub format: u32,
    pub coordinators: Vec<Member>,
    pub nodes: Vec<Member>,
    pub shards: Vec<Shard>,
    /// Problems that need a person, the worst first.
    pub problems: Vec<HealthProblem>,
}

/// Problem that needs a person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HealthProblem {
    /// Kind of the problem.
    #[schema(value_type = external_schemas::HealthProblemKind)]
    pub kind: HealthProblemKind,
    /// Shard concerned, such as `users/3`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// Id of the member concerned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<u64>,
    /// Explanation, and what comes of it.
    pub message: String,
}

impl From<health::HealthProblem> for HealthProblem {
    fn from(problem: health::HealthProblem) -> HealthProblem {
        let health::HealthProblem { kind: trouble, shard, member, message } = problem;
        HealthProblem {
            kind: trouble,
            shard: shard.map(|shard| shard.to_string()),
            member: member.map(|member| member.0),
            message,
        }
    }
}

/// Coordinator or node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// Id; never reused.
    pub id: u64,
    /// Address for other members, `host:port`.
    pub internal_addr: String,
    /// Address for clients, `host:port`, of a node.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub query_addr: String,
    /// Failure zone. Replicas of a shard spread over zones.
    pub zone: String,
    /// Whether the coordinators heard of it lately.
    pub is_alive: bool,
    /// Part in the placement, of a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<external_schemas::NodeState>)]
    pub state: Option<NodeState>,
}

impl From<&metadata::ClusterMember> for Member {
    fn from(member: &metadata::ClusterMember) -> Member {
        Member {
            id: member.id.0,
            internal_addr: member.internal_addr.clone(),
            query_addr: member.query_addr.clone(),
            zone: member.zone.clone(),
            is_alive: member.is_alive,
            state: (!member.query_addr.is_empty()).then_some(member.state),
        }
    }
}

/// Shard: a range of the 4,096 slots of users or of items.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Shard {
    /// Name, such as `users/3` or `items/0`.
    pub id: String,
    /// First slot that the shard owns.
    pub slot_first: u16,
    /// Slot after the last one.
    pub slot_end: u16,
    /// Ids of the nodes with a replica.
    pub nodes: Vec<u64>,
    /// Id of the node that leads it; `null` while unknown.
    pub leader: Option<u64>,
    /// Replica on its way.
    #[serde(rename = "move", skip_serializing_if = "Option::is_none")]
    pub active_move: Option<ReplicaMove>,
    pub replicas: Vec<Replica>,
}

impl Shard {
    /// A shard of the catalog, with its leader where that is known.
    pub fn new(shard: &metadata::ShardPlacement, leader: Option<NodeId>) -> Shard {
        let replica = |replica: &metadata::ReplicaPlacement| Replica { id: replica.id.0, node: replica.node.0 };
        Shard {
            id: shard.id.to_string(),
            slot_first: shard.slots.first,
            slot_end: shard.slots.end,
            nodes: shard.replicas.iter().map(|replica| replica.node.0).collect(),
            leader: leader.map(|node| node.0),
            active_move: active_move(shard),
            replicas: shard.replicas.iter().map(replica).collect(),
        }
    }
}

/// Replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replica {
    /// Id; never reused.
    pub id: u64,
    /// Id of its node.
    pub node: u64,
}

/// Move of a replica, under way or planned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaMove {
    /// Shard, such as `users/3`.
    pub shard: String,
    /// Id of the node that gives the replica; `null` where the shard only grows.
    pub from: Option<u64>,
    /// Id of the node that gets it.
    pub to: u64,
    #[schema(value_type = external_schemas::MoveCause)]
    pub cause: MoveCause,
    /// Whether it was given up: the new replica is removed again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cancelled: bool,
}

impl From<PlannedMove> for ReplicaMove {
    fn from(planned: PlannedMove) -> ReplicaMove {
        ReplicaMove {
            shard: planned.shard.to_string(),
            from: planned.from.map(|from| from.0),
            to: planned.to.0,
            cause: planned.cause,
            is_cancelled: false,
        }
    }
}

fn active_move(shard: &metadata::ShardPlacement) -> Option<ReplicaMove> {
    let change = shard.active_move?;
    let from = shard.replicas.iter().find(|replica| Some(replica.id) == change.old);
    Some(ReplicaMove {
        shard: shard.id.to_string(),
        from: from.map(|from| from.node.0),
        to: change.new.node.0,
        cause: change.cause,
        is_cancelled: change.is_cancelled,
    })
}

/// Moves that a change of the placement leads to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangePlacementResponse {
    pub moves: Vec<ReplicaMove>,
    /// Whether it is a plan alone, and nothing was changed.
    pub dry_run: bool,
}

/// Body of `POST /v1/placement`. `drain`, `resume` and `remove` take `node`; `move` takes `shard`, `from` and `to`; `cancel` takes
/// `shard`.
// One level of fields: serde refuses no unknown one where it flattens, and `{"dryrun": true}` would drain the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChangePlacementRequest {
    /// Action: `drain` gives a node's replicas and leaderships away, `resume` takes a draining node back, `remove` forgets a node
    /// that will not come back, `move` moves a replica, `cancel` gives up a shard's move.
    pub action: String,
    /// Id of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// Shard, such as `users/3`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// Id of the node that gives the replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// Id of the node that gets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
    /// Only tells the moves that it would lead to. Default: false.
    #[serde(default)]
    pub dry_run: bool,
}

impl ChangePlacementRequest {
    /// Converts the request to a [`PlacementChange`].
    ///
    /// # Errors
    /// `Invalid` for an unknown action, or one with other fields than it takes.
    pub fn into_change(self) -> Result<PlacementChange> {
        let ChangePlacementRequest { action, node, shard, from, to, .. } = self;
        let shard = shard.map(|shard| shard.parse()).transpose()?;
        let [node, from, to] = [node, from, to].map(|id| id.map(NodeId));
        Ok(match (action.as_str(), node, shard, from, to) {
            ("drain", Some(node), None, None, None) => PlacementChange::Drain(node),
            ("resume", Some(node), None, None, None) => PlacementChange::Resume(node),
            ("remove", Some(node), None, None, None) => PlacementChange::Remove(node),
            ("move", None, Some(shard), Some(from), Some(to)) => PlacementChange::Move { shard, from, to },
            ("cancel", None, Some(shard), None, None) => PlacementChange::Cancel(shard),
            _ => {
                let message = "drain, resume and remove take a node, move takes shard, from and to, cancel takes a shard; \
                               there are no other actions";
                return Err(docent_types::Error::invalid("action", message));
            }
        })
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/cluster", "get_cluster", "Read the state of the cluster")
            .json_response::<Cluster>("The state, as this node knows it"),
        Endpoint::post("/v1/placement", "change_placement", "Drain, resume or remove a node, or move a replica")
            .body::<ChangePlacementRequest>()
            .json_response::<ChangePlacementResponse>("The resulting moves")
            .error_response(ErrorKind::NotFound, "There is no such node or shard")
            .error_response(ErrorKind::Conflict, "The current placement does not allow it"),
        Endpoint::get("/v1/openapi.json", "get_openapi", "Read this document").json_response::<OpenApi>("The document"),
        Endpoint::get("/healthz", "get_health", "Check whether the process is running").text_response(200, "It runs"),
        Endpoint::get("/readyz", "get_readiness", "Check whether the node can serve all requests")
            .text_response(200, "The node is ready, and another node may be stopped")
            .text_response(503, "The node is not ready or is draining; the body says why"),
        Endpoint::get("/metrics", "get_metrics", "Read the metrics")
            .text_response(200, "Metrics in the Prometheus text format"),
    ]
}
