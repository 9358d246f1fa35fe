//! The gRPC methods that back up and restore models, experiments and API keys, and the status of backups.

use super::to_grpc_response;
use crate::groups::HandlerGroups;
use docent_api::backups::BackupStatus;
use docent_gateway::Gateway;
use docent_handlers::backups::serving_state::{ModelPartPage, SealedServingRecord};
use docent_proto::convert::error::to_status;
use docent_proto::server::{GrpcResult, GrpcStream};
use docent_proto::v1;
use docent_types::Error;
use docent_types::backup::serving::ServingRecord;
use futures::{StreamExt, TryStreamExt};
use tonic::Status;

pub(super) async fn backup_serving_state(
    gateway: &Gateway,
    request: v1::BackupServingStateRequest,
) -> GrpcResult<GrpcStream<v1::ServingStatePage>> {
    to_grpc_response(gateway.backups().backup_serving_state(request.backup_id).await, |records| {
        futures::stream::iter(records).map(encode_serving_record).map(Ok::<_, Status>).boxed()
    })
}

fn encode_serving_record(SealedServingRecord { record, sealed }: SealedServingRecord) -> v1::ServingStatePage {
    let mut page = v1::ServingStatePage { record: sealed.into(), ..v1::ServingStatePage::default() };
    match record {
        ServingRecord::Model { model, .. } => page.model = Some(v1::Model::from(&*model)),
        ServingRecord::Experiment(experiment) => page.experiment = experiment.definition.name,
        ServingRecord::ApiKey(_) => page.is_api_key = true,
        ServingRecord::TextEncoders { encoders, .. } => {
            for chunk in encoders.iter().flat_map(|encoder| &encoder.package.chunks) {
                let hash = blake3::Hash::from_bytes(chunk.hash).to_string();
                page.encoder_parts.push(v1::ModelPart { hash, bytes: chunk.bytes, ..v1::ModelPart::default() });
            }
        }
        ServingRecord::Activation { .. } => {}
    }
    page
}

pub(super) async fn backup_model_part(
    gateway: &Gateway,
    request: v1::BackupModelPartRequest,
) -> GrpcResult<GrpcStream<v1::BackupPage>> {
    let hash = decode_part_hash(&request.hash)?;
    to_grpc_response(gateway.backups().backup_model_part(hash, request.attempt).await, |pages| {
        pages.map_ok(|sealed| v1::BackupPage { records: sealed.into(), end: None }).map_err(to_status).boxed()
    })
}

pub(super) async fn restore_model_part(
    gateway: &Gateway,
    request: v1::RestoreModelPartRequest,
) -> GrpcResult<v1::RestoreModelPartResponse> {
    let page = ModelPartPage {
        hash: decode_part_hash(&request.hash)?,
        part_bytes: request.part_bytes,
        offset: request.offset,
        sealed: request.page.into(),
    };
    to_grpc_response(gateway.backups().restore_model_part(page).await, |stored_bytes| v1::RestoreModelPartResponse {
        stored_bytes,
    })
}

pub(super) async fn restore_serving_state(
    gateway: &Gateway,
    request: v1::RestoreServingStateRequest,
) -> GrpcResult<v1::RestoreServingStateResponse> {
    let v1::RestoreServingStateRequest { backup_id, number, record, with_api_keys } = request;
    to_grpc_response(
        gateway.backups().restore_serving_record(backup_id, number, &record, with_api_keys).await,
        |loading| v1::RestoreServingStateResponse { loading_version: loading.unwrap_or(0) },
    )
}

fn decode_part_hash(text: &str) -> Result<[u8; 32], Status> {
    match blake3::Hash::from_hex(text) {
        Ok(hash) => Ok(hash.into()),
        Err(_) => Err(to_status(Error::invalid("hash", "hash must have 64 hexadecimal digits"))),
    }
}

pub(super) fn encode_backup_status(status: BackupStatus) -> v1::BackupStatus {
    let last_success = status.last_success.map(|backup| v1::CompletedBackup {
        location: backup.location,
        bytes: backup.bytes,
        finished_ms: backup.finished_at.0,
    });
    let failure = status.failure.map(|failure| v1::BackupFailure {
        node: failure.node,
        failed_ms: failure.failed_at.0,
        message: failure.message,
    });
    v1::BackupStatus {
        interval_s: status.interval_s,
        retention_s: status.retention_s,
        running_node: status.running_node,
        last_success,
        failure,
    }
}
