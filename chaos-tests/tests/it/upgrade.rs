//! Tests a rolling restart, and a rolling upgrade from another Docent binary with the same data format. Each member in
//! turn is stopped with SIGTERM and restarted under load. No query or event may fail, and no acknowledged write may be
//! lost.

use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::grpc::BlockingClient;
use docent_chaos::leaders::{self, GaugesByGroup};
use docent_chaos::load::{LoadResult, open_loop_while};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficReport, TrafficSpec};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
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
const FAILOVER_QUERIES_PER_S: f64 = 30.0;
/// The number of events to acknowledge between two restarts, which ensures that there is load during all of them.
const EVENTS_BETWEEN_RESTARTS: usize = 45;
/// A timeout far longer than a restart takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

/// Sends queries until `is_stopped` is set. The client is not notified of restarts and relies on its own failover.
fn query_with_failover(addresses: &[String], is_stopped: &AtomicBool) -> anyhow::Result<LoadResult> {
    let client = BlockingClient::new(addresses, Duration::from_secs(30));
    open_loop_while(
        FAILOVER_QUERIES_PER_S,
        60,
        |_| !is_stopped.load(Ordering::SeqCst),
        |number| {
            let response = client.recommend(&format!("u{}", number % LOAD.user_count), LOAD.page_size as u32)?;
            anyhow::ensure!(response.items.len() == LOAD.page_size, "the page is incomplete: {response:?}");
            Ok(())
        },
    )
}

/// Runs `change` under load. Asserts that no query or event fails, and that every acknowledged event is stored.
fn under_load(
    cluster: &mut TestCluster,
    name: &str,
    change: impl FnOnce(&mut TestCluster, &TrafficGenerator<'_>, &GatewayPool),
) {
    let addresses = cluster.addresses();
    let gateways = GatewayPool::new(&addresses);
    let is_stopped = AtomicBool::new(false);
    let traffic = TrafficGenerator::new(name, &gateways, LOAD);
    let start = Instant::now();
    let (report, failover_result) = std::thread::scope(|scope| {
        let running = scope.spawn(|| traffic.run());
        let failover_result = scope.spawn(|| query_with_failover(&addresses, &is_stopped));
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| change(cluster, &traffic, &gateways)));
        traffic.stop();
        is_stopped.store(true, Ordering::SeqCst);
        let report = running.join().unwrap().unwrap();
        let failover_result = failover_result.join().unwrap().unwrap();
        outcome.unwrap();
        (report, failover_result)
    });
    let TrafficReport { queries, events, failed_attempts, non_personalized, .. } = &report;
    println!(
        "{name}: {:.0} s; {} queries ({non_personalized} not personalized, p99 {:.0} ms, max {:.0} ms), {} from failover clients, {} \
         events acked in batches (p99 {:.0} ms, max {:.0} ms), {} failed attempts",
        start.elapsed().as_secs_f64(),
        queries.latencies.len(),
        queries.percentile_ms(0.99),
        queries.percentile_ms(1.0),
        failover_result.latencies.len(),
        traffic.acked_events().acked_count(),
        events.percentile_ms(0.99),
        events.percentile_ms(1.0),
        failed_attempts.len(),
    );
    let failures: Vec<&String> =
        queries.failures.iter().chain(&events.failures).chain(&failover_result.failures).collect();
    assert!(
        failures.is_empty() && failed_attempts.is_empty(),
        "{failures:#?}\n{failed_attempts:#?}\n{}",
        cluster.log_tails(10)
    );
    assert!(
        queries.latencies.len() > 50 && events.latencies.len() > 50,
        "the workload sent too few requests: {report:#?}"
    );
    traffic.acked_events().audit_with_prefix(cluster, name).unwrap();
}

/// Waits until a further fixed number of events has been acknowledged.
fn wait_for_more_acks(traffic: &TrafficGenerator<'_>) {
    let wanted = traffic.acked_events().acked_count() + EVENTS_BETWEEN_RESTARTS;
    let start = Instant::now();
    while traffic.acked_events().acked_count() < wanted {
        assert!(start.elapsed() < WAIT_TIMEOUT, "timed out waiting for more events to be acknowledged");
        std::thread::sleep(Duration::from_millis(20)); // between looks at what the clients have
    }
}

fn replica_gauges(cluster: &TestCluster, index: usize) -> GaugesByGroup {
    leaders::fetch_replica_gauges(&cluster.client(index)).unwrap()
}

/// Stops a node with SIGTERM, restarts it from `binary` if given, and waits until it is ready, as a deployment tool
/// would. Asserts that the ready node has applied everything that the others had applied when it started, and serves
/// the live model.
fn restart_node(cluster: &mut TestCluster, gateways: &GatewayPool, index: usize, binary: Option<&Path>) {
    gateways.mark_down(index);
    let start = Instant::now();
    let status = cluster.nodes[index].terminate().unwrap();
    let shutdown_time = start.elapsed();
    let log = cluster.nodes[index].log_tail(40);
    assert!(status.code() == Some(0) && !log.contains("did not shut down cleanly"), "{status}\n{log}");
    if let Some(binary) = binary {
        cluster.nodes[index].binary = binary.to_owned();
    }
    let others: Vec<GaugesByGroup> =
        (0..cluster.nodes.len()).filter(|other| *other != index).map(|other| replica_gauges(cluster, other)).collect();
    cluster.nodes[index].start().unwrap();
    cluster.wait_ready(WAIT_TIMEOUT).unwrap();
    let own = replica_gauges(cluster, index);
    assert!(leaders::has_caught_up(&own, &others), "the node is ready but has not caught up: {own:?}\n{others:?}");
    let response = cluster.client(index).recommend("u5", 10).unwrap();
    assert!(
        response["model"]["version"] == 1 && response["coverage"]["asked"] == response["coverage"]["answered"],
        "{response}"
    );
    let startup_time = start.elapsed() - shutdown_time;
    println!("node {}: stopped in {shutdown_time:.1?}, ready {startup_time:.1?} later", index + 1);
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
        wait_for_more_acks(traffic);
        restart_node(cluster, gateways, index, binary);
    }
    for index in 0..cluster.coordinators.len() {
        wait_for_more_acks(traffic);
        restart_coordinator(cluster, index, binary);
    }
    wait_for_more_acks(traffic);
}

fn restart_coordinator(cluster: &mut TestCluster, index: usize, binary: Option<&Path>) {
    let member = &mut cluster.coordinators[index];
    let count_starts = |log: String| log.matches("coordinator started").count();
    let status = member.terminate().unwrap();
    assert_eq!(status.code(), Some(0), "{}", member.log_tail(40));
    if let Some(binary) = binary {
        member.binary = binary.to_owned();
    }
    let before = count_starts(member.log_tail(usize::MAX));
    member.start().unwrap();
    let start = Instant::now();
    while count_starts(cluster.coordinators[index].log_tail(usize::MAX)) == before {
        assert!(start.elapsed() < WAIT_TIMEOUT, "{}", cluster.coordinators[index].log_tail(20));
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
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    seed_and_train(&cluster);
    under_load(&mut cluster, "restart", |cluster, traffic, gateways| restart_all(cluster, traffic, gateways, None));
    cluster.run_cli(&["verify"]).unwrap();
}

/// `make test-upgrade PREV=...` builds the previous binary and passes its path in `DOCENT_PREVIOUS`.
#[test]
fn a_rolling_upgrade_under_load_fails_no_query_and_no_event() {
    let Some(previous) = std::env::var_os("DOCENT_PREVIOUS").map(PathBuf::from) else {
        println!("SKIPPED: DOCENT_PREVIOUS names no other docent; `make test-upgrade` builds one");
        return;
    };
    let ours = docent_chaos::test_cluster::docent_binary().unwrap();
    let mut cluster =
        TestCluster::start(&TestClusterOptions { binary: Some(previous), ..TestClusterOptions::default() }).unwrap();
    seed_and_train(&cluster);
    under_load(&mut cluster, "upgrade", |cluster, traffic, gateways| {
        restart_all(cluster, traffic, gateways, Some(&ours))
    });
    cluster.run_cli(&["verify"]).unwrap();
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
    cluster.kill_all_and_restart().unwrap();
}
