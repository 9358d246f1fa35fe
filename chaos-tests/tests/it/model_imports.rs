//! Tests the path by which item vectors become a version: uploads, their jobs, and what follows an import.

use crate::experiment_results::DEADLINE_MS;
use crate::support::{eventually, must};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::time::Duration;

const FIRST_EVENT_MS: i64 = 1_700_000_000_000;

fn options(nodes: usize) -> TestClusterOptions {
    TestClusterOptions { nodes, coordinators: 1, user_shards: 1, item_shards: 2, ..TestClusterOptions::default() }
}

/// Starts a cluster whose users like the items `i0` to `i39`, over a month.
fn start_shop(nodes: usize) -> TestCluster {
    let cluster = TestCluster::start(&options(nodes)).unwrap();
    let event = |number: i64| {
        let user = number % 60;
        let item = (user + number / 60) % 40;
        json!({ "user_id": format!("u{user}"), "item_id": format!("i{item}"), "timestamp": FIRST_EVENT_MS + number * 3_600_000 })
    };
    cluster.client(0).ingest(&Vec::from_iter((0..720).map(event))).unwrap();
    cluster
}

fn run(cluster: &TestCluster, command: &str) -> String {
    cluster.run_cli(&command.split(' ').collect::<Vec<_>>()).unwrap()
}

/// Returns a chunk of five items. The vector of each is its number.
fn chunk(index: u8) -> Value {
    let items = 5 * index..5 * index + 5;
    let data: Vec<u8> = items.clone().flat_map(|item| f32::from(item).to_le_bytes()).collect();
    json!({ "index": index, "ids": Vec::from_iter(items.map(|item| format!("i{item}"))), "data": STANDARD.encode(data) })
}

/// Imports the negated number of each item as its vector, and returns the version.
fn import_negated(cluster: &TestCluster, flags: &str) -> Value {
    let file = cluster.dir().join("negated.jsonl");
    let lines = (0..40).map(|item: i32| json!({ "item_id": format!("i{item}"), "vector": [-item] }).to_string());
    std::fs::write(&file, Vec::from_iter(lines).join("\n")).unwrap();
    let printed = run(cluster, &format!("models import-vectors {} --wait --output json {flags}", file.display()));
    serde_json::from_str::<Value>(&printed).unwrap()["model"].take()
}

fn wait_for_order(client: &NodeClient, items: impl Iterator<Item = u8>) {
    let expected: Vec<String> = items.map(|item| format!("i{item}")).collect();
    let request = json!({ "user_vector": [1], "n": 40, "deadline_ms": DEADLINE_MS });
    eventually("the list follows the imported vectors", || {
        client.recommend_with(request.clone()).is_ok_and(|response| item_ids(&response) == expected)
    });
}

#[test]
fn an_import_survives_the_death_of_its_gateway_a_rollback_and_a_restore() {
    let mut cluster = start_shop(3);
    let [first, second, third] = [0, 1, 2].map(|node| cluster.client(node));
    let upload = must(first.post("/v1/model-uploads", &json!({ "kind": "vectors", "dim": 1, "source": "by hand" })));
    let [chunks_path, import_path] =
        ["/chunks", ":import"].map(|end| format!("/v1/model-uploads/{}{end}", upload["id"]));
    for index in 1..8 {
        must(first.post(&chunks_path, &chunk(index)));
    }
    cluster.nodes[0].kill().unwrap();

    let request = json!({ "chunks": 8, "settings": { "holdout": 0 } });
    let (status, error) = third.post(&import_path, &request).unwrap();
    assert!(status == 409 && error.to_string().contains("lacks chunk 0"), "{error}");
    for index in [0, 1] {
        must(second.post(&chunks_path, &chunk(index)));
    }
    let job = must(third.post(&import_path, &request))["id"].as_u64().unwrap();
    jobs::wait_for_success(&third, job, Duration::from_secs(300)).unwrap();
    assert_eq!(must(second.post(&import_path, &request))["id"], job);
    wait_for_order(&second, (0..40).rev());

    import_negated(&cluster, "--holdout 0");
    wait_for_order(&second, 0..40);
    run(&cluster, "models rollback");
    wait_for_order(&second, (0..40).rev());

    let backups = cluster.dir().join("backups");
    run(&cluster, &format!("backup create {}", backups.display()));
    let restored = cluster.start_another(&options(1)).unwrap();
    run(&restored, &format!("backup restore {}", backups.display()));
    wait_for_order(&restored.client(0), (0..40).rev());
    let import = &must(restored.client(0).get("/v1/models"))["models"][0]["imported_vectors"];
    assert_eq!(json!([import["id"], import["rows"], import["source"]]), json!([upload["id"], 40, "by hand"]));
}

#[test]
fn an_evaluation_warns_unless_the_import_was_trained_before_its_holdout() {
    let cluster = start_shop(1);
    let suspect = import_negated(&cluster, "--force");
    assert!(suspect["quality"]["headline"]["warnings"].to_string().contains("may have seen"), "{suspect}");
    assert!(run(&cluster, "models list").contains("may have seen"));

    let start_ms = suspect["metrics"]["holdout.start_ms"].as_f64().unwrap();
    let honest = import_negated(&cluster, &format!("--no-activate --trained-until {start_ms}"));
    assert!(honest["quality"]["headline"].is_object() && !honest.to_string().contains("may have seen"), "{honest}");

    for settings in [json!({ "algorithm": "imported" }), json!({ "vectors_from": 9 }), json!({ "ranker_from": 1 })] {
        assert_eq!(cluster.client(0).post("/v1/jobs", &settings).unwrap().0, 409, "{settings}");
    }
}

#[test]
fn an_export_is_imported_without_the_schedule_that_needs_an_imported_model() {
    let cluster = start_shop(1);
    import_negated(&cluster, "--force");
    for (name, settings) in [("own", json!({ "vectors_from": 1 })), ("plain", json!({}))] {
        let schedule = json!({ "after_events": 1_000_000, "settings": settings });
        must(cluster.client(0).put(&format!("/v1/schedules/{name}"), &schedule));
    }
    let export = cluster.dir().join("export");
    run(&cluster, &format!("export all --out {}", export.display()));

    let other = TestCluster::start(&options(1)).unwrap();
    let report = run(&other, &format!("import all {} --output json", export.display()));
    assert!(report.contains("schedule own was not restored") && report.contains("restored schedule plain"), "{report}");
}
