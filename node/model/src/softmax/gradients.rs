//! Sparse gradients of item rows, summed over one virtual worker or over a subtree of virtual workers.
use crate::{ModelError, check_shape, parallel, reduction_tree::TreeSum};

/// One gradient row for each of a set of items. A missing item differs from a row of zeros: it is skipped when
/// gradients are added.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct SparseGradients {
    /// The items, in ascending order.
    items: Vec<u32>,
    /// The gradient row of each item, concatenated in the order of `items`.
    rows: Vec<f32>,
}

impl SparseGradients {
    /// Validates gradients that were received from another worker. `rows` holds `dim` values for each item.
    ///
    /// # Errors
    /// Returns [`ModelError::ShapeMismatch`] if the lengths disagree, and [`ModelError::InvalidValue`] if the items are
    /// not strictly ascending or a value is not finite.
    pub fn from_parts(dim: usize, items: Vec<u32>, rows: Vec<f32>) -> Result<Self, ModelError> {
        check_shape("gradients", items.len() * dim, rows.len())?;
        if items.windows(2).any(|pair| pair[0] >= pair[1]) || rows.iter().any(|value| !value.is_finite()) {
            return Err(ModelError::InvalidValue { reason: "the gradients are not sorted by item, or are not finite" });
        }
        Ok(Self { items, rows })
    }

    /// Returns the items, in ascending order.
    #[must_use]
    pub fn items(&self) -> &[u32] {
        &self.items
    }

    /// Returns the items' gradient rows, concatenated.
    #[must_use]
    pub fn rows(&self) -> &[f32] {
        &self.rows
    }

    /// Returns the items and their concatenated rows.
    #[must_use]
    pub fn into_parts(self) -> (Vec<u32>, Vec<f32>) {
        (self.items, self.rows)
    }

    /// Iterates over the items and their rows.
    #[cfg(test)]
    fn iter(&self) -> impl Iterator<Item = (u32, &[f32])> {
        let dim = self.rows.len() / self.items.len().max(1);
        self.items.iter().copied().zip(self.rows.chunks_exact(dim.max(1)))
    }

    /// Keeps the items for which `renumber` returns a new number. The mapping must preserve their order.
    #[cfg(test)]
    pub(super) fn select_items(&self, renumber: impl Fn(u32) -> Option<u32>) -> Self {
        let rows = self.iter().filter_map(|(item, row)| Some((renumber(item)?, row)));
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
        let mut left_index = 0;
        let mut right_index = 0;
        while let (Some(&left_item), Some(&right_item)) = (left.items.get(left_index), right.items.get(right_index)) {
            let left_row = &left.rows[left_index * dim..][..dim];
            let right_row = &right.rows[right_index * dim..][..dim];
            match left_item.cmp(&right_item) {
                std::cmp::Ordering::Less => self.push(left_item, left_row),
                std::cmp::Ordering::Greater => self.push(right_item, right_row),
                std::cmp::Ordering::Equal => {
                    self.items.push(left_item);
                    self.rows.extend(left_row.iter().zip(right_row).map(|(left, right)| left + right));
                }
            }
            left_index += usize::from(left_item <= right_item);
            right_index += usize::from(right_item <= left_item);
        }
        self.items.extend_from_slice(&left.items[left_index..]);
        self.rows.extend_from_slice(&left.rows[left_index * dim..]);
        self.items.extend_from_slice(&right.items[right_index..]);
        self.rows.extend_from_slice(&right.rows[right_index * dim..]);
    }
}

/// The location of the gradient row that one node of the reduction tree has for an item. The derived order sorts by
/// item and then by leaf.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NodeRowRef {
    item: u32,
    first_leaf: u16,
    node_index: u16,
    row_index: u32,
}

/// Sums the gradients of disjoint nodes of the [`crate::reduction_tree`], each given with its first leaf, in any order.
///
/// The result has the same bits as adding level by level with [`TreeSum`], but each row is copied only once.
pub(super) fn reduce_along_tree(threads: usize, dim: usize, nodes: &[(u16, SparseGradients)]) -> SparseGradients {
    // Split the items into ranges. There are more ranges than threads, because popularity is skewed.
    let max_item = nodes.iter().flat_map(|(_, gradients)| &gradients.items).max().map_or(0, |item| *item as usize);
    let range_count = if threads > 1 { 8 * threads } else { 1 };
    let range_width = max_item / range_count + 1;
    let mut ranges = vec![Vec::new(); range_count];
    for (node_index, (first_leaf, gradients)) in (0u16..).zip(nodes) {
        for (&item, row_index) in gradients.items.iter().zip(0u32..) {
            ranges[item as usize / range_width].push(NodeRowRef {
                item,
                first_leaf: *first_leaf,
                node_index,
                row_index,
            });
        }
    }
    let ranges = parallel::map(threads, ranges, |mut row_refs: Vec<NodeRowRef>| {
        row_refs.sort_unstable();
        let mut items: Vec<u32> = row_refs.iter().map(|row_ref| row_ref.item).collect();
        items.dedup();
        (row_refs, items)
    });

    // Give each range its own slice of the output.
    let items: Vec<u32> = ranges.iter().flat_map(|(_, items)| items).copied().collect();
    let mut rows = vec![0.0; items.len() * dim];
    let mut remaining_rows = &mut rows[..];
    let mut tasks = Vec::new();
    for (row_refs, items) in &ranges {
        let (range_rows, later_rows) = remaining_rows.split_at_mut(items.len() * dim);
        remaining_rows = later_rows;
        tasks.push((&row_refs[..], range_rows));
    }

    parallel::for_each(threads, tasks, PendingRows::default, |pending, (row_refs, range_rows)| {
        let refs_by_item = row_refs.chunk_by(|left, right| left.item == right.item);
        for (item_refs, sum) in refs_by_item.zip(range_rows.chunks_exact_mut(dim)) {
            let item_rows = item_refs.iter().map(|row_ref| {
                let (_, gradients) = &nodes[usize::from(row_ref.node_index)];
                (row_ref.first_leaf, &gradients.rows[row_ref.row_index as usize * dim..][..dim])
            });
            pending.sum(item_rows, sum);
        }
    });
    SparseGradients { items, rows }
}

/// A stack of one item's partial sums that are waiting to be added.
#[derive(Default)]
struct PendingRows {
    /// The first leaf of each partial sum. Neighbours nearer the top of the stack share a smaller subtree.
    leaves: Vec<u16>,
    rows: Vec<f32>,
}

impl PendingRows {
    /// Sums (first leaf, row) pairs, given in ascending order of leaf, in the order of the reduction tree.
    fn sum<'a>(&mut self, rows: impl Iterator<Item = (u16, &'a [f32])>, out: &mut [f32]) {
        for (leaf, row) in rows {
            // The XOR of two leaves grows with the smallest subtree that contains both. Of three neighbours, the pair
            // in the smaller subtree is added first.
            while let [.., second_last, last] = self.leaves[..]
                && second_last ^ last < last ^ leaf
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
        let last_start = self.rows.len() - dim;
        let (earlier_rows, last_row) = self.rows.split_at_mut(last_start);
        for (sum, value) in earlier_rows[last_start - dim..].iter_mut().zip(last_row) {
            *sum += *value;
        }
        self.rows.truncate(last_start);
        self.leaves.pop();
    }
}

/// Accumulates gradients by item, in any order of items.
#[derive(Debug)]
pub struct GradientAccumulator {
    dim: usize,
    /// For each item, the index of its row in `sums`, or [`NO_ROW`].
    row_indexes: Vec<u32>,
    /// The sums, in the order in which their items were first touched.
    sums: SparseGradients,
}

const NO_ROW: u32 = u32::MAX;

impl GradientAccumulator {
    /// Creates an accumulator for the items `0..item_count` and rows of `dim` values.
    #[must_use]
    pub fn new(dim: usize, item_count: usize) -> Self {
        Self { dim, row_indexes: vec![NO_ROW; item_count], sums: SparseGradients::default() }
    }

    /// Returns an item's running sum, which starts at zero.
    pub fn row(&mut self, item: u32) -> &mut [f32] {
        let row_index = &mut self.row_indexes[item as usize];
        if *row_index == NO_ROW {
            *row_index = self.sums.items.len() as u32;
            self.sums.items.push(item);
            self.sums.rows.resize(self.sums.items.len() * self.dim, 0.0);
        }
        &mut self.sums.rows[*row_index as usize * self.dim..][..self.dim]
    }

    /// Returns the sums, sorted by item, and resets the accumulator.
    pub fn take(&mut self) -> SparseGradients {
        let sums = self.take_unsorted();
        reduce_along_tree(1, self.dim, &[(0, sums)])
    }

    /// Returns the sums without sorting them and resets the accumulator. Only [`reduce_along_tree`] accepts the result.
    pub(super) fn take_unsorted(&mut self) -> SparseGradients {
        let rows = Vec::with_capacity(self.sums.rows.len());
        let sums = std::mem::replace(&mut self.sums, SparseGradients { items: Vec::new(), rows });
        for item in &sums.items {
            self.row_indexes[*item as usize] = NO_ROW;
        }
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
            left in prop::collection::btree_map(0u32..20, -9i8..9, 0..15),
            right in prop::collection::btree_map(0u32..20, -9i8..9, 0..15),
            extra in prop::collection::vec((0u32..20, -9i8..9), 0..9),
        ) {
            let mut sums = GradientAccumulator::new(2, 20);
            let mut accumulate = |pairs: &mut dyn Iterator<Item = (u32, i8)>| {
                pairs.for_each(|(item, value)| sums.row(item).iter_mut().for_each(|sum| *sum += f32::from(value)));
                sums.take()
            };
            let mut sum = accumulate(&mut left.clone().into_iter());
            sum.add(accumulate(&mut right.clone().into_iter().chain(extra.clone())));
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
        fn reducing_along_the_tree_equals_adding_level_by_level(
            leaves in prop::collection::btree_map(0u16..32, prop::collection::vec((0u32..9, -1e6f32..1e6), 0..12), 0..20),
        ) {
            let mut sums = GradientAccumulator::new(2, 9);
            let mut accumulate = |pairs: &[(u32, f32)]| {
                pairs.iter().for_each(|(item, value)| sums.row(*item).iter_mut().for_each(|sum| *sum += *value / 3.0));
                sums.take_unsorted()
            };
            let all: Vec<(u16, SparseGradients)> =
                leaves.iter().map(|(leaf, pairs)| (*leaf, accumulate(pairs))).collect();
            let nodes = (0u16..32).map(|index| {
                let leaf_sums = all.iter().find(|(leaf, _)| *leaf == index).map(|(_, sums)| sums.clone());
                ReductionNode { level: 0, index, value: reduce_along_tree(2, 2, &[(0, leaf_sums.unwrap_or_default())]) }
            });
            let nodes: Vec<_> = nodes.collect();
            // Summing each of two workers' leaves first, which gives subtrees of several heights, must give the same
            // result.
            let (left, right): (Vec<_>, Vec<_>) = nodes.iter().cloned().partition(|node| (5..18).contains(&node.index));
            let roots = reduction_tree::merge_siblings(left).into_iter().chain(reduction_tree::merge_siblings(right));
            let roots: Vec<_> = roots.map(|root| (root.index << root.level, root.value)).collect();
            let expected = reduction_tree::reduce_to_root(32, nodes).unwrap();
            prop_assert_eq!(reduce_along_tree(2, 2, &roots), expected.clone());
            prop_assert_eq!(reduce_along_tree(2, 2, &all), expected);
        }
    }

    #[test]
    fn invalid_gradients_are_rejected() {
        assert!(SparseGradients::from_parts(2, vec![1, 1], vec![0.0; 4]).is_err());
        assert!(SparseGradients::from_parts(2, vec![1, 2], vec![0.0; 3]).is_err());
        assert!(SparseGradients::from_parts(1, vec![1], vec![f32::INFINITY]).is_err());
    }
}
