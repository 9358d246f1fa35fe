//! Handlers of studies: searches for settings.

use super::body::{Empty, Json};
use super::{Answer, App, Segment, segment};
use axum::extract::State;
use docent_api::Nothing;
use docent_api::studies::{NewStudy, Studies, Study};
use docent_proto::convert::study::{METRIC, TRIALS};
use docent_types::{Result, study};

pub(super) async fn start(State(app): State<App>, name: Segment, Json(body): Json<NewStudy>) -> Answer<Study> {
    let study = study::Study {
        name: segment(name)?,
        settings: app.gateway.shared.families.settings(body.settings)?,
        space: body.space.into_iter().map(|(setting, space)| space.dimension(setting)).collect::<Result<_>>()?,
        trials: body.trials.unwrap_or(TRIALS),
        metric: body.metric.unwrap_or_else(|| METRIC.to_owned()),
    };
    Ok(axum::Json(app.gateway.start_study(study).await?.into()))
}

pub(super) async fn list(State(app): State<App>) -> Answer<Studies> {
    Ok(axum::Json(Studies { studies: app.gateway.studies().await?.into_iter().map(Into::into).collect() }))
}

pub(super) async fn remove(State(app): State<App>, name: Segment, _: Empty) -> Answer<Nothing> {
    app.gateway.remove_study(segment(name)?).await?;
    Ok(axum::Json(Nothing {}))
}
