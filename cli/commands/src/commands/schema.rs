//! `docent schema show|apply`: prints or replaces the whole schema as a TOML file.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::output;
use docent_api::schema::SchemaEffect;
use docent_backup::schema;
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
        /// Confirm that the stored events that are older than a new retention period are deleted for good
        #[arg(long)]
        accept_loss: bool,
    },
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &SchemaCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    match command {
        SchemaCommand::Show => {
            let spec = schema::fetch(&cluster).await?;
            if flags.is_json() {
                output::print_json(&json!(spec));
            } else {
                output::print_line(schema::to_toml(&spec).trim_end());
            }
        }
        SchemaCommand::Apply { file, dry_run, accept_loss } => {
            let text = crate::settings_file::read(file)?;
            let spec = schema::parse(file, &text)?;
            let change = if *dry_run || *accept_loss {
                schema::apply(&cluster, spec, *dry_run).await?
            } else {
                schema::apply_without_loss(&cluster, file, spec).await?
            };
            print_schema_change(flags, &change);
        }
    }
    Ok(())
}

fn print_schema_change(flags: &GlobalFlags, change: &v1::SchemaChange) {
    if flags.is_json() {
        let effect = change.effect.map(|effect| {
            let v1::SchemaEffect { events, users, expiring_events, is_complete } = effect;
            SchemaEffect { events, users, expiring_events, is_complete }
        });
        output::print_json(&json!({
            "revision": change.revision, "changes": change.changes, "dry_run": effect.is_some(), "effect": effect,
        }));
        return;
    }

    change.changes.iter().for_each(output::print_line);
    if change.changes.is_empty() {
        output::print_line(format!("no changes: the schema stays at revision {}", change.revision));
    } else if let Some(effect) = &change.effect {
        let events = output::pluralize(effect.events, "event");
        let users = output::pluralize(effect.users, "user");
        if effect.is_complete {
            output::print_line(format!("{events} of {users} would change meaning"));
        } else {
            output::print_line(format!("at least {events} of {users} would change meaning; the count timed out"));
        }
        if effect.expiring_events > 0 {
            output::print_line(schema::describe_expiry(effect));
        }
        output::print_line("dry run: nothing was changed");
    } else {
        output::print_line(format!("the schema has revision {} now", change.revision));
    }
}
