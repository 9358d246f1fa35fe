//! `docent-bench soak` (`make soak`): tracks every member's resource usage under a steady load of page views, a
//! backend's events and queries, merges and training of the default model.
//!
//! The run fails if memory, file descriptors or disk usage per event grow without leveling off, if memory still rises
//! in the last ten minutes, if a node uses more memory than its budget, if a request fails,
//! or if an acknowledged event is lost.
//!
//! The load adds data throughout, so each job needs more memory than the last. Growth is therefore judged between
//! jobs, and without the caches and buffers, which may still be filling. The budget applies to all memory at all times.

mod page_views;
pub(crate) mod resource_usage;
mod visitors;

use crate::cpu_usage::{CpuUsage, load_average};
use crate::failure_logs;
use crate::soak::page_views::PageViewLoad;
use crate::soak::visitors::VisitorLoad;
use anyhow::{Context, Result, anyhow, bail, ensure};
use docent_chaos::client::NodeClient;
use docent_chaos::gateway_pool::GatewayPool;
use docent_chaos::load::LoadResult;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::traffic::{TrafficGenerator, TrafficSpec};
use resource_usage::{GrowthTrend, ResourceChart, ResourceUsage, UsageHistory};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};

/// The timeout for one training job, allowing for a busy machine.
const JOB_TIMEOUT: Duration = Duration::from_secs(600);
/// The HTTP client uses its idle connections in turn, so under a steady load none expires. Without a low limit, the
/// nodes would keep a descriptor for each request of the largest burst so far, which looks like a leak.
const MAX_IDLE_CONNECTIONS: usize = 8;
/// The length of a full run. In a shorter one, caches are still filling at the end, so memory need not be level.
const FULL_RUN_MINUTES: f64 = 30.0;
/// Memory is level if it rises by at most this many MiB a minute.
const MAX_FINAL_MIB_PER_MINUTE: f64 = 1.0;
/// The time after a job in which the nodes unload the previous version and return the job's memory to the kernel.
const JOB_CLEANUP_TIME: Duration = Duration::from_secs(15);

/// Runs a soak test on a local cluster of three coordinators and three nodes.
#[derive(Debug, clap::Args)]
pub(crate) struct SoakArgs {
    /// Duration of the load
    #[arg(long, default_value_t = FULL_RUN_MINUTES)]
    minutes: f64,
    /// Page views per second, each with a list and about eleven events
    #[arg(long, default_value_t = 60.0)]
    page_views: f64,
    /// Further events per second, which are likes sent over gRPC
    #[arg(long, default_value_t = 50.0)]
    events: f64,
    /// Events per request, all for the same user
    #[arg(long, default_value_t = 10)]
    batch: usize,
    /// Further queries per second, over gRPC
    #[arg(long, default_value_t = 10.0)]
    queries: f64,
    /// Visitors merged into users per second
    #[arg(long, default_value_t = 5.0)]
    merges: f64,
    /// Number of users
    #[arg(long, default_value_t = 5_000)]
    users: usize,
    /// Number of items
    #[arg(long, default_value_t = 3_000)]
    items: usize,
    /// Minutes from the end of one training job to the start of the next
    #[arg(long, default_value_t = 2.0)]
    training_pause: f64,
    /// Each node's memory budget in MiB, which its resident memory must not exceed
    #[arg(long, default_value_t = 768)]
    memory_max: u32,
    /// Additional setting for every node, such as `store.memtable_bytes = 8388608`; may be repeated
    #[arg(long)]
    set: Vec<String>,
    /// Send the load to a new collection of this name, instead of the default one
    #[arg(long, value_name = "NAME")]
    collection: Option<String>,
    /// Output path for the charts
    #[arg(long, default_value = "target/soak.html")]
    out: PathBuf,
}

/// Runs the benchmark and prints its results.
pub(crate) fn run_command(args: SoakArgs) -> Result<()> {
    ensure!(args.minutes > 0.0 && args.training_pause > 0.0, "--minutes and --training-pause must be above 0");
    ensure!(args.page_views > 0.0 && args.merges > 0.0, "--page-views and --merges must be above 0");
    failure_logs::run_with_log_dir("soak", |log_dir| run_load(&args, log_dir))
}

fn run_load(args: &SoakArgs, log_dir: &Path) -> Result<()> {
    let mut cluster = TestCluster::start(&TestClusterOptions {
        log_dir: Some(log_dir.to_owned()),
        collection: args.collection.clone(),
        node_settings: format!("memory_budget_bytes = {}\n{}", u64::from(args.memory_max) << 20, args.set.join("\n")),
        ..TestClusterOptions::default()
    })?;
    let gateways = GatewayPool::with_max_idle_connections(&cluster.addresses(), MAX_IDLE_CONNECTIONS);
    let load = TrafficSpec {
        events_per_s: args.events,
        batch_size: args.batch.max(1),
        queries_per_s: args.queries,
        page_size: 10,
        user_count: args.users,
        item_count: args.items,
    };
    let traffic = TrafficGenerator::new("soak", &gateways, load);
    let visitors = VisitorLoad::new(&gateways, load);
    let page_views = PageViewLoad::new(&gateways, load);
    apply_schema(&cluster.client(0))?;
    page_views.put_items(&cluster.client(0))?;
    traffic.seed_histories(&cluster.client(0), 10)?;
    println!(
        "{} minutes: {} page views/s, {} events/s, {} queries/s, {} merges/s, {} minutes between training jobs; \
         load average {}",
        args.minutes,
        args.page_views,
        args.events,
        args.queries,
        args.merges,
        args.training_pause,
        load_average()
    );
    let cpu_before = CpuUsage::measure(&cluster)?;
    let is_training = AtomicBool::new(true);
    let (report, pages, visits, usage_history) = std::thread::scope(|scope| {
        let clients = scope.spawn(|| traffic.run());
        let pages = scope.spawn(|| page_views.run(args.page_views));
        let visits = scope.spawn(|| visitors.run(args.merges));
        let (stop_sender, stop_receiver) = sync_channel::<()>(0);
        let trainings = scope.spawn(|| train_periodically(&cluster, args, &is_training, stop_receiver));
        let usage_history = sample_usage(&cluster, &traffic, &page_views, args, &is_training, stop_sender);
        traffic.stop();
        visitors.stop();
        page_views.stop();
        let pages = pages.join().map_err(|_| anyhow!("the page views panicked"))??;
        let visits = visits.join().map_err(|_| anyhow!("the visitors panicked"))??;
        let report = clients.join().map_err(|_| anyhow!("the clients panicked"))??;
        let jobs = trainings.join().map_err(|_| anyhow!("the trainer panicked"))??;
        println!("{jobs} training jobs");
        anyhow::Ok((report, pages, visits, usage_history?))
    })?;
    report.print();
    print_load("page views", &pages);
    print_load("visits with a merge", &visits);
    println!("CPU seconds: {}", CpuUsage::measure(&cluster)?.since(&cpu_before).format_by_process());
    let charts = usage_history.charts();
    let page = resource_usage::render_page(&charts)?;
    for path in [&args.out, &log_dir.join("charts.html")] {
        std::fs::write(path, &page).with_context(|| format!("cannot write {}", path.display()))?;
    }
    let mut problems = report.violations();
    problems.extend(pages.failures.first().map(|failure| format!("a page view failed: {failure}")));
    problems.extend(visits.failures.first().map(|failure| format!("a visit failed: {failure}")));
    problems.extend(check_store_and_model(&cluster)?);
    let [memory, memory_between_jobs, descriptors, disk] = &charts;
    for chart in [memory_between_jobs, descriptors, disk] {
        problems.extend(print_and_check_growth(chart));
    }
    println!("\n{}: at most {:.0}", memory.name, memory.peak());
    problems.extend(memory.limit_violations(f64::from(args.memory_max)));
    if args.minutes >= FULL_RUN_MINUTES {
        problems.extend(print_and_check_final_growth(memory_between_jobs));
    }
    println!("charts written to {}", args.out.display());
    cluster.wait_ready(Duration::from_secs(90))?;
    traffic.acked_events().audit_with_prefix(&cluster, "soak")?;
    page_views.audit(&cluster)?;
    visitors.audit(&cluster)?;
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

/// Turns on the recommendation store, and declares the event types and the attribute that the load uses.
fn apply_schema(client: &NodeClient) -> Result<()> {
    let schema = json!({
        "types": {
            "like": { "meaning": "positive", "weight": 1, "hides": "always" },
            "view": { "meaning": "positive" },
            "click": { "meaning": "positive" },
            "impression": { "meaning": "impression" },
        },
        "item_attributes": { "bucket": "number" },
        "recommendations": { "keep_days": 30 },
    });
    let (status, body) = client.put("/v1/schema", &schema)?;
    ensure!(status == 200, "the schema cannot be applied: {body}");
    Ok(())
}

fn print_load(name: &str, result: &LoadResult) {
    println!(
        "{name}: {} succeeded, {} failed; all requests of one took p50 {:.1} ms, p99 {:.1} ms",
        result.latencies.len(),
        result.failures.len(),
        result.percentile_ms(0.5),
        result.percentile_ms(0.99),
    );
}

/// Prints the number of stored recommendations and the live model version. Returns a violation if either is missing,
/// because the run then did not exercise that feature.
fn check_store_and_model(test_cluster: &TestCluster) -> Result<Vec<String>> {
    let mut stored = 0.0;
    for node in 0..test_cluster.nodes.len() {
        stored += test_cluster.client(node).metric("docent_recommendations_written_total")?;
    }
    let (_, cluster) = test_cluster.client(0).get("/v1/cluster")?;
    let live_version = cluster["live_version"].as_u64().unwrap_or(0);
    println!("{stored} recommendations were stored; model version {live_version} is live");
    let mut violations = Vec::new();
    if stored == 0.0 {
        violations.push("no recommendation was stored".to_owned());
    }
    if live_version == 0 {
        violations.push("no model went live".to_owned());
    }
    Ok(violations)
}

/// Samples every member's usage for the duration of the run. Returning drops the sender, which stops the training loop.
fn sample_usage(
    cluster: &TestCluster,
    traffic: &TrafficGenerator<'_>,
    page_views: &PageViewLoad<'_>,
    args: &SoakArgs,
    is_training: &AtomicBool,
    _stop_sender: SyncSender<()>,
) -> Result<UsageHistory> {
    let start = Instant::now();
    let length = Duration::from_secs_f64(args.minutes * 60.0);
    let mut usage_history = UsageHistory::default();
    while start.elapsed() < length {
        let events = (traffic.acked_events().acked_count() + page_views.acked_count()) as u64;
        usage_history.sample(cluster, start.elapsed().as_secs_f64(), events, is_training.load(Ordering::SeqCst))?;
        std::thread::sleep((length / 360).min(Duration::from_secs(5)));
    }
    Ok(usage_history)
}

/// Runs training jobs with pauses between them until the channel closes, and returns how many ran.
fn train_periodically(
    cluster: &TestCluster,
    args: &SoakArgs,
    is_training: &AtomicBool,
    stop_receiver: std::sync::mpsc::Receiver<()>,
) -> Result<usize> {
    let pause = Duration::from_secs_f64(args.training_pause * 60.0);
    let mut job_count = 0;
    loop {
        let start = Instant::now();
        print_memory_of_first_node(cluster)?;
        is_training.store(true, Ordering::SeqCst);
        train_and_activate(cluster)?;
        job_count += 1;
        println!("job {job_count} took {:.0} s", start.elapsed().as_secs_f64());
        std::thread::sleep(JOB_CLEANUP_TIME);
        is_training.store(false, Ordering::SeqCst);
        if stop_receiver.recv_timeout(pause.saturating_sub(JOB_CLEANUP_TIME)) != Err(RecvTimeoutError::Timeout) {
            return Ok(job_count);
        }
    }
}

/// Trains the default model, and waits until it is live.
fn train_and_activate(cluster: &TestCluster) -> Result<()> {
    // A version that is held back stays loaded. On random events, chance would decide how many a node has.
    let mut command = cluster.cli_command(&["train", "--wait", "--force"])?;
    let log = tempfile::NamedTempFile::new()?;
    let mut child = command.stdout(Stdio::null()).stderr(log.reopen()?).spawn()?;
    let start = Instant::now();
    while start.elapsed() < JOB_TIMEOUT {
        if let Some(status) = child.try_wait()? {
            ensure!(status.success(), "docent train ended with {status}:\n{}", std::fs::read_to_string(&log)?);
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(200));
    }
    child.kill()?;
    child.wait()?;
    bail!("docent train timed out after {} s:\n{}", JOB_TIMEOUT.as_secs(), std::fs::read_to_string(&log)?)
}

/// Prints a node's memory with the parts of it that the node reports, which tells a filling cache from a leak.
fn print_memory_of_first_node(cluster: &TestCluster) -> Result<()> {
    let node = &cluster.nodes[0];
    let mut parts = vec![format!("resident {:.0}", ResourceUsage::sample(node)?.memory_mib)];
    for (part, bytes) in cluster.client(0).memory_parts("docent_memory_used_bytes")? {
        parts.push(format!("{part} {:.0}", bytes / f64::from(1 << 20)));
    }
    println!("MiB of {}: {}", node.name, parts.join(", "));
    Ok(())
}

/// Prints how fast each member's memory rose at the end, and returns a violation for each where it was not level.
fn print_and_check_final_growth(memory: &ResourceChart) -> Vec<String> {
    println!("\n{}: growth per minute in the last ten minutes", memory.name);
    let mut violations = Vec::new();
    for (member, curve) in &memory.curves {
        let Some(growth) = resource_usage::final_growth_per_minute(curve, JOB_CLEANUP_TIME.as_secs_f64()) else {
            violations.push(format!("{member}: too few samples in the last ten minutes"));
            continue;
        };
        println!("  {member:<14}{growth:>8.1}");
        if growth > MAX_FINAL_MIB_PER_MINUTE {
            violations.push(format!("{member}: memory still rises by {growth:.1} MiB a minute"));
        }
    }
    violations
}

/// Prints each member's trend for one metric, and returns a violation for each that does not level off.
fn print_and_check_growth(chart: &ResourceChart) -> Vec<String> {
    println!("\n{}: medians of four windows after the first third", chart.name);
    if chart.curves.is_empty() {
        return vec![format!("there are no samples of {}", chart.name)];
    }
    let mut violations = Vec::new();
    for (member, curve) in &chart.curves {
        let Some(trend) = GrowthTrend::from_series(curve) else {
            violations.push(format!("{member}: too few samples to compute a trend of {}", chart.name));
            continue;
        };
        let medians = trend.medians.map(|median| format!("{median:>8.1}")).join("");
        println!("  {member:<14}{medians}");
        if trend.is_unbounded() {
            violations.push(format!("{member}: {} keeps growing: {medians}", chart.name));
        }
    }
    violations
}
