//! The mark by which a database connector finds the lines that it has stored.
//!
//! A query sees the present, so its lines need no revision. The mark takes that place in their context. Every release
//! reads it as an unknown revision, and another writer's state of the line replaces it.

use crate::context::UNDATED_KEY;
use crate::order_line::{ORDERED_MS_KEY, REVISION_KEY};
use std::collections::BTreeMap;

/// The most lines that one scan may remove.
pub const MAX_REMOVED_LINES: usize = 100_000;

/// Says which connector wrote a line last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectorMark {
    pub connector_id: u64,
    /// The connector's hash of the line. Unlike the event's ids, no merge and no change of owner alters it.
    pub line_key: u64,
}

impl ConnectorMark {
    /// Returns the mark of an event's context, if it has one.
    pub fn read(context: &BTreeMap<String, String>) -> Option<ConnectorMark> {
        ConnectorMark::parse(context.get(REVISION_KEY)?)
    }

    pub(crate) fn parse(revision: &str) -> Option<ConnectorMark> {
        let (connector_id, line_key) = revision.split_once('@')?;
        Some(ConnectorMark {
            connector_id: u64::from_str_radix(connector_id, 16).ok()?,
            line_key: u64::from_str_radix(line_key, 16).ok()?,
        })
    }

    /// Puts the mark into the context of a line's state.
    pub fn write(self, context: &mut BTreeMap<String, String>) {
        context.insert(REVISION_KEY.to_owned(), format!("{:x}@{:x}", self.connector_id, self.line_key));
    }
}

/// Returns the time that all states of a line share, which is that of its order, or 0 if that is unknown.
pub fn line_time_ms(context: &BTreeMap<String, String>, timestamp_ms: i64) -> i64 {
    if context.contains_key(UNDATED_KEY) {
        return 0;
    }
    context.get(ORDERED_MS_KEY).and_then(|text| text.parse().ok()).unwrap_or(timestamp_ms)
}
