//! Runs a chaos scenario against a cluster of real processes and checks the recorded history.
//!
//! A run has five phases: baseline, chaos under load, heal, converge and audit. The backend injects the faults, while
//! clients and monitors run as threads of this process. All of them write to one history, which is the only input of
//! the checkers.
//!
//! | module | responsibility |
//! |---|---|
//! | [`process_backend`] | the interface that a backend of real processes implements |
//! | [`gateway_tracker`] | the nodes that clients use, and the periods in which each was faulty |
//! | [`history_writer`] | recording the history during the run |
//! | [`topology`], [`monitor`] | fetching the cluster's topology, and polling it continuously |
//! | [`phases`] | executing the schedule, healing, and waiting for recovery |
//! | [`audit`] | reading the cluster's final state |
//! | [`metrics`] | the durations, rates and time series that a report shows |

pub mod audit;
pub mod gateway_tracker;
pub mod history_writer;
pub mod metrics;
pub mod monitor;
mod phases;
pub mod process_backend;
pub mod topology;

use crate::workload::WorkloadRunner;
use anyhow::{Context, Result, bail, ensure};
use docent_trial::check::{CheckResults, CheckerKind, run_checker};
use docent_trial::history::{HISTORY_FORMAT_VERSION, HistoryHeader, Observation};
use docent_trial::{BackendKind, ChaosScenario, Fault, FaultLayer, FaultTarget, GroupName, History, RunPhase};
use gateway_tracker::GatewayTracker;
use history_writer::HistoryWriter;
use metrics::RunMetrics;
use monitor::ClusterMonitor;
use phases::PhaseRunner;
use process_backend::ProcessBackend;
use serde::Serialize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use topology::ClusterTopology;

/// The number of events written for each user before the baseline phase.
const SEED_EVENTS_PER_USER: u32 = 8;

/// The options of one chaos run.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions<'a> {
    /// The random seed of the fault schedule and the workload.
    pub seed: u64,
    /// The file to which the history is streamed during the run.
    pub history: Option<&'a Path>,
    /// The prefix of every id that clients write. It is empty if the cluster was started for this run.
    pub prefix: &'a str,
    /// Set this to cancel the run. A cancelled run heals the cluster and produces no verdict.
    pub is_cancelled: &'a AtomicBool,
    /// Whether to print progress to standard error.
    pub is_verbose: bool,
}

/// The result of a run.
#[derive(Clone, Debug, Serialize)]
pub struct ChaosRun {
    /// The scenario's name.
    pub scenario: String,
    /// The property that the scenario demonstrates.
    pub shows: String,
    pub world: BackendKind,
    /// The random seed of the fault schedule and the workload.
    pub seed: u64,
    /// Whether the history passed every checker that the scenario lists.
    pub is_passed: bool,
    pub judgement: CheckResults,
    pub figures: RunMetrics,
    /// The recorded operations, faults and observations.
    #[serde(skip)]
    pub history: History,
}

/// Runs a scenario and checks its history. The cluster is healed afterwards, even after an error or a panic.
///
/// # Errors
/// Fails without a verdict if the run could not be completed or was cancelled.
pub fn run(stage: &mut dyn ProcessBackend, scenario: &ChaosScenario, options: &RunOptions<'_>) -> Result<ChaosRun> {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| record_history(stage, scenario, options)));
    let (history, is_healed) = match outcome {
        Ok(Ok(history)) => (Ok(history), true),
        Ok(Err(error)) => (Err(error), false),
        Err(_) => (Err(anyhow::anyhow!("the runner panicked")), false),
    };
    if !is_healed {
        let healed = stage.inject(&Fault::Heal { on: FaultTarget::All, layer: FaultLayer::Everything }, options.seed);
        eprintln!("the run has ended early; healing everything: {healed}");
    }
    let history = history.with_context(|| format!("scenario {} was not carried out", scenario.name))?;
    Ok(check_recorded_run(scenario, history))
}

/// Runs the scenario's checkers on a recorded history and computes the run's metrics.
pub fn check_recorded_run(scenario: &ChaosScenario, history: History) -> ChaosRun {
    let verdict = |checker: &CheckerKind| (*checker, run_checker(*checker, &history, &scenario.expect));
    let judgement = CheckResults { verdicts: scenario.expect.checkers.iter().map(verdict).collect() };
    ChaosRun {
        scenario: scenario.name.clone(),
        shows: scenario.shows.clone(),
        world: history.header.world,
        seed: history.header.seed,
        is_passed: judgement.is_pass(),
        judgement,
        figures: RunMetrics::from_history(&history),
        history,
    }
}

fn record_history(
    stage: &mut dyn ProcessBackend,
    scenario: &ChaosScenario,
    options: &RunOptions<'_>,
) -> Result<History> {
    let schedule = scenario.schedule(options.seed)?;
    let gateways = stage.gateways();
    let view = topology::fetch_from_any(gateways.iter().map(|(_, addr)| addr.as_str()))?;
    let gates = Arc::new(GatewayTracker::new(&gateways));
    let header = build_header(stage, scenario, options, &view, schedule.to_string());
    let (tape, recorder) = history_writer::start_recording(header, gates.clone(), options.history)?;
    let clients = WorkloadRunner::new(&tape, &gates, &scenario.workload, options.seed, options.prefix);
    prepare(stage, scenario, &clients, &tape, &view)?;

    let is_finished = AtomicBool::new(false);
    let watch = ClusterMonitor { history_writer: &tape, gateway_tracker: &gates, is_stopped: &is_finished };
    let mut run = PhaseRunner::new(stage, scenario, *options, &tape, &gates, &clients);
    let outcome = std::thread::scope(|scope| {
        watch.spawn(scope);
        let load = scope.spawn(|| clients.run());
        let outcome = run.run_phases(schedule);
        clients.stop();
        let load = load.join().map_err(|_| anyhow::anyhow!("the clients panicked"));
        is_finished.store(true, Ordering::SeqCst);
        outcome.and(load.flatten())
    });
    let outcome = outcome.and_then(|()| run.audit());
    tape.close();
    let history = recorder.into_history();
    outcome?;
    ensure!(!options.is_cancelled.load(Ordering::SeqCst), "somebody ended it");
    history
}

fn build_header(
    stage: &dyn ProcessBackend,
    scenario: &ChaosScenario,
    options: &RunOptions<'_>,
    view: &ClusterTopology,
    schedule: String,
) -> HistoryHeader {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let of = |is_wanted: fn(GroupName) -> bool| count(view.shards.iter().filter(|shard| is_wanted(shard.id)).count());
    HistoryHeader {
        format: HISTORY_FORMAT_VERSION,
        world: stage.kind(),
        scenario: scenario.name.clone(),
        seed: options.seed,
        schedule,
        nodes: count(view.nodes.len()),
        coordinators: count(view.coordinators.len()),
        replication: view.replication,
        user_shards: of(|group| matches!(group, GroupName::Users(_))),
        item_shards: of(|group| matches!(group, GroupName::Items(_))),
        election_timeout_max_ms: stage.election_timeout_max_ms(),
    }
}

/// Writes the initial events of every user, then trains a model if the scenario needs one and none is live. A drill
/// never trains, because that would change what an operator's cluster serves.
fn prepare(
    stage: &dyn ProcessBackend,
    scenario: &ChaosScenario,
    clients: &WorkloadRunner<'_>,
    history_writer: &HistoryWriter,
    view: &ClusterTopology,
) -> Result<()> {
    clients.seed_events(SEED_EVENTS_PER_USER)?;
    if !scenario.cluster.has_model || view.live_version > 0 {
        return Ok(());
    }
    match stage.kind() {
        BackendKind::Drill => {
            let text = "the cluster has no model, and a drill trains none: no answer is personal".to_owned();
            history_writer.record_observation(Observation::Note { text });
        }
        _ => drop(audit::cli_stdout(stage, &["train", "--dim", "8", "--epochs", "3", "--holdout", "0", "--wait"])?),
    }
    Ok(())
}

/// Checks that an existing cluster has enough nodes and coordinators for a scenario.
///
/// # Errors
/// The error states how many are needed and how many exist.
pub fn check_cluster_size(scenario: &ChaosScenario, view: &ClusterTopology) -> Result<()> {
    let has = [
        ("nodes", view.nodes.len(), scenario.cluster.nodes),
        ("coordinators", view.coordinators.len(), scenario.cluster.coordinators),
    ];
    for (what, there_are, needed) in has {
        if there_are < needed as usize {
            bail!("scenario {} needs {needed} {what}, and the cluster has {there_are}", scenario.name);
        }
    }
    Ok(())
}

/// Returns a short description of a phase for progress output.
pub fn describe_phase(phase: RunPhase) -> &'static str {
    match phase {
        RunPhase::Baseline => "load alone",
        RunPhase::Chaos => "the schedule, under load",
        RunPhase::Heal => "everything is undone",
        RunPhase::Converge => "load goes on until everything came back",
        RunPhase::Audit => "everything is read and exported",
    }
}
