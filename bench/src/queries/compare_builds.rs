//! `--against BINARY`: compares the cost of a query between this build and another one.
//!
//! Two clusters get the same events and train models with the same settings. They are then measured alternately. Two
//! closed-loop clients measure the CPU time per query, and a fixed-rate load measures latency.

use crate::cpu_usage::{CpuUsage, load_average, median};
use crate::datasets::DatasetSplit;
use crate::queries::catalog_size::GeneratedCatalog;
use crate::queries::{QueryBenchArgs, query_and_validate};
use anyhow::{Context, Result, ensure};
use docent_chaos::credentials;
use docent_chaos::item_lists;
use docent_chaos::jobs;
use docent_chaos::load::{open_loop, send_on_schedule};
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The models to compare, with their `docent train` flags. Few epochs suffice: query cost does not depend on model
/// quality.
const MODELS: [(&str, &str); 4] = [
    ("ials 64", "--algorithm ials --dim 64 --epochs 2 --holdout 0"),
    ("ials 256", "--algorithm ials --dim 256 --epochs 2 --holdout 0"),
    ("graph", "--algorithm graph --holdout 0"),
    ("blend", "--algorithm blend --blend-with ials --dim 64 --epochs 2"),
];
/// The number of closed-loop clients, each of which sends its next query as soon as it has a response.
const CLIENTS: usize = 2;
/// Duration of each kind of load on one cluster before switching to the other.
const SAMPLE_DURATION: Duration = Duration::from_secs(5);

/// The measurements of one cluster in one round.
struct QueryCostSample {
    cpu_ms: f64,
    p99_ms: f64,
}

pub(crate) fn run(args: &QueryBenchArgs, other: &Path, dir: &Path) -> Result<()> {
    ensure!(other.is_file(), "--against {}: no such file", other.display());
    let names = MODELS.map(|(name, _)| name);
    let unknown = args.models.iter().find(|model| !names.contains(&model.as_str()));
    ensure!(unknown.is_none(), "--models {}: the known models are {}", args.models.join(","), names.join(","));
    let ours = TestCluster::start(&TestClusterOptions::default())?;
    let theirs =
        ours.start_another(&TestClusterOptions { binary: Some(other.to_owned()), ..TestClusterOptions::default() })?;
    let builds = [(&theirs, other.to_owned()), (&ours, test_cluster::docent_binary()?)];
    let users = import_dataset(args, dir, &builds)?;
    println!("CPU-ms per query over all members, and p99 latency at {}/s; {} rounds, medians", args.rate, args.repeats);
    println!("             {:>24}   {:>24}   ratio of CPU (min to max)   of p99", other.display(), "this build");
    for (name, flags) in MODELS {
        if !args.models.is_empty() && !args.models.iter().any(|selected| selected == name) {
            continue;
        }
        for (cluster, program) in &builds {
            let mut train = vec!["train", "--wait", "--force", "--seed", "1"];
            train.extend(flags.split(' '));
            run_cli(cluster, program, &train)?;
            jobs::wait_until_idle(cluster)?;
        }
        let mut their_samples = Vec::new();
        let mut our_samples = Vec::new();
        for round in 0..args.repeats {
            // Alternate the order, so that neither build always runs first.
            if round.is_multiple_of(2) {
                their_samples.push(measure_sample(args, &theirs, &users)?);
                our_samples.push(measure_sample(args, &ours, &users)?);
            } else {
                our_samples.push(measure_sample(args, &ours, &users)?);
                their_samples.push(measure_sample(args, &theirs, &users)?);
            }
        }
        print_comparison(name, &their_samples, &our_samples);
    }
    println!("load average {}", load_average());
    Ok(())
}

/// Imports the same data into every cluster and returns the users who have a history.
pub(crate) fn import_dataset(
    args: &QueryBenchArgs,
    dir: &Path,
    builds: &[(&TestCluster, PathBuf)],
) -> Result<Vec<String>> {
    let Some(items) = args.items else {
        let split = DatasetSplit::gowalla_or_generated(dir, args.generated)?;
        println!("{}; three coordinators and three nodes per cluster, RF 3", split.name);
        let file = split.train.to_str().context("path is not UTF-8")?;
        for (cluster, program) in builds {
            run_cli(cluster, program, &["import", "adjacency", file])?;
        }
        return Ok(item_lists::read(&split.train)?.into_keys().collect());
    };
    println!("{items} generated items; three coordinators and three nodes per cluster, RF 3");
    let out = GeneratedCatalog::generate(dir, items)?.dir.display().to_string();
    for (cluster, program) in builds {
        run_cli(cluster, program, &["import", "items", &format!("{out}/items.jsonl")])?;
        run_cli(cluster, program, &["import", "jsonl", &format!("{out}/events.jsonl")])?;
    }
    let events = std::fs::read_to_string(format!("{out}/events.jsonl"))?;
    let users: BTreeSet<String> = events.lines().filter_map(parse_user_id).collect();
    Ok(users.into_iter().collect())
}

fn parse_user_id(event_json: &str) -> Option<String> {
    let event: serde_json::Value = serde_json::from_str(event_json).ok()?;
    event["user_id"].as_str().map(str::to_owned)
}

/// Runs a build's own CLI against its cluster, because the CLI of another build may be incompatible with its API.
pub(crate) fn run_cli(cluster: &TestCluster, program: &Path, arguments: &[&str]) -> Result<()> {
    let output = credentials::direct_cli_to(Command::new(program).args(arguments), &cluster.addresses()).output()?;
    ensure!(
        output.status.success(),
        "{} {arguments:?}: {}",
        program.display(),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(())
}

fn measure_sample(args: &QueryBenchArgs, cluster: &TestCluster, users: &[String]) -> Result<QueryCostSample> {
    let clients: Vec<_> = (0..cluster.nodes.len()).map(|node| cluster.client(node)).collect();
    let send_query =
        |number: usize| query_and_validate(&clients[number % clients.len()], &users[number * 7_919 % users.len()]);
    let cpu_ms = measure_cpu_ms(cluster, SAMPLE_DURATION, send_query)?;
    let load = open_loop(args.rate, SAMPLE_DURATION, send_query)?;
    let failure = load.failures.first();
    ensure!(failure.is_none(), "a query failed: {}", failure.map_or("", String::as_str));
    Ok(QueryCostSample { cpu_ms, p99_ms: load.percentile_ms(0.99) })
}

/// Returns the CPU milliseconds per query, summed over all members, under closed-loop load.
pub(crate) fn measure_cpu_ms(
    cluster: &TestCluster,
    duration: Duration,
    send_query: impl Fn(usize) -> Result<()> + Sync,
) -> Result<f64> {
    let before = CpuUsage::measure(cluster)?;
    let end = Instant::now() + duration;
    let next_number = AtomicUsize::new(0);
    let next_request = || {
        let now = Instant::now();
        (now < end).then(|| (next_number.fetch_add(1, Ordering::Relaxed), now))
    };
    let load = send_on_schedule(CLIENTS, next_request, send_query)?;
    let cpu_seconds = CpuUsage::measure(cluster)?.since(&before).member_seconds();
    ensure!(load.failures.is_empty(), "a query failed: {}", load.failures[0]);
    Ok(cpu_seconds / load.latencies.len() as f64 * 1e3)
}

/// Prints the medians of both builds, and the median of their ratios within each round.
fn print_comparison(name: &str, theirs: &[QueryCostSample], ours: &[QueryCostSample]) {
    let mut cpu_ratios = Vec::new();
    let mut p99_ratios = Vec::new();
    for (their_sample, our_sample) in theirs.iter().zip(ours) {
        cpu_ratios.push(our_sample.cpu_ms / their_sample.cpu_ms);
        p99_ratios.push(our_sample.p99_ms / their_sample.p99_ms);
    }
    let cpu_spread = Percentiles::new(cpu_ratios.iter().copied());
    println!(
        "{name:<12} {}   {}   {:.2} ({:.2} to {:.2})   {:.2}",
        format_medians(theirs),
        format_medians(ours),
        median(&cpu_ratios),
        cpu_spread.quantile(0.0),
        cpu_spread.quantile(1.0),
        median(&p99_ratios),
    );
}

fn format_medians(samples: &[QueryCostSample]) -> String {
    let cpu_ms: Vec<f64> = samples.iter().map(|sample| sample.cpu_ms).collect();
    let p99_ms: Vec<f64> = samples.iter().map(|sample| sample.p99_ms).collect();
    format!("{:>12.2} ms {:>6.1} ms", median(&cpu_ms), median(&p99_ms))
}
