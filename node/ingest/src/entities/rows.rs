//! Reads the values of items and users from the rows of a table.

use super::updates::is_status_of_publication;
use super::{CONTENT_FIELDS, EntityRow, EntityRowReader, EntityValues};
use crate::catalog::{CollectionAttributes, Meaning, find_meaning};
use crate::cells;
use crate::column_formats::ColumnFormats;
use crate::columns::{ColumnMapping, FieldColumn};
use crate::error::Result;
use crate::numbers::{Amount, NumberFormat, WrittenNumber};
use crate::row::{RejectReason, SourceRow};
use crate::table::TableReader;
use docent_types::store_row::STORE_CODE;
use serde_json::Value;
use std::collections::{BTreeMap, HashSet};

/// What the columns of a table become.
pub(crate) struct RowLayout {
    columns: ColumnMapping,
    fields: Vec<(&'static str, FieldColumn)>,
    /// The names and indexes of the columns that become attributes.
    attributes: Vec<(String, usize)>,
    /// The indexes of RecBole's lists, such as `genre:token_seq`, with the separators that replace their spaces. See
    /// <https://recbole.io/docs/user_guide/data/atomic_files.html>.
    sequences: Vec<(usize, &'static str)>,
    /// The separators of the attributes that hold numbers, by index.
    number_formats: BTreeMap<usize, NumberFormat>,
    has_store_rows: bool,
}

impl RowLayout {
    pub(crate) fn new(columns: ColumnMapping, notes: &mut Vec<String>) -> RowLayout {
        let fields = columns.mapped_fields().into_iter().map(|(field, _)| (field, columns.column(field))).collect();
        let mut attributes = columns.unmapped_columns();
        notes.extend(make_names_distinct(&mut attributes));
        let mut sequences = Vec::new();
        for (index, name) in columns.header().iter().enumerate() {
            // A title has the same type, but stays a text.
            let may_be_list =
                columns.column_name("categories") == Some(name) || attributes.iter().any(|(_, other)| *other == index);
            match name.rsplit_once(':') {
                Some((_, "token_seq")) if may_be_list => sequences.push((index, "|")),
                Some((_, "float_seq")) if may_be_list => sequences.push((index, ",")),
                _ => {}
            }
        }
        let has_store_rows = attributes.iter().any(|(name, _)| name == STORE_CODE)
            && !columns.has_field("user_id")
            && !CONTENT_FIELDS.iter().any(|field| columns.has_field(field));
        RowLayout { columns, fields, attributes, sequences, number_formats: BTreeMap::new(), has_store_rows }
    }

    /// Settles the separators of the attributes that hold numbers.
    ///
    /// # Errors
    /// The separators of a price are ambiguous.
    pub(super) fn settle_numbers(&mut self, formats: &ColumnFormats, collection: &CollectionAttributes) -> Result<()> {
        for (name, index) in &self.attributes {
            let column = self.columns.header().get(*index).cloned().unwrap_or_else(|| (index + 1).to_string());
            let format = match find_meaning(name).0 {
                _ if collection.is_declared_as_text(name) => None,
                Meaning::Price | Meaning::RegularPrice | Meaning::SalePrice => Some(formats.numbers(&column)?),
                Meaning::Stock => formats.numbers(&column).ok(),
                _ => formats.numbers_with_commas(&column),
            };
            self.number_formats.extend(format.map(|format| (*index, format)));
        }
        Ok(())
    }

    /// Reads a row, which must have as many cells as the header if there is one.
    pub(crate) fn read(&self, mut cells: Vec<String>) -> Result<EntityValues, RejectReason> {
        self.columns.check_field_count(&cells)?;
        for (index, separator) in &self.sequences {
            cells[*index] = join_sequence(cells[*index].trim(), separator);
        }
        let mut values = EntityValues::default();
        for (name, index) in &self.attributes {
            let Some(text) = cells.get(*index).map(|text| text.trim()) else { continue };
            let format = self.number_formats.get(index).copied().unwrap_or_default();
            let needs_rewriting = format == NumberFormat::Comma
                || (matches!(format, NumberFormat::Point | NumberFormat::Mixed) && text.contains(','));
            let value = if needs_rewriting && WrittenNumber::read(text).is_some() {
                Some(rewrite_number(text, format).map_err(|message| RejectReason::for_field(name, message))?)
            } else {
                (!is_null(text)).then(|| text.to_owned())
            };
            values.attributes.insert(name.clone(), value);
        }
        for (field, column) in self.fields.iter().filter(|(field, _)| self.columns.has_cell(&cells, field)) {
            let text = column.cell(&cells).unwrap_or_default();
            // In an id or a free text, `NULL` may be a real value.
            let is_real = text == "NULL" && matches!(*field, "item_id" | "user_id" | "title" | "description");
            let value = Value::from(if is_null(text) && !is_real { "" } else { text });
            match self.columns.column_name(field).filter(|column| is_status_of_publication(field, column, &value)) {
                Some(column) => drop(values.attributes.insert(column.to_owned(), Some(text.to_owned()))),
                None => drop(values.fields.insert((*field).to_owned(), value)),
            }
        }
        if self.has_store_rows {
            values.store_code = Some(values.attributes.remove(STORE_CODE).flatten().unwrap_or_default());
        }
        Ok(values)
    }
}

/// Rewrites a number with a decimal point and no other separator, and keeps its currency.
fn rewrite_number(text: &str, format: NumberFormat) -> Result<String, String> {
    let Amount { digits, currency } = format.parse_amount(text)?;
    let Some(currency) = currency else { return Ok(digits) };
    // Beside a currency, three decimals could be taken for thousands.
    let has_three_decimals = digits.split_once('.').is_some_and(|(_, decimals)| decimals.len() == 3);
    Ok(format!("{digits}{} {currency}", if has_three_decimals { "0" } else { "" }))
}

/// Returns true for an empty cell, and for what the dumps of databases write instead of one.
fn is_null(cell: &str) -> bool {
    matches!(cell, "" | "NULL" | "\\N")
}

/// Numbers the columns whose attribute has the name of an earlier one's, and returns a note for each.
pub(crate) fn make_names_distinct(attributes: &mut [(String, usize)]) -> Vec<String> {
    let all_names: HashSet<String> = attributes.iter().map(|(name, _)| name.clone()).collect();
    let mut earlier_names = HashSet::new();
    let mut notes = Vec::new();
    for (name, index) in attributes {
        if !earlier_names.insert(name.clone()) {
            let mut numbered = (2..).map(|number| format!("{name}_{number}"));
            let free = numbered.find(|other| !all_names.contains(other) && earlier_names.insert(other.clone()));
            let repeated = std::mem::replace(name, free.unwrap_or_default());
            notes.push(format!("column {} is stored as {name}, because an earlier one is {repeated}", *index + 1));
        }
    }
    notes
}

/// Data sets whose names have spaces write `Drama, Slice of Life` or `'Books', 'Fiction'` instead.
fn join_sequence(cell: &str, separator: &str) -> String {
    if cell.starts_with('[') || cell.contains('|') {
        return cell.to_owned();
    }
    if cell.starts_with(['\'', '"'])
        && let Some(names) = cells::parse_list(&format!("[{cell}]")).and_then(|list| cells::element_names(&list))
    {
        return names.join(separator);
    }
    let elements = cell.split(if cell.contains(',') { ',' } else { ' ' }).map(str::trim);
    elements.filter(|element| !element.is_empty()).collect::<Vec<_>>().join(separator)
}

/// The rows of a table that has one for each item or user.
pub(super) struct TableRows {
    pub(super) table: TableReader,
    pub(super) layout: RowLayout,
}

impl EntityRowReader for TableRows {
    fn next_row(&mut self) -> Result<Option<EntityRow>> {
        let Some(SourceRow { line, record }) = self.table.next_row()? else { return Ok(None) };
        Ok(Some(EntityRow::new(line, record.and_then(|cells| self.layout.read(cells)))))
    }
}

/// Gives each item the year that ends its title, as in `Toy Story (1995)` or `Series (1995-1999)`.
pub(super) struct Movies(pub(super) Box<dyn EntityRowReader>);

impl EntityRowReader for Movies {
    fn next_row(&mut self) -> Result<Option<EntityRow>> {
        let mut row = self.0.next_row()?;
        if let Some(EntityRow { values: Ok(values), .. }) = &mut row
            && let Some(year) = values.fields.get("title").and_then(|title| title_year(title.as_str()?))
        {
            values.fields.insert("published".to_owned(), year.into());
        }
        Ok(row)
    }
}

fn title_year(title: &str) -> Option<i16> {
    let (_, year) = title.trim_end().strip_suffix(')')?.rsplit_once('(')?;
    let digits = year.get(..4)?;
    let is_year = digits.bytes().all(|b| b.is_ascii_digit()) && !year[4..].starts_with(|c: char| c.is_alphanumeric());
    if is_year { digits.parse().ok() } else { None }
}
