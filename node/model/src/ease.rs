//! EASE: a ridge regression of each item on all others, in closed form (Steck, *Embarrassingly shallow autoencoders
//! for sparse data*, WWW 2019).
//!
//! If C counts the users who like both of two items, and `P = (C + lambda I)^-1`, then the weight of a *source* i (in a
//! user's history) for a *target* j is `-P_ij / P_jj`, and 0 for itself. A score is the sum over the history. Unlike a
//! sum of co-occurrences, it does not count twice what two similar items of the history both predict.
//!
//! Memory grows with the square of the number of items and time with the cube, so this suits only small catalogs.

use crate::AdjacencyMatrix;
use serde::{Deserialize, Serialize};

/// The largest number of items in a model, whose weights then take 9 MiB.
const MAX_ITEMS: usize = 1_536;

/// How many users like each pair of items. Counts are integers, so any split of the users gives the same sums.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PairCounts {
    user_count: u64,
    /// The ascending fingerprints of the items that have a like.
    items: Vec<u64>,
    /// A symmetric matrix, whose diagonal holds each item's likes.
    counts: Vec<u32>,
}

impl PairCounts {
    /// Returns counts of 0 for the distinct `items`, or `None` if they are too many.
    fn for_items(mut items: Vec<u64>) -> Option<PairCounts> {
        items.sort_unstable();
        items.dedup();
        if items.len() > MAX_ITEMS {
            return None;
        }
        let counts = vec![0; items.len() * items.len()];
        Some(PairCounts { user_count: 0, items, counts })
    }

    /// Returns the index of each fingerprint. It is meaningless for an item that is not counted.
    fn indexes(&self, fingerprints: &[u64]) -> Vec<usize> {
        fingerprints.iter().map(|wanted| self.items.partition_point(|item| item < wanted)).collect()
    }

    /// Counts the pairs in `likes`, which has a row for each user and a column for each of the `fingerprints`. Returns
    /// `None` if too many items have a like.
    #[must_use]
    pub fn from_likes(likes: &AdjacencyMatrix, fingerprints: &[u64]) -> Option<PairCounts> {
        let histories = (0..likes.row_count()).map(|user| likes.row(user).0);
        let mut liked: Vec<Option<u64>> = vec![None; fingerprints.len()];
        for &column in histories.clone().flatten() {
            liked[column as usize] = Some(fingerprints[column as usize]);
        }
        let mut pairs = PairCounts::for_items(liked.into_iter().flatten().collect())?;
        let indexes = pairs.indexes(fingerprints);
        for history in histories {
            pairs.user_count += u64::from(!history.is_empty());
            for &first in history {
                let row_start = indexes[first as usize] * pairs.items.len();
                for &second in history {
                    pairs.counts[row_start + indexes[second as usize]] += 1;
                }
            }
        }
        Some(pairs)
    }

    /// Adds the counts of other users. Returns `None` if they have too many items together.
    #[must_use]
    pub fn merge(&self, other: &PairCounts) -> Option<PairCounts> {
        let mut merged = PairCounts::for_items([&self.items[..], &other.items[..]].concat())?;
        let size = merged.items.len();
        for part in [self, other] {
            merged.user_count = merged.user_count.saturating_add(part.user_count);
            let indexes = merged.indexes(&part.items);
            for (&first, row) in indexes.iter().zip(part.counts.chunks(indexes.len().max(1))) {
                for (&second, &count) in indexes.iter().zip(row) {
                    let sum = &mut merged.counts[first * size + second];
                    *sum = sum.saturating_add(count);
                }
            }
        }
        Some(merged)
    }

    /// Returns the number of likes that were counted.
    #[must_use]
    pub fn like_count(&self) -> u64 {
        self.counts.iter().step_by(self.items.len() + 1).map(|count| u64::from(*count)).sum()
    }

    /// Returns the rows of P, by Gauss-Jordan elimination. The matrix is positive definite, so it needs no pivoting.
    fn regularized_inverse(&self, regularization: f64) -> Vec<Vec<f64>> {
        let mut rows: Vec<Vec<f64>> = Vec::with_capacity(self.items.len());
        for (index, counts) in self.counts.chunks(self.items.len().max(1)).enumerate() {
            let mut row: Vec<f64> = counts.iter().map(|count| f64::from(*count)).collect();
            row[index] += regularization;
            rows.push(row);
        }
        for pivot in 0..self.items.len() {
            let mut pivot_row = rows.remove(pivot);
            let divisor = std::mem::replace(&mut pivot_row[pivot], 1.0);
            for value in &mut pivot_row {
                *value /= divisor;
            }
            for row in &mut rows {
                let factor = std::mem::take(&mut row[pivot]);
                for (value, pivot_value) in row.iter_mut().zip(&pivot_row) {
                    *value -= factor * pivot_value;
                }
            }
            rows.insert(pivot, pivot_row);
        }
        rows
    }

    /// Estimates lambda, which is at least 1, as the variance of the noise over that of the weights.
    ///
    /// This is one step of MacKay's update (*Bayesian interpolation*, 1992), pooled over all targets and started from
    /// the number of items. Further steps cost an inversion each, and mostly end below the value that ranks best.
    #[must_use]
    pub fn estimate_regularization(&self) -> f64 {
        let item_count = self.items.len() as f64;
        let initial = item_count.max(1.0);
        let inverse = self.regularized_inverse(initial);
        let trace: f64 = inverse.iter().enumerate().map(|(index, row)| row[index]).sum();
        let mut noise = 0.0_f64;
        let mut squared_weights = 0.0_f64;
        for (target, row) in inverse.iter().enumerate() {
            let diagonal = row[target];
            let squared_norm: f64 = row.iter().map(|value| value * value).sum();
            let degrees_of_freedom = item_count - 1.0 - initial * (trace - squared_norm / diagonal);
            let residual_variance = (1.0 / diagonal - initial) / self.user_count as f64;
            noise += degrees_of_freedom * residual_variance;
            squared_weights += squared_norm / (diagonal * diagonal) - 1.0;
        }
        if squared_weights > 0.0 { (noise / squared_weights).max(1.0) } else { initial }
    }
}

/// The weights between all items. The default has no items.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct EaseModel {
    /// The ascending fingerprints of the items.
    pub items: Vec<u64>,
    /// For each target, the weight of each source.
    pub weights: Vec<Vec<f32>>,
}

impl EaseModel {
    /// Solves the regressions. `regularization` is lambda, and must be above 0.
    #[must_use]
    pub fn fit(pairs: &PairCounts, regularization: f64) -> EaseModel {
        let mut weights: Vec<Vec<f32>> = Vec::with_capacity(pairs.items.len());
        for (target, mut row) in pairs.regularized_inverse(regularization).into_iter().enumerate() {
            let diagonal = std::mem::take(&mut row[target]);
            weights.push(row.into_iter().map(|value| (-value / diagonal) as f32).collect());
        }
        EaseModel { items: pairs.items.clone(), weights }
    }

    /// Returns true if the items are sorted, and each pair has a finite weight.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        let size = self.items.len();
        let is_square = self.weights.len() == size && self.weights.iter().all(|row| row.len() == size);
        is_square && self.items.is_sorted() && self.weights.iter().flatten().all(|weight| weight.is_finite())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HISTORIES: [&[u32]; 6] = [&[0, 1], &[0, 1, 2], &[], &[1, 2], &[2, 3], &[3]];

    fn count(histories: &[&[u32]]) -> Option<PairCounts> {
        let mut likes = AdjacencyMatrix::new();
        for history in histories {
            likes.push_row(history.iter().map(|item| (*item, 1.0)));
        }
        PairCounts::from_likes(&likes, &Vec::from_iter((0..2_000u64).rev()))
    }

    #[test]
    fn any_split_of_the_users_gives_the_same_counts() {
        let all = count(&HISTORIES).unwrap();
        assert_eq!((all.user_count, all.items.len(), all.like_count()), (5, 4, 10));
        for index in 0..HISTORIES.len() {
            let (first, second) = HISTORIES.split_at(index);
            assert_eq!(count(first).unwrap().merge(&count(second).unwrap()).unwrap(), all);
        }
    }

    #[test]
    fn the_weights_solve_the_normal_equations_of_each_target() {
        let pairs = count(&HISTORIES).unwrap();
        let model = EaseModel::fit(&pairs, 2.0);
        assert!(model.is_valid());
        for (target, weights) in model.weights.iter().enumerate() {
            assert_eq!(weights[target], 0.0);
            for (source, counts) in pairs.counts.chunks(4).enumerate().filter(|(source, _)| *source != target) {
                let predicted: f32 = counts.iter().zip(weights).map(|(count, weight)| *count as f32 * weight).sum();
                assert!((predicted + 2.0 * weights[source] - counts[target] as f32).abs() < 1e-5);
            }
        }
    }

    #[test]
    fn items_that_say_little_about_each_other_get_more_regularization() {
        let estimate = |histories: &[&[u32]]| count(&histories.repeat(50)).unwrap().estimate_regularization();
        assert_eq!(estimate(&[&[0, 1]]), 1.0);
        assert!(estimate(&[&[0, 1], &[0], &[0], &[0], &[1], &[1], &[1]]) > 5.0);
    }

    #[test]
    fn no_likes_give_an_empty_model_and_too_many_items_give_none() {
        let empty = count(&[]).unwrap();
        assert_eq!(EaseModel::fit(&empty, empty.estimate_regularization()), EaseModel::default());
        let items = Vec::from_iter(0..=MAX_ITEMS as u32);
        assert!(count(&[&items[..]]).is_none());
    }
}
