//! The bytes of a record, format 1. Pure.
//!
//! A record is a head of 48 bytes, the payload, and zeros up to a multiple of 8. Integers are little-endian:
//!
//! | bytes | what |
//! |---|---|
//! | 0 | format version |
//! | 1 | kind |
//! | 2..4 | mark, tells a record from zeros and text |
//! | 4..8 | payload length |
//! | 8..16 | group |
//! | 16..24 | sequence: 1, 2, 3, ... within the group, so that a lost record shows |
//! | 24..32 | index (what it means depends on the kind) |
//! | 32..40 | term |
//! | 40..44 | crc32c of the payload |
//! | 44..48 | crc32c of bytes 0..44 and of the place (segment, offset) |
//!
//! The place is in the checksum so that bytes a client chose (a payload that looks like a record) or a block that
//! came back at the wrong place are never taken for a record. Head and payload have a checksum each: when only the
//! payload is damaged, the head still says whose it was.

/// Newest format this code writes and reads.
pub(crate) const FORMAT_VERSION: u8 = 1;
/// Bytes of a record's head.
pub(crate) const RECORD_HEADER_BYTES: usize = 48;
/// Records start at multiples of this.
pub(crate) const ALIGN_BYTES: usize = 8;
/// Largest payload: twice the largest request (8 MiB), so that framing never makes a legal one too large.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 16 * 1024 * 1024;

const RECORD_MAGIC: [u8; 2] = *b"dJ";

/// The record type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JournalRecordKind {
    /// A log entry at `index`, `term`.
    Entry = 1,
    /// The group's vote; opaque.
    Vote = 2,
    /// The group's committed log id; opaque.
    Committed = 3,
    /// Entries from `index` on are gone.
    Truncate = 4,
    /// Entries up to and including `index` are gone; the payload is the owner's marker.
    Purge = 5,
    /// The group is gone.
    Remove = 6,
    /// Everything before offset `index` of this segment had been synced when this was written.
    SyncFloor = 7,
    /// A copy of a live entry, out of index order, made so that its old segment can go.
    RelocatedEntry = 8,
}

impl JournalRecordKind {
    fn from_byte(byte: u8) -> Option<Self> {
        [
            Self::Entry,
            Self::Vote,
            Self::Committed,
            Self::Truncate,
            Self::Purge,
            Self::Remove,
            Self::SyncFloor,
            Self::RelocatedEntry,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == byte)
    }
}

/// A record's head without lengths and checksums.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: JournalRecordKind,
    pub(crate) group: u64,
    pub(crate) sequence: u64,
    pub(crate) index: u64,
    pub(crate) term: u64,
}

/// The segment and byte offset at which a record starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct RecordOffset {
    pub(crate) segment: u64,
    pub(crate) offset: u64,
}

/// The result of decoding the bytes at an offset.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DecodedRecord<'a> {
    /// A record of `size` bytes, padding included. `payload` is `None` when its checksum fails or it is cut short.
    Record { header: RecordHeader, payload: Option<&'a [u8]>, size: usize },
    /// A sound head of a newer format.
    UnsupportedFormat(u8),
    /// Zeros, torn or damaged bytes.
    Invalid,
}

/// Bytes a record with this payload takes.
pub(crate) fn record_size(payload_bytes: usize) -> usize {
    (RECORD_HEADER_BYTES + payload_bytes).next_multiple_of(ALIGN_BYTES)
}

/// Appends a record to `buffer`; its first byte will lie at `place`. Returns its size.
///
/// The caller has checked that the payload is at most [`MAX_PAYLOAD_BYTES`].
pub(crate) fn encode(buffer: &mut Vec<u8>, place: RecordOffset, head: &RecordHeader, payload: &[u8]) -> usize {
    let start = buffer.len();
    buffer.extend_from_slice(&[FORMAT_VERSION, head.kind as u8]);
    buffer.extend_from_slice(&RECORD_MAGIC);
    // At most 16 MiB, checked by the caller.
    buffer.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    for word in [head.group, head.sequence, head.index, head.term] {
        buffer.extend_from_slice(&word.to_le_bytes());
    }
    buffer.extend_from_slice(&crc32c::crc32c(payload).to_le_bytes());
    let sum = header_checksum(&buffer[start..], place);
    buffer.extend_from_slice(&sum.to_le_bytes());
    buffer.extend_from_slice(payload);
    buffer.resize(start + record_size(payload.len()), 0);
    buffer.len() - start
}

/// Looks at the bytes that start at `place` and reach to the end of what is there.
pub(crate) fn decode(bytes: &[u8], place: RecordOffset) -> DecodedRecord<'_> {
    let Some(raw) = bytes.get(..RECORD_HEADER_BYTES) else { return DecodedRecord::Invalid };
    if raw[2..4] != RECORD_MAGIC || read_u32_le(raw, 44) != header_checksum(&raw[..44], place) {
        return DecodedRecord::Invalid;
    }
    if raw[0] > FORMAT_VERSION {
        return DecodedRecord::UnsupportedFormat(raw[0]);
    }
    let len = read_u32_le(raw, 4) as usize;
    let Some(kind) =
        JournalRecordKind::from_byte(raw[1]).filter(|_| raw[0] == FORMAT_VERSION && len <= MAX_PAYLOAD_BYTES)
    else {
        return DecodedRecord::Invalid;
    };
    let head = RecordHeader {
        kind,
        group: read_u64_le(raw, 8),
        sequence: read_u64_le(raw, 16),
        index: read_u64_le(raw, 24),
        term: read_u64_le(raw, 32),
    };
    // Never written, and no arithmetic on what comes from disk may overflow.
    if head.index == u64::MAX || head.sequence == u64::MAX {
        return DecodedRecord::Invalid;
    }
    let payload = bytes
        .get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + len)
        .filter(|payload| crc32c::crc32c(payload) == read_u32_le(raw, 40));
    DecodedRecord::Record { header: head, payload, size: record_size(len) }
}

/// Quick look for the mark, so that a search for the next record does not compute a checksum at every step.
pub(crate) fn has_record_magic(bytes: &[u8]) -> bool {
    bytes.get(2..4) == Some(&RECORD_MAGIC)
}

fn header_checksum(head: &[u8], place: RecordOffset) -> u32 {
    let sum = crc32c::crc32c(head);
    let sum = crc32c::crc32c_append(sum, &place.segment.to_le_bytes());
    crc32c::crc32c_append(sum, &place.offset.to_le_bytes())
}

pub(crate) fn read_u32_le(bytes: &[u8], at: usize) -> u32 {
    let mut raw = [0; 4];
    raw.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(raw)
}

pub(crate) fn read_u64_le(bytes: &[u8], at: usize) -> u64 {
    let mut raw = [0; 8];
    raw.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(raw)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const PLACE: RecordOffset = RecordOffset { segment: 7, offset: 4096 };
    /// Changes only with the format version.
    const FROZEN: &str = "0102644a01000000030000000000000009000000000000000c000000000000000200000000000000b4e04405761b7e997600000000000000";

    fn head(kind: JournalRecordKind) -> RecordHeader {
        RecordHeader { kind, group: 3, sequence: 9, index: 12, term: 2 }
    }

    proptest! {
        #[test]
        fn a_record_comes_back_as_it_was(group: u64, seq in 0..u64::MAX, index in 0..u64::MAX, term: u64, kind in 1u8..=8,
                                         payload in prop::collection::vec(any::<u8>(), 0..200)) {
            let head = RecordHeader { kind: JournalRecordKind::from_byte(kind).unwrap(), group, sequence: seq, index, term };
            let mut buffer = vec![0xAA; 5];
            let size = encode(&mut buffer, PLACE, &head, &payload);
            prop_assert_eq!(size % ALIGN_BYTES, 0);
            prop_assert_eq!(decode(&buffer[5..], PLACE), DecodedRecord::Record { header: head, payload: Some(&payload), size });
        }

        #[test]
        fn no_bytes_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            decode(&bytes, PLACE);
        }

        #[test]
        fn one_flipped_bit_is_never_taken_for_the_record(at in 0usize..48 + 40, bit in 0u8..8) {
            let payload = [5; 40];
            let mut buffer = Vec::new();
            encode(&mut buffer, PLACE, &head(JournalRecordKind::Entry), &payload);
            buffer[at] ^= 1 << bit;
            match decode(&buffer, PLACE) {
                DecodedRecord::Invalid => prop_assert!(at < RECORD_HEADER_BYTES),
                DecodedRecord::Record { payload, .. } => prop_assert!(at >= RECORD_HEADER_BYTES && payload.is_none()),
                DecodedRecord::UnsupportedFormat(_) => prop_assert!(false, "a damaged head was trusted"),
            }
        }
    }

    #[test]
    fn a_record_at_another_place_is_nothing() {
        let mut buffer = Vec::new();
        encode(&mut buffer, PLACE, &head(JournalRecordKind::Entry), b"a payload");
        assert_eq!(decode(&buffer, RecordOffset { offset: 4104, ..PLACE }), DecodedRecord::Invalid);
        assert_eq!(decode(&buffer, RecordOffset { segment: 8, ..PLACE }), DecodedRecord::Invalid);
    }

    #[test]
    fn format_1_keeps_its_bytes() {
        let mut buffer = Vec::new();
        encode(&mut buffer, PLACE, &head(JournalRecordKind::Vote), b"v");
        let hex: String = buffer.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, FROZEN);
    }
}
