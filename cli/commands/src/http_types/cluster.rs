//! Conversions of the cluster's status, of replica moves and of shard splits.

use super::fields::{convert_all, narrow, non_empty, non_zero, parse_variant};
use crate::error::Result;
use docent_api::cluster::{
    ChildShard, Cluster, HealthProblem, Member, MemberBuild, Replica, ReplicaMove, Shard, ShardSplit,
};
use docent_proto::v1;
use docent_types::health::HealthProblemKind;
use serde::Serialize;

/// The JSON of a [`Cluster`], whose last two fields need no conversion.
#[derive(Serialize)]
pub struct ClusterStatus<'a> {
    #[serde(flatten)]
    converted: Cluster,
    #[serde(skip_serializing_if = "Option::is_none")]
    purge: Option<&'a v1::PurgeStatus>,
    #[serde(skip_serializing_if = "Option::is_none")]
    backups: Option<&'a v1::BackupStatus>,
}

/// Converts the cluster's status.
pub fn cluster(cluster: &v1::Cluster) -> Result<ClusterStatus<'_>> {
    let converted = Cluster {
        cluster_id: non_empty(&cluster.cluster_id),
        node: cluster.node,
        is_ready: cluster.is_ready,
        live_version: cluster.live_version,
        model_updates: non_empty(&cluster.model_updates),
        model_updates_reason: non_empty(&cluster.model_updates_reason),
        replication: narrow(cluster.replication)?,
        metadata_index: cluster.metadata_index,
        format: cluster.format,
        event_migration_percent: cluster.event_migration_percent,
        purge: None,
        backups: None,
        coordinators: convert_all(&cluster.coordinators, member)?,
        nodes: convert_all(&cluster.nodes, member)?,
        shards: convert_all(&cluster.shards, shard)?,
        problems: convert_all(&cluster.problems, health_problem)?,
    };
    Ok(ClusterStatus { converted, purge: cluster.purge.as_ref(), backups: cluster.backups.as_ref() })
}

/// Converts a planned or running replica move.
pub fn replica_move(replica_move: &v1::ReplicaMove) -> Result<ReplicaMove> {
    Ok(ReplicaMove {
        shard: replica_move.shard.clone(),
        from: non_zero(replica_move.from),
        to: replica_move.to,
        cause: parse_variant(&replica_move.cause)?,
        is_cancelled: replica_move.is_cancelled,
    })
}

/// Converts a planned or unfinished split.
pub fn shard_split(split: &v1::ShardSplit) -> Result<ShardSplit> {
    Ok(ShardSplit {
        shard: split.shard.clone(),
        children: convert_all(&split.children, child_shard)?,
        step: parse_variant(&split.step)?,
        copied_percent: narrow(split.copied_percent)?,
    })
}

fn child_shard(shard: &v1::ChildShard) -> Result<ChildShard> {
    Ok(ChildShard { id: shard.id.clone(), slot_first: narrow(shard.slot_first)?, slot_end: narrow(shard.slot_end)? })
}

fn member(member: &v1::Member) -> Result<Member> {
    // Only nodes have a state. Coordinators have none.
    let state = if member.state.is_empty() { None } else { Some(parse_variant(&member.state)?) };
    Ok(Member {
        id: member.id,
        internal_addr: member.internal_addr.clone(),
        query_addr: member.query_addr.clone(),
        zone: member.zone.clone(),
        machine: member.machine.clone(),
        is_alive: member.is_alive,
        seconds_since_last_seen: member.seconds_since_last_seen,
        state,
        build: member.build.as_ref().map(member_build),
        replica_count: member.replica_count,
    })
}

fn member_build(build: &v1::MemberBuild) -> MemberBuild {
    MemberBuild { version: build.version.clone(), commit: build.commit.clone(), format: build.format }
}

fn shard(shard: &v1::Shard) -> Result<Shard> {
    Ok(Shard {
        id: shard.id.clone(),
        slot_first: narrow(shard.slot_first)?,
        slot_end: narrow(shard.slot_end)?,
        collection: non_empty(&shard.collection),
        nodes: shard.nodes.clone(),
        serving_nodes: shard.serving_nodes.clone(),
        leader: non_zero(shard.leader),
        split: shard.split.as_ref().map(shard_split).transpose()?,
        active_move: shard.r#move.as_ref().map(replica_move).transpose()?,
        replicas: shard.replicas.iter().map(|replica| Replica { id: replica.id, node: replica.node }).collect(),
    })
}

fn health_problem(problem: &v1::HealthProblem) -> Result<HealthProblem> {
    let kind: HealthProblemKind = parse_variant(&problem.kind)?;
    let advice = kind.advice(!problem.shard.is_empty());
    Ok(HealthProblem {
        kind,
        fix: advice.fix.to_owned(),
        title: Some(advice.title.to_owned()),
        severity: Some(kind.severity()),
        alert: Some(kind.alert().to_owned()),
        collection: non_empty(&problem.collection),
        shard: non_empty(&problem.shard),
        member: non_zero(problem.member),
        message: problem.message.clone(),
    })
}
