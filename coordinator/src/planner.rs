//! Plans the leader's next commands as a pure function of the state, the leader's observations and the time.
//!
//! Applying a command removes the condition that caused it, so planning again from the resulting state never repeats
//! the command.

use crate::liveness::LivenessTracker;
use crate::metadata::{
    CoordinatorCommand, CoordinatorState, JobAttempt, can_queue_job, can_queue_scheduled_job, expired_live_version,
    expired_uploads, expired_versions, history_limit, is_job_finished, next_deletion_command, superseded_versions,
};
use crate::planner_policy::PlannerPolicy;
use crate::{moves, serving_groups, splits};
use docent_types::cluster_time::{ClusterTime, MAX_CLOCK_SKEW_MS};
use docent_types::collection::{CollectionChange, CollectionState};
use docent_types::metadata::{ClusterMetadata, JobState, ModelState, RegisteredModel, ShardPlacement, TrainingJob};
use docent_types::model_import::ModelUploadChange;
use docent_types::schedule::ScheduleState;
use docent_types::study::StudyState;
use docent_types::{NodeId, ShardId};
use std::time::Duration;

/// A version fails if it is still not on enough replicas after this many stage timeouts.
const MAX_STAGE_TIMEOUTS: u32 = 10;

/// The time of a plan. Timeouts use the monotonic clock; schedules and timestamps use the wall clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanTime {
    /// The clock reading that the leader's observations are compared with.
    pub monotonic: Duration,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
}

/// Returns the commands that are due at `time`, in the order in which they must be proposed.
pub fn next_commands(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    liveness: &LivenessTracker,
    time: PlanTime,
) -> Vec<CoordinatorCommand> {
    let now = time.monotonic;
    let metadata = state.metadata();
    if metadata.cluster.is_none() {
        return vec![CoordinatorCommand::Bootstrap(policy.bootstrap_config.clone())];
    }
    let mut due = Vec::new();
    due.extend(plan_coordinator_registration(policy, metadata));
    due.extend(plan_liveness_changes(policy, metadata, liveness, now));
    due.extend(plan_initial_placement(metadata));
    due.extend(moves::due_commands(policy, metadata, liveness, now));
    due.extend(serving_groups::due_command(policy, metadata, liveness, now));
    due.extend(crate::purges::due_command(policy, metadata, time.wall_ms));
    due.extend(crate::backups::due_command(policy, metadata, time.wall_ms));
    due.extend(plan_job_assignment(policy, state, liveness, now));
    for collection in metadata.collections.iter() {
        if collection.dropped.is_none() {
            due.extend(splits::automatic_split(policy, metadata, collection, liveness));
            due.extend(splits::splits_to_start(policy, collection, liveness));
            due.extend(crate::storage_limits::due_command(collection, liveness));
            let commands = plan_training(policy, state, collection, liveness, time);
            due.extend(commands.into_iter().map(|command| command.in_collection(collection.id)));
        }
    }
    due
}

/// Returns the commands that delete by age, which the leader's clock must not decide alone.
pub(crate) fn due_deletions(metadata: &ClusterMetadata, time: ClusterTime) -> Vec<CoordinatorCommand> {
    metadata.collections.iter().filter_map(|collection| plan_deletion(metadata, collection, time)).collect()
}

fn plan_deletion(
    metadata: &ClusterMetadata,
    collection: &CollectionState,
    time: ClusterTime,
) -> Option<CoordinatorCommand> {
    let Some(dropped) = collection.dropped else {
        if expired_uploads(collection, time.confirmed_ms).is_empty() {
            return None;
        }
        let removal = CoordinatorCommand::ChangeModelUploads {
            change: ModelUploadChange::RemoveExpired,
            now_ms: time.confirmed_ms,
        };
        return Some(removal.in_collection(collection.id));
    };
    let is_in_future = dropped.dropped_ms > time.latest_ms.saturating_add_unsigned(MAX_CLOCK_SKEW_MS);
    if is_in_future {
        let change = CollectionChange::RedateDrop(collection.id);
        return Some(CoordinatorCommand::ChangeCollections { change, now_ms: time.latest_ms });
    }
    let has_grace_period = dropped.delete_at_ms > dropped.dropped_ms;
    let now_ms = if has_grace_period { time.confirmed_ms } else { time.latest_ms };
    next_deletion_command(metadata, collection, now_ms)
}

/// Plans the jobs that one collection queues, and the lifecycle of its versions.
fn plan_training(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    collection: &CollectionState,
    liveness: &LivenessTracker,
    time: PlanTime,
) -> Vec<CoordinatorCommand> {
    let mut due = Vec::new();
    let has_expired_chain = expired_live_version(collection, state.metadata(), time.wall_ms).is_some();
    if has_expired_chain && !collection.is_rolled_back() {
        due.push(CoordinatorCommand::QueueFullRun { now_ms: time.wall_ms });
    } else {
        due.extend(crate::model_updates::due_command(policy, state.metadata(), collection, liveness, time.wall_ms));
    }
    due.extend(plan_scheduled_jobs(collection, liveness, time.wall_ms));
    due.extend(plan_study_trials(collection, time.wall_ms));
    due.extend(plan_model_rollout(policy, state, collection, liveness, time.monotonic));
    if !superseded_versions(collection).is_empty() {
        due.push(CoordinatorCommand::RetireSupersededVersions);
    }
    let staged_max = policy.staged_models_max;
    let records_max = history_limit(state.metadata(), policy.model_records_max as usize) as u32;
    if !expired_versions(collection, staged_max, records_max).is_empty() {
        due.push(CoordinatorCommand::RetireOldVersions { staged_max, records_max });
    }
    due
}

fn plan_coordinator_registration(policy: &PlannerPolicy, metadata: &ClusterMetadata) -> Option<CoordinatorCommand> {
    let registered = metadata.coordinators.values().map(|member| (member.id, member.internal_addr.as_str()));
    let is_up_to_date = registered.eq(policy.coordinators.iter().map(|(id, addr)| (*id, addr.as_str())));
    (!is_up_to_date).then(|| CoordinatorCommand::RegisterCoordinators(policy.coordinators.clone()))
}

fn plan_liveness_changes(
    policy: &PlannerPolicy,
    metadata: &ClusterMetadata,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<CoordinatorCommand> {
    let mut changes = Vec::new();
    for member in metadata.coordinators.values().chain(metadata.nodes.values()) {
        let is_within_timeout = liveness.time_since_last_seen(member.id, now) <= policy.node_timeout;
        // A new leader gives every member a full timeout, but only a heartbeat revives one that is marked as down.
        let has_sign_of_life = member.is_alive || liveness.has_seen(member.id);
        let is_alive = member.id == policy.local_id || (is_within_timeout && has_sign_of_life);
        if is_alive != member.is_alive {
            changes.push((member.id, is_alive));
        }
    }
    (!changes.is_empty()).then_some(CoordinatorCommand::SetAlive(changes))
}

fn plan_initial_placement(metadata: &ClusterMetadata) -> Option<CoordinatorCommand> {
    let expected_nodes = metadata.cluster.as_ref().map_or(0, |cluster| usize::from(cluster.expect_nodes.max(1)));
    (metadata.shards().next().is_none() && alive_nodes(metadata).count() >= expected_nodes)
        .then_some(CoordinatorCommand::PlaceShards)
}

fn alive_nodes(metadata: &ClusterMetadata) -> impl Iterator<Item = NodeId> + '_ {
    metadata.nodes.values().filter(|node| node.is_alive).map(|node| node.id)
}

/// Plans a job for every schedule that is due or has a failure to retry, once its previous job has finished.
fn plan_scheduled_jobs(
    collection: &CollectionState,
    liveness: &LivenessTracker,
    now_ms: i64,
) -> impl Iterator<Item = CoordinatorCommand> {
    let events = liveness.total_event_count(collection);
    let is_due = move |scheduled: &&ScheduleState| {
        let last_job = scheduled.last_job.and_then(|id| collection.jobs.get(&id));
        let is_retry_due = last_job.is_some_and(|job| collection.is_retry_due(job, now_ms));
        can_queue_scheduled_job(collection, scheduled) && (is_retry_due || scheduled.is_due(now_ms, events))
    };
    collection.schedules.values().filter(is_due).map(move |scheduled| CoordinatorCommand::QueueScheduledJob {
        name: scheduled.schedule.name.clone(),
        run: scheduled.runs + 1,
        now_ms,
        events,
    })
}

fn plan_study_trials(collection: &CollectionState, now_ms: i64) -> impl Iterator<Item = CoordinatorCommand> {
    collection.studies.values().filter_map(move |state| plan_study_step(collection, state, now_ms))
}

/// Plans a study's next step: finish the trial whose job has ended, start another, or queue the job with the best
/// settings.
fn plan_study_step(collection: &CollectionState, state: &StudyState, now_ms: i64) -> Option<CoordinatorCommand> {
    let name = state.study.name.clone();
    if let Some(running) = state.trials.iter().position(|trial| !trial.is_finished) {
        let has_job_finished = is_job_finished(collection, state.trials[running].job);
        return has_job_finished.then_some(CoordinatorCommand::FinishTrial { name, trial: running as u32 });
    }

    let has_trials_left = state.trials.len() < state.study.trials as usize;
    let values = if has_trials_left { state.sample_next_trial() } else { state.best_trial()?.values.clone() };
    if !can_queue_job(collection) || state.is_finished() {
        return None;
    }
    Some(CoordinatorCommand::StartTrial { name, trial: state.trials.len() as u32, values, now_ms })
}

/// Reassigns the running job if its driver is down, or fails its attempt if it has stalled. If no job is running,
/// starts one of the next collection in turn, unless the nodes are being upgraded.
fn plan_job_assignment(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<CoordinatorCommand> {
    let metadata = state.metadata();
    if let Some((collection, job)) = metadata.jobs().find(|(_, job)| job.state == JobState::Running) {
        let Some(driver) = job.driver.filter(|&driver| metadata.is_node_alive(driver)) else {
            return assign_job(metadata, collection, job);
        };
        let stalled_for = liveness.time_without_progress(job, now);
        if stalled_for <= policy.job_stall_timeout {
            return None;
        }
        let failure = CoordinatorCommand::FailJobAttempt {
            attempt: JobAttempt { job: job.id, epoch: job.epoch, driver },
            error: format!("no progress for {} s", stalled_for.as_secs()),
            is_retryable: true,
        };
        return Some(failure.in_collection(collection.id));
    }
    let ready = metadata
        .collections
        .active()
        .filter_map(|collection| Some((collection, next_job(policy, collection, liveness, now)?)));
    let (collection, job) = ready.min_by_key(|(collection, job)| {
        // A job that cannot read its shards would only keep the others waiting until it fails.
        let lacks_quorum = collection.shards.values().any(|shard| !has_alive_majority(metadata, shard));
        let has_had_turn = collection.id <= state.last_training_turn();
        // Nodes keep the snapshots of only two jobs, so comparisons must not take turns with each other.
        let is_resumed = job.comparison.is_some() && job.epoch > 0;
        (lacks_quorum, job.is_trial(), !is_resumed, has_had_turn, collection.id)
    })?;
    assign_job(metadata, collection, job)
}

/// Returns the first job in a collection's queue that is due, unless its shards are waiting to be split.
fn next_job<'a>(
    policy: &PlannerPolicy,
    collection: &'a CollectionState,
    liveness: &LivenessTracker,
    now: Duration,
) -> Option<&'a TrainingJob> {
    if !collection.shard_splits.is_empty() {
        return None;
    }
    let is_due = |job: &&TrainingJob| {
        let is_retry = job.epoch > 0 && (job.comparison.is_none() || job.error.is_some());
        !is_retry || liveness.time_without_progress(job, now) >= policy.job_retry_delay
    };
    let waiting = collection.jobs.values().filter(|job| job.state == JobState::Queued);
    let ready = waiting.filter(|job| collection.version_awaited_by(job).is_none()).filter(is_due);
    ready.min_by_key(|job| job.queue_position())
}

fn assign_job(
    metadata: &ClusterMetadata,
    collection: &CollectionState,
    job: &TrainingJob,
) -> Option<CoordinatorCommand> {
    if metadata.has_nodes_of_different_formats() {
        return None;
    }
    let driver = alive_nodes(metadata).next()?;
    Some(CoordinatorCommand::AssignJob { job: job.id, epoch: job.epoch + 1, driver }.in_collection(collection.id))
}

fn has_alive_majority(metadata: &ClusterMetadata, shard: &ShardPlacement) -> bool {
    2 * shard.replicas.iter().filter(|replica| metadata.is_node_alive(replica.node)).count() > shard.replicas.len()
}

fn plan_model_rollout(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    collection: &CollectionState,
    liveness: &LivenessTracker,
    now: Duration,
) -> Vec<CoordinatorCommand> {
    let validated = collection.models.values().filter(|model| model.state == ModelState::Validated);
    let staged = validated.filter_map(|model| {
        let waited = liveness.time_since_validated(collection.id, model.version, now);
        plan_staging(policy, state, collection, model, waited)
    });
    let should_activate = |model: &&RegisteredModel| {
        model.state == ModelState::Staged && model.activate && collection.held_back_reason(model).is_none()
    };
    let activate =
        collection.models.values().rfind(should_activate).map(|model| CoordinatorCommand::AutoActivate(model.version));
    staged.chain(activate).collect()
}

/// Decides whether a validated version becomes staged or fails.
///
/// It is staged once every alive replica has loaded it or, after `stage_timeout`, two voters of each shard (one if
/// the shard has only one). It fails if rejections make that impossible, or if staging takes too long.
fn plan_staging(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    collection: &CollectionState,
    model: &RegisteredModel,
    waited: Duration,
) -> Option<CoordinatorCommand> {
    let metadata = state.metadata();
    if collection.shards.is_empty() {
        return None;
    }
    let rejections: Vec<(NodeId, &str)> = state.version_rejections(collection.id, model.version).collect();
    let find_rejection = |node: NodeId| rejections.iter().find(|(other, _)| *other == node);
    let mut is_everywhere = true;
    let mut is_enough = true;
    for shard in collection.shards.values() {
        let min_staged = shard.replicas.len().min(2);
        let not_rejected = shard.replicas.iter().filter(|replica| find_rejection(replica.node).is_none()).count();
        if not_rejected < min_staged {
            return Some(fail_rejected_model(
                model,
                shard.id,
                shard.replicas.iter().find_map(|replica| find_rejection(replica.node)),
            ));
        }
        let (alive, staged) = count_alive_and_staged(metadata, model, shard);
        // Without the version, the nodes of serving replicas would send all their queries to the voters.
        is_everywhere &= shard
            .serving_replicas
            .iter()
            .all(|replica| !metadata.is_node_alive(replica.node) || model.staged.contains(&(shard.id, replica.node)));
        is_everywhere &= staged >= min_staged && staged == alive;
        is_enough &= staged >= min_staged;
    }
    if is_everywhere || (is_enough && waited > policy.stage_timeout) {
        return Some(CoordinatorCommand::Stage(model.version));
    }
    if waited > policy.stage_timeout * MAX_STAGE_TIMEOUTS {
        let error =
            format!("not on enough replicas after {} s; train again when the nodes are healthy", waited.as_secs());
        return Some(CoordinatorCommand::FailModel { version: model.version, error });
    }
    None
}

/// Returns the number of a shard's voters on alive nodes, and how many of those have staged the version.
fn count_alive_and_staged(
    metadata: &ClusterMetadata,
    model: &RegisteredModel,
    shard: &ShardPlacement,
) -> (usize, usize) {
    let alive = shard.replicas.iter().filter(|replica| metadata.is_node_alive(replica.node));
    let staged = alive.clone().filter(|replica| model.staged.contains(&(shard.id, replica.node)));
    (alive.count(), staged.count())
}

fn fail_rejected_model(
    model: &RegisteredModel,
    shard: ShardId,
    rejection: Option<&(NodeId, &str)>,
) -> CoordinatorCommand {
    let cause = rejection.map_or(String::new(), |(node, error)| format!(": node {node}: {error}"));
    CoordinatorCommand::FailModel {
        version: model.version,
        error: format!("too many replicas of shard {shard} refused it{cause}"),
    }
}

#[cfg(test)]
mod collection_tests;
#[cfg(test)]
pub(crate) mod tests;
