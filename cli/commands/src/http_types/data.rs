//! Conversions of events, items and users.

use super::fields::non_empty;
use docent_api::Timestamp;
use docent_api::attributes::Attributes;
use docent_api::events::Event;
use docent_api::items::Item;
use docent_api::users::User;
use docent_proto::v1;
use docent_types::schema::AttributeTypes;
use docent_types::user::Consent;

/// Converts an event to the form that `POST /v1/events` and `docent import jsonl` accept.
pub fn event(event: &v1::Event) -> Event {
    Event {
        event_id: non_empty(&event.event_id),
        user_id: event.user_id.clone(),
        item_id: event.item_id.clone(),
        event_type: non_empty(&event.r#type),
        value: event.value,
        timestamp: event.timestamp_ms.map(Timestamp),
        session_id: non_empty(&event.session_id),
        recommendation_id: non_empty(&event.recommendation_id),
        position: event.position,
        context: event.context.clone(),
        // The number of an import has no meaning in the cluster that an exported event is loaded into.
        import: None,
    }
}

/// Converts an item, including whether it is taken down and its number of events.
pub fn item(item: &v1::Item, types: &AttributeTypes) -> Item {
    let metadata = item_metadata(item, types).with_take_down_time(item.taken_down_ms);
    Item { is_taken_down: Some(item.is_taken_down), events: Some(item.events), ..metadata }
}

/// Converts only the fields of an item that a client writes.
pub(super) fn item_metadata(item: &v1::Item, types: &AttributeTypes) -> Item {
    Item {
        item_id: Some(item.item_id.clone()),
        title: non_empty(&item.title),
        categories: item.categories.clone(),
        description: non_empty(&item.description),
        published: item.published_ms.map(Timestamp),
        available_from: item.available_from_ms.map(Timestamp),
        expires_at: item.expires_ms.map(Timestamp),
        attributes: Attributes::new(item.attributes.clone(), types),
        is_taken_down: None,
        taken_down_at: None,
        events: None,
    }
}

/// Converts a user. A user without recorded consent allows everything.
pub fn user(user: &v1::User, types: &AttributeTypes) -> User {
    let consent = user.consent.map(Consent::from).unwrap_or_default();
    User {
        user_id: Some(user.user_id.clone()),
        attributes: Attributes::new(user.attributes.clone(), types),
        consent: Some(consent.into()),
        blocks: Some(user.blocks.clone()),
        events: Some(user.events),
        merged_into: non_empty(&user.merged_into),
        merged: user.merged.clone(),
        last_erased_ms: user.last_erased_ms.and_then(|erased_ms| u64::try_from(erased_ms).ok()),
        opt_out_periods: user.opt_out_periods.clone(),
    }
}
