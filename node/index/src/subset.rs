//! Searches among some items only.
//!
//! The owner of an index numbers its items and states a subset as a bitmap over those numbers. Each segment has an order of
//! its own, so the bitmap is translated once for each segment and kept with the subset.

use crate::bitmap::Bitmap;
use crate::ids::SortedIds;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The owner's numbers for items. An item's number never changes, and all subsets given to an index use the same ones.
pub trait ItemNumbering: Debug + Send + Sync {
    /// `None` for an item that has no number yet.
    fn number(&self, id: &str) -> Option<u32>;
}

/// A segment, known by its numbers, and a subset's positions in it.
type SegmentBitmap = (Weak<RowsByNumber>, Arc<Bitmap>);

/// Beyond every bitmap, which ignores it.
const NO_ROW: u32 = u32::MAX;

/// A segment's positions by the owner's numbers.
#[derive(Debug, Default)]
pub(crate) struct RowsByNumber {
    /// [`NO_ROW`] for an item that is not in the segment.
    positions: Vec<u32>,
    /// Positions of items that had no number when this was made.
    unnumbered: Vec<u32>,
}

impl RowsByNumber {
    fn new(ids: &SortedIds, numbering: &dyn ItemNumbering) -> RowsByNumber {
        let RowsByNumber { mut positions, mut unnumbered } = RowsByNumber::default();
        for position in 0..ids.len() as u32 {
            match numbering.number(ids.get(position as usize)).map(|number| number as usize) {
                Some(number) => {
                    positions.resize(positions.len().max(number + 1), NO_ROW);
                    positions[number] = position;
                }
                None => unnumbered.push(position),
            }
        }
        RowsByNumber { positions, unnumbered }
    }
}

/// A set of items.
#[derive(Debug)]
pub struct ItemSubset {
    numbering: Arc<dyn ItemNumbering>,
    members: Bitmap,
    translations: Mutex<Vec<SegmentBitmap>>,
}

impl ItemSubset {
    /// The items whose numbers are set in `members`.
    pub fn new(numbering: Arc<dyn ItemNumbering>, members: Bitmap) -> ItemSubset {
        ItemSubset { numbering, members, translations: Mutex::default() }
    }

    /// The numbers of its items.
    pub fn members(&self) -> &Bitmap {
        &self.members
    }

    pub fn contains(&self, id: &str) -> bool {
        self.numbering.number(id).is_some_and(|number| self.members.contains(number))
    }

    /// The positions of its items in a segment.
    pub(crate) fn segment_rows(&self, ids: &SortedIds) -> Arc<Bitmap> {
        let numbers = ids.rows_by_number.get_or_init(|| Arc::new(RowsByNumber::new(ids, &*self.numbering)));
        let mut translations = self.translations.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, positions)) = translations.iter().find(|(of, _)| of.as_ptr() == Arc::as_ptr(numbers)) {
            return positions.clone();
        }
        let positions = Arc::new(self.translate(ids, numbers));
        translations.retain(|(of, _)| of.strong_count() > 0);
        translations.push((Arc::downgrade(numbers), positions.clone()));
        positions
    }

    /// Visits the members or the others, whichever are fewer: leaving out one user's own items costs next to nothing.
    fn translate(&self, ids: &SortedIds, RowsByNumber { positions, unnumbered }: &RowsByNumber) -> Bitmap {
        let mut members = Bitmap::all(positions.len());
        members.intersect_with(&self.members);
        let is_sparse = members.count() <= members.len() / 2;
        let fewer = if is_sparse { members } else { !members };
        let late = unnumbered.iter().copied().filter(|at| self.contains(ids.get(*at as usize)) == is_sparse);
        let found =
            Bitmap::from_positions(ids.len(), fewer.positions().map(|number| positions[number as usize]).chain(late));
        if is_sparse { found } else { !found }
    }
}
