//! `docent-bench scale`: the cost of the default model on generated data of a given size.
//!
//! Each round starts a new cluster, imports the data, trains, and then sends each kind of traffic in turn. With
//! `--against`, two builds take turns, and the ratios of their costs are printed.

use crate::cpu_usage::{CpuUsage, load_average, measure_cpu_ms, median, min_and_max};
use crate::failover::etcd;
use crate::memory_usage;
use crate::queries::query_and_validate;
use crate::soak::resource_usage::allocated_bytes;
use crate::traffic::{self, FILTER_ATTRIBUTE, RowFigures, TrafficKind};
use anyhow::{Context, Result, ensure};
use clap::ValueEnum;
use docent_chaos::client::{NodeClient, item_ids};
use docent_chaos::jobs;
use docent_chaos::load::{LoadResult, open_loop, open_loop_while};
use docent_chaos::test_cluster::host_tools::path_str;
use docent_chaos::test_cluster::{self, TestCluster, TestClusterOptions};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const MIB: f64 = 1_048_576.0;
/// The time after which the item shards have fetched the popularity counts of an import.
const POPULARITY_DELAY: Duration = Duration::from_secs(5);
/// One event in this many names an item for new events, so popular items get more of them.
const EVENTS_PER_SAMPLED_ITEM: usize = 97;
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
    /// Replicas of each shard. By default one on each node, and at most three
    #[arg(long)]
    replication: Option<usize>,
    /// The kinds of traffic to measure, separated by commas. By default all
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with = "secure")]
    rows: Vec<TrafficKind>,
    /// Duration of each kind of traffic
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Passed on to `docent train`. With 0, the model has no sequence channel and trains much sooner
    #[arg(long)]
    sequence_budget: Option<u64>,
    /// Run this build with TLS and API keys for clients, and measure only the row `light`. The build of --against
    /// runs without them
    #[arg(long)]
    secure: bool,
    /// Send the load to a new collection of this name, instead of the default one
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Number of training jobs in a row. With 0, the queries return popular items
    #[arg(long, default_value_t = 1)]
    jobs: u64,
    /// Make the last job an incremental one
    #[arg(long)]
    incremental: bool,
    /// Seconds between the end of the import and the measurement of a node's directory
    #[arg(long, default_value_t = 0)]
    rest_seconds: u64,
    /// Compare the lists of the rows that have a filter with those of an exact search of the embeddings
    #[arg(long)]
    exact: bool,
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

impl ScaleArgs {
    fn replication(&self) -> usize {
        self.replication.unwrap_or(self.nodes.min(3))
    }

    /// Returns the rows to measure. Lists come before events, which change the data.
    fn selected_rows(&self) -> Vec<TrafficKind> {
        if self.secure {
            return vec![TrafficKind::Light];
        }
        let mut rows = TrafficKind::value_variants().to_vec();
        rows.retain(|row| self.rows.is_empty() || self.rows.contains(row));
        if rows.contains(&TrafficKind::Etcd) && etcd::version().is_err() {
            println!("etcd is not installed, so its row is left out; `bench/run scale` fetches it");
            rows.retain(|row| *row != TrafficKind::Etcd);
        }
        rows
    }
}

/// The generated files, and the users to query.
struct GeneratedData {
    dir: PathBuf,
    event_count: usize,
    /// Each user with an event, once, in a pseudo-random order.
    users: Vec<String>,
    sampled_items: Vec<String>,
}

/// The figures of one build in one round, each with its name and unit.
type RoundFigures = Vec<(String, f64)>;

pub(crate) fn run_command(mut args: ScaleArgs) -> Result<()> {
    args.rows = args.selected_rows();
    let ours = test_cluster::docent_binary()?;
    let temporary = tempfile::tempdir()?;
    let data = generate(&args, &ours, args.data.clone().unwrap_or_else(|| temporary.path().join("data")))?;
    println!(
        "{} users and items, {} events, {} node(s), {} replica(s) per shard",
        args.size,
        data.event_count,
        args.nodes,
        args.replication()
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
    let mut users: Vec<String> = Vec::new();
    let mut sampled_items = Vec::new();
    let mut reader = csv::Reader::from_path(dir.join("events.csv"))?;
    let mut event = csv::StringRecord::new();
    while reader.read_record(&mut event)? {
        let user = event.get(1).context("an event has no user id")?;
        if users.last().is_none_or(|last| last != user) {
            users.push(user.to_owned());
        }
        if event_count % EVENTS_PER_SAMPLED_ITEM == 0 {
            sampled_items.push(event.get(2).context("an event has no item id")?.to_owned());
        }
        event_count += 1;
    }
    users.sort_by_cached_key(|user| hash_id(user));
    users.dedup();
    ensure!(users.len() >= 100, "{} has events of fewer than 100 users", dir.display());
    Ok(GeneratedData { dir, event_count, users, sampled_items })
}

fn hash_id(id: &str) -> u64 {
    let mut bytes = [0; 8];
    bytes.copy_from_slice(&blake3::hash(id.as_bytes()).as_bytes()[..8]);
    u64::from_le_bytes(bytes)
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
    let mut cluster = TestCluster::start(&TestClusterOptions {
        nodes: args.nodes,
        coordinators: 1,
        replication: args.replication(),
        is_secure,
        collection: args.collection.clone(),
        binary: Some(program.to_owned()),
        cli_binary: Some(program.to_owned()),
        ..TestClusterOptions::default()
    })?;
    let clients: Vec<_> = (0..args.nodes).map(|node| cluster.client(node)).collect();
    let user_for = |number: usize| &data.users[number % data.users.len()];
    let mut figures = RoundFigures::new();

    let import_seconds = measure_cpu_seconds(&cluster, || import(&cluster, data))?;
    record(&mut figures, "import, CPU-us per event", import_seconds / data.event_count as f64 * 1e6);
    std::thread::sleep(Duration::from_secs(args.rest_seconds));
    record(&mut figures, "import, MiB on a node's disk", allocated_bytes(&cluster.nodes[0].data_dir) as f64 / MIB);
    add_filter_attribute(&cluster, data)?;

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
            load = Some(train_under_load(&cluster, args, job, send_query)?);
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
    measure_rows(args, &cluster, data, &mut figures)?;
    if args.exact {
        for (row, overlap) in traffic::measure_exact_overlap(&mut cluster, &args.rows, &data.users)? {
            record(&mut figures, &format!("{}, shared with exact", row.name()), overlap);
        }
    }
    Ok(figures)
}

fn measure_rows(
    args: &ScaleArgs,
    cluster: &TestCluster,
    data: &GeneratedData,
    figures: &mut RoundFigures,
) -> Result<()> {
    let duration = Duration::from_secs(args.seconds);
    // The other rows, and the queries during training, start with the first users. A tenth is left to them.
    let new_users = &data.users[data.users.len() / 10..];
    let share_count = args.rows.iter().filter(|row| row.needs_new_users()).count();
    let mut shares = new_users.chunks(new_users.len() / share_count.max(1));

    let mut measured_rows = Vec::new();
    for &row in &args.rows {
        let users = if row.needs_new_users() { shares.next().context("too few users")? } else { &data.users };
        let measured = match row {
            TrafficKind::Light => {
                measure_light_load(args, cluster, users, figures)?;
                continue;
            }
            TrafficKind::Etcd => traffic::measure_etcd(duration)?,
            _ => traffic::measure_docent(cluster, row, users, &data.sampled_items, duration)?,
        };
        record(figures, &format!("{}, CPU-ms", row.name()), measured.cpu_ms);
        record(figures, &format!("{}, good/s", row.name()), measured.good_per_second);
        record(figures, &format!("{}, p99 ms", row.name()), measured.p99_ms);
        measured_rows.push((row, measured));
        jobs::wait_until_idle(cluster)?;
    }
    record_row_ratios(figures, &measured_rows);
    Ok(())
}

/// Records the ratio of each row to its baseline, if both were measured.
fn record_row_ratios(figures: &mut RoundFigures, rows: &[(TrafficKind, RowFigures)]) {
    for (row, measured) in rows {
        let Some((baseline_row, baseline)) = rows.iter().find(|(other, _)| Some(*other) == row.baseline()) else {
            continue;
        };
        let names = format!("{} / {}", row.name(), baseline_row.name());
        if row.is_overload() {
            record(figures, &format!("{names}, good/s"), measured.good_per_second / baseline.good_per_second);
        } else {
            record(figures, &format!("{names}, CPU"), measured.cpu_ms / baseline.cpu_ms);
        }
    }
}

fn measure_light_load(
    args: &ScaleArgs,
    cluster: &TestCluster,
    users: &[String],
    figures: &mut RoundFigures,
) -> Result<()> {
    let duration = Duration::from_secs(args.seconds);
    let clients: Vec<_> = (0..args.nodes).map(|node| cluster.client(node)).collect();
    let query = if args.jobs == 0 { query_without_model } else { query_and_validate };
    let send_query = |number: usize| query(&clients[number % clients.len()], &users[number % users.len()]);

    let load = open_loop(args.rate, duration, send_query)?;
    record(figures, "light, p50 ms", load.percentile_ms(0.5));
    record(figures, "light, p99 ms", load.percentile_ms(0.99));
    if let Some(failure) = load.failures.first() {
        println!("  {} queries failed at {} per second, for example: {failure}", load.failures.len(), args.rate);
    }
    let sent_count = load.latencies.len() + load.failures.len();
    record(figures, "light, CPU-ms", measure_cpu_ms(cluster, duration, |number| send_query(sent_count + number))?);
    Ok(())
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

fn import(cluster: &TestCluster, data: &GeneratedData) -> Result<()> {
    for (kind, file) in [("items", "items.jsonl"), ("csv", "events.csv")] {
        let path = data.dir.join(file);
        cluster.run_cli(&["import", kind, path.to_str().context("the path is not UTF-8")?])?;
    }
    Ok(())
}

/// Declares the attribute for filters, and gives each item a value that does not depend on its popularity.
fn add_filter_attribute(cluster: &TestCluster, data: &GeneratedData) -> Result<()> {
    let table = "\n[item_attributes]\n";
    let schema = cluster.run_cli(&["schema", "show"])?;
    ensure!(schema.contains(table), "the schema has no table of item attributes");
    let schema_path = cluster.dir().join("schema.toml");
    std::fs::write(&schema_path, schema.replace(table, &format!("{table}{FILTER_ATTRIBUTE} = \"number\"\n")))?;
    cluster.run_cli(&["schema", "apply", path_str(&schema_path)?])?;

    let mut values = format!("item_id,{FILTER_ATTRIBUTE}\n");
    for line in BufReader::new(File::open(data.dir.join("items.jsonl"))?).lines() {
        let item: serde_json::Value = serde_json::from_str(&line?)?;
        let id = item["item_id"].as_str().context("an item has no id")?;
        values += &format!("{id},{}\n", hash_id(id) % 100);
    }
    let values_path = cluster.dir().join("filter-values.csv");
    std::fs::write(&values_path, values)?;
    cluster.run_cli(&["import", "items", path_str(&values_path)?])?;
    jobs::wait_until_idle(cluster)
}

/// Trains the default model and makes it live, while `send_query` is called at `--rate-during-training`.
fn train_under_load(
    cluster: &TestCluster,
    args: &ScaleArgs,
    job: u64,
    send_query: impl Fn(usize) -> Result<()> + Sync,
) -> Result<LoadResult> {
    let budget_flag = args.sequence_budget.map(|seconds| format!("--sequence-budget={seconds}"));
    let mut command = vec!["train", "--wait", "--force"];
    command.extend(budget_flag.as_deref());
    if args.incremental && job == args.jobs {
        command.push("--incremental");
    }

    let rate = args.rate_during_training;
    let is_training = AtomicBool::new(rate > 0.0);
    std::thread::scope(|scope| {
        let should_send = |_| is_training.load(Ordering::Relaxed);
        let send_query = &send_query;
        let load =
            scope.spawn(move || open_loop_while(rate.max(1.0), MAX_QUERIES_DURING_TRAINING, should_send, send_query));
        let trained = cluster.run_cli(&command);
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
    print!("  version {version} is {}, {:.0} MiB, hash {:.12}", model["state"], bytes / MIB, hash.to_hex());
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
