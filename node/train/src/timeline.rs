//! Users' positives in chronological order, for algorithms that [need
//! it](crate::algorithm::TrainableAlgorithm::needs_event_order).
use crate::{Positive, user_side::ItemKey};
use docent_types::context::UserSideFeatures;
use std::{cmp::Reverse, sync::Arc};

/// One user's positives, oldest first. On equal timestamps the lower item id counts as newer, as it does in serving, so
/// the order of the log has no effect.
#[derive(Debug, Default)]
pub struct UserTimeline {
    /// The user's id.
    pub id: Arc<str>,
    /// The positives that are trained on. It is empty for a [cold-start
    /// user](crate::algorithm::TrainableAlgorithm::holds_out_cold_start_users).
    pub trained: Vec<Positive>,
    pub held_out: Vec<Positive>,
    pub side_features: Option<Arc<UserSideFeatures>>,
}

/// The timelines of a worker's users.
#[derive(Debug, Default)]
pub struct UserTimelines {
    /// One timeline per user row. Empty unless an algorithm of the job needs the event order.
    pub users: Vec<UserTimeline>,
    /// The keys that [`Positive::item`] indexes. Unlike the referenced items, they are not renumbered by item
    /// selection.
    pub items: Arc<Vec<ItemKey>>,
}

impl UserTimeline {
    pub(crate) fn new(
        id: Arc<str>,
        mut trained: Vec<Positive>,
        mut held_out: Vec<Positive>,
        side_features: Option<Arc<UserSideFeatures>>,
        items: &[ItemKey],
    ) -> Self {
        for positives in [&mut trained, &mut held_out] {
            positives.sort_unstable_by_key(|positive| (positive.last_ts_ms, Reverse(&items[positive.item as usize].1)));
        }
        Self { id, trained, held_out, side_features }
    }

    /// Returns true if the training positives have different timestamps. Data imported without timestamps does not.
    pub fn has_order(&self) -> bool {
        self.trained.first().zip(self.trained.last()).is_some_and(|(first, last)| first.last_ts_ms < last.last_ts_ms)
    }

    /// Returns true if the user has side features or distinct timestamps.
    pub(crate) fn has_side_information(&self) -> bool {
        let mut times = self.trained.iter().chain(&self.held_out).map(|positive| positive.last_ts_ms);
        self.side_features.is_some() || times.next().is_some_and(|first| times.any(|time| time != first))
    }
}

impl UserTimelines {
    /// Returns the id of a positive's item.
    pub fn item_id(&self, positive: &Positive) -> &str {
        &self.items[positive.item as usize].1
    }

    /// Returns a copy in which the held-out positives are merged back into the training positives.
    pub(crate) fn without_holdout(&self) -> Self {
        let users = self.users.iter().map(|user| {
            let all_positives = [&user.trained[..], &user.held_out[..]].concat();
            UserTimeline::new(user.id.clone(), all_positives, Vec::new(), user.side_features.clone(), &self.items)
        });
        Self { users: users.collect(), items: self.items.clone() }
    }
}
