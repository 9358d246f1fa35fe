//! Runs simulations in child processes, to test a batch of seeds, to check determinism, or to shrink a schedule.

use crate::determinism;
use crate::fault_space;
use crate::report::SimReport;
use crate::theme::{FaultTheme, has_collections, theme_for_seed};
use crate::topology::SimTopology;
use anyhow::{Context, Result, bail};
use docent_checker::history::ObservationKind;
use docent_checker::schedule::{MinimizedSchedule, minimize};
use docent_checker::{FaultKind, FaultSchedule};
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The prefix of the output line on which a child process prints its report as JSON.
pub const REPORT_LINE_PREFIX: &str = "report ";
/// The number of seeds from which the coverage minimums below are enforced. Smaller batches may miss some fault themes.
const MIN_SEEDS_FOR_COVERAGE: usize = 24;
/// Minimum observation counts over all seeds of a batch. A batch that misses one is reported as vacuous, which means
/// that it exercised too little to prove anything.
const MIN_OBSERVATION_COUNTS: &[(ObservationKind, u64)] = &[
    (ObservationKind::Elections, 20),
    (ObservationKind::SnapshotInstalls, 1),
    (ObservationKind::MembershipChanges, 1),
    (ObservationKind::Moves, 3),
    (ObservationKind::Splits, 3),
    (ObservationKind::Folds, 24),
    (ObservationKind::Migrations, 2),
    (ObservationKind::Truncations, 3),
    (ObservationKind::LostUnsyncedWrites, 5),
    (ObservationKind::TornWrites, 2),
    (ObservationKind::MessagesLost, 10),
    (ObservationKind::MessagesQueued, 100),
    (ObservationKind::Restarts, 20),
    (ObservationKind::EventsAcked, 1_000),
    (ObservationKind::Duplicates, 5),
    (ObservationKind::UnknownOutcomes, 10),
    (ObservationKind::OptOuts, 20),
    (ObservationKind::Blocks, 20),
    (ObservationKind::TakeDowns, 5),
    (ObservationKind::Erasures, 5),
    (ObservationKind::DeletedEvents, 20),
    (ObservationKind::SchemaChanges, 5),
    (ObservationKind::LateEvents, 5),
    (ObservationKind::Deletions, 5),
    (ObservationKind::Queries, 500),
    (ObservationKind::PersonalizedResponses, 100),
    (ObservationKind::BuyAgainResponses, 50),
    (ObservationKind::ReserveResponses, 50),
    (ObservationKind::Rows, 50),
    (ObservationKind::DegradedResponses, 5),
    (ObservationKind::Versions, 10),
    (ObservationKind::FreshWrites, 100),
    (ObservationKind::Digests, 20),
    (ObservationKind::Merges, 200),
    (ObservationKind::RejectedMerges, 50),
    (ObservationKind::InterruptedMerges, 5),
    (ObservationKind::StoredRecommendations, 200),
    (ObservationKind::SnapshotsUnderLoad, 50),
];
/// Minimum fault counts over a batch. They detect a hand-written schedule whose faults were all skipped.
const MIN_FAULT_COUNTS: &[(FaultKind, u64)] = &[
    (FaultKind::KillPermanently, 1),
    (FaultKind::CopyDisk, 1),
    (FaultKind::Wipe, 1),
    (FaultKind::SlowSync, 2),
    (FaultKind::MoveShard, 1),
];
/// The corresponding minimums for a batch with disasters.
const MIN_DISASTER_OBSERVATION_COUNTS: &[(ObservationKind, u64)] = &[
    (ObservationKind::Splits, 20),
    (ObservationKind::Moves, 3),
    (ObservationKind::EventsAcked, 1_000),
    (ObservationKind::Erasures, 5),
    (ObservationKind::SchemaChanges, 20),
    (ObservationKind::Imports, 50),
    (ObservationKind::MetadataRemovals, 50),
    (ObservationKind::ShardRecoveries, 1),
];
const MIN_DISASTER_FAULT_COUNTS: &[(FaultKind, u64)] = &[
    (FaultKind::RecoverCoordinators, 20),
    (FaultKind::Wipe, 10),
    (FaultKind::RestoreDisk, 5),
    (FaultKind::PowerLoss, 2),
    (FaultKind::LosePermanently, 3),
];
/// The minimums for the second collection in a batch with several collections, and for the cluster around it.
const MIN_SECOND_COLLECTION_COUNTS: &[(ObservationKind, u64)] = &[
    (ObservationKind::Elections, 10),
    (ObservationKind::Moves, 3),
    (ObservationKind::Splits, 3),
    (ObservationKind::EventsAcked, 1_000),
    (ObservationKind::OptOuts, 10),
    (ObservationKind::Erasures, 5),
    (ObservationKind::PersonalizedResponses, 50),
    (ObservationKind::Digests, 20),
    (ObservationKind::Merges, 100),
    (ObservationKind::SnapshotsUnderLoad, 20),
];
const MIN_COUNTS_WITH_COLLECTIONS: &[(ObservationKind, u64)] =
    &[(ObservationKind::MetadataRemovals, 30), (ObservationKind::SleepingReplicasHit, 20)];
/// A run that has computed or been blocked for this long is considered hung and is killed.
const RUN_TIMEOUT: Duration = Duration::from_secs(180);

/// The result of a batch, printed as one line for the suite runner.
#[derive(Debug, Default, Serialize)]
pub struct BatchSummary {
    /// Number of runs.
    pub seeds: usize,
    /// The seeds that failed.
    pub failed: Vec<u64>,
    /// Coverage minimums that the batch missed, such as `elections: 3 of 20`.
    pub vacuous: Vec<String>,
    /// Observation counts over all runs.
    pub observations: BTreeMap<ObservationKind, u64>,
    /// The same counts in the second collection of the runs that have one.
    pub second_collection: BTreeMap<ObservationKind, u64>,
    /// Fault counts over all runs.
    pub faults: BTreeMap<FaultKind, u64>,
    /// The number of client operations over all runs.
    pub operations: u64,
    pub simulated_s: f64,
}

impl BatchSummary {
    /// Returns true if at least one seed ran, no seed failed, and all coverage minimums were met.
    pub fn is_pass(&self) -> bool {
        self.seeds > 0 && self.failed.is_empty() && self.vacuous.is_empty()
    }

    /// Adds the minimums that the batch has missed to `vacuous`.
    fn require_coverage(&mut self, observations: &[(ObservationKind, u64)], faults: &[(FaultKind, u64)]) {
        self.vacuous.extend(missed_minimums("", &self.observations, observations));
        self.vacuous.extend(missed_minimums("fault ", &self.faults, faults));
    }
}

fn missed_minimums<K: Ord + Display>(prefix: &str, counts: &BTreeMap<K, u64>, minimums: &[(K, u64)]) -> Vec<String> {
    let mut missed = Vec::new();
    for (kind, required) in minimums {
        let count = counts.get(kind).copied().unwrap_or(0);
        if count < *required {
            missed.push(format!("{prefix}{kind}: {count} of {required}"));
        }
    }
    missed
}

/// Runs the seeds, `jobs` at a time, and passes each result to the output callback as soon as it is known.
///
/// # Errors
/// Currently never fails: a run that cannot be started counts as a failed seed in the summary.
pub fn run_batch(
    program: &Path,
    seeds: &[u64],
    jobs: usize,
    print_line: &(dyn Fn(&str) + Sync),
) -> Result<BatchSummary> {
    let queue: Mutex<VecDeque<u64>> = Mutex::new(seeds.iter().copied().collect());
    let results: Mutex<Vec<(u64, Result<SimReport>)>> = Mutex::default();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let next = queue.lock().pop_front();
                    let Some(seed) = next else { break };
                    let report = run_seed(program, seed, None);
                    print_run_result(seed, &report, print_line);
                    results.lock().push((seed, report));
                }
            });
        }
    });
    let mut results = results.into_inner();
    results.sort_by_key(|(seed, _)| *seed);
    Ok(summarize(results))
}

fn print_run_result(seed: u64, report: &Result<SimReport>, print_line: &(dyn Fn(&str) + Sync)) {
    match report {
        Ok(report) if report.is_pass => {
            let SimReport { operations, simulated_s, trace, .. } = report;
            print_line(&format!(
                "seed {seed}: pass ({operations} operations, {simulated_s:.0} s simulated, trace {trace})"
            ));
        }
        Ok(report) => {
            print_line(&format!("seed {seed}: FAIL; reproduce with: docent-sim run --seed {seed} --log info"));
            for line in report.failure_lines() {
                print_line(&format!("  {line}"));
            }
        }
        Err(error) => print_line(&format!("seed {seed}: FAIL: {error:#}")),
    }
}

fn summarize(results: Vec<(u64, Result<SimReport>)>) -> BatchSummary {
    let mut summary = BatchSummary { seeds: results.len(), ..BatchSummary::default() };
    let disaster_count = results.iter().filter(|(seed, _)| theme_for_seed(*seed) == FaultTheme::Disasters).count();
    let count_with_collections = results.iter().filter(|(seed, _)| has_collections(*seed)).count();
    for (seed, report) in results {
        let Ok(report) = report else {
            summary.failed.push(seed);
            continue;
        };
        if !report.is_pass {
            summary.failed.push(seed);
        }
        for (kind, count) in report.observations {
            *summary.observations.entry(kind).or_default() += count;
        }
        for (kind, count) in report.second_collection {
            *summary.second_collection.entry(kind).or_default() += count;
        }
        for (kind, count) in report.faults {
            *summary.faults.entry(kind).or_default() += count;
        }
        summary.operations += report.operations;
        summary.simulated_s += report.simulated_s;
    }
    if summary.seeds - disaster_count >= MIN_SEEDS_FOR_COVERAGE {
        summary.require_coverage(MIN_OBSERVATION_COUNTS, MIN_FAULT_COUNTS);
    }
    if disaster_count >= MIN_SEEDS_FOR_COVERAGE {
        summary.require_coverage(MIN_DISASTER_OBSERVATION_COUNTS, MIN_DISASTER_FAULT_COUNTS);
    }
    if count_with_collections >= MIN_SEEDS_FOR_COVERAGE {
        summary.require_coverage(MIN_COUNTS_WITH_COLLECTIONS, &[]);
        let missed = missed_minimums("second collection, ", &summary.second_collection, MIN_SECOND_COLLECTION_COUNTS);
        summary.vacuous.extend(missed);
    }
    summary
}

/// Runs one seed in a child process. Without a `schedule` file, the schedule is generated from the seed.
///
/// # Errors
/// Fails if the process cannot be started, times out, or exits without printing a report.
pub fn run_seed(program: &Path, seed: u64, schedule: Option<&Path>) -> Result<SimReport> {
    let mut command = determinism::deterministic_command(program, seed)?;
    command.args(["run", "--seed", &seed.to_string(), "--report"]);
    if let Some(schedule) = schedule {
        command.arg("--schedule").arg(schedule);
    }
    let (stdout, stderr) = run_with_timeout(command, RUN_TIMEOUT)?;
    let line = stdout.lines().find_map(|line| line.strip_prefix(REPORT_LINE_PREFIX));
    match line {
        Some(line) => serde_json::from_str(line).context("the report of a run cannot be read"),
        None => bail!("the run ended without a report: {}", stderr.lines().last().unwrap_or("no error output")),
    }
}

/// Runs a command and returns its standard output and standard error. Kills it and fails if it exceeds the timeout.
/// Waiting for a processor does not count, because simulations run at low priority beside other tests.
fn run_with_timeout(mut command: Command, timeout: Duration) -> Result<(String, String)> {
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let id = child.id();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    std::thread::scope(|scope| {
        // Drain both pipes while the child runs, because a full pipe would block it.
        let stdout_reader = scope.spawn(move || read_pipe(stdout));
        let stderr_reader = scope.spawn(move || read_pipe(stderr));

        let mut waited = Duration::ZERO;
        let mut queue_delay = Duration::ZERO;
        let poll_interval = Duration::from_millis(20);
        while child.try_wait()?.is_none() {
            if waited > timeout {
                // The figure of a thread disappears when the thread ends.
                queue_delay = queue_delay.max(run_queue_delay(id));
            }
            if waited > timeout + queue_delay {
                child.kill()?;
                child.wait()?;
                bail!("process {id} hung for {} s and was killed", timeout.as_secs());
            }
            std::thread::sleep(poll_interval); // std cannot wait for a process with a timeout, so poll
            waited += poll_interval;
        }
        Ok((stdout_reader.join().unwrap_or_default(), stderr_reader.join().unwrap_or_default()))
    })
}

/// Returns the longest time for which a thread of the process has waited for a processor, or zero without Linux's
/// scheduler statistics.
fn run_queue_delay(process_id: u32) -> Duration {
    let Ok(threads) = std::fs::read_dir(format!("/proc/{process_id}/task")) else { return Duration::ZERO };
    let mut longest_ns = 0;
    for thread in threads.flatten() {
        let statistics = std::fs::read_to_string(thread.path().join("schedstat")).unwrap_or_default();
        let delay_ns = statistics.split_whitespace().nth(1).and_then(|field| field.parse().ok());
        longest_ns = longest_ns.max(delay_ns.unwrap_or(0));
    }
    Duration::from_nanos(longest_ns)
}

/// Reads a child's pipe to its end.
fn read_pipe(pipe: Option<impl std::io::Read>) -> String {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        // A read error truncates the output, which the caller then reports as a missing report.
        let _partial = pipe.read_to_end(&mut bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Runs a seed twice and compares the traces.
///
/// # Errors
/// Fails if the traces differ, or if either run produces no report.
pub fn check_determinism(program: &Path, seed: u64) -> Result<SimReport> {
    let first = run_seed(program, seed, None)?;
    let second = run_seed(program, seed, None)?;
    if first.trace != second.trace {
        bail!(
            "seed {seed} is not deterministic: one trace has {} lines and the digest {}, the other {} lines and {}; compare two runs of `docent-sim run --seed {seed} --trace FILE`",
            first.trace_lines,
            first.trace,
            second.trace_lines,
            second.trace
        );
    }
    Ok(first)
}

/// Shrinks the schedule of a failing seed while it still fails the same checker, trying at most `budget` candidates.
///
/// # Errors
/// Fails if the seed passes with the initial schedule, or if that schedule cannot be generated or run.
pub fn shrink(
    program: &Path,
    seed: u64,
    schedule: Option<FaultSchedule>,
    budget: u32,
    print_line: &dyn Fn(&str),
) -> Result<MinimizedSchedule> {
    let schedule = match schedule {
        Some(schedule) => schedule,
        None => fault_space::schedule_for_seed(seed, &SimTopology::for_seed(seed))?,
    };
    let dir = std::env::temp_dir().join(format!("docent-sim-shrink-{seed}-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let file = dir.join("schedule");
    let first = try_schedule(program, seed, &schedule, &file)?;
    if first.is_pass {
        bail!("seed {seed} does not fail");
    }
    let original_failures = failed_checkers(&first);
    let minimized = minimize(
        &schedule,
        |candidate| {
            let report = try_schedule(program, seed, candidate, &file);
            let still_fails = report
                .is_ok_and(|report| failed_checkers(&report).iter().any(|checker| original_failures.contains(checker)));
            print_line(&format!("{} steps {}", candidate.steps.len(), if still_fails { "still fail" } else { "pass" }));
            still_fails
        },
        budget,
    );
    std::fs::remove_dir_all(&dir)?;
    Ok(minimized)
}

/// Returns the names of the checkers that a run failed, plus `stuck` if the run could not finish.
fn failed_checkers(report: &SimReport) -> Vec<String> {
    let failed = report.check_results.verdicts.iter().filter(|(_, verdict)| verdict.is_fail());
    let stuck = report.stuck.iter().map(|_| "stuck".to_owned());
    failed.map(|(checker, _)| checker.to_string()).chain(stuck).collect()
}

fn try_schedule(program: &Path, seed: u64, schedule: &FaultSchedule, file: &PathBuf) -> Result<SimReport> {
    let mut writer = std::fs::File::create(file)?;
    write!(writer, "{schedule}")?;
    run_seed(program, seed, Some(file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_blocked_or_never_stops_computing_is_killed() {
        for script in ["exec sleep 600", "while :; do :; done"] {
            let mut command = Command::new("sh");
            command.args(["-c", script]);
            let error = run_with_timeout(command, Duration::from_millis(100)).unwrap_err();
            assert!(error.to_string().contains("hung"), "{error}");
        }
    }
}
