//! Checks and stores the orders of an upload.
//!
//! A file that does not fit into one request is read twice. The first pass only adds it up, so that nothing is stored
//! while a question is open.

use super::ImportHandlers;
use super::uploads::store_rows;
use crate::schema_writer::SchemaWriter;
use docent_api::imports::ImportCounts;
use docent_api::operations::Operation;
use docent_api::uploads::OrderSummary;
use docent_gateway::data::events::EventIngester;
use docent_ingest::batch::{BatchResult, NumberedRecords, SendOutcome};
use docent_ingest::orders::{CATALOG_NOT_READ, CatalogMatcher, InferredAmounts, OrderCheck, ReadOrder, count_order};
use docent_ingest::row::SourceRow;
use docent_ingest::upload::OrderChunk;
use docent_ingest::warnings::ImportWarnings;
use docent_proto::v1;
use docent_runtime::threads::block_in_place_if;
use docent_types::Result;
use docent_types::limits::MAX_BATCH_SIZE;
use docent_types::schema::Schema;
use docent_types::schema::orders::OrderSettings;
use serde::{Deserialize, Serialize};
use std::sync::{Mutex, PoisonError};

/// What an upload of orders keeps between two requests.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct OrderUpload {
    pub(super) check: OrderCheck,
    inferred_amounts: InferredAmounts,
    /// Whether this is the first pass, and whether the upload has only that one.
    pub(super) is_checking: bool,
    pub(super) is_check_only: bool,
    pub(super) has_two_passes: bool,
    needs_zone: bool,
    /// Whether the options name a zone that the collection has not remembered.
    pub(super) applies_zone: bool,
    has_scattered_orders: bool,
    has_spread_amounts: bool,
}

impl OrderUpload {
    /// Begins the first pass, unless the preview has checked the whole file.
    pub(super) fn start(&mut self, is_check_only: bool) {
        self.is_check_only = is_check_only;
        self.is_checking = is_check_only || self.has_two_passes;
        if self.is_checking {
            self.check = OrderCheck::default();
        }
    }

    pub(super) fn percent_done(&self, percent_read: u32) -> u32 {
        match (self.has_two_passes && !self.is_check_only, self.is_checking) {
            (false, _) => percent_read,
            (true, true) => percent_read / 2,
            (true, false) => 50 + percent_read / 2,
        }
    }

    pub(super) fn summary(&self, is_complete: bool) -> OrderSummary {
        self.check.summarize(is_complete, self.needs_zone)
    }

    /// Says why the file cannot be stored yet, if so.
    pub(super) fn problem(&self) -> Option<String> {
        if self.has_two_passes && self.has_scattered_orders && self.has_spread_amounts {
            let problem = "the rows of an order are far apart and share its discount or total, and the file is too large \
                           for one request; sort it by order, or use `docent import`";
            return Some(problem.to_owned());
        }
        let questions: Vec<String> =
            self.summary(true).questions.into_iter().map(|question| question.message).collect();
        let advice = "answer with the options `statuses`, `amounts` or `time_zone`";
        (!questions.is_empty()).then(|| format!("{}; {advice}", questions.join("; ")))
    }
}

pub(super) fn missing_role_note() -> String {
    format!("{CATALOG_NOT_READ}, because that needs the role catalog")
}

impl ImportHandlers<'_> {
    /// Returns a chunk's orders, and its matcher unless the caller may not read the catalog.
    async fn assemble_orders(
        self,
        chunk: &mut OrderChunk,
        upload: &mut OrderUpload,
    ) -> Result<(Vec<SourceRow<ReadOrder>>, Option<CatalogMatcher>)> {
        let matcher = self.match_with_catalog(&chunk.rows).await?;
        let OrderChunk { rows, assembler, first_line, .. } = chunk;
        assembler.assume(&upload.inferred_amounts);
        assembler.applies_zone = upload.applies_zone;
        if upload.has_two_passes && upload.has_scattered_orders {
            assembler.part = *first_line;
        }
        let no_catalog = CatalogMatcher::default();
        let orders = block_in_place_if(true, || {
            assembler.assemble(std::mem::take(rows), matcher.as_ref().unwrap_or(&no_catalog))
        });
        upload.inferred_amounts = assembler.inferred_amounts();
        Ok((orders, matcher))
    }

    /// Adds a chunk to the sums, and returns its orders and its matcher.
    pub(super) async fn check_orders(
        self,
        chunk: &mut OrderChunk,
        upload: &mut OrderUpload,
    ) -> Result<(Vec<ReadOrder>, Option<CatalogMatcher>)> {
        let (orders, matcher) = self.assemble_orders(chunk, upload).await?;
        let orders: Vec<ReadOrder> = orders.into_iter().flat_map(|row| row.record).collect();
        orders.iter().for_each(|read| upload.check.add(read));
        upload.has_scattered_orders |= chunk.assembler.has_scattered_orders;
        upload.has_spread_amounts |=
            chunk.assembler.has_spread_amounts || orders.iter().any(|read| read.question.is_some());
        if upload.check.has_local_times && !chunk.has_zone && !upload.needs_zone {
            upload.needs_zone = self.has_clicks().await?;
        }
        // Whoever may only see a preview learns nothing about the stored orders.
        let mut rest =
            if self.gateway.principal().check_roles(Operation::IngestEvents).is_ok() { &orders[..] } else { &[] };
        while !rest.is_empty() {
            let mut batch = NumberedRecords::<v1::Order>::default();
            while let Some(read) = rest.get(batch.records.len()).filter(|_| !batch.is_full(MAX_BATCH_SIZE)) {
                batch.push(0, read.clone().into());
            }
            let count = batch.records.len();
            let results = EventIngester::new(self.gateway).ingest_orders(batch.records, true).await?.results;
            rest.iter().zip(&results).for_each(|(read, result)| upload.check.add_stored_state(read, result));
            rest = &rest[count..];
        }
        Ok((orders, matcher))
    }

    /// Adds answers to the schema. Returns a note if that fails.
    pub(super) async fn remember_answers(self, answers: &OrderSettings) -> Option<String> {
        let earlier = self.gateway.current_schema();
        let mut settings = earlier.orders.clone().unwrap_or_default();
        settings.extend(answers);
        if earlier.orders.clone().unwrap_or_default() == settings {
            return None;
        }
        let error = self.declare(&Schema { orders: Some(settings), ..(*earlier).clone() }).await.err()?;
        Some(format!("the answers hold for this import, but the collection does not remember them: {}", error.message))
    }

    /// Replaces the schema on behalf of an upload, and returns the new revision.
    pub(super) async fn declare(self, schema: &Schema) -> Result<u64> {
        // The upload goes on without this role, so the audit log must not record it as a change of the schema.
        self.gateway.principal().check_roles(Operation::ApplySchema)?;
        let work = SchemaWriter::new(self.gateway).set_schema(schema.into());
        Ok(self.gateway.admit(Operation::ApplySchema, work).await?.revision)
    }

    /// Stores the titles that order lines give to items without one, and then the orders. The counts are of lines.
    pub(super) async fn store_orders(
        self,
        mut chunk: OrderChunk,
        upload: &mut OrderUpload,
        import: Option<u32>,
        warnings: &ImportWarnings,
    ) -> Result<SendOutcome> {
        let row_count = chunk.rows.len() as u64;
        let (orders, matcher) = self.assemble_orders(&mut chunk, upload).await?;
        warnings.record_all(chunk.warnings.counts());
        match matcher {
            Some(matcher) => self.store_titles(matcher.title_updates(warnings), import, warnings).await?,
            None => warnings.record_many(missing_role_note(), row_count),
        }
        let import = import.unwrap_or(0);
        let to_message = |read| v1::Order { import, ..chunk.assembler.to_message(read) };
        let mut rows: Vec<_> =
            orders.into_iter().map(|row| SourceRow { line: row.line, record: row.record.map(to_message) }).collect();
        rows.extend(chunk.rejected.into_iter().map(|(line, reason)| SourceRow { line, record: Err(reason) }));
        let line_counts = Mutex::new(ImportCounts::default());
        let outcome = store_rows(rows, |_| Ok(()), |orders| self.write_orders(orders, &line_counts)).await?;
        let counts = ImportCounts {
            rejected: outcome.counts.rejected,
            ..line_counts.into_inner().unwrap_or_else(PoisonError::into_inner)
        };
        Ok(SendOutcome { counts, ..outcome })
    }

    async fn write_orders(self, orders: Vec<v1::Order>, line_counts: &Mutex<ImportCounts>) -> Result<BatchResult> {
        let response = EventIngester::new(self.gateway).ingest_orders(orders.clone(), false).await?;
        let mut counts = line_counts.lock().unwrap_or_else(PoisonError::into_inner);
        let outcomes =
            orders.iter().zip(response.results).map(|(order, result)| count_order(order, result, &mut counts));
        Ok(BatchResult {
            outcomes: outcomes.collect(),
            warnings: response.warnings.into_iter().map(|warning| (warning.message, warning.events)).collect(),
            ..BatchResult::default()
        })
    }
}
