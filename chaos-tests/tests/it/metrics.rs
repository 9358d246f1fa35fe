//! Checks that the `/metrics` pages of nodes and coordinators follow the Prometheus conventions.

use docent_chaos::client::NodeClient;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::json;
use std::io::Write;
use std::process::{Command, Stdio};

/// Lints a metrics page by the standard rules, adding promtool's output if it is installed.
fn complaints(page: &str) -> Vec<String> {
    let names =
        |what: &str| page.lines().filter_map(|line| line.strip_prefix(what)?.split(' ').next()).collect::<Vec<_>>();
    let helped = names("# HELP ");
    let mut found: Vec<String> = names("# TYPE ")
        .into_iter()
        .filter(|name| !helped.contains(name))
        .map(|name| format!("{name}: no help"))
        .collect();
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(mut promtool) = promtool.spawn() else {
        println!("promtool (Debian's prometheus) is not there: help texts alone were looked at");
        return found;
    };
    promtool.stdin.take().unwrap().write_all(page.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    found.extend(String::from_utf8(said).unwrap().lines().map(str::to_owned));
    found
}

#[test]
fn prometheus_has_nothing_to_say_about_metrics_of_nodes_and_coordinators() {
    let cluster = TestCluster::start(&TestClusterOptions {
        nodes: 1,
        coordinators: 1,
        replication: 1,
        ..TestClusterOptions::default()
    })
    .unwrap();
    cluster.client(0).ingest(&[json!({ "user_id": "u", "item_id": "i" })]).unwrap();
    cluster.client(0).recommend("u", 1).unwrap();
    let config = std::fs::read_to_string(cluster.dir().join("coordinator-1.toml")).unwrap();
    let listen = config.lines().find(|line| line.starts_with("listen")).unwrap().split('"').nth(1).unwrap();
    let node = cluster.client(0).metrics().unwrap();
    let coordinator = NodeClient::new(listen).metrics().unwrap();
    for (page, names) in [
        (
            &node,
            [
                "docent_requests_total{",
                "docent_raft_is_leader{shard=\"users/3\"} 1",
                "docent_journal_batch_records_bucket{le=\"16\"}",
            ],
        ),
        (
            &coordinator,
            ["docent_coordinator_is_leader 1", "docent_raft_term{shard=\"metadata\"}", "docent_cluster_nodes 1"],
        ),
    ] {
        assert_eq!(complaints(page), [""; 0], "{page}");
        for name in names.into_iter().chain([
            "process_resident_memory_bytes ",
            "process_open_fds ",
            "process_cpu_seconds_total ",
        ]) {
            assert!(page.lines().any(|line| line.starts_with(name)), "{name} is missing:\n{page}");
        }
    }
}
