//! The recommendation store: its settings, and stored recommendations with the events that followed them.

use docent_types::recommendation_store::{self, RecommendationWithEvents};
use docent_types::schema::recommendation_store as store_schema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Settings of the recommendation store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecommendationStoreSettings {
    /// Days for which recommendations are kept, 1 to 366.
    pub keep_days: u32,
    /// Number of visits in which an item is shown without a positive event before it is demoted: at most 100, or 0 to
    /// never demote. Default: 0.
    pub fatigue: Option<u32>,
    /// Event types that count as purchases. Default: `buy`, `checkout`, `order`, `purchase`, `rent`, `transaction`.
    #[serde(default, deserialize_with = "crate::list::optional")]
    pub purchases: Option<Vec<String>>,
}

impl From<store_schema::RecommendationStoreSettings> for RecommendationStoreSettings {
    fn from(settings: store_schema::RecommendationStoreSettings) -> RecommendationStoreSettings {
        let store_schema::RecommendationStoreSettings { keep_days, fatigue, purchases } = settings;
        RecommendationStoreSettings { keep_days, fatigue: Some(fatigue), purchases: Some(purchases) }
    }
}

impl From<RecommendationStoreSettings> for store_schema::RecommendationStoreSettings {
    fn from(settings: RecommendationStoreSettings) -> store_schema::RecommendationStoreSettings {
        store_schema::RecommendationStoreSettings::new(settings.keep_days, settings.fatigue, settings.purchases)
    }
}

/// A user's stored recommendations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(examples(json!({"recommendations": [{
    "recommendation_id": "5f0c1e7a9b3d4c68a2e1f07d6b8c9a34",
    "timestamp_ms": 1772366400000_i64,
    "version": 3,
    "scenario": "home",
    "shown": true,
    "items": [{"item_id": "i12", "position": 1, "probability": null, "events": []}]
}]})))]
pub struct RecommendationHistory {
    /// Recommendations, newest first.
    pub recommendations: Vec<StoredRecommendation>,
}

/// A list of items that was recommended to a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct StoredRecommendation {
    /// The `recommendation_id` of the response.
    pub recommendation_id: String,
    /// Time of the query, or the past `at` that a backend stated, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// Model version; 0 if none was live.
    pub version: u64,
    /// Name of the query's scenario.
    pub scenario: Option<String>,
    /// The request's option `shown`. If false, the list does not count towards fatigue.
    pub shown: bool,
    /// The first 100 items.
    pub items: Vec<Impression>,
    /// The short entries of the request's context, with `place` rounded to 0.01 degrees.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub context: BTreeMap<String, String>,
}

/// One item of a stored recommendation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Impression {
    /// Id of the item.
    pub item_id: String,
    /// Position from 1, counted across pages.
    pub position: u32,
    /// The item's probability in the response, if exploration was on.
    pub probability: Option<f32>,
    /// The first 10 events that name this recommendation and item.
    pub events: Vec<AttributedEvent>,
    /// What the click model assumed about this user and item, if it ranked the list.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, f32>,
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

impl From<recommendation_store::AttributedEvent> for AttributedEvent {
    fn from(event: recommendation_store::AttributedEvent) -> AttributedEvent {
        let recommendation_store::AttributedEvent { event_id, event_type, value, timestamp_ms } = event;
        AttributedEvent { event_id: event_id.into(), event_type, value, timestamp_ms }
    }
}

impl From<RecommendationWithEvents> for StoredRecommendation {
    fn from(stored: RecommendationWithEvents) -> StoredRecommendation {
        let RecommendationWithEvents { recommendation, attributed_events } = stored;
        let mut impressions = Vec::with_capacity(recommendation.items.len());
        for (index, (item, events)) in recommendation.items.iter().zip(attributed_events).enumerate() {
            impressions.push(Impression {
                item_id: item.item_id.as_str().to_owned(),
                position: item.position,
                probability: item.probability,
                events: events.into_iter().map(Into::into).collect(),
                features: recommendation.personal_features(index),
            });
        }
        StoredRecommendation {
            recommendation_id: recommendation.recommendation_id,
            timestamp_ms: recommendation.timestamp_ms,
            version: recommendation.version,
            scenario: recommendation.scenario,
            shown: recommendation.is_shown,
            items: impressions,
            context: recommendation.context,
        }
    }
}
