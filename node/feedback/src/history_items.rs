//! Reads the items of a user's history that filters name. [`recent`] has those with which lists begin.

pub mod recent;

use crate::activity::UserActivity;
use crate::history::EventInterpretation;
use crate::user_events::UserEvents;
use docent_shard::layout::record::check_stored_id;
use docent_types::ItemId;
use docent_types::error::Result;
use docent_types::history_items::{HistoryChange, HistorySelector};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The time and the effect of the newest event of each item that matters to a selector.
type NewestChanges<'a> = BTreeMap<&'a str, (i64, HistoryChange)>;

struct SelectorFields<'a> {
    /// The event's type, if a selector names it.
    named_type: Option<&'a str>,
    is_purchase: bool,
}

/// Returns the items of each selector, newest first.
pub fn history_items(
    activity: &UserActivity,
    selectors: &[HistorySelector],
    EventInterpretation { schema, products, .. }: EventInterpretation<'_>,
) -> Result<Vec<Vec<ItemId>>> {
    let mut user = UserEvents::new();
    for event in activity.events() {
        let named_type = selectors.iter().find_map(|selector| selector.event_types.get(activity.event_type(event)));
        if named_type.is_some() || event.signal != 0.0 || event.order_role().is_some() {
            let fields =
                SelectorFields { named_type: named_type.map(String::as_str), is_purchase: event.is_purchase() };
            user.add_from(activity, event, schema, fields);
        }
    }
    user.correct_signals(&|item_id| products.product_of(item_id));

    let mut changes_by_selector = vec![NewestChanges::new(); selectors.len()];
    for event in &user.events {
        // A void refund has no signal, but a selector may still ask for it by its type.
        if event.is_void && event.fields.is_purchase {
            continue;
        }
        for (selector, changes) in selectors.iter().zip(&mut changes_by_selector) {
            let Some(change) = selector.change_for(event.fields.named_type, event.signal) else { continue };
            let timed_change = (event.timestamp_ms, change);
            let newest = changes.entry(user.item_ids.of(event)).or_insert(timed_change);
            *newest = timed_change.max(*newest);
        }
    }
    changes_by_selector.into_iter().map(added_items).collect()
}

fn added_items(changes: NewestChanges<'_>) -> Result<Vec<ItemId>> {
    let mut added: Vec<_> = changes.into_iter().filter(|(_, (_, change))| *change == HistoryChange::Add).collect();
    added.sort_by_key(|(_, (timestamp_ms, _))| Reverse(*timestamp_ms));
    added.into_iter().map(|(item_id, _)| check_stored_id(ItemId::new(item_id))).collect()
}
