//! The life of a model version: `validated -> staged -> live -> retired`, or `failed`; in the end its record is forgotten.
//!
//! Nodes keep the parts of staged and live versions and of the rollback target ([`ModelActivation::previous`]); another retired version
//! can therefore not come back.

use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, JobAttempt, conflict, not_found};
use docent_proto::internal::coordinator::TrainedModel;
use docent_types::metadata::{ClusterMetadata, JobState, ModelActivation, ModelState, RegisteredModel};
use docent_types::sabotage::{Bug, is_active};
use docent_types::{Error, NodeId, ShardId};

impl CoordinatorState {
    /// Once a job and epoch: a repeated one (its answer was lost) gets the same version.
    pub(super) fn register_model(&mut self, attempt: JobAttempt, trained: TrainedModel, now_ms: i64) -> ApplyResult {
        let job = self.job(attempt.job)?;
        if let (JobState::Succeeded, true, Some(version)) = (job.state, job.epoch == attempt.epoch, job.version) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Version(version)));
        }
        let settings = self.job_for_attempt(attempt)?.settings.clone();
        self.bookkeeping.last_version += 1;
        self.bookkeeping.job_failure_counts.remove(&attempt.job);
        let version = self.bookkeeping.last_version;
        let model = RegisteredModel {
            version,
            state: ModelState::Validated,
            job: attempt.job,
            activate: settings.activate,
            settings,
            snapshot_positions: trained.snapshot_positions,
            parts: trained.parts,
            global: trained.global,
            metrics: trained.metrics,
            parent: self.metadata.live.map(|live| live.version),
            created_ms: now_ms,
            staged: Default::default(),
            error: None,
        };
        let job = self.job_mut(attempt.job)?;
        job.state = JobState::Succeeded;
        job.version = Some(version);
        job.error = None;
        self.metadata_mut().models.insert(version, model);
        if is_active(Bug::ActivationBeforeReady) {
            self.make_live(version);
        }
        Ok(CommandEffect::Changed(CommandOutput::Version(version)))
    }

    /// Counts only replicas of the map: a node cannot vouch for a shard that it does not host.
    pub(super) fn mark_staged(&mut self, node: NodeId, version: u64, shards: &[ShardId]) -> ApplyResult {
        let model = self.model(version)?;
        if model.state == ModelState::Failed {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        let hosts = |id: &ShardId| self.metadata.shards.get(id).is_some_and(|shard| shard.is_on_node(node));
        let new = shards.iter().filter(|id| hosts(id) && !model.staged.contains(&(**id, node)));
        let new: Vec<_> = new.map(|id| (*id, node)).collect();
        if let Some(refused) = self.bookkeeping.version_rejections.get_mut(&version) {
            refused.remove(&node);
        }
        if new.is_empty() {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        self.model_mut(version)?.staged.extend(new);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Forgets that `node` has staged the version for `shards`. The version's state is unchanged: these records only
    /// decide whether it may become staged, and which replica is asked first.
    pub(super) fn unstage(&mut self, node: NodeId, version: u64, shards: &[ShardId]) -> ApplyResult {
        let is_gone = |(shard, holder): &(ShardId, NodeId)| *holder == node && shards.contains(shard);
        if !self.model(version)?.staged.iter().any(is_gone) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        self.model_mut(version)?.staged.retain(|staged| !is_gone(staged));
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Kept aside: the catalog shows it only when the version fails by it.
    pub(super) fn reject_version(&mut self, node: NodeId, version: u64, error: String) -> ApplyResult {
        self.model(version)?;
        self.bookkeeping.version_rejections.entry(version).or_default().insert(node, error);
        Ok(CommandEffect::Unchanged(CommandOutput::Done))
    }

    pub(super) fn stage(&mut self, version: u64) -> ApplyResult {
        match self.model(version)?.state {
            ModelState::Validated => {}
            ModelState::Staged => return Ok(CommandEffect::Unchanged(CommandOutput::Done)),
            state => {
                return Err(conflict(format!(
                    "version {version} is {}; only a validated one is staged",
                    model_state_name(state)
                )));
            }
        }
        self.model_mut(version)?.state = ModelState::Staged;
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn fail_model(&mut self, version: u64, error: String) -> ApplyResult {
        match self.model(version)?.state {
            ModelState::Validated | ModelState::Staged => {}
            ModelState::Failed => return Ok(CommandEffect::Unchanged(CommandOutput::Done)),
            state => {
                return Err(conflict(format!(
                    "version {version} is {}; it cannot fail any more",
                    model_state_name(state)
                )));
            }
        }
        self.metadata_mut().split.take_if(|split| split.version == version);
        self.bookkeeping.version_rejections.remove(&version);
        let model = self.model_mut(version)?;
        model.state = ModelState::Failed;
        model.error = Some(error);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn activate(&mut self, version: u64) -> ApplyResult {
        let state = self.model(version)?.state;
        let previous = self.metadata.live.and_then(|live| live.previous);
        match state {
            ModelState::Staged => Ok(self.make_live(version)),
            ModelState::Retired if previous == Some(version) => Ok(self.make_live(version)),
            ModelState::Live => match self.metadata.live {
                Some(live) => Ok(CommandEffect::Unchanged(CommandOutput::Activated(live))),
                None => Ok(self.make_live(version)),
            },
            ModelState::Retired => Err(conflict(format!(
                "version {version} is retired and its parts have been released; train again, or roll back to {}",
                previous.map_or("none".to_owned(), |version| format!("version {version}"))
            ))),
            ModelState::Validated => {
                Err(conflict(format!("version {version} is not staged on its replicas yet; wait for that")))
            }
            ModelState::Failed => {
                let error = self.model(version)?.error.as_deref().unwrap_or("unknown");
                Err(conflict(format!("version {version} failed and cannot be used: {error}")))
            }
        }
    }

    /// Makes a version live by an operator's order.
    pub(super) fn activate_manually(&mut self, version: u64) -> ApplyResult {
        let step = self.activate(version)?;
        let settled = self.bookkeeping.last_version;
        match self.metadata.live {
            Some(live) if live.auto_activate_above < settled => {
                let chosen = ModelActivation { auto_activate_above: settled, ..live };
                self.metadata_mut().live = Some(chosen);
                Ok(CommandEffect::Changed(CommandOutput::Activated(chosen)))
            }
            _ => Ok(step),
        }
    }

    pub(super) fn rollback(&mut self) -> ApplyResult {
        let live = self.metadata.live.ok_or_else(|| conflict("no version is live; there is nothing to roll back"))?;
        let previous = live.previous.ok_or_else(|| {
            conflict(format!(
                "version {} is the first that was live; there is none before it to roll back to",
                live.version
            ))
        })?;
        self.activate_manually(previous)
    }

    fn make_live(&mut self, version: u64) -> CommandEffect {
        let before = self.metadata.live;
        let activation = ModelActivation {
            version,
            epoch: before.map_or(1, |live| live.epoch + 1),
            previous: before.map(|live| live.version).filter(|&live| live != version),
            auto_activate_above: before.map_or(0, |live| live.auto_activate_above),
        };
        let catalog = self.metadata_mut();
        for (number, model) in &mut catalog.models {
            if *number == version {
                model.state = ModelState::Live;
            } else if model.state == ModelState::Live {
                model.state = ModelState::Retired;
            }
        }
        catalog.live = Some(activation);
        // The comparison was with the version that is no longer live.
        catalog.split = None;
        CommandEffect::Changed(CommandOutput::Activated(activation))
    }

    pub(super) fn retire_old_versions(&mut self, staged_max: u32, records_max: u32) -> CommandEffect {
        let old = expired_versions(&self.metadata, staged_max, records_max);
        if old.is_empty() {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        for version in &old.to_remove {
            self.bookkeeping.version_rejections.remove(version);
        }
        let catalog = self.metadata_mut();
        for version in old.to_retire {
            if let Some(model) = catalog.models.get_mut(&version) {
                model.state = ModelState::Retired;
            }
        }
        catalog.models.retain(|version, _| !old.to_remove.contains(version));
        CommandEffect::Changed(CommandOutput::Done)
    }

    pub(super) fn model(&self, version: u64) -> Result<&RegisteredModel, Error> {
        self.metadata.models.get(&version).ok_or_else(|| not_found(format!("there is no model version {version}")))
    }

    pub(super) fn model_mut(&mut self, version: u64) -> Result<&mut RegisteredModel, Error> {
        let model = self.metadata_mut().models.get_mut(&version);
        model.ok_or_else(|| not_found(format!("there is no model version {version}")))
    }
}

/// The versions that [`super::CoordinatorCommand::RetireOldVersions`] would retire or forget.
pub(crate) struct ExpiredVersions {
    to_retire: Vec<u64>,
    to_remove: Vec<u64>,
}

impl ExpiredVersions {
    pub(crate) fn is_empty(&self) -> bool {
        self.to_retire.is_empty() && self.to_remove.is_empty()
    }
}

/// Why a staged version is kept, from the weakest reason to the strongest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RetentionClass {
    StudyTrial,
    /// It was trained only to be measured, as `docent evaluate` does.
    Measurement,
    /// It was meant to go live by itself, and was held back or overtaken.
    Automatic,
    /// It waits for a person to activate it.
    Manual,
}

impl RetentionClass {
    fn for_model(model: &RegisteredModel, catalog: &ClusterMetadata) -> RetentionClass {
        let mut trials = catalog.studies.values().flat_map(|studied| &studied.trials);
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

/// Returns the versions among `staged` that have `staged_max` newer ones of their own class or a stronger one. So trials
/// and scheduled jobs, however many, never push out a version that waits for a person.
fn displaced_versions(catalog: &ClusterMetadata, staged: &[u64], staged_max: u32) -> Vec<u64> {
    let mut newer_classes = Vec::new();
    let mut displaced = Vec::new();
    for model in staged.iter().rev().filter_map(|version| catalog.models.get(version)) {
        let class = RetentionClass::for_model(model, catalog);
        if newer_classes.iter().filter(|newer| **newer >= class).count() >= staged_max as usize {
            displaced.push(model.version);
        }
        newer_classes.push(class);
    }
    displaced
}

/// Staged versions that newer ones have displaced, and the oldest records beyond `records_max`.
pub(crate) fn expired_versions(catalog: &ClusterMetadata, staged_max: u32, records_max: u32) -> ExpiredVersions {
    let needed = [catalog.live.and_then(|live| live.previous), catalog.split.map(|split| split.version)];
    let of = |states: &[ModelState]| -> Vec<u64> {
        let models = catalog
            .models
            .values()
            .filter(|model| states.contains(&model.state) && !needed.contains(&Some(model.version)));
        models.map(|model| model.version).collect()
    };
    let beyond = |mut versions: Vec<u64>, max: u32| {
        versions.truncate(versions.len().saturating_sub(max as usize));
        versions
    };
    ExpiredVersions {
        to_retire: displaced_versions(catalog, &of(&[ModelState::Staged]), staged_max),
        to_remove: beyond(of(&[ModelState::Retired, ModelState::Failed]), records_max),
    }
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
