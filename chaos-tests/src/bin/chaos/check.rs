//! `docent-chaos check`: runs the checkers on a recorded history from any source.

use crate::{CommandVerdict, OutputFormat, output, usage_error};
use anyhow::{Context, Result};
use docent_chaos::{run, scenarios};
use docent_checker::{ChaosScenario, History};
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    /// History file to check, in JSON Lines format
    #[arg(long, value_name = "FILE")]
    history: PathBuf,
    /// Scenario whose expectations apply, as a name or a file [default: the scenario named in the history, or else
    /// every checker with its defaults]
    #[arg(long, value_name = "NAME|FILE")]
    scenario: Option<String>,
    /// Write a report to this file: HTML, or JSON if the name ends in .json
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

pub(crate) fn check(args: &CheckArgs, output: OutputFormat) -> Result<CommandVerdict> {
    let history = read_history(&args.history).map_err(usage_error)?;
    let scenario = match &args.scenario {
        Some(name) => scenarios::find(name).map_err(usage_error)?,
        None => scenario_for_history(&history)?,
    };
    let checked_run = run::check_recorded_run(&scenario, history);
    output::print_run(&checked_run, output)?;
    if let Some(path) = &args.report {
        output::write_report(&checked_run, path)?;
    }
    Ok(if checked_run.is_passed { CommandVerdict::Passed } else { CommandVerdict::Failed })
}

/// Reads a history from a file.
pub(crate) fn read_history(path: &Path) -> Result<History> {
    let file = File::open(path).with_context(|| format!("cannot read the history {}", path.display()))?;
    History::read(BufReader::new(file)).with_context(|| path.display().to_string())
}

/// Returns the scenario named in a history's header. If it is unknown, returns one that runs every checker.
pub(crate) fn scenario_for_history(history: &History) -> Result<ChaosScenario> {
    if let Ok(scenario) = scenarios::find(&history.header.scenario) {
        return Ok(scenario);
    }
    eprintln!("unknown scenario {}: running every checker with its defaults", history.header.scenario);
    Ok(ChaosScenario::from_toml("name = \"unknown\"\ndescription = \"what was recorded\"\n")?)
}
