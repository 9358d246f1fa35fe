//! Converts Parquet values to JSON by their logical types. A decimal, UUID or timestamp thus becomes its usual text,
//! and not the integer or bytes in which it is stored.

use crate::json;
use crate::lines::MAX_LINE_BYTES;
use crate::numbers::decimal_text;
use jiff::SignedDuration;
use jiff::civil::{DateTime, date};
use parquet::basic::{ConvertedType, LogicalType, TimeUnit};
use parquet::data_type::Int96;
use parquet::schema::types::ColumnDescriptor;
use serde_json::{Value, json};

/// The key of an object that stands for a value which cannot be converted. Such a value rejects its row only if a field
/// is taken from it: a column of thumbnails must not stop an import.
const UNREADABLE_KEY: &str = "\0unreadable";
/// The widest decimal in use has 256 bits and 76 digits.
const MAX_DECIMAL_BYTES: usize = 32;
const DECIMAL_SCALES: std::ops::RangeInclusive<i32> = 0..=76;

/// The columns of an export that hold milliseconds since 1970. They are read as numbers, like the same keys of JSON
/// Lines, because a cluster can store times that have no text.
const EXPORTED_TIME_COLUMNS: [&str; 4] = ["published_ms", "available_from_ms", "expires_ms", "last_erased_ms"];

pub(super) const MILLISECOND_NANOS: i64 = 1_000_000;
const MICROSECOND_NANOS: i64 = 1_000;
const DAY_NANOS: i128 = 86_400_000_000_000;
/// The Julian day of 1970-01-01.
const EPOCH_JULIAN_DAY: i128 = 2_440_588;

/// What the values of a column mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ValueKind {
    /// A signed number, or text.
    Plain,
    Unsigned,
    Decimal {
        scale: i32,
    },
    Date,
    TimeOfDay {
        unit_nanos: i64,
    },
    Timestamp {
        unit_nanos: i64,
    },
    /// A timestamp that is wanted as a number of milliseconds.
    Milliseconds {
        units_per_ms: i64,
    },
    Uuid,
    Json,
    Float16,
    Unsupported(&'static str),
}

impl ValueKind {
    pub(super) fn for_column(column: &ColumnDescriptor) -> ValueKind {
        let is_exported_time = EXPORTED_TIME_COLUMNS.contains(&column.path().string().as_str());
        // The library derives the converted type from the logical type where there is an equivalent.
        match (column.logical_type_ref(), column.converted_type()) {
            (_, ConvertedType::TIMESTAMP_MILLIS) if is_exported_time => ValueKind::Plain,
            (Some(LogicalType::Timestamp(time)), _) => ValueKind::Timestamp { unit_nanos: nanos_per_unit(&time.unit) },
            (Some(LogicalType::Time(time)), _) => ValueKind::TimeOfDay { unit_nanos: nanos_per_unit(&time.unit) },
            (Some(LogicalType::Uuid), _) => ValueKind::Uuid,
            (Some(LogicalType::Float16), _) => ValueKind::Float16,
            (Some(LogicalType::Geometry(_) | LogicalType::Geography(_)), _) => ValueKind::Unsupported("GEOMETRY"),
            (_, ConvertedType::TIMESTAMP_MILLIS) => ValueKind::Timestamp { unit_nanos: MILLISECOND_NANOS },
            (_, ConvertedType::TIMESTAMP_MICROS) => ValueKind::Timestamp { unit_nanos: MICROSECOND_NANOS },
            (_, ConvertedType::TIME_MILLIS) => ValueKind::TimeOfDay { unit_nanos: MILLISECOND_NANOS },
            (_, ConvertedType::TIME_MICROS) => ValueKind::TimeOfDay { unit_nanos: MICROSECOND_NANOS },
            (_, ConvertedType::DATE) => ValueKind::Date,
            (_, ConvertedType::DECIMAL) => ValueKind::Decimal { scale: column.type_scale() },
            (_, ConvertedType::UINT_8 | ConvertedType::UINT_16 | ConvertedType::UINT_32 | ConvertedType::UINT_64) => {
                ValueKind::Unsigned
            }
            (_, ConvertedType::JSON) => ValueKind::Json,
            (_, ConvertedType::BSON) => ValueKind::Unsupported("BSON"),
            (_, ConvertedType::INTERVAL) => ValueKind::Unsupported("INTERVAL"),
            _ => ValueKind::Plain,
        }
    }
}

fn nanos_per_unit(unit: &TimeUnit) -> i64 {
    match unit {
        TimeUnit::MILLIS => MILLISECOND_NANOS,
        TimeUnit::MICROS => MICROSECOND_NANOS,
        TimeUnit::NANOS => 1,
    }
}

/// Returns the placeholder for a value that cannot be converted; see [`UNREADABLE_KEY`].
fn unreadable(reason: impl Into<String>) -> Value {
    json!({ UNREADABLE_KEY: reason.into() })
}

pub(super) fn unsupported(type_name: &str) -> Value {
    unreadable(format!("the Parquet type {type_name} is not supported; cast the column to text"))
}

/// Returns why a value, or an element of a list, could not be converted.
pub(crate) fn unreadable_reason(value: &Value) -> Option<&str> {
    match value {
        Value::Array(elements) => elements.iter().find_map(unreadable_reason),
        other => other.get(UNREADABLE_KEY)?.as_str(),
    }
}

pub(super) fn int32(int: i32, kind: ValueKind) -> Value {
    match kind {
        ValueKind::Unsigned => int.cast_unsigned().into(),
        _ => int64(int.into(), kind),
    }
}

#[inline]
pub(super) fn int64(int: i64, kind: ValueKind) -> Value {
    match kind {
        ValueKind::Unsigned => int.cast_unsigned().into(),
        ValueKind::Decimal { scale } => decimal(&int.to_be_bytes(), scale),
        ValueKind::Date => time_text(i128::from(int) * DAY_NANOS, |time| time.date().to_string()),
        ValueKind::TimeOfDay { unit_nanos } => {
            time_text(i128::from(int) * i128::from(unit_nanos), |time| time.time().to_string())
        }
        ValueKind::Timestamp { unit_nanos } => timestamp(i128::from(int) * i128::from(unit_nanos)),
        ValueKind::Milliseconds { units_per_ms } => (int / units_per_ms).into(),
        _ => int.into(),
    }
}

/// Converts the timestamps of Spark and Hive: nanoseconds of the day, then the Julian day.
pub(super) fn int96(time: &Int96) -> Value {
    let words = time.data();
    let nanos_of_day = i128::from(words[1]) << 32 | i128::from(words[0]);
    timestamp((i128::from(words[2]) - EPOCH_JULIAN_DAY) * DAY_NANOS + nanos_of_day)
}

/// Writes RFC 3339, so that no unit has to be guessed later. Times without a zone are taken as UTC.
fn timestamp(nanos: i128) -> Value {
    time_text(nanos, |time| format!("{time}Z"))
}

fn time_text(nanos_since_1970: i128, format: fn(DateTime) -> String) -> Value {
    match civil_time(nanos_since_1970) {
        Some(time) => format(time).into(),
        None => unreadable("the time lies outside the years -9999 to 9999"),
    }
}

fn civil_time(nanos_since_1970: i128) -> Option<DateTime> {
    let seconds = i64::try_from(nanos_since_1970 / 1_000_000_000).ok()?;
    let subsecond_nanos = (nanos_since_1970 % 1_000_000_000) as i32;
    DateTime::from(date(1970, 1, 1)).checked_add(SignedDuration::new(seconds, subsecond_nanos)).ok()
}

/// Keeps the shortest digits of the 32-bit number: 19.99, not 19.989999771118164.
pub(super) fn float(float: f32) -> Value {
    let is_small_and_whole = float.fract() == 0.0 && float.abs() < 1e7;
    double(if is_small_and_whole { float.into() } else { float.to_string().parse().unwrap_or(f64::NAN) })
}

/// NaN is null, because data frames write it for a missing value.
pub(super) fn double(float: f64) -> Value {
    if float.is_infinite() { unreadable("the number is infinite") } else { float.into() }
}

#[inline]
pub(super) fn bytes(bytes: &[u8], kind: ValueKind) -> Value {
    if bytes.len() > MAX_LINE_BYTES {
        return unreadable(format!("the value is longer than {MAX_LINE_BYTES} bytes"));
    }
    match (kind, bytes) {
        (ValueKind::Decimal { scale }, _) => decimal(bytes, scale),
        (ValueKind::Uuid, _) => uuid(bytes).into(),
        (ValueKind::Json, _) => json::parse_value(bytes).unwrap_or_else(|reason| unreadable(reason.message)),
        (ValueKind::Float16, &[low, high]) => float(half::f16::from_le_bytes([low, high]).into()),
        (ValueKind::Unsupported(type_name), _) => unsupported(type_name),
        _ => match std::str::from_utf8(bytes) {
            Ok(text) => Value::String(text.to_owned()),
            Err(_) => unreadable("the column holds bytes that are not UTF-8; cast it to text, for example as hex"),
        },
    }
}

fn uuid(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(36);
    for (index, byte) in bytes.iter().enumerate() {
        if [4, 6, 8, 10].contains(&index) {
            text.push('-');
        }
        text.push_str(&format!("{byte:02x}"));
    }
    text
}

/// Writes a big-endian two's complement decimal as exact text without trailing zeros, so that 42.000 is the id `42`.
fn decimal(bytes: &[u8], scale: i32) -> Value {
    if bytes.len() > MAX_DECIMAL_BYTES || !DECIMAL_SCALES.contains(&scale) {
        return unsupported("DECIMAL with more than 76 digits");
    }
    let text = decimal_text(bytes, scale as usize);
    if scale == 0 { text.into() } else { text.trim_end_matches('0').trim_end_matches('.').into() }
}
