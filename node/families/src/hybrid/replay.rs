//! Generates the ranker's training examples by replaying users' timelines through the serving index.
//!
//! A *replay point* lies just before a held-out like. Its query is built from the earlier likes, and its ground truth
//! is the likes from that point on. A stored recommendation is a replay point too, with its clicks as the ground truth.
//! The channels were not trained on either ground truth. Examples contain no user or item ids, so they may leave their
//! worker.

use super::HybridOptions;
use super::features::BuiltInFeature;
use super::index::{HybridCandidates, HybridIndex};
use super::position_bias::LoggedExample;
use super::query::{HybridQuery, trend_window, with_time_features};
use docent_index::Exclusions;
use docent_model::blend::{search::cross_fit_fold, top_n};
use docent_model::parallel;
use docent_model::priors::ContextLikeCounts;
use docent_model::ranker::{Ranker, RankingExample};
use docent_placement::hash::fingerprint;
use docent_serving::algorithm::UserFeedback;
use docent_shard::Interaction;
use docent_train::algorithm::EvaluationRanker;
use docent_train::timeline::{UserTimeline, UserTimelines};
use docent_train::user_side::UserSide;
use docent_train::worker::EvaluationInput;
use docent_train::{Positive, TrainError, UserInput};
use docent_types::ItemId;
use docent_types::context::{ContextFeature, EncodedContext};
use docent_types::recommendation_store::ClickedRecommendation;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// The approximate number of replay points per virtual worker. The total is about 8,192 for any size of dataset.
pub(super) const REPLAY_POINTS_PER_VIRTUAL_WORKER: usize = 128;
/// The maximum number of replay points per user. More would be nearly identical.
const MAX_REPLAY_POINTS_PER_USER: usize = 6;
/// The history lengths at which a cold-start user is replayed.
const COLD_START_REPLAY_POINTS: [usize; 5] = [1, 2, 3, 5, 10];
/// The maximum number of (context feature, like) pairs that a virtual worker counts, about two million in total.
const MAX_CONTEXT_LIKES: usize = 1 << 15;
/// The maximum number of such pairs per user, newest first, so that a few users cannot exhaust the budget.
const MAX_CONTEXT_LIKES_PER_USER: usize = 1 << 10;
/// The maximum number of users per virtual worker whose stored recommendations are read, 131,072 in total.
const MAX_LOGGED_USERS: usize = 2_048;
/// The channels whose standalone NDCG is reported, each with the feature that it ranks by.
pub(super) const CHANNELS: [(&str, BuiltInFeature); 4] = [
    ("graph", BuiltInFeature::Graph),
    ("ials", BuiltInFeature::Factors),
    ("transitions", BuiltInFeature::NextLast),
    ("content", BuiltInFeature::Content),
];

/// The examples from replaying one user.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplayedUser {
    /// The user's cross-validation fold, 0 or 1.
    pub half: u8,
    /// The examples that have a hit. Each hit carries its position (from 1) until the chief worker converts that to a
    /// weight.
    pub examples: Vec<RankingExample>,
    pub logged: Vec<LoggedExample>,
    /// True if the user contributes only stored recommendations, and no held-out like was replayed.
    pub is_logged_only: bool,
    /// The number of replayed examples, including those without a hit.
    pub replay_point_count: u32,
    /// The NDCG of each channel alone on the user's whole holdout. `None` for a cold-start user.
    pub standalone_ndcg: Option<[f64; CHANNELS.len()]>,
}

impl ReplayedUser {
    /// Returns the examples from held-out likes, followed by those from stored recommendations.
    pub fn all_examples(&self) -> impl Iterator<Item = &RankingExample> {
        self.examples.iter().chain(self.logged.iter().map(|logged| &logged.example))
    }
}

/// One user's timeline, with access to the ids of its items.
#[derive(Clone, Copy)]
struct TimelineView<'a> {
    timelines: &'a UserTimelines,
    timeline: &'a UserTimeline,
}

impl<'a> TimelineView<'a> {
    fn new(side: &'a UserSide, row: usize) -> TimelineView<'a> {
        TimelineView { timelines: &side.timelines, timeline: &side.timelines.users[row] }
    }

    fn item_fingerprint(self, positive: &Positive) -> u64 {
        fingerprint(self.timelines.item_id(positive))
    }

    fn attributes(self) -> &'a [ContextFeature] {
        self.timeline.side_features.as_ref().map_or(&[], |features| &features.attribute_features)
    }

    fn encoded_context(self, positive: &Positive, has_clock: bool) -> EncodedContext {
        let stated = self
            .timeline
            .side_features
            .as_ref()
            .and_then(|features| features.contexts.get(&self.item_fingerprint(positive)));
        with_time_features(stated.cloned().unwrap_or_default(), has_clock.then_some(positive.last_ts_ms))
    }

    fn build_query(self, index: &HybridIndex, past: &[Positive], now_ms: i64) -> docent_types::Result<HybridQuery> {
        let to_interaction = |positive: &Positive| {
            Ok(Interaction {
                item_id: ItemId::new(self.timelines.item_id(positive))?,
                confidence: positive.confidence,
                last_ms: positive.last_ts_ms,
            })
        };
        let mut liked: Vec<Interaction> = past.iter().map(to_interaction).collect::<docent_types::Result<_>>()?;
        liked.sort_unstable_by(|a, b| a.item_id.cmp(&b.item_id));
        let feedback = UserFeedback { liked, disliked: Vec::new(), attribute_features: self.attributes().to_vec() };
        let mut query = index.build_query(&feedback)?;
        // With a random holdout split, the history can contain likes from after `now_ms`.
        query.likes.retain(|(time_ms, _)| *time_ms <= now_ms);
        Ok(query.with_request_time(&index.version, now_ms))
    }

    fn candidates(
        self,
        index: &HybridIndex,
        query: &HybridQuery,
        past: &[Positive],
        limit: usize,
    ) -> Result<HybridCandidates, TrainError> {
        let mut fingerprints: Vec<u64> = past.iter().map(|positive| self.item_fingerprint(positive)).collect();
        fingerprints.sort_unstable();
        Ok(index.candidates(query, Exclusions { fingerprints: &fingerprints, ..Exclusions::default() }, limit)?)
    }

    /// Returns the list position, counted from 1, that a like's event recorded. A like without one counts as the first.
    fn position(self, positive: &Positive) -> f32 {
        self.encoded_context(positive, false).position.unwrap_or(1) as f32
    }

    /// Converts a stored recommendation to an example. Returns `None` if the channels were trained on one of its clicks
    /// or on a later like, or if the version knows too few of its items.
    fn logged_example(
        self,
        index: &HybridIndex,
        ClickedRecommendation { recommendation, items }: &ClickedRecommendation,
    ) -> Result<Option<LoggedExample>, TrainError> {
        let UserTimeline { trained, held_out, .. } = self.timeline;
        // Clicks are matched by id, not by time: an event's timestamp comes from the client and may be slightly earlier
        // than the recommendation's.
        let is_click = |like: &Positive| {
            items.iter().any(|offset| recommendation.items[*offset].item_id.as_str() == self.timelines.item_id(like))
        };
        let is_past = |like: &&Positive| like.last_ts_ms <= recommendation.timestamp_ms && !is_click(like);
        let past: Vec<Positive> = trained.iter().chain(held_out).filter(is_past).copied().collect();
        // The fitted ranker is never used for a query without a history.
        if past.is_empty() || !trained.iter().all(|like| is_past(&like)) {
            return Ok(None);
        }
        let mut numbers = Vec::new();
        let mut positions = Vec::new();
        let mut hits = Vec::new();
        for (offset, shown) in recommendation.items.iter().enumerate() {
            let Some(number) = index.number(shown.item_id.as_str()) else { continue };
            // A click whose event was deleted is no longer a like.
            let is_hit = items.contains(&offset)
                && held_out.iter().any(|like| self.timelines.item_id(like) == shown.item_id.as_str());
            if is_hit {
                hits.push((numbers.len() as u32, shown.position as f32));
            }
            numbers.push(number);
            positions.push(shown.position);
        }
        if hits.is_empty() || hits.len() == numbers.len() {
            return Ok(None);
        }
        let query = self.build_query(index, &past, recommendation.timestamp_ms)?;
        let candidates = index.compute_features(&query, &numbers);
        let relevant_count = hits.len() as u32;
        Ok(Some(LoggedExample {
            example: RankingExample { history_len: query.history_len, candidates, hits, relevant_count },
            positions,
        }))
    }

    /// Replays the user at up to `replay_points` points, spread evenly over the held-out likes.
    fn replay(
        self,
        index: &HybridIndex,
        replay_points: usize,
        options: &HybridOptions,
    ) -> Result<ReplayedUser, TrainError> {
        let UserTimeline { trained, held_out, .. } = self.timeline;
        let has_clock = index.version.vocabulary.has_clock;
        let mut likes = [&trained[..], held_out].concat();
        let mut replayed = ReplayedUser::default();
        // Break ties in time by fingerprint, so that the order of ids is not mistaken for a sequence.
        likes[trained.len()..].sort_by_cached_key(|positive| (positive.last_ts_ms, self.item_fingerprint(positive)));
        let mut replay_points: Vec<usize> = match trained.len() {
            0 => COLD_START_REPLAY_POINTS.into_iter().filter(|offset| *offset < likes.len()).collect(),
            first => (0..replay_points).map(|point| first + point * held_out.len() / replay_points).collect(),
        };
        replay_points.dedup();
        // A user's first clicks say little about the very next ones, so cold-start users get a longer horizon (unless
        // it is 1).
        let horizon = usize::from(options.horizon).pow(if trained.is_empty() { 2 } else { 1 });
        let example = |query: &HybridQuery, candidates: &HybridCandidates, ground_truth: &[Positive]| {
            let candidate_index = |positive: &Positive| {
                candidates.numbers.binary_search(&index.number(self.timelines.item_id(positive))?).ok()
            };
            let hits = ground_truth
                .iter()
                .filter_map(|positive| Some((candidate_index(positive)? as u32, self.position(positive))));
            RankingExample {
                history_len: query.history_len,
                candidates: candidates.features.clone(),
                hits: hits.collect(),
                relevant_count: ground_truth.len() as u32,
            }
        };
        for (past, future) in replay_points.into_iter().map(|offset| likes.split_at(offset)) {
            let mut query = self.build_query(index, past, future[0].last_ts_ms)?;
            let next = &future[..horizon.min(future.len())];
            let candidates = self.candidates(index, &query, past, 0)?;
            if !trained.is_empty() && past.len() == trained.len() {
                let whole = example(&query, &candidates, future);
                replayed.standalone_ndcg = Some(CHANNELS.map(|(_, channel)| channel_ndcg(&whole, channel)));
            }
            replayed.examples.push(example(&query, &candidates, next));
            // Requests arrive both with and without a context, so the ranker is trained on both.
            let context = self.encoded_context(&next[0], has_clock);
            query.apply_context(&index.version, &context);
            if query.has_context() {
                let has_same_context = |other: EncodedContext| {
                    index.version.features_with_priors(&other.features) == query.context
                        && other.location == context.location
                };
                let in_same_context: Vec<Positive> = next
                    .iter()
                    .copied()
                    .filter(|like| has_same_context(self.encoded_context(like, has_clock)))
                    .collect();
                replayed.examples.push(example(&query, &self.candidates(index, &query, past, 0)?, &in_same_context));
            }
        }
        replayed.replay_point_count = replayed.examples.len() as u32;
        replayed.examples.retain(|example| !example.hits.is_empty());
        Ok(replayed)
    }
}

/// Returns the NDCG of ranking by one channel, which retrieves only the items that it scores above 0.
fn channel_ndcg(example: &RankingExample, channel: BuiltInFeature) -> f64 {
    let scores: Vec<f32> = example.candidates.iter().map(|features| features[channel as usize]).collect();
    let hits = example.hits.iter().copied().filter(|(hit, _)| scores[*hit as usize] > 0.0).collect();
    RankingExample { hits, relevant_count: example.relevant_count, ..RankingExample::default() }.ndcg(&scores)
}

/// Reads up to about [`REPLAY_POINTS_PER_VIRTUAL_WORKER`] examples from the stored recommendations of a virtual
/// worker's users. They are keyed by user row.
fn read_logged_examples(
    index: &HybridIndex,
    (side, input): (&UserSide, &dyn UserInput),
    (virtual_worker, rows): (u16, Range<usize>),
) -> Result<BTreeMap<usize, Vec<LoggedExample>>, TrainError> {
    let mut rows: Vec<usize> = rows.filter(|row| !side.timelines.users[*row].held_out.is_empty()).collect();
    rows.sort_by_key(|row| side.user_hashes[*row]);
    let mut examples_by_row = BTreeMap::new();
    let mut count = 0;
    for row in rows.into_iter().take(MAX_LOGGED_USERS) {
        let user = TimelineView::new(side, row);
        let recommendations = input.clicked_recommendations(virtual_worker, &user.timeline.id)?;
        let usable = recommendations.iter().filter_map(|clicked| user.logged_example(index, clicked).transpose());
        let usable: Vec<LoggedExample> = usable.take(MAX_REPLAY_POINTS_PER_USER).collect::<Result<_, _>>()?;
        count += usable.len();
        if !usable.is_empty() {
            examples_by_row.insert(row, usable);
        }
        if count >= REPLAY_POINTS_PER_VIRTUAL_WORKER {
            break;
        }
    }
    Ok(examples_by_row)
}

/// Replays a virtual worker's evaluated users, cold-start users and stored recommendations.
pub(super) fn replay_virtual_worker(
    index: &HybridIndex,
    (evaluation, input): (&EvaluationInput, &dyn UserInput),
    (virtual_worker, rows): (u16, Range<usize>),
    options: &HybridOptions,
) -> Result<Vec<ReplayedUser>, TrainError> {
    let side = &evaluation.users.side;
    let (mut users, _) = evaluation.evaluated_users(rows.clone())?;
    let replay_points = (REPLAY_POINTS_PER_VIRTUAL_WORKER / users.len().max(1)).clamp(1, MAX_REPLAY_POINTS_PER_USER);
    users.extend(rows.clone().filter(|row| side.timelines.users[*row].trained.is_empty()));
    let mut logged = read_logged_examples(index, (side, input), (virtual_worker, rows))?;
    let mut users: Vec<_> =
        users.into_iter().map(|row| (row, replay_points, logged.remove(&row).unwrap_or_default())).collect();
    users.extend(logged.into_iter().map(|(row, logged)| (row, 0, logged)));
    let replay = |(row, replay_points, logged): (usize, usize, Vec<LoggedExample>)| {
        let half = cross_fit_fold(side.user_hashes[row]);
        let is_logged_only = replay_points == 0;
        Ok(ReplayedUser {
            half,
            logged,
            is_logged_only,
            ..TimelineView::new(side, row).replay(index, replay_points, options)?
        })
    };
    parallel::map(evaluation.threads, users, replay).into_iter().collect()
}

/// Counts the training likes of a worker's users by context feature.
pub(super) fn count_context_likes(side: &UserSide, options: &HybridOptions) -> ContextLikeCounts {
    let mut counts = ContextLikeCounts::default();
    for (_, rows) in &side.virtual_workers {
        let mut budget = MAX_CONTEXT_LIKES;
        for user in rows.clone().map(|row| TimelineView::new(side, row)) {
            let context_likes = user.timeline.trained.iter().rev().flat_map(|positive| {
                let features = user.encoded_context(positive, options.time_context).features;
                let item_fingerprint = user.item_fingerprint(positive);
                let window = user.timeline.has_order().then(|| trend_window(positive.last_ts_ms, options.trend_days));
                features
                    .into_iter()
                    .chain(window)
                    .chain(user.attributes().iter().copied())
                    .map(move |feature| (feature, item_fingerprint))
            });
            let context_likes: Vec<_> = context_likes.take(budget.min(MAX_CONTEXT_LIKES_PER_USER)).collect();
            budget -= context_likes.len();
            counts.add_user(context_likes);
        }
    }
    counts
}

/// Ranks with a hybrid for the offline evaluation, without a request context.
pub(super) struct HybridRanker {
    pub(super) index: Arc<HybridIndex>,
    /// The ranker for each of the two cross-validation folds of the users, fitted on the other fold.
    pub(super) rankers: [Ranker; 2],
}

impl EvaluationRanker for HybridRanker {
    fn top_items(
        &self,
        evaluation: &EvaluationInput,
        users: &[usize],
        _: &[&[u32]],
        limit: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let side = &evaluation.users.side;
        let list = |row: usize| {
            let user = TimelineView::new(side, row);
            let now_ms = user.timeline.held_out.first().map_or(i64::MAX, |next| next.last_ts_ms);
            let query = user.build_query(&self.index, &user.timeline.trained, now_ms)?;
            let HybridCandidates { numbers, features } =
                user.candidates(&self.index, &query, &user.timeline.trained, limit)?;
            let scores =
                self.rankers[usize::from(cross_fit_fold(side.user_hashes[row]))].scores(query.history_len, &features);
            Ok(top_n(numbers.into_iter().zip(scores).collect(), limit)
                .into_iter()
                .map(|(number, _)| self.index.trained[number as usize])
                .collect())
        };
        parallel::map(evaluation.threads, users.to_vec(), list).into_iter().collect()
    }
}
