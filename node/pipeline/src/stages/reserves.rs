//! Stage: fills a page of which some positions are reserved for the items of a filter.
//!
//! The reserves divide the items into groups: an item belongs to the first reserve whose filter it passes, or else to
//! the unreserved positions. Each group fills its positions with the ordinary fetch rounds, so exclusions, caps and
//! re-rankers apply to all of them.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::page::{FillOutcome, PageFetchState, item_ids};
use crate::pipeline::fill_positions;
use crate::report::QueryReport;
use crate::stages::build_query::PreparedQuery;
use crate::stages::business_rules::scan_listed_items;
use crate::stages::trials::TrialPlan;
use docent_rules::filter::ItemFilter;
use docent_rules::page::PageBuilder;
use docent_rules::reserve::{position_count, spread_positions};
use docent_types::{ItemId, Result};

/// Fills the reserved positions of an empty page and then the others. Warns about each reserve that is not met.
pub(crate) async fn fill_with_reserves<B: PipelineBackend>(
    context: &QueryContext<'_, B>,
    query: &PreparedQuery,
    page: &mut PageBuilder,
    fetch: &mut PageFetchState,
    report: &mut QueryReport,
) -> Result<FillOutcome> {
    let reserves = &query.rules(context).reserves;
    let pinned_ids: Vec<ItemId> = page.pending_items().map(|pin| pin.item_id.clone()).collect();
    let mut unreserved = ItemFilter::default();
    let mut group_filters = Vec::with_capacity(reserves.len());
    let mut open_counts = Vec::with_capacity(reserves.len());
    for (filter, reserve) in reserves {
        let group_filter = unreserved.clone() & filter.clone();
        unreserved = unreserved & !filter.clone();

        // Pinned items count towards their reserve. A shard checks them, because the filter may read popularity.
        let pinned_count = scan_listed_items(context, query, &pinned_ids, group_filter.clone(), report).await.len();
        let count = position_count(reserve, context.page_offset(), context.page_size as usize);
        open_counts.push(count.saturating_sub(pinned_count));
        group_filters.push(group_filter);
    }

    // Positions are often reserved for new items, which the model may not be able to score.
    let backfilled_query = query.with_backfill(context);
    for (index, positions) in spread_positions(&open_counts, &page.free_positions()).into_iter().enumerate() {
        let mut section = page.section(positions);
        let mut cause = "the page has no other free position";
        if section.remaining_positions() > 0 {
            let filter = &group_filters[index];
            match fill_positions(context, &backfilled_query, filter, &mut section, fetch, report).await? {
                FillOutcome::Full { .. } => {}
                _ if !report.coverage.is_complete() => cause = "a shard did not answer",
                FillOutcome::OutOfCandidates => cause = "no other item that passes the filter is eligible",
                FillOutcome::OutOfTime => cause = "too many candidates were filtered out",
            }
        }

        let missing_count = open_counts[index] - section.items().len();
        if missing_count > 0 {
            let (_, reserve) = &reserves[index];
            report.warn(format!("the reserve for {} is short by {missing_count}: {cause}", reserve.filter));
        }
        fetch.skipped_ids.extend(item_ids(section.items()).cloned());
        page.add_section(section);
    }

    fetch.trials = TrialPlan::new(context, query, page);
    let outcome = fill_positions(context, query, &unreserved, page, fetch, report).await?;
    if outcome != FillOutcome::OutOfCandidates {
        return Ok(outcome);
    }

    // The page takes more items from the reserves rather than stay short, or paging would never reach those items.
    let free_count = page.free_positions().len();
    let outcome = fill_positions(context, query, &!unreserved, page, fetch, report).await?;
    let extra_count = free_count - page.free_positions().len();
    if extra_count > 0 {
        report.warn(format!("the reserves are exceeded by {extra_count}: too few other items are eligible"));
    }
    Ok(outcome)
}
