//! Reads the items that a user has bought, for the list of items to buy again and for the export of lists.

use crate::activity::{ActivityEvent, UserActivity};
use crate::history::EventInterpretation;
use crate::user_events::UserEvents;
use docent_placement::hash::fingerprint;
use docent_shard::layout::record::check_stored_id;
use docent_shard::{StateView, UserShard};
use docent_types::error::Result;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::query::{ScoredItem, compare_by_rank};
use docent_types::recommendation_store::RecommendationWithEvents;
use docent_types::schema::Schema;
use docent_types::{ItemId, UserId};
use std::collections::{BTreeMap, BTreeSet};

/// The age at which a purchase counts half as much as the user's newest one: 90 days.
const HALF_WEIGHT_AGE_MS: f64 = 90.0 * 86_400_000.0;
/// In an export of lists, two purchases of an item within this time are taken to be one.
const SAME_PURCHASE_MS: i64 = 60_000;

/// Returns up to 1,000 items that a user has bought, best first, scored by the number and recency of the purchases.
/// If `event_types` is given, events of those types count as purchases instead.
pub fn purchased_items(
    activity: &UserActivity,
    event_types: Option<&[String]>,
    interpretation: EventInterpretation<'_>,
) -> Result<Vec<ScoredItem>> {
    let mut purchases = PurchaseAggregator { event_types, interpretation, user: UserEvents::new() };
    for event in activity.events_for_lists() {
        purchases.add(activity, event);
    }
    purchases.finish()
}

/// Removes from a user's lists the purchases that were taken back. A refund rarely names the list of its purchase.
///
/// # Errors
/// Fails if the store cannot be read or a record is corrupt.
pub fn drop_refunded_purchases(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    schema: &Schema,
    lists: &mut [RecommendationWithEvents],
) -> Result<()> {
    if !lists
        .iter()
        .flat_map(|list| &list.attributed_events)
        .flatten()
        .any(|event| schema.is_purchase(&event.event_type))
    {
        return Ok(());
    }
    let activity = UserActivity::read_all(shard, view, user_id, schema)?;
    let mut user = UserEvents::new();
    for event in activity.events().iter().filter(|event| event.order_role().is_some()) {
        user.add_from(&activity, event, schema, event.is_purchase());
    }
    user.correct_signals(&fingerprint);
    // Another copy of the order may be the one that counts, and have a slightly different time.
    let kept_events = user.events.iter().filter(|event| event.fields && !event.is_void);
    let kept = BTreeSet::from_iter(kept_events.map(|event| (user.item_ids.of(event), event.timestamp_ms)));
    for list in lists {
        for (item, events) in list.recommendation.items.iter().zip(&mut list.attributed_events) {
            events.retain(|event| {
                let earliest = (item.item_id.as_str(), event.timestamp_ms.saturating_sub(SAME_PURCHASE_MS));
                let latest = (item.item_id.as_str(), event.timestamp_ms.saturating_add(SAME_PURCHASE_MS));
                !schema.is_purchase(&event.event_type) || kept.range(earliest..=latest).next().is_some()
            });
        }
    }
    Ok(())
}

/// Groups one user's purchases by item.
struct PurchaseAggregator<'a> {
    event_types: Option<&'a [String]>,
    interpretation: EventInterpretation<'a>,
    user: UserEvents<BuyAgainRole>,
}

/// What an event means for the list of items to buy again, unless it is void.
enum BuyAgainRole {
    Purchase,
    /// A dislike, or an event that is neither a like nor a rating and currently hides the item.
    Rejection,
    /// It is needed only to match refunds.
    Other,
}

#[derive(Default)]
struct ItemPurchases {
    purchase_times_ms: Vec<i64>,
    newest_rejection_ms: Option<i64>,
}

impl PurchaseAggregator<'_> {
    fn add(&mut self, activity: &UserActivity, event: &ActivityEvent) {
        let has_purchase_type = match self.event_types {
            Some(names) => names.iter().any(|name| name == activity.event_type(event)),
            None => event.is_purchase(),
        };
        let declared = self.interpretation.schema.feedback_type(activity.event_type(event));
        let is_neutral_rating = declared.is_some_and(|declared| declared.is_neutral_rating(event.value));
        let hides_item = event.hidden_until(self.interpretation.now_ms).is_some();
        let role = if has_purchase_type && event.signal >= 0.0 {
            BuyAgainRole::Purchase
        } else if event.signal < 0.0 || (event.signal == 0.0 && hides_item && !is_neutral_rating) {
            BuyAgainRole::Rejection
        } else if event.order_role().is_some() {
            BuyAgainRole::Other
        } else {
            return;
        };
        self.user.add_from(activity, event, self.interpretation.schema, role);
    }

    /// Scores the items whose newest purchase is later than any rejection. Ages are measured from the user's newest
    /// purchase, so the order does not change while the user is away.
    fn finish(mut self) -> Result<Vec<ScoredItem>> {
        self.user.correct_signals(&|item_id| self.interpretation.products.product_of(item_id));
        let mut by_item: BTreeMap<&str, ItemPurchases> = BTreeMap::new();
        for event in self.user.events.iter().filter(|event| !event.is_void) {
            let item = by_item.entry(self.user.item_ids.of(event)).or_default();
            match event.fields {
                BuyAgainRole::Purchase => item.purchase_times_ms.push(event.timestamp_ms),
                BuyAgainRole::Rejection => {
                    item.newest_rejection_ms = item.newest_rejection_ms.max(Some(event.timestamp_ms))
                }
                BuyAgainRole::Other => {}
            }
        }

        let all_times_ms = by_item.values().flat_map(|item| &item.purchase_times_ms);
        let Some(&newest_ms) = all_times_ms.max() else { return Ok(Vec::new()) };

        let mut ranking = Vec::new();
        for (item_id, item) in by_item {
            let newest_purchase_ms = item.purchase_times_ms.iter().copied().max();
            if newest_purchase_ms <= item.newest_rejection_ms {
                continue;
            }
            let score: f64 = item.purchase_times_ms.iter().map(|time_ms| recency_weight(newest_ms - time_ms)).sum();
            ranking.push(ScoredItem { item_id: check_stored_id(ItemId::new(item_id))?, score: score as f32 });
        }
        ranking.sort_by(compare_by_rank);
        ranking.truncate(MAX_RESPONSE_ITEMS as usize);
        Ok(ranking)
    }
}

/// Returns the weight of a purchase of this age, which is above 0 and at most 1.
fn recency_weight(age_ms: i64) -> f64 {
    HALF_WEIGHT_AGE_MS / (HALF_WEIGHT_AGE_MS + age_ms as f64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meaning::{ClassifiedEvent, OrderTypes};
    use docent_placement::SlotHasher;
    use docent_placement::hash::fingerprint;
    use docent_shard::UserShard;
    use docent_types::event_record::{EventRecord, EventSequence};
    use docent_types::schema::Schema;

    const DAY_MS: i64 = 86_400_000;

    /// Ranks events, each an item, a type and a day.
    fn ranking(events: &[(&str, &str, i64)], event_types: Option<&[String]>) -> Vec<String> {
        let interpretation =
            EventInterpretation { schema: &Schema::default(), now_ms: 1_000 * DAY_MS, products: &fingerprint };
        let shard = UserShard::new(SlotHasher::new(&[7; 16]));
        let mut activity = UserActivity::default();
        for &(item_id, event_type, day) in events {
            let record = EventRecord {
                sequence: EventSequence { log_index: 1, offset: 0 },
                timestamp_ms: day * DAY_MS,
                item_id,
                event_type,
                value: None,
                session_id: None,
                recommendation_id: None,
                position: None,
                context: Vec::new(),
                ..EventRecord::default()
            };
            activity.push(
                &shard,
                interpretation.schema,
                &ClassifiedEvent::new(&record, interpretation.schema, OrderTypes::Preference),
            );
        }
        purchased_items(&activity, event_types, interpretation)
            .unwrap()
            .into_iter()
            .map(|item| item.item_id.into())
            .collect()
    }

    #[test]
    fn frequent_and_recent_purchases_come_first_and_views_do_not_count() {
        let events = [
            ("bulbs", "purchase", 1),
            ("bulbs", "purchase", 2),
            ("milk", "purchase", 980),
            ("milk", "purchase", 987),
            ("salt", "purchase", 990),
            ("sofa", "view", 999),
        ];
        assert_eq!(ranking(&events, None), ["milk", "salt", "bulbs"]);
        assert_eq!(ranking(&events, Some(&["view".to_owned()])), ["sofa"]);
    }

    #[test]
    fn a_returned_item_is_left_out_until_it_is_bought_again() {
        let returned = [("shoes", "purchase", 1), ("shoes", "return", 2), ("shoes", "view", 3)];
        assert!(ranking(&returned, None).is_empty());
        assert_eq!(ranking(&[&returned[..], &[("shoes", "purchase", 4)]].concat(), None), ["shoes"]);
    }
}
