//! Measures scaling from one to four nodes, each with its own network. Reports CPU time and network bytes per sample
//! (one positive in one epoch), and memory per node.
//!
//! Network traffic is compared with the minimum that is needed when user histories stay on their nodes.
//!
//! For iALS, each epoch sends every item row once to each other worker that has a user of the item, and every user row
//! once to each other owner of one of the user's items. A row takes `4 d` bytes, or `2 d` in bf16. The pairs themselves
//! are sent once, before the first epoch.
//!
//! For sampled softmax, each step sends the row of every item in its users' histories once to each other worker that
//! has such a user, and the rows of the negatives once to each other worker. The same number of gradients is sent back.
//! A worker sends one set of gradients for each complete subtree that its virtual workers form in the reduction tree.
//! With 2 or 4 workers, that is one set.
//!
//! The job reports this data as `bytes_exchanged`. Any further traffic on the interfaces is framing, acknowledgements
//! and heartbeats.

use crate::cpu_usage::{CpuUsage, load_average, median, min_and_max};
use crate::datasets::DatasetSplit;
use crate::memory_usage::peak_mib;
use crate::training::{TrainingBenchArgs, path_str};
use crate::tuned_settings::TunedIals;
use anyhow::{Context, Result, bail, ensure};
use docent_chaos::jobs;
use docent_chaos::test_cluster::capabilities::FaultFacilities;
use docent_chaos::test_cluster::{MemberProcess, TestCluster, TestClusterOptions};
use serde_json::Value;

/// Training threads per node. With more, the nodes would compete for the machine's cores and find each other's rows in
/// the CPU caches, which would misrepresent the cost of adding a node.
pub(crate) const THREADS_PER_NODE: &str = "1";
/// Maximum bytes on the network interfaces, relative to the theoretical minimum.
const MAX_BYTES_RATIO: f64 = 1.25;
/// The minimum efficiency on four nodes, defined as the CPU time per sample on one node divided by that on four.
const MIN_EFFICIENCY: f64 = 0.75;
/// Epochs of iALS. There are enough that the one-time transfer of the pairs does not dominate that of the rows.
const IALS_EPOCHS: u32 = 10;
/// Epochs of sampled softmax. Each has at least 12 steps.
const SOFTMAX_EPOCHS: u32 = 3;

/// An algorithm and its job settings, apart from the dimension and the seed.
struct AlgorithmCase {
    name: &'static str,
    epochs: u32,
    row_precision: String,
}

/// A job's cost per sample, and its peak memory.
struct CostPerSample {
    cpu_us: f64,
    bytes: f64,
    min_bytes: f64,
    peak_mib: f64,
}

/// Starts one cluster of each size and interleaves their jobs, because the machine's CPU speed drifts over time.
pub(crate) fn run(args: &TrainingBenchArgs, split: &DatasetSplit) -> Result<()> {
    let algorithms = [
        AlgorithmCase { name: "ials", epochs: IALS_EPOCHS, row_precision: args.row_precision.clone() },
        AlgorithmCase { name: "softmax", epochs: SOFTMAX_EPOCHS, row_precision: "f32".to_owned() },
    ];
    let algorithms: Vec<&AlgorithmCase> =
        algorithms.iter().filter(|algorithm| args.includes_algorithm(algorithm.name)).collect();
    ensure!(!algorithms.is_empty(), "--scaling measures ials and softmax");
    let mut clusters: Vec<TestCluster> = Vec::new();
    for &nodes in &args.nodes {
        clusters.push(start_cluster(clusters.first(), nodes, split)?);
    }
    println!("RF 1, one coordinator; medians of {} rounds in turn, E(n) round by round", args.repeats);
    println!("algorithm    d  nodes  CPU-us/sample  E(n) (min to max)     bytes/sample    min  ratio  peak MiB/node");
    let mut problems = Vec::new();
    for algorithm in algorithms {
        for &dim in &args.dims {
            let mut rounds = Vec::new();
            for seed in 1..=args.repeats {
                let costs = clusters.iter().map(|cluster| measure_job(cluster, algorithm, dim, seed));
                rounds.push(costs.collect::<Result<Vec<_>>>()?);
            }
            for (cluster_index, cluster) in clusters.iter().enumerate() {
                problems.extend(print_and_check(algorithm, dim, cluster.nodes.len(), &rounds, cluster_index));
            }
            println!("      load average {}", load_average());
        }
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

/// Starts a cluster, imports the training data, and waits until the nodes are idle.
fn start_cluster(first_cluster: Option<&TestCluster>, nodes: usize, split: &DatasetSplit) -> Result<TestCluster> {
    let facilities = FaultFacilities { network: true, ..FaultFacilities::default() };
    let node_settings = format!("[train]\nthreads = {THREADS_PER_NODE}\n");
    let options = TestClusterOptions {
        nodes,
        coordinators: 1,
        replication: 1,
        facilities,
        node_settings,
        coordinator_settings: "auto_balance = false".to_owned(),
        ..TestClusterOptions::default()
    };
    let cluster = match first_cluster {
        Some(first) => first.start_another(&options)?,
        None => TestCluster::start(&options)?,
    };
    cluster.run_cli(&["import", "adjacency", path_str(&split.train)?])?;
    jobs::wait_until_idle(&cluster)?;
    Ok(cluster)
}

/// Prints one cluster's cost over all rounds, relative to the first cluster, and returns the violations.
fn print_and_check(
    algorithm: &AlgorithmCase,
    dim: u32,
    nodes: usize,
    rounds: &[Vec<CostPerSample>],
    cluster_index: usize,
) -> Vec<String> {
    let median_of = |metric: fn(&CostPerSample) -> f64| {
        median(&rounds.iter().map(|round| metric(&round[cluster_index])).collect::<Vec<_>>())
    };
    let efficiencies: Vec<f64> = rounds.iter().map(|round| round[0].cpu_us / round[cluster_index].cpu_us).collect();
    let (low, high) = min_and_max(&efficiencies);
    let efficiency = median(&efficiencies);
    // A single node sends no training data over the network, so there is no ratio to compute.
    let ratio = if nodes == 1 { 1.0 } else { median_of(|cost| cost.bytes / cost.min_bytes) };
    println!(
        "{:<12} {dim:>3}  {nodes:>5}  {:>13.3}  {efficiency:>4.2} ({low:.2} to {high:.2})    {:>12.1}  {:>5.1}  {ratio:>5.3}  {:>15.0}",
        algorithm.title(),
        median_of(|cost| cost.cpu_us),
        median_of(|cost| cost.bytes),
        median_of(|cost| cost.min_bytes),
        median_of(|cost| cost.peak_mib),
    );
    let mut problems = Vec::new();
    if ratio > MAX_BYTES_RATIO {
        let bytes = format!("{ratio:.3} times the minimum bytes, more than {MAX_BYTES_RATIO}");
        problems.push(format!("{} d={dim} on {nodes} nodes: {bytes}", algorithm.title()));
    }
    if nodes == 4 && efficiency < MIN_EFFICIENCY {
        problems.push(format!("{} d={dim}: E(4) is {efficiency:.2}, below {MIN_EFFICIENCY}", algorithm.title()));
    }
    problems
}

impl AlgorithmCase {
    fn title(&self) -> String {
        if self.name == "ials" { format!("{} {}", self.name, self.row_precision) } else { self.name.to_owned() }
    }

    /// Returns the flags for `docent train`.
    fn flags(&self, dim: u32, seed: u64) -> Vec<String> {
        if self.name == "ials" {
            let mut flags = TunedIals { epochs: self.epochs, ..TunedIals::for_dim(dim) }.flags(dim, seed);
            flags.extend(["--row-precision".to_owned(), self.row_precision.clone()]);
            return flags;
        }
        let flags = [("--algorithm", self.name.to_owned()), ("--dim", dim.to_string()), ("--seed", seed.to_string())];
        let epochs = ("--epochs", self.epochs.to_string());
        flags.into_iter().chain([epochs]).flat_map(|(name, value)| [name.to_owned(), value]).collect()
    }
}

fn measure_job(cluster: &TestCluster, algorithm: &AlgorithmCase, dim: u32, seed: u64) -> Result<CostPerSample> {
    let settings = algorithm.flags(dim, seed);
    let mut command = vec!["--output", "json", "train", "--wait", "--no-activate", "--holdout", "0"];
    command.extend(settings.iter().map(String::as_str));
    let cpu_before = CpuUsage::measure(cluster)?;
    let sent_before = bytes_sent(cluster)?;
    let report: Value = serde_json::from_str(&cluster.run_cli(&command)?)?;
    let cost = CpuUsage::measure(cluster)?.since(&cpu_before);
    let sent = bytes_sent(cluster)? - sent_before;
    let metric = |name: &str| report["model"]["metrics"][name].as_f64().with_context(|| format!("no {name}: {report}"));
    let samples = metric("positives")? * f64::from(algorithm.epochs);
    ensure!(samples > 0.0, "the job reports no training samples: {report}");
    jobs::wait_until_idle(cluster)?;
    Ok(CostPerSample {
        cpu_us: cost.member_seconds() * 1e6 / samples,
        bytes: sent as f64 / samples,
        min_bytes: metric("bytes_exchanged")? / samples,
        peak_mib: cluster.nodes.iter().map(peak_mib).sum::<Result<f64>>()? / cluster.nodes.len() as f64,
    })
}

/// Returns the bytes sent on the nodes' network interfaces, excluding loopback.
fn bytes_sent(cluster: &TestCluster) -> Result<u64> {
    cluster.nodes.iter().map(bytes_sent_by_node).sum()
}

fn bytes_sent_by_node(node: &MemberProcess) -> Result<u64> {
    let path = format!("/proc/{}/net/dev", node.pid().context("not running")?);
    let text = std::fs::read_to_string(&path).with_context(|| path.clone())?;
    let mut total = 0;
    for (interface, columns) in text.lines().filter_map(|line| line.split_once(':')) {
        if interface.trim() == "lo" {
            continue;
        }
        // The bytes sent come after eight columns of receive statistics.
        let sent = columns.split_whitespace().nth(8).and_then(|bytes| bytes.parse::<u64>().ok());
        total += sent.with_context(|| format!("{path} has an unexpected format"))?;
    }
    Ok(total)
}
