//! Limits the earlier purchases on a page of recommendations.
//!
//! A regular customer is more likely to buy those again than anything new, so without a limit their recommendations
//! would be a copy of their list to buy again.

use super::{fatigued_items, scan_channels};
use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::page::item_ids;
use crate::report::QueryReport;
use crate::stages::build_query::PreparedQuery;
use docent_placement::hash::fingerprint;
use docent_rules::filter::ItemFilter;
use docent_scoring::repeat_limit::take_excess_repeats;
use docent_types::query::{QuerySubject, RecommendedItem};
use docent_types::{ItemId, Result};

/// Returns the ascending fingerprints of the purchases that this request limits.
fn limited_purchases<'a>(context: &QueryContext<'_, impl PipelineBackend>, query: &'a PreparedQuery) -> &'a [u64] {
    let is_limited =
        matches!(context.request.subject, QuerySubject::User(_)) && context.rules.options.include_seen != Some(true);
    match query.user.resolved.as_ref().and_then(|user| user.earlier_purchases.as_ref()) {
        Some(purchases) if is_limited => purchases.as_slice(),
        _ => &[],
    }
}

/// Returns true for an earlier purchase that this request limits.
pub(crate) fn is_limited(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    item_id: &ItemId,
) -> bool {
    limited_purchases(context, query).binary_search(&fingerprint(item_id.as_str())).is_ok()
}

/// Like [`scan_channels`], but the purchases beyond the limit come after all other items. They are demoted and not
/// removed, so they never make a list shorter.
pub(super) async fn scan(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    filter: ItemFilter,
    skipped_ids: &[ItemId],
    limit: u32,
    trial_count: u32,
    report: &mut QueryReport,
) -> Result<Vec<RecommendedItem>> {
    let ranked = scan_channels(context, query, filter.clone(), skipped_ids, limit, trial_count, report).await?;
    let purchases = limited_purchases(context, query);
    if purchases.is_empty() {
        return Ok(ranked);
    }

    // A demoted purchase keeps its high score, so it would win a trial position and return to the page.
    report.exposure.trials.retain(|trial| !is_limited(context, query, &trial.item.item_id));

    let page_size = context.page_size as usize;
    // The skipped items include those that earlier rounds have placed, and the fatigued ones, which take no position.
    let fatigued_ids = fatigued_items(context, query);
    let skipped_repeats = skipped_ids.iter().filter(|item_id| is_limited(context, query, item_id));
    let placed_count = skipped_repeats.filter(|item_id| !fatigued_ids.contains(item_id)).count();
    let has_more_items = ranked.len() == limit as usize;
    let mut candidates = ranked;
    let demoted =
        take_excess_repeats(&mut candidates, page_size, placed_count, |item| is_limited(context, query, &item.item_id));

    // Caps and re-rankers may pass over candidates, and reach the end of the batch.
    let may_reach_demoted =
        candidates.len() < page_size || context.rules.may_have_caps() || context.rerank_requirements.is_some();
    if !demoted.is_empty() && has_more_items && may_reach_demoted {
        let mut only_new = Box::new(query.clone());
        only_new.excluded.add_fingerprints(purchases.iter().copied());
        let used_ids: Vec<ItemId> = skipped_ids.iter().chain(item_ids(&candidates)).cloned().collect();
        let second_scan = scan_channels(context, &only_new, filter, &used_ids, demoted.len() as u32, 0, report);
        candidates.extend(Box::pin(second_scan).await?);
    }
    candidates.extend(demoted);
    candidates.truncate(limit as usize);
    Ok(candidates)
}
