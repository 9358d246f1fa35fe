//! Replays the requests that ask whether a user's held-out likes outrank their held-out dislikes.

use super::{GroundTruth, Replayer, SelectedUser};
use crate::channels::CompositeQuery;
use crate::composite::training::owners::{KnownItems, RemoteOwners, ScoredCandidates};
use crate::ranker::{ReplayedRequest, ReplayedUser};
use docent_feedback::Interaction;
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::UserFeedback;
use docent_train::{DislikedItem, TrainError};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The number of a user's held-out likes, and of their dislikes, that are compared.
const MAX_COMPARED_ITEMS: usize = 32;

/// A query whose candidates are the items that its user went on to like or dislike.
pub(super) struct RatedPoint {
    /// The user's index in the batch.
    user: usize,
    query: Arc<CompositeQuery>,
    /// The ascending numbers of the items.
    numbers: Vec<u32>,
    likes: GroundTruth,
    /// True if the newest like came from one of Docent's lists.
    is_recommended: bool,
}

impl Replayer {
    /// Returns the dislikes that a query at the start of the holdout may know, and those that it should predict.
    fn split_dislikes<'a>(&self, selected: &'a SelectedUser) -> (Vec<&'a DislikedItem>, Vec<&'a DislikedItem>) {
        let timeline = self.user(selected.row).timeline;
        let bad_ratings = timeline.bad_ratings().iter().filter(|bad| timeline.is_held_out(bad));
        let fingerprints: BTreeSet<u64> = bad_ratings.map(|bad| bad.item_fingerprint).collect();
        let mut earlier = Vec::new();
        let mut held_out = Vec::new();
        for dislike in &selected.dislikes {
            if fingerprints.contains(&fingerprint(dislike.item_id.as_str())) {
                held_out.push(dislike);
            } else if timeline.cut_ms.is_none_or(|cut_ms| dislike.last_ms < cut_ms) {
                earlier.push(dislike);
            }
        }
        (earlier, held_out)
    }

    /// Builds a user's query from all likes and dislikes that are not held out.
    pub(super) fn query_before_holdout(
        &self,
        known: &KnownItems,
        selected: &SelectedUser,
    ) -> Result<CompositeQuery, TrainError> {
        let user = self.user(selected.row);
        let liked = user.interactions(selected.events.trained(), &self.event_types)?;
        let (earlier, _) = self.split_dislikes(selected);
        let disliked = earlier
            .iter()
            .map(|dislike| Interaction::new(dislike.item_id.clone(), dislike.confidence, dislike.last_ms));
        let feedback = UserFeedback::from_newest(liked, disliked.collect(), usize::MAX);
        self.build_query(user, known, feedback, selected.events.holdout_start_ms())
    }

    /// Plans a point for each user who has both likes and dislikes in the holdout.
    pub(super) fn plan_ratings(
        &self,
        known: &KnownItems,
        users: &[SelectedUser],
    ) -> Result<Vec<RatedPoint>, TrainError> {
        let mut points = Vec::new();
        if self.model.ratings.is_none() {
            return Ok(points);
        }
        for (index, selected) in users.iter().enumerate() {
            let user = self.user(selected.row);
            let likes = GroundTruth::whole_holdout(user, known);
            let (_, dislikes) = self.split_dislikes(selected);
            let disliked = dislikes.iter().filter_map(|dislike| known.get(dislike.item_id.as_str())?.number);
            let mut numbers: BTreeSet<u32> = disliked.take(MAX_COMPARED_ITEMS).collect();
            if numbers.is_empty() || likes.known.is_empty() {
                continue;
            }
            numbers.extend(likes.known.iter().take(MAX_COMPARED_ITEMS).map(|hit| hit.candidate));
            points.push(RatedPoint {
                user: index,
                query: Arc::new(self.query_before_holdout(known, selected)?),
                numbers: numbers.into_iter().collect(),
                likes,
                is_recommended: user.timeline.held_out.last().is_some_and(|like| like.details.is_recommended),
            });
        }
        Ok(points)
    }

    /// Fills in [`ReplayedUser::rated`].
    pub(super) async fn replay_ratings(
        &self,
        owners: RemoteOwners<'_>,
        points: Vec<RatedPoint>,
        replayed: &mut [ReplayedUser],
    ) -> Result<(), TrainError> {
        let to_score: Vec<_> = points.iter().map(|point| (point.query.clone(), point.numbers.clone())).collect();
        let scored = owners.compute_features(to_score).await?;
        for (point, candidates) in points.iter().zip(&scored) {
            let request = self.request_among(&point.query, &point.likes, candidates);
            replayed[point.user].rated = Some(ReplayedRequest { is_report_only: point.is_recommended, ..request });
        }
        Ok(())
    }

    /// Returns the request to order some given candidates.
    pub(super) fn request_among(
        &self,
        query: &CompositeQuery,
        likes: &GroundTruth,
        candidates: &ScoredCandidates,
    ) -> ReplayedRequest {
        ReplayedRequest {
            example: likes.to_example(query, candidates),
            query: self.model.query_evidence(query),
            evidence: candidates.evidence.clone(),
            ..ReplayedRequest::default()
        }
    }
}
