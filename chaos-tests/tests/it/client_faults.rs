//! Runs the load program of a client library while nodes restart, hang and crash, and checks that no error reaches the
//! program and that each of its events is stored once.
//!
//! A load program finds the cluster in `DOCENT_NODES`, `DOCENT_CA_FILE` and `DOCENT_KEY`, and gets two arguments: events
//! per second and queries per second. It keeps these rates, however long single calls take.
//!
//! - Event number `n`, counted from 0, is a `click` of the user `u{n % 100}` on the item `i{n % 400}` with the value
//!   `n`. It has no id and no timestamp, and goes through the client's background batching.
//! - Query number `n` asks for ten recommendations for the user `u{n % 100}`.
//! - For each line of its input, the program prints a [`LoadReport`] as one line of JSON.
//! - At the end of its input, it waits for its queries, closes the client, prints a last report and exits with 0.

use docent_chaos::credentials;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficSpec};
use nix::sys::signal::Signal;
use serde::Deserialize;
use serde_json::Value;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
/// The histories from which the model is trained. Their events have no value.
const HISTORIES: TrafficSpec = TrafficSpec {
    events_per_s: 0.0,
    batch_size: 1,
    queries_per_s: 0.0,
    page_size: 10,
    user_count: 100,
    item_count: 400,
};

/// The size of a run. Each change of a node's state begins a step, which lasts until enough events have been sent.
pub(crate) struct FaultPlan {
    events_per_s: usize,
    queries_per_s: usize,
    events_per_step: usize,
    /// How many of the three nodes are restarted in turn, before one hangs and is killed.
    restart_count: usize,
    should_train: bool,
}

impl FaultPlan {
    /// The form for `make test-long`. Its rates are low, because other tests run beside it.
    pub(crate) const SHORT: FaultPlan =
        FaultPlan { events_per_s: 300, queries_per_s: 20, events_per_step: 100, restart_count: 1, should_train: false };
    /// The form for `make test-clients`: at least 100,000 events in ten steps.
    pub(crate) const FULL: FaultPlan = FaultPlan {
        events_per_s: 1_500,
        queries_per_s: 100,
        events_per_step: 10_000,
        restart_count: 3,
        should_train: true,
    };
}

/// What a load program has done since it started.
#[derive(Debug, Deserialize)]
struct LoadReport {
    /// The events that it has handed to the client.
    events: usize,
    /// The queries that were answered.
    queries: usize,
    /// Every exception of a call, and every failure that the client reported from the background.
    errors: Vec<String>,
}

/// A running load program.
struct LoadProgram {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl LoadProgram {
    fn start(mut command: Command, cluster: &TestCluster, plan: &FaultPlan) -> LoadProgram {
        credentials::direct_cli_to(&mut command, &cluster.addresses());
        command.args([plan.events_per_s.to_string(), plan.queries_per_s.to_string()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        LoadProgram { lines: BufReader::new(child.stdout.take().unwrap()).lines(), child }
    }

    /// Reads the next report, and asserts that it has no errors.
    fn read_report(&mut self, step: &str) -> LoadReport {
        let line = self.lines.next().expect("the load program has exited").unwrap();
        let report: LoadReport = serde_json::from_str(&line).unwrap();
        let first_errors = &report.errors[..report.errors.len().min(5)];
        assert!(report.errors.is_empty(), "{step}: {} errors, such as {first_errors:#?}", report.errors.len());
        report
    }

    fn request_report(&mut self, step: &str) -> LoadReport {
        writeln!(self.child.stdin.as_ref().unwrap(), "report").unwrap();
        self.read_report(step)
    }

    /// Waits until the program has sent a step's events, and at least one more query has been answered.
    fn run_step(&mut self, step: &str, plan: &FaultPlan) {
        let started = Instant::now();
        let before = self.request_report(step);
        loop {
            std::thread::sleep(Duration::from_millis(50)); // between polls of another process
            let report = self.request_report(step);
            if report.events >= before.events + plan.events_per_step && report.queries > before.queries {
                println!("{step}: {} events and {} queries so far", report.events, report.queries);
                return;
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "{step}: the load program is stuck at {report:?}");
        }
    }

    fn finish(mut self) -> LoadReport {
        drop(self.child.stdin.take());
        let report = self.read_report("closing the client");
        assert!(self.child.wait().unwrap().success(), "the load program failed");
        report
    }
}

impl Drop for LoadProgram {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ignored = self.child.kill();
        let _ignored = self.child.wait();
    }
}

/// Starts a cluster with TLS and keys, and runs `load_command` through the faults of `plan`.
pub(crate) fn assert_survives_faults(load_command: Command, plan: &FaultPlan) {
    let options = TestClusterOptions {
        coordinators: 1,
        user_shards: 4,
        item_shards: 2,
        is_secure: true,
        ..TestClusterOptions::default()
    };
    let mut cluster = TestCluster::start(&options).unwrap();
    if plan.should_train {
        let gateways = GatewayPool::new(&cluster.addresses());
        TrafficGenerator::new("history", &gateways, HISTORIES).seed_histories(&cluster.client(0), 8).unwrap();
        cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
    }
    let started = Instant::now();
    let mut program = LoadProgram::start(load_command, &cluster, plan);
    program.run_step("all nodes are up", plan);

    for node in 0..plan.restart_count {
        assert!(cluster.nodes[node].terminate().unwrap().success(), "{}", cluster.log_tails(20));
        program.run_step(&format!("node {node} is stopped"), plan);
        cluster.nodes[node].start().unwrap();
        cluster.wait_ready(WAIT_TIMEOUT).unwrap();
        program.run_step(&format!("node {node} is back"), plan);
    }

    // Pausing the node first makes certain that calls are in flight on it when it is killed.
    cluster.nodes[1].signal(Signal::SIGSTOP).unwrap();
    program.run_step("node 1 hangs", plan);
    cluster.nodes[1].kill().unwrap();
    program.run_step("node 1 is killed", plan);
    cluster.nodes[1].start().unwrap();
    cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    program.run_step("node 1 is back", plan);

    let report = program.finish();
    let seconds = started.elapsed().as_secs_f64();
    assert_each_event_is_stored_once(&cluster, report.events);
    println!("{} events, each stored once, and {} queries in {seconds:.1} s; no error", report.events, report.queries);
}

/// Compares an export with the load program's events, which it identifies by their values.
fn assert_each_event_is_stored_once(cluster: &TestCluster, event_count: usize) {
    let mut copy_counts = vec![0_u32; event_count];
    for line in cluster.run_cli(&["export", "events"]).unwrap().lines() {
        let event: Value = serde_json::from_str(line).unwrap();
        if let Some(number) = event["value"].as_f64() {
            copy_counts[number as usize] += 1;
        }
    }
    let lost_count = copy_counts.iter().filter(|count| **count == 0).count();
    let repeated_count = copy_counts.iter().filter(|count| **count > 1).count();
    assert!(
        lost_count == 0 && repeated_count == 0,
        "of {event_count} events, {lost_count} are lost and {repeated_count} are stored more than once"
    );
}
