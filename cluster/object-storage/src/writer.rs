//! Writes a file that appears under its name only when it is complete.
//!
//! A local file is written as `NAME.partial` and renamed. An object appears at once anyway, when its single request or
//! its multipart upload ends.

use crate::bucket::{BackgroundRequest, ObjectLocation, block_on, run_request};
use crate::errors::translate_error;
use crate::location::Location;
use docent_runtime::disk::durable;
use object_store::PutPayload;
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The size of the first parts of an upload. A smaller object is sent in one request.
const MIN_PART_BYTES: usize = 8 << 20;
/// S3 takes 10,000 parts. Doubling their size after this many allows objects of nearly 500 GiB.
const PARTS_PER_SIZE: usize = 2_000;
const MAX_PARTS: usize = 10_000;
const MAX_PARTS_IN_FLIGHT: usize = 2;
/// An upload is often aborted because the server is down, and its error should then not wait for all retries.
const ABORT_TIMEOUT: Duration = Duration::from_secs(15);
/// The ending of the object that holds the id of the running upload of another one.
const UPLOAD_RECORD_SUFFIX: &str = ".upload";
const MAX_UPLOAD_ID_BYTES: u64 = 4_096;

/// What a file is written for, which decides how it is uploaded. A local file is always private to its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FilePurpose {
    /// Nothing but the object is written to a bucket.
    Export,
    /// While an object is uploaded in parts, `NAME.upload` holds the upload's id.
    /// [`Location::remove_folder_with_files`] can then abort the upload even if its writer was killed.
    Backup,
}

/// An unbuffered writer of a new file, which replaces any file of the same name in [`FileWriter::finish`]. If it is
/// dropped before that, everything that it has written is removed.
pub struct FileWriter(WriterKind);

enum WriterKind {
    Local(LocalWriter),
    Bucket(ObjectWriter),
}

impl FileWriter {
    /// Starts a file.
    ///
    /// # Errors
    /// A local file cannot be created, or the bucket cannot be reached with the given settings.
    pub fn create(location: &Location, purpose: FilePurpose) -> io::Result<FileWriter> {
        let kind = match location {
            Location::Local(path) => WriterKind::Local(LocalWriter::create(path)?),
            Location::Bucket(object) => WriterKind::Bucket(ObjectWriter::create(object, purpose)?),
        };
        Ok(FileWriter(kind))
    }

    /// Makes the file durable and gives it its name.
    pub fn finish(self) -> io::Result<()> {
        match self.0 {
            WriterKind::Local(writer) => writer.finish(),
            WriterKind::Bucket(writer) => writer.finish(),
        }
    }
}

impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.0 {
            WriterKind::Local(writer) => writer.file.write(bytes),
            WriterKind::Bucket(writer) => writer.write(bytes),
        }
    }

    /// Does nothing, because no byte can be read before the file is finished.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct LocalWriter {
    file: File,
    partial_path: PathBuf,
    final_path: PathBuf,
    is_complete: bool,
}

impl LocalWriter {
    fn create(path: &Path) -> io::Result<LocalWriter> {
        let mut partial_path = path.as_os_str().to_owned();
        partial_path.push(".partial");
        // A file that is left from an earlier attempt would keep its permissions, and a link would be followed.
        Location::Local(PathBuf::from(&partial_path)).remove_file()?;
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&partial_path)?;
        Ok(LocalWriter { file, partial_path: partial_path.into(), final_path: path.to_owned(), is_complete: false })
    }

    fn finish(mut self) -> io::Result<()> {
        // Without the sync, a power loss could leave a truncated file under the final name.
        self.file.sync_all()?;
        // If the rename fails, the complete data stays under its temporary name.
        self.is_complete = true;
        std::fs::rename(&self.partial_path, &self.final_path)?;
        durable::sync_name(&self.final_path)
    }
}

impl Drop for LocalWriter {
    fn drop(&mut self) {
        if !self.is_complete {
            // Ignore a failure: the error that caused this cleanup is the one to report.
            let _ = std::fs::remove_file(&self.partial_path);
        }
    }
}

struct ObjectWriter {
    object: ObjectLocation,
    purpose: FilePurpose,
    /// The bytes of the next part.
    buffer: Vec<u8>,
    /// The id of the multipart upload, from the first full part until the upload is complete.
    upload_id: Option<String>,
    finished_parts: Vec<PartId>,
    parts_in_flight: VecDeque<BackgroundRequest<PartId>>,
    /// Set once a part is lost. The object would have a gap, so it must never be completed.
    has_failed: bool,
}

impl ObjectWriter {
    fn create(object: &ObjectLocation, purpose: FilePurpose) -> io::Result<ObjectWriter> {
        if object.is_prefix() {
            return Err(io::Error::new(ErrorKind::InvalidInput, "it is a folder; add the name of a file"));
        }
        // Connect now, so that wrong settings are reported before the caller has produced the content.
        object.client()?;
        Ok(ObjectWriter {
            object: object.clone(),
            purpose,
            buffer: Vec::new(),
            upload_id: None,
            finished_parts: Vec::new(),
            parts_in_flight: VecDeque::new(),
            has_failed: false,
        })
    }

    fn part_count(&self) -> usize {
        self.finished_parts.len() + self.parts_in_flight.len()
    }

    fn part_bytes(&self) -> usize {
        MIN_PART_BYTES << (self.part_count() / PARTS_PER_SIZE)
    }

    fn check_not_failed(&self) -> io::Result<()> {
        if self.has_failed { Err(io::Error::other("an earlier part of the upload has failed")) } else { Ok(()) }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check_not_failed()?;
        if self.buffer.len() == self.part_bytes() {
            self.send_part().inspect_err(|_| self.has_failed = true)?;
        }
        let length = bytes.len().min(self.part_bytes() - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn upload_record(&self) -> ObjectLocation {
        self.object.parent().join(&format!("{}{UPLOAD_RECORD_SUFFIX}", self.object.name()))
    }

    /// Returns the id of the multipart upload, and starts it on the first call.
    fn start_upload(&mut self) -> io::Result<String> {
        if let Some(id) = &self.upload_id {
            return Ok(id.clone());
        }
        let key = &self.object.object_key()?;
        let create = |client: AmazonS3| async move { client.create_multipart(key).await };
        let id = run_request(self.object.bucket_client()?.upload(create))?;
        self.upload_id = Some(id.clone());
        if self.purpose == FilePurpose::Backup {
            self.upload_record().put(id.clone().into())?;
        }
        Ok(id)
    }

    fn send_part(&mut self) -> io::Result<()> {
        let index = self.part_count();
        if index == MAX_PARTS {
            return Err(io::Error::other("the file is too large for one object"));
        }
        let id = self.start_upload()?;
        self.wait_for_parts(MAX_PARTS_IN_FLIGHT - 1)?;
        let bucket_client = self.object.bucket_client()?;
        let key = self.object.object_key()?;
        let part = PutPayload::from(std::mem::take(&mut self.buffer));
        let put_part = move |client: AmazonS3| {
            let (key, id, part) = (key.clone(), id.clone(), part.clone());
            async move { client.put_part(&key, &id, index, part).await }
        };
        let request = BackgroundRequest::start(async move { bucket_client.upload(put_part).await })?;
        self.parts_in_flight.push_back(request);
        Ok(())
    }

    fn wait_for_parts(&mut self, max_in_flight: usize) -> io::Result<()> {
        while self.parts_in_flight.len() > max_in_flight
            && let Some(request) = self.parts_in_flight.pop_front()
        {
            self.finished_parts.push(request.wait()?);
        }
        Ok(())
    }

    fn finish(mut self) -> io::Result<()> {
        self.check_not_failed()?;
        let Some(id) = self.upload_id.clone() else { return self.object.put(std::mem::take(&mut self.buffer).into()) };
        if !self.buffer.is_empty() {
            self.send_part()?;
        }
        self.wait_for_parts(0)?;
        let parts = std::mem::take(&mut self.finished_parts);
        run_request(self.object.client()?.complete_multipart(&self.object.object_key()?, &id, parts))?;
        self.upload_id = None;
        self.remove_upload_record();
        Ok(())
    }

    fn remove_upload_record(&self) {
        if self.purpose == FilePurpose::Backup {
            // The credentials need not allow deletions. A record that stays is removed together with its folder.
            let _ = self.upload_record().delete();
        }
    }
}

impl Drop for ObjectWriter {
    fn drop(&mut self) {
        self.parts_in_flight.clear();
        // Ignore a failure: the error that caused this cleanup is the one to report.
        if let Some(id) = self.upload_id.take()
            && abort_upload(&self.object, &id).is_ok()
        {
            self.remove_upload_record();
        }
    }
}

/// Discards the parts of a multipart upload, unless it has ended already.
fn abort_upload(object: &ObjectLocation, id: &str) -> io::Result<()> {
    let client = object.client()?;
    let key = object.object_key()?;
    let id = id.to_owned();
    let request = client.abort_multipart(&key, &id);
    match block_on(async { tokio::time::timeout(ABORT_TIMEOUT, request).await?.map_err(translate_error) }) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// If `file` is the record of an upload, aborts that upload. See [`FilePurpose::Backup`].
pub(crate) fn abort_recorded_upload(file: &Location) -> io::Result<()> {
    let Location::Bucket(record) = file else { return Ok(()) };
    let Some(name) = record.name().strip_suffix(UPLOAD_RECORD_SUFFIX) else { return Ok(()) };
    let id = file.read_up_to(MAX_UPLOAD_ID_BYTES)?;
    abort_upload(&record.parent().join(name), &String::from_utf8_lossy(&id))
}
