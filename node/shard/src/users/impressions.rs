//! Adds impressions to the packed record of their list, and removes them from it.

use crate::layout::record::{BrowserUsage, EventRecord, decode};
use crate::state::view::{StateView, Transaction};
use crate::users::purge;
use bytes::Bytes;
use docent_types::command::UserOutcome;
use docent_types::event::EventOutcome;
use docent_types::packed_impressions::{MAX_PACKED_ITEMS, PackedItem};
use docent_types::{Error, Result};

/// What a report of impressions has changed.
pub(crate) enum ReportOutcome {
    /// `record` has only the new items, and `usage` is what they take of the browsers' quota.
    Added {
        record: Bytes,
        usage: BrowserUsage,
    },
    Unchanged(EventOutcome),
}

/// Adds to the record at `key` those items of `report` that it lacks and that were not deleted from it.
pub(crate) fn add_impressions(
    tx: &mut Transaction<'_>,
    key: Vec<u8>,
    report: &EventRecord<'_>,
    was_deleted: &dyn Fn(&PackedItem<'_>) -> bool,
) -> Result<ReportOutcome> {
    let rejection = |error| Ok(ReportOutcome::Unchanged(EventOutcome::Rejected(error)));
    let mut reported_items = match report.items() {
        Ok(items) => items,
        Err(error) => return rejection(error),
    };
    let reported_count = reported_items.len();
    reported_items.retain(|item| !was_deleted(item));
    // A deleted item is in the log again, whatever the outcome of the others.
    purge::record_removal(tx, reported_items.len() < reported_count, &UserOutcome::Done)?;
    if reported_items.is_empty() {
        return Ok(ReportOutcome::Unchanged(EventOutcome::Erased));
    }

    let stored_bytes = tx.get(&key)?;
    let stored = stored_bytes.as_ref().map(|bytes| decode::<EventRecord<'_>>("event", bytes)).transpose()?;
    let list = stored.as_ref().unwrap_or(report);
    if list.recommendation_id != report.recommendation_id {
        return rejection(Error::invalid(
            "recommendation_id",
            "another list of this user has an id with the same hash",
        ));
    }
    let mut items = if stored.is_some() { list.items()? } else { Vec::new() };
    let stored_count = items.len();
    let mut usage = BrowserUsage::default();
    for item in reported_items {
        if items.iter().all(|known| known.item_id != item.item_id) {
            usage += BrowserUsage::for_event(&list.with_item(&item)).unwrap_or_default();
            items.push(item);
        }
    }
    if items.len() > MAX_PACKED_ITEMS {
        let message = format!(
            "the list would have more than {MAX_PACKED_ITEMS} items in as many positions; send each item's position"
        );
        return rejection(Error::invalid("positions", message));
    }
    let Some(record) = list.encode_with_items(&items[stored_count..]) else {
        return Ok(ReportOutcome::Unchanged(EventOutcome::Duplicate));
    };
    put_items(tx, key, list, &items);
    Ok(ReportOutcome::Added { record, usage })
}

fn put_items<'a>(tx: &mut Transaction<'_>, key: Vec<u8>, list: &EventRecord<'a>, items: &[PackedItem<'a>]) {
    match list.encode_with_items(items) {
        Some(record) => tx.put(key, record),
        None => tx.delete(key),
    }
}

/// Where one event is stored.
pub(crate) struct EventLocation {
    key: Vec<u8>,
    /// The event's item, if the record is packed.
    packed_item_id: Option<String>,
}

impl EventLocation {
    /// Locates an event of the `record` at `key`.
    pub(crate) fn new(key: &[u8], record: &EventRecord<'_>, event: &EventRecord<'_>) -> EventLocation {
        EventLocation { key: key.to_vec(), packed_item_id: record.is_packed().then(|| event.item_id.to_owned()) }
    }

    /// Returns the key of the event's record.
    pub(crate) fn into_key(self) -> Vec<u8> {
        self.key
    }

    /// Deletes the event, and keeps the others of its record.
    pub(crate) fn delete(self, tx: &mut Transaction<'_>) -> Result<()> {
        let Some(item_id) = self.packed_item_id else {
            tx.delete(self.key);
            return Ok(());
        };
        let Some(bytes) = tx.get(&self.key)? else { return Ok(()) };
        let list: EventRecord<'_> = decode("event", &bytes)?;
        let mut items = list.items()?;
        items.retain(|item| item.item_id != item_id);
        put_items(tx, self.key, &list, &items);
        Ok(())
    }
}
