//! The serde deserializer of both layouts. It is one type, so that each `Deserialize` implementation is compiled once.

use super::added_field::FieldMarker;
use super::decode_error::{DecodeError, Result};
use super::numbered::{FieldReader, ScopeKind};
use super::{BASE_FORMAT, byte_string, is_readable_format, unsupported_format_error};
use crate::ErrorKind;
use prost::encoding::WireType;
use serde::de::value::U32Deserializer;
use serde::de::{DeserializeSeed, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer};

/// The maximum nesting of values. Commands can contain commands, so without it an input could overflow the stack.
const MAX_DEPTH: usize = 64;

pub(super) struct Decoder<'de> {
    /// The unread input in the packed layout, and empty in the numbered one.
    packed: &'de [u8],
    /// `None` in the packed layout.
    fields: Option<Box<FieldReader<'de>>>,
    depth: usize,
    /// The first error at the end of a value. `finish` reports it, which spares every generic method an error path.
    deferred_error: Option<DecodeError>,
}

impl<'de> Decoder<'de> {
    /// Chooses the layout by the first byte. `subject` names the value in errors.
    pub(super) fn new(subject: &str, bytes: &'de [u8]) -> crate::Result<Decoder<'de>> {
        let mut decoder = Decoder { packed: &[], fields: None, depth: 0, deferred_error: None };
        match bytes.split_first() {
            None => return Err(crate::Error::new(ErrorKind::Corrupt, format!("{subject} is empty"))),
            Some((&BASE_FORMAT, body)) => decoder.packed = body,
            Some((&format, body)) if is_readable_format(format.into()) => {
                decoder.fields = Some(Box::new(FieldReader::new(body)))
            }
            Some((&format, _)) => return Err(unsupported_format_error(subject, format.into())),
        }
        Ok(decoder)
    }

    /// Checks that no byte and no field was left unread. The decoded value must not be used otherwise.
    pub(super) fn finish(mut self, subject: &str) -> crate::Result<()> {
        self.end();
        if let Some(error) = &self.deferred_error {
            return Err(error.describe(subject));
        }
        if !self.packed.is_empty() {
            let message = format!("{subject} has {} unexpected trailing bytes", self.packed.len());
            return Err(crate::Error::new(ErrorKind::Corrupt, message));
        }
        Ok(())
    }

    #[inline]
    fn read_packed<T: Deserialize<'de>>(&mut self) -> Result<T> {
        let (value, rest) = postcard::take_from_bytes(self.packed)?;
        self.packed = rest;
        Ok(value)
    }

    #[inline]
    fn read_u8(&mut self) -> Result<u8> {
        match self.packed.split_off_first() {
            Some(byte) => Ok(*byte),
            None => self.fields.as_mut().ok_or(DecodeError::Truncated)?.read_byte(),
        }
    }

    fn read_bytes(&mut self) -> Result<&'de [u8]> {
        match &mut self.fields {
            Some(fields) => fields.read_payload(WireType::LengthDelimited),
            None => self.read_packed(),
        }
    }

    fn read_str(&mut self) -> Result<&'de str> {
        str::from_utf8(self.read_bytes()?).map_err(|_| DecodeError::Malformed)
    }

    fn read_u128(&mut self) -> Result<u128> {
        if self.fields.is_none() {
            return self.read_packed();
        }
        self.read_bytes()?.try_into().map(u128::from_le_bytes).map_err(|_| DecodeError::Malformed)
    }

    fn read_i128(&mut self) -> Result<i128> {
        if self.fields.is_none() {
            return self.read_packed();
        }
        self.read_u128().map(u128::cast_signed)
    }

    /// Begins a value. Returns the length of a list, and for other kinds 1 if the value is present and 0 if not.
    fn begin(&mut self, kind: ScopeKind) -> Result<usize> {
        self.descend()?;
        if let Some(fields) = &mut self.fields {
            return fields.begin(kind);
        }
        match kind {
            ScopeKind::Struct | ScopeKind::Tuple => Ok(1),
            ScopeKind::List => self.read_packed(),
            ScopeKind::Optional => self.read_packed::<bool>().map(usize::from),
            ScopeKind::AddedField(_) => Ok(0),
        }
    }

    /// Begins an enum, and returns the index of its variant.
    fn begin_variant(&mut self) -> Result<u32> {
        self.descend()?;
        match &mut self.fields {
            Some(fields) => fields.begin_variant(),
            None => self.read_packed(),
        }
    }

    fn descend(&mut self) -> Result<()> {
        self.depth += 1;
        if self.depth > MAX_DEPTH { Err(DecodeError::Malformed) } else { Ok(()) }
    }

    fn end(&mut self) {
        self.depth = self.depth.saturating_sub(1);
        if let Some(fields) = &mut self.fields
            && let Err(error) = fields.end()
        {
            self.deferred_error.get_or_insert(error);
        }
    }

    fn has_pending_bytes(&self) -> bool {
        self.fields.as_ref().is_some_and(|fields| fields.has_pending_bytes())
    }
}

/// Declares the methods that read the numbers to which postcard and protobuf give the same bytes.
macro_rules! read_numbers {
    ($($(#[$attribute:meta])? $method:ident($type:ty): $wire_type:ident,)+) => {
        impl Decoder<'_> {$(
            $(#[$attribute])?
            fn $method(&mut self) -> Result<$type> {
                match &mut self.fields {
                    Some(fields) => Ok(postcard::from_bytes(fields.read_payload(WireType::$wire_type)?)?),
                    None => self.read_packed(),
                }
            }
        )+}
    };
}

read_numbers! {
    read_bool(bool): Varint,
    read_u16(u16): Varint,
    read_u32(u32): Varint,
    read_u64(u64): Varint,
    read_i16(i16): Varint,
    read_i32(i32): Varint,
    read_i64(i64): Varint,
    #[inline] read_f32(f32): ThirtyTwoBit,
    read_f64(f64): SixtyFourBit,
}

macro_rules! deserialize_scalars {
    ($($method:ident: $visit:ident($read:ident),)+) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.$read()?)
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }

    deserialize_scalars! {
        deserialize_bool: visit_bool(read_bool),
        deserialize_u8: visit_u8(read_u8),
        deserialize_u16: visit_u16(read_u16),
        deserialize_u32: visit_u32(read_u32),
        deserialize_u64: visit_u64(read_u64),
        deserialize_u128: visit_u128(read_u128),
        deserialize_i16: visit_i16(read_i16),
        deserialize_i32: visit_i32(read_i32),
        deserialize_i64: visit_i64(read_i64),
        deserialize_i128: visit_i128(read_i128),
        deserialize_f32: visit_f32(read_f32),
        deserialize_f64: visit_f64(read_f64),
        deserialize_char: visit_borrowed_str(read_str),
        deserialize_str: visit_borrowed_str(read_str),
        deserialize_string: visit_borrowed_str(read_str),
        deserialize_bytes: visit_borrowed_bytes(read_bytes),
        deserialize_byte_buf: visit_borrowed_bytes(read_bytes),
    }

    serde::forward_to_deserialize_any! { identifier ignored_any }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::Malformed)
    }

    fn deserialize_i8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i8(self.read_u8()?.cast_signed())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let is_present = self.begin(ScopeKind::Optional)? > 0;
        let value = if is_present { visitor.visit_some(&mut *self) } else { visitor.visit_none() };
        self.end();
        value
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.begin(ScopeKind::Struct)?;
        self.end();
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        let Some(marker) = FieldMarker::parse(name) else { return self.deserialize_unit(visitor) };
        let is_present = self.begin(ScopeKind::AddedField(marker.number))? > 0;
        let value = if is_present { visitor.visit_newtype_struct(&mut *self) } else { visitor.visit_unit() };
        self.end();
        value
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        if name == byte_string::MARKER && self.fields.is_none() {
            return self.deserialize_bytes(visitor);
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let remaining = self.begin(ScopeKind::List)?;
        let value = visitor.visit_seq(ListAccess { decoder: self, remaining });
        self.end();
        value
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let remaining = self.begin(ScopeKind::List)?;
        let value = visitor.visit_map(ListAccess { decoder: self, remaining });
        self.end();
        value
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        self.begin(ScopeKind::Tuple)?;
        let value = visitor.visit_seq(ListAccess { decoder: self, remaining: length });
        self.end();
        value
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &'static str, length: usize, visitor: V) -> Result<V::Value> {
        self.begin(ScopeKind::Struct)?;
        let value = visitor.visit_seq(ListAccess { decoder: self, remaining: length });
        self.end();
        value
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deserialize_tuple_struct(name, fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        // The visitor calls `variant_seed`, which begins the value.
        let value = visitor.visit_enum(&mut *self);
        self.end();
        value
    }
}

impl<'de> EnumAccess<'de> for &mut Decoder<'de> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let index = self.begin_variant()?;
        Ok((seed.deserialize(U32Deserializer::<DecodeError>::new(index))?, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(ListAccess { decoder: self, remaining: length })
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value> {
        visitor.visit_seq(ListAccess { decoder: self, remaining: fields.len() })
    }
}

/// The elements of a list, the entries of a map, or the fields of a struct.
struct ListAccess<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    /// In the numbered layout, all the `u8` of a list count as one.
    remaining: usize,
}

impl ListAccess<'_, '_> {
    /// Returns false if no element is left.
    #[inline]
    fn advance(&mut self) -> bool {
        if self.remaining == 0 {
            return self.decoder.has_pending_bytes();
        }
        self.remaining -= 1;
        true
    }
}

impl<'de> SeqAccess<'de> for ListAccess<'_, 'de> {
    type Error = DecodeError;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if !self.advance() {
            return Ok(None);
        }
        Ok(Some(seed.deserialize(&mut *self.decoder)?))
    }

    #[inline]
    fn size_hint(&self) -> Option<usize> {
        // A length that the input cannot fill must not reserve memory.
        (self.remaining <= self.decoder.packed.len()).then_some(self.remaining)
    }
}

impl<'de> MapAccess<'de> for ListAccess<'_, 'de> {
    type Error = DecodeError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if !self.advance() {
            return Ok(None);
        }
        self.decoder.begin(ScopeKind::Struct)?;
        Ok(Some(seed.deserialize(&mut *self.decoder)?))
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        let value = seed.deserialize(&mut *self.decoder);
        self.decoder.end();
        value
    }
}
