//! `docent-bench`: measures real clusters of separate processes. Each subcommand is one benchmark.
//!
//! The benchmarks start the `docent` binary that lies beside this one. Their results and the commands that
//! produced them are in `docs/reference/measurements.md`.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures real processes in real time")]

mod capacity_chart;
mod cpu_usage;
mod dataset_dir;
mod datasets;
mod evaluators;
mod failover;
mod failure_logs;
mod memory_usage;
mod quality;
mod queries;
mod scale;
mod soak;
mod traffic;
mod training;
mod tuned_settings;

use anyhow::Result;
use clap::Parser;

/// Measures real Docent clusters on this machine
#[derive(Debug, Parser)]
#[command(name = "docent-bench")]
enum Benchmark {
    /// Recommendation quality on public data sets, beside simple baselines
    Quality(quality::QualityArgs),
    /// What quality loses without each scoring term and optional channel
    Ablation(quality::ablation::AblationArgs),
    /// Import rate, idle cost and query cost of a three-node cluster
    Queries(queries::QueryBenchArgs),
    /// Training time and memory, on one node and on three
    Training(training::TrainingBenchArgs),
    /// CPU time and memory of the default model on generated data of a given size
    Scale(scale::ScaleArgs),
    /// Unavailability that clients see when a node is killed or drained, beside etcd
    Failover(failover::FailoverArgs),
    /// Memory, file descriptors and disk use of every member under steady load
    Soak(soak::SoakArgs),
    /// A chart of the figures that `bench/run scale-out --json` wrote
    CapacityChart(capacity_chart::CapacityChartArgs),
}

fn main() -> Result<()> {
    match Benchmark::parse() {
        Benchmark::Quality(args) => quality::run_command(args),
        Benchmark::Ablation(args) => quality::ablation::run_command(args),
        Benchmark::Queries(args) => queries::run_command(args),
        Benchmark::Training(args) => training::run_command(args),
        Benchmark::Scale(args) => scale::run_command(args),
        Benchmark::Failover(args) => failover::run_command(args),
        Benchmark::Soak(args) => soak::run_command(args),
        Benchmark::CapacityChart(args) => capacity_chart::run_command(args),
    }
}
