//! Notices that one item has taken over the first place, or that lists reach the goal less often under a new version.

use docent_api::text::format_count;
use docent_proto::internal::exposure::{DaySummary, ListOutcomes, VersionSummary};
use docent_types::metadata::ModelActivation;
use std::collections::BTreeMap;

/// Fewer lists than this, on a day or of a version, are not judged.
const MIN_LISTS: u64 = 100;
/// After this many days with a dominant item, that is how the site works, as with a pinned offer.
const USUAL_AFTER_DAYS: usize = 7;
/// A version may reach the goal this much less often than the one before, because they did not meet the same visitors.
const TOLERATED_LOSS: f64 = 0.2;
/// A loss must exceed that by this many standard errors.
const STANDARD_ERRORS: f64 = 2.5;

/// Describes the item that is first in most lists of `today`, or of yesterday while today has too few.
pub(super) fn first_place_takeover(days: &BTreeMap<i32, DaySummary>, today: i32) -> Option<String> {
    let judged = days.iter().rev().filter(|(_, day)| day.first_places >= MIN_LISTS);
    let dominated = Vec::from_iter(judged.map_while(|(number, day)| {
        let (count, item_id) = day.most_often_first.as_ref()?;
        (2 * count > day.first_places).then_some((*number, item_id, *count, day.first_places))
    }));
    let &(day_number, item_id, count, list_count) = dominated.first()?;
    // The debug format escapes control characters, which would otherwise reach the operator's terminal.
    (day_number >= today - 1 && dominated.len() <= USUAL_AFTER_DAYS).then(|| {
        format!(
            "the item {:?} was first in {} of a day's {} lists for returning users",
            item_id.as_str(),
            format_count(count),
            format_count(list_count)
        )
    })
}

/// Describes how much less often lists reach the goal since a new version, if that is beyond doubt.
///
/// Goals within a day of their list are known only two days later, when the next version may be live already.
pub(super) fn goal_decline(versions: &BTreeMap<u64, VersionSummary>, live: ModelActivation) -> Option<String> {
    let newest_first = versions.range(..=live.version).rev();
    let within_visit = newest_first.clone().map(|(version, sums)| (*version, sums.within_visit));
    let within_day = newest_first.map(|(version, sums)| (*version, sums.within_day));
    compare_newest(within_visit, live, "the visit").or_else(|| compare_newest(within_day, live, "a day"))
}

fn compare_newest(
    newest_first: impl Iterator<Item = (u64, ListOutcomes)>,
    live: ModelActivation,
    span: &str,
) -> Option<String> {
    let mut judged = newest_first.filter(|(_, outcomes)| outcomes.lists >= MIN_LISTS);
    let (new_version, new) = judged.next()?;
    let (old_version, old) = judged.next()?;
    let is_rolled_back = live.previous > Some(live.version);
    if is_rolled_back || (new_version != live.version && Some(new_version) != live.previous) {
        return None;
    }
    // Given the sum of two Poisson counts, the first is binomial (Przyborowski and Wilenski 1940).
    let tolerated_lists = (1.0 - TOLERATED_LOSS) * new.lists as f64;
    let share = tolerated_lists / (tolerated_lists + old.lists as f64);
    let expected = share * (new.successes + old.successes) as f64;
    let has_declined = (new.successes as f64) < expected - STANDARD_ERRORS * (expected * (1.0 - share)).sqrt();
    let [new_percent, old_percent] = [new, old].map(|sums| 100.0 * sums.successes as f64 / sums.lists as f64);
    has_declined.then(|| {
        format!(
            "{new_percent:.1} % of the lists of version {new_version} reached the goal within {span}, against \
             {old_percent:.1} % of those of version {old_version}"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_types::ItemId;

    #[test]
    fn a_dominant_item_is_reported_while_that_is_recent_and_unusual() {
        let is_reported = |counts: &[u64], today| {
            let days = counts.iter().map(|count| DaySummary {
                first_places: 200,
                most_often_first: Some((*count, ItemId::new("lamp").unwrap())),
                ..DaySummary::default()
            });
            first_place_takeover(&(1..).zip(days).collect(), today).is_some()
        };
        assert!(is_reported(&[135], 1) && is_reported(&[20, 135], 3));
        assert!(!is_reported(&[135, 20], 2) && !is_reported(&[135], 3) && !is_reported(&[135; 8], 8));
    }

    #[test]
    fn only_a_large_and_certain_decline_is_reported_and_a_rollback_ends_it() {
        let is_reported = |successes: [u64; 2], version, previous| {
            let summaries = successes.map(|successes| VersionSummary {
                within_day: ListOutcomes { lists: 100_000, successes },
                ..VersionSummary::default()
            });
            let live = ModelActivation { version, epoch: 1, previous: Some(previous), auto_activate_above: 0 };
            goal_decline(&(1..).zip(summaries).collect(), live).is_some()
        };
        assert!(is_reported([200, 100], 2, 1) && is_reported([200, 100], 3, 2));
        assert!(!is_reported([8, 4], 2, 1) && !is_reported([9_000, 8_000], 2, 1) && !is_reported([0, 0], 2, 1));
        assert!(!is_reported([200, 100], 1, 2) && !is_reported([200, 100], 4, 3));
    }
}
