//! Handlers for the schema.

use super::body::StrictJson;
use super::{HttpState, JsonResult};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::schema::{Schema, SchemaChange};
use docent_types::schema::spec::SchemaSpec;

pub(super) async fn get(State(app): State<HttpState>) -> JsonResult<Schema> {
    Ok(axum::Json(SchemaSpec::from(&*app.gateway.schema().get_schema().await?).into()))
}

pub(super) async fn put(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<Schema>,
) -> JsonResult<SchemaChange> {
    let is_dry_run = body.dry_run;
    Ok(axum::Json(app.gateway.schema().apply_schema(body.into(), is_dry_run).await?.into()))
}
