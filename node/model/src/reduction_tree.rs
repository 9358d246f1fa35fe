//! Sums over virtual workers in one fixed order, regardless of where the virtual workers run.
//!
//! Floating-point addition is not associative, so summing per machine would make results depend on the size of the
//! cluster. Instead, virtual worker `w` supplies leaf `w` of a binary tree, and each inner node is its left child plus
//! its right child. A worker adds up its own leaves as far as possible and sends the roots of its complete subtrees to
//! a receiver that finishes the sum. Every tree node is computed from the same operands for any worker assignment, so
//! the root always has the same bits.
use crate::ModelError;
use serde::{Deserialize, Serialize};

/// A node of the tree, which holds the sum of the leaves `index << level .. (index + 1) << level`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReductionNode<T> {
    /// The height above the leaves, which have level 0.
    pub level: u8,
    /// The index among the nodes of the same level.
    pub index: u16,
    pub value: T,
}

/// A value that can be summed over the tree.
///
/// ```
/// use docent_model::reduction_tree::{TreeSum, leaf_nodes, reduce_to_root};
///
/// struct Loss(f64);
///
/// impl TreeSum for Loss {
///     fn add(&mut self, right: Self) {
///         self.0 += right.0;
///     }
/// }
///
/// let leaves = leaf_nodes(0, [Loss(1.0), Loss(2.0)]);
/// assert_eq!(reduce_to_root(2, leaves)?.0, 3.0);
/// # Ok::<(), docent_model::ModelError>(())
/// ```
pub trait TreeSum {
    /// Adds the right sibling to this value. The result must depend only on the two operands.
    fn add(&mut self, right: Self);
}

impl TreeSum for Vec<f64> {
    fn add(&mut self, right: Self) {
        if self.len() < right.len() {
            self.resize(right.len(), 0.0);
        }
        for (left, right) in self.iter_mut().zip(right) {
            *left += right;
        }
    }
}

/// The highest possible level, because leaves are numbered with 16 bits.
const MAX_LEVEL: u8 = 15;

impl<T> ReductionNode<T> {
    fn is_left_sibling_of(&self, right: &Self) -> bool {
        right.index % 2 == 1 && self.level == right.level && right.level < MAX_LEVEL && self.index == right.index - 1
    }
}

/// Replaces pairs of siblings by their parent until no pair remains. Returns the nodes sorted by their first leaf.
#[must_use]
pub fn merge_siblings<T: TreeSum>(mut nodes: Vec<ReductionNode<T>>) -> Vec<ReductionNode<T>> {
    nodes.sort_by_key(|node| (u32::from(node.index) << node.level.min(MAX_LEVEL), node.level));
    let mut merged: Vec<ReductionNode<T>> = Vec::with_capacity(nodes.len());
    for mut node in nodes {
        while let Some(left) = merged.pop_if(|left| left.is_left_sibling_of(&node)) {
            let mut value = left.value;
            value.add(node.value);
            node = ReductionNode { level: node.level + 1, index: node.index / 2, value };
        }
        merged.push(node);
    }
    merged
}

/// Returns the sum of a complete tree. The number of `leaves` must be a power of two.
///
/// # Errors
/// Returns [`ModelError::IncompleteReduction`] unless `nodes` cover every leaf exactly once.
pub fn reduce_to_root<T: TreeSum>(leaves: u16, nodes: Vec<ReductionNode<T>>) -> Result<T, ModelError> {
    let error = ModelError::IncompleteReduction { leaves };
    if !leaves.is_power_of_two() || nodes.iter().any(|node| node.level > MAX_LEVEL) {
        return Err(error);
    }
    let mut nodes = merge_siblings(nodes);
    match nodes.pop() {
        Some(root) if nodes.is_empty() && root.index == 0 && 1u32 << root.level == u32::from(leaves) => Ok(root.value),
        _ => Err(error),
    }
}

/// Wraps the values as consecutive leaves, starting at `first_leaf`.
pub fn leaf_nodes<T>(first_leaf: u16, values: impl IntoIterator<Item = T>) -> Vec<ReductionNode<T>> {
    (first_leaf..).zip(values).map(|(index, value)| ReductionNode { level: 0, index, value }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn any_worker_assignment_gives_the_same_bits(
            values in prop::collection::vec(-1e9f64..1e9, 64),
            owners in prop::collection::vec(0usize..5, 64),
        ) {
            let local = reduce_to_root(64, leaf_nodes(0, values.iter().map(|&v| vec![v]))).unwrap();
            let mut parts = Vec::new();
            for owner in (0..5).rev() {
                let leaves = (0u16..64).filter(|&w| owners[w as usize] == owner);
                parts.extend(merge_siblings(
                    leaves.map(|w| ReductionNode { level: 0, index: w, value: vec![values[w as usize]] }).collect(),
                ));
            }
            let distributed = reduce_to_root(64, parts).unwrap();
            prop_assert_eq!(local[0].to_bits(), distributed[0].to_bits());
        }
    }

    #[test]
    fn a_missing_or_duplicate_leaf_is_rejected() {
        let mut nodes = leaf_nodes(0, (0..4).map(|v| vec![f64::from(v)]));
        assert_eq!(reduce_to_root(4, nodes.clone()).unwrap(), vec![6.0]);
        nodes.push(ReductionNode { level: 0, index: 3, value: vec![1.0] });
        assert!(reduce_to_root(4, nodes.clone()).is_err());
        nodes.truncate(3);
        assert!(reduce_to_root(4, nodes).is_err());
        assert!(reduce_to_root::<Vec<f64>>(4, vec![ReductionNode { level: 40, index: 9, value: vec![] }]).is_err());
    }
}
