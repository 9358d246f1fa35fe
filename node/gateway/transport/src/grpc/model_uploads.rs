//! The gRPC methods that import item vectors and rankers, and those of the text encoder.

use super::to_grpc_response;
use crate::groups::HandlerGroups;
use docent_api::Timestamp;
use docent_api::encoder::{Encoder, EncoderStatus};
use docent_api::model_uploads::{ModelUpload, StartModelUploadRequest};
use docent_gateway::Gateway;
use docent_proto::convert::error::to_status;
use docent_proto::convert::metadata::settings_from_proto;
use docent_proto::server::GrpcResult;
use docent_proto::v1;
use docent_types::Error;
use docent_types::model_import::{ModelImportKind, RankerSamples};

pub(super) async fn start(gateway: &Gateway, request: v1::StartModelUploadRequest) -> GrpcResult<v1::ModelUpload> {
    let mut kinds = ModelImportKind::ALL.into_iter().chain([ModelImportKind::Encoder]);
    let Some(kind) = kinds.find(|kind| kind.to_string() == request.kind) else {
        return Err(to_status(Error::invalid("kind", "kind must be vectors, ranker or encoder")));
    };
    let trained_until = request.trained_until_ms.map(Timestamp);
    let request = StartModelUploadRequest { kind, dim: request.dim, source: Some(request.source), trained_until };
    to_grpc_response(gateway.training().start_model_upload(request).await, |upload| {
        let ModelUpload { id, max_chunk_bytes, max_chunk_rows } = upload;
        v1::ModelUpload { id, max_chunk_bytes, max_chunk_rows }
    })
}

pub(super) async fn put_chunk(
    gateway: &Gateway,
    request: v1::PutModelChunkRequest,
) -> GrpcResult<v1::PutModelChunkResponse> {
    let result = gateway.training().put_model_chunk(request.upload, request.index, request.ids, &request.data).await;
    to_grpc_response(result, |()| v1::PutModelChunkResponse {})
}

pub(super) async fn import(gateway: &Gateway, request: v1::ImportModelRequest) -> GrpcResult<v1::Job> {
    let settings = settings_from_proto(request.settings.as_ref());
    let samples = request.samples.map(|v1::RankerSamples { features, values, scores }| RankerSamples {
        features,
        values,
        scores,
    });
    let result = gateway.training().import_model(request.upload, request.chunks, settings, samples).await;
    to_grpc_response(result, |job| (&job).into())
}

pub(super) fn to_encoder_status(status: EncoderStatus) -> v1::EncoderStatus {
    let EncoderStatus { encoder, live_encoder, is_complete, waiting_items, error } = status;
    let convert = |Encoder { hash, source, dim, bytes }| v1::Encoder { hash, source, dim, bytes };
    v1::EncoderStatus {
        encoder: encoder.map(convert),
        live_encoder: live_encoder.map(convert),
        is_complete,
        waiting_items,
        error,
    }
}
