//! Writes each sheet of a workbook as CSV, in forms that no locale can change.

use crate::PartWriter;
use crate::archive::SeekableInput;
use calamine::{Data, ExcelDateTime, Reader, SheetType, SheetVisible, Sheets, Style};
use std::borrow::Cow;
use std::io::{self, Read, Write};

/// Stands for the value of a formula that no spreadsheet has calculated. An empty cell would remove a stored value.
const UNCALCULATED: &str = "#UNCALCULATED!";
/// A spreadsheet keeps 15 digits of a number.
const SIGNIFICANT_DIGITS: usize = 15;

type Workbook<'a> = Sheets<&'a mut dyn SeekableInput>;
/// The row and the column of a cell, counted from 0.
type Position = (u32, u32);

/// Writes the visible sheets that have cells. Each is read twice, so that its width and size are known beforehand.
pub(crate) fn write_sheets(mut workbook: Workbook<'_>, writer: &mut PartWriter<'_>) -> io::Result<()> {
    for sheet in workbook.sheets_metadata().to_vec() {
        if sheet.typ != SheetType::WorkSheet {
            continue;
        }
        if sheet.visible != SheetVisible::Visible {
            writer.hidden_sheets.push(sheet.name);
            continue;
        }
        let in_sheet = |error: io::Error| io::Error::new(error.kind(), format!("sheet {}: {error}", sheet.name));
        let extent = measure(&mut workbook, &sheet.name, writer).map_err(in_sheet)?;
        if extent.column_count > 0 {
            write_sheet(&mut workbook, &sheet.name, extent, writer).map_err(in_sheet)?;
            writer.finish_part(sheet.name.replace('/', "_"), true)?;
        }
    }
    Ok(())
}

/// The rectangle from A1 that holds all cells of a sheet.
#[derive(Default)]
struct SheetExtent {
    row_count: u32,
    column_count: u32,
    text_bytes: u64,
    uncalculated: Vec<Position>,
}

impl SheetExtent {
    fn add(&mut self, (row, column): Position, value: &Data, writer: &PartWriter<'_>) -> io::Result<()> {
        let text_bytes = if let Data::String(text) = value { text.len() } else { 1 };
        self.row_count = self.row_count.max(row.saturating_add(1));
        self.column_count = self.column_count.max(column.saturating_add(1));
        self.text_bytes += text_bytes as u64;
        let cell_count = u64::from(self.row_count) * u64::from(self.column_count);
        if cell_count.saturating_add(self.text_bytes) <= writer.remaining_bytes() {
            return Ok(());
        }
        let message = format!(
            "its cells reach row {} and column {}, and unpack to more than {} MiB",
            self.row_count,
            self.column_count,
            writer.limits.max_output_bytes >> 20
        );
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    }
}

fn measure(workbook: &mut Workbook<'_>, name: &str, writer: &PartWriter<'_>) -> io::Result<SheetExtent> {
    let mut extent = SheetExtent::default();
    if let Sheets::Xlsx(workbook) = workbook {
        let mut cells = workbook.worksheet_cells_reader(name).map_err(io::Error::other)?;
        while let Some(cell) = cells.next_cell_with_formula_metadata().map_err(io::Error::other)? {
            let value = Data::from(cell.value);
            let is_uncalculated = value == Data::Empty && cell.formula.is_some();
            if is_uncalculated {
                extent.uncalculated.push(cell.pos);
            }
            if is_uncalculated || !is_blank(&value) {
                extent.add(cell.pos, &value, writer)?;
            }
        }
    } else {
        visit_cells(workbook, name, &mut |position, value, _| {
            if is_blank(value) { Ok(()) } else { extent.add(position, value, writer) }
        })?;
    }
    Ok(extent)
}

fn is_blank(value: &Data) -> bool {
    matches!(value, Data::Empty) || matches!(value, Data::String(text) if text.is_empty())
}

/// Calls `visit` with each cell, row by row, and with the digits up to which its format adds leading zeros.
fn visit_cells(
    workbook: &mut Workbook<'_>,
    name: &str,
    visit: &mut dyn FnMut(Position, &Data, usize) -> io::Result<()>,
) -> io::Result<()> {
    // The library streams only this format. It holds a sheet of the others in memory.
    if let Sheets::Xlsx(workbook) = workbook {
        let mut cells = workbook.worksheet_cells_reader(name).map_err(io::Error::other)?;
        let padded_digits: Vec<usize> = cells.styles().iter().map(padded_digits).collect();
        while let Some((cell, style)) = cells.next_cell_with_style_id().map_err(io::Error::other)? {
            let digits = padded_digits.get(style).copied().unwrap_or(0);
            visit(cell.get_position(), &cell.get_value().clone().into(), digits)?;
        }
        return Ok(());
    }
    let range = workbook.worksheet_range(name).map_err(io::Error::other)?;
    let (first_row, first_column) = range.start().unwrap_or_default();
    for (row, column, value) in range.used_cells() {
        visit((first_row + row as u32, first_column + column as u32), value, 0)?;
    }
    Ok(())
}

/// Returns 5 for the format `00000`, with which a spreadsheet shows the leading zeros of an id.
fn padded_digits(style: &Style) -> usize {
    let code = style.number_format.as_ref().map_or("", |format| &format.format_code);
    if code.len() <= 2 * SIGNIFICANT_DIGITS && code.bytes().all(|byte| byte == b'0') { code.len() } else { 0 }
}

fn write_sheet(workbook: &mut Workbook<'_>, name: &str, extent: SheetExtent, output: &mut dyn Write) -> io::Result<()> {
    let mut uncalculated = extent.uncalculated.into_iter().peekable();
    let mut table = CsvCursor { output, column_count: extent.column_count, position: (0, 0) };
    let mut previous = None;
    visit_cells(workbook, name, &mut |position, value, padded_digits| {
        let text = match uncalculated.next_if_eq(&position) {
            Some(_) => UNCALCULATED.into(),
            None => cell_text(value, padded_digits),
        };
        if text.is_empty() {
            return Ok(());
        }
        if previous.replace(position) >= Some(position) {
            return Err(io::Error::other("its cells are out of order"));
        }
        table.advance_to(position)?;
        // Empty quotes add nothing to the text of a cell, but tell the reader of tables that its point marks decimals.
        if matches!(value, Data::Float(_)) && could_be_thousands(&text) {
            table.output.write_all(b"\"\"")?;
        }
        // Any character that could pass for the delimiter is quoted.
        if text.contains([',', ';', '|', '\t', '"', '\r', '\n']) {
            write!(table.output, "\"{}\"", text.replace('"', "\"\""))
        } else {
            table.output.write_all(text.as_bytes())
        }
    })?;
    table.advance_to((extent.row_count, 0))
}

/// Writes the separators between cells, so that all rows have one width and empty rows keep their place.
struct CsvCursor<'a> {
    output: &'a mut dyn Write,
    column_count: u32,
    position: Position,
}

impl CsvCursor<'_> {
    fn advance_to(&mut self, (row, column): Position) -> io::Result<()> {
        while self.position.0 < row {
            self.advance_in_row(self.column_count - 1)?;
            self.output.write_all(b"\n")?;
            self.position = (self.position.0 + 1, 0);
        }
        self.advance_in_row(column)
    }

    fn advance_in_row(&mut self, column: u32) -> io::Result<()> {
        match column.saturating_sub(self.position.1) {
            0 => {}
            1 => self.output.write_all(b",")?,
            count => drop(io::copy(&mut io::repeat(b',').take(count.into()), self.output)?),
        }
        self.position.1 = column;
        Ok(())
    }
}

fn cell_text(value: &Data, padded_digits: usize) -> Cow<'_, str> {
    match value {
        Data::Empty => "".into(),
        Data::String(text) | Data::DateTimeIso(text) => text.into(),
        Data::Bool(flag) => flag.to_string().into(),
        Data::Int(number) => format!("{number:0padded_digits$}").into(),
        Data::Float(number) => number_text(*number, padded_digits).into(),
        Data::DateTime(time) => time_text(time).into(),
        // OpenDocument writes a time of day as `PT09H15M02S`.
        Data::DurationIso(text) => text.replace(['P', 'T', 'S'], "").replace(['H', 'M'], ":").into(),
        Data::Error(error) => error.to_string().into(),
    }
}

fn number_text(number: f64, padded_digits: usize) -> String {
    if number.fract() == 0.0 {
        let is_exact = number.abs() < 1e15 || (number.abs() < 2f64.powi(53) && number % 10.0 != 0.0);
        // A longer number has lost digits. In this form, the reader of tables refuses it as an id.
        return if is_exact { format!("{number:0padded_digits$}") } else { format!("{number:E}").replace('E', "E+") };
    }
    // Rounding removes what binary arithmetic adds, as in 0.30000000000000004.
    let rounded: f64 = format!("{number:.*e}", SIGNIFICANT_DIGITS - 1).parse().unwrap_or(number);
    rounded.to_string()
}

/// Returns true for a number such as 1.299, which as a text could be a thousand and 299.
fn could_be_thousands(number: &str) -> bool {
    let parts = number.trim_start_matches('-').split_once('.');
    parts.is_some_and(|(whole, decimals)| whole != "0" && whole.len() <= 3 && decimals.len() == 3)
}

/// Writes a date, a time of day or both as in ISO 8601, without a zone. A duration may have more than 24 hours.
fn time_text(time: &ExcelDateTime) -> String {
    if time.as_f64() < 0.0 {
        return number_text(time.as_f64(), 0);
    }
    if time.is_duration() || time.as_f64() < 1.0 {
        let seconds = (time.as_f64() * 86_400.0).round() as u64;
        return format!("{:02}:{:02}:{:02}", seconds / 3_600, seconds / 60 % 60, seconds % 60);
    }
    let (year, month, day, hour, minute, second, millisecond) = time.to_ymd_hms_milli();
    let date = format!("{year:04}-{month:02}-{day:02}");
    match (hour, minute, second, millisecond) {
        (0, 0, 0, 0) => date,
        (.., 0) => format!("{date} {hour:02}:{minute:02}:{second:02}"),
        _ => format!("{date} {hour:02}:{minute:02}:{second:02}.{millisecond:03}"),
    }
}
