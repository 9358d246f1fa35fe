//! The binary encoding of numbers and headers in blobs.
use crate::TrainError;
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use zerocopy::IntoBytes;

/// The size of the length prefix in front of a blob's header.
const LENGTH_BYTES: usize = size_of::<u64>();

// The wire format is little-endian, like every supported target, so numbers are copied straight from memory.
const _: () = assert!(cfg!(target_endian = "little"), "the training wire format requires a little-endian target");

pub fn push_floats(row: &[f32], bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(row.as_bytes());
}

pub fn pack_floats(values: &[f32]) -> Bytes {
    Bytes::copy_from_slice(values.as_bytes())
}

/// Copies `bytes` into `row`. If `bytes` is too short, the rest of `row` is left unchanged.
pub fn read_floats(bytes: &[u8], row: &mut [f32]) {
    let row = row.as_mut_bytes();
    let len = row.len().min(bytes.len());
    row[..len].copy_from_slice(&bytes[..len]);
}

/// Decodes `bytes` as floats and appends them to `values`, ignoring an incomplete last value.
pub fn extend_floats(bytes: &[u8], values: &mut Vec<f32>) {
    let start = values.len();
    values.resize(start + bytes.len() / size_of::<f32>(), 0.0);
    read_floats(bytes, &mut values[start..]);
}

/// Decodes `bytes` as floats, ignoring an incomplete last value.
pub fn unpack_floats(bytes: &[u8]) -> Vec<f32> {
    let mut values = Vec::with_capacity(bytes.len() / 4);
    extend_floats(bytes, &mut values);
    values
}

pub fn unpack_u32s(bytes: &[u8]) -> impl Iterator<Item = u32> {
    bytes.as_chunks().0.iter().map(|four| u32::from_le_bytes(*four))
}

pub fn pack_doubles(values: &[f64]) -> Bytes {
    Bytes::copy_from_slice(values.as_bytes())
}

pub fn unpack_doubles(bytes: &[u8]) -> Vec<f64> {
    bytes.as_chunks().0.iter().map(|eight| f64::from_le_bytes(*eight)).collect()
}

/// Starts a blob with a length-prefixed `header`, padded to a multiple of four bytes, and reserves `body_bytes` for the
/// body.
pub fn blob_with_header<T: Serialize>(header: &T, body_bytes: usize) -> Result<Vec<u8>, TrainError> {
    let header = postcard::to_vec(header).map_err(|error| TrainError::Internal(error.to_string()))?;
    let mut blob = Vec::with_capacity((LENGTH_BYTES + header.len()).next_multiple_of(4) + body_bytes);
    blob.extend((header.len() as u64).to_le_bytes());
    blob.extend(header);
    blob.resize(blob.len().next_multiple_of(4), 0);
    Ok(blob)
}

/// Returns the length of a blob's header, including prefix and padding, or `None` if the prefix is incomplete.
pub fn header_len(blob: &[u8]) -> Option<usize> {
    let len = usize::try_from(ByteReader(blob).u64()?).unwrap_or(usize::MAX);
    Some(len.saturating_add(LENGTH_BYTES).checked_next_multiple_of(4).unwrap_or(usize::MAX))
}

/// Splits a blob made by [`blob_with_header`] into its decoded header and its body.
pub fn split_header<T: DeserializeOwned>(blob: &Bytes) -> Option<(T, Bytes)> {
    let (header, _) = blob.split_at_checked(header_len(blob)?)?;
    Some((postcard::from_bytes(&header[LENGTH_BYTES..]).ok()?, blob.slice(header.len()..)))
}

/// Reads little-endian fields from untrusted bytes. Each method returns `None` if too few bytes remain.
#[derive(Clone, Copy)]
pub struct ByteReader<'a>(pub &'a [u8]);

impl<'a> ByteReader<'a> {
    pub fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (head, rest) = self.0.split_at_checked(len)?;
        self.0 = rest;
        Some(head)
    }

    pub fn u16(&mut self) -> Option<u16> {
        self.array().map(u16::from_le_bytes)
    }

    pub fn u32(&mut self) -> Option<u32> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Option<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub fn f32(&mut self) -> Option<f32> {
        self.array().map(f32::from_le_bytes)
    }

    pub fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk()?;
        self.0 = rest;
        Some(*head)
    }
}

/// Encodes a value with postcard.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    encode_with_capacity(value, 0)
}

/// Like [`encode`], into a buffer that starts with room for this many bytes.
pub fn encode_with_capacity<T: Serialize>(value: &T, capacity: usize) -> Vec<u8> {
    postcard::serialize_with_flavor(value, Vec::with_capacity(capacity)).expect("encoding into a Vec cannot fail")
}
