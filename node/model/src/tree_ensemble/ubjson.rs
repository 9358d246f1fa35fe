//! A serde deserializer for the part of Universal Binary JSON (<https://ubjson.org>, draft 12) that XGBoost writes.
//!
//! It allocates nothing, and every value consumes input, so a count in the file cannot cause more work than its length.

use serde::de::value::{BorrowedStrDeserializer, Error};
use serde::de::{DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};

const MAX_NESTING: u8 = 32;
const NUMBER_MARKERS: &[u8] = b"iUIlLdD";

pub(super) fn from_slice<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T, Error> {
    let mut reader = UbjsonReader { rest: bytes, implied_marker: None, nesting: 0 };
    let value = T::deserialize(&mut reader)?;
    if reader.rest.is_empty() { Ok(value) } else { Err(Error::custom("it has trailing bytes")) }
}

struct UbjsonReader<'de> {
    rest: &'de [u8],
    /// The type of the next value, if it is in an array that states one type for all entries.
    implied_marker: Option<u8>,
    nesting: u8,
}

fn truncated() -> Error {
    Error::custom("it ends too early")
}

impl<'de> UbjsonReader<'de> {
    fn read_bytes<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (bytes, rest) = self.rest.split_first_chunk().ok_or_else(truncated)?;
        self.rest = rest;
        Ok(*bytes)
    }

    fn read_marker(&mut self) -> Result<u8, Error> {
        self.read_bytes().map(|[marker]| marker)
    }

    /// Consumes the next byte if it is `marker`.
    fn skip_marker(&mut self, marker: u8) -> bool {
        let Some(rest) = self.rest.strip_prefix(&[marker]) else { return false };
        self.rest = rest;
        true
    }

    fn read_integer(&mut self, marker: u8) -> Result<i64, Error> {
        Ok(match marker {
            b'i' => i8::from_be_bytes(self.read_bytes()?).into(),
            b'U' => u8::from_be_bytes(self.read_bytes()?).into(),
            b'I' => i16::from_be_bytes(self.read_bytes()?).into(),
            b'l' => i32::from_be_bytes(self.read_bytes()?).into(),
            b'L' => i64::from_be_bytes(self.read_bytes()?),
            _ => return Err(Error::custom(format!("it has the unexpected UBJSON marker {marker:#04x}"))),
        })
    }

    fn read_length(&mut self) -> Result<usize, Error> {
        let marker = self.read_marker()?;
        usize::try_from(self.read_integer(marker)?).map_err(Error::custom)
    }

    fn read_string(&mut self) -> Result<&'de str, Error> {
        let length = self.read_length()?;
        let bytes = self.rest.split_off(..length).ok_or_else(truncated)?;
        std::str::from_utf8(bytes).map_err(Error::custom)
    }

    fn read_array<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, Error> {
        let marker = if self.skip_marker(b'$') { Some(self.read_marker()?) } else { None };
        if marker.is_some_and(|marker| !NUMBER_MARKERS.contains(&marker)) || !self.skip_marker(b'#') {
            return Err(Error::custom("an array has no count, or a type that is not a number"));
        }
        let remaining = self.read_length()?;
        visitor.visit_seq(ArrayReader { reader: self, marker, remaining })
    }
}

impl<'de> Deserializer<'de> for &mut UbjsonReader<'de> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.nesting == MAX_NESTING {
            return Err(Error::custom("it is nested too deeply"));
        }
        let marker = match self.implied_marker.take() {
            Some(marker) => marker,
            None => self.read_marker()?,
        };
        self.nesting += 1;
        let value = match marker {
            b'Z' => visitor.visit_unit(),
            b'T' | b'F' => visitor.visit_bool(marker == b'T'),
            b'd' => visitor.visit_f32(f32::from_be_bytes(self.read_bytes()?)),
            b'D' => visitor.visit_f64(f64::from_be_bytes(self.read_bytes()?)),
            b'S' => visitor.visit_borrowed_str(self.read_string()?),
            b'[' => self.read_array(visitor),
            b'{' => visitor.visit_map(&mut *self),
            _ => visitor.visit_i64(self.read_integer(marker)?),
        };
        self.nesting -= 1;
        value
    }

    /// XGBoost leaves out the fields that have no value.
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit unit_struct newtype_struct seq
        tuple tuple_struct map struct enum identifier ignored_any
    }
}

impl<'de> MapAccess<'de> for UbjsonReader<'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.skip_marker(b'}') {
            return Ok(None);
        }
        seed.deserialize(BorrowedStrDeserializer::new(self.read_string()?)).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }
}

struct ArrayReader<'a, 'de> {
    reader: &'a mut UbjsonReader<'de>,
    marker: Option<u8>,
    remaining: usize,
}

impl<'de> SeqAccess<'de> for ArrayReader<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.remaining == 0 {
            return Ok(None);
        }
        self.remaining -= 1;
        self.reader.implied_marker = self.marker;
        seed.deserialize(&mut *self.reader).map(Some)
    }
}
