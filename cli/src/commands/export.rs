//! `docent export all|events|items|users|vectors|recommendations|stored-recommendations`.

mod stored_recommendations;

use crate::error::{CliError, Result};
use crate::export_manifest::ExportManifest;
use crate::generate::event_writer::{EventFileFormat, EventWriter};
use crate::global_flags::GlobalFlags;
use crate::http_types;
use crate::json_lines::{ItemLine, lossless_types, write_line};
use crate::output::{self, ProgressReporter};
use crate::output_file::OutputFile;
use crate::page_stream::next_page;
use crate::snapshot::with_snapshot;
use crate::{erasures, omissions, scenarios, schedules, schema};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::v1;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use tonic::Streaming;

/// The users in a full export.
pub const USERS_FILE: &str = "users.jsonl";
/// The items in a full export.
pub const ITEMS_FILE: &str = "items.jsonl";
/// The events in a full export.
pub const EVENTS_FILE: &str = "events.jsonl";
/// The marks of erased users in a full export.
pub const ERASURES_FILE: &str = "erasures.jsonl";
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
    /// Output file, written atomically [default: stdout]. For `all`, the directory to create
    #[arg(long, global = true, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Write pseudonyms instead of user, session and event ids; without the role for personal data, an export always
    /// does
    #[arg(long, global = true)]
    pseudonymous: bool,
}

#[derive(Debug, clap::Subcommand)]
enum ExportCommand {
    /// Export users, items, events, erasures, the schema, scenarios and schedules for `docent import all`
    All,
    /// Export all stored events in the format that `docent import jsonl` (or csv) reads
    Events {
        /// File format [default: from the file extension, otherwise jsonl]
        #[arg(long, value_enum)]
        format: Option<EventFileFormat>,
    },
    /// Export all items, with take-downs marked, in the format that `docent import items` reads
    Items,
    /// Export all users with attributes, consent and blocks, in the format that `docent import users` reads
    Users,
    /// Export a model version's vectors, one per line: {"id": ..., "values": [...]}; values round-trip exactly as f32
    Vectors {
        /// Kind of vectors to export
        #[arg(long, value_enum, default_value_t)]
        keyspace: VectorKeyspace,
        /// The model version [default: the live one]
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        version: u64,
    },
    /// Export the top n items for every user in the model, one user per line: user<TAB>item item ...
    Recommendations(RecommendationsArgs),
    /// Export the lists that users were served, with their probabilities and outcomes; omits users with any opt-out
    StoredRecommendations {
        /// File format: jsonl has a line for each list, and csv one for each item [default: from the file extension,
        /// otherwise jsonl]
        #[arg(long, value_enum)]
        format: Option<EventFileFormat>,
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
        v1::ExportRequest { snapshot: self.snapshot.cloned(), pseudonymous: self.is_pseudonymous }
    }
}

/// Runs `docent export`. The number of lines written is reported on stderr.
pub async fn run(flags: &GlobalFlags, args: &ExportArgs) -> Result<()> {
    let cluster = flags.cluster_client()?;
    let source = ExportSource { cluster: &cluster, snapshot: None, is_pseudonymous: args.pseudonymous };
    if matches!(args.command, ExportCommand::All) {
        let Some(dir) = &args.out else {
            return Err(CliError::usage("`export all` needs --out DIR, the directory to create"));
        };
        return export_all(source, dir).await;
    }
    let mut target = OutputFile::open(args.out.as_deref())?;
    let is_csv = args.out.as_ref().and_then(|path| path.extension()).is_some_and(|ext| ext == "csv");
    let default_format = if is_csv { EventFileFormat::Csv } else { EventFileFormat::Jsonl };
    let lines = match &args.command {
        // This case was handled above, because it writes a directory and not one file.
        ExportCommand::All => 0,
        ExportCommand::Events { format } => {
            export_events(source, format.unwrap_or(default_format), &mut target).await?
        }
        ExportCommand::StoredRecommendations { format } => {
            stored_recommendations::export(source, format.unwrap_or(default_format), &mut target).await?
        }
        ExportCommand::Items => export_items(source, &mut target).await?,
        ExportCommand::Users => export_users(source, &mut target).await?,
        ExportCommand::Vectors { keyspace, version } => {
            export_vectors(source, *keyspace, *version, &mut target).await?
        }
        ExportCommand::Recommendations(lists) => export_recommendations(source, lists, &mut target).await?,
    };
    finish_output(target, lines)
}

fn finish_output(target: OutputFile, lines: u64) -> Result<()> {
    let name = target.name();
    target.finish()?;
    output::print_note(format!("wrote {} to {name}", output::pluralize(lines, "line")));
    Ok(())
}

/// Writes a full export into a new directory.
async fn export_all(source: ExportSource<'_>, dir: &Path) -> Result<()> {
    let cluster = source.cluster;
    std::fs::create_dir(dir).map_err(|error| {
        CliError::io("create", dir, &error)
            .with_hint("name a directory that does not exist yet, so that two exports are never mixed")
    })?;
    let schema = schema::fetch(cluster).await?;
    omissions::describe(cluster, &schema).await?.iter().for_each(output::print_note);
    let scenarios = scenarios::to_toml(&scenarios::fetch(cluster).await?)?;
    let schedules = schedules::fetch_text(cluster).await?;
    for (name, text) in
        [(SCHEMA_FILE, schema::to_toml(&schema)), (SCENARIOS_FILE, scenarios), (SCHEDULES_FILE, schedules)]
    {
        std::fs::write(dir.join(name), text).map_err(|error| CliError::io("write", &dir.join(name), &error))?;
    }
    with_snapshot(cluster, async |snapshot| {
        let manifest = ExportManifest {
            data_key_fingerprint: snapshot.data_key_fingerprint.clone(),
            is_pseudonymous: source.is_pseudonymous || snapshot.is_pseudonymous,
        };
        manifest.write(dir)?;
        export_data_files(ExportSource { snapshot: Some(snapshot), ..source }, dir).await
    })
    .await
}

/// Writes the files of events, items, erasures and users.
///
/// Items come after events, so that every item that an event refers to is included. Users come last, because `import
/// all` rejects a directory without them. An interrupted export therefore cannot be mistaken for a complete one.
async fn export_data_files(source: ExportSource<'_>, dir: &Path) -> Result<()> {
    let mut target = OutputFile::open(Some(&dir.join(EVENTS_FILE)))?;
    let lines = export_events(source, EventFileFormat::Jsonl, &mut target).await?;
    finish_output(target, lines)?;

    let mut target = OutputFile::open(Some(&dir.join(ITEMS_FILE)))?;
    let lines = export_items(source, &mut target).await?;
    finish_output(target, lines)?;

    let mut target = OutputFile::open(Some(&dir.join(ERASURES_FILE)))?;
    let lines = export_erasure_marks(source, &mut target).await?;
    finish_output(target, lines)?;

    let mut target = OutputFile::open(Some(&dir.join(USERS_FILE)))?;
    let lines = export_users(source, &mut target).await?;
    finish_output(target, lines)
}

/// Calls `write_page` for every page and reports progress. `write_page` returns the number of lines that it wrote, and
/// this function returns their sum.
async fn for_each_page<P>(mut stream: Streaming<P>, mut write_page: impl FnMut(P) -> Result<u64>) -> Result<u64> {
    let mut progress = ProgressReporter::new("exporting", 0);
    let mut lines = 0;
    let hint = "the output file was not created; run the export again";
    while let Some(page) = next_page(&mut stream).await.map_err(|error| error.with_hint(hint))? {
        lines += write_page(page)?;
        progress.update(lines, output::pluralize(lines, "line"));
    }
    Ok(lines)
}

async fn export_events(source: ExportSource<'_>, format: EventFileFormat, target: &mut OutputFile) -> Result<u64> {
    let request =
        v1::ExportEventsRequest { import: 0, snapshot: source.snapshot.cloned(), pseudonymous: source.is_pseudonymous };
    let stream = source.cluster.call_idempotent(GrpcClient::export_events, request).await?;
    let mut writer = EventWriter::new(format);
    let count = for_each_page(stream, |page: v1::EventPage| {
        target.write(|out| page.events.iter().try_for_each(|event| writer.write(out, event)))?;
        Ok(page.events.len() as u64)
    })
    .await?;
    target.write(|out| writer.finish(out))?;
    Ok(count)
}

async fn export_items(source: ExportSource<'_>, target: &mut OutputFile) -> Result<u64> {
    let declared = schema::fetch_attribute_types(source.cluster).await?.items;
    let stream = source.cluster.call_idempotent(GrpcClient::export_items, source.request()).await?;
    for_each_page(stream, |page: v1::ItemPage| {
        target.write(|out| {
            page.items.iter().try_for_each(|item| write_line(out, &ItemLine::from_stored(item, &declared)))
        })?;
        Ok(page.items.len() as u64)
    })
    .await
}

async fn export_erasure_marks(source: ExportSource<'_>, target: &mut OutputFile) -> Result<u64> {
    let stream = source.cluster.call_idempotent(GrpcClient::export_erasures, source.request()).await?;
    for_each_page(stream, |page: v1::ErasurePage| {
        target
            .write(|out| page.erasures.iter().try_for_each(|mark| writeln!(out, "{}", erasures::format_line(mark))))?;
        Ok(page.erasures.len() as u64)
    })
    .await
}

async fn export_users(source: ExportSource<'_>, target: &mut OutputFile) -> Result<u64> {
    let declared = schema::fetch_attribute_types(source.cluster).await?.users;
    let stream = source.cluster.call_idempotent(GrpcClient::export_users, source.request()).await?;
    for_each_page(stream, |page: v1::UserPage| {
        target.write(|out| {
            for user in &page.users {
                let types = lossless_types(&user.attributes, &declared);
                write_line(out, &http_types::user(user, &types))?;
            }
            Ok(())
        })?;
        Ok(page.users.len() as u64)
    })
    .await
}

async fn export_vectors(
    source: ExportSource<'_>,
    keyspace: VectorKeyspace,
    version: u64,
    target: &mut OutputFile,
) -> Result<u64> {
    let keyspace = match keyspace {
        VectorKeyspace::Users => "users",
        VectorKeyspace::Items => "items",
    };
    let request =
        v1::ExportVectorsRequest { keyspace: keyspace.to_owned(), version, pseudonymous: source.is_pseudonymous };
    let stream = source.cluster.call_idempotent(GrpcClient::export_vectors, request).await?;
    let mut exported_version = None;
    let lines = for_each_page(stream, |page: v1::VectorPage| {
        // A file must hold the vectors of one version, even if another is activated during the export.
        let first_version = *exported_version.get_or_insert(page.version);
        if page.version != first_version {
            return Err(CliError::failed("the live version changed during the export")
                .with_hint("choose a version with --version"));
        }
        for vector in &page.vectors {
            let values = decode_vector(&vector.values, page.dim)?;
            let line = VectorLine { id: &vector.id, values };
            target.write(|out| write_line(out, &line))?;
        }
        Ok(page.vectors.len() as u64)
    })
    .await?;
    if let Some(version) = exported_version {
        output::print_note(format!("exported the vectors of {keyspace} from version {version}"));
    }
    Ok(lines)
}

/// One line of `docent export vectors`.
#[derive(serde::Serialize)]
struct VectorLine<'a> {
    id: &'a str,
    values: Vec<f32>,
}

/// Decodes `dim` little-endian `f32` values.
fn decode_vector(bytes: &[u8], dim: u32) -> Result<Vec<f32>> {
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
    target: &mut OutputFile,
) -> Result<u64> {
    let default_n = if args.scenario.is_some() { 0 } else { DEFAULT_RECOMMENDATIONS_PER_USER };
    let request = v1::ExportRecommendationsRequest {
        n: args.n.unwrap_or(default_n),
        pseudonymous: source.is_pseudonymous,
        filter: args.filter.clone().unwrap_or_default(),
        scenario: args.scenario.clone().unwrap_or_default(),
    };
    let has_rules = args.filter.is_some() || args.scenario.is_some();
    let stream = source.cluster.call_idempotent(GrpcClient::export_recommendations, request).await?;
    let mut printed_warnings = BTreeSet::new();
    for_each_page(stream, |page: v1::RecommendationPage| {
        for warning in page.warnings {
            if has_rules && printed_warnings.len() < MAX_PRINTED_WARNINGS && printed_warnings.insert(warning.clone()) {
                output::print_note(format!("warning for some users: {warning}"));
            }
        }
        for user in &page.users {
            let line = format_recommendation_line(user)?;
            target.write(|out| writeln!(out, "{line}"))?;
        }
        Ok(page.users.len() as u64)
    })
    .await
}

/// Formats `user<TAB>item item ...`. Ids that contain white space would be ambiguous, so they are rejected.
fn format_recommendation_line(user: &v1::UserRecommendations) -> Result<String> {
    let mut ids = std::iter::once(&user.user_id).chain(&user.item_ids);
    if ids.any(|id| id.contains(char::is_whitespace)) {
        return Err(CliError::failed(
            "an id contains white space, which lines of `user<TAB>item item ...` cannot hold",
        )
        .with_hint("request the recommendations over gRPC or HTTP instead"));
    }
    Ok(format!("{}\t{}", user.user_id, user.item_ids.join(" ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vector_keeps_its_exact_values_and_must_match_its_dimension() {
        let bytes: Vec<u8> = [0.1f32, -3.5e-12].iter().flat_map(|value| value.to_le_bytes()).collect();
        assert_eq!(serde_json::to_string(&decode_vector(&bytes, 2).unwrap()).unwrap(), "[0.1,-3.5e-12]");
        assert!(decode_vector(&bytes, 3).is_err());
        assert!(decode_vector(&bytes[1..], 2).is_err());
    }

    fn format_line(user_id: &str, item_ids: [&str; 2]) -> Result<String> {
        let item_ids = item_ids.map(str::to_owned).to_vec();
        format_recommendation_line(&v1::UserRecommendations { user_id: user_id.to_owned(), item_ids })
    }

    #[test]
    fn a_line_of_recommendations_cannot_hold_ids_with_white_space() {
        assert_eq!(format_line("u", ["a", "b"]).unwrap(), "u\ta b");
        assert!(format_line("u v", ["a", "b"]).is_err());
        assert!(format_line("u", ["a\tb", "b"]).is_err());
    }
}
