//! Handlers for traffic splits, stored recommendations and outcomes.

use super::body::{EmptyBody, StrictJson};
use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use axum::extract::State;
use docent_api::Empty;
use docent_api::experiments::{Outcomes, RecommendationHistory, SetSplitRequest};
use docent_types::UserId;
use serde::Deserialize;

pub(super) async fn set_split(
    State(app): State<HttpState>,
    StrictJson(split): StrictJson<SetSplitRequest>,
) -> JsonResult<Empty> {
    app.gateway.set_split(split.version, split.percent).await?;
    Ok(axum::Json(Empty {}))
}

pub(super) async fn end_split(State(app): State<HttpState>, _: EmptyBody) -> JsonResult<Empty> {
    app.gateway.end_split().await?;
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
    let history = app.gateway.recommendation_history(UserId::new(decode_segment(path)?)?, n).await?;
    Ok(axum::Json(RecommendationHistory { recommendations: history.into_iter().map(Into::into).collect() }))
}

pub(super) async fn outcomes(State(app): State<HttpState>) -> JsonResult<Outcomes> {
    Ok(axum::Json(app.gateway.outcomes().await?.into()))
}
