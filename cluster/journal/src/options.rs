//! Settings of the journal.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::JournalError;

/// The smallest segment size. A smaller segment could not hold its header and a useful record.
const MIN_SEGMENT_BYTES: u64 = 4 * 1024;
/// The largest segment size. It is limited because recovery reads each segment into memory in full.
const MAX_SEGMENT_BYTES: u64 = 512 * 1024 * 1024;

/// Settings of one node's journal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JournalOptions {
    /// The directory of the segments. It is created if missing, and only one process can use it at a time.
    pub dir: PathBuf,
    /// The size at which a new segment is started, from 4 KiB to 512 MiB. A segment's last batch may exceed it.
    #[serde(default = "default_segment_bytes_max")]
    pub segment_bytes_max: u64,
    /// The number of writes that can be queued for the writer, at least 1. Further callers block.
    #[serde(default = "default_queue_records_max")]
    pub queue_records_max: usize,
    /// The size of the cache of recent entries, shared by all groups. Unwritten entries stay in memory even beyond it.
    #[serde(default = "default_cache_bytes_max")]
    pub cache_bytes_max: u64,
}

fn default_segment_bytes_max() -> u64 {
    64 * 1024 * 1024
}

fn default_queue_records_max() -> usize {
    4096
}

fn default_cache_bytes_max() -> u64 {
    64 * 1024 * 1024
}

impl JournalOptions {
    /// Returns the default settings for a journal in `dir`.
    pub fn new(dir: impl Into<PathBuf>) -> Self {
        Self {
            dir: dir.into(),
            segment_bytes_max: default_segment_bytes_max(),
            queue_records_max: default_queue_records_max(),
            cache_bytes_max: default_cache_bytes_max(),
        }
    }

    /// Checks the limits without touching the disk.
    ///
    /// # Errors
    /// `InvalidSetting` with the name of the first field that is out of range.
    pub fn validate(&self) -> Result<(), JournalError> {
        if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&self.segment_bytes_max) {
            return Err(JournalError::InvalidSetting { name: "segment_bytes_max", requirement: "4 KiB to 512 MiB" });
        }
        if self.queue_records_max == 0 {
            return Err(JournalError::InvalidSetting { name: "queue_records_max", requirement: "at least 1" });
        }
        Ok(())
    }
}
