//! The hybrid's global part, and the serving model that every node builds from it.

use super::features::{FACTORS_UNIT, GRAPH_UNIT, HybridScorer, NEXT_UNITS, nats};
use super::index::HybridIndex;
use super::query::{self, ContentPayload, HybridQuery, LikedItem, RECENT};
use super::term_extraction::{ItemAttributeTypes, extract_terms};
use super::window_features::FeatureWindows;
use crate::channels::graph::serving::weights_payload;
use crate::channels::ials::IalsAlgorithm;
use crate::part::{self, GlobalPart, HybridPart, ItemContent};
use crate::channels::vectors::{VectorAlgorithm, VectorParameters, retriever::ColdStartVectors};
use docent_model::content::{SparseVector, Vocabulary, similarity};
use docent_model::embedding::PcaProjection;
use docent_model::priors::ContextPrior;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, Retriever, RowsByItem, ServingModel, ShardItems, UserFeedback,
};
use docent_shard::context_features;
use docent_types::context::{ContextFeature, LOCATION_KEY, RequestContext};
use docent_types::item::Item;
use docent_types::{ItemId, Result};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// What a version has learned about content, context and time.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HybridVocabulary {
    /// The attribute types at training time. A schema change takes effect with the next version.
    pub(super) attribute_types: ItemAttributeTypes,
    /// Reduces item embeddings so that they can be indexed as terms.
    pub(super) projection: PcaProjection,
    pub(super) vocabulary: Vocabulary,
    /// Item popularity conditional on each context feature, user attribute and trend window.
    pub(super) priors: BTreeMap<ContextFeature, ContextPrior>,
    /// True if the hour and the weekday are context features (the `time_context` setting).
    pub(super) has_clock: bool,
    pub(super) trend_days: u16,
    pub(super) windows: FeatureWindows,
}

impl HybridVocabulary {
    pub(super) fn extract_terms(&self, item: &Item) -> ItemContent {
        extract_terms(item, &self.attribute_types, &self.windows.features)
    }

    /// Returns the priors of those `features` that have one.
    pub(super) fn priors_for(&self, features: &[ContextFeature]) -> Vec<&ContextPrior> {
        features.iter().filter_map(|feature| self.priors.get(feature)).collect()
    }

    /// Returns an item's TF-IDF vector.
    pub(super) fn tf_idf_vector(&self, content: &ItemContent) -> SparseVector {
        self.vocabulary.vector(&content.all_terms(&self.projection))
    }
}

/// The global part of a hybrid.
#[derive(Serialize, Deserialize)]
pub(super) struct HybridGlobal {
    pub(super) vocabulary: HybridVocabulary,
    pub(super) scoring: HybridScorer,
    /// The global part of iALS.
    pub(super) factors: Vec<u8>,
}

impl GlobalPart for HybridGlobal {
    const CODE: u8 = 7;

    fn validate(&self) -> Result<(), part::PartFormatError> {
        let HybridVocabulary { projection, vocabulary, priors, .. } = &self.vocabulary;
        let dim = IalsAlgorithm.load_parameters(&self.factors)?.encoder.dim();
        let is_valid = projection.is_valid()
            && vocabulary.is_valid(dim)
            && priors.values().all(ContextPrior::is_valid)
            && self.scoring.is_valid();
        if !is_valid {
            return Err(part::PartFormatError::Corrupt("a value in the vocabulary or the ranker is out of range"));
        }
        Ok(())
    }
}

/// The decoded global part.
#[derive(Debug)]
pub(super) struct HybridParameters {
    pub(super) vocabulary: HybridVocabulary,
    pub(super) scoring: HybridScorer,
    pub(super) vectors: Arc<VectorParameters>,
}

impl HybridParameters {
    pub(super) fn new(global: HybridGlobal) -> Result<Arc<HybridParameters>, part::PartFormatError> {
        let vectors = Arc::new(IalsAlgorithm.load_parameters(&global.factors)?);
        Ok(Arc::new(HybridParameters { vocabulary: global.vocabulary, scoring: global.scoring, vectors }))
    }

    /// Returns the scorer for a query. The fitted ranker predicts what follows a history, so similar-items queries and
    /// users without a history get fixed weights.
    pub(super) fn scoring(&self, query: &HybridQuery) -> Cow<'_, HybridScorer> {
        match query {
            HybridQuery { is_similar: true, .. } => Cow::Owned(HybridScorer::similarity()),
            HybridQuery { history_len: 0, .. } => Cow::default(),
            _ => Cow::Borrowed(&self.scoring),
        }
    }

    /// Returns the latest trend window that has a prior and ended before `time_ms`. The window that contains `time_ms`
    /// would leak future likes into a replay.
    pub(super) fn trend(&self, time_ms: i64) -> Option<ContextFeature> {
        let first = query::trend_window(0, self.vocabulary.trend_days);
        let current = query::trend_window(time_ms, self.vocabulary.trend_days);
        self.vocabulary.priors.range(first..current).next_back().map(|(window, _)| *window)
    }

    /// Returns those `features` that have a prior, in ascending order.
    pub(super) fn features_with_priors(&self, features: &[ContextFeature]) -> Vec<ContextFeature> {
        let mut with_priors: Vec<ContextFeature> =
            features.iter().copied().filter(|feature| self.vocabulary.priors.contains_key(feature)).collect();
        with_priors.sort_unstable();
        with_priors
    }
}

impl ColdStartVectors for HybridParameters {
    fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>> {
        let content = self.vocabulary.extract_terms(item);
        let terms = self.vocabulary.tf_idf_vector(&content);
        let vector =
            self.vocabulary.vocabulary.cold_start_vector(&terms).or_else(|| self.vectors.cold_start_vector(item));
        if vector.is_none() && (!terms.is_empty() || content.location.is_some()) {
            // Rare terms and a location give no direction, but other channels can still retrieve the item by them.
            return Some(vec![0.0; self.vectors.encoder.dim()]);
        }
        vector
    }
}

/// A version of a hybrid, as serving uses it.
#[derive(Debug)]
pub(super) struct HybridModel(pub(super) Arc<HybridParameters>);

impl ServingModel for HybridModel {
    fn required_rows(&self, feedback: &UserFeedback) -> Vec<ItemId> {
        self.0.vectors.required_rows(feedback)
    }

    fn row_payload_kind(&self) -> ItemPayloadKind {
        ItemPayloadKind::Content
    }

    fn build_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        Ok(HybridQuery::new(&self.0, feedback, rows)?.encode())
    }

    fn apply_context(
        &self,
        query: &mut Option<EncodedQuery>,
        context: &RequestContext,
        now_ms: i64,
    ) -> Result<Vec<String>> {
        if context.is_empty() && !self.0.vocabulary.has_clock && self.0.vocabulary.windows.features.is_empty() {
            return Ok(Vec::new());
        }
        let decoded: HybridQuery = query.as_ref().map(EncodedQuery::decode).transpose()?.unwrap_or_default();
        let mut decoded = decoded.with_request_time(&self.0, now_ms);
        let pairs = context.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let time_ms = self.0.vocabulary.has_clock.then_some(now_ms);
        let encoded_context = query::with_time_features(context_features::encode_context(pairs.clone()), time_ms);
        decoded.apply_context(&self.0, &encoded_context);
        *query = decoded.encode();

        let mut unused_keys = Vec::new();
        for (key, value) in pairs.filter(|(_, value)| !value.is_empty()) {
            let is_used = if key == LOCATION_KEY {
                decoded.location.is_some()
            } else {
                decoded.context.contains(&context_features::context_feature(key, value))
            };
            if !is_used {
                unused_keys.push(key.to_owned());
            }
        }
        Ok(unused_keys)
    }

    fn required_payloads(&self, feedback: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![weights_payload(feedback), ItemPayloadKind::Content]
    }

    /// A tree's output cannot be attributed to history items, so the reasons are based on the channels instead. Each
    /// channel's score, in nats, is divided among the history items in proportion to their part in that score.
    fn contributions(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        payloads: &[RowsByItem],
    ) -> Result<Vec<Contributions>> {
        let dim = self.0.vectors.encoder.dim();
        let edge_weights = &payloads[0];
        let contents = &payloads[1];
        let factor_contributions = self.0.vectors.contributions(
            feedback,
            &ContentPayload::rows(rows, dim),
            candidates,
            &ContentPayload::rows(contents, dim),
        )?;
        let liked = LikedItem::from_feedback(feedback, rows, dim);

        let mut contributions = Vec::with_capacity(candidates.len());
        for (id, factors) in candidates.iter().zip(factor_contributions) {
            let content = contents.get(id).and_then(|packed| ContentPayload::unpack(packed, dim));
            let terms = content.map(|content| content.terms).unwrap_or_default();
            // The graph weight from every like, followed by the transition weight from every like.
            let weights = edge_weights.get(id).map_or(&[][..], |weights| &weights[..]);
            let evidence: Vec<[f32; 4]> = liked
                .iter()
                .map(|like| {
                    let graph = weights.get(like.index).copied().unwrap_or(0.0);
                    let transition = weights.get(feedback.liked.len() + like.index).copied().unwrap_or(0.0);
                    [
                        graph / liked.len() as f32,
                        transition * like.recency[RECENT],
                        factors.get(like.id).map_or(0.0, |contribution| contribution.max(0.0)),
                        similarity(&terms, &like.content.terms) / liked.len() as f32,
                    ]
                })
                .collect();
            let scales = nats_per_score(&evidence);
            let totals = evidence.iter().map(|scores| docent_index::dot(scores, &scales));
            contributions.push(liked.iter().map(|like| like.id.clone()).zip(totals).collect());
        }
        Ok(contributions)
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let index = HybridIndex::build(self.0.clone(), part::decode_all(parts, HybridPart::decode)?, items)?;
        // Add the content now, so that little remains to be done while the log is paused for staging.
        (items.for_each_item)(&mut |state| index.upsert_item(&state.item))?;
        Ok(Box::new(index))
    }
}

/// Returns, for the graph, transitions, iALS and content channels, the factor that converts a history item's part of
/// the channel's score into nats.
fn nats_per_score(evidence: &[[f32; 4]]) -> [f32; 4] {
    const CONTENT_UNIT: f32 = 0.1;
    let units = [GRAPH_UNIT, NEXT_UNITS[RECENT], FACTORS_UNIT, CONTENT_UNIT];
    std::array::from_fn(|channel| {
        let total: f32 = evidence.iter().map(|scores| scores[channel]).sum();
        nats(total, units[channel]) / total.max(f32::MIN_POSITIVE)
    })
}
