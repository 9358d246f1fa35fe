//! Hides the items that are missing from files that hold the whole catalog.
//!
//! The files are read twice. The first pass only collects ids, so that every reason to refuse is known before anything
//! changes. Hiding is an ordinary update of an item's expiry by the same import, so undoing the import reverts it.

use crate::error::{CliError, Result};
use crate::import::pipeline::{self, PipelineOptions};
use crate::import::report::ImportReport;
use crate::import::sender::ImportTarget;
use crate::output::{self, ProgressReporter};
use crate::page_stream::next_page;
use docent_client::GrpcClient;
use docent_ingest::feeds::FeedOptions;
use docent_ingest::item_files::{ItemFile, ItemSource};
use docent_ingest::orders::is_described_by_catalog;
use docent_ingest::preview::PreviewedSource;
use docent_ingest::row::{EntityUpdate, ImportSource, RejectReason, SourceRow};
use docent_ingest::warnings::ImportWarnings;
use docent_proto::v1;
use docent_shard::left_catalog_expiry_ms;
use docent_types::item::ItemState;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

/// The share of the shown items that may be hidden without confirmation.
pub const MAX_HIDDEN_PERCENT: u64 = 50;
/// The share that applies instead if a file may have been cut short.
const MAX_HIDDEN_PERCENT_IF_CUT: u64 = 10;
/// Up to this many items that only events have named, such as `(not set)`, do not count towards that share.
const MAX_UNCOUNTED_STUBS: u64 = 10;
/// The first pass stops after this many lines whose item is unknown.
const MAX_DOUBTFUL_LINES: usize = 1_000;
/// The number of items that the plan names.
const EXAMPLE_COUNT: usize = 5;
/// The number of rows between two updates of the progress bar.
const PROGRESS_ROWS: u64 = 10_000;

/// A rejected line whose item is unknown, and might therefore be hidden by mistake.
struct DoubtfulLine {
    file: String,
    line: u64,
    reason: RejectReason,
}

/// What the first pass has found in the files.
#[derive(Default)]
struct ListedItems {
    /// Hashes take 18 MB for a million items. A collision merely leaves one item shown until the next import.
    id_hashes: HashSet<u64>,
    hasher: RandomState,
    row_count: u64,
    doubtful_lines: Vec<DoubtfulLine>,
    may_be_cut_short: bool,
}

impl ListedItems {
    /// Reads all files. An item whose line is rejected still counts as listed, if its id can be read.
    fn read(files: &[ItemFile], options: &FeedOptions) -> Result<ListedItems> {
        let mut listed = ListedItems::default();
        for file in files {
            listed.may_be_cut_short |= file.may_be_cut_short()?;
            listed.read_source(file.open(options)?)?;
        }
        Ok(listed)
    }

    fn read_source(&mut self, mut source: ItemSource) -> Result<()> {
        let mut progress = ProgressReporter::new(&format!("checking {}", source.name()), source.total_size());
        while self.doubtful_lines.len() < MAX_DOUBTFUL_LINES
            && let Some(SourceRow { line, record }) = source.next_row()?
        {
            match (record, source.rejected_id()) {
                (Ok(update), _) if update.store_code.is_some() => {
                    let message = format!("{} has rows of stores, which are not a whole catalog", source.name());
                    return Err(CliError::usage(message).with_hint("import it without --whole-catalog"));
                }
                (Ok(update), _) => self.insert(&update.record.item_id),
                (Err(_), Some(item_id)) => self.insert(item_id),
                (Err(reason), None) => {
                    self.doubtful_lines.push(DoubtfulLine { file: source.name().to_owned(), line, reason });
                }
            }
            self.row_count += 1;
            if self.row_count.is_multiple_of(PROGRESS_ROWS) {
                progress.update(source.position(), output::pluralize(self.row_count, "item"));
            }
        }
        progress.clear();
        Ok(())
    }

    fn insert(&mut self, item_id: &str) {
        self.id_hashes.insert(self.hasher.hash_one(item_id));
    }

    fn contains(&self, item_id: &str) -> bool {
        self.id_hashes.contains(&self.hasher.hash_one(item_id))
    }
}

/// How many of the items that are shown now the files have, and how many they lack.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShownCounts {
    pub listed: u64,
    pub missing: u64,
}

impl ShownCounts {
    pub fn hides_more_than(self, percent: u64) -> bool {
        self.missing * 100 > (self.listed + self.missing) * percent
    }
}

/// The counts of the items that have metadata, and of the stubs that only events have named.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatalogCounts {
    pub described: ShownCounts,
    pub stubs: ShownCounts,
}

impl CatalogCounts {
    fn all(self) -> ShownCounts {
        let CatalogCounts { described, stubs } = self;
        ShownCounts { listed: described.listed + stubs.listed, missing: described.missing + stubs.missing }
    }

    /// Returns true if the import would hide more than `percent` of the described items, or of all items. The second
    /// test catches a file whose ids are not those that the events use.
    pub fn hides_more_than(self, percent: u64) -> bool {
        let all = self.all();
        let do_stubs_count = self.stubs.missing > MAX_UNCOUNTED_STUBS || all.listed == 0;
        self.described.hides_more_than(percent) || (do_stubs_count && all.hides_more_than(percent))
    }
}

/// A stored item that the files lack.
struct MissingItem {
    item_id: String,
    /// The expiry that marks it as having left the catalog.
    expires_ms: i64,
}

/// The differences between the files and the stored catalog.
#[derive(Default)]
pub struct CatalogChanges {
    missing: Vec<MissingItem>,
    /// The items that are hidden already. They are hidden again, so that undoing the earlier import does not show them.
    still_missing: Vec<MissingItem>,
    /// The ids of the items that an earlier import has hidden, and that the files have again.
    returning: Arc<HashSet<String>>,
    counts: CatalogCounts,
    /// The number of rows that the first pass has read.
    row_count: u64,
}

impl CatalogChanges {
    /// Compares the files with the cluster's items, and notes the result in the plan. Nothing is changed.
    ///
    /// # Errors
    /// A file or the catalog cannot be read, a rejected line does not tell its item, or most of the catalog would be
    /// hidden and `is_confirmed` is false. A dry run only notes the last.
    pub async fn plan(
        files: &[ItemFile],
        options: &FeedOptions,
        target: &ImportTarget<'_>,
        is_confirmed: bool,
        report: &mut ImportReport,
    ) -> Result<CatalogChanges> {
        let listed = read_listed_items(files.to_vec(), options.clone()).await?;
        // The rows of a connector's query cannot be garbled, so one without an id stands for no item.
        let is_poll = target.changes.is_some();
        if !is_poll || listed.doubtful_lines.len() >= MAX_DOUBTFUL_LINES {
            refuse_doubtful_lines(&listed.doubtful_lines, report)?;
        }
        let mut changes = CatalogChanges::compare(target, &listed, options.now_ms).await?;
        report.add_plan_notes(vec![changes.describe(if is_poll { "items-query" } else { "--whole-catalog" })]);
        // Any visitor can create stubs, which must not stop a connector whose ids the catalog already has.
        if is_poll && changes.counts.described.listed > 0 {
            changes.counts.stubs = ShownCounts::default();
        }
        if is_confirmed {
            return Ok(changes);
        }
        let Some(reason) = changes.reason_to_confirm(listed.may_be_cut_short) else { return Ok(changes) };
        if target.is_dry_run {
            report.add_plan_notes(vec![format!("--whole-catalog: {reason}, so it will need --confirm-hiding")]);
            return Ok(changes);
        }
        Err(CliError::usage(reason).with_hint(
            "nothing was changed; check that the source is complete and has the ids that events use, and confirm with \
             --confirm-hiding",
        ))
    }

    async fn compare(target: &ImportTarget<'_>, listed: &ListedItems, now_ms: i64) -> Result<CatalogChanges> {
        let request = v1::ExportRequest { pseudonymous: true, ..v1::ExportRequest::default() };
        let mut pages = target.cluster.call_idempotent(GrpcClient::export_items, request).await?;
        let mut progress = ProgressReporter::new("comparing with the catalog", 0);
        let mut changes = CatalogChanges { row_count: listed.row_count, ..CatalogChanges::default() };
        let mut returning = HashSet::new();
        let mut item_count = 0;
        while let Some(page) = next_page(&mut pages).await? {
            item_count += page.items.len() as u64;
            for stored in page.items {
                if let Some(filter) = target.changes {
                    filter.add_stored_item(&stored);
                }
                let is_listed = listed.contains(&stored.item_id);
                if is_listed && stored.expires_ms == Some(left_catalog_expiry_ms(stored.available_from_ms)) {
                    returning.insert(stored.item_id);
                } else {
                    changes.add_stored_item(ItemState::try_from(stored)?, is_listed, now_ms);
                }
            }
            progress.update(item_count, output::pluralize(item_count, "item"));
        }
        progress.clear();
        Ok(CatalogChanges { returning: Arc::new(returning), ..changes })
    }

    fn add_stored_item(&mut self, ItemState { item, .. }: ItemState, is_listed: bool, now_ms: i64) {
        let expires_ms = left_catalog_expiry_ms(item.available_from_ms);
        if item.expires_ms == Some(expires_ms) {
            self.still_missing.push(MissingItem { item_id: item.item_id.to_string(), expires_ms });
            return;
        }
        // An item that has expired or is not available yet is not shown anyway, and keeps its dates.
        if !item.is_available(now_ms) {
            return;
        }
        let counts = if is_described_by_catalog(&item) { &mut self.counts.described } else { &mut self.counts.stubs };
        if is_listed {
            counts.listed += 1;
            return;
        }
        counts.missing += 1;
        self.missing.push(MissingItem { item_id: item.item_id.to_string(), expires_ms });
    }

    fn describe(&self, label: &str) -> String {
        let ShownCounts { listed, missing } = self.counts.all();
        let shown = output::pluralize(listed + missing, "shown item");
        let mut note = format!("{label}: the import hides {} of {shown}", output::format_count(missing));
        if missing > 0 {
            let examples: Vec<&str> = self.missing.iter().take(EXAMPLE_COUNT).map(|item| &*item.item_id).collect();
            let stubs = output::format_count(self.counts.stubs.missing);
            note.push_str(&format!(" ({stubs} known only from events), such as {}", examples.join(", ")));
        }
        if !self.returning.is_empty() {
            note.push_str(&format!("; it brings back {}", output::pluralize(self.returning.len() as u64, "item")));
        }
        note
    }

    fn reason_to_confirm(&self, may_be_cut_short: bool) -> Option<String> {
        let ShownCounts { listed, missing } = self.counts.all();
        let share = format!("{} of {}", output::format_count(missing), output::pluralize(listed + missing, "item"));
        if self.counts.hides_more_than(MAX_HIDDEN_PERCENT) {
            return Some(format!("the import would hide most of the catalog: {share}"));
        }
        if may_be_cut_short && self.counts.hides_more_than(MAX_HIDDEN_PERCENT_IF_CUT) {
            return Some(format!(
                "the import would hide {share}, and a file does not end with a line break, as if it was cut short"
            ));
        }
        None
    }

    /// Makes the lines of returning items remove their expiry. The cluster does so by itself only for a line with a
    /// title, and a whole catalog may be a list of ids.
    pub fn with_returns(&self, source: ItemSource) -> Result<ItemSource> {
        let returning = self.returning.clone();
        let mut source = PreviewedSource::read(source, 0)?;
        source.set_transform(Box::new(move |update| {
            let mentions_expiry = update.record.expires_ms.is_some() || update.removed_fields.contains(&"expires_at");
            if !mentions_expiry && update.record.title.is_empty() && returning.contains(&update.record.item_id) {
                update.removed_fields.push("expires_at");
            }
            Ok(())
        }));
        Ok(Box::new(source))
    }

    /// Hides the missing items, after an import that has read `imported_rows` rows of the files.
    ///
    /// # Errors
    /// The files have changed since they were compared with the catalog, or a batch cannot be delivered.
    pub async fn hide_missing(
        self,
        imported_rows: u64,
        target: &ImportTarget<'_>,
        options: PipelineOptions,
        report: &mut ImportReport,
    ) -> Result<()> {
        if imported_rows != self.row_count {
            return Err(CliError::failed("a file has changed during the import, so no item was hidden")
                .with_hint("run the import again when the file is complete"));
        }
        let mut items = self.missing;
        items.extend(self.still_missing);
        if items.is_empty() {
            return Ok(());
        }
        let warnings = ImportWarnings::default();
        let total = items.len() as u64;
        warnings.record_many("the item is hidden until the source has it again", total);
        let source = MissingItemSource { items: items.into_iter(), total, warnings };
        // These updates must neither remove other fields nor restore an item that was deleted meanwhile.
        let target = ImportTarget { replace: false, restore_deleted: false, ..*target };
        pipeline::run("items", source, &target, options, report).await
    }
}

async fn read_listed_items(files: Vec<ItemFile>, options: FeedOptions) -> Result<ListedItems> {
    match tokio::task::spawn_blocking(move || ListedItems::read(&files, &options)).await {
        Ok(listed) => listed,
        Err(error) => Err(CliError::failed(format!("reading the files failed: {error}"))),
    }
}

fn refuse_doubtful_lines(lines: &[DoubtfulLine], report: &mut ImportReport) -> Result<()> {
    if lines.is_empty() {
        return Ok(());
    }
    for DoubtfulLine { file, line, reason } in lines {
        if let Some(text) = report.record_rejection(file, *line, reason)? {
            output::print_note(text);
        }
    }
    let count = output::pluralize(lines.len() as u64, "rejected line");
    Err(CliError::rejected(format!("--whole-catalog cannot tell which items are missing because of {count}"))
        .with_hint("nothing was changed; correct the lines, or import the others without --whole-catalog"))
}

/// The updates that hide the missing items.
struct MissingItemSource {
    items: std::vec::IntoIter<MissingItem>,
    total: u64,
    warnings: ImportWarnings,
}

impl ImportSource for MissingItemSource {
    type Record = EntityUpdate<v1::Item>;

    fn name(&self) -> &str {
        "missing items"
    }

    fn total_size(&self) -> u64 {
        self.total
    }

    fn position(&self) -> u64 {
        self.total - self.items.len() as u64
    }

    fn warnings(&self) -> ImportWarnings {
        self.warnings.clone()
    }

    fn next_row(&mut self) -> docent_ingest::Result<Option<SourceRow<Self::Record>>> {
        let Some(MissingItem { item_id, expires_ms }) = self.items.next() else { return Ok(None) };
        let item = v1::Item { item_id, expires_ms: Some(expires_ms), ..v1::Item::default() };
        Ok(Some(SourceRow { line: self.position(), record: Ok(EntityUpdate::new(item)) }))
    }
}
