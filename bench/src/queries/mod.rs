//! `bench/run queries`: measures the import, idle and query cost of a three-node cluster, and prints
//! the commands it ran.
//!
//! The run fails if it misses an acceptance threshold: 100 us of CPU per event, 15 % of a core when idle, and no failed
//! queries. These flags select other benchmarks instead:
//!
//! - `--catalog` compares the cost of an event across catalog sizes.
//! - `--rules` measures the overhead of filters, boosts and caps.
//! - `--everything` measures the overhead of the hybrid model, context and re-ranking.

mod all_features;
mod business_rules;
mod catalog_size;

use crate::cpu_usage::{CpuUsage, load_average, median};
use crate::datasets::DatasetSplit;
use anyhow::{Context, Result, bail, ensure};
use docent_chaos::client::NodeClient;
use docent_chaos::item_lists;
use docent_chaos::load::open_loop;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};

/// The limit on CPU microseconds per event, summed over all members and the client.
const MAX_EVENT_CPU_US: f64 = 100.0;
/// The limit on idle CPU usage as a percentage of one core, summed over all six processes.
const MAX_IDLE_PERCENT: f64 = 15.0;
/// How long to keep measuring after an import, because compaction, snapshots and the final counts are part of its cost.
const COMPACTION_WAIT: Duration = Duration::from_secs(20);

/// Measures a cluster of three coordinators and three nodes on this machine.
#[derive(Debug, clap::Args)]
pub(crate) struct QueryBenchArgs {
    /// Number of rounds; each import uses a new cluster
    #[arg(long, default_value_t = 3)]
    repeats: usize,
    /// Duration of the idle measurement
    #[arg(long, default_value_t = 60)]
    idle_seconds: u64,
    /// Queries per second
    #[arg(long, default_value_t = 100.0)]
    rate: f64,
    /// Duration of the query load on each node
    #[arg(long, default_value_t = 30)]
    query_seconds: u64,
    /// Use generated data even if gowalla is available; the acceptance thresholds do not apply to it
    #[arg(long)]
    generated: bool,
    /// Send the load to a new collection of this name, instead of the default one
    #[arg(long, value_name = "NAME", conflicts_with_all = ["catalog", "rules", "everything"])]
    collection: Option<String>,
    /// Only compare the cost of an event across these catalog sizes, relative to the first, such as 41000,1000000
    #[arg(long, value_delimiter = ',', value_name = "ITEMS,...", conflicts_with = "generated")]
    catalog: Vec<u64>,
    /// Only compare the CPU time of queries with filters, boosts and caps with that of plain queries
    #[arg(long, conflicts_with = "catalog")]
    rules: bool,
    /// Only compare the hybrid model, using context and all re-ranking options, with plain ials
    #[arg(long, conflicts_with_all = ["catalog", "rules"])]
    everything: bool,
    /// With --everything: additional flags for training the hybrid model
    #[arg(long, requires = "everything", allow_hyphen_values = true, value_name = "FLAGS")]
    train_args: Option<String>,
    /// With --rules: use generated data with this many items
    #[arg(long, requires = "rules")]
    items: Option<u64>,
}

/// Runs the benchmark and prints its results.
pub(crate) fn run_command(args: QueryBenchArgs) -> Result<()> {
    ensure!(args.repeats > 0, "--repeats must be above 0");
    let dir = tempfile::Builder::new().prefix("docent-bench-").tempdir()?;
    if !args.catalog.is_empty() {
        return catalog_size::run(&args, dir.path());
    }
    if args.everything {
        return all_features::run(&args, dir.path());
    }
    if args.rules {
        return business_rules::run(&args, dir.path());
    }
    let split = DatasetSplit::gowalla_or_generated(dir.path(), args.generated)?;
    println!("{}: three coordinators, three nodes, RF 3, all on this machine", split.name);
    let mut problems = Vec::new();
    let cluster = measure_imports(&args, &split, &mut problems)?;
    measure_idle(&args, &cluster, &mut problems)?;
    measure_queries(&args, &cluster, &split, &mut problems)?;
    for line in cluster.logged_problems() {
        println!("problem in a log: {line}");
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

/// Measures an import into a new cluster in each round, and returns the last cluster.
fn measure_imports(args: &QueryBenchArgs, split: &DatasetSplit, problems: &mut Vec<String>) -> Result<TestCluster> {
    println!("\nimport: docent import adjacency {}", split.train.display());
    let mut rates = Vec::new();
    let mut costs = Vec::new();
    let mut last_cluster = None;
    for repeat in 1..=args.repeats {
        drop(last_cluster.take()); // Two running clusters would compete for the CPU.
        let options = TestClusterOptions { collection: args.collection.clone(), ..TestClusterOptions::default() };
        let cluster = TestCluster::start(&options)?;
        let (rate, cost) = measure_import(&cluster, split, repeat)?;
        rates.push(rate);
        costs.push(cost);
        last_cluster = Some(cluster);
    }
    let cost = median(&costs);
    println!(
        "  median: {:.0} events/s (target 20,000), {cost:.1} CPU-us per event (at most {MAX_EVENT_CPU_US})",
        median(&rates)
    );
    if split.is_gowalla && cost > MAX_EVENT_CPU_US {
        problems.push(format!("an event costs {cost:.1} us of CPU, more than {MAX_EVENT_CPU_US}"));
    }
    last_cluster.context("no import was measured")
}

/// Measures one import. Returns events per second, and CPU microseconds per event including the background work.
fn measure_import(cluster: &TestCluster, split: &DatasetSplit, repeat: usize) -> Result<(f64, f64)> {
    let before = CpuUsage::measure(cluster)?;
    let start = Instant::now();
    let events = import_events(cluster, "adjacency", &split.train)?;
    let elapsed_s = start.elapsed().as_secs_f64();
    let usage = CpuUsage::measure(cluster)?.since(&before);
    std::thread::sleep(COMPACTION_WAIT);
    let usage_with_compaction = CpuUsage::measure(cluster)?.since(&before);
    let per_event = |cost: &CpuUsage| cost.total_seconds() / events * 1e6;
    println!(
        "  {repeat}: {events} events in {elapsed_s:.1} s: {:.0} events/s; {:.1} CPU-us per event, {:.1} with {} s after it; load average {}",
        events / elapsed_s,
        per_event(&usage),
        per_event(&usage_with_compaction),
        COMPACTION_WAIT.as_secs(),
        load_average(),
    );
    println!("     CPU seconds: {}", usage.format_by_process());
    Ok((events / elapsed_s, per_event(&usage_with_compaction)))
}

/// Imports the events in a file and returns how many of them are stored.
fn import_events(cluster: &TestCluster, file_format: &str, file: &Path) -> Result<f64> {
    let file = file.to_str().context("path is not UTF-8")?;
    let report: Value = serde_json::from_str(&cluster.run_cli(&["--output", "json", "import", file_format, file])?)?;
    // A batch is resent if its response was lost. Its events are then stored but reported as duplicates.
    let count =
        |outcome: &str| report["sources"][0][outcome].as_u64().with_context(|| format!("no {outcome} in {report}"));
    Ok((count("accepted")? + count("duplicate")?) as f64)
}

fn measure_idle(args: &QueryBenchArgs, cluster: &TestCluster, problems: &mut Vec<String>) -> Result<()> {
    println!("\nidle: utime + stime of all six processes over {} s without requests", args.idle_seconds);
    let before = CpuUsage::measure(cluster)?;
    let start = Instant::now();
    std::thread::sleep(Duration::from_secs(args.idle_seconds));
    let usage = CpuUsage::measure(cluster)?.since(&before);
    let elapsed_s = start.elapsed().as_secs_f64();
    let percent = usage.member_seconds() / elapsed_s * 100.0;
    println!("  {percent:.1} % of one core (under {MAX_IDLE_PERCENT}); load average {}", load_average());
    println!("     CPU seconds: {}", usage.format_by_process());
    if percent >= MAX_IDLE_PERCENT {
        problems.push(format!("the idle cluster uses {percent:.1} % of a core; the limit is {MAX_IDLE_PERCENT} %"));
    }
    Ok(())
}

fn measure_queries(
    args: &QueryBenchArgs,
    cluster: &TestCluster,
    split: &DatasetSplit,
    problems: &mut Vec<String>,
) -> Result<()> {
    let start = Instant::now();
    cluster.run_cli(&["train", "--wait", "--dim", "64", "--epochs", "4", "--holdout", "0", "--seed", "1"])?;
    let train_s = start.elapsed().as_secs_f64();
    println!("\nqueries: docent train --wait --dim 64 --epochs 4 --holdout 0 --seed 1 ({train_s:.1} s), then");
    println!(
        "  POST /v1/recommend {{\"user_id\": U, \"n\": 10}} at {}/s on a fixed schedule, {} s per node, cycling through the users",
        args.rate, args.query_seconds
    );
    let users: Vec<String> = item_lists::read(&split.train)?.into_keys().collect();
    for (index, node) in cluster.nodes.iter().enumerate() {
        let client = cluster.client(index);
        let before = CpuUsage::measure(cluster)?;
        let send_query =
            |number: usize| query_and_validate(&client, &users[(number * 7_919 + index * 101) % users.len()]);
        let outcome = open_loop(args.rate, Duration::from_secs(args.query_seconds), send_query)?;
        let query_count = outcome.latencies.len() + outcome.failures.len();
        println!(
            "  {}: p50 {:.1} ms, p99 {:.1} ms, max {:.1} ms; {} of {query_count} failed; {:.2} CPU-ms per query in the cluster; longest send delay {:.1} ms; load average {}",
            node.name,
            outcome.percentile_ms(0.5),
            outcome.percentile_ms(0.99),
            outcome.percentile_ms(1.0),
            outcome.failures.len(),
            CpuUsage::measure(cluster)?.since(&before).member_seconds() / query_count as f64 * 1e3,
            outcome.max_send_delay.as_secs_f64() * 1e3,
            load_average(),
        );
        if let Some(failure) = outcome.failures.first() {
            problems.push(format!(
                "{} queries through {} failed, such as: {failure}",
                outcome.failures.len(),
                node.name
            ));
        }
    }
    Ok(())
}

/// Sends one query. Fails unless it returns 10 items, is personalized, and every queried shard responded.
pub(crate) fn query_and_validate(client: &NodeClient, user: &str) -> Result<()> {
    let response = client.recommend_with(json!({ "user_id": user, "n": 10 }))?;
    let items = response["items"].as_array().map_or(0, Vec::len);
    ensure!(items == 10, "{items} of 10 items");
    ensure!(response["coverage"]["asked"] == response["coverage"]["answered"], "partial: {}", response["coverage"]);
    ensure!(response["items"][0]["source"] != "popular", "the response is not personalized: {response}");
    Ok(())
}
