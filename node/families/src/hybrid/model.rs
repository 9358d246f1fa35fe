//! The global part, and the version as every node has it.

use super::features::{FACTORS_UNIT, GRAPH_UNIT, HybridScorer, NEXT_UNITS, nats};
use super::index::HybridIndex;
use super::query::{self, ContentPayload, HybridQuery, LikedItem, RECENT};
use super::term_extraction::{ItemAttributeTypes, extract_terms};
use super::window_features::FeatureWindows;
use crate::graph::serving::weights_payload;
use crate::ials::IalsAlgorithm;
use crate::part::{self, GlobalPart, HybridPart, ItemContent};
use crate::vectors::{VectorAlgorithm, VectorParameters, retriever::ColdStartVectors};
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

/// All that a version knows beyond ids.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct HybridVocabulary {
    /// As in the job's schema; a later one takes effect with the next version.
    pub(super) attribute_types: ItemAttributeTypes,
    pub(super) projection: PcaProjection,
    pub(super) vocabulary: Vocabulary,
    pub(super) priors: BTreeMap<ContextFeature, ContextPrior>,
    pub(super) has_clock: bool,
    pub(super) trend_days: u16,
    pub(super) windows: FeatureWindows,
}

impl HybridVocabulary {
    pub(super) fn extract_terms(&self, item: &Item) -> ItemContent {
        extract_terms(item, &self.attribute_types, &self.windows.features)
    }

    /// An item's TF-IDF vector.
    pub(super) fn tf_idf_vector(&self, description: &ItemContent) -> SparseVector {
        self.vocabulary.vector(&description.all_terms(&self.projection))
    }
}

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
        let (HybridVocabulary { projection, vocabulary, priors, .. }, dim) =
            (&self.vocabulary, IalsAlgorithm.load_parameters(&self.factors)?.encoder.dim());
        let is_valid = projection.is_valid()
            && vocabulary.is_valid(dim)
            && priors.values().all(ContextPrior::is_valid)
            && self.scoring.is_valid();
        is_valid
            .then_some(())
            .ok_or(part::PartFormatError::Corrupt("a number of the lexicon or the ranker is out of range"))
    }
}

/// A loaded global part.
#[derive(Debug)]
pub(super) struct HybridParameters {
    pub(super) vocabulary: HybridVocabulary,
    pub(super) scoring: HybridScorer,
    pub(super) vectors: Arc<VectorParameters>,
}

impl HybridParameters {
    pub(super) fn new(
        HybridGlobal { vocabulary: lexicon, scoring, factors }: HybridGlobal,
    ) -> Result<Arc<HybridParameters>, part::PartFormatError> {
        Ok(Arc::new(HybridParameters {
            vocabulary: lexicon,
            scoring,
            vectors: Arc::new(IalsAlgorithm.load_parameters(&factors)?),
        }))
    }

    /// The ranker has learned what follows a history. Fixed weights serve a query without one, and similar items.
    pub(super) fn scoring(&self, asked: &HybridQuery) -> Cow<'_, HybridScorer> {
        match asked {
            HybridQuery { is_similar: true, .. } => Cow::Owned(HybridScorer::similarity()),
            HybridQuery { history_len: 0, .. } => Cow::default(),
            _ => Cow::Borrowed(&self.scoring),
        }
    }

    /// The newest window that has a prior and ended before a time. The window of the time itself would tell the future.
    pub(super) fn trend(&self, time_ms: i64) -> Option<ContextFeature> {
        let [first, own] = [0, time_ms].map(|ms| query::trend_window(ms, self.vocabulary.trend_days));
        self.vocabulary.priors.range(first..own).next_back().map(|(cue, _)| *cue)
    }

    /// Those of some cues that have a prior, ascending.
    pub(super) fn features_with_priors(&self, cues: &[ContextFeature]) -> Vec<ContextFeature> {
        let mut known: Vec<ContextFeature> =
            cues.iter().copied().filter(|cue| self.vocabulary.priors.contains_key(cue)).collect();
        known.sort_unstable();
        known
    }
}

impl ColdStartVectors for HybridParameters {
    fn cold_start_vector(&self, item: &Item) -> Option<Vec<f32>> {
        let (vocabulary, described) = (&self.vocabulary.vocabulary, self.vocabulary.extract_terms(item));
        let terms = self.vocabulary.tf_idf_vector(&described);
        // Rare terms and a place give no direction, but the item can be found by them.
        let nowhere =
            || (!terms.is_empty() || described.location.is_some()).then(|| vec![0.0; self.vectors.encoder.dim()]);
        vocabulary.cold_start_vector(&terms).or_else(|| self.vectors.cold_start_vector(item)).or_else(nowhere)
    }
}

#[derive(Debug)]
pub(super) struct HybridModel(pub(super) Arc<HybridParameters>);

impl ServingModel for HybridModel {
    fn required_rows(&self, said: &UserFeedback) -> Vec<ItemId> {
        self.0.vectors.required_rows(said)
    }

    fn row_payload_kind(&self) -> ItemPayloadKind {
        ItemPayloadKind::Content
    }

    fn build_query(&self, said: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        Ok(HybridQuery::new(&self.0, said, rows)?.encode())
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
        let asked: HybridQuery = query.as_ref().map(EncodedQuery::decode).transpose()?.unwrap_or_default();
        let mut asked = asked.with_request_time(&self.0, now_ms);
        let pairs = context.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        asked.apply_context(
            &self.0,
            &query::with_time_features(
                context_features::encode_context(pairs.clone()),
                self.0.vocabulary.has_clock.then_some(now_ms),
            ),
        );
        *query = asked.encode();
        let counts = |key, value| {
            if key == LOCATION_KEY {
                asked.location.is_some()
            } else {
                asked.context.contains(&context_features::context_feature(key, value))
            }
        };
        Ok(pairs
            .filter(|(key, value)| !value.is_empty() && !counts(*key, *value))
            .map(|(key, _)| key.to_owned())
            .collect())
    }

    fn required_payloads(&self, said: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![weights_payload(said), ItemPayloadKind::Content]
    }

    /// Trees cannot be split by history item. A reason is the evidence that an item gives instead: each channel's nats,
    /// shared out in proportion to the item's part in that channel.
    fn contributions(
        &self,
        said: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        kept: &[RowsByItem],
    ) -> Result<Vec<Contributions>> {
        let (vectors, dim) = (&self.0.vectors, self.0.vectors.encoder.dim());
        let factors = vectors.contributions(
            said,
            &ContentPayload::rows(rows, dim),
            candidates,
            &ContentPayload::rows(&kept[1], dim),
        )?;
        let liked = LikedItem::from_feedback(said, rows, dim);
        let shares = candidates.iter().zip(factors).map(|(id, factors)| {
            let terms = kept[1]
                .get(id)
                .and_then(|packed| ContentPayload::unpack(packed, dim))
                .map(|content| content.terms)
                .unwrap_or_default();
            let weight = |at: usize| kept[0].get(id).and_then(|weights| weights.get(at)).copied().unwrap_or(0.0);
            let channels = |one: &LikedItem<'_>| {
                [
                    weight(one.index) / liked.len() as f32,
                    weight(said.liked.len() + one.index) * one.recency[RECENT],
                    factors.get(one.id).map_or(0.0, |share| share.max(0.0)),
                    similarity(&terms, &one.content.terms) / liked.len() as f32,
                ]
            };
            let parts: Vec<[f32; 4]> = liked.iter().map(channels).collect();
            let rate = |(channel, unit): (usize, f32)| {
                let sum: f32 = parts.iter().map(|parts| parts[channel]).sum();
                nats(sum, unit) / sum.max(f32::MIN_POSITIVE)
            };
            let rates: Vec<f32> =
                [GRAPH_UNIT, NEXT_UNITS[RECENT], FACTORS_UNIT, 0.1].into_iter().enumerate().map(rate).collect();
            liked.iter().zip(&parts).map(|(one, parts)| (one.id.clone(), docent_index::dot(parts, &rates))).collect()
        });
        Ok(shares.collect())
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let index = HybridIndex::build(self.0.clone(), part::decode_all(parts, HybridPart::decode)?, items)?;
        // Now, so that little is left to do while the log is held back.
        (items.for_each_item)(&mut |state| index.upsert_item(&state.item))?;
        Ok(Box::new(index))
    }
}
