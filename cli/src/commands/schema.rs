//! `docent schema show|apply`: what events mean, as a TOML file that is the whole schema.

use crate::cli::GlobalFlags;
use crate::client;
use crate::error::Result;
use crate::output;
use crate::schema;
use docent_proto::v1;
use serde_json::json;
use std::path::PathBuf;

/// Subcommands of `docent schema`.
#[derive(Debug, clap::Subcommand)]
pub enum SchemaCommand {
    /// Print the schema in the format that `apply` reads
    Show,
    /// Replace the schema from a file. Affects queries immediately and training from the next job; no re-import is
    /// needed
    Apply {
        /// TOML file in the format of `docent schema show`. It replaces the whole schema: anything omitted becomes
        /// undeclared
        file: PathBuf,
        /// Show the changes and the number of events and users affected, without applying them
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs the subcommand.
pub async fn run(shared: &GlobalFlags, command: &SchemaCommand) -> Result<()> {
    let cluster = shared.cluster_client()?;
    match command {
        SchemaCommand::Show => {
            let form = schema::fetch(&cluster).await.map_err(client::to_cli_error)?;
            match shared.is_json() {
                true => output::print_json(&json!(form)),
                false => output::print_line(schema::to_toml(&form).trim_end()),
            }
        }
        SchemaCommand::Apply { file, dry_run } => {
            let text = crate::settings_file::read(file)?;
            let change = schema::apply(&cluster, schema::parse(file, &text)?, *dry_run).await;
            print_schema_change(shared, &change.map_err(client::to_cli_error)?);
        }
    }
    Ok(())
}

fn print_schema_change(shared: &GlobalFlags, change: &v1::SchemaChange) {
    if shared.is_json() {
        let effect = change
            .effect
            .map(|effect| json!({ "events": effect.events, "users": effect.users, "is_complete": effect.is_complete }));
        let (revision, changes, dry_run) = (change.revision, &change.changes, effect.is_some());
        return output::print_json(
            &json!({ "revision": revision, "changes": changes, "dry_run": dry_run, "effect": effect }),
        );
    }
    change.changes.iter().for_each(output::print_line);
    output::print_line(match &change.effect {
        _ if change.changes.is_empty() => format!("nothing changes: the schema has revision {}", change.revision),
        None => format!("the schema has revision {} now", change.revision),
        Some(effect) => {
            let (events, users) = (output::pluralize(effect.events, "event"), output::pluralize(effect.users, "user"));
            let (least, rest) = match effect.is_complete {
                true => ("", ""),
                false => ("at least ", "; there was no time to read all events"),
            };
            format!("{least}{events} of {users} would change meaning{rest}\na dry run: nothing was changed")
        }
    });
}
