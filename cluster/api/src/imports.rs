//! The list of past imports, the outcomes of an import's rows, and undoing an import.

use docent_types::import;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One run of `docent import`, or one upload of a file.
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
        let import::ImportEntry {
            number,
            source,
            started_ms,
            finished_ms,
            accepted,
            duplicate,
            rejected,
            undone_ms,
            ..
        } = import;
        Import { number, source, started_ms, finished_ms, accepted, duplicate, rejected, undone_ms }
    }
}

/// The most recent imports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ListImportsResponse {
    /// Imports by number, at most 100.
    pub imports: Vec<Import>,
}

/// Body of `POST /v1/imports:undo`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"number": 7})))]
pub struct UndoImportRequest {
    /// Number of the import, which may be older than all that `GET /v1/imports` lists.
    pub number: u32,
    /// `next_cursor` from the previous response. Absent in the first request.
    pub cursor: Option<String>,
    /// Count the events and items without changing them. It must be the same in all steps.
    #[serde(default)]
    pub dry_run: bool,
}

/// The state of undoing an import.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UndoImportProgress {
    /// `cursor` of the next request, which any node accepts. Absent after the last step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_cursor: Option<String>,
    pub counts: UndoCounts,
    /// In the last step, what becomes of the import's changes to the schema, and what stays of its events.
    pub notes: Vec<String>,
}

/// What the steps so far have undone. The work of a step that failed is not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UndoCounts {
    /// Events that the import had added.
    pub deleted_events: u64,
    /// Events that the import had replaced or removed, and that are as before again.
    pub restored_events: u64,
    /// The orders of those events.
    pub restored_orders: u64,
    /// Events of the import that stay, because another import has them too.
    pub kept_events: u64,
    /// Items that the import had created.
    pub deleted_items: u64,
    /// Items that have their values from before the import again.
    pub reverted_items: u64,
    /// Items that keep values which were written or confirmed after the import.
    pub changed_items: u64,
    /// Items that cannot be reverted, because too many later imports have changed them.
    pub expired_items: u64,
}

/// Numbers of the rows of one file, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ImportCounts {
    /// Stored durably.
    pub accepted: u64,
    /// Already stored.
    pub duplicate: u64,
    /// Dropped because the user has opted out of collection.
    pub not_collected: u64,
    /// Skipped because the item was deleted or the user erased.
    pub deleted: u64,
    /// Skipped because the event is older than its type's retention period.
    pub expired: u64,
    /// Rejected as invalid, by the reader or by the cluster.
    pub rejected: u64,
}

impl ImportCounts {
    /// Adds other counts to these.
    pub fn add(&mut self, other: ImportCounts) {
        self.accepted += other.accepted;
        self.duplicate += other.duplicate;
        self.not_collected += other.not_collected;
        self.deleted += other.deleted;
        self.expired += other.expired;
        self.rejected += other.rejected;
    }

    /// Returns the total over all outcomes.
    pub fn total(&self) -> u64 {
        self.accepted + self.duplicate + self.not_collected + self.deleted + self.expired + self.rejected
    }
}
