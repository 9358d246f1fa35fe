//! Experiments: splits, stored recommendations and their outcomes.

use crate::empty::Empty;
use crate::endpoint::Endpoint;
use docent_types::recommendation_store::{self, RecommendationWithEvents};
use docent_types::schema::recommendation_store as store_schema;
use docent_types::{ErrorKind, outcomes};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of `PUT /v1/split`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetSplitRequest {
    /// A staged version, or the previous live one.
    pub version: u64,
    /// Its share of the users, 1 to 99. The others get the live version.
    pub percent: u32,
}

/// Settings of the recommendation store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecommendationStoreSettings {
    /// Days for which answers are kept, 1 to 366.
    pub keep_days: u32,
    /// Impressions without a positive event after which an item steps back: at most 100, or 0 for never. Default: 10.
    pub fatigue: Option<u32>,
    /// Event types that count as purchases. Default: `buy`, `checkout`, `order`, `purchase`, `rent`, `transaction`.
    #[serde(default, deserialize_with = "crate::list::optional")]
    pub purchases: Option<Vec<String>>,
}

impl From<store_schema::RecommendationStoreSettings> for RecommendationStoreSettings {
    fn from(
        store_schema::RecommendationStoreSettings { keep_days, fatigue, purchases }: store_schema::RecommendationStoreSettings,
    ) -> RecommendationStoreSettings {
        RecommendationStoreSettings { keep_days, fatigue: Some(fatigue), purchases: Some(purchases) }
    }
}

impl From<RecommendationStoreSettings> for store_schema::RecommendationStoreSettings {
    fn from(
        RecommendationStoreSettings { keep_days, fatigue, purchases }: RecommendationStoreSettings,
    ) -> store_schema::RecommendationStoreSettings {
        store_schema::RecommendationStoreSettings::new(keep_days, fatigue, purchases)
    }
}

/// A user's stored answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct RecommendationHistory {
    /// Answers, newest first.
    pub recommendations: Vec<StoredRecommendation>,
}

/// An answer that a user got.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StoredRecommendation {
    /// Id of the answer.
    pub recommendation_id: String,
    /// Time of the query, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// Model version; 0 if none was live.
    pub version: u64,
    /// Name of the query's scenario.
    pub scenario: Option<String>,
    /// The first 100 items.
    pub items: Vec<Impression>,
}

/// An item of a stored answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Impression {
    /// Id of the item.
    pub item_id: String,
    /// Position from 1, counted across pages.
    pub position: u32,
    /// Probability that the answer gave for the item, if any.
    pub probability: Option<f32>,
    /// The first 10 events that name this answer and item.
    pub events: Vec<AttributedEvent>,
}

/// An event that followed a recommendation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AttributedEvent {
    /// Id of the event.
    pub event_id: String,
    /// Type of the event.
    #[serde(rename = "type")]
    pub event_type: String,
    /// Value, such as a rating or a price.
    pub value: Option<f32>,
    /// Time of the event, in milliseconds since 1970.
    pub timestamp_ms: i64,
}

impl From<RecommendationWithEvents> for StoredRecommendation {
    fn from(
        RecommendationWithEvents { recommendation: answer, attributed_events: reactions }: RecommendationWithEvents,
    ) -> StoredRecommendation {
        let recommendation_store::StoredRecommendation { recommendation_id, timestamp_ms, version, scenario, items } =
            answer;
        let event = |recommendation_store::AttributedEvent { event_id, event_type, value, timestamp_ms }| {
            AttributedEvent { event_id: event_id.into(), event_type, value, timestamp_ms }
        };
        let item = |(item, events): (recommendation_store::Impression, Vec<recommendation_store::AttributedEvent>)| {
            Impression {
                item_id: item.item_id.into(),
                position: item.position,
                probability: item.probability,
                events: events.into_iter().map(event).collect(),
            }
        };
        let items = items.into_iter().zip(reactions).map(item).collect();
        StoredRecommendation { recommendation_id, timestamp_ms, version, scenario, items }
    }
}

/// Clicks and purchases that followed the stored answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Outcomes {
    /// Start of the retention, or the last change of the current split if that is later; milliseconds since 1970.
    pub since_ms: i64,
    /// Figures by version and scenario.
    pub groups: Vec<OutcomeGroup>,
}

/// Outcomes of one model version in one scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct OutcomeGroup {
    /// Model version; 0 if none was live.
    pub version: u64,
    /// Name of the scenario; null for queries without one.
    pub scenario: Option<String>,
    /// Number of users.
    pub users: u64,
    /// Number of items in their answers.
    pub impressions: u64,
    /// Shown items that got any positive event.
    pub clicks: Rate,
    /// Shown items that were bought.
    pub purchases: Rate,
}

/// A share of the shown items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Rate {
    /// Number of items.
    pub count: u64,
    /// Their share, 0 to 1.
    pub rate: f64,
    /// Lower end of the 95 % interval.
    pub low: f64,
    /// Upper end of the 95 % interval.
    pub high: f64,
}

impl From<(i64, outcomes::OutcomesByGroup)> for Outcomes {
    fn from((since_ms, groups): (i64, outcomes::OutcomesByGroup)) -> Outcomes {
        let rate = |outcomes::RateEstimate { count, rate, low, high }| Rate { count, rate, low, high };
        let group = |((version, scenario), sums): (outcomes::OutcomeGroupKey, outcomes::OutcomeSums)| {
            let (clicks, purchases) = (rate(sums.clicks()), rate(sums.purchases()));
            OutcomeGroup { version, scenario, users: sums.users, impressions: sums.impressions, clicks, purchases }
        };
        Outcomes { since_ms, groups: groups.into_iter().map(group).collect() }
    }
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::put("/v1/split", "put_split", "Give a version a share of the users")
            .description("The same users get it each time. A change of the live version ends the split.")
            .body::<SetSplitRequest>()
            .json_response::<Empty>("The split is in effect; `GET /v1/models` shows it")
            .error_response(ErrorKind::NotFound, "There is no such version")
            .error_response(ErrorKind::Conflict, "The version is not staged, or none is live"),
        Endpoint::delete("/v1/split", "delete_split", "End the split")
            .json_response::<Empty>("All users get the live version"),
        Endpoint::get(
            "/v1/users/{id}/recommendations/history",
            "get_recommendation_history",
            "List a user's stored answers",
        )
        .query::<u32>("n", "Number of answers, 1 to 100. Default: 20")
        .json_response::<RecommendationHistory>("The answers, with the events that followed")
        .error_response(ErrorKind::Conflict, "The recommendation store is off"),
        Endpoint::get("/v1/outcomes", "get_outcomes", "Count clicks and purchases per shown item")
            .json_response::<Outcomes>("The figures by model version and scenario")
            .error_response(ErrorKind::Conflict, "The recommendation store is off"),
    ]
}
