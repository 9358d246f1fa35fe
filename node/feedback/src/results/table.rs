//! Holds derived results in a bounded amount of memory.

use docent_shard::StateView;
use docent_shard::users::stored_results::scan_stored_results;
use docent_types::results::{MAX_RESULT_ROWS, OriginId, ResultCounts, ResultKey, ResultsQuery, ShardResults};
use docent_types::{Result, SlotRange};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The most combinations of day, origin and item in one table, and the most rows that one read sums up.
const MAX_ITEM_COUNTS: usize = 500_000;

/// Results, or a change of results. When it is full, its oldest days lose their items and keep only their totals.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ResultTable {
    totals: BTreeMap<ResultKey, ResultCounts>,
    items: BTreeMap<ResultKey, ResultCounts>,
    first_item_day: u32,
}

impl ResultTable {
    pub(super) fn add(&mut self, key: ResultKey, counts: ResultCounts) {
        if key.item_id.is_none() {
            add_counts(&mut self.totals, key, counts);
        } else if key.day >= self.first_item_day {
            add_counts(&mut self.items, key, counts);
        }
        if self.items.len() > MAX_ITEM_COUNTS
            && let Some(oldest_day) = self.items.keys().next().map(|key| key.day)
        {
            self.drop_items_before(oldest_day + 1);
        }
    }

    /// Adds all counts of `other`.
    pub fn add_table(&mut self, other: ResultTable) {
        self.drop_items_before(other.first_item_day);
        for (key, counts) in other.into_counts() {
            self.add(key, counts);
        }
    }

    /// Subtracts all counts of `other`.
    pub fn subtract_table(&mut self, other: ResultTable) {
        self.drop_items_before(other.first_item_day);
        for (key, counts) in other.into_counts() {
            self.add(key, counts.negated());
        }
    }

    /// Returns the counts that `query` asks for.
    pub fn read(&self, query: &ResultsQuery) -> ShardResults {
        let mut results = ShardResults { first_item_day: self.first_item_day, ..ShardResults::default() };
        let maps = if query.by_item { vec![&self.totals, &self.items] } else { vec![&self.totals] };
        for map in maps {
            let from_first_day = map.range(first_key(query.first_day)..);
            for (key, counts) in from_first_day.take_while(|(key, _)| key.day <= query.last_day) {
                add_to_results(&mut results, query, key, *counts);
            }
        }
        results
    }

    /// Returns the totals, followed by the counts of items.
    pub(super) fn into_counts(self) -> impl Iterator<Item = (ResultKey, ResultCounts)> {
        self.totals.into_iter().chain(self.items)
    }

    fn drop_items_before(&mut self, day: u32) {
        if day > self.first_item_day {
            self.first_item_day = day;
            self.items = self.items.split_off(&first_key(day));
        }
    }
}

/// Adds the stored counts of the shard with `slots` to those that were derived from the same `view`, and keeps the best
/// [`MAX_RESULT_ROWS`] rows of items. It reads no event.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn add_stored_results(
    view: &dyn StateView,
    slots: SlotRange,
    query: &ResultsQuery,
    mut results: ShardResults,
) -> Result<ShardResults> {
    let origins =
        scan_stored_results(view, slots, query, &mut |key, counts| add_to_results(&mut results, query, key, counts))?;
    results.origins.extend(origins);

    if results.items.len() > MAX_RESULT_ROWS as usize {
        keep_best_rows(&mut results);
    }
    Ok(results)
}

/// Keeps all counts of the best rows. A row ranks by its best currency, because the shard converts none.
fn keep_best_rows(results: &mut ShardResults) {
    let row_key = |key: &ResultKey| ResultKey { currency: None, ..key.clone() };
    let mut ranked = Vec::from_iter(&results.items);
    ranked.sort_by_key(|(_, counts)| counts.rank());
    let mut best_rows = BTreeSet::new();
    for (key, _) in ranked {
        if best_rows.len() < MAX_RESULT_ROWS as usize {
            best_rows.insert(row_key(key));
        }
    }
    let count = results.items.len();
    results.items.retain(|key, _| best_rows.contains(&row_key(key)));
    results.are_items_truncated |= results.items.len() < count;
}

/// Adds a count from the query's period to the row in which it belongs, if any.
fn add_to_results(results: &mut ShardResults, query: &ResultsQuery, key: &ResultKey, counts: ResultCounts) {
    if key.item_id.is_none() {
        add_counts(&mut results.totals, key.clone(), counts);
        return;
    }
    let is_other_item = query.item_id.is_some() && query.item_id != key.item_id;
    if is_other_item || !query.covers(key.origin) {
        return;
    }
    let row_key = query.row_key(key);
    if results.items.len() < MAX_ITEM_COUNTS || results.items.contains_key(&row_key) {
        add_counts(&mut results.items, row_key, counts);
    } else {
        results.are_items_truncated = true;
    }
}

fn first_key(day: u32) -> ResultKey {
    ResultKey::total(day, OriginId(0))
}

fn add_counts(map: &mut BTreeMap<ResultKey, ResultCounts>, key: ResultKey, counts: ResultCounts) {
    match map.entry(key) {
        Entry::Vacant(entry) => {
            entry.insert(counts);
        }
        Entry::Occupied(mut entry) => {
            entry.get_mut().accumulate(counts);
            if entry.get().is_zero() {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    #[test]
    fn a_full_table_drops_the_items_of_its_oldest_day_for_good_and_keeps_its_totals() {
        let click = ResultCounts { clicks: 1, ..ResultCounts::default() };
        let lamp = ItemId::new("lamp").unwrap();
        let mut table = ResultTable::default();
        table.add(first_key(0), click);
        for day in (0..=MAX_ITEM_COUNTS as u32).chain([0]) {
            table.add(ResultKey { item_id: Some(lamp.clone()), ..first_key(day) }, click);
        }
        assert_eq!((table.first_item_day, table.items.len(), table.totals.len()), (1, MAX_ITEM_COUNTS, 1));
    }
}
