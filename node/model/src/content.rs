//! TF-IDF vectors of items, and their projection into the space of a collaborative model.
//!
//! A term weighs `frequency x ln((items + 1) / items with it)^1.5`. Lengths are normalised only in part, because an item
//! with few terms matches by accident (Singhal, Buckley and Mitra, *Pivoted document length normalization*, 1996).
//! Each frequent term also has a centroid: the mean direction of the rows of its items, less that of all items. An item
//! that nobody has liked gets the weighted sum of its terms' centroids as its row. The exponents were chosen on
//! citeulike's `cold_item_val`.

use crate::arithmetic::{add_scaled, dot, inverse_norm, ln, power, with_norm};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Terms of a vocabulary, the most frequent ones.
const MAX_VOCABULARY_TERMS: usize = 1 << 16;
/// Terms of an item that count, the heaviest ones.
const MAX_ITEM_TERMS: usize = 128;
/// Values of all centroids: 16,384 terms at 64 dimensions.
const MAX_CENTROID_VALUES: usize = 1 << 20;

/// Hashes of an item's terms, each once, with their frequencies. Those of an [embedding](crate::embedding) may be negative.
pub type TermFrequencies = Vec<(u64, f32)>;
/// Numbers of terms in a [`Vocabulary`], ascending, with their weights.
pub type SparseVector = Vec<(u16, f32)>;

/// The terms that two or more items share, numbered from the most frequent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Vocabulary {
    /// Hash, number and weight, ascending by hash.
    terms: Vec<(u64, u16, f32)>,
    /// The mean length of items' vectors before normalisation.
    pivot: f32,
    /// By number; rare terms have none.
    centroids: Vec<Vec<f32>>,
    /// The mean length of the trained rows.
    row_norm: f32,
}

impl Vocabulary {
    /// Learns from the terms and the trained row of each item.
    pub fn fit(items: &[(&TermFrequencies, &[f32])]) -> Vocabulary {
        let mut counts = BTreeMap::<u64, u32>::new();
        // Every item has every axis of an embedding. Counting one side keeps its weight above 0.
        let present = items.iter().flat_map(|(terms, _)| *terms).filter(|(_, frequency)| *frequency > 0.0);
        present.for_each(|(hash, _)| *counts.entry(*hash).or_default() += 1);
        let mut counts: Vec<(u64, u32)> = counts.into_iter().filter(|(_, count)| *count > 1).collect();
        counts.sort_by_key(|(_, count)| Reverse(*count));
        counts.truncate(MAX_VOCABULARY_TERMS);
        let idf = |count: u32| power(ln((items.len() + 1) as f64 / f64::from(count)), 1.5) as f32;
        let mut terms: Vec<_> = (0..=u16::MAX).zip(counts).map(|(at, (hash, count))| (hash, at, idf(count))).collect();
        terms.sort_unstable_by_key(|(hash, ..)| *hash);
        let row_norm = mean_nonzero_norm(items.iter().map(|(_, row)| dot(row, row).sqrt()));
        let bare = Vocabulary { terms, row_norm, ..Vocabulary::default() };
        let pivot = mean_nonzero_norm(items.iter().map(|(terms, _)| norm(&bare.tf_idf(terms))));
        Vocabulary { pivot, centroids: bare.centroids(items), ..bare }
    }

    fn centroids(&self, items: &[(&TermFrequencies, &[f32])]) -> Vec<Vec<f32>> {
        let dim = items.first().map_or(1, |(_, row)| row.len().max(1));
        let mut centre = vec![0.0; dim];
        items.iter().for_each(|(_, row)| add_scaled(&mut centre, inverse_norm(row) / items.len() as f32, row));
        // Two imaginary items at the centre shrink the centroids of rare terms.
        let mut sums = vec![(vec![0.0; dim], 2.0f32); self.terms.len().min(MAX_CENTROID_VALUES / dim)];
        for (terms, row) in items {
            let mut direction = with_norm(row.to_vec(), 1.0);
            add_scaled(&mut direction, -1.0, &centre);
            for (term, weight) in self.tf_idf(terms) {
                let Some((sum, count)) = sums.get_mut(usize::from(term)) else { break };
                add_scaled(sum, weight.signum(), &direction);
                *count += 1.0;
            }
        }
        sums.into_iter().map(|(sum, count)| sum.into_iter().map(|value| value / count).collect()).collect()
    }

    fn tf_idf(&self, terms: &TermFrequencies) -> SparseVector {
        let known = terms.iter().filter_map(|(hash, frequency)| {
            let (_, number, idf) = self.terms[self.terms.binary_search_by_key(hash, |(hash, ..)| *hash).ok()?];
            Some((number, frequency * idf))
        });
        top_terms(known.collect(), MAX_ITEM_TERMS)
    }

    /// An item's vector, of length 1 for an item with as much content as the average one.
    pub fn vector(&self, terms: &TermFrequencies) -> SparseVector {
        let vector = self.tf_idf(terms);
        let length = norm(&vector);
        scaled(vector, (length / self.pivot).sqrt().sqrt() / length)
    }

    /// The row for an item with this vector; `None` if none of its terms has a centroid.
    pub fn cold_start_vector(&self, vector: &SparseVector) -> Option<Vec<f32>> {
        let mut row = vec![0.0; self.centroids.first()?.len()];
        for (term, weight) in vector {
            self.centroids
                .get(usize::from(*term))
                .into_iter()
                .for_each(|centroid| add_scaled(&mut row, *weight, centroid));
        }
        (inverse_norm(&row) > 0.0).then(|| with_norm(row, self.row_norm))
    }

    /// Whether every number is finite and every centroid has `dim` values.
    pub fn is_valid(&self, dim: usize) -> bool {
        let weights = self.terms.iter().map(|(.., idf)| idf).chain([&self.pivot, &self.row_norm]);
        self.centroids.iter().all(|centroid| centroid.len() == dim)
            && weights.chain(self.centroids.iter().flatten()).all(|value| value.is_finite())
    }
}

/// The direction of a weighted sum of items' directions, cut to its `terms_max` heaviest terms.
pub fn content_profile(items: &[(&SparseVector, f32)], terms_max: usize) -> SparseVector {
    let mut all: SparseVector =
        items.iter().flat_map(|(item, weight)| scaled((*item).clone(), weight / norm(item))).collect();
    all.sort_by_key(|(term, _)| *term);
    let sums = all.chunk_by(|a, b| a.0 == b.0).map(|same| (same[0].0, same.iter().map(|(_, weight)| weight).sum()));
    let profile = top_terms(sums.collect(), terms_max);
    let length = norm(&profile);
    scaled(profile, 1.0 / length)
}

/// The dot product.
pub fn similarity(a: &SparseVector, b: &SparseVector) -> f32 {
    a.iter().filter_map(|(term, weight)| Some(weight * b[b.binary_search_by_key(term, |of| of.0).ok()?].1)).sum()
}

fn top_terms(mut vector: SparseVector, n: usize) -> SparseVector {
    // The square of a smaller weight could vanish, and with it a length that is divided by.
    vector.retain(|(_, weight)| weight.abs() > 1e-9);
    if vector.len() > n {
        vector.select_nth_unstable_by(n, |a, b| b.1.abs().total_cmp(&a.1.abs()).then(a.0.cmp(&b.0)));
        vector.truncate(n);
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

/// The mean of the lengths above 0; 1 if there are none.
fn mean_nonzero_norm(lengths: impl Iterator<Item = f32>) -> f32 {
    let (sum, count) = lengths
        .filter(|length| *length > 0.0)
        .fold((0.0, 0.0), |(sum, count), length| (sum + f64::from(length), count + 1.0));
    if count > 0.0 { (sum / count) as f32 } else { 1.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_with_a_sign_sets_items_apart_and_leads_to_the_rows_of_its_side() {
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
        let [unlike, alike] =
            [0, 1].map(|item| similarity(&new, &content_profile(&[(&vocabulary.vector(&terms[item]), 3.0)], 9)));
        assert!(unlike < 0.01 && (alike - 1.0).abs() < 1e-5, "{unlike} {alike}");
        let row = vocabulary.cold_start_vector(&new).unwrap();
        assert!(row[0] < 0.0 && row[1] > 1.0, "{row:?}");
        assert_eq!(
            vocabulary.cold_start_vector(&vocabulary.vector(&vec![(100, 1.0)])),
            None,
            "one item alone has this term"
        );
        assert!(vocabulary.is_valid(2) && Vocabulary::fit(&[]).is_valid(2));
    }
}
