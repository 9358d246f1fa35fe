//! Applies a command to a copy of one collection. The rest of the cluster is read-only meanwhile, so such a command
//! cannot change another collection.

use super::bookkeeping::CollectionBookkeeping;
use super::{ApplyResult, CommandEffect, CoordinatorCommand, CoordinatorState};
use docent_types::collection::CollectionState;
use docent_types::metadata::ClusterMetadata;
use docent_types::{CollectionId, Error};
use std::sync::Arc;

/// One collection while a command is applied to it.
pub(super) struct CollectionEditor<'a> {
    /// The metadata before the command.
    pub(super) cluster: &'a ClusterMetadata,
    pub(super) collection: Arc<CollectionState>,
    pub(super) bookkeeping: CollectionBookkeeping,
    /// The cluster's counter of jobs.
    pub(super) last_job_id: u64,
}

impl CoordinatorState {
    /// Runs `edit` on a collection, and keeps the result unless it fails.
    pub(super) fn edit_collection(
        &mut self,
        id: CollectionId,
        edit: impl FnOnce(&mut CollectionEditor<'_>) -> ApplyResult,
    ) -> ApplyResult {
        let mut editor = CollectionEditor {
            cluster: &self.metadata,
            collection: self.metadata.collections.require(id)?.clone(),
            bookkeeping: self.bookkeeping.collection(id).cloned().unwrap_or_default(),
            last_job_id: self.bookkeeping.last_job_id,
        };
        let effect = edit(&mut editor)?;
        let CollectionEditor { collection, bookkeeping, last_job_id, .. } = editor;
        *self.bookkeeping.collection_mut(id) = bookkeeping;
        self.bookkeeping.last_job_id = last_job_id;
        if matches!(effect, CommandEffect::Changed(_)) {
            self.metadata_mut().collections.insert(collection);
        }
        Ok(effect)
    }
}

impl CollectionEditor<'_> {
    pub(super) fn dispatch(&mut self, command: CoordinatorCommand) -> ApplyResult {
        match command {
            CoordinatorCommand::QueueJob { settings, now_ms } => self.queue_job(settings, now_ms),
            CoordinatorCommand::QueueComparison { settings, comparison, now_ms } => {
                self.queue_comparison(settings, comparison, now_ms)
            }
            CoordinatorCommand::AdvanceComparison { attempt, progress } => self.advance_comparison(attempt, progress),
            CoordinatorCommand::QueueFullRun { now_ms } => self.queue_full_run(now_ms),
            CoordinatorCommand::QueueDailyJob { now_ms } => self.queue_daily_job(now_ms),
            CoordinatorCommand::RecordFirstEvents { now_ms } => Ok(self.record_first_events(now_ms)),
            CoordinatorCommand::QueueModelUpdate { settings, live_version, last_job, now_ms } => {
                self.queue_model_update(settings, live_version, last_job, now_ms)
            }
            CoordinatorCommand::RecordJobStep { attempt, step } => self.record_job_step(attempt, step),
            CoordinatorCommand::SetLowCpuShare { attempt, node, percent } => {
                self.set_low_cpu_share(attempt, node, percent)
            }
            CoordinatorCommand::ResolveJobSettings { attempt, algorithm } => {
                self.resolve_job_settings(attempt, algorithm)
            }
            CoordinatorCommand::FailJobAttempt { attempt, error, is_retryable } => {
                self.fail_job_attempt(attempt, error, is_retryable)
            }
            CoordinatorCommand::CancelJob(job) => self.cancel_job(job),
            CoordinatorCommand::RegisterModel { attempt, trained, now_ms } => {
                self.register_model(attempt, trained, now_ms)
            }
            CoordinatorCommand::MarkStaged { node, version, shards } => self.mark_staged(node, version, &shards),
            CoordinatorCommand::RejectVersion { node, version, error } => self.reject_version(node, version, error),
            CoordinatorCommand::Stage(version) => self.stage(version),
            CoordinatorCommand::FailModel { version, error } => self.fail_model(version, error),
            CoordinatorCommand::AutoActivate(version) => self.activate_automatically(version),
            CoordinatorCommand::ActivateIfLive { version, if_live } => {
                self.collection.check_live_version(if_live)?;
                self.activate_manually(version)
            }
            CoordinatorCommand::ActivateManually(version) => self.activate_manually(version),
            CoordinatorCommand::ChangeExperiment(change) => self.change_experiment(change),
            CoordinatorCommand::Rollback => self.rollback(),
            CoordinatorCommand::RetireSupersededVersions => self.retire_superseded_versions(),
            CoordinatorCommand::RetireOldVersions { staged_max, records_max } => {
                Ok(self.retire_old_versions(staged_max, records_max))
            }
            CoordinatorCommand::Unstage { node, version, shards } => self.unstage(node, version, &shards),
            CoordinatorCommand::RestoreServingRecord(record) => self.restore_serving_record(record),
            CoordinatorCommand::SetStudy { study, now_ms } => self.set_study(study, now_ms),
            CoordinatorCommand::RemoveStudy(name) => self.remove_study(&name),
            CoordinatorCommand::StartTrial { name, trial, values, now_ms } => {
                self.start_trial(&name, trial, values, now_ms)
            }
            CoordinatorCommand::FinishTrial { name, trial } => self.finish_trial(&name, trial),
            CoordinatorCommand::SetSchedule { schedule, now_ms } => self.set_schedule(schedule, now_ms),
            CoordinatorCommand::SetSchema(schema) => self.set_schema(schema),
            CoordinatorCommand::ChangeScenarios(changes) => self.change_scenarios(changes),
            CoordinatorCommand::EditScenarios { edit, now_ms } => self.edit_scenarios(edit, now_ms),
            CoordinatorCommand::ReportSales { import, report } => Ok(self.report_sales(import, report)),
            CoordinatorCommand::RecordImport(import) => self.record_import(import),
            CoordinatorCommand::RecordEventArrival { day, event_count } => {
                Ok(self.record_event_arrival(day, event_count))
            }
            CoordinatorCommand::UpdateConnector { update, now_ms } => self.update_connector(update, now_ms),
            CoordinatorCommand::RemoveSchedule(name) => self.remove_schedule(&name),
            CoordinatorCommand::QueueScheduledJob { name, run, now_ms, events } => {
                self.queue_scheduled_job(&name, run, now_ms, events)
            }
            CoordinatorCommand::ChangeModelUploads { change, now_ms } => self.change_model_uploads(change, now_ms),
            CoordinatorCommand::SetTextEncoder(encoder) => self.set_text_encoder(encoder),
            CoordinatorCommand::QueueSplits(target) => self.queue_splits(target),
            CoordinatorCommand::WithSizeLimit { max_bytes, command } => self.apply_with_size_limit(*command, max_bytes),
            _ => Err(Error::invalid("collection", "this change cannot be made within one collection")),
        }
    }

    pub(super) fn collection_mut(&mut self) -> &mut CollectionState {
        Arc::make_mut(&mut self.collection)
    }
}
