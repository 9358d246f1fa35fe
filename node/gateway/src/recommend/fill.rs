//! Fills a page: pins first, then rounds of candidates. Without caps one round is nearly always enough.

use super::draft::Draft;
use super::scan::Scan;
use super::subject::everything;
use super::{Detail, hydrate, share};
use crate::gateway::Gateway;
use crate::memory::Held;
use docent_runtime::threads::aside;
use docent_steering::filter::{Filter, Selection};
use docent_steering::page::{Page, Progress};
use docent_types::item::Item;
use docent_types::query::{RecommendedItem, ScoredItem, Source};
use docent_types::{Error, ItemId, Kind, Result, limits};
use std::collections::BTreeMap;

/// Candidates beyond those needed: an item that turns out to be taken down or capped then costs no further round.
const SLACK: usize = 8;
/// Rounds of a page. Each fills a position or rules out a value, and most do both many times.
const ROUNDS_MAX: u32 = 128;
/// Checking more clauses than this, over all items of a round, takes long enough for other queries to notice.
const INLINE_CLAUSE_CHECKS_MAX: usize = 1_000;

/// Candidates to ask for. Shards return [`limits::ANSWER_ITEMS_MAX`] each at most.
fn depth(lacking: usize, round: u32, detail: Detail) -> u32 {
    // Only reading the metadata drops items.
    let slack = if detail == Detail::Full { SLACK << round.min(3) } else { 0 };
    ((lacking + slack) as u32).min(limits::ANSWER_ITEMS_MAX)
}

fn candidate(ScoredItem { item_id, score }: ScoredItem, source: Source) -> RecommendedItem {
    RecommendedItem { item_id, score, source, item: None, reasons: Vec::new(), probability: None }
}

pub(super) fn ids(items: &[RecommendedItem]) -> impl Iterator<Item = &ItemId> {
    items.iter().map(|item| &item.item_id)
}

/// Ends a page for which no candidate is left, and says why it is short.
fn close(draft: &mut Draft<'_>, page: &mut Page) {
    let (cap, count) = (page.close(), page.items().len());
    let goes_on = count > 0 && cap.as_ref().is_some_and(|cap| cap.within.is_none());
    draft.is_exhausted = page.lacking() > 0 && draft.tally.is_whole() && !goes_on;
    let reason = match cap {
        _ if page.lacking() == 0 => return,
        _ if !draft.tally.is_whole() => "a shard did not answer".to_owned(),
        Some(cap) => format!("no others are eligible under the cap by {}", cap.by),
        // A last page is expected to be short.
        None if draft.request.cursor.is_some() => return,
        None => "no others are eligible".to_owned(),
    };
    draft.warn(format!("only {count} of {} items: {reason}", draft.n));
}

impl Gateway {
    pub(super) async fn fill(&self, draft: &mut Draft<'_>) -> Result<Page> {
        if draft.channels.is_empty() && !draft.tally.is_whole() {
            return Err(Error::new(Kind::Unavailable, "the history could not be read and back-fill is off; try again"));
        }
        if draft.blocks.is_none() {
            return Ok(Page::new(draft.n as usize, draft.cursor.clone(), &draft.rules.caps, BTreeMap::new()));
        }
        let patience = share(draft.deadline, 70);
        let pins = self.pins(draft).await?;
        let mut skipped: Vec<ItemId> = pins.values().map(|pin| pin.item_id.clone()).collect();
        let (pinned, mut page) =
            (pins.len(), Page::new(draft.n as usize, draft.cursor.clone(), &draft.rules.caps, pins));
        for round in (0..ROUNDS_MAX).take_while(|round| *round == 0 || !patience.is_over()) {
            let (depth, open) = (depth(page.lacking(), round, draft.detail), page.open());
            let depth = draft.goal().map_or(depth, |goal| goal.pool(page.lacking()));
            let is_whole = round == 0 && open.is_empty();
            let without: Vec<ItemId> = skipped.iter().chain(ids(page.items())).cloned().collect();
            let mut batch = self.retrieve(draft, open, &without, depth).await?;
            let is_last = batch.len() < depth as usize;
            let retrieved = batch.len();
            let placed_before = page.items().len();
            let (progress, dropped, room) = match draft.goal() {
                // Boxed, so that the future of a plain query stays small.
                Some(goal) => Box::pin(self.vary(draft, goal, &mut page, batch)).await?,
                None => {
                    let (dropped, room) = self.hydrate(draft, &mut batch, 90).await?;
                    (page.offer(batch), dropped, room)
                }
            };
            let is_spent = is_last && is_whole && retrieved + pinned <= draft.n as usize + dropped.len();
            skipped.extend(dropped);
            hydrate::keep_room_for(room, &page.items()[placed_before..]);
            match progress {
                Progress::Full => draft.is_exhausted = is_spent && draft.tally.is_whole(),
                Progress::Hungry if is_last => close(draft, &mut page),
                Progress::Hungry | Progress::Reopened => continue,
            }
            return Ok(page);
        }
        draft.warn("the page is short because too many candidates were passed over; the cursor continues it");
        Ok(page)
    }

    /// The best `depth` items that the draft and `filter` allow, channel by channel.
    pub(super) async fn scan_channels(
        &self,
        draft: &mut Draft<'_>,
        filter: Filter,
        without: &[ItemId],
        depth: u32,
    ) -> Result<Vec<RecommendedItem>> {
        let (selection, mut found) = (&draft.rules.selection.narrowed(filter), Vec::new());
        for channel in &draft.channels {
            let n @ 1.. = depth - found.len() as u32 else { break };
            let excluded = &draft.excluded.and(without.iter().chain(ids(&found)));
            let scan = Scan { wanted: &channel.wanted, n, excluded, selection };
            let percent = if channel.source == Source::Model { 70 } else { 80 };
            let hits = self.scan(&draft.view, scan, &mut draft.tally, share(draft.deadline, percent)).await;
            draft.backfill.extend(hits.iter().filter(|_| channel.is_backfill).map(|hit| hit.item_id.clone()));
            found.extend(hits.into_iter().map(|hit| candidate(hit, channel.source)));
        }
        self.lap(draft, "retrieval");
        if draft.tally.is_blind() {
            return Err(Error::new(Kind::Unavailable, "no item shard answered in time; try again or ask another node"));
        }
        Ok(found)
    }

    /// The pinned items by position. They go through a scan like any other, so every exclusion holds for them.
    async fn pins(&self, draft: &mut Draft<'_>) -> Result<BTreeMap<usize, RecommendedItem>> {
        let (pins, mut placed) = (draft.rules.pins.clone(), BTreeMap::new());
        if pins.is_empty() {
            return Ok(placed);
        }
        let filter = draft.rules.selection.filter.clone() & Filter::among(pins.iter().map(|pin| &pin.item_id));
        let (wanted, selection) = (&everything(&draft.request.subject), &Selection { filter, boosts: Vec::new() });
        let scan = Scan { wanted, n: pins.len() as u32, excluded: &draft.excluded, selection };
        let hits = self.scan(&draft.view, scan, &mut draft.tally, share(draft.deadline, 40)).await;
        self.lap(draft, "retrieval");
        let probability = (draft.rules.dials.exploration > 0.0).then_some(1.0);
        let pinned = |hit| RecommendedItem { score: 0.0, probability, ..candidate(hit, Source::Pinned) };
        let mut items = hits.into_iter().map(pinned).collect();
        let (_, room) = self.hydrate(draft, &mut items, 40).await?;
        hydrate::keep_room_for(room, &items);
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
        draft: &mut Draft<'_>,
        items: &mut Vec<RecommendedItem>,
        deadline_percent: u32,
    ) -> Result<(Vec<ItemId>, Option<Held>)> {
        let mut dropped = Vec::new();
        if draft.detail == Detail::Ids {
            return Ok((dropped, None));
        }
        let deadline = share(draft.deadline, deadline_percent);
        let (mut found, room) = hydrate::items(self, &draft.view, &ids(items).cloned().collect(), deadline).await?;
        self.lap(draft, "metadata");
        let filters = draft.rules.conjuncts.iter().map(|conjunct| &conjunct.filter).chain([&draft.not_own]);
        let (checked, now_ms) = (filters.filter(|filter| !filter.reads_popularity()), self.shared.clock.now_ms());
        // The scan has applied the filters already, and repeating them only catches an item that changed since. That can
        // take long for many items with long lists of tags, so it stops at the deadline.
        let query_deadline = draft.deadline;
        let passes = |item: &Item| checked.clone().all(|filter| query_deadline.is_over() || filter.allows(item, 0.0));
        let clauses = checked.clone().flat_map(Filter::fields).count();
        aside(clauses * found.len() > INLINE_CLAUSE_CHECKS_MAX, || {
            for state in found.values_mut() {
                state.take_if(|state| !hydrate::is_shown(state, now_ms) || !passes(&state.item));
            }
        });
        for item in std::mem::replace(items, Vec::with_capacity(items.len())) {
            match found.remove(&item.item_id) {
                Some(Some(state)) => items.push(RecommendedItem { item: Some(state.item), ..item }),
                Some(None) => dropped.push(item.item_id),
                // An item without a title can be shown; one whose brand is unknown could break a cap.
                None if draft.rules.caps.is_empty() => items.push(item),
                None => {
                    draft.tally.missed(draft.view.item_shard(&self.tenant(), &item.item_id)?);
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
        assert_eq!([1, 995, 1_000].map(|lacking| depth(lacking, 0, Detail::Full)), [9, 1_000, 1_000]);
    }
}
