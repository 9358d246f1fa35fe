//! The serde serializer of both layouts. It is one type, so that each `Serialize` implementation is compiled once.

use super::BASE_FORMAT;
use super::added_field::FieldMarker;
use super::numbered::{FieldWriter, ScopeKind};
use bytes::Bytes;
use prost::encoding::WireType;
use serde::{Serialize, Serializer, ser};
use std::convert::Infallible;

type Error = postcard::SerializerError<Infallible, Infallible>;
type Result<T> = std::result::Result<T, Error>;

/// Enough for most requests and outcomes, which then need a single allocation.
const INITIAL_CAPACITY_BYTES: usize = 64;

pub(super) struct Encoder {
    /// The format that the value needs so far, followed by the value.
    out: Vec<u8>,
    /// `None` in the packed layout.
    fields: Option<Box<FieldWriter>>,
}

/// Encodes what `serialize` writes, in the oldest format from `min_format` on that has all of its fields.
pub(super) fn encode(min_format: u8, serialize: &dyn Fn(&mut Encoder) -> Result<()>) -> Bytes {
    let is_packed = min_format == BASE_FORMAT;
    let fields = if is_packed { None } else { Some(Box::new(FieldWriter::new())) };
    let mut encoder = Encoder { out: Vec::with_capacity(INITIAL_CAPACITY_BYTES), fields };
    encoder.out.push(min_format);
    serialize(&mut encoder).expect("encoding into a Vec cannot fail");

    let needed_format = encoder.out[0];
    if is_packed && needed_format != BASE_FORMAT {
        return encode(needed_format, serialize);
    }
    Bytes::from(encoder.out)
}

impl Encoder {
    /// Appends a scalar. Apart from integers of 8 and 128 bits, postcard and protobuf give it the same bytes.
    #[inline]
    fn write_scalar<T: Serialize>(&mut self, wire_type: WireType, value: T) -> Result<()> {
        if let Some(fields) = &mut self.fields {
            fields.write_key(wire_type, &mut self.out);
        }
        postcard::serialize_with_flavor(&value, &mut self.out)
    }

    fn begin(&mut self, kind: ScopeKind) {
        if let Some(fields) = &mut self.fields {
            fields.begin(kind, &mut self.out);
        }
    }

    fn begin_optional(&mut self, is_some: bool) {
        match &mut self.fields {
            Some(fields) => fields.begin(ScopeKind::Optional, &mut self.out),
            None => self.out.push(is_some.into()),
        }
    }

    fn begin_variant(&mut self, index: u32) -> Result<&mut Encoder> {
        match &mut self.fields {
            Some(fields) => fields.begin_variant(index, &mut self.out),
            None => self.serialize_u32(index)?,
        }
        Ok(self)
    }

    fn begin_added_field(&mut self, marker: FieldMarker) {
        self.out[0] = self.out[0].max(marker.format);
        self.begin(ScopeKind::AddedField(marker.number));
    }

    fn end_scope(&mut self) -> Result<()> {
        if let Some(fields) = &mut self.fields {
            fields.end(&mut self.out);
        }
        Ok(())
    }
}

macro_rules! serialize_scalars {
    ($($(#[$attribute:meta])? $method:ident($type:ty): $wire_type:ident,)+) => {$(
        $(#[$attribute])?
        fn $method(self, value: $type) -> Result<()> {
            self.write_scalar(WireType::$wire_type, value)
        }
    )+};
}

// Only the scalars of long lists are inlined. All others are compiled once, in this crate.
impl Serializer for &mut Encoder {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    #[inline]
    fn is_human_readable(&self) -> bool {
        false
    }

    serialize_scalars! {
        serialize_bool(bool): Varint,
        serialize_u16(u16): Varint,
        serialize_u32(u32): Varint,
        serialize_u64(u64): Varint,
        serialize_i16(i16): Varint,
        serialize_i32(i32): Varint,
        serialize_i64(i64): Varint,
        #[inline] serialize_f32(f32): ThirtyTwoBit,
        serialize_f64(f64): SixtyFourBit,
        serialize_char(char): LengthDelimited,
        serialize_str(&str): LengthDelimited,
    }

    #[inline]
    fn serialize_u8(self, value: u8) -> Result<()> {
        match &mut self.fields {
            Some(fields) => fields.write_byte(value, &mut self.out),
            None => self.out.push(value),
        }
        Ok(())
    }

    fn serialize_i8(self, value: i8) -> Result<()> {
        self.serialize_u8(value.cast_unsigned())
    }

    fn serialize_u128(self, value: u128) -> Result<()> {
        if self.fields.is_some() {
            return self.serialize_bytes(&value.to_le_bytes());
        }
        self.write_scalar(WireType::Varint, value)
    }

    fn serialize_i128(self, value: i128) -> Result<()> {
        if self.fields.is_some() {
            return self.serialize_bytes(&value.to_le_bytes());
        }
        self.write_scalar(WireType::Varint, value)
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<()> {
        self.write_scalar(WireType::LengthDelimited, value.len())?;
        self.out.extend_from_slice(value);
        Ok(())
    }

    fn serialize_none(self) -> Result<()> {
        self.begin_optional(false);
        self.end_scope()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<()> {
        self.begin_optional(true);
        value.serialize(&mut *self)?;
        self.end_scope()
    }

    fn serialize_unit(self) -> Result<()> {
        self.begin(ScopeKind::Struct);
        self.end_scope()
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<()> {
        let is_absent_field = FieldMarker::parse(name).is_some();
        if is_absent_field { Ok(()) } else { self.serialize_unit() }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Result<()> {
        let Some(marker) = FieldMarker::parse(name) else { return value.serialize(self) };
        self.begin_added_field(marker);
        value.serialize(&mut *self)?;
        self.end_scope()
    }

    fn serialize_unit_variant(self, _: &'static str, index: u32, _: &'static str) -> Result<()> {
        self.begin_variant(index)?.end_scope()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        index: u32,
        _: &'static str,
        value: &T,
    ) -> Result<()> {
        value.serialize(self.begin_variant(index)?)?;
        self.end_scope()
    }

    fn serialize_tuple_variant(self, _: &'static str, index: u32, _: &'static str, _: usize) -> Result<Self> {
        self.begin_variant(index)
    }

    fn serialize_struct_variant(self, _: &'static str, index: u32, _: &'static str, _: usize) -> Result<Self> {
        self.begin_variant(index)
    }

    fn serialize_seq(self, length: Option<usize>) -> Result<Self> {
        match &mut self.fields {
            Some(fields) => fields.begin(ScopeKind::List, &mut self.out),
            None => self.write_scalar(WireType::Varint, length.ok_or(Error::SeqLengthUnknown)?)?,
        }
        Ok(self)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self> {
        self.serialize_seq(length)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self> {
        self.begin(ScopeKind::Tuple);
        Ok(self)
    }

    fn serialize_tuple_struct(self, name: &'static str, length: usize) -> Result<Self> {
        self.serialize_struct(name, length)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self> {
        self.begin(ScopeKind::Struct);
        Ok(self)
    }
}

/// Implements serde's traits for the contents of a value, which differ only in their names.
macro_rules! serialize_contents {
    ($($trait:ident::$method:ident($($field_name:ty)?),)+) => {$(
        impl ser::$trait for &mut Encoder {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T: Serialize + ?Sized>(&mut self, $(_: $field_name,)? value: &T) -> Result<()> {
                value.serialize(&mut **self)
            }

            fn end(self) -> Result<()> {
                self.end_scope()
            }
        }
    )+};
}

serialize_contents! {
    SerializeSeq::serialize_element(),
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(&'static str),
    SerializeStructVariant::serialize_field(&'static str),
}

impl ser::SerializeMap for &mut Encoder {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<()> {
        self.begin(ScopeKind::Struct);
        key.serialize(&mut **self)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<()> {
        value.serialize(&mut **self)?;
        self.end_scope()
    }

    fn end(self) -> Result<()> {
        self.end_scope()
    }
}
