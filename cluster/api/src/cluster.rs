//! The state of the cluster (members, shards, replica moves, health problems) and changes of the placement.

use crate::backups::BackupStatus;
use crate::external_schemas;
use crate::purges::PurgeStatus;
use docent_types::health::{self, HealthProblemKind, ProblemSeverity};
use docent_types::placement::{MoveCause, NodeState, PlacementChange, PlannedMove};
use docent_types::split::{SplitProgressStep, SplitStatus};
use docent_types::upgrade::BuildInfo;
use docent_types::{NodeId, Result, metadata};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of the cluster, as the responding node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Cluster {
    /// Id of the cluster, 32 hexadecimal digits; `null` until the cluster is bootstrapped.
    pub cluster_id: Option<String>,
    /// Id of the responding node.
    pub node: u64,
    /// Whether that node is ready, as `/readyz` reports, and every shard accepts writes.
    pub is_ready: bool,
    /// Version of the live model, or 0 if no model is live.
    pub live_version: u64,
    /// What replaces the live model: `daily`, `scheduled` or `paused`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model_updates: Option<String>,
    /// Why model updates are paused, or what the next one waits for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model_updates_reason: Option<String>,
    /// Number of replicas of each shard.
    pub replication: u8,
    /// Log index of the cluster metadata that the node has seen. It never decreases.
    pub metadata_index: u64,
    /// Format in which the cluster writes records and messages. Finalizing an upgrade raises it.
    pub format: u32,
    /// Percentage of the stored events that are converted to that format. Absent unless a migration is under way.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event_migration_percent: Option<u32>,
    pub coordinators: Vec<Member>,
    pub nodes: Vec<Member>,
    /// The shards of the request's collection, or of all if the caller may reach all and has named none.
    pub shards: Vec<Shard>,
    /// Problems that need an operator's attention, most severe first.
    pub problems: Vec<HealthProblem>,
    /// The latest purge. Absent before the first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purge: Option<PurgeStatus>,
    /// The schedule of backups and their latest outcomes. Absent without a schedule and before the first backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupStatus>,
}

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct HealthProblem {
    /// Kind of the problem.
    #[schema(value_type = external_schemas::HealthProblemKind)]
    pub kind: HealthProblemKind,
    /// The affected collection. Absent for a problem of the cluster, and while `default` is the only collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<String>,
    /// The affected shard, such as `users/3`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// Id of the affected member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<u64>,
    /// Description of the problem and its consequences.
    pub message: String,
    /// What to do about it. Commands are in backticks.
    pub fix: String,
    /// Heading for all problems of this kind.
    pub title: Option<String>,
    /// How prominently to show the problem.
    #[schema(value_type = Option<external_schemas::ProblemSeverity>)]
    pub severity: Option<ProblemSeverity>,
    /// Name of the problem's alert rule and of its runbook.
    pub alert: Option<String>,
}

impl From<health::HealthProblem> for HealthProblem {
    fn from(problem: health::HealthProblem) -> HealthProblem {
        let health::HealthProblem { kind, shard, member, message, .. } = problem;
        let advice = kind.advice(shard.is_some());
        HealthProblem {
            kind,
            collection: None,
            shard: shard.map(|shard| shard.to_string()),
            member: member.map(|member| member.0),
            message,
            fix: advice.fix.to_owned(),
            title: Some(advice.title.to_owned()),
            severity: Some(kind.severity()),
            alert: Some(kind.alert().to_owned()),
        }
    }
}

/// A coordinator or a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Member {
    /// Id of the member. Ids are never reused.
    pub id: u64,
    /// Address for other members, `host:port`.
    pub internal_addr: String,
    /// Address for clients, `host:port`. Only nodes have one.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub query_addr: String,
    /// Failure zone. The replicas of a shard are spread across zones.
    pub zone: String,
    /// The machine that the member last reported. Members with the same one fail together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
    /// Whether the coordinators have recently received a heartbeat from it.
    pub is_alive: bool,
    /// For a member that is down, the age of its last heartbeat. Absent if the leading coordinator has never had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seconds_since_last_seen: Option<u64>,
    /// Whether replicas may be placed on it. Only nodes have a state.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<external_schemas::NodeState>)]
    pub state: Option<NodeState>,
    /// The binary that the member last reported. Absent for a moment after a node has started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub build: Option<MemberBuild>,
    /// Replicas that the node hosts in all collections, whichever the request names. A drain is complete at 0. Absent
    /// for a coordinator, and for the key of a collection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_count: Option<u64>,
}

/// The binary that a member runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MemberBuild {
    /// The release, such as `0.1.0`.
    pub version: String,
    /// Abbreviated hash of the Git commit, or `unknown`.
    pub commit: String,
    /// Newest format that the binary reads and writes.
    pub format: u32,
}

impl From<&BuildInfo> for MemberBuild {
    fn from(build: &BuildInfo) -> MemberBuild {
        MemberBuild { version: build.version.clone(), commit: build.commit.clone(), format: build.format.into() }
    }
}

/// The result of finalizing an upgrade.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FinalizeUpgradeResponse {
    /// Format in which the cluster writes from now on.
    pub format: u32,
}

impl From<&metadata::ClusterMember> for Member {
    fn from(member: &metadata::ClusterMember) -> Member {
        Member {
            id: member.id.0,
            internal_addr: member.internal_addr.clone(),
            query_addr: member.query_addr.clone(),
            zone: member.zone.clone(),
            machine: member.machine.clone(),
            is_alive: member.is_alive,
            seconds_since_last_seen: None,
            state: (!member.query_addr.is_empty()).then_some(member.state),
            build: None,
            replica_count: None,
        }
    }
}

/// A shard, which owns a range of the 4,096 user slots or item slots.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Shard {
    /// Name, such as `users/3` or `items/0`.
    pub id: String,
    /// The shard's collection. Absent while `default` is the only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collection: Option<String>,
    /// First slot that the shard owns.
    pub slot_first: u16,
    /// End of the shard's slot range, exclusive.
    pub slot_end: u16,
    /// Ids of the nodes with a replica that votes.
    pub nodes: Vec<u64>,
    /// Ids of the further nodes with a replica that only serves queries. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub serving_nodes: Vec<u64>,
    /// Id of the leader's node, or `null` if it is unknown.
    pub leader: Option<u64>,
    /// The replica move that is in progress, if any.
    #[serde(rename = "move", skip_serializing_if = "Option::is_none")]
    pub active_move: Option<ReplicaMove>,
    pub replicas: Vec<Replica>,
    /// The split that is queued or in progress, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split: Option<ShardSplit>,
}

impl Shard {
    /// Describes a shard from its placement in the cluster metadata, its leader if known, and its unfinished split.
    pub fn new(shard: &metadata::ShardPlacement, leader: Option<NodeId>, split: Option<SplitStatus>) -> Shard {
        let replica = |replica: &metadata::ReplicaPlacement| Replica { id: replica.id.0, node: replica.node.0 };
        Shard {
            id: shard.id.to_string(),
            collection: None,
            slot_first: shard.slots.first,
            slot_end: shard.slots.end,
            nodes: shard.replicas.iter().map(|replica| replica.node.0).collect(),
            serving_nodes: shard.serving_replicas.iter().map(|replica| replica.node.0).collect(),
            leader: leader.map(|node| node.0),
            active_move: active_move(shard),
            replicas: shard.replicas.iter().map(replica).collect(),
            split: split.map(Into::into),
        }
    }
}

/// A replica of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Replica {
    /// Id of the replica. Ids are never reused.
    pub id: u64,
    /// Id of the node that hosts it.
    pub node: u64,
}

/// A planned or running move of a replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaMove {
    /// Shard, such as `users/3`.
    pub shard: String,
    /// Id of the source node, or `null` if the shard only gains a replica.
    pub from: Option<u64>,
    /// Id of the target node.
    pub to: u64,
    #[schema(value_type = external_schemas::MoveCause)]
    pub cause: MoveCause,
    /// Whether the move was cancelled, in which case the new replica is being removed again.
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
    let replica_move = shard.active_move?;
    let old_replica = shard.replicas.iter().find(|replica| Some(replica.id) == replica_move.old);
    Some(ReplicaMove {
        shard: shard.id.to_string(),
        from: old_replica.map(|old_replica| old_replica.node.0),
        to: replica_move.new.node.0,
        cause: replica_move.cause,
        is_cancelled: replica_move.is_cancelled,
    })
}

/// A planned or unfinished split, which replaces a shard with two new ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ShardSplit {
    /// The shard that is split, such as `users/3`.
    pub shard: String,
    /// The new shards, for the lower and the upper half of the slots.
    pub children: Vec<ChildShard>,
    #[schema(value_type = external_schemas::SplitProgressStep)]
    pub step: SplitProgressStep,
    /// Share of the shard's slots that has been copied, from 0 to 100.
    pub copied_percent: u8,
}

/// A shard that a split creates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChildShard {
    /// Name, such as `users/8`.
    pub id: String,
    /// First slot that the shard will own.
    pub slot_first: u16,
    /// End of the shard's slot range, exclusive.
    pub slot_end: u16,
}

impl From<SplitStatus> for ShardSplit {
    fn from(status: SplitStatus) -> ShardSplit {
        let children = status.children.map(|(id, slots)| ChildShard {
            id: id.to_string(),
            slot_first: slots.first,
            slot_end: slots.end,
        });
        ShardSplit {
            shard: status.parent.to_string(),
            children: children.into(),
            step: status.progress.step,
            copied_percent: status.progress.copied_percent,
        }
    }
}

/// The replica moves and shard splits that a change of the placement causes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangePlacementResponse {
    pub moves: Vec<ReplicaMove>,
    pub splits: Vec<ShardSplit>,
    /// Whether this is only a preview and nothing was changed.
    pub dry_run: bool,
    /// What the operator should know, such as that the join token of a removed node still admits nodes.
    pub warnings: Vec<String>,
}

/// Body of `POST /v1/placement`. `drain`, `resume` and `remove` take `node`; `move` takes `shard`, `from` and `to`;
/// `split` and `cancel` take `shard`.
// The fields are deliberately flat. With `flatten`, serde would accept unknown fields, and the misspelled `{"dryrun":
// true}` would really drain the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"action": "drain", "node": 101, "dry_run": true})))]
pub struct ChangePlacementRequest {
    /// `drain` moves all replicas and leaderships off a node. `resume` cancels a drain. `remove` removes a node that
    /// will not return. `move` moves one replica. `split` replaces a shard with two new ones. `cancel` cancels a
    /// shard's split or move.
    pub action: String,
    /// Id of the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    /// Shard, such as `users/3`. `split` also takes `users` or `items`, for every shard of that kind.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<String>,
    /// Id of the source node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// Id of the target node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
    /// Returns the resulting moves and splits without starting them. Default: false.
    #[serde(default)]
    pub dry_run: bool,
}

impl ChangePlacementRequest {
    /// Converts the request to a [`PlacementChange`].
    ///
    /// # Errors
    /// `Invalid` for an unknown action, or if the fields do not match the action.
    pub fn into_change(self) -> Result<PlacementChange> {
        let ChangePlacementRequest { action, node, shard, from, to, .. } = self;

        let [node, from, to] = [node, from, to].map(|id| id.map(NodeId));
        Ok(match (action.as_str(), node, shard, from, to) {
            ("drain", Some(node), None, None, None) => PlacementChange::Drain(node),
            ("resume", Some(node), None, None, None) => PlacementChange::Resume(node),
            ("remove", Some(node), None, None, None) => PlacementChange::Remove(node),
            ("move", None, Some(shard), Some(from), Some(to)) => {
                PlacementChange::Move { shard: shard.parse()?, from, to }
            }
            ("split", None, Some(target), None, None) => PlacementChange::Split(target.parse()?),
            ("cancel", None, Some(shard), None, None) => PlacementChange::Cancel(shard.parse()?),
            _ => {
                let message = "drain, resume and remove take a node, move takes shard, from and to, split and cancel \
                               take a shard; there are no other actions";
                return Err(docent_types::Error::invalid("action", message));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_coordinator_gets_advice_about_coordinators() {
        let problem = health::HealthProblem::new(HealthProblemKind::UnderReplicated, "coordinator 2 is down".into());
        let HealthProblem { title, fix, .. } = problem.into();
        assert!(title.unwrap().contains("coordinators"));
        assert!(fix.contains("coordinators") && !fix.contains("add a node"), "{fix}");
        assert!(HealthProblemKind::UnderReplicated.advice(true).fix.contains("add a node"));
    }
}
