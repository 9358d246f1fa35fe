//! Downloads and restores the *serving state*: the live model, the experiments with the versions of their arms, the
//! text encoders and the API keys.
//!
//! The nodes encrypt and decrypt all of it. A model part is streamed in pages of 1 MiB, and has a file of its own.

use crate::create::PAGE_TIMEOUT;
use crate::error::{BackupError, Result};
use crate::manifest::{
    FileChecksum, ModelPartFile, SERVING_STATE_FILE, ServingStateManifest, StoredBackup, model_part_file_name,
};
use crate::observer::BackupObserver;
use crate::restore::retry_step;
use crate::shard_file::{ShardFileReader, ShardFileWriter};
use crate::{MAX_ATTEMPTS, RETRY_DELAY};
use docent_api::text::format_bytes;
use docent_client::{ClusterClient, GrpcClient, ResponseStream, is_transient};
use docent_object_storage::Location;
use docent_proto::convert::error::from_status;
use docent_proto::v1;
use docent_types::{Error, ErrorKind};
use std::collections::BTreeMap;
use std::time::Duration;

/// The interval at which a restore asks whether the nodes have loaded the restored versions.
const LOADING_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Writes the serving state and its model parts into `dir`, and returns their entry for the manifest.
///
/// # Errors
/// Fails if a part of a version that is still serving cannot be read from any node.
pub async fn download(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    dir: &Location,
    backup_id: u64,
) -> Result<ServingStateManifest> {
    let mut downloaded = BTreeMap::new();
    let mut attempt = 0;
    let (pages, parts) = loop {
        // Every attempt reads the state again, because a part is gone if its version was retired since the last one.
        match download_once(cluster, observer, dir, backup_id, attempt, &mut downloaded).await {
            Ok(complete) => break complete,
            Err(failure) if attempt + 1 < MAX_ATTEMPTS && is_worth_retrying(&failure.error) => {
                observer.note(&format!("the models: {}; retrying", failure.error.message));
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(failure) => return Err(failure.with_hint("no backup was written; run the command again")),
        }
        attempt += 1;
    };
    for unused in downloaded.keys().filter(|hash| !parts.contains_key(*hash)) {
        let file = dir.join(&model_part_file_name(unused));
        file.remove_file().map_err(|error| BackupError::storage("remove", &file, &error))?;
    }
    downloaded.retain(|hash, _| parts.contains_key(hash));

    let mut writer = ShardFileWriter::create(&dir.join(SERVING_STATE_FILE))?;
    for page in &pages {
        writer.write_page(&page.record)?;
    }
    let models = || pages.iter().filter_map(|page| page.model.as_ref());
    Ok(ServingStateManifest {
        live_version: models().find(|model| model.state == "live").map(|model| model.version),
        versions: models().map(|model| model.version).collect(),
        experiments: pages.iter().filter(|page| !page.experiment.is_empty()).count() as u64,
        api_keys: pages.iter().filter(|page| page.is_api_key).count() as u64,
        records: FileChecksum::from(writer.finish()?),
        model_parts: downloaded.into_values().collect(),
    })
}

/// Returns true for a transient error, for a part that is gone, and for a node's damaged copy of a part.
fn is_worth_retrying(error: &Error) -> bool {
    is_transient(error) || matches!(error.kind, ErrorKind::NotFound | ErrorKind::Corrupt)
}

/// Reads the serving state, and adds the parts that it needs to `downloaded`. Returns its pages, and the size of each
/// of its parts by hash.
async fn download_once(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    dir: &Location,
    backup_id: u64,
    attempt: u32,
    downloaded: &mut BTreeMap<String, ModelPartFile>,
) -> Result<(Vec<v1::ServingStatePage>, BTreeMap<String, u64>)> {
    let request = v1::BackupServingStateRequest { backup_id };
    let mut stream = cluster.call_idempotent(GrpcClient::backup_serving_state, request).await?;
    let mut pages = Vec::new();
    while let Some(page) = next_message(&mut stream).await? {
        pages.push(page);
    }
    let models = pages.iter().filter_map(|page| page.model.as_ref());
    let parts = models.flat_map(|model| model.parts.iter().chain(&model.global));
    let parts = parts.chain(pages.iter().flat_map(|page| &page.encoder_parts));
    let parts: BTreeMap<String, u64> = parts.map(|part| (part.hash.clone(), part.bytes)).collect();

    let mut progress = observer.start_step("backing up models", parts.values().sum());
    let mut finished_bytes = 0u64;
    for (hash, part_bytes) in &parts {
        if !downloaded.contains_key(hash) {
            let file = download_part(cluster, dir, hash, attempt).await?;
            downloaded.insert(hash.clone(), ModelPartFile { hash: hash.clone(), part_bytes: *part_bytes, file });
        }
        finished_bytes += part_bytes;
        progress.update(finished_bytes, format_bytes(finished_bytes));
    }
    Ok((pages, parts))
}

async fn download_part(cluster: &ClusterClient, dir: &Location, hash: &str, attempt: u32) -> Result<FileChecksum> {
    let request = v1::BackupModelPartRequest { hash: hash.to_owned(), attempt };
    let mut stream = cluster.call_idempotent(GrpcClient::backup_model_part, request).await?;
    let mut writer = ShardFileWriter::create(&dir.join(&model_part_file_name(hash)))?;
    while let Some(page) = next_message(&mut stream).await? {
        writer.write_page(&page.records)?;
    }
    Ok(writer.finish()?.into())
}

async fn next_message<T>(stream: &mut ResponseStream<T>) -> Result<Option<T>, Error> {
    match tokio::time::timeout(PAGE_TIMEOUT, stream.message()).await {
        Ok(message) => message.map_err(|status| from_status(&status)),
        Err(_) => Err(Error::new(ErrorKind::DeadlineExceeded, "timed out waiting for a page of the models")),
    }
}

/// Sends the backup's model parts to a cluster whose shards are restored. Parts that it has already are skipped.
pub async fn upload_model_parts(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    backup: &StoredBackup,
) -> Result<()> {
    let parts = &backup.manifest.serving_state.model_parts;
    let total_bytes = parts.iter().map(|part| part.part_bytes).fold(0, u64::saturating_add);
    let mut progress = observer.start_step("restoring models", total_bytes);
    let mut finished_bytes = 0u64;
    for part in parts {
        upload_part(cluster, &backup.files.join(&model_part_file_name(&part.hash)), part).await?;
        finished_bytes = finished_bytes.saturating_add(part.part_bytes);
        progress.update(finished_bytes, format_bytes(finished_bytes));
    }
    Ok(())
}

/// Sends a part, and begins again if the node that received its first pages has failed.
async fn upload_part(cluster: &ClusterClient, file: &Location, part: &ModelPartFile) -> Result<()> {
    for _ in 0..MAX_ATTEMPTS {
        let mut reader = ShardFileReader::open(file)?;
        let mut offset = 0;
        loop {
            let Some(page) = reader.next_page()? else {
                return Err(BackupError::failed(format!("{file} is damaged: it ends before its model part does")));
            };
            let hash = part.hash.clone();
            let request = v1::RestoreModelPartRequest { hash, part_bytes: part.part_bytes, offset, page: page.into() };
            let send = async || cluster.call_idempotent(GrpcClient::restore_model_part, request.clone()).await;
            offset = retry_step(send).await?.stored_bytes;
            if offset == part.part_bytes {
                return Ok(());
            }
            if offset == 0 {
                break;
            }
        }
    }
    Err(BackupError::unreachable(format!("the nodes lost the first pages of {file} {MAX_ATTEMPTS} times"))
        .with_hint("check `docent status`, and run the same restore again to resume"))
}

/// Applies the records of the serving state, and returns once the live version serves. The model parts must have been
/// uploaded. In a cluster whose restore is complete, only API keys are added.
pub async fn restore_records(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    backup: &StoredBackup,
    with_api_keys: bool,
) -> Result<()> {
    let mut reader = ShardFileReader::open(&backup.files.join(SERVING_STATE_FILE))?;
    let mut progress = observer.start_step("loading models", 0);
    let mut number = 0;
    while let Some(record) = reader.next_page()? {
        let backup_id = backup.manifest.id;
        let request = v1::RestoreServingStateRequest { backup_id, number, record: record.into(), with_api_keys };
        // The coordinators fail a version that takes too long to load, so this loop ends.
        loop {
            let send = async || cluster.call_idempotent(GrpcClient::restore_serving_state, request.clone()).await;
            let version = retry_step(send).await?.loading_version;
            if version == 0 {
                break;
            }
            progress.update(0, format!("waiting for the replicas to load version {version}"));
            tokio::time::sleep(LOADING_POLL_INTERVAL).await;
        }
        number += 1;
    }
    Ok(())
}
