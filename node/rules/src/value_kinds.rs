//! Detects filters that compare an attribute with a value of another type, such as `price < 20` over `2.50 EUR`.
//!
//! Such a comparison is false for the item, which would otherwise go unnoticed. The schema cannot tell, because an
//! attribute need not be declared and its values may be older than its declaration. So each shard reports which kinds
//! of values it holds, and the gateway checks the filter's comparisons against them.

use crate::field::NumericValue;
use docent_types::pseudonym::parse_stored;
use docent_types::schema::attribute::{self, AttributeType, TAG_SEPARATOR};

/// Timestamps below this number of milliseconds fall in the first four months of 1970. Such a number is probably a year
/// or a number of seconds.
const MIN_PLAUSIBLE_TIMESTAMP_MS: f64 = 1e10;

/// What the text of an attribute's value looks like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueKind {
    /// The empty text, which counts as a missing value.
    Empty,
    /// A number that is too small to be a time in milliseconds since 1970.
    SmallNumber,
    LargeNumber,
    /// A date or an RFC 3339 time.
    Date,
    Flag,
    Location,
    /// Several values, as in `red|blue`.
    List,
    Text,
    /// The stored pseudonym of a user.
    Pseudonym,
    /// 0 or 1, which is both a number and a flag.
    Bit,
}

impl ValueKind {
    /// Every kind, in the order of its discriminant.
    pub const ALL: [ValueKind; 10] = [
        ValueKind::Empty,
        ValueKind::SmallNumber,
        ValueKind::LargeNumber,
        ValueKind::Date,
        ValueKind::Flag,
        ValueKind::Location,
        ValueKind::List,
        ValueKind::Text,
        ValueKind::Pseudonym,
        ValueKind::Bit,
    ];

    /// Classifies a text. `numeric_value` must be [`NumericValue::parse`] of the same text.
    pub fn classify(text: &str, numeric_value: NumericValue) -> ValueKind {
        match numeric_value {
            NumericValue::Number(_) if matches!(text, "0" | "1") => ValueKind::Bit,
            NumericValue::Number(_) if attribute::parse_number(text).is_none() => ValueKind::Date,
            NumericValue::Number(number) if number.abs() < MIN_PLAUSIBLE_TIMESTAMP_MS => ValueKind::SmallNumber,
            NumericValue::Number(_) => ValueKind::LargeNumber,
            NumericValue::Location(_) => ValueKind::Location,
            NumericValue::None if text.is_empty() => ValueKind::Empty,
            NumericValue::None if matches!(text, "true" | "false") => ValueKind::Flag,
            NumericValue::None if text.contains(TAG_SEPARATOR) => ValueKind::List,
            NumericValue::None if parse_stored(text).is_some() => ValueKind::Pseudonym,
            NumericValue::None => ValueKind::Text,
        }
    }

    /// Returns true if comparing a value of this kind with a literal of that type means what its author expects.
    fn is_comparable_with(self, literal: AttributeType) -> bool {
        match literal {
            _ if self == ValueKind::Empty => true,
            AttributeType::Number => matches!(self, ValueKind::Bit | ValueKind::SmallNumber | ValueKind::LargeNumber),
            AttributeType::Time => matches!(self, ValueKind::Date | ValueKind::LargeNumber),
            AttributeType::Flag => matches!(self, ValueKind::Flag | ValueKind::Bit),
            AttributeType::Place => self == ValueKind::Location,
            AttributeType::User => self == ValueKind::Pseudonym,
            AttributeType::Text => self != ValueKind::List,
            AttributeType::Tags | AttributeType::Vector(_) => true,
        }
    }
}

/// A set of [`ValueKind`]s, one bit for each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValueKinds(pub u16);

impl ValueKinds {
    fn iter(self) -> impl Iterator<Item = ValueKind> {
        ValueKind::ALL.into_iter().filter(move |kind| self.0 & (1 << *kind as u8) != 0)
    }
}

impl FromIterator<ValueKind> for ValueKinds {
    fn from_iter<I: IntoIterator<Item = ValueKind>>(kinds: I) -> ValueKinds {
        ValueKinds(kinds.into_iter().fold(0, |bits, kind| bits | (1 << kind as u8)))
    }
}

/// A filter's comparison of an attribute with a literal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AttributeComparison {
    pub attribute: String,
    pub literal_type: AttributeType,
}

impl AttributeComparison {
    /// Returns a warning if some of the attribute's values, which are of these kinds, cannot be compared with the
    /// literal.
    pub fn warning(&self, kinds: ValueKinds) -> Option<String> {
        let is_comparable = |kind: ValueKind| kind.is_comparable_with(self.literal_type);
        if kinds.iter().all(is_comparable) {
            return None;
        }
        let attribute = &self.attribute;
        let (literal, form) = match self.literal_type {
            AttributeType::Number => ("a number", "a plain number such as 9.5"),
            AttributeType::Time => ("a time", "a date, an RFC 3339 time or milliseconds since 1970"),
            AttributeType::Flag => ("a flag", "true or false"),
            AttributeType::Place => ("a place", "latitude and longitude such as 52.5,13.4"),
            AttributeType::User => {
                return Some(format!(
                    "{attribute} is compared with a user, but some of its values were stored without the type user and \
                     match nobody; write those items again"
                ));
            }
            AttributeType::Text | AttributeType::Tags | AttributeType::Vector(_) => {
                return Some(format!(
                    "{attribute} is compared with a text, but some of its values are lists such as a|b, which are \
                     compared whole; declare it in the schema as tags to compare each entry, or as text"
                ));
            }
        };
        let has_comparable = kinds.iter().any(|kind| kind != ValueKind::Empty && is_comparable(kind));
        let extent = if has_comparable { "some" } else { "all" };
        Some(format!(
            "{attribute} is compared with {literal}, but {extent} of its values are of another type, so the result is \
             wrong for those items; store each value as {form}, or change the filter"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grammar::{ParseContext, parse};

    fn warnings(filter: &str, values: &[&str]) -> Vec<String> {
        let declared = [("colours".to_owned(), AttributeType::Tags)].into();
        let parsed = parse(filter, ParseContext { attribute_types: &declared, now_ms: 0 }).unwrap();
        let kinds = values.iter().map(|text| ValueKind::classify(text, NumericValue::parse(text))).collect();
        parsed.comparisons.iter().filter_map(|comparison| comparison.warning(kinds)).collect()
    }

    #[test]
    fn a_comparison_warns_exactly_when_a_value_has_another_type() {
        for (filter, right, wrong) in [
            ("price < 20", "2.5", "2.50 EUR"),
            ("not (price > 20)", "1e12", "2,50"),
            ("size in [1, 2]", "3", "1|2"),
            ("released > 2020", "2021", "2021-03-01"),
            ("released > now - 7d", "2021-03-01", "1700000000"),
            ("released > '2020-01-01'", "1700000000000", "01.03.2021"),
            ("in_stock", "false", "yes"),
            ("in_stock != true", "true", "2"),
            ("in_stock", "1", "1.5"),
            ("stock > 0", "0", "false"),
            ("distance(shop, 1, 2) < 3km", "52.5,13.4", "Berlin"),
            ("colour == 'red'", "7", "red|blue"),
        ] {
            assert_eq!(warnings(filter, &[right, ""]), [""; 0], "{filter}");
            assert_eq!(warnings(filter, &[right, wrong]).len(), 1, "{filter}");
        }
        assert!(warnings("price < 20", &["n/a", ""])[0].contains("all of its values"));
        assert!(warnings("price < 20", &["n/a", "3"])[0].contains("some of its values"));
        assert_eq!(warnings("colours == 'red' and has(price)", &["red|blue"]), [""; 0]);
    }
}
