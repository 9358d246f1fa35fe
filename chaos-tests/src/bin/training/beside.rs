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

use crate::{Args, THREADS, products, text};
use anyhow::{Context, Result, ensure};
use docent_chaos::cost::{load_average, median};
use docent_chaos::datasets::Split;
use docent_chaos::jobs;
use docent_chaos::judge::{self, Figures};
use docent_chaos::lab::{Lab, Options};
use docent_chaos::tuned::{Ials, Implicit};
use serde_json::Value;
use std::path::Path;
use std::process::Command;

/// The top-k cut-off of the evaluation protocol.
const K: usize = 20;

/// One system's timings and quality over all repeats.
#[derive(Default)]
struct Runs {
    seconds: Vec<f64>,
    /// The seconds that each run spent in its epochs.
    passes: Vec<f64>,
    /// The end times of each run's phases; empty for implicit.
    courses: Vec<String>,
    figures: Vec<Figures>,
}

impl Runs {
    fn push(&mut self, (seconds, passes, course, figures): (f64, f64, String, Figures)) {
        self.seconds.push(seconds);
        self.passes.push(passes);
        self.courses.push(course);
        self.figures.push(figures);
    }

    /// Returns the phase times of the run with the median duration. For an even count, it picks the slower of the two.
    fn middle(&self) -> &str {
        let mut order: Vec<usize> = (0..self.seconds.len()).collect();
        order.sort_by(|a, b| self.seconds[*a].total_cmp(&self.seconds[*b]));
        order.get(order.len() / 2).map_or("", |run| &self.courses[*run])
    }

    fn mean(&self, of: fn(&Figures) -> f64) -> f64 {
        self.figures.iter().map(of).sum::<f64>() / self.figures.len() as f64
    }

    fn line(&self, name: &str, dim: u32) {
        let (low, high) =
            self.seconds.iter().fold((f64::INFINITY, 0.0f64), |(low, high), s| (low.min(*s), high.max(*s)));
        let (recall, ndcg) = (self.mean(|run| run.recall), self.mean(|run| run.ndcg));
        println!(
            "{dim:>4}  {name:<26} {:>8.2} ({low:.2} to {high:.2})  {:>6.2}   {recall:.6}  {ndcg:.6}",
            median(&self.seconds),
            median(&self.passes),
        );
    }
}

/// Runs the comparison on one node and then on three.
pub(crate) fn run(args: &Args, split: &Split) -> Result<()> {
    println!("   d  system                      seconds (least to most)  passes  Recall@{K}    NDCG@{K}");
    for nodes in [1, 3] {
        let mut lab = Lab::start(&Options {
            nodes,
            coordinators: 1,
            replication: nodes,
            node_settings: format!("[train]\nthreads = {THREADS}\n"),
            ..Options::default()
        })?;
        lab.docent(&["import", "adjacency", text(&split.train)?])?;
        jobs::settle(&lab)?;
        for &dim in &args.dims {
            lab.kill_all_and_restart()?;
            compare(args, &lab, split, dim)?;
        }
        if nodes == 1 {
            products::run(args, &lab)?;
        }
        lab.complaints().iter().for_each(|line| println!("in a log: {line}"));
    }
    Ok(())
}

/// Alternates between Docent and `implicit`, and prints their results and the ratio of their times.
fn compare(args: &Args, lab: &Lab, split: &Split, dim: u32) -> Result<()> {
    let (first, first_job) = train(args, lab, dim, 0)?;
    let (mut ours, mut theirs) = (Runs::default(), Runs::default());
    for seed in 1..=args.repeats {
        jobs::settle(lab)?;
        ours.push(docent(args, lab, split, dim, seed)?);
        if !args.without_implicit {
            jobs::settle(lab)?;
            theirs.push(implicit(&args.implicit, lab.dir(), split, dim, seed)?);
        }
    }
    let nodes = lab.nodes.len();
    ours.line(
        &format!("docent, {nodes} node{}, {} epochs", if nodes == 1 { "" } else { "s" }, Ials::of(dim).epochs),
        dim,
    );
    println!("      phases of its median round ended at (s): {}", ours.middle());
    println!(
        "      its first job after a start, which reads everybody: {first:.2} s; phases ended at {}",
        jobs::course(&first_job)
    );
    if !args.without_implicit {
        theirs.line(&format!("implicit 0.7.3, {} iter.", Ials::of(dim).epochs), dim);
        let ratio =
            |of: &[f64]| median(&theirs.seconds.iter().zip(of).map(|(theirs, ours)| theirs / ours).collect::<Vec<_>>());
        println!(
            "      implicit / docent, round by round: {:.2} of the job, {:.2} of its passes (medians); load average {}",
            ratio(&ours.seconds),
            ratio(&ours.passes),
            load_average()
        );
        println!("      implicit's median / docent's first job: {:.2}", median(&theirs.seconds) / first);
    }
    Ok(())
}

/// Trains a model and returns the job's duration in seconds and its entry in `/v1/jobs`.
fn train(args: &Args, lab: &Lab, dim: u32, seed: u64) -> Result<(f64, Value)> {
    let settings = Ials::of(dim).flags(dim, seed);
    let mut command = vec!["--output", "json", "train", "--wait", "--holdout", "0"];
    command.extend(["--row-precision", &args.row_precision]);
    command.extend(settings.iter().map(String::as_str));
    let said: Value = serde_json::from_str(&lab.docent(&command)?)?;
    let seconds = said["job"]["progress"]["seconds"].as_f64().with_context(|| format!("no seconds: {said}"))?;
    let id = said["job"]["id"].as_u64().with_context(|| format!("no id: {said}"))?;
    Ok((seconds, jobs::job(&lab.client(0), id)?))
}

/// Trains and evaluates with Docent. Returns the seconds of the job and of its epochs, the phase times, and the
/// metrics.
fn docent(args: &Args, lab: &Lab, split: &Split, dim: u32, seed: u64) -> Result<(f64, f64, String, Figures)> {
    let (seconds, job) = train(args, lab, dim, seed)?;
    let (_, passes) = jobs::passes(&job)?;
    let out = lab.dir().join(format!("docent-{dim}-{seed}"));
    lab.docent(&["export", "recommendations", "-n", &K.to_string(), "--out", text(&out)?])?;
    Ok((seconds, passes.iter().sum(), jobs::course(&job), judge::ours(&out, &split.train, &split.test, K)?))
}

fn implicit(installed: &Path, dir: &Path, split: &Split, dim: u32, seed: u64) -> Result<(f64, f64, String, Figures)> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/baselines/implicit_als.py");
    let out = dir.join(format!("implicit-{dim}-{seed}"));
    let Implicit { alpha, regularization } = Implicit::of(dim);
    let mut command = Command::new("python3");
    command.env("PYTHONPATH", installed).env("OPENBLAS_NUM_THREADS", "1").arg(script);
    command.args(["--train", text(&split.train)?, "--out", text(&out)?, "--factors", &dim.to_string()]);
    command.args([
        "--iterations",
        &Ials::of(dim).epochs.to_string(),
        "--seed",
        &seed.to_string(),
        "--threads",
        THREADS,
    ]);
    command.args(["--alpha", &alpha.to_string(), "--regularization", &regularization.to_string()]);
    let output = command.output().context("python3")?;
    ensure!(output.status.success(), "implicit: {}", String::from_utf8_lossy(&output.stderr));
    let said: Value = serde_json::from_slice(&output.stdout)?;
    let seconds = said["seconds"].as_f64().with_context(|| format!("no seconds: {said}"))?;
    Ok((seconds, seconds, String::new(), judge::ours(&out, &split.train, &split.test, K)?))
}
