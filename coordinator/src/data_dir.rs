//! A coordinator's data directory: its layout, its lock, and the check that it belongs to this coordinator.

use crate::{coordinator_join, state_file};
use docent_runtime::disk::{Disk, DiskLock};
use docent_runtime::entropy;
use docent_types::{ClusterId, Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};

/// The file that holds the [`DataDirOwner`].
const OWNER_FILE: &str = "coordinator.bin";

/// An open data directory. Dropping it releases the lock.
pub(crate) struct CoordinatorDataDir {
    path: PathBuf,
    _lock: Box<dyn DiskLock>,
}

/// The directory's owner, written at the first start.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct DataDirOwner {
    cluster: ClusterId,
    coordinator: u64,
}

impl CoordinatorDataDir {
    /// Opens or creates the directory with mode 0700. Fails if another process has locked it, or if it belongs to
    /// another cluster or coordinator.
    pub(crate) fn open(
        disk: &dyn Disk,
        path: &Path,
        cluster: ClusterId,
        coordinator: u64,
    ) -> Result<CoordinatorDataDir> {
        let io_error = |error: io::Error| {
            data_dir_error(ErrorKind::Invalid, format!("data directory {}: {error}", path.display()))
        };
        disk.create_private_dir(path).map_err(io_error)?;
        let lock = disk.lock(&path.join("lock")).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => {
                let message =
                    format!("data directory {} is in use by another process; stop that one first", path.display());
                data_dir_error(ErrorKind::Conflict, message)
            }
            _ => io_error(error),
        })?;
        // A process that was killed may have replaced a file without making that durable.
        disk.sync_dir(path).map_err(io_error)?;
        let dir = CoordinatorDataDir { path: path.to_owned(), _lock: lock };
        if !CoordinatorDataDir::check_owner(disk, path, cluster, coordinator)? {
            state_file::write(disk, &path.join(OWNER_FILE), &DataDirOwner { cluster, coordinator })?;
        }
        Ok(dir)
    }

    /// Checks that the directory belongs to no other cluster or coordinator, and returns whether it has an owner yet.
    /// It writes nothing.
    pub(crate) fn check_owner(disk: &dyn Disk, path: &Path, cluster: ClusterId, coordinator: u64) -> Result<bool> {
        let expected = DataDirOwner { cluster, coordinator };
        let stored = state_file::read::<DataDirOwner>(disk, &path.join(OWNER_FILE), "the data directory's owner")?;
        let dir_name = path.display();
        match stored {
            None => Ok(false),
            Some(stored) if stored == expected => Ok(true),
            Some(DataDirOwner { cluster, .. }) if cluster != expected.cluster => Err(data_dir_error(
                ErrorKind::Conflict,
                format!(
                    "data directory {dir_name} belongs to cluster {cluster}, the secret file to cluster {}; \
                     give each cluster its own data_dir and secret_file",
                    expected.cluster
                ),
            )),
            Some(DataDirOwner { coordinator, .. }) => Err(data_dir_error(
                ErrorKind::Conflict,
                format!(
                    "data directory {dir_name} belongs to coordinator {coordinator}, this is coordinator {}; \
                     correct id or data_dir",
                    expected.coordinator
                ),
            )),
        }
    }

    /// Returns the id of the replica whose log is in this directory.
    ///
    /// The id is stored inside the journal directory, so losing the log also loses the id and resets the replica.
    pub(crate) fn load_or_create_replica_id(&self, disk: &dyn Disk, coordinator: u64) -> Result<u64> {
        let stored_id = state_file::read::<u64>(disk, &self.replica_file(), "the id of the coordinator's replica")?;
        stored_id.map_or_else(|| self.reset_replica_id(disk, coordinator), Ok)
    }

    /// Deletes the metadata file, then draws and stores a new replica id.
    pub(crate) fn reset_replica_id(&self, disk: &dyn Disk, coordinator: u64) -> Result<u64> {
        let io_error =
            |error: io::Error| data_dir_error(ErrorKind::Internal, format!("{}: {error}", self.path.display()));
        match disk.remove(&self.metadata_file()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(io_error(error)),
            _ => disk.sync_dir(&self.path).map_err(io_error)?,
        }
        let replica = coordinator_join::new_replica_id(coordinator, entropy::bytes().map_err(io_error)?);
        disk.create_dir_all(&self.journal_dir()).map_err(io_error)?;
        state_file::write(disk, &self.replica_file(), &replica)?;
        Ok(replica)
    }

    /// Holds the state that a recovery has chosen, while that recovery replaces the replica.
    pub(crate) fn recovery_file(&self) -> PathBuf {
        self.path.join("recovery.bin")
    }

    fn replica_file(&self) -> PathBuf {
        self.journal_dir().join("replica.bin")
    }

    pub(crate) fn metadata_file(&self) -> PathBuf {
        self.path.join("catalog.bin")
    }

    pub(crate) fn journal_dir(&self) -> PathBuf {
        self.path.join("journal")
    }

    pub(crate) fn snapshot_dir(&self) -> PathBuf {
        self.path.join("snapshots")
    }
}

fn data_dir_error(kind: ErrorKind, message: String) -> Error {
    Error { field: Some("data_dir".to_owned()), ..Error::new(kind, message) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::disk::RealDisk;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_directory_is_bound_to_one_coordinator_and_locked_by_one_process() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b");
        let open = |cluster, id| CoordinatorDataDir::open(&RealDisk, &path, ClusterId(cluster), id).map(drop);
        let held = CoordinatorDataDir::open(&RealDisk, &path, ClusterId(1), 1).unwrap();
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
        assert!(open(1, 1).unwrap_err().message.contains("in use"));
        drop(held);
        open(1, 1).unwrap();
        let error = open(1, 2).unwrap_err();
        assert!(error.message.contains("coordinator 1, this is coordinator 2"), "{error}");
        let error = open(2, 1).unwrap_err();
        assert!(error.message.contains(&ClusterId(1).to_string()) && error.message.contains(&ClusterId(2).to_string()));
        assert_eq!(error.field.as_deref(), Some("data_dir"));
    }

    #[test]
    fn a_directory_that_cannot_be_made_is_rejected_with_its_path() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("file");
        std::fs::write(&path, "").unwrap();
        let error = CoordinatorDataDir::open(&RealDisk, &path.join("below"), ClusterId(1), 1).err().unwrap();
        assert!(error.message.contains("file/below"), "{error}");
    }
}
