//! Fields that were added to a struct or a variant after its layout was released.

use super::NUMBERED_FIELDS_FORMAT;
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::marker::PhantomData;

/// Declares a field of [`NUMBERED_FIELDS_FORMAT`] with this number. Each later format gets such an alias.
pub type FieldSince34<const NUMBER: u8> = AddedField<NUMBERED_FIELDS_FORMAT, NUMBER>;

/// A field that format 35 has added.
pub type FieldSince35<const NUMBER: u8> = AddedField<35, NUMBER>;

/// A field that format 36 has added.
pub type FieldSince36<const NUMBER: u8> = AddedField<36, NUMBER>;

/// The serde adapter for a field that `FORMAT` has added.
///
/// The type's original fields have the numbers from 1, so `NUMBER` must be greater than their count. The field may be
/// declared anywhere among them. While it has its default value, which must be `None`, empty, zero or false, it is not
/// written and the value keeps the bytes that it had before the field existed. JSON and TOML see an ordinary field.
///
/// ```
/// use docent_types::codec::{self, FieldSince34};
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Lamp {
///     watts: u32,
///     #[serde(with = "FieldSince34::<2>")]
///     colour: Option<String>,
/// }
///
/// assert_eq!(*codec::encode(&Lamp { watts: 40, colour: None }), [33, 40]);
/// assert_eq!(codec::encode(&Lamp { watts: 40, colour: Some("red".to_owned()) })[0], 34);
/// ```
#[derive(Debug)]
pub struct AddedField<const FORMAT: u8, const NUMBER: u8>;

impl<const FORMAT: u8, const NUMBER: u8> AddedField<FORMAT, NUMBER> {
    /// serde has no field numbers, so they reach the encoder and the decoder as a type name that no real type can have.
    const MARKER: &str = match str::from_utf8(&[b'#', FORMAT, NUMBER]) {
        Ok(marker) => marker,
        Err(_) => panic!("formats and field numbers must be below 128"),
    };

    pub fn serialize<T: Serialize + Default + PartialEq, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() && *value == T::default() {
            return serializer.serialize_unit_struct(Self::MARKER);
        }
        serializer.serialize_newtype_struct(Self::MARKER, value)
    }

    pub fn deserialize<'de, T: Deserialize<'de> + Default, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<T, D::Error> {
        let visitor = AddedFieldVisitor(PhantomData);
        if deserializer.is_human_readable() {
            // JSON and TOML ignore the name. The test of the released layouts reads the format and the number from it.
            return deserializer.deserialize_newtype_struct(std::any::type_name::<(Self, T)>(), visitor);
        }
        deserializer.deserialize_unit_struct(Self::MARKER, visitor)
    }
}

/// The parameters of an [`AddedField`].
pub(super) struct FieldMarker {
    pub(super) format: u8,
    pub(super) number: u32,
}

impl FieldMarker {
    /// Returns `None` for the name of a real type.
    pub(super) fn parse(type_name: &str) -> Option<FieldMarker> {
        let &[b'#', format, number] = type_name.as_bytes() else { return None };
        Some(FieldMarker { format, number: number.into() })
    }
}

/// Receives a unit if the field is absent, and a newtype if it is present.
struct AddedFieldVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de> + Default> Visitor<'de> for AddedFieldVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an optional field")
    }

    fn visit_unit<E>(self) -> Result<T, E> {
        Ok(T::default())
    }

    fn visit_newtype_struct<D: Deserializer<'de>>(self, deserializer: D) -> Result<T, D::Error> {
        T::deserialize(deserializer)
    }
}
