//! Handlers for the audience of an item.

use super::body::StrictJson;
use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::audience::{AudienceParams, AudienceResponse, EligibilityCheckUsers};
use docent_types::ItemId;

pub(super) async fn get(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictQuery(params): StrictQuery<AudienceParams>,
) -> JsonResult<AudienceResponse> {
    Ok(axum::Json(app.gateway.recommendations().audience(ItemId::new(decode_segment(path)?)?, params).await?))
}

pub(super) async fn check(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictJson(body): StrictJson<EligibilityCheckUsers>,
) -> JsonResult<EligibilityCheckUsers> {
    let user_ids =
        app.gateway.recommendations().check_audience(ItemId::new(decode_segment(path)?)?, body.user_ids).await?;
    Ok(axum::Json(EligibilityCheckUsers { user_ids }))
}
