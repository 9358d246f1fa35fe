//! Tests that popular items follow sales, overall and in a store.

use super::*;
use docent_feedback::popularity_counts::{BucketLayout, GoalSignal, StoreHash, TimedFeedback, UserItemSignal};
use docent_types::burst::HistoryDepth;

const DAY_MS: i64 = 86_400_000;
const NOW_MS: i64 = 20_000 * DAY_MS;

struct TestShop {
    index: PopularityIndex,
    event_ms: i64,
}

impl TestShop {
    fn with_events_of_age(days: i64) -> TestShop {
        let mut index = PopularityIndex::default();
        index.set_time(NOW_MS);
        TestShop { index, event_ms: NOW_MS - days * DAY_MS }
    }

    fn add(&mut self, item: &str, user_count: usize, goal: Option<GoalSignal>) {
        let like = TimedFeedback::Like { first_ms: self.event_ms, newest_ms: self.event_ms, organic_ms: None };
        let signal = UserItemSignal { feedback: Some(like), depth: HistoryDepth::Established, goal };
        let mut counts = PopularityCounts::default();
        for _ in 0..user_count {
            counts.add_signal(signal, BucketLayout::at(NOW_MS));
        }
        let id = ItemId::new(item).unwrap();
        self.index.upsert_item(&Item::stub(id.clone()), true);
        self.index.add_counts(&id, &counts);
        let mut catalog = PopularityCounts::default();
        catalog.add_item_to_catalog(item, &counts);
        self.index.add_catalog_counts(&catalog);
    }

    fn sell(&mut self, item: &str, user_count: usize, store_code: &str) {
        self.add(
            item,
            user_count,
            Some(GoalSignal { time_ms: self.event_ms, store: Some(StoreHash::new(store_code)) }),
        );
    }

    fn best(&self, filter: PopularityFilter<'_>) -> String {
        self.index.top_items(1, &filter)[0].item_id.to_string()
    }
}

fn in_store(code: &str) -> PopularityFilter<'_> {
    PopularityFilter { store_code: Some(code), ..PopularityFilter::default() }
}

#[test]
fn sales_outrank_views_once_there_are_enough_however_old_the_data_is() {
    for age_days in [0, 5_000] {
        let mut shop = TestShop::with_events_of_age(age_days);
        shop.add("showpiece", 2_000, None);
        for (sale_count, expected) in [(5, "showpiece"), (100, "seller")] {
            shop.sell("seller", sale_count, "north");
            for window in [None, Some(WindowScore::Popular { hours: 24 * 6_000 })] {
                assert_eq!(shop.best(PopularityFilter { window, ..PopularityFilter::default() }), expected);
            }
        }
    }
}

#[test]
fn a_variant_without_events_of_its_own_declines_with_its_product() {
    let mut shop = TestShop::with_events_of_age(40);
    shop.add("sledge-red", 1_000, None);
    assert_eq!(shop.index.event_count(&ItemId::new("sledge-red").unwrap()), 0);
    shop.event_ms = NOW_MS - DAY_MS;
    shop.add("sandal", 300, None);
    assert_eq!(shop.best(PopularityFilter::default()), "sandal");
}

#[test]
fn a_store_has_its_own_best_sellers_only_if_enough_sales_show_a_difference() {
    for age_days in [0, 5_000] {
        let mut shop = TestShop::with_events_of_age(age_days);
        for (item, in_north, in_east) in [("coat", 1_000, 95), ("scarf", 990, 104), ("hat", 500, 50)] {
            shop.sell(item, in_north, "north");
            shop.sell(item, in_east, "east");
        }
        assert_eq!(shop.best(in_store("east")), "coat", "the store differs only by chance");
        shop.sell("swimsuit", 2, "south");
        assert_eq!(shop.best(in_store("south")), "coat");
        shop.sell("swimsuit", 98, "south");
        assert_eq!(shop.best(in_store("south")), "swimsuit");
        assert_eq!(shop.best(in_store("unknown")), "coat");

        shop.sell("swimsuit", 10, "north");
        shop.index.set_anonymity_threshold(101);
        assert_eq!(shop.best(in_store("south")), "coat");
    }
}

#[test]
fn the_search_in_a_store_finds_what_scoring_all_items_does() {
    let mut shop = TestShop::with_events_of_age(3);
    let ids = Vec::from_iter((0..200).map(|number| ItemId::new(format!("i{number}")).unwrap()));
    for (number, id) in ids.iter().enumerate() {
        shop.add(id.as_str(), number * 11 % 97, None);
        shop.sell(id.as_str(), number * 7 % 61, "north");
        shop.sell(id.as_str(), number * 5 % 23, "south");
    }
    assert!(shop.index.store_mixture(Some("south")).is_some());
    for window in [None, Some(WindowScore::Popular { hours: 168 })] {
        let filter = PopularityFilter { window, exclude: &ids[9..10], ..in_store("south") };
        for n in [1, 3, 20, 300] {
            let expected = shop.index.top_items(n, &PopularityFilter { candidate_ids: Some(&ids), ..filter });
            assert_eq!(shop.index.top_items(n, &filter), expected);
        }
    }
}
