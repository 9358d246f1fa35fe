//! Finds the items that a personal list would have without any history, for which no reason may name a like.
//!
//! Leaving out one like at a time cannot show this. A story that everybody reads shares readers with every article, so
//! each like raises its score, and any other like would have done the same.

use crate::backend::PipelineBackend;
use crate::context::QueryContext;
use crate::report::QueryReport;
use crate::stages::build_query::PreparedQuery;
use crate::stages::retrieve::retrieve_candidates;
use docent_rules::filter::ItemFilter;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::{ItemId, Result};
use std::collections::BTreeSet;

/// A list is selective if there are this many eligible items for each of its rows.
const MIN_ITEMS_PER_ROW: usize = 5;
/// Any other list has much of the catalog. Only an item above this multiple of the median popularity stands out in it.
const MIN_POPULARITY_RATIO: f32 = 2.0;

/// Returns the items that popularity alone puts on a page of `row_count` items, under the request's rules.
pub(super) async fn items_listed_anyway(
    context: &QueryContext<'_, impl PipelineBackend>,
    query: &PreparedQuery,
    row_count: usize,
) -> Result<BTreeSet<ItemId>> {
    let mut by_popularity = query.with_backfill(context).into_owned();
    by_popularity.channels.retain(|channel| channel.is_backfill);
    by_popularity.click_search = None;
    by_popularity.personal_search = None;
    let limit = ((MIN_ITEMS_PER_ROW * row_count) as u32).min(MAX_RESPONSE_ITEMS);
    let mut report = QueryReport::new(context);
    let ranked =
        retrieve_candidates(context, &by_popularity, ItemFilter::default(), &[], limit, 0, &mut report).await?;

    let threshold = popularity_threshold(&Vec::from_iter(ranked.iter().map(|item| item.score)), row_count);
    let listed = ranked.into_iter().take(row_count).filter(|item| item.score > threshold);
    Ok(listed.map(|item| item.item_id).collect())
}

/// Returns the score that an item must exceed to be on the page on merit, and not by a tie or for lack of other items.
/// `scores` are those of the most popular eligible items, best first.
fn popularity_threshold(scores: &[f32], row_count: usize) -> f32 {
    let is_selective = scores.len() >= MIN_ITEMS_PER_ROW * row_count;
    let first_left_out = scores.get(row_count).copied().unwrap_or(0.0);
    let median = scores.get(scores.len() / 2).copied().unwrap_or(0.0);
    let threshold = if is_selective { first_left_out } else { MIN_POPULARITY_RATIO * median };
    threshold.max(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed_count(scores: &[f32], row_count: usize) -> usize {
        let threshold = popularity_threshold(scores, row_count);
        scores.iter().take(row_count).filter(|score| **score > threshold).count()
    }

    #[test]
    fn an_item_is_listed_anyway_by_its_popularity_but_not_by_a_tie_or_in_a_list_of_everything() {
        let scores = [30.0, 12.0, 11.0, 10.0, 9.0, 8.0, 7.0, 6.0, 5.0, 4.0];
        assert_eq!(listed_count(&scores, 2), 2);
        assert_eq!(listed_count(&scores, 10), 1);
        assert_eq!(listed_count(&[5.0; 10], 2), 0);
        assert_eq!(listed_count(&[], 2), 0);
    }
}
