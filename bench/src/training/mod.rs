//! `bench/run training`: compares iALS training time on one and three local nodes with ALS
//! from PyPI's `implicit`, and the matrix products of sampled softmax with OpenBLAS.
//!
//! These flags select other benchmarks instead:
//!
//! - `--live` measures how training affects query latency.
//! - `--scaling` measures the cost per sample on one to four nodes.
//! - `--kills` measures the cost of killing a node during a job.
//! - `--long` measures how one account with 100,000 events affects other users.
//! - `--size` measures how the epoch time grows with the number of events.
//! - `--busy` measures how much a busy machine slows training down.

mod busy_machine;
mod compare_implicit;
mod dataset_size;
mod kills;
mod long_history;
mod matrix_products;
mod query_latency;
mod scaling;

use crate::cpu_usage::load_average;
use crate::datasets::DatasetSplit;
use anyhow::{Context, Result, ensure};
use std::path::{Path, PathBuf};

/// The number of training threads for every system that is measured.
const THREADS: &str = "2";

/// Trains the same model with Docent and with implicit, side by side.
#[derive(Debug, clap::Args)]
pub(crate) struct TrainingBenchArgs {
    /// Embedding dimensions to measure
    #[arg(long, value_delimiter = ',', default_value = "64,128,256")]
    dims: Vec<u32>,
    /// Number of rounds for each measurement
    #[arg(long, default_value_t = 3)]
    repeats: u64,
    /// Path at which `.ci/implicit` installed the implicit library
    #[arg(long, default_value = "target/implicit")]
    implicit: PathBuf,
    /// Measure only Docent
    #[arg(long)]
    without_implicit: bool,
    /// Measure query latency while the cluster trains
    #[arg(long, conflicts_with = "scaling")]
    live: bool,
    /// Measure CPU time and network bytes per sample on one to four nodes, each with its own network (requires root)
    #[arg(long)]
    scaling: bool,
    /// With --scaling: the cluster sizes; the first is the baseline
    #[arg(long, value_delimiter = ',', default_value = "1,2,3,4", requires = "scaling")]
    nodes: Vec<usize>,
    /// Measure the CPU time of jobs during which a node or the coordinators are killed
    #[arg(long, conflicts_with_all = ["live", "scaling"])]
    kills: bool,
    /// Compare jobs and other users' queries when 100,000 events belong to one account or are spread over 1,000
    #[arg(long, conflicts_with_all = ["live", "scaling", "kills"])]
    long: bool,
    /// Measure epoch time from 5 to 50 million events, with a million users and 200,000 items on three nodes
    #[arg(long, conflicts_with_all = ["live", "scaling", "kills", "long"])]
    size: bool,
    /// Time plain `docent train` on this MovieLens directory, on an idle machine and with a busy process on each core
    #[arg(long, value_name = "DIR", conflicts_with_all = ["live", "scaling", "kills", "long", "size"])]
    busy: Option<PathBuf>,
    /// With --size: millions of events
    #[arg(long, value_delimiter = ',', default_value = "5,15,50", requires = "size")]
    millions: Vec<u32>,
    /// Algorithms to measure: ials or softmax with --scaling, also graph or sequence with --kills, and also blend or
    /// hybrid with --long [default: all]
    #[arg(long, value_delimiter = ',')]
    algorithms: Vec<String>,
    /// With --kills: minimum interval between checkpoints, in milliseconds
    #[arg(long, default_value_t = 2_000, requires = "kills")]
    checkpoint_ms: u64,
    /// With --live and --long: queries per second
    #[arg(long, default_value_t = 100.0)]
    rate: f64,
    /// With --live and --long: duration of each query measurement
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// With --live: the niceness values of training to test, each on its own cluster
    #[arg(long, value_delimiter = ',', default_value = "20,2", requires = "live")]
    niceness: Vec<u8>,
    /// Precision to which Docent rounds rows between half passes: bf16 or f32
    #[arg(long, default_value = "bf16")]
    row_precision: String,
    /// Use generated data even if gowalla is available
    #[arg(long)]
    generated: bool,
}

impl TrainingBenchArgs {
    /// Returns true if the algorithm was selected for measurement.
    fn includes_algorithm(&self, algorithm: &str) -> bool {
        self.algorithms.is_empty() || self.algorithms.iter().any(|selected| selected == algorithm)
    }
}

/// Runs the benchmark and prints its results.
pub(crate) fn run_command(args: TrainingBenchArgs) -> Result<()> {
    ensure!(
        args.algorithms.is_empty() || args.kills || args.scaling || args.long,
        "--algorithms requires --kills, --long or --scaling"
    );
    ensure!(
        args.repeats > 0 && !args.dims.is_empty(),
        "--repeats must be above 0, and --dims needs at least one value"
    );
    if let Some(movielens) = &args.busy {
        return busy_machine::run(&args, movielens);
    }
    if args.size {
        return dataset_size::run(&args);
    }
    let dir = tempfile::Builder::new().prefix("docent-bench-training-").tempdir()?;
    let split = DatasetSplit::gowalla_or_generated(dir.path(), args.generated)?;
    let threads = if args.scaling { scaling::THREADS_PER_NODE } else { THREADS };
    println!("{}; {} rounds; threads of a node: {threads}; load average {}", split.name, args.repeats, load_average());
    if args.live {
        query_latency::run(&args, &split)
    } else if args.scaling {
        scaling::run(&args, &split)
    } else if args.kills {
        kills::run(&args, &split)
    } else if args.long {
        long_history::run(&args, &split)
    } else {
        compare_implicit::run(&args, &split)
    }
}

fn path_str(path: &Path) -> Result<&str> {
    path.to_str().context("path is not UTF-8")
}
