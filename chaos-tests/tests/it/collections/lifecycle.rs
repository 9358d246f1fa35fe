//! Tests that nodes train, serve, split and delete a collection without regard to its neighbours.

use super::{create_collection, run_cli_in, small_cluster_options};
use crate::support::{eventually, must};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::corpus::seeded_random;
use docent_chaos::jobs::part_hashes;
use docent_chaos::test_cluster::TestCluster;
use serde_json::{Value, json};
use std::time::Duration;

const FIRST_EVENT_MS: u64 = 1_600_000_000_000;
const HOUR_MS: u64 = 3_600_000;
/// The start of the item ids of a collection that is deleted.
const SECRET_PREFIX: &str = "unreleased-product-";

/// Writes 40 items and 600 events. Shops with the same `prefix` have the same ids, and `seed` decides all else.
fn load_shop(client: &NodeClient, prefix: &str, seed: &str) {
    let mut items = Vec::new();
    for item in 0..40 {
        let category = format!("c{}", seeded_random(seed, item) % 4);
        items.push(json!({ "item_id": format!("{prefix}{item}"), "categories": [category] }));
    }
    must(client.put("/v1/items", &json!({ "items": items })));
    let mut events = Vec::new();
    for number in 0..600 {
        let user = format!("u{}", number % 60);
        let item = format!("{prefix}{}", seeded_random(seed, number) % 40);
        let time_ms = FIRST_EVENT_MS + number * HOUR_MS;
        events.push(json!({ "event_id": number.to_string(), "user_id": user, "item_id": item, "timestamp": time_ms }));
    }
    client.ingest(&events).unwrap();
}

fn train(cluster: &TestCluster, collection: &str) {
    run_cli_in(cluster, collection, &["train", "--seed", "7", "--force", "--wait"]);
}

fn model_metrics(client: &NodeClient) -> Vec<Value> {
    let listing = must(client.get("/v1/models"));
    listing["models"].as_array().unwrap().iter().map(|model| model["metrics"].clone()).collect()
}

/// Returns some users' lists with their scores, or `None` unless `version` serves all of them.
fn lists(client: &NodeClient, version: u64) -> Option<Vec<Value>> {
    let mut lists = Vec::new();
    for user in 0..5 {
        let request = json!({ "user_id": format!("u{user}"), "n": 10, "at": FIRST_EVENT_MS + 600 * HOUR_MS });
        let response = client.recommend_with(request).ok()?;
        if response["model"]["version"] != version || item_ids(&response).is_empty() {
            return None;
        }
        lists.push(response["items"].clone());
    }
    Some(lists)
}

#[test]
fn a_collection_has_the_same_models_and_lists_beside_a_neighbour_as_alone() {
    let lone_cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let shared_cluster = lone_cluster.start_another(&small_cluster_options(1)).unwrap();
    let alone = create_collection(&lone_cluster, "shop");
    let neighbour = create_collection(&shared_cluster, "neighbour");
    let beside = create_collection(&shared_cluster, "shop");
    load_shop(&alone, "i", "shop");
    load_shop(&neighbour, "i", "neighbour");
    load_shop(&beside, "i", "shop");

    // The neighbour goes first, to fill every cache. The second version is compared with the live one.
    for version in 1..=2 {
        train(&shared_cluster, "neighbour");
        eventually("the neighbour serves", || lists(&neighbour, version).is_some());
        train(&shared_cluster, "shop");
        train(&lone_cluster, "shop");
        assert_eq!(part_hashes(&beside, version).unwrap(), part_hashes(&alone, version).unwrap());
        assert_eq!(model_metrics(&beside), model_metrics(&alone));
        eventually("both clusters serve the same lists", || {
            lists(&alone, version).is_some_and(|expected| lists(&beside, version) == Some(expected))
        });
        assert_ne!(lists(&neighbour, version), lists(&beside, version));
    }
}

fn node_has_text(cluster: &TestCluster, node: usize, text: &str) -> bool {
    let dir = cluster.nodes[node].data_dir.to_str().unwrap();
    let output = cluster.run_cli_unchecked(&["data-dir", "search", text, "--dir", dir, "--output", "json"]).unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["failures"], json!([]));
    report["matches"] != json!([])
}

#[test]
fn a_collection_survives_a_split_and_a_restart_and_is_in_no_file_after_its_purge() {
    let mut cluster = TestCluster::start(&small_cluster_options(3)).unwrap();
    let kept = create_collection(&cluster, "kept");
    let staging = create_collection(&cluster, "staging");
    load_shop(&kept, "public-product-", "kept");
    load_shop(&staging, SECRET_PREFIX, "staging");
    train(&cluster, "kept");
    train(&cluster, "staging");
    for keyspace in ["users", "items"] {
        run_cli_in(&cluster, "staging", &["shards", "split", keyspace, "--wait"]);
    }
    assert_eq!(must(staging.get("/v1/collections/staging"))["item_shards"], 2);
    assert_eq!(must(kept.get("/v1/collections/kept"))["item_shards"], 1);
    cluster.kill_all_and_restart().unwrap();
    eventually("both collections serve", || lists(&staging, 1).is_some() && lists(&kept, 1).is_some());

    let kept_parts = part_hashes(&kept, 1).unwrap();
    let staging_parts = part_hashes(&staging, 1).unwrap();
    cluster.run_cli(&["collections", "drop", "staging", "--confirm", "staging", "--keep", "0s"]).unwrap();
    eventually("it is deleted", || !must(kept.get("/v1/collections")).to_string().contains("staging"));
    cluster.run_cli(&["purge", "--wait"]).unwrap();
    assert!(lists(&kept, 1).is_some());
    for node in 0..3 {
        cluster.nodes[node].terminate().unwrap();
        assert!(node_has_text(&cluster, node, "public-product-"));
        assert!(!node_has_text(&cluster, node, SECRET_PREFIX));
        for (_, hash) in kept_parts.iter().chain(&staging_parts) {
            let is_kept = kept_parts.iter().any(|(_, kept_hash)| kept_hash == hash);
            assert_eq!(cluster.nodes[node].data_dir.join("parts").join(hash).exists(), is_kept);
        }
    }
}

#[test]
fn an_idle_collection_counts_its_next_event_without_a_full_scan() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let shop = create_collection(&cluster, "shop");
    load_shop(&shop, "i", "shop");
    let event_count = || must(shop.get("/v1/items/i1"))["events"].as_u64().unwrap();
    eventually("the events are counted", || event_count() > 0);
    eventually("both collections are idle", || shop.metric("docent_collections_idle").unwrap() == 2.0);
    std::thread::sleep(Duration::from_secs(3)); // Lets the tasks finish their last round, which nothing reports.

    let events_before = event_count();
    let scans_before = shop.metric("docent_popularity_counts_total").unwrap();
    shop.ingest(&[json!({ "user_id": "u1", "item_id": "i1" })]).unwrap();
    eventually("the new event is counted", || event_count() == events_before + 1);
    assert_eq!(shop.metric("docent_popularity_counts_total").unwrap(), scans_before);
}
