//! `docent imports list|undo`.

use crate::error::Result;
use crate::global_flags::GlobalFlags;
use crate::import::{registry, undo};
use crate::output;
use docent_proto::v1;
use serde_json::{Value, json};

/// The subcommands of `docent imports`.
#[derive(Debug, clap::Subcommand)]
pub enum ImportsCommand {
    /// List the 100 most recent imports
    List,
    /// Remove the events that an import added and revert its changes to items; its file is not needed. Users are kept
    Undo {
        /// The import's number, as `docent imports list` shows it
        number: u32,
        /// Count the events and items without changing them
        #[arg(long)]
        dry_run: bool,
    },
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: &ImportsCommand) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let imports = registry::list_imports(&cluster).await?;
    match command {
        ImportsCommand::List if flags.is_json() => {
            output::print_json(&json!({ "imports": imports.iter().map(import_json).collect::<Vec<_>>() }));
        }
        ImportsCommand::List => {
            let header = ["import", "source", "started", "accepted", "duplicate", "rejected", "state"];
            let numeric_columns = ["import", "accepted", "duplicate", "rejected"];
            output::print_line(
                output::build_table(&header, &numeric_columns, imports.iter().map(import_row)).to_string(),
            );
        }
        ImportsCommand::Undo { number, dry_run } => {
            let entry = imports.iter().find(|import| import.number == *number);
            undo::run(&cluster, *number, entry, *dry_run, flags.output).await?;
        }
    }
    Ok(())
}

fn import_json(import: &v1::Import) -> Value {
    json!({
        "number": import.number, "source": import.source, "started_ms": import.started_ms,
        "finished_ms": import.finished_ms, "accepted": import.accepted, "duplicate": import.duplicate,
        "rejected": import.rejected, "undone_ms": import.undone_ms,
    })
}

fn import_row(import: &v1::Import) -> Vec<String> {
    let state = match (import.undone_ms, import.finished_ms) {
        (Some(ms), _) => format!("undone {}", output::format_time(ms)),
        (None, Some(ms)) if import.source.starts_with(registry::CONNECTOR_SOURCE_PREFIX) => {
            format!("followed until {}", output::format_time(ms))
        }
        (None, Some(_)) => "complete".to_owned(),
        (None, None) => "unfinished".to_owned(),
    };
    vec![
        import.number.to_string(),
        import.source.clone(),
        output::format_time(import.started_ms),
        output::format_count(import.accepted),
        output::format_count(import.duplicate),
        output::format_count(import.rejected),
        state,
    ]
}
