//! The periods in which a person had opted out of collection. What happened in them is never stored, even if a source
//! sends it after the person has opted in again.

use crate::DAY_MS;
use crate::error::{Error, Result};
use crate::limits::MAX_FUTURE_MS;
use serde::{Deserialize, Serialize};

/// The most ended periods that are kept for one person. All replicas must use the same value.
pub const MAX_OPT_OUT_PERIODS: usize = 32;

const FIELD: &str = "opt_out_periods";
/// What ISO 8601 writes for the end of an interval that has none.
const OPEN_END: &str = "..";

/// An opt-out that has ended, in milliseconds since 1970. `until_ms` is the first instant with consent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct EndedPeriod {
    from_ms: i64,
    until_ms: i64,
}

/// A person's opt-outs of collection. Beyond [`MAX_OPT_OUT_PERIODS`], the two closest periods are joined, so that the
/// space is bounded and no time of an opt-out is ever forgotten.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OptOutPeriods {
    /// Sorted, with a gap between any two.
    ended: Vec<EndedPeriod>,
    /// The start of the opt-out that is in force, in milliseconds since 1970. It is `None` if there is none, and also
    /// if its start is unknown, as for one that a file has brought.
    pub current_since_ms: Option<i64>,
}

impl OptOutPeriods {
    /// Returns true if no period is recorded.
    pub fn is_empty(&self) -> bool {
        self.ended.is_empty() && self.current_since_ms.is_none()
    }

    /// Returns true if this instant lies in an opt-out that has ended.
    pub fn includes(&self, time_ms: i64) -> bool {
        self.overlaps(time_ms, 1)
    }

    /// Like [`Self::includes`], for a time as a source states it. A whole second or a date stands for all of that second
    /// or day, and 0 for a row without a time, which may be from any period.
    pub fn may_include(&self, stated_ms: i64) -> bool {
        let precision_ms = if stated_ms == 0 {
            i64::MAX
        } else if stated_ms % DAY_MS == 0 {
            DAY_MS
        } else if stated_ms % 1_000 == 0 {
            1_000
        } else {
            1
        };
        self.overlaps(stated_ms, precision_ms)
    }

    fn overlaps(&self, start_ms: i64, length_ms: i64) -> bool {
        let end_ms = start_ms.saturating_add(length_ms);
        self.ended.iter().any(|period| start_ms < period.until_ms && period.from_ms < end_ms)
    }

    /// Records an opt-out that has ended. An empty period is ignored.
    pub fn add_ended(&mut self, from_ms: i64, until_ms: i64) {
        if from_ms >= until_ms {
            return;
        }
        let mut periods = std::mem::take(&mut self.ended);
        periods.push(EndedPeriod { from_ms, until_ms });
        periods.sort_unstable();
        for period in periods {
            match self.ended.last_mut() {
                Some(last) if period.from_ms <= last.until_ms => last.until_ms = last.until_ms.max(period.until_ms),
                _ => self.ended.push(period),
            }
        }
        if self.ended.len() > MAX_OPT_OUT_PERIODS {
            self.join_closest_periods();
        }
    }

    fn join_closest_periods(&mut self) {
        let gap_before = |index: &usize| self.ended[*index].from_ms.abs_diff(self.ended[*index - 1].until_ms);
        if let Some(index) = (1..self.ended.len()).min_by_key(gap_before) {
            let later = self.ended.remove(index);
            self.ended[index - 1].until_ms = later.until_ms;
        }
    }

    /// Adds the periods of another record of the same person. Of two opt-outs in force, the earlier start counts.
    pub fn add_all(&mut self, other: &OptOutPeriods) {
        for period in &other.ended {
            self.add_ended(period.from_ms, period.until_ms);
        }
        self.current_since_ms = self.current_since_ms.into_iter().chain(other.current_since_ms).min();
    }

    /// Checks that no period reaches beyond tomorrow, because it would reject a consenting person's events until then.
    ///
    /// # Errors
    /// `Invalid` for the field `opt_out_periods`.
    pub fn validate(&self, now_ms: i64) -> Result<()> {
        if self.ended.last().is_some_and(|period| period.until_ms > now_ms.saturating_add(MAX_FUTURE_MS)) {
            return Err(Error::invalid(FIELD, "a period of an opt-out ends more than a day in the future"));
        }
        Ok(())
    }

    /// Returns the periods as intervals of ISO 8601, oldest first. The opt-out that is in force ends with `..`.
    pub fn to_intervals(&self) -> Vec<String> {
        let mut intervals = Vec::new();
        for period in &self.ended {
            intervals.push(format!("{}/{}", format_time(period.from_ms), format_time(period.until_ms)));
        }
        intervals.extend(self.current_since_ms.map(|since_ms| format!("{}/{OPEN_END}", format_time(since_ms))));
        intervals
    }

    /// Parses what [`Self::to_intervals`] returns.
    ///
    /// # Errors
    /// `Invalid` for the field `opt_out_periods`.
    pub fn from_intervals(intervals: &[String]) -> Result<OptOutPeriods> {
        let malformed = || {
            let message = "a period must be two times in order, such as 2026-05-01T10:00:00Z/2026-06-01T08:30:00Z";
            Error::invalid(FIELD, message)
        };
        let mut periods = OptOutPeriods::default();
        for interval in intervals {
            let (from, until) = interval.split_once('/').ok_or_else(malformed)?;
            let from_ms = parse_time(from).ok_or_else(malformed)?;
            if until == OPEN_END {
                periods.add_all(&OptOutPeriods { ended: Vec::new(), current_since_ms: Some(from_ms) });
            } else {
                let until_ms = parse_time(until).filter(|until_ms| *until_ms >= from_ms).ok_or_else(malformed)?;
                periods.add_ended(from_ms, until_ms);
            }
        }
        Ok(periods)
    }
}

/// Formats Unix milliseconds as RFC 3339 text in UTC.
pub fn format_time(time_ms: i64) -> String {
    jiff::Timestamp::from_millisecond(time_ms).unwrap_or(jiff::Timestamp::MAX).to_string()
}

fn parse_time(text: &str) -> Option<i64> {
    Some(text.parse::<jiff::Timestamp>().ok()?.as_millisecond())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn an_imprecise_time_counts_if_it_may_lie_in_a_period() {
        let mut periods = OptOutPeriods::default();
        assert!(!periods.may_include(0));
        periods.add_ended(DAY_MS + 5_400, DAY_MS + 9_001);
        for stated_ms in [0, DAY_MS, DAY_MS + 5_000, DAY_MS + 5_400, DAY_MS + 9_000] {
            assert!(periods.may_include(stated_ms), "{stated_ms}");
        }
        for stated_ms in [DAY_MS + 4_000, DAY_MS + 5_399, DAY_MS + 9_001, 2 * DAY_MS] {
            assert!(!periods.may_include(stated_ms), "{stated_ms}");
        }
    }

    #[test]
    fn malformed_and_future_periods_are_rejected() {
        let parse = |interval: &str| OptOutPeriods::from_intervals(&[interval.to_owned()]);
        for interval in ["", "../..", "2026-05-01T10:00:00Z", "2026-05-02T10:00:00Z/2026-05-01T10:00:00Z"] {
            assert!(parse(interval).is_err(), "{interval}");
        }
        assert!(parse("1970-01-01T00:00:00Z/1970-01-03T00:00:00Z").unwrap().validate(0).is_err());
    }

    proptest! {
        #[test]
        fn bounded_periods_forget_no_opt_out_and_survive_their_text_form(
            added in prop::collection::vec((0i64..100_000, 1i64..500), 0..100),
            current_since_ms in prop::option::of(0i64..100_000),
        ) {
            let mut periods = OptOutPeriods { current_since_ms, ..OptOutPeriods::default() };
            for (from_ms, length_ms) in &added {
                periods.add_ended(*from_ms, from_ms + length_ms);
            }
            prop_assert!(periods.ended.len() <= MAX_OPT_OUT_PERIODS);
            for (from_ms, length_ms) in added {
                prop_assert!((from_ms..from_ms + length_ms).all(|time_ms| periods.includes(time_ms)));
            }
            prop_assert_eq!(OptOutPeriods::from_intervals(&periods.to_intervals()).unwrap(), periods);
        }
    }
}
