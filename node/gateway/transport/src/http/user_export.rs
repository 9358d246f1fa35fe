//! The handler for the export of one person.

use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::user_export::UserExport;
use docent_types::UserId;
use serde::Deserialize;

/// The query parameters of a person's export.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct UserExportParams {
    cursor: Option<String>,
}

pub(super) async fn get(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictQuery(UserExportParams { cursor }): StrictQuery<UserExportParams>,
) -> JsonResult<UserExport> {
    let page = app.gateway.users().export_user(UserId::new(decode_segment(path)?)?, cursor).await?;
    Ok(axum::Json(UserExport::from_page(page, &app.gateway.current_schema().attributes.users)))
}
