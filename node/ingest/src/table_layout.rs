//! Tells a table from what surrounds it: the titles above its header, and the rows among its own that hold no record.
//!
//! A sheet of a workbook is read as delimited text, so this applies to both.

use crate::columns::{EVENT_FIELDS, ITEM_FIELDS, normalize_name};
use crate::names;
use crate::numbers::{NumberFormat, WrittenNumber, parse_currency};
use crate::table::is_formula_error;
use crate::time::is_date;
use docent_types::limits::MAX_NAME_BYTES;
use std::collections::BTreeSet;
use std::sync::LazyLock;

/// The number of rows within which the header is looked for.
pub(crate) const MAX_HEAD_ROWS: usize = 30;
/// The rows that are added up, to recognize their totals under any label.
const MAX_SUMMED_ROWS: usize = 10_000;

fn is_filled(cell: &str) -> bool {
    cell.chars().any(|character| !character.is_whitespace())
}

fn filled_count(row: &[String]) -> usize {
    row.iter().filter(|cell| is_filled(cell)).count()
}

fn is_number(cell: &str) -> bool {
    WrittenNumber::read(cell).is_some()
}

fn has_value(row: &[String]) -> bool {
    row.iter().any(|cell| is_number(cell) || is_date(cell))
}

/// The synonyms of the fields of events and items. Each cell of the first rows is looked up for each possible delimiter.
static USUAL_NAMES: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| EVENT_FIELDS.iter().chain(&ITEM_FIELDS).flat_map(|(_, groups)| names::each(groups)).collect());

/// Returns the number of cells that are usual names of columns. `Customer:` is a label in a title.
pub(crate) fn usual_name_count(row: &[String]) -> usize {
    let names = row.iter().map(|cell| cell.trim()).filter(|cell| !cell.ends_with(':') && cell.len() <= MAX_NAME_BYTES);
    names.filter(|name| USUAL_NAMES.contains(normalize_name(name).as_str())).count()
}

/// Returns the index of the header among the first `rows` of a file, which include the empty ones.
///
/// It is the first row that is not empty, unless that could be a title and a fuller row of names follows.
pub(crate) fn find_header(rows: &[Vec<String>]) -> usize {
    let width = rows.iter().map(|row| filled_count(row)).max().unwrap_or(0);
    let first = rows.iter().position(|row| filled_count(row) > 0).unwrap_or(0);
    let mut title_width = 0;
    let mut title_names = 0;
    for (index, row) in rows.iter().enumerate().skip(first) {
        let filled = filled_count(row);
        let names = usual_name_count(row);
        let is_set_apart = rows.get(index + 1).is_some_and(|next| filled_count(next) == 0);
        let has_label = row.iter().any(|cell| cell.trim_end().ends_with(':') || cell.starts_with("# "));
        let is_short = 2 * filled <= width || (filled < width && (is_set_apart || has_label || has_value(row)));
        // A row of groups, such as `Customer,,Product,`, has usual names too.
        let is_outdone = rows.get(index + 1).is_some_and(|next| {
            filled_count(next) > filled && usual_name_count(next) >= names.max(2) && !has_value(next)
        });
        if (is_short && names < 2) || is_outdone {
            title_width = title_width.max(filled);
            title_names = title_names.max(names);
            continue;
        }
        let is_header = filled > title_width && names >= title_names && (names > 0 || !has_value(row));
        return if is_header || names > title_names { index } else { first };
    }
    first
}

/// What a row below the header is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowRole {
    Record,
    /// An empty row, or a repetition of the header or of a title, as on each page of a report.
    Filler,
    Totals,
    /// A row of units, or a line of text below the table, such as the date of the export.
    Note,
}

/// What one column has held so far.
#[derive(Clone, Copy)]
struct ColumnSum {
    /// `None` once a cell was no number.
    sum: Option<f64>,
    has_gap: bool,
}

/// Judges the rows of one table in their order.
#[derive(Default)]
pub(crate) struct RowJudge {
    /// The titles and then the header, each without empty cells at its end.
    head: Vec<Vec<String>>,
    sums: Vec<ColumnSum>,
    record_count: usize,
    /// Whether the row before was something else than a record.
    follows_gap: bool,
}

impl RowJudge {
    /// Adds a title or the header.
    pub(crate) fn add_head_row(&mut self, row: &[String]) {
        self.head.push(without_padding(row).to_vec());
        self.sums = vec![ColumnSum { sum: Some(0.0), has_gap: false }; row.len()];
    }

    /// Returns the role of the next row. `is_last` says whether only fillers and notes follow, and is rarely called.
    pub(crate) fn judge<E>(&mut self, row: &[String], is_last: impl FnOnce() -> Result<bool, E>) -> Result<RowRole, E> {
        let role = match row.iter().position(|cell| is_filled(cell)) {
            None => RowRole::Filler,
            Some(_) if self.head.is_empty() => RowRole::Record,
            Some(_) if self.head.iter().any(|head_row| is_repetition(row, head_row)) => RowRole::Filler,
            Some(first) => self.judge_filled(row, first, is_last)?,
        };
        self.follows_gap = role != RowRole::Record;
        if role == RowRole::Record && self.record_count <= MAX_SUMMED_ROWS {
            self.add_to_sums(row);
        }
        Ok(role)
    }

    fn judge_filled<E>(
        &self,
        row: &[String],
        first: usize,
        is_last: impl FnOnce() -> Result<bool, E>,
    ) -> Result<RowRole, E> {
        let label = row[first].trim();
        if first > 0 && row[first..].iter().map(|cell| cell.trim()).all(is_unit) {
            return Ok(RowRole::Note);
        }
        if is_total_label(label) {
            let mut others = row[first + 1..].iter().filter(|cell| is_filled(cell)).peekable();
            let has_only_numbers =
                others.peek().is_some() && others.all(|cell| is_number(cell) || is_formula_error(cell));
            if has_only_numbers {
                let is_totals = filled_count(row) < self.sums.len() || is_last()?;
                return Ok(if is_totals { RowRole::Totals } else { RowRole::Record });
            }
        }
        let role = if self.has_sums(row, first) {
            RowRole::Totals
        } else if ((self.follows_gap && label.contains(' ')) || label == "```")
            && self.sums.len() > 1
            && filled_count(row) == 1
        {
            RowRole::Note
        } else {
            return Ok(RowRole::Record);
        };
        Ok(if is_last()? { role } else { RowRole::Record })
    }

    /// Returns true if the row has the sums of the rows above, and either says so or lacks something that all of them have.
    fn has_sums(&self, row: &[String], first: usize) -> bool {
        if !(2..=MAX_SUMMED_ROWS).contains(&self.record_count) {
            return false;
        }
        let is_labelled = row[first].split([' ', '(']).next().is_some_and(is_total_label);
        if !is_labelled && !row.iter().zip(&self.sums).any(|(cell, column)| !column.has_gap && !is_filled(cell)) {
            return false;
        }
        let has_label = !is_number(&row[first]);
        let cells = row.iter().zip(&self.sums).skip(first + usize::from(has_label));
        let mut numbers = cells.filter(|(cell, _)| if is_labelled { is_number(cell) } else { is_filled(cell) });
        let is_sum = |(cell, column): (&String, &ColumnSum)| {
            let number = NumberFormat::Unknown.parse::<f64>(cell).ok();
            number.zip(column.sum).is_some_and(|(number, sum)| sum != 0.0 && (number - sum).abs() < 0.006)
        };
        // The sum of two small counts may well be the count of a third record.
        (is_labelled || !has_label || self.record_count > 2)
            && numbers.next().is_some_and(is_sum)
            && numbers.all(is_sum)
    }

    fn add_to_sums(&mut self, row: &[String]) {
        self.record_count += 1;
        for (cell, column) in row.iter().zip(&mut self.sums) {
            if is_filled(cell) {
                column.sum = column.sum.and_then(|sum| Some(sum + NumberFormat::Unknown.parse::<f64>(cell).ok()?));
            } else {
                column.has_gap = true;
            }
        }
    }
}

/// Returns true for what may stand in a row of units: `$`, `(kg)`, or nothing.
fn is_unit(cell: &str) -> bool {
    let is_bracketed = cell.starts_with(['(', '[']) && cell.ends_with([')', ']']);
    let is_bracketed_word = is_bracketed && cell.chars().filter(|c| !c.is_alphabetic()).count() == 2;
    matches!(cell, "" | "-" | "%") || is_bracketed_word || parse_currency(cell).is_some()
}

fn without_padding(row: &[String]) -> &[String] {
    &row[..row.iter().rposition(|cell| is_filled(cell)).map_or(0, |last| last + 1)]
}

/// Files that were joined may each have begun with a byte order mark.
fn is_repetition(row: &[String], head_row: &[String]) -> bool {
    row.iter().zip(head_row).all(|(cell, head)| cell == head || cell.strip_prefix('\u{feff}') == Some(head))
        && without_padding(row).len() == head_row.len()
}

/// Returns true for what spreadsheets and tills call a row of totals. A word is needed where the sums are not known, as
/// in an upload's chunk.
fn is_total_label(cell: &str) -> bool {
    let label = cell.trim_end_matches([':', ' ']);
    let is_word = label.len() <= 16 && !label.bytes().any(|byte| byte.is_ascii_digit());
    is_word
        && matches!(
            label.to_lowercase().trim_start_matches("grand ").trim_start_matches("sub"),
            "total"
                | "totals"
                | "totaal"
                | "totale"
                | "sum"
                | "summe"
                | "suma"
                | "gesamt"
                | "gesamtsumme"
                | "итого"
                | "合計"
                | "合计"
        )
}
