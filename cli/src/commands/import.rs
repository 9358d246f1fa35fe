//! `docent import all|dataset|movielens|csv|adjacency|jsonl|users|items|generated`.

use crate::cli::Shared;
use crate::client;
use crate::commands::export;
use crate::commands::generate::Size;
use crate::failure::{Failure, Result};
use crate::generate::world::World;
use crate::import::attributes::typed;
use crate::import::columns;
use crate::import::datasets::{self, DataSet};
use crate::import::deliver::{Deliver, Receiver};
use crate::import::events::{Adjacency, Defaults, Jsonl};
use crate::import::file::{self, Input};
use crate::import::generated::{self, GeneratedEvents};
use crate::import::meaning::understood;
use crate::import::pipeline::{self, Options};
use crate::import::properties::Properties;
use crate::import::records::Quotes;
use crate::import::register::Entry;
use crate::import::report::Report;
use crate::import::row::{self, Attributed, Update};
use crate::import::several::Several;
use crate::import::table::{Csv, Dialect};
use crate::import::things::{self, Reading};
use crate::import::time::{self, Times, Unit};
use crate::import::{folders, undo};
use crate::{scenarios, schedules, schema, show};
use clap::Parser;
use docent_proto::v1::Event;
use docent_runtime::{Clock, SystemClock};
use docent_types::limits::BATCH_MAX;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Flags of `docent import`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(subcommand)]
    source: Source,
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
    patience: u64,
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
enum Source {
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
        forms: Option<PathBuf>,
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
        form: Form,
        /// Columns to store as event context
        #[arg(long, value_delimiter = ',', value_name = "COLUMN,...")]
        context: Vec<String>,
        /// Separator for cells that hold several items
        #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
        several: String,
        /// Item suffixes that give the event type and are stripped from the id: --endings=-1=click,-0=impression
        #[arg(long, value_delimiter = ',', value_parser = columns::parse_map, value_name = "ENDING=TYPE,...")]
        endings: Vec<(String, String)>,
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
        form: Form,
    },
    /// Import items from JSON Lines or CSV (item_id, title, categories separated by |, description, published, other
    /// columns as attributes; or one property per line). Take-down marks are applied
    Items {
        /// Files or folders to import; .jsonl, .ndjson and .json are read as JSON Lines, others as CSV
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
        #[command(flatten)]
        form: Form,
    },
    /// Import a synthetic data set, the same that `docent generate` writes
    Generated(Size),
}

/// As the register of imports shows it.
impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (form, files) = match self {
            Source::All { dir } => ("all", std::slice::from_ref(dir)),
            Source::Dataset { name, dir, .. } => (name.as_deref().unwrap_or("dataset"), dir.as_slice()),
            Source::Movielens { dir } => ("movielens", std::slice::from_ref(dir)),
            Source::Csv { files, .. } => ("csv", files.as_slice()),
            Source::Adjacency { files, .. } => ("adjacency", files.as_slice()),
            Source::Jsonl { files, .. } => ("jsonl", files.as_slice()),
            Source::Users { files, .. } => ("users", files.as_slice()),
            Source::Items { files, .. } => ("items", files.as_slice()),
            Source::Generated(_) => ("generated", [].as_slice()),
        };
        if matches!(self, Source::Dataset { .. }) {
            f.write_str("dataset ")?;
        }
        f.write_str(form)?;
        files.iter().try_for_each(|file| write!(f, " {}", file.display()))
    }
}

/// Flags for parsing a delimited file.
#[derive(Debug, clap::Args)]
struct Form {
    /// Map fields to columns, by name or 1-based number: --map user_id=uid,item_id=3
    #[arg(long, value_delimiter = ',', value_parser = columns::parse_map, value_name = "FIELD=COLUMN,...")]
    map: Vec<(String, String)>,
    /// Field delimiter of one or more characters; "\t" is a tab [default: detected from the first line: , ; | :: or
    /// tab]
    #[arg(long, default_value = "", hide_default_value = true)]
    delimiter: String,
    /// Handling of double quotes
    #[arg(long, value_enum, default_value_t)]
    quotes: Quotes,
    /// Treat the first line as data; use column numbers in --map
    #[arg(long)]
    no_header: bool,
    #[command(flatten)]
    text: TextFlags,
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
    timestamp_unit: Unit,
    /// Format of ambiguous timestamps, in strptime syntax: '%d/%m/%Y %H:%M'; may be repeated
    #[arg(long, value_name = "FORM", value_parser = time::parse_form)]
    time_format: Vec<String>,
}

impl TextFlags {
    /// All of them before the first is read: one that is missing must not leave half an import.
    fn open(&self, paths: &[PathBuf], report: &mut Report) -> Result<Vec<Input>> {
        let found = folders::find(paths)?;
        report.plan(found.notes);
        Ok(found.inputs.into_iter().map(|input| input.written_in(self.encoding)).collect())
    }

    fn times(&self) -> Times {
        Times { unit: self.timestamp_unit, forms: self.time_format.clone() }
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
    fn defaults(&self, text: &TextFlags) -> Result<Defaults> {
        let times = text.times();
        let parse = |text: &String| times.parse(text).map_err(|why| Failure::usage(format!("--timestamp: {why}")));
        let timestamp_ms = self.timestamp.as_ref().map(parse).transpose()?;
        Ok(Defaults { timestamp_ms, times, unrated: self.unrated, ..defaults(&self.event_type) })
    }
}

fn defaults(event_type: &str) -> Defaults {
    let now_ms = SystemClock::default().now_ms();
    Defaults { event_type: event_type.to_owned(), timestamp_ms: None, times: Times::default(), now_ms, unrated: None }
}

impl Form {
    fn dialect(&self, context: &[String]) -> Result<Dialect> {
        let delimiter = match self.delimiter.as_str() {
            "\\t" | "tab" => "\t",
            text if text.contains(['"', '\n', '\r']) || text.len() > DELIMITER_BYTES_MAX => {
                return Err(Failure::usage(format!(
                    "--delimiter {text:?}: must be short and contain no quotes or line breaks"
                )));
            }
            text => text,
        };
        Ok(Dialect {
            delimiter: delimiter.to_owned(),
            quotes: self.quotes,
            has_header: !self.no_header,
            map: self.map.clone(),
            context: context.to_vec(),
            several: Several::default(),
        })
    }

    fn reading(&self) -> Result<Reading> {
        Ok(Reading { dialect: self.dialect(&[])?, times: self.text.times() })
    }
}

/// More is a mistake.
const DELIMITER_BYTES_MAX: usize = 16;

/// Imports a source; prints the summary.
pub async fn run(shared: &Shared, args: &Args) -> Result<()> {
    for (flag, value, max) in [("--batch", args.batch, BATCH_MAX), ("--parallel", args.parallel, 64)] {
        if !(1..=max).contains(&value) {
            return Err(Failure::usage(format!("{flag} {value}: must be 1 to {max}")));
        }
    }
    if let Source::Dataset { name: None, forms, .. } = &args.source {
        println!("{}", list(&datasets::all(forms.as_deref())?));
        return Ok(());
    }
    let options = Options { batch: args.batch, parallel: args.parallel, patience: Duration::from_secs(args.patience) };
    let cluster = shared.cluster()?;
    let (restore_deleted, is_dry_run) = (args.restore_deleted, args.dry_run);
    let to =
        Receiver { restore_deleted, replace: args.replace, is_dry_run, is_undo: args.undo, ..Receiver::new(&cluster) };
    if args.replace && matches!(args.source, Source::Csv { .. } | Source::Adjacency { .. } | Source::Jsonl { .. }) {
        return Err(Failure::usage("--replace applies to items and users, not to events"));
    }
    if args.undo && matches!(args.source, Source::Items { .. }) {
        let earlier = Entry::new(&cluster, &args.source.to_string()).find_earlier().await.map_err(client::failure)?;
        let earlier = earlier.ok_or_else(|| {
            Failure::usage(format!("there is no import of \"{}\" left to undo", args.source))
                .advise("find it with `docent imports list`, and run `docent imports undo NUMBER`")
        })?;
        return undo::run(&cluster, earlier.number, Some(&earlier), is_dry_run, shared.output).await;
    }
    let mut report = Report::new(args.max_errors, args.rejects.as_deref(), is_dry_run)?;
    if args.undo {
        if !has_events(&args.source) {
            return Err(Failure::usage("--undo takes back items, and the events of csv, adjacency, jsonl and dataset")
                .advise("`docent imports undo NUMBER` undoes other imports, but not their changes to users"));
        }
        report = report.of_undo();
    }
    let entry = (!args.undo && !is_dry_run).then(|| Entry::new(&cluster, &args.source.to_string()));
    let fed = feed(&args.source, &Receiver { entry: entry.as_ref(), ..to }, options, &mut report).await;
    let import = match &entry {
        Some(entry) => entry.end(&report, fed.is_ok()).await,
        None => None,
    };
    fed?;
    report.numbered(import).finish(shared.output)
}

async fn feed(source: &Source, to: &Receiver<'_>, options: Options, report: &mut Report) -> Result<()> {
    match source {
        Source::All { dir } => all(to, dir, options, report).await?,
        Source::Movielens { dir } => movielens(to, dir, options, report).await?,
        Source::Generated(size) => generated(to, size.world()?, options, report).await?,
        Source::Dataset { name, dir, forms } => {
            let (Some(name), Some(dir)) = (name, dir) else {
                return Err(Failure::usage("which directory? docent import dataset NAME DIR"));
            };
            dataset((name, dir, forms.as_deref()), to, options, report).await?;
        }
        Source::Csv { files, form, context, several, endings, events } => {
            let several = Several { by: several.clone(), endings: endings.clone() };
            let dialect = Dialect { several, ..form.dialect(context)? };
            let inputs = form.text.open(files, report)?;
            if let Some(input) = inputs.iter().find(|input| input.is_parquet()) {
                return Err(Failure::usage(format!("{} is a parquet file", input.name()))
                    .advise("import it with `docent import jsonl`: its columns are read as keys"));
            }
            for input in inputs {
                events_of(Csv::open(input, &dialect, events.defaults(&form.text)?)?, to, options, report).await?;
            }
        }
        Source::Adjacency { files, text, events } => {
            for input in text.open(files, report)? {
                let source = Adjacency::open(input, events.defaults(text)?)?;
                events_of(source, to, options, report).await?;
            }
        }
        Source::Jsonl { files, map, text, events } => {
            for input in text.open(files, report)? {
                let source = Jsonl::open(input, map, events.defaults(text)?)?;
                events_of(source, to, options, report).await?;
            }
        }
        Source::Users { files, form } => {
            let reading = form.reading()?;
            for input in form.text.open(files, report)? {
                let open = if is_jsonl(&input) { things::users_jsonl } else { things::users_csv };
                things_of("users", open(input, &reading)?, &reading.times, to, options, report).await?;
            }
        }
        Source::Items { files, form } => items(files, form, to, options, report).await?,
    }
    Ok(())
}

/// Imports items; tables with a line a property belong together.
async fn items(files: &[PathBuf], form: &Form, to: &Receiver<'_>, options: Options, report: &mut Report) -> Result<()> {
    let (reading, mut tables) = (form.reading()?, Vec::new());
    for input in form.text.open(files, report)? {
        if is_jsonl(&input) {
            things_of("items", things::items_jsonl(input, &reading)?, &reading.times, to, options, report).await?;
        } else if let Some(columns) = Properties::columns(&input, &reading)? {
            tables.push((input, columns));
        } else {
            things_of("items", things::items_csv(input, &reading)?, &reading.times, to, options, report).await?;
        }
    }
    if !tables.is_empty() {
        things_of("items", Properties::new(tables, reading.clone()), &reading.times, to, options, report).await?;
    }
    Ok(())
}

/// One import of a data set's table, as on a command line of its own.
#[derive(Debug, clap::Parser)]
#[command(name = "docent import", no_binary_name = true)]
struct Step {
    #[command(subcommand)]
    source: Source,
}

/// Lists the data sets with their descriptions, one per line.
fn list(known: &BTreeMap<String, DataSet>) -> String {
    known.iter().map(|(name, set)| format!("{name:<16}{}", set.about)).collect::<Vec<_>>().join("\n")
}

/// Imports the files of a known data set.
async fn dataset(
    (name, dir, forms): (&str, &Path, Option<&Path>),
    to: &Receiver<'_>,
    options: Options,
    report: &mut Report,
) -> Result<()> {
    let known = datasets::all(forms)?;
    let set = known.get(name).ok_or_else(|| {
        Failure::usage(format!("unknown data set {name:?}"))
            .advise(format!("there are {}", known.keys().cloned().collect::<Vec<_>>().join(", ")))
    })?;
    let (files, rest) = set.find(dir)?;
    report.plan(rest);
    // All of them before the first is read: a mistake in the table must not leave half an import.
    let steps: Vec<(String, Source)> = files.into_iter().map(step).collect::<Result<_>>()?;
    for (names, source) in steps {
        if to.is_undo && !has_events(&source) {
            report.plan(vec![format!(
                "{names}: only events are taken back; `docent imports undo NUMBER` also reverts items"
            )]);
            continue;
        }
        Box::pin(feed(&source, to, options, report)).await?;
    }
    Ok(())
}

/// Returns the file names and the parsed [`Source`] for one group of a data set's files.
fn step(datasets::Found { paths, read }: datasets::Found) -> Result<(String, Source)> {
    let names = paths.iter().map(|path| path.display().to_string()).collect::<Vec<_>>().join(", ");
    let words = read.iter().map(OsString::from).chain(["--".into()]).chain(paths.into_iter().map(OsString::from));
    let wrong = |why: &str| Failure::usage(format!("{names} cannot be read with {read:?}: {why}"));
    let Step { source } = Step::try_parse_from(words).map_err(|error| wrong(error.to_string().trim()))?;
    match source {
        Source::Csv { .. }
        | Source::Adjacency { .. }
        | Source::Jsonl { .. }
        | Source::Users { .. }
        | Source::Items { .. } => Ok((names, source)),
        _ => Err(wrong("only csv, adjacency, jsonl, users and items read a file")),
    }
}

/// Whether a source can be taken back.
fn has_events(source: &Source) -> bool {
    matches!(source, Source::Csv { .. } | Source::Adjacency { .. } | Source::Jsonl { .. } | Source::Dataset { .. })
}

/// Imports events, and tells first what they mean to the cluster.
async fn events_of<S>(source: S, to: &Receiver<'_>, options: Options, report: &mut Report) -> Result<()>
where
    S: row::Source<Record = Event> + 'static,
{
    let source = understood(source, to.cluster, to.is_dry_run || to.is_undo).await?;
    pipeline::run("events", source, to, options, report).await
}

async fn things_of<T, S>(
    what: &'static str,
    source: S,
    times: &Times,
    to: &Receiver<'_>,
    options: Options,
    report: &mut Report,
) -> Result<()>
where
    T: Attributed,
    S: row::Source<Record = Update<T>> + 'static,
    for<'a> Receiver<'a>: Deliver<Update<T>>,
{
    let mut source = typed(source, times, to.cluster, to.is_dry_run).await?;
    source.tell(if to.replace {
        "--replace: stored fields that the file does not have are removed"
    } else {
        "fields that the file lacks are kept unless --replace is given; an empty cell or a null removes a value"
    });
    pipeline::run(what, source, to, options, report).await
}

/// Whether a file is read as JSON objects.
fn is_jsonl(input: &Input) -> bool {
    input.is_parquet() || folders::is_json_lines(input.path())
}

/// Imports an export of everything. Users come first, so that nobody is collected or answered against their will for a moment, and what is taken
/// down is so when it comes in.
async fn all(to: &Receiver<'_>, dir: &Path, options: Options, report: &mut Report) -> Result<()> {
    let open = |name: &str| {
        Input::open_or_empty(&dir.join(name)).map_err(|failure| {
            failure.advise("name a directory that `docent export all` has finished; nothing was sent")
        })
    };
    let (users, items, events) = (open(export::USERS)?, open(export::ITEMS)?, open(export::EVENTS)?);
    let saved_schedules = schedules::read_file(&dir.join(export::SCHEDULES))?;
    take_schema(to, &dir.join(export::SCHEMA), report).await?;
    let file = dir.join(export::SCENARIOS);
    if file.exists() && !to.is_dry_run {
        let text = crate::settings_file::read(&file)?;
        scenarios::restore(to.cluster, &file, &text).await?;
    }
    take_erasures(to, &dir.join(export::ERASURES), report).await?;
    let reading = Reading::default();
    let to = &Receiver { is_export: true, ..*to };
    pipeline::run("users", things::users_jsonl(users, &reading)?, to, options, report).await?;
    pipeline::run("items", things::items_jsonl(items, &reading)?, to, options, report).await?;
    // As an export writes them.
    let times = Times { unit: Unit::Ms, ..Times::default() };
    let events = Jsonl::open(events, &[], Defaults { times, ..defaults("") })?;
    // Its own schema says what they mean: no scale is guessed.
    pipeline::run("events", events, to, options, report).await?;
    if !to.is_dry_run {
        report.plan(schedules::restore(to.cluster, saved_schedules).await?);
    }
    Ok(())
}

/// Gives the cluster the erasures of an export, before the users and events that they must keep out.
async fn take_erasures(to: &Receiver<'_>, file: &Path, report: &mut Report) -> Result<()> {
    if !file.exists() {
        let warning = "erasures and the opt-outs of erased users do not come along";
        report.plan(vec![format!("{} is not there: {warning}", file.display())]);
        return Ok(());
    }
    let count = crate::erasures::import(to.cluster, file, to.is_dry_run).await?;
    if count > 0 {
        report.plan(vec![format!("{}: {}", file.display(), show::plural(count, "erasure"))]);
    }
    Ok(())
}

/// Gives the cluster the schema of an export, before the events that it is about.
async fn take_schema(to: &Receiver<'_>, file: &Path, report: &mut Report) -> Result<()> {
    if !file.exists() {
        let told = format!("{} is not there: the cluster's own schema says what the events mean", file.display());
        report.plan(vec![told]);
        return Ok(());
    }
    let text = crate::settings_file::read(file)?;
    let form = schema::parse(file, &text)?;
    if !to.is_dry_run {
        let change = schema::apply(to.cluster, form, false).await.map_err(client::failure)?;
        let types = show::plural(change.changes.len() as u64, "type");
        report.plan(vec![format!("{}: applied the export's schema, which changed {types}", file.display())]);
    }
    Ok(())
}

/// Imports a MovieLens directory: items first, so that no item is a stub for long.
pub async fn movielens(to: &Receiver<'_>, dir: &Path, options: Options, report: &mut Report) -> Result<()> {
    if !dir.is_dir() {
        return Err(Failure::usage(format!("{} is not a directory", dir.display())));
    }
    let open = |name: &str| {
        Input::open(&dir.join(name)).map_err(|failure| {
            failure.advise(
                "a MovieLens directory holds ratings.csv and movies.csv; for other files see `docent import --help`",
            )
        })
    };
    // Both files first: a directory that lacks one is refused before anything is imported.
    let (movies, ratings) = (open("movies.csv")?, open("ratings.csv")?);
    pipeline::run("items", things::movies(movies)?, to, options, report).await?;
    let ratings = Csv::open(ratings, &Dialect::default(), defaults("rating"))?;
    events_of(ratings, to, options, report).await
}

/// Imports a generated data set.
pub async fn generated(to: &Receiver<'_>, world: Arc<World>, options: Options, report: &mut Report) -> Result<()> {
    pipeline::run("items", generated::items(Arc::clone(&world)), to, options, report).await?;
    pipeline::run("users", generated::users(Arc::clone(&world)), to, options, report).await?;
    pipeline::run("events", GeneratedEvents::new(world), to, options, report).await
}
