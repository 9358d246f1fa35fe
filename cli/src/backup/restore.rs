//! Restores a backup into an empty cluster. No record is sent before every file is verified and every shard is found to
//! be empty.

use crate::backup::manifest::{self, BackupManifest, ShardFile};
use crate::backup::{decode_hex, shard_file};
use crate::error::{CliError, Result, is_transient};
use crate::import::registry;
use crate::output::{self, ProgressReporter};
use crate::{scenarios, schema, shard_splits};
use docent_client::{ClusterClient, GrpcClient};
use docent_placement::split::can_reach_by_splits;
use docent_proto::v1;
use docent_types::command::BackupId;
use docent_types::{ErrorKind, Keyspace};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;
use tokio::time::Instant;

/// The number of shards to restore concurrently.
const MAX_CONCURRENT_SHARDS: usize = 3;
/// Time limit for retrying a step that the cluster does not accept.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit for splitting an empty shard.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(600);
/// The delay between two attempts, during which an election may finish.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The outcome of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreResult {
    /// This run completed the restore.
    Restored,
    /// An earlier run had completed the restore, and nothing was sent.
    AlreadyRestored,
}

/// The restore status of each shard of the target cluster.
type RestoreStatusByShard = BTreeMap<String, v1::RestoreStatus>;

/// A restore in progress.
struct BackupRestorer<'a> {
    cluster: &'a ClusterClient,
    dir: &'a Path,
    backup_id: BackupId,
    progress: Mutex<ByteProgress>,
}

/// A progress report that counts up to the backup's size.
struct ByteProgress {
    reporter: ProgressReporter,
    finished_bytes: u64,
}

impl ByteProgress {
    fn new(label: &str, manifest: &BackupManifest) -> ByteProgress {
        ByteProgress { reporter: ProgressReporter::new(label, manifest.total_bytes()), finished_bytes: 0 }
    }

    fn add(&mut self, bytes: u64) {
        self.finished_bytes += bytes;
        self.reporter.update(self.finished_bytes, output::format_bytes(self.finished_bytes));
    }
}

/// Restores the backup in `dir`, or resumes an interrupted restore of the same backup.
///
/// # Errors
/// Fails before sending anything if a file is corrupt, or if the cluster has other data, other shards or another
/// placement key or data key.
pub async fn restore_backup(
    cluster: &ClusterClient,
    dir: &Path,
    manifest: &BackupManifest,
    backup_id: BackupId,
) -> Result<RestoreResult> {
    let mut progress = ByteProgress::new("verifying", manifest);
    manifest.verify_files(dir, &mut |bytes| progress.add(bytes))?;
    drop(progress);
    let mut shards = check_target(cluster, manifest).await?;
    let mut statuses = fetch_restore_statuses(cluster, &shards).await?;
    check_empty(backup_id, &statuses)?;
    while let Some(shard) = shards.iter().find(|shard| file_for_shard(manifest, shard).is_none()) {
        output::print_note(format!("splitting the empty shard {}, as in the backup", shard.id));
        let plan = shard_splits::request(cluster, &shard.id, false).await?;
        shard_splits::wait(cluster, &plan, SPLIT_TIMEOUT).await?;
        shards = check_target(cluster, manifest).await?;
        statuses = fetch_restore_statuses(cluster, &shards).await?;
    }
    // Splits give new ids to shards, so each file goes to the shard that has its slots.
    let files: Vec<ShardFile> = shards
        .iter()
        .filter_map(|shard| Some(ShardFile { shard: shard.id.clone(), ..file_for_shard(manifest, shard)?.clone() }))
        .collect();
    if statuses.values().all(|status| status.state == "restored") {
        return Ok(RestoreResult::AlreadyRestored);
    }

    // Restore the metadata first. Once all shards are restored, a repeated run returns early and would never send it.
    let spec = schema::parse(&dir.join(manifest::MANIFEST_FILE), &manifest.schema)?;
    schema::apply(cluster, spec, false).await?;
    scenarios::restore(cluster, &dir.join(manifest::MANIFEST_FILE), &manifest.scenarios).await?;
    for import in &manifest.imports {
        registry::record_import(cluster, import.clone().into()).await?;
    }

    let progress = Mutex::new(ByteProgress::new("restoring", manifest));
    let restorer = BackupRestorer { cluster, dir, backup_id, progress };
    // Close every shard to clients before sending any record, so that no write is applied to a half-restored cluster.
    for file in &files {
        let has_started = statuses.get(&file.shard).is_some_and(|status| *status.backup == backup_id);
        if !has_started {
            restorer.send_chunk(&file.shard, 0, Vec::new(), None).await?;
        }
    }
    output::print_note("all files are verified and all shards are closed to other writes; sending the records");

    // Restore items first, because a user shard publishes its item counts as soon as it is complete.
    let (users, items): (Vec<&ShardFile>, Vec<&ShardFile>) = files.iter().partition(|file| file.is_user_shard());
    for group in [items, users] {
        let shards = futures::stream::iter(group).map(|file| restorer.restore_shard(file, statuses.get(&file.shard)));
        shards.buffer_unordered(MAX_CONCURRENT_SHARDS).try_collect::<()>().await?;
    }
    Ok(RestoreResult::Restored)
}

/// Returns the file with the records of the shard's slots.
fn file_for_shard<'a>(manifest: &'a BackupManifest, shard: &v1::Shard) -> Option<&'a ShardFile> {
    manifest.shards.iter().find(|file| {
        file.is_user_shard() == shard.id.starts_with("users/")
            && (file.slot_first, file.slot_end) == (shard.slot_first, shard.slot_end)
    })
}

/// Returns true if the cluster's shards of one keyspace have the backup's slots, or can be split so that they do.
fn can_restore_keyspace(manifest: &BackupManifest, shards: &[v1::Shard], keyspace: Keyspace) -> bool {
    let shards = shards.iter().filter(|shard| shard.id.starts_with("users/") == (keyspace == Keyspace::Users));
    let ranges: Vec<_> = shards.map(|shard| manifest::slot_range(shard.slot_first, shard.slot_end)).collect();
    can_reach_by_splits(&ranges, &manifest.slot_ranges(keyspace))
}

/// Checks that the cluster has the backup's keys and suitable shards, and returns those shards.
async fn check_target(cluster: &ClusterClient, manifest: &BackupManifest) -> Result<Vec<v1::Shard>> {
    let target = cluster
        .call_idempotent(GrpcClient::describe_placement, v1::DescribePlacementRequest { with_key: false })
        .await?;
    if target.data_key_fingerprint != manifest.data_key_fingerprint {
        let message = format!(
            "the backup needs data key {}, but the cluster has data key {}; nothing was sent",
            manifest.data_key_fingerprint, target.data_key_fingerprint
        );
        return Err(CliError::failed(message).with_hint(
            "start a new cluster whose data_key_file holds the key of the cluster that was backed up, or a local one \
             with `docent up --from-backup DIR --data-key-file FILE`",
        ));
    }
    let hint = "start a new cluster with the coordinator settings that `docent backup show DIR --settings` prints, \
                or a local one with `docent up --from-backup DIR`";
    if target.placement_key_fingerprint != manifest.placement_key_fingerprint {
        return Err(CliError::failed("the cluster has a different placement key than the backup").with_hint(hint));
    }
    if ![Keyspace::Users, Keyspace::Items]
        .into_iter()
        .all(|keyspace| can_restore_keyspace(manifest, &target.shards, keyspace))
    {
        let (users, items) = manifest.shard_counts();
        let message = format!(
            "the cluster's {} shards do not match the backup's: {users} of users and {items} of items",
            target.shards.len()
        );
        return Err(CliError::failed(message).with_hint(hint));
    }
    Ok(target.shards)
}

async fn fetch_restore_statuses(cluster: &ClusterClient, shards: &[v1::Shard]) -> Result<RestoreStatusByShard> {
    let mut statuses = RestoreStatusByShard::new();
    for shard in shards {
        let request = v1::GetRestoreStatusRequest { shard: shard.id.clone() };
        let status = cluster.call_idempotent(GrpcClient::get_restore_status, request).await?;
        statuses.insert(shard.id.clone(), status);
    }
    Ok(statuses)
}

/// Checks that every shard is empty or belongs to this restore, because a restore never overwrites data.
fn check_empty(backup_id: BackupId, statuses: &RestoreStatusByShard) -> Result<()> {
    let hint = "a restore never overwrites: start a new, empty cluster for it";
    for (shard, status) in statuses {
        let is_same_backup = *status.backup == backup_id;
        let reason = match status.state.as_str() {
            "empty" => continue,
            "restoring" | "restored" if is_same_backup => continue,
            // Another restore closed the shard but sent no records. The shard itself decides whether to accept ours.
            "restoring" if status.next_seq <= 1 => continue,
            "restoring" => "is being restored from another backup",
            "restored" => "was restored from another backup",
            _ => "has data of its own",
        };
        let message = format!("the cluster is not empty: shard {shard} {reason}; nothing was sent");
        return Err(CliError::failed(message).with_hint(hint));
    }
    Ok(())
}

impl BackupRestorer<'_> {
    /// Sends one shard's file, resuming after the chunks that the shard already has.
    async fn restore_shard(&self, file: &ShardFile, status: Option<&v1::RestoreStatus>) -> Result<()> {
        let status = status.cloned().unwrap_or_default();
        let is_same_backup = *status.backup == self.backup_id;
        if status.state == "restored" && is_same_backup {
            self.progress.lock().add(file.bytes);
            return Ok(());
        }
        // Chunk 0 closed the shard, so page n of the file (counted from 0) is chunk n + 1.
        let mut next_seq = if is_same_backup { status.next_seq.max(1) } else { 1 };
        let mut reader = shard_file::ShardFileReader::open(&self.dir.join(&file.file))?;
        for _ in 1..next_seq {
            reader.skip_page()?;
        }
        while let Some(records) = reader.next_page()? {
            let bytes = records.len() as u64;
            self.send_chunk(&file.shard, next_seq, records, None).await?;
            next_seq += 1;
            self.progress.lock().add(bytes);
        }
        let content = decode_hex::<32>(&file.content).unwrap_or_default().to_vec().into();
        let end = v1::BackupEnd {
            log_index: file.log_index,
            max_sequence: file.max_sequence,
            records: file.records,
            content,
        };
        self.send_chunk(&file.shard, next_seq, Vec::new(), Some(end)).await
    }

    /// Sends one chunk, retrying after transient errors. Retries are safe because a shard ignores a chunk that it
    /// already has.
    async fn send_chunk(&self, shard: &str, seq: u64, records: Vec<u8>, end: Option<v1::BackupEnd>) -> Result<()> {
        let request = v1::RestoreShardRequest {
            shard: shard.to_owned(),
            backup: self.backup_id.to_vec().into(),
            seq,
            records: records.into(),
            end,
        };
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            match self.cluster.call_idempotent(GrpcClient::restore_shard, request.clone()).await {
                Ok(_) => return Ok(()),
                Err(error) if is_transient(&error) && Instant::now() < deadline => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                // Resuming cannot help if the data is corrupt.
                Err(error) if error.kind == ErrorKind::Corrupt => return Err(error.into()),
                Err(error) => {
                    return Err(CliError::from(error)
                        .with_hint("incomplete shards stay closed; run the same restore again to resume"));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_BACKUP: BackupId = [0; 16];
    const THIS_BACKUP: BackupId = [1; 16];
    const OTHER_BACKUP: BackupId = [2; 16];

    /// Checks whether [`THIS_BACKUP`] may be restored into a cluster whose only shard has the given status.
    fn check_shard_status(state: &str, backup: BackupId, next_seq: u64) -> Result<()> {
        let status = v1::RestoreStatus { state: state.to_owned(), backup: backup.to_vec().into(), next_seq };
        let statuses = RestoreStatusByShard::from([("users/0".to_owned(), status)]);
        check_empty(THIS_BACKUP, &statuses)
    }

    #[test]
    fn a_restore_accepts_a_cluster_without_records_or_with_its_own_earlier_run() {
        check_shard_status("empty", NO_BACKUP, 0).unwrap();
        check_shard_status("restoring", THIS_BACKUP, 9).unwrap();
        check_shard_status("restored", THIS_BACKUP, 0).unwrap();
        check_shard_status("restoring", OTHER_BACKUP, 1).unwrap();
    }

    #[test]
    fn a_restore_rejects_a_cluster_with_other_records() {
        for (state, backup, next_seq, reason) in [
            ("live", NO_BACKUP, 0, "users/0 has data of its own"),
            ("restored", OTHER_BACKUP, 0, "from another backup"),
            ("restoring", OTHER_BACKUP, 2, "from another backup"),
        ] {
            let error = check_shard_status(state, backup, next_seq).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
            assert!(error.contains("never overwrites"), "{error}");
        }
    }
}
