//! The item part of a neighbourhood model, which holds the incoming edges of its items.
use super::item_table::{self, PartItem, PartItemTable};
use super::{KIND_ITEMS, LAYOUT_NEIGHBOURS, PartFormatError, expect_header, header, truncated};
use docent_train::wire::ByteReader;

/// A weighted edge from a source (an item in a history) to a target (an item to score).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NeighbourWeight {
    /// The fingerprint (`docent_placement::hash::fingerprint`) of the source, which may be in any slot.
    pub source: u64,
    /// The target's index in the part's items.
    pub target_index: u32,
    /// Finite and greater than 0.
    pub weight: f32,
}

/// The items of a contiguous slot range, with all edges that point to them.
#[derive(Debug, Clone, PartialEq)]
pub struct NeighbourPart {
    /// Slots `[first, end)`.
    pub slots: (u16, u16),
    /// The targets, sorted by (slot, id).
    pub items: Vec<PartItem>,
    /// Strictly ascending by (source, target index).
    pub neighbours: Vec<NeighbourWeight>,
}

impl NeighbourPart {
    /// Validates and encodes the part.
    ///
    /// # Errors
    /// [`PartFormatError::Corrupt`] if the fields are inconsistent or too large for the format.
    pub fn encode(&self) -> Result<Vec<u8>, PartFormatError> {
        self.check()?;
        let mut bytes = header(KIND_ITEMS, LAYOUT_NEIGHBOURS).to_vec();
        item_table::write(&mut bytes, 0, self.slots, &self.items)?;
        let lists: Vec<&[NeighbourWeight]> = self.neighbours.chunk_by(|a, b| a.source == b.source).collect();
        let too_many = |_| PartFormatError::Corrupt("it has more than 2^32 source items");
        bytes.extend(u32::try_from(lists.len()).map_err(too_many)?.to_le_bytes());
        for list in &lists {
            bytes.extend(list[0].source.to_le_bytes());
            bytes.extend((list.len() as u32).to_le_bytes());
        }
        for neighbour in &self.neighbours {
            bytes.extend(neighbour.target_index.to_le_bytes());
            bytes.extend(neighbour.weight.to_le_bytes());
        }
        Ok(bytes)
    }

    /// Decodes and validates a part.
    ///
    /// # Errors
    /// Any [`PartFormatError`]; never panics.
    pub fn decode(bytes: &[u8]) -> Result<Self, PartFormatError> {
        let mut encoded = EncodedNeighbours::parse(bytes)?;
        let items = std::mem::take(&mut encoded.items);
        let mut part = Self { slots: encoded.slots, items, neighbours: Vec::with_capacity(encoded.edge_count()) };
        part.neighbours.extend(encoded.into_edges());
        Ok(part)
    }

    fn check(&self) -> Result<(), PartFormatError> {
        check_edges(self.neighbours.iter().copied(), self.items.len())
    }
}

/// Checks that the edges are in order, point to one of `item_count` items and have valid weights.
fn check_edges(edges: impl Iterator<Item = NeighbourWeight>, item_count: usize) -> Result<(), PartFormatError> {
    let mut previous = None;
    for NeighbourWeight { source, target_index, weight } in edges {
        if previous >= Some((source, target_index)) {
            return Err(PartFormatError::Corrupt("its edges are not sorted"));
        }
        if !((target_index as usize) < item_count && weight > 0.0 && weight.is_finite()) {
            return Err(PartFormatError::Corrupt("an edge has an unknown target or an invalid weight"));
        }
        previous = Some((source, target_index));
    }
    Ok(())
}

/// The size of a source's entry: its fingerprint and its number of edges.
const SOURCE_BYTES: usize = 12;
/// The size of an edge: its target's index and its weight.
const EDGE_BYTES: usize = 8;

/// A validated [`NeighbourPart`] whose edges are still in their encoded form, which is smaller.
pub(crate) struct EncodedNeighbours<'a> {
    slots: (u16, u16),
    pub(crate) items: Vec<PartItem>,
    edges: EncodedEdges<'a>,
}

impl<'a> EncodedNeighbours<'a> {
    /// Validates a part. It never panics.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, PartFormatError> {
        let mut reader = ByteReader(expect_header(bytes, KIND_ITEMS, LAYOUT_NEIGHBOURS)?);
        let PartItemTable { width, slots, items } = item_table::read(&mut reader)?;
        let source_count = reader.u32().ok_or_else(truncated)? as usize;
        let sources = reader.take(source_count.saturating_mul(SOURCE_BYTES)).ok_or_else(truncated)?.as_chunks().0;

        let mut edge_count = 0;
        let mut previous_source = None;
        for (source, len) in sources.iter().map(decode_source) {
            if len == 0 || previous_source >= Some(source) {
                return Err(PartFormatError::Corrupt("a source has no edges or is out of order"));
            }
            edge_count += u64::from(len);
            previous_source = Some(source);
        }
        if width != 0 || edge_count.checked_mul(EDGE_BYTES as u64) != Some(reader.0.len() as u64) {
            return Err(PartFormatError::Corrupt("its length does not match its header"));
        }
        let edges = EncodedEdges { sources, edges: reader.0.as_chunks().0, source: 0, remaining_in_source: 0 };
        check_edges(edges.clone(), items.len())?;
        Ok(Self { slots, items, edges })
    }

    pub(crate) fn edge_count(&self) -> usize {
        self.edges.edges.len()
    }

    /// Iterates over the edges in ascending order of source and target.
    pub(crate) fn into_edges(self) -> EncodedEdges<'a> {
        self.edges
    }
}

/// Returns a source's fingerprint and its number of edges.
fn decode_source(entry: &[u8; SOURCE_BYTES]) -> (u64, u32) {
    let [fingerprint @ .., len0, len1, len2, len3] = *entry;
    (u64::from_le_bytes(fingerprint), u32::from_le_bytes([len0, len1, len2, len3]))
}

/// Decodes edges one at a time.
#[derive(Clone)]
pub(crate) struct EncodedEdges<'a> {
    sources: &'a [[u8; SOURCE_BYTES]],
    edges: &'a [[u8; EDGE_BYTES]],
    /// The source of the next `remaining_in_source` edges.
    source: u64,
    remaining_in_source: u32,
}

impl Iterator for EncodedEdges<'_> {
    type Item = NeighbourWeight;

    #[inline]
    fn next(&mut self) -> Option<NeighbourWeight> {
        if self.remaining_in_source == 0 {
            (self.source, self.remaining_in_source) = decode_source(self.sources.split_off_first()?);
        }
        self.remaining_in_source -= 1;
        // The target's index is in the lower half of the number, and the weight in the upper half.
        let edge = u64::from_le_bytes(*self.edges.split_off_first()?);
        Some(NeighbourWeight {
            source: self.source,
            target_index: edge as u32,
            weight: f32::from_bits((edge >> 32) as u32),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn part() -> NeighbourPart {
        let row = |slot, id: &str| PartItem { slot, id: id.into(), positives: 3 };
        let neighbour = |source, target_index, weight| NeighbourWeight { source, target_index, weight };
        NeighbourPart {
            slots: (64, 128),
            items: vec![row(64, "b"), row(70, "a")],
            neighbours: vec![neighbour(5, 0, 0.5), neighbour(5, 1, 2.0), neighbour(u64::MAX, 1, 0.25)],
        }
    }

    #[test]
    fn a_part_round_trips_and_its_encoding_is_stable() {
        let bytes = part().encode().unwrap();
        assert_eq!(NeighbourPart::decode(&bytes).unwrap(), part());
        assert_eq!(&blake3::hash(&bytes).to_hex()[..16], FROZEN, "the format changed: raise its version");
        let empty = NeighbourPart { items: Vec::new(), neighbours: Vec::new(), ..part() };
        assert_eq!(NeighbourPart::decode(&empty.encode().unwrap()).unwrap(), empty);
        assert!(super::super::VectorPart::decode(&bytes).is_err(), "a neighbour part is not a vector part");
    }

    const FROZEN: &str = "e52acb0cbfb86060";

    #[test]
    fn truncated_or_unsorted_parts_are_rejected() {
        let bytes = part().encode().unwrap();
        for end in 0..bytes.len() {
            assert!(NeighbourPart::decode(&bytes[..end]).is_err(), "truncated to {end} bytes");
        }
        let with = |neighbours: Vec<NeighbourWeight>| NeighbourPart { neighbours, ..part() }.encode();
        let [a, b, c] = [0, 1, 2].map(|at| part().neighbours[at]);
        assert!(with(vec![a, c, b]).is_err() && with(vec![a, a]).is_err());
        assert!(
            with(vec![NeighbourWeight { target_index: 2, ..a }]).is_err()
                && with(vec![NeighbourWeight { weight: 0.0, ..a }]).is_err()
        );
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_reader_panic(
            noise in prop::collection::vec(any::<u8>(), 0..300),
            flips in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        ) {
            let framed = [&header(KIND_ITEMS, LAYOUT_NEIGHBOURS)[..], &noise].concat();
            let _ = NeighbourPart::decode(&framed);
            let mut bytes = part().encode().unwrap();
            for (at, byte) in flips {
                let at = at.index(bytes.len());
                bytes[at] ^= byte;
            }
            if let Ok(read) = NeighbourPart::decode(&bytes) {
                prop_assert_eq!(read.encode().unwrap(), bytes);
            }
        }
    }
}
