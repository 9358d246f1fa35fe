//! The stored form of a chunk of item vectors.
//!
//! A chunk is a sequence of rows. Each has the item's slot and the length of its id as `u16`, then the id, and then the
//! values as `f32`. All numbers are little-endian.

use super::MAX_IMPORTED_VALUE;
use crate::error::{Error, ErrorKind, Result};
use crate::{ItemId, SLOTS, Slot};

/// One item's vector, borrowed from its chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VectorRow<'a> {
    pub slot: Slot,
    pub id: &'a str,
    /// The values as little-endian `f32`.
    pub data: &'a [u8],
}

impl<'a> VectorRow<'a> {
    pub fn values(&self) -> impl ExactSizeIterator<Item = f32> + use<'a> {
        self.data.as_chunks().0.iter().map(|bytes| f32::from_le_bytes(*bytes))
    }
}

/// Builds a chunk from `data`, which holds `dim` little-endian `f32` for each id.
///
/// # Errors
/// `Invalid` if `data` is empty or has another length, or if a value is not finite or too large.
pub fn encode_vector_chunk(ids: &[ItemId], data: &[u8], dim: u16, slot_of: impl Fn(&str) -> Slot) -> Result<Vec<u8>> {
    let row_bytes = usize::from(dim) * size_of::<f32>();
    if data.is_empty() || data.len() != ids.len() * row_bytes {
        let message =
            format!("data has {} bytes, but needs {dim} 32-bit floats for each of {} ids", data.len(), ids.len());
        return Err(Error::invalid("data", message));
    }
    let mut chunk = Vec::new();
    for (id, data) in ids.iter().zip(data.chunks_exact(row_bytes)) {
        let row = VectorRow { slot: slot_of(id.as_str()), id: id.as_str(), data };
        if let Some(value) = row.values().find(|value| value.is_nan() || value.abs() > MAX_IMPORTED_VALUE) {
            let message = format!(
                "the vector of item {:?} has the value {value:e}; values must be within ±{MAX_IMPORTED_VALUE:e}",
                row.id
            );
            return Err(Error::invalid("data", message));
        }
        chunk.extend_from_slice(&row.slot.0.to_le_bytes());
        chunk.extend_from_slice(&(row.id.len() as u16).to_le_bytes());
        chunk.extend_from_slice(row.id.as_bytes());
        chunk.extend_from_slice(row.data);
    }
    Ok(chunk)
}

/// Reads the rows of a chunk in the order in which they were sent. A malformed chunk ends with one `Corrupt` error.
pub fn vector_rows(mut chunk: &[u8], dim: u16) -> impl Iterator<Item = Result<VectorRow<'_>>> {
    std::iter::from_fn(move || {
        if chunk.is_empty() {
            return None;
        }
        let Some((row, rest)) = split_first_row(std::mem::take(&mut chunk), dim) else {
            return Some(Err(Error::new(ErrorKind::Corrupt, "a chunk of uploaded vectors is malformed")));
        };
        chunk = rest;
        Some(Ok(row))
    })
}

fn split_first_row(chunk: &[u8], dim: u16) -> Option<(VectorRow<'_>, &[u8])> {
    let (slot, rest) = chunk.split_first_chunk()?;
    let (id_bytes, rest) = rest.split_first_chunk()?;
    let (id, rest) = rest.split_at_checked(u16::from_le_bytes(*id_bytes).into())?;
    let (data, rest) = rest.split_at_checked(usize::from(dim) * size_of::<f32>())?;
    let row = VectorRow { slot: Slot(u16::from_le_bytes(*slot)), id: str::from_utf8(id).ok()?, data };
    (row.slot.0 < SLOTS).then_some((row, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(values: &[f32]) -> Result<Vec<u8>> {
        let data: Vec<u8> = values.iter().flat_map(|value| value.to_le_bytes()).collect();
        encode_vector_chunk(&["a", "thé"].map(|id| ItemId::new(id).unwrap()), &data, 2, |id| Slot(id.len() as u16))
    }

    #[test]
    fn a_chunk_returns_its_exact_rows_and_a_truncated_one_an_error() {
        let chunk = encode(&[1.0, 2.0, 0.1, -1e-40]).unwrap();
        let rows: Vec<_> = vector_rows(&chunk, 2).map(Result::unwrap).collect();
        assert_eq!((rows.len(), rows[1].id, rows[1].slot), (2, "thé", Slot(4)));
        assert_eq!(Vec::from_iter(rows[1].values()), [0.1, -1e-40]);
        assert!(vector_rows(&chunk[..chunk.len() - 1], 2).last().unwrap().is_err());
    }

    #[test]
    fn a_wrong_length_and_values_that_cannot_be_scored_are_refused() {
        assert!(encode(&[1.0; 3]).is_err());
        for value in [f32::NAN, f32::INFINITY, -2e9] {
            assert!(encode(&[0.0, 0.0, 0.0, value]).unwrap_err().message.contains("thé"));
        }
    }
}
