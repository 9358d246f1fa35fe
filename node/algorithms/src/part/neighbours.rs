//! The item part of a neighbourhood model, which holds the incoming edges of its items.
//!
//! ```text
//! item table | items x (pair count u64, target factor f64)
//! | sources u32 | edges u32 | sources x fingerprint u64 | edges x (target, weight f32)
//! ```
//! The edges are grouped by source, in the order of the fingerprints. `target` is twice the target's index, plus 1 for
//! the last edge of a source. It is a `u16` in a part of up to 32,768 items, and otherwise a `u32`. A source has only
//! one or two edges in most parts, so a length for each source would take a sixth of the bytes.
use super::item_table::{self, PartItem, PartItemTable};
use super::{KIND_ITEMS, LAYOUT_NEIGHBOURS, PartFormatError, expect_header, header, truncated};
use docent_train::wire::ByteReader;

pub use docent_model::graph::NeighbourWeight;

/// What a later version needs to know about an item in order to update the model without counting all items again.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct CountingRecord {
    /// The number of pairs that the item had as a source when its outgoing edges were last counted.
    pub pair_count: u64,
    /// The factor by which the weights of its incoming edges are normalized. It is finite and greater than 0.
    pub target_factor: f64,
}

impl CountingRecord {
    fn decode(bytes: &[[u8; 8]; 2]) -> Self {
        Self { pair_count: u64::from_le_bytes(bytes[0]), target_factor: f64::from_le_bytes(bytes[1]) }
    }

    fn is_valid(&self) -> bool {
        self.target_factor > 0.0 && self.target_factor.is_finite()
    }
}

/// The items of a contiguous slot range, with all edges that point to them.
#[derive(Debug, Clone, PartialEq)]
pub struct NeighbourPart {
    /// Slots `[first, end)`.
    pub slots: (u16, u16),
    /// The targets, sorted by (slot, id).
    pub items: Vec<PartItem>,
    /// One entry per item.
    pub records: Vec<CountingRecord>,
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
        for record in &self.records {
            bytes.extend_from_slice(&record.pair_count.to_le_bytes());
            bytes.extend_from_slice(&record.target_factor.to_le_bytes());
        }
        let edges_by_source = self.neighbours.chunk_by(|a, b| a.source == b.source);
        let source_count = edges_by_source.clone().count();
        let edge_count = self.neighbours.len();
        if self.items.len() > MAX_ITEMS || u32::try_from(edge_count).is_err() {
            return Err(PartFormatError::Corrupt("it has more than 2^31 items or 2^32 edges"));
        }
        let is_compact = self.items.len() <= MAX_COMPACT_ITEMS;
        bytes.reserve_exact(2 * size_of::<u32>() + source_count * SOURCE_BYTES + edge_count * edge_bytes(is_compact));
        bytes.extend_from_slice(&(source_count as u32).to_le_bytes());
        bytes.extend_from_slice(&(edge_count as u32).to_le_bytes());
        for edges in edges_by_source {
            bytes.extend_from_slice(&edges[0].source.to_le_bytes());
        }
        for (index, edge) in self.neighbours.iter().enumerate() {
            let is_last_of_source = index + 1 == edge_count || self.neighbours[index + 1].source != edge.source;
            let target = edge.target_index << 1 | u32::from(is_last_of_source);
            if is_compact {
                bytes.extend_from_slice(&(target as u16).to_le_bytes());
            } else {
                bytes.extend_from_slice(&target.to_le_bytes());
            }
            bytes.extend_from_slice(&edge.weight.to_le_bytes());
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
        let records = std::mem::take(&mut encoded.records);
        let mut part =
            Self { slots: encoded.slots, items, records, neighbours: Vec::with_capacity(encoded.edge_count()) };
        part.neighbours.extend(encoded.into_edges());
        Ok(part)
    }

    fn check(&self) -> Result<(), PartFormatError> {
        check_records(&self.records, self.items.len())?;
        check_edges(self.neighbours.iter().copied(), self.items.len())
    }
}

fn check_records(records: &[CountingRecord], item_count: usize) -> Result<(), PartFormatError> {
    if records.len() == item_count && records.iter().all(CountingRecord::is_valid) {
        return Ok(());
    }
    Err(PartFormatError::Corrupt("an item has no valid normalization factor"))
}

/// Reads the item table and the record of each item.
fn read_items(reader: &mut ByteReader<'_>) -> Result<(PartItemTable, Vec<CountingRecord>), PartFormatError> {
    let table = item_table::read(reader)?;
    let words = reader.take(table.items.len().saturating_mul(RECORD_BYTES)).ok_or_else(truncated)?.as_chunks().0;
    let records: Vec<CountingRecord> = words.as_chunks().0.iter().map(CountingRecord::decode).collect();
    check_records(&records, table.items.len())?;
    Ok((table, records))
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

/// The size of a [`CountingRecord`].
const RECORD_BYTES: usize = 16;
/// The size of a source's fingerprint.
const SOURCE_BYTES: usize = 8;
/// The number of items whose indexes, with the flag of a source's last edge, fit into 32 bits.
const MAX_ITEMS: usize = 1 << 31;
/// The number of items whose indexes, with the flag of a source's last edge, fit into 16 bits.
const MAX_COMPACT_ITEMS: usize = 1 << 15;

/// Returns the size of an edge: its target and its weight.
fn edge_bytes(is_compact: bool) -> usize {
    if is_compact { 6 } else { 8 }
}

/// A validated [`NeighbourPart`] whose edges are still in their encoded form, which is smaller.
pub(crate) struct EncodedNeighbours<'a> {
    slots: (u16, u16),
    pub(crate) items: Vec<PartItem>,
    pub(crate) records: Vec<CountingRecord>,
    edges: EncodedEdges<'a>,
}

impl<'a> EncodedNeighbours<'a> {
    /// Reads only the items of a part and their records. It never panics.
    pub(crate) fn parse_items(bytes: &[u8]) -> Result<(Vec<PartItem>, Vec<CountingRecord>), PartFormatError> {
        let (table, records) = read_items(&mut ByteReader(expect_header(bytes, KIND_ITEMS, LAYOUT_NEIGHBOURS)?))?;
        Ok((table.items, records))
    }

    /// Validates a part. It never panics.
    pub(crate) fn parse(bytes: &'a [u8]) -> Result<Self, PartFormatError> {
        let mut reader = ByteReader(expect_header(bytes, KIND_ITEMS, LAYOUT_NEIGHBOURS)?);
        let (PartItemTable { width, slots, items }, records) = read_items(&mut reader)?;
        let source_count = reader.u32().ok_or_else(truncated)? as usize;
        let edge_count = reader.u32().ok_or_else(truncated)? as usize;
        let sources = reader.take(source_count.saturating_mul(SOURCE_BYTES)).ok_or_else(truncated)?.as_chunks().0;
        let is_compact = items.len() <= MAX_COMPACT_ITEMS;
        if width != 0 || edge_count.checked_mul(edge_bytes(is_compact)) != Some(reader.0.len()) {
            return Err(PartFormatError::Corrupt("its length does not match its header"));
        }
        if !sources.is_sorted_by(|a, b| u64::from_le_bytes(*a) < u64::from_le_bytes(*b)) {
            return Err(PartFormatError::Corrupt("its sources are not sorted"));
        }

        let edges = EncodedEdges { sources, edges: reader.0, is_compact };
        let mut unchecked = edges.clone();
        check_edges(&mut unchecked, items.len())?;
        if !(unchecked.sources.is_empty() && unchecked.edges.is_empty()) {
            return Err(PartFormatError::Corrupt("its edges do not match its sources"));
        }
        Ok(Self { slots, items, records, edges })
    }

    pub(crate) fn edge_count(&self) -> usize {
        self.edges.edges.len() / edge_bytes(self.edges.is_compact)
    }

    /// Iterates over the edges in ascending order of source and target.
    pub(crate) fn into_edges(self) -> EncodedEdges<'a> {
        self.edges
    }
}

/// Decodes edges one at a time.
#[derive(Clone)]
pub(crate) struct EncodedEdges<'a> {
    /// The fingerprints of the sources that have edges left.
    sources: &'a [[u8; SOURCE_BYTES]],
    edges: &'a [u8],
    /// True if a target has 16 bits.
    is_compact: bool,
}

impl Iterator for EncodedEdges<'_> {
    type Item = NeighbourWeight;

    #[inline]
    fn next(&mut self) -> Option<NeighbourWeight> {
        let source = u64::from_le_bytes(*self.sources.first()?);
        let (target, rest) = if self.is_compact {
            let (target, rest) = self.edges.split_first_chunk()?;
            (u32::from(u16::from_le_bytes(*target)), rest)
        } else {
            let (target, rest) = self.edges.split_first_chunk()?;
            (u32::from_le_bytes(*target), rest)
        };
        let (weight, rest) = rest.split_first_chunk()?;
        self.edges = rest;
        // The lowest bit is set for the last edge of a source.
        self.sources = &self.sources[(target & 1) as usize..];
        Some(NeighbourWeight { source, target_index: target >> 1, weight: f32::from_le_bytes(*weight) })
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
            records: vec![CountingRecord { pair_count: 7, target_factor: 0.5 }; 2],
            neighbours: vec![neighbour(5, 0, 0.5), neighbour(5, 1, 2.0), neighbour(u64::MAX, 1, 0.25)],
        }
    }

    #[test]
    fn a_part_round_trips_and_its_encoding_is_stable() {
        let bytes = part().encode().unwrap();
        assert_eq!(NeighbourPart::decode(&bytes).unwrap(), part());
        assert_eq!(&blake3::hash(&bytes).to_hex()[..16], FROZEN, "the format changed: raise its version");
        let empty = NeighbourPart { slots: (64, 128), items: Vec::new(), records: Vec::new(), neighbours: Vec::new() };
        assert_eq!(NeighbourPart::decode(&empty.encode().unwrap()).unwrap(), empty);
        assert!(super::super::VectorPart::decode(&bytes).is_err(), "a neighbour part is not a vector part");
    }

    const FROZEN: &str = "d9fb1ca5a64d5df8";

    #[test]
    fn the_last_item_is_addressed_on_both_sides_of_the_limit_of_compact_targets() {
        for item_count in [MAX_COMPACT_ITEMS as u32, MAX_COMPACT_ITEMS as u32 + 1] {
            let mut large = part();
            let item = |index| PartItem { slot: 64, id: format!("{index:05}").into(), positives: 1 };
            large.items = (0..item_count).map(item).collect();
            large.records.resize(large.items.len(), large.records[0]);
            large.neighbours[1].target_index = item_count - 1;
            assert_eq!(NeighbourPart::decode(&large.encode().unwrap()).unwrap(), large);
        }
    }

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
