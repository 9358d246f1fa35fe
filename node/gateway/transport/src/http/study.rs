//! Handlers for studies, which search for hyperparameters.

use super::body::{EmptyBody, StrictJson};
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::Empty;
use docent_api::studies::{ListStudiesResponse, StartStudyRequest, Study};
use docent_proto::convert::study::{DEFAULT_METRIC, DEFAULT_TRIALS};
use docent_types::{Result, study};

pub(super) async fn start(
    State(app): State<HttpState>,
    name: PathSegment,
    StrictJson(body): StrictJson<StartStudyRequest>,
) -> JsonResult<Study> {
    let study = study::Study {
        name: decode_segment(name)?,
        settings: app.gateway.algorithms().parse_settings(body.settings)?,
        space: body.space.into_iter().map(|(setting, space)| space.into_dimension(setting)).collect::<Result<_>>()?,
        trials: body.trials.unwrap_or(DEFAULT_TRIALS),
        metric: body.metric.unwrap_or_else(|| DEFAULT_METRIC.to_owned()),
    };
    Ok(axum::Json(app.gateway.training().start_study(study).await?.into()))
}

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListStudiesResponse> {
    Ok(axum::Json(ListStudiesResponse {
        studies: app.gateway.training().list_studies().await?.into_iter().map(Into::into).collect(),
    }))
}

pub(super) async fn remove(State(app): State<HttpState>, name: PathSegment, _: EmptyBody) -> JsonResult<Empty> {
    app.gateway.training().remove_study(decode_segment(name)?).await?;
    Ok(axum::Json(Empty {}))
}
