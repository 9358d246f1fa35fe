//! Families of models, as serving knows them: what a version makes of what a user said, and how a shard's items are searched by it.
//!
//! All else asks [`ServingModel`] and [`Retriever`] and names no family. A query is made by the one and answered by the other, and nobody between them can read it.

use docent_index::{Exclusions, IndexSettings, ItemSubset, ScoredItem, SearchEngineKind};
use docent_proto::internal::query::EncodedQuery;
use docent_shard::Interaction;
use docent_types::context::{ContextFeature, RequestContext};
use docent_types::item::{Item, ItemState};
use docent_types::query::FeatureContribution;
use docent_types::training::AlgorithmSpec;
use docent_types::{Error, ErrorKind, ItemId, Result, SlotRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Debug;

/// A family as serving knows it.
pub trait ServableAlgorithm: AlgorithmSpec {
    /// A version from the bytes of its global part; `Corrupt` if they cannot be used.
    fn load(&self, global: &[u8]) -> Result<Box<dyn ServingModel>>;
}

/// The newest of what a user said, as much as counts; by id, so that the same history gives the same bits on every node.
#[derive(Debug, Default)]
pub struct UserFeedback {
    /// Items that the user likes.
    pub liked: Vec<Interaction>,
    /// Items that the user dislikes.
    pub disliked: Vec<Interaction>,
    /// The user's attributes.
    pub attribute_features: Vec<ContextFeature>,
}

/// Rows by item; items without a row in the version are missing.
pub type RowsByItem = BTreeMap<ItemId, Vec<f32>>;

/// A version as every node has it, whatever it hosts. Nothing here waits: whoever asks reads first what is needed.
pub trait ServingModel: Debug + Send + Sync {
    /// Items of a history whose rows the other functions need.
    fn required_rows(&self, said: &UserFeedback) -> Vec<ItemId>;

    /// The form in which those rows are read.
    fn row_payload_kind(&self) -> ItemPayloadKind {
        ItemPayloadKind::Row
    }

    /// Builds the retrieval query for a history; `None` if the version can infer nothing from it.
    fn build_query(&self, said: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>>;

    /// Adds a request's context to a query, or makes one of the context alone. Returns the keys that had no effect.
    fn apply_context(
        &self,
        _query: &mut Option<EncodedQuery>,
        context: &RequestContext,
        _now_ms: i64,
    ) -> Result<Vec<String>> {
        Ok(context.keys().cloned().collect())
    }

    /// The candidate data needed to explain a recommendation.
    fn required_payloads(&self, said: &UserFeedback) -> Vec<ItemPayloadKind>;

    /// The contributions of history items to each candidate's score. `kept` holds the candidates' data for each entry
    /// of [`ServingModel::asks`].
    fn contributions(
        &self,
        said: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        kept: &[RowsByItem],
    ) -> Result<Vec<Contributions>>;

    /// A user's vector, for exports.
    ///
    /// # Errors
    /// `Unsupported` for a family that ranks by more than that.
    fn user_vector(&self, said: &UserFeedback, rows: &RowsByItem) -> Result<Option<Vec<f32>>> {
        let _ = (said, rows);
        Err(no_vectors_error())
    }

    /// Builds a shard's retriever from the parts that overlap it.
    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>>;
}

/// The items of one shard under one version. Searches and changes go on side by side.
pub trait Retriever: Debug + Send + Sync {
    /// The best `n` items for each of some searches: what they have one by one.
    fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>>;

    /// The query for items similar to this one; `None` if the version has none for it.
    fn similar_items_query(&self, id: &str) -> Option<EncodedQuery>;

    /// The stored data of each item, even if taken down; `None` for items that the version lacks.
    fn item_payloads(&self, ids: &[&str], kept: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>>;

    /// The inputs of an item's score; none for a family without a ranker.
    fn feature_contributions(&self, _query: &EncodedQuery, _id: &str) -> Result<Vec<FeatureContribution>> {
        Ok(Vec::new())
    }

    /// The vectors of everything that can be found, for exports.
    ///
    /// # Errors
    /// `Unsupported` for a family that ranks by more than that.
    fn item_vectors(&self) -> Result<docent_index::items::ItemIndexIter> {
        Err(no_vectors_error())
    }

    /// Number of searchable items.
    fn len(&self) -> usize;

    /// Whether nothing can be found.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether so many items came, changed or went since it was built that a new one pays.
    fn needs_rebuild(&self) -> bool;

    /// A query that some item must answer.
    fn probe_query(&self) -> EncodedQuery;

    /// Every item that may be found.
    fn item_ids(&self) -> Vec<String>;

    /// Records an item's current metadata, whether or not it is visible.
    fn upsert_item(&self, item: &Item);

    /// Shows an item, if the version has it.
    fn unhide_item(&self, id: &str);

    /// Hides an item. What is kept of it stays, for the histories that it is in.
    fn hide_item(&self, id: &str);

    /// Hides a deleted item and keeps of it only what was trained.
    fn delete_item(&self, id: &str);
}

/// One of several searches.
#[derive(Clone, Copy, Debug)]
pub struct RetrievalRequest<'a> {
    pub query: &'a EncodedQuery,
    /// Items to leave out of the results.
    pub exclude: &'a [ItemId],
    /// Nor the items of these fingerprints, which ascend.
    pub seen_fingerprints: &'a [u64],
    /// The only items that may be found.
    pub allowed_items: Option<&'a ItemSubset>,
}

/// Something that a version keeps of an item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ItemPayloadKind {
    /// The item's row in the model.
    Row,
    /// The weights that the items of these fingerprints have for it, in their order.
    Weights(Vec<u64>),
    /// The item's row together with what its metadata says, in the family's own layout.
    Content,
}

/// The contribution of each history item to a candidate's score.
pub type Contributions = BTreeMap<ItemId, f32>;

/// A part of a version as it was stored.
pub struct PartBytes {
    /// Its name, for errors.
    pub name: String,
    /// Its bytes, verified.
    pub bytes: Vec<u8>,
}

/// Calls a visitor for each item.
pub type ForEachItem<'a> = dyn Fn(&mut dyn FnMut(&ItemState)) -> Result<()> + 'a;

/// A shard's items, and how they are to be searched.
pub struct ShardItems<'a> {
    /// The shard's slots.
    pub slots: SlotRange,
    /// The vector search engine.
    pub engine: SearchEngineKind,
    pub settings: &'a IndexSettings,
    /// Visits all items that there are.
    pub for_each_item: &'a ForEachItem<'a>,
}

/// Ids that each search excludes.
pub fn excluded_item_ids<'s>(searches: &[RetrievalRequest<'s>]) -> Vec<Vec<&'s str>> {
    searches.iter().map(|search| search.exclude.iter().map(ItemId::as_str).collect()).collect()
}

/// Converts each search's exclusions to the form that indexes take. `ids` comes from [`ids_of`].
pub fn to_index_exclusions<'s>(searches: &[RetrievalRequest<'s>], ids: &'s [Vec<&'s str>]) -> Vec<Exclusions<'s>> {
    searches
        .iter()
        .zip(ids)
        .map(|(search, ids)| Exclusions {
            ids,
            fingerprints: search.seen_fingerprints,
            allowed_items: search.allowed_items,
        })
        .collect()
}

/// Something was asked that a version of this family does not keep.
pub fn unsupported_payload_error() -> Error {
    Error::new(ErrorKind::Internal, "a question for another family of models than the version's")
}

/// The refusal of an export of vectors.
fn no_vectors_error() -> Error {
    Error::new(
        ErrorKind::Unsupported,
        "this version ranks by more than vectors; `docent train --no-activate` with an --algorithm of vectors makes a version that has them, and `docent export recommendations` works with every model",
    )
}

/// The error of an index that cannot be built.
pub fn index_build_error(error: docent_index::IndexError) -> Error {
    Error::new(ErrorKind::Internal, format!("cannot build the index: {error}"))
}
