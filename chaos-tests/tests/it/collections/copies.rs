//! Tests whose erasures, opt-outs, blocks and take-downs a restore applies, and that they outlast the loss of a cluster.

use super::backups::{USERS, add_users, assert_refused, run, users_in};
use super::{create_collection, delete_collection, small_cluster_options};
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::path::Path;

fn options_with_backup_dir(nodes: usize, dir: &Path) -> TestClusterOptions {
    TestClusterOptions { node_settings: format!("backup_dir = {dir:?}\n"), ..small_cluster_options(nodes) }
}

/// Erases ada, opts ben out, lets cleo block the lamp, and takes the lamp down.
fn restrict(client: &NodeClient) {
    must(client.delete("/v1/users/ada"));
    must(client.patch("/v1/users/ben", &json!({ "consent": { "train": false } })));
    must(client.put("/v1/users/cleo/blocks", &json!({ "item_ids": ["lamp"] })));
    must(client.post("/v1/items/lamp:take-down", &json!({})));
}

/// Returns whether a collection has each of the four effects of [`restrict`].
fn restrictions_in(cluster: &TestCluster, collection: &str) -> [bool; 4] {
    let client = cluster.client(0).with_collection(collection);
    [
        users_in(cluster, collection) != USERS,
        must(client.get("/v1/users/ben/consent"))["train"] == false,
        must(client.get("/v1/users/cleo/blocks"))["item_ids"] == json!(["lamp"]),
        must(client.get("/v1/items/lamp"))["is_taken_down"] == true,
    ]
}

fn fill(client: &NodeClient) {
    must(client.put("/v1/items/lamp", &json!({ "title": "Lamp" })));
    add_users(client);
}

fn stored_lists(cluster: &TestCluster, dir: &Path) -> Vec<Value> {
    let listing = cluster.run_cli(&["backup", "list", dir.to_str().unwrap(), "--output", "json"]).unwrap();
    serde_json::from_str::<Value>(&listing).unwrap()["erasure_lists"].as_array().unwrap().clone()
}

fn wait_for_list_with(cluster: &TestCluster, dir: &Path, field: &str, count: u64) {
    eventually(&format!("a stored list has {count} {field}"), || {
        stored_lists(cluster, dir).iter().any(|list| list[field] == count)
    });
}

#[test]
fn nothing_travels_from_a_copy_to_its_original_or_its_sibling() {
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().display();
    let cluster = TestCluster::start(&options_with_backup_dir(1, dir.path())).unwrap();
    let shop = create_collection(&cluster, "shop");
    fill(&shop);
    let monday = format!("backup restore {backups}/collections/shop/monday");
    run(&cluster, &format!("backup create {backups} --name monday --collection shop"));
    run(&cluster, &format!("{monday} --collection staging"));
    run(&cluster, &format!("backup create {backups} --name first --collection staging"));
    run(&cluster, &format!("backup restore {backups}/collections/staging/first --collection nested"));
    restrict(&shop.with_collection("nested"));
    run(&cluster, &format!("backup restore {backups}/collections/staging/first --collection second"));
    assert_eq!(restrictions_in(&cluster, "second"), [false; 4]);

    restrict(&shop.with_collection("staging"));
    delete_collection(&cluster, "staging");
    assert!(run(&cluster, &format!("{monday} --collection sibling")).contains("which is a copy"));
    assert_eq!(restrictions_in(&cluster, "sibling"), [false; 4]);

    // The folder alone shows a new cluster which collections were copies.
    run(&cluster, "purge --wait");
    let restored = cluster.start_another(&small_cluster_options(1)).unwrap();
    run(&restored, &monday);
    assert_eq!(restrictions_in(&restored, "shop"), [false; 4]);

    // Once the original is dropped, a copy may have taken its place.
    run(&cluster, "collections drop shop --confirm shop");
    assert_refused(&cluster, &format!("{monday} --collection third"), "only copied to: collection nested");
    run(&cluster, &format!("{monday} --collection third --replaced-by nested"));
    assert_eq!(restrictions_in(&cluster, "third"), [true; 4]);
}

#[test]
fn a_copy_in_a_cluster_that_shares_the_backup_folder_is_not_taken_for_a_replacement() {
    let dir = tempfile::tempdir().unwrap();
    let options = options_with_backup_dir(1, dir.path());
    let original = TestCluster::start(&options).unwrap();
    fill(&original.client(0));
    run(&original, &format!("backup create {} --name monday", dir.path().display()));
    let monday = format!("backup restore {}/monday", dir.path().display());
    let first_list = stored_lists(&original, dir.path()).remove(0);

    let staging = original.start_another(&options).unwrap();
    run(&staging, &monday);
    restrict(&staging.client(0));
    run(&staging, "purge --wait");
    eventually("the original shows that it still exists", || {
        let mut lists = stored_lists(&original, dir.path()).into_iter();
        lists.any(|list| list["path"] == first_list["path"] && list["created_ms"] != first_list["created_ms"])
    });
    drop(staging);

    let restored = original.start_another(&small_cluster_options(1)).unwrap();
    assert_refused(&restored, &monday, "--ignore-copy");
    run(&restored, &format!("{monday} --ignore-copy default"));
    assert_eq!(restrictions_in(&restored, "default"), [false; 4]);

    run(&original, &format!("backup create {} --name tuesday", dir.path().display()));
    run(&original, &format!("backup restore {}/tuesday --collection again", dir.path().display()));
    assert_eq!(restrictions_in(&original, "again"), [false; 4]);
}

#[test]
fn restrictions_outlast_the_loss_of_a_cluster_and_of_its_replacement_without_a_purge() {
    let dir = tempfile::tempdir().unwrap();
    let mut original = TestCluster::start(&options_with_backup_dir(3, dir.path())).unwrap();
    fill(&original.client(0));
    run(&original, &format!("backup create {} --name monday", dir.path().display()));
    let monday = format!("backup restore {}/monday", dir.path().display());

    // The backup lacks this item.
    must(original.client(0).put("/v1/items/vase", &json!({ "title": "Vase" })));
    must(original.client(0).post("/v1/items/vase:take-down", &json!({})));
    wait_for_list_with(&original, dir.path(), "take_downs", 1);
    original.coordinators[0].kill().unwrap();
    original.nodes[0].kill().unwrap();
    let client = original.client(1);
    eventually("the shards have leaders", || {
        let has_users = client.put("/v1/users/dan", &json!({})).is_ok_and(|(status, _)| status == 200);
        has_users && client.put("/v1/items/desk", &json!({})).is_ok_and(|(status, _)| status == 200)
    });
    restrict(&client);
    wait_for_list_with(&original, dir.path(), "take_downs", 2);
    original.nodes[1..].iter_mut().try_for_each(|node| node.kill()).unwrap();

    let mut replacement = original.start_another(&options_with_backup_dir(1, dir.path())).unwrap();
    run(&replacement, &monday);
    assert_eq!(restrictions_in(&replacement, "default"), [true; 4]);
    let client = replacement.client(0);
    must(client.put("/v1/items/vase", &json!({ "title": "Vase" })));
    assert_eq!(must(client.get("/v1/items/vase"))["is_taken_down"], true);
    must(client.delete("/v1/users/cleo"));
    wait_for_list_with(&replacement, dir.path(), "erasures", 2);
    replacement.nodes[0].kill().unwrap();

    let third = original.start_another(&small_cluster_options(1)).unwrap();
    run(&third, &monday);
    assert_eq!(users_in(&third, "default"), ["ben"]);
    assert_eq!(third.client(0).get("/v1/users/cleo").unwrap().0, 404, "an older list has brought her blocks back");
}
