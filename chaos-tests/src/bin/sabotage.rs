//! `docent-sabotage`: runs the mutation tests on a build with planted bugs, and prints which test caught each bug and
//! after how many runs.

use anyhow::Result;
use clap::Parser;
use docent_chaos::mutation_test::{ProbeInput, run_probe, runner};
use std::path::PathBuf;
use std::process::ExitCode;

/// Verifies the tests themselves: every planted bug must be caught, and the same build must pass with no bug active.
#[derive(Debug, Parser)]
struct SabotageArgs {
    /// Binary built with the planted bugs
    #[arg(long, default_value = "target/sabotage/docent", value_name = "FILE")]
    binary: PathBuf,
    /// Test only this bug; may be repeated
    #[arg(long = "bug", value_name = "NAME")]
    bugs: Vec<String>,
    /// Skip the control runs, in which no bug is active
    #[arg(long)]
    no_control: bool,
    /// Number of runs side by side
    #[arg(long, default_value_t = 2)]
    jobs: usize,
    /// Also write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Run a single probe in this process and print its result as JSON
    #[arg(long, value_name = "NAME", conflicts_with = "bugs")]
    probe: Option<String>,
    /// With --probe: the round number
    #[arg(long, default_value_t = 1)]
    round: u64,
}

fn main() -> Result<ExitCode> {
    let args = SabotageArgs::parse();
    if let Some(name) = &args.probe {
        let violations = run_probe(name, &ProbeInput { binary: Some(args.binary), round: args.round })?;
        println!("{}", serde_json::to_string(&violations)?);
        return Ok(ExitCode::SUCCESS);
    }
    let report = runner::run(&args.binary, &args.bugs, !args.no_control, args.jobs)?;
    println!("{report}");
    if let Some(path) = &args.json {
        std::fs::write(path, serde_json::to_string_pretty(&report)?)?;
    }
    Ok(if report.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
