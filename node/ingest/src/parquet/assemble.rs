//! Assembles rows from the values and levels of their columns (Melnik et al., "Dremel", 2010, section 4).
//!
//! Lists and maps follow `LogicalTypes.md` of the Parquet format, including its rules for files of older writers.

use super::values::{self, ValueKind};
use super::{RowResult, RowTooLarge};
use crate::json::JsonObject;
use parquet::basic::{ConvertedType, LogicalType, Repetition};
use parquet::column::page::PageReader;
use parquet::column::reader::{ColumnReader, ColumnReaderImpl, get_column_reader};
use parquet::data_type::{AsBytes, DataType};
use parquet::errors::ParquetError;
use parquet::schema::types::{ColumnDescPtr, Type};
use serde_json::Value;
use std::collections::VecDeque;
use std::ops::Range;

/// The memory that one decoded row may take. A dictionary lets a tiny file repeat a long text any number of times.
pub(super) const MAX_ROW_BYTES: usize = 32 << 20;
/// The approximate memory of a JSON value, and of a JSON object, without their texts.
const VALUE_BYTES: usize = 64;
const OBJECT_BYTES: usize = 640;
const MAX_COLUMNS: usize = 10_000;
const MAX_NESTING: usize = 32;
/// A column's buffers are shrunk to this many values after a long row.
const BUFFER_VALUES: usize = 256;
/// The most values of a column that are converted ahead of their rows, and the longest such value. No row's budget
/// covers them yet.
const MAX_VALUES_AHEAD: usize = 32;
const MAX_AHEAD_VALUE_BYTES: usize = 128;

/// The memory that the current row has taken so far.
#[derive(Default)]
struct RowBudget {
    used_bytes: usize,
}

impl RowBudget {
    /// Adds to the row's memory. Returns false once the row is too large.
    fn spend(&mut self, bytes: usize) -> bool {
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        !self.is_exceeded()
    }

    fn is_exceeded(&self) -> bool {
        self.used_bytes > MAX_ROW_BYTES
    }
}

/// One column's part of the current row. Levels are empty where the column's maximum level is 0.
#[derive(Default)]
struct ColumnRecord {
    definition_levels: Vec<i16>,
    repetition_levels: Vec<i16>,
    values: VecDeque<Value>,
    /// The index of the next level.
    position: usize,
}

/// Reads a column of one physical type.
trait RecordReader: Send {
    /// Reads the column's next record, and returns false if it has none. Drops values that exceed the budget.
    fn read(&mut self, record: &mut ColumnRecord, budget: &mut RowBudget) -> Result<bool, ParquetError>;

    /// Fills the empty `values` with the next few of a top-level column that is no list, if it has any. Every call of a
    /// reader must then be this one.
    fn read_scalars(&mut self, batch_rows: usize, values: &mut VecDeque<Value>) -> Result<(), ParquetError>;
}

struct TypedColumnReader<T: DataType, F> {
    reader: ColumnReaderImpl<T>,
    buffer: Vec<T::T>,
    /// The definition levels of a batch of scalars, and the indexes of its rows and values that have not been read.
    levels: Vec<i16>,
    rows: Range<usize>,
    next_value: usize,
    convert: F,
}

fn typed_reader<T: DataType>(
    reader: ColumnReaderImpl<T>,
    convert: impl Fn(&T::T) -> Value + Send + 'static,
) -> Box<dyn RecordReader> {
    Box::new(TypedColumnReader { reader, buffer: Vec::new(), levels: Vec::new(), rows: 0..0, next_value: 0, convert })
}

impl<T: DataType, F: Fn(&T::T) -> Value + Send> RecordReader for TypedColumnReader<T, F> {
    fn read(&mut self, record: &mut ColumnRecord, budget: &mut RowBudget) -> Result<bool, ParquetError> {
        let definitions = Some(&mut record.definition_levels);
        let repetitions = Some(&mut record.repetition_levels);
        let (_, _, level_count) = self.reader.read_records(1, definitions, repetitions, &mut self.buffer)?;
        budget.spend(level_count * VALUE_BYTES);
        for raw in self.buffer.drain(..) {
            if budget.is_exceeded() {
                break;
            }
            let value = (self.convert)(&raw);
            budget.spend(heap_bytes(&value));
            record.values.push_back(value);
        }
        self.buffer.shrink_to(BUFFER_VALUES);
        Ok(level_count > 0)
    }

    fn read_scalars(&mut self, batch_rows: usize, values: &mut VecDeque<Value>) -> Result<(), ParquetError> {
        if self.rows.is_empty() {
            self.buffer.clear();
            self.levels.clear();
            self.rows = 0..self.reader.read_records(batch_rows, Some(&mut self.levels), None, &mut self.buffer)?.0;
            self.next_value = 0;
        }
        for row in self.rows.clone().take(MAX_VALUES_AHEAD) {
            // A list or an object takes many times the memory of its text.
            if values.back().is_some_and(|value| value.is_array() || value.is_object()) {
                break;
            }
            if self.levels.get(row) == Some(&0) {
                values.push_back(Value::Null);
            } else {
                let Some(raw) = self.buffer.get(self.next_value) else { break };
                if !values.is_empty() && raw.as_bytes().len() > MAX_AHEAD_VALUE_BYTES {
                    break;
                }
                values.push_back((self.convert)(raw));
                self.next_value += 1;
            }
            self.rows.start += 1;
        }
        Ok(())
    }
}

#[inline]
fn heap_bytes(value: &Value) -> usize {
    match value {
        Value::String(text) => text.len(),
        Value::Array(values) => values.iter().map(|value| VALUE_BYTES + heap_bytes(value)).sum(),
        Value::Object(entries) => {
            OBJECT_BYTES + entries.iter().map(|(key, value)| VALUE_BYTES + key.len() + heap_bytes(value)).sum::<usize>()
        }
        _ => 0,
    }
}

/// A leaf column of a row group, read one row at a time.
pub(super) struct ColumnCursor {
    column: ColumnDescPtr,
    reader: Box<dyn RecordReader>,
    record: ColumnRecord,
    batch_rows: usize,
}

impl ColumnCursor {
    pub(super) fn new(
        column: ColumnDescPtr,
        pages: Box<dyn PageReader>,
        kind: ValueKind,
        batch_rows: usize,
    ) -> ColumnCursor {
        let reader = match get_column_reader(column.clone(), pages) {
            ColumnReader::BoolColumnReader(reader) => typed_reader(reader, |flag| Value::Bool(*flag)),
            ColumnReader::Int32ColumnReader(reader) => typed_reader(reader, move |int| values::int32(*int, kind)),
            ColumnReader::Int64ColumnReader(reader) => typed_reader(reader, move |int| values::int64(*int, kind)),
            ColumnReader::Int96ColumnReader(reader) => typed_reader(reader, values::int96),
            ColumnReader::FloatColumnReader(reader) => typed_reader(reader, |float| values::float(*float)),
            ColumnReader::DoubleColumnReader(reader) => typed_reader(reader, |float| values::double(*float)),
            ColumnReader::ByteArrayColumnReader(reader) => {
                typed_reader(reader, move |bytes| values::bytes(bytes.data(), kind))
            }
            ColumnReader::FixedLenByteArrayColumnReader(reader) => {
                typed_reader(reader, move |bytes| values::bytes(bytes.data(), kind))
            }
        };
        ColumnCursor { column, reader, record: ColumnRecord::default(), batch_rows }
    }

    fn release_row(&mut self) {
        let record = &mut self.record;
        record.position = 0;
        for levels in [&mut record.definition_levels, &mut record.repetition_levels] {
            levels.clear();
            levels.shrink_to(BUFFER_VALUES);
        }
        record.values.clear();
        record.values.shrink_to(BUFFER_VALUES);
    }

    fn definition_level(&self) -> i16 {
        self.record.definition_levels.get(self.record.position).copied().unwrap_or(0)
    }

    fn repetition_level(&self) -> i16 {
        self.record.repetition_levels.get(self.record.position).copied().unwrap_or(0)
    }

    fn take_value(&mut self) -> Result<Value, ParquetError> {
        self.record.position += 1;
        self.record.values.pop_front().ok_or_else(|| self.corruption_error())
    }

    fn corruption_error(&self) -> ParquetError {
        ParquetError::General(format!("the column {} has too few values", self.column.path().string()))
    }
}

/// A field of the schema.
struct FieldNode {
    name: String,
    repetition: Repetition,
    levels: FieldLevels,
    /// The indexes of the leaf columns below this field; never empty.
    columns: Range<usize>,
    shape: FieldShape,
}

/// The levels at which a field is present, and at which it repeats.
#[derive(Clone, Copy, Default)]
struct FieldLevels {
    definition: i16,
    repetition: i16,
}

enum FieldShape {
    Leaf,
    Struct(Vec<FieldNode>),
    /// A group that exists only to encode a list; its value is that of its single child.
    Wrapper(Box<FieldNode>),
    /// The child is a repeated [`FieldShape::MapEntry`].
    Map(Box<FieldNode>),
    /// A key and, unless the map is a set, a value.
    MapEntry(Vec<FieldNode>),
    /// A group whose columns hold an encoding that is not decoded here.
    Variant(Vec<FieldNode>),
}

/// Whether a field is the repeated child of a list or map, which changes how its own children are read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FieldRole {
    Plain,
    ListChild,
    MapChild,
}

/// The top-level fields of a file.
pub(super) struct RowShape {
    fields: Vec<FieldNode>,
}

impl RowShape {
    pub(super) fn from_schema(schema: &Type) -> Result<RowShape, ParquetError> {
        let mut builder = ShapeBuilder { next_column: 0, depth: 0 };
        let fields = builder.children(schema, FieldLevels::default(), FieldRole::Plain)?;
        if !(1..=MAX_COLUMNS).contains(&builder.next_column) {
            let message = format!("it has {} columns; 1 to {MAX_COLUMNS} are read", builder.next_column);
            return Err(ParquetError::General(message));
        }
        Ok(RowShape { fields })
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.fields.iter().map(|field| field.name.clone()).collect()
    }

    /// Replaces `row` with the next one. A row that is too large is skipped and rejected.
    pub(super) fn read_row(
        &self,
        columns: &mut [ColumnCursor],
        row: &mut Vec<Value>,
    ) -> Result<RowResult, ParquetError> {
        let mut budget = RowBudget::default();
        row.clear();
        row.reserve(self.fields.len());
        for field in &self.fields {
            if matches!(field.shape, FieldShape::Leaf) && field.repetition != Repetition::REPEATED {
                let column = &mut columns[field.columns.start];
                if column.record.values.is_empty() {
                    column.reader.read_scalars(column.batch_rows, &mut column.record.values)?;
                }
                let Some(value) = column.record.values.pop_front() else { return Err(column.corruption_error()) };
                if budget.spend(VALUE_BYTES + heap_bytes(&value)) {
                    row.push(value);
                }
                continue;
            }
            for column in &mut columns[field.columns.clone()] {
                if !column.reader.read(&mut column.record, &mut budget)? {
                    return Err(column.corruption_error());
                }
                if budget.is_exceeded() {
                    column.release_row();
                }
            }
            row.push(field.read(columns, &mut budget)?);
            columns[field.columns.clone()].iter_mut().for_each(ColumnCursor::release_row);
        }
        Ok(if budget.is_exceeded() { Err(RowTooLarge) } else { Ok(()) })
    }
}

/// Builds the tree of fields from a schema, numbering the leaf columns in order.
struct ShapeBuilder {
    next_column: usize,
    depth: usize,
}

impl ShapeBuilder {
    fn children(&mut self, group: &Type, levels: FieldLevels, role: FieldRole) -> Result<Vec<FieldNode>, ParquetError> {
        if self.depth == MAX_NESTING {
            return Err(ParquetError::General(format!("its columns are nested more than {MAX_NESTING} deep")));
        }
        self.depth += 1;
        let mut nodes = Vec::new();
        for field in group.get_fields() {
            nodes.push(self.field(field, levels, role)?);
        }
        self.depth -= 1;
        // A group without columns has no values.
        nodes.retain(|node| !node.columns.is_empty());
        Ok(nodes)
    }

    fn field(&mut self, field: &Type, parent: FieldLevels, role: FieldRole) -> Result<FieldNode, ParquetError> {
        let repetition = field.get_basic_info().repetition();
        let levels = FieldLevels {
            definition: parent.definition + i16::from(repetition != Repetition::REQUIRED),
            repetition: parent.repetition + i16::from(repetition == Repetition::REPEATED),
        };
        let first_column = self.next_column;
        let shape = if field.is_primitive() {
            self.next_column += 1;
            FieldShape::Leaf
        } else {
            self.group(field, levels, role)?
        };
        Ok(FieldNode {
            name: field.name().to_owned(),
            repetition,
            levels,
            columns: first_column..self.next_column,
            shape,
        })
    }

    fn group(&mut self, group: &Type, levels: FieldLevels, role: FieldRole) -> Result<FieldShape, ParquetError> {
        let info = group.get_basic_info();
        let has_one_repeated_child =
            matches!(group.get_fields(), [child] if child.get_basic_info().repetition() == Repetition::REPEATED);
        let child_role = match info.converted_type() {
            _ if !has_one_repeated_child || role == FieldRole::MapChild => FieldRole::Plain,
            ConvertedType::LIST => FieldRole::ListChild,
            ConvertedType::MAP | ConvertedType::MAP_KEY_VALUE => FieldRole::MapChild,
            _ => FieldRole::Plain,
        };
        // Older writers let the repeated group be the element itself, and mark that by these names.
        let is_element = has_one_repeated_child || group.name() == "array" || group.name().ends_with("_tuple");
        let wraps_element = role == FieldRole::ListChild && !is_element;

        let mut children = self.children(group, levels, child_role)?;
        Ok(match children.len() {
            _ if matches!(info.logical_type_ref(), Some(LogicalType::Variant(_))) => FieldShape::Variant(children),
            _ if role == FieldRole::MapChild => FieldShape::MapEntry(children),
            1 if child_role == FieldRole::MapChild => FieldShape::Map(Box::new(children.remove(0))),
            1 if child_role == FieldRole::ListChild || wraps_element => {
                FieldShape::Wrapper(Box::new(children.remove(0)))
            }
            _ => FieldShape::Struct(children),
        })
    }
}

fn read_struct(
    fields: &[FieldNode],
    columns: &mut [ColumnCursor],
    budget: &mut RowBudget,
) -> Result<JsonObject, ParquetError> {
    let mut object = JsonObject::new();
    budget.spend(OBJECT_BYTES);
    for field in fields {
        if budget.spend(field.name.len()) {
            object.insert(field.name.clone(), field.read(columns, budget)?);
        }
    }
    Ok(object)
}

impl FieldNode {
    /// Reads the field: null if it is absent, and a list if it is repeated. Over budget, the result is meaningless.
    fn read(&self, columns: &mut [ColumnCursor], budget: &mut RowBudget) -> Result<Value, ParquetError> {
        if !budget.spend(VALUE_BYTES) {
            return Ok(Value::Null);
        }
        let is_repeated = self.repetition == Repetition::REPEATED;
        if columns[self.columns.start].definition_level() < self.levels.definition {
            // Every column below an absent field has one level and no value.
            for column in &mut columns[self.columns.clone()] {
                column.record.position += 1;
            }
            return Ok(if is_repeated { Value::Array(Vec::new()) } else { Value::Null });
        }
        let first = self.read_present(columns, budget)?;
        if !is_repeated {
            return Ok(first);
        }
        let mut elements = vec![first];
        while !budget.is_exceeded() && columns[self.columns.start].repetition_level() >= self.levels.repetition {
            elements.push(self.read_present(columns, budget)?);
        }
        Ok(Value::Array(elements))
    }

    /// Reads one occurrence of a field that is known to be present.
    fn read_present(&self, columns: &mut [ColumnCursor], budget: &mut RowBudget) -> Result<Value, ParquetError> {
        match &self.shape {
            FieldShape::Leaf => columns[self.columns.start].take_value(),
            FieldShape::Struct(fields) => read_struct(fields, columns, budget).map(Value::Object),
            FieldShape::Wrapper(child) => child.read(columns, budget),
            FieldShape::Map(entries) => {
                budget.spend(OBJECT_BYTES);
                Ok(object_from_entries(entries.read(columns, budget)?))
            }
            FieldShape::MapEntry(parts) => parts.iter().map(|part| part.read(columns, budget)).collect(),
            FieldShape::Variant(fields) => {
                read_struct(fields, columns, budget)?;
                Ok(values::unsupported("VARIANT"))
            }
        }
    }
}

/// Turns `[[key, value], ...]` into an object. Keys that are not texts are written as JSON.
fn object_from_entries(entries: Value) -> Value {
    let Value::Array(entries) = entries else { return entries };
    let mut object = JsonObject::new();
    for entry in entries {
        let mut parts = match entry {
            Value::Array(parts) => parts.into_iter(),
            key => vec![key].into_iter(),
        };
        let key = match parts.next().unwrap_or_default() {
            Value::String(text) => text,
            other => other.to_string(),
        };
        object.insert(key, parts.next().unwrap_or_default());
    }
    Value::Object(object)
}
