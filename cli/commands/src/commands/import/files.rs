//! The subcommands of `docent import` that read files of events, users or items.

use super::event_types::map_types;
use super::file_flags::{DelimitedFileFlags, EventFlags, EventFormatFlag, TextFlags};
use super::items::{self, ItemFlags};
use super::orders;
use super::sql_queries::{SqlFlags, check_item_names, sample_tables};
use crate::error::{CliError, Result};
use crate::import::attributes::preview_attributes;
use crate::import::catalog_probe::read_first_items;
use crate::import::event_preview::preview_events;
use crate::import::inputs::{self, InputLocation};
use crate::import::order_answers;
use crate::import::packed_files::choose_parts;
use crate::import::pipeline::{self, PipelineOptions};
use crate::import::report::ImportReport;
use crate::import::sender::{BatchSender, ImportTarget};
use crate::import::visitor_merges;
use crate::path_arguments::InputParser;
use docent_api::uploads::UploadFormat;
use docent_ingest::csv::{CsvDialect, CsvEventSource};
use docent_ingest::detection::{FileContent, ReadingPlan, TableSample};
use docent_ingest::events::{AdjacencyEventSource, EventDefaults, JsonlEventSource};
use docent_ingest::file::InputFile;
use docent_ingest::ga4::VisitorLinks;
use docent_ingest::item_files::row_format;
use docent_ingest::multi_item::MultiItemFormat;
use docent_ingest::orders::OrderRowSource;
use docent_ingest::row::{self, EntityUpdate, ImportEntity};
use docent_ingest::time::TimestampParser;
use docent_ingest::{columns, entities};
use docent_proto::v1::Event;
use docent_types::schema::orders::{OrderSettings, find_time_zone};
use std::fmt;

#[derive(Debug, clap::Subcommand)]
pub(super) enum FileCommand {
    /// Import events from delimited files: user_id, item_id and optionally event_id, timestamp, type, value,
    /// session_id, ...; or a shop's orders, with a line for each product
    Csv {
        /// Files, folders, s3:// or https:// URLs, or - for standard input
        #[arg(required = true, value_name = "FILE", value_parser = InputParser)]
        files: Vec<InputLocation>,
        #[command(flatten)]
        delimited: DelimitedFileFlags,
        /// Columns to store as event context
        #[arg(long, value_delimiter = ',', value_name = "COLUMN,...")]
        context: Vec<String>,
        /// Separator for cells that hold several items
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        item_separator: String,
        /// Item suffixes that give the event type and are stripped from the id: --item-suffixes=-1=click,-0=impression
        #[arg(long, value_delimiter = ',', value_parser = columns::parse_map, value_name = "ENDING=TYPE,...")]
        item_suffixes: Vec<(String, String)>,
        #[command(flatten)]
        events: EventFlags,
    },
    /// Import events from adjacency lists, with lines of the form `user item item ...`
    Adjacency {
        /// Files, folders, s3:// or https:// URLs, or - for standard input
        #[arg(required = true, value_name = "FILE", value_parser = InputParser)]
        files: Vec<InputLocation>,
        #[command(flatten)]
        text: TextFlags,
        #[command(flatten)]
        events: EventFlags,
    },
    /// Import events from JSON Lines, with the field names of POST /v1/events or common synonyms, or from a GA4
    /// export; unknown fields are counted and skipped
    Jsonl {
        /// Files, folders, s3:// or https:// URLs, or - for standard input
        #[arg(required = true, value_name = "FILE", value_parser = InputParser)]
        files: Vec<InputLocation>,
        /// Map fields to JSON keys, with dots for nested keys: --map user_id=who.id,item_id=sku. A key that leads
        /// through a list, such as items.sku, makes an event of each element; items.0.sku takes the first
        #[arg(long, value_parser = columns::parse_map_pairs, value_name = "FIELD=KEY,...")]
        map: Vec<columns::MapPairs>,
        /// Form of the records
        #[arg(long, value_enum, default_value_t)]
        format: EventFormatFlag,
        /// Merge each visitor of a GA4 export into the account with which they logged in. Merges cannot be undone
        #[arg(long)]
        merge_visitors: bool,
        #[command(flatten)]
        queries: SqlFlags,
        #[command(flatten)]
        text: TextFlags,
        #[command(flatten)]
        events: EventFlags,
    },
    /// Import users from CSV or JSON Lines: user_id, consent and blocks; other columns become attributes
    Users {
        /// Files, folders, s3:// or https:// URLs, or -; .jsonl, .ndjson and .json are JSON Lines, others CSV
        #[arg(required = true, value_name = "FILE", value_parser = InputParser)]
        files: Vec<InputLocation>,
        #[command(flatten)]
        delimited: DelimitedFileFlags,
    },
    /// Import items from JSON Lines or CSV (item_id, title, categories separated by |, description, published, other
    /// columns as attributes; or one property per line), from a shop's export or stock file, or from a Google
    /// Merchant feed. Take-down marks are applied
    Items {
        /// Files, folders, s3:// or https:// URLs, or -; .jsonl, .ndjson and .json are JSON Lines, others CSV
        #[arg(required = true, value_name = "FILE", value_parser = InputParser)]
        files: Vec<InputLocation>,
        #[command(flatten)]
        delimited: DelimitedFileFlags,
        #[command(flatten)]
        items: ItemFlags,
    },
}

impl FileCommand {
    fn contents(&self) -> &'static [FileContent] {
        match self {
            FileCommand::Users { .. } => &[FileContent::Users],
            FileCommand::Items { .. } => &[FileContent::Items, FileContent::Stock],
            _ => &[FileContent::Events, FileContent::Orders],
        }
    }

    /// Returns true if the files hold events, and false if they hold users or items.
    pub(super) fn reads_events(&self) -> bool {
        matches!(self, FileCommand::Csv { .. } | FileCommand::Adjacency { .. } | FileCommand::Jsonl { .. })
    }
}

/// Formats the subcommand and its files, without the flags.
impl fmt::Display for FileCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, files) = match self {
            FileCommand::Csv { files, .. } => ("csv", files),
            FileCommand::Adjacency { files, .. } => ("adjacency", files),
            FileCommand::Jsonl { files, .. } => ("jsonl", files),
            FileCommand::Users { files, .. } => ("users", files),
            FileCommand::Items { files, .. } => ("items", files),
        };
        f.write_str(name)?;
        for file in files {
            write!(f, " {file}")?;
        }
        Ok(())
    }
}

/// Imports the files that the command names, one after the other.
pub(super) async fn import(
    command: &FileCommand,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let inputs = match command {
        FileCommand::Csv { files, delimited, .. }
        | FileCommand::Users { files, delimited }
        | FileCommand::Items { files, delimited, .. } => delimited.open(files, report)?,
        FileCommand::Jsonl { files, text, queries, .. } => {
            queries.open(files, text.encoding, &CsvDialect::default(), UploadFormat::Jsonl, report)?
        }
        FileCommand::Adjacency { files, text, .. } => inputs::open(files, text.encoding, report)?,
    };
    let inputs = choose_parts(inputs, command.contents(), report)?;
    // The ids of a query are the user's choice, and an undo must find the events under the ids that they got.
    match command {
        _ if target.is_undo => {}
        FileCommand::Csv { delimited, .. } if !delimited.queries.has_queries() => {
            check_item_names(&sample_tables(&inputs, &delimited.dialect(&[])?), false)?;
        }
        FileCommand::Jsonl { map, queries, .. } if !queries.has_queries() => {
            let dialect = CsvDialect { map: map.concat(), ..CsvDialect::default() };
            check_item_names(&sample_tables(&inputs, &dialect), false)?;
        }
        _ => {}
    }
    report.plan_steps(inputs.len());
    import_inputs(command, inputs, target, options, report).await
}

/// Imports `inputs` with the flags of the command.
pub(super) async fn import_inputs(
    command: &FileCommand,
    inputs: Vec<InputFile>,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    match command {
        FileCommand::Csv { delimited, context, item_separator, item_suffixes, events, .. } => {
            let multi_item =
                MultiItemFormat { separator: item_separator.clone(), item_suffixes: item_suffixes.clone() };
            let dialect = CsvDialect { multi_item, ..delimited.dialect(context)? };
            if let Some(input) = inputs.iter().find(|input| input.is_parquet()) {
                return Err(CliError::usage(format!("{} is a parquet file", input.name()))
                    .with_hint("import it with `docent import jsonl`: its columns are read as keys"));
            }
            for input in inputs {
                let file =
                    EventFile::plan(input, &dialect, UploadFormat::Csv, events.defaults(&delimited.text)?, report)?;
                if file.plan.has_orders() {
                    orders::import(|settings| file.open_orders(settings), target, options, report).await?;
                    continue;
                }
                let open = || CsvEventSource::open(file.input.clone(), &file.dialect, file.defaults.clone()).map(drop);
                let defaults = in_zone(file.defaults.clone(), open, target, options).await?;
                let source = CsvEventSource::open(file.input, &file.dialect, defaults)?;
                import_planned_events(source, Some(&file.plan), target, options, report).await?;
            }
        }
        FileCommand::Adjacency { text, events, .. } => {
            for input in inputs {
                let source = AdjacencyEventSource::open(input, events.defaults(text)?)?;
                import_planned_events(source, Some(&ReadingPlan::default()), target, options, report).await?;
            }
        }
        FileCommand::Jsonl { map, format, merge_visitors, text, events, .. } => {
            if *merge_visitors && target.is_undo {
                return Err(CliError::usage("merges cannot be undone").with_hint("leave out --merge-visitors"));
            }
            let visitor_links = merge_visitors.then(VisitorLinks::default);
            let dialect = CsvDialect { map: map.concat(), ..CsvDialect::default() };
            for input in inputs {
                let defaults = events.defaults(text)?;
                let file = match format {
                    EventFormatFlag::Auto => EventFile::plan(input, &dialect, UploadFormat::Jsonl, defaults, report)?,
                    _ => EventFile::new(
                        input,
                        &dialect,
                        UploadFormat::Jsonl,
                        defaults,
                        ReadingPlan::from_map(&dialect.map),
                    ),
                };
                if file.plan.has_orders() {
                    orders::import(|settings| file.open_orders(settings), target, options, report).await?;
                    continue;
                }
                let open =
                    || JsonlEventSource::open(file.input.clone(), &file.dialect.map, file.defaults.clone()).map(drop);
                let defaults = in_zone(file.defaults.clone(), open, target, options).await?;
                let source = JsonlEventSource::open(file.input, &file.dialect.map, defaults)?
                    .with_format((*format).into())
                    .with_visitor_links(visitor_links.clone());
                import_planned_events(source, Some(&file.plan), target, options, report).await?;
            }
            if let Some(links) = visitor_links {
                visitor_merges::run(target.cluster, links.take(), target.is_dry_run, report).await?;
            }
        }
        FileCommand::Users { delimited, .. } => import_users(inputs, delimited, target, options, report).await?,
        FileCommand::Items { delimited, items, .. } => {
            items::import(inputs, delimited, items, target, options, report).await?;
        }
    }
    Ok(())
}

/// Adds the zone that the command or the collection names. Before it waits for the cluster, it tries `open`, so that a
/// mistake in the command is reported at once.
async fn in_zone(
    mut defaults: EventDefaults,
    open: impl FnOnce() -> docent_ingest::Result<()>,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
) -> Result<EventDefaults> {
    let name = match order_answers::fetch_settings(target.cluster, target.answers).await {
        Ok((_, settings)) => settings.time_zone,
        Err(_) => {
            // A dry run does not wait, and opening a file reads a sample of it.
            if !target.is_dry_run {
                open()?;
            }
            order_answers::fetch_for_import(target, options).await?.1.time_zone
        }
    };
    defaults.timestamp_parser.zone = name.as_deref().map(find_time_zone).transpose()?;
    Ok(defaults)
}

/// A file of events or orders, with the options that its plan has completed.
struct EventFile {
    input: InputFile,
    dialect: CsvDialect,
    format: UploadFormat,
    defaults: EventDefaults,
    plan: ReadingPlan,
}

impl EventFile {
    fn new(
        input: InputFile,
        dialect: &CsvDialect,
        format: UploadFormat,
        defaults: EventDefaults,
        plan: ReadingPlan,
    ) -> EventFile {
        EventFile {
            input: plan.input(input),
            dialect: plan.dialect(dialect),
            format,
            defaults: plan.event_defaults(defaults),
            plan,
        }
    }

    /// Samples the file, and reports what was detected.
    fn plan(
        input: InputFile,
        dialect: &CsvDialect,
        format: UploadFormat,
        defaults: EventDefaults,
        report: &mut ImportReport,
    ) -> Result<EventFile> {
        let plan = TableSample::read(&input, dialect, format)?.plan_events(&defaults);
        report.add_plan_notes(plan.notes.iter().map(|note| format!("{}: {note}", input.name())).collect());
        // Orders store their titles before their events are previewed.
        if plan.has_orders() {
            report.check_reading(input.name(), plan.doubt.as_ref())?;
        }
        Ok(EventFile::new(input, dialect, format, defaults, plan))
    }

    fn open_orders(&self, settings: &OrderSettings) -> docent_ingest::Result<OrderRowSource> {
        OrderRowSource::open(
            self.input.clone(),
            &self.dialect,
            self.format,
            &self.plan,
            self.defaults.clone(),
            settings,
        )
    }
}

async fn import_users(
    inputs: Vec<InputFile>,
    delimited: &DelimitedFileFlags,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let mut read_options = delimited.read_options()?;
    // The preview of each file reports a schema that cannot be read.
    if let Ok(declared) = docent_backup::schema::fetch_attribute_types(target.cluster).await {
        read_options.collection = read_options.collection.with_declared(&declared.users);
    }
    let timestamp_parser = &read_options.timestamp_parser;
    for input in inputs {
        let format = row_format(&input);
        let source = entities::open_users(input, format, &read_options)?;
        import_entities("users", source, timestamp_parser, target, options, report).await?;
    }
    Ok(())
}

/// Previews how the cluster will interpret the events, then imports them.
pub(super) async fn import_events<S>(
    source: S,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()>
where
    S: row::ImportSource<Record = Event> + 'static,
{
    import_planned_events(source, None, target, options, report).await
}

/// Like [`import_events`], but also checks the `plan` of a file, and whether its events find their items.
async fn import_planned_events(
    source: impl row::ImportSource<Record = Event> + 'static,
    plan: Option<&ReadingPlan>,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    // The preview may add a rating scale to the schema, which a dry run or an undo must not do.
    let is_read_only = target.is_dry_run || target.is_undo;
    let source = map_types(Box::new(source), target).await?;
    let source = preview_events(source, plan, target.cluster, is_read_only, target.registry_entry, report).await?;
    pipeline::run_events(source, target, options, report).await
}

/// Previews how the attributes of users or items will be stored, then imports them. `kind` names them in the report.
pub(super) async fn import_entities<T, S>(
    kind: &'static str,
    source: S,
    timestamp_parser: &TimestampParser,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()>
where
    T: ImportEntity,
    S: row::ImportSource<Record = EntityUpdate<T>> + 'static,
    for<'a> ImportTarget<'a>: BatchSender<EntityUpdate<T>>,
{
    let mut source = preview_attributes(source, timestamp_parser, target.cluster, target.is_dry_run).await?;
    source.add_plan_note(if target.replace {
        "--replace: stored fields that the file does not have are removed"
    } else if target.changes.is_some() {
        "fields that the query lacks are kept; an empty text or a NULL removes a value"
    } else {
        "fields that the file lacks are kept unless --replace is given; an empty cell or a null removes a value"
    });
    let has_store_rows = source.preview_records().any(|update| update.store_code.is_some());
    let lists_store_items = has_store_rows && !target.is_dry_run && read_first_items(target.cluster).await?.is_empty();
    if lists_store_items {
        source.add_plan_note(row::STOCK_WITHOUT_CATALOG);
    }
    let target = &ImportTarget { lists_store_items, ..*target };
    pipeline::run(kind, source, target, options, report).await
}
