//! Converts the status of the cluster and its models into the JSON types of `docent-api`.

use super::{ClusterStatus, ModelListing};
use docent_api::cluster::{Cluster, Member, Shard};
use docent_api::models::Model;
use docent_types::metadata::ClusterMember;

impl From<ClusterStatus> for Cluster {
    fn from(status: ClusterStatus) -> Cluster {
        let metadata = &status.cluster_metadata;
        let shards = metadata.collection.shards.values();
        Cluster {
            cluster_id: metadata.cluster.as_ref().map(|cluster| cluster.id.to_string()),
            node: status.node_id.0,
            is_ready: status.is_ready,
            live_version: metadata.collection.live.map_or(0, |live| live.version),
            replication: metadata.cluster.as_ref().map_or(0, |cluster| cluster.replication),
            metadata_index: metadata.index,
            format: metadata.format().into(),
            purge: docent_api::purges::PurgeStatus::from_metadata(metadata),
            backups: docent_api::backups::BackupStatus::from_metadata(metadata),
            coordinators: metadata.coordinators.values().map(|member| to_member(member, &status)).collect(),
            nodes: metadata.nodes.values().map(|member| to_member(member, &status)).collect(),
            shards: shards
                .map(|shard| {
                    Shard::new(shard, status.leaders.get(&shard.id).copied(), status.splits.get(&shard.id).copied())
                })
                .collect(),
            problems: status.problems.into_iter().map(Into::into).collect(),
        }
    }
}

fn to_member(member: &ClusterMember, status: &ClusterStatus) -> Member {
    Member {
        build: status.cluster_metadata.member_build(member.id).map(Into::into),
        seconds_since_last_seen: status.seconds_since_last_seen.get(&member.id).copied(),
        ..member.into()
    }
}

impl From<ModelListing> for Model {
    fn from(listing: ModelListing) -> Model {
        Model { held_back: listing.held_back_reason, comparison: listing.live_comparison, ..listing.model.into() }
    }
}
