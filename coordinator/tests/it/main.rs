//! Integration tests of a coordinator group, over real sockets, journals and disks.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod cluster;
mod replaced;

use cluster::{CoordinatorTestCluster, start_process};
use docent_coordinator::CoordinatorSettings;
use docent_proto::internal::coordinator::{
    CoordinatorRequest, CoordinatorResponse, Heartbeat, JobReport, JobUpdate, JoinRequest, RenewalRequest, TrainedModel,
};
use docent_types::metadata::{JobState, ModelPart, ModelState};
use docent_types::training::TrainSettings;
use docent_types::{ClusterId, ErrorKind, Keyspace, NodeId, ShardId, SlotRange};
use std::collections::BTreeMap;

fn default_settings(_: &mut CoordinatorSettings) {}

#[test]
fn three_coordinators_bootstrap_one_cluster_that_survives_a_leader_change() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    let bootstrapped =
        cluster.wait("the bootstrap", |metadata| metadata.cluster.is_some() && metadata.coordinators.len() == 3);
    let identity = bootstrapped.cluster.clone().unwrap();
    assert_eq!(identity.id, cluster.cluster());
    assert_eq!(bootstrapped.coordinators.keys().map(|id| id.0).collect::<Vec<_>>(), [1, 2, 3]);
    // Each coordinator generated its own placement key, and a new leader must not replace the cluster's key with its
    // own.
    let first = cluster.leader();
    cluster.kill(first);
    cluster.leader();
    cluster.join(1);
    let now = cluster.wait("a node", |metadata| metadata.nodes.len() == 1);
    assert_eq!(now.cluster, Some(identity));
}

#[test]
fn a_join_is_idempotent_and_a_token_admits_one_node() {
    let cluster = CoordinatorTestCluster::start(3, default_settings);
    let join = cluster.join_request(1);
    for _attempt in 0..2 {
        let joined = cluster.request(&CoordinatorRequest::Join(join.clone())).unwrap();
        let CoordinatorResponse::Joined { cluster: cluster_id, node, certificates } = joined else {
            panic!("{joined:?}")
        };
        assert_eq!((cluster_id, node, certificates.len()), (cluster.cluster(), NodeId(101), 1));
    }
    let renew = |nonce| {
        let renewal =
            RenewalRequest { node: NodeId(101), nonce, certificate_request: join.certificate_request.clone() };
        cluster.request(&CoordinatorRequest::RenewCertificates(renewal))
    };
    assert!(renew(1).is_ok());
    assert_eq!(renew(2).unwrap_err().kind, ErrorKind::Unauthenticated);
    let expect_error = |join: JoinRequest| cluster.request(&CoordinatorRequest::Join(join)).unwrap_err();
    let error = expect_error(JoinRequest { nonce: 2, ..join.clone() });
    assert_eq!(error.kind, ErrorKind::Conflict);
    assert!(error.message.contains("used by node 101"), "{error}");
    let stranger = ClusterId(5);
    let error = expect_error(JoinRequest { previous: Some((stranger, NodeId(101))), ..join.clone() });
    assert!(error.message.contains(&stranger.to_string()) && error.message.contains(&cluster.cluster().to_string()));
    assert_eq!(expect_error(JoinRequest { token: "0".repeat(97), ..join.clone() }).kind, ErrorKind::Unauthenticated);
    assert_eq!(
        expect_error(JoinRequest { internal_addr: "nowhere".into(), ..join }).field.as_deref(),
        Some("internal_addr")
    );
    assert_eq!(cluster.join(2), NodeId(102));
}

#[test]
fn a_follower_rejects_a_request_with_a_leader_hint() {
    let cluster = CoordinatorTestCluster::start(3, default_settings);
    cluster.wait("the bootstrap", |metadata| metadata.cluster.is_some());
    let leader = cluster.leader();
    let error = cluster.call_coordinator((leader + 1) % 3, &CoordinatorRequest::Rollback).unwrap_err();
    assert_eq!((error.kind, error.hint), (ErrorKind::NotLeader, Some(NodeId(leader as u64 + 1))));
    assert_eq!(cluster.call_coordinator(leader, &CoordinatorRequest::Rollback).unwrap_err().kind, ErrorKind::Conflict);
    assert_eq!(
        cluster
            .call_coordinator(
                leader,
                &CoordinatorRequest::StartTraining(TrainSettings { holdout: 0.9, ..Default::default() })
            )
            .unwrap_err()
            .kind,
        ErrorKind::Invalid
    );
}

#[test]
fn killing_the_leader_loses_nothing_and_no_watch_goes_back() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    cluster.wait("the bootstrap", |metadata| metadata.cluster.is_some());
    let leader = cluster.leader();
    let mut watch = cluster.watch(leader, 0).unwrap();
    let mut seen = vec![cluster.next_metadata(&mut watch).unwrap().index];
    let joined: Vec<NodeId> = (1..=3).map(|nonce| cluster.join(nonce)).collect();
    let acked = cluster.wait("three nodes", |metadata| metadata.nodes.len() == 3).index;
    cluster.kill(leader);
    while let Some(metadata) = cluster.next_metadata(&mut watch) {
        seen.push(metadata.index);
    }
    // The watcher reconnects to another coordinator with the metadata index that it has reached.
    let other = (leader + 1) % 3;
    let mut watch = cluster.watch(other, *seen.last().unwrap()).unwrap();
    seen.push(cluster.next_metadata(&mut watch).unwrap().index);
    let fourth = cluster.join(4);
    let metadata = loop {
        let metadata = cluster.next_metadata(&mut watch).unwrap();
        seen.push(metadata.index);
        if metadata.nodes.contains_key(&fourth) {
            break metadata;
        }
    };
    assert!(seen.is_sorted(), "{seen:?}");
    assert!(metadata.index > acked);
    assert_eq!(metadata.nodes.keys().copied().collect::<Vec<_>>(), [joined, vec![fourth]].concat());
    assert_eq!(fourth, NodeId(104), "a node id must not be reused");
    cluster.restart(leader);
    cluster.wait("the killed coordinator to catch up", |metadata| metadata.nodes.len() == 4);
}

#[test]
fn the_metadata_survives_killing_all_coordinators_at_once() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    for nonce in 1..=3 {
        cluster.join(nonce);
    }
    let before = cluster.wait("the placement", |metadata| metadata.collections.default_collection().shards.len() == 12);
    for position in 0..3 {
        cluster.kill(position);
    }
    for position in 0..3 {
        cluster.restart(position);
    }
    let after = cluster.wait("the metadata", |metadata| metadata.index >= before.index);
    assert_eq!(
        (&after.nodes, &after.collections.default_collection().shards, &after.cluster),
        (&before.nodes, &before.collections.default_collection().shards, &before.cluster)
    );
    assert_eq!(cluster.join(2), NodeId(102));
    assert_eq!(cluster.join(4), NodeId(104));
}

#[test]
fn a_graceful_shutdown_transfers_leadership_and_writes_the_metadata_file() {
    let mut cluster = CoordinatorTestCluster::start(3, default_settings);
    cluster.join(1);
    let leader = cluster.leader();
    cluster.stop(leader);
    assert!(cluster.dir.path().join(format!("c{}/catalog.bin", leader + 1)).exists());
    assert_ne!(cluster.leader(), leader);
    cluster.restart(leader);
    cluster.wait("the metadata", |metadata| metadata.nodes.len() == 1);
}

/// A fake node that sends reports and heartbeats.
struct FakeNode<'a> {
    cluster: &'a CoordinatorTestCluster,
    id: NodeId,
}

impl FakeNode<'_> {
    fn report(&self, job: u64, epoch: u64, update: JobUpdate) -> Result<CoordinatorResponse, docent_types::Error> {
        self.cluster.request(&CoordinatorRequest::ReportJob(JobReport { job, epoch, driver: self.id, update }))
    }

    fn staged(&self, version: u64, shards: Vec<ShardId>) {
        let beat = Heartbeat { node: self.id, staged_versions: vec![(version, shards)], ..Heartbeat::default() };
        self.cluster.request(&CoordinatorRequest::Heartbeat(beat)).unwrap();
    }
}

fn trained() -> TrainedModel {
    let slots = SlotRange { first: 0, end: 4096 };
    let part = ModelPart { keyspace: Keyspace::Items, slots, hash: [1; 32], bytes: 1, holders: vec![NodeId(101)] };
    TrainedModel {
        snapshot_positions: vec![],
        parts: vec![part.clone()],
        global: part,
        metrics: BTreeMap::from([("recall@20".into(), 0.5)]),
    }
}

#[test]
fn one_coordinator_takes_a_job_from_the_queue_to_a_live_version_and_back() {
    let cluster = CoordinatorTestCluster::start(1, |settings| {
        settings.expect_nodes = 2;
        settings.job_retry_ms = 0;
    });
    let too_early = cluster.request(&CoordinatorRequest::Rollback).unwrap_err();
    assert_eq!(too_early.kind, ErrorKind::Conflict);
    let nodes: Vec<FakeNode<'_>> =
        (1..=2).map(|nonce| FakeNode { cluster: &cluster, id: cluster.join(nonce) }).collect();
    let placed = cluster.wait("the placement", |metadata| metadata.collections.default_collection().shards.len() == 12);
    assert!(
        placed.collections.default_collection().shards.values().all(|shard| shard.replicas.len() == 2),
        "with two nodes, each shard should have two replicas"
    );
    let shards: Vec<ShardId> = placed.collections.default_collection().shards.keys().copied().collect();

    for version in 1..=2 {
        let settings = TrainSettings { seed: version, ..Default::default() };
        let CoordinatorResponse::Job(job) = cluster.request(&CoordinatorRequest::StartTraining(settings)).unwrap()
        else {
            panic!("the command should have returned a job")
        };
        cluster.wait("a driver", |metadata| {
            metadata.collections.default_collection().jobs[&job.id].state == JobState::Running
        });
        let failed = JobUpdate::Failed { error: "lost a worker".into(), is_retryable: true };
        nodes[0].report(job.id, 1, failed).unwrap();
        cluster.wait("another attempt", |metadata| metadata.collections.default_collection().jobs[&job.id].epoch == 2);
        let zombie = nodes[0].report(job.id, 1, JobUpdate::Finished(trained())).unwrap_err();
        assert_eq!(zombie.kind, ErrorKind::Conflict);
        nodes[0].report(job.id, 2, JobUpdate::Finished(trained())).unwrap();
        nodes[0].report(job.id, 2, JobUpdate::Finished(trained())).unwrap();
        nodes[0].staged(version, shards.clone());
        let half = cluster
            .wait("the version", |metadata| metadata.collections.default_collection().models.contains_key(&version));
        assert_eq!(
            half.collections.default_collection().models[&version].state,
            ModelState::Validated,
            "the version should not be staged until node 102 has staged it"
        );
        nodes[1].staged(version, shards.clone());
        cluster.wait("the activation", |metadata| {
            metadata.collections.default_collection().live.is_some_and(|live| live.version == version)
        });
    }
    let CoordinatorResponse::Activated(back) = cluster.request(&CoordinatorRequest::Rollback).unwrap() else {
        panic!("the rollback did not return an activation")
    };
    assert_eq!((back.version, back.epoch, back.previous), (1, 3, Some(2)));
    assert_eq!(cluster.request(&CoordinatorRequest::CancelJob(1)).unwrap_err().kind, ErrorKind::Conflict);
}

#[test]
fn a_member_without_heartbeats_is_marked_down_and_a_heartbeat_revives_it() {
    let mut cluster = CoordinatorTestCluster::start(3, |settings| {
        settings.node_timeout_ms = 1_500;
        settings.expect_nodes = 1;
    });
    let node = cluster.join(1);
    cluster
        .wait("a member to be marked as down", |metadata| metadata.nodes.get(&node).is_some_and(|node| !node.is_alive));
    cluster.send_heartbeat(node);
    cluster.wait("the node to be marked as alive", |metadata| metadata.nodes[&node].is_alive);
    assert!(cluster.wait("the current metadata", |_| true).coordinators.values().all(|member| member.is_alive));
    let follower = (cluster.leader() + 1) % 3;
    cluster.kill(follower);
    let id = NodeId(follower as u64 + 1);
    cluster.wait("the coordinator to be marked as down", |metadata| !metadata.coordinators[&id].is_alive);
    let stranger = CoordinatorRequest::Heartbeat(Heartbeat { node: NodeId(150), ..Heartbeat::default() });
    assert_eq!(cluster.request(&stranger).unwrap_err().kind, ErrorKind::NotFound);
}

/// These requests and the planning loop all take both of the leader's locks.
#[test]
fn concurrent_requests_never_deadlock_a_coordinator() {
    let cluster = &CoordinatorTestCluster::start(1, |settings| settings.reconcile_interval_ms = 1);
    let node = cluster.join(1);
    let returned = CoordinatorRequest::CheckReplicaLogs { node, logs: Vec::new() };
    std::thread::scope(|scope| {
        for request in [&CoordinatorRequest::ListProblems, &returned].repeat(4) {
            scope.spawn(move || (0..5_000).for_each(|_| drop(cluster.call_coordinator(0, request).unwrap())));
        }
    });
    cluster.send_heartbeat(node);
}

#[test]
fn a_startup_error_names_the_setting_to_change() {
    let mut cluster = CoordinatorTestCluster::start(1, default_settings);
    let settings = cluster.settings[0].clone();
    let expect_error = |settings: CoordinatorSettings| {
        let error = start_process(None, &settings).err().unwrap();
        (error.field.unwrap_or_default(), error.message)
    };
    let (field, message) = expect_error(settings.clone());
    assert_eq!(field, "listen");
    assert!(message.contains("in use"), "{message}");
    cluster.kill(0);
    let other = docent_security::ClusterSecret::create(&cluster.dir.path().join("other")).unwrap();
    let (field, message) =
        expect_error(CoordinatorSettings { secret_file: cluster.dir.path().join("other"), ..settings.clone() });
    assert_eq!(field, "data_dir");
    assert!(message.contains(&other.cluster_id().to_string()) && message.contains(&cluster.cluster().to_string()));
    let elsewhere = vec!["127.0.0.1:1".to_owned(), settings.listen.clone()];
    let (_, message) = expect_error(CoordinatorSettings { id: 2, coordinators: elsewhere, ..settings.clone() });
    assert!(message.contains("belongs to coordinator 1"), "{message}");
    let (field, message) =
        expect_error(CoordinatorSettings { secret_file: "/nonexistent/secret".into(), ..settings.clone() });
    assert_eq!(field, "secret_file");
    assert!(message.contains("/nonexistent/secret"), "{message}");
    cluster.restart(0);
    cluster.wait("the cluster", |metadata| metadata.cluster.is_some());
}
