//! The folder of a backup that is still being written, the one step that turns it into a backup, and finding the
//! folders for which that step never came.
//!
//! | | the files are written to | the backup appears when |
//! |---|---|---|
//! | directory | `DIR/.NAME.ID.partial/` | that folder is renamed to `DIR/NAME` |
//! | bucket | `DIR/NAME/upload-ID/` | `DIR/NAME/manifest.json` is created, unless it exists |
//!
//! Each attempt has a folder of its own, so it cannot change the files of another attempt with the same name.

use crate::collections;
use crate::error::{BackupError, Result};
use crate::manifest::{self, BackupManifest, MANIFEST_FILE};
use docent_object_storage::Location;
use docent_object_storage::collection_folders::COLLECTIONS_FOLDER;
use docent_types::collection::CollectionName;
use std::io::{self, ErrorKind};
use std::path::Path;

const UPLOAD_PREFIX: &str = "upload-";
const PARTIAL_SUFFIX: &str = ".partial";
const PRIVATE_FOLDER_MODE: u32 = 0o700;

/// Returns the folder in a bucket that holds the files of the backup with this id.
pub fn upload_folder(backup: &Location, id: u64) -> Location {
    backup.join(&format!("{UPLOAD_PREFIX}{id:016x}"))
}

fn is_upload_folder(folder: &Location) -> bool {
    let name = folder.name();
    name.strip_prefix(UPLOAD_PREFIX).is_some_and(|id| id.len() == 16 && u64::from_str_radix(id, 16).is_ok())
}

/// Returns true for a name of the form `.NAME.ID.partial`.
fn is_partial_folder(folder: &Location) -> bool {
    let name = folder.name();
    let name_and_id = name.strip_prefix('.').and_then(|rest| rest.strip_suffix(PARTIAL_SUFFIX)?.rsplit_once('.'));
    name_and_id.is_some_and(|(_, id)| u64::from_str_radix(id, 16).is_ok())
}

/// A backup that is being written. If it is dropped before [`PendingBackup::commit`], its files are removed.
pub struct PendingBackup {
    target: Location,
    files: Location,
    should_remove_files: bool,
}

impl PendingBackup {
    /// Starts the backup `name` in a collection's folder of `root`.
    ///
    /// # Errors
    /// Such a backup exists, or the folder cannot be used.
    pub fn start(root: &Location, collection: &CollectionName, name: &str, id: u64) -> Result<PendingBackup> {
        let unusable = |error: io::Error| BackupError::storage("use", root, &error);
        root.create_folders(PRIVATE_FOLDER_MODE).map_err(unusable)?;
        let folder = collections::create_folder(root, collection)?;
        let target = folder.join(name);
        let is_taken = match &target {
            Location::Local(path) => path.exists(),
            Location::Bucket(_) => manifest::is_backup(&target)?,
        };
        if is_taken {
            return Err(already_exists(&target));
        }
        let files = match &target {
            Location::Local(_) => folder.join(&format!(".{name}.{id:016x}{PARTIAL_SUFFIX}")),
            Location::Bucket(_) => upload_folder(&target, id),
        };
        files.create_folders(PRIVATE_FOLDER_MODE).map_err(unusable)?;
        Ok(PendingBackup { target, files, should_remove_files: true })
    }

    /// Returns the folder into which all files but the manifest are written.
    pub fn files(&self) -> &Location {
        &self.files
    }

    /// Writes the manifest, whose text is `manifest_text`, and makes the backup appear. Returns its location.
    ///
    /// # Errors
    /// A file is missing, or another backup has taken the name meanwhile.
    pub fn commit(mut self, manifest: &BackupManifest, manifest_text: &str) -> Result<Location> {
        self.check_files_exist(manifest)?;
        // After most errors it is unknown whether the backup has appeared, so its files are left to the next expiry.
        self.should_remove_files = false;
        let committed = match (&self.files, &self.target) {
            (Location::Local(files), Location::Local(target)) => commit_directory(files, target, manifest_text),
            _ => self.target.join(MANIFEST_FILE).write_new(manifest_text.as_bytes()),
        };
        match committed {
            Ok(()) => Ok(self.target.clone()),
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty || error.kind() == ErrorKind::AlreadyExists => {
                self.should_remove_files = true;
                Err(already_exists(&self.target))
            }
            Err(error) => Err(BackupError::storage("write", &self.target, &error)
                .with_hint("`docent backup list` shows whether the backup was written")),
        }
    }

    /// An expiry with a very short period may have taken this backup for an abandoned one.
    fn check_files_exist(&self, manifest: &BackupManifest) -> Result<()> {
        let files = self.files.list_files().map_err(|error| BackupError::storage("read", &self.files, &error))?;
        let names: Vec<String> = files.iter().map(|file| file.location.name()).collect();
        match manifest.file_names().find(|needed| !names.contains(needed)) {
            None => Ok(()),
            Some(missing) => Err(BackupError::failed(format!("{} was removed meanwhile", self.files.join(&missing)))
                .with_hint("no backup was written; give `docent backup expire` more time than a backup takes")),
        }
    }
}

impl Drop for PendingBackup {
    fn drop(&mut self) {
        if self.should_remove_files {
            // Ignore a failure: the error that caused this cleanup is the one to report.
            let _ = self.files.remove_folder_with_files();
        }
    }
}

fn already_exists(backup: &Location) -> BackupError {
    BackupError::invalid_input(format!("{backup} already exists"))
        .with_hint("choose another --name; a backup is never overwritten")
}

fn commit_directory(files: &Path, target: &Path, manifest_text: &str) -> io::Result<()> {
    Location::from(files).join(MANIFEST_FILE).write_new(manifest_text.as_bytes())?;
    sync_directory(files)?;
    std::fs::rename(files, target)?;
    sync_directory(&target.join(".."))
}

/// Syncs a directory, so that the files created or renamed in it survive a power loss.
fn sync_directory(dir: &Path) -> io::Result<()> {
    std::fs::File::open(dir)?.sync_all()
}

/// The files of a backup that is running, or that was interrupted.
#[derive(Debug, PartialEq, Eq)]
pub struct IncompleteBackup {
    pub files: Location,
    /// When the newest of the files was written, in milliseconds since 1970.
    pub modified_ms: i64,
}

impl IncompleteBackup {
    /// Returns true if the backup was to get a name that begins with `prefix`.
    pub fn has_name_prefix(&self, prefix: &str) -> bool {
        if is_upload_folder(&self.files) {
            return self.files.parent().is_ok_and(|backup| backup.name().starts_with(prefix));
        }
        self.files.name().strip_prefix('.').is_some_and(|name| name.starts_with(prefix))
    }
}

/// Finds the incomplete backups in a folder of backups.
pub fn find_incomplete_backups(folder: &Location) -> Result<Vec<IncompleteBackup>> {
    let mut candidates = Vec::new();
    for subfolder in list_folders(folder)? {
        if is_partial_folder(&subfolder) {
            candidates.push(subfolder);
        } else if matches!(subfolder, Location::Bucket(_)) && subfolder.name() != COLLECTIONS_FOLDER {
            candidates.extend(list_folders(&subfolder)?.into_iter().filter(is_upload_folder));
        }
    }
    candidates.iter().filter_map(|files| inspect_folder(files).transpose()).collect()
}

fn list_folders(folder: &Location) -> Result<Vec<Location>> {
    folder.list_folders().map_err(|error| BackupError::storage("read", folder, &error))
}

/// Returns `None` if the folder is empty or gone, or if it may belong to a complete backup.
pub fn inspect_folder(files: &Location) -> Result<Option<IncompleteBackup>> {
    let unreadable = |error: io::Error| BackupError::storage("read", files, &error);
    let modified_ms = match files.list_files() {
        Ok(listed) => listed.iter().map(|file| file.modified_ms).max(),
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        Err(error) => return Err(unreadable(error)),
    };
    if is_upload_folder(files) {
        let backup = files.parent().map_err(unreadable)?;
        // If the manifest cannot be read, any of the backup's folders may be the one that it refers to.
        if manifest::is_backup(&backup)? && !manifest::read(&backup).is_ok_and(|other| other.files != *files) {
            return Ok(None);
        }
    }
    Ok(modified_ms.map(|modified_ms| IncompleteBackup { files: files.clone(), modified_ms }))
}
