//! Tests that a backup restores service, with the commands of `docs/backups.md`, and that a schedule takes backups.

use crate::browsers::now_ms;
use crate::experiment_results::{self, DEADLINE_MS};
use crate::experiments::poll_until;
use crate::support::{eventually, must};
use docent_chaos::client::NodeClient;
use docent_chaos::credentials;
use docent_chaos::docs::{code_block, code_blocks};
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

const GUIDE: &str = "docs/backups.md";
/// The number of users whose lists are compared.
const SAMPLED_USERS: u64 = 30;

fn single_node() -> TestClusterOptions {
    TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        user_shards: 2,
        item_shards: 2,
        ..TestClusterOptions::default()
    }
}

fn run(cluster: &TestCluster, command: &str) -> String {
    cluster.run_cli(&command.split(' ').collect::<Vec<_>>()).unwrap()
}

/// Runs a block of the guide in `dir` against a cluster, and returns its exit code and all that it printed.
fn run_block(cluster: &TestCluster, dir: &Path, name: &str) -> (Option<i32>, String) {
    let binary = test_cluster::docent_binary().unwrap();
    let path = format!("{}:{}", binary.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut shell = Command::new("bash");
    shell.args(["-euo", "pipefail", "-c", &code_block(GUIDE, name).unwrap()]).current_dir(dir).env("PATH", path);
    credentials::direct_cli_to(&mut shell, &cluster.addresses()[..1]);
    // A verification may run beside a node whose settings are in the environment, and must not use its directory.
    let output = shell.env("DOCENT_NODE__DATA_DIR", "/proc/no-such-directory").output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[track_caller]
fn assert_block_prints(cluster: &TestCluster, dir: &Path, name: &str, expected: &str) {
    let (exit_code, printed) = run_block(cluster, dir, name);
    assert!(exit_code == Some(0) && printed.contains(expected), "block {name} must print {expected:?}:\n{printed}");
}

/// Returns the top 20 of the sampled users with their scores, versions and arms.
pub(crate) fn top_lists(client: &NodeClient, at_ms: i64) -> Vec<Value> {
    let mut lists = Vec::new();
    for user in 0..SAMPLED_USERS {
        let request = json!({ "user_id": format!("u{user}"), "n": 20, "at": at_ms, "deadline_ms": DEADLINE_MS });
        let response = client.recommend_with(request).unwrap();
        assert_eq!(response["items"].as_array().unwrap().len(), 20, "{response}");
        lists.push(json!([response["items"], response["model"]["version"], response["experiment"]]));
    }
    lists
}

/// Starts a node that serves the default model as version 1, and version 2 to half of the users. Version 3 is unused.
fn start_shop() -> TestCluster {
    let coordinator_settings = code_block(GUIDE, "schedule").unwrap();
    let shop = TestCluster::start(&TestClusterOptions { coordinator_settings, ..single_node() }).unwrap();
    run(&shop, "import generated --users 150 --items 200 --events 4000");
    run(&shop, "train --wait --force --dim 8");
    for _ in 0..2 {
        run(&shop, "train --wait --algorithm ials --dim 4 --epochs 1 --holdout 0 --no-activate");
    }
    run(&shop, "experiments start new-model --arm control --arm new:version=2");
    run(&shop, "schedule set nightly --every 24h");
    run(&shop, "keys create --role query");
    shop
}

fn damage_a_model_part(backup: &Path) -> String {
    let mut names = std::fs::read_dir(backup).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let name = names.find(|name| name.starts_with("model-")).unwrap();
    let mut bytes = std::fs::read(backup.join(&name)).unwrap();
    bytes[20] ^= 1;
    std::fs::write(backup.join(&name), bytes).unwrap();
    name
}

#[test]
fn a_restored_cluster_gives_the_same_top_20_without_training() {
    let names: Vec<String> = code_blocks(GUIDE).unwrap().into_iter().map(|block| block.name).collect();
    assert_eq!(names, ["schedule", "create", "expire", "verify", "settings", "skip", "restore", "keys"]);
    let source = start_shop();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    std::fs::copy(source.data_key_file(), dir.join("data.key")).unwrap();
    let at_ms = now_ms();
    let original = top_lists(&source.client(0), at_ms);
    let versions: BTreeSet<u64> = original.iter().map(|list| list[1].as_u64().unwrap()).collect();
    assert_eq!(versions, BTreeSet::from([1, 2]));

    assert_block_prints(&source, dir, "create", "live model version 1, 1 more version and 1 experiment");
    assert!(run(&source, "status").contains("backups/before-sale"));
    assert_block_prints(&source, dir, "expire", "no backup has expired");
    assert_block_prints(&source, dir, "verify", "recommended 400 items to 20 users");
    assert_block_prints(&source, dir, "settings", "item_shards = 2");

    // An erasure after the backup must also remove the user's enrollment. The user has no events, so no list changes.
    source.client(0).recommend_with(json!({ "user_id": "leaver", "deadline_ms": DEADLINE_MS })).unwrap();
    source.run_cli(&["backup", "create", dir.join("backups").to_str().unwrap(), "--name", "later"]).unwrap();
    std::fs::remove_dir_all(dir.join("backups/before-sale")).unwrap();
    std::fs::rename(dir.join("backups/later"), dir.join("backups/before-sale")).unwrap();
    run(&source, "users erase leaver");
    source.run_cli(&["purge", "--backup-dir", dir.join("backups").to_str().unwrap()]).unwrap();

    // With one replica of each shard, most model parts are needed on another node than the one that receives them.
    let restored = source.start_another(&TestClusterOptions { nodes: 3, ..single_node() }).unwrap();
    let client = restored.client(0);
    assert_block_prints(&restored, dir, "restore", "left out 1 API key");
    assert_eq!(top_lists(&client, at_ms), original);
    assert_eq!(must(client.get("/v1/jobs"))["jobs"], json!([]));
    assert!(run(&restored, "schedule list").contains("nightly"));

    let key_count = || must(client.get("/v1/keys"))["keys"].as_array().unwrap().len();
    assert_eq!(key_count(), 1, "only the bootstrap key should exist");
    assert_block_prints(&restored, dir, "keys", "restored 1 API key");
    assert_eq!(key_count(), 2);

    // A cluster that has served nobody still knows who was enrolled.
    let unused = source.start_another(&single_node()).unwrap();
    assert_block_prints(&unused, dir, "restore", "serves with live model version 1");
    let [enrolled_users, ..] = experiment_results::totals(&experiment_results::end(&unused.client(0), "new-model"));
    assert_eq!(enrolled_users, SAMPLED_USERS);
    let trained: Value =
        serde_json::from_str(&run(&unused, "train --wait --force --incremental --dim 8 --output json")).unwrap();
    assert_eq!(trained["model"]["version"], 4, "{trained}");
    assert_eq!(trained["model"]["settings"]["warm_from"], 1, "{trained}");

    let damaged_file = damage_a_model_part(&dir.join("backups/before-sale"));
    let (exit_code, printed) = run_block(&source, dir, "verify");
    assert!(
        exit_code == Some(1) && printed.contains("is not restorable") && printed.contains(&damaged_file),
        "{printed}"
    );
}

/// Returns the names of the complete backups in a directory.
fn backup_names(dir: &Path) -> BTreeSet<String> {
    let names = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| !name.starts_with('.') && dir.join(name).is_dir()).collect()
}

#[test]
fn a_schedule_reports_its_failures_and_removes_only_its_own_replaced_backups() {
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().join("mounted");
    let cluster = TestCluster::start(&TestClusterOptions {
        coordinator_settings: "backup_interval_s = 1\nbackup_retention_s = 0\n".to_owned(),
        node_settings: format!("backup_dir = {backups:?}\n"),
        ..single_node()
    })
    .unwrap();
    let client = cluster.client(0);
    let status = || must(client.get("/v1/cluster"));
    let has_failed = |status: &Value| status["problems"].to_string().contains("backup_failed");
    assert!(poll_until(status, has_failed)["problems"].to_string().contains("mounted does not exist"));

    client.ingest(&[json!({ "user_id": "ada", "item_id": "lamp" })]).unwrap();
    cluster.run_cli(&["backup", "create", backups.to_str().unwrap(), "--name", "manual"]).unwrap();
    let is_scheduled = |status: &Value| status["backups"]["last_success"].to_string().contains("scheduled-");
    let first = poll_until(status, |status| is_scheduled(status) && !has_failed(status));
    let first = first["backups"]["last_success"]["location"].as_str().unwrap();
    eventually("the first scheduled backup has expired", || !Path::new(first).exists());

    let names = backup_names(&backups);
    assert!(names.contains("manual") && names.iter().any(|name| name.starts_with("scheduled-")), "{names:?}");
    assert!(names.len() > 3, "fewer than three scheduled backups are left: {names:?}");

    eventually("a receipt names the two backups that are past their retention", || {
        let erasure = must(client.delete("/v1/users/ben"));
        let receipt = must(client.get(&format!("/v1/receipts/{}", erasure["receipt_id"].as_str().unwrap())));
        receipt["kept_backups"].as_array().unwrap().len() == 2
    });
}
