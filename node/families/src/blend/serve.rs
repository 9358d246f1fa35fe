//! A graph filter, a model with vectors and popularity in one ranking: what either model finds is scored by both, and by how popular it was when the version was
//! trained.

use super::DEPTH;
use crate::graph::serve::{self as graph, Asked as _, History, Lists};
use crate::part;
use crate::vectors::{Vectors, rows::Rows};
use docent_index::{Exclude, ScoredItem, dot};
use docent_model::Error as ModelError;
use docent_model::blend::Blend;
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::Query;
use docent_serving::family::{
    Kept, Model, Part, Retriever, Rows as Found, Said, Search, ShardItems, Shares, excluded, ids_of,
};
use docent_types::item::Item;
use docent_types::{Error, ItemId, Kind, Result};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// A version of this family.
#[derive(Debug)]
pub(crate) struct BlendModel {
    /// Constants: of the graph filter, the other model and popularity, in this order.
    pub(super) blend: Arc<Blend>,
    /// The other model.
    pub(super) with: Arc<Vectors>,
}

/// A blend's query: the user's vector (empty if there is none) and history.
type Asked = (Vec<f32>, History);

impl Model for BlendModel {
    fn reads(&self, said: &Said) -> Vec<ItemId> {
        self.with.reads(said)
    }

    fn query(&self, said: &Said, rows: &Found) -> Result<Option<Query>> {
        // A vector is made of the history: without one there is none.
        let Some(history) = History::of(said) else { return Ok(None) };
        let asked: Asked = (self.with.vector(said, rows)?.unwrap_or_default(), history);
        Ok(Some(Query::new(&asked)))
    }

    fn asks(&self, said: &Said) -> Vec<Kept> {
        vec![graph::weights_of(said), Kept::Row]
    }

    fn shares(&self, said: &Said, rows: &Found, candidates: &[ItemId], kept: &[Found]) -> Result<Vec<Shares>> {
        let of_graph = graph::shares(said, candidates, &kept[0]);
        let of_vectors = self.with.shares(said, rows, candidates, &kept[1])?;
        of_graph
            .into_iter()
            .zip(of_vectors)
            .map(|(graph, vectors)| self.blended(said.liked.len(), graph, vectors))
            .collect()
    }

    fn index(&self, parts: Vec<Part>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let parts = part::decoded(parts, part::Blended::decode)?;
        let (graphs, others): (Vec<_>, Vec<_>) = parts.into_iter().map(|part| (part.neighbours, part.rows)).unzip();
        let trained = others.iter().flat_map(|part| &part.items);
        Ok(Box::new(BlendIndex {
            blend: self.blend.clone(),
            positives: trained.map(|row| (row.id.clone(), row.positives)).collect(),
            graph: graph::joined(&graphs, items.slots)?,
            rows: Rows::build(&self.with, &others, items)?,
        }))
    }
}

impl BlendModel {
    /// The contributions of history items to a candidate's blended score, in nats. Each model's part is split in
    /// proportion to the contributions to that model's own score. Popularity's part is not attributed to any item.
    fn blended(&self, entries: usize, graph: Shares, vectors: Shares) -> Result<Shares> {
        let scores = [graph.values().sum(), vectors.values().sum(), 0.0f32];
        let parts = self.blend.for_user(entries).parts(&scores);
        let parts = parts.map_err(|error| Error::new(Kind::Internal, format!("cannot explain a blend: {error}")))?;
        let mut shares = Shares::new();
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
    graph: Lists<History>,
    rows: Rows,
    /// Positives of the items that were trained.
    positives: HashMap<Arc<str>, u32>,
}

impl BlendIndex {
    /// The best `n` items for a user; `near` are the best by the rows.
    ///
    /// An item's score needs no other item, so shards are merged by it; what is scored is what either model has among the best of the shard.
    fn best(
        &self,
        (vector, history): &Asked,
        near: Vec<ScoredItem>,
        n: usize,
        exclude: Exclude<'_>,
    ) -> Result<Vec<ScoredItem>> {
        let scored = history.scored(&self.graph.index);
        let ids: BTreeSet<Arc<str>> =
            scored.top(n.max(DEPTH), exclude).into_iter().chain(near).map(|hit| hit.id).collect();
        let names: Vec<&str> = ids.iter().map(|id| &**id).collect();
        let of_graph = scored.of(&names);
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
        let unfit = |error: ModelError| Error::new(Kind::Internal, format!("a blend cannot score: {error}"));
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
    fn search(&self, searches: &[Search<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = ids_of(searches);
        let excluded = excluded(searches, &ids);
        let asked: Vec<Result<Asked>> = searches.iter().map(|search| search.query.read()).collect();
        let vectors: Vec<&[f32]> =
            asked.iter().map(|asked| asked.as_ref().map_or(&[][..], |(vector, _)| &vector[..])).collect();
        let near = self.rows.nearest(&vectors, &excluded, n.max(DEPTH));
        let found = asked.iter().zip(near).zip(excluded);
        found
            .map(|((asked, near), exclude)| self.best(asked.as_ref().map_err(Clone::clone)?, near?, n, exclude))
            .collect()
    }

    /// As for somebody who has this item alone.
    fn alike(&self, id: &str) -> Option<Query> {
        let asked: Asked = (self.rows.alike(id, 1.0).unwrap_or_default(), History::alone(fingerprint(id)));
        Some(Query::new(&asked))
    }

    fn kept(&self, ids: &[&str], kept: &Kept) -> Result<Vec<Option<Vec<f32>>>> {
        match kept {
            Kept::Row | Kept::Content => self.rows.kept(ids, kept),
            Kept::Weights(_) => self.graph.kept(ids, kept),
        }
    }

    /// Those with a row are all that the graph has, and items that came later.
    fn len(&self) -> usize {
        self.rows.len()
    }

    fn is_worn(&self) -> bool {
        self.rows.is_worn()
    }

    fn probe(&self) -> Query {
        let history: Result<History> = self.graph.probe().read();
        let vector: Result<Vec<f32>> = self.rows.probe().read();
        let asked: Asked = (vector.unwrap_or_default(), history.unwrap_or_default());
        Query::new(&asked)
    }

    fn ids(&self) -> Vec<String> {
        self.models().into_iter().flat_map(Retriever::ids).collect()
    }

    fn enter(&self, item: &Item) {
        self.models().into_iter().for_each(|model| model.enter(item));
    }

    fn show(&self, id: &str) {
        self.models().into_iter().for_each(|model| model.show(id));
    }

    fn hide(&self, id: &str) {
        self.models().into_iter().for_each(|model| model.hide(id));
    }

    fn delete(&self, id: &str) {
        self.models().into_iter().for_each(|model| model.delete(id));
    }
}
