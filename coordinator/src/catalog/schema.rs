//! The schema of events: replaced whole by whoever knows which one is there. Jobs keep the one with which they were queued.

use super::{Answer, Applied, State, Step, conflict, unborn};
use docent_types::catalog::{Catalog, Job};
use docent_types::schema::Schema;
use std::collections::BTreeSet;
use std::sync::Arc;

impl State {
    /// Replaces the schema of revision `schema.revision`; the new one has the next revision. Saying again what is there changes nothing.
    pub(super) fn set_schema(&mut self, schema: Schema) -> Applied {
        schema.validate()?;
        if self.catalog.cluster.is_none() {
            return Err(unborn());
        }
        let current = &self.catalog.schema;
        if **current == (Schema { revision: current.revision, ..schema.clone() }) {
            return Ok(Step::Same(Answer::Revision(current.revision)));
        }
        if current.revision != schema.revision {
            return Err(conflict(format!(
                "the schema has revision {} and not {}: somebody changed it; read it again, or leave the revision out to overwrite it",
                current.revision, schema.revision
            )));
        }
        let replaced = current.clone();
        let revision = replaced.revision + 1;
        let catalog = self.catalog_mut();
        catalog.schema = Arc::new(Schema { revision, ..schema });
        catalog.earlier_schemas.insert(replaced.revision, replaced);
        forget_unused(catalog);
        Ok(Step::Changed(Answer::Revision(revision)))
    }
}

/// Forgets earlier schemas that no job reads by any more.
fn forget_unused(catalog: &mut Catalog) {
    let is_open = |job: &&Job| !job.state.is_over();
    let used: BTreeSet<u64> = catalog.jobs.values().filter(is_open).map(|job| job.schema).collect();
    catalog.earlier_schemas.retain(|revision, _| used.contains(revision));
}

#[cfg(test)]
mod tests {
    use crate::catalog::properties::Log;
    use crate::catalog::{Command, Outcome};
    use docent_types::Kind;
    use docent_types::schema::{EventType, Hides, Meaning, Schema};
    use docent_types::training::TrainSettings;

    /// Declares one more type, over a revision.
    fn declare(log: &mut Log, name: &str, revision: u64) -> Outcome {
        let mut schema = Schema { revision, ..Schema::clone(&log.state.catalog().schema) };
        schema.types.insert(name.to_owned(), EventType::new(Meaning::Positive, Hides::Always));
        log.apply(Command::SetSchema(schema))
    }

    #[test]
    fn of_two_who_change_the_same_schema_the_second_is_told() {
        let mut log = Log::placed(2);
        declare(&mut log, "sniff", 1).unwrap();
        let error = declare(&mut log, "lick", 1).unwrap_err();
        assert_eq!(error.kind, Kind::Conflict);
        assert!(error.message.contains("revision 2 and not 1"), "{error}");
        let index = log.state.catalog().index;
        declare(&mut log, "sniff", 1).unwrap();
        assert_eq!(log.state.catalog().index, index, "an answer that was lost: what is asked for is there");
        declare(&mut log, "lick", 2).unwrap();
        assert_eq!(log.state.catalog().schema.revision, 3);
    }

    #[test]
    fn a_job_keeps_the_schema_with_which_it_was_queued_until_it_is_over() {
        let mut log = Log::placed(2);
        log.must(Command::QueueJob { settings: TrainSettings::default(), now_ms: 0 });
        let first = log.state.catalog().schema.clone();
        declare(&mut log, "sniff", 1).unwrap();
        declare(&mut log, "lick", 2).unwrap();
        let catalog = log.state.catalog();
        assert_eq!(catalog.schema_of(catalog.jobs[&1].schema), Some(&first));
        assert_eq!(catalog.schema_of(2), None, "nobody reads by it");
        log.must(Command::CancelJob(1));
        declare(&mut log, "bite", 3).unwrap();
        assert!(log.state.catalog().earlier_schemas.is_empty());
    }
}
