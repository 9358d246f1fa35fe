//! Types of item and user attributes. Values are stored as text; if the schema declares a type, values that do not
//! match it are rejected.

use crate::id::UserId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

/// The separator in a list of tags.
pub const TAG_SEPARATOR: char = '|';
/// The separator between the numbers of a location or a vector.
pub const NUMBER_SEPARATOR: char = ',';
/// The longest vector. Sentence and image encoders give 384 to 4,096 numbers.
pub const MAX_VECTOR_LENGTH: u16 = 4_096;

/// The type of an attribute.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttributeType {
    Text,
    /// A list of tags separated by `|`, such as `red|blue`.
    Tags,
    /// A finite number: `9.5`.
    Number,
    /// An RFC 3339 time, a date, or milliseconds since 1970.
    Time,
    /// `true` or `false`.
    Flag,
    /// Latitude and longitude in degrees: `52.5,13.4`.
    Place,
    /// Exactly this many finite numbers: `0.1,-2,3.5`.
    Vector(u16),
    /// The id of a user, such as an item's owner. It is stored as that user's pseudonym. Only items can have one.
    User,
}

impl AttributeType {
    /// Checks that a value has this type.
    ///
    /// # Errors
    /// Returns a phrase that completes a message about the attribute, such as `must be a number`.
    pub fn check(self, value: &str) -> Result<(), String> {
        let is_valid = match self {
            AttributeType::Text => true,
            AttributeType::User => value.is_empty() || UserId::new(value).is_ok(),
            AttributeType::Tags => value.is_empty() || value.split(TAG_SEPARATOR).all(|tag| !tag.trim().is_empty()),
            AttributeType::Number => parse_number(value).is_some(),
            AttributeType::Time => parse_time_ms(value).is_some(),
            AttributeType::Flag => matches!(value, "true" | "false"),
            AttributeType::Place => parse_location(value).is_some(),
            AttributeType::Vector(length) => {
                parse_numbers(value).is_some_and(|numbers| numbers.len() == usize::from(length))
            }
        };
        let expected = match self {
            AttributeType::Text => "a text",
            AttributeType::User => "a user id",
            AttributeType::Tags => "tags, as in \"red|blue\"",
            AttributeType::Number => "a number",
            AttributeType::Time => "a time: RFC 3339, a date or milliseconds since 1970",
            AttributeType::Flag => "true or false",
            AttributeType::Place => "a place: latitude and longitude in degrees, as in \"52.5,13.4\"",
            AttributeType::Vector(_) => "a vector of the declared length, as in \"0.1,-2,3.5\"",
        };
        if is_valid { Ok(()) } else { Err(format!("must be {expected}")) }
    }

    /// Returns the categorical labels that models use for a value: each tag, a number's logarithmic bucket (two for
    /// each power of two), a location's cell of one degree, or the text itself. Times and vectors have no labels.
    pub fn labels(self, value: &str) -> Vec<String> {
        let normalize = |text: &str| Some(text.trim().to_lowercase()).filter(|text| !text.is_empty());
        let label = match self {
            AttributeType::Tags => return value.split(TAG_SEPARATOR).filter_map(normalize).collect(),
            AttributeType::Text | AttributeType::Flag | AttributeType::User => normalize(value),
            // The label is the sign, the exponent and the first bit of the mantissa, which give two buckets for each
            // power of two.
            AttributeType::Number => parse_number(value).map(|number| (number.to_bits() >> 51).to_string()),
            AttributeType::Place => parse_location(value).map(|[lat, lon]| format!("{},{}", lat.floor(), lon.floor())),
            AttributeType::Time | AttributeType::Vector(_) => None,
        };
        label.into_iter().collect()
    }

    /// Returns the most specific type that all values have, or `None` if there are no values.
    pub fn infer_from_values<'a>(values: impl Iterator<Item = &'a str> + Clone) -> Option<AttributeType> {
        let first = values.clone().next()?;
        let mut candidates =
            vec![AttributeType::Flag, AttributeType::Number, AttributeType::Time, AttributeType::Place];
        if let Some(numbers) = parse_numbers(first)
            && let Ok(length @ 3..=MAX_VECTOR_LENGTH) = u16::try_from(numbers.len())
        {
            candidates.push(AttributeType::Vector(length));
        }
        if values.clone().any(|value| value.contains(TAG_SEPARATOR)) {
            candidates.push(AttributeType::Tags);
        }

        let matching =
            candidates.into_iter().find(|candidate| values.clone().all(|value| candidate.check(value).is_ok()));
        Some(matching.unwrap_or(AttributeType::Text))
    }
}

/// Reads a finite number.
pub fn parse_number(text: &str) -> Option<f64> {
    text.trim().parse::<f64>().ok().filter(|number| number.is_finite())
}

/// Reads the finite numbers of a vector.
pub fn parse_numbers(text: &str) -> Option<Vec<f64>> {
    text.split(NUMBER_SEPARATOR).map(parse_number).collect()
}

/// Reads a latitude and a longitude in degrees.
pub fn parse_location(text: &str) -> Option<[f64; 2]> {
    <[f64; 2]>::try_from(parse_numbers(text)?).ok().filter(|[lat, lon]| lat.abs() <= 90.0 && lon.abs() <= 180.0)
}

/// Parses a number of milliseconds, an RFC 3339 time or a date into milliseconds since 1970. A time without an offset
/// is in UTC, and a date means its midnight.
pub fn parse_time_ms(text: &str) -> Option<i64> {
    if let Ok(timestamp_ms) = text.parse() {
        return Some(timestamp_ms);
    }
    if let Ok(timestamp) = text.parse::<jiff::Timestamp>() {
        return Some(timestamp.as_millisecond());
    }
    let since_epoch = text.parse::<jiff::civil::DateTime>().ok()?.duration_since(jiff::civil::date(1970, 1, 1).into());
    i64::try_from(since_epoch.as_millis()).ok()
}

impl fmt::Display for AttributeType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            AttributeType::Text => f.write_str("text"),
            AttributeType::Tags => f.write_str("tags"),
            AttributeType::Number => f.write_str("number"),
            AttributeType::Time => f.write_str("time"),
            AttributeType::Flag => f.write_str("flag"),
            AttributeType::Place => f.write_str("place"),
            AttributeType::User => f.write_str("user"),
            AttributeType::Vector(length) => write!(f, "vector {length}"),
        }
    }
}

impl FromStr for AttributeType {
    type Err = String;

    fn from_str(text: &str) -> Result<AttributeType, String> {
        use AttributeType::{Flag, Number, Place, Tags, Text, Time, User};
        let name = text.trim();
        if let Some(simple) =
            [Text, Tags, Number, Time, Flag, Place, User].into_iter().find(|ty| ty.to_string() == name)
        {
            return Ok(simple);
        }
        if let Some(length) = name.strip_prefix("vector ")
            && let Ok(length @ 1..=MAX_VECTOR_LENGTH) = length.trim().parse()
        {
            return Ok(AttributeType::Vector(length));
        }
        Err(format!(
            "{text:?} is not an attribute type; use text, tags, number, time, flag, place, user or `vector N`, where \
             N is 1 to {MAX_VECTOR_LENGTH}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_type_accepts_only_its_own_values() {
        for (declared, valid, invalid) in [
            ("tags", "red|light blue", "red||blue"),
            ("tags", "", "|"),
            ("number", "-9.5e3", "N/A"),
            ("time", "2026-01-02", "soon"),
            ("time", "2026-01-02T03:04:05Z", "32.12.2026"),
            ("flag", "true", "yes"),
            ("place", "52.5,13.4", "13.4"),
            ("place", "-90, 180", "91,0"),
            ("vector 3", "0.1,-2,3.5", "0.1,-2"),
            ("vector 1", "7", "inf"),
        ] {
            let attribute_type: AttributeType = declared.parse().unwrap();
            assert_eq!((attribute_type.to_string().as_str(), attribute_type.check(valid)), (declared, Ok(())));
            assert!(attribute_type.check(invalid).is_err(), "{declared}: {invalid}");
        }
        assert!(["vector 0", "vector 4097", "vector", "int"].iter().all(|text| text.parse::<AttributeType>().is_err()));
    }

    #[test]
    fn the_type_of_a_column_is_the_narrowest_that_fits_all() {
        let inferred_type =
            |values: &[&str]| AttributeType::infer_from_values(values.iter().copied()).map(|found| found.to_string());
        assert_eq!(inferred_type(&["true", "false"]).as_deref(), Some("flag"));
        assert_eq!(inferred_type(&["1", "9.5"]).as_deref(), Some("number"));
        assert_eq!(inferred_type(&["1", "n/a"]).as_deref(), Some("text"));
        assert_eq!(inferred_type(&["2026-01-02", "2026-01-02T03:04:05Z"]).as_deref(), Some("time"));
        assert_eq!(inferred_type(&["52.5,13.4"]).as_deref(), Some("place"));
        assert_eq!(inferred_type(&["1,2,3", "4,5,6"]).as_deref(), Some("vector 3"));
        assert_eq!(inferred_type(&["red|blue", "red"]).as_deref(), Some("tags"));
        assert_eq!(inferred_type(&[]), None);
    }
}
