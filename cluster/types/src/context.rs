//! The circumstances of a query or of a like, as clients state them and as models read them.

use crate::error::{Error, Result};
use crate::event;
use crate::schema::attribute::parse_location;
use std::collections::BTreeMap;

/// Key of a latitude and a longitude in degrees.
pub const LOCATION_KEY: &str = "place";
/// Key of the hour, 0 to 23.
pub const HOUR_KEY: &str = "hour";
/// Key of one of the [`WEEKDAYS`].
pub const WEEKDAY_KEY: &str = "weekday";
/// Values of [`WEEKDAY_KEY`].
pub const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// A request's context, with the keys and values that events have in theirs.
pub type RequestContext = BTreeMap<String, String>;
/// Hashes of a key and of its value.
pub type ContextFeature = (u32, u32);

/// A context as models read it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct EncodedContext {
    pub features: Vec<ContextFeature>,
    /// Latitude and longitude in degrees.
    pub location: Option<[f32; 2]>,
    /// The position at which a liked item was shown, from 0.
    pub position: Option<u32>,
}

/// A user's training input beside the positives.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UserSideFeatures {
    pub attribute_features: Vec<ContextFeature>,
    /// The context of each item's newest like, if it has one, by the item's fingerprint.
    pub contexts: BTreeMap<u64, EncodedContext>,
}

/// Checks the sizes of a request's context, and its place.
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
