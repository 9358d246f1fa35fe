//! Handlers of scenarios.

use super::body::{Empty, Json};
use super::{Answer, App, Segment, segment};
use axum::extract::State;
use docent_api::Nothing;
use docent_api::steering::{Scenario, Scenarios};
use docent_types::{Error, Kind};

pub(super) async fn list(State(app): State<App>) -> Answer<Scenarios> {
    let scenarios = app.gateway.scenarios().await?.into_iter().map(|(name, one)| (name, one.into())).collect();
    Ok(axum::Json(Scenarios { scenarios }))
}

pub(super) async fn get(State(app): State<App>, name: Segment) -> Answer<Scenario> {
    Ok(axum::Json(app.gateway.scenario(&segment(name)?).await?.into()))
}

pub(super) async fn set(State(app): State<App>, name: Segment, Json(body): Json<Scenario>) -> Answer<Scenario> {
    let name = segment(name)?;
    let mut all = app.gateway.change_scenarios([(name.clone(), Some(body.into()))].into(), false).await?;
    let unseen = || Error::new(Kind::Unavailable, "the scenario is set, but this node has not seen it yet");
    Ok(axum::Json(all.remove(&name).ok_or_else(unseen)?.into()))
}

pub(super) async fn remove(State(app): State<App>, name: Segment, _: Empty) -> Answer<Nothing> {
    app.gateway.change_scenarios([(segment(name)?, None)].into(), false).await?;
    Ok(axum::Json(Nothing {}))
}
