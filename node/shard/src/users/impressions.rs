//! Adds impressions to the record of their list, and removes single events, which may be impressions.

use crate::events::{EventSlot, Placement, UserEvents};
use crate::layout::record::BrowserUsage;
use crate::state::view::Transaction;
use docent_types::event::{EventOutcome, Impression};
use docent_types::event_record::EventRecord;
use docent_types::packed_impressions::MAX_PACKED_ITEMS;
use docent_types::{Error, Result};

/// What a report of impressions has changed.
pub(crate) enum ReportOutcome<'a> {
    /// `record` has only the new items, and `usage` is what they take of the browsers' quota.
    Added {
        record: Box<EventRecord<'a>>,
        usage: BrowserUsage,
    },
    Unchanged(EventOutcome),
}

/// Adds to the record in `slot` those of `reported` that it lacks. `report` has the fields of their list, and its id.
pub(crate) fn add_impressions<'a>(
    slot: &mut EventSlot<'a>,
    report: &EventRecord<'a>,
    reported: Vec<Impression<&'a str>>,
) -> ReportOutcome<'a> {
    let rejection = |field, message| ReportOutcome::Unchanged(EventOutcome::Rejected(Error::invalid(field, message)));
    if report.position == Some(0) {
        return rejection("positions", "the impressions of a list are malformed".to_owned());
    }
    let list = slot.get().unwrap_or(report);
    if list.recommendation_id != report.recommendation_id {
        return rejection("recommendation_id", "another list of this user has an id with the same hash".to_owned());
    }

    let mut impressions = slot.get().map(EventRecord::impressions).unwrap_or_default();
    let stored_count = impressions.len();
    let mut usage = BrowserUsage::default();
    for seen in reported {
        if impressions.iter().all(|known| known.item_id != seen.item_id) {
            usage += BrowserUsage::for_event(&list.with_impression(&seen)).unwrap_or_default();
            impressions.push(seen);
        }
    }
    if impressions.len() > MAX_PACKED_ITEMS {
        let message = format!(
            "the list would have more than {MAX_PACKED_ITEMS} items in as many positions; send each item's position"
        );
        return rejection("positions", message);
    }
    let Some(record) = list.with_impressions(impressions[stored_count..].to_vec()) else {
        return ReportOutcome::Unchanged(EventOutcome::Duplicate);
    };
    let whole_list = list.with_impressions(impressions);
    slot.set(whole_list);
    ReportOutcome::Added { record: Box::new(record), usage }
}

/// Where one event is stored.
pub(crate) struct EventLocation {
    pub(crate) record_id: String,
    /// The event's item, if the record is that of a list.
    listed_item_id: Option<String>,
}

impl EventLocation {
    /// Locates one of the events of `record`.
    pub(crate) fn new(record: &EventRecord<'_>, event: &EventRecord<'_>) -> EventLocation {
        let listed_item_id = record.is_list().then(|| event.item_id.to_owned());
        EventLocation { record_id: record.event_id.to_owned(), listed_item_id }
    }
}

/// Deletes events, and keeps the other impressions of their lists.
pub(crate) fn delete_located(tx: &mut Transaction<'_>, events: &UserEvents, locations: &[EventLocation]) -> Result<()> {
    let ids = locations.iter().map(|location| location.record_id.as_str()).collect();
    let loaded = events.load(tx, ids, Placement::Single)?;
    let mut editor = loaded.edit()?;
    for location in locations {
        let slot = editor.slot(&location.record_id)?;
        let remainder = slot.get().zip(location.listed_item_id.as_deref()).and_then(|(list, item_id)| {
            let mut impressions = list.impressions();
            impressions.retain(|seen| seen.item_id != item_id);
            list.with_impressions(impressions)
        });
        slot.set(remainder);
    }
    editor.commit(tx)
}
