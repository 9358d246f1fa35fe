//! `--against BINARY`: compares the cost of a query between this build and another one.
//!
//! Two clusters get the same events and train models with the same settings. They are then measured alternately. Two
//! closed-loop clients measure the CPU time per query, and a fixed-rate load measures latency.

use crate::cpu_usage::{CpuUsage, load_average, median};
use crate::datasets::DatasetSplit;
use crate::queries::catalog_size::GeneratedCatalog;
use crate::queries::{QueryBenchArgs, query_and_validate};
use anyhow::{Context, Result, ensure};
use docent_chaos::item_lists;
use docent_chaos::jobs;
use docent_chaos::load::{open_loop, send_on_schedule};
use docent_chaos::percentiles::Percentiles;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use std::path::Path;
use std::process::Command;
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

type SampleMetric = fn(&QueryCostSample) -> f64;

/// The measurements of one cluster in one round.
struct QueryCostSample {
    cpu_ms: f64,
    p99_ms: f64,
}

pub(crate) fn run(args: &QueryBenchArgs, other: &Path, dir: &Path) -> Result<()> {
    ensure!(other.is_file(), "--against {}: there is no such program", other.display());
    let names = MODELS.map(|(name, _)| name);
    let unknown = args.models.iter().find(|model| !names.contains(&model.as_str()));
    ensure!(unknown.is_none(), "--models {}: must be of {}", args.models.join(","), names.join(","));
    let ours = TestCluster::start(&TestClusterOptions::default())?;
    let theirs =
        ours.start_another(&TestClusterOptions { binary: Some(other.to_owned()), ..TestClusterOptions::default() })?;
    let labs = [(&theirs, other.to_owned()), (&ours, test_cluster::docent_binary()?)];
    let users = import_dataset(args, dir, &labs)?;
    println!(
        "CPU-ms of all members a query, and ms that 99 % wait at most at {}/s; {} rounds, medians",
        args.rate, args.repeats
    );
    println!("             {:>24}   {:>24}   ratio of CPU (least to most)   of p99", other.display(), "this build");
    for (name, flags) in
        MODELS.iter().filter(|(name, _)| args.models.is_empty() || args.models.iter().any(|wanted| wanted == name))
    {
        for (cluster, program) in &labs {
            let mut train = vec!["train", "--wait", "--force", "--seed", "1"];
            train.extend(flags.split(' '));
            run_cli(cluster, program, &train)?;
            jobs::wait_until_idle(cluster)?;
        }
        let mut rounds: Vec<[QueryCostSample; 2]> = Vec::new();
        for round in 0..args.repeats {
            let [a, b] = labs.each_ref().map(|(cluster, _)| *cluster);
            rounds.push(match round % 2 {
                0 => [measure_sample(args, a, &users)?, measure_sample(args, b, &users)?],
                _ => {
                    let last = measure_sample(args, b, &users)?;
                    [measure_sample(args, a, &users)?, last]
                }
            });
        }
        print_comparison(name, &rounds);
    }
    println!("load average {}", load_average());
    Ok(())
}

/// Imports the same data into every cluster and returns the users who have a history.
pub(crate) fn import_dataset(
    args: &QueryBenchArgs,
    dir: &Path,
    labs: &[(&TestCluster, std::path::PathBuf)],
) -> Result<Vec<String>> {
    let Some(items) = args.items else {
        let split = DatasetSplit::gowalla_or_generated(dir, args.generated)?;
        println!("{}; three coordinators and three nodes a cluster, RF 3", split.name);
        let file = split.train.to_str().context("path is not UTF-8")?;
        labs.iter().try_for_each(|(cluster, program)| run_cli(cluster, program, &["import", "adjacency", file]))?;
        return Ok(item_lists::read(&split.train)?.into_keys().collect());
    };
    println!("{items} generated items; three coordinators and three nodes a cluster, RF 3");
    let out = GeneratedCatalog::generate(dir, items)?.dir.display().to_string();
    for (cluster, program) in labs {
        run_cli(cluster, program, &["import", "items", &format!("{out}/items.jsonl")])?;
        run_cli(cluster, program, &["import", "jsonl", &format!("{out}/events.jsonl")])?;
    }
    let events = std::fs::read_to_string(format!("{out}/events.jsonl"))?;
    let user =
        |line: &str| serde_json::from_str::<serde_json::Value>(line).ok()?["user_id"].as_str().map(str::to_owned);
    Ok(events.lines().filter_map(user).collect::<std::collections::BTreeSet<_>>().into_iter().collect())
}

/// Runs a build's own CLI against its cluster, because the CLI of another build may be incompatible with its API.
fn run_cli(cluster: &TestCluster, program: &Path, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).env("DOCENT_NODES", cluster.addresses().join(",")).output()?;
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
    let ask =
        |number: usize| query_and_validate(&clients[number % clients.len()], &users[number * 7_919 % users.len()]);
    let cpu_ms = measure_cpu_ms(cluster, SAMPLE_DURATION, ask)?;
    let open = open_loop(args.rate, SAMPLE_DURATION, ask)?;
    let failure = open.failures.first();
    ensure!(failure.is_none(), "a query failed: {}", failure.map_or("", String::as_str));
    Ok(QueryCostSample { cpu_ms, p99_ms: open.percentile_ms(0.99) })
}

/// Returns the CPU milliseconds per query, summed over all members, under closed-loop load.
pub(crate) fn measure_cpu_ms(
    cluster: &TestCluster,
    span: Duration,
    ask: impl Fn(usize) -> Result<()> + Sync,
) -> Result<f64> {
    let before = CpuUsage::measure(cluster)?;
    let end = Instant::now() + span;
    let next = std::sync::atomic::AtomicUsize::new(0);
    let due = || {
        let now = Instant::now();
        (now < end).then(|| (next.fetch_add(1, std::sync::atomic::Ordering::Relaxed), now))
    };
    let closed = send_on_schedule(CLIENTS, due, ask)?;
    let spent = CpuUsage::measure(cluster)?.since(&before).member_seconds();
    ensure!(closed.failures.is_empty(), "a query failed: {}", closed.failures[0]);
    Ok(spent / closed.latencies.len() as f64 * 1e3)
}

fn print_comparison(name: &str, rounds: &[[QueryCostSample; 2]]) {
    let middle = |figure: fn(&QueryCostSample) -> f64, side: usize| {
        median(&rounds.iter().map(|round| figure(&round[side])).collect::<Vec<_>>())
    };
    let ratios = |figure: fn(&QueryCostSample) -> f64| {
        rounds.iter().map(move |[theirs, ours]| figure(ours) / figure(theirs)).collect::<Vec<_>>()
    };
    let (cpu, p99): (SampleMetric, SampleMetric) = (|turn| turn.cpu_ms, |turn| turn.p99_ms);
    let spread = Percentiles::new(ratios(cpu));
    println!(
        "{name:<12} {:>12.2} ms {:>6.1} ms   {:>12.2} ms {:>6.1} ms   {:.2} ({:.2} to {:.2})   {:.2}",
        middle(cpu, 0),
        middle(p99, 0),
        middle(cpu, 1),
        middle(p99, 1),
        median(&ratios(cpu)),
        spread.quantile(0.0),
        spread.quantile(1.0),
        median(&ratios(p99)),
    );
}
