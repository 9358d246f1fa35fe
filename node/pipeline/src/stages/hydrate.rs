//! Stage: adds metadata to candidates, and drops those that it shows to be ineligible.
//!
//! The metadata may be newer than what the scan saw, so an item can turn out to be deleted, taken down or changed.

use crate::backend::{FetchedItems, PipelineBackend};
use crate::context::{QueryContext, ResponseDetail};
use crate::page::item_ids;
use crate::report::QueryReport;
use crate::stages::build_query::PreparedQuery;
use docent_rules::filter::ItemFilter;
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_runtime::traces::InSpan;
use docent_types::item::ItemState;
use docent_types::query::RecommendedItem;
use docent_types::{ItemId, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of filter clause checks, summed over all items, to run on an async thread. More would delay its
/// other tasks.
const MAX_INLINE_CLAUSE_CHECKS: usize = 1_000;

/// The output of this stage, besides the hydrated items themselves.
pub(crate) struct Hydration<B: PipelineBackend> {
    /// The candidates that were removed. Later fetch rounds must not retrieve them again.
    pub(crate) dropped_ids: Vec<ItemId>,
    reservation: Option<B::Reservation>,
}

impl<B: PipelineBackend> Hydration<B> {
    /// Keeps the memory of the items that went onto the page until the response is sent, and releases the rest. A batch
    /// of requests would use up the memory budget if it held on to the memory of all its candidates.
    pub(crate) fn retain_memory_for(&mut self, context: &QueryContext<'_, B>, placed_items: &[RecommendedItem]) {
        // An export sends no metadata, and its response lasts for all of its lists.
        if let Some(reservation) = self.reservation.take()
            && context.detail == ResponseDetail::Full
        {
            context.backend.retain_reservation(reservation, placed_items);
        }
    }

    /// Releases all reserved memory, and returns the ids of the dropped candidates.
    pub(crate) fn release_memory(self) -> Vec<ItemId> {
        self.dropped_ids
    }
}

/// Hydrates the candidates of a fetch round. This is a round's last call, so it may use most of the remaining time.
pub(crate) fn hydrate_candidates<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    query: &PreparedQuery,
    candidates: &mut Vec<RecommendedItem>,
    report: &mut QueryReport,
) -> impl Future<Output = Result<Hydration<B>>> {
    hydrate(context, query, candidates, context.partial_deadline(90), report).in_span("hydrate")
}

/// Like [`hydrate_candidates`] for a page that takes the first `needed_count` eligible candidates. The spare ones after
/// those are discarded unread, unless a needed one turns out to be ineligible.
pub(crate) async fn hydrate_needed<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    query: &PreparedQuery,
    candidates: &mut Vec<RecommendedItem>,
    needed_count: usize,
    report: &mut QueryReport,
) -> Result<Hydration<B>> {
    let spare = candidates.split_off(needed_count.min(candidates.len()));
    let hydration = hydrate_candidates(context, query, candidates, report).await?;
    if hydration.dropped_ids.is_empty() || spare.is_empty() {
        return Ok(hydration);
    }

    // All are read again under one reservation, or the query could wait for memory that it holds itself.
    let dropped_ids = hydration.release_memory();
    candidates.extend(spare);
    let mut hydration = hydrate_candidates(context, query, candidates, report).await?;
    hydration.dropped_ids.extend(dropped_ids);
    Ok(hydration)
}

/// Adds metadata to `items` and removes the ineligible ones, keeping the order. Most exports skip this.
pub(crate) async fn hydrate<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    query: &PreparedQuery,
    items: &mut Vec<RecommendedItem>,
    deadline: Deadline,
    report: &mut QueryReport,
) -> Result<Hydration<B>> {
    let mut dropped_ids = Vec::new();
    if !context.needs_metadata() {
        return Ok(Hydration { dropped_ids, reservation: None });
    }

    let requested_ids: BTreeSet<ItemId> = item_ids(items).cloned().collect();
    let store_code = query.rules(context).selected_store();
    let FetchedItems { mut states, reservation } =
        context.backend.fetch_items(&requested_ids, store_code, deadline).await?;
    report.record_stage_time(context, "metadata");
    clear_ineligible(context, query, &mut states);

    let candidates = std::mem::replace(items, Vec::with_capacity(items.len()));
    for candidate in candidates {
        match states.remove(&candidate.item_id) {
            Some(Some(state)) => items.push(RecommendedItem { item: Some(state.item), ..candidate }),
            Some(None) => dropped_ids.push(candidate.item_id),
            // The item's shard did not respond. An item can be shown without its title, but without its metadata it
            // could violate a cap.
            None if !context.rules.may_have_caps() => items.push(candidate),
            None => {
                report.coverage.record_missing(context.backend.item_shard(&candidate.item_id)?);
                dropped_ids.push(candidate.item_id);
            }
        }
    }
    Ok(Hydration { dropped_ids, reservation })
}

/// Replaces with `None` the state of each item that is not visible or no longer passes the request's filters.
///
/// The scan has applied the filters already, so repeating them only catches items that changed since. That can be slow
/// for many items with long lists of tags, and is skipped once the deadline has passed.
fn clear_ineligible(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    states: &mut BTreeMap<ItemId, Option<ItemState>>,
) {
    // Popularity is not part of the metadata, so filters that read it cannot be checked here.
    let rule_filters = query.rules(context).conjuncts.iter().map(|conjunct| &conjunct.filter);
    let filters = rule_filters.chain([&query.user.exclude_own_filter]).filter(|filter| !filter.reads_popularity());
    let clause_count = filters.clone().flat_map(ItemFilter::fields).count();
    let now_ms = context.backend.clock().now_ms();

    block_in_place_if(clause_count * states.len() > MAX_INLINE_CLAUSE_CHECKS, || {
        for entry in states.values_mut() {
            let Some(state) = entry else { continue };
            let is_eligible = is_visible(state, now_ms)
                && filters.clone().all(|filter| context.deadline.has_passed() || filter.allows(&state.item, 0.0));
            if !is_eligible {
                *entry = None;
            }
        }
    });
}

/// Returns true if an item is not taken down and is within its period of availability.
pub(crate) fn is_visible(state: &ItemState, now_ms: i64) -> bool {
    !state.is_taken_down && state.item.is_available(now_ms)
}
