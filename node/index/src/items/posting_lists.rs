//! [`PostingLists`]: the items of each source, and their weights. A history of thousands of sources reads one list after the other, and most of the time
//! goes to waiting for memory. So a source is found by its leading bits, without a search, and each list lies in one piece.

use super::neighbours::NeighbourEdge;

/// Weight of one item in a source's list.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Posting {
    /// The item's position.
    pub(super) row_index: u32,
    pub(super) weight: f32,
}

/// The entries of every source, positions ascending.
pub(super) struct PostingLists {
    /// Fingerprints, ascending.
    sources: Vec<u64>,
    /// The start offset of each source's entries, then the end of the last.
    starts: Vec<usize>,
    postings: Vec<Posting>,
    /// The start offset of each bucket, then the end of the last. Fingerprints are uniform, so a bucket holds one or
    /// two.
    buckets: Vec<u32>,
    /// Of a fingerprint, those above so many bits are its bucket.
    shift: u32,
}

impl PostingLists {
    /// Of several weights of one source for one item (two sources of one fingerprint) the largest stays.
    pub(super) fn new(mut neighbours: Vec<NeighbourEdge>) -> Self {
        // Parts of a model come one after the other, each by source: this sort merges such runs.
        neighbours.sort_by_key(|neighbour| neighbour.source);
        for list in neighbours.chunk_by_mut(|a, b| a.source == b.source) {
            list.sort_unstable_by(|a, b| a.target.cmp(&b.target).then(b.weight.total_cmp(&a.weight)));
        }
        neighbours.dedup_by_key(|neighbour| (neighbour.source, neighbour.target));
        let (mut sources, mut starts) = (Vec::new(), Vec::new());
        for (at, neighbour) in neighbours.iter().enumerate() {
            if sources.last() != Some(&neighbour.source) {
                sources.push(neighbour.source);
                starts.push(at);
            }
        }
        starts.push(neighbours.len());
        let bits = (sources.len().max(2) as u64).ilog2();
        let shift = u64::BITS - bits;
        let firsts = 0..=(1u64 << bits);
        let buckets = firsts.map(|bucket| sources.partition_point(|source| source >> shift < bucket) as u32).collect();
        let entries = neighbours
            .iter()
            .map(|neighbour| Posting { row_index: neighbour.target, weight: neighbour.weight })
            .collect();
        Self { sources, starts, postings: entries, buckets, shift }
    }

    /// The entries of a source; none for an unknown one.
    pub(super) fn postings_for(&self, source: u64) -> &[Posting] {
        let bucket = (source >> self.shift) as usize;
        let (first, end) = (self.buckets[bucket] as usize, self.buckets[bucket + 1] as usize);
        let Ok(at) = self.sources[first..end].binary_search(&source) else { return &[] };
        &self.postings[self.starts[first + at]..self.starts[first + at + 1]]
    }

    /// Number of entries.
    pub(super) fn len(&self) -> usize {
        self.postings.len()
    }

    /// A source, where there is any.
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
                (0..count as u32 % 4 + 1).map(move |at| NeighbourEdge { source: *source, target: at, weight: count as f32 + 1.0 })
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
