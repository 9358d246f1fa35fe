//! A user's preference for an item, aggregated from their events. The schema defines each event's signal.

use docent_shard::layout::record::EventRecord;
use docent_types::burst::HistoryExtent;
use docent_types::goal::ATTRIBUTION_WINDOW_MS;
use docent_types::schema::Schema;
use std::collections::BTreeMap;

/// A value makes a like at most this many times as strong as the user's mean, and at least the next share of it.
const MAX_RELATIVE_STRENGTH: f32 = 8.0;
const MIN_RELATIVE_STRENGTH: f32 = 0.02;

/// The [strengths](Schema::like_strength) of one user's likes by event type, each with the caller's index of its event.
#[derive(Default)]
pub(crate) struct LikeStrengths(BTreeMap<String, Vec<(usize, f32)>>);

impl LikeStrengths {
    pub(crate) fn add(&mut self, index: usize, event: &EventRecord<'_>, schema: &Schema) {
        if let Some(strength) = schema.like_strength(event.event_type, event.value) {
            self.0.entry(event.event_type.to_owned()).or_default().push((index, strength));
        }
    }

    /// Returns each index with its strength relative to the user's habits. Ten plays are much for one listener, and
    /// nothing for another.
    pub(crate) fn into_factors(self) -> Vec<(usize, f32)> {
        let mut factors = Vec::new();
        for likes in self.0.into_values() {
            let mean = likes.iter().map(|(_, strength)| f64::from(*strength)).sum::<f64>() / likes.len() as f64;
            for (index, strength) in likes {
                factors.push((index, (strength / mean as f32).clamp(MIN_RELATIVE_STRENGTH, MAX_RELATIVE_STRENGTH)));
            }
        }
        factors
    }
}

/// The ascending times at which a user clicked on one item in Docent's lists.
pub(crate) struct ListClickTimes(Vec<i64>);

impl ListClickTimes {
    pub(crate) fn new(times_ms: impl Iterator<Item = i64>) -> ListClickTimes {
        let mut times_ms = Vec::from_iter(times_ms);
        times_ms.sort_unstable();
        ListClickTimes(times_ms)
    }

    /// Returns true if a like of the item at this time is one of the clicks, or is attributed to one.
    pub(crate) fn have_caused(&self, time_ms: i64) -> bool {
        let earlier = &self.0[..self.0.partition_point(|click_ms| *click_ms <= time_ms)];
        earlier.last().is_some_and(|click_ms| time_ms.saturating_sub(*click_ms) < ATTRIBUTION_WINDOW_MS)
    }
}

/// Returns the extent of a history with these [trusted times](EventRecord::trusted_time_ms), without its items.
pub(crate) fn extent_in_time(mut times_ms: impl Iterator<Item = Option<i64>> + Clone) -> HistoryExtent {
    let first_ms = times_ms.clone().flatten().min().unwrap_or(0);
    let last_ms = times_ms.clone().flatten().max().unwrap_or(0);
    let is_undated = times_ms.any(|time_ms| time_ms.is_none());
    HistoryExtent { span_ms: last_ms.saturating_sub(first_ms), is_undated, ..HistoryExtent::default() }
}

/// Aggregates one user's likes of one item. Each event is a [signal](docent_types::schema::Schema::signal) and a
/// timestamp in milliseconds.
///
/// Returns the strongest signal and the newest timestamp among the likes that are newer than every dislike, or `None`
/// if there are none. A dislike wins a tie. Repeated likes add recency but no weight, and the order of the events does
/// not matter.
pub(crate) fn aggregate_likes(events: impl Iterator<Item = (f32, i64)> + Clone) -> Option<(f32, i64)> {
    let dislikes = events.clone().filter(|(signal, _)| *signal < 0.0);
    let newest_dislike_ms = dislikes.map(|(_, timestamp_ms)| timestamp_ms).max();
    let likes = events.filter(|(signal, timestamp_ms)| *signal > 0.0 && Some(*timestamp_ms) > newest_dislike_ms);
    strongest_and_newest(likes)
}

/// The counterpart of [`aggregate_likes`] for dislikes that no later like has overridden. The returned weight is
/// positive.
pub(crate) fn aggregate_dislikes(events: impl Iterator<Item = (f32, i64)> + Clone) -> Option<(f32, i64)> {
    let likes = events.clone().filter(|(signal, _)| *signal > 0.0);
    let newest_like_ms = likes.map(|(_, timestamp_ms)| timestamp_ms).max();
    let dislikes = events.filter(|(signal, timestamp_ms)| *signal < 0.0 && Some(*timestamp_ms) >= newest_like_ms);
    strongest_and_newest(dislikes.map(|(signal, timestamp_ms)| (-signal, timestamp_ms)))
}

fn strongest_and_newest(events: impl Iterator<Item = (f32, i64)>) -> Option<(f32, i64)> {
    events.reduce(|(strongest, newest_ms), (weight, timestamp_ms)| (weight.max(strongest), timestamp_ms.max(newest_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_signal_for_an_item_wins() {
        let likes = |events: &[(f32, i64)]| aggregate_likes(events.iter().copied());
        assert_eq!(likes(&[(1.0, 5), (1.0, 3)]), Some((1.0, 5)));
        assert_eq!(
            likes(&[(3.0, 3), (1.0, 5)]),
            Some((3.0, 5)),
            "a purchase followed by a view should keep the purchase's weight and the view's time"
        );
        assert_eq!(likes(&[(1.0, 5), (-1.0, 9)]), None, "a dislike should override an earlier like");
        assert_eq!(
            likes(&[(-1.0, 9), (1.0, 5), (1.0, 12)]),
            Some((1.0, 12)),
            "a like should override an earlier dislike"
        );
        assert_eq!(likes(&[(-1.0, 9)]), None);
        assert_eq!(likes(&[(0.0, 9)]), None);
        assert_eq!(likes(&[(1.0, 9), (-1.0, 9)]), None);

        let dislikes = |events: &[(f32, i64)]| aggregate_dislikes(events.iter().copied());
        assert_eq!(dislikes(&[(1.0, 5), (-2.0, 9), (-1.0, 12)]), Some((2.0, 12)));
        assert_eq!(
            dislikes(&[(1.0, 9), (-1.0, 9)]),
            Some((1.0, 9)),
            "a dislike should override a like with the same timestamp"
        );
        assert_eq!(dislikes(&[(-1.0, 5), (1.0, 9)]), None);
        assert_eq!(dislikes(&[(0.0, 9)]), None);
    }
}
