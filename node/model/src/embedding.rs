//! Converts embeddings from a client or the text encoder into terms, so that they share one index with words and tags.
//!
//! An encoder's vectors all point in roughly the same direction, so their mean is subtracted. The remainder is
//! projected onto its principal axes (PCA), and each axis becomes a term. These terms have signed frequencies, so that
//! unrelated items have a similarity of 0 on average, as they do with words.
//!
//! An item may have both kinds, one after the other. Either may be missing, as in a request's text, and then counts as
//! the mean of its kind, so that items do not resemble each other for lacking the same one.

use crate::arithmetic::{add_scaled, dot, inverse_norm, with_norm};
use crate::content::TermFrequencies;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The maximum number of components of a [`QuantizedEmbedding`].
pub const MAX_COMPONENTS: usize = 512;
/// The maximum number of principal axes. With MiniLM, 64 axes give the same recall as all 384 components.
pub const MAX_AXES: usize = 64;
/// The maximum number of items from which the axes are estimated.
const MAX_SAMPLE_ITEMS: usize = 8_192;
/// Rounds of orthogonal iteration. Axes of nearly equal variance may stay mixed, which changes no similarity.
const ORTHOGONAL_ITERATIONS: usize = 24;
/// The minimum fraction of the total variance that an axis must explain. A weaker axis is dropped, because it holds
/// mostly quantization noise.
const MIN_VARIANCE_RATIO: f32 = 1e-4;
/// The largest norm of an embedding among an item's terms, about that of one rare word. On citeulike, twice this value
/// outweighs the tags. The vocabulary lowers it for a catalog with little text.
const TERMS_NORM: f32 = 20.0;
/// The axes hold about this share of the squared length of a usual text. A text of which they hold less has another
/// subject than the catalog, and its terms shrink in proportion, or their noise would resemble some item by chance.
const USUAL_EXPLAINED_SHARE: f32 = 0.5;

/// The direction of an item's vector attributes, with eight bits per component. It is empty if the item has none.
pub type QuantizedEmbedding = Vec<i8>;

/// Concatenates an item's vector attributes, each normalized to length 1, and quantizes the result.
///
/// Each entry of `vectors` holds an attribute's declared length and the item's values. Values of another length count
/// as missing. Components beyond [`MAX_COMPONENTS`] are folded onto earlier ones with a pseudo-random sign, which
/// preserves dot products in expectation.
pub fn quantize_embedding(vectors: &[(usize, Vec<f64>)]) -> QuantizedEmbedding {
    let total_length: usize = vectors.iter().map(|(length, _)| length).sum();
    let mut sums = vec![0.0; total_length.min(MAX_COMPONENTS)];
    let mut first_component = 0;
    for (length, values) in vectors {
        let norm = values.iter().map(|value| value * value).sum::<f64>().sqrt();
        if values.len() == *length && norm.is_normal() {
            for (component, value) in (first_component..).zip(values) {
                let signed_value = if is_sign_flipped(component) { -value } else { *value };
                sums[component % MAX_COMPONENTS] += signed_value / norm;
            }
        }
        first_component += length;
    }

    let largest = sums.iter().fold(0.0, |largest, sum| sum.abs().max(largest));
    if largest > 0.0 {
        sums.iter().map(|sum| (sum / largest * 127.0).round() as i8).collect()
    } else {
        QuantizedEmbedding::new()
    }
}

/// Joins the embedding of an item's vector attributes, which has `attribute_width` components or none, and that of its
/// text, which has `text_width` or none. Zeros stand for a missing one, unless both are missing.
pub fn join_embeddings(
    mut attributes: QuantizedEmbedding,
    attribute_width: usize,
    text: &[i8],
    text_width: usize,
) -> QuantizedEmbedding {
    if !attributes.is_empty() || !text.is_empty() {
        attributes.resize(attribute_width, 0);
        attributes.extend(text);
        attributes.resize(attribute_width + text_width, 0);
    }
    attributes
}

/// Returns a component's pseudo-random sign: the top bit of the Fibonacci hash of its squared index.
fn is_sign_flipped(component: usize) -> bool {
    let index = component as u64;
    index.wrapping_mul(index).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 63 == 1
}

/// The mean and the principal axes of the embeddings of a model's items.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PcaProjection {
    mean: Vec<f32>,
    axes: Vec<Vec<f32>>,
    /// The number of components at the end that come from the text encoder. The layout of this struct is released, so
    /// the caller stores it separately.
    #[serde(skip)]
    pub text_width: usize,
}

fn unit_vector(embedding: &[i8]) -> Vec<f32> {
    with_norm(embedding.iter().copied().map(f32::from).collect(), 1.0)
}

fn present_components(embedding: &[i8], kind: Range<usize>) -> Option<&[i8]> {
    embedding.get(kind).filter(|components| components.iter().any(|value| *value != 0))
}

impl PcaProjection {
    /// Estimates the mean and the axes from the first 8,192 non-empty embeddings. Pass the items in hash order, so that
    /// these are a random sample.
    pub fn fit<'a>(embeddings: impl Iterator<Item = &'a QuantizedEmbedding>, text_width: usize) -> PcaProjection {
        let sample: Vec<_> = embeddings.filter(|embedding| !embedding.is_empty()).take(MAX_SAMPLE_ITEMS).collect();
        let width = sample.first().map_or(0, |embedding| embedding.len());
        let sample_weight = 1.0 / sample.len() as f32;

        let mut projection = PcaProjection { mean: vec![0.0; width], axes: Vec::new(), text_width };
        for kind in projection.kinds() {
            let present = sample.iter().filter_map(|embedding| present_components(embedding, kind.clone()));
            let weight = 1.0 / present.clone().count() as f32;
            for components in present {
                add_scaled(&mut projection.mean[kind.clone()], weight, &unit_vector(components));
            }
        }

        let mut covariance = vec![vec![0.0; width]; width];
        for embedding in sample {
            let vector = projection.centered(embedding);
            for (row, value) in covariance.iter_mut().zip(&vector) {
                add_scaled(row, sample_weight * value, &vector);
            }
        }

        let total_variance: f32 = covariance.iter().enumerate().map(|(index, row)| row[index]).sum();
        let min_variance = (MIN_VARIANCE_RATIO * total_variance).max(1e-9);
        let mut axes = principal_axes(&covariance);
        axes.retain(|axis| dot(axis, &matrix_vector_product(&covariance, axis)) > min_variance);
        PcaProjection { axes, ..projection }
    }

    /// Returns the components of the vector attributes, and those of the text.
    fn kinds(&self) -> [Range<usize>; 2] {
        let attribute_width = self.mean.len().saturating_sub(self.text_width);
        [0..attribute_width, attribute_width..self.mean.len()]
    }

    fn centered(&self, embedding: &[i8]) -> Vec<f32> {
        let mut centered = vec![0.0; self.mean.len()];
        for kind in self.kinds() {
            if let Some(components) = present_components(embedding, kind.clone()) {
                centered[kind.clone()].copy_from_slice(&unit_vector(components));
                add_scaled(&mut centered[kind.clone()], -1.0, &self.mean[kind]);
            }
        }
        centered
    }

    /// Returns one term for each axis. The result is empty if the embedding is empty or no trained item had one.
    pub fn terms(&self, embedding: &[i8]) -> TermFrequencies {
        if embedding.len() != self.mean.len() {
            return TermFrequencies::new();
        }
        let centered = self.centered(embedding);
        let projected = matrix_vector_product(&self.axes, &centered);
        let mut norm = TERMS_NORM;
        if self.text_width > 0 {
            let explained_share = dot(&projected, &projected) * inverse_norm(&centered) * inverse_norm(&centered);
            norm *= (explained_share / USUAL_EXPLAINED_SHARE).min(1.0);
        }
        // An axis's index serves as its term hash. A word is very unlikely to hash to so small a number.
        (0..).zip(with_norm(projected, norm)).collect()
    }

    /// Returns the number of axes. Their terms have the hashes below it.
    pub fn axis_count(&self) -> u64 {
        self.axes.len() as u64
    }

    /// Returns true if every number is finite and all axes have the length of the mean.
    pub fn is_valid(&self) -> bool {
        self.axes.iter().all(|axis| axis.len() == self.mean.len())
            && self.axes.iter().flatten().chain(&self.mean).all(|value| value.is_finite())
    }
}

fn matrix_vector_product(matrix: &[Vec<f32>], vector: &[f32]) -> Vec<f32> {
    matrix.iter().map(|row| dot(row, vector)).collect()
}

/// Returns the leading eigenvectors of `covariance`, by orthogonal iteration (Golub and Van Loan, *Matrix
/// Computations*, 8.2.4).
///
/// The iteration starts from the components with the largest variance. Axes beyond the matrix's rank are dropped.
fn principal_axes(covariance: &[Vec<f32>]) -> Vec<Vec<f32>> {
    let mut components = Vec::from_iter(0..covariance.len());
    components.sort_by(|a, b| covariance[*b][*b].total_cmp(&covariance[*a][*a]));
    let basis_vector = |component: &usize| (0..covariance.len()).map(|index| f32::from(index == *component)).collect();
    let mut axes: Vec<Vec<f32>> = components.iter().take(MAX_AXES).map(basis_vector).collect();
    for _ in 0..ORTHOGONAL_ITERATIONS {
        for axis in std::mem::take(&mut axes) {
            let mut next = with_norm(matrix_vector_product(covariance, &axis), 1.0);
            for earlier_axis in &axes {
                let overlap = dot(&next, earlier_axis);
                add_scaled(&mut next, -overlap, earlier_axis);
            }
            // Only rounding error remains of a linearly dependent axis, and that is not orthogonal to the others.
            let is_independent = (f32::MIN_POSITIVE..1e3).contains(&inverse_norm(&next));
            if is_independent {
                axes.push(with_norm(next, 1.0));
            }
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
            let embed = |item: usize| {
                let value = |index: usize| {
                    10.0 * (1.0 + noise(index).abs())
                        + f64::from(index % 3 == item % 3)
                        + 0.02 * noise(item * length + index)
                };
                quantize_embedding(&[(length, (0..length).map(value).collect())])
            };
            let projection = PcaProjection::fit((0..90).map(embed).collect::<Vec<_>>().iter(), 0);
            let [new, same_topic, other_topic] = [90, 3, 4].map(|item| projection.terms(&embed(item)));
            assert!(
                dot(&unit_vector(&embed(90)), &unit_vector(&embed(4))) > 0.99,
                "the raw vectors should all be similar"
            );
            assert!(
                cosine(&new, &same_topic) > 0.7 && cosine(&new, &other_topic) < 0.0,
                "{length}: {new:?} {same_topic:?} {other_topic:?}"
            );
            assert!(projection.is_valid() && new.len() <= MAX_AXES);
        }
    }

    #[test]
    fn an_axis_is_zero_at_the_mean_of_the_items() {
        let [usual, near, far] =
            [[1.0, 0.0], [1.0, 0.4], [0.0, 1.0]].map(|values| quantize_embedding(&[(2, values.into())]));
        let projection = PcaProjection::fit([&usual; 8].into_iter().chain([&near, &far]), 0);
        let [usual, near, far] = [usual, near, far].map(|embedding| projection.terms(&embedding)[0].1 > 0.0);
        assert!(near == far && near != usual);
    }

    #[test]
    fn a_missing_kind_of_embedding_makes_no_items_alike() {
        let [first, second] = [vec![127, 100], vec![100, 127]];
        let join = |attributes: &[i8], text: &[i8]| join_embeddings(attributes.to_vec(), 2, text, 2);
        let sample = [join(&first, &first), join(&first, &second), join(&second, &first), join(&second, &second)];
        let projection = PcaProjection::fit(sample.iter(), 2);
        let text_alone = projection.terms(&join(&[], &first));
        assert!(cosine(&text_alone, &projection.terms(&join(&[], &second))) < -0.99);
        assert!(cosine(&text_alone, &projection.terms(&join(&first, &[]))).abs() < 0.01);
        assert!(cosine(&text_alone, &projection.terms(&join(&second, &first))) > 0.7);
        assert!(join(&[], &[]).is_empty());
    }

    #[test]
    fn a_text_that_the_axes_hardly_explain_gets_small_terms() {
        let sample = [vec![127, 0, 0], vec![-127, 0, 0]];
        let projection = PcaProjection::fit(sample.iter(), 3);
        let [usual, foreign] = [[120, 40, 0], [20, 0, 127]].map(|text| projection.terms(&text)[0].1.abs());
        assert!(usual > 0.99 * TERMS_NORM && foreign < 0.1 * TERMS_NORM, "{usual} {foreign}");
    }

    #[test]
    fn missing_invalid_or_constant_vectors_give_no_terms() {
        for values in [vec![], vec![0.0; 3], vec![1e300, 1.0, 1.0], vec![1.0, 2.0]] {
            assert_eq!(quantize_embedding(&[(3, values)]), QuantizedEmbedding::new());
        }
        let same = quantize_embedding(&[(2, vec![]), (3, vec![1.0, 2.0, 3.0])]);
        for sample in [&[][..], &[same.clone(), same.clone(), QuantizedEmbedding::new()]] {
            let projection = PcaProjection::fit(sample.iter(), 0);
            assert!(projection.is_valid() && projection.terms(&same).is_empty() && projection.terms(&[]).is_empty());
        }
    }
}
