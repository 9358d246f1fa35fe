//! The `docent-sim` command, which runs, repeats and shrinks simulations by seed.

use anyhow::{Context, Result, bail};
use clap::{Parser, Subcommand};
use docent_checker::check::CheckerKind;
use docent_checker::{ChaosScenario, FaultSchedule};
use docent_sim::report::SimReport;
use docent_sim::run::{self, SimPlan};
use docent_sim::topology::SimTopology;
use docent_sim::{batch, calendar, determinism, fault_space, theme};
use docent_types::sabotage;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// Simulate a Docent cluster in one process, with simulated time, network and disks. The same seed gives the same run
#[derive(Parser)]
#[command(name = "docent-sim", version)]
struct SimArgs {
    #[command(subcommand)]
    command: SimCommand,
}

#[derive(Subcommand)]
enum SimCommand {
    /// Run one seed and check its history
    Run(SimRunArgs),
    /// Run many seeds, each in its own process
    Batch {
        /// Inclusive range of seeds, such as 1..200
        #[arg(long, value_name = "A..B", default_value = "")]
        seeds: String,
        /// Treat --seeds as indexes into the seeds that split shards
        #[arg(long)]
        splits: bool,
        /// Also run this many clusters that lose their coordinators and are recovered
        #[arg(long, value_name = "N", default_value_t = 0)]
        disasters: u64,
        /// Also run this many clusters in which two collections with the same ids run the workload together
        #[arg(long, value_name = "N", default_value_t = 0)]
        collections: u64,
        /// File of seeds that failed in the past, one per line
        #[arg(long, value_name = "FILE")]
        regressions: Option<PathBuf>,
        /// Number of concurrent runs
        #[arg(long, default_value_t = 2)]
        jobs: usize,
        /// Print only the final summary, as one line of JSON
        #[arg(long)]
        json: bool,
    },
    /// Run 400 days with wrong clocks, outages, failing jobs, experiments and rollbacks
    Calendar(CalendarArgs),
    /// Run one seed twice and compare the traces
    Twice {
        /// Seed of the run to repeat
        #[arg(long)]
        seed: u64,
    },
    /// Shrink the schedule of a failing seed to a minimal one that still fails
    Shrink {
        /// Seed of the failing run
        #[arg(long)]
        seed: u64,
        /// Start from this schedule instead of the one generated from the seed
        #[arg(long, value_name = "FILE")]
        schedule: Option<PathBuf>,
        /// Maximum number of runs
        #[arg(long, default_value_t = 100)]
        budget: u32,
    },
}

#[derive(clap::Args)]
struct SimRunArgs {
    /// Seed that determines the whole run
    #[arg(long)]
    seed: u64,
    /// Treat --seed as an index into this theme's seeds: `--theme moves --seed 2` runs the second seed of that theme
    #[arg(long, conflicts_with = "scenario")]
    theme: Option<theme::FaultTheme>,
    /// Treat --seed as an index into the seeds whose clusters have several collections
    #[arg(long, conflicts_with_all = ["scenario", "theme"])]
    collections: bool,
    /// Run this schedule instead of the one generated from the seed
    #[arg(long, value_name = "FILE")]
    schedule: Option<PathBuf>,
    /// Take the cluster and the schedule from this scenario (JSON) instead of generating them from the seed
    #[arg(long, value_name = "FILE", conflicts_with = "schedule")]
    scenario: Option<PathBuf>,
    /// Write the trace to this file, with one line per message, fault, applied entry and log line
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// Write the history that the checkers read to this file, as JSON lines
    #[arg(long, value_name = "FILE")]
    history: Option<PathBuf>,
    /// Print the members' logs at this level: warn, info or debug
    #[arg(long, value_name = "LEVEL")]
    log: Option<tracing::Level>,
    /// Print the schedule and exit without running it
    #[arg(long)]
    print_schedule: bool,
    /// Print the report as one line of JSON
    #[arg(long)]
    report: bool,
}

#[derive(clap::Args)]
struct CalendarArgs {
    /// Seed that determines the whole run
    #[arg(long)]
    seed: u64,
    /// Run this many seeds from --seed on, each in its own process
    #[arg(long, value_name = "N", conflicts_with_all = ["quiet_weeks", "log", "report"])]
    count: Option<usize>,
    /// Inject no faults and allow no problems. This many weeks pass day by day, without events at weekends
    #[arg(long, value_name = "N")]
    quiet_weeks: Option<u8>,
    /// Print the members' logs at this level: warn, info or debug
    #[arg(long, value_name = "LEVEL")]
    log: Option<tracing::Level>,
    /// Print the violations as one line of JSON, and succeed even if there are any
    #[arg(long)]
    report: bool,
}

fn main() -> Result<ExitCode> {
    match SimArgs::parse().command {
        SimCommand::Run(args) => run_one(&args),
        SimCommand::Batch { seeds, splits, disasters, collections, regressions, jobs, json } => {
            run_batch(&seeds, splits, disasters, collections, regressions.as_deref(), jobs, json)
        }
        SimCommand::Calendar(CalendarArgs { seed, count: Some(count), .. }) => run_calendars(seed, count),
        SimCommand::Calendar(args) => run_calendar(&args),
        SimCommand::Twice { seed } => {
            let report = batch::check_determinism(&program()?, seed)?;
            println!("seed {seed}: {} lines, trace {}, twice", report.trace_lines, report.trace);
            Ok(ExitCode::SUCCESS)
        }
        SimCommand::Shrink { seed, schedule, budget } => shrink(seed, schedule.as_deref(), budget),
    }
}

fn program() -> Result<PathBuf> {
    std::env::current_exe().context("find the path of this executable")
}

fn read_schedule(path: &Path) -> Result<FaultSchedule> {
    let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
    text.parse().with_context(|| format!("read {}", path.display()))
}

fn read_scenario(path: &Path) -> Result<ChaosScenario> {
    let text = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let scenario: ChaosScenario = serde_json::from_slice(&text).with_context(|| format!("read {}", path.display()))?;
    scenario.validate()?;
    Ok(scenario)
}

/// Makes this process deterministic, and activates the planted bug that the environment names.
fn prepare_process(seed: u64) -> Result<()> {
    if !determinism::is_active(seed) {
        determinism::reexec_with_shim(seed)?;
    }
    if let Some(bug) = std::env::var("DOCENT_SABOTAGE").ok().filter(|bug| !bug.is_empty()) {
        sabotage::choose(&bug).map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

fn run_calendar(args: &CalendarArgs) -> Result<ExitCode> {
    prepare_process(args.seed)?;
    let outcome = calendar::run(args.seed, args.quiet_weeks, args.log);
    if args.report {
        let violation = outcome.err().map(|error| {
            let checker =
                if error.is::<calendar::EarlyDeletionError>() { CheckerKind::Events } else { CheckerKind::Liveness };
            json!({ "checker": checker, "message": format!("{error:#}") })
        });
        println!("{}", serde_json::to_string(violation.as_slice())?);
    } else {
        outcome.with_context(|| format!("seed {}: FAIL", args.seed))?;
        eprintln!("seed {}: pass", args.seed);
    }
    Ok(ExitCode::SUCCESS)
}

fn run_calendars(first_seed: u64, count: usize) -> Result<ExitCode> {
    let mut failed = Vec::new();
    for seed in (first_seed..=u64::MAX).take(count) {
        if !Command::new(program()?).args(["calendar", "--seed", &seed.to_string()]).status()?.success() {
            failed.push(seed);
        }
    }
    if !failed.is_empty() {
        bail!("seeds {failed:?} failed; reproduce one with: docent-sim calendar --seed N --log info");
    }
    Ok(ExitCode::SUCCESS)
}

fn run_one(args: &SimRunArgs) -> Result<ExitCode> {
    let seed = match args.theme {
        Some(theme) => theme::nth_seed(theme, args.seed),
        None if args.collections => theme::nth_seed_with_collections(args.seed),
        None => args.seed,
    };
    let scenario = args.scenario.as_deref().map(read_scenario).transpose()?;
    let topology = scenario.as_ref().map_or_else(|| SimTopology::for_seed(seed), SimTopology::for_scenario);
    let schedule = match (&scenario, &args.schedule) {
        (Some(scenario), _) => scenario.schedule(seed)?,
        (None, Some(path)) => read_schedule(path)?,
        (None, None) => fault_space::schedule_for_seed(seed, &topology)?,
    };
    if args.print_schedule {
        print!("{schedule}");
        return Ok(ExitCode::SUCCESS);
    }
    prepare_process(seed)?;
    let result = run::run(&SimPlan { seed, topology, schedule, trace: args.trace.clone(), verbose: args.log })?;
    if let Some(path) = &args.history {
        let file = std::fs::File::create(path).with_context(|| format!("create {}", path.display()))?;
        result.history.write(&mut std::io::BufWriter::new(file))?;
    }
    let report = SimReport::from_run(seed, &result);
    if args.report {
        println!("{}{}", batch::REPORT_LINE_PREFIX, serde_json::to_string(&report)?)
    } else {
        print_report(&report)
    }
    Ok(if report.is_pass { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn print_report(report: &SimReport) {
    for (checker, verdict) in &report.check_results.verdicts {
        println!("{checker:>10}: {verdict}");
    }
    if let Some(reason) = &report.stuck {
        println!("     stuck: {reason}");
    }
    for (kind, count) in &report.observations {
        println!("{count:>10} {kind}");
    }
    let SimReport { seed, operations, simulated_s, trace, trace_lines, .. } = report;
    let verdict = if report.is_pass { "pass" } else { "FAIL" };
    println!(
        "seed {seed}: {verdict}; {operations} operations, {simulated_s:.1} s simulated, trace {trace} of {trace_lines} lines"
    );
}

fn run_batch(
    seeds: &str,
    has_splits: bool,
    disasters: u64,
    collections: u64,
    regressions: Option<&Path>,
    jobs: usize,
    json: bool,
) -> Result<ExitCode> {
    let mut all_seeds = Vec::new();
    if let Some(path) = regressions {
        let text = std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))?;
        let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
        for line in lines.filter(|line| !line.is_empty()) {
            all_seeds.push(
                line.parse::<u64>().with_context(|| format!("{line:?} in {} is not a valid seed", path.display()))?,
            );
        }
    }
    if !seeds.is_empty() {
        let range =
            seeds.split_once("..").and_then(|(from, to)| Some((from.parse::<u64>().ok()?, to.parse::<u64>().ok()?)));
        let Some((from, to)) = range else { bail!("--seeds {seeds:?}: expected a range such as 1..200") };
        all_seeds.extend((from..=to).map(|seed| if has_splits { theme::nth_seed_with_splits(seed) } else { seed }));
    }
    all_seeds.extend((1..=disasters).map(|nth| theme::nth_seed(theme::FaultTheme::Disasters, nth)));
    all_seeds.extend((1..=collections).map(theme::nth_seed_with_collections));
    if all_seeds.is_empty() {
        bail!("no seeds: give --seeds A..B, --disasters N, --collections N or --regressions FILE");
    }
    let print_line = |line: &str| {
        if !json {
            println!("{line}")
        }
    };
    let summary = batch::run_batch(&program()?, &all_seeds, jobs, &print_line)?;
    for line in &summary.vacuous {
        print_line(&format!("vacuous: {line}"));
    }
    println!("{}", serde_json::to_string(&summary)?);
    Ok(if summary.is_pass() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn shrink(seed: u64, schedule: Option<&Path>, budget: u32) -> Result<ExitCode> {
    let schedule = schedule.map(read_schedule).transpose()?;
    let minimized = batch::shrink(&program()?, seed, schedule, budget, &|line| eprintln!("{line}"))?;
    println!(
        "# {} runs; {}",
        minimized.tries,
        if minimized.is_minimal {
            "no smaller schedule fails"
        } else {
            "the run budget was used up before the schedule was minimal"
        }
    );
    print!("{}", minimized.schedule);
    Ok(ExitCode::SUCCESS)
}
