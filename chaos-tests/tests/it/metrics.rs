//! Checks that the `/metrics` pages of nodes and coordinators follow the Prometheus conventions.

use crate::support::start_single_node;
use docent_chaos::client::NodeClient;
use serde_json::json;
use std::io::Write;
use std::process::{Command, Stdio};

/// Lints a metrics page by the standard rules, adding promtool's output if it is installed.
fn lint_problems(page: &str) -> Vec<String> {
    let names =
        |what: &str| page.lines().filter_map(|line| line.strip_prefix(what)?.split(' ').next()).collect::<Vec<_>>();
    let documented = names("# HELP ");
    let mut problems: Vec<String> = names("# TYPE ")
        .into_iter()
        .filter(|name| !documented.contains(name))
        .map(|name| format!("{name}: no help"))
        .collect();
    let mut promtool = Command::new("promtool");
    promtool.args(["check", "metrics"]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let Ok(mut promtool) = promtool.spawn() else {
        println!("promtool (Debian's prometheus) is not installed, so only the help texts were checked");
        return problems;
    };
    promtool.stdin.take().unwrap().write_all(page.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    problems.extend(String::from_utf8(printed).unwrap().lines().map(str::to_owned));
    problems
}

#[test]
fn the_metrics_of_nodes_and_coordinators_pass_the_prometheus_linter() {
    let cluster = start_single_node();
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
        assert_eq!(lint_problems(page), [""; 0], "{page}");
        for name in names.into_iter().chain([
            "process_resident_memory_bytes ",
            "process_open_fds ",
            "process_cpu_seconds_total ",
        ]) {
            assert!(page.lines().any(|line| line.starts_with(name)), "{name} is missing:\n{page}");
        }
    }
}
