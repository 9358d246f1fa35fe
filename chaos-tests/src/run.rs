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
//! | `collections` | the further collections that a scenario can ask for |
//! | [`audit`] | reading the cluster's final state |
//! | [`metrics`] | the durations, rates and time series that a report shows |

pub mod audit;
mod collections;
pub mod gateway_tracker;
pub mod history_writer;
pub mod metrics;
pub mod monitor;
mod phases;
pub mod process_backend;
pub mod topology;

use crate::test_cluster::in_collection;
use crate::workload::WorkloadRunner;
use anyhow::{Context, Result, bail, ensure};
use docent_checker::check::{CheckResults, run_checker};
use docent_checker::collections::{IDLE_COLLECTION, own_item_events};
use docent_checker::history::{HISTORY_FORMAT_VERSION, HistoryHeader, Observation};
use docent_checker::{BackendKind, ChaosScenario, Fault, FaultLayer, FaultTarget, GroupName, History, RunPhase};
use gateway_tracker::GatewayTracker;
use history_writer::CheckedCollection;
use metrics::RunMetrics;
use monitor::{ClusterMonitor, PollIntervals};
use phases::PhaseRunner;
use process_backend::ProcessBackend;
use serde::Serialize;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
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
    pub description: String,
    pub backend: BackendKind,
    /// The random seed of the fault schedule and the workload.
    pub seed: u64,
    /// Whether the history passed every checker that the scenario lists.
    pub is_passed: bool,
    pub check_results: CheckResults,
    pub metrics: RunMetrics,
    /// The recorded operations, faults and observations.
    #[serde(skip)]
    pub history: History,
}

/// Runs a scenario and checks its history. The cluster is healed afterwards, even after an error or a panic.
///
/// # Errors
/// Fails without a verdict if the run could not be completed or was cancelled.
pub fn run(backend: &mut dyn ProcessBackend, scenario: &ChaosScenario, options: &RunOptions<'_>) -> Result<ChaosRun> {
    let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| record_history(backend, scenario, options)));
    let history = outcome.unwrap_or_else(|_| Err(anyhow::anyhow!("the runner panicked")));
    if history.is_err() {
        let heal_everything = Fault::Heal { on: FaultTarget::All, layer: FaultLayer::Everything };
        let heal_result = backend.inject(&heal_everything, options.seed);
        eprintln!("the run ended early; healing all faults: {heal_result}");
    }

    let history = history.with_context(|| format!("scenario {} did not complete", scenario.name))?;
    if options.is_verbose {
        eprintln!("checking the history of {} operations", history.operations.len());
    }
    Ok(check_recorded_run(scenario, history))
}

/// Runs the scenario's checkers on a recorded history and computes the run's metrics.
pub fn check_recorded_run(scenario: &ChaosScenario, history: History) -> ChaosRun {
    let checkers = scenario.expect.checkers.iter();
    let verdicts = checkers.map(|&checker| (checker, run_checker(checker, &history, &scenario.expect))).collect();
    let check_results = CheckResults { verdicts };
    ChaosRun {
        scenario: scenario.name.clone(),
        description: scenario.description.clone(),
        backend: history.header.backend,
        seed: history.header.seed,
        is_passed: check_results.is_pass(),
        check_results,
        metrics: RunMetrics::from_history(&history),
        history,
    }
}

fn record_history(
    backend: &mut dyn ProcessBackend,
    scenario: &ChaosScenario,
    options: &RunOptions<'_>,
) -> Result<History> {
    let schedule = scenario.schedule(options.seed)?;
    let gateways = backend.gateways();
    let addrs: Vec<String> = gateways.iter().map(|(_, addr)| addr.clone()).collect();
    let topology_snapshot = topology::fetch_from_any(addrs.iter().map(String::as_str), CheckedCollection::DEFAULT)?;
    let gateway_tracker = Arc::new(GatewayTracker::new(&gateways));
    let header = build_header(backend, scenario, options, &topology_snapshot, schedule.to_string());
    let (history_writer, recorder) =
        history_writer::start_recording(header.clone(), gateway_tracker.clone(), options.history)?;
    let mut history_writers = vec![history_writer.clone()];
    if scenario.cluster.has_collections {
        history_writers.extend(collections::create(&addrs, &header, &history_writer)?);
    }
    let idle_workload = collections::idle_workload();
    let mut clients = Vec::new();
    for (number, writer) in (0..).zip(&history_writers) {
        let workload = if writer.collection.name == IDLE_COLLECTION { &idle_workload } else { &scenario.workload };
        // With different seeds, the collections hold different data under the same ids.
        let seed = options.seed.wrapping_add(number);
        clients.push(WorkloadRunner::new(writer, &gateway_tracker, workload, seed, options.prefix));
    }
    if options.is_verbose {
        eprintln!("writing the first events, and training a model if one is needed");
    }
    for clients in &clients {
        prepare(backend, scenario, clients, &topology_snapshot)?;
    }

    let is_finished = AtomicBool::new(false);
    let monitor = ClusterMonitor {
        history_writers: &history_writers,
        gateway_tracker: &gateway_tracker,
        is_stopped: &is_finished,
        poll_intervals: PollIntervals::for_schedule(&schedule),
    };
    let mut phase_runner = PhaseRunner::new(backend, scenario, *options, &history_writer, &gateway_tracker, &clients);
    let outcome = std::thread::scope(|scope| {
        monitor.spawn(scope);
        let load_threads: Vec<_> = clients.iter().map(|clients| scope.spawn(move || clients.run())).collect();
        if scenario.cluster.has_collections {
            let duration = Duration::from_millis(scenario.phases.baseline_ms + scenario.phases.chaos_ms);
            collections::spawn_lifecycles(scope, &gateway_tracker, &history_writer, duration);
        }
        // The scope waits for its threads even after a panic, and they run until they are stopped below.
        let mut outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| phase_runner.run_phases(schedule)))
            .unwrap_or_else(|_| Err(anyhow::anyhow!("the runner panicked")));

        phase_runner.print_progress("stopping the clients");
        clients.iter().for_each(WorkloadRunner::stop);
        for load_thread in load_threads {
            let load_outcome = load_thread.join().map_err(|_| anyhow::anyhow!("a workload client panicked"));
            outcome = outcome.and(load_outcome.flatten());
        }
        is_finished.store(true, Ordering::SeqCst);
        outcome
    });
    let outcome = outcome.and_then(|()| phase_runner.audit());

    // Close the history before reporting an error, so that the history file of a failed run is complete.
    history_writer.close();
    let history = recorder.into_history();
    outcome?;
    ensure!(!options.is_cancelled.load(Ordering::SeqCst), "the run was cancelled");
    clients.iter().try_for_each(WorkloadRunner::check_flood_was_served)?;
    history
}

fn build_header(
    backend: &dyn ProcessBackend,
    scenario: &ChaosScenario,
    options: &RunOptions<'_>,
    topology_snapshot: &ClusterTopology,
    schedule: String,
) -> HistoryHeader {
    let to_u32 = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let shards = &topology_snapshot.shards;
    let user_shard_count = shards.iter().filter(|shard| matches!(shard.id, GroupName::Users(_))).count();
    let item_shard_count = shards.iter().filter(|shard| matches!(shard.id, GroupName::Items(_))).count();
    HistoryHeader {
        format: HISTORY_FORMAT_VERSION,
        backend: backend.kind(),
        scenario: scenario.name.clone(),
        seed: options.seed,
        schedule,
        nodes: to_u32(topology_snapshot.nodes.len()),
        coordinators: to_u32(topology_snapshot.coordinators.len()),
        replication: topology_snapshot.replication,
        user_shards: to_u32(user_shard_count),
        item_shards: to_u32(item_shard_count),
        election_timeout_max_ms: backend.election_timeout_max_ms(),
    }
}

/// Writes the initial events of every user, then trains a model if the scenario needs one and none is live. A drill
/// never trains, because that would change what an operator's cluster serves.
fn prepare(
    backend: &dyn ProcessBackend,
    scenario: &ChaosScenario,
    clients: &WorkloadRunner<'_>,
    topology_snapshot: &ClusterTopology,
) -> Result<()> {
    let collection = clients.history_writer.collection.name;
    clients.seed_events(SEED_EVENTS_PER_USER)?;
    if scenario.cluster.has_collections {
        clients.send_until_acked(&own_item_events(collection))?;
    }
    if !scenario.cluster.has_model || topology_snapshot.live_version > 0 {
        return Ok(());
    }

    if backend.kind() == BackendKind::Drill {
        let text = "no model is live and a drill never trains one, so no response is personalized".to_owned();
        clients.history_writer.record_observation(Observation::Note { text });
    } else if clients.workload.user_list_percent > 0 {
        // Only the hybrid learns from orders. The generated events need not let it beat popularity.
        let arguments = ["train", "--algorithm", "hybrid", "--dim", "8", "--force", "--wait"];
        audit::cli_stdout(backend, &in_collection(collection, &arguments))?;
    } else {
        let arguments = ["train", "--dim", "8", "--epochs", "3", "--holdout", "0", "--wait"];
        audit::cli_stdout(backend, &in_collection(collection, &arguments))?;
    }
    Ok(())
}

/// Checks that an existing cluster has enough nodes and coordinators for a scenario.
///
/// # Errors
/// The error states how many are needed and how many exist.
pub fn check_cluster_size(scenario: &ChaosScenario, topology_snapshot: &ClusterTopology) -> Result<()> {
    let member_counts = [
        ("nodes", topology_snapshot.nodes.len(), scenario.cluster.nodes),
        ("coordinators", topology_snapshot.coordinators.len(), scenario.cluster.coordinators),
    ];
    for (member_kind, actual, needed) in member_counts {
        if actual < needed as usize {
            bail!("scenario {} needs {needed} {member_kind}, and the cluster has {actual}", scenario.name);
        }
    }
    Ok(())
}

/// Returns a short description of a phase for progress output.
pub fn describe_phase(phase: RunPhase) -> &'static str {
    match phase {
        RunPhase::Baseline => "running the load without faults",
        RunPhase::Chaos => "injecting faults under load",
        RunPhase::Heal => "undoing all faults",
        RunPhase::Converge => "waiting under load for the cluster to recover",
        RunPhase::Audit => "reading and exporting the final state",
    }
}
