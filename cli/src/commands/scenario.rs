//! `docent scenario show|apply|remove`.

use crate::cli::GlobalFlags;
use crate::error::{CliError, Result};
use crate::{output, scenarios};
use docent_proto::v1;
use serde_json::json;
use std::path::PathBuf;

/// Subcommands of `docent scenario`.
#[derive(Debug, clap::Subcommand)]
pub enum ScenarioCommand {
    /// Print all scenarios, in the form that `apply` takes
    #[command(alias = "list")]
    Show,
    /// Create or replace the scenarios of a file, all at once; others stay as they are
    Apply {
        /// A TOML file with a table for each scenario. Keys: n, filter, boost, pins, caps, diversity, exploration, serendipity,
        /// exclude_own, include_seen, backfill
        file: PathBuf,
    },
    /// Remove a scenario; queries that name it fail from then on
    Remove {
        /// The scenario's name
        name: String,
    },
}

/// Runs the subcommand.
pub async fn run(shared: &GlobalFlags, command: &ScenarioCommand) -> Result<()> {
    let cluster = shared.cluster_client()?;
    let (all, text) = match command {
        ScenarioCommand::Show => {
            let all = scenarios::fetch(&cluster).await?;
            let text = if all.is_empty() { "# no scenarios yet".to_owned() } else { scenarios::to_toml(&all)? };
            (all, text)
        }
        ScenarioCommand::Apply { file } => {
            let text = crate::settings_file::read(file)?;
            let request = scenarios::parse(file, &text)?;
            if request.set.is_empty() {
                return Err(CliError::usage(format!("{} has no scenario", file.display())));
            }
            let all = scenarios::change(&cluster, &request).await?;
            let line = |name| Some(format!("scenario {name} is at revision {}\n", all.get(name)?.revision?));
            let text = request.set.keys().filter_map(line).collect();
            (all, text)
        }
        ScenarioCommand::Remove { name } => {
            let request = v1::ChangeScenariosRequest { remove: vec![name.clone()], ..Default::default() };
            (scenarios::change(&cluster, &request).await?, format!("scenario {name} is removed"))
        }
    };
    match shared.is_json() {
        true => output::print_json(&json!({ "scenarios": all })),
        false => output::print_line(text.trim_end()),
    }
    Ok(())
}
