//! A user's side: the newest items of a history with their weights, for serving and for measuring alike.

use crate::graph::serve::{Asked, joined};
use crate::part::{self, Neighbours};
use docent_index::{Hit, NeighbourIndex, Scored, TopK};
use docent_model::{Adjacency, parallel};
use docent_placement::hash::fingerprint;
use docent_proto::internal::query::Query;
use docent_serving::family::{Kept, Model, Part, Retriever, Rows, Said, ShardItems, Shares};
use docent_train::family::Ranking;
use docent_train::worker::Measure;
use docent_types::{ItemId, Result};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Items of a history that count. With a recency of .8 an older one would have a hundredth of the newest one's weight.
const ITEMS_MAX: usize = 20;

/// A version of this family, and its global part.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Recent {
    pub(super) recency: f32,
}

/// Fingerprints with their weights, newest first.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Weighted(Vec<(u64, f32)>);

impl Recent {
    /// The items that count of a sequence that begins with the oldest; newest first.
    fn weigh<T>(self, sequence: Vec<T>) -> impl Iterator<Item = (T, f32)> {
        let weights = std::iter::successors(Some(1.0), move |weight| Some(weight * self.recency));
        sequence.into_iter().rev().take(ITEMS_MAX).zip(weights)
    }

    fn of(self, said: &Said) -> impl Iterator<Item = (&ItemId, f32)> {
        let mut sequence: Vec<_> =
            said.liked.iter().map(|opinion| (opinion.last_ms, Reverse(&opinion.item_id))).collect();
        sequence.sort_unstable();
        self.weigh(sequence).map(|((_, Reverse(id)), weight)| (id, weight))
    }

    /// Ranks by the neighbours of all items.
    pub(super) fn ranking(self, by_source: Adjacency) -> Arc<dyn Ranking> {
        Arc::new(Next { recent: self, by_source })
    }
}

impl Asked for Weighted {
    fn alone(print: u64) -> Self {
        Weighted(vec![(print, 1.0)])
    }

    fn scored<'a>(&self, index: &'a NeighbourIndex) -> Scored<'a> {
        index.weighted(&self.0)
    }
}

impl Model for Recent {
    fn reads(&self, _: &Said) -> Vec<ItemId> {
        Vec::new()
    }

    fn query(&self, said: &Said, _: &Rows) -> Result<Option<Query>> {
        let sources = self.of(said).map(|(id, weight)| (fingerprint(id.as_str()), weight));
        Ok((!said.liked.is_empty()).then(|| Query::new(&Weighted(sources.collect()))))
    }

    fn asks(&self, said: &Said) -> Vec<Kept> {
        vec![Kept::Weights(self.of(said).map(|(id, _)| fingerprint(id.as_str())).collect())]
    }

    fn shares(&self, said: &Said, _: &Rows, candidates: &[ItemId], kept: &[Rows]) -> Result<Vec<Shares>> {
        let sources: Vec<_> = self.of(said).collect();
        let of = |candidate| {
            let weights = sources.iter().zip(kept[0].get(candidate).into_iter().flatten());
            weights.map(|((id, factor), weight)| ((*id).clone(), factor * weight)).collect()
        };
        Ok(candidates.iter().map(of).collect())
    }

    fn index(&self, parts: Vec<Part>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        Ok(Box::new(joined::<Weighted>(&part::decoded(parts, Neighbours::decode)?, items.slots)?))
    }
}

struct Next {
    recent: Recent,
    by_source: Adjacency,
}

impl Ranking for Next {
    fn lists(
        &self,
        measure: &Measure,
        users: &[usize],
        seen: &[&[u32]],
        n: usize,
    ) -> Result<Vec<Vec<u32>>, docent_train::Error> {
        let list = |(user, seen): (&usize, &&[u32])| {
            let mut scores = BTreeMap::<u32, f32>::new();
            for (item, factor) in self.recent.weigh(measure.users.side.sequence(*user)) {
                let Some(source) = measure.place(item).filter(|at| (*at as usize) < self.by_source.rows()) else {
                    continue;
                };
                let (targets, weights) = self.by_source.row(source as usize);
                targets
                    .iter()
                    .zip(weights)
                    .for_each(|(target, weight)| *scores.entry(*target).or_default() += factor * weight);
            }
            let mut top = TopK::new(n);
            let unseen = scores.into_iter().filter(|(item, _)| seen.binary_search(item).is_err());
            unseen.for_each(|(position, score)| top.offer(Hit { position, score }));
            top.into_hits().into_iter().map(|hit| hit.position).collect()
        };
        Ok(parallel::map(measure.threads, users.iter().zip(seen).collect(), list))
    }
}
