//! The context of a query or an event, such as device, time or location, as clients send it and as models read it.

use crate::error::{Error, Result};
use crate::event;
use crate::schema::attribute::parse_location;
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
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EncodedContext {
    pub features: Vec<ContextFeature>,
    /// Latitude and longitude in degrees.
    pub location: Option<[f32; 2]>,
    /// The position in the list at which a liked item was shown, counted from 1.
    pub position: Option<u32>,
}

/// A user's training input other than the liked items: attributes, and the contexts of the likes.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UserSideFeatures {
    pub attribute_features: Vec<ContextFeature>,
    /// The context of each item's newest like, if it has one, by the item's fingerprint.
    pub contexts: BTreeMap<u64, EncodedContext>,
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
