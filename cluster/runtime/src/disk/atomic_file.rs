//! Helpers for small files that are read in full and replaced atomically.

use super::Disk;
use std::io;
use std::path::Path;

/// The extension of the temporary file that is renamed over the target. Any file found with this extension was left by
/// an interrupted [`write_atomically`].
pub const TEMP_EXTENSION: &str = "new";

/// Reads a whole file, or returns `None` if it does not exist.
///
/// # Errors
/// Returns `FileTooLarge` if the file is longer than `max_bytes`, or any I/O error.
pub fn read(disk: &dyn Disk, path: &Path, max_bytes: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };

    let size = file.size()?;
    if size > max_bytes {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    let length = usize::try_from(size).map_err(|_| io::ErrorKind::FileTooLarge)?;

    let mut bytes = vec![0; length];
    let bytes_read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(bytes_read);
    Ok(Some(bytes))
}

/// Replaces the file's contents with `bytes` durably. A crash at any point leaves either the old or the new contents.
pub fn write_atomically(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_without_dir_sync(disk, path, bytes)?;
    disk.sync_dir(path.parent().unwrap_or(Path::new("")))
}

/// Replaces a file like [`write_atomically`], but leaves the directory sync to the caller, who can do one for many
/// files. Until then, a crash may bring back the old contents.
pub fn write_without_dir_sync(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temp_path = path.with_extension(TEMP_EXTENSION);
    remove_if_exists(disk, &temp_path)?;
    let file = disk.create(&temp_path)?;
    file.write_at(bytes, 0)?;
    file.sync()?;
    disk.rename(&temp_path, path)
}

/// Removes a file, and succeeds if it does not exist.
pub fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Returns true if the file exists.
pub fn exists(disk: &dyn Disk, path: &Path) -> io::Result<bool> {
    match disk.open(path) {
        Ok(_) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{CrashKind, MemDisk};

    #[test]
    fn a_file_is_replaced_atomically_and_durably() {
        let disk = MemDisk::new();
        let path = Path::new("/d/f");
        assert!(!exists(&disk, path).unwrap());
        assert_eq!(read(&disk, path, 9).unwrap(), None);
        for content in [&b"longer"[..], b"short"] {
            disk.create(Path::new("/d/f.new")).unwrap().write_at(b"left of a crash", 0).unwrap();
            write_atomically(&disk, path, content).unwrap();
            disk.crash(CrashKind::DropUnsynced);
            assert_eq!(read(&disk, path, 9).unwrap().unwrap(), content);
        }
        assert_eq!(read(&disk, path, 4).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
        assert!(exists(&disk, path).unwrap());
        remove_if_exists(&disk, path).unwrap();
        remove_if_exists(&disk, path).unwrap();
        assert!(!exists(&disk, path).unwrap());
    }
}
