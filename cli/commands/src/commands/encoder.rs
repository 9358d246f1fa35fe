//! `docent encoder show|set|remove`.

mod hub;

use crate::cli::BinaryCommands;
use crate::error::{CliError, Result};
use crate::global_flags::GlobalFlags;
use crate::output::{self, ProgressReporter};
use docent_api::encoder::{Encoder, EncoderStatus};
use docent_api::text::{format_bytes, pluralize};
use docent_client::{ClusterClient, GrpcClient, ModelUploader};
use docent_proto::v1;
use docent_types::model_import::{MAX_SOURCE_BYTES, ModelImportKind};
use docent_types::text_encoder::MAX_ENCODER_BYTES;
use docent_types::text_encoder::runtime::{CONFIG_FILES, ConfigFiles, EncoderRuntime, TOKENIZER_FILE, WEIGHTS_FILE};
use hub::HuggingFaceModel;
use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time that a node may take to collect and load a model.
const LOAD_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// `--wait` gives up once this many polls in a row have reported an error. That spans an election.
const MAX_FAILED_POLLS: u32 = 40;

/// Subcommands of `docent encoder`.
#[derive(Debug, clap::Subcommand)]
pub enum EncoderCommand {
    /// Show the encoder and its progress (the default command)
    Show,
    /// Fetch a model and upload it. The next job uses it
    Set(SetEncoderArgs),
    /// Train later versions without an encoder
    Remove,
}

/// Arguments of `docent encoder set`.
#[derive(Debug, clap::Args)]
pub struct SetEncoderArgs {
    /// A folder, or a name on Hugging Face such as sentence-transformers/all-MiniLM-L6-v2
    model: String,
    /// The branch, tag or commit on Hugging Face
    #[arg(long)]
    revision: Option<String>,
    /// Wait until all items are encoded
    #[arg(long)]
    wait: bool,
}

/// Runs the subcommand.
pub async fn run(flags: &GlobalFlags, command: EncoderCommand, binary: &dyn BinaryCommands) -> Result<()> {
    let status = match command {
        EncoderCommand::Show => fetch_status(&flags.cluster_client()?).await?,
        EncoderCommand::Remove => {
            flags.cluster_client()?.call_idempotent(GrpcClient::remove_encoder, v1::RemoveEncoderRequest {}).await?
        }
        EncoderCommand::Set(args) => {
            let Some(runtime) = binary.encoder_runtime() else {
                let message = "this build of docent has no text encoder; `make demo` leaves it out to build faster";
                return Err(CliError::failed(message).with_hint("run `make build`, and use target/dist/docent"));
            };
            set_encoder(&flags.cluster_client()?, &args, &*runtime).await?
        }
    };
    print_status(flags, status);
    Ok(())
}

async fn fetch_status(cluster: &ClusterClient) -> Result<v1::EncoderStatus> {
    Ok(cluster.call_idempotent(GrpcClient::get_encoder, v1::GetEncoderRequest {}).await?)
}

/// Where a model's files come from.
enum ModelSource {
    Folder(PathBuf),
    Hub(Box<HuggingFaceModel>),
}

impl ModelSource {
    fn open(args: &SetEncoderArgs) -> Result<ModelSource> {
        let folder = Path::new(&args.model);
        if !folder.is_dir() {
            return Ok(ModelSource::Hub(Box::new(HuggingFaceModel::new(&args.model, args.revision.as_deref())?)));
        }
        if args.revision.is_some() {
            return Err(CliError::usage(format!("{} is a folder, which takes no --revision", args.model)));
        }
        Ok(ModelSource::Folder(folder.to_owned()))
    }

    async fn local_path(&mut self, file: &str) -> Result<PathBuf> {
        match self {
            ModelSource::Hub(model) => model.fetch(file).await,
            ModelSource::Folder(folder) if folder.join(file).is_file() => Ok(folder.join(file)),
            ModelSource::Folder(folder) => Err(missing_file_error(&folder.display().to_string(), file)),
        }
    }

    fn describe(&self) -> String {
        match self {
            ModelSource::Hub(model) => model.describe(),
            ModelSource::Folder(folder) => {
                let folder = folder.canonicalize().unwrap_or_else(|_| folder.clone());
                folder.file_name().unwrap_or_default().to_string_lossy().into_owned()
            }
        }
    }
}

fn missing_file_error(model: &str, file: &str) -> CliError {
    CliError::failed(format!("{model} has no {file}")).with_hint(
        "name a Sentence Transformers model with safetensors weights, such as sentence-transformers/all-MiniLM-L6-v2",
    )
}

async fn set_encoder(
    cluster: &ClusterClient,
    args: &SetEncoderArgs,
    runtime: &dyn EncoderRuntime,
) -> Result<v1::EncoderStatus> {
    // An unreachable cluster or an unsupported model must not cost a long download.
    let mut source = ModelSource::open(args)?;
    fetch_status(cluster).await?;
    let mut paths = Vec::new();
    let mut config = ConfigFiles::default();
    for (content, file) in config.iter_mut().zip(CONFIG_FILES) {
        let path = source.local_path(file).await?;
        *content = std::fs::read(&path).map_err(|error| CliError::io("read", &path, &error))?;
        paths.push(path);
    }
    runtime.check_config(&config).map_err(|error| CliError::failed(error.message))?;
    for file in [TOKENIZER_FILE, WEIGHTS_FILE] {
        paths.push(source.local_path(file).await?);
    }

    let uploader = upload_package(cluster, &paths, source.describe()).await?;
    let status = uploader.set_encoder(LOAD_TIMEOUT.max(cluster.timeout())).await?;
    if args.wait { wait_until_encoded(cluster, status).await } else { Ok(status) }
}

/// Sends the files as one package. All chunks but the last are full, so the same files always give the same hash.
async fn upload_package<'a>(
    cluster: &'a ClusterClient,
    paths: &[PathBuf],
    mut source: String,
) -> Result<ModelUploader<'a>> {
    let mut package: Box<dyn Read> = Box::new(io::empty());
    let mut total_bytes = 0;
    for path in paths {
        let file = File::open(path).map_err(|error| CliError::io("read", path, &error))?;
        let length = file.metadata().map_err(|error| CliError::io("read", path, &error))?.len();
        package = Box::new(package.chain(Cursor::new(length.to_le_bytes())).chain(file.take(length)));
        total_bytes += size_of::<u64>() as u64 + length;
    }
    if total_bytes > MAX_ENCODER_BYTES {
        let sizes = [total_bytes, MAX_ENCODER_BYTES].map(format_bytes);
        return Err(CliError::failed(format!("the model has {}, and at most {} are allowed", sizes[0], sizes[1])));
    }

    source.truncate(source.floor_char_boundary(MAX_SOURCE_BYTES));
    let request =
        v1::StartModelUploadRequest { kind: ModelImportKind::Encoder.to_string(), source, ..Default::default() };
    let mut uploader = ModelUploader::start(cluster, &request).await?;
    let mut progress = ProgressReporter::new("uploading the encoder", total_bytes);
    let mut sent_bytes = 0;
    loop {
        let mut chunk = Vec::new();
        let read = package.by_ref().take(uploader.max_chunk_bytes() as u64).read_to_end(&mut chunk);
        if read.map_err(|error| CliError::failed(format!("cannot read the model's files: {error}")))? == 0 {
            return Ok(uploader);
        }
        uploader.add_file(&chunk).await?;
        sent_bytes += chunk.len() as u64;
        progress.update(sent_bytes, format_bytes(sent_bytes));
    }
}

async fn wait_until_encoded(cluster: &ClusterClient, mut status: v1::EncoderStatus) -> Result<v1::EncoderStatus> {
    let mut progress = ProgressReporter::new("encoding", 0);
    let mut failed_polls = 0;
    while !status.is_complete && status.encoder.is_some() {
        failed_polls = if status.error.is_some() { failed_polls + 1 } else { 0 };
        if let Some(error) = status.error.filter(|_| failed_polls == MAX_FAILED_POLLS) {
            let failure = CliError::failed(format!("the encoder is set, but items are not being encoded: {error}"));
            return Err(failure.with_hint("see `docent status`; the nodes keep trying"));
        }
        progress.update(0, format!("{} left", pluralize(status.waiting_items, "item")));
        tokio::time::sleep(POLL_INTERVAL).await;
        status = fetch_status(cluster).await?;
    }
    Ok(status)
}

fn print_status(flags: &GlobalFlags, status: v1::EncoderStatus) {
    let v1::EncoderStatus { encoder, live_encoder, is_complete, waiting_items, error } = status;
    let convert = |v1::Encoder { hash, source, dim, bytes }| Encoder { hash, source, dim, bytes };
    let encoder = encoder.map(convert);
    let live_encoder = live_encoder.map(convert);
    if flags.is_json() {
        return output::print_json(&EncoderStatus { encoder, live_encoder, is_complete, waiting_items, error });
    }

    output::print_line(format!("encoder: {}", describe(encoder.as_ref())));
    if is_complete {
        output::print_line("items: all encoded");
    } else if let Some(error) = error {
        output::print_line(format!("items: not being encoded: {}", output::single_line(&error)));
    } else if waiting_items > 0 {
        output::print_line(format!("items: being encoded, {} left", pluralize(waiting_items, "item")));
    } else if encoder.is_some() {
        output::print_line("items: being checked");
    }
    if encoder.as_ref().map(|encoder| &encoder.hash) != live_encoder.as_ref().map(|encoder| &encoder.hash) {
        output::print_line(format!("encoder of the live version: {}", describe(live_encoder.as_ref())));
        output::print_suggestion("lists change with the next version: `docent train --wait`");
    }
}

fn describe(encoder: Option<&Encoder>) -> String {
    let Some(Encoder { hash, source, dim, bytes }) = encoder else { return "none".to_owned() };
    format!("{} (hash {hash:.16}, {dim} dimensions, {})", output::single_line(source), format_bytes(*bytes))
}
