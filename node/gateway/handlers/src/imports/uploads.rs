//! Imports a file that a client sends in chunks.
//!
//! [`docent_ingest::upload`] turns each chunk into rows, which are stored by the operation that `docent import`
//! calls, with its permission, pseudonyms and consent checks. The state between chunks is in the client's cursor, so
//! a node keeps nothing, and the file's bytes exist only in the memory of one request.

use super::ImportHandlers;
use super::order_uploads::{OrderUpload, missing_role_note};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use docent_api::imports::ImportCounts;
use docent_api::operations::Operation;
use docent_api::uploads::{
    ImportKind, ImportPreview, ImportWarning, NextChunk, RejectedLine, UploadChunkRequest, UploadProgress,
    UploadRequest,
};
use docent_gateway::data::events::{EventIngester, EventInput};
use docent_gateway::data::list_cursor::ListCursorCodec;
use docent_ingest::batch::{BatchResult, NumberedRecords, RecordOutcome, SendOutcome, group_by_user};
use docent_ingest::catalog::CollectionAttributes;
use docent_ingest::declarations::{add_declarations, add_event_types};
use docent_ingest::orders::TITLES_NOT_STORED;
use docent_ingest::rating_scale::ScaleDeclaration;
use docent_ingest::row::{EntityUpdate, ImportRecord, STOCK_WITHOUT_CATALOG, SourceRow, list_store_items};
use docent_ingest::upload::{
    InspectedUpload, MAX_DECOMPRESSED_BYTES, MAX_UPLOAD_INDEX_BYTES, OrderChunk, UploadReader, UploadRows,
    inspect_upload, is_compressed,
};
use docent_ingest::warnings::ImportWarnings;
use docent_proto::v1;
use docent_runtime::threads::block_in_place_if;
use docent_types::codec::FieldSince36;
use docent_types::import::{ImportEntry, ItemUpdate, UpdateOptions, UserUpdate};
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::schema::EventType;
use docent_types::upgrade::Feature;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The limit on a cursor. The limits on the header, the options, the columns and the warnings keep it below this.
const MAX_CURSOR_BYTES: usize = 2 << 20;
/// The most memory that rows take for each byte of their text, as in a file with many empty cells.
const ROW_BYTES_PER_TEXT_BYTE: usize = 128;
/// The most memory that the rows of a sample or a batch take, with the line that is being parsed.
const MAX_ROW_BYTES: usize = 32 << 20;
/// This much Base64 holds the bytes that tell a file's format.
const MAGIC_BASE64_BYTES: usize = 8;

/// The state of an upload between two requests.
#[derive(Serialize, Deserialize)]
struct UploadCursor {
    reader: UploadReader,
    /// The import's entry in the list, if it has one.
    import: Option<ImportEntry>,
    /// Whether the items of stores' lines are created, because the catalog was empty at the start.
    lists_store_items: bool,
    counts: ImportCounts,
    /// The number of rows for each warning.
    warnings: BTreeMap<String, u64>,
    #[serde(with = "FieldSince36::<6>")]
    orders: Option<OrderUpload>,
}

impl<'a> ImportHandlers<'a> {
    /// Shows how a file would be imported.
    ///
    /// # Errors
    /// `Invalid` for a bad option, and for a file that is empty, is not text, or is too large for its format.
    pub fn preview_import(self, request: UploadRequest) -> BoxFuture<'a, Result<ImportPreview>> {
        Box::pin(async move { Ok(self.inspect(Operation::PreviewImport, request).await?.0.preview) })
    }

    /// Prepares a file's import, and returns the first chunk to send. No row is stored yet, so a call whose response
    /// is lost leaves at most an unfinished entry in the list of imports.
    ///
    /// # Errors
    /// `Invalid` if the preview fails or has a problem; `PermissionDenied` if the caller may not store the file's kind
    /// of rows.
    pub fn start_upload(self, request: UploadRequest) -> BoxFuture<'a, Result<UploadProgress>> {
        Box::pin(async move {
            let part = request.options.part.as_ref().map(|part| format!(" › {part}")).unwrap_or_default();
            let mut source = format!("upload {}{part}", request.file.name);
            source.truncate(source.floor_char_boundary(docent_types::import::MAX_SOURCE_BYTES));
            let is_check_only = request.options.check_only == Some(true);
            let (inspected, mut orders) = self.inspect(Operation::StartUpload, request).await?;
            let Some(reader) = inspected.reader.filter(|_| is_check_only || inspected.preview.problem.is_none()) else {
                return Err(Error::invalid("file", inspected.preview.problem.unwrap_or_default()));
            };
            self.gateway.principal().authorize(storing_operation(reader.kind()))?;
            if is_check_only && orders.is_none() {
                return Err(Error::invalid("options.check_only", "check_only applies only to a file of orders"));
            }

            let mut notes = Vec::new();
            let lists_store_items = inspected.has_store_rows && self.read_first_items().await?.is_empty();
            if lists_store_items {
                notes.push(STOCK_WITHOUT_CATALOG.to_owned());
            }
            let earlier_schema = self.gateway.current_schema();
            for (name, inferred) in inspected.inferred_types {
                let declaration = match self.declare_event_type(&name, inferred.clone()).await {
                    Ok(revision) => ScaleDeclaration::Applied(revision),
                    Err(error) => ScaleDeclaration::Failed(error),
                };
                notes.push(declaration.describe(&name, &inferred));
            }

            if let Some(upload) = &mut orders {
                if !is_check_only {
                    let mut answers = upload.check.implied_answers();
                    answers.extend(&reader.order_answers());
                    let failure = self.remember_answers(&answers).await;
                    upload.applies_zone = failure.is_some() && answers.time_zone.is_some();
                    notes.extend(failure);
                }
                upload.start(is_check_only);
            } else {
                notes.extend(self.remember_answers(&reader.order_answers()).await);
            }

            let mut import = None;
            if reader.kind() != ImportKind::Users && !is_check_only {
                let started_ms = self.gateway.clock().now_ms();
                let mut entry = ImportEntry { source, started_ms, ..ImportEntry::default() };
                let sampled_types = inspected.preview.event_types.iter().map(|sampled| sampled.name.as_str());
                let order_type = inspected.preview.orders.is_some().then_some("purchase");
                add_event_types(&mut entry.event_types, order_type.into_iter().chain(sampled_types));
                if self.gateway.principal().check_roles(Operation::ApplySchema).is_ok() {
                    add_declarations(&mut entry.declarations, &earlier_schema, &self.gateway.current_schema());
                }
                match self.record_import(entry).await {
                    Ok(entry) => import = Some(entry),
                    // Storing rows needs no coordinator.
                    Err(error) => notes.push(format!("this import has no number to undo it by: {}", error.message)),
                }
            }
            let keeps_formats = self.gateway.newest_metadata().supports(Feature::UploadColumnFormats);
            let cursor = UploadCursor {
                reader: if keeps_formats { reader } else { reader.for_older_nodes() },
                import,
                lists_store_items,
                counts: ImportCounts::default(),
                warnings: BTreeMap::new(),
                orders,
            };
            Ok(self.describe_progress(cursor, Vec::new(), notes))
        })
    }

    /// Imports one chunk's rows, and returns the next chunk to send. After the last, it completes the import's entry.
    ///
    /// # Errors
    /// `Conflict` for a damaged cursor; `Invalid` for data of the wrong length; the errors of storing the rows, after
    /// which the same request can be sent again.
    pub fn upload_chunk(self, request: UploadChunkRequest) -> BoxFuture<'a, Result<UploadProgress>> {
        Box::pin(async move {
            let warnings = ImportWarnings::default();
            let chunk_key = chunk_key(&request);
            // Storing is admitted by itself, so that a request never holds two permits.
            let (mut cursor, rows) =
                self.gateway.admit(Operation::UploadChunk, self.read_chunk(request, &warnings)).await?;
            let import_number = cursor.import.as_ref().map(|import| import.number);
            if cursor.lists_store_items
                && let UploadRows::Items(rows) = &rows
            {
                let listed = list_store_items(rows.iter().filter_map(|row| row.record.as_ref().ok()));
                if !listed.is_empty() {
                    self.write_items(listed, import_number).await?;
                }
            }
            let mut outcome = match rows {
                UploadRows::Events(rows) => self.store_events(rows, import_number, chunk_key).await?,
                UploadRows::Orders(chunk) => {
                    let upload = cursor.orders.get_or_insert_default();
                    if upload.is_checking {
                        return self.check_chunk(cursor, *chunk).await;
                    }
                    self.store_orders(*chunk, upload, import_number, &warnings).await?
                }
                UploadRows::Items(rows) => self.store_items(rows, import_number).await?,
                UploadRows::Users(rows) => self.store_users(rows).await?,
            };
            cursor.counts.add(outcome.counts);
            warnings.record_all(outcome.warnings);
            cursor.warnings = warnings.counts();
            outcome.rejected.sort_by_key(|(line, _)| *line);
            let rejected_lines = outcome.rejected.into_iter().map(|(line, reason)| reason.at_line(line)).collect();

            let mut notes = Vec::new();
            if cursor.reader.next_chunk().is_none()
                && let Some(import) = cursor.import.clone()
            {
                let ImportCounts { accepted, duplicate, rejected, .. } = cursor.counts;
                let finished_ms = Some(self.gateway.clock().now_ms());
                let finished = ImportEntry { finished_ms, accepted, duplicate, rejected, ..import };
                if let Err(error) = self.record_import(finished).await {
                    notes.push(format!("the import is complete, but will be listed as unfinished: {}", error.message));
                }
            }
            Ok(self.describe_progress(cursor, rejected_lines, notes))
        })
    }

    /// Adds a chunk of orders to the sums. After the last, the upload goes back to the start to store them.
    async fn check_chunk(self, mut cursor: UploadCursor, mut chunk: OrderChunk) -> Result<UploadProgress> {
        let upload = cursor.orders.get_or_insert_default();
        self.check_orders(&mut chunk, upload).await?;
        let mut notes = if chunk.is_last { upload.check.notes() } else { Vec::new() };
        if chunk.is_last && !upload.is_check_only {
            if let Some(problem) = upload.problem() {
                return Err(Error::invalid("file", format!("nothing was stored: {problem}")));
            }
            notes.extend(self.remember_answers(&upload.check.implied_answers()).await);
            upload.is_checking = false;
            cursor.reader.rewind();
        }
        Ok(self.describe_progress(cursor, Vec::new(), notes))
    }

    /// Inspects the start of a file and, if it has events or orders, looks up their items.
    async fn inspect(
        self,
        operation: Operation,
        request: UploadRequest,
    ) -> Result<(InspectedUpload, Option<OrderUpload>)> {
        let may_have_items = request.options.kind.is_none_or(|kind| kind == ImportKind::Items);
        let sampled = if may_have_items { self.sample_attributes().await } else { Ok(Default::default()) };
        let collection = sampled.as_ref().cloned().unwrap_or_default();
        let mut inspected = self.gateway.admit(operation, self.inspect_head(request, collection)).await?;
        // A caller who may not read items cannot store them either.
        if let Err(error) = sampled
            && inspected.preview.kind == Some(ImportKind::Items)
            && error.kind != ErrorKind::PermissionDenied
        {
            return Err(error);
        }
        let mut orders = None;
        if let Some(mut chunk) = inspected.order_chunk.take() {
            let upload = orders.insert(OrderUpload::default());
            upload.has_two_passes = !chunk.is_last;
            let (read_orders, matcher) = self.check_orders(&mut chunk, upload).await?;
            inspected.show_orders(&read_orders, &chunk, matcher.as_ref());
            let preview = &mut inspected.preview;
            preview.notes.extend(matcher.is_none().then(missing_role_note).into_iter().chain(upload.check.notes()));
            preview.orders = Some(upload.summary(chunk.is_last));
            preview.problem = preview.problem.take().or_else(|| upload.problem());
        }
        if inspected.reader.is_some()
            && let Some(probe) = inspected.catalog_probe.take()
        {
            match self.probe_catalog(&probe).await {
                Ok(check) => {
                    inspected.preview.notes.push(check.note);
                    inspected.add_doubt(check.doubt);
                }
                // Storing events needs no access to the catalog.
                Err(error) => inspected.preview.notes.push(format!("the items were not looked up: {}", error.message)),
            }
        }
        Ok((inspected, orders))
    }

    async fn inspect_head(self, request: UploadRequest, collection: CollectionAttributes) -> Result<InspectedUpload> {
        let UploadRequest { file, data, options } = request;
        let may_be_whole_file = file.size_bytes <= data.len() as u64;
        self.reserve_for_rows(&data, may_be_whole_file).await?;
        let schema = self.gateway.current_schema();
        let now_ms = self.gateway.event_time_ms();
        block_in_place_if(true, || {
            inspect_upload(file, options, decode_data(&data)?.into(), &schema, collection, now_ms)
        })
    }

    /// Reads a chunk's rows, and returns them with the advanced cursor. Adds all warnings so far to `warnings`.
    async fn read_chunk(
        self,
        request: UploadChunkRequest,
        warnings: &ImportWarnings,
    ) -> Result<(UploadCursor, UploadRows)> {
        let Some(mut cursor) = self.upload_cursors().try_decode::<UploadCursor>(&request.cursor) else {
            let message = "the cursor is damaged, or belongs to another cluster or version; start the import again, \
                           which adds nothing twice";
            return Err(Error::new(ErrorKind::Conflict, message));
        };
        self.gateway.principal().authorize(storing_operation(cursor.reader.kind()))?;
        self.reserve_for_rows(&request.data, cursor.reader.needs_whole_file()).await?;
        warnings.record_all(std::mem::take(&mut cursor.warnings));
        let schema = self.gateway.current_schema();
        let now_ms = self.gateway.event_time_ms();
        let rows = block_in_place_if(true, || {
            cursor.reader.read_chunk(&decode_data(&request.data)?, &schema, now_ms, warnings)
        })?;
        Ok((cursor, rows))
    }

    /// Reserves the memory for the decoded form of `data`, for its text and for its rows, until the request ends.
    async fn reserve_for_rows(self, data: &str, is_whole_file: bool) -> Result<()> {
        let magic = data.get(..MAGIC_BASE64_BYTES).and_then(|start| STANDARD.decode(start).ok()).unwrap_or_default();
        let text_bytes = if is_compressed(&magic) { MAX_DECOMPRESSED_BYTES } else { data.len() };
        let max_row_bytes = MAX_ROW_BYTES + if is_whole_file { MAX_UPLOAD_INDEX_BYTES } else { 0 };
        let bytes = 2 * data.len() + text_bytes + ROW_BYTES_PER_TEXT_BYTE.saturating_mul(text_bytes).min(max_row_bytes);
        self.gateway.memory_budget().reserve(bytes, self.gateway.write_deadline()).await?.hold_until_response_is_sent();
        Ok(())
    }

    /// Adds or replaces one event type in the schema, and returns the new revision.
    async fn declare_event_type(self, name: &str, event_type: EventType) -> Result<u64> {
        let mut schema = (*self.gateway.current_schema()).clone();
        schema.types.insert(name.to_owned(), event_type);
        self.declare(&schema).await
    }

    async fn store_events(
        self,
        mut rows: Vec<SourceRow<v1::Event>>,
        import: Option<u32>,
        chunk_key: u64,
    ) -> Result<SendOutcome> {
        group_by_user(&mut rows, |row| row.record.as_ref().ok());
        let mut batch_key = chunk_key;
        let write = |events| {
            batch_key = batch_key.checked_add(1).unwrap_or(1);
            self.write_events(events, import, batch_key)
        };
        store_rows(rows, |_| Ok(()), write).await
    }

    async fn write_events(self, events: Vec<v1::Event>, import: Option<u32>, batch_key: u64) -> Result<BatchResult> {
        let events = events.into_iter().map(|event| EventInput { import, ..event.into() }).collect();
        let mut ingester = EventIngester::new(self.gateway);
        // Without a number, a second upload of a file has the cursors of the first, and would be taken for its retry.
        if import.is_some() {
            ingester = ingester.with_batch_key(batch_key);
        }
        let response = ingester.ingest_events(events, true).await?;
        let mut outcomes = Vec::new();
        for result in response.results {
            outcomes.push(RecordOutcome::for_event(result.outcome.name(), result.outcome.error().cloned()));
        }
        let warnings = response.warnings.into_iter().map(|warning| (warning.message, warning.event_count)).collect();
        Ok(BatchResult { outcomes, warnings, ..BatchResult::default() })
    }

    /// The outcome is reported in the warnings, because the counts are those of the lines' events.
    pub(super) async fn store_titles(
        self,
        rows: Vec<SourceRow<EntityUpdate<v1::Item>>>,
        import: Option<u32>,
        warnings: &ImportWarnings,
    ) -> Result<()> {
        if !rows.is_empty() && self.gateway.principal().check_roles(Operation::ImportItemUpdates).is_err() {
            warnings.record_many(TITLES_NOT_STORED, rows.len() as u64);
            return Ok(());
        }
        let titles = self.store_items(rows, import).await?;
        if titles.counts.accepted > 0 {
            warnings.record_many("the line gave its title to an item that had none", titles.counts.accepted);
        }
        for (_, reason) in titles.rejected {
            warnings.record(format!("the item gets no title: {}", reason.message));
        }
        Ok(())
    }

    async fn store_items(
        self,
        rows: Vec<SourceRow<EntityUpdate<v1::Item>>>,
        import: Option<u32>,
    ) -> Result<SendOutcome> {
        let schema = self.gateway.current_schema();
        let mut ids = self.gateway.id_translator();
        let check = |update: &EntityUpdate<v1::Item>| {
            let mut change = to_item_update(update.clone())?.change;
            ids.pseudonymize_item_change(&mut change, &schema.attributes.items)
        };
        store_rows(rows, check, |updates| self.write_items(updates, import)).await
    }

    async fn write_items(self, updates: Vec<EntityUpdate<v1::Item>>, import: Option<u32>) -> Result<BatchResult> {
        let count = updates.len();
        let updates = updates.into_iter().map(to_item_update).collect::<Result<_>>()?;
        let stored = self.import_item_updates(updates, UpdateOptions::default(), import).await?;
        BatchResult::for_updates(stored.into(), count, false)
    }

    async fn store_users(self, rows: Vec<SourceRow<EntityUpdate<v1::User>>>) -> Result<SendOutcome> {
        let mut ids = self.gateway.id_translator();
        let check = |update: &EntityUpdate<v1::User>| {
            let mut user = to_user_update(update.clone())?.user;
            ids.identify_imported_user(&mut user)?;
            user.validate()
        };
        store_rows(rows, check, |updates| self.write_users(updates)).await
    }

    async fn write_users(self, updates: Vec<EntityUpdate<v1::User>>) -> Result<BatchResult> {
        let count = updates.len();
        let updates = updates.into_iter().map(to_user_update).collect::<Result<_>>()?;
        let stored = self.import_user_updates(updates, UpdateOptions::default()).await?;
        BatchResult::for_updates(stored.into(), count, false)
    }

    fn upload_cursors(self) -> ListCursorCodec {
        ListCursorCodec::new(self.gateway, Operation::UploadChunk).with_max_cursor_bytes(MAX_CURSOR_BYTES)
    }

    fn describe_progress(
        self,
        cursor: UploadCursor,
        rejected: Vec<RejectedLine>,
        notes: Vec<String>,
    ) -> UploadProgress {
        let next = cursor.reader.next_chunk().map(|range| NextChunk {
            cursor: self.upload_cursors().encode(&cursor),
            offset: range.start,
            length: range.end - range.start,
        });
        let percent_read = cursor.reader.percent_done();
        let orders = cursor.orders.as_ref();
        let summary = orders.map(|upload| upload.summary(!upload.is_checking || next.is_none()));
        UploadProgress {
            import: cursor.import.map(|import| import.number),
            kind: cursor.reader.kind(),
            next,
            percent_done: orders.map_or(percent_read, |upload| upload.percent_done(percent_read)),
            counts: cursor.counts,
            rejected,
            warnings: ImportWarning::from_counts(cursor.warnings),
            notes,
            orders: summary,
        }
    }
}

/// Writes rows in batches. `check` rejects the records that would fail a whole batch. Nothing is retried here, because
/// the client repeats a chunk that fails.
pub(super) async fn store_rows<T: ImportRecord, F: Future<Output = Result<BatchResult>>>(
    rows: Vec<SourceRow<T>>,
    mut check: impl FnMut(&T) -> Result<()>,
    mut write: impl FnMut(Vec<T>) -> F,
) -> Result<SendOutcome> {
    let mut total = SendOutcome::default();
    let mut rows = rows.into_iter();
    loop {
        let mut batch = NumberedRecords::default();
        while !batch.is_full(MAX_BATCH_SIZE)
            && let Some(SourceRow { line, record }) = rows.next()
        {
            match record {
                Ok(record) => match check(&record) {
                    Ok(()) => batch.push(line, record),
                    Err(error) => total.reject(line, error.into()),
                },
                Err(reason) => total.reject(line, reason),
            }
        }
        if batch.records.is_empty() {
            return Ok(total);
        }
        let result = write(batch.records).await?;
        total.warnings.extend(result.warnings);
        for (line, outcome) in batch.numbers.into_iter().zip(result.outcomes) {
            if let RecordOutcome::Retry { reason, .. } = outcome {
                let message = format!("the chunk is not stored completely; send it again: {reason}");
                return Err(Error::new(ErrorKind::Unknown, message));
            }
            total.count(line, outcome);
        }
    }
}

/// Returns a number that only the repetitions of a request share. The cursor names the import and the chunk's offset.
fn chunk_key(request: &UploadChunkRequest) -> u64 {
    let mut key = [0; 8];
    let mut hasher = blake3::Hasher::new();
    hasher.update(request.cursor.as_bytes()).update(request.data.as_bytes()).finalize_xof().fill(&mut key);
    u64::from_le_bytes(key)
}

fn to_item_update(update: EntityUpdate<v1::Item>) -> Result<ItemUpdate> {
    v1::ItemUpdate::from(update).try_into()
}

fn to_user_update(update: EntityUpdate<v1::User>) -> Result<UserUpdate> {
    v1::UserUpdate::from(update).try_into()
}

/// Returns the operation that stores rows of this kind.
fn storing_operation(kind: ImportKind) -> Operation {
    match kind {
        ImportKind::Events => Operation::IngestEvents,
        ImportKind::Items => Operation::ImportItemUpdates,
        ImportKind::Users => Operation::ImportUserUpdates,
    }
}

fn decode_data(data: &str) -> Result<Vec<u8>> {
    STANDARD.decode(data).map_err(|_| Error::invalid("data", "data is not standard Base64 with padding"))
}
