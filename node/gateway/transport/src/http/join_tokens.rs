//! Handlers for join tokens.

use super::body::EmptyBody;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::Empty;
use docent_api::join_tokens::ListJoinTokensResponse;

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListJoinTokensResponse> {
    let tokens = app.gateway.cluster().list_join_tokens().await?.into_iter().map(Into::into).collect();
    Ok(axum::Json(ListJoinTokensResponse { tokens }))
}

pub(super) async fn revoke(State(app): State<HttpState>, id: PathSegment, _: EmptyBody) -> JsonResult<Empty> {
    app.gateway.cluster().revoke_join_token(decode_segment(id)?).await?;
    Ok(axum::Json(Empty {}))
}
