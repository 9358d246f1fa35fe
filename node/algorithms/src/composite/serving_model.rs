//! A composite model as every node serves it: it builds queries and explains their results.

use super::index::CompositeIndex;
use super::parameters::ModelParameters;
use super::preset::CompositePreset;
use super::query::{self, ContentPayload, LikedItem};
use super::query_encoding::decode_query;
use crate::channels::graph::serving::{graph_contributions, weights_payload};
use crate::channels::ials;
use crate::channels::{CompositeQuery, LONG_TERM};
use crate::part::CompositePart;
use crate::ranker::features::{graph, log_scale, transitions_long_term};
use crate::ranker::{ModelRanker, RankerKind, blend};
use docent_feedback::context_features;
use docent_model::content::similarity;
use docent_model::graph::is_single_user;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, Retriever, RowsByItem, ServingModel, ShardItems, UserFeedback,
    no_orders_error,
};
use docent_types::anonymity::SimilarityEvidence;
use docent_types::context::{LOCATION_KEY, RequestContext};
use docent_types::{ItemId, Result};
use std::borrow::Cow;
use std::sync::Arc;

/// The unit of a cosine, such as the content similarity or the sequence model's score, where it is added to the scores
/// of other channels without a ranker.
pub(super) const COSINE_UNIT: f32 = 0.1;

/// A version of a composite model.
#[derive(Debug)]
pub(super) struct CompositeModel {
    pub(super) preset: CompositePreset,
    pub(super) parameters: Arc<ModelParameters>,
}

impl ServingModel for CompositeModel {
    fn required_rows(&self, feedback: &UserFeedback) -> Vec<ItemId> {
        self.parameters.vectors.required_rows(feedback)
    }

    fn row_payload_kind(&self) -> ItemPayloadKind {
        ItemPayloadKind::Content
    }

    fn build_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        Ok(CompositeQuery::new(&self.parameters, feedback, rows)?.encode())
    }

    fn ranks_repeats(&self) -> bool {
        self.preset.ranker == RankerKind::Learned
    }

    fn bought_together_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        if self.preset.ranker != RankerKind::Learned {
            return Err(no_orders_error());
        }
        Ok(CompositeQuery { is_bought_together: true, ..CompositeQuery::new(&self.parameters, feedback, rows)? }
            .encode())
    }

    fn apply_context(
        &self,
        query: &mut Option<EncodedQuery>,
        context: &RequestContext,
        now_ms: i64,
    ) -> Result<Vec<String>> {
        let statistics = &self.parameters.statistics;
        if !statistics.has_content {
            return Ok(context.keys().cloned().collect());
        }
        if query.is_none() && context.is_empty() && !statistics.has_clock {
            return Ok(Vec::new());
        }
        let decoded: CompositeQuery = query.as_ref().map(decode_query).transpose()?.unwrap_or_default();
        let mut decoded = decoded.with_request_time(&self.parameters, now_ms);
        let pairs = context.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let time_ms = statistics.has_clock.then_some(now_ms);
        let encoded_context = query::with_time_features(context_features::encode_context(pairs.clone()), time_ms);
        decoded.apply_context(&self.parameters, &encoded_context);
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

    /// Leaves out the live counts, because they include the likes that the evaluation is to predict.
    fn build_offline_query(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        now_ms: i64,
    ) -> Result<Option<EncodedQuery>> {
        let query = CompositeQuery::new(&self.parameters, feedback, rows)?.with_request_time(&self.parameters, now_ms);
        Ok(CompositeQuery { counts_time_ms: None, ..query }.encode())
    }

    fn has_learned_ranker(&self) -> bool {
        self.preset.ranker == RankerKind::Learned
    }

    fn required_payloads(&self, feedback: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![weights_payload(feedback), ItemPayloadKind::Content]
    }

    fn contributions(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        payloads: &[RowsByItem],
        evidence: SimilarityEvidence,
    ) -> Result<Vec<Contributions>> {
        let dim = self.parameters.vectors.encoder.dim();
        let edge_weights = &match evidence {
            SimilarityEvidence::All | SimilarityEvidence::FrequentPairsAndContent => Cow::Borrowed(&payloads[0]),
            SimilarityEvidence::SharedPairsAndContent => Cow::Owned(shared_edges(&payloads[0], feedback.liked.len())),
            SimilarityEvidence::ContentOnly => Cow::Owned(RowsByItem::new()),
        };
        let contents = &payloads[1];
        let from_vectors = if evidence == SimilarityEvidence::All {
            let history_rows = ContentPayload::rows(rows, dim);
            let candidate_rows = ContentPayload::rows(contents, dim);
            self.parameters.vectors.contributions(feedback, &history_rows, candidates, &candidate_rows)?
        } else {
            vec![Contributions::new(); candidates.len()]
        };
        let liked = LikedItem::from_feedback(feedback, rows, dim);

        let mut contributions = Vec::with_capacity(candidates.len());
        if let ModelRanker::Blend(weights, _) = &self.parameters.ranker {
            let from_graph = graph_contributions(feedback, candidates, edge_weights);
            for ((id, graph), vectors) in candidates.iter().zip(from_graph).zip(from_vectors) {
                // The weights of EASE, if the version has it, follow those of the graph filter.
                let ease_weights = edge_weights.get(id).into_iter().flatten().skip(feedback.liked.len()).copied();
                let liked_ids = feedback.liked.iter().map(|like| like.item_id.clone());
                let channels = [graph, vectors, Contributions::new(), liked_ids.zip(ease_weights).collect()];
                contributions.push(blend::history_contributions(weights, liked.len(), channels));
            }
            return Ok(contributions);
        }
        let mut from_sequence = vec![Contributions::new(); candidates.len()];
        if let Some(sequence) = &self.parameters.sequence {
            let history_rows = ContentPayload::sequence_rows(rows, &self.parameters, &sequence.required_rows(feedback));
            let candidate_rows = [ContentPayload::sequence_rows(contents, &self.parameters, candidates)];
            from_sequence = sequence.contributions(feedback, &history_rows, candidates, &candidate_rows, evidence)?;
        }
        for ((id, from_vectors), from_sequence) in candidates.iter().zip(from_vectors).zip(from_sequence) {
            let content = contents.get(id).and_then(|packed| ContentPayload::unpack(packed, dim));
            let weights = edge_weights.get(id).map_or(&[][..], Vec::as_slice);
            let (graph_weights, transition_weights) = weights.split_at(feedback.liked.len().min(weights.len()));
            let candidate =
                CandidateEvidence { graph_weights, transition_weights, from_vectors, from_sequence, content };
            contributions.push(candidate.history_contributions(&liked));
        }
        Ok(contributions)
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let mut decoded = Vec::with_capacity(parts.len());
        for PartBytes { name, bytes } in parts {
            let mut part = CompositePart::decode(&bytes.into()).map_err(|error| error.in_part(&name))?;
            part.channels.unshare();
            decoded.push(part);
        }
        Ok(Box::new(CompositeIndex::build(self.preset, self.parameters.clone(), decoded, items, None)?))
    }
}

/// Returns the edges of all channels from those of `like_count` likes whose edge in the graph filter rests on several
/// users. The other weights are 0.
fn shared_edges(edge_weights: &RowsByItem, like_count: usize) -> RowsByItem {
    let mut shared = edge_weights.clone();
    for weights in shared.values_mut() {
        let from_graph = weights.iter().take(like_count);
        let is_shared = Vec::from_iter(from_graph.map(|weight| *weight > 0.0 && !is_single_user(*weight)));
        for (weight, _) in weights.iter_mut().zip(is_shared.iter().cycle()).filter(|(_, is_shared)| !**is_shared) {
            *weight = 0.0;
        }
    }
    shared
}

/// What relates one candidate to the items of a history, in the channels of a learned ranker.
struct CandidateEvidence<'a> {
    /// The graph filter's edge from each like, in the order of [`UserFeedback::liked`].
    graph_weights: &'a [f32],
    /// The transition from each like, in the same order.
    transition_weights: &'a [f32],
    /// Each like's contribution to the inner product.
    from_vectors: Contributions,
    /// Each like's contribution to the sequence model's score.
    from_sequence: Contributions,
    content: Option<ContentPayload<'a>>,
}

impl CandidateEvidence<'_> {
    /// A tree's output cannot be attributed to history items, so this only estimates which are worth testing. Each
    /// channel's score, on a logarithmic scale, is divided among the likes in proportion to their part in that score.
    fn history_contributions(&self, liked: &[LikedItem<'_>]) -> Contributions {
        let mut parts_by_like = Vec::with_capacity(liked.len());
        for like in liked {
            let content = self.content.as_ref().map_or(0.0, |content| similarity(&content.terms, &like.content.terms));
            parts_by_like.push([
                self.graph_weights.get(like.index).copied().unwrap_or(0.0) * like.weight / liked.len() as f32,
                self.transition_weights.get(like.index).copied().unwrap_or(0.0) * like.recency[LONG_TERM],
                self.from_vectors.get(like.id).map_or(0.0, |contribution| contribution.max(0.0)),
                self.from_sequence.get(like.id).map_or(0.0, |contribution| contribution.max(0.0)),
                content * like.weight / liked.len() as f32,
            ]);
        }

        let units = [graph::UNIT, transitions_long_term::UNIT, ials::SCORE_UNIT, COSINE_UNIT, COSINE_UNIT];
        let mut scales = Vec::with_capacity(units.len());
        for (channel, unit) in units.into_iter().enumerate() {
            let score: f32 = parts_by_like.iter().map(|parts| parts[channel]).sum();
            scales.push(log_scale(score, unit) / score.max(f32::MIN_POSITIVE));
        }
        let totals = parts_by_like.iter().map(|parts| docent_index::dot(parts, &scales));
        liked.iter().map(|like| like.id.clone()).zip(totals).collect()
    }
}
