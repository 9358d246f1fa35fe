//! Evaluates the ranker's trees for several candidates at once: eight with AVX2, and four with NEON.
//!
//! Instead of following each candidate's path, it tests all splits of a tree and selects values from the leaves
//! upwards. Trees are added in their order, so a score has the same bits as with [`RegressionTree::add_to`].
#![allow(unsafe_code, reason = "calls of code for a detected instruction set, and vector loads and stores")]

use crate::ranker::{FEATURE_COUNT, FeatureVector, RegressionTree};

/// Adds the values of all trees to the scores. There must be one score for each candidate.
pub(crate) fn add_tree_values(trees: &[RegressionTree], candidates: &[FeatureVector], scores: &mut [f32]) {
    #[cfg(target_arch = "x86_64")]
    if !trees.is_empty() && is_x86_feature_detected!("avx2") {
        // SAFETY: The function requires only AVX2, which was detected.
        unsafe { avx2::add_tree_values(trees, candidates, scores) };
        return;
    }
    #[cfg(target_arch = "aarch64")]
    if !trees.is_empty() {
        // SAFETY: The function requires only NEON, which is part of the target.
        unsafe { neon::add_tree_values(trees, candidates, scores) };
        return;
    }
    for tree in trees {
        tree.add_to(scores, candidates);
    }
}

/// Calls `add_values` for each group of `LANES` candidates, with one column for each feature and with their scores.
#[inline(always)]
fn for_each_group<const LANES: usize>(
    candidates: &[FeatureVector],
    scores: &mut [f32],
    add_values: impl Fn(&[[f32; LANES]; FEATURE_COUNT], &mut [f32; LANES]),
) {
    let mut columns = [[0.0; LANES]; FEATURE_COUNT];
    for (group, scores) in candidates.chunks(LANES).zip(scores.chunks_mut(LANES)) {
        for (lane, features) in group.iter().enumerate() {
            for (column, value) in columns.iter_mut().zip(features) {
                column[lane] = *value;
            }
        }
        let mut padded_scores = [0.0; LANES];
        padded_scores[..scores.len()].copy_from_slice(scores);
        add_values(&columns, &mut padded_scores);
        scores.copy_from_slice(&padded_scores[..scores.len()]);
    }
}

#[cfg(target_arch = "x86_64")]
mod avx2 {
    use crate::ranker::{FEATURE_COUNT, FeatureVector, RegressionTree, SPLITS_PER_TREE};
    use std::arch::x86_64::*;

    const LANES: usize = 8;

    #[target_feature(enable = "avx2")]
    pub(super) fn add_tree_values(trees: &[RegressionTree], candidates: &[FeatureVector], scores: &mut [f32]) {
        super::for_each_group::<LANES>(candidates, scores, |columns, group_scores| {
            let mut sums = load(group_scores);
            for tree in trees {
                sums = _mm256_add_ps(sums, leaf_values(tree, columns));
            }
            // SAFETY: The unaligned store writes the eight floats of the array.
            unsafe { _mm256_storeu_ps(group_scores.as_mut_ptr(), sums) };
        });
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn leaf_values(tree: &RegressionTree, columns: &[[f32; LANES]; FEATURE_COUNT]) -> __m256 {
        let mut values = [_mm256_setzero_ps(); 2 * SPLITS_PER_TREE + 1];
        for (value, leaf) in values[SPLITS_PER_TREE..].iter_mut().zip(&tree.values[SPLITS_PER_TREE..]) {
            *value = _mm256_set1_ps(*leaf);
        }
        for node in (0..SPLITS_PER_TREE).rev() {
            let (feature, threshold) = tree.splits[node];
            let goes_right =
                _mm256_cmp_ps::<_CMP_GE_OQ>(load(&columns[usize::from(feature)]), _mm256_set1_ps(threshold));
            values[node] = _mm256_blendv_ps(values[2 * node + 1], values[2 * node + 2], goes_right);
        }
        values[0]
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn load(values: &[f32; LANES]) -> __m256 {
        // SAFETY: The unaligned load reads the eight floats of the array.
        unsafe { _mm256_loadu_ps(values.as_ptr()) }
    }
}

#[cfg(target_arch = "aarch64")]
mod neon {
    use crate::ranker::{FEATURE_COUNT, FeatureVector, RegressionTree, SPLITS_PER_TREE};
    use std::arch::aarch64::*;

    const LANES: usize = 4;

    #[target_feature(enable = "neon")]
    pub(super) fn add_tree_values(trees: &[RegressionTree], candidates: &[FeatureVector], scores: &mut [f32]) {
        super::for_each_group::<LANES>(candidates, scores, |columns, group_scores| {
            let mut sums = load(group_scores);
            for tree in trees {
                sums = vaddq_f32(sums, leaf_values(tree, columns));
            }
            // SAFETY: The unaligned store writes the four floats of the array.
            unsafe { vst1q_f32(group_scores.as_mut_ptr(), sums) };
        });
    }

    #[inline]
    #[target_feature(enable = "neon")]
    fn leaf_values(tree: &RegressionTree, columns: &[[f32; LANES]; FEATURE_COUNT]) -> float32x4_t {
        let mut values = [vdupq_n_f32(0.0); 2 * SPLITS_PER_TREE + 1];
        for (value, leaf) in values[SPLITS_PER_TREE..].iter_mut().zip(&tree.values[SPLITS_PER_TREE..]) {
            *value = vdupq_n_f32(*leaf);
        }
        for node in (0..SPLITS_PER_TREE).rev() {
            let (feature, threshold) = tree.splits[node];
            let goes_right = vcgeq_f32(load(&columns[usize::from(feature)]), vdupq_n_f32(threshold));
            values[node] = vbslq_f32(goes_right, values[2 * node + 2], values[2 * node + 1]);
        }
        values[0]
    }

    #[inline]
    #[target_feature(enable = "neon")]
    fn load(values: &[f32; LANES]) -> float32x4_t {
        // SAFETY: The unaligned load reads the four floats of the array.
        unsafe { vld1q_f32(values.as_ptr()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::array::from_fn;

    #[test]
    fn scores_equal_those_of_following_each_path() {
        let value = |seed: usize| (seed * seed % 13) as f32 / 7.0;
        let trees: [RegressionTree; 5] = from_fn(|tree| RegressionTree {
            splits: from_fn(|node| ((tree + 2 * node) as u8, value(tree + node))),
            values: from_fn(|node| (tree * node) as f32 / 3.0),
        });
        let candidates: [FeatureVector; 21] = from_fn(|row| from_fn(|feature| value(row * feature + row)));
        let mut scores: [f32; 21] = from_fn(value);
        let mut expected = scores;
        for tree in &trees {
            tree.add_to(&mut expected, &candidates);
        }
        add_tree_values(&trees, &candidates, &mut scores);
        assert_eq!(scores, expected);
    }
}
