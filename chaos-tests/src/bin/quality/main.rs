//! `make quality`: the quality of recommendations, measured through three-node clusters by the protocols of the data README.
//! Each figure has its 95 % interval and a baseline of the same run. A miss fails the run, after all sections have finished.
#![allow(clippy::disallowed_methods, reason = "a drill measures real processes in real time")]

mod context;
mod dials;
mod dislikes;
mod figures;
mod ids;
mod new_items;
mod new_people;
mod next;
mod plain;
mod ranker;
mod record;
mod search;
mod sets;
mod trial;

use anyhow::{Result, ensure};
use clap::Parser;
use docent_chaos::data;
use figures::Report;
use ids::{K, import, text};
use sets::{AMAZON, CITEULIKE, FOURSQUARE, FRAPPE, GOWALLA, MOVIELENS};
use std::path::{Path, PathBuf};
use std::time::Instant;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Section {
    NewItems,
    Next,
    Plain,
    Context,
    Ranker,
    NewPeople,
    Dials,
    IdsPlain,
    Ids,
}

type Measure = fn(&Args, &mut Report) -> Result<()>;

/// Sections in one row share a cluster and its models.
const STEPS: [(&[Section], &str, Measure); 13] = [
    (&[Section::NewItems], CITEULIKE, new_items::citeulike),
    (&[Section::Next], MOVIELENS, next::movielens),
    (&[Section::Next, Section::Ranker], AMAZON, next::amazon),
    (&[Section::Plain], MOVIELENS, plain::movielens),
    (&[Section::Context], FOURSQUARE, context::foursquare),
    (&[Section::Context], FRAPPE, context::frappe),
    (&[Section::Ranker, Section::Dials], MOVIELENS, ranker::movielens),
    (&[Section::NewPeople], MOVIELENS, new_people::movielens),
    (&[Section::NewPeople], FOURSQUARE, new_people::foursquare),
    (&[Section::NewPeople], FRAPPE, new_people::frappe),
    (&[Section::IdsPlain], CITEULIKE, plain::citeulike),
    (&[Section::IdsPlain], FOURSQUARE, plain::foursquare),
    (&[Section::IdsPlain], GOWALLA, plain::gowalla),
];

/// Trains through a cluster of processes and measures what it recommends.
#[derive(Debug, Parser)]
struct Args {
    /// Sections to run [default: all]
    #[arg(long, value_delimiter = ',', conflicts_with_all = ["dislikes", "record", "generated"])]
    only: Vec<Section>,
    /// Run the protocols within their training parts, for choosing settings; leaves out `ids`
    #[arg(long, conflicts_with_all = ["dislikes", "record", "generated"])]
    validation: bool,
    /// Further flags for training the hybrid
    #[arg(long, default_value = "", allow_hyphen_values = true, value_name = "FLAGS")]
    train_args: String,
    /// Print the output of `docent train`
    #[arg(long)]
    verbose: bool,
    /// Score a fixed sample of this many users: faster, with wider intervals. Not for context, new-people and ids
    #[arg(long, value_parser = clap::value_parser!(u32).range(2..))]
    users: Option<u32>,
    /// For new-people: the number of fifths of the users that are unseen in turn
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=5))]
    folds: u32,
    /// For dials: draw the table into this file
    #[arg(long, value_name = "FILE.svg")]
    chart: Option<PathBuf>,
    /// Data sets of ../shared/data, or directories with train.txt and test.txt (lines `user item item ...`) [default: all of ../shared/data with a
    /// protocol]
    #[arg(long, value_delimiter = ',')]
    data: Vec<String>,
    /// For ids: families to train: ials, graph, softmax, tower, blend
    #[arg(long, value_delimiter = ',', default_value = "ials,graph,softmax,tower,blend")]
    families: Vec<String>,
    /// Dimensions of iALS, sampled softmax, two towers and blends
    #[arg(long, value_delimiter = ',', default_value = "256")]
    dims: Vec<u32>,
    /// Seeds to train each random family with
    #[arg(long, value_delimiter = ',', default_value = "1")]
    seeds: Vec<u64>,
    /// Choose gowalla's settings anew too: those of the others always are
    #[arg(long)]
    search: bool,
    /// Generated data alone; the acceptance's figures are not about it
    #[arg(long)]
    generated: bool,
    /// Only measure what dislikes change in lists
    #[arg(long)]
    dislikes: bool,
    /// Only compare the bytes of models and lists with those that an earlier run wrote here: for work that must not change them
    #[arg(long, value_name = "FILE", conflicts_with = "dislikes")]
    record: Option<PathBuf>,
}

impl Args {
    fn wants(&self, section: Section) -> bool {
        self.only.is_empty() || self.only.contains(&section)
    }
}

fn main() -> Result<()> {
    let args = Args::parse();
    if args.dislikes {
        return dislikes::measure();
    }
    if args.generated || args.record.is_some() {
        return ids::section(&args);
    }
    ensure!(!(args.validation && args.only.contains(&Section::Ids)), "--validation: section ids reads test parts");
    ensure!(args.chart.is_none() || args.wants(Section::Dials), "--chart needs the section dials");
    for name in &args.data {
        let is_known = STEPS.iter().any(|(_, known, _)| known == name);
        ensure!(is_known || Path::new(name).is_dir(), "--data {name}: neither a known data set nor a directory");
    }
    let (mut report, mut has_run) = (Report::new(args.validation), false);
    for (sections, name, measure) in STEPS {
        let is_named = args.data.is_empty() || args.data.iter().any(|wanted| wanted == name);
        if !is_named || !sections.iter().any(|section| args.wants(*section)) {
            continue;
        }
        if args.only.is_empty() && data::shared(name).is_none() {
            println!("{sections:?} skipped: ../shared/data/{name} is not here");
            continue;
        }
        let start = Instant::now();
        report.step(name, |report| measure(&args, report));
        println!("  took {:.0} s", start.elapsed().as_secs_f64());
        has_run = true;
    }
    if args.wants(Section::Ids) && !args.validation {
        report.step("ids", |_| ids::section(&args));
        has_run = true;
    }
    ensure!(has_run, "nothing was measured: none of these sections has one of these data sets");
    report.finish()
}
