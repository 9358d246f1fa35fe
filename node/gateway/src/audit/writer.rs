//! Appends the audit log's queues to their files, and rotates the files.

use super::AuditLog;
use docent_api::operations::AuditCategory;
use docent_runtime::disk::{Disk, DiskFile};
use docent_runtime::{BlockingExecutor, Platform};
use docent_types::{Error, Result};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The pause after a write, during which further records accumulate for the next one.
const WRITE_INTERVAL: Duration = Duration::from_millis(100);
/// The pause before a failed write is repeated.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The smallest size limit of a file. It is far more than a line takes, so every line fits into an empty file.
const MIN_FILE_BYTES: u64 = 64 << 10;
const MAX_FILES: u32 = 1_000;

/// The audit log. Administrative calls, accesses to personal data and refusals each have their own files.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AuditSettings {
    /// Directory of the audit log, which only this node may use; created with mode 0700. Defaults to `data_dir/audit`.
    pub dir: Option<PathBuf>,
    /// The size at which a file is rotated; at least 64 KiB.
    pub file_bytes_max: u64,
    /// The number of files that are kept for each kind of record, 2 to 1,000. A rotation deletes the oldest.
    pub files_max: u32,
}

impl Default for AuditSettings {
    fn default() -> Self {
        AuditSettings { dir: None, file_bytes_max: 8 << 20, files_max: 8 }
    }
}

impl AuditSettings {
    /// Checks the ranges of the values.
    ///
    /// # Errors
    /// `Invalid`, naming the offending key.
    pub fn validate(&self) -> Result<()> {
        if self.file_bytes_max < MIN_FILE_BYTES {
            let message = format!("audit.file_bytes_max must be at least {MIN_FILE_BYTES}");
            return Err(Error::invalid("audit.file_bytes_max", message));
        }
        if !(2..=MAX_FILES).contains(&self.files_max) {
            return Err(Error::invalid("audit.files_max", format!("audit.files_max must be 2 to {MAX_FILES}")));
        }
        Ok(())
    }
}

/// Writes the audit log of one gateway. Clones share their state.
#[derive(Clone)]
pub struct AuditWriter {
    log: Arc<AuditLog>,
    files: Arc<Mutex<[AuditFile; 3]>>,
    threads: BlockingExecutor,
}

impl AuditWriter {
    /// Creates the log's directory and a writer for it. `settings` must be valid.
    ///
    /// # Errors
    /// `Invalid` for the setting `audit.dir` if the directory cannot be created.
    pub fn open(
        log: Arc<AuditLog>,
        settings: &AuditSettings,
        data_dir: &Path,
        platform: &Platform,
    ) -> Result<AuditWriter> {
        // The default directory is created with the first record, so that a node can start on a full disk.
        if let Some(dir) = &settings.dir {
            platform.disk.create_private_dir(dir).map_err(|error| {
                Error::invalid("audit.dir", format!("cannot use audit directory {}: {error}", dir.display()))
            })?;
        }
        let dir = settings.dir.clone().unwrap_or_else(|| data_dir.join("audit"));
        let categories = AuditCategory::ALL;
        let files = categories.map(|category| AuditFile::new(platform.disk.clone(), &dir, category, settings));

        Ok(AuditWriter { log, files: Arc::new(Mutex::new(files)), threads: platform.threads })
    }

    /// Writes records as they arrive, and never returns. While the disk fails, records wait in their queues.
    pub async fn run(self) -> Result<()> {
        loop {
            self.log.has_records.notified().await;
            let mut has_failed = false;
            while let Err(error) = self.flush().await {
                if !has_failed {
                    tracing::info!(%error, "cannot write the audit log; keeping its records in memory and retrying");
                }
                has_failed = true;
                metrics::counter!("docent_audit_write_errors_total").increment(1);
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            tokio::time::sleep(WRITE_INTERVAL).await;
        }
    }

    /// Writes all queued records.
    ///
    /// # Errors
    /// The error of a file that could not be written. The other files are written nevertheless.
    pub async fn flush(&self) -> io::Result<()> {
        let writer = self.clone();
        let write_all = move || {
            let mut result = Ok(());
            for file in writer.files.lock().iter_mut() {
                if let Err(error) = file.flush(&writer.log) {
                    result = Err(error);
                }
            }
            result
        };
        self.threads.run_blocking(write_all).await?
    }
}

/// The current file of one category, `NAME.jsonl`, and its rotated files from `NAME.1.jsonl` on.
struct AuditFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    category: AuditCategory,
    file_bytes_max: u64,
    files_max: u32,
    /// Whole lines that have left the queue and have not been written yet.
    unwritten: Vec<u8>,
}

impl AuditFile {
    fn new(disk: Arc<dyn Disk>, dir: &Path, category: AuditCategory, settings: &AuditSettings) -> AuditFile {
        AuditFile {
            disk,
            dir: dir.to_owned(),
            category,
            file_bytes_max: settings.file_bytes_max,
            files_max: settings.files_max,
            unwritten: Vec::new(),
        }
    }

    fn flush(&mut self, log: &AuditLog) -> io::Result<()> {
        // Lines from a failed attempt come first. Until they are written, new records stay in the bounded queue.
        self.write_unwritten()?;
        self.unwritten = log.take_lines(self.category);
        self.write_unwritten()
    }

    fn write_unwritten(&mut self) -> io::Result<()> {
        while !self.unwritten.is_empty() {
            // The file is opened for each write, so that an operator may move it away at any time.
            let file = self.open_current()?;
            let size = end_torn_line(&*file)?;
            let free_bytes = usize::try_from(self.file_bytes_max.saturating_sub(size)).unwrap_or(usize::MAX);
            let fitting = &self.unwritten[..free_bytes.min(self.unwritten.len())];
            let Some(last_newline) = fitting.iter().rposition(|byte| *byte == b'\n') else {
                self.rotate()?;
                continue;
            };
            file.write_at(&fitting[..=last_newline], size)?;
            self.unwritten.drain(..=last_newline);
            // Strangers can cause refusals, so those must not cause syncs that compete with the journal's.
            if self.category != AuditCategory::Refusals {
                file.sync()?;
            }
        }
        Ok(())
    }

    fn open_current(&self) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path(0);
        match self.disk.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.disk.create_private_dir(&self.dir)?;
                let file = self.disk.create(&path)?;
                self.disk.sync_dir(&self.dir)?;
                Ok(file)
            }
            result => result,
        }
    }

    /// Moves each file to the next number, which replaces the oldest one.
    fn rotate(&self) -> io::Result<()> {
        for number in (1..self.files_max).rev() {
            match self.disk.rename(&self.path(number - 1), &self.path(number)) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        tracing::info!(file = self.category.name(), files_kept = self.files_max, "rotated a file of the audit log");
        Ok(())
    }

    fn path(&self, number: u32) -> PathBuf {
        let name = self.category.name();
        self.dir.join(if number == 0 { format!("{name}.jsonl") } else { format!("{name}.{number}.jsonl") })
    }
}

/// Ends a line that a crash or a full disk has cut short, so that it does not spoil the next one. Returns the file's
/// size.
fn end_torn_line(file: &dyn DiskFile) -> io::Result<u64> {
    let size = file.size()?;
    let mut last_byte = *b"\n";
    file.read_at(&mut last_byte, size.saturating_sub(1))?;
    if last_byte == *b"\n" {
        return Ok(size);
    }
    file.write_at(b"\n", size)?;
    Ok(size + 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::{AuditRecord, REFUSAL_BURST};
    use docent_api::operations::Operation;
    use docent_runtime::clock::ManualClock;
    use docent_runtime::disk::MemDisk;
    use docent_types::NodeId;
    use serde_json::Value;

    const SETTINGS: AuditSettings = AuditSettings { dir: None, file_bytes_max: MIN_FILE_BYTES, files_max: 2 };

    fn record() -> AuditRecord {
        AuditRecord {
            key: None,
            person: None,
            collection: None,
            operation: Some(Operation::RevokeKey),
            result: "ok",
            peer: None,
            target_key: None,
        }
    }

    fn read_lines(disk: &MemDisk, name: &str) -> Vec<String> {
        let file = disk.open(&Path::new("/audit").join(name)).unwrap();
        let mut bytes = vec![0; file.size().unwrap() as usize];
        assert!(bytes.len() as u64 <= MIN_FILE_BYTES);
        file.read_at(&mut bytes, 0).unwrap();
        String::from_utf8(bytes).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_flood_of_refusals_is_bounded_and_counted_and_displaces_no_administrative_record() {
        let disk = MemDisk::new();
        let log = AuditLog::new(NodeId(101), Arc::new(ManualClock::starting_at(0)));
        for _ in 0..REFUSAL_BURST + 77 {
            log.record(AuditCategory::Refusals, record());
        }
        log.record(AuditCategory::Administration, record());
        for category in [AuditCategory::Administration, AuditCategory::Refusals] {
            AuditFile::new(Arc::new(disk.clone()), Path::new("/audit"), category, &SETTINGS).flush(&log).unwrap();
        }

        let names = disk.list(Path::new("/audit")).unwrap();
        assert_eq!(names, ["administration.jsonl", "refusals.1.jsonl", "refusals.jsonl"]);
        assert_eq!(read_lines(&disk, "administration.jsonl").len(), 1);
        assert!(read_lines(&disk, "refusals.1.jsonl").iter().all(|line| serde_json::from_str::<Value>(line).is_ok()));
        assert!(read_lines(&disk, "refusals.jsonl").last().unwrap().contains("\"dropped\":77"));
    }

    #[test]
    fn a_torn_line_does_not_spoil_the_next_record() {
        let disk = MemDisk::new();
        let log = AuditLog::new(NodeId(101), Arc::new(ManualClock::starting_at(0)));
        let mut file = AuditFile::new(Arc::new(disk.clone()), Path::new("/audit"), AuditCategory::Refusals, &SETTINGS);
        file.open_current().unwrap().write_at(b"{\"time", 0).unwrap();
        log.record(AuditCategory::Refusals, record());
        file.flush(&log).unwrap();
        let line: Value = serde_json::from_str(&read_lines(&disk, "refusals.jsonl")[1]).unwrap();
        assert_eq!(line["operation"], "revoke_key");
        assert_eq!(line["time"], "1970-01-01T00:00:00Z");
    }
}
