//! Points in time, as milliseconds or as RFC 3339 text.

use jiff::fmt::temporal::Pieces;
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use utoipa::openapi::schema::{AnyOfBuilder, KnownFormat, ObjectBuilder, SchemaFormat, Type};
use utoipa::openapi::{RefOr, Schema};
use utoipa::{PartialSchema, ToSchema};

/// A time in milliseconds since 1970. It is parsed from a number or an RFC 3339 string, and serialized as a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct Timestamp(pub i64);

impl Timestamp {
    /// Returns the timestamp if it can be formatted as RFC 3339, which covers the years -9999 to 9999 here.
    pub(crate) fn from_ms_checked(ms: i64) -> Option<Timestamp> {
        jiff::Timestamp::from_millisecond(ms).ok().map(|_| Timestamp(ms))
    }
}

/// The first instant of the year 0. RFC 3339 has no negative years.
const MIN_RFC_3339_MS: i64 = -62_167_219_200_000;

/// Serializes a time as an RFC 3339 string, or as milliseconds if it is outside that format's range.
pub(crate) fn text<S: Serializer>(time: &Option<Timestamp>, serializer: S) -> Result<S::Ok, S::Error> {
    let writable_time = time.filter(|time| time.0 >= MIN_RFC_3339_MS);
    match writable_time.map(|time| jiff::Timestamp::from_millisecond(time.0)) {
        Some(Ok(timestamp)) => serializer.collect_str(&timestamp),
        _ => time.serialize(serializer),
    }
}

/// Parses an RFC 3339 time. One on the last two days of the year 9999, which often stands for "never", may lie beyond
/// jiff's range, and becomes the end of that range.
fn parse_text(text: &str) -> Option<jiff::Timestamp> {
    if let Ok(timestamp) = text.parse() {
        return Some(timestamp);
    }
    let pieces = Pieces::parse(text).ok()?;
    let is_complete = pieces.time().is_some() && pieces.offset().is_some();
    (is_complete && pieces.date().year() == 9999)
        .then(|| jiff::Timestamp::constant(jiff::Timestamp::MAX.as_second(), 0))
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        deserializer.deserialize_any(TimestampVisitor)
    }
}

struct TimestampVisitor;

impl Visitor<'_> for TimestampVisitor {
    type Value = Timestamp;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an RFC 3339 time or milliseconds since 1970")
    }

    fn visit_i64<E: Error>(self, ms: i64) -> Result<Timestamp, E> {
        Ok(Timestamp(ms))
    }

    fn visit_u64<E: Error>(self, ms: u64) -> Result<Timestamp, E> {
        // Saturating makes validation reject the value as too far in the future, with the name of the field.
        Ok(Timestamp(i64::try_from(ms).unwrap_or(i64::MAX)))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Timestamp, E> {
        let timestamp = parse_text(text).ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))?;
        Ok(Timestamp(timestamp.as_millisecond()))
    }
}

impl PartialSchema for Timestamp {
    fn schema() -> RefOr<Schema> {
        let text = ObjectBuilder::new()
            .schema_type(Type::String)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime)));
        let description = "A time: RFC 3339 text, or milliseconds since 1970. Requests may use either.";
        let ms = ObjectBuilder::new().schema_type(Type::Integer).minimum(Some(i64::MIN)).maximum(Some(u64::MAX));
        AnyOfBuilder::new().item(text).item(ms).description(Some(description)).into()
    }
}

impl ToSchema for Timestamp {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_is_rfc_3339_or_milliseconds() {
        let parse = serde_json::from_str::<Timestamp>;
        for (json, ms) in
            [("1500", 1_500), ("-1", -1), ("\"1970-01-01T00:00:01.5Z\"", 1_500), ("\"1970-01-01T02:00:00+02:00\"", 0)]
        {
            assert_eq!(parse(json).unwrap(), Timestamp(ms), "{json}");
        }
        assert!(parse("1.5").is_err());
        assert!(parse("\"2020-01-01\"").is_err());
    }

    #[test]
    fn the_last_second_of_rfc_3339_is_accepted_and_can_be_read_back() {
        let time: Timestamp = serde_json::from_str("\"9999-12-31T23:59:59Z\"").unwrap();
        assert_eq!(Timestamp::from_ms_checked(time.0), Some(time));
        assert!(serde_json::from_str::<Timestamp>("\"9999-12-31T23:59:59\"").is_err());
    }

    #[test]
    fn a_time_before_the_year_0_is_written_in_milliseconds() {
        let write = |ms| text(&Some(Timestamp(ms)), serde_json::value::Serializer).unwrap();
        assert_eq!(write(MIN_RFC_3339_MS), "0000-01-01T00:00:00Z");
        assert_eq!(write(MIN_RFC_3339_MS - 1), MIN_RFC_3339_MS - 1);
    }
}
