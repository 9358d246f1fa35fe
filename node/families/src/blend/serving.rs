//! Serves a blend. Each shard takes the union of both models' top candidates, scores every candidate with both models
//! and with its popularity at training time, and combines the three scores.

use super::CANDIDATES_PER_MODEL;
use crate::channels::graph::serving::{self as graph, GraphQuery, NeighbourQuery as _, NeighbourRetriever};
use crate::part;
use crate::channels::vectors::{VectorParameters, retriever::VectorRetriever};
use docent_index::{Exclusions, ScoredItem, dot};
use docent_model::ModelError;
use docent_model::blend::Blend;
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, RetrievalRequest, Retriever, RowsByItem, ServingModel, ShardItems,
    UserFeedback, excluded_item_ids, to_index_exclusions,
};
use docent_types::item::Item;
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// A version of a blend, as serving uses it.
#[derive(Debug)]
pub(crate) struct BlendModel {
    /// The transforms and weights of the graph filter, the partner and popularity, in that order.
    pub(super) blend: Arc<Blend>,
    /// The parameters of the vector model that is blended with the graph filter.
    pub(super) partner: Arc<VectorParameters>,
}

/// A blend's query: the user's vector (empty if there is none) and history.
type BlendQuery = (Vec<f32>, GraphQuery);

impl ServingModel for BlendModel {
    fn required_rows(&self, feedback: &UserFeedback) -> Vec<ItemId> {
        self.partner.required_rows(feedback)
    }

    fn build_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        // Without likes there is neither a history nor a vector.
        let Some(history) = GraphQuery::from_feedback(feedback) else { return Ok(None) };
        let query: BlendQuery = (self.partner.user_vector(feedback, rows)?.unwrap_or_default(), history);
        Ok(Some(EncodedQuery::new(&query)))
    }

    fn required_payloads(&self, feedback: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![graph::weights_payload(feedback), ItemPayloadKind::Row]
    }

    fn contributions(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        payloads: &[RowsByItem],
    ) -> Result<Vec<Contributions>> {
        let from_graph = graph::graph_contributions(feedback, candidates, &payloads[0]);
        let from_vectors = self.partner.contributions(feedback, rows, candidates, &payloads[1])?;
        from_graph
            .into_iter()
            .zip(from_vectors)
            .map(|(graph, vectors)| self.blend_contributions(feedback.liked.len(), graph, vectors))
            .collect()
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let parts = part::decode_all(parts, part::BlendPart::decode)?;
        let (graphs, vector_parts): (Vec<_>, Vec<_>) =
            parts.into_iter().map(|part| (part.neighbours, part.rows)).unzip();
        let trained = vector_parts.iter().flat_map(|part| &part.items);
        Ok(Box::new(BlendIndex {
            blend: self.blend.clone(),
            positives: trained.map(|row| (row.id.clone(), row.positives)).collect(),
            graph: graph::build_retriever(&graphs, items.slots)?,
            rows: VectorRetriever::build(&self.partner, &vector_parts, items)?,
        }))
    }
}

impl BlendModel {
    /// Returns the contributions of history items to a candidate's blended score, in nats (units of log-probability).
    /// Each model's term is split in proportion to the contributions to that model's own score. The popularity term is
    /// not attributed to any item.
    fn blend_contributions(
        &self,
        history_len: usize,
        graph: Contributions,
        vectors: Contributions,
    ) -> Result<Contributions> {
        let scores = [graph.values().sum(), vectors.values().sum(), 0.0f32];
        let parts = self.blend.for_user(history_len).contributions(&scores);
        let parts =
            parts.map_err(|error| Error::new(ErrorKind::Internal, format!("cannot explain a blend: {error}")))?;
        let mut contributions = Contributions::new();
        for ((model_contributions, score), part) in [graph, vectors].into_iter().zip(scores).zip(parts) {
            for (id, contribution) in model_contributions.into_iter().filter(|_| score != 0.0) {
                *contributions.entry(id).or_default() += (part * f64::from(contribution / score)) as f32;
            }
        }
        Ok(contributions)
    }
}

/// The indexes of a blend's two models on one shard.
#[derive(Debug)]
struct BlendIndex {
    blend: Arc<Blend>,
    graph: NeighbourRetriever<GraphQuery>,
    rows: VectorRetriever,
    /// The number of positives of each trained item.
    positives: HashMap<Arc<str>, u32>,
}

impl BlendIndex {
    /// Returns the shard's top `limit` items for a user. `nearest` are the vector model's candidates.
    ///
    /// A blended score does not depend on other items, so the results of several shards can be merged by score.
    fn top_items(
        &self,
        (vector, history): &BlendQuery,
        nearest: Vec<ScoredItem>,
        limit: usize,
        exclude: Exclusions<'_>,
    ) -> Result<Vec<ScoredItem>> {
        let scored = history.score_items(&self.graph.index);
        let ids: BTreeSet<Arc<str>> = scored
            .top_items(limit.max(CANDIDATES_PER_MODEL), exclude)
            .into_iter()
            .chain(nearest)
            .map(|hit| hit.id)
            .collect();
        let names: Vec<&str> = ids.iter().map(|id| &**id).collect();
        let graph_scores = scored.item_scores(&names);
        let user = self.blend.for_user(history.sources().liked.len());
        let scores: Vec<[f32; 3]> = ids
            .iter()
            .zip(graph_scores)
            .map(|(id, graph)| {
                // The vector channel scores 0 if the user or the item has no vector.
                let row = self.rows.row(id).filter(|row| row.len() == vector.len());
                let inner_product = row.map_or(0.0, |row| dot(vector, &row));
                [graph, inner_product, self.positives.get(id).copied().unwrap_or(0) as f32]
            })
            .collect();
        // The ids are sorted, so ties go to the lower id, as they do everywhere else.
        let top = user
            .top((0u32..).zip(scores.iter().map(|scores| &scores[..])), limit)
            .map_err(|error: ModelError| Error::new(ErrorKind::Internal, format!("cannot score a blend: {error}")))?;
        let ids: Vec<Arc<str>> = ids.into_iter().collect();
        Ok(top.into_iter().map(|(index, score)| ScoredItem { id: ids[index as usize].clone(), score }).collect())
    }

    fn models(&self) -> [&dyn Retriever; 2] {
        [&self.rows, &self.graph]
    }
}

impl Retriever for BlendIndex {
    fn search(&self, searches: &[RetrievalRequest<'_>], limit: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = excluded_item_ids(searches);
        let excluded = to_index_exclusions(searches, &ids);
        let queries: Vec<Result<BlendQuery>> = searches.iter().map(|search| search.query.decode()).collect();
        let vectors: Vec<&[f32]> =
            queries.iter().map(|query| query.as_ref().map_or(&[][..], |(vector, _)| &vector[..])).collect();
        let nearest = self.rows.nearest(&vectors, &excluded, limit.max(CANDIDATES_PER_MODEL));
        queries
            .into_iter()
            .zip(nearest)
            .zip(excluded)
            .map(|((query, nearest), exclude)| self.top_items(&query?, nearest?, limit, exclude))
            .collect()
    }

    /// Returns the query of a user whose history is this one item.
    fn similar_items_query(&self, id: &str) -> Option<EncodedQuery> {
        let query: BlendQuery =
            (self.rows.row_as_query(id, 1.0).unwrap_or_default(), GraphQuery::for_single_item(fingerprint(id)));
        Some(EncodedQuery::new(&query))
    }

    fn item_payloads(&self, ids: &[&str], kind: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        match kind {
            ItemPayloadKind::Row | ItemPayloadKind::Content => self.rows.item_payloads(ids, kind),
            ItemPayloadKind::Weights(_) => self.graph.item_payloads(ids, kind),
        }
    }

    /// The vector index has every item of the graph, and newer items as well.
    fn len(&self) -> usize {
        self.rows.len()
    }

    fn needs_rebuild(&self) -> bool {
        self.rows.needs_rebuild()
    }

    fn probe_query(&self) -> EncodedQuery {
        let history: Result<GraphQuery> = self.graph.probe_query().decode();
        let vector: Result<Vec<f32>> = self.rows.probe_query().decode();
        let query: BlendQuery = (vector.unwrap_or_default(), history.unwrap_or_default());
        EncodedQuery::new(&query)
    }

    fn item_ids(&self) -> Vec<String> {
        self.models().into_iter().flat_map(Retriever::item_ids).collect()
    }

    fn upsert_item(&self, item: &Item) {
        self.rows.upsert_item(item);
        self.graph.upsert_item(item);
    }

    fn unhide_item(&self, id: &str) {
        self.rows.unhide_item(id);
        self.graph.unhide_item(id);
    }

    fn hide_item(&self, id: &str) {
        self.rows.hide_item(id);
        self.graph.hide_item(id);
    }

    fn delete_item(&self, id: &str) {
        self.rows.delete_item(id);
        self.graph.delete_item(id);
    }
}
