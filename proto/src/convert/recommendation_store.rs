//! Converts the recommendation store's settings and stored recommendations.

use super::rules::non_empty;
use crate::v1;
use docent_types::recommendation_store::{AttributedEvent, Impression, RecommendationWithEvents};
use docent_types::schema::recommendation_store::RecommendationStoreSettings;
use std::collections::BTreeMap;

impl From<RecommendationStoreSettings> for v1::RecommendationStoreSettings {
    fn from(settings: RecommendationStoreSettings) -> v1::RecommendationStoreSettings {
        let RecommendationStoreSettings { keep_days, fatigue, purchases } = settings;
        v1::RecommendationStoreSettings { keep_days, fatigue: Some(fatigue), purchases }
    }
}

impl From<v1::RecommendationStoreSettings> for RecommendationStoreSettings {
    fn from(settings: v1::RecommendationStoreSettings) -> RecommendationStoreSettings {
        RecommendationStoreSettings::new(settings.keep_days, settings.fatigue, non_empty(settings.purchases))
    }
}

impl From<RecommendationWithEvents> for v1::StoredRecommendation {
    fn from(stored: RecommendationWithEvents) -> v1::StoredRecommendation {
        let RecommendationWithEvents { recommendation, attributed_events } = stored;
        let items = recommendation
            .items
            .iter()
            .zip(attributed_events)
            .enumerate()
            .map(|(index, (item, events))| impression_to_proto(item, events, recommendation.personal_features(index)))
            .collect();
        v1::StoredRecommendation {
            recommendation_id: recommendation.recommendation_id,
            timestamp_ms: recommendation.timestamp_ms,
            version: recommendation.version,
            scenario: recommendation.scenario,
            shown: recommendation.is_shown,
            items,
            context: recommendation.context,
        }
    }
}

fn impression_to_proto(
    impression: &Impression,
    events: Vec<AttributedEvent>,
    features: BTreeMap<String, f32>,
) -> v1::Impression {
    v1::Impression {
        item_id: impression.item_id.as_str().to_owned(),
        position: impression.position,
        probability: impression.probability,
        events: events.into_iter().map(attributed_event_to_proto).collect(),
        features,
    }
}

fn attributed_event_to_proto(event: AttributedEvent) -> v1::AttributedEvent {
    let AttributedEvent { event_id, event_type, value, timestamp_ms } = event;
    v1::AttributedEvent { event_id: event_id.into(), r#type: event_type, value, timestamp_ms }
}
