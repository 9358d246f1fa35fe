//! Queries and their answers: recommendations, similar items, popular items.

use crate::attributes::{self, AttributeValue};
use crate::endpoint::Endpoint;
use crate::errors::ErrorDetail;
use crate::external_schemas;
use crate::items::Item;
use crate::list;
use crate::rules::{Boost, Cap, Pin};
use crate::time::Timestamp;
use docent_types::query::{self, ExplainVerdict, ItemSource};
use docent_types::{ErrorKind, ItemId};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Body of `POST /v1/recommend`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecommendRequest {
    /// Id of the user. A user without usable history gets popular items. Optional with `item_ids` or `events`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_id: Option<String>,
    /// Basket to recommend to in place of the user's history: at most 200 ids, oldest first.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub item_ids: Option<Vec<String>>,
    /// Session to recommend to, instead of `item_ids`: at most 200 events, oldest first. They are not stored.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub events: Option<Vec<BasketEvent>>,
    /// Ids of the only items to rank, at most 1,000. `n` then defaults to their number.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub candidates: Option<Vec<String>>,
    /// Circumstances of the request, with the keys that events have in their `context`. `place` is a latitude and a longitude.
    #[serde(default, deserialize_with = "attributes::texts", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub context: BTreeMap<String, String>,
    /// Name of a scenario. Its filter holds as well as `filter`; its other settings are defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scenario: Option<String>,
    /// Expression that every item must satisfy, such as `price < 20 and in_stock`; at most 4,096 bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<String>,
    /// Factors for the scores of some items; at most 6.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub boost: Option<Vec<Boost>>,
    /// Items in fixed positions; at most 50.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub pins: Option<Vec<Pin>>,
    /// Limits on items that share a value; at most 4.
    #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
    pub caps: Option<Vec<Cap>>,
    /// Prefers items unlike those above them in the page; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub diversity: Option<f64>,
    /// Share of positions that are drawn at random from the best candidates; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exploration: Option<f64>,
    /// Prefers items that are unlike the history and less popular; 0 to 1. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serendipity: Option<f64>,
    /// Item attribute that holds user ids: users do not get the items that name them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exclude_own: Option<String>,
    /// Allows items that earlier events would hide. Default: false, but true with `candidates`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub include_seen: Option<bool>,
    /// Fills a short list with popular items that pass the same rules. Default: true for recommendations only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backfill: Option<bool>,
    /// The `cursor` of the page before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Number of items, 1 to 1,000. Default: 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub n: Option<u32>,
    /// Ids of items to leave out, at most 10,000.
    #[serde(default, deserialize_with = "list::bounded", skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 10000)]
    pub exclude_ids: Vec<String>,
    /// Adds the reasons of each item: the items of the user's history that contributed most.
    #[serde(default)]
    pub explain: bool,
    /// Adds the milliseconds that each stage took.
    #[serde(default)]
    pub profile: bool,
    /// Milliseconds until the client gives up, at most 60,000. Default: that of the node's settings, 2,000.
    #[serde(default)]
    pub deadline_ms: u32,
    /// The `session` of an earlier answer: this one is at least as fresh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// Reserved: refused as `unsupported` until it works.
    #[serde(skip_serializing)]
    #[schema(ignore)]
    pub min_coverage: Option<IgnoredAny>,
}

impl RecommendRequest {
    /// The reserved field that is set, if any.
    pub fn reserved_field(&self) -> Option<&'static str> {
        self.min_coverage.map(|_| "min_coverage")
    }
}

/// Answer to a query.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendResponse {
    /// Name of the answer. Events that follow from it carry it as their `recommendation_id`.
    pub recommendation_id: String,
    /// Items, the best first.
    pub items: Vec<RecommendedItem>,
    /// Model of the answer.
    pub model: ModelRef,
    /// Part of the catalogue that was searched.
    pub coverage: Coverage,
    /// Token for the next query's `session`.
    pub session: String,
    /// Milliseconds on the node.
    pub took_ms: f32,
    /// Time by stage; absent unless asked for.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub profile: Vec<StageTime>,
    /// Scenario that steered it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scenario: Option<ScenarioRef>,
    /// Token for the next page; absent at the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Number of popular items added because the ranking had too few.
    pub backfilled: u32,
    /// Parts of the request that had no effect, and the reason for a short list.
    pub warnings: Vec<String>,
}

/// Time that a query spent in one stage, waiting included.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StageTime {
    /// Name of the stage, such as `retrieval`.
    pub stage: String,
    /// Milliseconds.
    pub ms: f32,
}

/// Item of an answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendedItem {
    /// Id of the item.
    pub id: String,
    /// Score; comparable within the answer.
    pub score: f32,
    /// Origin of the item.
    #[schema(value_type = external_schemas::ItemSource)]
    pub source: ItemSource,
    /// Reasons, the strongest first; empty unless asked for.
    pub reasons: Vec<Reason>,
    /// With `exploration`: the probability of this item in this position, given the items above it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probability: Option<f32>,
    /// Metadata, where its shard answered in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item: Option<Item>,
}

/// Part of an item of the user's history in a recommendation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Reason {
    /// Id of the history's item.
    pub item_id: String,
    /// Title of it, where known.
    pub title: Option<String>,
    /// Share of the score, in the score's unit.
    pub contribution: f32,
}

/// Model version of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelRef {
    /// Version; 0 while no model is live.
    pub version: u64,
}

/// Part of the catalogue that was searched for an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Coverage {
    /// Number of item shards that were asked.
    pub asked: u32,
    /// Number of item shards that answered.
    pub answered: u32,
    /// Number of items that these hold for the query.
    pub items: u64,
    /// Missing or stale inputs; empty for a complete answer.
    pub degraded: Vec<Degradation>,
}

/// Something that an answer lacks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Degradation {
    /// Kind of degradation.
    pub kind: DegradationKind,
    /// Shard, such as `items/3`.
    pub shard: String,
    /// Node that answered with old data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
}

/// Kind of degradation. `missing_shard`: a shard did not answer in time, so its items are missing. `user_state`: the
/// user's history was unavailable, so the answer is not personalized. `stale_items`: a shard's items may lack the last
/// few seconds of changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DegradationKind {
    MissingShard,
    UserState,
    StaleItems,
}

/// Event of an anonymous session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BasketEvent {
    /// Id of the item.
    #[schema(value_type = String)]
    pub item_id: ItemId,
    /// Type, read by the schema. Default: a like that hides the item, as in `item_ids`.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub event_type: Option<String>,
    /// Stars of a rating, price of a purchase, seconds of a view.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<f32>,
    /// Time of the event. Default: just now, in the order given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<Timestamp>,
}

/// Revision of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScenarioRef {
    pub name: String,
    pub revision: u64,
}

/// Body of `POST /v1/recommend:batch`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecommendBatchRequest {
    /// At most 100, for at most 10,000 items in all.
    #[serde(deserialize_with = "list::bounded")]
    #[schema(max_items = 100)]
    pub queries: Vec<RecommendRequest>,
}

/// Results of a batch, all by one model version.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendBatchResponse {
    /// In the order of the queries.
    pub results: Vec<RecommendResult>,
}

/// Result of one query: exactly one field is present.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendResult {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub answer: Option<RecommendResponse>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ErrorDetail>,
}

/// Fate of one item in a user's list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    #[schema(value_type = external_schemas::ExplainVerdict)]
    pub verdict: ExplainVerdict,
    /// The verdict as a sentence.
    pub message: String,
    /// Part of the filter that the item fails, as it was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clause: Option<String>,
    /// From 1: its position if it is in the list, else its place by score, if that is among the first 1,000.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rank: Option<u32>,
    /// Score, source and reasons; absent if it was ruled out before scoring.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scored: Option<RecommendedItem>,
    /// Inputs of the ranker; absent if the version has none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub features: Vec<Feature>,
    pub model: ModelRef,
    pub coverage: Coverage,
}

/// Input of the ranker, for one query and one item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Feature {
    /// One of the names in docs/recommending.md.
    pub name: String,
    /// Value that the ranker read.
    pub value: f32,
    /// Part of the score before boosts; the parts add up to that score.
    pub contribution: f32,
}

impl From<BasketEvent> for query::BasketEvent {
    fn from(BasketEvent { item_id, event_type, value, timestamp }: BasketEvent) -> query::BasketEvent {
        query::BasketEvent { item_id, event_type, value, timestamp_ms: timestamp.map(|time| time.0) }
    }
}

impl From<docent_types::Result<query::RecommendResponse>> for RecommendResult {
    fn from(result: docent_types::Result<query::RecommendResponse>) -> RecommendResult {
        match result {
            Ok(answer) => RecommendResult { answer: Some(answer.into()), error: None },
            Err(error) => RecommendResult { answer: None, error: Some(error.into()) },
        }
    }
}

impl From<query::ItemExplanation> for Explanation {
    fn from(explanation: query::ItemExplanation) -> Explanation {
        let query::ItemExplanation { verdict, message, clause, rank, scored, features, model, coverage } = explanation;
        let feature = |query::FeatureContribution { name, value, contribution }| Feature { name, value, contribution };
        let features = features.into_iter().map(feature).collect();
        let (scored, model) = (scored.map(Into::into), ModelRef { version: model.version });
        Explanation { verdict, message, clause, rank, scored, features, model, coverage: coverage.into() }
    }
}

impl From<query::Coverage> for Coverage {
    fn from(query::Coverage { asked, answered, items, degraded }: query::Coverage) -> Coverage {
        Coverage { asked, answered, items, degraded: degraded.into_iter().map(Into::into).collect() }
    }
}

impl From<query::Degradation> for Degradation {
    fn from(degraded: query::Degradation) -> Degradation {
        let (what, shard, node) = match degraded {
            query::Degradation::MissingShard { shard } => (DegradationKind::MissingShard, shard, None),
            query::Degradation::UserState { shard } => (DegradationKind::UserState, shard, None),
            query::Degradation::StaleItems { shard, node } => (DegradationKind::StaleItems, shard, Some(node.0)),
        };
        Degradation { kind: what, shard: shard.to_string(), node }
    }
}

impl From<query::RecommendedItem> for RecommendedItem {
    fn from(item: query::RecommendedItem) -> RecommendedItem {
        let reason = |reason: query::RecommendationReason| Reason {
            item_id: reason.item_id.into(),
            title: reason.title,
            contribution: reason.contribution,
        };
        RecommendedItem {
            id: item.item_id.into(),
            score: item.score,
            source: item.source,
            probability: item.probability,
            reasons: item.reasons.into_iter().map(reason).collect(),
            item: item.item.map(Into::into),
        }
    }
}

impl From<query::RecommendResponse> for RecommendResponse {
    fn from(answer: query::RecommendResponse) -> RecommendResponse {
        RecommendResponse {
            recommendation_id: answer.recommendation_id,
            items: answer.items.into_iter().map(Into::into).collect(),
            model: ModelRef { version: answer.model.version },
            coverage: answer.coverage.into(),
            session: answer.session,
            took_ms: answer.took_ms,
            profile: answer.profile.into_iter().map(|(stage, ms)| StageTime { stage: stage.to_owned(), ms }).collect(),
            scenario: answer.scenario.map(|(name, revision)| ScenarioRef { name, revision }),
            cursor: answer.cursor,
            backfilled: answer.backfilled,
            warnings: answer.warnings,
        }
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    let query = |endpoint: Endpoint| {
        endpoint
            .query::<u32>("n", "Number of items, 1 to 1,000. Default: 10")
            .query::<Vec<String>>("exclude_ids", "Id of an item to exclude; can be repeated up to 10,000 times")
            .query::<String>(
                "scenario",
                "Name of a scenario: its filter also applies, and its other settings act as defaults",
            )
            .query::<String>("filter", "Expression that every item must satisfy, such as `price < 20 and in_stock`")
            .query::<f64>("diversity", "Prefers items unlike those above them in the page; 0 to 1")
            .query::<f64>("exploration", "Share of positions that are drawn at random from the best candidates; 0 to 1")
            .query::<f64>("serendipity", "Prefers items that are unlike the history and less popular; 0 to 1")
            .query::<String>("cursor", "`cursor` from the previous page")
            .query::<bool>("backfill", "Fills a short list with popular items. Default: true for recommendations only")
            .query::<u32>("deadline_ms", "Milliseconds until the client gives up, at most 60,000. Default: 2,000")
            .json_response::<RecommendResponse>("As many items as asked for, unless fewer are allowed")
    };
    let personal = |endpoint: Endpoint| {
        query(endpoint)
            .query::<bool>("include_seen", "Allows items that the user's events would hide. Default: false")
            .query::<String>("exclude_own", "Item attribute that holds user ids: leaves out the user's own items")
            .query::<String>("context.place", "Latitude and longitude. Any other key of the context is `context.KEY`")
            .query::<bool>("explain", "Adds the reasons for each item. Default: false")
            .query::<bool>("profile", "Adds the milliseconds that each stage took. Default: false")
            .query::<String>("session", "`session` of an earlier answer: this one is at least as fresh")
            .error_response(ErrorKind::Unsupported, "A reserved parameter is set")
    };
    vec![
        Endpoint::post("/v1/recommend", "recommend", "Recommend items to a user or a basket, or rank a list")
            .body::<RecommendRequest>()
            .json_response::<RecommendResponse>("As many items as asked for, unless fewer are allowed")
            .error_response(ErrorKind::Unsupported, "A reserved field is set"),
        personal(Endpoint::get("/v1/users/{id}/recommendations", "get_recommendations", "Recommend items to a user")),
        Endpoint::post("/v1/recommend:batch", "recommend_batch", "Answer several queries in one call")
            .body::<RecommendBatchRequest>()
            .json_response::<RecommendBatchResponse>("An answer or an error for each query"),
        personal(Endpoint::get("/v1/explain/{user}/{item}", "explain", "Explain why an item is or is not in a list"))
            .json_response::<Explanation>("The outcome for the item in the list that these parameters produce")
            .error_response(ErrorKind::NotFound, "There is no such item or scenario"),
        query(Endpoint::get("/v1/items/{id}/similar", "get_similar_items", "List the items most similar to an item"))
            .error_response(ErrorKind::NotFound, "There is no such item"),
        query(Endpoint::get("/v1/onboarding", "get_onboarding_items", "List items to ask a new user about"))
            .query::<String>("user_id", "Id of the user; items that the user has answered are left out"),
        query(Endpoint::get("/v1/popular", "get_popular_items", "List the most popular items"))
            .query::<String>(
                "window",
                "Time window in days or weeks: `7d`, `2w`. Default: all time, favouring recent events",
            )
            .query::<String>("category", "Category of the items. Default: any"),
    ]
}
