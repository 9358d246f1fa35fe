//! Handlers for collections.

use super::body::{EmptyBody, StrictJson};
use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::collections::{
    ChangeCollectionRequest, Collection, CreateCollectionRequest, ListCollectionsResponse, parse_keep_ms,
};
use serde::Deserialize;

pub(super) async fn create(
    State(app): State<HttpState>,
    StrictJson(request): StrictJson<CreateCollectionRequest>,
) -> JsonResult<Collection> {
    Ok(axum::Json(app.gateway.collections().create_collection(request).await?))
}

pub(super) async fn list(State(app): State<HttpState>) -> JsonResult<ListCollectionsResponse> {
    Ok(axum::Json(ListCollectionsResponse { collections: app.gateway.collections().list_collections().await? }))
}

pub(super) async fn get(State(app): State<HttpState>, name: PathSegment) -> JsonResult<Collection> {
    Ok(axum::Json(app.gateway.collections().get_collection(&decode_segment(name)?, true).await?))
}

pub(super) async fn change(
    State(app): State<HttpState>,
    name: PathSegment,
    StrictJson(request): StrictJson<ChangeCollectionRequest>,
) -> JsonResult<Collection> {
    Ok(axum::Json(app.gateway.collections().set_limits(&decode_segment(name)?, request.limits).await?))
}

/// The query parameters of a drop.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct DropParams {
    #[serde(default)]
    confirm: String,
    keep: Option<String>,
}

pub(super) async fn drop(
    State(app): State<HttpState>,
    name: PathSegment,
    StrictQuery(DropParams { confirm, keep }): StrictQuery<DropParams>,
    _: EmptyBody,
) -> JsonResult<Collection> {
    let keep_ms = keep.as_deref().map(parse_keep_ms).transpose()?;
    Ok(axum::Json(app.gateway.collections().drop_collection(&decode_segment(name)?, &confirm, keep_ms).await?))
}

pub(super) async fn undrop(State(app): State<HttpState>, path: PathSegment, _: EmptyBody) -> JsonResult<Collection> {
    let segment = decode_segment(path)?;
    let name = segment.strip_suffix(":undrop").unwrap_or(&segment);
    Ok(axum::Json(app.gateway.collections().undrop_collection(name).await?))
}
