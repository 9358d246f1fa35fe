//! Tests that no member's files hold a plain id, and that data is used only under its own data key.

use crate::support::{eventually, must};
use docent_chaos::client::item_ids;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Every planted id starts with this text.
const PLANTED: &str = "planted-";

/// Returns the contents of every file in `dir` and below it.
fn read_files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(read_files(&path));
        } else {
            files.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    files
}

/// Returns the names of the files in `dir` and below it that contain `text`.
fn files_containing(dir: &Path, text: &str) -> String {
    let output = std::process::Command::new("grep").args(["-rlaF", text]).arg(dir).output().unwrap();
    assert!(output.stderr.is_empty(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn options(data_key_digits: &str) -> TestClusterOptions {
    TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 1,
        data_key: data_key_digits.repeat(32),
        node_settings: "disk_reserve_bytes = 65536\n".to_owned(),
        ..TestClusterOptions::default()
    }
}

/// Stores a person with an alias, an item that they own, and events from a file and from the API.
fn plant(cluster: &TestCluster, outside: &Path) {
    let client = cluster.client(0);
    let mut schema = must(client.get("/v1/schema"));
    schema["item_attributes"] = json!({ "seller": "user" });
    schema["recommendations"] = json!({ "keep_days": 1 });
    must(client.put("/v1/schema", &schema));
    must(client.put("/v1/items/own", &json!({ "title": "control title", "attributes": { "seller": "planted-ann" } })));

    let mut csv =
        "user_id,item_id,session_id,type,timestamp\nplanted-ann,i0,planted-session,like,2026-01-01\n".to_owned();
    for user in 0..20 {
        for item in ["i0", "i1", "own"] {
            csv.push_str(&format!("planted-{user},{item},planted-s{user},like,2026-01-01\n"));
        }
    }
    let file = outside.join("events.csv");
    std::fs::write(&file, csv).unwrap();
    cluster.run_cli(&["import", "csv", file.to_str().unwrap()]).unwrap();
    let events = ["planted-ann", "planted-visitor"]
        .map(|user| json!({ "user_id": user, "event_id": "planted-event", "item_id": "i2", "type": "like" }));
    assert_eq!(client.ingest(&events).unwrap(), ["accepted"; 2]);
    must(client.post("/v1/users/planted-ann/merge", &json!({ "from": "planted-visitor" })));
}

fn assert_person_is_readable(cluster: &TestCluster) {
    let client = cluster.client(0);
    let user = must(client.get("/v1/users/planted-ann"));
    assert_eq!(user["merged"], json!(["planted-visitor"]));
    assert_eq!(user["events"], 3);
    let events = must(client.get("/v1/users/planted-visitor/events")).to_string();
    for id in ["planted-ann", "planted-event", "planted-session"] {
        assert!(events.contains(id), "{id} is missing from {events}");
    }
    assert_eq!(must(client.get("/v1/items/own"))["attributes"]["seller"], "planted-ann");
    let repeated =
        json!({ "user_id": "planted-visitor", "event_id": "planted-event", "item_id": "i2", "type": "like" });
    assert_eq!(client.ingest(&[repeated]).unwrap(), ["duplicate"]);
}

fn error_output(cluster: &TestCluster, arguments: &[&str]) -> String {
    let output = cluster.run_cli_unchecked(arguments).unwrap();
    assert!(!output.status.success(), "{arguments:?} should fail");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn planted_ids_are_in_no_file_of_any_member_or_backup_but_the_api_returns_them() {
    let outside = tempfile::tempdir().unwrap();
    let mut cluster = TestCluster::start(&options("42")).unwrap();
    plant(&cluster, outside.path());
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--holdout", "0", "--wait"]).unwrap();
    let recommend = |request: Value| item_ids(&cluster.client(0).recommend_with(request).unwrap());
    let own = "own".to_owned();
    assert!(recommend(json!({ "user_id": "planted-visitor" })).contains(&own));
    assert!(!recommend(json!({ "user_id": "planted-visitor", "exclude_own": "seller" })).contains(&own));
    assert_eq!(recommend(json!({ "user_id": "planted-ann", "filter": "seller == 'planted-ann'" })), [own]);
    assert_person_is_readable(&cluster);
    assert!(cluster.run_cli(&["export", "vectors", "--keyspace", "users"]).unwrap().contains("planted-ann"));
    cluster.run_cli(&["backup", "create", cluster.dir().join("backups").to_str().unwrap()]).unwrap();

    // The journal is not compressed and still holds every write, so the search would find a plain id.
    cluster.nodes[0].kill().unwrap();
    assert!(files_containing(cluster.dir(), "control title").contains("journal"));
    assert_eq!(files_containing(cluster.dir(), PLANTED), "");
}

#[test]
fn an_export_gives_the_same_users_and_only_its_plain_form_moves_to_another_data_key() {
    let outside = tempfile::tempdir().unwrap();
    let path = |name: &str| outside.path().join(name).to_str().unwrap().to_owned();
    let source = TestCluster::start(&options("42")).unwrap();
    plant(&source, outside.path());
    must(source.client(0).delete("/v1/users/planted-0"));
    source.run_cli(&["export", "all", "--out", &path("plain")]).unwrap();
    source.run_cli(&["export", "all", "--pseudonymous", "--out", &path("pseudonymous")]).unwrap();
    source.run_cli(&["backup", "create", &path("backups")]).unwrap();
    assert_eq!(files_containing(&outside.path().join("pseudonymous"), PLANTED), "");
    drop(source);

    let same_key = TestCluster::start(&options("42")).unwrap();
    same_key.run_cli(&["import", "all", &path("pseudonymous")]).unwrap();
    assert_person_is_readable(&same_key);
    drop(same_key);

    let other_key = TestCluster::start(&options("43")).unwrap();
    assert!(error_output(&other_key, &["backup", "restore", &path("backups")]).contains("--data-key-file"));
    assert!(error_output(&other_key, &["import", "all", &path("pseudonymous")]).contains("holds pseudonyms"));
    assert!(error_output(&other_key, &["import", "all", &path("plain")]).contains("--skip-erasures"));
    assert_eq!(must(other_key.client(0).get("/v1/schema"))["revision"], 1);
    other_key.run_cli(&["import", "all", &path("plain"), "--skip-erasures"]).unwrap();
    assert_person_is_readable(&other_key);
}

#[test]
fn a_missing_or_wrong_data_key_stops_a_node_and_changes_nothing() {
    let mut cluster = TestCluster::start(&options("42")).unwrap();
    let key_file = cluster.data_key_file();
    let saved_key = cluster.dir().join("saved.key");
    let assert_refused = |cluster: &mut TestCluster, reason: &str| {
        cluster.nodes[0].start().unwrap();
        assert!(!cluster.nodes[0].wait_for_exit(Duration::from_secs(60)).unwrap().success());
        let log = cluster.nodes[0].log_tail(3);
        assert!(log.contains(reason), "{log}");
    };
    cluster.nodes[0].kill().unwrap();
    let files = read_files(&cluster.nodes[0].data_dir);

    std::fs::rename(&key_file, &saved_key).unwrap();
    assert_refused(&mut cluster, "does not exist");
    cluster.run_cli(&["data-key", "create", key_file.to_str().unwrap()]).unwrap();
    assert_refused(&mut cluster, "but the data directory");
    // A failing `assert_eq!` would print megabytes.
    assert!(read_files(&cluster.nodes[0].data_dir) == files);

    // A new node with the wrong key does not join, and its token still admits it with the right one.
    cluster.wipe_node(0).unwrap();
    assert_refused(&mut cluster, "but the cluster has data key");
    cluster.nodes[0].wipe_data().unwrap();
    std::fs::rename(&saved_key, &key_file).unwrap();
    cluster.nodes[0].start().unwrap();
    let client = cluster.client(0);
    eventually("the node has joined", || client.get("/v1/cluster").is_ok_and(|(_, state)| state["node"] == 102));
}
