//! Gives item rows a better start than random ones, by averaging each with those of its neighbours a few times (Chen et
//! al., *Fast and accurate network embeddings via very sparse random projection*, 2019).
//!
//! Gradient descent spends its first epochs on bringing related items together. A round of averaging does that with one
//! addition for each edge.

use crate::TrainingKernel;
use crate::graph::NeighbourWeight;
use crate::softmax::normalize;
use std::collections::HashMap;

/// The weight of a row beside the normalized sum of its neighbours. Without it, two items that have only each other
/// would swap their rows in each round.
const OWN_WEIGHT: f32 = 0.5;
/// Values are summed as multiples of its reciprocal, so that their order does not matter.
const FIXED_POINT_ONE: f32 = (1 << 24) as f32;

/// The unit rows of all items before a round.
#[derive(Debug)]
pub struct SmoothingRound {
    kernel: TrainingKernel,
    indexes_by_fingerprint: HashMap<u64, usize>,
    /// Less their mean, to which all rows would otherwise converge.
    rows: Vec<f32>,
    mean: Vec<f32>,
}

impl SmoothingRound {
    /// `rows` has `dim` values for each of `fingerprints`, whose order does not affect the result.
    #[must_use]
    pub fn new(kernel: TrainingKernel, dim: usize, fingerprints: &[u64], mut rows: Vec<f32>) -> SmoothingRound {
        let mut sums = vec![0_i64; dim];
        for row in rows.chunks_exact(dim) {
            for (sum, value) in sums.iter_mut().zip(row) {
                *sum = sum.wrapping_add((value * FIXED_POINT_ONE) as i64);
            }
        }
        let divisor = FIXED_POINT_ONE * fingerprints.len().max(1) as f32;
        let mean = Vec::from_iter(sums.into_iter().map(|sum| sum as f32 / divisor));
        for row in rows.chunks_exact_mut(dim) {
            kernel.add_scaled(row, -1.0, &mean);
        }
        let indexes_by_fingerprint = fingerprints.iter().copied().zip(0..).collect();
        SmoothingRound { kernel, indexes_by_fingerprint, rows, mean }
    }

    /// Replaces the `rows` of the targets of `edges`, which must be sorted by source. Unknown sources and targets count
    /// for nothing, and a row without any other keeps its value.
    pub fn smooth(&self, edges: &[NeighbourWeight], rows: &mut [f32]) {
        let dim = self.mean.len();
        let mut sums = vec![0.0; rows.len()];
        for edges in edges.chunk_by(|a, b| a.source == b.source) {
            let Some(index) = self.indexes_by_fingerprint.get(&edges[0].source) else { continue };
            let source_row = &self.rows[index * dim..][..dim];
            for edge in edges {
                if let Some(sum) = sums.chunks_exact_mut(dim).nth(edge.target_index as usize) {
                    self.kernel.add_scaled(sum, edge.weight, source_row);
                }
            }
        }
        for (row, sum) in rows.chunks_exact_mut(dim).zip(sums.chunks_exact_mut(dim)) {
            if self.kernel.dot(sum, sum).is_normal() {
                normalize(self.kernel, sum);
                self.kernel.add_scaled(sum, OWN_WEIGHT, row);
                self.kernel.add_scaled(sum, -OWN_WEIGHT, &self.mean);
                normalize(self.kernel, sum);
                row.copy_from_slice(sum);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::softmax::initial_row;

    #[test]
    fn connected_items_approach_each_other_and_a_lone_item_stays() {
        const DIM: usize = 32;
        let kernel = TrainingKernel::detect();
        let fingerprints = Vec::from_iter(0..41);
        let mut rows = vec![0.0; fingerprints.len() * DIM];
        for (item, row) in rows.as_chunks_mut::<DIM>().0.iter_mut().enumerate() {
            initial_row(kernel, 1, &item.to_string(), row);
        }
        let lone_row = rows[40 * DIM..].to_vec();
        // Ten rings of four items.
        let edge = |source: u64, step| NeighbourWeight {
            source,
            target_index: (source / 4 * 4 + (source + step) % 4) as u32,
            weight: 0.3,
        };
        let edges = Vec::from_iter((0..40).flat_map(|source| [edge(source, 1), edge(source, 3)]));
        for _ in 0..4 {
            SmoothingRound::new(kernel, DIM, &fingerprints, rows.clone()).smooth(&edges, &mut rows);
        }
        let cosine = |a: usize, b: usize| kernel.dot(&rows[a * DIM..][..DIM], &rows[b * DIM..][..DIM]);
        assert!(cosine(0, 2) > 0.9 && cosine(0, 1) > 0.9 && cosine(0, 4) < 0.5 && (cosine(0, 0) - 1.0).abs() < 1e-5);
        assert_eq!(rows[40 * DIM..], lone_row);
    }
}
