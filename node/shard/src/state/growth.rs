//! Measures what records and commands add to a collection's stored bytes.

use crate::layout::key::{self, RecordKind};
use crate::{StateView, WriteBatch};
use docent_types::event_block::BlockSummary;
use docent_types::{Result, legacy};

/// How a command changes the items, the rows of stores and the block lists. Records that expire are not counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordGrowth {
    /// The added bytes of keys and values, less the removed ones.
    pub bytes: i64,
    pub has_new_item: bool,
}

impl RecordGrowth {
    /// Measures the writes of `batch` against the state on which they were made.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn measure(view: &dyn StateView, batch: &WriteBatch) -> Result<RecordGrowth> {
        let mut growth = RecordGrowth::default();
        for (key, value) in batch.iter() {
            let kind = key::parse(key).map(|parsed| parsed.kind);
            if !matches!(kind, Some(RecordKind::Item | RecordKind::StoreRow | RecordKind::Blocks)) {
                continue;
            }
            let old_value = view.get(key)?;
            growth.has_new_item |= kind == Some(RecordKind::Item) && old_value.is_none() && value.is_some();
            growth.bytes += value.map_or(0, |value| key.len() + value.len()) as i64;
            growth.bytes -= old_value.map_or(0, |value| key.len() + value.len()) as i64;
        }
        Ok(growth)
    }
}

/// Returns the bytes of a record that a page can multiply: its share of the events, and served lists and enrollments,
/// which do not record who has asked for them.
pub fn bytes_charged_to_browsers(key: &[u8], value: &[u8]) -> usize {
    let bytes = key.len() + value.len();
    match key::parse(key).map(|parsed| parsed.kind) {
        Some(RecordKind::Event) if legacy::is_flat_record(value) => {
            bytes * usize::from(legacy::decode_record("", value).is_ok_and(|event| event.is_from_browser()))
        }
        Some(RecordKind::Event) => {
            let Ok(block) = BlockSummary::parse(value) else { return 0 };
            bytes * block.browser_event_count().unwrap_or(0) / block.event_count().max(1)
        }
        Some(RecordKind::StoredRecommendation | RecordKind::RecommendationWindow | RecordKind::Enrollments) => bytes,
        _ => 0,
    }
}
