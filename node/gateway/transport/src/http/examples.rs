//! The handler for the export of the ranker's examples.

use super::admin::parse_job_id;
use super::query::StrictQuery;
use super::{HttpState, JsonResult, PathSegment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_api::ranker_examples::{ExampleGroup, ExamplePage};
use serde::Deserialize;

/// The query parameters of a page of examples.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExampleParams {
    cursor: Option<String>,
    #[serde(default)]
    pseudonymous: bool,
}

pub(super) async fn export(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictQuery(params): StrictQuery<ExampleParams>,
) -> JsonResult<ExamplePage> {
    let gateway = app.gateway.with_pseudonyms(params.pseudonymous);
    let exported = gateway.exports().export_examples(parse_job_id(path)?, params.cursor).await?;
    let groups = exported.page.groups.into_iter().map(|group| ExampleGroup {
        features: STANDARD.encode(Vec::from_iter(group.features.into_iter().flat_map(f32::to_le_bytes))),
        group: group.id,
        user_id: group.user_id.into(),
        timestamp_ms: group.timestamp_ms,
        split: group.split.name().to_owned(),
        kind: group.kind.name().to_owned(),
        item_ids: group.item_ids,
        labels: group.labels,
        positions: group.positions,
    });
    Ok(axum::Json(ExamplePage {
        feature_names: exported.page.feature_names,
        groups: groups.collect(),
        omitted_groups: exported.omitted_groups,
        progress: exported.page.progress,
        next_cursor: exported.next_cursor,
    }))
}
