//! The list of past imports.

use docent_types::import;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One run of `docent import`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Import {
    /// Number of the import, counted from 1. `docent imports undo NUMBER` reverts it.
    pub number: u32,
    /// The command and its files.
    pub source: String,
    /// Start time in milliseconds since 1970, by the clock of the importing machine.
    pub started_ms: i64,
    /// End time in milliseconds since 1970. Absent if the import is still running or was interrupted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_ms: Option<i64>,
    /// Number of events and items that were stored.
    pub accepted: u64,
    /// Number of events that were already stored.
    pub duplicate: u64,
    /// Number of events and items that were rejected.
    pub rejected: u64,
    /// Time at which the import was undone, in milliseconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undone_ms: Option<i64>,
}

impl From<import::ImportEntry> for Import {
    fn from(import: import::ImportEntry) -> Import {
        let import::ImportEntry { number, source, started_ms, finished_ms, accepted, duplicate, rejected, undone_ms } =
            import;
        Import { number, source, started_ms, finished_ms, accepted, duplicate, rejected, undone_ms }
    }
}

/// The most recent imports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListImportsResponse {
    /// Imports by number, at most 100.
    pub imports: Vec<Import>,
}
