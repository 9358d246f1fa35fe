//! Samples the first rows of an upload, to show how it would be imported and to fix the formats of its attributes.

use super::chunk::{self, RowLimits};
use super::layout::{self, MovieLensFile, UploadLayout};
use super::reader::{OrderChunk, UploadReader, UploadRows, UploadSource, check_chunk_length};
use super::{to_api_error, whole_file};
use crate::attributes::{PREVIEW_RECORDS, describe_attribute_types, describe_missing_content};
use crate::catalog::CollectionAttributes;
use crate::columns::PROPERTY_FIELDS;
use crate::convert::{AttributeConverter, AttributeFormats};
use crate::detection::{FileContent, TableSample};
use crate::entities::{EntitySource, ReadableEntity};
use crate::error::IngestError;
use crate::feeds::{self, DetectedFeed};
use crate::file::InputFile;
use crate::messages::pluralize;
use crate::orders::{CatalogMatcher, OrderRowSource, ReadOrder};
use crate::personal_data::PersonalDataFilter;
use crate::plausibility::{CONFIRM_FLAG, CatalogProbe, DoubtfulReading, check_meaning};
use crate::preview::MAX_PREVIEW_BYTES;
use crate::properties::PropertyTableSource;
use crate::rating_scale::{self, PREVIEW_EVENTS, RatingScaleAction, ScaleDeclaration};
use crate::reversals::check_reversals;
use crate::row::{ImportSource, SourceRow};
use crate::schema_hints::{suggest_series, suggest_users_are_items};
use crate::type_mapping::EventTypeMapper;
use crate::warnings::ImportWarnings;
use bytes::Bytes;
use docent_api::uploads::{
    ColumnUsage, ImportKind, ImportPreview, ImportWarning, MAX_CHUNK_BYTES, PreviewEventType, PreviewField,
    UploadFormat, UploadOptions, UploadedFile,
};
use docent_api::{items, users};
use docent_proto::v1::Event;
use docent_types::item::ItemState;
use docent_types::schema::{EventType, HidePolicy, Schema};
use docent_types::user::User;
use docent_types::{Result, event};
use itertools::Itertools;
use std::collections::BTreeMap;

/// The numbers of rows, rejected rows and event types that a preview shows.
const SHOWN_ROWS: usize = 10;
const SHOWN_REJECTIONS: usize = 20;
const SHOWN_EVENT_TYPES: usize = 50;

/// What the start of an uploaded file shows.
#[derive(Debug)]
pub struct InspectedUpload {
    pub preview: ImportPreview,
    /// The reader of the file's rows, or `None` if the preview has a problem.
    pub reader: Option<UploadReader>,
    /// The rating types that were inferred from the sample, by name, and that the import should add to the schema.
    pub inferred_types: BTreeMap<String, EventType>,
    /// The first chunk of a file of orders, which should be checked for [`InspectedUpload::show_orders`].
    pub order_chunk: Option<Box<OrderChunk>>,
    /// The items of other events, or of rows that may be those of stores, which should be looked up too.
    pub catalog_probe: Option<CatalogProbe>,
    /// Whether the sample has lines of stores.
    pub has_store_rows: bool,
    is_confirmed: bool,
}

impl InspectedUpload {
    /// Makes a doubt the preview's problem, or a note if the reading is confirmed. An earlier problem comes first.
    pub fn add_doubt(&mut self, doubt: Option<DoubtfulReading>) {
        let Some(doubt) = doubt.filter(|_| self.reader.is_some()) else { return };
        self.preview.is_doubtful = true;
        if self.is_confirmed {
            self.preview.notes.push(doubt.describe());
            return;
        }
        self.preview.problem = Some(format!("{}; if the reading is right, use {CONFIRM_FLAG}", doubt.describe()));
        self.reader = None;
    }

    /// Makes the preview show the first orders with the catalog's items, and what matched nothing.
    pub fn show_orders(&mut self, orders: &[ReadOrder], chunk: &OrderChunk, matcher: Option<&CatalogMatcher>) {
        show_events(&mut self.preview, order_events(orders.iter().take(SHOWN_ROWS)));
        self.preview.notes.extend(chunk.assembler.describe_amounts());
        let notes = matcher.map(CatalogMatcher::plan_notes).unwrap_or_default();
        self.preview.notes.extend(notes.iter().map(|note| format!("in the sample, {note}")));
        self.preview.warnings = ImportWarning::from_counts(chunk.warnings.counts());
    }
}

/// Returns the events that orders are stored as.
fn order_events<'a>(orders: impl Iterator<Item = &'a ReadOrder>) -> Vec<Event> {
    let events = orders.flat_map(|read| read.order.to_events().unwrap_or_default());
    events.filter(|event| !event.is_line_removal()).map(Into::into).collect()
}

fn show_events(preview: &mut ImportPreview, events: Vec<Event>) {
    let shown = events.into_iter().take(SHOWN_ROWS).filter_map(|event| event::Event::try_from(event).ok());
    preview.events = shown.map(Into::into).collect();
}

/// Previews the import of a file that starts with `head`. `now_ms` bounds future timestamps.
///
/// # Errors
/// `Invalid` for a bad option, for a `head` that is empty or too long, for a file that is not text, and for one that is
/// needed whole and is too large for that. Whatever other options could solve is reported as the preview's problem.
pub fn inspect_upload(
    mut file: UploadedFile,
    options: UploadOptions,
    head: Bytes,
    schema: &Schema,
    collection: CollectionAttributes,
    now_ms: i64,
) -> Result<InspectedUpload> {
    layout::validate(&file, &options)?;
    check_chunk_length(&head, file.size_bytes)?;
    let hash = blake3::hash(&head);
    let compressed_bytes = whole_file::is_compressed(&head).then_some(file.size_bytes);
    let sent = head.clone();
    let (mut text, mut contents) = (head, docent_unpack::Contents::default());
    if compressed_bytes.is_some() {
        (text, contents) = whole_file::decompress(&file.name, &text, file.size_bytes, options.part.as_deref())?;
        file.size_bytes = text.len() as u64;
    }
    let parts: Vec<String> = contents.parts.iter().map(|part| part.name.clone()).collect();
    let mut part_problem = None;
    if parts.len() > 1 {
        // The preview must list the parts even if this one is no text.
        if let Err(error) = UploadLayout::detect(file.clone(), options.clone(), &text) {
            (text, file.size_bytes, part_problem) = (Bytes::from_static(b"\n"), 1, Some(error.message));
        }
        if options.part.is_none() {
            part_problem = Some(format!("{} has the parts {parts:?}; choose one with the option `part`", file.name));
        }
    }
    let head = text.slice(..text.len().min(MAX_CHUNK_BYTES));
    let mut layout = UploadLayout::detect(file, options, &head)?;
    layout.compressed_bytes = compressed_bytes;
    layout.collection =
        Some(collection.with_declared(&schema.attributes.items)).filter(|known| *known != Default::default());
    let input = layout.head_input(&head).map_err(to_api_error)?;
    let preview = ImportPreview {
        kind: layout.options.kind,
        content: layout.options.kind.map(ImportKind::plain_content),
        format: layout.format,
        delimiter: (layout.format == UploadFormat::Csv).then(|| layout.delimiter.clone()),
        encoding: layout.encoding().name().to_owned(),
        has_header: layout.has_header(),
        ..ImportPreview::default()
    };
    let mut builder = PreviewBuilder {
        layout,
        head,
        input,
        schema,
        now_ms,
        preview,
        inferred_types: BTreeMap::new(),
        catalog_probe: None,
        has_store_rows: false,
        doubt: None,
        column_count: 0,
        read_error: None,
    };
    let kind = builder.map_columns();
    if builder.layout.is_read_whole {
        if text.len() as u64 != builder.layout.file.size_bytes {
            return Err(whole_file::too_large_error(&builder.layout.file));
        }
        builder.input = builder.layout.head_input(&text).map_err(to_api_error)?;
        builder.head = text;
    }
    let reader = match kind.and_then(|kind| builder.inspect(kind)) {
        Ok(mut reader) => {
            reader.file_hash = reader.needs_whole_file().then_some(*hash.as_bytes());
            Some(reader)
        }
        Err(error) => {
            builder.preview.problem = Some(to_api_error(error).message);
            None
        }
    };
    let reader = reader.filter(|_| part_problem.is_none());
    builder.preview.notes.extend(contents.hidden_sheets_note());
    if parts.len() > 1 {
        builder.preview.problem = part_problem.or(builder.preview.problem);
        builder.preview.part = builder.layout.options.part.or_else(|| parts.first().cloned());
        builder.preview.parts = parts;
    }
    if builder.preview.kind.is_none() {
        builder.preview.skip_reason = Some("this does not look like a table of events, items or users".to_owned());
    }
    let mut order_chunk = None;
    if let Some(mut reader) = reader.clone().filter(|_| builder.layout.plan.has_orders())
        && let Some(data) = reader.next_chunk().and_then(|range| sent.get(range.start as usize..))
        && let UploadRows::Orders(chunk) = reader.read_chunk(data, schema, now_ms, &ImportWarnings::default())?
    {
        order_chunk = Some(chunk);
    }
    let mut inspected = InspectedUpload {
        preview: builder.preview,
        reader,
        inferred_types: builder.inferred_types,
        order_chunk,
        catalog_probe: builder.catalog_probe,
        has_store_rows: builder.has_store_rows,
        is_confirmed: builder.layout.options.confirm_reading == Some(true),
    };
    inspected.add_doubt(builder.layout.plan.doubt);
    inspected.add_doubt(builder.doubt);
    Ok(inspected)
}

/// Fills in a preview step by step, so that it shows what was learned before a step failed.
struct PreviewBuilder<'a> {
    layout: UploadLayout,
    head: Bytes,
    input: InputFile,
    schema: &'a Schema,
    now_ms: i64,
    preview: ImportPreview,
    inferred_types: BTreeMap<String, EventType>,
    catalog_probe: Option<CatalogProbe>,
    has_store_rows: bool,
    /// What is implausible about the sampled events.
    doubt: Option<DoubtfulReading>,
    /// The number of all columns, of which the preview may list only some.
    column_count: usize,
    /// What ended the sample of a file that is read whole.
    read_error: Option<IngestError>,
}

impl PreviewBuilder<'_> {
    fn inspect(&mut self, kind: ImportKind) -> Result<UploadReader, IngestError> {
        if self.layout.is_read_whole {
            whole_file::check_line_count(&self.head, self.column_count)?;
        }
        for name in self.layout.ignored_options(kind) {
            self.preview.notes.push(format!("the option {name} does not apply to this file, and is ignored"));
        }

        let source = UploadSource::open(&self.layout, kind, self.input.clone(), self.schema, self.now_ms)?;
        let header_line_count = if self.layout.is_read_whole { 0 } else { self.input.lines_read() };
        let mut reader = UploadReader::new(self.layout.clone(), kind, &self.head, header_line_count)?;
        self.sample(source, &mut reader.attribute_formats);
        if let Some(error) = self.read_error.take() {
            return Err(error);
        }
        if self.preview.sampled_rows == 0 {
            return Err(self.no_rows_error());
        }
        if self.preview.rejected_rows == self.preview.sampled_rows {
            return Err(IngestError::unreadable("all rows at the start of the file are rejected")
                .with_hint("check the format, the encoding and the columns"));
        }
        Ok(reader)
    }

    /// Adds the columns and their mapping to the preview, and returns the kind of the rows.
    fn map_columns(&mut self) -> Result<ImportKind, IngestError> {
        let feed = feeds::detect(&self.input, &self.layout.dialect())?;
        if feed.is_some_and(|feed| feed.is_xml) {
            return self.plan_xml();
        }
        let sample = TableSample::read(&self.input, &self.layout.dialect(), self.layout.format)?;
        self.column_count = sample.column_names().len();
        self.layout.movielens_file = self.layout.recognize_movielens(&sample);
        self.preview.skip_reason = self.layout.movielens_file.and_then(MovieLensFile::skip_reason).map(str::to_owned);
        if self.layout.movielens_file.is_some() && self.preview.skip_reason.is_none() {
            self.preview.dataset = Some("movielens".to_owned());
        }
        self.preview.columns = self.layout.describe_columns(&sample, None, &[]);
        let kind = self.plan_reading(&sample)?;
        // The plan may have added constant columns.
        self.input = self.layout.head_input(&self.head)?;

        // A client needs the list of fields to correct a mapping that fails.
        self.preview.fields = layout::list_fields(kind, &self.layout.plan, BTreeMap::new());
        let is_item_table = kind == ImportKind::Items && self.layout.format == UploadFormat::Csv;
        if is_item_table && self.map_feed_or_properties(&sample, feed)? {
            return Ok(kind);
        }
        self.preview.fields = self.layout.map_fields(&sample, kind)?;
        self.preview.columns = self.layout.describe_columns(&sample, Some(kind), &self.preview.fields);
        match self.preview.fields.iter().find(|field| field.is_required && field.column.is_none()) {
            Some(field) => Err(IngestError::invalid_options(format!("no column is mapped to {}", field.name))
                .with_hint("choose its column")),
            None => Ok(kind),
        }
    }

    fn plan_xml(&mut self) -> Result<ImportKind, IngestError> {
        let is_other_kind = self.layout.options.kind.is_some_and(|kind| kind != ImportKind::Items);
        if is_other_kind || self.layout.format == UploadFormat::Jsonl {
            return Err(IngestError::invalid_options("the file is XML, which is read only as a feed of items"));
        }
        self.layout.is_read_whole = true;
        self.preview.kind = Some(ImportKind::Items);
        self.preview.content = Some(FileContent::Items);
        self.preview.delimiter = None;
        self.preview.has_header = false;
        Ok(ImportKind::Items)
    }

    /// Adds the mapping of a shop's export or of a table of properties. Returns false for any other table of items.
    fn map_feed_or_properties(
        &mut self,
        sample: &TableSample,
        feed: Option<DetectedFeed>,
    ) -> Result<bool, IngestError> {
        let options = self.layout.feed_options(self.schema, self.now_ms);
        let unused_indexes: Vec<usize>;
        if let Some(feed) = feed {
            (self.preview.fields, unused_indexes) =
                feeds::describe_columns(self.input.name(), sample.column_names(), feed.format, options)?;
            self.layout.is_read_whole = !feed.has_independent_rows();
        } else if let Some(mapping) = PropertyTableSource::detect_columns(&self.input, &options.entity)? {
            self.preview.fields.clear();
            for (name, _) in PROPERTY_FIELDS {
                let column = mapping.column_name(name).map(str::to_owned);
                self.preview.fields.push(PreviewField { name: name.to_owned(), is_required: false, column });
            }
            unused_indexes = mapping.unmapped_columns().into_iter().map(|(_, index)| index).collect();
            self.layout.is_read_whole = true;
        } else {
            return Ok(false);
        }
        self.preview.columns = self.layout.describe_columns(sample, Some(ImportKind::Items), &self.preview.fields);
        for index in unused_indexes {
            if let Some(column) = self.preview.columns.get_mut(index) {
                column.usage = ColumnUsage::Ignored;
            }
        }
        Ok(true)
    }

    /// Detects the kind of the rows, unless the options give it, and the columns that they leave open.
    fn plan_reading(&mut self, sample: &TableSample) -> Result<ImportKind, IngestError> {
        let content = match self.layout.options.kind {
            Some(kind) => kind.plain_content(),
            None => sample.detect_content().map_err(|error| match sample.guess_missing_id() {
                Some(guess) => error.with_hint(format!(
                    "choose whether the rows are events, items or users; for events, use {}",
                    guess.to_flags()
                )),
                None => error,
            })?,
        };
        let kind = content.kind();
        self.preview.content = Some(content);
        self.preview.kind = Some(kind);
        self.layout.plan = match kind {
            ImportKind::Events => sample.plan_events(&self.layout.event_defaults(self.now_ms)),
            ImportKind::Items if sample.is_feed()? => return Ok(kind),
            ImportKind::Items => sample.plan_items(),
            ImportKind::Users => sample.plan_users(),
        };
        // The options can turn the recognition of orders on or off.
        if kind == ImportKind::Events {
            let has_orders = self.layout.plan.has_orders();
            self.preview.content = Some(if has_orders { FileContent::Orders } else { FileContent::Events });
        }
        self.catalog_probe = self.layout.plan.store_probe.take().map(|probe| *probe);
        self.preview.notes.append(&mut self.layout.plan.notes);
        Ok(kind)
    }

    fn no_rows_error(&self) -> IngestError {
        if self.head.len() as u64 == self.layout.file.size_bytes {
            return IngestError::unreadable("the file has no rows");
        }
        IngestError::unreadable(format!("the first {} bytes of the file hold no whole row", self.head.len()))
            .with_hint("import it with `docent import`")
    }

    /// Adds the first rows to the preview, and sets the `formats` that they suggest for attributes.
    fn sample(&mut self, source: UploadSource, formats: &mut AttributeFormats) {
        let declared = &self.schema.attributes;
        match source {
            UploadSource::Events(source) => self.sample_events(source),
            UploadSource::Orders(source) => self.sample_orders(*source),
            UploadSource::Items(source) => {
                let records = self.sample_entities(source, formats);
                let states = records.into_iter().filter_map(|item| ItemState::try_from(item).ok());
                let shown = states.map(|state| items::Item::from_state(state, &declared.items));
                self.preview.items = shown.map(|item| items::Item { events: None, ..item }).collect();
            }
            UploadSource::Users(source) => {
                let records = self.sample_entities(source, formats);
                let states = records.into_iter().filter_map(|user| User::try_from(user).ok());
                let shown = states.map(|user| users::User::from_state(user, &declared.users));
                self.preview.users = shown.map(|user| users::User { events: None, ..user }).collect();
            }
        }
    }

    fn sample_events(&mut self, mut source: impl ImportSource<Record = Event>) {
        let mut rows = self.read_sample(&mut source, PREVIEW_EVENTS);
        EventTypeMapper::new(self.schema).map_rows(&mut rows, &source.warnings());
        let events = self.summarize(&source, rows);
        self.describe_events(events);
    }

    fn sample_orders(&mut self, mut source: OrderRowSource) {
        for (index, column) in self.preview.columns.iter_mut().enumerate() {
            if column.usage == ColumnUsage::Ignored && source.reads_unmapped(index) {
                column.usage = ColumnUsage::Field;
            }
        }
        let rows = self.read_sample(&mut source, PREVIEW_EVENTS);
        let rows = self.summarize(&source, rows);
        let orders = source.into_assembler().assemble(rows, &CatalogMatcher::default());
        self.describe_events(order_events(orders.iter().flat_map(|row| &row.record)));
    }

    fn describe_events(&mut self, events: Vec<Event>) {
        let sampled: Vec<&Event> = events.iter().collect();
        let meaning = check_meaning(&sampled, self.schema);
        self.preview.notes.push(meaning.note);
        self.doubt = meaning.doubt.or_else(|| check_reversals(&sampled, self.schema, &self.layout.plan));
        if !self.layout.plan.has_orders() && !self.schema.users_are_items {
            self.catalog_probe = Some(CatalogProbe::new(&sampled, &self.layout.plan));
        }
        self.preview.notes.extend(suggest_users_are_items(events.iter()).filter(|_| !self.schema.users_are_items));
        for (event_type, values) in rating_scale::values_by_type(events.iter()) {
            match rating_scale::check_rating_scale(self.schema, &event_type, &values) {
                RatingScaleAction::Accept => {}
                RatingScaleAction::Warn(note) => self.preview.notes.push(note),
                RatingScaleAction::Declare(inferred) => {
                    self.preview.notes.push(ScaleDeclaration::Planned.describe(&event_type, &inferred));
                    self.inferred_types.insert(event_type, *inferred);
                }
            }
        }

        let values_by_type = events.iter().map(|event| (event.r#type.as_str(), event.value)).into_group_map();
        for (name, values) in BTreeMap::from_iter(values_by_type).into_iter().take(SHOWN_EVENT_TYPES) {
            let declared = self.inferred_types.get(name).or(self.schema.types.get(name));
            self.preview.event_types.push(describe_event_type(name, &values, declared));
        }
        show_events(&mut self.preview, events);
    }

    /// Returns the records to show, and sets the `formats` that the whole sample suggests for the attributes.
    fn sample_entities<T: ReadableEntity>(
        &mut self,
        mut source: EntitySource<T>,
        formats: &mut AttributeFormats,
    ) -> Vec<T> {
        let rows = self.read_sample(&mut source, PREVIEW_RECORDS);
        let declared = T::attribute_types(self.schema.attributes.clone());
        let records = rows.iter().filter_map(|row| row.record.as_ref().ok()).map(|update| &update.record);
        let parser = self.layout.timestamp_parser();
        let mut converter = AttributeConverter::for_records(declared.clone(), records, parser, source.warnings());
        *formats = converter.formats();

        let updates = self.summarize(&source, converter.convert_rows(rows));
        self.has_store_rows = updates.iter().any(|update| update.store_code.is_some());
        let descriptions = describe_attribute_types(updates.iter().map(|update| &update.record), &declared);
        if !descriptions.is_empty() {
            self.preview.notes.push(format!("attributes: {}", descriptions.join(", ")));
        }
        if self.preview.content != Some(FileContent::Stock) {
            self.preview.notes.extend(describe_missing_content(updates.iter().map(|update| &update.record)));
        }
        let names = updates.iter().flat_map(|update| update.record.attributes()).map(|(name, _)| name.as_str());
        self.preview.notes.extend(suggest_series(names).filter(|_| self.schema.series.is_none()));
        self.preview.notes.push("fields that the file lacks are kept; an empty cell or a null removes a value".into());
        updates.into_iter().take(SHOWN_ROWS).map(|update| update.record).collect()
    }

    /// Reads up to `max_rows` rows, and extrapolates how many the file has.
    fn read_sample<S: ImportSource>(&mut self, source: &mut S, max_rows: usize) -> Vec<SourceRow<S::Record>> {
        let limits = RowLimits { max_rows, max_bytes: MAX_PREVIEW_BYTES };
        let sample = chunk::read_rows(source, &self.input, self.layout.format, limits);
        let read_bytes = if self.layout.is_read_whole {
            sample.position_in_whole_file(&self.head, &self.layout.line_break())
        } else {
            chunk::length_of_lines(&self.head, sample.lines_read, &self.layout.line_break())
        };
        self.read_error = sample.error.filter(|_| self.layout.is_read_whole);
        let rows = sample.rows;
        self.preview.sampled_rows = rows.len() as u64;
        self.preview.estimated_rows =
            self.preview.sampled_rows.saturating_mul(self.layout.file.size_bytes) / read_bytes.max(1) as u64;
        rows
    }

    /// Adds the source's notes and warnings and the rejected rows to the preview, and returns the other rows' records
    /// without their personal data.
    fn summarize<S: ImportSource>(&mut self, source: &S, mut rows: Vec<SourceRow<S::Record>>) -> Vec<S::Record> {
        PersonalDataFilter::new(self.schema.attributes.users.clone(), source.warnings()).apply_to_rows(&mut rows);
        let name_prefix = format!("{}: ", source.name());
        for note in source.plan_notes() {
            self.preview.notes.push(note.strip_prefix(&name_prefix).unwrap_or(&note).to_owned());
        }
        self.preview.warnings = ImportWarning::from_counts(source.warnings().counts());
        let rows = rows.into_iter().map(|row| row.record.map_err(|reason| reason.at_line(row.line)));
        let (records, mut rejected): (Vec<_>, Vec<_>) = rows.partition_result();
        self.preview.rejected_rows = rejected.len() as u64;
        rejected.truncate(SHOWN_REJECTIONS);
        self.preview.rejected = rejected;
        records
    }
}

/// Says in plain words what events with these values count as, and whether they hide their items.
fn describe_effect(declared: &EventType, values: &[Option<f32>]) -> String {
    let like_count = values.iter().filter(|value| declared.signal(**value) > 0.0).count() as u64;
    let dislike_count = values.iter().filter(|value| declared.signal(**value) < 0.0).count() as u64;
    let neutral_count = values.len() as u64 - like_count - dislike_count;
    let counts = [(like_count, "like"), (dislike_count, "dislike"), (neutral_count, "neutral event")];
    let mut text =
        counts.iter().filter(|(count, _)| *count > 0).map(|(count, noun)| pluralize(*count, noun)).join(", ");
    if let Some(scale) = declared.scale {
        text += &format!(" on the scale {scale}");
    }
    if let Some(threshold) = declared.likes_from {
        text += &format!("; a value of {threshold} or more is a like");
    }
    if let Some(threshold) = declared.dislikes_below {
        text += &format!("; a value below {threshold} is a dislike");
    }
    match declared.hides {
        HidePolicy::Never => text,
        HidePolicy::Always => format!("{text}; the item is not recommended to that user again"),
        HidePolicy::Days(_) => format!("{text}; the item is not recommended to that user for {}", declared.hides),
    }
}

/// Describes what becomes of events with these values, given the declaration of their type.
fn describe_event_type(name: &str, values: &[Option<f32>], declared: Option<&EventType>) -> PreviewEventType {
    let meaning = match declared {
        None => "the schema does not declare this type, so its events are stored but have no effect; declare it with \
                 `docent schema apply`"
            .to_owned(),
        Some(declared) => describe_effect(declared, values),
    };
    PreviewEventType { name: name.to_owned(), count: values.len() as u64, is_declared: declared.is_some(), meaning }
}
