//! [`PostingLists`]: the inverted index from each source item to its targets and their weights.
//!
//! A history can have thousands of sources, and reading their lists is memory-bound. A source is therefore located by
//! the leading bits of its fingerprint instead of by a binary search, and each list is contiguous.

/// The weight of one source item for one target item.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NeighbourEdge {
    /// The source's fingerprint.
    pub source: u64,
    /// The target's index in the ids that are passed to [`NeighbourIndex::build`](crate::NeighbourIndex::build).
    pub target: u32,
    /// The weight, which must be positive and finite.
    pub weight: f32,
}

/// One target in a source's list.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Posting {
    /// The target's row.
    pub(super) row_index: u32,
    pub(super) weight: f32,
}

/// The postings of every source, each list sorted by row.
pub(super) struct PostingLists {
    /// The sources' fingerprints, in ascending order.
    sources: Vec<u64>,
    /// The start offset of each source's entries, then the end of the last.
    starts: Vec<usize>,
    postings: Vec<Posting>,
    /// The start offset of each bucket, then the end of the last. Fingerprints are uniform, so a bucket holds one or
    /// two.
    buckets: Vec<u32>,
    /// A fingerprint's bucket is `fingerprint >> shift`.
    shift: u32,
}

impl PostingLists {
    /// Builds the lists. If two sources share a fingerprint and a target, the larger weight is kept.
    pub(super) fn new(mut edges: Vec<NeighbourEdge>) -> Self {
        // The edges are concatenated model parts that are each sorted by source, and the stable sort merges such runs
        // quickly.
        edges.sort_by_key(|edge| edge.source);
        for list in edges.chunk_by_mut(|a, b| a.source == b.source) {
            list.sort_unstable_by(|a, b| a.target.cmp(&b.target).then(b.weight.total_cmp(&a.weight)));
        }
        edges.dedup_by_key(|edge| (edge.source, edge.target));

        let mut sources = Vec::new();
        let mut starts = Vec::new();
        for (index, edge) in edges.iter().enumerate() {
            if sources.last() != Some(&edge.source) {
                sources.push(edge.source);
                starts.push(index);
            }
        }
        starts.push(edges.len());
        let bits = (sources.len().max(2) as u64).ilog2();
        let shift = u64::BITS - bits;
        let bucket_numbers = 0..=(1u64 << bits);
        let buckets =
            bucket_numbers.map(|bucket| sources.partition_point(|source| source >> shift < bucket) as u32).collect();
        let postings = edges.iter().map(|edge| Posting { row_index: edge.target, weight: edge.weight }).collect();
        Self { sources, starts, postings, buckets, shift }
    }

    /// Returns a source's postings, which are empty for an unknown source.
    pub(super) fn postings_for(&self, source: u64) -> &[Posting] {
        let bucket = (source >> self.shift) as usize;
        let bucket_start = self.buckets[bucket] as usize;
        let bucket_end = self.buckets[bucket + 1] as usize;
        let Ok(offset) = self.sources[bucket_start..bucket_end].binary_search(&source) else { return &[] };
        let source_index = bucket_start + offset;
        &self.postings[self.starts[source_index]..self.starts[source_index + 1]]
    }

    /// Returns the total number of postings.
    pub(super) fn len(&self) -> usize {
        self.postings.len()
    }

    /// Returns the smallest source fingerprint, if there is any.
    pub(super) fn first_source(&self) -> Option<u64> {
        self.sources.first().copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_source_is_found_wherever_it_lies(
            sources in prop::collection::btree_set(prop_oneof![any::<u64>(), 0u64..50, (u64::MAX - 9)..], 0..60),
            others in prop::collection::vec(any::<u64>(), 0..20),
        ) {
            let neighbours = sources.iter().enumerate().flat_map(|(count, source)| {
                (0..count as u32 % 4 + 1).map(move |at| NeighbourEdge {
                    source: *source,
                    target: at,
                    weight: count as f32 + 1.0,
                })
            });
            let lists = PostingLists::new(neighbours.collect());
            for (count, source) in sources.iter().enumerate() {
                let entries = (0..count as u32 % 4 + 1).map(|at| Posting { row_index: at, weight: count as f32 + 1.0 });
                prop_assert_eq!(lists.postings_for(*source), entries.collect::<Vec<_>>());
            }
            for other in others.iter().filter(|other| !sources.contains(other)) {
                prop_assert!(lists.postings_for(*other).is_empty());
            }
            prop_assert_eq!(lists.first_source(), sources.first().copied());
        }
    }
}
