//! `docent import all|dataset|movielens|csv|adjacency|jsonl|users|items|generated`.

use crate::cli::GlobalFlags;
use crate::commands::export;
use crate::commands::generate::DatasetSizeFlags;
use crate::error::{CliError, Result};
use crate::generate::dataset::SyntheticDataset;
use crate::import::attributes::preview_attributes;
use crate::import::event_preview::preview_events;
use crate::import::generated::{self, GeneratedEventSource};
use crate::import::pipeline::{self, PipelineOptions};
use crate::import::registry::ActiveImport;
use crate::import::report::ImportReport;
use crate::import::sender::{BatchSender, ImportTarget};
use crate::import::undo;
use crate::{output, scenarios, schedules, schema};
use clap::Parser;
use docent_ingest::columns;
use docent_ingest::csv::{CsvDialect, CsvEventSource};
use docent_ingest::datasets::{self, DatasetDefinition};
use docent_ingest::entities::{self, EntityReadOptions};
use docent_ingest::events::{AdjacencyEventSource, EventDefaults, JsonlEventSource};
use docent_ingest::file::{self, InputFile};
use docent_ingest::folders;
use docent_ingest::multi_item::MultiItemFormat;
use docent_ingest::properties::PropertyTableSource;
use docent_ingest::records::QuoteStyle;
use docent_ingest::row::{self, EntityUpdate, ImportEntity};
use docent_ingest::time::{self, TimestampParser, TimestampUnit};
use docent_proto::v1::Event;
use docent_runtime::{Clock, SystemClock};
use docent_types::limits::MAX_BATCH_SIZE;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Flags of `docent import`.
#[derive(Debug, clap::Args)]
pub struct ImportArgs {
    #[command(subcommand)]
    source: ImportCommand,
    /// Number of rejected lines to tolerate without a failing exit code
    #[arg(long, global = true, default_value_t = 0)]
    max_errors: u64,
    /// Write every rejected line as file:line: field: reason
    #[arg(long, global = true, value_name = "FILE")]
    rejects: Option<PathBuf>,
    /// Records per batch, 1 to 10000
    #[arg(long, global = true, default_value_t = 5_000)]
    batch: usize,
    /// Batches in flight, 1 to 64
    #[arg(long, global = true, default_value_t = 4)]
    parallel: usize,
    /// Time limit for retrying a batch that the cluster does not accept
    #[arg(long, global = true, value_name = "SECONDS", default_value_t = 120)]
    retry_timeout: u64,
    /// Restore deleted items and erased users found in the file; by default they are counted and skipped
    #[arg(long, global = true)]
    restore_deleted: bool,
    /// Remove the fields of items and users that the file does not have; by default only its columns are changed
    #[arg(long, global = true)]
    replace: bool,
    /// Read the whole source and show how it would be imported, but send nothing
    #[arg(long, global = true)]
    dry_run: bool,
    /// Remove the file's events from the cluster, even those that arrived another way; use the same flags as for the
    /// import. For items, undo the latest import of the same files
    #[arg(long, global = true)]
    undo: bool,
}

#[derive(Debug, clap::Subcommand)]
enum ImportCommand {
    /// Import the users, items and events from `docent export all` into a new cluster
    All {
        /// Directory written by `docent export all`
        dir: PathBuf,
    },
    /// Import a known data set in its published layout; omit the name to list the known data sets
    Dataset {
        /// Name of the data set
        name: Option<String>,
        /// Directory that holds the data set's files
        #[arg(requires = "name")]
        dir: Option<PathBuf>,
        /// File with additional data set definitions; see docs/importing.md
        #[arg(long, value_name = "FILE")]
        definitions: Option<PathBuf>,
    },
    /// Import a MovieLens directory: movies.csv as items, ratings.csv as events
    Movielens {
        /// Directory that holds movies.csv and ratings.csv
        dir: PathBuf,
    },
    /// Import events from delimited files: user_id, item_id and optionally event_id, timestamp, type, value,
    /// session_id, ...
    Csv {
        /// Files or folders to import
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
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
        /// Files or folders to import
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        text: TextFlags,
        #[command(flatten)]
        events: EventFlags,
    },
    /// Import events from JSON Lines, with the field names of POST /v1/events or common synonyms; unknown fields are
    /// counted and skipped
    Jsonl {
        /// Files or folders to import
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        /// Map fields to JSON keys, with dots for nested keys: --map user_id=who.id,item_id=sku
        #[arg(long, value_delimiter = ',', value_parser = columns::parse_map, value_name = "FIELD=KEY,...")]
        map: Vec<(String, String)>,
        #[command(flatten)]
        text: TextFlags,
        #[command(flatten)]
        events: EventFlags,
    },
    /// Import users from CSV (user_id; other columns become attributes) or JSON Lines, which may include consent and
    /// blocks
    Users {
        /// Files or folders to import; .jsonl, .ndjson and .json are read as JSON Lines, others as CSV
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        delimited: DelimitedFileFlags,
    },
    /// Import items from JSON Lines or CSV (item_id, title, categories separated by |, description, published, other
    /// columns as attributes; or one property per line). Take-down marks are applied
    Items {
        /// Files or folders to import; .jsonl, .ndjson and .json are read as JSON Lines, others as CSV
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        delimited: DelimitedFileFlags,
    },
    /// Import a synthetic data set, the same that `docent generate` writes
    Generated(DatasetSizeFlags),
}

/// Formats the command and its files as the import registry records them.
impl fmt::Display for ImportCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, files) = match self {
            ImportCommand::All { dir } => ("all", std::slice::from_ref(dir)),
            ImportCommand::Dataset { name, dir, .. } => (name.as_deref().unwrap_or("dataset"), dir.as_slice()),
            ImportCommand::Movielens { dir } => ("movielens", std::slice::from_ref(dir)),
            ImportCommand::Csv { files, .. } => ("csv", files.as_slice()),
            ImportCommand::Adjacency { files, .. } => ("adjacency", files.as_slice()),
            ImportCommand::Jsonl { files, .. } => ("jsonl", files.as_slice()),
            ImportCommand::Users { files, .. } => ("users", files.as_slice()),
            ImportCommand::Items { files, .. } => ("items", files.as_slice()),
            ImportCommand::Generated(_) => ("generated", [].as_slice()),
        };
        if matches!(self, ImportCommand::Dataset { .. }) {
            f.write_str("dataset ")?;
        }
        f.write_str(name)?;
        files.iter().try_for_each(|file| write!(f, " {}", file.display()))
    }
}

/// Flags for parsing a delimited file.
#[derive(Debug, clap::Args)]
struct DelimitedFileFlags {
    /// Map fields to columns, by name or 1-based number: --map user_id=uid,item_id=3
    #[arg(long, value_delimiter = ',', value_parser = columns::parse_map, value_name = "FIELD=COLUMN,...")]
    map: Vec<(String, String)>,
    /// Field delimiter of one or more characters; "\t" is a tab [default: detected from the first line: , ; | :: or
    /// tab]
    #[arg(long, default_value = "", hide_default_value = true)]
    delimiter: String,
    /// Handling of double quotes
    #[arg(long, value_enum, default_value_t)]
    quotes: QuotesFlag,
    /// Treat the first line as data; use column numbers in --map
    #[arg(long)]
    no_header: bool,
    #[command(flatten)]
    text: TextFlags,
}

/// The values of `--quotes`.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum QuotesFlag {
    /// Quoted fields may contain delimiters and line breaks; a doubled quote is a literal quote
    #[default]
    Doubled,
    /// Like doubled, but a backslash in a quoted field also escapes the next character
    Backslash,
    /// Quotes are ordinary characters
    None,
}

impl From<QuotesFlag> for QuoteStyle {
    fn from(flag: QuotesFlag) -> QuoteStyle {
        match flag {
            QuotesFlag::Doubled => QuoteStyle::Doubled,
            QuotesFlag::Backslash => QuoteStyle::Backslash,
            QuotesFlag::None => QuoteStyle::None,
        }
    }
}

/// The values of `--timestamp-unit`.
#[derive(Clone, Copy, Debug, Default, clap::ValueEnum)]
enum TimestampUnitFlag {
    /// Inferred from the magnitude of the number.
    #[default]
    Auto,
    /// Seconds since 1970.
    S,
    /// Milliseconds since 1970.
    Ms,
    /// Microseconds since 1970.
    Us,
    /// Nanoseconds since 1970.
    Ns,
}

impl From<TimestampUnitFlag> for TimestampUnit {
    fn from(flag: TimestampUnitFlag) -> TimestampUnit {
        match flag {
            TimestampUnitFlag::Auto => TimestampUnit::Auto,
            TimestampUnitFlag::S => TimestampUnit::S,
            TimestampUnitFlag::Ms => TimestampUnit::Ms,
            TimestampUnitFlag::Us => TimestampUnit::Us,
            TimestampUnitFlag::Ns => TimestampUnit::Ns,
        }
    }
}

/// Flags for a file's encoding and time formats.
#[derive(Debug, clap::Args)]
struct TextFlags {
    /// Character encoding, such as latin1 or windows-1251 [default: utf-8, or utf-16 if the file has its byte order
    /// mark]
    #[arg(long, value_parser = file::parse_encoding)]
    encoding: Option<&'static encoding_rs::Encoding>,
    /// Unit of numeric timestamps
    #[arg(long, value_enum, default_value_t)]
    timestamp_unit: TimestampUnitFlag,
    /// Format of ambiguous timestamps, in strptime syntax: '%d/%m/%Y %H:%M'; may be repeated
    #[arg(long, value_name = "FORM", value_parser = time::validate_format)]
    time_format: Vec<String>,
}

impl TextFlags {
    /// Opens all files before any is read, so that a missing one cannot leave a partial import.
    fn open_files(&self, paths: &[PathBuf], report: &mut ImportReport) -> Result<Vec<InputFile>> {
        let found = folders::find_files(paths)?;
        report.add_plan_notes(found.notes);
        Ok(found.inputs.into_iter().map(|input| input.with_encoding(self.encoding)).collect())
    }

    fn timestamp_parser(&self) -> TimestampParser {
        TimestampParser { unit: self.timestamp_unit.into(), formats: self.time_format.clone() }
    }
}

/// Defaults for every event of a file.
#[derive(Debug, clap::Args)]
struct EventFlags {
    /// Type for events without one [default: rating if the value is a rating, otherwise interaction]
    #[arg(long = "type", value_name = "TYPE", default_value = "", hide_default_value = true)]
    event_type: String,
    /// Timestamp for events without one: RFC 3339, or a number in the file's unit [default: the file's modification
    /// time]
    #[arg(long)]
    timestamp: Option<String>,
    /// Value that means "not rated", such as 0 on a scale of 1 to 10
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    unrated: Option<f32>,
}

impl EventFlags {
    fn defaults(&self, text: &TextFlags) -> Result<EventDefaults> {
        let timestamp_parser = text.timestamp_parser();
        let parse = |text: &String| {
            timestamp_parser.parse(text).map_err(|reason| CliError::usage(format!("--timestamp: {reason}")))
        };
        let timestamp_ms = self.timestamp.as_ref().map(parse).transpose()?;
        Ok(EventDefaults { timestamp_ms, timestamp_parser, unrated: self.unrated, ..event_defaults(&self.event_type) })
    }
}

fn event_defaults(event_type: &str) -> EventDefaults {
    let now_ms = SystemClock::default().now_ms();
    EventDefaults {
        event_type: event_type.to_owned(),
        timestamp_ms: None,
        timestamp_parser: TimestampParser::default(),
        now_ms,
        unrated: None,
    }
}

impl DelimitedFileFlags {
    fn dialect(&self, context: &[String]) -> Result<CsvDialect> {
        let delimiter = match self.delimiter.as_str() {
            "\\t" | "tab" => "\t",
            text if text.contains(['"', '\n', '\r']) || text.len() > MAX_DELIMITER_BYTES => {
                return Err(CliError::usage(format!(
                    "--delimiter {text:?}: must be short and contain no quotes or line breaks"
                )));
            }
            text => text,
        };
        Ok(CsvDialect {
            delimiter: delimiter.to_owned(),
            quotes: self.quotes.into(),
            has_header: !self.no_header,
            map: self.map.clone(),
            context_columns: context.to_vec(),
            multi_item: MultiItemFormat::default(),
        })
    }

    fn read_options(&self) -> Result<EntityReadOptions> {
        Ok(EntityReadOptions { dialect: self.dialect(&[])?, timestamp_parser: self.text.timestamp_parser() })
    }
}

/// The maximum length of a delimiter. A longer one is almost certainly a mistake.
const MAX_DELIMITER_BYTES: usize = 16;

/// Runs the import and prints its summary.
pub async fn run(global: &GlobalFlags, args: &ImportArgs) -> Result<()> {
    for (flag, value, max) in [("--batch", args.batch, MAX_BATCH_SIZE), ("--parallel", args.parallel, 64)] {
        if !(1..=max).contains(&value) {
            return Err(CliError::usage(format!("{flag} {value}: must be 1 to {max}")));
        }
    }
    if let ImportCommand::Dataset { name: None, definitions, .. } = &args.source {
        println!("{}", format_dataset_list(&load_dataset_definitions(definitions.as_deref())?));
        return Ok(());
    }
    let options = PipelineOptions {
        batch_size: args.batch,
        max_concurrent_batches: args.parallel,
        retry_timeout: Duration::from_secs(args.retry_timeout),
    };
    let cluster = global.cluster_client()?;
    let restore_deleted = args.restore_deleted;
    let is_dry_run = args.dry_run;
    let target = ImportTarget {
        restore_deleted,
        replace: args.replace,
        is_dry_run,
        is_undo: args.undo,
        ..ImportTarget::new(&cluster)
    };
    if args.replace
        && matches!(
            args.source,
            ImportCommand::Csv { .. } | ImportCommand::Adjacency { .. } | ImportCommand::Jsonl { .. }
        )
    {
        return Err(CliError::usage("--replace applies to items and users, not to events"));
    }
    if args.undo && matches!(args.source, ImportCommand::Items { .. }) {
        let earlier = ActiveImport::new(&cluster, &args.source.to_string()).find_earlier().await?;
        let earlier = earlier.ok_or_else(|| {
            CliError::usage(format!("there is no import of \"{}\" left to undo", args.source))
                .with_hint("find it with `docent imports list`, and run `docent imports undo NUMBER`")
        })?;
        return undo::run(&cluster, earlier.number, Some(&earlier), is_dry_run, global.output).await;
    }
    let mut report = ImportReport::new(args.max_errors, args.rejects.as_deref(), is_dry_run)?;
    if args.undo {
        if !has_events(&args.source) {
            return Err(CliError::usage(
                "--undo applies to items, and to the events of csv, adjacency, jsonl and dataset",
            )
            .with_hint("`docent imports undo NUMBER` undoes other imports, but not their changes to users"));
        }
        report = report.for_undo();
    }
    let entry = (!args.undo && !is_dry_run).then(|| ActiveImport::new(&cluster, &args.source.to_string()));
    let result =
        import_source(&args.source, &ImportTarget { registry_entry: entry.as_ref(), ..target }, options, &mut report)
            .await;
    let import = match &entry {
        Some(entry) => entry.finish(&report, result.is_ok()).await,
        None => None,
    };
    result?;
    report.with_import_number(import).finish(global.output)
}

async fn import_source(
    source: &ImportCommand,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    match source {
        ImportCommand::All { dir } => import_full_export(target, dir, options, report).await?,
        ImportCommand::Movielens { dir } => import_movielens(target, dir, options, report).await?,
        ImportCommand::Generated(size) => import_generated(target, size.build_dataset()?, options, report).await?,
        ImportCommand::Dataset { name, dir, definitions } => {
            let (Some(name), Some(dir)) = (name, dir) else {
                return Err(CliError::usage("the directory is missing: run `docent import dataset NAME DIR`"));
            };
            import_dataset(name, dir, definitions.as_deref(), target, options, report).await?;
        }
        ImportCommand::Csv { files, delimited, context, item_separator, item_suffixes, events } => {
            let multi_item =
                MultiItemFormat { separator: item_separator.clone(), item_suffixes: item_suffixes.clone() };
            let dialect = CsvDialect { multi_item, ..delimited.dialect(context)? };
            let inputs = delimited.text.open_files(files, report)?;
            if let Some(input) = inputs.iter().find(|input| input.is_parquet()) {
                return Err(CliError::usage(format!("{} is a parquet file", input.name()))
                    .with_hint("import it with `docent import jsonl`: its columns are read as keys"));
            }
            for input in inputs {
                let source = CsvEventSource::open(input, &dialect, events.defaults(&delimited.text)?)?;
                import_events(source, target, options, report).await?;
            }
        }
        ImportCommand::Adjacency { files, text, events } => {
            for input in text.open_files(files, report)? {
                let source = AdjacencyEventSource::open(input, events.defaults(text)?)?;
                import_events(source, target, options, report).await?;
            }
        }
        ImportCommand::Jsonl { files, map, text, events } => {
            for input in text.open_files(files, report)? {
                let source = JsonlEventSource::open(input, map, events.defaults(text)?)?;
                import_events(source, target, options, report).await?;
            }
        }
        ImportCommand::Users { files, delimited } => {
            let read_options = delimited.read_options()?;
            for input in delimited.text.open_files(files, report)? {
                let open = if is_jsonl(&input) { entities::open_users_jsonl } else { entities::open_users_csv };
                import_entities(
                    "users",
                    open(input, &read_options)?,
                    &read_options.timestamp_parser,
                    target,
                    options,
                    report,
                )
                .await?;
            }
        }
        ImportCommand::Items { files, delimited } => import_items(files, delimited, target, options, report).await?,
    }
    Ok(())
}

/// Imports items. Property tables are imported last and together, because one item's properties may span several files.
async fn import_items(
    files: &[PathBuf],
    delimited: &DelimitedFileFlags,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let read_options = delimited.read_options()?;
    let timestamp_parser = &read_options.timestamp_parser;
    let mut property_tables = Vec::new();
    for input in delimited.text.open_files(files, report)? {
        let source = if is_jsonl(&input) {
            entities::open_items_jsonl(input, &read_options)?
        } else if let Some(columns) = PropertyTableSource::detect_columns(&input, &read_options)? {
            property_tables.push((input, columns));
            continue;
        } else {
            entities::open_items_csv(input, &read_options)?
        };
        import_entities("items", source, timestamp_parser, target, options, report).await?;
    }

    if !property_tables.is_empty() {
        let source = PropertyTableSource::new(property_tables, read_options.clone());
        import_entities("items", source, timestamp_parser, target, options, report).await?;
    }
    Ok(())
}

/// The arguments that a dataset definition gives for a group of files, parsed like a command line.
#[derive(Debug, clap::Parser)]
#[command(name = "docent import", no_binary_name = true)]
struct DatasetImportStep {
    #[command(subcommand)]
    source: ImportCommand,
}

/// Returns the built-in dataset definitions and those of `custom_file`, which win where both have the same name.
fn load_dataset_definitions(custom_file: Option<&Path>) -> Result<BTreeMap<String, DatasetDefinition>> {
    let mut definitions = datasets::built_in_definitions()?;
    if let Some(path) = custom_file {
        let text = crate::settings_file::read(path)?;
        definitions.extend(datasets::parse_definitions(path, &text)?);
    }
    Ok(definitions)
}

/// Lists the data sets with their descriptions, one per line.
fn format_dataset_list(known_datasets: &BTreeMap<String, DatasetDefinition>) -> String {
    known_datasets.iter().map(|(name, dataset)| format!("{name:<16}{}", dataset.about)).collect::<Vec<_>>().join("\n")
}

/// Imports the files of a known data set.
async fn import_dataset(
    name: &str,
    dir: &Path,
    definitions: Option<&Path>,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let known_datasets = load_dataset_definitions(definitions)?;
    let dataset = known_datasets.get(name).ok_or_else(|| {
        CliError::usage(format!("unknown data set {name:?}"))
            .with_hint(format!("there are {}", known_datasets.keys().cloned().collect::<Vec<_>>().join(", ")))
    })?;
    let (files, notes) = dataset.find_files(dir)?;
    report.add_plan_notes(notes);
    // Parse all steps first, so that a mistake in the definition cannot leave a partial import.
    let steps: Vec<(String, ImportCommand)> = files.into_iter().map(parse_dataset_step).collect::<Result<_>>()?;
    for (names, source) in steps {
        if target.is_undo && !has_events(&source) {
            report.add_plan_notes(vec![format!(
                "{names}: --undo removes only events; `docent imports undo NUMBER` also reverts items"
            )]);
            continue;
        }
        Box::pin(import_source(&source, target, options, report)).await?;
    }
    Ok(())
}

/// Returns the file names and the parsed command for one group of a dataset's files.
fn parse_dataset_step(
    datasets::DatasetFileGroup { paths, import_args: read }: datasets::DatasetFileGroup,
) -> Result<(String, ImportCommand)> {
    let names = paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
    let args = read.iter().map(OsString::from).chain(["--".into()]).chain(paths.into_iter().map(OsString::from));
    let invalid = |reason: &str| CliError::usage(format!("{names} cannot be read with {read:?}: {reason}"));
    let DatasetImportStep { source } =
        DatasetImportStep::try_parse_from(args).map_err(|error| invalid(error.to_string().trim()))?;
    match source {
        ImportCommand::Csv { .. }
        | ImportCommand::Adjacency { .. }
        | ImportCommand::Jsonl { .. }
        | ImportCommand::Users { .. }
        | ImportCommand::Items { .. } => Ok((names, source)),
        _ => Err(invalid("only csv, adjacency, jsonl, users and items read a file")),
    }
}

/// Returns true if the source is a file of events, which `--undo` can remove by reading it again.
fn has_events(source: &ImportCommand) -> bool {
    matches!(
        source,
        ImportCommand::Csv { .. }
            | ImportCommand::Adjacency { .. }
            | ImportCommand::Jsonl { .. }
            | ImportCommand::Dataset { .. }
    )
}

/// Previews how the cluster will interpret the events, then imports them.
async fn import_events<S>(
    source: S,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()>
where
    S: row::ImportSource<Record = Event> + 'static,
{
    let source = preview_events(source, target.cluster, target.is_dry_run || target.is_undo).await?;
    pipeline::run("events", source, target, options, report).await
}

async fn import_entities<T, S>(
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
    } else {
        "fields that the file lacks are kept unless --replace is given; an empty cell or a null removes a value"
    });
    pipeline::run(kind, source, target, options, report).await
}

/// Returns true if a file is read as JSON objects.
fn is_jsonl(input: &InputFile) -> bool {
    input.is_parquet() || folders::is_json_lines(input.path())
}

/// Imports the output of `docent export all`.
///
/// Users and items come before events, so that opt-outs and take-downs are in force by the time events arrive.
async fn import_full_export(
    target: &ImportTarget<'_>,
    dir: &Path,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    let open = |name: &str| {
        InputFile::open_or_empty(&dir.join(name)).map_err(|error| {
            error.with_hint("name a directory that `docent export all` has finished; nothing was sent")
        })
    };
    let users = open(export::USERS_FILE)?;
    let items = open(export::ITEMS_FILE)?;
    let events = open(export::EVENTS_FILE)?;
    let saved_schedules = schedules::read_file(&dir.join(export::SCHEDULES_FILE))?;
    import_schema(target, &dir.join(export::SCHEMA_FILE), report).await?;
    let file = dir.join(export::SCENARIOS_FILE);
    if file.exists() && !target.is_dry_run {
        let text = crate::settings_file::read(&file)?;
        scenarios::restore(target.cluster, &file, &text).await?;
    }
    import_erasures(target, &dir.join(export::ERASURES_FILE), report).await?;
    let read_options = EntityReadOptions::default();
    let target = &ImportTarget { is_export: true, ..*target };
    pipeline::run("users", entities::open_users_jsonl(users, &read_options)?, target, options, report).await?;
    pipeline::run("items", entities::open_items_jsonl(items, &read_options)?, target, options, report).await?;
    // An export writes milliseconds, so the unit must not be guessed.
    let timestamp_parser = TimestampParser { unit: TimestampUnit::Ms, ..TimestampParser::default() };
    let events = JsonlEventSource::open(events, &[], EventDefaults { timestamp_parser, ..event_defaults("") })?;
    // The export's schema already describes its events, so no rating scale is inferred.
    pipeline::run("events", events, target, options, report).await?;
    if !target.is_dry_run {
        report.add_plan_notes(schedules::restore(target.cluster, saved_schedules).await?);
    }
    Ok(())
}

/// Imports an export's erasures. They must arrive before the users and events that they exclude.
async fn import_erasures(target: &ImportTarget<'_>, file: &Path, report: &mut ImportReport) -> Result<()> {
    if !file.exists() {
        let warning = "erasures and the opt-outs of erased users are not imported";
        report.add_plan_notes(vec![format!("{} is missing: {warning}", file.display())]);
        return Ok(());
    }
    let count = crate::erasures::import(target.cluster, file, target.is_dry_run).await?;
    if count > 0 {
        report.add_plan_notes(vec![format!("{}: {}", file.display(), output::pluralize(count, "erasure"))]);
    }
    Ok(())
}

/// Applies an export's schema. It must arrive before the events that it describes.
async fn import_schema(target: &ImportTarget<'_>, file: &Path, report: &mut ImportReport) -> Result<()> {
    if !file.exists() {
        let note = format!("{} is missing: the cluster's current schema applies to the events", file.display());
        report.add_plan_notes(vec![note]);
        return Ok(());
    }
    let text = crate::settings_file::read(file)?;
    let spec = schema::parse(file, &text)?;
    if !target.is_dry_run {
        let change = schema::apply(target.cluster, spec, false).await?;
        let types = output::pluralize(change.changes.len() as u64, "type");
        report.add_plan_notes(vec![format!("{}: applied the export's schema, which changed {types}", file.display())]);
    }
    Ok(())
}

/// Imports a MovieLens directory: items first, so that no item is a stub for long.
pub async fn import_movielens(
    target: &ImportTarget<'_>,
    dir: &Path,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    if !dir.is_dir() {
        return Err(CliError::usage(format!("{} is not a directory", dir.display())));
    }
    let open = |name: &str| {
        InputFile::open(&dir.join(name)).map_err(|error| {
            error.with_hint(
                "a MovieLens directory holds ratings.csv and movies.csv; for other files see `docent import --help`",
            )
        })
    };
    // Open both files first, so that a directory that lacks one fails before anything is imported.
    let movies = open("movies.csv")?;
    let ratings = open("ratings.csv")?;
    pipeline::run("items", entities::open_movielens_movies(movies)?, target, options, report).await?;
    let ratings = CsvEventSource::open(ratings, &CsvDialect::default(), event_defaults("rating"))?;
    import_events(ratings, target, options, report).await
}

/// Imports a generated data set.
pub async fn import_generated(
    target: &ImportTarget<'_>,
    dataset: Arc<SyntheticDataset>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    pipeline::run("items", generated::item_source(Arc::clone(&dataset)), target, options, report).await?;
    pipeline::run("users", generated::user_source(Arc::clone(&dataset)), target, options, report).await?;
    pipeline::run("events", GeneratedEventSource::new(dataset), target, options, report).await
}
