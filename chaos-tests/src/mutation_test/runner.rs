//! Runs the mutation tests. Each run is a child process in which an environment variable activates one planted bug.
//! Runs continue until the bug is caught or its plan is exhausted.

use super::ProbeViolation;
use super::plan::{self, DetectionMethod, DetectionPlan, PLANS};
use crate::parallel;
use anyhow::{Context, Result, bail, ensure};
use docent_checker::check::{CheckResults, CheckVerdict, CheckerKind};
use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The environment variable that selects the planted bug.
const BUG_ENV_VAR: &str = "DOCENT_SABOTAGE";
/// The time after which a run is killed, together with the processes that it started.
const RUN_TIMEOUT: Duration = Duration::from_secs(400);

/// A scenario holds this exclusively. Its load does not slow down for other runs, and its checkers would report an
/// overloaded machine as a violation.
static PROCESSORS: RwLock<()> = RwLock::new(());

/// The violations of simulations without a bug, by method and seed. A seed determines its run, so once is enough.
type ControlCache = Mutex<BTreeMap<(DetectionMethod, u64), Vec<ProbeViolation>>>;

/// The result of the search for one planted bug.
#[derive(Clone, Debug, Serialize)]
pub struct MutationResult {
    /// The bug's name, or an empty string for a control run without a bug.
    pub bug: String,
    /// The detection method that caught the bug or ran as the control. If the bug was not caught, all methods tried.
    pub method: String,
    /// The checker that caught the bug.
    pub checker: Option<CheckerKind>,
    /// The first violation found.
    pub evidence: String,
    /// Number of runs until the search ended.
    pub runs: u64,
    /// Total duration of the runs.
    pub seconds: f64,
    /// Whether the result is the expected one: the bug was caught, or the control run found nothing.
    pub is_passed: bool,
}

/// The results for all bugs.
#[derive(Clone, Debug, Serialize)]
pub struct MutationReport {
    /// One row per control run, followed by one row per bug.
    pub rows: Vec<MutationResult>,
}

impl MutationReport {
    /// Returns true if every bug was caught and no control run reported a violation.
    pub fn has_passed(&self) -> bool {
        !self.rows.is_empty() && self.rows.iter().all(|row| row.is_passed)
    }
}

impl fmt::Display for MutationReport {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let write_row = |formatter: &mut fmt::Formatter<'_>, cells: [&str; 6]| {
            let [bug, caught, method, checker, runs, seconds] = cells;
            writeln!(formatter, "{bug:<30} {caught:<10} {method:<32} {checker:<10} {runs:>4} {seconds:>7}")
        };
        write_row(formatter, ["bug", "", "backend", "checker", "runs", "seconds"])?;
        for row in &self.rows {
            let caught = match (row.bug.is_empty(), row.is_passed) {
                (false, true) => "caught",
                (false, false) => "NOT CAUGHT",
                (true, true) => "clean",
                (true, false) => "NOT CLEAN",
            };
            let bug = if row.bug.is_empty() { "(none)" } else { &row.bug };
            let checker = row.checker.map(|checker| checker.to_string()).unwrap_or_default();
            let runs = row.runs.to_string();
            let seconds = format!("{:.0}", row.seconds);
            write_row(formatter, [bug, caught, &row.method, &checker, &runs, &seconds])?;
            if !row.is_passed {
                writeln!(formatter, "    {}", row.evidence)?;
            }
        }
        Ok(())
    }
}

/// Tries to catch each of `bugs`, or every planted bug if the list is empty, with `jobs` runs side by side.
///
/// If `has_control` is set, each detection method first runs without a bug and must find nothing. `docent-sim` and
/// `docent-chaos` must be in the same directory as `binary` if a plan uses them.
///
/// # Errors
/// Fails if `binary` was built without planted bugs, or if a bug name is unknown.
pub fn run(binary: &Path, bugs: &[String], has_control: bool, jobs: usize) -> Result<MutationReport> {
    check_binary(binary)?;
    let plans: Vec<&DetectionPlan> = if bugs.is_empty() {
        PLANS.iter().collect()
    } else {
        bugs.iter().map(|bug| plan::for_bug(bug).with_context(|| unknown_bug_message(bug))).collect::<Result<_>>()?
    };
    let mut rows = Vec::new();
    let controls = ControlCache::default();
    if has_control {
        let methods: BTreeSet<DetectionMethod> =
            plans.iter().flat_map(|plan| plan.attempts).map(|attempt| attempt.method).collect();
        let methods: Vec<DetectionMethod> = methods.into_iter().collect();
        rows.extend(parallel::map(&methods, jobs, |method| print_result(run_control(binary, *method, &controls))));
    }
    rows.extend(parallel::map(&plans, jobs, |plan| print_result(search_for_bug(binary, plan, &controls))));
    Ok(MutationReport { rows })
}

fn unknown_bug_message(bug: &str) -> String {
    let names: Vec<&str> = PLANS.iter().map(|plan| plan.bug).collect();
    format!("there is no bug {bug:?}; there are: {}", names.join(", "))
}

/// Prints a result as soon as it is known, because the whole suite takes a long time.
fn print_result(row: MutationResult) -> MutationResult {
    let bug = if row.bug.is_empty() { "no bug" } else { &row.bug };
    let outcome = if row.is_passed { "ok" } else { "FAILED" };
    eprintln!("{bug}: {outcome}: {} after {} runs, {:.0} s: {}", row.method, row.runs, row.seconds, row.evidence);
    row
}

/// Fails unless the binary was built with the planted bugs, without which the tests would be meaningless.
fn check_binary(binary: &Path) -> Result<()> {
    let output = Command::new(binary).arg("--version").output();
    let output = output.with_context(|| format!("{} does not run: use `make sabotage`", binary.display()))?;
    let version = String::from_utf8_lossy(&output.stdout);
    ensure!(version.contains("SABOTAGE"), "{} has no planted bugs: use `make sabotage`", binary.display());
    Ok(())
}

/// Runs a detection method without a bug, in which case it must find nothing.
fn run_control(binary: &Path, method: DetectionMethod, controls: &ControlCache) -> MutationResult {
    let start = Instant::now();
    let outcome = run_without_bug(binary, method, 1, controls);
    let seconds = start.elapsed().as_secs_f64();
    let (is_passed, evidence, checker) = match outcome {
        Ok(violations) => match violations.into_iter().next() {
            None => (true, "nothing".to_owned(), None),
            Some(first) => (false, first.message, Some(first.checker)),
        },
        Err(error) => (false, format!("{error:#}"), None),
    };
    MutationResult { bug: String::new(), method: method.to_string(), checker, evidence, runs: 1, seconds, is_passed }
}

fn search_for_bug(binary: &Path, plan: &DetectionPlan, controls: &ControlCache) -> MutationResult {
    let start = Instant::now();
    let mut runs = 0;
    let mut findings = Vec::new();
    for attempt in plan.attempts {
        for seed in 1..=attempt.max_seeds {
            runs += 1;
            match try_to_catch(binary, plan, attempt.method, seed, controls) {
                Ok(Ok(first)) => {
                    return MutationResult {
                        bug: plan.bug.to_owned(),
                        method: attempt.method.to_string(),
                        checker: Some(first.checker),
                        evidence: first.message,
                        runs,
                        seconds: start.elapsed().as_secs_f64(),
                        is_passed: true,
                    };
                }
                Ok(Err(others)) => findings.extend(others),
                Err(error) => findings.push(format!("{}, seed {seed}: {error:#}", attempt.method)),
            }
        }
    }
    let methods: Vec<String> = plan.attempts.iter().map(|attempt| attempt.method.to_string()).collect();
    MutationResult {
        bug: plan.bug.to_owned(),
        method: methods.join("; "),
        checker: None,
        evidence: if findings.is_empty() { "nothing was found".to_owned() } else { findings.join("; ") },
        runs,
        seconds: start.elapsed().as_secs_f64(),
        is_passed: false,
    }
}

/// Runs one seed with the bug. Returns a violation that an expected checker reports only when the bug is active, or
/// else descriptions of the other violations.
fn try_to_catch(
    binary: &Path,
    plan: &DetectionPlan,
    method: DetectionMethod,
    seed: u64,
    controls: &ControlCache,
) -> Result<Result<ProbeViolation, Vec<String>>> {
    let violations = run_once(binary, Some(plan.bug), method, seed)?;
    let (expected, others): (Vec<_>, Vec<_>) =
        violations.into_iter().partition(|violation: &ProbeViolation| plan.checkers.contains(&violation.checker));
    let mut findings: Vec<String> =
        others.iter().map(|other| format!("{} (unexpected checker): {}", other.checker, other.message)).collect();
    if matches!(method, DetectionMethod::Sim | DetectionMethod::Theme(_) | DetectionMethod::Collections)
        && !expected.is_empty()
    {
        // The control run covers only one seed, so check that this seed passes without the bug.
        let control = run_without_bug(binary, method, seed, controls)?;
        if let Some(same) =
            control.into_iter().find(|control| expected.iter().any(|expected| expected.checker == control.checker))
        {
            findings.push(format!("{} also fails seed {seed} without the bug: {}", same.checker, same.message));
            return Ok(Err(findings));
        }
    }
    Ok(expected.into_iter().next().ok_or(findings))
}

fn run_without_bug(
    binary: &Path,
    method: DetectionMethod,
    seed: u64,
    controls: &ControlCache,
) -> Result<Vec<ProbeViolation>> {
    if let Some(violations) = controls.lock().get(&(method, seed)) {
        return Ok(violations.clone());
    }
    let violations = run_once(binary, None, method, seed)?;
    controls.lock().insert((method, seed), violations.clone());
    Ok(violations)
}

/// Executes one run in a child process and returns its violations.
fn run_once(binary: &Path, bug: Option<&str>, method: DetectionMethod, seed: u64) -> Result<Vec<ProbeViolation>> {
    let seed = seed.to_string();
    let mut command = match method {
        DetectionMethod::Sim | DetectionMethod::Theme(_) | DetectionMethod::Collections | DetectionMethod::Calendar => {
            Command::new(binary.with_file_name("docent-sim"))
        }
        DetectionMethod::Scenario(_) => Command::new(binary.with_file_name("docent-chaos")),
        DetectionMethod::Probe(_) => Command::new(std::env::current_exe()?),
    };
    match method {
        DetectionMethod::Sim => command.args(["run", "--report", "--seed", &seed]),
        DetectionMethod::Theme(name) => command.args(["run", "--report", "--theme", name, "--seed", &seed]),
        DetectionMethod::Collections => command.args(["run", "--report", "--collections", "--seed", &seed]),
        DetectionMethod::Calendar => command.args(["calendar", "--report", "--seed", &seed]),
        DetectionMethod::Scenario(name) => {
            command.args(["run", "--output", "json", "--scenario", name, "--seed", &seed])
        }
        DetectionMethod::Probe(name) => command.args(["--probe", name, "--round", &seed, "--binary"]).arg(binary),
    };
    command.env_remove(BUG_ENV_VAR).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // Only the last lines of an error are reported, and a backtrace would take the place of its message.
    command.env("RUST_LIB_BACKTRACE", "0");
    if let Some(bug) = bug {
        command.env(BUG_ENV_VAR, bug);
    }
    let output = if matches!(method, DetectionMethod::Scenario(_)) {
        let _exclusive = PROCESSORS.write();
        run_with_timeout(command, RUN_TIMEOUT)?
    } else {
        let _shared = PROCESSORS.read();
        run_with_timeout(command, RUN_TIMEOUT)?
    };
    let violations = match method {
        DetectionMethod::Probe(_) | DetectionMethod::Calendar => {
            output.status.success().then(|| Ok(serde_json::from_slice(&output.stdout)?))
        }
        DetectionMethod::Sim | DetectionMethod::Theme(_) | DetectionMethod::Collections => {
            let text = String::from_utf8_lossy(&output.stdout);
            text.lines()
                .find_map(|line| line.strip_prefix("report "))
                .map(|report| violations_in_report(report.as_bytes()))
        }
        DetectionMethod::Scenario(_) => output.stdout.starts_with(b"{").then(|| violations_in_report(&output.stdout)),
    };
    let Some(violations) = violations else {
        bail!("the run ended with {}: {}", output.status, last_lines(&output.stderr, 8));
    };
    violations.context("the run's findings cannot be read")
}

/// Extracts the violations from a report. A stuck run counts as a liveness violation.
fn violations_in_report(report: &[u8]) -> Result<Vec<ProbeViolation>> {
    #[derive(Deserialize)]
    struct Report {
        check_results: CheckResults,
        #[serde(default)]
        stuck: Option<String>,
    }
    let report: Report = serde_json::from_slice(report)?;
    let stuck = report.stuck.map(|reason| ProbeViolation::new(CheckerKind::Liveness, format!("stuck: {reason}")));
    let failed = report.check_results.verdicts.into_iter().filter_map(|(checker, verdict)| match verdict {
        CheckVerdict::Fail { evidence, .. } => {
            let first = evidence.into_iter().next();
            let description =
                first.map_or_else(|| "fails".to_owned(), |first| format!("{}: {}", first.kind, first.message));
            Some(ProbeViolation::new(checker, description))
        }
        _ => None,
    });
    Ok(failed.chain(stuck).collect())
}

/// Runs a command and kills it if it exceeds `limit`. Cluster members that it started exit with their parent.
fn run_with_timeout(mut command: Command, limit: Duration) -> Result<std::process::Output> {
    let child = command.spawn()?;
    let pid = nix::unistd::Pid::from_raw(i32::try_from(child.id())?);
    let (exit_sender, exit_receiver) = std::sync::mpsc::sync_channel::<()>(1);
    let watchdog = std::thread::spawn(move || {
        let has_timed_out = exit_receiver.recv_timeout(limit) == Err(std::sync::mpsc::RecvTimeoutError::Timeout);
        if has_timed_out {
            // The child has not been reaped, so its id cannot have been reused. The error is ignored because it may
            // have just exited.
            let _ignored = nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGKILL);
        }
        has_timed_out
    });
    let output = child.wait_with_output();
    drop(exit_sender);
    let has_timed_out = watchdog.join().unwrap_or(false);
    let output = output?;
    ensure!(!has_timed_out, "the run did not end within {limit:?}: {}", last_lines(&output.stderr, 40));
    Ok(output)
}

/// Joins the last `count` lines of a run's output, which show how far it got, into one line.
fn last_lines(output: &[u8], count: usize) -> String {
    let text = String::from_utf8_lossy(output);
    let skipped_lines = text.lines().count().saturating_sub(count);
    text.lines().skip(skipped_lines).collect::<Vec<_>>().join(" | ")
}
