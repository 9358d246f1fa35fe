//! What the click model reads about each item, in one small row.
//!
//! A search rates hundreds of items. Finding each by its id and summing its counts took a third of a query's time.

use super::item_rate::ItemOutcomes;
use super::user_exposure::{CategoryHash, MAX_ITEM_CATEGORIES};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};

/// The rows of a shard's items by fingerprint.
pub(crate) type ItemRows = HashMap<u64, ItemRow, foldhash::fast::RandomState>;

#[derive(Debug, Default)]
pub(crate) struct ItemRow {
    /// `ln(1 + likes)`.
    pub(crate) log_likes: f32,
    /// True if the item has enough organic likes for a model to know it.
    pub(crate) is_known_to_model: bool,
    categories: [CategoryHash; MAX_ITEM_CATEGORIES],
    category_count: u8,
    was_shown: bool,
    /// The revision of the expected rates under which the outcomes were computed, or 0.
    revision: AtomicU32,
    /// The fields of the [`ItemOutcomes`].
    outcome_bits: [AtomicU32; 5],
}

impl ItemRow {
    pub(crate) fn new(likes: f32, categories: impl Iterator<Item = CategoryHash>, was_shown: bool) -> ItemRow {
        let mut row = ItemRow { log_likes: likes.max(0.0).ln_1p(), was_shown, ..ItemRow::default() };
        for (slot, category) in row.categories.iter_mut().zip(categories) {
            *slot = category;
            row.category_count += 1;
        }
        row
    }

    pub(crate) fn categories(&self) -> impl Iterator<Item = CategoryHash> {
        self.categories[..self.category_count.into()].iter().copied()
    }

    /// Returns the item's outcomes, and calls `compute` only once for each positive `revision`. Concurrent callers must
    /// pass the same revision, so that they store the same values.
    pub(crate) fn outcomes(&self, revision: u32, compute: impl FnOnce() -> ItemOutcomes) -> ItemOutcomes {
        if self.was_shown && self.revision.load(Ordering::Acquire) != revision {
            let ItemOutcomes { clicks, expected, conversions, expected_conversions, log_values } = compute();
            for (bits, value) in
                self.outcome_bits.iter().zip([clicks, expected, conversions, expected_conversions, log_values])
            {
                bits.store(value.to_bits(), Ordering::Relaxed);
            }
            self.revision.store(revision, Ordering::Release);
        }
        let [clicks, expected, conversions, expected_conversions, log_values] =
            self.outcome_bits.each_ref().map(|bits| f32::from_bits(bits.load(Ordering::Relaxed)));
        ItemOutcomes { clicks, expected, conversions, expected_conversions, log_values }
    }
}
