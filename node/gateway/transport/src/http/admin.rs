//! Handlers for the cluster, models, jobs, health, metrics and the OpenAPI document.

use super::body::{EmptyBody, StrictJson};
use super::error::HttpError;
use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::access::AreKeysRequired;
use crate::groups::HandlerGroups;
use axum::Extension;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use docent_api::cluster::{ChangePlacementRequest, ChangePlacementResponse, Cluster, FinalizeUpgradeResponse};
use docent_api::jobs::Job;
use docent_api::models::{ActivateModelResponse, ListModelsResponse};
use docent_api::operations::Operation;
use docent_api::overview::Overview;
use docent_runtime::threads::block_in_place_if;
use docent_types::Error;
use docent_types::api_key::Role;
use docent_types::training::RawSettings;
use serde::Deserialize;

pub(super) async fn cluster(State(app): State<HttpState>) -> JsonResult<Cluster> {
    Ok(axum::Json(app.gateway.cluster().cluster_status().await?.into()))
}

pub(super) async fn finalize_upgrade(
    State(app): State<HttpState>,
    _: EmptyBody,
) -> JsonResult<FinalizeUpgradeResponse> {
    let format = app.gateway.cluster().finalize_upgrade().await?;
    Ok(axum::Json(FinalizeUpgradeResponse { format: format.into() }))
}

pub(super) async fn overview(State(app): State<HttpState>) -> JsonResult<Overview> {
    Ok(axum::Json(app.gateway.cluster().overview().await?))
}

pub(super) async fn change_placement(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<ChangePlacementRequest>,
) -> JsonResult<ChangePlacementResponse> {
    let is_dry_run = body.dry_run;
    let plan = app.gateway.cluster().change_placement(body.into_change()?, is_dry_run).await?;
    Ok(axum::Json(ChangePlacementResponse {
        moves: plan.moves.into_iter().map(Into::into).collect(),
        splits: plan.splits.into_iter().map(Into::into).collect(),
        dry_run: is_dry_run,
        warnings: plan.warnings,
    }))
}

pub(super) async fn models(State(app): State<HttpState>) -> JsonResult<ListModelsResponse> {
    let models = app.gateway.cluster().list_models().await?;
    Ok(axum::Json(ListModelsResponse { models: models.into_iter().map(Into::into).collect() }))
}

pub(super) async fn job(State(app): State<HttpState>, path: PathSegment) -> JsonResult<Job> {
    Ok(axum::Json(app.gateway.training().get_job(parse_job_id(path)?).await?.into()))
}

pub(super) fn parse_job_id(path: PathSegment) -> Result<u64, HttpError> {
    Ok(decode_segment(path)?.parse().map_err(|_| Error::invalid("job", "the id of a job is a number"))?)
}

/// Parses the number in a path segment such as `7:activate`. `field` names the number in errors.
pub(super) fn parse_id_before_action(path: PathSegment, field: &str, action: &str) -> Result<u64, HttpError> {
    let text = decode_segment(path)?;
    let number = text.strip_suffix(action).and_then(|number| number.parse().ok());
    number
        .ok_or_else(|| HttpError::from(Error::invalid(field, format!("the path must end with a number and {action}"))))
}

/// The query parameters of `POST /v1/models/{version}:activate`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ActivateParams {
    /// Activates the version even if it is worse than the live one.
    force: bool,
    if_live: Option<u64>,
}

pub(super) async fn activate_model(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictQuery(ActivateParams { force, if_live }): StrictQuery<ActivateParams>,
    _: EmptyBody,
) -> JsonResult<ActivateModelResponse> {
    let version = parse_id_before_action(path, "version", ":activate")?;
    Ok(axum::Json(app.gateway.cluster().activate_model(version, force, if_live).await?))
}

/// The query parameters of `POST /v1/models:rollback`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RollbackParams {
    if_live: Option<u64>,
    to: Option<u64>,
}

pub(super) async fn rollback(
    State(app): State<HttpState>,
    StrictQuery(RollbackParams { if_live, to }): StrictQuery<RollbackParams>,
    _: EmptyBody,
) -> JsonResult<ActivateModelResponse> {
    Ok(axum::Json(app.gateway.cluster().rollback_model(if_live, to).await?))
}

pub(super) async fn start_training(
    State(app): State<HttpState>,
    StrictJson(settings): StrictJson<RawSettings>,
) -> JsonResult<Job> {
    Ok(axum::Json(app.gateway.training().start_training(settings).await?.into()))
}

pub(super) async fn cancel_job(State(app): State<HttpState>, path: PathSegment, _: EmptyBody) -> JsonResult<Job> {
    let job_id = parse_id_before_action(path, "job", ":cancel")?;
    Ok(axum::Json(app.gateway.training().cancel_job(job_id).await?.into()))
}

/// Serves the OpenAPI document. It is large, so it is built once and off the async threads.
pub(super) async fn openapi(
    State(app): State<HttpState>,
    Extension(AreKeysRequired(are_keys_required)): Extension<AreKeysRequired>,
) -> Result<Response, HttpError> {
    app.gateway.principal().authorize(Operation::GetOpenApi)?;
    let document = block_in_place_if(true, || app.gateway.openapi_document(are_keys_required));
    Ok(([(header::CONTENT_TYPE, "application/json")], document).into_response())
}

/// Reports that the process is running.
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// Reports whether the node can serve all requests, so that a rolling restart may stop the next node. Anybody may
/// ask, but the reason describes the cluster and is given only to those who may monitor it.
pub(super) async fn readyz(State(app): State<HttpState>) -> (StatusCode, String) {
    let roles = app.gateway.principal().roles;
    let may_see_reason = (roles.grants(Role::Operate) || roles.grants(Role::Metrics))
        && app.gateway.principal().own_collection().is_none();
    match app.gateway.not_ready_reason() {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(reason) if may_see_reason => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned()),
    }
}

pub(super) async fn metrics(State(app): State<HttpState>) -> Result<String, HttpError> {
    app.gateway.principal().authorize(Operation::GetMetrics)?;
    Ok((app.render_metrics)())
}
