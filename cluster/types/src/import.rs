//! The register of imports: a file that came in by mistake is taken back by its number, long after it is gone itself.

use crate::error::{Error, Result};
use serde::{Deserialize, Serialize};

/// Imports that a cluster remembers, the newest. Events keep the numbers of older ones, and can still be taken back by them.
pub const IMPORTS_MAX: usize = 100;
/// Bytes of [`Import::source`].
pub const SOURCE_BYTES_MAX: usize = 512;

/// An import of files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Import {
    /// Counts from 1; 0 asks for the next one.
    pub number: u32,
    /// The command and its files, 1 to 512 bytes.
    pub source: String,
    /// Milliseconds since 1970, by the clock of the machine that imports.
    pub started_ms: i64,
    /// `None` while it runs, and for ever where it broke off.
    pub finished_ms: Option<i64>,
    /// Events that were kept.
    pub accepted: u64,
    /// Events that were there before.
    pub duplicate: u64,
    /// Events that were refused.
    pub rejected: u64,
    /// The time at which the import's events were retracted.
    pub undone_ms: Option<i64>,
}

impl Import {
    /// Checks the source.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn validate(&self) -> Result<()> {
        match self.source.len() {
            1..=SOURCE_BYTES_MAX => Ok(()),
            _ => Err(Error::invalid("source", format!("source must have 1 to {SOURCE_BYTES_MAX} bytes"))),
        }
    }
}
