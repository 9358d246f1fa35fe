//! Reads items from tables with one line per property, such as `timestamp,itemid,property,value`. The newest value of
//! each property wins.
//!
//! An item's lines may be anywhere in the files, so they are grouped in memory. If they do not fit, the items are
//! partitioned by hash and the files are read once per partition.

use crate::columns::{self, ColumnMapping};
use crate::detection::ReadingPlan;
use crate::entities::{
    EntityBuilder, EntityReadOptions, EntityRow, EntityRowReader, EntitySource, EntityValues, RowLayout,
};
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::row::{RejectReason, SourceRow};
use crate::table::TableReader;
use crate::upload::MAX_UPLOAD_INDEX_BYTES;
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use docent_proto::v1::Item;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

/// The memory for the properties of one pass over the files.
const MAX_BUFFERED_BYTES: usize = 256 << 20;
/// Memory overhead per property, excluding its strings.
const ENTRY_BYTES: usize = 100;
/// Memory overhead per item, excluding its id: its place in the table, and the first node of its map.
const ITEM_BYTES: usize = 900;
/// The maximum memory of one item's properties. It is several times what a valid item can have.
const MAX_ITEM_BYTES: usize = 1 << 20;
/// A hash range is not split beyond this many bits.
const MAX_RANGE_BITS: u32 = 32;

/// Reads items from one or more property tables.
pub struct PropertyTableSource {
    tables: Vec<(InputFile, ColumnMapping)>,
    options: EntityReadOptions,
    hasher: RandomState,
    /// The hash ranges that still need a pass.
    pending_ranges: Vec<ItemHashRange>,
    /// The pass that is in progress, if any.
    pass: Option<TablePass>,
    /// The items of the last finished pass that have not been returned yet, with their ids.
    ready_items: std::vec::IntoIter<(String, ItemProperties)>,
    warnings: ImportWarnings,
    /// The properties that `--map` names and that no line has had yet.
    unseen_mapped_properties: BTreeSet<String>,
    max_buffered_bytes: usize,
}

/// Items whose hashes end in the same `bits` bits. The default is all items.
#[derive(Clone, Copy, Debug, Default)]
struct ItemHashRange {
    bits: u32,
    suffix: u64,
}

impl ItemHashRange {
    fn contains(self, hash: u64) -> bool {
        hash & ((1 << self.bits) - 1) == self.suffix
    }

    /// Narrows this range to one half, and returns the other half.
    fn split_off_half(&mut self) -> ItemHashRange {
        let other = ItemHashRange { bits: self.bits + 1, suffix: self.suffix | 1 << self.bits };
        self.bits += 1;
        other
    }
}

/// One pass over all files, which collects the items of one hash range.
struct TablePass {
    range: ItemHashRange,
    /// The index of the file being read.
    file_index: usize,
    records: TableReader,
    items: HashMap<String, ItemProperties>,
    buffered_bytes: usize,
}

/// The properties read so far for one item.
#[derive(Default)]
struct ItemProperties {
    /// The number of the item's first line.
    line: u64,
    /// The time and the text of each property's newest value.
    properties: BTreeMap<String, (Option<i64>, String)>,
    /// The memory of `properties`. Above [`MAX_ITEM_BYTES`] nothing is added, and the item is rejected.
    bytes: usize,
}

impl ItemProperties {
    /// Sets a property, unless it already has a newer value. Of two values with the same time, the later line wins.
    fn set(&mut self, property: &str, timestamp_ms: Option<i64>, text: &str) {
        let stored = self.properties.get(property);
        if self.bytes <= MAX_ITEM_BYTES && stored.is_none_or(|(stored_ms, _)| timestamp_ms >= *stored_ms) {
            self.bytes += text.len() + if stored.is_none() { ENTRY_BYTES + property.len() } else { 0 };
            let replaced = self.properties.insert(property.to_owned(), (timestamp_ms, text.to_owned()));
            self.bytes -= replaced.map_or(0, |(_, text)| text.len());
        }
    }
}

impl PropertyTableSource {
    /// Returns the column mapping if the file is a property table, and `None` otherwise.
    ///
    /// A file is one if `--map` names a `property` column, or if its only columns are item, property, value and
    /// optionally a timestamp.
    ///
    /// # Errors
    /// The file cannot be read, or a mapped column is not there.
    pub fn detect_columns(input: &InputFile, options: &EntityReadOptions) -> Result<Option<ColumnMapping>> {
        let mut dialect = options.dialect.clone();
        let item_map: Vec<_> = dialect.map.iter().filter(|mapped| !is_table_column(mapped)).cloned().collect();
        dialect.map.retain(is_table_column);
        let is_requested = dialect.map.iter().any(|(field, _)| field == "property");
        let required = ["item_id", "property", "value"];
        let columns = TableReader::open(input, &dialect, UploadFormat::Csv).and_then(|table| {
            ColumnMapping::from_header(input.name(), &table.names, &columns::PROPERTY_FIELDS, &required, &dialect.map)
        });
        match columns {
            Ok(table) if is_requested || table.unmapped_columns().is_empty() => {
                columns::check_map(&item_map, &columns::ITEM_FIELDS)?;
                Ok(Some(table))
            }
            Err(error) if is_requested => Err(error),
            _ => Ok(None),
        }
    }

    /// Creates a source that merges the items of all `tables`.
    pub fn open(tables: Vec<(InputFile, ColumnMapping)>, options: &EntityReadOptions) -> EntitySource<Item> {
        PropertyTableSource::new(tables, options.clone()).into_source()
    }

    fn into_source(self) -> EntitySource<Item> {
        let mut notes =
            Vec::from_iter(self.tables.iter().map(|(_, table)| columns::describe_mapping(&table.mapped_fields())));
        notes.dedup();
        notes.push(
            "each line holds one property: an item that occurs in several lines gets the newest value of each".into(),
        );
        let plan = ReadingPlan::from_map(&self.options.dialect.map);
        let builder = EntityBuilder::new(&self.options, &plan, self.warnings.clone());
        EntitySource::new(self.tables.iter().map(|(input, _)| input.clone()).collect(), Box::new(self), builder, notes)
    }

    fn new(tables: Vec<(InputFile, ColumnMapping)>, mut options: EntityReadOptions) -> PropertyTableSource {
        options.dialect.map.retain(|mapped| !is_table_column(mapped));
        let unseen_mapped_properties = options.dialect.map.iter().map(|(_, property)| property.clone()).collect();
        PropertyTableSource {
            tables,
            options,
            hasher: RandomState::new(),
            pending_ranges: vec![ItemHashRange::default()],
            pass: None,
            ready_items: Vec::new().into_iter(),
            warnings: ImportWarnings::default(),
            unseen_mapped_properties,
            max_buffered_bytes: MAX_BUFFERED_BYTES,
        }
    }

    fn open_records(&self, file_index: usize) -> Result<TableReader> {
        TableReader::open(&self.tables[file_index].0, &self.options.dialect, UploadFormat::Csv)
    }

    /// Returns the next record of the pass, moving on to the next file at the end of one.
    fn next_record(&self, pass: &mut TablePass) -> Result<Option<SourceRow<Vec<String>>>> {
        loop {
            if let Some(row) = pass.records.next_row()? {
                return Ok(Some(row));
            }
            if pass.file_index + 1 == self.tables.len() {
                return Ok(None);
            }
            pass.file_index += 1;
            pass.records = self.open_records(pass.file_index)?;
        }
    }

    /// Buffers a line's property if its item belongs to this pass. If the buffer is full, defers half of the items to
    /// a later pass.
    fn buffer_line(&mut self, pass: &mut TablePass, line: u64, cells: &[String]) -> Result<(), RejectReason> {
        let (_, table) = &self.tables[pass.file_index];
        let time =
            table.cell(cells, "timestamp").map_or(Ok(None), |text| self.options.timestamp_parser.parse_if_set(text));
        let timestamp_ms = time.map_err(|message| RejectReason::for_field("timestamp", message))?;
        let required = |field| table.cell(cells, field).ok_or_else(|| RejectReason::for_field(field, "is empty"));
        let (item_id, property) = (required("item_id")?, required("property")?);
        self.unseen_mapped_properties.remove(property);
        if !pass.range.contains(self.hasher.hash_one(item_id)) {
            return Ok(());
        }
        let properties = pass.items.entry(item_id.to_owned()).or_insert_with(|| {
            pass.buffered_bytes += ITEM_BYTES + item_id.len();
            ItemProperties { line, ..ItemProperties::default() }
        });
        pass.buffered_bytes -= properties.bytes;
        properties.set(property, timestamp_ms, table.cell(cells, "value").unwrap_or_default());
        pass.buffered_bytes += properties.bytes;

        let can_split = pass.items.len() > 1 && pass.range.bits < MAX_RANGE_BITS;
        if pass.buffered_bytes > self.max_buffered_bytes && can_split {
            self.pending_ranges.push(pass.range.split_off_half());
            pass.items.retain(|id, _| pass.range.contains(self.hasher.hash_one(id)));
            pass.buffered_bytes = pass.items.iter().map(|(id, item)| ITEM_BYTES + id.len() + item.bytes).sum();
        }
        Ok(())
    }

    /// Returns the pass in progress, or starts the next one. Returns `None` when all hash ranges are done.
    fn take_or_start_pass(&mut self) -> Result<Option<TablePass>> {
        if let Some(pass) = self.pass.take() {
            return Ok(Some(pass));
        }
        let Some(range) = self.pending_ranges.pop() else { return Ok(None) };
        let records = self.open_records(0)?;
        Ok(Some(TablePass { range, file_index: 0, records, items: HashMap::new(), buffered_bytes: 0 }))
    }

    /// Queues the items of a pass that has read all files, in the order of their first lines.
    fn finish_pass(&mut self, pass: TablePass) {
        for property in std::mem::take(&mut self.unseen_mapped_properties) {
            self.warnings.record(format!("--map names the property {property:?}, and no line has it"));
        }
        let mut items: Vec<_> = pass.items.into_iter().collect();
        items.sort_unstable_by_key(|(_, properties)| properties.line);
        self.ready_items = items.into_iter();
    }

    /// Builds an item by treating its properties as the columns of a single row.
    fn build_item(&self, id: String, properties: ItemProperties) -> Result<EntityValues, RejectReason> {
        if properties.bytes > MAX_ITEM_BYTES {
            return Err(RejectReason::for_line(format!("the item's properties take more than {MAX_ITEM_BYTES} bytes")));
        }
        let (names, fields): (Vec<String>, Vec<String>) =
            properties.properties.into_iter().map(|(name, (_, text))| (name, text)).unzip();
        let map: Vec<_> = self.options.dialect.map.iter().filter(|(_, name)| names.contains(name)).cloned().collect();
        let columns = ColumnMapping::from_header("", &names, &columns::ITEM_FIELDS, &[], &map)
            .map_err(|error| RejectReason::for_line(error.to_string()))?;
        let mut values = RowLayout::new(columns, &mut Vec::new()).read(fields)?;
        values.fields.insert("item_id".to_owned(), id.into());
        Ok(values)
    }
}

impl EntityRowReader for PropertyTableSource {
    fn next_row(&mut self) -> Result<Option<EntityRow>> {
        loop {
            if let Some((id, properties)) = self.ready_items.next() {
                return Ok(Some(EntityRow::new(properties.line, self.build_item(id, properties))));
            }
            let Some(mut pass) = self.take_or_start_pass()? else { return Ok(None) };
            let Some(SourceRow { line, record }) = self.next_record(&mut pass)? else {
                self.finish_pass(pass);
                continue;
            };
            let result = record.and_then(|cells| self.buffer_line(&mut pass, line, &cells));
            // Several passes yield the items in a random order, in which an upload could not be continued.
            if pass.buffered_bytes > MAX_UPLOAD_INDEX_BYTES && self.tables[pass.file_index].0.is_uploaded() {
                let message = format!("the items take more than {} MiB of memory", MAX_UPLOAD_INDEX_BYTES >> 20);
                return Err(IngestError::unreadable(message).with_hint("import the file with `docent import`"));
            }
            // Every pass sees the bad lines, so only the first pass reports them.
            let is_first_pass = self.pass.insert(pass).range.suffix == 0;
            if let (Err(reason), true) = (result, is_first_pass) {
                return Ok(Some(EntityRow::new(line, Err(reason))));
            }
        }
    }
}

/// Returns true if a `--map` pair names a column of the table, as opposed to a field of its items.
fn is_table_column((field, _): &(String, String)) -> bool {
    columns::PROPERTY_FIELDS.iter().any(|(name, _)| name == field)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{owned_pairs, read_entities, temp_input};

    /// Opens a file as a property table. The source is `None` if the file is not one.
    fn open_table(text: &str, map: &[(&str, &str)]) -> (tempfile::TempDir, Option<PropertyTableSource>) {
        let (dir, input) = temp_input(text);
        let mut options = EntityReadOptions::default();
        options.dialect.map = owned_pairs(map);
        let columns = PropertyTableSource::detect_columns(&input, &options).unwrap();
        let source = columns.map(|columns| PropertyTableSource::new(vec![(input, columns)], options));
        (dir, source)
    }

    #[test]
    fn the_properties_of_one_item_are_bounded() {
        let lines: String = (0..MAX_ITEM_BYTES / ENTRY_BYTES).map(|number| format!("big,p{number},1\n")).collect();
        let (_dir, source) = open_table(&format!("item,property,value\n{lines}small,p,1\n"), &[]);
        let rows = read_entities(source.unwrap().into_source());
        assert!(rows[0].record.as_ref().unwrap_err().message.contains("properties take more than"));
        assert!(rows[1].record.is_ok());
    }

    #[test]
    fn an_item_has_the_newest_value_of_each_property() {
        let text = "timestamp,itemid,property,value\n1435460400000,g1,available,0\n1433041200000,g1,available,1\n\
                    1433041200000,g1,categoryid,209\n1433041200000,,x,1\n1433041200000,g2,title,Lamp\n";
        let (_dir, source) = open_table(text, &[("categories", "categoryid")]);
        let rows = read_entities(source.unwrap().into_source());
        assert_eq!(rows[0].record.as_ref().unwrap_err().field.as_deref(), Some("item_id"));
        let items: Vec<&Item> = rows[1..].iter().map(|row| row.record.as_ref().unwrap()).collect();
        assert_eq!(items[0].item_id, "g1");
        assert_eq!(items[0].categories, ["209"]);
        assert_eq!(items[0].attributes["available"], "0");
        assert_eq!(items[1].item_id, "g2");
        assert_eq!(items[1].title, "Lamp");
        assert_eq!(rows[2].line, 6);
    }

    #[test]
    fn a_table_with_other_columns_is_not_a_property_table() {
        for text in ["id,property,value,city\n1,house,100000,Bonn\n", "id,title\n1,Lamp\n"] {
            let (_dir, source) = open_table(text, &[]);
            assert!(source.is_none(), "{text}");
        }
    }

    #[test]
    fn a_table_that_does_not_fit_is_read_in_parts() {
        let lines = (0..300).map(|n| format!("i{},p{},{n}\n", n % 100, n / 100));
        let text = format!("item,property,value\n{}", lines.collect::<String>());
        let (_dir, source) = open_table(&text, &[]);
        let rows =
            read_entities(PropertyTableSource { max_buffered_bytes: 10 * ITEM_BYTES, ..source.unwrap() }.into_source());
        assert_eq!(rows.len(), 100);
        assert!(rows.iter().all(|row| row.record.as_ref().unwrap().attributes.len() == 3));
        let ids: BTreeSet<&str> = rows.iter().map(|row| row.record.as_ref().unwrap().item_id.as_str()).collect();
        assert_eq!(ids.len(), 100);
    }
}
