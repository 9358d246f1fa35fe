//! Runs every command of `docs/operations.md` against a cluster of four nodes, in the document's order.

use docent_chaos::credentials;
use docent_chaos::docs::{code_block, code_blocks, workspace_root};
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficSpec};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const DOCUMENT: &str = "docs/operations.md";
/// The blocks about installation, which `readme.rs` and `client_tls.rs` run. All but the last are in the reference.
const INSTALLATION: &[&str] =
    &["secret", "coordinator.toml", "node.toml", "machines", "connect", "first-call", "own-certificate"];
/// The blocks that are run, in order, and what each must print.
const GUIDE_STEPS: &[(&str, &[&str])] = &[
    ("look", &["(ready)", "node 104", "users/7", "items/3"]),
    ("move", &["1 replica would move", "1 replica moved"]),
    ("split", &["4 shards would be split", "1 shard split"]),
    ("drain", &["would move", "is empty"]),
    ("remove", &["0 replicas moved"]),
    ("replace", &["users/0"]),
    ("ready", &["(ready)"]),
    ("retention", &["keep_days"]),
    ("carry", &["events.jsonl", "users.jsonl", "duplicate"]),
    ("recover", &["nothing to recover"]),
];
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

#[test]
fn every_command_of_the_operations_guide_is_run() {
    let mut blocks = code_blocks("docs/reference/deployment.md").unwrap();
    blocks.extend(code_blocks(DOCUMENT).unwrap());
    let run: Vec<&str> = blocks.iter().map(|block| block.name.as_str()).collect();
    assert_eq!(run, INSTALLATION.iter().copied().chain(GUIDE_STEPS.iter().map(|(name, _)| *name)).collect::<Vec<_>>());
}

#[test]
fn every_alert_that_the_table_of_failures_names_exists() {
    let page = std::fs::read_to_string(workspace_root().join("docs/reference/failures.md")).unwrap();
    let rules = std::fs::read_to_string(workspace_root().join("cluster/deploy/monitoring/alerts.yml")).unwrap();
    let words = page.split(|character: char| !character.is_ascii_alphanumeric());
    let alerts: Vec<&str> = words.filter(|word| word.starts_with("Docent") && *word != "Docent").collect();
    assert!(!alerts.is_empty());
    for alert in alerts {
        assert!(rules.contains(&format!("alert: {alert}\n")), "there is no alert {alert}");
    }
}

/// Runs a code block as in an operator's shell, and returns its output with whitespace normalized.
fn run(cluster: &TestCluster, dir: &Path, name: &str) -> String {
    let bin = test_cluster::docent_binary().unwrap();
    let path = format!("{}:{}", bin.parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut command = Command::new("timeout");
    command.args(["180", "bash", "-euo", "pipefail", "-c", &code_block(DOCUMENT, name).unwrap()]).current_dir(dir);
    credentials::direct_cli_to(&mut command, &cluster.addresses()[..2]);
    let output = command.env("PATH", path).output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "block {name} ended with {}:\n{printed}\n{}", output.status, cluster.log_tails(5));
    printed.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn wait_for(cluster: &TestCluster, what: &str, condition: impl Fn(&Value) -> bool) {
    let start = Instant::now();
    loop {
        let state = cluster.client(0).get("/v1/cluster").unwrap().1;
        if condition(&state) {
            return;
        }
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for {what}: {state:#}");
        std::thread::sleep(Duration::from_millis(100)); // between polls of another process
    }
}

fn is_fully_replicated(state: &Value) -> bool {
    state["shards"]
        .as_array()
        .unwrap()
        .iter()
        .all(|shard| shard["move"].is_null() && shard["nodes"].as_array().unwrap().len() == 3)
}

/// Maps a node id to its index in the test cluster. They can differ because ids are assigned in join order.
fn node_index(cluster: &TestCluster, id: u64) -> usize {
    let state = cluster.client(0).get("/v1/cluster").unwrap().1;
    let node = state["nodes"].as_array().unwrap().iter().find(|node| node["id"] == id).unwrap().clone();
    cluster.nodes.iter().position(|member| node["query_addr"] == member.query_addr.as_str()).unwrap()
}

#[test]
fn the_operations_guide_works_as_written() {
    let mut cluster = TestCluster::start(&TestClusterOptions { nodes: 4, ..TestClusterOptions::default() }).unwrap();
    // Commands are sent to the first two nodes, so those must be nodes that the guide does not remove.
    for (index, id) in [(0, 101), (1, 102)] {
        let current_index = node_index(&cluster, id);
        cluster.nodes.swap(index, current_index);
    }
    let load = TrafficSpec {
        events_per_s: 1.0,
        batch_size: 1,
        queries_per_s: 1.0,
        page_size: 5,
        user_count: 100,
        item_count: 100,
    };
    TrafficGenerator::new("seed", &GatewayPool::new(&[]), load).seed_histories(&cluster.client(0), 5).unwrap();
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    for (name, expected) in GUIDE_STEPS {
        match *name {
            "remove" => {
                let index = node_index(&cluster, 104);
                assert!(cluster.nodes[index].terminate().unwrap().success());
                wait_for(&cluster, "the end of node 104", |state| is_marked_down(state, 104));
            }
            "replace" => {
                cluster.add_node().unwrap();
                let index = node_index(&cluster, 103);
                cluster.nodes[index].kill().unwrap();
                wait_for(&cluster, "the death of node 103", |state| is_marked_down(state, 103));
            }
            "ready" => wait_for(&cluster, "the replacement", |state| {
                is_fully_replicated(state) && state["nodes"].as_array().unwrap().len() == 3
            }),
            _ => wait_for(&cluster, "full replication", is_fully_replicated),
        }
        let printed = run(&cluster, dir.path(), name);
        for part in *expected {
            assert!(printed.contains(part), "{DOCUMENT}, block {name}: {part:?} is not in\n{printed}");
        }
    }
}

fn is_marked_down(state: &Value, id: u64) -> bool {
    state["nodes"].as_array().unwrap().iter().any(|node| node["id"] == id && node["is_alive"] == false)
}
