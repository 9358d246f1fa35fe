//! Searches among some items only.
//!
//! The owner of an index numbers its items and states a subset as a bitmap over those numbers. Each segment has an order of
//! its own, so the bitmap is translated once for each segment and kept with the subset.

use crate::bitmap::Bitmap;
use crate::ids::Ids;
use std::fmt::Debug;
use std::sync::{Arc, Mutex, PoisonError, Weak};

/// The owner's numbers for items. An item's number never changes, and all subsets given to an index use the same ones.
pub trait Numbering: Debug + Send + Sync {
    /// `None` for an item that has no number yet.
    fn number(&self, id: &str) -> Option<u32>;
}

/// A segment, known by its numbers, and a subset's positions in it.
type Translation = (Weak<Vec<u32>>, Arc<Bitmap>);

/// Stands for an item that had no number when its segment was first searched.
const UNNUMBERED: u32 = u32::MAX;

/// A set of items.
#[derive(Debug)]
pub struct Subset {
    numbering: Arc<dyn Numbering>,
    members: Bitmap,
    translations: Mutex<Vec<Translation>>,
}

impl Subset {
    /// The items whose numbers are set in `members`.
    pub fn new(numbering: Arc<dyn Numbering>, members: Bitmap) -> Subset {
        Subset { numbering, members, translations: Mutex::default() }
    }

    /// The numbers of its items.
    pub fn members(&self) -> &Bitmap {
        &self.members
    }

    pub fn contains(&self, id: &str) -> bool {
        self.numbering.number(id).is_some_and(|number| self.members.contains(number))
    }

    /// The positions of its items in a segment.
    pub(crate) fn positions(&self, ids: &Ids) -> Arc<Bitmap> {
        let number = |position| self.numbering.number(ids.get(position)).unwrap_or(UNNUMBERED);
        let numbers = ids.numbers.get_or_init(|| Arc::new((0..ids.len()).map(number).collect()));
        let mut translations = self.translations.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, positions)) = translations.iter().find(|(of, _)| of.as_ptr() == Arc::as_ptr(numbers)) {
            return positions.clone();
        }
        let positions = Arc::new(Bitmap::from_fn(numbers.len(), |position| match numbers[position] {
            UNNUMBERED => self.contains(ids.get(position)),
            number => self.members.contains(number),
        }));
        translations.retain(|(of, _)| of.strong_count() > 0);
        translations.push((Arc::downgrade(numbers), positions.clone()));
        positions
    }
}
