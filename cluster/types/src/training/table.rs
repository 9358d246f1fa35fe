//! Tables of settings. Each setting's key, type, range, default and help text are declared once.

use super::SettingValue;
use crate::error::{Error, Result};
use std::fmt;

/// A group of related setting declarations, such as those of one algorithm.
pub type SettingsTable = &'static [SettingSpec];

/// The declaration of one setting. The [`settings!`](crate::settings) macro generates these.
#[derive(Clone, Copy, Debug)]
pub struct SettingSpec {
    /// The key in JSON and gRPC; the flag has hyphens for its underscores.
    pub key: &'static str,
    /// Type and allowed values.
    pub range: SettingRange,
    /// The default, used if no value is given.
    pub default: SettingDefault,
    /// One or two sentences for users.
    pub help: &'static str,
}

/// Type and allowed values of a setting; bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SettingRange {
    /// True or false.
    Flag,
    /// Integers from `min` to `max` that are multiples of `step`.
    Integer { min: u64, max: u64, step: u64 },
    /// Real numbers.
    Number { min: f64, max: f64 },
    /// Real numbers that remain above 0 when converted to `f32`, in which jobs compute.
    Positive { max: f64 },
    /// One of these words.
    Choice(&'static [&'static str]),
}

/// The default of a setting.
#[derive(Clone, Copy, Debug)]
pub enum SettingDefault {
    /// This value, written as on a command line.
    Fixed(&'static str),
    /// No value; the text tells users what that means.
    Unset(&'static str),
    /// A function of the dataset's size, so that every attempt on every node gets the same value. The text describes
    /// it.
    FromData(&'static str, fn(DatasetSize) -> f64),
}

/// The size of a job's input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatasetSize {
    /// Users with at least one positive.
    pub users: u64,
    /// Items with at least one positive.
    pub items: u64,
    /// Pairs of a user and an item that this user likes.
    pub positives: u64,
}

impl DatasetSize {
    /// Returns the factor by which default budgets grow with the data. It is 1 up to five million positives and then
    /// follows their square root, so that work on samples becomes a smaller share of a larger job.
    pub fn budget_factor(self) -> f64 {
        const MAX_POSITIVES_AT_BASE_BUDGET: f64 = 5e6;
        (self.positives as f64 / MAX_POSITIVES_AT_BASE_BUDGET).max(1.0).sqrt()
    }
}

/// True or false.
pub const fn flag() -> SettingRange {
    SettingRange::Flag
}

/// Whole numbers from `min` to `max`.
pub const fn integer(min: u64, max: u64) -> SettingRange {
    SettingRange::Integer { min, max, step: 1 }
}

/// Real numbers from `min` to `max`.
pub const fn number(min: f64, max: f64) -> SettingRange {
    SettingRange::Number { min, max }
}

/// Real numbers above 0, up to `max`.
pub const fn positive(max: f64) -> SettingRange {
    SettingRange::Positive { max }
}

/// One of `words`.
pub const fn choice(words: &'static [&'static str]) -> SettingRange {
    SettingRange::Choice(words)
}

impl SettingRange {
    /// Parses a value of this type, without checking its range.
    pub fn parse(self, text: &str) -> Option<SettingValue> {
        match self {
            SettingRange::Flag => text.parse().ok().map(SettingValue::Flag),
            SettingRange::Integer { .. } => text.parse().ok().map(SettingValue::Integer),
            SettingRange::Number { .. } | SettingRange::Positive { .. } => text.parse().ok().map(SettingValue::Number),
            SettingRange::Choice(_) => Some(SettingValue::Text(text.to_owned())),
        }
    }

    /// Returns the value converted to this type, or `None` if it has another type or is out of range.
    fn accept(self, value: SettingValue) -> Option<SettingValue> {
        let is_within = match (self, &value) {
            (SettingRange::Number { .. } | SettingRange::Positive { .. }, SettingValue::Integer(integer)) => {
                return self.accept(SettingValue::Number(*integer as f64));
            }
            (SettingRange::Flag, SettingValue::Flag(_)) => true,
            (SettingRange::Integer { min, max, step }, SettingValue::Integer(integer)) => {
                (min..=max).contains(integer) && integer.is_multiple_of(step)
            }
            (SettingRange::Number { min, max }, SettingValue::Number(number)) => (min..=max).contains(number),
            (SettingRange::Positive { max }, SettingValue::Number(number)) => *number as f32 > 0.0 && *number <= max,
            (SettingRange::Choice(words), SettingValue::Text(word)) => words.contains(&word.as_str()),
            _ => false,
        };
        is_within.then_some(value)
    }
}

impl fmt::Display for SettingRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SettingRange::Flag => write!(f, "true or false"),
            SettingRange::Integer { min, max: u64::MAX, step: 1 } => write!(f, "a whole number, at least {min}"),
            SettingRange::Integer { min, max, step: 1 } => write!(f, "a whole number from {min} to {max}"),
            SettingRange::Integer { min, max, step } => write!(f, "a multiple of {step} from {min} to {max}"),
            SettingRange::Number { min, max } => write!(f, "a number from {min} to {max}"),
            SettingRange::Positive { max } => write!(f, "a number above 0 and at most {max}"),
            SettingRange::Choice(words) => write!(f, "one of {}", words.join(", ")),
        }
    }
}

impl SettingSpec {
    /// Returns the default for a dataset of this size, or `None` if the default does not depend on the data.
    pub(super) fn default_for(&self, size: DatasetSize) -> Option<SettingValue> {
        let SettingDefault::FromData(_, rule) = self.default else { return None };
        Some(match self.range {
            SettingRange::Integer { min, max, .. } => SettingValue::Integer((rule(size) as u64).clamp(min, max)),
            _ => SettingValue::Number(rule(size)),
        })
    }

    /// Validates the given value, or returns the fixed default if there is none.
    pub(super) fn value_or_default(&self, given: Option<SettingValue>) -> Result<Option<SettingValue>> {
        let value = match (given, self.default) {
            (Some(given), _) => Some(given),
            (None, SettingDefault::Fixed(text)) => self.range.parse(text),
            (None, SettingDefault::Unset(_) | SettingDefault::FromData(..)) => return Ok(None),
        };
        let out_of_range = || Error::invalid(self.key, format!("{} must be {}", self.key, self.range));
        value.and_then(|value| self.range.accept(value)).map(Some).ok_or_else(out_of_range)
    }
}

/// Formats the setting's help text with its range and default.
impl fmt::Display for SettingSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (SettingDefault::Fixed(default) | SettingDefault::Unset(default) | SettingDefault::FromData(default, _)) =
            self.default;
        write!(f, "{} [{}; default: {default}]", self.help.trim(), self.range)
    }
}

/// A Rust type to which a [`SettingValue`] can be converted.
pub trait FromValue: Sized {
    /// Converts the value. Returns `None` if it is missing, has another type or is too large.
    fn from_value(value: Option<&SettingValue>) -> Option<Self>;
}

macro_rules! from_value {
    ($($type:ty: $variant:ident($inner:ident) => $read:expr;)+) => {$(
        impl FromValue for $type {
            fn from_value(value: Option<&SettingValue>) -> Option<Self> {
                let SettingValue::$variant($inner) = value? else { return None };
                $read
            }
        }
    )+};
}

from_value! {
    bool: Flag(flag) => Some(*flag);
    u16: Integer(whole) => (*whole).try_into().ok();
    u32: Integer(whole) => (*whole).try_into().ok();
    u64: Integer(whole) => Some(*whole);
    f32: Number(number) => Some(*number as f32);
    f64: Number(number) => Some(*number);
    String: Text(text) => Some(text.clone());
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Option<&SettingValue>) -> Option<Self> {
        value.map_or(Some(None), |value| T::from_value(Some(value)).map(Some))
    }
}

/// Declares a struct of settings, its `TABLE`, and a function `read` that fills it from an
/// [`AlgorithmSettings`](crate::training::AlgorithmSettings).
///
/// Each row is its help text as a doc comment, followed by `key: type = range, default;`.
#[macro_export]
macro_rules! settings {
    ($(#[$meta:meta])* $vis:vis struct $name:ident {
        $($(#[doc = $help:literal])+ $key:ident: $type:ty = $range:expr, $unset:expr;)+
    }) => {
        $(#[$meta])*
        $vis struct $name {
            $($(#[doc = $help])+ $vis $key: $type,)+
        }

        impl $name {
            /// The declaration of these settings.
            $vis const TABLE: $crate::training::SettingsTable = &[$($crate::training::SettingSpec {
                key: stringify!($key),
                range: $range,
                default: $unset,
                help: concat!($($help),+),
            }),+];

            /// Reads the settings from an algorithm's values. Fails with `Invalid` if one is missing.
            $vis fn read(algorithm: &$crate::training::AlgorithmSettings) -> $crate::Result<Self> {
                Ok(Self { $($key: algorithm.get(stringify!($key))?),+ })
            }
        }
    };
}
