//! Reads the whole rows of a chunk, and finds the byte at which the next row starts.
//!
//! A chunk may end anywhere, even inside a character or a quoted field. Reading past its end is an error instead of the
//! end of the file, so a source yields no row that later bytes could change.

use crate::error::IngestError;
use crate::file::InputFile;
use crate::row::{ImportRecord, ImportSource, SourceRow};
use docent_api::uploads::UploadFormat;

/// Reading stops after this many rejected rows, which bounds the size of a response.
const MAX_REJECTED_ROWS: usize = 1_000;

/// When to stop reading a chunk that has more rows.
#[derive(Clone, Copy, Debug)]
pub(super) struct RowLimits {
    pub(super) max_rows: usize,
    /// Reading stops with the record that brings their memory to this size.
    pub(super) max_bytes: usize,
}

/// The rows that were read from a chunk.
pub(super) struct ChunkRows<T> {
    pub(super) rows: Vec<SourceRow<T>>,
    /// The number of the input's lines that have been dealt with.
    pub(super) lines_read: u64,
    /// Whether the source has no further row.
    pub(super) is_finished: bool,
    /// Why the next row could not be read. Unless the file is read whole, the only reason is the end of the chunk.
    pub(super) error: Option<IngestError>,
}

impl<T> ChunkRows<T> {
    /// Estimates how many bytes of a whole file's `text` precede the next row. Its source may have read far ahead.
    pub(super) fn position_in_whole_file(&self, text: &[u8], line_break: &[u8]) -> usize {
        match self.rows.last() {
            Some(row) if !self.is_finished => length_of_lines(text, row.line, line_break).min(text.len() - 1),
            _ => text.len(),
        }
    }
}

/// Reads rows from a source of `input` until a limit is reached or no whole row is left. A line with several rows is
/// read to its end even beyond a limit, because the next chunk starts with the next line.
pub(super) fn read_rows<S: ImportSource>(
    source: &mut S,
    input: &InputFile,
    format: UploadFormat,
    limits: RowLimits,
) -> ChunkRows<S::Record> {
    let mut rows = Vec::new();
    let mut lines_read = input.lines_read();
    let mut bytes = 0;
    let mut rejected_count = 0;
    loop {
        let is_full = rows.len() >= limits.max_rows || bytes >= limits.max_bytes || rejected_count >= MAX_REJECTED_ROWS;
        if is_full && !source.has_more_rows_in_line() {
            break;
        }
        let row = match source.next_row() {
            Ok(Some(row)) => row,
            Ok(None) => return ChunkRows { rows, lines_read: input.lines_read(), is_finished: true, error: None },
            Err(error) => {
                // The JSON lines since the last row were whole and had no event. In a delimited file they start a row.
                if format == UploadFormat::Jsonl {
                    lines_read = input.lines_read();
                }
                return ChunkRows { rows, lines_read, is_finished: false, error: Some(error) };
            }
        };
        lines_read = input.lines_read();
        match &row.record {
            Ok(record) => bytes += record.size_bytes(),
            Err(_) => rejected_count += 1,
        }
        rows.push(row);
    }
    ChunkRows { rows, lines_read, is_finished: false, error: None }
}

/// Returns the length of the first `line_count` lines of `text`, including their line breaks.
pub(super) fn length_of_lines(text: &[u8], line_count: u64, line_break: &[u8]) -> usize {
    let Some(last_line) = (line_count as usize).checked_sub(1) else { return 0 };
    let mut line_breaks = text.chunks_exact(line_break.len()).enumerate().filter(|(_, unit)| *unit == line_break);
    match line_breaks.nth(last_line) {
        Some((index, _)) => (index + 1) * line_break.len(),
        // The last line of a file needs no line break.
        None => text.len(),
    }
}

/// Counts the rows of only separators with which `text` begins. A spreadsheet may save a million of them.
pub(super) fn count_empty_rows(text: &[u8], delimiter: &str, line_break: &[u8]) -> u64 {
    let is_empty = |byte: &u8| *byte == 0 || byte.is_ascii_whitespace() || delimiter.as_bytes() == [*byte];
    let units = text.chunks_exact(line_break.len()).take_while(|unit| unit.iter().all(is_empty));
    units.filter(|unit| *unit == line_break).count() as u64
}
