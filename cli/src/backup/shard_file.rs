//! The file that holds one shard's records: a magic number, pages of the form `[length: u32 LE][records]`, and a final
//! page of length 0.

use crate::backup::{encode_hex, manifest};
use crate::error::{CliError, Result};
use std::fs::{File, OpenOptions};
use std::io::{BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The first bytes of every file. The last of them is the format version.
const MAGIC: &[u8; 8] = b"docentB\x01";
/// The size limit of a page. Nodes end a page after 1 MiB, but its last record can exceed that.
const MAX_PAGE_BYTES: u32 = 4 << 20;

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
        let open = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path);
        let file = open.map_err(|error| CliError::io("write", path, &error))?;
        let out = BufWriter::with_capacity(1 << 18, file);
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
        let bytes = u32::try_from(records.len()).ok().filter(|bytes| *bytes <= MAX_PAGE_BYTES);
        let bytes = bytes.ok_or_else(|| CliError::failed(format!("a page of {} bytes is too large", records.len())))?;
        self.write(&bytes.to_le_bytes())?;
        self.pages += 1;
        self.write(records)
    }

    /// Writes the end marker and syncs the file to disk.
    pub fn finish(mut self) -> Result<ShardFileSummary> {
        self.write(&0u32.to_le_bytes())?;
        let io = |error: std::io::Error| CliError::io("write", &self.path, &error);
        self.out.flush().map_err(io)?;
        self.out.get_ref().sync_all().map_err(io)?;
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
        let mut reader =
            ShardFileReader { path: path.to_owned(), input: BufReader::with_capacity(1 << 18, file), page_number: 0 };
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
        match u32::from_le_bytes(bytes) {
            bytes if bytes <= MAX_PAGE_BYTES => Ok(bytes),
            _ => Err(corruption_error(&self.path, &format!("page {} is too large", self.page_number))),
        }
    }

    /// Skips the next page without reading its records.
    pub fn skip_page(&mut self) -> Result<()> {
        let bytes = self.read_page_length()?;
        self.input.seek_relative(i64::from(bytes)).map_err(|error| CliError::io("read", &self.path, &error))
    }

    /// Returns the records of the next page, or `None` at the end of the file.
    pub fn next_page(&mut self) -> Result<Option<Vec<u8>>> {
        let bytes = self.read_page_length()?;
        if bytes == 0 {
            return Ok(None);
        }
        let mut records = vec![0; bytes as usize];
        self.read_exact(&mut records)?;
        Ok(Some(records))
    }
}

/// Checks a file's size and hash against its manifest entry, calling `progress` with the bytes of each read.
pub fn verify(dir: &Path, entry: &manifest::ShardFile, progress: &mut dyn FnMut(u64)) -> Result<()> {
    let path = dir.join(&entry.file);
    let mut file = File::open(&path).map_err(|error| match error.kind() {
        std::io::ErrorKind::NotFound => corruption_error(&path, "it is missing"),
        _ => CliError::io("read", &path, &error),
    })?;
    let mut hasher = blake3::Hasher::new();
    let mut bytes = 0;
    let mut buffer = vec![0; 1 << 18];
    loop {
        let read_count = file.read(&mut buffer).map_err(|error| CliError::io("read", &path, &error))?;
        if read_count == 0 {
            break;
        }
        hasher.update(&buffer[..read_count]);
        bytes += read_count as u64;
        progress(read_count as u64);
    }
    if bytes != entry.bytes {
        return Err(corruption_error(&path, &format!("it has {bytes} bytes, not {}", entry.bytes)));
    }
    if encode_hex(hasher.finalize().as_bytes()) != entry.blake3 {
        return Err(corruption_error(&path, "its bytes were altered"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::manifest::tests::sample;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn pages_are_read_back_and_an_altered_file_is_named() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("users-0.part");
        let mut writer = ShardFileWriter::create(&path).unwrap();
        for page in [&b"one"[..], b"", b"three"] {
            writer.write_page(page).unwrap();
        }
        let written = writer.finish().unwrap();
        assert_eq!(written.pages, 2);
        assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let mut reader = ShardFileReader::open(&path).unwrap();
        reader.skip_page().unwrap();
        assert_eq!((reader.next_page().unwrap().as_deref(), reader.next_page().unwrap()), (Some(&b"three"[..]), None));

        let mut part = sample().shards.remove(0);
        (part.bytes, part.blake3) = (written.bytes, encode_hex(&written.blake3));
        let check = || verify(dir.path(), &part, &mut |_| ()).err().map(|failure| failure.to_string());
        assert_eq!(check(), None);
        let whole = std::fs::read(&path).unwrap();
        let mut altered = whole.clone();
        altered[14] ^= 1;
        std::fs::write(&path, altered).unwrap();
        assert!(check().unwrap().contains("users-0.part does not match the manifest: its bytes were altered"));
        std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        assert!(check().unwrap().contains("bytes, not"));
        let mut cut = ShardFileReader::open(&path).unwrap();
        let pages: Vec<_> = std::iter::from_fn(|| cut.next_page().transpose()).take(3).collect();
        assert!(pages.last().unwrap().as_ref().unwrap_err().to_string().contains("truncated"));
        std::fs::remove_file(&path).unwrap();
        assert!(check().unwrap().contains("it is missing"));
    }
}
