//! The decayed likes of an index's items: as they are now in serving, and as they were at any moment in a replay.
//!
//! Both list the *leaders* of each horizon, which are the items with at least 1 in 4,096 of the catalog's recent likes.
//! That rule bounds the lists, and gives the same ones however the catalog is divided.

use docent_model::trend::{DecayedLikes, Horizon, ItemLikeTrend};
use docent_serving::algorithm::LikeBucket;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The horizons that have a list of leaders.
pub(crate) const LEADER_HORIZONS: [Horizon; 3] = [Horizon::Hours, Horizon::Day, Horizon::Week];
/// Levels are stored as integers in units of 2^-20, so that they can be ordered.
const LEVEL_SCALE: f64 = (1 << 20) as f64;
/// A leader's level is at most this far below the catalog's: the logarithm of 4,096.
const MAX_LEADER_DISTANCE: i64 = (12.0 * std::f64::consts::LN_2 * LEVEL_SCALE) as i64;
/// Live lists reach down to half a leader's share, so that they stay complete when the catalog loses a few likes.
const LIVE_MARGIN: i64 = (std::f64::consts::LN_2 * LEVEL_SCALE) as i64;
/// A request for a time more than this before the newest like gets no live counts, which would be its future.
const MAX_REQUEST_LAG_MS: i64 = 24 * 3_600_000;
/// The number of moments for which a replay computes the leaders.
const CHECKPOINT_COUNT: usize = 32;

/// Item numbers with their levels, highest first.
type Leaders = BTreeSet<(Reverse<i64>, u32)>;

/// Returns [`DecayedLikes::log_level`] as an integer, which is `i64::MIN` for no likes.
fn level(likes: &DecayedLikes, horizon: Horizon) -> i64 {
    (likes.log_level(horizon) * LEVEL_SCALE) as i64
}

/// Returns the level that makes an item a leader. Without likes in the catalog, no item reaches it.
fn leader_level(catalog: &DecayedLikes, horizon: Horizon) -> i64 {
    level(catalog, horizon).checked_sub(MAX_LEADER_DISTANCE).unwrap_or(i64::MAX)
}

fn select_leaders(items: impl Iterator<Item = (u32, DecayedLikes)>, horizon: Horizon, min_level: i64) -> Leaders {
    let levels = items.map(|(number, likes)| (Reverse(level(&likes, horizon)), number));
    levels.filter(|(Reverse(level), _)| *level >= min_level).collect()
}

/// Sums the buckets of an item or of the catalog.
pub(crate) fn decay_buckets(buckets: &[LikeBucket]) -> DecayedLikes {
    let mut likes = DecayedLikes::default();
    for bucket in buckets.iter().filter(|bucket| bucket.likes > 0) {
        likes.add(bucket.time_ms, bucket.likes as f64);
    }
    likes
}

/// The source of an index's counts.
#[derive(Debug)]
pub(crate) enum LikeCounts {
    Live(LiveCounts),
    Replayed(CountHistory),
}

impl Default for LikeCounts {
    fn default() -> LikeCounts {
        LikeCounts::Live(LiveCounts { min_levels: [i64::MAX; LEADER_HORIZONS.len()], ..LiveCounts::default() })
    }
}

impl LikeCounts {
    /// Returns the counts for a request at `request_ms`, or `None` if there are none for that time.
    pub(crate) fn at(&self, request_ms: i64) -> Option<CountsAtRequest<'_>> {
        let (catalog, leaders) = match self {
            LikeCounts::Live(live) if request_ms.saturating_add(MAX_REQUEST_LAG_MS) < live.catalog.time_ms => {
                return None;
            }
            LikeCounts::Live(live) => (live.catalog, &live.leaders),
            LikeCounts::Replayed(history) => {
                let checkpoint = history.checkpoints.partition_point(|(time_ms, _)| *time_ms <= request_ms);
                (likes_at(&history.catalog, request_ms), &history.checkpoints[checkpoint.checked_sub(1)?].1)
            }
        };
        (catalog.total > 0.0).then_some(CountsAtRequest { source: self, request_ms, catalog, leaders })
    }
}

/// The counts that one request sees.
pub(crate) struct CountsAtRequest<'a> {
    source: &'a LikeCounts,
    request_ms: i64,
    catalog: DecayedLikes,
    leaders: &'a [Leaders; LEADER_HORIZONS.len()],
}

impl CountsAtRequest<'_> {
    /// Returns the trend of the item with this number.
    pub(crate) fn trend(&self, number: u32) -> ItemLikeTrend {
        let likes = match self.source {
            LikeCounts::Live(live) => live.items.get(number as usize).copied(),
            LikeCounts::Replayed(history) => {
                history.items.get(number as usize).map(|states| likes_at(states, self.request_ms))
            }
        };
        ItemLikeTrend::new(&likes.unwrap_or_default(), &self.catalog)
    }

    /// Hints that an item's [`Self::trend`] will be read soon.
    pub(crate) fn prefetch(&self, number: u32) {
        if let LikeCounts::Live(live) = self.source
            && let Some(likes) = live.items.get(number as usize)
        {
            docent_index::prefetch(likes);
        }
    }

    /// Iterates over the leaders of the horizon at this index of [`LEADER_HORIZONS`], highest first. Each item number
    /// comes with the logarithm of the item's share of the recent likes.
    pub(crate) fn leaders(&self, index: usize) -> impl Iterator<Item = (u32, f32)> {
        let catalog_level = level(&self.catalog, LEADER_HORIZONS[index]);
        let min_level = leader_level(&self.catalog, LEADER_HORIZONS[index]);
        let leaders = self.leaders[index].iter().take_while(move |(Reverse(level), _)| *level >= min_level);
        leaders.map(move |(Reverse(level), number)| (*number, ((level - catalog_level) as f64 / LEVEL_SCALE) as f32))
    }
}

/// The current counts of a shard.
#[derive(Debug, Default)]
pub(crate) struct LiveCounts {
    /// By item number. Items beyond the end have no likes.
    items: Vec<DecayedLikes>,
    catalog: DecayedLikes,
    /// For each horizon, exactly the items that reach its entry of `min_levels`.
    leaders: [Leaders; LEADER_HORIZONS.len()],
    min_levels: [i64; LEADER_HORIZONS.len()],
}

impl LiveCounts {
    /// Replaces the likes of some items, given by number, and those of the catalog.
    pub(crate) fn update(&mut self, items: impl IntoIterator<Item = (u32, DecayedLikes)>, catalog: DecayedLikes) {
        self.set_catalog(catalog);
        for (number, likes) in items {
            if self.items.len() <= number as usize {
                self.items.resize(number as usize + 1, DecayedLikes::default());
            }
            let previous = std::mem::replace(&mut self.items[number as usize], likes);
            for (index, horizon) in LEADER_HORIZONS.into_iter().enumerate() {
                self.leaders[index].remove(&(Reverse(level(&previous, horizon)), number));
                let level = level(&likes, horizon);
                if level >= self.min_levels[index] {
                    self.leaders[index].insert((Reverse(level), number));
                }
            }
        }
    }

    fn set_catalog(&mut self, catalog: DecayedLikes) {
        self.catalog = catalog;
        for (index, horizon) in LEADER_HORIZONS.into_iter().enumerate() {
            let needed_level = leader_level(&catalog, horizon);
            let min_level = needed_level - LIVE_MARGIN;
            if needed_level < self.min_levels[index] {
                self.leaders[index] = select_leaders((0..).zip(self.items.iter().copied()), horizon, min_level);
                self.min_levels[index] = min_level;
            } else if min_level > self.min_levels[index] {
                self.leaders[index].split_off(&(Reverse(min_level - 1), 0));
                self.min_levels[index] = min_level;
            }
        }
    }
}

/// The likes of an item or of the catalog, as requests see them until the next change.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimedLikeCounts {
    /// The time of the first request that sees this state, in Unix milliseconds.
    pub(crate) from_ms: i64,
    pub(crate) likes: DecayedLikes,
}

/// The counts of an index's items after each change in the replayed period.
#[derive(Debug)]
pub(crate) struct CountHistory {
    /// By item number, the item's successive states.
    items: Vec<Vec<TimedLikeCounts>>,
    catalog: Arc<[TimedLikeCounts]>,
    /// Ascending times, each with its leaders.
    checkpoints: Vec<(i64, [Leaders; LEADER_HORIZONS.len()])>,
}

/// Returns the likes of the newest state that has begun by `time_ms`, or no likes. `states` must be oldest first.
pub(crate) fn likes_at(states: &[TimedLikeCounts], time_ms: i64) -> DecayedLikes {
    let past = &states[..states.partition_point(|state| state.from_ms <= time_ms)];
    past.last().map(|state| state.likes).unwrap_or_default()
}

impl CountHistory {
    /// Indexes the chronological states of each item and of the catalog.
    pub(crate) fn new(items: Vec<Vec<TimedLikeCounts>>, catalog: Arc<[TimedLikeCounts]>) -> CountHistory {
        let sampled = catalog.iter().step_by(catalog.len().div_ceil(CHECKPOINT_COUNT).max(1));
        // Most items of a large catalog never reach the lowest level that makes a leader at any checkpoint.
        let min_levels = LEADER_HORIZONS.map(|horizon| {
            let lowest = sampled.clone().map(|state| leader_level(&state.likes, horizon)).min();
            (horizon, lowest.unwrap_or(i64::MAX))
        });
        let may_lead =
            |state: &TimedLikeCounts| min_levels.iter().any(|(horizon, min)| level(&state.likes, *horizon) >= *min);
        let contenders: Vec<u32> =
            (0..items.len() as u32).filter(|number| items[*number as usize].iter().any(may_lead)).collect();

        let mut checkpoints = Vec::new();
        for TimedLikeCounts { from_ms, likes } in sampled {
            let states = contenders.iter().map(|number| (*number, likes_at(&items[*number as usize], *from_ms)));
            let leaders =
                LEADER_HORIZONS.map(|horizon| select_leaders(states.clone(), horizon, leader_level(likes, horizon)));
            checkpoints.push((*from_ms, leaders));
        }
        CountHistory { items, catalog, checkpoints }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;
    const WEEK_INDEX: usize = 2;

    fn likes(buckets: &[(i64, u64)]) -> DecayedLikes {
        decay_buckets(&Vec::from_iter(buckets.iter().map(|&(day, likes)| LikeBucket { time_ms: day * DAY_MS, likes })))
    }

    fn leaders(counts: &LikeCounts, day: i64) -> Option<Vec<u32>> {
        Some(counts.at(day * DAY_MS)?.leaders(WEEK_INDEX).map(|(number, _)| number).collect())
    }

    #[test]
    fn live_leaders_follow_the_catalog_up_and_down_and_are_withheld_from_the_past() {
        let mut counts = LikeCounts::default();
        let mut update = |items: Vec<(u32, DecayedLikes)>, catalog| {
            let LikeCounts::Live(live) = &mut counts else { panic!("expected live counts") };
            live.update(items, catalog);
            (leaders(&counts, 10), leaders(&counts, 5))
        };
        assert_eq!(
            update(vec![(0, likes(&[(9, 1)])), (1, likes(&[(9, 5)]))], likes(&[(9, 6)])),
            (Some(vec![1, 0]), None)
        );
        let flood = likes(&[(9, 100_000)]);
        assert_eq!(update(vec![(2, flood)], flood).0, Some(vec![2]));
        assert_eq!(update(vec![(2, likes(&[]))], likes(&[(9, 6)])).0, Some(vec![1, 0]));
    }

    #[test]
    fn a_replay_sees_only_the_likes_before_its_request() {
        let state =
            |buckets: &[(i64, u64)]| TimedLikeCounts { from_ms: likes(buckets).time_ms + 1, likes: likes(buckets) };
        let old = vec![state(&[(1, 10)])];
        let rising = vec![state(&[(1, 1)]), state(&[(1, 1), (3, 50)])];
        let catalog = vec![state(&[(1, 11)]), state(&[(1, 11), (3, 50)])];
        let counts = LikeCounts::Replayed(CountHistory::new(vec![old, rising], catalog.into()));
        assert_eq!([1, 3, 4].map(|day| leaders(&counts, day)), [None, Some(vec![0, 1]), Some(vec![1, 0])]);
        let surge = |day: i64| counts.at(day * DAY_MS).unwrap().trend(1).surge;
        assert!(surge(3) == 0.0 && surge(4) > 0.0);
    }
}
