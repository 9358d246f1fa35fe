//! Points in time, as milliseconds or as RFC 3339 text.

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

/// Serializes a time as an RFC 3339 string, or as milliseconds if it is outside that format's range.
pub(crate) fn text<S: Serializer>(time: &Option<Timestamp>, serializer: S) -> Result<S::Ok, S::Error> {
    match time.map(|time| jiff::Timestamp::from_millisecond(time.0)) {
        Some(Ok(timestamp)) => serializer.collect_str(&timestamp),
        _ => time.serialize(serializer),
    }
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
        let parsed: Result<jiff::Timestamp, _> = text.parse();
        parsed
            .map(|timestamp| Timestamp(timestamp.as_millisecond()))
            .map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }
}

impl PartialSchema for Timestamp {
    fn schema() -> RefOr<Schema> {
        let text = ObjectBuilder::new()
            .schema_type(Type::String)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime)));
        let description = "A time: RFC 3339 text, or milliseconds since 1970. Requests may use either.";
        AnyOfBuilder::new().item(text).item(i64::schema()).description(Some(description)).into()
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
}
