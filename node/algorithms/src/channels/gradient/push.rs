//! Transfers a step's gradients from a user worker to the item owners.
//!
//! A user worker sums its virtual workers' gradients as far up the fixed reduction tree as it can. The resulting nodes
//! are its *roots*. Their rows are sent without copying, and the receiver copies each value once.
use super::StepPosition;
use bytes::Bytes;
use docent_model::{
    reduction_tree::ReductionNode,
    softmax::{
        gradients::SparseGradients,
        negatives::{GradientPush, SampledNegatives},
    },
};
use docent_train::{
    TrainError,
    blob::{BlobContent, MAX_PREALLOCATED_BYTES, rows_as_bytes},
    wire,
    worker::{ItemOwners, OwnedItems},
};
use serde::{Deserialize, Serialize};
use std::{ops::Range, sync::Arc};

/// The gradients that a user worker computed in one step.
pub(super) struct OutgoingPush {
    pub(super) position: StepPosition,
    /// The ascending global numbers of the step's items. All other item lists here are indexes into this one.
    items: Vec<u32>,
    /// The step's sampled negatives, in ascending order.
    negatives: Vec<u32>,
    roots: Vec<PackedRoot>,
}

/// A root of the reduction tree, ready to be sent.
struct PackedRoot {
    level: u8,
    index: u16,
    items: Vec<u32>,
    /// The packed gradients of `items`.
    rows: Bytes,
    /// The packed gradients of the negatives. Empty if no user contributed to this root.
    negatives: Bytes,
}

/// The wire header of a root. After the headers of all roots come, for each root, the packed gradients of its `items`
/// and then those of the negatives.
#[derive(Serialize, Deserialize)]
struct RootHeader {
    level: u8,
    index: u16,
    /// The owner's row indexes.
    #[serde(with = "super::ascending")]
    items: Vec<u32>,
    /// The number of `f32` values in the negatives' gradients.
    negatives: u32,
}

impl OutgoingPush {
    pub(super) fn new(
        position: StepPosition,
        items: Vec<u32>,
        negatives: &SampledNegatives,
        roots: Vec<ReductionNode<GradientPush>>,
    ) -> Self {
        let roots = roots.into_iter().map(|ReductionNode { level, index, value }| {
            let (items, rows) = value.targets.into_parts();
            PackedRoot {
                level,
                index,
                items,
                rows: rows_as_bytes(Arc::new(rows)),
                negatives: rows_as_bytes(Arc::new(value.negatives)),
            }
        });
        Self { position, items, negatives: negatives.items().to_vec(), roots: roots.collect() }
    }

    /// Returns the share of the push that belongs to one owner.
    pub(super) fn content_for_owner(&self, owners: &ItemOwners, node: u64) -> Result<BlobContent, TrainError> {
        let mut owned = owners.group_by_owner(&self.items)?;
        owned.retain(|owned| owned.node == node);
        let mut headers = Vec::with_capacity(self.roots.len());
        // The first chunk is a placeholder for the headers.
        let mut chunks = vec![Bytes::new()];
        for root in &self.roots {
            let mut items = Vec::new();
            for OwnedItems { range, row_indexes, .. } in &owned {
                let selected = indexes_in_range(&root.items, range);
                items.extend(root.items[selected.clone()].iter().map(|item| row_indexes[*item as usize - range.start]));
                chunks.push(slice_rows(&root.rows, root.items.len(), selected));
            }
            let mut negative_bytes = 0;
            for OwnedItems { range, .. } in &owned {
                let chunk = slice_rows(&root.negatives, self.negatives.len(), indexes_in_range(&self.negatives, range));
                negative_bytes += chunk.len();
                chunks.push(chunk);
            }
            headers.push(RootHeader {
                level: root.level,
                index: root.index,
                items,
                negatives: (negative_bytes / 4) as u32,
            });
        }
        chunks[0] = wire::blob_with_header(&headers, 0)?.into();
        Ok(BlobContent::Chunks(chunks))
    }
}

/// Returns the indexes of the sorted `items` that fall in `range`.
fn indexes_in_range(items: &[u32], range: &Range<usize>) -> Range<usize> {
    let before = |end: usize| items.partition_point(|item| (*item as usize) < end);
    before(range.start)..before(range.end)
}

/// Returns a range of the `count` equally long rows in `rows`, without copying.
fn slice_rows(rows: &Bytes, count: usize, range: Range<usize>) -> Bytes {
    let row_bytes = rows.len() / count.max(1);
    rows.slice(range.start * row_bytes..range.end * row_bytes)
}

/// Decodes a push incrementally, as its chunks arrive.
#[derive(Default)]
pub(super) struct PushDecoder {
    /// Buffers the header until it is complete.
    header: Vec<u8>,
    roots: Vec<RootHeader>,
    /// Two buffers per root, for its items and its negatives, each with its expected number of values.
    rows: Vec<(usize, Vec<f32>)>,
    /// Number of complete entries in `rows`.
    filled: usize,
}

impl PushDecoder {
    /// Consumes the next chunk, whose length must be a multiple of four. Returns `None` if the data is not a valid push
    /// of rows with `dim` values.
    pub(super) fn feed(&mut self, dim: usize, chunk: &[u8]) -> Option<()> {
        if !self.rows.is_empty() {
            return self.fill(chunk);
        }
        self.header.extend_from_slice(chunk);
        if wire::header_len(&self.header).is_none_or(|bytes| bytes > self.header.len()) {
            return Some(());
        }
        let (roots, rest) = wire::split_header::<Vec<RootHeader>>(&std::mem::take(&mut self.header).into())?;
        let lengths = roots.iter().flat_map(|root| [root.items.len().saturating_mul(dim), root.negatives as usize]);
        self.rows = lengths.map(|len| (len, Vec::new())).collect();
        self.roots = roots;
        self.fill(&rest)
    }

    fn fill(&mut self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let (expected_len, buffer) = self.rows.get_mut(self.filled)?;
            if buffer.is_empty() {
                buffer.reserve_exact((*expected_len).min(MAX_PREALLOCATED_BYTES / 4));
            }
            let missing_bytes = (*expected_len - buffer.len()).saturating_mul(4);
            let (head, rest) = bytes.split_at(bytes.len().min(missing_bytes));
            wire::extend_floats(head, buffer);
            bytes = rest;
            if buffer.len() == *expected_len {
                self.filled += 1;
            }
        }
        Some(())
    }

    /// Returns the decoded roots, or `None` if the push is incomplete or does not have `negatives` finite negative
    /// rows.
    pub(super) fn into_roots(self, dim: usize, negatives: usize) -> Option<Vec<ReductionNode<GradientPush>>> {
        if !self.header.is_empty() || self.rows.iter().any(|(values, rows)| rows.len() != *values) {
            return None;
        }
        let mut buffers = self.rows.into_iter().map(|(_, buffer)| buffer);
        let mut roots = Vec::with_capacity(self.roots.len());
        for root in self.roots {
            let targets = SparseGradients::from_parts(dim, root.items, buffers.next()?).ok()?;
            let value = GradientPush { targets, negatives: buffers.next()?, ..GradientPush::default() };
            if !value.has_shape(dim, negatives) || !value.negatives.iter().all(|value| value.is_finite()) {
                return None;
            }
            roots.push(ReductionNode { level: root.level, index: root.index, value });
        }
        Some(roots)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// A root of item 5 and both negatives, whose rows are as long as their stride.
    fn blob(values: &[f32]) -> Vec<u8> {
        let root = RootHeader { level: 1, index: 3, items: vec![5], negatives: 32 };
        let mut blob = wire::blob_with_header(&vec![root], values.len() * 4).unwrap();
        wire::push_floats(values, &mut blob);
        blob
    }

    /// Decodes a blob delivered in chunks of `chunk_len` bytes.
    fn read(blob: &[u8], chunk_len: usize) -> Option<Vec<ReductionNode<GradientPush>>> {
        let mut incoming = PushDecoder::default();
        blob.chunks(chunk_len).try_for_each(|chunk| incoming.feed(2, chunk))?;
        incoming.into_roots(2, 2)
    }

    #[test]
    fn a_push_round_trips_and_is_rejected_if_its_rows_are_invalid() {
        let values: Vec<f32> = (0u8..34).map(f32::from).collect();
        for chunk_len in [4, 8, 12, 20, 1 << 10] {
            let roots = read(&blob(&values), chunk_len).unwrap();
            let [ReductionNode { level: 1, index: 3, value }] = &roots[..] else { panic!("{roots:?}") };
            assert_eq!((value.targets.items(), value.targets.rows()), (&[5u32][..], &values[..2]));
            assert_eq!(value.negatives, values[2..]);
            let with_nan: Vec<f32> = values.iter().map(|value| if *value == 9.0 { f32::NAN } else { *value }).collect();
            for wrong in [&values[..33], &[&values[..], &[1.0]].concat(), &with_nan, &[]] {
                assert!(read(&blob(wrong), chunk_len).is_none(), "{wrong:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_decoder_panic(bytes in prop::collection::vec(any::<u8>(), 0..80), chunk_len in 1usize..9) {
            let _ = read(&bytes, chunk_len);
        }
    }
}
