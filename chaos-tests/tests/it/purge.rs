//! Checks that a purge leaves an erased person in no file of any member, that the receipt says so truthfully, and that
//! a restore does not bring the person back.

use crate::support::{eventually, must, start_single_node};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// An attribute and two event contexts of the person. They repeat themselves, so compression changes their bytes.
const EMAIL: &str = "zelda.zelda.zelda.zelda.zelda.zelda@example.invalid";
const ACCOUNT_PLACE: &str = "harbour-harbour-harbour-harbour-harbour-lane";
const VISITOR_PLACE: &str = "orchard-orchard-orchard-orchard-orchard-road";
const PLANTED: [&str; 3] = [EMAIL, ACCOUNT_PLACE, VISITOR_PLACE];
/// The person's ids, and the text that both contain.
const ACCOUNT_ID: &str = "plain-id-of-the-account";
const VISITOR_ID: &str = "plain-id-of-the-visitor";
const PLAIN_ID: &str = "plain-id-of";
/// An attribute of another person, which must survive.
const OTHER_EMAIL: &str = "yusuf@example.invalid";

fn run_json(cluster: &TestCluster, arguments: &[&str]) -> Value {
    let printed = cluster.run_cli(&[arguments, &["--output", "json"]].concat()).unwrap();
    serde_json::from_str(&printed).unwrap()
}

/// Returns the formats of the files of a stopped member that hold `text`.
fn formats_with(cluster: &TestCluster, data_dir: &Path, text: &str) -> BTreeSet<String> {
    let arguments = ["data-dir", "search", text, "--dir", data_dir.to_str().unwrap(), "--output", "json"];
    let output = cluster.run_cli_unchecked(&arguments).unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["failures"], json!([]), "some files could not be searched");
    let matches = report["matches"].as_array().unwrap();
    assert_eq!(output.status.success(), matches.is_empty(), "{report}");
    matches.iter().map(|found| found["format"].as_str().unwrap().to_owned()).collect()
}

fn planted_event(user: &str, place: &str) -> Value {
    json!({
        "event_id": "planted", "user_id": user, "item_id": "i1", "timestamp": 1_600_000_000_000u64,
        "context": { "place": place },
    })
}

/// Imports the person's events, and then enough others to push them into the store's tables and a Raft snapshot.
fn import_events(cluster: &TestCluster) {
    let mut text =
        format!("{}\n{}\n", planted_event(ACCOUNT_ID, ACCOUNT_PLACE), planted_event(VISITOR_ID, VISITOR_PLACE));
    for number in 0..12_000 {
        let user = format!("u{}", number % 400);
        let item = format!("i{}", (number * 7 + number / 400) % 97);
        text += &format!("{}\n", json!({ "user_id": user, "item_id": item, "context": { "pad": "x".repeat(200) } }));
    }
    let path = cluster.dir().join("events.jsonl");
    std::fs::write(&path, text).unwrap();
    cluster.run_cli(&["import", "jsonl", path.to_str().unwrap()]).unwrap();
}

/// Returns the nodes with a replica that the receipt does not show as purged.
fn unpurged_nodes(receipt: &Value) -> BTreeSet<u64> {
    let replicas = receipt["replicas"].as_array().unwrap().iter();
    replicas.filter(|replica| replica["is_purged"] == false).map(|replica| replica["node"].as_u64().unwrap()).collect()
}

/// Asserts that no file under `dir` holds any of `texts`, and that there are backups to search.
fn assert_backups_lack(dir: &Path, texts: &[&str]) {
    let files_with = |text: &str| Command::new("grep").args(["-rlaF", text]).arg(dir).output().unwrap().stdout;
    assert!(!files_with("users/0").is_empty(), "the search finds no manifest");
    for text in texts {
        assert_eq!(String::from_utf8_lossy(&files_with(text)), "", "{text}");
    }
}

/// Restores the backup from before the erasure, and asserts that the person is neither served nor stored.
fn assert_restore_omits_person(source: &TestCluster, options: &TestClusterOptions, backups: &Path) {
    let options = TestClusterOptions { nodes: 1, replication: 1, node_settings: String::new(), ..options.clone() };
    let mut restored = source.start_another(&options).unwrap();
    let report = run_json(&restored, &["backup", "restore", backups.to_str().unwrap()]);
    assert_eq!(report["erasure_lists"][0]["erasures"], 2, "{report}");
    let client = restored.client(0);
    for id in [ACCOUNT_ID, VISITOR_ID] {
        assert_eq!(client.get(&format!("/v1/users/{id}")).unwrap().0, 404, "{id}");
    }
    assert_eq!(must(client.get("/v1/users/u7"))["events"], 30);

    // No purge has run here, so the journal still holds everything that the restore has written.
    restored.nodes[0].terminate().unwrap();
    let data_dir = &restored.nodes[0].data_dir;
    assert!(formats_with(&restored, data_dir, OTHER_EMAIL).contains("journal_segment"));
    for text in PLANTED.into_iter().chain([PLAIN_ID]) {
        assert_eq!(formats_with(&restored, data_dir, text), BTreeSet::new(), "the restored node has {text}");
    }
}

#[test]
fn an_erased_person_is_on_no_disk_after_a_purge_or_a_restore() {
    let backups = tempfile::tempdir().unwrap();
    let options = TestClusterOptions {
        coordinators: 1,
        user_shards: 2,
        item_shards: 1,
        node_settings: format!(
            "backup_dir = {:?}\n[store]\nmemtable_bytes = 1048576\n[raft]\nsnapshot_bytes = 500000\n",
            backups.path()
        ),
        ..TestClusterOptions::default()
    };
    let mut cluster = TestCluster::start(&options).unwrap();
    let client = cluster.client(0);
    must(client.put(&format!("/v1/users/{ACCOUNT_ID}"), &json!({ "attributes": { "email": EMAIL } })));
    must(client.put("/v1/users/yusuf", &json!({ "attributes": { "email": OTHER_EMAIL } })));
    client.ingest(&[planted_event(ACCOUNT_ID, ACCOUNT_PLACE), planted_event(VISITOR_ID, VISITOR_PLACE)]).unwrap();
    must(client.post(&format!("/v1/users/{ACCOUNT_ID}/merge"), &json!({ "from": VISITOR_ID })));
    import_events(&cluster);
    cluster.run_cli(&["train", "--algorithm", "ials", "--dim", "8", "--epochs", "2", "--force", "--wait"]).unwrap();
    cluster.run_cli(&["backup", "create", backups.path().to_str().unwrap()]).unwrap();
    let absent_node = must(cluster.client(2).get("/v1/cluster"))["node"].as_u64().unwrap();

    // The search must find the person before the erasure, or finding nothing afterwards would prove nothing.
    for node in &cluster.nodes {
        let snapshots = node.data_dir.join("snapshots");
        let is_snapshot = |entry: &std::fs::DirEntry| entry.path().extension().is_some_and(|name| name == "snap");
        let snapshot_count = || std::fs::read_dir(&snapshots).unwrap().flatten().filter(is_snapshot).count();
        eventually("both user shards have a Raft snapshot", || snapshot_count() >= 2);
        for entry in std::fs::read_dir(&snapshots).unwrap().flatten().filter(is_snapshot) {
            assert!(std::fs::read(entry.path()).unwrap().starts_with(b"docentsn\x02"), "{entry:?} is not compressed");
        }
    }
    for node in &mut cluster.nodes {
        node.terminate().unwrap();
    }
    for node in &cluster.nodes {
        for text in PLANTED {
            let formats = formats_with(&cluster, &node.data_dir, text);
            for format in ["journal_segment", "raft_snapshot", "store_table"] {
                assert!(formats.contains(format), "{} has {text} only in {formats:?}", node.name);
            }
        }
        assert_eq!(formats_with(&cluster, &node.data_dir, PLAIN_ID), BTreeSet::new(), "{}", node.name);
    }

    // The third node stays down.
    cluster.nodes[0].start().unwrap();
    cluster.nodes[1].start().unwrap();
    eventually("two nodes serve", || cluster.client(0).is_ready() && cluster.client(1).is_ready());
    let receipt_id = run_json(&cluster, &["users", "erase", VISITOR_ID])["receipt_id"].as_str().unwrap().to_owned();
    let receipt_path = format!("/v1/receipts/{receipt_id}");
    let receipt = run_json(&cluster, &["users", "receipt", &receipt_id]);
    assert_eq!(unpurged_nodes(&receipt).len(), 3, "{receipt}");
    assert_eq!(receipt["model_versions"], json!([1]), "{receipt}");

    let purge = cluster.run_cli_unchecked(&["purge", "--wait", "--wait-timeout", "120"]).unwrap();
    let message = String::from_utf8_lossy(&purge.stderr);
    assert!(!purge.status.success() && message.contains(&format!("node {absent_node} (the node is down")), "{message}");
    eventually("only the absent node is unpurged", || {
        unpurged_nodes(&must(client.get(&receipt_path))) == [absent_node].into()
    });
    assert_eq!(must(client.get(&receipt_path))["is_purged"], false);

    // Events that are sent again must not bring the person back into the logs.
    let resent = [planted_event(ACCOUNT_ID, ACCOUNT_PLACE), json!({ "user_id": "yusuf", "item_id": "i2" })];
    assert_eq!(client.ingest(&resent).unwrap(), ["erased", "accepted"]);

    cluster.nodes[2].start().unwrap();
    cluster.wait_ready(Duration::from_secs(60)).unwrap();
    eventually("the receipt shows every replica as purged", || must(client.get(&receipt_path))["is_purged"] == true);
    cluster.run_cli(&["verify"]).unwrap();
    assert_eq!(must(client.get("/v1/users/u7"))["events"], 30);
    assert_eq!(client.recommend("u7", 5).unwrap()["items"].as_array().unwrap().len(), 5);

    for member in cluster.members() {
        member.terminate().unwrap();
    }
    for member in cluster.nodes.iter().chain(&cluster.coordinators) {
        for text in PLANTED.into_iter().chain([PLAIN_ID]) {
            assert_eq!(formats_with(&cluster, &member.data_dir, text), BTreeSet::new(), "{} has {text}", member.name);
        }
    }
    for node in &cluster.nodes {
        assert!(formats_with(&cluster, &node.data_dir, OTHER_EMAIL).contains("raft_snapshot"), "{}", node.name);
    }

    let secrets = [EMAIL, ACCOUNT_PLACE, VISITOR_PLACE, PLAIN_ID, OTHER_EMAIL, options.placement_key.as_str()];
    assert_backups_lack(backups.path(), &secrets);
    assert_restore_omits_person(&cluster, &options, backups.path());
}

#[test]
fn a_receipt_survives_a_split_and_a_purge_removes_what_the_parent_left() {
    let mut cluster = start_single_node();
    let client = cluster.client(0);
    must(client.put("/v1/users/zelda", &json!({ "attributes": { "email": EMAIL } })));
    must(client.put("/v1/users/yusuf", &json!({ "attributes": { "email": OTHER_EMAIL } })));
    let first = must(client.delete("/v1/users/zelda"));
    let repeated = must(client.delete("/v1/users/zelda"));
    assert_eq!([&first["was_stored"], &repeated["was_stored"]], [true, false]);
    assert_eq!(client.get(&format!("/v1/receipts/{:032x}", 7)).unwrap().0, 404);

    must(client.post("/v1/placement", &json!({ "action": "split", "shard": "users" })));
    eventually("the splits have ended", || {
        must(client.get("/v1/cluster"))["shards"].as_array().unwrap().iter().all(|shard| shard["split"].is_null())
    });
    must(client.patch("/v1/users/yusuf", &json!({ "attributes": { "email": null } })));
    cluster.run_cli(&["purge", "--wait", "--wait-timeout", "120"]).unwrap();
    for erasure in [first, repeated] {
        let receipt = run_json(&cluster, &["users", "receipt", erasure["receipt_id"].as_str().unwrap()]);
        assert_eq!(receipt["is_purged"], true, "{receipt}");
    }

    // With nothing deleted since, the next purge leaves the store alone.
    let generation_file = cluster.nodes[0].data_dir.join("state.generation");
    let generation = std::fs::read_to_string(&generation_file).unwrap();
    cluster.run_cli(&["purge", "--wait", "--wait-timeout", "120"]).unwrap();
    assert_eq!(std::fs::read_to_string(&generation_file).unwrap(), generation);

    cluster.nodes[0].terminate().unwrap();
    for text in [EMAIL, OTHER_EMAIL] {
        assert_eq!(formats_with(&cluster, &cluster.nodes[0].data_dir, text), BTreeSet::new(), "{text}");
    }
}
