//! The unit tests of `src/housekeeping/event_folding.rs`.

use docent_node::housekeeping::event_folding::FoldSchedule;
use std::time::Duration;
use tokio::time::Instant;

const HOUR: Duration = Duration::from_secs(3_600);

#[test]
fn events_are_due_after_a_quiet_time_or_the_interval() {
    let start = Instant::now();
    let mut schedule = FoldSchedule::new(start);
    let mut is_due = |count, seconds| schedule.observe(count, start + Duration::from_secs(seconds), HOUR);
    assert!(!is_due(0, 100));
    assert!(!is_due(5, 101));
    assert!(!is_due(5, 130));
    assert!(is_due(5, 131));
    assert!(!is_due(6, 3_599));
    assert!(is_due(7, 3_600));
}

#[test]
fn a_few_events_are_not_worth_a_pass_over_a_large_shard() {
    let mut schedule = FoldSchedule::new(Instant::now());
    schedule.observe(1_000, Instant::now(), HOUR);
    assert!(schedule.is_worth_a_pass(2_000_000));
    assert!(!schedule.is_worth_a_pass(3_000_000));
}
