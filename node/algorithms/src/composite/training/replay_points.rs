//! Chooses the moments of a user's timeline that are replayed, and the likes that each should predict. It does no I/O.

use super::timeline::UserEvents;
use docent_train::timeline::TimelineEvent;
use docent_types::visit::VISIT_TIMEOUT_MS;
use std::collections::BTreeMap;

/// The history lengths at which a cold-start user is replayed.
const COLD_START_REPLAY_POINTS: [usize; 5] = [1, 2, 3, 5, 10];
/// The number of a cold-start user's later visits whose start is replayed as well.
const COLD_START_VISITS: usize = 6;
/// The largest number of events that a point keeps if it is replayed as an anonymous visitor.
const MAX_ANONYMOUS_EVENTS: u64 = 5;
/// Within a visit, the relevance of a like relative to the one before.
const NEXT_LIKE_DECAY: f32 = 0.15;
/// At the start of a visit, the relevance of each further visit relative to the one before.
const NEXT_VISIT_DECAY: f32 = 0.6;
/// The number of the remaining lines of an order that are predicted, so that a few huge orders do not dominate.
const MAX_ORDER_LIKES: usize = 8;
/// Likes with a lower relevance are not predicted.
const MIN_RELEVANCE: f32 = 0.1;

/// Where in a timeline a replay point lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PointKind {
    VisitStart,
    WithinVisit,
    /// Between simultaneous events, such as the lines of an order. Nobody made a request there, but it shows the ranker
    /// what completes a cart.
    WithinOrder,
    /// Early in the history of a user who is held out entirely.
    ColdStart,
}

/// A moment just before a held-out event.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct ChosenPoint {
    pub(super) kind: PointKind,
    /// The index of the first event of the history. It is above 0 if the user is replayed as an anonymous visitor, of
    /// whom only the last few events are known.
    pub(super) history_start: usize,
    /// The index of the first event to predict.
    pub(super) offset: usize,
    /// The number of the user's requests that the point stands for, or 0 if it serves only to fit the ranker.
    pub(super) request_weight: f32,
}

/// Returns the points of a user who is held out entirely.
pub(super) fn cold_start_points(events: &UserEvents) -> Vec<ChosenPoint> {
    let early = COLD_START_REPLAY_POINTS.into_iter().filter(|offset| *offset < events.all.len());
    let visit_starts = (1..events.all.len()).filter(|offset| kind_at(&events.all, *offset) == PointKind::VisitStart);
    let mut kinds: BTreeMap<usize, PointKind> = early.map(|offset| (offset, PointKind::ColdStart)).collect();
    kinds.extend(visit_starts.take(COLD_START_VISITS).map(|offset| (offset, PointKind::VisitStart)));
    kinds
        .into_iter()
        .map(|(offset, kind)| ChosenPoint { kind, history_start: 0, offset, request_weight: 0.0 })
        .collect()
}

/// Chooses up to `max_points` points, divided among their kinds and spread evenly over the held-out events. `seed` is a
/// hash of the user.
pub(super) fn choose_points(events: &UserEvents, max_points: usize, seed: u64) -> Vec<ChosenPoint> {
    let kinds = [PointKind::VisitStart, PointKind::WithinVisit, PointKind::WithinOrder];
    let offsets = kinds.map(|kind| {
        let held_out = events.trained_count.max(1)..events.all.len();
        held_out.filter(|offset| kind_at(&events.all, *offset) == kind).collect::<Vec<usize>>()
    });
    let mut available = offsets.each_ref().map(Vec::len);
    if available[0] + available[1] > 0 {
        available[2] = available[2].min(max_points / 2);
    }

    let mut points = Vec::new();
    for ((kind, offsets), count) in kinds.into_iter().zip(&offsets).zip(share_evenly(max_points, available)) {
        // A new user's first point is no more typical than the others, so the spread starts anywhere.
        let phase = if events.trained_count == 0 { (seed >> 32) as usize % offsets.len().max(1) } else { 0 };
        let mut of_kind = Vec::with_capacity(count);
        for index in 0..count {
            let offset = offsets[(index * offsets.len() + phase) / count];
            let history_start =
                anonymous_history_start(&events.all, offset, kind, seed.rotate_right(7 * index as u32 + 9));
            of_kind.push(ChosenPoint { kind, history_start, offset, request_weight: 0.0 });
        }
        let is_request = |point: &ChosenPoint| point.history_start == 0 && kind != PointKind::WithinOrder;
        let request_count = of_kind.iter().filter(|point| is_request(point)).count();
        for point in of_kind.iter_mut().filter(|point| is_request(point)) {
            point.request_weight = offsets.len() as f32 / request_count as f32;
        }
        points.extend(of_kind);
    }
    points
}

fn kind_at(events: &[TimelineEvent], offset: usize) -> PointKind {
    match events[offset].timestamp_ms.saturating_sub(events[offset - 1].timestamp_ms) {
        ..=0 => PointKind::WithinOrder,
        VISIT_TIMEOUT_MS.. => PointKind::VisitStart,
        _ => PointKind::WithinVisit,
    }
}

/// Divides up to `total` among some claims, one at a time and in turns.
fn share_evenly<const N: usize>(total: usize, claims: [usize; N]) -> [usize; N] {
    let mut shares = [0; N];
    let mut remaining = total.min(claims.iter().sum());
    while remaining > 0 {
        for (share, claim) in shares.iter_mut().zip(claims) {
            if *share < claim && remaining > 0 {
                *share += 1;
                remaining -= 1;
            }
        }
    }
    shares
}

/// Decides by the `random` bits whether a point of a returning user is replayed as an anonymous visitor, and returns the
/// start of its history. Many requests bring only a cart or a few clicks, even if every stored user has a long history.
fn anonymous_history_start(events: &[TimelineEvent], offset: usize, kind: PointKind, random: u64) -> usize {
    let one_in = match kind {
        PointKind::WithinOrder => 2,
        PointKind::WithinVisit => 4,
        PointKind::VisitStart | PointKind::ColdStart => return 0,
    };
    let visit_start = (1..offset).rev().find(|index| kind_at(events, *index) == PointKind::VisitStart);
    match visit_start {
        Some(visit_start) if random.is_multiple_of(one_in) => {
            let length = 1 + (random >> 2) % MAX_ANONYMOUS_EVENTS;
            visit_start.max(offset.saturating_sub(length as usize))
        }
        _ => 0,
    }
}

/// A held-out like that the ranker should predict at a replay point.
#[derive(Clone, Copy, Debug)]
pub(super) struct TargetLike {
    pub(super) event: TimelineEvent,
    /// Above 0 and at most 1.
    pub(super) relevance: f32,
}

/// Returns up to `horizon` distinct items of the `future` events of a point.
///
/// Within a visit a list is replaced after each like, so it should have the very next one. At the start of a visit
/// nothing tells what comes first, so all of the visit counts the same. The same holds for all that a cold-start
/// user does. An event with a larger weight counts more.
pub(super) fn next_likes(future: &[TimelineEvent], kind: PointKind, horizon: usize) -> Vec<TargetLike> {
    let horizon = if kind == PointKind::WithinOrder { horizon.min(MAX_ORDER_LIKES) } else { horizon };
    let mut likes: Vec<TargetLike> = Vec::new();
    let mut nearness = 1.0;
    for (index, event) in future.iter().enumerate() {
        let previous = future[index.saturating_sub(1)];
        nearness *= match kind {
            PointKind::VisitStart if event.moment().starts_visit_after(previous.moment()) => NEXT_VISIT_DECAY,
            PointKind::WithinVisit | PointKind::WithinOrder if event.timestamp_ms != previous.timestamp_ms => {
                NEXT_LIKE_DECAY
            }
            _ => 1.0,
        };
        if nearness < MIN_RELEVANCE || likes.len() == horizon {
            break;
        }
        let relevance = nearness * event.weight.sqrt();
        match likes.iter_mut().find(|like| like.event.item == event.item) {
            Some(like) => like.relevance = like.relevance.max(relevance),
            None => likes.push(TargetLike { event: *event, relevance }),
        }
    }
    let max_relevance = likes.iter().map(|like| like.relevance).fold(f32::MIN_POSITIVE, f32::max);
    for like in &mut likes {
        like.relevance /= max_relevance;
    }
    likes
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: i64 = 86_400_000;

    fn events(trained_count: usize, times: &[i64]) -> UserEvents {
        let event = |(item, time_ms): (u32, &i64)| TimelineEvent {
            item,
            timestamp_ms: *time_ms,
            weight: 1.0,
            details: Default::default(),
        };
        UserEvents { all: (0..).zip(times).map(event).collect(), trained_count }
    }

    #[test]
    fn requests_keep_their_true_shares_and_none_lies_inside_an_order() {
        let clicks = events(0, &Vec::from_iter((0..20).chain([DAY_MS; 4])));
        let points = choose_points(&clicks, 6, 1 << 40);
        let weight =
            |kind| points.iter().filter(|point| point.kind == kind).map(|point| point.request_weight).sum::<f32>();
        assert_eq!(points.len(), 6);
        assert_eq!([PointKind::VisitStart, PointKind::WithinOrder].map(weight), [1.0, 0.0]);
        assert!((weight(PointKind::WithinVisit) - 19.0).abs() < 1e-4);
    }

    #[test]
    fn an_anonymous_history_has_only_the_current_visit() {
        let orders = events(2, &[0, 0, DAY_MS, DAY_MS, DAY_MS]);
        let points = (0..64).flat_map(|seed| choose_points(&orders, 6, seed << 9));
        let starts: std::collections::BTreeSet<usize> = points.map(|point| point.history_start).collect();
        assert_eq!(starts, [0, 2, 3].into());
    }

    #[test]
    fn a_whole_visit_is_predicted_at_its_start_and_mostly_the_next_like_within_it() {
        let future = events(0, &[0, 1, 2, 3, DAY_MS]).all;
        let relevances = |kind| Vec::from_iter(next_likes(&future, kind, 20).iter().map(|like| like.relevance));
        assert_eq!(relevances(PointKind::VisitStart), [1.0, 1.0, 1.0, 1.0, NEXT_VISIT_DECAY]);
        assert_eq!(relevances(PointKind::WithinVisit), [1.0, NEXT_LIKE_DECAY]);
    }
}
