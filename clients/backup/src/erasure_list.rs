//! Writes a cluster's erasure list to the backup location, and chooses, verifies and sends the lists for a restore.

use crate::error::{BackupError, Result};
use crate::manifest::BackupManifest;
use crate::observer::BackupObserver;
use crate::related_lists::ListFolderIndex;
use crate::succession::DeclaredRoles;
use crate::{MAX_ATTEMPTS, RETRY_DELAY, restore};
use docent_api::text::{format_time, pluralize};
use docent_client::{ClusterClient, GrpcClient, is_transient};
use docent_object_storage::Location;
use docent_object_storage::erasure_list::{ErasureListPublisher, find_lists};
use docent_proto::convert::error::from_status;
use docent_proto::v1;
use docent_runtime::disk::RealDisk;
use docent_security::erasure_list::{ErasureListHeader, ErasureListReader, ErasureListSummary, FILE_EXTENSION};
use docent_types::backup::RestoreId;
use docent_types::{Error, ErrorKind};
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Seek;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The longest wait for another process that is writing a list to the same directory.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The timeout for one page. If few users have opted out, a page takes a scan of all users.
const PAGE_TIMEOUT: Duration = Duration::from_secs(1_800);

/// Chooses the erasure lists of a restore.
#[derive(Debug, Default)]
pub struct ErasureListOptions {
    /// The lists to apply. If there are none, those of the backup's lineage in its location are used.
    pub files: Vec<Location>,
    /// Whether to restore even if no list is as new as the backup, which brings back people who were erased since.
    pub allows_missing_list: bool,
    pub declared_roles: DeclaredRoles,
    /// Whether to apply the list of a collection that may be a mere copy, instead of failing. This suits a restore whose
    /// result is thrown away.
    pub applies_undecided_lists: bool,
    /// Lets the restores of many collections from one location read its lists only once.
    pub folder_index: ListFolderIndex,
}

/// Writes the cluster's current list into `dir`, and returns its location. A failure leaves the previous list in place.
pub async fn write_list(cluster: &ClusterClient, observer: &dyn BackupObserver, dir: &Location) -> Result<Location> {
    let mut attempt = 1;
    loop {
        let writer = create_writer(observer, dir).await?;
        match download_list(cluster, observer, dir, writer).await {
            Err(failure) if attempt < MAX_ATTEMPTS && is_worth_retrying(&failure.error) => {
                observer.note(&format!("the erasure list: {}; retrying", failure.error.message));
                tokio::time::sleep(RETRY_DELAY).await;
            }
            result => return result,
        }
        attempt += 1;
    }
}

/// Returns true for a transient error, and for a snapshot that was lost with its node.
fn is_worth_retrying(error: &Error) -> bool {
    is_transient(error) || error.kind == ErrorKind::NotFound
}

async fn create_writer(observer: &dyn BackupObserver, dir: &Location) -> Result<ErasureListPublisher> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    let mut progress = observer.start_step("waiting", 0);
    loop {
        match ErasureListPublisher::create(Arc::new(RealDisk), dir) {
            Err(error) if error.kind() == std::io::ErrorKind::WouldBlock && Instant::now() < deadline => {
                progress.update(0, format!("another process is writing an erasure list to {dir}"));
                tokio::time::sleep(LOCK_POLL_INTERVAL).await;
            }
            created => return created.map_err(|error| write_error(dir, &error)),
        }
    }
}

async fn download_list(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    dir: &Location,
    mut writer: ErasureListPublisher,
) -> Result<Location> {
    let mut parts = cluster.call_idempotent(GrpcClient::export_erasure_list, v1::ExportErasureListRequest {}).await?;
    loop {
        let part = match tokio::time::timeout(PAGE_TIMEOUT, parts.message()).await {
            Ok(Ok(Some(part))) => part,
            Ok(Ok(None)) => return Err(Error::new(ErrorKind::Unavailable, "the erasure list ended early").into()),
            Ok(Err(status)) => return Err(from_status(&status).into()),
            Err(_) => return Err(BackupError::failed("timed out waiting for a page of the erasure list")),
        };
        if !part.header.is_empty() {
            let header = ErasureListHeader::parse(part.header.as_bytes())?;
            let published = writer.finish(&header).map_err(|error| write_error(dir, &error))?;
            for note in published.warnings {
                observer.note(&note);
            }
            return Ok(published.location);
        }
        writer.write_page(&part.page).map_err(|error| write_error(dir, &error))?;
    }
}

fn write_error(dir: &Location, error: &std::io::Error) -> BackupError {
    BackupError::storage("write the erasure list to", dir, error)
}

/// A stored list. Its file stays open, so the list that is sent is the one that was verified, even if a purge replaces
/// it in between.
pub struct ErasureListFile {
    pub location: Location,
    pub summary: ErasureListSummary,
    file: File,
}

impl ErasureListFile {
    pub(crate) fn open(path: &Location) -> Result<ErasureListFile> {
        let file = path.open_pinned().map_err(|error| BackupError::storage("read", path, &error))?;
        let summary = ErasureListReader::new(&file).map_err(|error| list_error(path, error))?.header.summary;
        Ok(ErasureListFile { location: path.clone(), summary, file })
    }

    fn reader(&self) -> Result<ErasureListReader<&File>> {
        (&self.file).rewind().map_err(|error| BackupError::storage("read", &self.location, &error))?;
        ErasureListReader::new(&self.file).map_err(|error| list_error(&self.location, error))
    }

    /// Checks the pages against the hash in the header, and returns the header.
    pub fn verify_checksum(&self) -> Result<ErasureListHeader> {
        let mut reader = self.reader()?;
        while reader.next_page().map_err(|error| list_error(&self.location, error))?.is_some() {}
        Ok(reader.header)
    }

    /// Checks that a node with the cluster's data key has written every byte of the list.
    pub async fn authenticate(&self, cluster: &ClusterClient) -> Result<()> {
        let request = v1::VerifyErasureListRequest { header: self.verify_checksum()?.to_json() };
        match cluster.call_idempotent(GrpcClient::verify_erasure_list, request).await {
            Ok(_) => Ok(()),
            Err(error) if error.kind == ErrorKind::Corrupt => Err(list_error(&self.location, error)),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the number of the first page with blocks or take-downs.
    fn first_exclusion_page(&self) -> u64 {
        self.summary.extension.as_ref().map_or(self.summary.pages, |extension| extension.erasure_pages)
    }

    async fn send_pages(
        &self,
        cluster: &ClusterClient,
        observer: &dyn BackupObserver,
        restore_id: RestoreId,
        pages: Range<u64>,
    ) -> Result<()> {
        if pages.is_empty() {
            return Ok(());
        }
        let mut progress = observer.start_step("applying erasures", self.summary.pages);
        let mut reader = self.reader()?;
        for number in 0..pages.end {
            let Some(page) = reader.next_page()? else { break };
            if number < pages.start {
                continue;
            }
            let request = v1::RestoreErasureListRequest {
                restore: restore_id.to_vec().into(),
                list_id: self.summary.id,
                number,
                page: page.into(),
            };
            restore::retry_step(async || {
                cluster.call_idempotent(GrpcClient::restore_erasure_list, request.clone()).await
            })
            .await?;
            progress.update(number + 1, pluralize(number + 1, "page"));
        }
        Ok(())
    }

    /// Returns the list's age at `now_ms`, in whole seconds.
    pub fn age_s(&self, now_ms: i64) -> i64 {
        now_ms.saturating_sub(self.summary.created_ms).max(0) / 1_000
    }

    /// Returns the list's age at `now_ms` in a form such as `3h 12m 5s`.
    pub fn format_age(&self, now_ms: i64) -> String {
        format!("{:#}", jiff::SignedDuration::from_secs(self.age_s(now_ms)))
    }

    /// Describes the list and its age in one line.
    pub fn describe(&self, now_ms: i64) -> String {
        format!(
            "erasure list {} is {} old (written {}), with {}",
            self.location,
            self.format_age(now_ms),
            format_time(self.summary.created_ms),
            self.describe_entries()
        )
    }

    /// Counts the entries, as in `2 erased ids and 1 opt-out`.
    pub(crate) fn describe_entries(&self) -> String {
        let erasures = pluralize(self.summary.erasures, "erased id");
        let opt_outs = pluralize(self.summary.opt_outs, "opt-out");
        let Some(extension) = &self.summary.extension else { return format!("{erasures} and {opt_outs}") };
        let blocks = pluralize(extension.blocks, "block");
        format!("{erasures}, {opt_outs}, {blocks} and {}", pluralize(extension.take_downs, "take-down"))
    }
}

/// Stores the lists in the shards, which must be closed for the restore.
pub(crate) async fn send_lists(
    cluster: &ClusterClient,
    observer: &dyn BackupObserver,
    restore_id: RestoreId,
    lists: &[ErasureListFile],
) -> Result<()> {
    // All erasures come first, so that one list does not bring back the blocks of a person whom another has erased.
    for list in lists {
        list.send_pages(cluster, observer, restore_id, 0..list.first_exclusion_page()).await?;
    }
    for list in lists {
        list.send_pages(cluster, observer, restore_id, list.first_exclusion_page()..list.summary.pages).await?;
    }
    Ok(())
}

fn list_error(path: &Location, error: Error) -> BackupError {
    BackupError::failed(format!("{path}: {}", error.message))
        .with_hint("write a new list with `docent purge --backup-dir DIR`, or name a good copy with --erasure-list")
}

/// Opens the lists in a backup location, sorted by name. Each fails by itself.
pub fn open_lists(location: &Location) -> Result<Vec<Result<ErasureListFile>>> {
    let find = || find_lists(location).map_err(|error| BackupError::storage("read", location, &error));
    let mut files = find()?;
    let mut attempt = 1;
    loop {
        let lists: Vec<_> = files.iter().map(|file| ErasureListFile::open(&file.location)).collect();
        if attempt == MAX_ATTEMPTS || lists.iter().all(Result::is_ok) {
            return Ok(lists);
        }
        // In a bucket, a writer may have removed a list since the listing, and added its successor under another name.
        let current_files = find()?;
        if current_files == files {
            return Ok(lists);
        }
        files = current_files;
        attempt += 1;
    }
}

/// How a list relates to a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ListRelation {
    /// It belongs to other data.
    Unrelated,
    /// It is from the backup's cluster or one of its ancestors, and older than the backup. Applying it would only
    /// bring back opt-outs that were withdrawn.
    Superseded,
    /// It may have erasures that the backup lacks, but need not have all of those of the backup's cluster.
    Additional,
    /// It is from the backup's cluster or one of its descendants, and at least as new as the backup.
    Current,
}

/// Returns true if a list is of the backup's collection, or of an ancestor, a copy or a successor of it.
pub(crate) fn is_related(list: &ErasureListSummary, backup: &BackupManifest) -> bool {
    relation(list, backup) != ListRelation::Unrelated
}

fn relation(list: &ErasureListSummary, backup: &BackupManifest) -> ListRelation {
    if list.lineage.origin() != backup.lineage.origin()
        || list.data_key_fingerprint != backup.data_key_fingerprint
        || list.placement_key_fingerprint != backup.placement_key_fingerprint
    {
        return ListRelation::Unrelated;
    }
    let was_written_later = list.created_ms >= backup.created_ms;
    let is_same_cluster = list.lineage.latest() == backup.lineage.latest();
    let is_as_new = if is_same_cluster { list.log_position >= backup.log_position() } else { was_written_later };
    if is_as_new && list.lineage.includes(&backup.lineage) {
        ListRelation::Current
    } else if !was_written_later && backup.lineage.includes(&list.lineage) {
        ListRelation::Superseded
    } else {
        ListRelation::Additional
    }
}

/// Opens the lists that the options name, or else all those in the backup's `folder`.
///
/// # Errors
/// Fails if a list cannot be read and the options do not allow that, or if a named one belongs to other data.
pub(crate) fn open_candidates(
    observer: &dyn BackupObserver,
    options: &ErasureListOptions,
    folder: &Location,
    backup: &BackupManifest,
) -> Result<Vec<ErasureListFile>> {
    let mut lists = Vec::new();
    for path in &options.files {
        let list = ErasureListFile::open(path)?;
        if !is_related(&list.summary, backup) {
            let message = format!("{path} belongs to another cluster than the backup; nothing was sent");
            return Err(BackupError::invalid_input(message));
        }
        lists.push(list);
    }
    if options.files.is_empty() {
        for list in open_lists(folder)? {
            match list {
                Err(failure) if options.allows_missing_list => {
                    observer.note(&format!("skipping {}", failure.error.message));
                }
                list => lists.push(list?),
            }
        }
    }
    Ok(lists)
}

/// Returns those of the `candidates` from the backup's `folder` that may have entries which the backup lacks.
///
/// # Errors
/// Fails if none is current and the options do not allow that.
pub(crate) fn choose_lists(
    observer: &dyn BackupObserver,
    options: &ErasureListOptions,
    folder: &Location,
    backup: &BackupManifest,
    candidates: Vec<ErasureListFile>,
) -> Result<Vec<ErasureListFile>> {
    let mut lists = Vec::new();
    let mut rejections = Vec::new();
    let mut has_current_list = false;
    for list in candidates {
        let path = &list.location;
        match relation(&list.summary, backup) {
            ListRelation::Unrelated => rejections.push(format!("{path} belongs to another cluster")),
            ListRelation::Superseded => rejections.push(format!("{path} is older than the backup")),
            ListRelation::Additional => {
                rejections.push(format!("{path} may lack erasures of the cluster that was backed up"));
                lists.push(list);
            }
            ListRelation::Current => {
                has_current_list = true;
                lists.push(list);
            }
        }
    }
    if has_current_list {
        return Ok(lists);
    }

    if rejections.is_empty() {
        rejections.push(format!("{folder} has no *.{FILE_EXTENSION} file of this collection"));
    }
    let problem = format!("there is no current erasure list for this backup: {}", rejections.join("; "));
    if !options.allows_missing_list {
        return Err(BackupError::failed(format!("{problem}; nothing was sent")).with_hint(
            "without it, erased people come back; name the newest list with --erasure-list FILE, or pass \
             --allow-missing-erasure-list and repeat the erasures and opt-outs yourself",
        ));
    }
    observer.note(&format!("{problem}; repeat the erasures, opt-outs, blocks and take-downs made after the backup"));
    Ok(lists)
}

/// Returns true if a list has the id of the backup's collection and is later than the backup, but from a shorter log.
/// It is then from a new cluster that was started with the secret of a lost one.
pub(crate) fn has_reused_id(list: &ErasureListSummary, backup: &BackupManifest) -> bool {
    list.lineage.latest() == backup.lineage.latest() && relation(list, backup) == ListRelation::Additional
}

/// Returns a digest of the lists' entries. A restore can be resumed only while it stays the same.
pub fn digest_lists(lists: &[ErasureListFile]) -> u64 {
    let digests: BTreeSet<u64> = lists.iter().map(|list| list.summary.entries_digest).collect();
    // The digests are keyed hashes, so their sum is as good as a hash of them.
    digests.into_iter().fold(0, u64::wrapping_add)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::sample_manifest;
    use docent_types::ClusterId;
    use docent_types::backup::ClusterLineage;

    #[test]
    fn only_a_newer_list_of_the_same_cluster_or_a_descendant_is_current() {
        let parent = ClusterLineage::new(ClusterId(1));
        let own = parent.with_descendant(ClusterId(2));
        let backup = BackupManifest { lineage: own.clone(), created_ms: 100, ..sample_manifest() };
        let position = backup.log_position();
        for (lineage, created_ms, log_position, expected) in [
            (own.clone(), 99, position, ListRelation::Current),
            (own.clone(), 99, position - 1, ListRelation::Superseded),
            (own.clone(), 101, position - 1, ListRelation::Additional),
            (own.with_descendant(ClusterId(3)), 101, 0, ListRelation::Current),
            (own.with_descendant(ClusterId(3)), 99, 0, ListRelation::Additional),
            (parent.clone(), 99, position, ListRelation::Superseded),
            (parent.clone(), 101, position, ListRelation::Additional),
            (parent.with_descendant(ClusterId(4)), 101, position, ListRelation::Additional),
            (ClusterLineage::new(ClusterId(5)), 101, position, ListRelation::Unrelated),
        ] {
            let list = ErasureListSummary {
                id: 0,
                lineage,
                data_key_fingerprint: backup.data_key_fingerprint.clone(),
                placement_key_fingerprint: backup.placement_key_fingerprint.clone(),
                created_ms,
                log_position,
                erasures: 0,
                opt_outs: 0,
                entries_digest: 0,
                pages: 0,
                blake3: String::new(),
                extension: None,
            };
            assert_eq!(relation(&list, &backup), expected, "{list:?}");
        }
    }
}
