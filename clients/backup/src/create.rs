//! Creates a backup. Its files are written to a [`PendingBackup`], which is committed when they are complete.

use crate::collections::{CollectionManifest, fetch_placement};
use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, ManifestHash, ShardFile};
use crate::observer::{BackupObserver, StepProgress};
use crate::pending::PendingBackup;
use crate::settings::BackupSettings;
use crate::snapshot::with_snapshot;
use crate::{
    MAX_ATTEMPTS, RETRY_DELAY, encode_hex, erasure_list, omissions, scenarios, schedules, schema, serving_state,
    shard_file,
};
use docent_api::text::{format_bytes, format_time, pluralize};
use docent_client::{ClusterClient, GrpcClient, ResponseStream, is_transient};
use docent_object_storage::Location;
use docent_object_storage::collection_folders::{COLLECTIONS_FOLDER, collection_folder};
use docent_proto::v1;
use docent_runtime::entropy;
use docent_types::backup::ClusterLineage;
use docent_types::collection::CollectionName;
use docent_types::{Error, ErrorKind};
use futures::future::LocalBoxFuture;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::time::Duration;

/// The number of shards to download concurrently. A node serves up to four streams.
const MAX_CONCURRENT_SHARDS: usize = 3;
/// The timeout for one page, which takes a scan of at most 1 MiB.
pub(crate) const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// Backs up the client's collection as `name` into its folder of `dir`, writes its erasure list beside that, and
/// returns the backup's location and manifest. A failure leaves no partial backup.
///
/// The future is boxed, so that it is compiled here and not again in each crate that awaits it.
pub fn create_backup<'a>(
    cluster: &'a ClusterClient,
    observer: &'a dyn BackupObserver,
    dir: &'a Location,
    name: &'a str,
    created_ms: i64,
    covered_collections: &'a [CollectionName],
) -> LocalBoxFuture<'a, Result<(Location, BackupManifest)>> {
    Box::pin(write_backup(cluster, observer, dir, name, created_ms, covered_collections))
}

async fn write_backup(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    dir: &Location,
    name: &str,
    created_ms: i64,
    covered_collections: &[CollectionName],
) -> Result<(Location, BackupManifest)> {
    check_name(name)?;
    let id = u64::from_be_bytes(entropy::bytes().map_err(|error| BackupError::failed(error.to_string()))?);
    let collection = CollectionManifest::from_placement(&fetch_placement(cluster).await?)?;
    let pending = PendingBackup::start(dir, &collection.name, name, id)?;

    // The models come first, so that the backup has every item that they know.
    let serving_state = serving_state::download(cluster, observer, pending.files(), id).await?;
    let placement = cluster
        .call_idempotent(GrpcClient::describe_placement, v1::DescribePlacementRequest { with_key: true })
        .await?;
    let scenarios = scenarios::to_toml(&scenarios::fetch(cluster).await?)?;
    let schedules = schedules::fetch_text(cluster).await?;
    let schema = schema::fetch(cluster).await?;
    let omissions = omissions::describe_backup(cluster, &schema, &serving_state.versions).await?;

    let shards = with_snapshot(cluster, observer, async |snapshot| {
        let request = v1::BackupShardRequest { shard: String::new(), snapshot: Some(snapshot.clone()), backup_id: id };
        download_all_shards(cluster, observer, pending.files(), &placement.shards, &request).await
    })
    .await?;
    // Read the import registry last. It then covers every import number in the backup's events, so none of them is
    // reused after a restore.
    let imports = cluster.call_idempotent(GrpcClient::list_imports, v1::ListImportsRequest {}).await?.imports;
    let imports = imports.into_iter().map(Into::into).collect();
    // An upgrade may have been finalized during the download, and no record has a newer format than this.
    let format = fetch_placement(cluster).await?.format;
    let knows_collections = !placement.is_collection_key;
    let manifest = BackupManifest {
        format,
        id,
        name: name.to_owned(),
        cluster_id: placement.cluster_id,
        collection,
        other_collections: knows_collections.then_some(placement.other_collections),
        covered_collections: covered_collections.to_vec(),
        lineage: ClusterLineage::try_from(placement.lineage).map_err(BackupError::failed)?,
        created_ms,
        sealed_placement_key: encode_hex(&placement.sealed_placement_key),
        placement_key_fingerprint: placement.placement_key_fingerprint,
        data_key_fingerprint: placement.data_key_fingerprint,
        serving_state,
        omissions,
        shards,
    };
    let settings = BackupSettings { schema: schema::to_toml(&schema), scenarios, schedules, imports };
    let (manifest_text, manifest_hash) = manifest.encode()?;
    write_settings_and_hashes(cluster, pending.files(), &settings, manifest_hash).await?;
    // The list is written before the backup appears, so that there is never a backup that is newer than the list.
    let list = erasure_list::write_list(cluster, observer, &collection_folder(dir, &manifest.collection.name)).await;
    list.map_err(|failure| failure.with_hint("no backup was written; run the command again"))?;
    let target = pending.commit(&manifest, &manifest_text)?;
    Ok((target, manifest))
}

/// Returns the name of a backup that starts at `now_ms`, such as `2026-11-22T10-00-00Z`.
pub fn default_name(now_ms: i64) -> String {
    format_time(now_ms).replace(':', "-")
}

/// Tells the cluster, for its status and its metrics, that these backups in `dir` cover all its collections.
pub async fn record_backups(
    cluster: &ClusterClient,
    dir: &Location,
    backups: &[(Location, BackupManifest)],
) -> Result<()> {
    let location = if let [(only, _)] = backups { only } else { dir };
    let location = match location {
        Location::Local(path) => std::path::absolute(path).unwrap_or_else(|_| path.clone()).display().to_string(),
        Location::Bucket(_) => location.to_string(),
    };
    let bytes = backups.iter().map(|(_, manifest)| manifest.total_bytes()).sum();
    let request = v1::RecordBackupRequest { location, bytes, covers_all_collections: true };
    cluster.call_idempotent(GrpcClient::record_backup, request).await?;
    Ok(())
}

/// Writes the file of every shard into `dir`. `template` is the request for each, apart from the shard's id.
async fn download_all_shards(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    dir: &Location,
    shards: &[v1::Shard],
    template: &v1::BackupShardRequest,
) -> Result<Vec<ShardFile>> {
    let progress =
        Mutex::new(BackupProgress { reporter: observer.start_step("backing up", 0), bytes: 0, finished_shards: 0 });
    let (users, items): (Vec<_>, Vec<_>) = shards.iter().cloned().partition(|shard| shard.id.starts_with("users/"));
    let mut files = Vec::new();
    // Download items last, so that the backup has every item that its events refer to.
    for mut group in [users, items] {
        while !group.is_empty() {
            let downloads = futures::stream::iter(std::mem::take(&mut group))
                .map(|shard| download_shard(cluster, observer, dir, shard, template, &progress));
            let results: Vec<ShardDownloadOutcome> = downloads.buffered(MAX_CONCURRENT_SHARDS).try_collect().await?;
            for result in results {
                match result {
                    ShardDownloadOutcome::Complete(file) => files.push(file),
                    ShardDownloadOutcome::Split(children) => group.extend(children),
                }
            }
        }
    }
    Ok(files)
}

/// Checks that a backup's name is a single path component and does not make a hidden directory.
fn check_name(name: &str) -> Result<()> {
    if name == COLLECTIONS_FOLDER {
        return Err(BackupError::invalid_input(format!("--name {name:?} is reserved; choose another")));
    }
    let has_valid_characters = name.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    if !(1..=100).contains(&name.len()) || !has_valid_characters || name.starts_with('.') {
        return Err(BackupError::invalid_input(format!(
            "--name {name:?}: must be 1 to 100 characters from a-z A-Z 0-9 - _ . and not begin with ."
        )));
    }
    Ok(())
}

async fn write_settings_and_hashes(
    cluster: &ClusterClient,
    dir: &Location,
    settings: &BackupSettings,
    manifest_hash: ManifestHash,
) -> Result<()> {
    let settings_file = settings.write(cluster, dir, manifest_hash).await?;
    let hashes = manifest::hash_line(manifest::MANIFEST_FILE, &manifest_hash)
        + &manifest::hash_line(manifest::SETTINGS_FILE, &settings_file.blake3);
    let file = dir.join(manifest::HASH_FILE);
    file.write_new(hashes.as_bytes()).map_err(|error| BackupError::storage("write", &file, &error))
}

/// The combined progress of all shard downloads.
struct BackupProgress {
    reporter: Box<dyn StepProgress>,
    bytes: u64,
    finished_shards: u64,
}

impl BackupProgress {
    fn add_bytes(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.report();
    }

    fn finish_shard(&mut self) {
        self.finished_shards += 1;
        self.report();
    }

    fn report(&mut self) {
        let message = format!("{}, {}", format_bytes(self.bytes), pluralize(self.finished_shards, "shard"));
        self.reporter.update(self.bytes, message);
    }
}

/// The result of [`download_shard`].
enum ShardDownloadOutcome {
    Complete(ShardFile),
    /// The shard was split after the backup began. These shards must be downloaded instead.
    Split(Vec<v1::Shard>),
}

/// Returns the shards that have replaced `shard`, or none if it has not been split.
async fn fetch_successors(cluster: &ClusterClient, shard: &v1::Shard) -> Result<Vec<v1::Shard>> {
    let mut shards = fetch_placement(cluster).await?.shards;
    shards.retain(|other| {
        let is_within = shard.slot_first <= other.slot_first && other.slot_end <= shard.slot_end;
        is_within && other.id != shard.id && other.id.starts_with("users/") == shard.id.starts_with("users/")
    });
    Ok(shards)
}

/// Downloads one shard into its file. The download restarts after a transient error, such as a change of leader.
async fn download_shard(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    dir: &Location,
    shard: v1::Shard,
    template: &v1::BackupShardRequest,
    progress: &Mutex<BackupProgress>,
) -> Result<ShardDownloadOutcome> {
    let Some(file) = manifest::shard_file_name(&shard.id) else {
        return Err(BackupError::failed(format!("the cluster has a shard of an unknown kind: {}", shard.id)));
    };
    let mut attempt = 0;
    let (summary, trailer) = loop {
        attempt += 1;
        let mut writer = shard_file::ShardFileWriter::create(&dir.join(&file))?;
        match stream_shard_to_file(cluster, &shard.id, template, &mut writer, progress).await {
            Ok(trailer) => break (writer.finish()?, trailer),
            Err(DownloadError::Stream(error)) if attempt < MAX_ATTEMPTS && is_transient(&error) => {
                let successors = fetch_successors(cluster, &shard).await.unwrap_or_default();
                if !successors.is_empty() {
                    return Ok(ShardDownloadOutcome::Split(successors));
                }
                observer.note(&format!("{}: {}; retrying", shard.id, error.message));
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(DownloadError::Stream(error)) => {
                return Err(BackupError::from(error).with_hint("no backup was written; run the command again"));
            }
            Err(DownloadError::File(failure)) => return Err(failure),
        }
    };
    progress.lock().finish_shard();
    Ok(ShardDownloadOutcome::Complete(ShardFile {
        shard: shard.id,
        slot_first: shard.slot_first,
        slot_end: shard.slot_end,
        file,
        log_index: trailer.log_index,
        max_sequence: trailer.max_sequence,
        records: trailer.records,
        pages: summary.pages,
        bytes: summary.bytes,
        blake3: encode_hex(&summary.blake3),
        content: encode_hex(&trailer.content),
    }))
}

/// The side that failed while a shard was streamed to its file.
enum DownloadError {
    Stream(Error),
    File(BackupError),
}

/// Writes a shard's pages to its file, and returns the trailer of the last page.
async fn stream_shard_to_file(
    cluster: &ClusterClient,
    shard: &str,
    template: &v1::BackupShardRequest,
    writer: &mut shard_file::ShardFileWriter,
    progress: &Mutex<BackupProgress>,
) -> Result<v1::BackupEnd, DownloadError> {
    let request = v1::BackupShardRequest { shard: shard.to_owned(), ..template.clone() };
    let mut pages = cluster.call_idempotent(GrpcClient::backup_shard, request).await.map_err(DownloadError::Stream)?;
    loop {
        let page = next_page(&mut pages, shard).await.map_err(DownloadError::Stream)?;
        writer.write_page(&page.records).map_err(DownloadError::File)?;
        progress.lock().add_bytes(page.records.len() as u64);
        if let Some(end) = page.end {
            return Ok(end);
        }
    }
}

/// Receives the next page of a shard. The last page carries a trailer, so the end of the stream is an error.
async fn next_page(pages: &mut ResponseStream<v1::BackupPage>, shard: &str) -> Result<v1::BackupPage, Error> {
    match tokio::time::timeout(PAGE_TIMEOUT, pages.message()).await {
        Ok(Ok(Some(page))) => Ok(page),
        Ok(Ok(None)) => {
            Err(Error::new(ErrorKind::Unavailable, format!("the stream of shard {shard} ended before its last page")))
        }
        Ok(Err(status)) => Err(docent_proto::convert::error::from_status(&status)),
        Err(_) => {
            Err(Error::new(ErrorKind::DeadlineExceeded, format!("timed out waiting for a page of shard {shard}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_plain_component() {
        for good in ["monday", "2026-11-22T10-00-00Z", "a.b_c"] {
            assert!(check_name(good).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", ".hidden", "collections", "a/b", "a b", "\u{e9}"] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }
}
