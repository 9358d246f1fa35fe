//! Stored recommendations, and the events that followed them.

use crate::click_model::{ClickFeature, ClickPrediction};
use crate::codec::FieldSince34;
use crate::context::RequestContext;
use crate::id::{EventId, ItemId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A recommendation that was served to a user.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredRecommendation {
    pub recommendation_id: String,
    /// The start of the query, by its gateway's clock, or the earlier `at` that a backend stated.
    pub timestamp_ms: i64,
    /// The model version, or 0 if no model was live.
    pub version: u64,
    pub scenario: Option<String>,
    pub items: Vec<Impression>,
    /// False if the user may not have seen the list, which then does not count towards fatigue.
    pub is_shown: bool,
    /// `None` unless the click model ranked the list.
    #[serde(with = "FieldSince34::<7>")]
    pub prediction: Option<ClickPrediction>,
    /// The request's context, from which the ranker learns.
    #[serde(with = "FieldSince34::<8>")]
    pub context: RequestContext,
}

impl StoredRecommendation {
    /// Returns what the click model assumed about the user and the item at `item_index`, by the names that `explain`
    /// uses. The remaining features describe what other people did, so they are no part of a person's data.
    pub fn personal_features(&self, item_index: usize) -> BTreeMap<String, f32> {
        let features = self.prediction.as_ref().and_then(|prediction| prediction.features.get(item_index));
        let Some(Some(features)) = features else { return BTreeMap::new() };
        BTreeMap::from([
            ("clicks.model_score".to_owned(), features[ClickFeature::ModelScore]),
            ("clicks.category_rate".to_owned(), features[ClickFeature::CategoryRate]),
            ("clicks.ignored".to_owned(), features[ClickFeature::Ignored]),
        ])
    }
}

/// One item of a stored recommendation.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Impression {
    pub item_id: ItemId,
    /// The position, counted from 1 and across pages.
    pub position: u32,
    /// The probability with which exploration chose the item, if exploration was on.
    pub probability: Option<f32>,
}

/// An event that refers to a stored recommendation and to one of its items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AttributedEvent {
    pub event_id: EventId,
    pub event_type: String,
    pub value: Option<f32>,
    pub timestamp_ms: i64,
}

/// A stored recommendation joined with its events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecommendationWithEvents {
    pub recommendation: StoredRecommendation,
    /// One list for each item of the recommendation, oldest event first.
    pub attributed_events: Vec<Vec<AttributedEvent>>,
}
