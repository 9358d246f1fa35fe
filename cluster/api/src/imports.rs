//! The register of imports.

use crate::endpoint::Endpoint;
use docent_types::import;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Import of files by `docent import`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Import {
    /// Number, from 1. `docent imports undo NUMBER` undoes it.
    pub number: u32,
    /// The command and its files.
    pub source: String,
    /// Milliseconds since 1970 when it began, by the clock of the machine that imported.
    pub started_ms: i64,
    /// Milliseconds since 1970 when it ended; absent while it runs, and for ever where it broke off.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub finished_ms: Option<i64>,
    /// Number of events and items that were kept.
    pub accepted: u64,
    /// Number of events that were there before.
    pub duplicate: u64,
    /// Number of events and items that were refused.
    pub rejected: u64,
    /// Milliseconds since 1970 when it was undone.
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

/// The newest imports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListImportsResponse {
    /// Imports by number, at most 100.
    pub imports: Vec<Import>,
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/imports", "get_imports", "List the newest imports")
            .json_response::<ListImportsResponse>("The imports"),
    ]
}
