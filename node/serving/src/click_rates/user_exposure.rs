//! The user's side of the click model. The leader of the user's shard builds it, and every item shard reads it.

use super::item_rate::ItemOutcomes;
use crate::algorithm::RowsByItem;
use docent_feedback::exposure::ShownItem;
use docent_placement::hash::fingerprint;
use docent_types::click_model::{ClickFeature, ClickVector};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of an item's first categories that count.
pub(crate) const MAX_ITEM_CATEGORIES: usize = 3;
/// A user's rate in a category starts from this many clicks at the average rate.
const PRIOR_CLICKS: f32 = 1.0;
/// The number of a user's best categories from which items are proposed.
const MAX_FAVORITE_CATEGORIES: usize = 3;

/// A hash of a category's name. It has 24 bits, so that an `f32` holds it exactly.
pub(crate) type CategoryHash = u32;

pub(crate) fn category_hash(name: &str) -> CategoryHash {
    (fingerprint(name) >> 40) as CategoryHash
}

/// Packs what [`UserExposure::new`] needs to know about an item.
pub(crate) fn item_payload(clicks_per_look: f32, categories: impl Iterator<Item = CategoryHash>) -> Vec<f32> {
    std::iter::once(clicks_per_look).chain(categories.map(|hash| hash as f32)).collect()
}

/// What a user did with the items that they were shown.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct UserExposure {
    /// The logarithm of the user's clicks over expected clicks, sorted by category.
    category_rates: Vec<(CategoryHash, f32)>,
    /// The categories with the highest rates among those in which the user has clicked.
    pub(crate) favorite_categories: Vec<CategoryHash>,
    /// Sorted by fingerprint.
    items: Vec<ItemReaction>,
}

#[derive(Debug, Serialize, Deserialize)]
struct ItemReaction {
    fingerprint: u64,
    /// The value of [`ClickFeature::Ignored`].
    ignored: f32,
    is_clicked: bool,
}

impl UserExposure {
    /// Sums up the `shown` items. `payloads` comes from [`ItemTable::click_payloads`](crate::item_table::ItemTable), and
    /// an item that it lacks counts for no category.
    pub fn new(shown: &[ShownItem], payloads: &RowsByItem) -> UserExposure {
        let mut exposure = UserExposure::default();
        let mut by_category: BTreeMap<CategoryHash, ItemOutcomes> = BTreeMap::new();
        for item in shown {
            exposure.items.push(ItemReaction {
                fingerprint: fingerprint(item.item_id.as_str()),
                ignored: item.ignored_looks.ln_1p(),
                is_clicked: item.is_clicked,
            });
            let Some([clicks_per_look, categories @ ..]) = payloads.get(&item.item_id).map(Vec::as_slice) else {
                continue;
            };
            let rate = ItemOutcomes::of_clicks(f32::from(item.is_clicked), item.looks * clicks_per_look);
            for category in categories {
                by_category.entry(*category as CategoryHash).or_default().add_scaled(rate, 1.0);
            }
        }
        exposure.items.sort_unstable_by_key(|item| item.fingerprint);

        let mut clicked = Vec::new();
        for (category, rate) in by_category {
            let log_rate = ((rate.clicks + PRIOR_CLICKS) / (rate.expected + PRIOR_CLICKS)).ln();
            exposure.category_rates.push((category, log_rate));
            if rate.clicks > 0.0 {
                clicked.push((category, log_rate));
            }
        }
        clicked.sort_by(|a, b| b.1.total_cmp(&a.1));
        exposure.favorite_categories = clicked.iter().take(MAX_FAVORITE_CATEGORIES).map(|(hash, _)| *hash).collect();
        exposure
    }

    /// Sets the features that depend on the user, for an item with at least one category.
    pub(crate) fn set_features(
        &self,
        fingerprint: u64,
        categories: impl Iterator<Item = CategoryHash>,
        features: &mut ClickVector,
    ) {
        let mut sum = 0.0;
        let mut count = 0.0;
        for category in categories {
            let found = self.category_rates.binary_search_by_key(&category, |(hash, _)| *hash);
            sum += found.map_or(0.0, |index| self.category_rates[index].1);
            count += 1.0;
        }
        features[ClickFeature::CategoryRate] = sum / count;
        if let Ok(index) = self.items.binary_search_by_key(&fingerprint, |item| item.fingerprint) {
            features[ClickFeature::Ignored] = self.items[index].ignored;
            features[ClickFeature::Clicked] = self.items[index].is_clicked.into();
        }
    }
}
