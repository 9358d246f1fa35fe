//! The embeddings of items as the rows of a matrix.
//!
//! Every item with an embedding has a weight on every axis, so postings would list the whole catalog once for each axis.
//! A row takes a byte for each, and a scan of all rows also finds the neighbours that are extreme on no axis.

use docent_index::SparseScores;
use docent_model::content::Vocabulary;
use docent_model::embedding::MAX_AXES;
use foldhash::fast::RandomState;
use std::collections::HashMap;

/// The number of products that are added to the scores at a time.
const BLOCK_ROWS: usize = 256;

/// Says which terms of a vocabulary are the axes of embeddings.
#[derive(Debug, Default)]
pub(super) struct AxisTerms {
    axes_by_term: HashMap<u32, usize, RandomState>,
}

impl AxisTerms {
    pub(super) fn new(vocabulary: &Vocabulary, axis_count: u64) -> AxisTerms {
        let known = (0..axis_count.min(MAX_AXES as u64)).filter(|hash| vocabulary.contains(*hash));
        AxisTerms { axes_by_term: known.map(|hash| (vocabulary.term_number(hash), hash as usize)).collect() }
    }

    pub(super) fn contains(&self, term: u32) -> bool {
        self.axes_by_term.contains_key(&term)
    }

    /// Returns the weights of the axes among `terms`, or `None` if all of them are 0.
    pub(super) fn quantize(&self, terms: &[(u32, f32)]) -> Option<AxisWeights> {
        if self.axes_by_term.is_empty() {
            return None;
        }
        let mut weights = [0.0; MAX_AXES];
        for (term, weight) in terms {
            if let Some(axis) = self.axes_by_term.get(term) {
                weights[*axis] = *weight;
            }
        }
        let unit = weights.iter().fold(0.0, |largest, weight| weight.abs().max(largest)) / f32::from(i8::MAX);
        unit.is_normal().then(|| AxisWeights { multiples: weights.map(|weight| (weight / unit).round() as i8), unit })
    }
}

/// A weight for each axis, as a multiple of `unit`. Products of integers are the same on every processor.
#[derive(Clone, Copy, Debug)]
pub(super) struct AxisWeights {
    multiples: [i8; MAX_AXES],
    unit: f32,
}

/// The embeddings of some items, in no particular order.
#[derive(Debug, Default)]
pub(super) struct EmbeddingRows {
    /// Each with the number of its item.
    rows: Vec<(u32, AxisWeights)>,
    positions_by_number: HashMap<u32, u32, RandomState>,
}

impl EmbeddingRows {
    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Adds the row of an item that has none.
    pub(super) fn insert(&mut self, number: u32, weights: AxisWeights) {
        self.positions_by_number.insert(number, self.rows.len() as u32);
        self.rows.push((number, weights));
    }

    pub(super) fn remove(&mut self, number: u32) {
        let Some(position) = self.positions_by_number.remove(&number) else { return };
        self.rows.swap_remove(position as usize);
        if let Some((moved_number, _)) = self.rows.get(position as usize) {
            self.positions_by_number.insert(*moved_number, position);
        }
    }

    /// Adds each row's dot product with `query` to the score of its item.
    pub(super) fn add_products(&self, query: &AxisWeights, scores: &mut SparseScores) {
        let factors = query.multiples.map(i16::from);
        let mut products = Vec::with_capacity(BLOCK_ROWS);
        for block in self.rows.chunks(BLOCK_ROWS) {
            products.clear();
            products
                .extend(block.iter().map(|(number, row)| (*number, dot(&row.multiples, &factors) as f32 * row.unit)));
            scores.add_all(&products, query.unit);
        }
    }
}

/// Nothing here can overflow, and checks for it would keep the compiler from vectorizing the loop.
fn dot(row: &[i8; MAX_AXES], factors: &[i16; MAX_AXES]) -> i32 {
    let products = row.iter().zip(factors).map(|(value, factor)| i32::from(*value).wrapping_mul(i32::from(*factor)));
    products.fold(0, i32::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_remaining_row_gets_its_product_with_the_axes_of_a_query() {
        let axes = AxisTerms { axes_by_term: [(10, 0), (11, 63)].into_iter().collect() };
        assert!(axes.quantize(&[(12, 1.0)]).is_none());
        let mut rows = EmbeddingRows::default();
        for number in 0..600 {
            rows.insert(number, axes.quantize(&[(10, number as f32), (11, -300.0), (12, 9e9)]).unwrap());
        }
        for number in [0, 599, 598, 0] {
            rows.remove(number);
        }
        let mut scores = SparseScores::new(rows.len(), 600);
        rows.add_products(&axes.quantize(&[(10, 1.0), (11, 0.5), (12, 1.0)]).unwrap(), &mut scores);
        assert_eq!(scores.iter().count(), 597);
        assert!((1..598).all(|number| (scores.get(number) - (number as f32 - 150.0)).abs() < 4.0));
    }
}
