//! Chooses and removes the backups that have passed their retention period.

use crate::backup::manifest::{self, BackupManifest};
use crate::error::{CliError, Result};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// What an expiry does with the backups in a location.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ExpiryPlan {
    /// The backups to remove, newest first.
    pub expired: Vec<PathBuf>,
    /// For each backup that is kept although it may be too old, a sentence that says why.
    pub notes: Vec<String>,
}

/// Chooses the backups in `location` that were created before `cutoff_ms`.
///
/// A backup expires only if a newer one of the same cluster is intact. Backups of a restored copy do not count, because
/// the original may still be in use.
pub fn plan_expiry(location: &Path, cutoff_ms: i64) -> Result<ExpiryPlan> {
    let mut plan = ExpiryPlan::default();
    let mut backups = Vec::new();
    for path in manifest::list_backups(location)? {
        match manifest::read(&path) {
            Ok((manifest, _)) => backups.push((path, manifest)),
            Err(failure) => plan.notes.push(format!(
                "keeping {}, whose age is unknown; remove it yourself: {}",
                path.display(),
                failure.error.message
            )),
        }
    }
    let entries = std::fs::read_dir(location).map_err(|error| CliError::io("read", location, &error))?;
    for path in entries.flatten().map(|entry| entry.path()) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with('.') && name.ends_with(".partial") && path.is_dir() {
            plan.notes
                .push(format!("keeping {}, an incomplete backup; remove it unless it is running", path.display()));
        }
    }
    backups.sort_by_key(|(_, manifest)| std::cmp::Reverse(manifest.created_ms));

    let mut intact: Vec<&BackupManifest> = Vec::new();
    for (path, manifest) in &backups {
        let is_too_old = manifest.created_ms < cutoff_ms;
        if intact.iter().any(|newer| is_same_cluster(newer, manifest)) {
            if is_too_old {
                plan.expired.push(path.clone());
            }
            continue;
        }
        if manifest.verify_files(path, &mut |_| ()).is_ok() {
            intact.push(manifest);
        }
        if is_too_old {
            plan.notes
                .push(format!("keeping {}, because its cluster has no newer backup that is intact", path.display()));
        }
    }
    Ok(plan)
}

fn is_same_cluster(newer: &BackupManifest, older: &BackupManifest) -> bool {
    newer.lineage == older.lineage && newer.data_key_fingerprint == older.data_key_fingerprint
}

/// Removes a backup's own files, and then its directory. The manifest goes last, so that an interrupted removal is
/// finished by the next expiry.
///
/// # Errors
/// Fails if the directory also holds other files, which are kept.
pub fn remove_backup(dir: &Path) -> Result<()> {
    let (manifest, _) = manifest::read(dir)?;
    let shard_files: BTreeSet<&str> = manifest.shards.iter().map(|shard| shard.file.as_str()).collect();
    for name in shard_files.into_iter().chain([manifest::SETTINGS_FILE, manifest::MANIFEST_FILE, manifest::HASH_FILE]) {
        let path = dir.join(name);
        match std::fs::remove_file(&path) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(CliError::io("remove", &path, &error));
            }
            _ => {}
        }
    }
    std::fs::remove_dir(dir).map_err(|error| CliError::io("remove", dir, &error))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::manifest::tests::{sample_manifest, write_backup};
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

        assert_eq!(plan_expiry(location.path(), 1).unwrap(), ExpiryPlan::default());
        let plan = plan_expiry(location.path(), 5).unwrap();
        assert_eq!(plan.expired, [location.path().join("oldest")]);
        assert_eq!(plan.notes.len(), 2, "{plan:?}");
        remove_backup(&plan.expired[0]).unwrap();
        assert!(!plan.expired[0].exists());
    }
}
