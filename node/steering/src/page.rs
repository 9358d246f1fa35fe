//! Positions: each goes to its pinned item, or else to the best candidate that no cap holds back.
//!
//! Candidates come in batches. If one brand fills a batch, [`PageBuilder::open`] rules that brand out of the next, so the result
//! is the one that a walk down the whole ranking would give.

use crate::cursor::{FingerprintBytes, PageCursor};
use crate::field::FieldOperand;
use crate::filter::{ItemFilter, Predicate};
use crate::rerank::Reranker;
use docent_placement::hash::fingerprint;
use docent_types::item::Item;
use docent_types::query::RecommendedItem;
use docent_types::rules::Cap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::BitAnd;

/// A page being filled. Positions count from 1 at the top of the first page.
#[derive(Clone, Debug)]
pub struct PageBuilder {
    previous_cursor: PageCursor,
    page_size: usize,
    pins: BTreeMap<usize, RecommendedItem>,
    cap_counters: Vec<CapCounter>,
    items: Vec<RecommendedItem>,
}

/// A cap and its use so far.
#[derive(Clone, Debug)]
struct CapCounter {
    operand: FieldOperand,
    cap: Cap,
    /// The last position that it covers.
    last_position: usize,
    counts: BTreeMap<FingerprintBytes, u16>,
    /// Values known to be at their limit.
    exhausted_values: BTreeSet<String>,
}

impl CapCounter {
    fn counter_key(&self, value: &str) -> FingerprintBytes {
        fingerprint(&format!("{}\0{:?}\0{value}", self.cap.by, self.cap.within)).to_le_bytes()
    }

    fn exhausted_value(&self, item: &Item) -> Option<String> {
        let count = |value: &String| self.counts.get(&self.counter_key(value)).copied().unwrap_or(0);
        self.operand.values(item).into_iter().find(|value| u32::from(count(value)) >= self.cap.max)
    }

    fn count_item(&mut self, item: &Item) {
        for value in self.operand.values(item) {
            let count = self.counts.entry(self.counter_key(&value)).or_default();
            *count = count.saturating_add(1);
            self.exhausted_values.extend((u32::from(*count) >= self.cap.max).then_some(value));
        }
    }
}

/// The state of a page after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillProgress {
    Full,
    /// No candidate of the batch can take the next position.
    NeedsCandidates,
    /// A cap has ended: items that were ruled out of the batch compete again.
    CapExpired,
}

impl PageBuilder {
    /// A page of `n` items after `earlier`. Pinned items count towards caps, and no cap holds them back.
    pub fn new(
        n: usize,
        earlier: PageCursor,
        caps: &[(FieldOperand, Cap)],
        pins: BTreeMap<usize, RecommendedItem>,
    ) -> PageBuilder {
        let offset = earlier.delivered.len();
        let quota = |(operand, cap): &(FieldOperand, Cap)| {
            let last = cap.within.map_or(offset + n, |within| within as usize);
            let (operand, cap, counts) = (operand.clone(), cap.clone(), earlier.cap_counts.clone());
            let mut quota = CapCounter { operand, cap, last_position: last, counts, exhausted_values: BTreeSet::new() };
            // A cap that spans pages counted its pins on the first.
            if offset == 0 || quota.cap.within.is_none() {
                pins.range(..=last).filter_map(|(_, pin)| pin.item.as_ref()).for_each(|item| quota.count_item(item));
            }
            quota
        };
        let quotas = caps.iter().map(quota).collect();
        PageBuilder { previous_cursor: earlier, page_size: n, pins, cap_counters: quotas, items: Vec::with_capacity(n) }
    }

    /// The items so far.
    pub fn items(&self) -> &[RecommendedItem] {
        &self.items
    }

    /// The items so far, for adding metadata.
    pub fn items_mut(&mut self) -> &mut [RecommendedItem] {
        &mut self.items
    }

    /// Positions still to fill.
    pub fn remaining_positions(&self) -> usize {
        self.page_size - self.items.len()
    }

    fn next_position(&self) -> usize {
        self.previous_cursor.delivered.len() + self.items.len() + 1
    }

    fn binding_caps(&self) -> impl Iterator<Item = &CapCounter> {
        self.cap_counters
            .iter()
            .filter(|quota| quota.last_position >= self.next_position() && !quota.exhausted_values.is_empty())
    }

    /// The filter for the next batch: it leaves out items known to be capped.
    pub fn uncapped_filter(&self) -> ItemFilter {
        let others = |quota: &CapCounter| {
            !ItemFilter::new(quota.operand.clone(), Predicate::TextIn(quota.exhausted_values.clone()))
        };
        self.binding_caps().map(others).fold(ItemFilter::default(), BitAnd::bitand)
    }

    /// Fills positions from the best items that [`PageBuilder::open`] allowed, best first, none of them on the page or pinned.
    pub fn fill_from_ranked(&mut self, batch: Vec<RecommendedItem>) -> FillProgress {
        let good_until = self.binding_caps().map(|quota| quota.last_position).min().unwrap_or(usize::MAX);
        let (mut batch, mut passed) = (VecDeque::from(batch), 0);
        while self.remaining_positions() > 0 {
            let position = self.next_position();
            if self.cap_counters.iter().any(|quota| quota.last_position + 1 == position) {
                passed = 0;
            }
            if let Some(pin) = self.pins.first_entry().filter(|pin| *pin.key() <= position) {
                self.items.push(pin.remove());
                continue;
            }
            if position > good_until {
                return FillProgress::CapExpired;
            }
            passed +=
                batch.range(passed..).take_while(|candidate| !self.try_count_towards_caps(candidate, position)).count();
            let Some(admitted) = batch.remove(passed) else { return FillProgress::NeedsCandidates };
            self.items.push(admitted);
        }
        FillProgress::Full
    }

    /// Like [`PageBuilder::offer`], but `chooser` picks among the candidates that no cap holds back. It must have been made for
    /// this `pool`. Candidates need metadata only if there are caps.
    pub fn fill_with_reranker(&mut self, mut chooser: Reranker<'_>, pool: &[RecommendedItem]) -> FillProgress {
        let good_until = self.binding_caps().map(|quota| quota.last_position).min().unwrap_or(usize::MAX);
        let keys: Vec<_> = pool.iter().map(|candidate| self.cap_keys(candidate)).collect();
        let mut left: Vec<usize> = (0..pool.len()).collect();
        while self.remaining_positions() > 0 {
            let position = self.next_position();
            if let Some(pin) = self.pins.first_entry().filter(|pin| *pin.key() <= position) {
                self.items.push(pin.remove());
                continue;
            }
            if position > good_until {
                return FillProgress::CapExpired;
            }
            let has_room = |(quota, key): &(usize, FingerprintBytes)| {
                let CapCounter { last_position: last, counts, cap, .. } = &self.cap_counters[*quota];
                *last < position || counts.get(key).is_none_or(|count| u32::from(*count) < cap.max)
            };
            let open: Vec<usize> = left.iter().copied().filter(|at| keys[*at].iter().all(has_room)).collect();
            let Some((chosen, probability)) = chooser.choose_next(&self.items, &open) else {
                // All are refused, which records the values that earlier pages used up.
                return self.fill_from_ranked(left.into_iter().map(|at| pool[at].clone()).collect());
            };
            left.retain(|at| *at != chosen);
            if self.try_count_towards_caps(&pool[chosen], position) {
                self.items.push(RecommendedItem { probability, ..pool[chosen].clone() });
            }
        }
        FillProgress::Full
    }

    /// The counters that a candidate would raise, each with the index of its quota.
    fn cap_keys(&self, candidate: &RecommendedItem) -> Vec<(usize, FingerprintBytes)> {
        let of_quotas = self.cap_counters.iter().enumerate().flat_map(|(at, quota)| {
            let values = candidate.item.iter().flat_map(|item| quota.operand.values(item));
            values.map(move |value| (at, quota.counter_key(&value)))
        });
        of_quotas.collect()
    }

    /// Counts the candidate towards the caps, unless one holds it back.
    fn try_count_towards_caps(&mut self, candidate: &RecommendedItem, position: usize) -> bool {
        let Some(item) = &candidate.item else { return self.cap_counters.is_empty() };
        let covers = |quota: &&mut CapCounter| quota.last_position >= position;
        for quota in self.cap_counters.iter_mut().filter(covers) {
            if let Some(value) = quota.exhausted_value(item) {
                quota.exhausted_values.insert(value);
                return false;
            }
        }
        self.cap_counters.iter_mut().filter(covers).for_each(|quota| quota.count_item(item));
        true
    }

    /// The cap that has no room left for an item, and the value that used it up.
    pub fn exhausted_cap(&self, item: &Item) -> Option<(&Cap, String)> {
        self.cap_counters.iter().find_map(|quota| Some((&quota.cap, quota.exhausted_value(item)?)))
    }

    /// Ends a page that has run out of candidates, and gives the cap that holds the rest back, if any. One without `within`
    /// starts afresh on the next page; otherwise the list ends here. Pinned items move up rather than be lost.
    pub fn close(&mut self) -> Option<Cap> {
        let cap = self.binding_caps().map(|quota| quota.cap.clone()).min_by_key(|cap| cap.within);
        let (goes_on, end) =
            (cap.as_ref().is_some_and(|cap| cap.within.is_none()), self.next_position() + self.remaining_positions());
        let due = std::mem::take(&mut self.pins).into_iter().filter(|(position, _)| !goes_on || *position < end);
        self.items.extend(due.map(|(_, pin)| pin).take(self.remaining_positions()));
        cap
    }

    /// The items, and the cursor of the next page.
    pub fn finish(self) -> (Vec<RecommendedItem>, PageCursor) {
        let next = self.next_position();
        let mut cursor = PageCursor { cap_counts: BTreeMap::new(), ..self.previous_cursor };
        cursor.delivered.extend(self.items.iter().map(|item| fingerprint(item.item_id.as_str()).to_le_bytes()));
        let spanning =
            self.cap_counters.into_iter().filter(|quota| quota.cap.within.is_some() && quota.last_position >= next);
        for (key, count) in spanning.flat_map(|quota| quota.counts) {
            cursor.cap_counts.entry(key).and_modify(|known| *known = count.max(*known)).or_insert(count);
        }
        (self.items, cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rerank::{RerankGoal, RerankOptions};
    use crate::similarity::ItemSimilarity;
    use docent_types::ItemId;
    use docent_types::query::ItemSource;
    use proptest::prelude::*;

    const FIELDS: [&str; 2] = ["brand", "colour"];

    fn candidate((rank, values): (usize, &[u8; 2])) -> RecommendedItem {
        let item_id = ItemId::new(rank.to_string()).unwrap();
        let attributes = FIELDS.iter().zip(values).map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let item = Some(Item { attributes, ..Item::stub(item_id.clone()) });
        RecommendedItem { item_id, score: 0.0, source: ItemSource::Model, item, reasons: Vec::new(), probability: None }
    }

    /// The definition: item 0 is pinned, and every other position looks at the whole ranking.
    fn walk(ranking: &[[u8; 2]], caps: [(usize, usize); 2], pin: usize) -> Vec<usize> {
        let mut list: Vec<usize> = Vec::new();
        loop {
            let fits = |rank: usize, by: usize| {
                let counted = list.iter().filter(|other| **other != 0).chain((pin <= caps[by].1).then_some(&0));
                list.len() >= caps[by].1
                    || counted.filter(|other| ranking[**other][by] == ranking[rank][by]).count() < caps[by].0
            };
            let best = (1..ranking.len()).find(|rank| !list.contains(rank) && fits(*rank, 0) && fits(*rank, 1));
            let Some(next) = (list.len() + 1 == pin).then_some(0).or(best) else { return list };
            list.push(next);
        }
    }

    proptest! {
        #[test]
        fn pages_of_any_size_from_batches_of_any_size_equal_a_walk_down_the_ranking(
            ranking in prop::collection::vec([0u8..4, 0..6], 1..40),
            limits in [(1usize..4, 1usize..12), (1..4, 1..12)],
            (pin, n, depth) in (1usize..9, 1usize..12, 1usize..9),
            has_chooser in any::<bool>(),
        ) {
            let caps = [0, 1].map(|by| {
                let cap = Cap { by: FIELDS[by].into(), max: limits[by].0 as u32, within: Some(limits[by].1 as u32) };
                (FieldOperand::from_name(FIELDS[by], &BTreeMap::new()), cap)
            });
            let all: Vec<RecommendedItem> = ranking.iter().enumerate().map(candidate).collect();
            let (mut list, mut cursor, mut progress) = (Vec::new(), PageCursor::default(), FillProgress::Full);
            while progress == FillProgress::Full {
                let pins = (pin > list.len()).then(|| (pin, all[0].clone())).into_iter().collect();
                let mut page = PageBuilder::new(n, cursor, &caps, pins);
                loop {
                    let left = all[1..].iter().filter(|one| !list.contains(*one) && !page.items().contains(one));
                    let open = left.filter(|one| page.uncapped_filter().allows(one.item.as_ref().unwrap(), 0.0));
                    let batch: Vec<_> = open.take(depth).cloned().collect();
                    let is_last = batch.len() < depth;
                    let space = ItemSimilarity::default();
                    let neutral = Reranker::new(RerankGoal::Diversify(RerankOptions::default()), &batch, batch.len(), &space, &[], 0);
                    progress = if has_chooser { page.fill_with_reranker(neutral, &batch) } else { page.fill_from_ranked(batch) };
                    if progress == FillProgress::Full || (progress == FillProgress::NeedsCandidates && is_last) {
                        break;
                    }
                }
                let (items, next) = page.finish();
                list.extend(items);
                cursor = PageCursor::parse(&next.to_token().unwrap()).unwrap();
            }
            let ranks: Vec<usize> = list.iter().map(|one| one.item_id.as_str().parse().unwrap()).collect();
            prop_assert_eq!(ranks, walk(&ranking, limits, pin));
        }
    }
}
