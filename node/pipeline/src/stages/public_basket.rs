//! Stage: limits a browser's basket, cart and pending events to the items that browsers may know of.
//!
//! The model also knows items that are unreleased, taken down or deleted, so a list for one would show that it exists
//! and what it is like. Unknown ids are removed too, so that no later stage can treat the two differently.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use docent_rules::references::RuleReference;
use docent_types::query::{EventSignal, QuerySubject, RecommendRequest};
use docent_types::{Error, ErrorKind, ItemId, Result};
use std::collections::BTreeSet;

/// Returns true if a browser has sent a basket, a cart or pending events.
pub(crate) fn is_needed(context: &QueryContext<'_, impl PipelineBackend>) -> bool {
    context.backend.is_browser() && !sent_item_ids(&context.request).is_empty()
}

/// Returns the request without its hidden and unknown items, or `None` if it has none. An item whose shard does not
/// respond is removed as well, which the coverage reports.
///
/// # Errors
/// `Unavailable` if the filter depends on the basket, and one of its items could not be read.
pub(crate) async fn without_hidden_items(
    context: &QueryContext<'_, impl PipelineBackend>,
    report: &mut QueryReport,
) -> Result<Option<Box<RecommendRequest>>> {
    let item_ids = sent_item_ids(&context.request);
    let states = context.backend.fetch_items(&item_ids, None, context.partial_deadline(40)).await?.states;
    let is_public = |item_id: &ItemId| {
        let state = states.get(item_id).and_then(Option::as_ref);
        state.is_some_and(|state| !state.is_hidden_from_browsers(context.now_ms))
    };
    if item_ids.iter().all(is_public) {
        return Ok(None);
    }

    let mut request = Box::new(RecommendRequest::clone(&context.request));
    request.pending_events.retain(|event| is_public(&event.item_id));
    match &mut request.subject {
        QuerySubject::Basket(events, _) => events.retain(|event| is_public(&event.item_id)),
        QuerySubject::BoughtTogether(cart) => cart.retain(is_public),
        _ => {}
    }
    for item_id in item_ids.iter().filter(|item_id| !states.contains_key(*item_id)) {
        if does_filter_read_basket(context) {
            let message =
                "the filter depends on the basket, and the shard of one of its items did not answer; try again";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        report.coverage.record_missing_user_state(context.backend.item_shard(item_id)?);
        // The shard may still answer the scan, and must not recommend what the basket holds.
        request.exclude_ids.push(item_id.clone());
    }
    Ok(Some(request))
}

/// Removes the events on hidden and unknown items. The user is loaded before this stage, and needs them without those.
pub(crate) async fn retain_public_events(
    context: &QueryContext<'_, impl PipelineBackend>,
    events: &mut Vec<EventSignal>,
) -> Result<()> {
    let item_ids = BTreeSet::from_iter(events.iter().map(|event| event.item_id.clone()));
    let states = context.backend.fetch_items(&item_ids, None, context.partial_deadline(20)).await?.states;
    events.retain(|event| {
        let state = states.get(&event.item_id).and_then(Option::as_ref);
        state.is_some_and(|state| !state.is_hidden_from_browsers(context.now_ms))
    });
    Ok(())
}

fn sent_item_ids(request: &RecommendRequest) -> BTreeSet<ItemId> {
    let mut item_ids = basket_ids(&request.subject);
    item_ids.extend(request.pending_events.iter().map(|event| event.item_id.clone()));
    item_ids
}

fn basket_ids(subject: &QuerySubject) -> BTreeSet<ItemId> {
    match subject {
        QuerySubject::Basket(events, _) => events.iter().map(|event| event.item_id.clone()).collect(),
        QuerySubject::BoughtTogether(cart) => cart.iter().cloned().collect(),
        // For similar items, `PipelineBackend::find_item` does not find a hidden one.
        QuerySubject::Similar(_)
        | QuerySubject::User(_)
        | QuerySubject::BuyAgain(..)
        | QuerySubject::History(_)
        | QuerySubject::Text(_)
        | QuerySubject::Latest { .. }
        | QuerySubject::Popular(_)
        | QuerySubject::Onboarding(_) => BTreeSet::new(),
    }
}

fn does_filter_read_basket(context: &QueryContext<'_, impl PipelineBackend>) -> bool {
    context.rules.references().into_iter().any(|reference| {
        matches!(reference, RuleReference::ViewedItem(_) | RuleReference::History(_))
            && context.rules.filter_reads(reference)
    })
}
