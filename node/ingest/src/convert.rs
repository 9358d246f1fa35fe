//! Converts attribute values to the forms that filters and the schema expect: `True` to `true`, `['a', 'b']` to `a|b`,
//! and `2.50 EUR` to `2.50`.
//!
//! The schema's declaration decides how a column is read. Without one, the column's first values decide together, so
//! that one album called `Yes` or one country `NO` is not taken for a flag.

use crate::attributes::values_by_name;
use crate::cells;
use crate::column_formats::vote_on_values;
use crate::numbers::{Amount, NumberFormat, WrittenNumber, parse_price};
use crate::row::{EntityUpdate, ImportEntity, RejectReason, SourceRow};
use crate::time::{TimeFormat, TimestampParser};
use crate::warnings::ImportWarnings;
use docent_types::codec::FieldSince36;
use docent_types::limits::{MAX_ATTRIBUTES, MAX_NAME_BYTES};
use docent_types::schema::attribute::{self, AttributeType, TAG_SEPARATOR};
use docent_types::schema::{AttributeTypes, check_attributes};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The maximum number of columns whose format is remembered. JSON lines may have new keys on every line.
const MAX_COLUMNS: usize = 1_000;
/// Beginnings of names that mark a column as a flag.
const FLAG_PREFIXES: [&str; 10] =
    ["is_", "has_", "can_", "in_", "on_", "instock", "available", "active", "enabled", "visible"];

/// How the values of a column are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ColumnFormat {
    /// Values are kept as they are.
    Text,
    Flag,
    /// Numbers, with or without a currency.
    Amount,
    Tags,
    /// A vector or geographic coordinates.
    Numbers,
    Time,
}

impl ColumnFormat {
    fn from_attribute_type(declared: AttributeType) -> ColumnFormat {
        match declared {
            AttributeType::Text | AttributeType::User => ColumnFormat::Text,
            AttributeType::Flag => ColumnFormat::Flag,
            AttributeType::Number => ColumnFormat::Amount,
            AttributeType::Tags => ColumnFormat::Tags,
            AttributeType::Place | AttributeType::Vector(_) => ColumnFormat::Numbers,
            AttributeType::Time => ColumnFormat::Time,
        }
    }

    /// Returns the words that complete the warning "`<column>` is read as ...".
    fn description(self) -> &'static str {
        match self {
            ColumnFormat::Text => "text",
            ColumnFormat::Flag => "a flag, and stored as true or false",
            ColumnFormat::Amount => "a number, and stored with a decimal point",
            ColumnFormat::Tags => "a list, and stored as a|b",
            ColumnFormat::Numbers => "a list of numbers, and stored as 1,2",
            ColumnFormat::Time => "a time, and stored in RFC 3339",
        }
    }

    /// Infers the format of an undeclared column from its name and sample values.
    fn infer(name: &str, values: &[&str]) -> ColumnFormat {
        if is_flag_column(name, values) {
            return ColumnFormat::Flag;
        }
        // Half of the values suffice, because some prices may be missing or say "on request".
        let amount_count = values.iter().filter(|value| is_amount(name, value)).count();
        if amount_count * 2 >= values.len() {
            return ColumnFormat::Amount;
        }
        let Some(lists) = values.iter().map(|value| cells::parse_list(value)).collect::<Option<Vec<_>>>() else {
            return ColumnFormat::Text;
        };
        let elements: Vec<&Value> = lists.iter().flatten().collect();
        // A value such as `[deleted]` parses as a list of one unquoted word, but is meant as text.
        let is_bracketed_text = lists.iter().all(|list| matches!(list[..], [Value::String(_)]))
            && !values.iter().any(|value| value.contains(['\'', '"']));
        if is_bracketed_text || elements.iter().copied().any(has_object) {
            ColumnFormat::Text
        } else if !elements.is_empty() && elements.iter().copied().all(is_numeric) {
            ColumnFormat::Numbers
        } else {
            ColumnFormat::Tags
        }
    }
}

/// Returns true if all values are words such as `yes` or `f`, and there is further evidence that they are flags.
fn is_flag_column(name: &str, values: &[&str]) -> bool {
    if !values.iter().all(|value| is_flag_word(value)) {
        return false;
    }
    let is_spelled_out = values.iter().all(|value| ["true", "false"].contains(&value.to_lowercase().as_str()));
    let has_true = values.iter().any(|value| cells::parse_flag(value) == Some(true));
    let has_false = values.iter().any(|value| cells::parse_flag(value) == Some(false));
    let name = name.to_lowercase().replace([' ', '-'], "_");
    let has_flag_name = FLAG_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    is_spelled_out || (has_true && has_false) || has_flag_name
}

/// Returns true for `yes` or `f`, but not for `1` or `0`, which may just as well be numbers.
pub(crate) fn is_flag_word(value: &str) -> bool {
    attribute::parse_number(value).is_none() && cells::parse_flag(value).is_some()
}

/// Returns true for a number or a price. `9,47` could also be a place or a list, so it needs a fitting name.
fn is_amount(name: &str, value: &str) -> bool {
    let number = WrittenNumber::read(value);
    attribute::parse_number(value).is_some()
        || number.is_some_and(|number| number.has_currency() || has_price_name(name))
}

fn has_price_name(name: &str) -> bool {
    let name = name.to_lowercase();
    ["price", "cost", "preis", "prix", "precio", "prezzo"].iter().any(|word| name.contains(word))
}

/// Returns true for an object, and for a list that holds one at any depth.
fn has_object(value: &Value) -> bool {
    value.is_object() || value.as_array().is_some_and(|inner| inner.iter().any(has_object))
}

/// Returns true for a number, and for a list that holds only numbers at any depth.
fn is_numeric(value: &Value) -> bool {
    value.is_number() || value.as_array().is_some_and(|inner| inner.iter().all(is_numeric))
}

/// Joins a printed list of numbers with commas.
pub(crate) fn join_numbers(text: &str) -> Option<String> {
    let elements = cells::parse_list(text).filter(|elements| elements.iter().all(is_numeric))?;
    Some(cells::element_names(&elements)?.join(","))
}

/// What an [`AttributeConverter`] has learned about the columns of its source.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AttributeFormats {
    formats: BTreeMap<String, ColumnFormat>,
    /// The first currency seen in each column of prices.
    currencies: BTreeMap<String, String>,
    /// The separators and the forms of dates of the columns whose samples have shown any.
    #[serde(with = "FieldSince36::<3>")]
    conventions: BTreeMap<String, (NumberFormat, TimeFormat)>,
}

impl AttributeFormats {
    /// Keeps only the conventions that a converter would not assume anyway.
    pub(crate) fn forget_ordinary(&mut self) {
        self.conventions.retain(|_, (numbers, times)| *numbers == NumberFormat::Comma || !times.is_ordinary());
    }
}

/// Normalizes the attribute values of one source, and records a warning for each kind of conversion.
pub struct AttributeConverter {
    attribute_types: AttributeTypes,
    known: AttributeFormats,
    timestamp_parser: TimestampParser,
    warnings: ImportWarnings,
}

impl AttributeConverter {
    /// Creates a converter from the attributes of a source's first `records`. The `declared` types override what they
    /// suggest.
    pub fn for_records<'a, T: ImportEntity>(
        declared: AttributeTypes,
        records: impl Iterator<Item = &'a T>,
        timestamp_parser: TimestampParser,
        warnings: ImportWarnings,
    ) -> Self {
        let mut known = AttributeFormats::default();
        for (name, values) in values_by_name(records).iter().take(MAX_COLUMNS) {
            let inferred = ColumnFormat::infer(name, values);
            known.formats.insert((*name).to_owned(), inferred);
            if let Some(currency) = values.iter().find_map(|value| parse_price(value)?.currency) {
                known.currencies.insert((*name).to_owned(), currency.to_owned());
            }
            let format = declared.get(*name).copied().map_or(inferred, ColumnFormat::from_attribute_type);
            if matches!(format, ColumnFormat::Amount | ColumnFormat::Time) {
                known.conventions.insert((*name).to_owned(), vote_on_values(values));
            }
        }
        AttributeConverter::with_formats(declared, known, timestamp_parser, warnings)
    }

    /// Creates a converter that continues where the one that returned `known` has stopped.
    pub(crate) fn with_formats(
        declared: AttributeTypes,
        mut known: AttributeFormats,
        timestamp_parser: TimestampParser,
        warnings: ImportWarnings,
    ) -> Self {
        let AttributeFormats { formats, currencies, .. } = &mut known;
        for (name, attribute_type) in declared.iter() {
            formats.insert(name.clone(), ColumnFormat::from_attribute_type(*attribute_type));
        }
        currencies.retain(|name, _| formats.get(name) == Some(&ColumnFormat::Amount));
        AttributeConverter { attribute_types: declared, known, timestamp_parser, warnings }
    }

    pub(crate) fn formats(&self) -> AttributeFormats {
        self.known.clone()
    }

    /// Applies [`AttributeConverter::convert_and_check`] to the rows that are not rejected yet.
    pub(crate) fn convert_rows<T: ImportEntity>(
        &mut self,
        mut rows: Vec<SourceRow<EntityUpdate<T>>>,
    ) -> Vec<SourceRow<EntityUpdate<T>>> {
        rows.iter_mut().for_each(|row| row.update(|update| self.convert_and_check(update)));
        rows
    }

    /// Converts an update's values, and rejects it if one of them does not have its declared type.
    pub fn convert_and_check<T: ImportEntity>(&mut self, update: &mut EntityUpdate<T>) -> Result<(), RejectReason> {
        self.convert(update)?;
        Ok(check_attributes(&self.attribute_types, update.record.attributes())?)
    }

    /// Converts the values that it can read, and leaves the others as they are, unless they contradict their column.
    fn convert<T: ImportEntity>(&mut self, update: &mut EntityUpdate<T>) -> Result<(), RejectReason> {
        let attributes = update.record.attributes_mut();
        let mut currency_attributes = Vec::new();
        for (name, value) in attributes.iter_mut() {
            let declared = self.attribute_types.get(name).copied();
            // Values in the API's own format are converted only if the schema would reject them.
            if update.is_verbatim && declared.is_none_or(|declared| declared.check(value).is_ok()) {
                continue;
            }
            let format = self.column_format(name, value);
            let converted = match format {
                ColumnFormat::Text => None,
                ColumnFormat::Flag => cells::parse_flag(value).map(|flag| flag.to_string()),
                ColumnFormat::Tags => join_tags(value),
                ColumnFormat::Numbers => join_numbers(value),
                ColumnFormat::Time => self.convert_time(name, value),
                ColumnFormat::Amount => match self.read_amount(name, value)? {
                    Some(Amount { digits, currency: Some(currency) }) => {
                        self.record_price(name, currency);
                        currency_attributes.push((format!("{name}_currency"), currency));
                        *value = digits;
                        None
                    }
                    amount => amount.map(|amount| amount.digits),
                },
            };
            if let Some(converted) = converted
                && converted != *value
            {
                self.warnings.record(format!("{name} is read as {}", format.description()));
                *value = converted;
            }
        }

        for (name, currency) in currency_attributes {
            if name.len() <= MAX_NAME_BYTES && attributes.len() < MAX_ATTRIBUTES {
                attributes.entry(name).or_insert_with(|| currency.to_owned());
            } else {
                self.warnings.record(format!("the attribute {name} would exceed a limit, so the currency is dropped"));
            }
        }
        // Removing a price also removes its currency.
        let removed_prices = update.removed_attributes.iter().filter(|name| self.known.currencies.contains_key(*name));
        let removed_currencies: Vec<String> = removed_prices.map(|name| format!("{name}_currency")).collect();
        for name in removed_currencies {
            update.remove_attribute(name);
        }
        Ok(())
    }

    /// Returns the amount that a value stands for, or `None` if the value is to be kept as it is.
    fn read_amount(&self, name: &str, value: &str) -> Result<Option<Amount>, RejectReason> {
        let format = self.known.conventions.get(name).map(|(numbers, _)| *numbers).unwrap_or_default();
        let is_numeric = self.attribute_types.contains_key(name) || has_price_name(name);
        let is_meant_as_amount = is_numeric || self.known.currencies.contains_key(name);
        if attribute::parse_number(value).is_some() && !(is_meant_as_amount && format != NumberFormat::Point) {
            return Ok(None);
        }
        let number = WrittenNumber::read(value).filter(|number| is_meant_as_amount || number.has_currency());
        if number.is_none() {
            if is_meant_as_amount && !self.attribute_types.contains_key(name) {
                self.warnings.record(format!("{name} is not a price and is kept as text; write it as 1299.00 EUR"));
            }
            return Ok(None);
        }
        format.parse_amount(value).map(Some).map_err(|message| RejectReason::for_field(name, message))
    }

    /// Returns a column's format. That of a column without samples is inferred from its first `value`.
    fn column_format(&mut self, name: &str, value: &str) -> ColumnFormat {
        if let Some(format) = self.known.formats.get(name) {
            return *format;
        }
        let format = ColumnFormat::infer(name, &[value]);
        if self.known.formats.len() < MAX_COLUMNS {
            self.known.formats.insert(name.to_owned(), format);
        }
        format
    }

    /// Converts a time to RFC 3339. Returns `None` if the text is not a time, or the cluster already reads it
    /// correctly.
    fn convert_time(&self, name: &str, text: &str) -> Option<String> {
        let column = self.known.conventions.get(name).map(|(_, times)| *times).unwrap_or_default();
        let time_ms = TimestampParser { column, ..self.timestamp_parser.clone() }.parse(text).ok()?;
        if attribute::parse_time_ms(text) == Some(time_ms) {
            return None;
        }
        match jiff::Timestamp::from_millisecond(time_ms) {
            Ok(time) => Some(time.to_string()),
            Err(_) => Some(time_ms.to_string()),
        }
    }

    /// Records the warnings for a converted price, and remembers the first currency of its column.
    fn record_price(&mut self, name: &str, currency: &'static str) {
        self.warnings.record(format!("{name} is read as a number, and its currency is kept in {name}_currency"));
        match self.known.currencies.get(name) {
            Some(first) if *first != currency => {
                self.warnings
                    .record(format!("{name} is not in {first}; filters compare amounts without converting them"));
            }
            None if self.known.currencies.len() < MAX_COLUMNS => {
                self.known.currencies.insert(name.to_owned(), currency.to_owned());
            }
            _ => {}
        }
    }
}

/// Joins a printed list with the tag separator. Returns `None` if it is not a list, or a tag contains the separator.
fn join_tags(text: &str) -> Option<String> {
    let mut tags = cells::element_names(&cells::parse_list(text)?)?;
    tags.retain(|tag| !tag.trim().is_empty());
    let has_separator = tags.iter().any(|tag| tag.contains(TAG_SEPARATOR));
    (!has_separator).then(|| tags.join(&TAG_SEPARATOR.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_proto::v1::Item;

    /// Converts one column, and returns each line's attribute values joined by spaces.
    fn convert(name: &str, declared: Option<AttributeType>, values: &[&str], is_verbatim: bool) -> Vec<String> {
        let declared = declared.map(|declared| (name.to_owned(), declared)).into_iter().collect();
        let item = |value: &str| Item { attributes: [(name.to_owned(), value.to_owned())].into(), ..Item::default() };
        let items: Vec<Item> = values.iter().copied().map(item).collect();
        let mut converter = AttributeConverter::for_records(
            declared,
            items.iter(),
            TimestampParser::default(),
            ImportWarnings::default(),
        );
        let mut converted = Vec::new();
        for item in items {
            let mut update = EntityUpdate { is_verbatim, ..EntityUpdate::new(item) };
            converted.push(match converter.convert(&mut update) {
                Ok(()) => update.record.attributes.into_values().collect::<Vec<_>>().join(" "),
                Err(reason) => reason.message,
            });
        }
        converted
    }

    #[test]
    fn a_column_whose_values_agree_is_converted_unless_it_is_verbatim_or_declared_as_text() {
        let converted: [(&str, &[&str], &[&str]); 8] = [
            ("price", &["1.299", "12,50"], &["1299", "12.50"]),
            ("Cost Price", &["9,47"], &["9.47"]),
            ("x", &["True", "FALSE"], &["true", "false"]),
            ("x", &["t", "f"], &["true", "false"]),
            ("in_stock", &["No"], &["false"]),
            ("price", &["$2.50", "3", "on request"], &["2.50 $", "3", "on request"]),
            ("x", &["['red', 'blue']", "[]"], &["red|blue", ""]),
            ("x", &["[0.5, 1]", "[2 3]"], &["0.5,1", "2,3"]),
        ];
        for (name, values, expected) in converted {
            assert_eq!(convert(name, None, values, false), expected);
            assert_eq!(convert(name, None, values, true), values, "values in the export format must stay as they are");
            assert_eq!(convert(name, Some(AttributeType::Text), values, false), values);
        }
    }

    #[test]
    fn a_column_whose_values_are_ambiguous_is_not_converted() {
        let kept: [&[&str]; 6] =
            [&["NO"], &["F", "M"], &["True", "Thriller"], &["1", "0"], &["[deleted]"], &["[{'id': 1, 'name': 'a'}]"]];
        for values in kept {
            assert_eq!(convert("x", None, values, false), values);
        }
    }

    #[test]
    fn a_declared_type_accepts_every_unambiguous_format() {
        let cases = [
            (AttributeType::Flag, "1", "true"),
            (AttributeType::Number, "149.00 EUR", "149.00 EUR"),
            (AttributeType::Number, "1.299,5", "1299.5"),
            (AttributeType::Number, "1,299", "\"1,299\" is ambiguous: it could be 1299 or 1.299"),
            (AttributeType::Time, "13/5/2024", "2024-05-13T00:00:00Z"),
            (AttributeType::Tags, "[{'id': 1, 'name': 'a'}]", "a"),
            (AttributeType::Place, "[52.5, 13.4]", "52.5,13.4"),
            (AttributeType::Time, "2024-05-01 12:00:00 UTC", "2024-05-01T12:00:00Z"),
        ];
        for (declared, value, expected) in cases {
            assert_eq!(convert("x", Some(declared), &[value], false), [expected]);
        }
    }
}
