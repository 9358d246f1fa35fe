//! Tests that proposals are rejected beyond the in-flight limits, and on a full disk.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use docent_raft::{ProposeError, RaftOptions};
use docent_runtime::disk::MemDisk;

use crate::cluster::{RaftTestCluster, TEST_TIMEOUT, options, propose};
use crate::durability::BlockableDisk;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timed_out_proposals_still_count_towards_the_in_flight_limit() {
    let disk = BlockableDisk::default();
    let limited_options = RaftOptions { proposals_in_flight_max: 4, ..options() };
    let cluster = RaftTestCluster::with_disk(limited_options, Arc::new(disk.clone()));
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "open").await;
    disk.hold_syncs(true);
    let short_timeout = Duration::from_millis(50);
    let timed_out = (0..4).map(|_| nodes[0].group.propose(Bytes::from_static(b"held"), short_timeout));
    for result in futures::future::join_all(timed_out).await {
        assert!(matches!(result, Err(ProposeError::Unknown { .. })), "{result:?}");
    }
    let rejected = nodes[0].group.propose(Bytes::from_static(b"more"), short_timeout).await;
    assert!(matches!(rejected, Err(ProposeError::Overloaded { retry_after_ms: 1.., .. })), "{rejected:?}");
    disk.hold_syncs(false);
    // The permits are released as the entries are applied.
    nodes[0].wait("all five", |_| nodes[0].state_machine.payloads().len() == 5).await;
    loop {
        match nodes[0].propose("again").await {
            Ok(_) => break,
            Err(ProposeError::Overloaded { .. }) => tokio::task::yield_now().await,
            Err(error) => panic!("{error}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_in_flight_are_limited_and_an_oversized_proposal_is_rejected() {
    let limited_options = RaftOptions { payload_bytes_max: 1_000, proposal_bytes_in_flight_max: 1_500, ..options() };
    let disk = BlockableDisk::default();
    let cluster = RaftTestCluster::with_disk(limited_options, Arc::new(disk.clone()));
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "open").await;
    let huge = nodes[0].propose(vec![0; 1_001]).await;
    assert!(matches!(huge, Err(ProposeError::TooLarge { bytes: 1_001, bytes_max: 1_000, .. })), "{huge:?}");
    disk.hold_syncs(true);
    let short_timeout = Duration::from_millis(50);
    let first = nodes[0].group.propose(vec![1; 1_000].into(), short_timeout).await;
    assert!(matches!(first, Err(ProposeError::Unknown { .. })), "{first:?}");
    let second = nodes[0].group.propose(vec![2; 600].into(), short_timeout).await;
    assert!(matches!(second, Err(ProposeError::Overloaded { .. })), "{second:?}");
    disk.hold_syncs(false);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_disk_rejects_proposals_without_stopping_the_group_until_space_is_freed() {
    let disk = MemDisk::new();
    let cluster = RaftTestCluster::with_disk(options(), Arc::new(disk.clone()));
    let nodes = cluster.start_all(1).await;
    propose(&nodes, "open").await;
    disk.set_capacity(Some(disk.used_bytes()));
    let rejected = loop {
        if let Err(error) = nodes[0].propose(vec![0; 256 << 10]).await {
            break error;
        }
    };
    assert!(matches!(rejected, ProposeError::Overloaded { retry_after_ms: 1_000, .. }), "{rejected:?}");
    let again = nodes[0].propose("small").await;
    assert!(matches!(again, Err(ProposeError::Overloaded { .. })), "{again:?}");
    assert!(
        nodes[0].group.read_barrier(TEST_TIMEOUT).await.unwrap().is_still_leader().await,
        "reads should still work"
    );
    disk.set_capacity(None);
    loop {
        match nodes[0].propose("space was freed").await {
            Ok(_) => break,
            Err(ProposeError::Overloaded { retry_after_ms, .. }) => {
                tokio::time::sleep(Duration::from_millis(retry_after_ms)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert!(nodes[0].group.status().fatal_error.is_none());
}
