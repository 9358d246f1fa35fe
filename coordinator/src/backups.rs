//! Schedules backups, chooses the node that takes each one, and detects those that fail or are overdue.

use crate::metadata::CoordinatorCommand;
use crate::planner_policy::PlannerPolicy;
use docent_types::NodeId;
use docent_types::backup::BackupReport;
use docent_types::backup::schedule::{BackupActivity, BackupActivityChange, BackupSchedule};
use docent_types::health::{HealthProblem, HealthProblemKind};
use docent_types::metadata::ClusterMetadata;

/// The pause after the first failed attempt. It doubles with each further one, up to the schedule's interval.
const FIRST_RETRY_PAUSE_S: u64 = 10;
const MAX_RETRY_PAUSE_S: u64 = 3_600;
/// A backup is overdue after two intervals and this time, which keeps one slow backup from raising the problem.
const OVERDUE_MARGIN_S: u64 = 60;

/// Returns the command that is due at `now_ms`, if any.
pub(crate) fn due_command(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    now_ms: i64,
) -> Option<CoordinatorCommand> {
    let change = due_change(policy.backup_schedule, metadata, now_ms)?;
    Some(CoordinatorCommand::RecordBackupReport(BackupReport::Activity(change)))
}

fn due_change(
    configured: Option<BackupSchedule>,
    metadata: &ClusterMetadata,
    now_ms: i64,
) -> Option<BackupActivityChange> {
    let activity = &metadata.backups.activity;
    if activity.schedule != configured {
        return Some(BackupActivityChange::SetSchedule { schedule: configured, now_ms });
    }
    let schedule = configured?;
    if let Some(attempt) = activity.running_attempt() {
        if available_nodes(metadata).any(|node| node == attempt.node) {
            return None;
        }
        let error = Some("the node went down or lost its backup_dir during the backup".to_owned());
        return Some(BackupActivityChange::FinishAttempt { number: attempt.number, error, now_ms, kept: Vec::new() });
    }
    if metadata.shards().next().is_none() || !is_attempt_due(schedule, activity, now_ms) {
        return None;
    }
    let node = choose_node(metadata)?;
    Some(BackupActivityChange::StartAttempt { number: activity.next_attempt_number(), node, now_ms })
}

fn is_attempt_due(schedule: BackupSchedule, activity: &BackupActivity, now_ms: i64) -> bool {
    if let Some(failure) = &activity.failure {
        let doubled_s = FIRST_RETRY_PAUSE_S.saturating_mul(2u64.saturating_pow(failure.count.saturating_sub(1)));
        let pause_s = doubled_s.min(MAX_RETRY_PAUSE_S).min(schedule.interval_s);
        return seconds_between(failure.failed_ms, now_ms) >= pause_s;
    }
    activity.last_attempt.is_none_or(|attempt| seconds_between(attempt.started_ms, now_ms) >= schedule.interval_s)
}

/// Ignores the order of the two times. One that lies far in the future came from a wrong clock, and must not suspend
/// the schedule.
fn seconds_between(first_ms: i64, second_ms: i64) -> u64 {
    first_ms.abs_diff(second_ms) / 1_000
}

/// Iterates over the nodes that are up and have a `backup_dir`, in the order of their ids.
fn available_nodes(metadata: &ClusterMetadata) -> impl Iterator<Item = NodeId> + '_ {
    metadata.backups.list_writers.keys().copied().filter(|node| metadata.is_node_alive(*node))
}

/// Keeps the node of the last attempt if that succeeded, and otherwise takes the nodes in turn.
fn choose_node(metadata: &ClusterMetadata) -> Option<NodeId> {
    let activity = &metadata.backups.activity;
    let previous = activity.last_attempt.map(|attempt| attempt.node);
    let is_next =
        |node: &NodeId| if activity.failure.is_some() { Some(*node) > previous } else { Some(*node) >= previous };
    available_nodes(metadata).find(is_next).or_else(|| available_nodes(metadata).next())
}

/// Reports a scheduled backup that has failed, and one that is overdue at `now_ms`.
pub(crate) fn problems(metadata: &ClusterMetadata, now_ms: i64) -> Vec<HealthProblem> {
    let failed = metadata.backups.activity.failure.as_ref().map(|failure| HealthProblem {
        kind: HealthProblemKind::BackupFailed,
        shard: None,
        member: Some(failure.node),
        message: format!(
            "the scheduled backup failed on node {} ({} in a row) and will be tried again: {}",
            failure.node, failure.count, failure.message
        ),
        collection: None,
    });
    failed.into_iter().chain(overdue_problem(metadata, now_ms)).collect()
}

fn overdue_problem(metadata: &ClusterMetadata, now_ms: i64) -> Option<HealthProblem> {
    let activity = &metadata.backups.activity;
    let interval_s = activity.schedule?.interval_s;
    let last_success_ms = activity.last_success.as_ref().map_or(0, |backup| backup.finished_ms);
    let waited_s = seconds_between(last_success_ms, now_ms).min(seconds_between(activity.scheduled_since_ms, now_ms));
    if waited_s <= interval_s.saturating_mul(2).saturating_add(OVERDUE_MARGIN_S) {
        return None;
    }
    let cause = if let Some(attempt) = activity.running_attempt() {
        let running_s = seconds_between(attempt.started_ms, now_ms);
        format!("node {} has been taking one, or waiting for the cluster to have data, for {running_s} s", attempt.node)
    } else if available_nodes(metadata).next().is_none() {
        "no node that is up has a backup_dir".to_owned()
    } else {
        "the attempts keep failing".to_owned()
    };
    let message =
        format!("no backup has succeeded for {waited_s} s, although one is due every {interval_s} s: {cause}");
    Some(HealthProblem { kind: HealthProblemKind::BackupOverdue, shard: None, member: None, message, collection: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::property_tests::MetadataFixture;
    use docent_types::backup::schedule::CompletedBackup;

    const HOURLY: Option<BackupSchedule> = Some(BackupSchedule { interval_s: 3_600, retention_s: 86_400 });
    const HOUR_MS: i64 = 3_600_000;

    /// Returns a cluster whose nodes 101 and 102 have a `backup_dir`.
    fn cluster() -> ClusterMetadata {
        let mut metadata = ClusterMetadata::clone(MetadataFixture::with_nodes(2).state.metadata());
        metadata.backups.list_writers.extend([(NodeId(101), None), (NodeId(102), None)]);
        metadata
    }

    /// Applies everything that is due, and returns the node that is then taking a backup.
    fn plan(metadata: &mut ClusterMetadata, now_ms: i64) -> Option<u64> {
        while let Some(change) = due_change(HOURLY, metadata, now_ms) {
            metadata.backups.activity.apply(change);
        }
        metadata.backups.activity.running_attempt().map(|attempt| attempt.node.0)
    }

    fn succeed(metadata: &mut ClusterMetadata, number: u64, now_ms: i64) {
        let change = BackupActivityChange::FinishAttempt { number, error: None, now_ms, kept: Vec::new() };
        metadata.backups.activity.apply(change);
    }

    fn problem_kinds(metadata: &ClusterMetadata, now_ms: i64) -> Vec<HealthProblemKind> {
        problems(metadata, now_ms).iter().map(|problem| problem.kind).collect()
    }

    #[test]
    fn a_backup_starts_at_once_and_then_after_each_interval() {
        let mut metadata = cluster();
        assert_eq!(plan(&mut metadata, 0), Some(101));
        succeed(&mut metadata, 1, 5_000);
        assert_eq!(plan(&mut metadata, HOUR_MS - 1), None);
        assert_eq!(plan(&mut metadata, HOUR_MS), Some(101));
    }

    #[test]
    fn another_node_takes_over_from_one_that_dies() {
        let mut metadata = cluster();
        plan(&mut metadata, 0);
        metadata.nodes.get_mut(&NodeId(101)).unwrap().is_alive = false;
        assert_eq!(plan(&mut metadata, 1_000), None);
        assert_eq!(plan(&mut metadata, 11_000), Some(102));
        succeed(&mut metadata, 1, 12_000);
        assert_eq!(problem_kinds(&metadata, 12_000), [HealthProblemKind::BackupFailed], "a late report was accepted");
        succeed(&mut metadata, 2, 13_000);
        assert_eq!(problem_kinds(&metadata, 13_000), []);
    }

    #[test]
    fn a_backup_is_overdue_after_two_intervals_until_any_backup_succeeds() {
        let mut metadata = cluster();
        metadata.backups.list_writers.clear();
        plan(&mut metadata, 0);
        assert_eq!(problem_kinds(&metadata, 2 * HOUR_MS), []);
        assert!(problems(&metadata, 3 * HOUR_MS)[0].message.ends_with("no node that is up has a backup_dir"));

        let backup = CompletedBackup { location: "manual".to_owned(), bytes: 1, finished_ms: 3 * HOUR_MS };
        metadata.backups.activity.apply(BackupActivityChange::RecordBackup(backup));
        assert_eq!(problem_kinds(&metadata, 3 * HOUR_MS), []);
    }

    #[test]
    fn a_schedule_that_was_set_in_the_future_makes_no_recent_backup_overdue() {
        let mut metadata = cluster();
        plan(&mut metadata, 1_000 * HOUR_MS);
        let backup = CompletedBackup { location: "recent".to_owned(), bytes: 1, finished_ms: 3 * HOUR_MS };
        metadata.backups.activity.apply(BackupActivityChange::RecordBackup(backup));
        assert_eq!(problem_kinds(&metadata, 4 * HOUR_MS), []);
        assert_eq!(problem_kinds(&metadata, 6 * HOUR_MS), [HealthProblemKind::BackupOverdue]);
    }
}
