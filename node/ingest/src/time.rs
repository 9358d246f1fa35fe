//! Parses timestamps to milliseconds since 1970.
//!
//! Unless a unit is given, a number's magnitude decides it: seconds below 10^11 (the year 5138), milliseconds below
//! 10^14, microseconds below 10^17, and nanoseconds above. Seconds may have decimals. Eight digits that form a date
//! (`20210304`), or fourteen that form a date and time, are read as such.
//!
//! Text may be RFC 3339, RFC 2822, or a date with an optional time, which is taken as UTC. Other formats have to be
//! given explicitly.

use crate::messages::shorten_quote;
use crate::row::RejectReason;
use jiff::civil::{Date, DateTime};
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::TimeZone;

/// Further formats that are recognized automatically. The first is that of Twitter's API.
const UNAMBIGUOUS_FORMATS: [&str; 3] = ["%a %b %d %H:%M:%S %z %Y", "%a %b %e %H:%M:%S %Y", "%Y/%m/%d %H:%M:%S"];

/// The first instant of the year 1, which programs in Go and .NET write for a time that was never set.
const UNSET_TIME_MS: i64 = -62_135_596_800_000;

/// The unit of numeric timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
}

/// A source's timestamp unit and formats.
#[derive(Clone, Debug, Default)]
pub struct TimestampParser {
    /// The unit of numbers.
    pub unit: TimestampUnit,
    /// Formats in `strptime` syntax, which are tried in order before all built-in formats.
    pub formats: Vec<String>,
}

impl TimestampParser {
    /// Parses a number or a date to milliseconds since 1970.
    ///
    /// # Errors
    /// Returns a message for the user if the text is not a time.
    pub fn parse(&self, text: &str) -> Result<i64, String> {
        match self.formats.iter().find_map(|format| parse_with_format(format, text.trim())) {
            Some(ms) => Ok(ms),
            None => parse(text, self.unit),
        }
    }

    /// Like [`TimestampParser::parse`], but returns `None` for the time that stands for a missing one.
    pub(crate) fn parse_if_set(&self, text: &str) -> Result<Option<i64>, String> {
        let time_ms = self.parse(text)?;
        Ok((time_ms != UNSET_TIME_MS).then_some(time_ms))
    }

    /// Parses an optional cell, and blames `field` if it is not a time.
    pub(crate) fn parse_cell(&self, field: &str, cell: Option<&str>) -> Result<Option<i64>, RejectReason> {
        let Some(text) = cell else { return Ok(None) };
        self.parse_if_set(text).map_err(|message| RejectReason::for_field(field, message))
    }
}

/// Parses a number in `unit`, or a date in a built-in format, to milliseconds since 1970.
///
/// # Errors
/// As [`TimestampParser::parse`].
pub fn parse(text: &str, unit: TimestampUnit) -> Result<i64, String> {
    let text = text.trim();
    // These are PostgreSQL's ends of time.
    match text {
        "infinity" => return Ok(jiff::Timestamp::MAX.as_second() * 1_000),
        "-infinity" => return Ok(0),
        _ => {}
    }
    let Ok(number) = text.parse::<f64>() else { return parse_date(text) };
    if !number.is_finite() || number.abs() > 1e19 {
        return Err(format!("{text:?} is not a time"));
    }
    let units_per_second = match unit {
        TimestampUnit::Auto => match parse_compact_date(text) {
            Some(ms) => return Ok(ms),
            None => infer_units_per_second(number),
        },
        TimestampUnit::S => 1.0,
        TimestampUnit::Ms => 1e3,
        TimestampUnit::Us => 1e6,
        TimestampUnit::Ns => 1e9,
    };
    #[allow(
        clippy::cast_possible_truncation,
        reason = "a cast to i64 saturates, and bounds are checked with the event"
    )]
    Ok((number * (1e3 / units_per_second)).round() as i64)
}

/// Infers the unit of a numeric timestamp from its magnitude, by the rule at the top of this file.
fn infer_units_per_second(number: f64) -> f64 {
    let magnitude = number.abs();
    if magnitude < 1e11 {
        1.0
    } else if magnitude < 1e14 {
        1e3
    } else if magnitude < 1e17 {
        1e6
    } else {
        1e9
    }
}

/// Parses digits that form a date from 1970 to 2099, with an optional time: `20210304`, `20210304083000`.
fn parse_compact_date(text: &str) -> Option<i64> {
    let format = match text.len() {
        8 => "%Y%m%d",
        14 => "%Y%m%d%H%M%S",
        _ => return None,
    };
    let is_date = text.bytes().all(|byte| byte.is_ascii_digit()) && ("1970".."2100").contains(&&text[..4]);
    if is_date { parse_with_format(format, text) } else { None }
}

pub(crate) fn parse_with_format(format: &str, text: &str) -> Option<i64> {
    let time = strtime::parse(format, text).ok()?;
    match time.to_timestamp() {
        Ok(time) => Some(time.as_millisecond()),
        Err(_) => utc_ms(time.to_datetime().ok()?),
    }
}

/// Converts a UTC time to milliseconds since 1970. Databases write 9999-12-31 for "never", which is beyond the largest
/// `Timestamp`, so the result is clamped.
fn utc_ms(civil: DateTime) -> Option<i64> {
    let ms = i64::try_from(civil.duration_since(Date::constant(1970, 1, 1).into()).as_millis()).ok()?;
    Some(ms.min(jiff::Timestamp::MAX.as_second() * 1_000))
}

/// Parses a date in a built-in format to milliseconds since 1970. Without an offset, it is taken as UTC.
///
/// # Errors
/// As [`TimestampParser::parse`].
pub fn parse_date(text: &str) -> Result<i64, String> {
    let text = text.trim();
    let without_zone = [" UTC", " GMT", "Z"].iter().find_map(|zone| text.strip_suffix(zone)).unwrap_or(text);
    let time_ms = parse_with_offset(text)
        .or_else(|| parse_civil_time(without_zone))
        .or_else(|| parse_rfc2822(text))
        .or_else(|| parse_go_time(text))
        .or_else(|| UNAMBIGUOUS_FORMATS.iter().find_map(|format| parse_with_format(format, without_zone)));
    time_ms.ok_or_else(|| {
        format!(
            "{:?} is not a time such as 2024-05-01T12:00:00Z or a number since 1970; --time-format accepts \
             other formats, such as '%m/%d/%Y %I:%M:%S %p'",
            shorten_quote(text)
        )
    })
}

/// Parses RFC 3339, also with the space before the offset that some Parquet tools write.
fn parse_with_offset(text: &str) -> Option<i64> {
    if let Ok(time) = text.parse::<jiff::Timestamp>() {
        return Some(time.as_millisecond());
    }
    let (civil, offset) = text.rsplit_once(' ')?;
    if !offset.starts_with(['+', '-']) {
        return None;
    }
    let time: jiff::Timestamp = format!("{civil}{offset}").parse().ok()?;
    Some(time.as_millisecond())
}

/// Parses a time as Go prints it, with the zone's name after its offset: `2020-01-01 08:00:00 +0800 CST`.
fn parse_go_time(text: &str) -> Option<i64> {
    let (time, _zone_name) = text.rsplit_once(' ')?;
    if time.split(' ').count() == 3 { parse_with_offset(time) } else { None }
}

/// Parses an ISO 8601 date with an optional time, as UTC.
fn parse_civil_time(text: &str) -> Option<i64> {
    match text.parse::<DateTime>() {
        Ok(time) => utc_ms(time),
        Err(_) => utc_ms(text.parse::<Date>().ok()?.at(0, 0, 0, 0)),
    }
}

fn parse_rfc2822(text: &str) -> Option<i64> {
    let zoned = rfc2822::parse(text).ok()?;
    Some(zoned.timestamp().as_millisecond())
}

/// Validates a `--time-format` by formatting a sample time with it and parsing the result.
///
/// # Errors
/// The format has an unknown directive, or does not describe a full date.
pub fn validate_format(format: &str) -> Result<String, String> {
    let sample =
        Date::constant(2013, 11, 19).at(17, 45, 31, 0).to_zoned(TimeZone::UTC).map_err(|error| error.to_string())?;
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
    fn the_zero_time_of_go_is_a_missing_time() {
        for text in ["0001-01-01T00:00:00Z", "0001-01-01 00:00:00 +0000 UTC"] {
            assert_eq!(TimestampParser::default().parse_cell("timestamp", Some(text)), Ok(None), "{text}");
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
            unit: TimestampUnit::Auto,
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
