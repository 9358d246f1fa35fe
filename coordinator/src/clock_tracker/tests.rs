//! Tests the cluster's time under clocks that are off by whole years.

use super::*;

const YEAR_MS: i64 = 365 * docent_types::DAY_MS;
const WAIT_S: u64 = 60;

fn new_tracker() -> ClockTracker {
    ClockTracker::new(NodeId(1), Duration::from_secs(WAIT_S), Duration::ZERO, 0)
}

/// Lets time pass, and returns the confirmed and the latest year. A node without a year sends no heartbeats.
fn run(tracker: &mut ClockTracker, seconds: u64, own_year: i64, node_years: &[Option<i64>]) -> Option<[i64; 2]> {
    let nodes: Vec<NodeId> = (101..).map(NodeId).take(node_years.len()).collect();
    for _ in 0..seconds {
        let now = tracker.now + Duration::from_secs(1);
        let true_ms = now.as_millis() as i64;
        tracker.advance(now, true_ms + own_year * YEAR_MS, nodes.clone());
        for (node, year) in nodes.iter().zip(node_years) {
            if let Some(year) = year {
                tracker.record(*node, true_ms + year * YEAR_MS);
            }
        }
    }
    let time = tracker.time()?;
    Some([time.confirmed_ms.div_euclid(YEAR_MS), time.latest_ms.div_euclid(YEAR_MS)])
}

fn skewed_members(tracker: &ClockTracker) -> Vec<u64> {
    tracker.problems().iter().map(|problem| problem.member.unwrap().0).collect()
}

#[test]
fn the_leaders_machine_shortens_no_period_and_is_reported() {
    for (year, expected) in [(1, [0, 0]), (-1, [-1, 0])] {
        let mut tracker = new_tracker();
        assert_eq!(run(&mut tracker, 2 * WAIT_S, year, &[Some(year), Some(0), Some(0)]), Some(expected));
        assert_eq!(skewed_members(&tracker), [1, 101]);
        assert_eq!(run(&mut tracker, 1, 0, &[Some(0); 3]), Some([0, 0]));
        assert!(tracker.problems().is_empty());
    }
}

#[test]
fn a_jump_without_a_majority_is_never_confirmed() {
    for nodes in [&[Some(1), Some(0)][..], &[Some(1), Some(0), None], &[Some(1), None, None]] {
        assert_eq!(run(&mut new_tracker(), 2 * WAIT_S, 1, nodes), Some([0, 1]), "{nodes:?}");
    }
}

#[test]
fn a_jump_of_all_clocks_is_confirmed_by_the_next_heartbeats_and_is_no_problem() {
    let mut tracker = new_tracker();
    run(&mut tracker, 5, 0, &[Some(0); 3]);
    assert_eq!(run(&mut tracker, 1, 1, &[None; 3]), None);
    // The third heartbeat was sent before the jump, and its node then pauses.
    for third in [Some(0), None, None, None, Some(1)] {
        assert_eq!(run(&mut tracker, 1, 1, &[Some(1), Some(1), third]), Some([1, 1]));
        assert!(tracker.problems().is_empty());
    }
}

#[test]
fn a_single_node_accepts_a_jump_only_once_it_has_lasted() {
    let mut tracker = new_tracker();
    assert_eq!(run(&mut tracker, WAIT_S, 1, &[Some(1)]), Some([0, 1]), "it started with a wrong clock");
    assert_eq!(run(&mut tracker, WAIT_S, -1, &[Some(-1)]), Some([-1, 0]));
    assert_eq!(run(&mut tracker, 1, 0, &[Some(0)]), Some([0, 0]));
    assert_eq!(run(&mut tracker, WAIT_S, 1, &[Some(1)]), Some([0, 1]));
    assert!(tracker.problems().is_empty());
    assert_eq!(run(&mut tracker, 1, 1, &[Some(1)]), Some([1, 1]));
}
