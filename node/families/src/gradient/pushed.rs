//! Transfer of a step's gradients from a user host to the item owners. Rows are sent in place, and the receiver copies
//! each value once, into the row that is summed.
use super::At;
use bytes::Bytes;
use docent_model::{
    softmax::{
        gradients::Gradients,
        negatives::{Negatives, Push},
    },
    tree::Node,
};
use docent_train::{
    Error,
    blob::{BELIEVED_BYTES, Content, shared},
    wire,
    worker::{Owned, Owners},
};
use serde::{Deserialize, Serialize};
use std::{ops::Range, sync::Arc};

/// The gradients of this host's users in one step.
pub(super) struct Pushed {
    pub(super) at: At,
    /// Numbers of all items, ascending. Everything else counts in these.
    items: Vec<u32>,
    /// In ascending order.
    negatives: Vec<u32>,
    roots: Vec<Ready>,
}

/// A root that others read.
struct Ready {
    level: u8,
    index: u16,
    items: Vec<u32>,
    /// Packed: of `items`, and of the negatives where there was a user.
    rows: Bytes,
    negatives: Bytes,
}

/// A root on the wire. Behind all of them are their rows, packed: root by root those of `items`, then of the negatives.
#[derive(Serialize, Deserialize)]
struct Root {
    level: u8,
    index: u16,
    /// Places on the owner.
    #[serde(with = "super::ascending")]
    items: Vec<u32>,
    /// Values of the negatives' rows.
    negatives: u32,
}

impl Pushed {
    pub(super) fn new(at: At, items: Vec<u32>, negatives: &Negatives, roots: Vec<Node<Push>>) -> Self {
        let ready = |Node { level, index, value }: Node<Push>| {
            let (items, rows) = value.targets.into_parts();
            Ready { level, index, items, rows: shared(Arc::new(rows)), negatives: shared(Arc::new(value.negatives)) }
        };
        Self { at, items, negatives: negatives.items().to_vec(), roots: roots.into_iter().map(ready).collect() }
    }

    /// The part of the push that goes to one owner.
    pub(super) fn of_owner(&self, owners: &Owners, node: u64) -> Result<Content, Error> {
        let mut owned = owners.of(&self.items)?;
        owned.retain(|owned| owned.node == node);
        let (mut roots, mut parts) = (Vec::with_capacity(self.roots.len()), vec![Bytes::new()]);
        for root in &self.roots {
            let mut items = Vec::new();
            for Owned { range, places, .. } in &owned {
                let own = within(&root.items, range);
                items.extend(root.items[own.clone()].iter().map(|item| places[*item as usize - range.start]));
                parts.push(rows(&root.rows, root.items.len(), own));
            }
            let own = owned.iter().map(|Owned { range, .. }| within(&self.negatives, range));
            let of_negatives = own.map(|own| rows(&root.negatives, self.negatives.len(), own));
            let first = parts.len();
            parts.extend(of_negatives);
            let bytes: usize = parts[first..].iter().map(Bytes::len).sum();
            roots.push(Root { level: root.level, index: root.index, items, negatives: (bytes / 4) as u32 });
        }
        parts[0] = wire::headed(&roots, 0)?.into();
        Ok(Content::Parts(parts))
    }
}

/// The indexes of the sorted `items` that fall in `range`.
fn within(items: &[u32], range: &Range<usize>) -> Range<usize> {
    let before = |end: usize| items.partition_point(|item| (*item as usize) < end);
    before(range.start)..before(range.end)
}

/// Some of `count` rows, from where they lie.
fn rows(all: &Bytes, count: usize, range: Range<usize>) -> Bytes {
    let row_bytes = all.len() / count.max(1);
    all.slice(range.start * row_bytes..range.end * row_bytes)
}

/// A push on its way in.
#[derive(Default)]
pub(super) struct Incoming {
    /// Buffers the header until it is complete.
    head: Vec<u8>,
    roots: Vec<Root>,
    /// Numbers that each root has of its items and of the negatives, and those that have come.
    rows: Vec<(usize, Vec<f32>)>,
    /// Number of complete entries in `rows`.
    filled: usize,
}

impl Incoming {
    /// Takes the next bytes, a multiple of four; none when they are no push of rows with `dim` values.
    pub(super) fn take(&mut self, dim: usize, piece: &[u8]) -> Option<()> {
        if !self.rows.is_empty() {
            return self.fill(piece);
        }
        self.head.extend_from_slice(piece);
        if wire::head_bytes(&self.head).is_none_or(|bytes| bytes > self.head.len()) {
            return Some(());
        }
        let (roots, rest) = wire::split_header::<Vec<Root>>(&std::mem::take(&mut self.head).into())?;
        let of_root = |root: &Root| [root.items.len().saturating_mul(dim), root.negatives as usize];
        self.rows = roots.iter().flat_map(of_root).map(|values| (values, Vec::new())).collect();
        self.roots = roots;
        self.fill(&rest)
    }

    fn fill(&mut self, mut bytes: &[u8]) -> Option<()> {
        while !bytes.is_empty() {
            let (values, rows) = self.rows.get_mut(self.filled)?;
            if rows.is_empty() {
                rows.reserve_exact((*values).min(BELIEVED_BYTES / 4));
            }
            let here;
            (here, bytes) = bytes.split_at(bytes.len().min((*values - rows.len()).saturating_mul(4)));
            wire::extend_floats(here, rows);
            self.filled += usize::from(rows.len() == *values);
        }
        Some(())
    }

    /// The roots, when all has come; none when they do not fit so many negatives.
    pub(super) fn roots(self, dim: usize, negatives: usize) -> Option<Vec<Node<Push>>> {
        if !self.head.is_empty() || self.rows.iter().any(|(values, rows)| rows.len() != *values) {
            return None;
        }
        let mut rows = self.rows.into_iter().map(|(_, rows)| rows);
        let root = |root: Root| {
            let targets = Gradients::from_parts(dim, root.items, rows.next()?).ok()?;
            let value = Push { targets, negatives: rows.next()?, ..Push::default() };
            let fits = value.fits(dim, negatives) && value.negatives.iter().all(|value| value.is_finite());
            fits.then_some(Node { level: root.level, index: root.index, value })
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
        let root = Root { level: 1, index: 3, items: vec![5], negatives: 32 };
        let mut blob = wire::headed(&vec![root], values.len() * 4).unwrap();
        wire::push_floats(values, &mut blob);
        blob
    }

    /// Decodes a blob delivered in chunks of `piece` bytes.
    fn read(blob: &[u8], piece: usize) -> Option<Vec<Node<Push>>> {
        let mut incoming = Incoming::default();
        blob.chunks(piece).try_for_each(|piece| incoming.take(2, piece))?;
        incoming.roots(2, 2)
    }

    #[test]
    fn a_push_is_read_as_it_was_written_and_refused_where_its_rows_do_not_fit() {
        let values: Vec<f32> = (0u8..34).map(f32::from).collect();
        for piece in [4, 8, 12, 20, 1 << 10] {
            let roots = read(&blob(&values), piece).unwrap();
            let [Node { level: 1, index: 3, value }] = &roots[..] else { panic!("{roots:?}") };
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
