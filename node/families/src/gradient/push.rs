//! Transfer of a step's gradients from a user host to the item owners. Rows are sent in place, and the receiver copies
//! each value once, into the row that is summed.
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

/// The gradients of this host's users in one step.
pub(super) struct OutgoingPush {
    pub(super) at: StepPosition,
    /// Numbers of all items, ascending. Everything else counts in these.
    items: Vec<u32>,
    /// In ascending order.
    negatives: Vec<u32>,
    roots: Vec<PackedRoot>,
}

/// A root that others read.
struct PackedRoot {
    level: u8,
    index: u16,
    items: Vec<u32>,
    /// Packed: of `items`, and of the negatives where there was a user.
    rows: Bytes,
    negatives: Bytes,
}

/// A root on the wire. Behind all of them are their rows, packed: root by root those of `items`, then of the negatives.
#[derive(Serialize, Deserialize)]
struct RootHeader {
    level: u8,
    index: u16,
    /// Places on the owner.
    #[serde(with = "super::ascending")]
    items: Vec<u32>,
    /// Values of the negatives' rows.
    negatives: u32,
}

impl OutgoingPush {
    pub(super) fn new(
        at: StepPosition,
        items: Vec<u32>,
        negatives: &SampledNegatives,
        roots: Vec<ReductionNode<GradientPush>>,
    ) -> Self {
        let ready = |ReductionNode { level, index, value }: ReductionNode<GradientPush>| {
            let (items, rows) = value.targets.into_parts();
            PackedRoot {
                level,
                index,
                items,
                rows: rows_as_bytes(Arc::new(rows)),
                negatives: rows_as_bytes(Arc::new(value.negatives)),
            }
        };
        Self { at, items, negatives: negatives.items().to_vec(), roots: roots.into_iter().map(ready).collect() }
    }

    /// The part of the push that goes to one owner.
    pub(super) fn content_for_owner(&self, owners: &ItemOwners, node: u64) -> Result<BlobContent, TrainError> {
        let mut owned = owners.group_by_owner(&self.items)?;
        owned.retain(|owned| owned.node == node);
        let (mut roots, mut parts) = (Vec::with_capacity(self.roots.len()), vec![Bytes::new()]);
        for root in &self.roots {
            let mut items = Vec::new();
            for OwnedItems { range, row_indexes: places, .. } in &owned {
                let own = indexes_in_range(&root.items, range);
                items.extend(root.items[own.clone()].iter().map(|item| places[*item as usize - range.start]));
                parts.push(slice_rows(&root.rows, root.items.len(), own));
            }
            let own = owned.iter().map(|OwnedItems { range, .. }| indexes_in_range(&self.negatives, range));
            let of_negatives = own.map(|own| slice_rows(&root.negatives, self.negatives.len(), own));
            let first = parts.len();
            parts.extend(of_negatives);
            let bytes: usize = parts[first..].iter().map(Bytes::len).sum();
            roots.push(RootHeader { level: root.level, index: root.index, items, negatives: (bytes / 4) as u32 });
        }
        parts[0] = wire::blob_with_header(&roots, 0)?.into();
        Ok(BlobContent::Chunks(parts))
    }
}

/// The indexes of the sorted `items` that fall in `range`.
fn indexes_in_range(items: &[u32], range: &Range<usize>) -> Range<usize> {
    let before = |end: usize| items.partition_point(|item| (*item as usize) < end);
    before(range.start)..before(range.end)
}

/// Some of `count` rows, from where they lie.
fn slice_rows(all: &Bytes, count: usize, range: Range<usize>) -> Bytes {
    let row_bytes = all.len() / count.max(1);
    all.slice(range.start * row_bytes..range.end * row_bytes)
}

/// A push on its way in.
#[derive(Default)]
pub(super) struct PushDecoder {
    /// Buffers the header until it is complete.
    header: Vec<u8>,
    roots: Vec<RootHeader>,
    /// Numbers that each root has of its items and of the negatives, and those that have come.
    rows: Vec<(usize, Vec<f32>)>,
    /// Number of complete entries in `rows`.
    filled: usize,
}

impl PushDecoder {
    /// Takes the next bytes, a multiple of four; none when they are no push of rows with `dim` values.
    pub(super) fn feed(&mut self, dim: usize, piece: &[u8]) -> Option<()> {
        if !self.rows.is_empty() {
            return self.fill(piece);
        }
        self.header.extend_from_slice(piece);
        if wire::header_len(&self.header).is_none_or(|bytes| bytes > self.header.len()) {
            return Some(());
        }
        let (roots, rest) = wire::split_header::<Vec<RootHeader>>(&std::mem::take(&mut self.header).into())?;
        let of_root = |root: &RootHeader| [root.items.len().saturating_mul(dim), root.negatives as usize];
        self.rows = roots.iter().flat_map(of_root).map(|values| (values, Vec::new())).collect();
        self.roots = roots;
        self.fill(&rest)
    }

    fn fill(&mut self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let (values, rows) = self.rows.get_mut(self.filled)?;
            if rows.is_empty() {
                rows.reserve_exact((*values).min(MAX_PREALLOCATED_BYTES / 4));
            }
            let here;
            (here, bytes) = bytes.split_at(bytes.len().min((*values - rows.len()).saturating_mul(4)));
            wire::extend_floats(here, rows);
            self.filled += usize::from(rows.len() == *values);
        }
        Some(())
    }

    /// The roots, when all has come; none when they do not fit so many negatives.
    pub(super) fn into_roots(self, dim: usize, negatives: usize) -> Option<Vec<ReductionNode<GradientPush>>> {
        if !self.header.is_empty() || self.rows.iter().any(|(values, rows)| rows.len() != *values) {
            return None;
        }
        let mut rows = self.rows.into_iter().map(|(_, rows)| rows);
        let root = |root: RootHeader| {
            let targets = SparseGradients::from_parts(dim, root.items, rows.next()?).ok()?;
            let value = GradientPush { targets, negatives: rows.next()?, ..GradientPush::default() };
            let fits = value.has_shape(dim, negatives) && value.negatives.iter().all(|value| value.is_finite());
            fits.then_some(ReductionNode { level: root.level, index: root.index, value })
        };
        self.roots.into_iter().map(root).collect()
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

    /// Decodes a blob delivered in chunks of `piece` bytes.
    fn read(blob: &[u8], piece: usize) -> Option<Vec<ReductionNode<GradientPush>>> {
        let mut incoming = PushDecoder::default();
        blob.chunks(piece).try_for_each(|piece| incoming.feed(2, piece))?;
        incoming.into_roots(2, 2)
    }

    #[test]
    fn a_push_is_read_as_it_was_written_and_refused_where_its_rows_do_not_fit() {
        let values: Vec<f32> = (0u8..34).map(f32::from).collect();
        for piece in [4, 8, 12, 20, 1 << 10] {
            let roots = read(&blob(&values), piece).unwrap();
            let [ReductionNode { level: 1, index: 3, value }] = &roots[..] else { panic!("{roots:?}") };
            assert_eq!((value.targets.items(), value.targets.rows()), (&[5u32][..], &values[..2]));
            assert_eq!(value.negatives, values[2..]);
            let no_number: Vec<f32> =
                values.iter().map(|value| if *value == 9.0 { f32::NAN } else { *value }).collect();
            for wrong in [&values[..33], &[&values[..], &[1.0]].concat(), &no_number, &[]] {
                assert!(read(&blob(wrong), piece).is_none(), "{wrong:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_push_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..80), piece in 1usize..9) {
            let _ = read(&bytes, piece);
        }
    }
}
