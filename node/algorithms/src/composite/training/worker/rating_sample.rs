//! Samples users' good and bad ratings, without the users' ids, and fits the rating model on the chief worker.

use super::CompositeWorker;
use crate::composite::training::message::CompositeBlob;
use crate::ranker::learned::MIN_REPLAYED_USERS;
use docent_model::ratings::{ItemRating, RatingModel};
use docent_placement::hash::fingerprint;
use docent_train::user_side::UserSide;
use docent_train::{TrainError, wire};
use serde::{Deserialize, Serialize};

/// A virtual worker samples about this many ratings of established users, and as many of newcomers.
const MAX_RATINGS_PER_VIRTUAL_WORKER: usize = 16_384;
const MAX_RATINGS_PER_USER: usize = 1_024;
/// With this many established raters, newcomers are left out, so that a burst of new accounts cannot sink an item.
const MIN_ESTABLISHED_USERS: usize = 100;

/// The training ratings of some users.
#[derive(Default, Serialize, Deserialize)]
struct RaterGroup {
    users: Vec<Vec<ItemRating>>,
    rating_count: usize,
}

/// Users of one virtual worker who have both likes and bad ratings.
#[derive(Default, Serialize, Deserialize)]
struct RatingSample {
    established: RaterGroup,
    newcomers: RaterGroup,
}

impl RatingSample {
    fn new(side: &UserSide, virtual_worker: u16) -> RatingSample {
        let ranges = side.virtual_workers.iter().filter(|(number, _)| *number == virtual_worker);
        let mut rows: Vec<usize> = ranges.flat_map(|(_, rows)| rows.clone()).collect();
        rows.retain(|row| side.timelines.users.has_bad_ratings(*row));
        rows.sort_by_key(|row| side.user_hashes[*row]);

        let mut sample = RatingSample::default();
        for row in rows {
            let user = side.timelines.users.decode(row);
            let is_newcomer = user.side_features.as_ref().is_some_and(|features| features.is_new_rater);
            let group = if is_newcomer { &mut sample.newcomers } else { &mut sample.established };
            let mut ratings = Vec::new();
            for bad in user.bad_ratings().iter().filter(|bad| !user.is_held_out(bad)) {
                ratings.push(ItemRating { fingerprint: bad.item_fingerprint, is_like: false });
            }
            if ratings.is_empty() || user.trained.is_empty() || group.rating_count >= MAX_RATINGS_PER_VIRTUAL_WORKER {
                continue;
            }
            for like in &user.trained {
                ratings.push(ItemRating { fingerprint: fingerprint(side.timelines.item_id(like)), is_like: true });
            }
            ratings.sort_by_key(|rating| rating.fingerprint ^ side.user_hashes[row]);
            ratings.truncate(MAX_RATINGS_PER_USER);
            group.rating_count += ratings.len();
            group.users.push(ratings);
        }
        sample
    }
}

impl CompositeWorker {
    /// Builds [`CompositeBlob::RatingSample`].
    pub(super) async fn sample_ratings(&self, virtual_worker: u16) -> Result<Vec<u8>, TrainError> {
        let users = self.session.users()?;
        self.session.compute(move || wire::encode(&RatingSample::new(&users.side, virtual_worker))).await
    }

    /// Returns `None` if too few users have bad ratings.
    pub(super) async fn fit_rating_model(&self) -> Result<Option<RatingModel>, TrainError> {
        let request = &self.session.request;
        let samples: Vec<RatingSample> = self.gather(&request.assignment.users, CompositeBlob::RatingSample).await?;
        let established_count: usize = samples.iter().map(|sample| sample.established.users.len()).sum();
        let mut users: Vec<Vec<ItemRating>> = Vec::new();
        for sample in samples {
            users.extend(sample.established.users);
            if established_count < MIN_ESTABLISHED_USERS {
                users.extend(sample.newcomers.users);
            }
        }
        self.session.compute(move || (users.len() >= MIN_REPLAYED_USERS).then(|| RatingModel::fit(&users))).await
    }
}
