//! Tests that the cluster metadata never goes back in time, whether nodes restart without coordinators or the
//! coordinators lose their data.

use crate::support::{eventually, must};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::time::Duration;

fn small_cluster_options() -> TestClusterOptions {
    let defaults = TestClusterOptions::default();
    TestClusterOptions { nodes: 1, coordinators: 1, replication: 1, user_shards: 1, item_shards: 1, ..defaults }
}

/// Imports `count` events from a file called `name`, and returns the number of the import.
fn import_events(cluster: &TestCluster, name: &str, count: usize) -> String {
    let rows: Vec<String> = (0..count).map(|number| format!("{name}-{number},i{}", number % 5)).collect();
    let path = cluster.dir().join(format!("{name}.csv"));
    std::fs::write(&path, format!("user_id,item_id\n{}\n", rows.join("\n"))).unwrap();
    cluster.run_cli(&["import", "csv", path.to_str().unwrap()]).unwrap();
    let listed = must(cluster.client(0).get("/v1/imports"));
    let is_this_import = |import: &&Value| import["source"].as_str().unwrap().contains(name);
    listed["imports"].as_array().unwrap().iter().find(is_this_import).unwrap()["number"].to_string()
}

fn event_count(cluster: &TestCluster) -> usize {
    cluster.run_cli(&["export", "events"]).unwrap().lines().count()
}

/// Recovers the first coordinator, starts all of them, and waits until a change reaches a node.
fn recover_and_start(cluster: &mut TestCluster, flags: &[&str]) {
    let settings = cluster.dir().join("coordinator-1.toml");
    let mut command = vec!["recover", "--coordinator", settings.to_str().unwrap(), "--accept-loss"];
    command.extend_from_slice(flags);
    cluster.run_cli(&command).unwrap();
    for coordinator in &mut cluster.coordinators {
        coordinator.start().unwrap();
    }
    let client = cluster.client(0);
    eventually("changes are accepted", || client.put("/v1/scenarios/later", &json!({ "n": 5 })).unwrap().0 == 200);
    must(client.get("/v1/scenarios/later"));
}

fn has_scenario(cluster: &TestCluster, node: usize, name: &str) -> bool {
    cluster.client(node).get(&format!("/v1/scenarios/{name}")).is_ok_and(|(status, _)| status == 200)
}

#[test]
fn an_old_copy_of_a_coordinator_deletes_no_shard_and_reuses_no_import_number() {
    let mut cluster = TestCluster::start(&small_cluster_options()).unwrap();
    cluster.coordinators[0].copy_data().unwrap();
    import_events(&cluster, "history", 50);
    cluster.run_cli(&["shards", "split", "users", "--wait"]).unwrap();
    eventually("the parent is set aside", || cluster.nodes[0].log_tail(10_000).contains("replica set aside"));

    // Started as it is, the copy refuses to work.
    cluster.coordinators[0].kill().unwrap();
    assert!(cluster.coordinators[0].restore_data().unwrap());
    cluster.coordinators[0].start().unwrap();
    eventually("the coordinator notices that it is outdated", || {
        let (status, body) = cluster.client(0).put("/v1/scenarios/refused", &json!({ "n": 5 })).unwrap();
        assert_ne!(status, 200);
        body.to_string().contains("docent recover --coordinator")
    });

    cluster.coordinators[0].kill().unwrap();
    recover_and_start(&mut cluster, &[]);
    cluster.nodes[0].kill().unwrap();
    cluster.nodes[0].start().unwrap();
    cluster.wait_ready(Duration::from_secs(90)).unwrap();
    assert_eq!(event_count(&cluster), 50);

    let mistake = import_events(&cluster, "mistake", 1);
    cluster.run_cli(&["imports", "undo", &mistake]).unwrap();
    assert_eq!(event_count(&cluster), 50);

    // The parent's files have outlasted the restart, and must not outlast a purge.
    assert!(!cluster.nodes[0].log_tail(10_000).contains("replica deleted"));
    cluster.run_cli(&["purge", "--wait"]).unwrap();
    eventually("the parent is deleted", || cluster.nodes[0].log_tail(10_000).contains("replica deleted"));
}

#[test]
fn nodes_keep_every_change_without_coordinators_and_rebuild_them() {
    let options = TestClusterOptions { nodes: 2, coordinators: 3, ..small_cluster_options() };
    let mut cluster = TestCluster::start(&options).unwrap();
    let second_node = crate::membership::node_id(&cluster, 1);
    cluster.nodes[1].kill().unwrap();
    must(cluster.client(0).put("/v1/scenarios/home", &json!({ "n": 5 })));
    cluster.nodes[0].kill().unwrap();
    for coordinator in &mut cluster.coordinators {
        coordinator.kill().unwrap();
        coordinator.wipe_data().unwrap();
    }

    cluster.nodes[0].start().unwrap();
    eventually("the first node has read the scenario from its disk", || has_scenario(&cluster, 0, "home"));
    cluster.nodes[1].start().unwrap();
    eventually("the second node has it from the first", || has_scenario(&cluster, 1, "home"));

    cluster.nodes[1].kill().unwrap();
    recover_and_start(&mut cluster, &["--give-up", &second_node.to_string()]);
    cluster.nodes[1].start().unwrap();
    eventually("the node that was given up follows again", || has_scenario(&cluster, 1, "later"));
    assert!(has_scenario(&cluster, 1, "home"));
}

#[test]
fn a_backup_of_a_node_that_restarted_without_coordinators_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let backups = dir.path().to_str().unwrap();
    // The command tries to tell the coordinators of the backup until this deadline.
    let node_settings = "[gateway]\nwrite_deadline_ms = 3000\n".to_owned();
    let mut source = TestCluster::start(&TestClusterOptions { node_settings, ..small_cluster_options() }).unwrap();
    let import = import_events(&source, "history", 50);
    must(source.client(0).put("/v1/scenarios/home", &json!({ "n": 5 })));
    source.coordinators[0].kill().unwrap();
    source.nodes[0].kill().unwrap();
    source.nodes[0].start().unwrap();
    eventually("the node is ready", || source.client(0).is_ready());
    source.run_cli(&["backup", "create", backups]).unwrap();
    drop(source);

    let mut restored = TestCluster::start(&small_cluster_options()).unwrap();
    restored.run_cli(&["backup", "restore", backups]).unwrap();
    restored.wait_ready(Duration::from_secs(90)).unwrap();
    assert_eq!(event_count(&restored), 50);
    assert!(has_scenario(&restored, 0, "home"));
    assert_eq!(must(restored.client(0).get("/v1/imports"))["imports"][0]["number"].to_string(), import);
}
