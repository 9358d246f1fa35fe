//! The item part of a blend, which concatenates the parts of its two models.
use super::{KIND_ITEMS, LAYOUT_BLENDED, NeighbourPart, PartFormatError, VectorPart, expect_header, header, truncated};
use docent_train::wire::ByteReader;

/// A blend's data for the items of a contiguous slot range.
#[derive(Debug, Clone, PartialEq)]
pub struct BlendPart {
    /// The graph filter's part.
    pub neighbours: NeighbourPart,
    /// The vector model's part. It has the same items with the same positive counts.
    pub rows: VectorPart,
}

impl BlendPart {
    /// Validates and encodes the part.
    ///
    /// # Errors
    /// [`PartFormatError::Corrupt`] if the fields are inconsistent or too large for the format.
    pub fn encode(&self) -> Result<Vec<u8>, PartFormatError> {
        self.check()?;
        let neighbours = self.neighbours.encode()?;
        let rows = self.rows.encode()?;
        let len =
            u32::try_from(neighbours.len()).map_err(|_| PartFormatError::Corrupt("its graph is larger than 4 GiB"))?;
        Ok([&header(KIND_ITEMS, LAYOUT_BLENDED)[..], &len.to_le_bytes(), &neighbours, &rows].concat())
    }

    /// Decodes and validates a part.
    ///
    /// # Errors
    /// Any [`PartFormatError`]; never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, PartFormatError> {
        let mut reader = ByteReader(expect_header(bytes, KIND_ITEMS, LAYOUT_BLENDED)?);
        let len = reader.u32().ok_or_else(truncated)? as usize;
        let neighbours = NeighbourPart::decode(reader.take(len).ok_or_else(truncated)?)?;
        let part = Self { neighbours, rows: VectorPart::decode(reader.0)? };
        part.check()?;
        Ok(part)
    }

    fn check(&self) -> Result<(), PartFormatError> {
        if self.neighbours.slots != self.rows.slots || self.neighbours.items != self.rows.items {
            return Err(PartFormatError::Corrupt("the models of a blend have different items"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{NeighbourWeight, PartItem};
    use super::*;
    use proptest::prelude::*;

    fn part() -> BlendPart {
        let row = |slot, id: &str| PartItem { slot, id: id.into(), positives: 3 };
        let slots = (64, 128);
        let items = vec![row(64, "b"), row(70, "a")];
        let neighbours = vec![NeighbourWeight { source: 5, target_index: 1, weight: 0.5 }];
        BlendPart {
            neighbours: NeighbourPart { slots, items: items.clone(), neighbours },
            rows: VectorPart { dim: 1, slots, items, vectors: vec![0.5, -1.0] },
        }
    }

    #[test]
    fn a_part_round_trips_and_its_encoding_is_stable() {
        let bytes = part().encode().unwrap();
        assert_eq!(BlendPart::decode(&bytes).unwrap(), part());
        assert_eq!(&blake3::hash(&bytes).to_hex()[..16], FROZEN, "the format changed: raise its version");
        assert!(VectorPart::decode(&bytes).is_err(), "a blend part is not a vector part");
        for end in 0..bytes.len() {
            assert!(BlendPart::decode(&bytes[..end]).is_err(), "truncated to {end} bytes");
        }
    }

    const FROZEN: &str = "bb225922e514951e";

    #[test]
    fn models_with_different_items_are_rejected() {
        let mut other = part();
        other.rows.items[1].positives = 4;
        assert!(other.encode().is_err());
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(
            noise in prop::collection::vec(any::<u8>(), 0..300),
            flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        ) {
            let _ = BlendPart::decode(&[&header(KIND_ITEMS, LAYOUT_BLENDED)[..], &noise].concat());
            let mut bytes = part().encode().unwrap();
            for (at, byte) in flips {
                let at = at.index(bytes.len());
                bytes[at] ^= byte;
            }
            if let Ok(read) = BlendPart::decode(&bytes) {
                prop_assert_eq!(read.encode().unwrap(), bytes);
            }
        }
    }
}
