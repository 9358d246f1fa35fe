//! Tests `docent recover` on shards that have permanently lost their quorum. An operator restarts each shard from a
//! surviving replica, and the cluster then restores full replication.

use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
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
const PATIENCE: Duration = Duration::from_secs(90);

fn lost(cluster: &TestCluster) -> Vec<Value> {
    let printed = cluster.run_cli(&["recover", "--output", "json"]).unwrap();
    let printed: Value = serde_json::from_str(&printed).unwrap();
    printed["lost"].as_array().unwrap().clone()
}

fn wait_for(cluster: &TestCluster, what: &str, is_there: impl Fn(&Value) -> bool) {
    let start = Instant::now();
    loop {
        let state = cluster.client(0).get("/v1/cluster").unwrap().1;
        if is_there(&state) {
            return;
        }
        assert!(start.elapsed() < PATIENCE, "{what} did not happen: {state:#}\n{}", cluster.log_tails(10));
        std::thread::sleep(Duration::from_millis(100)); // between polls of another process
    }
}

#[test]
fn a_survivor_goes_on_alone_by_command_and_the_cluster_grows_back_from_it() {
    let mut cluster =
        TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let traffic_gateways = GatewayPool::new(&[]);
    let traffic = TrafficGenerator::new("kept", &traffic_gateways, LOAD);
    traffic.seed_histories(&cluster.client(0), 5).unwrap();
    // Verification compares all replicas at the same log index, so afterwards all three have every acknowledged event.
    cluster.run_cli(&["verify"]).unwrap();
    assert!(lost(&cluster).is_empty());
    let healthy = ["recover", "--shard", "users/0", "--from", "101", "--last-index", "1", "--accept-loss"];
    let refused = cluster.run_cli_unchecked(&healthy).unwrap();
    assert!(!refused.status.success());
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(text.contains("recovers by itself"), "{text}");

    for place in [1, 2] {
        cluster.nodes[place].kill().unwrap();
        std::fs::remove_dir_all(cluster.dir().join(format!("node-{}", place + 1))).unwrap();
    }
    let silent =
        |state: &Value| state["nodes"].as_array().unwrap().iter().filter(|node| node["is_alive"] == false).count() == 2;
    wait_for(&cluster, "the death of two nodes", silent);
    let replicas = lost(&cluster);
    let survivors: Vec<&Value> = replicas.iter().filter(|replica| replica["error"] == "").collect();
    assert_eq!((replicas.len(), survivors.len()), (36, 12), "{replicas:#?}");
    for survivor in survivors {
        let shard = survivor["shard"].as_str().unwrap();
        let last = survivor["last_index"].as_u64().unwrap();
        let node = survivor["node"].to_string();
        let order = |last: u64| {
            let last = last.to_string();
            let order = ["recover", "--shard", shard, "--from", &node, "--last-index", &last, "--accept-loss"];
            cluster.run_cli_unchecked(&order).unwrap()
        };
        assert!(!order(last + 1).status.success(), "an order by an old look is refused");
        let done = order(last);
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
    wait_for(&cluster, "the survivor to be alone", |state| {
        state["shards"].as_array().unwrap().iter().all(|shard| shard["nodes"].as_array().unwrap().len() == 1)
    });
    for node in cluster.client(0).get("/v1/cluster").unwrap().1["nodes"].as_array().unwrap() {
        if node["is_alive"] == false {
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
    assert!(lost(&cluster).is_empty());
}
