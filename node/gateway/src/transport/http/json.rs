//! Answers of the gateway as JSON.

use crate::admin::cluster::{ClusterStatus, ModelListing};
use crate::admin::schema;
use crate::admin::training::JobStatus;
use crate::data::events::{self, IngestResponse};
use docent_api::cluster::{Cluster, Shard};
use docent_api::events::{EventResult, EventWarning, IngestEventsResponse, IngestOutcome};
use docent_api::jobs::Job;
use docent_api::models::Model;
use docent_api::schema::{SchemaChange, SchemaEffect};
use docent_proto::convert::format_log_position;
use docent_types::codec;

impl From<&events::IngestOutcome> for IngestOutcome {
    fn from(outcome: &events::IngestOutcome) -> IngestOutcome {
        match outcome {
            events::IngestOutcome::Accepted => IngestOutcome::Accepted,
            events::IngestOutcome::Duplicate => IngestOutcome::Duplicate,
            events::IngestOutcome::NotCollected => IngestOutcome::NotCollected,
            events::IngestOutcome::Erased => IngestOutcome::Erased,
            events::IngestOutcome::Rejected(_) => IngestOutcome::Rejected,
            events::IngestOutcome::Unknown(_) => IngestOutcome::Unknown,
        }
    }
}

impl From<IngestResponse> for IngestEventsResponse {
    fn from(IngestResponse { results, warnings }: IngestResponse) -> IngestEventsResponse {
        let result = |result: events::EventResult| EventResult {
            outcome: (&result.outcome).into(),
            log_position: result.log_position.map(format_log_position),
            error: result.outcome.error().cloned().map(Into::into),
        };
        let warning = |warning: crate::data::warnings::EventWarning| EventWarning {
            event_type: warning.event_type,
            events: warning.event_count,
            message: warning.message,
        };
        IngestEventsResponse {
            results: results.into_iter().map(result).collect(),
            warnings: warnings.into_iter().map(warning).collect(),
        }
    }
}

impl From<schema::SchemaChangeResult> for SchemaChange {
    fn from(schema::SchemaChangeResult { revision, changes, effect }: schema::SchemaChangeResult) -> SchemaChange {
        let dry_run = effect.is_some();
        let effect = effect.map(|schema::SchemaChangeEffect { events, users, is_complete }| SchemaEffect {
            events,
            users,
            is_complete,
        });
        SchemaChange { revision, changes, dry_run, effect }
    }
}

impl From<ClusterStatus> for Cluster {
    fn from(status: ClusterStatus) -> Cluster {
        let catalog = &status.cluster_metadata;
        let shards = catalog.shards.values();
        Cluster {
            cluster_id: catalog.cluster.as_ref().map(|cluster| cluster.id.to_string()),
            node: status.node_id.0,
            is_ready: status.is_ready,
            live_version: catalog.live.map_or(0, |live| live.version),
            replication: catalog.cluster.as_ref().map_or(0, |cluster| cluster.replication),
            metadata_index: catalog.index,
            format: codec::FORMAT_VERSION.into(),
            coordinators: catalog.coordinators.values().map(Into::into).collect(),
            nodes: catalog.nodes.values().map(Into::into).collect(),
            shards: shards.map(|shard| Shard::new(shard, status.leaders.get(&shard.id).copied())).collect(),
            problems: status.problems.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<ModelListing> for Model {
    fn from(
        ModelListing { model, held_back_reason: held_back, live_comparison: compared, split_percent }: ModelListing,
    ) -> Model {
        Model { held_back, comparison: compared, split_percent, ..model.into() }
    }
}

impl From<JobStatus> for Job {
    fn from(JobStatus { job, progress_history: course, waiting_reason: waiting }: JobStatus) -> Job {
        Job { progress_history: course.into_iter().map(Into::into).collect(), waiting_reason: waiting, ..job.into() }
    }
}
