//! Converts the status of the cluster and its models into the JSON types of `docent-api`.

use super::{ClusterStatus, ModelListing};
use docent_api::cluster::{Cluster, HealthProblem, Member, Shard};
use docent_api::models::{Model, ModelChoices};
use docent_types::health;
use docent_types::metadata::{ClusterMember, ShardPlacement};

impl From<ClusterStatus> for Cluster {
    fn from(status: ClusterStatus) -> Cluster {
        let metadata = &status.cluster_metadata;
        Cluster {
            cluster_id: metadata.cluster.as_ref().map(|cluster| cluster.id.to_string()),
            node: status.node_id.0,
            is_ready: status.is_ready,
            live_version: status.collection.live.map_or(0, |live| live.version),
            model_updates: Some(status.model_updates.name().to_owned()),
            model_updates_reason: status.model_updates_reason.clone(),
            event_migration_percent: status.event_migration_percent,
            replication: metadata.cluster.as_ref().map_or(0, |cluster| cluster.replication),
            metadata_index: metadata.index,
            format: metadata.format().into(),
            purge: status.purge.clone(),
            backups: status.backups.clone(),
            coordinators: metadata.coordinators.values().map(|member| to_member(member, &status)).collect(),
            nodes: metadata.nodes.values().map(|member| to_member(member, &status)).collect(),
            shards: status.shards.iter().map(|shard| to_shard(shard, &status)).collect(),
            problems: status.problems.iter().map(|problem| to_problem(problem, &status)).collect(),
        }
    }
}

fn to_shard(shard: &ShardPlacement, status: &ClusterStatus) -> Shard {
    Shard {
        collection: status.collection_label(shard.id.collection),
        ..Shard::new(shard, status.leaders.get(&shard.id).copied(), status.splits.get(&shard.id).copied())
    }
}

fn to_problem(problem: &health::HealthProblem, status: &ClusterStatus) -> HealthProblem {
    HealthProblem {
        collection: problem.collection.and_then(|id| status.collection_label(id)),
        ..problem.clone().into()
    }
}

fn to_member(member: &ClusterMember, status: &ClusterStatus) -> Member {
    Member {
        build: status.cluster_metadata.member_build(member.id).map(Into::into),
        seconds_since_last_seen: status.seconds_since_last_seen.get(&member.id).copied(),
        replica_count: status.replica_counts.get(&member.id).copied(),
        ..member.into()
    }
}

impl From<ModelListing> for Model {
    fn from(listing: ModelListing) -> Model {
        Model {
            held_back: listing.held_back_reason,
            comparison: listing.live_comparison,
            choices: ModelChoices::new(listing.model.choices(), listing.goal_event_types),
            is_rollback_target: listing.is_rollback_target,
            ..listing.model.into()
        }
    }
}
