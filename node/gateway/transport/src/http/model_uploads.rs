//! Handlers that import item vectors and rankers, and those of the text encoder.

use super::admin::parse_id_before_action;
use super::body::StrictJson;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_api::Empty;
use docent_api::encoder::{EncoderStatus, SetEncoderRequest};
use docent_api::jobs::Job;
use docent_api::model_uploads::{ImportModelRequest, ModelChunk, ModelUpload, StartModelUploadRequest};
use docent_types::Error;

pub(super) async fn start(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<StartModelUploadRequest>,
) -> JsonResult<ModelUpload> {
    Ok(axum::Json(app.gateway.training().start_model_upload(body).await?))
}

pub(super) async fn put_chunk(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictJson(chunk): StrictJson<ModelChunk>,
) -> JsonResult<Empty> {
    let upload =
        decode_segment(path)?.parse().map_err(|_| Error::invalid("upload", "the id of an upload is a number"))?;
    let data =
        STANDARD.decode(chunk.data).map_err(|_| Error::invalid("data", "data is not standard Base64 with padding"))?;
    app.gateway.training().put_model_chunk(upload, chunk.index, chunk.ids, &data).await?;
    Ok(axum::Json(Empty {}))
}

pub(super) async fn import(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictJson(body): StrictJson<ImportModelRequest>,
) -> JsonResult<Job> {
    let upload = parse_id_before_action(path, "upload", ":import")?;
    let samples = body.samples.map(TryInto::try_into).transpose()?;
    Ok(axum::Json(app.gateway.training().import_model(upload, body.chunks, body.settings, samples).await?.into()))
}

pub(super) async fn get_encoder(State(app): State<HttpState>) -> JsonResult<EncoderStatus> {
    Ok(axum::Json(app.gateway.training().get_encoder().await?))
}

pub(super) async fn set_encoder(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<SetEncoderRequest>,
) -> JsonResult<EncoderStatus> {
    Ok(axum::Json(app.gateway.training().set_encoder(body).await?))
}

pub(super) async fn remove_encoder(State(app): State<HttpState>) -> JsonResult<EncoderStatus> {
    Ok(axum::Json(app.gateway.training().remove_encoder().await?))
}
