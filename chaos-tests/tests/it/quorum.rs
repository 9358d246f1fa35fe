//! Checks that events and queries keep working without a coordinator quorum, and that the coordinators recover
//! automatically.

use docent_chaos::acked_events::AckedEvents;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficReport, TrafficSpec};
use nix::sys::signal::Signal;
use serde_json::Value;
use std::panic::AssertUnwindSafe;
use std::time::Duration;

const LOAD: TrafficSpec = TrafficSpec {
    events_per_s: 45.0,
    batch_size: 3,
    queries_per_s: 20.0,
    page_size: 10,
    user_count: 300,
    item_count: 400,
};

/// Returns the duration of the coordinator outage, which is well beyond the three seconds after which a node counts as
/// down.
fn outage_duration() -> Duration {
    let seconds = std::env::var("DOCENT_OUTAGE_S")
        .ok()
        .map(|text| text.parse().expect("DOCENT_OUTAGE_S must be a number of seconds"));
    Duration::from_secs(seconds.unwrap_or(5))
}

/// Runs `outage` under load through every node. Then checks that a new model goes live and that no acknowledged event
/// is lost.
fn under_load(
    cluster: &mut TestCluster,
    acked_events: &mut AckedEvents,
    version: u64,
    outage: impl FnOnce(&mut TestCluster),
) {
    let gateways = GatewayPool::new(&cluster.addresses());
    let name = format!("outage-{version}");
    let traffic = TrafficGenerator::new(&name, &gateways, LOAD);
    let report = std::thread::scope(|scope| {
        let running = scope.spawn(|| traffic.run());
        let outcome = std::panic::catch_unwind(AssertUnwindSafe(|| outage(cluster)));
        traffic.stop();
        let report = running.join().unwrap().unwrap();
        outcome.unwrap();
        report
    });
    let TrafficReport { queries, events, failed_attempts, .. } = &report;
    assert!(queries.failures.is_empty() && events.failures.is_empty() && failed_attempts.is_empty(), "{report:#?}");
    assert!(
        queries.latencies.len() > 50 && events.latencies.len() > 50,
        "the workload sent too few requests: {report:#?}"
    );
    let seed = version.to_string();
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--seed", &seed, "--wait"]).unwrap();
    acked_events.merge(std::mem::take(&mut *traffic.acked_events()));
    acked_events.audit(cluster).unwrap();
    for i in 0..cluster.nodes.len() {
        let response: Value = cluster.client(i).recommend("u7", 5).unwrap();
        assert_eq!(response["model"]["version"], version, "node {i}: {response}");
    }
}

/// First pauses all three coordinators, and then kills two of them. Set `DOCENT_OUTAGE_S=60` for the full-length test.
#[test]
fn losing_the_coordinator_quorum_fails_no_event_or_query_and_heals_automatically() {
    let mut cluster = TestCluster::start(&TestClusterOptions::default()).unwrap();
    let addresses = cluster.addresses();
    let gateways = GatewayPool::new(&addresses);
    let traffic = TrafficGenerator::new("before", &gateways, LOAD);
    traffic.seed_histories(&cluster.client(0), 8).unwrap();
    let mut acked_events = std::mem::take(&mut *traffic.acked_events());
    cluster.run_cli(&["train", "--dim", "8", "--epochs", "2", "--holdout", "0", "--wait"]).unwrap();
    under_load(&mut cluster, &mut acked_events, 2, |cluster| {
        cluster.coordinators.iter().try_for_each(|member| member.signal(Signal::SIGSTOP)).unwrap();
        std::thread::sleep(outage_duration()); // the outage itself
        cluster.coordinators.iter().try_for_each(|member| member.signal(Signal::SIGCONT)).unwrap();
    });
    under_load(&mut cluster, &mut acked_events, 3, |cluster| {
        cluster.coordinators[..2].iter_mut().try_for_each(|member| member.kill()).unwrap();
        std::thread::sleep(outage_duration()); // the outage itself
        cluster.coordinators[..2].iter_mut().try_for_each(|member| member.start()).unwrap();
    });
}
