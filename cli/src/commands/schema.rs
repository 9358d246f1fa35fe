//! `docent schema show|apply`: what events mean, as a TOML file that is the whole schema.

use crate::cli::Shared;
use crate::client;
use crate::failure::Result;
use crate::schema;
use crate::show;
use docent_proto::v1;
use serde_json::json;
use std::path::PathBuf;

/// Subcommands of `docent schema`.
#[derive(Debug, clap::Subcommand)]
pub enum Schema {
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
pub async fn run(shared: &Shared, command: &Schema) -> Result<()> {
    let cluster = shared.cluster()?;
    match command {
        Schema::Show => {
            let form = schema::fetch(&cluster).await.map_err(client::failure)?;
            match shared.is_json() {
                true => show::json(&json!(form)),
                false => show::say(schema::text(&form).trim_end()),
            }
        }
        Schema::Apply { file, dry_run } => {
            let text = crate::settings_file::read(file)?;
            let change = schema::apply(&cluster, schema::parse(file, &text)?, *dry_run).await;
            tell(shared, &change.map_err(client::failure)?);
        }
    }
    Ok(())
}

fn tell(shared: &Shared, change: &v1::SchemaChange) {
    if shared.is_json() {
        let effect = change
            .effect
            .map(|effect| json!({ "events": effect.events, "users": effect.users, "is_complete": effect.is_complete }));
        let (revision, changes, dry_run) = (change.revision, &change.changes, effect.is_some());
        return show::json(&json!({ "revision": revision, "changes": changes, "dry_run": dry_run, "effect": effect }));
    }
    change.changes.iter().for_each(show::say);
    show::say(match &change.effect {
        _ if change.changes.is_empty() => format!("nothing changes: the schema has revision {}", change.revision),
        None => format!("the schema has revision {} now", change.revision),
        Some(effect) => {
            let (events, users) = (show::plural(effect.events, "event"), show::plural(effect.users, "user"));
            let (least, rest) = match effect.is_complete {
                true => ("", ""),
                false => ("at least ", "; there was no time to read all events"),
            };
            format!("{least}{events} of {users} would change meaning{rest}\na dry run: nothing was changed")
        }
    });
}
