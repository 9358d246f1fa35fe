//! Converts the recommendation store's settings, stored recommendations and their outcomes.

use crate::v1;
use docent_types::outcomes;
use docent_types::recommendation_store::{self, RecommendationWithEvents};
use docent_types::schema::recommendation_store::RecommendationStoreSettings;

impl From<RecommendationStoreSettings> for v1::RecommendationStoreSettings {
    fn from(
        RecommendationStoreSettings { keep_days, fatigue, purchases }: RecommendationStoreSettings,
    ) -> v1::RecommendationStoreSettings {
        v1::RecommendationStoreSettings { keep_days, fatigue: Some(fatigue), purchases }
    }
}

impl From<v1::RecommendationStoreSettings> for RecommendationStoreSettings {
    fn from(
        v1::RecommendationStoreSettings { keep_days, fatigue, purchases }: v1::RecommendationStoreSettings,
    ) -> RecommendationStoreSettings {
        RecommendationStoreSettings::new(keep_days, fatigue, Some(purchases).filter(|types| !types.is_empty()))
    }
}

impl From<RecommendationWithEvents> for v1::StoredRecommendation {
    fn from(
        RecommendationWithEvents { recommendation, attributed_events }: RecommendationWithEvents,
    ) -> v1::StoredRecommendation {
        let recommendation_store::StoredRecommendation { recommendation_id, timestamp_ms, version, scenario, items } =
            recommendation;
        let event = |recommendation_store::AttributedEvent { event_id, event_type, value, timestamp_ms }| {
            v1::AttributedEvent { event_id: event_id.into(), r#type: event_type, value, timestamp_ms }
        };
        let item = |(item, events): (recommendation_store::Impression, Vec<recommendation_store::AttributedEvent>)| {
            v1::Impression {
                item_id: item.item_id.into(),
                position: item.position,
                probability: item.probability,
                events: events.into_iter().map(event).collect(),
            }
        };
        let items = items.into_iter().zip(attributed_events).map(item).collect();
        v1::StoredRecommendation { recommendation_id, timestamp_ms, version, scenario, items }
    }
}

impl From<(i64, outcomes::OutcomesByGroup)> for v1::Outcomes {
    fn from((since_ms, groups): (i64, outcomes::OutcomesByGroup)) -> v1::Outcomes {
        let rate = |outcomes::RateEstimate { count, rate, low, high }| Some(v1::Rate { count, rate, low, high });
        let group = |((version, scenario), sums): (outcomes::OutcomeGroupKey, outcomes::OutcomeSums)| {
            let clicks = rate(sums.clicks());
            let purchases = rate(sums.purchases());
            v1::OutcomeGroup { version, scenario, users: sums.users, impressions: sums.impressions, clicks, purchases }
        };
        v1::Outcomes { since_ms, groups: groups.into_iter().map(group).collect() }
    }
}
