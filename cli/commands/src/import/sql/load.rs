//! Loads files into a table of SQLite.
//!
//! The files are read twice, because a column's type must fit all its cells. As text, 10 would be less than 9, and as
//! a number, the id 007 would become 7.

use crate::error::{CliError, Result};
use crate::import::report::ImportReport;
use crate::output::{self, ProgressReporter};
use docent_api::uploads::UploadFormat;
use docent_ingest::column_formats::ColumnFormats;
use docent_ingest::csv::CsvDialect;
use docent_ingest::file::InputFile;
use docent_ingest::item_files::row_format;
use docent_ingest::numbers::NumberFormat;
use docent_ingest::row::{RejectReason, SourceRow, is_rounded_id};
use docent_ingest::sql_names::{is_key_name, quote_name};
use docent_ingest::table::{TableReader, is_missing};
use rusqlite::{Connection, params_from_iter};

/// The most columns that SQLite allows in a table.
const MAX_COLUMNS: usize = 2_000;
/// The number of lines between two updates of the progress.
const PROGRESS_LINES: u64 = 10_000;

/// The types of columns. Each can hold the cells of those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ColumnType {
    Unknown,
    Integer,
    Real,
    Text,
}

impl ColumnType {
    fn of_cell(cell: &str) -> ColumnType {
        if is_missing(cell) {
            return ColumnType::Unknown;
        }
        let unsigned = cell.strip_prefix('-').unwrap_or(cell);
        if !matches!(unsigned.as_bytes(), [b'1'..=b'9', ..] | [b'0'] | [b'0', b'.', ..]) || is_rounded_id(cell) {
            ColumnType::Text
        } else if cell.parse::<i64>().is_ok() {
            ColumnType::Integer
        } else if unsigned.contains(['.', '-']) && cell.parse::<f64>().is_ok_and(f64::is_finite) {
            // `1e-05` is a number, but `12E4` is more likely a code.
            ColumnType::Real
        } else {
            ColumnType::Text
        }
    }
}

struct TableColumn {
    name: String,
    column_type: ColumnType,
}

impl TableColumn {
    fn definition(&self) -> String {
        let type_name = match self.column_type {
            ColumnType::Integer => "INTEGER",
            // The article numbers 1.1 and 1.10 differ.
            ColumnType::Real if !is_key_name(&self.name) => "REAL",
            _ => "TEXT",
        };
        format!("{} {type_name}", quote_name(&self.name))
    }

    /// Returns `None` for a missing value. Among texts, `NA` and `None` may be a country and a title.
    fn value<'a>(&self, cell: &'a str) -> Option<&'a str> {
        let is_null = match self.column_type {
            ColumnType::Integer | ColumnType::Real => is_missing(cell),
            ColumnType::Unknown | ColumnType::Text => matches!(cell, "" | "NULL" | "\\N"),
        };
        (!is_null).then_some(cell)
    }
}

/// The rows of one of a table's files.
struct FileRows<'a> {
    file: &'a InputFile,
    reader: TableReader,
    is_delimited: bool,
    has_names: bool,
    /// The table's column for each of the file's columns so far.
    column_indexes: Vec<usize>,
    /// The columns whose numbers have commas, at which SQLite would cut them off.
    number_formats: Vec<(usize, NumberFormat)>,
    progress: ProgressReporter,
}

impl<'a> FileRows<'a> {
    fn open(action: &str, file: &'a InputFile, dialect: &CsvDialect) -> Result<FileRows<'a>> {
        let format = row_format(file);
        let is_delimited = format == UploadFormat::Csv;
        let reader = TableReader::open(file, dialect, format)?;
        let formats = ColumnFormats::new(file, dialect, format);
        let names = reader.names.iter().enumerate().filter(|(_, name)| !is_key_name(name));
        Ok(FileRows {
            file,
            number_formats: names
                .filter_map(|(index, name)| Some((index, formats.numbers_with_commas(name)?)))
                .collect(),
            reader,
            is_delimited,
            has_names: dialect.has_header || !is_delimited,
            column_indexes: Vec::new(),
            progress: ProgressReporter::new(&format!("{action} {}", file.name()), file.size_bytes()),
        })
    }

    /// Returns the next row, and adds the columns that the table lacks for it.
    fn next_row(&mut self, columns: &mut Vec<TableColumn>) -> Result<Option<SourceRow<Vec<String>>>> {
        let row = self.reader.next_row()?;
        self.add_columns(columns)?;
        let Some(mut row) = row else { return Ok(None) };
        if row.line.is_multiple_of(PROGRESS_LINES) {
            self.progress.update(self.file.position(), output::pluralize(row.line, "line"));
        }
        let column_count = self.column_indexes.len();
        let cell_count = row.record.as_ref().map_or(column_count, Vec::len);
        if self.is_delimited && cell_count != column_count {
            let actual = output::pluralize(cell_count as u64, "field");
            row.record = Err(RejectReason::for_line(format!("{actual} where the first line has {column_count}")));
        }
        row.record = row.record.and_then(|cells| self.normalize_numbers(cells));
        Ok(Some(row))
    }

    fn normalize_numbers(&self, mut cells: Vec<String>) -> std::result::Result<Vec<String>, RejectReason> {
        for (index, format) in &self.number_formats {
            let cell = cells[*index].trim();
            if is_missing(cell) {
                continue;
            }
            let amount = format
                .parse_amount(cell)
                .map_err(|message| RejectReason::for_field(&self.reader.names[*index], message))?;
            cells[*index] = match amount.currency {
                Some(currency) => format!("{} {currency}", amount.digits),
                None => amount.digits,
            };
        }
        Ok(cells)
    }

    fn add_columns(&mut self, columns: &mut Vec<TableColumn>) -> Result<()> {
        for position in self.column_indexes.len()..self.reader.names.len() {
            let mut name = self.reader.names[position].clone();
            let is_repeated = self.reader.names[..position].iter().any(|earlier| earlier.eq_ignore_ascii_case(&name));
            if !self.has_names || name.is_empty() || is_repeated {
                name = format!("column{}", position + 1);
            }
            let existing = columns.iter().position(|column| column.name.eq_ignore_ascii_case(&name));
            self.column_indexes.push(existing.unwrap_or(columns.len()));
            if existing.is_none() {
                columns.push(TableColumn { name, column_type: ColumnType::Unknown });
            }
            if columns.len() > MAX_COLUMNS {
                return Err(CliError::failed(format!("{} has more than {MAX_COLUMNS} columns", self.file.name())));
            }
        }
        Ok(())
    }
}

/// Creates a table with the rows of all files, whose columns are matched by name.
pub(super) fn create_table(
    connection: &Connection,
    table: &str,
    files: &[InputFile],
    dialect: &CsvDialect,
    report: &mut ImportReport,
) -> Result<()> {
    let mut columns = infer_columns(files, dialect, report)?;
    // A row that is missing from a join or a sum changes other rows, which a second import would not correct.
    if report.has_too_many_rejections() {
        return Err(CliError::rejected(format!("the table {table} has lines that cannot be read"))
            .with_hint("nothing was imported; correct the lines, or leave them out with --max-errors"));
    }
    if columns.is_empty() {
        return Err(CliError::failed(format!("the table {table} has no columns")));
    }
    let table = quote_name(table);
    let definitions = columns.iter().map(TableColumn::definition).collect::<Vec<_>>().join(", ");
    report.add_plan_notes(vec![format!("table {table}: {definitions}")]);
    connection.execute_batch(&format!("BEGIN; CREATE TABLE main.{table} ({definitions})"))?;

    let placeholders = vec!["?"; columns.len()].join(", ");
    let mut insert = connection.prepare(&format!("INSERT INTO main.{table} VALUES ({placeholders})"))?;
    for file in files {
        let mut rows = FileRows::open("loading", file, dialect)?;
        while let Some(row) = rows.next_row(&mut columns)? {
            let Ok(cells) = row.record else { continue };
            let mut values = vec![None; columns.len()];
            for (cell, &index) in cells.iter().zip(&rows.column_indexes) {
                values[index] = columns[index].value(cell.trim());
            }
            // SQLite converts each text to the type of its column.
            insert.execute(params_from_iter(values))?;
        }
    }
    connection.execute_batch("COMMIT")?;
    Ok(())
}

/// Finds the names and types of the columns, and reports the bad lines.
fn infer_columns(files: &[InputFile], dialect: &CsvDialect, report: &mut ImportReport) -> Result<Vec<TableColumn>> {
    let mut columns: Vec<TableColumn> = Vec::new();
    for file in files {
        let mut rows = FileRows::open("checking", file, dialect)?;
        while let Some(row) = rows.next_row(&mut columns)? {
            match row.record {
                Ok(cells) => {
                    for (cell, &index) in cells.iter().zip(&rows.column_indexes) {
                        let column = &mut columns[index];
                        column.column_type = column.column_type.max(ColumnType::of_cell(cell.trim()));
                    }
                }
                Err(reason) => {
                    if let Some(text) = report.record_rejection(file.name(), row.line, &reason)? {
                        rows.progress.print_note(text);
                    }
                }
            }
        }
    }
    Ok(columns)
}
