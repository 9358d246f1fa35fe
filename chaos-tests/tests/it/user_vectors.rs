//! Tests users' vectors as personal data, vectors in requests, and imported vectors as a channel.

use crate::browsers::now_ms;
use crate::support::{eventually, must};
use base64::prelude::{BASE64_STANDARD, Engine};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::time::Duration;

/// Each kind of item has an axis of its own. No item has any metadata, so only the vectors tell the kinds.
const KINDS: [&str; 3] = ["lamp", "tent", "violin"];
const ITEMS_PER_KIND: usize = 8;

fn options(nodes: usize) -> TestClusterOptions {
    TestClusterOptions { nodes, coordinators: 1, replication: 1, user_shards: 2, item_shards: 2, ..Default::default() }
}

fn axis(kind: &str) -> [f32; 3] {
    KINDS.map(|other| f32::from(other == kind))
}

fn view(user: &str, item: &str, hours_ago: usize) -> Value {
    json!({ "user_id": user, "item_id": item, "type": "view", "timestamp": now_ms() - hours_ago as i64 * 3_600_000 })
}

/// Creates the items and makes their vectors live. Returns the id of the vector set.
fn import_items(client: &NodeClient, trained_until_ms: i64) -> u64 {
    let mut ids = Vec::new();
    let mut data = Vec::new();
    for kind in KINDS {
        for number in 0..ITEMS_PER_KIND {
            ids.push(format!("{kind}-{number}"));
            data.extend(axis(kind).into_iter().flat_map(f32::to_le_bytes));
        }
    }
    let items: Vec<Value> = ids.iter().map(|id| json!({ "item_id": id })).collect();
    must(client.put("/v1/items", &json!({ "items": items })));

    let upload = json!({ "kind": "vectors", "dim": 3, "trained_until": trained_until_ms });
    let id = must(client.post("/v1/model-uploads", &upload))["id"].as_u64().unwrap();
    let chunk = json!({ "index": 0, "ids": ids, "data": BASE64_STANDARD.encode(data) });
    must(client.post(&format!("/v1/model-uploads/{id}/chunks"), &chunk));
    let import = json!({ "chunks": 1, "settings": { "holdout": 0 } });
    let job = must(client.post(&format!("/v1/model-uploads/{id}:import"), &import));
    let job = jobs::wait_for_success(client, job["id"].as_u64().unwrap(), Duration::from_secs(60)).unwrap();
    eventually("the version is live", || list(client, json!({ "user_id": "x" }))["model"]["version"] == job["version"]);
    id
}

fn put_vectors(client: &NodeClient, vector_set: u64, users: &[&str], kind: &str) -> Value {
    let vectors: Vec<Value> = users.iter().map(|user| json!({ "user_id": user, "vector": axis(kind) })).collect();
    must(client.post("/v1/user-vectors", &json!({ "vector_set": vector_set, "vectors": vectors })))
}

fn stored_vectors(client: &NodeClient, user: &str) -> Value {
    must(client.get(&format!("/v1/users/{user}/export")))["vectors"].take()
}

fn list(client: &NodeClient, mut request: Value) -> Value {
    request["n"] = 3.into();
    request["deadline_ms"] = 20_000.into();
    client.recommend_with(request).unwrap()
}

#[track_caller]
fn assert_kind(client: &NodeClient, request: Value, kind: &str) -> Value {
    let response = list(client, request);
    let count = item_ids(&response).iter().filter(|id| id.starts_with(kind)).count();
    assert!(count == 3 && response["backfilled"] == 0, "expected {kind}: {response}");
    response
}

#[test]
fn a_requests_vector_beats_the_imported_one_which_beats_the_history_until_its_set_is_gone() {
    let cluster = TestCluster::start(&options(2)).unwrap();
    let client = cluster.client(0);
    let set = import_items(&client, 0);
    client.ingest(&[view("ann", "lamp-0", 1)]).unwrap();
    assert_kind(&client, json!({ "user_id": "ann" }), "lamp");
    assert_eq!(put_vectors(&cluster.client(1), set, &["ann", "newcomer"], "tent")["stored"], 2);
    assert_kind(&client, json!({ "user_id": "ann" }), "tent");
    for mut request in
        [json!({ "user_id": "ann" }), json!({ "user_id": "x" }), json!({ "item_ids": ["lamp-0"] }), json!({})]
    {
        request["user_vector"] = json!(axis("violin"));
        assert_kind(&client, request, "violin");
    }
    let too_short = assert_kind(&client, json!({ "user_id": "ann", "user_vector": [1] }), "tent");
    assert!(too_short["warnings"].to_string().contains("version 1 needs 3"), "{too_short}");
    assert_kind(&client, json!({ "user_id": "newcomer" }), "tent");
    for vector in [json!([1]), json!([1e30, 0, 0])] {
        let batch = json!({ "vector_set": set, "vectors": [{ "user_id": "ann", "vector": vector }] });
        assert_eq!(client.post("/v1/user-vectors", &batch).unwrap().1["error"]["field"], "vectors[0].vector");
    }

    let rollback_set = import_items(&client, 0);
    assert_kind(&client, json!({ "user_id": "ann" }), "lamp");
    put_vectors(&client, rollback_set, &["ann"], "violin");
    import_items(&client, 0);
    let remaining = json!([{ "vector_set": rollback_set, "vector": axis("violin") }]);
    eventually("only the vector for a rollback remains", || stored_vectors(&client, "ann") == remaining);
}

#[test]
fn consent_erasures_merges_splits_and_backups_cover_imported_vectors() {
    let cluster = TestCluster::start(&options(1)).unwrap();
    let client = cluster.client(0);
    let set = import_items(&client, 0);
    let users = ["stays", "leaves", "objects", "visitor"];
    client.ingest(&users.map(|user| view(user, "lamp-0", 1))).unwrap();
    put_vectors(&client, set, &users, "tent");
    cluster.run_cli(&["shards", "split", "users", "--wait"]).unwrap();
    assert_kind(&client, json!({ "user_id": "objects" }), "tent");
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().to_str().unwrap();
    cluster.run_cli(&["backup", "create", backups, "--name", "before"]).unwrap();

    must(client.delete("/v1/users/leaves"));
    must(client.patch("/v1/users/objects", &json!({ "consent": { "train": false } })));
    must(client.post("/v1/users/account/merge", &json!({ "from": "visitor" })));
    let expected = json!({ "stored": 1, "erased": ["leaves"], "opted_out": ["objects"], "merged": ["visitor"] });
    assert_eq!(put_vectors(&client, set, &users, "tent"), expected);
    assert_kind(&client, json!({ "user_id": "visitor" }), "lamp");

    cluster.run_cli(&["purge", "--backup-dir", backups]).unwrap();
    let restored = cluster.start_another(&options(1)).unwrap();
    restored.run_cli(&["backup", "restore", &format!("{backups}/before")]).unwrap();
    for client in [client, restored.client(0)] {
        assert_kind(&client, json!({ "user_id": "stays" }), "tent");
        assert_kind(&client, json!({ "user_id": "objects" }), "lamp");
        assert_eq!(stored_vectors(&client, "leaves"), json!([]));
        must(client.patch("/v1/users/stays", &json!({ "consent": { "recommend": false } })));
        assert_eq!(list(&client, json!({ "user_id": "stays", "user_vector": axis("tent") }))["backfilled"], 3);
    }
}

/// Trains the default model with the vectors of `version`, and returns the new version.
fn train_with_vectors(cluster: &TestCluster, version: u64, flags: &str) -> Value {
    let command = format!("train --wait --force --dim 4 --epochs 2 --output json --vectors-from {version} {flags}");
    let printed = cluster.run_cli(&command.split_whitespace().collect::<Vec<_>>()).unwrap();
    serde_json::from_str::<Value>(&printed).unwrap()["model"].take()
}

#[test]
fn the_channel_proposes_items_without_events_outlives_its_source_and_is_not_fitted_on_events_it_has_seen() {
    let cluster = TestCluster::start(&options(2)).unwrap();
    let client = cluster.client(0);
    // Nobody has seen a violin.
    let mut events = Vec::new();
    for user in 0..80 {
        for step in 0..4 {
            let item = format!("{}-{}", KINDS[user % 2], (user / 2 + step) % ITEMS_PER_KIND);
            events.push(view(&format!("u{user}"), &item, 1 + user + 100 * step));
        }
    }
    client.ingest(&events).unwrap();
    let set = import_items(&client, 0);
    put_vectors(&client, set, &["musician"], "violin");

    // The third job finds version 1 retired.
    for flags in ["", "--incremental", ""] {
        let model = train_with_vectors(&cluster, 1, flags);
        assert!(!flags.is_empty() || model["metrics"]["imported.standalone.ndcg@20"].as_f64() > Some(0.0), "{model}");
        assert_kind(&client, json!({ "item_ids": ["violin-0"] }), "violin");
        assert_kind(&client, json!({ "user_id": "musician" }), "violin");
        assert_kind(&client, json!({ "user_vector": [0, 1e-6, 0] }), "tent");
    }
    let first = item_ids(&list(&client, json!({ "user_id": "musician" }))).remove(0);
    must(client.delete(&format!("/v1/items/{first}")));
    assert!(!item_ids(&assert_kind(&client, json!({ "user_id": "musician" }), "violin")).contains(&first));

    import_items(&client, now_ms());
    let model = train_with_vectors(&cluster, 5, "");
    assert_eq!(model["metrics"]["import.vectors_in_replay"], 0.0, "{model}");
    assert!(model["metrics"]["imported.standalone.ndcg@20"].is_null(), "{model}");
    assert_kind(&client, json!({ "item_ids": ["violin-0"] }), "violin");
}
