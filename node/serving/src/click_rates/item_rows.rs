//! What the click model reads about each item, in one small row.
//!
//! A search rates hundreds of items. Finding each by its id and summing its counts took a third of a query's time.

use super::item_rate::ItemRate;
use super::user_exposure::{CategoryHash, MAX_ITEM_CATEGORIES};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU32, Ordering};

/// The rows of a shard's items by fingerprint.
pub(crate) type ItemRows = HashMap<u64, ItemRow, foldhash::fast::RandomState>;

#[derive(Debug, Default)]
pub(crate) struct ItemRow {
    /// `ln(1 + likes)`.
    pub(crate) log_likes: f32,
    categories: [CategoryHash; MAX_ITEM_CATEGORIES],
    category_count: u8,
    was_shown: bool,
    /// The revision of the expected rates under which the next two were computed, or 0.
    revision: AtomicU32,
    clicks_bits: AtomicU32,
    expected_bits: AtomicU32,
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

    /// Returns the item's rate, and calls `compute` only once for each positive `revision`. Concurrent callers must pass
    /// the same revision, so that they store the same values.
    pub(crate) fn rate(&self, revision: u32, compute: impl FnOnce() -> ItemRate) -> ItemRate {
        if self.was_shown && self.revision.load(Ordering::Acquire) != revision {
            let rate = compute();
            self.clicks_bits.store(rate.clicks.to_bits(), Ordering::Relaxed);
            self.expected_bits.store(rate.expected.to_bits(), Ordering::Relaxed);
            self.revision.store(revision, Ordering::Release);
        }
        ItemRate {
            clicks: f32::from_bits(self.clicks_bits.load(Ordering::Relaxed)),
            expected: f32::from_bits(self.expected_bits.load(Ordering::Relaxed)),
        }
    }
}
