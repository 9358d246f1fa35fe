//! Sizes in flags and files, which are a number of bytes or a text such as `10 GiB`.

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::str::FromStr;

const EXPECTED: &str = "expected a size such as 500MB or 10GiB";
const UNITS: [(&str, u64); 4] = [("GiB", 1 << 30), ("GB", 1_000_000_000), ("MiB", 1 << 20), ("MB", 1_000_000)];

/// A number of bytes. It is written with a unit only if that is exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ByteSize(pub(crate) u64);

impl FromStr for ByteSize {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ByteSize, Self::Err> {
        parse_size::parse_size(text).map(ByteSize).map_err(|_| EXPECTED)
    }
}

impl Serialize for ByteSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let (unit, bytes) = UNITS.into_iter().find(|(_, bytes)| self.0.is_multiple_of(*bytes)).unwrap_or(("B", 1));
        serializer.collect_str(&format_args!("{} {unit}", self.0 / bytes))
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<ByteSize, D::Error> {
        match toml::Value::deserialize(deserializer)? {
            toml::Value::Integer(bytes @ 0..) => Ok(ByteSize(bytes.unsigned_abs())),
            toml::Value::String(text) => text.parse().map_err(D::Error::custom),
            _ => Err(D::Error::custom(EXPECTED)),
        }
    }
}
