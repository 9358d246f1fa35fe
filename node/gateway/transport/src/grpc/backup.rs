//! The gRPC methods for replica verification, snapshots, backup and restore.

use super::to_grpc_response;
use crate::groups::HandlerGroups;
use docent_api::operations::Operation;
use docent_gateway::Gateway;
use docent_gateway::data::erasure_list::placement_key_fingerprint;
use docent_gateway::data::export::ExportReadPoint;
use docent_gateway::data::snapshot::UserSnapshot;
use docent_gateway::data::verify::ShardVerification;
use docent_handlers::backups::{ShardRestoreStep, ShardStatePage};
use docent_proto::convert::error::to_status;
use docent_proto::convert::{metadata, parse_shard_id};
use docent_proto::internal::shard::{RestoreStatus, StateDigest};
use docent_proto::server::{GrpcResult, GrpcStream};
use docent_proto::v1;
use docent_security::backup_key::PageContext;
use docent_security::erasure_list::ErasureListPart;
use docent_types::backup::{ClusterLineage, RestoreId};
use docent_types::collection::{CollectionState, FinalErasureList};
use docent_types::command::RestoreEnd;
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
    let verifications = gateway.cluster().verify_shards(shards, request.deadline_ms).await;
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
            let unverified = verification.unverified_serving_replicas.into_iter();
            let replicas = verification
                .replicas
                .into_iter()
                .chain(unverified.map(|(replica, error)| (replica, Err(error))))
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
        gateway.principal().authorize(Operation::GetPlacementKey).map_err(to_status)?;
    }
    let cluster_metadata = gateway.backups().describe_placement().await.map_err(to_status)?;
    let collection = cluster_metadata.collections.require(gateway.collection_id()).map_err(to_status)?;
    let is_collection_key = gateway.principal().own_collection().is_some();
    let mut placement = encode_placement(&cluster_metadata, collection, is_collection_key);
    if request.with_key
        && let Some(cluster) = &cluster_metadata.cluster
    {
        let sealed = gateway.backup_key().seal(PageContext::PlacementKey, &cluster.placement_key);
        placement.sealed_placement_key = sealed.map_err(to_status)?.into();
    }
    Ok(placement)
}

fn encode_placement(
    cluster_metadata: &ClusterMetadata,
    collection: &CollectionState,
    is_collection_key: bool,
) -> v1::Placement {
    let others = cluster_metadata.collections.iter().filter(|other| !is_collection_key && other.id != collection.id);
    let (dropped, others): (Vec<_>, Vec<_>) = others.partition(|other| other.dropped.is_some());
    let cluster = cluster_metadata.cluster.as_ref();
    v1::Placement {
        cluster_id: cluster.map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        lineage: cluster.map(|cluster| collection.lineage(cluster.id).into()).unwrap_or_default(),
        sealed_placement_key: Default::default(),
        placement_key_fingerprint: cluster
            .map(|cluster| placement_key_fingerprint(&cluster.placement_key))
            .unwrap_or_default(),
        shards: collection.shards.values().map(|shard| metadata::shard_to_proto(shard, None, None)).collect(),
        data_key_fingerprint: cluster_metadata.data_key_fingerprint.map(|key| key.to_string()).unwrap_or_default(),
        live_model: collection.live_model().map(Into::into),
        is_restoring: collection.restore.is_restoring,
        collection: collection.name.to_string(),
        pseudonym_scope: collection.pseudonym_scope.to_string(),
        limits: Some(collection.limits.into()),
        format: cluster_metadata.format().into(),
        other_collections: others.iter().map(|other| other.name.to_string()).collect(),
        dropped_collections: dropped.iter().map(|other| other.name.to_string()).collect(),
        related_collections: if is_collection_key {
            Vec::new()
        } else {
            related_collections(cluster_metadata, collection)
        },
        is_collection_key,
        connectors: Some(v1::ConnectorNames { names: collection.connectors.keys().cloned().collect() }),
    }
}

fn related_collections(metadata: &ClusterMetadata, collection: &CollectionState) -> Vec<v1::RelatedCollection> {
    let Some(cluster) = &metadata.cluster else { return Vec::new() };
    let scope = &collection.pseudonym_scope;
    let mut related = Vec::new();
    for other in
        metadata.collections.iter().filter(|other| other.pseudonym_scope == *scope && other.id != collection.id)
    {
        let lineage = other.lineage(cluster.id).into();
        related.push(v1::RelatedCollection { name: other.name.to_string(), lineage, ..Default::default() });
    }
    for deleted in metadata.purges.deleted_collections.iter().filter(|deleted| deleted.pseudonym_scope == *scope) {
        let entries_digest = match deleted.erasure_list {
            FinalErasureList::Empty => continue,
            FinalErasureList::Digest(digest) => Some(digest),
            FinalErasureList::Unknown => None,
        };
        let lineage = deleted.lineage.clone().into();
        related.push(v1::RelatedCollection {
            name: deleted.name.to_string(),
            lineage,
            is_deleted: true,
            entries_digest,
        });
    }
    related
}

pub(super) async fn create_snapshot(gateway: &Gateway) -> GrpcResult<v1::Snapshot> {
    to_grpc_response(gateway.exports().create_snapshot().await, |snapshot| {
        let versions = snapshot.merge_versions.into_iter().map(|(shard, version)| (shard.to_string(), version));
        v1::Snapshot {
            id: snapshot.id,
            merge_versions: versions.collect(),
            data_key_fingerprint: gateway.pseudonym_fingerprint().to_string(),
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
    to_grpc_response(gateway.backups().backup_shard(request.backup_id, shard, snapshot).await, |pages| {
        pages.map_ok(encode_backup_page).map_err(to_status).boxed()
    })
}

fn encode_backup_page(page: ShardStatePage) -> v1::BackupPage {
    match page {
        ShardStatePage::Sealed(records) => v1::BackupPage { records: records.into(), end: None },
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
    to_grpc_response(gateway.backups().restore_status(shard).await, encode_restore_status)
}

pub(super) async fn restore_shard(
    gateway: &Gateway,
    request: v1::RestoreShardRequest,
) -> GrpcResult<v1::RestoreStatus> {
    let shard = parse_shard_id(&request.shard).map_err(to_status)?;
    let step = decode_restore_step(request)?;
    to_grpc_response(gateway.backups().restore_shard(shard, step).await, encode_restore_status)
}

pub(super) async fn seal_backup_settings(
    gateway: &Gateway,
    page: v1::BackupSettingsPage,
) -> GrpcResult<v1::BackupSettingsPage> {
    let manifest_hash = decode_fixed_bytes("manifest_hash", &page.manifest_hash)?;
    let sealed = gateway.backups().seal_backup_settings(manifest_hash, page.number, &page.content).await;
    to_grpc_response(sealed, |content| v1::BackupSettingsPage { content: content.into(), ..page })
}

pub(super) async fn open_backup_settings(
    gateway: &Gateway,
    page: v1::BackupSettingsPage,
) -> GrpcResult<v1::BackupSettingsPage> {
    let manifest_hash = decode_fixed_bytes("manifest_hash", &page.manifest_hash)?;
    let plain = gateway.backups().open_backup_settings(manifest_hash, page.number, &page.content).await;
    to_grpc_response(plain, |content| v1::BackupSettingsPage { content: content.into(), ..page })
}

pub(super) async fn export_erasure_list(gateway: &Gateway) -> GrpcResult<GrpcStream<v1::ErasureListPart>> {
    to_grpc_response(gateway.erasure_list().export_erasure_list().await, |parts| {
        parts.map_ok(encode_erasure_list_part).map_err(to_status).boxed()
    })
}

fn encode_erasure_list_part(part: ErasureListPart) -> v1::ErasureListPart {
    match part {
        ErasureListPart::Page(page) => v1::ErasureListPart { page: page.into(), header: String::new() },
        ErasureListPart::Header(header) => v1::ErasureListPart { header: header.to_json(), ..Default::default() },
    }
}

pub(super) async fn verify_erasure_list(
    gateway: &Gateway,
    request: v1::VerifyErasureListRequest,
) -> GrpcResult<v1::VerifyErasureListResponse> {
    to_grpc_response(gateway.backups().verify_erasure_list(request.header.as_bytes()).await, |()| {
        v1::VerifyErasureListResponse {}
    })
}

pub(super) async fn restore_erasure_list(
    gateway: &Gateway,
    request: v1::RestoreErasureListRequest,
) -> GrpcResult<v1::RestoreErasureListResponse> {
    let restore = decode_fixed_bytes("restore", &request.restore)?;
    let stored = gateway.backups().restore_erasure_list(restore, request.list_id, request.number, &request.page).await;
    to_grpc_response(stored, |()| v1::RestoreErasureListResponse {})
}

fn decode_fixed_bytes<const N: usize>(field: &str, bytes: &[u8]) -> Result<[u8; N], Status> {
    bytes.try_into().map_err(|_| to_status(Error::invalid(field, format!("{field} must have {N} bytes"))))
}

fn decode_restore_step(request: v1::RestoreShardRequest) -> Result<ShardRestoreStep, Status> {
    let backup: RestoreId = decode_fixed_bytes("backup", &request.backup)?;
    let Some(end) = request.end else {
        if let Some(page) = request.seq.checked_sub(1) {
            return Ok(ShardRestoreStep::Page { restore: backup, page, sealed: request.records.into() });
        }
        if !request.records.is_empty() {
            return Err(to_status(Error::invalid("records", "chunk 0 only closes the shard, and has no records")));
        }
        let source = ClusterLineage::try_from(request.lineage);
        let source = source.map_err(|message| to_status(Error::invalid("lineage", message)))?;
        return Ok(ShardRestoreStep::Begin { restore: backup, source });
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
