//! Schedules purges, and detects those that fail or take too long.

use crate::metadata::CoordinatorCommand;
use crate::planner_policy::PlannerPolicy;
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::ClusterMetadata;
use docent_types::purge::MAX_PARTIAL_PURGES;

/// A purge that some node has not finished after this many hours is overdue.
const OVERDUE_AFTER_HOURS: i64 = 6;

const HOUR_MS: i64 = 3_600_000;

/// Returns the command that starts the schedule or the next scheduled purge, if one is due at `now_ms`.
pub(crate) fn due_command(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    now_ms: i64,
) -> Option<CoordinatorCommand> {
    let interval = policy.purge_interval?;
    // There is nothing to purge before the initial placement.
    metadata.shards().next()?;
    let Some(started_ms) = metadata.purges.started_ms else {
        return Some(CoordinatorCommand::StartPurgeSchedule { now_ms });
    };
    // A start that lies far in the future came from a wrong clock, and must not suspend the schedule.
    let is_due = u128::from(now_ms.abs_diff(started_ms)) >= interval.as_millis();
    let is_partial = metadata.purges.partial_count < MAX_PARTIAL_PURGES;
    is_due.then_some(CoordinatorCommand::StartPurge { now_ms, is_partial })
}

/// Reports each node whose purge keeps failing or is overdue at the cluster's time `now_ms`. `own_ms` is this
/// coordinator's clock, which dates the purges that it starts.
pub(crate) fn problems(metadata: &ClusterMetadata, now_ms: i64, own_ms: i64) -> Vec<HealthProblem> {
    let purges = &metadata.purges;
    let since_ms = purges.incomplete_since_ms.unwrap_or(now_ms);
    // A start that a wrong clock has dated in the future must not hide a purge that is stuck. It is no sign of one
    // either: when all clocks jump, heartbeats that were under way hold the cluster's time back for a moment.
    let compared_ms = if since_ms > now_ms { own_ms } else { now_ms };
    let hours = compared_ms.saturating_sub(since_ms).saturating_abs() / HOUR_MS;
    let mut problems = Vec::new();
    for node in purges.pending_nodes() {
        let is_failing = purges.progress.get(&node).is_some_and(|progress| progress.is_failing);
        let condition = if hours >= OVERDUE_AFTER_HOURS {
            format!("has not finished a purge that started {hours} hours ago")
        } else if is_failing && metadata.is_node_alive(node) {
            format!("cannot finish purge {}", purges.latest)
        } else {
            continue;
        };
        let cause = metadata.describe_pending_purge(node);
        problems.push(HealthProblem {
            kind: HealthProblemKind::PurgeStalled,
            shard: None,
            member: Some(node),
            message: format!("node {node} {condition}, so erased data may remain on its disk: {cause}"),
            collection: None,
        });
    }
    problems
}

/// Reports why the latest purge has no erasure list: each writer that fails, and those that are down if all are.
pub(crate) fn erasure_list_problems(metadata: &ClusterMetadata) -> Vec<HealthProblem> {
    let writers = &metadata.backups.list_writers;
    let mut problems = Vec::new();
    if metadata.backups.list_written_for_purge >= metadata.purges.latest {
        return problems;
    }
    let are_all_down = writers.keys().all(|node| !metadata.is_node_alive(*node));
    for (node, error) in writers {
        let cause = match error {
            _ if are_all_down => "it is down, and no node that is up has a backup_dir",
            Some(error) => error,
            None => continue,
        };
        problems.push(HealthProblem {
            kind: HealthProblemKind::ErasureListOutdated,
            shard: None,
            member: Some(*node),
            message: format!(
                "node {node} cannot write the erasure list to its backup_dir, so a restore would undo recent erasures \
                 and opt-outs: {cause}"
            ),
            collection: None,
        });
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::CoordinatorState;
    use crate::metadata::property_tests::join_command;
    use crate::settings::CoordinatorSettings;
    use docent_types::placement::MoveCause;
    use docent_types::purge::{PurgeProgress, PurgeReport};
    use docent_types::{ClusterId, Keyspace, NodeId, ReplicaId};

    const DAY_MS: i64 = 24 * HOUR_MS;

    fn policy() -> PlannerPolicy {
        let settings = CoordinatorSettings { user_shards: 1, ..CoordinatorSettings::default() };
        settings.planner_policy(ClusterId(1), [0; 16], Default::default()).unwrap()
    }

    fn apply(state: &mut CoordinatorState, command: CoordinatorCommand) {
        state.apply(state.metadata().index + 1, command).unwrap();
    }

    /// Returns a cluster of four nodes, three of which host its only user shard.
    fn placed_cluster() -> CoordinatorState {
        let mut state = CoordinatorState::default();
        apply(&mut state, CoordinatorCommand::Bootstrap(policy().bootstrap_config));
        for number in 1..=4 {
            apply(&mut state, CoordinatorCommand::Join(join_command(number, number)));
        }
        apply(&mut state, CoordinatorCommand::PlaceShards);
        state
    }

    fn finish(state: &mut CoordinatorState, node: NodeId) {
        let purges = &state.metadata().purges;
        let hosted: Vec<ReplicaId> = purges.replicas.keys().copied().collect();
        let report = PurgeReport::Finished { number: purges.latest, hosted, deleted: Vec::new() };
        apply(state, CoordinatorCommand::RecordPurgeReport { node, report });
    }

    #[test]
    fn a_purge_starts_once_a_day() {
        let mut state = placed_cluster();
        for (now_ms, latest) in [(5, 0), (DAY_MS, 0), (DAY_MS + 5, 1), (DAY_MS + 6, 1), (2 * DAY_MS + 5, 2)] {
            if let Some(command) = due_command(&policy(), state.metadata(), now_ms) {
                apply(&mut state, command);
            }
            assert_eq!(state.metadata().purges.latest, latest, "at {now_ms}");
        }
    }

    #[test]
    fn a_replica_that_is_added_during_a_purge_must_purge_too() {
        let mut state = placed_cluster();
        apply(&mut state, CoordinatorCommand::StartPurge { now_ms: 0, is_partial: false });
        let hosts = state.metadata().purges.pending_nodes();
        let spare = *state.metadata().nodes.keys().find(|node| !hosts.contains(node)).unwrap();
        let shard = state
            .metadata()
            .collections
            .default_collection()
            .shards_in_keyspace(Keyspace::Users)
            .next()
            .unwrap()
            .clone();
        let old = Some(shard.replicas[0].id);
        apply(&mut state, CoordinatorCommand::BeginMove { shard: shard.id, old, to: spare, cause: MoveCause::Command });

        for node in hosts {
            finish(&mut state, node);
        }
        assert_eq!(state.metadata().purges.pending_nodes(), [spare]);
        assert_eq!(state.metadata().purges.completed, 0);
        finish(&mut state, spare);
        assert_eq!(state.metadata().purges.completed, 1);
    }

    #[test]
    fn a_node_that_leaves_without_purging_is_remembered_and_no_longer_holds_up_the_purge() {
        let mut state = placed_cluster();
        apply(&mut state, CoordinatorCommand::StartPurge { now_ms: 0, is_partial: false });
        let hosts = state.metadata().purges.pending_nodes();
        finish(&mut state, hosts[0]);
        finish(&mut state, hosts[1]);

        let mut metadata = ClusterMetadata::clone(state.metadata());
        metadata.nodes.remove(&hosts[2]);
        metadata.update_purge_state();
        assert_eq!(metadata.purges.completed, 1);
        assert_eq!(metadata.purges.removed_nodes, [(hosts[2], 0)].into());
    }

    #[test]
    fn a_failing_or_overdue_purge_is_a_problem() {
        let mut state = placed_cluster();
        apply(&mut state, CoordinatorCommand::StartPurge { now_ms: 0, is_partial: false });
        assert_eq!(problems(state.metadata(), HOUR_MS, HOUR_MS), []);

        let node = state.metadata().purges.pending_nodes()[0];
        let report = PurgeReport::Progress(PurgeProgress { message: "the disk is full".to_owned(), is_failing: true });
        apply(&mut state, CoordinatorCommand::RecordPurgeReport { node, report });
        let failing = problems(state.metadata(), HOUR_MS, HOUR_MS);
        assert!(failing.len() == 1 && failing[0].message.ends_with("the disk is full"), "{failing:?}");

        apply(&mut state, CoordinatorCommand::StartPurge { now_ms: DAY_MS, is_partial: false });
        assert_eq!(problems(state.metadata(), DAY_MS, DAY_MS).len(), 3, "a new purge must not hide an overdue one");
    }

    #[test]
    fn a_purge_from_the_future_is_overdue_by_the_coordinators_own_clock() {
        let mut state = placed_cluster();
        apply(&mut state, CoordinatorCommand::StartPurge { now_ms: 9 * DAY_MS, is_partial: false });
        for (own_ms, problem_count) in [(9 * DAY_MS, 0), (10 * DAY_MS, 3), (DAY_MS, 3)] {
            assert_eq!(problems(state.metadata(), DAY_MS, own_ms).len(), problem_count, "{own_ms}");
        }
    }

    #[test]
    fn expired_data_is_removed_by_every_seventh_purge_and_on_demand() {
        let mut state = placed_cluster();
        apply(&mut state, CoordinatorCommand::StartPurgeSchedule { now_ms: 0 });
        for day in 1..=15 {
            let command = due_command(&policy(), state.metadata(), day * DAY_MS).unwrap();
            apply(&mut state, command);
            let purges = &state.metadata().purges;
            assert_eq!(purges.must_remove_expired(purges.latest, purges.latest - 1), day % 7 == 0, "day {day}");
            assert_eq!(purges.must_remove_expired(1, purges.latest - 1), day == 7, "day {day}");
        }
        assert!(state.metadata().purges.must_remove_expired(8, 13), "a node must make up for a missed full purge");
        apply(&mut state, CoordinatorCommand::StartPurge { now_ms: 15 * DAY_MS, is_partial: false });
        assert!(state.metadata().purges.must_remove_expired(15, 15));
    }
}
