//! The collections that a backup covers. Each gets a backup of its own, in its own folder of the backup location.

use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, StoredBackup};
use crate::observer::BackupObserver;
use docent_client::{ClusterClient, GrpcClient};
use docent_object_storage::Location;
use docent_object_storage::collection_folders::{collection_folder, create_collection_folder, find_collection_folders};
use docent_proto::v1;
use docent_types::codec::MIN_PEER_FORMAT;
use docent_types::collection::{CollectionLimits, CollectionName};
use serde::{Deserialize, Serialize};

/// What a backup records about its collection.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CollectionManifest {
    pub name: CollectionName,
    /// The backup can be restored only into a collection with this scope.
    pub pseudonym_scope: CollectionName,
    pub limits: CollectionLimits,
}

impl CollectionManifest {
    pub(crate) fn from_placement(placement: &v1::Placement) -> Result<CollectionManifest> {
        if placement.format < MIN_PEER_FORMAT.into() {
            let message = "the cluster is too old for this command line: use the one of the cluster's own release";
            return Err(docent_types::Error::new(docent_types::ErrorKind::Unsupported, message).into());
        }
        Ok(CollectionManifest {
            name: CollectionName::new(&placement.collection)?,
            pseudonym_scope: CollectionName::new(&placement.pseudonym_scope)?,
            limits: placement.limits.unwrap_or_default().into(),
        })
    }

    pub fn is_default(&self) -> bool {
        *self == CollectionManifest::default()
    }
}

/// The collections that a command covers: the one that the client or its key selects, or else all that are not dropped.
pub struct CollectionSelection {
    pub included: Vec<CollectionName>,
    /// The other collections, as far as the client's key may know them.
    pub left_out: Vec<CollectionName>,
    /// The dropped collections, which have erasure lists but get no backups.
    pub dropped: Vec<CollectionName>,
    /// Whether `included` has all collections, and the key may also back up the cluster's keys.
    pub covers_cluster: bool,
}

impl CollectionSelection {
    pub async fn fetch(cluster: &ClusterClient) -> Result<CollectionSelection> {
        let placement = fetch_placement(cluster).await?;
        let mut included = vec![CollectionManifest::from_placement(&placement)?.name];
        let mut left_out = Vec::new();
        let others = if cluster.collection().is_some() { &mut left_out } else { &mut included };
        for name in &placement.other_collections {
            others.push(CollectionName::new(name)?);
        }
        let covers_cluster = left_out.is_empty() && !placement.is_collection_key;
        let dropped = placement
            .dropped_collections
            .iter()
            .map(|name| CollectionName::new(name.as_str()))
            .collect::<Result<_, _>>()?;
        Ok(CollectionSelection { included, left_out, dropped, covers_cluster })
    }

    /// Runs `work` for each included collection in turn, with a client for it, and returns the results.
    ///
    /// # Errors
    /// Fails if `work` has failed for any collection, but only after it has run for all.
    pub async fn run_for_each<T>(
        &self,
        cluster: &ClusterClient,
        work: impl AsyncFn(&ClusterClient, &CollectionName) -> Result<T>,
    ) -> Result<Vec<T>> {
        let mut results = Vec::new();
        let mut failures = Vec::new();
        for name in &self.included {
            match work(&client_for(cluster, name), name).await {
                Ok(result) => results.push(result),
                Err(failure) => failures.push((name, failure)),
            }
        }
        let failed_names: Vec<&str> = failures.iter().map(|(name, _)| name.as_str()).collect();
        let Some((name, mut failure)) = failures.into_iter().next() else { return Ok(results) };
        let total = self.included.len();
        if total > 1 {
            let failed = total - results.len();
            failure.error.message = format!(
                "{failed} of {total} collections failed ({}); {name}: {}",
                failed_names.join(", "),
                failure.error.message
            );
            failure.hint = Some("to repeat the command for one collection, add --collection NAME".to_owned());
        }
        Err(failure)
    }
}

/// Returns a client for a collection. The default one needs no name.
pub fn client_for(cluster: &ClusterClient, name: &CollectionName) -> ClusterClient {
    if *name == CollectionName::default() {
        cluster.without_collection()
    } else {
        cluster.with_collection(name.clone())
    }
}

/// Describes the client's collection and its shards.
pub(crate) async fn fetch_placement(cluster: &ClusterClient) -> Result<v1::Placement> {
    let request = v1::DescribePlacementRequest { with_key: false };
    Ok(cluster.call_idempotent(GrpcClient::describe_placement, request).await?)
}

/// Returns the folder of a collection in the existing backup location `root`, and creates it if necessary.
pub fn create_folder(root: &Location, name: &CollectionName) -> Result<Location> {
    create_collection_folder(root, name).map_err(|error| BackupError::storage("use", root, &error))
}

/// Returns `root`, followed by the folders of the collections in it.
pub fn list_folders(root: &Location) -> Result<Vec<Location>> {
    let mut folders = find_collection_folders(root).map_err(|error| BackupError::storage("read", root, &error))?;
    folders.insert(0, root.clone());
    Ok(folders)
}

/// Like [`manifest::read_newest`], but leaves out the collections that were dropped later. A collection whose backup
/// is missing gives an error in its place.
pub fn read_current_backups(observer: &dyn BackupObserver, root: &Location) -> Result<Vec<Result<StoredBackup>>> {
    let mut backups = manifest::read_newest(root)?;
    let manifests = backups.iter().flatten().map(|backup| &backup.manifest);
    let newest = manifests.filter(|each| each.other_collections.is_some()).max_by_key(|each| each.created_ms).cloned();
    let Some(newest) = newest else { return Ok(backups) };
    // One backup, or the folder of one collection, is wanted even if that was dropped.
    let is_collection_folder = list_folders(root)?.len() == 1 && newest.collection.name != CollectionName::default();
    if is_collection_folder || manifest::is_backup(root)? {
        return Ok(backups);
    }
    let missing = find_missing_backups(observer, root, &newest, &backups)?;

    backups.retain(|backup| {
        let Ok(backup) = backup else { return true };
        let was_dropped = was_dropped_before(&backup.manifest, &newest) || backup.is_of_deleted_collection();
        if was_dropped {
            observer.note(&format!("left out {}: its collection was dropped; name it to use it", backup.location));
        }
        !was_dropped
    });
    backups.extend(missing.into_iter().map(Err));
    if backups.is_empty() {
        return Err(BackupError::invalid_input(format!("{root} holds only backups of dropped collections")));
    }
    Ok(backups)
}

/// Returns an error for each collection that the last backup of the whole cluster covered, that still existed at the
/// time of `newest`, and that has no backup in `root`. Other collections without a recent backup get a note.
fn find_missing_backups(
    observer: &dyn BackupObserver,
    root: &Location,
    newest: &BackupManifest,
    backups: &[Result<StoredBackup>],
) -> Result<Vec<BackupError>> {
    let last_run = find_last_cluster_backup(root)?;
    let mut missing = Vec::new();
    for name in newest.other_collections.iter().flatten() {
        let name = CollectionName::new(name)?;
        let covering_run = last_run.as_ref().filter(|run| run.covered_collections.contains(&name));
        let backup = backups.iter().flatten().find(|backup| backup.manifest.collection.name == name);
        let folder = collection_folder(root, &name);
        match (backup, covering_run) {
            (Some(backup), Some(run)) if backup.manifest.created_ms < run.created_ms => {
                observer.note(&format!("the newest backup of collection {name} is older than backup {}", run.name));
            }
            (Some(_), _) => {}
            // `backups` has an error for it already.
            (None, _) if manifest::list_backups(&folder).is_ok_and(|unreadable| !unreadable.is_empty()) => {}
            (None, Some(run)) => {
                let message = format!("backup {} covers collection {name}, but {folder} holds no backup", run.name);
                let hint = "copy that folder too, or take a new backup; to use a single backup, name its own folder";
                missing.push(BackupError::failed(message).with_hint(hint));
            }
            (None, None) => {
                observer
                    .note(&format!("collection {name} has no backup in {root}; it may have been empty or left out"));
            }
        }
    }
    Ok(missing)
}

/// Returns the newest manifest in `root` from a run for the whole cluster. It skips what cannot be read, which
/// [`manifest::read_newest`] reports.
fn find_last_cluster_backup(root: &Location) -> Result<Option<BackupManifest>> {
    let folders = list_folders(root)?;
    let paths = folders.iter().flat_map(|folder| manifest::list_backups(folder).unwrap_or_default());
    let manifests = paths.filter_map(|path| manifest::read(&path).ok()).map(|backup| backup.manifest);
    Ok(manifests.filter(|each| !each.covered_collections.is_empty()).max_by_key(|each| each.created_ms))
}

/// Returns true if the cluster no longer had the collection of `backup` when it wrote `newest`.
fn was_dropped_before(backup: &BackupManifest, newest: &BackupManifest) -> bool {
    let is_listed = newest.other_collections.iter().flatten().any(|name| name == backup.collection.name.as_str());
    !is_listed && backup.cluster_id == newest.cluster_id && backup.created_ms < newest.created_ms
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::{sample_manifest, write_backup};
    use crate::observer::LogObserver;
    use std::path::Path;

    /// Writes a backup of `name`, from a cluster with the collections `default`, `shop` and `empty`.
    fn write(dir: &Path, name: &str, created_ms: i64, covered: &[&str]) {
        let others = ["default", "shop", "empty"].into_iter().filter(|other| *other != name);
        let manifest = BackupManifest {
            collection: CollectionManifest { name: CollectionName::new(name).unwrap(), ..Default::default() },
            other_collections: Some(others.map(str::to_owned).collect()),
            covered_collections: covered.iter().map(|&name| CollectionName::new(name).unwrap()).collect(),
            created_ms,
            ..sample_manifest()
        };
        std::fs::create_dir_all(dir).unwrap();
        write_backup(dir, &manifest);
    }

    fn count_failures(dir: &Path) -> usize {
        let backups = read_current_backups(&LogObserver, &Location::from(dir)).unwrap();
        backups.iter().filter(|backup| backup.is_err()).count()
    }

    #[test]
    fn a_lost_collection_is_a_failure_but_one_that_was_empty_or_left_out_is_not() {
        for (lost, kept) in
            [("collections/shop/a", "a"), ("collections/shop", "a"), ("collections", "a"), ("a", "collections/shop")]
        {
            let dir = tempfile::tempdir().unwrap();
            let root = dir.path();
            write(&root.join("a"), "default", 1, &["default", "shop"]);
            write(&root.join("collections/shop/a"), "shop", 1, &["default", "shop"]);
            assert_eq!(count_failures(root), 0);
            std::fs::remove_dir_all(root.join(lost)).unwrap();
            assert_eq!(count_failures(root), 1, "without {lost}");
            assert_eq!(count_failures(&root.join(kept)), 0, "only {kept}");
        }
    }

    #[test]
    fn a_later_backup_of_one_collection_hides_no_lost_one() {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join("later"), "default", 2, &[]);
        assert_eq!(count_failures(dir.path()), 0);
        write(&dir.path().join("earlier"), "default", 1, &["default", "shop"]);
        assert_eq!(count_failures(dir.path()), 1);
    }
}
