//! Handlers for offline comparisons.

use super::admin::parse_job_id;
use super::body::StrictJson;
use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::comparisons::{ListComparedUsersResponse, StartComparisonRequest};
use docent_api::jobs::Job;
use docent_types::listing::PageRequest;
use serde::Deserialize;

/// The query parameters of a page of compared users.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ComparedUsersParams {
    limit: Option<u32>,
    cursor: Option<String>,
    #[serde(default)]
    pseudonymous: bool,
}

pub(super) async fn start(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<StartComparisonRequest>,
) -> JsonResult<Job> {
    Ok(axum::Json(app.gateway.training().start_comparison(body.into()).await?.into()))
}

pub(super) async fn list_users(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictQuery(params): StrictQuery<ComparedUsersParams>,
) -> JsonResult<ListComparedUsersResponse> {
    let gateway = app.gateway.with_pseudonyms(params.pseudonymous);
    let request = PageRequest { limit: params.limit, cursor: params.cursor };
    let exported = gateway.exports().list_compared_users(parse_job_id(path)?, request).await?;
    Ok(axum::Json(ListComparedUsersResponse {
        users: exported.page.entries.into_iter().map(Into::into).collect(),
        omitted_users: exported.omitted_users,
        next_cursor: exported.page.next_cursor,
    }))
}
