//! [`PostingLists`]: the inverted index from each source item to its targets and their weights.
//!
//! A history can have thousands of sources, and reading their lists is memory-bound. A source is therefore located by
//! the leading bits of its fingerprint instead of by a binary search, and each list is contiguous.

mod external;

pub use external::ReadPostings;

use crate::exact::prefetch;
use crate::sparse_scores::SparseScores;
use external::ExternalPostingLists;
use std::borrow::Cow;

/// The weight of a dislike relative to a like, subtracted from an item's score.
const DISLIKE_WEIGHT: f32 = 0.25;
/// The approximate number of edges that are sorted at a time while lists are merged. They fit in a processor's cache.
const EDGES_PER_MERGE_STEP: usize = 8_192;
/// A merge step groups its edges by this many bits of their source's fingerprint before it sorts each group. Most
/// groups then have a single source.
const RADIX_BITS: u32 = 10;

/// The weight of one source item for one target item.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct NeighbourEdge {
    /// The source's fingerprint.
    pub source: u64,
    /// The target's number.
    pub target: u32,
    /// The weight, which must be positive and finite.
    pub weight: f32,
}

/// A user's history, as the fingerprints of its items.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceItems<'a> {
    /// Liked items. A candidate's score is the sum of their weights for it.
    pub liked: &'a [u64],
    /// Disliked items. A fraction of their weights is subtracted from the score, down to 0.
    pub disliked: &'a [u64],
}

/// The edges of every source, each list sorted by target. It takes 8 bytes per edge and about 20 per source.
pub struct PostingLists {
    /// The sources' fingerprints, in ascending order.
    sources: Vec<u64>,
    /// The start offset of each source's postings, then the end of the last.
    starts: Vec<usize>,
    /// Pairs of a target and its weight.
    postings: Vec<(u32, f32)>,
    /// The start offset of each bucket, then the end of the last. Fingerprints are uniform, so a bucket holds one or
    /// two.
    buckets: Vec<u32>,
    /// A fingerprint's bucket is `fingerprint >> shift`.
    shift: u32,
    /// One more than the largest target.
    target_count: usize,
    /// Replaces the four arrays in the result of [`Self::spill_sorted_runs`].
    external: Option<ExternalPostingLists>,
}

impl PostingLists {
    /// Builds the lists from edges in any order. If two sources share a fingerprint and a target, the larger weight is
    /// kept.
    pub(super) fn new(mut edges: Vec<NeighbourEdge>) -> Self {
        // The edges are concatenated model parts that are each sorted by source, and the stable sort merges such runs
        // quickly.
        edges.sort_by_key(|edge| edge.source);
        for list in edges.chunk_by_mut(|a, b| a.source == b.source) {
            list.sort_unstable_by(|a, b| a.target.cmp(&b.target).then(b.weight.total_cmp(&a.weight)));
        }
        edges.dedup_by_key(|edge| (edge.source, edge.target));
        let edge_count = edges.len();
        Self::from_sorted_runs(vec![edges.into_iter()], edge_count)
    }

    /// Builds the lists without holding a second copy of the edges.
    ///
    /// Each run must be sorted by source and then by target, and its targets must be larger than those of all earlier
    /// runs. `edge_count` is an upper bound on the number of edges.
    pub fn from_sorted_runs(runs: Vec<impl Iterator<Item = NeighbourEdge>>, edge_count: usize) -> Self {
        let mut sources = Vec::new();
        let mut starts = Vec::new();
        let mut postings = Vec::with_capacity(edge_count);
        let mut target_count = 0;

        for edges in merge_runs(runs, edge_count) {
            for NeighbourEdge { source, target, weight } in edges {
                if sources.last() != Some(&source) {
                    sources.push(source);
                    starts.push(postings.len());
                }
                postings.push((target, weight));
                target_count = target_count.max(target as usize + 1);
            }
        }
        starts.push(postings.len());
        sources.shrink_to_fit();
        starts.shrink_to_fit();
        postings.shrink_to_fit();

        let (buckets, shift) = bucket_sources(&sources);
        Self { sources, starts, postings, buckets, shift, target_count, external: None }
    }

    fn bucket(&self, source: u64) -> usize {
        (source >> self.shift) as usize
    }

    /// Returns a source's postings, which are empty for an unknown source.
    fn postings_for(&self, source: u64) -> Cow<'_, [(u32, f32)]> {
        let bucket = self.bucket(source);
        if let Some(external) = &self.external {
            return Cow::Owned(external.postings(bucket, source, self.target_count));
        }
        let bucket_start = self.buckets[bucket] as usize;
        let bucket_end = self.buckets[bucket + 1] as usize;
        let Ok(offset) = self.sources[bucket_start..bucket_end].binary_search(&source) else {
            return Cow::Borrowed(&[]);
        };
        let source_index = bucket_start + offset;
        Cow::Borrowed(&self.postings[self.starts[source_index]..self.starts[source_index + 1]])
    }

    /// Scores the targets of a history. Sources may be in any order, and duplicate or unknown ones are ignored.
    ///
    /// Weights are added in fingerprint order, so a score has the same bits for any sharding.
    #[must_use]
    pub fn score_history(&self, history: SourceItems<'_>) -> SparseScores {
        let liked: Vec<(u64, f32)> = distinct(history.liked).into_iter().map(|source| (source, 1.0)).collect();
        let mut scores = self.score_weighted_sources(&liked);
        self.subtract_dislikes(&mut scores, history.disliked, 1.0);
        scores
    }

    /// Lowers the scores of the targets of the `disliked` fingerprints, each of which counts `factor` times.
    pub fn subtract_dislikes(&self, scores: &mut SparseScores, disliked: &[u64], factor: f32) {
        for source in distinct(disliked) {
            for (target, weight) in self.postings_for(source).iter() {
                scores.subtract_down_to_zero(*target, factor * DISLIKE_WEIGHT * weight);
            }
        }
    }

    /// Scores the targets of (fingerprint, factor) pairs, whose weighted edges are added in the given order. A pair
    /// whose factor is not positive is ignored.
    #[must_use]
    pub fn score_weighted_sources(&self, sources: &[(u64, f32)]) -> SparseScores {
        let [scores] = self.score_each([sources], None);
        scores
    }

    /// Returns [`Self::score_weighted_sources`] for each of several queries, and reads a list that they share only once.
    /// If a few `targets` are given, only these are scored, to the same bits.
    #[must_use]
    pub fn score_each<const N: usize>(
        &self,
        queries: [&[(u64, f32)]; N],
        targets: Option<&[u32]>,
    ) -> [SparseScores; N] {
        let weighted = queries.into_iter().flatten().filter(|(_, factor)| *factor > 0.0);
        let mut sources: Vec<u64> = weighted.map(|(source, _)| *source).collect();
        sources.sort_unstable();
        sources.dedup();
        let mut lists = self.read_lists(&sources);
        if let Some(targets) = targets {
            for postings in &mut lists {
                *postings = targets.iter().filter_map(|target| find_posting(postings, *target)).collect();
            }
        }
        queries.map(|query| {
            let mut weighted_lists = Vec::with_capacity(query.len());
            for (source, factor) in query.iter().filter(|(_, factor)| *factor > 0.0) {
                weighted_lists.push((&lists[sources.partition_point(|other| other < source)], *factor));
            }
            let posting_count = weighted_lists.iter().map(|(postings, _)| postings.len()).sum();
            let mut scores = SparseScores::new(posting_count, self.target_count);
            for (postings, factor) in weighted_lists {
                scores.add_all(postings, factor);
            }
            scores
        })
    }

    /// Like [`Self::score_weighted_sources`], but adds only the edges whose weights pass `is_used`.
    #[must_use]
    pub fn score_selected_edges(&self, sources: &[(u64, f32)], is_used: fn(f32) -> bool) -> SparseScores {
        let mut edges = Vec::new();
        for (source, factor) in sources.iter().filter(|(_, factor)| *factor > 0.0) {
            let postings = self.postings_for(*source);
            let used = postings.iter().filter(|(_, weight)| is_used(*weight));
            edges.extend(used.map(|(target, weight)| (*target, factor * weight)));
        }
        let mut scores = SparseScores::new(edges.len(), self.target_count);
        scores.add_all(&edges, 1.0);
        scores
    }

    /// Returns the postings of each source.
    fn read_lists(&self, sources: &[u64]) -> Vec<Cow<'_, [(u32, f32)]>> {
        // Reading a list takes three dependent accesses to memory. Each is started for all sources before the next, so
        // that the waits overlap.
        if self.external.is_none() {
            for source in sources {
                prefetch(&self.buckets[self.bucket(*source)]);
            }
            for source in sources {
                let bucket_start = self.buckets[self.bucket(*source)] as usize;
                prefetch(&self.starts[bucket_start]);
                if let Some(first_source) = self.sources.get(bucket_start) {
                    prefetch(first_source);
                }
            }
        }
        let lists: Vec<_> = sources.iter().map(|source| self.postings_for(*source)).collect();
        for postings in &lists {
            prefetch(&postings[..]);
        }
        lists
    }

    /// Returns the weight of each of `sources` for `target`, or 0 where there is no edge.
    #[must_use]
    pub fn weights(&self, target: u32, sources: &[u64]) -> Vec<f32> {
        let mut weights = Vec::with_capacity(sources.len());
        for source in sources {
            weights.push(find_posting(&self.postings_for(*source), target).map_or(0.0, |(_, weight)| weight));
        }
        weights
    }

    /// Returns the smallest source fingerprint, if there is any.
    pub(super) fn first_source(&self) -> Option<u64> {
        self.sources.first().copied()
    }
}

impl std::fmt::Debug for PostingLists {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PostingLists").field("edges", &self.postings.len()).finish_non_exhaustive()
    }
}

fn find_posting(postings: &[(u32, f32)], target: u32) -> Option<(u32, f32)> {
    postings.binary_search_by_key(&target, |(target, _)| *target).ok().map(|index| postings[index])
}

/// Merges sorted runs into ascending batches, each of which has all edges whose sources start with the same bits.
fn merge_runs(
    runs: Vec<impl Iterator<Item = NeighbourEdge>>,
    edge_count: usize,
) -> impl Iterator<Item = Vec<NeighbourEdge>> {
    let mut runs: Vec<_> = runs.into_iter().map(Iterator::peekable).collect();
    let step_bits = (edge_count / EDGES_PER_MERGE_STEP).max(2).ilog2();
    let mut edges: Vec<NeighbourEdge> = Vec::new();
    (0..1u64 << step_bits).map(move |step| {
        edges.clear();
        for run in &mut runs {
            while let Some(edge) = run.next_if(|edge| edge.source >> (u64::BITS - step_bits) == step) {
                edges.push(edge);
            }
        }
        sorted_by_source(&edges, step_bits)
    })
}

/// Sorts edges whose sources have the same first `shared_bits`. The edges of one source keep their order.
fn sorted_by_source(edges: &[NeighbourEdge], shared_bits: u32) -> Vec<NeighbourEdge> {
    let group_of = |source: u64| ((source << shared_bits) >> (u64::BITS - RADIX_BITS)) as usize;
    let mut next_free = vec![0_usize; (1 << RADIX_BITS) + 1];
    for edge in edges {
        next_free[group_of(edge.source) + 1] += 1;
    }
    for group in 1..next_free.len() {
        next_free[group] += next_free[group - 1];
    }
    let mut sorted = edges.to_vec();
    for edge in edges {
        let index = &mut next_free[group_of(edge.source)];
        sorted[*index] = *edge;
        *index += 1;
    }
    let mut group_start = 0;
    for group_end in next_free {
        sorted[group_start..group_end].sort_by_key(|edge| edge.source);
        group_start = group_end;
    }
    sorted
}

/// Groups ascending fingerprints by their leading bits. Returns the index at which each bucket starts, followed by the
/// total, and the right shift that turns a fingerprint into the number of its bucket.
fn bucket_sources(sources: &[u64]) -> (Vec<u32>, u32) {
    let bits = (sources.len().max(2) as u64).ilog2();
    let shift = u64::BITS - bits;
    let mut buckets = vec![0_u32; (1 << bits) + 1];
    for source in sources {
        buckets[(source >> shift) as usize + 1] += 1;
    }
    for bucket in 1..buckets.len() {
        buckets[bucket] += buckets[bucket - 1];
    }
    (buckets, shift)
}

/// Returns the distinct fingerprints in ascending order.
fn distinct(sources: &[u64]) -> Vec<u64> {
    let mut sources = sources.to_vec();
    sources.sort_unstable();
    sources.dedup();
    sources
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_source_is_found_after_runs_are_merged(
            sources in prop::collection::btree_set(prop_oneof![any::<u64>(), 0u64..50, (u64::MAX - 9)..], 0..60),
            others in prop::collection::vec(any::<u64>(), 0..20),
            edge_count in prop_oneof![Just(240), Just(100_000)],
        ) {
            // The source at index i has the targets 0 to i % 4, and each target is a run of its own.
            let runs = (0..4).map(|target| {
                let with_target = (0u32..).zip(&sources).filter(move |(index, _)| target <= index % 4);
                with_target.map(move |(index, source)| NeighbourEdge { source: *source, target, weight: index as f32 })
            });
            let lists = PostingLists::from_sorted_runs(runs.collect(), edge_count);
            for (index, source) in (0u32..).zip(&sources) {
                let expected: Vec<_> = (0..=index % 4).map(|target| (target, index as f32)).collect();
                prop_assert_eq!(lists.postings_for(*source).into_owned(), expected);
            }
            for other in others.iter().filter(|other| !sources.contains(other)) {
                prop_assert!(lists.postings_for(*other).is_empty());
            }
            prop_assert_eq!(lists.first_source(), sources.first().copied());
        }
    }
}
