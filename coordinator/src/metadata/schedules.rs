//! Training that begins by itself. Whether a job is due is the plan's to say; here it is queued once a run, whoever asks.

use super::jobs::{can_queue_job, job_state_name as state_name};
use super::studies::is_job_finished;
use super::{ApplyResult, CommandEffect, CommandOutput, CoordinatorState, conflict, not_bootstrapped, not_found};
use docent_types::Error;
use docent_types::metadata::ClusterMetadata;
use docent_types::schedule::{MAX_SCHEDULES, ScheduleState, TrainingSchedule};

impl CoordinatorState {
    /// Sets a schedule, or replaces what it does; one that was there goes on counting from its last job.
    pub(super) fn set_schedule(&mut self, schedule: TrainingSchedule, now_ms: i64) -> ApplyResult {
        schedule.validate()?;
        if self.metadata.cluster.is_none() {
            return Err(not_bootstrapped());
        }
        let known = self.metadata.schedules.get(&schedule.name);
        if known.is_some_and(|known| known.schedule == schedule) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        if known.is_none() && self.metadata.schedules.len() >= MAX_SCHEDULES {
            return Err(conflict(format!("there are {MAX_SCHEDULES} schedules already; remove one first")));
        }
        let new = ScheduleState { schedule, runs: 0, since_ms: now_ms, since_events: 0, last_job: None };
        self.metadata_mut()
            .schedules
            .entry(new.schedule.name.clone())
            .and_modify(|known| known.schedule = new.schedule.clone())
            .or_insert(new);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn remove_schedule(&mut self, name: &str) -> ApplyResult {
        if !self.metadata.schedules.contains_key(name) {
            return Err(schedule_not_found(name));
        }
        self.metadata_mut().schedules.remove(name);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn queue_scheduled_job(
        &mut self,
        name: &str,
        run: u64,
        now_ms: i64,
        events: Option<u64>,
    ) -> ApplyResult {
        let scheduled = self.metadata.schedules.get(name).ok_or_else(|| schedule_not_found(name))?;
        if run != scheduled.runs + 1 {
            return Err(conflict(format!("run {run} of schedule {name} is not the next one")));
        }
        if let Some(job) = scheduled.last_job.filter(|job| !is_job_finished(&self.metadata, *job)) {
            let state = state_name(self.job(job)?.state);
            return Err(conflict(format!(
                "job {job} of schedule {name} is {state}; the next one waits for it to finish"
            )));
        }
        let step = self.queue_job(scheduled.schedule.settings.clone(), now_ms)?;
        let job = self.bookkeeping.last_job_id;
        if let Some(scheduled) = self.metadata_mut().schedules.get_mut(name) {
            scheduled.runs = run;
            scheduled.since_ms = now_ms;
            scheduled.since_events = events.unwrap_or(scheduled.since_events);
            scheduled.last_job = Some(job);
        }
        Ok(step)
    }
}

/// Whether a schedule's next job may be queued, as far as the catalog knows.
pub(crate) fn can_queue_scheduled_job(catalog: &ClusterMetadata, scheduled: &ScheduleState) -> bool {
    can_queue_job(catalog) && scheduled.last_job.is_none_or(|job| is_job_finished(catalog, job))
}

fn schedule_not_found(name: &str) -> Error {
    not_found(format!("there is no schedule {name:?}"))
}
