//! Families of models, as serving knows them: what a version makes of what a user said, and how a shard's items are searched by it.
//!
//! All else asks [`Model`] and [`Retriever`] and names no family. A query is made by the one and answered by the other, and nobody between them can read it.

use docent_index::{EngineChoice, Exclude, ScoredItem, Settings, Subset};
use docent_proto::internal::query::Query;
use docent_shard::Opinion;
use docent_types::context::{Context, Cue};
use docent_types::item::{Item, ItemState};
use docent_types::query::Feature;
use docent_types::training::Declared;
use docent_types::{Error, ItemId, Kind, Result, SlotRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// A family as serving knows it.
pub trait Servable: Declared {
    /// A version from the bytes of its global part; `Corrupt` if they cannot be used.
    fn load(&self, global: &[u8]) -> Result<Box<dyn Model>>;
}

/// The newest of what a user said, as much as counts; by id, so that the same history gives the same bits on every node.
#[derive(Debug, Default)]
pub struct Said {
    /// Items that the user likes.
    pub liked: Vec<Opinion>,
    /// Items that the user dislikes.
    pub disliked: Vec<Opinion>,
    /// The user's attributes.
    pub cues: Vec<Cue>,
}

/// Rows by item; items without a row in the version are missing.
pub type Rows = BTreeMap<ItemId, Vec<f32>>;

/// A version as every node has it, whatever it hosts. Nothing here waits: whoever asks reads first what is needed.
pub trait Model: Debug + Send + Sync {
    /// Items of a history whose rows the other functions need.
    fn reads(&self, said: &Said) -> Vec<ItemId>;

    /// The form in which those rows are read.
    fn row(&self) -> Kept {
        Kept::Row
    }

    /// Builds the retrieval query for a history; `None` if the version can infer nothing from it.
    fn query(&self, said: &Said, rows: &Rows) -> Result<Option<Query>>;

    /// Adds a request's context to a query, or makes one of the context alone. Returns the keys that had no effect.
    fn situate(&self, _query: &mut Option<Query>, context: &Context, _now_ms: i64) -> Result<Vec<String>> {
        Ok(context.keys().cloned().collect())
    }

    /// The candidate data needed to explain a recommendation.
    fn asks(&self, said: &Said) -> Vec<Kept>;

    /// The contributions of history items to each candidate's score. `kept` holds the candidates' data for each entry
    /// of [`Model::asks`].
    fn shares(&self, said: &Said, rows: &Rows, candidates: &[ItemId], kept: &[Rows]) -> Result<Vec<Shares>>;

    /// A user's vector, for exports.
    ///
    /// # Errors
    /// `Unsupported` for a family that ranks by more than that.
    fn vector(&self, said: &Said, rows: &Rows) -> Result<Option<Vec<f32>>> {
        let _ = (said, rows);
        Err(no_vectors())
    }

    /// Builds a shard's retriever from the parts that overlap it.
    fn index(&self, parts: Vec<Part>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>>;
}

/// The items of one shard under one version. Searches and changes go on side by side.
pub trait Retriever: Debug + Send + Sync {
    /// The best `n` items for each of some searches: what they have one by one.
    fn search(&self, searches: &[Search<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>>;

    /// The query for items similar to this one; `None` if the version has none for it.
    fn alike(&self, id: &str) -> Option<Query>;

    /// The stored data of each item, even if taken down; `None` for items that the version lacks.
    fn kept(&self, ids: &[&str], kept: &Kept) -> Result<Vec<Option<Vec<f32>>>>;

    /// The inputs of an item's score; none for a family without a ranker.
    fn features(&self, _query: &Query, _id: &str) -> Result<Vec<Feature>> {
        Ok(Vec::new())
    }

    /// The vectors of everything that can be found, for exports.
    ///
    /// # Errors
    /// `Unsupported` for a family that ranks by more than that.
    fn vectors(&self) -> Result<docent_index::items::Iter> {
        Err(no_vectors())
    }

    /// Number of searchable items.
    fn len(&self) -> usize;

    /// Whether nothing can be found.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether so many items came, changed or went since it was built that a new one pays.
    fn is_worn(&self) -> bool;

    /// A query that some item must answer.
    fn probe(&self) -> Query;

    /// Every item that may be found.
    fn ids(&self) -> Vec<String>;

    /// Records an item's current metadata, whether or not it is visible.
    fn enter(&self, item: &Item);

    /// Shows an item, if the version has it.
    fn show(&self, id: &str);

    /// Hides an item. What is kept of it stays, for the histories that it is in.
    fn hide(&self, id: &str);

    /// Hides a deleted item and keeps of it only what was trained.
    fn delete(&self, id: &str);
}

/// One of several searches.
#[derive(Clone, Copy, Debug)]
pub struct Search<'a> {
    pub query: &'a Query,
    /// Items to leave out of the results.
    pub exclude: &'a [ItemId],
    /// Nor the items of these fingerprints, which ascend.
    pub seen: &'a [u64],
    /// The only items that may be found.
    pub among: Option<&'a Subset>,
}

/// Something that a version keeps of an item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Kept {
    /// The item's row in the model.
    Row,
    /// The weights that the items of these fingerprints have for it, in their order.
    Weights(Vec<u64>),
    /// The item's row together with what its metadata says, in the family's own layout.
    Content,
}

/// The contribution of each history item to a candidate's score.
pub type Shares = BTreeMap<ItemId, f32>;

/// A part of a version as it was stored.
pub struct Part {
    /// Its name, for errors.
    pub name: String,
    /// Its bytes, verified.
    pub bytes: Vec<u8>,
}

/// Calls a visitor for each item.
pub type EachItem<'a> = dyn Fn(&mut dyn FnMut(&ItemState)) -> Result<()> + 'a;

/// A shard's items, and how they are to be searched.
pub struct ShardItems<'a> {
    /// The shard's slots.
    pub slots: SlotRange,
    /// The vector search engine.
    pub engine: EngineChoice,
    pub settings: &'a Settings,
    /// Visits all items that there are.
    pub items: &'a EachItem<'a>,
}

/// Ids that each search excludes.
pub fn ids_of<'s>(searches: &[Search<'s>]) -> Vec<Vec<&'s str>> {
    searches.iter().map(|search| search.exclude.iter().map(ItemId::as_str).collect()).collect()
}

/// Converts each search's exclusions to the form that indexes take. `ids` comes from [`ids_of`].
pub fn excluded<'s>(searches: &[Search<'s>], ids: &'s [Vec<&'s str>]) -> Vec<Exclude<'s>> {
    searches.iter().zip(ids).map(|(search, ids)| Exclude { ids, prints: search.seen, among: search.among }).collect()
}

/// Something was asked that a version of this family does not keep.
pub fn not_kept() -> Error {
    Error::new(Kind::Internal, "a question for another family of models than the version's")
}

/// The refusal of an export of vectors.
fn no_vectors() -> Error {
    Error::new(
        Kind::Unsupported,
        "this version ranks by more than vectors; `docent train --no-activate` with an --algorithm of vectors makes a version that has them, and `docent export recommendations` works with every model",
    )
}

/// The error of an index that cannot be built.
pub fn unbuilt(error: docent_index::Error) -> Error {
    Error::new(Kind::Internal, format!("cannot build the index: {error}"))
}
