//! Tests that the data directories and a backup of each release serve what they served then.
//! `chaos-tests/fixtures` has them.

use crate::folding::{export_events, folded_count, wait_until_migrated};
use crate::support::{eventually, must};
use docent_chaos::disk_faults::files_with_suffix;
use docent_chaos::test_cluster::{MemberProcess, TestCluster, TestClusterOptions};
use docent_types::codec::{FORMAT_VERSION, MIN_PEER_FORMAT};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn fixture_dir(release: &str) -> PathBuf {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(release);
    assert!(dir.is_dir(), "release {release} has no fixtures; `make record-release` writes them");
    dir
}

fn read_json_lines(file: &Path) -> Vec<Value> {
    let text = std::fs::read_to_string(file).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Unpacks the archives in `fixtures` whose names start with `prefix` into `dir`.
pub(crate) fn unpack(fixtures: &Path, prefix: &str, dir: &Path) {
    let mut archives = files_with_suffix(fixtures, ".tar.gz").unwrap();
    archives.retain(|path| path.file_name().unwrap().to_string_lossy().starts_with(prefix));
    assert!(!archives.is_empty(), "{} has no {prefix} archive", fixtures.display());
    for archive in archives {
        let status = Command::new("tar").arg("-xzf").arg(&archive).current_dir(dir).status().unwrap();
        assert!(status.success(), "cannot unpack {}", archive.display());
    }
}

/// Returns the options of the cluster that wrote the fixtures.
pub(crate) fn fixture_options() -> TestClusterOptions {
    TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        coordinator_settings: "purge_interval_s = 0".to_owned(),
        ..TestClusterOptions::default()
    }
}

/// Asserts that each recorded request gets the same items with the same scores.
fn assert_same_lists(cluster: &TestCluster, file: &Path, stage: &str) {
    let client = cluster.client(0);
    let start = Instant::now();
    for recorded in read_json_lines(file) {
        let path = recorded["path"].as_str().unwrap();
        // The previous version, and the live counts after a restore, are loaded in the background.
        loop {
            let (_, response) = match recorded.get("body") {
                Some(body) => client.post(path, body).unwrap(),
                None => client.get(path).unwrap(),
            };
            let items = response["items"].as_array().into_iter().flatten();
            let served: Value = items.map(|item| json!([item["id"], item["score"]])).collect();
            if served == recorded["items"] {
                break;
            }
            assert!(start.elapsed() < WAIT_TIMEOUT, "{stage}: expected {recorded}\nbut got {response}");
            std::thread::sleep(Duration::from_millis(200)); // between polls of the node
        }
    }
}

/// Asserts that `actual` equals `expected`, except for the fields that the API has added since.
fn assert_includes(actual: &Value, expected: &Value, location: &str) {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => {
            for (name, field) in fields {
                assert_includes(&actual[name], field, &format!("{location}.{name}"));
            }
        }
        (Value::Array(actual), Value::Array(expected)) if actual.len() == expected.len() => {
            for (index, element) in expected.iter().enumerate() {
                assert_includes(&actual[index], element, &format!("{location}[{index}]"));
            }
        }
        // This sentence for people has been reworded. The metrics from which it is made are still compared.
        (Value::String(_), Value::String(_)) if location.ends_with(".comparison") => {}
        _ => assert_eq!(actual, expected, "{location}"),
    }
}

fn assert_same_responses(cluster: &TestCluster, file: &Path, stage: &str) {
    for recorded in read_json_lines(file) {
        let path = recorded["path"].as_str().unwrap();
        assert_includes(&must(cluster.client(0).get(path)), &recorded["response"], &format!("{stage}: {path}"));
    }
}

pub(crate) fn assert_serves_as_recorded(cluster: &TestCluster, fixtures: &Path, stage: &str) {
    assert_same_lists(cluster, &fixtures.join("lists.jsonl"), stage);
    assert_same_lists(cluster, &fixtures.join("previews.jsonl"), stage);
    assert_same_responses(cluster, &fixtures.join("records.jsonl"), stage);
    assert_same_responses(cluster, &fixtures.join("metadata.jsonl"), stage);
}

/// Starts a cluster on the data directories in `fixtures`, and asserts its format and its recorded responses.
/// Returns once each shard has written a snapshot.
fn start_released_cluster(fixtures: &Path, expected_format: u8) -> TestCluster {
    let options = TestClusterOptions { node_settings: "raft.snapshot_entries = 1".to_owned(), ..fixture_options() };
    let mut cluster = TestCluster::create(&options).unwrap();
    unpack(fixtures, "coordinator", cluster.dir());
    unpack(fixtures, "node", cluster.dir());
    cluster.members().try_for_each(MemberProcess::start).unwrap();
    cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    assert_eq!(must(cluster.client(0).get("/v1/cluster"))["format"], expected_format);
    assert_serves_as_recorded(&cluster, fixtures, "upgraded");

    let snapshot_dir = cluster.nodes[0].data_dir.join("snapshots");
    let snapshots = || files_with_suffix(&snapshot_dir, ".snap").unwrap_or_default();
    eventually("every shard has a Raft snapshot", || snapshots().len() >= 3);
    cluster
}

/// Asserts that a release's data serves the same before, during and after the migration of its events into blocks.
/// The release must have a format below 36, in which each event has its own key.
fn assert_data_directories_are_migrated_and_serve_the_same(release: &str) {
    let fixtures = fixture_dir(release);
    // A node serves only once an older format has been raised, and only an operator raises it further.
    let mut cluster = start_released_cluster(&fixtures, MIN_PEER_FORMAT);
    eventually("both members have reported their new binary", || {
        let status = must(cluster.client(0).get("/v1/cluster"));
        ["coordinators", "nodes"].into_iter().all(|role| status[role][0]["build"]["format"] == FORMAT_VERSION)
    });
    let exported = export_events(&cluster);
    cluster.run_cli(&["upgrade", "finalize"]).unwrap();
    assert_eq!(must(cluster.client(0).get("/v1/cluster"))["format"], FORMAT_VERSION);

    // The shards take turns, so the first folded events are followed by further steps.
    eventually("the migration has begun", || folded_count(&cluster) > 0.0);
    cluster.kill_all_and_restart().unwrap();
    assert_serves_as_recorded(&cluster, &fixtures, "restarted");

    wait_until_migrated(&cluster);
    assert_eq!(export_events(&cluster), exported);
    assert_serves_as_recorded(&cluster, &fixtures, "migrated");
}

/// `backups` has the folder of each collection's backup.
fn assert_backups_serve_the_same(release: &str, backups: &[&str]) {
    let fixtures = fixture_dir(release);
    let cluster = TestCluster::start(&fixture_options()).unwrap();
    unpack(&fixtures, "backup", cluster.dir());
    for folder in backups {
        let backup = cluster.dir().join(folder);
        cluster.run_cli(&["backup", "restore", backup.to_str().unwrap(), "--with-api-keys"]).unwrap();
    }
    assert_same_lists(&cluster, &fixtures.join("lists.jsonl"), "restored");
    assert_same_responses(&cluster, &fixtures.join("records.jsonl"), "restored");

    wait_until_migrated(&cluster);
    assert_same_lists(&cluster, &fixtures.join("lists.jsonl"), "migrated");
    assert_same_responses(&cluster, &fixtures.join("records.jsonl"), "migrated");
}

#[test]
fn the_data_directories_of_release_0_2_0_serve_the_same_also_after_a_restart() {
    assert_data_directories_are_migrated_and_serve_the_same("0.2.0");
}

#[test]
fn a_backup_of_release_0_2_0_is_restored_and_serves_the_same() {
    assert_backups_serve_the_same("0.2.0", &["backups/release", "backups/collections/outlet/release"]);
}

#[test]
fn the_data_directories_of_release_0_3_0_serve_the_same_also_after_a_restart() {
    assert_data_directories_are_migrated_and_serve_the_same("0.3.0");
}

#[test]
fn a_backup_of_release_0_3_0_is_restored_and_serves_the_same() {
    assert_backups_serve_the_same("0.3.0", &["backups/release", "backups/collections/outlet/release"]);
}

#[test]
fn the_data_directories_of_release_0_4_0_serve_the_same_also_after_a_restart() {
    let fixtures = fixture_dir("0.4.0");
    let mut cluster = start_released_cluster(&fixtures, 36);
    cluster.kill_all_and_restart().unwrap();
    assert_serves_as_recorded(&cluster, &fixtures, "restarted");
}

#[test]
fn a_backup_of_release_0_4_0_is_restored_and_serves_the_same() {
    assert_backups_serve_the_same("0.4.0", &["backups/release", "backups/collections/outlet/release"]);
}
