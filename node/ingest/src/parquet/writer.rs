//! Writes records as the rows of a Parquet file, in row groups of bounded size.
//!
//! Lists and maps have the three-level layout of `LogicalTypes.md` of the Parquet format, which every current reader
//! expects.

use bytes::Bytes;
use parquet::basic::{Compression, Type as PhysicalType, ZstdLevel};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;
use parquet::schema::types::{ColumnPath, Type, TypePtr};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;

/// A row group is held in memory until it has reached either limit.
const MAX_GROUP_ROWS: usize = 1 << 17;
const MAX_GROUP_BYTES: usize = 64 << 20;

/// A column's type, and the function that takes its value from a record of type `R`. `None` is written as null.
pub enum ColumnValue<R> {
    Text(fn(&R) -> Option<&str>),
    Integer(fn(&R) -> Option<i64>),
    Float(fn(&R) -> Option<f32>),
    /// The number at this index of a list, for columns that are known only at run time.
    FloatAt(fn(&R) -> &[f32], usize),
    Flag(fn(&R) -> Option<bool>),
    /// A point in time, given in milliseconds since 1970.
    Timestamp(fn(&R) -> Option<i64>),
    TextList(fn(&R) -> &[String]),
    FloatList(fn(&R) -> &[f32]),
    TextMap(fn(&R) -> &BTreeMap<String, String>),
    Struct(Vec<Column<R>>),
}

/// A column of a table of records of type `R`.
pub struct Column<R> {
    name: String,
    value: ColumnValue<R>,
    is_unique: bool,
}

impl<R> Column<R> {
    /// Creates a column. Its name may have only letters, digits and underscores, except with
    /// [`ColumnValue::FloatAt`].
    pub fn new(name: &str, value: ColumnValue<R>) -> Column<R> {
        Column { name: name.to_owned(), value, is_unique: false }
    }

    /// Marks a column whose values hardly repeat, so that no time is spent on a dictionary or on statistics for it.
    #[must_use]
    pub fn unique(self) -> Column<R> {
        Column { is_unique: true, ..self }
    }

    fn schema_field(&self) -> Result<TypePtr, ParquetError> {
        // The text syntax cannot quote a name.
        if let ColumnValue::FloatAt(..) = self.value {
            return Type::primitive_type_builder(&self.name, PhysicalType::FLOAT).build().map(Arc::new);
        }
        let message = parse_message_type(&format!("message column {{ {} }}", self.declaration()))?;
        Ok(message.get_fields()[0].clone())
    }

    /// Returns the column's declaration in the text syntax of Parquet schemas.
    fn declaration(&self) -> String {
        let name = &self.name;
        match &self.value {
            ColumnValue::Text(_) => format!("optional binary {name} (STRING);"),
            ColumnValue::Integer(_) => format!("optional int64 {name};"),
            ColumnValue::Float(_) | ColumnValue::FloatAt(..) => format!("optional float {name};"),
            ColumnValue::Flag(_) => format!("optional boolean {name};"),
            ColumnValue::Timestamp(_) => format!("optional int64 {name} (TIMESTAMP(MILLIS,true));"),
            ColumnValue::TextList(_) => {
                format!(
                    "required group {name} (LIST) {{ repeated group list {{ required binary element (STRING); }} }}"
                )
            }
            ColumnValue::FloatList(_) => {
                format!("required group {name} (LIST) {{ repeated group list {{ required float element; }} }}")
            }
            ColumnValue::TextMap(_) => {
                let entry = "required binary key (STRING); required binary value (STRING);";
                format!("required group {name} (MAP) {{ repeated group key_value {{ {entry} }} }}")
            }
            ColumnValue::Struct(fields) => {
                format!("required group {name} {{ {} }}", fields.iter().map(Column::declaration).collect::<String>())
            }
        }
    }

    /// Adds the record's value to the leaf columns from `first_leaf` on, and returns the index of the next leaf.
    fn append(&self, record: &R, leaves: &mut [LeafBuffer], first_leaf: usize) -> usize {
        let leaf = &mut leaves[first_leaf];
        match &self.value {
            ColumnValue::Text(get) => leaf.push_optional(get(record).map(LeafValue::Text)),
            ColumnValue::Integer(get) | ColumnValue::Timestamp(get) => {
                leaf.push_optional(get(record).map(LeafValue::Integer));
            }
            ColumnValue::Float(get) => leaf.push_optional(get(record).map(LeafValue::Float)),
            ColumnValue::FloatAt(get, index) => {
                leaf.push_optional(get(record).get(*index).copied().map(LeafValue::Float));
            }
            ColumnValue::Flag(get) => leaf.push_optional(get(record).map(LeafValue::Flag)),
            ColumnValue::TextList(get) => leaf.push_list(get(record).iter().map(|text| LeafValue::Text(text))),
            ColumnValue::FloatList(get) => leaf.push_list(get(record).iter().copied().map(LeafValue::Float)),
            ColumnValue::TextMap(get) => {
                leaf.push_list(get(record).keys().map(|key| LeafValue::Text(key)));
                leaves[first_leaf + 1].push_list(get(record).values().map(|text| LeafValue::Text(text)));
                return first_leaf + 2;
            }
            ColumnValue::Struct(fields) => return append_all(fields, record, leaves, first_leaf),
        }
        first_leaf + 1
    }
}

fn append_all<R>(columns: &[Column<R>], record: &R, leaves: &mut [LeafBuffer], first_leaf: usize) -> usize {
    let mut next_leaf = first_leaf;
    for column in columns {
        next_leaf = column.append(record, leaves, next_leaf);
    }
    next_leaf
}

enum LeafValue<'a> {
    Text(&'a str),
    Integer(i64),
    Float(f32),
    Flag(bool),
}

/// One leaf column of the current row group. Only the values of the column's own type are used.
///
/// Every leaf is either optional or in one list, so its levels are 0 or 1.
#[derive(Default)]
struct LeafBuffer {
    /// All texts, one after the other, and the offset at which each ends.
    text_bytes: Vec<u8>,
    text_ends: Vec<usize>,
    integers: Vec<i64>,
    floats: Vec<f32>,
    flags: Vec<bool>,
    definition_levels: Vec<i16>,
    repetition_levels: Vec<i16>,
    /// The approximate memory of the values and levels.
    bytes: usize,
}

impl LeafBuffer {
    fn push_optional(&mut self, value: Option<LeafValue<'_>>) {
        self.definition_levels.push(value.is_some().into());
        self.bytes += size_of::<i64>();
        match value {
            Some(LeafValue::Text(text)) => {
                self.bytes += size_of::<ByteArray>() + text.len();
                self.text_bytes.extend_from_slice(text.as_bytes());
                self.text_ends.push(self.text_bytes.len());
            }
            Some(LeafValue::Integer(integer)) => self.integers.push(integer),
            Some(LeafValue::Float(float)) => self.floats.push(float),
            Some(LeafValue::Flag(flag)) => self.flags.push(flag),
            None => {}
        }
    }

    fn push_list<'a>(&mut self, mut values: impl Iterator<Item = LeafValue<'a>>) {
        // Repetition level 0 begins a row. An empty list is one level without a value.
        self.repetition_levels.push(0);
        self.push_optional(values.next());
        for value in values {
            self.repetition_levels.push(1);
            self.push_optional(Some(value));
        }
    }

    fn write_to(self, column: &mut ColumnWriter<'_>) -> Result<usize, ParquetError> {
        let definitions = Some(self.definition_levels.as_slice());
        let repetitions = Some(self.repetition_levels.as_slice()).filter(|levels| !levels.is_empty());
        match column {
            ColumnWriter::ByteArrayColumnWriter(column) => {
                let bytes = Bytes::from(self.text_bytes);
                let starts = std::iter::once(&0).chain(&self.text_ends);
                let texts = starts.zip(&self.text_ends).map(|(start, end)| ByteArray::from(bytes.slice(*start..*end)));
                column.write_batch(&texts.collect::<Vec<_>>(), definitions, repetitions)
            }
            ColumnWriter::Int64ColumnWriter(column) => column.write_batch(&self.integers, definitions, repetitions),
            ColumnWriter::FloatColumnWriter(column) => column.write_batch(&self.floats, definitions, repetitions),
            ColumnWriter::BoolColumnWriter(column) => column.write_batch(&self.flags, definitions, repetitions),
            _ => Err(ParquetError::General("a column has a type that is never declared".to_owned())),
        }
    }
}

/// Writes records of type `R` as a Parquet file with zstd compression. The file is valid only after
/// [`ParquetWriter::finish`]. Every error is one of the output.
pub struct ParquetWriter<'a, R> {
    columns: Vec<Column<R>>,
    writer: SerializedFileWriter<&'a mut (dyn Write + Send)>,
    leaves: Vec<LeafBuffer>,
    buffered_rows: usize,
}

impl<'a, R> ParquetWriter<'a, R> {
    pub fn new(out: &'a mut (dyn Write + Send), columns: Vec<Column<R>>) -> io::Result<ParquetWriter<'a, R>> {
        let fields = columns.iter().map(Column::schema_field).collect::<Result<_, _>>().map_err(to_io_error)?;
        let mut properties = WriterProperties::builder().set_compression(Compression::ZSTD(ZstdLevel::default()));
        for column in columns.iter().filter(|column| column.is_unique) {
            let path = ColumnPath::from(column.name.as_str());
            properties = properties
                .set_column_dictionary_enabled(path.clone(), false)
                .set_column_statistics_enabled(path, EnabledStatistics::None);
        }
        let schema = Type::group_type_builder("docent").with_fields(fields).build().map_err(to_io_error)?;
        let writer = SerializedFileWriter::new(out, schema.into(), properties.build().into()).map_err(to_io_error)?;
        let leaves = writer.schema_descr().columns().iter().map(|_| LeafBuffer::default()).collect();
        Ok(ParquetWriter { columns, writer, leaves, buffered_rows: 0 })
    }

    pub fn write(&mut self, record: &R) -> io::Result<()> {
        append_all(&self.columns, record, &mut self.leaves, 0);
        self.buffered_rows += 1;
        let buffered_bytes: usize = self.leaves.iter().map(|leaf| leaf.bytes).sum();
        if self.buffered_rows >= MAX_GROUP_ROWS || buffered_bytes >= MAX_GROUP_BYTES {
            self.write_group().map_err(to_io_error)?;
        }
        Ok(())
    }

    /// Writes the last row group and the footer.
    pub fn finish(mut self) -> io::Result<()> {
        if self.buffered_rows > 0 {
            self.write_group().map_err(to_io_error)?;
        }
        self.writer.close().map(drop).map_err(to_io_error)
    }

    fn write_group(&mut self) -> Result<(), ParquetError> {
        let mut group = self.writer.next_row_group()?;
        for leaf in &mut self.leaves {
            let Some(mut column) = group.next_column()? else { break };
            std::mem::take(leaf).write_to(column.untyped())?;
            column.close()?;
        }
        self.buffered_rows = 0;
        group.close().map(drop)
    }
}

fn to_io_error(error: ParquetError) -> io::Error {
    match error {
        ParquetError::External(cause) => io::Error::other(cause),
        other => io::Error::other(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parquet::file::reader::{FileReader, SerializedFileReader};

    fn row_group_sizes(text: &str, count: usize) -> Vec<i64> {
        let mut bytes = Vec::new();
        let columns = vec![Column::new("text", ColumnValue::<String>::Text(|text| Some(text)))];
        let mut writer = ParquetWriter::new(&mut bytes, columns).unwrap();
        let record = text.to_owned();
        (0..count).for_each(|_| writer.write(&record).unwrap());
        writer.finish().unwrap();
        let reader = SerializedFileReader::new(bytes::Bytes::from(bytes)).unwrap();
        reader.metadata().row_groups().iter().map(|group| group.num_rows()).collect()
    }

    #[test]
    fn a_row_group_is_bounded_in_rows_and_in_bytes() {
        assert_eq!(row_group_sizes("x", 0), [0; 0]);
        assert_eq!(row_group_sizes("x", MAX_GROUP_ROWS + 1), [MAX_GROUP_ROWS as i64, 1]);
        assert_eq!(row_group_sizes(&"x".repeat(MAX_GROUP_BYTES / 4), 5), [4, 1]);
    }
}
