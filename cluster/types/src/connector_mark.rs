//! The mark by which a database connector finds the lines that it has stored.
//!
//! A query sees the present, so its lines need no revision. The mark takes that place. It counts as an unknown
//! revision, and another writer's state of the line replaces it.

/// The most lines that one scan may remove.
pub const MAX_REMOVED_LINES: usize = 100_000;

/// Says which connector wrote a line last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ConnectorMark {
    pub connector_id: u64,
    /// The connector's hash of the line. Unlike the event's ids, no merge and no change of owner alters it.
    pub line_key: u64,
}
