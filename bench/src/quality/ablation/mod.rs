//! `docent-bench ablation` (`make ablation`): switches off each scoring term and optional channel in turn, and reports
//! what the sections of [`crate::quality`], the closed loop and some scripted cases lose.
//!
//! The switch is the node setting `serving.disabled_scoring`. Training ignores it, so a section trains once, prints its
//! usual figures, and then calls [`measure`], which restarts its node for each name.

mod table;

use super::closed_loop::{self, WorldKind};
use super::scoring::{MeanEstimate, NamedMetric, QualityReport, ScoresByUser};
use super::{QualityArgs, QualitySection, run_concurrently, select_default_steps, select_extra_steps};
use anyhow::{Context, Result, ensure};
use docent_chaos::corpus::CorpusCluster;
use docent_chaos::test_cluster::{TestCluster, TestClusterOptions};
use docent_chaos::{credentials, jobs, parallel};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use table::AblationTable;

/// The row in which nothing is switched off.
const CONTROL: &str = "nothing";
/// Each section has scored its lists at its own length.
const NDCG: NamedMetric = ("NDCG", |metrics| metrics.ndcg);
/// The sections that ask the hybrid for personal lists.
const HYBRID_SECTIONS: [QualitySection; 11] = [
    QualitySection::LaterVisit,
    QualitySection::Clicks,
    QualitySection::NextDays,
    QualitySection::NextClick,
    QualitySection::NextOrder,
    QualitySection::CompleteOrder,
    QualitySection::Sequence,
    QualitySection::NewItems,
    QualitySection::Context,
    QualitySection::NewUsers,
    QualitySection::ClosedLoop,
];

#[derive(Debug, clap::Args)]
pub(crate) struct AblationArgs {
    /// The terms and channels to switch off [default: all]
    #[arg(long, value_delimiter = ',')]
    names: Vec<String>,
    /// How many users or requests of a section to score for each name
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(2..))]
    sample: u32,
    /// Folders with a check.sh, which gets an empty cluster in $DOCENT_NODES and the binary in $DOCENT
    #[arg(long, num_args = 1.., value_name = "DIR")]
    cases: Vec<PathBuf>,
    /// Run the cases and no section
    #[arg(long, requires = "cases", conflicts_with = "only")]
    cases_only: bool,
    /// Also write the table to this file, after every result
    #[arg(long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    quality: QualityArgs,
}

/// An ablation in progress.
#[derive(Debug)]
pub(super) struct AblationRun {
    /// The names to switch off, and last of all [`CONTROL`].
    names: Vec<String>,
    sample_size: usize,
    table: AblationTable,
}

/// Runs the benchmark and prints its table. A missed requirement of a section fails the run, and a failing case does not.
pub(crate) fn run_command(args: AblationArgs) -> Result<()> {
    let AblationArgs { mut names, sample, cases, cases_only, output, mut quality } = args;
    quality.validate()?;
    ensure!(!quality.dislikes && !quality.only.contains(&QualitySection::Ids), "dislikes and ids have no ablation");
    for case in &cases {
        ensure!(case.join("check.sh").is_file(), "--cases {}: the folder has no check.sh", case.display());
    }
    let known_names = docent_algorithms::presets::optional_scoring_names();
    for name in &names {
        ensure!(known_names.contains(name), "--names {name}: must be one of {}", known_names.join(", "));
    }
    if names.is_empty() {
        names = known_names;
    }
    names.push(CONTROL.to_owned());
    if quality.only.is_empty() {
        quality.only = HYBRID_SECTIONS.to_vec();
    }
    let table = AblationTable::create(names.clone(), output)?;
    let run = Arc::new(AblationRun { names, sample_size: sample as usize, table });
    quality.ablation = Some(run.clone());

    let mut misses = if cases_only { Vec::new() } else { run.measure_sections(&quality)? };
    if !cases.is_empty() {
        misses.extend(run.check_cases(&quality, &cases).err().map(|error| format!("cases: {error:#}")));
    }
    println!("\n{}", run.table.to_markdown());
    ensure!(misses.is_empty(), "{} missed or failed:\n{}", misses.len(), misses.join("\n"));
    Ok(())
}

/// Fills a column with the change in NDCG without each name. It does nothing unless an ablation is running.
///
/// `score` gets the size of the sample, and must make the same requests each time. The last restart switches nothing
/// off, so its row shows what restarts and the passing time change, and the section can go on using the cluster.
pub(super) fn measure(
    args: &QualityArgs,
    column: &str,
    cluster: &mut CorpusCluster,
    score: impl Fn(&CorpusCluster, usize) -> Result<ScoresByUser>,
) -> Result<()> {
    let Some(run) = &args.ablation else { return Ok(()) };
    jobs::wait_until_idle(&cluster.cluster)?;
    let reference = score(cluster, run.sample_size)?;
    let column = format!("{column} ({:.4})", MeanEstimate::for_metric(NDCG, &reference).mean);
    for name in &run.names {
        cluster.restart_nodes(&environment_without(name)).with_context(|| format!("cannot switch off {name}"))?;
        let scores = score(cluster, run.sample_size)?;
        run.table.record_change(&column, name, MeanEstimate::paired_difference(NDCG, &scores, &reference))?;
    }
    Ok(())
}

fn environment_without(name: &str) -> Vec<(String, String)> {
    if name == CONTROL {
        return Vec::new();
    }
    vec![("DOCENT_NODE__SERVING__DISABLED_SCORING".to_owned(), name.to_owned())]
}

/// Returns the options of a single node on which `name` is switched off.
fn node_without(args: &QualityArgs, name: &str) -> TestClusterOptions {
    TestClusterOptions { node_environment: environment_without(name), ..args.unreplicated_cluster_options(1) }
}

impl AblationRun {
    /// Runs the selected sections, and returns their misses.
    fn measure_sections(&self, args: &QualityArgs) -> Result<Vec<String>> {
        let mut steps = select_default_steps(args);
        steps.extend(select_extra_steps(args));
        ensure!(!steps.is_empty(), "nothing to measure: none of the selected sections uses a selected data set");
        let has_closed_loop = steps.iter().any(|step| step.section == QualitySection::ClosedLoop);
        steps.retain(|step| step.section != QualitySection::ClosedLoop);
        let mut misses = run_concurrently(args, &steps);
        if has_closed_loop {
            let mut report = QualityReport::new("closed loop", args.validation, false);
            for world in closed_loop::select_worlds(args, &mut report) {
                if let Err(error) = self.measure_closed_loop(args, world) {
                    report.record_failure(&error);
                }
            }
            misses.extend(report.finish());
        }
        Ok(misses)
    }

    /// Fills a column with each seed's ratio to the baseline, because a few seeds give no usable interval. What is
    /// served decides what is learned, so every name needs runs of its own.
    fn measure_closed_loop(&self, args: &QualityArgs, world: WorldKind) -> Result<()> {
        self.fill_column(args, &format!("closed-loop, {}", world.name()), |name| {
            let mut report = QualityReport::new("closed loop", args.validation, true);
            report.print_line(&format!("Switched off: {name}"));
            let mut ratios = Vec::new();
            for &seed in &args.seeds {
                let result = closed_loop::run_policies(args, &node_without(args, name), world, seed, &mut report)?;
                ratios.push(format!("{:.3}", result.ratio_to_baseline));
            }
            report.finish();
            Ok(ratios.join(", "))
        })
    }

    fn check_cases(&self, args: &QualityArgs, cases: &[PathBuf]) -> Result<()> {
        self.fill_column(args, &format!("failing cases of {}", cases.len()), |name| {
            let mut failures = Vec::new();
            for case in cases {
                failures.extend(check_case(args, case, name)?);
            }
            Ok(if failures.is_empty() { "none".to_owned() } else { failures.join(", ") })
        })
    }

    /// Computes `--jobs` cells at a time. The control comes first, because the other cells mean nothing without it.
    fn fill_column(
        &self,
        args: &QualityArgs,
        column: &str,
        cell: impl Fn(&str) -> Result<String> + Sync,
    ) -> Result<()> {
        let mut names = self.names.clone();
        names.rotate_right(1);
        let results = parallel::map(&names, args.jobs as usize, |name| {
            let text = cell(name).with_context(|| format!("with {name} switched off"))?;
            self.table.record(column, name, text)
        });
        results.into_iter().collect()
    }
}

/// Runs a case on a new cluster, and returns its name if it fails. The exit status 1 means that the lists were wrong.
fn check_case(args: &QualityArgs, case: &Path, name: &str) -> Result<Option<String>> {
    let cluster = TestCluster::start(&node_without(args, name))?;
    let script = case.join("check.sh");
    let mut command = Command::new(&script);
    credentials::direct_cli_to(&mut command, &cluster.addresses());
    command.env("DOCENT", cluster.nodes[0].binary.canonicalize()?);
    let output = command.output().with_context(|| format!("cannot run {}", script.display()))?;

    let case_name = case.file_name().unwrap_or(case.as_os_str()).to_string_lossy();
    let printed = [output.stderr, output.stdout].concat();
    let printed = String::from_utf8_lossy(&printed);
    println!("  {case_name}, {name} off, {}: {}", output.status, printed.lines().last().unwrap_or_default());
    Ok(match output.status.code() {
        Some(0) => None,
        Some(1) => Some(case_name.into_owned()),
        _ => Some(format!("{case_name} (setup failed)")),
    })
}
