//! Delimited records (RFC 4180): quoted fields may hold delimiters, doubled quotes and line breaks.
//!
//! The `csv` crate is not used, because it would read the rest of the file into one field after an unclosed quote. Here
//! such a quote rejects only its own line, and every record knows the line on which it starts.
//!
//! In the text of a workbook's sheet, empty quotes precede a number whose point could pass for a grouping: `""1.299`.

use crate::error::{IngestError, Result};
use crate::file::PartitionColumn;
use crate::lines::{InputLine, LineReader, MAX_RECYCLED_BYTES};
use crate::row::{RejectReason, SourceRow};
use crate::table_layout::{MAX_HEAD_ROWS, RowJudge, RowRole, find_header, usual_name_count};
use crate::warnings::ImportWarnings;
use docent_api::uploads::MAX_DELIMITER_BYTES;
use std::collections::BTreeSet;

/// The maximum number of lines and bytes of a record with line breaks. Beyond them, its quote counts as unclosed.
const MAX_RECORD_LINES: usize = 5_000;
const MAX_RECORD_BYTES: usize = 1 << 20;
/// The maximum number of fields of one record. Each takes memory even if it is empty.
const MAX_FIELDS: usize = 10_000;

/// The delimiters that are detected, in order of preference.
const DELIMITERS: [&str; 5] = [",", "\t", ";", "|", "::"];

/// Detection stops looking ahead once it has seen this many lines or bytes.
const MAX_HEAD_LINES: usize = 200;
const MAX_HEAD_BYTES: usize = 64 << 10;

/// The quoting convention of a delimited file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QuoteStyle {
    /// Quoted fields may contain delimiters and line breaks; a doubled quote is a literal quote
    #[default]
    Doubled,
    /// Like doubled, but a backslash in a quoted field also escapes the next character
    Backslash,
    /// Quotes are ordinary characters
    None,
}

/// A record's fields or the reason why it cannot be parsed, with the line on which it starts.
type DelimitedRecord = SourceRow<Vec<String>>;

/// Reads the records of a delimited file.
pub struct DelimitedReader {
    lines: LineReader,
    pub(crate) delimiter: String,
    quotes: QuoteStyle,
    /// Columns that are appended to every record.
    partition: Vec<PartitionColumn>,
    /// The number of lines above the header, until that has been read.
    title_lines: Option<u64>,
    judge: RowJudge,
    warnings: ImportWarnings,
    max_record_lines: usize,
    /// The number of the last line that was found not to close an open quote. Remembering it keeps a file in which
    /// every line opens a quote from being searched again for each line.
    searched_until: u64,
    /// The memory of an earlier record, for the next one.
    spare_fields: Vec<String>,
    /// The columns in which a workbook has marked a number so far.
    pub(crate) typed_columns: BTreeSet<usize>,
}

impl DelimitedReader {
    /// Creates a reader that splits `lines` at `delimiter`.
    pub fn new(lines: LineReader, delimiter: &str, quotes: QuoteStyle) -> DelimitedReader {
        DelimitedReader {
            lines,
            delimiter: delimiter.to_owned(),
            quotes,
            partition: Vec::new(),
            title_lines: None,
            judge: RowJudge::default(),
            warnings: ImportWarnings::default(),
            max_record_lines: MAX_RECORD_LINES,
            searched_until: 0,
            spare_fields: Vec::new(),
            typed_columns: BTreeSet::new(),
        }
    }

    /// Appends the partition columns that the header lacks: their names to the header, and their values to each record.
    /// The header follows `title_lines` lines, if there is one.
    #[must_use]
    pub(crate) fn with_header(self, title_lines: Option<u64>, partition: &[PartitionColumn]) -> DelimitedReader {
        DelimitedReader { partition: partition.to_vec(), title_lines, ..self }
    }

    /// Makes the reader count the rows of totals and the notes that it leaves out in `warnings`.
    pub fn report_to(&mut self, warnings: &ImportWarnings) {
        self.warnings = warnings.clone();
    }

    /// Changes the number of lines after which a quote counts as unclosed.
    #[must_use]
    pub(crate) fn with_max_record_lines(self, max_record_lines: usize) -> DelimitedReader {
        DelimitedReader { max_record_lines, ..self }
    }

    /// Returns the header, if there is one, and then each record. What is no part of the table is skipped.
    pub fn next_record(&mut self) -> std::io::Result<Option<DelimitedRecord>> {
        while let Some(line) = self.lines.next_line()? {
            if line.number == 1 && line.text().is_ok_and(|text| declared_delimiter(text).is_some()) {
                continue;
            }
            let mut row = self.parse_record(line)?;
            let is_title = self.title_lines.is_some_and(|title_lines| row.line <= title_lines);
            let Ok(fields) = &mut row.record else {
                if is_title {
                    continue;
                }
                return Ok(Some(row));
            };
            let DelimitedReader { lines, delimiter, quotes, judge, .. } = self;
            let role = match self.title_lines {
                Some(_) if fields.iter().any(|field| !field.trim().is_empty()) => {
                    judge.add_head_row(fields);
                    if is_title { RowRole::Filler } else { RowRole::Record }
                }
                _ => judge.judge(fields, || is_table_finished(lines, delimiter, *quotes))?,
            };
            match role {
                RowRole::Record => {
                    self.append_partition_columns(fields);
                    return Ok(Some(row));
                }
                RowRole::Filler => {}
                RowRole::Totals => self.warnings.record("the line is a row of totals, and is left out"),
                RowRole::Note => self.warnings.record("the line is a note or a row of units, and is left out"),
            }
        }
        Ok(None)
    }

    fn append_partition_columns(&mut self, fields: &mut Vec<String>) {
        if self.title_lines.take().is_some() {
            self.partition.retain(|column| !fields.iter().any(|name| name.trim() == column.name));
            fields.extend(self.partition.iter().map(|column| column.name.clone()));
        } else {
            fields.extend(self.partition.iter().map(|column| column.value.clone().unwrap_or_default()));
        }
    }

    /// Takes back the fields of a record that is no longer needed, so that the next one needs no allocations.
    pub(crate) fn recycle(&mut self, fields: Vec<String>) {
        if fields.iter().map(String::capacity).sum::<usize>() <= MAX_RECYCLED_BYTES {
            self.spare_fields = fields;
        }
    }

    fn parse_record(&mut self, first: InputLine) -> std::io::Result<DelimitedRecord> {
        let line = first.number;
        let spare_fields = std::mem::take(&mut self.spare_fields);
        let mut fields = match first.text() {
            Err(reason) => Err(reason),
            Ok(text) => match split_into(spare_fields, text, &self.delimiter, self.quotes, &mut self.typed_columns) {
                Some(fields) => Ok(fields),
                None => self.parse_multiline_record(&first)?,
            },
        };
        self.lines.recycle(first);
        if fields.as_ref().is_ok_and(|fields| fields.len() > MAX_FIELDS) {
            fields = Err(RejectReason::for_line(format!("the line has more than {MAX_FIELDS} fields")));
        }
        Ok(SourceRow { line, record: fields })
    }

    /// Parses a record whose first line ends inside a quote. If no following line closes the quote, only the first line
    /// is rejected.
    fn parse_multiline_record(&mut self, first: &InputLine) -> std::io::Result<Result<Vec<String>, RejectReason>> {
        let mut lines_searched = self.searched_until.saturating_sub(first.number) as usize;
        let mut bytes = first.bytes.len() + self.lines.peeked_bytes(lines_searched);
        while lines_searched < self.max_record_lines && bytes < MAX_RECORD_BYTES {
            let Some(next) = self.lines.peek(lines_searched)? else { break };
            let Ok(text) = next.text() else { break };
            lines_searched += 1;
            bytes += text.len() + 1;
            // The line is tried alone, as the rest of a quoted field, so that the record is split only once.
            let closes_quote =
                text.contains('"') && split_fields(&format!("\"{text}"), &self.delimiter, self.quotes).is_some();
            if closes_quote {
                let record = self.join_lines(first, lines_searched)?;
                let fields = split_into(Vec::new(), &record, &self.delimiter, self.quotes, &mut self.typed_columns);
                return Ok(fields.ok_or_else(unclosed_quote));
            }
            self.searched_until = next.number;
        }
        Ok(Err(unclosed_quote()))
    }

    /// Consumes the next `count` lines and joins them to `first`.
    fn join_lines(&mut self, first: &InputLine, count: usize) -> std::io::Result<String> {
        let mut joined = String::from_utf8_lossy(&first.bytes).into_owned();
        for _ in 0..count {
            let Some(line) = self.lines.next_line()? else { break };
            joined.push('\n');
            joined.push_str(&String::from_utf8_lossy(&line.bytes));
        }
        Ok(joined)
    }
}

fn unclosed_quote() -> RejectReason {
    RejectReason::for_line("a quote (\") is opened and never closed")
}

/// Parses a delimiter that a user has given, who may write a tab as `\t` or `tab`.
///
/// # Errors
/// The text is too long, or has a character that cannot separate fields.
pub fn parse_delimiter(text: &str) -> Result<&str, String> {
    if text.contains(['"', '\n', '\r']) || text.len() > MAX_DELIMITER_BYTES {
        return Err(format!("must have at most {MAX_DELIMITER_BYTES} bytes and contain no quotes or line breaks"));
    }
    Ok(if matches!(text, "\\t" | "tab") { "\t" } else { text })
}

/// Returns true if the next lines have at most one cell each, so that they are empty or notes below the table.
fn is_table_finished(lines: &mut LineReader, delimiter: &str, quotes: QuoteStyle) -> std::io::Result<bool> {
    for skipped in 0..MAX_HEAD_ROWS {
        if lines.peeked_bytes(skipped) > MAX_HEAD_BYTES {
            return Ok(false);
        }
        let Some(line) = lines.peek(skipped)? else { break };
        let fields = line.text().ok().and_then(|text| split_fields(text, delimiter, quotes));
        if fields.is_none_or(|fields| fields.iter().filter(|field| !field.trim().is_empty()).count() > 1) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the delimiter that Excel's first line `sep=;` declares. A sheet that is saved again pads that line.
fn declared_delimiter(line: &str) -> Option<&str> {
    let rest = line.strip_prefix('"').unwrap_or(line).strip_prefix("sep=")?;
    let delimiter = rest.get(..1).filter(|delimiter| parse_delimiter(delimiter).is_ok())?;
    rest[1..].chars().all(|c| c == '"' || c == '\r' || delimiter.starts_with(c)).then_some(delimiter)
}

/// Where a table begins in a file, and how its fields are separated.
pub(crate) struct TableStart {
    pub(crate) delimiter: String,
    /// The number of lines above the header.
    pub(crate) title_lines: u64,
}

impl TableStart {
    /// Looks at the first lines, without consuming any. An empty `delimiter` is detected, and defaults to a comma.
    pub(crate) fn find(lines: &mut LineReader, delimiter: &str, quotes: QuoteStyle) -> TableStart {
        let mut head: Vec<String> = Vec::new();
        // A failure is reported when its line is read.
        while head.len() <= MAX_HEAD_LINES
            && lines.peeked_bytes(head.len()) <= MAX_HEAD_BYTES
            && let Ok(Some(line)) = lines.peek(head.len())
        {
            head.push(String::from_utf8_lossy(&line.bytes).into_owned());
        }
        let declared = head.first().and_then(|line| declared_delimiter(line)).map(str::to_owned);
        if declared.is_some() {
            head[0].clear();
        }
        let known = Some(delimiter).filter(|given| !given.is_empty()).or(declared.as_deref());
        let candidates = known.map_or(DELIMITERS.to_vec(), |known| vec![known]);
        // Of equal candidates, the last is returned.
        let scored = candidates.into_iter().rev().map(|candidate| TableStart::score(&head, candidate, quotes));
        let best = scored.max_by_key(|(score, _)| *score).map(|(_, start)| start);
        best.unwrap_or(TableStart { delimiter: DELIMITERS[0].to_owned(), title_lines: 0 })
    }

    /// Finds the header if `delimiter` separates the fields of `head`, and rates the result by what matters most first.
    fn score(head: &[String], delimiter: &str, quotes: QuoteStyle) -> ([usize; 5], TableStart) {
        let mut rows = Vec::new();
        let mut starts = Vec::new();
        let mut start = 0;
        while start < head.len() && rows.len() < MAX_HEAD_ROWS {
            let mut ends = (start + 1..=head.len()).filter(|end| *end == start + 1 || head[end - 1].contains('"'));
            let record =
                ends.find_map(|end| Some((split_fields(&head[start..end].join("\n"), delimiter, quotes)?, end)));
            let Some((fields, end)) = record else { break };
            rows.push(fields);
            starts.push(start as u64);
            start = end;
        }
        let index = find_header(&rows);
        let header = rows.get(index).map_or(&[][..], Vec::as_slice);
        let width = header.len();
        // Other delimiters may be part of a quoted heading.
        let explains_quotes = header.iter().all(|field| !field.contains('"'));
        let agreeing_rows = rows[index..].iter().filter(|row| row.len() == width).count();
        let score = match width {
            0 | 1 => [0; 5],
            _ => [1, usual_name_count(header), explains_quotes.into(), agreeing_rows, width],
        };
        (score, TableStart { delimiter: delimiter.to_owned(), title_lines: starts.get(index).copied().unwrap_or(0) })
    }
}

/// Splits `text` into fields, or returns `None` if a quote is not closed.
///
/// As in the `csv` crate, text after a closing quote is kept. Splitting stops at one field more than a record may have.
pub fn split_fields(text: &str, delimiter: &str, quotes: QuoteStyle) -> Option<Vec<String>> {
    split_into(Vec::new(), text, delimiter, quotes, &mut BTreeSet::new())
}

/// Like [`split_fields`], but overwrites `fields`, and adds the indexes of marked numbers to `typed_columns`.
fn split_into(
    mut fields: Vec<String>,
    text: &str,
    delimiter: &str,
    quotes: QuoteStyle,
    typed_columns: &mut BTreeSet<usize>,
) -> Option<Vec<String>> {
    let mut rest = text;
    let mut count = 0;
    while count <= MAX_FIELDS {
        if count == fields.len() {
            fields.push(String::new());
        }
        let field = &mut fields[count];
        count += 1;
        field.clear();
        if quotes != QuoteStyle::None
            && let Some(quoted) = rest.strip_prefix('"')
        {
            rest = read_quoted(quoted, quotes, field)?;
            if field.is_empty() && rest.starts_with(|c: char| c.is_ascii_digit() || c == '-') {
                typed_columns.insert(count - 1);
            }
        } else if quotes != QuoteStyle::None && rest.starts_with(' ') && delimiter != " " {
            rest = read_padded_quoted(rest, delimiter, quotes, field).unwrap_or(rest);
        }
        let Some(end) = find_delimiter(rest, delimiter) else {
            field.push_str(rest);
            break;
        };
        field.push_str(&rest[..end]);
        rest = &rest[end + delimiter.len()..];
    }
    fields.truncate(count);
    Some(fields)
}

/// Reads a field that is quoted as a whole after spaces, as people type it, and returns the text that follows.
fn read_padded_quoted<'a>(text: &'a str, delimiter: &str, quotes: QuoteStyle, field: &mut String) -> Option<&'a str> {
    let mut content = String::new();
    let rest =
        read_quoted(text.trim_start_matches(' ').strip_prefix('"')?, quotes, &mut content)?.trim_start_matches(' ');
    (rest.is_empty() || rest.starts_with(delimiter)).then(|| {
        *field = content;
        rest
    })
}

fn find_delimiter(text: &str, delimiter: &str) -> Option<usize> {
    match delimiter.as_bytes() {
        // Setting up the search for a text takes longer than scanning an ordinary field.
        &[wanted] => memchr::memchr(wanted, text.as_bytes()),
        _ => text.find(delimiter),
    }
}

/// Appends the content of a quoted field to `field`. `rest` starts after the opening quote. Returns the text after the
/// closing quote, or `None` if there is no closing quote.
pub(crate) fn read_quoted<'a>(mut rest: &'a str, quotes: QuoteStyle, field: &mut String) -> Option<&'a str> {
    loop {
        let end = rest.find(|c: char| c == '"' || (c == '\\' && quotes == QuoteStyle::Backslash))?;
        field.push_str(&rest[..end]);
        let is_backslash = rest[end..].starts_with('\\');
        rest = &rest[end + 1..];
        if is_backslash {
            let mut characters = rest.chars();
            field.push(characters.next()?);
            rest = characters.as_str();
        } else if let Some(after_doubled_quote) = rest.strip_prefix('"') {
            field.push('"');
            rest = after_doubled_quote;
        } else {
            return Some(rest);
        }
    }
}

/// Returns the name of a column. A spreadsheet wraps a long heading with line breaks, which stand for spaces.
pub(crate) fn column_name(heading: &str) -> String {
    let lines = heading.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.collect::<Vec<_>>().join(" ")
}

/// Reads the next record as the header of the file `name`, and returns the names of its columns.
pub fn read_header(records: &mut DelimitedReader, name: &str) -> Result<Vec<String>> {
    match records.next_record() {
        Err(error) => Err(IngestError::read_failed(name, &error)),
        Ok(None) => Err(IngestError::unreadable(format!("{name} has no lines"))),
        Ok(Some(SourceRow { line, record: Err(reason) })) => {
            Err(IngestError::unreadable(format!("{name}:{line}: {reason}")))
        }
        Ok(Some(SourceRow { record: Ok(fields), .. })) => {
            Ok(fields.iter().map(|heading| column_name(heading)).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect_delimiter(text: &str) -> String {
        let mut lines = LineReader::new(Box::new(std::io::Cursor::new(text.to_owned())));
        TableStart::find(&mut lines, "", QuoteStyle::Doubled).delimiter
    }
    use proptest::prelude::*;
    use std::io::Cursor;

    fn read_records(text: &str) -> Vec<DelimitedRecord> {
        let lines = LineReader::new(Box::new(Cursor::new(text.as_bytes().to_vec())));
        let mut reader = DelimitedReader::new(lines, ",", QuoteStyle::Doubled);
        std::iter::from_fn(|| reader.next_record().unwrap()).collect()
    }

    #[test]
    fn quotes_are_read_as_in_rfc_4180() {
        let cases: [(&str, &[&str]); 7] = [
            ("a,b", &["a", "b"]),
            ("a,,", &["a", "", ""]),
            (r#"11,"American President, The (1995)",Comedy"#, &["11", "American President, The (1995)", "Comedy"]),
            (r#""say ""hi""",x"#, &[r#"say "hi""#, "x"]),
            (r#"5" disk,x"#, &[r#"5" disk"#, "x"]),
            (r#""a"b,c"#, &["ab", "c"]),
            ("\"\"\",\"\"\"", &["\",\""]),
        ];
        for (text, fields) in cases {
            assert_eq!(split_fields(text, ",", QuoteStyle::Doubled).expect(text), fields, "{text}");
        }
        assert_eq!(split_fields(r#""open"#, ",", QuoteStyle::Doubled), None);
    }

    #[test]
    fn backslash_escapes_and_unquoted_fields_follow_the_quote_style() {
        let title = r#""a";"The \"Big\";One\\";"b""#;
        assert_eq!(split_fields(title, ";", QuoteStyle::Backslash).unwrap(), ["a", r#"The "Big";One\"#, "b"]);
        assert_eq!(split_fields(r#""open \"#, ";", QuoteStyle::Backslash), None);
        assert_eq!(split_fields(r#""Weird Al" Yankovic"#, "\t", QuoteStyle::None).unwrap(), [r#""Weird Al" Yankovic"#]);
    }

    #[test]
    fn the_delimiter_is_detected_from_the_first_line() {
        let lines =
            [("user,item", ","), ("a\tb\tc,d", "\t"), ("a;b,c;d", ";"), ("1::2::5", "::"), ("x|y", "|"), ("one", ",")];
        for (line, delimiter) in lines {
            assert_eq!(detect_delimiter(line), delimiter, "{line}");
        }
        assert_eq!(split_fields("1::2::5", "::", QuoteStyle::Doubled).unwrap(), ["1", "2", "5"]);
    }

    #[test]
    fn an_unclosed_quote_rejects_only_its_line() {
        let parsed = read_records("a,\"oops\nb,1\n\nc,2\n");
        assert_eq!(parsed.iter().map(|record| record.line).collect::<Vec<_>>(), [1, 2, 4]);
        assert!(parsed[0].record.as_ref().unwrap_err().message.contains("never closed"));
        assert_eq!(parsed[1].record.as_ref().unwrap(), &["b", "1"]);
    }

    #[test]
    fn a_line_of_delimiters_is_refused_without_being_split_to_its_end() {
        let line = ",".repeat(10 * MAX_FIELDS);
        for quotes in [QuoteStyle::Doubled, QuoteStyle::None] {
            assert_eq!(split_fields(&line, ",", quotes).unwrap().len(), MAX_FIELDS + 1);
        }
        assert!(read_records(&line)[0].record.as_ref().unwrap_err().message.contains("more than 10000 fields"));
    }

    #[test]
    fn a_field_may_span_lines_and_later_line_numbers_stay_correct() {
        let parsed = read_records("a,\"one\ntwo\"\nb,3\n");
        assert_eq!(parsed[0].record.as_ref().unwrap(), &["a", "one\ntwo"]);
        assert_eq!(parsed[1].line, 3);
    }

    proptest! {
        #[test]
        fn the_output_of_the_csv_crate_is_read_back(rows in proptest::collection::vec(
            proptest::collection::vec("[a-z,\"\n ]{0,8}x", 2..4), 1..6,
        )) {
            let mut writer = csv::WriterBuilder::new().flexible(true).from_writer(Vec::new());
            rows.iter().for_each(|row| writer.write_record(row).unwrap());
            let text = String::from_utf8(writer.into_inner().unwrap()).unwrap();
            let records = read_records(&text);
            let parsed: Vec<Vec<String>> = records.into_iter().map(|row| row.record.unwrap()).collect();
            prop_assert_eq!(parsed, rows);
        }
    }

    #[test]
    fn a_heading_may_have_line_breaks_and_other_delimiters() {
        for delimiter in DELIMITERS {
            for position in 0..3 {
                let mut headings = vec!["item_id", "title"];
                let mut names = headings.clone();
                headings.insert(position, "\"Price, net; a, b, c \r\n\n(EUR)\"");
                names.insert(position, "Price, net; a, b, c (EUR)");
                let text = format!("{}\n{}\n", headings.join(delimiter), ["1", "2", "3"].join(delimiter));
                assert_eq!(detect_delimiter(&text), delimiter, "{text}");

                let lines = LineReader::new(Box::new(std::io::Cursor::new(text)));
                let mut records = DelimitedReader::new(lines, delimiter, QuoteStyle::Doubled);
                assert_eq!(read_header(&mut records, "file").unwrap(), names);
                let row = records.next_record().unwrap().unwrap();
                assert_eq!((row.line, row.record.unwrap().len()), (4, 3));
            }
        }
    }

    #[test]
    fn nothing_of_a_recycled_record_shows_in_the_next() {
        let earlier = vec!["earlier".to_owned(); 4];
        assert_eq!(split_into(earlier, "\"a\",", ",", QuoteStyle::Doubled, &mut BTreeSet::new()).unwrap(), ["a", ""]);
    }
}
