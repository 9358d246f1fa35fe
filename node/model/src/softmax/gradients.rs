//! Sparse gradients: rows by item, each the sum over what a virtual worker, or a subtree of them, has of the item.
use crate::{ModelError, check_shape, parallel, reduction_tree::TreeSum};

/// Gradients of distinct items. Nothing and a row of zeros are not the same: what is not there is left out of a sum.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SparseGradients {
    /// Items, ascending.
    items: Vec<u32>,
    /// A row for each item.
    rows: Vec<f32>,
}

impl SparseGradients {
    /// Takes items and their rows of `dim` values each, as they come from another host.
    ///
    /// # Errors
    /// [`ModelError::ShapeMismatch`], [`ModelError::InvalidValue`] for items that do not ascend and rows that are not finite.
    pub fn from_parts(dim: usize, items: Vec<u32>, rows: Vec<f32>) -> Result<Self, ModelError> {
        check_shape("gradients", items.len() * dim, rows.len())?;
        if items.windows(2).any(|pair| pair[0] >= pair[1]) || rows.iter().any(|value| !value.is_finite()) {
            return Err(ModelError::InvalidValue { subject: "gradients" });
        }
        Ok(Self { items, rows })
    }

    /// The items, ascending.
    #[must_use]
    pub fn items(&self) -> &[u32] {
        &self.items
    }

    /// Their rows, one after another.
    #[must_use]
    pub fn rows(&self) -> &[f32] {
        &self.rows
    }

    /// The items, ascending, and their rows.
    #[must_use]
    pub fn into_parts(self) -> (Vec<u32>, Vec<f32>) {
        (self.items, self.rows)
    }

    /// The items with their rows, ascending.
    fn iter(&self) -> impl Iterator<Item = (u32, &[f32])> {
        let dim = self.rows.len() / self.items.len().max(1);
        self.items.iter().copied().zip(self.rows.chunks_exact(dim.max(1)))
    }

    /// The rows of the items that are called `number(item)` where they go; that must ascend with the items.
    #[must_use]
    pub fn select_items(&self, number: impl Fn(u32) -> Option<u32>) -> Self {
        let rows = self.iter().filter_map(|(item, row)| Some((number(item)?, row)));
        let (items, rows): (Vec<u32>, Vec<&[f32]>) = rows.unzip();
        Self { items, rows: rows.concat() }
    }

    fn push(&mut self, item: u32, row: &[f32]) {
        self.items.push(item);
        self.rows.extend_from_slice(row);
    }
}

impl TreeSum for SparseGradients {
    fn add(&mut self, right: Self) {
        if self.items.is_empty() {
            *self = right;
            return;
        }
        let left = std::mem::take(self);
        let dim = left.rows.len() / left.items.len();
        self.items.reserve(left.items.len() + right.items.len());
        self.rows.reserve(left.rows.len() + right.rows.len());
        let (mut l, mut r) = (0, 0);
        while let (Some(&of_left), Some(&of_right)) = (left.items.get(l), right.items.get(r)) {
            let (left_row, right_row) = (&left.rows[l * dim..][..dim], &right.rows[r * dim..][..dim]);
            match of_left.cmp(&of_right) {
                std::cmp::Ordering::Less => self.push(of_left, left_row),
                std::cmp::Ordering::Greater => self.push(of_right, right_row),
                std::cmp::Ordering::Equal => {
                    self.items.push(of_left);
                    self.rows.extend(left_row.iter().zip(right_row).map(|(left, right)| left + right));
                }
            }
            l += usize::from(of_left <= of_right);
            r += usize::from(of_right <= of_left);
        }
        self.items.extend_from_slice(&left.items[l..]);
        self.rows.extend_from_slice(&left.rows[l * dim..]);
        self.items.extend_from_slice(&right.items[r..]);
        self.rows.extend_from_slice(&right.rows[r * dim..]);
    }
}

/// A node's row for an item: the item, the node's first leaf, the node, the row.
type NodeRowRef = (u32, u16, u16, u32);

/// The gradients that nodes of [`crate::tree`] (with their first leaves; none within another; in any order) have together: what [`TreeSum`] makes of
/// them level by level, with each row copied once. Threads take ranges of items.
pub(super) fn reduce_along_tree(threads: usize, dim: usize, nodes: &[(u16, SparseGradients)]) -> SparseGradients {
    let last = nodes.iter().flat_map(|(_, sums)| &sums.items).max().map_or(0, |item| *item as usize);
    // Some more than threads, as items are not liked equally.
    let mut ranges = vec![Vec::new(); if threads > 1 { 8 * threads } else { 1 }];
    let width = last / ranges.len() + 1;
    for (node, (first, sums)) in (0u16..).zip(nodes) {
        let entries = sums.items.iter().zip(0u32..);
        entries.for_each(|(item, row)| ranges[*item as usize / width].push((*item, *first, node, row)));
    }
    let ranges = parallel::map(threads, ranges, |mut entries: Vec<NodeRowRef>| {
        entries.sort_unstable();
        let mut items: Vec<u32> = entries.iter().map(|entry| entry.0).collect();
        items.dedup();
        (entries, items)
    });
    let items: Vec<u32> = ranges.iter().flat_map(|(_, items)| items).copied().collect();
    let mut rows = vec![0.0; items.len() * dim];
    let (mut tasks, mut left) = (Vec::new(), &mut rows[..]);
    for (entries, items) in &ranges {
        let own;
        (own, left) = left.split_at_mut(items.len() * dim);
        tasks.push((&entries[..], own));
    }
    let row = |(_, first, node, place): &NodeRowRef| {
        (*first, &nodes[usize::from(*node)].1.rows[*place as usize * dim..][..dim])
    };
    parallel::for_each(
        threads,
        tasks,
        PendingRows::default,
        |waiting, (entries, rows): (&[NodeRowRef], &mut [f32])| {
            for (of_item, sum) in entries.chunk_by(|left, right| left.0 == right.0).zip(rows.chunks_exact_mut(dim)) {
                waiting.sum(of_item.iter().map(row), sum);
            }
        },
    );
    SparseGradients { items, rows }
}

/// Rows of one item that wait to be added up.
#[derive(Default)]
struct PendingRows {
    /// The first leaf of each; the subtrees that join neighbours grow towards the front.
    leaves: Vec<u16>,
    rows: Vec<f32>,
}

impl PendingRows {
    /// The sum of the rows of some nodes, ascending by first leaf. Of three neighbours the two are added first whose subtree is the smaller one.
    fn sum<'a>(&mut self, rows: impl Iterator<Item = (u16, &'a [f32])>, out: &mut [f32]) {
        for (leaf, row) in rows {
            while let [.., before, last] = self.leaves[..]
                && before ^ last < last ^ leaf
            {
                self.merge_last_two(out.len());
            }
            self.leaves.push(leaf);
            self.rows.extend_from_slice(row);
        }
        while self.leaves.len() > 1 {
            self.merge_last_two(out.len());
        }
        out.copy_from_slice(&self.rows);
        self.leaves.clear();
        self.rows.clear();
    }

    /// Adds the last row to the one before it.
    fn merge_last_two(&mut self, dim: usize) {
        let last = self.rows.len() - dim;
        let (left, right) = self.rows.split_at_mut(last);
        left[last - dim..].iter_mut().zip(right).for_each(|(left, right)| *left += *right);
        self.rows.truncate(last);
        self.leaves.pop();
    }
}

/// Adds up gradients of items as they come.
#[derive(Debug)]
pub struct GradientAccumulator {
    dim: usize,
    /// By item: where its row is, or [`NO_ROW`].
    row_indexes: Vec<u32>,
    /// In the order in which they came.
    sums: SparseGradients,
}

const NO_ROW: u32 = u32::MAX;

impl GradientAccumulator {
    /// For items below `items` and rows of `dim` values.
    #[must_use]
    pub fn new(dim: usize, items: usize) -> Self {
        Self { dim, row_indexes: vec![NO_ROW; items], sums: SparseGradients::default() }
    }

    /// The sum of an item so far.
    pub fn row(&mut self, item: u32) -> &mut [f32] {
        let place = &mut self.row_indexes[item as usize];
        if *place == NO_ROW {
            *place = self.sums.items.len() as u32;
            self.sums.items.push(item);
            self.sums.rows.resize(self.sums.items.len() * self.dim, 0.0);
        }
        &mut self.sums.rows[*place as usize * self.dim..][..self.dim]
    }

    /// All sums; starts anew.
    pub fn take(&mut self) -> SparseGradients {
        let sums = self.take_unsorted();
        reduce_along_tree(1, self.dim, &[(0, sums)])
    }

    /// The same as they came, for [`along_tree`].
    pub(super) fn take_unsorted(&mut self) -> SparseGradients {
        let rows = Vec::with_capacity(self.sums.rows.len());
        let sums = std::mem::replace(&mut self.sums, SparseGradients { items: Vec::new(), rows });
        sums.items.iter().for_each(|item| self.row_indexes[*item as usize] = NO_ROW);
        sums
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reduction_tree::{self, ReductionNode};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn sums_are_per_item(
            left in prop::collection::btree_map(0u32..20, -9i8..9, 0..15), right in prop::collection::btree_map(0u32..20, -9i8..9, 0..15),
            extra in prop::collection::vec((0u32..20, -9i8..9), 0..9),
        ) {
            let mut sums = GradientAccumulator::new(2, 20);
            let mut of = |pairs: &mut dyn Iterator<Item = (u32, i8)>| {
                pairs.for_each(|(item, value)| sums.row(item).iter_mut().for_each(|sum| *sum += f32::from(value)));
                sums.take()
            };
            let mut sum = of(&mut left.clone().into_iter());
            sum.add(of(&mut right.clone().into_iter().chain(extra.clone())));
            let mut expected = BTreeMap::<u32, f32>::new();
            for (item, value) in left.into_iter().chain(right).chain(extra) {
                *expected.entry(item).or_default() += f32::from(value);
            }
            let rows: Vec<f32> = expected.values().flat_map(|value| [*value; 2]).collect();
            let items: Vec<u32> = expected.into_keys().collect();
            prop_assert_eq!(SparseGradients::from_parts(2, items, rows).unwrap(), sum);
        }
    }

    proptest! {
        #[test]
        fn a_tree_of_leaves_is_what_adding_level_by_level_gives(
            leaves in prop::collection::btree_map(0u16..32, prop::collection::vec((0u32..9, -1e6f32..1e6), 0..12), 0..20),
        ) {
            let mut sums = GradientAccumulator::new(2, 9);
            let mut of = |pairs: &[(u32, f32)]| {
                pairs.iter().for_each(|(item, value)| sums.row(*item).iter_mut().for_each(|sum| *sum += *value / 3.0));
                sums.take_unsorted()
            };
            let all: Vec<(u16, SparseGradients)> = leaves.iter().map(|(leaf, pairs)| (*leaf, of(pairs))).collect();
            let nodes = (0u16..32).map(|index| {
                let own = all.iter().find(|(leaf, _)| *leaf == index).map(|(_, sums)| sums.clone());
                ReductionNode { level: 0, index, value: reduce_along_tree(2, 2, &[(0, own.unwrap_or_default())]) }
            });
            let nodes: Vec<_> = nodes.collect();
            // The same from the roots of two hosts, with nodes of several levels.
            let (left, right): (Vec<_>, Vec<_>) = nodes.iter().cloned().partition(|node| (5..18).contains(&node.index));
            let roots = reduction_tree::merge_siblings(left).into_iter().chain(reduction_tree::merge_siblings(right));
            let roots: Vec<_> = roots.map(|root| (root.index << root.level, root.value)).collect();
            let expected = reduction_tree::reduce_to_root(32, nodes).unwrap();
            prop_assert_eq!(reduce_along_tree(2, 2, &roots), expected.clone());
            prop_assert_eq!(reduce_along_tree(2, 2, &all), expected);
        }
    }

    #[test]
    fn gradients_that_do_not_fit_are_refused() {
        assert!(SparseGradients::from_parts(2, vec![1, 1], vec![0.0; 4]).is_err());
        assert!(SparseGradients::from_parts(2, vec![1, 2], vec![0.0; 3]).is_err());
        assert!(SparseGradients::from_parts(1, vec![1], vec![f32::INFINITY]).is_err());
    }
}
