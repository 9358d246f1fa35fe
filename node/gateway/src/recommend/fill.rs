//! Fills a page: pins first, then rounds of candidates. Without caps one round is nearly always enough.

use super::query_context::QueryContext;
use super::scan::ScanRequest;
use super::subject::all_items_source;
use super::{ResponseDetail, hydrate, partial_deadline};
use crate::gateway::Gateway;
use crate::transport::memory_budget::MemoryReservation;
use docent_runtime::threads::block_in_place_if;
use docent_steering::filter::{ItemFilter, ScanFilter};
use docent_steering::page::{FillProgress, PageBuilder};
use docent_types::item::Item;
use docent_types::query::{ItemSource, RecommendedItem, ScoredItem};
use docent_types::{Error, ErrorKind, ItemId, Result, limits};
use std::collections::BTreeMap;

/// Candidates beyond those needed: an item that turns out to be taken down or capped then costs no further round.
const EXTRA_CANDIDATES: usize = 8;
/// Rounds of a page. Each fills a position or rules out a value, and most do both many times.
const MAX_FETCH_ROUNDS: u32 = 128;
/// Checking more clauses than this, over all items of a round, takes long enough for other queries to notice.
const MAX_INLINE_CLAUSE_CHECKS: usize = 1_000;

/// Candidates to ask for. Shards return [`limits::MAX_RESPONSE_ITEMS`] each at most.
fn candidates_to_fetch(lacking: usize, round: u32, detail: ResponseDetail) -> u32 {
    // Only reading the metadata drops items.
    let slack = if detail == ResponseDetail::Full { EXTRA_CANDIDATES << round.min(3) } else { 0 };
    ((lacking + slack) as u32).min(limits::MAX_RESPONSE_ITEMS)
}

fn to_candidate(ScoredItem { item_id, score }: ScoredItem, source: ItemSource) -> RecommendedItem {
    RecommendedItem { item_id, score, source, item: None, reasons: Vec::new(), probability: None }
}

pub(super) fn item_ids(items: &[RecommendedItem]) -> impl Iterator<Item = &ItemId> {
    items.iter().map(|item| &item.item_id)
}

/// Ends a page for which no candidate is left, and says why it is short.
fn close_short_page(draft: &mut QueryContext<'_>, page: &mut PageBuilder) {
    let (cap, count) = (page.close(), page.items().len());
    let goes_on = count > 0 && cap.as_ref().is_some_and(|cap| cap.within.is_none());
    draft.is_exhausted = page.remaining_positions() > 0 && draft.coverage.is_complete() && !goes_on;
    let reason = match cap {
        _ if page.remaining_positions() == 0 => return,
        _ if !draft.coverage.is_complete() => "a shard did not answer".to_owned(),
        Some(cap) => format!("no others are eligible under the cap by {}", cap.by),
        // A last page is expected to be short.
        None if draft.request.cursor.is_some() => return,
        None => "no others are eligible".to_owned(),
    };
    draft.warn(format!("only {count} of {} items: {reason}", draft.page_size));
}

impl Gateway {
    pub(super) async fn fill_page(&self, draft: &mut QueryContext<'_>) -> Result<PageBuilder> {
        if draft.channels.is_empty() && !draft.coverage.is_complete() {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "the history could not be read and back-fill is off; try again",
            ));
        }
        if draft.blocks.is_none() {
            return Ok(PageBuilder::new(
                draft.page_size as usize,
                draft.cursor.clone(),
                &draft.rules.caps,
                BTreeMap::new(),
            ));
        }
        let patience = partial_deadline(draft.deadline, 70);
        let pins = self.fetch_pinned_items(draft).await?;
        let mut skipped: Vec<ItemId> = pins.values().map(|pin| pin.item_id.clone()).collect();
        let (pinned, mut page) =
            (pins.len(), PageBuilder::new(draft.page_size as usize, draft.cursor.clone(), &draft.rules.caps, pins));
        for round in (0..MAX_FETCH_ROUNDS).take_while(|round| *round == 0 || !patience.has_passed()) {
            let (depth, open) =
                (candidates_to_fetch(page.remaining_positions(), round, draft.detail), page.uncapped_filter());
            let depth = draft.rerank_goal().map_or(depth, |goal| goal.pool_size(page.remaining_positions()));
            let is_whole = round == 0 && open.is_empty();
            let without: Vec<ItemId> = skipped.iter().chain(item_ids(page.items())).cloned().collect();
            let mut batch = self.retrieve_candidates(draft, open, &without, depth).await?;
            let is_last = batch.len() < depth as usize;
            let retrieved = batch.len();
            let placed_before = page.items().len();
            let (progress, dropped, room) = match draft.rerank_goal() {
                // Boxed, so that the future of a plain query stays small.
                Some(goal) => Box::pin(self.rerank(draft, goal, &mut page, batch)).await?,
                None => {
                    let (dropped, room) = self.hydrate(draft, &mut batch, 90).await?;
                    (page.fill_from_ranked(batch), dropped, room)
                }
            };
            let is_spent = is_last && is_whole && retrieved + pinned <= draft.page_size as usize + dropped.len();
            skipped.extend(dropped);
            hydrate::retain_reservation_for(room, &page.items()[placed_before..]);
            match progress {
                FillProgress::Full => draft.is_exhausted = is_spent && draft.coverage.is_complete(),
                FillProgress::NeedsCandidates if is_last => close_short_page(draft, &mut page),
                FillProgress::NeedsCandidates | FillProgress::CapExpired => continue,
            }
            return Ok(page);
        }
        draft.warn("the page is short because too many candidates were passed over; the cursor continues it");
        Ok(page)
    }

    /// The best `depth` items that the draft and `filter` allow, channel by channel.
    pub(super) async fn scan_channels(
        &self,
        draft: &mut QueryContext<'_>,
        filter: ItemFilter,
        without: &[ItemId],
        depth: u32,
    ) -> Result<Vec<RecommendedItem>> {
        let (selection, mut found) = (&draft.rules.scan_filter.with_additional_filter(filter), Vec::new());
        for channel in &draft.channels {
            let n @ 1.. = depth - found.len() as u32 else { break };
            let excluded = &draft.excluded.with_items(without.iter().chain(item_ids(&found)));
            let scan =
                ScanRequest { retrieval_source: &channel.retrieval_source, limit: n, excluded, scan_filter: selection };
            let percent = if channel.item_source == ItemSource::Model { 70 } else { 80 };
            let hits = self
                .scan_item_shards(&draft.view, scan, &mut draft.coverage, partial_deadline(draft.deadline, percent))
                .await;
            draft.backfilled_items.extend(hits.iter().filter(|_| channel.is_backfill).map(|hit| hit.item_id.clone()));
            found.extend(hits.into_iter().map(|hit| to_candidate(hit, channel.item_source)));
        }
        self.record_stage_time(draft, "retrieval");
        if draft.coverage.has_no_responses() {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "no item shard answered in time; try again or ask another node",
            ));
        }
        Ok(found)
    }

    /// The pinned items by position. They go through a scan like any other, so every exclusion holds for them.
    async fn fetch_pinned_items(&self, draft: &mut QueryContext<'_>) -> Result<BTreeMap<usize, RecommendedItem>> {
        let (pins, mut placed) = (draft.rules.pins.clone(), BTreeMap::new());
        if pins.is_empty() {
            return Ok(placed);
        }
        let filter =
            draft.rules.scan_filter.filter.clone() & ItemFilter::from_item_ids(pins.iter().map(|pin| &pin.item_id));
        let (wanted, selection) =
            (&all_items_source(&draft.request.subject), &ScanFilter { filter, boosts: Vec::new() });
        let scan = ScanRequest {
            retrieval_source: wanted,
            limit: pins.len() as u32,
            excluded: &draft.excluded,
            scan_filter: selection,
        };
        let hits =
            self.scan_item_shards(&draft.view, scan, &mut draft.coverage, partial_deadline(draft.deadline, 40)).await;
        self.record_stage_time(draft, "retrieval");
        let probability = (draft.rules.rerank_options.exploration > 0.0).then_some(1.0);
        let pinned = |hit| RecommendedItem { score: 0.0, probability, ..to_candidate(hit, ItemSource::Pinned) };
        let mut items = hits.into_iter().map(pinned).collect();
        let (_, room) = self.hydrate(draft, &mut items, 40).await?;
        hydrate::retain_reservation_for(room, &items);
        for pin in pins {
            match items.iter().position(|item| item.item_id == pin.item_id) {
                Some(at) => drop(placed.insert(pin.position as usize, items.swap_remove(at))),
                None if pin.position as usize > draft.cursor.delivered().len() => {
                    draft.warn(format!("the pinned item {} was left out; `docent explain` tells why", pin.item_id));
                }
                None => {}
            }
        }
        Ok(placed)
    }

    /// Adds metadata, and takes out and returns the items that it rules out: it may be newer than what the scan saw.
    pub(super) async fn hydrate(
        &self,
        draft: &mut QueryContext<'_>,
        items: &mut Vec<RecommendedItem>,
        deadline_percent: u32,
    ) -> Result<(Vec<ItemId>, Option<MemoryReservation>)> {
        let mut dropped = Vec::new();
        if draft.detail == ResponseDetail::IdsOnly {
            return Ok((dropped, None));
        }
        let deadline = partial_deadline(draft.deadline, deadline_percent);
        let (mut found, room) =
            hydrate::fetch_items(self, &draft.view, &item_ids(items).cloned().collect(), deadline).await?;
        self.record_stage_time(draft, "metadata");
        let filters = draft.rules.conjuncts.iter().map(|conjunct| &conjunct.filter).chain([&draft.exclude_own_filter]);
        let (checked, now_ms) = (filters.filter(|filter| !filter.reads_popularity()), self.inner.clock.now_ms());
        // The scan has applied the filters already, and repeating them only catches an item that changed since. That can
        // take long for many items with long lists of tags, so it stops at the deadline.
        let query_deadline = draft.deadline;
        let passes =
            |item: &Item| checked.clone().all(|filter| query_deadline.has_passed() || filter.allows(item, 0.0));
        let clauses = checked.clone().flat_map(ItemFilter::fields).count();
        block_in_place_if(clauses * found.len() > MAX_INLINE_CLAUSE_CHECKS, || {
            for state in found.values_mut() {
                state.take_if(|state| !hydrate::is_visible(state, now_ms) || !passes(&state.item));
            }
        });
        for item in std::mem::replace(items, Vec::with_capacity(items.len())) {
            match found.remove(&item.item_id) {
                Some(Some(state)) => items.push(RecommendedItem { item: Some(state.item), ..item }),
                Some(None) => dropped.push(item.item_id),
                // An item without a title can be shown; one whose brand is unknown could break a cap.
                None if draft.rules.caps.is_empty() => items.push(item),
                None => {
                    draft.coverage.record_missing(draft.view.item_shard(&self.tenant(), &item.item_id)?);
                    dropped.push(item.item_id);
                }
            }
        }

        Ok((dropped, room))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slack_never_asks_a_shard_for_more_than_it_returns() {
        assert_eq!(
            [1, 995, 1_000].map(|lacking| candidates_to_fetch(lacking, 0, ResponseDetail::Full)),
            [9, 1_000, 1_000]
        );
    }
}
