//! Samples what is needed to compare each kind of list with recent best sellers: the newest likes, held-out orders and
//! new visitors. A sample has no user ids, and depends only on its virtual worker.

use super::replay::Replayer;
use super::timeline::TimelineView;
use crate::channels::orders::group_into_orders;
use docent_feedback::attribution::AttributionWindow;
use docent_model::blend::search::cross_fit_fold;
use docent_placement::hash::fingerprint;
use docent_serving::popularity::replay::ReplayedLike;
use docent_train::timeline::TimelineEvent;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// The number of a virtual worker's newest sales, and of its likes. In total it is eight times the largest holdout.
const MAX_LIKES: usize = 8_192;
/// The number of a virtual worker's orders, 1,024 in total. Each costs a search.
const MAX_ORDERS: usize = 16;
/// The number of a virtual worker's new visitors on each side of the cut, 4,096 in total.
const MAX_VISITORS: usize = 64;

/// The items that a list at some time should have had.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct WantedItems {
    pub(super) time_ms: i64,
    pub(super) fingerprints: BTreeSet<u64>,
}

/// A held-out order, of which one line is in the cart.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct HeldOutOrder {
    pub(super) cart_item: Arc<str>,
    pub(super) other_lines: WantedItems,
    /// The customer's cross-validation fold, 0 or 1.
    pub(super) half: u8,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct ListSample {
    /// The likes that reach the goal.
    pub(super) sales: Vec<ReplayedLike>,
    /// The likes by which serving ranks popular items.
    pub(super) popular_likes: Vec<ReplayedLike>,
    /// At most one for each customer.
    pub(super) orders: Vec<HeldOutOrder>,
    /// For users who began after the cut, the sales that their first list could have been credited with.
    pub(super) new_visitors: Vec<WantedItems>,
    /// The first sales of the last users who began before the cut, without their events after it. Oldest first.
    pub(super) earlier_visitors: Vec<WantedItems>,
}

impl ListSample {
    /// Joins the samples of all virtual workers, and sorts the sales and the visitors by time.
    pub(super) fn merge(samples: Vec<ListSample>) -> ListSample {
        let mut merged = ListSample::default();
        for sample in samples {
            merged.sales.extend(sample.sales);
            merged.popular_likes.extend(sample.popular_likes);
            merged.orders.extend(sample.orders);
            merged.new_visitors.extend(sample.new_visitors);
            merged.earlier_visitors.extend(sample.earlier_visitors);
        }
        merged.sales.sort_unstable();
        merged.new_visitors.sort_by_key(|visitor| visitor.time_ms);
        merged.earlier_visitors.sort_by_key(|visitor| visitor.time_ms);
        merged
    }

    /// Returns true if a visitor who began at `time_ms` would be among the last [`MAX_VISITORS`] before the cut.
    fn wants_earlier_visitor(&self, time_ms: i64) -> bool {
        self.earlier_visitors.len() < MAX_VISITORS || time_ms > self.earlier_visitors[0].time_ms
    }

    fn add_earlier_visitor(&mut self, visitor: WantedItems) {
        let position = self.earlier_visitors.partition_point(|other| other.time_ms < visitor.time_ms);
        self.earlier_visitors.insert(position, visitor);
        if self.earlier_visitors.len() > MAX_VISITORS {
            self.earlier_visitors.remove(0);
        }
    }

    /// Drops all but the newest [`MAX_LIKES`] of each list of likes that is longer than `max_len`.
    fn drop_old_likes(&mut self, max_len: usize) {
        for likes in [&mut self.sales, &mut self.popular_likes] {
            if likes.len() > max_len {
                likes.select_nth_unstable_by(MAX_LIKES, |a, b| b.cmp(a));
                likes.truncate(MAX_LIKES);
            }
        }
    }
}

/// Appends one user's likes of one item, which must be oldest first.
fn push_likes<'a>(likes: &mut Vec<ReplayedLike>, item: u64, events: impl Iterator<Item = &'a TimelineEvent>) {
    let mut times = events.map(|event| event.timestamp_ms).peekable();
    while let Some(time_ms) = times.next() {
        likes.push(ReplayedLike { time_ms, item, replaced_ms: times.peek().copied() });
    }
}

impl Replayer {
    /// Samples the users of one virtual worker, without ancillary items and without users whom anybody could make up.
    /// Users are ordered by a hash of their ids, so the first are a uniform sample.
    pub(super) fn sample_lists(&self, rows: Range<usize>, cut_ms: i64) -> ListSample {
        let side = &self.evaluation.users.side;
        let mut sample = ListSample::default();
        for (row, timeline) in rows.clone().zip(side.timelines.users.range(rows)) {
            if timeline.is_unproven() {
                continue;
            }
            let user = TimelineView::from_decoded(side, &timeline);
            let earlier_sale_count = sample.sales.len();
            self.sample_likes(user, &mut sample);
            let first_sale_ms = sample.sales[earlier_sale_count..].iter().map(|sale| sale.time_ms).min();
            if first_sale_ms.is_some_and(|time_ms| time_ms < cut_ms && sample.wants_earlier_visitor(time_ms)) {
                let mut events = user.events(side.user_hashes[row]).all;
                events.retain(|event| event.timestamp_ms < cut_ms && !self.is_ancillary(user, event));
                if let Some(visitor) = self.first_sales(user, &events) {
                    sample.add_earlier_visitor(visitor);
                }
            }
            sample.drop_old_likes(2 * MAX_LIKES);
            if !timeline.has_held_out_events() {
                continue;
            }

            let mut events = user.events(side.user_hashes[row]).all;
            let is_new = timeline.trained.is_empty() && events.iter().all(|event| event.timestamp_ms >= cut_ms);
            events.retain(|event| event.timestamp_ms >= cut_ms && !self.is_ancillary(user, event));
            if is_new && sample.new_visitors.len() < MAX_VISITORS {
                sample.new_visitors.extend(self.first_sales(user, &events));
            }
            if sample.orders.len() < MAX_ORDERS {
                sample.orders.extend(self.sample_order(user, events, cross_fit_fold(side.user_hashes[row])));
            }
        }
        sample.drop_old_likes(MAX_LIKES);
        sample
    }

    fn is_ancillary(&self, user: TimelineView<'_>, event: &TimelineEvent) -> bool {
        self.ancillary_items.contains(&fingerprint(user.item_id(event.item)))
    }

    fn sample_likes(&self, user: TimelineView<'_>, sample: &mut ListSample) {
        let mut events = Vec::new();
        for positive in user.timeline.all_positives() {
            let item = fingerprint(user.item_id(positive.item));
            if self.ancillary_items.contains(&item) {
                continue;
            }
            events.clear();
            events.extend(user.timeline.item_events(positive, |_| item));
            let sales = events.iter().filter(|event| self.event_types.of(event).is_goal);
            push_likes(&mut sample.sales, item, sales);
            let popular = events.iter().filter(|event| self.event_types.of(event).counts_as_popular);
            push_likes(&mut sample.popular_likes, item, popular);
        }
    }

    fn first_sales(&self, user: TimelineView<'_>, events: &[TimelineEvent]) -> Option<WantedItems> {
        let time_ms = events.first()?.timestamp_ms;
        let in_window = events.iter().filter(|event| AttributionWindow::DEFAULT.covers(time_ms, event.timestamp_ms));
        let sales = in_window.filter(|event| self.event_types.of(event).is_goal);
        let fingerprints = BTreeSet::from_iter(sales.map(|event| fingerprint(user.item_id(event.item))));
        (!fingerprints.is_empty()).then_some(WantedItems { time_ms, fingerprints })
    }

    /// Returns an order with several items. The cart has the first, or any if they were bought at once.
    fn sample_order(&self, user: TimelineView<'_>, mut events: Vec<TimelineEvent>, half: u8) -> Option<HeldOutOrder> {
        events.retain(|event| self.event_types.of(event).is_purchase);
        let orders = group_into_orders(events.clone(), |event| Some(event.item));
        let mut items = orders.into_values().find(|items| items.len() > 1)?;
        let first = events.iter().find(|event| items.contains(&event.item))?;
        items.remove(&first.item);
        let fingerprints = items.into_iter().map(|item| fingerprint(user.item_id(item))).collect();
        let other_lines = WantedItems { time_ms: first.timestamp_ms, fingerprints };
        Some(HeldOutOrder { cart_item: user.item_id(first.item).clone(), other_lines, half })
    }
}
