//! Maps the columns of a delimited file to fields, using the header, common synonyms and `--map`.

use crate::error::{IngestError, Result};
pub(crate) use crate::names::{normalize_name, strip_type_suffix};
use crate::records::{QuoteStyle, read_quoted};
use crate::row::RejectReason;
use crate::table::cell_content;
use crate::{messages, names};
use std::collections::BTreeMap;

/// A field's name, and the lists of [`names`] that map a column to it, in order of preference.
pub type FieldSynonyms = (&'static str, &'static [&'static str]);

/// How much of an item a user has consumed.
const CONSUMPTION: &[&str] = &[names::SHARE, names::TIME_SPENT, "playcount plays listencount"];

/// The fields of an event, with the column names that map to each.
pub const EVENT_FIELDS: [FieldSynonyms; 11] = [
    ("event_id", &["eventid"]),
    ("user_id", &[names::USER_ID]),
    ("item_id", &[names::ITEM_ID]),
    ("type", &[names::EVENT_TYPE]),
    (
        "value",
        &["value rating score stars overall bookrating eventvalue", CONSUMPTION[0], CONSUMPTION[1], CONSUMPTION[2]],
    ),
    // No name is enough to tell that a column holds outcomes, so only a map gives this field one.
    ("outcome", &[]),
    ("timestamp", &[names::TIMESTAMP]),
    ("session_id", &["sessionid session usersession"]),
    ("recommendation_id", &["recommendationid"]),
    ("position", &["position"]),
    ("context", &["context"]),
];

/// The fields of an item, with the column names that map to each. Other columns become attributes.
pub const ITEM_FIELDS: [FieldSynonyms; 8] = [
    ("item_id", &["itemid id", names::ITEM_ID]),
    ("title", &[names::ITEM_TITLE]),
    ("categories", &["categories category genres genre tags labels producttype"]),
    ("description", &[names::ITEM_DESCRIPTION]),
    ("published", &["published publishedms year date released creationtimestamp"]),
    ("available_from", &["availablefrom publishfrom startdate validfrom"]),
    ("expires_at", &["expiresat expires availableuntil enddate validuntil expirationdate"]),
    ("is_taken_down", &["istakendown ishidden"]),
];

/// The columns of a table with one line per item property.
pub const PROPERTY_FIELDS: [FieldSynonyms; 4] = [
    ITEM_FIELDS[0],
    ("property", &["property attribute propertyname attributename"]),
    ("value", &["value propertyvalue attributevalue"]),
    ("timestamp", &[names::TIMESTAMP]),
];

/// The only field of a user is the id. Other columns become attributes.
pub const USER_FIELDS: [FieldSynonyms; 1] = [("user_id", &["userid id", names::USER_ID])];

/// What precedes the name of an attribute in a map, as in `attributes.brand=Maker`.
pub(crate) const ATTRIBUTE_PREFIX: &str = "attributes.";

/// Returns the attribute that a field of a map names, if records with these fields have attributes.
pub(crate) fn mapped_attribute<'a>(field: &'a str, synonyms_by_field: &[FieldSynonyms]) -> Option<&'a str> {
    let name = field.strip_prefix(ATTRIBUTE_PREFIX).filter(|name| !name.is_empty())?;
    (synonyms_by_field == ITEM_FIELDS || synonyms_by_field == USER_FIELDS).then_some(name)
}

/// Formats the field-to-column mapping for display.
pub(crate) fn describe_mapping(fields: &[(&'static str, String)]) -> String {
    fields.iter().map(|(field, column)| format!("{field} is {column}")).collect::<Vec<_>>().join(", ")
}

/// Checks that `--map` names only existing fields. Used for JSON, whose keys are not known before the file is read.
pub(crate) fn check_map(map: &[(String, String)], synonyms_by_field: &[FieldSynonyms]) -> Result<()> {
    for (field, column) in map {
        if mapped_attribute(field, synonyms_by_field).is_none() {
            lookup_field(synonyms_by_field, field, column)?;
        }
    }
    Ok(())
}

/// Looks up the field of one `--map` pair. `column` is used only in the error message.
fn lookup_field(synonyms_by_field: &[FieldSynonyms], field: &str, column: &str) -> Result<&'static str> {
    let names: Vec<&'static str> = synonyms_by_field.iter().map(|(name, _)| *name).collect();
    names.iter().copied().find(|name| *name == field).ok_or_else(|| {
        IngestError::invalid_options(format!("--map {field}={column}: no field {field:?}"))
            .with_hint(format!("fields are {}", names.join(", ")))
    })
}

/// Parses one `FIELD=COLUMN` pair of `--map`. The column is a header name, or a number counted from 1.
pub fn parse_map(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((field, column)) if !field.is_empty() && !column.is_empty() => {
            Ok((field.trim().to_owned(), column.trim().to_owned()))
        }
        _ => Err(format!("{text:?} is not FIELD=COLUMN")),
    }
}

/// The `(field, column)` pairs of one `--map`.
pub type MapPairs = Vec<(String, String)>;

/// Parses `FIELD=COLUMN,...`. A comma belongs to a column's name unless another pair follows it. A name in double
/// quotes may have any text, with its own quotes doubled.
pub fn parse_map_pairs(text: &str) -> Result<MapPairs, String> {
    let mut pairs = MapPairs::new();
    let mut rest = text;
    loop {
        let Some((field, columns)) = rest.split_once('=').filter(|(field, _)| !field.contains(',')) else {
            return Err(format!("{:?} is not FIELD=COLUMN", rest.split(',').next().unwrap_or_default()));
        };
        let (column, after) = split_column_name(columns);
        pairs.push(parse_map(&format!("{field}={column}"))?);
        match after.strip_prefix(',') {
            Some(next) => rest = next,
            None => return Ok(pairs),
        }
    }
}

/// Returns the name at the start of `text`, and the rest, which is empty or starts with a comma.
fn split_column_name(text: &str) -> (String, &str) {
    let mut name = String::new();
    if let Some(quoted) = text.strip_prefix('"')
        && let Some(rest) = read_quoted(quoted, QuoteStyle::Doubled, &mut name)
        && (rest.is_empty() || rest.starts_with(','))
    {
        return (name, rest);
    }
    let starts_pair = |comma: &usize| text[comma + 1..].split(',').next().is_some_and(|part| part.contains('='));
    let end = text.match_indices(',').map(|(comma, _)| comma).find(starts_pair).unwrap_or(text.len());
    (text[..end].to_owned(), &text[end..])
}

/// Formats a pair so that [`parse_map_pairs`] reads it back.
pub fn format_map_pair(field: &str, column: &str) -> String {
    if column.starts_with('"') || !split_column_name(column).1.is_empty() {
        return format!("{field}=\"{}\"", column.replace('"', "\"\""));
    }
    format!("{field}={column}")
}

/// Joins the parts of a list of `columns` that was split at its commas, where the commas belong to a column's name.
pub(crate) fn rejoin_names(mut parts: &[String], columns: &[String]) -> Vec<String> {
    let mut names = Vec::new();
    while !parts.is_empty() {
        let is_column = |count: &usize| columns.contains(&parts[..*count].join(","));
        let count = (1..=parts.len()).find(is_column).unwrap_or(1);
        names.push(parts[..count].join(","));
        parts = &parts[count..];
    }
    names
}

/// The index of one field's column, if it has one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FieldColumn(Option<usize>);

impl FieldColumn {
    pub(crate) fn exists(self) -> bool {
        self.0.is_some()
    }

    /// Returns the trimmed text in a record, or `None` if the column is absent or the cell is empty.
    pub(crate) fn cell(self, fields: &[String]) -> Option<&str> {
        let text = cell_content(fields.get(self.0?)?);
        (!text.is_empty()).then_some(text)
    }
}

/// The column index of each field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ColumnMapping {
    index_by_field: BTreeMap<&'static str, usize>,
    /// The names of the attributes that the map gives, with the indexes of their columns.
    attributes: Vec<(String, usize)>,
    header: Vec<String>,
}

impl ColumnMapping {
    /// Maps columns by their header names. `map` takes precedence over synonyms, and no synonym reuses a column.
    /// For a file without a `header`, `map` gives the numbers of all columns.
    ///
    /// # Errors
    /// `map` names an unknown field or column, or a `required` field has no column.
    pub fn from_header(
        file: &str,
        header: &[String],
        synonyms_by_field: &[FieldSynonyms],
        required: &[&str],
        map: &[(String, String)],
    ) -> Result<ColumnMapping> {
        let mut mapping = resolve_explicit_mapping(file, header, synonyms_by_field, map)?;
        for &(field, synonyms) in synonyms_by_field {
            if mapping.has_field(field) {
                continue;
            }
            let mut preferred_names = names::each(synonyms);
            let Some(index) = preferred_names.find_map(|synonym| find_column(header, synonym)) else { continue };
            if !mapping.is_column_taken(index) {
                mapping.index_by_field.insert(field, index);
            }
        }
        let Some(field) = required.iter().find(|field| !mapping.has_field(field)) else { return Ok(mapping) };
        let detail = match header {
            [] => "without a header every column needs its number".to_owned(),
            _ => format!("its first line is: {}", messages::shorten_quote(&header.join(","))),
        };
        Err(IngestError::invalid_options(format!("{file} has no column for {field}: {detail}")).with_hint(format!(
            "name the column with --map {field}=COLUMN; for a file without a header add --no-header and give column \
             numbers from 1"
        )))
    }

    fn is_column_taken(&self, index: usize) -> bool {
        let attribute_indexes = self.attributes.iter().map(|(_, index)| index);
        self.index_by_field.values().chain(attribute_indexes).any(|&taken| taken == index)
    }

    /// Returns a field's trimmed text in a record, or `None` if the column is absent or the cell is empty.
    pub fn cell<'a>(&self, fields: &'a [String], field: &str) -> Option<&'a str> {
        self.column(field).cell(fields)
    }

    /// Looks up a field's column, for a reader that needs it in every record.
    pub(crate) fn column(&self, field: &str) -> FieldColumn {
        FieldColumn(self.index_by_field.get(field).copied())
    }

    /// Returns true if a column is mapped to the field.
    pub(crate) fn has_field(&self, field: &str) -> bool {
        self.index_by_field.contains_key(field)
    }

    /// Returns true if a record has a cell for the field, even an empty one.
    pub fn has_cell(&self, fields: &[String], field: &str) -> bool {
        self.index_by_field.get(field).is_some_and(|index| *index < fields.len())
    }

    /// Returns the names of all columns, or none for a file without a header.
    pub(crate) fn header(&self) -> &[String] {
        &self.header
    }

    /// Returns the header name of a field's column.
    pub fn column_name(&self, field: &str) -> Option<&str> {
        self.header.get(*self.index_by_field.get(field)?).map(String::as_str)
    }

    /// Returns the index of the column with the item's length, if the value is the time that the user spent on it and
    /// the two names suggest the same unit.
    pub(crate) fn item_length_column(&self) -> Option<usize> {
        let time_spent = normalize_name(self.column_name("value")?);
        if !names::has(names::TIME_SPENT, &time_spent) {
            return None;
        }
        let mut names = names::ITEM_LENGTH.split(' ').filter(|name| name.contains("ms") == time_spent.contains("ms"));
        names.find_map(|name| find_column(&self.header, name))
    }

    /// Returns every mapped field with the name or else the number of its column, in column order.
    pub fn mapped_fields(&self) -> Vec<(&'static str, String)> {
        let mut fields: Vec<(usize, &'static str)> =
            self.index_by_field.iter().map(|(field, index)| (*index, *field)).collect();
        fields.sort_unstable();
        let label = |index: usize| self.header.get(index).cloned().unwrap_or_else(|| format!("column {}", index + 1));
        fields.into_iter().map(|(index, field)| (field, label(index))).collect()
    }

    /// Returns the name and index of every named column that is not mapped to a field. Those that the map makes
    /// attributes come last, under their new names.
    pub fn unmapped_columns(&self) -> Vec<(String, usize)> {
        let mut unmapped = Vec::new();
        for (index, name) in self.header.iter().enumerate() {
            if !self.is_column_taken(index) && !name.is_empty() {
                unmapped.push((strip_type_suffix(name).to_owned(), index));
            }
        }
        unmapped.retain(|(name, _)| self.attributes.iter().all(|(attribute, _)| attribute != name));
        unmapped.extend(self.attributes.iter().cloned());
        unmapped
    }

    /// Rejects a record that has more or fewer fields than the header. Without a header, any number is accepted.
    pub(crate) fn check_field_count(&self, fields: &[String]) -> Result<(), RejectReason> {
        if self.header.is_empty() || fields.len() == self.header.len() {
            return Ok(());
        }
        let actual = messages::pluralize(fields.len() as u64, "field");
        Err(RejectReason::for_line(format!("{actual} where the header has {}", self.header.len())))
    }
}

/// Returns true if a column with this name is taken for one of the fields without a map.
pub(crate) fn is_synonym(fields: &[FieldSynonyms], name: &str) -> bool {
    let name = normalize_name(name);
    fields.iter().flat_map(|(_, groups)| names::each(groups)).any(|synonym| synonym == name)
}

/// Returns true if a column with this name is taken for the item of an event.
pub(crate) fn is_item_id_name(name: &str) -> bool {
    names::has(names::ITEM_ID, name)
}

/// Finds a column as a map names it: by its exact name, or by its number counted from 1.
pub(crate) fn find_by_name_or_number(header: &[String], column: &str) -> Option<usize> {
    let by_number = || column.parse::<usize>().ok()?.checked_sub(1).filter(|index| *index < header.len());
    header.iter().position(|name| name == column).or_else(by_number)
}

fn find_column(header: &[String], synonym: &str) -> Option<usize> {
    header.iter().position(|name| normalize_name(name) == synonym)
}

/// Returns true if a column with this name says how much of an item a user has consumed.
pub(crate) fn is_consumption_column(column: &str) -> bool {
    CONSUMPTION.iter().any(|list| names::has(list, column))
}

/// Guesses from its name whether a value column holds ratings. A column chosen with `--map` does, unless its name
/// suggests an amount.
pub(crate) fn is_rating_column(column: &str, is_mapped: bool) -> bool {
    let name = normalize_name(column);
    names::has_stem(&name, "rating star score overall grade")
        || (is_mapped && !names::has_stem(&name, names::AMOUNT_STEMS))
}

/// Maps the fields and attributes that `--map` names. `header` is empty for a file without one.
fn resolve_explicit_mapping(
    file: &str,
    header: &[String],
    synonyms_by_field: &[FieldSynonyms],
    map: &[(String, String)],
) -> Result<ColumnMapping> {
    check_map(map, synonyms_by_field)?;
    let mut mapping =
        ColumnMapping { index_by_field: BTreeMap::new(), attributes: Vec::new(), header: header.to_vec() };
    for (field, column) in map {
        let by_name = header.iter().position(|name| name == column);
        let by_number = column.parse::<usize>().ok().filter(|&n| n > 0).map(|n| n - 1);
        let Some(index) = by_name.or(by_number).filter(|index| header.is_empty() || *index < header.len()) else {
            let message = format!("--map {field}={column}: {file} has no column {column:?}");
            return Err(
                IngestError::invalid_options(message).with_hint(format!("its columns are {}", header.join(", ")))
            );
        };
        if let Some(name) = mapped_attribute(field, synonyms_by_field) {
            mapping.attributes.push((name.to_owned(), index));
        } else {
            mapping.index_by_field.insert(lookup_field(synonyms_by_field, field, column)?, index);
        }
    }
    Ok(mapping)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn split_line(text: &str) -> Vec<String> {
        text.split(',').map(str::to_owned).collect()
    }

    fn parse_pairs(text: &str) -> Vec<(String, String)> {
        text.split(',').map(|pair| parse_map(pair).unwrap()).collect()
    }

    #[test]
    fn common_headers_need_no_map() {
        let required = ["user_id", "item_id"];
        for text in ["userId,movieId,rating,timestamp", "user,item", "User ID,Item-ID,ts", "uid,x,iid"] {
            let columns =
                ColumnMapping::from_header("f", &split_line(text), &EVENT_FIELDS, &required, &[]).expect(text);
            assert!(columns.column_name("user_id").is_some(), "{text}");
            assert!(columns.column_name("item_id").is_some(), "{text}");
        }
    }

    #[test]
    fn a_rating_column_is_distinguished_from_an_amount() {
        for column in ["rating", "Book-Rating", "stars", "review/score", "rating:float"] {
            assert!(is_rating_column(column, false), "{column}");
        }
        assert!(!is_rating_column("value", false));
    }

    #[test]
    fn a_mapped_value_column_holds_ratings_unless_its_name_suggests_an_amount() {
        assert!(is_rating_column("value", true));
        assert!(is_rating_column("Q7", true));
        assert!(!is_rating_column("price", true));
    }

    #[test]
    fn an_explicit_map_overrides_synonyms() {
        let header = split_line("user,who,item");
        let map = parse_pairs("user_id=who");
        let columns = ColumnMapping::from_header("f", &header, &EVENT_FIELDS, &["user_id"], &map).unwrap();
        assert_eq!(columns.column_name("user_id"), Some("who"));
        assert_eq!(columns.unmapped_columns(), [("user".to_owned(), 0)]);
        let fields = split_line("a,b, c ");
        assert_eq!(columns.cell(&fields, "item_id"), Some("c"));
        assert_eq!(columns.cell(&fields, "value"), None);
    }

    #[test]
    fn a_map_with_an_unknown_field_or_column_is_rejected() {
        let header = split_line("user,who,item");
        let cases = [("nobody=who", "no field"), ("user_id=nobody", "no column"), ("user_id=9", "no column")];
        for (pair, message) in cases {
            let error = ColumnMapping::from_header("f", &header, &EVENT_FIELDS, &[], &parse_pairs(pair)).unwrap_err();
            assert!(error.to_string().contains(message), "{error}");
        }
    }

    #[test]
    fn the_error_for_a_missing_header_quotes_the_first_line() {
        let first_line = split_line("17,4711");
        let error = ColumnMapping::from_header("f.csv", &first_line, &EVENT_FIELDS, &["user_id"], &[]).unwrap_err();
        assert!(error.to_string().contains("17,4711"), "{error}");
        assert!(error.to_string().contains("--no-header"), "{error}");
    }

    #[test]
    fn a_file_without_a_header_needs_the_number_of_each_required_column() {
        let map = parse_pairs("user_id=2,item_id=1");
        let columns = ColumnMapping::from_header("f", &[], &EVENT_FIELDS, &["user_id", "item_id"], &map).unwrap();
        assert_eq!(columns.cell(&split_line("i,u"), "user_id"), Some("u"));
        assert!(ColumnMapping::from_header("f", &[], &EVENT_FIELDS, &["user_id"], &[]).is_err());
    }

    #[test]
    fn a_printed_pair_is_read_back_whatever_its_column_is_called() {
        for column in ["sku", "SKU, parent", "a,b,", "price, VAT=19", "\"quoted\"", "5\", wide=1", "a=b", "=constant"] {
            let text = format!("{},user_id=who", format_map_pair("item_id", column));
            let expected = [("item_id".to_owned(), column.to_owned()), ("user_id".to_owned(), "who".to_owned())];
            assert_eq!(parse_map_pairs(&text).unwrap(), expected, "{text}");
        }
        assert_eq!(format_map_pair("item_id", "SKU, parent"), "item_id=SKU, parent");
        for malformed in ["", "sku", "sku,user_id=who", "item_id=", "=sku"] {
            assert!(parse_map_pairs(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn a_list_of_columns_may_name_one_with_a_comma() {
        let columns = ["device", "City, State"].map(str::to_owned);
        let parts = ["City", " State", "device", "other"].map(str::to_owned);
        assert_eq!(rejoin_names(&parts, &columns), ["City, State", "device", "other"]);
    }
}
