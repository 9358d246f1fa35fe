//! `docent imports list|undo`.

use crate::cli::Shared;
use crate::client;
use crate::failure::{Failure, Result};
use crate::import::{register, undo};
use crate::show;
use docent_proto::v1;
use serde_json::{Value, json};

/// Imports that came in: list them, or take one back.
#[derive(Debug, clap::Subcommand)]
pub enum Imports {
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
pub async fn run(shared: &Shared, command: &Imports) -> Result<()> {
    let cluster = shared.cluster()?;
    let imports = register::list(&cluster).await.map_err(client::failure)?;
    match command {
        Imports::List if shared.is_json() => {
            show::json(&json!({ "imports": imports.iter().map(written).collect::<Vec<_>>() }));
        }
        Imports::List => {
            let header = ["import", "source", "started", "accepted", "duplicate", "rejected", "state"];
            let right = ["import", "accepted", "duplicate", "rejected"];
            show::say(show::table(&header, &right, imports.iter().map(row)).to_string());
        }
        Imports::Undo { number, dry_run } => {
            let known = imports.iter().find(|import| import.number == *number);
            // Older ones are no longer listed, but their events still have the number.
            if *number == 0 || known.is_none() && imports.first().is_none_or(|oldest| *number > oldest.number) {
                return Err(Failure::usage(format!("there is no import {number}")).advise("`docent imports list`"));
            }
            undo::run(&cluster, *number, known, *dry_run, shared.output).await?;
        }
    }
    Ok(())
}

fn written(import: &v1::Import) -> Value {
    json!({
        "number": import.number, "source": import.source, "started_ms": import.started_ms,
        "finished_ms": import.finished_ms, "accepted": import.accepted, "duplicate": import.duplicate,
        "rejected": import.rejected, "undone_ms": import.undone_ms,
    })
}

fn row(import: &v1::Import) -> Vec<String> {
    let state = match (import.undone_ms, import.finished_ms) {
        (Some(ms), _) => format!("taken back {}", show::time(ms)),
        (None, Some(_)) => "complete".to_owned(),
        (None, None) => "not ended".to_owned(),
    };
    vec![
        import.number.to_string(),
        import.source.clone(),
        show::time(import.started_ms),
        show::count(import.accepted),
        show::count(import.duplicate),
        show::count(import.rejected),
        state,
    ]
}
