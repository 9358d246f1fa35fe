//! Pure: users' positives in the order of time, for families that [ask for it](crate::family::Trainable::is_ordered).
use crate::{Positive, user_side::ItemKey};
use docent_types::context::UserSideFeatures;
use std::{cmp::Reverse, sync::Arc};

/// One user's positives, oldest first. Of equal times the lower id is the newer, as in serving: the order of the log must
/// not count.
#[derive(Debug, Default)]
pub struct UserTimeline {
    /// The user's id.
    pub id: Arc<str>,
    /// Empty for a [newcomer](crate::family::Trainable::has_newcomers).
    pub trained: Vec<Positive>,
    pub held_out: Vec<Positive>,
    pub side_features: Option<Arc<UserSideFeatures>>,
}

/// The timelines of a host's users.
#[derive(Debug, Default)]
pub struct UserTimelines {
    /// By row; empty unless a family of the job asks for the order.
    pub users: Vec<UserTimeline>,
    /// A positive's item is its place here. Unlike touched items, these keep their numbers when some are not admitted.
    pub items: Arc<Vec<ItemKey>>,
}

impl UserTimeline {
    pub(crate) fn new(
        id: Arc<str>,
        mut parts: [Vec<Positive>; 2],
        circumstances: Option<Arc<UserSideFeatures>>,
        items: &[ItemKey],
    ) -> Self {
        for part in &mut parts {
            part.sort_unstable_by_key(|positive| (positive.last_ts_ms, Reverse(&items[positive.item as usize].1)));
        }
        let [trained, held_out] = parts;
        Self { id, trained, held_out, side_features: circumstances }
    }

    /// Whether the trained positives differ in time. Those of a file without times do not.
    pub fn has_order(&self) -> bool {
        self.trained.first().zip(self.trained.last()).is_some_and(|(first, last)| first.last_ts_ms < last.last_ts_ms)
    }

    /// Whether it tells more than which items the user likes.
    pub(crate) fn has_side_information(&self) -> bool {
        let mut times = self.trained.iter().chain(&self.held_out).map(|positive| positive.last_ts_ms);
        self.side_features.is_some() || times.next().is_some_and(|first| times.any(|time| time != first))
    }
}

impl UserTimelines {
    /// The id of a positive's item.
    pub fn item_id(&self, positive: &Positive) -> &str {
        &self.items[positive.item as usize].1
    }

    /// The same with nothing held out.
    pub(crate) fn without_holdout(&self) -> Self {
        let whole = |UserTimeline { id, trained, held_out, side_features: circumstances }: &UserTimeline| {
            UserTimeline::new(
                id.clone(),
                [[&trained[..], held_out].concat(), Vec::new()],
                circumstances.clone(),
                &self.items,
            )
        };
        Self { users: self.users.iter().map(whole).collect(), items: self.items.clone() }
    }
}
