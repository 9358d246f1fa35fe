//! Stage: applies the business rules. Each rule acts at the point where it can be exact.
//!
//! | rule | where it acts |
//! |---|---|
//! | filters, boosts | inside the shards' scans, so that they see all items and not only the best |
//! | fatigue | retrieval ranks fatigued items after all others |
//! | pins | [`fetch_pinned_items`] runs before the first fetch round |
//! | reserves | [`reserves`](super::reserves) fills their positions before all others |
//! | caps | the [`PageBuilder`] skips capped candidates, and narrows the scans of the next round |

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::page::FilledPage;
use crate::report::QueryReport;
use crate::stages::build_query::{PreparedQuery, all_items_source};
use crate::stages::hydrate;
use crate::stages::retrieve::{ScanRequest, scan_item_shards, to_candidate};
use docent_rules::filter::{ItemFilter, ScanFilter};
use docent_rules::page::{FillProgress, PageBuilder};
use docent_runtime::traces::TraceSpan;
use docent_types::query::{ItemSource, QuerySubject, RecommendedItem, ScoredItem};
use docent_types::{ItemId, Result};
use std::collections::BTreeMap;

/// Returns the eligible pinned items by their position, which counts from 1, and warns about the others.
///
/// Pinned items go through a scan like any candidate, so that no pin can override a block, a take-down or a filter.
pub(crate) async fn fetch_pinned_items(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    report: &mut QueryReport,
) -> Result<BTreeMap<usize, RecommendedItem>> {
    let pins = &query.rules(context).pins;
    if pins.is_empty() {
        return Ok(BTreeMap::new());
    }

    let pinned_ids: Vec<ItemId> = pins.iter().flat_map(|pin| query.items_named_by(&pin.item_id)).cloned().collect();
    let hits = scan_listed_items(context, query, &pinned_ids, ItemFilter::default(), report).await;

    // If the other items report the probability with which they were chosen, a pinned item reports 1.
    let probability = context.is_randomized().then_some(1.0);
    let mut items: Vec<RecommendedItem> = hits
        .into_iter()
        .map(|hit| RecommendedItem { score: 0.0, probability, ..to_candidate(hit, ItemSource::Pinned) })
        .collect();
    let mut hydration = hydrate::hydrate(context, query, &mut items, context.partial_deadline(40), report).await?;
    hydration.retain_memory_for(context, &items);

    let mut items_by_position = BTreeMap::new();
    for pin in pins {
        let position = pin.position as usize;
        if let Some(index) = items.iter().position(|item| query.items_named_by(&pin.item_id).contains(&item.item_id)) {
            items_by_position.insert(position, items.remove(index));
        } else if position > context.page_offset() {
            report.warn(format!("the pinned item {} was left out; `docent explain` tells why", pin.item_id));
        }
    }
    Ok(items_by_position)
}

/// Returns those of `item_ids` that are eligible for the list and also pass `filter`.
pub(crate) async fn scan_listed_items(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item_ids: &[ItemId],
    filter: ItemFilter,
    report: &mut QueryReport,
) -> Vec<ScoredItem> {
    if item_ids.is_empty() {
        return Vec::new();
    }
    let only_listed = ItemFilter::from_item_ids(item_ids) & filter;
    let scan_filter = ScanFilter { boosts: Vec::new(), ..query.scan_filter(context, only_listed) };
    let scan = ScanRequest {
        retrieval_source: &all_items_source(&context.request.subject, None),
        limit: item_ids.len() as u32,
        excluded: &query.excluded,
        scan_filter: &scan_filter,
        variant_context: query.variant_context.as_deref(),
    };
    let hits = scan_item_shards(context.backend, scan, &mut report.coverage, context.partial_deadline(40)).await;
    report.record_stage_time(context, "retrieval");
    hits
}

/// Starts an empty page that enforces the request's caps and reserves the positions of `pins`.
pub(crate) fn new_page(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    pins: BTreeMap<usize, RecommendedItem>,
) -> PageBuilder {
    PageBuilder::new(context.page_size as usize, context.cursor.clone(), &query.rules(context).caps, pins)
}

/// Gives each open position to its pinned item, or else to the best candidate that no cap excludes.
pub(crate) fn place_in_rank_order(page: &mut PageBuilder, candidates: Vec<RecommendedItem>) -> FillProgress {
    let _span = TraceSpan::for_stage("business_rules");
    page.fill_from_ranked(candidates)
}

/// Ends a page that has run out of candidates, and warns why it is short.
pub(crate) fn close_short_page(
    context: &QueryContext<'_, impl PipelineBackend>,
    mut page: PageBuilder,
    report: &mut QueryReport,
) -> FilledPage {
    let binding_cap = page.close();
    if page.remaining_positions() == 0 {
        // Pinned items have moved up and filled the page.
        return FilledPage { page, is_exhausted: false };
    }

    // A cap without `within` starts from zero on the next page, so the items that it excluded can appear there.
    let item_count = page.items().len();
    let continues_on_next_page = item_count > 0 && binding_cap.as_ref().is_some_and(|cap| cap.within.is_none());
    let is_exhausted = report.coverage.is_complete() && !continues_on_next_page;

    let reason = if !report.coverage.is_complete() {
        Some("a shard did not answer".to_owned())
    } else if let Some(cap) = binding_cap {
        Some(format!("no others are eligible under the cap by {}", cap.by))
    } else if context.request.cursor.is_none() {
        Some(shortage_reason(context).to_owned())
    } else {
        // The last of several pages is expected to be short.
        None
    };
    if let Some(reason) = reason {
        report.warn(format!("only {item_count} of {} items: {reason}", context.page_size));
    }
    FilledPage { page, is_exhausted }
}

/// Says why a kind of list has run out of items. Some kinds need particular events, whatever the rules allow.
fn shortage_reason(context: &QueryContext<'_, impl PipelineBackend>) -> &'static str {
    let options = &context.rules.options;
    // Backfill offers every eligible item, so more events would not help.
    let needs_events = options.backfill != Some(true);
    match &context.request.subject {
        QuerySubject::Popular(scope) if needs_events && scope.is_trending => {
            "no other eligible item was liked more than usual within the window; trending needs recent events, so send \
             some or set a longer window"
        }
        QuerySubject::Popular(_) if needs_events && options.window.is_some() => {
            "no other eligible item was liked within the window; send recent events or set a longer window"
        }
        QuerySubject::BoughtTogether(_) if needs_events => {
            "the model knows no other eligible item from the same orders; bought together needs orders of several \
             items, so import purchases and train again"
        }
        QuerySubject::Latest { .. } if needs_events => {
            "no other eligible item has a date; give the items a time in published"
        }
        QuerySubject::Text(_) if needs_events => "no other eligible item matches the text",
        QuerySubject::History(_) if context.lists_own_history() => "the user has no other eligible item of this kind",
        _ => "no others are eligible",
    }
}
