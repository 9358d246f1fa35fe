//! Replays users' timelines through the index that serving uses.
//!
//! A moment lies before a held-out like. Its query is made of the likes before it, and its truth is the likes from it on.
//! A stored answer is a moment too, and its truth is the clicks on it. The models have seen none of either truth.
//! Examples name neither users nor items, so they may leave their host.

use super::Own;
use super::features::Feature;
use super::index::{Candidates, HybridIndex};
use super::position::Logged;
use super::query::{Asked, timed, window};
use docent_index::Exclude;
use docent_model::blend::{merge, search::half_of};
use docent_model::parallel;
use docent_model::priors::Counts;
use docent_model::ranker::{Example, Ranker};
use docent_placement::hash::fingerprint;
use docent_serving::family::Said;
use docent_shard::Opinion;
use docent_train::family::Ranking;
use docent_train::load::UserSide;
use docent_train::timeline::{Timeline, Timelines};
use docent_train::worker::Measure;
use docent_train::{Error, Positive, UserInput};
use docent_types::ItemId;
use docent_types::context::{Cue, Situation};
use docent_types::served::Clicked;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// Moments of a virtual worker's measured users, about: 8,192 in all, whatever the size of the data.
pub(super) const MOMENTS: usize = 128;
/// Moments of one user; more would be much alike.
const USER_MOMENTS_MAX: usize = 6;
/// Lengths of history at which a newcomer is replayed.
const FIRST_MOMENTS: [usize; 5] = [1, 2, 3, 5, 10];
/// Pairs of a cue and a like after which a virtual worker counts no more users: two million in all.
const CUED_LIKES_MAX: usize = 1 << 15;
/// The newest of one user's, so that a few users cannot use up the room.
const USER_CUED_LIKES_MAX: usize = 1 << 10;
/// Users of a virtual worker whose stored answers are read, at most: 131,072 in all.
const LOGGED_USERS_MAX: usize = 2_048;
/// The channels that a version is compared with.
pub(super) const CHANNELS: [(&str, Feature); 4] = [
    ("graph", Feature::Graph),
    ("ials", Feature::Factors),
    ("transitions", Feature::NextLast),
    ("content", Feature::Content),
];

/// The outcome of one user's replay.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Replayed {
    /// The half of the users that this one belongs to.
    pub half: u8,
    /// Those with a hit; the others teach nothing. A hit has its position (from 1) until the lead makes that a weight.
    pub examples: Vec<Example>,
    pub logged: Vec<Logged>,
    /// Whether the user is here for stored answers alone, and no held-out like was replayed.
    pub is_logged_only: bool,
    /// Examples, with a hit or without.
    pub moments: u32,
    /// NDCG of each channel alone on all that is held out; `None` for a newcomer.
    pub alone: Option<[f64; CHANNELS.len()]>,
}

impl Replayed {
    /// Those of held-out likes, and those of stored answers.
    pub fn all_examples(&self) -> impl Iterator<Item = &Example> {
        self.examples.iter().chain(self.logged.iter().map(|logged| &logged.example))
    }
}

/// A timeline with the ids of its items.
#[derive(Clone, Copy)]
struct User<'a> {
    all: &'a Timelines,
    own: &'a Timeline,
}

impl<'a> User<'a> {
    fn new(side: &'a UserSide, row: usize) -> User<'a> {
        User { all: &side.timelines, own: &side.timelines.users[row] }
    }

    fn print(self, positive: &Positive) -> u64 {
        fingerprint(self.all.id(positive))
    }

    fn attributes(self) -> &'a [Cue] {
        self.own.circumstances.as_ref().map_or(&[], |known| &known.attributes)
    }

    fn situation(self, positive: &Positive, has_clock: bool) -> Situation {
        let stated = self.own.circumstances.as_ref().and_then(|known| known.situations.get(&self.print(positive)));
        timed(stated.cloned().unwrap_or_default(), has_clock.then_some(positive.last_ts_ms))
    }

    fn ask(self, index: &HybridIndex, past: &[Positive], now_ms: i64) -> docent_types::Result<Asked> {
        let opinion = |of: &Positive| {
            Ok(Opinion { item_id: ItemId::new(self.all.id(of))?, confidence: of.confidence, last_ms: of.last_ts_ms })
        };
        let mut liked: Vec<Opinion> = past.iter().map(opinion).collect::<docent_types::Result<_>>()?;
        liked.sort_unstable_by(|a, b| a.item_id.cmp(&b.item_id));
        let said = Said { liked, disliked: Vec::new(), cues: self.attributes().to_vec() };
        let mut asked = index.ask(&said)?;
        // A random split leaves later likes in the history.
        asked.likes.retain(|(time_ms, _)| *time_ms <= now_ms);
        Ok(asked.at(&index.version, now_ms))
    }

    fn candidates(self, index: &HybridIndex, asked: &Asked, past: &[Positive], n: usize) -> Result<Candidates, Error> {
        let mut prints: Vec<u64> = past.iter().map(|positive| self.print(positive)).collect();
        prints.sort_unstable();
        Ok(index.candidates(asked, Exclude { prints: &prints, ..Exclude::default() }, n)?)
    }

    /// The position that a like's event states, from 1.
    fn position(self, positive: &Positive) -> f32 {
        1.0 + self.situation(positive, false).position.unwrap_or(0) as f32
    }

    /// A stored answer as an example. `None` if the models have seen a click on it or a later like, or know too few of its
    /// items.
    fn logged(self, index: &HybridIndex, Clicked { answer, items }: &Clicked) -> Result<Option<Logged>, Error> {
        let Timeline { trained, held_out, .. } = self.own;
        // By id and not by time: the event's is the client's, and may lie a little before the answer's.
        let is_click = |like: &Positive| items.iter().any(|at| answer.items[*at].item_id.as_str() == self.all.id(like));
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
            let is_hit = items.contains(&at) && held_out.iter().any(|like| self.all.id(like) == shown.item_id.as_str());
            hits.extend(is_hit.then_some((numbers.len() as u32, shown.position as f32)));
            numbers.push(number);
            positions.push(shown.position);
        }
        if hits.is_empty() || hits.len() == numbers.len() {
            return Ok(None);
        }
        let asked = self.ask(index, &past, answer.timestamp_ms)?;
        let (candidates, truths) = (index.features_of(&asked, &numbers), hits.len() as u32);
        Ok(Some(Logged { example: Example { history: asked.len, candidates, hits, truths }, positions }))
    }

    fn replay(self, index: &HybridIndex, moments: usize, own: &Own) -> Result<Replayed, Error> {
        let (Timeline { trained, held_out, .. }, has_clock) = (self.own, index.version.lexicon.has_clock);
        let (mut likes, mut replayed) = ([&trained[..], held_out].concat(), Replayed::default());
        // The order of ids must not pass for one in time.
        likes[trained.len()..].sort_by_cached_key(|positive| (positive.last_ts_ms, self.print(positive)));
        let mut moments: Vec<usize> = match trained.len() {
            0 => FIRST_MOMENTS.into_iter().filter(|at| *at < likes.len()).collect(),
            first => (0..moments).map(|moment| first + moment * held_out.len() / moments).collect(),
        };
        moments.dedup();
        // First clicks tell little of the next ones. A newcomer's list aims at lasting taste, unless the horizon is 1.
        let horizon = usize::from(own.horizon).pow(if trained.is_empty() { 2 } else { 1 });
        let example = |asked: &Asked, found: &Candidates, truth: &[Positive]| {
            let place = |of: &Positive| found.numbers.binary_search(&index.number(self.all.id(of))?).ok();
            let hits = truth.iter().filter_map(|of| Some((place(of)? as u32, self.position(of))));
            Example {
                history: asked.len,
                candidates: found.features.clone(),
                hits: hits.collect(),
                truths: truth.len() as u32,
            }
        };
        for (past, future) in moments.into_iter().map(|at| likes.split_at(at)) {
            let (mut asked, next) =
                (self.ask(index, past, future[0].last_ts_ms)?, &future[..horizon.min(future.len())]);
            let found = self.candidates(index, &asked, past, 0)?;
            if !trained.is_empty() && past.len() == trained.len() {
                let whole = example(&asked, &found, future);
                replayed.alone = Some(CHANNELS.map(|(_, channel)| alone(&whole, channel)));
            }
            replayed.examples.push(example(&asked, &found, next));
            // Requests come with a context and without, so the ranker meets both.
            let situation = self.situation(&next[0], has_clock);
            asked.situate(&index.version, &situation);
            if asked.is_situated() {
                let is_alike = |other: Situation| {
                    index.version.known(&other.cues) == asked.context && other.place == situation.place
                };
                let alike: Vec<Positive> =
                    next.iter().copied().filter(|one| is_alike(self.situation(one, has_clock))).collect();
                replayed.examples.push(example(&asked, &self.candidates(index, &asked, past, 0)?, &alike));
            }
        }
        replayed.moments = replayed.examples.len() as u32;
        replayed.examples.retain(|example| !example.hits.is_empty());
        Ok(replayed)
    }
}

/// NDCG by one channel, which finds only what it scores above 0.
fn alone(example: &Example, channel: Feature) -> f64 {
    let scores: Vec<f32> = example.candidates.iter().map(|features| features[channel as usize]).collect();
    let hits = example.hits.iter().copied().filter(|(hit, _)| scores[*hit as usize] > 0.0).collect();
    Example { hits, truths: example.truths, ..Example::default() }.ndcg(&scores)
}

/// Up to about [`MOMENTS`] stored answers of a virtual worker's users, by row.
fn logged(
    index: &HybridIndex,
    (side, input): (&UserSide, &dyn UserInput),
    (vworker, rows): (u16, Range<usize>),
) -> Result<BTreeMap<usize, Vec<Logged>>, Error> {
    let mut rows: Vec<usize> = rows.filter(|row| !side.timelines.users[*row].held_out.is_empty()).collect();
    rows.sort_by_key(|row| side.lots[*row]);
    let (mut found, mut count) = (BTreeMap::new(), 0);
    for row in rows.into_iter().take(LOGGED_USERS_MAX) {
        let user = User::new(side, row);
        let answers = input.clicked(vworker, &user.own.id)?;
        let usable = answers.iter().filter_map(|clicked| user.logged(index, clicked).transpose());
        let usable: Vec<Logged> = usable.take(USER_MOMENTS_MAX).collect::<Result<_, _>>()?;
        count += usable.len();
        found.extend((!usable.is_empty()).then_some((row, usable)));
        if count >= MOMENTS {
            break;
        }
    }
    Ok(found)
}

/// Replays the measured users, the newcomers and the stored answers of a virtual worker.
pub(super) fn vworker(
    index: &HybridIndex,
    (measure, input): (&Measure, &dyn UserInput),
    (vworker, rows): (u16, Range<usize>),
    own: &Own,
) -> Result<Vec<Replayed>, Error> {
    let (side, (mut users, _)) = (&measure.users.side, measure.measured(rows.clone())?);
    let moments = (MOMENTS / users.len().max(1)).clamp(1, USER_MOMENTS_MAX);
    users.extend(rows.clone().filter(|row| side.timelines.users[*row].trained.is_empty()));
    let mut logged = logged(index, (side, input), (vworker, rows))?;
    let mut users: Vec<_> =
        users.into_iter().map(|row| (row, moments, logged.remove(&row).unwrap_or_default())).collect();
    users.extend(logged.into_iter().map(|(row, logged)| (row, 0, logged)));
    let replay = |(row, moments, logged): (usize, usize, Vec<Logged>)| {
        let (half, is_logged_only) = (half_of(side.lots[row]), moments == 0);
        Ok(Replayed { half, logged, is_logged_only, ..User::new(side, row).replay(index, moments, own)? })
    };
    parallel::map(measure.threads, users, replay).into_iter().collect()
}

/// Counts the trained likes of a host's users by cue.
pub(super) fn cued_likes(side: &UserSide, own: &Own) -> Counts {
    let mut counts = Counts::default();
    for (_, rows) in &side.vworkers {
        let mut room = CUED_LIKES_MAX;
        for user in rows.clone().map(|row| User::new(side, row)) {
            let cued = user.own.trained.iter().rev().flat_map(|positive| {
                let (cues, print) = (user.situation(positive, own.clock).cues, user.print(positive));
                let window = user.own.has_order().then(|| window(positive.last_ts_ms, own.trend_days));
                cues.into_iter().chain(window).chain(user.attributes().iter().copied()).map(move |cue| (cue, print))
            });
            let cued: Vec<_> = cued.take(room.min(USER_CUED_LIKES_MAX)).collect();
            room -= cued.len();
            counts.add_user(cued);
        }
    }
    counts
}

/// Ranks for measuring, without a context.
pub(super) struct Ranked {
    pub(super) index: Arc<HybridIndex>,
    /// For each half of the users.
    pub(super) rankers: [Ranker; 2],
}

impl Ranking for Ranked {
    fn lists(&self, measure: &Measure, users: &[usize], _: &[&[u32]], n: usize) -> Result<Vec<Vec<u32>>, Error> {
        let side = &measure.users.side;
        let list = |row: usize| {
            let user = User::new(side, row);
            let now_ms = user.own.held_out.first().map_or(i64::MAX, |next| next.last_ts_ms);
            let asked = user.ask(&self.index, &user.own.trained, now_ms)?;
            let Candidates { numbers, features } = user.candidates(&self.index, &asked, &user.own.trained, n)?;
            let scores = self.rankers[usize::from(half_of(side.lots[row]))].scores(asked.len, &features);
            Ok(merge(numbers.into_iter().zip(scores).collect(), n)
                .into_iter()
                .map(|(number, _)| self.index.trained[number as usize])
                .collect())
        };
        parallel::map(measure.threads, users.to_vec(), list).into_iter().collect()
    }
}
