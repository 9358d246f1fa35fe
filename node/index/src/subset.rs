//! Restricts a search to a subset of the items.
//!
//! The owner of an index numbers its items and describes a subset as a bitmap over those numbers. Each segment has its
//! own row order, so the bitmap is translated once for each segment, and the translation is cached in the subset.

use crate::bitmap::Bitmap;
use crate::ids::{RowsByNumber, SortedIds};
use parking_lot::Mutex;
use std::fmt::Debug;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

/// The numbers that the index's caller assigns to items. An item's number must never change, and all subsets used with
/// one index must share the same numbering.
///
/// ```
/// use docent_index::{Bitmap, ItemNumbering, ItemSubset};
/// use std::sync::Arc;
///
/// #[derive(Debug)]
/// struct NumericIds;
///
/// impl ItemNumbering for NumericIds {
///     fn number(&self, id: &str) -> Option<u32> {
///         id.parse().ok()
///     }
/// }
///
/// let subset = ItemSubset::new(Arc::new(NumericIds), Bitmap::from_positions(10, [3]));
/// assert!(subset.contains("3") && !subset.contains("4"));
/// ```
pub trait ItemNumbering: Debug + Send + Sync {
    /// Returns the item's number, or `None` if it has none yet.
    fn number(&self, id: &str) -> Option<u32>;
}

/// A segment, identified by its [`RowsByNumber`], and a subset's rows in that segment.
type SegmentBitmap = (Weak<RowsByNumber>, Arc<Bitmap>);

/// A set of items.
#[derive(Debug)]
pub struct ItemSubset {
    id: u64,
    numbering: Arc<dyn ItemNumbering>,
    members: Bitmap,
    member_count: usize,
    translations: Mutex<Vec<SegmentBitmap>>,
    /// The results of [`ItemSubset::derive`], each with its key.
    derived: Mutex<Vec<(Weak<()>, Arc<ItemSubset>)>>,
}

impl ItemSubset {
    /// Creates the subset of the items whose numbers are set in `members`.
    pub fn new(numbering: Arc<dyn ItemNumbering>, members: Bitmap) -> ItemSubset {
        static NEXT_ID: AtomicU64 = AtomicU64::new(1);

        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let member_count = members.count();
        ItemSubset { id, numbering, members, member_count, translations: Mutex::default(), derived: Mutex::default() }
    }

    /// Returns a positive number that no other subset of this process has. A subset's members never change, so it can
    /// stand for them in the key of a cache.
    pub fn id(&self) -> u64 {
        self.id
    }

    /// Returns the numbers of the subset's items.
    pub fn members(&self) -> &Bitmap {
        &self.members
    }

    /// Returns the number of items in the subset, without a pass over its bitmap.
    pub fn member_count(&self) -> usize {
        self.member_count
    }

    /// Returns the number by which [`Self::members`] lists an item, or `None` if it has none yet.
    pub fn number(&self, id: &str) -> Option<u32> {
        self.numbering.number(id)
    }

    pub fn contains(&self, id: &str) -> bool {
        self.number(id).is_some_and(|number| self.members.contains(number))
    }

    /// Returns a copy of the subset that lacks the items with these numbers.
    #[must_use]
    pub fn without(&self, numbers: impl IntoIterator<Item = u32>) -> ItemSubset {
        let mut members = self.members.clone();
        for number in numbers {
            members.clear(number);
        }
        ItemSubset::new(self.numbering.clone(), members)
    }

    /// Returns a subset that `build` computes from this one, such as that of the groups to which its items belong. The
    /// result is cached for as long as the allocation of `key` lives, so the caller replaces its key to invalidate it.
    pub fn derive(&self, key: &Arc<()>, build: impl FnOnce() -> ItemSubset) -> Arc<ItemSubset> {
        let mut derived = self.derived.lock();
        if let Some((_, subset)) = derived.iter().find(|(other_key, _)| other_key.as_ptr() == Arc::as_ptr(key)) {
            return subset.clone();
        }
        let subset = Arc::new(build());
        derived.retain(|(other_key, _)| other_key.strong_count() > 0);
        derived.push((Arc::downgrade(key), subset.clone()));
        subset
    }

    /// Returns the rows of the subset's items in the segment with these ids.
    pub(crate) fn segment_rows(&self, ids: &SortedIds) -> Arc<Bitmap> {
        let rows_by_number =
            ids.rows_by_number.get_or_init(|| Arc::new(RowsByNumber::new(ids, |id| self.numbering.number(id))));
        let mut translations = self.translations.lock();
        if let Some((_, rows)) =
            translations.iter().find(|(segment, _)| segment.as_ptr() == Arc::as_ptr(rows_by_number))
        {
            return rows.clone();
        }
        let rows = Arc::new(self.translate(ids, rows_by_number));
        translations.retain(|(segment, _)| segment.strong_count() > 0);
        translations.push((Arc::downgrade(rows_by_number), rows.clone()));
        rows
    }

    /// Translates the subset into a segment's rows. It visits the members or the non-members, whichever are fewer, so a
    /// subset that lacks only a few items is cheap.
    fn translate(&self, ids: &SortedIds, rows_by_number: &RowsByNumber) -> Bitmap {
        let RowsByNumber { row_indexes, unnumbered } = rows_by_number;
        let mut members = Bitmap::all(row_indexes.len());
        members.intersect_with(&self.members);
        let is_sparse = members.count() <= members.len() / 2;
        let minority = if is_sparse { members } else { !members };

        let numbered_rows = minority.positions().map(|number| row_indexes[number as usize]);
        // These items may have received a number since the map was built, so they are looked up by id.
        let unnumbered_rows =
            unnumbered.iter().copied().filter(|row_index| self.contains(ids.get(*row_index as usize)) == is_sparse);
        let minority_rows = Bitmap::from_positions(ids.len(), numbered_rows.chain(unnumbered_rows));
        if is_sparse { minority_rows } else { !minority_rows }
    }
}
