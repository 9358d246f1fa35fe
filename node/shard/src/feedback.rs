//! A user's preference for an item, aggregated from their events. The schema defines each event's signal.

/// The confidence of a pair from the words ([`docent_types::schema::Schema::word`]) and times of its events, and the newest time of a like; `None` where
/// nothing was said, or it was taken back: the newest word counts, and at the same moment the no.
///
/// The heaviest like counts: repeats add recency, not weight, whatever the order of the events.
pub(crate) fn aggregate_likes(events: impl Iterator<Item = (f32, i64)> + Clone) -> Option<(f32, i64)> {
    let refused = events.clone().filter(|(word, _)| *word < 0.0).map(|(_, timestamp_ms)| timestamp_ms).max();
    let likes = events.filter(|(word, timestamp_ms)| *word > 0.0 && Some(*timestamp_ms) > refused);
    likes.reduce(|(heaviest, newest), (word, timestamp_ms)| (word.max(heaviest), timestamp_ms.max(newest)))
}

/// The same of a dislike: the weight of the heaviest that nothing took back, and the newest time; `None` where the user does not dislike the item now.
pub(crate) fn aggregate_dislikes(events: impl Iterator<Item = (f32, i64)> + Clone) -> Option<(f32, i64)> {
    let liked = events.clone().filter(|(word, _)| *word > 0.0).map(|(_, timestamp_ms)| timestamp_ms).max();
    let refusals = events.filter(|(word, timestamp_ms)| *word < 0.0 && Some(*timestamp_ms) >= liked);
    let refusals = refusals.map(|(word, timestamp_ms)| (-word, timestamp_ms));
    refusals.reduce(|(heaviest, newest), (word, timestamp_ms)| (word.max(heaviest), timestamp_ms.max(newest)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_word_on_an_item_counts() {
        let of = |events: &[(f32, i64)]| aggregate_likes(events.iter().copied());
        assert_eq!(of(&[(1.0, 5), (1.0, 3)]), Some((1.0, 5)));
        assert_eq!(of(&[(3.0, 3), (1.0, 5)]), Some((3.0, 5)), "a purchase and then a view");
        assert_eq!(of(&[(1.0, 5), (-1.0, 9)]), None, "a dislike takes back a like");
        assert_eq!(of(&[(-1.0, 9), (1.0, 5), (1.0, 12)]), Some((1.0, 12)), "and a later like the dislike");
        assert_eq!((of(&[(-1.0, 9)]), of(&[(0.0, 9)]), of(&[(1.0, 9), (-1.0, 9)])), (None, None, None));
        let refused = |events: &[(f32, i64)]| aggregate_dislikes(events.iter().copied());
        assert_eq!(refused(&[(1.0, 5), (-2.0, 9), (-1.0, 12)]), Some((2.0, 12)));
        assert_eq!(refused(&[(1.0, 9), (-1.0, 9)]), Some((1.0, 9)), "at the same moment the no");
        assert_eq!((refused(&[(-1.0, 5), (1.0, 9)]), refused(&[(0.0, 9)])), (None, None));
    }
}
