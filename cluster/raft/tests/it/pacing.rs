//! Tests a busy group whose followers may lag.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use docent_raft::{RaftMessageKind, RaftOptions};

use crate::cluster::{GROUP, RaftTestCluster, TEST_TIMEOUT, member, options, wait_for_agreed_leader};
use crate::state_machine::recorder;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_busy_group_sends_less_than_a_message_for_each_follower_and_still_needs_a_majority() {
    // With these timers a window lasts 0.8 s, so the group counts as busy even on a slow machine.
    let cluster = RaftTestCluster::new(RaftOptions {
        heartbeat_interval_ms: 2_000,
        read_lease_ms: 2_000,
        election_timeout_min_ms: 20_000,
        election_timeout_max_ms: 25_000,
        ..options()
    });
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let state_machine = recorder();
        state_machine.can_followers_lag.store(true, Ordering::SeqCst);
        nodes.push(cluster.start(id, state_machine).await);
    }
    let leader = &nodes[0];
    leader.group.initialize((1..=3).map(member).collect()).await.unwrap();
    wait_for_agreed_leader(&nodes).await;

    let propose_until_paced = async {
        loop {
            let sent_before = cluster.net.count(leader.id, RaftMessageKind::Append);
            let mut commit_records = BTreeSet::new();
            for _ in 0..40 {
                let index = leader.propose("event").await.unwrap().index;
                let last_entries = nodes.iter().filter_map(|node| node.group.last_entry_id());
                assert!(last_entries.filter(|last| last.index >= index).count() >= 2);
                commit_records.extend(leader.journal.group(GROUP).state().committed.map(|record| record.to_vec()));
            }
            if cluster.net.count(leader.id, RaftMessageKind::Append) - sent_before < 46 {
                assert!(commit_records.len() < 20, "most commits should cost no record in the journal");
                break;
            }
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, propose_until_paced).await.expect("an entry should cost about one message");

    cluster.net.isolate(2, 1..=3);
    leader.propose("with the standby").await.unwrap();
    cluster.net.isolate(3, 1..=3);
    assert!(leader.group.propose("alone".into(), Duration::from_millis(300)).await.is_err());

    cluster.net.heal();
    let last = leader.propose("last").await.unwrap();
    for node in &nodes {
        node.wait_applied(last.index).await;
        assert_eq!(node.state_machine.payloads(), leader.state_machine.payloads());
    }
}
