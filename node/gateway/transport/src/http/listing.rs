//! Handlers for pages of items, users and jobs.

use super::query::StrictQuery;
use super::{HttpState, JsonResult};
use crate::groups::HandlerGroups;
use axum::extract::State;
use docent_api::item_fields::ItemFieldsResponse;
use docent_api::items::{Item, ListItemsResponse};
use docent_api::jobs::ListJobsResponse;
use docent_api::users::{ListUsersResponse, User};
use docent_runtime::threads::block_in_place_if;
use docent_types::Error;
use docent_types::listing::{MAX_PAGE_LIMIT, PageRequest};
use serde::Deserialize;

/// The query parameters of a listing of items.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListItemsParams {
    limit: Option<u32>,
    cursor: Option<String>,
    prefix: Option<String>,
    title: Option<String>,
}

pub(super) async fn items(
    State(app): State<HttpState>,
    StrictQuery(params): StrictQuery<ListItemsParams>,
) -> JsonResult<ListItemsResponse> {
    let request = PageRequest { limit: params.limit, cursor: params.cursor };
    let page = match (&params.prefix, &params.title) {
        (Some(prefix), None) => app.gateway.items().list_items_with_prefix(prefix, request).await?,
        (None, Some(title)) => app.gateway.items().list_items_by_title(title, request).await?,
        (Some(_), Some(_)) => return Err(Error::invalid("title", "give either title or prefix, not both").into()),
        (None, None) => app.gateway.items().list_items(request).await?,
    };
    let schema = app.gateway.current_schema();
    let items = page.entries.into_iter().map(|item| Item::from_state(item, &schema.attributes.items)).collect();
    Ok(axum::Json(ListItemsResponse { items, next_cursor: page.next_cursor }))
}

pub(super) async fn item_fields(State(app): State<HttpState>) -> JsonResult<ItemFieldsResponse> {
    // Items are listed by the hash of their id, so the first page is a fair sample.
    let page = app.gateway.items().list_items(PageRequest { limit: Some(MAX_PAGE_LIMIT), cursor: None }).await?;
    let is_complete = page.next_cursor.is_none();
    let sample: Vec<_> = page.entries.into_iter().map(|state| state.item).collect();
    let schema = app.gateway.current_schema();
    let fields = block_in_place_if(!sample.is_empty(), || {
        ItemFieldsResponse::from_sample(&sample, is_complete, &schema.attributes.items)
    });
    Ok(axum::Json(fields))
}

pub(super) async fn users(
    State(app): State<HttpState>,
    StrictQuery(request): StrictQuery<PageRequest>,
) -> JsonResult<ListUsersResponse> {
    let page = app.gateway.users().list_users(request).await?;
    let schema = app.gateway.current_schema();
    let users = page.entries.into_iter().map(|user| User::from_state(user, &schema.attributes.users)).collect();
    Ok(axum::Json(ListUsersResponse { users, next_cursor: page.next_cursor }))
}

pub(super) async fn jobs(
    State(app): State<HttpState>,
    StrictQuery(request): StrictQuery<PageRequest>,
) -> JsonResult<ListJobsResponse> {
    let page = app.gateway.training().list_jobs(request).await?;
    let jobs = page.entries.into_iter().map(Into::into).collect();
    Ok(axum::Json(ListJobsResponse { jobs, next_cursor: page.next_cursor }))
}
