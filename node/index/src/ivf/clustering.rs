//! Spherical k-means (Dhillon and Modha, *Concept decompositions for large sparse text data using clustering*, 2001).
//!
//! faiss's own k-means needs BLAS, whose rounding differs between processors. Replicas must build the same lists.

use crate::score::dot;

const ITERATIONS: usize = 6;
const SAMPLED_ROWS_PER_CLUSTER: usize = 32;
/// The number of centroids whose products with a vector are summed together in registers.
const GROUP_LEN: usize = 32;

/// Some vectors in a layout that is fast to multiply with another one.
#[derive(Debug)]
pub(super) struct Centroids {
    count: usize,
    /// For each group of centroids, one entry for each component.
    groups: Vec<Vec<[f32; GROUP_LEN]>>,
}

impl Centroids {
    pub(super) fn new(dim: usize, vectors: &[Vec<f32>]) -> Centroids {
        let mut groups = vec![vec![[0.0; GROUP_LEN]; dim]; vectors.len().div_ceil(GROUP_LEN)];
        for (index, vector) in vectors.iter().enumerate() {
            for (lanes, value) in groups[index / GROUP_LEN].iter_mut().zip(vector) {
                lanes[index % GROUP_LEN] = *value;
            }
        }
        Centroids { count: vectors.len(), groups }
    }

    /// Returns the inner product of `vector` with each centroid.
    pub(super) fn products(&self, vector: &[f32]) -> Vec<f32> {
        let mut products = Vec::with_capacity(self.groups.len() * GROUP_LEN);
        for group in &self.groups {
            let mut sums = [0.0; GROUP_LEN];
            for (lanes, value) in group.iter().zip(vector) {
                for (sum, lane) in sums.iter_mut().zip(lanes) {
                    *sum += value * lane;
                }
            }
            products.extend(sums);
        }
        products.truncate(self.count);
        products
    }
}

/// An item's number with its vector.
pub type NumberedRow<'a> = (u32, &'a [f32]);

/// Divides rows by their direction into at most `count` clusters, none of them empty. `count` must be positive.
pub(super) fn cluster<'a>(dim: usize, rows: &[NumberedRow<'a>], count: usize) -> Vec<Vec<NumberedRow<'a>>> {
    let step = (rows.len() / (count * SAMPLED_ROWS_PER_CLUSTER)).max(1);
    let sample: Vec<NumberedRow<'a>> = rows.iter().copied().step_by(step).collect();
    let mut clusters: Vec<_> = sample.iter().take(count).map(|row| vec![*row]).collect();
    for _ in 0..ITERATIONS {
        clusters = reassign(dim, &clusters, &sample);
    }
    reassign(dim, &clusters, rows)
}

/// Assigns each row to the cluster with the nearest direction, and drops the clusters that get none.
fn reassign<'a>(dim: usize, clusters: &[Vec<NumberedRow<'a>>], rows: &[NumberedRow<'a>]) -> Vec<Vec<NumberedRow<'a>>> {
    let directions: Vec<_> = clusters.iter().map(|members| unit_vector(mean(dim, members))).collect();
    let centroids = Centroids::new(dim, &directions);
    let mut assigned = vec![Vec::new(); clusters.len()];
    for row in rows {
        let products = centroids.products(row.1);
        let largest = products.iter().copied().fold(f32::MIN, f32::max);
        let nearest = products.iter().position(|product| *product == largest).unwrap_or(0);
        assigned[nearest].push(*row);
    }
    assigned.retain(|members| !members.is_empty());
    assigned
}

pub(super) fn mean(dim: usize, rows: &[NumberedRow<'_>]) -> Vec<f32> {
    let mut mean = vec![0.0; dim];
    for (_, row) in rows {
        for (sum, value) in mean.iter_mut().zip(*row) {
            *sum += value / rows.len() as f32;
        }
    }
    mean
}

fn unit_vector(vector: Vec<f32>) -> Vec<f32> {
    let norm = dot(&vector, &vector).max(f32::MIN_POSITIVE).sqrt();
    vector.into_iter().map(|value| value / norm).collect()
}
