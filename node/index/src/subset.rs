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
type Translation = (Weak<Numbered>, Arc<Bitmap>);

/// Beyond every bitmap, which ignores it.
const NOWHERE: u32 = u32::MAX;

/// A segment's positions by the owner's numbers.
#[derive(Debug, Default)]
pub(crate) struct Numbered {
    /// [`NOWHERE`] for an item that is not in the segment.
    positions: Vec<u32>,
    /// Positions of items that had no number when this was made.
    unnumbered: Vec<u32>,
}

impl Numbered {
    fn new(ids: &Ids, numbering: &dyn Numbering) -> Numbered {
        let Numbered { mut positions, mut unnumbered } = Numbered::default();
        for position in 0..ids.len() as u32 {
            match numbering.number(ids.get(position as usize)).map(|number| number as usize) {
                Some(number) => {
                    positions.resize(positions.len().max(number + 1), NOWHERE);
                    positions[number] = position;
                }
                None => unnumbered.push(position),
            }
        }
        Numbered { positions, unnumbered }
    }
}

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
        let numbers = ids.numbers.get_or_init(|| Arc::new(Numbered::new(ids, &*self.numbering)));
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
    fn translate(&self, ids: &Ids, Numbered { positions, unnumbered }: &Numbered) -> Bitmap {
        let mut members = Bitmap::all(positions.len());
        members.and(&self.members);
        let is_sparse = members.count() <= members.len() / 2;
        let fewer = if is_sparse { members } else { !members };
        let late = unnumbered.iter().copied().filter(|at| self.contains(ids.get(*at as usize)) == is_sparse);
        let found =
            Bitmap::from_positions(ids.len(), fewer.positions().map(|number| positions[number as usize]).chain(late));
        if is_sparse { found } else { !found }
    }
}
