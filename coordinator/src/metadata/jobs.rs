//! The lifecycle of a training job: `queued -> running -> succeeded | failed | cancelled`.
//!
//! The cluster runs one job at a time. Each attempt has a higher epoch, which fences off the drivers of earlier ones.

use super::collections::{check_not_dropped, history_limit};
use super::{
    ApplyResult, CollectionEditor, CommandEffect, CommandOutput, JobAttempt, conflict, not_bootstrapped, not_found,
};
use docent_types::collection::CollectionState;
use docent_types::metadata::{self, ClusterMetadata, JobState, MAX_QUEUED_JOBS, TrainingJob};
use docent_types::training::{AlgorithmSettings, TrainSettings};
use docent_types::{Error, ErrorKind, NodeId};

/// A job fails after this many attempts have reported a failure.
pub const MAX_FAILED_ATTEMPTS: u32 = 3;
/// The maximum number of attempts of a job, including those whose driver died. This stops a job that crashes its
/// drivers. A comparison has as many for each candidate.
pub const MAX_JOB_EPOCHS: u64 = 10;
/// The number of finished jobs whose records are retained.
const MAX_FINISHED_JOBS: usize = 100;
/// The number of jobs whose progress history is retained. It is small because every update sends the whole collection
/// to every node.
const MAX_PROGRESS_HISTORIES: usize = 10;
/// The maximum number of samples in one job's progress history.
const MAX_PROGRESS_STEPS: usize = 128;

impl CollectionEditor<'_> {
    pub(super) fn queue_job(&mut self, settings: TrainSettings, now_ms: i64) -> ApplyResult {
        settings.validate()?;
        if self.cluster.cluster.is_none() {
            return Err(not_bootstrapped());
        }
        if self.collection.shards.is_empty() {
            return Err(shards_not_placed(self.cluster));
        }
        check_not_dropped(&self.collection)?;
        if !can_queue_job(&self.collection) {
            return Err(Error::overloaded(
                format!("{MAX_QUEUED_JOBS} jobs are already queued; cancel one or wait"),
                10_000,
            ));
        }
        let mut job = TrainingJob {
            id: self.last_job_id + 1,
            state: JobState::Queued,
            settings,
            requested_algorithm: None,
            full_run_reason: None,
            epoch: 0,
            driver: None,
            progress: None,
            error: None,
            version: None,
            created_ms: now_ms,
            schema_revision: self.collection.schema.revision,
            low_cpu_shares: Default::default(),
            is_daily: false,
            comparison: None,
        };
        // The job fails rather than the command, so that a schedule shows the reason and waits for its next turn.
        if let Err(error) = self.collection.resolve_imports(&mut job.settings) {
            job.state = JobState::Failed;
            job.error = Some(error.message);
        }
        self.accept_named_parent(&mut job)?;
        self.last_job_id = job.id;
        self.collection_mut().jobs.insert(job.id, job.clone());
        self.evict_finished_jobs();
        Ok(CommandEffect::Changed(CommandOutput::Job(Box::new(job))))
    }

    pub(super) fn assign_job(&mut self, id: u64, epoch: u64, driver: NodeId) -> ApplyResult {
        let job = self.job(id)?;
        if job.state.is_finished() || epoch != job.epoch + 1 {
            return Err(conflict(format!(
                "job {id} is {} at epoch {}; it cannot start epoch {epoch}",
                job_state_name(job.state),
                job.epoch
            )));
        }
        if let Some((_, other)) =
            self.cluster.jobs().find(|(_, other)| other.state == JobState::Running && other.id != id)
        {
            return Err(conflict(format!("job {} is running; job {id} has to wait", other.id)));
        }
        if let Some((shard, _)) = self.collection.shard_splits.iter().find(|(_, split)| split.has_started()) {
            return Err(conflict(format!("shard {shard} is being split; job {id} has to wait")));
        }
        if !self.cluster.nodes.contains_key(&driver) {
            return Err(not_found(format!("node {driver} does not exist; it cannot drive job {id}")));
        }
        self.collection_mut().progress_history.remove(&id);
        let mut job = self.job(id)?.clone();
        job.progress = None;
        job.low_cpu_shares.clear();
        let max_epochs =
            MAX_JOB_EPOCHS * job.comparison.as_ref().map_or(1, |compared| compared.candidates.len() as u64);
        if epoch > max_epochs {
            job.state = JobState::Failed;
            job.driver = None;
            let last_error = job.error.take().unwrap_or_else(|| "the nodes that ran it went down".to_owned());
            job.error = Some(format!("gave up after {max_epochs} attempts: {last_error}"));
        } else {
            job.state = JobState::Running;
            job.epoch = epoch;
            job.driver = Some(driver);
            self.settle_parent(&mut job);
        }
        *self.job_mut(id)? = job.clone();
        Ok(CommandEffect::Changed(CommandOutput::Job(Box::new(job))))
    }

    pub(super) fn record_job_step(&mut self, attempt: JobAttempt, step: metadata::ProgressSample) -> ApplyResult {
        self.job_for_attempt(attempt)?;
        self.job_mut(attempt.job)?.progress = Some(step.progress.clone());
        let max_histories = history_limit(self.cluster, MAX_PROGRESS_HISTORIES);
        let histories = &mut self.collection_mut().progress_history;
        append_progress_step(histories.entry(attempt.job).or_default(), step);
        while histories.len() > max_histories {
            histories.pop_first();
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn set_low_cpu_share(&mut self, attempt: JobAttempt, node: NodeId, percent: Option<u8>) -> ApplyResult {
        self.job_for_attempt(attempt)?;
        if !self.cluster.nodes.contains_key(&node) {
            return Err(not_found(format!("node {node} does not exist")));
        }
        let shares = &mut self.job_mut(attempt.job)?.low_cpu_shares;
        match percent {
            Some(percent) => shares.insert(node, percent),
            None => shares.remove(&node),
        };
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Stores the data-dependent settings. Only the first report counts, so retries and later attempts use the same
    /// values.
    pub(super) fn resolve_job_settings(&mut self, attempt: JobAttempt, algorithm: AlgorithmSettings) -> ApplyResult {
        let settings = TrainSettings { algorithm, ..self.job_for_attempt(attempt)?.settings.clone() };
        if settings.algorithm.is_unresolved() {
            return Err(Error::invalid("algorithm", "a setting has not been derived from the data yet"));
        }
        settings.validate()?;
        let job = self.job_mut(attempt.job)?;
        if !job.settings.algorithm.is_unresolved() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        if job.requested_algorithm.is_none() {
            job.requested_algorithm = Some(job.settings.algorithm.clone());
        }
        job.settings = settings;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn fail_job_attempt(&mut self, attempt: JobAttempt, error: String, is_retryable: bool) -> ApplyResult {
        self.job_for_attempt(attempt)?;
        let failures = self.bookkeeping.job_failure_counts.entry(attempt.job).or_default();
        *failures += 1;
        let should_retry = is_retryable && *failures < MAX_FAILED_ATTEMPTS;
        let job = self.job_mut(attempt.job)?;
        job.state = if should_retry { JobState::Queued } else { JobState::Failed };
        job.driver = None;
        job.progress = None;
        job.error = Some(error);
        let job = job.clone();
        Ok(CommandEffect::Changed(CommandOutput::Job(Box::new(job))))
    }

    pub(super) fn cancel_job(&mut self, id: u64) -> ApplyResult {
        let job = self.job(id)?;
        match job.state {
            JobState::Cancelled => Ok(CommandEffect::Unchanged(CommandOutput::Job(Box::new(job.clone())))),
            JobState::Succeeded | JobState::Failed => {
                Err(conflict(format!("job {id} has {} already; there is nothing to cancel", job_state_name(job.state))))
            }
            JobState::Queued | JobState::Running => {
                let job = self.job_mut(id)?;
                job.state = JobState::Cancelled;
                job.driver = None;
                let job = job.clone();
                Ok(CommandEffect::Changed(CommandOutput::Job(Box::new(job))))
            }
        }
    }

    /// Returns the running job of `attempt`, or `Conflict` if the attempt is not the current one and its driver must
    /// stop.
    pub(super) fn job_for_attempt(&self, attempt: JobAttempt) -> Result<&TrainingJob, Error> {
        let job = self.job(attempt.job)?;
        if job.state == JobState::Running && job.epoch == attempt.epoch && job.driver == Some(attempt.driver) {
            return Ok(job);
        }
        Err(conflict(format!(
            "job {} is {} at epoch {}; node {} no longer drives it at epoch {}",
            job.id,
            job_state_name(job.state),
            job.epoch,
            attempt.driver,
            attempt.epoch
        )))
    }

    pub(super) fn job(&self, id: u64) -> Result<&TrainingJob, Error> {
        self.collection.jobs.get(&id).ok_or_else(|| not_found(format!("there is no job {id}")))
    }

    pub(super) fn job_mut(&mut self, id: u64) -> Result<&mut TrainingJob, Error> {
        self.collection_mut().jobs.get_mut(&id).ok_or_else(|| not_found(format!("there is no job {id}")))
    }

    fn evict_finished_jobs(&mut self) {
        let finished = self.collection.jobs.values().filter(|job| job.state.is_finished());
        let finished: Vec<u64> = finished.map(|job| job.id).collect();
        for id in finished.iter().take(finished.len().saturating_sub(history_limit(self.cluster, MAX_FINISHED_JOBS))) {
            self.collection_mut().jobs.remove(id);
            self.collection_mut().progress_history.remove(id);
            self.bookkeeping.job_failure_counts.remove(id);
        }
    }
}

/// Appends a sample to a progress history, replacing the previous sample of the same step, phase and epoch.
///
/// A history that grows too long drops every second sample, except for the first and last of each phase.
fn append_progress_step(history: &mut Vec<metadata::ProgressSample>, step: metadata::ProgressSample) {
    match history.last_mut() {
        Some(last)
            if last.progress.step == step.progress.step
                && last.progress.phase == step.progress.phase
                && last.progress.epoch == step.progress.epoch =>
        {
            *last = step
        }
        _ => history.push(step),
    }
    if history.len() <= MAX_PROGRESS_STEPS {
        return;
    }

    let phase_at = |index: usize| history.get(index).map(|step| &step.progress.phase);
    let is_phase_boundary =
        |index: usize| phase_at(index - 1) != phase_at(index) || phase_at(index + 1) != phase_at(index);
    let retain_flags: Vec<bool> =
        (0..history.len()).map(|index| index.is_multiple_of(2) || is_phase_boundary(index)).collect();
    let mut retain_flags = retain_flags.into_iter();
    history.retain(|_| retain_flags.next().unwrap_or(true));

    // With very many phases, dropping every second sample is not enough, so the oldest samples are dropped too.
    history.drain(..history.len().saturating_sub(MAX_PROGRESS_STEPS));
}

/// Returns true if shards are placed and the queue has room for another job.
pub(crate) fn can_queue_job(collection: &CollectionState) -> bool {
    !collection.shards.is_empty() && !collection.is_job_queue_full()
}

/// Builds the error for requests that arrive before the initial placement.
pub(super) fn shards_not_placed(metadata: &ClusterMetadata) -> Error {
    let expected = metadata.cluster.as_ref().map_or(0, |cluster| cluster.expect_nodes);
    let alive = metadata.nodes.values().filter(|node| node.is_alive).count();
    Error::new(
        ErrorKind::Unavailable,
        format!("the cluster has no shards yet: {alive} of {expected} nodes are up; start the others"),
    )
}

pub(super) fn job_state_name(state: JobState) -> &'static str {
    match state {
        JobState::Queued => "queued",
        JobState::Running => "running",
        JobState::Succeeded => "succeeded",
        JobState::Failed => "failed",
        JobState::Cancelled => "cancelled",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::CoordinatorCommand;
    use crate::metadata::property_tests::{MetadataFixture, trained_model};
    use docent_types::metadata::JobProgress;
    use docent_types::training::SettingValue;

    #[test]
    fn data_dependent_settings_are_resolved_once_and_stored_with_the_version() {
        let mut log = MetadataFixture::with_nodes(2);
        let open = AlgorithmSettings { data_dependent_keys: vec!["weight".into()], ..AlgorithmSettings::default() };
        let settings = TrainSettings { algorithm: open.clone(), ..TrainSettings::default() };
        log.expect_ok(CoordinatorCommand::QueueJob { settings, now_ms: 0 });
        let driver = NodeId(101);
        log.expect_ok(CoordinatorCommand::AssignJob { job: 1, epoch: 1, driver });
        let settings_with_weight = |weight| AlgorithmSettings {
            values: [("weight".into(), SettingValue::Integer(weight))].into(),
            ..open.clone()
        };
        let mut resolve_settings = |epoch, algorithm: AlgorithmSettings| {
            let attempt = JobAttempt { job: 1, epoch, driver };
            log.apply(CoordinatorCommand::ResolveJobSettings { attempt, algorithm }).map_err(|error| error.kind)
        };
        assert_eq!(
            resolve_settings(1, open.clone()),
            Err(ErrorKind::Invalid),
            "settings that are still unresolved should be rejected"
        );
        assert_eq!(
            resolve_settings(2, settings_with_weight(50)),
            Err(ErrorKind::Conflict),
            "settings from another attempt should be rejected"
        );
        assert_eq!(resolve_settings(1, settings_with_weight(50)), Ok(CommandOutput::Done));
        assert_eq!(
            resolve_settings(1, settings_with_weight(500)),
            Ok(CommandOutput::Done),
            "resolving the settings a second time should be ignored"
        );
        let attempt = JobAttempt { job: 1, epoch: 1, driver };
        log.expect_ok(CoordinatorCommand::RegisterModel { attempt, trained: trained_model(), now_ms: 0 });
        assert_eq!(log.collection().models[&1].settings.algorithm, settings_with_weight(50));
    }

    fn sample(phase: &str, epoch: u32) -> metadata::ProgressSample {
        let progress = JobProgress { phase: phase.into(), epoch, ..JobProgress::default() };
        metadata::ProgressSample { progress, ..Default::default() }
    }

    #[test]
    fn a_progress_history_keeps_two_steps_that_end_in_the_same_phase_and_epoch() {
        let mut history = vec![sample("count_pairs", 8)];
        let mut next_step = sample("count_pairs", 8);
        next_step.progress.step += 1;
        append_progress_step(&mut history, next_step);
        assert_eq!(history.len(), 2);
    }

    #[test]
    fn a_progress_history_has_the_last_sample_of_each_epoch_and_stays_short() {
        let mut history = Vec::new();
        let early = metadata::ProgressSample { waited_seconds: 1.0, ..sample("train", 1) };
        for step in [sample("load", 0), early, sample("train", 1), sample("train", 2)] {
            append_progress_step(&mut history, step);
        }
        assert_eq!(history, [sample("load", 0), sample("train", 1), sample("train", 2)]);
        for epoch in 3..=1_000 {
            append_progress_step(&mut history, sample("train", epoch));
        }
        append_progress_step(&mut history, sample("publish", 0));
        assert!((MAX_PROGRESS_STEPS / 2..=MAX_PROGRESS_STEPS).contains(&history.len()), "{}", history.len());
        let history_contains = |phase: &str, epoch| history.contains(&sample(phase, epoch));
        assert!(
            history_contains("load", 0)
                && history_contains("train", 1)
                && history_contains("train", 1_000)
                && history_contains("publish", 0)
        );
        assert!(
            history.windows(2).all(|pair| pair[0].progress.phase != pair[1].progress.phase
                || pair[0].progress.epoch < pair[1].progress.epoch)
        );
        for n in 0..1_000 {
            append_progress_step(&mut history, sample(&n.to_string(), 0));
        }
        assert_eq!(history.len(), MAX_PROGRESS_STEPS);
    }
}
