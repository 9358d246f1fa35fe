//! A directory into an empty cluster: every file is verified and every shard asked before the first record is sent.

use crate::backup::manifest::{self, BackupManifest, ShardFile};
use crate::backup::{decode_hex, shard_file};
use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::error::{CliError, Result};
use crate::import::registry;
use crate::output::{self, ProgressReporter};
use crate::{scenarios, schema};
use docent_proto::v1;
use docent_types::command::BackupId;
use docent_types::{Error, ErrorKind};
use futures::{StreamExt, TryStreamExt};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Shards at once.
const MAX_CONCURRENT_SHARDS: usize = 3;
/// Time limit for retrying a step that the cluster does not accept.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
/// Between two tries.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The outcome of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreResult {
    /// The cluster is whole now.
    Restored,
    /// It was before; nothing was sent.
    AlreadyRestored,
}

/// The restore status of each shard of the target cluster.
type RestoreStatusByShard = BTreeMap<String, v1::RestoreStatus>;

/// A restore under way.
struct BackupRestorer<'a> {
    cluster: &'a ClusterClient,
    dir: &'a Path,
    backup_id: BackupId,
    progress: Mutex<(ProgressReporter, u64)>,
}

/// Restores the backup in `dir`, or goes on with a restore that was interrupted.
pub async fn restore_backup(
    cluster: &ClusterClient,
    dir: &Path,
    manifest: &BackupManifest,
    backup: BackupId,
) -> Result<RestoreResult> {
    let mut progress = ProgressReporter::new("verifying", manifest.total_bytes());
    let mut read = 0;
    manifest.verify_files(dir, &mut |bytes| {
        read += bytes;
        progress.update(read, output::format_bytes(read));
    })?;
    drop(progress);
    check_target(cluster, manifest).await?;
    let standings = fetch_restore_statuses(cluster, manifest).await?;
    check_empty(manifest, backup, &standings)?;
    if standings.values().all(|standing| standing.state == "restored") {
        return Ok(RestoreResult::AlreadyRestored);
    }
    // Before the records: what is restored already must not lack it when this breaks off.
    let form = schema::parse(&dir.join(manifest::MANIFEST_FILE), &manifest.schema)?;
    schema::apply(cluster, form, false).await.map_err(client::to_cli_error)?;
    scenarios::restore(cluster, &dir.join(manifest::MANIFEST_FILE), &manifest.scenarios).await?;
    for import in &manifest.imports {
        registry::record_import(cluster, import.clone().into()).await.map_err(client::to_cli_error)?;
    }
    let progress = Mutex::new((ProgressReporter::new("restoring", manifest.total_bytes()), 0));
    let restore = BackupRestorer { cluster, dir, backup_id: backup, progress };
    // Every shard is closed before the first record: a write to the others would see half a cluster.
    for part in &manifest.shards {
        let is_begun = standings.get(&part.shard).is_some_and(|standing| *standing.backup == backup);
        if !is_begun {
            restore.send_chunk(&part.shard, 0, Vec::new(), None).await?;
        }
    }
    output::print_note("every file is verified and every shard is closed to other writes: sending");
    // Items first: user shards publish their items' counts as soon as they are whole.
    let (users, items): (Vec<&ShardFile>, Vec<&ShardFile>) =
        manifest.shards.iter().partition(|part| part.is_user_shard());
    for group in [items, users] {
        let shards = futures::stream::iter(group).map(|part| restore.restore_shard(part, standings.get(&part.shard)));
        shards.buffer_unordered(MAX_CONCURRENT_SHARDS).try_collect::<()>().await?;
    }
    Ok(RestoreResult::Restored)
}

/// The target must have the backup's placement key and layout.
async fn check_target(cluster: &ClusterClient, manifest: &BackupManifest) -> Result<()> {
    let call = |mut client: GrpcClient| async move {
        client.describe_placement(v1::DescribePlacementRequest { with_key: false }).await
    };
    let target = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    let advice = "start a new cluster with what `docent backup show DIR --settings` prints in its coordinators' settings, or a local \
                  one with `docent up --from-backup DIR`";
    if target.placement_key_fingerprint != manifest.placement_key_fingerprint {
        return Err(CliError::failed("the cluster has another placement key than the backup").with_hint(advice));
    }
    let of_target: BTreeMap<&str, (u32, u32)> =
        target.shards.iter().map(|shard| (shard.id.as_str(), (shard.slot_first, shard.slot_end))).collect();
    let of_backup: BTreeMap<&str, (u32, u32)> =
        manifest.shards.iter().map(|part| (part.shard.as_str(), (part.slot_first, part.slot_end))).collect();
    if of_target != of_backup {
        let (users, items) = manifest.shard_counts();
        let message = format!(
            "the cluster's {} shards do not match the backup's: {users} of users and {items} of items",
            target.shards.len()
        );
        return Err(CliError::failed(message).with_hint(advice));
    }
    Ok(())
}

async fn fetch_restore_statuses(cluster: &ClusterClient, manifest: &BackupManifest) -> Result<RestoreStatusByShard> {
    let mut standings = RestoreStatusByShard::new();
    for part in &manifest.shards {
        let call = |mut client: GrpcClient| {
            let request = v1::GetRestoreStatusRequest { shard: part.shard.clone() };
            async move { client.get_restore_status(request).await }
        };
        let standing = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
        standings.insert(part.shard.clone(), standing);
    }
    Ok(standings)
}

/// A restore never overwrites.
fn check_empty(manifest: &BackupManifest, backup: BackupId, standings: &RestoreStatusByShard) -> Result<()> {
    let advice = "a restore never overwrites: start a new, empty cluster for it";
    for part in &manifest.shards {
        let Some(standing) = standings.get(&part.shard) else { continue };
        let is_ours = *standing.backup == backup;
        let why = match standing.state.as_str() {
            "empty" => continue,
            "restoring" | "restored" if is_ours => continue,
            // Closed, with nothing put in yet: the shard decides.
            "restoring" if standing.next_seq <= 1 => continue,
            "restoring" => "is being restored from another backup",
            "restored" => "was restored from another backup",
            _ => "has data of its own",
        };
        let message = format!("the cluster is not empty: shard {} {why}; nothing was sent", part.shard);
        return Err(CliError::failed(message).with_hint(advice));
    }
    Ok(())
}

impl BackupRestorer<'_> {
    fn record_progress(&self, bytes: u64) {
        let mut progress = self.progress.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        progress.1 += bytes;
        let at = progress.1;
        progress.0.update(at, output::format_bytes(at));
    }

    /// All of one shard, from where it stands.
    async fn restore_shard(&self, part: &ShardFile, standing: Option<&v1::RestoreStatus>) -> Result<()> {
        let standing = standing.cloned().unwrap_or_default();
        let is_ours = *standing.backup == self.backup_id;
        if standing.state == "restored" && is_ours {
            self.record_progress(part.bytes);
            return Ok(());
        }
        // Part 0 closed the shard; page n of the file is part n + 1.
        let mut next = if is_ours { standing.next_seq.max(1) } else { 1 };
        let mut reader = shard_file::ShardFileReader::open(&self.dir.join(&part.file))?;
        for _ in 1..next {
            reader.skip_page()?;
        }
        while let Some(records) = reader.next_page()? {
            let bytes = records.len() as u64;
            self.send_chunk(&part.shard, next, records, None).await?;
            next += 1;
            self.record_progress(bytes);
        }
        let content = decode_hex::<32>(&part.content).unwrap_or_default().to_vec().into();
        let end = v1::BackupEnd {
            log_index: part.log_index,
            max_sequence: part.max_sequence,
            records: part.records,
            content,
        };
        self.send_chunk(&part.shard, next, Vec::new(), Some(end)).await
    }

    /// One step, until the cluster takes it: repeats do nothing.
    async fn send_chunk(&self, shard: &str, seq: u64, records: Vec<u8>, end: Option<v1::BackupEnd>) -> Result<()> {
        let request = v1::RestoreShardRequest {
            shard: shard.to_owned(),
            backup: self.backup_id.to_vec().into(),
            seq,
            records: records.into(),
            end,
        };
        let until = Instant::now() + RETRY_TIMEOUT;
        loop {
            let call = |mut client: GrpcClient| {
                let request = request.clone();
                async move { client.restore_shard(request).await }
            };
            match self.cluster.call(CallRetryPolicy::Idempotent, call).await {
                Ok(_) => return Ok(()),
                Err(error) if is_transient(&error) && Instant::now() < until => {
                    tokio::time::sleep(RETRY_DELAY).await; // an election, or a busy node
                }
                Err(error) => {
                    let advice = "incomplete shards stay closed; run the same restore again to resume";
                    let failure = client::to_cli_error(error);
                    return Err(if failure.error.kind == ErrorKind::Corrupt {
                        failure
                    } else {
                        failure.with_hint(advice)
                    });
                }
            }
        }
    }
}

fn is_transient(error: &Error) -> bool {
    error.kind.is_retryable() || matches!(error.kind, ErrorKind::Unknown | ErrorKind::DeadlineExceeded)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::manifest::tests::sample;

    #[test]
    fn only_an_empty_cluster_or_one_of_the_same_restore_is_taken() {
        let ours: BackupId = [1; 16];
        let check = |name: &str, backup: BackupId, next: u64| {
            let standing = v1::RestoreStatus { state: name.to_owned(), backup: backup.to_vec().into(), next_seq: next };
            let standings = RestoreStatusByShard::from([("users/0".to_owned(), standing)]);
            check_empty(&sample(), ours, &standings).map_err(|failure| failure.to_string())
        };
        for (name, backup, next) in
            [("empty", [0; 16], 0), ("restoring", ours, 9), ("restored", ours, 0), ("restoring", [2; 16], 1)]
        {
            assert!(check(name, backup, next).is_ok(), "{name}");
        }
        for (name, backup, next, why) in [
            ("live", [0; 16], 0, "users/0 has data of its own"),
            ("restored", [2; 16], 0, "from another backup"),
            ("restoring", [2; 16], 2, "from another backup"),
        ] {
            let refused = check(name, backup, next).unwrap_err();
            assert!(refused.contains(why) && refused.contains("never overwrites"), "{refused}");
        }
    }
}
