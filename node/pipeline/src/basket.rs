//! Interprets the events of a basket by the same rules as a user's stored events.

use docent_types::ItemId;
use docent_types::experiment::DEFAULT_REFUND_TYPES;
use docent_types::order_line::{CANCELLATION_TYPE, MAX_RETURN_FEE_SHARE};
use docent_types::query::{BasketEvent, EventSignal};
use docent_types::schema::Schema;
use std::collections::{BTreeMap, BTreeSet};

/// An event of a basket with its meaning and its time filled in.
pub(crate) struct BasketSignal<'a> {
    pub(crate) event: &'a BasketEvent,
    /// Positive for a like, negative for a dislike, otherwise 0.
    pub(crate) weight: f32,
    pub(crate) timestamp_ms: i64,
}

impl BasketSignal<'_> {
    /// Converts the signal to the form in which it is sent to a shard.
    pub(crate) fn to_event_signal(&self, schema: &Schema) -> EventSignal {
        EventSignal {
            item_id: self.event.item_id.clone(),
            weight: self.weight,
            timestamp_ms: self.timestamp_ms,
            is_purchase: self.event.event_type.as_ref().is_some_and(|name| schema.is_purchase(name)),
        }
    }
}

/// Returns the signals of a basket, newest first. Events without a time are taken to be a second apart and to end now.
pub(crate) fn signals<'a>(
    events: &'a [BasketEvent],
    schema: &Schema,
    now_ms: i64,
) -> impl Iterator<Item = BasketSignal<'a>> {
    let void_events = find_void_events(events, schema);
    let counted = events.iter().enumerate().rev().filter(move |(index, _)| !void_events.contains(index));
    counted.zip(0_i64..).map(move |((_, event), seconds_ago)| BasketSignal {
        event,
        weight: match &event.event_type {
            None => 1.0,
            Some(name) if schema.is_removal(name) => 0.0,
            Some(name) => schema.signal(name, event.value),
        },
        timestamp_ms: event.timestamp_ms.unwrap_or(now_ms - 1_000 * seconds_ago),
    })
}

/// Returns the indexes of the purchases that were taken back, and of the returns after which something was kept. The
/// events of a request name no orders, so a refund applies to the last purchase of its item that precedes it.
fn find_void_events(events: &[BasketEvent], schema: &Schema) -> BTreeSet<usize> {
    let mut void_events = BTreeSet::new();
    let mut purchases_by_item: BTreeMap<&ItemId, Vec<usize>> = BTreeMap::new();
    for (index, event) in events.iter().enumerate() {
        let Some(name) = event.event_type.as_deref() else { continue };
        if schema.is_purchase(name) {
            purchases_by_item.entry(&event.item_id).or_default().push(index);
            continue;
        }
        let is_return = DEFAULT_REFUND_TYPES.contains(&name) && schema.signal(name, event.value) < 0.0;
        if (is_return || name == CANCELLATION_TYPE)
            && let Some(purchases) = purchases_by_item.get_mut(&event.item_id)
            && let Some(&purchase) = purchases.last()
        {
            let is_partial = event.value.zip(events[purchase].value).is_some_and(|(amount, price)| {
                amount != 0.0 && f64::from(amount.abs()) <= f64::from(price) * (1.0 - MAX_RETURN_FEE_SHARE)
            });
            if !is_partial {
                void_events.extend(purchases.pop());
            }
            if !purchases.is_empty() {
                void_events.insert(index);
            }
        }
    }
    void_removed_events(events, schema, &mut void_events);
    void_events
}

/// Adds the additions that a removal has undone, and the removals of items that were bought or are liked again.
fn void_removed_events(events: &[BasketEvent], schema: &Schema, void_events: &mut BTreeSet<usize>) {
    let mut removals = Vec::new();
    for (index, event) in events.iter().enumerate() {
        removals.extend(event.event_type.as_deref().filter(|name| schema.is_removal(name)).map(|name| (index, name)));
    }
    for (removal, removal_type) in removals {
        for (index, other) in events.iter().enumerate() {
            let Some(name) = other.event_type.as_deref().filter(|_| other.item_id == events[removal].item_id) else {
                continue;
            };
            let is_later = match other.timestamp_ms.zip(events[removal].timestamp_ms) {
                Some((other_ms, removed_ms)) => other_ms > removed_ms,
                None => index > removal,
            };
            if void_events.contains(&index) || schema.signal(name, other.value) <= 0.0 {
                continue;
            }
            if is_later || schema.is_purchase(name) {
                void_events.insert(removal);
            } else if schema.undoes(removal_type, name) {
                void_events.insert(index);
            }
        }
    }
}

/// Returns the items that a basket excludes from its response: those without an event type and, unless `include_seen`
/// is set, those that their events hide. A later like undoes the hiding by a dislike.
pub(crate) fn hidden_items(events: &[BasketEvent], schema: &Schema, now_ms: i64, include_seen: bool) -> Vec<ItemId> {
    let mut newest_like_ms: BTreeMap<&ItemId, i64> = BTreeMap::new();
    for like in signals(events, schema, now_ms).filter(|signal| signal.weight > 0.0) {
        let newest = newest_like_ms.entry(&like.event.item_id).or_insert(like.timestamp_ms);
        *newest = like.timestamp_ms.max(*newest);
    }
    let mut hidden = Vec::new();
    for BasketSignal { event, weight, timestamp_ms } in signals(events, schema, now_ms) {
        let Some(event_type) = &event.event_type else {
            hidden.push(event.item_id.clone());
            continue;
        };
        let is_taken_back = weight < 0.0 && newest_like_ms.get(&event.item_id) > Some(&timestamp_ms);
        let declared = schema.feedback_type(event_type);
        let hidden_until = declared.and_then(|declared| declared.hidden_until(event.value, timestamp_ms, now_ms));
        if hidden_until.is_some() && !is_taken_back && !include_seen {
            hidden.push(event.item_id.clone());
        }
    }
    hidden
}

/// Returns the items of a basket's last `limit` likes, newest first. An event without a type counts as a like.
pub(crate) fn newest_likes(events: &[BasketEvent], schema: &Schema, limit: usize) -> Vec<ItemId> {
    let likes = signals(events, schema, 0).filter(|signal| signal.weight > 0.0);
    likes.take(limit).map(|like| like.event.item_id.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_hidden(event_types: &[&str]) -> bool {
        let events = event_types.iter().map(|name| BasketEvent {
            item_id: ItemId::new("lamp").unwrap(),
            event_type: Some((*name).to_owned()),
            value: None,
            timestamp_ms: None,
        });
        !hidden_items(&events.collect::<Vec<_>>(), &Schema::default(), 1_000_000, false).is_empty()
    }

    #[test]
    fn a_cancellation_takes_back_one_purchase_of_the_request() {
        assert!(!is_hidden(&["purchase", "cancel"]));
        assert!(is_hidden(&["purchase", "purchase", "cancel"]));
        assert!(is_hidden(&["purchase", "return"]));
    }

    #[test]
    fn a_removal_leaves_the_purchase_of_the_request() {
        let events = ["add_to_cart", "purchase", "remove_from_cart"].map(|name| BasketEvent {
            item_id: ItemId::new("lamp").unwrap(),
            event_type: Some(name.to_owned()),
            value: None,
            timestamp_ms: None,
        });
        let schema = Schema::default();
        let left = Vec::from_iter(signals(&events, &schema, 0).map(|signal| signal.event.event_type.as_deref()));
        assert_eq!(left, [Some("purchase")]);
    }

    #[test]
    fn a_later_like_undoes_the_hiding_by_a_dislike() {
        assert!(!is_hidden(&["add_to_cart", "remove_from_cart", "add_to_cart"]));
        assert!(is_hidden(&["add_to_cart", "remove_from_cart"]));
        assert!(is_hidden(&["remove_from_cart", "purchase"]));
    }
}
