//! Compares the training time of Docent's iALS with that of the `implicit` library.
//!
//! Both train on the same pairs with the same numbers of factors, iterations and threads. Each uses its own settings,
//! chosen on held-out training pairs. Every Docent run is followed by an `implicit` run, and the result is their ratio,
//! so that other load on the machine affects both equally.
//!
//! Docent's time covers the whole job, from pinning the shards to storing the model parts, including reading the users
//! who changed since the previous job. The time of the epochs alone is also reported, because the time for `implicit`
//! covers only `fit` on an in-memory matrix. The first job after a restart has to read all users and is reported
//! separately.

use crate::cpu_usage::{load_average, median, min_and_max};
use crate::datasets::DatasetSplit;
use crate::evaluators::{self, EvaluatorMetrics};
use crate::training::{THREADS, TrainingBenchArgs, matrix_products, path_str};
use crate::tuned_settings::{TunedIals, TunedImplicit};
use anyhow::{Context, Result, ensure};
use docent_chaos::jobs;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The top-k cut-off of the evaluation protocol.
const K: usize = 20;

/// The timings and quality of one training run.
struct RunSample {
    seconds: f64,
    /// The part of `seconds` that was spent in the epochs.
    epoch_seconds: f64,
    /// The end times of the run's phases; empty for implicit.
    progress_history: String,
    metrics: EvaluatorMetrics,
}

/// One system's timings and quality over all repeats, with one list for each field of [`RunSample`].
#[derive(Default)]
struct RunSamples {
    seconds: Vec<f64>,
    epoch_seconds: Vec<f64>,
    progress_histories: Vec<String>,
    metrics: Vec<EvaluatorMetrics>,
}

impl RunSamples {
    fn push(&mut self, sample: RunSample) {
        self.seconds.push(sample.seconds);
        self.epoch_seconds.push(sample.epoch_seconds);
        self.progress_histories.push(sample.progress_history);
        self.metrics.push(sample.metrics);
    }

    /// Returns the phase times of the run with the median duration. For an even count, it picks the slower of the two.
    fn median_progress_history(&self) -> &str {
        let mut order: Vec<usize> = (0..self.seconds.len()).collect();
        order.sort_by(|a, b| self.seconds[*a].total_cmp(&self.seconds[*b]));
        order.get(order.len() / 2).map_or("", |run| &self.progress_histories[*run])
    }

    fn mean(&self, metric: fn(&EvaluatorMetrics) -> f64) -> f64 {
        self.metrics.iter().map(metric).sum::<f64>() / self.metrics.len() as f64
    }

    fn print_row(&self, name: &str, dim: u32) {
        let (low, high) = min_and_max(&self.seconds);
        let recall = self.mean(|run| run.recall);
        let ndcg = self.mean(|run| run.ndcg);
        println!(
            "{dim:>4}  {name:<26} {:>8.2} ({low:.2} to {high:.2})  {:>6.2}   {recall:.6}  {ndcg:.6}",
            median(&self.seconds),
            median(&self.epoch_seconds),
        );
    }
}

/// Runs the comparison on one node and then on three.
pub(crate) fn run(args: &TrainingBenchArgs, split: &DatasetSplit) -> Result<()> {
    println!("   d  system                      seconds (min to max)     epochs  Recall@{K}    NDCG@{K}");
    for nodes in [1, 3] {
        let mut cluster = TestCluster::start(&TestClusterOptions {
            nodes,
            coordinators: 1,
            replication: nodes,
            node_settings: format!("[train]\nthreads = {THREADS}\n"),
            ..TestClusterOptions::default()
        })?;
        cluster.run_cli(&["import", "adjacency", path_str(&split.train)?])?;
        jobs::wait_until_idle(&cluster)?;
        for &dim in &args.dims {
            cluster.kill_all_and_restart()?;
            compare(args, &cluster, split, dim)?;
        }
        if nodes == 1 {
            matrix_products::run(args, &cluster)?;
        }
        for line in cluster.logged_problems() {
            println!("problem in a log: {line}");
        }
    }
    Ok(())
}

/// Alternates between Docent and `implicit`, and prints their results and the ratio of their times.
fn compare(args: &TrainingBenchArgs, cluster: &TestCluster, split: &DatasetSplit, dim: u32) -> Result<()> {
    let (first_job_s, first_job) = train(args, cluster, dim, 0)?;
    let mut ours = RunSamples::default();
    let mut theirs = RunSamples::default();
    for seed in 1..=args.repeats {
        jobs::wait_until_idle(cluster)?;
        ours.push(measure_docent(args, cluster, split, dim, seed)?);
        if !args.without_implicit {
            jobs::wait_until_idle(cluster)?;
            theirs.push(measure_implicit(&args.implicit, cluster.dir(), split, dim, seed)?);
        }
    }
    let nodes = cluster.nodes.len();
    let plural = if nodes == 1 { "" } else { "s" };
    let epochs = TunedIals::for_dim(dim).epochs;
    ours.print_row(&format!("docent, {nodes} node{plural}, {epochs} epochs"), dim);
    println!("      phases of its median round ended at (s): {}", ours.median_progress_history());
    println!(
        "      first job after a restart, which reads all users: {first_job_s:.2} s; phases ended at {}",
        jobs::format_progress_history(&first_job)
    );
    if !args.without_implicit {
        theirs.print_row(&format!("implicit 0.7.3, {epochs} iter."), dim);
        let ratio = |docent_seconds: &[f64]| {
            median(&theirs.seconds.iter().zip(docent_seconds).map(|(theirs, ours)| theirs / ours).collect::<Vec<_>>())
        };
        println!(
            "      implicit / docent, round by round: {:.2} of the job, {:.2} of its epochs (medians); load average {}",
            ratio(&ours.seconds),
            ratio(&ours.epoch_seconds),
            load_average()
        );
        println!("      implicit's median / docent's first job: {:.2}", median(&theirs.seconds) / first_job_s);
    }
    Ok(())
}

/// Trains a model and returns the job's duration in seconds and its entry in `/v1/jobs`.
fn train(args: &TrainingBenchArgs, cluster: &TestCluster, dim: u32, seed: u64) -> Result<(f64, Value)> {
    let settings = TunedIals::for_dim(dim).flags(dim, seed);
    let mut command = vec!["--output", "json", "train", "--wait", "--holdout", "0"];
    command.extend(["--row-precision", &args.row_precision]);
    command.extend(settings.iter().map(String::as_str));
    let report: Value = serde_json::from_str(&cluster.run_cli(&command)?)?;
    let seconds = report["job"]["progress"]["seconds"].as_f64().with_context(|| format!("no seconds: {report}"))?;
    let id = report["job"]["id"].as_u64().with_context(|| format!("no id: {report}"))?;
    Ok((seconds, jobs::fetch_job(&cluster.client(0), id)?))
}

/// Trains a model with Docent and evaluates its exported recommendations.
fn measure_docent(
    args: &TrainingBenchArgs,
    cluster: &TestCluster,
    split: &DatasetSplit,
    dim: u32,
    seed: u64,
) -> Result<RunSample> {
    let (seconds, job) = train(args, cluster, dim, seed)?;
    let (_, epoch_durations) = jobs::epoch_durations(&job)?;
    let out = cluster.dir().join(format!("docent-{dim}-{seed}"));
    cluster.run_cli(&["export", "recommendations", "-n", &K.to_string(), "--out", path_str(&out)?])?;
    Ok(RunSample {
        seconds,
        epoch_seconds: epoch_durations.iter().sum(),
        progress_history: jobs::format_progress_history(&job),
        metrics: evaluators::evaluate_with_docent(&out, &split.train, &split.test, K)?,
    })
}

fn measure_implicit(installed: &Path, dir: &Path, split: &DatasetSplit, dim: u32, seed: u64) -> Result<RunSample> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/baselines/implicit_als.py");
    let out = dir.join(format!("implicit-{dim}-{seed}"));
    let TunedImplicit { alpha, regularization } = TunedImplicit::for_dim(dim);
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", installed).env("OPENBLAS_NUM_THREADS", "1").arg(script);
    command.args(["--train", path_str(&split.train)?, "--out", path_str(&out)?, "--factors", &dim.to_string()]);
    command.args([
        "--iterations",
        &TunedIals::for_dim(dim).epochs.to_string(),
        "--seed",
        &seed.to_string(),
        "--threads",
        THREADS,
    ]);
    command.args(["--alpha", &alpha.to_string(), "--regularization", &regularization.to_string()]);
    let output = command.output().context("python3")?;
    ensure!(output.status.success(), "implicit: {}", String::from_utf8_lossy(&output.stderr));
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let seconds = report["seconds"].as_f64().with_context(|| format!("no seconds: {report}"))?;
    let metrics = evaluators::evaluate_with_docent(&out, &split.train, &split.test, K)?;
    Ok(RunSample { seconds, epoch_seconds: seconds, progress_history: String::new(), metrics })
}
