//! Checks that blocks still apply while the leader of a user's shard is paused, and after the shard loses its quorum.

use docent_chaos::client::item_ids;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use nix::sys::signal::Signal;
use serde_json::json;
use std::time::{Duration, Instant};

#[test]
fn a_blocked_item_is_not_shown_while_the_users_shard_has_no_leader() {
    let options =
        TestClusterOptions { coordinators: 1, user_shards: 1, item_shards: 1, ..TestClusterOptions::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    let items = json!({ "items": [{ "item_id": "allowed" }, { "item_id": "blocked" }] });
    assert_eq!(cluster.client(0).put("/v1/items", &items).unwrap().0, 200);
    let started = Instant::now();
    let leader = loop {
        let status = cluster.client(0).get("/v1/cluster").unwrap().1;
        let shard = status["shards"].as_array().unwrap().iter().find(|shard| shard["id"] == "users/0").unwrap();
        let is_leader = |index: &usize| cluster.client(*index).get("/v1/cluster").unwrap().1["node"] == shard["leader"];
        let has_items =
            |index| cluster.client(index).recommend("ann", 2).is_ok_and(|response| item_ids(&response).len() == 2);
        if let Some(leader) = (0..3).find(is_leader).filter(|_| (0..3).all(has_items)) {
            break leader;
        }
        assert!(started.elapsed() < Duration::from_secs(60), "{status}");
        std::thread::sleep(Duration::from_millis(50)); // between polls of other processes
    };
    let client = cluster.client((leader + 1) % 3);

    // The leader is paused immediately, so the followers may have the block in their logs without knowing that it is
    // committed.
    assert_eq!(client.put("/v1/users/ann/blocks", &json!({ "item_ids": ["blocked"] })).unwrap().0, 200);
    cluster.nodes[leader].signal(Signal::SIGSTOP).unwrap();
    let response = client.recommend("ann", 2).unwrap();
    assert_eq!(item_ids(&response), ["allowed"], "{response}");

    cluster.nodes[leader].kill().unwrap();
    cluster.nodes[(leader + 2) % 3].kill().unwrap();
    let response = client.recommend("ann", 2).unwrap();
    assert!(!item_ids(&response).contains(&"blocked".to_owned()), "{response}");
}
