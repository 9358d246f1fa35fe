//! Tests the Python client of `clients/README.md` while nodes restart and crash, using stock `grpcio`
//! without a retry policy.

use docent_chaos::docs;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficSpec};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Lines, Write};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 0.0,
    batch_size: 3,
    queries_per_s: 0.0,
    page_size: 10,
    user_count: 100,
    item_count: 400,
};

fn guide_block(name: &str) -> String {
    docs::code_block("clients/README.md", name).unwrap()
}

/// A running `chaos-tests/clients/grpcio_load.py`.
struct PythonClientProcess {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl PythonClientProcess {
    fn start(cluster: &TestCluster, packages: &Path) -> PythonClientProcess {
        assert!(
            !guide_block("python").contains("retryPolicy"),
            "the guide's client must not enable retries, which would hide errors"
        );
        std::fs::write(cluster.dir().join("example.py"), guide_block("python")).unwrap();
        let script = guide_block("python-stubs") + r#"exec python3 "$DOCENT/chaos-tests/clients/grpcio_load.py""#;
        let mut child = Command::new("bash")
            .args(["-ec", &script])
            .current_dir(cluster.dir())
            .env("DOCENT", docs::workspace_root())
            .env("DOCENT_NODES", cluster.addresses().join(","))
            .env("PYTHONPATH", std::env::join_paths([packages, cluster.dir()]).unwrap())
            // grpcio would otherwise connect through a proxy set in the environment.
            .env_remove("http_proxy")
            .env_remove("https_proxy")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        PythonClientProcess { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    fn execute(&mut self, command: &str) -> Value {
        writeln!(self.child.stdin.as_ref().unwrap(), "{command}").unwrap();
        serde_json::from_str(&self.lines.next().expect("the Python client has exited").unwrap()).unwrap()
    }

    fn send_until(&mut self, goal: &str, mut is_reached: impl FnMut(&mut PythonClientProcess) -> bool) {
        let mut rounds = 0..120;
        while !is_reached(self) {
            assert!(rounds.next().is_some(), "timed out waiting for {goal}");
            self.execute("send 50");
        }
    }

    /// Waits until the channel uses all nodes.
    fn wait_until_balanced(&mut self, cluster: &mut TestCluster) {
        cluster.wait_ready(Duration::from_secs(60)).unwrap();
        self.send_until("queries on every node", |_| (0..3).all(|node| served_queries(cluster, node) >= 30.0));
    }
}

impl Drop for PythonClientProcess {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ignored = self.child.kill();
        let _ignored = self.child.wait();
    }
}

/// Returns the number of queries that a node has served since it started.
fn served_queries(cluster: &TestCluster, node: usize) -> f64 {
    cluster.client(node).metric(r#"docent_requests_total{method="recommend",code="ok"}"#).unwrap()
}

#[test]
fn a_stock_client_sees_no_error_in_a_rolling_restart_and_loses_only_calls_in_flight_to_a_kill() {
    let packages = docs::workspace_root().join("target/grpcio");
    assert!(Command::new(docs::workspace_root().join(".ci/grpcio")).arg(&packages).status().unwrap().success());
    let mut cluster =
        TestCluster::start(&TestClusterOptions { node_settings: guide_block("cors"), ..TestClusterOptions::default() })
            .unwrap();
    TrafficGenerator::new("seed", &GatewayPool::new(&cluster.addresses()), LOAD)
        .seed_histories(&cluster.client(0), 8)
        .unwrap();
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
    let mut python = PythonClientProcess::start(&cluster, &packages);
    python.wait_until_balanced(&mut cluster);

    for node in 0..3 {
        assert!(cluster.nodes[node].terminate().unwrap().success(), "{}", cluster.log_tails(20));
        python.execute("send 50");
        cluster.nodes[node].start().unwrap();
        python.wait_until_balanced(&mut cluster);
        assert_eq!(python.execute("settle"), json!([]), "the client saw errors during the restart of node {node}");
    }
    println!("rolling restart: {} queries, no error", python.execute("send 0"));

    // Pause the node before killing it, so that some calls are certain to be in flight on it.
    cluster.nodes[0].signal(Signal::SIGSTOP).unwrap();
    python.execute("send 15");
    cluster.nodes[0].kill().unwrap();
    python.execute("send 400");
    cluster.nodes[0].start().unwrap();
    python.wait_until_balanced(&mut cluster);
    let failures: Vec<Value> = serde_json::from_value(python.execute("settle")).unwrap();
    println!("kill: {} errors", failures.len());
    let in_flight = failures[0]["in_flight"].as_array().unwrap();
    // Round-robin balancing sent every third call to the killed node.
    let round_robin_slot = |failure: &Value| failure["number"].as_u64().unwrap() % 3;
    for failure in &failures {
        let was_on_killed_node =
            in_flight.contains(&failure["number"]) && round_robin_slot(failure) == round_robin_slot(&failures[0]);
        assert!(failure["code"] == "UNAVAILABLE" && was_on_killed_node, "{failure} after {}", failures[0]);
    }

    let health = format!("health {}", cluster.nodes[2].query_addr);
    assert_eq!(python.execute(&health), "SERVING");
    cluster.nodes[..2].iter_mut().for_each(|node| node.kill().unwrap());
    python.send_until("NOT_SERVING without a quorum", |python| python.execute(&health) == "NOT_SERVING");
    python.send_until("the channel to avoid the unhealthy node", |python| {
        python.execute("settle");
        let before = served_queries(&cluster, 2);
        python.execute("send 20");
        let failures = python.execute("settle");
        served_queries(&cluster, 2) == before && failures.to_string().contains("failing")
    });
}
