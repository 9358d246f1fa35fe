//! When a collection's data has arrived, from which the coordinators tell that events or a connector have stopped.

use crate::error::{Error, Result};
use crate::import::MAX_SOURCE_BYTES;
use serde::{Deserialize, Serialize};

/// The most connectors and imports that one collection remembers.
pub const MAX_CONNECTORS: usize = 32;
/// The name under which the events of a collection are retired like a connector.
pub const EVENTS_SOURCE_NAME: &str = "events";

const MAX_REASON_BYTES: usize = 300;
const MAX_REMEMBERED_DAYS: usize = 28;
/// Data that arrived on fewer days may have been a single import or a trial.
const MIN_REGULAR_DAYS: usize = 4;
/// After this many days without a pause, a source is known to work at weekends.
const MIN_DAILY_DAYS: usize = 15;
/// The days from one arrival to the next that a source may take if it works at weekends.
const DAILY_GAP_DAYS: i64 = 3;
/// The days that any other source may take at least: from the Thursday before Easter to the Tuesday after it, and one
/// more for its time zone.
const HOLIDAY_GAP_DAYS: i64 = 6;

/// The latest days on which a source delivered data, counted in UTC from 1970.
///
/// They are kept in the order of their recording, so a day from a wrong clock displaces only one, and leaves in turn.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArrivalDays {
    days: Vec<i64>,
}

impl ArrivalDays {
    /// Returns true if an arrival on this day is remembered.
    pub fn contains(&self, day: i64) -> bool {
        self.days.contains(&day)
    }

    /// Records an arrival.
    pub fn record(&mut self, day: i64) {
        if !self.contains(day) {
            self.days.push(day);
        }
        if self.days.len() > MAX_REMEMBERED_DAYS {
            self.days.remove(0);
        }
    }

    /// Returns the days since the last arrival, if the source is regular and that is unusually long for it.
    pub fn unusual_gap(&self, today: i64) -> Option<i64> {
        let mut days: Vec<i64> = self.days.iter().copied().filter(|day| *day <= today).collect();
        if days.len() < MIN_REGULAR_DAYS {
            return None;
        }
        days.sort_unstable();
        let mut gaps: Vec<i64> = days.windows(2).map(|pair| pair[1] - pair[0]).collect();
        gaps.sort_unstable();
        // The longest tenth is left out, so that one outage does not hide the next.
        let usual_gap = gaps[gaps.len() - 1 - gaps.len() / 10];
        let is_daily = usual_gap == 1 && days.len() >= MIN_DAILY_DAYS;
        let max_gap = if is_daily { DAILY_GAP_DAYS } else { HOLIDAY_GAP_DAYS.max(2 * usual_gap) };
        let gap = today - days.last()?;
        (gap > max_gap).then_some(gap)
    }
}

/// When a collection has accepted events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventArrivals {
    pub days: ArrivalDays,
    /// The events ever accepted, as of the last record. A new leader tells by it whether more have arrived.
    pub event_count: u64,
}

/// The last report of a connector or an import.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorState {
    /// Milliseconds since 1970, by the clock of the coordinators' leader.
    pub reported_ms: i64,
    /// See [`ConnectorUpdate::interval_s`].
    pub interval_s: u32,
    pub is_failing: bool,
    /// The days on which single runs have ended.
    pub runs: ArrivalDays,
    /// See [`ConnectorUpdate::reason`].
    pub reason: String,
}

impl ConnectorState {
    /// Returns true if another report is expected.
    pub fn is_regular(&self) -> bool {
        self.interval_s > 0 || self.runs.days.len() >= MIN_REGULAR_DAYS
    }
}

/// What a connector reports about itself, or an operator about a connector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConnectorUpdate {
    pub name: String,
    /// The seconds until the next report, or 0 at the end of a single run.
    pub interval_s: u32,
    pub is_failing: bool,
    /// Forgets the connector until it reports again.
    pub is_retired: bool,
    /// Why the connector is failing, or empty. Everyone who may read the status sees it.
    pub reason: String,
}

impl ConnectorUpdate {
    /// Checks the name and the reason.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn validate(&self) -> Result<()> {
        if !(1..=MAX_SOURCE_BYTES).contains(&self.name.len()) || self.name.contains(is_forbidden_in_name) {
            let message = format!("name must have 1 to {MAX_SOURCE_BYTES} bytes, without quotes or control characters");
            return Err(Error::invalid("name", message));
        }
        if self.reason.len() > MAX_REASON_BYTES || self.reason.contains(is_forbidden_in_name) {
            let message = format!("reason may have {MAX_REASON_BYTES} bytes, without quotes or control characters");
            return Err(Error::invalid("reason", message));
        }
        if self.name == EVENTS_SOURCE_NAME && !self.is_retired {
            return Err(Error::invalid("name", format!("the name {EVENTS_SOURCE_NAME} is reserved")));
        }
        Ok(())
    }
}

/// Returns true for a character that would be unsafe in the shell command that the status suggests for a connector.
pub fn is_forbidden_in_name(character: char) -> bool {
    character.is_control() || matches!(character, '\'' | '`')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the days of a year that begin with an alarm. Day 0 is a Monday.
    fn alarm_days(has_arrival: impl Fn(i64) -> bool) -> Vec<i64> {
        let mut arrivals = ArrivalDays::default();
        let mut alarms = Vec::new();
        for day in 0..365 {
            if arrivals.unusual_gap(day).is_some() {
                alarms.push(day);
            }
            if has_arrival(day) {
                arrivals.record(day);
            }
        }
        alarms
    }

    #[test]
    fn weekends_holidays_batches_and_single_imports_raise_no_alarm() {
        for good_friday in [4, 11, 18, 102] {
            for open_days in [5, 6] {
                let easter = good_friday..good_friday + 4;
                assert!(alarm_days(|day| day % 7 < open_days && !easter.contains(&day)).is_empty());
            }
        }
        assert!(alarm_days(|day| day % 7 == 0).is_empty());
        assert!(alarm_days(|day| day % 30 == 0).is_empty());
        assert!(alarm_days(|day| day < 2).is_empty());
    }

    #[test]
    fn a_stop_is_reported_until_the_next_arrival_and_does_not_hide_the_next_stop() {
        assert_eq!(alarm_days(|day| !(50..55).contains(&day) && !(60..64).contains(&day)), [53, 54, 55, 63, 64]);
        assert_eq!(alarm_days(|day| day % 7 < 5 && day <= 70), Vec::from_iter(77..365_i64));
        assert_eq!(alarm_days(|day| day % 7 == 0 && day <= 70), Vec::from_iter(85..365_i64));
    }

    #[test]
    fn a_day_from_a_wrong_clock_neither_raises_nor_hides_an_alarm() {
        for wrong_day in [-365, 365] {
            let mut arrivals = ArrivalDays::default();
            for day in (0..=20).chain([wrong_day]) {
                arrivals.record(day);
            }
            assert_eq!(arrivals.unusual_gap(21), None);
            assert_eq!(arrivals.unusual_gap(24), Some(4));
        }
    }
}
