//! Reads the items that the rules name as `history`: those of the user's stored events, and then those of the basket.

use crate::backend::PipelineBackend;
use crate::basket;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::load_user::UserContext;
use docent_proto::internal::shard::{HistoryItemsRequest, ShardRequest, ShardResponse, unexpected_shard_response};
use docent_rules::references::RuleReference;
use docent_types::history_items::{HistoryChange, HistoryItems, HistorySelector};
use docent_types::query::QuerySubject;
use docent_types::{Error, ErrorKind, Result};
use std::collections::BTreeMap;

/// Returns the items of each selector. There are none for a user who has opted out of recommendations, because a
/// history, unlike a mute, is nothing that the user has asked to have applied.
///
/// # Errors
/// `Unavailable` if the filter needs the history and it could not be read.
pub(super) async fn read(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    selectors: &[HistorySelector],
    report: &mut QueryReport,
) -> Result<BTreeMap<HistorySelector, HistoryItems>> {
    let mut histories = BTreeMap::new();
    if selectors.is_empty() {
        return Ok(histories);
    }
    warn_about_undeclared_event_types(context, selectors, report);
    if user.resolved.as_ref().is_some_and(|user| !user.consent.recommend) {
        report.warn("history is empty: the user has opted out of recommendations");
        return Ok(histories);
    }
    if context.request.user_id().is_none() && !matches!(context.request.subject, QuerySubject::Basket(..)) {
        report.warn("history is empty: the request has neither a user nor a basket");
        return Ok(histories);
    }

    let stored = match read_stored(context, user, selectors).await {
        Ok(stored) => stored,
        Err(error) => {
            tracing::debug!(%error, "could not read the history that the rules name");
            if selectors.iter().any(|selector| context.rules.filter_reads(RuleReference::History(selector))) {
                let message = "the filter names the user's history, which could not be read in time; try again";
                return Err(Error::new(ErrorKind::Unavailable, message));
            }
            report.warn("history is empty for boosts and reserves: it could not be read in time");
            return Ok(histories);
        }
    };
    for (selector, mut items) in selectors.iter().zip(stored) {
        if items.is_truncated {
            let count = items.ids.len();
            report.warn_once(&format!("history is cut to its newest {count} items; narrow it to some event types"));
        }
        apply_request_events(context, user, selector, &mut items);
        histories.insert(selector.clone(), items);
    }
    Ok(histories)
}

/// Returns the items that the user or the basket likes, or none for a user who has opted out of recommendations.
pub(crate) async fn read_likes(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
) -> Result<HistoryItems> {
    if user.resolved.as_ref().is_some_and(|user| !user.consent.recommend) {
        return Ok(HistoryItems::default());
    }
    let selectors = [HistorySelector::default()];
    let mut items = read_stored(context, user, &selectors).await?.pop().unwrap_or_default();
    apply_request_events(context, user, &selectors[0], &mut items);
    Ok(items)
}

fn warn_about_undeclared_event_types(
    context: &QueryContext<'_, impl PipelineBackend>,
    selectors: &[HistorySelector],
    report: &mut QueryReport,
) {
    for selector in selectors {
        if let Some(name) = selector.event_types.iter().find(|name| !context.schema().types.contains_key(*name)) {
            report.warn_once(&format!("history names the event type {name}, which the schema lacks; is it misspelt?"));
        }
    }
}

/// Returns one entry for each selector. Calls the user's shard if it has a record of the user.
async fn read_stored(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    selectors: &[HistorySelector],
) -> Result<Vec<HistoryItems>> {
    let resolved = match &user.resolved {
        Some(resolved) if resolved.is_known => resolved,
        None if context.request.user_id().is_some() => {
            return Err(Error::new(ErrorKind::Unavailable, "the user's shard did not answer"));
        }
        _ => return Ok(vec![HistoryItems::default(); selectors.len()]),
    };
    let backend = context.backend;
    let request = ShardRequest::ReadHistoryItems(HistoryItemsRequest {
        shard: resolved.shard,
        user_id: resolved.id.clone(),
        selectors: selectors.to_vec(),
        product_attribute: backend.collection().served_product_attribute(Some(user.model_version)).map(str::to_owned),
    });
    match backend.read_from_leader(resolved.shard, &request, context.partial_deadline(50)).await? {
        ShardResponse::HistoryItems(histories) => Ok(histories),
        _ => Err(unexpected_shard_response(resolved.shard)),
    }
}

/// Applies the request's pending events and its basket as if they followed the stored ones.
fn apply_request_events(
    context: &QueryContext<'_, impl PipelineBackend>,
    user: &UserContext,
    selector: &HistorySelector,
    items: &mut HistoryItems,
) {
    let mut events = user.usable_pending_events(&context.request).to_vec();
    if let QuerySubject::Basket(basket, _) = &context.request.subject {
        events.extend_from_slice(basket);
    }
    let mut changes = Vec::new();
    for signal in basket::signals(&events, context.schema(), context.request_time_ms()) {
        if let Some(change) = selector.change_for(signal.event.event_type.as_deref(), signal.weight) {
            changes.push((signal.timestamp_ms, change, &signal.event.item_id));
        }
    }
    changes.sort();
    for (_, change, item_id) in changes {
        match change {
            HistoryChange::Add => items.ids.insert(item_id.clone()),
            HistoryChange::Remove => items.ids.remove(item_id),
        };
    }
}
