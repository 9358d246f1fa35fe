//! Encodes a shard's state as a stream of chunks, and decodes it.
//!
//! A chunk is a header `[version u8][number u32 LE][is_last u8]`, records `[key length u16 LE][value length u32
//! LE][key][value]` in key order, and a `[crc32c u32 LE]` of all that. The number and the `is_last` flag detect lost,
//! repeated and reordered chunks, which checksums alone would not.

use crate::error::{Result, StoreError};
use crate::view::ShardView;
use bytes::Bytes;
use docent_shard::WriteBatch;
use docent_types::codec::BASE_FORMAT;
use std::ops::ControlFlow;

const HEADER_BYTES: usize = 6;
const RECORD_HEADER_BYTES: usize = 6;
const CHECKSUM_BYTES: usize = 4;

/// A consistent state of a shard that is read in chunks. While it exists, overwritten data cannot be reclaimed.
pub struct StoreSnapshot {
    applied: Option<Bytes>,
    view: ShardView,
    /// The last key that was written to a chunk.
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

    /// Returns the applied mark of this state, or `None` if nothing was ever committed.
    pub fn applied(&self) -> Option<&Bytes> {
        self.applied.as_ref()
    }

    /// Returns the next chunk, or `None` after the last one. A chunk exceeds `max_bytes` by at most one record. Even an
    /// empty state has one chunk.
    pub fn next_chunk(&mut self, max_bytes: usize) -> Result<Option<Bytes>> {
        if self.is_finished {
            return Ok(None);
        }
        let mut chunk = vec![BASE_FORMAT];
        chunk.extend_from_slice(&self.chunk_number.to_le_bytes());
        chunk.push(0);
        let max_bytes = max_bytes.max(HEADER_BYTES + CHECKSUM_BYTES + 1);
        let mut has_more = false;
        let after = self.last_key.clone();
        let last_key = &mut self.last_key;
        self.view.scan_after(&after, &mut |key, value| {
            if chunk.len() + CHECKSUM_BYTES >= max_bytes {
                has_more = true;
                return ControlFlow::Break(());
            }
            // The casts are lossless, because the limits of docent-types keep keys to a few kilobytes and values to a
            // few megabytes.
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

    /// Iterates over all remaining chunks; see [`Self::next_chunk`].
    pub fn chunks(mut self, max_bytes: usize) -> impl Iterator<Item = Result<Bytes>> + Send {
        std::iter::from_fn(move || self.next_chunk(max_bytes).transpose())
    }
}

/// Decodes and validates a stream of chunks.
#[derive(Default)]
pub(crate) struct ChunkDecoder {
    chunk_number: u32,
    is_finished: bool,
    last_key: Vec<u8>,
}

impl ChunkDecoder {
    /// Decodes the next chunk into a batch of its records.
    pub(crate) fn decode(&mut self, chunk: &[u8]) -> Result<WriteBatch> {
        let (&version, _) = chunk.split_first().ok_or_else(|| corrupt_chunk_error(self.chunk_number, "it is empty"))?;
        if version != BASE_FORMAT {
            let subject = format!("snapshot chunk {}", self.chunk_number);
            return Err(StoreError::UnsupportedFormat { subject, found: version.into() });
        }
        let body_end = chunk.len().checked_sub(CHECKSUM_BYTES).filter(|&end| end >= HEADER_BYTES);
        let (body, checksum) =
            chunk.split_at(body_end.ok_or_else(|| corrupt_chunk_error(self.chunk_number, "it is too short"))?);
        if checksum != crc32c::crc32c(body).to_le_bytes() {
            return Err(corrupt_chunk_error(self.chunk_number, "its checksum does not match"));
        }
        let (header, mut rest) = body.split_at(HEADER_BYTES);
        if header[1..5] != self.chunk_number.to_le_bytes() || self.is_finished {
            return Err(corrupt_chunk_error(self.chunk_number, "another chunk arrived in its place"));
        }
        self.is_finished = header[5] != 0;
        let mut batch = WriteBatch::default();
        while !rest.is_empty() {
            let (key, value, later_records) =
                split_record(rest).ok_or_else(|| corrupt_chunk_error(self.chunk_number, "a record is truncated"))?;
            if key <= self.last_key.as_slice() {
                return Err(corrupt_chunk_error(self.chunk_number, "its keys are out of order"));
            }
            key.clone_into(&mut self.last_key);
            batch.put(key.to_vec(), Bytes::copy_from_slice(value));
            rest = later_records;
        }
        self.chunk_number += 1;
        Ok(batch)
    }

    /// Checks that the last chunk has arrived.
    pub(crate) fn finish(self) -> Result<()> {
        if self.is_finished {
            Ok(())
        } else {
            Err(corrupt_chunk_error(self.chunk_number, "the snapshot ended before this chunk"))
        }
    }
}

/// Splits off the first record. Returns its key, its value and the remaining bytes, or `None` if it is truncated.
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
        let mut chunk = [&[BASE_FORMAT][..], &number.to_le_bytes(), &[is_last], body].concat();
        chunk.extend_from_slice(&crc32c::crc32c(&chunk).to_le_bytes());
        chunk
    }

    #[test]
    fn an_invalid_chunk_is_rejected_with_its_number() {
        let a = chunk(0, 0, b"\x01\0\x02\0\0\0kvv");
        let mut decoder = ChunkDecoder::default();
        assert_eq!(decoder.decode(&a).unwrap().len(), 1);
        let cases: [(Vec<u8>, &str); 6] = [
            (a.clone(), "chunk 1 is corrupt: another chunk"),
            (chunk(1, 0, b"\x01\0\0\0\0\0k"), "chunk 1 is corrupt: its keys are out of order"),
            (chunk(1, 0, b"\x01\0\xff\xff\xff\xffz"), "chunk 1 is corrupt: a record is truncated"),
            (Vec::new(), "chunk 1 is corrupt: it is empty"),
            (vec![BASE_FORMAT; 9], "chunk 1 is corrupt: it is too short"),
            (vec![u8::MAX; 20], "chunk 1 has format "),
        ];
        for (bytes, message) in cases {
            let error = decoder.decode(&bytes).unwrap_err().to_string();
            assert!(error.contains(message), "{error}");
        }
        assert!(decoder.finish().is_err(), "a snapshot without its last chunk should be rejected");
    }

    proptest! {
        #[test]
        fn decoding_arbitrary_bytes_never_panics(body in proptest::collection::vec(any::<u8>(), 0..60)) {
            let _ = ChunkDecoder::default().decode(&body);
            let _ = ChunkDecoder::default().decode(&chunk(0, 1, &body));
        }

        #[test]
        fn a_flipped_bit_is_noticed(offset in 0usize..20, bit in 0u8..8) {
            let mut bytes = chunk(0, 1, b"\x01\0\x02\0\0\0kvv");
            let offset = offset % bytes.len();
            bytes[offset] ^= 1 << bit;
            prop_assert!(ChunkDecoder::default().decode(&bytes).is_err());
        }
    }
}
