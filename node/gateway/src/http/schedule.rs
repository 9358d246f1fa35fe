//! Handlers of schedules: training that begins by itself.

use super::body::{Empty, Json};
use super::{Answer, App, Segment, segment};
use axum::extract::State;
use docent_api::Nothing;
use docent_api::schedules::{NewSchedule, Schedule, Schedules};

pub(super) async fn set(State(app): State<App>, name: Segment, Json(body): Json<NewSchedule>) -> Answer<Schedule> {
    let schedule = body.named(segment(name)?, &app.gateway.shared.families)?;
    Ok(axum::Json(app.gateway.set_schedule(schedule).await?.into()))
}

pub(super) async fn list(State(app): State<App>) -> Answer<Schedules> {
    let schedules = app.gateway.schedules().await?.into_iter().map(Into::into).collect();
    Ok(axum::Json(Schedules { schedules }))
}

pub(super) async fn remove(State(app): State<App>, name: Segment, _: Empty) -> Answer<Nothing> {
    app.gateway.remove_schedule(segment(name)?).await?;
    Ok(axum::Json(Nothing {}))
}
