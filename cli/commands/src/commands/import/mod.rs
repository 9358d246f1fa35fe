//! `docent import FILE...` and `docent import all|dataset|movielens|csv|adjacency|jsonl|users|items|generated`.
//!
//! | module | contents |
//! |---|---|
//! | `file_flags` | the flags that describe the format of a file |
//! | `files` | the subcommands that read files of events, users or items |
//! | `detected` | choosing one of those subcommands by the content of each file |
//! | `sql_queries` | `--sql`, and the queries that an import proposes |
//! | `orders` | the import of a shop's orders |
//! | `items` | the import of items: tables, shop feeds and whole catalogs |
//! | [`database`] | the results of a database's queries |
//! | `datasets` | known public datasets and the generated one |
//! | `event_types` | keeping the meaning of another system's event types |
//! | `full_export` | the directory that `docent export all` writes |

pub mod database;
mod datasets;
pub(super) mod detected;
mod event_types;
mod file_flags;
mod files;
mod full_export;
mod items;
mod orders;
mod sql_queries;

pub use datasets::import_movielens;
pub(crate) use file_flags::EventFormatFlag;
pub use file_flags::{EventFlags, TextFlags};
pub(crate) use sql_queries::SqlFlags;

use crate::cli::BinaryCommands;
use crate::commands::generate::DatasetSizeFlags;
use crate::database_flags::{DatabaseFlags, ImportDatabaseArgs};
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::import::command_line::ImportCommandLine;
use crate::import::inputs::InputLocation;
use crate::import::order_answers::{self, OrderAnswerFlags};
use crate::import::pipeline::PipelineOptions;
use crate::import::registry::ActiveImport;
use crate::import::report::{ImportReport, SourceSummary};
use crate::import::sender::ImportTarget;
use crate::import::undo;
use crate::path_arguments::{InputParser, LocationParser};
use docent_client::ClusterClient;
use docent_object_storage::Location;
use docent_types::import::ITEMS_SOURCE_PREFIX;
use docent_types::limits::MAX_BATCH_SIZE;
use files::FileCommand;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

/// The upper limit of `--parallel`.
pub(super) const MAX_CONCURRENT_BATCHES: usize = 64;

/// Flags of `docent import`.
#[derive(Debug, clap::Args)]
#[command(subcommand_negates_reqs = true, arg_required_else_help = true)]
pub struct ImportArgs {
    #[command(subcommand)]
    source: Option<ImportCommand>,
    /// Files, folders, s3:// or https:// URLs, or - for standard input. Their content is detected: events, orders,
    /// items, stock or users
    #[arg(required = true, value_name = "FILE", value_parser = InputParser)]
    files: Vec<InputLocation>,
    #[command(flatten)]
    queries: SqlFlags,
    /// Number of rejected lines to tolerate; with more, the exit code is 4
    #[arg(long, global = true, default_value_t = 0)]
    max_errors: u64,
    /// Write every rejected line to this file, as "file:line: field: reason"
    #[arg(long, global = true, value_name = "FILE")]
    rejects: Option<PathBuf>,
    /// Records per batch, 1 to 10000
    #[arg(long, global = true, default_value_t = 10_000)]
    batch: usize,
    /// Number of batches that are sent concurrently, 1 to 64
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
    /// Import events even if their reading is doubtful, as with an unused column that looks like the outcome
    #[arg(long, global = true)]
    confirm_reading: bool,
    /// Read the whole source and show how it would be imported, but send nothing
    #[arg(long, global = true)]
    dry_run: bool,
    /// Remove the file's events, apart from those that also arrived another way; use the same flags as for the
    /// import. For items, undo the latest import of the same files
    #[arg(long, global = true)]
    undo: bool,
    #[command(flatten)]
    orders: OrderAnswerFlags,
}

#[derive(Debug, clap::Subcommand)]
enum ImportCommand {
    /// Import the users, items and events from `docent export all` into a new cluster
    All {
        /// Directory or s3:// URL written by `docent export all`
        #[arg(value_parser = LocationParser)]
        dir: Location,
        /// Leave out the export's erasures, which only a cluster with the same data key can import. Old data of erased
        /// users is then accepted again, and their opt-outs are lost
        #[arg(long)]
        skip_erasures: bool,
    },
    /// Import the rows of queries on PostgreSQL or MySQL; `docent connect database` keeps them current
    Database(ImportDatabaseArgs),
    /// Import a known dataset in its published layout; omit the name to list the known datasets
    Dataset {
        /// Name of the dataset
        name: Option<String>,
        /// Directory or s3:// URL that holds the dataset's files
        #[arg(requires = "name", value_parser = LocationParser)]
        dir: Option<Location>,
        /// File with additional dataset definitions; see docs/reference/import-formats.md
        #[arg(long, value_name = "FILE")]
        definitions: Option<PathBuf>,
    },
    /// Import a MovieLens directory: movies.csv as items, ratings.csv as events
    Movielens {
        /// Directory or s3:// URL that holds movies.csv and ratings.csv
        #[arg(value_parser = LocationParser)]
        dir: Location,
    },
    #[command(flatten)]
    Files(FileCommand),
    /// Import a synthetic dataset, the same one that `docent generate` writes
    Generated(DatasetSizeFlags),
}

impl ImportCommand {
    /// Returns true if `--undo` can remove the command's events by reading its files again.
    fn can_undo_events(&self) -> bool {
        match self {
            ImportCommand::Files(command) => command.reads_events(),
            ImportCommand::Dataset { .. } => true,
            ImportCommand::All { .. }
            | ImportCommand::Database(_)
            | ImportCommand::Movielens { .. }
            | ImportCommand::Generated(_) => false,
        }
    }
}

/// Formats the command and its files as the import registry records them.
impl fmt::Display for ImportCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImportCommand::All { dir, .. } => write!(f, "all {dir}"),
            // The URL has not been checked for a password yet.
            ImportCommand::Database(_) => f.write_str("database"),
            ImportCommand::Dataset { name: Some(name), dir: Some(dir), .. } => {
                write!(f, "dataset {name} {dir}")
            }
            ImportCommand::Dataset { .. } => f.write_str("dataset"),
            ImportCommand::Movielens { dir } => write!(f, "movielens {dir}"),
            ImportCommand::Files(command) => fmt::Display::fmt(command, f),
            ImportCommand::Generated(_) => f.write_str("generated"),
        }
    }
}

impl ImportArgs {
    /// Rejects values that are out of range, and flags that do not apply to the source.
    fn validate(&self) -> Result<()> {
        check_range("--batch", self.batch, MAX_BATCH_SIZE)?;
        check_range("--parallel", self.parallel, MAX_CONCURRENT_BATCHES)?;
        if let (Some(_), [file, ..]) = (&self.source, &self.files[..]) {
            return Err(CliError::usage(format!("{file} stands before the subcommand; name the files after it")));
        }
        if matches!(self.source, Some(ImportCommand::Database(_))) && self.queries.has_queries() {
            return Err(CliError::usage("--sql applies to files, not to a database server")
                .with_hint("use --items-query, --events-query or --users-query"));
        }
        if self.source.is_some() && self.queries.has_queries() {
            return Err(CliError::usage("--sql stands before the subcommand; put it after csv, jsonl, users or items"));
        }
        let reads_only_events = matches!(&self.source, Some(ImportCommand::Files(command)) if command.reads_events());
        if self.replace && reads_only_events {
            return Err(CliError::usage("--replace applies to items and users, not to events"));
        }
        if self.undo && !self.source.as_ref().is_some_and(ImportCommand::can_undo_events) && !self.is_undo_of_items() {
            return Err(CliError::usage(
                "--undo applies to items, and to the events of csv, adjacency, jsonl and dataset",
            )
            .with_hint("`docent imports undo NUMBER` undoes other imports, but not their changes to users"));
        }
        Ok(())
    }

    fn is_undo_of_items(&self) -> bool {
        self.undo && matches!(self.source, Some(ImportCommand::Files(FileCommand::Items { .. })))
    }

    /// Returns the command and its files as the import registry records them.
    fn describe_source(&self) -> String {
        if let Some(source) = &self.source {
            return source.to_string();
        }
        let files = self.files.iter().map(InputLocation::to_string).collect::<Vec<_>>().join(" ");
        // A file such as `items sold.csv` must not pass for the subcommand, or an undo would leave its events.
        if files.starts_with(ITEMS_SOURCE_PREFIX) { format!("./{files}") } else { files }
    }

    /// Returns the command to correct if a reading is doubtful, or `None` if the user or a definition has settled it.
    fn unconfirmed_command(&self) -> Option<ImportCommandLine> {
        let is_defined = matches!(self.source, Some(ImportCommand::Dataset { .. } | ImportCommand::Movielens { .. }));
        if self.confirm_reading || self.undo || is_defined {
            return None;
        }
        Some(ImportCommandLine {
            has_subcommand: matches!(self.source, Some(ImportCommand::Files(_))),
            locations: self.files.iter().map(InputLocation::to_string).collect(),
            ..ImportCommandLine::from_process()
        })
    }

    fn pipeline_options(&self) -> PipelineOptions {
        PipelineOptions {
            batch_size: self.batch,
            max_concurrent_batches: self.parallel,
            retry_timeout: Duration::from_secs(self.retry_timeout),
        }
    }
}

pub(super) fn check_range(flag: &str, value: usize, max: usize) -> Result<()> {
    if (1..=max).contains(&value) {
        return Ok(());
    }
    Err(CliError::usage(format!("{flag} {value}: must be 1 to {max}")))
}

/// Runs the import and prints its summary.
pub async fn run(flags: &GlobalFlags, args: &ImportArgs, binary: &dyn BinaryCommands) -> Result<()> {
    args.validate()?;
    if let Some(ImportCommand::Dataset { name: None, definitions, .. }) = &args.source {
        return datasets::print_known_datasets(definitions.as_deref());
    }
    let cluster = flags.cluster_client()?;
    if args.is_undo_of_items() {
        return undo_latest_item_import(flags, &cluster, args).await;
    }

    let mut report = ImportReport::new(args.max_errors, args.rejects.as_deref(), args.dry_run)?;
    if args.undo {
        report = report.for_undo();
    }
    report.command_line = args.unconfirmed_command();
    // Only an import that adds data gets a number, with which it can be undone later.
    let adds_data = !args.undo && !args.dry_run;
    let registry_entry = adds_data.then(|| ActiveImport::new(&cluster, &args.describe_source()));
    let answers = args.orders.answers();
    let target = ImportTarget {
        answers: Some(&answers),
        restore_deleted: args.restore_deleted,
        replace: args.replace,
        is_dry_run: args.dry_run,
        is_undo: args.undo,
        registry_entry: registry_entry.as_ref(),
        ..ImportTarget::new(&cluster)
    };
    let result = match &args.source {
        Some(source) => import_source(source, binary, &target, args.pipeline_options(), &mut report).await,
        None => detected::import(&args.files, &args.queries, &target, args.pipeline_options(), &mut report).await,
    };

    // An import of orders has done this before it stored any.
    if result.is_ok()
        && !report.has_orders
        && let Err(failure) = order_answers::remember(&target, &answers).await
    {
        report.add_plan_notes(vec![order_answers::describe_failure(&failure)]);
    }

    // A failed import is recorded too, because it may have sent some of its records.
    let import_number = match &registry_entry {
        Some(entry) => entry.finish(&report, result.is_ok()).await,
        None => None,
    };
    result?;
    let reads_files = matches!(args.source, None | Some(ImportCommand::Files(_)));
    let is_empty = |source: &SourceSummary| source.counts.total() == 0 && source.warnings.is_empty();
    if reads_files
        && report.sources().iter().all(is_empty)
        && let Some(source) = report.sources().first()
    {
        return Err(CliError::failed(format!("nothing was imported: {} has no rows", source.name))
            .with_hint("check that the export is complete"));
    }
    report.with_import_number(import_number).finish(flags.output)
}

/// Undoes the latest import of the same item files. The files are not read, because they lack the previous values.
async fn undo_latest_item_import(flags: &GlobalFlags, cluster: &ClusterClient, args: &ImportArgs) -> Result<()> {
    let command_text = args.describe_source();
    let Some(earlier) = ActiveImport::new(cluster, &command_text).find_earlier().await? else {
        return Err(CliError::usage(format!("there is no import of \"{command_text}\" left to undo"))
            .with_hint("find it with `docent imports list`, and run `docent imports undo NUMBER`"));
    };
    undo::run(cluster, earlier.number, Some(&earlier), args.dry_run, flags.output).await
}

async fn import_source(
    source: &ImportCommand,
    binary: &dyn BinaryCommands,
    target: &ImportTarget<'_>,
    options: PipelineOptions,
    report: &mut ImportReport,
) -> Result<()> {
    match source {
        ImportCommand::All { dir, skip_erasures } => {
            full_export::import(target, dir, *skip_erasures, options, report).await
        }
        ImportCommand::Database(args) => {
            let time_zone = order_answers::fetch_for_import(target, options).await?.1.time_zone;
            let rows = binary.read_database(&DatabaseFlags { time_zone, ..args.database.clone() }).await?;
            let missing = database::MissingItems::from_flags(args.whole_catalog, args.confirm_hiding);
            database::import(rows, &args.database, missing, target, options, report).await
        }
        ImportCommand::Movielens { dir } => import_movielens(target, dir, options, report).await,
        ImportCommand::Generated(size) => {
            datasets::import_generated(target, size.build_dataset()?, options, report).await
        }
        ImportCommand::Dataset { name, dir, definitions } => {
            let (Some(name), Some(dir)) = (name, dir) else {
                return Err(CliError::usage("the directory is missing: run `docent import dataset NAME DIR`"));
            };
            datasets::import_known_dataset(name, dir, definitions.as_deref(), target, options, report).await
        }
        ImportCommand::Files(command) => files::import(command, target, options, report).await,
    }
}
