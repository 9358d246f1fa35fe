//! Handlers for training schedules.

use super::body::{EmptyBody, StrictJson};
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::Empty;
use docent_api::schedules::{ListSchedulesResponse, Schedule, SetScheduleRequest};

pub(super) async fn set(
    State(app): State<HttpState>,
    name: PathSegment,
    StrictJson(body): StrictJson<SetScheduleRequest>,
) -> JsonResult<Schedule> {
    let schedule = body.into_schedule(decode_segment(name)?, app.gateway.algorithms())?;
    Ok(axum::Json(app.gateway.training().set_schedule(schedule).await?.into()))
}

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListSchedulesResponse> {
    let schedules = app.gateway.training().list_schedules().await?.into_iter().map(Into::into).collect();
    Ok(axum::Json(ListSchedulesResponse { schedules }))
}

pub(super) async fn remove(State(app): State<HttpState>, name: PathSegment, _: EmptyBody) -> JsonResult<Empty> {
    app.gateway.training().remove_schedule(decode_segment(name)?).await?;
    Ok(axum::Json(Empty {}))
}
