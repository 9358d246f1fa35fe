//! The disk seam: the few file operations that durability is built from, the real disk behind them, and a fake one
//! ([`MemDisk`]) that loses power, tears writes, refuses to sync and runs full on command.
//!
//! A write is durable when [`DiskFile::sync`] has returned, a name (created, renamed, removed) when
//! [`Disk::sync_dir`] of its directory has. Nothing else is promised, and the fake takes back all the rest.

pub mod atomic_file;
#[cfg(test)]
mod conformance;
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

/// A place for files. All calls block; async callers go through a thread of their own.
pub trait Disk: Send + Sync + 'static {
    /// Creates `dir` and its parents; the names are synced in their directories. No error if it is there already.
    ///
    /// # Errors
    /// What the operating system says.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// As [`Disk::create_dir_all`], and nobody but the owner may look into `dir` afterwards, where the disk knows owners.
    ///
    /// # Errors
    /// What the operating system says.
    fn create_private_dir(&self, dir: &Path) -> io::Result<()> {
        self.create_dir_all(dir)
    }

    /// Names of the plain files directly in `dir`, sorted.
    ///
    /// # Errors
    /// What the operating system says; names that are not UTF-8 are `InvalidData`.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    /// Creates a new, empty file for reading and writing. The name is durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// `AlreadyExists` if the name is taken.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound` if there is none.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file, replacing what had the new name. Durable after [`Disk::sync_dir`] of both directories.
    ///
    /// # Errors
    /// `NotFound` if there is no `from`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes the file's name; open handles go on working. Durable after [`Disk::sync_dir`].
    ///
    /// # Errors
    /// `NotFound` if there is none.
    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes every earlier create, rename and remove in `dir` durable.
    ///
    /// # Errors
    /// What the operating system says. After an error the state of the names is unknown.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Takes the exclusive lock file `path` (created if missing), until the guard is dropped or the process ends.
    ///
    /// # Errors
    /// `WouldBlock` if another holder, in this process or another, has it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskLock>>;

    /// Size of the file system that holds `dir`, and what of it this process may still write.
    ///
    /// # Errors
    /// What the operating system says.
    fn space(&self, dir: &Path) -> io::Result<DiskSpace>;
}

/// A file system's size and what is left of it, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// All of it.
    pub total_bytes: u64,
    /// The space available to this process.
    pub free_bytes: u64,
}

/// Whether an error proves that a file does not hold what was written to it. All others pass with their cause, and leave what lies there as it
/// is: too many open files, no memory, no permission, a signal, a file system that is gone or read-only.
#[must_use]
pub fn is_corruption(error: &io::Error) -> bool {
    /// A device that cannot read its own sectors, or a file system whose own checksums fail (Linux; `EUCLEAN` has no name elsewhere).
    const UNREADABLE: [i32; 3] = [Errno::EIO as i32, Errno::EBADMSG as i32, 117];
    match error.raw_os_error() {
        Some(code) => UNREADABLE.contains(&code),
        // Said by a decoder, not by the system.
        None => matches!(
            error.kind(),
            io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput
        ),
    }
}

/// An open file. Shared freely: every operation names its offset.
pub trait DiskFile: Send + Sync {
    /// Reads at `offset` until `buf` is full or the file ends; returns the bytes read.
    ///
    /// # Errors
    /// What the operating system says.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all of `bytes` at `offset`; a gap reads as zeros.
    ///
    /// # Errors
    /// `StorageFull` when there is no room; a part may have been written.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes every earlier write of this file durable (`fdatasync`: data and length). Returns how long the device took,
    /// for telemetry alone; fakes say zero.
    ///
    /// # Errors
    /// What the operating system says. **After an error the file's content is unknown; never retry.**
    fn sync(&self) -> io::Result<Duration>;

    /// Length in bytes.
    ///
    /// # Errors
    /// What the operating system says.
    fn size(&self) -> io::Result<u64>;

    /// Takes room on the disk for the first `bytes` of the file, which read as zeros where nothing was written.
    ///
    /// # Errors
    /// `StorageFull` when there is no room; a part may have been taken.
    fn allocate(&self, bytes: u64) -> io::Result<()> {
        let zeros = vec![0; 1 << 20];
        let mut at = self.size()?;
        while at < bytes {
            let step = usize::try_from(bytes - at).unwrap_or(zeros.len()).min(zeros.len());
            self.write_at(&zeros[..step], at)?;
            at += step as u64;
        }
        Ok(())
    }
}

/// A held lock; dropping it lets go.
pub trait DiskLock: Send + Sync {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_device_or_a_decoder_says_of_the_content_is_damage() {
        let passing = [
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
        for errno in passing {
            assert!(!is_corruption(&io::Error::from_raw_os_error(errno as i32)), "{errno}");
        }
        assert!(is_corruption(&io::Error::from_raw_os_error(Errno::EIO as i32)));
        assert!(is_corruption(&io::Error::new(io::ErrorKind::InvalidData, "checksum")));
        assert!(!is_corruption(&io::Error::other("the process ended in the crash")));
    }
}
