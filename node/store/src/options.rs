//! Memory and disk limits of a node's state.

use crate::error::{Result, StoreError};
use serde::{Deserialize, Serialize};

/// The limits of a node's database, which all its shards share.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct StoreOptions {
    /// The size of the block cache.
    pub cache_bytes: u64,
    /// The size of one memtable (write buffer). Writes stall when five exist, one active and four being flushed.
    /// Readers of older states retain additional ones.
    pub memtable_bytes: u64,
    /// The limit on the database's own journal, at least 64 MiB. A start replays it, which takes about 2 s of CPU for
    /// 128 MiB.
    pub journal_bytes_max: u64,
    /// The number of threads that flush and compact. The first only flushes, and it spins while all others are
    /// compacting, so there should be more than the compactions that run at once, which can be four.
    pub worker_threads: usize,
    /// The maximum number of file descriptors that are kept open.
    pub files_max: usize,
}

impl Default for StoreOptions {
    fn default() -> Self {
        StoreOptions {
            cache_bytes: 64 << 20,
            memtable_bytes: 32 << 20,
            journal_bytes_max: 64 << 20,
            worker_threads: 6,
            files_max: 256,
        }
    }
}

impl StoreOptions {
    /// Checks that every setting is within its range. The error names the first one that is not.
    pub fn validate(&self) -> Result<()> {
        for (name, value, min) in [
            ("memtable_bytes", self.memtable_bytes, 1 << 20),
            ("journal_bytes_max", self.journal_bytes_max, 64 << 20),
            ("worker_threads", self.worker_threads as u64, 1),
            ("files_max", self.files_max as u64, 16),
        ] {
            if value < min {
                return Err(StoreError::InvalidOption(format!("store.{name} is {value}; must be at least {min}")));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_out_of_range_is_rejected_by_name() {
        assert!(StoreOptions::default().validate().is_ok());
        let error = StoreOptions { journal_bytes_max: 1, ..StoreOptions::default() }.validate().unwrap_err();
        assert!(error.to_string().starts_with("store.journal_bytes_max is 1"), "{error}");
    }
}
