//! Tests when the daily job is queued, what pauses it, and when an old model is a problem. Times are in hours.

use super::*;
use crate::metadata::property_tests::{MetadataFixture, trained_model};
use crate::metadata::{CommandOutput, JobAttempt};
use crate::planner::tests::{policy, start_experiment};
use docent_types::backup::{BackupReport, ClusterLineage};
use docent_types::codec::MIN_PEER_FORMAT;
use docent_types::experiment::{ArmModel, ExperimentChange};
use docent_types::import::ImportEntry;
use docent_types::legacy::MIN_DATA_FORMAT;
use docent_types::model_updates::ModelUpdateMode;
use docent_types::schedule::{ACCEPTED_EVENTS_METRIC, TrainingSchedule};
use docent_types::training::TrainSettings;
use docent_types::upgrade::Feature;
use docent_types::{ClusterId, ErrorKind, Keyspace, NodeId};

const HOUR_MS: i64 = 3_600_000;
const YEAR: i64 = 365 * 24;

struct ModelUpdateFixture {
    log: MetadataFixture,
    event_count: u64,
}

impl ModelUpdateFixture {
    fn with_format(format: u8) -> ModelUpdateFixture {
        let mut log = MetadataFixture::with_nodes(2);
        log.expect_ok(CoordinatorCommand::InitializeFormat(format));
        ModelUpdateFixture { log, event_count: 0 }
    }

    /// Version 1 went live at hour 0, and an event has arrived since.
    fn with_live_version() -> ModelUpdateFixture {
        let mut fixture = ModelUpdateFixture::with_format(MIN_PEER_FORMAT);
        fixture.train(true, 0);
        fixture.event_count += 1;
        fixture
    }

    fn liveness(&self) -> LivenessTracker {
        let mut liveness = LivenessTracker::default();
        for (index, shard) in self.log.collection().shards_in_keyspace(Keyspace::Users).enumerate() {
            liveness.record_event_count(shard.id, if index == 0 { self.event_count } else { 0 });
        }
        liveness
    }

    fn due(&self, hour: i64) -> Option<CoordinatorCommand> {
        due_command(&policy(), self.log.state.metadata(), self.log.collection(), &self.liveness(), hour * HOUR_MS)
    }

    /// Applies what is due, and returns true if that has queued a job.
    fn plan(&mut self, hour: i64) -> bool {
        self.due(hour).is_some_and(|command| matches!(self.log.expect_ok(command), CommandOutput::Job(_)))
    }

    fn problem(&self, hour: i64) -> Option<String> {
        problems(self.log.state.metadata(), &self.liveness(), hour * HOUR_MS).pop().map(|problem| problem.message)
    }

    fn mode(&self) -> ModelUpdateMode {
        self.log.collection().model_update_status(self.log.state.metadata(), None, 0).mode
    }

    fn start_job(&mut self) -> JobAttempt {
        let job = *self.log.collection().jobs.keys().next_back().unwrap();
        let driver = NodeId(101);
        self.log.expect_ok(CoordinatorCommand::AssignJob { job, epoch: 1, driver });
        JobAttempt { job, epoch: 1, driver }
    }

    fn fail_job(&mut self) {
        let attempt = self.start_job();
        let error = "out of memory".to_owned();
        self.log.expect_ok(CoordinatorCommand::FailJobAttempt { attempt, error, is_retryable: false });
    }

    fn finish_job(&mut self, hour: i64) {
        let attempt = self.start_job();
        let mut trained = trained_model();
        trained.metrics.insert(ACCEPTED_EVENTS_METRIC.to_owned(), self.event_count as f64);
        self.log.expect_ok(CoordinatorCommand::RegisterModel { attempt, trained, now_ms: hour * HOUR_MS });
        let version = self.log.collection().jobs[&attempt.job].version.unwrap();
        self.log.expect_ok(CoordinatorCommand::Stage(version));
        if self.log.collection().version_going_live() == Some(version) {
            self.log.expect_ok(CoordinatorCommand::AutoActivate(version));
        }
    }

    fn train(&mut self, activate: bool, hour: i64) {
        let settings = TrainSettings { activate, ..TrainSettings::default() };
        self.log.expect_ok(CoordinatorCommand::QueueJob { settings, now_ms: hour * HOUR_MS });
        self.finish_job(hour);
    }

    #[track_caller]
    fn expect_update(&mut self, hour: i64) {
        assert!(self.plan(hour), "no job was queued");
        self.finish_job(hour);
        assert_eq!(self.log.collection().live_model().unwrap().created_ms, hour * HOUR_MS);
    }

    fn live_version(&self) -> u64 {
        self.log.collection().live.unwrap().version
    }

    /// Queues the next job of the schedule `often`, which is created if need be.
    fn queue_scheduled_job(&mut self) {
        let name = "often".to_owned();
        let settings = TrainSettings::default();
        let schedule = TrainingSchedule { name: name.clone(), settings, every_ms: Some(1_000), after_events: None };
        self.log.expect_ok(CoordinatorCommand::SetSchedule { schedule, now_ms: 0 });
        let run = self.log.collection().schedules[&name].runs + 1;
        self.log.expect_ok(CoordinatorCommand::QueueScheduledJob { name, run, now_ms: 0, events: None });
    }

    fn run_scheduled_job(&mut self) {
        self.queue_scheduled_job();
        self.finish_job(0);
    }

    /// Version 2 is live, and version 1 was before.
    fn with_two_versions(format: u8) -> ModelUpdateFixture {
        let mut fixture = ModelUpdateFixture::with_format(format);
        fixture.train(true, 0);
        fixture.run_scheduled_job();
        fixture
    }

    fn record_import(&mut self, hour: i64, is_finished: bool) {
        let started_ms = hour * HOUR_MS;
        let finished_ms = is_finished.then_some(started_ms);
        let import = ImportEntry { source: "orders.csv".to_owned(), started_ms, finished_ms, ..ImportEntry::default() };
        self.log.expect_ok(CoordinatorCommand::RecordImport(import));
    }
}

#[test]
fn the_first_job_starts_a_day_after_the_first_events_and_is_retried_with_back_off() {
    let mut fixture = ModelUpdateFixture::with_format(MIN_PEER_FORMAT);
    assert_eq!(fixture.due(50), None);
    fixture.event_count = 1;
    assert!(!fixture.plan(100));
    for hour in [124, 125, 127, 131, 139, 147] {
        assert!(!fixture.plan(hour - 1), "{hour}");
        assert!(fixture.plan(hour), "{hour}");
        fixture.fail_job();
    }
    assert_eq!(fixture.problem(171), None);
    assert!(fixture.problem(172).unwrap().contains("job 6 failed: out of memory"));
    fixture.expect_update(172);
    assert_eq!(fixture.problem(172), None);
}

#[test]
fn the_daily_job_waits_for_an_import_but_not_for_ever() {
    let mut fixture = ModelUpdateFixture::with_live_version();
    for hour in [20, 44, 67] {
        fixture.record_import(hour, false);
    }
    assert!(!fixture.plan(67));
    fixture.expect_update(68);

    fixture.event_count += 1;
    fixture.record_import(90, true);
    fixture.record_import(91, false);
    assert!(!fixture.plan(92));
    fixture.record_import(92, true);
    fixture.expect_update(92);
}

#[test]
fn updates_go_on_during_an_experiment_and_after_the_roll_out_of_an_older_version() {
    for version in [1, 2] {
        let mut fixture = ModelUpdateFixture::with_live_version();
        fixture.train(false, 23);
        fixture.log.expect_ok(start_experiment(ArmModel::Version(version)));
        fixture.expect_update(24);

        let id = fixture.log.collection().last_experiment_id;
        fixture.log.expect_ok(CoordinatorCommand::ChangeExperiment(ExperimentChange::RollOut {
            id,
            arm: 1,
            now_ms: 0,
            condition: Default::default(),
        }));
        fixture.event_count += 1;
        fixture.expect_update(48);
    }
}

#[test]
fn a_schedule_that_does_not_activate_pauses_updates_unless_it_has_served_an_experiment() {
    let mut fixture = ModelUpdateFixture::with_live_version();
    let name = "other".to_owned();
    let settings = TrainSettings { activate: false, ..TrainSettings::default() };
    let schedule = TrainingSchedule { name: name.clone(), settings, every_ms: Some(1_000), after_events: None };
    fixture.log.expect_ok(CoordinatorCommand::SetSchedule { schedule, now_ms: 0 });
    fixture.log.expect_ok(CoordinatorCommand::QueueScheduledJob {
        name: name.clone(),
        run: 1,
        now_ms: 0,
        events: None,
    });
    fixture.finish_job(0);
    assert_eq!(fixture.mode(), ModelUpdateMode::Paused);

    fixture.log.expect_ok(start_experiment(ArmModel::Schedule(name)));
    fixture.expect_update(24);
    let end = ExperimentChange::End { name: "test".into(), now_ms: 0 };
    for change in [end, ExperimentChange::Remove { name: "test".into() }] {
        fixture.log.expect_ok(CoordinatorCommand::ChangeExperiment(change));
        assert_eq!(fixture.mode(), ModelUpdateMode::Daily);
    }
}

#[test]
fn only_a_rollback_pauses_updates_and_it_survives_a_restore() {
    let mut fixture = ModelUpdateFixture::with_live_version();
    fixture.train(false, 0);
    fixture.train(true, 0);
    fixture.log.expect_ok(CoordinatorCommand::ActivateManually(2));
    assert_eq!(fixture.mode(), ModelUpdateMode::Daily);

    fixture.train(true, 0);
    fixture.event_count += 1;
    let planned = fixture.due(24).unwrap();
    fixture.log.expect_ok(CoordinatorCommand::Rollback);
    assert!(fixture.log.apply(planned).is_err());
    assert_eq!((fixture.due(YEAR), fixture.problem(YEAR)), (None, None));

    let records = fixture.log.collection().serving_records(fixture.log.state.metadata(), 0);
    let mut restored = ModelUpdateFixture::with_format(MIN_PEER_FORMAT);
    let report = BackupReport::restoring(ClusterLineage::new(ClusterId(7)));
    restored.log.expect_ok(CoordinatorCommand::RecordBackupReport(report));
    restored.log.expect_ok(CoordinatorCommand::RestoreServingRecord(records[0].clone()));
    restored.log.expect_ok(CoordinatorCommand::Stage(2));
    restored.log.expect_ok(CoordinatorCommand::RestoreServingRecord(records[1].clone()));
    assert_eq!(restored.mode(), ModelUpdateMode::Paused);

    fixture.log.expect_ok(CoordinatorCommand::ActivateManually(4));
    fixture.expect_update(24);
}

#[test]
fn a_job_after_quiet_days_is_a_problem_only_if_it_is_stuck_or_cancelled() {
    let mut fixture = ModelUpdateFixture::with_live_version();
    assert_eq!(fixture.problem(100), None);
    assert!(fixture.plan(100));
    assert_eq!(fixture.problem(101), None);
    assert!(fixture.problem(112).unwrap().contains("4 days old"));
    fixture.log.expect_ok(CoordinatorCommand::CancelJob(2));
    assert!(fixture.problem(113).unwrap().contains("job 2 was cancelled"));
    assert!(!fixture.plan(123));
    fixture.expect_update(124);
}

#[test]
fn a_model_is_replaced_within_a_week_even_without_new_events() {
    let mut fixture = ModelUpdateFixture::with_live_version();
    fixture.expect_update(24);
    assert!(!fixture.plan(7 * 24 - 1));
    fixture.expect_update(7 * 24);
}

#[test]
fn a_job_under_a_wrong_clock_neither_stops_updates_nor_leaves_a_wrong_age() {
    let mut fixture = ModelUpdateFixture::with_live_version();
    fixture.expect_update(YEAR);
    let collection = fixture.log.collection();
    assert_eq!(collection.trained_ms(collection.live_model().unwrap(), HOUR_MS), Some(0));
    fixture.event_count += 1;
    fixture.expect_update(24);

    fixture.event_count += 1;
    fixture.expect_update(-YEAR);
    fixture.expect_update(25);
    assert!(!fixture.plan(50));
}

#[test]
fn the_entries_of_an_old_log_keep_their_effect_until_the_format_is_raised() {
    let mut fixture = ModelUpdateFixture::with_format(MIN_DATA_FORMAT);
    fixture.train(false, 0);
    fixture.log.expect_ok(CoordinatorCommand::ActivateManually(1));
    assert!(fixture.log.apply(CoordinatorCommand::QueueDailyJob { now_ms: 23 * HOUR_MS }).is_err());
    fixture.log.expect_ok(CoordinatorCommand::QueueDailyJob { now_ms: 24 * HOUR_MS });
    assert!(!fixture.log.collection().jobs[&2].settings.activate);
    assert_eq!(fixture.log.collection().model_updates, Default::default());

    fixture.fail_job();
    fixture.log.expect_ok(CoordinatorCommand::RaiseFormat(MIN_PEER_FORMAT));
    fixture.train(true, 48);
    assert_eq!(fixture.log.collection().model_updates.is_rolled_back, Some(false));
}

#[test]
fn a_schedule_waits_after_a_rollback_until_an_operator_activates_or_trains() {
    for format in [MIN_PEER_FORMAT, Feature::LastingRollbacks.format()] {
        let mut fixture = ModelUpdateFixture::with_two_versions(format);
        fixture.log.expect_ok(CoordinatorCommand::Rollback);
        fixture.run_scheduled_job();
        fixture.run_scheduled_job();
        assert_eq!((fixture.live_version(), fixture.mode()), (1, ModelUpdateMode::Paused));
        assert!(fixture.log.collection().rollback_pause_reason().unwrap().contains("schedule often"));
        assert_eq!(fixture.log.collection().model_updates.last_held_job == 0, format == MIN_PEER_FORMAT);

        fixture.log.expect_ok(CoordinatorCommand::ActivateManually(4));
        fixture.run_scheduled_job();
        assert_eq!((fixture.live_version(), fixture.mode()), (5, ModelUpdateMode::Scheduled));

        fixture.log.expect_ok(CoordinatorCommand::Rollback);
        fixture.train(true, 0);
        assert_eq!((fixture.live_version(), fixture.mode()), (6, ModelUpdateMode::Scheduled));
    }
}

#[test]
fn no_job_that_was_under_way_undoes_a_rollback_unannounced() {
    let queue_job = CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 };
    let mut fixture = ModelUpdateFixture::with_two_versions(Feature::LastingRollbacks.format());
    fixture.log.expect_ok(queue_job.clone());
    fixture.log.expect_ok(CoordinatorCommand::Rollback);
    fixture.finish_job(0);
    fixture.queue_scheduled_job();
    fixture.log.expect_ok(CoordinatorCommand::RemoveSchedule("often".to_owned()));
    fixture.finish_job(0);
    for version in [3, 4] {
        assert_eq!(fixture.log.apply(CoordinatorCommand::AutoActivate(version)).unwrap_err().kind, ErrorKind::Conflict);
    }
    assert_eq!(fixture.live_version(), 1);

    let mut upgrading = ModelUpdateFixture::with_two_versions(MIN_PEER_FORMAT);
    upgrading.log.expect_ok(queue_job);
    upgrading.log.expect_ok(CoordinatorCommand::Rollback);
    assert!(upgrading.log.collection().rollback_pause_reason().unwrap().contains("job 3 will go live"));
}

#[test]
fn an_activation_that_was_planned_before_a_rollback_is_refused_after_it() {
    let mut fixture = ModelUpdateFixture::with_two_versions(Feature::LastingRollbacks.format());
    let version = fixture.log.train(TrainSettings::default());
    fixture.log.expect_ok(CoordinatorCommand::Stage(version));
    fixture.log.expect_ok(CoordinatorCommand::Rollback);
    assert_eq!(fixture.log.apply(CoordinatorCommand::AutoActivate(version)).unwrap_err().kind, ErrorKind::Conflict);
}

#[test]
fn of_two_rollbacks_from_the_same_version_the_second_is_refused() {
    let mut fixture = ModelUpdateFixture::with_two_versions(Feature::ActionPreconditions.format());
    let rollback = CoordinatorCommand::ActivateIfLive { version: 1, if_live: 2 };
    fixture.log.expect_ok(rollback.clone());
    assert_eq!(fixture.log.apply(rollback).unwrap_err().kind, ErrorKind::Conflict);
    assert_eq!((fixture.live_version(), fixture.mode()), (1, ModelUpdateMode::Paused));
}
