//! Tests when a job is reported as short of processor time.

use docent_node::training::cpu_monitor::low_share;
use docent_runtime::cpu_share::SchedulerTimes;
use std::time::Duration;

#[test]
fn only_a_thread_that_really_waited_is_reported() {
    let share = |running, waiting| {
        low_share(SchedulerTimes { running: Duration::from_millis(running), waiting: Duration::from_millis(waiting) })
    };
    assert_eq!(share(600, 1_400), Some(30));
    assert_eq!(share(1_400, 600), None);
    assert_eq!(share(1, 20), None);
}
