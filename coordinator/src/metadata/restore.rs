//! Applies the serving state of a backup: registers its versions, adds its experiments, and makes its live version
//! live.
//!
//! Every record can be applied again, so a restore can be resumed. Once it is complete, none has any effect.

use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict};
use docent_types::backup::serving::{RESTORED_MODEL_JOB, ServingRecord};
use docent_types::experiment::{ExperimentEnd, ExperimentId, ExperimentState};
use docent_types::metadata::{ModelState, RegisteredModel};
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, Keyspace, LogPosition};
use std::sync::Arc;

const CHANGED: ApplyResult = Ok(CommandEffect::Changed(CommandOutput::Done));
const UNCHANGED: ApplyResult = Ok(CommandEffect::Unchanged(CommandOutput::Done));
/// Stands for a schema of the original cluster that this one has never had.
const UNKNOWN_SCHEMA_REVISION: u64 = 0;

impl CollectionEditor<'_> {
    pub(super) fn restore_serving_record(&mut self, record: ServingRecord) -> ApplyResult {
        match record {
            // Keys are stored outside the collection, so the caller adds them.
            ServingRecord::ApiKey(_) => UNCHANGED,
            _ if !self.collection.restore.is_restoring => UNCHANGED,
            ServingRecord::TextEncoders { current, encoders } => self.replace_text_encoders(current, encoders),
            ServingRecord::Model { model, schema } => self.restore_model(*model, schema.as_deref()),
            ServingRecord::Experiment(experiment) => {
                self.check_restored_versions_are_staged()?;
                self.restore_experiment(*experiment)
            }
            ServingRecord::Activation { live_version, last_version, last_experiment_id, is_rolled_back } => {
                self.check_restored_versions_are_staged()?;
                self.finish_restore(live_version, last_version, last_experiment_id, is_rolled_back)
            }
        }
    }

    /// Registers a version under its original number, so that the nodes stage it like a new one.
    fn restore_model(&mut self, model: RegisteredModel, trained_with: Option<&Schema>) -> ApplyResult {
        let version = model.version;
        match self.collection.models.get(&version) {
            Some(existing) if !existing.is_restored() => {
                return Err(conflict(format!(
                    "this cluster has trained a version {version} of its own, so that of the backup cannot be \
                     restored; restore into a new, empty cluster"
                )));
            }
            Some(existing) if existing.state != ModelState::Failed => return UNCHANGED,
            _ => {}
        }
        self.check_model_size(&model)?;

        // The restored schema has another revision number than it had in the original cluster.
        let schema = &self.collection.schema;
        let is_same_schema =
            trained_with.is_some_and(|old| **schema == (Schema { revision: schema.revision, ..old.clone() }));
        // Training sees all restored events at position 0, so only later ones count as new to this version.
        let user_shards = self.collection.shards_in_keyspace(Keyspace::Users);
        let snapshot_positions = user_shards.map(|shard| LogPosition { shard: shard.id, index: 0 }).collect();
        let mut restored = RegisteredModel {
            state: ModelState::Validated,
            job: RESTORED_MODEL_JOB,
            schema_revision: if is_same_schema { schema.revision } else { UNKNOWN_SCHEMA_REVISION },
            snapshot_positions,
            staged: Default::default(),
            activate: false,
            error: None,
            ..model
        };
        for part in restored.parts.iter_mut().chain([&mut restored.global]) {
            part.holders.clear();
        }
        self.bookkeeping.last_version = self.bookkeeping.last_version.max(version);
        self.bookkeeping.version_rejections.remove(&version);
        self.collection_mut().models.insert(version, restored);
        CHANGED
    }

    fn check_restored_versions_are_staged(&self) -> Result<(), Error> {
        if let Some(model) = self.collection.loading_restored_model() {
            let message = format!("the replicas are still loading version {}", model.version);
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        let mut restored = self.collection.models.values().filter(|model| model.is_restored());
        match restored.find(|model| model.state == ModelState::Failed) {
            Some(model) => {
                let error = model.error.as_deref().unwrap_or("unknown");
                Err(conflict(format!("the replicas could not load version {} of the backup: {error}", model.version)))
            }
            None => Ok(()),
        }
    }

    fn restore_experiment(&mut self, mut experiment: ExperimentState) -> ApplyResult {
        if self.collection.experiments.contains_key(&experiment.definition.name) {
            return UNCHANGED;
        }
        for arm in &mut experiment.arms {
            arm.previous_version = None;
        }
        if experiment.is_running()
            && let Err(error) = self.check_experiment_can_continue(&experiment)
        {
            let ended_ms = experiment.counts.as_ref().map_or(experiment.started_ms, |counts| counts.counted_at_ms);
            let reason = format!("it could not continue after a restore: {}", error.message);
            experiment.end = Some(ExperimentEnd { ended_ms, reason, rolled_out_arm: None, edited_scenarios: None });
        }
        self.collection_mut().experiments.insert(experiment.definition.name.clone(), Arc::new(experiment));
        self.advance_activation_epoch();
        CHANGED
    }

    fn finish_restore(
        &mut self,
        live_version: Option<u64>,
        last_version: u64,
        last_experiment_id: ExperimentId,
        is_rolled_back: bool,
    ) -> ApplyResult {
        // A version that an operator has activated during the restore stays live.
        if let Some(version) = live_version
            && self.collection.live.is_none()
        {
            self.activate_manually(version)?;
            self.set_rolled_back(is_rolled_back);
        }
        self.bookkeeping.last_version = self.bookkeeping.last_version.max(last_version);
        let collection = self.collection_mut();
        collection.last_experiment_id = collection.last_experiment_id.max(last_experiment_id);
        collection.restore.is_restoring = false;
        CHANGED
    }
}

#[cfg(test)]
mod tests {
    use crate::metadata::property_tests::MetadataFixture;
    use crate::metadata::{CoordinatorCommand, CoordinatorOutcome};
    use docent_types::ClusterId;
    use docent_types::backup::serving::ServingRecord;
    use docent_types::backup::{BackupReport, ClusterLineage};
    use docent_types::training::TrainSettings;

    /// Returns the serving state of a cluster that has trained three versions and serves the second.
    fn serving_records() -> Vec<ServingRecord> {
        let mut source = MetadataFixture::with_nodes(2);
        for _ in 0..3 {
            source.train(TrainSettings::default());
        }
        source.expect_ok(CoordinatorCommand::Stage(2));
        source.expect_ok(CoordinatorCommand::ActivateManually(2));
        source.collection().serving_records(source.state.metadata(), 0)
    }

    fn start_restore() -> MetadataFixture {
        let mut target = MetadataFixture::with_nodes(2);
        let report = BackupReport::restoring(ClusterLineage::new(ClusterId(7)));
        target.expect_ok(CoordinatorCommand::RecordBackupReport(report));
        target
    }

    fn restore(target: &mut MetadataFixture, record: &ServingRecord) -> CoordinatorOutcome {
        target.apply(CoordinatorCommand::RestoreServingRecord(record.clone()))
    }

    #[test]
    fn a_restored_version_keeps_its_number_and_a_repeated_restore_does_not_bring_it_back() {
        let records = serving_records();
        let mut target = start_restore();
        restore(&mut target, &records[0]).unwrap();
        assert!(restore(&mut target, &records[1]).is_err(), "a version went live before it was staged");
        target.expect_ok(CoordinatorCommand::Stage(2));
        restore(&mut target, &records[0]).unwrap();
        restore(&mut target, &records[1]).unwrap();
        assert_eq!(target.collection().live.unwrap().version, 2);

        assert_eq!(target.train(TrainSettings::default()), 4, "a version number was reused");
        target.expect_ok(CoordinatorCommand::Stage(4));
        target.expect_ok(CoordinatorCommand::ActivateManually(4));
        for record in &records {
            restore(&mut target, record).unwrap();
        }
        assert_eq!(target.collection().live.unwrap().version, 4);
    }

    #[test]
    fn a_restore_does_not_replace_a_version_of_the_cluster() {
        let mut target = start_restore();
        target.train(TrainSettings::default());
        target.train(TrainSettings::default());
        let error = restore(&mut target, &serving_records()[0]).unwrap_err();
        assert!(error.message.contains("version 2 of its own"), "{error}");
    }
}
