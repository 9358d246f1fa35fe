//! Handlers of events, users and items.

use super::body::{Empty, Json};
use super::guard::{self, IfMatch};
use super::problem::Problem;
use super::query::EventsPage;
use super::{Answer, App, Segment, segment};
use crate::events::Draft;
use crate::guard::{ItemWrite, Wanted};
use axum::extract::State;
use axum::extract::rejection::PathRejection;
use axum::http::HeaderName;
use docent_api::Nothing;
use docent_api::events::{Event, EventResults, Events, TakenBack, UserEvents};
use docent_api::items::{Item, ItemChange, ItemChanges, Items, MissingItems};
use docent_api::users::{Blocks, Consent, Merge, Merged, User, UserChange, Users};
use docent_placement::hash::{revision_of_item, revision_of_user};
use docent_proto::convert::item_ids;
use docent_types::command::Which;
use docent_types::schema::check_attributes;
use docent_types::user::{self, Profile};
use docent_types::{Error, EventId, ItemId, Kind, UserId};

/// The response to a write that returns no data.
type Done = Answer<Nothing>;

/// Events of a page where the client does not say.
const EVENTS_DEFAULT: u32 = 100;
const DONE: Done = Ok(axum::Json(Nothing {}));

/// An object with its `ETag`.
type Tagged<T> = Result<([(HeaderName, String); 1], axum::Json<T>), Problem>;

fn user_id(path: Segment) -> Result<UserId, Problem> {
    Ok(UserId::new(segment(path)?)?)
}

fn item_id(path: Segment) -> Result<ItemId, Problem> {
    Ok(ItemId::new(segment(path)?)?)
}

/// The error of a batch of one, whose client sent no list.
fn alone(error: Error) -> Error {
    let field = error.field.map(|field| field.strip_prefix("items[0].").unwrap_or(&field).to_owned());
    Error { field, ..error }
}

/// Converts every element; the error names its place.
fn list<T, U>(field: &str, values: Vec<T>, convert: impl Fn(T) -> Result<U, Error>) -> Result<Vec<U>, Problem> {
    let one = |(i, value)| convert(value).map_err(|error| Problem::from(error.at(&format!("{field}[{i}]"))));
    values.into_iter().enumerate().map(one).collect()
}

impl From<Event> for Draft {
    fn from(event: Event) -> Draft {
        Draft {
            event_id: event.event_id,
            user_id: event.user_id,
            item_id: event.item_id,
            event_type: event.event_type,
            value: event.value,
            timestamp_ms: event.timestamp.map(|timestamp| timestamp.0),
            session_id: event.session_id,
            recommendation_id: event.recommendation_id,
            position: event.position,
            context: event.context,
            // The number of another cluster's import would be taken for one of this.
            import: None,
        }
    }
}

pub(super) async fn post_events(State(app): State<App>, Json(body): Json<Events>) -> Answer<EventResults> {
    let ingested = app.gateway.ingest(body.events.into_iter().map(Into::into).collect(), body.replace).await?;
    Ok(axum::Json(ingested.into()))
}

pub(super) async fn put_users(State(app): State<App>, Json(body): Json<Users>) -> Done {
    let profile = |user: docent_api::users::Profile| {
        Ok(Profile { user_id: UserId::new(user.user_id)?, attributes: user.attributes })
    };
    app.gateway.put_users(list("users", body.users, profile)?).await?;
    DONE
}

pub(super) async fn put_user(
    State(app): State<App>,
    path: Segment,
    IfMatch(revision): IfMatch,
    Json(body): Json<User>,
) -> Done {
    let user_id = user_id(path)?;
    body.check(user_id.as_str())?;
    let profile = Profile { user_id: user_id.clone(), attributes: body.attributes };
    profile.validate()?;
    check_attributes(&app.gateway.known_schema().attributes.users, &profile.attributes)?;
    let blocks = body.blocks.map(|blocks| item_ids("blocks", blocks)).transpose()?;
    if let Some(revision) = revision {
        let wanted = Wanted { attributes: profile.attributes, consent: body.consent.map(Into::into), blocks };
        app.gateway.put_user_if(user_id, wanted, revision).await.map_err(guard::problem)?;
        return DONE;
    }
    // What the user refuses first: it holds whatever becomes of the rest.
    if let Some(consent) = body.consent {
        app.gateway.set_consent(user_id.clone(), consent.into()).await?;
    }
    if let Some(blocks) = blocks {
        app.gateway.set_blocks(user_id, blocks).await?;
    }
    app.gateway.put_users(vec![profile]).await?;
    DONE
}

/// A change of a user, with checked ids.
fn user_change(change: UserChange) -> Result<user::UserChange, Error> {
    let UserChange { attributes, consent, block, unblock } = change;
    Ok(user::UserChange {
        attributes,
        collect: consent.collect,
        recommend: consent.recommend,
        train: consent.train,
        block: item_ids("block", block)?,
        unblock: item_ids("unblock", unblock)?,
    })
}

pub(super) async fn patch_user(
    State(app): State<App>,
    path: Segment,
    IfMatch(revision): IfMatch,
    Json(body): Json<UserChange>,
) -> Done {
    let (user_id, change) = (user_id(path)?, user_change(body)?);
    match revision {
        Some(revision) => app.gateway.change_user_if(user_id, change, revision).await.map_err(guard::problem)?,
        None => app.gateway.change_user(user_id, change).await?,
    }
    DONE
}

pub(super) async fn get_user(State(app): State<App>, path: Segment) -> Tagged<User> {
    let user = app.gateway.get_user(user_id(path)?).await?;
    Ok((guard::etag(revision_of_user(user.clone())), axum::Json(user.into())))
}

pub(super) async fn delete_user(State(app): State<App>, path: Segment, IfMatch(revision): IfMatch, _: Empty) -> Done {
    let user_id = user_id(path)?;
    match revision {
        Some(revision) => app.gateway.delete_user_if(user_id, revision).await.map_err(guard::problem)?,
        None => app.gateway.delete_user(user_id).await?,
    }
    DONE
}

pub(super) async fn get_events(State(app): State<App>, path: Segment, page: EventsPage) -> Answer<UserEvents> {
    if page.item_id.is_some() {
        return Err(Error::invalid("item_id", "item_id is for DELETE; this path takes n and after").into());
    }
    let after = page.after.map(EventId::new).transpose()?;
    let (events, next) = app.gateway.user_events(user_id(path)?, after, page.n.unwrap_or(EVENTS_DEFAULT)).await?;
    let events = events.into_iter().map(Into::into).collect();
    Ok(axum::Json(UserEvents { events, next: next.map(Into::into) }))
}

/// `DELETE /v1/users/{id}/events?item_id=...`. Without an item it is refused: everything of a user is erased by its own request.
pub(super) async fn delete_events_of_item(
    State(app): State<App>,
    path: Segment,
    page: EventsPage,
) -> Answer<TakenBack> {
    let (Some(item_id), None, None) = (page.item_id, page.n, page.after) else {
        return Err(Error::invalid("item_id", "specify the item with ?item_id=ID and no other parameters").into());
    };
    let events = app.gateway.take_back(user_id(path)?, Which::Item(ItemId::new(item_id)?)).await?;
    Ok(axum::Json(TakenBack { events }))
}

pub(super) async fn delete_event(
    State(app): State<App>,
    path: Result<axum::extract::Path<(String, String)>, PathRejection>,
    _: Empty,
) -> Answer<TakenBack> {
    let encoding = |_| Problem::from(Error::invalid("path", "the path is not percent-encoded UTF-8"));
    let axum::extract::Path((user_id, event_id)) = path.map_err(encoding)?;
    let events = Which::Ids(vec![EventId::new(event_id)?]);
    let events = app.gateway.take_back(UserId::new(user_id)?, events).await?;
    Ok(axum::Json(TakenBack { events }))
}

pub(super) async fn merge_user(State(app): State<App>, path: Segment, Json(body): Json<Merge>) -> Answer<Merged> {
    let visitor = UserId::new(body.from).map_err(|error| Error { field: Some("from".to_owned()), ..error })?;
    Ok(axum::Json(app.gateway.merge_user(visitor, user_id(path)?).await?.into()))
}

pub(super) async fn put_consent(State(app): State<App>, path: Segment, Json(body): Json<Consent>) -> Done {
    app.gateway.set_consent(user_id(path)?, body.into()).await?;
    DONE
}

pub(super) async fn get_consent(State(app): State<App>, path: Segment) -> Answer<Consent> {
    Ok(axum::Json(app.gateway.get_user(user_id(path)?).await?.consent.into()))
}

pub(super) async fn put_blocks(State(app): State<App>, path: Segment, Json(body): Json<Blocks>) -> Done {
    let blocks = item_ids("item_ids", body.item_ids)?;
    app.gateway.set_blocks(user_id(path)?, blocks).await?;
    DONE
}

pub(super) async fn get_blocks(State(app): State<App>, path: Segment) -> Answer<Blocks> {
    let blocks = app.gateway.get_user(user_id(path)?).await?.blocks;
    Ok(axum::Json(Blocks { item_ids: blocks.into_iter().map(Into::into).collect() }))
}

pub(super) async fn put_items(State(app): State<App>, Json(body): Json<Items>) -> Done {
    app.gateway.put_items(list("items", body.items, Item::named)?).await?;
    DONE
}

pub(super) async fn put_item(
    State(app): State<App>,
    path: Segment,
    IfMatch(revision): IfMatch,
    Json(body): Json<Item>,
) -> Done {
    let item = body.of(&segment(path)?)?;
    item.validate()?;
    match revision {
        Some(revision) => write_if(&app, item.item_id.clone(), ItemWrite::Put(item), revision).await,
        None => {
            app.gateway.put_items(vec![item]).await.map_err(alone)?;
            DONE
        }
    }
}

async fn write_if(app: &App, item_id: ItemId, write: ItemWrite, revision: u64) -> Done {
    app.gateway.write_item_if(item_id, write, revision).await.map_err(guard::problem)?;
    DONE
}

pub(super) async fn patch_items(State(app): State<App>, Json(body): Json<ItemChanges>) -> Answer<MissingItems> {
    let missing = app.gateway.change_items(list("items", body.items, ItemChange::named)?).await?;
    Ok(axum::Json(MissingItems { missing: missing.into_iter().map(Into::into).collect() }))
}

pub(super) async fn patch_item(
    State(app): State<App>,
    path: Segment,
    IfMatch(revision): IfMatch,
    Json(body): Json<ItemChange>,
) -> Done {
    let (item_id, change) = body.of(&segment(path)?)?;
    if let Some(revision) = revision {
        return write_if(&app, item_id, ItemWrite::Change(change), revision).await;
    }
    let missing = app.gateway.change_items(vec![(item_id, change)]).await.map_err(alone)?;
    match missing.is_empty() {
        true => DONE,
        false => Err(Error::new(Kind::NotFound, "there is no such item").into()),
    }
}

pub(super) async fn get_item(State(app): State<App>, path: Segment) -> Tagged<Item> {
    let state = app.gateway.get_item(item_id(path)?).await?;
    Ok((guard::etag(revision_of_item(state.clone())), axum::Json(state.into())))
}

pub(super) async fn delete_item(State(app): State<App>, path: Segment, IfMatch(revision): IfMatch, _: Empty) -> Done {
    let item_id = item_id(path)?;
    if let Some(revision) = revision {
        return write_if(&app, item_id, ItemWrite::Delete, revision).await;
    }
    app.gateway.delete_item(item_id).await?;
    DONE
}

/// `POST /v1/items/{id}:take-down` and `:restore`. Only the last suffix is the action: an id may contain colons.
pub(super) async fn item_action(State(app): State<App>, path: Segment, _: Empty) -> Done {
    let text = segment(path)?;
    let (id, is_taken_down) = match (text.strip_suffix(":take-down"), text.strip_suffix(":restore")) {
        (Some(id), _) => (id, true),
        (_, Some(id)) => (id, false),
        _ => return Err(Problem::from(Error::invalid("path", "known actions on an item: :take-down, :restore"))),
    };
    app.gateway.take_down(ItemId::new(id)?, is_taken_down).await?;
    DONE
}
