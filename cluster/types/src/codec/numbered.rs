//! The numbered layout: the keys and lengths that make a protobuf message of a value's scalars.
//!
//! | Rust | protobuf |
//! |---|---|
//! | the whole value | field 1 of the outermost message |
//! | struct, tuple, array | message whose fields are numbered from 1, apart from [added ones](super::AddedField) |
//! | enum | message with a `oneof`, in which the variants are messages and are numbered from 1 |
//! | `Option`, list, map | `optional`, `repeated` (not packed), `repeated` pairs |
//! | one of these three directly in an `Option` or a list | message that has it as field 1 |
//! | consecutive `u8` of a list, tuple or array; 128-bit integer (little-endian) | `bytes` |
//! | other scalars | `required` `uint64`, `sint64`, `bool`, `float`, `double` or `string` |
//!
//! Fields are in the order of their numbers, so that equal values have equal bytes. Nothing here is generic.

use super::decode_error::{DecodeError, Result};
use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// The kind of a value that contains others.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum ScopeKind {
    #[default]
    Struct,
    Tuple,
    List,
    Optional,
    /// The value of the added field with this number.
    AddedField(u32),
}

impl ScopeKind {
    /// Returns true if the contents share one field number of the enclosing message.
    fn is_repeated(self) -> bool {
        matches!(self, ScopeKind::List | ScopeKind::Optional)
    }

    fn joins_bytes(self) -> bool {
        matches!(self, ScopeKind::List | ScopeKind::Tuple)
    }
}

/// A value that has been begun and not ended.
#[derive(Default)]
struct WriteScope {
    kind: ScopeKind,
    next_number: u32,
    /// The offset of the contents in the output.
    start: usize,
    /// Whether the enclosing message exists only for this value, and ends with it.
    is_wrapped: bool,
    /// The offset of the `bytes` field that the next `u8` would continue.
    bytes_start: Option<usize>,
    /// The encoded added fields, sorted by number. They follow the other fields.
    added_fields: Vec<(u32, Vec<u8>)>,
}

/// Writes the keys and lengths around the scalars that the encoder appends to `out`.
pub(super) struct FieldWriter {
    current: WriteScope,
    enclosing: Vec<WriteScope>,
}

impl FieldWriter {
    pub(super) fn new() -> FieldWriter {
        FieldWriter { current: WriteScope { next_number: 1, ..WriteScope::default() }, enclosing: Vec::new() }
    }

    /// Writes the key of the next field.
    pub(super) fn write_key(&mut self, wire_type: WireType, out: &mut Vec<u8>) {
        let number = self.take_number(out);
        encode_key(number, wire_type, out);
    }

    pub(super) fn write_byte(&mut self, byte: u8, out: &mut Vec<u8>) {
        if !self.current.kind.joins_bytes() {
            self.write_key(WireType::Varint, out);
            encode_varint(byte.into(), out);
            return;
        }
        if self.current.bytes_start.is_none() {
            self.write_key(WireType::LengthDelimited, out);
            self.current.bytes_start = Some(out.len());
        }
        out.push(byte);
    }

    pub(super) fn begin(&mut self, kind: ScopeKind, out: &mut Vec<u8>) {
        let is_wrapped = kind.is_repeated() && self.current.kind.is_repeated();
        if is_wrapped {
            self.begin(ScopeKind::Struct, out);
        }
        let next_number = match kind {
            ScopeKind::Struct | ScopeKind::Tuple => {
                self.write_key(WireType::LengthDelimited, out);
                1
            }
            ScopeKind::List | ScopeKind::Optional => self.take_number(out),
            ScopeKind::AddedField(number) => number,
        };
        let scope = WriteScope { kind, next_number, start: out.len(), is_wrapped, ..WriteScope::default() };
        self.enclosing.push(std::mem::replace(&mut self.current, scope));
    }

    /// Begins an enum and its variant with this index, counted from 0. One call of `end` ends both.
    pub(super) fn begin_variant(&mut self, index: u32, out: &mut Vec<u8>) {
        self.begin(ScopeKind::Struct, out);
        self.current.next_number = index + 1;
        self.begin(ScopeKind::Struct, out);
        self.current.is_wrapped = true;
    }

    pub(super) fn end(&mut self, out: &mut Vec<u8>) {
        self.end_bytes(out);
        let parent = self.enclosing.pop().expect("serde ends only what it has begun");
        let scope = std::mem::replace(&mut self.current, parent);
        for (_, field) in &scope.added_fields {
            out.extend_from_slice(field);
        }
        match scope.kind {
            ScopeKind::Struct | ScopeKind::Tuple => insert_length(scope.start, out),
            ScopeKind::List | ScopeKind::Optional => {}
            ScopeKind::AddedField(number) => {
                let position = self.current.added_fields.partition_point(|(other, _)| *other < number);
                self.current.added_fields.insert(position, (number, out.split_off(scope.start)));
            }
        }
        if scope.is_wrapped {
            self.end(out);
        }
    }

    fn take_number(&mut self, out: &mut Vec<u8>) -> u32 {
        self.end_bytes(out);
        let number = self.current.next_number;
        if !self.current.kind.is_repeated() {
            self.current.next_number += 1;
        }
        number
    }

    fn end_bytes(&mut self, out: &mut Vec<u8>) {
        if let Some(start) = self.current.bytes_start.take() {
            insert_length(start, out);
        }
    }
}

/// Puts the length of `out[start..]` in front of it.
fn insert_length(start: usize, out: &mut Vec<u8>) {
    let end = out.len();
    encode_varint((end - start) as u64, out);
    let length_bytes = out.len() - end;
    out[start..].rotate_right(length_bytes);
}

/// A value that has been begun and not ended.
#[derive(Default)]
struct ReadScope<'de> {
    kind: ScopeKind,
    next_number: u32,
    /// The fields after the last one that was read in order.
    rest: &'de [u8],
    /// The number of bytes in `rest` that have been read as added fields.
    added_field_bytes: usize,
    /// Whether the enclosing message exists only for this value, and ends with it.
    is_wrapped: bool,
    /// The rest of a `bytes` field that is being read one `u8` at a time.
    pending_bytes: &'de [u8],
}

impl ReadScope<'_> {
    fn check_fully_read(&self) -> Result<()> {
        if !self.pending_bytes.is_empty() {
            return Err(DecodeError::Malformed);
        }
        if self.rest.len() == self.added_field_bytes {
            return Ok(());
        }
        // A newer binary writes only well-formed fields, with higher numbers than the original ones.
        let mut rest = self.rest;
        while !rest.is_empty() {
            if take_field(&mut rest)?.number < self.next_number {
                return Err(DecodeError::Malformed);
            }
        }
        Err(DecodeError::UnknownValue)
    }
}

/// Finds the scalars that the decoder asks for, and fails if it leaves a field unread.
pub(super) struct FieldReader<'de> {
    current: ReadScope<'de>,
    enclosing: Vec<ReadScope<'de>>,
}

impl<'de> FieldReader<'de> {
    pub(super) fn new(message: &'de [u8]) -> FieldReader<'de> {
        FieldReader {
            current: ReadScope { next_number: 1, rest: message, ..ReadScope::default() },
            enclosing: Vec::new(),
        }
    }

    /// Returns the next field without its key and length.
    pub(super) fn read_payload(&mut self, wire_type: WireType) -> Result<&'de [u8]> {
        let field = take_field(&mut self.current.rest)?;
        if field.number != self.take_number() || field.wire_type != wire_type {
            return Err(DecodeError::Malformed);
        }
        Ok(field.payload)
    }

    pub(super) fn read_byte(&mut self) -> Result<u8> {
        if !self.current.kind.joins_bytes() {
            let value = take_varint(&mut self.read_payload(WireType::Varint)?)?;
            return u8::try_from(value).map_err(|_| DecodeError::Malformed);
        }
        if !self.has_pending_bytes() {
            self.current.pending_bytes = self.read_payload(WireType::LengthDelimited)?;
        }
        self.current.pending_bytes.split_off_first().copied().ok_or(DecodeError::Malformed)
    }

    pub(super) fn has_pending_bytes(&self) -> bool {
        !self.current.pending_bytes.is_empty()
    }

    /// Begins a value, and returns how many times its field occurs.
    pub(super) fn begin(&mut self, kind: ScopeKind) -> Result<usize> {
        let is_wrapped = kind.is_repeated() && self.current.kind.is_repeated();
        if is_wrapped {
            self.begin(ScopeKind::Struct)?;
        }
        let mut scope = ReadScope { kind, next_number: 1, is_wrapped, ..ReadScope::default() };
        let run = match kind {
            ScopeKind::Struct | ScopeKind::Tuple => {
                FieldRun { bytes: self.read_payload(WireType::LengthDelimited)?, count: 1 }
            }
            ScopeKind::List | ScopeKind::Optional => {
                scope.next_number = self.take_number();
                take_fields_while(&mut self.current.rest, &|number| number == scope.next_number)?
            }
            ScopeKind::AddedField(wanted) => {
                scope.next_number = wanted;
                let mut rest = self.current.rest;
                take_fields_while(&mut rest, &|number| number < wanted)?;
                let run = take_fields_while(&mut rest, &|number| number == wanted)?;
                self.current.added_field_bytes += run.bytes.len();
                run
            }
        };
        scope.rest = run.bytes;
        self.enclosing.push(std::mem::replace(&mut self.current, scope));
        Ok(run.count)
    }

    /// Begins an enum and its variant, and returns the variant's index, counted from 0. One call of `end` ends both.
    pub(super) fn begin_variant(&mut self) -> Result<u32> {
        self.begin(ScopeKind::Struct)?;
        let mut lookahead = self.current.rest;
        let number = take_field(&mut lookahead)?.number;
        self.current.next_number = number;
        self.begin(ScopeKind::Struct)?;
        self.current.is_wrapped = true;
        number.checked_sub(1).ok_or(DecodeError::Malformed)
    }

    /// Ends the current value, even if it returns an error. The last call ends the outermost message.
    pub(super) fn end(&mut self) -> Result<()> {
        let parent = self.enclosing.pop().unwrap_or_default();
        let scope = std::mem::replace(&mut self.current, parent);
        if scope.is_wrapped {
            self.end()?;
        }
        scope.check_fully_read()
    }

    fn take_number(&mut self) -> u32 {
        let number = self.current.next_number;
        if !self.current.kind.is_repeated() {
            self.current.next_number += 1;
        }
        number
    }
}

struct WireField<'de> {
    number: u32,
    wire_type: WireType,
    payload: &'de [u8],
}

/// Consecutive fields of a message.
struct FieldRun<'de> {
    bytes: &'de [u8],
    count: usize,
}

fn take_varint(input: &mut &[u8]) -> Result<u64> {
    decode_varint(input).map_err(|_| DecodeError::Malformed)
}

fn take_field<'de>(input: &mut &'de [u8]) -> Result<WireField<'de>> {
    let (number, wire_type) = decode_key(input).map_err(|_| DecodeError::Malformed)?;
    let length = match wire_type {
        WireType::Varint => {
            let mut after = *input;
            take_varint(&mut after)?;
            input.len() - after.len()
        }
        WireType::ThirtyTwoBit => 4,
        WireType::SixtyFourBit => 8,
        WireType::LengthDelimited => usize::try_from(take_varint(input)?).map_err(|_| DecodeError::Malformed)?,
        WireType::StartGroup | WireType::EndGroup => return Err(DecodeError::Malformed),
    };
    let payload = input.split_off(..length).ok_or(DecodeError::Truncated)?;
    Ok(WireField { number, wire_type, payload })
}

/// Removes the leading fields whose numbers satisfy `is_wanted` from `input`.
fn take_fields_while<'de>(input: &mut &'de [u8], is_wanted: &dyn Fn(u32) -> bool) -> Result<FieldRun<'de>> {
    let whole = *input;
    let mut lookahead = whole;
    let mut count = 0;
    while !lookahead.is_empty() && is_wanted(take_field(&mut lookahead)?.number) {
        *input = lookahead;
        count += 1;
    }
    Ok(FieldRun { bytes: &whole[..whole.len() - input.len()], count })
}
