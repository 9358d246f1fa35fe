//! TF-IDF vectors of items, and their projection into the space of a collaborative model.
//!
//! A term's weight is `frequency * ln((item count + 1) / items with the term)^1.5`. Vectors are only partly normalized,
//! because an item with few terms would otherwise match by accident (Singhal, Buckley and Mitra, *Pivoted document
//! length normalization*, 1996).
//!
//! Each frequent term also has a centroid: the mean direction of the trained rows of its items, minus the mean
//! direction of all items. An item without likes gets the weighted sum of its terms' centroids as its row. The
//! exponents were tuned on citeulike's `cold_item_val` split.

use crate::arithmetic::{add_scaled, dot, inverse_norm, ln, power, with_norm};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The vocabulary keeps at most this many terms, the most frequent ones.
const MAX_VOCABULARY_TERMS: usize = 1 << 16;
/// An item's vector keeps at most this many terms, those with the largest weights.
const MAX_ITEM_TERMS: usize = 128;
/// The limit on the values of all centroids together. It allows 16,384 centroids of 64 dimensions.
const MAX_CENTROID_VALUES: usize = 1 << 20;

/// The hash and frequency of each distinct term of an item. Terms from an [embedding](crate::embedding) may have
/// negative frequencies.
pub type TermFrequencies = Vec<(u64, f32)>;
/// Pairs of a term's number in a [`Vocabulary`] and its weight, sorted by number.
pub type SparseVector = Vec<(u16, f32)>;

/// The terms that occur in at least two items, numbered in order of decreasing frequency.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Vocabulary {
    /// The hash, number and inverse document frequency of each term, sorted by hash.
    terms: Vec<(u64, u16, f32)>,
    /// The mean norm of the items' TF-IDF vectors before normalization.
    pivot: f32,
    /// The centroids, indexed by term number. Rare terms lie beyond the end and have none.
    centroids: Vec<Vec<f32>>,
    /// The mean norm of the trained rows, to which cold-start vectors are scaled.
    row_norm: f32,
}

impl Vocabulary {
    /// Builds the vocabulary from the terms and the trained row of each item.
    pub fn fit(items: &[(&TermFrequencies, &[f32])]) -> Vocabulary {
        let mut counts = BTreeMap::<u64, u32>::new();
        for (terms, _) in items {
            for (hash, frequency) in *terms {
                // Every item has a value on every axis of an embedding. Counting only positive values keeps the axis's
                // inverse document frequency above 0.
                if *frequency > 0.0 {
                    *counts.entry(*hash).or_default() += 1;
                }
            }
        }
        let mut counts: Vec<(u64, u32)> = counts.into_iter().filter(|(_, count)| *count > 1).collect();
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts.truncate(MAX_VOCABULARY_TERMS);

        let mut terms = Vec::with_capacity(counts.len());
        for (number, (hash, count)) in (0..=u16::MAX).zip(counts) {
            let idf = power(ln((items.len() + 1) as f64 / f64::from(count)), 1.5) as f32;
            terms.push((hash, number, idf));
        }
        terms.sort_unstable_by_key(|(hash, ..)| *hash);

        let row_norm = mean_nonzero_norm(items.iter().map(|(_, row)| dot(row, row).sqrt()));
        let mut vocabulary = Vocabulary { terms, row_norm, ..Vocabulary::default() };
        vocabulary.pivot = mean_nonzero_norm(items.iter().map(|(terms, _)| norm(&vocabulary.tf_idf(terms))));
        vocabulary.centroids = vocabulary.centroids(items);
        vocabulary
    }

    fn centroids(&self, items: &[(&TermFrequencies, &[f32])]) -> Vec<Vec<f32>> {
        let dim = items.first().map_or(1, |(_, row)| row.len().max(1));
        let mut center = vec![0.0; dim];
        for (_, row) in items {
            add_scaled(&mut center, inverse_norm(row) / items.len() as f32, row);
        }

        // Each count starts at 2, as if two items lay at the center. This shrinks the centroids of rare terms.
        let mut sums = vec![(vec![0.0; dim], 2.0f32); self.terms.len().min(MAX_CENTROID_VALUES / dim)];
        for (terms, row) in items {
            let mut direction = with_norm(row.to_vec(), 1.0);
            add_scaled(&mut direction, -1.0, &center);
            for (term, weight) in self.tf_idf(terms) {
                let Some((sum, count)) = sums.get_mut(usize::from(term)) else { break };
                add_scaled(sum, weight.signum(), &direction);
                *count += 1.0;
            }
        }
        sums.into_iter().map(|(sum, count)| sum.into_iter().map(|value| value / count).collect()).collect()
    }

    fn tf_idf(&self, terms: &TermFrequencies) -> SparseVector {
        let weights = terms.iter().filter_map(|(hash, frequency)| {
            let (_, number, idf) = self.terms[self.terms.binary_search_by_key(hash, |(hash, ..)| *hash).ok()?];
            Some((number, frequency * idf))
        });
        top_terms(weights.collect(), MAX_ITEM_TERMS)
    }

    /// Returns an item's TF-IDF vector. Its norm is 1 if the item has an average amount of content, and grows with the
    /// fourth root of the amount.
    pub fn vector(&self, terms: &TermFrequencies) -> SparseVector {
        let vector = self.tf_idf(terms);
        let length = norm(&vector);
        scaled(vector, (length / self.pivot).sqrt().sqrt() / length)
    }

    /// Returns a row for an untrained item with this TF-IDF vector, or `None` if none of its terms has a centroid.
    pub fn cold_start_vector(&self, vector: &SparseVector) -> Option<Vec<f32>> {
        let mut row = vec![0.0; self.centroids.first()?.len()];
        for (term, weight) in vector {
            if let Some(centroid) = self.centroids.get(usize::from(*term)) {
                add_scaled(&mut row, *weight, centroid);
            }
        }
        (inverse_norm(&row) > 0.0).then(|| with_norm(row, self.row_norm))
    }

    /// Returns true if every number is finite and every centroid has `dim` values.
    pub fn is_valid(&self, dim: usize) -> bool {
        let weights = self.terms.iter().map(|(.., idf)| idf).chain([&self.pivot, &self.row_norm]);
        self.centroids.iter().all(|centroid| centroid.len() == dim)
            && weights.chain(self.centroids.iter().flatten()).all(|value| value.is_finite())
    }
}

/// Returns a user's content profile: the weighted sum of the items' unit vectors, truncated to the `max_terms` largest
/// terms and normalized to length 1.
pub fn content_profile(items: &[(&SparseVector, f32)], max_terms: usize) -> SparseVector {
    let mut entries: SparseVector =
        items.iter().flat_map(|(item, weight)| scaled((*item).clone(), weight / norm(item))).collect();
    entries.sort_by_key(|(term, _)| *term);
    let sums = entries
        .chunk_by(|a, b| a.0 == b.0)
        .map(|term_entries| (term_entries[0].0, term_entries.iter().map(|(_, weight)| weight).sum()));
    let profile = top_terms(sums.collect(), max_terms);
    let length = norm(&profile);
    scaled(profile, 1.0 / length)
}

/// Returns the dot product of two sparse vectors.
pub fn similarity(a: &SparseVector, b: &SparseVector) -> f32 {
    a.iter().filter_map(|(term, weight)| Some(weight * term_weight(b, *term)?)).sum()
}

fn term_weight(vector: &SparseVector, term: u16) -> Option<f32> {
    let index = vector.binary_search_by_key(&term, |(term, _)| *term).ok()?;
    Some(vector[index].1)
}

/// Keeps the `limit` terms of the largest absolute weight, sorted by term number.
fn top_terms(mut vector: SparseVector, limit: usize) -> SparseVector {
    // The square of a smaller weight could underflow, and callers would then divide by a norm of 0.
    vector.retain(|(_, weight)| weight.abs() > 1e-9);
    if vector.len() > limit {
        vector.select_nth_unstable_by(limit, |a, b| b.1.abs().total_cmp(&a.1.abs()).then(a.0.cmp(&b.0)));
        vector.truncate(limit);
    }
    vector.sort_unstable_by_key(|(term, _)| *term);
    vector
}

fn norm(vector: &SparseVector) -> f32 {
    vector.iter().map(|(_, weight)| weight * weight).sum::<f32>().sqrt()
}

fn scaled(vector: SparseVector, factor: f32) -> SparseVector {
    vector.into_iter().map(|(term, weight)| (term, weight * factor)).collect()
}

/// Returns the mean of the positive norms, or 1 if there are none.
fn mean_nonzero_norm(norms: impl Iterator<Item = f32>) -> f32 {
    let mut sum = 0.0;
    let mut count = 0.0;
    for norm in norms.filter(|norm| *norm > 0.0) {
        sum += f64::from(norm);
        count += 1.0;
    }
    if count > 0.0 { (sum / count) as f32 } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signed_term_separates_items_and_points_to_the_rows_with_the_same_sign() {
        let terms: Vec<TermFrequencies> = [3.0, -3.0].repeat(10).into_iter().map(|value| vec![(0, value)]).collect();
        let rows = [&[2.0, 0.0][..], &[0.0, 2.0]];
        let vocabulary = Vocabulary::fit(&terms.iter().zip(rows.into_iter().cycle()).collect::<Vec<_>>());
        let [left, right] = [0, 1].map(|item| vocabulary.vector(&terms[item]));
        assert!((similarity(&left, &content_profile(&[(&right, 1.0)], 9)) + 1.0).abs() < 1e-5);
        let row = vocabulary.cold_start_vector(&right).unwrap();
        assert!(row[0] < 0.0 && row[1] > 1.0, "{row:?}");
    }

    #[test]
    fn a_new_item_lands_among_the_items_that_share_its_rare_terms() {
        let terms: Vec<TermFrequencies> =
            (0..20).map(|item| vec![(item % 2, 1.0), (7, 1.0), (100 + item, 1.0)]).collect();
        let rows = [&[2.0, 0.0][..], &[0.0, 2.0]];
        let vocabulary = Vocabulary::fit(&terms.iter().zip(rows.into_iter().cycle()).collect::<Vec<_>>());
        let new = vocabulary.vector(&vec![(1, 1.0), (7, 1.0), (100, 1.0)]);
        let [dissimilar, similar] =
            [0, 1].map(|item| similarity(&new, &content_profile(&[(&vocabulary.vector(&terms[item]), 3.0)], 9)));
        assert!(dissimilar < 0.01 && (similar - 1.0).abs() < 1e-5, "{dissimilar} {similar}");
        let row = vocabulary.cold_start_vector(&new).unwrap();
        assert!(row[0] < 0.0 && row[1] > 1.0, "{row:?}");
        assert_eq!(
            vocabulary.cold_start_vector(&vocabulary.vector(&vec![(100, 1.0)])),
            None,
            "a term that only one item has is not in the vocabulary"
        );
        assert!(vocabulary.is_valid(2) && Vocabulary::fit(&[]).is_valid(2));
    }
}
