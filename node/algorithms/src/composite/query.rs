//! Builds a [`CompositeQuery`] from a user's history and the request's context.

use super::parameters::ModelParameters;
use super::query_encoding::encode_query;
use crate::channels::graph::GraphQuery;
use crate::channels::imported::channel::ImportedParameters;
use crate::channels::own_history::{OwnHistory, idle_hours};
use crate::channels::{CompositeQuery, LONG_TERM, SHORT_TERM};
use crate::items::ItemEntry;
use crate::ranker::RankerKind;
use crate::windows::{GroupHash, MAX_WINDOW_LIKES, TimedLike};
use docent_feedback::Interaction;
use docent_feedback::context_features::context_feature;
use docent_model::arithmetic::{add_scaled, inverse_norm, with_norm};
use docent_model::content::{SparseVector, content_profile, term_from_float, term_to_float};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{RowsByItem, ServingModel, UserFeedback};
use docent_types::anonymity::SimilarityEvidence;
use docent_types::context::{EncodedContext, HOUR_KEY, WEEKDAY_KEY, WEEKDAYS};
use docent_types::schema::attribute::AttributeType;
use docent_types::text_encoder::TextEmbedding;
use docent_types::{HOUR_MS, ItemId, Result};
use std::cmp::Reverse;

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
/// The number of recent likes whose fragments and unknown terms are used even if they are trained. Those of a whole
/// history would crowd its words out of the profile.
const MAX_LIKES_WITH_ALL_TERMS: usize = 3;
/// The number of recent locations in a history that are used.
const MAX_LOCATIONS: usize = 16;
/// The number of the latest visit's items whose orders are used.
const MAX_VISIT_ITEMS: usize = 32;
/// The weight of the categories and tags that a request's text could name, if its words have 1.
const NAMED_LABELS_WEIGHT: f32 = 0.5;
/// The weight of the embedding of a request's text, if its words have 1. It is a judgement: events do not record texts,
/// so no job can fit it.
const TEXT_EMBEDDING_WEIGHT: f32 = 2.0;

/// What an item shard returns about an item in a user's history.
pub(super) struct ContentPayload<'a> {
    pub(super) row: &'a [f32],
    /// False for a cold-start item.
    pub(super) is_trained: bool,
    pub(super) location: Option<[f32; 2]>,
    pub(super) groups: Vec<GroupHash>,
    pub(super) terms: SparseVector,
}

impl<'a> ContentPayload<'a> {
    /// Packs a payload into floats: the row, the total length of the next two rows, the imported row (empty in a
    /// version without any, and zero for an item without one), the sequence model's row, 1 if the item is trained, the
    /// location (infinite if there is none), the number of groups, the groups, and then each term with its weight.
    pub(super) fn pack(row: &[f32], imported_row: &[f32], sequence_row: &[f32], entry: &ItemEntry) -> Vec<f32> {
        let ItemEntry { location, groups, terms, .. } = entry;
        let optional_len = imported_row.len() + sequence_row.len();
        let mut packed = Vec::with_capacity(row.len() + optional_len + 5 + groups.len() + 2 * terms.len());
        packed.extend_from_slice(row);
        packed.push(optional_len as f32);
        packed.extend_from_slice(imported_row);
        packed.extend_from_slice(sequence_row);
        packed.push(f32::from(entry.is_trained()));
        packed.extend(location.unwrap_or([f32::INFINITY; 2]));
        packed.push(groups.len() as f32);
        packed.extend(groups.iter().map(|group| *group as f32));
        packed.extend(terms.iter().flat_map(|(term, weight)| [term_to_float(*term), *weight]));
        packed
    }

    pub(super) fn unpack(packed: &'a [f32], dim: usize) -> Option<ContentPayload<'a>> {
        let (row, rest) = packed.split_at_checked(dim)?;
        let (_, rest) = split_optional_rows(rest)?;
        let (&[trained, lat, lon, groups], rest) = rest.split_first_chunk()?;
        let (groups, terms) = rest.split_at_checked(groups as usize)?;
        let groups = groups.iter().map(|group| *group as GroupHash).collect();
        let terms = terms.as_chunks().0.iter().map(|[term, weight]| (term_from_float(*term), *weight)).collect();
        Some(ContentPayload {
            row,
            is_trained: trained != 0.0,
            location: lat.is_finite().then_some([lat, lon]),
            groups,
            terms,
        })
    }

    /// Extracts just the rows from packed payloads.
    pub(super) fn rows(packed: &RowsByItem, dim: usize) -> RowsByItem {
        packed.iter().filter_map(|(id, packed)| Some((id.clone(), packed.get(..dim)?.to_vec()))).collect()
    }

    /// Extracts the sequence model's rows of those `ids` that have one.
    pub(super) fn sequence_rows(packed: &RowsByItem, model: &ModelParameters, ids: &[ItemId]) -> RowsByItem {
        let dim = model.vectors.encoder.dim();
        let imported_dim = model.imported.as_ref().map_or(0, ImportedParameters::dim);
        let mut rows = RowsByItem::new();
        for id in ids {
            let found = packed.get(id).and_then(|packed| split_optional_rows(packed.get(dim..)?));
            if let Some(row) = found.and_then(|(rows, _)| rows.get(imported_dim..))
                && !row.is_empty()
            {
                rows.insert(id.clone(), row.to_vec());
            }
        }
        rows
    }

    /// Extracts the imported rows of the items that have one.
    fn imported_rows(packed: &RowsByItem, dim: usize, imported_dim: usize) -> RowsByItem {
        let mut rows = RowsByItem::new();
        for (id, packed) in packed {
            let found = packed.get(dim..).and_then(split_optional_rows);
            if let Some(row) = found.and_then(|(rows, _)| rows.get(..imported_dim))
                && row.iter().any(|value| *value != 0.0)
            {
                rows.insert(id.clone(), row.to_vec());
            }
        }
        rows
    }
}

/// Splits what follows the first row of a packed payload into its other two rows and the rest.
fn split_optional_rows(packed: &[f32]) -> Option<(&[f32], &[f32])> {
    let (len, rest) = packed.split_first()?;
    rest.split_at_checked(*len as usize)
}

/// A liked item for which the version has a row.
pub(super) struct LikedItem<'a> {
    /// The item's index in [`UserFeedback::liked`].
    pub(super) index: usize,
    pub(super) id: &'a ItemId,
    pub(super) content: ContentPayload<'a>,
    /// Its weight in the whole history; see [`relative_weights`].
    pub(super) weight: f32,
    /// Its normalized weight in each of the two spans: its recency times its confidence.
    pub(super) recency: [f32; 2],
}

impl<'a> LikedItem<'a> {
    /// Returns the liked items that have a payload in `rows`, newest first. Likes with the same timestamp share their
    /// recency weights equally.
    pub(super) fn from_feedback(feedback: &'a UserFeedback, rows: &'a RowsByItem, dim: usize) -> Vec<LikedItem<'a>> {
        let weights = relative_weights(&feedback.liked, repeated_confidence);
        let mut liked = Vec::with_capacity(feedback.liked.len());
        for (index, interaction) in feedback.liked.iter().enumerate() {
            if let Some(content) = rows.get(&interaction.item_id).and_then(|packed| ContentPayload::unpack(packed, dim))
            {
                liked.push(LikedItem {
                    index,
                    id: &interaction.item_id,
                    content,
                    weight: weights[index],
                    recency: [0.0; 2],
                });
            }
        }
        let time_ms = |like: &LikedItem<'_>| feedback.liked[like.index].last_ms;
        liked.sort_by_key(|like| Reverse(time_ms(like)));

        for (span, decay) in RECENCY_DECAYS.into_iter().enumerate() {
            let mut weights =
                std::iter::successors(Some(1.0), |weight| Some(weight * decay).filter(|next| *next > 1e-3));
            let mut total = 0.0;
            for simultaneous in liked.chunk_by_mut(|a, b| time_ms(a) == time_ms(b)) {
                let weight = weights.by_ref().take(simultaneous.len()).sum::<f32>() / simultaneous.len() as f32;
                for like in simultaneous {
                    like.recency[span] = weight * feedback.liked[like.index].confidence;
                    total += like.recency[span];
                }
            }
            for like in &mut liked {
                like.recency[span] /= total;
            }
        }
        liked
    }
}

/// Returns an item's confidence times the square root of its number of likes.
fn repeated_confidence(like: &Interaction) -> f64 {
    f64::from(like.confidence) * ((like.earlier_likes.len() + 1) as f64).sqrt()
}

/// Returns the weight of each liked item relative to the mean.
fn relative_weights(liked: &[Interaction], weight: fn(&Interaction) -> f64) -> Vec<f32> {
    let mean = liked.iter().map(weight).sum::<f64>() / liked.len() as f64;
    liked.iter().map(|like| (weight(like) / mean) as f32).collect()
}

impl CompositeQuery {
    /// Builds the query for a user. `rows` holds the [packed](ContentPayload::pack) payloads of the history's items.
    pub(super) fn new(model: &ModelParameters, feedback: &UserFeedback, rows: &RowsByItem) -> Result<CompositeQuery> {
        CompositeQuery::from_history(model, feedback, rows, model.ranker.kind() == RankerKind::Learned)
    }

    fn from_history(
        model: &ModelParameters,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        needs_cosines: bool,
    ) -> Result<CompositeQuery> {
        let dim = model.vectors.encoder.dim();
        let mut liked = LikedItem::from_feedback(feedback, rows, dim);
        let whole_term_count = model.statistics.vocabulary.whole_term_count();
        for like in liked.iter_mut().skip(MAX_LIKES_WITH_ALL_TERMS).filter(|like| like.content.is_trained) {
            like.content.terms.retain(|(term, _)| *term < whole_term_count);
        }

        let profile_items = liked.iter().take(MAX_PROFILE_ITEMS);
        let all_terms: Vec<_> = profile_items.clone().map(|like| (&like.content.terms, like.weight)).collect();
        let weighted_terms = profile_items.map(|like| (&like.content.terms, like.recency[SHORT_TERM]));
        let last_terms: Vec<_> = weighted_terms.take_while(|(_, weight)| *weight > 0.0).collect();
        let mut query = CompositeQuery {
            history_len: liked.len() as u32,
            has_trained_item: liked.iter().any(|like| like.content.is_trained),
            history: GraphQuery::from_feedback(feedback).unwrap_or_default(),
            vector: model.vectors.user_vector(feedback, rows)?.unwrap_or_default(),
            profile: content_profile(&all_terms, MAX_PROFILE_TERMS),
            recent_profile: content_profile(&last_terms, MAX_RECENT_PROFILE_TERMS),
            history_locations: liked.iter().filter_map(|like| like.content.location).take(MAX_LOCATIONS).collect(),
            likes: if model.statistics.windows.features.is_empty() {
                Vec::new()
            } else {
                newest_likes(feedback, &liked)
            },
            attributes: model.features_with_priors(&feedback.attribute_features),
            preferred_terms: model.preferred_terms(&feedback.attribute_features, &liked),
            ..CompositeQuery::default()
        };
        if let Some(sequence) = &model.sequence {
            let rows = ContentPayload::sequence_rows(rows, model, &sequence.required_rows(feedback));
            query.sequence_vector = sequence.user_vector(feedback, &rows)?.unwrap_or_default();
        }
        if let Some(imported) = &model.imported {
            query.imported =
                imported.build_query(feedback, &ContentPayload::imported_rows(rows, dim, imported.dim()))?;
        }
        if let Some(ratings) = &model.ratings {
            let sources = query.history.sources();
            query.rating_vector = Some(ratings.fold_in(sources.liked, sources.disliked));
        }
        let ranker = model.ranker.kind();
        if ranker == RankerKind::Learned {
            query.recent = [SHORT_TERM, LONG_TERM].map(|span| recent_fingerprints(&liked, span));
        }
        if needs_cosines {
            query.recent_directions = [SHORT_TERM, LONG_TERM].map(|span| recent_direction(&liked, span, dim));
        }
        query.add_own_history(&feedback.liked, ranker);
        Ok(query)
    }

    /// Adds the weights, visits and repeats of the liked items.
    fn add_own_history(&mut self, liked: &[Interaction], ranker: RankerKind) {
        let own = OwnHistory::new(liked);
        let weights = match ranker {
            RankerKind::Learned => relative_weights(liked, repeated_confidence),
            RankerKind::Blend => relative_weights(liked, |like| like.confidence.into()),
        };
        let fingerprints: Vec<u64> = liked.iter().map(|like| fingerprint(like.item_id.as_str())).collect();
        let mut indexes = Vec::from_iter(0..liked.len());
        indexes.sort_unstable_by_key(|index| fingerprints[*index]);
        self.past_likes = indexes.iter().map(|index| own.items[*index]).collect();
        if weights.iter().any(|weight| *weight != 1.0) {
            self.history_weights = indexes.iter().map(|index| weights[*index]).collect();
        }

        if ranker == RankerKind::Blend {
            // A blend has learned nothing about repeats. It sets a user's own items apart only if they never return to
            // any.
            if own.repeat_share > 0.0 {
                self.past_likes.clear();
            }
            return;
        }
        indexes.retain(|index| own.items[*index].is_in_last_visit);
        indexes.sort_by_key(|index| Reverse(liked[*index].last_ms));
        indexes.truncate(MAX_VISIT_ITEMS);
        let total: f32 = indexes.iter().map(|index| liked[*index].confidence).sum();
        self.last_visit =
            indexes.iter().map(|index| (fingerprints[*index], liked[*index].confidence / total)).collect();
        self.last_visit_len = own.last_visit_len;
        self.repeat_share = own.repeat_share;
        self.last_like_ms = own.last_ms;
    }

    /// Builds the query for the items that are similar to one with this [packed](ContentPayload::pack) payload. It is that
    /// of a history of this item, without what `evidence` does not allow.
    pub(super) fn for_similar_items(
        model: &ModelParameters,
        id: &str,
        payload: Vec<f32>,
        viewed_positives: u32,
        evidence: SimilarityEvidence,
    ) -> Result<CompositeQuery> {
        let item_id = ItemId::new(id)?;
        let rows = RowsByItem::from([(item_id.clone(), payload)]);
        let liked = vec![Interaction::new(item_id, 1.0, 0)];
        let query =
            CompositeQuery::from_history(model, &UserFeedback { liked, ..UserFeedback::default() }, &rows, true)?;

        let is_public = evidence == SimilarityEvidence::SharedPairsAndContent;
        if evidence == SimilarityEvidence::All || is_public {
            return Ok(CompositeQuery {
                similarity_evidence: Some(SimilarityEvidence::All),
                is_public,
                viewed_positives,
                seeks_nearby_alternatives: model
                    .similarity
                    .as_ref()
                    .is_some_and(|scorer| scorer.travel_range.is_some()),
                sequence_vector: Vec::new(),
                imported: None,
                ..query
            }
            .with_similarity_profiles(model));
        }
        let uses_orders = evidence.includes_pairs() && model.similarity.is_some();
        Ok(CompositeQuery {
            history_len: query.history_len,
            similarity_evidence: Some(evidence),
            history: if evidence.includes_pairs() { query.history } else { GraphQuery::default() },
            last_visit: if uses_orders { query.last_visit } else { Vec::new() },
            profile: query.profile,
            ..CompositeQuery::default()
        }
        .with_similarity_profiles(model))
    }

    fn with_similarity_profiles(mut self, model: &ModelParameters) -> CompositeQuery {
        if let Some(scorer) = &model.similarity {
            scorer.reweight_profiles(&mut self, &model.statistics);
        }
        self
    }

    /// Builds the query for the items whose content is like a text, or returns `None` if that has no usable word.
    pub(super) fn for_text(
        model: &ModelParameters,
        text: &str,
        embedding: Option<&TextEmbedding>,
    ) -> Option<CompositeQuery> {
        let [words, labels] = model.statistics.text_vectors(text);
        let embedding = embedding.filter(|_| !words.is_empty());
        let axes = embedding.map(|embedding| model.statistics.embedding_vector(embedding)).unwrap_or_default();
        let mut vectors = vec![(&words, 1.0), (&labels, NAMED_LABELS_WEIGHT)];
        if !axes.is_empty() {
            vectors.push((&axes, TEXT_EMBEDDING_WEIGHT));
        }
        let profile = content_profile(&vectors, MAX_PROFILE_TERMS);
        let query = CompositeQuery {
            history_len: 1,
            similarity_evidence: Some(SimilarityEvidence::ContentOnly),
            profile,
            ..CompositeQuery::default()
        };
        (!query.profile.is_empty()).then(|| query.with_similarity_profiles(model))
    }

    /// Returns true for a similar-items query under an anonymity threshold, or by content alone.
    pub(super) fn is_anonymous_similarity(&self) -> bool {
        self.similarity_evidence.is_some_and(|evidence| evidence != SimilarityEvidence::All)
    }

    /// Computes what depends on the time, for a request at `now_ms`.
    #[must_use]
    pub(super) fn with_request_time(mut self, model: &ModelParameters, now_ms: i64) -> CompositeQuery {
        self.window_values = model.statistics.windows.values_at(&std::mem::take(&mut self.likes), now_ms);
        self.idle_hours = self.last_like_ms.map_or(0.0, |last_ms| idle_hours(last_ms, now_ms));
        self.counts_time_ms = Some(now_ms);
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
        let has_attributes = !self.attributes.is_empty() || !self.preferred_terms.by_attribute.is_empty();
        self.history_len == 0 && !has_attributes && !self.has_context() && self.imported.is_none()
    }

    pub(super) fn encode(&self) -> Option<EncodedQuery> {
        (!self.is_blank()).then(|| encode_query(self))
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
