//! Durable operations on the operating system's file system, for files that are not written through a [`super::Disk`]:
//! those of storage libraries and of the command line.

use crate::entropy;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// The extension of the temporary file that an interrupted [`create_private_file`] may leave.
pub const PARTIAL_EXTENSION: &str = "partial";

/// Makes the creation, renaming or removal of `path` durable, by syncing the directory that holds its name.
///
/// It succeeds where no program could do so: in a directory that may be written but not read, and on a file system that
/// cannot sync directories.
pub fn sync_name(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let Err(error) = File::open(dir).and_then(|dir| dir.sync_all()) else { return Ok(()) };
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::InvalidInput | ErrorKind::Unsupported => Ok(()),
        _ => Err(error),
    }
}

/// Makes the names of `dir` and of everything below it durable, but not the contents of files.
pub fn sync_all_names(dir: &Path) -> io::Result<()> {
    sync_directories(dir)?;
    sync_name(dir)
}

fn sync_directories(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_directories(&entry.path())?;
        }
    }
    File::open(dir)?.sync_all()
}

/// Creates `dir` and its missing parents durably, with the permissions `mode` less the umask.
pub fn create_dir_all(dir: &Path, mode: u32) -> io::Result<()> {
    let missing_dirs: Vec<&Path> =
        dir.ancestors().take_while(|ancestor| !ancestor.as_os_str().is_empty() && !ancestor.exists()).collect();
    DirBuilder::new().recursive(true).mode(mode).create(dir)?;
    if missing_dirs.is_empty() {
        // A process may have been killed between creating the directory and syncing its name. A failure is ignored,
        // because the directory may as well be a mount point on a read-only file system.
        drop(sync_name(dir));
    }
    missing_dirs.into_iter().try_for_each(sync_name)
}

/// Creates a file with mode 0600 durably. A crash at any point leaves either no file at `path` or the complete one.
///
/// # Errors
/// Returns `AlreadyExists` if there is such a file, which is left as it is.
pub fn create_private_file(path: &Path, contents: &[u8]) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Err(nix::errno::Errno::EEXIST.into());
    }
    let partial_path = path.with_added_extension(format!("{:032x}.{PARTIAL_EXTENSION}", entropy::u128()?));
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial_path)?;
    let created = file.write_all(contents).and_then(|()| file.sync_all()).and_then(|()| publish(&partial_path, path));
    // A failure to remove the temporary name must not hide the outcome.
    drop(fs::remove_file(&partial_path));
    created?;
    sync_name(path)
}

/// Gives a file its final name. Unlike a rename, a link fails if another process has taken the name meanwhile.
fn publish(partial_path: &Path, path: &Path) -> io::Result<()> {
    match fs::hard_link(partial_path, path) {
        // Some file systems, such as FAT, have no links.
        Err(error) if error.kind() != ErrorKind::AlreadyExists => fs::rename(partial_path, path),
        linked => linked,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_new_file_is_private_is_never_replaced_and_leaves_no_temporary_file() {
        let root = std::env::temp_dir().join(format!("docent-durable-{:x}", entropy::u128().unwrap()));
        let dir = root.join("nested");
        create_dir_all(&dir, 0o700).unwrap();
        let path = dir.join("secret");
        create_private_file(&path, b"first").unwrap();
        assert_eq!(create_private_file(&path, b"second").unwrap_err().kind(), ErrorKind::AlreadyExists);

        assert_eq!(fs::read(&path).unwrap(), b"first");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1);
        fs::remove_dir_all(&root).unwrap();
    }
}
