//! Credits a user's likes and purchases to the clicks that led to them (last-click attribution).
//!
//! Results, experiments, live rates, trends and training all use this rule. `docs/reference/counting.md` lists the
//! parameters in which they differ.

use docent_types::goal::ATTRIBUTION_WINDOW_MS;
use std::collections::BTreeSet;

/// The time for which an event gets the credit for what the same user then does with the same product.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttributionWindow {
    pub(crate) length_ms: i64,
}

impl AttributionWindow {
    /// The window of all readers but experiments, which choose their own.
    pub const DEFAULT: AttributionWindow = AttributionWindow { length_ms: ATTRIBUTION_WINDOW_MS };

    pub(crate) fn from_hours(hours: u32) -> AttributionWindow {
        AttributionWindow { length_ms: i64::from(hours) * 3_600_000 }
    }

    /// Returns true if an event at `cause_ms` can have led to one at `effect_ms`. Both ends of the window count.
    pub fn covers(self, cause_ms: i64, effect_ms: i64) -> bool {
        (0..=self.length_ms).contains(&effect_ms.saturating_sub(cause_ms))
    }
}

/// A like or a purchase, which may be a click or may follow from one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AttributableEvent {
    /// The event's index among those of the caller.
    pub(crate) index: usize,
    /// A number that the variants of a product share. People often click on one size and buy another.
    pub(crate) product: u64,
    pub(crate) timestamp_ms: i64,
    pub(crate) is_purchase: bool,
    /// The fingerprint of the list that the event names, if the reader counts that list.
    pub(crate) list: Option<u64>,
}

/// Says that an event is credited to a click, which may be the event itself. Both are named by the caller's indexes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClickCredit {
    pub(crate) event: usize,
    pub(crate) click: usize,
    /// True if the event is the first click on its product in its list.
    pub(crate) is_first_click: bool,
}

/// Credits each event to the latest click on its product within the window, if there is one. The result is ordered by
/// product and time.
///
/// An event that names a list is a click. A purchase is one only if its product had none in that list, because a shop
/// may keep the list's id with a cart for longer than the window.
pub(crate) fn attribute(events: Vec<AttributableEvent>, window: AttributionWindow) -> Vec<ClickCredit> {
    attribute_spans(events, window, &|_| None)
}

/// Like [`attribute`], for events that may have happened at any time from `earliest_ms` of their index to their own.
pub(crate) fn attribute_spans(
    mut events: Vec<AttributableEvent>,
    window: AttributionWindow,
    earliest_ms: &dyn Fn(usize) -> Option<i64>,
) -> Vec<ClickCredit> {
    // Among events with the same time, clicks come first.
    events
        .sort_by_key(|event| (event.product, event.timestamp_ms, event.is_purchase, event.list.is_none(), event.list));
    let mut credits = Vec::new();
    for product_events in events.chunk_by(|a, b| a.product == b.product) {
        let mut clicked_lists = BTreeSet::new();
        let mut latest_click = None;
        for event in product_events {
            let is_first_click = event.list.is_some_and(|list| clicked_lists.insert(list));
            if is_first_click || (event.list.is_some() && !event.is_purchase) {
                latest_click = Some(event);
            }
            if let Some(click) = latest_click
                && window.covers(
                    click.timestamp_ms,
                    earliest_ms(event.index).unwrap_or(event.timestamp_ms).max(click.timestamp_ms),
                )
            {
                credits.push(ClickCredit { event: event.index, click: click.index, is_first_click });
            }
        }
    }
    credits
}
