//! Handlers for events, users and items.

use super::body::{EmptyBody, StrictJson};
use super::error::HttpError;
use super::idempotency_key::derive_missing_event_ids;
use super::preconditions::{self, IfMatch};
use super::query::{StrictQuery, UserEventsParams};
use super::{HttpState, JsonResult, PathSegment, decode_segment};
use crate::groups::HandlerGroups;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName};
use docent_api::Empty;
use docent_api::events::{DeleteEventsResponse, IngestEventsRequest, IngestEventsResponse, ListUserEventsResponse};
use docent_api::items::{ChangeItemsRequest, ChangeItemsResponse, Item, ItemChange, PutItemsRequest};
use docent_api::purges::{DeleteUserResponse, ErasureReceipt, PurgeStatus};
use docent_api::user_vectors::{PutUserVectorsRequest, PutUserVectorsResponse};
use docent_api::users::{BlockList, Consent, MergeUserRequest, MergeUserResponse, PutUsersRequest, User, UserChange};
use docent_gateway::data::attribute_check::check_changed_attributes;
use docent_handlers::items::conditional_write::ItemWrite;
use docent_handlers::users::conditional_write::DesiredUserState;
use docent_proto::convert::parse_item_ids;
use docent_types::api_key::Role;
use docent_types::command::EventSelector;
use docent_types::user::{self, UserProfile};
use docent_types::user_vector::UserVectorRow;
use docent_types::{Error, ErrorKind, EventId, ItemId, UserId};

/// The response to a write that returns no data.
type EmptyResult = JsonResult<Empty>;

/// Number of events in a page if the request has no `n`.
const DEFAULT_EVENTS_PAGE_SIZE: u32 = 100;
const EMPTY_RESPONSE: EmptyResult = Ok(axum::Json(Empty {}));

/// A JSON response with an `ETag` header.
type JsonWithEtag<T> = Result<([(HeaderName, String); 1], axum::Json<T>), HttpError>;

fn parse_user_id(path: PathSegment) -> Result<UserId, HttpError> {
    Ok(UserId::new(decode_segment(path)?)?)
}

fn parse_item_id(path: PathSegment) -> Result<ItemId, HttpError> {
    Ok(ItemId::new(decode_segment(path)?)?)
}

/// Removes `items[0].` from an error's field. A single item is written as a batch of one, but the client sent no list.
fn strip_batch_index(error: Error) -> Error {
    let field = error.field.map(|field| field.strip_prefix("items[0].").unwrap_or(&field).to_owned());
    Error { field, ..error }
}

/// Converts every element of the list `field`. An error names the index of the offending element.
fn convert_list<T, U>(
    field: &str,
    values: Vec<T>,
    convert: impl Fn(T) -> Result<U, Error>,
) -> Result<Vec<U>, HttpError> {
    let mut converted = Vec::with_capacity(values.len());
    for (index, value) in values.into_iter().enumerate() {
        converted.push(convert(value).map_err(|error| error.with_field_prefix(&format!("{field}[{index}]")))?);
    }
    Ok(converted)
}

pub(super) async fn post_events(
    State(app): State<HttpState>,
    headers: HeaderMap,
    StrictJson(body): StrictJson<IngestEventsRequest>,
) -> JsonResult<IngestEventsResponse> {
    let mut events: Vec<_> = body.events.into_iter().map(Into::into).collect();
    let mut ingester = app.gateway.events().with_deferral(body.defer);
    let has_columns = body.columns.is_some();
    if let Some(columns) = body.columns {
        if !events.is_empty() {
            return Err(docent_types::Error::invalid("columns", "send either events or columns, but not both").into());
        }
        // A browser gets no results, and its events must share their log entries.
        if let Some(key) = columns.batch_key.filter(|_| !app.gateway.principal().is_browser()) {
            ingester = ingester.with_batch_key(key);
        }
        events = columns.into_events()?.map(Into::into).collect();
    }
    derive_missing_event_ids(&headers, &mut events);
    let mut response = ingester.ingest_with_impressions(events, body.impressions, body.replace).await?;
    if has_columns {
        response.results.iter_mut().for_each(|result| result.log_position = None);
    }
    Ok(axum::Json(response.into()))
}

pub(super) async fn put_users(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<PutUsersRequest>,
) -> EmptyResult {
    let profiles = convert_list("users", body.users, |user| {
        Ok(UserProfile { user_id: UserId::new(user.user_id)?, attributes: user.attributes })
    })?;
    app.gateway.users().put_users(profiles).await?;
    EMPTY_RESPONSE
}

pub(super) async fn put_user_vectors(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<PutUserVectorsRequest>,
) -> JsonResult<PutUserVectorsResponse> {
    let rows = convert_list("vectors", body.vectors, |row| {
        Ok(UserVectorRow { user_id: UserId::new(row.user_id)?, vector: row.vector.into() })
    })?;
    Ok(axum::Json(app.gateway.users().put_user_vectors(body.vector_set, rows).await?))
}

pub(super) async fn put_user(
    State(app): State<HttpState>,
    path: PathSegment,
    IfMatch(revision): IfMatch,
    StrictJson(body): StrictJson<User>,
) -> EmptyResult {
    let user_id = parse_user_id(path)?;
    body.check_matches_path(user_id.as_str())?;
    let profile = UserProfile { user_id: user_id.clone(), attributes: body.attributes.into_texts() };
    profile.validate()?;
    let read_stored = async {
        Ok(app.gateway.for_internal_read(Role::PersonalData).users().get_profile(user_id.clone()).await?.attributes)
    };
    check_changed_attributes(&app.gateway.current_schema().attributes.users, &profile.attributes, read_stored).await?;
    let blocks = body.blocks.map(|blocks| parse_item_ids("blocks", blocks)).transpose()?;
    if let Some(revision) = revision {
        let desired =
            DesiredUserState { attributes: profile.attributes, consent: body.consent.map(Into::into), blocks };
        app.gateway
            .users()
            .put_user_if_revision(user_id, desired, revision)
            .await
            .map_err(preconditions::to_http_error)?;
        return EMPTY_RESPONSE;
    }
    // Opt-outs and blocks are written first, so that they apply even if a later write fails.
    if let Some(consent) = body.consent {
        app.gateway.users().set_consent(user_id.clone(), consent.into()).await?;
    }
    if let Some(blocks) = blocks {
        app.gateway.users().set_blocks(user_id, blocks).await?;
    }
    app.gateway.users().put_users(vec![profile]).await?;
    EMPTY_RESPONSE
}

/// Converts a change of a user, validating its item ids.
fn to_user_change(change: UserChange) -> Result<user::UserChange, Error> {
    let UserChange { attributes, consent, block, unblock } = change;
    Ok(user::UserChange {
        attributes,
        collect: consent.collect,
        recommend: consent.recommend,
        train: consent.train,
        block: parse_item_ids("block", block)?,
        unblock: parse_item_ids("unblock", unblock)?,
        changed_ms: None,
    })
}

pub(super) async fn patch_user(
    State(app): State<HttpState>,
    path: PathSegment,
    IfMatch(revision): IfMatch,
    StrictJson(body): StrictJson<UserChange>,
) -> EmptyResult {
    let user_id = parse_user_id(path)?;
    let change = to_user_change(body)?;
    match revision {
        Some(revision) => app
            .gateway
            .users()
            .change_user_if_revision(user_id, change, revision)
            .await
            .map_err(preconditions::to_http_error)?,
        None => app.gateway.users().change_user(user_id, change).await?,
    }
    EMPTY_RESPONSE
}

pub(super) async fn get_user(State(app): State<HttpState>, path: PathSegment) -> JsonWithEtag<User> {
    let (user, revision) = app.gateway.users().get_user_with_revision(parse_user_id(path)?).await?;
    let etag = preconditions::etag(revision);
    Ok((etag, axum::Json(User::from_state(user, &app.gateway.current_schema().attributes.users))))
}

pub(super) async fn delete_user(
    State(app): State<HttpState>,
    path: PathSegment,
    IfMatch(revision): IfMatch,
    _: EmptyBody,
) -> JsonResult<DeleteUserResponse> {
    let user_id = parse_user_id(path)?;
    let response = match revision {
        Some(revision) => app
            .gateway
            .users()
            .delete_user_if_revision(user_id, revision)
            .await
            .map_err(preconditions::to_http_error)?,
        None => app.gateway.users().delete_user(user_id).await?,
    };
    Ok(axum::Json(response))
}

pub(super) async fn get_erasure_receipt(State(app): State<HttpState>, path: PathSegment) -> JsonResult<ErasureReceipt> {
    Ok(axum::Json(app.gateway.users().get_erasure_receipt(&decode_segment(path)?).await?))
}

pub(super) async fn get_purge(State(app): State<HttpState>) -> JsonResult<PurgeStatus> {
    Ok(axum::Json(app.gateway.users().get_purge().await?))
}

pub(super) async fn start_purge(State(app): State<HttpState>, _: EmptyBody) -> JsonResult<PurgeStatus> {
    Ok(axum::Json(app.gateway.users().start_purge().await?))
}

pub(super) async fn get_events(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictQuery(params): StrictQuery<UserEventsParams>,
) -> JsonResult<ListUserEventsResponse> {
    if params.item_id.is_some() {
        return Err(Error::invalid("item_id", "item_id is for DELETE; this path takes n and after").into());
    }
    let after = params.after.map(EventId::new).transpose()?;
    let (events, next) = app
        .gateway
        .users()
        .list_user_events(parse_user_id(path)?, after, params.n.unwrap_or(DEFAULT_EVENTS_PAGE_SIZE))
        .await?;
    let events = events.into_iter().map(Into::into).collect();
    Ok(axum::Json(ListUserEventsResponse { events, next: next.map(Into::into) }))
}

/// Deletes a user's events for one item. `item_id` is required, so that omitting it cannot delete all events.
pub(super) async fn delete_events_of_item(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictQuery(params): StrictQuery<UserEventsParams>,
) -> JsonResult<DeleteEventsResponse> {
    let (Some(item_id), None, None) = (params.item_id, params.n, params.after) else {
        return Err(Error::invalid("item_id", "specify the item with ?item_id=ID and no other parameters").into());
    };
    let events = app
        .gateway
        .event_deleter()
        .delete_events(parse_user_id(path)?, EventSelector::Item(ItemId::new(item_id)?))
        .await?;
    Ok(axum::Json(DeleteEventsResponse { events }))
}

pub(super) async fn delete_event(
    State(app): State<HttpState>,
    path: PathSegment<(String, String)>,
    _: EmptyBody,
) -> JsonResult<DeleteEventsResponse> {
    let (user_id, event_id) = decode_segment(path)?;
    let selector = EventSelector::Ids(vec![EventId::new(event_id)?]);
    let events = app.gateway.event_deleter().delete_events(UserId::new(user_id)?, selector).await?;
    Ok(axum::Json(DeleteEventsResponse { events }))
}

pub(super) async fn merge_user(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictJson(body): StrictJson<MergeUserRequest>,
) -> JsonResult<MergeUserResponse> {
    let visitor = UserId::new(body.from).map_err(|error| Error { field: Some("from".to_owned()), ..error })?;
    Ok(axum::Json(app.gateway.users().merge_user(visitor, parse_user_id(path)?).await?.into()))
}

pub(super) async fn put_consent(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictJson(body): StrictJson<Consent>,
) -> EmptyResult {
    app.gateway.users().set_consent(parse_user_id(path)?, body.into()).await?;
    EMPTY_RESPONSE
}

pub(super) async fn get_consent(State(app): State<HttpState>, path: PathSegment) -> JsonResult<Consent> {
    Ok(axum::Json(app.gateway.users().get_profile(parse_user_id(path)?).await?.consent.into()))
}

pub(super) async fn put_blocks(
    State(app): State<HttpState>,
    path: PathSegment,
    StrictJson(body): StrictJson<BlockList>,
) -> EmptyResult {
    let blocks = parse_item_ids("item_ids", body.item_ids)?;
    app.gateway.users().set_blocks(parse_user_id(path)?, blocks).await?;
    EMPTY_RESPONSE
}

pub(super) async fn get_blocks(State(app): State<HttpState>, path: PathSegment) -> JsonResult<BlockList> {
    let blocks = app.gateway.users().get_profile(parse_user_id(path)?).await?.blocks;
    Ok(axum::Json(BlockList { item_ids: blocks.into_iter().map(Into::into).collect() }))
}

pub(super) async fn put_items(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<PutItemsRequest>,
) -> EmptyResult {
    app.gateway.items().put_items(convert_list("items", body.items, Item::into_item)?).await?;
    EMPTY_RESPONSE
}

pub(super) async fn put_item(
    State(app): State<HttpState>,
    path: PathSegment,
    IfMatch(revision): IfMatch,
    StrictJson(body): StrictJson<Item>,
) -> EmptyResult {
    let item = body.into_item_for_path(&decode_segment(path)?)?;
    item.validate()?;
    match revision {
        Some(revision) => write_item_conditionally(&app, item.item_id.clone(), ItemWrite::Put(item), revision).await,
        None => {
            app.gateway.items().put_items(vec![item]).await.map_err(strip_batch_index)?;
            EMPTY_RESPONSE
        }
    }
}

async fn write_item_conditionally(app: &HttpState, item_id: ItemId, write: ItemWrite, revision: u64) -> EmptyResult {
    app.gateway.items().write_item_if_revision(item_id, write, revision).await.map_err(preconditions::to_http_error)?;
    EMPTY_RESPONSE
}

pub(super) async fn patch_items(
    State(app): State<HttpState>,
    StrictJson(body): StrictJson<ChangeItemsRequest>,
) -> JsonResult<ChangeItemsResponse> {
    let missing = app.gateway.items().change_items(convert_list("items", body.items, ItemChange::into_change)?).await?;
    Ok(axum::Json(ChangeItemsResponse { missing: missing.into_iter().map(Into::into).collect() }))
}

pub(super) async fn patch_item(
    State(app): State<HttpState>,
    path: PathSegment,
    IfMatch(revision): IfMatch,
    StrictJson(body): StrictJson<ItemChange>,
) -> EmptyResult {
    let (item_id, change) = body.into_change_for_path(&decode_segment(path)?)?;
    if let Some(revision) = revision {
        return write_item_conditionally(&app, item_id, ItemWrite::Change(change), revision).await;
    }
    let missing = app.gateway.items().change_items(vec![(item_id, change)]).await.map_err(strip_batch_index)?;
    if !missing.is_empty() {
        return Err(Error::new(ErrorKind::NotFound, "there is no such item").into());
    }
    EMPTY_RESPONSE
}

pub(super) async fn get_item(State(app): State<HttpState>, path: PathSegment) -> JsonWithEtag<Item> {
    let (state, revision) = app.gateway.items().get_item_with_revision(parse_item_id(path)?).await?;
    let taken_down_ms = state.taken_down_ms;
    let item = Item::from_state(state, &app.gateway.current_schema().attributes.items);
    Ok((preconditions::etag(revision), axum::Json(item.with_take_down_time(taken_down_ms))))
}

pub(super) async fn delete_item(
    State(app): State<HttpState>,
    path: PathSegment,
    IfMatch(revision): IfMatch,
    _: EmptyBody,
) -> EmptyResult {
    let item_id = parse_item_id(path)?;
    if let Some(revision) = revision {
        return write_item_conditionally(&app, item_id, ItemWrite::Delete, revision).await;
    }
    app.gateway.items().delete_item(item_id).await?;
    EMPTY_RESPONSE
}

/// Serves `POST /v1/items/{id}:take-down` and `:restore`. Only the last suffix is the action, because an id may contain
/// colons.
pub(super) async fn item_action(State(app): State<HttpState>, path: PathSegment, _: EmptyBody) -> EmptyResult {
    let text = decode_segment(path)?;
    let (id, is_taken_down) = match (text.strip_suffix(":take-down"), text.strip_suffix(":restore")) {
        (Some(id), _) => (id, true),
        (_, Some(id)) => (id, false),
        _ => return Err(HttpError::from(Error::invalid("path", "known actions on an item: :take-down, :restore"))),
    };
    app.gateway.items().set_taken_down(ItemId::new(id)?, is_taken_down).await?;
    EMPTY_RESPONSE
}
