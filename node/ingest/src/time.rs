//! Parses timestamps to milliseconds since 1970.
//!
//! Unless a unit is given or its column has one, a number's magnitude decides it: seconds below 10^11 (the year 5138),
//! milliseconds below 10^14, microseconds below 10^17, and nanoseconds above. Seconds may have decimals. Eight digits
//! that form a date (`20210304`), or fourteen that form a date and time, are read as such.
//!
//! Text may be RFC 3339, RFC 2822, or a date with an optional time, which is taken as UTC unless it has an offset.
//! Whether `3/4/2021` begins with the day is settled for its column. See [`crate::column_formats`].

mod written;

use crate::messages::shorten_quote;
use jiff::civil::{Date, DateTime};
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::TimeZone;
use serde::{Deserialize, Serialize};
use std::ops::Range;

pub(crate) use written::WrittenDate;
pub use written::parse_time_of_day;

/// Further formats that are recognized automatically. The first is that of Twitter's API.
const UNAMBIGUOUS_FORMATS: [&str; 2] = ["%a %b %d %H:%M:%S %z %Y", "%a %b %e %H:%M:%S %Y"];

/// The first instant of the year 1, which programs in Go and .NET write for a time that was never set.
const UNSET_TIME_MS: i64 = -62_135_596_800_000;
/// The years 1990 to 2099 in seconds. A number that lies in them in some unit is taken to have that unit.
const PLAUSIBLE_SECONDS: Range<f64> = 631_152_000.0..4_102_444_800.0;
/// The years 1970 to 2099 as spreadsheets count them, in days since the end of 1899.
const PLAUSIBLE_SERIAL_DAYS: Range<f64> = 25_569.0..73_051.0;

/// The unit of numeric timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TimestampUnit {
    /// Inferred from the magnitude of the number.
    #[default]
    Auto,
    /// Seconds since 1970.
    S,
    /// Milliseconds since 1970.
    Ms,
    /// Microseconds since 1970.
    Us,
    /// Nanoseconds since 1970.
    Ns,
    /// The serial days of a spreadsheet, whose fraction is the time of day.
    SerialDays,
}

impl TimestampUnit {
    /// Returns the unit that a number's magnitude suggests, by the rule at the top of this file.
    fn from_magnitude(number: f64) -> TimestampUnit {
        match number.abs() {
            ..1e11 => TimestampUnit::S,
            ..1e14 => TimestampUnit::Ms,
            ..1e17 => TimestampUnit::Us,
            _ => TimestampUnit::Ns,
        }
    }

    /// Returns the only unit in which a number is a time of our age, if there is one.
    pub(crate) fn plausible_for(number: f64) -> Option<TimestampUnit> {
        if PLAUSIBLE_SERIAL_DAYS.contains(&number) {
            return Some(TimestampUnit::SerialDays);
        }
        let unit = TimestampUnit::from_magnitude(number);
        PLAUSIBLE_SECONDS.contains(&(unit.to_ms(number) / 1e3)).then_some(unit)
    }

    fn to_ms(self, number: f64) -> f64 {
        match self {
            TimestampUnit::Auto => TimestampUnit::from_magnitude(number).to_ms(number),
            TimestampUnit::S => number * 1e3,
            TimestampUnit::Ms => number,
            TimestampUnit::Us => number * (1e3 / 1e6),
            TimestampUnit::Ns => number * (1e3 / 1e9),
            // A saved fraction has too few digits for milliseconds.
            TimestampUnit::SerialDays => ((number - PLAUSIBLE_SERIAL_DAYS.start) * 86_400.0).round() * 1e3,
        }
    }

    pub(crate) fn description(self) -> &'static str {
        match self {
            TimestampUnit::Auto => "times since 1970",
            TimestampUnit::S => "seconds since 1970",
            TimestampUnit::Ms => "milliseconds since 1970",
            TimestampUnit::Us => "microseconds since 1970",
            TimestampUnit::Ns => "nanoseconds since 1970",
            TimestampUnit::SerialDays => "a spreadsheet's serial days",
        }
    }
}

/// Which of the day and the month comes first in a date that ends with the year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum DateOrder {
    DayFirst,
    MonthFirst,
}

impl DateOrder {
    pub(crate) fn first_part(self) -> &'static str {
        if self == DateOrder::DayFirst { "day" } else { "month" }
    }
}

/// What the values of a column have shown about its times.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TimeFormat {
    pub(crate) unit: TimestampUnit,
    pub(crate) order: Option<DateOrder>,
}

impl TimeFormat {
    /// Returns true if each time of the column can also be read by itself.
    pub(crate) fn is_ordinary(self) -> bool {
        self.order.is_none() && self.unit != TimestampUnit::SerialDays
    }
}

/// The smallest part that a written time has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TimePrecision {
    Day,
    Minute,
    /// Seconds, or parts of them.
    Second,
}

/// A time as a cell states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParsedTime {
    /// Milliseconds since 1970. Without a zone, this is the wall clock read as UTC.
    pub ms: i64,
    pub precision: TimePrecision,
    /// Whether the cell states an offset, or counts from 1970.
    pub has_zone: bool,
}

impl ParsedTime {
    /// Returns `ms`, unless this is the time that stands for a missing one.
    pub fn ms_if_set(self) -> Option<i64> {
        (self.ms != UNSET_TIME_MS).then_some(self.ms)
    }

    fn instant(ms: i64) -> ParsedTime {
        ParsedTime { ms, precision: TimePrecision::Second, has_zone: true }
    }
}

/// Reads the times of one column.
#[derive(Clone, Debug, Default)]
pub struct TimestampParser {
    /// The unit of numbers that the user has given.
    pub unit: TimestampUnit,
    /// Formats in `strptime` syntax, which are tried in order before all built-in formats.
    pub formats: Vec<String>,
    pub column: TimeFormat,
    /// The zone in which events are dated whose time of day states none. The parser itself does not apply it.
    pub zone: Option<jiff::tz::TimeZone>,
}

impl TimestampParser {
    /// Parses a number or a date to milliseconds since 1970.
    ///
    /// # Errors
    /// Returns a message for the user if the text is not a time, or contradicts its column.
    pub fn parse(&self, text: &str) -> Result<i64, String> {
        Ok(self.parse_time(text)?.ms)
    }

    /// Like [`TimestampParser::parse`], but also says how exact the time is.
    ///
    /// # Errors
    /// As [`TimestampParser::parse`].
    pub fn parse_time(&self, text: &str) -> Result<ParsedTime, String> {
        let text = text.trim();
        if let Some(time) = self.formats.iter().find_map(|format| parse_with_format(format, text)) {
            return Ok(time);
        }
        if let Some(number) = parse_number(text) {
            return self.parse_numeric(number);
        }
        match text {
            // These are PostgreSQL's ends of time.
            "infinity" => Ok(ParsedTime::instant(jiff::Timestamp::MAX.as_second() * 1_000)),
            "-infinity" => Ok(ParsedTime::instant(0)),
            _ => parse_text(text, self.column.order.or_else(|| self.given_order())),
        }
    }

    /// Returns the order in the first of the user's formats that begins with the day or the month.
    fn given_order(&self) -> Option<DateOrder> {
        self.formats.iter().find_map(|format| match format.trim_start_matches(['%', '-']).chars().next()? {
            'd' | 'e' => Some(DateOrder::DayFirst),
            'm' => Some(DateOrder::MonthFirst),
            _ => None,
        })
    }

    /// Reads a number in the given unit, or else in that of the column.
    pub(crate) fn parse_numeric(&self, number: f64) -> Result<ParsedTime, String> {
        if !number.is_finite() || number.abs() > 1e19 {
            return Err(format!("{number:e} is not a time"));
        }
        let mut unit = self.unit;
        if unit == TimestampUnit::Auto {
            if let Some(time) = parse_compact_date(number) {
                return Ok(time);
            }
            unit = self.column.unit;
            if unit != TimestampUnit::Auto && TimestampUnit::plausible_for(number).is_some_and(|own| own != unit) {
                return Err(format!("{number} contradicts its column, which has {}", unit.description()));
            }
        }
        #[allow(clippy::cast_possible_truncation, reason = "a cast saturates, and bounds are checked with the event")]
        let ms = unit.to_ms(number).round() as i64;
        if unit != TimestampUnit::SerialDays {
            return Ok(ParsedTime::instant(ms));
        }
        let precision = if number.fract() == 0.0 { TimePrecision::Day } else { TimePrecision::Second };
        // An empty cell that a formula has copied becomes 0.
        Ok(ParsedTime { ms: if number == 0.0 { UNSET_TIME_MS } else { ms }, precision, has_zone: false })
    }

    /// Like [`TimestampParser::parse`], but returns `None` for the time that stands for a missing one.
    pub(crate) fn parse_if_set(&self, text: &str) -> Result<Option<i64>, String> {
        Ok(self.parse_time(text)?.ms_if_set())
    }
}

/// Parses a number in `unit`, or a date that can be read in only one way, to milliseconds since 1970.
///
/// # Errors
/// As [`TimestampParser::parse`].
pub fn parse(text: &str, unit: TimestampUnit) -> Result<i64, String> {
    TimestampParser { unit, ..TimestampParser::default() }.parse(text)
}

/// Parses a numeric time. Serial days may have a decimal comma.
pub(crate) fn parse_number(text: &str) -> Option<f64> {
    if text.len() < 16
        && let Ok(whole) = text.parse::<u64>()
    {
        return Some(whole as f64);
    }
    let number = match text.as_bytes() {
        [_, _, _, _, b'-', ..] => return None,
        [_, _, _, _, _, b',', ..] => text.replace(',', ".").parse::<f64>(),
        _ => text.parse(),
    };
    number.ok().filter(|number| number.is_finite())
}

/// Reads digits that form a date from 1970 to 2099, with an optional time: `20210304`, `20210304083000`.
pub(crate) fn parse_compact_date(number: f64) -> Option<ParsedTime> {
    let format = match number {
        19_700_000.0..21_000_000.0 => "%Y%m%d",
        19_700_000e6..21_000_000e6 => "%Y%m%d%H%M%S",
        _ => return None,
    };
    parse_with_format(format, &number.to_string())
}

pub(crate) fn parse_with_format(format: &str, text: &str) -> Option<ParsedTime> {
    let time = strtime::parse(format, text).ok()?;
    if let Ok(instant) = time.to_timestamp() {
        return Some(ParsedTime::instant(instant.as_millisecond()));
    }
    let precision = match (time.hour(), time.second()) {
        (None, _) => TimePrecision::Day,
        (_, None) => TimePrecision::Minute,
        _ => TimePrecision::Second,
    };
    Some(ParsedTime { ms: utc_ms(time.to_datetime().ok()?)?, precision, has_zone: format.ends_with('Z') })
}

/// Converts a UTC time to milliseconds since 1970. Databases write 9999-12-31 for "never", which is beyond the largest
/// `Timestamp`, so the result is clamped.
fn utc_ms(civil: DateTime) -> Option<i64> {
    let ms = i64::try_from(civil.duration_since(Date::constant(1970, 1, 1).into()).as_millis()).ok()?;
    Some(ms.min(jiff::Timestamp::MAX.as_second() * 1_000))
}

/// Parses a date that can be read in only one way to milliseconds since 1970. Without an offset, it is taken as UTC.
///
/// # Errors
/// As [`TimestampParser::parse`].
pub fn parse_date(text: &str) -> Result<i64, String> {
    Ok(parse_text(text.trim(), None)?.ms)
}

/// Returns true for a date in any order of day and month. Numbers do not count, because ids look the same.
pub fn is_date(text: &str) -> bool {
    let orders = [DateOrder::DayFirst, DateOrder::MonthFirst];
    parse_number(text).is_none() && orders.into_iter().any(|order| parse_text(text.trim(), Some(order)).is_ok())
}

fn parse_text(text: &str, order: Option<DateOrder>) -> Result<ParsedTime, String> {
    let written = WrittenDate::read(text);
    let time = written.as_ref().and_then(|date| date.resolve(order)).or_else(|| parse_standard_forms(text));
    time.ok_or_else(|| {
        let text = shorten_quote(text);
        match (written.filter(WrittenDate::exists), order) {
            (Some(_), Some(order)) => {
                format!("{text:?} contradicts its column, whose dates begin with the {}", order.first_part())
            }
            (Some(_), None) => format!(
                "{text:?} is ambiguous: such dates begin with the day or with the month; give their format, as in \
                 --time-format '%d/%m/%Y'"
            ),
            (None, _) => format!(
                "{text:?} is not a time such as 2024-05-01T12:00:00Z or a number since 1970; --time-format accepts \
                 other formats, such as '%m/%d/%Y %I:%M:%S %p'"
            ),
        }
    })
}

/// Parses the rarer forms of ISO 8601 and RFC 2822, and what C's `ctime` prints.
fn parse_standard_forms(text: &str) -> Option<ParsedTime> {
    if let Ok(time) = text.parse::<jiff::Timestamp>().or_else(|_| rfc2822::parse(text).map(|time| time.timestamp())) {
        return Some(ParsedTime::instant(time.as_millisecond()));
    }
    let civil = [" UTC", " GMT", "Z"].iter().find_map(|zone| text.strip_suffix(zone)).unwrap_or(text);
    let time = match civil.parse::<DateTime>() {
        Ok(time) => ParsedTime { has_zone: false, ..ParsedTime::instant(utc_ms(time)?) },
        Err(_) => UNAMBIGUOUS_FORMATS.iter().find_map(|format| parse_with_format(format, civil))?,
    };
    Some(ParsedTime { has_zone: time.has_zone || civil != text, ..time })
}

/// Validates a `--time-format` by formatting a sample time with it and parsing the result.
///
/// # Errors
/// The format has an unknown directive, or does not describe a full date.
pub fn validate_format(format: &str) -> Result<String, String> {
    let sample = Date::constant(2013, 11, 19)
        .at(17, 45, 31, 0)
        .to_zoned_datetime(TimeZone::UTC)
        .map_err(|error| error.to_string())?;
    let written = strtime::format(format, &sample).map_err(|error| format!("{format:?}: {error}"))?;
    match parse_with_format(format, &written) {
        Some(_) => Ok(format.to_owned()),
        None => Err(format!("{format:?} does not describe a full date: use strptime syntax, such as '%d.%m.%Y %H:%M'")),
    }
}

/// Reads four digits as a year, and returns its first instant. As seconds since 1970 they would lie in the first three
/// hours of 1970, which is never meant. Data frames write `1995.0` if the column has a missing value.
pub fn parse_year(text: &str) -> Option<i64> {
    let digits = text.strip_suffix(".0").unwrap_or(text);
    let is_year = digits.len() == 4 && digits.bytes().all(|byte| byte.is_ascii_digit());
    if !is_year {
        return None;
    }
    year_start_ms(digits.parse().ok()?)
}

/// Returns the first instant of a year, or `None` unless the year is 1 to 9999.
pub fn year_start_ms(year: i16) -> Option<i64> {
    if year <= 0 {
        return None;
    }
    let date = Date::new(year, 1, 1).ok()?;
    utc_ms(date.at(0, 0, 0, 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_by_the_documented_rule() {
        let cases = [
            ("964982703", TimestampUnit::Auto, 964_982_703_000),
            ("964982703.25", TimestampUnit::Auto, 964_982_703_250),
            ("964982703000", TimestampUnit::Auto, 964_982_703_000),
            ("964982703000000", TimestampUnit::Auto, 964_982_703_000),
            ("964982703000000000", TimestampUnit::Auto, 964_982_703_000),
            ("99999999999", TimestampUnit::Auto, 99_999_999_999_000),
            ("100000000000", TimestampUnit::Auto, 100_000_000_000),
            ("5", TimestampUnit::Ms, 5),
            ("5000", TimestampUnit::Us, 5),
            ("100000000000", TimestampUnit::S, 100_000_000_000_000),
            ("20000730", TimestampUnit::Auto, 964_915_200_000),
            ("20000730184503", TimestampUnit::Auto, 964_982_703_000),
            ("20001399", TimestampUnit::Auto, 20_001_399_000),
            (" 2000-07-30T18:45:03Z ", TimestampUnit::Auto, 964_982_703_000),
            ("2000-07-30T20:45:03+02:00", TimestampUnit::Auto, 964_982_703_000),
            ("2000-07-30 18:45:03", TimestampUnit::Auto, 964_982_703_000),
            ("2000-07-30 18:45:03 UTC", TimestampUnit::Auto, 964_982_703_000),
            ("2000-07-30 20:45:03.000 +02:00", TimestampUnit::Auto, 964_982_703_000),
            ("2000-07-30 18:45:03.125+00:00", TimestampUnit::Auto, 964_982_703_125),
            ("2000-07-30 20:45:03.000000001 +0200 CEST", TimestampUnit::Auto, 964_982_703_000),
            ("2000/07/30 18:45:03", TimestampUnit::Auto, 964_982_703_000),
            ("Sun Jul 30 20:45:03 +0200 2000", TimestampUnit::Auto, 964_982_703_000),
            ("Sun, 30 Jul 2000 18:45:03 GMT", TimestampUnit::Auto, 964_982_703_000),
            ("2000-07-30T18:45:03.125Z", TimestampUnit::Ms, 964_982_703_125),
            ("2000-07-30T19:45+0100", TimestampUnit::Auto, 964_982_700_000),
            ("9999-12-31T00:00:00Z", TimestampUnit::Auto, 253_402_207_200_000),
            ("1970-01-02", TimestampUnit::Auto, 86_400_000),
        ];
        for (text, unit, ms) in cases {
            assert_eq!(parse(text, unit), Ok(ms), "{text}");
        }
    }

    #[test]
    fn dates_are_read_as_people_write_them_with_their_precision_and_zone() {
        use TimePrecision::{Day, Minute, Second};
        let cases = [
            ("2026-11-27", "2026-11-27T00:00:00Z", Day, false),
            ("27.11.2026", "2026-11-27T00:00:00Z", Day, false),
            ("7. 11. 26", "2026-11-07T00:00:00Z", Day, false),
            ("2026/11/7 8:05", "2026-11-07T08:05:00Z", Minute, false),
            ("Nov 27, 2026, 12:05:09 AM", "2026-11-27T00:05:09Z", Second, false),
            ("Friday, 27th November 2026 at 1:05 p.m.", "2026-11-27T13:05:00Z", Minute, false),
            ("27-Nov-26 13:05:09 GMT+01:00", "2026-11-27T12:05:09Z", Second, true),
            ("2026年11月27日", "2026-11-27T00:00:00Z", Day, false),
            ("2026-11-27T13:05Z", "2026-11-27T13:05:00Z", Minute, true),
        ];
        for (text, time, precision, has_zone) in cases {
            let ms = time.parse::<jiff::Timestamp>().unwrap().as_millisecond();
            let parsed = TimestampParser::default().parse_time(text);
            assert_eq!(parsed, Ok(ParsedTime { ms, precision, has_zone }), "{text}");
        }
    }

    #[test]
    fn the_zero_time_of_go_is_a_missing_time() {
        for text in ["0001-01-01T00:00:00Z", "0001-01-01 00:00:00 +0000 UTC"] {
            assert_eq!(TimestampParser::default().parse_if_set(text), Ok(None), "{text}");
        }
    }

    #[test]
    fn text_that_is_not_a_time_is_rejected() {
        for bad in ["", "soon", "nan", "inf", "1e300", "2000-13-01", "30/07/2000"] {
            assert!(parse(bad, TimestampUnit::Auto).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_year_starts_on_the_first_of_january_and_must_be_positive() {
        assert_eq!(year_start_ms(1970), Some(0));
        assert_eq!(year_start_ms(0), None);
    }

    #[test]
    fn an_explicit_format_resolves_ambiguous_dates() {
        let parser = TimestampParser {
            formats: vec!["%d/%m/%Y".to_owned(), "%m/%d/%Y %I:%M:%S %p".to_owned()],
            ..TimestampParser::default()
        };
        assert_eq!(parser.parse("02/01/1970"), Ok(86_400_000));
        assert_eq!(parser.parse("7/30/2000 6:45:03 PM"), Ok(964_982_703_000));
        assert_eq!(parser.parse("964982703"), Ok(964_982_703_000));
    }

    #[test]
    fn a_time_format_must_describe_a_full_date() {
        assert!(validate_format("%d.%m.%Y %H:%M").is_ok());
        assert!(validate_format("%s").is_ok());
        for bad in ["%H:%M", "%!", "yesterday"] {
            assert!(validate_format(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_infinities_of_postgresql_are_the_ends_of_time() {
        assert_eq!(parse("infinity", TimestampUnit::Auto), parse_date("9999-12-31"));
        assert_eq!(parse("-infinity", TimestampUnit::Auto), Ok(0));
    }
}
