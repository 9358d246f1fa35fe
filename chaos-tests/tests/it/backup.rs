//! Tests replica verification, backup and restore on clusters of real processes.

use crate::support::{must, start_cluster};
use anyhow::{Context, Result, ensure};
use docent_chaos::acked_events::AckedEvents;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const USERS: u64 = 97;
const ITEMS: u64 = 53;
const BATCH: u64 = 50;

fn event(number: u64) -> Value {
    json!({
        "event_id": format!("e{number}"), "user_id": format!("u{}", number % USERS), "item_id": format!("i{}", number % ITEMS),
        "type": "like", "timestamp": 1_700_000_000_000u64 + number,
    })
}

/// Sends a batch and records the outcomes. If the request fails, the outcome of all its events is unknown.
fn send_events(client: &NodeClient, numbers: std::ops::Range<u64>, acked_events: &mut AckedEvents) {
    let events: Vec<Value> = numbers.clone().map(event).collect();
    let outcomes = client.ingest(&events).unwrap_or_else(|_| vec!["unknown".to_owned(); events.len()]);
    for (number, outcome) in numbers.zip(outcomes) {
        acked_events.record(&format!("e{number}"), &outcome);
    }
}

fn exported_events(cluster: &TestCluster) -> Vec<Value> {
    let text = cluster.run_cli(&["export", "events"]).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the digest of each shard. Fails if any replicas diverge.
pub(crate) fn digests(cluster: &TestCluster) -> Result<BTreeMap<String, String>> {
    let report: Value = serde_json::from_str(&cluster.run_cli(&["verify", "--output", "json"])?)?;
    ensure!(report["is_consistent"] == true, "{report:#}");
    let shards = report["shards"].as_array().context("no shards")?;
    shards.iter().map(|shard| digest_of(shard, "digest")).collect()
}

fn digest_of(shard: &Value, key: &str) -> Result<(String, String)> {
    let text = |key: &str| shard[key].as_str().map(str::to_owned).with_context(|| format!("no {key} in {shard}"));
    Ok((text("shard")?, text(key)?))
}

fn run_expecting_failure(cluster: &TestCluster, arguments: &[&str]) -> String {
    let output = cluster.run_cli_unchecked(arguments).unwrap();
    assert!(!output.status.success(), "{arguments:?} succeeded");
    String::from_utf8(output.stderr).unwrap()
}

fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

/// The source cluster's state, against which restored clusters are checked.
struct SourceClusterState {
    /// Events acknowledged before the backup started must be restored exactly once. Later events may be missing.
    acked_events: AckedEvents,
    /// Each shard's digest, from the backup's manifest.
    digests: BTreeMap<String, String>,
}

/// Starts a cluster of three nodes, and backs it up into `dir/b` while two writers are sending events.
fn back_up_under_load(dir: &Path) -> SourceClusterState {
    let cluster = start_cluster();
    let client = cluster.client(0);
    let mut acked_events = AckedEvents::default();
    for batch in 0..40 {
        send_events(&client, batch * BATCH..(batch + 1) * BATCH, &mut acked_events);
    }
    assert_eq!(acked_events.acked_count() as u64, 40 * BATCH);
    for (path, body) in [
        ("/v1/users/u1/consent", json!({ "collect": true, "recommend": false, "train": false })),
        ("/v1/users/u2/blocks", json!({ "item_ids": ["i7"] })),
        ("/v1/items/i3", json!({ "title": "The third" })),
        ("/v1/scenarios/home", json!({ "filter": "in_stock" })),
    ] {
        assert_eq!(client.put(path, &body).unwrap().0, 200, "{path}");
    }
    assert_eq!(client.post("/v1/items/i5:take-down", &json!({})).unwrap().0, 200);
    let file = dir.join("mistake.csv");
    std::fs::write(&file, "user_id,item_id\nu1,i1\nu2,i2\n").unwrap();
    cluster.run_cli(&["import", "csv", file.to_str().unwrap()]).unwrap();
    assert_eq!(digests(&cluster).unwrap().len(), 12, "the replicas of all 12 shards should agree in a healthy cluster");

    let next = AtomicU64::new(40);
    let stop = AtomicBool::new(false);
    let clients = [cluster.client(1), cluster.client(2)];
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let batch = next.fetch_add(1, Ordering::Relaxed);
                    send_events(client, batch * BATCH..(batch + 1) * BATCH, &mut AckedEvents::default());
                }
            });
        }
        while next.load(Ordering::Relaxed) < 50 {
            std::thread::sleep(Duration::from_millis(1)); // between looks at the counter
        }
        cluster.run_cli(&["backup", "create", dir.to_str().unwrap(), "--name", "b"]).unwrap();
        assert_eq!(digests(&cluster).unwrap().len(), 12, "replicas must also agree under load");
        stop.store(true, Ordering::Relaxed);
    });
    for i in 40 * BATCH..next.load(Ordering::Relaxed) * BATCH {
        acked_events.record(&format!("e{i}"), "unknown");
    }

    let backup = dir.join("b");
    let error = run_expecting_failure(&cluster, &["backup", "restore", backup.to_str().unwrap()]);
    assert!(error.contains("is not empty") && error.contains("new, empty cluster"), "{error}");
    assert_eq!(cluster.logged_problems(), Vec::<String>::new());
    let manifest: Value = serde_json::from_slice(&std::fs::read(backup.join("manifest.json")).unwrap()).unwrap();
    let shards = manifest["shards"].as_array().unwrap();
    let digests = shards.iter().map(|shard| digest_of(shard, "content").unwrap()).collect();
    SourceClusterState { acked_events, digests }
}

/// Asserts that a backup with a missing or corrupt file is rejected, naming the file, before any data is sent.
fn assert_damaged_backup_is_rejected(cluster: &TestCluster, dir: &Path) {
    let damaged = dir.join(format!("damaged-{}", cluster.nodes.len()));
    copy_dir(&dir.join("b"), &damaged);
    let path = damaged.to_str().unwrap();
    let part = damaged.join("users-2.part");
    let mut bytes = std::fs::read(&part).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&part, bytes).unwrap();
    assert!(run_expecting_failure(cluster, &["backup", "restore", path]).contains("users-2.part"));
    std::fs::remove_file(&part).unwrap();
    assert!(run_expecting_failure(cluster, &["backup", "restore", path]).contains("users-2.part"));
    assert!(run_expecting_failure(cluster, &["backup", "list", path]).contains("missing"));
    assert!(exported_events(cluster).is_empty(), "the rejected restore stored events");
    std::fs::remove_dir_all(&damaged).unwrap();
}

/// Kills a restore midway, asserts that the cluster rejects writes, and then kills and restarts all processes.
fn interrupt_restore(cluster: &mut TestCluster, backup: &str) {
    let mut child = cluster.spawn_cli(&["backup", "restore", backup]).unwrap();
    let mut progress_lines = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(progress_lines.any(|line| line.unwrap().contains("sending")), "the restore exited before it sent any data");
    child.kill().unwrap();
    child.wait().unwrap();
    let (status, body) = cluster.client(0).post("/v1/events", &json!({ "events": [event(0)] })).unwrap();
    assert_eq!(status, 503, "{body}");
    let message = body["error"]["message"].as_str().unwrap();
    assert!(message.contains("being restored"), "{message}");
    cluster.members().try_for_each(|member| member.kill()).unwrap();
    cluster.members().try_for_each(|member| member.start()).unwrap();
    // A cluster that is being restored never becomes ready, so wait only until the nodes are listening for the CLI.
    eventually("an answer from every node", || {
        (0..cluster.nodes.len()).all(|i| cluster.client(i).get("/v1/cluster").is_ok())
    });
}

fn eventually(what: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_secs(30), "timed out waiting for {what}");
        std::thread::sleep(Duration::from_millis(50)); // between looks at other processes
    }
}

/// Asserts that the restored cluster matches the backup's digests, has every acknowledged event exactly once, serves
/// the data from every node, and accepts new writes.
fn assert_restored(cluster: &TestCluster, source: &SourceClusterState) {
    assert_eq!(digests(cluster).unwrap(), source.digests);
    // An import made before the backup can still be undone by its number.
    let undone = cluster.run_cli(&["imports", "undo", "1", "--output", "json"]).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&undone).unwrap()["sources"][0]["accepted"], 2, "{undone}");
    let events = exported_events(cluster);
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    events.iter().for_each(|event| *counts.entry(event["item_id"].as_str().unwrap().to_owned()).or_default() += 1);
    let violations = source.acked_events.violations(events.into_iter());
    assert!(violations.is_empty(), "{:#?}", &violations[..violations.len().min(10)]);

    let client = cluster.client(0);
    assert_eq!(client.get("/v1/users/u1/consent").unwrap().1["recommend"], false);
    assert_eq!(client.get("/v1/users/u2/blocks").unwrap().1["item_ids"], json!(["i7"]));
    let item = client.get("/v1/items/i3").unwrap().1;
    assert_eq!(item["title"], "The third", "{item}");
    assert_eq!(cluster.client(0).get("/v1/scenarios/home").unwrap().1["filter"], "in_stock");
    // The user shards republish their counts after a restore, and every node must rank popular items by them.
    let mut expected: Vec<(u64, String)> = counts.into_iter().map(|(id, count)| (count, id)).collect();
    expected.sort_by(|a, b| b.0.cmp(&a.0).then_with(|| a.1.cmp(&b.1)));
    let expected: Vec<String> = expected.into_iter().map(|(_, id)| id).filter(|id| id != "i5").collect();
    for i in 0..cluster.nodes.len() {
        let client = cluster.client(i);
        eventually("the popular items of the backup", || {
            client.get("/v1/popular?n=100").is_ok_and(|(_, response)| item_ids(&response) == expected)
        });
    }
    let outcomes = client.ingest(&[event(1), json!({ "event_id": "new", "user_id": "u3", "item_id": "i9" })]).unwrap();
    assert_eq!(outcomes, ["duplicate", "accepted"]);
    assert_eq!(cluster.run_cli(&["verify"]).unwrap().matches("agree").count(), 12);
}

#[test]
fn a_backup_under_load_is_restored_into_five_nodes_and_into_one() {
    let dir = tempfile::tempdir().unwrap();
    let source = back_up_under_load(dir.path());
    let backup = dir.path().join("b");
    let backup = backup.to_str().unwrap();
    for nodes in [5, 1] {
        let node_settings = "[gateway]\nwrite_deadline_ms = 3000\n".to_owned();
        let options = TestClusterOptions {
            nodes,
            replication: nodes.min(3),
            coordinators: 1,
            node_settings,
            ..TestClusterOptions::default()
        };
        let mut cluster = TestCluster::start(&options).unwrap();
        assert_damaged_backup_is_rejected(&cluster, dir.path());
        if nodes == 5 {
            interrupt_restore(&mut cluster, backup);
        }
        cluster.run_cli(&["backup", "restore", backup]).unwrap();
        cluster.wait_ready(Duration::from_secs(60)).unwrap();
        assert!(cluster.run_cli(&["backup", "restore", backup]).unwrap().contains("nothing was done"));
        assert_restored(&cluster, &source);
        assert!(!cluster.log_tails(10_000).contains("different states"), "replicas disagree");
    }
}

/// A cluster with a different placement key or shard count cannot store the records, so the restore fails with a hint.
#[test]
fn a_backup_is_rejected_by_a_cluster_with_another_placement_key_or_shard_count() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let small_options = || TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        ..TestClusterOptions::default()
    };
    {
        let cluster = TestCluster::start(&small_options()).unwrap();
        send_events(&cluster.client(0), 0..50, &mut AckedEvents::default());
        cluster.run_cli(&["backup", "create", path, "--name", "b"]).unwrap();
        assert!(run_expecting_failure(&cluster, &["backup", "create", path, "--name", "b"]).contains("already exists"));
        assert!(run_expecting_failure(&cluster, &["backup", "create", path, "--name", "../x"]).contains("--name"));
        let listed: Value =
            serde_json::from_str(&cluster.run_cli(&["backup", "list", path, "--output", "json"]).unwrap()).unwrap();
        assert_eq!(listed["backups"][0]["name"], "b", "{listed}");
        let error = run_expecting_failure(&cluster, &["backup", "show", path, "--settings"]);
        assert!(error.contains("the backup needs data key") && error.contains("--data-key-file"), "{error}");
        let key_file = cluster.data_key_file();
        let show = ["backup", "show", path, "--settings", "--data-key-file", key_file.to_str().unwrap()];
        let settings = cluster.run_cli(&show).unwrap();
        assert_eq!(
            settings,
            "placement_key = \"000102030405060708090a0b0c0d0e0f\"\nuser_shards = 2\nitem_shards = 1\n"
        );
    }
    let other = TestClusterOptions { placement_key: "ff".repeat(16), ..small_options() };
    let error = run_expecting_failure(&TestCluster::start(&other).unwrap(), &["backup", "restore", path]);
    assert!(error.contains("a different placement key") && error.contains("--settings"), "{error}");
    let other = TestClusterOptions { user_shards: 3, ..small_options() };
    let error = run_expecting_failure(&TestCluster::start(&other).unwrap(), &["backup", "restore", path]);
    assert!(error.contains("2 of users and 1 of items"), "{error}");
}

/// Returns the only erasure list in a backup location.
fn only_erasure_list(location: &Path) -> std::path::PathBuf {
    let paths = std::fs::read_dir(location).unwrap().map(|entry| entry.unwrap().path());
    let mut lists: Vec<_> = paths.filter(|path| path.extension().is_some_and(|name| name == "erasures")).collect();
    assert_eq!(lists.len(), 1, "{lists:?}");
    lists.remove(0)
}

/// Exchanges two shard files of a backup and corrects all checksums, as someone without the data key can.
fn swap_shard_files(backup: &Path) {
    let mut manifest: Value = serde_json::from_slice(&std::fs::read(backup.join("manifest.json")).unwrap()).unwrap();
    let shards = manifest["shards"].as_array_mut().unwrap();
    let paths = [0, 1].map(|index| backup.join(shards[index]["file"].as_str().unwrap()));
    let contents = [1, 0].map(|index| std::fs::read(&paths[index]).unwrap());
    for index in [0, 1] {
        std::fs::write(&paths[index], &contents[index]).unwrap();
        shards[index]["bytes"] = json!(contents[index].len());
        shards[index]["blake3"] = json!(blake3::hash(&contents[index]).to_string());
    }
    let text = manifest.to_string();
    let old_hashes = std::fs::read_to_string(backup.join("manifest.blake3")).unwrap();
    let hashes = format!("{}{}", blake3::hash(text.as_bytes()), &old_hashes[64..]);
    std::fs::write(backup.join("manifest.json"), text).unwrap();
    std::fs::write(backup.join("manifest.blake3"), hashes).unwrap();
}

#[test]
fn a_restore_needs_a_current_erasure_list_and_applies_it_under_every_id() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let options = TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        ..TestClusterOptions::default()
    };
    let node_settings = format!("backup_dir = {:?}\n", path("mounted"));
    let source = TestCluster::start(&TestClusterOptions { node_settings, ..options.clone() }).unwrap();
    let client = source.client(0);
    source.run_cli(&["backup", "create", &path("backups"), "--name", "first"]).unwrap();
    let list = only_erasure_list(&dir.path().join("backups"));
    std::fs::copy(&list, path("old-list")).unwrap();
    send_events(&client, 0..10, &mut AckedEvents::default());
    source.run_cli(&["backup", "create", &path("backups"), "--name", "b"]).unwrap();
    std::fs::remove_file(&list).unwrap();

    // In the backup, u1 and u3 are still separate users.
    must(client.post("/v1/users/u2/merge", &json!({ "from": "u1" })));
    must(client.delete("/v1/users/u2"));
    must(client.post("/v1/users/newcomer/merge", &json!({ "from": "u3" })));
    must(client.put("/v1/users/newcomer/consent", &json!({ "collect": true, "recommend": true, "train": false })));

    let error = run_expecting_failure(&source, &["purge", "--wait"]);
    assert!(error.contains("the erasure list is not written yet") && error.contains("mounted"), "{error}");
    let has_problem = || must(client.get("/v1/cluster")).to_string().contains("erasure_list_outdated");
    eventually("the problem", has_problem);
    std::fs::create_dir(path("mounted")).unwrap();
    eventually("the end of the problem", || !has_problem());
    eventually("the list", || must(client.get("/v1/purges/latest"))["erasure_list_purge"] == 1);
    let new_list = only_erasure_list(&dir.path().join("mounted"));

    let restored = source.start_another(&options).unwrap();
    let backup = path("backups/b");
    assert!(run_expecting_failure(&restored, &["backup", "restore", &backup]).contains("no current erasure list"));
    let purge = restored.run_cli_unchecked(&["purge"]).unwrap();
    assert!(String::from_utf8_lossy(&purge.stderr).contains("no backup location is known"));
    restored.run_cli(&["purge", "--backup-dir", &path("backups")]).unwrap();
    assert!(run_expecting_failure(&restored, &["backup", "restore", &backup]).contains("belongs to another cluster"));
    std::fs::remove_file(only_erasure_list(&dir.path().join("backups"))).unwrap();
    let error = run_expecting_failure(&restored, &["backup", "restore", &backup, "--erasure-list", &path("old-list")]);
    assert!(error.contains("is older than the backup"), "{error}");

    std::fs::copy(new_list, &list).unwrap();
    copy_dir(Path::new(&backup), Path::new(&path("backups/swapped")));
    swap_shard_files(Path::new(&path("backups/swapped")));
    restored.run_cli(&["backup", "list", &path("backups/swapped")]).unwrap();
    let error = run_expecting_failure(&restored, &["backup", "restore", &path("backups/swapped")]);
    assert!(error.contains("cannot authenticate"), "{error}");
    std::fs::remove_dir_all(path("backups/swapped")).unwrap();

    let printed = restored.run_cli(&["backup", "restore", &backup]).unwrap();
    assert!(printed.contains("repeat those made in the last"), "{printed}");
    must(restored.client(0).delete("/v1/users/u4"));

    // The restored cluster's own list must be complete without the first cluster's.
    std::fs::remove_file(&list).unwrap();
    restored.run_cli(&["purge", "--backup-dir", &path("backups")]).unwrap();
    let restored_again = source.start_another(&options).unwrap();
    restored_again.run_cli(&["backup", "restore", &backup]).unwrap();
    for cluster in [&restored, &restored_again] {
        let client = cluster.client(0);
        let statuses = ["u1", "u2", "u4", "u5"].map(|user| client.get(&format!("/v1/users/{user}")).unwrap().0);
        assert_eq!(statuses, [404, 404, 404, 200]);
        for user in ["u3", "newcomer"] {
            assert_eq!(must(client.get(&format!("/v1/users/{user}/consent")))["train"], false, "{user}");
        }
        assert_eq!(client.ingest(&[event(1), event(5)]).unwrap(), ["erased", "duplicate"]);
    }

    source.run_cli(&["backup", "expire", &path("backups"), "--older-than", "0s"]).unwrap();
    assert!(!Path::new(&path("backups/first")).exists() && Path::new(&backup).exists());
}

/// `verify` reports an unreachable replica by node and shard and exits with an error, but still compares the other
/// replicas.
#[test]
fn verify_reports_an_unreachable_replica_and_compares_the_others() {
    let mut cluster = TestCluster::start(&TestClusterOptions {
        coordinators: 1,
        user_shards: 2,
        item_shards: 1,
        ..TestClusterOptions::default()
    })
    .unwrap();
    send_events(&cluster.client(0), 0..500, &mut AckedEvents::default());
    cluster.nodes[2].kill().unwrap();
    let output = cluster.run_cli_unchecked(&["verify", "--shard-timeout", "20", "--output", "json"]).unwrap();
    assert_eq!(output.status.code(), Some(1));
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for shard in report["shards"].as_array().unwrap() {
        let replicas_with_digest =
            shard["replicas"].as_array().unwrap().iter().filter(|replica| replica["error"].is_null());
        assert_eq!((replicas_with_digest.count(), shard["is_consistent"].as_bool()), (2, Some(false)), "{shard:#}");
    }
    assert!(String::from_utf8(output.stderr).unwrap().contains("gave no digest"));
}
