//! Tests migrating data to another cluster by export and import.

use crate::support::{must, start_cluster};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::path::Path;

const FILES: [&str; 3] = ["users.jsonl", "items.jsonl", "events.jsonl"];

/// Creates users who opt out before and after their events, an item that is taken down, and one that is deleted.
fn fill(client: &NodeClient) {
    let event = |i: u64| {
        json!({
            "event_id": format!("e{i}"), "user_id": format!("u{}", i % 40), "item_id": format!("i{}", i % 30), "type": "rating",
            "value": 0.5 + (i % 5) as f64, "timestamp": 1_600_000_000_000u64 + i, "session_id": "s", "position": 3,
            "context": { "weather": "\u{1f327} \"wet\"" },
        })
    };
    let consent = |collect, recommend, train| json!({ "collect": collect, "recommend": recommend, "train": train });
    must(client.put("/v1/users/refused-before/consent", &consent(false, false, false)));
    must(client.post("/v1/events", &json!({ "events": (0..1_000).map(event).collect::<Vec<_>>() })));
    must(client.put("/v1/users/u1/consent", &consent(false, true, true)));
    must(client.put("/v1/users/u2/consent", &consent(true, false, false)));
    must(client.put("/v1/users/u3/blocks", &json!({ "item_ids": ["i7", "never seen"] })));
    must(client.put("/v1/users/u3", &json!({ "attributes": { "country": "de" } })));
    must(
        client.put(
            "/v1/items/i4",
            &json!({ "title": "The fourth", "categories": ["a", "b"], "attributes": { "k": "v" } }),
        ),
    );
    must(client.post("/v1/items/i5:take-down", &json!({})));
    must(client.delete("/v1/items/i6"));
}

/// Exports all data and returns each file's lines. They are sorted, because their order depends on the cluster's
/// placement.
fn export(cluster: &TestCluster, dir: &Path) -> [Vec<String>; 3] {
    cluster.run_cli(&["export", "all", "--out", dir.to_str().unwrap()]).unwrap();
    FILES.map(|file| {
        let text = std::fs::read_to_string(dir.join(file)).unwrap();
        let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    })
}

/// Follows the cursors of a listing, asking two nodes in turn, and returns all entries.
fn list_all(cluster: &TestCluster, collection: &str) -> Vec<Value> {
    let mut entries = Vec::new();
    let mut path = format!("/v1/{collection}?limit=7");
    for node in [0, 1].into_iter().cycle() {
        let page = must(cluster.client(node).get(&path));
        entries.extend_from_slice(page[collection].as_array().unwrap());
        let Some(cursor) = page["next_cursor"].as_str() else { break };
        path = format!("/v1/{collection}?limit=7&cursor={cursor}");
    }
    entries
}

/// Checks that HTTP and the command line list the ids of an exported file, in the same order as each other.
fn assert_listing_matches_export(cluster: &TestCluster, collection: &str, id_key: &str, exported_lines: &[String]) {
    let ids = |entries: &[Value]| -> Vec<String> { entries.iter().map(|entry| entry[id_key].to_string()).collect() };
    let mut listed_ids = ids(&list_all(cluster, collection));
    let printed = cluster.run_cli(&[collection, "list", "--all", "--output", "json"]).unwrap();
    let printed: Value = serde_json::from_str(&printed).unwrap();
    assert_eq!(ids(printed[collection].as_array().unwrap()), listed_ids);

    let exported: Vec<Value> = exported_lines.iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    let mut exported_ids = ids(&exported);
    exported_ids.sort();
    listed_ids.sort();
    assert_eq!(listed_ids, exported_ids);
}

#[test]
fn export_and_import_migrate_all_data_and_keep_opt_outs_and_deletions() {
    let cluster = start_cluster();
    fill(&cluster.client(0));
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let (_, schema) = cluster.client(0).get("/v1/schema").unwrap();
    let types = json!({ "sniff": { "meaning": "negative", "hides": "3 days" }, "rating": schema["types"]["rating"] });
    must(cluster.client(0).put("/v1/schema", &json!({ "types": types })));
    let home = json!({ "filter": "price < 20", "boost": [{ "filter": "on_sale", "factor": 1.1 }] });
    let home = must(cluster.client(0).put("/v1/scenarios/home", &home));
    let first = export(&cluster, &dir.join("first"));
    assert_eq!((first[0].len(), first[1].len(), first[2].len()), (41, 29, 1_000));
    assert_listing_matches_export(&cluster, "users", "user_id", &first[0]);
    assert_listing_matches_export(&cluster, "items", "item_id", &first[1]);
    assert!(
        first[1].iter().all(|line| !line.contains("\"events\"")),
        "the export should not contain derived event counts"
    );

    let next = cluster
        .start_another(&TestClusterOptions { coordinators: 1, nodes: 1, ..TestClusterOptions::default() })
        .unwrap();
    let source = dir.join("first");
    for round in ["once", "again, as after an interruption"] {
        let printed = next.run_cli(&["import", "all", source.to_str().unwrap(), "--output", "json"]).unwrap();
        let found = export(&next, &dir.join(round));
        for ((found, first), file) in found.iter().zip(&first).zip(FILES) {
            assert_eq!(found, first, "{file}, imported {round}: {printed}");
        }
    }
    let client = next.client(0);
    assert_eq!(must(client.get("/v1/schema"))["types"], types, "the schema must be migrated");
    assert_eq!(must(client.get("/v1/scenarios/home")), home);
    let again = json!({ "events": [{ "event_id": "new", "user_id": "u1", "item_id": "i1" }] });
    assert_eq!(must(client.post("/v1/events", &again))["results"][0]["outcome"], "not_collected");
    // A new event does not bring back what was deleted before the export.
    must(client.post("/v1/events", &json!({ "events": [{ "user_id": "u4", "item_id": "i6" }] })));
    let popular = must(client.get("/v1/popular?n=100")).to_string();
    assert!(popular.contains("\"i4\"") && !popular.contains("\"i5\"") && !popular.contains("\"i6\""), "{popular}");

    // Importing an older export must not revert later opt-outs and take-downs.
    must(client.put("/v1/users/u9/consent", &json!({ "collect": true, "recommend": false, "train": true })));
    must(client.post("/v1/items/i9:take-down", &json!({})));
    next.run_cli(&["import", "all", source.to_str().unwrap()]).unwrap();
    assert_eq!(must(client.get("/v1/users/u9/consent"))["recommend"], false);
    assert_eq!(must(client.get("/v1/items/i9"))["is_taken_down"], true);
}

/// Regression test: `export items` wrote the take-down flag, but `import items` ignored it.
#[test]
fn an_item_that_was_taken_down_stays_so_after_export_items_and_import_items() {
    let options = TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, ..TestClusterOptions::default() };
    let cluster = TestCluster::start(&options).unwrap();
    must(cluster.client(0).put("/v1/items/lamp", &json!({ "title": "Lamp" })));
    must(cluster.client(0).post("/v1/items/lamp:take-down", &json!({})));
    assert!(must(cluster.client(0).get("/v1/items/lamp"))["taken_down_at"].is_string());
    let file = cluster.dir().join("items.jsonl");
    std::fs::write(&file, cluster.run_cli(&["export", "items"]).unwrap()).unwrap();
    let next = cluster.start_another(&options).unwrap();
    next.run_cli(&["import", "items", file.to_str().unwrap()]).unwrap();
    let item = must(next.client(0).get("/v1/items/lamp"));
    assert_eq!(item["is_taken_down"], true, "{item}");

    // The cluster has no users and no events, so these exports are empty files.
    for (export_command, import_command) in [("users", "users"), ("events", "jsonl")] {
        let file = cluster.dir().join(format!("{export_command}.jsonl"));
        cluster.run_cli(&["export", export_command, "--out", file.to_str().unwrap()]).unwrap();
        next.run_cli(&["import", import_command, file.to_str().unwrap()]).unwrap();
    }
}
