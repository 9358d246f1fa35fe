//! A user's preference for an item, aggregated from their events. The schema defines each event's signal.

use docent_types::burst::{HistoryDepth, HistoryExtent};

/// The fields of an event by which the depth of its user's history is judged.
pub(crate) struct DepthEvidence {
    pub(crate) item: u32,
    /// See [`docent_types::event_record::EventRecord::trusted_time_ms`].
    pub(crate) trusted_time_ms: Option<i64>,
    /// True for a like or a dislike.
    pub(crate) is_feedback: bool,
    pub(crate) is_from_browser: bool,
}

/// Classifies a user by their events, which must be sorted by item.
pub(crate) fn history_depth<T>(events: &[T], evidence: impl Fn(&T) -> DepthEvidence) -> HistoryDepth {
    let mut times_ms = events.iter().map(|event| evidence(event).trusted_time_ms);
    let first_ms = times_ms.clone().flatten().min().unwrap_or(0);
    let last_ms = times_ms.clone().flatten().max().unwrap_or(0);
    let is_undated = times_ms.any(|time_ms| time_ms.is_none());
    let mut extent =
        HistoryExtent { span_ms: last_ms.saturating_sub(first_ms), is_undated, ..HistoryExtent::default() };
    for item_events in events.chunk_by(|a, b| evidence(a).item == evidence(b).item) {
        let mut feedback = item_events.iter().map(&evidence).filter(|event| event.is_feedback).peekable();
        extent.items += 1;
        extent.feedback_items += usize::from(feedback.peek().is_some());
        extent.reported_items += usize::from(feedback.any(|event| !event.is_from_browser));
    }
    extent.depth()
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
