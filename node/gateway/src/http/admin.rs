//! Handlers of cluster, models, jobs, imports, health and metrics, and of the OpenAPI document.

use super::body::{Empty, Json};
use super::problem::Problem;
use super::{Answer, App, Segment, segment};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use docent_api::cluster::{Cluster, Moves, Placement};
use docent_api::imports::Imports;
use docent_api::jobs::{Job, Jobs};
use docent_api::models::{Activation, Models};
use docent_runtime::threads::aside;
use docent_types::Error;
use docent_types::training::GivenSettings;
use serde::Deserialize;

pub(super) async fn cluster(State(app): State<App>) -> Answer<Cluster> {
    Ok(axum::Json(app.gateway.cluster().await?.into()))
}

pub(super) async fn change_placement(State(app): State<App>, Json(body): Json<Placement>) -> Answer<Moves> {
    let is_dry_run = body.dry_run;
    let moves = app.gateway.change_placement(body.change()?, is_dry_run).await?;
    Ok(axum::Json(Moves { moves: moves.into_iter().map(Into::into).collect(), dry_run: is_dry_run }))
}

pub(super) async fn models(State(app): State<App>) -> Answer<Models> {
    Ok(axum::Json(Models { models: app.gateway.models().await?.into_iter().map(Into::into).collect() }))
}

pub(super) async fn jobs(State(app): State<App>) -> Answer<Jobs> {
    Ok(axum::Json(Jobs { jobs: app.gateway.jobs().await?.into_iter().map(Into::into).collect() }))
}

pub(super) async fn imports(State(app): State<App>) -> Answer<Imports> {
    Ok(axum::Json(Imports { imports: app.gateway.imports().await?.into_iter().map(Into::into).collect() }))
}

/// The number before `action` in a path segment.
fn number(path: Segment, field: &str, action: &str) -> Result<u64, Problem> {
    let text = segment(path)?;
    let number = text.strip_suffix(action).and_then(|number| number.parse().ok());
    number.ok_or_else(|| Problem::from(Error::invalid(field, format!("the path must end with a number and {action}"))))
}

/// The query of `POST /v1/models/{version}:activate`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Activate {
    /// Also where the version is worse than the live one.
    force: bool,
}

/// `POST /v1/models/{version}:activate`.
pub(super) async fn model_action(
    State(app): State<App>,
    path: Segment,
    query: Result<Query<Activate>, QueryRejection>,
    _: Empty,
) -> Answer<Activation> {
    let Query(Activate { force }) =
        query.map_err(|_| Error::invalid("query", "the only parameter is force, true or false"))?;
    Ok(axum::Json(app.gateway.activate(number(path, "version", ":activate")?, force).await?.into()))
}

pub(super) async fn rollback(State(app): State<App>, _: Empty) -> Answer<Activation> {
    Ok(axum::Json(app.gateway.rollback().await?.into()))
}

pub(super) async fn start_training(State(app): State<App>, Json(given): Json<GivenSettings>) -> Answer<Job> {
    Ok(axum::Json(app.gateway.start_training(given).await?.into()))
}

/// `POST /v1/jobs/{job}:cancel`.
pub(super) async fn job_action(State(app): State<App>, path: Segment, _: Empty) -> Answer<Job> {
    Ok(axum::Json(app.gateway.cancel_job(number(path, "job", ":cancel")?).await?.into()))
}

/// The OpenAPI document: the same on every node, and long.
pub(super) async fn openapi(State(app): State<App>) -> Response {
    let shared = &app.gateway.shared;
    let make = || docent_api::document(&shared.families).to_json().expect("a document is JSON").into();
    let document = aside(true, || shared.document.get_or_init(make).clone());
    ([(header::CONTENT_TYPE, "application/json")], document).into_response()
}

/// The process runs.
pub(super) async fn healthz() -> &'static str {
    "ok\n"
}

/// The node can answer everything, and the next one may be stopped.
pub(super) async fn readyz(State(app): State<App>) -> (StatusCode, String) {
    match app.gateway.unready().await {
        None => (StatusCode::OK, "ready\n".to_owned()),
        Some(why) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
    }
}

pub(super) async fn metrics(State(app): State<App>) -> String {
    (app.render_metrics)()
}
