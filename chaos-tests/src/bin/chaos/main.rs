//! `docent-chaos`: runs failover drills on your own cluster, runs chaos scenarios on a local cluster of real processes,
//! and checks recorded histories.
#![allow(clippy::disallowed_methods, reason = "drives real processes in real time")]

mod check;
mod list;
mod output;
mod run;
mod shell_files;
mod sim;
mod suite;

use clap::{Parser, Subcommand, ValueEnum};
use std::path::PathBuf;
use std::process::ExitCode;

const EXIT_CODES: &str = "Exit codes: 0 passed; 1 a checker failed or was inconclusive, or the run was vacuous; \
2 invalid arguments, an invalid file or a rejected request; 3 the run could not be completed; \
4 this machine does not support the scenario.";

/// The exit code for a run that this machine does not support.
const EXIT_UNSUPPORTED: u8 = 4;

/// Injects faults into a Docent cluster and reports which guarantees held.
#[derive(Debug, Parser)]
#[command(name = "docent-chaos", version, after_help = EXIT_CODES)]
struct ChaosArgs {
    #[command(subcommand)]
    command: ChaosCommand,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t = OutputFormat::Text)]
    output: OutputFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum OutputFormat {
    /// Human-readable text
    Text,
    /// One JSON document on stdout; everything else on stderr
    Json,
}

#[derive(Debug, Subcommand)]
enum ChaosCommand {
    /// List the built-in scenarios and where each can run
    List,
    /// Run a scenario on a new local cluster, in the simulation, or on your own cluster
    Run(run::RunArgs),
    /// Run the checkers on a recorded history
    Check(check::CheckArgs),
    /// Repeat a recorded run with the same seed and the same faults at the same times
    Replay(run::ReplayArgs),
    /// Run many simulation seeds, then every local scenario once
    Suite(suite::SuiteArgs),
    /// Print a shell completion script
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a manual page for every command
    Manpages {
        /// Directory for the pages; it is created if necessary
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
}

/// The verdict of a command that ran to completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CommandVerdict {
    Passed,
    Failed,
}

/// The error for invalid arguments, an invalid file or a rejected request. Nothing was changed.
#[derive(Debug)]
struct UsageError(anyhow::Error);

impl std::fmt::Display for UsageError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{:#}", self.0)
    }
}

impl std::error::Error for UsageError {}

/// The error for a run that needs something this machine lacks, such as root.
#[derive(Debug)]
struct UnsupportedHostError(String);

impl std::fmt::Display for UnsupportedHostError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "this machine does not support the scenario: {}", self.0)
    }
}

impl std::error::Error for UnsupportedHostError {}

fn usage_error<E: Into<anyhow::Error>>(error: E) -> anyhow::Error {
    anyhow::Error::new(UsageError(error.into()))
}

fn main() -> ExitCode {
    let args = ChaosArgs::parse();
    let result = match args.command {
        ChaosCommand::List => list::list(args.output),
        ChaosCommand::Run(run) => run::run(&run, args.output),
        ChaosCommand::Check(check) => check::check(&check, args.output),
        ChaosCommand::Replay(replay) => run::replay(&replay, args.output),
        ChaosCommand::Suite(suite) => suite::suite(&suite, args.output),
        ChaosCommand::Completions { shell } => shell_files::print_completions(shell),
        ChaosCommand::Manpages { out } => shell_files::write_manpages(&out),
    };
    match result {
        Ok(CommandVerdict::Passed) => ExitCode::SUCCESS,
        Ok(CommandVerdict::Failed) => ExitCode::from(1),
        Err(error) => {
            eprintln!("docent-chaos: {error:#}");
            if error.is::<UsageError>() {
                ExitCode::from(2)
            } else if error.is::<UnsupportedHostError>() {
                ExitCode::from(EXIT_UNSUPPORTED)
            } else {
                ExitCode::from(3)
            }
        }
    }
}
