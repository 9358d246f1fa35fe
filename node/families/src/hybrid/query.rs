//! A history and a context as a query.

use super::catalogue::Entry;
use super::version::Version;
use super::windows::{Group, LIKES_MAX, Like, Moment};
use crate::graph::History;
use docent_model::arithmetic::{add_scaled, inverse_norm, with_norm};
use docent_model::content::{Sparse, profile};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::Query;
use docent_serving::family::{Rows, Said};
use docent_shard::cues::cue;
use docent_types::context::{Cue, HOUR, Situation, WEEKDAY, WEEKDAYS};
use docent_types::schema::attribute::AttributeType;
use docent_types::{ItemId, Result};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// Places in the pairs that look at the last two or three likes, and at the last dozen.
pub(super) const LAST: usize = 0;
pub(super) const LATELY: usize = 1;
/// The weight of a like relative to the next newer one.
const RECENCY: [f32; 2] = [0.6, 0.92];
/// The newest likes whose transitions count. Older ones have less than a tenth of the weight together.
const RECENT_MAX: [usize; 2] = [8, 32];
/// Terms of the two profiles. On citeulike 256 lose .002 of recall, and 512 half of that.
const PROFILE_TERMS_MAX: [usize; 2] = [384, 96];
/// The newest likes whose content counts. Queries are made on the thread that serves.
const PROFILE_ITEMS_MAX: usize = 256;
/// The newest places of a history that count.
const PLACES_MAX: usize = 16;
const HOUR_MS: i64 = 3_600_000;

/// An item of a history, as its shard describes it.
pub(super) struct Content<'a> {
    pub(super) row: &'a [f32],
    pub(super) place: Option<[f32; 2]>,
    pub(super) groups: Vec<Group>,
    pub(super) terms: Sparse,
}

impl<'a> Content<'a> {
    /// The row, the place (infinite if there is none), the number of groups, the groups, then each term and its weight.
    pub(super) fn pack(mut row: Vec<f32>, place: Option<[f32; 2]>, Entry { groups, terms, .. }: &Entry) -> Vec<f32> {
        row.extend(place.unwrap_or([f32::INFINITY; 2]));
        row.push(groups.len() as f32);
        row.extend(groups.iter().map(|group| *group as f32));
        row.extend(terms.iter().flat_map(|(term, weight)| [f32::from(*term), *weight]));
        row
    }

    pub(super) fn unpack(packed: &'a [f32], dim: usize) -> Option<Content<'a>> {
        let (row, rest) = packed.split_at_checked(dim)?;
        let (&[lat, lon, groups], rest) = rest.split_first_chunk()?;
        let (groups, terms) = rest.split_at_checked(groups as usize)?;
        let groups = groups.iter().map(|group| *group as Group).collect();
        let terms = terms.as_chunks().0.iter().map(|[term, weight]| (*term as u16, *weight)).collect();
        Some(Content { row, place: lat.is_finite().then_some([lat, lon]), groups, terms })
    }

    /// The rows alone of packed items.
    pub(super) fn rows(packed: &Rows, dim: usize) -> Rows {
        packed.iter().filter_map(|(id, packed)| Some((id.clone(), packed.get(..dim)?.to_vec()))).collect()
    }
}

/// A liked item that the version knows.
pub(super) struct Liked<'a> {
    /// Its place in [`Said::liked`].
    pub(super) at: usize,
    pub(super) id: &'a ItemId,
    pub(super) content: Content<'a>,
    /// Its share of the history under each of the two decays.
    pub(super) recency: [f32; 2],
}

impl<'a> Liked<'a> {
    /// Newest first. Likes of one moment share their weights equally.
    pub(super) fn all(said: &'a Said, rows: &'a Rows, dim: usize) -> Vec<Liked<'a>> {
        let known = said.liked.iter().enumerate().filter_map(|(at, opinion)| {
            let content = Content::unpack(rows.get(&opinion.item_id)?, dim)?;
            Some(Liked { at, id: &opinion.item_id, content, recency: [0.0; 2] })
        });
        let (mut liked, time) = (known.collect::<Vec<_>>(), |one: &Liked<'_>| said.liked[one.at].last_ms);
        liked.sort_by_key(|one| Reverse(time(one)));
        for (span, decay) in RECENCY.into_iter().enumerate() {
            let mut weights =
                std::iter::successors(Some(1.0), |weight| Some(weight * decay).filter(|next| *next > 1e-3));
            let total: f32 = weights.clone().take(liked.len()).sum();
            for moment in liked.chunk_by_mut(|a, b| time(a) == time(b)) {
                let share = weights.by_ref().take(moment.len()).sum::<f32>() / (total * moment.len() as f32);
                moment.iter_mut().for_each(|one| one.recency[span] = share);
            }
        }
        liked
    }
}

/// Everything that a shard needs to compute a candidate's features.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Asked {
    /// Liked items that the version knows.
    pub(super) len: u32,
    /// Whether it asks for items like one, and not for what its user takes next.
    pub(super) is_similar: bool,
    pub(super) history: History,
    /// Fingerprints of the newest items with their weights.
    pub(super) recent: [Vec<(u64, f32)>; 2],
    /// The user's row of iALS; empty without a history.
    pub(super) vector: Vec<f32>,
    /// The direction of the newest items' rows.
    pub(super) tastes: [Vec<f32>; 2],
    /// The content of all likes, and of the last ones.
    pub(super) profiles: [Sparse; 2],
    pub(super) places: Vec<[f32; 2]>,
    /// Likes in the hour up to the last one.
    pub(super) session: u32,
    /// Minutes between the last like and the one before.
    pub(super) gap: f32,
    /// The window before the last like.
    pub(super) trend: Option<Cue>,
    /// The newest likes, if features are declared. A query is cached with them, and sent with their [`Asked::moment`].
    pub(super) likes: Vec<Like>,
    pub(super) moment: Moment,
    pub(super) attributes: Vec<Cue>,
    pub(super) context: Vec<Cue>,
    pub(super) place: Option<[f32; 2]>,
}

impl Asked {
    /// `rows` has the [packed](Content::pack) items of the history.
    pub(super) fn new(version: &Version, said: &Said, rows: &Rows) -> Result<Asked> {
        let dim = version.vectors.fold.dim();
        let liked = Liked::all(said, rows, dim);
        let recent = |span: usize| {
            liked.iter().take(RECENT_MAX[span]).map(|one| (fingerprint(one.id.as_str()), one.recency[span])).collect()
        };
        let taste = |span: usize| {
            let mut sum = vec![0.0; dim];
            for Liked { content, recency, .. } in liked.iter().take_while(|one| one.recency[span] > 0.0) {
                add_scaled(&mut sum, recency[span] * inverse_norm(content.row), content.row);
            }
            with_norm(sum, 1.0)
        };
        let all: Vec<_> = liked.iter().take(PROFILE_ITEMS_MAX).map(|one| (&one.content.terms, 1.0)).collect();
        let last = liked.iter().take(PROFILE_ITEMS_MAX).map(|one| (&one.content.terms, one.recency[LAST]));
        let last: Vec<_> = last.take_while(|(_, weight)| *weight > 0.0).collect();
        let times = liked.iter().map(|one| said.liked[one.at].last_ms);
        let last_ms = times.clone().next().unwrap_or(i64::MAX);
        let mut ages_ms = times.map(|ms| last_ms.saturating_sub(ms));
        Ok(Asked {
            len: liked.len() as u32,
            history: History::of(said).unwrap_or_default(),
            recent: [LAST, LATELY].map(recent),
            vector: version.vectors.vector(said, &Content::rows(rows, dim))?.unwrap_or_default(),
            tastes: [LAST, LATELY].map(taste),
            profiles: [profile(&all, PROFILE_TERMS_MAX[0]), profile(&last, PROFILE_TERMS_MAX[1])],
            places: liked.iter().filter_map(|one| one.content.place).take(PLACES_MAX).collect(),
            session: ages_ms.clone().take_while(|ms| *ms < HOUR_MS).count() as u32,
            gap: ages_ms.nth(1).unwrap_or(0) as f32 / 60_000.0,
            trend: version.trend(last_ms),
            likes: if version.lexicon.windows.features.is_empty() { Vec::new() } else { likes(said, &liked) },
            attributes: version.known(&said.cues),
            ..Asked::default()
        })
    }

    /// Counts the declared features for a request at this time.
    #[must_use]
    pub(super) fn at(mut self, version: &Version, now_ms: i64) -> Asked {
        self.moment = version.lexicon.windows.at(&std::mem::take(&mut self.likes), now_ms);
        self
    }

    /// Takes as much of a situation as the version can use.
    pub(super) fn situate(&mut self, version: &Version, situation: &Situation) {
        self.context = version.known(&situation.cues);
        self.place =
            situation.place.filter(|_| version.lexicon.declared.values().any(|of| *of == AttributeType::Place));
    }

    pub(super) fn is_situated(&self) -> bool {
        !self.context.is_empty() || self.place.is_some()
    }

    /// Whether it tells nothing, so that current popularity is the better answer.
    pub(super) fn is_blank(&self) -> bool {
        self.len == 0 && self.attributes.is_empty() && !self.is_situated()
    }

    pub(super) fn encode(&self) -> Option<Query> {
        (!self.is_blank()).then(|| Query::new(self))
    }
}

/// The newest likes, also those of items that the version does not know.
fn likes(said: &Said, known: &[Liked<'_>]) -> Vec<Like> {
    let mut likes: Vec<Like> = said.liked.iter().map(|opinion| (opinion.last_ms, Vec::new())).collect();
    known.iter().for_each(|one| likes[one.at].1.clone_from(&one.content.groups));
    likes.sort_by_key(|(time_ms, _)| Reverse(*time_ms));
    likes.truncate(LIKES_MAX);
    likes
}

/// Adds the hour and the weekday (UTC) of a time, unless the situation states its own.
pub(super) fn timed(mut situation: Situation, time_ms: Option<i64>) -> Situation {
    let Some(hours) = time_ms.map(|ms| ms.div_euclid(HOUR_MS)) else { return situation };
    // 1970 began on a Thursday.
    let weekday = WEEKDAYS[(hours.div_euclid(24) + 3).rem_euclid(7) as usize];
    for derived in [cue(HOUR, &hours.rem_euclid(24).to_string()), cue(WEEKDAY, weekday)] {
        if situation.cues.iter().all(|(key, _)| *key != derived.0) {
            situation.cues.push(derived);
        }
    }
    situation
}

/// The window of so many days that a time lies in, as a cue. Windows have the key 0 and ascend with time.
pub(super) fn window(time_ms: i64, days: u16) -> Cue {
    (0, u32::try_from(time_ms.max(0) / (24 * HOUR_MS * i64::from(days.max(1)))).unwrap_or(u32::MAX))
}
