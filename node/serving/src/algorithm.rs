//! The traits through which serving uses an algorithm, so that no other serving code names one.
//!
//! A [`ServingModel`] turns a user's feedback into an encoded query, and a [`Retriever`] on each node returns the
//! best items for it. The query is opaque to everything in between.

use crate::slot_set::SlotSet;
use docent_feedback::Interaction;
use docent_index::{Exclusions, IndexSettings, ItemSubset, ScoredItem, SearchEngineKind};
use docent_proto::internal::query::EncodedQuery;
use docent_types::anonymity::SimilarityEvidence;
use docent_types::context::{ContextFeature, HOUR_KEY, RequestContext, WEEKDAY_KEY};
use docent_types::item::{Item, ItemState};
use docent_types::query::{EventSignal, FeatureContribution};
use docent_types::scratch::ScratchSpace;
use docent_types::text_encoder::TextEmbedding;
use docent_types::training::AlgorithmSpec;
use docent_types::user_vector::UserVector;
use docent_types::visit::EventMoment;
use docent_types::{Error, ErrorKind, ItemId, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::Range;

pub use docent_scoring::ScoreScale;

/// By how much the log odds of an item that a search did not return are assumed to lie below those of its last result.
const UNRETRIEVED_LOG_ODDS_GAP: f32 = 2.0;

/// An algorithm whose model versions can be served.
pub trait ServableAlgorithm: AlgorithmSpec {
    /// Loads a model version from the bytes of its global part. Fails with `Corrupt` if they are invalid.
    fn load(&self, global: &[u8]) -> Result<Box<dyn ServingModel>>;
}

/// A user's most recent likes and dislikes, up to `history_max`, sorted by item id so that every node computes the same
/// query.
#[derive(Clone, Debug, Default)]
pub struct UserFeedback {
    /// Items that the user likes.
    pub liked: Vec<Interaction>,
    /// Items that the user dislikes.
    pub disliked: Vec<Interaction>,
    /// The user's attributes.
    pub attribute_features: Vec<ContextFeature>,
    /// The request's vector, or else the imported one. Only a version with imported vectors of that length gets one.
    pub user_vector: Option<UserVector>,
}

impl UserFeedback {
    /// The default of the setting `serving.history_max`.
    pub const DEFAULT_HISTORY_MAX: usize = 2_000;
    /// Only this many of the newest dislikes are used, because each costs as much in fold-in as a like.
    const MAX_DISLIKES: usize = 100;

    /// Keeps the newest `history_max` likes and the newest dislikes. Both lists must be sorted by item id.
    pub fn from_newest(liked: Vec<Interaction>, disliked: Vec<Interaction>, history_max: usize) -> UserFeedback {
        UserFeedback {
            liked: keep_newest(liked, history_max),
            disliked: keep_newest(disliked, Self::MAX_DISLIKES),
            ..UserFeedback::default()
        }
    }

    /// Adds an event that is not stored yet. The newer of a like and a dislike wins, and the dislike wins a tie.
    pub fn add_pending_event(&mut self, event: &EventSignal) {
        let EventSignal { item_id, weight, timestamp_ms, is_purchase } = event.clone();
        if weight == 0.0 {
            return;
        }
        let is_like = weight > 0.0;
        let (same, opposite) =
            if is_like { (&mut self.liked, &mut self.disliked) } else { (&mut self.disliked, &mut self.liked) };
        if let Ok(index) = opposite.binary_search_by(|other| other.item_id.cmp(&item_id)) {
            let opposite_ms = opposite[index].last_ms;
            if opposite_ms > timestamp_ms || (is_like && opposite_ms == timestamp_ms) {
                return;
            }
            opposite.remove(index);
        }

        let index = same.binary_search_by(|other| other.item_id.cmp(&item_id)).unwrap_or_else(|index| {
            same.insert(index, Interaction::new(item_id, weight.abs(), timestamp_ms));
            index
        });
        let interaction = &mut same[index];
        interaction.confidence = interaction.confidence.max(weight.abs());
        interaction.is_purchased |= is_like && is_purchase;
        // A like in the same visit may be this very event, which the client has sent to be stored at the same time.
        let moment = EventMoment { time_ms: timestamp_ms, session: 0 };
        if is_like && moment.starts_visit_after(interaction.newest_moment()) {
            if interaction.earlier_likes.len() == Interaction::MAX_EARLIER_LIKES {
                interaction.earlier_likes.remove(0);
            }
            interaction.earlier_likes.push(interaction.newest_moment());
            interaction.session = moment.session;
        }
        interaction.last_ms = interaction.last_ms.max(timestamp_ms);
    }
}

/// Keeps the `limit` newest interactions. They stay sorted by item id, so that every node computes the same query.
fn keep_newest(mut interactions: Vec<Interaction>, limit: usize) -> Vec<Interaction> {
    if interactions.len() > limit {
        interactions.sort_by(|a, b| b.last_ms.cmp(&a.last_ms).then_with(|| a.item_id.cmp(&b.item_id)));
        interactions.truncate(limit);
        interactions.sort_by(|a, b| a.item_id.cmp(&b.item_id));
    }
    interactions
}

/// Model rows by item. An item without a row in the version has no entry.
pub type RowsByItem = BTreeMap<ItemId, Vec<f32>>;

/// The part of a model version that every node has, whichever shards it hosts. No method does I/O: the caller first
/// fetches the rows and payloads that the model requires.
pub trait ServingModel: Debug + Send + Sync {
    /// Returns the history items whose rows the other methods need.
    fn required_rows(&self, feedback: &UserFeedback) -> Vec<ItemId>;

    /// Returns the form in which those rows must be read.
    fn row_payload_kind(&self) -> ItemPayloadKind {
        ItemPayloadKind::Row
    }

    /// Builds the retrieval query for a history; returns `None` if the model can infer nothing from that history.
    fn build_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>>;

    /// Builds the query for the items that are bought in the same order as the liked items of `feedback`. Returns
    /// `None` if the model knows none of them.
    ///
    /// # Errors
    /// `Unsupported` for an algorithm that does not learn from orders.
    fn bought_together_query(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<EncodedQuery>> {
        let _ = (feedback, rows);
        Err(no_orders_error())
    }

    /// Returns true if the scores of a user's own items tell which of them the user will want again. Otherwise the
    /// items to buy again are ranked by the number and recency of their purchases.
    fn ranks_repeats(&self) -> bool {
        false
    }

    /// Adds a request's context to a query, or builds a query from the context alone. Returns the keys that had no
    /// effect.
    fn apply_context(
        &self,
        _query: &mut Option<EncodedQuery>,
        context: &RequestContext,
        _now_ms: i64,
    ) -> Result<Vec<String>> {
        Ok(context.keys().cloned().collect())
    }

    /// Builds the query that an offline evaluation uses for a history at `now_ms`. It has no request context, not even
    /// the hour and the weekday that serving derives from the clock.
    fn build_offline_query(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        now_ms: i64,
    ) -> Result<Option<EncodedQuery>> {
        let mut query = self.build_query(feedback, rows)?;
        // An empty value keeps a key from being derived.
        let context = [HOUR_KEY, WEEKDAY_KEY].map(|key| (key.to_owned(), String::new())).into();
        self.apply_context(&mut query, &context, now_ms)?;
        Ok(query)
    }

    /// Returns the kinds of candidate data that [`ServingModel::contributions`] needs.
    fn required_payloads(&self, feedback: &UserFeedback) -> Vec<ItemPayloadKind>;

    /// Returns the contributions of history items to each candidate's score. `payloads` holds the candidates' data for
    /// each entry of [`ServingModel::required_payloads`]. Only `evidence` may be used.
    fn contributions(
        &self,
        feedback: &UserFeedback,
        rows: &RowsByItem,
        candidates: &[ItemId],
        payloads: &[RowsByItem],
        evidence: SimilarityEvidence,
    ) -> Result<Vec<Contributions>>;

    /// Returns true if [`Self::contributions`] are only estimates. The retriever must then supply
    /// [`ItemPayloadKind::Score`] and [`ItemPayloadKind::OrderStrengths`], with which reasons are measured.
    fn has_learned_ranker(&self) -> bool {
        false
    }

    /// Returns the id under which the model knows an item, which for a variant is that of its product.
    fn model_item_id(&self, item_id: &ItemId) -> ItemId {
        item_id.clone()
    }

    /// Returns a user's vector for an export, or `None` if the model can infer nothing from the feedback.
    ///
    /// # Errors
    /// `Unsupported` for an algorithm that does not rank by vectors alone.
    fn user_vector(&self, feedback: &UserFeedback, rows: &RowsByItem) -> Result<Option<Vec<f32>>> {
        let _ = (feedback, rows);
        Err(no_vectors_error())
    }

    /// Returns the score of the items that searches leave out because nothing in the history points to them, or `None`
    /// if the model scores every item.
    fn default_score(&self) -> Option<f32> {
        None
    }

    /// Builds a shard's retriever from the parts that overlap it.
    fn build_retriever(&self, parts: Vec<PartBytes>, items: &ShardItems<'_>) -> Result<Box<dyn Retriever>>;
}

/// The searchable items of a node's shards under one model version. Searches and updates may run concurrently.
pub trait Retriever: Debug + Send + Sync {
    /// Returns the best `n` items for each search. The results must equal those of running the searches one by one.
    fn search(&self, searches: &[RetrievalRequest<'_>], n: usize) -> Vec<Result<Vec<ScoredItem>>>;

    /// Returns the candidates for a list of `n` items that the click model will rescore, in any order and with their log
    /// odds as scores. They include the best `n`, and the `proposed` items, which the search allows.
    ///
    /// By default they are the best `2 n`, and a proposed item that is not among those ranks somewhat below them.
    fn candidate_log_odds(
        &self,
        search: &RetrievalRequest<'_>,
        n: usize,
        proposed: &[&str],
    ) -> Result<Vec<ScoredItem>> {
        let scale = self.score_scale(search.query)?;
        let mut candidates = self.search(&[*search], 2 * n).swap_remove(0)?;
        for candidate in &mut candidates {
            candidate.score = scale.log_odds(candidate.score);
        }
        let score = candidates.last().map_or(0.0, |worst| worst.score) - UNRETRIEVED_LOG_ODDS_GAP;
        for id in proposed {
            if candidates.iter().all(|candidate| *candidate.id != **id) {
                candidates.push(ScoredItem { id: (*id).into(), score });
            }
        }
        Ok(candidates)
    }

    /// Returns how the scores for a query relate to the odds that an item is chosen, which boosts multiply. The result
    /// must be the same on every shard. By default, scores are logits.
    fn score_scale(&self, _query: &EncodedQuery) -> Result<ScoreScale> {
        Ok(ScoreScale::LOGITS)
    }

    /// Finds the time of the request in a query, if it has one. Queries that differ in nothing else, and by less than a
    /// minute, may share their results.
    fn query_time(&self, _query: &EncodedQuery) -> Option<QueryTime> {
        None
    }

    /// Returns the query that keeps what a single user did out of the results of `query`, or `None` if it stays as it is.
    fn public_query(&self, _query: &EncodedQuery) -> Option<EncodedQuery> {
        None
    }

    /// Returns the query for items similar to this one, or `None` if the version lacks the item or cannot judge
    /// similarity by `evidence` alone.
    fn similar_items_query(&self, id: &str, evidence: SimilarityEvidence) -> Option<EncodedQuery>;

    /// Returns the query for the items whose metadata has the words of `text`, or is close to its `embedding` by the
    /// version's text encoder. Only such items score above 0. Every shard of a version returns the same query. It is
    /// `None` if the text has no word, or the model reads no metadata.
    fn text_query(&self, _text: &str, _embedding: Option<&TextEmbedding>) -> Option<EncodedQuery> {
        None
    }

    /// Returns the stored data of each item, even if it is taken down, or `None` for an item that the version lacks.
    fn item_payloads(&self, ids: &[&str], kind: &ItemPayloadKind) -> Result<Vec<Option<Vec<f32>>>>;

    /// Returns the contribution of each ranking feature to an item's score. An algorithm without a ranker has none.
    fn feature_contributions(&self, _query: &EncodedQuery, _id: &str) -> Result<Vec<FeatureContribution>> {
        Ok(Vec::new())
    }

    /// Returns the vectors of all searchable items, for an export.
    ///
    /// # Errors
    /// `Unsupported` for an algorithm that does not rank by vectors alone.
    fn item_vectors(&self) -> Result<docent_index::items::ItemIndexIter> {
        Err(no_vectors_error())
    }

    /// Returns the ids of the items that have the vector which [`Self::item_vectors`] lists under `vector_id`.
    fn items_with_vector(&self, vector_id: &str) -> Vec<String> {
        vec![vector_id.to_owned()]
    }

    /// Returns the number of searchable items.
    fn len(&self) -> usize;

    /// Returns the bytes of vectors that a search for a short list scans if it has no filter, or `None` if its cost
    /// follows the number of items and the size of the query. It decides on which thread the search runs.
    fn unfiltered_work(&self) -> Option<usize> {
        None
    }

    /// Estimates what a costly ranker adds to every search, in the units of [`Self::unfiltered_work`].
    fn ranking_work(&self) -> usize {
        0
    }

    /// Returns true if no item is searchable.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns true when enough items have changed since the index was built that rebuilding is cheaper than scanning
    /// the overlay.
    fn needs_rebuild(&self) -> bool;

    /// Returns a query for checking that the version produces valid scores.
    fn probe_query(&self) -> EncodedQuery;

    /// Returns the ids of all searchable items.
    fn item_ids(&self) -> Vec<String>;

    /// Records an item's current metadata, whether or not it is visible. Returns true if that may change the result of
    /// any search. Otherwise cached results stay in use, so true is the safe answer.
    fn upsert_item(&self, item: &Item) -> bool;

    /// Returns true if the version ranks by [live counts](Self::update_live_counts).
    fn uses_live_counts(&self) -> bool {
        false
    }

    /// Replaces the live counts of some of the shard's items, and those of the whole catalog across all shards. An item
    /// that has not been [upserted](Self::upsert_item) is ignored. Each list of buckets is in ascending order of time.
    fn update_live_counts(&self, _items: &[(&str, Vec<LikeBucket>)], _catalog: &[LikeBucket]) {}

    /// Makes an item searchable, if the version has it.
    fn unhide_item(&self, id: &str);

    /// Removes an item from search results. Its data stays, because users' histories may contain it.
    fn hide_item(&self, id: &str);

    /// Hides a deleted item, and drops all of its data except what was trained.
    fn delete_item(&self, id: &str);

    /// Gives a deleted item the labels that its tombstone keeps, for the histories that contain it. It stays hidden. An
    /// item that the version was not trained on is ignored unless its deletion `is_recent`, which bounds the memory.
    fn set_deleted_labels(&self, _labels: &Item, _is_recent: bool) {}
}

/// The likes of one period. A user counts once for an item, at the time of their newest like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LikeBucket {
    /// The start of the period, in Unix milliseconds.
    pub time_ms: i64,
    pub likes: u64,
}

/// The time of the request within an encoded query.
#[derive(Clone, Debug, Default)]
pub struct QueryTime {
    /// The time in Unix milliseconds.
    pub request_ms: i64,
    /// The bytes of the query that encode it.
    pub byte_range: Range<usize>,
}

/// One search of a batch.
#[derive(Clone, Copy, Debug)]
pub struct RetrievalRequest<'a> {
    pub query: &'a EncodedQuery,
    /// Items to leave out of the results.
    pub exclude: &'a [ItemId],
    /// The fingerprints (id hashes) of further items to leave out, in ascending order.
    pub seen_fingerprints: &'a [u64],
    /// If set, only these items may be returned.
    pub allowed_items: Option<&'a ItemSubset>,
    /// If set, the search may end once it has found the wanted number of items with a higher score. Its result must
    /// then not be cached.
    pub sufficient_score: Option<f32>,
}

/// A kind of data that a model version stores for each item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum ItemPayloadKind {
    /// The item's row in the model.
    Row,
    /// The item-to-item weights from the items with these fingerprints (id hashes) to this item, in the same order.
    Weights(Vec<u64>),
    /// The item's row together with features of its metadata, in a layout that the algorithm defines.
    Content,
    /// The item's score for a personal query, as a single value. Since format 34.
    Score(EncodedQuery),
    /// How often the item was in one order with each of the items with these fingerprints, on the ranker's scale. Since
    /// format 34.
    OrderStrengths(Vec<u64>),
}

/// The contribution of each history item to a candidate's score.
pub type Contributions = BTreeMap<ItemId, f32>;

/// A model part as it was stored.
pub struct PartBytes {
    /// The part's name, for error messages.
    pub name: String,
    /// The part's contents, which have been verified.
    pub bytes: Vec<u8>,
}

/// Calls a visitor for each item.
pub type ForEachItem<'a> = dyn Fn(&mut dyn FnMut(&ItemState)) -> Result<()> + 'a;

/// The items of the shards that share one index, and how they are to be searched.
pub struct ShardItems<'a> {
    /// The slots of the shards.
    pub slots: SlotSet,
    /// The vector search engine.
    pub engine: SearchEngineKind,
    pub settings: &'a IndexSettings,
    /// Where large data may be kept, or `None` to keep the whole index in memory.
    pub scratch: Option<&'a dyn ScratchSpace>,
    /// The names of the terms, and `channel.NAME` for the channels, that searches must do without.
    pub disabled_scoring: &'a [String],
    /// Visits every item of the shards.
    pub for_each_item: &'a ForEachItem<'a>,
}

/// Returns the ids that each search excludes.
pub fn excluded_item_ids<'s>(searches: &[RetrievalRequest<'s>]) -> Vec<Vec<&'s str>> {
    searches.iter().map(|search| search.exclude.iter().map(ItemId::as_str).collect()).collect()
}

/// Converts each search's exclusions to the form that indexes take. `ids` comes from [`excluded_item_ids`].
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

/// Returns the error for a kind of payload that the version's algorithm does not store.
pub fn unsupported_payload_error() -> Error {
    Error::new(ErrorKind::Internal, "the request asks for item data that this model version's algorithm does not store")
}

/// Returns the error for a bought-together query to a version that has not counted orders.
pub fn no_orders_error() -> Error {
    let message = "this model version has not learned from orders; import purchases with their times, and run `docent train` without --algorithm";
    Error::new(ErrorKind::Unsupported, message)
}

/// Returns the error for an export of vectors from a version that has none.
fn no_vectors_error() -> Error {
    Error::new(
        ErrorKind::Unsupported,
        "this version has no vectors to export, because it ranks by more than vectors; train one with \
         `docent train --no-activate` and an embedding --algorithm, or use `docent export recommendations`",
    )
}

/// Returns the error for an index that cannot be built.
pub fn index_build_error(error: docent_index::IndexError) -> Error {
    Error::new(ErrorKind::Internal, format!("cannot build the item index: {error}"))
}
