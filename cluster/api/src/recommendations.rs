//! Requests and responses for recommendations, similar items and popular items.

use crate::attributes::{self, AttributeValue};
use crate::errors::ErrorDetail;
use crate::experiments::ExperimentRef;
use crate::items::Item;
use crate::request_options::struct_with_rule_fields;
use crate::rules::{Boost, Cap, FilterRule, Pin, Reserve, Scenario};
use crate::time::Timestamp;
use crate::{external_schemas, ids, list};
use docent_types::list_kind::{FallbackReason, ListKind};
use docent_types::query::{self, ExplainVerdict, ItemSource};
use docent_types::reason::{self, ReasonKind};
use docent_types::schema::AttributeTypes;
use docent_types::{ItemId, value_list, with_request_options};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

with_request_options! {
    struct_with_rule_fields,
    /// Body of `POST /v1/recommend`.
    #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
    #[serde(deny_unknown_fields)]
    #[schema(examples(
        json!({"user_id": "ann", "n": 5, "filter": "price < 20 and in_stock", "explain": true}),
        json!({"item_ids": ["i7", "i9"], "caps": [{"by": "category", "max": 2}]})
    ))]
    pub struct RecommendRequest {
        /// Kind of list, unless the scenario sets one. Default: `recommendations`.
        #[serde(skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<external_schemas::ListKind>)]
        pub list: Option<ListKind>,
        /// Id of the user. A user without usable history gets popular items. Optional with `item_ids` or `events`.
        #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<ids::Id>)]
        pub user_id: Option<String>,
        /// Instead of `user_id`: the session of a visitor, who is the user `session:ID`.
        #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<ids::Id>)]
        pub session_id: Option<String>,
        /// Id of the item on whose page the list is shown. A scenario's list uses it if it needs an item, rules name it
        /// as `item`, and it is not returned.
        #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<ids::Id>)]
        pub item_id: Option<String>,
        /// A basket to recommend for, instead of the user's history: at most 200 item ids, oldest first.
        #[serde(default, deserialize_with = "ids::optional_list", skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<Vec<ids::Id>>)]
        pub item_ids: Option<Vec<String>>,
        /// A session to recommend for, instead of `item_ids`: at most 200 events, oldest first. They are not stored.
        #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
        pub events: Option<Vec<BasketEvent>>,
        /// At most 20 events of the user that may not be stored yet, such as the view of this page. They count in this
        /// list together with the history. They are not stored, so send them to `/v1/events` too.
        #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
        pub pending_events: Option<Vec<BasketEvent>>,
        /// The user's vector, for a version with imported vectors of the same length. It needs no `user_id`.
        #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
        pub user_vector: Option<Vec<f32>>,
        /// For the lists of a user's own items: the event types that count instead of the usual ones, such as `play`.
        #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
        pub event_types: Option<Vec<String>>,
        /// Lists the items that match this text, such as a wish or a page that is not in the catalog. It is not stored.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub text: Option<String>,
        /// Lists the values of a field, such as categories or authors, in the place of items. `n` is their number.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub values: Option<ValuesRequest>,
        /// For `popular`, `trending` and `latest`: the category of the items.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub category: Option<String>,
        /// Time for which the model ranks, at most 366 days ahead. Default: the cursor's, or else now.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub at: Option<Timestamp>,
        /// Ids of the only items to rank, at most 1,000. `n` then defaults to their number.
        #[serde(default, deserialize_with = "ids::optional_list", skip_serializing_if = "Option::is_none")]
        #[schema(value_type = Option<Vec<ids::Id>>)]
        pub candidates: Option<Vec<String>>,
        /// A search engine's score for each of the `candidates`, on any scale where higher is better.
        /// `personalization` weighs them against the user's taste.
        #[serde(default, deserialize_with = "list::optional", skip_serializing_if = "Option::is_none")]
        pub candidate_scores: Option<Vec<f64>>,
        /// Context of the request, with the same keys that events have. `place` is a latitude and a longitude.
        #[serde(default, deserialize_with = "attributes::texts", skip_serializing_if = "BTreeMap::is_empty")]
        #[schema(value_type = BTreeMap<String, AttributeValue>)]
        pub context: BTreeMap<String, String>,
        /// Name of a scenario. Its filter applies in addition to `filter`, and its other rules are defaults.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub scenario: Option<String>,
        /// The `cursor` of the previous page.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub cursor: Option<String>,
        /// Ids of items to leave out, at most 10,000.
        #[serde(default, deserialize_with = "ids::list", skip_serializing_if = "Vec::is_empty")]
        #[schema(value_type = Vec<ids::Id>)]
        pub exclude_ids: Vec<String>,
        /// Adds `main_reason` to each item, and in `reasons` the items that contributed most to its score.
        #[serde(default)]
        pub explain: bool,
        /// Adds the ranker's `features` to each of the first 100 items. It needs the role for personal data.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        pub features: bool,
        /// Adds the milliseconds that each stage took.
        #[serde(default)]
        pub profile: bool,
        /// Time limit in milliseconds. The OpenAPI document adds the maximum and the default, which are node settings.
        #[serde(default)]
        pub deadline_ms: u32,
        /// The `session` of an earlier response. This response is then at least as fresh.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub session: Option<String>,
        /// Reserved for future use, and rejected as `unsupported`.
        #[serde(skip_serializing)]
        #[schema(ignore)]
        pub min_coverage: Option<IgnoredAny>,
    }
}

impl RecommendRequest {
    /// Returns the name of the reserved field that the request sets, if any.
    pub fn reserved_field(&self) -> Option<&'static str> {
        self.min_coverage.map(|_| "min_coverage")
    }
}

/// Which values to list.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ValuesRequest {
    /// Name of an item attribute, or `category`.
    pub by: String,
    /// A value of that field. The list then has the values that are related to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub related_to: Option<String>,
    /// Number of items in the row of each of the first 10 values. Default: 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items_per_value: Option<u32>,
}

/// A recommended value of a field.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendedValue {
    /// The value as the items have it.
    pub value: String,
    /// Score from 0 to 1, which is comparable only within one response.
    pub score: f32,
    /// Ids of the items in the value's row, best first. The response's `items` has their metadata.
    pub item_ids: Vec<String>,
}

impl From<ValuesRequest> for value_list::ValuesRequest {
    fn from(ValuesRequest { by, related_to, items_per_value }: ValuesRequest) -> value_list::ValuesRequest {
        value_list::ValuesRequest { by, related_to, items_per_value: items_per_value.unwrap_or(0) }
    }
}

impl From<value_list::RecommendedValue> for RecommendedValue {
    fn from(value_list::RecommendedValue { value, score, item_ids }: value_list::RecommendedValue) -> RecommendedValue {
        RecommendedValue { value, score, item_ids: item_ids.into_iter().map(Into::into).collect() }
    }
}

/// Body of `POST /v1/recommend:preview`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"request": {"user_id": "ann", "n": 5, "diversity": 0.5}})))]
pub struct PreviewRequest {
    /// Model version: a staged one, the live one, or the one to which a rollback returns. Default: the live one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// A scenario that is not saved. It takes the place of the one that the request names, which need not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draft: Option<Scenario>,
    /// Makes the list as for a publishable key or a user token, which get only what at least two users did.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_browser: bool,
    pub request: RecommendRequest,
}

/// Body of `POST /v1/explain`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"item_id": "i7", "request": {"user_id": "ann", "filter": "price < 20"}})))]
pub struct ExplainPreviewRequest {
    /// Id of the item to explain.
    #[serde(deserialize_with = "ids::item_id")]
    #[schema(value_type = ids::Id)]
    pub item_id: ItemId,
    /// Model version, as for a preview. Naming one also needs the role `train` or `operate`. Default: the live one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// A scenario that is not saved. It takes the place of the one that the request names, which need not exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draft: Option<Scenario>,
    /// Makes the list as for a publishable key or a user token, which get only what at least two users did.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub as_browser: bool,
    pub request: RecommendRequest,
}

/// A page of recommended items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({
    "recommendation_id": "5f0c1e7a9b3d4c68a2e1f07d6b8c9a34",
    "items": [{
        "id": "i12",
        "score": 0.75,
        "source": "model",
        "reasons": [{"item_id": "i7", "title": "Heat", "contribution": 0.5}],
        "item": {"item_id": "i12", "title": "Collateral", "categories": ["crime"], "attributes": {}}
    }],
    "model": {"version": 3},
    "coverage": {"asked": 4, "answered": 4, "items": 9724, "degraded": []},
    "session": "opaque-token",
    "took_ms": 2.5,
    "backfilled": 0,
    "warnings": []
})))]
pub struct RecommendResponse {
    /// Id of this response. Events that result from it should carry it as their `recommendation_id`.
    pub recommendation_id: String,
    /// Items, best first.
    pub items: Vec<RecommendedItem>,
    /// Values, best first, if the request set `values`. `items` then has the items of all their rows.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub values: Vec<RecommendedValue>,
    /// For `because_you_viewed`: the item of the user's history to which the others are similar.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_item: Option<Item>,
    /// The model that ranked the items.
    pub model: ModelRef,
    /// How much of the catalog was searched.
    pub coverage: Coverage,
    /// Token for the next query's `session`.
    pub session: String,
    /// Time that the node took, in milliseconds.
    pub took_ms: f32,
    /// Time spent in each stage. Present only if the request set `profile`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub profile: Vec<StageTime>,
    /// The scenario that was applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scenario: Option<ScenarioRef>,
    /// The scenario's kind of list, if it sets one. With `none`, show no row.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<external_schemas::ListKind>)]
    pub list: Option<ListKind>,
    /// Present if the items come from the scenario's fallback.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<UsedFallback>,
    /// The experiment in which the list takes part.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub experiment: Option<ExperimentRef>,
    /// Token for the next page. Absent on the last page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Number of popular items added because the ranking had too few.
    pub backfilled: u32,
    /// Parts of the request that had no effect, and the reason for a short list.
    pub warnings: Vec<String>,
    /// Tells the script tag to make a new visitor id, because its id was merged into an account. Only rows have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renew_visitor: bool,
}

/// Time that a query spent in one stage, waiting included.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StageTime {
    /// Name of the stage, such as `retrieval`.
    pub stage: String,
    /// Milliseconds.
    pub ms: f32,
}

/// A recommended item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendedItem {
    /// Id of the item.
    pub id: String,
    /// Score, which is comparable only within one response.
    pub score: f32,
    /// Origin of the item.
    #[schema(value_type = external_schemas::ItemSource)]
    pub source: ItemSource,
    /// Reasons, strongest first. Empty unless the request set `explain`.
    pub reasons: Vec<Reason>,
    /// Why the item is in the list. Present if the request set `explain`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub main_reason: Option<MainReason>,
    /// Inputs of the ranker and their parts of the score. Present if the request set `features`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub features: Vec<Feature>,
    /// With `explain` and a `boost_formula`: the factor by which that multiplies the item's odds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub formula_factor: Option<f32>,
    /// With `exploration`: the probability of this item in this position, given the items above it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probability: Option<f32>,
    /// For `continue` and `recently_viewed`: the share of the item that the user has reached, if it is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<f32>,
    /// The item's metadata, if its shard responded in time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub item: Option<Item>,
}

/// Why an item is in a list, in a form that a page can show.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct MainReason {
    /// Kind of the reason.
    #[schema(value_type = external_schemas::ReasonKind)]
    pub kind: ReasonKind,
    /// An English phrase, such as `Same author as Solaris`. It is plain text, and must be escaped in HTML.
    pub text: String,
    /// Ids of the items that the text names. Their titles are in `reasons`.
    pub item_ids: Vec<String>,
    /// For `same_attribute`: the name of the attribute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attribute: Option<String>,
    /// For `same_attribute` and `same_category`: what the two items share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
}

/// The contribution of an item in the user's history to a recommended item's score.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Reason {
    /// Id of the item in the history.
    pub item_id: String,
    /// Title of that item, if known.
    pub title: Option<String>,
    /// The part of the score that is due to that item, in the score's unit.
    pub contribution: f32,
}

/// The model version that served a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ModelRef {
    /// Version number, or 0 if no model is live.
    pub version: u64,
}

/// How much of the catalog was searched for a response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Coverage {
    /// Number of item shards that were queried.
    pub asked: u32,
    /// Number of item shards that responded.
    pub answered: u32,
    /// Number of items that the responding shards hold for the query.
    pub items: u64,
    /// Missing or stale inputs. Empty for a complete response.
    pub degraded: Vec<Degradation>,
}

/// An input of a response that was missing or stale.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Degradation {
    /// Kind of degradation.
    pub kind: DegradationKind,
    /// Shard, such as `items/3`.
    pub shard: String,
    /// Id of the node that responded with stale data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
}

/// Kind of degradation. `missing_shard`: a shard did not respond in time, so its items are missing. `user_state`: the
/// user's history was unavailable, so the response is not personalized. `stale_items`: a shard's items may lack the
/// last few seconds of changes. `incomplete_counts`: after a restart, a shard ranked its items without the likes and
/// clicks of some users.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum DegradationKind {
    MissingShard,
    UserState,
    StaleItems,
    IncompleteCounts,
}

/// An event of an anonymous session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BasketEvent {
    /// Id of the item.
    #[serde(deserialize_with = "ids::item_id")]
    #[schema(value_type = ids::Id)]
    pub item_id: ItemId,
    /// Event type, whose meaning the schema defines. Default: a like that hides the item, as in `item_ids`.
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    pub event_type: Option<String>,
    /// A number that qualifies the event, such as a rating, a price or the seconds watched.
    #[serde(default, deserialize_with = "crate::events::saturating_f32", skip_serializing_if = "Option::is_none")]
    pub value: Option<f32>,
    /// Time of the event. Default: just before the request's time, in the order given.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timestamp: Option<Timestamp>,
}

/// The kind of list that was served as a fallback, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UsedFallback {
    /// Kind of list that the items come from.
    #[schema(value_type = external_schemas::ListKind)]
    pub list: ListKind,
    /// Why the first kind of list was not served.
    #[schema(value_type = external_schemas::FallbackReason)]
    pub reason: FallbackReason,
}

/// The name and revision of a scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ScenarioRef {
    pub name: String,
    pub revision: u64,
}

/// Body of `POST /v1/recommend:batch`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"queries": [{"user_id": "ann", "n": 5}, {"user_id": "bob", "exclude_ids": ["i7"]}]})))]
pub struct RecommendBatchRequest {
    /// At most 100 requests, which may ask for at most 10,000 items in total.
    #[serde(deserialize_with = "list::bounded")]
    pub queries: Vec<RecommendRequest>,
}

/// Body of `POST /v1/recommend:rows`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"user_id": "ann", "rows": [{"list": "buy_again", "n": 4}, {"n": 8}, {"list": "popular"}]})))]
pub struct RecommendRowsRequest {
    /// Id of the user who sees the page, and so the user of every row.
    #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ids::Id>)]
    pub user_id: Option<String>,
    /// Instead of `user_id`: the session of a visitor, who is the user `session:ID`.
    #[serde(default, deserialize_with = "ids::optional", skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<ids::Id>)]
    pub session_id: Option<String>,
    /// The rows from top to bottom. An earlier row has priority for an item.
    #[serde(deserialize_with = "list::bounded")]
    pub rows: Vec<RecommendRequest>,
    /// Time for which the model ranks each row that has none of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Timestamp>,
    /// Context of each row that has none of its own.
    #[serde(default, deserialize_with = "attributes::texts", skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, AttributeValue>)]
    pub context: BTreeMap<String, String>,
    /// The `session` of an earlier response. The rows are then at least as fresh.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// Time limit of the whole page in milliseconds, with the same maximum and default as that of a single list.
    #[serde(default)]
    pub deadline_ms: u32,
}

/// The results of a batch or of the rows of a page, all computed from one state of the cluster metadata.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendBatchResponse {
    /// Results in the order of the requests.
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

/// Why an item is or is not in a user's list.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    #[schema(value_type = external_schemas::ExplainVerdict)]
    pub verdict: ExplainVerdict,
    /// The verdict as a sentence.
    pub message: String,
    /// Part of the filter that the item fails, as it was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clause: Option<String>,
    /// Counted from 1: the item's position if it is in the list, and otherwise its rank by score if that is among the
    /// first 1,000.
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

/// One input of the ranker for a request and an item.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Feature {
    /// One of the names in docs/reference/ranking-features.md.
    pub name: String,
    /// Value that the ranker read.
    pub value: f32,
    /// The feature's contribution to the score before boosts. The contributions add up to that score.
    pub contribution: f32,
}

impl From<BasketEvent> for query::BasketEvent {
    fn from(BasketEvent { item_id, event_type, value, timestamp }: BasketEvent) -> query::BasketEvent {
        query::BasketEvent { item_id, event_type, value, timestamp_ms: timestamp.map(|time| time.0) }
    }
}

impl RecommendResult {
    /// Converts the result of one query. `types` are the schema's item attributes.
    pub fn new(result: docent_types::Result<query::RecommendResponse>, types: &AttributeTypes) -> RecommendResult {
        match result {
            Ok(response) => RecommendResult { answer: Some(RecommendResponse::new(response, types)), error: None },
            Err(error) => RecommendResult { answer: None, error: Some(error.into()) },
        }
    }
}

impl Explanation {
    /// Converts an explanation. `types` are the schema's item attributes.
    pub fn new(explanation: query::ItemExplanation, types: &AttributeTypes) -> Explanation {
        let query::ItemExplanation { verdict, message, clause, rank, scored, features, model, coverage } = explanation;
        let features = features.into_iter().map(Into::into).collect();
        let scored = scored.map(|item| RecommendedItem::new(item, types));
        let model = ModelRef { version: model.version };
        Explanation { verdict, message, clause, rank, scored, features, model, coverage: coverage.into() }
    }
}

impl From<query::FeatureContribution> for Feature {
    fn from(query::FeatureContribution { name, value, contribution }: query::FeatureContribution) -> Feature {
        Feature { name, value, contribution }
    }
}

impl From<query::Coverage> for Coverage {
    fn from(query::Coverage { asked, answered, items, degraded }: query::Coverage) -> Coverage {
        Coverage { asked, answered, items, degraded: degraded.into_iter().map(Into::into).collect() }
    }
}

impl From<query::Degradation> for Degradation {
    fn from(degradation: query::Degradation) -> Degradation {
        let (kind, shard, node) = match degradation {
            query::Degradation::MissingShard { shard } => (DegradationKind::MissingShard, shard, None),
            query::Degradation::UserState { shard } => (DegradationKind::UserState, shard, None),
            query::Degradation::StaleItems { shard, node } => (DegradationKind::StaleItems, shard, Some(node.0)),
            query::Degradation::IncompleteCounts { shard, node } => {
                (DegradationKind::IncompleteCounts, shard, Some(node.0))
            }
        };
        Degradation { kind, shard: shard.to_string(), node }
    }
}

impl From<query::RecommendationReason> for Reason {
    fn from(reason: query::RecommendationReason) -> Reason {
        Reason { item_id: reason.item_id.into(), title: reason.title, contribution: reason.contribution }
    }
}

impl From<reason::MainReason> for MainReason {
    fn from(reason: reason::MainReason) -> MainReason {
        let reason::MainReason { kind, text, item_ids, attribute, value } = reason;
        MainReason { kind, text, item_ids: item_ids.into_iter().map(Into::into).collect(), attribute, value }
    }
}

impl RecommendedItem {
    fn new(item: query::RecommendedItem, types: &AttributeTypes) -> RecommendedItem {
        RecommendedItem {
            id: item.item_id.into(),
            score: item.score,
            source: item.source,
            probability: item.probability,
            progress: item.progress,
            reasons: item.reasons.into_iter().map(Into::into).collect(),
            main_reason: item.main_reason.map(|reason| (*reason).into()),
            features: item.features.into_iter().map(Into::into).collect(),
            formula_factor: item.formula_factor,
            item: item.item.map(|metadata| Item::from_metadata(metadata, types)),
        }
    }
}

impl RecommendResponse {
    /// Converts a response. `types` are the schema's item attributes.
    pub fn new(response: query::RecommendResponse, types: &AttributeTypes) -> RecommendResponse {
        RecommendResponse {
            recommendation_id: response.recommendation_id,
            items: response.items.into_iter().map(|item| RecommendedItem::new(item, types)).collect(),
            values: response.values.into_iter().map(Into::into).collect(),
            source_item: response
                .source_item
                .and_then(|source| source.item)
                .map(|item| Item::from_metadata(item, types)),
            model: ModelRef { version: response.model.version },
            coverage: response.coverage.into(),
            session: response.session,
            took_ms: response.took_ms,
            profile: response
                .profile
                .into_iter()
                .map(|(stage, ms)| StageTime { stage: stage.to_owned(), ms })
                .collect(),
            scenario: response.scenario.map(|(name, revision)| ScenarioRef { name, revision }),
            list: response.list,
            fallback: response.fallback.map(|used| UsedFallback { list: used.list, reason: used.reason }),
            experiment: response.experiment.map(|served| ExperimentRef { name: served.name, arm: served.arm }),
            cursor: response.cursor,
            backfilled: response.backfilled,
            warnings: response.warnings,
            renew_visitor: response.renew_visitor,
        }
    }
}
