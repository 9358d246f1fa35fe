//! Splits a date with an optional time and offset into its parts, in one pass and without a list of formats.

use super::{DateOrder, ParsedTime, TimePrecision, utc_ms};
use jiff::civil::{Date, Time};
use jiff::fmt::strtime;

/// A year of two digits below this lies after 2000, as in POSIX.
const CENTURY_PIVOT: i64 = 69;

/// A date whose day and month may not have been told apart yet.
pub(crate) struct WrittenDate {
    year: i16,
    /// The day and the month, in the order in which they are written.
    parts: [i8; 2],
    /// Set if the year comes first or the month has a name.
    own_order: Option<DateOrder>,
    /// Where dates are written with dots, the day comes first unless the column shows otherwise.
    pub(crate) has_dots: bool,
    time: Time,
    precision: TimePrecision,
    offset_minutes: Option<i64>,
}

/// One of the three parts of a date.
#[derive(Clone, Copy)]
enum DatePart {
    Digits { value: i64, count: usize },
    MonthName(i64),
}

impl WrittenDate {
    pub(crate) fn read(text: &str) -> Option<WrittenDate> {
        use DatePart::{Digits, MonthName};
        if let Some(date) = WrittenDate::read_plain_iso(text) {
            return Some(date);
        }
        let mut scanner = Scanner(text);
        scanner.skip_weekday();
        let first = scanner.date_part()?;
        let has_dots = scanner.0.starts_with('.');
        // Numbers with only commas or spaces between them are a list.
        let needs_name = scanner.0.starts_with([',', ' ']);
        let second = scanner.next_date_part()?;
        let third = scanner.next_date_part()?;
        let (year, parts, own_order) = match (first, second, third) {
            (Digits { count: 4, .. }, _, Digits { count: ..=2, .. }) => {
                (first, [second, third], Some(DateOrder::MonthFirst))
            }
            (MonthName(_), Digits { .. }, _) => (third, [first, second], Some(DateOrder::MonthFirst)),
            (Digits { .. }, MonthName(_), _) => (third, [first, second], Some(DateOrder::DayFirst)),
            _ if needs_name => return None,
            _ => (third, [first, second], None),
        };
        let year = match year {
            Digits { value, count: 4 } => value,
            Digits { value, count: 2 } => value + if value < CENTURY_PIVOT { 2000 } else { 1900 },
            _ => return None,
        };
        let [first, second] = parts.map(|(Digits { value, .. } | MonthName(value))| i8::try_from(value).ok());
        let mut date = WrittenDate {
            year: i16::try_from(year).ok()?,
            parts: [first?, second?],
            own_order,
            has_dots,
            time: Time::midnight(),
            precision: TimePrecision::Day,
            offset_minutes: None,
        };
        scanner.0 = scanner.0.trim_start_matches([' ', 'T', ',', '.', '日', '일']);
        if !scanner.0.is_empty() {
            scanner.consume("at ");
            (date.time, date.precision) = scanner.time_of_day()?;
            date.offset_minutes = scanner.offset_minutes()?;
        }
        Some(date)
    }

    /// Reads `2024-05-31 08:30:00` by its positions, which is several times faster. Most large files have this form.
    fn read_plain_iso(text: &str) -> Option<WrittenDate> {
        let (bytes, zone) = text.as_bytes().split_first_chunk::<19>()?;
        let has_separators =
            matches!([bytes[4], bytes[7], bytes[10], bytes[13], bytes[16]], [b'-', b'-', b' ' | b'T', b':', b':']);
        if !has_separators || !matches!(zone, b"" | b"Z") {
            return None;
        }
        let pair = |start: usize| {
            let (tens, ones) = (bytes[start].wrapping_sub(b'0'), bytes[start + 1].wrapping_sub(b'0'));
            (tens < 10 && ones < 10).then(|| (10 * tens + ones).cast_signed())
        };
        Some(WrittenDate {
            year: 100 * i16::from(pair(0)?) + i16::from(pair(2)?),
            parts: [pair(5)?, pair(8)?],
            own_order: Some(DateOrder::MonthFirst),
            has_dots: false,
            time: Time::new(pair(11)?, pair(14)?, pair(17)?, 0).ok()?,
            precision: TimePrecision::Second,
            offset_minutes: (!zone.is_empty()).then_some(0),
        })
    }

    fn date(&self, order: DateOrder) -> Option<Date> {
        let [first, second] = self.parts;
        let (month, day) = if order == DateOrder::MonthFirst { (first, second) } else { (second, first) };
        Date::new(self.year, month, day).ok().filter(|_| self.own_order.is_none_or(|own| own == order))
    }

    /// Returns true if some order of day and month gives a date.
    pub(super) fn exists(&self) -> bool {
        self.date(DateOrder::DayFirst).or(self.date(DateOrder::MonthFirst)).is_some()
    }

    /// Returns the order that the date proves its column to have.
    pub(crate) fn proven_order(&self) -> Option<DateOrder> {
        match (self.date(DateOrder::DayFirst), self.date(DateOrder::MonthFirst)) {
            _ if self.own_order.is_some() => None,
            (Some(_), None) => Some(DateOrder::DayFirst),
            (None, Some(_)) => Some(DateOrder::MonthFirst),
            _ => None,
        }
    }

    /// Returns true if both orders of day and month give a date.
    pub(crate) fn is_reversible(&self) -> bool {
        self.date(DateOrder::DayFirst).and(self.date(DateOrder::MonthFirst)).is_some()
    }

    /// Returns true if the date cannot be read without the order of its column.
    pub(crate) fn needs_order(&self) -> bool {
        self.exists() && self.resolve(None).is_none()
    }

    /// Returns the time in a column with this `order`.
    pub(super) fn resolve(&self, order: Option<DateOrder>) -> Option<ParsedTime> {
        let is_day_first = self.has_dots || self.parts[0] == self.parts[1];
        let order = self.own_order.or(order).or(is_day_first.then_some(DateOrder::DayFirst))?;
        let ms = utc_ms(self.date(order)?.to_datetime(self.time))? - self.offset_minutes.unwrap_or(0) * 60_000;
        let ms = ms.min(jiff::Timestamp::MAX.as_millisecond());
        Some(ParsedTime { ms, precision: self.precision, has_zone: self.offset_minutes.is_some() })
    }
}

/// Parses a time of day such as `9:15` or `4:40:00 PM` to milliseconds since midnight.
pub fn parse_time_of_day(text: &str) -> Option<i64> {
    let mut scanner = Scanner(text.trim());
    let (time, _) = scanner.time_of_day().filter(|_| scanner.0.is_empty())?;
    i64::try_from(time.duration_since(Time::midnight()).as_millis()).ok()
}

/// The text that has not been read yet.
struct Scanner<'a>(&'a str);

impl<'a> Scanner<'a> {
    fn consume(&mut self, expected: &str) -> bool {
        let is_next = self.0.get(..expected.len()).is_some_and(|start| start.eq_ignore_ascii_case(expected));
        if is_next {
            self.0 = &self.0[expected.len()..];
        }
        is_next
    }

    fn take_while(&mut self, is_wanted: impl Fn(&u8) -> bool) -> &'a str {
        let (taken, rest) = self.0.split_at(self.0.bytes().take_while(is_wanted).count());
        self.0 = rest;
        taken
    }

    /// Reads up to nine digits, and returns their value and their count.
    fn digits(&mut self) -> Option<(i64, usize)> {
        let digits = self.take_while(u8::is_ascii_digit);
        let kept = &digits[..digits.len().min(9)];
        let value = kept.bytes().fold(0, |value, digit| 10 * value + i64::from(digit - b'0'));
        (!kept.is_empty()).then_some((value, kept.len()))
    }

    fn two_digits(&mut self) -> Option<i8> {
        self.digits().filter(|(_, count)| *count <= 2).and_then(|(value, _)| i8::try_from(value).ok())
    }

    fn skip_weekday(&mut self) {
        if self.0.starts_with(char::is_alphabetic)
            && let Some((name, rest)) = self.0.split_once([',', ' '])
            && ["%a", "%A"].iter().any(|format| strtime::parse(format, name).is_ok())
        {
            self.0 = rest.trim_start();
        }
    }

    fn date_part(&mut self) -> Option<DatePart> {
        if let Some((value, count)) = self.digits() {
            if self.0.starts_with(['s', 'n', 'r', 't']) {
                ["st", "nd", "rd", "th"].iter().find(|ending| self.consume(ending));
            }
            return Some(DatePart::Digits { value, count });
        }
        let name = self.take_while(u8::is_ascii_alphabetic);
        let name = if name.eq_ignore_ascii_case("sept") { "sep" } else { name };
        let parsed = strtime::parse("%b", name).or_else(|_| strtime::parse("%B", name)).ok()?;
        Some(DatePart::MonthName(parsed.month()?.into()))
    }

    fn next_date_part(&mut self) -> Option<DatePart> {
        self.0 = self.0.strip_prefix(['-', '/', '.', ',', ' ', '年', '月', '년', '월'])?.trim_start();
        self.date_part()
    }

    fn time_of_day(&mut self) -> Option<(Time, TimePrecision)> {
        let mut hour = self.two_digits()?;
        let minute = self.consume(":").then(|| self.two_digits())??;
        let has_seconds = self.consume(":");
        let second = if has_seconds { self.two_digits()? } else { 0 };
        let mut nanos = 0;
        if has_seconds && (self.consume(".") || self.consume(",")) {
            let (fraction, count) = self.digits()?;
            nanos = i32::try_from(fraction * 10i64.pow(9 - count as u32)).ok()?;
        }
        self.0 = self.0.trim_start();
        if self.0.starts_with(['a', 'A', 'p', 'P']) {
            let is_afternoon = self.consume("pm") || self.consume("p.m.");
            let has_half_day = is_afternoon || self.consume("am") || self.consume("a.m.");
            if !has_half_day || hour > 12 {
                return None;
            }
            hour = hour % 12 + if is_afternoon { 12 } else { 0 };
        }
        let precision = if has_seconds { TimePrecision::Second } else { TimePrecision::Minute };
        Some((Time::new(hour, minute, second, nanos).ok()?, precision))
    }

    /// Reads the rest of the text as an offset. The inner option is empty if there is none.
    fn offset_minutes(&mut self) -> Option<Option<i64>> {
        self.0 = self.0.trim_start();
        let is_utc = self.consume("Z") || self.consume("UTC") || self.consume("GMT");
        if self.0.is_empty() {
            return Some(is_utc.then_some(0));
        }
        let sign = if self.consume("-") { -1 } else { self.consume("+").then_some(1)? };
        let (hours, minutes) = match self.digits()? {
            (both, 4) => (both / 100, both % 100),
            (hours, ..=2) if self.consume(":") => (hours, self.two_digits()?.into()),
            (hours, ..=2) => (hours, 0),
            _ => return None,
        };
        // Go prints the zone's name after its offset.
        let is_complete = self.0.is_empty() || self.0.strip_prefix(' ').is_some_and(|name| !name.contains(' '));
        (is_complete && hours < 26 && minutes < 60).then_some(Some(sign * (hours * 60 + minutes)))
    }
}
