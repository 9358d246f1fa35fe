//! Reads items and users. The reader of each format yields [`EntityValues`], and all of them become updates alike.
//!
//! | module | responsibility |
//! |---|---|
//! | `rows` | the values in the rows of a table |
//! | `objects` | the values in JSON objects and change records |
//! | `updates` | making and checking the update of an item or a user |

mod objects;
mod rows;
#[cfg(test)]
mod tests;
mod updates;

pub(crate) use rows::{RowLayout, make_names_distinct};
pub(crate) use updates::{CONTENT_FIELDS, parse_categories};
pub use updates::{EntityBuilder, FULL_CONSENT, ReadableEntity};

use crate::catalog::CollectionAttributes;
use crate::column_formats::ColumnFormats;
use crate::columns::{self, ColumnMapping};
use crate::consent_columns::is_about_consent;
use crate::csv::CsvDialect;
use crate::detection::{ReadingPlan, TableSample};
use crate::error::{IngestError, Result};
use crate::file::InputFile;
use crate::json::{self, JsonObject};
use crate::object_mapper::ObjectMapper;
use crate::object_reader::ObjectReader;
use crate::row::{EntityUpdate, ImportSource, RejectReason, SourceRow};
use crate::table::TableReader;
use crate::time::TimestampParser;
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use docent_proto::v1::{Item, User};
use objects::ObjectRows;
use rows::TableRows;
use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher, RandomState};

/// The maximum number of ids that are tracked to warn about duplicates. Their hashes take 18 MB.
const MAX_TRACKED_IDS: usize = 1_500_000;

/// The attributes that a record mentions. `None` removes one.
pub(crate) type AttributeValues = BTreeMap<String, Option<String>>;

/// Who has written a record, which decides how much of it is guessed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Origin {
    #[default]
    Table,
    /// A known feed, which may have any further columns.
    Feed,
    /// A known export, all of whose columns are described.
    ShopExport,
    /// The record has the form of the API, as in Docent's own exports, and is stored as it is.
    Api,
}

/// What one record says about an item or a user, whatever its format.
#[derive(Clone, Debug, Default)]
pub struct EntityValues {
    /// The fields that the record mentions, by name. An empty one is removed.
    pub(crate) fields: JsonObject,
    pub(crate) attributes: AttributeValues,
    pub(crate) origin: Origin,
    /// Set if the record is about the item in one store.
    pub(crate) store_code: Option<String>,
    /// Set for the change record of a deleted row.
    pub(crate) is_deleted: bool,
}

impl EntityValues {
    fn id(&self, field: &str) -> Option<String> {
        let id = self.fields.get(field)?;
        id.as_str().map(str::to_owned).or_else(|| json::integer_digits(id.as_number()?).ok())
    }
}

/// One record as it was read.
pub(crate) struct EntityRow {
    pub(crate) line: u64,
    /// The id, if the values are rejected and it could still be read.
    pub(crate) rejected_id: Option<String>,
    pub(crate) values: Result<EntityValues, RejectReason>,
}

impl EntityRow {
    pub(crate) fn new(line: u64, values: Result<EntityValues, RejectReason>) -> EntityRow {
        EntityRow { line, rejected_id: None, values }
    }
}

/// Reads the records of one format.
pub(crate) trait EntityRowReader: Send {
    /// Returns the next record, or `None` at the end.
    fn next_row(&mut self) -> Result<Option<EntityRow>>;
}

/// Parsing options for a file of items or users.
#[derive(Clone, Debug, Default)]
pub struct EntityReadOptions {
    /// The dialect of a delimited file. Its `map` applies to JSON objects too.
    pub dialect: CsvDialect,
    pub timestamp_parser: TimestampParser,
    pub collection: CollectionAttributes,
}

/// Reads items or users from one file, or from several that belong together.
pub struct EntitySource<T> {
    name: String,
    inputs: Vec<InputFile>,
    reader: Box<dyn EntityRowReader>,
    builder: EntityBuilder<T>,
    /// The hashes of the ids that have been read, for the warning about duplicates.
    seen_ids: HashSet<u64>,
    hasher: RandomState,
    rejected_id: Option<String>,
    /// They do not name the file.
    notes: Vec<String>,
}

/// Opens a file of items, and chooses its columns by a sample of its rows.
pub fn open_items(input: InputFile, format: UploadFormat, options: &EntityReadOptions) -> Result<EntitySource<Item>> {
    let plan = TableSample::read(&input, &options.dialect, format)?.plan_items();
    EntitySource::open(plan.input(input), format, options, &plan)
}

/// Opens a file of users, and chooses its columns by a sample of its rows.
pub fn open_users(input: InputFile, format: UploadFormat, options: &EntityReadOptions) -> Result<EntitySource<User>> {
    let plan = TableSample::read(&input, &options.dialect, format)?.plan_users();
    EntitySource::open(plan.input(input), format, options, &plan)
}

/// Opens the items or users of Docent's own export, whose columns are known.
pub fn open_export<T: ReadableEntity>(input: InputFile) -> Result<EntitySource<T>> {
    let builder = EntityBuilder::new(&EntityReadOptions::default(), &ReadingPlan::default(), ImportWarnings::default());
    let reader = ObjectRows::<T>::new(ObjectReader::open(&input)?, builder.mapper(&[]));
    Ok(EntitySource::new(vec![input], Box::new(reader), builder, Vec::new()))
}

/// Opens MovieLens's `movies.csv`. The publication year is taken from the end of the title.
pub fn open_movielens_movies(input: InputFile) -> Result<EntitySource<Item>> {
    let mut options = EntityReadOptions::default();
    ",".clone_into(&mut options.dialect.delimiter);
    let mut source = EntitySource::open(input, UploadFormat::Csv, &options, &ReadingPlan::default())?;
    source.reader = Box::new(rows::Movies(source.reader));
    Ok(source)
}

impl<T: ReadableEntity> EntitySource<T> {
    /// Opens a file whose columns the `plan` has chosen. `Jsonl` stands for Parquet too. Unmapped columns become
    /// attributes.
    pub(crate) fn open(
        input: InputFile,
        format: UploadFormat,
        options: &EntityReadOptions,
        plan: &ReadingPlan,
    ) -> Result<EntitySource<T>> {
        let dialect = &plan.dialect(&options.dialect);
        let mut builder = EntityBuilder::new(options, plan, ImportWarnings::default());
        let mut notes = Vec::new();
        let formats = ColumnFormats::new(&input, dialect, format);
        let (reader, columns): (Box<dyn EntityRowReader>, _) = if format == UploadFormat::Csv {
            let mut table = TableReader::open(&input, dialect, format)?;
            table.report_to(&builder.warnings);
            let required = [T::FIELDS[0].0];
            let columns = ColumnMapping::from_header(input.name(), &table.names, T::FIELDS, &required, &dialect.map)?;
            notes.push(columns::describe_mapping(&columns.mapped_fields()));
            let mut layout = RowLayout::new(columns.clone(), &mut notes);
            layout.settle_numbers(&formats, &options.collection)?;
            (Box::new(TableRows { table, layout }), columns)
        } else {
            columns::check_map(&dialect.map, T::FIELDS)?;
            let keys = formats.column_names();
            let top_level: Vec<_> = dialect.map.iter().filter(|(_, key)| keys.contains(key)).cloned().collect();
            let reader = ObjectRows::<T>::new(ObjectReader::open(&input)?, builder.mapper(&dialect.map));
            (Box::new(reader), ColumnMapping::from_header(input.name(), &keys, T::FIELDS, &[], &top_level)?)
        };
        formats.check_ids(&columns)?;
        builder.settle_times(|field, given| formats.field_times(&columns, field, given))?;
        notes.extend(formats.notes());
        notes.extend(plan.notes.iter().cloned());
        Ok(EntitySource::new(vec![input], reader, builder, notes))
    }

    pub(crate) fn new(
        inputs: Vec<InputFile>,
        reader: Box<dyn EntityRowReader>,
        builder: EntityBuilder<T>,
        notes: Vec<String>,
    ) -> EntitySource<T> {
        let name = inputs.iter().map(InputFile::name).collect::<Vec<_>>().join(", ");
        let (seen_ids, hasher) = Default::default();
        EntitySource { name, inputs, reader, builder, seen_ids, hasher, rejected_id: None, notes }
    }

    /// Warns about a repeated id. The file may have one line per property, in which case overwriting is not intended.
    fn warn_if_duplicate(&mut self, update: &EntityUpdate<T>) {
        let id_hash = self.hasher.hash_one((update.record.id(), &update.store_code));
        if self.seen_ids.contains(&id_hash) {
            self.builder.warnings.record("the line repeats the id of an earlier line and overwrites its values");
        } else if self.seen_ids.len() < MAX_TRACKED_IDS {
            self.seen_ids.insert(id_hash);
        }
    }
}

impl<T: ReadableEntity> EntityBuilder<T> {
    fn mapper(&self, map: &[(String, String)]) -> ObjectMapper {
        ObjectMapper { map: map.to_vec(), warnings: self.warnings.clone(), ..ObjectMapper::default() }
    }
}

impl<T: ReadableEntity> ImportSource for EntitySource<T> {
    type Record = EntityUpdate<T>;

    fn name(&self) -> &str {
        &self.name
    }

    fn total_size(&self) -> u64 {
        self.inputs.iter().map(InputFile::size_bytes).sum()
    }

    fn position(&self) -> u64 {
        self.inputs.iter().map(InputFile::position).sum()
    }

    fn plan_notes(&self) -> Vec<String> {
        self.notes.iter().map(|note| format!("{}: {note}", self.name)).collect()
    }

    fn warnings(&self) -> ImportWarnings {
        self.builder.warnings.clone()
    }

    fn rejected_id(&self) -> Option<&str> {
        self.rejected_id.as_deref()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<EntityUpdate<T>>>> {
        let Some(EntityRow { line, rejected_id, values }) = self.reader.next_row()? else { return Ok(None) };
        let id = rejected_id.or_else(|| values.as_ref().ok()?.id(T::FIELDS[0].0));
        let update = values.and_then(|values| T::build(values, &mut self.builder));
        let has_opt_out = update.as_ref().is_ok_and(|update| update.record.has_opt_out());
        let record = update.and_then(|update| self.builder.check(update));
        match &record {
            Ok(update) => self.warn_if_duplicate(update),
            // If only this line were left out, the events of a person who has refused would be collected.
            Err(reason) if has_opt_out || is_about_consent(reason) => {
                let message = format!("{}:{line}: the user's consent cannot be applied: {reason}", self.name);
                return Err(IngestError::unreadable(message).with_hint("correct the line, and import the users again"));
            }
            Err(_) => {}
        }
        self.rejected_id = id.filter(|id| record.is_err() && !id.is_empty());
        Ok(Some(SourceRow { line, record }))
    }
}
