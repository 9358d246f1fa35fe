//! The node's scratch files. They are never synced, and are deleted at startup, because their contents are derived.

use bytes::Bytes;
use docent_runtime::disk::{Disk, DiskFile};
use docent_types::scratch::{ScratchAccess, ScratchFile, ScratchSpace};
use docent_types::{Error, ErrorKind, Result};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Smaller results of a job stay in memory. A job has 64 of each kind.
const MIN_JOB_BYTES: u64 = 256 << 10;
/// Smaller data for queries stays in memory, because each read of a file costs a system call.
const MIN_RANDOM_CATALOG_BYTES: u64 = 128 << 20;
/// Scratch files leave this much space beyond the disk's reserve, for data that cannot stay in memory instead. On a
/// small disk, they leave a quarter of it.
const SPARE_DISK_BYTES: u64 = 2 << 30;

/// A directory of scratch files.
pub struct DiskScratchSpace {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    disk_reserve_bytes: u64,
    next_file_number: AtomicU64,
    /// Keeps a series of failed writes from being logged more than once.
    has_last_write_failed: AtomicBool,
    /// The first failure to read a file for a query.
    read_failure: Arc<OnceLock<String>>,
}

fn create_empty_dir(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    for name in disk.list(dir)? {
        disk.remove(&dir.join(name))?;
    }
    Ok(())
}

impl DiskScratchSpace {
    /// Opens or creates the directory, and removes what an earlier process left.
    ///
    /// # Errors
    /// Returns `Internal` if the directory cannot be created or emptied.
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, disk_reserve_bytes: u64) -> Result<DiskScratchSpace> {
        if let Err(error) = create_empty_dir(&*disk, dir) {
            let message = format!("cannot clear the scratch directory {}: {error}", dir.display());
            return Err(Error::new(ErrorKind::Internal, message));
        }
        Ok(DiskScratchSpace {
            disk,
            dir: dir.to_owned(),
            disk_reserve_bytes,
            next_file_number: AtomicU64::new(0),
            has_last_write_failed: AtomicBool::new(false),
            read_failure: Arc::default(),
        })
    }

    /// Fails once a query could not read a file. The node must then restart, which builds its indexes again.
    pub fn check_readable(&self) -> Result<()> {
        match self.read_failure.get() {
            Some(message) => Err(Error::new(ErrorKind::Internal, message.clone())),
            None => Ok(()),
        }
    }

    fn write(
        &self,
        access: ScratchAccess,
        size_bytes: u64,
        chunks: &mut dyn Iterator<Item = Bytes>,
    ) -> io::Result<DiskScratchFile> {
        let space = self.disk.space(&self.dir)?;
        let spare_bytes = SPARE_DISK_BYTES.min(space.total_bytes / 4);
        if space.free_bytes.saturating_sub(size_bytes) < self.disk_reserve_bytes.saturating_add(spare_bytes) {
            return Err(io::Error::other("the disk is nearly full"));
        }
        let number = self.next_file_number.fetch_add(1, Ordering::Relaxed);
        let path = self.dir.join(format!("{number}.scratch"));
        let handle = self.disk.create(&path)?;
        // If a write fails, dropping this deletes the file.
        let file = DiskScratchFile {
            disk: self.disk.clone(),
            path,
            access,
            handle: OnceLock::new(),
            read_failure: self.read_failure.clone(),
        };
        let mut offset = 0;
        for chunk in chunks {
            handle.write_at(&chunk, offset)?;
            offset += chunk.len() as u64;
        }
        if access != ScratchAccess::Job {
            file.handle.get_or_init(|| handle);
        }
        Ok(file)
    }
}

impl ScratchSpace for DiskScratchSpace {
    fn store(
        &self,
        access: ScratchAccess,
        size_bytes: u64,
        chunks: &mut dyn Iterator<Item = Bytes>,
    ) -> Option<Box<dyn ScratchFile>> {
        let is_small = match access {
            ScratchAccess::Job => size_bytes < MIN_JOB_BYTES,
            ScratchAccess::Random { catalog_bytes } => catalog_bytes < MIN_RANDOM_CATALOG_BYTES,
        };
        if is_small {
            return None;
        }
        let written = self.write(access, size_bytes, chunks);
        let was_failing = self.has_last_write_failed.swap(written.is_err(), Ordering::Relaxed);
        match written {
            Ok(file) => Some(Box::new(file)),
            Err(error) => {
                if !was_failing {
                    tracing::warn!(%error, "cannot write scratch files, so models need more memory; check the disk");
                }
                None
            }
        }
    }
}

struct DiskScratchFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    access: ScratchAccess,
    /// Only the files that are read in pieces stay open, because a job has hundreds of others.
    handle: OnceLock<Arc<dyn DiskFile>>,
    read_failure: Arc<OnceLock<String>>,
}

fn fill_buffer(file: &dyn DiskFile, buffer: &mut [u8], offset: u64) -> io::Result<()> {
    if file.read_at(buffer, offset)? < buffer.len() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(())
}

impl ScratchFile for DiskScratchFile {
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let Some(handle) = self.handle.get() else {
            let handle = self.disk.open(&self.path)?;
            if offset > 0 {
                self.handle.get_or_init(|| handle.clone());
            }
            return fill_buffer(&*handle, buffer, offset);
        };
        let result = fill_buffer(&**handle, buffer, offset);
        if self.access != ScratchAccess::Job
            && let Err(error) = &result
        {
            let path = self.path.display();
            self.read_failure.get_or_init(|| format!("cannot read {path}: {error}; check the disk and restart"));
        }
        result
    }
}

impl Drop for DiskScratchFile {
    fn drop(&mut self) {
        if let Err(error) = self.disk.remove(&self.path) {
            tracing::warn!(%error, path = %self.path.display(), "cannot delete a scratch file; a restart will");
        }
    }
}
