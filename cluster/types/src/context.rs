//! The context of a query or an event, such as device, time or location, as clients send it and as models read it.

use crate::error::{Error, Result};
use crate::event;
use crate::schema::attribute::parse_location;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The context key for a latitude and a longitude in degrees.
pub const LOCATION_KEY: &str = "place";
/// The context key for the hour of the day, 0 to 23.
pub const HOUR_KEY: &str = "hour";
/// The context key for one of the [`WEEKDAYS`].
pub const WEEKDAY_KEY: &str = "weekday";
/// Values of [`WEEKDAY_KEY`].
pub const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// A request's context. It uses the same keys and values as the context of events.
pub type RequestContext = BTreeMap<String, String>;
/// A categorical feature: the hash of a key and the hash of its value.
pub type ContextFeature = (u32, u32);

/// A context as models read it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EncodedContext {
    pub features: Vec<ContextFeature>,
    /// Latitude and longitude in degrees.
    pub location: Option<[f32; 2]>,
    /// The position in the list at which a liked item was shown, counted from 1.
    pub position: Option<u32>,
}

/// What training keeps of a positive event, apart from its item and its time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventDetails {
    /// The event's context, as an index into [`UserSideFeatures::contexts`] plus 1, or 0 if it has none.
    pub context_number: u32,
    /// The event's type, as its index among the schema's types in order of their names.
    pub event_type: u8,
    /// True for a like with a recommendation id, and for those of the same item that are attributed to it.
    pub is_recommended: bool,
    /// The event's session, as a number from 1 that is unique among the user's sessions, or 0 if it has none. A user's
    /// sessions beyond the 65,535th share the last number.
    pub session: u16,
}

/// A positive event on an item that the same user liked again later.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct RepeatedEvent {
    pub item_fingerprint: u64,
    /// The event time, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The event's [signal](crate::schema::Schema::signal), above 0.
    pub weight: f32,
    pub details: EventDetails,
}

/// An item that a user has disliked or rated as neutral, and does not like.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct BadRating {
    pub item_fingerprint: u64,
    /// The time of the newest such event, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
}

/// A user's training input other than the newest like of each item.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct UserSideFeatures {
    pub attribute_features: Vec<ContextFeature>,
    /// The contexts of the user's events. Consecutive events mostly share one.
    pub contexts: Vec<EncodedContext>,
    /// All positive events except the newest of each item, sorted by fingerprint and time.
    pub repeated_events: Vec<RepeatedEvent>,
    /// True if the user's likes are all the claims of pages. Anybody can make up such users.
    pub is_unnamed: bool,
    /// True for an unnamed user who is also a newcomer.
    pub is_unproven: bool,
    /// The [types](EventDetails::event_type) of which the user has likes that are all the claims of pages, sorted.
    pub claimed_types: Vec<u8>,
    /// Sorted by fingerprint. The claims of pages are left out.
    pub bad_ratings: Vec<BadRating>,
    /// True for a newcomer with bad ratings.
    pub is_new_rater: bool,
}

impl UserSideFeatures {
    /// Returns the context of one of the user's events, if it has one.
    pub fn context(&self, event: EventDetails) -> Option<&EncodedContext> {
        self.contexts.get(event.context_number.checked_sub(1)? as usize)
    }
}

/// Checks the size limits of a request's context and the format of its location.
///
/// # Errors
/// `Invalid`, naming the key.
pub fn validate(context: &RequestContext) -> Result<()> {
    event::validate_attributes("context", context)?;
    match context.get(LOCATION_KEY) {
        Some(text) if !text.is_empty() && parse_location(text).is_none() => {
            Err(Error::invalid("context.place", "place must be a latitude and a longitude in degrees, as in 52.5,13.4"))
        }
        _ => Ok(()),
    }
}
