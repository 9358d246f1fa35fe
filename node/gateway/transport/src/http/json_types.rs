//! Makes serde agree with JSON Schema on what an object is, and what an integer is.
//!
//! - A derived `Deserialize` also reads a struct from a list of its fields in order. `[]` would thus be a valid item
//!   that erases all metadata, and `[true, false, true]` a consent.
//! - serde does not read an integer from `10.0`, although that is the same JSON number as `10`, and languages without
//!   an integer type write it.
//!
//! serde has no attributes for either, so [`JsonSchemaAdapter`] wraps the deserializer, and everything through which a
//! nested value is reached.

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use std::fmt;

/// From this magnitude on, a number with a fraction or an exponent may have lost digits when it was parsed.
const MIN_INEXACT_INTEGER: f64 = (1_u64 << f64::MANTISSA_DIGITS) as f64;

/// Behaves like the wrapped deserializer, visitor, seed or collection, except that it reads a struct only from an
/// object, and presents whole numbers as integers.
pub(super) struct JsonSchemaAdapter<T>(pub(super) T);

/// Implements methods of `Deserializer` that only wrap the visitor.
macro_rules! wrap_visitor {
    ($($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, D::Error> {
            self.0.$method(JsonSchemaAdapter(visitor))
        }
    )+};
}

/// Implements methods of `Deserializer` that need no wrapped visitor, because they read no struct or integer of the
/// API.
macro_rules! forward_methods {
    ($($method:ident($($argument:ident: $type:ty),*))+) => {$(
        fn $method<V: Visitor<'de>>(self, $($argument: $type,)* visitor: V) -> Result<V::Value, D::Error> {
            self.0.$method($($argument,)* visitor)
        }
    )+};
}

impl<'de, D: Deserializer<'de>> Deserializer<'de> for JsonSchemaAdapter<D> {
    type Error = D::Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, D::Error> {
        self.0.deserialize_map(JsonSchemaAdapter(visitor))
    }

    wrap_visitor! {
        deserialize_any deserialize_map deserialize_seq deserialize_option
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
    }

    forward_methods! {
        deserialize_ignored_any() deserialize_identifier() deserialize_unit() deserialize_bool()
        deserialize_f32() deserialize_f64()
        deserialize_char() deserialize_str() deserialize_string() deserialize_bytes() deserialize_byte_buf()
        deserialize_unit_struct(name: &'static str)
        deserialize_newtype_struct(name: &'static str)
        deserialize_tuple(length: usize)
        deserialize_tuple_struct(name: &'static str, length: usize)
        deserialize_enum(name: &'static str, variants: &'static [&'static str])
    }
}

/// Has only the methods that serde_json calls.
impl<'de, V: Visitor<'de>> Visitor<'de> for JsonSchemaAdapter<V> {
    type Value = V::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.expecting(f)
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<V::Value, E> {
        if number.fract() != 0.0 || number.abs() >= MIN_INEXACT_INTEGER {
            self.0.visit_f64(number)
        } else if number < 0.0 {
            self.0.visit_i64(number as i64)
        } else {
            self.0.visit_u64(number as u64)
        }
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<V::Value, E> {
        self.0.visit_i64(number)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<V::Value, E> {
        self.0.visit_u64(number)
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<V::Value, E> {
        self.0.visit_bool(flag)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<V::Value, E> {
        self.0.visit_str(text)
    }

    fn visit_unit<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_unit()
    }

    fn visit_none<E: Error>(self) -> Result<V::Value, E> {
        self.0.visit_none()
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<V::Value, D::Error> {
        self.0.visit_some(JsonSchemaAdapter(deserializer))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.0.visit_seq(JsonSchemaAdapter(entries))
    }

    fn visit_map<A: MapAccess<'de>>(self, entries: A) -> Result<V::Value, A::Error> {
        self.0.visit_map(JsonSchemaAdapter(entries))
    }
}

impl<'de, A: SeqAccess<'de>> SeqAccess<'de> for JsonSchemaAdapter<A> {
    type Error = A::Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_element_seed(JsonSchemaAdapter(seed))
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for JsonSchemaAdapter<A> {
    type Error = A::Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, A::Error> {
        self.0.next_key_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, A::Error> {
        self.0.next_value_seed(JsonSchemaAdapter(seed))
    }
}

impl<'de, S: DeserializeSeed<'de>> DeserializeSeed<'de> for JsonSchemaAdapter<S> {
    type Value = S::Value;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<S::Value, D::Error> {
        self.0.deserialize(JsonSchemaAdapter(deserializer))
    }
}
