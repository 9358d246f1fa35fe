//! The query of a composite model, which summarizes a user's history and the request's context for the item shards.

use super::items::ItemEntry;
use super::parameters::ModelParameters;
use crate::channels::graph::GraphQuery;
use crate::ranker::features::windows::{GroupHash, MAX_WINDOW_LIKES, TimedLike, WindowValues};
use docent_model::arithmetic::{add_scaled, inverse_norm, with_norm};
use docent_model::content::{SparseVector, content_profile};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{RowsByItem, UserFeedback};
use docent_shard::context_features::context_feature;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::context::{ContextFeature, EncodedContext, HOUR_KEY, WEEKDAY_KEY, WEEKDAYS};
use docent_types::schema::attribute::AttributeType;
use docent_types::{ItemId, Result};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;

/// The index of the short recency span, about two or three likes, in the arrays that have a value per span.
pub(crate) const SHORT_TERM: usize = 0;
/// The index of the long recency span, about a dozen likes.
pub(crate) const LONG_TERM: usize = 1;
/// The weight of a like relative to the next newer one.
const RECENCY_DECAYS: [f32; 2] = [0.6, 0.92];
/// The number of likes per span whose transitions are used. All older likes together have less than 10 % of the weight.
const MAX_RECENT_LIKES: [usize; 2] = [8, 32];
/// The number of terms in the content profile of a history. On CiteULike, 256 terms lose 0.002 of recall, and 512 lose half as
/// much.
const MAX_PROFILE_TERMS: usize = 384;
/// The number of terms in the content profile of the last likes.
const MAX_RECENT_PROFILE_TERMS: usize = 96;
/// The number of recent likes whose content is used. It is bounded because queries are built on the serving thread.
const MAX_PROFILE_ITEMS: usize = 256;
/// The number of recent locations in a history that are used.
const MAX_LOCATIONS: usize = 16;
const HOUR_MS: i64 = 3_600_000;

/// What an item shard returns about an item in a user's history.
pub(super) struct ContentPayload<'a> {
    pub(super) row: &'a [f32],
    pub(super) location: Option<[f32; 2]>,
    pub(super) groups: Vec<GroupHash>,
    pub(super) terms: SparseVector,
}

impl<'a> ContentPayload<'a> {
    /// Packs a payload into floats: the row, the location (infinite if there is none), the number of groups, the
    /// groups, and then each term with its weight.
    pub(super) fn pack(row: &[f32], entry: &ItemEntry) -> Vec<f32> {
        let ItemEntry { location, groups, terms, .. } = entry;
        let mut packed = Vec::with_capacity(row.len() + 3 + groups.len() + 2 * terms.len());
        packed.extend_from_slice(row);
        packed.extend(location.unwrap_or([f32::INFINITY; 2]));
        packed.push(groups.len() as f32);
        packed.extend(groups.iter().map(|group| *group as f32));
        packed.extend(terms.iter().flat_map(|(term, weight)| [*term as f32, *weight]));
        packed
    }

    pub(super) fn unpack(packed: &'a [f32], dim: usize) -> Option<ContentPayload<'a>> {
        let (row, rest) = packed.split_at_checked(dim)?;
        let (&[lat, lon, groups], rest) = rest.split_first_chunk()?;
        let (groups, terms) = rest.split_at_checked(groups as usize)?;
        let groups = groups.iter().map(|group| *group as GroupHash).collect();
        let terms = terms.as_chunks().0.iter().map(|[term, weight]| (*term as u32, *weight)).collect();
        Some(ContentPayload { row, location: lat.is_finite().then_some([lat, lon]), groups, terms })
    }

    /// Extracts just the rows from packed payloads.
    pub(super) fn rows(packed: &RowsByItem, dim: usize) -> RowsByItem {
        packed.iter().filter_map(|(id, packed)| Some((id.clone(), packed.get(..dim)?.to_vec()))).collect()
    }
}

/// A liked item for which the version has a row.
pub(super) struct LikedItem<'a> {
    /// The item's index in [`UserFeedback::liked`].
    pub(super) index: usize,
    pub(super) id: &'a ItemId,
    pub(super) content: ContentPayload<'a>,
    /// Its normalized recency weight in each of the two spans.
    pub(super) recency: [f32; 2],
}

impl<'a> LikedItem<'a> {
    /// Returns the liked items that have a payload in `rows`, newest first. Likes with the same timestamp share their
    /// recency weights equally.
    pub(super) fn from_feedback(feedback: &'a UserFeedback, rows: &'a RowsByItem, dim: usize) -> Vec<LikedItem<'a>> {
        let mut liked = Vec::new();
        for (index, interaction) in feedback.liked.iter().enumerate() {
            if let Some(content) = rows.get(&interaction.item_id).and_then(|packed| ContentPayload::unpack(packed, dim))
            {
                liked.push(LikedItem { index, id: &interaction.item_id, content, recency: [0.0; 2] });
            }
        }
        let time_ms = |like: &LikedItem<'_>| feedback.liked[like.index].last_ms;
        liked.sort_by_key(|like| Reverse(time_ms(like)));

        for (span, decay) in RECENCY_DECAYS.into_iter().enumerate() {
            let mut weights =
                std::iter::successors(Some(1.0), |weight| Some(weight * decay).filter(|next| *next > 1e-3));
            let total: f32 = weights.clone().take(liked.len()).sum();
            for simultaneous in liked.chunk_by_mut(|a, b| time_ms(a) == time_ms(b)) {
                let weight =
                    weights.by_ref().take(simultaneous.len()).sum::<f32>() / (total * simultaneous.len() as f32);
                for like in simultaneous {
                    like.recency[span] = weight;
                }
            }
        }
        liked
    }
}

/// Everything that a shard needs to compute a candidate's features.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CompositeQuery {
    /// The number of liked items that the version knows.
    pub(crate) history_len: u32,
    /// What a similar-items query may use. It is `None` for a user's recommendations.
    pub(crate) similarity_evidence: Option<SimilarityEvidence>,
    pub(crate) history: GraphQuery,
    /// For each span, the fingerprints of the most recent items with their recency weights.
    pub(crate) recent: [Vec<(u64, f32)>; 2],
    /// The user's iALS vector. Empty if there is no history.
    pub(crate) vector: Vec<f32>,
    /// For each span, the unit vector of the recency-weighted mean of the items' normalized rows.
    pub(crate) recent_directions: [Vec<f32>; 2],
    /// The TF-IDF profile of the whole history.
    pub(crate) profile: SparseVector,
    /// The TF-IDF profile of the last likes.
    pub(crate) recent_profile: SparseVector,
    /// The latitude and longitude of the most recent items that have a location.
    pub(crate) history_locations: Vec<[f32; 2]>,
    /// The number of likes in the hour that ends with the last like.
    pub(crate) session_len: u32,
    /// Minutes between the last like and the one before.
    pub(crate) gap_minutes: f32,
    /// The last complete trend window before the last like.
    pub(crate) trend: Option<ContextFeature>,
    /// The most recent likes, if the schema declares window features. A cached query holds them. Before the query is
    /// sent, [`CompositeQuery::with_request_time`] replaces them by `window_values`.
    pub(crate) likes: Vec<TimedLike>,
    pub(crate) window_values: WindowValues,
    pub(crate) attributes: Vec<ContextFeature>,
    pub(crate) context: Vec<ContextFeature>,
    pub(crate) location: Option<[f32; 2]>,
}

impl CompositeQuery {
    /// Builds the query for a user. `rows` holds the [packed](ContentPayload::pack) payloads of the history's items.
    pub(super) fn new(model: &ModelParameters, feedback: &UserFeedback, rows: &RowsByItem) -> Result<CompositeQuery> {
        let dim = model.vectors.encoder.dim();
        let liked = LikedItem::from_feedback(feedback, rows, dim);

        let profile_items = liked.iter().take(MAX_PROFILE_ITEMS);
        let all_terms: Vec<_> = profile_items.clone().map(|like| (&like.content.terms, 1.0)).collect();
        let weighted_terms = profile_items.map(|like| (&like.content.terms, like.recency[SHORT_TERM]));
        let last_terms: Vec<_> = weighted_terms.take_while(|(_, weight)| *weight > 0.0).collect();
        let times = liked.iter().map(|like| feedback.liked[like.index].last_ms);
        let last_ms = times.clone().next().unwrap_or(i64::MAX);
        let mut ages_ms = times.map(|ms| last_ms.saturating_sub(ms));
        Ok(CompositeQuery {
            history_len: liked.len() as u32,
            history: GraphQuery::from_feedback(feedback).unwrap_or_default(),
            recent: [SHORT_TERM, LONG_TERM].map(|span| recent_fingerprints(&liked, span)),
            vector: model.vectors.user_vector(feedback, &ContentPayload::rows(rows, dim))?.unwrap_or_default(),
            recent_directions: [SHORT_TERM, LONG_TERM].map(|span| recent_direction(&liked, span, dim)),
            profile: content_profile(&all_terms, MAX_PROFILE_TERMS),
            recent_profile: content_profile(&last_terms, MAX_RECENT_PROFILE_TERMS),
            history_locations: liked.iter().filter_map(|like| like.content.location).take(MAX_LOCATIONS).collect(),
            session_len: ages_ms.clone().take_while(|ms| *ms < HOUR_MS).count() as u32,
            gap_minutes: ages_ms.nth(1).unwrap_or(0) as f32 / 60_000.0,
            trend: model.trend(last_ms),
            likes: if model.statistics.windows.features.is_empty() {
                Vec::new()
            } else {
                newest_likes(feedback, &liked)
            },
            attributes: model.features_with_priors(&feedback.attribute_features),
            ..CompositeQuery::default()
        })
    }

    /// Turns the query of a history of one item into the query for similar items, and drops what it may not use.
    #[must_use]
    pub(super) fn into_similar_items_query(self, evidence: SimilarityEvidence) -> CompositeQuery {
        let similarity_evidence = Some(evidence);
        if evidence == SimilarityEvidence::All {
            return CompositeQuery { similarity_evidence, ..self };
        }
        CompositeQuery {
            history_len: self.history_len,
            similarity_evidence,
            history: if evidence.includes_pairs() { self.history } else { GraphQuery::default() },
            profile: self.profile,
            ..CompositeQuery::default()
        }
    }

    /// Returns true for a similar-items query under an anonymity threshold.
    pub(super) fn is_anonymous_similarity(&self) -> bool {
        self.similarity_evidence.is_some_and(|evidence| evidence != SimilarityEvidence::All)
    }

    /// Computes the window features for a request at `now_ms`.
    #[must_use]
    pub(super) fn with_request_time(mut self, model: &ModelParameters, now_ms: i64) -> CompositeQuery {
        self.window_values = model.statistics.windows.values_at(&std::mem::take(&mut self.likes), now_ms);
        self
    }

    /// Adds the context features that have a prior, and the location if the schema gives items one.
    pub(super) fn apply_context(&mut self, model: &ModelParameters, context: &EncodedContext) {
        self.context = model.features_with_priors(&context.features);
        let has_locations = model.statistics.attribute_types.values().any(|kind| *kind == AttributeType::Place);
        self.location = context.location.filter(|_| has_locations);
    }

    pub(super) fn has_context(&self) -> bool {
        !self.context.is_empty() || self.location.is_some()
    }

    /// Returns true if the query has nothing to personalize by, in which case current popularity is the better
    /// response.
    pub(super) fn is_blank(&self) -> bool {
        self.history_len == 0 && self.attributes.is_empty() && !self.has_context()
    }

    pub(super) fn encode(&self) -> Option<EncodedQuery> {
        (!self.is_blank()).then(|| EncodedQuery::new(self))
    }
}

/// Returns the fingerprints and recency weights of the most recent likes in a span.
fn recent_fingerprints(liked: &[LikedItem<'_>], span: usize) -> Vec<(u64, f32)> {
    liked.iter().take(MAX_RECENT_LIKES[span]).map(|like| (fingerprint(like.id.as_str()), like.recency[span])).collect()
}

/// Returns the unit vector of the recency-weighted sum of the likes' normalized rows.
fn recent_direction(liked: &[LikedItem<'_>], span: usize, dim: usize) -> Vec<f32> {
    let mut sum = vec![0.0; dim];
    for LikedItem { content, recency, .. } in liked.iter().take_while(|like| like.recency[span] > 0.0) {
        add_scaled(&mut sum, recency[span] * inverse_norm(content.row), content.row);
    }
    with_norm(sum, 1.0)
}

/// Returns the most recent likes, including those of items that the version does not know, which have no groups.
fn newest_likes(feedback: &UserFeedback, known: &[LikedItem<'_>]) -> Vec<TimedLike> {
    let mut likes: Vec<TimedLike> = feedback.liked.iter().map(|like| (like.last_ms, Vec::new())).collect();
    for like in known {
        likes[like.index].1.clone_from(&like.content.groups);
    }
    likes.sort_by_key(|(time_ms, _)| Reverse(*time_ms));
    likes.truncate(MAX_WINDOW_LIKES);
    likes
}

/// Adds the hour and the weekday (UTC) of `time_ms` to a context, unless it already has those keys.
pub(super) fn with_time_features(mut context: EncodedContext, time_ms: Option<i64>) -> EncodedContext {
    let Some(hours) = time_ms.map(|ms| ms.div_euclid(HOUR_MS)) else { return context };
    // 1970 began on a Thursday.
    let weekday = WEEKDAYS[(hours.div_euclid(24) + 3).rem_euclid(7) as usize];
    for derived in [context_feature(HOUR_KEY, &hours.rem_euclid(24).to_string()), context_feature(WEEKDAY_KEY, weekday)]
    {
        if context.features.iter().all(|(key, _)| *key != derived.0) {
            context.features.push(derived);
        }
    }
    context
}

/// Returns the trend window of `days` days that contains `time_ms`, as a context feature. Windows have key 0, and their
/// values increase with time.
pub(super) fn trend_window(time_ms: i64, days: u16) -> ContextFeature {
    (0, u32::try_from(time_ms.max(0) / (24 * HOUR_MS * i64::from(days.max(1)))).unwrap_or(u32::MAX))
}
