//! Stage: gives the recommendation an id and queues it for the recommendation store, which is the basis of click rates,
//! fatigue and the ranker's training. The response never waits for the write.

use crate::backend::PipelineBackend;
use crate::context::{QueryContext, ResponseDetail, scenario_names};
use crate::report::QueryReport;
use crate::stages::assign::credited_arm;
use crate::stages::build_query::PreparedQuery;
use docent_runtime::traces::TraceSpan;
use docent_types::context::{LOCATION_KEY, RequestContext};
use docent_types::limits::MAX_STORED_ITEMS;
use docent_types::query::{QuerySubject, RecommendedItem};
use docent_types::recommendation_store::{Impression, StoredRecommendation};
use docent_types::results::ListOrigin;
use docent_types::schema::attribute::parse_location;

/// The maximum number of entries in a stored context.
const MAX_CONTEXT_ENTRIES: usize = 16;
/// The limit for a key and its value together. Models read values as categories, which longer texts rarely are.
const MAX_CONTEXT_ENTRY_BYTES: usize = 80;
/// A page may exclude this many items, such as those of ten other rows, and still get a signed list.
const MAX_SIGNED_EXCLUSIONS: usize = 200;

/// When a list is written to its user's shard.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ListWritePolicy {
    Never,
    /// The list is held in this node's memory until an event refers to it.
    OnFirstEvent,
    Immediate,
}

/// Returns a new recommendation id. If the user consents, the page is queued under that id, or held until an event
/// refers to it. Nobody sees the list of a plain export, so its id is empty.
pub(crate) fn record_recommendation(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    items: &[RecommendedItem],
    report: &mut QueryReport,
) -> String {
    if context.detail == ResponseDetail::IdsOnly {
        return String::new();
    }
    let _span = TraceSpan::for_stage("record");
    let experiment = credited_arm(context, &query.user).map(|assignment| assignment.experiment.id);
    let is_shown_to_user = context.is_recommendation() && !context.is_preview && !items.is_empty();
    let write_policy =
        if is_shown_to_user { choose_write_policy(context, query, report) } else { ListWritePolicy::Never };
    let is_held = write_policy == ListWritePolicy::OnFirstEvent;
    // An id without a user is not signed, so the page's events with it count in the results but not for rates.
    let user_id = if is_chosen_by_page(context) { None } else { context.request.user_id() };
    let origin = origin_in_results(context, items);
    let origin_id = origin.as_ref().map(ListOrigin::id);
    let recommendation_id = context.backend.next_recommendation_id(user_id, items, experiment, is_held, origin_id);
    // An export counts its lists itself, because it leaves out some users.
    if let Some(origin) = origin.filter(|_| context.detail == ResponseDetail::Full) {
        context.backend.count_served_list(origin, context.now_ms);
    }
    if write_policy != ListWritePolicy::Never {
        store_or_hold(context, query, &recommendation_id, items, is_held, report);
    }
    recommendation_id
}

/// Returns true if a browser has chosen the list's items, so that being listed proves nothing.
fn is_chosen_by_page(context: &QueryContext<'_, impl PipelineBackend>) -> bool {
    let request = &context.request;
    let names_items = request.candidates.is_some() || matches!(request.subject, QuerySubject::Text(_));
    // A page decides what its visitor has viewed.
    context.backend.is_browser()
        && (names_items || context.lists_own_history() || request.exclude_ids.len() > MAX_SIGNED_EXCLUSIONS)
}

/// Returns the origin under which the results count the list. Nobody sees a preview or an empty list. Onboarding has
/// no preview, so a request with `shown` set to false serves as one.
fn origin_in_results(
    context: &QueryContext<'_, impl PipelineBackend>,
    items: &[RecommendedItem],
) -> Option<ListOrigin> {
    let is_onboarding_preview = context.is_onboarding() && context.rules.options.shown == Some(false);
    if context.is_preview || is_onboarding_preview || items.is_empty() {
        return None;
    }
    // In an experiment on all requests, an arm's scenario is added to every row, and must not merge their results.
    let scenario = scenario_names(&context.request, context.assignment).pop().map(str::to_owned);
    Some(ListOrigin { scenario, list: context.request.subject.result_name().to_owned() })
}

fn choose_write_policy(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    report: &QueryReport,
) -> ListWritePolicy {
    let stores_all_lists = context.schema().recommendations.is_some();
    let counts_as_exposure = report.exposure.is_requested();
    let is_wanted = stores_all_lists || (counts_as_exposure && report.exposure.wants_served_lists());
    let Some(user) = &query.user.resolved else {
        if is_wanted && report.coverage.is_user_shard_missing() {
            context.backend.count_dropped_recommendation("consent_unknown");
        }
        return ListWritePolicy::Never;
    };
    // Unless the schema asks for all lists, learning is the only purpose of storing one.
    let has_consent = user.consent.collect && user.consent.recommend && (user.consent.train || stores_all_lists);
    if has_consent && is_wanted && user.is_known {
        ListWritePolicy::Immediate
    } else if has_consent && (counts_as_exposure || (is_wanted && !context.request.pending_events.is_empty())) {
        ListWritePolicy::OnFirstEvent
    } else {
        ListWritePolicy::Never
    }
}

fn store_or_hold(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    recommendation_id: &str,
    items: &[RecommendedItem],
    is_held: bool,
    report: &mut QueryReport,
) {
    let Some(user) = &query.user.resolved else { return };
    let recommendation = to_stored_recommendation(context, query, recommendation_id, items, report);
    if has_expired(context, recommendation.timestamp_ms) {
        if !is_held {
            report.warn("this recommendation was not stored: at is before the retention period of stored lists");
        }
        return;
    }
    if is_held {
        context.backend.hold_recommendation(user.id.clone(), recommendation);
        return;
    }

    let is_queued = context.backend.enqueue_recommendation(user.shard, user.id.clone(), recommendation);
    if !is_queued {
        context.backend.count_dropped_recommendation("queue_full");
        report.warn("this recommendation was not stored: the queue of the recommendation store is full");
    } else if context.schema().recommendations.is_some() && items.len() > MAX_STORED_ITEMS {
        report.warn(format!("the recommendation store keeps only the first {MAX_STORED_ITEMS} items"));
    }
}

fn to_stored_recommendation(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    recommendation_id: &str,
    items: &[RecommendedItem],
    report: &QueryReport,
) -> StoredRecommendation {
    let items = &items[..items.len().min(MAX_STORED_ITEMS)];
    // Positions count from 1 at the top of the first page.
    let first_position = context.page_offset() as u32 + 1;
    let impressions = (first_position..)
        .zip(items)
        .map(|(position, item)| Impression { item_id: item.item_id.clone(), position, probability: item.probability })
        .collect();
    StoredRecommendation {
        recommendation_id: recommendation_id.to_owned(),
        timestamp_ms: served_ms(context),
        version: query.user.model_version,
        scenario: context.scenario.map(|(name, _)| name.to_owned()),
        items: impressions,
        is_shown: context.rules.options.shown.unwrap_or(true),
        prediction: report.exposure.prediction(items),
        context: context_to_store(&context.request.context),
    }
}

/// Returns the time at which the list counts as served. It is never in the future, where a list would outlast its
/// retention period and pass the check against an erasure. A browser's `at` is ignored, since it is untrusted.
fn served_ms(context: &QueryContext<'_, impl PipelineBackend>) -> i64 {
    match context.at_ms() {
        Some(at_ms) if !context.backend.is_browser() => at_ms.min(context.now_ms),
        _ => context.now_ms,
    }
}

/// Returns true if a list is dated so far back that storing it would only evict one that still counts.
fn has_expired(context: &QueryContext<'_, impl PipelineBackend>, timestamp_ms: i64) -> bool {
    if timestamp_ms == context.now_ms {
        return false;
    }
    timestamp_ms < context.backend.collection().schema.recommendation_retention_start_ms(context.now_ms)
}

/// Returns the part of a request's context that is stored. The location is rounded to about a kilometre, which lets
/// the ranker learn from distances without recording the addresses at which a person has been.
fn context_to_store(context: &RequestContext) -> RequestContext {
    let mut stored = RequestContext::new();
    if let Some([latitude, longitude]) = context.get(LOCATION_KEY).and_then(|text| parse_location(text)) {
        stored.insert(LOCATION_KEY.to_owned(), format!("{latitude:.2},{longitude:.2}"));
    }
    for (key, value) in context {
        let fits = stored.len() < MAX_CONTEXT_ENTRIES && key.len() + value.len() <= MAX_CONTEXT_ENTRY_BYTES;
        if fits && key != LOCATION_KEY {
            stored.insert(key.clone(), value.clone());
        }
    }
    stored
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_context_is_small_and_has_no_precise_location() {
        let mut context: RequestContext = (0..40).map(|number| (format!("key{number}"), "x".to_owned())).collect();
        context.insert("agent".to_owned(), "x".repeat(MAX_CONTEXT_ENTRY_BYTES));
        context.insert(LOCATION_KEY.to_owned(), "52.516275,-13.377704".to_owned());
        let stored = context_to_store(&context);
        assert_eq!(stored.len(), MAX_CONTEXT_ENTRIES);
        assert_eq!(stored[LOCATION_KEY], "52.52,-13.38");
        assert!(!stored.contains_key("agent"));
    }
}
