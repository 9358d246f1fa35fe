//! Converts the gateway's results into the JSON types of `docent-api`.

use crate::admin::cluster::{ClusterStatus, ModelListing};
use crate::admin::schema;
use crate::admin::training::JobStatus;
use crate::data::events::{self, IngestResponse};
use crate::data::warnings;
use docent_api::cluster::{Cluster, Member, Shard};
use docent_api::events::{EventResult, EventWarning, IngestEventsResponse, IngestOutcome};
use docent_api::jobs::Job;
use docent_api::models::Model;
use docent_api::schema::{SchemaChange, SchemaEffect};
use docent_proto::convert::format_log_position;
use docent_types::metadata::ClusterMember;

impl From<&events::IngestOutcome> for IngestOutcome {
    fn from(outcome: &events::IngestOutcome) -> IngestOutcome {
        match outcome {
            events::IngestOutcome::Accepted => IngestOutcome::Accepted,
            events::IngestOutcome::Duplicate => IngestOutcome::Duplicate,
            events::IngestOutcome::NotCollected => IngestOutcome::NotCollected,
            events::IngestOutcome::Erased => IngestOutcome::Erased,
            events::IngestOutcome::Expired => IngestOutcome::Expired,
            events::IngestOutcome::Rejected(_) => IngestOutcome::Rejected,
            events::IngestOutcome::Unknown(_) => IngestOutcome::Unknown,
        }
    }
}

impl From<events::EventResult> for EventResult {
    fn from(result: events::EventResult) -> EventResult {
        EventResult {
            outcome: (&result.outcome).into(),
            log_position: result.log_position.map(format_log_position),
            error: result.outcome.error().cloned().map(Into::into),
        }
    }
}

impl From<warnings::EventWarning> for EventWarning {
    fn from(warning: warnings::EventWarning) -> EventWarning {
        EventWarning { event_type: warning.event_type, events: warning.event_count, message: warning.message }
    }
}

impl From<IngestResponse> for IngestEventsResponse {
    fn from(response: IngestResponse) -> IngestEventsResponse {
        IngestEventsResponse {
            results: response.results.into_iter().map(Into::into).collect(),
            warnings: response.warnings.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<schema::SchemaChangeResult> for SchemaChange {
    fn from(result: schema::SchemaChangeResult) -> SchemaChange {
        let effect = result.effect.map(|effect| SchemaEffect {
            events: effect.events,
            users: effect.users,
            expiring_events: effect.expiring_events,
            is_complete: effect.is_complete,
        });
        // Only a dry run measures the effect.
        SchemaChange { revision: result.revision, changes: result.changes, dry_run: effect.is_some(), effect }
    }
}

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

impl From<JobStatus> for Job {
    fn from(JobStatus { job, progress_history, waiting_reason }: JobStatus) -> Job {
        Job { progress_history: progress_history.into_iter().map(Into::into).collect(), waiting_reason, ..job.into() }
    }
}
