//! Tests backups, staging copies, exports, erasures and the collector in a cluster with several collections.

use super::{create_collection, create_key_in, small_cluster_options};
use crate::browsers::now_ms;
use crate::restored_service::top_lists;
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// Prepares a command of the CLI that runs in the cluster's directory.
pub(super) fn command(cluster: &TestCluster, line: &str) -> Command {
    let mut command = cluster.cli_command(&line.split(' ').collect::<Vec<_>>()).unwrap();
    command.current_dir(cluster.dir());
    command
}

/// Runs a command, checks whether it succeeds, and returns all that it printed.
#[track_caller]
fn output_of(command: &mut Command, should_succeed: bool) -> String {
    let output = command.output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.success(), should_succeed, "{printed}");
    printed
}

#[track_caller]
pub(super) fn run(cluster: &TestCluster, line: &str) -> String {
    output_of(&mut command(cluster, line), true)
}

#[track_caller]
pub(super) fn assert_refused(cluster: &TestCluster, line: &str, reason: &str) {
    let printed = output_of(&mut command(cluster, line), false);
    assert!(printed.contains(reason), "{printed}");
}

pub(super) const USERS: [&str; 3] = ["ada", "ben", "cleo"];

/// Sends an event from yesterday for each of [`USERS`].
pub(super) fn add_users(client: &NodeClient) {
    let timestamp = now_ms() - 86_400_000;
    client.ingest(&USERS.map(|user| json!({ "user_id": user, "item_id": "lamp", "timestamp": timestamp }))).unwrap();
}

/// Returns those of [`USERS`] who have an event in a collection.
pub(super) fn users_in(cluster: &TestCluster, collection: &str) -> Vec<&'static str> {
    let client = cluster.client(0).with_collection(collection);
    USERS
        .into_iter()
        .filter(|user| must(client.get(&format!("/v1/users/{user}/events")))["events"] != json!([]))
        .collect()
}

#[test]
fn a_staging_copy_gives_the_lists_of_its_original_and_trains_on_from_its_model() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let shop = create_collection(&cluster, "shop");
    for step in [
        "import generated --users 150 --items 200 --events 4000",
        "shards split users --wait",
        "shards split users/1 --wait",
        "train --wait --force --dim 8",
        "train --wait --algorithm ials --dim 4 --epochs 1 --holdout 0 --no-activate",
        "experiments start new-model --arm control --arm new:version=2",
        "backup create backups",
    ] {
        run(&cluster, &format!("{step} --collection shop"));
    }
    run(&cluster, "backup restore backups --collection staging");
    let at_ms = now_ms();
    assert_eq!(top_lists(&shop.with_collection("staging"), at_ms), top_lists(&shop, at_ms));

    run(&cluster, "collections drop shop --confirm shop --keep 0s");
    run(&cluster, "train --wait --force --incremental --dim 8 --collection staging");
}

#[test]
fn a_copy_has_the_erasures_but_not_the_keys_of_its_original_and_keeps_its_own_erasures_to_itself() {
    let options = TestClusterOptions { require_keys: true, ..small_cluster_options(1) };
    let cluster = TestCluster::start(&options).unwrap();
    let admin = cluster.client(0);
    create_collection(&cluster, "unused");
    add_users(&create_collection(&cluster, "shop"));
    add_users(&admin);
    let shop_key = create_key_in(&cluster, "shop", &["admin"]);
    let default_key = create_key_in(&cluster, "default", &["admin"]);
    run(&cluster, "keys create --role admin");
    run(&cluster, "collections set-limits shop --stored-bytes 1GiB");
    run(&cluster, "collections set-limits unused --requests-per-second 1");

    assert!(run(&cluster, "backup create partial --collection default").contains("left out 2 other collections"));
    let mut own_backup = command(&cluster, "backup create own --output json");
    let own_backup = output_of(own_backup.env("DOCENT_KEY", &default_key), true);
    let own_backup: Value = serde_json::from_str(&own_backup).unwrap();
    assert_eq!((&own_backup["api_keys"], &own_backup["other_collections"]), (&json!(1), &Value::Null));
    assert_eq!(must(admin.get("/v1/cluster"))["backups"], Value::Null, "a partial backup counts for the cluster");
    run(&cluster, "backup create backups --name monday");
    assert!(must(admin.get("/v1/cluster"))["backups"]["last_success"].is_object());

    // No stored list has this erasure or this opt-out.
    must(admin.delete("/v1/users/ada"));
    must(admin.patch("/v1/users/cleo", &json!({ "consent": { "train": false } })));
    assert_refused(&cluster, "backup restore backups/monday --collection unused", "pseudonym scope");
    assert_refused(&cluster, "backup restore backups/monday --collection copy --with-api-keys", "original's keys");
    assert_refused(&cluster, "backup restore backups/collections/shop", "collection shop is not empty");
    run(&cluster, "backup restore backups/monday --collection copy");
    let copy = admin.with_collection("copy");
    assert_eq!(users_in(&cluster, "copy"), ["ben", "cleo"]);
    assert_eq!(must(copy.get("/v1/users/cleo/consent"))["train"], false);
    assert_eq!(must(copy.get("/v1/keys"))["keys"], json!([]));

    let erasure = must(copy.delete("/v1/users/ben"));
    let receipt_path = format!("/v1/receipts/{}", erasure["receipt_id"].as_str().unwrap());
    run(&cluster, "purge --wait --backup-dir backups");
    assert_eq!(must(copy.get(&receipt_path))["is_purged"], true);
    assert_eq!(admin.get(&receipt_path).unwrap().0, 404);

    // Without `unused`, `shop` gets another id in the new cluster.
    run(&cluster, "collections drop unused --confirm unused");
    run(&cluster, "backup create backups --collection shop");
    let restored = cluster.start_another(&options).unwrap();
    run(&restored, &format!("backup restore {}/backups --all-collections --with-api-keys", cluster.dir().display()));
    assert_eq!(users_in(&restored, "default"), ["ben", "cleo"]);
    assert_eq!(users_in(&restored, "shop"), USERS);
    assert_eq!(restored.client(0).get("/v1/collections/unused").unwrap().0, 404);
    let shop = must(restored.client(0).with_key(Some(&shop_key)).get("/v1/collections/shop"));
    assert_eq!(shop["limits"]["stored_bytes"], 1 << 30);
}

fn count_entries(dir: &Path, name_part: &str) -> usize {
    let names =
        std::fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| !name.starts_with('.') && name.contains(name_part)).count()
}

#[test]
fn the_schedule_covers_every_collection_and_removes_the_backups_of_a_deleted_one() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(&TestClusterOptions {
        coordinator_settings: "backup_interval_s = 1\nbackup_retention_s = 0\n".to_owned(),
        node_settings: format!("backup_dir = {:?}\n", dir.path()),
        ..small_cluster_options(1)
    })
    .unwrap();
    let folder = dir.path().join("collections/shop");
    create_collection(&cluster, "idle");
    run(&cluster, "purge --wait");
    assert_eq!(count_entries(&dir.path().join("collections/idle"), ".erasures"), 1);
    add_users(&create_collection(&cluster, "shop"));
    eventually("shop is backed up, although default is empty", || count_entries(&folder, "scheduled-") > 0);

    run(&cluster, "collections drop shop --confirm shop --keep 0s");
    eventually("the backups of shop have expired", || count_entries(&folder, "scheduled-") == 0);
    add_users(&create_collection(&cluster, "shop"));
    eventually("the new shop is backed up", || count_entries(&folder, "scheduled-") > 0);
    assert_eq!(count_entries(&folder, ".erasures"), 2);
}

#[test]
fn a_write_key_selects_its_collection_and_an_export_takes_its_erasures_only_where_they_hold() {
    let cluster = TestCluster::start(&TestClusterOptions { require_keys: true, ..small_cluster_options(1) }).unwrap();
    let shop = create_collection(&cluster, "shop");
    let write_key = create_key_in(&cluster, "shop", &["ingest"]);
    let batch = USERS.map(|user| {
        let properties = json!({ "product_id": "lamp" });
        json!({ "type": "track", "event": "Product Viewed", "userId": user, "properties": properties })
    });
    must(cluster.client(0).with_key(None).post("/v1/batch", &json!({ "writeKey": write_key, "batch": batch })));
    assert!(users_in(&cluster, "default").is_empty());

    must(shop.delete("/v1/users/ada"));
    run(&cluster, "export all --out exported --collection shop");
    assert_refused(&cluster, "import all exported", "--pseudonym-scope");
    run(&cluster, "import all exported --skip-erasures");
    assert_eq!(users_in(&cluster, "default"), ["ben", "cleo"]);

    run(&cluster, "collections create copy --pseudonym-scope shop");
    run(&cluster, "import all exported --collection copy");
    add_users(&shop.with_collection("copy"));
    assert_eq!(users_in(&cluster, "copy"), ["ben", "cleo"], "an event from before the erasure was stored");
}

#[test]
fn a_new_cluster_with_the_exported_configuration_restores_every_collection_whose_backup_is_intact() {
    let options = small_cluster_options(1);
    let cluster = TestCluster::start(&options).unwrap();
    for name in ["a", "b", "c", "lost"] {
        add_users(&create_collection(&cluster, name));
    }
    run(&cluster, "backup create first --collection c");
    run(&cluster, "backup restore first --collection copy");
    run(&cluster, "backup create backups --name monday");
    let folders = cluster.dir().join("backups/collections");
    std::fs::remove_dir_all(folders.join("lost")).unwrap();
    std::fs::write(folders.join("a/monday/manifest.json"), "{").unwrap();
    let mut files = std::fs::read_dir(folders.join("b/monday")).unwrap().map(Result::unwrap);
    let users_file = files.find(|file| file.file_name().to_string_lossy().starts_with("users")).unwrap();
    std::fs::write(users_file.path(), "damaged").unwrap();

    let restored = cluster.start_another(&options).unwrap();
    std::fs::write(restored.dir().join("docent.toml"), cluster.run_cli(&["config", "export"]).unwrap()).unwrap();
    run(&restored, "apply docent.toml");
    let restore = format!("backup restore {}/backups --all-collections", cluster.dir().display());
    assert_refused(&restored, &restore, "3 of 6 collections failed");
    assert_eq!(users_in(&restored, "c"), USERS);
    assert_eq!(users_in(&restored, "copy"), USERS);
}

#[test]
fn the_schedule_covers_a_collection_whose_restore_has_failed_at_its_model() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = TestCluster::start(&TestClusterOptions {
        coordinator_settings: "backup_interval_s = 1\n".to_owned(),
        node_settings: format!("backup_dir = {:?}\n", dir.path()),
        ..small_cluster_options(1)
    })
    .unwrap();
    add_users(&cluster.client(0));
    run(&cluster, "train --algorithm graph --holdout 0 --wait");
    run(&cluster, "backup create manual");
    run(&cluster, "collections create copy --pseudonym-scope default --model-bytes 100");
    assert_refused(&cluster, "backup restore manual --collection copy", "model_bytes");
    eventually("the copy is backed up", || count_entries(&dir.path().join("collections/copy"), "scheduled-") > 0);
}

#[test]
fn a_restore_is_refused_if_the_last_erasures_of_its_deleted_collection_were_stored_nowhere() {
    let cluster = TestCluster::start(&small_cluster_options(1)).unwrap();
    let shop = create_collection(&cluster, "shop");
    add_users(&shop);
    run(&cluster, "backup create backups --collection shop");
    must(shop.delete("/v1/users/ada"));
    super::delete_collection(&cluster, "shop");
    assert_refused(&cluster, "backup restore backups/collections/shop", "deleted collection shop");
    run(&cluster, "backup restore backups/collections/shop --allow-missing-erasure-list");
}
