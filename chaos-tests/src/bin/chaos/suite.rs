//! `docent-chaos suite`: runs many simulation seeds and then each local scenario once. `make chaos` and `make
//! chaos-smoke` use it.

use crate::sim::{self, SimBatchSummary};
use crate::{CommandVerdict, EXIT_UNSUPPORTED, OutputFormat};
use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use docent_chaos::child_process::run_with_timeout;
use docent_chaos::{parallel, scenarios, test_cluster};
use docent_checker::{BackendKind, ChaosScenario};
use serde::Serialize;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// The local scenarios of the smoke profile, one for each of the layers that changes break most often.
const SMOKE_SCENARIOS: &[&str] = &[
    "leader-loss",
    "partition-symmetric",
    "event-deletion-and-schema-change",
    "whole-cluster-kill",
    "collections-node-loss",
];
/// A local scenario that runs for longer than this is considered hung.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(300);
/// A scenario with more requests per second than this has the machine to itself.
const MAX_SHARED_RATE: f64 = 200.0;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum SuiteProfile {
    /// 200 seeds and every local scenario
    Full,
    /// A dozen seeds and a few short scenarios
    Smoke,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SuiteArgs {
    /// Size of the suite
    #[arg(long, value_enum, default_value_t = SuiteProfile::Full)]
    profile: SuiteProfile,
    /// Number of simulation seeds; 0 leaves the simulation out [default: 200, or 12 for the smoke profile]
    #[arg(long)]
    seeds: Option<u64>,
    /// Number of simulations to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Number of local clusters to run side by side; scenarios with heavy load or limits on latency still run alone
    #[arg(long, default_value_t = 1)]
    clusters: usize,
    /// Number of times to run each local scenario
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    repeat: u16,
    /// Run only this local scenario; may be repeated
    #[arg(long = "scenario", value_name = "NAME")]
    scenarios: Vec<String>,
    /// Time limit in seconds; scenarios that have not started by then count as not passed
    #[arg(long, default_value_t = 7_200)]
    time_limit: u64,
    /// Report runs that this machine cannot perform as skipped, not failed
    #[arg(long)]
    may_skip: bool,
    /// Directory for the histories and reports of the runs
    #[arg(long, value_name = "DIR", default_value = "target/chaos")]
    dir: PathBuf,
    /// File of seeds that failed in the past and must pass now, one per line
    #[arg(long, value_name = "FILE")]
    regressions: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum SuiteVerdict {
    Passed,
    Failed,
    /// This machine does not support the scenario.
    Unsupported,
    /// The time limit was reached before the scenario started.
    NotRun,
}

/// One row of the results table.
#[derive(Debug, Serialize)]
struct SuiteRow {
    scenario: String,
    backend: BackendKind,
    verdict: SuiteVerdict,
    seconds: f64,
    summary: String,
}

/// One run of a local scenario.
struct LocalRun {
    /// The scenario's name or file.
    scenario: String,
    /// The name of the run's row and of its files.
    label: String,
    must_run_alone: bool,
}

pub(crate) fn suite(args: &SuiteArgs, output: OutputFormat) -> Result<CommandVerdict> {
    let start = Instant::now();
    let limit = Duration::from_secs(args.time_limit);
    std::fs::create_dir_all(&args.dir).with_context(|| format!("cannot create {}", args.dir.display()))?;
    let (exclusive_runs, shared_runs): (Vec<_>, Vec<_>) =
        local_runs(args)?.into_iter().partition(|run| run.must_run_alone);
    let mut rows = Vec::new();
    if args.seeds != Some(0) {
        let row = run_simulations(args, limit);
        print_row(&row);
        rows.push(row);
    }

    let _machine_lock = test_cluster::lock_machine()?;
    for (runs, cluster_count) in [(shared_runs, args.clusters), (exclusive_runs, 1)] {
        rows.extend(parallel::map(&runs, cluster_count, |run: &LocalRun| {
            let time_left = limit.saturating_sub(start.elapsed());
            let row =
                if time_left.is_zero() { not_run_row(&run.label) } else { run_local_scenario(run, args, time_left) };
            print_row(&row);
            row
        }));
    }
    let is_acceptable = |row: &SuiteRow| {
        row.verdict == SuiteVerdict::Passed || (row.verdict == SuiteVerdict::Unsupported && args.may_skip)
    };
    let is_passed = rows.iter().all(is_acceptable);
    let elapsed_s = start.elapsed().as_secs_f64();
    match output {
        OutputFormat::Json => {
            println!("{:#}", json!({ "rows": rows, "seconds": elapsed_s, "is_passed": is_passed }))
        }
        OutputFormat::Text => {
            println!("\n{:<33} {:<7} {:<9} {:>7}  summary", "scenario", "backend", "verdict", "seconds");
            for row in &rows {
                println!("{}", format_row(row));
            }
            let passed = rows.iter().filter(|row| row.verdict == SuiteVerdict::Passed).count();
            println!("\n{passed} of {} passed in {elapsed_s:.0} s", rows.len());
            for row in rows.iter().filter(|row| row.verdict != SuiteVerdict::Passed) {
                println!("{}", format_row(row));
            }
        }
    }
    Ok(if is_passed { CommandVerdict::Passed } else { CommandVerdict::Failed })
}

fn local_runs(args: &SuiteArgs) -> Result<Vec<LocalRun>> {
    let mut runs = Vec::new();
    for name in selected_scenarios(args)? {
        let scenario = scenarios::find(&name).map_err(crate::usage_error)?;
        for round in 1..=args.repeat {
            let label = if args.repeat == 1 { scenario.name.clone() } else { format!("{}.{round}", scenario.name) };
            runs.push(LocalRun { scenario: name.clone(), label, must_run_alone: must_run_alone(&scenario) });
        }
    }
    Ok(runs)
}

/// Returns true if another cluster would distort what the scenario measures, or would suffer from its load.
fn must_run_alone(scenario: &ChaosScenario) -> bool {
    let ChaosScenario { expect, workload, .. } = scenario;
    expect.slowdown_max.is_some()
        || expect.p99_ms_max.is_some()
        || workload.new_items > 0
        || workload.writes_per_s + workload.reads_per_s > MAX_SHARED_RATE
}

/// Returns the names of the local scenarios to run.
fn selected_scenarios(args: &SuiteArgs) -> Result<Vec<String>> {
    if !args.scenarios.is_empty() {
        return Ok(args.scenarios.clone());
    }
    if args.profile == SuiteProfile::Smoke {
        return Ok(SMOKE_SCENARIOS.iter().map(|name| (*name).to_owned()).collect());
    }
    let local_scenarios =
        scenarios::all()?.into_iter().filter(|scenario| scenario.backends.contains(&BackendKind::Local));
    Ok(local_scenarios.map(|scenario| scenario.name).collect())
}

fn print_row(row: &SuiteRow) {
    eprintln!("{}", format_row(row));
}

fn format_row(row: &SuiteRow) -> String {
    let verdict = match row.verdict {
        SuiteVerdict::Passed => "passed",
        SuiteVerdict::Failed => "FAILED",
        SuiteVerdict::Unsupported => "skipped",
        SuiteVerdict::NotRun => "not run",
    };
    format!("{:<33} {:<7} {verdict:<9} {:>7.1}  {}", row.scenario, row.backend, row.seconds, row.summary)
}

fn not_run_row(name: &str) -> SuiteRow {
    let summary = "the suite reached its time limit".to_owned();
    SuiteRow {
        scenario: name.to_owned(),
        backend: BackendKind::Local,
        verdict: SuiteVerdict::NotRun,
        seconds: 0.0,
        summary,
    }
}

fn run_simulations(args: &SuiteArgs, timeout: Duration) -> SuiteRow {
    let start = Instant::now();
    let seeds = args.seeds.unwrap_or(if args.profile == SuiteProfile::Smoke { 12 } else { 200 });
    let outcome = run_sim_batch(args, seeds, timeout);
    let (verdict, summary) = match outcome {
        Ok((true, batch)) => (SuiteVerdict::Passed, summarize_batch(&batch)),
        Ok((false, batch)) => (SuiteVerdict::Failed, summarize_batch(&batch)),
        Err(error) if sim::sim_binary().is_err() => (SuiteVerdict::Unsupported, format!("{error:#}")),
        Err(error) => (SuiteVerdict::Failed, format!("{error:#}")),
    };
    SuiteRow {
        scenario: format!("{seeds} seeds"),
        backend: BackendKind::Sim,
        verdict,
        seconds: start.elapsed().as_secs_f64(),
        summary,
    }
}

fn run_sim_batch(args: &SuiteArgs, seeds: u64, timeout: Duration) -> Result<(bool, SimBatchSummary)> {
    let command = sim::batch_command(seeds, args.jobs, args.regressions.as_deref())?;
    let output = run_with_timeout(command, timeout, &args.dir.join("simulations.log"))?;
    let last = output.stdout.lines().last().unwrap_or_default();
    let batch: SimBatchSummary = serde_json::from_str(last)
        .with_context(|| format!("docent-sim ended with {:?}: {}", output.code, output.last_stderr_line()))?;
    Ok((output.code == Some(0) && batch.failed.is_empty() && batch.vacuous.is_empty(), batch))
}

fn summarize_batch(batch: &SimBatchSummary) -> String {
    let SimBatchSummary { seeds, failed, vacuous, operations, simulated_s } = batch;
    let mut summary = format!(
        "{} of {seeds} seeds passed, {operations} operations, {simulated_s:.0} s simulated",
        seeds - failed.len()
    );
    if let Some(first) = failed.first() {
        summary += &format!("; failed: {failed:?}, reproduce with docent-sim run --seed {first}");
    }
    if !vacuous.is_empty() {
        summary += &format!("; vacuous: {}", vacuous.join(", "));
    }
    summary
}

/// Runs one scenario in a separate process, so that a crash or a hang does not stop the other scenarios.
fn run_local_scenario(run: &LocalRun, args: &SuiteArgs, time_left: Duration) -> SuiteRow {
    let start = Instant::now();
    let (verdict, summary) = match run_scenario_process(run, &args.dir, time_left) {
        Ok(result) => result,
        Err(error) => (SuiteVerdict::Failed, format!("{error:#}")),
    };
    SuiteRow {
        scenario: run.label.clone(),
        backend: BackendKind::Local,
        verdict,
        seconds: start.elapsed().as_secs_f64(),
        summary,
    }
}

fn run_scenario_process(run: &LocalRun, dir: &Path, time_left: Duration) -> Result<(SuiteVerdict, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    // The suite holds the machine's lock for all of its runs. That lock is a file in the temporary directory, so a run
    // with a directory of its own does not wait for it.
    let temporary_dir = tempfile::tempdir()?;
    command.env("TMPDIR", temporary_dir.path());
    let name = &run.label;
    command.args(["run", "--scenario", run.scenario.as_str(), "--backend", "local", "--output", "json", "--history"]);
    command.arg(dir.join(format!("{name}.jsonl"))).arg("--report").arg(dir.join(format!("{name}.html")));
    let output = run_with_timeout(command, time_left.min(SCENARIO_TIMEOUT), &dir.join(format!("{name}.log")))?;
    match output.code {
        Some(0) => Ok((SuiteVerdict::Passed, summarize_run(&output.stdout))),
        Some(1) => Ok((
            SuiteVerdict::Failed,
            format!("{}; {}", summarize_run(&output.stdout), dir.join(format!("{name}.jsonl")).display()),
        )),
        Some(code) if code == i32::from(EXIT_UNSUPPORTED) => Ok((SuiteVerdict::Unsupported, output.last_stderr_line())),
        other => bail!("ended with {other:?}: {}", output.last_stderr_line()),
    }
}

/// Summarizes a run in one line: the checkers' violations, followed by the main metrics.
fn summarize_run(text: &str) -> String {
    let run: Value = serde_json::from_str(text).unwrap_or_default();
    let metrics = &run["metrics"];
    let mut parts = Vec::new();
    for pair in run["check_results"]["verdicts"].as_array().map(Vec::as_slice).unwrap_or_default() {
        let checker = pair[0].as_str().unwrap_or_default();
        let verdict = &pair[1];
        match verdict["verdict"].as_str() {
            Some("fail") => parts.push(format!(
                "{checker}: {} violations, such as {}",
                verdict["count"], verdict["evidence"][0]["message"]
            )),
            Some("unknown") => parts.push(format!("{checker} is inconclusive: {}", verdict["reason"])),
            _ => {}
        }
    }

    let faults = metrics["faults"].as_array().into_iter().flatten();
    let fault_count = faults.filter(|fault| fault["is_end"] == false).count();
    parts.push(format!(
        "{fault_count} faults, {} events acked, {} lost, {} queries, {} failed",
        metrics["events_acked"], metrics["events_lost"], metrics["queries"], metrics["queries_failed"]
    ));
    parts.join("; ")
}
