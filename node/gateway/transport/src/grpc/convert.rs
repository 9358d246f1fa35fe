//! Conversions between the gateway's own types and the messages of `docent.v1`.
//!
//! Conversions of the types in `docent-types` are in [`docent_proto::convert`].

use super::purges::encode_purge_status;
use super::serving_state::encode_backup_status;
use docent_api::Timestamp;
use docent_api::data_quality::{DataQualityReport, DataQualityWarning, DataSampleSize, ExposureDay};
use docent_api::events::ListImpressions;
use docent_api::imports::{UndoCounts, UndoImportProgress};
use docent_api::models::ActivateModelResponse;
use docent_gateway::data::events::{EventResult, IngestResponse};
use docent_gateway::data::warnings::EventWarning;
use docent_handlers::cluster::recovery::ReplicaLogStatus;
use docent_handlers::cluster::{ClusterStatus, ModelListing};
use docent_handlers::exports::VectorPage;
use docent_handlers::schema_writer::SchemaChangeResult;
use docent_proto::convert::error::to_status;
use docent_proto::convert::{absent_if_empty, format_log_position, metadata};
use docent_proto::v1;
use docent_recommend::export::RecommendationPage;
use docent_types::health::HealthProblem;
use docent_types::listing::PageRequest;
use docent_types::metadata::{ClusterMember, ShardPlacement};
use docent_types::{Error, ItemId, LogPosition, UserId};
use std::collections::BTreeMap;
use tonic::Status;

pub(super) fn parse_user_id(text: String) -> Result<UserId, Status> {
    UserId::new(text).map_err(to_status)
}

pub(super) fn parse_item_id(text: String) -> Result<ItemId, Status> {
    ItemId::new(text).map_err(to_status)
}

/// Converts every element of the list `field`. An error names the index of the offending element.
pub(super) fn decode_list<T, U: TryFrom<T, Error = Error>>(field: &str, values: Vec<T>) -> Result<Vec<U>, Status> {
    let mut decoded = Vec::with_capacity(values.len());
    for (index, value) in values.into_iter().enumerate() {
        decoded.push(
            U::try_from(value).map_err(|error| to_status(error.with_field_prefix(&format!("{field}[{index}]"))))?,
        );
    }
    Ok(decoded)
}

/// Converts every element of a list whose conversion cannot fail.
pub(super) fn encode_list<T: Into<U>, U>(values: Vec<T>) -> Vec<U> {
    values.into_iter().map(Into::into).collect()
}

fn encode_event_results(results: Vec<EventResult>) -> Vec<v1::EventResult> {
    // The events of one proposal share their position, so a batch has only a few to format.
    let mut position_texts: BTreeMap<LogPosition, String> = BTreeMap::new();
    let mut encoded = Vec::with_capacity(results.len());
    for EventResult { outcome, log_position } in results {
        let log_position = match log_position {
            Some(position) => position_texts.entry(position).or_insert_with(|| format_log_position(position)).clone(),
            None => String::new(),
        };
        let error = outcome.error().cloned().map(Into::into);
        encoded.push(v1::EventResult { outcome: outcome.name().to_owned(), log_position, error });
    }
    encoded
}

pub(super) fn decode_impressions(list: v1::ListImpressions) -> ListImpressions {
    ListImpressions {
        user_id: list.user_id,
        recommendation_id: list.recommendation_id,
        item_ids: list.item_ids,
        positions: list.positions,
        session_id: absent_if_empty(list.session_id),
        timestamp: list.timestamp_ms.map(Timestamp),
    }
}

pub(super) fn encode_warning(warning: EventWarning) -> v1::EventWarning {
    v1::EventWarning { r#type: warning.event_type, events: warning.event_count, message: warning.message }
}

pub(super) fn encode_ingest_response(response: IngestResponse) -> v1::IngestEventsResponse {
    let warnings = response.warnings.into_iter().map(encode_warning);
    v1::IngestEventsResponse { results: encode_event_results(response.results), warnings: warnings.collect() }
}

pub(super) fn encode_undo_progress(progress: UndoImportProgress) -> v1::UndoImportProgress {
    let UndoCounts {
        deleted_events,
        restored_events,
        restored_orders,
        kept_events,
        deleted_items,
        reverted_items,
        changed_items,
        expired_items,
    } = progress.counts;
    v1::UndoImportProgress {
        next_cursor: progress.next_cursor.unwrap_or_default(),
        counts: Some(v1::UndoCounts {
            deleted_events,
            restored_events,
            restored_orders,
            kept_events,
            deleted_items,
            reverted_items,
            changed_items,
            expired_items,
        }),
        notes: progress.notes,
    }
}

pub(super) fn encode_replica_log_status(replica: ReplicaLogStatus) -> v1::ReplicaLogStatus {
    let base = v1::ReplicaLogStatus {
        shard: replica.shard.to_string(),
        node: replica.node.0,
        has_lost_quorum: replica.has_lost_quorum,
        ..Default::default()
    };
    match replica.log {
        Ok(log) => v1::ReplicaLogStatus {
            replica: log.replica.0,
            term: log.term,
            last_index: log.last_index,
            last_term: log.last_term,
            commit_index: log.commit_index,
            ..base
        },
        Err(error) => v1::ReplicaLogStatus { error: error.message, ..base },
    }
}

pub(super) fn encode_cluster_status(status: &ClusterStatus) -> v1::Cluster {
    let cluster_metadata = &status.cluster_metadata;
    v1::Cluster {
        cluster_id: cluster_metadata.cluster.as_ref().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        coordinators: cluster_metadata.coordinators.values().map(|member| encode_member(member, status)).collect(),
        nodes: cluster_metadata.nodes.values().map(|member| encode_member(member, status)).collect(),
        shards: status.shards.iter().map(|shard| encode_shard(shard, status)).collect(),
        metadata_index: cluster_metadata.index,
        node: status.node_id.0,
        is_ready: status.is_ready,
        live_version: status.collection.live.map_or(0, |live| live.version),
        model_updates: status.model_updates.name().to_owned(),
        model_updates_reason: status.model_updates_reason.clone().unwrap_or_default(),
        event_migration_percent: status.event_migration_percent,
        replication: cluster_metadata.cluster.as_ref().map_or(0, |cluster| cluster.replication.into()),
        format: cluster_metadata.format().into(),
        purge: status.purge.clone().map(encode_purge_status),
        backups: status.backups.clone().map(encode_backup_status),
        problems: status.problems.iter().map(|problem| encode_health_problem(problem, status)).collect(),
    }
}

fn encode_shard(shard: &ShardPlacement, status: &ClusterStatus) -> v1::Shard {
    v1::Shard {
        collection: status.collection_label(shard.id.collection).unwrap_or_default(),
        ..metadata::shard_to_proto(shard, status.leaders.get(&shard.id).copied(), status.splits.get(&shard.id).copied())
    }
}

fn encode_member(member: &ClusterMember, status: &ClusterStatus) -> v1::Member {
    v1::Member {
        build: status.cluster_metadata.member_build(member.id).map(Into::into),
        seconds_since_last_seen: status.seconds_since_last_seen.get(&member.id).copied(),
        replica_count: status.replica_counts.get(&member.id).copied(),
        ..member.into()
    }
}

/// Decodes the fields of a request for a page, in which 0 and the empty text mean that a field is not set.
pub(super) fn decode_page_request(limit: u32, cursor: String) -> PageRequest {
    PageRequest { limit: (limit != 0).then_some(limit), cursor: absent_if_empty(cursor) }
}

fn encode_health_problem(problem: &HealthProblem, status: &ClusterStatus) -> v1::HealthProblem {
    v1::HealthProblem {
        kind: problem.kind.name().to_owned(),
        shard: problem.shard.map(|shard| shard.to_string()).unwrap_or_default(),
        member: problem.member.map_or(0, |member| member.0),
        message: problem.message.clone(),
        collection: problem.collection.and_then(|id| status.collection_label(id)).unwrap_or_default(),
    }
}

pub(super) fn encode_model(listing: ModelListing) -> v1::Model {
    v1::Model {
        held_back: listing.held_back_reason.unwrap_or_default(),
        comparison: listing.live_comparison.unwrap_or_default(),
        is_rollback_target: listing.is_rollback_target,
        goal_event_types: listing.goal_event_types,
        ..(&listing.model).into()
    }
}

pub(super) fn encode_activation(live: ActivateModelResponse) -> v1::ActivateModelResponse {
    v1::ActivateModelResponse { version: live.version, epoch: live.epoch, pause_reason: live.pause_reason }
}

pub(super) fn encode_schema_change(result: SchemaChangeResult) -> v1::SchemaChange {
    let effect = result.effect.map(|effect| v1::SchemaEffect {
        events: effect.events,
        users: effect.users,
        expiring_events: effect.expiring_events,
        is_complete: effect.is_complete,
    });
    v1::SchemaChange { revision: result.revision, changes: result.changes, effect }
}

pub(super) fn encode_vector_page(page: VectorPage) -> v1::VectorPage {
    v1::VectorPage {
        version: page.version,
        dim: page.vectors.first().map_or(0, |(_, row)| row.len() as u32),
        vectors: page.vectors.into_iter().map(|(id, row)| v1::Vector { id, values: encode_row(&row) }).collect(),
    }
}

/// Encodes a vector as consecutive little-endian `f32` values.
fn encode_row(row: &[f32]) -> bytes::Bytes {
    row.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<u8>>().into()
}

pub(super) fn encode_recommendation_page(page: RecommendationPage) -> v1::RecommendationPage {
    let users = page.users.into_iter().map(|list| v1::UserRecommendations {
        user_id: list.user_id.into(),
        item_ids: encode_list(list.item_ids),
        titles: list.titles,
        recommendation_id: list.recommendation_id.unwrap_or_default(),
    });
    v1::RecommendationPage { version: page.version, users: users.collect(), warnings: page.warnings }
}

pub(super) fn encode_data_quality_report(report: DataQualityReport) -> v1::DataQualityReport {
    let DataSampleSize { users, events, items, has_all_events, has_all_items } = report.sample;
    v1::DataQualityReport {
        measured_at_ms: report.measured_at_ms,
        sample: Some(v1::DataSampleSize { users, events, items, has_all_events, has_all_items }),
        warnings: report.warnings.into_iter().map(encode_data_quality_warning).collect(),
        advice: report.advice.into_iter().map(encode_data_quality_warning).collect(),
        exposure_days: report.exposure_days.iter().map(encode_exposure_day).collect(),
    }
}

fn encode_data_quality_warning(warning: DataQualityWarning) -> v1::DataQualityWarning {
    v1::DataQualityWarning { kind: warning.kind, message: warning.message, fix: warning.fix }
}

fn encode_exposure_day(day: &ExposureDay) -> v1::ExposureDay {
    v1::ExposureDay {
        start_ms: day.start_ms,
        showings: day.showings,
        clicks: day.clicks,
        click_rate: day.click_rate,
        shown_items: day.shown_items,
        catalog_items: day.catalog_items,
        catalog_coverage: day.catalog_coverage,
        concentration: day.concentration,
        core_items: day.core_items,
        new_item_share: day.new_item_share,
        is_narrow: day.is_narrow,
    }
}
