//! Restores a backup into a new or empty collection. Nothing is sent before every file is authenticated and every shard
//! is found to be empty, and no record is sent before the shards hold the erasure list.

use crate::collections::{CollectionManifest, client_for, fetch_placement};
use crate::erasure_list::{self, ErasureListFile, ErasureListOptions};
use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, ShardFile, StoredBackup};
use crate::observer::{BackupObserver, StepProgress};
use crate::settings::BackupSettings;
use crate::{decode_hex, scenarios, schedules, schema, serving_state, shard_file, shard_splits};
use docent_api::text::format_bytes;
use docent_client::{ClusterClient, GrpcClient, is_transient};
use docent_object_storage::Location;
use docent_placement::split::can_reach_by_splits;
use docent_proto::v1;
use docent_runtime::{Clock, SystemClock};
use docent_security::erasure_list::EXTENDED_FORMAT;
use docent_types::backup::{RestoreId, restore_id, restored_backup_id};
use docent_types::collection::{CollectionLimits, CollectionName};
use docent_types::{Error, ErrorKind, Keyspace};
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;
use std::collections::BTreeMap;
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

const NEW_CLUSTER_HINT: &str = "start a new cluster with the coordinator settings that `docent backup show DIR \
                                --settings` prints, or a local one with `docent up --from-backup DIR`";
const NEW_COLLECTION_HINT: &str = "give --collection a name that is not in use, and the restore creates it";

/// The outcome of a restore.
pub enum RestoreResult {
    /// This run completed the restore, with these erasure lists.
    Restored(Vec<ErasureListFile>),
    /// An earlier run had completed the restore, and nothing was sent.
    AlreadyRestored,
}

/// The restore status of each shard of the target cluster.
pub(crate) type RestoreStatusByShard = BTreeMap<String, v1::RestoreStatus>;

/// A restore in progress.
struct BackupRestorer<'a> {
    cluster: &'a ClusterClient,
    /// The folder of the shard files.
    dir: &'a Location,
    manifest: &'a BackupManifest,
    restore_id: RestoreId,
    progress: Mutex<ByteProgress>,
}

/// A progress report that counts bytes.
struct ByteProgress {
    reporter: Box<dyn StepProgress>,
    finished_bytes: u64,
}

impl ByteProgress {
    fn new(observer: &dyn BackupObserver, label: &str, total_bytes: u64) -> ByteProgress {
        ByteProgress { reporter: observer.start_step(label, total_bytes), finished_bytes: 0 }
    }

    fn add(&mut self, bytes: u64) {
        self.finished_bytes += bytes;
        self.reporter.update(self.finished_bytes, format_bytes(self.finished_bytes));
    }
}

/// Restores a backup, or resumes an interrupted restore of the same backup. It returns once the backup's live version
/// serves. The API keys are restored only if `with_api_keys` is set.
///
/// The target is the collection that `cluster` names, or else the one that was backed up. It is created if necessary.
///
/// # Errors
/// Fails before sending anything if a file is not authentic, if there is no current erasure list, if it is unknown
/// whether a related collection's list applies, or if the cluster has other data, other shards, an older format, or
/// another placement key or data key.
pub async fn restore_backup(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    backup: &StoredBackup,
    list_options: &ErasureListOptions,
    with_api_keys: bool,
) -> Result<RestoreResult> {
    let StoredBackup { files: dir, manifest, .. } = backup;
    let target = cluster.collection().unwrap_or(&manifest.collection.name);
    if with_api_keys && *target != manifest.collection.name {
        return Err(BackupError::invalid_input("a copy of a collection cannot have the original's keys")
            .with_hint(format!("leave out --with-api-keys, and run `docent keys create --collection {target}`")));
    }
    let mut progress = ByteProgress::new(observer, "verifying", manifest.total_bytes());
    backup.verify_files(&mut |bytes| progress.add(bytes))?;
    drop(progress);
    prepare_target(&cluster.without_collection(), observer, manifest, target).await?;
    let cluster = &client_for(cluster, target);
    let shards = check_target(cluster, manifest).await?;
    let settings = BackupSettings::read(cluster, dir, backup.manifest_hash).await?;
    let saved_schedules = schedules::parse(&dir.join(manifest::SETTINGS_FILE).to_path_buf(), &settings.schedules)?;

    let statuses = fetch_restore_statuses(cluster, &shards).await?;
    let result = if statuses.values().all(|status| status.state == "restored" && is_from_backup(status, manifest.id)) {
        RestoreResult::AlreadyRestored
    } else {
        let lists = crate::related_lists::collect_lists(cluster, observer, list_options, backup).await?;
        for list in &lists {
            if list.summary.extension.is_some() {
                check_format(cluster, "an erasure list", EXTENDED_FORMAT.into()).await?;
            }
            list.authenticate(cluster).await?;
        }
        restore_shards(cluster, observer, dir, manifest, &settings, &lists).await?;
        RestoreResult::Restored(lists)
    };
    // Do the rest even if the shards were already restored, because an earlier run may have stopped just after them.
    if fetch_placement(cluster).await?.is_restoring {
        serving_state::upload_model_parts(cluster, observer, backup).await?;
    }
    serving_state::restore_records(cluster, observer, backup, with_api_keys).await?;
    for note in schedules::restore(cluster, saved_schedules).await? {
        observer.note(&note);
    }
    restore_limits(cluster, observer, manifest.collection.limits).await?;
    Ok(result)
}

/// Checks that the cluster can hold the backup, and creates the collection `name` unless it exists.
async fn prepare_target(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    manifest: &BackupManifest,
    name: &CollectionName,
) -> Result<()> {
    check_format(cluster, "the backup", manifest.format).await?;
    let placement = fetch_placement(cluster).await?;
    if placement.is_collection_key {
        return Err(BackupError::failed("a restore needs a key of the whole cluster; nothing was sent"));
    }
    check_keys(&placement, manifest)?;
    if *name == CollectionName::default() || placement.other_collections.contains(&name.to_string()) {
        return Ok(());
    }
    let (user_shards, item_shards) = manifest.shard_counts();
    let request = v1::CreateCollectionRequest {
        name: name.to_string(),
        limits: None,
        user_shards: Some(user_shards as u32),
        item_shards: Some(item_shards as u32),
        pseudonym_scope: Some(manifest.collection.pseudonym_scope.to_string()),
    };
    cluster.call_idempotent(GrpcClient::create_collection, request).await?;
    observer.note(&format!("created collection {name}"));
    Ok(())
}

/// Sets the backup's limits unless the target has its own. They come last, because the backup may exceed them.
async fn restore_limits(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    limits: CollectionLimits,
) -> Result<()> {
    let target = CollectionManifest::from_placement(&fetch_placement(cluster).await?)?;
    if target.limits == CollectionLimits::default() && limits != target.limits {
        let request = v1::SetCollectionLimitsRequest { name: target.name.to_string(), limits: Some(limits.into()) };
        cluster.call_idempotent(GrpcClient::set_collection_limits, request).await?;
        observer.note(&format!("collection {} now has the limits that the backup records", target.name));
    }
    Ok(())
}

/// Returns true if the shard's restore reads this backup, with whichever erasure lists.
fn is_from_backup(status: &v1::RestoreStatus, backup_id: u64) -> bool {
    RestoreId::try_from(&status.backup[..]).is_ok_and(|restore| restored_backup_id(restore) == backup_id)
}

async fn restore_shards(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    dir: &Location,
    manifest: &BackupManifest,
    settings: &BackupSettings,
    lists: &[ErasureListFile],
) -> Result<()> {
    let restore_id = restore_id(manifest.id, erasure_list::digest_lists(lists));
    let mut shards = check_target(cluster, manifest).await?;
    let mut statuses = fetch_restore_statuses(cluster, &shards).await?;
    check_empty(cluster.collection(), restore_id, &statuses)?;
    for list in lists {
        observer.note(&list.describe(SystemClock::default().now_ms()));
    }
    while let Some(shard) = shards.iter().find(|shard| file_for_shard(manifest, shard).is_none()) {
        observer.note(&format!("splitting the empty shard {}, as in the backup", shard.id));
        let plan = shard_splits::request(cluster, &shard.id, false).await?;
        shard_splits::wait(cluster, observer, &plan, SPLIT_TIMEOUT).await?;
        shards = check_target(cluster, manifest).await?;
        statuses = fetch_restore_statuses(cluster, &shards).await?;
    }
    // Splits give new ids to shards, so each file goes to the shard that has its slots.
    let files: Vec<ShardFile> = shards
        .iter()
        .filter_map(|shard| Some(ShardFile { shard: shard.id.clone(), ..file_for_shard(manifest, shard)?.clone() }))
        .collect();

    // Restore the metadata first. Once all shards are restored, a repeated run returns early and would never send it.
    let settings_path = dir.join(manifest::SETTINGS_FILE).to_path_buf();
    schema::apply(cluster, schema::parse_saved(&settings_path, &settings.schema)?, false).await?;
    scenarios::restore(cluster, &settings_path, &settings.scenarios).await?;
    for import in &settings.imports {
        cluster.call_idempotent(GrpcClient::record_import, v1::Import::from(import.clone())).await?;
    }

    let progress = Mutex::new(ByteProgress::new(observer, "restoring", files.iter().map(|file| file.bytes).sum()));
    let restorer = BackupRestorer { cluster, dir, manifest, restore_id, progress };
    // Close every shard to clients before sending any record, so that no write is applied to a half-restored cluster.
    for file in &files {
        restorer.send_chunk(&file.shard, 0, Vec::new(), None).await?;
    }
    // An earlier run that has sent a record to any shard had sent all the lists before.
    if !statuses.values().any(|status| status.state == "restored" || status.next_seq > 1) {
        erasure_list::send_lists(cluster, observer, restore_id, lists).await?;
    }
    observer.note("all files are verified and all shards are closed to other writes; sending the records");

    // Restore items first, because a user shard publishes its item counts as soon as it is complete.
    let (users, items): (Vec<&ShardFile>, Vec<&ShardFile>) = files.iter().partition(|file| file.is_user_shard());
    for group in [items, users] {
        let shards = futures::stream::iter(group).map(|file| restorer.restore_shard(file, statuses.get(&file.shard)));
        shards.buffer_unordered(MAX_CONCURRENT_SHARDS).try_collect::<()>().await?;
    }
    Ok(())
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

/// Checks that the cluster writes the format of `subject` or a newer one. Otherwise a member that goes back to its previous
/// binary could not read the restored records.
async fn check_format(cluster: &ClusterClient, subject: &str, needed_format: u32) -> Result<()> {
    let format = fetch_placement(cluster).await?.format;
    if format < needed_format {
        let message =
            format!("{subject} has format {needed_format}, but the cluster has format {format}; nothing was sent");
        return Err(BackupError::failed(message).with_hint("upgrade all members, and run `docent upgrade finalize`"));
    }
    Ok(())
}

/// Checks that the cluster has the backup's data key and placement key.
fn check_keys(target: &v1::Placement, manifest: &BackupManifest) -> Result<()> {
    if target.data_key_fingerprint != manifest.data_key_fingerprint {
        let message = format!(
            "the backup needs data key {}, but the cluster has data key {}; nothing was sent",
            manifest.data_key_fingerprint, target.data_key_fingerprint
        );
        return Err(BackupError::failed(message).with_hint(
            "start a new cluster whose data_key_file holds the key of the cluster that was backed up, or a local one \
             with `docent up --from-backup DIR --data-key-file FILE`",
        ));
    }
    if target.placement_key_fingerprint != manifest.placement_key_fingerprint {
        let message = "the cluster has a different placement key than the backup";
        return Err(BackupError::failed(message).with_hint(NEW_CLUSTER_HINT));
    }
    Ok(())
}

/// Checks that the collection has the backup's pseudonym scope and suitable shards, and returns those shards.
async fn check_target(cluster: &ClusterClient, manifest: &BackupManifest) -> Result<Vec<v1::Shard>> {
    let target = fetch_placement(cluster).await?;
    let collection = CollectionManifest::from_placement(&target)?;
    if collection.pseudonym_scope != manifest.collection.pseudonym_scope {
        let message = format!(
            "the backup has the pseudonym scope {}, but collection {} has the scope {}; nothing was sent",
            manifest.collection.pseudonym_scope, collection.name, collection.pseudonym_scope
        );
        return Err(BackupError::failed(message).with_hint(NEW_COLLECTION_HINT));
    }
    let (subject, hint) = match cluster.collection() {
        Some(_) => ("collection", NEW_COLLECTION_HINT),
        None => ("cluster", NEW_CLUSTER_HINT),
    };
    if ![Keyspace::Users, Keyspace::Items]
        .into_iter()
        .all(|keyspace| can_restore_keyspace(manifest, &target.shards, keyspace))
    {
        let (users, items) = manifest.shard_counts();
        let message = format!(
            "the {subject}'s {} shards do not match the backup's: {users} of users and {items} of items",
            target.shards.len()
        );
        return Err(BackupError::failed(message).with_hint(hint));
    }
    Ok(target.shards)
}

pub(crate) async fn fetch_restore_statuses(
    cluster: &ClusterClient,
    shards: &[v1::Shard],
) -> Result<RestoreStatusByShard> {
    let mut statuses = RestoreStatusByShard::new();
    for shard in shards {
        let request = v1::GetRestoreStatusRequest { shard: shard.id.clone() };
        let status = cluster.call_idempotent(GrpcClient::get_restore_status, request).await?;
        statuses.insert(shard.id.clone(), status);
    }
    Ok(statuses)
}

/// Checks that every shard is empty or belongs to this restore, because a restore never overwrites data.
fn check_empty(
    collection: Option<&CollectionName>,
    restore_id: RestoreId,
    statuses: &RestoreStatusByShard,
) -> Result<()> {
    let (subject, hint) = match collection {
        Some(name) => (format!("collection {name}"), NEW_COLLECTION_HINT),
        None => ("the cluster".to_owned(), "start a new, empty cluster for it"),
    };
    for (shard, status) in statuses {
        let is_same_backup = *status.backup == restore_id;
        let reason = match status.state.as_str() {
            "empty" => continue,
            "restoring" | "restored" if is_same_backup => continue,
            // Another restore closed the shard but sent no records. The shard itself decides whether to accept ours.
            "restoring" if status.next_seq <= 1 => continue,
            "restoring" | "restored" if is_from_backup(status, restored_backup_id(restore_id)) => {
                "was restored in part with an erasure list that has changed since"
            }
            "restoring" => "is being restored from another backup",
            "restored" => "was restored from another backup",
            _ => "has data of its own",
        };
        let message = format!("{subject} is not empty: shard {shard} {reason}; nothing was sent");
        return Err(BackupError::failed(message).with_hint(format!("a restore never overwrites: {hint}")));
    }
    Ok(())
}

impl BackupRestorer<'_> {
    /// Sends one shard's file, resuming after the chunks that the shard already has.
    async fn restore_shard(&self, file: &ShardFile, status: Option<&v1::RestoreStatus>) -> Result<()> {
        let status = status.cloned().unwrap_or_default();
        let is_same_backup = *status.backup == self.restore_id;
        if status.state == "restored" && is_same_backup {
            self.progress.lock().add(file.bytes);
            return Ok(());
        }
        // Chunk 0 closed the shard, so page n of the file (counted from 0) is chunk n + 1.
        let mut next_seq = if is_same_backup { status.next_seq.max(1) } else { 1 };
        let mut reader = shard_file::ShardFileReader::open(&self.dir.join(&file.file))?;
        for _ in 1..next_seq {
            reader.next_page()?;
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
            backup: self.restore_id.to_vec().into(),
            lineage: self.manifest.lineage.clone().into(),
            seq,
            records: records.into(),
            end,
        };
        retry_step(async || self.cluster.call_idempotent(GrpcClient::restore_shard, request.clone()).await).await?;
        Ok(())
    }
}

/// Runs one idempotent step of a restore, and repeats it after transient errors.
pub(crate) async fn retry_step<T>(step: impl AsyncFn() -> Result<T, Error>) -> Result<T> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match step().await {
            Ok(response) => return Ok(response),
            Err(error) if is_transient(&error) && Instant::now() < deadline => tokio::time::sleep(RETRY_DELAY).await,
            // Resuming cannot help if the data is corrupt, or without the permission.
            Err(error) if matches!(error.kind, ErrorKind::Corrupt | ErrorKind::PermissionDenied) => {
                return Err(error.into());
            }
            Err(error) => {
                return Err(BackupError::from(error)
                    .with_hint("incomplete shards stay closed; run the same restore again to resume"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NO_BACKUP: RestoreId = [0; 16];
    const THIS_BACKUP: RestoreId = [1; 16];
    const OTHER_BACKUP: RestoreId = [2; 16];

    /// Checks whether [`THIS_BACKUP`] may be restored into a cluster whose only shard has the given status.
    fn check_shard_status(state: &str, backup: RestoreId, next_seq: u64) -> Result<()> {
        let status = v1::RestoreStatus { state: state.to_owned(), backup: backup.to_vec().into(), next_seq };
        let statuses = RestoreStatusByShard::from([("users/0".to_owned(), status)]);
        check_empty(None, THIS_BACKUP, &statuses)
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
            ("restoring", restore_id(restored_backup_id(THIS_BACKUP), 0), 2, "list that has changed"),
        ] {
            let error = check_shard_status(state, backup, next_seq).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
            assert!(error.contains("never overwrites"), "{error}");
        }
    }
}
