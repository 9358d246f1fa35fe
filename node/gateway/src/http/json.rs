//! Answers of the gateway as JSON.

use crate::admin::{ClusterStatus, Listed};
use crate::events::{self, Ingested};
use crate::schema;
use crate::training::JobStatus;
use docent_api::cluster::{Cluster, Shard};
use docent_api::events::{EventResult, EventResults, Outcome, Warning};
use docent_api::jobs::Job;
use docent_api::models::Model;
use docent_api::schema::{SchemaChange, SchemaEffect};
use docent_proto::convert::position_text;
use docent_types::codec;

impl From<&events::Outcome> for Outcome {
    fn from(outcome: &events::Outcome) -> Outcome {
        match outcome {
            events::Outcome::Accepted => Outcome::Accepted,
            events::Outcome::Duplicate => Outcome::Duplicate,
            events::Outcome::NotCollected => Outcome::NotCollected,
            events::Outcome::Erased => Outcome::Erased,
            events::Outcome::Rejected(_) => Outcome::Rejected,
            events::Outcome::Unknown(_) => Outcome::Unknown,
        }
    }
}

impl From<Ingested> for EventResults {
    fn from(Ingested { results, warnings }: Ingested) -> EventResults {
        let result = |result: events::EventResult| EventResult {
            outcome: (&result.outcome).into(),
            position: result.position.map(position_text),
            error: result.outcome.error().cloned().map(Into::into),
        };
        let warning = |warning: crate::warnings::Warning| Warning {
            event_type: warning.event_type,
            events: warning.events,
            message: warning.message,
        };
        EventResults {
            results: results.into_iter().map(result).collect(),
            warnings: warnings.into_iter().map(warning).collect(),
        }
    }
}

impl From<schema::SchemaChange> for SchemaChange {
    fn from(schema::SchemaChange { revision, changes, effect }: schema::SchemaChange) -> SchemaChange {
        let dry_run = effect.is_some();
        let effect =
            effect.map(|schema::Effect { events, users, is_complete }| SchemaEffect { events, users, is_complete });
        SchemaChange { revision, changes, dry_run, effect }
    }
}

impl From<ClusterStatus> for Cluster {
    fn from(status: ClusterStatus) -> Cluster {
        let catalog = &status.catalog;
        let shards = catalog.shards.values();
        Cluster {
            cluster_id: catalog.cluster.as_ref().map(|cluster| cluster.id.to_string()),
            node: status.node.0,
            is_ready: status.is_ready,
            live_version: catalog.live.map_or(0, |live| live.version),
            replication: catalog.cluster.as_ref().map_or(0, |cluster| cluster.replication),
            catalog_index: catalog.index,
            format: codec::VERSION.into(),
            coordinators: catalog.coordinators.values().map(Into::into).collect(),
            nodes: catalog.nodes.values().map(Into::into).collect(),
            shards: shards.map(|shard| Shard::new(shard, status.leaders.get(&shard.id).copied())).collect(),
            problems: status.problems.into_iter().map(Into::into).collect(),
        }
    }
}

impl From<Listed> for Model {
    fn from(Listed { model, held_back, compared, split_percent }: Listed) -> Model {
        Model { held_back, compared, split_percent, ..model.into() }
    }
}

impl From<JobStatus> for Job {
    fn from(JobStatus { job, course, waiting }: JobStatus) -> Job {
        Job { course: course.into_iter().map(Into::into).collect(), waiting, ..job.into() }
    }
}
