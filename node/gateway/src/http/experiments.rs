//! Handlers of splits, stored recommendations and outcomes.

use super::body::{Empty, Json};
use super::{Answer, App, Segment, segment};
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use docent_api::Nothing;
use docent_api::experiments::{Outcomes, RecommendationHistory, Split};
use docent_types::{Error, UserId};
use serde::Deserialize;

pub(super) async fn set_split(State(app): State<App>, Json(split): Json<Split>) -> Answer<Nothing> {
    app.gateway.set_split(split.version, split.percent).await?;
    Ok(axum::Json(Nothing {}))
}

pub(super) async fn end_split(State(app): State<App>, _: Empty) -> Answer<Nothing> {
    app.gateway.end_split().await?;
    Ok(axum::Json(Nothing {}))
}

/// The query string of a history.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Length {
    n: Option<u32>,
}

pub(super) async fn history(
    State(app): State<App>,
    path: Segment,
    query: Result<Query<Length>, QueryRejection>,
) -> Answer<RecommendationHistory> {
    let Query(Length { n }) = query.map_err(|_| Error::invalid("query", "the only parameter is n, a whole number"))?;
    let answers = app.gateway.recommendation_history(UserId::new(segment(path)?)?, n).await?;
    Ok(axum::Json(RecommendationHistory { recommendations: answers.into_iter().map(Into::into).collect() }))
}

pub(super) async fn outcomes(State(app): State<App>) -> Answer<Outcomes> {
    Ok(axum::Json(app.gateway.outcomes().await?.into()))
}
