//! Posting lists that are kept outside of memory, where a list costs one read.
//!
//! The encoding is a sequence of little-endian words of 8 bytes. For each source in ascending order, it has the
//! fingerprint, the number of postings, and the postings as `target u32 | weight f32`.

use super::{NeighbourEdge, PostingLists, bucket_sources, merge_runs};

const WORD_BYTES: usize = 8;
const HEADER_WORDS: usize = 2;

/// Fills a buffer with the encoded lists from a byte offset on.
pub type ReadPostings = Box<dyn Fn(&mut [u8], u64) -> std::io::Result<()> + Send + Sync>;

/// The lists of a [`PostingLists`] that have left memory.
pub(super) struct ExternalPostingLists {
    read: ReadPostings,
    /// The offset of each bucket's first word, then the end of the last.
    bucket_starts: Vec<u32>,
}

impl ExternalPostingLists {
    /// Returns the postings of a source in `bucket`, whose targets are below `target_count`.
    pub(super) fn postings(&self, bucket: usize, source: u64, target_count: usize) -> Vec<(u32, f32)> {
        let start = self.bucket_starts[bucket] as usize;
        let end = self.bucket_starts[bucket + 1] as usize;
        if start == end {
            return Vec::new();
        }
        let mut buffer = vec![[0_u8; WORD_BYTES]; end - start];
        (self.read)(buffer.as_flattened_mut(), (start * WORD_BYTES) as u64).expect("cannot read a model's edges");
        let mut words = &buffer[..];
        while let [fingerprint, count, rest @ ..] = words {
            let (list, later_lists) = rest.split_at(u64::from_le_bytes(*count) as usize);
            if u64::from_le_bytes(*fingerprint) == source {
                return list.iter().map(|word| decode_posting(u64::from_le_bytes(*word), target_count)).collect();
            }
            words = later_lists;
        }
        Vec::new()
    }
}

fn decode_posting(word: u64, target_count: usize) -> (u32, f32) {
    let target = word as u32;
    assert!((target as usize) < target_count, "the file of a model's edges is corrupt; restart the node");
    (target, f32::from_bits((word >> 32) as u32))
}

/// Encodes lists in the order of their sources, and remembers where each begins.
#[derive(Default)]
struct PostingListEncoder {
    sources: Vec<u64>,
    /// The offset of each source's first word.
    starts: Vec<usize>,
    word_count: usize,
    target_count: usize,
}

impl PostingListEncoder {
    /// Encodes the complete lists of the next sources.
    fn encode(&mut self, edges: &[NeighbourEdge]) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(edges.len() * (1 + HEADER_WORDS) * WORD_BYTES);
        for list in edges.chunk_by(|a, b| a.source == b.source) {
            self.sources.push(list[0].source);
            self.starts.push(self.word_count);
            self.word_count += HEADER_WORDS + list.len();
            bytes.extend_from_slice(&list[0].source.to_le_bytes());
            bytes.extend_from_slice(&(list.len() as u64).to_le_bytes());
            for edge in list {
                bytes.extend_from_slice(&edge.target.to_le_bytes());
                bytes.extend_from_slice(&edge.weight.to_le_bytes());
                self.target_count = self.target_count.max(edge.target as usize + 1);
            }
        }
        bytes
    }

    /// Returns `None` if the offsets exceed 32 bits.
    fn finish(mut self, read: ReadPostings) -> Option<PostingLists> {
        self.starts.push(self.word_count);
        let (mut bucket_starts, shift) = bucket_sources(&self.sources);
        for start in &mut bucket_starts {
            *start = u32::try_from(self.starts[*start as usize]).ok()?;
        }
        Some(PostingLists {
            sources: Vec::new(),
            starts: Vec::new(),
            postings: Vec::new(),
            buckets: Vec::new(),
            shift,
            target_count: self.target_count,
            external: Some(ExternalPostingLists { read, bucket_starts }),
        })
    }
}

impl PostingLists {
    /// Builds the same lists as [`Self::from_sorted_runs`] without ever holding them. At most 4 bytes per source stay
    /// in memory.
    ///
    /// `store` gets their estimated size in bytes, and chunks that are merged as it asks for them. It either writes all
    /// and returns a way to read them, or declines. The result is then `None`, as it is without edges or with too many.
    ///
    /// A search panics if a read fails, much as it would fault on a mapped file, so that it never returns the scores of
    /// only some sources.
    pub fn spill_sorted_runs(
        runs: Vec<impl Iterator<Item = NeighbourEdge>>,
        edge_count: usize,
        estimated_source_count: usize,
        store: impl FnOnce(u64, &mut dyn Iterator<Item = Vec<u8>>) -> Option<ReadPostings>,
    ) -> Option<Self> {
        let word_count = edge_count + HEADER_WORDS * estimated_source_count.min(edge_count);
        if word_count == 0 || u32::try_from(word_count).is_err() {
            return None;
        }
        let mut encoder = PostingListEncoder::default();
        let read = {
            let mut chunks = merge_runs(runs, edge_count).map(|edges| encoder.encode(&edges));
            store((word_count * WORD_BYTES) as u64, &mut chunks)?
        };
        encoder.finish(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn fingerprint(number: u32) -> u64 {
        u64::from(number * number).wrapping_mul(0x9E37_79B9_7F4A_7C15)
    }

    #[test]
    fn spilled_lists_leave_memory_and_keep_their_postings() {
        let mut edges = Vec::new();
        for number in 0..10_000 {
            for target in 0..number % 5 {
                edges.push(NeighbourEdge { source: fingerprint(number), target, weight: (number + target) as f32 });
            }
        }
        let resident = PostingLists::new(edges.clone());
        edges.sort_by_key(|edge| edge.source);
        let runs = vec![edges.iter().copied()];
        let spilled = PostingLists::spill_sorted_runs(runs, edges.len(), 8_000, |size_bytes, chunks| {
            let file: Vec<u8> = chunks.flatten().collect();
            assert_eq!(file.len() as u64, size_bytes);
            let read: ReadPostings = Box::new(move |buffer, offset| {
                let stored = &file[offset as usize..][..buffer.len()];
                buffer.copy_from_slice(stored);
                Ok(())
            });
            Some(read)
        });
        let spilled = spilled.unwrap();
        assert_eq!(spilled.postings.capacity() + spilled.sources.capacity(), 0);
        for source in (0..10_000).map(fingerprint) {
            assert_eq!(spilled.postings_for(source), resident.postings_for(source));
        }
        assert_eq!(spilled.score_weighted_sources(&[(fingerprint(3), 2.0)]).get(1), 8.0);
    }

    #[test]
    fn edges_are_merged_only_as_their_chunks_are_written() {
        let mut run = (0..100_u64).map(|number| NeighbourEdge { source: number << 57, target: 0, weight: 1.0 });
        let declined = PostingLists::spill_sorted_runs(vec![&mut run], 100, 100, |_, chunks| {
            assert!(chunks.next().is_some());
            None
        });
        assert!(declined.is_none());
        assert!(run.next().is_some());
    }

    #[test]
    fn queries_that_share_a_source_read_its_list_once() {
        let runs = vec![std::iter::once(NeighbourEdge { source: 7, target: 0, weight: 1.0 })];
        let read_count = Arc::new(AtomicUsize::new(0));
        let counter = read_count.clone();
        let lists = PostingLists::spill_sorted_runs(runs, 1, 1, |_, chunks| {
            let bytes: Vec<u8> = chunks.flatten().collect();
            Some(Box::new(move |buffer, _| {
                counter.fetch_add(1, Ordering::Relaxed);
                buffer.copy_from_slice(&bytes);
                Ok(())
            }))
        });
        assert_eq!(lists.unwrap().score_each([&[(7, 2.0)], &[(7, 3.0)]], None).map(|scores| scores.get(0)), [2.0, 3.0]);
        assert_eq!(read_count.load(Ordering::Relaxed), 1);
    }
}
