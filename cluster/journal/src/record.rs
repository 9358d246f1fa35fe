//! The encoding of journal records, format version 1. This module does no I/O.
//!
//! A record is a 48-byte header, the payload, and zero padding to a multiple of 8 bytes. Integers are little-endian.
//!
//! | bytes | field |
//! |---|---|
//! | 0 | format version |
//! | 1 | kind |
//! | 2..4 | magic, which distinguishes a record from zeros and text |
//! | 4..8 | payload length |
//! | 8..16 | group |
//! | 16..24 | sequence number: 1, 2, 3, ... within the group, so that recovery detects a lost record |
//! | 24..32 | index, whose meaning depends on the kind |
//! | 32..40 | term |
//! | 40..44 | crc32c of the payload |
//! | 44..48 | crc32c of bytes 0..44 and of the record's segment id and offset |
//!
//! Because the checksum covers the record's position, neither a client's payload that imitates a record nor a
//! misdirected disk block can be mistaken for one. The header and payload have separate checksums, so that a record
//! with a corrupt payload can still be attributed to its group.

/// The format version that this code writes, and the newest that it reads.
pub(crate) const FORMAT_VERSION: u8 = 1;
/// The size of a record's header.
pub(crate) const RECORD_HEADER_BYTES: usize = 48;
/// The alignment of records: each starts at a multiple of this many bytes.
pub(crate) const ALIGN_BYTES: usize = 8;
/// The maximum payload size. It is twice the largest request (8 MiB), so that encoding overhead never makes a valid
/// request too large.
pub(crate) const MAX_PAYLOAD_BYTES: usize = 16 * 1024 * 1024;

const RECORD_MAGIC: [u8; 2] = *b"dJ";

/// The record type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum JournalRecordKind {
    /// A log entry at `index`, `term`.
    Entry = 1,
    /// The group's vote, as an opaque payload.
    Vote = 2,
    /// The group's committed log id, as an opaque payload.
    Committed = 3,
    /// Removes the entries from `index` onwards.
    Truncate = 4,
    /// Removes the entries up to and including `index`. The payload is the caller's marker.
    Purge = 5,
    /// Removes the whole group.
    Remove = 6,
    /// States that all bytes of this segment before offset `index` had been synced when this record was written.
    /// Recovery uses it to distinguish corruption from a torn tail.
    SyncFloor = 7,
    /// A copy of a live entry that garbage collection made in order to delete its segment. It is out of index order.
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

/// The fields of a record's header, without the length and checksums.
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
    /// A record with a valid header. `size` includes the header and padding. `payload` is `None` if it is incomplete or
    /// fails its checksum.
    Record { header: RecordHeader, payload: Option<&'a [u8]>, size: usize },
    /// A valid header with a newer format version.
    UnsupportedFormat(u8),
    /// No record starts here: the bytes are zeros, torn or corrupt.
    Invalid,
}

/// Returns the size on disk of a record with a payload of this size.
pub(crate) fn record_size(payload_bytes: usize) -> usize {
    (RECORD_HEADER_BYTES + payload_bytes).next_multiple_of(ALIGN_BYTES)
}

/// Appends a record to `buffer` and returns its size. `start` is the position on disk that the record will have.
///
/// The payload must be at most [`MAX_PAYLOAD_BYTES`].
pub(crate) fn encode(buffer: &mut Vec<u8>, start: RecordOffset, header: &RecordHeader, payload: &[u8]) -> usize {
    let buffer_start = buffer.len();
    buffer.extend_from_slice(&[FORMAT_VERSION, header.kind as u8]);
    buffer.extend_from_slice(&RECORD_MAGIC);
    // The cast is lossless, because the payload is at most 16 MiB.
    buffer.extend_from_slice(&(payload.len() as u32).to_le_bytes());
    for field in [header.group, header.sequence, header.index, header.term] {
        buffer.extend_from_slice(&field.to_le_bytes());
    }
    buffer.extend_from_slice(&crc32c::crc32c(payload).to_le_bytes());
    let checksum = header_checksum(&buffer[buffer_start..], start);
    buffer.extend_from_slice(&checksum.to_le_bytes());

    buffer.extend_from_slice(payload);
    buffer.resize(buffer_start + record_size(payload.len()), 0);
    buffer.len() - buffer_start
}

/// Decodes the record at the beginning of `bytes`, which were read from the position `start` on disk.
pub(crate) fn decode(bytes: &[u8], start: RecordOffset) -> DecodedRecord<'_> {
    let Some(raw) = bytes.get(..RECORD_HEADER_BYTES) else { return DecodedRecord::Invalid };
    if raw[2..4] != RECORD_MAGIC || read_u32_le(raw, 44) != header_checksum(&raw[..44], start) {
        return DecodedRecord::Invalid;
    }
    if raw[0] > FORMAT_VERSION {
        return DecodedRecord::UnsupportedFormat(raw[0]);
    }

    let payload_bytes = read_u32_le(raw, 4) as usize;
    if raw[0] != FORMAT_VERSION || payload_bytes > MAX_PAYLOAD_BYTES {
        return DecodedRecord::Invalid;
    }
    let Some(kind) = JournalRecordKind::from_byte(raw[1]) else { return DecodedRecord::Invalid };
    let header = RecordHeader {
        kind,
        group: read_u64_le(raw, 8),
        sequence: read_u64_le(raw, 16),
        index: read_u64_le(raw, 24),
        term: read_u64_le(raw, 32),
    };
    // The writer never produces these values, and adding 1 to them would overflow.
    if header.index == u64::MAX || header.sequence == u64::MAX {
        return DecodedRecord::Invalid;
    }
    let payload = bytes
        .get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES + payload_bytes)
        .filter(|payload| crc32c::crc32c(payload) == read_u32_le(raw, 40));
    DecodedRecord::Record { header, payload, size: record_size(payload_bytes) }
}

/// Returns true if `bytes` has the record magic in the right place. This lets a search for the next record skip most
/// checksum computations.
pub(crate) fn has_record_magic(bytes: &[u8]) -> bool {
    bytes.get(2..4) == Some(&RECORD_MAGIC)
}

fn header_checksum(header: &[u8], start: RecordOffset) -> u32 {
    let checksum = crc32c::crc32c(header);
    let checksum = crc32c::crc32c_append(checksum, &start.segment.to_le_bytes());
    crc32c::crc32c_append(checksum, &start.offset.to_le_bytes())
}

pub(crate) fn read_u32_le(bytes: &[u8], offset: usize) -> u32 {
    let mut raw = [0; 4];
    raw.copy_from_slice(&bytes[offset..offset + 4]);
    u32::from_le_bytes(raw)
}

pub(crate) fn read_u64_le(bytes: &[u8], offset: usize) -> u64 {
    let mut raw = [0; 8];
    raw.copy_from_slice(&bytes[offset..offset + 8]);
    u64::from_le_bytes(raw)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START: RecordOffset = RecordOffset { segment: 7, offset: 4096 };
    /// The expected encoding of a record. It may change only with the format version.
    const FORMAT_1_HEX: &str = "0102644a01000000030000000000000009000000000000000c000000000000000200000000000000b4e04405761b7e997600000000000000";

    fn header(kind: JournalRecordKind) -> RecordHeader {
        RecordHeader { kind, group: 3, sequence: 9, index: 12, term: 2 }
    }

    proptest! {
        #[test]
        fn a_record_round_trips(group: u64, seq in 0..u64::MAX, index in 0..u64::MAX, term: u64, kind in 1u8..=8,
                                         payload in prop::collection::vec(any::<u8>(), 0..200)) {
            let kind = JournalRecordKind::from_byte(kind).unwrap();
            let header = RecordHeader { kind, group, sequence: seq, index, term };
            let mut buffer = vec![0xAA; 5];
            let size = encode(&mut buffer, START, &header, &payload);
            prop_assert_eq!(size % ALIGN_BYTES, 0);
            let expected = DecodedRecord::Record { header, payload: Some(&payload), size };
            prop_assert_eq!(decode(&buffer[5..], START), expected);
        }

        #[test]
        fn decoding_arbitrary_bytes_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            decode(&bytes, START);
        }

        #[test]
        fn a_flipped_bit_is_always_detected(at in 0usize..48 + 40, bit in 0u8..8) {
            let payload = [5; 40];
            let mut buffer = Vec::new();
            encode(&mut buffer, START, &header(JournalRecordKind::Entry), &payload);
            buffer[at] ^= 1 << bit;
            match decode(&buffer, START) {
                DecodedRecord::Invalid => prop_assert!(at < RECORD_HEADER_BYTES),
                DecodedRecord::Record { payload, .. } => prop_assert!(at >= RECORD_HEADER_BYTES && payload.is_none()),
                DecodedRecord::UnsupportedFormat(_) => prop_assert!(false, "a corrupt header was trusted"),
            }
        }
    }

    #[test]
    fn a_record_at_another_position_is_invalid() {
        let mut buffer = Vec::new();
        encode(&mut buffer, START, &header(JournalRecordKind::Entry), b"a payload");
        assert_eq!(decode(&buffer, RecordOffset { offset: 4104, ..START }), DecodedRecord::Invalid);
        assert_eq!(decode(&buffer, RecordOffset { segment: 8, ..START }), DecodedRecord::Invalid);
    }

    #[test]
    fn the_encoding_of_format_1_is_stable() {
        let mut buffer = Vec::new();
        encode(&mut buffer, START, &header(JournalRecordKind::Vote), b"v");
        let hex: String = buffer.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, FORMAT_1_HEX);
    }
}
