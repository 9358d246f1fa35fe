//! A cluster into a directory: written beside, synced, and renamed when it is complete.

use crate::backup::manifest::{self, BackupManifest, ManifestModel, ShardFile};
use crate::backup::{encode_hex, shard_file, sync_dir};
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::commands::training_flags;
use crate::error::{CliError, Result};
use crate::import::registry;
use crate::output::{self, ProgressReporter};
use crate::snapshot::with_snapshot;
use crate::{omissions, scenarios, schedules, schema};
use docent_proto::v1;
use docent_types::{Error, ErrorKind};
use futures::{StreamExt, TryStreamExt};
use std::fs::DirBuilder;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

/// Shards at once; a node streams four.
const MAX_CONCURRENT_SHARDS: usize = 3;
/// A page is a scan of at most 1 MiB.
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);
/// A shard is begun anew when its leader goes away under it.
const MAX_ATTEMPTS: u32 = 5;
/// Before a shard is begun anew: an election takes about two seconds.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A directory that goes unless it is kept.
struct PartialDirGuard(Option<PathBuf>);

impl Drop for PartialDirGuard {
    fn drop(&mut self) {
        if let Some(dir) = &self.0 {
            // The failure that brings us here is the one to tell.
            let _ = std::fs::remove_dir_all(dir);
        }
    }
}

/// Backs up everything into `dir/name`; the backup's directory and its manifest.
pub async fn create_backup(
    cluster: &ClusterClient,
    dir: &Path,
    name: &str,
    created_ms: i64,
) -> Result<(PathBuf, BackupManifest)> {
    check_name(name)?;
    let io = |error: std::io::Error| CliError::io("use", dir, &error);
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io)?;
    let target = dir.join(name);
    if target.exists() {
        let message = format!("{} is there already", target.display());
        return Err(CliError::usage(message).with_hint("choose another --name; a backup is never overwritten"));
    }
    let call = |mut client: GrpcClient| async move {
        client.describe_placement(v1::DescribePlacementRequest { with_key: true }).await
    };
    let placement = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    let scenarios = scenarios::to_toml(&scenarios::fetch(cluster).await?)?;
    let schedules = schedules::fetch_text(cluster).await?;
    let schema = schema::fetch(cluster).await.map_err(client::to_cli_error)?;
    let omissions = omissions::describe(cluster, &schema).await?;
    let mut partial = PartialDirGuard(Some(dir.join(format!(".{name}.{}.partial", std::process::id()))));
    let beside = partial.0.clone().unwrap_or_default();
    DirBuilder::new().mode(0o700).create(&beside).map_err(|error| CliError::io("create", &beside, &error))?;

    let shards = with_snapshot(cluster, async |snapshot| {
        download_all_shards(cluster, &beside, &placement.shards, snapshot).await
    })
    .await?;
    // Last: whatever number an event of the backup has is in it, and is not given again after a restore.
    let imports =
        registry::list_imports(cluster).await.map_err(client::to_cli_error)?.into_iter().map(Into::into).collect();
    let manifest = BackupManifest {
        format: manifest::BACKUP_FORMAT_VERSION,
        name: name.to_owned(),
        cluster_id: placement.cluster_id,
        created_ms,
        placement_key: placement.placement_key,
        placement_key_fingerprint: placement.placement_key_fingerprint,
        live_model: placement.live_model.map(to_manifest_model),
        schema: schema::to_toml(&schema),
        scenarios,
        schedules,
        omissions,
        imports,
        shards,
    };
    write_manifest(&beside, &manifest)?;
    sync_dir(&beside)?;
    std::fs::rename(&beside, &target).map_err(|error| CliError::io("write", &target, &error))?;
    partial.0 = None;
    sync_dir(dir)?;
    Ok((target, manifest))
}

/// Writes the file of every shard into `dir`.
async fn download_all_shards(
    cluster: &ClusterClient,
    dir: &Path,
    shards: &[v1::Shard],
    snapshot: &v1::Snapshot,
) -> Result<Vec<ShardFile>> {
    let progress =
        Mutex::new(BackupProgress { progress: ProgressReporter::new("backing up", 0), bytes: 0, finished_shards: 0 });
    let (users, items): (Vec<_>, Vec<_>) = shards.iter().cloned().partition(|shard| shard.id.starts_with("users/"));
    let mut parts = Vec::new();
    // Items last: an item is there before the first event with it.
    for group in [users, items] {
        let downloads =
            futures::stream::iter(group).map(|shard| download_shard(cluster, dir, shard, snapshot, &progress));
        let mut downloaded: Vec<ShardFile> = downloads.buffered(MAX_CONCURRENT_SHARDS).try_collect().await?;
        parts.append(&mut downloaded);
    }
    Ok(parts)
}

/// A name is one plain component of a path, and no hidden one.
fn check_name(name: &str) -> Result<()> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    match !name.is_empty() && name.len() <= 100 && name.chars().all(is_plain) && !name.starts_with('.') {
        true => Ok(()),
        false => Err(CliError::usage(format!(
            "--name {name:?}: must be 1 to 100 characters from a-z A-Z 0-9 - _ . and not begin with ."
        ))),
    }
}

fn to_manifest_model(model: v1::Model) -> ManifestModel {
    let parts: Vec<&v1::ModelPart> = model.parts.iter().chain(&model.global).collect();
    ManifestModel {
        version: model.version,
        algorithm: training_flags::format_setting(model.settings.as_ref(), "algorithm"),
        bytes: parts.iter().map(|part| part.bytes).sum(),
        parts: parts.into_iter().map(|part| part.hash.clone()).collect(),
    }
}

fn write_manifest(dir: &Path, manifest: &BackupManifest) -> Result<()> {
    let (text, _) = manifest.encode()?;
    let hash = format!("{}  {}\n", encode_hex(blake3::hash(text.as_bytes()).as_bytes()), manifest::MANIFEST_FILE);
    for (name, text) in [(manifest::MANIFEST_FILE, &text), (manifest::HASH_FILE, &hash)] {
        let path = dir.join(name);
        let open = std::fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path);
        let written = open.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
        written.map_err(|error| CliError::io("write", &path, &error))?;
    }
    Ok(())
}

/// Progress of all shards.
struct BackupProgress {
    progress: ProgressReporter,
    bytes: u64,
    finished_shards: u64,
}

impl BackupProgress {
    fn add(&mut self, bytes: u64, shards: u64) {
        self.bytes += bytes;
        self.finished_shards += shards;
        let message =
            format!("{}, {}", output::format_bytes(self.bytes), output::pluralize(self.finished_shards, "shard"));
        self.progress.update(self.bytes, message);
    }
}

fn record_progress(progress: &Mutex<BackupProgress>, bytes: u64, shards: u64) {
    progress.lock().unwrap_or_else(std::sync::PoisonError::into_inner).add(bytes, shards);
}

/// One shard into its file, anew when its leader changes meanwhile.
async fn download_shard(
    cluster: &ClusterClient,
    dir: &Path,
    shard: v1::Shard,
    snapshot: &v1::Snapshot,
    progress: &Mutex<BackupProgress>,
) -> Result<ShardFile> {
    let bad = || CliError::failed(format!("the cluster has a shard of an unknown kind: {}", shard.id));
    let file = manifest::shard_file_name(&shard.id).ok_or_else(bad)?;
    let mut tries = 0;
    let (written, end) = loop {
        tries += 1;
        let mut writer = shard_file::ShardFileWriter::create(&dir.join(&file))?;
        match stream_shard_to_file(cluster, &shard.id, snapshot, &mut writer, progress).await {
            Ok(end) => break (writer.finish()?, end),
            Err(DownloadError::Stream(error)) if tries < MAX_ATTEMPTS && is_transient(&error) => {
                output::print_note(format!("{}: {}; once more", shard.id, error.message));
                tokio::time::sleep(RETRY_DELAY).await; // an election, or a busy node
            }
            Err(DownloadError::Stream(error)) => {
                return Err(client::to_cli_error(error).with_hint("nothing was kept; create the backup again"));
            }
            Err(DownloadError::File(failure)) => return Err(failure),
        }
    };
    record_progress(progress, 0, 1);
    Ok(ShardFile {
        shard: shard.id,
        slot_first: shard.slot_first,
        slot_end: shard.slot_end,
        file,
        log_index: end.log_index,
        max_sequence: end.max_sequence,
        records: end.records,
        pages: written.pages,
        bytes: written.bytes,
        blake3: encode_hex(&written.blake3),
        content: encode_hex(&end.content),
    })
}

fn is_transient(error: &Error) -> bool {
    error.kind.is_retryable() || matches!(error.kind, ErrorKind::Unknown | ErrorKind::DeadlineExceeded)
}

/// The side that failed while a shard was streamed to its file.
enum DownloadError {
    Stream(Error),
    File(CliError),
}

async fn stream_shard_to_file(
    cluster: &ClusterClient,
    shard: &str,
    snapshot: &v1::Snapshot,
    writer: &mut shard_file::ShardFileWriter,
    progress: &Mutex<BackupProgress>,
) -> Result<v1::BackupEnd, DownloadError> {
    let call = |mut client: GrpcClient| {
        let request = v1::BackupShardRequest { shard: shard.to_owned(), snapshot: Some(snapshot.clone()) };
        async move { client.backup_shard(request).await }
    };
    let mut pages = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(DownloadError::Stream)?;
    loop {
        let next = tokio::time::timeout(PAGE_TIMEOUT, pages.message()).await;
        let late = || Error::new(ErrorKind::DeadlineExceeded, format!("timed out waiting for a page of shard {shard}"));
        let next = next.map_err(|_| DownloadError::Stream(late()))?;
        let status = |status| DownloadError::Stream(docent_proto::convert::error::from_status(&status));
        let short =
            || Error::new(ErrorKind::Unavailable, format!("the stream of shard {shard} ended before its last page"));
        let page = next.map_err(status)?.ok_or_else(|| DownloadError::Stream(short()))?;
        writer.write_page(&page.records).map_err(DownloadError::File)?;
        record_progress(progress, page.records.len() as u64, 0);
        if let Some(end) = page.end {
            return Ok(end);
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
        for bad in ["", ".", "..", ".hidden", "a/b", "a b", "\u{e9}"] {
            assert!(check_name(bad).is_err(), "{bad:?}");
        }
    }
}
