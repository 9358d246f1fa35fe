//! Reads the items of a user's history that filters name.

use docent_shard::layout::key::RecordKind;
use docent_shard::layout::record::{EventRecord, check_stored_id, decode};
use docent_shard::{StateView, UserShard};
use docent_types::error::Result;
use docent_types::history_items::{HistoryChange, HistorySelector};
use docent_types::schema::Schema;
use docent_types::{ItemId, UserId};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The time and the effect of the newest event of each item that matters to a selector.
type NewestChanges = BTreeMap<String, (i64, HistoryChange)>;

/// Returns the items of each selector, newest first.
///
/// The lists are empty for a user who is unknown, is an alias, or has opted out of recommendations. The result is
/// `None` if the user has more than `max_events` events.
pub fn history_items(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    selectors: &[HistorySelector],
    schema: &Schema,
    max_events: usize,
) -> Result<Option<Vec<Vec<ItemId>>>> {
    let record = shard.user_record(view, user_id)?;
    if !record.is_some_and(|record| record.consent.recommend && record.merged_into().is_none()) {
        return Ok(Some(vec![Vec::new(); selectors.len()]));
    }

    let mut changes_by_selector = vec![NewestChanges::new(); selectors.len()];
    let mut event_count = 0;
    view.scan_prefix(&shard.key(RecordKind::Event, user_id), &mut |_, value| {
        event_count += 1;
        if event_count > max_events {
            return Ok(ControlFlow::Break(()));
        }
        let event: EventRecord<'_> = decode("event", value)?;
        let signal = schema.signal(event.event_type, event.value);
        for (selector, changes) in selectors.iter().zip(&mut changes_by_selector) {
            let Some(change) = selector.change_for(Some(event.event_type), signal) else { continue };
            let timed_change = (event.timestamp_ms, change);
            let newest = changes.entry(event.item_id.to_owned()).or_insert(timed_change);
            *newest = timed_change.max(*newest);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    if event_count > max_events {
        return Ok(None);
    }
    changes_by_selector.into_iter().map(added_items).collect::<Result<Vec<_>>>().map(Some)
}

fn added_items(changes: NewestChanges) -> Result<Vec<ItemId>> {
    let mut added: Vec<_> = changes.into_iter().filter(|(_, (_, change))| *change == HistoryChange::Add).collect();
    added.sort_by_key(|(_, (timestamp_ms, _))| Reverse(*timestamp_ms));
    added.into_iter().map(|(item_id, _)| check_stored_id(ItemId::new(item_id))).collect()
}
