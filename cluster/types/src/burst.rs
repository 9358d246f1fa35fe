//! Recognizes *bursts*: feedback on an item from far more ids without a history than is usual for the site. Fake
//! accounts and crawlers without cookies cause them. See `docs/design/feedback-and-orders.md#strangers`.
//!
//! All arithmetic is on integers, so that every node reaches the same result from the same counts.

use crate::id::ItemId;
use serde::{Deserialize, Serialize};

/// An id for which a backend reports feedback on this many items is established even if its events are simultaneous, as
/// imported ones can be.
const ESTABLISHING_ITEMS: usize = 8;
/// An id whose events are this far apart has come back.
const ESTABLISHING_SPAN_MS: i64 = 3_600_000;

/// The fixed-point value of odds of 1.
const ODDS_UNIT: i64 = 64;
/// The number of days that show what is usual now.
const RECENT_DAYS: usize = 7;
/// An item may draw this many times the usual odds of newcomers. Regulars like many items each, so newcomers are a much
/// larger share of those who read a big story than of the site's likes.
const ODDS_TOLERANCE: i64 = 12;

/// How much history an id has, from most to least. An id that is not established is a *newcomer*.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HistoryDepth {
    #[default]
    Established,
    /// Feedback on several items, all within an hour.
    OneVisit,
    /// Feedback on one item at most.
    OneItem,
    /// Any history that only pages have claimed, on a site whose backend
    /// [reports orders](crate::goal::EventTypeRoles::has_reported_orders). Since format 35.
    Unnamed,
}

/// What the [`HistoryDepth`] of an id follows from.
#[derive(Clone, Copy, Debug, Default)]
pub struct HistoryExtent {
    /// The number of items with any event.
    pub items: usize,
    /// The number of those with a like or a dislike.
    pub feedback_items: usize,
    /// The number of those whose feedback a backend has reported. A page can claim any number at once.
    pub reported_items: usize,
    /// The time from the first event to the last. A browser's events count by their arrival.
    pub span_ms: i64,
    /// True if an event was imported without its time, so that nothing is known about the id's age.
    pub is_undated: bool,
}

impl HistoryExtent {
    pub fn depth(self) -> HistoryDepth {
        let HistoryExtent { items, feedback_items, reported_items, span_ms, is_undated } = self;
        let has_come_back = feedback_items > 0 && items > 1 && span_ms >= ESTABLISHING_SPAN_MS;
        if has_come_back || is_undated || reported_items >= ESTABLISHING_ITEMS {
            HistoryDepth::Established
        } else if feedback_items > 1 {
            HistoryDepth::OneVisit
        } else {
            HistoryDepth::OneItem
        }
    }
}

/// Numbers of likes, or of dislikes, by the [`HistoryDepth`] of their users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CountsByDepth([i64; 4]);

impl CountsByDepth {
    pub fn add(&mut self, depth: HistoryDepth, count: i64) {
        self.0[depth as usize] += count;
    }

    /// Returns the count of the users with this much history or less.
    pub fn at_most(&self, depth: HistoryDepth) -> i64 {
        self.0[depth as usize..].iter().sum()
    }

    /// Returns the count of the users with more history than this.
    pub fn deeper_than(&self, depth: HistoryDepth) -> i64 {
        self.0[..depth as usize].iter().sum()
    }
}

/// Compares the ids with at most some depth of history, the *suspects*, with all others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BurstRule {
    pub depth: HistoryDepth,
    /// The site's usual likes of suspects for each other like, in units of [`ODDS_UNIT`].
    usual_odds: i64,
}

impl BurstRule {
    /// Returns the rules for a site with these likes on each of its active days, oldest first. There is no rule for a
    /// depth with fewer than `min_other_likes` to compare with.
    pub fn fit(days: &[CountsByDepth], min_other_likes: i64) -> Vec<BurstRule> {
        let recent_days = &days[days.len().saturating_sub(RECENT_DAYS)..];
        let mut rules = Vec::new();
        for depth in [HistoryDepth::Unnamed, HistoryDepth::OneItem, HistoryDepth::OneVisit] {
            let other_likes: i64 = days.iter().map(|day| day.deeper_than(depth)).sum();
            if other_likes >= min_other_likes {
                let odds = median_odds(days, depth).max(median_odds(recent_days, depth));
                // Rounding makes it rare that a rule changes and all items have to be examined again.
                rules.push(BurstRule { depth, usual_odds: odds.unsigned_abs().next_power_of_two() as i64 });
            }
        }
        rules
    }

    /// Returns the site's usual likes of suspects for each other like.
    pub fn usual_odds(&self) -> f32 {
        self.usual_odds as f32 / ODDS_UNIT as f32
    }

    /// Returns true if ids of this depth are suspects.
    pub fn applies_to(&self, depth: HistoryDepth) -> bool {
        depth >= self.depth
    }

    /// Returns true if an item's counts in a span of time are a burst. Up to `allowance` suspects never are.
    pub fn is_burst(&self, counts: &CountsByDepth, allowance: i64) -> bool {
        let others = counts.deeper_than(self.depth);
        // Half a user is added, because on a site of newcomers an item often has no others by chance.
        let tolerated = self.usual_odds.saturating_mul(ODDS_TOLERANCE * others + ODDS_TOLERANCE / 2) / ODDS_UNIT;
        counts.at_most(self.depth) > allowance + others + tolerated
    }

    /// Returns the number of suspects that usually come with the other users of `counts`.
    pub fn usual_suspects(&self, counts: &CountsByDepth) -> i64 {
        self.usual_odds.saturating_mul(counts.deeper_than(self.depth) + 1) / ODDS_UNIT
    }
}

/// Returns the lower median of the days' odds. Unlike a mean, it is not raised by a burst.
fn median_odds(days: &[CountsByDepth], depth: HistoryDepth) -> i64 {
    let mut odds: Vec<i64> =
        days.iter().map(|day| ODDS_UNIT * day.at_most(depth) / day.deeper_than(depth).max(1)).collect();
    odds.sort_unstable();
    odds.get(odds.len().saturating_sub(1) / 2).copied().unwrap_or(0)
}

/// An item whose recent likes or dislikes are discounted, because too many of them came from newcomers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuspectedBurst {
    pub item_id: ItemId,
    /// The newcomers who have given this feedback since `since_ms`.
    pub newcomers: u64,
    /// The established users who have, or 0 if they are fewer than the anonymity threshold.
    pub established: u64,
    /// The start of the first discounted bucket of time, in Unix milliseconds.
    pub since_ms: i64,
    pub is_dislike: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges an item's likes on a site that has had nine usual days and then a day with only those likes.
    fn is_burst(usual_day: [i64; 3], item: [i64; 3]) -> bool {
        let [usual_day, item] = [usual_day, item].map(|likes| [likes[0], likes[1], likes[2], 0]);
        let mut days = vec![CountsByDepth(usual_day); 9];
        days.push(CountsByDepth(item));
        BurstRule::fit(&days, 200).iter().any(|rule| rule.is_burst(&CountsByDepth(item), 4))
    }

    fn depth(items: usize, feedback_items: usize, span_ms: i64) -> HistoryDepth {
        HistoryExtent { items, feedback_items, reported_items: 0, span_ms, is_undated: false }.depth()
    }

    #[test]
    fn an_id_is_established_by_coming_back_and_not_by_a_few_decoys() {
        assert_eq!(depth(100, 100, 0), HistoryDepth::OneVisit);
        assert_eq!(depth(2, 1, ESTABLISHING_SPAN_MS), HistoryDepth::Established);
        assert_eq!(depth(5, 5, 60_000), HistoryDepth::OneVisit);
        assert_eq!(depth(1, 1, i64::MAX), HistoryDepth::OneItem);
        assert_eq!(depth(500, 0, i64::MAX), HistoryDepth::OneItem);
    }

    #[test]
    fn a_burst_is_relative_to_what_is_usual_for_the_site() {
        let regulars = [200, 0, 0];
        for item in [[0, 0, 5], [0, 0, 5_000], [0, 50, 0], [20, 0, 50]] {
            assert!(is_burst(regulars, item), "{item:?}");
        }
        assert!(!is_burst(regulars, [150, 0, 50]));

        let mostly_anonymous = [80, 0, 90];
        assert!(is_burst(mostly_anonymous, [0, 0, 50]));
        assert!(!is_burst(mostly_anonymous, [15, 0, 135]));

        let sessions = [0, 500, 50];
        assert!(is_burst(sessions, [0, 0, 50]));
        assert!(!is_burst(sessions, [0, 500, 200]));
        assert!(!is_burst([0, 0, 500], [0, 0, 5_000]), "there is nobody to compare with");
    }
}
