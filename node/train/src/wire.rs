//! Numbers as they lie in the bytes between hosts.
use crate::TrainError;
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use zerocopy::IntoBytes;

/// A head's length, in front of it.
const LENGTH_BYTES: usize = size_of::<u64>();

// What travels is little-endian, as every machine is that Docent is built for: numbers are copied as they lie in memory.
const _: () = assert!(cfg!(target_endian = "little"), "rows travel as they lie in memory, which must be little-endian");

pub fn push_floats(row: &[f32], bytes: &mut Vec<u8>) {
    bytes.extend_from_slice(row.as_bytes());
}

pub fn pack_floats(values: &[f32]) -> Bytes {
    Bytes::copy_from_slice(values.as_bytes())
}

/// Fills `row` from its bytes; where there are too few, the rest stays as it is.
pub fn read_floats(bytes: &[u8], row: &mut [f32]) {
    let row = row.as_mut_bytes();
    let len = row.len().min(bytes.len());
    row[..len].copy_from_slice(&bytes[..len]);
}

/// Appends all whole numbers in `bytes`.
pub fn extend_floats(bytes: &[u8], values: &mut Vec<f32>) {
    values.extend(bytes.as_chunks().0.iter().map(|four| f32::from_le_bytes(*four)));
}

/// All whole numbers in `bytes`.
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

/// A blob that begins with `head`; there is room for so many bytes behind it, which begin at a multiple of four.
pub fn blob_with_header<T: Serialize>(head: &T, room: usize) -> Result<Vec<u8>, TrainError> {
    let head = postcard::to_stdvec(head).map_err(|error| TrainError::Internal(error.to_string()))?;
    let mut blob = Vec::with_capacity((LENGTH_BYTES + head.len()).next_multiple_of(4) + room);
    blob.extend((head.len() as u64).to_le_bytes());
    blob.extend(head);
    blob.resize(blob.len().next_multiple_of(4), 0);
    Ok(blob)
}

/// The length of a blob's header in bytes; `None` until its length prefix has arrived.
pub fn header_len(blob: &[u8]) -> Option<usize> {
    let len = usize::try_from(ByteReader(blob).u64()?).unwrap_or(usize::MAX);
    Some(len.saturating_add(LENGTH_BYTES).checked_next_multiple_of(4).unwrap_or(usize::MAX))
}

/// The head of such a blob and what is behind it.
pub fn split_header<T: DeserializeOwned>(blob: &Bytes) -> Option<(T, Bytes)> {
    let (head, _) = blob.split_at_checked(header_len(blob)?)?;
    Some((postcard::from_bytes(&head[LENGTH_BYTES..]).ok()?, blob.slice(head.len()..)))
}

/// Takes fields off the front of bytes from outside; none when they are too few.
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

/// The postcard bytes of a value.
pub fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_stdvec(value).expect("postcard writes any value of our types to a growing buffer")
}
