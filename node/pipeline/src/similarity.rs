//! The similarity of items: the cosine of their vectors in the model, or else of their sets of categories.

use docent_types::ItemId;
use docent_types::item::Item;
use docent_types::query::RecommendedItem;
use std::collections::BTreeMap;

/// The maximum number of dimensions of a category vector. Further categories share a dimension with an earlier one.
const MAX_CATEGORY_DIMENSIONS: usize = 256;
/// The number of partial sums in a dot product, which lets it compile to SIMD instructions.
const LANES: usize = 8;

/// The unit vectors and event counts of the items of one request.
#[derive(Debug, Default)]
pub struct ItemSimilarity {
    vectors: BTreeMap<ItemId, Vec<f32>>,
    /// The mean vector, which is used for an item without a vector. A zero vector would make an unknown item the most
    /// diverse of all.
    mean_vector: Vec<f32>,
    event_counts: BTreeMap<ItemId, u64>,
}

impl ItemSimilarity {
    /// Normalizes `rows` to unit length. A row that is zero or not finite counts as missing.
    pub(crate) fn new(
        rows: impl IntoIterator<Item = (ItemId, Vec<f32>)>,
        event_counts: BTreeMap<ItemId, u64>,
    ) -> ItemSimilarity {
        let vectors: BTreeMap<_, _> =
            rows.into_iter().filter_map(|(item_id, row)| Some((item_id, to_unit_vector(row)?))).collect();
        ItemSimilarity { mean_vector: mean_vector(vectors.values()), vectors, event_counts }
    }

    /// Replaces the vectors with multi-hot encodings of these items' categories.
    #[must_use]
    pub(crate) fn with_category_vectors<'a>(self, items: impl Iterator<Item = &'a Item> + Clone) -> ItemSimilarity {
        let mut dimension_by_category = BTreeMap::new();
        for category in items.clone().flat_map(|item| &item.categories) {
            let next_dimension = dimension_by_category.len() % MAX_CATEGORY_DIMENSIONS;
            dimension_by_category.entry(category).or_insert(next_dimension);
        }

        let dimension_count = dimension_by_category.len().min(MAX_CATEGORY_DIMENSIONS);
        let rows = items.map(|item| {
            let mut row = vec![0.0; dimension_count];
            for category in &item.categories {
                row[dimension_by_category[category]] = 1.0;
            }
            (item.item_id.clone(), row)
        });
        ItemSimilarity::new(rows, self.event_counts)
    }

    /// Returns true if the item has a vector of its own.
    pub fn has_vector(&self, item_id: &ItemId) -> bool {
        self.vectors.contains_key(item_id)
    }

    /// Returns the item's unit vector, or the mean of all vectors if it has none. The mean is empty if no item has one.
    pub fn vector(&self, item_id: &ItemId) -> &[f32] {
        self.vectors.get(item_id).unwrap_or(&self.mean_vector)
    }

    /// Returns the mean of these items' vectors. Its dot product with an item's vector is the item's mean cosine to
    /// them.
    pub fn centroid(&self, item_ids: &[ItemId]) -> Vec<f32> {
        mean_vector(item_ids.iter().filter_map(|item_id| self.vectors.get(item_id)))
    }

    /// Returns `ln(1 + event count)` for each item. An item whose count is unknown gets the mean of the others' values.
    pub fn log_popularity<'a>(&self, item_ids: impl Iterator<Item = &'a ItemId>) -> Vec<f32> {
        let log_counts: Vec<Option<f32>> =
            item_ids.map(|item_id| self.event_counts.get(item_id).map(|count| (*count as f32).ln_1p())).collect();
        let known_count = log_counts.iter().flatten().count();
        let mean = log_counts.iter().flatten().sum::<f32>() / known_count.max(1) as f32;
        log_counts.into_iter().map(|log_count| log_count.unwrap_or(mean)).collect()
    }
}

/// Each candidate's highest cosine to a growing set of items, and at least 0.
#[derive(Debug)]
pub struct MaxSimilarity {
    by_candidate: Vec<f32>,
    /// The number of items at the top of the page that are in the set already.
    included_page_items: usize,
}

impl MaxSimilarity {
    /// Starts with the empty set.
    pub fn new(candidate_count: usize) -> MaxSimilarity {
        MaxSimilarity { by_candidate: vec![0.0; candidate_count], included_page_items: 0 }
    }

    /// Returns the highest cosine of each candidate, by pool index.
    pub fn by_candidate(&self) -> &[f32] {
        &self.by_candidate
    }

    /// Adds the item with this vector to the set.
    pub fn include(&mut self, candidate_vectors: &[&[f32]], vector: &[f32]) {
        for (max_cosine, candidate_vector) in self.by_candidate.iter_mut().zip(candidate_vectors) {
            *max_cosine = max_cosine.max(dot(candidate_vector, vector));
        }
    }

    /// Adds the items that were appended to the page since the previous call.
    pub fn include_page(
        &mut self,
        candidate_vectors: &[&[f32]],
        similarity: &ItemSimilarity,
        page: &[RecommendedItem],
    ) {
        for item in &page[self.included_page_items..] {
            self.include(candidate_vectors, similarity.vector(&item.item_id));
        }
        self.included_page_items = page.len();
    }
}

/// Scales a row to length 1. Returns `None` if it is zero or not finite.
fn to_unit_vector(mut row: Vec<f32>) -> Option<Vec<f32>> {
    let scale = dot(&row, &row).sqrt().recip();
    for value in &mut row {
        *value *= scale;
    }
    scale.is_normal().then_some(row)
}

fn mean_vector<'a>(vectors: impl Iterator<Item = &'a Vec<f32>>) -> Vec<f32> {
    let mut sums: Vec<f32> = Vec::new();
    let mut count = 0.0;
    for vector in vectors {
        sums.resize(vector.len(), 0.0);
        for (sum, value) in sums.iter_mut().zip(vector) {
            *sum += value;
        }
        count += 1.0;
    }
    sums.into_iter().map(|sum| sum / count).collect()
}

/// Returns the dot product of two vectors of equal length, or 0 if either is empty.
pub fn dot(left: &[f32], right: &[f32]) -> f32 {
    let (left_chunks, left_tail) = left.as_chunks::<LANES>();
    let (right_chunks, right_tail) = right.as_chunks::<LANES>();
    let mut sums = [0.0f32; LANES];
    for (left, right) in left_chunks.iter().zip(right_chunks) {
        sums = std::array::from_fn(|lane| sums[lane] + left[lane] * right[lane]);
    }
    let tail_products = left_tail.iter().zip(right_tail).map(|(left, right)| left * right);
    sums.into_iter().chain(tail_products).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_without_a_direction_is_as_similar_as_the_average() {
        let ids = ["a", "b", "zero", "broken"].map(|id| ItemId::new(id).unwrap());
        let rows = [3.0, 0.5, 0.0, f32::NAN].map(|value| vec![value; 11]);
        let similarity = ItemSimilarity::new(ids.clone().into_iter().zip(rows), BTreeMap::new());
        assert_eq!(ids.each_ref().map(|id| similarity.has_vector(id)), [true, true, false, false]);
        assert!(ids.iter().all(|id| (dot(similarity.vector(id), similarity.vector(&ids[0])) - 1.0).abs() < 1e-5));
    }
}
