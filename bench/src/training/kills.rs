//! Measures the CPU time that a killed node costs a job, relative to an undisturbed run. Also checks that the model is
//! identical after kills, with every trainer request duplicated, and on one, two and four nodes.

use crate::cpu_usage::{load_average, median};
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
                format!("{} killed at {:.0} %", if driver { "driver" } else { "host" }, share * 100.0)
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
    ClusterCase { name: "3, all twice", nodes: 3, should_duplicate_requests: true, faults: &[JobFault::FaultFree] },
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
    println!("CPU time beside the undisturbed run of the same round of three nodes: median (least to most)");
    println!(
        "cluster       family                     event                        CPU s  ratio                 attempts  parts"
    );
    let algorithms = [
        json!({ "dim": 128, "epochs": 30 }),
        json!({ "algorithm": "graph", "neighbours": 1000 }),
        json!({ "algorithm": "softmax", "dim": 64, "epochs": 6 }),
        json!({ "algorithm": "tower", "dim": 64, "epochs": 6 }),
    ];
    let algorithms: Vec<Value> = algorithms
        .into_iter()
        .filter(|algorithm| args.includes_algorithm(algorithm_name(&algorithm["algorithm"])))
        .collect();
    let mut clean: BTreeMap<usize, Vec<JobMeasurement>> = BTreeMap::new();
    let mut problems = Vec::new();
    for backend in &CASES {
        let mut lab = TestCluster::start(&TestClusterOptions {
            nodes: backend.nodes,
            replication: if backend.nodes < 3 { 1 } else { 3 },
            should_duplicate_requests: backend.should_duplicate_requests,
            node_settings: format!("[train]\nthreads = {THREADS}\ncheckpoint_interval_ms = {checkpoints}\n"),
            ..TestClusterOptions::default()
        })?;
        lab.run_cli(&["import", "adjacency", path_str(&split.train)?])?;
        // One round is enough on the clusters where only the model parts are compared.
        let rounds = if backend.is_compared() { args.repeats } else { 1 };
        for (at, algorithm) in algorithms.iter().enumerate() {
            let round = |_| {
                backend.faults.iter().map(|event| measure_job(&mut lab, algorithm, *event)).collect::<Result<Vec<_>>>()
            };
            let rounds = (0..rounds).map(round).collect::<Result<Vec<_>>>()?;
            let clean = clean.entry(at).or_insert_with(|| rounds.iter().map(|round| round[0].clone()).collect());
            for (at, event) in backend.faults.iter().enumerate() {
                let runs: Vec<&JobMeasurement> = rounds.iter().map(|round| &round[at]).collect();
                problems.extend(print_and_check(backend, algorithm, *event, &runs, clean));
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
    backend: &ClusterCase,
    algorithm: &Value,
    event: JobFault,
    runs: &[&JobMeasurement],
    clean: &[JobMeasurement],
) -> Vec<String> {
    let each: Vec<f64> = runs.iter().zip(clean).map(|(run, clean)| run.cpu_seconds / clean.cpu_seconds).collect();
    let (low, high) =
        each.iter().fold((f64::INFINITY, 0.0f64), |(low, high), ratio| (low.min(*ratio), high.max(*ratio)));
    let ratio = median(&each);
    let is_same = runs.iter().all(|run| run.part_hashes == clean[0].part_hashes);
    let name =
        format!("{} d={} epochs={}", algorithm_name(&algorithm["algorithm"]), algorithm["dim"], algorithm["epochs"]);
    println!(
        "{:<12}  {name:<25}  {:<27}  {:>5.1}  {ratio:>5.2} ({low:.2} to {high:.2})  {:>8}  {}",
        backend.name,
        event.name(),
        median(&runs.iter().map(|run| run.cpu_seconds).collect::<Vec<_>>()),
        runs.iter().map(|run| run.attempts).max().unwrap_or(0),
        if is_same { "equal" } else { "DIFFER" },
    );
    let what = format!("{}, {name}, {}", backend.name, event.name());
    let mut problems = Vec::new();
    if !is_same {
        problems.push(format!("{what}: other parts"));
    }
    if backend.should_duplicate_requests && runs.iter().any(|run| run.duplicated_requests == 0) {
        problems.push(format!("{what}: nothing came twice"));
    }
    if backend.is_compared() && ratio > MAX_CPU_RATIO {
        problems.push(format!("{what}: {ratio:.2} times the CPU time, more than {MAX_CPU_RATIO}"));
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

fn measure_job(cluster: &mut TestCluster, algorithm: &Value, event: JobFault) -> Result<JobMeasurement> {
    jobs::wait_until_idle(cluster)?;
    let mut settings = algorithm.clone();
    settings["holdout"] = json!(0.0);
    settings["activate"] = json!(false);
    let before = jobs::node_cpu_seconds(cluster)?;
    let repeated = duplicated_requests(cluster);
    let id = jobs::start(&cluster.client(0), &settings)?;
    // A node's CPU time has to be read before it is killed.
    let mut spent = 0.0;
    let mut killed = None;
    match event {
        JobFault::FaultFree => {}
        JobFault::Kill { share, driver } => {
            let running = jobs::wait_until(&cluster.client(0), id, "that far", JOB_TIMEOUT, |job| {
                jobs::has_reached_fraction(job, share)
            })?;
            let led = jobs::node_index(cluster, &cluster.client(0), running["driver"].as_u64().context("no driver")?)?;
            let victim = if driver { led } else { (led + 1) % cluster.nodes.len() };
            spent = jobs::node_cpu_seconds(cluster)?[victim] - before[victim];
            cluster.nodes[victim].kill()?;
            killed = Some(victim);
        }
        JobFault::RestartCoordinators => {
            jobs::wait_until(&cluster.client(0), id, "that far", JOB_TIMEOUT, |job| {
                jobs::has_reached_fraction(job, 0.5)
            })?;
            for at in 0..cluster.coordinators.len() {
                cluster.coordinators[at].kill()?;
                cluster.coordinators[at].start()?;
            }
        }
    }
    let client = cluster.client(killed.map_or(0, |victim| (victim + 1) % cluster.nodes.len()));
    let ended = jobs::wait_for_success(&client, id, JOB_TIMEOUT)?;
    let parts = jobs::part_hashes(&client, ended["version"].as_u64().context("no version")?)?;
    let after = jobs::node_cpu_seconds(cluster)?;
    let survivors = (0..cluster.nodes.len()).filter(|place| Some(*place) != killed);
    let cpu = spent + survivors.map(|place| after[place] - before[place]).sum::<f64>();
    if let Some(victim) = killed {
        cluster.nodes[victim].start()?;
        cluster.wait_ready(JOB_TIMEOUT)?;
    }
    let attempts = ended["attempt"].as_u64().unwrap_or(0);
    Ok(JobMeasurement {
        cpu_seconds: cpu,
        attempts,
        duplicated_requests: duplicated_requests(cluster) - repeated,
        part_hashes: parts,
    })
}

fn duplicated_requests(cluster: &TestCluster) -> u64 {
    cluster.duplicating_proxy().map_or(0, DuplicatingProxy::duplicated_count)
}
