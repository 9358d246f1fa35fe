//! Finds the showings whose clicks have led to the goal.

use super::showings::{ExposureEvent, MAX_REPORTING_DELAY_MS, Showing, find_cause};
use crate::attribution::{AttributableEvent, AttributionWindow, attribute};
use std::collections::{BTreeMap, BTreeSet};

/// Bounds [`GoalEvent::log_value`] in both directions.
const MAX_LOG_VALUE: f32 = 20.0;

/// A like that reaches the [goal](docent_types::goal) and is not refunded in full.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct GoalEvent {
    /// A number that the caller has given to the item.
    pub item: u32,
    /// In Unix milliseconds.
    pub time_ms: i64,
    /// The logarithm of its value if that is the goal, and otherwise 0. A mean of logarithms tolerates a bulk order.
    pub log_value: f32,
}

impl GoalEvent {
    /// `net_value` is the positive value less its refunds, or `None` if values are not the goal.
    pub(crate) fn new(item: u32, time_ms: i64, net_value: Option<f64>) -> GoalEvent {
        let log_value = net_value.map_or(0.0, |value| libm::logf(value as f32).clamp(-MAX_LOG_VALUE, MAX_LOG_VALUE));
        GoalEvent { item, time_ms, log_value }
    }
}

/// Those of one user's goals that are credited to a click.
#[derive(Default)]
pub(super) struct UserConversions {
    /// Sorted by item and then by time.
    goals: Vec<GoalEvent>,
    /// The first goal that is credited to a click on each showing.
    by_showing: BTreeMap<Showing, GoalEvent>,
}

impl UserConversions {
    /// Attributes `goals` to the clicks among `events`. `showings` must be sorted by item and then by time.
    pub(super) fn new(events: &[ExposureEvent], goals: &[GoalEvent], showings: &[Showing]) -> UserConversions {
        let mut conversions = UserConversions::default();
        let mut clicked = Vec::from_iter(showings.iter().copied().filter(|showing| showing.is_clicked));
        let mut attributable = Vec::new();
        let mut items = BTreeSet::new();
        for (index, goal) in goals.iter().enumerate() {
            if clicked.binary_search_by_key(&goal.item, |showing| showing.item).is_ok() {
                items.insert(goal.item);
                attributable.push(AttributableEvent {
                    index,
                    product: goal.item.into(),
                    timestamp_ms: goal.time_ms,
                    is_purchase: true,
                    list: None,
                });
            }
        }

        // The indexes of the clicks follow those of the goals.
        let mut showings_of_clicks = Vec::new();
        for like in events.iter().filter(|event| !event.is_impression && items.contains(&event.item)) {
            let showing = find_clicked_showing(&mut clicked, like);
            let Some(list) = clicked_list(like, showing) else { continue };
            attributable.push(AttributableEvent {
                index: goals.len() + showings_of_clicks.len(),
                product: like.item.into(),
                timestamp_ms: like.time_ms,
                is_purchase: like.is_purchase,
                list: Some(list),
            });
            showings_of_clicks.push(showing);
        }

        for credit in attribute(attributable, AttributionWindow::DEFAULT) {
            let Some(&goal) = goals.get(credit.event) else { continue };
            conversions.goals.push(goal);
            if let Some(showing) = showings_of_clicks[credit.click - goals.len()] {
                conversions.by_showing.entry(showing).or_insert(goal);
            }
        }
        conversions
    }

    /// Returns the goal that is credited to a click on this showing.
    pub(super) fn of_showing(&self, showing: &Showing) -> Option<&GoalEvent> {
        self.by_showing.get(showing)
    }

    /// Returns the first goal that is credited to this clicked showing or to a later click on its item. An item's rate
    /// counts one click for each user, which therefore stands for all of them.
    pub(super) fn since_click(&self, showing: &Showing) -> Option<&GoalEvent> {
        let earliest = (showing.item, showing.time_ms.saturating_sub(MAX_REPORTING_DELAY_MS));
        let next = self.goals.get(self.goals.partition_point(|goal| (goal.item, goal.time_ms) < earliest))?;
        (showing.is_clicked && next.item == showing.item).then_some(next)
    }
}

/// Returns the showing that a like is a click on. If that was dropped as a reload, it is the one of the same visit.
fn find_clicked_showing(clicked: &mut [Showing], like: &ExposureEvent) -> Option<Showing> {
    let of_list = find_cause(clicked, like.item, like.recommendation, like.time_ms).copied();
    of_list.or_else(|| find_cause(clicked, like.item, 0, like.time_ms).copied())
}

/// Identifies the list in which a like is a click. For rates, a like needs no list's id if it follows a showing.
fn clicked_list(like: &ExposureEvent, showing: Option<Showing>) -> Option<u64> {
    if like.recommendation != 0 {
        return Some(like.recommendation);
    }
    let showing = showing?;
    // A list that is not one of Docent's is known only by its time.
    Some(if showing.recommendation != 0 { showing.recommendation } else { showing.time_ms as u64 })
}
