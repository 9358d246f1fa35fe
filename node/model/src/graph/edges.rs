//! Regroups edges from their sources to their targets.
//!
//! Neighbours are selected per source, but a model part holds the edges that point to one range of targets. The edges
//! of some sources are therefore stored as one *block* per range of targets, at about 7 bytes per edge. A block is
//! kept, sent and checkpointed in this form, and only the blocks of one part are decoded at a time.

use super::single_user::{is_single_user, with_mark};
use super::{GraphFilterSettings, MalformedData, is_usable, normalization_factor};
use crate::AdjacencyMatrix;
use std::ops::Range;

/// A weighted edge between two item numbers.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NumberedEdge {
    /// The item in a history.
    pub source: u32,
    /// The item to score.
    pub target: u32,
    /// Finite and greater than 0.
    pub weight: f32,
}

/// A weighted edge of a model part, from a source (an item in a history) to a target (an item to score).
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct NeighbourWeight {
    /// The fingerprint (`docent_placement::hash::fingerprint`) of the source, which may be in any slot.
    pub source: u64,
    /// The target's index in the part's items.
    pub target_index: u32,
    /// Finite and greater than 0.
    pub weight: f32,
}

/// An edge in a block: the distance from the previous edge's source, the target's index in its range, and the weight.
type BlockEntry = (u32, u32, f32);

/// Encodes edges as one block for each of `target_ranges`.
///
/// # Errors
/// Returns the encoder's error, which does not occur when it writes to memory.
///
/// # Panics
/// Panics unless the edges are sorted by source, and the ranges are consecutive and cover all targets.
pub fn encode_blocks(edges: &[NumberedEdge], target_ranges: &[Range<usize>]) -> Vec<Vec<u8>> {
    let mut entries = vec![Vec::<BlockEntry>::new(); target_ranges.len()];
    let mut previous_sources = vec![0; target_ranges.len()];
    let mut block = 0;
    for edge in edges {
        // A source's targets ascend, so that the block is nearly always the previous edge's or one of the next.
        if (edge.target as usize) < target_ranges[block].start {
            block = 0;
        }
        while target_ranges[block].end <= edge.target as usize {
            block += 1;
        }
        let target_index = edge.target - target_ranges[block].start as u32;
        entries[block].push((edge.source - previous_sources[block], target_index, edge.weight));
        previous_sources[block] = edge.source;
    }

    let mut blocks = Vec::with_capacity(entries.len());
    let mut buffer = Vec::new();
    for entries in entries {
        buffer.clear();
        postcard::to_extend(&entries, &mut buffer).expect("writing to a vector cannot fail");
        // A block is kept for the whole run, so it is copied to an allocation without spare capacity.
        blocks.push(buffer.clone());
    }
    blocks
}

/// Appends the edges of some concatenated blocks for the range `targets` to `edges`.
///
/// # Errors
/// Names `sender` if the bytes are not blocks, or an edge has an invalid weight or lies outside the two ranges.
pub fn decode_blocks(
    sender: u64,
    mut bytes: &[u8],
    sources: &Range<usize>,
    targets: &Range<usize>,
    edges: &mut Vec<NumberedEdge>,
) -> Result<(), MalformedData> {
    while !bytes.is_empty() {
        let (entries, rest): (Vec<BlockEntry>, _) =
            postcard::take_from_bytes(bytes).map_err(|_| MalformedData { sender })?;
        edges.reserve(entries.len());
        let mut source = 0;
        for (source_distance, target_index, weight) in entries {
            source += source_distance as usize;
            if !(sources.contains(&source) && (target_index as usize) < targets.len() && is_usable(weight)) {
                return Err(MalformedData { sender });
            }
            edges.push(NumberedEdge { source: source as u32, target: targets.start as u32 + target_index, weight });
        }
        bytes = rest;
    }
    Ok(())
}

/// Applies mass normalization to the targets, and sorts the edges by source. Edges whose weight underflows or overflows
/// are removed.
///
/// `edges` must be all edges that point to `targets`.
pub fn normalize_targets(settings: &GraphFilterSettings, edges: &mut Vec<NumberedEdge>, targets: &Range<usize>) {
    // The masses are summed in the order of the sources, so that they do not depend on the worker assignment. The
    // stable sort is the faster one here, because it merges the blocks, which are sorted already.
    edges.sort_by_key(|edge| edge.source);
    let exponent = settings.target_mass_exponent;
    if exponent == 0.0 {
        return;
    }
    let mut masses = vec![0.0; targets.len()];
    for edge in edges.iter() {
        masses[edge.target as usize - targets.start] += f64::from(edge.weight);
    }
    let factors: Vec<f64> = masses.into_iter().map(|mass| normalization_factor(mass, exponent)).collect();
    for edge in edges.iter_mut() {
        let weight = (f64::from(edge.weight) * factors[edge.target as usize - targets.start]) as f32;
        edge.weight = with_mark(weight, is_single_user(edge.weight));
    }
    edges.retain(|edge| is_usable(edge.weight));
}

/// Returns a matrix with one row for each of `item_count` sources. The edges must be sorted by source.
#[must_use]
pub fn matrix_by_source(mut edges: &[NumberedEdge], item_count: usize) -> AdjacencyMatrix {
    let mut matrix = AdjacencyMatrix::with_capacity(item_count, edges.len());
    for source in 0..item_count as u32 {
        let (row, later_rows) = edges.split_at(edges.iter().take_while(|edge| edge.source == source).count());
        matrix.push_row(row.iter().map(|edge| (edge.target, edge.weight)));
        edges = later_rows;
    }
    matrix
}

/// Converts the edges of a part whose first item has the number `first_target`, and sorts them by source and target.
/// If two sources have the same fingerprint and a common target, the larger weight is kept.
///
/// `fingerprints` has one entry for each item number.
#[must_use]
pub fn edges_by_fingerprint(edges: &[NumberedEdge], first_target: u32, fingerprints: &[u64]) -> Vec<NeighbourWeight> {
    // Fingerprints are uniform, so a counting sort by their leading bits leaves only a few edges in each bucket.
    let bucket_bits = edges.len().max(2).ilog2();
    let shift = u64::BITS - bucket_bits;
    let mut next_free = vec![0; (1 << bucket_bits) + 1];
    for edge in edges {
        next_free[(fingerprints[edge.source as usize] >> shift) as usize + 1] += 1;
    }
    for bucket in 1..next_free.len() {
        next_free[bucket] += next_free[bucket - 1];
    }
    let mut sorted = vec![NeighbourWeight { source: 0, target_index: 0, weight: 0.0 }; edges.len()];
    for edge in edges {
        let source = fingerprints[edge.source as usize];
        let index: &mut usize = &mut next_free[(source >> shift) as usize];
        sorted[*index] = NeighbourWeight { source, target_index: edge.target - first_target, weight: edge.weight };
        *index += 1;
    }

    for bucket in sorted.chunk_by_mut(|a, b| a.source >> shift == b.source >> shift) {
        bucket.sort_unstable_by(|a, b| {
            (a.source, a.target_index).cmp(&(b.source, b.target_index)).then(b.weight.total_cmp(&a.weight))
        });
    }
    sorted.dedup_by_key(|edge| (edge.source, edge.target_index));
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const ITEMS: u32 = 500;

    /// Generates edges that are sorted by source and target.
    fn edges() -> impl Strategy<Value = Vec<NumberedEdge>> {
        prop::collection::btree_map((0..ITEMS, 0..ITEMS), 0.1f32..9.0, 0..200).prop_map(|weights| {
            weights.into_iter().map(|((source, target), weight)| NumberedEdge { source, target, weight }).collect()
        })
    }

    proptest! {
        #[test]
        fn concatenated_blocks_hold_the_edges_of_their_targets(edges in edges()) {
            let ranges = [0..0, 0..200, 200..200, 200..500];
            let (first_edges, last_edges) = edges.split_at(edges.len() / 2);
            let first_blocks = encode_blocks(first_edges, &ranges);
            let last_blocks = encode_blocks(last_edges, &ranges);
            for (index, targets) in ranges.iter().enumerate() {
                let bytes = [&first_blocks[index][..], &last_blocks[index][..]].concat();
                let mut decoded = Vec::new();
                decode_blocks(1, &bytes, &(0..500), targets, &mut decoded).unwrap();
                let mut expected = edges.clone();
                expected.retain(|edge| targets.contains(&(edge.target as usize)));
                prop_assert_eq!(decoded, expected);
            }
        }

        #[test]
        fn no_bytes_make_the_decoder_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode_blocks(1, &bytes, &(0..100), &(50..100), &mut Vec::new());
        }

        /// The fingerprints collide often, both entirely and in their leading bits.
        #[test]
        fn edges_are_sorted_by_fingerprint_and_the_larger_weight_wins(
            edges in edges(),
            fingerprints in prop::collection::vec((0u64..4, 0u64..3).prop_map(|(high, low)| high << 62 | low), 500),
        ) {
            let mut expected = BTreeMap::new();
            for edge in &edges {
                let weight = expected.entry((fingerprints[edge.source as usize], edge.target)).or_insert(0.0);
                *weight = edge.weight.max(*weight);
            }
            let sorted = edges_by_fingerprint(&edges, 0, &fingerprints);
            let found: Vec<_> = sorted.iter().map(|edge| ((edge.source, edge.target_index), edge.weight)).collect();
            prop_assert_eq!(found, Vec::from_iter(expected));
        }
    }

    #[test]
    fn an_edge_outside_the_ranges_or_with_an_invalid_weight_is_rejected() {
        let decode = |source, target, weight| {
            let blocks = encode_blocks(&[NumberedEdge { source, target, weight }], &[0..10, 10..30]);
            decode_blocks(7, &blocks[1], &(2..5), &(10..20), &mut Vec::new())
        };
        assert_eq!(decode(4, 19, 1.0), Ok(()));
        for (source, target, weight) in [(1, 19, 1.0), (5, 19, 1.0), (4, 20, 1.0), (4, 19, 0.0), (4, 19, f32::NAN)] {
            assert_eq!(decode(source, target, weight), Err(MalformedData { sender: 7 }));
        }
    }
}
