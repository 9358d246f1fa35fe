//! Files that are read and replaced as a whole.

use super::Disk;
use std::io;
use std::path::Path;

/// Extension of the file that is written beside before it takes the name. What is found with it is left of an interrupted [`replace`].
pub const TEMP_EXTENSION: &str = "new";

/// The file's bytes; `None` if there is no such file.
///
/// # Errors
/// What the operating system says; `FileTooLarge` beyond `bytes_max`.
pub fn read(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let file = match disk.open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let size = file.size()?;
    let length = usize::try_from(size).ok().filter(|_| size <= bytes_max).ok_or(io::ErrorKind::FileTooLarge)?;
    let mut bytes = vec![0; length];
    let got = file.read_at(&mut bytes, 0)?;
    bytes.truncate(got);
    Ok(Some(bytes))
}

/// Makes `bytes` the file's content; durable when this returns. A crash at any moment leaves the old content or the new.
///
/// # Errors
/// What the operating system says.
pub fn write_atomically(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    write_without_dir_sync(disk, path, bytes)?;
    disk.sync_dir(path.parent().unwrap_or(Path::new("")))
}

/// [`replace`] but for its end, for many files of one directory: a crash may bring back the old content until the directory is synced.
///
/// # Errors
/// What the operating system says.
pub fn write_without_dir_sync(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let beside = path.with_extension(TEMP_EXTENSION);
    remove_if_exists(disk, &beside)?;
    let file = disk.create(&beside)?;
    file.write_at(bytes, 0)?;
    file.sync()?;
    disk.rename(&beside, path)
}

/// Removes the file's name; no error if there is none.
///
/// # Errors
/// What the operating system says.
pub fn remove_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    match disk.remove(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Whether there is a file of this name.
///
/// # Errors
/// What the operating system says.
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
    fn a_file_is_replaced_as_a_whole_and_durably() {
        let (disk, path) = (MemDisk::new(), Path::new("/d/f"));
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
