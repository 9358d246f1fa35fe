//! The lifecycle of a model version: `validated -> staged -> live -> retired`, or `failed`. Old records are eventually
//! removed.
//!
//! Nodes store the parts of staged and live versions, of the rollback target ([`ModelActivation::previous`]) and of
//! the versions that experiments use. Any other retired version cannot be activated again.

use super::model_uploads::needed_import_carriers;
use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, JobAttempt, conflict, not_found};
use docent_proto::internal::coordinator::TrainedModel;
use docent_types::anonymity::NO_ANONYMITY_THRESHOLD;
use docent_types::collection::CollectionState;
use docent_types::metadata::{JobState, ModelActivation, ModelState, RegisteredModel, reloading_error};
use docent_types::upgrade::Feature;
use docent_types::{Error, NodeId, ShardId};
use std::collections::BTreeSet;

impl CollectionEditor<'_> {
    /// Completes a job and assigns its model the next version. A retry of the same report returns the same version.
    pub(super) fn register_model(&mut self, attempt: JobAttempt, trained: TrainedModel, now_ms: i64) -> ApplyResult {
        let job = self.job(attempt.job)?;
        if job.state == JobState::Succeeded
            && job.epoch == attempt.epoch
            && let Some(version) = job.version
        {
            return Ok(CommandEffect::Unchanged(CommandOutput::Version(version)));
        }
        let finished = self.job_for_attempt(attempt)?.clone();
        let version = self.bookkeeping.last_version + 1;
        let job_schema = self.collection.schema_at_revision(finished.schema_revision);
        let mut model = RegisteredModel {
            version,
            state: ModelState::Validated,
            job: attempt.job,
            activate: finished.settings.activate,
            full_run_ms: self.full_run_ms(&finished),
            schema_revision: finished.schema_revision,
            anonymity_threshold: job_schema.map_or(NO_ANONYMITY_THRESHOLD, |schema| schema.anonymity_threshold),
            product_attribute: job_schema.and_then(|schema| schema.product_attribute.clone()),
            requested_algorithm: finished.requested_algorithm,
            settings: finished.settings,
            snapshot_positions: trained.snapshot_positions,
            parts: trained.parts,
            global: trained.global,
            metrics: trained.metrics.into(),
            parent: self.collection.live.map(|live| live.version),
            created_ms: now_ms,
            staged: Default::default(),
            error: None,
            is_scheduled: false,
            text_encoder: job_schema.and_then(|schema| schema.text_encoder),
        };
        if let Err(error) = self.check_model_size(&model) {
            return self.fail_job_attempt(attempt, error.message, false);
        }
        self.bookkeeping.last_version = version;
        self.bookkeeping.job_failure_counts.remove(&attempt.job);
        let job = self.job_mut(attempt.job)?;
        job.state = JobState::Succeeded;
        job.version = Some(version);
        job.error = None;
        // A schedule queues its next job only after this one has finished, so this is still its last job.
        let schedule = self.collection.schedules.values().find(|schedule| schedule.last_job == Some(attempt.job));
        if let Some(scheduled) = schedule {
            self.bookkeeping.version_schedules.insert(version, scheduled.schedule.name.clone());
            model.is_scheduled = true;
        }
        if let Some(upload) = model.settings.upload_id() {
            self.collection_mut().model_uploads.remove(&upload);
        }
        self.collection_mut().models.insert(version, model);
        Ok(CommandEffect::Changed(CommandOutput::Version(version)))
    }

    /// Checks a new version against the collection's limit, before any node loads it.
    pub(super) fn check_model_size(&self, model: &RegisteredModel) -> Result<(), Error> {
        let bytes = model.size_bytes();
        let name = &self.collection.name;
        match self.collection.limits.model_bytes {
            Some(limit) if bytes > limit => Err(conflict(format!(
                "the model has {bytes} bytes, but the limit model_bytes of collection {name} is {limit}; train a \
                 smaller model, or raise the limit with `docent collections set-limits {name}`"
            ))),
            _ => Ok(()),
        }
    }

    /// Records that `node` has staged a version for `shards`. Shards that the node does not host are ignored.
    pub(super) fn mark_staged(&mut self, node: NodeId, version: u64, shards: &[ShardId]) -> ApplyResult {
        let model = self.model(version)?;
        if model.state == ModelState::Failed {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let is_hosted_by_node =
            |id: &ShardId| self.collection.hosted_shard(*id).is_some_and(|shard| shard.is_on_node(node));
        let newly_staged = shards.iter().filter(|id| is_hosted_by_node(id) && !model.staged.contains(&(**id, node)));
        let newly_staged: Vec<_> = newly_staged.map(|id| (*id, node)).collect();
        if let Some(rejections) = self.bookkeeping.version_rejections.get_mut(&version) {
            rejections.remove(&node);
        }
        if newly_staged.is_empty() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        self.model_mut(version)?.staged.extend(newly_staged);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Removes the record that `node` has staged the version for `shards`. The version's state is unchanged: these
    /// records only decide whether it may become staged, and which replica is asked first.
    pub(super) fn unstage(&mut self, node: NodeId, version: u64, shards: &[ShardId]) -> ApplyResult {
        let is_unstaged = |(shard, holder): &(ShardId, NodeId)| *holder == node && shards.contains(shard);
        if !self.model(version)?.staged.iter().any(is_unstaged) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        self.model_mut(version)?.staged.retain(|staged| !is_unstaged(staged));
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Records a node's rejection in the bookkeeping. It appears in the metadata only if it makes the version fail.
    pub(super) fn reject_version(&mut self, node: NodeId, version: u64, error: String) -> ApplyResult {
        self.model(version)?;
        self.bookkeeping.version_rejections.entry(version).or_default().insert(node, error);
        Ok(CommandEffect::Unchanged(CommandOutput::Done))
    }

    pub(super) fn stage(&mut self, version: u64) -> ApplyResult {
        match self.model(version)?.state {
            ModelState::Validated => {}
            ModelState::Retired if self.collection.is_unloaded_rollback_target(self.cluster, version) => {
                return self.reload_rollback_target(version);
            }
            ModelState::Staged => return Ok(CommandEffect::Unchanged(CommandOutput::Done)),
            state => {
                return Err(conflict(format!(
                    "version {version} is {}; only a validated version can be staged",
                    model_state_name(state)
                )));
            }
        }
        self.model_mut(version)?.state = ModelState::Staged;
        self.advance_scheduled_arms(version);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Has the nodes load an unloaded rollback target again, so that an operator can activate it.
    fn reload_rollback_target(&mut self, version: u64) -> ApplyResult {
        let model = self.model_mut(version)?;
        model.state = ModelState::Staged;
        model.activate = false;
        // A node may have unloaded it since its last heartbeat. The others report it again with their next one.
        model.staged.clear();
        self.hold_back_daily_job();
        // If a waiting version went live during the reload, the target's parts would be released.
        let last_version = self.bookkeeping.last_version;
        if let Some(live) = &mut self.collection_mut().live {
            live.auto_activate_above = last_version;
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn fail_model(&mut self, version: u64, error: String) -> ApplyResult {
        match self.model(version)?.state {
            ModelState::Validated | ModelState::Staged => {}
            ModelState::Failed => return Ok(CommandEffect::Unchanged(CommandOutput::Done)),
            state => {
                return Err(conflict(format!(
                    "version {version} is {}; it can no longer be marked as failed",
                    model_state_name(state)
                )));
            }
        }
        self.end_experiments_with_version(version);
        self.bookkeeping.version_rejections.remove(&version);
        let model = self.model_mut(version)?;
        model.state = ModelState::Failed;
        model.error = Some(error);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Makes a version live because its job asked for that, unless an operator has chosen one since this was planned.
    pub(super) fn activate_automatically(&mut self, version: u64) -> ApplyResult {
        if self.cluster.supports(Feature::LastingRollbacks) {
            let model = self.model(version)?;
            let is_overruled = model.state != ModelState::Live
                && self.collection.live.is_some_and(|live| live.auto_activate_above >= version);
            if is_overruled || self.collection.rollback_hold_reason(model).is_some() {
                return Err(conflict(format!("version {version} would replace the one that an operator has chosen")));
            }
        }
        self.activate(version)
    }

    fn activate(&mut self, version: u64) -> ApplyResult {
        if self.collection.is_unloaded_rollback_target(self.cluster, version) {
            return Err(reloading_error(version));
        }
        let state = self.model(version)?.state;
        let previous = self.collection.live.and_then(|live| live.previous);
        match state {
            ModelState::Staged => Ok(self.make_live(version)),
            ModelState::Retired if self.collection.is_version_loaded(self.cluster, version) => {
                Ok(self.make_live(version))
            }
            ModelState::Live => match self.collection.live {
                Some(live) => Ok(CommandEffect::Unchanged(CommandOutput::Activated(live))),
                None => Ok(self.make_live(version)),
            },
            ModelState::Retired => Err(conflict(format!(
                "version {version} is retired and its parts have been released; train again, or roll back to {}",
                previous.map_or("none".to_owned(), |version| format!("version {version}"))
            ))),
            ModelState::Validated => Err(conflict(format!(
                "version {version} is not staged on its replicas yet; try again when `docent models list` shows it as staged"
            ))),
            ModelState::Failed => {
                let error = self.model(version)?.error.as_deref().unwrap_or("unknown");
                Err(conflict(format!("version {version} failed and cannot be used: {error}")))
            }
        }
    }

    /// Makes a version live at an operator's request, and excludes all existing versions from automatic activation so
    /// that none of them overrides the choice.
    pub(super) fn activate_manually(&mut self, version: u64) -> ApplyResult {
        let is_rollback = self.is_rollback_to(version);
        let effect = self.activate(version)?;
        if matches!(effect, CommandEffect::Changed(_)) {
            self.set_rolled_back(is_rollback);
            self.hold_back_daily_job();
        }
        let last_version = self.bookkeeping.last_version;
        match self.collection.live {
            Some(live) if live.auto_activate_above < last_version => {
                let chosen = ModelActivation { auto_activate_above: last_version, ..live };
                self.collection_mut().live = Some(chosen);
                Ok(CommandEffect::Changed(CommandOutput::Activated(chosen)))
            }
            _ => Ok(effect),
        }
    }

    /// Returns true if activating `version` returns to one that was live before, other than to take a rollback back.
    fn is_rollback_to(&self, version: u64) -> bool {
        let Some(live) = self.collection.live else { return false };
        let is_retired = self.model(version).is_ok_and(|model| model.state == ModelState::Retired);
        let was_live = is_retired || live.previous == Some(version);
        was_live && (version < live.version || !self.collection.is_rolled_back())
    }

    pub(super) fn rollback(&mut self) -> ApplyResult {
        let target = self.collection.rollback_target()?;
        self.activate_manually(target)
    }

    fn make_live(&mut self, version: u64) -> CommandEffect {
        let old_activation = self.collection.live;
        let activation = ModelActivation {
            version,
            epoch: old_activation.map_or(1, |live| live.epoch + 1),
            previous: old_activation.map(|live| live.version).filter(|&live| live != version),
            auto_activate_above: old_activation.map_or(0, |live| live.auto_activate_above),
        };
        let collection = self.collection_mut();
        let old_target = old_activation.and_then(|live| live.previous);
        for (number, model) in &mut collection.models {
            let is_reloaded_target = old_target == Some(*number) && model.state == ModelState::Staged;
            if *number == version {
                model.state = ModelState::Live;
            } else if model.state == ModelState::Live || is_reloaded_target {
                model.state = ModelState::Retired;
            }
        }
        collection.live = Some(activation);
        self.set_rolled_back(false);
        CommandEffect::Changed(CommandOutput::Activated(activation))
    }

    pub(super) fn retire_old_versions(&mut self, staged_max: u32, records_max: u32) -> CommandEffect {
        let expired = expired_versions(&self.collection, staged_max, records_max);
        if expired.is_empty() {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        for version in &expired.to_remove {
            self.bookkeeping.version_schedules.remove(version);
            self.bookkeeping.version_rejections.remove(version);
        }
        let collection = self.collection_mut();
        for version in expired.to_retire {
            if let Some(model) = collection.models.get_mut(&version) {
                model.state = ModelState::Retired;
            }
        }
        collection.models.retain(|version, _| !expired.to_remove.contains(version));
        CommandEffect::Changed(CommandOutput::Done)
    }

    pub(super) fn retire_superseded_versions(&mut self) -> ApplyResult {
        let superseded = superseded_versions(&self.collection);
        if superseded.is_empty() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        for version in superseded {
            self.model_mut(version)?.state = ModelState::Retired;
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn model(&self, version: u64) -> Result<&RegisteredModel, Error> {
        self.collection.models.get(&version).ok_or_else(|| not_found(format!("there is no model version {version}")))
    }

    pub(super) fn model_mut(&mut self, version: u64) -> Result<&mut RegisteredModel, Error> {
        let model = self.collection_mut().models.get_mut(&version);
        model.ok_or_else(|| not_found(format!("there is no model version {version}")))
    }
}

/// The versions that [`super::CoordinatorCommand::RetireOldVersions`] would retire or remove.
pub(crate) struct ExpiredVersions {
    to_retire: Vec<u64>,
    to_remove: Vec<u64>,
}

impl ExpiredVersions {
    pub(crate) fn is_empty(&self) -> bool {
        self.to_retire.is_empty() && self.to_remove.is_empty()
    }
}

/// The reason to retain a staged version, ordered from the weakest to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RetentionClass {
    StudyTrial,
    /// The version was trained only to be evaluated, as by `docent evaluate`.
    Measurement,
    /// The version was meant to be activated automatically, but was held back or superseded.
    Automatic,
    /// The version is waiting for an operator to activate it.
    Manual,
}

impl RetentionClass {
    fn for_model(model: &RegisteredModel, collection: &CollectionState) -> RetentionClass {
        let mut trials = collection.studies.values().flat_map(|study| &study.trials);
        if trials.any(|trial| trial.job == model.job) {
            RetentionClass::StudyTrial
        } else if model.activate {
            RetentionClass::Automatic
        } else if model.settings.refit || model.settings.activate {
            RetentionClass::Manual
        } else {
            RetentionClass::Measurement
        }
    }
}

/// Returns the versions among `staged` that have `staged_max` newer ones of the same or a stronger [`RetentionClass`].
/// Trials and scheduled jobs therefore never displace a version that is waiting for manual activation.
fn displaced_versions(collection: &CollectionState, staged: &[u64], staged_max: u32) -> Vec<u64> {
    let mut newer_classes = Vec::new();
    let mut displaced = Vec::new();
    for model in staged.iter().rev().filter_map(|version| collection.models.get(version)) {
        let class = RetentionClass::for_model(model, collection);
        if newer_classes.iter().filter(|newer| **newer >= class).count() >= staged_max as usize {
            displaced.push(model.version);
        }
        newer_classes.push(class);
    }
    displaced
}

/// Returns the versions that are needed, however old they are.
fn protected_versions(collection: &CollectionState) -> BTreeSet<u64> {
    let mut protected = collection.experiment_versions();
    protected.extend(collection.live.and_then(|live| live.previous));
    protected.extend(needed_import_carriers(collection));
    if collection.is_restore_pending() {
        // The experiments that need these versions have not been restored yet.
        protected.extend(collection.models.values().filter(|model| model.is_restored()).map(|model| model.version));
    }
    protected
}

/// Returns the staged versions that were meant to go live by themselves, and are older than the live one. Nodes would
/// otherwise keep them in memory for as long as no others are held back.
pub(crate) fn superseded_versions(collection: &CollectionState) -> Vec<u64> {
    let Some(live) = collection.live else { return Vec::new() };
    let mut protected = protected_versions(collection);
    // The winner of an ended experiment may still be rolled out.
    for experiment in collection.experiments.values().filter(|experiment| experiment.rolled_out_arm().is_none()) {
        protected.extend(experiment.arms.iter().filter_map(|arm| arm.version));
    }
    let mut superseded = Vec::new();
    for (version, model) in collection.models.range(..live.version) {
        if model.state == ModelState::Staged && model.activate && !protected.contains(version) {
            superseded.push(*version);
        }
    }
    superseded
}

/// Returns the staged versions that newer ones have displaced, and the oldest records beyond `records_max`.
pub(crate) fn expired_versions(collection: &CollectionState, staged_max: u32, records_max: u32) -> ExpiredVersions {
    let protected = protected_versions(collection);
    let mut staged = Vec::new();
    let mut to_remove = Vec::new();
    for model in collection.models.values().filter(|model| !protected.contains(&model.version)) {
        match model.state {
            ModelState::Staged => staged.push(model.version),
            ModelState::Retired | ModelState::Failed => to_remove.push(model.version),
            ModelState::Validated | ModelState::Live => {}
        }
    }
    to_remove.truncate(to_remove.len().saturating_sub(records_max as usize));
    ExpiredVersions { to_retire: displaced_versions(collection, &staged, staged_max), to_remove }
}

pub(super) fn model_state_name(state: ModelState) -> &'static str {
    match state {
        ModelState::Validated => "validated",
        ModelState::Staged => "staged",
        ModelState::Live => "live",
        ModelState::Retired => "retired",
        ModelState::Failed => "failed",
    }
}
