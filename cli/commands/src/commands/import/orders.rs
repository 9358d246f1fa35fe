//! Imports a file of orders: finds its products in the catalog, stores missing titles, and then sends the events.

use super::files::import_events;
use crate::error::{CliError, Result};
use crate::import::pipeline::{self, PipelineOptions};
use crate::import::report::{ITEMS_NOT_LOOKED_UP, ImportReport};
use crate::import::sender::ImportTarget;
use crate::output::{self, ProgressReporter};
use crate::page_stream::next_page;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::orders::{
    CATALOG_NOT_READ, CatalogMatcher, OrderEventSource, OrderLineSource, TITLES_NOT_STORED, TitleSource,
};
use docent_ingest::row::ImportSource;
use docent_proto::v1;
use docent_types::ErrorKind;
use docent_types::item::ItemState;

/// The number of lines between two updates of the progress while the products are collected.
const PROGRESS_LINES: u64 = 10_000;

/// Imports the orders of a file. `open` starts reading it, which happens once for its products and once for its events.
pub(super) async fn import(
    open: impl Fn() -> docent_ingest::Result<OrderLineSource>,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let lines = open()?;
    let name = lines.name().to_owned();
    report.add_plan_notes(lines.plan_notes());
    let collected = tokio::task::spawn_blocking(move || collect_products(lines)).await;
    let mut matcher = collected.map_err(|error| CliError::failed(format!("reading {name} failed: {error}")))??;

    match read_catalog(target.cluster, &mut matcher).await {
        Ok(()) if target.is_undo => {
            let note = format!("{name}: --undo removes only events; `docent imports undo NUMBER` also reverts titles");
            report.add_plan_notes(vec![note]);
        }
        Ok(()) if report.has_unsent_items => {
            report.add_plan_notes(vec![format!("{name}: {ITEMS_NOT_LOOKED_UP}")]);
            matcher = CatalogMatcher::default();
        }
        Ok(()) => {
            report.add_plan_notes(matcher.plan_notes().iter().map(|note| format!("{name}: {note}")).collect());
            import_titles(TitleSource::new(&name, &matcher), target, options, report).await?;
        }
        // A dry run works without a cluster, and events need no role that may read the catalog.
        Err(error) if target.is_dry_run || error.error.kind == ErrorKind::PermissionDenied => {
            report.add_plan_notes(vec![format!("{name}: {CATALOG_NOT_READ}: {}", error.error.message)]);
            matcher = CatalogMatcher::default();
        }
        Err(error) => return Err(error),
    }
    import_events(OrderEventSource { lines: open()?, matcher }, target, options, report).await
}

fn collect_products(mut lines: OrderLineSource) -> Result<CatalogMatcher> {
    let mut progress = ProgressReporter::new("collecting the products of the orders", lines.total_size());
    let mut matcher = CatalogMatcher::default();
    while let Some(row) = lines.next_row()? {
        matcher.add_row(&row)?;
        if row.line.is_multiple_of(PROGRESS_LINES) {
            progress.update(lines.position(), output::pluralize(row.line, "line"));
        }
    }
    progress.clear();
    Ok(matcher)
}

async fn read_catalog(cluster: &ClusterClient, matcher: &mut CatalogMatcher) -> Result<()> {
    let request = v1::ExportRequest { pseudonymous: true, ..v1::ExportRequest::default() };
    let mut pages = cluster.call_idempotent(GrpcClient::export_items, request).await?;
    let mut progress = ProgressReporter::new("comparing with the catalog", 0);
    let mut item_count = 0;
    while let Some(page) = next_page(&mut pages).await? {
        item_count += page.items.len() as u64;
        for stored in page.items {
            matcher.add_item(&ItemState::try_from(stored)?.item);
        }
        progress.update(item_count, output::pluralize(item_count, "item"));
    }
    progress.clear();
    Ok(())
}

async fn import_titles(
    titles: TitleSource,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    if titles.total_size() == 0 {
        return Ok(());
    }
    let name = titles.name().to_owned();
    report.add_step();
    // `--replace` is meant for the import's files of items. Here it would remove all but the title.
    let target = ImportTarget { replace: false, ..*target };
    match pipeline::run("items", titles, &target, options, report).await {
        Err(error) if error.error.kind == ErrorKind::PermissionDenied => {
            report.add_plan_notes(vec![format!("{name}: {TITLES_NOT_STORED}")]);
            Ok(())
        }
        result => result,
    }
}
