//! The global part, and the version as every node has it.

use super::describe::{Declared, describe};
use super::features::{FACTORS_UNIT, GRAPH_UNIT, NEXT_UNITS, Scoring, nats};
use super::index::HybridIndex;
use super::query::{self, Asked, Content, LATELY, Liked};
use super::windows::Windows;
use crate::graph::serve::weights_of;
use crate::ials::Ials;
use crate::part::{self, Description, Global, Pieces};
use crate::vectors::{VectorFamily, Vectors, rows::FirstRows};
use docent_model::content::{Sparse, Vocabulary, similarity};
use docent_model::embedding::Projection;
use docent_model::priors::Prior;
use docent_proto::internal::query::Query;
use docent_serving::family::{Kept, Model, Part, Retriever, Rows, Said, ShardItems, Shares};
use docent_shard::cues;
use docent_types::context::{Context, Cue, PLACE};
use docent_types::item::Item;
use docent_types::{ItemId, Result};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// All that a version knows beyond ids.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Lexicon {
    /// As in the job's schema; a later one takes effect with the next version.
    pub(super) declared: Declared,
    pub(super) projection: Projection,
    pub(super) vocabulary: Vocabulary,
    pub(super) priors: BTreeMap<Cue, Prior>,
    pub(super) has_clock: bool,
    pub(super) trend_days: u16,
    pub(super) windows: Windows,
}

impl Lexicon {
    pub(super) fn describe(&self, item: &Item) -> Description {
        describe(item, &self.declared, &self.windows.features)
    }

    /// An item's TF-IDF vector.
    pub(super) fn vector(&self, description: &Description) -> Sparse {
        self.vocabulary.vector(&description.all_terms(&self.projection))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct HybridGlobal {
    pub(super) lexicon: Lexicon,
    pub(super) scoring: Scoring,
    /// The global part of iALS.
    pub(super) factors: Vec<u8>,
}

impl Global for HybridGlobal {
    const CODE: u8 = 7;

    fn check(&self) -> Result<(), part::Error> {
        let (Lexicon { projection, vocabulary, priors, .. }, dim) =
            (&self.lexicon, Ials.vectors(&self.factors)?.fold.dim());
        let is_valid = projection.is_valid()
            && vocabulary.is_valid(dim)
            && priors.values().all(Prior::is_valid)
            && self.scoring.is_valid();
        is_valid.then_some(()).ok_or(part::Error::Damaged("a number of the lexicon or the ranker is out of range"))
    }
}

/// A loaded global part.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) lexicon: Lexicon,
    pub(super) scoring: Scoring,
    pub(super) vectors: Arc<Vectors>,
}

impl Version {
    pub(super) fn new(HybridGlobal { lexicon, scoring, factors }: HybridGlobal) -> Result<Arc<Version>, part::Error> {
        Ok(Arc::new(Version { lexicon, scoring, vectors: Arc::new(Ials.vectors(&factors)?) }))
    }

    /// The ranker has learned what follows a history. Fixed weights serve a query without one, and similar items.
    pub(super) fn scoring(&self, asked: &Asked) -> Cow<'_, Scoring> {
        match asked {
            Asked { is_similar: true, .. } => Cow::Owned(Scoring::similarity()),
            Asked { len: 0, .. } => Cow::default(),
            _ => Cow::Borrowed(&self.scoring),
        }
    }

    /// The newest window that has a prior and ended before a time. The window of the time itself would tell the future.
    pub(super) fn trend(&self, time_ms: i64) -> Option<Cue> {
        let [first, own] = [0, time_ms].map(|ms| query::window(ms, self.lexicon.trend_days));
        self.lexicon.priors.range(first..own).next_back().map(|(cue, _)| *cue)
    }

    /// Those of some cues that have a prior, ascending.
    pub(super) fn known(&self, cues: &[Cue]) -> Vec<Cue> {
        let mut known: Vec<Cue> = cues.iter().copied().filter(|cue| self.lexicon.priors.contains_key(cue)).collect();
        known.sort_unstable();
        known
    }
}

impl FirstRows for Version {
    fn first_row(&self, item: &Item) -> Option<Vec<f32>> {
        let (vocabulary, described) = (&self.lexicon.vocabulary, self.lexicon.describe(item));
        let terms = self.lexicon.vector(&described);
        // Rare terms and a place give no direction, but the item can be found by them.
        let nowhere = || (!terms.is_empty() || described.place.is_some()).then(|| vec![0.0; self.vectors.fold.dim()]);
        vocabulary.row(&terms).or_else(|| self.vectors.first_row(item)).or_else(nowhere)
    }
}

#[derive(Debug)]
pub(super) struct HybridModel(pub(super) Arc<Version>);

impl Model for HybridModel {
    fn reads(&self, said: &Said) -> Vec<ItemId> {
        self.0.vectors.reads(said)
    }

    fn row(&self) -> Kept {
        Kept::Content
    }

    fn query(&self, said: &Said, rows: &Rows) -> Result<Option<Query>> {
        Ok(Asked::new(&self.0, said, rows)?.encode())
    }

    fn situate(&self, query: &mut Option<Query>, context: &Context, now_ms: i64) -> Result<Vec<String>> {
        if context.is_empty() && !self.0.lexicon.has_clock && self.0.lexicon.windows.features.is_empty() {
            return Ok(Vec::new());
        }
        let asked: Asked = query.as_ref().map(Query::read).transpose()?.unwrap_or_default();
        let mut asked = asked.at(&self.0, now_ms);
        let pairs = context.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        asked.situate(
            &self.0,
            &query::timed(cues::situation(pairs.clone()), self.0.lexicon.has_clock.then_some(now_ms)),
        );
        *query = asked.encode();
        let counts = |key, value| {
            if key == PLACE { asked.place.is_some() } else { asked.context.contains(&cues::cue(key, value)) }
        };
        Ok(pairs
            .filter(|(key, value)| !value.is_empty() && !counts(*key, *value))
            .map(|(key, _)| key.to_owned())
            .collect())
    }

    fn asks(&self, said: &Said) -> Vec<Kept> {
        vec![weights_of(said), Kept::Content]
    }

    /// Trees cannot be split by history item. A reason is the evidence that an item gives instead: each channel's nats,
    /// shared out in proportion to the item's part in that channel.
    fn shares(&self, said: &Said, rows: &Rows, candidates: &[ItemId], kept: &[Rows]) -> Result<Vec<Shares>> {
        let (vectors, dim) = (&self.0.vectors, self.0.vectors.fold.dim());
        let factors = vectors.shares(said, &Content::rows(rows, dim), candidates, &Content::rows(&kept[1], dim))?;
        let liked = Liked::all(said, rows, dim);
        let shares = candidates.iter().zip(factors).map(|(id, factors)| {
            let terms = kept[1]
                .get(id)
                .and_then(|packed| Content::unpack(packed, dim))
                .map(|content| content.terms)
                .unwrap_or_default();
            let weight = |at: usize| kept[0].get(id).and_then(|weights| weights.get(at)).copied().unwrap_or(0.0);
            let channels = |one: &Liked<'_>| {
                [
                    weight(one.at) / liked.len() as f32,
                    weight(said.liked.len() + one.at) * one.recency[LATELY],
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
                [GRAPH_UNIT, NEXT_UNITS[LATELY], FACTORS_UNIT, 0.1].into_iter().enumerate().map(rate).collect();
            liked.iter().zip(&parts).map(|(one, parts)| (one.id.clone(), docent_index::dot(parts, &rates))).collect()
        });
        Ok(shares.collect())
    }

    fn index(&self, parts: Vec<Part>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>> {
        let index = HybridIndex::build(self.0.clone(), part::decoded(parts, Pieces::decode)?, items)?;
        // Now, so that little is left to do while the log is held back.
        (items.items)(&mut |state| index.enter(&state.item))?;
        Ok(Box::new(index))
    }
}
