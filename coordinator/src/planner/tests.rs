//! Tests of the planner, one per rule.

use super::*;
use crate::metadata::property_tests::{MetadataFixture, cluster_config, join_command};
use docent_types::experiment::{ArmDefinition, ArmModel, AttributionRules, ExperimentChange, ExperimentDefinition};
use docent_types::training::TrainSettings;

const MS: fn(u64) -> Duration = Duration::from_millis;

pub(crate) fn policy() -> PlannerPolicy {
    PlannerPolicy {
        local_id: NodeId(1),
        bootstrap_config: cluster_config(1),
        coordinators: vec![(NodeId(1), "c1:1".into()), (NodeId(2), "c2:1".into())],
        node_timeout: MS(1_000),
        stage_timeout: MS(5_000),
        first_job_settings: TrainSettings::default(),
        job_retry_delay: MS(500),
        job_stall_timeout: MS(60_000),
        staged_models_max: 2,
        model_records_max: 10,
        moves_in_flight_max: 2,
        split_advice_events: 1_000,
        split_advice_items: 100,
        purge_interval: None,
        backup_schedule: None,
        repair_after: MS(10_000),
        auto_balance: true,
    }
}

/// A cluster and the leader's observations, planned at times that the test chooses.
struct PlannerFixture {
    log: MetadataFixture,
    liveness: LivenessTracker,
}

impl PlannerFixture {
    /// Creates a cluster with placed shards, registered coordinators, and a heartbeat from every member at time 0.
    fn placed(nodes: u64) -> PlannerFixture {
        let mut fixture =
            PlannerFixture { log: MetadataFixture::with_nodes(nodes), liveness: LivenessTracker::default() };
        fixture.record_all_heartbeats(0);
        fixture.run_until_stable(0);
        fixture
    }

    fn members(&self) -> Vec<NodeId> {
        let metadata = self.log.state.metadata();
        metadata.nodes.keys().chain([&NodeId(2)]).copied().collect()
    }

    fn record_all_heartbeats(&mut self, at: u64) {
        for member in self.members() {
            self.liveness.record_heartbeat(member, MS(at));
        }
    }

    fn next(&mut self, at: u64) -> Vec<CoordinatorCommand> {
        self.liveness.observe_metadata(self.log.state.metadata(), MS(at));
        next_commands(&policy(), &self.log.state, &self.liveness, PlanTime { monotonic: MS(at), wall_ms: at as i64 })
    }

    /// Applies planned commands until none is due.
    fn run_until_stable(&mut self, at: u64) {
        for _ in 0..20 {
            let due = self.next(at);
            if due.is_empty() {
                return;
            }
            for command in due {
                self.log.expect_ok(command);
            }
        }
        panic!("the planner keeps issuing commands: {:?}", self.next(at));
    }

    fn queue(&mut self) {
        self.log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
    }
}

#[test]
fn a_new_cluster_bootstraps_then_registers_coordinators_then_places_shards() {
    let mut fixture = PlannerFixture {
        log: MetadataFixture { state: CoordinatorState::default(), index: 0 },
        liveness: LivenessTracker::default(),
    };
    assert_eq!(fixture.next(0), [CoordinatorCommand::Bootstrap(cluster_config(1))]);
    fixture.log.expect_ok(CoordinatorCommand::Bootstrap(cluster_config(1)));
    let register = CoordinatorCommand::RegisterCoordinators(policy().coordinators);
    assert_eq!(fixture.next(0), std::slice::from_ref(&register));
    fixture.log.expect_ok(register);
    fixture.log.expect_ok(CoordinatorCommand::Join(join_command(1, 1)));
    assert_eq!(fixture.next(0), [], "shards should not be placed until both nodes have joined");
    fixture.log.expect_ok(CoordinatorCommand::Join(join_command(2, 2)));
    assert_eq!(fixture.next(0), [CoordinatorCommand::PlaceShards]);
    fixture.log.expect_ok(CoordinatorCommand::PlaceShards);
    assert_eq!(fixture.next(0), []);
}

#[test]
fn a_timeout_marks_a_node_down_and_a_heartbeat_revives_it() {
    let mut fixture = PlannerFixture::placed(3);
    assert_eq!(fixture.next(1_000), []);
    fixture.record_all_heartbeats(900);
    fixture.liveness = {
        let mut h = LivenessTracker::new(MS(0));
        for m in [2, 101, 102] {
            h.record_heartbeat(NodeId(m), MS(900));
        }
        h
    };
    assert_eq!(fixture.next(1_001), [CoordinatorCommand::SetAlive(vec![(NodeId(103), false)])]);
    fixture.run_until_stable(1_001);
    fixture.liveness.record_heartbeat(NodeId(103), MS(1_500));
    assert_eq!(fixture.next(1_500), [CoordinatorCommand::SetAlive(vec![(NodeId(103), true)])]);
}

#[test]
fn a_new_leader_gives_every_member_a_full_timeout_and_revives_none() {
    let mut fixture = PlannerFixture::placed(3);
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(103), false)]));
    fixture.liveness = LivenessTracker::new(MS(10_000));
    assert_eq!(
        fixture.next(11_000),
        [],
        "the planner should do nothing: no live node has timed out, and the dead one is still silent"
    );
    let dead = [2, 101, 102].map(|id| (NodeId(id), false));
    assert_eq!(fixture.next(11_001), [CoordinatorCommand::SetAlive(dead.to_vec())]);
}

#[test]
fn jobs_run_one_after_the_other_on_the_first_living_node() {
    let mut fixture = PlannerFixture::placed(3);
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(101), false)]));
    fixture.liveness = LivenessTracker::new(MS(0));
    fixture.queue();
    fixture.queue();
    let driver = NodeId(102);
    assert_eq!(fixture.next(0), [CoordinatorCommand::AssignJob { job: 1, epoch: 1, driver }]);
    fixture.run_until_stable(0);
    assert_eq!(fixture.next(0), [], "job 2 should wait for the running job");
    fixture.log.expect_ok(CoordinatorCommand::CancelJob(1));
    assert_eq!(fixture.next(0), [CoordinatorCommand::AssignJob { job: 2, epoch: 1, driver }]);
}

#[test]
fn the_job_of_a_dead_driver_is_reassigned_with_a_higher_epoch() {
    let mut fixture = PlannerFixture::placed(3);
    fixture.queue();
    fixture.run_until_stable(0);
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(101), false)]));
    fixture.liveness = LivenessTracker::new(MS(0));
    assert_eq!(fixture.next(0), [CoordinatorCommand::AssignJob { job: 1, epoch: 2, driver: NodeId(102) }]);
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(102), false), (NodeId(103), false)]));
    fixture.liveness = LivenessTracker::new(MS(0));
    assert_eq!(fixture.next(0), [], "the job should stay queued while no live node can drive it");
}

#[test]
fn a_failed_attempt_waits_before_the_next() {
    let mut fixture = PlannerFixture::placed(3);
    fixture.queue();
    fixture.run_until_stable(0);
    let attempt = JobAttempt { job: 1, epoch: 1, driver: NodeId(101) };
    fixture.log.expect_ok(CoordinatorCommand::FailJobAttempt { attempt, error: "e".into(), is_retryable: true });
    assert_eq!(fixture.next(100), []);
    assert_eq!(fixture.next(599), []);
    assert_eq!(fixture.next(600), [CoordinatorCommand::AssignJob { job: 1, epoch: 2, driver: NodeId(101) }]);
}

#[test]
fn an_attempt_without_progress_fails() {
    let mut fixture = PlannerFixture::placed(3);
    fixture.queue();
    fixture.run_until_stable(0);
    let progress = docent_types::metadata::JobProgress { epoch: 1, ..Default::default() };
    let step = docent_types::metadata::ProgressSample { progress, ..Default::default() };
    let attempt = JobAttempt { job: 1, epoch: 1, driver: NodeId(101) };
    fixture.log.expect_ok(CoordinatorCommand::RecordJobStep { attempt, step });
    fixture.record_all_heartbeats(59_500);
    assert_eq!(fixture.next(59_500), [], "the stall timeout should restart when progress is observed");
    fixture.record_all_heartbeats(119_500);
    assert_eq!(fixture.next(119_500), []);
    let due = fixture.next(119_501);
    assert!(matches!(&due[..], [CoordinatorCommand::FailJobAttempt { is_retryable: true, .. }]), "{due:?}");
}

#[test]
fn a_version_is_staged_and_activated_when_every_living_replica_has_it() {
    let mut fixture = PlannerFixture::placed(3);
    let version = fixture.log.train(TrainSettings::default());
    assert_eq!(fixture.next(0), []);
    let shards: Vec<_> = fixture.log.collection().shards.keys().copied().collect();
    for node in [101, 102] {
        fixture.log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(node), version, shards: shards.clone() });
    }
    assert_eq!(
        fixture.next(0),
        [],
        "activation should wait for node 103, which is alive and has not staged the version"
    );
    fixture.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(103), false)]));
    fixture.liveness = LivenessTracker::new(MS(0));
    assert_eq!(fixture.next(0), [CoordinatorCommand::Stage(version)]);
    fixture.log.expect_ok(CoordinatorCommand::Stage(version));
    assert_eq!(fixture.next(0), [CoordinatorCommand::AutoActivate(version)]);
    fixture.log.expect_ok(CoordinatorCommand::AutoActivate(version));
    assert_eq!(fixture.next(0), []);
}

#[test]
fn two_replicas_per_shard_suffice_for_staging_after_the_timeout() {
    let mut fixture = PlannerFixture::placed(3);
    let version = fixture.log.train(TrainSettings { activate: false, ..Default::default() });
    let shards: Vec<_> = fixture.log.collection().shards.keys().copied().collect();
    assert_eq!(fixture.next(0), []);
    fixture.log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(101), version, shards: shards.clone() });
    fixture.record_all_heartbeats(6_000);
    assert_eq!(
        fixture.next(6_000),
        [],
        "activation should wait while only one of three replicas has staged the version"
    );
    fixture.log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(102), version, shards: shards[1..].to_vec() });
    assert_eq!(fixture.next(6_000), [], "activation should wait until every shard has two staged replicas");
    fixture.log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(102), version, shards });
    assert_eq!(fixture.next(6_000), [CoordinatorCommand::Stage(version)]);
    fixture.run_until_stable(6_000);
    assert!(
        fixture.log.collection().live.is_none(),
        "the version should not go live, because its job did not request activation"
    );
}

#[test]
fn a_shard_with_one_replica_needs_only_that_one_to_stage() {
    let mut fixture = PlannerFixture::placed(1);
    let version = fixture.log.train(TrainSettings::default());
    fixture.log.stage_everywhere(version);
    fixture.run_until_stable(0);
    assert_eq!(fixture.log.collection().live.map(|live| live.version), Some(version));
}

#[test]
fn a_version_that_too_many_nodes_reject_fails_and_names_a_node() {
    let mut fixture = PlannerFixture::placed(3);
    let version = fixture.log.train(TrainSettings::default());
    let reject_version =
        |node| CoordinatorCommand::RejectVersion { node: NodeId(node), version, error: "no memory".into() };
    fixture.log.expect_ok(reject_version(101));
    assert_eq!(fixture.next(0), [], "the version should not fail while the other two replicas can still stage it");
    fixture.log.expect_ok(reject_version(102));
    let due = fixture.next(0);
    let [CoordinatorCommand::FailModel { error, .. }] = &due[..] else { panic!("{due:?}") };
    assert!(error.contains("node 101: no memory"), "{error}");
    fixture.run_until_stable(0);
}

#[test]
fn a_version_that_is_never_staged_eventually_fails() {
    let mut fixture = PlannerFixture::placed(3);
    let version = fixture.log.train(TrainSettings::default());
    assert_eq!(fixture.next(0), []);
    fixture.record_all_heartbeats(50_001);
    let due = fixture.next(50_001);
    assert!(matches!(&due[..], [CoordinatorCommand::FailModel { version: v, .. }] if *v == version), "{due:?}");
}

#[test]
fn a_late_version_never_replaces_a_newer_one_nor_undoes_a_rollback() {
    let mut fixture = PlannerFixture::placed(3);
    let first = fixture.log.train(TrainSettings::default());
    let second = fixture.log.train(TrainSettings::default());
    fixture.log.stage_everywhere(second);
    fixture.run_until_stable(0);
    assert_eq!(fixture.log.collection().live.map(|live| live.version), Some(second));
    fixture.log.stage_everywhere(first);
    fixture.run_until_stable(0);
    assert_eq!(fixture.log.collection().live.map(|live| live.version), Some(second));
    let third = fixture.log.train(TrainSettings::default());
    fixture.log.stage_everywhere(third);
    fixture.run_until_stable(0);
    fixture.log.expect_ok(CoordinatorCommand::Rollback);
    fixture.run_until_stable(0);
    assert_eq!(fixture.log.collection().live.map(|live| live.version), Some(second));
}

fn live_version(fixture: &PlannerFixture) -> Option<u64> {
    fixture.log.collection().live.map(|live| live.version)
}

/// Trains and stages a version with this NDCG, lets the planner act on it, and returns its number.
fn train_with_ndcg(fixture: &mut PlannerFixture, ndcg: f64) -> u64 {
    let metrics = [("ndcg@20", ndcg), ("ndcg@20.low", ndcg - 0.01), ("ndcg@20.high", ndcg + 0.01)];
    let version = fixture.log.train_with_metrics(TrainSettings::default(), &metrics);
    fixture.log.stage_everywhere(version);
    fixture.run_until_stable(0);
    version
}

#[test]
fn a_version_worse_than_the_live_one_is_held_back_also_after_a_rollback() {
    let mut fixture = PlannerFixture::placed(3);
    let first = train_with_ndcg(&mut fixture, 0.10);
    let worse = train_with_ndcg(&mut fixture, 0.08);
    assert_eq!(live_version(&fixture), Some(first));
    assert_eq!(
        fixture.log.collection().models[&worse].state,
        ModelState::Staged,
        "a held-back version should stay staged, so that it can be activated manually"
    );
    let best = train_with_ndcg(&mut fixture, 0.20);
    assert_eq!(live_version(&fixture), Some(best));
    train_with_ndcg(&mut fixture, 0.15);
    fixture.log.expect_ok(CoordinatorCommand::Rollback);
    fixture.run_until_stable(0);
    assert_eq!(
        live_version(&fixture),
        Some(first),
        "a better version should not be activated if that would undo a rollback"
    );
    let later = train_with_ndcg(&mut fixture, 0.15);
    assert_eq!(live_version(&fixture), Some(later));
}

/// A held-back version must not replace one that an operator has just activated, or the rollback target is lost.
#[test]
fn a_forced_version_stays_live_and_can_be_rolled_back() {
    let mut fixture = PlannerFixture::placed(3);
    let first = train_with_ndcg(&mut fixture, 0.10);
    let wanted = train_with_ndcg(&mut fixture, 0.05);
    let other = train_with_ndcg(&mut fixture, 0.05);
    assert_eq!(live_version(&fixture), Some(first), "both newer versions should be held back");
    fixture.log.expect_ok(CoordinatorCommand::ActivateManually(wanted));
    fixture.run_until_stable(0);
    assert_eq!(live_version(&fixture), Some(wanted), "the held-back version {other} must not replace the forced one");
    fixture.log.expect_ok(CoordinatorCommand::Rollback);
    fixture.run_until_stable(0);
    assert_eq!(live_version(&fixture), Some(first));
    let later = train_with_ndcg(&mut fixture, 0.10);
    assert_eq!(
        live_version(&fixture),
        Some(later),
        "a version trained after the rollback should be activated normally"
    );
}

#[test]
fn a_held_back_version_is_retired_once_a_newer_one_is_live() {
    let mut fixture = PlannerFixture::placed(3);
    train_with_ndcg(&mut fixture, 0.10);
    let held_back = train_with_ndcg(&mut fixture, 0.05);
    assert_eq!(fixture.log.collection().models[&held_back].state, ModelState::Staged);
    train_with_ndcg(&mut fixture, 0.10);
    assert_eq!(fixture.log.collection().models[&held_back].state, ModelState::Retired);
}

#[test]
fn surplus_versions_are_retired() {
    let mut fixture = PlannerFixture::placed(3);
    for _ in 0..4 {
        let version = fixture.log.train(TrainSettings { activate: false, ..Default::default() });
        fixture.log.expect_ok(CoordinatorCommand::Stage(version));
    }
    assert_eq!(fixture.next(0), [CoordinatorCommand::RetireOldVersions { staged_max: 2, records_max: 10 }]);
    fixture.run_until_stable(0);
}

/// Starts the experiment `test`, whose second arm has this model.
pub(crate) fn start_experiment(model: ArmModel) -> CoordinatorCommand {
    let arm = |name: &str, model| ArmDefinition { name: name.into(), weight: 1, scenario: None, model };
    let definition = ExperimentDefinition {
        name: "test".into(),
        scenario: None,
        arms: vec![arm("control", ArmModel::Live), arm("other", model)],
        metric: Default::default(),
        guardrail: None,
        attribution: AttributionRules {
            goal_type: None,
            is_goal_value: false,
            window_hours: 1,
            purchase_types: Vec::new(),
            refund_types: Vec::new(),
            trust_browsers: false,
        },
    };
    CoordinatorCommand::ChangeExperiment(ExperimentChange::Start { definition, now_ms: 0 })
}

#[test]
fn an_experiment_keeps_its_version_while_others_go_live() {
    let mut fixture = PlannerFixture::placed(3);
    let train = |fixture: &mut PlannerFixture, activate| {
        let version = fixture.log.train(TrainSettings { activate, ..Default::default() });
        fixture.log.expect_ok(CoordinatorCommand::Stage(version));
        fixture.run_until_stable(0);
    };
    let state = |fixture: &PlannerFixture, version: u64| fixture.log.collection().models[&version].state;
    train(&mut fixture, true);
    train(&mut fixture, false);
    fixture.log.expect_ok(start_experiment(ArmModel::Version(2)));
    for activate in [false, false, false, true] {
        train(&mut fixture, activate);
    }
    let states = [2, 3, 6].map(|version| state(&fixture, version));
    assert_eq!(states, [ModelState::Staged, ModelState::Retired, ModelState::Live]);

    let end = ExperimentChange::End { name: "test".into(), now_ms: 1 };
    fixture.log.expect_ok(CoordinatorCommand::ChangeExperiment(end));
    fixture.run_until_stable(0);
    assert_eq!(state(&fixture, 2), ModelState::Retired);
}

/// Creates a cluster with a training schedule.
fn scheduled(every_ms: Option<u64>, after_events: Option<u64>) -> PlannerFixture {
    let mut fixture = PlannerFixture::placed(2);
    let settings = TrainSettings::default();
    let schedule = docent_types::schedule::TrainingSchedule { name: "s".into(), settings, every_ms, after_events };
    fixture.log.expect_ok(CoordinatorCommand::SetSchedule { schedule, now_ms: 0 });
    fixture
}

impl PlannerFixture {
    /// Returns the planned command that queues a scheduled job at time `at`, if any.
    fn run_due(&mut self, at: u64) -> Option<CoordinatorCommand> {
        self.next(at).into_iter().find(|command| matches!(command, CoordinatorCommand::QueueScheduledJob { .. }))
    }

    /// Ends the running job without a model.
    fn end_job(&mut self, job: u64) {
        self.log.expect_ok(CoordinatorCommand::CancelJob(job));
    }
}

#[test]
fn a_schedule_queues_its_next_job_when_the_time_has_passed_and_the_last_one_is_over() {
    let mut fixture = scheduled(Some(60_000), None);
    assert_eq!(fixture.run_due(59_999), None);
    let first = fixture.run_due(60_000).unwrap();
    fixture.log.expect_ok(first.clone());
    assert_eq!(
        fixture.run_due(500_000),
        None,
        "the schedule should not queue a job while its previous job is unfinished"
    );
    let early = CoordinatorCommand::QueueScheduledJob { name: "s".into(), run: 2, now_ms: 0, events: None };
    assert_eq!(fixture.log.apply(early).unwrap_err().kind, docent_types::ErrorKind::Conflict);
    fixture.end_job(1);
    assert_eq!(
        fixture.log.apply(first).unwrap_err().kind,
        docent_types::ErrorKind::Conflict,
        "queuing the same run twice should be a conflict"
    );
    let second = fixture.run_due(500_000).unwrap();
    assert!(matches!(second, CoordinatorCommand::QueueScheduledJob { run: 2, now_ms: 500_000, .. }), "{second:?}");
    fixture.log.expect_ok(second);
    fixture.end_job(2);
    assert_eq!(fixture.run_due(559_999), None, "the interval should count from the schedule's last job");
    fixture.log.expect_ok(CoordinatorCommand::RemoveSchedule("s".into()));
    assert_eq!(fixture.run_due(900_000), None);
    assert_eq!(
        fixture.log.apply(CoordinatorCommand::RemoveSchedule("s".into())).unwrap_err().kind,
        docent_types::ErrorKind::NotFound
    );
}

#[test]
fn a_schedule_retries_a_failed_job_before_its_next_turn() {
    let mut fixture = scheduled(Some(DAY_MS), None);
    let first = fixture.run_due(DAY_MS).unwrap();
    fixture.log.expect_ok(first);
    let driver = NodeId(101);
    fixture.log.expect_ok(CoordinatorCommand::AssignJob { job: 1, epoch: 1, driver });
    let attempt = JobAttempt { job: 1, epoch: 1, driver };
    fixture.log.expect_ok(CoordinatorCommand::FailJobAttempt { attempt, error: "full".into(), is_retryable: false });
    assert_eq!(fixture.run_due(DAY_MS + 3_599_999), None);
    assert!(fixture.run_due(DAY_MS + 3_600_000).is_some());
}

#[test]
fn a_schedule_counts_events_from_its_last_job_even_under_a_new_leader() {
    let mut fixture = scheduled(None, Some(100));
    assert_eq!(fixture.run_due(0), None, "no job should be queued before any node has reported an event count");
    let users: Vec<_> =
        fixture.log.collection().shards_in_keyspace(docent_types::Keyspace::Users).map(|shard| shard.id).collect();
    // All events are on the first shard; only the total over all shards matters.
    let report_event_counts = |fixture: &mut PlannerFixture, events| {
        for (index, shard) in users.iter().enumerate() {
            fixture.liveness.record_event_count(*shard, if index == 0 { events } else { 0 });
        }
    };
    report_event_counts(&mut fixture, 99);
    assert_eq!(fixture.run_due(0), None);
    report_event_counts(&mut fixture, 130);
    let run = fixture.run_due(0).unwrap();
    fixture.log.expect_ok(run);
    fixture.end_job(1);
    fixture.liveness = LivenessTracker::new(MS(0));
    fixture.record_all_heartbeats(0);
    assert_eq!(fixture.run_due(0), None, "no job should be queued before the new leader has received an event count");
    report_event_counts(&mut fixture, 229);
    assert_eq!(fixture.run_due(0), None);
    report_event_counts(&mut fixture, 230);
    assert!(fixture.run_due(0).is_some());
    // A replaced schedule continues to count from its last job.
    let mut replaced = fixture.log.collection().schedules["s"].schedule.clone();
    replaced.after_events = Some(101);
    fixture.log.expect_ok(CoordinatorCommand::SetSchedule { schedule: replaced, now_ms: 7 });
    assert_eq!(fixture.run_due(0), None);
    report_event_counts(&mut fixture, 231);
    assert!(fixture.run_due(0).is_some());
}

#[test]
fn a_study_tries_settings_one_after_the_other_and_ends_with_the_best() {
    use docent_types::study::{SearchDimension, SearchRange, Study};
    let mut fixture = PlannerFixture::placed(2);
    let values = SearchRange::Between { low: 1e-4, high: 1e-1, is_log: true };
    let mut settings = TrainSettings::default();
    settings.algorithm.data_dependent_keys.push("regularization".into());
    let study = Study {
        name: "s".into(),
        settings,
        space: vec![SearchDimension { setting: "regularization".into(), values }],
        trials: 3,
        metric: "ndcg@20".into(),
    };
    fixture.log.expect_ok(CoordinatorCommand::SetStudy { study, now_ms: 0 });
    let start_next_trial = |fixture: &mut PlannerFixture| {
        let next = fixture.next(0).into_iter().find(|command| matches!(command, CoordinatorCommand::StartTrial { .. }));
        let next = next.expect("the planner should start a trial");
        fixture.log.expect_ok(next.clone());
        assert!(fixture.log.apply(next).is_err(), "a trial must not start twice");
        let metadata = fixture.log.state.metadata();
        metadata.collections.default_collection().jobs.values().last().unwrap().clone()
    };
    // The second trial is the best, the third fails.
    for (trial, score) in [Some(0.1), Some(0.2), None].into_iter().enumerate() {
        let job = start_next_trial(&mut fixture);
        assert!(!job.settings.activate && !job.settings.refit);
        assert!(!fixture.next(0).iter().any(|command| matches!(
            command,
            CoordinatorCommand::StartTrial { .. } | CoordinatorCommand::FinishTrial { .. }
        )));
        match score {
            Some(score) => {
                let driver = NodeId(101);
                fixture.log.expect_ok(CoordinatorCommand::AssignJob { job: job.id, epoch: 1, driver });
                let metrics = [("ndcg@20".to_owned(), score)].into();
                let trained = docent_proto::internal::coordinator::TrainedModel {
                    metrics,
                    ..crate::metadata::property_tests::trained_model()
                };
                let attempt = JobAttempt { job: job.id, epoch: 1, driver };
                fixture.log.expect_ok(CoordinatorCommand::RegisterModel { attempt, trained, now_ms: 0 });
            }
            None => drop(fixture.log.expect_ok(CoordinatorCommand::CancelJob(job.id))),
        }
        let end = CoordinatorCommand::FinishTrial { name: "s".into(), trial: trial as u32 };
        assert!(fixture.next(0).contains(&end));
        fixture.log.expect_ok(end);
    }
    let best = start_next_trial(&mut fixture);
    assert!(best.settings.activate && best.settings.refit);
    let studied = fixture.log.collection().studies["s"].clone();
    let scores: Vec<_> = studied.trials.iter().map(|trial| trial.score).collect();
    assert_eq!(scores, [Some(0.1), Some(0.2), None]);
    assert_eq!(best.settings.algorithm, studied.study.trial_settings(&studied.trials[1].values).unwrap().algorithm);
    assert!(studied.is_finished() && studied.best_job == Some(best.id));
    assert!(!fixture.next(0).iter().any(|command| matches!(command, CoordinatorCommand::StartTrial { .. })));
    fixture.log.expect_ok(CoordinatorCommand::RemoveStudy("s".into()));
    assert!(!fixture.log.collection().jobs[&best.id].state.is_finished(), "the last job should keep running");
}

#[test]
fn removing_a_study_cancels_its_trial() {
    use docent_types::study::{SearchDimension, SearchRange, Study};
    let mut fixture = PlannerFixture::placed(2);
    let space = vec![SearchDimension { setting: "history_max".into(), values: SearchRange::OneOf(vec![16.0, 32.0]) }];
    let settings = TrainSettings::default();
    let study = Study { name: "s".into(), settings, space, trials: 3, metric: "ndcg@20".into() };
    fixture.log.expect_ok(CoordinatorCommand::SetStudy { study: study.clone(), now_ms: 0 });
    let error =
        fixture.log.apply(CoordinatorCommand::SetStudy { study: Study { trials: 4, ..study }, now_ms: 0 }).unwrap_err();
    assert_eq!(error.kind, docent_types::ErrorKind::Conflict);
    let begin =
        fixture.next(0).into_iter().find(|command| matches!(command, CoordinatorCommand::StartTrial { .. })).unwrap();
    fixture.log.expect_ok(begin);
    fixture.log.expect_ok(CoordinatorCommand::RemoveStudy("s".into()));
    let jobs: Vec<_> = fixture.log.collection().jobs.values().map(|job| job.state).collect();
    assert_eq!(jobs, [JobState::Cancelled]);
    assert!(!fixture.next(0).iter().any(|command| matches!(
        command,
        CoordinatorCommand::StartTrial { .. } | CoordinatorCommand::FinishTrial { .. }
    )));
}

#[test]
fn a_waiting_job_reports_its_reason() {
    let mut fixture = PlannerFixture::placed(2);
    let reason = |fixture: &PlannerFixture, job: u64| {
        let metadata = fixture.log.state.metadata();
        metadata
            .collections
            .default_collection()
            .waiting_reason(metadata, &metadata.collections.default_collection().jobs[&job])
            .unwrap_or_default()
    };
    for _ in 0..3 {
        fixture.queue();
    }
    fixture.run_until_stable(0);
    assert_eq!(reason(&fixture, 1), "");
    assert!(reason(&fixture, 2).contains("job 1 is running"));
    assert!(reason(&fixture, 3).contains("1 more ahead"));

    let attempt = JobAttempt { job: 1, epoch: 1, driver: NodeId(101) };
    let report_cpu_share = |percent| CoordinatorCommand::SetLowCpuShare { attempt, node: NodeId(102), percent };
    fixture.log.expect_ok(report_cpu_share(Some(12)));
    assert!(reason(&fixture, 1).contains("node 102 are busy: training gets 12 %"));
    fixture.log.expect_ok(report_cpu_share(None));
    assert_eq!(reason(&fixture, 1), "");

    fixture.log.expect_ok(report_cpu_share(Some(12)));
    fixture.log.expect_ok(CoordinatorCommand::FailJobAttempt {
        attempt,
        error: "disk full".into(),
        is_retryable: true,
    });
    assert!(reason(&fixture, 1).contains("attempt 1 failed"));
    fixture.log.expect_ok(CoordinatorCommand::AssignJob { job: 1, epoch: 2, driver: NodeId(101) });
    assert_eq!(reason(&fixture, 1), "", "a new attempt should not inherit the CPU shares of the last one");
}

#[test]
fn trials_and_evaluations_do_not_retire_a_version_awaiting_manual_activation() {
    use docent_types::study::{SearchDimension, SearchRange, Study};
    let mut fixture = PlannerFixture::placed(2);
    let mut staged_version = |refit| {
        let version = fixture.log.train(TrainSettings { activate: false, refit, ..TrainSettings::default() });
        fixture.log.stage_everywhere(version);
        fixture.run_until_stable(0);
        version
    };
    let waiting = staged_version(true);
    let measured = [false; 3].map(&mut staged_version);

    let space = vec![SearchDimension { setting: "history_max".into(), values: SearchRange::OneOf(vec![16.0, 32.0]) }];
    let study =
        Study { name: "s".into(), settings: TrainSettings::default(), space, trials: 5, metric: "ndcg@20".into() };
    fixture.log.expect_ok(CoordinatorCommand::SetStudy { study, now_ms: 0 });
    let mut trials = Vec::new();
    for _ in 0..4 {
        fixture.run_until_stable(0);
        let job = *fixture.log.collection().jobs.keys().last().unwrap();
        let attempt = JobAttempt { job, epoch: 1, driver: NodeId(101) };
        fixture.log.expect_ok(CoordinatorCommand::RegisterModel {
            attempt,
            trained: crate::metadata::property_tests::trained_model(),
            now_ms: 0,
        });
        let version = fixture.log.collection().jobs[&job].version.unwrap();
        fixture.log.stage_everywhere(version);
        trials.push(version);
    }
    fixture.run_until_stable(0);
    let models = fixture.log.collection().models.values();
    let staged: Vec<u64> =
        models.filter(|model| model.state == ModelState::Staged).map(|model| model.version).collect();
    assert_eq!(staged, [waiting, measured[1], measured[2], trials[2], trials[3]]);
}

#[test]
fn a_pause_of_the_coordinator_does_not_count_towards_timeouts() {
    let interval = MS(100);
    let mut fixture = PlannerFixture::placed(3);
    fixture.log.train(TrainSettings::default());
    fixture.queue();
    fixture.run_until_stable(0);
    assert_eq!(fixture.liveness.compensate_for_pause(MS(100), interval), None);
    assert_eq!(fixture.liveness.compensate_for_pause(MS(100_200), interval), Some(MS(100_000)));
    assert_eq!(
        fixture.next(100_200),
        [],
        "the planner should do nothing: no node is dead, no job has stalled and no version has failed"
    );

    // A node that sends no heartbeat is marked as down when the rest of its timeout has passed.
    for member in [2, 101, 102] {
        fixture.liveness.record_heartbeat(NodeId(member), MS(100_500));
    }
    assert_eq!(fixture.next(101_001), [CoordinatorCommand::SetAlive(vec![(NodeId(103), false)])]);
}

const DAY_MS: u64 = 86_400_000;

impl PlannerFixture {
    /// Returns a cluster whose live version 2 was trained before any event.
    fn with_two_versions() -> PlannerFixture {
        let mut fixture = PlannerFixture::placed(2);
        fixture.log.expect_ok(CoordinatorCommand::InitializeFormat(docent_types::codec::FORMAT_VERSION));
        for seed in [1, 2] {
            let settings = TrainSettings { seed, ..TrainSettings::default() };
            let version = fixture.log.train_with_metrics(settings, &[("accepted_events", 0.0)]);
            fixture.log.stage_everywhere(version);
            fixture.run_until_stable(0);
        }
        fixture
    }

    fn daily_job(&mut self, at: u64, events_per_shard: u64) -> Option<CoordinatorCommand> {
        for shard in self.log.collection().shards.keys() {
            self.liveness.record_event_count(*shard, events_per_shard);
        }
        self.next(at).into_iter().find(|command| matches!(command, CoordinatorCommand::QueueModelUpdate { .. }))
    }
}

#[test]
fn a_collection_without_a_schedule_trains_daily_on_new_events_unless_that_is_off() {
    let mut fixture = PlannerFixture::with_two_versions();
    assert_eq!(fixture.daily_job(2 * DAY_MS, 0), None);
    assert_eq!(fixture.daily_job(DAY_MS - 1, 5), None);
    let command = fixture.daily_job(2 * DAY_MS, 5).unwrap();
    fixture.log.expect_ok(command.clone());
    assert_eq!(fixture.log.collection().jobs[&3].settings.seed, 2);
    fixture.end_job(3);
    assert!(fixture.log.apply(command).is_err());
    assert!(fixture.daily_job(3 * DAY_MS, 5).is_some());

    let schema = docent_types::schema::Schema { is_daily_training_off: true, ..Default::default() };
    fixture.log.expect_ok(CoordinatorCommand::SetSchema(schema));
    assert_eq!(fixture.daily_job(3 * DAY_MS, 5), None);
}

#[test]
fn daily_training_never_undoes_a_rollback() {
    let mut fixture = PlannerFixture::with_two_versions();
    let command = fixture.daily_job(2 * DAY_MS, 5).unwrap();
    fixture.log.expect_ok(command);
    fixture.log.expect_ok(CoordinatorCommand::Rollback);
    assert!(!fixture.log.collection().jobs[&3].settings.activate);
    fixture.end_job(3);
    assert_eq!(fixture.daily_job(9 * DAY_MS, 5), None);
}

#[test]
fn a_comparison_gives_way_between_its_candidates_and_leaves_no_version() {
    use docent_types::comparison::{Candidate, CandidateModel, Comparison, ComparisonProgress, ComparisonReport};
    let mut fixture = PlannerFixture::placed(2);
    let settings = |seed| TrainSettings { seed, activate: false, ..TrainSettings::default() };
    let candidates = [1, 2].map(|seed| Candidate {
        name: seed.to_string(),
        model: CandidateModel::Trained { settings: Box::new(settings(seed)), schema_changes: Default::default() },
    });
    let comparison = Comparison { candidates: candidates.into(), cut_ms: None, users_max: 1, current: 0, report: None };
    let queue = CoordinatorCommand::QueueComparison { settings: settings(1), comparison: comparison.into(), now_ms: 0 };
    fixture.log.expect_ok(queue);
    fixture.run_until_stable(0);
    let trial = TrainSettings { refit: false, ..settings(3) };
    fixture.log.expect_ok(CoordinatorCommand::QueueJob { settings: trial, now_ms: 0 });
    fixture.queue();

    let driver = NodeId(101);
    let advance = |epoch, progress| CoordinatorCommand::AdvanceComparison {
        attempt: JobAttempt { job: 1, epoch, driver },
        progress,
    };
    fixture.log.expect_ok(advance(1, ComparisonProgress::Next(1)));
    assert!(fixture.log.apply(advance(1, ComparisonProgress::Next(0))).is_err(), "that attempt has ended");
    assert_eq!(fixture.next(0), [CoordinatorCommand::AssignJob { job: 3, epoch: 1, driver }]);
    fixture.log.expect_ok(CoordinatorCommand::CancelJob(3));
    assert_eq!(fixture.next(0), [CoordinatorCommand::AssignJob { job: 1, epoch: 2, driver }]);
    fixture.run_until_stable(0);
    assert_eq!(fixture.log.collection().jobs[&1].settings.seed, 2);

    let report = ComparisonReport::new(&[Default::default(), Default::default()], None, Vec::new());
    fixture.log.expect_ok(advance(2, ComparisonProgress::Finished(report)));
    let collection = fixture.log.collection();
    assert_eq!((collection.jobs[&1].state, collection.models.len()), (JobState::Succeeded, 0));
}
