//! Reads the items that a user has bought, for the list of items to buy again.

use crate::history::EventInterpretation;
use docent_shard::layout::key::RecordKind;
use docent_shard::layout::record::{EventRecord, check_stored_id, decode};
use docent_shard::{StateView, UserShard};
use docent_types::error::Result;
use docent_types::limits::MAX_RESPONSE_ITEMS;
use docent_types::query::{ScoredItem, compare_by_rank};
use docent_types::{ItemId, UserId};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The age at which a purchase counts half as much as the user's newest one: 90 days.
const HALF_WEIGHT_AGE_MS: f64 = 90.0 * 86_400_000.0;

/// Returns up to 1,000 items that a user has bought, best first, scored by the number and recency of the purchases.
/// If `event_types` is given, events of those types count as purchases instead.
///
/// The list is empty for a user who is unknown, is an alias, or has opted out of recommendations. The result is
/// `None` if the user has more than `max_events` events.
pub fn purchased_items(
    shard: &UserShard,
    view: &dyn StateView,
    user_id: &UserId,
    event_types: Option<&[String]>,
    interpretation: EventInterpretation<'_>,
    max_events: usize,
) -> Result<Option<Vec<ScoredItem>>> {
    let record = shard.user_record(view, user_id)?;
    if !record.is_some_and(|record| record.consent.recommend && record.merged_into().is_none()) {
        return Ok(Some(Vec::new()));
    }

    let mut purchases = PurchaseAggregator { event_types, interpretation, by_item: BTreeMap::new() };
    let mut event_count = 0;
    view.scan_prefix(&shard.key(RecordKind::Event, user_id), &mut |_, value| {
        event_count += 1;
        if event_count > max_events {
            return Ok(ControlFlow::Break(()));
        }
        purchases.add(&decode("event", value)?);
        Ok(ControlFlow::Continue(()))
    })?;
    if event_count > max_events {
        return Ok(None);
    }
    purchases.finish().map(Some)
}

/// Groups one user's purchases by item.
struct PurchaseAggregator<'a> {
    event_types: Option<&'a [String]>,
    interpretation: EventInterpretation<'a>,
    by_item: BTreeMap<String, ItemPurchases>,
}

#[derive(Default)]
struct ItemPurchases {
    purchase_times_ms: Vec<i64>,
    /// The time of the newest event that speaks against the item: a dislike, such as a return, or an event that is no
    /// like and currently hides the item.
    newest_rejection_ms: Option<i64>,
}

impl PurchaseAggregator<'_> {
    fn add(&mut self, event: &EventRecord<'_>) {
        let EventInterpretation { schema, now_ms } = self.interpretation;
        let Some(declared) = schema.types.get(event.event_type) else { return };
        let signal = declared.signal(event.value);
        let has_purchase_type = match self.event_types {
            Some(names) => names.iter().any(|name| name == event.event_type),
            None => schema.is_purchase(event.event_type),
        };
        let hides_item = declared.hidden_until(event.value, event.timestamp_ms, now_ms).is_some();

        if has_purchase_type && signal >= 0.0 {
            self.by_item.entry(event.item_id.to_owned()).or_default().purchase_times_ms.push(event.timestamp_ms);
        } else if signal < 0.0 || (signal == 0.0 && hides_item) {
            let item = self.by_item.entry(event.item_id.to_owned()).or_default();
            item.newest_rejection_ms = item.newest_rejection_ms.max(Some(event.timestamp_ms));
        }
    }

    /// Scores the items whose newest purchase is later than any rejection. Ages are measured from the user's newest
    /// purchase, so the order does not change while the user is away.
    fn finish(self) -> Result<Vec<ScoredItem>> {
        let all_times_ms = self.by_item.values().flat_map(|item| &item.purchase_times_ms);
        let Some(&newest_ms) = all_times_ms.max() else { return Ok(Vec::new()) };

        let mut ranking = Vec::new();
        for (item_id, item) in &self.by_item {
            let newest_purchase_ms = item.purchase_times_ms.iter().copied().max();
            if newest_purchase_ms <= item.newest_rejection_ms {
                continue;
            }
            let score: f64 = item.purchase_times_ms.iter().map(|time_ms| recency_weight(newest_ms - time_ms)).sum();
            ranking.push(ScoredItem { item_id: check_stored_id(ItemId::new(item_id.as_str()))?, score: score as f32 });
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
    use docent_shard::layout::record::EventSequence;
    use docent_types::schema::Schema;

    const DAY_MS: i64 = 86_400_000;

    /// Ranks events, each an item, a type and a day.
    fn ranking(events: &[(&str, &str, i64)], event_types: Option<&[String]>) -> Vec<String> {
        let interpretation = EventInterpretation { schema: &Schema::default(), now_ms: 1_000 * DAY_MS };
        let mut purchases = PurchaseAggregator { event_types, interpretation, by_item: BTreeMap::new() };
        for &(item_id, event_type, day) in events {
            purchases.add(&EventRecord {
                sequence: EventSequence { log_index: 1, offset: 0 },
                timestamp_ms: day * DAY_MS,
                item_id,
                event_type,
                value: None,
                session_id: None,
                recommendation_id: None,
                position: None,
                context: Vec::new(),
                import: None,
            });
        }
        purchases.finish().unwrap().into_iter().map(|item| item.item_id.into()).collect()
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
