//! Turns the sums of each day into figures, and decides whether lists are narrow.
//!
//! Good lists give most places to a few good items too, so the share of the top items does not tell them from a filter
//! bubble. What a bubble lacks is the long tail. The test is therefore on the *core*, the fewest items that have nearly
//! all showings. Unlike the number of distinct items, it is not raised by a few stray impressions.

use docent_api::data_quality::ExposureDay;
use docent_proto::internal::exposure::DaySummary;
use docent_types::DAY_MS;
use std::collections::BTreeMap;

/// The percentage of a day's showings that its core items have. The rest must be well below the share of trials,
/// which are the whole tail where all users want the same items.
pub const CORE_PERCENT: u64 = 98;
/// Concentration is the share of this many items.
const TOP_ITEMS: u64 = 10;
/// A day with fewer showings is not judged.
const MIN_SHOWINGS: u64 = 1_000;
/// A core of this size is never narrow. Most of a very large catalog is rightly not shown on any one day.
const WIDE_CORE_ITEMS: u64 = 200;
/// Neither is a core that holds one in this many items of the catalog.
const CATALOG_ITEMS_PER_CORE_ITEM: u64 = 8;
/// Neither is a core with one item for this many showings, because little traffic cannot reach many items.
const SHOWINGS_PER_CORE_ITEM: u64 = 25;
/// The number of days, including today, that can stand for the present.
const RECENT_DAYS: i64 = 4;

/// Returns the figures of the days that have showings, oldest first.
pub(super) fn from_sums(sums_by_day: &BTreeMap<i32, DaySummary>) -> Vec<ExposureDay> {
    let mut days: Vec<ExposureDay> = Vec::new();
    for (day, sums) in sums_by_day {
        let showings: u64 = sums.items_by_showings.iter().map(|(showings, items)| showings * items).sum();
        if showings == 0 {
            continue;
        }
        let shown_items: u64 = sums.items_by_showings.values().sum();
        let catalog_items = (sums.catalog_items.round() as u64).max(1);
        let core_items = fewest_items_with(sums, (showings * CORE_PERCENT).div_ceil(100));

        // After a narrow day, its traffic sets the limit too. Otherwise lists would seem to recover every morning.
        let previous_narrow_day = days.last().filter(|previous| previous.is_narrow);
        let traffic = showings.max(previous_narrow_day.map_or(0, |previous| previous.showings));
        let min_core_items =
            WIDE_CORE_ITEMS.min(catalog_items / CATALOG_ITEMS_PER_CORE_ITEM).min(traffic / SHOWINGS_PER_CORE_ITEM);

        days.push(ExposureDay {
            start_ms: i64::from(*day) * DAY_MS,
            showings,
            clicks: sums.clicks,
            click_rate: share(sums.clicks, showings),
            shown_items,
            catalog_items,
            catalog_coverage: share(shown_items, catalog_items),
            concentration: share(showings_of_top_items(sums), showings),
            core_items,
            new_item_share: share(sums.new_item_showings, showings),
            is_narrow: showings >= MIN_SHOWINGS && core_items < min_core_items,
        });
    }
    days
}

/// Returns the newest recent day that has enough showings to be judged, or else the newest recent day.
pub(super) fn current_day(days: &[ExposureDay], now_ms: i64) -> Option<&ExposureDay> {
    let recent_days = days.iter().filter(|day| day.start_ms > now_ms - RECENT_DAYS * DAY_MS);
    recent_days.max_by_key(|day| (day.showings >= MIN_SHOWINGS, day.start_ms))
}

fn share(part: u64, total: u64) -> f64 {
    part.min(total) as f64 / total as f64
}

fn fewest_items_with(sums: &DaySummary, wanted_showings: u64) -> u64 {
    let mut remaining_showings = wanted_showings;
    let mut item_count = 0;
    for (&showings, &items) in sums.items_by_showings.range(1..).rev() {
        let taken_items = items.min(remaining_showings.div_ceil(showings));
        item_count += taken_items;
        remaining_showings = remaining_showings.saturating_sub(taken_items * showings);
    }
    item_count
}

fn showings_of_top_items(sums: &DaySummary) -> u64 {
    let mut remaining_items = TOP_ITEMS;
    let mut total = 0;
    for (&showings, &items) in sums.items_by_showings.iter().rev() {
        let taken_items = items.min(remaining_items);
        total += taken_items * showings;
        remaining_items -= taken_items;
    }
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Numbers of showings, each with its number of items.
    type Histogram = &'static [(u64, u64)];

    const CONFINED: Histogram = &[(333, 30)];
    const LONG_TAIL: Histogram = &[(220, 30), (30, 70), (4, 300)];

    fn figures(catalog_items: f64, histograms: &[Histogram]) -> Vec<ExposureDay> {
        let mut sums = BTreeMap::new();
        for (day, histogram) in (0..).zip(histograms) {
            let items_by_showings = histogram.iter().copied().collect();
            sums.insert(
                day,
                DaySummary {
                    items_by_showings,
                    clicks: 10,
                    new_item_showings: 50,
                    catalog_items,
                    ..Default::default()
                },
            );
        }
        from_sums(&sums)
    }

    fn is_narrow_now(catalog_items: f64, histograms: &[Histogram]) -> bool {
        let now_ms = histograms.len() as i64 * DAY_MS;
        current_day(&figures(catalog_items, histograms), now_ms).unwrap().is_narrow
    }

    #[test]
    fn the_figures_follow_from_the_histogram() {
        let days = figures(110.0, &[&[(20, 5), (2, 50)]]);
        let day = &days[0];
        assert_eq!((day.showings, day.shown_items, day.core_items), (200, 55, 53));
        assert_eq!(
            [day.click_rate, day.catalog_coverage, day.concentration, day.new_item_share],
            [0.05, 0.5, 0.55, 0.25]
        );
    }

    #[test]
    fn lists_without_a_long_tail_are_narrow() {
        assert!(is_narrow_now(880.0, &[CONFINED]));
        assert!(is_narrow_now(1e6, &[LONG_TAIL, CONFINED]));
        assert!(is_narrow_now(880.0, &[&[(100, 20), (11, 86)]]));
        assert!(is_narrow_now(880.0, &[&[(333, 30), (1, 250)]]), "stray impressions must not hide it");
    }

    #[test]
    fn favourites_little_traffic_and_the_size_of_the_catalog_do_not_make_lists_narrow() {
        assert!(!is_narrow_now(880.0, &[CONFINED, LONG_TAIL]));
        assert!(!is_narrow_now(1e6, &[LONG_TAIL]));
        assert!(!is_narrow_now(880.0, &[&[(100, 83), (2, 150), (1, 135)]]), "trials are a long tail");
        assert!(!is_narrow_now(30.0, &[CONFINED]));
        assert!(!is_narrow_now(880.0, &[&[(50, 10)]]));
    }

    #[test]
    fn the_first_hours_of_a_day_do_not_change_the_verdict() {
        assert!(!is_narrow_now(880.0, &[LONG_TAIL, &[(30, 30), (2, 70)]]));
        assert!(is_narrow_now(880.0, &[CONFINED, &[(1, 10)]]));
        assert!(is_narrow_now(880.0, &[&[(200, 60)], &[(20, 60)]]));
    }

    #[test]
    fn an_old_day_does_not_stand_for_the_present() {
        assert_eq!(current_day(&figures(880.0, &[CONFINED]), RECENT_DAYS * DAY_MS), None);
    }
}
