//! Generates the ranker's training examples by replaying users' timelines against the item owners.
//!
//! A *replay point* lies just before a held-out like. Its query is built from the earlier likes, and its ground truth
//! is the likes from that point on. A stored recommendation is a replay point too, with its clicks as the ground truth.
//! The channels were not trained on either ground truth.
//!
//! A blend is fitted on one example per user, whose ground truth is the whole holdout.

use super::owner_index::{ChannelLists, ReplayQuery};
use super::owners::{KnownItems, RemoteOwners, ScoredCandidates};
use super::timeline::{TimelineView, into_batches};
use crate::channels::CandidateList;
use crate::composite::{CompositePreset, CompositeQuery, ModelParameters};
use crate::ranker::learned::standalone_ndcg;
use crate::ranker::{LoggedExample, ReplayedUser};
use docent_model::blend::search::cross_fit_fold;
use docent_model::parallel;
use docent_model::ranker::RankingExample;
use docent_train::timeline::UserTimeline;
use docent_train::worker::{EvaluationInput, TrainingSession};
use docent_train::{Positive, TrainError, UserInput};
use docent_types::recommendation_store::ClickedRecommendation;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

/// The approximate number of replay points per virtual worker. The total is about 6,144 for any size of dataset.
pub(super) const REPLAY_POINTS_PER_VIRTUAL_WORKER: usize = 96;
/// The maximum number of replay points per user. More would be nearly identical.
const MAX_REPLAY_POINTS_PER_USER: usize = 6;
/// The history lengths at which a cold-start user is replayed.
const COLD_START_REPLAY_POINTS: [usize; 5] = [1, 2, 3, 5, 10];
/// The maximum number of users per virtual worker whose stored recommendations are read, 131,072 in total.
const MAX_LOGGED_USERS: usize = 2_048;
/// The number of users per batch for whom the vector channel's recall is measured, 128 to 256 in total.
const VECTOR_RECALL_USERS_PER_BATCH: usize = 2;

/// Replays the users of one worker.
pub(super) struct Replayer {
    pub(super) preset: CompositePreset,
    pub(super) model: Arc<ModelParameters>,
    pub(super) evaluation: EvaluationInput,
    pub(super) input: Arc<dyn UserInput>,
    /// The number of likes after a replay point that count as its ground truth. `None` replays each user once, against
    /// the whole holdout.
    pub(super) horizon: Option<u16>,
}

/// A user who is going to be replayed.
struct SelectedUser {
    row: usize,
    /// The number of replay points in the holdout. It is 0 if only stored recommendations are used.
    replay_points: usize,
    clicked: Vec<ClickedRecommendation>,
}

/// The likes that an example should predict.
#[derive(Default)]
struct GroundTruth {
    /// The item number and the list position (from 1) of each like whose item the model has.
    known: Vec<(u32, f32)>,
    /// The number of all likes.
    count: u32,
}

impl GroundTruth {
    fn new(user: TimelineView<'_>, known: &KnownItems, likes: &[Positive]) -> GroundTruth {
        let numbered =
            likes.iter().filter_map(|like| Some((known.get(user.item_id(like))?.number, user.position(like))));
        GroundTruth { known: numbered.collect(), count: likes.len() as u32 }
    }

    fn to_example(&self, query: &CompositeQuery, candidates: &ScoredCandidates) -> RankingExample {
        let mut hits = Vec::new();
        for (number, position) in &self.known {
            if let Ok(index) = candidates.numbers.binary_search(number) {
                hits.push((index as u32, *position));
            }
        }
        let candidates = candidates.features.clone();
        RankingExample { history_len: query.history_len, candidates, hits, relevant_count: self.count }
    }
}

/// A query whose candidates and features are still to be fetched.
struct ReplayPoint {
    /// The user's index in the batch.
    user: usize,
    query: ReplayQuery,
    ground_truth: GroundTruth,
    /// The user's whole holdout, at the point just after the training likes.
    whole_holdout: Option<GroundTruth>,
    /// For a stored recommendation, the position at which each item was shown, by item number. These are its
    /// candidates.
    shown: Option<BTreeMap<u32, u32>>,
}

impl Replayer {
    /// Replays a virtual worker's evaluated users, cold-start users and stored recommendations.
    pub(super) async fn replay_virtual_worker(
        self: &Arc<Self>,
        session: &TrainingSession,
        virtual_worker: u16,
        rows: Range<usize>,
    ) -> Result<Vec<ReplayedUser>, TrainError> {
        let replayer = self.clone();
        let users = session.compute(move || replayer.select_users(virtual_worker, rows)).await??;
        let mut replayed = Vec::with_capacity(users.len());
        for batch in into_batches(&self.evaluation.users.side, users, |user| user.row) {
            replayed.extend(self.replay_batch(session, batch).await?);
        }
        Ok(replayed)
    }

    fn user(&self, row: usize) -> TimelineView<'_> {
        TimelineView::new(&self.evaluation.users.side, row)
    }

    fn select_users(&self, virtual_worker: u16, rows: Range<usize>) -> Result<Vec<SelectedUser>, TrainError> {
        let mut evaluated = self.evaluation.evaluated_users(rows.clone())?;
        let mut replay_points = 1;
        let mut clicked_by_row = BTreeMap::new();
        if self.horizon.is_some() {
            replay_points =
                (REPLAY_POINTS_PER_VIRTUAL_WORKER / evaluated.len().max(1)).clamp(1, MAX_REPLAY_POINTS_PER_USER);
            // A user whose likes have contexts is replayed twice at each point, so half as many users are enough.
            if evaluated.iter().any(|row| self.model.statistics.has_clock || self.user(*row).has_contexts()) {
                evaluated.sort_by_key(|row| self.evaluation.users.side.user_hashes[*row]);
                evaluated.truncate(REPLAY_POINTS_PER_VIRTUAL_WORKER / 2);
                evaluated.sort_unstable();
            }
            evaluated.extend(rows.clone().filter(|row| self.user(*row).timeline.trained.is_empty()));
            clicked_by_row = self.read_clicked_recommendations(virtual_worker, rows)?;
        }

        let mut users = Vec::with_capacity(evaluated.len());
        for row in evaluated {
            users.push(SelectedUser { row, replay_points, clicked: clicked_by_row.remove(&row).unwrap_or_default() });
        }
        users.extend(clicked_by_row.into_iter().map(|(row, clicked)| SelectedUser { row, replay_points: 0, clicked }));
        Ok(users)
    }

    /// Reads up to about [`REPLAY_POINTS_PER_VIRTUAL_WORKER`] usable stored recommendations of a virtual worker's
    /// users. They are keyed by user row.
    fn read_clicked_recommendations(
        &self,
        virtual_worker: u16,
        rows: Range<usize>,
    ) -> Result<BTreeMap<usize, Vec<ClickedRecommendation>>, TrainError> {
        let mut rows: Vec<usize> = rows.filter(|row| !self.user(*row).timeline.held_out.is_empty()).collect();
        rows.sort_by_key(|row| self.evaluation.users.side.user_hashes[*row]);
        let mut clicked_by_row = BTreeMap::new();
        let mut count = 0;
        for row in rows.into_iter().take(MAX_LOGGED_USERS) {
            let user = self.user(row);
            let mut clicked = self.input.clicked_recommendations(virtual_worker, &user.timeline.id)?;
            clicked.retain(|clicked| split_at_recommendation(user, clicked).is_some());
            clicked.truncate(MAX_REPLAY_POINTS_PER_USER);
            count += clicked.len();
            if !clicked.is_empty() {
                clicked_by_row.insert(row, clicked);
            }
            if count >= REPLAY_POINTS_PER_VIRTUAL_WORKER {
                break;
            }
        }
        Ok(clicked_by_row)
    }

    /// Replays some users, asking the owners first for the users' items and then for candidates with their features.
    async fn replay_batch(
        self: &Arc<Self>,
        session: &TrainingSession,
        users: Vec<SelectedUser>,
    ) -> Result<Vec<ReplayedUser>, TrainError> {
        let owners = RemoteOwners(session);
        let known = owners.look_up(self.item_ids(&users)).await?;
        let mut replayed: Vec<ReplayedUser> = users.iter().map(|user| self.empty_result(user)).collect();
        let replayer = self.clone();
        let points = session.compute(move || replayer.plan_batch(&known, &users)).await??;

        if self.model.search_limits.is_pruned {
            self.measure_vector_recall(owners, &points, &mut replayed).await?;
        }

        // The candidates of a stored recommendation are the items that it showed, so they are not retrieved.
        let (logged, mut points): (Vec<_>, Vec<_>) = points.into_iter().partition(|point| point.shown.is_some());
        let mut candidates = owners.retrieve(points.iter().map(|point| point.query.clone()).collect(), 0).await?;
        let mut to_score = Vec::with_capacity(logged.len());
        for point in &logged {
            to_score.push((point.query.query.clone(), point.shown.iter().flat_map(BTreeMap::keys).copied().collect()));
        }
        candidates.extend(owners.compute_features(to_score).await?);
        points.extend(logged);

        let replayer = self.clone();
        let work = move || {
            for (point, candidates) in points.into_iter().zip(candidates) {
                replayer.add_example(&mut replayed[point.user], point, &candidates);
            }
            replayed
        };
        session.compute(work).await
    }

    /// Returns the ids of all items that the users liked or were shown.
    fn item_ids(&self, users: &[SelectedUser]) -> BTreeSet<Arc<str>> {
        let mut ids = BTreeSet::new();
        for selected in users {
            let user = self.user(selected.row);
            let likes = user.timeline.trained.iter().chain(&user.timeline.held_out);
            ids.extend(likes.map(|like| user.item_id(like).clone()));
            let shown = selected.clicked.iter().flat_map(|clicked| &clicked.recommendation.items);
            ids.extend(shown.map(|shown| Arc::from(shown.item_id.as_str())));
        }
        ids
    }

    fn empty_result(&self, user: &SelectedUser) -> ReplayedUser {
        let half = cross_fit_fold(self.evaluation.users.side.user_hashes[user.row]);
        ReplayedUser { half, is_logged_only: user.replay_points == 0, ..ReplayedUser::default() }
    }

    /// Builds the queries of all replay points of a batch.
    fn plan_batch(&self, known: &KnownItems, users: &[SelectedUser]) -> Result<Vec<ReplayPoint>, TrainError> {
        let planned = parallel::map(self.evaluation.threads, users.iter().enumerate().collect(), |(index, user)| {
            let mut points = self.plan_holdout(known, index, user)?;
            for clicked in &user.clicked {
                points.extend(self.plan_recommendation(known, index, self.user(user.row), clicked)?);
            }
            Ok(points)
        });
        let planned: Vec<Vec<ReplayPoint>> = planned.into_iter().collect::<Result<_, TrainError>>()?;
        Ok(planned.into_iter().flatten().collect())
    }

    /// Plans the replay points of one user, spread evenly over the held-out likes.
    fn plan_holdout(
        &self,
        known: &KnownItems,
        index: usize,
        selected: &SelectedUser,
    ) -> Result<Vec<ReplayPoint>, TrainError> {
        let user = self.user(selected.row);
        let UserTimeline { trained, held_out, .. } = user.timeline;
        let mut likes = [&trained[..], held_out].concat();
        // Break ties in time by fingerprint, so that the order of ids is not mistaken for a sequence.
        likes[trained.len()..].sort_by_cached_key(|like| (like.last_ts_ms, user.item_fingerprint(like)));

        let mut offsets: Vec<usize>;
        let mut horizon = self.horizon.map_or(usize::MAX, usize::from);
        if trained.is_empty() {
            offsets = COLD_START_REPLAY_POINTS.to_vec();
            // A user's first clicks say little about the very next ones, so cold-start users get a longer horizon
            // (unless it is 1).
            horizon = horizon.saturating_mul(horizon);
        } else {
            let count = selected.replay_points;
            offsets = (0..count).map(|point| trained.len() + point * held_out.len() / count).collect();
            offsets.dedup();
        }
        offsets.retain(|offset| *offset < likes.len());

        let mut points = Vec::new();
        for offset in offsets {
            let (past, future) = likes.split_at(offset);
            let next = &future[..horizon.min(future.len())];
            let query = user.build_query(&self.model, known, past, future[0].last_ts_ms)?;
            // Requests arrive both with and without a context, so the ranker is trained on both.
            let with_context = self.with_context(user, &query, next);
            let whole_holdout = (offset == trained.len()).then(|| GroundTruth::new(user, known, future));
            let ground_truth = GroundTruth::new(user, known, next);
            points.push(ReplayPoint { user: index, query, ground_truth, whole_holdout, shown: None });
            if let Some((query, likes_in_context)) = with_context {
                let ground_truth = GroundTruth::new(user, known, &likes_in_context);
                points.push(ReplayPoint { user: index, query, ground_truth, whole_holdout: None, shown: None });
            }
        }
        Ok(points)
    }

    /// Adds the context of the first of the `next` likes to a query, and returns it with those of them that have the
    /// same context. Returns `None` if the model cannot use that context.
    fn with_context(
        &self,
        user: TimelineView<'_>,
        query: &ReplayQuery,
        next: &[Positive],
    ) -> Option<(ReplayQuery, Vec<Positive>)> {
        let has_clock = self.model.statistics.has_clock;
        let context = user.encoded_context(next.first()?, has_clock);
        let mut with_context = CompositeQuery::clone(&query.query);
        with_context.apply_context(&self.model, &context);
        if !with_context.has_context() {
            return None;
        }
        let mut likes_in_context = next.to_vec();
        likes_in_context.retain(|like| {
            let other = user.encoded_context(like, has_clock);
            self.model.features_with_priors(&other.features) == with_context.context
                && other.location == context.location
        });
        Some((ReplayQuery { query: Arc::new(with_context), seen: query.seen.clone() }, likes_in_context))
    }

    /// Plans the replay point of a stored recommendation. Returns `None` unless the model knows both a clicked item and
    /// one that was not clicked.
    fn plan_recommendation(
        &self,
        known: &KnownItems,
        index: usize,
        user: TimelineView<'_>,
        clicked: &ClickedRecommendation,
    ) -> Result<Option<ReplayPoint>, TrainError> {
        let Some((past, clicks)) = split_at_recommendation(user, clicked) else { return Ok(None) };
        let mut shown = BTreeMap::new();
        let mut ground_truth = GroundTruth::default();
        for item in &clicked.recommendation.items {
            let Some(found) = known.get(item.item_id.as_str()) else { continue };
            shown.insert(found.number, item.position);
            if clicks.iter().any(|click| *user.item_id(click) == found.id) {
                ground_truth.known.push((found.number, item.position as f32));
                ground_truth.count += 1;
            }
        }
        if ground_truth.known.is_empty() || ground_truth.known.len() == shown.len() {
            return Ok(None);
        }
        let query = user.build_query(&self.model, known, &past, clicked.recommendation.timestamp_ms)?;
        Ok(Some(ReplayPoint { user: index, query, ground_truth, whole_holdout: None, shown: Some(shown) }))
    }

    /// Repeats the first few queries with an exhaustive search, and records how many of its nearest vectors the
    /// ordinary search had found.
    async fn measure_vector_recall(
        &self,
        owners: RemoteOwners<'_>,
        points: &[ReplayPoint],
        replayed: &mut [ReplayedUser],
    ) -> Result<(), TrainError> {
        let first_points = points.iter().filter(|point| point.whole_holdout.is_some());
        let measured: Vec<_> = first_points.take(VECTOR_RECALL_USERS_PER_BATCH).collect();
        let queries: Vec<_> = measured.iter().map(|point| point.query.clone()).collect();
        let ordinary = owners.propose(queries.clone(), 0, false).await?;
        let exhaustive = owners.propose(queries, 0, true).await?;
        for ((point, approximate), exact) in measured.into_iter().zip(&ordinary).zip(exhaustive) {
            let exact = self.vector_candidates(&exact);
            let found_count = self.vector_candidates(approximate).intersection(&exact).count();
            replayed[point.user].vector_recall = (!exact.is_empty()).then(|| found_count as f64 / exact.len() as f64);
        }
        Ok(())
    }

    fn vector_candidates(&self, lists: &ChannelLists) -> BTreeSet<u32> {
        lists.get(self.preset.vector_channel_index()).into_iter().flatten().flat_map(CandidateList::numbers).collect()
    }

    fn add_example(&self, user: &mut ReplayedUser, point: ReplayPoint, candidates: &ScoredCandidates) {
        let example = point.ground_truth.to_example(&point.query.query, candidates);
        if let Some(shown) = point.shown {
            user.logged.push(LoggedExample { example, positions: shown.into_values().collect() });
            return;
        }
        let is_for_learned_ranker = self.horizon.is_some();
        if let Some(whole_holdout) = point.whole_holdout {
            let whole = whole_holdout.to_example(&point.query.query, candidates);
            user.candidate_recall = Some(whole.hits.len() as f64 / f64::from(whole.relevant_count.max(1)));
            user.standalone_ndcg = is_for_learned_ranker.then(|| standalone_ndcg(&whole));
        }
        user.replay_point_count += 1;
        if !example.hits.is_empty() || !is_for_learned_ranker {
            user.examples.push(example);
        }
    }
}

/// Returns a user's likes before a stored recommendation, and the held-out likes that are its clicks.
///
/// Returns `None` if the channels were trained on one of its clicks or on a later like, and if either list is empty:
/// the fitted ranker is never used without a history, and a click whose event was deleted is no longer a like.
fn split_at_recommendation(
    user: TimelineView<'_>,
    ClickedRecommendation { recommendation, items }: &ClickedRecommendation,
) -> Option<(Vec<Positive>, Vec<Positive>)> {
    let UserTimeline { trained, held_out, .. } = user.timeline;
    // Clicks are matched by id, not by time: an event's timestamp comes from the client and may be slightly earlier
    // than the recommendation's.
    let clicked_ids: Vec<&str> = items.iter().map(|offset| recommendation.items[*offset].item_id.as_str()).collect();
    let mut past = Vec::new();
    let mut clicks = Vec::new();
    for (index, like) in trained.iter().chain(held_out).enumerate() {
        let is_click = clicked_ids.contains(&&**user.item_id(like));
        if !is_click && like.last_ts_ms <= recommendation.timestamp_ms {
            past.push(*like);
        } else if index < trained.len() {
            return None;
        } else if is_click {
            clicks.push(*like);
        }
    }
    (!past.is_empty() && !clicks.is_empty()).then_some((past, clicks))
}
