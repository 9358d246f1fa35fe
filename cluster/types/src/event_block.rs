//! Blocks of events: the form in which they are stored, logged and backed up. See `docs/design/storage.md#events`.
//!
//! A block is `[format u8][rows varint]`, and then `[column u8][length varint][bytes]` for each column that has values.
//! A row is an event or one impression of a list. Its flags say which optional columns have a value for it, so a new
//! field is a new flag and a new column, and costs nothing in blocks that lack it. An unknown one is `Unsupported`.
//!
//! Replicas compare bytes, so the same events must always give the same block.
//!
//! | module | contents |
//! |---|---|
//! | `numbers` | a column of integers |
//! | `texts` | a column of texts |
//! | `writer` | the values of an event, in the order in which they are written |
//! | `reader` | the reverse |

mod numbers;
mod reader;
#[cfg(test)]
mod tests;
mod texts;
mod writer;

pub use reader::{BlockEvents, EventBlock};
pub use writer::BlockWriter;

use crate::codec::unsupported_format_error;
use crate::error::{Error, ErrorKind, Result};
use numbers::{NumberReader, read_part, read_varint};
use texts::TextColumn;

/// The first byte of a block.
const BLOCK_FORMAT: u8 = 36;
/// No command has as many rows.
const MAX_ROWS: u64 = 1 << 20;

/// The columns of integers. Their numbers are part of the format.
#[derive(Clone, Copy)]
enum Numbers {
    Flags,
    Seconds,
    Milliseconds,
    LogIndex,
    Offset,
    ValueBits,
    Position,
    Import,
    LaterImportCount,
    LaterImports,
    ContextCount,
    ArrivalMs,
    RevisionMs,
    ConnectorId,
    LineKey,
    OrderedMs,
    OrderSource,
    LineMarks,
    ChangedMs,
    WholeMs,
    SettledBits,
}
const NUMBER_COLUMNS: usize = Numbers::SettledBits as usize + 1;

/// The flags and the columns of the numbers that hold a line's marks.
const MARK_COLUMNS: [(i64, Numbers); 4] = [
    (flag::LINE_MARKS, Numbers::LineMarks),
    (flag::CHANGED, Numbers::ChangedMs),
    (flag::WHOLE, Numbers::WholeMs),
    (flag::SETTLED, Numbers::SettledBits),
];

/// The columns of texts, whose numbers start at [`FIRST_TEXT_COLUMN`].
#[derive(Clone, Copy)]
enum Texts {
    Id,
    Item,
    Type,
    Session,
    Recommendation,
    ContextKey,
    ContextValue,
    Product,
    Store,
}
const TEXT_COLUMNS: usize = Texts::Store as usize + 1;
const FIRST_TEXT_COLUMN: u8 = 128;

/// The bits of a row's flags. Those that change most from row to row come first, which keeps differences short.
mod flag {
    pub(super) const VALUE: i64 = 1;
    pub(super) const MILLISECONDS: i64 = 1 << 1;
    pub(super) const RECOMMENDATION: i64 = 1 << 2;
    pub(super) const POSITION: i64 = 1 << 3;
    /// The row is the first impression of a list.
    pub(super) const LIST: i64 = 1 << 4;
    /// The row is a further impression, and shares the id, type, value, session and recommendation of the first.
    pub(super) const SAME_LIST: i64 = 1 << 5;
    pub(super) const SESSION: i64 = 1 << 6;
    pub(super) const CONTEXT: i64 = 1 << 7;
    pub(super) const IMPORT: i64 = 1 << 8;
    pub(super) const LATER_IMPORTS: i64 = 1 << 9;
    pub(super) const BROWSER: i64 = 1 << 10;
    pub(super) const LISTED: i64 = 1 << 11;
    pub(super) const DISLIKE: i64 = 1 << 12;
    pub(super) const ARRIVAL: i64 = 1 << 13;
    pub(super) const UNDATED: i64 = 1 << 14;
    pub(super) const DATED_ON_ARRIVAL: i64 = 1 << 15;
    pub(super) const UNKNOWN_REVISION: i64 = 1 << 16;
    pub(super) const REVISION: i64 = 1 << 17;
    pub(super) const CONNECTOR: i64 = 1 << 18;
    pub(super) const REMOVED: i64 = 1 << 19;
    pub(super) const MOVED: i64 = 1 << 20;
    pub(super) const ORDERED: i64 = 1 << 21;
    pub(super) const PRODUCT: i64 = 1 << 22;
    pub(super) const NO_PRODUCT_ID: i64 = 1 << 23;
    pub(super) const ORDER_SOURCE: i64 = 1 << 24;
    pub(super) const STORE: i64 = 1 << 25;
    pub(super) const ORDER_SESSION: i64 = 1 << 26;
    pub(super) const LINE_MARKS: i64 = 1 << 27;
    pub(super) const CHANGED: i64 = 1 << 28;
    pub(super) const WHOLE: i64 = 1 << 29;
    pub(super) const SETTLED: i64 = 1 << 30;
    pub(super) const ALL: i64 = (1 << 31) - 1;
    /// The flags of an order line's fields.
    pub(super) const ORDER: i64 = ALL & !(UNKNOWN_REVISION - 1);
}

fn malformed() -> Error {
    Error::new(ErrorKind::Corrupt, "a block of events is malformed")
}

fn unknown_field() -> Error {
    let message = "a block of events has a field that this binary does not know: run a newer docent";
    Error::new(ErrorKind::Unsupported, message)
}

/// An encoded block, for the questions that need only one of its columns.
#[derive(Clone, Copy)]
pub struct BlockSummary<'a> {
    row_count: usize,
    numbers: [&'a [u8]; NUMBER_COLUMNS],
    texts: [&'a [u8]; TEXT_COLUMNS],
}

impl<'a> BlockSummary<'a> {
    /// Finds the columns.
    ///
    /// # Errors
    /// This and the other methods return `Unsupported` for a newer block, and `Corrupt` for malformed bytes.
    pub fn parse(bytes: &'a [u8]) -> Result<BlockSummary<'a>> {
        let (&format, mut bytes) = bytes.split_first().ok_or_else(malformed)?;
        if format > BLOCK_FORMAT {
            return Err(unsupported_format_error("a block of events", format.into()));
        }
        let row_count = read_varint(&mut bytes)?;
        if format != BLOCK_FORMAT || row_count > MAX_ROWS {
            return Err(malformed());
        }
        let mut summary =
            BlockSummary { row_count: row_count as usize, numbers: [&[]; NUMBER_COLUMNS], texts: [&[]; TEXT_COLUMNS] };
        while let Some(&number) = bytes.split_off_first() {
            let column = match number.checked_sub(FIRST_TEXT_COLUMN) {
                Some(index) => summary.texts.get_mut(usize::from(index)),
                None => summary.numbers.get_mut(usize::from(number)),
            };
            *column.ok_or_else(unknown_field)? = read_part(&mut bytes)?;
        }
        Ok(summary)
    }

    /// Returns the number of events, with each impression as one.
    pub fn event_count(&self) -> usize {
        self.row_count
    }

    /// Returns true if a record has this id.
    pub fn contains_id(&self, event_id: &str) -> Result<bool> {
        Ok(self.row_count > 0 && TextColumn::parse(self.texts[Texts::Id as usize])?.contains(event_id)?)
    }

    /// Returns the id of the first record, unless the block is empty.
    pub fn first_id(&self) -> Result<Option<String>> {
        if self.row_count == 0 {
            return Ok(None);
        }
        TextColumn::parse(self.texts[Texts::Id as usize])?.first().map(Some)
    }

    /// Returns the number of events that browsers have sent.
    pub fn browser_event_count(&self) -> Result<usize> {
        let mut flags = NumberReader::new(self.numbers[Numbers::Flags as usize]);
        (0..self.row_count).map(|_| Ok(usize::from(flags.read()? & flag::BROWSER != 0))).sum()
    }
}
