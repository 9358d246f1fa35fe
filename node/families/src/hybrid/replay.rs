//! Replays users' timelines through the index that serving uses.
//!
//! A moment lies before a held-out like. Its query is made of the likes before it, and its truth is the likes from it on.
//! A stored answer is a moment too, and its truth is the clicks on it. The models have seen none of either truth.
//! Examples name neither users nor items, so they may leave their host.

use super::HybridOptions;
use super::features::Feature;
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

/// Moments of a virtual worker's measured users, about: 8,192 in all, whatever the size of the data.
pub(super) const REPLAY_POINTS_PER_VIRTUAL_WORKER: usize = 128;
/// Moments of one user; more would be much alike.
const MAX_REPLAY_POINTS_PER_USER: usize = 6;
/// Lengths of history at which a newcomer is replayed.
const COLD_START_REPLAY_POINTS: [usize; 5] = [1, 2, 3, 5, 10];
/// Pairs of a cue and a like after which a virtual worker counts no more users: two million in all.
const MAX_CONTEXT_LIKES: usize = 1 << 15;
/// The newest of one user's, so that a few users cannot use up the room.
const MAX_CONTEXT_LIKES_PER_USER: usize = 1 << 10;
/// Users of a virtual worker whose stored answers are read, at most: 131,072 in all.
const MAX_LOGGED_USERS: usize = 2_048;
/// The channels that a version is compared with.
pub(super) const CHANNELS: [(&str, Feature); 4] = [
    ("graph", Feature::Graph),
    ("ials", Feature::Factors),
    ("transitions", Feature::NextLast),
    ("content", Feature::Content),
];

/// The outcome of one user's replay.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ReplayedUser {
    /// The half of the users that this one belongs to.
    pub half: u8,
    /// Those with a hit; the others teach nothing. A hit has its position (from 1) until the lead makes that a weight.
    pub examples: Vec<RankingExample>,
    pub logged: Vec<LoggedExample>,
    /// Whether the user is here for stored answers alone, and no held-out like was replayed.
    pub is_logged_only: bool,
    /// Examples, with a hit or without.
    pub replay_point_count: u32,
    /// NDCG of each channel alone on all that is held out; `None` for a newcomer.
    pub standalone_ndcg: Option<[f64; CHANNELS.len()]>,
}

impl ReplayedUser {
    /// Those of held-out likes, and those of stored answers.
    pub fn all_examples(&self) -> impl Iterator<Item = &RankingExample> {
        self.examples.iter().chain(self.logged.iter().map(|logged| &logged.example))
    }
}

/// A timeline with the ids of its items.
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
        self.timeline.side_features.as_ref().map_or(&[], |known| &known.attribute_features)
    }

    fn encoded_context(self, positive: &Positive, has_clock: bool) -> EncodedContext {
        let stated =
            self.timeline.side_features.as_ref().and_then(|known| known.contexts.get(&self.item_fingerprint(positive)));
        with_time_features(stated.cloned().unwrap_or_default(), has_clock.then_some(positive.last_ts_ms))
    }

    fn build_query(self, index: &HybridIndex, past: &[Positive], now_ms: i64) -> docent_types::Result<HybridQuery> {
        let opinion = |of: &Positive| {
            Ok(Interaction {
                item_id: ItemId::new(self.timelines.item_id(of))?,
                confidence: of.confidence,
                last_ms: of.last_ts_ms,
            })
        };
        let mut liked: Vec<Interaction> = past.iter().map(opinion).collect::<docent_types::Result<_>>()?;
        liked.sort_unstable_by(|a, b| a.item_id.cmp(&b.item_id));
        let said = UserFeedback { liked, disliked: Vec::new(), attribute_features: self.attributes().to_vec() };
        let mut asked = index.build_query(&said)?;
        // A random split leaves later likes in the history.
        asked.likes.retain(|(time_ms, _)| *time_ms <= now_ms);
        Ok(asked.with_request_time(&index.version, now_ms))
    }

    fn candidates(
        self,
        index: &HybridIndex,
        asked: &HybridQuery,
        past: &[Positive],
        n: usize,
    ) -> Result<HybridCandidates, TrainError> {
        let mut prints: Vec<u64> = past.iter().map(|positive| self.item_fingerprint(positive)).collect();
        prints.sort_unstable();
        Ok(index.candidates(asked, Exclusions { fingerprints: &prints, ..Exclusions::default() }, n)?)
    }

    /// The position that a like's event states, from 1.
    fn position(self, positive: &Positive) -> f32 {
        1.0 + self.encoded_context(positive, false).position.unwrap_or(0) as f32
    }

    /// A stored answer as an example. `None` if the models have seen a click on it or a later like, or know too few of its
    /// items.
    fn logged_example(
        self,
        index: &HybridIndex,
        ClickedRecommendation { recommendation: answer, items }: &ClickedRecommendation,
    ) -> Result<Option<LoggedExample>, TrainError> {
        let UserTimeline { trained, held_out, .. } = self.timeline;
        // By id and not by time: the event's is the client's, and may lie a little before the answer's.
        let is_click =
            |like: &Positive| items.iter().any(|at| answer.items[*at].item_id.as_str() == self.timelines.item_id(like));
        let is_past = |like: &&Positive| like.last_ts_ms <= answer.timestamp_ms && !is_click(like);
        let past: Vec<Positive> = trained.iter().chain(held_out).filter(is_past).copied().collect();
        // The ranker serves no query without a history.
        if past.is_empty() || !trained.iter().all(|like| is_past(&like)) {
            return Ok(None);
        }
        let (mut numbers, mut positions, mut hits) = (Vec::new(), Vec::new(), Vec::new());
        for (at, shown) in answer.items.iter().enumerate() {
            let Some(number) = index.number(shown.item_id.as_str()) else { continue };
            // A click that was taken back is no like any more.
            let is_hit = items.contains(&at)
                && held_out.iter().any(|like| self.timelines.item_id(like) == shown.item_id.as_str());
            hits.extend(is_hit.then_some((numbers.len() as u32, shown.position as f32)));
            numbers.push(number);
            positions.push(shown.position);
        }
        if hits.is_empty() || hits.len() == numbers.len() {
            return Ok(None);
        }
        let asked = self.build_query(index, &past, answer.timestamp_ms)?;
        let (candidates, truths) = (index.compute_features(&asked, &numbers), hits.len() as u32);
        Ok(Some(LoggedExample {
            example: RankingExample { history_len: asked.history_len, candidates, hits, relevant_count: truths },
            positions,
        }))
    }

    fn replay(self, index: &HybridIndex, moments: usize, own: &HybridOptions) -> Result<ReplayedUser, TrainError> {
        let (UserTimeline { trained, held_out, .. }, has_clock) = (self.timeline, index.version.vocabulary.has_clock);
        let (mut likes, mut replayed) = ([&trained[..], held_out].concat(), ReplayedUser::default());
        // The order of ids must not pass for one in time.
        likes[trained.len()..].sort_by_cached_key(|positive| (positive.last_ts_ms, self.item_fingerprint(positive)));
        let mut moments: Vec<usize> = match trained.len() {
            0 => COLD_START_REPLAY_POINTS.into_iter().filter(|at| *at < likes.len()).collect(),
            first => (0..moments).map(|moment| first + moment * held_out.len() / moments).collect(),
        };
        moments.dedup();
        // First clicks tell little of the next ones. A newcomer's list aims at lasting taste, unless the horizon is 1.
        let horizon = usize::from(own.horizon).pow(if trained.is_empty() { 2 } else { 1 });
        let example = |asked: &HybridQuery, found: &HybridCandidates, truth: &[Positive]| {
            let place = |of: &Positive| found.numbers.binary_search(&index.number(self.timelines.item_id(of))?).ok();
            let hits = truth.iter().filter_map(|of| Some((place(of)? as u32, self.position(of))));
            RankingExample {
                history_len: asked.history_len,
                candidates: found.features.clone(),
                hits: hits.collect(),
                relevant_count: truth.len() as u32,
            }
        };
        for (past, future) in moments.into_iter().map(|at| likes.split_at(at)) {
            let (mut asked, next) =
                (self.build_query(index, past, future[0].last_ts_ms)?, &future[..horizon.min(future.len())]);
            let found = self.candidates(index, &asked, past, 0)?;
            if !trained.is_empty() && past.len() == trained.len() {
                let whole = example(&asked, &found, future);
                replayed.standalone_ndcg = Some(CHANNELS.map(|(_, channel)| channel_ndcg(&whole, channel)));
            }
            replayed.examples.push(example(&asked, &found, next));
            // Requests come with a context and without, so the ranker meets both.
            let situation = self.encoded_context(&next[0], has_clock);
            asked.apply_context(&index.version, &situation);
            if asked.has_context() {
                let is_alike = |other: EncodedContext| {
                    index.version.features_with_priors(&other.features) == asked.context
                        && other.location == situation.location
                };
                let alike: Vec<Positive> =
                    next.iter().copied().filter(|one| is_alike(self.encoded_context(one, has_clock))).collect();
                replayed.examples.push(example(&asked, &self.candidates(index, &asked, past, 0)?, &alike));
            }
        }
        replayed.replay_point_count = replayed.examples.len() as u32;
        replayed.examples.retain(|example| !example.hits.is_empty());
        Ok(replayed)
    }
}

/// NDCG by one channel, which finds only what it scores above 0.
fn channel_ndcg(example: &RankingExample, channel: Feature) -> f64 {
    let scores: Vec<f32> = example.candidates.iter().map(|features| features[channel as usize]).collect();
    let hits = example.hits.iter().copied().filter(|(hit, _)| scores[*hit as usize] > 0.0).collect();
    RankingExample { hits, relevant_count: example.relevant_count, ..RankingExample::default() }.ndcg(&scores)
}

/// Up to about [`REPLAY_POINTS_PER_VIRTUAL_WORKER`] stored answers of a virtual worker's users, by row.
fn read_logged_examples(
    index: &HybridIndex,
    (side, input): (&UserSide, &dyn UserInput),
    (vworker, rows): (u16, Range<usize>),
) -> Result<BTreeMap<usize, Vec<LoggedExample>>, TrainError> {
    let mut rows: Vec<usize> = rows.filter(|row| !side.timelines.users[*row].held_out.is_empty()).collect();
    rows.sort_by_key(|row| side.user_hashes[*row]);
    let (mut found, mut count) = (BTreeMap::new(), 0);
    for row in rows.into_iter().take(MAX_LOGGED_USERS) {
        let user = TimelineView::new(side, row);
        let answers = input.clicked_recommendations(vworker, &user.timeline.id)?;
        let usable = answers.iter().filter_map(|clicked| user.logged_example(index, clicked).transpose());
        let usable: Vec<LoggedExample> = usable.take(MAX_REPLAY_POINTS_PER_USER).collect::<Result<_, _>>()?;
        count += usable.len();
        found.extend((!usable.is_empty()).then_some((row, usable)));
        if count >= REPLAY_POINTS_PER_VIRTUAL_WORKER {
            break;
        }
    }
    Ok(found)
}

/// Replays the measured users, the newcomers and the stored answers of a virtual worker.
pub(super) fn replay_virtual_worker(
    index: &HybridIndex,
    (measure, input): (&EvaluationInput, &dyn UserInput),
    (vworker, rows): (u16, Range<usize>),
    own: &HybridOptions,
) -> Result<Vec<ReplayedUser>, TrainError> {
    let (side, (mut users, _)) = (&measure.users.side, measure.evaluated_users(rows.clone())?);
    let moments = (REPLAY_POINTS_PER_VIRTUAL_WORKER / users.len().max(1)).clamp(1, MAX_REPLAY_POINTS_PER_USER);
    users.extend(rows.clone().filter(|row| side.timelines.users[*row].trained.is_empty()));
    let mut logged = read_logged_examples(index, (side, input), (vworker, rows))?;
    let mut users: Vec<_> =
        users.into_iter().map(|row| (row, moments, logged.remove(&row).unwrap_or_default())).collect();
    users.extend(logged.into_iter().map(|(row, logged)| (row, 0, logged)));
    let replay = |(row, moments, logged): (usize, usize, Vec<LoggedExample>)| {
        let (half, is_logged_only) = (cross_fit_fold(side.user_hashes[row]), moments == 0);
        Ok(ReplayedUser { half, logged, is_logged_only, ..TimelineView::new(side, row).replay(index, moments, own)? })
    };
    parallel::map(measure.threads, users, replay).into_iter().collect()
}

/// Counts the trained likes of a host's users by cue.
pub(super) fn count_context_likes(side: &UserSide, own: &HybridOptions) -> ContextLikeCounts {
    let mut counts = ContextLikeCounts::default();
    for (_, rows) in &side.virtual_workers {
        let mut room = MAX_CONTEXT_LIKES;
        for user in rows.clone().map(|row| TimelineView::new(side, row)) {
            let cued = user.timeline.trained.iter().rev().flat_map(|positive| {
                let (cues, print) =
                    (user.encoded_context(positive, own.time_context).features, user.item_fingerprint(positive));
                let window = user.timeline.has_order().then(|| trend_window(positive.last_ts_ms, own.trend_days));
                cues.into_iter().chain(window).chain(user.attributes().iter().copied()).map(move |cue| (cue, print))
            });
            let cued: Vec<_> = cued.take(room.min(MAX_CONTEXT_LIKES_PER_USER)).collect();
            room -= cued.len();
            counts.add_user(cued);
        }
    }
    counts
}

/// Ranks for measuring, without a context.
pub(super) struct HybridRanker {
    pub(super) index: Arc<HybridIndex>,
    /// For each half of the users.
    pub(super) rankers: [Ranker; 2],
}

impl EvaluationRanker for HybridRanker {
    fn top_items(
        &self,
        measure: &EvaluationInput,
        users: &[usize],
        _: &[&[u32]],
        n: usize,
    ) -> Result<Vec<Vec<u32>>, TrainError> {
        let side = &measure.users.side;
        let list = |row: usize| {
            let user = TimelineView::new(side, row);
            let now_ms = user.timeline.held_out.first().map_or(i64::MAX, |next| next.last_ts_ms);
            let asked = user.build_query(&self.index, &user.timeline.trained, now_ms)?;
            let HybridCandidates { numbers, features } =
                user.candidates(&self.index, &asked, &user.timeline.trained, n)?;
            let scores =
                self.rankers[usize::from(cross_fit_fold(side.user_hashes[row]))].scores(asked.history_len, &features);
            Ok(top_n(numbers.into_iter().zip(scores).collect(), n)
                .into_iter()
                .map(|(number, _)| self.index.trained[number as usize])
                .collect())
        };
        parallel::map(measure.threads, users.to_vec(), list).into_iter().collect()
    }
}
