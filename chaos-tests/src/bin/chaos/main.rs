//! `docent-chaos`: runs failover drills on your own cluster, runs chaos scenarios on a local cluster of real processes,
//! and checks recorded histories.
#![allow(clippy::disallowed_methods, reason = "drives real processes in real time")]

mod check;
mod list;
mod run;
mod sim;
mod suite;
mod tell;

use clap::{Parser, Subcommand, ValueEnum};
use std::process::ExitCode;

const EXIT_CODES: &str = "Exit codes: 0 everything passed; 1 a judge found something wrong, could not tell, or the run showed nothing; \
2 wrong usage, a wrong file, or refused; 3 it could not be carried out; 4 this machine does not allow it.";

/// The exit code for a run that this machine does not support.
const NOT_HERE: u8 = 4;

/// Injects faults into a Docent cluster and reports which guarantees held.
#[derive(Debug, Parser)]
#[command(name = "docent-chaos", version, after_help = EXIT_CODES)]
struct Args {
    #[command(subcommand)]
    command: Command,
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t = Output::Text)]
    output: Output,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    /// Human-readable text
    Text,
    /// One JSON document on stdout; everything else on stderr
    Json,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List every planned scenario and whether it is implemented
    List,
    /// Run a scenario on a new local cluster, in the simulation, or on your own cluster
    Run(run::Args),
    /// Run the checkers on a recorded history
    Check(check::Args),
    /// Repeat a recorded run with the same seed and the same faults at the same times
    Replay(run::ReplayArgs),
    /// Run many simulation seeds, then every local scenario once
    Suite(suite::Args),
}

/// The verdict of a command that ran to completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    Passed,
    Failed,
}

/// The error for invalid arguments, an invalid file or a rejected request. Nothing was changed.
#[derive(Debug)]
struct Refused(anyhow::Error);

impl std::fmt::Display for Refused {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(to, "{:#}", self.0)
    }
}

impl std::error::Error for Refused {}

/// The error for a run that needs something this machine lacks, such as root.
#[derive(Debug)]
struct NotHere(String);

impl std::fmt::Display for NotHere {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(to, "this machine does not allow it: {}", self.0)
    }
}

impl std::error::Error for NotHere {}

fn refuse<E: Into<anyhow::Error>>(error: E) -> anyhow::Error {
    anyhow::Error::new(Refused(error.into()))
}

fn main() -> ExitCode {
    let args = Args::parse();
    let ending = match args.command {
        Command::List => list::list(args.output),
        Command::Run(run) => run::run(&run, args.output),
        Command::Check(check) => check::check(&check, args.output),
        Command::Replay(replay) => run::replay(&replay, args.output),
        Command::Suite(suite) => suite::suite(&suite, args.output),
    };
    match ending {
        Ok(Ending::Passed) => ExitCode::SUCCESS,
        Ok(Ending::Failed) => ExitCode::from(1),
        Err(error) => {
            eprintln!("docent-chaos: {error:#}");
            ExitCode::from(match error {
                error if error.is::<Refused>() => 2,
                error if error.is::<NotHere>() => NOT_HERE,
                _ => 3,
            })
        }
    }
}
