//! Tests `docent recover` on shards that have permanently lost their quorum. An operator restarts each shard from a
//! surviving replica, and the cluster then restores full replication.

use crate::support::start_cluster;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::TestCluster;
use docent_chaos::traffic::{TrafficGenerator, TrafficSpec};
use serde_json::Value;
use std::time::{Duration, Instant};

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 1.0,
    batch_size: 1,
    queries_per_s: 1.0,
    page_size: 5,
    user_count: 100,
    item_count: 100,
};
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

fn lost_replicas(cluster: &TestCluster) -> Vec<Value> {
    let printed = cluster.run_cli(&["recover", "--output", "json"]).unwrap();
    let printed: Value = serde_json::from_str(&printed).unwrap();
    printed["lost"].as_array().unwrap().clone()
}

fn wait_for(cluster: &TestCluster, what: &str, condition: impl Fn(&Value) -> bool) {
    let start = Instant::now();
    loop {
        let state = cluster.client(0).get("/v1/cluster").unwrap().1;
        if condition(&state) {
            return;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}: {state:#}\n{}", cluster.log_tails(10));
        std::thread::sleep(Duration::from_millis(100)); // between polls of another process
    }
}

#[test]
fn a_shard_can_be_recovered_from_one_survivor_and_regains_its_replicas() {
    let mut cluster = start_cluster();
    let traffic_gateways = GatewayPool::new(&[]);
    let traffic = TrafficGenerator::new("kept", &traffic_gateways, LOAD);
    traffic.seed_histories(&cluster.client(0), 5).unwrap();
    // Verification compares all replicas at the same log index, so afterwards all three have every acknowledged event.
    cluster.run_cli(&["verify"]).unwrap();
    assert!(lost_replicas(&cluster).is_empty());
    let healthy = ["recover", "--shard", "users/0", "--from", "101", "--last-index", "1", "--accept-loss"];
    let refused = cluster.run_cli_unchecked(&healthy).unwrap();
    assert!(!refused.status.success());
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(text.contains("recovers by itself"), "{text}");

    for index in [1, 2] {
        cluster.nodes[index].kill().unwrap();
        std::fs::remove_dir_all(cluster.dir().join(format!("node-{}", index + 1))).unwrap();
    }
    let are_two_nodes_down =
        |state: &Value| state["nodes"].as_array().unwrap().iter().filter(|node| node["is_alive"] == false).count() == 2;
    wait_for(&cluster, "the death of two nodes", are_two_nodes_down);
    let replicas = lost_replicas(&cluster);
    let survivors: Vec<&Value> = replicas.iter().filter(|replica| replica["error"] == "").collect();
    assert_eq!((replicas.len(), survivors.len()), (36, 12), "{replicas:#?}");
    for survivor in survivors {
        let shard = survivor["shard"].as_str().unwrap();
        let last_index = survivor["last_index"].as_u64().unwrap();
        let node = survivor["node"].to_string();
        let recover = |last_index: u64| {
            let last_index = last_index.to_string();
            let arguments =
                ["recover", "--shard", shard, "--from", &node, "--last-index", &last_index, "--accept-loss"];
            cluster.run_cli_unchecked(&arguments).unwrap()
        };
        assert!(!recover(last_index + 1).status.success(), "a command with the wrong last index must be rejected");
        let done = recover(last_index);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    wait_for(&cluster, "the survivor to be alone", |state| {
        state["shards"].as_array().unwrap().iter().all(|shard| shard["nodes"].as_array().unwrap().len() == 1)
    });
    for node in cluster.client(0).get("/v1/cluster").unwrap().1["nodes"].as_array().unwrap() {
        if node["is_alive"] == false {
            assert!(node["seconds_since_last_seen"].is_u64(), "{node}");
            cluster.run_cli(&["nodes", "remove", &node["id"].to_string()]).unwrap();
        }
    }
    cluster.add_node().unwrap();
    cluster.add_node().unwrap();
    wait_for(&cluster, "three replicas of each shard", |state| {
        let shards = state["shards"].as_array().unwrap();
        shards.iter().all(|shard| shard["nodes"].as_array().unwrap().len() == 3 && shard["move"].is_null())
    });
    cluster.run_cli(&["verify"]).unwrap();
    traffic.acked_events().audit(&cluster).unwrap();
    assert!(lost_replicas(&cluster).is_empty());
}
