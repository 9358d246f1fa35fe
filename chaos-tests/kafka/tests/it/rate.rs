//! The benchmark of `bench/run kafka`: the connector beside `docent import jsonl`, on the same events and in turns.
//!
//! It is a test because only tests may link the mock brokers. It checks the counts, and only prints the times.

use super::fixture::{Connector, MockKafka, connector_command, numbered_event};
use crate::support::start_cluster;
use docent_chaos::test_cluster::TestCluster;
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use std::process::Command;
use std::time::{Duration, Instant};

/// The events of one partition. They must stay below the 5 MiB that a mock broker keeps of it.
const EVENTS_PER_PARTITION: usize = 40_000;
const RUN_TIMEOUT: Duration = Duration::from_secs(1_800);

/// The cost of one run.
struct RunCost {
    /// From the start of the process to its exit. For the connector this includes 3 s that the brokers wait for more
    /// members of a new group.
    process_seconds: f64,
    /// The time that the command itself reports, from when it begins to read.
    reading_seconds: f64,
    client_cpu_seconds: f64,
    cluster_cpu_seconds: f64,
}

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}

fn exited_children_cpu_seconds() -> f64 {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN).unwrap();
    (usage.user_time() + usage.system_time()).num_milliseconds() as f64 / 1e3
}

/// Runs a command against a new cluster, which must accept `event_count` events.
fn measure(name: &str, event_count: usize, prepare: impl FnOnce(&TestCluster) -> Command) -> RunCost {
    let cluster = start_cluster();
    let mut command = prepare(&cluster);
    let cluster_cpu_before = cluster.cpu_seconds().unwrap();
    let client_cpu_before = exited_children_cpu_seconds();
    let started = Instant::now();
    let exit = Connector::spawn(&mut command).wait_at_most(RUN_TIMEOUT);
    let process_seconds = started.elapsed().as_secs_f64();

    let summary = exit.summary.pointer("/sources/0").unwrap_or(&exit.summary);
    assert!(exit.code == Some(0) && summary["accepted"] == event_count, "{summary}\n{}", exit.log);
    let cost = RunCost {
        process_seconds,
        reading_seconds: summary["seconds"].as_f64().unwrap(),
        client_cpu_seconds: exited_children_cpu_seconds() - client_cpu_before,
        cluster_cpu_seconds: cluster.cpu_seconds().unwrap() - cluster_cpu_before,
    };
    println!(
        "{name}: {:.0} events/s; {:.1} s in all, {:.1} s reading; CPU {:.1} s in the command, {:.1} s in the cluster",
        event_count as f64 / cost.reading_seconds,
        cost.process_seconds,
        cost.reading_seconds,
        cost.client_cpu_seconds,
        cost.cluster_cpu_seconds,
    );
    cost
}

/// Prints the connector's rate as a share of the import's. Each pair holds the costs of an import and of a connector.
fn print_ratio(label: &str, pairs: &[(RunCost, RunCost)], seconds: fn(&RunCost) -> f64) {
    let mut ratios: Vec<f64> = pairs.iter().map(|(import, connector)| seconds(import) / seconds(connector)).collect();
    ratios.sort_by(f64::total_cmp);
    let median = (ratios[(ratios.len() - 1) / 2] + ratios[ratios.len() / 2]) / 2.0;
    println!(
        "connector / import, {label}: median {median:.2}, from {:.2} to {:.2}",
        ratios[0],
        ratios[ratios.len() - 1]
    );
}

#[test]
#[ignore = "a benchmark; run `bench/run kafka`"]
fn the_connector_beside_an_import() {
    let event_count = setting("DOCENT_EVENTS", 2_000_000);
    let partition_count = event_count.div_ceil(EVENTS_PER_PARTITION).max(6);
    let kafka = MockKafka::start(1, &[("clicks", partition_count as i32)]);
    let mut lines = String::new();
    for number in 0..event_count {
        let line = numbered_event(number as i64).to_string();
        kafka.send("clicks", (number % partition_count) as i32, &line);
        lines += &(line + "\n");
    }
    kafka.flush();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, lines).unwrap();

    let mut pairs = Vec::new();
    for round in 0..setting("DOCENT_ROUNDS", 5) {
        let import = measure("import", event_count, |cluster| {
            cluster.cli_command(&["import", "jsonl", file.path().to_str().unwrap(), "--output", "json"]).unwrap()
        });
        let connector = measure("connector", event_count, |cluster| {
            connector_command(cluster, &kafka.address(), &format!("clicks --until-end --group round-{round}"))
        });
        pairs.push((import, connector));
    }
    print_ratio("events per second of the process", &pairs, |cost| cost.process_seconds);
    print_ratio("events per second of reading", &pairs, |cost| cost.reading_seconds);
    print_ratio("events per CPU second of the command", &pairs, |cost| cost.client_cpu_seconds);
    print_ratio("events per CPU second in all", &pairs, |cost| cost.client_cpu_seconds + cost.cluster_cpu_seconds);
}
