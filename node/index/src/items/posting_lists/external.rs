//! Posting lists that are kept outside of memory, where a list costs one read.
//!
//! The encoding is a sequence of little-endian words of 8 bytes. For each source in ascending order, it has the
//! fingerprint, the number of postings, and the postings as `target u32 | weight f32`.

use super::PostingLists;

const WORD_BYTES: usize = 8;
const HEADER_WORDS: usize = 2;
const SOURCES_PER_CHUNK: usize = 4_096;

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

impl PostingLists {
    /// Offers the encoded lists to `store`, as their size in bytes and their chunks. If that returns a way to read them,
    /// at most 4 bytes per source stay in memory. Scores do not change.
    ///
    /// A search then panics if a read fails, much as it would fault on a mapped file, so that it never returns the
    /// scores of only some sources.
    pub fn spill(&mut self, store: impl FnOnce(u64, &mut dyn Iterator<Item = Vec<u8>>) -> Option<ReadPostings>) {
        let word_count = self.postings.len() + HEADER_WORDS * self.sources.len();
        if word_count == 0 || u32::try_from(word_count).is_err() {
            return;
        }
        let mut chunks = (0..self.sources.len()).step_by(SOURCES_PER_CHUNK).map(|first| self.encode_chunk(first));
        let Some(read) = store((word_count * WORD_BYTES) as u64, &mut chunks) else { return };
        let mut bucket_starts = std::mem::take(&mut self.buckets);
        for start in &mut bucket_starts {
            let source_index = *start as usize;
            *start = (self.starts[source_index] + HEADER_WORDS * source_index) as u32;
        }
        self.external = Some(ExternalPostingLists { read, bucket_starts });
        self.sources = Vec::new();
        self.starts = Vec::new();
        self.postings = Vec::new();
    }

    fn encode_chunk(&self, first_source_index: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for index in first_source_index..self.sources.len().min(first_source_index + SOURCES_PER_CHUNK) {
            let postings = &self.postings[self.starts[index]..self.starts[index + 1]];
            bytes.extend_from_slice(&self.sources[index].to_le_bytes());
            bytes.extend_from_slice(&(postings.len() as u64).to_le_bytes());
            for (target, weight) in postings {
                bytes.extend_from_slice(&target.to_le_bytes());
                bytes.extend_from_slice(&weight.to_le_bytes());
            }
        }
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NeighbourEdge;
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
        let mut spilled = PostingLists::new(edges);
        spilled.spill(|size_bytes, chunks| {
            let file: Vec<u8> = chunks.flatten().collect();
            assert_eq!(file.len() as u64, size_bytes);
            let read: ReadPostings = Box::new(move |buffer, offset| {
                let stored = &file[offset as usize..][..buffer.len()];
                buffer.copy_from_slice(stored);
                Ok(())
            });
            Some(read)
        });
        assert_eq!(spilled.postings.capacity() + spilled.sources.capacity(), 0);
        for source in (0..10_000).map(fingerprint) {
            assert_eq!(spilled.postings_for(source), resident.postings_for(source));
        }
        assert_eq!(spilled.score_weighted_sources(&[(fingerprint(3), 2.0)]).get(1), 8.0);
    }

    #[test]
    fn queries_that_share_a_source_read_its_list_once() {
        let mut lists = PostingLists::new(vec![NeighbourEdge { source: 7, target: 0, weight: 1.0 }]);
        let read_count = Arc::new(AtomicUsize::new(0));
        let counter = read_count.clone();
        lists.spill(|_, chunks| {
            let bytes: Vec<u8> = chunks.flatten().collect();
            Some(Box::new(move |buffer, _| {
                counter.fetch_add(1, Ordering::Relaxed);
                buffer.copy_from_slice(&bytes);
                Ok(())
            }))
        });
        assert_eq!(lists.score_each([&[(7, 2.0)], &[(7, 3.0)]]).map(|scores| scores.get(0)), [2.0, 3.0]);
        assert_eq!(read_count.load(Ordering::Relaxed), 1);
    }
}
