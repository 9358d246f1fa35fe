//! One case a rule of the planner.

use super::*;
use crate::metadata::property_tests::{MetadataFixture, cluster_config, join_command};
use docent_types::training::TrainSettings;

const MS: fn(u64) -> Duration = Duration::from_millis;

pub(crate) fn policy() -> PlannerPolicy {
    PlannerPolicy {
        local_id: NodeId(1),
        bootstrap_config: cluster_config(1),
        coordinators: vec![(NodeId(1), "c1:1".into()), (NodeId(2), "c2:1".into())],
        node_timeout: MS(1_000),
        stage_timeout: MS(5_000),
        job_retry_delay: MS(500),
        job_stall_timeout: MS(60_000),
        staged_models_max: 2,
        model_records_max: 10,
        moves_in_flight_max: 2,
        repair_after: MS(10_000),
        auto_balance: true,
    }
}

/// A cluster with its health, planned at moments that the test sets.
struct PlannerFixture {
    log: MetadataFixture,
    health: LivenessTracker,
}

impl PlannerFixture {
    /// Placed, with its coordinators registered and every member heard at 0.
    fn placed(nodes: u64) -> PlannerFixture {
        let mut case = PlannerFixture { log: MetadataFixture::with_nodes(nodes), health: LivenessTracker::default() };
        case.record_all_heartbeats(0);
        case.run_until_stable(0);
        case
    }

    fn members(&self) -> Vec<NodeId> {
        let catalog = self.log.state.metadata();
        catalog.nodes.keys().chain([&NodeId(2)]).copied().collect()
    }

    fn record_all_heartbeats(&mut self, at: u64) {
        self.members().into_iter().for_each(|member| self.health.record_heartbeat(member, MS(at)));
    }

    fn next(&mut self, at: u64) -> Vec<CoordinatorCommand> {
        self.health.observe_metadata(self.log.state.metadata(), MS(at));
        next_commands(&policy(), &self.log.state, &self.health, PlanTime { monotonic: MS(at), wall_ms: at as i64 })
    }

    /// Does what is due until nothing is.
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
        panic!("the plan never ends: {:?}", self.next(at));
    }

    fn queue(&mut self) {
        self.log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
    }
}

#[test]
fn a_new_cluster_is_born_then_told_its_coordinators_then_placed() {
    let mut case = PlannerFixture {
        log: MetadataFixture { state: CoordinatorState::default(), index: 0 },
        health: LivenessTracker::default(),
    };
    assert_eq!(case.next(0), [CoordinatorCommand::Bootstrap(cluster_config(1))]);
    case.log.expect_ok(CoordinatorCommand::Bootstrap(cluster_config(1)));
    let register = CoordinatorCommand::RegisterCoordinators(policy().coordinators);
    assert_eq!(case.next(0), std::slice::from_ref(&register));
    case.log.expect_ok(register);
    case.log.expect_ok(CoordinatorCommand::Join(join_command(1, 1)));
    assert_eq!(case.next(0), [], "one of two nodes");
    case.log.expect_ok(CoordinatorCommand::Join(join_command(2, 2)));
    assert_eq!(case.next(0), [CoordinatorCommand::PlaceShards]);
    case.log.expect_ok(CoordinatorCommand::PlaceShards);
    assert_eq!(case.next(0), []);
}

#[test]
fn silence_kills_and_a_word_revives() {
    let mut case = PlannerFixture::placed(3);
    assert_eq!(case.next(1_000), []);
    case.record_all_heartbeats(900);
    case.health = {
        let mut h = LivenessTracker::new(MS(0));
        for m in [2, 101, 102] {
            h.record_heartbeat(NodeId(m), MS(900));
        }
        h
    };
    assert_eq!(case.next(1_001), [CoordinatorCommand::SetAlive(vec![(NodeId(103), false)])]);
    case.run_until_stable(1_001);
    case.health.record_heartbeat(NodeId(103), MS(1_500));
    assert_eq!(case.next(1_500), [CoordinatorCommand::SetAlive(vec![(NodeId(103), true)])]);
}

#[test]
fn a_new_leader_gives_everybody_a_whole_time_out_and_revives_nobody() {
    let mut case = PlannerFixture::placed(3);
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(103), false)]));
    case.health = LivenessTracker::new(MS(10_000));
    assert_eq!(case.next(11_000), [], "the living are not yet silent, the dead one has not spoken");
    let dead = [2, 101, 102].map(|id| (NodeId(id), false));
    assert_eq!(case.next(11_001), [CoordinatorCommand::SetAlive(dead.to_vec())]);
}

#[test]
fn jobs_run_one_after_the_other_on_the_first_living_node() {
    let mut case = PlannerFixture::placed(3);
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(101), false)]));
    case.health = LivenessTracker::new(MS(0));
    case.queue();
    case.queue();
    let driver = NodeId(102);
    assert_eq!(case.next(0), [CoordinatorCommand::AssignJob { job: 1, epoch: 1, driver }]);
    case.run_until_stable(0);
    assert_eq!(case.next(0), [], "job 2 waits");
    case.log.expect_ok(CoordinatorCommand::CancelJob(1));
    assert_eq!(case.next(0), [CoordinatorCommand::AssignJob { job: 2, epoch: 1, driver }]);
}

#[test]
fn a_dead_drivers_job_goes_to_another_under_a_higher_epoch() {
    let mut case = PlannerFixture::placed(3);
    case.queue();
    case.run_until_stable(0);
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(101), false)]));
    case.health = LivenessTracker::new(MS(0));
    assert_eq!(case.next(0), [CoordinatorCommand::AssignJob { job: 1, epoch: 2, driver: NodeId(102) }]);
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(102), false), (NodeId(103), false)]));
    case.health = LivenessTracker::new(MS(0));
    assert_eq!(case.next(0), [], "nobody is there to drive it");
}

#[test]
fn a_failed_attempt_waits_before_the_next() {
    let mut case = PlannerFixture::placed(3);
    case.queue();
    case.run_until_stable(0);
    let attempt = JobAttempt { job: 1, epoch: 1, driver: NodeId(101) };
    case.log.expect_ok(CoordinatorCommand::FailJobAttempt { attempt, error: "e".into(), is_retryable: true });
    assert_eq!(case.next(100), []);
    assert_eq!(case.next(599), []);
    assert_eq!(case.next(600), [CoordinatorCommand::AssignJob { job: 1, epoch: 2, driver: NodeId(101) }]);
}

#[test]
fn an_attempt_without_progress_fails() {
    let mut case = PlannerFixture::placed(3);
    case.queue();
    case.run_until_stable(0);
    let progress = docent_types::metadata::JobProgress { epoch: 1, ..Default::default() };
    let step = docent_types::metadata::ProgressSample { progress, ..Default::default() };
    let attempt = JobAttempt { job: 1, epoch: 1, driver: NodeId(101) };
    case.log.expect_ok(CoordinatorCommand::RecordJobStep { attempt, step });
    case.record_all_heartbeats(59_500);
    assert_eq!(case.next(59_500), [], "the progress counts from when it was seen");
    case.record_all_heartbeats(119_500);
    assert_eq!(case.next(119_500), []);
    let due = case.next(119_501);
    assert!(matches!(&due[..], [CoordinatorCommand::FailJobAttempt { is_retryable: true, .. }]), "{due:?}");
}

#[test]
fn a_version_is_staged_and_activated_when_every_living_replica_has_it() {
    let mut case = PlannerFixture::placed(3);
    let version = case.log.train(TrainSettings::default());
    assert_eq!(case.next(0), []);
    let shards: Vec<_> = case.log.state.metadata().shards.keys().copied().collect();
    for node in [101, 102] {
        case.log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(node), version, shards: shards.clone() });
    }
    assert_eq!(case.next(0), [], "node 103 is alive and has not");
    case.log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(103), false)]));
    case.health = LivenessTracker::new(MS(0));
    assert_eq!(case.next(0), [CoordinatorCommand::Stage(version)]);
    case.log.expect_ok(CoordinatorCommand::Stage(version));
    assert_eq!(case.next(0), [CoordinatorCommand::AutoActivate(version)]);
    case.log.expect_ok(CoordinatorCommand::AutoActivate(version));
    assert_eq!(case.next(0), []);
}

#[test]
fn laggards_are_left_behind_after_the_time_out_when_two_of_each_shard_are_there() {
    let mut case = PlannerFixture::placed(3);
    let version = case.log.train(TrainSettings { activate: false, ..Default::default() });
    let shards: Vec<_> = case.log.state.metadata().shards.keys().copied().collect();
    assert_eq!(case.next(0), []);
    case.log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(101), version, shards: shards.clone() });
    case.record_all_heartbeats(6_000);
    assert_eq!(case.next(6_000), [], "one of three is not enough");
    case.log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(102), version, shards: shards[1..].to_vec() });
    assert_eq!(case.next(6_000), [], "nor for one shard");
    case.log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(102), version, shards });
    assert_eq!(case.next(6_000), [CoordinatorCommand::Stage(version)]);
    case.run_until_stable(6_000);
    assert!(case.log.state.metadata().live.is_none(), "it was not to be activated");
}

#[test]
fn one_replica_is_enough_where_there_is_one() {
    let mut case = PlannerFixture::placed(1);
    let version = case.log.train(TrainSettings::default());
    case.log.stage_everywhere(version);
    case.run_until_stable(0);
    assert_eq!(case.log.state.metadata().live.map(|live| live.version), Some(version));
}

#[test]
fn a_version_that_too_many_refuse_fails_and_says_who() {
    let mut case = PlannerFixture::placed(3);
    let version = case.log.train(TrainSettings::default());
    let refuse = |node| CoordinatorCommand::RejectVersion { node: NodeId(node), version, error: "no memory".into() };
    case.log.expect_ok(refuse(101));
    assert_eq!(case.next(0), [], "two of three may still do");
    case.log.expect_ok(refuse(102));
    let due = case.next(0);
    let [CoordinatorCommand::FailModel { error, .. }] = &due[..] else { panic!("{due:?}") };
    assert!(error.contains("node 101: no memory"), "{error}");
    case.run_until_stable(0);
}

#[test]
fn a_version_that_never_gets_there_fails_in_the_end() {
    let mut case = PlannerFixture::placed(3);
    let version = case.log.train(TrainSettings::default());
    assert_eq!(case.next(0), []);
    case.record_all_heartbeats(50_001);
    let due = case.next(50_001);
    assert!(matches!(&due[..], [CoordinatorCommand::FailModel { version: v, .. }] if *v == version), "{due:?}");
}

#[test]
fn a_late_version_never_replaces_a_newer_one_nor_undoes_a_rollback() {
    let mut case = PlannerFixture::placed(3);
    let first = case.log.train(TrainSettings::default());
    let second = case.log.train(TrainSettings::default());
    case.log.stage_everywhere(second);
    case.run_until_stable(0);
    assert_eq!(case.log.state.metadata().live.map(|live| live.version), Some(second));
    case.log.stage_everywhere(first);
    case.run_until_stable(0);
    assert_eq!(case.log.state.metadata().live.map(|live| live.version), Some(second));
    let third = case.log.train(TrainSettings::default());
    case.log.stage_everywhere(third);
    case.run_until_stable(0);
    case.log.expect_ok(CoordinatorCommand::Rollback);
    case.run_until_stable(0);
    assert_eq!(case.log.state.metadata().live.map(|live| live.version), Some(second));
}

#[test]
fn a_version_worse_than_the_live_one_is_held_back_also_after_a_rollback() {
    let mut case = PlannerFixture::placed(3);
    let live = |case: &PlannerFixture| case.log.state.metadata().live.map(|live| live.version);
    let train = |case: &mut PlannerFixture, ndcg: f64| {
        let figures = [("ndcg@20", ndcg), ("ndcg@20.low", ndcg - 0.01), ("ndcg@20.high", ndcg + 0.01)];
        let version = case.log.train_with_metrics(TrainSettings::default(), &figures);
        case.log.stage_everywhere(version);
        case.run_until_stable(0);
        version
    };
    let first = train(&mut case, 0.10);
    let worse = train(&mut case, 0.08);
    assert_eq!(live(&case), Some(first));
    assert_eq!(case.log.state.metadata().models[&worse].state, ModelState::Staged, "it can still be activated by hand");
    let best = train(&mut case, 0.20);
    assert_eq!(live(&case), Some(best));
    train(&mut case, 0.15);
    case.log.expect_ok(CoordinatorCommand::Rollback);
    case.run_until_stable(0);
    assert_eq!(live(&case), Some(first), "better than the live one, but it would undo a rollback");
    let later = train(&mut case, 0.15);
    assert_eq!(live(&case), Some(later));
}

/// F2: another version that had been held back went live .3 s after the one that somebody forced, and the one before was given up.
#[test]
fn a_version_that_somebody_forced_stays_live_and_the_one_before_it_can_be_rolled_back_to() {
    let mut case = PlannerFixture::placed(3);
    let live = |case: &PlannerFixture| case.log.state.metadata().live.map(|live| live.version);
    let train = |case: &mut PlannerFixture, ndcg: f64| {
        let figures = [("ndcg@20", ndcg), ("ndcg@20.low", ndcg - 0.01), ("ndcg@20.high", ndcg + 0.01)];
        let version = case.log.train_with_metrics(TrainSettings::default(), &figures);
        case.log.stage_everywhere(version);
        case.run_until_stable(0);
        version
    };
    let first = train(&mut case, 0.10);
    let [wanted, other] = [train(&mut case, 0.05), train(&mut case, 0.05)];
    assert_eq!(live(&case), Some(first), "both are held back");
    case.log.expect_ok(CoordinatorCommand::ActivateManually(wanted));
    case.run_until_stable(0);
    assert_eq!(live(&case), Some(wanted), "version {other} is no worse than that, and newer");
    case.log.expect_ok(CoordinatorCommand::Rollback);
    case.run_until_stable(0);
    assert_eq!(live(&case), Some(first));
    let later = train(&mut case, 0.10);
    assert_eq!(live(&case), Some(later), "what is trained after that goes live as ever");
}

#[test]
fn surplus_versions_are_retired() {
    let mut case = PlannerFixture::placed(3);
    for _ in 0..4 {
        let version = case.log.train(TrainSettings { activate: false, ..Default::default() });
        case.log.expect_ok(CoordinatorCommand::Stage(version));
    }
    assert_eq!(case.next(0), [CoordinatorCommand::RetireOldVersions { staged_max: 2, records_max: 10 }]);
    case.run_until_stable(0);
}

#[test]
fn a_split_keeps_its_two_versions_until_it_ends() {
    let mut case = PlannerFixture::placed(3);
    let train = |case: &mut PlannerFixture, activate| {
        let version = case.log.train(TrainSettings { activate, ..Default::default() });
        case.log.expect_ok(CoordinatorCommand::Stage(version));
        case.run_until_stable(0);
    };
    let split = |version| {
        CoordinatorCommand::SetTrafficSplit(Some(docent_types::metadata::TrafficSplit {
            version,
            percent: 10,
            since_ms: 0,
        }))
    };
    let state = |case: &PlannerFixture, version: u64| case.log.state.metadata().models[&version].state;
    train(&mut case, true);
    train(&mut case, false);
    case.log.expect_ok(split(2));
    (0..3).for_each(|_| train(&mut case, true));
    let states = [1, 2, 3].map(|version| state(&case, version));
    assert_eq!(states, [ModelState::Live, ModelState::Staged, ModelState::Retired]);

    case.log.expect_ok(split(5));
    case.log.expect_ok(CoordinatorCommand::SetTrafficSplit(None));
    case.run_until_stable(0);
    assert_eq!([4, 5].map(|version| state(&case, version)), [ModelState::Live, ModelState::Staged]);

    case.log.expect_ok(split(1));
    case.log.expect_ok(CoordinatorCommand::Rollback);
    assert_eq!(case.log.state.metadata().split, None);
}

/// A cluster with a schedule.
fn scheduled(every_ms: Option<u64>, after_events: Option<u64>) -> PlannerFixture {
    let mut case = PlannerFixture::placed(2);
    let settings = TrainSettings::default();
    let schedule = docent_types::schedule::TrainingSchedule { name: "s".into(), settings, every_ms, after_events };
    case.log.expect_ok(CoordinatorCommand::SetSchedule { schedule, now_ms: 0 });
    case
}

impl PlannerFixture {
    /// The run that the plan asks for.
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
    let mut case = scheduled(Some(60_000), None);
    assert_eq!(case.run_due(59_999), None);
    let first = case.run_due(60_000).unwrap();
    case.log.expect_ok(first.clone());
    assert_eq!(case.run_due(500_000), None, "its first job is not over");
    let early = CoordinatorCommand::QueueScheduledJob { name: "s".into(), run: 2, now_ms: 0, events: None };
    assert_eq!(case.log.apply(early).unwrap_err().kind, docent_types::ErrorKind::Conflict);
    case.end_job(1);
    assert_eq!(case.log.apply(first).unwrap_err().kind, docent_types::ErrorKind::Conflict, "a run is queued once");
    let second = case.run_due(500_000).unwrap();
    assert!(matches!(second, CoordinatorCommand::QueueScheduledJob { run: 2, now_ms: 500_000, .. }), "{second:?}");
    case.log.expect_ok(second);
    case.end_job(2);
    assert_eq!(case.run_due(559_999), None, "time counts from the last job");
    case.log.expect_ok(CoordinatorCommand::RemoveSchedule("s".into()));
    assert_eq!(case.run_due(900_000), None);
    assert_eq!(
        case.log.apply(CoordinatorCommand::RemoveSchedule("s".into())).unwrap_err().kind,
        docent_types::ErrorKind::NotFound
    );
}

#[test]
fn a_schedule_counts_events_from_its_last_job_even_under_a_new_leader() {
    let mut case = scheduled(None, Some(100));
    assert_eq!(case.run_due(0), None, "nobody has said how many there are");
    let users: Vec<_> =
        case.log.state.metadata().shards_in_keyspace(docent_types::Keyspace::Users).map(|shard| shard.id).collect();
    // All on the first shard: the sum counts.
    let count = |case: &mut PlannerFixture, events| {
        (0..)
            .zip(&users)
            .for_each(|(at, shard)| case.health.record_event_count(*shard, if at == 0 { events } else { 0 }));
    };
    count(&mut case, 99);
    assert_eq!(case.run_due(0), None);
    count(&mut case, 130);
    let run = case.run_due(0).unwrap();
    case.log.expect_ok(run);
    case.end_job(1);
    case.health = LivenessTracker::new(MS(0));
    case.record_all_heartbeats(0);
    assert_eq!(case.run_due(0), None, "the new leader was told nothing yet");
    count(&mut case, 229);
    assert_eq!(case.run_due(0), None);
    count(&mut case, 230);
    assert!(case.run_due(0).is_some());
    // Replaced, it goes on counting from its last job.
    let mut replaced = case.log.state.metadata().schedules["s"].schedule.clone();
    replaced.after_events = Some(101);
    case.log.expect_ok(CoordinatorCommand::SetSchedule { schedule: replaced, now_ms: 7 });
    assert_eq!(case.run_due(0), None);
    count(&mut case, 231);
    assert!(case.run_due(0).is_some());
}

#[test]
fn a_study_tries_settings_one_after_the_other_and_ends_with_the_best() {
    use docent_types::study::{SearchDimension, SearchRange, Study};
    let mut case = PlannerFixture::placed(2);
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
    case.log.expect_ok(CoordinatorCommand::SetStudy { study, now_ms: 0 });
    let begun = |case: &mut PlannerFixture| {
        let next = case.next(0).into_iter().find(|command| matches!(command, CoordinatorCommand::StartTrial { .. }));
        let next = next.expect("a trial");
        case.log.expect_ok(next.clone());
        assert!(case.log.apply(next).is_err(), "a trial begins once");
        let catalog = case.log.state.metadata();
        catalog.jobs.values().last().unwrap().clone()
    };
    // The second trial is the best, the third fails.
    for (trial, score) in [Some(0.1), Some(0.2), None].into_iter().enumerate() {
        let job = begun(&mut case);
        assert!(!job.settings.activate && !job.settings.refit);
        assert!(!case.next(0).iter().any(|command| matches!(
            command,
            CoordinatorCommand::StartTrial { .. } | CoordinatorCommand::FinishTrial { .. }
        )));
        match score {
            Some(score) => {
                let driver = NodeId(101);
                case.log.expect_ok(CoordinatorCommand::AssignJob { job: job.id, epoch: 1, driver });
                let metrics = [("ndcg@20".to_owned(), score)].into();
                let trained = docent_proto::internal::coordinator::TrainedModel {
                    metrics,
                    ..crate::metadata::property_tests::trained_model()
                };
                let attempt = JobAttempt { job: job.id, epoch: 1, driver };
                case.log.expect_ok(CoordinatorCommand::RegisterModel { attempt, trained, now_ms: 0 });
            }
            None => drop(case.log.expect_ok(CoordinatorCommand::CancelJob(job.id))),
        }
        let end = CoordinatorCommand::FinishTrial { name: "s".into(), trial: trial as u32 };
        assert!(case.next(0).contains(&end));
        case.log.expect_ok(end);
    }
    let best = begun(&mut case);
    assert!(best.settings.activate && best.settings.refit);
    let studied = case.log.state.metadata().studies["s"].clone();
    let scores: Vec<_> = studied.trials.iter().map(|trial| trial.score).collect();
    assert_eq!(scores, [Some(0.1), Some(0.2), None]);
    assert_eq!(best.settings.algorithm, studied.study.trial_settings(&studied.trials[1].values).unwrap().algorithm);
    assert!(studied.is_finished() && studied.best_job == Some(best.id));
    assert!(!case.next(0).iter().any(|command| matches!(command, CoordinatorCommand::StartTrial { .. })));
    case.log.expect_ok(CoordinatorCommand::RemoveStudy("s".into()));
    assert!(!case.log.state.metadata().jobs[&best.id].state.is_finished(), "the last job goes on");
}

#[test]
fn a_removed_study_takes_its_trial_along() {
    use docent_types::study::{SearchDimension, SearchRange, Study};
    let mut case = PlannerFixture::placed(2);
    let space = vec![SearchDimension { setting: "history_max".into(), values: SearchRange::OneOf(vec![16.0, 32.0]) }];
    let settings = TrainSettings::default();
    let study = Study { name: "s".into(), settings, space, trials: 3, metric: "ndcg@20".into() };
    case.log.expect_ok(CoordinatorCommand::SetStudy { study: study.clone(), now_ms: 0 });
    let error =
        case.log.apply(CoordinatorCommand::SetStudy { study: Study { trials: 4, ..study }, now_ms: 0 }).unwrap_err();
    assert_eq!(error.kind, docent_types::ErrorKind::Conflict);
    let begin =
        case.next(0).into_iter().find(|command| matches!(command, CoordinatorCommand::StartTrial { .. })).unwrap();
    case.log.expect_ok(begin);
    case.log.expect_ok(CoordinatorCommand::RemoveStudy("s".into()));
    let jobs: Vec<_> = case.log.state.metadata().jobs.values().map(|job| job.state).collect();
    assert_eq!(jobs, [JobState::Cancelled]);
    assert!(!case.next(0).iter().any(|command| matches!(
        command,
        CoordinatorCommand::StartTrial { .. } | CoordinatorCommand::FinishTrial { .. }
    )));
}

#[test]
fn a_job_that_waits_says_why() {
    let mut case = PlannerFixture::placed(2);
    let reason = |case: &PlannerFixture, job: u64| {
        let catalog = case.log.state.metadata();
        catalog.waiting_reason(&catalog.jobs[&job]).unwrap_or_default()
    };
    (0..3).for_each(|_| case.queue());
    case.run_until_stable(0);
    assert_eq!(reason(&case, 1), "");
    assert!(reason(&case, 2).contains("job 1 is running"));
    assert!(reason(&case, 3).contains("1 more ahead"));

    let attempt = JobAttempt { job: 1, epoch: 1, driver: NodeId(101) };
    let share = |percent| CoordinatorCommand::SetLowCpuShare { attempt, node: NodeId(102), percent };
    case.log.expect_ok(share(Some(12)));
    assert!(reason(&case, 1).contains("node 102 are busy: training gets 12 %"));
    case.log.expect_ok(share(None));
    assert_eq!(reason(&case, 1), "");

    case.log.expect_ok(share(Some(12)));
    case.log.expect_ok(CoordinatorCommand::FailJobAttempt { attempt, error: "disk full".into(), is_retryable: true });
    assert!(reason(&case, 1).contains("attempt 1 failed"));
    case.log.expect_ok(CoordinatorCommand::AssignJob { job: 1, epoch: 2, driver: NodeId(101) });
    assert_eq!(reason(&case, 1), "", "a new attempt is measured anew");
}

#[test]
fn trials_and_measurements_do_not_retire_a_version_that_waits_for_a_person() {
    use docent_types::study::{SearchDimension, SearchRange, Study};
    let mut case = PlannerFixture::placed(2);
    let mut staged_version = |refit| {
        let version = case.log.train(TrainSettings { activate: false, refit, ..TrainSettings::default() });
        case.log.stage_everywhere(version);
        case.run_until_stable(0);
        version
    };
    let waiting = staged_version(true);
    let measured = [false; 3].map(&mut staged_version);

    let space = vec![SearchDimension { setting: "history_max".into(), values: SearchRange::OneOf(vec![16.0, 32.0]) }];
    let study =
        Study { name: "s".into(), settings: TrainSettings::default(), space, trials: 5, metric: "ndcg@20".into() };
    case.log.expect_ok(CoordinatorCommand::SetStudy { study, now_ms: 0 });
    let mut trials = Vec::new();
    for _ in 0..4 {
        case.run_until_stable(0);
        let job = *case.log.state.metadata().jobs.keys().last().unwrap();
        let attempt = JobAttempt { job, epoch: 1, driver: NodeId(101) };
        case.log.expect_ok(CoordinatorCommand::RegisterModel {
            attempt,
            trained: crate::metadata::property_tests::trained_model(),
            now_ms: 0,
        });
        let version = case.log.state.metadata().jobs[&job].version.unwrap();
        case.log.stage_everywhere(version);
        trials.push(version);
    }
    case.run_until_stable(0);
    let models = case.log.state.metadata().models.values();
    let staged: Vec<u64> =
        models.filter(|model| model.state == ModelState::Staged).map(|model| model.version).collect();
    assert_eq!(staged, [waiting, measured[1], measured[2], trials[2], trials[3]]);
}

#[test]
fn a_pause_of_the_coordinator_counts_against_nobody() {
    let interval = MS(100);
    let mut case = PlannerFixture::placed(3);
    case.log.train(TrainSettings::default());
    case.queue();
    case.run_until_stable(0);
    assert_eq!(case.health.compensate_for_pause(MS(100), interval), None);
    assert_eq!(case.health.compensate_for_pause(MS(100_200), interval), Some(MS(100_000)));
    assert_eq!(case.next(100_200), [], "no node is dead, no job has stalled and no version has failed");

    // A node that stays silent is found when the rest of its timeout has passed.
    for member in [2, 101, 102] {
        case.health.record_heartbeat(NodeId(member), MS(100_500));
    }
    assert_eq!(case.next(101_001), [CoordinatorCommand::SetAlive(vec![(NodeId(103), false)])]);
}
