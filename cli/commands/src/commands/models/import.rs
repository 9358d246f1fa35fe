//! `docent models import-vectors` and `docent models import-ranker`.

use crate::commands::train::{self, TrainArgs};
use crate::commands::training_flags::{algorithm_registry, hide_flags_of_other_algorithms};
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::import::bucket_files::input_path;
use crate::output::{self, ProgressReporter};
use crate::path_arguments::LocationParser;
use docent_client::{ClusterClient, GrpcClient, ModelUploader};
use docent_ingest::file::InputFile;
use docent_ingest::folders;
use docent_ingest::model_imports::{NamedVector, VectorReader, read_ranker_samples};
use docent_object_storage::Location;
use docent_proto::convert::metadata::settings_from_proto;
use docent_proto::convert::query::parse_request_time;
use docent_proto::v1;
use docent_types::model_import::{MAX_RANKER_FILE_BYTES, MAX_SOURCE_BYTES, ModelImportKind, RankerSamples};
use std::io::Read;
use std::path::{Path, PathBuf};

/// The number of vectors that are read at once. At the largest width, they still fit into one request.
const BATCH_ROWS: usize = 1_000;

/// Flags of `docent models import-vectors`.
#[derive(Debug, clap::Args)]
#[command(mut_args = hide_flags_of_other_algorithms(ModelImportKind::Vectors))]
pub struct ImportVectorsArgs {
    /// File, folder or s3:// URL in Parquet, JSON Lines or CSV, with the columns item_id and vector. CSV may instead have
    /// a column for each number
    #[arg(value_name = "FILE", value_parser = LocationParser)]
    items: Location,
    /// The users' vectors in the same form, with user_id [default: made from each user's history]
    #[arg(long, value_name = "FILE", value_parser = LocationParser)]
    users: Option<Location>,
    #[command(flatten)]
    import: ImportArgs,
}

/// Flags of `docent models import-ranker`.
#[derive(Debug, clap::Args)]
#[command(mut_args = hide_flags_of_other_algorithms(ModelImportKind::Ranker))]
pub struct ImportRankerArgs {
    /// The file that LightGBM's or XGBoost's save_model wrote
    file: PathBuf,
    /// Parquet, JSON Lines or CSV with a column for each feature, and the model's raw predictions in the column score.
    /// Docent must compute the same scores for its first rows, up to 10,000
    #[arg(long, value_name = "FILE")]
    samples: PathBuf,
    #[command(flatten)]
    import: ImportArgs,
}

#[derive(Debug, clap::Args)]
struct ImportArgs {
    /// Note on where the model comes from [default: the file's name]
    #[arg(long, value_name = "TEXT")]
    source: Option<String>,
    /// The model has seen only events before this time, in RFC 3339 or milliseconds since 1970 [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    trained_until: Option<i64>,
    #[command(flatten)]
    train: TrainArgs,
}

impl ImportArgs {
    /// Describes the upload. The settings are checked first, so that a mistake does not cost a long upload.
    fn upload_request(&self, kind: ModelImportKind, file: &Path) -> Result<v1::StartModelUploadRequest> {
        algorithm_registry().parse_import_settings(kind, settings_from_proto(Some(&self.train.settings())))?;
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        let source = self.source.as_deref().unwrap_or(&name[..name.floor_char_boundary(MAX_SOURCE_BYTES)]).to_owned();
        Ok(v1::StartModelUploadRequest {
            kind: kind.to_string(),
            dim: None,
            source,
            trained_until_ms: self.trained_until,
        })
    }
}

fn parse_time(text: &str) -> Result<i64, &'static str> {
    parse_request_time(text).map_err(|_| "must be a time such as 2026-01-31T18:00:00Z, or milliseconds since 1970")
}

/// Uploads the vectors of the items and then those of the users, and queues the job.
pub(super) async fn import_vectors(
    flags: &GlobalFlags,
    cluster: &ClusterClient,
    args: &ImportVectorsArgs,
) -> Result<()> {
    let mut request = args.import.upload_request(ModelImportKind::Vectors, &args.items.to_path_buf())?;
    let items = VectorFiles::open(&args.items, "item_id")?;
    let users = args.users.as_ref().map(|users| VectorFiles::open(users, "user_id")).transpose()?;
    if let Some(users) = users.as_ref().filter(|users| users.dim != items.dim) {
        let message = format!("the vectors of items have a length of {}, but those of users {}", items.dim, users.dim);
        return Err(CliError::usage(message));
    }

    request.dim = Some(items.dim as u32);
    let mut uploader = ModelUploader::start(cluster, &request).await?;
    let mut batches = items.batches("item vectors");
    while let Some(batch) = batches.next_batch()? {
        for NamedVector { id, values } in batch {
            uploader.add_vector(id, &values).await?;
        }
    }
    output::print_note(format!("item vectors: {} of length {}", batches.row_count, items.dim));
    if let Some(users) = &users {
        put_user_vectors(cluster, uploader.id(), users).await?;
    }
    let job = uploader.import(args.import.train.settings(), None).await?;
    train::follow_job(flags, cluster, &args.import.train, job).await
}

async fn put_user_vectors(cluster: &ClusterClient, vector_set: u64, users: &VectorFiles) -> Result<()> {
    let mut stored = 0;
    let mut batches = users.batches("user vectors");
    while let Some(batch) = batches.next_batch()? {
        let vectors = batch.into_iter().map(|row| v1::UserVector { user_id: row.id, vector: row.values }).collect();
        let request = v1::PutUserVectorsRequest { vector_set, vectors };
        stored += cluster.call_with_retries(GrpcClient::put_user_vectors, &request).await?.stored as usize;
    }
    let skipped = batches.row_count.saturating_sub(stored);
    output::print_note(format!("user vectors: {stored} stored, {skipped} skipped (erased, opted out or merged)"));
    Ok(())
}

/// Uploads a ranker's file, and queues the job.
pub(super) async fn import_ranker(flags: &GlobalFlags, cluster: &ClusterClient, args: &ImportRankerArgs) -> Result<()> {
    let request = args.import.upload_request(ModelImportKind::Ranker, &args.file)?;
    let RankerSamples { features, values, scores } = read_ranker_samples(&InputFile::open(&args.samples)?)?;
    let mut file = Vec::new();
    std::fs::File::open(&args.file)
        .and_then(|opened| opened.take(MAX_RANKER_FILE_BYTES as u64 + 1).read_to_end(&mut file))
        .map_err(|error| CliError::io("read", &args.file, &error))?;
    if !(1..=MAX_RANKER_FILE_BYTES).contains(&file.len()) {
        return Err(CliError::usage(format!("{} must have 1 to {MAX_RANKER_FILE_BYTES} bytes", args.file.display())));
    }

    let mut uploader = ModelUploader::start(cluster, &request).await?;
    uploader.add_file(&file).await?;
    let row_count = scores.len();
    let job =
        uploader.import(args.import.train.settings(), Some(v1::RankerSamples { features, values, scores })).await?;
    output::print_note(format!("sample rows that Docent scores as the trainer did: {row_count}"));
    train::follow_job(flags, cluster, &args.import.train, job).await
}

/// The files at one location, which hold at least one vector.
struct VectorFiles {
    inputs: Vec<InputFile>,
    id_column: &'static str,
    /// The length of the first vector.
    dim: usize,
}

impl VectorFiles {
    fn open(location: &Location, id_column: &'static str) -> Result<VectorFiles> {
        let found = folders::find_files(&[input_path(location)])?;
        found.notes.iter().for_each(output::print_note);
        for input in &found.inputs {
            let first = VectorReader::open(input, id_column)?.next_vector()?;
            if let Some(first) = first {
                return Ok(VectorFiles { inputs: found.inputs, id_column, dim: first.values.len() });
            }
        }
        Err(CliError::usage(format!("{location} has no vectors")))
    }

    fn batches(&self, label: &str) -> VectorBatches<'_> {
        let progress = ProgressReporter::new(label, self.inputs.iter().map(InputFile::size_bytes).sum());
        VectorBatches { files: self, opened_count: 0, reader: None, row_count: 0, progress }
    }
}

/// Reads one file after the other, and shows the progress.
struct VectorBatches<'a> {
    files: &'a VectorFiles,
    opened_count: usize,
    reader: Option<VectorReader<'a>>,
    row_count: usize,
    progress: ProgressReporter,
}

impl VectorBatches<'_> {
    fn next_batch(&mut self) -> Result<Option<Vec<NamedVector>>> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_ROWS {
            if let Some(reader) = &mut self.reader
                && let Some(vector) = reader.next_vector()?
            {
                batch.push(vector);
            } else if let Some(input) = self.files.inputs.get(self.opened_count) {
                self.reader = Some(VectorReader::open(input, self.files.id_column)?);
                self.opened_count += 1;
            } else {
                self.reader = None;
                break;
            }
        }
        if batch.is_empty() {
            self.progress.clear();
            return Ok(None);
        }
        self.row_count += batch.len();
        let position = self.files.inputs[..self.opened_count].iter().map(InputFile::position).sum();
        self.progress.update(position, format!("{} read", self.row_count));
        Ok(Some(batch))
    }
}
