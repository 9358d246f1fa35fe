//! Names that serde knows of a type: the variants of an enumeration, the fields of a struct. So a schema of a type of
//! `docent-types` needs no list of its own.

use serde::de::{self, Deserialize, Deserializer, Visitor};
use serde::forward_to_deserialize_any;
use std::fmt::{self, Display};

/// The variants or fields of `T`, as JSON has them; none of a type that has neither.
pub(crate) fn for_type<T: for<'de> Deserialize<'de>>() -> &'static [&'static str] {
    T::deserialize(NameProbe).err().map_or(&[], |CapturedNames(names)| names)
}

/// Holds no data. A type that wants to read itself from here says its names first.
struct NameProbe;

/// The names, as the error that ends the attempt.
#[derive(Debug)]
struct CapturedNames(&'static [&'static str]);

impl Display for CapturedNames {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl std::error::Error for CapturedNames {}

impl de::Error for CapturedNames {
    fn custom<T: Display>(_: T) -> CapturedNames {
        CapturedNames(&[])
    }
}

impl<'de> Deserializer<'de> for NameProbe {
    type Error = CapturedNames;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, CapturedNames> {
        Err(CapturedNames(&[]))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, CapturedNames> {
        Err(CapturedNames(variants))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> Result<V::Value, CapturedNames> {
        Err(CapturedNames(fields))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
        newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}
