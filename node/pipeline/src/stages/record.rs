//! Stage: gives the recommendation an id and queues it for the recommendation store, which is the basis of fatigue and
//! of the ranker's training. The response never waits for the write.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::assign::credited_arm;
use crate::stages::build_query::PreparedQuery;
use docent_runtime::traces::TraceSpan;
use docent_types::limits::MAX_STORED_ITEMS;
use docent_types::query::RecommendedItem;
use docent_types::recommendation_store::{Impression, StoredRecommendation};

/// Returns a new recommendation id. Queues the page under that id if the store is on and the user consents.
pub(crate) fn record_recommendation(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    items: &[RecommendedItem],
    report: &mut QueryReport,
) -> String {
    let _span = TraceSpan::for_stage("record");
    let experiment = credited_arm(context, &query.user).map(|assignment| assignment.experiment.id);
    let recommendation_id = context.backend.next_recommendation_id(experiment);
    let is_store_enabled = context.schema().recommendations.is_some();
    let is_shown_to_user = context.is_recommendation() && !context.is_preview;
    if is_store_enabled && is_shown_to_user && !items.is_empty() {
        enqueue_if_user_consents(context, query, &recommendation_id, items, report);
    }
    recommendation_id
}

fn enqueue_if_user_consents(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    recommendation_id: &str,
    items: &[RecommendedItem],
    report: &mut QueryReport,
) {
    let Some(user) = &query.user.resolved else {
        if report.coverage.is_user_shard_missing() {
            context.backend.count_dropped_recommendation("consent_unknown");
        }
        return;
    };
    if !user.should_store_recommendations {
        return;
    }

    // Positions count from 1 at the top of the first page.
    let first_position = context.page_offset() as u32 + 1;
    let impressions = (first_position..)
        .zip(items)
        .take(MAX_STORED_ITEMS)
        .map(|(position, item)| Impression { item_id: item.item_id.clone(), position, probability: item.probability })
        .collect();
    let recommendation = StoredRecommendation {
        recommendation_id: recommendation_id.to_owned(),
        timestamp_ms: context.now_ms,
        version: query.user.model_version,
        scenario: context.scenario.map(|(name, _)| name.to_owned()),
        items: impressions,
        is_shown: context.rules.options.shown.unwrap_or(true),
    };

    let is_queued = context.backend.enqueue_recommendation(user.shard, user.id.clone(), recommendation);
    if !is_queued {
        context.backend.count_dropped_recommendation("queue_full");
        report.warn("this recommendation was not stored: the queue of the recommendation store is full");
    } else if items.len() > MAX_STORED_ITEMS {
        report.warn(format!("the recommendation store keeps only the first {MAX_STORED_ITEMS} items"));
    }
}
