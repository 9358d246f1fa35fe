//! Imports a table of orders: reads all rows, finds their products, checks the sums, and only then stores anything.

use crate::error::{CliError, Result};
use crate::import::event_preview::describe_event;
use crate::import::order_answers;
use crate::import::order_sender::OrderSender;
use crate::import::order_spool::OrderSpool;
use crate::import::pipeline::{self, MAX_INITIAL_REJECTIONS, PipelineOptions};
use crate::import::report::{ITEMS_NOT_LOOKED_UP, ImportReport};
use crate::import::sender::ImportTarget;
use crate::output::{self, ProgressReporter};
use crate::page_stream::next_page;
use docent_api::imports::ImportCounts;
use docent_api::uploads::OrderSummary;
use docent_client::{ClusterClient, GrpcClient};
use docent_ingest::batch::NumberedRecords;
use docent_ingest::orders::{
    CATALOG_NOT_READ, CatalogMatcher, OrderAssembler, OrderCheck, OrderRowSource, ReadOrder, TITLES_NOT_STORED,
    TitleSource,
};
use docent_ingest::personal_data::PersonalDataFilter;
use docent_ingest::row::{ImportSource, SourceRow};
use docent_ingest::warnings::ImportWarnings;
use docent_proto::v1;
use docent_types::ErrorKind;
use docent_types::item::ItemState;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::order::Extent;
use docent_types::schema::orders::OrderSettings;
use parking_lot::Mutex;
use std::io;

/// The memory for rows, beyond which they are kept in temporary files.
const MAX_ROW_BYTES: usize = 128 << 20;
/// The rows that are read between two updates of the progress.
const SLICE_ROWS: usize = 10_000;
/// Of more orders than this, so many are looked up first. If none of them is stored, the others are not looked up.
const PROBED_ORDERS: usize = 1_000;

/// The orders of a table, which can be read once for their check and then as a source.
struct SpooledOrders {
    name: String,
    warnings: ImportWarnings,
    spool: OrderSpool,
    assembler: OrderAssembler,
    matcher: CatalogMatcher,
    /// The orders of the current part.
    orders: std::vec::IntoIter<SourceRow<ReadOrder>>,
    next_part: usize,
    /// Whether the orders that `implied_answers` leave in doubt are left out, as in a connector's poll.
    holds_back: bool,
    implied_answers: OrderSettings,
    first_event: Option<String>,
    position: u64,
    order_count: u64,
}

/// Imports the orders of a table. `open` starts reading it with the collection's answers.
pub(super) async fn import(
    open: impl FnOnce(&OrderSettings) -> docent_ingest::Result<OrderRowSource>,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let mut answers = target.answers.cloned().unwrap_or_default();
    let (schema, settings) = order_answers::fetch_for_import(target, options).await?;
    let source = open(&settings)?;
    report.add_plan_notes(source.plan_notes());
    let declared = schema.as_ref().map(|schema| schema.attributes.users.clone()).unwrap_or_default();
    let filter = PersonalDataFilter::new(declared, source.warnings());
    let (mut orders, rejected_count) = read_rows(source, filter, report).await?;
    let name = orders.name.clone();
    let note = |text: &str| format!("{name}: {}", output::single_line(text));
    let has_catalog = match_products(&mut orders, target, report).await?;

    let is_online = schema.is_some() && !target.is_undo;
    let check = orders.check(target, is_online).await?;
    let lacks_zone = check.has_local_times && settings.time_zone.is_none();
    let needs_zone = lacks_zone && is_online && prepare(target.cluster, Vec::new(), true).await?.has_clicks;
    let summary = check.summarize(true, needs_zone);
    report.add_plan_notes(orders.first_event.iter().map(|event| note(&format!("the first event: {event}"))).collect());
    report.add_plan_notes(orders.assembler.describe_amounts().iter().map(|text| note(text)).collect());
    report.add_plan_notes(describe_sums(&summary).chain(check.notes()).map(|text| note(&text)).collect());
    if let Some(entry) = target.registry_entry.filter(|_| check.may_repeat_under_other_users())
        && let Ok(Some(earlier)) = entry.find_earlier().await
        && check.newest_ms < earlier.started_ms
    {
        report.add_plan_notes(vec![note(&format!(
            "none of the orders is stored, although import {0} has read this file; if that had another column of \
             user_id, run `docent imports undo {0}`, or the orders count twice",
            earlier.number
        ))]);
    }
    match target.lines {
        Some(lines) => lines.set_doubts(summary.questions, orders.assembler.inferred_amounts()),
        None if summary.questions.is_empty() || target.is_undo => {}
        None => return Err(order_answers::ask(&name, &summary.questions, "nothing of these orders was stored")),
    }

    orders.holds_back = target.lines.is_some();
    orders.implied_answers = check.implied_answers();
    answers.extend(&orders.implied_answers);
    if let Err(failure) = order_answers::remember(target, &answers).await {
        report.add_plan_notes(vec![note(&order_answers::describe_failure(&failure))]);
        orders.assembler.applies_zone = answers.time_zone.is_some();
    }
    if let Some(entry) = target.registry_entry {
        entry.record_event_types(&["purchase"]).await;
    }
    if has_catalog {
        import_titles(TitleSource::new(&name, &orders.matcher), target, options, report).await?;
    }
    orders.assembler.stop_counting_warnings();
    orders.order_count = check.order_count;
    let line_counts = Mutex::new(ImportCounts::default());
    pipeline::run("events", orders, &OrderSender { target: *target, line_counts: &line_counts }, options, report)
        .await?;
    report.count_lines_of_orders(line_counts.into_inner(), rejected_count);
    Ok(())
}

/// Reads all rows, and returns them with the number of rejected ones.
async fn read_rows(
    mut source: OrderRowSource,
    mut filter: PersonalDataFilter,
    report: &mut ImportReport,
) -> Result<(SpooledOrders, u64)> {
    let name = source.name().to_owned();
    let mut progress = ProgressReporter::new("reading the orders", source.total_size());
    let mut spool = OrderSpool::new(MAX_ROW_BYTES);
    let mut matcher = CatalogMatcher::default();
    let (mut row_count, mut rejected_count) = (0, 0);
    loop {
        let reading = tokio::task::spawn_blocking(move || {
            let rows = std::iter::from_fn(|| source.next_row().transpose()).take(SLICE_ROWS);
            let rows: docent_ingest::Result<Vec<_>> = rows.collect();
            (source, rows)
        });
        let rows;
        (source, rows) = reading.await.map_err(|error| CliError::failed(format!("reading {name} failed: {error}")))?;
        let mut rows = rows?;
        let is_last = rows.len() < SLICE_ROWS;
        filter.apply(rows.iter_mut().filter_map(|row| row.record.as_mut().ok()));
        for SourceRow { line, record } in rows {
            row_count += 1;
            match record {
                Ok(row) => {
                    matcher.add_row(&row)?;
                    spool.push(row).map_err(|error| spool_error(&error))?;
                }
                Err(reason) => {
                    rejected_count += 1;
                    report
                        .record_rejection(&name, line, &reason)?
                        .into_iter()
                        .for_each(|text| progress.print_note(text));
                }
            }
            if row_count == MAX_INITIAL_REJECTIONS {
                let accepted = row_count - rejected_count;
                pipeline::check_not_all_rejected(
                    &name,
                    &ImportCounts { accepted, rejected: rejected_count, ..ImportCounts::default() },
                )?;
            }
        }
        if is_last {
            break;
        }
        progress.update(source.position(), output::pluralize(row_count, "line"));
    }
    progress.clear();
    let orders = SpooledOrders {
        name,
        warnings: source.warnings(),
        spool,
        assembler: source.into_assembler(),
        matcher,
        orders: Vec::new().into_iter(),
        next_part: 0,
        holds_back: false,
        implied_answers: OrderSettings::default(),
        first_event: None,
        position: 0,
        order_count: 0,
    };
    Ok((orders, rejected_count))
}

fn spool_error(error: &io::Error) -> CliError {
    CliError::io("use a temporary file in", &std::env::temp_dir(), error)
        .with_hint("set TMPDIR to a directory with enough free space")
}

/// Shows the catalog to the matcher. Returns true if titles are to be stored.
async fn match_products(
    orders: &mut SpooledOrders,
    target: &ImportTarget<'_>,
    report: &mut ImportReport,
) -> Result<bool> {
    let (notes, has_catalog) = match read_catalog(target.cluster, &mut orders.matcher).await {
        Ok(()) if target.is_undo => {
            let note =
                "--undo only removes lines; `docent imports undo NUMBER` also restores titles and changed orders";
            (vec![note.to_owned()], false)
        }
        Ok(()) if report.has_unsent_items => (vec![ITEMS_NOT_LOOKED_UP.to_owned()], false),
        Ok(()) => (orders.matcher.plan_notes(), true),
        // A dry run works without a cluster, and orders need no role that may read the catalog.
        Err(error) if target.is_dry_run || error.error.kind == ErrorKind::PermissionDenied => {
            (vec![format!("{CATALOG_NOT_READ}: {}", error.error.message)], false)
        }
        Err(error) => return Err(error),
    };
    if !has_catalog {
        orders.matcher = CatalogMatcher::default();
    }
    report.add_plan_notes(notes.iter().map(|note| format!("{}: {note}", orders.name)).collect());
    Ok(has_catalog)
}

async fn prepare(
    cluster: &ClusterClient,
    item_ids: Vec<String>,
    checks_clicks: bool,
) -> Result<v1::PrepareOrderImportResponse> {
    let request = v1::PrepareOrderImportRequest { item_ids, checks_clicks };
    match cluster.call_idempotent(GrpcClient::prepare_order_import, request).await {
        // Storing the orders will say that the node is too old.
        Err(error) if error.kind == ErrorKind::Unsupported => Ok(v1::PrepareOrderImportResponse::default()),
        result => Ok(result?),
    }
}

async fn read_catalog(cluster: &ClusterClient, matcher: &mut CatalogMatcher) -> Result<()> {
    /// The response must fit into one message, also if the items have many attributes.
    const IDS_PER_LOOKUP: usize = 1_000;
    for item_ids in matcher.own_ids().chunks(IDS_PER_LOOKUP) {
        for stored in prepare(cluster, item_ids.to_vec(), false).await?.items {
            matcher.add_item(&ItemState::try_from(stored)?.item);
        }
    }
    if !matcher.needs_whole_catalog() {
        return Ok(());
    }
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

impl SpooledOrders {
    fn assemble_part(&mut self, part: usize) -> io::Result<Vec<SourceRow<ReadOrder>>> {
        let mut orders = self.assembler.assemble(self.spool.read_part(part)?, &self.matcher);
        if self.first_event.is_none() {
            let orders = orders.iter().flat_map(|row| &row.record);
            let mut events = orders.flat_map(|read| read.order.to_events().unwrap_or_default());
            self.first_event = events.find(|event| !event.is_line_removal()).map(|event| describe_event(&event.into()));
        }
        // A shard stores a user's orders more cheaply together. Partial ones may be the successive states of a line.
        fn owner(row: &SourceRow<ReadOrder>) -> Option<&docent_types::UserId> {
            row.record.as_ref().ok().map(|read| &read.order.owner)
        }
        if orders.iter().flat_map(|row| &row.record).all(|read| read.order.extent != Extent::Partial) {
            orders.sort_by(|first, second| owner(first).cmp(&owner(second)));
        }
        Ok(orders)
    }

    /// Adds up all orders, and compares them with the stored ones if the cluster `is_online`.
    async fn check(&mut self, target: &ImportTarget<'_>, is_online: bool) -> Result<OrderCheck> {
        if let Some(lines) = target.lines {
            self.assembler.extent = lines.extent;
            self.assembler.assume(&lines.inferred_amounts());
        }
        let mut check = OrderCheck::default();
        for part in 0..self.spool.part_count() {
            let orders = self.assemble_part(part).map_err(|error| spool_error(&error))?;
            let mut compared: Vec<&ReadOrder> = orders.iter().flat_map(|row| &row.record).collect();
            compared.iter().for_each(|read| check.add(read));
            let has_unknown_status = |read: &&ReadOrder| read.unknown_statuses().next().is_some();
            if let Some(lines) = target.lines {
                // The stored lines of an order that is held back must not seem deleted.
                let doubtful = compared.iter().filter(|read| read.is_doubtful(&OrderSettings::default()));
                doubtful.for_each(|read| lines.mark_order(&mut (*read).clone().into()));
                compared.retain(has_unknown_status);
            } else if is_online && !target.is_dry_run && compared.len() > PROBED_ORDERS {
                let mut probe = OrderCheck::default();
                let sample: Vec<&ReadOrder> =
                    compared.iter().copied().step_by(compared.len().div_ceil(PROBED_ORDERS)).collect();
                compare(&sample, target, &mut probe).await?;
                if probe.stored_count == 0 {
                    compared.retain(has_unknown_status);
                }
            }
            if is_online {
                compare(&compared, target, &mut check).await?;
            }
            if self.spool.part_count() == 1 {
                (self.orders, self.next_part) = (orders.into_iter(), 1);
            }
        }
        Ok(check)
    }
}

/// Asks the cluster what storing `orders` would do.
async fn compare(mut orders: &[&ReadOrder], target: &ImportTarget<'_>, check: &mut OrderCheck) -> Result<()> {
    while !orders.is_empty() {
        let mut batch = NumberedRecords::<v1::Order>::default();
        while let Some(read) = orders.get(batch.records.len()).filter(|_| !batch.is_full(MAX_BATCH_SIZE)) {
            batch.push(0, (*read).clone().into());
        }
        let results = target.ingest_orders(0, batch.records, true).await?.results;
        orders.iter().zip(&results).for_each(|(read, result)| check.add_stored_state(read, result));
        orders = &orders[results.len()..];
    }
    Ok(())
}

fn describe_sums(summary: &OrderSummary) -> impl Iterator<Item = String> + '_ {
    summary.sums.iter().map(|sum| {
        let meaning = sum.meaning.map_or_else(|| "unknown".to_owned(), |meaning| meaning.to_string());
        let status = if sum.status.is_empty() { meaning } else { format!("{} ({meaning})", sum.status) };
        let revenue = format!("{:.2} {}", sum.revenue, sum.currency.as_deref().unwrap_or_default());
        format!("{status}: {}, revenue {}", output::pluralize(sum.orders, "order"), revenue.trim_end())
    })
}

impl ImportSource for SpooledOrders {
    type Record = v1::Order;

    fn name(&self) -> &str {
        &self.name
    }

    fn total_size(&self) -> u64 {
        self.order_count
    }

    fn position(&self) -> u64 {
        self.position
    }

    fn warnings(&self) -> ImportWarnings {
        self.warnings.clone()
    }

    fn next_row(&mut self) -> docent_ingest::Result<Option<SourceRow<v1::Order>>> {
        loop {
            for SourceRow { line, record } in self.orders.by_ref() {
                self.position += 1;
                if self.holds_back && record.as_ref().is_ok_and(|read| read.is_doubtful(&self.implied_answers)) {
                    self.warnings.record("the order is held back until a question is answered");
                    continue;
                }
                return Ok(Some(SourceRow { line, record: record.map(|read| self.assembler.to_message(read)) }));
            }
            if self.next_part == self.spool.part_count() {
                return Ok(None);
            }
            let orders = self.assemble_part(self.next_part);
            self.orders = orders
                .map_err(|error| docent_ingest::IngestError::read_failed("a temporary file", &error))?
                .into_iter();
            self.next_part += 1;
        }
    }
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
