//! `docent-chaos run` and `docent-chaos replay`: run one scenario on a local, simulated or existing cluster.

use crate::check::{read_history, scenario_for_history};
use crate::{CommandVerdict, OutputFormat, UnsupportedHostError, output, sim, usage_error};
use anyhow::{Context, Result, anyhow};
use clap::ValueEnum;
use docent_chaos::drill::DrillBackend;
use docent_chaos::drill::cluster_file::ClusterFile;
use docent_chaos::run::process_backend::{ProcessBackend, log_tails};
use docent_chaos::run::{self, ChaosRun, RunOptions};
use docent_chaos::test_cluster::backend::LocalBackend;
use docent_chaos::{drill, scenarios};
use docent_checker::{BackendKind, ChaosScenario, FaultBackend, FaultKind, FaultSchedule, FaultTarget};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Debug, clap::Args)]
pub(crate) struct RunArgs {
    /// Scenario to run: a name from `docent-chaos list`, or a file
    #[arg(long, value_name = "NAME|FILE")]
    scenario: String,
    #[command(flatten)]
    backend_flags: BackendFlags,
    /// Seed for all random choices: the workload, the fault targets and any randomly generated faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the history to this file during the run, in JSON Lines format
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ReplayArgs {
    /// History file to replay, in JSON Lines format
    #[arg(long, value_name = "FILE")]
    history: PathBuf,
    /// Write the new history to this file
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    #[command(flatten)]
    backend_flags: BackendFlags,
}

/// One run of a scenario.
struct RunInvocation<'a> {
    scenario: &'a ChaosScenario,
    seed: u64,
    flags: &'a BackendFlags,
    history: Option<&'a Path>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BackendChoice {
    /// A new cluster that is started on this machine for the run
    Local,
    /// A simulated cluster whose topology, clients and random choices are determined by the seed
    Sim,
    /// The existing cluster given by --cluster
    Cluster,
}

#[derive(Debug, clap::Args)]
struct BackendFlags {
    /// Environment to run in [default: local, or cluster if --cluster is given]
    #[arg(long, value_enum)]
    backend: Option<BackendChoice>,
    /// File that lists the members of the target cluster and how to reach them (see docs/drills.md)
    #[arg(long, value_name = "FILE")]
    cluster: Option<PathBuf>,
    /// Confirm that faults may be injected into the cluster given by --cluster
    #[arg(long)]
    yes_break_this_cluster: bool,
    /// Print what would be done without doing it
    #[arg(long)]
    dry_run: bool,
    /// Write a report to this file: HTML, or JSON if the name ends in .json
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// Leave the drill's users and items in the cluster afterwards
    #[arg(long)]
    keep: bool,
}

pub(crate) fn run(args: &RunArgs, output: OutputFormat) -> Result<CommandVerdict> {
    let scenario = scenarios::find(&args.scenario).map_err(usage_error)?;
    let invocation = RunInvocation {
        scenario: &scenario,
        seed: args.seed,
        flags: &args.backend_flags,
        history: args.history.as_deref(),
    };
    invocation.execute(output)
}

pub(crate) fn replay(args: &ReplayArgs, output: OutputFormat) -> Result<CommandVerdict> {
    let history = read_history(&args.history).map_err(usage_error)?;
    let header = &history.header;
    if header.backend == BackendKind::Sim {
        return Err(usage_error(anyhow!(
            "this history comes from the simulation: replay it with `docent-sim run --seed {}`",
            header.seed
        )));
    }
    let schedule: FaultSchedule = header.schedule.parse().context("the history's schedule").map_err(usage_error)?;
    let scenario = ChaosScenario { steps: schedule.steps, space: None, ..scenario_for_history(&history)? };
    RunInvocation { scenario: &scenario, seed: header.seed, flags: &args.backend_flags, history: args.to.as_deref() }
        .execute(output)
}

impl RunInvocation<'_> {
    fn execute(&self, output: OutputFormat) -> Result<CommandVerdict> {
        let flags = self.flags;
        let default_backend = if flags.cluster.is_some() { BackendChoice::Cluster } else { BackendChoice::Local };
        let result = match (flags.backend.unwrap_or(default_backend), &flags.cluster) {
            (BackendChoice::Cluster, Some(file)) => self.run_on_cluster(file)?,
            (BackendChoice::Cluster, None) => {
                return Err(usage_error(anyhow!(
                    "--backend cluster needs --cluster FILE, which lists the members and how to reach them"
                )));
            }
            (BackendChoice::Local | BackendChoice::Sim, Some(_)) => {
                return Err(usage_error(anyhow!(
                    "--backend local and --backend sim start a new cluster: choose either them or --cluster"
                )));
            }
            (BackendChoice::Local, None) => self.run_locally()?,
            (BackendChoice::Sim, None) => self.run_in_simulation()?,
        };
        let Some(result) = result else { return Ok(CommandVerdict::Passed) };
        output::print_run(&result, output)?;
        if let Some(path) = &flags.report {
            output::write_report(&result, path)?;
            eprintln!("wrote the report to {}", path.display());
        }
        Ok(if result.is_passed { CommandVerdict::Passed } else { CommandVerdict::Failed })
    }

    /// Runs the scenario on a new local cluster. Returns `None` for a dry run.
    fn run_locally(&self) -> Result<Option<ChaosRun>> {
        let RunInvocation { scenario, seed, flags, history } = *self;
        ensure_backend_supported(scenario, BackendKind::Local)?;
        let schedule = scenario.schedule(seed).map_err(usage_error)?;
        print_plan(scenario, &schedule);
        if flags.dry_run {
            return Ok(None);
        }
        let is_cancelled = install_signal_handlers()?;
        eprintln!("starting the cluster");
        let mut backend = LocalBackend::for_requirements(&scenario.cluster)?;
        let unsupported = unsupported_faults(&backend, scenario, &schedule);
        if !unsupported.is_empty() {
            return Err(UnsupportedHostError(unsupported.join("; ")).into());
        }
        let options = RunOptions { seed, history, prefix: "", is_cancelled: &is_cancelled, is_verbose: true };
        match run::run(&mut backend, scenario, &options) {
            Ok(result) => {
                eprintln!("stopping the cluster");
                Ok(Some(result))
            }
            Err(error) => {
                eprintln!("{}", log_tails(&backend, 20));
                Err(error)
            }
        }
    }

    fn run_in_simulation(&self) -> Result<Option<ChaosRun>> {
        let RunInvocation { scenario, seed, flags, history } = *self;
        ensure_backend_supported(scenario, BackendKind::Sim)?;
        let schedule = scenario.schedule(seed).map_err(usage_error)?;
        print_plan(scenario, &schedule);
        if flags.dry_run {
            return Ok(None);
        }
        sim::run_scenario(scenario, seed, history).map(Some)
    }

    fn run_on_cluster(&self, file: &Path) -> Result<Option<ChaosRun>> {
        let RunInvocation { scenario, seed, flags, history } = *self;
        ensure_backend_supported(scenario, BackendKind::Drill)?;
        let cluster = ClusterFile::read(file).map_err(usage_error)?;
        let schedule = scenario.schedule(seed).map_err(usage_error)?;
        let mut drill = DrillBackend::connect(&cluster)?;
        let unsupported = unsupported_faults(&drill, scenario, &schedule);
        if !unsupported.is_empty() {
            return Err(usage_error(anyhow!(
                "scenario {} cannot run on this cluster: {}",
                scenario.name,
                unsupported.join("; ")
            )));
        }
        run::check_cluster_size(scenario, &drill.topology()?).map_err(usage_error)?;
        print_plan(scenario, &schedule);
        print_resolved_targets(&mut drill, &schedule);
        if flags.dry_run {
            return Ok(None);
        }
        if !flags.yes_break_this_cluster {
            return Err(usage_error(anyhow!(
                "this injects faults into the cluster described by {}; pass --yes-break-this-cluster to confirm",
                file.display()
            )));
        }
        let is_cancelled = install_signal_handlers()?;
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let prefix = format!("drill-{:x}-", since_epoch.as_secs());
        let options = RunOptions { seed, history, prefix: &prefix, is_cancelled: &is_cancelled, is_verbose: true };
        let result = run::run(&mut drill, scenario, &options);
        if flags.keep {
            eprintln!("keeping the users and items whose ids start with {prefix}")
        } else {
            eprintln!("{}", drill::delete_drill_data(&drill.gateways(), &scenario.workload, &prefix))
        }
        result.map(Some)
    }
}

fn ensure_backend_supported(scenario: &ChaosScenario, backend: BackendKind) -> Result<()> {
    if scenario.backends.contains(&backend) {
        return Ok(());
    }
    let backends: Vec<&str> = scenario.backends.iter().map(|backend| backend.name()).collect();
    Err(usage_error(anyhow!(
        "scenario {} does not run in the {backend}; it runs in: {}",
        scenario.name,
        backends.join(", ")
    )))
}

fn print_plan(scenario: &ChaosScenario, schedule: &FaultSchedule) {
    let ChaosScenario { name, description, phases, workload, .. } = scenario;
    eprintln!("{name}: {description}");
    eprintln!(
        "  {:.0} writes/s and {:.0} reads/s; {:.1} s of baseline, {:.1} s of faults, then up to {:.1} s to recover",
        workload.writes_per_s,
        workload.reads_per_s,
        phases.baseline_ms as f64 / 1e3,
        phases.chaos_ms as f64 / 1e3,
        phases.converge_ms as f64 / 1e3
    );
    for step in &schedule.steps {
        eprintln!("  {step}");
    }
}

/// Lists the required faults that the backend cannot inject, with reasons. Optional faults are ignored.
fn unsupported_faults(backend: &impl FaultBackend, scenario: &ChaosScenario, schedule: &FaultSchedule) -> Vec<String> {
    let planned: BTreeSet<FaultKind> = schedule.steps.iter().map(|step| step.fault.kind()).collect();
    let needed =
        planned.into_iter().filter(|kind| scenario.space.is_none() || scenario.expect.faults.contains_key(kind));
    needed.filter_map(|kind| backend.check_support(kind).err().map(|reason| format!("{kind}: {reason}"))).collect()
}

/// Prints the members that each role-based target resolves to now.
fn print_resolved_targets(drill: &mut DrillBackend, schedule: &FaultSchedule) {
    let roles = drill.cluster_roles();
    for step in &schedule.steps {
        if let Some(target) = step.fault.target().filter(|target| !matches!(target, FaultTarget::Member(_))) {
            let members: Vec<String> =
                target.resolve(&roles, schedule.seed_for_step(step)).iter().map(ToString::to_string).collect();
            let names = if members.is_empty() { "no member".to_owned() } else { members.join(", ") };
            eprintln!("  {target} is now {names}");
        }
    }
}

/// Installs signal handlers and returns the cancellation flag. The first Ctrl-C stops the run cleanly and heals all
/// faults. The second exits immediately.
fn install_signal_handlers() -> Result<Arc<AtomicBool>> {
    let is_cancelled = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 130, is_cancelled.clone())?;
        signal_hook::flag::register(signal, is_cancelled.clone())?;
    }
    Ok(is_cancelled)
}
