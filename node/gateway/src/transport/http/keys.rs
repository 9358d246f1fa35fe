//! Handlers for API keys.

use super::body::{EmptyBody, StrictJson};
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use axum::extract::State;
use docent_api::keys::{CreateKeyRequest, CreateKeyResponse, ListKeysResponse, RevokeKeyResponse};

pub(super) async fn create(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<CreateKeyRequest>,
) -> JsonResult<CreateKeyResponse> {
    Ok(axum::Json(app.gateway.create_key(body.into_spec()?).await?))
}

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListKeysResponse> {
    Ok(axum::Json(app.gateway.list_keys().await?))
}

pub(super) async fn revoke(
    State(app): State<HttpState>,
    id: PathSegment,
    _: EmptyBody,
) -> JsonResult<RevokeKeyResponse> {
    Ok(axum::Json(app.gateway.revoke_key(decode_segment(id)?.parse()?).await?))
}
