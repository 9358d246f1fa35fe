//! The collections that a backup covers. Each gets a backup of its own, in its own folder of the backup location.

use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, StoredBackup};
use crate::observer::BackupObserver;
use docent_client::{ClusterClient, GrpcClient};
use docent_object_storage::Location;
use docent_object_storage::collection_folders::{create_collection_folder, find_collection_folders};
use docent_proto::v1;
use docent_types::codec::check_min_cluster_format;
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
        check_min_cluster_format("the cluster", placement.format)?;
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

/// Like [`manifest::read_newest`], but leaves out the collections that were dropped later. It reports those, and the
/// ones without a backup.
pub fn read_current_backups(observer: &dyn BackupObserver, root: &Location) -> Result<Vec<Result<StoredBackup>>> {
    let mut backups = manifest::read_newest(root)?;
    let manifests = backups.iter().flatten().map(|backup| &backup.manifest);
    let newest = manifests.filter(|each| each.other_collections.is_some()).max_by_key(|each| each.created_ms).cloned();
    // One backup, or the folder of one collection, is wanted even if that was dropped.
    let has_collection_folders = list_folders(root)?.len() > 1;
    let Some(newest) = newest.filter(|_| has_collection_folders) else { return Ok(backups) };

    backups.retain(|backup| {
        let Ok(backup) = backup else { return true };
        let was_dropped = was_dropped_before(&backup.manifest, &newest) || backup.is_of_deleted_collection();
        if was_dropped {
            observer.note(&format!("left out {}: its collection was dropped; name it to use it", backup.location));
        }
        !was_dropped
    });
    for name in newest.other_collections.iter().flatten() {
        if !backups.iter().flatten().any(|backup| backup.manifest.collection.name.as_str() == name) {
            observer.note(&format!(
                "collection {name} has no readable backup in {root}: it was empty, left out, or failed"
            ));
        }
    }
    if backups.is_empty() {
        return Err(BackupError::invalid_input(format!("{root} holds only backups of dropped collections")));
    }
    Ok(backups)
}

/// Returns true if the cluster no longer had the collection of `backup` when it wrote `newest`.
fn was_dropped_before(backup: &BackupManifest, newest: &BackupManifest) -> bool {
    let is_listed = newest.other_collections.iter().flatten().any(|name| name == backup.collection.name.as_str());
    !is_listed && backup.cluster_id == newest.cluster_id && backup.created_ms < newest.created_ms
}
