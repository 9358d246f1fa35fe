//! Checks that acknowledged writes survive crashes and restarts, and that the remaining nodes keep serving queries.

use crate::support::start_cluster;
use anyhow::{Context, Result, ensure};
use docent_chaos::acked_events::AckedEvents;
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

fn event(number: u64) -> Value {
    json!({
        "event_id": format!("e{number}"), "user_id": format!("u{}", number % 97), "item_id": format!("i{}", number % 53),
        "type": "like", "timestamp": 1_700_000_000_000u64 + number,
    })
}

/// Sends a batch and records the outcomes. If the request fails, the outcome of all its events is unknown.
fn send_events(client: &NodeClient, numbers: std::ops::Range<u64>, acked_events: &mut AckedEvents) {
    let events: Vec<Value> = numbers.clone().map(event).collect();
    let outcomes = client.ingest(&events).unwrap_or_else(|_| vec!["unknown".to_owned(); events.len()]);
    for (number, outcome) in numbers.zip(outcomes) {
        acked_events.record(&format!("e{number}"), &outcome);
    }
}

/// Kills all six processes with SIGKILL while four writers are sending. Each acknowledged event must be stored exactly
/// once, both after the restart and after all events have been resent.
#[test]
fn killing_all_processes_during_an_import_loses_and_duplicates_no_event() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    const BATCH: u64 = 50;
    const BATCHES: u64 = 60;
    let next = AtomicU64::new(0);
    let mut acked_events = AckedEvents::default();
    let stop = AtomicBool::new(false);
    let clients: Vec<NodeClient> = (0..4).map(|i| cluster.client(i % 3)).collect();
    std::thread::scope(|scope| {
        let writers: Vec<_> = clients
            .iter()
            .map(|client| {
                scope.spawn(|| {
                    let mut acked_events = AckedEvents::default();
                    while !stop.load(Ordering::Relaxed) {
                        let batch = next.fetch_add(1, Ordering::Relaxed);
                        if batch >= BATCHES {
                            break;
                        }
                        send_events(client, batch * BATCH..(batch + 1) * BATCH, &mut acked_events);
                    }
                    acked_events
                })
            })
            .collect();
        while next.load(Ordering::Relaxed) < BATCHES / 4 {
            std::thread::sleep(Duration::from_millis(1)); // between looks at the counter
        }
        cluster.members().try_for_each(|member| member.kill()).unwrap();
        stop.store(true, Ordering::Relaxed);
        for writer in writers {
            acked_events.merge(writer.join().unwrap());
        }
    });
    assert!(acked_events.acked_count() > 0, "no event was acknowledged before the kill, so the test proves nothing");
    cluster.members().try_for_each(|member| member.start()).unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    acked_events.audit(&cluster).unwrap();
    let client = cluster.client(1);
    for batch in 0..BATCHES {
        send_events(&client, batch * BATCH..(batch + 1) * BATCH, &mut acked_events);
    }
    assert_eq!(acked_events.acked_count() as u64, BATCH * BATCHES);
    acked_events.audit(&cluster).unwrap();
}

/// Kills one of three nodes with SIGKILL under load. Every query through the other two must succeed, no acknowledged
/// event may be lost, and the node must catch up after its restart.
#[test]
fn queries_through_two_nodes_succeed_while_the_third_is_dead() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    let mut acked_events = AckedEvents::default();
    send_events(&cluster.client(0), 0..2_000, &mut acked_events);
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--epochs", "2", "--force", "--wait"]).unwrap();
    let stop = AtomicBool::new(false);
    let query_count = AtomicU64::new(0);
    let survivors = [cluster.client(0), cluster.client(1)];
    std::thread::scope(|scope| {
        let query_until_stopped = |client: &NodeClient| -> Result<()> {
            let mut user = 0;
            while !stop.load(Ordering::Relaxed) {
                user = (user + 1) % 97;
                let response = client.recommend(&format!("u{user}"), 10)?;
                ensure!(response["items"].as_array().context("no items")?.len() == 10, "{response}");
                query_count.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        };
        let queries: Vec<_> = survivors.iter().map(|client| scope.spawn(move || query_until_stopped(client))).collect();
        wait_for_count(&query_count, 100);
        cluster.nodes[2].kill().unwrap();
        // Writes continue during the election. Those that are not acknowledged in time are resent below with the same
        // ids.
        for batch in 40..60 {
            send_events(&survivors[0], batch * 50..(batch + 1) * 50, &mut acked_events);
        }
        wait_for_count(&query_count, query_count.load(Ordering::Relaxed) + 200);
        stop.store(true, Ordering::Relaxed);
        for query in queries {
            query.join().unwrap().unwrap();
        }
    });
    for batch in 40..60 {
        send_events(&survivors[1], batch * 50..(batch + 1) * 50, &mut acked_events);
    }
    assert_eq!(acked_events.acked_count(), 3_000);
    cluster.nodes[2].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    acked_events.audit(&cluster).unwrap();
    // The restarted node has caught up, so it returns the same items as the others.
    let responses: Vec<Value> =
        (0..3).map(|i| cluster.client(i).recommend("u5", 10).unwrap()["items"].clone()).collect();
    assert!(responses.iter().all(|response| *response == responses[0]), "{responses:#?}");
}

fn wait_for_count(counter: &AtomicU64, value: u64) {
    while counter.load(Ordering::Relaxed) < value {
        std::thread::sleep(Duration::from_millis(1)); // between looks at the counter
    }
}

/// Every process shuts down gracefully and in time on SIGTERM, and no data is missing after the restart.
#[test]
fn a_graceful_shutdown_exits_with_success_and_loses_nothing() {
    let mut cluster = start_cluster();
    let mut acked_events = AckedEvents::default();
    send_events(&cluster.client(0), 0..500, &mut acked_events);
    for member in cluster.nodes.iter_mut().chain(&mut cluster.coordinators) {
        let status = member.terminate().unwrap();
        assert!(status.success(), "{} ended with {status}:\n{}", member.name, member.log_tail(20));
    }
    cluster.members().try_for_each(|member| member.start()).unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    acked_events.audit(&cluster).unwrap();
}

/// Events and queries are still served without a coordinator quorum.
#[test]
fn events_and_queries_are_served_without_the_coordinators() {
    let mut cluster = start_cluster();
    let mut acked_events = AckedEvents::default();
    send_events(&cluster.client(0), 0..200, &mut acked_events);
    cluster.coordinators[0].kill().unwrap();
    send_events(&cluster.client(1), 200..400, &mut acked_events);
    assert_eq!(acked_events.acked_count(), 400);
    for i in 0..3 {
        cluster.client(i).recommend("u1", 5).unwrap();
    }
    acked_events.audit(&cluster).unwrap();
}

/// Returns the number of searches that a node has run on its local indexes.
fn local_search_count(client: &NodeClient) -> u64 {
    client.metric("docent_index_search_seconds_count").unwrap() as u64
}

/// After all six processes are killed with SIGKILL, every node reloads the model and serves it from its local indexes.
#[test]
fn a_restarted_cluster_answers_with_its_model_from_every_node() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    let mut acked_events = AckedEvents::default();
    send_events(&cluster.client(0), 0..3_000, &mut acked_events);
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--epochs", "2", "--force", "--wait"]).unwrap();
    let before = cluster.client(0).recommend("u3", 10).unwrap();
    assert_eq!(before["items"][0]["source"], "model");
    cluster.kill_all_and_restart().unwrap();
    for i in 0..3 {
        let client = cluster.client(i);
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        while local_search_count(&client) == 0 {
            assert!(
                std::time::Instant::now() < deadline,
                "node {i} does not search its local indexes:\n{}",
                cluster.log_tails(20)
            );
            client.recommend("u3", 10).unwrap();
        }
        let after = client.recommend("u3", 10).unwrap();
        assert_eq!(after["items"], before["items"], "node {i} returns different items than before the restart");
        assert_eq!(after["model"], before["model"]);
    }
}

/// A replica that was down during a take-down must not return the item after its restart, however far it lags.
#[test]
fn a_node_that_was_dead_during_a_take_down_never_shows_the_item() {
    let mut cluster = start_cluster();
    let mut acked_events = AckedEvents::default();
    send_events(&cluster.client(0), 0..3_000, &mut acked_events);
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--epochs", "2", "--force", "--wait"]).unwrap();
    let item_id = docent_chaos::client::item_ids(&cluster.client(0).recommend("u7", 1).unwrap())[0].clone();
    cluster.nodes[2].kill().unwrap();
    // The kill may break the connection that carries the write, leaving its outcome unknown. A take-down is safe to
    // retry.
    let mut status = 0;
    let mut body = Value::Null;
    for _ in 0..10 {
        (status, body) = cluster.client(0).post(&format!("/v1/items/{item_id}:take-down"), &json!({})).unwrap();
        if status == 200 {
            break;
        }
        assert!([503, 504].contains(&status), "{status}: {body}");
    }
    assert_eq!(status, 200, "{body}");
    for batch in 60..100 {
        send_events(&cluster.client(1), batch * 50..(batch + 1) * 50, &mut acked_events);
    }
    cluster.nodes[2].start().unwrap();
    let client = cluster.client(2);
    let mut responses = 0;
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while responses < 100 {
        assert!(
            std::time::Instant::now() < deadline,
            "timed out waiting for the node to respond:\n{}",
            cluster.log_tails(20)
        );
        for response in
            [client.recommend("u7", 50), client.get("/v1/popular?n=1000").map(|(_, body)| body)].into_iter().flatten()
        {
            assert!(
                !docent_chaos::client::item_ids(&response).contains(&item_id),
                "{item_id} is recommended although it is taken down: {response}"
            );
            responses += 1;
        }
    }
}
