//! The unit tests of `src/generate/dataset.rs`.

use docent_commands::generate::dataset::{GeneratorSettings, SyntheticDataset};
use std::collections::BTreeSet;

fn dataset(users: u64, items: u64, events: u64) -> SyntheticDataset {
    SyntheticDataset::new(GeneratorSettings { users, items, events, seed: 1 }).unwrap()
}

#[test]
fn every_item_has_its_own_number() {
    for items in [1, 2, 97, 100, 1_024] {
        let dataset = dataset(1, items, 1);
        let ids: BTreeSet<String> = (0..items as u32).map(|rank| dataset.item_id(rank)).collect();
        assert_eq!(ids.len() as u64, items);
    }
}

#[test]
fn the_event_counts_of_all_users_add_up_to_the_requested_total() {
    for (users, events) in [(1, 1), (7, 3), (100, 12_345)] {
        let dataset = dataset(users, 10, events);
        let mut cumulative_activity = 0;
        let mut total_events = 0;
        for user in 0..users {
            let (event_count, activity_after) = dataset.event_count_for_user(user, cumulative_activity);
            total_events += event_count;
            cumulative_activity = activity_after;
        }
        assert_eq!(total_events, events);
    }
}

#[test]
fn a_size_outside_its_range_is_a_usage_error() {
    let failure = SyntheticDataset::new(GeneratorSettings { users: 0, items: 1, events: 1, seed: 0 }).err().unwrap();
    assert!(failure.to_string().contains("--users 0"), "{failure}");
}
