//! A history and a context as a query.

use super::content_index::ContentEntry;
use super::model::HybridParameters;
use super::window_features::{GroupHash, MAX_WINDOW_LIKES, TimedLike, WindowValues};
use crate::graph::GraphQuery;
use docent_model::arithmetic::{add_scaled, inverse_norm, with_norm};
use docent_model::content::{SparseVector, content_profile};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{RowsByItem, UserFeedback};
use docent_shard::context_features::context_feature;
use docent_types::context::{ContextFeature, EncodedContext, HOUR_KEY, WEEKDAY_KEY, WEEKDAYS};
use docent_types::schema::attribute::AttributeType;
use docent_types::{ItemId, Result};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// Places in the pairs that look at the last two or three likes, and at the last dozen.
pub(super) const LAST: usize = 0;
pub(super) const RECENT: usize = 1;
/// The weight of a like relative to the next newer one.
const RECENCY_DECAYS: [f32; 2] = [0.6, 0.92];
/// The newest likes whose transitions count. Older ones have less than a tenth of the weight together.
const MAX_RECENT_LIKES: [usize; 2] = [8, 32];
/// Terms of the two profiles. On citeulike 256 lose .002 of recall, and 512 half of that.
const MAX_PROFILE_TERMS: [usize; 2] = [384, 96];
/// The newest likes whose content counts. Queries are made on the thread that serves.
const MAX_PROFILE_ITEMS: usize = 256;
/// The newest places of a history that count.
const MAX_LOCATIONS: usize = 16;
const HOUR_MS: i64 = 3_600_000;

/// An item of a history, as its shard describes it.
pub(super) struct ContentPayload<'a> {
    pub(super) row: &'a [f32],
    pub(super) location: Option<[f32; 2]>,
    pub(super) groups: Vec<GroupHash>,
    pub(super) terms: SparseVector,
}

impl<'a> ContentPayload<'a> {
    /// The row, the place (infinite if there is none), the number of groups, the groups, then each term and its weight.
    pub(super) fn pack(
        mut row: Vec<f32>,
        place: Option<[f32; 2]>,
        ContentEntry { groups, terms, .. }: &ContentEntry,
    ) -> Vec<f32> {
        row.extend(place.unwrap_or([f32::INFINITY; 2]));
        row.push(groups.len() as f32);
        row.extend(groups.iter().map(|group| *group as f32));
        row.extend(terms.iter().flat_map(|(term, weight)| [f32::from(*term), *weight]));
        row
    }

    pub(super) fn unpack(packed: &'a [f32], dim: usize) -> Option<ContentPayload<'a>> {
        let (row, rest) = packed.split_at_checked(dim)?;
        let (&[lat, lon, groups], rest) = rest.split_first_chunk()?;
        let (groups, terms) = rest.split_at_checked(groups as usize)?;
        let groups = groups.iter().map(|group| *group as GroupHash).collect();
        let terms = terms.as_chunks().0.iter().map(|[term, weight]| (*term as u16, *weight)).collect();
        Some(ContentPayload { row, location: lat.is_finite().then_some([lat, lon]), groups, terms })
    }

    /// The rows alone of packed items.
    pub(super) fn rows(packed: &RowsByItem, dim: usize) -> RowsByItem {
        packed.iter().filter_map(|(id, packed)| Some((id.clone(), packed.get(..dim)?.to_vec()))).collect()
    }
}

/// A liked item that the version knows.
pub(super) struct LikedItem<'a> {
    /// Its place in [`UserFeedback::liked`].
    pub(super) index: usize,
    pub(super) id: &'a ItemId,
    pub(super) content: ContentPayload<'a>,
    /// Its share of the history under each of the two decays.
    pub(super) recency: [f32; 2],
}

impl<'a> LikedItem<'a> {
    /// Newest first. Likes of one moment share their weights equally.
    pub(super) fn from_feedback(said: &'a UserFeedback, rows: &'a RowsByItem, dim: usize) -> Vec<LikedItem<'a>> {
        let known = said.liked.iter().enumerate().filter_map(|(at, opinion)| {
            let content = ContentPayload::unpack(rows.get(&opinion.item_id)?, dim)?;
            Some(LikedItem { index: at, id: &opinion.item_id, content, recency: [0.0; 2] })
        });
        let (mut liked, time) = (known.collect::<Vec<_>>(), |one: &LikedItem<'_>| said.liked[one.index].last_ms);
        liked.sort_by_key(|one| Reverse(time(one)));
        for (span, decay) in RECENCY_DECAYS.into_iter().enumerate() {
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
pub(super) struct HybridQuery {
    /// Liked items that the version knows.
    pub(super) history_len: u32,
    /// Whether it asks for items like one, and not for what its user takes next.
    pub(super) is_similar: bool,
    pub(super) history: GraphQuery,
    /// Fingerprints of the newest items with their weights.
    pub(super) recent: [Vec<(u64, f32)>; 2],
    /// The user's row of iALS; empty without a history.
    pub(super) vector: Vec<f32>,
    /// The direction of the newest items' rows.
    pub(super) recent_directions: [Vec<f32>; 2],
    /// The content of all likes, and of the last ones.
    pub(super) profiles: [SparseVector; 2],
    pub(super) history_locations: Vec<[f32; 2]>,
    /// Likes in the hour up to the last one.
    pub(super) session_len: u32,
    /// Minutes between the last like and the one before.
    pub(super) gap_minutes: f32,
    /// The window before the last like.
    pub(super) trend: Option<ContextFeature>,
    /// The newest likes, if features are declared. A query is cached with them, and sent with their [`HybridQuery::moment`].
    pub(super) likes: Vec<TimedLike>,
    pub(super) window_values: WindowValues,
    pub(super) attributes: Vec<ContextFeature>,
    pub(super) context: Vec<ContextFeature>,
    pub(super) location: Option<[f32; 2]>,
}

impl HybridQuery {
    /// `rows` has the [packed](Content::pack) items of the history.
    pub(super) fn new(version: &HybridParameters, said: &UserFeedback, rows: &RowsByItem) -> Result<HybridQuery> {
        let dim = version.vectors.encoder.dim();
        let liked = LikedItem::from_feedback(said, rows, dim);
        let recent = |span: usize| {
            liked
                .iter()
                .take(MAX_RECENT_LIKES[span])
                .map(|one| (fingerprint(one.id.as_str()), one.recency[span]))
                .collect()
        };
        let taste = |span: usize| {
            let mut sum = vec![0.0; dim];
            for LikedItem { content, recency, .. } in liked.iter().take_while(|one| one.recency[span] > 0.0) {
                add_scaled(&mut sum, recency[span] * inverse_norm(content.row), content.row);
            }
            with_norm(sum, 1.0)
        };
        let all: Vec<_> = liked.iter().take(MAX_PROFILE_ITEMS).map(|one| (&one.content.terms, 1.0)).collect();
        let last = liked.iter().take(MAX_PROFILE_ITEMS).map(|one| (&one.content.terms, one.recency[LAST]));
        let last: Vec<_> = last.take_while(|(_, weight)| *weight > 0.0).collect();
        let times = liked.iter().map(|one| said.liked[one.index].last_ms);
        let last_ms = times.clone().next().unwrap_or(i64::MAX);
        let mut ages_ms = times.map(|ms| last_ms.saturating_sub(ms));
        Ok(HybridQuery {
            history_len: liked.len() as u32,
            history: GraphQuery::from_feedback(said).unwrap_or_default(),
            recent: [LAST, RECENT].map(recent),
            vector: version.vectors.user_vector(said, &ContentPayload::rows(rows, dim))?.unwrap_or_default(),
            recent_directions: [LAST, RECENT].map(taste),
            profiles: [content_profile(&all, MAX_PROFILE_TERMS[0]), content_profile(&last, MAX_PROFILE_TERMS[1])],
            history_locations: liked.iter().filter_map(|one| one.content.location).take(MAX_LOCATIONS).collect(),
            session_len: ages_ms.clone().take_while(|ms| *ms < HOUR_MS).count() as u32,
            gap_minutes: ages_ms.nth(1).unwrap_or(0) as f32 / 60_000.0,
            trend: version.trend(last_ms),
            likes: if version.vocabulary.windows.features.is_empty() { Vec::new() } else { newest_likes(said, &liked) },
            attributes: version.features_with_priors(&said.attribute_features),
            ..HybridQuery::default()
        })
    }

    /// Counts the declared features for a request at this time.
    #[must_use]
    pub(super) fn with_request_time(mut self, version: &HybridParameters, now_ms: i64) -> HybridQuery {
        self.window_values = version.vocabulary.windows.values_at(&std::mem::take(&mut self.likes), now_ms);
        self
    }

    /// Takes as much of a situation as the version can use.
    pub(super) fn apply_context(&mut self, version: &HybridParameters, situation: &EncodedContext) {
        self.context = version.features_with_priors(&situation.features);
        self.location = situation
            .location
            .filter(|_| version.vocabulary.attribute_types.values().any(|of| *of == AttributeType::Place));
    }

    pub(super) fn has_context(&self) -> bool {
        !self.context.is_empty() || self.location.is_some()
    }

    /// Whether it tells nothing, so that current popularity is the better answer.
    pub(super) fn is_blank(&self) -> bool {
        self.history_len == 0 && self.attributes.is_empty() && !self.has_context()
    }

    pub(super) fn encode(&self) -> Option<EncodedQuery> {
        (!self.is_blank()).then(|| EncodedQuery::new(self))
    }
}

/// The newest likes, also those of items that the version does not know.
fn newest_likes(said: &UserFeedback, known: &[LikedItem<'_>]) -> Vec<TimedLike> {
    let mut likes: Vec<TimedLike> = said.liked.iter().map(|opinion| (opinion.last_ms, Vec::new())).collect();
    known.iter().for_each(|one| likes[one.index].1.clone_from(&one.content.groups));
    likes.sort_by_key(|(time_ms, _)| Reverse(*time_ms));
    likes.truncate(MAX_WINDOW_LIKES);
    likes
}

/// Adds the hour and the weekday (UTC) of a time, unless the situation states its own.
pub(super) fn with_time_features(mut situation: EncodedContext, time_ms: Option<i64>) -> EncodedContext {
    let Some(hours) = time_ms.map(|ms| ms.div_euclid(HOUR_MS)) else { return situation };
    // 1970 began on a Thursday.
    let weekday = WEEKDAYS[(hours.div_euclid(24) + 3).rem_euclid(7) as usize];
    for derived in [context_feature(HOUR_KEY, &hours.rem_euclid(24).to_string()), context_feature(WEEKDAY_KEY, weekday)]
    {
        if situation.features.iter().all(|(key, _)| *key != derived.0) {
            situation.features.push(derived);
        }
    }
    situation
}

/// The window of so many days that a time lies in, as a cue. Windows have the key 0 and ascend with time.
pub(super) fn trend_window(time_ms: i64, days: u16) -> ContextFeature {
    (0, u32::try_from(time_ms.max(0) / (24 * HOUR_MS * i64::from(days.max(1)))).unwrap_or(u32::MAX))
}
