//! Answers in the recommendation store, and the events that followed them.

use crate::id::{EventId, ItemId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// An answer that a user got.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StoredRecommendation {
    pub recommendation_id: String,
    /// The start of the query, by its gateway's clock.
    pub timestamp_ms: i64,
    /// 0 if no model was live.
    pub version: u64,
    pub scenario: Option<String>,
    pub items: Vec<Impression>,
}

/// An item of a stored answer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Impression {
    pub item_id: ItemId,
    /// From 1, counted across pages.
    pub position: u32,
    /// The probability that the answer gave for the item, if any.
    pub probability: Option<f32>,
}

/// A stored answer as training reads it.
#[derive(Clone, Debug, PartialEq)]
pub struct ClickedRecommendation {
    pub recommendation: StoredRecommendation,
    /// Indexes of the items that a positive event names together with the answer; not empty.
    pub items: BTreeSet<usize>,
}

/// An event that names a stored answer and one of its items.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct AttributedEvent {
    pub event_id: EventId,
    pub event_type: String,
    pub value: Option<f32>,
    pub timestamp_ms: i64,
}

/// A stored answer joined with its events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RecommendationWithEvents {
    pub recommendation: StoredRecommendation,
    /// One list for each item of the answer, oldest event first.
    pub attributed_events: Vec<Vec<AttributedEvent>>,
}
