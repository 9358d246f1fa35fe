//! Replaces the schema with optimistic concurrency control. A job keeps the revision with which it was queued.

use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict, not_bootstrapped};
use docent_types::checkout::SaleReport;
use docent_types::collection::CollectionState;
use docent_types::metadata::TrainingJob;
use docent_types::schema::Schema;
use std::collections::BTreeSet;
use std::sync::Arc;

impl CollectionEditor<'_> {
    /// Replaces the schema if its current revision is `schema.revision`. Setting an identical schema changes nothing,
    /// so retries are safe. The text encoder stays.
    pub(super) fn set_schema(&mut self, schema: Schema) -> ApplyResult {
        let schema = Schema { text_encoder: self.collection.schema.text_encoder, ..schema };
        schema.validate()?;
        if self.cluster.cluster.is_none() {
            return Err(not_bootstrapped());
        }
        let current = &self.collection.schema;
        if **current == (Schema { revision: current.revision, ..schema.clone() }) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Revision(current.revision)));
        }
        if current.revision != schema.revision {
            return Err(conflict(format!(
                "the schema has revision {} and not {}: it has changed; read it again, or leave the revision \
                 out to overwrite it",
                current.revision, schema.revision
            )));
        }
        let revision = self.replace_schema(schema);
        Ok(CommandEffect::Changed(CommandOutput::Revision(revision)))
    }

    pub(super) fn report_sales(&mut self, import: Option<u32>, report: SaleReport) -> CommandEffect {
        let is_undone = import.and_then(|number| self.collection.imports.get(&number)?.undone_ms).is_some();
        if is_undone || self.collection.sale_reports.includes(import, report) {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        self.collection_mut().sale_reports.add(import, report);
        if self.collection.sale_reports.has_opened_checkouts() {
            self.change_checkout(None, Some(false));
        }
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Makes checkouts sales again if only this import, which was undone, has spoken against it.
    pub(super) fn forget_sales_of(&mut self, import: u32) {
        let had_opened_checkouts = self.collection.sale_reports.has_opened_checkouts();
        self.collection_mut().sale_reports.remove_import(import);
        if had_opened_checkouts && !self.collection.sale_reports.has_opened_checkouts() {
            self.change_checkout(Some(false), None);
        }
    }

    fn change_checkout(&mut self, from: Option<bool>, to: Option<bool>) {
        if self.collection.schema.checkout_is_sale == from {
            self.replace_schema(Schema { checkout_is_sale: to, ..Schema::clone(&self.collection.schema) });
        }
    }

    /// Returns the new revision.
    pub(super) fn replace_schema(&mut self, schema: Schema) -> u64 {
        let replaced = self.collection.schema.clone();
        let revision = replaced.revision + 1;
        let collection = self.collection_mut();
        collection.schema = Arc::new(Schema { revision, ..schema });
        collection.earlier_schemas.insert(replaced.revision, replaced);
        remove_unused_schemas(collection);
        revision
    }
}

/// Removes earlier schemas that no unfinished job uses.
pub(super) fn remove_unused_schemas(collection: &mut CollectionState) {
    let is_unfinished = |job: &&TrainingJob| !job.state.is_finished();
    let used: BTreeSet<u64> = collection.jobs.values().filter(is_unfinished).map(|job| job.schema_revision).collect();
    collection.earlier_schemas.retain(|revision, _| used.contains(revision));
}

#[cfg(test)]
mod tests {
    use crate::metadata::property_tests::MetadataFixture;
    use crate::metadata::{CoordinatorCommand, CoordinatorOutcome};
    use docent_types::ErrorKind;
    use docent_types::checkout::{EventSender, SaleReport};
    use docent_types::import::ImportEntry;
    use docent_types::schema::{EventType, FeedbackKind, HidePolicy, Schema};
    use docent_types::training::TrainSettings;

    /// Adds an event type to the schema, expecting it to have the given revision.
    fn declare(log: &mut MetadataFixture, name: &str, revision: u64) -> CoordinatorOutcome {
        let mut schema = Schema { revision, ..Schema::clone(&log.collection().schema) };
        schema.types.insert(name.to_owned(), EventType::new(FeedbackKind::Positive, HidePolicy::Always));
        log.apply(CoordinatorCommand::SetSchema(schema))
    }

    #[test]
    fn the_second_of_two_concurrent_schema_changes_conflicts() {
        let mut log = MetadataFixture::with_nodes(2);
        declare(&mut log, "sniff", 1).unwrap();
        let error = declare(&mut log, "lick", 1).unwrap_err();
        assert_eq!(error.kind, ErrorKind::Conflict);
        assert!(error.message.contains("revision 2 and not 1"), "{error}");
        let index = log.state.metadata().index;
        declare(&mut log, "sniff", 1).unwrap();
        assert_eq!(log.state.metadata().index, index, "retrying a change that was already applied should succeed");
        declare(&mut log, "lick", 2).unwrap();
        assert_eq!(log.collection().schema.revision, 3);
    }

    #[test]
    fn purchases_make_checkouts_no_sales_until_their_import_is_undone() {
        let mut log = MetadataFixture::with_nodes(2);
        let checkouts = SaleReport { checkouts: EventSender::Backend, ..SaleReport::default() };
        log.expect_ok(CoordinatorCommand::ReportSales { import: None, report: checkouts });
        assert_eq!(log.collection().schema.revision, 1);
        let purchases = SaleReport { purchases: EventSender::Backend, ..SaleReport::default() };
        log.expect_ok(CoordinatorCommand::ReportSales { import: Some(1), report: purchases });
        assert!(!log.collection().schema.is_purchase("checkout"));
        let import =
            ImportEntry { number: 1, source: "a.csv".to_owned(), undone_ms: Some(5), ..ImportEntry::default() };
        log.expect_ok(CoordinatorCommand::RecordImport(import));
        assert!(log.collection().schema.is_purchase("checkout"));
    }

    #[test]
    fn a_job_keeps_the_schema_with_which_it_was_queued_until_it_is_over() {
        let mut log = MetadataFixture::with_nodes(2);
        log.expect_ok(CoordinatorCommand::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
        let first = log.collection().schema.clone();
        declare(&mut log, "sniff", 1).unwrap();
        declare(&mut log, "lick", 2).unwrap();
        let metadata = log.state.metadata();
        assert_eq!(
            metadata
                .collections
                .default_collection()
                .schema_at_revision(metadata.collections.default_collection().jobs[&1].schema_revision),
            Some(&first)
        );
        assert_eq!(
            metadata.collections.default_collection().schema_at_revision(2),
            None,
            "a schema revision that no job uses should be dropped"
        );
        log.expect_ok(CoordinatorCommand::CancelJob(1));
        declare(&mut log, "bite", 3).unwrap();
        assert!(log.collection().earlier_schemas.is_empty());
    }
}
