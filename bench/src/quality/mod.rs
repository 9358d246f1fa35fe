//! `docent-bench quality` (`make quality`): measures recommendation quality on three-node clusters, following each
//! dataset's evaluation protocol.
//!
//! Each metric is reported with its 95 % confidence interval and a baseline from the same run. A missed requirement
//! fails the run, but only after all sections have finished.

mod context;
mod datasets;
mod default_settings;
mod dislikes;
mod experiment;
mod golden_hashes;
mod id_only;
mod new_items;
mod new_users;
mod next_item;
mod ranker;
mod rerank;
mod scoring;
mod search;

use crate::dataset_dir;
use anyhow::{Result, ensure};
use datasets::{AMAZON, CITEULIKE, FOURSQUARE, FRAPPE, GOWALLA, MOVIELENS};
use id_only::{K, import, path_str};
use scoring::QualityReport;
use std::path::{Path, PathBuf};
use std::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum QualitySection {
    NewItems,
    Next,
    Plain,
    Context,
    Ranker,
    NewUsers,
    Rerank,
    IdsPlain,
    Ids,
}

type SectionFn = fn(&QualityArgs, &mut QualityReport) -> Result<()>;

/// The steps of a run. Each has the report sections that it produces, a dataset and a measuring function. The sections
/// of one step share a cluster and its models.
const STEPS: [(&[QualitySection], &str, SectionFn); 13] = [
    (&[QualitySection::NewItems], CITEULIKE, new_items::citeulike),
    (&[QualitySection::Next], MOVIELENS, next_item::movielens),
    (&[QualitySection::Next, QualitySection::Ranker], AMAZON, next_item::amazon),
    (&[QualitySection::Plain], MOVIELENS, default_settings::movielens),
    (&[QualitySection::Context], FOURSQUARE, context::foursquare),
    (&[QualitySection::Context], FRAPPE, context::frappe),
    (&[QualitySection::Ranker, QualitySection::Rerank], MOVIELENS, ranker::movielens),
    (&[QualitySection::NewUsers], MOVIELENS, new_users::movielens),
    (&[QualitySection::NewUsers], FOURSQUARE, new_users::foursquare),
    (&[QualitySection::NewUsers], FRAPPE, new_users::frappe),
    (&[QualitySection::IdsPlain], CITEULIKE, default_settings::citeulike),
    (&[QualitySection::IdsPlain], FOURSQUARE, default_settings::foursquare),
    (&[QualitySection::IdsPlain], GOWALLA, default_settings::gowalla),
];

/// Trains models on a local cluster and measures the quality of their recommendations.
#[derive(Debug, clap::Args)]
pub(crate) struct QualityArgs {
    /// Sections to run [default: all]
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["dislikes", "record", "generated"])]
    only: Vec<QualitySection>,
    /// Evaluate on a validation split of the training data, for choosing settings; skips the section `ids`
    #[arg(long, conflicts_with_all = ["dislikes", "record", "generated"])]
    validation: bool,
    /// Additional flags for training the hybrid model
    #[arg(long, default_value = "", allow_hyphen_values = true, value_name = "FLAGS")]
    train_args: String,
    /// Print the output of `docent train`
    #[arg(long)]
    verbose: bool,
    /// Score a fixed sample of this many users, which is faster but widens the intervals. Does not apply to context,
    /// new-users and ids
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
    /// Seeds with which to train each randomized algorithm
    #[arg(long, value_delimiter = ',', default_value = "1")]
    seeds: Vec<u64>,
    /// Also search for gowalla's settings instead of using the recorded ones; other datasets are always searched
    #[arg(long)]
    search: bool,
    /// Use only generated data; the acceptance thresholds do not apply to it
    #[arg(long)]
    generated: bool,
    /// Only measure how dislikes change the recommendations
    #[arg(long)]
    dislikes: bool,
    /// Only compare hashes of the models and lists with those that an earlier run wrote to this file, to verify a
    /// refactoring
    #[arg(long, value_name = "FILE", conflicts_with = "dislikes")]
    record: Option<PathBuf>,
}

impl QualityArgs {
    fn includes_section(&self, section: QualitySection) -> bool {
        self.only.is_empty() || self.only.contains(&section)
    }
}

/// Runs the benchmark and prints its results.
pub(crate) fn run_command(args: QualityArgs) -> Result<()> {
    if args.dislikes {
        return dislikes::measure();
    }
    if args.generated || args.record.is_some() {
        return id_only::run_section(&args);
    }
    ensure!(
        !(args.validation && args.only.contains(&QualitySection::Ids)),
        "--validation cannot be combined with the section ids, which reads the test sets"
    );
    ensure!(args.chart.is_none() || args.includes_section(QualitySection::Rerank), "--chart needs the section rerank");
    for name in &args.data {
        let is_known = STEPS.iter().any(|(_, known, _)| known == name);
        ensure!(is_known || Path::new(name).is_dir(), "--data {name}: neither a known data set nor a directory");
    }
    let mut report = QualityReport::new(args.validation);
    let mut has_run = false;
    for (sections, name, measure) in STEPS {
        let is_named = args.data.is_empty() || args.data.iter().any(|wanted| wanted == name);
        if !is_named || !sections.iter().any(|section| args.includes_section(*section)) {
            continue;
        }
        if args.only.is_empty() && dataset_dir::find_path(name).is_none() {
            println!("{sections:?} skipped: {}", dataset_dir::missing_message(name));
            continue;
        }
        let start = Instant::now();
        report.run_step(name, |report| measure(&args, report));
        println!("  took {:.0} s", start.elapsed().as_secs_f64());
        has_run = true;
    }
    if args.includes_section(QualitySection::Ids) && !args.validation {
        report.run_step("ids", |_| id_only::run_section(&args));
        has_run = true;
    }
    ensure!(has_run, "nothing was measured: none of the selected sections uses any of the selected datasets");
    report.finish()
}
