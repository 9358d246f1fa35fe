//! Fills a page under pins and caps. Each position goes to its pinned item, or else to the best candidate that no cap
//! excludes.
//!
//! Candidates arrive in batches. If one brand fills a batch, [`PageBuilder::uncapped_filter`] excludes that brand from
//! the next batch, so the result is the same as that of a walk down the whole ranking.
//!
//! Reserved positions are filled first, each reserve's in a [section](PageBuilder::section) of its own. Their items
//! then wait for their positions as pinned items do, so no other item can use up a cap that they need.

use crate::cursor::{FingerprintBytes, PageCursor};
use crate::field::FieldOperand;
use crate::filter::{ItemFilter, Predicate};
use docent_placement::hash::fingerprint;
use docent_types::item::Item;
use docent_types::query::RecommendedItem;
use docent_types::rules::Cap;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::BitAnd;

/// A page that is being filled. Positions count from 1 at the top of the first page.
#[derive(Clone, Debug)]
pub struct PageBuilder {
    previous_cursor: PageCursor,
    page_size: usize,
    /// The ascending positions of a section, or `None` for a whole page.
    section_positions: Option<Vec<usize>>,
    /// The pinned and reserved items that have not been placed yet, by position.
    pins: BTreeMap<usize, RecommendedItem>,
    cap_counters: Vec<CapCounter>,
    items: Vec<RecommendedItem>,
}

/// A cap, and the number of items so far for each value of its field.
#[derive(Clone, Debug)]
struct CapCounter {
    operand: FieldOperand,
    cap: Cap,
    /// The last position that the cap covers.
    last_position: usize,
    counts: BTreeMap<FingerprintBytes, u16>,
    /// The values that are known to have reached the cap.
    exhausted_values: BTreeSet<String>,
}

impl CapCounter {
    /// Returns the key under which a value is counted. It identifies the cap too, because a cursor holds the counts of
    /// all caps in one map.
    fn counter_key(&self, value: &str) -> FingerprintBytes {
        fingerprint(&format!("{}\0{:?}\0{value}", self.cap.by, self.cap.within)).to_le_bytes()
    }

    fn covers(&self, position: usize) -> bool {
        position <= self.last_position
    }

    fn has_reached_cap(&self, key: &FingerprintBytes) -> bool {
        self.counts.get(key).is_some_and(|count| u32::from(*count) >= self.cap.max)
    }

    /// Returns the first of the item's values that has reached the cap.
    fn exhausted_value(&self, item: &Item) -> Option<String> {
        self.operand.values(item).into_iter().find(|value| self.has_reached_cap(&self.counter_key(value)))
    }

    fn count_item(&mut self, item: &Item) {
        for value in self.operand.values(item) {
            let count = self.counts.entry(self.counter_key(&value)).or_default();
            *count = count.saturating_add(1);
            if u32::from(*count) >= self.cap.max {
                self.exhausted_values.insert(value);
            }
        }
    }
}

/// A count that a candidate would increment.
struct CapKey {
    counter_index: usize,
    key: FingerprintBytes,
}

/// The state of a page after a batch of candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FillProgress {
    Full,
    /// No candidate of the batch can take the next position.
    NeedsCandidates,
    /// The page has passed the last position of a cap. The items that the cap excluded from the batch are eligible
    /// again, so a new batch is needed.
    CapExpired,
}

/// The candidate chosen for one position.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Choice {
    /// The candidate's index in the pool.
    pub candidate: usize,
    /// The probability of this choice given the items above it, or `None` if it was not random.
    pub probability: Option<f32>,
}

impl PageBuilder {
    /// Starts a page of `page_size` items after those of `previous_cursor`. `pins` holds the pinned items by position.
    /// They count towards caps, but no cap holds them back.
    pub fn new(
        page_size: usize,
        previous_cursor: PageCursor,
        caps: &[(FieldOperand, Cap)],
        pins: BTreeMap<usize, RecommendedItem>,
    ) -> PageBuilder {
        let offset = previous_cursor.delivered.len();
        let mut cap_counters = Vec::with_capacity(caps.len());
        for (operand, cap) in caps {
            let last_position = cap.within.map_or(offset + page_size, |within| within as usize);
            let mut counter = CapCounter {
                operand: operand.clone(),
                cap: cap.clone(),
                last_position,
                counts: previous_cursor.cap_counts.clone(),
                exhausted_values: BTreeSet::new(),
            };
            // A cap that spans pages counts its pins on the first page only. The cursor carries those counts on.
            if offset == 0 || cap.within.is_none() {
                for item in pins.range(..=last_position).filter_map(|(_, pin)| pin.item.as_ref()) {
                    counter.count_item(item);
                }
            }
            cap_counters.push(counter);
        }
        let items = Vec::with_capacity(page_size);
        PageBuilder { previous_cursor, page_size, section_positions: None, pins, cap_counters, items }
    }

    /// Returns the pinned and reserved items that are due on this page and have not been placed yet.
    pub fn pending_items(&self) -> impl Iterator<Item = &RecommendedItem> {
        let end = self.next_position() + self.remaining_positions();
        self.pins.range(..end).map(|(_, item)| item)
    }

    /// Returns the open positions that no pinned or reserved item will take, in ascending order.
    pub fn free_positions(&self) -> Vec<usize> {
        let first = self.next_position();
        // A pin whose position has passed takes the first position that it can.
        let overdue_count = self.pins.range(..first).count();
        let open = first..first + self.remaining_positions();
        open.filter(|position| !self.pins.contains_key(position)).skip(overdue_count).collect()
    }

    /// Returns a builder for some of the [free positions](PageBuilder::free_positions), which must be ascending. Fill
    /// it like a page, and pass it to [`PageBuilder::add_section`] before this page changes.
    pub fn section(&self, positions: Vec<usize>) -> PageBuilder {
        PageBuilder {
            previous_cursor: PageCursor::default(),
            page_size: positions.len(),
            section_positions: Some(positions),
            pins: BTreeMap::new(),
            cap_counters: self.cap_counters.clone(),
            items: Vec::new(),
        }
    }

    /// Keeps the items of a section for their positions. The positions that it did not fill stay free.
    pub fn add_section(&mut self, section: PageBuilder) {
        self.pins.extend(section.section_positions.into_iter().flatten().zip(section.items));
        self.cap_counters = section.cap_counters;
    }

    /// Returns the items placed so far.
    pub fn items(&self) -> &[RecommendedItem] {
        &self.items
    }

    /// Returns the items placed so far, so that the caller can add their metadata.
    pub fn items_mut(&mut self) -> &mut [RecommendedItem] {
        &mut self.items
    }

    /// Returns the number of positions that are still open.
    pub fn remaining_positions(&self) -> usize {
        self.page_size - self.items.len()
    }

    fn next_position(&self) -> usize {
        match &self.section_positions {
            Some(positions) => positions.get(self.items.len()).or(positions.last()).copied().unwrap_or(1),
            None => self.previous_cursor.delivered.len() + self.items.len() + 1,
        }
    }

    /// Returns the caps that are known to exclude some value from the next position.
    fn binding_caps(&self) -> impl Iterator<Item = &CapCounter> {
        self.cap_counters
            .iter()
            .filter(|counter| counter.covers(self.next_position()) && !counter.exhausted_values.is_empty())
    }

    /// Returns the filter for retrieving the next batch. It rejects the items that a cap is known to hold back.
    pub fn uncapped_filter(&self) -> ItemFilter {
        self.binding_caps()
            .map(|counter| {
                !ItemFilter::new(counter.operand.clone(), Predicate::TextIn(counter.exhausted_values.clone()))
            })
            .fold(ItemFilter::default(), BitAnd::bitand)
    }

    /// Returns the last position for which the current [`PageBuilder::uncapped_filter`] is right.
    fn last_position_of_filter(&self) -> usize {
        self.binding_caps().map(|counter| counter.last_position).min().unwrap_or(usize::MAX)
    }

    /// Places the next pinned item if its position has been reached. Returns true if it did.
    fn place_due_pin(&mut self) -> bool {
        let position = self.next_position();
        match self.pins.first_entry() {
            Some(pin) if *pin.key() <= position => {
                self.items.push(pin.remove());
                true
            }
            _ => false,
        }
    }

    /// Fills open positions from `batch` in its order.
    ///
    /// `batch` must hold the best items that pass [`PageBuilder::uncapped_filter`], best first, without those that are
    /// pinned or on the page already. The items need metadata only if there are caps.
    pub fn fill_from_ranked(&mut self, batch: Vec<RecommendedItem>) -> FillProgress {
        let last_valid_position = self.last_position_of_filter();
        let mut batch = VecDeque::from(batch);
        // The candidates before this index are excluded by a cap.
        let mut next_index = 0;
        let mut previous_position = self.next_position();
        while self.remaining_positions() > 0 {
            let position = self.next_position();
            let has_cap_just_ended =
                self.cap_counters.iter().any(|counter| counter.covers(previous_position) && !counter.covers(position));
            previous_position = position;
            if has_cap_just_ended {
                next_index = 0;
            }
            if self.place_due_pin() {
                continue;
            }
            if position > last_valid_position {
                return FillProgress::CapExpired;
            }

            while next_index < batch.len() && !self.try_count_towards_caps(&batch[next_index], position) {
                next_index += 1;
            }
            let Some(candidate) = batch.remove(next_index) else { return FillProgress::NeedsCandidates };
            self.items.push(candidate);
        }
        FillProgress::Full
    }

    /// Like [`PageBuilder::fill_from_ranked`], but `choose` picks the candidate for each position.
    ///
    /// `choose` gets the items of the page so far, and the ascending indices of the unused candidates in `pool` that no
    /// cap holds back. It returns `None` if it can choose none of them.
    pub fn fill_by_choice(
        &mut self,
        pool: &[RecommendedItem],
        mut choose: impl FnMut(&[RecommendedItem], &[usize]) -> Option<Choice>,
    ) -> FillProgress {
        let last_valid_position = self.last_position_of_filter();
        let cap_keys: Vec<_> = pool.iter().map(|candidate| self.cap_keys(candidate)).collect();
        let mut unused: Vec<usize> = (0..pool.len()).collect();
        while self.remaining_positions() > 0 {
            if self.place_due_pin() {
                continue;
            }
            let position = self.next_position();
            if position > last_valid_position {
                return FillProgress::CapExpired;
            }

            let uncapped: Vec<usize> =
                unused.iter().copied().filter(|index| !self.is_capped(&cap_keys[*index], position)).collect();
            let Some(Choice { candidate, probability }) = choose(&self.items, &uncapped) else {
                // This places nothing. It records the values that earlier pages used up, for the next batch's filter.
                unused.retain(|index| uncapped.binary_search(index).is_err());
                return self.fill_from_ranked(unused.into_iter().map(|index| pool[index].clone()).collect());
            };
            unused.retain(|index| *index != candidate);
            if self.try_count_towards_caps(&pool[candidate], position) {
                self.items.push(RecommendedItem { probability, ..pool[candidate].clone() });
            }
        }
        FillProgress::Full
    }

    /// Returns the counts that placing a candidate would increment.
    fn cap_keys(&self, candidate: &RecommendedItem) -> Vec<CapKey> {
        let Some(item) = &candidate.item else { return Vec::new() };
        let mut keys = Vec::new();
        for (counter_index, counter) in self.cap_counters.iter().enumerate() {
            for value in counter.operand.values(item) {
                keys.push(CapKey { counter_index, key: counter.counter_key(&value) });
            }
        }
        keys
    }

    /// Returns true if a cap keeps the candidate with these keys out of `position`.
    fn is_capped(&self, cap_keys: &[CapKey], position: usize) -> bool {
        cap_keys.iter().any(|cap_key| {
            let counter = &self.cap_counters[cap_key.counter_index];
            counter.covers(position) && counter.has_reached_cap(&cap_key.key)
        })
    }

    /// Counts the candidate towards the caps and returns true, unless a cap keeps it out of `position`.
    fn try_count_towards_caps(&mut self, candidate: &RecommendedItem, position: usize) -> bool {
        let Some(item) = &candidate.item else { return self.cap_counters.is_empty() };
        for counter in &mut self.cap_counters {
            if counter.covers(position)
                && let Some(value) = counter.exhausted_value(item)
            {
                counter.exhausted_values.insert(value);
                return false;
            }
        }
        for counter in &mut self.cap_counters {
            if counter.covers(position) {
                counter.count_item(item);
            }
        }
        true
    }

    /// Returns the first cap that one of the item's values has reached, with that value.
    pub fn exhausted_cap(&self, item: &Item) -> Option<(&Cap, String)> {
        self.cap_counters.iter().find_map(|counter| Some((&counter.cap, counter.exhausted_value(item)?)))
    }

    /// Ends a page that has run out of candidates, and returns the cap that excludes the remaining items, if any.
    ///
    /// A cap without `within` starts from zero on the next page, so the list continues there. Otherwise the list ends
    /// here. Pinned items that would be lost move up into the open positions.
    pub fn close(&mut self) -> Option<Cap> {
        let cap = self.binding_caps().map(|counter| counter.cap.clone()).min_by_key(|cap| cap.within);
        let continues_on_next_page = cap.as_ref().is_some_and(|cap| cap.within.is_none());
        let next_page_start = self.next_position() + self.remaining_positions();
        for (position, pin) in std::mem::take(&mut self.pins) {
            let can_wait = continues_on_next_page && position >= next_page_start;
            if !can_wait && self.remaining_positions() > 0 {
                self.items.push(pin);
            }
        }
        cap
    }

    /// Returns the page's items and the cursor of the next page.
    pub fn finish(self) -> (Vec<RecommendedItem>, PageCursor) {
        let next_position = self.next_position();
        let mut cursor = PageCursor { cap_counts: BTreeMap::new(), ..self.previous_cursor };
        cursor.delivered.extend(self.items.iter().map(|item| fingerprint(item.item_id.as_str()).to_le_bytes()));
        for counter in self.cap_counters {
            if counter.cap.within.is_none() || !counter.covers(next_position) {
                continue;
            }
            // Every counter began with a copy of all caps' counts, so the highest value for a key is the current one.
            for (key, count) in counter.counts {
                let carried_count = cursor.cap_counts.entry(key).or_default();
                *carried_count = count.max(*carried_count);
            }
        }
        (self.items, cursor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;
    use docent_types::query::ItemSource;
    use proptest::prelude::*;

    const FIELDS: [&str; 2] = ["brand", "colour"];

    fn candidate((rank, values): (usize, &[u8; 2])) -> RecommendedItem {
        let item_id = ItemId::new(rank.to_string()).unwrap();
        let attributes = FIELDS.iter().zip(values).map(|(name, value)| (name.to_string(), value.to_string())).collect();
        let item = Some(Item { attributes, ..Item::stub(item_id.clone()) });
        RecommendedItem {
            item_id,
            score: 0.0,
            source: ItemSource::Model,
            item,
            reasons: Vec::new(),
            main_reason: None,
            features: Vec::new(),
            formula_factor: None,
            probability: None,
            progress: None,
        }
    }

    /// The reference implementation. Returns the ranks of the listed items: item 0 at the position `pin`, and at every
    /// other position the best unused item that no cap excludes.
    ///
    /// `ranking` holds each item's values of [`FIELDS`], and `caps` holds `(max, within)` for each field.
    fn reference_list(ranking: &[[u8; 2]], caps: [(usize, usize); 2], pin: usize) -> Vec<usize> {
        let mut list: Vec<usize> = Vec::new();
        loop {
            if list.len() + 1 == pin {
                list.push(0);
                continue;
            }
            let mut unused = (1..ranking.len()).filter(|rank| !list.contains(rank));
            match unused.find(|&rank| fits_all_caps(ranking, caps, pin, &list, rank)) {
                Some(rank) => list.push(rank),
                None => return list,
            }
        }
    }

    /// Returns true if the item at `rank` may be appended to `list`.
    fn fits_all_caps(ranking: &[[u8; 2]], caps: [(usize, usize); 2], pin: usize, list: &[usize], rank: usize) -> bool {
        for (field, (max, within)) in caps.into_iter().enumerate() {
            let mut counted: Vec<usize> = list.iter().copied().filter(|&other| other != 0).collect();
            // The pinned item counts from the start, even before its position is reached.
            if pin <= within {
                counted.push(0);
            }
            let same_value = counted.iter().filter(|&&other| ranking[other][field] == ranking[rank][field]).count();
            if list.len() < within && same_value >= max {
                return false;
            }
        }
        true
    }

    #[test]
    fn a_reserved_item_keeps_its_position_although_better_items_would_use_up_its_cap() {
        let all: Vec<_> = [[0, 0], [0, 0], [1, 0], [2, 0], [0, 1], [3, 0]].iter().enumerate().map(candidate).collect();
        let cap = Cap { by: "brand".into(), max: 1, within: None, when: None };
        let caps = [(FieldOperand::from_name("brand", &BTreeMap::new()), cap)];
        let mut page = PageBuilder::new(4, PageCursor::default(), &caps, [(2, all[5].clone())].into());
        assert_eq!(page.free_positions(), [1, 3, 4]);

        let mut section = page.section(vec![3, 4]);
        assert_eq!(section.fill_from_ranked(vec![all[4].clone()]), FillProgress::NeedsCandidates);
        page.add_section(section);
        assert_eq!(page.fill_from_ranked(all[..4].to_vec()), FillProgress::Full);
        assert_eq!(page.items(), [2, 5, 4, 3].map(|rank| all[rank].clone()));
    }

    proptest! {
        #[test]
        fn pages_of_any_size_from_batches_of_any_size_equal_a_walk_down_the_ranking(
            ranking in prop::collection::vec([0u8..4, 0..6], 1..40),
            limits in [(1usize..4, 1usize..12), (1..4, 1..12)],
            (pin, page_size, batch_size) in (1usize..9, 1usize..12, 1usize..9),
            has_chooser in any::<bool>(),
        ) {
            let caps = [0, 1].map(|by| {
                let within = Some(limits[by].1 as u32);
                let cap = Cap { by: FIELDS[by].into(), max: limits[by].0 as u32, within, when: None };
                (FieldOperand::from_name(FIELDS[by], &BTreeMap::new()), cap)
            });
            let all: Vec<RecommendedItem> = ranking.iter().enumerate().map(candidate).collect();
            let mut list = Vec::new();
            let mut cursor = PageCursor::default();
            let mut progress = FillProgress::Full;
            while progress == FillProgress::Full {
                let pins = (pin > list.len()).then(|| (pin, all[0].clone())).into_iter().collect();
                let mut page = PageBuilder::new(page_size, cursor, &caps, pins);
                loop {
                    let unused = all[1..].iter().filter(|item| !list.contains(*item) && !page.items().contains(item));
                    let uncapped = unused.filter(|item| page.uncapped_filter().allows(item.item.as_ref().unwrap(), 0.0));
                    let batch: Vec<_> = uncapped.take(batch_size).cloned().collect();
                    let is_last = batch.len() < batch_size;
                    progress = if has_chooser {
                        page.fill_by_choice(&batch, |_, open| Some(Choice { candidate: *open.first()?, probability: None }))
                    } else {
                        page.fill_from_ranked(batch)
                    };
                    if progress == FillProgress::Full || (progress == FillProgress::NeedsCandidates && is_last) {
                        break;
                    }
                }
                let (items, next) = page.finish();
                list.extend(items);
                cursor = PageCursor::parse(&next.to_token().unwrap()).unwrap();
            }
            let ranks: Vec<usize> = list.iter().map(|item| item.item_id.as_str().parse().unwrap()).collect();
            prop_assert_eq!(ranks, reference_list(&ranking, limits, pin));
        }
    }
}
