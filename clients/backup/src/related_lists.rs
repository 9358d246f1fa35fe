//! Collects the erasure lists that apply to a backup: those of its collection, of the collections that it descends
//! from, and of their replacements, whether they are active, dropped or deleted. Those of copies do not apply.

use crate::collections::{client_for, fetch_placement, list_folders};
use crate::erasure_list::{
    ErasureListFile, ErasureListOptions, choose_lists, has_reused_id, is_related, open_candidates, open_lists,
    write_list,
};
use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, StoredBackup};
use crate::observer::BackupObserver;
use crate::succession::{CollectionRole, LineageHistory, PRESENT_MS};
use docent_api::text::format_time;
use docent_client::ClusterClient;
use docent_object_storage::Location;
use docent_object_storage::collection_folders::backup_root;
use docent_proto::v1;
use docent_types::ClusterId;
use docent_types::backup::ClusterLineage;
use docent_types::collection::CollectionName;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;

/// The folders of one backup location, each with the lineages that its erasure lists belong to. A lineage is named by
/// the id of its first collection. The index is filled on first use.
#[derive(Debug, Default)]
pub struct ListFolderIndex(OnceLock<Vec<(Location, BTreeSet<ClusterId>)>>);

/// A list from another collection's folder, or from a collection of the target cluster.
struct RelatedList {
    collection: String,
    file: ErasureListFile,
}

/// A collection of the target cluster that has the backup's origin.
struct TargetCollection {
    name: String,
    lineage: ClusterLineage,
    state: TargetCollectionState,
}

enum TargetCollectionState {
    Existing { is_dropped: bool, list: Box<Result<ErasureListFile>> },
    Deleted { entries_digest: Option<u64> },
}

/// All the lists that might apply to a backup.
struct FoundLists {
    /// The lists that the options name, or else those in the backup's folder.
    beside_backup: Vec<ErasureListFile>,
    elsewhere: Vec<RelatedList>,
    in_target: Vec<TargetCollection>,
}

/// Returns all lists to apply when `backup` is restored into the collection that `target` is a client for.
///
/// # Errors
/// Fails if erasures that apply are known to be missing, unless the options allow that, and if a list with entries of
/// its own may be from a replacement as well as from a copy.
pub(crate) async fn collect_lists(
    target: &ClusterClient,
    observer: &dyn BackupObserver,
    options: &ErasureListOptions,
    backup: &StoredBackup,
) -> Result<Vec<ErasureListFile>> {
    let manifest = &backup.manifest;
    let folder = backup.location.parent().map_err(|error| BackupError::storage("read", &backup.location, &error))?;
    let found = FoundLists {
        beside_backup: open_candidates(observer, options, &folder, manifest)?,
        elsewhere: read_other_folders(observer, options, &folder, manifest)?,
        in_target: fetch_target_collections(target, observer, manifest).await?,
    };
    let roles = assign_roles(observer, options, &folder, manifest, &found);
    let is_copy = |lineage: &ClusterLineage| roles.get(&lineage.latest()) == Some(&CollectionRole::Copy);
    let applies = |list: &ErasureListFile| match roles.get(&list.summary.lineage.latest()) {
        Some(CollectionRole::Copy) => false,
        Some(CollectionRole::Undecided) => options.applies_undecided_lists,
        Some(CollectionRole::Original) | None => true,
    };
    report_foreign_lists(observer, options, manifest, &found, &roles)?;

    let FoundLists { mut beside_backup, elsewhere, in_target } = found;
    let mut digests = BTreeSet::from_iter(beside_backup.iter().map(|list| list.summary.entries_digest));
    digests.extend(elsewhere.iter().map(|list| list.file.summary.entries_digest));
    beside_backup.retain(applies);
    let mut lists = choose_lists(observer, options, &folder, manifest, beside_backup)?;
    for list in elsewhere.into_iter().map(|list| list.file).filter(applies) {
        match list.verify_checksum() {
            Ok(_) => lists.push(list),
            Err(failure) => report_missing_list(observer, &failure.error.message, options.allows_missing_list)?,
        }
    }

    let mut deleted = Vec::new();
    for TargetCollection { name, lineage, state } in in_target.into_iter().filter(|each| !is_copy(&each.lineage)) {
        match state {
            TargetCollectionState::Existing { list, .. } => match *list {
                Ok(list) if is_related(&list.summary, manifest) && applies(&list) => lists.push(list),
                Ok(_) => {}
                Err(failure) => {
                    let problem =
                        format!("the erasures of collection {name} cannot be read: {}", failure.error.message);
                    let is_allowed = options.allows_missing_list || failure.is_unfinished_restore();
                    report_missing_list(observer, &problem, is_allowed)?;
                }
            },
            TargetCollectionState::Deleted { entries_digest } => deleted.push((name, lineage, entries_digest)),
        }
    }
    let applied_digests = BTreeSet::from_iter(lists.iter().map(|list| list.summary.entries_digest));
    for (name, lineage, entries_digest) in deleted {
        let is_source = lineage.latest() == manifest.lineage.latest();
        let is_found = |digest| applied_digests.contains(&digest) || (!is_source && digests.contains(&digest));
        if !entries_digest.is_some_and(is_found) {
            let problem = format!("the last erasure list of the deleted collection {name} was not found");
            // The list of a relative may differ from all others merely because it has inherited their entries.
            report_missing_list(observer, &problem, options.allows_missing_list || !is_source)?;
        }
    }
    Ok(lists)
}

impl FoundLists {
    /// Returns the related lists with the names of their collections, and the times at which those were seen.
    fn sightings<'a>(&'a self, backup: &'a BackupManifest) -> Vec<ListSighting<'a>> {
        let stored =
            |collection, list: &'a ErasureListFile| ListSighting { collection, list, seen_ms: list.summary.created_ms };
        let mut sightings = Vec::new();
        sightings.extend(self.beside_backup.iter().map(|list| stored(backup.collection.name.as_str(), list)));
        sightings.extend(self.elsewhere.iter().map(|list| stored(list.collection.as_str(), &list.file)));
        for collection in &self.in_target {
            if let TargetCollectionState::Existing { list, .. } = &collection.state
                && let Ok(list) = &**list
            {
                sightings.push(ListSighting { collection: &collection.name, list, seen_ms: PRESENT_MS });
            }
        }
        sightings.retain(|sighting| is_related(&sighting.list.summary, backup));
        sightings
    }
}

struct ListSighting<'a> {
    collection: &'a str,
    list: &'a ErasureListFile,
    seen_ms: i64,
}

/// Returns the role of each related collection, from the lists, the backups in the location and the target cluster.
fn assign_roles(
    observer: &dyn BackupObserver,
    options: &ErasureListOptions,
    folder: &Location,
    backup: &BackupManifest,
    found: &FoundLists,
) -> BTreeMap<ClusterId, CollectionRole> {
    let sightings = found.sightings(backup);
    let is_id_reused = sightings.iter().any(|sighting| has_reused_id(&sighting.list.summary, backup));
    let is_namesake = |id: ClusterId| is_id_reused && id == backup.lineage.latest();

    let mut history = LineageHistory::default();
    history.record_backup(backup);
    for ListSighting { collection, list, seen_ms } in &sightings {
        if !has_reused_id(&list.summary, backup) {
            history.record_seen(collection, &list.summary.lineage, Some(*seen_ms));
        }
        let active_ids = list.summary.extension.iter().flat_map(|extension| &extension.active_collections);
        for id in active_ids.filter_map(|id| id.parse().ok()).filter(|id| !is_namesake(*id)) {
            history.record_active(id, list.summary.created_ms);
        }
    }
    for TargetCollection { name, lineage, state } in &found.in_target {
        match state {
            _ if is_namesake(lineage.latest()) => {}
            TargetCollectionState::Existing { is_dropped, .. } => {
                history.record_seen(name, lineage, Some(PRESENT_MS));
                if !is_dropped {
                    history.record_active(lineage.latest(), PRESENT_MS);
                }
            }
            TargetCollectionState::Deleted { .. } => history.record_seen(name, lineage, None),
        }
    }
    // Reading all manifests takes long in a bucket, and most restores have no role to decide.
    if sightings.iter().any(|sighting| !backup.lineage.includes(&sighting.list.summary.lineage)) {
        let mut folders = find_other_folders(observer, options, folder, backup);
        folders.push(folder);
        let paths = folders.into_iter().flat_map(|folder| manifest::list_backups(folder).unwrap_or_default());
        for other in paths.filter_map(|path| manifest::read(&path).ok()) {
            if other.manifest.lineage.origin() == backup.lineage.origin() {
                history.record_backup(&other.manifest);
            }
        }
    }

    let mut declared = options.declared_roles.clone();
    if !options.files.is_empty() {
        declared.replacements.extend(found.beside_backup.iter().map(|list| list.summary.lineage.latest().to_string()));
    }
    history.assign_roles(backup, &declared)
}

/// Says what becomes of the lists that have entries which those of the backup's collection and its ancestors may lack.
///
/// # Errors
/// Fails if the role of one's collection is undecided, unless the options say what to do then.
fn report_foreign_lists(
    observer: &dyn BackupObserver,
    options: &ErasureListOptions,
    backup: &BackupManifest,
    found: &FoundLists,
    roles: &BTreeMap<ClusterId, CollectionRole>,
) -> Result<()> {
    let role = |list: &ErasureListFile| roles.get(&list.summary.lineage.latest()).copied();
    let mut sightings = found.sightings(backup);
    let originals = sightings.iter().filter(|sighting| role(sighting.list) == Some(CollectionRole::Original));
    let applied_digests = BTreeSet::from_iter(originals.map(|sighting| sighting.list.summary.entries_digest));
    sightings.sort_by_key(|sighting| sighting.seen_ms);
    let newest: BTreeMap<ClusterId, ListSighting<'_>> =
        sightings.into_iter().map(|sighting| (sighting.list.summary.lineage.latest(), sighting)).collect();

    let original = &backup.collection.name;
    let mut questions = Vec::new();
    for (id, ListSighting { collection, list, .. }) in newest {
        if list.summary.pages == 0 || backup.lineage.includes(&list.summary.lineage) {
            continue;
        }
        let restored_at = list.summary.lineage.restored_ms().map(|ms| format!(", restored at {}", format_time(ms)));
        let subject = format!("collection {collection} (id {id}{})", restored_at.unwrap_or_default());
        let entries = list.describe_entries();
        match role(list) {
            Some(CollectionRole::Original) => observer.note(&format!(
                "applying the {entries} of {subject} as those of a replacement; if it is only a copy, restore again \
                 with --ignore-copy {id}"
            )),
            _ if applied_digests.contains(&list.summary.entries_digest) => {}
            Some(CollectionRole::Copy) => observer.note(&format!(
                "leaving out the {entries} of {subject}, which is a copy; if it has replaced {original}, restore again \
                 with --replaced-by {id}"
            )),
            _ => questions.push(format!("{subject}, with {entries}")),
        }
    }
    if questions.is_empty() {
        return Ok(());
    }
    let problem =
        format!("cannot tell whether {original} was replaced by, or only copied to: {}", questions.join("; "));
    if options.applies_undecided_lists {
        observer.note(&format!("{problem}; a restore will need --replaced-by or --ignore-copy"));
        return Ok(());
    }
    Err(BackupError::failed(format!("{problem}; nothing was sent")).with_hint(
        "for each, pass --replaced-by NAME if it has served the real users, so that their erasures and opt-outs are \
         applied, or --ignore-copy NAME if it was a staging or test copy; an id can stand for the name",
    ))
}

async fn fetch_target_collections(
    target: &ClusterClient,
    observer: &dyn BackupObserver,
    backup: &BackupManifest,
) -> Result<Vec<TargetCollection>> {
    let placement = fetch_placement(target).await?;
    let mut collections = Vec::new();
    for v1::RelatedCollection { name, lineage, is_deleted, entries_digest } in placement.related_collections {
        let lineage = ClusterLineage::try_from(lineage).map_err(BackupError::failed)?;
        if lineage.origin() != backup.lineage.origin() {
            continue;
        }
        let state = if is_deleted {
            TargetCollectionState::Deleted { entries_digest }
        } else {
            // A stored list may be outdated.
            let list = Box::new(fetch_list(target, observer, &name).await);
            TargetCollectionState::Existing { is_dropped: placement.dropped_collections.contains(&name), list }
        };
        collections.push(TargetCollection { name, lineage, state });
    }
    Ok(collections)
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

/// Returns the folders in the backup's location, apart from its own, that have lists with the backup's origin. There are
/// none if the options name the lists.
fn find_other_folders<'a>(
    observer: &dyn BackupObserver,
    options: &'a ErasureListOptions,
    own_folder: &Location,
    backup: &BackupManifest,
) -> Vec<&'a Location> {
    if !options.files.is_empty() {
        return Vec::new();
    }
    let index = options.folder_index.0.get_or_init(|| index_folders(observer, &backup_root(own_folder)));
    let related =
        index.iter().filter(|(folder, origins)| folder != own_folder && origins.contains(&backup.lineage.origin()));
    related.map(|(folder, _)| folder).collect()
}

/// Opens the related lists in the folders of the other collections in the backup's location.
fn read_other_folders(
    observer: &dyn BackupObserver,
    options: &ErasureListOptions,
    own_folder: &Location,
    backup: &BackupManifest,
) -> Result<Vec<RelatedList>> {
    let root = backup_root(own_folder);
    let mut lists = Vec::new();
    for folder in find_other_folders(observer, options, own_folder, backup) {
        let collection = if *folder == root { CollectionName::default().to_string() } else { folder.name() };
        for list in open_lists(folder).unwrap_or_else(|failure| vec![Err(failure)]) {
            match list {
                Ok(file) if is_related(&file.summary, backup) => {
                    lists.push(RelatedList { collection: collection.clone(), file });
                }
                Ok(_) => {}
                Err(failure) => report_missing_list(observer, &failure.error.message, options.allows_missing_list)?,
            }
        }
    }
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
