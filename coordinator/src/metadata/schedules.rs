//! Recurring training. The planner decides when a job is due; this module ensures that each run is queued once.

use super::experiments::check_schedule_stays_apart;
use super::jobs::{can_queue_job, job_state_name as state_name};
use super::legacy::has_old_effects;
use super::studies::is_job_finished;
use super::{ApplyResult, CollectionEditor, CommandEffect, CommandOutput, conflict, not_bootstrapped, not_found};
use docent_types::Error;
use docent_types::collection::CollectionState;
use docent_types::experiment::ExperimentDefinition;
use docent_types::schedule::{MAX_SCHEDULES, ScheduleState, TrainingSchedule};
use docent_types::training::TrainSettings;
use docent_types::upgrade::Feature;

impl CollectionEditor<'_> {
    /// Creates or replaces a schedule. A replaced schedule keeps counting time and events from its last job.
    pub(super) fn set_schedule(&mut self, schedule: TrainingSchedule, now_ms: i64) -> ApplyResult {
        schedule.validate()?;
        if self.cluster.cluster.is_none() {
            return Err(not_bootstrapped());
        }
        for experiment in self.collection.running_experiments() {
            check_schedule_stays_apart(&experiment.definition, &schedule)?;
        }
        let existing = self.collection.schedules.get(&schedule.name);
        if existing.is_some_and(|existing| existing.schedule == schedule) {
            return Ok(CommandEffect::Unchanged(CommandOutput::Done));
        }
        if existing.is_none() && self.collection.schedules.len() >= MAX_SCHEDULES {
            return Err(conflict(format!("there are {MAX_SCHEDULES} schedules already; remove one first")));
        }
        let new = ScheduleState { schedule, runs: 0, since_ms: now_ms, since_events: 0, last_job: None };
        self.collection_mut()
            .schedules
            .entry(new.schedule.name.clone())
            .and_modify(|existing| existing.schedule = new.schedule.clone())
            .or_insert(new);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn remove_schedule(&mut self, name: &str) -> ApplyResult {
        if !self.collection.schedules.contains_key(name) {
            return Err(schedule_not_found(name));
        }
        self.check_schedule_is_unused(name)?;
        self.bookkeeping.version_schedules.retain(|_, schedule| schedule != name);
        let removed = self.collection_mut().schedules.remove(name);
        // Without the schedule, its last job would look like one that an operator has started.
        self.hold_jobs_after_rollback(removed.and_then(|schedule| schedule.last_job));
        self.collection_mut().model_updates.former_arm_schedules.remove(name);
        Ok(CommandEffect::Changed(CommandOutput::Done))
    }

    pub(super) fn queue_model_update(
        &mut self,
        settings: TrainSettings,
        live_version: Option<u64>,
        last_job: Option<u64>,
        now_ms: i64,
    ) -> ApplyResult {
        let is_plan_current = self.collection.live.map(|live| live.version) == live_version
            && self.collection.jobs.keys().next_back().copied() == last_job
            && self.collection.requested_rollback_target().is_none();
        if !is_plan_current {
            return Err(conflict("the live version or the jobs have changed since the daily job was planned"));
        }
        self.queue_job(settings, now_ms)?;
        let job = self.job_mut(self.last_job_id)?;
        job.is_daily = true;
        Ok(CommandEffect::Changed(CommandOutput::Job(Box::new(job.clone()))))
    }

    pub(super) fn record_first_events(&mut self, now_ms: i64) -> CommandEffect {
        if self.collection.model_updates.first_events_ms.is_some() {
            return CommandEffect::Unchanged(CommandOutput::Done);
        }
        self.collection_mut().model_updates.first_events_ms = Some(now_ms);
        CommandEffect::Changed(CommandOutput::Done)
    }

    /// Records whether a rollback chose the live version.
    pub(super) fn set_rolled_back(&mut self, is_rolled_back: bool) {
        if !has_old_effects(self.cluster) {
            self.collection_mut().model_updates.is_rolled_back = Some(is_rolled_back);
        }
        self.collection_mut().model_updates.last_held_job = 0;
        self.hold_jobs_after_rollback(Some(self.last_job_id));
    }

    /// If a rollback holds, keeps the versions of the jobs up to `last_job` from going live by themselves.
    pub(super) fn hold_jobs_after_rollback(&mut self, last_job: Option<u64>) {
        if let Some(job) = last_job
            && self.cluster.supports(Feature::LastingRollbacks)
            && self.collection.is_rolled_back()
        {
            let record = &mut self.collection_mut().model_updates;
            record.last_held_job = record.last_held_job.max(job);
        }
    }

    /// Keeps the schedules of a removed experiment's arms from pausing the daily job.
    pub(super) fn record_former_arm_schedules(&mut self, removed: &ExperimentDefinition) {
        if !has_old_effects(self.cluster) {
            let collection = self.collection_mut();
            let followed = collection.schedules.keys().filter(|name| removed.follows_schedule(name));
            collection.model_updates.former_arm_schedules.extend(followed.cloned());
        }
    }

    /// Keeps an unfinished daily job from replacing the version that an operator has just chosen.
    pub(super) fn hold_back_daily_job(&mut self) {
        for job in self.collection_mut().jobs.values_mut().filter(|job| job.is_daily && !job.state.is_finished()) {
            job.settings.activate = false;
        }
    }

    pub(super) fn queue_scheduled_job(
        &mut self,
        name: &str,
        run: u64,
        now_ms: i64,
        events: Option<u64>,
    ) -> ApplyResult {
        let scheduled = self.collection.schedules.get(name).ok_or_else(|| schedule_not_found(name))?;
        if run != scheduled.runs + 1 {
            return Err(conflict(format!("cannot start run {run} of schedule {name}: it is out of sequence")));
        }
        if let Some(job) = scheduled.last_job.filter(|job| !is_job_finished(&self.collection, *job)) {
            let state = state_name(self.job(job)?.state);
            return Err(conflict(format!(
                "job {job} of schedule {name} is {state}; the next one waits for it to finish"
            )));
        }
        let effect = self.queue_job(scheduled.schedule.settings.clone(), now_ms)?;
        let job = self.last_job_id;
        if let Some(scheduled) = self.collection_mut().schedules.get_mut(name) {
            scheduled.runs = run;
            scheduled.since_ms = now_ms;
            scheduled.since_events = events.unwrap_or(scheduled.since_events);
            scheduled.last_job = Some(job);
        }
        Ok(effect)
    }
}

/// Returns true if the queue has room and the schedule's previous job has finished.
pub(crate) fn can_queue_scheduled_job(collection: &CollectionState, scheduled: &ScheduleState) -> bool {
    can_queue_job(collection) && scheduled.last_job.is_none_or(|job| is_job_finished(collection, job))
}

fn schedule_not_found(name: &str) -> Error {
    not_found(format!("there is no schedule {name:?}"))
}
