//! The unit tests of `src/generate/events.rs`.

use docent_commands::generate::dataset::{
    FIRST_EVENT_MS, GeneratorSettings, SPAN_MS, SyntheticDataset, UserPreferences,
};
use docent_commands::generate::events::EventGenerator;
use docent_ingest::row::check_event;
use docent_proto::v1::Event;
use std::collections::BTreeMap;
use std::sync::Arc;

fn generate(settings: GeneratorSettings) -> Vec<Event> {
    EventGenerator::new(Arc::new(SyntheticDataset::new(settings).unwrap())).collect()
}

fn item_ids(events: &[Event]) -> Vec<&str> {
    events.iter().map(|event| event.item_id.as_str()).collect()
}

/// Counts how often each id occurs, and returns the counts in descending order.
fn sorted_counts<'a>(ids: impl Iterator<Item = &'a String>) -> Vec<u64> {
    let mut count_by_id: BTreeMap<&String, u64> = BTreeMap::new();
    for id in ids {
        *count_by_id.entry(id).or_default() += 1;
    }
    let mut counts: Vec<u64> = count_by_id.into_values().collect();
    counts.sort_unstable_by(|a, b| b.cmp(a));
    counts
}

#[test]
fn the_requested_number_of_valid_events_is_generated_in_time_order_per_user() {
    let events = generate(GeneratorSettings { users: 50, items: 300, events: 5_000, seed: 3 });
    assert_eq!(events.len(), 5_000);
    for event in &events {
        check_event(event, FIRST_EVENT_MS + 2 * SPAN_MS).unwrap();
    }
    for pair in events.windows(2) {
        assert!(pair[0].user_id != pair[1].user_id || pair[0].timestamp_ms < pair[1].timestamp_ms);
    }
    let ids: std::collections::BTreeSet<&str> = events.iter().map(|event| event.event_id.as_str()).collect();
    assert_eq!(ids.len(), events.len());
}

#[test]
fn a_different_seed_gives_different_events_and_ids() {
    let settings = GeneratorSettings { users: 10, items: 100, events: 200, seed: 1 };
    let first = generate(settings);
    let second = generate(GeneratorSettings { seed: 2, ..settings });
    assert_ne!(first[0].event_id, second[0].event_id);
    assert_ne!(item_ids(&first), item_ids(&second));
}

#[test]
fn item_popularity_and_user_activity_are_heavy_tailed() {
    let events = generate(GeneratorSettings { users: 500, items: 2_000, events: 40_000, seed: 7 });

    let item_counts = sorted_counts(events.iter().map(|event| &event.item_id));
    let head_events: u64 = item_counts[..item_counts.len() / 10].iter().sum();
    assert!(head_events > 40_000 * 4 / 10, "the top tenth of the items has only {head_events} of 40,000 events");
    assert!(item_counts.len() > 1_800, "only {} of 2,000 items occur", item_counts.len());

    let user_counts = sorted_counts(events.iter().map(|event| &event.user_id));
    let highest = user_counts[0];
    let median = user_counts[user_counts.len() / 2];
    assert!(highest > 5 * median, "the most active user has {highest} events, and the median user {median}");
}

#[test]
fn users_prefer_their_clusters() {
    let dataset = Arc::new(
        SyntheticDataset::new(GeneratorSettings { users: 100, items: 1_200, events: 10_000, seed: 5 }).unwrap(),
    );
    let cluster_by_item: BTreeMap<String, usize> =
        (0..1_200).map(|rank| (dataset.item_id(rank), dataset.cluster_for_rank(rank))).collect();
    let preferences_by_user: BTreeMap<String, UserPreferences> =
        (0..100).map(|user| (SyntheticDataset::user_id(user), dataset.preferences(user))).collect();
    // Each user prefers up to three of ten clusters, so chance alone would give at most about 3,000.
    let preferred_count = EventGenerator::new(Arc::clone(&dataset))
        .filter(|event| preferences_by_user[&event.user_id].contains(&cluster_by_item[&event.item_id]))
        .count();
    assert!(preferred_count > 6_500, "only {preferred_count} of 10,000 events are in a preferred cluster");
}
