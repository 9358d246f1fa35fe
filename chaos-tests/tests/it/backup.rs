//! Tests replica verification, backup and restore on clusters of real processes.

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
fn send(client: &NodeClient, numbers: std::ops::Range<u64>, ledger: &mut AckedEvents) {
    let events: Vec<Value> = numbers.clone().map(event).collect();
    let outcomes = client.ingest(&events).unwrap_or_else(|_| vec!["unknown".to_owned(); events.len()]);
    numbers.zip(outcomes).for_each(|(number, outcome)| ledger.record(&format!("e{number}"), &outcome));
}

fn exported(cluster: &TestCluster) -> Vec<Value> {
    let text = cluster.run_cli(&["export", "events"]).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Returns the digest of each shard. Fails if any replicas diverge.
fn digests(cluster: &TestCluster) -> Result<BTreeMap<String, String>> {
    let told: Value = serde_json::from_str(&cluster.run_cli(&["verify", "--output", "json"])?)?;
    ensure!(told["is_consistent"] == true, "{told:#}");
    let shards = told["shards"].as_array().context("no shards")?;
    shards.iter().map(|shard| digest_of(shard, "digest")).collect()
}

fn digest_of(shard: &Value, key: &str) -> Result<(String, String)> {
    let text = |key: &str| shard[key].as_str().map(str::to_owned).with_context(|| format!("no {key} in {shard}"));
    Ok((text("shard")?, text(key)?))
}

fn refusal(cluster: &TestCluster, arguments: &[&str]) -> String {
    let output = cluster.run_cli_unchecked(arguments).unwrap();
    assert!(!output.status.success(), "{arguments:?} succeeded");
    String::from_utf8(output.stderr).unwrap()
}

fn copy(from: &Path, to: &Path) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        std::fs::copy(entry.path(), to.join(entry.file_name())).unwrap();
    }
}

/// The source cluster's state, against which restored clusters are checked.
struct SourceClusterState {
    /// Events acknowledged before the backup started must be restored exactly once. Later events may be missing.
    ledger: AckedEvents,
    /// Each shard's digest, from the backup's manifest.
    digests: BTreeMap<String, String>,
}

/// Starts a cluster of three nodes, and backs it up into `dir/b` while two writers are sending events.
fn back_up(dir: &Path) -> SourceClusterState {
    let cluster = TestCluster::start(&TestClusterOptions { coordinators: 1, ..TestClusterOptions::default() }).unwrap();
    let client = cluster.client(0);
    let mut ledger = AckedEvents::default();
    (0..40).for_each(|batch| send(&client, batch * BATCH..(batch + 1) * BATCH, &mut ledger));
    assert_eq!(ledger.acked_count() as u64, 40 * BATCH);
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
    assert_eq!(digests(&cluster).unwrap().len(), 12, "a healthy cluster agrees on every shard");

    let next = AtomicU64::new(40);
    let stop = AtomicBool::new(false);
    let clients = [cluster.client(1), cluster.client(2)];
    std::thread::scope(|scope| {
        for client in &clients {
            scope.spawn(|| {
                while !stop.load(Ordering::Relaxed) {
                    let batch = next.fetch_add(1, Ordering::Relaxed);
                    send(client, batch * BATCH..(batch + 1) * BATCH, &mut AckedEvents::default());
                }
            });
        }
        while next.load(Ordering::Relaxed) < 50 {
            std::thread::sleep(Duration::from_millis(1)); // between looks at the counter
        }
        cluster.run_cli(&["backup", "create", dir.to_str().unwrap(), "--name", "b"]).unwrap();
        assert_eq!(digests(&cluster).unwrap().len(), 12, "replicas are compared at one index, under load too");
        stop.store(true, Ordering::Relaxed);
    });
    (40 * BATCH..next.load(Ordering::Relaxed) * BATCH).for_each(|i| ledger.record(&format!("e{i}"), "unknown"));

    let backup = dir.join("b");
    let refused = refusal(&cluster, &["backup", "restore", backup.to_str().unwrap()]);
    assert!(refused.contains("is not empty") && refused.contains("new, empty cluster"), "{refused}");
    assert_eq!(cluster.logged_problems(), Vec::<String>::new());
    let manifest: Value = serde_json::from_slice(&std::fs::read(backup.join("manifest.json")).unwrap()).unwrap();
    let shards = manifest["shards"].as_array().unwrap();
    let digests = shards.iter().map(|shard| digest_of(shard, "content").unwrap()).collect();
    SourceClusterState { ledger, digests }
}

/// Asserts that a backup with a missing or corrupt file is rejected, naming the file, before any data is sent.
fn refuses_damage(cluster: &TestCluster, dir: &Path) {
    let damaged = dir.join(format!("damaged-{}", cluster.nodes.len()));
    copy(&dir.join("b"), &damaged);
    let path = damaged.to_str().unwrap();
    let part = damaged.join("users-2.part");
    let mut bytes = std::fs::read(&part).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&part, bytes).unwrap();
    assert!(refusal(cluster, &["backup", "restore", path]).contains("users-2.part"));
    std::fs::remove_file(&part).unwrap();
    assert!(refusal(cluster, &["backup", "restore", path]).contains("users-2.part"));
    assert!(refusal(cluster, &["backup", "list", path]).contains("missing"));
    assert!(exported(cluster).is_empty(), "nothing was sent");
    std::fs::remove_dir_all(&damaged).unwrap();
}

/// Kills a restore midway, asserts that the cluster rejects writes, and then kills and restarts all processes.
fn interrupt(cluster: &mut TestCluster, backup: &str) {
    let mut child = cluster.spawn_cli(&["backup", "restore", backup]).unwrap();
    let mut said = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(said.any(|line| line.unwrap().contains("sending")), "the restore ended before it began");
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

fn eventually(what: &str, is_so: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_so() {
        assert!(start.elapsed() < Duration::from_secs(30), "not {what}");
        std::thread::sleep(Duration::from_millis(50)); // between looks at other processes
    }
}

/// Asserts that the restored cluster matches the backup's digests, has every acknowledged event exactly once, serves
/// the data from every node, and accepts new writes.
fn judge(cluster: &TestCluster, source: &SourceClusterState) {
    assert_eq!(digests(cluster).unwrap(), source.digests);
    // An import made before the backup can still be undone by its number.
    let undone = cluster.run_cli(&["imports", "undo", "1", "--output", "json"]).unwrap();
    assert_eq!(serde_json::from_str::<Value>(&undone).unwrap()["sources"][0]["accepted"], 2, "{undone}");
    let events = exported(cluster);
    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    events.iter().for_each(|event| *counts.entry(event["item_id"].as_str().unwrap().to_owned()).or_default() += 1);
    let violations = source.ledger.violations(events.into_iter());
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
    let again = client.ingest(&[event(1), json!({ "event_id": "new", "user_id": "u3", "item_id": "i9" })]).unwrap();
    assert_eq!(again, ["duplicate", "accepted"]);
    assert_eq!(cluster.run_cli(&["verify"]).unwrap().matches("agree").count(), 12);
}

#[test]
fn a_backup_under_load_is_restored_into_five_nodes_and_into_one() {
    let dir = tempfile::tempdir().unwrap();
    let source = back_up(dir.path());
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
        let mut lab = TestCluster::start(&options).unwrap();
        refuses_damage(&lab, dir.path());
        if nodes == 5 {
            interrupt(&mut lab, backup);
        }
        lab.run_cli(&["backup", "restore", backup]).unwrap();
        lab.wait_ready(Duration::from_secs(60)).unwrap();
        assert!(lab.run_cli(&["backup", "restore", backup]).unwrap().contains("nothing was done"));
        judge(&lab, &source);
        assert!(!lab.log_tails(10_000).contains("different states"), "replicas disagree");
    }
}

/// A cluster with a different placement key or shard count cannot store the records, so the restore fails with a hint.
#[test]
fn a_backup_is_refused_by_a_cluster_of_another_key_or_layout() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    let small = || TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        ..TestClusterOptions::default()
    };
    {
        let cluster = TestCluster::start(&small()).unwrap();
        send(&cluster.client(0), 0..50, &mut AckedEvents::default());
        cluster.run_cli(&["backup", "create", path, "--name", "b"]).unwrap();
        assert!(refusal(&cluster, &["backup", "create", path, "--name", "b"]).contains("already exists"));
        assert!(refusal(&cluster, &["backup", "create", path, "--name", "../x"]).contains("--name"));
        let listed: Value =
            serde_json::from_str(&cluster.run_cli(&["backup", "list", path, "--output", "json"]).unwrap()).unwrap();
        assert_eq!(listed["backups"][0]["name"], "b", "{listed}");
        let settings = cluster.run_cli(&["backup", "show", path, "--settings"]).unwrap();
        assert_eq!(
            settings,
            "placement_key = \"000102030405060708090a0b0c0d0e0f\"\nuser_shards = 2\nitem_shards = 1\n"
        );
    }
    let other = TestClusterOptions { placement_key: "ff".repeat(16), ..small() };
    let told = refusal(&TestCluster::start(&other).unwrap(), &["backup", "restore", path]);
    assert!(told.contains("another placement key") && told.contains("--settings"), "{told}");
    let other = TestClusterOptions { user_shards: 3, ..small() };
    let told = refusal(&TestCluster::start(&other).unwrap(), &["backup", "restore", path]);
    assert!(told.contains("2 of users and 1 of items"), "{told}");
}

/// `verify` reports an unreachable replica by node and shard and exits with an error, but still compares the other
/// replicas.
#[test]
fn verify_names_a_node_that_gives_no_digest() {
    let mut cluster = TestCluster::start(&TestClusterOptions {
        coordinators: 1,
        user_shards: 2,
        item_shards: 1,
        ..TestClusterOptions::default()
    })
    .unwrap();
    send(&cluster.client(0), 0..500, &mut AckedEvents::default());
    cluster.nodes[2].kill().unwrap();
    let output = cluster.run_cli_unchecked(&["verify", "--shard-timeout", "20", "--output", "json"]).unwrap();
    assert_eq!(output.status.code(), Some(1));
    let told: Value = serde_json::from_slice(&output.stdout).unwrap();
    for shard in told["shards"].as_array().unwrap() {
        let answered = shard["replicas"].as_array().unwrap().iter().filter(|replica| replica["error"].is_null());
        assert_eq!((answered.count(), shard["is_consistent"].as_bool()), (2, Some(false)), "{shard:#}");
    }
    assert!(String::from_utf8(output.stderr).unwrap().contains("gave no digest"));
}
