//! Keeps the versions that nobody has asked for since a rollback from replacing the version that it chose.
//!
//! Schedules go on training meanwhile, because an experiment may follow one, and because an operator ends the hold by
//! activating one of their versions. A job that an operator starts after the rollback ends it too.

use crate::collection::CollectionState;
use crate::metadata::{ModelState, RegisteredModel};

impl CollectionState {
    /// Returns why a rollback keeps a version from going live by itself. `AutoActivate` is applied with this rule.
    pub fn rollback_hold_reason(&self, model: &RegisteredModel) -> Option<String> {
        let is_waiting = model.activate && matches!(model.state, ModelState::Validated | ModelState::Staged);
        if !is_waiting {
            return None;
        }
        if let Some(target) = self.requested_rollback_target().filter(|_| model.is_scheduled) {
            return Some(format!("a rollback to version {target} has been requested"));
        }
        let live = self.live?;
        let is_held = self.is_rolled_back() && (model.is_scheduled || self.is_job_held_by_rollback(model.job));
        is_held.then(|| format!("the rollback to version {} holds until you make a newer one live", live.version))
    }

    /// Says what the rollback that chose the live version pauses, and how to resume. Returns `None` without a rollback.
    pub fn rollback_pause_reason(&self) -> Option<String> {
        let live = self.live.filter(|_| self.is_rolled_back())?;
        let mut reason = format!("the rollback to version {} holds until a newer one goes live", live.version);
        for (name, _) in self.schedules.iter().filter(|(_, state)| state.schedule.settings.activate) {
            reason += &format!("; the versions of schedule {name} are held back");
        }
        let mut pending = self.jobs.values().filter(|job| !job.state.is_finished() && job.settings.activate);
        match pending.find(|job| !self.is_job_held_by_rollback(job.id)) {
            Some(job) => reason += &format!("; the version of job {} will go live unless you cancel that job", job.id),
            None => reason += "; to resume, train a model or activate a newer version",
        }
        Some(reason)
    }

    /// Returns true unless an operator has started the job, or its study, since the rollback.
    fn is_job_held_by_rollback(&self, job: u64) -> bool {
        let study = self.studies.values().find(|study| study.best_job == Some(job));
        let first_job = study.and_then(|study| study.trials.first()).map_or(job, |trial| trial.job);
        first_job <= self.model_updates.last_held_job
            || self.schedules.values().any(|schedule| schedule.last_job == Some(job))
    }
}
