//! Tests backups to a bucket, and what is left of them after `kill -9`.

use super::{TestBucket, copy_folder, list_recursively, random_bytes, small_cluster_options, start_small_cluster};
use crate::backup::digests;
use crate::experiments::poll_until;
use crate::support::must;
use base64::Engine;
use docent_chaos::client::NodeClient;
use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_object_storage::Location;
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;

fn import_generated(cluster: &TestCluster, events: &str) {
    cluster.run_cli(&["import", "generated", "--users", "50", "--items", "200", "--events", events]).unwrap();
}

fn listed_backups(bucket: &TestBucket, cluster: &TestCluster, url: &str) -> Vec<String> {
    let listed: Value =
        serde_json::from_str(&bucket.run(cluster, &["backup", "list", url, "--output", "json"])).unwrap();
    listed["backups"].as_array().unwrap().iter().map(|backup| backup["name"].as_str().unwrap().to_owned()).collect()
}

/// Removes everything that may expire, and returns the number of incomplete backups among it.
fn expire_everything(bucket: &TestBucket, cluster: &TestCluster, url: &str) -> usize {
    let report = bucket.run(cluster, &["backup", "expire", url, "--older-than", "0s", "--output", "json"]);
    serde_json::from_str::<Value>(&report).unwrap()["incomplete"].as_array().unwrap().len()
}

fn restore_into_new_cluster(bucket: &TestBucket, url: &str) -> TestCluster {
    let mut cluster = start_small_cluster();
    bucket.run(&cluster, &["backup", "restore", url]);
    cluster.wait_ready(Duration::from_secs(60)).unwrap();
    cluster
}

#[test]
fn only_a_complete_upload_is_a_backup_and_its_restore_has_equal_digests() {
    let bucket = TestBucket::create();
    let folder = bucket.root().join("backups");
    let url = bucket.url("backups");
    let source = start_small_cluster();
    import_generated(&source, "1000");

    // The first request comes after the user shards are stored, and the last one would complete the backup.
    let create = ["backup", "create", &url, "--name", "monday"];
    let interruptions = ["items-0.part", "settings.part", ".erasures", "manifest.json"];
    for file in interruptions {
        bucket.kill_at_request(&source, &create, &["PUT ", file]);
        assert_eq!(listed_backups(&bucket, &source, &url), [""; 0], "killed before {file}");
    }
    let error = bucket.run_expecting_failure(&source, &["backup", "restore", &bucket.url("backups/monday")]);
    assert!(error.contains("holds no backup"), "{error}");

    // An attempt that is overtaken by another one of the same name must not replace that backup.
    let held = bucket.proxy.hold_requests(&["PUT ", "manifest.json"]);
    let overtaken = bucket.cli_command(&source, &create).stderr(Stdio::piped()).spawn().unwrap();
    held.wait();
    bucket.proxy.forward_all();
    must(source.client(0).put("/v1/items/late", &json!({ "title": "Only in the second attempt" })));
    bucket.run(&source, &create);
    held.release();
    let error = String::from_utf8(overtaken.wait_with_output().unwrap().stderr).unwrap();
    assert!(error.contains("already exists"), "{error}");
    assert!(bucket.run_expecting_failure(&source, &create).contains("already exists"));

    let file_count = list_recursively(&folder).len();
    bucket.run(&source, &["backup", "expire", &url, "--older-than", "1h"]);
    assert_eq!(list_recursively(&folder).len(), file_count, "an upload that may be running was removed");
    assert_eq!(expire_everything(&bucket, &source, &url), interruptions.len());
    let files = list_recursively(&folder);
    assert_eq!(files.len(), 8, "the list, three shards, serving state, settings, hashes and manifest: {files:?}");
    assert_eq!(listed_backups(&bucket, &source, &url), ["monday"]);

    let restored = restore_into_new_cluster(&bucket, &url);
    assert_eq!(digests(&restored).unwrap(), digests(&source).unwrap());
}

#[test]
fn a_restore_applies_the_erasures_that_a_node_wrote_to_the_bucket_after_the_backup() {
    let bucket = TestBucket::create();
    let url = bucket.url("backups");
    let source = TestCluster::start(&TestClusterOptions {
        node_settings: format!("backup_dir = {url:?}\n"),
        node_environment: bucket.variables(),
        ..small_cluster_options()
    })
    .unwrap();
    let events = ["ada", "bob"].map(|user| json!({ "user_id": user, "item_id": "lamp" }));
    source.client(0).ingest(&events).unwrap();

    // A backup in a directory stays usable when it is copied to a bucket, and the other way round.
    let dir = tempfile::tempdir().unwrap();
    let local = Location::from(dir.path());
    source.run_cli(&["backup", "create", &local.join("out").to_string(), "--name", "monday"]).unwrap();
    copy_folder(&local.join("out"), &bucket.root().join("backups"));
    bucket.run(&source, &["backup", "create", &url, "--name", "tuesday"]);
    copy_folder(&bucket.root().join("backups"), &local.join("back"));
    assert_eq!(listed_backups(&bucket, &source, &local.join("back").to_string()), ["monday", "tuesday"]);

    source.run_cli(&["users", "erase", "bob"]).unwrap();
    source.run_cli(&["purge", "--wait"]).unwrap();
    let restored = restore_into_new_cluster(&bucket, &bucket.url("backups/monday"));
    let events = restored.run_cli(&["export", "events"]).unwrap();
    assert!(events.contains("ada") && !events.contains("bob"), "{events}");

    bucket.run(&source, &["backup", "create", &url, "--name", "wednesday"]);
    expire_everything(&bucket, &source, &url);
    let files = list_recursively(&bucket.root().join("backups"));
    assert!(!files.iter().any(|path| path.starts_with("monday/") || path.starts_with("tuesday/")), "{files:?}");
    assert_eq!(files.iter().filter(|path| path.ends_with(".erasures")).count(), 1, "{files:?}");
}

#[test]
fn another_node_takes_the_scheduled_backup_of_one_that_dies_during_it() {
    let bucket = TestBucket::create();
    let url = bucket.url("backups");
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes: 3,
        replication: 3,
        coordinator_settings: "backup_interval_s = 2\nbackup_retention_s = 0\n".to_owned(),
        node_settings: format!("backup_dir = {url:?}\n"),
        node_environment: bucket.variables(),
        ..small_cluster_options()
    })
    .unwrap();
    let read_backups = |client: &NodeClient| must(client.get("/v1/cluster"))["backups"].take();
    poll_until(|| read_backups(&cluster.client(0)), |backups| backups["running_node"].is_u64());
    assert_eq!(list_recursively(&bucket.root()), [""; 0], "an empty cluster was backed up");

    let held = bucket.proxy.hold_requests(&["PUT ", "items-0.part"]);
    import_generated(&cluster, "1000");
    held.wait();
    let writer = read_backups(&cluster.client(0))["running_node"].as_u64().unwrap();
    let index = jobs::node_index(&cluster, &cluster.client(0), writer).unwrap();
    cluster.nodes[index].kill().unwrap();
    bucket.proxy.forward_all();

    let survivor = cluster.client((index + 1) % 3);
    poll_until(
        || read_backups(&survivor),
        |backups| backups["last_success"].is_object() && backups["failure"].is_null(),
    );
    // The retention leaves three backups of seven files and the erasure list, and nothing of the interrupted one.
    poll_until(|| list_recursively(&bucket.root()), |files| files.len() == 22);
}

/// Imports items whose descriptions make the item shard larger than two parts of an upload.
fn import_large_items(cluster: &TestCluster) {
    let mut lines = String::new();
    for number in 0..6_000 {
        let description = base64::engine::general_purpose::STANDARD.encode(random_bytes(number, 3_000));
        lines += &format!("{}\n", json!({ "item_id": format!("large{number}"), "description": description }));
    }
    let file = tempfile::Builder::new().suffix(".jsonl").tempfile().unwrap();
    std::fs::write(&file, lines).unwrap();
    cluster.run_cli(&["import", "items", file.path().to_str().unwrap()]).unwrap();
}

#[test]
#[ignore = "run by `make test-s3`"]
fn a_backup_that_is_killed_between_the_parts_of_a_file_leaves_nothing_after_expiry() {
    let bucket = TestBucket::create();
    let url = bucket.url("backups");
    let source = start_small_cluster();
    import_generated(&source, "5000");
    import_large_items(&source);

    let create = ["backup", "create", &url, "--name", "monday"];
    for request in [["PUT ", "items-0.part?partNumber=2"], ["POST ", "items-0.part?uploadId="]] {
        bucket.kill_at_request(&source, &create, &request);
        assert_eq!(listed_backups(&bucket, &source, &url), [""; 0]);
        let keys = list_recursively(&bucket.root());
        let unfinished_key = keys.iter().find_map(|key| key.strip_suffix(".upload")).unwrap();
        assert!(bucket.has_unfinished_upload(unfinished_key));

        assert_eq!(expire_everything(&bucket, &source, &url), 1);
        assert!(!bucket.has_unfinished_upload(unfinished_key));
        assert_eq!(list_recursively(&bucket.root()), [""; 0]);
    }

    bucket.run(&source, &create);
    let restored = restore_into_new_cluster(&bucket, &url);
    assert_eq!(digests(&restored).unwrap(), digests(&source).unwrap());
}
