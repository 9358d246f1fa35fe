//! Measures epoch time against the number of generated events, with a million users and 200,000 items on three nodes.

use crate::cpu_usage::load_average;
use crate::memory_usage::peak_mib;
use crate::training::{THREADS, TrainingBenchArgs};
use crate::tuned_settings::TunedIals;
use anyhow::{Context, Result, bail};
use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use std::time::{Duration, Instant};

const USERS: &str = "1000000";
const ITEMS: &str = "200000";
/// The number of epochs. The first includes the warm-up of the allocator and the caches.
const EPOCHS: u32 = 3;
/// The job timeout, which is far longer than a job takes.
const JOB_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Measures each event count on a new cluster.
pub(crate) fn run(args: &TrainingBenchArgs) -> Result<()> {
    let &[dim] = args.dims.as_slice() else { bail!("--size takes one dimension: --dims 64") };
    println!(
        "{USERS} users, {ITEMS} items; d = {dim}, {EPOCHS} epochs; three nodes, RF 1; load average {}",
        load_average()
    );
    println!(
        "     events  import s  positives      setup s  s/epoch (each)           s/epoch/M events  peak MiB of a node"
    );
    let mut measurements: Vec<(f64, f64)> = Vec::new();
    for &millions in &args.millions {
        let (events, epoch_s) = measure_size(dim, millions)?;
        measurements.push((events, epoch_s));
    }
    if let [(first_events, first_epoch_s), .., (last_events, last_epoch_s)] = measurements.as_slice() {
        println!(
            "{:.1} times the events take {:.2} times as long per epoch; load average {}",
            last_events / first_events,
            last_epoch_s / first_epoch_s,
            load_average()
        );
    }
    Ok(())
}

fn measure_size(dim: u32, millions: u32) -> Result<(f64, f64)> {
    let node_settings = format!("[train]\nthreads = {THREADS}\n");
    let cluster = TestCluster::start(&TestClusterOptions {
        coordinators: 1,
        replication: 1,
        node_settings,
        ..TestClusterOptions::default()
    })?;
    let events = format!("{millions}000000");
    let import = ["import", "generated", "--users", USERS, "--items", ITEMS, "--events", &events, "--seed", "1"];
    let start = Instant::now();
    cluster.run_cli(&import)?;
    let import_s = start.elapsed().as_secs_f64();
    jobs::wait_until_idle(&cluster)?;

    let tuned = TunedIals::for_dim(dim);
    let settings = serde_json::json!({
        "algorithm": "ials", "dim": dim, "epochs": EPOCHS, "holdout": 0.0, "activate": false,
        "regularization": tuned.regularization, "unobserved_weight": tuned.unobserved_weight,
    });
    let id = jobs::start(&cluster.client(0), &settings)?;
    let job = jobs::wait_for_success(&cluster.client(0), id, JOB_TIMEOUT)?;
    let (setup_s, epoch_durations) = jobs::epoch_durations(&job)?;
    let epoch_s = epoch_durations.iter().sum::<f64>() / f64::from(EPOCHS);
    let mut peak = 0.0;
    for node in &cluster.nodes {
        peak = f64::max(peak, peak_mib(node)?);
    }
    let positives = positive_count(&cluster, job["version"].as_u64().unwrap_or(0))?;
    let formatted: Vec<String> = epoch_durations.iter().map(|seconds| format!("{seconds:.1}")).collect();
    println!(
        "{millions:>9} M  {import_s:>8.0}  {positives:>9.0}  {setup_s:>11.1}  {epoch_s:>6.2} ({:<15})  {:>15.3}  {peak:>15.0}",
        formatted.join(", "),
        epoch_s / f64::from(millions),
    );
    Ok((f64::from(millions), epoch_s))
}

fn positive_count(cluster: &TestCluster, version: u64) -> Result<f64> {
    let (_, listed) = cluster.client(0).get("/v1/models")?;
    let models = listed["models"].as_array().context("no models")?;
    let model =
        models.iter().find(|model| model["version"] == version).context("the job's model version is not listed")?;
    model["metrics"]["positives"].as_f64().context("the model reports no count of positives")
}
