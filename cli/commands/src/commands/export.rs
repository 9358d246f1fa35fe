//! `docent export all|events|items|users|vectors|recommendations|stored-recommendations|examples`.

mod examples;
pub mod parquet_tables;
pub mod record_writer;
mod stored_recommendations;

pub use record_writer::NestedFormat;

use crate::deleted_items::DeletedItemLine;
use crate::erasures;
use crate::error::{CliError, Result};
use crate::export_manifest::ExportManifest;
use crate::generate::event_writer::{EventFileFormat, EventWriter};
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::json_lines::{ItemLine, lossless_types, write_line};
use crate::output::{self, ProgressReporter};
use crate::output_file::OutputFile;
use crate::page_stream::next_page;
use crate::path_arguments::LocationParser;
use docent_backup::snapshot::with_snapshot;
use docent_backup::{omissions, scenarios, schedules, schema};
use docent_client::{ClusterClient, GrpcClient, ResponseStream};
use docent_ingest::escaping::escape_listed_id;
use docent_object_storage::Location;
use docent_proto::event_page::for_each_event;
use docent_proto::v1;
use record_writer::{ListFormat, RecordWriter, TableFormat, WrittenCount, choose_format};
use serde_json::json;
use std::collections::BTreeSet;
use std::io;

/// The names of the tables in a full export, without the extension of their format.
pub const USERS_TABLE: &str = "users";
pub const ITEMS_TABLE: &str = "items";
pub const EVENTS_TABLE: &str = "events";
/// The attributes of items in each store, in a full export.
pub const STORES_FILE: &str = "stores.jsonl";
/// The marks of erased users in a full export.
pub const ERASURES_FILE: &str = "erasures.jsonl";
/// The encrypted hints of erased users' orders in a full export.
pub const ERASED_ORDERS_FILE: &str = "erased_orders.txt";
/// The tombstones of items in a full export.
pub const DELETED_ITEMS_FILE: &str = "deleted_items.jsonl";
/// The schema's file name in an export directory.
pub const SCHEMA_FILE: &str = "schema.toml";
/// The scenarios in a full export.
pub const SCENARIOS_FILE: &str = "scenarios.toml";
/// The training schedules in a full export.
pub const SCHEDULES_FILE: &str = "schedules.json";

/// Flags of `docent export`.
#[derive(Debug, clap::Args)]
pub struct ExportArgs {
    #[command(subcommand)]
    command: ExportCommand,
    /// Output file or s3:// URL, written atomically [default: stdout]. For `all`, the directory to create
    #[arg(long, global = true, value_name = "FILE", value_parser = LocationParser)]
    out: Option<Location>,
    /// Write pseudonyms instead of user, session and event ids; without the role for personal data, an export always
    /// does
    #[arg(long, global = true)]
    pseudonymous: bool,
}

#[derive(Debug, clap::Subcommand)]
enum ExportCommand {
    /// Export users, items, events, erasures, the schema, scenarios and schedules for `docent import all`
    All {
        /// File format of the users, items and events
        #[arg(long, value_enum, default_value_t = NestedFormat::Jsonl)]
        format: NestedFormat,
    },
    /// Export all stored events in the format that `docent import jsonl` (or csv) reads
    Events {
        /// File format [default: from the file extension, otherwise jsonl]
        #[arg(long, value_enum)]
        format: Option<TableFormat>,
    },
    /// Export all items, with take-downs marked, in the format that `docent import items` reads
    Items {
        /// File format [default: from the file extension, otherwise jsonl]
        #[arg(long, value_enum)]
        format: Option<NestedFormat>,
    },
    /// Export each store's stock, prices and other attributes, as JSON Lines that `docent import items` reads
    Stores,
    /// Export all users with attributes, consent and blocks, in the format that `docent import users` reads
    Users {
        /// File format [default: from the file extension, otherwise jsonl]
        #[arg(long, value_enum)]
        format: Option<NestedFormat>,
    },
    /// Export a model version's vectors, one per line: {"id": ..., "values": [...]}; values round-trip exactly as f32
    Vectors {
        /// Kind of vectors to export
        #[arg(long, value_enum, default_value_t)]
        keyspace: VectorKeyspace,
        /// The model version [default: the live one]
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        version: u64,
        /// File format [default: from the file extension, otherwise jsonl]
        #[arg(long, value_enum)]
        format: Option<NestedFormat>,
    },
    /// Export the top n items for every user who has not opted out, one user per line: user<TAB>item item ...
    Recommendations(RecommendationsArgs),
    /// Export the lists that users were served, with their probabilities and outcomes; omits users with any opt-out
    StoredRecommendations {
        /// File format: jsonl has a line for each list, and csv and parquet have one for each item [default: from the
        /// file extension, otherwise jsonl]
        #[arg(long, value_enum)]
        format: Option<TableFormat>,
    },
    /// Export the ranker's training examples as Parquet, to train a ranker with LightGBM or XGBoost
    Examples {
        /// A job of `docent train --keep-examples true` [default: run one, whose version does not go live]
        #[arg(long)]
        job: Option<u64>,
    },
}

/// Flags of `docent export recommendations`.
#[derive(Debug, clap::Args)]
struct RecommendationsArgs {
    /// Items per user, 1 to 1000 [default: 20, or what a query with the scenario returns]
    #[arg(short)]
    n: Option<u32>,
    /// Expression that every item must satisfy, such as `in_stock and language == user.language`
    #[arg(long, value_name = "EXPRESSION")]
    filter: Option<String>,
    /// Apply the rules of this scenario
    #[arg(long, value_name = "NAME")]
    scenario: Option<String>,
    /// File format [default: parquet for the extension .parquet, otherwise text]
    #[arg(long, value_enum)]
    format: Option<ListFormat>,
    /// Add titles, and a recommendation_id that credits clicks in the results. Text is then JSON Lines
    #[arg(long)]
    details: bool,
}

/// The number of recommendations for each user if neither a flag nor a scenario is given.
const DEFAULT_RECOMMENDATIONS_PER_USER: u32 = 20;
/// The maximum number of distinct warnings that an export of recommendations prints.
const MAX_PRINTED_WARNINGS: usize = 10;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
enum VectorKeyspace {
    /// One vector per user
    Users,
    /// One vector per item
    #[default]
    Items,
}

/// The cluster that is exported, and the form in which it is read.
#[derive(Clone, Copy)]
struct ExportSource<'a> {
    cluster: &'a ClusterClient,
    /// Without a snapshot, each call takes its own.
    snapshot: Option<&'a v1::Snapshot>,
    is_pseudonymous: bool,
}

impl ExportSource<'_> {
    fn request(self) -> v1::ExportRequest {
        v1::ExportRequest {
            snapshot: self.snapshot.cloned(),
            pseudonymous: self.is_pseudonymous,
            ..v1::ExportRequest::default()
        }
    }
}

/// Runs `docent export`. The number of lines or rows written is reported on stderr.
pub async fn run(flags: &GlobalFlags, args: &ExportArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let source = ExportSource { cluster: &cluster, snapshot: None, is_pseudonymous: args.pseudonymous };
    let out = args.out.as_ref();
    match &args.command {
        ExportCommand::All { format } => {
            let dir = out.ok_or_else(|| CliError::usage("`export all` needs --out DIR, the directory to create"))?;
            export_all(source, dir, *format).await
        }
        ExportCommand::Events { format } => {
            let format = choose_format(*format, out, TableFormat::Jsonl)?;
            write_file(out, async |target| export_events(source, format, target).await).await
        }
        ExportCommand::StoredRecommendations { format } => {
            let format = choose_format(*format, out, TableFormat::Jsonl)?;
            write_file(out, async |target| stored_recommendations::export(source, format, target).await).await
        }
        ExportCommand::Examples { job } => {
            if out.is_none() {
                return Err(CliError::usage("`export examples` needs --out FILE, the Parquet file to write"));
            }
            write_file(out, async |target| examples::export(source, *job, target).await).await
        }
        ExportCommand::Items { format } => {
            let format = choose_format(*format, out, NestedFormat::Jsonl)?;
            write_file(out, async |target| export_items(source, format, target).await).await
        }
        ExportCommand::Stores => write_file(out, async |target| export_stores(source, target).await).await,
        ExportCommand::Users { format } => {
            let format = choose_format(*format, out, NestedFormat::Jsonl)?;
            write_file(out, async |target| export_users(source, format, target).await).await
        }
        ExportCommand::Vectors { keyspace, version, format } => {
            let format = choose_format(*format, out, NestedFormat::Jsonl)?;
            write_file(out, async |target| export_vectors(source, *keyspace, *version, format, target).await).await
        }
        ExportCommand::Recommendations(lists) => {
            let format = match lists.format {
                None if lists.details => choose_format(None, out, NestedFormat::Jsonl)?.into(),
                format => choose_format(format, out, ListFormat::Text)?,
            };
            write_file(out, async |target| export_recommendations(source, lists, format, target).await).await
        }
    }
}

/// Has `write` fill a file or stdout, and reports the number of lines or rows that it returns.
async fn write_file(
    out: Option<&Location>,
    write: impl AsyncFnOnce(&mut OutputFile) -> Result<WrittenCount>,
) -> Result<()> {
    let mut target = OutputFile::open(out)?;
    let count = write(&mut target).await?;
    let name = target.name();
    target.finish()?;
    output::print_note(format!("wrote {count} to {name}"));
    Ok(())
}

/// Writes a full export into a new directory.
async fn export_all(source: ExportSource<'_>, dir: &Location, format: NestedFormat) -> Result<()> {
    let cluster = source.cluster;
    let schema = schema::fetch(cluster).await?;
    omissions::describe_export(cluster, &schema).await?.iter().for_each(output::print_note);
    let scenarios = scenarios::to_toml(&scenarios::fetch(cluster).await?)?;
    let schedules = schedules::fetch_text(cluster).await?;

    create_export_folder(dir)?;
    for (name, text) in
        [(SCHEMA_FILE, schema::to_toml(&schema)), (SCENARIOS_FILE, scenarios), (SCHEDULES_FILE, schedules)]
    {
        OutputFile::write_text(&dir.join(name), &text)?;
    }
    with_snapshot(cluster, &output::TerminalObserver, async |snapshot| {
        let manifest = ExportManifest {
            data_key_fingerprint: snapshot.data_key_fingerprint.clone(),
            is_pseudonymous: source.is_pseudonymous || snapshot.is_pseudonymous,
        };
        manifest.write(dir)?;
        export_data_files(ExportSource { snapshot: Some(snapshot), ..source }, dir, format).await
    })
    .await
}

fn create_export_folder(dir: &Location) -> Result<()> {
    dir.create_new_folder().map_err(|error| {
        let failure = CliError::storage("create", dir, &error);
        if error.kind() != io::ErrorKind::AlreadyExists {
            return failure;
        }
        failure.with_hint("name a directory that does not exist yet, so that two exports are never mixed")
    })
}

/// Writes the files of events, items, stores, deleted items, erasures, erased orders and users.
///
/// Items come after events, so that every item that an event refers to is included. Users come last, because `import
/// all` rejects a directory without them. An interrupted export therefore cannot be mistaken for a complete one.
async fn export_data_files(source: ExportSource<'_>, dir: &Location, format: NestedFormat) -> Result<()> {
    let events = dir.join(&format.file_name(EVENTS_TABLE));
    write_file(Some(&events), async |target| export_events(source, format.into(), target).await).await?;

    let items = dir.join(&format.file_name(ITEMS_TABLE));
    write_file(Some(&items), async |target| export_items(source, format, target).await).await?;

    let stores = dir.join(STORES_FILE);
    write_file(Some(&stores), async |target| export_stores(source, target).await).await?;

    let deleted_items = dir.join(DELETED_ITEMS_FILE);
    write_file(Some(&deleted_items), async |target| export_deleted_items(source, target).await).await?;

    let erasures = dir.join(ERASURES_FILE);
    write_file(Some(&erasures), async |target| export_erasure_marks(source, target).await).await?;

    let erased_orders = dir.join(ERASED_ORDERS_FILE);
    write_file(Some(&erased_orders), async |target| export_erased_orders(source, target).await).await?;

    let users = dir.join(&format.file_name(USERS_TABLE));
    write_file(Some(&users), async |target| export_users(source, format, target).await).await
}

/// Writes the records that `to_records` takes from each page, reports progress, and returns their number.
async fn write_pages<P, R>(
    stream: ResponseStream<P>,
    writer: RecordWriter<'_, R>,
    mut to_records: impl FnMut(P) -> Result<Vec<R>>,
) -> Result<WrittenCount> {
    write_pages_with(stream, writer, |page, writer| {
        to_records(page)?.iter().try_for_each(|record| writer.write(record))
    })
    .await
}

/// Like [`write_pages`], where `write_page` passes the records to the writer itself.
async fn write_pages_with<'w, P, R>(
    mut stream: ResponseStream<P>,
    mut writer: RecordWriter<'w, R>,
    mut write_page: impl FnMut(P, &mut RecordWriter<'w, R>) -> Result<()>,
) -> Result<WrittenCount> {
    let mut progress = ProgressReporter::new("exporting", 0);
    let hint = "the output file was not created; run the export again";
    while let Some(page) = next_page(&mut stream).await.map_err(|error| error.with_hint(hint))? {
        write_page(page, &mut writer)?;
        let count = writer.written();
        progress.update(count.records, count.to_string());
    }
    writer.finish()
}

async fn export_events(source: ExportSource<'_>, format: TableFormat, target: &mut OutputFile) -> Result<WrittenCount> {
    let request =
        v1::ExportEventsRequest { import: 0, snapshot: source.snapshot.cloned(), pseudonymous: source.is_pseudonymous };
    let stream = source.cluster.call_idempotent(GrpcClient::export_events, request).await?;
    let writer = match format {
        TableFormat::Jsonl => event_lines(target, EventFileFormat::Jsonl)?,
        TableFormat::Csv => event_lines(target, EventFileFormat::Csv)?,
        TableFormat::Parquet => RecordWriter::parquet(target, parquet_tables::event_columns())?,
    };
    write_pages_with(stream.into_encoded(), writer, |page, writer| for_each_event(&page, |event| writer.write(event)))
        .await
}

fn event_lines(target: &mut OutputFile, format: EventFileFormat) -> Result<RecordWriter<'_, v1::Event>> {
    let mut writer = EventWriter::new(format);
    target.write(|out| writer.start(out))?;
    Ok(RecordWriter::lines(target, move |out, event| writer.write(out, event)))
}

async fn export_items(source: ExportSource<'_>, format: NestedFormat, target: &mut OutputFile) -> Result<WrittenCount> {
    let declared = schema::fetch_attribute_types(source.cluster).await?.items;
    let stream = source.cluster.call_idempotent(GrpcClient::export_items, source.request()).await?;
    let writer = match format {
        NestedFormat::Jsonl => {
            RecordWriter::lines(target, |out, item| write_line(out, &ItemLine::from_stored(item, &declared)))
        }
        NestedFormat::Parquet => RecordWriter::parquet(target, parquet_tables::item_columns())?,
    };
    write_pages(stream, writer, |page: v1::ItemPage| Ok(page.items)).await
}

async fn export_stores(source: ExportSource<'_>, target: &mut OutputFile) -> Result<WrittenCount> {
    let request = v1::ExportRequest { store_rows: true, ..source.request() };
    let stream = source.cluster.call_idempotent(GrpcClient::export_items, request).await?;
    let writer = RecordWriter::lines(target, |out, row: &v1::StoreRow| {
        write_line(out, &json!({"item_id": row.item_id, "store_code": row.store_code, "attributes": row.attributes}))
    });
    write_pages(stream, writer, |page: v1::ItemPage| Ok(page.store_rows)).await
}

async fn export_erasure_marks(source: ExportSource<'_>, target: &mut OutputFile) -> Result<WrittenCount> {
    let stream = source.cluster.call_idempotent(GrpcClient::export_erasures, source.request()).await?;
    let writer = RecordWriter::lines(target, |out, mark| writeln!(out, "{}", erasures::format_line(mark)));
    write_pages(stream, writer, |page: v1::ErasurePage| Ok(page.erasures)).await
}

async fn export_erased_orders(source: ExportSource<'_>, target: &mut OutputFile) -> Result<WrittenCount> {
    let request = v1::ExportRequest { erased_orders: true, ..source.request() };
    let stream = source.cluster.call_idempotent(GrpcClient::export_erasures, request).await?;
    let writer = RecordWriter::lines(target, |out, line: &String| writeln!(out, "{line}"));
    write_pages(stream, writer, |page: v1::ErasurePage| {
        Ok(page.erased_orders.iter().map(|sealed| erasures::format_order_line(sealed)).collect())
    })
    .await
}

async fn export_deleted_items(source: ExportSource<'_>, target: &mut OutputFile) -> Result<WrittenCount> {
    let request = v1::ExportRequest { deleted_items: true, ..source.request() };
    let stream = source.cluster.call_idempotent(GrpcClient::export_items, request).await?;
    let writer = RecordWriter::lines(target, |out, line: &DeletedItemLine| write_line(out, line));
    write_pages(stream, writer, |page: v1::ItemPage| Ok(page.deleted_items.into_iter().map(Into::into).collect())).await
}

async fn export_users(source: ExportSource<'_>, format: NestedFormat, target: &mut OutputFile) -> Result<WrittenCount> {
    let declared = schema::fetch_attribute_types(source.cluster).await?.users;
    let stream = source.cluster.call_idempotent(GrpcClient::export_users, source.request()).await?;
    let writer = match format {
        NestedFormat::Jsonl => RecordWriter::lines(target, |out, user: &v1::User| {
            write_line(out, &http_types::user(user, &lossless_types(&user.attributes, &declared)))
        }),
        NestedFormat::Parquet => RecordWriter::parquet(target, parquet_tables::user_columns())?,
    };
    write_pages(stream, writer, |page: v1::UserPage| Ok(page.users)).await
}

async fn export_vectors(
    source: ExportSource<'_>,
    keyspace: VectorKeyspace,
    version: u64,
    format: NestedFormat,
    target: &mut OutputFile,
) -> Result<WrittenCount> {
    let keyspace = match keyspace {
        VectorKeyspace::Users => "users",
        VectorKeyspace::Items => "items",
    };
    let request =
        v1::ExportVectorsRequest { keyspace: keyspace.to_owned(), version, pseudonymous: source.is_pseudonymous };
    let stream = source.cluster.call_idempotent(GrpcClient::export_vectors, request).await?;
    let writer = match format {
        NestedFormat::Jsonl => RecordWriter::lines(target, |out, vector| write_line(out, vector)),
        NestedFormat::Parquet => RecordWriter::parquet(target, parquet_tables::vector_columns())?,
    };
    let mut exported_version = None;
    let count = write_pages(stream, writer, |page: v1::VectorPage| {
        // A file must hold the vectors of one version, even if another is activated during the export.
        let first_version = *exported_version.get_or_insert(page.version);
        if page.version != first_version {
            return Err(CliError::failed("the live version changed during the export")
                .with_hint("choose a version with --version"));
        }
        let vectors = page.vectors.into_iter();
        vectors
            .map(|vector| Ok(VectorRecord { values: decode_vector(&vector.values, page.dim)?, id: vector.id }))
            .collect()
    })
    .await?;
    if let Some(version) = exported_version {
        output::print_note(format!("exported the vectors of {keyspace} from version {version}"));
    }
    Ok(count)
}

/// One line or row of `docent export vectors`.
#[derive(serde::Serialize)]
struct VectorRecord {
    id: String,
    values: Vec<f32>,
}

/// Decodes `dim` little-endian `f32` values.
pub fn decode_vector(bytes: &[u8], dim: u32) -> Result<Vec<f32>> {
    let (values, rest) = bytes.as_chunks::<4>();
    if !rest.is_empty() || values.len() != dim as usize {
        return Err(CliError::failed(format!(
            "received a vector of {} bytes, but its dimension is {dim}",
            bytes.len()
        )));
    }
    Ok(values.iter().map(|value| f32::from_le_bytes(*value)).collect())
}

async fn export_recommendations(
    source: ExportSource<'_>,
    args: &RecommendationsArgs,
    format: ListFormat,
    target: &mut OutputFile,
) -> Result<WrittenCount> {
    let default_n = if args.scenario.is_some() { 0 } else { DEFAULT_RECOMMENDATIONS_PER_USER };
    let request = v1::ExportRecommendationsRequest {
        n: args.n.unwrap_or(default_n),
        pseudonymous: source.is_pseudonymous,
        filter: args.filter.clone().unwrap_or_default(),
        scenario: args.scenario.clone().unwrap_or_default(),
        details: args.details,
    };
    let has_rules = args.filter.is_some() || args.scenario.is_some();
    let stream = source.cluster.call_idempotent(GrpcClient::export_recommendations, request).await?;
    let writer = match format {
        ListFormat::Text if args.details => {
            RecordWriter::lines(target, |out, user| writeln!(out, "{}", detailed_list_json(user)))
        }
        ListFormat::Text => {
            RecordWriter::lines(target, |out, user| writeln!(out, "{}", format_recommendation_line(user)))
        }
        ListFormat::Parquet => RecordWriter::parquet(target, parquet_tables::recommendation_columns(args.details))?,
    };
    let mut printed_warnings = BTreeSet::new();
    write_pages(stream, writer, |page: v1::RecommendationPage| {
        for warning in page.warnings {
            if has_rules && printed_warnings.len() < MAX_PRINTED_WARNINGS && printed_warnings.insert(warning.clone()) {
                output::print_note(format!("warning for some users: {warning}"));
            }
        }
        Ok(page.users)
    })
    .await
}

fn detailed_list_json(user: &v1::UserRecommendations) -> serde_json::Value {
    let items = user.item_ids.iter().zip(&user.titles).map(|(id, title)| json!({ "id": id, "title": title }));
    json!({ "user_id": user.user_id, "recommendation_id": user.recommendation_id, "items": Vec::from_iter(items) })
}

/// Formats `user<TAB>item item ...`. Ids that contain white space would be ambiguous, so they are escaped.
pub fn format_recommendation_line(user: &v1::UserRecommendations) -> String {
    let item_ids: Vec<_> = user.item_ids.iter().map(|id| escape_listed_id(id)).collect();
    format!("{}\t{}", escape_listed_id(&user.user_id), item_ids.join(" "))
}
