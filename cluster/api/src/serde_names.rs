//! Reads the names of an enumeration's variants or a struct's fields from its `Deserialize` implementation, so that the
//! schemas of types from `docent-types` need not repeat them.

use serde::de::{self, Deserialize, Deserializer, Visitor};
use serde::forward_to_deserialize_any;
use std::fmt::{self, Display};

/// Returns the JSON names of the variants or fields of `T`, or nothing if `T` is neither an enumeration nor a struct.
pub(crate) fn for_type<T: for<'de> Deserialize<'de>>() -> &'static [&'static str] {
    T::deserialize(NameProbe).err().map_or(&[], |CapturedNames(names)| names)
}

/// A deserializer without data. A derived `Deserialize` passes it the type's names before reading anything.
struct NameProbe;

/// Carries the names out of the deserializer as the error that ends deserialization.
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
