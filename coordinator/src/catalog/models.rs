//! The life of a model version: `validated -> staged -> live -> retired`, or `failed`; in the end its record is forgotten.
//!
//! Nodes keep the parts of staged and live versions and of the rollback target ([`Activation::previous`]); another retired version
//! can therefore not come back.

use super::{Answer, Applied, Attempt, State, Step, conflict, not_found};
use docent_proto::internal::coordinator::TrainedModel;
use docent_types::catalog::{Activation, Catalog, JobState, Model, ModelState};
use docent_types::sabotage::{Bug, is};
use docent_types::{Error, NodeId, ShardId};

impl State {
    /// Once a job and epoch: a repeated one (its answer was lost) gets the same version.
    pub(super) fn register_model(&mut self, attempt: Attempt, trained: TrainedModel, now_ms: i64) -> Applied {
        let job = self.find(attempt.job)?;
        if let (JobState::Succeeded, true, Some(version)) = (job.state, job.epoch == attempt.epoch, job.version) {
            return Ok(Step::Same(Answer::Version(version)));
        }
        let settings = self.current(attempt)?.settings.clone();
        self.book.last_version += 1;
        self.book.failures.remove(&attempt.job);
        let version = self.book.last_version;
        let model = Model {
            version,
            state: ModelState::Validated,
            job: attempt.job,
            activate: settings.activate,
            settings,
            cut: trained.cut,
            parts: trained.parts,
            global: trained.global,
            metrics: trained.metrics,
            parent: self.catalog.live.map(|live| live.version),
            created_ms: now_ms,
            staged: Default::default(),
            error: None,
        };
        let job = self.job_mut(attempt.job)?;
        job.state = JobState::Succeeded;
        job.version = Some(version);
        job.error = None;
        self.catalog_mut().models.insert(version, model);
        if is(Bug::ActivationBeforeReady) {
            self.make_live(version);
        }
        Ok(Step::Changed(Answer::Version(version)))
    }

    /// Counts only replicas of the map: a node cannot vouch for a shard that it does not host.
    pub(super) fn mark_staged(&mut self, node: NodeId, version: u64, shards: &[ShardId]) -> Applied {
        let model = self.model(version)?;
        if model.state == ModelState::Failed {
            return Ok(Step::Same(Answer::Done));
        }
        let hosts = |id: &ShardId| self.catalog.shards.get(id).is_some_and(|shard| shard.is_on(node));
        let new = shards.iter().filter(|id| hosts(id) && !model.staged.contains(&(**id, node)));
        let new: Vec<_> = new.map(|id| (*id, node)).collect();
        if let Some(refused) = self.book.refused.get_mut(&version) {
            refused.remove(&node);
        }
        if new.is_empty() {
            return Ok(Step::Same(Answer::Done));
        }
        self.model_mut(version)?.staged.extend(new);
        Ok(Step::Changed(Answer::Done))
    }

    /// Forgets that `node` has staged the version for `shards`. The version's state is unchanged: these records only
    /// decide whether it may become staged, and which replica is asked first.
    pub(super) fn unstage(&mut self, node: NodeId, version: u64, shards: &[ShardId]) -> Applied {
        let is_gone = |(shard, holder): &(ShardId, NodeId)| *holder == node && shards.contains(shard);
        if !self.model(version)?.staged.iter().any(is_gone) {
            return Ok(Step::Same(Answer::Done));
        }
        self.model_mut(version)?.staged.retain(|staged| !is_gone(staged));
        Ok(Step::Changed(Answer::Done))
    }

    /// Kept aside: the catalog shows it only when the version fails by it.
    pub(super) fn refuse_version(&mut self, node: NodeId, version: u64, error: String) -> Applied {
        self.model(version)?;
        self.book.refused.entry(version).or_default().insert(node, error);
        Ok(Step::Same(Answer::Done))
    }

    pub(super) fn stage(&mut self, version: u64) -> Applied {
        match self.model(version)?.state {
            ModelState::Validated => {}
            ModelState::Staged => return Ok(Step::Same(Answer::Done)),
            state => {
                return Err(conflict(format!("version {version} is {}; only a validated one is staged", name(state))));
            }
        }
        self.model_mut(version)?.state = ModelState::Staged;
        Ok(Step::Changed(Answer::Done))
    }

    pub(super) fn fail_model(&mut self, version: u64, error: String) -> Applied {
        match self.model(version)?.state {
            ModelState::Validated | ModelState::Staged => {}
            ModelState::Failed => return Ok(Step::Same(Answer::Done)),
            state => return Err(conflict(format!("version {version} is {}; it cannot fail any more", name(state)))),
        }
        self.catalog_mut().split.take_if(|split| split.version == version);
        self.book.refused.remove(&version);
        let model = self.model_mut(version)?;
        model.state = ModelState::Failed;
        model.error = Some(error);
        Ok(Step::Changed(Answer::Done))
    }

    pub(super) fn activate(&mut self, version: u64) -> Applied {
        let state = self.model(version)?.state;
        let previous = self.catalog.live.and_then(|live| live.previous);
        match state {
            ModelState::Staged => Ok(self.make_live(version)),
            ModelState::Retired if previous == Some(version) => Ok(self.make_live(version)),
            ModelState::Live => match self.catalog.live {
                Some(live) => Ok(Step::Same(Answer::Activated(live))),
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
    pub(super) fn choose(&mut self, version: u64) -> Applied {
        let step = self.activate(version)?;
        let settled = self.book.last_version;
        match self.catalog.live {
            Some(live) if live.settled < settled => {
                let chosen = Activation { settled, ..live };
                self.catalog_mut().live = Some(chosen);
                Ok(Step::Changed(Answer::Activated(chosen)))
            }
            _ => Ok(step),
        }
    }

    pub(super) fn rollback(&mut self) -> Applied {
        let live = self.catalog.live.ok_or_else(|| conflict("no version is live; there is nothing to roll back"))?;
        let previous = live.previous.ok_or_else(|| {
            conflict(format!(
                "version {} is the first that was live; there is none before it to roll back to",
                live.version
            ))
        })?;
        self.choose(previous)
    }

    fn make_live(&mut self, version: u64) -> Step {
        let before = self.catalog.live;
        let activation = Activation {
            version,
            epoch: before.map_or(1, |live| live.epoch + 1),
            previous: before.map(|live| live.version).filter(|&live| live != version),
            settled: before.map_or(0, |live| live.settled),
        };
        let catalog = self.catalog_mut();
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
        Step::Changed(Answer::Activated(activation))
    }

    pub(super) fn retire_old(&mut self, staged_max: u32, records_max: u32) -> Step {
        let old = old(&self.catalog, staged_max, records_max);
        if old.is_empty() {
            return Step::Same(Answer::Done);
        }
        for version in &old.forget {
            self.book.refused.remove(version);
        }
        let catalog = self.catalog_mut();
        for version in old.retire {
            if let Some(model) = catalog.models.get_mut(&version) {
                model.state = ModelState::Retired;
            }
        }
        catalog.models.retain(|version, _| !old.forget.contains(version));
        Step::Changed(Answer::Done)
    }

    pub(super) fn model(&self, version: u64) -> Result<&Model, Error> {
        self.catalog.models.get(&version).ok_or_else(|| not_found(format!("there is no model version {version}")))
    }

    pub(super) fn model_mut(&mut self, version: u64) -> Result<&mut Model, Error> {
        let model = self.catalog_mut().models.get_mut(&version);
        model.ok_or_else(|| not_found(format!("there is no model version {version}")))
    }
}

/// The versions that [`super::Command::RetireOld`] would retire or forget.
pub(crate) struct Old {
    retire: Vec<u64>,
    forget: Vec<u64>,
}

impl Old {
    pub(crate) fn is_empty(&self) -> bool {
        self.retire.is_empty() && self.forget.is_empty()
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
    fn of(model: &Model, catalog: &Catalog) -> RetentionClass {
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
fn displaced(catalog: &Catalog, staged: &[u64], staged_max: u32) -> Vec<u64> {
    let mut newer_classes = Vec::new();
    let mut displaced = Vec::new();
    for model in staged.iter().rev().filter_map(|version| catalog.models.get(version)) {
        let class = RetentionClass::of(model, catalog);
        if newer_classes.iter().filter(|newer| **newer >= class).count() >= staged_max as usize {
            displaced.push(model.version);
        }
        newer_classes.push(class);
    }
    displaced
}

/// Staged versions that newer ones have displaced, and the oldest records beyond `records_max`.
pub(crate) fn old(catalog: &Catalog, staged_max: u32, records_max: u32) -> Old {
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
    Old {
        retire: displaced(catalog, &of(&[ModelState::Staged]), staged_max),
        forget: beyond(of(&[ModelState::Retired, ModelState::Failed]), records_max),
    }
}

pub(super) fn name(state: ModelState) -> &'static str {
    match state {
        ModelState::Validated => "validated",
        ModelState::Staged => "staged",
        ModelState::Live => "live",
        ModelState::Retired => "retired",
        ModelState::Failed => "failed",
    }
}
