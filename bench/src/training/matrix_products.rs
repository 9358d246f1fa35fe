//! Compares a node's sampled softmax gradient steps with OpenBLAS matrix products, in GFLOP/s at equal thread counts.
//!
//! Docent's rate is the mean over all steps of an epoch, so it is compared with the rate that OpenBLAS sustains just
//! before and after, which is the median for its fastest matrix shape. The ratio to OpenBLAS's best single run, which
//! reflects a quiet moment on the machine, is also reported.

use crate::cpu_usage::{load_average, median, min_and_max};
use crate::training::{THREADS, TrainingBenchArgs};
use anyhow::{Context, Result, ensure};
use docent_chaos::test_cluster::TestCluster;
use std::process::Command;

/// The minimum GFLOP/s that Docent must reach, as a fraction of OpenBLAS's rate.
const MIN_OPENBLAS_FRACTION: f64 = 0.5;

/// The GFLOP/s of OpenBLAS on its fastest matrix shape.
struct OpenblasRates {
    best: f64,
    median: f64,
}

/// Measures one epoch per round for each dimension, on a single-node cluster.
pub(crate) fn run(args: &TrainingBenchArgs, cluster: &TestCluster) -> Result<()> {
    if args.without_implicit {
        println!("      skipping gradient steps: they are compared with the OpenBLAS that is installed with implicit");
        return Ok(());
    }
    println!(
        "   d  sampled softmax, GFLOP/s of gradient steps  of what OpenBLAS sustains (min to max)     of its best"
    );
    for dim in &args.dims {
        let mut rates = Vec::new();
        let mut shares = Vec::new();
        let mut of_best = Vec::new();
        for _ in 0..args.repeats {
            let before = measure_openblas(args)?;
            let ours = measure_epoch(cluster, *dim)?;
            let after = measure_openblas(args)?;
            rates.push(ours);
            shares.push(ours * 2.0 / (before.median + after.median));
            of_best.push(ours / before.best.max(after.best));
        }
        let share = median(&shares);
        let (low, high) = min_and_max(&shares);
        println!(
            "{dim:>4}  {:>42.1}  {share:>24.2} ({low:.2} to {high:.2})  {:>11.2}{}; load average {}",
            median(&rates),
            median(&of_best),
            if share >= MIN_OPENBLAS_FRACTION { "" } else { ", below half" },
            load_average()
        );
    }
    Ok(())
}

/// Trains for one epoch and returns the mean GFLOP/s of its gradient steps.
fn measure_epoch(cluster: &TestCluster, dim: u32) -> Result<f64> {
    let before = gradient_step_totals(cluster)?;
    let command = ["train", "--wait", "--no-activate", "--holdout", "0", "--algorithm", "softmax", "--epochs", "1"];
    cluster.run_cli(&[&command[..], &["--dim", &dim.to_string()]].concat())?;
    let after = gradient_step_totals(cluster)?;
    let sum = after[0] - before[0];
    let count = after[1] - before[1];
    ensure!(count > 0.0, "no gradient step was measured");
    Ok(sum / count)
}

/// Returns the sum of the rates of all the node's gradient steps so far, and the number of those steps.
fn gradient_step_totals(cluster: &TestCluster) -> Result<[f64; 2]> {
    let node = cluster.client(0);
    Ok([node.metric("docent_train_gradient_gflops_sum")?, node.metric("docent_train_gradient_gflops_count")?])
}

fn measure_openblas(args: &TrainingBenchArgs) -> Result<OpenblasRates> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/baselines/sgemm.py");
    let mut command = Command::new("python3");
    let output = command.env("PYTHONPATH", &args.implicit).env("OPENBLAS_NUM_THREADS", THREADS).arg(script).output()?;
    ensure!(output.status.success(), "numpy: {}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout)?;
    let rate = |line: &str, name: &str| line.split_once(name)?.1.split([',', ' ']).next()?.parse::<f64>().ok();
    let shapes = text.lines().filter_map(|line| Some((rate(line, "best ")?, rate(line, "median ")?)));
    let (best, median) = shapes
        .reduce(|left, right| (left.0.max(right.0), left.1.max(right.1)))
        .with_context(|| format!("no rate: {text}"))?;
    Ok(OpenblasRates { best, median })
}
