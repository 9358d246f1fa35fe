//! Vectors from a team's own encoder as terms, so that they share one index with words and tags.
//!
//! An encoder's vectors all point roughly the same way, so their mean is subtracted. The rest is projected on its principal
//! axes, and each axis is a term. Its frequency has a sign, so that unrelated items have a similarity of 0 on average, as
//! they have by their words. Measurements: decision 0051.

use crate::arithmetic::{add_scaled, dot, inverse_norm, with_norm};
use crate::content::TermFrequencies;
use serde::{Deserialize, Serialize};

/// Components of an [`QuantizedEmbedding`], at most.
pub const MAX_COMPONENTS: usize = 512;
/// 64 axes keep the recall of all 384 components of MiniLM.
const MAX_AXES: usize = 64;
/// Items from which the axes are found, at most.
const MAX_SAMPLE_ITEMS: usize = 8_192;
/// Rounds of orthogonal iteration. Axes of nearly equal variance may stay mixed, which changes no similarity.
const ORTHOGONAL_ITERATIONS: usize = 24;
/// An axis with less of the total variance holds mostly the rounding to eight bits.
const MIN_VARIANCE_RATIO: f32 = 1e-4;
/// The length of a vector among an item's terms: about that of one rare word. Twice as much drowns citeulike's tags.
const TERMS_NORM: f32 = 20.0;

/// The direction of an item's vectors in eight bits a component; empty for an item without any.
pub type QuantizedEmbedding = Vec<i8>;

/// Joins vectors, each with its length and its values if the item has it. Each counts alike. Components beyond
/// [`MAX_COMPONENTS`] are added to earlier ones with a pseudo-random sign, which keeps dot products in expectation.
pub fn quantize_embedding(vectors: &[(usize, Vec<f64>)]) -> QuantizedEmbedding {
    let mut sums = vec![0.0; vectors.iter().map(|(length, _)| length).sum::<usize>().min(MAX_COMPONENTS)];
    let mut first = 0;
    for (length, values) in vectors {
        let norm = values.iter().map(|value| value * value).sum::<f64>().sqrt();
        for (at, value) in (first..).zip(values).filter(|_| values.len() == *length && norm.is_normal()) {
            let is_flipped = (at as u64).wrapping_mul(at as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 63 == 1;
            sums[at % MAX_COMPONENTS] += if is_flipped { -value } else { *value } / norm;
        }
        first += length;
    }
    let largest = sums.iter().fold(0.0, |largest, sum| sum.abs().max(largest));
    sums.iter().filter(|_| largest > 0.0).map(|sum| (sum / largest * 127.0).round() as i8).collect()
}

/// The mean and the principal axes of the embeddings of a model's items.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PcaProjection {
    mean: Vec<f32>,
    axes: Vec<Vec<f32>>,
}

fn unit_vector(embedding: &[i8]) -> Vec<f32> {
    with_norm(embedding.iter().copied().map(f32::from).collect(), 1.0)
}

impl PcaProjection {
    /// Learns from the first items that have an embedding, so they should come in the order of a hash.
    pub fn fit<'a>(embeddings: impl Iterator<Item = &'a QuantizedEmbedding>) -> PcaProjection {
        let sample = embeddings.filter(|embedding| !embedding.is_empty()).take(MAX_SAMPLE_ITEMS);
        let mut sample: Vec<Vec<f32>> = sample.map(|embedding| unit_vector(embedding)).collect();
        let (width, share) = (sample.first().map_or(0, Vec::len), 1.0 / sample.len() as f32);
        let (mut mean, mut covariance) = (vec![0.0; width], vec![vec![0.0; width]; width]);
        sample.iter().for_each(|vector| add_scaled(&mut mean, share, vector));
        for vector in &mut sample {
            add_scaled(vector, -1.0, &mean);
            covariance.iter_mut().zip(&*vector).for_each(|(row, value)| add_scaled(row, share * value, vector));
        }
        let total: f32 = covariance.iter().enumerate().map(|(at, row)| row[at]).sum();
        let varies = |axis: &Vec<f32>| {
            dot(axis, &matrix_vector_product(&covariance, axis)) > (MIN_VARIANCE_RATIO * total).max(1e-9)
        };
        PcaProjection { mean, axes: principal_axes(&covariance).into_iter().filter(varies).collect() }
    }

    /// The terms of an embedding; none if it is empty, or no trained item had one.
    pub fn terms(&self, embedding: &[i8]) -> TermFrequencies {
        if embedding.len() != self.mean.len() {
            return TermFrequencies::new();
        }
        let mut centred = unit_vector(embedding);
        add_scaled(&mut centred, -1.0, &self.mean);
        // An axis's number stands for its hash; no word is likely to have so small a one.
        (0..).zip(with_norm(matrix_vector_product(&self.axes, &centred), TERMS_NORM)).collect()
    }

    /// Whether every number is finite and the lengths agree.
    pub fn is_valid(&self) -> bool {
        self.axes.iter().all(|axis| axis.len() == self.mean.len())
            && self.axes.iter().flatten().chain(&self.mean).all(|value| value.is_finite())
    }
}

fn matrix_vector_product(matrix: &[Vec<f32>], vector: &[f32]) -> Vec<f32> {
    matrix.iter().map(|row| dot(row, vector)).collect()
}

/// Orthogonal iteration (Golub and Van Loan, *Matrix Computations*, 8.2.4), from the components of the largest variance.
/// Axes beyond the matrix's rank are left out.
fn principal_axes(covariance: &[Vec<f32>]) -> Vec<Vec<f32>> {
    let mut components = Vec::from_iter(0..covariance.len());
    components.sort_by(|a, b| covariance[*b][*b].total_cmp(&covariance[*a][*a]));
    let unit = |own: &usize| (0..covariance.len()).map(|at| f32::from(at == *own)).collect();
    let mut axes: Vec<Vec<f32>> = components.iter().take(MAX_AXES).map(unit).collect();
    for _ in 0..ORTHOGONAL_ITERATIONS {
        for axis in std::mem::take(&mut axes) {
            let mut next = with_norm(matrix_vector_product(covariance, &axis), 1.0);
            axes.iter().for_each(|earlier| {
                let along = dot(&next, earlier);
                add_scaled(&mut next, -along, earlier);
            });
            // What is left of a dependent axis is rounding, and not orthogonal to the others.
            axes.extend((f32::MIN_POSITIVE..1e3).contains(&inverse_norm(&next)).then(|| with_norm(next, 1.0)));
        }
    }
    axes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cosine(a: &TermFrequencies, b: &TermFrequencies) -> f32 {
        a.iter().zip(b).map(|(a, b)| a.1 * b.1).sum::<f32>() / (TERMS_NORM * TERMS_NORM)
    }

    #[test]
    fn vectors_that_differ_a_little_by_topic_get_the_terms_of_their_topic() {
        for length in [3, 384, 1_536] {
            let noise = |seed: usize| (seed as f64 * 12.9898).sin() * 43_758.545_3 % 1.0;
            let of = |item: usize| {
                let value = |at: usize| {
                    10.0 * (1.0 + noise(at).abs()) + f64::from(at % 3 == item % 3) + 0.02 * noise(item * length + at)
                };
                quantize_embedding(&[(length, (0..length).map(value).collect())])
            };
            let projection = PcaProjection::fit((0..90).map(of).collect::<Vec<_>>().iter());
            let [new, alike, unlike] = [90, 3, 4].map(|item| projection.terms(&of(item)));
            assert!(dot(&unit_vector(&of(90)), &unit_vector(&of(4))) > 0.99, "as they come, all are alike");
            assert!(
                cosine(&new, &alike) > 0.7 && cosine(&new, &unlike) < 0.0,
                "{length}: {new:?} {alike:?} {unlike:?}"
            );
            assert!(projection.is_valid() && new.len() <= MAX_AXES);
        }
    }

    #[test]
    fn an_axis_is_zero_at_the_mean_of_the_items() {
        let [usual, near, far] =
            [[1.0, 0.0], [1.0, 0.4], [0.0, 1.0]].map(|values| quantize_embedding(&[(2, values.into())]));
        let projection = PcaProjection::fit([&usual; 8].into_iter().chain([&near, &far]));
        let [usual, near, far] = [usual, near, far].map(|embedding| projection.terms(&embedding)[0].1 > 0.0);
        assert!(near == far && near != usual);
    }

    #[test]
    fn vectors_that_say_nothing_give_no_terms() {
        for values in [vec![], vec![0.0; 3], vec![1e300, 1.0, 1.0], vec![1.0, 2.0]] {
            assert_eq!(quantize_embedding(&[(3, values)]), QuantizedEmbedding::new());
        }
        let same = quantize_embedding(&[(2, vec![]), (3, vec![1.0, 2.0, 3.0])]);
        for sample in [&[][..], &[same.clone(), same.clone(), QuantizedEmbedding::new()]] {
            let projection = PcaProjection::fit(sample.iter());
            assert!(projection.is_valid() && projection.terms(&same).is_empty() && projection.terms(&[]).is_empty());
        }
    }
}
