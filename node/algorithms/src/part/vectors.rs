//! The item part of a model with one vector per item.
use super::item_table::{self, PartItem, PartItemTable};
use super::{KIND_ITEMS, LAYOUT_ROWS, PartFormatError, expect_header, header};
use docent_train::wire::{ByteReader, push_floats, unpack_floats};
use docent_types::model_import::MAX_IMPORTED_DIM;

/// Items of a contiguous slot range with their vectors.
#[derive(Debug, Clone, PartialEq)]
pub struct VectorPart {
    /// Dimension of the vectors, 1..=1024.
    pub dim: u16,
    /// Slots `[first, end)`.
    pub slots: (u16, u16),
    /// Sorted by (slot, id).
    pub items: Vec<PartItem>,
    /// `items.len()` rows of `dim` finite values.
    pub vectors: Vec<f32>,
}

impl VectorPart {
    /// Validates and encodes the part.
    ///
    /// # Errors
    /// [`PartFormatError::Corrupt`] if the fields are inconsistent or too large for the format.
    pub fn encode(&self) -> Result<Vec<u8>, PartFormatError> {
        self.check()?;
        let mut bytes = header(KIND_ITEMS, LAYOUT_ROWS).to_vec();
        item_table::write(&mut bytes, self.dim, self.slots, &self.items)?;
        bytes.reserve(self.vectors.len() * 4);
        push_floats(&self.vectors, &mut bytes);
        Ok(bytes)
    }

    /// Decodes and validates a part.
    ///
    /// # Errors
    /// Any [`PartFormatError`]; never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, PartFormatError> {
        let mut reader = ByteReader(expect_header(bytes, KIND_ITEMS, LAYOUT_ROWS)?);
        let PartItemTable { width: dim, slots, items } = item_table::read(&mut reader)?;
        if items.len() as u64 * u64::from(dim) * 4 != reader.0.len() as u64 {
            return Err(PartFormatError::Corrupt("its length does not match its header"));
        }
        let part = Self { dim, slots, items, vectors: unpack_floats(reader.0) };
        part.check()?;
        Ok(part)
    }

    /// Returns the vector of the item at `index`, or `None` if that is out of range.
    #[must_use]
    pub fn vector(&self, index: usize) -> Option<&[f32]> {
        let dim = usize::from(self.dim);
        self.vectors.get(index.checked_mul(dim)?..)?.get(..dim)
    }

    fn check(&self) -> Result<(), PartFormatError> {
        if !(1..=MAX_IMPORTED_DIM).contains(&self.dim) {
            return Err(PartFormatError::Corrupt("its dimension is out of range"));
        }
        if self.vectors.len() != self.items.len() * usize::from(self.dim) {
            return Err(PartFormatError::Corrupt("it does not have one vector for each item"));
        }
        if self.vectors.iter().any(|value| !value.is_finite()) {
            return Err(PartFormatError::Corrupt("a vector is not finite"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn part() -> VectorPart {
        let row = |slot, id: &str| PartItem { slot, id: id.into(), positives: 3 };
        VectorPart {
            dim: 3,
            slots: (64, 128),
            items: vec![row(64, "b"), row(70, "a"), row(70, "äh")],
            vectors: (0..9u8).map(f32::from).collect(),
        }
    }

    #[test]
    fn a_part_round_trips_and_its_encoding_is_stable() {
        let bytes = part().encode().unwrap();
        assert_eq!(VectorPart::decode(&bytes).unwrap(), part());
        let hash = blake3::hash(&bytes).to_hex().to_string();
        assert_eq!(&hash[..16], FROZEN, "the format changed: raise its version");
    }

    const FROZEN: &str = "bf1bd7a5a63a32c7";

    #[test]
    fn truncation_and_header_corruption_are_detected() {
        let bytes = part().encode().unwrap();
        for end in 0..bytes.len() {
            assert!(VectorPart::decode(&bytes[..end]).is_err(), "truncated to {end} bytes");
        }
        for at in 0..24 {
            let mut bytes = bytes.clone();
            bytes[at] ^= 0x55;
            // Another slot range that still holds the items is a part of its own; nothing else may pass.
            let read = VectorPart::decode(&bytes).ok();
            assert!(read.is_none_or(|read| (8..14).contains(&at) && read.encode().unwrap() == bytes), "byte {at}");
        }
        let mut newer = bytes;
        newer[4] = 2;
        assert_eq!(VectorPart::decode(&newer), Err(PartFormatError::Version { found: 2 }));
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(
            noise in prop::collection::vec(any::<u8>(), 0..300),
            flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        ) {
            let _ = VectorPart::decode(&noise);
            let mut framed = header(KIND_ITEMS, LAYOUT_ROWS).to_vec();
            framed.extend(&noise);
            let _ = VectorPart::decode(&framed);
            let mut bytes = part().encode().unwrap();
            for (at, byte) in flips {
                let at = at.index(bytes.len());
                bytes[at] ^= byte;
            }
            if let Ok(read) = VectorPart::decode(&bytes) {
                prop_assert_eq!(read.encode().unwrap(), bytes);
            }
        }
    }
}
