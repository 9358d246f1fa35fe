//! Checkpoint storage for this node's worker.

use crate::models::part_store::part_file_name;
use docent_runtime::Platform;
use docent_runtime::disk::{Disk, atomic_file};
use docent_train::{CheckpointStore, TrainError};
use docent_types::ErrorKind;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Stores checkpoints in a directory, each named by its BLAKE3 hash.
///
/// A checkpoint is useless after a restart, because its training snapshot is pinned only in memory. The directory is
/// therefore emptied at startup, nothing is synced, and a half-written file is never read.
pub struct DiskCheckpoints {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

/// The size limit of a checkpoint: 16 million rows of 64 values.
const MAX_CHECKPOINT_BYTES: u64 = 4 << 30;

impl DiskCheckpoints {
    /// Opens or creates the directory and removes what an earlier process left.
    ///
    /// # Errors
    /// Returns `Internal` if the directory cannot be created or emptied.
    pub fn open(platform: &Platform, dir: &Path) -> docent_types::Result<DiskCheckpoints> {
        let checkpoints = DiskCheckpoints { disk: platform.disk.clone(), dir: dir.to_owned() };
        let opened = checkpoints.disk.create_dir_all(dir).and_then(|()| checkpoints.remove_all_except(&|_| false));
        opened.map_err(|error| {
            docent_types::Error::new(
                ErrorKind::Internal,
                format!("cannot clear the checkpoint directory {}: {error}", dir.display()),
            )
        })?;
        Ok(checkpoints)
    }

    fn remove_all_except(&self, should_keep: &dyn Fn(&str) -> bool) -> io::Result<()> {
        for name in self.disk.list(&self.dir)? {
            if !should_keep(&name) {
                self.disk.remove(&self.dir.join(name))?;
            }
        }
        Ok(())
    }

    fn path(&self, hash: &[u8; 32]) -> PathBuf {
        self.dir.join(part_file_name(hash))
    }

    fn io_error(&self, action: &str, error: &io::Error) -> TrainError {
        TrainError::Sink(format!("cannot {action} a checkpoint in {}: {error}", self.dir.display()))
    }
}

impl CheckpointStore for DiskCheckpoints {
    fn put(&self, bytes: &[u8]) -> Result<[u8; 32], TrainError> {
        let hash = *blake3::hash(bytes).as_bytes();
        let path = self.path(&hash);
        let written = match self.disk.create(&path) {
            Ok(file) => file.write_at(bytes, 0).or_else(|error| self.disk.remove(&path).and(Err(error))),
            // Files are named by their hash, so the existing one has the same content.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(error),
        };
        written.map(|()| hash).map_err(|error| self.io_error("write", &error))
    }

    fn get(&self, hash: &[u8; 32]) -> Result<Vec<u8>, TrainError> {
        let read = atomic_file::read(&*self.disk, &self.path(hash), MAX_CHECKPOINT_BYTES);
        let bytes = read.map_err(|error| self.io_error("read", &error))?;
        let bytes = bytes.filter(|bytes| blake3::hash(bytes).as_bytes() == hash);
        bytes.ok_or_else(|| TrainError::Sink(format!("checkpoint {} is missing or corrupt", part_file_name(hash))))
    }

    fn retain(&self, should_keep: &dyn Fn(&[u8; 32]) -> bool) -> Result<(), TrainError> {
        let should_keep_file = |name: &str| blake3::Hash::from_hex(name).is_ok_and(|hash| should_keep(hash.as_bytes()));
        self.remove_all_except(&should_keep_file).map_err(|error| self.io_error("remove", &error))
    }
}
