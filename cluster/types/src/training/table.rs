//! Tables of settings: key, type, range, default and help, each said once.

use super::Value;
use crate::error::{Error, Result};
use std::fmt;

/// Settings that belong together.
pub type Table = &'static [Setting];

/// A row of a [`Table`]; [`settings!`](crate::settings) writes them.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The key in JSON and gRPC; the flag has hyphens for its underscores.
    pub key: &'static str,
    /// Type and allowed values.
    pub range: Range,
    /// The default, used if no value is given.
    pub unset: Unset,
    /// One or two sentences for users.
    pub help: &'static str,
}

/// Type and allowed values of a setting; bounds are inclusive.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Range {
    /// True or false.
    Flag,
    /// Multiples of `step`.
    Whole { min: u64, max: u64, step: u64 },
    /// Real numbers.
    Number { min: f64, max: f64 },
    /// Real numbers above 0, also in single precision: jobs calculate with that.
    Positive { max: f64 },
    /// One of these words.
    Choice(&'static [&'static str]),
}

/// The default of a setting.
#[derive(Clone, Copy, Debug)]
pub enum Unset {
    /// This value, written as on a command line.
    Is(&'static str),
    /// No value; the text tells users what that means.
    Absent(&'static str),
    /// A function of the data's size, so that every attempt on every node decides alike; the text describes it.
    Fitted(&'static str, fn(Size) -> f64),
}

/// The size of a job's input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// Users with at least one positive.
    pub users: u64,
    /// Items with at least one positive.
    pub items: u64,
    /// Pairs of a user and an item that this user likes.
    pub positives: u64,
}

/// True or false.
pub const fn flag() -> Range {
    Range::Flag
}

/// Whole numbers from `min` to `max`.
pub const fn whole(min: u64, max: u64) -> Range {
    Range::Whole { min, max, step: 1 }
}

/// Real numbers from `min` to `max`.
pub const fn number(min: f64, max: f64) -> Range {
    Range::Number { min, max }
}

/// Real numbers above 0, up to `max`.
pub const fn positive(max: f64) -> Range {
    Range::Positive { max }
}

/// One of `words`.
pub const fn choice(words: &'static [&'static str]) -> Range {
    Range::Choice(words)
}

impl Range {
    /// Reads a value of this type, within the range or not.
    pub fn parse(self, text: &str) -> Option<Value> {
        match self {
            Range::Flag => text.parse().ok().map(Value::Flag),
            Range::Whole { .. } => text.parse().ok().map(Value::Whole),
            Range::Number { .. } | Range::Positive { .. } => text.parse().ok().map(Value::Number),
            Range::Choice(_) => Some(Value::Text(text.to_owned())),
        }
    }

    /// The value as this type, if it lies within the range.
    fn admit(self, value: Value) -> Option<Value> {
        let is_within = match (self, &value) {
            (Range::Number { .. } | Range::Positive { .. }, Value::Whole(whole)) => {
                return self.admit(Value::Number(*whole as f64));
            }
            (Range::Flag, Value::Flag(_)) => true,
            (Range::Whole { min, max, step }, Value::Whole(whole)) => {
                (min..=max).contains(whole) && whole.is_multiple_of(step)
            }
            (Range::Number { min, max }, Value::Number(number)) => (min..=max).contains(number),
            (Range::Positive { max }, Value::Number(number)) => *number as f32 > 0.0 && *number <= max,
            (Range::Choice(words), Value::Text(word)) => words.contains(&word.as_str()),
            _ => false,
        };
        is_within.then_some(value)
    }
}

impl fmt::Display for Range {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Range::Flag => write!(f, "true or false"),
            Range::Whole { min, max: u64::MAX, step: 1 } => write!(f, "a whole number, at least {min}"),
            Range::Whole { min, max, step: 1 } => write!(f, "a whole number from {min} to {max}"),
            Range::Whole { min, max, step } => write!(f, "a multiple of {step} from {min} to {max}"),
            Range::Number { min, max } => write!(f, "a number from {min} to {max}"),
            Range::Positive { max } => write!(f, "a number above 0 and at most {max}"),
            Range::Choice(words) => write!(f, "one of {}", words.join(", ")),
        }
    }
}

impl Setting {
    /// The given value, checked, or else the default.
    pub(super) fn value(&self, given: Option<Value>) -> Result<Option<Value>> {
        let value = match (given, self.unset) {
            (Some(given), _) => Some(given),
            (None, Unset::Is(text)) => self.range.parse(text),
            (None, Unset::Absent(_) | Unset::Fitted(..)) => return Ok(None),
        };
        let refused = || Error::invalid(self.key, format!("{} must be {}", self.key, self.range));
        value.and_then(|value| self.range.admit(value)).map(Some).ok_or_else(refused)
    }
}

/// Help, range and default.
impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Unset::Is(default) | Unset::Absent(default) | Unset::Fitted(default, _)) = self.unset;
        write!(f, "{} [{}; default: {default}]", self.help.trim(), self.range)
    }
}

/// A type that settings are read as.
pub trait FromValue: Sized {
    /// `None` if the value is missing, of another type or too large.
    fn from_value(value: Option<&Value>) -> Option<Self>;
}

macro_rules! from_value {
    ($($type:ty: $variant:ident($inner:ident) => $read:expr;)+) => {$(
        impl FromValue for $type {
            fn from_value(value: Option<&Value>) -> Option<Self> {
                let Value::$variant($inner) = value? else { return None };
                $read
            }
        }
    )+};
}

from_value! {
    bool: Flag(flag) => Some(*flag);
    u16: Whole(whole) => (*whole).try_into().ok();
    u32: Whole(whole) => (*whole).try_into().ok();
    u64: Whole(whole) => Some(*whole);
    f32: Number(number) => Some(*number as f32);
    f64: Number(number) => Some(*number);
    String: Text(text) => Some(text.clone());
}

impl<T: FromValue> FromValue for Option<T> {
    fn from_value(value: Option<&Value>) -> Option<Self> {
        value.map_or(Some(None), |value| T::from_value(Some(value)).map(Some))
    }
}

/// Declares a struct of settings with its `TABLE`, and `read` to fill it from an [`Algorithm`](super::Algorithm).
///
/// A row is its help as a doc comment, then `key: type = range, default;`.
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
            $vis const TABLE: $crate::training::Table = &[$($crate::training::Setting {
                key: stringify!($key),
                range: $range,
                unset: $unset,
                help: concat!($($help),+),
            }),+];

            /// Reads them; fails with `Invalid` if one is missing.
            $vis fn read(algorithm: &$crate::training::Algorithm) -> $crate::Result<Self> {
                Ok(Self { $($key: algorithm.get(stringify!($key))?),+ })
            }
        }
    };
}
