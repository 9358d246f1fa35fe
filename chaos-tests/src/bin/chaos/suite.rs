//! `docent-chaos suite`: runs many simulation seeds and then each local scenario once. `make chaos` and `make
//! chaos-smoke` use it.

use crate::list;
use crate::sim::{self, SimBatchSummary};
use crate::{CommandVerdict, EXIT_UNSUPPORTED, OutputFormat};
use anyhow::{Context, Result, bail};
use clap::ValueEnum;
use docent_chaos::scenarios;
use docent_trial::BackendKind;
use docent_trial::matrix::ImplementationState;
use serde::Serialize;
use serde_json::{Value, json};
use std::fs::File;
use std::io::{Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The local scenarios of the smoke profile, one for each of the layers that changes break most often.
const SMOKE_SCENARIOS: &[&str] = &["leader-loss", "partition-symmetric", "second-thoughts", "whole-cluster-kill"];
/// A local scenario that runs for longer than this is considered hung.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(300);
/// The pause between checks of whether a child process has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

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
    /// Number of simulation seeds [default: 200, or 12 for the smoke profile]
    #[arg(long)]
    seeds: Option<u64>,
    /// Number of simulations to run in parallel
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Run only this local scenario; may be repeated
    #[arg(long = "scenario", value_name = "NAME")]
    scenarios: Vec<String>,
    /// Time limit in seconds; scenarios that have not started by then count as not passed
    #[arg(long, default_value_t = 1_800)]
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
    NotHere,
    /// The time limit was reached before the scenario started.
    NotRun,
}

/// One row of the results table.
#[derive(Debug, Serialize)]
struct SuiteRow {
    scenario: String,
    world: BackendKind,
    verdict: SuiteVerdict,
    seconds: f64,
    seen: String,
}

pub(crate) fn suite(args: &SuiteArgs, output: OutputFormat) -> Result<CommandVerdict> {
    let start = Instant::now();
    let limit = Duration::from_secs(args.time_limit);
    std::fs::create_dir_all(&args.dir).with_context(|| format!("cannot make {}", args.dir.display()))?;
    let mut rows = vec![run_simulations(args, limit)];
    print_row(&rows[0]);
    for name in selected_scenarios(args)? {
        let left = limit.saturating_sub(start.elapsed());
        let row = if left.is_zero() { not_run_row(&name) } else { run_local_scenario(&name, args, left) };
        print_row(&row);
        rows.push(row);
    }
    let is_good =
        |row: &SuiteRow| row.verdict == SuiteVerdict::Passed || (row.verdict == SuiteVerdict::NotHere && args.may_skip);
    let is_passed = rows.iter().all(is_good);
    let missing: Vec<String> = list::matrix_statuses()?
        .iter()
        .filter(|one| one.state != ImplementationState::Implemented)
        .map(|one| format!("{} in the {}: {}", one.row.name, one.backend, one.missing_reason()))
        .collect();
    let took = start.elapsed().as_secs_f64();
    match output {
        OutputFormat::Json => {
            println!("{:#}", json!({ "rows": rows, "missing": missing, "seconds": took, "is_passed": is_passed }))
        }
        OutputFormat::Text => {
            println!("\n{:<33} {:<6} {:<9} {:>7}  seen", "scenario", "world", "verdict", "seconds");
            rows.iter().for_each(|row| println!("{}", format_row(row)));
            println!("\n{} rows of the matrix are missing, none of them counted as passed:", missing.len());
            missing.iter().for_each(|one| println!("  {one}"));
            let passed = rows.iter().filter(|row| row.verdict == SuiteVerdict::Passed).count();
            println!("{passed} of {} passed in {took:.0} s", rows.len());
        }
    }
    Ok(if is_passed { CommandVerdict::Passed } else { CommandVerdict::Failed })
}

/// Returns the names of the local scenarios to run.
fn selected_scenarios(args: &SuiteArgs) -> Result<Vec<String>> {
    if !args.scenarios.is_empty() {
        return Ok(args.scenarios.clone());
    }
    if args.profile == SuiteProfile::Smoke {
        return Ok(SMOKE_SCENARIOS.iter().map(|name| (*name).to_owned()).collect());
    }
    let in_lab = scenarios::all()?.into_iter().filter(|scenario| scenario.worlds.contains(&BackendKind::Local));
    Ok(in_lab.map(|scenario| scenario.name).collect())
}

fn print_row(row: &SuiteRow) {
    eprintln!("{}", format_row(row));
}

fn format_row(row: &SuiteRow) -> String {
    let verdict = match row.verdict {
        SuiteVerdict::Passed => "passed",
        SuiteVerdict::Failed => "FAILED",
        SuiteVerdict::NotHere => "not here",
        SuiteVerdict::NotRun => "not run",
    };
    format!("{:<33} {:<6} {verdict:<9} {:>7.1}  {}", row.scenario, row.world, row.seconds, row.seen)
}

fn not_run_row(name: &str) -> SuiteRow {
    let seen = "there was no time left".to_owned();
    SuiteRow { scenario: name.to_owned(), world: BackendKind::Local, verdict: SuiteVerdict::NotRun, seconds: 0.0, seen }
}

fn run_simulations(args: &SuiteArgs, within: Duration) -> SuiteRow {
    let start = Instant::now();
    let seeds = args.seeds.unwrap_or(if args.profile == SuiteProfile::Smoke { 12 } else { 200 });
    let outcome = run_sim_batch(args, seeds, within);
    let (verdict, seen) = match outcome {
        Ok((true, batch)) => (SuiteVerdict::Passed, summarize_batch(&batch)),
        Ok((false, batch)) => (SuiteVerdict::Failed, summarize_batch(&batch)),
        Err(error) => (SuiteVerdict::Failed, format!("{error:#}")),
    };
    SuiteRow {
        scenario: format!("{seeds} seeds"),
        world: BackendKind::Sim,
        verdict,
        seconds: start.elapsed().as_secs_f64(),
        seen,
    }
}

fn run_sim_batch(args: &SuiteArgs, seeds: u64, within: Duration) -> Result<(bool, SimBatchSummary)> {
    let ended = run_with_timeout(sim::batch_command(seeds, args.jobs, args.regressions.as_deref())?, within)?;
    let last = ended.stdout.lines().last().unwrap_or_default();
    let batch: SimBatchSummary = serde_json::from_str(last)
        .with_context(|| format!("docent-sim ended with {:?}: {}", ended.code, ended.last_stderr_line()))?;
    Ok((ended.code == Some(0) && batch.failed.is_empty() && batch.vacuous.is_empty(), batch))
}

fn summarize_batch(batch: &SimBatchSummary) -> String {
    let SimBatchSummary { seeds, failed, vacuous, operations, simulated_s } = batch;
    let mut seen = format!(
        "{} of {seeds} seeds passed, {operations} operations, {simulated_s:.0} s simulated",
        seeds - failed.len()
    );
    if let Some(first) = failed.first() {
        seen += &format!("; failed: {failed:?}, again with docent-sim run --seed {first}");
    }
    if !vacuous.is_empty() {
        seen += &format!("; vacuous: {}", vacuous.join(", "));
    }
    seen
}

/// Runs one scenario in a separate process, so that a crash or a hang does not stop the other scenarios.
fn run_local_scenario(name: &str, args: &SuiteArgs, left: Duration) -> SuiteRow {
    let start = Instant::now();
    let (verdict, seen) = match run_scenario_process(name, &args.dir, left) {
        Ok(told) => told,
        Err(error) => (SuiteVerdict::Failed, format!("{error:#}")),
    };
    SuiteRow {
        scenario: name.to_owned(),
        world: BackendKind::Local,
        verdict,
        seconds: start.elapsed().as_secs_f64(),
        seen,
    }
}

fn run_scenario_process(name: &str, dir: &Path, left: Duration) -> Result<(SuiteVerdict, String)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["run", "--scenario", name, "--world", "lab", "--output", "json", "--history"]);
    command.arg(dir.join(format!("{name}.jsonl"))).arg("--report").arg(dir.join(format!("{name}.html")));
    let ended = run_with_timeout(command, left.min(SCENARIO_TIMEOUT))?;
    std::fs::write(dir.join(format!("{name}.log")), &ended.stderr)?;
    match ended.code {
        Some(0) => Ok((SuiteVerdict::Passed, summarize_run(&ended.stdout))),
        Some(1) => Ok((
            SuiteVerdict::Failed,
            format!("{}; {}", summarize_run(&ended.stdout), dir.join(format!("{name}.jsonl")).display()),
        )),
        Some(code) if code == i32::from(EXIT_UNSUPPORTED) => Ok((SuiteVerdict::NotHere, ended.last_stderr_line())),
        other => bail!("ended with {other:?}: {}", ended.last_stderr_line()),
    }
}

/// Summarizes a run in one line: the checkers' violations, followed by the main metrics.
fn summarize_run(text: &str) -> String {
    let trial: Value = serde_json::from_str(text).unwrap_or_default();
    let figures = &trial["figures"];
    let mut seen = Vec::new();
    for pair in trial["judgement"]["verdicts"].as_array().map(Vec::as_slice).unwrap_or_default() {
        let checker = pair[0].as_str().unwrap_or_default();
        let verdict = &pair[1];
        match verdict["verdict"].as_str() {
            Some("fail") => seen.push(format!(
                "{checker}: {} violations, such as {}",
                verdict["count"], verdict["evidence"][0]["what"]
            )),
            Some("unknown") => seen.push(format!("{checker} cannot tell: {}", verdict["why"])),
            _ => {}
        }
    }
    let faults = figures["faults"].as_array().map_or(0, |all| all.iter().filter(|one| one["is_end"] == false).count());
    seen.push(format!(
        "{faults} faults, {} events acked, {} lost, {} queries, {} failed",
        figures["events_acked"], figures["events_lost"], figures["queries"], figures["queries_failed"]
    ));
    seen.join("; ")
}

/// The exit code and output of a finished process.
struct ProcessOutput {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl ProcessOutput {
    fn last_stderr_line(&self) -> String {
        self.stderr.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("it said nothing").to_owned()
    }
}

fn run_with_timeout(mut command: Command, within: Duration) -> Result<ProcessOutput> {
    let mut out = tempfile::tempfile()?;
    let mut err = tempfile::tempfile()?;
    let mut child = command.stdin(Stdio::null()).stdout(out.try_clone()?).stderr(err.try_clone()?).spawn()?;
    let start = Instant::now();
    let status = loop {
        if let Some(status) = child.try_wait()? {
            break status;
        }
        if start.elapsed() > within {
            child.kill()?;
            child.wait()?;
            bail!("it did not end in {} s", within.as_secs());
        }
        std::thread::sleep(POLL_INTERVAL); // between looks at another process
    };
    Ok(ProcessOutput { code: status.code(), stdout: read_text(&mut out)?, stderr: read_text(&mut err)? })
}

fn read_text(file: &mut File) -> Result<String> {
    let mut bytes = Vec::new();
    file.rewind()?;
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
