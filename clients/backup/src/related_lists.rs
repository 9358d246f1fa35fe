//! Collects the erasure lists of a backup's *lineage*: its collection, and all copies and successors, whether they are
//! active, dropped or deleted (decision 0141).

use crate::collections::{client_for, fetch_placement, list_folders};
use crate::erasure_list::{ErasureListFile, ErasureListOptions, choose_lists, is_related, open_lists, write_list};
use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, StoredBackup};
use crate::observer::BackupObserver;
use docent_client::ClusterClient;
use docent_object_storage::Location;
use docent_object_storage::collection_folders::backup_root;
use docent_proto::v1;
use docent_types::ClusterId;
use docent_types::collection::CollectionName;
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// The folders of one backup location, each with the lineages that its erasure lists belong to. A lineage is named by
/// the id of its first collection. The index is filled on first use.
#[derive(Debug, Default)]
pub struct ListFolderIndex(OnceLock<Vec<(Location, BTreeSet<ClusterId>)>>);

/// Returns all lists to apply when `backup` is restored into the collection that `target` is a client for.
///
/// # Errors
/// Fails if erasures of the lineage are known to be missing, unless the options allow that.
pub(crate) async fn collect_lists(
    target: &ClusterClient,
    observer: &dyn BackupObserver,
    options: &ErasureListOptions,
    backup: &StoredBackup,
) -> Result<Vec<ErasureListFile>> {
    let manifest = &backup.manifest;
    let mut lists = choose_lists(observer, options, &backup.location, manifest)?;
    if options.files.is_empty() {
        for list in read_other_folders(observer, &options.folder_index, backup)? {
            match list.and_then(|list| list.verify_checksum().map(|_| list)) {
                Ok(list) => lists.push(list),
                Err(failure) => report_missing_list(observer, &failure.error.message, options.allows_missing_list)?,
            }
        }
    }

    let mut related = fetch_placement(target).await?.related_collections;
    related.retain(|collection| collection.lineage.first() == Some(&manifest.lineage.origin().to_string()));
    let (deleted, existing): (Vec<_>, Vec<_>) = related.into_iter().partition(|collection| collection.is_deleted);
    // A stored list may be a day old.
    for v1::RelatedCollection { name, .. } in existing {
        match fetch_list(target, observer, &name).await {
            Ok(list) if is_related(&list.summary, manifest) => lists.push(list),
            Ok(_) => {}
            Err(failure) => {
                let problem = format!("the erasures of collection {name} cannot be read: {}", failure.error.message);
                report_missing_list(
                    observer,
                    &problem,
                    options.allows_missing_list || failure.is_unfinished_restore(),
                )?;
            }
        }
    }
    for collection in deleted {
        if !lists.iter().any(|list| Some(list.summary.entries_digest) == collection.entries_digest) {
            let problem = format!("the last erasure list of the deleted collection {} was not found", collection.name);
            // The list of a copy may differ from all others merely because it has inherited their entries.
            report_missing_list(observer, &problem, options.allows_missing_list || !is_source(&collection, manifest))?;
        }
    }
    Ok(lists)
}

fn is_source(collection: &v1::RelatedCollection, backup: &BackupManifest) -> bool {
    collection.lineage.last() == Some(&backup.lineage.latest().to_string())
}

fn report_missing_list(observer: &dyn BackupObserver, problem: &str, is_allowed: bool) -> Result<()> {
    if !is_allowed {
        return Err(BackupError::failed(format!("{problem}; nothing was sent")).with_hint(
            "erased people could come back; to go on, pass --allow-missing-erasure-list and repeat that collection's \
             erasures and opt-outs yourself",
        ));
    }
    observer.note(&format!("{problem}; repeat any erasures and opt-outs that only it has received"));
    Ok(())
}

async fn fetch_list(cluster: &ClusterClient, observer: &dyn BackupObserver, name: &str) -> Result<ErasureListFile> {
    let client = client_for(cluster, &CollectionName::new(name)?);
    let dir = tempfile::Builder::new().prefix(&format!("docent-running-{name}-")).tempdir();
    let dir = dir.map_err(|error| BackupError::storage("use", &std::env::temp_dir().as_path().into(), &error))?;
    ErasureListFile::open(&write_list(&client, observer, &dir.path().into()).await?)
}

/// Opens the related lists in the folders of the other collections in the backup's location. A list that cannot be
/// opened gives an error in its place.
fn read_other_folders(
    observer: &dyn BackupObserver,
    index: &ListFolderIndex,
    backup: &StoredBackup,
) -> Result<Vec<Result<ErasureListFile>>> {
    let own_folder =
        backup.location.parent().map_err(|error| BackupError::storage("read", &backup.location, &error))?;
    let mut lists = Vec::new();
    for (folder, origins) in index.0.get_or_init(|| index_folders(observer, &backup_root(&own_folder))) {
        if *folder != own_folder && origins.contains(&backup.manifest.lineage.origin()) {
            match open_lists(folder) {
                Ok(opened) => lists.extend(opened),
                Err(failure) => lists.push(Err(failure)),
            }
        }
    }
    lists.retain(|list| match list {
        Ok(list) => is_related(&list.summary, &backup.manifest),
        Err(_) => true,
    });
    Ok(lists)
}

fn index_folders(observer: &dyn BackupObserver, root: &Location) -> Vec<(Location, BTreeSet<ClusterId>)> {
    let mut index = Vec::new();
    for folder in skip_unreadable(observer, list_folders(root)).unwrap_or_default() {
        let origins = read_origins(observer, &folder);
        index.push((folder, origins));
    }
    index
}

/// Returns the origins of a folder's lists. If one of them cannot be opened, those of the folder's backups are added.
fn read_origins(observer: &dyn BackupObserver, folder: &Location) -> BTreeSet<ClusterId> {
    let mut origins = BTreeSet::new();
    for list in skip_unreadable(observer, open_lists(folder)).unwrap_or_default() {
        if let Some(list) = skip_unreadable(observer, list) {
            origins.insert(list.summary.lineage.origin());
            continue;
        }
        let paths = manifest::list_backups(folder).unwrap_or_default();
        let backups = paths.iter().filter_map(|path| manifest::read(path).ok());
        origins.extend(backups.map(|backup| backup.manifest.lineage.origin()));
    }
    origins
}

/// Reports a failure without returning it, because the damaged files of one collection must not stop all restores.
fn skip_unreadable<T>(observer: &dyn BackupObserver, result: Result<T>) -> Option<T> {
    if let Err(failure) = &result {
        observer.note(&format!("{}; if it concerns a related collection, repeat its erasures", failure.error.message));
    }
    result.ok()
}
