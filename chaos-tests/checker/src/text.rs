//! Helpers for parsing the one-line text formats of faults, steps and triggers.

use std::str::FromStr;

/// An error in parsing a name, fault, step or schedule from text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid {subject} `{text}`: {reason}")]
pub struct TextParseError {
    /// The construct being parsed: `target`, `fault`, `step`, ...
    pub subject: &'static str,
    /// The input, truncated to 120 characters.
    pub text: String,
    /// A description of the expected input.
    pub reason: String,
}

impl TextParseError {
    /// Creates an error for the input `text`, of which it retains the first 120 characters.
    pub fn new(subject: &'static str, text: &str, reason: impl Into<String>) -> TextParseError {
        TextParseError { subject, text: text.chars().take(120).collect(), reason: reason.into() }
    }
}

/// A cursor over the words of a line.
#[derive(Clone, Debug)]
pub(crate) struct WordParser<'a> {
    subject: &'static str,
    line: &'a str,
    words: std::iter::Peekable<std::str::SplitAsciiWhitespace<'a>>,
}

impl<'a> WordParser<'a> {
    pub(crate) fn new(subject: &'static str, line: &'a str) -> WordParser<'a> {
        WordParser { subject, line, words: line.split_ascii_whitespace().peekable() }
    }

    pub(crate) fn fail<T>(&self, reason: impl Into<String>) -> Result<T, TextParseError> {
        Err(TextParseError::new(self.subject, self.line, reason))
    }

    pub(crate) fn next_word(&mut self, expected: &str) -> Result<&'a str, TextParseError> {
        match self.words.next() {
            Some(word) => Ok(word),
            None => self.fail(format!("expected {expected}, but the line ends")),
        }
    }

    /// Consumes the next word if it equals `literal`, and returns whether it did.
    pub(crate) fn consume_if(&mut self, literal: &str) -> bool {
        self.words.next_if(|word| *word == literal).is_some()
    }

    pub(crate) fn expect_literal(&mut self, literal: &str) -> Result<(), TextParseError> {
        let word = self.next_word(&format!("`{literal}`"))?;
        if word == literal { Ok(()) } else { self.fail(format!("expected `{literal}`, but found `{word}`")) }
    }

    pub(crate) fn parse_next<T: FromStr<Err = TextParseError>>(&mut self, expected: &str) -> Result<T, TextParseError> {
        self.next_word(expected)?.parse()
    }

    /// Parses a number followed by its unit, such as `50ms`.
    pub(crate) fn number<T: FromStr>(&mut self, unit: &str) -> Result<T, TextParseError> {
        let word = self.next_word(&format!("a number in {unit}"))?;
        match word.strip_suffix(unit).and_then(|digits| digits.parse().ok()) {
            Some(number) => Ok(number),
            None => self.fail(format!("`{word}` is not a number in {unit} within its range, such as 50{unit}")),
        }
    }

    /// Parses a percentage from 0 to 100.
    pub(crate) fn percent(&mut self) -> Result<u8, TextParseError> {
        match self.number("%")? {
            percent @ 0..=100 => Ok(percent),
            percent => self.fail(format!("{percent}% is more than 100%")),
        }
    }

    /// Parses a duration in `ms` or `s`, and returns it in milliseconds.
    pub(crate) fn duration_ms(&mut self) -> Result<u64, TextParseError> {
        let word = self.next_word("a duration")?;
        let duration_ms = match word.strip_suffix("ms") {
            Some(digits) => digits.parse().ok(),
            None => word.strip_suffix('s').and_then(parse_seconds_as_ms),
        };
        match duration_ms {
            Some(ms) => Ok(ms),
            None => self.fail(format!("`{word}` is not a duration, such as 250ms or 5s")),
        }
    }

    /// Fails if any word remains on the line.
    pub(crate) fn expect_end(mut self) -> Result<(), TextParseError> {
        match self.words.next() {
            None => Ok(()),
            Some(word) => self.fail(format!("expected the end of the line, but found `{word}`")),
        }
    }

    /// Returns the remainder of the line, verbatim.
    pub(crate) fn remainder(mut self) -> &'a str {
        match self.words.next() {
            // `word` is a slice of `line`, so its offset is the difference of their addresses.
            Some(word) => &self.line[word.as_ptr() as usize - self.line.as_ptr() as usize..],
            None => "",
        }
    }
}

/// Parses a whole number of seconds into milliseconds. Returns `None` if it is invalid or overflows.
fn parse_seconds_as_ms(digits: &str) -> Option<u64> {
    let seconds: u64 = digits.parse().ok()?;
    seconds.checked_mul(1_000)
}

/// Implements serde's traits for a type through its `Display` and `FromStr` implementations.
macro_rules! as_text {
    ($($name:ty),+) => {$(
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }
        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <String as serde::Deserialize>::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
            }
        }
    )+};
}
pub(crate) use as_text;

/// Declares a fieldless enum whose variants each have a name, and derives `ALL`, `name()`, `Display`, `FromStr` and
/// serialization as text.
macro_rules! named {
    ($(#[$doc:meta])* $subject:literal $name:ident { $($(#[$variant_doc:meta])* $variant:ident = $text:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name { $($(#[$variant_doc])* $variant),+ }

        impl $name {
            /// All variants, in declaration order.
            pub const ALL: &'static [$name] = &[$($name::$variant),+];

            /// Returns the variant's name in text and JSON.
            pub fn name(self) -> &'static str {
                match self { $($name::$variant => $text),+ }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.name())
            }
        }

        impl std::str::FromStr for $name {
            type Err = $crate::text::TextParseError;
            fn from_str(text: &str) -> Result<$name, $crate::text::TextParseError> {
                match text {
                    $($text => Ok($name::$variant),)+
                    _ => {
                        let names: Vec<&str> = $name::ALL.iter().map(|variant| variant.name()).collect();
                        let reason = format!("expected one of {}", names.join(", "));
                        Err($crate::text::TextParseError::new($subject, text, reason))
                    }
                }
            }
        }

        $crate::text::as_text!($name);
    };
}
pub(crate) use named;
