//! Reads times that have no zone, and notices when they are read in the wrong one.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
/// The offsets of the westernmost and the easternmost zone.
const MIN_OFFSET_MS: i64 = -12 * HOUR_MS;
const MAX_OFFSET_MS: i64 = 14 * HOUR_MS;
/// Offsets are multiples of this, and a new row's age may differ from one by the tolerance.
const OFFSET_STEP_MS: i64 = 30 * MINUTE_MS;
const OFFSET_TOLERANCE_MS: i64 = 5 * MINUTE_MS;
/// One row may have been entered late. The same offset in this many polls is no coincidence.
const MIN_AGREEING_POLLS: u32 = 3;

/// Returns the earliest time that a clock in UTC or in `zone` shows from `time_ms` on. Without a zone, it allows for
/// all, because the column that a query compares with `:since` need not be in its result.
pub(crate) fn earliest_reading(time_ms: i64, zone: Option<&TimeZone>) -> i64 {
    let Some(zone) = zone else { return time_ms.saturating_add(MIN_OFFSET_MS) };
    // The clocks may be about to go back.
    let later_offset_ms = offset_at(zone, time_ms.saturating_add(3 * HOUR_MS));
    time_ms.saturating_add(offset_at(zone, time_ms).min(later_offset_ms).min(0))
}

fn offset_at(zone: &TimeZone, time_ms: i64) -> i64 {
    Timestamp::from_millisecond(time_ms).map_or(0, |time| i64::from(zone.to_offset(time).seconds()) * 1_000)
}

/// Converts a cell with a local time. Returns `None` if it is no time, is out of range, or stands for a missing one.
pub(crate) fn to_utc(cell: &[u8], zone: &TimeZone) -> Option<String> {
    let local: DateTime = std::str::from_utf8(cell).ok()?.parse().ok()?;
    if local == DateTime::constant(1, 1, 1, 0, 0, 0, 0) {
        return None;
    }
    Some(zone.to_timestamp(local).ok()?.to_string())
}

/// Compares the time of each poll's newest row with the server's clock.
#[derive(Default)]
pub(crate) struct TimeZoneCheck {
    /// It is `None` before the first poll, whose rows may have any age.
    newest_ms: Option<i64>,
    offset_ms: i64,
    agreeing_polls: u32,
}

impl TimeZoneCheck {
    pub(crate) fn observe(&mut self, newest_ms: i64, now_ms: i64) {
        let is_new = self.newest_ms.map_or(newest_ms > now_ms, |previous_ms| newest_ms > previous_ms);
        self.newest_ms = self.newest_ms.max(Some(newest_ms));
        let difference_ms = newest_ms.saturating_sub(now_ms);
        let offset_ms =
            difference_ms.saturating_add(OFFSET_STEP_MS / 2).div_euclid(OFFSET_STEP_MS).saturating_mul(OFFSET_STEP_MS);
        if !is_new || !(MIN_OFFSET_MS..=MAX_OFFSET_MS).contains(&offset_ms) {
            return;
        }
        // A row from the past may merely be late, but none comes from the future.
        let is_late = offset_ms < 0 && (difference_ms - offset_ms).abs() > OFFSET_TOLERANCE_MS;
        let offset_ms = if is_late { 0 } else { offset_ms };
        self.agreeing_polls = if offset_ms == self.offset_ms { self.agreeing_polls.saturating_add(1) } else { 1 };
        self.offset_ms = offset_ms;
    }

    /// Describes the offset of the latest new row, if it has one.
    pub(crate) fn warning(&self) -> Option<String> {
        let hours = self.offset_ms as f64 / HOUR_MS as f64;
        (self.offset_ms != 0).then(|| {
            format!(
                "new rows are dated {hours:+} h from the clock of the database, so clicks are not credited correctly; \
                 name the time zone of its local times with --time-zone"
            )
        })
    }

    pub(crate) fn is_certain(&self) -> bool {
        self.agreeing_polls >= MIN_AGREEING_POLLS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_misses_no_row_when_the_clocks_go_back_or_the_zone_is_unknown() {
        let zone = TimeZone::posix("EST5EDT,M3.2.0,M11.1.0").unwrap();
        assert_eq!(to_utc(b"2026-07-01 08:00:00", &zone).unwrap(), "2026-07-01T12:00:00Z");
        let time_ms = "2026-11-01T05:50:00Z".parse::<Timestamp>().unwrap().as_millisecond();
        assert_eq!(earliest_reading(time_ms, Some(&zone)), time_ms - 5 * HOUR_MS);
        assert_eq!(earliest_reading(time_ms, Some(&TimeZone::UTC)), time_ms);
        assert_eq!(earliest_reading(time_ms, None), time_ms - 12 * HOUR_MS);
    }

    #[test]
    fn only_new_rows_with_a_steady_offset_show_a_wrong_zone() {
        let now_ms = 100 * HOUR_MS;
        let mut check = TimeZoneCheck::default();
        for minute in 0..=3 {
            check.observe(now_ms - 5 * HOUR_MS + minute * MINUTE_MS, now_ms + minute * MINUTE_MS);
            assert_eq!(check.warning().is_some_and(|text| text.contains("-5 h")), minute > 0);
            assert_eq!(check.is_certain(), minute == 3);
        }
        check.observe(now_ms, now_ms);
        check.observe(now_ms, now_ms + HOUR_MS);
        assert_eq!(check.warning(), None);
    }
}
