//! The gRPC methods for replica verification, snapshots, backup and restore.

use super::{GrpcResult, GrpcStream, to_grpc_response};
use crate::admin::backup::{ShardRestoreStep, ShardStatePage, placement_key_fingerprint};
use crate::admin::verify::ShardVerification;
use crate::data::export::ExportReadPoint;
use crate::data::snapshot::UserSnapshot;
use crate::gateway::Gateway;
use docent_api::operations::Operation;
use docent_proto::convert::error::to_status;
use docent_proto::convert::{metadata, parse_shard_id};
use docent_proto::internal::shard::{RestoreStatus, StateDigest};
use docent_proto::v1;
use docent_types::command::{BackupId, RestoreChunk, RestoreEnd};
use docent_types::metadata::{ClusterMetadata, ReplicaPlacement};
use docent_types::{Error, Result, ShardId};
use futures::{StreamExt, TryStreamExt};
use tonic::Status;

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) async fn verify_shards(
    gateway: &Gateway,
    request: v1::VerifyShardsRequest,
) -> GrpcResult<GrpcStream<v1::ShardVerification>> {
    let shards =
        request.shards.iter().map(|shard| parse_shard_id(shard)).collect::<Result<Vec<_>>>().map_err(to_status)?;
    let verifications = gateway.verify_shards(shards, request.deadline_ms).await;
    to_grpc_response(verifications, |verifications| {
        verifications.map(|(shard, outcome)| Ok(encode_verification(shard, outcome))).boxed()
    })
}

fn encode_verification(shard: ShardId, outcome: Result<ShardVerification>) -> v1::ShardVerification {
    match outcome {
        Err(error) => v1::ShardVerification {
            shard: shard.to_string(),
            error: Some(error.into()),
            ..v1::ShardVerification::default()
        },
        Ok(verification) => {
            let divergent = verification.divergence().map(|divergence| divergence.replicas).unwrap_or_default();
            let is_consistent = verification.is_consistent();
            let replicas = verification
                .replicas
                .into_iter()
                .map(|(replica, digest)| encode_replica_digest(replica, digest, divergent.contains(&replica)))
                .collect();
            v1::ShardVerification {
                shard: shard.to_string(),
                index: verification.log_index,
                replicas,
                is_consistent,
                error: None,
            }
        }
    }
}

fn encode_replica_digest(
    replica: ReplicaPlacement,
    digest: Result<StateDigest>,
    is_divergent: bool,
) -> v1::ReplicaDigest {
    let base =
        v1::ReplicaDigest { node: replica.node.0, replica: replica.id.0, is_divergent, ..v1::ReplicaDigest::default() };
    match digest {
        Err(error) => v1::ReplicaDigest { error: Some(error.into()), ..base },
        Ok(digest) => v1::ReplicaDigest {
            records: digest.records,
            content: to_hex(&digest.content),
            state: to_hex(&digest.state),
            ..base
        },
    }
}

pub(super) async fn describe_placement(
    gateway: &Gateway,
    request: v1::DescribePlacementRequest,
) -> GrpcResult<v1::Placement> {
    if request.with_key {
        gateway.principal.authorize(Operation::GetPlacementKey).map_err(to_status)?;
    }
    to_grpc_response(gateway.describe_placement().await, |cluster_metadata| {
        encode_placement(&cluster_metadata, request.with_key)
    })
}

fn encode_placement(cluster_metadata: &ClusterMetadata, with_key: bool) -> v1::Placement {
    let key = cluster_metadata.cluster.as_ref().map(|cluster| cluster.placement_key);
    v1::Placement {
        cluster_id: cluster_metadata.cluster.as_ref().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        placement_key: key.filter(|_| with_key).map(|key| to_hex(&key)).unwrap_or_default(),
        placement_key_fingerprint: key.map(|key| to_hex(&placement_key_fingerprint(&key))).unwrap_or_default(),
        shards: cluster_metadata.shards.values().map(|shard| metadata::shard_to_proto(shard, None, None)).collect(),
        data_key_fingerprint: cluster_metadata.data_key_fingerprint.map(|key| key.to_string()).unwrap_or_default(),
        live_model: cluster_metadata.live_model().map(Into::into),
    }
}

pub(super) async fn create_snapshot(gateway: &Gateway) -> GrpcResult<v1::Snapshot> {
    to_grpc_response(gateway.create_snapshot().await, |snapshot| {
        let versions = snapshot.merge_versions.into_iter().map(|(shard, version)| (shard.to_string(), version));
        v1::Snapshot {
            id: snapshot.id,
            merge_versions: versions.collect(),
            data_key_fingerprint: gateway.data_key().fingerprint().to_string(),
            is_pseudonymous: gateway.is_pseudonymous(),
        }
    })
}

/// Decodes the state that an export reads: the snapshot that the request names, or else a new one.
pub(super) fn decode_read_point(snapshot: Option<v1::Snapshot>) -> Result<ExportReadPoint, Status> {
    Ok(decode_user_snapshot(snapshot)?.map_or(ExportReadPoint::OwnSnapshot, ExportReadPoint::Snapshot))
}

/// Decodes the snapshot that a request names, if any.
fn decode_user_snapshot(snapshot: Option<v1::Snapshot>) -> Result<Option<UserSnapshot>, Status> {
    let Some(snapshot) = snapshot else { return Ok(None) };
    let mut merge_versions = std::collections::BTreeMap::new();
    for (shard, version) in snapshot.merge_versions {
        let shard = parse_shard_id(&shard).map_err(|error| to_status(error.with_field_prefix("snapshot")))?;
        merge_versions.insert(shard, version);
    }
    Ok(Some(UserSnapshot { id: snapshot.id, merge_versions }))
}

pub(super) async fn backup_shard(
    gateway: &Gateway,
    request: v1::BackupShardRequest,
) -> GrpcResult<GrpcStream<v1::BackupPage>> {
    let shard = parse_shard_id(&request.shard).map_err(to_status)?;
    let snapshot = decode_user_snapshot(request.snapshot)?;
    to_grpc_response(gateway.backup_shard(shard, snapshot).await, |pages| {
        pages.map_ok(encode_backup_page).map_err(to_status).boxed()
    })
}

fn encode_backup_page(page: ShardStatePage) -> v1::BackupPage {
    match page {
        ShardStatePage::Records(records) => v1::BackupPage { records: records.into(), end: None },
        ShardStatePage::End(end) => {
            let end = v1::BackupEnd {
                log_index: end.log_index,
                max_sequence: end.max_sequence,
                records: end.digest.records,
                content: end.digest.content.to_vec().into(),
            };
            v1::BackupPage { end: Some(end), ..v1::BackupPage::default() }
        }
    }
}

pub(super) async fn get_restore_status(
    gateway: &Gateway,
    request: v1::GetRestoreStatusRequest,
) -> GrpcResult<v1::RestoreStatus> {
    let shard = parse_shard_id(&request.shard).map_err(to_status)?;
    to_grpc_response(gateway.restore_status(shard).await, encode_restore_status)
}

pub(super) async fn restore_shard(
    gateway: &Gateway,
    request: v1::RestoreShardRequest,
) -> GrpcResult<v1::RestoreStatus> {
    let shard = parse_shard_id(&request.shard).map_err(to_status)?;
    let step = decode_restore_step(request)?;
    to_grpc_response(gateway.restore_shard(shard, step).await, encode_restore_status)
}

fn decode_fixed_bytes<const N: usize>(field: &str, bytes: &[u8]) -> Result<[u8; N], Status> {
    bytes.try_into().map_err(|_| to_status(Error::invalid(field, format!("{field} must have {N} bytes"))))
}

fn decode_restore_step(request: v1::RestoreShardRequest) -> Result<ShardRestoreStep, Status> {
    let backup: BackupId = decode_fixed_bytes("backup", &request.backup)?;
    let Some(end) = request.end else {
        let chunk = RestoreChunk { backup, chunk_number: request.seq, records: request.records.into() };
        return Ok(ShardRestoreStep::Chunk(chunk));
    };
    Ok(ShardRestoreStep::End(RestoreEnd {
        backup,
        chunk_count: request.seq,
        max_sequence: end.max_sequence,
        record_count: end.records,
        content_digest: decode_fixed_bytes("end.content", &end.content)?,
    }))
}

fn encode_restore_status(status: RestoreStatus) -> v1::RestoreStatus {
    let (name, backup, next_seq) = match status {
        RestoreStatus::Empty => ("empty", None, 0),
        RestoreStatus::Restoring(backup, next_seq) => ("restoring", Some(backup), next_seq),
        RestoreStatus::Restored(backup) => ("restored", Some(backup), 0),
        RestoreStatus::Live => ("live", None, 0),
    };
    let backup = backup.map(|backup| backup.to_vec()).unwrap_or_default();
    v1::RestoreStatus { state: name.to_owned(), backup: backup.into(), next_seq }
}
