//! Handlers for experiments and stored recommendations.

use super::body::{EmptyBody, StrictJson};
use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::Empty;
use docent_api::experiment_plans::ExperimentPlan;
use docent_api::experiments::{Experiment, ListExperimentsResponse, StartExperimentRequest};
use docent_api::recommendation_store::RecommendationHistory;
use docent_types::UserId;
use docent_types::experiment::rollout::RolloutCondition;
use serde::Deserialize;

pub(super) async fn start(
    State(app): State<HttpState>,
    StrictJson(request): StrictJson<StartExperimentRequest>,
) -> JsonResult<Experiment> {
    Ok(axum::Json(app.gateway.experiments().start_experiment(request).await?))
}

pub(super) async fn plan(
    State(app): State<HttpState>,
    StrictJson(request): StrictJson<StartExperimentRequest>,
) -> JsonResult<ExperimentPlan> {
    Ok(axum::Json(app.gateway.experiments().plan_experiment(request).await?))
}

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListExperimentsResponse> {
    Ok(axum::Json(ListExperimentsResponse { experiments: app.gateway.experiments().list_experiments().await? }))
}

pub(super) async fn get(State(app): State<HttpState>, name: PathSegment) -> JsonResult<Experiment> {
    Ok(axum::Json(app.gateway.experiments().get_experiment(decode_segment(name)?).await?))
}

pub(super) async fn end(State(app): State<HttpState>, name: PathSegment, _: EmptyBody) -> JsonResult<Experiment> {
    Ok(axum::Json(app.gateway.experiments().end_experiment(decode_segment(name)?).await?))
}

/// The query parameters of a roll-out.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RollOutParams {
    arm: Option<String>,
    if_fingerprint: Option<String>,
    #[serde(default)]
    force: bool,
}

pub(super) async fn roll_out(
    State(app): State<HttpState>,
    name: PathSegment,
    StrictQuery(RollOutParams { arm, if_fingerprint, force }): StrictQuery<RollOutParams>,
    _: EmptyBody,
) -> JsonResult<Experiment> {
    let condition = RolloutCondition { if_fingerprint, is_forced: force };
    Ok(axum::Json(app.gateway.experiments().roll_out_experiment(decode_segment(name)?, arm, condition).await?))
}

pub(super) async fn remove(State(app): State<HttpState>, name: PathSegment, _: EmptyBody) -> JsonResult<Empty> {
    app.gateway.experiments().remove_experiment(decode_segment(name)?).await?;
    Ok(axum::Json(Empty {}))
}

/// The query parameters of a user's recommendation history.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HistoryParams {
    n: Option<u32>,
}

pub(super) async fn history(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictQuery(HistoryParams { n }): StrictQuery<HistoryParams>,
) -> JsonResult<RecommendationHistory> {
    let history = app.gateway.users().recommendation_history(UserId::new(decode_segment(path)?)?, n).await?;
    Ok(axum::Json(RecommendationHistory { recommendations: history.into_iter().map(Into::into).collect() }))
}
