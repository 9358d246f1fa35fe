//! Tests that a person's opt-outs, erasure and blocks outlast an opt-in, a deleted variant, a restore and a move.

use crate::importing::run;
use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::shim::{self, ShimSettings};
use docent_chaos::test_cluster::{FaultFacilities, TestCluster, TestClusterOptions};
use docent_runtime::{Clock, SystemClock};
use serde_json::{Value, json};
use std::path::Path;

const DAY_MS: i64 = 86_400_000;
const ORDER_COLUMNS: &str = "order_id,customer_id,sku,quantity,price,created_at";

fn options() -> TestClusterOptions {
    TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 2,
        ..TestClusterOptions::default()
    }
}

/// Returns the options of a cluster that hashes ids and orders differently. Each `digit` gives another placement key.
fn other_placement(digit: &str) -> TestClusterOptions {
    TestClusterOptions { placement_key: digit.repeat(32), ..options() }
}

fn import(cluster: &TestCluster, kind: &str, table: &str) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("rows.csv"), table).unwrap();
    run(cluster, dir.path(), "the import", &format!("docent import {kind} rows.csv"));
}

/// Exports all data of `source` into the new directory `dir`, and imports it into a new cluster.
fn move_data(source: &TestCluster, dir: &Path, options: &TestClusterOptions, format: &str) -> TestCluster {
    let dir = dir.to_str().unwrap();
    source.run_cli(&["export", "all", "--out", dir, "--format", format]).unwrap();
    let target = source.start_another(options).unwrap();
    target.run_cli(&["import", "all", dir]).unwrap();
    target
}

/// Returns a time that is after every earlier request and before every later one, and is no whole second.
fn next_instant_ms() -> i64 {
    let clock = SystemClock::default();
    let start_ms = clock.now_ms();
    let mut instant_ms = start_ms + 1;
    instant_ms += i64::from(instant_ms % 1_000 == 0);
    eventually("the clock has advanced", || clock.now_ms() > instant_ms);
    instant_ms
}

/// Opts a user out and in again, and returns a time in between.
fn opt_out_for_a_while(client: &NodeClient, user: &str) -> i64 {
    must(client.patch(&format!("/v1/users/{user}"), &json!({ "consent": { "collect": false } })));
    let during_ms = next_instant_ms();
    let consent = json!({ "collect": true, "recommend": true, "train": true });
    must(client.put(&format!("/v1/users/{user}/consent"), &consent));
    during_ms
}

fn send_view(client: &NodeClient, user: &str, timestamp_ms: i64) -> String {
    client.ingest(&[json!({ "user_id": user, "item_id": "lamp", "timestamp": timestamp_ms })]).unwrap().remove(0)
}

fn stored_items(client: &NodeClient, user: &str) -> Vec<String> {
    let page = must(client.get(&format!("/v1/users/{user}/events")));
    let events = page["events"].as_array().unwrap();
    let mut items: Vec<String> = events.iter().map(|event| event["item_id"].as_str().unwrap().to_owned()).collect();
    items.sort();
    items
}

#[test]
fn nothing_from_the_time_of_an_opt_out_is_stored_later() {
    let cluster = TestCluster::start(&options()).unwrap();
    let client = cluster.client(0);
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().join("backups");
    let backups = backups.to_str().unwrap();
    client.ingest(&[json!({ "user_id": "ben", "item_id": "lamp" })]).unwrap();
    cluster.run_cli(&["backup", "create", backups]).unwrap();

    let first_ms = opt_out_for_a_while(&client, "ada");
    let between_ms = next_instant_ms();
    let second_ms = opt_out_for_a_while(&client, "ada");
    let visitors_ms = opt_out_for_a_while(&client, "phone");
    for (timestamp_ms, item) in [(first_ms, "private"), (between_ms, "cap")] {
        client.ingest(&[json!({ "user_id": "phone", "item_id": item, "timestamp": timestamp_ms })]).unwrap();
    }
    must(client.post("/v1/users/ada/merge", &json!({ "from": "phone" })));
    assert_eq!(stored_items(&client, "ada"), ["cap"]);

    import(&cluster, "", &format!("{ORDER_COLUMNS}\n1,,gift,1,9,{second_ms}\n2,ben,pen,1,2,{second_ms}\n"));
    let orders = format!("1,ada,gift,1,9,{second_ms}\n3,ada,pills,1,5,{first_ms}\n4,ada,mug,1,5,{between_ms}\n");
    import(&cluster, "", &format!("{ORDER_COLUMNS}\n{orders}"));
    import(&cluster, "csv", "user_id,item_id\nada,undated\n");
    assert_eq!(stored_items(&client, "ada"), ["cap", "mug"]);

    let check_periods = |cluster: &TestCluster, name: &str| {
        let outcomes =
            [first_ms, between_ms, second_ms, visitors_ms].map(|ms| send_view(&cluster.client(0), "ada", ms));
        assert_eq!(outcomes, ["not_collected", "accepted", "not_collected", "not_collected"], "{name}");
        assert_eq!(send_view(&cluster.client(0), "phone", second_ms), "not_collected", "{name}");
    };
    check_periods(&cluster, "the first cluster");
    for format in ["jsonl", "parquet"] {
        let other_keys = TestClusterOptions { data_key: "43".repeat(32), ..other_placement("7") };
        check_periods(&move_data(&cluster, &dir.path().join(format), &other_keys, format), format);
    }

    // The backup is older than the opt-outs, so only the erasure list has them.
    cluster.run_cli(&["purge", "--backup-dir", backups, "--wait"]).unwrap();
    let restored = cluster.start_another(&options()).unwrap();
    restored.run_cli(&["backup", "restore", backups]).unwrap();
    check_periods(&restored, "the restored cluster");
}

#[test]
fn an_opt_out_from_a_file_covers_the_time_since_the_last_stored_event() {
    let cluster = TestCluster::start(&options()).unwrap();
    let client = cluster.client(0);
    let now_ms = next_instant_ms();
    assert_eq!(send_view(&client, "ada", now_ms - 2 * DAY_MS), "accepted");
    import(&cluster, "users", "user_id,consent.collect\nada,false\n");
    must(client.patch("/v1/users/ada", &json!({ "consent": { "collect": true } })));
    let outcomes = [now_ms - 3 * DAY_MS, now_ms - DAY_MS, next_instant_ms()].map(|ms| send_view(&client, "ada", ms));
    assert_eq!(outcomes, ["accepted", "not_collected", "accepted"]);
}

#[test]
fn an_erased_order_does_not_return_as_a_guests_after_two_moves() {
    let cluster = TestCluster::start(&options()).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let orders = |customer: &str| {
        format!("{ORDER_COLUMNS}\n1,{customer},pills,1,5,2024-05-01T10:00:07Z\n2,ben,pen,1,2,2024-05-02T10:00:07Z\n")
    };
    import(&cluster, "", &orders("ada"));
    must(cluster.client(0).delete("/v1/users/ada"));

    let second = move_data(&cluster, &dir.path().join("first"), &other_placement("7"), "jsonl");
    let third = move_data(&second, &dir.path().join("second"), &other_placement("8"), "jsonl");
    let backups = dir.path().join("backups");
    third.run_cli(&["backup", "create", backups.to_str().unwrap()]).unwrap();
    let restored = cluster.start_another(&other_placement("8")).unwrap();
    restored.run_cli(&["backup", "restore", backups.to_str().unwrap()]).unwrap();
    for (name, moved) in [("second", second), ("third", third), ("restored", restored)] {
        import(&moved, "", &format!("{}3,,mug,1,4,2024-05-01T10:00:07Z\n", orders("")));
        assert!(stored_items(&moved.client(0), "session:1").is_empty(), "{name}");
        assert_eq!(stored_items(&moved.client(0), "session:3"), ["mug"], "{name}");
    }
}

#[test]
fn an_erased_event_from_the_future_stays_erased_and_rejects_no_new_one() {
    let cluster = TestCluster::start(&options()).unwrap();
    let client = cluster.client(0);
    let timestamp_ms = next_instant_ms() + DAY_MS / 2;
    let early = json!({ "event_id": "early", "user_id": "ada", "item_id": "lamp", "timestamp": timestamp_ms });
    assert_eq!(client.ingest(std::slice::from_ref(&early)).unwrap(), ["accepted"]);
    must(client.delete("/v1/users/ada"));
    assert_eq!(send_view(&client, "ada", next_instant_ms()), "accepted");
    assert_eq!(client.ingest(&[early]).unwrap(), ["erased"]);
}

#[test]
fn a_node_whose_clock_is_behind_dates_events_by_the_majority() {
    if let Some(reason) = shim::unavailable_reason() {
        println!("SKIPPED: {reason}");
        return;
    }
    let facilities = FaultFacilities { shim: true, ..FaultFacilities::default() };
    let mut cluster = TestCluster::start(&TestClusterOptions { nodes: 3, facilities, ..options() }).unwrap();
    let mut schema = must(cluster.client(0).get("/v1/schema"));
    schema["types"]["view"]["keep_days"] = json!(5);
    must(cluster.client(0).put("/v1/schema", &schema));
    let slow = ShimSettings { clock_offset_ms: -10 * DAY_MS, ..ShimSettings::default() };
    cluster.nodes[0].sandbox.shim.as_mut().unwrap().set(slow).unwrap();

    // A node with the wrong time would reject this event as one from the future.
    let client = cluster.client(0);
    eventually("the node has the majority's time", || {
        let event = json!({ "user_id": "ben", "item_id": "lamp", "timestamp": next_instant_ms() });
        client.ingest(&[event]).is_ok_and(|outcomes| outcomes == ["accepted"])
    });
    client.ingest(&[json!({ "user_id": "ada", "item_id": "lamp" })]).unwrap();
    cluster.run_cli(&["purge", "--wait"]).unwrap();
    assert_eq!(stored_items(&cluster.client(1), "ada"), ["lamp"]);
}

fn variant(product: &str, size: &str) -> Value {
    json!({ "item_id": format!("{product}-{size}"), "title": product, "attributes": { "product": product } })
}

/// Checks on every node that Ada is shown only the hat, and Ben all products.
fn check_hidden_products(cluster: &TestCluster, name: &str) {
    for node in 0..cluster.nodes.len() {
        let list = |user: &str| {
            let response = cluster.client(node).recommend_with(json!({ "user_id": user, "n": 20 })).ok()?;
            response["coverage"]["degraded"].as_array().is_none_or(Vec::is_empty).then(|| item_ids(&response))
        };
        eventually(&format!("{name}: Ben gets all products"), || list("ben").is_some_and(|ids| ids.len() == 4));
        eventually(&format!("{name}: Ada gets only the hat"), || list("ada").is_some_and(|ids| ids == ["hat-S"]));
    }
}

/// Each shard has one replica, so that a node depends on its copy of the other's products.
#[test]
fn a_deleted_variant_keeps_its_product_hidden_and_its_take_down() {
    let mut cluster = TestCluster::start(&TestClusterOptions { nodes: 2, ..options() }).unwrap();
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["product_attribute"] = json!("product");
    must(client.put("/v1/schema", &schema));
    let mut items = ["shirt", "coat", "sock", "hat"].map(|product| variant(product, "S")).to_vec();
    items.extend(["shirt", "coat", "hat"].map(|product| variant(product, "M")));
    must(client.put("/v1/items", &json!({ "items": items })));
    import(&cluster, "items", "item_id,title,product\nsock-M,sock,sock\n");
    must(client.patch("/v1/users/ada", &json!({ "block": ["shirt-M", "sock-M"] })));
    client.ingest(&[json!({ "user_id": "ada", "item_id": "coat-M", "type": "dislike" })]).unwrap();
    must(client.post("/v1/items/hat-M:take-down", &json!({})));
    check_hidden_products(&cluster, "before the deletions");

    for item in ["shirt-M", "coat-M", "hat-M"] {
        must(client.delete(&format!("/v1/items/{item}")));
    }
    cluster.run_cli(&["imports", "undo", "1"]).unwrap();
    assert_eq!(client.get("/v1/items/sock-M").unwrap().0, 404);
    check_hidden_products(&cluster, "after the deletions");

    for node in &mut cluster.nodes {
        node.kill().unwrap();
        node.start().unwrap();
    }
    cluster.wait_ready(std::time::Duration::from_secs(90)).unwrap();
    check_hidden_products(&cluster, "after a restart");

    let dir = tempfile::tempdir().unwrap();
    let other_keys = TestClusterOptions { data_key: "43".repeat(32), ..other_placement("7") };
    let moved = move_data(&cluster, &dir.path().join("export"), &other_keys, "jsonl");
    check_hidden_products(&moved, "after a move");
    must(moved.client(0).put("/v1/items/hat-M", &variant("hat", "M")));
    assert_eq!(must(moved.client(0).get("/v1/items/hat-M"))["is_taken_down"], true);
}
