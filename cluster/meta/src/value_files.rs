//! Large values as files of their own, each named by a hash of its key and its contents.
//!
//! A file is durable before the table refers to it, and is removed only after the table has ceased to. Its commit
//! therefore decides between the old and the new values of a write.

use docent_runtime::disk::{Disk, RealDisk, atomic_file};
use std::io;
use std::path::{Path, PathBuf};

/// The format that introduced these files. A reference starts with it, as an encoded value starts with its format, so
/// that an older binary reports a newer format and not corruption.
const REFERENCE_FORMAT: u8 = 36;

/// The directory of the files.
#[derive(Clone)]
pub(crate) struct ValueFiles {
    dir: PathBuf,
}

/// Returns what the table stores in the place of a value. `prefix` is that of the value's key.
pub(crate) fn reference_to(prefix: &[u8], value: &[u8]) -> Vec<u8> {
    let hash = blake3::Hasher::new().update(prefix).update(value).finalize();
    [&[REFERENCE_FORMAT][..], hash.as_bytes()].concat()
}

fn file_name(reference: &[u8]) -> String {
    reference.iter().skip(1).map(|byte| format!("{byte:02x}")).collect()
}

impl ValueFiles {
    /// Opens or creates the directory, and removes every file to which none of `references` refers.
    pub(crate) fn open(dir: &Path, references: &[&[u8]]) -> io::Result<ValueFiles> {
        RealDisk.create_dir_all(dir)?;
        let needed: Vec<String> = references.iter().map(|reference| file_name(reference)).collect();
        for name in RealDisk.list(dir)?.iter().filter(|name| !needed.contains(name)) {
            RealDisk.remove(&dir.join(name))?;
        }
        Ok(ValueFiles { dir: dir.to_owned() })
    }

    /// Reads a value and verifies its hash.
    pub(crate) fn read(&self, prefix: &[u8], reference: &[u8]) -> io::Result<Vec<u8>> {
        let path = self.dir.join(file_name(reference));
        let value = atomic_file::read(&RealDisk, &path, crate::MAX_VALUE_BYTES as u64)?;
        value.filter(|value| reference_to(prefix, value) == reference).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, format!("{} is missing or corrupt", path.display()))
        })
    }

    /// Writes values, each given with its reference. They are durable when this returns.
    pub(crate) fn write_all(&self, values: &[(Vec<u8>, &[u8])]) -> io::Result<()> {
        if values.is_empty() {
            return Ok(());
        }
        for (reference, value) in values {
            atomic_file::write_without_dir_sync(&RealDisk, &self.dir.join(file_name(reference)), value)?;
        }
        RealDisk.sync_dir(&self.dir)
    }

    /// Removes a file. If that fails, or a power loss undoes it, the next start removes the file.
    pub(crate) fn remove(&self, reference: &[u8]) {
        drop(RealDisk.remove(&self.dir.join(file_name(reference))));
    }
}
