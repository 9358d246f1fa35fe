//! Samples the first rows of an upload, to show how it would be imported and to fix the formats of its attributes.

use super::chunk::{self, ChunkRows, RowLimits};
use super::layout::{self, FileColumns, MovieLensFile, UploadLayout};
use super::reader::{UploadReader, UploadSource, check_chunk_length};
use super::to_api_error;
use crate::attributes::{PREVIEW_RECORDS, describe_attribute_types, describe_missing_content};
use crate::convert::{AttributeConverter, AttributeFormats};
use crate::csv::CsvDialect;
use crate::detection::{FileContent, TableSample};
use crate::entities::EntitySource;
use crate::error::IngestError;
use crate::feeds;
use crate::file::InputFile;
use crate::messages::{format_count, pluralize};
use crate::orders::{CatalogMatcher, OrderLineSource, OrderRow};
use crate::preview::MAX_PREVIEW_BYTES;
use crate::properties::PropertyTableSource;
use crate::rating_scale::{self, PREVIEW_EVENTS, RatingScaleAction, ScaleDeclaration};
use crate::row::{ImportEntity, ImportSource, SourceRow};
use crate::warnings::ImportWarnings;
use bytes::Bytes;
use docent_api::uploads::{
    ImportKind, ImportPreview, ImportWarning, PreviewEventType, UploadFormat, UploadOptions, UploadedFile,
};
use docent_api::{items, users};
use docent_proto::v1::Event;
use docent_types::item::ItemState;
use docent_types::schema::{EventType, Schema};
use docent_types::user::User;
use docent_types::{Result, event};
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
    /// The sample of a file of orders, whose products should be looked up for [`InspectedUpload::show_matches`].
    pub order_rows: Vec<OrderRow>,
}

impl InspectedUpload {
    /// Makes the preview show the catalog's items for the sampled orders, and what matched nothing.
    pub fn show_matches(&mut self, matcher: &CatalogMatcher) {
        let warnings = ImportWarnings::default();
        let rows = std::mem::take(&mut self.order_rows);
        let events = rows.into_iter().filter_map(|row| matcher.resolve(row, &warnings)?.record.ok()).collect();
        show_events(&mut self.preview, events);
        self.preview.notes.extend(matcher.plan_notes().iter().map(|note| format!("in the sample, {note}")));
        self.preview.warnings.extend(ImportWarning::from_counts(warnings.counts()));
    }
}

fn show_events(preview: &mut ImportPreview, events: Vec<Event>) {
    let shown = events.into_iter().take(SHOWN_ROWS).filter_map(|event| event::Event::try_from(event).ok());
    preview.events = shown.map(Into::into).collect();
}

/// Previews the import of a file that starts with `head`. `now_ms` bounds future timestamps.
///
/// # Errors
/// `Invalid` for a bad option, for a `head` that is empty or too long, for a file that is not plain text, and for a
/// shop's feed that cannot be read in chunks. Whatever other options could solve is reported as the preview's problem
/// instead.
pub fn inspect_upload(
    file: UploadedFile,
    options: UploadOptions,
    head: Bytes,
    schema: &Schema,
    now_ms: i64,
) -> Result<InspectedUpload> {
    let layout = UploadLayout::detect(file, options, &head)?;
    check_chunk_length(&head, layout.file.size_bytes)?;
    let input = layout.head_input(&head).map_err(to_api_error)?;
    refuse_feed_that_needs_whole_file(&layout, &input).map_err(to_api_error)?;
    let preview = empty_preview(&layout);
    let mut builder = PreviewBuilder {
        layout,
        head,
        input,
        schema,
        now_ms,
        preview,
        inferred_types: BTreeMap::new(),
        order_rows: Vec::new(),
    };
    let reader = match builder.inspect() {
        Ok(reader) => Some(reader),
        Err(error) => {
            builder.preview.problem = Some(to_api_error(error).message);
            None
        }
    };
    if builder.preview.kind.is_none() {
        builder.preview.skip_reason = Some("this does not look like a table of events, items or users".to_owned());
    }
    Ok(InspectedUpload {
        preview: builder.preview,
        reader,
        inferred_types: builder.inferred_types,
        order_rows: builder.order_rows,
    })
}

/// Refuses XML, and the exports in which one product takes several rows, which a chunk could separate. They are looked
/// for whatever the options say, because reading them as ordinary tables would store wrong items.
fn refuse_feed_that_needs_whole_file(layout: &UploadLayout, input: &InputFile) -> Result<(), IngestError> {
    let dialect = CsvDialect { has_header: true, ..layout.dialect() };
    let is_table = layout.format == UploadFormat::Csv;
    let detected = feeds::detect(input, &dialect)?;
    let Some(feed) = detected.filter(|feed| feed.is_xml || (is_table && !feed.has_independent_rows())) else {
        return Ok(());
    };
    let kind = if feed.is_xml { "XML".to_owned() } else { format!("a {}", feed.format.title) };
    Err(IngestError::unreadable(format!("{} is {kind}, which must be read whole and cannot be uploaded", input.name()))
        .with_hint("import it with `docent import items FILE`"))
}

fn empty_preview(layout: &UploadLayout) -> ImportPreview {
    ImportPreview {
        kind: layout.options.kind,
        format: layout.format,
        delimiter: (layout.format == UploadFormat::Csv).then(|| layout.delimiter.clone()),
        encoding: layout.encoding().name().to_owned(),
        has_header: layout.has_header(),
        dataset: None,
        skip_reason: None,
        problem: None,
        columns: Vec::new(),
        fields: Vec::new(),
        events: Vec::new(),
        items: Vec::new(),
        users: Vec::new(),
        sampled_rows: 0,
        rejected_rows: 0,
        estimated_rows: 0,
        rejected: Vec::new(),
        event_types: Vec::new(),
        notes: Vec::new(),
        warnings: Vec::new(),
    }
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
    order_rows: Vec<OrderRow>,
}

impl PreviewBuilder<'_> {
    fn inspect(&mut self) -> Result<UploadReader, IngestError> {
        let kind = self.map_columns()?;
        let is_item_table = kind == ImportKind::Items && self.layout.format == UploadFormat::Csv;
        if is_item_table && PropertyTableSource::detect_columns(&self.input, &self.layout.entity_options())?.is_some() {
            let message = "the file has one line for each property of an item, so it must be read in several passes";
            return Err(IngestError::unreadable(message).with_hint("import it with `docent import items`"));
        }
        for name in self.layout.ignored_options(kind) {
            self.preview.notes.push(format!("the option {name} does not apply to this file, and is ignored"));
        }

        let source = UploadSource::open(&self.layout, kind, self.input.clone(), self.schema, self.now_ms)?;
        let mut reader = UploadReader::new(self.layout.clone(), kind, &self.head, self.input.lines_read())?;
        reader.attribute_formats = self.sample(source);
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
        let columns = FileColumns::read(&self.layout, &self.input)?;
        self.layout.movielens_file = columns.movielens_file(&self.layout);
        self.preview.skip_reason = self.layout.movielens_file.and_then(MovieLensFile::skip_reason).map(str::to_owned);
        if self.layout.movielens_file.is_some() && self.preview.skip_reason.is_none() {
            self.preview.dataset = Some("movielens".to_owned());
        }
        self.preview.columns = columns.describe(&self.layout, None, &[]);
        let kind = self.plan_reading()?;
        // The plan may have added constant columns.
        self.input = self.layout.head_input(&self.head)?;
        let columns = FileColumns::read(&self.layout, &self.input)?;

        // A client needs the list of fields to correct a mapping that fails.
        self.preview.fields = layout::list_fields(kind, &self.layout.plan, BTreeMap::new());
        self.preview.fields = columns.map_fields(&self.layout, kind)?;
        self.preview.columns = columns.describe(&self.layout, Some(kind), &self.preview.fields);
        match self.preview.fields.iter().find(|field| field.is_required && field.column.is_none()) {
            Some(field) => Err(IngestError::invalid_options(format!("no column is mapped to {}", field.name))
                .with_hint("choose its column")),
            None => Ok(kind),
        }
    }

    /// Detects the kind of the rows, unless the options give it, and the columns that they leave open.
    fn plan_reading(&mut self) -> Result<ImportKind, IngestError> {
        let sample = TableSample::read(&self.input, &self.layout.dialect(), self.layout.format)?;
        let kind = match self.layout.options.kind {
            Some(kind) => kind,
            None => {
                let content = sample.detect_content()?;
                if content == FileContent::Stock {
                    self.preview.notes.push(format!("the file holds {}", content.name()));
                }
                content.kind()
            }
        };
        self.preview.kind = Some(kind);
        self.layout.plan = match kind {
            ImportKind::Events => sample.plan_events(&self.layout.event_defaults(self.now_ms)),
            ImportKind::Items if sample.is_feed()? => return Ok(kind),
            ImportKind::Items => sample.plan_items(),
            ImportKind::Users => sample.plan_users(),
        };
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

    /// Adds the first rows to the preview, and returns the formats that they suggest for attributes.
    fn sample(&mut self, source: UploadSource) -> AttributeFormats {
        let declared = &self.schema.attributes;
        match source {
            UploadSource::CsvEvents(source) => {
                self.sample_events(source);
                AttributeFormats::default()
            }
            UploadSource::JsonlEvents(source) => {
                self.sample_events(source);
                AttributeFormats::default()
            }
            UploadSource::Orders(source) => {
                self.sample_orders(*source);
                AttributeFormats::default()
            }
            UploadSource::Items(source) => {
                let (records, formats) = self.sample_entities(source);
                let states = records.into_iter().filter_map(|item| ItemState::try_from(item).ok());
                let shown = states.map(|state| items::Item::from_state(state, &declared.items));
                self.preview.items = shown.map(|item| items::Item { events: None, ..item }).collect();
                formats
            }
            UploadSource::Users(source) => {
                let (records, formats) = self.sample_entities(source);
                let states = records.into_iter().filter_map(|user| User::try_from(user).ok());
                let shown = states.map(|user| users::User::from_state(user, &declared.users));
                self.preview.users = shown.map(|user| users::User { events: None, ..user }).collect();
                formats
            }
        }
    }

    fn sample_events(&mut self, mut source: impl ImportSource<Record = Event>) {
        let rows = self.read_sample(&mut source, PREVIEW_EVENTS);
        let events = self.summarize(&source, rows);
        self.describe_events(events);
    }

    fn sample_orders(&mut self, mut source: OrderLineSource) {
        self.order_rows = self.read_sample(&mut source, PREVIEW_EVENTS);
        let lines = self.summarize(&source, self.order_rows.clone());
        self.describe_events(lines.into_iter().flatten().map(|line| line.event).collect());
    }

    fn describe_events(&mut self, events: Vec<Event>) {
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

        let mut values_by_type: BTreeMap<&str, Vec<Option<f32>>> = BTreeMap::new();
        for event in &events {
            values_by_type.entry(&event.r#type).or_default().push(event.value);
        }
        for (name, values) in values_by_type.into_iter().take(SHOWN_EVENT_TYPES) {
            let declared = self.inferred_types.get(name).or(self.schema.types.get(name));
            self.preview.event_types.push(describe_event_type(name, &values, declared));
        }
        show_events(&mut self.preview, events);
    }

    /// Returns the records to show, and the formats that the whole sample suggests for the attributes.
    fn sample_entities<T: ImportEntity>(&mut self, mut source: EntitySource<T>) -> (Vec<T>, AttributeFormats) {
        let rows = self.read_sample(&mut source, PREVIEW_RECORDS);
        let declared = T::attribute_types(self.schema.attributes.clone());
        let records = rows.iter().filter_map(|row| row.record.as_ref().ok()).map(|update| &update.record);
        let mut converter = AttributeConverter::for_records(
            declared.clone(),
            records,
            self.layout.timestamp_parser(),
            source.warnings(),
        );
        let formats = converter.formats();

        let rows = converter.convert_rows(rows);
        let updates = self.summarize(&source, rows);
        let descriptions = describe_attribute_types(updates.iter().map(|update| &update.record), &declared);
        if !descriptions.is_empty() {
            self.preview.notes.push(format!("attributes: {}", descriptions.join(", ")));
        }
        self.preview.notes.extend(describe_missing_content(updates.iter().map(|update| &update.record)));
        self.preview.notes.push("fields that the file lacks are kept; an empty cell or a null removes a value".into());
        (updates.into_iter().take(SHOWN_ROWS).map(|update| update.record).collect(), formats)
    }

    /// Reads up to `max_rows` rows, and extrapolates how many the file has.
    fn read_sample<S: ImportSource>(&mut self, source: &mut S, max_rows: usize) -> Vec<SourceRow<S::Record>> {
        let limits = RowLimits { max_rows, max_bytes: MAX_PREVIEW_BYTES };
        let ChunkRows { rows, lines_read } = chunk::read_rows(source, &self.input, self.layout.format, limits);
        let read_bytes = chunk::length_of_lines(&self.head, lines_read, self.layout.encoding());
        self.preview.sampled_rows = rows.len() as u64;
        self.preview.estimated_rows =
            self.preview.sampled_rows.saturating_mul(self.layout.file.size_bytes) / read_bytes.max(1) as u64;
        rows
    }

    /// Adds the source's notes and warnings and the rejected rows to the preview, and returns the other rows' records.
    fn summarize<S: ImportSource>(&mut self, source: &S, rows: Vec<SourceRow<S::Record>>) -> Vec<S::Record> {
        let name_prefix = format!("{}: ", source.name());
        for note in source.plan_notes() {
            self.preview.notes.push(note.strip_prefix(&name_prefix).unwrap_or(&note).to_owned());
        }
        self.preview.warnings = ImportWarning::from_counts(source.warnings().counts());
        let mut records = Vec::new();
        for SourceRow { line, record } in rows {
            match record {
                Ok(record) => records.push(record),
                Err(reason) => {
                    self.preview.rejected_rows += 1;
                    if self.preview.rejected.len() < SHOWN_REJECTIONS {
                        self.preview.rejected.push(reason.at_line(line));
                    }
                }
            }
        }
        records
    }
}

/// Describes what becomes of events with these values, given the declaration of their type.
fn describe_event_type(name: &str, values: &[Option<f32>], declared: Option<&EventType>) -> PreviewEventType {
    let meaning = match declared {
        None => "the schema does not declare this type, so its events are stored but have no effect; declare it with \
                 `docent schema apply`"
            .to_owned(),
        Some(declared) => {
            let like_count = values.iter().filter(|value| declared.signal(**value) > 0.0).count() as u64;
            let dislike_count = values.iter().filter(|value| declared.signal(**value) < 0.0).count() as u64;
            let neutral_count = values.len() as u64 - like_count - dislike_count;
            format!(
                "{}, {} and {} neutral, because the type is {declared}",
                pluralize(like_count, "like"),
                pluralize(dislike_count, "dislike"),
                format_count(neutral_count)
            )
        }
    };
    PreviewEventType { name: name.to_owned(), count: values.len() as u64, is_declared: declared.is_some(), meaning }
}
