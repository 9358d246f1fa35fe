//! A state as chunks: `[version u8][number u32 LE][is_last u8]`, records `[key length u16 LE][value length u32 LE][key][value]`
//! in key order, `[crc32c u32 LE]` of all before it.
//!
//! Numbers and the last mark are there because a stream that lost, repeated or swapped a chunk still has good checksums.

use crate::error::{Result, StoreError};
use crate::view::ShardView;
use bytes::Bytes;
use docent_shard::WriteBatch;
use docent_shard::key::{RecordKind, parse};
use docent_shard::record::{UserRecord, encode};
use docent_types::codec::FORMAT_VERSION;
use docent_types::sabotage::{Bug, is_active};
use std::ops::ControlFlow;

const HEADER_BYTES: usize = 6;
const RECORD_HEADER_BYTES: usize = 6;
const CHECKSUM_BYTES: usize = 4;

/// A consistent state of a shard, read in chunks. Holds back the space of what is overwritten meanwhile.
pub struct StoreSnapshot {
    applied: Option<Bytes>,
    view: ShardView,
    /// The last key that is out.
    last_key: Vec<u8>,
    is_finished: bool,
    chunk_number: u32,
}

impl StoreSnapshot {
    pub(crate) fn from_view(view: ShardView) -> Result<StoreSnapshot> {
        Ok(StoreSnapshot {
            applied: view.applied()?,
            view: view.pin(),
            last_key: Vec::new(),
            is_finished: false,
            chunk_number: 0,
        })
    }

    /// The mark committed with this state; `None` where nothing was ever committed.
    pub fn applied(&self) -> Option<&Bytes> {
        self.applied.as_ref()
    }

    /// The next chunk, of about `bytes_max` bytes (at most one record more); `None` after the last. Never empty.
    pub fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Bytes>> {
        if self.is_finished {
            return Ok(None);
        }
        let mut chunk = vec![FORMAT_VERSION];
        chunk.extend_from_slice(&self.chunk_number.to_le_bytes());
        chunk.push(0);
        let bytes_max = bytes_max.max(HEADER_BYTES + CHECKSUM_BYTES + 1);
        let mut has_more = false;
        let (after, last_key) = (self.last_key.clone(), &mut self.last_key);
        self.view.scan_after(&after, &mut |key, value| {
            if chunk.len() + CHECKSUM_BYTES >= bytes_max {
                has_more = true;
                return ControlFlow::Break(());
            }
            if is_dropped_by_planted_bug(key, value) {
                return ControlFlow::Continue(());
            }
            // Keys have at most a few kilobytes and values at most a few megabytes, by the limits of docent-types.
            chunk.extend_from_slice(&(key.len() as u16).to_le_bytes());
            chunk.extend_from_slice(&(value.len() as u32).to_le_bytes());
            chunk.extend_from_slice(key);
            chunk.extend_from_slice(value);
            key.clone_into(last_key);
            ControlFlow::Continue(())
        })?;
        if !has_more {
            chunk[HEADER_BYTES - 1] = 1;
            self.is_finished = true;
        }
        self.chunk_number += 1;
        let checksum = crc32c::crc32c(&chunk);
        chunk.extend_from_slice(&checksum.to_le_bytes());
        Ok(Some(Bytes::from(chunk)))
    }

    /// All chunks of about `bytes_max` bytes.
    pub fn chunks(mut self, bytes_max: usize) -> impl Iterator<Item = Result<Bytes>> + Send {
        std::iter::from_fn(move || self.next_chunk(bytes_max).transpose())
    }
}

/// Whether a planted bug leaves the record out.
fn is_dropped_by_planted_bug(key: &[u8], value: &[u8]) -> bool {
    let is_of = |kind: RecordKind| parse(key).is_some_and(|parts| parts.kind == kind);
    is_active(Bug::SnapshotSkipsBlocks) && is_of(RecordKind::Blocks)
        || is_active(Bug::DedupeLostInSnapshot) && is_of(RecordKind::User) && value == encode(&UserRecord::default())
}

/// Reads chunks back.
#[derive(Default)]
pub(crate) struct ChunkDecoder {
    chunk_number: u32,
    is_finished: bool,
    last_key: Vec<u8>,
}

impl ChunkDecoder {
    /// The records of the next chunk.
    pub(crate) fn decode(&mut self, chunk: &[u8]) -> Result<WriteBatch> {
        let (&version, _) = chunk.split_first().ok_or_else(|| corrupt_chunk_error(self.chunk_number, "it is empty"))?;
        if version != FORMAT_VERSION {
            let what = format!("snapshot chunk {}", self.chunk_number);
            return Err(StoreError::UnsupportedFormat { subject: what, found: version.into() });
        }
        let body_end = chunk.len().checked_sub(CHECKSUM_BYTES).filter(|&end| end >= HEADER_BYTES);
        let (body, checksum) =
            chunk.split_at(body_end.ok_or_else(|| corrupt_chunk_error(self.chunk_number, "it is too short"))?);
        if checksum != crc32c::crc32c(body).to_le_bytes() {
            return Err(corrupt_chunk_error(self.chunk_number, "its checksum does not match"));
        }
        let (header, mut rest) = body.split_at(HEADER_BYTES);
        if header[1..5] != self.chunk_number.to_le_bytes() || self.is_finished {
            return Err(corrupt_chunk_error(self.chunk_number, "another chunk came in its place"));
        }
        self.is_finished = header[5] != 0;
        let mut batch = WriteBatch::default();
        while !rest.is_empty() {
            let (key, value, after) =
                split_record(rest).ok_or_else(|| corrupt_chunk_error(self.chunk_number, "a record is cut short"))?;
            if key <= self.last_key.as_slice() {
                return Err(corrupt_chunk_error(self.chunk_number, "its keys are out of order"));
            }
            key.clone_into(&mut self.last_key);
            batch.put(key.to_vec(), Bytes::copy_from_slice(value));
            rest = after;
        }
        self.chunk_number += 1;
        Ok(batch)
    }

    /// Checks that the last chunk has come.
    pub(crate) fn finish(self) -> Result<()> {
        match self.is_finished {
            true => Ok(()),
            false => Err(corrupt_chunk_error(self.chunk_number, "the snapshot ends before it")),
        }
    }
}

fn split_record(bytes: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let (lengths, rest) = bytes.split_at_checked(RECORD_HEADER_BYTES)?;
    let key_bytes = usize::from(u16::from_le_bytes(lengths[..2].try_into().ok()?));
    let value_bytes = u32::from_le_bytes(lengths[2..].try_into().ok()?) as usize;
    let (key, rest) = rest.split_at_checked(key_bytes)?;
    let (value, rest) = rest.split_at_checked(value_bytes)?;
    Some((key, value, rest))
}

fn corrupt_chunk_error(number: u32, message: &str) -> StoreError {
    StoreError::Corrupt { subject: format!("snapshot chunk {number}"), message: message.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn chunk(number: u32, is_last: u8, body: &[u8]) -> Vec<u8> {
        let mut chunk = [&[FORMAT_VERSION][..], &number.to_le_bytes(), &[is_last], body].concat();
        chunk.extend_from_slice(&crc32c::crc32c(&chunk).to_le_bytes());
        chunk
    }

    #[test]
    fn a_wrong_chunk_is_refused_by_number() {
        let a = chunk(0, 0, b"\x01\0\x02\0\0\0kvv");
        let mut unpacker = ChunkDecoder::default();
        assert_eq!(unpacker.decode(&a).unwrap().len(), 1);
        let cases: [(Vec<u8>, &str); 6] = [
            (a.clone(), "chunk 1 is corrupt: another chunk"),
            (chunk(1, 0, b"\x01\0\0\0\0\0k"), "chunk 1 is corrupt: its keys are out of order"),
            (chunk(1, 0, b"\x01\0\xff\xff\xff\xffz"), "chunk 1 is corrupt: a record is cut short"),
            (Vec::new(), "chunk 1 is corrupt: it is empty"),
            (vec![FORMAT_VERSION; 9], "chunk 1 is corrupt: it is too short"),
            (vec![FORMAT_VERSION + 1; 20], "chunk 1 has format "),
        ];
        for (bytes, message) in cases {
            let error = unpacker.decode(&bytes).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
        assert!(unpacker.finish().is_err(), "no last chunk");
    }

    proptest! {
        #[test]
        fn any_bytes_unpack_or_are_refused(body in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = ChunkDecoder::default().decode(&body);
            let _ = ChunkDecoder::default().decode(&chunk(0, 1, &body));
        }

        #[test]
        fn a_flipped_bit_is_noticed(at in 0usize..20, bit in 0u8..8) {
            let mut bytes = chunk(0, 1, b"\x01\0\x02\0\0\0kvv");
            let at = at % bytes.len();
            bytes[at] ^= 1 << bit;
            prop_assert!(ChunkDecoder::default().decode(&bytes).is_err());
        }
    }
}
