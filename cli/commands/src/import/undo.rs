//! Asks the cluster to undo an import, step by step, and prints the progress and the summary.

use crate::error::{CliError, Result};
use crate::import::report::{ImportReport, SourceSummary};
use crate::output::{self, ProgressReporter};
use docent_api::imports::ImportCounts;
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use docent_types::import::{ITEMS_SOURCE_PREFIX, UNDO_DEPTH};
use docent_types::{Error, ErrorKind};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time that a step may take unless `--timeout` allows more. It is long because a step may scan a whole shard.
const MIN_STEP_TIMEOUT: Duration = Duration::from_secs(600);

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
    let started = Instant::now();
    let undone = run_steps(cluster, number, entry.map_or(0, |import| import.accepted), is_dry_run).await?;
    let events = SourceSummary {
        name: format!("import {number}"),
        kind: "events",
        counts: ImportCounts {
            accepted: undone.deleted_events + undone.restored_events,
            duplicate: undone.kept_events,
            ..ImportCounts::default()
        },
        warnings: event_warnings(&undone),
        elapsed: started.elapsed(),
    };
    let items = SourceSummary {
        kind: "items",
        counts: item_counts(&undone),
        warnings: item_warnings(&undone),
        ..events.clone()
    };

    let mut report = ImportReport::new(0, None, is_dry_run)?.for_undo();
    let has_only_items = entry.is_some_and(|import| import.source.starts_with(ITEMS_SOURCE_PREFIX));
    if !has_only_items {
        report.add_source(events);
    }
    if has_only_items || items.counts.total() > 0 {
        report.add_source(items);
    }
    report.finish(output)?;
    if undone.expired_items > 0 {
        let count = output::pluralize(undone.expired_items, "item");
        let message = format!("{count} cannot be reverted, because {UNDO_DEPTH} later imports have changed each");
        return Err(CliError::failed(message).with_hint("everything else is undone; import the right values for these"));
    }
    Ok(())
}

/// Runs all steps and prints the cluster's notes. `total` is the expected number of records, for the progress bar.
async fn run_steps(cluster: &ClusterClient, number: u32, total: u64, dry_run: bool) -> Result<v1::UndoCounts> {
    let cluster = cluster.with_timeout(cluster.timeout().max(MIN_STEP_TIMEOUT));
    let mut progress = ProgressReporter::new(&format!("import {number}"), total);
    let mut request = v1::UndoImportRequest { number, cursor: String::new(), dry_run };
    loop {
        let step = cluster.call_with_retries(GrpcClient::undo_import, &request).await.map_err(describe_failure)?;
        let undone = step.counts.unwrap_or_default();
        if step.next_cursor.is_empty() {
            progress.clear();
            step.notes.iter().for_each(output::print_note);
            return Ok(undone);
        }
        let record_count = undone.deleted_events + item_counts(&undone).total();
        progress.update(record_count, output::pluralize(record_count, "record"));
        request.cursor = step.next_cursor;
    }
}

fn describe_failure(error: Error) -> CliError {
    match error.kind {
        ErrorKind::NotFound => CliError::usage(error.message).with_hint("see `docent imports list`"),
        ErrorKind::PermissionDenied => CliError::from(error),
        _ => CliError::from(error).with_hint("run the command again to complete the undo"),
    }
}

fn event_warnings(undone: &v1::UndoCounts) -> BTreeMap<String, u64> {
    let mut warnings = BTreeMap::new();
    if undone.restored_events > 0 {
        let mut warning = "the import had replaced or removed the event, which is as before again".to_owned();
        if undone.restored_orders > 0 {
            warning.push_str(&format!(" ({})", output::pluralize(undone.restored_orders, "order")));
        }
        warnings.insert(warning, undone.restored_events);
    }
    warnings
}

fn item_counts(undone: &v1::UndoCounts) -> ImportCounts {
    let accepted = undone.reverted_items + undone.deleted_items + undone.changed_items;
    ImportCounts { accepted, rejected: undone.expired_items, ..ImportCounts::default() }
}

fn item_warnings(undone: &v1::UndoCounts) -> BTreeMap<String, u64> {
    let mut warnings = BTreeMap::new();
    if undone.deleted_items > 0 {
        let warning = "the import had created the item, which is deleted until it is imported or written again";
        warnings.insert(warning.to_owned(), undone.deleted_items);
    }
    if undone.changed_items > 0 {
        let warning = "the item keeps values that were written or confirmed after the import";
        warnings.insert(warning.to_owned(), undone.changed_items);
    }
    warnings
}
