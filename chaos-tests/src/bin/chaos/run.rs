//! `docent-chaos run` and `docent-chaos replay`: run one scenario on a local, simulated or existing cluster.

use crate::check::{named_by, read};
use crate::{Ending, NotHere, Output, refuse, sim, tell};
use anyhow::{Context, Result, anyhow};
use clap::ValueEnum;
use docent_chaos::drill::Drill;
use docent_chaos::drill::file::Cluster;
use docent_chaos::lab::world::LabWorld;
use docent_chaos::run::stage::{Stage, tails};
use docent_chaos::run::{self, Options, Trial};
use docent_chaos::{drill, scenarios};
use docent_trial::{Kind, Scenario, Schedule, Target, World, WorldKind};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Scenario to run: a name from `docent-chaos list`, or a file
    #[arg(long, value_name = "NAME|FILE")]
    scenario: String,
    #[command(flatten)]
    place: Place,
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
    place: Place,
}

/// One run of a scenario.
struct Once<'a> {
    scenario: &'a Scenario,
    seed: u64,
    place: &'a Place,
    history: Option<&'a Path>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Where {
    /// A new cluster that is started on this machine for the run
    Lab,
    /// A simulated cluster whose topology, clients and random choices are determined by the seed
    Sim,
    /// The existing cluster given by --cluster
    Cluster,
}

#[derive(Debug, clap::Args)]
struct Place {
    /// Environment to run in [default: lab, or cluster if --cluster is given]
    #[arg(long, value_enum)]
    world: Option<Where>,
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

pub(crate) fn run(args: &Args, output: Output) -> Result<Ending> {
    let scenario = scenarios::find(&args.scenario).map_err(refuse)?;
    let once = Once { scenario: &scenario, seed: args.seed, place: &args.place, history: args.history.as_deref() };
    once.carry_out(output)
}

pub(crate) fn replay(args: &ReplayArgs, output: Output) -> Result<Ending> {
    let history = read(&args.history).map_err(refuse)?;
    let header = &history.header;
    if header.world == WorldKind::Sim {
        return Err(refuse(anyhow!("this history is of the simulation: run `docent-sim run --seed {}`", header.seed)));
    }
    let schedule: Schedule = header.schedule.parse().context("the history's schedule").map_err(refuse)?;
    let scenario = Scenario { steps: schedule.steps, space: None, ..named_by(&history)? };
    Once { scenario: &scenario, seed: header.seed, place: &args.place, history: args.to.as_deref() }.carry_out(output)
}

impl Once<'_> {
    fn carry_out(&self, output: Output) -> Result<Ending> {
        let place = self.place;
        let default = if place.cluster.is_some() { Where::Cluster } else { Where::Lab };
        let trial = match (place.world.unwrap_or(default), &place.cluster) {
            (Where::Cluster, Some(file)) => self.on_cluster(file)?,
            (Where::Cluster, None) => {
                return Err(refuse(anyhow!(
                    "--world cluster needs --cluster FILE: which cluster, and how its members are reached"
                )));
            }
            (Where::Lab | Where::Sim, Some(_)) => {
                return Err(refuse(anyhow!("--cluster names a cluster, and --world lab or sim makes one: choose")));
            }
            (Where::Lab, None) => self.in_lab()?,
            (Where::Sim, None) => self.in_sim()?,
        };
        let Some(trial) = trial else { return Ok(Ending::Passed) };
        tell::trial(&trial, output)?;
        if let Some(path) = &place.report {
            tell::report(&trial, path)?;
            eprintln!("the report is {}", path.display());
        }
        Ok(if trial.is_passed { Ending::Passed } else { Ending::Failed })
    }

    /// Runs the scenario on a new local cluster. Returns `None` for a dry run.
    fn in_lab(&self) -> Result<Option<Trial>> {
        let Once { scenario, seed, place, history } = *self;
        is_for(scenario, WorldKind::Lab)?;
        let schedule = scenario.schedule(seed).map_err(refuse)?;
        announce(scenario, &schedule);
        if place.dry_run {
            return Ok(None);
        }
        let is_cancelled = listen()?;
        let mut world = LabWorld::for_needs(&scenario.cluster)?;
        let lacks = lacks(&world, scenario, &schedule);
        if !lacks.is_empty() {
            return Err(NotHere(lacks.join("; ")).into());
        }
        let options = Options { seed, history, prefix: "", is_cancelled: &is_cancelled, is_loud: true };
        match run::run(&mut world, scenario, &options) {
            Ok(trial) => Ok(Some(trial)),
            Err(error) => {
                eprintln!("{}", tails(&world, 20));
                Err(error)
            }
        }
    }

    fn in_sim(&self) -> Result<Option<Trial>> {
        let Once { scenario, seed, place, history } = *self;
        is_for(scenario, WorldKind::Sim)?;
        let schedule = scenario.schedule(seed).map_err(refuse)?;
        announce(scenario, &schedule);
        if place.dry_run {
            return Ok(None);
        }
        sim::one(scenario, seed, history).map(Some)
    }

    fn on_cluster(&self, file: &Path) -> Result<Option<Trial>> {
        let Once { scenario, seed, place, history } = *self;
        is_for(scenario, WorldKind::Drill)?;
        let cluster = Cluster::read(file).map_err(refuse)?;
        let schedule = scenario.schedule(seed).map_err(refuse)?;
        let mut drill = Drill::of(&cluster)?;
        let lacks = lacks(&drill, scenario, &schedule);
        if !lacks.is_empty() {
            return Err(refuse(anyhow!(
                "scenario {} cannot be done to this cluster: {}",
                scenario.name,
                lacks.join("; ")
            )));
        }
        run::suits(scenario, &drill.view()?).map_err(refuse)?;
        announce(scenario, &schedule);
        aim(&mut drill, &schedule);
        if place.dry_run {
            return Ok(None);
        }
        if !place.yes_break_this_cluster {
            return Err(refuse(anyhow!(
                "this breaks the cluster of {} on purpose; say --yes-break-this-cluster",
                file.display()
            )));
        }
        let is_cancelled = listen()?;
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let prefix = format!("drill-{:x}-", since.as_secs());
        let options = Options { seed, history, prefix: &prefix, is_cancelled: &is_cancelled, is_loud: true };
        let trial = run::run(&mut drill, scenario, &options);
        match place.keep {
            true => eprintln!("users and items that begin with {prefix} stay in the cluster"),
            false => eprintln!("{}", drill::sweep(&drill.gateways(), &scenario.workload, &prefix)),
        }
        trial.map(Some)
    }
}

fn is_for(scenario: &Scenario, world: WorldKind) -> Result<()> {
    if scenario.worlds.contains(&world) {
        return Ok(());
    }
    let worlds: Vec<&str> = scenario.worlds.iter().map(|world| world.name()).collect();
    Err(refuse(anyhow!("scenario {} does not run in the {world}; it runs in: {}", scenario.name, worlds.join(", "))))
}

fn announce(scenario: &Scenario, schedule: &Schedule) {
    let Scenario { name, shows, phases, workload, .. } = scenario;
    eprintln!("{name}: {shows}");
    eprintln!(
        "  {:.0} writes and {:.0} reads a second; {:.1} s of load, {:.1} s of chaos, then healing and at most {:.1} s to come back",
        workload.writes_per_s,
        workload.reads_per_s,
        phases.baseline_ms as f64 / 1e3,
        phases.chaos_ms as f64 / 1e3,
        phases.converge_ms as f64 / 1e3
    );
    schedule.steps.iter().for_each(|step| eprintln!("  {step}"));
}

/// Lists the required faults that the backend cannot inject, with reasons. Optional faults are ignored.
fn lacks(world: &impl World, scenario: &Scenario, schedule: &Schedule) -> Vec<String> {
    let planned: BTreeSet<Kind> = schedule.steps.iter().map(|step| step.fault.kind()).collect();
    let needed =
        planned.into_iter().filter(|kind| scenario.space.is_none() || scenario.expect.faults.contains_key(kind));
    needed.filter_map(|kind| world.can(kind).err().map(|why| format!("{kind}: {why}"))).collect()
}

/// Prints the members that each role-based target resolves to now.
fn aim(drill: &mut Drill, schedule: &Schedule) {
    let scene = drill.scene();
    for step in &schedule.steps {
        if let Some(target) = step.fault.target().filter(|target| !matches!(target, Target::Member(_))) {
            let hit: Vec<String> =
                target.resolve(&scene, schedule.seed_of(step)).iter().map(ToString::to_string).collect();
            let who = if hit.is_empty() { "nobody".to_owned() } else { hit.join(", ") };
            eprintln!("  {target} is now {who}");
        }
    }
}

/// Installs signal handlers and returns the cancellation flag. The first Ctrl-C stops the run cleanly and heals all
/// faults. The second exits immediately.
fn listen() -> Result<Arc<AtomicBool>> {
    let is_cancelled = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        signal_hook::flag::register_conditional_shutdown(signal, 130, is_cancelled.clone())?;
        signal_hook::flag::register(signal, is_cancelled.clone())?;
    }
    Ok(is_cancelled)
}
