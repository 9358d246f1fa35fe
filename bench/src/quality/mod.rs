//! `docent-bench quality` (`make quality`): measures recommendation quality on local clusters, following each dataset's
//! evaluation protocol.
//!
//! Each metric is reported with its 95 % confidence interval and a baseline from the same run. A missed requirement
//! fails the run, but only after all sections have finished. The sections of [`acceptance`] and [`closed_loop`] run by
//! default, and the others when `--only` names them.

pub(crate) mod ablation;
mod acceptance;
mod closed_loop;
mod context;
mod datasets;
mod dislikes;
mod experiment;
mod id_only;
mod model_specs;
mod new_users;
mod next_item;
mod rerank;
mod scoring;

use crate::{dataset_dir, failure_logs};
use acceptance::{
    complete_order, generated, later_visit, new_items, next_click, next_days, next_order, no_events, only_ids, sequence,
};
use anyhow::{Result, ensure};
use datasets::{
    AMAZON, BEAUTY, CITEULIKE, DIGINETICA, FOURSQUARE, FRAPPE, GENERATED, GOWALLA, MOVIELENS, ONLINE_RETAIL, TA_FENG,
};
use docent_chaos::test_cluster::TestClusterOptions;
use parking_lot::Mutex;
use scoring::QualityReport;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum QualitySection {
    LaterVisit,
    Clicks,
    NextDays,
    NextClick,
    NextOrder,
    CompleteOrder,
    Sequence,
    SequenceAlone,
    NewItems,
    NoEvents,
    OnlyIds,
    ClosedLoop,
    Next,
    Context,
    NewUsers,
    Rerank,
    Ids,
}

type SectionFn = fn(&QualityArgs, &mut QualityReport) -> Result<()>;

/// The measurement of one section on one dataset.
struct DatasetMeasurement {
    section: QualitySection,
    dataset: &'static str,
    measure: SectionFn,
}

const fn step(section: QualitySection, dataset: &'static str, measure: SectionFn) -> DatasetMeasurement {
    DatasetMeasurement { section, dataset, measure }
}

/// The steps that run by default. The short ones come last, so that no core is idle for long at the end.
const DEFAULT_STEPS: &[DatasetMeasurement] = &[
    step(QualitySection::ClosedLoop, GENERATED, closed_loop::measure),
    step(QualitySection::SequenceAlone, BEAUTY, sequence::beauty_with_sequence_model),
    step(QualitySection::NextClick, DIGINETICA, next_click::diginetica),
    step(QualitySection::NextOrder, TA_FENG, next_order::ta_feng),
    step(QualitySection::CompleteOrder, ONLINE_RETAIL, complete_order::online_retail),
    step(QualitySection::Sequence, BEAUTY, sequence::beauty),
    step(QualitySection::OnlyIds, GOWALLA, only_ids::gowalla),
    step(QualitySection::NextDays, AMAZON, next_days::groceries_at_other_dates),
    step(QualitySection::NextDays, AMAZON, next_days::groceries),
    step(QualitySection::LaterVisit, MOVIELENS, later_visit::movielens),
    step(QualitySection::Clicks, MOVIELENS, later_visit::movielens_clicks),
    step(QualitySection::NewItems, CITEULIKE, new_items::citeulike),
    step(QualitySection::NoEvents, CITEULIKE, no_events::citeulike),
    step(QualitySection::OnlyIds, CITEULIKE, only_ids::citeulike),
    step(QualitySection::OnlyIds, FOURSQUARE, only_ids::foursquare),
    step(QualitySection::OnlyIds, GENERATED, only_ids::mostly_popularity),
];

/// The steps that replace [`DEFAULT_STEPS`] if there are no public datasets.
const GENERATED_STEPS: &[DatasetMeasurement] = &[
    step(QualitySection::ClosedLoop, GENERATED, closed_loop::measure),
    step(QualitySection::LaterVisit, GENERATED, generated::later_visit),
    step(QualitySection::Clicks, GENERATED, generated::clicks),
    step(QualitySection::NextDays, GENERATED, generated::next_days),
    step(QualitySection::OnlyIds, GENERATED, only_ids::mostly_popularity),
];

/// The steps that run only on request. They print as they go, so they run one at a time.
const EXTRA_STEPS: &[DatasetMeasurement] = &[
    step(QualitySection::Next, MOVIELENS, next_item::movielens),
    step(QualitySection::Next, AMAZON, next_item::amazon),
    step(QualitySection::Context, FOURSQUARE, context::foursquare),
    step(QualitySection::Context, FRAPPE, context::frappe),
    step(QualitySection::Rerank, MOVIELENS, rerank::movielens),
    step(QualitySection::NewUsers, MOVIELENS, new_users::movielens),
    step(QualitySection::NewUsers, FOURSQUARE, new_users::foursquare),
    step(QualitySection::NewUsers, FRAPPE, new_users::frappe),
];

/// Trains models on a local cluster and measures the quality of their recommendations.
#[derive(Debug, clap::Args)]
pub(crate) struct QualityArgs {
    /// Sections to run [default: those from later-visit to closed-loop]
    #[arg(long, value_delimiter = ',', conflicts_with = "dislikes")]
    only: Vec<QualitySection>,
    /// Evaluate on a validation split of the training data, for choosing settings
    #[arg(long, conflicts_with = "dislikes")]
    validation: bool,
    /// Instead of measuring, write one section's training data and test cases to this file, for `bench/run peers`
    #[arg(long, value_name = "FILE.json", conflicts_with = "dislikes")]
    write_split: Option<PathBuf>,
    /// Additional flags for training the model under test; baselines do not get them
    #[arg(long, default_value = "", allow_hyphen_values = true, value_name = "FLAGS")]
    train_args: String,
    /// The `docent` binary to measure [default: the one beside this program]
    #[arg(long, value_name = "FILE", conflicts_with = "dislikes")]
    binary: Option<PathBuf>,
    /// How many of the default sections to run at a time, each on its own cluster
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=16))]
    jobs: u32,
    /// Print the output of `docent train`
    #[arg(long)]
    verbose: bool,
    /// Score a fixed sample of this many users or requests; fewer are faster but widen the intervals. Does not apply to
    /// closed-loop, context, new-users and ids
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..))]
    users: Option<u32>,
    /// For new-users: how many of the five user folds to evaluate
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=5))]
    folds: u32,
    /// For rerank: write a chart of the results to this file
    #[arg(long, value_name = "FILE.svg")]
    chart: Option<PathBuf>,
    /// Names of public datasets, or directories with train.txt and test.txt (lines of `user item item ...`) [default:
    /// every available dataset that has an evaluation protocol]
    #[arg(long, value_delimiter = ',')]
    data: Vec<String>,
    /// For ids: the algorithms to train, out of ials, graph, softmax, blend, transitions and hybrid
    #[arg(long, value_delimiter = ',', default_value = "ials,graph,softmax,blend")]
    algorithms: Vec<String>,
    /// Embedding dimensions for iALS, sampled softmax, blends and hybrids
    #[arg(long, value_delimiter = ',', default_value = "256")]
    dims: Vec<u32>,
    /// Seeds with which to train each randomized algorithm, and of the worlds of closed-loop
    #[arg(long, value_delimiter = ',', default_value = "1")]
    seeds: Vec<u64>,
    /// Use only generated data; the acceptance thresholds do not apply to it
    #[arg(long, conflicts_with_all = ["data", "dislikes"])]
    generated: bool,
    /// Only measure how dislikes change the recommendations
    #[arg(long)]
    dislikes: bool,
    #[command(flatten)]
    closed_loop: closed_loop::ClosedLoopArgs,
    /// Set if the sections run as a part of `docent-bench ablation`.
    #[arg(skip)]
    ablation: Option<Arc<ablation::AblationRun>>,
    #[arg(skip)]
    log_dir: Option<PathBuf>,
}

impl QualityArgs {
    /// Returns the options of a three-node cluster that runs the binary to measure.
    fn cluster_options(&self) -> TestClusterOptions {
        TestClusterOptions {
            binary: self.binary.clone(),
            cli_binary: self.binary.clone(),
            log_dir: self.log_dir.clone(),
            ..TestClusterOptions::default()
        }
    }

    /// Returns the options of a cluster for a section that runs beside others.
    fn unreplicated_cluster_options(&self, nodes: usize) -> TestClusterOptions {
        TestClusterOptions {
            nodes,
            coordinators: 1,
            replication: 1,
            // By default training gets only an idle processor, which the section that runs beside this one would deny.
            node_settings: "[train]\nniceness = 0".to_owned(),
            ..self.cluster_options()
        }
    }

    fn includes_dataset(&self, name: &str) -> bool {
        self.data.is_empty() || self.data.iter().any(|wanted| wanted == name)
    }

    fn validate(&self) -> Result<()> {
        ensure!(
            !(self.validation && self.only.contains(&QualitySection::Ids)),
            "--validation cannot be combined with the section ids, which reads the test sets"
        );
        ensure!(self.chart.is_none() || self.only.contains(&QualitySection::Rerank), "--chart needs --only rerank");
        if self.write_split.is_some() {
            use QualitySection::{CompleteOrder, LaterVisit, NextClick, NextDays, NextOrder};
            ensure!(
                matches!(self.only[..], [LaterVisit | NextDays | NextClick | NextOrder | CompleteOrder]),
                "--write-split needs --only with one of later-visit, next-days, next-click, next-order and \
                 complete-order"
            );
        }
        if let Some(binary) = &self.binary {
            ensure!(binary.is_file(), "--binary {}: no such file", binary.display());
        }
        for name in &self.data {
            let is_known = DEFAULT_STEPS.iter().chain(EXTRA_STEPS).any(|step| step.dataset == name);
            ensure!(is_known || Path::new(name).is_dir(), "--data {name}: neither a known data set nor a directory");
            ensure!(
                is_known || self.only.contains(&QualitySection::Ids),
                "--data {name}: a directory needs --only ids"
            );
        }
        Ok(())
    }
}

/// Runs the benchmark and prints its results.
pub(crate) fn run_command(args: QualityArgs) -> Result<()> {
    if args.dislikes {
        return dislikes::measure();
    }
    args.validate()?;
    failure_logs::run_with_log_dir("quality", |dir| run_sections(&QualityArgs { log_dir: Some(dir.into()), ..args }))
}

fn run_sections(args: &QualityArgs) -> Result<()> {
    let default_steps = select_default_steps(args);
    let extra_steps = select_extra_steps(args);
    let includes_ids = args.only.contains(&QualitySection::Ids);
    ensure!(
        includes_ids || !default_steps.is_empty() || !extra_steps.is_empty(),
        "nothing to measure: none of the selected sections uses any of the selected data sets"
    );

    let start = Instant::now();
    let mut misses = run_concurrently(args, &default_steps);
    for step in extra_steps {
        misses.extend(run_step(args, step, QualityReport::new(step.dataset, args.validation, false)));
    }
    if includes_ids {
        let ids = step(QualitySection::Ids, "ids", |args, _| id_only::run_section(args));
        misses.extend(run_step(args, &ids, QualityReport::new(ids.dataset, false, false)));
    }
    println!("\nfinished in {:.1} minutes", start.elapsed().as_secs_f64() / 60.0);
    ensure!(misses.is_empty(), "{} missed or failed:\n{}", misses.len(), misses.join("\n"));
    Ok(())
}

/// Returns the selected steps among those that run by default. A missing dataset is skipped, unless it or its section
/// was requested by name, in which case its step fails.
fn select_default_steps(args: &QualityArgs) -> Vec<&'static DatasetMeasurement> {
    let is_requested_by_name = !args.only.is_empty() || !args.data.is_empty();
    let has_public_data = DEFAULT_STEPS.iter().any(|step| dataset_dir::find_path(step.dataset).is_some());
    let must_generate = !has_public_data && !is_requested_by_name;
    if must_generate && !args.generated {
        println!("{}; running on generated data instead", dataset_dir::missing_message(MOVIELENS));
    }
    let steps = if args.generated || must_generate { GENERATED_STEPS } else { DEFAULT_STEPS };

    let mut selected = Vec::new();
    for step in steps {
        let includes_section = args.only.is_empty() || args.only.contains(&step.section);
        if !includes_section || !args.includes_dataset(step.dataset) {
            continue;
        }
        if is_requested_by_name || step.dataset == GENERATED || dataset_dir::find_path(step.dataset).is_some() {
            selected.push(step);
        } else {
            println!("{:?} skipped: {}", step.section, dataset_dir::missing_message(step.dataset));
        }
    }
    selected
}

fn select_extra_steps(args: &QualityArgs) -> Vec<&'static DatasetMeasurement> {
    EXTRA_STEPS
        .iter()
        .filter(|step| !args.generated && args.only.contains(&step.section) && args.includes_dataset(step.dataset))
        .collect()
}

/// Runs `--jobs` steps at a time, because importing, querying and parts of training leave a core idle. Returns their
/// misses.
fn run_concurrently(args: &QualityArgs, steps: &[&DatasetMeasurement]) -> Vec<String> {
    let next_index = AtomicUsize::new(0);
    let misses = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..args.jobs {
            scope.spawn(|| {
                while let Some(step) = steps.get(next_index.fetch_add(1, Ordering::Relaxed)) {
                    eprintln!("started {:?} on {}", step.section, step.dataset);
                    let step_misses = run_step(args, step, QualityReport::new(step.dataset, args.validation, true));
                    misses.lock().extend(step_misses);
                }
            });
        }
    });
    misses.into_inner()
}

/// Runs one step and returns its misses. An error counts as a miss.
fn run_step(args: &QualityArgs, step: &DatasetMeasurement, mut report: QualityReport) -> Vec<String> {
    let start = Instant::now();
    if let Err(error) = (step.measure)(args, &mut report) {
        report.record_failure(&error);
    }
    report.print_line(&format!("  took {:.0} s", start.elapsed().as_secs_f64()));
    report.finish()
}
