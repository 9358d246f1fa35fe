//! Delimited records (RFC 4180): quoted fields may hold delimiters, doubled quotes and line breaks.
//!
//! The `csv` crate is not used, because it would read the rest of the file into one field after an unclosed quote. Here
//! such a quote rejects only its own line, and every record knows the line on which it starts.

use crate::error::{IngestError, Result};
use crate::file::PartitionColumn;
use crate::lines::{InputLine, LineReader};
use crate::row::RejectReason;
use docent_api::uploads::MAX_DELIMITER_BYTES;

/// The maximum number of lines and bytes of a record with line breaks. Beyond them, its quote counts as unclosed.
const MAX_RECORD_LINES: usize = 200;
const MAX_RECORD_BYTES: usize = 1 << 20;
/// The maximum number of fields of one record. Each takes memory even if it is empty.
const MAX_FIELDS: usize = 10_000;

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

/// A record's line number and its fields or parse error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelimitedRecord {
    /// The line on which it starts.
    pub line: u64,
    /// The record's fields, or the reason why it cannot be parsed.
    pub fields: Result<Vec<String>, RejectReason>,
}

/// Reads the records of a delimited file.
pub struct DelimitedReader {
    lines: LineReader,
    delimiter: String,
    quotes: QuoteStyle,
    /// Columns that are appended to every record.
    partition: Vec<PartitionColumn>,
    is_header_next: bool,
    max_record_lines: usize,
    /// The number of the last line that was found not to close an open quote. Remembering it keeps a file in which
    /// every line opens a quote from being searched again for each line.
    searched_until: u64,
}

impl DelimitedReader {
    /// Creates a reader that splits `lines` at `delimiter`.
    pub fn new(lines: LineReader, delimiter: &str, quotes: QuoteStyle) -> DelimitedReader {
        DelimitedReader {
            lines,
            delimiter: delimiter.to_owned(),
            quotes,
            partition: Vec::new(),
            is_header_next: false,
            max_record_lines: MAX_RECORD_LINES,
            searched_until: 0,
        }
    }

    /// Appends the partition columns that the header lacks: their names to the header, and their values to each record.
    #[must_use]
    pub fn with_partition(self, partition: &[PartitionColumn], has_header: bool) -> DelimitedReader {
        DelimitedReader { partition: partition.to_vec(), is_header_next: has_header, ..self }
    }

    /// Changes the number of lines after which a quote counts as unclosed.
    #[must_use]
    pub(crate) fn with_max_record_lines(self, max_record_lines: usize) -> DelimitedReader {
        DelimitedReader { max_record_lines, ..self }
    }

    fn append_partition_columns(&mut self, mut fields: Vec<String>) -> Result<Vec<String>, RejectReason> {
        if fields.len() > MAX_FIELDS {
            return Err(RejectReason::for_line(format!("the line has more than {MAX_FIELDS} fields")));
        }
        if self.is_header_next {
            self.is_header_next = false;
            self.partition.retain(|column| !fields.iter().any(|name| name.trim() == column.name));
            fields.extend(self.partition.iter().map(|column| column.name.clone()));
        } else {
            fields.extend(self.partition.iter().map(|column| column.value.clone().unwrap_or_default()));
        }
        Ok(fields)
    }

    /// Returns the next record, skipping blank lines.
    pub fn next_record(&mut self) -> std::io::Result<Option<DelimitedRecord>> {
        loop {
            let Some(line) = self.lines.next_line()? else { return Ok(None) };
            if !line.is_blank() {
                return self.parse_record(line).map(Some);
            }
        }
    }

    fn parse_record(&mut self, first: InputLine) -> std::io::Result<DelimitedRecord> {
        let line = first.number;
        let fields = match first.text() {
            Err(reason) => Err(reason),
            Ok(text) => match split_fields(text, &self.delimiter, self.quotes) {
                Some(fields) => Ok(fields),
                None => self.parse_multiline_record(&first)?,
            },
        };
        Ok(DelimitedRecord { line, fields: fields.and_then(|fields| self.append_partition_columns(fields)) })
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
                return Ok(split_fields(&record, &self.delimiter, self.quotes).ok_or_else(unclosed_quote));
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

/// Detects the delimiter that splits the first line into the most fields; defaults to a comma.
pub fn detect_delimiter(line: &str, quotes: QuoteStyle) -> &'static str {
    let mut best = ",";
    for candidate in ["\t", ";", "|", "::"] {
        if count_fields(line, candidate, quotes) > count_fields(line, best, quotes) {
            best = candidate;
        }
    }
    best
}

fn count_fields(line: &str, delimiter: &str, quotes: QuoteStyle) -> usize {
    split_fields(line, delimiter, quotes).map_or(0, |fields| fields.len())
}

/// Splits `text` into fields, or returns `None` if a quote is not closed.
///
/// As in the `csv` crate, text after a closing quote is kept. Splitting stops at one field more than a record may have.
pub fn split_fields(text: &str, delimiter: &str, quotes: QuoteStyle) -> Option<Vec<String>> {
    if quotes == QuoteStyle::None {
        return Some(text.split(delimiter).take(MAX_FIELDS + 1).map(str::to_owned).collect());
    }
    let mut fields = Vec::with_capacity(4);
    let mut rest = text;
    loop {
        let mut field = String::new();
        if let Some(quoted) = rest.strip_prefix('"') {
            rest = read_quoted(quoted, quotes, &mut field)?;
        }
        let Some((unquoted, after_delimiter)) = rest.split_once(delimiter) else {
            field.push_str(rest);
            fields.push(field);
            return Some(fields);
        };
        field.push_str(unquoted);
        fields.push(field);
        if fields.len() > MAX_FIELDS {
            return Some(fields);
        }
        rest = after_delimiter;
    }
}

/// Appends the content of a quoted field to `field`. `rest` starts after the opening quote. Returns the text after the
/// closing quote, or `None` if there is no closing quote.
fn read_quoted<'a>(mut rest: &'a str, quotes: QuoteStyle, field: &mut String) -> Option<&'a str> {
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

/// Reads the next record as the header of the file `name`, and trims its column names.
pub fn read_header(records: &mut DelimitedReader, name: &str) -> Result<Vec<String>> {
    match records.next_record() {
        Err(error) => Err(IngestError::read_failed(name, &error)),
        Ok(None) => Err(IngestError::unreadable(format!("{name} has no lines"))),
        Ok(Some(DelimitedRecord { line, fields: Err(reason) })) => {
            Err(IngestError::unreadable(format!("{name}:{line}: {reason}")))
        }
        Ok(Some(DelimitedRecord { fields: Ok(fields), .. })) => {
            Ok(fields.iter().map(|field| field.trim().to_owned()).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
            assert_eq!(detect_delimiter(line, QuoteStyle::Doubled), delimiter, "{line}");
        }
        assert_eq!(split_fields("1::2::5", "::", QuoteStyle::Doubled).unwrap(), ["1", "2", "5"]);
    }

    #[test]
    fn an_unclosed_quote_rejects_only_its_line() {
        let parsed = read_records("a,\"oops\nb,1\n\nc,2\n");
        assert_eq!(parsed.iter().map(|record| record.line).collect::<Vec<_>>(), [1, 2, 4]);
        assert!(parsed[0].fields.as_ref().unwrap_err().message.contains("never closed"));
        assert_eq!(parsed[1].fields.as_ref().unwrap(), &["b", "1"]);
    }

    #[test]
    fn a_line_of_delimiters_is_refused_without_being_split_to_its_end() {
        let line = ",".repeat(10 * MAX_FIELDS);
        for quotes in [QuoteStyle::Doubled, QuoteStyle::None] {
            assert_eq!(split_fields(&line, ",", quotes).unwrap().len(), MAX_FIELDS + 1);
        }
        assert!(read_records(&line)[0].fields.as_ref().unwrap_err().message.contains("more than 10000 fields"));
    }

    #[test]
    fn a_field_may_span_lines_and_later_line_numbers_stay_correct() {
        let parsed = read_records("a,\"one\ntwo\"\nb,3\n");
        assert_eq!(parsed[0].fields.as_ref().unwrap(), &["a", "one\ntwo"]);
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
            let parsed: Vec<Vec<String>> = records.into_iter().map(|record| record.fields.unwrap()).collect();
            prop_assert_eq!(parsed, rows);
        }
    }
}
