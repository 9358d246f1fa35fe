//! The [`Disk`] trait, which has the few file operations that durability is built on, and its implementations:
//! [`RealDisk`], and the fake [`MemDisk`], which simulates power loss, torn writes, failed syncs and a full disk.
//!
//! A write is durable once [`DiskFile::sync`] has returned. Creating, renaming or removing a file is durable once
//! [`Disk::sync_dir`] of its directory has returned. Nothing else is guaranteed, and a simulated power loss discards
//! everything else.

pub mod atomic_file;
#[cfg(test)]
mod conformance;
pub mod durable;
mod in_memory;
mod real;
mod reserve;

use nix::errno::Errno;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use in_memory::{CrashKind, DiskSnapshot, MemDisk};
pub use real::RealDisk;
pub use reserve::{DiskReserve, DiskSpaceLevel};

/// A file system. All methods block, so async code must call them from a blocking thread.
///
/// Creating a file durably takes two syncs, one for its contents and one for its name:
///
/// ```
/// use docent_runtime::disk::{CrashKind, Disk, MemDisk};
/// use std::path::Path;
///
/// let disk = MemDisk::new();
/// let file = disk.create(Path::new("/data/vote"))?;
/// file.write_at(b"term 7", 0)?;
/// file.sync()?;
/// disk.sync_dir(Path::new("/data"))?;
///
/// disk.crash(CrashKind::DropUnsynced);
/// assert_eq!(disk.open(Path::new("/data/vote"))?.size()?, 6);
/// # Ok::<(), std::io::Error>(())
/// ```
///
/// # Errors
/// Every method passes on the operating system's I/O errors. A method documents only those that callers handle
/// specially.
pub trait Disk: Send + Sync + 'static {
    /// Creates `dir` and any missing parents durably. It succeeds if the directory already exists.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Creates `dir` like [`Disk::create_dir_all`], and restricts access to its owner if the file system has
    /// permissions.
    fn create_private_dir(&self, dir: &Path) -> io::Result<()> {
        self.create_dir_all(dir)
    }

    /// Returns the sorted names of the regular files in `dir`. Subdirectories are not searched.
    ///
    /// # Errors
    /// Returns `InvalidData` if a name is not UTF-8.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates a new, empty file for reading and writing. The name is durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// Returns `AlreadyExists` if the file exists.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// Returns `NotFound` if the file does not exist.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file, replacing any file at `to`. The rename is durable after [`Disk::sync_dir`] of both directories.
    ///
    /// # Errors
    /// Returns `NotFound` if `from` does not exist.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Unlinks a file. Open handles keep working. The removal is durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// Returns `NotFound` if the file does not exist.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes every earlier create, rename and remove in `dir` durable.
    ///
    /// # Errors
    /// After any error, it is unknown which of the changes are durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Locks the file at `path` exclusively, creating it if necessary. The lock is held until the guard is dropped or
    /// the process exits.
    ///
    /// # Errors
    /// Returns `WouldBlock` if the lock is already held, by this process or another.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;

    /// Returns the size and free space of the file system that contains `dir`.
    fn space(&self, dir: &Path) -> io::Result<DiskSpace>;
}

/// A file system's size and free space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The size of the file system.
    pub total_bytes: u64,
    /// The space available to this process.
    pub free_bytes: u64,
}

/// Returns true if an error proves that a file no longer contains what was written to it.
///
/// Other errors leave the data intact and go away with their cause: too many open files, no memory, no permission, a
/// signal, or a file system that is unmounted or read-only. Treating those as corruption would discard good data.
#[must_use]
pub fn is_corruption(error: &io::Error) -> bool {
    /// The errors of a device that cannot read a sector and of a file system whose checksums fail. 117 is Linux's
    /// `EUCLEAN`, which has no name on other systems.
    const CORRUPTION_ERRNOS: [i32; 3] = [Errno::EIO as i32, Errno::EBADMSG as i32, 117];
    match error.raw_os_error() {
        Some(code) => CORRUPTION_ERRNOS.contains(&code),
        // An error without an errno comes from a decoder.
        None => matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput
        ),
    }
}

/// An open file. It has no cursor, so threads can share it freely. Errors are as for [`Disk`].
pub trait DiskFile: Send + Sync {
    /// Reads from `offset` until `buf` is full or the file ends, and returns the number of bytes read.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`. Writing past the end leaves a gap that reads as zeros.
    ///
    /// # Errors
    /// Returns `StorageFull` if the disk is full, in which case some of the bytes may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes the file's length and all earlier writes durable (`fdatasync`). Returns how long the sync took, for
    /// metrics only. Fakes return zero.
    ///
    /// # Errors
    /// **After any error the file's contents are unknown. Never retry:** the kernel may have dropped the dirty pages,
    /// so a second sync can succeed without writing them.
    fn sync(&self) -> io::Result<Duration>;

    /// Returns the file's length in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Allocates disk space for the first `bytes` bytes of the file. Bytes that were never written read as zeros.
    ///
    /// # Errors
    /// Returns `StorageFull` if the disk is full, in which case some of the space may have been allocated.
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let zeros = vec![0; 1 << 20];
        let mut offset = self.size()?;
        while offset < bytes {
            let chunk_bytes = usize::try_from(bytes - offset).unwrap_or(zeros.len()).min(zeros.len());
            self.write_at(&zeros[..chunk_bytes], offset)?;
            offset += chunk_bytes as u64;
        }
        Ok(())
    }
}

/// A guard that releases a file lock when it is dropped.
pub trait DiskLock: Send + Sync {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_device_and_decoder_errors_count_as_corruption() {
        let transient_errors = [
            Errno::EMFILE,
            Errno::ENFILE,
            Errno::ENOMEM,
            Errno::EINTR,
            Errno::EAGAIN,
            Errno::EACCES,
            Errno::EPERM,
            Errno::EROFS,
            Errno::ENOSPC,
            Errno::EDQUOT,
            Errno::ETIMEDOUT,
            Errno::EBUSY,
            Errno::ENOLCK,
            Errno::ESTALE,
            Errno::ENODEV,
            Errno::EINVAL,
        ];
        for errno in transient_errors {
            assert!(!is_corruption(&io::Error::from_raw_os_error(errno as i32)), "{errno}");
        }
        assert!(is_corruption(&io::Error::from_raw_os_error(Errno::EIO as i32)));
        assert!(is_corruption(&io::Error::new(io::ErrorKind::InvalidData, "checksum")));
        assert!(!is_corruption(&io::Error::other("the process ended in the crash")));
    }
}
