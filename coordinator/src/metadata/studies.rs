//! Hyperparameter studies. The planner chooses what to try; this module queues each trial once and records its score.

use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict, not_bootstrapped, not_found};
use docent_types::Error;
use docent_types::collection::CollectionState;
use docent_types::study::{MAX_STUDIES, Study, StudyState, StudyTrial};
use docent_types::training::TrainSettings;

impl CollectionEditor<'_> {
    pub(super) fn set_study(&mut self, study: Study, now_ms: i64) -> ApplyResult {
        study.validate()?;
        if self.cluster.cluster.is_none() {
            return Err(not_bootstrapped());
        }
        match self.collection.studies.get(&study.name) {
            // This is a retry after a lost response.
            Some(existing) if existing.study == study => return Ok(CommandEffect::Unchanged(CommandOutput::Done)),
            Some(_) => {
                return Err(conflict(format!(
                    "there is another study {:?} already; remove it or choose another name",
                    study.name
                )));
            }
            None if self.collection.studies.len() >= MAX_STUDIES => {
                return Err(conflict(format!("there are {MAX_STUDIES} studies already; remove one first")));
            }
            None => {}
        }
        let state = StudyState { trials: Vec::new(), best_job: None, created_ms: now_ms, study };
        self.collection_mut().studies.insert(state.study.name.clone(), state);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Deletes a study and cancels its running trial. The final job with the best settings is left running.
    pub(super) fn remove_study(&mut self, name: &str) -> ApplyResult {
        let running = self.study(name)?.trials.iter().find(|trial| !trial.is_finished).map(|trial| trial.job);
        if let Some(job) =
            running.filter(|job| self.collection.jobs.get(job).is_some_and(|job| !job.state.is_finished()))
        {
            self.cancel_job(job)?;
        }
        let removed = self.collection_mut().studies.remove(name);
        self.hold_jobs_after_rollback(removed.and_then(|study| study.best_job));
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// Queues trial number `trial` or, after the last trial, the final job with the best settings.
    pub(super) fn start_trial(&mut self, name: &str, trial: u32, values: Vec<f64>, now_ms: i64) -> ApplyResult {
        let state = self.study(name)?;
        let is_best = trial == state.study.trials;
        if state.is_finished() || trial as usize != state.trials.len() {
            return Err(conflict(format!("cannot start trial {trial} of study {name}: it is out of sequence")));
        }
        if let Some(running) = state.trials.iter().find(|trial| !trial.is_finished) {
            return Err(conflict(format!("job {} of study {name} has not finished", running.job)));
        }
        let settings = state.study.trial_settings(&values)?;
        let settings = if is_best { settings } else { TrainSettings { refit: false, activate: false, ..settings } };
        let effect = self.queue_job(settings, now_ms)?;
        let job = self.last_job_id;
        if let Some(state) = self.collection_mut().studies.get_mut(name) {
            if is_best {
                state.best_job = Some(job);
            } else {
                state.trials.push(StudyTrial { job, values, is_finished: false, score: None });
            }
        }
        Ok(effect)
    }

    pub(super) fn finish_trial(&mut self, name: &str, trial: u32) -> ApplyResult {
        let state = self.study(name)?;
        let existing = state.trials.get(trial as usize).filter(|trial| !trial.is_finished);
        let existing = existing.ok_or_else(|| conflict(format!("trial {trial} of study {name} is not running")))?;
        if !is_job_finished(&self.collection, existing.job) {
            return Err(conflict(format!("job {} of study {name} has not finished", existing.job)));
        }
        let model = self.collection.jobs.get(&existing.job).and_then(|job| self.collection.models.get(&job.version?));
        let score = model.and_then(|model| model.metrics.get(&state.study.metric).copied());
        if let Some(trial) =
            self.collection_mut().studies.get_mut(name).and_then(|state| state.trials.get_mut(trial as usize))
        {
            trial.is_finished = true;
            trial.score = score;
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    fn study(&self, name: &str) -> Result<&StudyState, Error> {
        self.collection.studies.get(name).ok_or_else(|| not_found(format!("there is no study {name:?}")))
    }
}

/// Returns true if a job has finished. A job whose record has been evicted counts as finished.
pub(crate) fn is_job_finished(collection: &CollectionState, job: u64) -> bool {
    collection.jobs.get(&job).is_none_or(|job| job.state.is_finished())
}
