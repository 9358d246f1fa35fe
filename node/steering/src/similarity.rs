//! The similarity of items: the cosine of their rows in a model, or else of their sets of categories.

use docent_types::ItemId;
use docent_types::item::Item;
use std::collections::BTreeMap;

/// Dimensions for categories. Further categories share them.
const MAX_CATEGORY_DIMENSIONS: usize = 256;
/// Independent sums of a dot product, so that it compiles to vector instructions.
const LANES: usize = 8;

/// Unit vectors and event counts of the items of one query.
#[derive(Debug, Default)]
pub struct ItemSimilarity {
    vectors: BTreeMap<ItemId, Vec<f32>>,
    /// Stands in for a missing vector. Zeros would make an unknown item the most diverse of all.
    mean_vector: Vec<f32>,
    event_counts: BTreeMap<ItemId, u64>,
}

impl ItemSimilarity {
    /// Rows that are zero or not finite count as missing.
    pub fn new(rows: impl IntoIterator<Item = (ItemId, Vec<f32>)>, events: BTreeMap<ItemId, u64>) -> ItemSimilarity {
        let unit = |(id, mut row): (ItemId, Vec<f32>)| {
            let scale = dot(&row, &row).sqrt().recip();
            row.iter_mut().for_each(|value| *value *= scale);
            scale.is_normal().then_some((id, row))
        };
        let vectors: BTreeMap<_, _> = rows.into_iter().filter_map(unit).collect();
        ItemSimilarity { mean_vector: mean_vector(vectors.values()), vectors, event_counts: events }
    }

    /// Replaces the vectors with those of these items' categories.
    #[must_use]
    pub fn with_category_vectors<'a>(self, items: impl Iterator<Item = &'a Item> + Clone) -> ItemSimilarity {
        let mut axes = BTreeMap::new();
        for category in items.clone().flat_map(|item| &item.categories) {
            let next = axes.len() % MAX_CATEGORY_DIMENSIONS;
            axes.entry(category).or_insert(next);
        }
        let row = |item: &Item| {
            let mut row = vec![0.0; axes.len().min(MAX_CATEGORY_DIMENSIONS)];
            item.categories.iter().for_each(|category| row[axes[category]] = 1.0);
            (item.item_id.clone(), row)
        };
        ItemSimilarity::new(items.map(row), self.event_counts)
    }

    /// Whether the item has a vector of its own.
    pub fn has_vector(&self, id: &ItemId) -> bool {
        self.vectors.contains_key(id)
    }

    pub(crate) fn vector(&self, id: &ItemId) -> &[f32] {
        self.vectors.get(id).unwrap_or(&self.mean_vector)
    }

    /// The vector whose dot product with an item's is the item's mean cosine to `ids`.
    pub(crate) fn centroid(&self, ids: &[ItemId]) -> Vec<f32> {
        mean_vector(ids.iter().filter_map(|id| self.vectors.get(id)))
    }

    /// The logarithm of each item's events; the mean of the others for an item whose count is unknown.
    pub(crate) fn log_popularity<'a>(&self, ids: impl Iterator<Item = &'a ItemId>) -> Vec<f32> {
        let known: Vec<_> = ids.map(|id| self.event_counts.get(id).map(|events| (*events as f32).ln_1p())).collect();
        let usual = known.iter().flatten().sum::<f32>() / known.iter().flatten().count().max(1) as f32;
        known.into_iter().map(|fame| fame.unwrap_or(usual)).collect()
    }
}

fn mean_vector<'a>(vectors: impl Iterator<Item = &'a Vec<f32>>) -> Vec<f32> {
    let (mut sums, mut count) = (Vec::<f32>::new(), 0.0);
    for vector in vectors {
        sums.resize(vector.len(), 0.0);
        sums.iter_mut().zip(vector).for_each(|(sum, value)| *sum += value);
        count += 1.0;
    }
    sums.into_iter().map(|sum| sum / count).collect()
}

/// The dot product; 0 if either side is empty.
pub(crate) fn dot(left: &[f32], right: &[f32]) -> f32 {
    let ((left, left_rest), (right, right_rest)) = (left.as_chunks::<LANES>(), right.as_chunks::<LANES>());
    let mut sums = [0.0f32; LANES];
    for (left, right) in left.iter().zip(right) {
        sums = std::array::from_fn(|lane| sums[lane] + left[lane] * right[lane]);
    }
    sums.into_iter().chain(left_rest.iter().zip(right_rest).map(|(left, right)| left * right)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_without_a_direction_is_as_similar_as_the_average() {
        let ids = ["a", "b", "zero", "broken"].map(|id| ItemId::new(id).unwrap());
        let rows = [3.0, 0.5, 0.0, f32::NAN].map(|value| vec![value; 11]);
        let space = ItemSimilarity::new(ids.clone().into_iter().zip(rows), BTreeMap::new());
        assert_eq!(ids.each_ref().map(|id| space.has_vector(id)), [true, true, false, false]);
        assert!(ids.iter().all(|id| (dot(space.vector(id), space.vector(&ids[0])) - 1.0).abs() < 1e-5));
    }
}
