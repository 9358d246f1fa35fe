//! Decodes the events of a block.

use super::numbers::NumberReader;
use super::texts::TextColumn;
use super::{BlockSummary, NUMBER_COLUMNS, Numbers, TEXT_COLUMNS, Texts, flag, malformed, unknown_field};
use crate::connector_mark::ConnectorMark;
use crate::error::Result;
use crate::event::{EventKind, Impression};
use crate::event_record::{EventRecord, EventSequence};
use crate::event_source::{BrowserMark, LaterImports, Origin};
use crate::line_marks::LineMarks;
use crate::order_line::{OrderLine, OrderSource, Removal, Revision};
use std::ops::Range;

/// A block whose texts are unpacked, so that its events can borrow them.
#[derive(Clone, Debug, Default)]
pub struct EventBlock {
    row_count: usize,
    /// The encoded columns of integers, and then the indexes of each column of texts.
    number_bytes: Vec<u8>,
    number_columns: [Range<usize>; NUMBER_COLUMNS + TEXT_COLUMNS],
    /// The entries of all dictionaries.
    text: String,
    /// The start of each entry in `text`, and the end of the last.
    bounds: Vec<usize>,
    /// The entries of each column of texts.
    dictionaries: [Range<usize>; TEXT_COLUMNS],
}

impl EventBlock {
    /// Unpacks a block.
    ///
    /// # Errors
    /// `Unsupported` for a newer block, and `Corrupt` for malformed bytes.
    pub fn decode(bytes: &[u8]) -> Result<EventBlock> {
        let summary = BlockSummary::parse(bytes)?;
        let mut block = EventBlock { row_count: summary.row_count, ..EventBlock::default() };
        let mut text = Vec::with_capacity(2 * bytes.len());
        block.number_bytes.reserve(bytes.len() / 2);
        block.bounds.reserve(3 * summary.row_count.min(bytes.len()) + 4);
        block.bounds.push(0);
        for (index, column) in summary.numbers.into_iter().enumerate().filter(|(_, column)| !column.is_empty()) {
            block.keep_numbers(index, column);
        }
        for (index, column) in summary.texts.into_iter().enumerate().filter(|(_, column)| !column.is_empty()) {
            let column = TextColumn::parse(column)?;
            block.keep_numbers(NUMBER_COLUMNS + index, column.indexes);
            let first_entry = block.bounds.len() - 1;
            column.unpack(&mut text, &mut block.bounds)?;
            block.dictionaries[index] = first_entry..block.bounds.len() - 1;
        }
        block.text = String::from_utf8(text).map_err(|_| malformed())?;
        Ok(block)
    }

    fn keep_numbers(&mut self, index: usize, column: &[u8]) {
        self.number_columns[index] = self.number_bytes.len()..self.number_bytes.len() + column.len();
        self.number_bytes.extend_from_slice(column);
    }

    /// Returns the number of events, with each impression as one.
    pub fn event_count(&self) -> usize {
        self.row_count
    }

    /// Returns the ids of the records, in their order.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        let entries = self.dictionaries[Texts::Id as usize].clone();
        entries.filter_map(|entry| self.text.get(self.bounds[entry]..self.bounds[entry + 1]))
    }

    /// Returns the records in the order in which they were written. An error ends them.
    pub fn events(&self) -> BlockEvents<'_> {
        let columns = self.number_columns.each_ref().map(|range| NumberReader::new(&self.number_bytes[range.clone()]));
        BlockEvents { block: self, remaining_rows: self.row_count, flags: 0, columns }
    }
}

/// The records of a block.
pub struct BlockEvents<'a> {
    block: &'a EventBlock,
    remaining_rows: usize,
    /// The flags of the row that is being read.
    flags: i64,
    columns: [NumberReader<'a>; NUMBER_COLUMNS + TEXT_COLUMNS],
}

impl<'a> Iterator for BlockEvents<'a> {
    type Item = Result<EventRecord<'a>>;

    fn next(&mut self) -> Option<Result<EventRecord<'a>>> {
        if self.remaining_rows == 0 {
            return None;
        }
        let record = self.read_record();
        if record.is_err() {
            self.remaining_rows = 0;
        }
        Some(record)
    }
}

impl<'a> BlockEvents<'a> {
    fn read_record(&mut self) -> Result<EventRecord<'a>> {
        let row = self.start_row()?;
        let mut record = EventRecord {
            event_id: self.text(Texts::Id)?,
            sequence: row.sequence,
            timestamp_ms: row.timestamp_ms,
            item_id: row.item_id,
            event_type: self.text(Texts::Type)?,
            value: self.optional_number(flag::VALUE, Numbers::ValueBits)?.map(|bits| f32::from_bits(bits as u32)),
            session_id: self.optional_text(flag::SESSION, Texts::Session)?,
            recommendation_id: self.optional_text(flag::RECOMMENDATION, Texts::Recommendation)?,
            position: self.has(flag::POSITION).then_some(row.position),
            context: Vec::new(),
            import: row.import,
            origin: Origin {
                browser: row.browser,
                later_imports: LaterImports::default(),
                is_undated: self.has(flag::UNDATED),
                is_dated_on_arrival: self.has(flag::DATED_ON_ARRIVAL),
            },
            kind: EventKind::Action,
        };
        if self.has(flag::LIST) {
            let mut impressions = vec![row];
            while self.remaining_rows > 0 && self.next_flags()? & flag::SAME_LIST != 0 {
                impressions.push(self.start_row()?);
            }
            return record.with_impressions(impressions).ok_or_else(malformed);
        }
        if let Some(count) = self.optional_number(flag::LATER_IMPORTS, Numbers::LaterImportCount)? {
            let numbers = (0..count).map(|_| self.number(Numbers::LaterImports).map(|number| number as u32));
            record.origin.later_imports = numbers.collect::<Result<LaterImports>>()?;
        }
        if let Some(count) = self.optional_number(flag::CONTEXT, Numbers::ContextCount)? {
            for _ in 0..u8::try_from(count).map_err(|_| malformed())? {
                record.context.push((self.text(Texts::ContextKey)?, self.text(Texts::ContextValue)?));
            }
        }
        if self.has(flag::ORDER) {
            record.kind = EventKind::Order(Box::new(self.read_order_line()?));
        }
        Ok(record)
    }

    fn next_flags(&self) -> Result<i64> {
        let mut flags = self.columns[Numbers::Flags as usize];
        flags.read()
    }

    /// Reads the flags, and the fields in which the impressions of a list can differ.
    fn start_row(&mut self) -> Result<Impression<&'a str>> {
        self.remaining_rows -= 1;
        self.flags = self.number(Numbers::Flags)?;
        if self.has(!flag::ALL) {
            return Err(unknown_field());
        }
        let milliseconds = self.optional_number(flag::MILLISECONDS, Numbers::Milliseconds)?.unwrap_or(0);
        let mut browser = None;
        if self.has(flag::BROWSER) {
            browser = Some(BrowserMark {
                is_dislike: self.has(flag::DISLIKE),
                is_listed: self.has(flag::LISTED),
                arrival_ms: self.optional_number(flag::ARRIVAL, Numbers::ArrivalMs)?,
            });
        }
        Ok(Impression {
            item_id: self.text(Texts::Item)?,
            position: self.optional_number(flag::POSITION, Numbers::Position)?.unwrap_or(0) as u32,
            timestamp_ms: self.number(Numbers::Seconds)?.wrapping_mul(1_000).wrapping_add(milliseconds),
            sequence: EventSequence {
                log_index: self.number(Numbers::LogIndex)? as u64,
                offset: self.number(Numbers::Offset)? as u32,
            },
            browser,
            import: self.optional_number(flag::IMPORT, Numbers::Import)?.map(|number| number as u32),
        })
    }

    fn read_order_line(&mut self) -> Result<OrderLine<&'a str>> {
        let mut marks = [None; 4];
        for (number, (flag, column)) in marks.iter_mut().zip(super::MARK_COLUMNS) {
            *number = self.optional_number(flag, column)?;
        }
        let mut line = OrderLine {
            revision: self.optional_number(flag::REVISION, Numbers::RevisionMs)?.map(Revision::At),
            removal: self.has(flag::REMOVED).then_some(Removal::Deleted),
            ordered_ms: self.optional_number(flag::ORDERED, Numbers::OrderedMs)?,
            product: self.optional_text(flag::PRODUCT, Texts::Product)?,
            lacks_product_id: self.has(flag::NO_PRODUCT_ID),
            source: None,
            store: self.optional_text(flag::STORE, Texts::Store)?,
            order_session: self.optional_text(flag::ORDER_SESSION, Texts::Session)?,
            marks: LineMarks::from_numbers(marks),
        };
        if self.has(flag::UNKNOWN_REVISION) {
            line.revision = Some(Revision::Unknown);
        }
        if let Some(connector_id) = self.optional_number(flag::CONNECTOR, Numbers::ConnectorId)? {
            let line_key = self.number(Numbers::LineKey)? as u64;
            line.revision = Some(Revision::Connector(ConnectorMark { connector_id: connector_id as u64, line_key }));
        }
        if self.has(flag::MOVED) {
            line.removal = Some(Removal::MovedToOtherUser);
        }
        if let Some(number) = self.optional_number(flag::ORDER_SOURCE, Numbers::OrderSource)? {
            let stated = OrderSource::STATED.into_iter().find(|source| *source as i64 == number);
            line.source = Some(stated.ok_or_else(unknown_field)?);
        }
        Ok(line)
    }

    fn has(&self, flag: i64) -> bool {
        self.flags & flag != 0
    }

    #[inline]
    fn number(&mut self, column: Numbers) -> Result<i64> {
        self.columns[column as usize].read()
    }

    #[inline]
    fn optional_number(&mut self, flag: i64, column: Numbers) -> Result<Option<i64>> {
        if self.has(flag) { self.number(column).map(Some) } else { Ok(None) }
    }

    #[inline]
    fn text(&mut self, column: Texts) -> Result<&'a str> {
        let index = self.columns[NUMBER_COLUMNS + column as usize].read()? as usize;
        let block = self.block;
        let entry = block.dictionaries[column as usize].clone().nth(index).ok_or_else(malformed)?;
        block.text.get(block.bounds[entry]..block.bounds[entry + 1]).ok_or_else(malformed)
    }

    #[inline]
    fn optional_text(&mut self, flag: i64, column: Texts) -> Result<Option<&'a str>> {
        if self.has(flag) { self.text(column).map(Some) } else { Ok(None) }
    }
}
