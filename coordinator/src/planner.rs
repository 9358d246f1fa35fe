//! Plans the leader's next actions. Pure: catalog + health + moment -> commands. Applying a command completes it, so
//! replanning from the result never repeats one.

use crate::liveness::LivenessTracker;
use crate::metadata::{
    CoordinatorCommand, CoordinatorState, JobAttempt, can_queue_job, can_queue_scheduled_job, expired_versions,
    is_job_finished,
};
use crate::moves;
use docent_types::metadata::{
    ClusterConfig, ClusterMetadata, JobState, ModelState, RegisteredModel, ShardPlacement, TrainingJob,
};
use docent_types::schedule::ScheduleState;
use docent_types::study::StudyState;
use docent_types::{NodeId, ShardId};
use std::time::Duration;

/// After this many stage time-outs a version that is still not on enough replicas is given up.
const MAX_STAGE_TIMEOUTS: u32 = 10;

/// The settings that planning depends on.
#[derive(Clone, Debug, PartialEq)]
pub struct PlannerPolicy {
    /// This coordinator.
    pub local_id: NodeId,
    /// The identity that a new cluster gets; the id and the key were drawn by this process.
    pub bootstrap_config: ClusterConfig,
    /// The coordinators' ids and addresses.
    pub coordinators: Vec<(NodeId, String)>,
    /// Silence after which a member counts as dead.
    pub node_timeout: Duration,
    /// Wait for the last replicas to stage a version.
    pub stage_timeout: Duration,
    /// Pause before a failed job's next attempt.
    pub job_retry_delay: Duration,
    /// Silence after which a running attempt has failed.
    pub job_stall_timeout: Duration,
    /// Staged versions that stay beside the live one.
    pub staged_models_max: u32,
    /// Records of retired and failed versions that stay.
    pub model_records_max: u32,
    /// Shards whose replicas change at the same time.
    pub moves_in_flight_max: usize,
    /// A node that is dead for so long is given up: its replicas are made anew on others.
    pub repair_after: Duration,
    /// Whether replicas move only to even the load.
    pub auto_balance: bool,
}

/// A moment: by the monotonic clock of this process, and by its wall clock, on which only schedules go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlanTime {
    /// The clock reading that health timestamps are compared with.
    pub monotonic: Duration,
    /// Milliseconds since 1970.
    pub wall_ms: i64,
}

/// The commands that are due at a moment, in order.
pub fn next_commands(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    health: &LivenessTracker,
    moment: PlanTime,
) -> Vec<CoordinatorCommand> {
    let now = moment.monotonic;
    let catalog = state.metadata();
    if catalog.cluster.is_none() {
        return vec![CoordinatorCommand::Bootstrap(policy.bootstrap_config.clone())];
    }
    let mut due = Vec::new();
    due.extend(plan_coordinator_registration(policy, catalog));
    due.extend(plan_liveness_changes(policy, catalog, health, now));
    due.extend(plan_initial_placement(catalog));
    due.extend(moves::due_commands(policy, catalog, health, now));
    due.extend(plan_scheduled_jobs(catalog, health, moment.wall_ms));
    due.extend(plan_study_trials(catalog, moment.wall_ms));
    due.extend(plan_job_assignment(policy, catalog, health, now));
    due.extend(plan_model_rollout(policy, state, health, now));
    if !expired_versions(catalog, policy.staged_models_max, policy.model_records_max).is_empty() {
        let (staged_max, records_max) = (policy.staged_models_max, policy.model_records_max);
        due.push(CoordinatorCommand::RetireOldVersions { staged_max, records_max });
    }
    due
}

fn plan_coordinator_registration(policy: &PlannerPolicy, catalog: &ClusterMetadata) -> Option<CoordinatorCommand> {
    let known = catalog.coordinators.values().map(|member| (member.id, member.internal_addr.as_str()));
    let is_known = known.eq(policy.coordinators.iter().map(|(id, addr)| (*id, addr.as_str())));
    (!is_known).then(|| CoordinatorCommand::RegisterCoordinators(policy.coordinators.clone()))
}

fn plan_liveness_changes(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    health: &LivenessTracker,
    now: Duration,
) -> Option<CoordinatorCommand> {
    let members = catalog.coordinators.values().chain(catalog.nodes.values());
    let changes = members.filter_map(|member| {
        let is_alive = member.id == policy.local_id
            || health.time_since_last_seen(member.id, now) <= policy.node_timeout
                && (member.is_alive || health.has_seen(member.id));
        (is_alive != member.is_alive).then_some((member.id, is_alive))
    });
    let changes: Vec<_> = changes.collect();
    (!changes.is_empty()).then_some(CoordinatorCommand::SetAlive(changes))
}

fn plan_initial_placement(catalog: &ClusterMetadata) -> Option<CoordinatorCommand> {
    let wanted = catalog.cluster.as_ref().map_or(0, |cluster| usize::from(cluster.expect_nodes.max(1)));
    (catalog.shards.is_empty() && alive_nodes(catalog).count() >= wanted).then_some(CoordinatorCommand::PlaceShards)
}

fn alive_nodes(catalog: &ClusterMetadata) -> impl Iterator<Item = NodeId> + '_ {
    catalog.nodes.values().filter(|node| node.is_alive).map(|node| node.id)
}

fn is_alive(catalog: &ClusterMetadata, node: NodeId) -> bool {
    catalog.nodes.get(&node).is_some_and(|node| node.is_alive)
}

/// The next job of every schedule that is due and whose last job is over.
fn plan_scheduled_jobs(
    catalog: &ClusterMetadata,
    health: &LivenessTracker,
    now_ms: i64,
) -> impl Iterator<Item = CoordinatorCommand> {
    let events = health.total_event_count(catalog);
    let is_due = move |scheduled: &&ScheduleState| {
        can_queue_scheduled_job(catalog, scheduled) && scheduled.is_due(now_ms, events)
    };
    catalog.schedules.values().filter(is_due).map(move |scheduled| CoordinatorCommand::QueueScheduledJob {
        name: scheduled.schedule.name.clone(),
        run: scheduled.runs + 1,
        now_ms,
        events,
    })
}

/// The next command for each study: end the trial whose job is over, start another, or queue the job with the best
/// settings.
fn plan_study_trials(catalog: &ClusterMetadata, now_ms: i64) -> impl Iterator<Item = CoordinatorCommand> {
    let next = move |studied: &StudyState| {
        let (name, trial) = (studied.study.name.clone(), studied.trials.len() as u32);
        if let Some(open) = studied.trials.iter().position(|trial| !trial.is_finished) {
            let is_over = is_job_finished(catalog, studied.trials[open].job);
            return is_over.then_some(CoordinatorCommand::FinishTrial { name, trial: open as u32 });
        }
        let values = match studied.trials.len() < studied.study.trials as usize {
            true => studied.sample_next_trial(),
            false => studied.best_trial()?.values.clone(),
        };
        (can_queue_job(catalog) && !studied.is_finished()).then_some(CoordinatorCommand::StartTrial {
            name,
            trial,
            values,
            now_ms,
        })
    };
    catalog.studies.values().filter_map(next)
}

/// The running job goes first: it is taken from a dead or silent driver. Without one the oldest waiting job starts.
fn plan_job_assignment(
    policy: &PlannerPolicy,
    catalog: &ClusterMetadata,
    health: &LivenessTracker,
    now: Duration,
) -> Option<CoordinatorCommand> {
    let assign = |job: &TrainingJob| {
        let driver = alive_nodes(catalog).next()?;
        Some(CoordinatorCommand::AssignJob { job: job.id, epoch: job.epoch + 1, driver })
    };
    if let Some(job) = catalog.jobs.values().find(|job| job.state == JobState::Running) {
        let driver = job.driver.filter(|&driver| is_alive(catalog, driver));
        let Some(driver) = driver else { return assign(job) };
        let silent = health.time_without_progress(job, now);
        return (silent > policy.job_stall_timeout).then(|| CoordinatorCommand::FailJobAttempt {
            attempt: JobAttempt { job: job.id, epoch: job.epoch, driver },
            error: format!("no progress for {} s", silent.as_secs()),
            is_retryable: true,
        });
    }
    let is_due =
        |job: &&TrainingJob| job.epoch == 0 || health.time_without_progress(job, now) >= policy.job_retry_delay;
    let mut waiting = catalog.jobs.values().filter(|job| job.state == JobState::Queued);
    waiting.find(is_due).and_then(assign)
}

fn plan_model_rollout(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    health: &LivenessTracker,
    now: Duration,
) -> Vec<CoordinatorCommand> {
    let catalog = state.metadata();
    let validated = catalog.models.values().filter(|model| model.state == ModelState::Validated);
    let staged = validated
        .filter_map(|model| plan_staging(policy, state, model, health.time_since_validated(model.version, now)));
    let is_wished = |model: &&RegisteredModel| {
        model.state == ModelState::Staged && model.activate && catalog.held_back_reason(model).is_none()
    };
    let activate =
        catalog.models.values().rfind(is_wished).map(|model| CoordinatorCommand::AutoActivate(model.version));
    staged.chain(activate).collect()
}

/// A version is staged when every alive replica of every shard has it, or after a time-out at least two of each shard (one where
/// there is one). It fails when refusals make that impossible, or when it takes too long altogether.
fn plan_staging(
    policy: &PlannerPolicy,
    state: &CoordinatorState,
    model: &RegisteredModel,
    waits: Duration,
) -> Option<CoordinatorCommand> {
    let catalog = state.metadata();
    if catalog.shards.is_empty() {
        return None;
    }
    let refused: Vec<(NodeId, &str)> = state.version_rejections(model.version).collect();
    let has_refused = |node: NodeId| refused.iter().find(|(other, _)| *other == node);
    let mut is_everywhere = true;
    let mut is_enough = true;
    for shard in catalog.shards.values() {
        let floor = shard.replicas.len().min(2);
        let willing = shard.replicas.iter().filter(|replica| has_refused(replica.node).is_none()).count();
        if willing < floor {
            return Some(fail_rejected_model(
                model,
                shard.id,
                shard.replicas.iter().find_map(|replica| has_refused(replica.node)),
            ));
        }
        let (alive, staged) = count_alive_and_staged(catalog, model, shard);
        is_everywhere &= staged >= floor && staged == alive;
        is_enough &= staged >= floor;
    }
    if is_everywhere || is_enough && waits > policy.stage_timeout {
        return Some(CoordinatorCommand::Stage(model.version));
    }
    let error =
        || format!("not on enough replicas after {} s; train again when the nodes are healthy", waits.as_secs());
    (waits > policy.stage_timeout * MAX_STAGE_TIMEOUTS)
        .then(|| CoordinatorCommand::FailModel { version: model.version, error: error() })
}

/// Replicas of a shard on alive nodes, and how many of those staged the version.
fn count_alive_and_staged(
    catalog: &ClusterMetadata,
    model: &RegisteredModel,
    shard: &ShardPlacement,
) -> (usize, usize) {
    let alive = shard.replicas.iter().filter(|replica| is_alive(catalog, replica.node));
    let staged = alive.clone().filter(|replica| model.staged.contains(&(shard.id, replica.node)));
    (alive.count(), staged.count())
}

fn fail_rejected_model(
    model: &RegisteredModel,
    shard: ShardId,
    refusal: Option<&(NodeId, &str)>,
) -> CoordinatorCommand {
    let why = refusal.map_or(String::new(), |(node, error)| format!(": node {node}: {error}"));
    CoordinatorCommand::FailModel {
        version: model.version,
        error: format!("too many replicas of shard {shard} refused it{why}"),
    }
}

#[cfg(test)]
pub(crate) mod tests;
