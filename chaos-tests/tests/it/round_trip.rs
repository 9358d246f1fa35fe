//! Checks that everything a backup or an export writes can be read back, including schedules.

use crate::support::must;
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};

/// Returns the schedules without the times at which they were set.
fn schedules(client: &NodeClient) -> Value {
    let mut listed = must(client.get("/v1/schedules"));
    for schedule in listed["schedules"].as_array_mut().unwrap() {
        schedule["since_ms"].take();
    }
    listed
}

#[test]
fn a_cluster_with_schedules_and_the_largest_user_but_no_events_is_restored_and_imported() {
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        ..TestClusterOptions::default()
    };
    let cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    let path = |name: &str| cluster.dir().join(name).to_str().unwrap().to_owned();
    must(client.put("/v1/schedules/nightly", &json!({ "every": "24h" })));
    let settings = json!({ "algorithm": "graph", "seed": u64::MAX });
    must(client.put("/v1/schedules/busy", &json!({ "after_events": 500, "settings": settings })));
    // JSON writes each of these characters as six bytes.
    let blocks: Vec<String> = (0..10_000).map(|number| format!("{number:\u{1}>256}")).collect();
    for chunk in blocks.chunks(5_000) {
        must(client.patch("/v1/users/picky", &json!({ "block": chunk })));
    }

    let lines = [r#"{"user_id":"a"}"#, r#"{"user_id":"b"}"#, r#"{"user_id":"picky","blocks":["one more"]}"#];
    std::fs::write(path("more.jsonl"), lines.join("\n")).unwrap();
    let refused = cluster.run_cli(&["import", "users", &path("more.jsonl")]).unwrap_err().to_string();
    assert!(refused.contains("more.jsonl:3: blocks: the block list would have 10001 items"), "{refused}");

    cluster.run_cli(&["backup", "create", &path("backups")]).unwrap();
    cluster.run_cli(&["export", "all", "--out", &path("export")]).unwrap();
    for command in [["backup", "restore", &path("backups")], ["import", "all", &path("export")]] {
        let next = cluster.start_another(&options).unwrap();
        next.run_cli(&command).unwrap();
        assert_eq!(schedules(&next.client(0)), schedules(&client), "{command:?}");
        assert!(must(next.client(0).get("/v1/users/picky"))["blocks"] == json!(blocks), "{command:?}");
    }
}
