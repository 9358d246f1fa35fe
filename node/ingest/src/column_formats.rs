//! Settles how a column writes its numbers and times, once and from all its sampled values.
//!
//! The column's own values decide first, then later rows, and then the other columns of the table. What stays
//! ambiguous is an error. A later value that contradicts the result is rejected by [`NumberFormat`] or
//! [`TimestampParser`].

#[cfg(test)]
mod tests;

use crate::columns::{ColumnMapping, find_by_name_or_number};
use crate::csv::CsvDialect;
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::numbers::{NumberFormat, SeparatorEvidence, WrittenNumber};
use crate::object_mapper::ObjectMapper;
use crate::row::{check_id, is_rounded_id};
use crate::table::{LONG_SAMPLE, SampledRows, TableReader, cell_content, is_missing};
use crate::time::{self, DateOrder, TimeFormat, TimestampParser, TimestampUnit, WrittenDate};
use docent_api::uploads::UploadFormat;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// The rows that are searched if the sample leaves a column ambiguous. A file that is sorted by time may begin with
/// twelve days that could all be months.
const MAX_SEARCHED_ROWS: usize = 1_000_000;
/// One reading outvotes another if it has this many times as many values, which makes the others typing errors.
const MAJORITY_FACTOR: usize = 10;

/// What has been settled about a table. An upload carries it from its first chunk to the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SettledFormats {
    pub(crate) numbers: BTreeMap<String, NumberFormat>,
    pub(crate) times: BTreeMap<String, TimeFormat>,
    /// The number of lines above the header.
    pub(crate) title_lines: u64,
    pub(crate) has_cr_line_ends: bool,
}

impl SettledFormats {
    /// Keeps only what a reader would not assume anyway.
    pub(crate) fn forget_ordinary(&mut self) {
        self.numbers.retain(|_, format| matches!(format, NumberFormat::Comma | NumberFormat::Mixed));
        self.times.retain(|_, format| !format.is_ordinary());
    }
}

/// The formats of an uploaded file, which all readers of one request share.
#[derive(Clone, Debug, Default)]
pub(crate) struct UploadFormats {
    pub(crate) settled: Arc<Mutex<SettledFormats>>,
    /// Set once the start of the file has been inspected.
    pub(crate) is_inspected: bool,
}

/// A cell that is not missing, and its line.
type SampledCell<'a> = (u64, &'a str);

impl SampledRows {
    fn column(&self, index: usize) -> Vec<SampledCell<'_>> {
        let cells = self.rows.iter().filter_map(|(line, cells)| Some((*line, cell_content(cells.get(index)?))));
        cells.filter(|(_, cell)| !is_missing(cell)).collect()
    }

    fn other_columns(&self, index: usize) -> impl Iterator<Item = Vec<SampledCell<'_>>> {
        (0..self.names.len()).filter(move |other| *other != index).map(|other| self.column(other))
    }
}

/// The formats of the columns of one file. Nothing is read until a column is asked for.
pub struct ColumnFormats {
    input: InputFile,
    dialect: CsvDialect,
    format: UploadFormat,
    settled: Arc<Mutex<SettledFormats>>,
    sample: OnceLock<SampledRows>,
    notes: Mutex<Vec<String>>,
}

impl ColumnFormats {
    pub fn new(input: &InputFile, dialect: &CsvDialect, format: UploadFormat) -> ColumnFormats {
        ColumnFormats {
            input: input.detached(),
            dialect: dialect.clone(),
            format,
            settled: input.upload_formats.clone().unwrap_or_default().settled,
            sample: OnceLock::new(),
            notes: Mutex::default(),
        }
    }

    /// Returns the decisions that the user should know of. They do not name the file.
    pub fn notes(&self) -> Vec<String> {
        self.notes.lock().clone()
    }

    /// Returns the names of the columns that can be asked for.
    pub fn column_names(&self) -> Vec<String> {
        let Some(sample) = self.sample() else {
            let settled = self.settled.lock();
            return settled.numbers.keys().chain(settled.times.keys()).cloned().collect();
        };
        sample.names.clone()
    }

    /// Like [`ColumnFormats::numbers`], for the column of a field.
    ///
    /// # Errors
    /// The column is ambiguous.
    pub fn field_numbers(&self, columns: &ColumnMapping, field: &str) -> Result<NumberFormat> {
        self.numbers(&column_key(columns, field))
    }

    /// Like [`ColumnFormats::times`], for the column of a field.
    ///
    /// # Errors
    /// The column is ambiguous.
    pub fn field_times(
        &self,
        columns: &ColumnMapping,
        field: &str,
        given: &TimestampParser,
    ) -> Result<TimestampParser> {
        self.times(&column_key(columns, field), given)
    }

    /// Returns the format of the numbers in the column `name`, or the default if there is no such column.
    ///
    /// # Errors
    /// A separator of the column could mark either decimals or thousands.
    pub fn numbers(&self, name: &str) -> Result<NumberFormat> {
        if let Some(format) = self.settled.lock().numbers.get(name) {
            return Ok(*format);
        }
        let Some((sample, index)) = self.find(name) else { return Ok(NumberFormat::default()) };
        let cells = sample.column(index);
        let format = self.settle_numbers(sample, index, &cells);
        let mut note = (format == NumberFormat::Comma).then(|| "a decimal comma".to_owned());
        for (line, cell) in &cells {
            let is_ambiguous = matches!(evidence(cell), Some(SeparatorEvidence::Ambiguous(_)));
            if is_ambiguous && let Err(problem) = format.parse_amount(cell) {
                let hint = "save the column with two decimals, or without separators for thousands";
                return Err(self.error_at(*line, name, &problem).with_hint(hint));
            }
            if is_ambiguous && format == NumberFormat::Unknown && !cell.contains(',') {
                note.get_or_insert_with(|| format!("a decimal point, so the point in {cell} does not mark thousands"));
            }
        }
        self.notes.lock().extend(note.map(|separator| format!("the numbers of {name} are read with {separator}")));
        self.settled.lock().numbers.insert(name.to_owned(), format);
        Ok(format)
    }

    /// Returns the format of a column that nothing declares to be numeric, if it has only numbers and some have a comma.
    /// Where commas separate the fields, `3,4` and `100,200` are more likely lists.
    pub fn numbers_with_commas(&self, name: &str) -> Option<NumberFormat> {
        if let Some((sample, index)) = self.find(name) {
            let cells = sample.column(index);
            let may_be_lists = matches!(sample.delimiter.as_str(), "" | ",");
            let is_typed = sample.typed_columns.contains(&index);
            let is_numeric = cells.iter().any(|(_, cell)| cell.contains(','))
                && cells.iter().all(|(_, cell)| evidence(cell).is_some())
                && (!may_be_lists || is_typed || vote_on_numbers(&cells) == Some(NumberFormat::Point));
            if !is_numeric {
                return None;
            }
        }
        self.numbers(name)
            .ok()
            .filter(|format| matches!(format, NumberFormat::Comma | NumberFormat::Point | NumberFormat::Mixed))
    }

    fn settle_numbers(&self, sample: &SampledRows, index: usize, cells: &[SampledCell<'_>]) -> NumberFormat {
        match vote_on_numbers(cells) {
            None | Some(NumberFormat::Point) if sample.typed_columns.contains(&index) => return NumberFormat::Point,
            Some(_) if sample.typed_columns.contains(&index) => return NumberFormat::Mixed,
            Some(format) => return format,
            None => {}
        }
        let has = |wanted: SeparatorEvidence| cells.iter().any(|(_, cell)| evidence(cell) == Some(wanted));
        let has_commas = has(SeparatorEvidence::Ambiguous(','));
        // Semicolons are what a spreadsheet writes where the comma marks decimals.
        let undecided = if sample.delimiter == ";" { NumberFormat::Varied } else { NumberFormat::Unknown };
        if !has_commas && (!has(SeparatorEvidence::Ambiguous('.')) || self.format == UploadFormat::Jsonl) {
            return undecided;
        }
        if let Some(format) = self.search(sample, index, |cell| vote_on_numbers(&[(0, cell)])) {
            return format;
        }
        let numeric =
            sample.other_columns(index).filter(|cells| cells.iter().all(|(_, cell)| evidence(cell).is_some()));
        let is_currency_decisive = WrittenNumber::read(cells[0].1).is_some_and(|number| number.has_point_currency());
        let is_padded = |(_, cell): &SampledCell<'_>| cell.contains('.') && cell.ends_with('0');
        let has_dotted_date = |(_, cell): SampledCell<'_>| WrittenDate::read(cell).is_some_and(|date| date.has_dots);
        match vote_on_numbers(&numeric.flatten().collect::<Vec<_>>()) {
            Some(format) if !is_currency_decisive => format,
            _ if has_commas && has(SeparatorEvidence::Ambiguous('.')) => NumberFormat::Varied,
            // A column with three decimals would not have whole numbers too.
            _ if has_commas && sample.delimiter == "," && has(SeparatorEvidence::Whole) => NumberFormat::Point,
            // A program writes `1.250` as 1.25, unless it writes 80 as `80.000`.
            _ if has(SeparatorEvidence::Whole) && cells.iter().any(is_padded) => NumberFormat::Varied,
            _ if sample.other_columns(index).flatten().any(has_dotted_date) => NumberFormat::Varied,
            _ => undecided,
        }
    }

    /// Completes the `given` parser with the unit and the order of day and month that the column `name` has.
    ///
    /// # Errors
    /// The column's dates could begin with either the day or the month, or do both.
    pub fn times(&self, name: &str, given: &TimestampParser) -> Result<TimestampParser> {
        if let Some(column) = self.settled.lock().times.get(name) {
            return Ok(TimestampParser { column: *column, ..given.clone() });
        }
        let Some((sample, index)) = self.find(name) else { return Ok(given.clone()) };
        let mut cells = sample.column(index);
        cells.retain(|(_, cell)| given.formats.iter().all(|format| time::parse_with_format(format, cell).is_none()));
        let unit = if given.unit == TimestampUnit::Auto { vote_on_unit(&cells) } else { TimestampUnit::Auto };
        // The user's format gives the order, also for the dates that do not fit it.
        let order = if given.formats.is_empty() { self.settle_order(sample, index, &cells)? } else { None };
        if unit == TimestampUnit::SerialDays {
            self.notes.lock().push(format!("the numbers of {name} are read as {}", unit.description()));
        }
        if let Some(order) = order {
            self.notes.lock().push(format!("the dates of {name} are read with the {} first", order.first_part()));
        }
        let column = TimeFormat { unit, order };
        self.settled.lock().times.insert(name.to_owned(), column);
        Ok(TimestampParser { column, ..given.clone() })
    }

    fn settle_order(&self, sample: &SampledRows, index: usize, cells: &[SampledCell<'_>]) -> Result<Option<DateOrder>> {
        let name = &sample.names[index];
        let hint = "give the format of the dates, as in --time-format '%d/%m/%Y' or '%m/%d/%Y %H:%M'";
        let proofs = [DateOrder::DayFirst, DateOrder::MonthFirst]
            .map(|order| cells.iter().filter(|(_, cell)| proven_order(cell) == Some(order)).collect::<Vec<_>>());
        match [&proofs[0][..], &proofs[1][..]] {
            [[], []] => {}
            [days, months] if days.len() >= MAJORITY_FACTOR * months.len() => return Ok(Some(DateOrder::DayFirst)),
            [days, months] if months.len() >= MAJORITY_FACTOR * days.len() => return Ok(Some(DateOrder::MonthFirst)),
            [days, months] => {
                let ((line, day), (other_line, month)) = (days[0], months[0]);
                let problem = format!(
                    "the dates are ambiguous, because they have two formats: {day:?} begins with the day, but \
                     {month:?} in line {other_line} with the month"
                );
                return Err(self.error_at(*line, name, &problem).with_hint("write all dates as 2024-05-31"));
            }
        }
        let needs_order = |cell: &str| WrittenDate::read(cell).is_some_and(|date| date.needs_order());
        let has_no_own_order = |cell: &str| WrittenDate::read(cell).is_some_and(|date| date.is_reversible());
        if !cells.iter().any(|(_, cell)| has_no_own_order(cell)) {
            return Ok(None);
        }
        let order = self.search(sample, index, proven_order).or_else(|| {
            let mut orders = sample.other_columns(index).flatten().filter_map(|(_, cell)| proven_order(cell));
            orders.next().filter(|first| orders.all(|order| order == *first))
        });
        match cells.iter().find(|(_, cell)| order.is_none() && needs_order(cell)) {
            Some((line, cell)) => {
                let problem = format!("{cell:?} is ambiguous: the dates could begin with the day or with the month");
                Err(self.error_at(*line, name, &problem).with_hint(hint))
            }
            None => Ok(order),
        }
    }

    /// Applies [`ColumnFormats::check_id_column`] to the columns of all fields that hold ids.
    ///
    /// # Errors
    /// A spreadsheet has destroyed an id.
    pub fn check_ids(&self, columns: &ColumnMapping) -> Result<()> {
        let mut fields =
            columns.mapped_fields().into_iter().filter(|(field, _)| field.ends_with("_id") || *field == "sku");
        fields.try_for_each(|(field, _)| self.check_id_column(&column_key(columns, field)))
    }

    /// Checks the sampled ids of a column. Later ones, and those of an upload's chunks, only reject their lines.
    ///
    /// # Errors
    /// A spreadsheet has destroyed an id.
    pub fn check_id_column(&self, name: &str) -> Result<()> {
        let Some((sample, index)) = self.find(name) else { return Ok(()) };
        for (line, cell) in sample.column(index) {
            if is_rounded_id(cell)
                && let Err(reason) = check_id(name, cell)
            {
                let hint =
                    "the digits are lost in this file: export it again, and open that column as text or not at all";
                return Err(self.error_at(line, name, &reason.message).with_hint(hint));
            }
        }
        Ok(())
    }

    fn error_at(&self, line: u64, column: &str, problem: &str) -> IngestError {
        IngestError::unreadable(format!("{}:{line}: {column}: {problem}", self.input.name()))
    }

    /// Returns the sample, except for a later chunk of an upload, whose own rows must not change how it is read.
    fn sample(&self) -> Option<&SampledRows> {
        let is_inspected = self.input.upload_formats.as_ref().is_some_and(|formats| formats.is_inspected);
        let read = || self.open_table().map(|table| table.read_sample(LONG_SAMPLE)).unwrap_or_default();
        (!is_inspected).then(|| self.sample.get_or_init(read))
    }

    /// Returns the sample and the index of a column, which may be given by its number.
    fn find(&self, name: &str) -> Option<(&SampledRows, usize)> {
        let sample = (!name.is_empty()).then(|| self.sample())??;
        Some((sample, find_by_name_or_number(&sample.names, name)?))
    }

    fn open_table(&self) -> Option<TableReader> {
        let mut table = TableReader::open(&self.input, &self.dialect, self.format).ok()?;
        table.change_mapper = Some(ObjectMapper { map: self.dialect.map.clone(), ..ObjectMapper::default() });
        Some(table)
    }

    /// Returns what `judge` says about the first cell of a column that it has an answer for, also beyond the sample.
    fn search<T>(&self, sample: &SampledRows, index: usize, judge: impl Fn(&str) -> Option<T>) -> Option<T> {
        let mut table = sample.is_partial.then(|| self.open_table())??;
        let mut previous = String::new();
        for _ in 0..MAX_SEARCHED_ROWS {
            let cells = table.next_row().ok()??.record.unwrap_or_default();
            let Some(cell) = cells.into_iter().nth(index).filter(|cell| *cell != previous) else { continue };
            if let Some(answer) = judge(cell_content(&cell)) {
                return Some(answer);
            }
            previous = cell;
        }
        None
    }
}

/// Returns the name of a field's column, or its number if the file has no header.
fn column_key(columns: &ColumnMapping, field: &str) -> String {
    let mut labels = columns.mapped_fields().into_iter();
    let Some((_, label)) = labels.find(|(mapped, _)| *mapped == field) else { return String::new() };
    if columns.header().is_empty() { label.replace("column ", "") } else { label }
}

fn evidence(cell: &str) -> Option<SeparatorEvidence> {
    Some(WrittenNumber::read(cell)?.evidence)
}

fn proven_order(cell: &str) -> Option<DateOrder> {
    WrittenDate::read(cell)?.proven_order()
}

/// Returns the formats that the values of an attribute show by themselves, whatever source they come from.
pub(crate) fn vote_on_values(values: &[&str]) -> (NumberFormat, TimeFormat) {
    let cells: Vec<SampledCell<'_>> = values.iter().map(|value| (0, *value)).collect();
    let times = TimeFormat { unit: vote_on_unit(&cells), order: values.iter().find_map(|value| proven_order(value)) };
    (vote_on_numbers(&cells).unwrap_or_default(), times)
}

/// Returns the format that the unambiguous numbers among `cells` have, if there are any.
fn vote_on_numbers(cells: &[SampledCell<'_>]) -> Option<NumberFormat> {
    let with_separators = cells.iter().filter(|(_, cell)| cell.contains(['.', ',']));
    let mut formats = with_separators.filter_map(|(_, cell)| match evidence(cell)? {
        SeparatorEvidence::Certain(format) => Some(format),
        _ => None,
    });
    let first = formats.next()?;
    Some(if formats.all(|format| format == first) { first } else { NumberFormat::Varied })
}

/// Returns the unit of the numbers among `cells`. It stays open if they have several, which their magnitudes tell apart.
fn vote_on_unit(cells: &[SampledCell<'_>]) -> TimestampUnit {
    let numbers = cells.iter().filter_map(|(_, cell)| time::parse_number(cell));
    let numbers: Vec<f64> =
        numbers.filter(|number| *number != 0.0 && time::parse_compact_date(*number).is_none()).collect();
    let units: Vec<TimestampUnit> = numbers.iter().copied().filter_map(TimestampUnit::plausible_for).collect();
    // Seconds that count from the start of a log pass through the range of serial days, but do not stay in it.
    let is_counter = || {
        let is_of_last_century = |number: &f64| (10_000.0..73_051.0).contains(number) || *number > 2.9e6;
        2 * units.len() <= numbers.len() || !numbers.iter().all(is_of_last_century)
    };
    match units.first() {
        Some(TimestampUnit::SerialDays) if is_counter() => TimestampUnit::Auto,
        Some(first) if units.iter().all(|unit| unit == first) && 2 * units.len() > numbers.len() => *first,
        _ => TimestampUnit::Auto,
    }
}
