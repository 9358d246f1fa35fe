//! One decision tree of any shape, laid out so that a row descends it without branches.

use super::{MAX_NODES, MAX_VALUE, TreeFileError, check_limit, malformed};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Each step down a tree waits for the one before, so this many rows descend together.
const GROUP_SIZE: usize = 8;

/// The test at a node. A value above the threshold goes right.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SplitRule {
    pub(super) column: u8,
    pub(super) threshold: f32,
    pub(super) missing_goes_right: bool,
}

const ALWAYS_LEFT: SplitRule = SplitRule { column: 0, threshold: f32::INFINITY, missing_goes_right: false };

/// A node as a model file describes it.
pub(super) enum FileNode {
    /// The children are given by the file's own ids.
    Split { rule: SplitRule, children: [i32; 2] },
    /// The weight is the amount of training data in the leaf.
    Leaf { value: f32, weight: f32 },
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
struct TreeNode {
    rule: SplitRule,
    /// The right child follows the left one. A leaf is its own left child, and its rule is [`ALWAYS_LEFT`].
    left: u32,
    /// A leaf's value, or the weighted mean of the leaves below a split.
    value: f32,
}

impl TreeNode {
    #[inline]
    fn child(&self, row: &[f32]) -> usize {
        let value = row[usize::from(self.rule.column)];
        let goes_right = (value > self.rule.threshold) | (value.is_nan() & self.rule.missing_goes_right);
        self.left as usize + usize::from(goes_right)
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct DecisionTree {
    /// The nodes in breadth-first order.
    nodes: Vec<TreeNode>,
    /// The number of splits on the longest path.
    depth: u32,
}

impl DecisionTree {
    /// Collects the nodes that can be reached from `root`. `read_node` returns `None` for an id that the file lacks.
    pub(super) fn build(root: i32, read_node: &dyn Fn(i32) -> Option<FileNode>) -> Result<DecisionTree, TreeFileError> {
        let mut tree = DecisionTree { nodes: Vec::new(), depth: 0 };
        let mut weights = Vec::new();
        let mut visited = BTreeSet::new();
        let mut queue = vec![(root, 0)];
        while let Some(&(id, depth)) = queue.get(tree.nodes.len()) {
            check_limit(queue.len(), MAX_NODES, "splits and leaves")?;
            if !visited.insert(id) {
                return Err(malformed(format!("node {id} of a tree is reached twice")));
            }
            tree.depth = depth;
            match read_node(id).ok_or_else(|| malformed(format!("node {id} of a tree is missing or incomplete")))? {
                FileNode::Split { rule, children } => {
                    tree.nodes.push(TreeNode { rule, left: queue.len() as u32, value: 0.0 });
                    weights.push(0.0);
                    queue.extend(children.map(|child| (child, depth + 1)));
                }
                FileNode::Leaf { value, weight } => {
                    tree.nodes.push(TreeNode { rule: ALWAYS_LEFT, left: tree.nodes.len() as u32, value });
                    weights.push(f64::from(weight.max(f32::MIN_POSITIVE)));
                }
            }
        }
        tree.set_means(weights);
        Ok(tree)
    }

    /// Gives each split the mean of its leaves. `weights` has an entry for each node, which is positive for a leaf.
    fn set_means(&mut self, mut weights: Vec<f64>) {
        for index in (0..self.nodes.len()).rev() {
            let left = self.nodes[index].left as usize;
            if left != index {
                let sum: f64 = (left..=left + 1).map(|child| weights[child] * f64::from(self.nodes[child].value)).sum();
                weights[index] = weights[left] + weights[left + 1];
                self.nodes[index].value = (sum / weights[index]) as f32;
            }
        }
    }

    /// Returns true if all values are in range, and no row of `width` columns can lead outside of the tree.
    pub(super) fn is_valid(&self, width: usize) -> bool {
        let is_valid_node = |(index, node): (usize, &TreeNode)| {
            let left = node.left as usize;
            let stays_inside = if left == index { node.rule == ALWAYS_LEFT } else { left + 1 < self.nodes.len() };
            let has_valid_rule = usize::from(node.rule.column) < width && !node.rule.threshold.is_nan();
            stays_inside && has_valid_rule && node.value.abs() <= MAX_VALUE
        };
        !self.nodes.is_empty() && self.nodes.iter().enumerate().all(is_valid_node)
    }

    pub(super) fn node_count(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn depth(&self) -> usize {
        self.depth as usize
    }

    pub(super) fn mean_value(&self) -> f32 {
        self.nodes[0].value
    }

    pub(super) fn split_columns(&self) -> impl Iterator<Item = usize> {
        self.nodes.iter().filter(|node| node.rule != ALWAYS_LEFT).map(|node| usize::from(node.rule.column))
    }

    /// Returns a copy whose splits read `new_columns[column]` instead of `column`.
    pub(super) fn with_columns(&self, new_columns: &[u8]) -> DecisionTree {
        let mut tree = self.clone();
        for node in tree.nodes.iter_mut().filter(|node| node.rule != ALWAYS_LEFT) {
            node.rule.column = new_columns[usize::from(node.rule.column)];
        }
        tree
    }

    /// Adds the value of each row's leaf to its sum. `rows` has `width` values for each sum.
    pub(super) fn add_to(&self, sums: &mut [f64], rows: &[f32], width: usize) {
        for (sums, group) in sums.chunks_mut(GROUP_SIZE).zip(rows.chunks(GROUP_SIZE * width)) {
            // A short last group repeats its last row.
            let group = std::array::from_fn(|row| &group[row.min(sums.len() - 1) * width..][..width]);
            for (sum, leaf) in sums.iter_mut().zip(self.find_leaves(group)) {
                *sum += f64::from(self.nodes[leaf].value);
            }
        }
    }

    #[inline]
    fn find_leaves(&self, rows: [&[f32]; GROUP_SIZE]) -> [usize; GROUP_SIZE] {
        let mut indexes = [0; GROUP_SIZE];
        for _ in 0..self.depth {
            let mut has_moved = false;
            for (index, row) in indexes.iter_mut().zip(&rows) {
                let child = self.nodes[*index].child(row);
                has_moved |= child != *index;
                *index = child;
            }
            if !has_moved {
                break;
            }
        }
        indexes
    }

    pub(super) fn add_contributions(&self, row: &[f32], contributions: &mut [f32]) {
        let mut node = &self.nodes[0];
        for _ in 0..self.depth {
            let child = &self.nodes[node.child(row)];
            contributions[usize::from(node.rule.column)] += child.value - node.value;
            node = child;
        }
    }
}
