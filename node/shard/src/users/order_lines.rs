//! Replaces or removes the event of an order line when the line's next state arrives.

use crate::layout::record::{EventRecord, decode};
use crate::state::view::{StateView, Transaction};
use crate::users::state_machine::extend_later_imports;
use docent_types::Result;
use docent_types::context::UNDATED_KEY;
use docent_types::event::EventOutcome;
use docent_types::event_source::LATER_IMPORTS_KEY;
use docent_types::order_line::{
    MOVED_TO_OTHER_USER, NO_PRODUCT_ID_KEY, ORDERED_MS_KEY, PRODUCT_KEY, REMOVED_KEY, REPLACEMENT_RULES_KEY,
    REVISION_KEY, UNKNOWN_PRODUCT_ID,
};

/// What an event's context says about the order line whose state it is.
#[derive(Clone, Copy)]
pub(crate) struct LineState {
    /// The time of the line's last change, in milliseconds since 1970.
    pub(crate) revision_ms: Option<i64>,
    /// The time that is compared with an erasure: that of the order, or 0 if the line cannot show that it is newer.
    pub(crate) ordered_ms: i64,
    pub(crate) is_removed: bool,
    /// Whether the line is removed because it now belongs to another user.
    pub(crate) is_moved: bool,
    /// Whether the line has lost its product id, and keeps the item that it had.
    keeps_item: bool,
}

impl LineState {
    /// Returns `None` for an ordinary event.
    pub(crate) fn read(context: &[(&str, &str)], timestamp_ms: i64) -> Option<LineState> {
        let revision_ms = find_entry(context, REVISION_KEY)?.parse().ok();
        let removal = find_entry(context, REMOVED_KEY);
        Some(LineState {
            revision_ms,
            ordered_ms: source_time_ms(context, timestamp_ms),
            is_removed: removal.is_some(),
            is_moved: removal == Some(MOVED_TO_OTHER_USER),
            keeps_item: find_entry(context, NO_PRODUCT_ID_KEY).is_some()
                && find_entry(context, REPLACEMENT_RULES_KEY).is_some(),
        })
    }

    /// Applies this state to the event that is stored at `key`. Returns `None` if `event` is to be added as a new one.
    pub(crate) fn apply(
        self,
        tx: &mut Transaction<'_>,
        key: &[u8],
        event: &EventRecord<'_>,
        may_collect: bool,
    ) -> Result<Option<EventOutcome>> {
        let Some(stored_bytes) = tx.get(key)? else { return Ok(self.is_removed.then_some(EventOutcome::Duplicate)) };
        let stored: EventRecord<'_> = decode("event", &stored_bytes)?;
        let is_outdated = self.revision_ms.is_some() && self.revision_ms < find_time(&stored.context, REVISION_KEY);
        if self.is_removed {
            if is_outdated {
                return Ok(Some(EventOutcome::Duplicate));
            }
            tx.delete(key.to_vec());
            return Ok(Some(EventOutcome::Accepted));
        }

        let revised = if is_outdated { stored.clone() } else { revise(&stored, event, self.keeps_item) };
        let is_changed = without_bookkeeping(&revised) != without_bookkeeping(&stored);
        if is_changed && !may_collect {
            return Ok(Some(EventOutcome::NotCollected));
        }
        let import_number = event.import.map(|number| number.to_string());
        let repetition = event.clone().with_later_imports(import_number.as_deref());
        let later_imports = extend_later_imports(&stored, &repetition);
        let revised = revised.with_later_imports(later_imports.as_deref().or(stored.later_imports()));
        if revised != stored {
            tx.put(key.to_vec(), revised.encode());
        }
        Ok(Some(if is_changed { EventOutcome::Accepted } else { EventOutcome::Duplicate }))
    }
}

/// Returns when an event, or the order that it takes back, happened according to its source. It is 0 for a row without
/// a time, which gets a later one whenever it is read.
pub(crate) fn source_time_ms(context: &[(&str, &str)], timestamp_ms: i64) -> i64 {
    let own_time_ms = if find_entry(context, UNDATED_KEY).is_some() { 0 } else { timestamp_ms };
    find_time(context, ORDERED_MS_KEY).unwrap_or(own_time_ms).min(own_time_ms)
}

/// Returns `event` with what only the stored one knows. Its context is not sorted.
fn revise<'a>(stored: &EventRecord<'a>, event: &EventRecord<'a>, keeps_item: bool) -> EventRecord<'a> {
    // The event keeps its first import, so that undoing the correcting one does not delete it.
    let mut revised = EventRecord { import: stored.import, sequence: stored.sequence, ..event.clone() };
    if find_entry(&event.context, UNDATED_KEY).is_some() {
        revised.timestamp_ms = stored.timestamp_ms;
    }
    // A product that was renamed, or whose catalog the sender may not read, stays with the item that it once found.
    let is_unmatched = find_entry(&event.context, PRODUCT_KEY).is_none();
    if is_unmatched && find_entry(&stored.context, PRODUCT_KEY) == Some(event.item_id) {
        revised.item_id = stored.item_id;
        revised.context.push((PRODUCT_KEY, event.item_id));
    }
    // A line that never had a product id follows its SKU or title for as long as it has one.
    let had_product_id = find_entry(&stored.context, NO_PRODUCT_ID_KEY).is_none();
    if keeps_item && (event.item_id == UNKNOWN_PRODUCT_ID || had_product_id) {
        revised.item_id = stored.item_id;
        // Any other line needs the entry to be matched with its copies by price.
        if had_product_id {
            revised.context.retain(|(key, _)| *key != NO_PRODUCT_ID_KEY);
        }
    }
    if revised.recommendation_id.is_none() && revised.item_id == stored.item_id {
        revised.recommendation_id = stored.recommendation_id;
        revised.position = stored.position;
    }
    revised
}

fn without_bookkeeping<'a>(event: &EventRecord<'a>) -> EventRecord<'a> {
    let mut content = event.clone();
    content.context.retain(|(key, _)| ![REVISION_KEY, PRODUCT_KEY, LATER_IMPORTS_KEY].contains(key));
    content
}

/// Returns the value of an entry of a context.
pub fn find_entry<'a>(context: &[(&'a str, &'a str)], wanted: &str) -> Option<&'a str> {
    context.iter().find(|(key, _)| *key == wanted).map(|(_, value)| *value)
}

/// Returns the entry of a context that holds a time in milliseconds since 1970.
pub fn find_time(context: &[(&str, &str)], key: &str) -> Option<i64> {
    find_entry(context, key)?.parse().ok()
}
