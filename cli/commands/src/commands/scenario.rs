//! `docent scenario show|apply|remove`.

use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::output;
use docent_backup::scenarios;
use docent_proto::v1;
use docent_types::request_options::REQUEST_OPTIONS;
use serde_json::json;
use std::path::PathBuf;

/// Subcommands of `docent scenario`.
#[derive(Debug, clap::Subcommand)]
pub enum ScenarioCommand {
    /// Print all scenarios, in the form that `apply` takes
    Show,
    /// Create or replace the scenarios of a file, all at once; others stay as they are
    Apply {
        #[arg(help = file_help())]
        file: PathBuf,
        /// Refuse unless each scenario that would change has this revision; 0 means that it must not exist
        #[arg(long, value_name = "REVISION")]
        if_revision: Option<u64>,
    },
    /// Remove a scenario; queries that name it fail from then on
    Remove {
        /// The scenario's name
        name: String,
        /// Refuse unless the scenario has this revision
        #[arg(long, value_name = "REVISION")]
        if_revision: Option<u64>,
    },
}

fn file_help() -> String {
    let keys: Vec<&str> = REQUEST_OPTIONS.iter().map(|option| option.name).collect();
    format!(
        "A TOML file with a table for each scenario. Keys: list, fallback, {}, filters, boost, pins, reserve, caps",
        keys.join(", ")
    )
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &ScenarioCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command {
        ScenarioCommand::Show => {
            let current = scenarios::fetch(&cluster).await?;
            let text = if current.is_empty() { "# no scenarios yet".to_owned() } else { scenarios::to_toml(&current)? };
            print_result(flags, &current, &text);
        }
        ScenarioCommand::Apply { file, if_revision } => {
            let file_text = crate::settings_file::read(file)?;
            let request =
                v1::ChangeScenariosRequest { if_revision: *if_revision, ..scenarios::parse(file, &file_text)? };
            if request.set.is_empty() {
                return Err(CliError::usage(format!("{} has no scenario", file.display())));
            }
            let current = scenarios::change(&cluster, &request).await?;
            let mut text = String::new();
            for name in request.set.keys() {
                if let Some(revision) = current.get(name).and_then(|scenario| scenario.revision) {
                    text.push_str(&format!("scenario {name} is at revision {revision}\n"));
                }
            }
            print_result(flags, &current, &text);
        }
        ScenarioCommand::Remove { name, if_revision } => {
            let request = v1::ChangeScenariosRequest {
                remove: vec![name.clone()],
                if_revision: *if_revision,
                ..Default::default()
            };
            let current = scenarios::change(&cluster, &request).await?;
            print_result(flags, &current, &format!("scenario {name} is removed"));
        }
    }
    Ok(())
}

/// Prints the cluster's current scenarios with `--output json`, and `text` otherwise.
fn print_result(flags: &GlobalFlags, current: &impl serde::Serialize, text: &str) {
    if flags.is_json() {
        output::print_json(&json!({ "scenarios": current }));
    } else {
        output::print_line(text.trim_end());
    }
}
