//! Splits a stream into lines in bounded memory. Handles LF, CRLF and CR, and skips a UTF-8 byte order mark.

use crate::row::RejectReason;
use std::collections::VecDeque;
use std::io::{BufRead, Cursor, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The longest line that is read, so that a binary file cannot exhaust memory. The longest possible line of an export,
/// a user at every limit with all characters escaped, has 18 MB.
pub const MAX_LINE_BYTES: usize = 20 << 20;
/// The number of bytes that are kept of a line that is too long.
const TRUNCATED_LINE_BYTES: usize = 64;
/// The most memory that a reader keeps from one line for the next.
pub(crate) const MAX_RECYCLED_BYTES: usize = 64 << 10;

/// The number of bytes within which the first line break is looked for.
const HEAD_BYTES: u64 = 64 << 10;

const UTF8_BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// One line without its line break.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InputLine {
    /// The line number, counted from 1.
    pub number: u64,
    /// The line's bytes, or only its start if `is_too_long`.
    pub bytes: Vec<u8>,
    /// Whether the line is longer than [`MAX_LINE_BYTES`].
    pub is_too_long: bool,
}

impl InputLine {
    /// Returns the line as text, or a rejection if it is too long or not UTF-8.
    pub fn text(&self) -> Result<&str, RejectReason> {
        if self.is_too_long {
            return Err(RejectReason::for_line(format!("the line is longer than {MAX_LINE_BYTES} bytes")));
        }
        std::str::from_utf8(&self.bytes).map_err(|error| {
            let position = error.valid_up_to() + 1;
            RejectReason::for_line(format!(
                "invalid UTF-8 at byte {position} of the line; give the file's encoding with --encoding, such as latin1"
            ))
        })
    }

    /// Returns true if the line has only white space.
    pub fn is_blank(&self) -> bool {
        self.bytes.iter().all(u8::is_ascii_whitespace)
    }
}

/// Reads lines, and can look ahead.
pub struct LineReader {
    input: Box<dyn BufRead + Send>,
    /// The byte that ends a line, once the start of the input has been read.
    terminator: Option<u8>,
    /// Why nothing follows the rest of `input`. It is kept, so that a failure while looking ahead is reported in its turn.
    failure: Option<String>,
    line_number: u64,
    lookahead: VecDeque<InputLine>,
    /// The number of lines that were returned.
    lines_read: Arc<AtomicU64>,
    /// The memory of an earlier line, for the next one.
    spare_bytes: Vec<u8>,
}

impl LineReader {
    /// Creates a reader of the lines of `input`.
    pub fn new(input: Box<dyn BufRead + Send>) -> LineReader {
        LineReader {
            input,
            terminator: None,
            failure: None,
            line_number: 0,
            lookahead: VecDeque::new(),
            lines_read: Arc::default(),
            spare_bytes: Vec::new(),
        }
    }

    /// Makes the reader keep the number of lines that it has returned in `lines_read`.
    pub(crate) fn with_counter(self, lines_read: Arc<AtomicU64>) -> LineReader {
        lines_read.store(0, Relaxed);
        LineReader { lines_read, ..self }
    }

    /// Returns the text of a reader that has not been used yet, for a format that does not consist of lines.
    pub(crate) fn into_text(self) -> Box<dyn BufRead + Send> {
        self.input
    }

    /// Returns the next line, or `None` at the end of the input.
    pub fn next_line(&mut self) -> std::io::Result<Option<InputLine>> {
        let line = match self.lookahead.pop_front() {
            Some(line) => Some(line),
            None => self.read_line()?,
        };
        if let Some(line) = &line {
            self.lines_read.store(line.number, Relaxed);
        }
        Ok(line)
    }

    /// Takes back a line that is no longer needed, so that the next one needs no allocation.
    pub(crate) fn recycle(&mut self, line: InputLine) {
        if line.bytes.capacity() <= MAX_RECYCLED_BYTES {
            self.spare_bytes = line.bytes;
        }
    }

    /// Returns the line that is `skipped` lines after the next one, without consuming any.
    pub fn peek(&mut self, skipped: usize) -> std::io::Result<Option<&InputLine>> {
        while self.lookahead.len() <= skipped {
            let Some(line) = self.read_line()? else { break };
            self.lookahead.push_back(line);
        }
        Ok(self.lookahead.get(skipped))
    }

    /// Returns the size of the next `count` lines that have been peeked at, including their line breaks.
    pub fn peeked_bytes(&self, count: usize) -> usize {
        self.lookahead.iter().take(count).map(|line| line.bytes.len() + 1).sum()
    }

    /// Returns true if lines end with CR alone. The first line must have been read or peeked at.
    pub(crate) fn has_cr_line_ends(&self) -> bool {
        self.terminator == Some(b'\r')
    }

    fn find_terminator(&mut self) -> u8 {
        let mut head = Vec::new();
        if let Err(error) = Read::by_ref(&mut self.input).take(HEAD_BYTES).read_to_end(&mut head) {
            self.fail(&error);
        }
        // A quoted heading may have a line break of another kind.
        let mut outside_quotes = head.split(|byte| *byte == b'"').step_by(2);
        let first_break = outside_quotes.find_map(|text| Some(&text[memchr::memchr2(b'\r', b'\n', text)?..]));
        let has_lone_cr = first_break.is_some_and(|text| text.iter().find(|byte| **byte != b'\r') != Some(&b'\n'));
        let rest = std::mem::replace(&mut self.input, Box::new(std::io::empty()));
        self.input = Box::new(Cursor::new(head).chain(rest));
        *self.terminator.insert(if has_lone_cr { b'\r' } else { b'\n' })
    }

    fn fail(&mut self, error: &std::io::Error) {
        self.failure = Some(error.to_string());
        self.input = Box::new(std::io::empty());
    }

    fn read_line(&mut self) -> std::io::Result<Option<InputLine>> {
        let terminator = self.terminator.unwrap_or_else(|| self.find_terminator());
        let mut bytes = std::mem::take(&mut self.spare_bytes);
        bytes.clear();
        loop {
            let buffer = match self.input.fill_buf() {
                Ok(buffer) => buffer,
                Err(error) => {
                    self.fail(&error);
                    continue;
                }
            };
            if buffer.is_empty() {
                match &self.failure {
                    Some(failure) => return Err(std::io::Error::other(failure.clone())),
                    None if bytes.is_empty() => return Ok(None),
                    None => break,
                }
            }
            let end = memchr::memchr(terminator, buffer);
            let length = end.unwrap_or(buffer.len());
            // The two extra bytes show that a line is too long, also if it ends with CR.
            bytes.extend_from_slice(&buffer[..length.min(MAX_LINE_BYTES + 2 - bytes.len())]);
            self.input.consume(length + usize::from(end.is_some()));
            if end.is_some() {
                break;
            }
        }
        self.line_number += 1;
        if bytes.last() == Some(&b'\r') {
            bytes.pop();
        }
        if self.line_number == 1 && bytes.starts_with(UTF8_BYTE_ORDER_MARK) {
            bytes.drain(..UTF8_BYTE_ORDER_MARK.len());
        }
        let is_too_long = bytes.len() > MAX_LINE_BYTES;
        if is_too_long {
            bytes.truncate(TRUNCATED_LINE_BYTES);
        }
        Ok(Some(InputLine { number: self.line_number, bytes, is_too_long }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Cursor;

    fn split_lines(bytes: &[u8]) -> Vec<InputLine> {
        let mut lines = LineReader::new(Box::new(Cursor::new(bytes.to_vec())));
        std::iter::from_fn(|| lines.next_line().unwrap()).collect()
    }

    #[test]
    fn line_ends_and_the_byte_order_mark_are_not_content() {
        let parsed: Vec<Vec<u8>> =
            split_lines(b"\xef\xbb\xbfa\r\n\nb\rc\nlast").into_iter().map(|line| line.bytes).collect();
        assert_eq!(parsed, [&b"a"[..], b"", b"b\rc", b"last"]);
        assert_eq!(split_lines(b"a\n").len(), 1);
        assert!(split_lines(b"").is_empty());
    }

    #[test]
    fn bad_bytes_are_named_by_line_and_byte() {
        let parsed = split_lines(b"ok\nab\xff\n");
        assert!(parsed[0].text().is_ok());
        let reason = parsed[1].text().unwrap_err();
        assert!(reason.message.contains("invalid UTF-8 at byte 3"), "{reason}");
    }

    #[test]
    fn an_overlong_line_is_skipped_without_being_buffered() {
        let mut bytes = vec![b'x'; MAX_LINE_BYTES + 100_000];
        bytes.extend_from_slice(b"\nnext\n");
        let parsed = split_lines(&bytes);
        assert_eq!(parsed.len(), 2);
        assert!(parsed[0].is_too_long);
        assert_eq!(parsed[0].bytes.len(), TRUNCATED_LINE_BYTES);
        assert_eq!(parsed[1].number, 2);
        assert_eq!(parsed[1].bytes, b"next");
        let exact = vec![b'x'; MAX_LINE_BYTES];
        assert!(!split_lines(&exact)[0].is_too_long);
    }
}
