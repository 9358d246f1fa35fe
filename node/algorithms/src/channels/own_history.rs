//! Summarizes when and how often a user liked each of their items, in terms of their visits.

use docent_feedback::Interaction;
use docent_types::HOUR_MS;
use docent_types::visit::{EventMoment, VISIT_TIMEOUT_MS, visit_numbers};
use serde::{Deserialize, Serialize};

/// The weight of a visit relative to the next newer one.
const VISIT_DECAY: f32 = 0.85;

/// A user's earlier likes of one item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct PastLikes {
    /// The number of likes, at least 1.
    pub(crate) count: u16,
    /// The number of the user's likes that are newer than the last one of this item.
    pub(crate) likes_since: u16,
    /// The share of the user's visits that had the item, from 0 to 1. Recent visits count more.
    pub(crate) visit_share: f32,
    /// The hours from the item's last like to the user's last like. It is 0 for an item of the last visit.
    pub(crate) hours_before_last: f32,
    /// The mean hours between the visits that had the item, or 0 if there was only one.
    pub(crate) interval_hours: f32,
    pub(crate) is_in_last_visit: bool,
    pub(crate) is_purchased: bool,
}

/// What the times and repeats of a history say.
#[derive(Debug, Default)]
pub(crate) struct OwnHistory {
    /// One entry for each liked item, in the same order.
    pub(crate) items: Vec<PastLikes>,
    /// The time of the newest like, in Unix milliseconds.
    pub(crate) last_ms: Option<i64>,
    /// The number of likes in the last visit.
    pub(crate) last_visit_len: u32,
    /// The share of the likes that repeated an earlier one, from 0 to 1. It is smoothed towards 0.
    pub(crate) repeat_share: f32,
}

impl OwnHistory {
    pub(crate) fn new(liked: &[Interaction]) -> OwnHistory {
        let mut events: Vec<(EventMoment, usize)> = Vec::with_capacity(liked.len());
        for (index, interaction) in liked.iter().enumerate() {
            events.extend(interaction.earlier_likes.iter().map(|moment| (*moment, index)));
            events.push((interaction.newest_moment(), index));
        }
        events.sort_by_key(|(moment, _)| moment.time_ms);
        let visits = visit_numbers(events.iter().map(|(moment, _)| *moment));
        let (Some((last, _)), Some(&last_visit)) = (events.last(), visits.last()) else { return OwnHistory::default() };

        let weights = std::iter::successors(Some(1.0), |weight| Some(weight * VISIT_DECAY));
        let weights_newest_first: Vec<f32> = weights.take(last_visit as usize + 1).collect();
        let total_weight: f32 = weights_newest_first.iter().sum();
        let mut item_visits = vec![ItemVisits::default(); liked.len()];
        for ((_, index), visit) in events.iter().zip(&visits) {
            item_visits[*index].add(*visit, weights_newest_first[(last_visit - visit) as usize]);
        }

        let mut items = Vec::with_capacity(liked.len());
        for (interaction, visits) in liked.iter().zip(item_visits) {
            let first_ms = interaction.earlier_likes.first().map_or(interaction.last_ms, |first| first.time_ms);
            let likes_since = events.len() - events.partition_point(|(other, _)| other.time_ms <= interaction.last_ms);
            let is_in_last_visit = visits.newest == Some(last_visit);
            let mut past = PastLikes {
                count: u16::try_from(interaction.earlier_likes.len() + 1).unwrap_or(u16::MAX),
                likes_since: u16::try_from(likes_since).unwrap_or(u16::MAX),
                visit_share: visits.weight / total_weight,
                is_in_last_visit,
                is_purchased: interaction.is_purchased,
                ..PastLikes::default()
            };
            if !is_in_last_visit {
                past.hours_before_last = hours_between(interaction.last_ms, last.time_ms);
            }
            if visits.count > 1 {
                past.interval_hours = hours_between(first_ms, interaction.last_ms) / (visits.count - 1) as f32;
            }
            items.push(past);
        }
        OwnHistory {
            items,
            last_ms: Some(last.time_ms),
            last_visit_len: visits.iter().rev().take_while(|visit| **visit == last_visit).count() as u32,
            repeat_share: (events.len() - liked.len()) as f32 / (events.len() + 2) as f32,
        }
    }
}

/// The visits in which one item was liked.
#[derive(Clone, Copy, Default)]
struct ItemVisits {
    count: u32,
    weight: f32,
    newest: Option<u32>,
}

impl ItemVisits {
    fn add(&mut self, visit: u32, weight: f32) {
        if self.newest != Some(visit) {
            self.count += 1;
            self.weight += weight;
            self.newest = Some(visit);
        }
    }
}

fn hours_between(earlier_ms: i64, later_ms: i64) -> f32 {
    later_ms.saturating_sub(earlier_ms) as f32 / HOUR_MS as f32
}

/// Returns the hours between a user's last like and a request, or 0 if the visit continues. They are rounded down to a
/// power of the square root of 2, so that a repeated request gets the same list.
pub(crate) fn idle_hours(last_ms: i64, request_ms: i64) -> f32 {
    let exact = hours_between(last_ms, request_ms);
    let steps = std::iter::successors(Some(VISIT_TIMEOUT_MS as f32 / HOUR_MS as f32), |hours| {
        Some(hours * std::f32::consts::SQRT_2)
    });
    steps.take_while(|hours| *hours <= exact).last().unwrap_or(0.0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_feedback::LikeEvent;
    use docent_types::ItemId;

    const DAY_MS: i64 = 86_400_000;

    fn bought_on(id: &str, days: &[i64]) -> Interaction {
        let purchase = |day: &i64| LikeEvent {
            moment: EventMoment { time_ms: day * DAY_MS, session: 0 },
            weight: 1.0,
            is_purchase: true,
        };
        Interaction::from_likes(ItemId::new(id).unwrap(), days.iter().map(purchase)).unwrap()
    }

    #[test]
    fn a_weekly_item_is_in_every_visit_and_has_an_interval_of_a_week() {
        let history = OwnHistory::new(&[bought_on("milk", &[0, 7, 14]), bought_on("salt", &[7])]);
        let [milk, salt] = history.items[..] else { panic!("expected two items") };
        assert_eq!((milk.count, milk.likes_since, milk.interval_hours, milk.is_in_last_visit), (3, 0, 168.0, true));
        assert!((milk.visit_share - 1.0).abs() < 1e-6 && (0.3..0.35).contains(&salt.visit_share));
        assert_eq!((salt.likes_since, salt.hours_before_last, salt.interval_hours), (1, 168.0, 0.0));
        assert_eq!((history.last_ms, history.last_visit_len), (Some(14 * DAY_MS), 1));
    }

    #[test]
    fn the_idle_time_is_zero_within_a_visit_and_then_changes_in_steps() {
        assert_eq!([-DAY_MS, VISIT_TIMEOUT_MS - 1, VISIT_TIMEOUT_MS].map(|ms| idle_hours(0, ms)), [0.0, 0.0, 0.5]);
        assert_eq!(idle_hours(0, DAY_MS), idle_hours(0, DAY_MS + 60_000));
        assert!((17.0..=24.0).contains(&idle_hours(0, DAY_MS)) && idle_hours(0, i64::MAX).is_finite());
    }
}
