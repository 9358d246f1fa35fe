//! Items of a table with a line a property, such as `timestamp,itemid,property,value`: an item has the newest value of each.

use crate::failure::{Failure, Result};
use crate::import::columns::{self, Columns};
use crate::import::file::Input;
use crate::import::records::{self, Record, Records};
use crate::import::remarks::Remarks;
use crate::import::row::{Reason, Row, Source, Update};
use crate::import::things::{self, Reading, TableRow};
use docent_proto::v1::Item;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

/// Bytes of properties that are held at a time. Of a larger table the items are read in parts, and the file once for each.
const HELD_BYTES_MAX: usize = 256 << 20;
/// Memory overhead per property, excluding its strings.
const ENTRY_BYTES: usize = 100;
/// Memory overhead per item, excluding its id: its place in the table, and the first node of its map.
const ITEM_BYTES: usize = 900;
/// Bytes of one item's properties, several times what a valid item can have.
const ITEM_BYTES_MAX: usize = 1 << 20;

/// Items of one or several files.
pub struct Properties {
    name: String,
    tables: Vec<(Input, Columns)>,
    reading: Reading,
    hasher: RandomState,
    /// Parts of the items that wait for their turn.
    parts: Vec<Part>,
    pass: Option<Pass>,
    gathered: std::vec::IntoIter<(String, Gathered)>,
    remarks: Remarks,
    /// Properties that `--map` names and that did not come yet.
    awaited: BTreeSet<String>,
    held_bytes_max: usize,
}

/// Items whose hashes end in the same `bits` bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Part {
    bits: u32,
    end: u64,
}

impl Part {
    const ALL: Part = Part { bits: 0, end: 0 };

    fn has(self, hash: u64) -> bool {
        hash & ((1 << self.bits) - 1) == self.end
    }

    /// Keeps one half, and gives the other.
    fn halve(&mut self) -> Part {
        let other = Part { bits: self.bits + 1, end: self.end | 1 << self.bits };
        self.bits += 1;
        other
    }
}

/// One reading of the files.
struct Pass {
    part: Part,
    /// The index of the file being read.
    file: usize,
    records: Records,
    items: HashMap<String, Gathered>,
    held_bytes: usize,
}

/// The properties read so far for one item.
struct Gathered {
    /// The first of them.
    line: u64,
    /// By name: when it was said, if there is a time, and the value.
    properties: BTreeMap<String, (Option<i64>, String)>,
    /// The memory of `properties`.
    bytes: usize,
    /// Set once `bytes` has exceeded [`ITEM_BYTES_MAX`]. The properties are then dropped, and the item is rejected.
    is_too_large: bool,
}

impl Gathered {
    /// Keeps the newest value of a property.
    fn set(&mut self, property: String, at: Option<i64>, value: String) {
        match self.properties.entry(property) {
            Entry::Vacant(entry) => {
                self.bytes += ENTRY_BYTES + entry.key().len() + value.len();
                entry.insert((at, value));
            }
            Entry::Occupied(mut last) if at >= last.get().0 => {
                self.bytes = self.bytes + value.len() - last.get().1.len();
                last.insert((at, value));
            }
            Entry::Occupied(_) => {}
        }
        self.is_too_large |= self.bytes > ITEM_BYTES_MAX;
        if self.is_too_large {
            self.properties.clear();
            self.bytes = 0;
        }
    }
}

/// One line: item, property, time and value.
type Said = (String, String, Option<i64>, String);

impl Properties {
    /// The columns of a table that has nothing but items, names of properties, values and perhaps times, by its header or by `--map`; nothing for
    /// others.
    ///
    /// # Errors
    /// The file cannot be read, or a mapped column is not there.
    pub fn columns(input: &Input, reading: &Reading) -> Result<Option<Columns>> {
        let mut dialect = reading.dialect.clone();
        let of_items: Vec<_> = dialect.map.iter().filter(|mapped| !is_of_table(mapped)).cloned().collect();
        dialect.map.retain(is_of_table);
        let is_asked_for = dialect.map.iter().any(|(field, _)| field == "property");
        let mut records = dialect.records(input)?;
        match dialect.columns(input, &mut records, &columns::PROPERTY, &columns::PROPERTY_REQUIRED) {
            Ok(table) if is_asked_for || table.others().is_empty() => {
                columns::check_map(&of_items, &columns::ITEM)?;
                Ok(Some(table))
            }
            Err(failure) if is_asked_for => Err(failure),
            _ => Ok(None),
        }
    }

    /// The items of all these tables together.
    pub fn new(tables: Vec<(Input, Columns)>, mut reading: Reading) -> Properties {
        reading.dialect.map.retain(|mapped| !is_of_table(mapped));
        let awaited = reading.dialect.map.iter().map(|(_, property)| property.clone()).collect();
        Properties {
            name: tables.iter().map(|(input, _)| input.name()).collect::<Vec<_>>().join(", "),
            tables,
            reading,
            hasher: RandomState::new(),
            parts: vec![Part::ALL],
            pass: None,
            gathered: Vec::new().into_iter(),
            remarks: Remarks::default(),
            awaited,
            held_bytes_max: HELD_BYTES_MAX,
        }
    }

    fn records(&self, file: usize) -> Result<Records> {
        let (input, _) = &self.tables[file];
        let mut records = self.reading.dialect.records(input)?;
        if self.reading.dialect.has_header {
            records::header(&mut records, input.name())?;
        }
        Ok(records)
    }

    /// The next line of all files.
    fn next_record(&self, pass: &mut Pass) -> Result<Option<Record>> {
        loop {
            let unreadable = |error| Failure::failed(format!("cannot read {}: {error}", self.name));
            if let Some(record) = pass.records.next_record().map_err(unreadable)? {
                return Ok(Some(record));
            }
            if pass.file + 1 == self.tables.len() {
                return Ok(None);
            }
            pass.file += 1;
            pass.records = self.records(pass.file)?;
        }
    }

    fn said(&self, file: usize, fields: &[String]) -> Result<Said, Reason> {
        let (_, table) = &self.tables[file];
        let text = |field: &str| table.get(fields, field).unwrap_or_default().to_owned();
        let at = match table.get(fields, "timestamp") {
            None => None,
            Some(text) => Some(self.reading.times.parse(text).map_err(|why| Reason::of("timestamp", why))?),
        };
        let (item, property) = (text("item_id"), text("property"));
        match (item.is_empty(), property.is_empty()) {
            (true, _) => Err(Reason::of("item_id", "is empty")),
            (_, true) => Err(Reason::of("property", "is empty")),
            _ => Ok((item, property, at, text("value"))),
        }
    }

    /// Takes in what a line says, and puts half of the items off where there is no room.
    fn gather(&mut self, pass: &mut Pass, line: u64, (item, property, at, value): Said) {
        if !pass.part.has(self.hasher.hash_one(&item)) {
            return;
        }
        if !pass.items.contains_key(&item) {
            pass.held_bytes += ITEM_BYTES + item.len();
        }
        let new = || Gathered { line, properties: BTreeMap::new(), bytes: 0, is_too_large: false };
        let known = pass.items.entry(item).or_insert_with(new);
        pass.held_bytes -= known.bytes;
        known.set(property, at, value);
        pass.held_bytes += known.bytes;
        if pass.held_bytes > self.held_bytes_max && pass.items.len() > 1 && pass.part.bits < 32 {
            self.parts.push(pass.part.halve());
            pass.items.retain(|item, _| pass.part.has(self.hasher.hash_one(item)));
            pass.held_bytes = pass.items.iter().map(|(id, item)| ITEM_BYTES + id.len() + item.bytes).sum();
        }
    }

    /// An item as if it stood in a line of its own, with its properties for columns.
    fn item(&self, id: String, gathered: Gathered) -> Result<Update<Item>, Reason> {
        if gathered.is_too_large {
            return Err(Reason::of_line(format!("the item's properties take more than {ITEM_BYTES_MAX} bytes")));
        }
        let (names, fields): (Vec<String>, Vec<String>) =
            gathered.properties.into_iter().map(|(name, (_, value))| (name, value)).unzip();
        let map: Vec<_> = self.reading.dialect.map.iter().filter(|(_, name)| names.contains(name)).cloned().collect();
        let columns = Columns::of_header(&self.name, &names, &columns::ITEM, &[], &map)
            .map_err(|failure| Reason::of_line(failure.to_string()))?;
        let others = &columns.others();
        let row =
            TableRow { columns: &columns, others, fields: &fields, times: &self.reading.times, remarks: &self.remarks };
        let mut update = things::item_of_record(&row)?;
        update.record.item_id = id;
        update.check_removals()?;
        let (_, remark) = things::item_id(&update.record)?;
        remark.into_iter().for_each(|remark| self.remarks.note(remark));
        Ok(update)
    }
}

impl Source for Properties {
    type Record = Update<Item>;

    fn name(&self) -> &str {
        &self.name
    }

    fn total(&self) -> u64 {
        self.tables.iter().map(|(input, _)| input.bytes()).sum()
    }

    fn position(&self) -> u64 {
        self.tables.iter().map(|(input, _)| input.position()).sum()
    }

    fn plan(&self) -> Vec<String> {
        let columns =
            self.tables.iter().map(|(input, table)| format!("{}: {}", input.name(), columns::tell(&table.fields())));
        let name = &self.name;
        let told = format!(
            "{name}: a line is one property: an item that stands in several lines has the newest value of each"
        );
        columns.chain([told]).collect()
    }

    fn remarks(&self) -> Remarks {
        self.remarks.clone()
    }

    fn next_row(&mut self) -> Result<Option<Row<Update<Item>>>> {
        loop {
            if let Some((id, gathered)) = self.gathered.next() {
                return Ok(Some(Row { line: gathered.line, record: self.item(id, gathered) }));
            }
            let mut pass = match self.pass.take() {
                Some(pass) => pass,
                None => match self.parts.pop() {
                    Some(part) => {
                        Pass { part, file: 0, records: self.records(0)?, items: HashMap::new(), held_bytes: 0 }
                    }
                    None => return Ok(None),
                },
            };
            let Some(Record { line, fields }) = self.next_record(&mut pass)? else {
                for property in std::mem::take(&mut self.awaited) {
                    self.remarks.note(format!("--map names the property {property:?}, and no line has it"));
                }
                let mut items: Vec<_> = pass.items.into_iter().collect();
                items.sort_unstable_by_key(|(_, gathered)| gathered.line);
                self.gathered = items.into_iter();
                continue;
            };
            // The first part is the one whose bits are all 0: it tells of bad lines, for all.
            let is_first = pass.part.end == 0;
            let refused = match fields.and_then(|fields| self.said(pass.file, &fields)) {
                Ok(said) => {
                    self.awaited.remove(&said.1);
                    self.gather(&mut pass, line, said);
                    None
                }
                Err(reason) => is_first.then_some(Row { line, record: Err(reason) }),
            };
            self.pass = Some(pass);
            if refused.is_some() {
                return Ok(refused);
            }
        }
    }
}

/// Whether a pair of `--map` names a column of the table, and no field of its items.
fn is_of_table((field, _): &(String, String)) -> bool {
    columns::PROPERTY.iter().any(|(name, _)| name == field)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(text: &str, map: &[(&str, &str)]) -> (tempfile::TempDir, Option<Properties>) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("properties.csv");
        std::fs::write(&path, text).unwrap();
        let mut reading = Reading::default();
        reading.dialect.map = map.iter().map(|(field, name)| ((*field).to_owned(), (*name).to_owned())).collect();
        let input = Input::open(&path).unwrap();
        let table = Properties::columns(&input, &reading).unwrap();
        let opened = table.map(|table| Properties::new(vec![(input, table)], reading));
        (dir, opened)
    }

    fn all(mut properties: Properties) -> Vec<Row<Item>> {
        let rows = std::iter::from_fn(|| properties.next_row().unwrap());
        rows.map(|Row { line, record }| Row { line, record: record.map(|update| update.record) }).collect()
    }

    #[test]
    fn one_item_cannot_gather_properties_without_end() {
        let lines: String = (0..ITEM_BYTES_MAX / ENTRY_BYTES).map(|number| format!("big,p{number},1\n")).collect();
        let (_dir, properties) = open(&format!("item,property,value\n{lines}small,p,1\n"), &[]);
        let rows = all(properties.unwrap());
        assert!(rows[0].record.as_ref().unwrap_err().message.contains("properties take more than"));
        assert!(rows[1].record.is_ok());
    }

    #[test]
    fn an_item_has_the_newest_value_of_each_property() {
        let text = "timestamp,itemid,property,value\n1435460400000,g1,available,0\n1433041200000,g1,available,1\n\
                    1433041200000,g1,categoryid,209\n1433041200000,,x,1\n1433041200000,g2,title,Lamp\n";
        let (_dir, properties) = open(text, &[("categories", "categoryid")]);
        let rows = all(properties.unwrap());
        assert_eq!(rows[0].record.as_ref().unwrap_err().field.as_deref(), Some("item_id"));
        let items: Vec<&Item> = rows[1..].iter().map(|row| row.record.as_ref().unwrap()).collect();
        assert_eq!(
            (&*items[0].item_id, &*items[0].categories, &*items[0].attributes["available"]),
            ("g1", &["209".to_owned()][..], "0")
        );
        assert_eq!((&*items[1].item_id, &*items[1].title, rows[2].line), ("g2", "Lamp", 6));
    }

    #[test]
    fn a_table_with_other_columns_has_a_line_an_item() {
        assert!(open("id,property,value,city\n1,house,100000,Bonn\n", &[]).1.is_none());
        assert!(open("id,title\n1,Lamp\n", &[]).1.is_none());
    }

    #[test]
    fn a_table_that_does_not_fit_is_read_in_parts() {
        let lines = (0..300).map(|n| format!("i{},p{},{n}\n", n % 100, n / 100));
        let text = format!("item,property,value\n{}", lines.collect::<String>());
        let (_dir, properties) = open(&text, &[]);
        let rows = all(Properties { held_bytes_max: 10 * ITEM_BYTES, ..properties.unwrap() });
        let mut ids: Vec<&str> = rows.iter().map(|row| &*row.record.as_ref().unwrap().item_id).collect();
        assert!(rows.iter().all(|row| row.record.as_ref().unwrap().attributes.len() == 3));
        ids.sort_unstable();
        ids.dedup();
        assert_eq!((ids.len(), rows.len()), (100, 100));
    }
}
