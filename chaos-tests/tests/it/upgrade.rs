//! Tests a rolling restart, and a rolling upgrade from another Docent binary with the same data format. Each member in
//! turn is stopped with SIGTERM and restarted under load. No query or event may fail, and no acknowledged write may be
//! lost.

use docent_chaos::client::NodeClient;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::leaders::{self, GaugesByGroup};
use docent_chaos::load::{LoadResult, open_loop_while};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficReport, TrafficSpec};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 45.0,
    batch_size: 3,
    queries_per_s: 15.0,
    page_size: 10,
    user_count: 400,
    item_count: 400,
};
/// Queries per second from clients that are not notified of restarts.
const UNWARNED: f64 = 30.0;
/// The number of events to acknowledge between two restarts, which ensures that there is load during all of them.
const BETWEEN: usize = 45;
/// A timeout far longer than a restart takes.
const PATIENCE: Duration = Duration::from_secs(90);

/// Clients that are not notified of restarts. They try the next node if one refuses the connection or responds with
/// 503.
struct FailoverClients {
    nodes: Vec<NodeClient>,
    is_over: AtomicBool,
    sent_on: AtomicUsize,
}

impl FailoverClients {
    fn of(cluster: &TestCluster) -> FailoverClients {
        let nodes = cluster.addresses().iter().map(|addr| NodeClient::new(addr)).collect();
        FailoverClients { nodes, is_over: AtomicBool::new(false), sent_on: AtomicUsize::new(0) }
    }

    fn run(&self) -> anyhow::Result<LoadResult> {
        open_loop_while(UNWARNED, 60, |_| !self.is_over.load(Ordering::SeqCst), |number| self.ask(number))
    }

    fn ask(&self, number: usize) -> anyhow::Result<()> {
        let request = serde_json::json!({ "user_id": format!("u{}", number % LOAD.user_count), "n": LOAD.page_size });
        let mut last = String::new();
        for attempt in 0..self.nodes.len() {
            match self.nodes[(number + attempt) % self.nodes.len()].post("/v1/recommend", &request) {
                Ok((200, answer)) => {
                    let items = answer["items"].as_array().map_or(0, Vec::len);
                    anyhow::ensure!(items == LOAD.page_size, "{items} of {} items: {answer}", LOAD.page_size);
                    return Ok(());
                }
                Ok((503, why)) => last = why.to_string(),
                Ok((status, why)) => anyhow::bail!("recommend answered {status}: {why}"),
                Err(error) => last = error.to_string(),
            }
            self.sent_on.fetch_add(1, Ordering::Relaxed);
        }
        anyhow::bail!("no node took it, last: {last}")
    }
}

/// Runs `change` under load. Asserts that no query or event fails, and that every acknowledged event is stored.
fn under_load(
    cluster: &mut TestCluster,
    name: &str,
    change: impl FnOnce(&mut TestCluster, &TrafficGenerator<'_>, &GatewayPool),
) {
    let gateways = GatewayPool::new(&cluster.addresses());
    let unwarned = FailoverClients::of(cluster);
    let traffic = TrafficGenerator::new(name, &gateways, LOAD);
    let start = Instant::now();
    let (report, others) = std::thread::scope(|scope| {
        let running = scope.spawn(|| traffic.run());
        let others = scope.spawn(|| unwarned.run());
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| change(cluster, &traffic, &gateways)));
        traffic.stop();
        unwarned.is_over.store(true, Ordering::SeqCst);
        let report = running.join().unwrap().unwrap();
        let others = others.join().unwrap().unwrap();
        outcome.unwrap();
        (report, others)
    });
    let TrafficReport { queries, events, failed_attempts: refused, non_personalized: impersonal, .. } = &report;
    println!(
        "{name}: {:.0} s; {} queries ({impersonal} not personal, p99 {:.0} ms, max {:.0} ms), {} of unwarned clients ({} sent on), {} \
         events acked in batches (p99 {:.0} ms, max {:.0} ms), {} tries refused",
        start.elapsed().as_secs_f64(),
        queries.latencies.len(),
        queries.percentile_ms(0.99),
        queries.percentile_ms(1.0),
        others.latencies.len(),
        unwarned.sent_on.load(Ordering::Relaxed),
        traffic.acked_events().acked_count(),
        events.percentile_ms(0.99),
        events.percentile_ms(1.0),
        refused.len(),
    );
    let failures: Vec<&String> = queries.failures.iter().chain(&events.failures).chain(&others.failures).collect();
    assert!(failures.is_empty() && refused.is_empty(), "{failures:#?}\n{refused:#?}\n{}", cluster.log_tails(10));
    assert!(queries.latencies.len() > 50 && events.latencies.len() > 50, "there was no load: {report:#?}");
    traffic.acked_events().audit_with_prefix(cluster, name).unwrap();
}

/// Waits until a further fixed number of events has been acknowledged.
fn more(traffic: &TrafficGenerator<'_>) {
    let wanted = traffic.acked_events().acked_count() + BETWEEN;
    let start = Instant::now();
    while traffic.acked_events().acked_count() < wanted {
        assert!(start.elapsed() < PATIENCE, "no further acks");
        std::thread::sleep(Duration::from_millis(20)); // between looks at what the clients have
    }
}

fn applied(cluster: &TestCluster, index: usize) -> GaugesByGroup {
    leaders::fetch_replica_gauges(&cluster.client(index)).unwrap()
}

/// Stops a node with SIGTERM, restarts it from `binary` if given, and waits until it is ready, as a deployment tool
/// would. Asserts that the ready node has applied everything that the others had applied when it started, and serves
/// the live model.
fn restart_node(cluster: &mut TestCluster, gateways: &GatewayPool, index: usize, binary: Option<&Path>) {
    gateways.mark_down(index);
    let start = Instant::now();
    let status = cluster.nodes[index].terminate().unwrap();
    let ended = start.elapsed();
    let log = cluster.nodes[index].log_tail(40);
    assert!(status.code() == Some(0) && !log.contains("did not end in order"), "{status}\n{log}");
    if let Some(binary) = binary {
        cluster.nodes[index].binary = binary.to_owned();
    }
    let others: Vec<GaugesByGroup> =
        (0..cluster.nodes.len()).filter(|other| *other != index).map(|o| applied(cluster, o)).collect();
    cluster.nodes[index].start().unwrap();
    cluster.wait_ready(PATIENCE).unwrap();
    let own = applied(cluster, index);
    assert!(leaders::has_caught_up(&own, &others), "ready and behind: {own:?}\n{others:?}");
    let response = cluster.client(index).recommend("u5", 10).unwrap();
    assert!(
        response["model"]["version"] == 1 && response["coverage"]["asked"] == response["coverage"]["answered"],
        "{response}"
    );
    println!("node {}: ended in {:.1} s, ready {:.1} s after", index + 1, ended.as_secs_f64(), {
        (start.elapsed() - ended).as_secs_f64()
    });
    gateways.mark_up(index, &cluster.nodes[index].query_addr);
}

/// Restarts every node and then every coordinator, one at a time.
fn restart_all(
    cluster: &mut TestCluster,
    traffic: &TrafficGenerator<'_>,
    gateways: &GatewayPool,
    binary: Option<&Path>,
) {
    for index in 0..cluster.nodes.len() {
        more(traffic);
        restart_node(cluster, gateways, index, binary);
    }
    for index in 0..cluster.coordinators.len() {
        more(traffic);
        restart_coordinator(cluster, index, binary);
    }
    more(traffic);
}

fn restart_coordinator(cluster: &mut TestCluster, index: usize, binary: Option<&Path>) {
    let member = &mut cluster.coordinators[index];
    let starts = |log: String| log.matches("coordinator started").count();
    let status = member.terminate().unwrap();
    assert_eq!(status.code(), Some(0), "{}", member.log_tail(40));
    if let Some(binary) = binary {
        member.binary = binary.to_owned();
    }
    let before = starts(member.log_tail(usize::MAX));
    member.start().unwrap();
    let start = Instant::now();
    while starts(cluster.coordinators[index].log_tail(usize::MAX)) == before {
        assert!(start.elapsed() < PATIENCE, "{}", cluster.coordinators[index].log_tail(20));
        std::thread::sleep(Duration::from_millis(50)); // between looks at its log
    }
}

fn seed_and_train(cluster: &TestCluster) {
    let gateways = GatewayPool::new(&[]);
    TrafficGenerator::new("seed", &gateways, LOAD).seed_histories(&cluster.client(0), 8).unwrap();
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
}

#[test]
fn a_rolling_restart_under_load_fails_no_query_and_no_event() {
    let mut lab = TestCluster::start(&TestClusterOptions::default()).unwrap();
    seed_and_train(&lab);
    under_load(&mut lab, "restart", |lab, traffic, gateways| restart_all(lab, traffic, gateways, None));
    lab.run_cli(&["verify"]).unwrap();
}

/// `make test-upgrade PREV=...` builds the previous binary and passes its path in `DOCENT_PREVIOUS`.
#[test]
fn a_rolling_upgrade_under_load_fails_no_query_and_no_event() {
    let Some(previous) = std::env::var_os("DOCENT_PREVIOUS").map(PathBuf::from) else {
        println!("SKIPPED: DOCENT_PREVIOUS names no other docent; `make test-upgrade` builds one");
        return;
    };
    let ours = docent_chaos::test_cluster::docent_binary().unwrap();
    let mut lab =
        TestCluster::start(&TestClusterOptions { binary: Some(previous), ..TestClusterOptions::default() }).unwrap();
    seed_and_train(&lab);
    under_load(&mut lab, "upgrade", |lab, traffic, gateways| restart_all(lab, traffic, gateways, Some(&ours)));
    lab.run_cli(&["verify"]).unwrap();
    lab.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
    lab.kill_all_and_restart().unwrap();
}
