//! Handlers for the list of imports, uploads of files, and the quality of the stored data.

use super::body::StrictJson;
use super::{HttpState, JsonResult};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::data_quality::DataQualityReport;
use docent_api::imports::{ListImportsResponse, UndoImportProgress, UndoImportRequest};
use docent_api::uploads::{ImportPreview, UploadChunkRequest, UploadProgress, UploadRequest};

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListImportsResponse> {
    let imports = app.gateway.imports().list_imports().await?;
    Ok(axum::Json(ListImportsResponse { imports: imports.into_iter().map(Into::into).collect() }))
}

pub(super) async fn preview(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<UploadRequest>,
) -> JsonResult<ImportPreview> {
    Ok(axum::Json(app.gateway.imports().preview_import(body).await?))
}

pub(super) async fn start_upload(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<UploadRequest>,
) -> JsonResult<UploadProgress> {
    Ok(axum::Json(app.gateway.imports().start_upload(body).await?))
}

pub(super) async fn upload_chunk(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<UploadChunkRequest>,
) -> JsonResult<UploadProgress> {
    Ok(axum::Json(app.gateway.imports().upload_chunk(body).await?))
}

pub(super) async fn undo(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<UndoImportRequest>,
) -> JsonResult<UndoImportProgress> {
    Ok(axum::Json(app.gateway.imports().undo_import(body).await?))
}

pub(super) async fn data_quality(State(app): State<HttpState>) -> JsonResult<DataQualityReport> {
    Ok(axum::Json(app.gateway.quality().data_quality().await?))
}
