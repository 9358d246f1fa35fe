//! Writes a cluster's erasure list to the folder of its backups, so that concurrent writers lose no entry.
//!
//! A list may replace another only if it was read from the cluster after that one was complete. In a directory, a lock
//! ensures this. A bucket has no locks, so there each list is a new object, `CLUSTER-ID.erasures`, and its writer
//! removes only lists that existed before it began. Concurrent writers leave one list each. A restore applies all of
//! them, and the next writer removes them.

use crate::location::{Location, StoredFile, temporary_file_error};
use crate::writer::{FilePurpose, FileWriter};
use docent_runtime::disk::{Disk, RealDisk};
use docent_security::erasure_list::{
    ErasureListHeader, ErasureListReader, ErasureListSummary, ErasureListWriter, FILE_EXTENSION, supersedes,
};
use docent_types::ClusterId;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use tempfile::TempDir;

/// Lists the erasure lists of all clusters in a folder, sorted by name.
pub fn find_lists(folder: &Location) -> io::Result<Vec<StoredFile>> {
    let ending = format!(".{FILE_EXTENSION}");
    let mut files = folder.list_files()?;
    files.retain(|file| file.location.name().ends_with(&ending));
    Ok(files)
}

/// Returns the clusters that have a list in a folder, judging by the names of the files.
pub fn find_list_owners(folder: &Location) -> io::Result<BTreeSet<ClusterId>> {
    let names = find_lists(folder)?.into_iter().map(|file| file.location.name());
    Ok(names.filter_map(|name| name.split(['-', '.']).next()?.parse().ok()).collect())
}

/// Writes one erasure list to a directory or a bucket. Create it before requesting the list from the cluster.
pub struct ErasureListPublisher {
    writer: ErasureListWriter,
    upload: Option<PendingUpload>,
}

/// The result of [`ErasureListPublisher::finish`].
#[derive(Debug)]
pub struct PublishedList {
    pub location: Location,
    /// One sentence for each outdated list that could not be removed. Such a list does no harm to a restore.
    pub warnings: Vec<String>,
}

struct PendingUpload {
    folder: Location,
    /// The lists that were complete before this one was requested.
    earlier_lists: Vec<StoredFile>,
    /// The list is assembled here, because its header is the first part of the file but the last to arrive.
    _temporary_dir: TempDir,
}

impl ErasureListPublisher {
    /// Starts a list in `folder`. A local folder must exist, and is written through `disk`.
    ///
    /// # Errors
    /// `WouldBlock` while another list is being written to a local folder.
    pub fn create(disk: Arc<dyn Disk>, folder: &Location) -> io::Result<ErasureListPublisher> {
        if let Location::Local(dir) = folder {
            return Ok(ErasureListPublisher { writer: ErasureListWriter::create(disk, dir)?, upload: None });
        }
        let earlier_lists = find_lists(folder)?;
        let temporary_dir = tempfile::tempdir().map_err(temporary_file_error)?;
        let writer = ErasureListWriter::create(Arc::new(RealDisk), temporary_dir.path())?;
        let upload = PendingUpload { folder: folder.clone(), earlier_lists, _temporary_dir: temporary_dir };
        Ok(ErasureListPublisher { writer, upload: Some(upload) })
    }

    /// Appends a sealed page.
    pub fn write_page(&mut self, page: &[u8]) -> io::Result<()> {
        self.writer.write_page(page)
    }

    /// Publishes the list, and removes the lists that it makes unnecessary.
    pub fn finish(self, header: &ErasureListHeader) -> io::Result<PublishedList> {
        let path = self.writer.finish(header)?;
        match self.upload {
            Some(upload) => upload.publish(&path, &header.summary),
            None => Ok(PublishedList { location: Location::Local(path), warnings: Vec::new() }),
        }
    }
}

impl PendingUpload {
    fn publish(self, assembled_list: &Path, summary: &ErasureListSummary) -> io::Result<PublishedList> {
        let cluster = summary.lineage.latest().to_string();
        let location = self.folder.join(&format!("{cluster}-{}.{FILE_EXTENSION}", summary.id));
        let mut writer = FileWriter::create(&location, FilePurpose::Export)?;
        io::copy(&mut File::open(assembled_list)?, &mut writer)?;
        writer.finish()?;

        let mut warnings = Vec::new();
        for earlier in self.earlier_lists.iter().filter(|list| list.location.name().starts_with(&cluster)) {
            if let Err(error) = remove_if_superseded(earlier, summary) {
                warnings.push(format!("cannot remove the earlier erasure list {}: {error}", earlier.location));
            }
        }
        Ok(PublishedList { location, warnings })
    }
}

/// Removes an earlier list of the same cluster, unless it may have entries that the new one lacks.
fn remove_if_superseded(earlier: &StoredFile, new: &ErasureListSummary) -> io::Result<()> {
    match ErasureListReader::new(earlier.open()?) {
        Ok(reader) if supersedes(new, &reader.header.summary) => earlier.location.remove_file(),
        Ok(_) => Ok(()),
        // A concurrent writer has removed it.
        Err(_) if earlier.location.find_file()?.is_none() => Ok(()),
        Err(error) => Err(io::Error::new(ErrorKind::InvalidData, error.message)),
    }
}
