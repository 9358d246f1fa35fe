//! The file of an erasure list, which both nodes and the CLI write to the backup location.
//!
//! ```text
//! header   4,096 bytes: the summary and its authentication tag as JSON, padded with spaces
//! pages    [length: u32 LE][sealed entries], as many as the summary says
//! ```
//!
//! Each cluster has a file of its own, `ID.erasures`, so a restored copy of a cluster never replaces the original's.

use crate::backup_key::{BackupKey, MAX_PAGE_BYTES, PageContext};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_runtime::disk::{Disk, DiskFile, DiskLock};
use docent_types::backup::ClusterLineage;
use docent_types::codec::{BASE_FORMAT, unsupported_format_error};
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, Result};
use serde::{Deserialize, Serialize};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The extension of the files of erasure lists.
pub const FILE_EXTENSION: &str = "erasures";
/// The format of a header with an [`ErasureListExtension`].
pub const EXTENDED_FORMAT: u8 = Feature::ExtendedErasureLists.format();
/// The header has room for this many [`ErasureListExtension::active_collections`].
pub const MAX_ACTIVE_COLLECTIONS: usize = 48;
const HEADER_BYTES: usize = 4_096;
const LOCK_FILE: &str = ".erasures.lock";
const PARTIAL_FILE: &str = ".erasures.partial";

/// The part of an erasure list that can be read without the data key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasureListSummary {
    /// The random id to which the list's pages are bound.
    pub id: u64,
    pub lineage: ClusterLineage,
    pub data_key_fingerprint: String,
    pub placement_key_fingerprint: String,
    /// The list has everything that was acknowledged before this time, in milliseconds since the Unix epoch.
    pub created_ms: i64,
    /// The sum, over all slots, of the position in its user shard's log at which the slot was read. It orders the lists
    /// and backups of one cluster without relying on clocks.
    pub log_position: u64,
    /// The number of erased ids, including aliases.
    pub erasures: u64,
    /// The number of ids with an opt-out, including aliases.
    pub opt_outs: u64,
    /// A keyed digest of the entries, which is the same for two lists with the same entries.
    pub entries_digest: u64,
    pub pages: u64,
    /// The hash of the sealed pages, from [`hash_page`], in hexadecimal.
    pub blake3: String,
    /// It is absent before [`EXTENDED_FORMAT`], and then also from the bytes that the header's tag covers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extension: Option<ErasureListExtension>,
}

/// The rest of the summary of a list that also has blocks and take-downs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasureListExtension {
    /// The number of blocked items, summed over all ids, including aliases.
    pub blocks: u64,
    pub take_downs: u64,
    /// The number of pages with erasures and opt-outs. They precede those with blocks and take-downs.
    pub erasure_pages: u64,
    /// The lineage ids of the cluster's collections with the same origin that were not dropped, in hexadecimal.
    pub active_collections: Vec<String>,
}

/// A summary and the proof that a node with the data key has written it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasureListHeader {
    format: u32,
    pub summary: ErasureListSummary,
    tag: String,
}

impl ErasureListHeader {
    /// Authenticates a summary.
    ///
    /// # Errors
    /// `Internal` if the system provides no random numbers.
    pub fn new(key: &BackupKey, summary: ErasureListSummary) -> Result<ErasureListHeader> {
        let tag = STANDARD.encode(key.seal(summary_context(&summary), &[])?);
        let format = if summary.extension.is_some() { EXTENDED_FORMAT } else { BASE_FORMAT };
        Ok(ErasureListHeader { format: format.into(), summary, tag })
    }

    /// Checks the tag.
    ///
    /// # Errors
    /// `Corrupt` if the summary was altered or was written under another key.
    pub fn verify(&self, key: &BackupKey) -> Result<()> {
        let tag = STANDARD.decode(&self.tag).unwrap_or_default();
        key.open(summary_context(&self.summary), &tag).map(drop)
    }

    /// Returns the header as JSON.
    pub fn to_json(&self) -> String {
        // Serializing numbers and strings cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Parses a header without checking its tag.
    ///
    /// # Errors
    /// `Corrupt` if it is malformed; the error of [`unsupported_format_error`] for another format version.
    pub fn parse(json: &[u8]) -> Result<ErasureListHeader> {
        #[derive(Deserialize)]
        struct Version {
            format: u32,
        }
        let malformed = |error| damage_error(format!("its header is malformed: {error}"));
        if json.len() > HEADER_BYTES {
            return Err(damage_error("its header is too large"));
        }
        let version: Version = serde_json::from_slice(json).map_err(malformed)?;
        if version.format != u32::from(BASE_FORMAT) && version.format != u32::from(EXTENDED_FORMAT) {
            return Err(unsupported_format_error("the erasure list", version.format));
        }
        serde_json::from_slice(json).map_err(malformed)
    }
}

fn summary_context(summary: &ErasureListSummary) -> PageContext {
    let summary_hash = blake3::hash(&docent_types::codec::encode(summary)).into();
    PageContext::ErasureListSummary { summary_hash }
}

fn damage_error(reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Corrupt, format!("the erasure list is damaged: {reason}"))
}

/// Adds a sealed page to the hash of a list's pages.
pub fn hash_page(hasher: &mut blake3::Hasher, page: &[u8]) {
    hasher.update(&(page.len() as u32).to_le_bytes()).update(page);
}

/// One part of an erasure list as a node streams it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ErasureListPart {
    /// A sealed page.
    Page(Vec<u8>),
    /// The header, which follows the last page and proves that the list is complete.
    Header(Box<ErasureListHeader>),
}

/// Reads the pages of a list in order, and checks them against its header.
pub struct ErasureListReader<R> {
    input: R,
    pub header: ErasureListHeader,
    hasher: blake3::Hasher,
    pages_read: u64,
}

impl<R: Read> ErasureListReader<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// As for [`ErasureListHeader::parse`], or if the input cannot be read.
    pub fn new(mut input: R) -> Result<ErasureListReader<R>> {
        let header = ErasureListHeader::parse(&read_exactly(&mut input, HEADER_BYTES)?)?;
        Ok(ErasureListReader { input, header, hasher: blake3::Hasher::new(), pages_read: 0 })
    }

    /// Returns the next sealed page, or `None` after the last.
    ///
    /// # Errors
    /// `Corrupt` if the input ends early. An altered page is reported only in place of the final `None`.
    pub fn next_page(&mut self) -> Result<Option<Vec<u8>>> {
        if self.pages_read == self.header.summary.pages {
            let has_more_bytes = read_exactly(&mut self.input, 1).is_ok();
            if has_more_bytes || self.hasher.finalize().to_hex().as_str() != self.header.summary.blake3 {
                return Err(damage_error("its bytes were altered"));
            }
            return Ok(None);
        }
        let length = read_exactly(&mut self.input, 4)?;
        let length = u32::from_le_bytes(std::array::from_fn(|index| length[index])) as usize;
        if length > MAX_PAGE_BYTES {
            return Err(damage_error(format!("page {} is too large", self.pages_read)));
        }
        let page = read_exactly(&mut self.input, length)?;
        hash_page(&mut self.hasher, &page);
        self.pages_read += 1;
        Ok(Some(page))
    }
}

fn read_exactly(input: &mut impl Read, length: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = input.take(length as u64).read_to_end(&mut bytes);
    read.map_err(|error| Error::new(ErrorKind::Internal, format!("cannot read the erasure list: {error}")))?;
    if bytes.len() < length {
        return Err(damage_error("it is truncated"));
    }
    Ok(bytes)
}

/// Writes a list to a temporary file, and renames it when it is complete. All methods block.
///
/// Create the writer before requesting the list. It holds the directory's lock, so each list is then read from the
/// cluster after the one that it replaces.
pub struct ErasureListWriter {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    file: Arc<dyn DiskFile>,
    offset: u64,
    _lock: Box<dyn DiskLock>,
}

impl ErasureListWriter {
    /// Locks `dir`, which must exist, and starts a list in it.
    ///
    /// # Errors
    /// `WouldBlock` while another list is being written there.
    pub fn create(disk: Arc<dyn Disk>, dir: &Path) -> io::Result<ErasureListWriter> {
        let lock = disk.lock(&dir.join(LOCK_FILE))?;
        let partial_path = dir.join(PARTIAL_FILE);
        match disk.remove(&partial_path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let file = disk.create(&partial_path)?;
        Ok(ErasureListWriter { disk, dir: dir.to_owned(), file, offset: HEADER_BYTES as u64, _lock: lock })
    }

    /// Appends a sealed page.
    pub fn write_page(&mut self, page: &[u8]) -> io::Result<()> {
        let framed = [&(page.len() as u32).to_le_bytes()[..], page].concat();
        self.file.write_at(&framed, self.offset)?;
        self.offset += framed.len() as u64;
        Ok(())
    }

    /// Makes the list the cluster's current one, and returns its path.
    ///
    /// An existing list that may have entries which the new one lacks is kept under another name, where a restore
    /// still finds it. This happens if the cluster has lost writes, or if its secret was reused for a new cluster.
    pub fn finish(self, header: &ErasureListHeader) -> io::Result<PathBuf> {
        self.file.write_at(format!("{:1$}\n", header.to_json(), HEADER_BYTES - 1).as_bytes(), 0)?;
        self.file.sync()?;
        let cluster = header.summary.lineage.latest();
        let path = self.dir.join(format!("{cluster}.{FILE_EXTENSION}"));
        if let Some(existing) = self.read_header_bytes(&path)? {
            match ErasureListHeader::parse(&existing) {
                Ok(existing) if supersedes(&header.summary, &existing.summary) => {}
                Ok(existing) => {
                    let kept_name = format!("{cluster}-{}.{FILE_EXTENSION}", existing.summary.id);
                    self.disk.rename(&path, &self.dir.join(kept_name))?;
                }
                // A binary with another format version may still need it for its own backups.
                Err(_) => self.disk.rename(&path, &path.with_extension("unreadable"))?,
            }
        }
        self.disk.rename(&self.dir.join(PARTIAL_FILE), &path)?;
        self.disk.sync_dir(&self.dir)?;
        Ok(path)
    }

    fn read_header_bytes(&self, path: &Path) -> io::Result<Option<Vec<u8>>> {
        let file = match self.disk.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            opened => opened?,
        };
        let mut bytes = vec![0; HEADER_BYTES];
        let length = file.read_at(&mut bytes, 0)?;
        bytes.truncate(length);
        Ok(Some(bytes))
    }
}

impl Drop for ErasureListWriter {
    fn drop(&mut self) {
        // A finished list has been renamed, and the next writer removes a file that is left here.
        drop(self.disk.remove(&self.dir.join(PARTIAL_FILE)));
    }
}

/// Returns true if `new` is a later state of the same cluster as `old`. A cluster never forgets an erasure.
pub fn supersedes(new: &ErasureListSummary, old: &ErasureListSummary) -> bool {
    new.data_key_fingerprint == old.data_key_fingerprint
        && new.placement_key_fingerprint == old.placement_key_fingerprint
        && new.log_position >= old.log_position
        && new.erasures >= old.erasures
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_key::DataKey;
    use docent_runtime::disk::RealDisk;
    use docent_types::ClusterId;

    fn key() -> BackupKey {
        BackupKey::new(&DataKey::from_bytes([1; 32]), &Default::default())
    }

    /// Writes a list with one page and the longest header, and returns its path.
    fn write_list(dir: &Path, log_position: u64) -> PathBuf {
        let mut hasher = blake3::Hasher::new();
        hash_page(&mut hasher, b"page");
        let origin = ClusterLineage::new(ClusterId(u128::MAX));
        let summary = ErasureListSummary {
            id: log_position,
            lineage: (1..40).fold(origin, |lineage, id| lineage.with_descendant(ClusterId(id))),
            data_key_fingerprint: "d".repeat(16),
            placement_key_fingerprint: "p".repeat(64),
            created_ms: 1,
            log_position,
            erasures: 1,
            opt_outs: 0,
            entries_digest: 0,
            pages: 1,
            blake3: hasher.finalize().to_string(),
            extension: Some(ErasureListExtension {
                blocks: u64::MAX,
                take_downs: u64::MAX,
                erasure_pages: u64::MAX,
                active_collections: vec![ClusterId(0).to_string(); MAX_ACTIVE_COLLECTIONS],
            }),
        };
        let mut writer = ErasureListWriter::create(Arc::new(RealDisk), dir).unwrap();
        writer.write_page(b"page").unwrap();
        writer.finish(&ErasureListHeader::new(&key(), summary).unwrap()).unwrap()
    }

    fn read_list(bytes: &[u8]) -> Result<ErasureListSummary> {
        let mut reader = ErasureListReader::new(bytes)?;
        while reader.next_page()?.is_some() {}
        reader.header.verify(&key())?;
        Ok(reader.header.summary)
    }

    fn log_positions(dir: &Path) -> Vec<u64> {
        let names = RealDisk.list(dir).unwrap().into_iter().filter(|name| name.ends_with(FILE_EXTENSION));
        let lists = names.map(|name| read_list(&std::fs::read(dir.join(name)).unwrap()).unwrap());
        lists.map(|summary| summary.log_position).collect()
    }

    #[test]
    fn a_list_is_replaced_only_by_a_complete_and_newer_one() {
        let dir = tempfile::tempdir().unwrap();
        write_list(dir.path(), 5);
        write_list(dir.path(), 7);
        let mut unfinished = ErasureListWriter::create(Arc::new(RealDisk), dir.path()).unwrap();
        unfinished.write_page(b"half").unwrap();
        let second_writer = ErasureListWriter::create(Arc::new(RealDisk), dir.path());
        assert_eq!(second_writer.err().unwrap().kind(), io::ErrorKind::WouldBlock);
        drop(unfinished);
        assert_eq!(log_positions(dir.path()), [7]);

        write_list(dir.path(), 6);
        assert_eq!(log_positions(dir.path()), [7, 6]);
    }

    #[test]
    fn a_truncated_extended_or_altered_list_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let text = std::fs::read_to_string(write_list(dir.path(), 5)).unwrap();
        read_list(text.as_bytes()).unwrap();
        for damaged in [
            text[..text.len() - 1].to_owned(),
            text[..HEADER_BYTES].to_owned(),
            format!("{text}x"),
            format!("{}x", &text[..text.len() - 1]),
            text.replace("\"log_position\":5", "\"log_position\":9"),
        ] {
            assert_eq!(read_list(damaged.as_bytes()).unwrap_err().kind, ErrorKind::Corrupt);
        }
    }
}
