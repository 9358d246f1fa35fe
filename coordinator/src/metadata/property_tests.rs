//! Property tests of the metadata's invariants under any order of entries.

use super::*;
use docent_proto::internal::coordinator::TrainedModel;
use docent_types::admission::{CaFingerprint, JoinTokenClaims, JoinTokenId};
use docent_types::collection::{CollectionChange, CollectionName, CollectionState};
use docent_types::metadata::*;
use docent_types::schedule::TrainingSchedule;
use docent_types::study::{SearchDimension, SearchRange, Study};
use docent_types::training::TrainSettings;
use docent_types::{ClusterId, Keyspace, NodeId, ShardId, SlotRange, codec};
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

pub(crate) fn cluster_config(id: u128) -> ClusterConfig {
    ClusterConfig {
        id: ClusterId(id),
        placement_key: [7; 16],
        user_shards: 2,
        item_shards: 1,
        replication: 3,
        expect_nodes: 2,
    }
}

pub(crate) fn join_command(token: u128, nonce: u128) -> JoinCommand {
    JoinCommand {
        token: Some(JoinTokenClaims {
            id: JoinTokenId(token),
            is_reusable: false,
            expires_ms: None,
            authority: CaFingerprint([0; 32]),
        }),
        now_ms: 0,
        nonce,
        previous_identity: None,
        name: None,
        internal_addr: format!("10.0.0.{}:7000", nonce % 250),
        query_addr: String::new(),
        zone: format!("z{}", nonce % 2),
        data_key_fingerprint: Default::default(),
    }
}

pub(crate) fn trained_model() -> TrainedModel {
    let part = ModelPart {
        keyspace: Keyspace::Items,
        slots: SlotRange { first: 0, end: 4096 },
        hash: [1; 32],
        bytes: 10,
        holders: vec![NodeId(101)],
    };
    TrainedModel { snapshot_positions: vec![], parts: vec![part.clone()], global: part, metrics: BTreeMap::new() }
}

/// Builds the command that creates a collection with one shard in each keyspace.
pub(crate) fn create_command(name: &str) -> CoordinatorCommand {
    let name = CollectionName::new(name).unwrap();
    let change = CollectionChange::Create {
        pseudonym_scope: None,
        name,
        limits: Default::default(),
        user_shards: 1,
        item_shards: 1,
    };
    CoordinatorCommand::ChangeCollections { change, now_ms: 0 }
}

/// A state and the index of its last entry.
pub(crate) struct MetadataFixture {
    pub(crate) state: CoordinatorState,
    pub(crate) index: u64,
}

impl MetadataFixture {
    /// Creates a cluster of `nodes` nodes with its shards placed.
    pub(crate) fn with_nodes(nodes: u64) -> MetadataFixture {
        MetadataFixture::with_replication(3, nodes)
    }

    /// Like `with_nodes`, but with the given replication factor.
    pub(crate) fn with_replication(replication: u8, nodes: u64) -> MetadataFixture {
        let mut log = MetadataFixture { state: CoordinatorState::default(), index: 0 };
        log.expect_ok(CoordinatorCommand::Bootstrap(ClusterConfig {
            expect_nodes: nodes as u16,
            replication,
            ..cluster_config(1)
        }));
        for nonce in 1..=nodes {
            log.expect_ok(CoordinatorCommand::Join(join_command(u128::from(nonce), u128::from(nonce))));
        }
        log.expect_ok(CoordinatorCommand::PlaceShards);
        log
    }

    /// Like `with_nodes`, but with `count` more collections, named `c1`, `c2` and so on after their ids.
    pub(crate) fn with_collections(nodes: u64, count: u32) -> MetadataFixture {
        let mut log = MetadataFixture::with_nodes(nodes);
        log.expect_ok(CoordinatorCommand::InitializeFormat(codec::FORMAT_VERSION));
        for number in 1..=count {
            log.expect_ok(create_command(&format!("c{number}")));
        }
        log
    }

    /// Returns the default collection.
    pub(crate) fn collection(&self) -> &CollectionState {
        self.state.metadata().collections.default_collection()
    }

    pub(crate) fn apply(&mut self, command: CoordinatorCommand) -> CoordinatorOutcome {
        self.index += 1;
        self.state.apply(self.index, command)
    }

    pub(crate) fn expect_ok(&mut self, command: CoordinatorCommand) -> CommandOutput {
        self.apply(command).unwrap()
    }

    /// Runs a training job until it has registered a model version.
    pub(crate) fn train(&mut self, settings: TrainSettings) -> u64 {
        self.train_with_metrics(settings, &[])
    }

    /// Like `train`, but the version gets these metrics.
    pub(crate) fn train_with_metrics(&mut self, settings: TrainSettings, figures: &[(&str, f64)]) -> u64 {
        self.train_in(CollectionId::DEFAULT, settings, figures)
    }

    /// Like `train_with_metrics`, but in any collection.
    pub(crate) fn train_in(&mut self, id: CollectionId, settings: TrainSettings, figures: &[(&str, f64)]) -> u64 {
        let CommandOutput::Job(job) =
            self.expect_ok(CoordinatorCommand::QueueJob { settings, now_ms: 5 }.in_collection(id))
        else {
            panic!("the command should have returned a job")
        };
        let driver = NodeId(101);
        self.expect_ok(CoordinatorCommand::AssignJob { job: job.id, epoch: 1, driver }.in_collection(id));
        let attempt = JobAttempt { job: job.id, epoch: 1, driver };
        let metrics = figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect();
        let trained = TrainedModel { metrics, ..trained_model() };
        let CommandOutput::Version(version) =
            self.expect_ok(CoordinatorCommand::RegisterModel { attempt, trained, now_ms: 6 }.in_collection(id))
        else {
            panic!("the command should have returned a model version")
        };
        version
    }

    pub(crate) fn stage_everywhere(&mut self, version: u64) {
        let nodes: Vec<NodeId> = self.state.metadata().nodes.keys().copied().collect();
        let shards: Vec<ShardId> = self.collection().shards.keys().copied().collect();
        for node in nodes {
            self.expect_ok(CoordinatorCommand::MarkStaged { node, version, shards: shards.clone() });
        }
    }
}

#[test]
fn a_cluster_is_bootstrapped_once() {
    let mut log = MetadataFixture { state: CoordinatorState::default(), index: 0 };
    assert_eq!(log.apply(CoordinatorCommand::Join(join_command(1, 1))).unwrap_err().kind, ErrorKind::Unavailable);
    assert_eq!(
        log.expect_ok(CoordinatorCommand::Bootstrap(cluster_config(1))),
        CommandOutput::Bootstrapped(cluster_config(1))
    );
    assert_eq!(
        log.expect_ok(CoordinatorCommand::Bootstrap(cluster_config(2))),
        CommandOutput::Bootstrapped(cluster_config(1))
    );
    assert_eq!(log.state.metadata().cluster.as_ref().map(|c| c.id), Some(ClusterId(1)));
}

#[test]
fn a_repeated_join_gets_the_same_node_and_a_used_token_admits_no_other() {
    let mut log = MetadataFixture { state: CoordinatorState::default(), index: 0 };
    log.expect_ok(CoordinatorCommand::Bootstrap(cluster_config(1)));
    let first = log.expect_ok(CoordinatorCommand::Join(join_command(9, 1)));
    assert_eq!(first, CommandOutput::Joined { cluster: ClusterId(1), node: NodeId(FIRST_NODE_ID) });
    let index = log.state.metadata().index;
    assert_eq!(log.expect_ok(CoordinatorCommand::Join(join_command(9, 1))), first);
    assert_eq!(
        log.expect_ok(CoordinatorCommand::Join(join_command(10, 1))),
        first,
        "a join with the same nonce should get the same node id"
    );
    assert_eq!(log.state.metadata().index, index, "the metadata index should not advance when nothing changes");
    let error = log.apply(CoordinatorCommand::Join(join_command(9, 2))).unwrap_err();
    assert_eq!(error.kind, ErrorKind::Conflict);
    assert!(error.message.contains("node 101") && error.message.contains("docent token create"), "{error}");
}

#[test]
fn a_returning_node_keeps_its_id_and_brings_its_new_address() {
    let mut log = MetadataFixture::with_nodes(2);
    log.expect_ok(CoordinatorCommand::SetAlive(vec![(NodeId(101), false)]));
    let back = JoinCommand {
        previous_identity: Some((ClusterId(1), NodeId(101))),
        internal_addr: "new:1".into(),
        ..join_command(77, 1)
    };
    log.expect_ok(CoordinatorCommand::Join(back.clone()));
    let node = &log.state.metadata().nodes[&NodeId(101)];
    assert!(node.is_alive && node.internal_addr == "new:1");
    assert_eq!(log.state.metadata().nodes.len(), 2);

    let stranger = JoinCommand { previous_identity: Some((ClusterId(2), NodeId(101))), ..back.clone() };
    let error = log.apply(CoordinatorCommand::Join(stranger)).unwrap_err();
    assert!(error.message.contains(&ClusterId(1).to_string()) && error.message.contains(&ClusterId(2).to_string()));
    let copy = JoinCommand { nonce: 99, ..back.clone() };
    assert_eq!(log.apply(CoordinatorCommand::Join(copy)).unwrap_err().kind, ErrorKind::Conflict);
    let unknown = JoinCommand { previous_identity: Some((ClusterId(1), NodeId(150))), ..back };
    assert_eq!(log.apply(CoordinatorCommand::Join(unknown)).unwrap_err().kind, ErrorKind::Conflict);
}

#[test]
fn a_job_is_requeued_when_its_driver_restarts() {
    let mut log = MetadataFixture::with_nodes(2);
    log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
    log.expect_ok(CoordinatorCommand::AssignJob { job: 1, epoch: 1, driver: NodeId(101) });
    log.expect_ok(CoordinatorCommand::Join(JoinCommand {
        previous_identity: Some((ClusterId(1), NodeId(101))),
        ..join_command(1, 1)
    }));
    let job = &log.collection().jobs[&1];
    assert_eq!((job.state, job.epoch, job.driver), (JobState::Queued, 1, None));
}

#[test]
fn shards_are_placed_once_when_enough_nodes_are_there() {
    let mut log = MetadataFixture { state: CoordinatorState::default(), index: 0 };
    log.expect_ok(CoordinatorCommand::Bootstrap(cluster_config(1)));
    log.expect_ok(CoordinatorCommand::Join(join_command(1, 1)));
    let error = log.apply(CoordinatorCommand::PlaceShards).unwrap_err();
    assert!(error.message.contains("1 of 2 nodes"), "{error}");
    assert_eq!(
        log.apply(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 }).unwrap_err().kind,
        ErrorKind::Unavailable
    );
    log.expect_ok(CoordinatorCommand::Join(join_command(2, 2)));
    log.expect_ok(CoordinatorCommand::PlaceShards);
    let shards = log.collection().shards.clone();
    let ids: BTreeSet<u64> = shards.values().flat_map(|s| &s.replicas).map(|r| r.id.0).collect();
    assert_eq!(ids.len(), 3 * 2, "replication should be limited to the number of nodes");
    assert_eq!(ids.first(), Some(&(log.index << 16)));
    log.expect_ok(CoordinatorCommand::PlaceShards);
    assert_eq!(log.collection().shards, shards);
}

#[test]
fn a_driver_of_an_older_attempt_is_told_to_stop() {
    let mut log = MetadataFixture::with_nodes(2);
    log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
    log.expect_ok(CoordinatorCommand::AssignJob { job: 1, epoch: 1, driver: NodeId(101) });
    log.expect_ok(CoordinatorCommand::AssignJob { job: 1, epoch: 2, driver: NodeId(102) });
    let zombie = JobAttempt { job: 1, epoch: 1, driver: NodeId(101) };
    let step = docent_types::metadata::ProgressSample::default();
    assert_eq!(
        log.apply(CoordinatorCommand::RecordJobStep { attempt: zombie, step }).unwrap_err().kind,
        ErrorKind::Conflict
    );
    let error = log
        .apply(CoordinatorCommand::RegisterModel { attempt: zombie, trained: trained_model(), now_ms: 0 })
        .unwrap_err();
    assert!(error.message.contains("epoch 2"), "{error}");
    assert!(log.collection().models.is_empty());
}

#[test]
fn a_job_is_tried_three_times_unless_its_error_is_permanent() {
    let mut log = MetadataFixture::with_nodes(2);
    for (job, is_retryable, states) in
        [(1, true, vec![JobState::Queued, JobState::Queued, JobState::Failed]), (2, false, vec![JobState::Failed])]
    {
        log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
        for (epoch, state) in (1..).zip(states) {
            log.expect_ok(CoordinatorCommand::AssignJob { job, epoch, driver: NodeId(101) });
            let attempt = JobAttempt { job, epoch, driver: NodeId(101) };
            log.expect_ok(CoordinatorCommand::FailJobAttempt { attempt, error: "lost a worker".into(), is_retryable });
            assert_eq!(log.collection().jobs[&job].state, state);
        }
        assert_eq!(log.collection().jobs[&job].error.as_deref(), Some("lost a worker"));
    }
}

#[test]
fn a_job_fails_after_its_driver_is_lost_repeatedly() {
    let mut log = MetadataFixture::with_nodes(2);
    log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
    for epoch in 1..=MAX_JOB_EPOCHS + 1 {
        log.expect_ok(CoordinatorCommand::AssignJob { job: 1, epoch, driver: NodeId(101) });
    }
    let job = &log.collection().jobs[&1];
    assert_eq!(job.state, JobState::Failed);
    assert!(job.error.as_deref().unwrap().contains("10 attempts"));
}

#[test]
fn a_cancelled_job_stays_cancelled() {
    let mut log = MetadataFixture::with_nodes(2);
    log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
    log.expect_ok(CoordinatorCommand::CancelJob(1));
    log.expect_ok(CoordinatorCommand::CancelJob(1));
    assert_eq!(
        log.apply(CoordinatorCommand::AssignJob { job: 1, epoch: 1, driver: NodeId(101) }).unwrap_err().kind,
        ErrorKind::Conflict
    );
    assert_eq!(log.apply(CoordinatorCommand::CancelJob(2)).unwrap_err().kind, ErrorKind::NotFound);
    log.train(TrainSettings::default());
    assert!(log.apply(CoordinatorCommand::CancelJob(2)).unwrap_err().message.contains("succeeded"));
}

#[test]
fn a_repeated_registration_makes_one_version() {
    let mut log = MetadataFixture::with_nodes(2);
    assert_eq!(log.train(TrainSettings::default()), 1);
    let attempt = JobAttempt { job: 1, epoch: 1, driver: NodeId(101) };
    assert_eq!(
        log.expect_ok(CoordinatorCommand::RegisterModel { attempt, trained: trained_model(), now_ms: 9 }),
        CommandOutput::Version(1)
    );
    assert_eq!(log.collection().models.len(), 1);
}

#[test]
fn only_a_staged_version_or_the_rollback_target_can_go_live() {
    let mut log = MetadataFixture::with_nodes(2);
    let versions: Vec<u64> = (0..3).map(|_| log.train(TrainSettings::default())).collect();
    assert_eq!(versions, [1, 2, 3]);
    assert!(log.apply(CoordinatorCommand::Rollback).unwrap_err().message.contains("no version is live"));
    assert!(log.apply(CoordinatorCommand::AutoActivate(1)).unwrap_err().message.contains("not staged"));
    assert_eq!(log.apply(CoordinatorCommand::AutoActivate(9)).unwrap_err().kind, ErrorKind::NotFound);
    for version in [1, 2, 3] {
        log.expect_ok(CoordinatorCommand::Stage(version));
        let expected = ModelActivation {
            version,
            epoch: version,
            previous: (version > 1).then(|| version - 1),
            auto_activate_above: 0,
        };
        assert_eq!(log.expect_ok(CoordinatorCommand::AutoActivate(version)), CommandOutput::Activated(expected));
        assert_eq!(
            log.expect_ok(CoordinatorCommand::AutoActivate(version)),
            CommandOutput::Activated(expected),
            "activating the live version again should change nothing"
        );
    }
    assert!(log.apply(CoordinatorCommand::AutoActivate(1)).unwrap_err().message.contains("retired"));
    let back = ModelActivation { version: 2, epoch: 4, previous: Some(3), auto_activate_above: 3 };
    assert_eq!(log.expect_ok(CoordinatorCommand::Rollback), CommandOutput::Activated(back));
    assert_eq!(
        log.expect_ok(CoordinatorCommand::AutoActivate(3)),
        CommandOutput::Activated(ModelActivation { version: 3, epoch: 5, previous: Some(2), auto_activate_above: 3 })
    );
    let states: Vec<ModelState> = log.collection().models.values().map(|m| m.state).collect();
    assert_eq!(states, [ModelState::Retired, ModelState::Retired, ModelState::Live]);
}

/// Returns a cluster in which version 2 is live, and its rollback target has 1 GiB.
fn with_large_rollback_target() -> MetadataFixture {
    let mut log = MetadataFixture::with_nodes(2);
    for _ in 0..2 {
        let version = log.train(TrainSettings::default());
        log.stage_everywhere(version);
        log.expect_ok(CoordinatorCommand::Stage(version));
        log.expect_ok(CoordinatorCommand::AutoActivate(version));
    }
    let collection = log.state.metadata_mut().collections.default_collection_mut();
    collection.models.get_mut(&1).unwrap().parts[0].bytes = 1 << 30;
    log
}

#[test]
fn a_waiting_version_replaces_a_reloading_rollback_target_only_by_hand() {
    let mut log = with_large_rollback_target();
    let waiting = log.train(TrainSettings { activate: true, ..TrainSettings::default() });
    assert_eq!(log.collection().version_going_live(), Some(waiting));
    assert_eq!(reloading_version(&log.apply(CoordinatorCommand::Rollback).unwrap_err()), Some(1));
    log.expect_ok(CoordinatorCommand::Stage(1));
    log.expect_ok(CoordinatorCommand::Stage(waiting));
    assert_eq!(log.collection().version_going_live(), None);

    log.expect_ok(CoordinatorCommand::ActivateManually(waiting));
    let error = log.apply(CoordinatorCommand::ActivateManually(1)).unwrap_err();
    assert_eq!(reloading_version(&error), None, "a client must stop waiting for a version that is gone");
}

#[test]
fn a_large_rollback_target_yields_to_a_job_and_goes_live_only_after_it_is_loaded_again() {
    let mut log = with_large_rollback_target();
    assert!(log.collection().is_version_loaded(log.state.metadata(), 1));

    log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 5 });
    assert_eq!(log.collection().evicted_rollback_target(), Some(1));
    assert_eq!(log.apply(CoordinatorCommand::Rollback).unwrap_err().kind, ErrorKind::Conflict);

    log.expect_ok(CoordinatorCommand::Stage(1));
    assert_eq!(log.collection().evicted_rollback_target(), None);
    assert_eq!(log.apply(CoordinatorCommand::Rollback).unwrap_err().kind, ErrorKind::Conflict);
    log.stage_everywhere(1);
    log.expect_ok(CoordinatorCommand::Rollback);
    assert!(
        log.collection().is_version_loaded(log.state.metadata(), 2),
        "a small target should stay loaded during the job"
    );
}

#[test]
fn old_versions_expire_except_the_live_one_and_its_rollback_target() {
    let mut log = MetadataFixture::with_nodes(2);
    for _ in 0..6 {
        let version = log.train(TrainSettings::default());
        log.expect_ok(CoordinatorCommand::Stage(version));
    }
    log.expect_ok(CoordinatorCommand::AutoActivate(1));
    log.expect_ok(CoordinatorCommand::AutoActivate(2));
    log.expect_ok(CoordinatorCommand::RetireOldVersions { staged_max: 2, records_max: 1 });
    let states: BTreeMap<u64, ModelState> = log.collection().models.values().map(|m| (m.version, m.state)).collect();
    let expected = [
        (1, ModelState::Retired),
        (2, ModelState::Live),
        (3, ModelState::Retired),
        (4, ModelState::Retired),
        (5, ModelState::Staged),
        (6, ModelState::Staged),
    ];
    assert_eq!(states, BTreeMap::from(expected));
    log.expect_ok(CoordinatorCommand::RetireOldVersions { staged_max: 2, records_max: 1 });
    assert!(
        !log.collection().models.contains_key(&3),
        "the oldest record should be removed when the limit is exceeded"
    );
    let index = log.state.metadata().index;
    log.expect_ok(CoordinatorCommand::RetireOldVersions { staged_max: 2, records_max: 1 });
    assert_eq!(log.state.metadata().index, index);
}

#[test]
fn a_node_can_stage_only_shards_that_it_hosts() {
    let mut log = MetadataFixture::with_nodes(2);
    log.expect_ok(CoordinatorCommand::Join(join_command(3, 3)));
    let version = log.train(TrainSettings::default());
    let shards: Vec<ShardId> = log.collection().shards.keys().copied().collect();
    log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(103), version, shards: shards.clone() });
    assert!(log.collection().models[&version].staged.is_empty());
    log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(101), version, shards });
    assert_eq!(log.collection().models[&version].staged.len(), 3);
}

#[test]
fn unstaging_removes_the_node_but_the_version_stays_live() {
    let mut log = MetadataFixture::with_nodes(2);
    let version = log.train(TrainSettings::default());
    log.stage_everywhere(version);
    log.expect_ok(CoordinatorCommand::Stage(version));
    log.expect_ok(CoordinatorCommand::AutoActivate(version));
    let holders = |log: &MetadataFixture| -> BTreeSet<NodeId> {
        log.collection().models[&version].staged.iter().map(|(_, node)| *node).collect()
    };
    log.expect_ok(CoordinatorCommand::Join(JoinCommand {
        previous_identity: Some((ClusterId(1), NodeId(101))),
        ..join_command(1, 1)
    }));
    assert_eq!(
        holders(&log),
        BTreeSet::from([NodeId(102)]),
        "a restarted node should no longer count as having staged the version"
    );
    let shards: Vec<ShardId> = log.collection().shards.keys().copied().collect();
    log.expect_ok(CoordinatorCommand::Unstage { node: NodeId(102), version, shards: shards.clone() });
    let metadata = log.state.metadata();
    assert!(holders(&log).is_empty());
    assert_eq!(
        (
            metadata.collections.default_collection().models[&version].state,
            metadata.collections.default_collection().live.map(|live| live.version)
        ),
        (ModelState::Live, Some(version))
    );
    let index = metadata.index;
    log.expect_ok(CoordinatorCommand::Unstage { node: NodeId(102), version, shards: shards.clone() });
    log.expect_ok(CoordinatorCommand::Join(JoinCommand {
        previous_identity: Some((ClusterId(1), NodeId(101))),
        ..join_command(1, 1)
    }));
    assert_eq!(log.state.metadata().index, index, "the metadata index should not advance when nothing changes");
    log.expect_ok(CoordinatorCommand::MarkStaged { node: NodeId(101), version, shards });
    assert_eq!(holders(&log), BTreeSet::from([NodeId(101)]));
}

fn commands() -> impl Strategy<Value = CoordinatorCommand> {
    let node = (101u64..106).prop_map(NodeId);
    let attempt = (1u64..4, 1u64..4, node.clone()).prop_map(|(job, epoch, driver)| JobAttempt { job, epoch, driver });
    let previous = prop_oneof![
        3 => Just(None),
        2 => (1u128..4, 101u64..106).prop_map(|(c, n)| Some((ClusterId(c), NodeId(n)))),
    ];
    prop_oneof![
        (1u128..4).prop_map(|id| CoordinatorCommand::Bootstrap(cluster_config(id))),
        (1u128..6, 1u128..6, previous).prop_map(|(token, nonce, previous)| CoordinatorCommand::Join(JoinCommand {
            previous_identity: previous,
            ..join_command(token, nonce)
        })),
        (node.clone(), any::<bool>()).prop_map(|change| CoordinatorCommand::SetAlive(vec![change])),
        Just(CoordinatorCommand::PlaceShards),
        any::<bool>().prop_map(|activate| CoordinatorCommand::QueueJob {
            settings: TrainSettings { activate, ..TrainSettings::default() },
            now_ms: 1
        }),
        (1u64..4, 1u64..4, node.clone()).prop_map(|(job, epoch, driver)| CoordinatorCommand::AssignJob {
            job,
            epoch,
            driver
        }),
        attempt.clone().prop_map(|attempt| CoordinatorCommand::RecordJobStep {
            attempt,
            step: docent_types::metadata::ProgressSample::default()
        }),
        (attempt.clone(), any::<bool>()).prop_map(|(attempt, is_retryable)| CoordinatorCommand::FailJobAttempt {
            attempt,
            error: "e".into(),
            is_retryable
        }),
        (1u64..4).prop_map(CoordinatorCommand::CancelJob),
        attempt.prop_map(|attempt| CoordinatorCommand::RegisterModel { attempt, trained: trained_model(), now_ms: 2 }),
        (node.clone(), 1u64..4).prop_map(|(node, version)| CoordinatorCommand::MarkStaged {
            node,
            version,
            shards: vec![ShardId::in_default_collection(Keyspace::Users, 0)]
        }),
        (node.clone(), 1u64..4).prop_map(|(node, version)| CoordinatorCommand::Unstage {
            node,
            version,
            shards: vec![ShardId::in_default_collection(Keyspace::Users, 0)]
        }),
        (node, 1u64..4).prop_map(|(node, version)| CoordinatorCommand::RejectVersion {
            node,
            version,
            error: "e".into()
        }),
        (1u64..4).prop_map(CoordinatorCommand::Stage),
        (1u64..4).prop_map(|version| CoordinatorCommand::FailModel { version, error: "e".into() }),
        (1u64..4).prop_map(CoordinatorCommand::AutoActivate),
        (1u64..4).prop_map(CoordinatorCommand::ActivateManually),
        Just(CoordinatorCommand::Rollback),
        schedules(),
        studies(),
        (0u32..3, 0u32..3)
            .prop_map(|(staged_max, records_max)| CoordinatorCommand::RetireOldVersions { staged_max, records_max }),
    ]
}

fn schedule(name: &str, every_ms: u64) -> TrainingSchedule {
    let settings = TrainSettings::default();
    TrainingSchedule { name: name.into(), settings, every_ms: Some(every_ms), after_events: Some(9) }
}

fn schedules() -> impl Strategy<Value = CoordinatorCommand> {
    let name = prop_oneof![Just("a"), Just("b")];
    prop_oneof![
        (name.clone(), 1_000u64..1_003)
            .prop_map(|(name, every)| CoordinatorCommand::SetSchedule { schedule: schedule(name, every), now_ms: 3 }),
        name.clone().prop_map(|name| CoordinatorCommand::RemoveSchedule(name.into())),
        (name, 1u64..3, proptest::option::of(0u64..20)).prop_map(|(name, run, events)| {
            CoordinatorCommand::QueueScheduledJob { name: name.into(), run, now_ms: 4, events }
        }),
    ]
}

fn studies() -> impl Strategy<Value = CoordinatorCommand> {
    let values = SearchRange::Between { low: 10.0, high: 1_000.0, is_log: true };
    let study = move |name: &str, trials| Study {
        name: name.into(),
        settings: TrainSettings::default(),
        space: vec![SearchDimension { setting: "history_max".into(), values: values.clone() }],
        trials,
        metric: "ndcg@20".into(),
    };
    prop_oneof![
        (1u32..3).prop_map(move |trials| CoordinatorCommand::SetStudy { study: study("a", trials), now_ms: 3 }),
        Just(CoordinatorCommand::RemoveStudy("a".into())),
        (0u32..3, proptest::option::of(0.0f64..0.2)).prop_map(|(trial, value)| CoordinatorCommand::StartTrial {
            name: "a".into(),
            trial,
            values: value.into_iter().collect(),
            now_ms: 4
        }),
        (0u32..3).prop_map(|trial| CoordinatorCommand::FinishTrial { name: "a".into(), trial }),
    ]
}

/// Generates random logs, half of which start with a running job so that later states are reached often.
fn logs() -> impl Strategy<Value = Vec<CoordinatorCommand>> {
    let tail = proptest::collection::vec(commands(), 0..120);
    (any::<bool>(), tail).prop_map(|(is_placed, tail)| {
        let head = [
            CoordinatorCommand::Bootstrap(cluster_config(1)),
            CoordinatorCommand::Join(join_command(1, 1)),
            CoordinatorCommand::Join(join_command(2, 2)),
            CoordinatorCommand::PlaceShards,
            CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 },
            CoordinatorCommand::AssignJob { job: 1, epoch: 1, driver: NodeId(101) },
        ];
        head.into_iter().filter(|_| is_placed).chain(tail).collect()
    })
}

/// Generates commands for the collections 1 to 3, each with its collection. Some name another collection's shards.
fn collection_commands() -> impl Strategy<Value = (CollectionId, CoordinatorCommand)> {
    let ids = (1u32..4).prop_map(CollectionId);
    let split = (0u32..3, 0usize..3).prop_map(|(collection, step)| {
        let shard = ShardId { collection: CollectionId(collection), keyspace: Keyspace::Users, index: 0 };
        match step {
            0 => CoordinatorCommand::QueueSplits(SplitTarget::Shard(shard)),
            1 => CoordinatorCommand::StartSplit(shard),
            _ => CoordinatorCommand::CancelSplit(shard),
        }
    });
    let wrapped = (ids.clone(), prop_oneof![9 => commands(), 1 => split]);
    let lifecycle = (ids, 0usize..3).prop_map(|(id, step)| {
        let change = match step {
            0 => CollectionChange::Drop { id, keep_ms: 0 },
            1 => CollectionChange::Undrop(id),
            _ => return (id, CoordinatorCommand::DeleteCollection { id, now_ms: 0 }),
        };
        (id, CoordinatorCommand::ChangeCollections { change, now_ms: 0 })
    });
    prop_oneof![15 => wrapped.prop_map(|(id, command)| (id, command.in_collection(id))), 1 => lifecycle]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn every_entry_preserves_the_metadata_invariants(log in logs()) {
        let mut state = CoordinatorState::default();
        let mut births = BTreeSet::new();
        let mut nonce_of = BTreeMap::new();
        let mut registered = BTreeSet::new();
        let mut epoch = 0;
        for (index, command) in (1u64..).zip(log) {
            let before = state.clone();
            let outcome = state.apply(index, command.clone());
            let metadata = state.metadata();
            let collection = metadata.collections.default_collection();
            let earlier = before.metadata().collections.default_collection();
            match (&outcome, &command) {
                (Err(error), _) => {
                    prop_assert_eq!(&state, &before, "a rejected command should change nothing: {}", error);
                    prop_assert!(!error.message.is_empty());
                }
                (Ok(CommandOutput::Bootstrapped(cluster)), _) => { births.insert(cluster.id); }
                (Ok(CommandOutput::Joined { node, .. }), CoordinatorCommand::Join(join)) => {
                    prop_assert_eq!(*nonce_of.entry(*node).or_insert(join.nonce), join.nonce, "a node id was given to two nodes");
                    prop_assert!(node.0 >= FIRST_NODE_ID);
                }
                (Ok(CommandOutput::Version(version)), CoordinatorCommand::RegisterModel { attempt, .. }) => {
                    prop_assert_eq!(collection.jobs[&attempt.job].version, Some(*version));
                    if !earlier.models.contains_key(version) && earlier.jobs[&attempt.job].version.is_none() {
                        prop_assert!(registered.insert(*version), "a version number was assigned twice");
                    }
                }
                _ => {}
            }
            prop_assert!(births.len() <= 1);
            if metadata != before.metadata() {
                prop_assert_eq!(metadata.index, index);
            }
            let running = collection.jobs.values().filter(|job| job.state == JobState::Running).count();
            prop_assert!(running <= 1, "{} jobs are running at once", running);
            let now = collection.live.map_or(0, |live| live.epoch);
            prop_assert!(now == epoch || now == epoch + 1, "the activation epoch jumped from {} to {}", epoch, now);
            epoch = now;
            let live: Vec<u64> = collection.models.values().filter(|m| m.state == ModelState::Live).map(|m| m.version).collect();
            prop_assert_eq!(live, collection.live.map(|live| live.version).into_iter().collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_command_never_changes_another_collection(
        commands in proptest::collection::vec(collection_commands(), 0..80),
    ) {
        let mut log = MetadataFixture::with_collections(2, 2);
        log.train(TrainSettings::default());
        log.train_in(CollectionId(1), TrainSettings::default(), &[]);
        for (id, command) in commands {
            let before = log.state.clone();
            if log.apply(codec::decode("command", &codec::encode(&command)).unwrap()).is_err() {
                prop_assert_eq!(&log.state, &before);
            }
            let CoordinatorState { metadata, bookkeeping } = &log.state;
            for other in before.metadata.collections.iter().filter(|other| other.id != id) {
                prop_assert!(Arc::ptr_eq(other, metadata.collections.get(other.id).unwrap()));
                prop_assert_eq!(bookkeeping.collection(other.id), before.bookkeeping.collection(other.id));
            }
            prop_assert_eq!(&metadata.nodes, &before.metadata.nodes);
            prop_assert!(metadata.jobs().filter(|(_, job)| job.state == JobState::Running).count() <= 1);
            let job_ids: BTreeSet<u64> = metadata.jobs().map(|(_, job)| job.id).collect();
            prop_assert_eq!(job_ids.len(), metadata.jobs().count());
        }
        prop_assert_eq!(codec::decode("state", &codec::encode(&log.state)), Ok(log.state));
    }

    #[test]
    fn replaying_from_any_snapshot_gives_the_same_state(log in logs(), cut in 0usize..120) {
        let mut whole = CoordinatorState::default();
        let mut resumed = CoordinatorState::default();
        for (index, command) in (1u64..).zip(log) {
            if index as usize == cut {
                resumed = codec::decode("state", &codec::encode(&resumed)).unwrap();
            }
            // Round-trip the command through its encoding, as the log does.
            let bytes = codec::encode(&command);
            let decoded: CoordinatorCommand = codec::decode("command", &bytes).unwrap();
            prop_assert_eq!(codec::decode("command", &codec::encode_numbered(&command)), Ok(command.clone()));
            prop_assert_eq!(whole.apply(index, command), resumed.apply(index, decoded));
        }
        prop_assert_eq!(&whole, &resumed);
        prop_assert_eq!(codec::encode(&whole), codec::encode(&resumed));
        prop_assert_eq!(codec::decode("state", &codec::encode_numbered(&whole)), Ok(resumed));
    }

    #[test]
    fn arbitrary_bytes_are_applied_or_rejected_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
        if let Ok(command) = codec::decode::<CoordinatorCommand>("command", &bytes) {
            let _ = MetadataFixture::with_nodes(2).apply(command);
        }
    }
}
