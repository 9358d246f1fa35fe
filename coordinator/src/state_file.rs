//! Stores one small value in a checksummed file that is replaced atomically.

use docent_runtime::disk::{Disk, atomic_file};
use docent_types::{Error, ErrorKind, Result, codec};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io;
use std::path::Path;

/// The length of the BLAKE3 checksum that follows the value.
const CHECKSUM_BYTES: usize = 32;
/// The maximum size of the state file. A larger file is treated as corrupt. The coordinator's state is far smaller.
const MAX_FILE_BYTES: u64 = 1 << 30;

/// Replaces the file's value; durable when this returns.
pub(crate) fn write<T: Serialize>(disk: &dyn Disk, path: &Path, value: &T) -> Result<()> {
    let mut bytes = codec::encode(value).to_vec();
    let checksum = blake3::hash(&bytes);
    bytes.extend_from_slice(checksum.as_bytes());
    atomic_file::write_atomically(disk, path, &bytes)
        .map_err(|error| Error::new(ErrorKind::Internal, format!("cannot write {}: {error}", path.display())))
}

/// Removes the file; durable when this returns.
pub(crate) fn remove(disk: &dyn Disk, path: &Path) -> Result<()> {
    disk.remove(path)
        .and_then(|()| disk.sync_dir(path.parent().unwrap_or(Path::new(""))))
        .map_err(|error| Error::new(ErrorKind::Internal, format!("cannot remove {}: {error}", path.display())))
}

/// Reads the file's value, or returns `None` if the file does not exist. `subject` names the value in decoding errors.
pub(crate) fn read<T: DeserializeOwned>(disk: &dyn Disk, path: &Path, subject: &str) -> Result<Option<T>> {
    let Some(encoded) = read_encoded(disk, path)? else { return Ok(None) };
    codec::decode(subject, &encoded).map(Some)
}

/// Like [`read`], but only verifies the checksum, and returns the value as it is encoded.
pub(crate) fn read_encoded(disk: &dyn Disk, path: &Path) -> Result<Option<Vec<u8>>> {
    let io_error =
        |error: io::Error| Error::new(ErrorKind::Internal, format!("cannot read {}: {error}", path.display()));
    let corrupt = |symptom: &str| {
        Error::new(
            ErrorKind::Corrupt,
            format!(
                "{} {symptom}: move the whole data_dir away and start this coordinator again; it will copy the \
                 cluster metadata from the other coordinators. Do not put an old copy in its place, and keep the \
                 directory if there is no other coordinator (docs/operations.md)",
                path.display()
            ),
        )
    };
    let bytes = match atomic_file::read(disk, path, MAX_FILE_BYTES) {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => return Err(corrupt("is too large")),
        read => read.map_err(io_error)?,
    };
    let Some(bytes) = bytes else { return Ok(None) };
    let (value, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>().ok_or_else(|| corrupt("is too short"))?;
    if blake3::hash(value) != *checksum {
        return Err(corrupt("fails its checksum"));
    }
    Ok(Some(value.to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_runtime::disk::MemDisk;

    #[test]
    fn a_value_is_read_back_and_corruption_is_detected() {
        let disk = MemDisk::default();
        let path = Path::new("/d/value.bin");
        disk.create_dir_all(Path::new("/d")).unwrap();
        assert_eq!(read::<u64>(&disk, path, "value").unwrap(), None);
        for value in [7u64, 8] {
            write(&disk, path, &value).unwrap();
            assert_eq!(read::<u64>(&disk, path, "value").unwrap(), Some(value));
        }
        let file = disk.open(path).unwrap();
        let mut byte = [0];
        file.read_at(&mut byte, 1).unwrap();
        file.write_at(&[byte[0] ^ 1], 1).unwrap();
        let error = read::<u64>(&disk, path, "value").unwrap_err();
        assert_eq!(error.kind, ErrorKind::Corrupt);
        assert!(error.message.contains("value.bin"), "{error}");
    }
}
