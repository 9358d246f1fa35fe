//! Invokes the simulator, `docent-sim`, to run a batch of seeds or a single scenario.

use crate::check::read_history;
use anyhow::{Context, Result, bail};
use docent_chaos::run::{self, ChaosRun};
use docent_checker::ChaosScenario;
use docent_checker::scenario::Expectations;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Finds `docent-sim` next to this executable.
pub(crate) fn sim_binary() -> Result<PathBuf> {
    let path = std::env::current_exe()?.with_file_name("docent-sim");
    if path.is_file() {
        return Ok(path);
    }
    bail!(
        "there is no {}. The simulator is not part of the packages: run `make programs` in a checkout, and use \
         target/release/docent-chaos",
        path.display()
    )
}

/// The summary that a batch prints as its last line.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct SimBatchSummary {
    pub(crate) seeds: usize,
    pub(crate) failed: Vec<u64>,
    pub(crate) vacuous: Vec<String>,
    pub(crate) operations: u64,
    pub(crate) simulated_s: f64,
}

/// Builds the command that runs seeds 1 to `seeds`, plus the previously failing seeds listed in `regressions`. One
/// disaster is added for every four seeds, and one cluster with several collections for every six.
pub(crate) fn batch_command(seeds: u64, jobs: usize, regressions: Option<&Path>) -> Result<Command> {
    let mut command = Command::new(sim_binary()?);
    command.args(["batch", "--seeds", &format!("1..{seeds}"), "--jobs", &jobs.to_string(), "--json"]);
    command.args(["--disasters", &(seeds / 4).to_string(), "--collections", &(seeds / 6).to_string()]);
    if let Some(path) = regressions {
        command.arg("--regressions").arg(path);
    }
    Ok(command)
}

/// Runs a scenario in the simulation. The clients use the simulation's own mix of calls, at roughly the scenario's
/// rate.
pub(crate) fn run_scenario(scenario: &ChaosScenario, seed: u64, history: Option<&Path>) -> Result<ChaosRun> {
    let dir = tempfile::tempdir()?;
    let scenario_path = dir.path().join("scenario.json");
    let temporary_history = dir.path().join("history.jsonl");
    let history = history.unwrap_or(&temporary_history);
    std::fs::write(&scenario_path, serde_json::to_vec(scenario)?)?;
    let mut command = Command::new(sim_binary()?);
    command.args(["run", "--seed", &seed.to_string(), "--scenario"]).arg(&scenario_path).arg("--history").arg(history);
    let output = command.stdin(Stdio::null()).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    let recorded =
        read_history(history).with_context(|| format!("docent-sim ended with {}: {}", output.status, stderr.trim()))?;
    // The simulation does not record when a crashed gateway has recovered, so failed queries are checked only on local
    // clusters.
    let expect = Expectations { failed_queries_max: u64::MAX, ..scenario.expect.clone() };
    Ok(run::check_recorded_run(&ChaosScenario { expect, ..scenario.clone() }, recorded))
}
