//! Undoes an import by its number: removes its events, and reverts its changes to items.

use crate::error::{CliError, Result};
use crate::import::pipeline::{self, PipelineOptions};
use crate::import::registry::{self, ImportedEventSource};
use crate::import::report::{ImportReport, SourceSummary};
use crate::import::sender::ImportTarget;
use crate::output;
use docent_api::imports::ImportCounts;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_types::import::UNDO_DEPTH;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Undoes import `number` and prints the summary. `entry` is its registry entry, unless it is too old to be listed.
///
/// # Errors
/// A call to the cluster fails, or some items cannot be reverted.
pub async fn run(
    cluster: &ClusterClient,
    number: u32,
    entry: Option<&v1::Import>,
    is_dry_run: bool,
    output: output::OutputFormat,
) -> Result<()> {
    if entry.is_some_and(|import| import.finished_ms.is_none()) {
        output::print_note(format!(
            "import {number} has not finished: if it is still running, stop it and run this command again"
        ));
    }
    let mut report = ImportReport::new(0, None, is_dry_run)?.for_undo();
    // Finding an import's events scans all events of the cluster, so it is skipped for an import of items.
    let has_only_items = entry.is_some_and(|import| import.source.starts_with("items "));
    if !has_only_items {
        let target = ImportTarget { is_undo: true, is_dry_run, ..ImportTarget::new(cluster) };
        let events = ImportedEventSource::open(cluster, number, entry.map_or(0, |import| import.accepted)).await?;
        pipeline::run("events", events, &target, PipelineOptions::default(), &mut report).await?;
        note_overlapping_imports(cluster, number).await?;
    }

    let started = Instant::now();
    let items = revert_items(cluster, number, is_dry_run).await?;
    let counts = ImportCounts {
        accepted: items.reverted + items.deleted + items.changed_since,
        rejected: items.expired,
        ..ImportCounts::default()
    };
    if has_only_items || counts.total() > 0 {
        let mut warnings = BTreeMap::new();
        if items.deleted > 0 {
            let warning = "the import had created the item, which is deleted until it is imported or written again";
            warnings.insert(warning.to_owned(), items.deleted);
        }
        if items.changed_since > 0 {
            let warning = "the item keeps values that were written or confirmed after the import";
            warnings.insert(warning.to_owned(), items.changed_since);
        }
        let name = format!("import {number}");
        report.add_source(SourceSummary { name, kind: "items", counts, warnings, elapsed: started.elapsed() });
    }
    report.finish(output)?;
    if items.expired > 0 {
        let count = output::pluralize(items.expired, "item");
        let message = format!("{count} cannot be reverted, because {UNDO_DEPTH} later imports have changed each");
        return Err(CliError::failed(message).with_hint("everything else is undone; import the right values for these"));
    }

    if !is_dry_run && let Some(import) = entry {
        let import = v1::Import { undone_ms: Some(SystemClock::default().now_ms()), ..import.clone() };
        if let Err(error) = registry::record_import(cluster, import).await {
            output::print_note(format!("the undo could not be recorded; run the command again: {}", error.message));
        }
    }
    Ok(())
}

/// Names the later imports whose duplicates may be events of import `number`. An event records only its first import.
async fn note_overlapping_imports(cluster: &ClusterClient, number: u32) -> Result<()> {
    for later in registry::list_imports(cluster).await? {
        if later.number > number && later.duplicate > 0 && later.undone_ms.is_none() {
            output::print_note(format!(
                "import {} skipped {}, which may be events of import {number}: run it again to keep them",
                later.number,
                output::pluralize(later.duplicate, "duplicate")
            ));
        }
    }
    Ok(())
}

/// Reverts the import's item changes, one range of slots per call, and returns the summed counts.
async fn revert_items(cluster: &ClusterClient, import: u32, dry_run: bool) -> Result<v1::UndoItemImportResponse> {
    let mut total = v1::UndoItemImportResponse { next_slot: Some(0), ..v1::UndoItemImportResponse::default() };
    while let Some(first_slot) = total.next_slot {
        let request = v1::UndoItemImportRequest { import, first_slot, dry_run };
        let step = cluster.call_idempotent(GrpcClient::undo_item_import, request).await.map_err(|error| {
            CliError::from(error).with_hint("some items may not be reverted yet: run the command again")
        })?;
        total.reverted += step.reverted;
        total.deleted += step.deleted;
        total.changed_since += step.changed_since;
        total.expired += step.expired;
        total.next_slot = step.next_slot;
    }
    Ok(total)
}
