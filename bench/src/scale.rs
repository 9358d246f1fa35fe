//! `docent-bench scale`: the cost of the default model on generated data of a given size.
//!
//! Each round starts a new cluster, imports the data, trains, and then sends queries on persistent connections. With
//! `--against`, two builds take turns, and the ratios of their costs are printed.

use crate::cpu_usage::{CpuUsage, load_average, median, min_and_max};
use crate::memory_usage;
use crate::queries::compare_builds::{measure_cpu_ms, run_cli};
use crate::queries::query_and_validate;
use anyhow::{Context, Result, ensure};
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::jobs;
use docent_chaos::load::{LoadResult, open_loop, open_loop_while};
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The duration of each kind of query load.
const QUERY_DURATION: Duration = Duration::from_secs(8);
/// The time after which the item shards have fetched the popularity counts of an import.
const POPULARITY_DELAY: Duration = Duration::from_secs(5);
/// One event in this many names a user to query, so active users are queried more often.
const EVENTS_PER_QUERIED_USER: usize = 97;
/// The maximum number of queries in progress while a job trains.
const MAX_QUERIES_DURING_TRAINING: usize = 16;
/// The metrics of the trained model that are printed, if it has them.
const MODEL_METRICS: [&str; 3] = ["ndcg@20", "candidates.recall", "candidates.vector_recall"];

#[derive(Debug, clap::Args)]
pub(crate) struct ScaleArgs {
    /// Number of users, and of items
    #[arg(long, default_value_t = 100_000)]
    size: u64,
    /// Number of events per user
    #[arg(long, default_value_t = 20)]
    events_per_user: u64,
    /// Number of nodes
    #[arg(long, default_value_t = 1)]
    nodes: usize,
    /// Replicas of each shard
    #[arg(long, default_value_t = 1)]
    replication: usize,
    /// Run this build with TLS and API keys for clients. The build of --against runs without them
    #[arg(long)]
    secure: bool,
    /// Number of training jobs in a row. With 0, the queries return popular items
    #[arg(long, default_value_t = 1)]
    jobs: u64,
    /// Queries per second while a job trains. Their CPU time counts as the job's
    #[arg(long, default_value_t = 0.0)]
    rate_during_training: f64,
    /// Queries per second at which latency is measured
    #[arg(long, default_value_t = 200.0)]
    rate: f64,
    /// Another build of docent to compare with
    #[arg(long, value_name = "BINARY")]
    against: Option<PathBuf>,
    /// Number of rounds
    #[arg(long, default_value_t = 3)]
    repeats: usize,
    /// Directory that keeps the generated data between runs. It must match --size and --events-per-user
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// The generated files, and the users to query.
struct GeneratedData {
    dir: PathBuf,
    event_count: usize,
    users: Vec<String>,
}

/// The figures of one build in one round, each with its name and unit.
type RoundFigures = Vec<(String, f64)>;

pub(crate) fn run_command(args: ScaleArgs) -> Result<()> {
    let ours = test_cluster::docent_binary()?;
    let temporary = tempfile::tempdir()?;
    let data = generate(&args, &ours, args.data.clone().unwrap_or_else(|| temporary.path().join("data")))?;
    println!(
        "{} users and items, {} events, {} node(s), {} replica(s) per shard",
        args.size, data.event_count, args.nodes, args.replication
    );

    let mut our_rounds = Vec::new();
    let mut their_rounds = Vec::new();
    for round in 0..args.repeats {
        // Alternate the order, so that neither build always runs first.
        let is_ours_first = round % 2 == 1;
        if is_ours_first {
            our_rounds.push(measure_round(&args, &ours, args.secure, &data)?);
        }
        if let Some(other) = &args.against {
            their_rounds.push(measure_round(&args, other, false, &data)?);
        }
        if !is_ours_first {
            our_rounds.push(measure_round(&args, &ours, args.secure, &data)?);
        }
    }
    print_summary(&our_rounds, &their_rounds);
    println!("load average {}", load_average());
    Ok(())
}

/// Generates the data in `dir`, unless it is there already.
fn generate(args: &ScaleArgs, program: &Path, dir: PathBuf) -> Result<GeneratedData> {
    if !dir.exists() {
        let size = args.size.to_string();
        let events = (args.size * args.events_per_user).to_string();
        let arguments =
            ["generate", "--users", &size, "--items", &size, "--events", &events, "--format", "csv", "--out"];
        let output = Command::new(program).args(arguments).arg(&dir).output()?;
        ensure!(output.status.success(), "cannot generate the data: {}", String::from_utf8_lossy(&output.stderr));
    }
    let mut event_count = 0;
    let mut users = Vec::new();
    for line in BufReader::new(File::open(dir.join("events.csv"))?).lines().skip(1) {
        if event_count % EVENTS_PER_QUERIED_USER == 0 {
            users.push(line?.split(',').nth(1).context("an event has no user id")?.to_owned());
        }
        event_count += 1;
    }
    ensure!(!users.is_empty(), "{} has no events", dir.display());
    Ok(GeneratedData { dir, event_count, users })
}

/// Runs `work` and waits until the nodes are idle again. Returns the CPU seconds that the members spent.
fn measure_cpu_seconds(cluster: &TestCluster, work: impl FnOnce() -> Result<()>) -> Result<f64> {
    let before = CpuUsage::measure(cluster)?;
    work()?;
    jobs::wait_until_idle(cluster)?;
    Ok(CpuUsage::measure(cluster)?.since(&before).member_seconds())
}

fn measure_round(args: &ScaleArgs, program: &Path, is_secure: bool, data: &GeneratedData) -> Result<RoundFigures> {
    println!("{}{}", program.display(), if is_secure { ", with TLS and keys" } else { "" });
    let cluster = TestCluster::start(&TestClusterOptions {
        nodes: args.nodes,
        coordinators: 1,
        replication: args.replication,
        is_secure,
        binary: Some(program.to_owned()),
        ..TestClusterOptions::default()
    })?;
    let clients: Vec<_> = (0..args.nodes).map(|node| cluster.client(node)).collect();
    let user_for = |number: usize| &data.users[number * 7_919 % data.users.len()];
    let mut figures = RoundFigures::new();

    let import_seconds = measure_cpu_seconds(&cluster, || import(&cluster, program, data))?;
    record(&mut figures, "import, CPU-us per event", import_seconds / data.event_count as f64 * 1e6);

    for job in 1..=args.jobs {
        let mib_before = memory_usage::reset_peaks(&cluster)?;
        let mut load = None;
        let cpu_seconds = measure_cpu_seconds(&cluster, || {
            let send_query = |number: usize| {
                let response = clients[number % clients.len()].recommend(user_for(number), 10)?;
                let problems = response["coverage"]["degraded"].as_array().map_or(0, Vec::len);
                ensure!(problems == 0, "degraded: {}", response["coverage"]);
                Ok(())
            };
            load = Some(train_under_load(&cluster, program, args.rate_during_training, send_query)?);
            Ok(())
        })?;
        let mib_at_peak = memory_usage::node_peaks(&cluster)?;
        let mib_added: Vec<f64> = mib_at_peak.iter().zip(mib_before).map(|(peak, before)| peak - before).collect();
        record(&mut figures, &format!("job {job}, CPU-s"), cpu_seconds);
        record(&mut figures, &format!("job {job}, peak MiB of a node"), min_and_max(&mib_at_peak).1);
        record(&mut figures, &format!("job {job}, MiB added to a node"), min_and_max(&mib_added).1);
        if let Some(load) = load.filter(|_| args.rate_during_training > 0.0) {
            let failures: BTreeSet<&String> = load.failures.iter().take(3).collect();
            println!("  {} queries succeeded and {} did not {failures:?}", load.latencies.len(), load.failures.len());
        }
        print_model(&cluster, job)?;
    }

    if args.jobs == 0 {
        std::thread::sleep(POPULARITY_DELAY);
    }
    let query = if args.jobs == 0 { query_without_model } else { query_and_validate };
    let send_query = |number: usize| query(&clients[number % clients.len()], user_for(number));
    record(&mut figures, "query, CPU-ms", measure_cpu_ms(&cluster, QUERY_DURATION, send_query)?);
    // These users were not queried before, so their model queries are not cached.
    let load = open_loop(args.rate, QUERY_DURATION, |number| send_query(data.users.len() / 2 + number))?;
    record(&mut figures, "query, p50 ms", load.percentile_ms(0.5));
    record(&mut figures, "query, p99 ms", load.percentile_ms(0.99));
    if let Some(failure) = load.failures.first() {
        println!("  {} queries failed at {} per second, for example: {failure}", load.failures.len(), args.rate);
    }
    Ok(figures)
}

fn query_without_model(client: &NodeClient, user: &str) -> Result<()> {
    let item_count = item_ids(&client.recommend(user, 10)?).len();
    ensure!(item_count == 10, "{item_count} of 10 items");
    Ok(())
}

fn record(figures: &mut RoundFigures, name: &str, value: f64) {
    println!("  {name:<32} {value:>10.3}");
    figures.push((name.to_owned(), value));
}

fn import(cluster: &TestCluster, program: &Path, data: &GeneratedData) -> Result<()> {
    for (kind, file) in [("items", "items.jsonl"), ("csv", "events.csv")] {
        let path = data.dir.join(file);
        run_cli(cluster, program, &["import", kind, path.to_str().context("the path is not UTF-8")?])?;
    }
    Ok(())
}

/// Trains the default model and makes it live, while `send_query` is called `rate` times per second.
fn train_under_load(
    cluster: &TestCluster,
    program: &Path,
    rate: f64,
    send_query: impl Fn(usize) -> Result<()> + Sync,
) -> Result<LoadResult> {
    let is_training = AtomicBool::new(rate > 0.0);
    std::thread::scope(|scope| {
        let should_send = |_| is_training.load(Ordering::Relaxed);
        let send_query = &send_query;
        let load =
            scope.spawn(move || open_loop_while(rate.max(1.0), MAX_QUERIES_DURING_TRAINING, should_send, send_query));
        let trained = run_cli(cluster, program, &["train", "--wait", "--force"]);
        is_training.store(false, Ordering::Relaxed);
        let load = load.join().ok().context("the query load panicked")?;
        trained.and(load)
    })
}

/// Prints a version's size, its quality, and a hash of its parts, which must not depend on the number of nodes.
fn print_model(cluster: &TestCluster, version: u64) -> Result<()> {
    let client = cluster.client(0);
    let (_, listed) = client.get("/v1/models")?;
    let models = listed["models"].as_array().context("the cluster lists no models")?;
    let model = models.iter().find(|model| model["version"] == version).context("the version is not listed")?;
    let bytes: f64 = model["parts"].as_array().into_iter().flatten().filter_map(|part| part["bytes"].as_f64()).sum();
    let hash = blake3::hash(format!("{:?}", jobs::part_hashes(&client, version)?).as_bytes());
    print!("  version {version} is {}, {:.0} MiB, hash {:.12}", model["state"], bytes / 1_048_576.0, hash.to_hex());
    for name in MODEL_METRICS {
        if let Some(value) = model["metrics"][name].as_f64() {
            print!(", {name} {value:.4}");
        }
    }
    println!();
    Ok(())
}

/// Prints each figure's median over the rounds and, if there is another build, the ratios within the rounds.
fn print_summary(our_rounds: &[RoundFigures], their_rounds: &[RoundFigures]) {
    let Some(first_round) = our_rounds.first() else { return };
    let comparison = if their_rounds.is_empty() { "" } else { "  other build  ratio (min to max)" };
    println!("{:<34} this build{comparison}", format!("medians of {} round(s)", our_rounds.len()));
    for (index, (name, _)) in first_round.iter().enumerate() {
        let ours: Vec<f64> = our_rounds.iter().map(|figures| figures[index].1).collect();
        let theirs: Vec<f64> = their_rounds.iter().map(|figures| figures[index].1).collect();
        print!("  {name:<32} {:>10.3}", median(&ours));
        if !theirs.is_empty() {
            let ratios: Vec<f64> = ours.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs).collect();
            let (min, max) = min_and_max(&ratios);
            print!(" {:>12.3}  {:.2} ({min:.2} to {max:.2})", median(&theirs), median(&ratios));
        }
        println!();
    }
}
