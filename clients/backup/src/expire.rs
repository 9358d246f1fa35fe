//! Chooses and removes the backups that have passed their retention period, and those that were never finished.

use crate::collections;
use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, HASH_FILE, MANIFEST_FILE, StoredBackup};
use crate::pending::{self, IncompleteBackup};
use crate::scheduled::SCHEDULED_PREFIX;
use docent_object_storage::Location;
use docent_object_storage::collection_folders::DELETION_MARKER_SUFFIX;
use docent_types::backup::schedule::{KeptBackup, MIN_KEPT_BACKUPS};

/// What an expiry does with the backups in a location.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiryPlan {
    /// The backups to remove, newest first.
    pub expired: Vec<Location>,
    /// The incomplete backups to remove.
    pub abandoned: Vec<IncompleteBackup>,
    /// For each backup that is kept although it may be too old, a sentence that says why; or one that there is none.
    pub notes: Vec<String>,
    /// The backups that a schedule keeps although they are too old.
    pub kept: Vec<KeptBackup>,
}

/// Chooses the backups of all collections in `location` that were created before `cutoff_ms`.
///
/// A backup expires only if a newer one of the same cluster is intact. Backups of a restored copy do not count, because
/// the original may still be in use. An incomplete backup expires if none of its files was written since `cutoff_ms`.
pub fn plan_expiry(location: &Location, cutoff_ms: i64) -> Result<ExpiryPlan> {
    let mut plan = ExpiryPlan::default();
    let mut backups = Vec::new();
    let paths = manifest::list_all_backups(location)?;
    if paths.is_empty() {
        plan.notes.push(format!("{location} holds no backup"));
    }
    for path in paths {
        match manifest::read(&path) {
            Ok(backup) => backups.push(backup),
            Err(failure) => plan.notes.push(unknown_age_note(&path, &failure)),
        }
    }
    let mut incomplete_backups = Vec::new();
    for folder in collections::list_folders(location)? {
        incomplete_backups.extend(pending::find_incomplete_backups(&folder)?);
    }
    for incomplete in incomplete_backups {
        if incomplete.modified_ms < cutoff_ms {
            plan.abandoned.push(incomplete);
        } else {
            plan.notes.push(format!("keeping {}, an incomplete backup that may be running", incomplete.files));
        }
    }
    choose_expired(&mut backups, cutoff_ms, &mut plan);
    Ok(plan)
}

/// Like [`plan_expiry`], but only for the scheduled backups of the cluster that has just written `newest`. Manual
/// backups and those of other clusters are left to the operator, and the newest [`MIN_KEPT_BACKUPS`] stay.
pub fn plan_scheduled_expiry(location: &Location, cutoff_ms: i64, newest: &BackupManifest) -> Result<ExpiryPlan> {
    let mut plan = ExpiryPlan::default();
    let mut backups = read_scheduled_backups(location, &mut plan)?;
    backups.retain(|backup| is_same_cluster(newest, &backup.manifest));
    plan.abandoned = pending::find_incomplete_backups(location)?;
    plan.abandoned.retain(|backup| backup.has_name_prefix(SCHEDULED_PREFIX) && backup.modified_ms < cutoff_ms);

    // The others are from a predecessor, so they say nothing about dates and are no part of the minimum.
    let (mut own, mut others): (Vec<_>, Vec<_>) =
        backups.into_iter().partition(|backup| replaces(newest, &backup.manifest));
    correct_dates(&mut own, newest.created_ms);
    choose_expired(&mut own, cutoff_ms, &mut plan);
    choose_expired(&mut others, cutoff_ms, &mut plan);
    plan.expired.retain(|expired| own.iter().take(MIN_KEPT_BACKUPS).all(|backup| backup.location != *expired));

    for StoredBackup { location, manifest, .. } in own.into_iter().chain(others) {
        if manifest.created_ms < cutoff_ms && !plan.expired.contains(&location) {
            let collection = manifest.collection.name;
            plan.kept.push(KeptBackup { collection, name: location.name(), created_ms: manifest.created_ms });
        }
    }
    Ok(plan)
}

/// Makes the dates of one cluster's backups follow the order of its logs, and sorts them newest first. One from the
/// future gets the date of the next, and one that seems older than the previous one gets the date of that.
fn correct_dates(backups: &mut [StoredBackup], now_ms: i64) {
    // Of two backups with the same data, one from the future counts as the older, so that it expires some day.
    backups.sort_by_key(|StoredBackup { manifest, .. }| {
        (manifest.log_position(), manifest.created_ms <= now_ms, manifest.created_ms)
    });
    let mut next_ms = now_ms;
    for backup in backups.iter_mut().rev() {
        if backup.manifest.created_ms > now_ms {
            backup.manifest.created_ms = next_ms;
        }
        next_ms = backup.manifest.created_ms;
    }
    let mut previous_ms = i64::MIN;
    for backup in backups.iter_mut() {
        previous_ms = previous_ms.max(backup.manifest.created_ms);
        backup.manifest.created_ms = previous_ms;
    }
    backups.reverse();
}

/// Chooses the scheduled backups from before `cutoff_ms` of the collections that this cluster has deleted.
pub fn plan_expiry_of_deleted_collections(root: &Location, cutoff_ms: i64, cluster_id: &str) -> Result<ExpiryPlan> {
    let mut plan = ExpiryPlan::default();
    for folder in collections::list_folders(root)? {
        let files = folder.list_files().map_err(|error| BackupError::storage("read", &folder, &error))?;
        if !files.iter().any(|file| file.location.name().ends_with(DELETION_MARKER_SUFFIX)) {
            continue;
        }
        for backup in read_scheduled_backups(&folder, &mut plan)? {
            let is_too_old = backup.manifest.created_ms < cutoff_ms;
            if is_too_old && backup.manifest.cluster_id == cluster_id && backup.is_of_deleted_collection() {
                plan.expired.push(backup.location);
            }
        }
    }
    Ok(plan)
}

/// Reads the manifests of the scheduled backups in a folder, and adds a note to `plan` for each unreadable one.
fn read_scheduled_backups(folder: &Location, plan: &mut ExpiryPlan) -> Result<Vec<StoredBackup>> {
    let mut backups = Vec::new();
    for path in manifest::list_backups(folder)?.iter().filter(|path| path.name().starts_with(SCHEDULED_PREFIX)) {
        match manifest::read(path) {
            Ok(backup) => backups.push(backup),
            Err(failure) => plan.notes.push(unknown_age_note(path, &failure)),
        }
    }
    Ok(backups)
}

fn unknown_age_note(backup: &Location, failure: &BackupError) -> String {
    format!("keeping {backup}, whose age is unknown; remove it yourself: {}", failure.error.message)
}

/// Adds those of `backups` to the plan that are older than `cutoff_ms` and that an intact one has replaced, or
/// whose collection was deleted.
fn choose_expired(backups: &mut [StoredBackup], cutoff_ms: i64, plan: &mut ExpiryPlan) {
    backups.sort_by_key(|backup| std::cmp::Reverse(backup.manifest.created_ms));
    let mut intact: Vec<&BackupManifest> = Vec::new();
    for backup in backups.iter() {
        let is_too_old = backup.manifest.created_ms < cutoff_ms;
        if intact.iter().any(|newer| replaces(newer, &backup.manifest)) || backup.is_of_deleted_collection() {
            if is_too_old {
                plan.expired.push(backup.location.clone());
            }
            continue;
        }
        if backup.verify_files(&mut |_| ()).is_ok() {
            intact.push(&backup.manifest);
        }
        if is_too_old {
            let path = &backup.location;
            plan.notes.push(format!("keeping {path}, because its cluster has no newer backup that is intact"));
        }
    }
}

/// Returns true if `newer` makes `older` unnecessary. A cluster that was created again from the same secret has the
/// same id as its predecessor, but another placement key or a shorter log.
pub(crate) fn replaces(newer: &BackupManifest, older: &BackupManifest) -> bool {
    is_same_cluster(newer, older)
        && newer.placement_key_fingerprint == older.placement_key_fingerprint
        && newer.log_position() >= older.log_position()
}

fn is_same_cluster(newer: &BackupManifest, older: &BackupManifest) -> bool {
    newer.lineage == older.lineage && newer.data_key_fingerprint == older.data_key_fingerprint
}

/// Removes a backup's own files, and then its directory. The manifest goes last, so that an interrupted removal is
/// finished by the next expiry.
///
/// # Errors
/// Fails if the directory also holds other files, which are kept.
pub fn remove_backup(location: &Location) -> Result<()> {
    let backup = manifest::read(location)?;
    // The manifest cannot be read without the file of hashes, so that one stays until the manifest is gone.
    let data_files =
        backup.manifest.file_names().filter(|name| *name != HASH_FILE).map(|name| backup.files.join(&name));
    for file in data_files.chain([location.join(MANIFEST_FILE), backup.files.join(HASH_FILE)]) {
        file.remove_file().map_err(|error| BackupError::storage("remove", &file, &error))?;
    }
    if backup.files != *location {
        remove_folder(&backup.files)?;
    }
    location.remove_empty_folder().map_err(|error| BackupError::storage("remove", location, &error))
}

/// Removes an incomplete backup. Returns false instead if it has grown or was completed since the plan was made.
pub fn remove_abandoned(planned: &IncompleteBackup) -> Result<bool> {
    let is_unchanged = pending::inspect_folder(&planned.files)?.as_ref() == Some(planned);
    if is_unchanged {
        remove_folder(&planned.files)?;
    }
    Ok(is_unchanged)
}

fn remove_folder(folder: &Location) -> Result<()> {
    folder.remove_folder_with_files().map_err(|error| BackupError::storage("remove", folder, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::tests::{sample_manifest, write_backup};
    use docent_types::ClusterId;
    use docent_types::backup::ClusterLineage;

    #[test]
    fn old_backups_expire_except_the_newest_intact_one_of_each_cluster() {
        let location = tempfile::tempdir().unwrap();
        for (name, cluster, created_ms) in [("oldest", 1, 1), ("intact", 1, 2), ("damaged", 1, 9), ("other", 2, 1)] {
            let dir = location.path().join(name);
            std::fs::create_dir(&dir).unwrap();
            let lineage = ClusterLineage::new(ClusterId(cluster));
            write_backup(&dir, &BackupManifest { lineage, created_ms, ..sample_manifest() });
        }
        std::fs::write(location.path().join("damaged/users-0.part"), "x").unwrap();

        let location = Location::from(location.path());
        assert_eq!(plan_expiry(&location, 1).unwrap(), ExpiryPlan::default());
        let plan = plan_expiry(&location, 5).unwrap();
        assert_eq!(plan.expired, [location.join("oldest")]);
        assert_eq!(plan.notes.len(), 2, "{plan:?}");
        remove_backup(&plan.expired[0]).unwrap();
        assert!(!plan.expired[0].is_folder().unwrap());
    }

    #[test]
    fn the_retention_removes_only_scheduled_backups_that_a_newer_one_of_the_same_data_replaces() {
        let dir = tempfile::tempdir().unwrap();
        let newest = BackupManifest { created_ms: 9, ..sample_manifest() };
        let other_cluster = BackupManifest { lineage: ClusterLineage::new(ClusterId(2)), ..sample_manifest() };
        let mut predecessor = sample_manifest();
        predecessor.shards[0].max_sequence += 1;
        for (name, manifest) in [
            ("scheduled-newest", newest.clone()),
            ("scheduled-second", BackupManifest { created_ms: 8, ..sample_manifest() }),
            ("scheduled-third", BackupManifest { created_ms: 7, ..sample_manifest() }),
            ("scheduled-old", sample_manifest()),
            ("scheduled-other", other_cluster),
            ("scheduled-predecessor", predecessor),
            ("manual", sample_manifest()),
        ] {
            std::fs::create_dir(dir.path().join(name)).unwrap();
            write_backup(&dir.path().join(name), &manifest);
        }
        let location = Location::from(dir.path());
        assert_eq!(plan_scheduled_expiry(&location, 100, &newest).unwrap().expired, [location.join("scheduled-old")]);
    }

    #[test]
    fn wrong_dates_displace_no_backup_and_the_newest_three_stay() {
        let dir = tempfile::tempdir().unwrap();
        let mut newest = sample_manifest();
        for (number, created_ms) in [10, i64::MAX, 30, -1_000, 50, 60, 70].into_iter().enumerate() {
            newest.created_ms = created_ms;
            newest.shards[0].max_sequence += 1;
            let path = dir.path().join(format!("scheduled-{number}"));
            std::fs::create_dir(&path).unwrap();
            write_backup(&path, &newest);
        }
        let location = Location::from(dir.path());
        assert_eq!(manifest::read_newest(&location).unwrap().remove(0).unwrap().manifest, newest);
        assert_eq!(plan_scheduled_expiry(&location, 15, &newest).unwrap().expired, [location.join("scheduled-0")]);

        let plan = plan_scheduled_expiry(&location, 65, &newest).unwrap();
        assert_eq!(plan.expired, [3, 2, 1, 0].map(|number| location.join(&format!("scheduled-{number}"))));
        let kept_names: Vec<_> = plan.kept.into_iter().map(|backup| backup.name).collect();
        assert_eq!(kept_names, ["scheduled-5", "scheduled-4"]);
    }

    #[test]
    fn an_incomplete_backup_expires_unless_it_is_still_growing() {
        let dir = tempfile::tempdir().unwrap();
        let location = Location::from(dir.path());
        let files = location.join(".monday.01.partial");
        files.create_new_folder().unwrap();
        let old_file = std::fs::File::create(files.join("users-0.part").to_path_buf()).unwrap();
        old_file.set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(plan_expiry(&location, 0).unwrap().abandoned, []);

        let plan = plan_expiry(&location, 1).unwrap();
        files.join("users-1.part").write_new(b"").unwrap();
        assert!(!remove_abandoned(&plan.abandoned[0]).unwrap());

        let plan = plan_expiry(&location, i64::MAX).unwrap();
        assert!(remove_abandoned(&plan.abandoned[0]).unwrap());
        assert_eq!(location.list().unwrap(), []);
    }
}
