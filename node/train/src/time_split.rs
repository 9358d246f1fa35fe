//! Holds out everything after one point in time, so that a model is evaluated on its future, as it is in production.
//!
//! The workers report a [`TimeSample`] for each virtual worker, from which the driver chooses the [`TimeCut`]. Splitting
//! each user separately instead would let the model learn from other users' future, and cut visits in the middle (Ji et
//! al., *A critical study on data leakage in recommender system offline evaluation*, 2023). It does no I/O.

use crate::UserHistory;
use docent_types::visit::VISIT_TIMEOUT_MS;
use serde::{Deserialize, Serialize};

/// The number of event times, and of users, that a virtual worker reports at most.
const SAMPLE_SIZE: usize = 256;
/// No more events than this are held out, unless they are simultaneous. A longer holdout would only make the evaluated
/// model older than a live one ever is.
const MAX_HELD_OUT_EVENTS: f64 = 65_536.0;
/// The number of users with events on both sides of the cut from which no other users are needed.
const MIN_RETURNING_USERS: f64 = 500.0;
/// The number of users who are split separately if there are fewer.
const SEPARATELY_SPLIT_USERS: f64 = 2_048.0;
/// The number of users who begin after the cut from which no user has to be held out entirely.
const MIN_NEW_USERS: f64 = 500.0;

/// Summarizes when the events of one virtual worker happened. Times are in Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct TimeSample {
    event_count: u64,
    /// Evenly spaced quantiles of the events' times.
    event_times: Vec<i64>,
    /// The number of users with more than one event.
    user_count: u64,
    /// The times of the first and the last event of some of those users.
    user_spans: Vec<(i64, i64)>,
}

/// Returns the times of all of a user's events, in no particular order.
fn event_times(user: &UserHistory) -> impl Iterator<Item = i64> + Clone {
    let repeated = user.side_features.iter().flat_map(|features| &features.repeated_events);
    user.positives.iter().map(|positive| positive.last_ts_ms).chain(repeated.map(|event| event.timestamp_ms))
}

/// Returns up to [`SAMPLE_SIZE`] values, each from the middle of an equal part of the sorted `values`.
pub(crate) fn quantiles<T: Copy + Ord>(mut values: Vec<T>) -> Vec<T> {
    values.sort_unstable();
    let count = values.len().min(SAMPLE_SIZE);
    (0..count).map(|part| values[(2 * part + 1) * values.len() / (2 * count)]).collect()
}

impl TimeSample {
    /// Summarizes the users of one virtual worker.
    pub fn new(users: &[UserHistory]) -> TimeSample {
        let mut times = Vec::new();
        let mut spans = Vec::new();
        for user in users {
            let start = times.len();
            times.extend(event_times(user));
            let own_times = &times[start..];
            if let (2.., Some(first), Some(last)) = (own_times.len(), own_times.iter().min(), own_times.iter().max()) {
                spans.push((*first, *last));
            }
        }
        TimeSample {
            event_count: times.len() as u64,
            event_times: quantiles(times),
            user_count: spans.len() as u64,
            user_spans: quantiles(spans),
        }
    }
}

/// A sampled user, who stands for `weight` users.
struct SampledUser {
    first_ms: i64,
    last_ms: i64,
    weight: f64,
}

/// The times at which a job's data is split, in Unix milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeCut {
    /// All events from this time on are held out.
    pub cut_ms: i64,
    /// A user whose last event lies between this time and the cut has their last visits held out. It equals `cut_ms` if
    /// enough users have events on both sides of the cut, or if an imported model was trained only on earlier events.
    pub separate_from_ms: i64,
    /// The time of some event shortly before `separate_from_ms`, from which a replay needs the time of every event.
    pub replay_from_ms: i64,
    /// True if so many users begin after the cut that they show what suits new users.
    pub has_new_users: bool,
}

impl TimeCut {
    /// Chooses the cut that holds out about `fraction` of the events. `samples` must be in the order of their virtual
    /// workers. Returns `None` if the data has no usable times. `trained_until_ms` has the end of the training data
    /// of each model that the job imports, or 0 for one that has seen no events.
    pub fn choose(samples: &[TimeSample], fraction: f32, trained_until_ms: &[i64]) -> Option<TimeCut> {
        let mut events = Vec::new();
        let mut users = Vec::new();
        for sample in samples {
            let weight = sample.event_count as f64 / sample.event_times.len() as f64;
            events.extend(sample.event_times.iter().map(|time_ms| (*time_ms, weight)));
            let weight = sample.user_count as f64 / sample.user_spans.len() as f64;
            users.extend(sample.user_spans.iter().map(|&(first_ms, last_ms)| SampledUser {
                first_ms,
                last_ms,
                weight,
            }));
        }
        // Data that was imported without times has the times of its batches, which few users straddle.
        if 4.0 * count_users(&users, |user| user.first_ms < user.last_ms) <= count_users(&users, |_| true) {
            return None;
        }
        events.sort_by_key(|(time_ms, _)| *time_ms);
        let cut_ms = nearest_cut(&events, f64::from(fraction))?;

        // Such an import counts as not having seen the holdout, so no event before the cut may be held out.
        let does_import_end_before_cut = trained_until_ms.iter().any(|end_ms| (1..=cut_ms).contains(end_ms));
        let returning_users = count_users(&users, |user| user.first_ms < cut_ms && cut_ms <= user.last_ms);
        let mut separate_from_ms = cut_ms;
        if returning_users < MIN_RETURNING_USERS && !does_import_end_before_cut {
            separate_from_ms = start_of_most_recent_users(&mut users, cut_ms);
        }
        let earlier_events = &events[..events.partition_point(|(time_ms, _)| *time_ms < separate_from_ms)];
        Some(TimeCut {
            cut_ms,
            separate_from_ms,
            replay_from_ms: earlier_events.last().map_or(0, |(time_ms, _)| *time_ms),
            has_new_users: count_users(&users, |user| user.first_ms >= cut_ms) >= MIN_NEW_USERS,
        })
    }

    /// Returns the time from which a user's events are held out, or `None` if the user is only trained on.
    pub(crate) fn for_user(&self, user: &UserHistory, fraction: f32) -> Option<i64> {
        let last_ms = event_times(user).max()?;
        if last_ms >= self.cut_ms {
            return Some(self.cut_ms);
        }
        if last_ms < self.separate_from_ms {
            return None;
        }
        let mut times: Vec<i64> = event_times(user).collect();
        times.sort_unstable();
        let target = times.len() as f64 * (1.0 - f64::from(fraction));
        // A cut between two visits is preferred, as long as a third of the events remain for training.
        let between_visits = nearest_pause(&times, times.len().div_ceil(3), target, VISIT_TIMEOUT_MS);
        between_visits.or_else(|| nearest_pause(&times, 1, target, 1))
    }
}

fn count_users(users: &[SampledUser], is_counted: impl Fn(&SampledUser) -> bool) -> f64 {
    users.iter().filter(|user| is_counted(user)).map(|user| user.weight).sum()
}

/// Returns the time from which the weighted, sorted `events` come closest to the wanted share. Returns `None` if every
/// time would hold out nothing or more than half.
fn nearest_cut(events: &[(i64, f64)], fraction: f64) -> Option<i64> {
    let total: f64 = events.iter().map(|(_, weight)| weight).sum();
    let target = (fraction * total).min(MAX_HELD_OUT_EVENTS);
    let mut held_out = 0.0;
    let mut best: Option<(i64, f64)> = None;
    for simultaneous in events.chunk_by(|a, b| a.0 == b.0).rev() {
        held_out += simultaneous.iter().map(|(_, weight)| weight).sum::<f64>();
        if held_out > total / 2.0 {
            break;
        }
        let ratio = (held_out / target).max(target / held_out);
        if best.is_none_or(|(_, best_ratio)| ratio < best_ratio) {
            best = Some((simultaneous[0].0, ratio));
        }
    }
    best.map(|(time_ms, _)| time_ms)
}

/// Returns the time from which about [`SEPARATELY_SPLIT_USERS`] users had their last event before `cut_ms`.
fn start_of_most_recent_users(users: &mut [SampledUser], cut_ms: i64) -> i64 {
    users.sort_by_key(|user| user.last_ms);
    let mut count = 0.0;
    for user in users.iter().rev().filter(|user| user.last_ms < cut_ms) {
        count += user.weight;
        if count >= SEPARATELY_SPLIT_USERS {
            return user.last_ms;
        }
    }
    0
}

/// Returns the time of the event that follows a pause of at least `min_pause_ms`, and whose index in the sorted `times`
/// is nearest to `target` and at least `min_index`.
fn nearest_pause(times: &[i64], min_index: usize, target: f64, min_pause_ms: i64) -> Option<i64> {
    let pauses = (min_index.max(1)..times.len()).filter(|index| times[*index] - times[index - 1] >= min_pause_ms);
    let nearest = pauses.min_by(|a, b| (*a as f64 - target).abs().total_cmp(&(*b as f64 - target).abs()));
    nearest.map(|index| times[index])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Positive;

    const HOUR_MS: i64 = 3_600_000;

    fn user(times: impl IntoIterator<Item = i64>) -> UserHistory {
        let positive = |(item, last_ts_ms)| Positive {
            item,
            confidence: 1.0,
            last_ts_ms,
            first_log_index: 1,
            details: Default::default(),
        };
        UserHistory {
            slot: 0,
            id: "u".into(),
            positives: (0..).zip(times).map(positive).collect(),
            side_features: None,
            depth: Default::default(),
            is_customer: false,
        }
    }

    fn choose(users: &[UserHistory]) -> Option<TimeCut> {
        TimeCut::choose(&users.chunks(100).map(TimeSample::new).collect::<Vec<_>>(), 0.1, &[])
    }

    #[test]
    fn one_time_holds_out_the_wanted_share_and_keeps_simultaneous_events_together() {
        let weekly_orders: Vec<_> = (0..1_000).map(|_| user((0..40).map(|event| event / 5 * HOUR_MS))).collect();
        let cut = choose(&weekly_orders).unwrap();
        assert_eq!((cut.cut_ms, cut.separate_from_ms, cut.replay_from_ms), (7 * HOUR_MS, 7 * HOUR_MS, 6 * HOUR_MS));
        assert_eq!(cut.for_user(&weekly_orders[0], 0.1), Some(7 * HOUR_MS));
        assert_eq!(cut.for_user(&user([0, HOUR_MS]), 0.1), None);
    }

    #[test]
    fn if_few_users_return_after_the_cut_the_most_recent_others_are_split_between_visits() {
        let one_visit_each: Vec<_> = (0..10_000).map(|n| user((0..3).map(|event| n * HOUR_MS + event))).collect();
        let cut = choose(&one_visit_each).unwrap();
        assert!((8_950..9_050).contains(&(cut.cut_ms / HOUR_MS)) && cut.has_new_users, "{cut:?}");
        assert!((6_900..7_000).contains(&(cut.separate_from_ms / HOUR_MS)), "{cut:?}");

        let start = 8_000 * HOUR_MS;
        let two_visits = user((0..20).map(|event| start + event + if event < 12 { 0 } else { HOUR_MS }));
        assert_eq!(cut.for_user(&two_visits, 0.1), Some(start + HOUR_MS + 12));
        assert_eq!(cut.for_user(&user((0..20).map(|event| start + event)), 0.1), Some(start + 18));
    }

    #[test]
    fn nothing_is_held_out_that_an_import_from_before_the_cut_has_seen() {
        let users: Vec<_> = (0..100).map(|n| user((0..3).map(|event| n * HOUR_MS + event))).collect();
        let is_early_user_split = |trained_until_ms| {
            let cut = TimeCut::choose(&[TimeSample::new(&users)], 0.1, &[trained_until_ms]).unwrap();
            cut.for_user(&users[50], 0.1).is_some()
        };
        assert_eq!([0, 80 * HOUR_MS, 100 * HOUR_MS].map(is_early_user_split), [true, false, true]);
    }

    #[test]
    fn data_with_only_the_times_of_its_import_has_no_cut() {
        assert_eq!(choose(&Vec::from_iter((0..1_000).map(|n| user([n / 100; 5])))), None);
        assert_eq!(choose(&[]), None);
    }
}
