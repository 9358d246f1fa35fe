//! Searches for settings. What is tried next is the plan's to say; here each trial is queued once, and its score read off its model.

use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict, not_bootstrapped, not_found};
use docent_types::Error;
use docent_types::metadata::ClusterMetadata;
use docent_types::study::{MAX_STUDIES, Study, StudyState, StudyTrial};
use docent_types::training::TrainSettings;

impl CoordinatorState {
    pub(super) fn set_study(&mut self, study: Study, now_ms: i64) -> ApplyResult {
        study.validate()?;
        if self.metadata.cluster.is_none() {
            return Err(not_bootstrapped());
        }
        match self.metadata.studies.get(&study.name) {
            // Asked for again, because the answer was lost.
            Some(known) if known.study == study => return Ok(CommandEffect::Unchanged(CommandOutput::Done)),
            Some(_) => {
                return Err(conflict(format!(
                    "there is another study {:?} already; remove it or choose another name",
                    study.name
                )));
            }
            None if self.metadata.studies.len() >= MAX_STUDIES => {
                return Err(conflict(format!("there are {MAX_STUDIES} studies already; remove one first")));
            }
            None => {}
        }
        let studied = StudyState { trials: Vec::new(), best_job: None, created_ms: now_ms, study };
        self.metadata_mut().studies.insert(studied.study.name.clone(), studied);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// With a study goes the trial that is under way; the job with its best settings stays.
    pub(super) fn remove_study(&mut self, name: &str) -> ApplyResult {
        let open = self.study(name)?.trials.iter().find(|trial| !trial.is_finished).map(|trial| trial.job);
        if let Some(job) = open.filter(|job| self.metadata.jobs.get(job).is_some_and(|job| !job.state.is_finished())) {
            self.cancel_job(job)?;
        }
        self.metadata_mut().studies.remove(name);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    /// The trial of this number, or behind the last one the job with the best settings.
    pub(super) fn start_trial(&mut self, name: &str, trial: u32, values: Vec<f64>, now_ms: i64) -> ApplyResult {
        let studied = self.study(name)?;
        let is_best = trial == studied.study.trials;
        if studied.is_finished() || trial as usize != studied.trials.len() {
            return Err(conflict(format!("trial {trial} of study {name} is not the next one")));
        }
        if let Some(open) = studied.trials.iter().find(|trial| !trial.is_finished) {
            return Err(conflict(format!("job {} of study {name} has not finished", open.job)));
        }
        let settings = studied.study.trial_settings(&values)?;
        let settings = if is_best { settings } else { TrainSettings { refit: false, activate: false, ..settings } };
        let step = self.queue_job(settings, now_ms)?;
        let job = self.bookkeeping.last_job_id;
        if let Some(studied) = self.metadata_mut().studies.get_mut(name) {
            match is_best {
                true => studied.best_job = Some(job),
                false => studied.trials.push(StudyTrial { job, values, is_finished: false, score: None }),
            }
        }
        Ok(step)
    }

    pub(super) fn finish_trial(&mut self, name: &str, trial: u32) -> ApplyResult {
        let studied = self.study(name)?;
        let known = studied.trials.get(trial as usize).filter(|trial| !trial.is_finished);
        let known = known.ok_or_else(|| conflict(format!("trial {trial} of study {name} is not under way")))?;
        if !is_job_finished(&self.metadata, known.job) {
            return Err(conflict(format!("job {} of study {name} has not finished", known.job)));
        }
        let model = self.metadata.jobs.get(&known.job).and_then(|job| self.metadata.models.get(&job.version?));
        let score = model.and_then(|model| model.metrics.get(&studied.study.metric).copied());
        if let Some(trial) = self.metadata_mut().studies.get_mut(name).and_then(|s| s.trials.get_mut(trial as usize)) {
            (trial.is_finished, trial.score) = (true, score);
        }
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    fn study(&self, name: &str) -> Result<&StudyState, Error> {
        self.metadata.studies.get(name).ok_or_else(|| not_found(format!("there is no study {name:?}")))
    }
}

/// Whether nothing more comes of a job; one that was forgotten is over.
pub(crate) fn is_job_finished(catalog: &ClusterMetadata, job: u64) -> bool {
    catalog.jobs.get(&job).is_none_or(|job| job.state.is_finished())
}
