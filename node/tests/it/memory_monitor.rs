//! Tests a job's memory budget, and when the job is stopped.

use docent_node::training::memory_monitor::{default_budget_bytes, should_stop_job};
use docent_node::training::system_memory::MemoryHeadroom;

const MIB: u64 = 1 << 20;

fn headroom(limit_mib: u64, available_mib: u64) -> MemoryHeadroom {
    MemoryHeadroom { limit_bytes: limit_mib * MIB, available_bytes: available_mib * MIB }
}

#[test]
fn the_default_budget_leaves_a_reserve_for_serving() {
    assert_eq!(default_budget_bytes(headroom(8_000, 6_000)), 5_200 * MIB);
    assert_eq!(default_budget_bytes(headroom(100_000, 50_000)), 47_952 * MIB);
    assert_eq!(default_budget_bytes(headroom(8_000, 600)), 300 * MIB);
}

#[test]
fn a_job_is_stopped_only_if_memory_is_nearly_exhausted_and_the_job_holds_enough_to_matter() {
    assert!(should_stop_job(headroom(8_000, 399), 3_000 * MIB));
    assert!(!should_stop_job(headroom(8_000, 400), 3_000 * MIB));
    assert!(!should_stop_job(headroom(8_000, 399), 20 * MIB));
}
