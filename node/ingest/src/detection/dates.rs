//! Finds the format of dates such as `12/1/2010 8:26`, which no single value reveals.

use super::names;
use super::plan::ReadingPlan;
use super::sample::TableSample;
use crate::table::TableReader;
use crate::time;

/// The rows that are searched for a day above 12. A file that is sorted by time may begin with twelve days without one.
const MAX_SEARCHED_ROWS: usize = 1_000_000;
/// The start of 1990.
const MIN_PLAUSIBLE_TIME_MS: i64 = 631_152_000_000;
/// What may follow the date. Spreadsheets leave out the time at midnight, so one column can have several of these.
const TIME_FORMATS: [&str; 6] = [" %H:%M", " %H:%M:%S", "", " %I:%M %p", " %I:%M:%S %p", ", %I:%M:%S %p"];
/// The formats of dates that cannot be misread.
const UNAMBIGUOUS_DATES: [&str; 6] = ["%Y/%m/%d", "%b %d, %Y", "%B %d, %Y", "%d %b %Y", "%d-%b-%y", "%d-%b-%Y"];

/// Returns the formats of the date in `cell` that fit it: none, one, or two if day and month could be swapped.
fn date_formats(cell: &str) -> Vec<String> {
    let date = cell.split([' ', ',']).next().unwrap_or_default();
    let parts: Vec<&str> = date.splitn(4, ['/', '.', '-']).collect();
    let mut formats = Vec::new();
    match parts[..] {
        [first, second, year] if first.len() <= 2 && second.len() <= 2 && matches!(year.len(), 2 | 4) => {
            let separator = &date[first.len()..=first.len()];
            let year = if year.len() == 2 { "%y" } else { "%Y" };
            formats.push(["%d", "%m", year].join(separator));
            // Where dates are written with dots, the day comes first.
            if separator != "." {
                formats.push(["%m", "%d", year].join(separator));
            }
            formats.retain(|format| fits(format, cell));
        }
        _ => formats.extend(UNAMBIGUOUS_DATES.into_iter().find(|format| fits(format, cell)).map(str::to_owned)),
    }
    formats
}

fn with_times(date_format: &str) -> Vec<String> {
    // `May` fits both the short and the long name of a month.
    let mut dates = vec![date_format.to_owned(), date_format.replace("%b", "%B")];
    dates.dedup();
    dates.iter().flat_map(|date| TIME_FORMATS.map(|time| format!("{date}{time}"))).collect()
}

fn fits(date_format: &str, cell: &str) -> bool {
    with_times(date_format).iter().any(|format| time::parse_with_format(format, cell).is_some())
}

/// Returns true for a date, or for a number that is too large to be a position or a duration.
fn is_time(cell: &str) -> bool {
    match time::parse(cell, time::TimestampUnit::Auto) {
        Ok(time_ms) => time_ms >= MIN_PLAUSIBLE_TIME_MS,
        Err(_) => !date_formats(cell).is_empty(),
    }
}

impl TableSample {
    /// Returns true if every sampled row has a date in the column. Numbers do not count, because ids look the same.
    pub(super) fn has_only_dates(&self, column: usize) -> bool {
        let dates = self.values(column).take_while(|cell| {
            cell.parse::<f64>().is_err() && (time::parse_date(cell).is_ok() || !date_formats(cell).is_empty())
        });
        !self.rows.is_empty() && dates.count() == self.rows.len()
    }

    /// Returns the columns such as `clicked_at` that begin with a time, unless they are kept as context.
    pub(super) fn action_time_columns(&self) -> Vec<usize> {
        let mut columns = self.named(names::ACTION_TIME);
        columns.retain(|column| !self.dialect.context_columns.contains(&self.names[*column]));
        columns.retain(|column| self.values(*column).next().is_some_and(is_time));
        columns
    }

    /// Adds the format of a column's dates to the plan, unless they need none. It never guesses between day and month.
    pub(super) fn detect_date_format(&self, plan: &mut ReadingPlan, column: usize) {
        let Some(first) = self.values(column).next() else { return };
        if time::parse(first, time::TimestampUnit::Auto).is_ok() || date_formats(first).is_empty() {
            return;
        }
        let name = &self.names[column];
        match self.find_unambiguous_date(column) {
            Some(format) => {
                plan.notes.push(format!("the dates of {name} are read as {format}, in UTC"));
                plan.time_formats = with_times(&format);
            }
            None => plan.notes.push(format!(
                "the dates of {name}, such as {first}, could begin with the day or with the month; give their format"
            )),
        }
    }

    /// Returns the format of the first date that can be read in only one way.
    fn find_unambiguous_date(&self, column: usize) -> Option<String> {
        let mut reader = TableReader::open(&self.input, &self.dialect, self.format).ok()?;
        reader.change_mapper.clone_from(&self.change_mapper);
        let mut previous = String::new();
        for _ in 0..MAX_SEARCHED_ROWS {
            let cells = reader.next_row().ok()??.record.unwrap_or_default();
            let Some(cell) = cells.into_iter().nth(column).filter(|cell| *cell != previous) else { continue };
            if let [format] = &date_formats(cell.trim())[..] {
                return Some(format.clone());
            }
            previous = cell;
        }
        None
    }
}
