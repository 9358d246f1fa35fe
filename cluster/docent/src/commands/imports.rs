//! `docent imports list|undo`.

use crate::cli::Shared;
use crate::client;
use crate::failure::{Failure, Result};
use crate::import::deliver::Receiver;
use crate::import::pipeline::{self, Options};
use crate::import::register::{self, Kept};
use crate::import::report::Report;
use crate::show;
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use serde_json::{Value, json};

/// Imports that came in: list them, or take one back.
#[derive(Debug, clap::Subcommand)]
pub enum Imports {
    /// List the 100 most recent imports
    List,
    /// Remove the events that an import added; its file is not needed. Users, items and pre-existing events are kept
    Undo {
        /// The import's number, as `docent imports list` shows it
        number: u32,
        /// Count the events without removing them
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
            if known.is_some_and(|import| import.finished_ms.is_none()) {
                show::note(format!(
                    "import {number} has not ended: if it is still running, stop it and run this again"
                ));
            }
            let mut report = Report::new(0, None, *dry_run)?.of_undo();
            let to = Receiver { is_undo: true, is_dry_run: *dry_run, ..Receiver::new(&cluster) };
            let kept = Kept::open(&cluster, *number, known.map_or(0, |import| import.accepted)).await?;
            pipeline::run("events", kept, &to, Options::default(), &mut report).await?;
            if let Some(import) = known.filter(|_| !dry_run) {
                let undone_ms = Some(SystemClock::default().now_ms());
                let import = v1::Import { undone_ms, ..import.clone() };
                if let Err(error) = register::record(&cluster, import).await {
                    show::note(format!("the undo is not recorded yet, run this again: {}", error.message));
                }
            }
            report.finish(shared.output)?;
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
