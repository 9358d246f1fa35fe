//! Reads items and users from delimited files, JSON Lines and Parquet, with one record per entity.

use crate::change_records::LEFT_CATALOG_EXPIRY_MS;
use crate::columns::{self, ColumnMapping, FieldSynonyms};
use crate::consent_columns::{extract_choices, is_about_consent};
use crate::convert;
use crate::csv::CsvDialect;
use crate::detection::{CategorySplitter, ReadingPlan, TableSample};
use crate::error::{IngestError, Result};
use crate::feeds::derive_stock;
use crate::file::InputFile;
use crate::item_fields::{
    CONTENT_FIELDS, NAMELESS_CATEGORIES_WARNING, PUBLISHED_STATUS_WARNING, fit_category_paths, is_published_status,
    parse_categories, parse_taken_down,
};
use crate::json::JsonObject;
use crate::object_mapper::ObjectMapper;
use crate::object_reader::ObjectReader;
use crate::records::{DelimitedReader, DelimitedRecord};
use crate::row::{
    EntityUpdate, ImportEntity, ImportSource, RejectReason, SourceRow, check_item, check_user, warn_if_float_id,
};
use crate::time::{self, TimestampParser};
use crate::typed_header::SpaceSeparatedColumns;
use crate::warnings::ImportWarnings;
use docent_api::uploads::UploadFormat;
use docent_proto::v1::{Consent, Item, User};
use docent_runtime::{Clock, SystemClock};
use docent_types::limits::MAX_TEXT_BYTES;
use docent_types::store_row::STORE_CODE;
use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

/// Parses an entity from a delimited record.
type CsvEntityParser<T> = fn(&TableRow<'_>) -> Result<EntityUpdate<T>, RejectReason>;
/// Parses an entity from a JSON object.
type JsonEntityParser<T> = fn(&ObjectMapper, JsonObject) -> Result<EntityUpdate<T>, RejectReason>;
/// Validates an entity. Returns a warning if it is valid but probably not what the user intended.
type EntityValidator<T> = fn(&T) -> Result<Option<&'static str>, RejectReason>;

/// The maximum number of ids that are tracked to warn about duplicates. Their hashes take 18 MB.
const MAX_TRACKED_IDS: usize = 1_500_000;

/// The reader of a file, with the function that parses its records.
enum EntityReader<T> {
    Csv {
        records: DelimitedReader,
        columns: ColumnMapping,
        attribute_columns: Vec<(String, usize)>,
        sequences: SpaceSeparatedColumns,
        id_field: &'static str,
        parse: CsvEntityParser<T>,
    },
    Jsonl {
        reader: ObjectReader,
        id_field: FieldSynonyms,
        parse: JsonEntityParser<T>,
    },
    /// A format whose lines are not one entity each, such as a shop's feed.
    Custom(Box<dyn EntityRowReader<T>>),
}

/// One entity as it was parsed, before it is validated.
pub(crate) struct EntityRow<T> {
    pub(crate) line: u64,
    /// The entity's id, if it could be read. It is known for many lines that are rejected.
    pub(crate) id: Option<String>,
    pub(crate) update: Result<EntityUpdate<T>, RejectReason>,
}

/// Parses the entities of a format of its own. [`EntitySource`] validates them and warns of repeated ids.
pub(crate) trait EntityRowReader<T>: Send {
    /// As [`ImportSource::plan_notes`].
    fn plan_notes(&self) -> Vec<String>;
    /// Returns the next entity, or `None` at the end.
    fn next_row(&mut self) -> Result<Option<EntityRow<T>>>;
}

/// One record of a delimited file, with what is needed to read it.
pub(crate) struct TableRow<'a> {
    pub(crate) columns: &'a ColumnMapping,
    /// The names and indexes of the columns that become attributes.
    pub(crate) attribute_columns: &'a [(String, usize)],
    pub(crate) fields: &'a [String],
    pub(crate) timestamp_parser: &'a TimestampParser,
    pub(crate) warnings: &'a ImportWarnings,
}

/// Parsing options for a file of items or users.
#[derive(Clone, Debug, Default)]
pub struct EntityReadOptions {
    /// The dialect of a delimited file. Its `map` applies to JSON objects too.
    pub dialect: CsvDialect,
    pub timestamp_parser: TimestampParser,
}

/// Reads items or users from one file.
pub struct EntitySource<T> {
    input: InputFile,
    reader: EntityReader<T>,
    validate: EntityValidator<T>,
    mapper: ObjectMapper,
    /// The hashes of the ids that have been read, for the warning about duplicates.
    seen_ids: HashSet<u64>,
    hasher: RandomState,
    rejected_id: Option<String>,
    detection_notes: Vec<String>,
    category_splitter: Option<CategorySplitter>,
}

/// Validates an item, and returns a warning if its dates keep it from being recommended now.
pub(crate) fn validate_item(item: &Item) -> Result<Option<&'static str>, RejectReason> {
    check_item(item)?;
    let now_ms = SystemClock::default().now_ms();
    if item.available_from_ms.or(item.published_ms).is_some_and(|from| from > now_ms) {
        Ok(Some("the item is not available yet: available_from (or published, if that is absent) is in the future"))
    } else if item.expires_ms == Some(LEFT_CATALOG_EXPIRY_MS) {
        Ok(Some("the item has left the catalog, and is hidden until a later line gives it a title"))
    } else if item.expires_ms.is_some_and(|until| until <= now_ms) {
        Ok(Some("the item is no longer available: expires_at has passed"))
    } else {
        Ok(None)
    }
}

pub(crate) fn validate_user(user: &User) -> Result<Option<&'static str>, RejectReason> {
    check_user(user)?;
    Ok(None)
}

/// Opens a file of items, and chooses its columns by a sample of its rows.
pub fn open_items(input: InputFile, format: UploadFormat, options: &EntityReadOptions) -> Result<EntitySource<Item>> {
    let plan = TableSample::read(&input, &options.dialect, format)?.plan_items();
    let open = if format == UploadFormat::Csv { open_items_csv } else { open_items_jsonl };
    Ok(open(plan.input(input), &plan.entity_options(options))?.with_plan(plan))
}

/// Opens a file of users, and chooses its columns by a sample of its rows.
pub fn open_users(input: InputFile, format: UploadFormat, options: &EntityReadOptions) -> Result<EntitySource<User>> {
    let plan = TableSample::read(&input, &options.dialect, format)?.plan_users();
    let open = if format == UploadFormat::Csv { open_users_csv } else { open_users_jsonl };
    Ok(open(plan.input(input), &plan.entity_options(options))?.with_plan(plan))
}

/// Opens a delimited file of items. Unmapped columns become attributes, and categories are separated by `|`.
pub fn open_items_csv(input: InputFile, options: &EntityReadOptions) -> Result<EntitySource<Item>> {
    open_csv(input, options, &columns::ITEM_FIELDS, "item_id", item_from_row, validate_item)
}

/// Opens a JSON Lines or Parquet file of items. Unmapped keys become attributes.
pub fn open_items_jsonl(input: InputFile, options: &EntityReadOptions) -> Result<EntitySource<Item>> {
    columns::check_map(&options.dialect.map, &columns::ITEM_FIELDS)?;
    let reader = EntityReader::Jsonl {
        reader: ObjectReader::open(&input)?,
        id_field: columns::ITEM_FIELDS[0],
        parse: ObjectMapper::read_item,
    };
    Ok(EntitySource::new(input, reader, validate_item, options))
}

/// Opens a delimited file of users. All columns except the id, the consent and the blocks become attributes.
pub fn open_users_csv(input: InputFile, options: &EntityReadOptions) -> Result<EntitySource<User>> {
    open_csv(input, options, &columns::USER_FIELDS, "user_id", user_from_row, validate_user)
}

/// Opens a JSON Lines or Parquet file of users. Unmapped keys become attributes.
pub fn open_users_jsonl(input: InputFile, options: &EntityReadOptions) -> Result<EntitySource<User>> {
    columns::check_map(&options.dialect.map, &columns::USER_FIELDS)?;
    let reader = EntityReader::Jsonl {
        reader: ObjectReader::open(&input)?,
        id_field: columns::USER_FIELDS[0],
        parse: ObjectMapper::read_user,
    };
    Ok(EntitySource::new(input, reader, validate_user, options))
}

/// Opens MovieLens's `movies.csv`. The publication year is taken from the end of the title.
pub fn open_movielens_movies(input: InputFile) -> Result<EntitySource<Item>> {
    open_csv(input, &EntityReadOptions::default(), &columns::ITEM_FIELDS, "item_id", movie_from_row, validate_item)
}

/// Creates the source of the items that `reader` parses from `input`, and that it reports `warnings` about.
pub(crate) fn open_item_rows(
    input: InputFile,
    reader: Box<dyn EntityRowReader<Item>>,
    validate: EntityValidator<Item>,
    warnings: ImportWarnings,
) -> EntitySource<Item> {
    let mut source = EntitySource::new(input, EntityReader::Custom(reader), validate, &EntityReadOptions::default());
    source.mapper.warnings = warnings;
    source
}

fn open_csv<T: ImportEntity>(
    input: InputFile,
    options: &EntityReadOptions,
    fields: &[FieldSynonyms],
    id_field: &'static str,
    parse: CsvEntityParser<T>,
    validate: EntityValidator<T>,
) -> Result<EntitySource<T>> {
    let mut records = options.dialect.open_records(&input)?;
    let columns = options.dialect.read_columns(&input, &mut records, fields, &[id_field])?;
    let attribute_columns = columns.unmapped_columns();
    let sequences = SpaceSeparatedColumns::find(&columns);
    let reader = EntityReader::Csv { records, columns, attribute_columns, sequences, id_field, parse };
    Ok(EntitySource::new(input, reader, validate, options))
}

impl<T: ImportEntity> EntitySource<T> {
    fn new(
        input: InputFile,
        reader: EntityReader<T>,
        validate: EntityValidator<T>,
        options: &EntityReadOptions,
    ) -> EntitySource<T> {
        let mapper = ObjectMapper {
            map: options.dialect.map.clone(),
            timestamp_parser: options.timestamp_parser.clone(),
            ..ObjectMapper::default()
        };
        EntitySource {
            input,
            reader,
            validate,
            mapper,
            seen_ids: HashSet::new(),
            hasher: RandomState::new(),
            rejected_id: None,
            detection_notes: Vec::new(),
            category_splitter: None,
        }
    }

    /// Adds the notes of the file's reading plan to the source's own, and splits categories as it says.
    pub(crate) fn with_plan(self, plan: ReadingPlan) -> EntitySource<T> {
        EntitySource { detection_notes: plan.notes, category_splitter: plan.category_splitter, ..self }
    }

    fn parse_next(&mut self) -> Result<Option<EntityRow<T>>> {
        match &mut self.reader {
            EntityReader::Csv { records, columns, attribute_columns, sequences, id_field, parse } => {
                let record =
                    records.next_record().map_err(|error| IngestError::read_failed(self.input.name(), &error))?;
                let Some(DelimitedRecord { line, fields }) = record else { return Ok(None) };
                let mut fields = match fields.and_then(|fields| columns.check_field_count(&fields).map(|()| fields)) {
                    Ok(fields) => fields,
                    Err(reason) => return Ok(Some(EntityRow { line, id: None, update: Err(reason) })),
                };
                sequences.convert(&mut fields);
                let ObjectMapper { timestamp_parser, warnings, .. } = &self.mapper;
                let update =
                    parse(&TableRow { columns, attribute_columns, fields: &fields, timestamp_parser, warnings });
                Ok(Some(EntityRow { line, id: columns.cell(&fields, id_field).map(str::to_owned), update }))
            }
            EntityReader::Jsonl { reader, id_field, parse } => {
                let Some(SourceRow { line, record }) = reader.next_object()? else { return Ok(None) };
                let id = record.as_ref().ok().and_then(|object| self.mapper.read_id(object, *id_field));
                Ok(Some(EntityRow { line, id, update: record.and_then(|object| parse(&self.mapper, object)) }))
            }
            EntityReader::Custom(reader) => reader.next_row(),
        }
    }

    /// Validates a parsed update and records its warnings.
    fn check_update(&mut self, mut update: EntityUpdate<T>) -> Result<EntityUpdate<T>, RejectReason> {
        if let (Some(splitter), Some(categories)) = (&self.category_splitter, update.record.categories_mut()) {
            splitter.split(categories);
        }
        let warning = (self.validate)(&update.record)?;
        update.check_removals()?;

        warn_if_float_id("the id", update.record.id(), &self.mapper.warnings);
        self.warn_if_duplicate(self.hasher.hash_one((update.record.id(), &update.store_code)));
        if let Some(warning) = warning {
            self.mapper.warnings.record(warning);
        }
        Ok(update)
    }

    /// Warns about a repeated id. The file may have one line per property, in which case overwriting is not intended.
    fn warn_if_duplicate(&mut self, id_hash: u64) {
        let is_repeated = if self.seen_ids.len() < MAX_TRACKED_IDS {
            !self.seen_ids.insert(id_hash)
        } else {
            self.seen_ids.contains(&id_hash)
        };
        if is_repeated {
            self.mapper.warnings.record("the line repeats the id of an earlier line and overwrites its values");
        }
    }
}

/// The cells that stand for a missing value, including the forms that database dumps use.
const NULL_MARKERS: [&str; 3] = ["", "NULL", "\\N"];

impl TableRow<'_> {
    /// Returns a field's cell, unless it is empty or a null marker.
    fn cell(&self, field: &str) -> Option<&str> {
        self.columns.cell(self.fields, field).filter(|text| !NULL_MARKERS.contains(text))
    }

    /// Returns an id or a free text, for which `NULL` may be a real value.
    fn text(&self, field: &str) -> String {
        self.columns.cell(self.fields, field).filter(|text| *text != "\\N").unwrap_or_default().to_owned()
    }

    fn time(&self, field: &str) -> Result<Option<i64>, RejectReason> {
        self.timestamp_parser.parse_cell(field, self.cell(field))
    }

    /// Reads the publication time, which may be a plain year. Databases write an unknown year as `0000`.
    fn published_ms(&self) -> Result<Option<i64>, RejectReason> {
        let cell = self.cell("published");
        if cell == Some("0000") {
            return Ok(None);
        }
        match cell.and_then(time::parse_year) {
            Some(year_start_ms) => Ok(Some(year_start_ms)),
            None => self.time("published"),
        }
    }

    /// Adds the attributes to a record. An empty cell removes its attribute.
    fn build_update<T: ImportEntity>(&self, record: T) -> EntityUpdate<T> {
        let mut update = EntityUpdate::new(record);
        for (name, index) in self.attribute_columns {
            let Some(text) = self.fields.get(*index).map(|text| text.trim()) else { continue };
            if NULL_MARKERS.contains(&text) {
                update.remove_attribute(name.clone());
                continue;
            }
            // Only a vector may be this long, and it has to be in its stored form before its length is checked.
            let vector = if text.len() > MAX_TEXT_BYTES { convert::join_numbers(text) } else { None };
            update.record.attributes_mut().insert(name.clone(), vector.unwrap_or_else(|| text.to_owned()));
        }
        update
    }
}

pub(crate) fn item_from_row(row: &TableRow<'_>) -> Result<EntityUpdate<Item>, RejectReason> {
    let published = row.columns.column_name("published").zip(row.cell("published"));
    let is_published_a_status = published.is_some_and(|(column, value)| is_published_status(column, value));
    if is_published_a_status {
        row.warnings.record(PUBLISHED_STATUS_WARNING);
    }
    let published_ms = if is_published_a_status { None } else { row.published_ms()? };
    let categories = parse_categories(row.cell("categories").unwrap_or_default());
    let are_categories_readable = categories.is_some();
    if !are_categories_readable {
        row.warnings.record(NAMELESS_CATEGORIES_WARNING);
    }
    let mut update = row.build_update(Item {
        item_id: row.text("item_id"),
        title: row.text("title"),
        categories: categories.unwrap_or_default(),
        description: row.text("description"),
        published_ms,
        available_from_ms: row.time("available_from")?,
        expires_ms: row.time("expires_at")?,
        is_taken_down: row.cell("is_taken_down").map_or(Ok(false), parse_taken_down)?,
        ..Item::default()
    });
    fit_category_paths(&mut update.record.categories, row.warnings);
    // A field whose cell is not used is left as it is stored, and not removed like an empty one.
    update.remove_empty_fields(|field| match field {
        "categories" if !are_categories_readable => false,
        "published" if is_published_a_status => false,
        _ => row.columns.has_cell(row.fields, field),
    });
    let has_store_column = row.attribute_columns.iter().any(|(name, _)| name == STORE_CODE);
    if has_store_column && !CONTENT_FIELDS.iter().any(|field| row.columns.has_field(field)) {
        let store_code = update.record.attributes.remove(STORE_CODE).unwrap_or_default();
        derive_stock(&mut update.record.attributes);
        return update.for_store(store_code);
    }
    Ok(update)
}

fn movie_from_row(row: &TableRow<'_>) -> Result<EntityUpdate<Item>, RejectReason> {
    let mut update = item_from_row(&TableRow { attribute_columns: &[], ..*row })?;
    update.record.published_ms = title_year(&update.record.title).and_then(time::year_start_ms);
    Ok(update)
}

/// Extracts the year from `Toy Story (1995)` or `Series (1995-1999)`.
fn title_year(title: &str) -> Option<i16> {
    let (_, year) = title.trim_end().strip_suffix(')')?.rsplit_once('(')?;
    let digits = year.get(..4)?;
    let is_year = digits.bytes().all(|b| b.is_ascii_digit()) && !year[4..].starts_with(|c: char| c.is_alphanumeric());
    if is_year { digits.parse().ok() } else { None }
}

fn user_from_row(row: &TableRow<'_>) -> Result<EntityUpdate<User>, RejectReason> {
    let user = User { user_id: row.text("user_id"), consent: Some(FULL_CONSENT), ..User::default() };
    extract_choices(row.build_update(user), row.warnings)
}

/// The consent of an imported user whose record has none. This is safe because an import never lifts an opt-out.
pub const FULL_CONSENT: Consent = Consent { collect: true, recommend: true, train: true };

impl<T: ImportEntity> ImportSource for EntitySource<T> {
    type Record = EntityUpdate<T>;

    fn name(&self) -> &str {
        self.input.name()
    }

    fn total_size(&self) -> u64 {
        self.input.size_bytes()
    }

    fn position(&self) -> u64 {
        self.input.position()
    }

    fn plan_notes(&self) -> Vec<String> {
        let mut notes = match &self.reader {
            EntityReader::Csv { columns, .. } => {
                vec![format!("{}: {}", self.input.name(), columns::describe_mapping(&columns.mapped_fields()))]
            }
            EntityReader::Jsonl { .. } => Vec::new(),
            EntityReader::Custom(reader) => reader.plan_notes(),
        };
        notes.extend(self.detection_notes.iter().map(|note| format!("{}: {note}", self.name())));
        notes
    }

    fn warnings(&self) -> ImportWarnings {
        self.mapper.warnings.clone()
    }

    fn rejected_id(&self) -> Option<&str> {
        self.rejected_id.as_deref()
    }

    fn next_row(&mut self) -> Result<Option<SourceRow<EntityUpdate<T>>>> {
        let Some(EntityRow { line, id, update }) = self.parse_next()? else { return Ok(None) };
        let has_opt_out = update.as_ref().is_ok_and(|update| update.record.has_opt_out());
        let record = update.and_then(|update| self.check_update(update));
        // If only this line were left out, the events of a person who has refused would be collected.
        if let Err(reason) = &record
            && (has_opt_out || is_about_consent(reason))
        {
            let message = format!("{}:{line}: the user's consent cannot be applied: {reason}", self.name());
            return Err(IngestError::unreadable(message).with_hint("correct the line, and import the users again"));
        }
        self.rejected_id = id.filter(|id| record.is_err() && !id.is_empty());
        Ok(Some(SourceRow { line, record }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{read_entities, read_rows, temp_input};

    #[test]
    fn an_empty_cell_removes_a_field_and_a_missing_column_keeps_it() {
        let (_dir, input) = temp_input("id,title,expires_at,sale,stock\nlamp,,\\N,NULL,3\n");
        let rows = read_rows(&mut open_items_csv(input, &EntityReadOptions::default()).unwrap());
        let update = rows[0].record.as_ref().unwrap();
        assert_eq!(update.removed_fields, ["title", "expires_at"]);
        assert_eq!(update.removed_attributes, ["sale"]);
    }

    #[test]
    fn categories_may_be_a_printed_list() {
        let (_dir, input) =
            temp_input("id,genres\n1,\"[{'id': 16, 'name': 'Animation'}, {'name': 'Drama'}]\"\n2,[]\n3,[{'id': 1}]\n");
        let source = open_items_csv(input, &EntityReadOptions::default()).unwrap();
        let warnings = source.warnings();
        let categories: Vec<String> =
            read_entities(source).into_iter().map(|row| row.record.unwrap().categories.join("|")).collect();
        assert_eq!(categories, ["Animation|Drama", "", ""]);
        assert_eq!(warnings.counts(), [(NAMELESS_CATEGORIES_WARNING.to_owned(), 1)].into());
    }

    #[test]
    fn a_long_category_path_is_stored_as_its_start_and_its_end() {
        let middle = "x".repeat(235);
        let start = format!("Home and garden>{middle}");
        let (_dir, table) = temp_input(format!("id,category\n1,{start}>Whisks\n"));
        let (_dir, objects) = temp_input(format!(r#"{{"id":1,"category":"{start}>Whisks"}}"#));
        let options = EntityReadOptions::default();
        for source in [open_items_csv(table, &options).unwrap(), open_items_jsonl(objects, &options).unwrap()] {
            let item = read_entities(source).remove(0).record.unwrap();
            assert_eq!(item.categories, [start.clone(), format!("{middle}>Whisks")]);
        }
    }

    #[test]
    fn a_movie_has_its_title_year_and_genres() {
        let (_dir, input) = temp_input(
            "movieId,title,genres\n1,Toy Story (1995),Adventure|Comedy\n11,\"American President, The (1995)\",Drama\n\
             7,\"Say \"\"Hi\"\" \",(no genres listed)\n8,Metropolis (1927),Sci-Fi\n9,Series (1995-1999),Drama\n9,broken\n",
        );
        let rows = read_entities(open_movielens_movies(input).unwrap());
        let items: Vec<&Item> = rows[..5].iter().map(|row| row.record.as_ref().unwrap()).collect();
        assert_eq!(items[0].categories, ["Adventure", "Comedy"]);
        assert_eq!(items[0].published_ms, time::year_start_ms(1995));
        assert_eq!(items[1].title, "American President, The (1995)");
        assert_eq!(items[2].title, "Say \"Hi\"");
        assert!(items[2].categories.is_empty());
        assert_eq!(items[2].published_ms, None);
        assert!(items[3].published_ms.unwrap() < 0, "a year before 1970 must be a negative time");
        assert_eq!(items[4].published_ms, time::year_start_ms(1995));
        assert!(rows[5].record.as_ref().unwrap_err().message.contains("2 fields"));
    }

    #[test]
    fn unmapped_columns_become_attributes() {
        let (_dir, input) = temp_input("id,country,age\nu1,de,\nu2,fr,30-39\n");
        let rows = read_entities(open_users_csv(input, &EntityReadOptions::default()).unwrap());
        let user = rows[1].record.as_ref().unwrap();
        assert_eq!(user.user_id, "u2");
        assert_eq!(user.attributes["country"], "fr");
        assert_eq!(rows[0].record.as_ref().unwrap().attributes.len(), 1);
    }

    #[test]
    fn an_item_outside_the_limits_is_refused_by_line() {
        let (_dir, input) = temp_input(
            "{\"item_id\":\"i\",\"categories\":[\"\"]}\n{\"item_id\":\"i\",\"title\":{}}\n{\"item_id\":\"ok\"}\n",
        );
        let rows = read_entities(open_items_jsonl(input, &EntityReadOptions::default()).unwrap());
        assert_eq!(rows[0].record.as_ref().unwrap_err().field.as_deref(), Some("categories"));
        assert_eq!(rows[1].record.as_ref().unwrap_err().field.as_deref(), Some("title"));
        assert!(rows[2].record.is_ok());
    }

    #[test]
    fn a_repeated_id_causes_a_warning() {
        let (_dir, input) = temp_input("itemid,property,value\ng1,available,0\ng1,available,1\ng2,available,1\n");
        let source = open_items_csv(input, &EntityReadOptions::default()).unwrap();
        let warnings = source.warnings();
        assert_eq!(read_entities(source).len(), 3);
        assert_eq!(warnings.counts().into_values().collect::<Vec<_>>(), [1]);
    }

    #[test]
    fn a_status_in_the_column_published_is_not_taken_for_a_time() {
        let (_dir, table) = temp_input("id,Published\na,1\nb,-1\nc,TRUE\n");
        let (_dir, objects) = temp_input("{\"id\":\"a\",\"published\":true}\n");
        let options = EntityReadOptions::default();
        for mut source in [open_items_csv(table, &options).unwrap(), open_items_jsonl(objects, &options).unwrap()] {
            for row in crate::test_support::read_rows(&mut source) {
                let update = row.record.unwrap();
                assert_eq!((update.record.published_ms, update.removed_fields), (None, Vec::new()));
            }
            assert!(source.warnings().counts().contains_key(PUBLISHED_STATUS_WARNING));
        }
    }
}
