//! The file that holds one shard's records, or a backup's settings: a magic number, encrypted pages of the form
//! `[length: u32 LE][page]`, and a final page of length 0.

use crate::backup::encode_hex;
use crate::error::{CliError, Result};
use std::fs::{File, OpenOptions};
use std::io::{BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The first bytes of every file. The last of them is the format version.
const MAGIC: &[u8; 8] = b"docentB\x02";
/// The size limit of a page. Nodes end a page after 1 MiB, but its last record can exceed that.
const MAX_PAGE_BYTES: u32 = 4 << 20;
/// The size of the buffers for reading and writing.
const BUFFER_BYTES: usize = 1 << 18;

/// Writes a shard file and hashes it along the way.
pub struct ShardFileWriter {
    path: PathBuf,
    out: BufWriter<File>,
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
    /// Creates a file with mode 0600, truncating what an earlier attempt may have left.
    pub fn create(path: &Path) -> Result<ShardFileWriter> {
        let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
        let file = opened.map_err(|error| CliError::io("write", path, &error))?;
        let out = BufWriter::with_capacity(BUFFER_BYTES, file);
        let mut writer =
            ShardFileWriter { path: path.to_owned(), out, hasher: blake3::Hasher::new(), bytes: 0, pages: 0 };
        writer.write(MAGIC)?;
        Ok(writer)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
        self.out.write_all(bytes).map_err(|error| CliError::io("write", &self.path, &error))
    }

    /// Writes a page. An empty page is skipped, because it would mark the end of the file.
    pub fn write_page(&mut self, records: &[u8]) -> Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if records.len() > MAX_PAGE_BYTES as usize {
            return Err(CliError::failed(format!("a page of {} bytes is too large", records.len())));
        }
        self.write(&(records.len() as u32).to_le_bytes())?;
        self.pages += 1;
        self.write(records)
    }

    /// Writes the end marker and syncs the file to disk.
    pub fn finish(mut self) -> Result<ShardFileSummary> {
        self.write(&0u32.to_le_bytes())?;
        self.out.flush().map_err(|error| CliError::io("write", &self.path, &error))?;
        self.out.get_ref().sync_all().map_err(|error| CliError::io("write", &self.path, &error))?;
        Ok(ShardFileSummary { bytes: self.bytes, pages: self.pages, blake3: *self.hasher.finalize().as_bytes() })
    }
}

/// Reads the pages of a shard file in order.
pub struct ShardFileReader {
    path: PathBuf,
    input: BufReader<File>,
    /// The number of pages read or skipped so far.
    page_number: u64,
}

fn corruption_error(path: &Path, reason: &str) -> CliError {
    CliError::failed(format!("{} does not match the manifest: {reason}", path.display()))
        .with_hint("use another backup; a restore sends nothing before every file is verified")
}

impl ShardFileReader {
    /// Opens a file and checks its magic number.
    pub fn open(path: &Path) -> Result<ShardFileReader> {
        let file = File::open(path).map_err(|error| CliError::io("read", path, &error))?;
        let input = BufReader::with_capacity(BUFFER_BYTES, file);
        let mut reader = ShardFileReader { path: path.to_owned(), input, page_number: 0 };
        let mut magic = [0; MAGIC.len()];
        reader.read_exact(&mut magic)?;
        if magic != *MAGIC {
            return Err(corruption_error(path, "its header is not in a backup format that this Docent binary reads"));
        }
        Ok(reader)
    }

    fn read_exact(&mut self, bytes: &mut [u8]) -> Result<()> {
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            std::io::ErrorKind::UnexpectedEof => corruption_error(&self.path, "it is truncated"),
            _ => CliError::io("read", &self.path, &error),
        })
    }

    fn read_page_length(&mut self) -> Result<u32> {
        let mut bytes = [0; 4];
        self.read_exact(&mut bytes)?;
        self.page_number += 1;
        let length = u32::from_le_bytes(bytes);
        if length > MAX_PAGE_BYTES {
            return Err(corruption_error(&self.path, &format!("page {} is too large", self.page_number)));
        }
        Ok(length)
    }

    /// Skips the next page without reading its records.
    pub fn skip_page(&mut self) -> Result<()> {
        let length = self.read_page_length()?;
        self.input.seek_relative(i64::from(length)).map_err(|error| CliError::io("read", &self.path, &error))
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
pub fn verify(path: &Path, expected_bytes: u64, expected_hash: &str, progress: &mut dyn FnMut(u64)) -> Result<()> {
    let mut file = File::open(path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => corruption_error(path, "it is missing"),
        _ => CliError::io("read", path, &error),
    })?;
    let mut hasher = blake3::Hasher::new();
    let mut bytes = 0;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let read_count = file.read(&mut buffer).map_err(|error| CliError::io("read", path, &error))?;
        if read_count == 0 {
            break;
        }
        hasher.update(&buffer[..read_count]);
        bytes += read_count as u64;
        progress(read_count as u64);
    }
    if bytes != expected_bytes {
        return Err(corruption_error(path, &format!("it has {bytes} bytes, not {expected_bytes}")));
    }
    if encode_hex(hasher.finalize().as_bytes()) != expected_hash {
        return Err(corruption_error(path, "its bytes were altered"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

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
            let mut writer = ShardFileWriter::create(&path).unwrap();
            for page in ["one", "", "three"] {
                writer.write_page(page.as_bytes()).unwrap();
            }
            SampleFile { _dir: dir, path, summary: writer.finish().unwrap() }
        }

        fn verify(&self) -> Result<()> {
            verify(&self.path, self.summary.bytes, &encode_hex(&self.summary.blake3), &mut |_| ())
        }
    }

    #[test]
    fn the_pages_that_are_not_empty_are_read_back() {
        let file = SampleFile::new();
        assert_eq!(file.summary.pages, 2);
        file.verify().unwrap();
        let mut reader = ShardFileReader::open(&file.path).unwrap();
        reader.skip_page().unwrap();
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

        let mut reader = ShardFileReader::open(&file.path).unwrap();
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
