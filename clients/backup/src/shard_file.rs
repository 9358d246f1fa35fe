//! The file that holds one shard's records, or a backup's settings: a magic number, encrypted pages of the form
//! `[length: u32 LE][page]`, and a final page of length 0.

use crate::encode_hex;
use crate::error::{BackupError, Result};
use docent_object_storage::{FilePurpose, FileWriter, Location};
use std::io::{BufReader, BufWriter, Read, Write};

/// The first bytes of every file. The last of them is the format version.
const MAGIC: &[u8; 8] = b"docentB\x02";
/// The size limit of a page. Nodes end a page after 1 MiB, but its last record can exceed that.
const MAX_PAGE_BYTES: u32 = 4 << 20;
/// The size of the buffers for reading and writing.
const BUFFER_BYTES: usize = 1 << 18;

/// Writes a shard file and hashes it along the way.
pub struct ShardFileWriter {
    location: Location,
    out: BufWriter<FileWriter>,
    hasher: blake3::Hasher,
    bytes: u64,
    pages: u64,
}

/// The size and hash of a finished file, for the manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardFileSummary {
    pub bytes: u64,
    /// Number of pages written.
    pub pages: u64,
    pub blake3: [u8; 32],
}

impl ShardFileWriter {
    /// Starts a file that only its owner can read. It appears, or replaces that of an earlier attempt, once it is
    /// finished.
    pub fn create(location: &Location) -> Result<ShardFileWriter> {
        let created = FileWriter::create(location, FilePurpose::Backup);
        let file = created.map_err(|error| BackupError::storage("write", location, &error))?;
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        let mut writer =
            ShardFileWriter { location: location.clone(), out, hasher: blake3::Hasher::new(), bytes: 0, pages: 0 };
        writer.write(MAGIC)?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes).map_err(|error| BackupError::storage("write", &self.location, &error))
    }

    /// Writes a page. An empty page is skipped, because it would mark the end of the file.
    pub fn write_page(&mut self, records: &[u8]) -> Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if records.len() > MAX_PAGE_BYTES as usize {
            return Err(BackupError::failed(format!("a page of {} bytes is too large", records.len())));
        }
        self.write(&(records.len() as u32).to_le_bytes())?;
        self.pages += 1;
        self.write(records)
    }

    /// Writes the end marker and makes the file durable.
    pub fn finish(mut self) -> Result<ShardFileSummary> {
        self.write(&0u32.to_le_bytes())?;
        self.out.flush().map_err(|error| BackupError::storage("write", &self.location, &error))?;
        let (file, _) = self.out.into_parts();
        file.finish().map_err(|error| BackupError::storage("write", &self.location, &error))?;
        Ok(ShardFileSummary { bytes: self.bytes, pages: self.pages, blake3: *self.hasher.finalize().as_bytes() })
    }
}

/// Reads the pages of a shard file in order.
pub struct ShardFileReader {
    location: Location,
    input: BufReader<Box<dyn Read + Send>>,
    /// The number of pages read so far.
    page_number: u64,
}

fn corruption_error(location: &Location, reason: &str) -> BackupError {
    BackupError::failed(format!("{location} does not match the manifest: {reason}"))
        .with_hint("use another backup; a restore sends nothing before every file is verified")
}

impl ShardFileReader {
    /// Opens a file and checks its magic number.
    pub fn open(location: &Location) -> Result<ShardFileReader> {
        let file = location.open().map_err(|error| BackupError::storage("read", location, &error))?;
        let input = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut reader = ShardFileReader { location: location.clone(), input, page_number: 0 };
        let mut magic = [0; MAGIC.len()];
        reader.read_exact(&mut magic)?;
        if magic != *MAGIC {
            return Err(corruption_error(
                location,
                "its header is not in a backup format that this Docent binary reads",
            ));
        }
        Ok(reader)
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<()> {
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            std::io::ErrorKind::UnexpectedEof => corruption_error(&self.location, "it is truncated"),
            _ => BackupError::storage("read", &self.location, &error),
        })
    }

    fn read_page_length(&mut self) -> Result<u32> {
        let mut bytes = [0; 4];
        self.read_exact(&mut bytes)?;
        self.page_number += 1;
        let length = u32::from_le_bytes(bytes);
        if length > MAX_PAGE_BYTES {
            return Err(corruption_error(&self.location, &format!("page {} is too large", self.page_number)));
        }
        Ok(length)
    }

    /// Returns the records of the next page, or `None` at the end of the file.
    pub fn next_page(&mut self) -> Result<Option<Vec<u8>>> {
        let length = self.read_page_length()?;
        if length == 0 {
            return Ok(None);
        }
        let mut records = vec![0; length as usize];
        self.read_exact(&mut records)?;
        Ok(Some(records))
    }
}

/// Checks a file's size and its BLAKE3 hash, which is given in hexadecimal. Calls `progress` with the bytes of each
/// read.
pub fn verify(
    location: &Location,
    expected_bytes: u64,
    expected_hash: &str,
    progress: &mut dyn FnMut(u64),
) -> Result<()> {
    let mut file = location.open().map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => corruption_error(location, "it is missing"),
        _ => BackupError::storage("read", location, &error),
    })?;
    let mut hasher = blake3::Hasher::new();
    let mut bytes = 0;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read_count = file.read(&mut buffer).map_err(|error| BackupError::storage("read", location, &error))?;
        if read_count == 0 {
            break;
        }
        hasher.update(&buffer[..read_count]);
        bytes += read_count as u64;
        progress(read_count as u64);
    }
    if bytes != expected_bytes {
        return Err(corruption_error(location, &format!("it has {bytes} bytes, not {expected_bytes}")));
    }
    if encode_hex(hasher.finalize().as_bytes()) != expected_hash {
        return Err(corruption_error(location, "its bytes were altered"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use std::path::PathBuf;

    /// A shard file to which the pages `one`, an empty one and `three` were written.
    struct SampleFile {
        _dir: tempfile::TempDir,
        path: PathBuf,
        summary: ShardFileSummary,
    }

    impl SampleFile {
        fn new() -> SampleFile {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("users-0.part");
            let mut writer = ShardFileWriter::create(&path.as_path().into()).unwrap();
            for page in ["one", "", "three"] {
                writer.write_page(page.as_bytes()).unwrap();
            }
            SampleFile { _dir: dir, path, summary: writer.finish().unwrap() }
        }

        fn verify(&self) -> Result<()> {
            verify(&self.path.as_path().into(), self.summary.bytes, &encode_hex(&self.summary.blake3), &mut |_| ())
        }
    }

    #[test]
    fn the_pages_that_are_not_empty_are_read_back() {
        let file = SampleFile::new();
        assert_eq!(file.summary.pages, 2);
        file.verify().unwrap();
        let mut reader = ShardFileReader::open(&file.path.as_path().into()).unwrap();
        assert_eq!(reader.next_page().unwrap().unwrap(), b"one");
        assert_eq!(reader.next_page().unwrap().unwrap(), b"three");
        assert_eq!(reader.next_page().unwrap(), None);
    }

    #[test]
    fn only_the_owner_can_read_the_file() {
        let file = SampleFile::new();
        assert_eq!(std::fs::metadata(&file.path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn an_altered_file_fails_verification_and_is_named() {
        let file = SampleFile::new();
        let mut bytes = std::fs::read(&file.path).unwrap();
        bytes[14] ^= 1;
        std::fs::write(&file.path, bytes).unwrap();
        let error = file.verify().unwrap_err().to_string();
        assert!(error.contains("users-0.part does not match the manifest: its bytes were altered"), "{error}");
    }

    #[test]
    fn a_truncated_file_fails_both_verification_and_reading() {
        let file = SampleFile::new();
        let mut bytes = std::fs::read(&file.path).unwrap();
        bytes.pop();
        std::fs::write(&file.path, bytes).unwrap();
        assert!(file.verify().unwrap_err().to_string().contains("bytes, not"));

        let mut reader = ShardFileReader::open(&file.path.as_path().into()).unwrap();
        reader.next_page().unwrap();
        reader.next_page().unwrap();
        assert!(reader.next_page().unwrap_err().to_string().contains("truncated"));
    }

    #[test]
    fn a_missing_file_fails_verification() {
        let file = SampleFile::new();
        std::fs::remove_file(&file.path).unwrap();
        assert!(file.verify().unwrap_err().to_string().contains("it is missing"));
    }
}
