//! Tests of the choice of a job's parent, and of the age limit of a chain of versions.

use super::*;
use crate::metadata::property_tests::{MetadataFixture, trained_model};
use crate::metadata::{CoordinatorCommand, JobAttempt};
use docent_proto::internal::coordinator::TrainedModel;
use docent_types::quality::LIVE_COMPARISON_METRICS;
use docent_types::training::{AlgorithmSettings, SettingValue};
use docent_types::{ErrorKind, NodeId};

const HOUR_MS: i64 = 3_600_000;
const DRIVER: NodeId = NodeId(101);

fn settings(values: &[(&str, SettingValue)]) -> TrainSettings {
    let values = values.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect();
    TrainSettings { algorithm: AlgorithmSettings { values, ..AlgorithmSettings::default() }, ..Default::default() }
}

fn warm(dim: u64) -> TrainSettings {
    settings(&[("dim", SettingValue::Integer(dim)), ("warm_epochs", SettingValue::Integer(1))])
}

/// An incremental job of the default algorithm, with one setting that is still to be derived from the data.
fn incremental(dim: u64) -> TrainSettings {
    let mut settings = settings(&[("dim", SettingValue::Integer(dim)), ("incremental", SettingValue::Flag(true))]);
    settings.algorithm.name = "default".into();
    settings.algorithm.is_provisional = true;
    settings.algorithm.data_dependent_keys = vec!["regularization".into()];
    settings
}

fn job_of(output: CommandOutput) -> TrainingJob {
    let CommandOutput::Job(job) = output else { panic!("the command should have returned a job") };
    *job
}

fn attempt_of(job: &TrainingJob) -> JobAttempt {
    JobAttempt { job: job.id, epoch: job.epoch, driver: DRIVER }
}

impl MetadataFixture {
    fn queue_at(&mut self, settings: TrainSettings, now_ms: i64) -> TrainingJob {
        job_of(self.expect_ok(CoordinatorCommand::QueueJob { settings, now_ms }))
    }

    fn start_next_attempt(&mut self, job: &TrainingJob) -> TrainingJob {
        job_of(self.expect_ok(CoordinatorCommand::AssignJob { job: job.id, epoch: job.epoch + 1, driver: DRIVER }))
    }

    fn start_at(&mut self, settings: TrainSettings, now_ms: i64) -> TrainingJob {
        let queued = self.queue_at(settings, now_ms);
        self.start_next_attempt(&queued)
    }

    /// Starts a job and cancels it. Returns its parent, or the reason why it has none.
    fn parent_at(&mut self, settings: TrainSettings, now_ms: i64) -> Result<u64, String> {
        let job = self.start_at(settings, now_ms);
        self.expect_ok(CoordinatorCommand::CancelJob(job.id));
        job.settings.algorithm.warm_from().ok_or_else(|| job.full_run_reason.unwrap_or_default())
    }

    /// Finishes a running job as a driver would on data for which the default algorithm is replaced.
    fn register(&mut self, job: &TrainingJob, trained: TrainedModel) -> u64 {
        let attempt = attempt_of(job);
        let mut algorithm = job.settings.algorithm.clone();
        if algorithm.is_unresolved() {
            algorithm.name = "replacement".into();
            algorithm.is_provisional = false;
            algorithm.values.insert("regularization".into(), SettingValue::Number(0.5));
            self.expect_ok(CoordinatorCommand::ResolveJobSettings { attempt, algorithm });
        }
        let output = self.expect_ok(CoordinatorCommand::RegisterModel { attempt, trained, now_ms: job.created_ms });
        let CommandOutput::Version(version) = output else { panic!("the command should have returned a version") };
        version
    }

    fn activate(&mut self, version: u64) {
        self.expect_ok(CoordinatorCommand::Stage(version));
        self.expect_ok(CoordinatorCommand::AutoActivate(version));
    }

    fn go_live_at(&mut self, settings: TrainSettings, now_ms: i64) {
        let job = self.start_at(settings, now_ms);
        let version = self.register(&job, trained_model());
        self.activate(version);
    }
}

#[test]
fn a_job_warm_starts_from_the_live_version_or_from_a_stored_one_that_it_names() {
    let mut log = MetadataFixture::with_nodes(2);
    assert_eq!(log.parent_at(warm(64), 0), Err("no version is live".into()));
    for _ in 0..3 {
        log.go_live_at(warm(64), 0);
    }
    log.train(warm(64));
    let named = |dim, version| {
        let mut settings = warm(dim);
        settings.algorithm.set_warm_from(version);
        settings
    };
    assert_eq!(log.parent_at(warm(64), 0), Ok(3));
    assert_eq!(log.parent_at(named(64, 2), 0), Ok(2), "the rollback target is stored");
    assert!(log.parent_at(warm(32), 0).unwrap_err().contains("different algorithm or dimension"));
    let mut other_algorithm = warm(64);
    other_algorithm.algorithm.name = "another".into();
    assert!(log.parent_at(other_algorithm, 0).unwrap_err().contains("different algorithm or dimension"));
    assert_eq!(log.parent_at(TrainSettings::default(), 0), Err(String::new()), "a plain job needs no reason");

    for (settings, now_ms, kind) in [
        (named(64, 1), 0, ErrorKind::Conflict),
        (named(64, 4), 0, ErrorKind::Conflict),
        (named(64, 9), 0, ErrorKind::NotFound),
        (named(32, 3), 0, ErrorKind::Invalid),
        (named(64, 3), 24 * HOUR_MS, ErrorKind::Invalid),
    ] {
        assert_eq!(log.apply(CoordinatorCommand::QueueJob { settings, now_ms }).unwrap_err().kind, kind);
    }
}

#[test]
fn an_incremental_job_takes_over_what_its_parent_derived_or_says_why_it_runs_in_full() {
    let mut log = MetadataFixture::with_nodes(2);
    log.go_live_at(incremental(8), 0);
    let job = log.start_at(incremental(8), HOUR_MS);
    let algorithm = &job.settings.algorithm;
    assert_eq!((algorithm.warm_from(), algorithm.name.as_str()), (Some(1), "replacement"));
    assert!(!algorithm.is_unresolved() && algorithm.get::<f64>("regularization").unwrap() == 0.5);
    log.expect_ok(CoordinatorCommand::CancelJob(job.id));

    let mut explicit_algorithm = incremental(8);
    explicit_algorithm.algorithm.is_provisional = false;
    let mut explicit_value = incremental(8);
    explicit_value.algorithm.values.insert("regularization".into(), SettingValue::Number(0.1));
    for (settings, now_ms, reason) in [
        (incremental(16), 0, "different value of dim"),
        (explicit_value, 0, "different value of regularization"),
        (explicit_algorithm, 0, "different algorithm"),
        (TrainSettings { seed: 1, ..incremental(8) }, 0, "different seed"),
        (incremental(8), 24 * HOUR_MS, "older than full_run_hours (24)"),
    ] {
        let found = log.parent_at(settings, now_ms).unwrap_err();
        assert!(found.contains(reason), "{found}");
    }
    let parent = log.collection().live_model().unwrap();
    let found = parent.reason_not_to_continue(&incremental(8), parent.schema_revision + 1, 0).unwrap();
    assert!(found.contains("different schema revision"), "{found}");
}

#[test]
fn an_incremental_job_waits_for_the_version_that_is_going_live_and_continues_from_it() {
    let mut log = MetadataFixture::with_nodes(2);
    log.go_live_at(incremental(8), 0);
    let mut full = incremental(8);
    full.algorithm.values.insert("incremental".into(), SettingValue::Flag(false));
    let running = log.start_at(full, 1);
    let queued = log.queue_at(incremental(8), 2);
    let version = log.register(&running, trained_model());
    assert_eq!(log.collection().version_awaited_by(&queued), Some(version));
    log.activate(version);
    assert_eq!(log.collection().version_awaited_by(&queued), None);
    assert_eq!(log.start_next_attempt(&queued).settings.algorithm.warm_from(), Some(version));
}

#[test]
fn a_retry_keeps_the_parent_but_the_last_attempt_runs_in_full() {
    let mut log = MetadataFixture::with_nodes(2);
    log.go_live_at(incremental(8), 0);
    let mut job = log.start_at(incremental(8), 0);
    for _ in 1..MAX_FAILED_ATTEMPTS {
        assert_eq!(job.settings.algorithm.warm_from(), Some(1));
        let error = "no node has the part".to_owned();
        log.expect_ok(CoordinatorCommand::FailJobAttempt { attempt: attempt_of(&job), error, is_retryable: true });
        job = log.start_next_attempt(&job);
    }
    assert_eq!(job.settings, incremental(8));
    assert!(job.full_run_reason.unwrap().contains("no node has the part"));
}

#[test]
fn an_expired_chain_gets_one_full_run_that_goes_live_even_if_it_measures_worse() {
    let mut log = MetadataFixture::with_nodes(2);
    log.go_live_at(incremental(8), 0);
    assert!(
        expired_live_version(log.collection(), log.state.metadata(), 99 * HOUR_MS).is_none(),
        "a full run does not expire"
    );
    log.go_live_at(incremental(8), 10 * HOUR_MS);
    log.go_live_at(incremental(8), 20 * HOUR_MS);
    let due_ms = 24 * HOUR_MS;
    assert!(log.apply(CoordinatorCommand::QueueFullRun { now_ms: due_ms - 1 }).is_err());

    let cancelled = job_of(log.expect_ok(CoordinatorCommand::QueueFullRun { now_ms: due_ms }));
    assert!(log.apply(CoordinatorCommand::QueueFullRun { now_ms: 2 * due_ms }).is_err(), "one is queued already");
    log.expect_ok(CoordinatorCommand::CancelJob(cancelled.id));
    let retry_ms = due_ms + FULL_RUN_RETRY_MS + 1;
    assert!(log.apply(CoordinatorCommand::QueueFullRun { now_ms: retry_ms - 1 }).is_err());

    let queued = job_of(log.expect_ok(CoordinatorCommand::QueueFullRun { now_ms: retry_ms }));
    let job = log.start_next_attempt(&queued);
    assert_eq!(job.settings, incremental(8), "the settings are derived from the data again");
    let lost_comparison = [3.0, 500.0, 0.1, 0.2, 0.001];
    let metrics = LIVE_COMPARISON_METRICS.into_iter().map(str::to_owned).zip(lost_comparison).collect();
    let version = log.register(&job, TrainedModel { metrics, ..trained_model() });
    let metadata = log.state.metadata();
    assert!(
        metadata
            .collections
            .default_collection()
            .worse_than_live_reason(&metadata.collections.default_collection().models[&version])
            .is_some()
    );
    assert_eq!(
        metadata
            .collections
            .default_collection()
            .held_back_reason(&metadata.collections.default_collection().models[&version]),
        None
    );
    log.activate(version);
    assert_eq!(log.parent_at(incremental(8), retry_ms + HOUR_MS), Ok(version));
}

#[test]
fn an_overdue_full_run_is_reported_and_does_not_undo_a_rollback() {
    let mut log = MetadataFixture::with_nodes(2);
    log.expect_ok(CoordinatorCommand::InitializeFormat(Feature::LastingRollbacks.format()));
    for _ in 0..3 {
        log.go_live_at(warm(64), 0);
    }
    log.expect_ok(CoordinatorCommand::Rollback);
    let now_ms = 25 * HOUR_MS;
    assert_eq!(log.apply(CoordinatorCommand::QueueFullRun { now_ms }).unwrap_err().kind, ErrorKind::Conflict);
    assert!(log.collection().model_update_status(log.state.metadata(), Some(0), now_ms).is_outdated);
}
