//! Reads and writes the event records that hold [all impressions of a list](docent_types::packed_impressions).

use crate::layout::record::{EventRecord, EventSequence, corruption_error};
use bytes::Bytes;
use docent_placement::hash::fingerprint;
use docent_types::Result;
use docent_types::event_source::BROWSER_MARK_KEY;
use docent_types::packed_impressions::{
    PACKED_ITEMS_KEY, PACKED_POSITION, PackedItem, decode_items, encode_items, stored_id,
};

impl<'a> EventRecord<'a> {
    /// Visits an ordinary record once, and a packed one once for each impression, in their order of arrival. An
    /// impression has the sequence of the event that added it, so several can have the same.
    ///
    /// # Errors
    /// `Corrupt` for malformed items, or the first error of `visit`.
    pub fn for_each_event(&self, mut visit: impl FnMut(&EventRecord<'_>) -> Result<()>) -> Result<()> {
        if !self.is_packed() {
            return visit(self);
        }
        self.items()?.iter().try_for_each(|item| visit(&self.with_item(item)))
    }

    /// Like [`EventRecord::for_each_event`], but with the events' ids and in their order. `record_id` is from the key.
    pub(crate) fn for_each_event_by_id(
        &self,
        record_id: &str,
        mut visit: impl FnMut(&str, &EventRecord<'_>) -> Result<()>,
    ) -> Result<()> {
        if !self.is_packed() {
            return visit(record_id, self);
        }
        let mut items = Vec::from_iter(self.items()?.into_iter().map(|item| (fingerprint(item.item_id), item)));
        items.sort_by_key(|(hash, _)| *hash);
        items.iter().try_for_each(|(hash, item)| visit(&stored_id(record_id, *hash), &self.with_item(item)))
    }

    pub(crate) fn is_packed(&self) -> bool {
        self.packed_text().is_some()
    }

    fn packed_text(&self) -> Option<&'a str> {
        if self.position == PACKED_POSITION { self.context_value(PACKED_ITEMS_KEY) } else { None }
    }

    fn context_value(&self, wanted_key: &str) -> Option<&'a str> {
        self.context.iter().find(|(key, _)| *key == wanted_key).map(|(_, value)| *value)
    }

    /// Returns the items of a packed record, or the one item of a single impression.
    pub(crate) fn items(&self) -> Result<Vec<PackedItem<'a>>> {
        let Some(text) = self.packed_text() else { return Ok(vec![self.own_item()]) };
        decode_items(self.own_item(), text).ok_or_else(|| corruption_error("the impressions of a list are malformed"))
    }

    fn own_item(&self) -> PackedItem<'a> {
        PackedItem {
            item_id: self.item_id,
            position: self.position.unwrap_or(0),
            timestamp_ms: self.timestamp_ms,
            log_index: self.sequence.log_index,
            offset: self.sequence.offset,
            browser_mark: self.context_value(BROWSER_MARK_KEY),
            import: self.import,
        }
    }

    /// Returns the impression of one item in this record's list.
    pub(crate) fn with_item(&self, item: &PackedItem<'a>) -> EventRecord<'a> {
        EventRecord {
            sequence: EventSequence { log_index: item.log_index, offset: item.offset },
            timestamp_ms: item.timestamp_ms,
            item_id: item.item_id,
            position: Some(item.position),
            context: Vec::from_iter(item.browser_mark.map(|mark| (BROWSER_MARK_KEY, mark))),
            import: item.import,
            ..*self
        }
    }

    /// Encodes a packed record of this record's list, or returns `None` without items. Its own fields are those of the
    /// newest item, so that expiry and erasure need not look inside.
    pub(crate) fn encode_with_items(&self, items: &[PackedItem<'a>]) -> Option<Bytes> {
        let newest = items.iter().max_by_key(|item| item.timestamp_ms)?;
        let text = encode_items(PackedItem { position: 0, ..*newest }, items);
        let mut record: EventRecord<'_> = self.with_item(newest);
        record.position = PACKED_POSITION;
        record.context.push((PACKED_ITEMS_KEY, text.as_str()));
        Some(record.encode())
    }
}
