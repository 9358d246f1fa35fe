//! Pure: users' positives in the order of time, for families that [ask for it](crate::family::Trainable::is_ordered).
use crate::{Positive, load::ItemKey};
use docent_types::context::Circumstances;
use std::{cmp::Reverse, sync::Arc};

/// One user's positives, oldest first. Of equal times the lower id is the newer, as in serving: the order of the log must
/// not count.
#[derive(Debug, Default)]
pub struct Timeline {
    /// The user's id.
    pub id: Arc<str>,
    /// Empty for a [newcomer](crate::family::Trainable::has_newcomers).
    pub trained: Vec<Positive>,
    pub held_out: Vec<Positive>,
    pub circumstances: Option<Arc<Circumstances>>,
}

/// The timelines of a host's users.
#[derive(Debug, Default)]
pub struct Timelines {
    /// By row; empty unless a family of the job asks for the order.
    pub users: Vec<Timeline>,
    /// A positive's item is its place here. Unlike touched items, these keep their numbers when some are not admitted.
    pub items: Arc<Vec<ItemKey>>,
}

impl Timeline {
    pub(crate) fn new(
        id: Arc<str>,
        mut parts: [Vec<Positive>; 2],
        circumstances: Option<Arc<Circumstances>>,
        items: &[ItemKey],
    ) -> Self {
        for part in &mut parts {
            part.sort_unstable_by_key(|positive| (positive.last_ts_ms, Reverse(&items[positive.item as usize].1)));
        }
        let [trained, held_out] = parts;
        Self { id, trained, held_out, circumstances }
    }

    /// Whether the trained positives differ in time. Those of a file without times do not.
    pub fn has_order(&self) -> bool {
        self.trained.first().zip(self.trained.last()).is_some_and(|(first, last)| first.last_ts_ms < last.last_ts_ms)
    }

    /// Whether it tells more than which items the user likes.
    pub(crate) fn is_beyond_ids(&self) -> bool {
        let mut times = self.trained.iter().chain(&self.held_out).map(|positive| positive.last_ts_ms);
        self.circumstances.is_some() || times.next().is_some_and(|first| times.any(|time| time != first))
    }
}

impl Timelines {
    /// The id of a positive's item.
    pub fn id(&self, positive: &Positive) -> &str {
        &self.items[positive.item as usize].1
    }

    /// The same with nothing held out.
    pub(crate) fn whole(&self) -> Self {
        let whole = |Timeline { id, trained, held_out, circumstances }: &Timeline| {
            Timeline::new(
                id.clone(),
                [[&trained[..], held_out].concat(), Vec::new()],
                circumstances.clone(),
                &self.items,
            )
        };
        Self { users: self.users.iter().map(whole).collect(), items: self.items.clone() }
    }
}
