//! Tests building, sending and removing snapshots, and purging the log.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use docent_raft::{GroupError, RaftMessageKind, RaftOptions};
use futures::StreamExt;

use crate::cluster::{GROUP, RaftTestCluster, leader, options, propose};
use crate::network::SnapshotFault;
use crate::state_machine::recorder;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_needs_purged_entries_gets_a_snapshot_that_survived_a_restart() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    propose(&nodes, "before").await;
    let follower = nodes.remove((leader_index + 1) % 3);
    let id = follower.id;
    let state_machine = follower.stop(&cluster.net).await;
    for n in 0..100 {
        propose(&nodes, &format!("payload number {n}")).await;
    }
    // The two remaining nodes purge all entries that the stopped one needs.
    for node in &nodes {
        let index = node.group.snapshot_now().await.unwrap().unwrap();
        node.wait("the log to be purged", |status| status.purged_index == Some(index)).await;
    }
    let last = propose(&nodes, "after the snapshot").await;
    for node in &nodes {
        node.wait_applied(last.index).await;
    }
    // Restart the nodes, so that the snapshot must come from the file on disk.
    let mut restarted = Vec::new();
    for node in nodes {
        let id = node.id;
        let state_machine = node.stop(&cluster.net).await;
        restarted.push(cluster.start(id, state_machine).await);
    }
    let returned = cluster.start(id, state_machine).await;
    leader(&restarted).await;
    returned.wait_applied(last.index).await;
    assert_eq!(returned.state_machine.installs.load(Ordering::SeqCst), 1);
    assert_eq!(returned.state_machine.payloads(), restarted[0].state_machine.payloads());
    assert_eq!(returned.state_machine.payloads().len(), 102);
    let last = propose(&restarted, "and on").await;
    returned.wait_applied(last.index).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_are_purged_only_after_the_state_machine_has_flushed_them() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    let node = &nodes[0];
    for n in 0..20 {
        propose(&nodes, &format!("p{n}")).await;
    }
    node.state_machine.never_flush.store(true, Ordering::SeqCst);
    let index = node.group.snapshot_now().await.unwrap().unwrap();
    assert_eq!(node.group.status().purged_index, None);
    node.state_machine.never_flush.store(false, Ordering::SeqCst);
    assert_eq!(node.group.snapshot_now().await.unwrap(), Some(index));
    node.wait("the log to be purged", |status| status.purged_index == Some(index)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_builds_snapshots_and_purges_automatically_and_retains_the_margin() {
    let compaction_options =
        RaftOptions { snapshot_entries: 50, purge_margin_entries: 10, compaction_interval_ms: 20, ..options() };
    let cluster = RaftTestCluster::new(compaction_options);
    let nodes = cluster.start_all(1).await;
    for n in 0..60 {
        propose(&nodes, &format!("p{n}")).await;
    }
    let status = nodes[0].wait("a purge", |status| status.purged_index.is_some()).await;
    assert!(status.purged_index.unwrap() + 10 <= status.snapshot_index.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_state_machine_is_rebuilt_from_the_snapshot_and_the_log() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(1).await;
    for n in 0..30 {
        propose(&nodes, &format!("p{n}")).await;
    }
    nodes[0].group.snapshot_now().await.unwrap();
    let last = propose(&nodes, "tail").await;
    let before = nodes[0].state_machine.payloads();
    nodes.remove(0).stop(&cluster.net).await;
    let node = cluster.start(1, recorder()).await;
    node.wait_applied(last.index).await;
    assert_eq!(node.state_machine.payloads(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn malformed_messages_are_rejected_and_leave_no_files() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    let committed = propose(&nodes, "kept").await;
    let multi_raft = &nodes[0].multi_raft;
    let chunks = |bytes: &'static [u8]| futures::stream::iter([Ok(Bytes::from_static(bytes))]).boxed();
    for header in [&b""[..], b"\x01", b"\x09abc", b"\x01\xff\xff\xff\xff"] {
        let result = multi_raft.handle_snapshot(GROUP, 1, Bytes::from_static(header), chunks(b"junk")).await;
        assert!(matches!(result, Err(GroupError::Malformed { .. })), "{result:?}");
    }
    for kind in
        [RaftMessageKind::Append, RaftMessageKind::Vote, RaftMessageKind::PreVote, RaftMessageKind::TransferLeader]
    {
        let result = multi_raft.handle_message(GROUP, 1, kind, Bytes::from_static(b"\x01junk")).await;
        assert!(matches!(result, Err(GroupError::Malformed { .. })), "{result:?}");
    }
    nodes[0].wait_applied(committed.index).await;
    let names = std::fs::read_dir(cluster.dir(1).join("snapshots")).unwrap().count();
    assert_eq!(names, 0, "rejected snapshots should leave no files");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_and_truncated_snapshots_are_rejected_and_the_next_intact_one_is_installed() {
    let cluster = RaftTestCluster::new(options());
    let mut nodes = cluster.start_all(3).await;
    let leader_index = leader(&nodes).await;
    let follower = nodes.remove((leader_index + 1) % 3);
    let id = follower.id;
    let state_machine = follower.stop(&cluster.net).await;
    for n in 0..100 {
        propose(&nodes, &format!("payload number {n}")).await;
    }
    for node in &nodes {
        let index = node.group.snapshot_now().await.unwrap().unwrap();
        node.wait("the log to be purged", |status| status.purged_index == Some(index)).await;
    }
    *cluster.net.snapshot_faults.lock() = vec![SnapshotFault::Truncate, SnapshotFault::FlipBit];
    let returned = cluster.start(id, state_machine).await;
    let last = propose(&nodes, "after").await;
    returned.wait_applied(last.index).await;
    assert!(cluster.net.snapshot_faults.lock().is_empty(), "both damaged snapshot streams should have been sent");
    assert_eq!(returned.state_machine.installs.load(Ordering::SeqCst), 1);
    assert_eq!(returned.state_machine.payloads().len(), 101);
    let names = std::fs::read_dir(cluster.dir(id).join("snapshots")).unwrap().count();
    assert_eq!(names, 1, "only the installed snapshot's file should remain");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_destroyed_while_its_snapshot_is_built_leaves_no_file_behind() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "events of somebody who is erased later").await;
    let node = &nodes[0];
    node.state_machine.hold_snapshots(true);
    let deletion = async {
        node.state_machine.wait_for_snapshot_start().await;
        node.multi_raft.delete_replica(GROUP, 1).await.unwrap();
        node.state_machine.hold_snapshots(false);
    };
    let (built, ()) = tokio::join!(node.group.snapshot_now(), deletion);
    assert!(built.is_err());
    assert_eq!(std::fs::read_dir(cluster.dir(1).join("snapshots")).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orphan_snapshots_of_deleted_replicas_are_removed() {
    let cluster = RaftTestCluster::new(options());
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "kept").await;
    nodes[0].group.snapshot_now().await.unwrap();
    let dir = cluster.dir(1).join("snapshots");
    let names = || -> Vec<String> {
        std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
    };
    let original_names = names();
    let orphan_name = original_names[0].replace("-0000000000000001", "-0000000000000000");
    std::fs::copy(dir.join(&original_names[0]), dir.join(orphan_name)).unwrap();
    assert_eq!(names().len(), 2);
    assert_eq!(
        nodes[0].multi_raft.remove_orphan_snapshots(|group, replica| group == GROUP && replica < 1).await.unwrap(),
        1
    );
    assert_eq!(names(), original_names);
}

/// Regression test. Each shard retained ten thousand entries of 2 MiB, and every start had to read them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_of_large_entries_is_purged_by_its_bytes() {
    let compaction_options = RaftOptions { purge_margin_entries: 10_000, purge_margin_bytes: 100 << 10, ..options() };
    let cluster = RaftTestCluster::new(compaction_options);
    let nodes = cluster.start_all(1).await;
    for _ in 0..20 {
        propose(&nodes, &"x".repeat(30 << 10)).await;
    }
    let last = nodes[0].group.snapshot_now().await.unwrap().unwrap();
    nodes[0].wait("the log to be purged", |status| status.purged_index == Some(last - 3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_of_a_burst_is_replaced_by_a_snapshot_from_which_the_state_can_be_rebuilt() {
    let cluster =
        RaftTestCluster::new(RaftOptions { snapshot_bytes: 64 << 10, compaction_interval_ms: 5, ..options() });
    let mut nodes = cluster.start_all(1).await;
    // Under steady writes, a state of this size may have a log of 256 KiB.
    propose(&nodes, &"s".repeat(512 << 10)).await;
    nodes[0].group.snapshot_now().await.unwrap();
    let last = propose(&nodes, &"x".repeat(100 << 10)).await;
    nodes[0].wait("the log to be purged", |status| status.purged_index >= Some(last.index)).await;

    let before = nodes[0].state_machine.payloads();
    nodes.remove(0).stop(&cluster.net).await;
    let node = cluster.start(1, recorder()).await;
    node.wait_applied(last.index).await;
    assert_eq!(node.state_machine.payloads(), before);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn at_rest_a_first_burst_leaves_no_log_and_a_small_entry_that_deletes_much_renews_the_snapshot() {
    let options = RaftOptions {
        snapshot_entries: 10_000,
        snapshot_bytes: 1 << 20,
        purge_margin_entries: 10_000,
        compaction_interval_ms: 5,
        ..options()
    };
    let cluster = RaftTestCluster::new(options);
    let nodes = cluster.start_all(1).await;
    let burst = propose(&nodes, &"x".repeat(100 << 10)).await;
    nodes[0].wait("the margin to be purged", |status| status.purged_index >= Some(burst.index)).await;

    nodes[0].state_machine.replaced_bytes.store(100 << 10, std::sync::atomic::Ordering::SeqCst);
    let deletion = propose(&nodes, "delete").await;
    nodes[0].wait("a new snapshot", |status| status.snapshot_index >= Some(deletion.index)).await;
}
