//! The folders of the collections in a backup location.
//!
//! The backups and erasure lists of the default collection lie in the location itself, and those of any other in
//! `collections/NAME`. A restore reads the lists in all folders, because a replacement may have another name.

use crate::location::Location;
use docent_types::backup::ClusterLineage;
use docent_types::collection::CollectionName;
use std::io;
use std::path::Path;

/// The folder that holds those of the collections. No backup may have this name.
pub const COLLECTIONS_FOLDER: &str = "collections";
/// The end of the name of a [`deletion_marker`].
pub const DELETION_MARKER_SUFFIX: &str = ".deleted";

/// Returns the folder for a collection's backups and erasure lists.
pub fn collection_folder(root: &Location, collection: &CollectionName) -> Location {
    if *collection == CollectionName::default() {
        return root.clone();
    }
    root.join(COLLECTIONS_FOLDER).join(collection.as_str())
}

/// Returns the backup location that a collection's folder belongs to.
pub fn backup_root(folder: &Location) -> Location {
    let collections = folder.parent().ok().filter(|parent| parent.name() == COLLECTIONS_FOLDER);
    collections.and_then(|collections| collections.parent().ok()).unwrap_or_else(|| folder.clone())
}

/// Like [`collection_folder`], but creates a missing directory with the permissions of `root`, so that everybody who
/// shares `root` can write there. `root` is never created, because its volume may not be mounted.
pub fn create_collection_folder(root: &Location, collection: &CollectionName) -> io::Result<Location> {
    if let Location::Local(root) = root
        && *collection != CollectionName::default()
    {
        create_subdirectory(root, COLLECTIONS_FOLDER)?;
        create_subdirectory(&root.join(COLLECTIONS_FOLDER), collection.as_str())?;
    }
    Ok(collection_folder(root, collection))
}

fn create_subdirectory(parent: &Path, name: &str) -> io::Result<()> {
    let path = parent.join(name);
    match std::fs::create_dir(&path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
        created => created?,
    }
    std::fs::set_permissions(&path, parent.metadata()?.permissions())?;
    std::fs::File::open(parent)?.sync_all()
}

/// Lists the folders of all collections but the default one, sorted by name.
pub fn find_collection_folders(root: &Location) -> io::Result<Vec<Location>> {
    let parent = root.join(COLLECTIONS_FOLDER);
    if parent.is_folder()? { parent.list_folders() } else { Ok(Vec::new()) }
}

/// Returns the empty file that says that a collection was deleted, so that even its newest backup may expire. Its
/// absence from a cluster would not prove that: the cluster may be a replacement that has not restored it yet.
pub fn deletion_marker(folder: &Location, lineage: &ClusterLineage) -> Location {
    folder.join(&format!("{}{DELETION_MARKER_SUFFIX}", lineage.latest()))
}

/// Writes the [`deletion_marker`] of a collection, if its folder exists.
pub fn mark_deleted(folder: &Location, lineage: &ClusterLineage) -> io::Result<()> {
    if !folder.is_folder()? {
        return Ok(());
    }
    match deletion_marker(folder, lineage).write_new(b"") {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        result => result,
    }
}
