//! Section `closed-loop`: whether lists improve or narrow once Docent learns only from clicks on its own lists.
//!
//! The other sections replay the logs of other systems, so they cannot show a feedback loop (Chaney et al. 2018).
//! This one simulates the visitors, and divides Docent's clicks by those of a small bandit in the same world.

mod baselines;
mod docent_policy;
mod random;
mod simulation;
mod world;

use crate::dataset_dir;
use crate::quality::QualityArgs;
use crate::quality::scoring::QualityReport;
use anyhow::Result;
use baselines::{ClickRatePolicy, OraclePolicy};
use clap::ValueEnum;
use docent_chaos::test_cluster::TestClusterOptions;
use docent_policy::DocentPolicy;
use simulation::{FeedOutcome, simulate};
use world::SimulatedWorld;
pub(super) use world::WorldKind;

const REQUIRED_MEAN_RATIO: f64 = 0.95;
const TARGET_MEAN_RATIO: f64 = 1.15;
const REQUIRED_WORLD_RATIO: f64 = 0.8;
/// The required mean without impressions or without nightly training. The baseline still learns from every impression.
const REQUIRED_REDUCED_RATIO: f64 = 0.8;
const REQUIRED_LATER_ARRIVAL_SHARE: f64 = 0.1;
const REQUIRED_LIVE_SHARE: f64 = 0.9;
/// `--validation` adds this to each seed, so that settings are not chosen on the worlds that are reported.
const VALIDATION_SEED_OFFSET: u64 = 1_000;

#[derive(Debug, clap::Args)]
pub(super) struct ClosedLoopArgs {
    /// For closed-loop: the worlds to simulate [default: those whose data is available]
    #[arg(long, value_delimiter = ',')]
    worlds: Vec<WorldKind>,
    /// For closed-loop: keep only this many users of each world, which is faster but leaves less to learn from
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..))]
    world_users: Option<u32>,
    /// For closed-loop: send Docent no impressions
    #[arg(long)]
    clicks_only: bool,
    /// For closed-loop: train on one night in this many
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    nights: u32,
    /// For closed-loop: confine the lists to 30 items, and require only that Docent reports their narrowing
    #[arg(long)]
    confined: bool,
}

impl ClosedLoopArgs {
    fn is_standard_protocol(&self) -> bool {
        !self.clicks_only && self.nights == 1 && !self.confined
    }
}

/// Docent's results for one world and seed.
pub(super) struct RunResult {
    pub(super) ratio_to_baseline: f64,
    later_arrival_share: f64,
    trained_versions: usize,
    live_versions: usize,
    reports_narrowing: bool,
}

pub(super) fn measure(args: &QualityArgs, report: &mut QualityReport) -> Result<()> {
    let worlds = select_worlds(args, report);
    let mut runs = Vec::new();
    for &kind in &worlds {
        let mut world_runs = Vec::new();
        for &seed in &args.seeds {
            world_runs.push(run_policies(args, &args.unreplicated_cluster_options(1), kind, seed, report)?);
        }
        if args.closed_loop.is_standard_protocol() {
            judge_world(kind, &world_runs, report);
        }
        runs.extend(world_runs);
    }
    let has_all_worlds = WorldKind::value_variants().iter().all(|kind| worlds.contains(kind));
    judge_all_runs(&args.closed_loop, &runs, has_all_worlds, report);
    Ok(())
}

/// A world whose data set is missing is skipped, unless it was requested by name, in which case the section fails.
pub(super) fn select_worlds(args: &QualityArgs, report: &mut QualityReport) -> Vec<WorldKind> {
    if !args.closed_loop.worlds.is_empty() {
        return args.closed_loop.worlds.clone();
    }
    if args.generated {
        return vec![WorldKind::Invented];
    }
    let mut worlds = Vec::new();
    for &kind in WorldKind::value_variants() {
        match kind.dataset() {
            Some(name) if dataset_dir::find_path(name).is_none() => {
                report.print_line(&format!("  world skipped: {}", dataset_dir::missing_message(name)));
            }
            _ => worlds.push(kind),
        }
    }
    worlds
}

/// Runs the baselines, and Docent on a cluster with these `options`.
pub(super) fn run_policies(
    args: &QualityArgs,
    options: &TestClusterOptions,
    kind: WorldKind,
    seed: u64,
    report: &mut QualityReport,
) -> Result<RunResult> {
    let seed = if args.validation { seed.wrapping_add(VALIDATION_SEED_OFFSET) } else { seed };
    let mut world = SimulatedWorld::new(kind, seed)?;
    if let Some(count) = args.closed_loop.world_users {
        world.attraction.truncate(count as usize);
    }
    report.print_heading(&format!("Closed loop; {}, seed {seed}, {} users", kind.name(), world.user_count()));
    let oracle = simulate(&world, seed, &mut OraclePolicy(&world))?;
    print_outcome("oracle", &oracle, report);
    let baseline = simulate(&world, seed, &mut ClickRatePolicy::new(&world, seed))?;
    print_outcome("click rates", &baseline, report);
    let mut docent = DocentPolicy::start(args, options, &world.categories)?;
    let outcome = simulate(&world, seed, &mut docent)?;
    print_outcome("default", &outcome, report);

    for job in &docent.jobs {
        if args.verbose {
            for line in job.output.lines() {
                report.print_line(&format!("    | {line}"));
            }
        } else if !job.went_live {
            let error = job.output.lines().rfind(|line| line.starts_with("error"));
            report.print_line(&format!("  not live: {}", error.unwrap_or("--verbose shows why")));
        }
    }
    for line in docent.cluster.logged_problems() {
        report.print_line(&format!("  problem in a log: {line}"));
    }
    let ratio_to_baseline = outcome.clicks_per_list / baseline.clicks_per_list;
    report.print_line(&format!("  ratio to click rates {ratio_to_baseline:.3}"));
    Ok(RunResult {
        ratio_to_baseline,
        later_arrival_share: outcome.later_arrival_share,
        trained_versions: docent.jobs.len(),
        live_versions: docent.jobs.iter().filter(|job| job.went_live).count(),
        reports_narrowing: docent.reports_narrowing()?,
    })
}

fn print_outcome(policy: &str, outcome: &FeedOutcome, report: &mut QualityReport) {
    let by_day: Vec<String> = outcome.clicks_per_list_by_day.iter().map(|clicks| format!("{clicks:.2}")).collect();
    report.print_line(&format!(
        "  {policy:<11} {:.3} clicks a list, {} items, {:.1} % later arrivals; by day {}",
        outcome.clicks_per_list,
        outcome.distinct_items,
        100.0 * outcome.later_arrival_share,
        by_day.join(" ")
    ));
}

fn judge_world(kind: WorldKind, runs: &[RunResult], report: &mut QualityReport) {
    report.print_heading(&format!("Closed loop; {}, mean of the seeds", kind.name()));
    require_at_least("ratio to click rates", mean(runs, |run| run.ratio_to_baseline), REQUIRED_WORLD_RATIO, report);
    let share = mean(runs, |run| run.later_arrival_share);
    require_at_least("share of later arrivals", share, REQUIRED_LATER_ARRIVAL_SHARE, report);
}

fn judge_all_runs(args: &ClosedLoopArgs, runs: &[RunResult], has_all_worlds: bool, report: &mut QualityReport) {
    report.print_heading("Closed loop; all runs");
    let narrowed = runs.iter().filter(|run| run.reports_narrowing).count();
    let expected = if args.confined { runs.len() } else { 0 };
    report
        .record_verdict(&format!("runs that report narrowing {narrowed}   required {expected}"), narrowed == expected);
    if args.confined {
        return;
    }

    // The remaining requirements are means over all worlds, and a subset has a different mean.
    if !has_all_worlds {
        report.make_requirements_optional();
    }
    let ratio = mean(runs, |run| run.ratio_to_baseline);
    if args.is_standard_protocol() {
        let name = format!("ratio to click rates (target {TARGET_MEAN_RATIO})");
        require_at_least(&name, ratio, REQUIRED_MEAN_RATIO, report);
    } else {
        require_at_least("ratio to click rates", ratio, REQUIRED_REDUCED_RATIO, report);
    }
    let trained: usize = runs.iter().map(|run| run.trained_versions).sum();
    let live: usize = runs.iter().map(|run| run.live_versions).sum();
    let name = format!("share of versions that went live ({live} of {trained})");
    require_at_least(&name, live as f64 / trained as f64, REQUIRED_LIVE_SHARE, report);
}

fn mean(runs: &[RunResult], value: fn(&RunResult) -> f64) -> f64 {
    runs.iter().map(value).sum::<f64>() / runs.len() as f64
}

fn require_at_least(name: &str, value: f64, required: f64, report: &mut QualityReport) {
    report.record_verdict(&format!("{name} {value:.3}   required {required:.2}"), value >= required);
}
