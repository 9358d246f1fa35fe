//! A graph filter, a model with vectors and popularity in one ranking: what either model finds is scored by both, and by how popular it was when the version was
//! trained.

use super::CANDIDATES_PER_MODEL;
use crate::graph::serving::{self as graph, GraphQuery, NeighbourQuery as _, NeighbourRetriever};
use crate::part;
use crate::vectors::{VectorParameters, retriever::VectorRetriever};
use docent_index::{Exclusions, ScoredItem, dot};
use docent_model::ModelError;
use docent_model::blend::Blend;
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::EncodedQuery;
use docent_serving::algorithm::{
    Contributions, ItemPayloadKind, PartBytes, RetrievalRequest, Retriever, RowsByItem as Found, ServingModel,
    ShardItems, UserFeedback, excluded_item_ids, to_index_exclusions,
};
use docent_types::item::Item;
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// A version of this family.
#[derive(Debug)]
pub(crate) struct BlendModel {
    /// Constants: of the graph filter, the other model and popularity, in this order.
    pub(super) blend: Arc<Blend>,
    /// The other model.
    pub(super) partner: Arc<VectorParameters>,
}

/// A blend's query: the user's vector (empty if there is none) and history.
type BlendQuery = (Vec<f32>, GraphQuery);

impl ServingModel for BlendModel {
    fn required_rows(&self, said: &UserFeedback) -> Vec<ItemId> {
        self.partner.required_rows(said)
    }

    fn build_query(&self, said: &UserFeedback, rows: &Found) -> Result<Option<EncodedQuery>> {
        // A vector is made of the history: without one there is none.
        let Some(history) = GraphQuery::from_feedback(said) else { return Ok(None) };
        let asked: BlendQuery = (self.partner.user_vector(said, rows)?.unwrap_or_default(), history);
        Ok(Some(EncodedQuery::new(&asked)))
    }

    fn required_payloads(&self, said: &UserFeedback) -> Vec<ItemPayloadKind> {
        vec![graph::weights_payload(said), ItemPayloadKind::Row]
    }

    fn contributions(
        &self,
        said: &UserFeedback,
        rows: &Found,
        candidates: &[ItemId],
        kept: &[Found],
    ) -> Result<Vec<Contributions>> {
        let of_graph = graph::graph_contributions(said, candidates, &kept[0]);
        let of_vectors = self.partner.contributions(said, rows, candidates, &kept[1])?;
        of_graph
            .into_iter()
            .zip(of_vectors)
            .map(|(graph, vectors)| self.blend_contributions(said.liked.len(), graph, vectors))
            .collect()
    }

    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let parts = part::decode_all(parts, part::BlendPart::decode)?;
        let (graphs, others): (Vec<_>, Vec<_>) = parts.into_iter().map(|part| (part.neighbours, part.rows)).unzip();
        let trained = others.iter().flat_map(|part| &part.items);
        Ok(Box::new(BlendIndex {
            blend: self.blend.clone(),
            positives: trained.map(|row| (row.id.clone(), row.positives)).collect(),
            graph: graph::build_retriever(&graphs, items.slots)?,
            rows: VectorRetriever::build(&self.partner, &others, items)?,
        }))
    }
}

impl BlendModel {
    /// The contributions of history items to a candidate's blended score, in nats. Each model's part is split in
    /// proportion to the contributions to that model's own score. Popularity's part is not attributed to any item.
    fn blend_contributions(
        &self,
        entries: usize,
        graph: Contributions,
        vectors: Contributions,
    ) -> Result<Contributions> {
        let scores = [graph.values().sum(), vectors.values().sum(), 0.0f32];
        let parts = self.blend.for_user(entries).contributions(&scores);
        let parts =
            parts.map_err(|error| Error::new(ErrorKind::Internal, format!("cannot explain a blend: {error}")))?;
        let mut shares = Contributions::new();
        for ((of_model, score), part) in [graph, vectors].into_iter().zip(scores).zip(parts) {
            for (id, share) in of_model.into_iter().filter(|_| score != 0.0) {
                *shares.entry(id).or_default() += (part * f64::from(share / score)) as f32;
            }
        }
        Ok(shares)
    }
}

/// A blend's searchable items of one shard.
#[derive(Debug)]
struct BlendIndex {
    blend: Arc<Blend>,
    graph: NeighbourRetriever<GraphQuery>,
    rows: VectorRetriever,
    /// Positives of the items that were trained.
    positives: HashMap<Arc<str>, u32>,
}

impl BlendIndex {
    /// The best `n` items for a user; `near` are the best by the rows.
    ///
    /// An item's score needs no other item, so shards are merged by it; what is scored is what either model has among the best of the shard.
    fn top_items(
        &self,
        (vector, history): &BlendQuery,
        near: Vec<ScoredItem>,
        n: usize,
        exclude: Exclusions<'_>,
    ) -> Result<Vec<ScoredItem>> {
        let scored = history.score_items(&self.graph.index);
        let ids: BTreeSet<Arc<str>> =
            scored.top_items(n.max(CANDIDATES_PER_MODEL), exclude).into_iter().chain(near).map(|hit| hit.id).collect();
        let names: Vec<&str> = ids.iter().map(|id| &**id).collect();
        let of_graph = scored.item_scores(&names);
        let user = self.blend.for_user(history.sources().liked.len());
        let scores: Vec<[f32; 3]> = ids
            .iter()
            .zip(of_graph)
            .map(|(id, graph)| {
                // The model of a version that has no vector for the user, or none for the item, says nothing of it.
                let row = self.rows.row(id).filter(|row| row.len() == vector.len());
                let near = row.map_or(0.0, |row| dot(vector, &row));
                [graph, near, self.positives.get(id).copied().unwrap_or(0) as f32]
            })
            .collect();
        let unfit = |error: ModelError| Error::new(ErrorKind::Internal, format!("a blend cannot score: {error}"));
        // Ids are in order, and so are their numbers: ties go to the lower id, as everywhere.
        let top = user.top((0u32..).zip(scores.iter().map(|scores| &scores[..])), n).map_err(unfit)?;
        let ids: Vec<Arc<str>> = ids.into_iter().collect();
        Ok(top.into_iter().map(|(at, score)| ScoredItem { id: ids[at as usize].clone(), score }).collect())
    }

    fn models(&self) -> [&dyn Retriever; 2] {
        [&self.rows, &self.graph]
    }
}

impl Retriever for BlendIndex {
    fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = excluded_item_ids(searches);
        let excluded = to_index_exclusions(searches, &ids);
        let asked: Vec<Result<BlendQuery>> = searches.iter().map(|search| search.query.decode()).collect();
        let vectors: Vec<&[f32]> =
            asked.iter().map(|asked| asked.as_ref().map_or(&[][..], |(vector, _)| &vector[..])).collect();
        let near = self.rows.nearest(&vectors, &excluded, n.max(CANDIDATES_PER_MODEL));
        let found = asked.iter().zip(near).zip(excluded);
        found
            .map(|((asked, near), exclude)| self.top_items(asked.as_ref().map_err(Clone::clone)?, near?, n, exclude))
            .collect()
    }

    /// As for somebody who has this item alone.
    fn similar_items_query(&self, id: &str) -> Option<EncodedQuery> {
        let asked: BlendQuery =
            (self.rows.alike(id, 1.0).unwrap_or_default(), GraphQuery::for_single_item(fingerprint(id)));
        Some(EncodedQuery::new(&asked))
    }

    fn item_payloads(&self, ids: &[&str], kept: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>> {
        match kept {
            ItemPayloadKind::Row | ItemPayloadKind::Content => self.rows.item_payloads(ids, kept),
            ItemPayloadKind::Weights(_) => self.graph.item_payloads(ids, kept),
        }
    }

    /// Those with a row are all that the graph has, and items that came later.
    fn len(&self) -> usize {
        self.rows.len()
    }

    fn needs_rebuild(&self) -> bool {
        self.rows.needs_rebuild()
    }

    fn probe_query(&self) -> EncodedQuery {
        let history: Result<GraphQuery> = self.graph.probe_query().decode();
        let vector: Result<Vec<f32>> = self.rows.probe_query().decode();
        let asked: BlendQuery = (vector.unwrap_or_default(), history.unwrap_or_default());
        EncodedQuery::new(&asked)
    }

    fn item_ids(&self) -> Vec<String> {
        self.models().into_iter().flat_map(Retriever::item_ids).collect()
    }

    fn upsert_item(&self, item: &Item) {
        self.models().into_iter().for_each(|model| model.upsert_item(item));
    }

    fn unhide_item(&self, id: &str) {
        self.models().into_iter().for_each(|model| model.unhide_item(id));
    }

    fn hide_item(&self, id: &str) {
        self.models().into_iter().for_each(|model| model.hide_item(id));
    }

    fn delete_item(&self, id: &str) {
        self.models().into_iter().for_each(|model| model.delete_item(id));
    }
}
