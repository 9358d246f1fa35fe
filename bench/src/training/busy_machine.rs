//! Measures how much longer plain `docent train --wait` takes while other processes keep every core busy.

use crate::training::{TrainingBenchArgs, path_str};
use anyhow::{Result, ensure};
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Instant;

/// The maximum duration of a job on a busy machine, relative to an idle one.
const MAX_RATIO: f64 = 5.0;

/// A process that uses one core until this is dropped.
struct BusyProcess(Child);

impl BusyProcess {
    fn start() -> Result<BusyProcess> {
        Ok(BusyProcess(Command::new("sh").args(["-c", "while :; do :; done"]).spawn()?))
    }
}

impl Drop for BusyProcess {
    fn drop(&mut self) {
        // Both fail only if the process has ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Trains on a MovieLens directory with one node and with three, alternating between an idle and a busy machine.
pub(crate) fn run(args: &TrainingBenchArgs, movielens: &Path) -> Result<()> {
    let cores = std::thread::available_parallelism()?.get();
    let mut worst_ratio: f64 = 0.0;
    for nodes in [1, 3] {
        let cluster = TestCluster::start(&TestClusterOptions {
            nodes,
            coordinators: 1,
            replication: nodes,
            ..TestClusterOptions::default()
        })?;
        cluster.run_cli(&["import", "movielens", path_str(movielens)?])?;
        // Warm up, because later jobs reuse the histories that the first one read and also evaluate the live version.
        seconds_to_train(&cluster)?;
        let mut ratios = Vec::new();
        for round in 1..=args.repeats {
            let idle = seconds_to_train(&cluster)?;
            let busy_processes = (0..cores).map(|_| BusyProcess::start()).collect::<Result<Vec<_>>>()?;
            let busy = seconds_to_train(&cluster)?;
            drop(busy_processes);
            println!("nodes: {nodes}, round {round}: idle {idle:.1} s, beside {cores} busy processes {busy:.1} s");
            ratios.push(busy / idle);
        }
        ratios.sort_by(f64::total_cmp);
        let median = ratios[ratios.len() / 2];
        println!("nodes: {nodes}, median ratio {median:.2}");
        worst_ratio = worst_ratio.max(median);
    }
    ensure!(
        worst_ratio <= MAX_RATIO,
        "training takes {worst_ratio:.2} times as long on a busy machine; the limit is {MAX_RATIO}"
    );
    Ok(())
}

fn seconds_to_train(cluster: &TestCluster) -> Result<f64> {
    let started = Instant::now();
    cluster.run_cli(&["train", "--wait", "--force"])?;
    Ok(started.elapsed().as_secs_f64())
}
