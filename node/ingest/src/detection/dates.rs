//! Finds the columns that hold times.

use super::names::{self, has_stem};
use super::sample::TableSample;
use crate::time::{self, TimestampUnit};

/// The start of 1990.
const MIN_PLAUSIBLE_TIME_MS: i64 = 631_152_000_000;

/// Returns true for a date, or for a number that is too large to be a position or a duration.
fn is_time(cell: &str) -> bool {
    time::parse(cell, TimestampUnit::Auto).map_or_else(|_| time::is_date(cell), |ms| ms >= MIN_PLAUSIBLE_TIME_MS)
}

impl TableSample {
    /// Returns true if every sampled row has a date in the column. Numbers do not count, because ids look the same.
    pub(super) fn has_only_dates(&self, column: usize) -> bool {
        let dates = self.values(column).take_while(|cell| time::is_date(cell));
        !self.rows.is_empty() && dates.count() == self.rows.len()
    }

    /// Returns the columns of dates that may be the time of an event, judging by their names.
    pub(super) fn date_columns(&self) -> Vec<usize> {
        let dates = (0..self.names.len()).filter(|column| self.has_only_dates(*column));
        dates.filter(|column| !has_stem(&self.simple_names[*column], names::OTHER_DATES)).collect()
    }

    /// Returns the columns such as `clicked_at` that begin with a time, unless they are kept as context.
    pub(super) fn action_time_columns(&self) -> Vec<usize> {
        let mut columns = self.named(names::ACTION_TIME);
        columns.retain(|column| !self.is_context(*column) && self.values(*column).next().is_some_and(is_time));
        columns
    }
}
