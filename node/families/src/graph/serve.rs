//! The graph filter: a query is a history, and an item scores the sum of the weights that the history's items have for it.

use crate::part;
use docent_index::{Neighbour, NeighbourIndex, Scored, ScoredItem, Sources};
use docent_placement::hash::fingerprint;
use docent_proto::internal::fingerprints::Fingerprints;
use docent_proto::internal::query::Query;
use docent_serving::family::{
    Kept, Model, Part, Retriever, Rows, Said, Search, ShardItems, Shares, excluded, ids_of, not_kept, unbuilt,
};
use docent_shard::Opinion;
use docent_types::item::Item;
use docent_types::{ItemId, Result, SlotRange};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fmt::Debug;
use std::marker::PhantomData;

/// A version of this family: a history and the items' own parts are all that it needs.
#[derive(Debug)]
pub(crate) struct GraphModel;

/// Fingerprints of a history's items.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct History {
    liked: Fingerprints,
    disliked: Fingerprints,
}

impl History {
    /// Of what a user said; `None` where there is no like.
    pub(crate) fn of(said: &Said) -> Option<History> {
        let of = |said: &[Opinion]| Fingerprints::new(prints(said));
        (!said.liked.is_empty()).then(|| History { liked: of(&said.liked), disliked: of(&said.disliked) })
    }

    /// As an index takes it.
    pub(crate) fn sources(&self) -> Sources<'_> {
        Sources { liked: self.liked.as_slice(), disliked: self.disliked.as_slice() }
    }
}

/// A query that lists of neighbours answer.
pub(crate) trait Asked: Debug + Default + Send + Sync + Serialize + DeserializeOwned {
    /// The query of somebody who has the item of this fingerprint alone.
    fn alone(print: u64) -> Self;

    /// Scores all items of an index.
    fn scored<'a>(&self, index: &'a NeighbourIndex) -> Scored<'a>;
}

impl Asked for History {
    fn alone(print: u64) -> History {
        History { liked: Fingerprints::new(vec![print]), disliked: Fingerprints::default() }
    }

    fn scored<'a>(&self, index: &'a NeighbourIndex) -> Scored<'a> {
        index.scored(self.sources())
    }
}

/// A shard's items, searched by queries of the type `Q`.
#[derive(Debug)]
pub(crate) struct Lists<Q> {
    pub(crate) index: NeighbourIndex,
    asked: PhantomData<Q>,
}

fn prints(said: &[Opinion]) -> Vec<u64> {
    said.iter().map(|opinion| fingerprint(opinion.item_id.as_str())).collect()
}

/// The request for the weights that attribute a score to the history's items.
pub(crate) fn weights_of(said: &Said) -> Kept {
    Kept::Weights(prints(&said.liked))
}

/// The contributions of liked items to each candidate, from the answers to [`weights_of`].
pub(crate) fn shares(said: &Said, candidates: &[ItemId], weights: &Rows) -> Vec<Shares> {
    let ids = || said.liked.iter().map(|opinion| opinion.item_id.clone());
    let of = |id: &ItemId| weights.get(id).map_or_else(Shares::new, |of| ids().zip(of.iter().copied()).collect());
    candidates.iter().map(of).collect()
}

impl Model for GraphModel {
    fn reads(&self, _: &Said) -> Vec<ItemId> {
        Vec::new()
    }

    fn query(&self, said: &Said, _: &Rows) -> Result<Option<Query>> {
        Ok(History::of(said).map(|history| Query::new(&history)))
    }

    fn asks(&self, said: &Said) -> Vec<Kept> {
        vec![weights_of(said)]
    }

    fn shares(&self, said: &Said, _: &Rows, candidates: &[ItemId], kept: &[Rows]) -> Result<Vec<Shares>> {
        Ok(shares(said, candidates, &kept[0]))
    }

    fn index(&self, parts: Vec<Part>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        Ok(Box::new(joined::<History>(&part::decoded(parts, part::Neighbours::decode)?, items.slots)?))
    }
}

/// One index of several parts' items.
pub(crate) fn joined<Q>(parts: &[part::Neighbours], slots: SlotRange) -> Result<Lists<Q>> {
    let mut ids = Vec::new();
    let mut neighbours = Vec::with_capacity(parts.iter().map(|part| part.neighbours.len()).sum());
    for part in parts {
        // Places of the part's items among those of the shard.
        let mut places = vec![None; part.items.len()];
        for (row, place) in part.items.iter().zip(&mut places) {
            if (slots.first..slots.end).contains(&row.slot) {
                *place = u32::try_from(ids.len()).ok();
                ids.push(&*row.id);
            }
        }
        let kept = part.neighbours.iter().filter_map(|neighbour| {
            let at = places[neighbour.at as usize]?;
            Some(Neighbour { source: neighbour.source, at, weight: neighbour.weight })
        });
        neighbours.extend(kept);
    }
    let index = NeighbourIndex::build(&ids, neighbours).map_err(unbuilt)?.with_prints(fingerprint);
    Ok(Lists { index, asked: PhantomData })
}

impl<Q: Asked> Retriever for Lists<Q> {
    fn search(&self, searches: &[Search<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>> {
        let ids = ids_of(searches);
        let found = searches.iter().zip(excluded(searches, &ids)).map(|(search, exclude)| {
            let asked: Q = search.query.read()?;
            Ok(asked.scored(&self.index).top(n, exclude))
        });
        found.collect()
    }

    fn alike(&self, id: &str) -> Option<Query> {
        Some(Query::new(&Q::alone(fingerprint(id))))
    }

    fn kept(&self, ids: &[&str], kept: &Kept) -> Result<Vec<Option<Vec<f32>>>> {
        match kept {
            Kept::Weights(sources) => Ok(self.index.weights(ids, sources)),
            Kept::Row | Kept::Content => Err(not_kept()),
        }
    }

    fn len(&self) -> usize {
        self.index.len()
    }

    /// Never needs a rebuild: a hidden item costs only one bit.
    fn is_worn(&self) -> bool {
        false
    }

    fn probe(&self) -> Query {
        Query::new(&self.index.any_source().map(Q::alone).unwrap_or_default())
    }

    fn ids(&self) -> Vec<String> {
        self.index.ids().map(str::to_owned).collect()
    }

    /// Items that came after the training have no place here; popularity finds them.
    fn enter(&self, _: &Item) {}

    fn show(&self, id: &str) {
        self.index.restore(id);
    }

    fn hide(&self, id: &str) {
        self.index.remove(id);
    }

    fn delete(&self, id: &str) {
        self.index.remove(id);
    }
}
