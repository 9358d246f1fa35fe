//! Tests that users keep their arms, and experiments their counts, while leaders die and shards are split.

use crate::experiment_results::{DEADLINE_MS, Visit, end, read, totals, users};
use crate::experiments::{poll_until, send_likes, wait_for_metadata};
use crate::membership::{shards, wait_for};
use crate::support::must;
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const USER_COUNT: usize = 60;

/// Returns the user's list, or `None` if the node is down or could not confirm and store the arm.
fn try_visit(client: &NodeClient, user: &str) -> Option<Visit> {
    let response = client.recommend_with(json!({ "user_id": user, "n": 1, "deadline_ms": DEADLINE_MS })).ok()?;
    let is_enrolled = !response["experiment"].is_null() && response["warnings"] == json!([]);
    is_enrolled.then(|| Visit { user: user.to_owned(), response })
}

/// Repeats a request until it gives an arm and an item.
fn visit(client: &NodeClient, user: &str) -> Visit {
    let has_item = |visit: &Option<Visit>| visit.as_ref().is_some_and(|visit| visit.response["items"] != json!([]));
    poll_until(|| try_visit(client, user), has_item).unwrap()
}

/// Sets a flag when it is dropped, so that a thread stops even if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Requests lists through all nodes until `should_stop`, and checks every arm that a response names.
fn watch_arms(clients: &[NodeClient], arms: &BTreeMap<String, String>, should_stop: &AtomicBool) {
    for ((user, arm), client) in arms.iter().cycle().zip(clients.iter().cycle()) {
        if should_stop.load(Ordering::Relaxed) {
            return;
        }
        if let Some(visit) = try_visit(client, user) {
            assert_eq!(visit.arm(), arm, "{user} changed arms");
        }
        std::thread::sleep(Duration::from_millis(10)); // leaves the machine to the cluster
    }
}

fn split_shards_and_kill_each_node(cluster: &mut TestCluster) {
    cluster.run_cli(&["shards", "split", "users/0"]).unwrap();
    // The nodes die one after another, so every shard loses its leader.
    for index in 0..cluster.nodes.len() {
        cluster.nodes[index].kill().unwrap();
        cluster.nodes[index].start().unwrap();
        cluster.wait_ready(Duration::from_secs(90)).unwrap();
    }
    wait_for(cluster, "the end of the split", |state| shards(state).all(|shard| shard["id"] != "users/0"));
}

#[test]
fn arms_and_counts_survive_kills_and_a_shard_split() {
    let options = TestClusterOptions { coordinators: 1, user_shards: 2, item_shards: 1, ..Default::default() };
    let mut cluster = TestCluster::start(&options).unwrap();
    let clients = [0, 1, 2].map(|node| cluster.client(node));
    let client = &clients[0];
    send_likes(client, "u", 20);
    must(client.post("/v1/experiments", &json!({ "name": "faults", "arms": [{ "name": "a" }, { "name": "b" }] })));
    wait_for_metadata(&cluster);

    // Each account inherits its arm, so about half of them are in one that their own id would not give.
    let mut arms = BTreeMap::new();
    for (visitor, account) in users("visitor", USER_COUNT).into_iter().zip(users("account", USER_COUNT)) {
        let visit = visit(client, &visitor);
        assert_eq!(client.ingest(&[visit.event("click")]).unwrap(), ["accepted"]);
        must(client.post(&format!("/v1/users/{account}/merge"), &json!({ "from": visitor })));
        arms.insert(account, visit.arm().to_owned());
    }
    let expected = [USER_COUNT as u64, USER_COUNT as u64, 0, 0];
    let is_current = |experiment: &Value| {
        totals(experiment) == expected && !experiment["warnings"].to_string().contains("last recorded figures")
    };
    let before = poll_until(|| read(client, "faults"), is_current);

    let should_stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&should_stop);
        scope.spawn(|| watch_arms(&clients, &arms, &should_stop));
        split_shards_and_kill_each_node(&mut cluster);
    });
    for (user, arm) in &arms {
        assert_eq!(visit(&clients[1], user).arm(), arm);
    }
    wait_for_metadata(&cluster);
    cluster.coordinators[0].kill().unwrap();
    assert_eq!(poll_until(|| read(&clients[2], "faults"), is_current)["arms"], before["arms"]);

    // Without a quorum, the report says that its figures are old.
    for node in &mut cluster.nodes[1..] {
        node.kill().unwrap();
    }
    poll_until(|| read(client, "faults"), |read| read["warnings"].to_string().contains("last recorded figures"));
    for member in cluster.members().filter(|member| member.pid().is_none()) {
        member.start().unwrap();
    }
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    poll_until(|| client.post("/v1/experiments/faults/end", &json!({})).unwrap(), |(status, _)| *status == 200);
    assert_eq!(end(client, "faults")["arms"], before["arms"]);
}
