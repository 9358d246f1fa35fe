//! Handlers for scenarios.

use super::body::{EmptyBody, StrictJson};
use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::Empty;
use docent_api::rules::{ListScenariosResponse, Scenario, ScenarioHistory};
use docent_types::{Error, ErrorKind};
use serde::Deserialize;

/// The query parameters of a change of a scenario.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct EditParams {
    if_revision: Option<u64>,
}

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListScenariosResponse> {
    let scenarios = app
        .gateway
        .scenarios()
        .list_scenarios()
        .await?
        .into_iter()
        .map(|(name, scenario)| (name, scenario.into()))
        .collect();
    Ok(axum::Json(ListScenariosResponse { scenarios }))
}

pub(super) async fn get(State(app): State<HttpState>, name: PathSegment) -> JsonResult<Scenario> {
    Ok(axum::Json(app.gateway.scenarios().get_scenario(&decode_segment(name)?).await?.into()))
}

pub(super) async fn history(State(app): State<HttpState>, name: PathSegment) -> JsonResult<ScenarioHistory> {
    let history = app.gateway.scenarios().get_scenario_history(&decode_segment(name)?).await?;
    Ok(axum::Json(ScenarioHistory { revisions: history.into_iter().map(Into::into).collect() }))
}

pub(super) async fn set(
    State(app): State<HttpState>,
    name: PathSegment,
    StrictQuery(params): StrictQuery<EditParams>,
    StrictJson(body): StrictJson<Scenario>,
) -> JsonResult<Scenario> {
    let name = decode_segment(name)?;
    let mut scenarios = app
        .gateway
        .scenarios()
        .change_scenarios([(name.clone(), Some(body.into()))].into(), params.if_revision, false)
        .await?;
    let not_propagated =
        || Error::new(ErrorKind::Unavailable, "the scenario is set, but this node has not seen it yet");
    Ok(axum::Json(scenarios.remove(&name).ok_or_else(not_propagated)?.into()))
}

pub(super) async fn remove(
    State(app): State<HttpState>,
    name: PathSegment,
    StrictQuery(params): StrictQuery<EditParams>,
    _: EmptyBody,
) -> JsonResult<Empty> {
    app.gateway.scenarios().change_scenarios([(decode_segment(name)?, None)].into(), params.if_revision, false).await?;
    Ok(axum::Json(Empty {}))
}
