//! Tests the counts and warnings of what the collector has not used.

use docent_api::collector::UnusedReason;
use docent_gateway::state::unused_input::{MAX_NAMES_PER_REASON, RETENTION_MS, RecentUnusedInput};
use docent_handlers::quality::collector::to_warnings;
use docent_types::schema::Schema;
use docent_types::schema::collector::CollectorMapping;

#[test]
fn invented_names_neither_grow_the_counts_nor_displace_a_frequent_name() {
    let mut recent = RecentUnusedInput::default();
    recent.add(UnusedReason::UnmappedEvent, Some("Video Played".to_owned()), 5, 0);
    for number in 0..1_000 {
        recent.add(UnusedReason::UnmappedEvent, Some(format!("invented {number}")), 1, 1);
    }
    let totals = recent.totals(1);
    assert!(totals.len() <= MAX_NAMES_PER_REASON + 1);
    let message = &to_warnings(&totals, &Schema::default())[0].message;
    assert!(message.contains(r#": 1,005 in total, 5 of "Video Played", 1 of "invented"#), "{message}");
    assert_eq!(recent.totals(1 + RETENTION_MS), []);
}

#[test]
fn the_warning_about_an_unmapped_event_ends_when_it_is_mapped() {
    let mut recent = RecentUnusedInput::default();
    recent.add(UnusedReason::UnmappedEvent, Some("Video Played".to_owned()), 1, 0);
    let mut schema = Schema::default();
    assert_eq!(to_warnings(&recent.totals(0), &schema)[0].kind, "collector_unmapped_event");
    schema.collector.insert("video_played".to_owned(), CollectorMapping::default());
    assert_eq!(to_warnings(&recent.totals(0), &schema), []);
}
