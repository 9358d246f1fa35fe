//! Tests of several collections under the planner: their lifecycle, their placement, and their turns in training.

use super::tests::policy;
use super::*;
use crate::metadata::CoordinatorCommand::{CancelJob, CreateApiKey, QueueJob, QueueSplits, RevokeApiKey, SetAlive};
use crate::metadata::CoordinatorOutcome;
use crate::metadata::property_tests::{MetadataFixture, create_command, join_command, trained_model};
use docent_placement::leaders::preferred_leaders;
use docent_placement::moves::ShardAssignment;
use docent_proto::internal::metadata_stream::{MetadataAssembler, encode_changes};
use docent_types::api_key::{ApiKey, ApiKeyId, ApiKeySpec, MAX_COLLECTION_API_KEYS, Role, RoleSet};
use docent_types::collection::{CollectionChange, CollectionLimits, CollectionPhase, FinalErasureList};
use docent_types::split::SplitTarget;
use docent_types::training::TrainSettings;
use docent_types::{CollectionId, ErrorKind, Keyspace};

const FIRST: CollectionId = CollectionId(1);
const SECOND: CollectionId = CollectionId(2);

fn change(log: &mut MetadataFixture, change: CollectionChange) -> CoordinatorOutcome {
    log.apply(CoordinatorCommand::ChangeCollections { change, now_ms: 0 })
}

fn queue_job(log: &mut MetadataFixture, collection: CollectionId) -> CoordinatorOutcome {
    log.apply(QueueJob { settings: TrainSettings::default(), now_ms: 0 }.in_collection(collection))
}

/// Applies one round of the planner, and returns the job that is running afterwards.
fn plan(log: &mut MetadataFixture, wall_ms: i64) -> Option<(CollectionId, JobAttempt)> {
    let time = PlanTime { monotonic: Duration::ZERO, wall_ms };
    let mut due = next_commands(&policy(), &log.state, &LivenessTracker::default(), time);
    due.extend(due_deletions(log.state.metadata(), ClusterTime { confirmed_ms: wall_ms, latest_ms: wall_ms }));
    for command in due {
        log.expect_ok(command);
    }
    let (collection, job) = log.state.metadata().jobs().find(|(_, job)| job.state == JobState::Running)?;
    Some((collection.id, JobAttempt { job: job.id, epoch: job.epoch, driver: job.driver? }))
}

/// Runs all jobs that can start, and returns their collections in that order.
fn run_jobs(log: &mut MetadataFixture) -> Vec<u32> {
    let mut turns = Vec::new();
    while let Some((collection, attempt)) = plan(log, 0) {
        let registration = CoordinatorCommand::RegisterModel { attempt, trained: trained_model(), now_ms: 0 };
        log.expect_ok(registration.in_collection(collection));
        turns.push(collection.0);
    }
    turns
}

fn key(id: u64, collection: Option<CollectionId>) -> ApiKey {
    let spec = ApiKeySpec { roles: RoleSet::of(&[Role::Query]), collection, ..ApiKeySpec::default() };
    spec.into_key(ApiKeyId(id), [1; 32], 0).unwrap()
}

fn desired_moves(log: &MetadataFixture) -> Vec<moves::DesiredMove> {
    moves::desired_moves(&policy(), log.state.metadata(), &LivenessTracker::default(), Duration::ZERO)
}

#[test]
fn a_collection_needs_a_majority_of_its_nodes() {
    let mut log = MetadataFixture::with_collections(3, 0);
    log.expect_ok(SetAlive(vec![(NodeId(101), false)]));
    log.expect_ok(create_command("shop"));
    let targets: Vec<NodeId> = desired_moves(&log).iter().map(|desired| desired.planned.to).collect();
    assert_eq!(targets, [NodeId(101); 2], "each shard should get its third replica later");

    log.expect_ok(SetAlive(vec![(NodeId(102), false)]));
    log.expect_ok(create_command("shop"));
    assert!(log.apply(create_command("other")).unwrap_err().message.contains("too few"));
}

#[test]
fn new_collections_spread_over_nodes_and_zones_and_then_stay() {
    let mut log = MetadataFixture::with_collections(6, 30);
    let metadata = log.state.metadata().clone();
    let mut assignments = Vec::new();
    for shard in metadata.shards() {
        let nodes: Vec<NodeId> = shard.replicas.iter().map(|replica| replica.node).collect();
        assert!(nodes.iter().any(|node| metadata.nodes[node].zone != metadata.nodes[&nodes[0]].zone));
        assignments.push(ShardAssignment { shard: shard.id, nodes });
    }
    let leaders = preferred_leaders(&assignments, &metadata.nodes.keys().copied().collect());
    for node in metadata.nodes.keys() {
        assert!((31..=32).contains(&metadata.shards().filter(|shard| shard.is_on_node(*node)).count()));
        assert!((10..=11).contains(&leaders.values().filter(|leader| *leader == node).count()));
    }
    assert_eq!(desired_moves(&log), []);

    log.expect_ok(CoordinatorCommand::Join(join_command(7, 7)));
    let moves = desired_moves(&log);
    let arriving = moves.iter().filter(|desired| desired.planned.to == NodeId(107)).count();
    assert!((26..=28).contains(&arriving), "the new node should get a seventh of 189 replicas, not {arriving}");
    // Planning one collection at a time costs some moves between the old nodes.
    assert!(2 * moves.len() <= 3 * arriving, "{} moves", moves.len());
}

#[test]
fn collections_take_turns_and_count_their_own_versions() {
    let mut log = MetadataFixture::with_collections(3, 3);
    log.expect_ok(QueueSplits(SplitTarget::Keyspace(Keyspace::Users)).in_collection(CollectionId(3)));
    for collection in [3, 1, 1, 1, 0, 2, 2] {
        queue_job(&mut log, CollectionId(collection)).unwrap();
    }
    assert_eq!(run_jobs(&mut log), [1, 2, 0, 1, 2, 1], "a split should hold up only its own collection");
    assert!(log.state.metadata().collections.get(SECOND).unwrap().models.keys().eq(&[1, 2]));

    while queue_job(&mut log, FIRST).is_ok() {}
    plan(&mut log, 0).unwrap();
    queue_job(&mut log, SECOND).expect("another collection's full queue should not matter");
    let metadata = log.state.metadata();
    let second = metadata.collections.get(SECOND).unwrap();
    let reason = second.waiting_reason(metadata, second.jobs.values().next_back().unwrap()).unwrap();
    assert!(!reason.contains(char::is_numeric), "{reason}");
}

#[test]
fn a_model_above_the_limit_fails_its_job() {
    let mut log = MetadataFixture::with_collections(3, 1);
    for (bytes, state) in [(19, JobState::Failed), (20, JobState::Succeeded)] {
        let limits = CollectionLimits { model_bytes: Some(bytes), ..CollectionLimits::default() };
        change(&mut log, CollectionChange::SetLimits { id: FIRST, limits }).unwrap();
        queue_job(&mut log, FIRST).unwrap();
        assert_eq!(run_jobs(&mut log), [1]);
        assert_eq!(log.state.metadata().jobs().last().unwrap().1.state, state);
    }
}

#[test]
fn a_dropped_collection_can_return_until_it_is_deleted_with_its_keys_and_replicas() {
    let mut log = MetadataFixture::with_collections(3, 1);
    assert!(change(&mut log, CollectionChange::Drop { id: CollectionId::DEFAULT, keep_ms: 0 }).is_err());
    log.expect_ok(CreateApiKey(key(1, Some(FIRST))));
    log.expect_ok(CreateApiKey(key(2, None)));
    queue_job(&mut log, FIRST).unwrap();
    plan(&mut log, 0).unwrap();

    change(&mut log, CollectionChange::Drop { id: FIRST, keep_ms: 100 }).unwrap();
    assert_eq!(plan(&mut log, 99), None);
    assert!(queue_job(&mut log, FIRST).is_err() && log.apply(create_command("c1")).is_err());
    change(&mut log, CollectionChange::Undrop(FIRST)).unwrap();
    assert!(log.apply(CoordinatorCommand::DeleteCollection { id: FIRST, now_ms: 100 }).is_err());

    let shard = ShardId { collection: FIRST, keyspace: Keyspace::Users, index: 0 };
    log.expect_ok(QueueSplits(SplitTarget::Shard(shard)));
    log.expect_ok(CoordinatorCommand::StartSplit(shard));
    for keep_ms in [500, 100, 900] {
        change(&mut log, CollectionChange::Drop { id: FIRST, keep_ms }).unwrap();
    }
    plan(&mut log, 100);
    plan(&mut log, 100);
    assert_eq!(log.state.metadata().collections.get(FIRST).unwrap().phase(), CollectionPhase::Deleting);
    change(
        &mut log,
        CollectionChange::RecordFinalErasures { id: FIRST, closed_ms: 100, list: FinalErasureList::Empty },
    )
    .unwrap();
    plan(&mut log, 100);
    let metadata = log.state.metadata();
    assert!(metadata.collections.has_only_default() && metadata.api_keys.keys().eq([&ApiKeyId(2)]));
    assert_eq!((metadata.pending_deletions.len(), metadata.purges.latest), (4 * 3, 1));

    log.expect_ok(create_command("c1"));
    assert!(log.state.metadata().collections.get(FIRST).is_none(), "an id was reused");
}

#[test]
fn a_recovery_from_an_old_copy_reuses_no_collection_id() {
    let old_copy = ClusterMetadata::clone(MetadataFixture::with_collections(3, 0).state.metadata());
    let state = CoordinatorState::recovered(old_copy, 1, 7, 0).unwrap();
    let mut log = MetadataFixture { index: state.metadata().index, state };
    log.expect_ok(create_command("shop"));
    assert!(log.state.metadata().collections.iter().last().unwrap().id > CollectionId(60_000));
}

#[test]
fn a_collection_neither_reaches_nor_displaces_what_belongs_to_others() {
    let mut log = MetadataFixture::with_collections(3, 2);
    queue_job(&mut log, SECOND).unwrap();
    log.expect_ok(CreateApiKey(key(1, Some(SECOND))));
    let revocation = RevokeApiKey { id: ApiKeyId(1), now_ms: 0 };
    let shard = ShardId { collection: SECOND, keyspace: Keyspace::Users, index: 0 };
    for command in
        [CancelJob(1), revocation.clone(), CreateApiKey(key(2, None)), QueueSplits(SplitTarget::Shard(shard))]
    {
        assert_eq!(log.apply(command.in_collection(FIRST)).unwrap_err().kind, ErrorKind::NotFound);
    }
    assert!(log.apply(CancelJob(1).in_collection(SECOND).in_collection(FIRST)).is_err());

    log.expect_ok(revocation.in_collection(SECOND));
    let created = (10..1_000).filter(|id| log.apply(CreateApiKey(key(*id, Some(FIRST)))).is_ok());
    assert_eq!(created.count(), MAX_COLLECTION_API_KEYS);
    assert!(log.state.metadata().api_keys.contains_key(&ApiKeyId(1)));
}

#[test]
fn a_problem_names_its_collection() {
    let log = MetadataFixture::with_collections(3, 2);
    let mut liveness = LivenessTracker::default();
    liveness.record_undeclared_types(NodeId(101), [(SECOND, vec!["sniff".to_owned()])].into());
    let problems = crate::problems::detect(&policy(), &log.state, &liveness, Duration::ZERO);
    let [problem] = &problems[..] else { panic!("{problems:?}") };
    assert_eq!(problem.collection, Some(SECOND));
    assert!(problem.message.starts_with("collection c2: ") && problem.message.contains("--collection c2 schema"));
}

#[test]
fn a_watcher_gets_only_the_changed_collections_and_shares_the_others() {
    let mut log = MetadataFixture::with_collections(3, 5);
    let mut assembler = MetadataAssembler::default();
    let mut received = ClusterMetadata::default();
    let mut sent = None;
    let drop = CollectionChange::Drop { id: SECOND, keep_ms: 0 };
    for (command, changed_count) in [
        (create_command("shop"), 7),
        (SetAlive(vec![(NodeId(101), false)]), 0),
        (CoordinatorCommand::ChangeCollections { change: drop, now_ms: 0 }, 1),
        (CoordinatorCommand::DeleteCollection { id: SECOND, now_ms: 0 }, 0),
    ] {
        log.expect_ok(command);
        let metadata = ClusterMetadata::clone(log.state.metadata());
        let chunks: Vec<_> = encode_changes(sent.as_ref(), &metadata).collect();
        assert_eq!(chunks.len(), changed_count + 1);
        let next = chunks.iter().find_map(|chunk| assembler.push(chunk, &received).unwrap()).unwrap();
        assert_eq!(next, metadata);
        assert_eq!(next.collections.changed_since(&received.collections).count(), changed_count);
        received = next;
        sent = Some(metadata);
    }
}

#[test]
fn a_drop_that_is_dated_in_the_future_begins_again_and_ends_by_the_confirmed_time() {
    let mut log = MetadataFixture::with_collections(3, 1);
    let change = CollectionChange::Drop { id: FIRST, keep_ms: 100 };
    log.expect_ok(CoordinatorCommand::ChangeCollections { change, now_ms: docent_types::DAY_MS });
    plan(&mut log, 50);
    let metadata = log.state.metadata();
    assert!(due_deletions(metadata, ClusterTime { confirmed_ms: 149, latest_ms: 900 }).is_empty());
    assert_eq!(due_deletions(metadata, ClusterTime { confirmed_ms: 150, latest_ms: 900 }).len(), 1);
}

#[test]
fn a_recovery_suspends_a_deletion_until_the_collection_is_dropped_again() {
    let mut log = MetadataFixture::with_collections(3, 1);
    change(&mut log, CollectionChange::Drop { id: FIRST, keep_ms: 100 }).unwrap();
    log.state = CoordinatorState::recovered(ClusterMetadata::clone(log.state.metadata()), 1, 7, 50).unwrap();
    let next_command = |log: &MetadataFixture| {
        let metadata = log.state.metadata();
        crate::metadata::next_deletion_command(metadata, metadata.collections.get(FIRST).unwrap(), 900)
    };
    assert!(next_command(&log).is_none());
    change(&mut log, CollectionChange::Drop { id: FIRST, keep_ms: 500 }).unwrap();
    assert!(next_command(&log).is_some());
}
