//! Measures the CPU time that a killed node costs a job, relative to an undisturbed run. Also checks that the model is
//! identical after kills, with every trainer request duplicated, and on one, two and four nodes.

use crate::cpu_usage::{load_average, median, min_and_max};
use crate::datasets::DatasetSplit;
use crate::training::{THREADS, TrainingBenchArgs, path_str};
use anyhow::{Context, Result, bail};
use docent_chaos::jobs;
use docent_chaos::test_cluster::duplicating_proxy::DuplicatingProxy;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum CPU time of a disturbed run, relative to an undisturbed one.
const MAX_CPU_RATIO: f64 = 1.3;
/// The job timeout, which is far longer than a job takes.
const JOB_TIMEOUT: Duration = Duration::from_secs(1_200);

/// The fault injected during a job.
#[derive(Clone, Copy, PartialEq)]
enum JobFault {
    FaultFree,
    /// The driver or another node is killed when the given fraction of the job is done.
    Kill {
        share: f64,
        driver: bool,
    },
    /// Each coordinator in turn is killed and restarted when half of the job is done.
    RestartCoordinators,
}

impl JobFault {
    fn name(self) -> String {
        match self {
            JobFault::FaultFree => "undisturbed".to_owned(),
            JobFault::Kill { share, driver } => {
                format!("{} killed at {:.0} %", if driver { "driver" } else { "worker" }, share * 100.0)
            }
            JobFault::RestartCoordinators => "coordinators killed in turn".to_owned(),
        }
    }
}

/// A cluster configuration and the faults injected into its jobs.
struct ClusterCase {
    name: &'static str,
    nodes: usize,
    should_duplicate_requests: bool,
    faults: &'static [JobFault],
}

impl ClusterCase {
    /// Returns true if this cluster's CPU time is checked against the baseline. Clusters of other sizes are not
    /// comparable, and duplicated requests are expected to cost more.
    fn is_compared(&self) -> bool {
        self.faults.len() > 1
    }
}

/// The clusters to test. The undisturbed run on the first one is the baseline for all others.
const CASES: [ClusterCase; 5] = [
    ClusterCase {
        name: "3 nodes",
        nodes: 3,
        should_duplicate_requests: false,
        faults: &[
            JobFault::FaultFree,
            JobFault::Kill { share: 0.5, driver: false },
            JobFault::Kill { share: 0.9, driver: true },
            JobFault::RestartCoordinators,
        ],
    },
    ClusterCase { name: "3, duplicate", nodes: 3, should_duplicate_requests: true, faults: &[JobFault::FaultFree] },
    ClusterCase { name: "1 node", nodes: 1, should_duplicate_requests: false, faults: &[JobFault::FaultFree] },
    ClusterCase { name: "2 nodes", nodes: 2, should_duplicate_requests: false, faults: &[JobFault::FaultFree] },
    ClusterCase { name: "4 nodes", nodes: 4, should_duplicate_requests: false, faults: &[JobFault::FaultFree] },
];

/// Trains each algorithm on each cluster in turn.
pub(crate) fn run(args: &TrainingBenchArgs, split: &DatasetSplit) -> Result<()> {
    let checkpoints = args.checkpoint_ms;
    println!(
        "three coordinators, three replicas where there are as many nodes; a checkpoint every {checkpoints} ms at most"
    );
    println!("CPU time relative to the undisturbed three-node run of the same round: median (min to max)");
    println!(
        "cluster       algorithm                  event                        CPU s  ratio                 attempts  parts"
    );
    let algorithms = [
        json!({ "algorithm": "ials", "dim": 128, "epochs": 30 }),
        json!({ "algorithm": "graph", "neighbours": 1000 }),
        json!({ "algorithm": "softmax", "dim": 64, "epochs": 6 }),
        json!({ "algorithm": "sequence", "dim": 64, "epochs": 6 }),
    ];
    let algorithms: Vec<Value> = algorithms
        .into_iter()
        .filter(|algorithm| args.includes_algorithm(algorithm_name(&algorithm["algorithm"])))
        .collect();
    let mut baselines: BTreeMap<usize, Vec<JobMeasurement>> = BTreeMap::new();
    let mut problems = Vec::new();
    for case in &CASES {
        let mut cluster = TestCluster::start(&TestClusterOptions {
            nodes: case.nodes,
            replication: if case.nodes < 3 { 1 } else { 3 },
            should_duplicate_requests: case.should_duplicate_requests,
            node_settings: format!("[train]\nthreads = {THREADS}\ncheckpoint_interval_ms = {checkpoints}\n"),
            ..TestClusterOptions::default()
        })?;
        cluster.run_cli(&["import", "adjacency", path_str(&split.train)?])?;
        // One round is enough on the clusters where only the model parts are compared.
        let round_count = if case.is_compared() { args.repeats } else { 1 };
        for (algorithm_index, algorithm) in algorithms.iter().enumerate() {
            let mut rounds = Vec::new();
            for _ in 0..round_count {
                let mut round = Vec::new();
                for fault in case.faults {
                    round.push(measure_job(&mut cluster, algorithm, *fault)?);
                }
                rounds.push(round);
            }

            let baseline = baselines
                .entry(algorithm_index)
                .or_insert_with(|| rounds.iter().map(|round| round[0].clone()).collect());
            for (fault_index, fault) in case.faults.iter().enumerate() {
                let runs: Vec<&JobMeasurement> = rounds.iter().map(|round| &round[fault_index]).collect();
                problems.extend(print_and_check(case, algorithm, *fault, &runs, baseline));
            }
        }
        println!("      load average {}", load_average());
    }
    if !problems.is_empty() {
        bail!("{}", problems.join("; "));
    }
    Ok(())
}

/// Prints a job's CPU time relative to the undisturbed run of the same round, and returns the violations.
fn print_and_check(
    case: &ClusterCase,
    algorithm: &Value,
    fault: JobFault,
    runs: &[&JobMeasurement],
    baseline: &[JobMeasurement],
) -> Vec<String> {
    let ratios: Vec<f64> =
        runs.iter().zip(baseline).map(|(run, baseline)| run.cpu_seconds / baseline.cpu_seconds).collect();
    let (low, high) = min_and_max(&ratios);
    let ratio = median(&ratios);
    let is_same = runs.iter().all(|run| run.part_hashes == baseline[0].part_hashes);
    let name =
        format!("{} d={} epochs={}", algorithm_name(&algorithm["algorithm"]), algorithm["dim"], algorithm["epochs"]);
    println!(
        "{:<12}  {name:<25}  {:<27}  {:>5.1}  {ratio:>5.2} ({low:.2} to {high:.2})  {:>8}  {}",
        case.name,
        fault.name(),
        median(&runs.iter().map(|run| run.cpu_seconds).collect::<Vec<_>>()),
        runs.iter().map(|run| run.attempts).max().unwrap_or(0),
        if is_same { "equal" } else { "DIFFER" },
    );
    let label = format!("{}, {name}, {}", case.name, fault.name());
    let mut problems = Vec::new();
    if !is_same {
        problems.push(format!("{label}: the model parts differ from the baseline's"));
    }
    if case.should_duplicate_requests && runs.iter().any(|run| run.duplicated_requests == 0) {
        problems.push(format!("{label}: no request was duplicated"));
    }
    if case.is_compared() && ratio > MAX_CPU_RATIO {
        problems.push(format!("{label}: {ratio:.2} times the CPU time, more than {MAX_CPU_RATIO}"));
    }
    problems
}

fn algorithm_name(algorithm: &Value) -> &str {
    algorithm.as_str().unwrap_or("ials")
}

#[derive(Clone)]
struct JobMeasurement {
    cpu_seconds: f64,
    attempts: u64,
    /// The number of requests between workers that were duplicated.
    duplicated_requests: u64,
    part_hashes: Vec<(u64, String)>,
}

fn measure_job(cluster: &mut TestCluster, algorithm: &Value, fault: JobFault) -> Result<JobMeasurement> {
    jobs::wait_until_idle(cluster)?;
    let mut settings = algorithm.clone();
    settings["holdout"] = json!(0.0);
    settings["activate"] = json!(false);
    let before = jobs::node_cpu_seconds(cluster)?;
    let duplicated_before = duplicated_requests(cluster);
    let id = jobs::start(&cluster.client(0), &settings)?;
    // A node's CPU time has to be read before it is killed.
    let mut victim_cpu_seconds = 0.0;
    let mut killed = None;
    match fault {
        JobFault::FaultFree => {}
        JobFault::Kill { share, driver } => {
            let running = jobs::wait_until(&cluster.client(0), id, "that far", JOB_TIMEOUT, |job| {
                jobs::has_reached_fraction(job, share)
            })?;
            let driver_index =
                jobs::node_index(cluster, &cluster.client(0), running["driver"].as_u64().context("no driver")?)?;
            let victim = if driver { driver_index } else { (driver_index + 1) % cluster.nodes.len() };
            victim_cpu_seconds = jobs::node_cpu_seconds(cluster)?[victim] - before[victim];
            cluster.nodes[victim].kill()?;
            killed = Some(victim);
        }
        JobFault::RestartCoordinators => {
            jobs::wait_until(&cluster.client(0), id, "that far", JOB_TIMEOUT, |job| {
                jobs::has_reached_fraction(job, 0.5)
            })?;
            for index in 0..cluster.coordinators.len() {
                cluster.coordinators[index].kill()?;
                cluster.coordinators[index].start()?;
            }
        }
    }
    let client = cluster.client(killed.map_or(0, |victim| (victim + 1) % cluster.nodes.len()));
    let finished_job = jobs::wait_for_success(&client, id, JOB_TIMEOUT)?;
    let part_hashes = jobs::part_hashes(&client, finished_job["version"].as_u64().context("no version")?)?;
    let after = jobs::node_cpu_seconds(cluster)?;
    let survivors = (0..cluster.nodes.len()).filter(|index| Some(*index) != killed);
    let cpu_seconds = victim_cpu_seconds + survivors.map(|index| after[index] - before[index]).sum::<f64>();
    if let Some(victim) = killed {
        cluster.nodes[victim].start()?;
        cluster.wait_ready(JOB_TIMEOUT)?;
    }
    let attempts = finished_job["attempt"].as_u64().unwrap_or(0);
    Ok(JobMeasurement {
        cpu_seconds,
        attempts,
        duplicated_requests: duplicated_requests(cluster) - duplicated_before,
        part_hashes,
    })
}

fn duplicated_requests(cluster: &TestCluster) -> u64 {
    cluster.duplicating_proxy().map_or(0, DuplicatingProxy::duplicated_count)
}
