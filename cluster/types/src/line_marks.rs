//! What the typed reading of an order, and the settlement of its copies, have noted on one of its events.

use crate::DAY_MS;
use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

/// The largest offsets of any zone from UTC, in minutes.
const MAX_OFFSET_AHEAD: i16 = 14 * 60;
const MAX_OFFSET_BEHIND: i16 = -12 * 60;

/// The marks of an order's event. Format 35 has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LineMarks {
    /// Set if a typed reading has written the event. See [`crate::order::Order::feed`].
    pub feed: Option<u16>,
    /// Whether the order has only a date, whose midnight in UTC is the timestamp.
    pub is_date: bool,
    /// Set if the source has a wall clock, which shows the timestamp plus this offset.
    pub offset_minutes: Option<i16>,
    /// The source's time of change, where a connector's mark has the place of the revision.
    pub changed_ms: Option<i64>,
    /// Whether a whole reading has had the event.
    pub is_whole: bool,
    /// The time of change of the newest whole reading.
    pub whole_ms: Option<i64>,
    /// True for a gift or the part of a kit.
    pub is_unchosen: bool,
    /// True for a refund that the lines of its order share.
    pub is_for_order: bool,
    /// True for a report of which a later reading says that the order does not have it any more.
    pub is_replaced: bool,
    /// `None` unless the order has come in several ways.
    pub standing: Option<Standing>,
}

/// How an event counts in an order that has come in several ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Counts,
    /// It counts with the amount that has these bits as an `f32`, which another copy knows better.
    CountsAs(u32),
    /// Another event counts instead.
    Copy,
}

impl LineMarks {
    /// Returns the marks as four numbers: the flags with the small fields, the two times and the settled amount.
    pub(crate) fn to_numbers(self) -> [Option<i64>; 4] {
        let flags = [
            self.feed.is_some(),
            self.is_date,
            self.offset_minutes.is_some(),
            self.is_whole,
            self.is_unchosen,
            self.is_for_order,
            self.is_replaced,
            self.standing == Some(Standing::Counts),
            self.standing == Some(Standing::Copy),
        ];
        let bits = flags.into_iter().rev().fold(0, |bits, flag| bits << 1 | i64::from(flag))
            | i64::from(self.offset_minutes.unwrap_or(0) as u16) << 16
            | i64::from(self.feed.unwrap_or(0)) << 32;
        let amount = match self.standing {
            Some(Standing::CountsAs(amount)) => Some(i64::from(amount)),
            _ => None,
        };
        [(bits != 0).then_some(bits), self.changed_ms, self.whole_ms, amount]
    }

    pub(crate) fn from_numbers([bits, changed_ms, whole_ms, amount]: [Option<i64>; 4]) -> LineMarks {
        let bits = bits.unwrap_or(0);
        let has = |flag: u32| bits >> flag & 1 == 1;
        let standing = has(7).then_some(Standing::Counts).or(has(8).then_some(Standing::Copy));
        LineMarks {
            feed: has(0).then_some((bits >> 32) as u16),
            is_date: has(1),
            offset_minutes: has(2).then_some((bits >> 16) as i16),
            changed_ms,
            is_whole: has(3),
            whole_ms,
            is_unchosen: has(4),
            is_for_order: has(5),
            is_replaced: has(6),
            standing: amount.map(|amount| Standing::CountsAs(amount as u32)).or(standing),
        }
    }

    /// Returns true if the event counts neither as a sale nor as a refund.
    pub fn is_void(&self) -> bool {
        self.standing.map_or(self.is_replaced, |standing| standing == Standing::Copy)
    }

    /// Returns the amount with which an event of this value counts.
    pub fn amount(&self, value: Option<f32>) -> Option<f32> {
        if let Some(Standing::CountsAs(bits)) = self.standing { Some(f32::from_bits(bits)) } else { value }
    }

    /// Returns the earliest and the latest time at which an event with this timestamp may have happened, given the
    /// collection's zone. Without one, a date is that day anywhere.
    pub fn span_ms(&self, timestamp_ms: i64, zone: Option<&TimeZone>) -> (i64, i64) {
        let to_utc = |wall_ms: i64, fallback: i16| {
            let offset_minutes = zone.map_or(fallback, |zone| zone_offset_minutes(zone, wall_ms));
            wall_ms.saturating_sub(i64::from(offset_minutes) * 60_000)
        };
        if self.is_date {
            let end_ms = to_utc(timestamp_ms.saturating_add(DAY_MS), MAX_OFFSET_BEHIND);
            return (to_utc(timestamp_ms, MAX_OFFSET_AHEAD), end_ms.saturating_sub(1));
        }
        let time_ms = self
            .offset_minutes
            .map_or(timestamp_ms, |offset| to_utc(timestamp_ms.saturating_add(i64::from(offset) * 60_000), offset));
        (time_ms, time_ms)
    }
}

/// Returns how far a wall clock of `zone` is ahead of UTC. An hour that occurs twice is taken as the later one, so that
/// no order seems to precede its click.
pub fn zone_offset_minutes(zone: &TimeZone, wall_ms: i64) -> i16 {
    let Ok(wall) = Timestamp::from_millisecond(wall_ms) else { return 0 };
    let instant = zone.to_ambiguous_timestamp(Offset::UTC.to_datetime(wall)).later().unwrap_or(wall);
    ((wall_ms - instant.as_millisecond()) / 60_000) as i16
}
