//! Encodes events as a block.

use super::numbers::{NumberWriter, write_part, write_varint};
use super::texts::TextWriter;
use super::{BLOCK_FORMAT, FIRST_TEXT_COLUMN, NUMBER_COLUMNS, Numbers, TEXT_COLUMNS, Texts, flag};
use crate::event::{EventKind, Impression};
use crate::event_record::EventRecord;
use crate::order_line::{OrderLine, Removal, Revision};

/// Collects the columns of a block.
#[derive(Default)]
pub struct BlockWriter<'a> {
    row_count: u64,
    /// The flags of the row that is being written.
    flags: i64,
    numbers: [NumberWriter; NUMBER_COLUMNS],
    texts: [TextWriter<'a>; TEXT_COLUMNS],
}

impl<'a> BlockWriter<'a> {
    /// Encodes `records` in their order.
    pub fn encode<'r>(records: impl IntoIterator<Item = &'r EventRecord<'a>>) -> Vec<u8>
    where
        'a: 'r,
    {
        let mut writer = BlockWriter::default();
        records.into_iter().for_each(|record| writer.push(record));
        writer.finish()
    }

    /// Adds a record. That of a list must have an impression.
    pub fn push(&mut self, record: &EventRecord<'a>) {
        self.texts[Texts::Id as usize].push_new(record.event_id);
        self.texts[Texts::Type as usize].push(record.event_type);
        self.number(flag::VALUE, Numbers::ValueBits, record.value.map(|value| value.to_bits().into()));
        self.text(flag::SESSION, Texts::Session, record.session_id);
        self.text(flag::RECOMMENDATION, Texts::Recommendation, record.recommendation_id);
        self.set(flag::DATED_ON_ARRIVAL, record.origin.is_dated_on_arrival);

        if let EventKind::Impressions(impressions) = &record.kind {
            for (index, impression) in impressions.iter().enumerate() {
                self.flags |= if index == 0 { flag::LIST } else { flag::SAME_LIST };
                self.end_row(impression, Some(impression.position));
            }
            return;
        }
        self.set(flag::UNDATED, record.origin.is_undated);
        let later_imports = record.origin.later_imports.as_slice();
        self.count(flag::LATER_IMPORTS, Numbers::LaterImportCount, later_imports.len());
        for &number in later_imports {
            self.numbers[Numbers::LaterImports as usize].push(number.into());
        }
        self.count(flag::CONTEXT, Numbers::ContextCount, record.context.len());
        for &(key, value) in &record.context {
            self.texts[Texts::ContextKey as usize].push(key);
            self.texts[Texts::ContextValue as usize].push(value);
        }
        if let Some(line) = record.order() {
            self.push_order_line(line);
        }
        self.end_row(&record.as_impression(), record.position);
    }

    fn push_order_line(&mut self, line: &OrderLine<&'a str>) {
        match line.revision {
            None => {}
            Some(Revision::Unknown) => self.flags |= flag::UNKNOWN_REVISION,
            Some(Revision::At(time_ms)) => self.number(flag::REVISION, Numbers::RevisionMs, Some(time_ms)),
            Some(Revision::Connector(mark)) => {
                self.number(flag::CONNECTOR, Numbers::ConnectorId, Some(mark.connector_id as i64));
                self.number(flag::CONNECTOR, Numbers::LineKey, Some(mark.line_key as i64));
            }
        }
        self.set(flag::REMOVED, line.removal == Some(Removal::Deleted));
        self.set(flag::MOVED, line.removal == Some(Removal::MovedToOtherUser));
        self.number(flag::ORDERED, Numbers::OrderedMs, line.ordered_ms);
        self.text(flag::PRODUCT, Texts::Product, line.product);
        self.set(flag::NO_PRODUCT_ID, line.lacks_product_id);
        self.number(flag::ORDER_SOURCE, Numbers::OrderSource, line.source.map(|source| source as i64));
        self.text(flag::STORE, Texts::Store, line.store);
        self.text(flag::ORDER_SESSION, Texts::Session, line.order_session);
        for ((flag, column), number) in super::MARK_COLUMNS.into_iter().zip(line.marks.to_numbers()) {
            self.number(flag, column, number);
        }
    }

    /// Writes the fields in which the impressions of a list can differ, and the flags.
    fn end_row(&mut self, row: &Impression<&'a str>, position: Option<u32>) {
        self.texts[Texts::Item as usize].push(row.item_id);
        self.numbers[Numbers::Seconds as usize].push(row.timestamp_ms.div_euclid(1_000));
        self.count(flag::MILLISECONDS, Numbers::Milliseconds, row.timestamp_ms.rem_euclid(1_000) as usize);
        self.numbers[Numbers::LogIndex as usize].push(row.sequence.log_index as i64);
        self.numbers[Numbers::Offset as usize].push(row.sequence.offset.into());
        self.number(flag::POSITION, Numbers::Position, position.map(Into::into));
        self.number(flag::IMPORT, Numbers::Import, row.import.map(Into::into));
        if let Some(mark) = row.browser {
            self.flags |= flag::BROWSER;
            self.set(flag::LISTED, mark.is_listed);
            self.set(flag::DISLIKE, mark.is_dislike);
            self.number(flag::ARRIVAL, Numbers::ArrivalMs, mark.arrival_ms);
        }
        self.numbers[Numbers::Flags as usize].push(std::mem::take(&mut self.flags));
        self.row_count += 1;
    }

    fn set(&mut self, flag: i64, is_set: bool) {
        if is_set {
            self.flags |= flag;
        }
    }

    fn number(&mut self, flag: i64, column: Numbers, number: Option<i64>) {
        if let Some(number) = number {
            self.flags |= flag;
            self.numbers[column as usize].push(number);
        }
    }

    /// Writes a number that is mostly zero.
    fn count(&mut self, flag: i64, column: Numbers, count: usize) {
        self.number(flag, column, (count > 0).then_some(count as i64));
    }

    fn text(&mut self, flag: i64, column: Texts, text: Option<&'a str>) {
        if let Some(text) = text {
            self.flags |= flag;
            self.texts[column as usize].push(text);
        }
    }

    /// Returns true if no record has been added.
    pub fn is_empty(&self) -> bool {
        self.row_count == 0
    }

    /// Returns the block.
    pub fn finish(mut self) -> Vec<u8> {
        let expected_bytes = 128 + 48 * self.row_count as usize;
        let mut bytes = Vec::with_capacity(expected_bytes);
        bytes.push(BLOCK_FORMAT);
        write_varint(&mut bytes, self.row_count);
        for (number, column) in (0..).zip(&mut self.numbers) {
            write_column(&mut bytes, number, column.finish());
        }
        let mut column_bytes = Vec::with_capacity(expected_bytes);
        let mut entry_bytes = Vec::with_capacity(expected_bytes);
        for (number, column) in (FIRST_TEXT_COLUMN..).zip(&mut self.texts) {
            column_bytes.clear();
            column.finish(&mut column_bytes, &mut entry_bytes);
            write_column(&mut bytes, number, &column_bytes);
        }
        bytes
    }
}

fn write_column(bytes: &mut Vec<u8>, number: u8, column: &[u8]) {
    if !column.is_empty() {
        bytes.push(number);
        write_part(bytes, column);
    }
}
