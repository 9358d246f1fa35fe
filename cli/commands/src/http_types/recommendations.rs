//! Conversions of recommendations, explanations and stored recommendations.

use super::data::item_metadata;
use super::fields::{convert_all, non_empty, non_zero, parse_variant};
use crate::error::Result;
use docent_api::experiments::ExperimentRef;
use docent_api::recommendation_store::{AttributedEvent, Impression, RecommendationHistory, StoredRecommendation};
use docent_api::recommendations::{
    Coverage, Degradation, Explanation, Feature, MainReason, ModelRef, Reason, RecommendResponse, RecommendedItem,
    RecommendedValue, ScenarioRef, StageTime, UsedFallback,
};
use docent_proto::v1;
use docent_types::schema::AttributeTypes;

/// Converts the response to a request for recommended, similar or popular items.
pub fn recommend_response(response: &v1::RecommendResponse, types: &AttributeTypes) -> Result<RecommendResponse> {
    Ok(RecommendResponse {
        recommendation_id: response.recommendation_id.clone(),
        items: convert_all(&response.items, |item| recommended_item(item, types))?,
        values: response.values.iter().cloned().map(recommended_value).collect(),
        source_item: response.source_item.as_ref().map(|metadata| item_metadata(metadata, types)),
        model: model_ref(response.model.as_ref()),
        coverage: coverage(response.coverage.as_ref())?,
        session: response.session.clone(),
        took_ms: response.took_ms,
        profile: response.profile.iter().map(|time| StageTime { stage: time.stage.clone(), ms: time.ms }).collect(),
        scenario: response.scenario.clone().map(|v1::ScenarioRef { name, revision }| ScenarioRef { name, revision }),
        list: if response.list.is_empty() { None } else { Some(parse_variant(&response.list)?) },
        fallback: response.fallback.as_ref().map(used_fallback).transpose()?,
        experiment: response.experiment.clone().map(|v1::ExperimentRef { name, arm }| ExperimentRef { name, arm }),
        cursor: non_empty(&response.cursor),
        backfilled: response.backfilled,
        warnings: response.warnings.clone(),
        renew_visitor: false,
    })
}

fn recommended_value(v1::RecommendedValue { value, score, item_ids }: v1::RecommendedValue) -> RecommendedValue {
    RecommendedValue { value, score, item_ids }
}

fn used_fallback(used: &v1::UsedFallback) -> Result<UsedFallback> {
    Ok(UsedFallback { list: parse_variant(&used.list)?, reason: parse_variant(&used.reason)? })
}

/// Converts the explanation of why an item is or is not recommended.
pub fn explanation(explanation: &v1::Explanation, types: &AttributeTypes) -> Result<Explanation> {
    Ok(Explanation {
        verdict: parse_variant(&explanation.verdict)?,
        message: explanation.message.clone(),
        clause: explanation.clause.clone(),
        rank: explanation.rank,
        scored: explanation.scored.as_ref().map(|item| recommended_item(item, types)).transpose()?,
        features: explanation.features.iter().map(feature).collect(),
        model: model_ref(explanation.model.as_ref()),
        coverage: coverage(explanation.coverage.as_ref())?,
    })
}

fn recommended_item(item: &v1::RecommendedItem, types: &AttributeTypes) -> Result<RecommendedItem> {
    Ok(RecommendedItem {
        id: item.id.clone(),
        score: item.score,
        source: parse_variant(&item.source)?,
        reasons: item.reasons.iter().map(reason).collect(),
        main_reason: item.main_reason.as_ref().map(main_reason).transpose()?,
        features: item.features.iter().map(feature).collect(),
        formula_factor: item.formula_factor,
        probability: item.probability,
        progress: item.progress,
        item: item.item.as_ref().map(|metadata| item_metadata(metadata, types)),
    })
}

fn main_reason(reason: &v1::MainReason) -> Result<MainReason> {
    Ok(MainReason {
        kind: parse_variant(&reason.kind)?,
        text: reason.text.clone(),
        item_ids: reason.item_ids.clone(),
        attribute: non_empty(&reason.attribute),
        value: non_empty(&reason.value),
    })
}

fn reason(reason: &v1::Reason) -> Reason {
    Reason { item_id: reason.item_id.clone(), title: non_empty(&reason.title), contribution: reason.contribution }
}

fn feature(feature: &v1::Feature) -> Feature {
    Feature { name: feature.name.clone(), value: feature.value, contribution: feature.contribution }
}

fn model_ref(model: Option<&v1::ModelRef>) -> ModelRef {
    ModelRef { version: model.map_or(0, |model| model.version) }
}

fn coverage(coverage: Option<&v1::Coverage>) -> Result<Coverage> {
    let v1::Coverage { asked, answered, items, degraded } = coverage.cloned().unwrap_or_default();
    Ok(Coverage { asked, answered, items, degraded: convert_all(&degraded, degradation)? })
}

fn degradation(degradation: &v1::Degradation) -> Result<Degradation> {
    Ok(Degradation {
        kind: parse_variant(&degradation.kind)?,
        shard: degradation.shard.clone(),
        node: non_zero(degradation.node),
    })
}

/// Converts a user's stored recommendations.
pub fn recommendation_history(recommendations: &[v1::StoredRecommendation]) -> RecommendationHistory {
    RecommendationHistory { recommendations: recommendations.iter().map(stored_recommendation).collect() }
}

/// Converts one stored recommendation with its events.
pub fn stored_recommendation(recommendation: &v1::StoredRecommendation) -> StoredRecommendation {
    StoredRecommendation {
        recommendation_id: recommendation.recommendation_id.clone(),
        timestamp_ms: recommendation.timestamp_ms,
        version: recommendation.version,
        scenario: recommendation.scenario.clone(),
        shown: recommendation.shown,
        items: recommendation.items.iter().map(impression).collect(),
        context: recommendation.context.clone(),
    }
}

fn impression(impression: &v1::Impression) -> Impression {
    Impression {
        item_id: impression.item_id.clone(),
        position: impression.position,
        probability: impression.probability,
        events: impression.events.iter().map(attributed_event).collect(),
        features: impression.features.clone(),
    }
}

fn attributed_event(event: &v1::AttributedEvent) -> AttributedEvent {
    AttributedEvent {
        event_id: event.event_id.clone(),
        event_type: event.r#type.clone(),
        value: event.value,
        timestamp_ms: event.timestamp_ms,
    }
}
