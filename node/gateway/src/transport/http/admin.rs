//! Handlers of cluster, models, jobs, imports, health and metrics, and of the OpenAPI document.

use super::body::{EmptyBody, StrictJson};
use super::error::HttpError;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use docent_api::cluster::{ChangePlacementRequest, ChangePlacementResponse, Cluster};
use docent_api::imports::ListImportsResponse;
use docent_api::jobs::{Job, ListJobsResponse};
use docent_api::models::{ActivateModelResponse, ListModelsResponse};
use docent_runtime::threads::block_in_place_if;
use docent_types::Error;
use docent_types::training::RawSettings;
use serde::Deserialize;

pub(super) async fn cluster(State(app): State<HttpState>) -> JsonResult<Cluster> {
    Ok(axum::Json(app.gateway.cluster_status().await?.into()))
}

pub(super) async fn change_placement(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<ChangePlacementRequest>,
) -> JsonResult<ChangePlacementResponse> {
    let is_dry_run = body.dry_run;
    let moves = app.gateway.change_placement(body.into_change()?, is_dry_run).await?;
    Ok(axum::Json(ChangePlacementResponse { moves: moves.into_iter().map(Into::into).collect(), dry_run: is_dry_run }))
}

pub(super) async fn models(State(app): State<HttpState>) -> JsonResult<ListModelsResponse> {
    Ok(axum::Json(ListModelsResponse {
        models: app.gateway.list_models().await?.into_iter().map(Into::into).collect(),
    }))
}

pub(super) async fn jobs(State(app): State<HttpState>) -> JsonResult<ListJobsResponse> {
    Ok(axum::Json(ListJobsResponse { jobs: app.gateway.list_jobs().await?.into_iter().map(Into::into).collect() }))
}

pub(super) async fn imports(State(app): State<HttpState>) -> JsonResult<ListImportsResponse> {
    Ok(axum::Json(ListImportsResponse {
        imports: app.gateway.list_imports().await?.into_iter().map(Into::into).collect(),
    }))
}

/// The number before `action` in a path segment.
fn parse_id_before_action(path: PathSegment, field: &str, action: &str) -> Result<u64, HttpError> {
    let text = decode_segment(path)?;
    let number = text.strip_suffix(action).and_then(|number| number.parse().ok());
    number
        .ok_or_else(|| HttpError::from(Error::invalid(field, format!("the path must end with a number and {action}"))))
}

/// The query of `POST /v1/models/{version}:activate`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ActivateParams {
    /// Also where the version is worse than the live one.
    force: bool,
}

/// `POST /v1/models/{version}:activate`.
pub(super) async fn model_action(
    State(app): State<HttpState>,
    path: PathSegment,
    query: Result<Query<ActivateParams>, QueryRejection>,
    _: EmptyBody,
) -> JsonResult<ActivateModelResponse> {
    let Query(ActivateParams { force }) =
        query.map_err(|_| Error::invalid("query", "the only parameter is force, true or false"))?;
    Ok(axum::Json(
        app.gateway.activate_model(parse_id_before_action(path, "version", ":activate")?, force).await?.into(),
    ))
}

pub(super) async fn rollback(State(app): State<HttpState>, _: EmptyBody) -> JsonResult<ActivateModelResponse> {
    Ok(axum::Json(app.gateway.rollback_model().await?.into()))
}

pub(super) async fn start_training(
    State(app): State<HttpState>,
    StrictJson(given): StrictJson<RawSettings>,
) -> JsonResult<Job> {
    Ok(axum::Json(app.gateway.start_training(given).await?.into()))
}

/// `POST /v1/jobs/{job}:cancel`.
pub(super) async fn job_action(State(app): State<HttpState>, path: PathSegment, _: EmptyBody) -> JsonResult<Job> {
    Ok(axum::Json(app.gateway.cancel_job(parse_id_before_action(path, "job", ":cancel")?).await?.into()))
}

/// The OpenAPI document: the same on every node, and long.
pub(super) async fn openapi(State(app): State<HttpState>) -> Response {
    let shared = &app.gateway.inner;
    let make = || docent_api::document(&shared.algorithms).to_json().expect("a document is JSON").into();
    let document = block_in_place_if(true, || shared.openapi_document.get_or_init(make).clone());
    ([(header::CONTENT_TYPE, "application/json")], document).into_response()
}

/// The process runs.
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// The node can answer everything, and the next one may be stopped.
pub(super) async fn readyz(State(app): State<HttpState>) -> (StatusCode, String) {
    match app.gateway.not_ready_reason().await {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

pub(super) async fn metrics(State(app): State<HttpState>) -> String {
    (app.render_metrics)()
}
