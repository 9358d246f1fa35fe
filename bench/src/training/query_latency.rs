//! Compares query latency on an idle cluster with latency during a training job, and counts the elections that the job
//! causes.

use crate::cpu_usage::{load_average, median};
use crate::datasets::DatasetSplit;
use crate::training::{THREADS, TrainingBenchArgs, path_str};
use anyhow::{Context, Result, bail, ensure};
use docent_chaos::client::NodeClient;
use docent_chaos::item_lists;
use docent_chaos::jobs;
use docent_chaos::leaders;
use docent_chaos::load::{LoadResult, open_loop};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Limit on the p99 latency during training, relative to the idle p99.
const MAX_LATENCY_RATIO: f64 = 3.0;

/// Alternates idle and training periods for each niceness and dimension. Only violations at the last niceness, which by
/// default is Docent's own, fail the run.
pub(crate) fn run(args: &TrainingBenchArgs, split: &DatasetSplit) -> Result<()> {
    let mut problems = Vec::new();
    for niceness in &args.niceness {
        println!("\n[train] niceness = {niceness}");
        problems = measure_cluster(args, split, *niceness)?;
        for problem in &problems {
            println!("{problem}");
        }
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

/// Measures queries on a cluster that trains at `niceness` and returns the violations.
fn measure_cluster(args: &TrainingBenchArgs, split: &DatasetSplit, niceness: u8) -> Result<Vec<String>> {
    let node_settings = format!("[train]\nthreads = {THREADS}\nniceness = {niceness}\n");
    let cluster = TestCluster::start(&TestClusterOptions { node_settings, ..TestClusterOptions::default() })?;
    cluster.run_cli(&["import", "adjacency", path_str(&split.train)?])?;
    cluster.run_cli(&["train", "--wait", "--algorithm", "ials", "--dim", "64", "--epochs", "4", "--holdout", "0"])?;
    let users: Vec<String> = item_lists::read(&split.train)?.into_keys().collect();
    println!("three coordinators, three nodes, RF 3; {}/s through all nodes, {} s at a time", args.rate, args.seconds);
    println!("   d  round      idle p50      p99  training p50      p99   ratio of p99  epochs  elections");
    let mut problems = Vec::new();
    for &dim in &args.dims {
        let mut ratios = Vec::new();
        for round in 1..=args.repeats {
            jobs::wait_until_idle(&cluster)?;
            let idle = measure_queries(args, &cluster, &users)?;
            let terms_before = highest_terms(&cluster)?;
            let (job, first_epoch) = start_job(&cluster, dim)?;
            let busy = measure_queries(args, &cluster, &users)?;
            let epochs = cancel_job(&cluster, job)? - first_epoch;
            let elections: u64 = highest_terms(&cluster)?
                .iter()
                .map(|(group, term)| term - terms_before.get(group).unwrap_or(term))
                .sum();
            let ratio = busy.percentile_ms(0.99) / idle.percentile_ms(0.99);
            println!(
                "{dim:>4}  {round:>5}  {:>9.1} ms {:>5.1} ms  {:>9.1} ms {:>5.1} ms  {ratio:>13.2}  {epochs:>6}  {elections:>9}",
                idle.percentile_ms(0.5),
                idle.percentile_ms(0.99),
                busy.percentile_ms(0.5),
                busy.percentile_ms(0.99),
            );
            ratios.push(ratio);
            if elections > 0 {
                problems.push(format!("d={dim}: {elections} elections while a job ran"));
            }
            let failures = [idle, busy].into_iter().flat_map(|outcome| outcome.failures).collect::<Vec<_>>();
            if let Some(failure) = failures.first() {
                problems.push(format!("d={dim}: {} queries failed, such as: {failure}", failures.len()));
            }
        }
        println!(
            "      median ratio {:.2} (under {MAX_LATENCY_RATIO}); load average {}",
            median(&ratios),
            load_average()
        );
        if median(&ratios) >= MAX_LATENCY_RATIO {
            problems.push(format!(
                "d={dim}: p99 is {:.2} times the idle p99; it must be below {MAX_LATENCY_RATIO}",
                median(&ratios)
            ));
        }
    }
    for line in cluster.logged_problems() {
        println!("problem in a log: {line}");
    }
    Ok(problems)
}

fn measure_queries(args: &TrainingBenchArgs, cluster: &TestCluster, users: &[String]) -> Result<LoadResult> {
    let clients: Vec<NodeClient> = (0..cluster.nodes.len()).map(|node| cluster.client(node)).collect();
    open_loop(args.rate, Duration::from_secs(args.seconds), |number| {
        let user = &users[number * 7_919 % users.len()];
        let response = clients[number % clients.len()].recommend_with(json!({ "user_id": user, "n": 10 }))?;
        ensure!(response["coverage"]["asked"] == response["coverage"]["answered"], "partial: {}", response["coverage"]);
        Ok(())
    })
}

/// Starts a job that runs until it is cancelled, and waits for its first epoch. Returns the job id and the epochs
/// completed so far.
fn start_job(cluster: &TestCluster, dim: u32) -> Result<(u64, u64)> {
    let settings = json!({ "dim": dim, "epochs": 1000, "holdout": 0.0, "activate": false });
    let (status, body) = cluster.client(0).post("/v1/jobs", &settings)?;
    ensure!(status == 200, "cannot start the job: {status} {body}");
    let job = body["id"].as_u64().context("the response has no job id")?;
    let start = Instant::now();
    loop {
        let epoch = current_epoch(cluster, job)?;
        if epoch > 0 {
            return Ok((job, epoch));
        }
        ensure!(start.elapsed() < Duration::from_secs(120), "job {job} completed no epoch in 120 s");
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Cancels the job, which must still be running, and returns the number of epochs it completed.
fn cancel_job(cluster: &TestCluster, job: u64) -> Result<u64> {
    let epoch = current_epoch(cluster, job)?;
    let (status, body) = cluster.client(0).post(&format!("/v1/jobs/{job}:cancel"), &json!({}))?;
    ensure!(status == 200, "the job was not cancelled: {status} {body}");
    Ok(epoch)
}

fn current_epoch(cluster: &TestCluster, job: u64) -> Result<u64> {
    let (_, body) = cluster.client(0).get("/v1/jobs")?;
    let found = body["jobs"].as_array().and_then(|jobs| jobs.iter().find(|listed| listed["id"] == job));
    let job: &Value = found.with_context(|| format!("no job {job}: {body}"))?;
    ensure!(
        job["error"].is_null() && (job["state"] == "running" || job["state"] == "queued"),
        "the job is no longer running: {job}"
    );
    Ok(job["progress"]["epoch"].as_u64().unwrap_or(0))
}

/// Returns the highest term of each Raft group. The term increases with every election.
fn highest_terms(cluster: &TestCluster) -> Result<BTreeMap<u64, u64>> {
    let mut terms = BTreeMap::new();
    for node in 0..cluster.nodes.len() {
        for (group, replica) in leaders::fetch_replica_gauges(&cluster.client(node))? {
            let term: &mut u64 = terms.entry(group).or_default();
            *term = replica.term.max(*term);
        }
    }
    Ok(terms)
}
