//! Tests that an operator's action does what they meant: it lasts, it is refused if its object has changed, and its
//! report covers all collections.

use crate::membership::{is_marked_down, node_id, options, shards, wait_for};
use crate::support::{eventually, must, start_single_node};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;

fn refusal(cluster: &TestCluster, arguments: &[&str]) -> String {
    cluster.run_cli(arguments).unwrap_err().to_string()
}

fn note(cluster: &TestCluster, arguments: &[&str]) -> String {
    let output = cluster.run_cli_unchecked(arguments).unwrap();
    let text = String::from_utf8_lossy(&output.stderr).replace('\n', " ");
    assert!(output.status.success(), "{text}");
    text
}

#[test]
fn a_rollback_outlasts_a_schedule_and_a_second_rollback_from_the_same_version() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    let like = |index: u32| json!({ "user_id": format!("u{}", index % 30), "item_id": format!("i{}", index % 23), "type": "click" });
    let send_likes = |first: u32| {
        let events: Vec<_> = (first..first + 100).map(like).collect();
        must(client.post("/v1/events", &json!({ "events": events })));
    };
    let live_version = || must(client.get("/v1/cluster"))["live_version"].clone();
    send_likes(0);
    cluster.run_cli(&["train", "--algorithm", "graph", "--holdout", "0", "--wait"]).unwrap();
    cluster
        .run_cli(&["schedule", "set", "often", "--after-events", "50", "--algorithm", "graph", "--holdout", "0"])
        .unwrap();
    eventually("the schedule's version is live", || live_version() == 2);

    let said = note(&cluster, &["models", "rollback"]);
    send_likes(100);
    let third = || must(client.get("/v1/models"))["models"][2].clone();
    eventually("version 3 is held back or live", || {
        let model = third();
        model["state"] == "live" || (model["state"] == "staged" && model["held_back"].is_string())
    });
    assert_eq!(live_version(), 1);
    assert!(said.contains("schedule often"), "{said}");
    assert_eq!(must(client.get("/v1/cluster"))["model_updates"], "paused");

    assert!(refusal(&cluster, &["models", "rollback", "--if-live", "2"]).contains("has changed"));
    assert!(refusal(&cluster, &["models", "rollback", "--to", "1"]).contains("returns to version 2"));
    assert!(refusal(&cluster, &["models", "activate", "3", "--if-live", "2"]).contains("has changed"));
    cluster.run_cli(&["models", "activate", "3", "--if-live", "1"]).unwrap();
    send_likes(200);
    eventually("the schedule has resumed", || live_version() == 4);
}

#[test]
fn a_roll_out_refuses_rules_that_were_not_tested() {
    let cluster = start_single_node();
    let client = cluster.client(0);
    must(client.put("/v1/scenarios/row", &json!({ "n": 5 })));
    must(client.put("/v1/scenarios/short", &json!({ "n": 2 })));
    let arms = json!([{ "name": "control" }, { "name": "short", "scenario": "short" }]);
    must(client.post("/v1/experiments", &json!({ "name": "length", "scenario": "row", "arms": arms })));
    let ended = must(client.post("/v1/experiments/length/end", &json!({})));
    must(client.put("/v1/scenarios/short", &json!({ "n": 1 })));

    let roll_out = ["experiments", "roll-out", "length", "--arm", "short"];
    assert!(refusal(&cluster, &roll_out).contains("not tested"));
    let as_read = ["--force", "--if-fingerprint", ended["arms"][1]["fingerprint"].as_str().unwrap()];
    assert!(refusal(&cluster, &[&roll_out[..], &as_read[..]].concat()).contains("since you read"));
    assert_eq!(must(client.get("/v1/scenarios/row"))["n"], 5);
    cluster.run_cli(&[&roll_out[..], &as_read[..1]].concat()).unwrap();
    assert_eq!(must(client.get("/v1/scenarios/row"))["n"], 1);

    assert!(refusal(&cluster, &["scenario", "remove", "short", "--if-revision", "1"]).contains("has changed"));
    cluster.run_cli(&["scenario", "remove", "short", "--if-revision", "2"]).unwrap();
}

#[test]
fn a_node_is_counted_in_all_collections_and_its_removal_says_if_nothing_can_be_rebuilt() {
    let small = TestClusterOptions { coordinators: 1, user_shards: 1, item_shards: 1, ..options("") };
    let mut cluster = TestCluster::start(&small).unwrap();
    cluster.run_cli(&["collections", "create", "outlet"]).unwrap();
    let dead = node_id(&cluster, 2);
    cluster.nodes[2].kill().unwrap();
    wait_for(&cluster, "the node's death", |state| is_marked_down(state, dead));
    let warning = note(&cluster, &["nodes", "remove", &dead.to_string()]);
    assert!(warning.contains("4 of the replicas") && warning.contains("add a node first"), "{warning}");

    let state = must(cluster.client(0).get("/v1/cluster?collection=outlet"));
    assert_eq!(shards(&state).count(), 2, "{state:#}");
    assert!(state["nodes"].as_array().unwrap().iter().all(|node| node["replica_count"] == 4), "{state:#}");
}
