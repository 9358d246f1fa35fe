//! Reads what each user contributes to the counts of likes and of exposure.

use super::shared_id::{ReportedSale, is_shared_id};
use super::{GoalSignal, TimedFeedback, UserItemSignal};
use crate::activity::{ActivityEvent, UserActivity};
use crate::attribution::{AttributableEvent, AttributionWindow, attribute};
use crate::exposure::{ExposureEvent, GoalEvent, UserExposureCounts, UserTrust, window_start_ms};
use crate::orders::{RefundEffects, UserOrders};
use crate::removals::{ListEvent, RemovalRules};
use crate::signals::{DepthEvidence, history_depth};
use crate::unchosen::OrderIdentity;
use docent_placement::hash::fingerprint;
use docent_types::anonymity::NO_ANONYMITY_THRESHOLD;
use docent_types::burst::HistoryDepth;
use docent_types::currency::Money;
use docent_types::goal::EventTypeRoles;
use docent_types::order_line::UNKNOWN_PRODUCT_ID;
use docent_types::recommendation_store::StoredRecommendation;
use docent_types::schema::Schema;
use std::collections::{BTreeMap, BTreeSet};

/// One user's signals.
#[derive(Debug, Default)]
pub struct UserSignals {
    /// In ascending order. Only an id that many people share has several signals for an item.
    pub items: Vec<(u32, UserItemSignal)>,
    exposure_events: Vec<ExposureEvent>,
    goals: Vec<GoalEvent>,
    pub(super) has_browser_events: bool,
}

impl UserSignals {
    /// Reads the signals of the events up to a sequence number and a time. Items are identified by the numbers that
    /// `item_number` assigns to their ids, and the variants of a product must share one.
    pub fn new(
        activity: &UserActivity,
        max_sequence: u64,
        latest_event_ms: i64,
        schema: &Schema,
        roles: &EventTypeRoles,
        item_number: &mut dyn FnMut(&str) -> u32,
    ) -> UserSignals {
        let types = Vec::from_iter(activity.type_names().map(|name| TypeRoles::new(name, schema, roles)));
        let mut events = activity.counted_events(max_sequence);
        events.retain(|event| event.timestamp_ms <= latest_event_ms && activity.item_id(event) != UNKNOWN_PRODUCT_ID);
        let items = Vec::from_iter(events.iter().map(|event| item_number(activity.item_id(event))));
        let mut orders = UserOrders::default();
        for (index, event) in events.iter().enumerate() {
            orders.add(index, event.order_event());
        }
        let mut refunds = orders.match_refunds(&|index| items[index].into());
        let removed = removed_events(activity, &events, &items, &refunds, schema);
        refunds.void_events.extend(removed);

        let has_browser_events = events.iter().any(|event| event.is_from_browser);
        let mut signals = UserSignals { has_browser_events, ..UserSignals::default() };
        let mut popularity_events = Vec::with_capacity(events.len());
        for (index, (event, item)) in events.into_iter().zip(items).enumerate() {
            let type_roles = &types[event.type_index];
            let mut popularity = PopularityEvent::new(event, activity.item_id(event), item, type_roles.makes_trends);
            // One sale weighs as much as many views, so a page's claim counts only if the schema asks for it.
            let is_reported_sale = event.is_purchase() && !event.is_from_browser;
            let reaches_goal = if schema.goal.is_some() { type_roles.is_goal } else { is_reported_sale };
            if reaches_goal {
                popularity.goal = Some(GoalSignal { time_ms: event.timestamp_ms, store: event.store });
            }
            popularity.order = event.order_event().filter(|_| is_reported_sale).map(|sale| OrderIdentity::of(&sale));
            popularity_events.push(popularity.after_refunds(index, &refunds));
            if event.counts_for_rates {
                signals.exposure_events.extend(event.as_exposure(item));
            }
            // A goal needs no signed id, because it counts only after a click that has one.
            let goal_value = event.value.filter(|value| type_roles.is_value_goal && *value > 0.0);
            let is_goal = event.is_like() && type_roles.is_goal && type_roles.is_value_goal == goal_value.is_some();
            if is_goal && !refunds.void_events.contains(&index) {
                let net_value = goal_value.and_then(|value| refunds.net_value(index, value.into()));
                let currency = event.order_event().and_then(|sale| sale.currency);
                let net_value = net_value.map(|amount| schema.convert(Money { amount, currency }).amount);
                signals.goals.push(GoalEvent::new(item, event.timestamp_ms, net_value));
            }
        }
        // A threshold promises that so many different people are behind a count.
        let counts_orders = schema.anonymity_threshold == NO_ANONYMITY_THRESHOLD
            && is_shared_id(popularity_events.iter().filter_map(PopularityEvent::as_sale));
        if !counts_orders {
            popularity_events.iter_mut().for_each(|event| event.order = None);
        }
        visit_item_signals(&mut popularity_events, roles, &mut |item, signal| signals.items.push((item, signal)));
        if counts_orders {
            signals.items.sort_unstable();
        }
        signals
    }

    /// Returns true if [`Self::into_exposure_counts`] may find something.
    pub fn has_exposure(&self, lists: &[StoredRecommendation], today: i32) -> bool {
        let since_ms = window_start_ms(today);
        let mut recent_events = self.exposure_events.iter().filter(|event| event.time_ms >= since_ms);
        !lists.is_empty() || recent_events.any(|event| event.is_impression || event.recommendation != 0)
    }

    /// Counts the user's exposure on the day `today`. The caller checks consent. `lists` must be
    /// the user's stored ones since [`window_start_ms`], and `item_number` must number items as it did for the signals.
    pub fn into_exposure_counts(
        self,
        lists: &[StoredRecommendation],
        today: i32,
        item_number: &mut dyn FnMut(&str) -> u32,
    ) -> UserExposureCounts {
        // All signals of a user have the same depth.
        let trust = match self.items.first().map(|(_, signal)| signal.depth) {
            Some(HistoryDepth::Established) => UserTrust::Established,
            Some(HistoryDepth::OneVisit | HistoryDepth::OneItem) | None => UserTrust::Newcomer,
            Some(HistoryDepth::Unnamed) => UserTrust::Unnamed,
        };
        UserExposureCounts::new(&self.exposure_events, self.goals, lists, trust, today, item_number)
    }
}

/// Returns the indexes of the removals among `events`, and of the additions that they have undone.
fn removed_events(
    activity: &UserActivity,
    events: &[&ActivityEvent],
    items: &[u32],
    refunds: &RefundEffects,
    schema: &Schema,
) -> Vec<usize> {
    if !events.iter().any(|event| event.signal < 0.0) || !activity.type_names().any(|name| schema.is_removal(name)) {
        return Vec::new();
    }
    let mut rules = RemovalRules::default();
    let type_numbers = Vec::from_iter(activity.type_names().map(|name| rules.type_number(name, schema)));
    let events = Vec::from_iter(events.iter().enumerate().map(|(index, event)| ListEvent {
        item_id: activity.item_id(event),
        timestamp_ms: event.timestamp_ms,
        type_number: Some(type_numbers[event.type_index]),
        is_like: event.is_like() && !refunds.void_events.contains(&index),
        is_purchase: event.is_purchase(),
    }));
    let mut removed = rules.void_events(&events, &|index| items[index].into());
    removed.extend((0..events.len()).filter(|index| rules.is_removal(events[*index].type_number)));
    removed
}

/// What the schema and the live version say about one event type. [`super::RoleUses`] must know each use of a role.
struct TypeRoles {
    is_goal: bool,
    is_value_goal: bool,
    makes_trends: bool,
}

impl TypeRoles {
    fn new(event_type: &str, schema: &Schema, roles: &EventTypeRoles) -> TypeRoles {
        TypeRoles {
            is_goal: roles.is_goal(schema, event_type),
            is_value_goal: schema.is_value_goal(event_type),
            makes_trends: roles.makes_trends(event_type),
        }
    }
}

/// The fields of an event that popularity depends on.
#[derive(Clone, Copy)]
struct PopularityEvent {
    item: u32,
    /// For a purchase or a dislike, the fingerprint of the item's own id. The variants of a product share their `item`.
    variant: u64,
    timestamp_ms: i64,
    /// See [`ActivityEvent::trusted_time_ms`].
    trusted_time_ms: Option<i64>,
    is_from_browser: bool,
    /// `Some(true)` for a like, `Some(false)` for a dislike, and `None` for an event that counts as neither.
    is_like: Option<bool>,
    /// True for any like or dislike, also of a type that does not count towards popularity.
    is_feedback: bool,
    is_purchase: bool,
    /// See [`ActivityEvent::clicked_list`].
    list: Option<u64>,
    /// See [`EventTypeRoles::makes_trends`].
    makes_trends: bool,
    goal: Option<GoalSignal>,
    /// The order of a sale that counts by itself.
    order: Option<OrderIdentity>,
}

impl PopularityEvent {
    fn new(event: &ActivityEvent, item_id: &str, item: u32, makes_trends: bool) -> PopularityEvent {
        let is_dislike = event.signal < 0.0;
        let is_like = if is_dislike {
            Some(false)
        } else if event.counts_as_popular {
            Some(true)
        } else {
            None
        };
        PopularityEvent {
            item,
            variant: if is_dislike || event.is_purchase() { fingerprint(item_id) } else { 0 },
            timestamp_ms: event.timestamp_ms,
            trusted_time_ms: event.trusted_time_ms,
            is_from_browser: event.is_from_browser,
            is_like,
            is_feedback: is_like.is_some() || event.is_like(),
            is_purchase: event.is_purchase(),
            list: event.clicked_list(),
            makes_trends,
            goal: None,
            order: None,
        }
    }

    /// Returns what remains of the event at `index`. One that is no longer feedback may still be a click.
    fn after_refunds(self, index: usize, refunds: &RefundEffects) -> PopularityEvent {
        let is_retracted = self.is_like == Some(true) && refunds.returned_products.contains(&self.item.into());
        if is_retracted || refunds.void_events.contains(&index) {
            return PopularityEvent { is_like: None, is_feedback: false, ..self };
        }
        self
    }

    fn as_sale(&self) -> Option<ReportedSale> {
        let order = self.order.filter(|_| self.is_like == Some(true))?;
        Some(ReportedSale { order, item: self.item, timestamp_ms: self.timestamp_ms })
    }

    fn depth_evidence(&self) -> DepthEvidence {
        let PopularityEvent { item, trusted_time_ms, is_feedback, is_from_browser, .. } = *self;
        DepthEvidence { item, trusted_time_ms, is_feedback, is_from_browser }
    }
}

/// Aggregates one user's events by item, and visits each aggregate.
fn visit_item_signals(
    events: &mut [PopularityEvent],
    roles: &EventTypeRoles,
    visit: &mut dyn FnMut(u32, UserItemSignal),
) {
    // The sort is stable, so that the result does not depend on how the caller numbers items.
    events.sort_by_key(|event| event.item);
    let is_unnamed = roles.has_reported_orders && events.iter().all(|event| event.is_from_browser);
    let depth = if is_unnamed { HistoryDepth::Unnamed } else { history_depth(events, PopularityEvent::depth_evidence) };
    for item_events in events.chunk_by(|a, b| a.item == b.item) {
        let mut sales = Vec::from_iter(item_events.iter().filter(|event| event.as_sale().is_some()).copied());
        if sales.is_empty() {
            visit(item_events[0].item, item_signal(item_events, depth));
        }
        sales.sort_by_key(|sale| sale.order);
        for order_lines in sales.chunk_by(|a, b| a.order == b.order) {
            visit(order_lines[0].item, item_signal(order_lines, depth));
        }
    }
}

fn item_signal(events: &[PopularityEvent], depth: HistoryDepth) -> UserItemSignal {
    let mut signal = UserItemSignal { feedback: timed_feedback(events), depth, goal: None };
    if matches!(signal.feedback, Some(TimedFeedback::Like { .. })) {
        let likes = events.iter().filter(|event| event.is_like == Some(true));
        signal.goal = likes.filter_map(|like| like.goal).max();
    }
    signal
}

/// Returns the feedback in one user's events on one item.
fn timed_feedback(events: &[PopularityEvent]) -> Option<TimedFeedback> {
    let newest_like_ms = timestamps_ms(events, true).max();
    let newest_dislike_ms = timestamps_ms(events, false).max();
    if newest_like_ms > newest_dislike_ms || keeps_a_variant(events) {
        Some(TimedFeedback::Like {
            first_ms: timestamps_ms(events, true).min()?,
            newest_ms: newest_like_ms?,
            organic_ms: newest_organic_like_ms(events),
        })
    } else {
        Some(TimedFeedback::Dislike { newest_ms: newest_dislike_ms? })
    }
}

/// See [`super::BucketCounts::organic_likes`].
fn newest_organic_like_ms(events: &[PopularityEvent]) -> Option<i64> {
    let mut credited = BTreeSet::new();
    if events.iter().any(|event| event.list.is_some()) {
        let mut attributable = Vec::new();
        for (index, &PopularityEvent { timestamp_ms, is_like, is_purchase, list, .. }) in events.iter().enumerate() {
            if is_like == Some(true) || list.is_some() {
                attributable.push(AttributableEvent { index, product: 0, timestamp_ms, is_purchase, list });
            }
        }
        credited.extend(attribute(attributable, AttributionWindow::DEFAULT).iter().map(|credit| credit.event));
    }
    let likes = events.iter().enumerate().filter(|(_, event)| event.is_like == Some(true) && event.makes_trends);
    likes.filter(|(index, _)| !credited.contains(index)).map(|(_, like)| like.timestamp_ms).max()
}

/// Returns true if the user has bought a variant and has not rejected it since. Whoever dislikes one colour and keeps
/// another likes the product.
fn keeps_a_variant(events: &[PopularityEvent]) -> bool {
    let mut newest_by_variant = BTreeMap::new();
    for event in events {
        let Some(is_like) = event.is_like.filter(|is_like| event.is_purchase || !is_like) else { continue };
        // A dislike wins a tie.
        let time_and_is_dislike = (event.timestamp_ms, !is_like);
        let newest = newest_by_variant.entry(event.variant).or_insert(time_and_is_dislike);
        *newest = time_and_is_dislike.max(*newest);
    }
    newest_by_variant.values().any(|(_, is_dislike)| !is_dislike)
}

/// Returns the times of the likes, or of the dislikes.
fn timestamps_ms(events: &[PopularityEvent], is_like: bool) -> impl Iterator<Item = i64> {
    events.iter().filter(move |event| event.is_like == Some(is_like)).map(|event| event.timestamp_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::popularity_counts::tests::{NOW, time_ms};
    use crate::popularity_counts::{BucketLayout, PopularityCounts};

    /// Counts one user's events, each a period and whether it is a like. Returns the start, likes, dislikes and first
    /// likes of each bucket.
    fn count(events: &[(i32, Option<bool>)]) -> Vec<[i32; 4]> {
        let mut user_events = Vec::new();
        for &(period, is_like) in events {
            user_events.push(PopularityEvent {
                item: 7,
                variant: 0,
                timestamp_ms: time_ms(period),
                trusted_time_ms: Some(time_ms(period)),
                makes_trends: true,
                is_from_browser: false,
                is_like,
                is_feedback: is_like.is_some(),
                is_purchase: false,
                list: None,
                goal: None,
                order: None,
            });
        }
        let mut counts = PopularityCounts::default();
        visit_item_signals(&mut user_events, &EventTypeRoles::default(), &mut |_, signal| {
            counts.add_signal(signal, BucketLayout::at(time_ms(NOW)))
        });
        counts.buckets.iter().map(|bucket| [bucket.start, bucket.likes, bucket.dislikes, bucket.first_likes]).collect()
    }

    #[test]
    fn a_user_counts_once_per_item_at_the_time_of_the_newest_signal() {
        assert_eq!(count(&[(NOW, Some(true)); 5_000]), [[NOW, 1, 0, 1]]);
        assert_eq!(count(&[(NOW - 3, Some(true)), (NOW, Some(true))]), [[NOW - 3, 0, 0, 1], [NOW, 1, 0, 0]]);
        assert_eq!(count(&[(NOW - 3, Some(true)), (NOW - 1, Some(false))]), [[NOW - 1, 0, 1, 0]]);
        assert_eq!(count(&[(NOW - 1, Some(true)), (NOW - 3, Some(false))]), [[NOW - 1, 1, 0, 1]]);
        assert_eq!(count(&[(NOW, Some(true)), (NOW, Some(false))]), [[NOW, 0, 1, 0]]);
        assert!(count(&[(NOW, None)]).is_empty(), "an impression should count as neither a like nor a dislike");
    }

    #[test]
    fn coming_back_establishes_a_pages_visitor_only_where_no_backend_reports_orders() {
        for (has_reported_orders, has_ordered, expected) in [
            (false, false, HistoryDepth::Established),
            (true, false, HistoryDepth::Unnamed),
            (true, true, HistoryDepth::Established),
        ] {
            let mut events =
                [(1, NOW - 100, false), (2, NOW, has_ordered)].map(|(item, period, is_purchase)| PopularityEvent {
                    item,
                    variant: 0,
                    timestamp_ms: time_ms(period),
                    trusted_time_ms: Some(time_ms(period)),
                    makes_trends: true,
                    is_from_browser: !is_purchase,
                    is_like: Some(true),
                    is_feedback: true,
                    is_purchase,
                    list: None,
                    goal: None,
                    order: None,
                });
            let mut roles = EventTypeRoles::default();
            roles.has_reported_orders = has_reported_orders;
            let mut depths = Vec::new();
            visit_item_signals(&mut events, &roles, &mut |_, signal| depths.push(signal.depth));
            assert_eq!(depths, [expected; 2]);
        }
    }
}
