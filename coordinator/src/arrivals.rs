//! Notices from the counts in heartbeats that events arrive, and reports events and connectors that have stopped.

use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorCommand;
use docent_types::DAY_MS;
use docent_types::admission::describe_duration;
use docent_types::arrivals::ConnectorState;
use docent_types::collection::CollectionState;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::ClusterMetadata;

/// A connector is gone once it has missed this many reports, and has then had the time for a restart.
const MAX_MISSED_REPORTS: i64 = 3;
const RESTART_ALLOWANCE_MS: i64 = 10 * 60_000;

/// The number of events that a collection has ever accepted, as this leader last saw it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ObservedEventCount {
    count: u64,
    /// The day on which it last grew, unless the metadata has that count.
    growth_day: Option<i64>,
}

/// Observes the event counts, and returns the commands that record a day's first arrival and, once the day is over, its
/// final count. Without the latter, a new leader would take the rest of that day's events for new ones.
pub(crate) fn observe_events(
    metadata: &ClusterMetadata,
    liveness: &mut LivenessTracker,
    now_ms: i64,
) -> Vec<CoordinatorCommand> {
    let today = now_ms / DAY_MS;
    let mut commands = Vec::new();
    liveness.observed_event_counts.retain(|id, _| metadata.collections.get(*id).is_some());
    for collection in metadata.collections.active() {
        let Some(event_count) = liveness.total_event_count(collection) else { continue };
        let recorded = collection.event_arrivals.as_ref();
        let recorded_count = recorded.map_or(0, |arrivals| arrivals.event_count);
        let initial = ObservedEventCount { count: recorded_count, growth_day: None };
        let observed = liveness.observed_event_counts.entry(collection.id).or_insert(initial);
        if event_count == recorded_count {
            observed.growth_day = None;
        } else if event_count > observed.count {
            observed.growth_day = Some(today);
        }
        // The count also follows downwards, because the recovery of a shard can lose events.
        observed.count = event_count;

        let Some(day) = observed.growth_day else { continue };
        let is_day_recorded = recorded.is_some_and(|arrivals| arrivals.days.contains(day));
        if day != today || !is_day_recorded {
            commands.push(CoordinatorCommand::RecordEventArrival { day, event_count }.in_collection(collection.id));
        }
    }
    commands
}

/// Reports events that have stopped, and each connector that fails or is gone.
pub(crate) fn problems(collection: &CollectionState, now_ms: i64) -> Vec<HealthProblem> {
    let mut problems = Vec::new();
    if let Some(arrivals) = &collection.event_arrivals
        && let Some(days) = arrivals.days.unusual_gap(now_ms / DAY_MS)
    {
        let message = format!(
            "no new event has arrived for {days} days, which is unusually long; check the sender and its key, or run \
             `docent connect retire events` if that is intended"
        );
        problems.push(HealthProblem::new(HealthProblemKind::EventsStopped, message));
    }
    for (name, connector) in &collection.connectors {
        let Some(fault) = describe_fault(connector, now_ms) else { continue };
        let message = format!(
            "the connector '{name}' {fault}; read its log, or run `docent connect retire '{name}'` if it was removed"
        );
        problems.push(HealthProblem::new(HealthProblemKind::ConnectorFailing, message));
    }
    problems
}

fn describe_fault(connector: &ConnectorState, now_ms: i64) -> Option<String> {
    if connector.interval_s == 0 {
        let days = connector.runs.unusual_gap(now_ms / DAY_MS)?;
        return Some(format!("used to run regularly, but has not succeeded for {days} days"));
    }
    let age_ms = now_ms.saturating_sub(connector.reported_ms);
    let max_age_ms = MAX_MISSED_REPORTS * i64::from(connector.interval_s) * 1_000 + RESTART_ALLOWANCE_MS;
    if age_ms > max_age_ms {
        Some(format!("has not reported for {}", describe_duration(age_ms)))
    } else if age_ms < -max_age_ms {
        Some("has not reported since a coordinator's clock went back".to_owned())
    } else if connector.is_failing && !connector.reason.is_empty() {
        Some(format!("is running, but keeps failing: {}", connector.reason))
    } else {
        connector.is_failing.then(|| "is running, but keeps failing".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::NodeId;
    use docent_types::arrivals::{ConnectorUpdate, MAX_CONNECTORS};

    /// Reports a count for every shard, and applies what the leader then proposes. Returns the number of commands.
    fn observe(log: &mut MetadataFixture, liveness: &mut LivenessTracker, day: i64, count: u64) -> usize {
        let metadata = ClusterMetadata::clone(log.state.metadata());
        let sizes: Vec<_> = metadata.shards().map(|shard| (shard.id, count)).collect();
        liveness.record_split_reports(NodeId(101), Vec::new(), &sizes);
        let commands = observe_events(&metadata, liveness, day * DAY_MS);
        for command in &commands {
            log.expect_ok(command.clone());
        }
        commands.len()
    }

    fn report(log: &mut MetadataFixture, name: &str, interval_s: u32, day: i64) {
        let update = ConnectorUpdate { name: name.to_owned(), interval_s, ..ConnectorUpdate::default() };
        log.expect_ok(CoordinatorCommand::UpdateConnector { update, now_ms: day * DAY_MS });
    }

    fn kinds(log: &MetadataFixture, day: i64) -> Vec<HealthProblemKind> {
        problems(log.collection(), day * DAY_MS).iter().map(|problem| problem.kind).collect()
    }

    #[test]
    fn stopped_events_stay_a_problem_under_a_new_leader_until_the_next_event() {
        let mut log = MetadataFixture::with_nodes(3);
        let mut leader = LivenessTracker::default();
        for day in 1..=5 {
            assert_eq!(observe(&mut log, &mut leader, day, 10 * day.unsigned_abs()), 1);
            assert_eq!(observe(&mut log, &mut leader, day, 10 * day.unsigned_abs() + 1), 0);
        }
        observe(&mut log, &mut leader, 20, 51);
        assert_eq!(kinds(&log, 20), [HealthProblemKind::EventsStopped]);

        let mut new_leader = LivenessTracker::default();
        for count in [40, 51] {
            assert_eq!(observe(&mut log, &mut new_leader, 20, count), 0);
        }
        observe(&mut log, &mut new_leader, 20, 52);
        assert!(kinds(&log, 20).is_empty());
    }

    #[test]
    fn services_and_regular_imports_are_missed_and_single_runs_do_not_displace_them() {
        let mut log = MetadataFixture::with_nodes(3);
        for day in 1..=5 {
            report(&mut log, "feed", 0, day);
        }
        report(&mut log, "service", 60, 5);
        assert!(kinds(&log, 5).is_empty());
        for number in 0..2 * MAX_CONNECTORS {
            report(&mut log, &format!("run {number}"), 0, 6);
        }
        assert_eq!(log.collection().connectors.len(), MAX_CONNECTORS);
        assert_eq!(kinds(&log, 6), [HealthProblemKind::ConnectorFailing]);
        assert_eq!(kinds(&log, 100), [HealthProblemKind::ConnectorFailing; 2]);
    }
}
