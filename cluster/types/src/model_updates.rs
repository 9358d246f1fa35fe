//! Decides whether a collection's live model is being replaced, and says why not.
//! See `docs/design/training.md#the-daily-job-schedules-and-studies`.
//!
//! The planner, the status and the problem `model_outdated` all read [`CollectionState::model_update_status`], so they
//! cannot disagree. Applying a command never depends on that function, so a release may change its rules.

mod rollback_hold;

use crate::codec::FieldSince36;
use crate::collection::CollectionState;
use crate::experiment::{ArmModel, ExperimentDefinition};
use crate::import::ImportEntry;
use crate::metadata::{ClusterMetadata, JobState, RegisteredModel, TrainingJob};
use crate::schedule::ACCEPTED_EVENTS_METRIC;
use crate::{DAY_MS, HOUR_MS};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A model of this age is a problem if it has not read all events, and something hinders its replacement.
const OUTDATED_AGE_MS: i64 = 3 * DAY_MS;
/// A model of this age is replaced even without new events, so that erasures and opt-outs reach it within a week.
const REFRESH_AGE_MS: i64 = 6 * DAY_MS;
/// A job or an import is no obstacle during this time. Otherwise the first job after a quiet weekend would raise an alarm.
const GRACE_PERIOD_MS: i64 = 12 * HOUR_MS;
/// An import that has not finished after this time counts as abandoned.
const MAX_IMPORT_WAIT_MS: i64 = 2 * DAY_MS;
/// The delay after the first failure is an hour. It doubles this many times.
const MAX_RETRY_DOUBLINGS: usize = 3;
/// A recorded time that is further ahead than this came from a wrong clock. The coordinators' state depends on it.
const MAX_CLOCK_LEAD_MS: i64 = 6 * HOUR_MS;

/// What the cluster metadata records for a collection's updates, beyond its jobs and versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelUpdateRecord {
    /// When the leading coordinator first saw events while no version was live.
    pub first_events_ms: Option<i64>,
    /// Whether a rollback chose the live version, or `None` if that was not recorded.
    pub is_rolled_back: Option<bool>,
    /// The schedules that the arms of removed experiments followed.
    pub former_arm_schedules: BTreeSet<String>,
    /// While a rollback holds, the versions of the jobs up to this one do not go live by themselves. Otherwise it is 0.
    #[serde(with = "FieldSince36::<4>")]
    pub last_held_job: u64,
}

/// What replaces a collection's live model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModelUpdateMode {
    Daily,
    Scheduled,
    /// Nothing does, because an operator has chosen so.
    Paused,
}

impl ModelUpdateMode {
    /// Returns the name in the API.
    pub fn name(self) -> &'static str {
        match self {
            ModelUpdateMode::Daily => "daily",
            ModelUpdateMode::Scheduled => "scheduled",
            ModelUpdateMode::Paused => "paused",
        }
    }
}

/// The state of a collection's updates at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelUpdateStatus {
    pub mode: ModelUpdateMode,
    /// Why updates are paused, or what the next one waits for.
    pub reason: Option<String>,
    /// Whether the daily job is to be queued now.
    pub is_job_due: bool,
    /// Whether the problem `model_outdated` applies. There is a reason in that case.
    pub is_outdated: bool,
}

/// Something that must end before another job is queued.
struct UpdateDelay {
    reason: String,
    /// Whether it is routine work that has not taken long yet.
    is_routine: bool,
}

/// Returns true if a recorded time is so far ahead that it, or `now_ms`, came from a wrong clock.
pub fn is_in_future(time_ms: i64, now_ms: i64) -> bool {
    time_ms.saturating_sub(now_ms) > MAX_CLOCK_LEAD_MS
}

/// Returns true if a period has ended. Nothing waits for a period that a wrong clock has begun in the future.
fn has_elapsed(period_ms: i64, since_ms: i64, now_ms: i64) -> bool {
    now_ms.saturating_sub(since_ms) >= period_ms || is_in_future(since_ms, now_ms)
}

impl ExperimentDefinition {
    /// Returns true if an arm gets the versions of this schedule.
    pub fn follows_schedule(&self, name: &str) -> bool {
        self.arms.iter().any(|arm| matches!(&arm.model, ArmModel::Schedule(followed) if followed == name))
    }
}

impl CollectionState {
    /// Returns the state of the updates at `now_ms`. Without `accepted_events`, the count of all user shards, only the
    /// mode and the reason are filled in.
    pub fn model_update_status(
        &self,
        cluster: &ClusterMetadata,
        accepted_events: Option<u64>,
        now_ms: i64,
    ) -> ModelUpdateStatus {
        if let Some(reason) = self.rollback_pause_reason() {
            // The rollback also holds up the full run with which erased users leave a chain of incremental versions.
            let full_run_due_ms = self.live_model().and_then(RegisteredModel::full_run_due_ms);
            let is_outdated = accepted_events.is_some() && full_run_due_ms.is_some_and(|due_ms| due_ms <= now_ms);
            let mode = ModelUpdateMode::Paused;
            return ModelUpdateStatus { mode, reason: Some(reason), is_job_due: false, is_outdated };
        }
        let is_scheduled = self.schedules.values().any(|state| state.schedule.settings.activate);
        if !is_scheduled && let Some(reason) = self.pause_reason() {
            let mode = ModelUpdateMode::Paused;
            return ModelUpdateStatus { mode, reason: Some(reason), is_job_due: false, is_outdated: false };
        }

        let live = self.live_model();
        let attempts = self.replacement_attempts();
        let last_job = attempts.first().copied().or_else(|| self.jobs.get(&live?.job));
        let trained_ms = live.map_or(self.model_updates.first_events_ms, |model| self.trained_ms(model, now_ms));
        let last_start_ms = match last_job {
            Some(job) => Some(job.created_ms),
            None => live.map(|model| model.created_ms).or(self.model_updates.first_events_ms),
        };
        let failure = attempts.iter().find_map(|job| self.unsuccessful_job_reason(job));
        let mut delay = self.update_delay(cluster, &attempts, now_ms);
        if delay.is_none() && !is_scheduled {
            delay = last_start_ms.and_then(|start_ms| self.import_delay(start_ms, now_ms));
        }

        let read_events = live.map_or(Some(0.0), |model| model.metrics.get(ACCEPTED_EVENTS_METRIC).copied());
        let has_unread_events = accepted_events.is_some_and(|count| read_events != Some(count as f64));
        let needs_refresh = live.is_some()
            && accepted_events.is_some()
            && trained_ms.is_some_and(|time_ms| has_elapsed(REFRESH_AGE_MS, time_ms, now_ms));
        let has_waited = last_start_ms.is_some_and(|start_ms| has_elapsed(DAY_MS, start_ms, now_ms))
            || last_job.is_some_and(|job| self.is_retry_due(job, now_ms));
        let needs_update = has_unread_events || needs_refresh;
        let is_job_due = !is_scheduled && delay.is_none() && has_waited && needs_update;

        // A live version without a credible date may have any age.
        let is_old = trained_ms.map_or(live.is_some(), |time_ms| has_elapsed(OUTDATED_AGE_MS, time_ms, now_ms));
        let has_obstacle = failure.is_some() || delay.as_ref().is_some_and(|delay| !delay.is_routine);
        let reason = match (failure, delay) {
            (Some(failure), Some(delay)) => Some(format!("{failure}; {}", delay.reason)),
            (Some(failure), None) => Some(failure),
            (None, Some(delay)) => Some(delay.reason),
            (None, None) if live.is_none() && !is_scheduled => {
                Some("the first job starts a day after the first events have arrived".to_owned())
            }
            (None, None) => None,
        };
        let mode = if is_scheduled { ModelUpdateMode::Scheduled } else { ModelUpdateMode::Daily };
        ModelUpdateStatus { mode, reason, is_job_due, is_outdated: is_old && needs_update && has_obstacle }
    }

    /// Returns when a version was trained. If a wrong clock has dated it in the future, the last credible time before
    /// it stands in, if there is one.
    pub fn trained_ms(&self, model: &RegisteredModel, now_ms: i64) -> Option<i64> {
        let newest_first = self.models.range(..=model.version).rev().map(|(_, earlier)| earlier.created_ms);
        newest_first.chain(self.model_updates.first_events_ms).find(|time_ms| !is_in_future(*time_ms, now_ms))
    }

    /// Returns true if a rollback chose the live version.
    pub fn is_rolled_back(&self) -> bool {
        let has_gone_back = self.live.is_some_and(|live| live.previous > Some(live.version));
        self.model_updates.is_rolled_back.unwrap_or(has_gone_back)
    }

    /// Returns true if `job` has failed, and the delay has passed that grows with each failure in a row.
    pub fn is_retry_due(&self, job: &TrainingJob, now_ms: i64) -> bool {
        if self.job_error(job).is_none() {
            return false;
        }
        let earlier = self.jobs.range(..job.id).rev().map(|(_, other)| other);
        let similar = earlier.filter(|other| other.settings.activate == job.settings.activate);
        let failure_count = similar.take_while(|other| self.job_error(other).is_some()).count();
        has_elapsed(HOUR_MS << failure_count.min(MAX_RETRY_DOUBLINGS), job.created_ms, now_ms)
    }

    /// Returns the error of a job that failed, or whose version the nodes could not load.
    fn job_error<'a>(&'a self, job: &'a TrainingJob) -> Option<&'a str> {
        if job.state == JobState::Failed {
            return Some(job.error.as_deref().unwrap_or("unknown"));
        }
        self.models.get(&job.version?)?.error.as_deref()
    }

    /// Names the operator's choice that stops the daily job, for a collection in which no schedule activates versions.
    fn pause_reason(&self) -> Option<String> {
        if self.schema.is_daily_training_off {
            return Some("the schema has daily_training = false".to_owned());
        }
        if let Some(name) = self.schedules.keys().find(|name| !self.is_arm_schedule(name)) {
            return Some(format!("the versions of schedule {name} wait to be activated by hand"));
        }
        let live = self.live_model()?;
        live.settings.upload_id().map(|_| format!("version {} is an uploaded model", live.version))
    }

    /// Returns true if a schedule trains, or has trained, the versions of an experiment's arm.
    fn is_arm_schedule(&self, name: &str) -> bool {
        self.model_updates.former_arm_schedules.contains(name)
            || self.experiments.values().any(|experiment| experiment.definition.follows_schedule(name))
    }

    /// Returns the jobs that were meant to replace the live version since it was trained or chosen, newest first.
    fn replacement_attempts(&self) -> Vec<&TrainingJob> {
        let last_settled_version = self.live.map_or(0, |live| live.version.max(live.auto_activate_above));
        let newest_first = self.jobs.values().rev();
        let later = newest_first.take_while(|job| job.version.is_none_or(|version| version > last_settled_version));
        later.filter(|job| job.settings.activate).collect()
    }

    /// Returns true if a job is unfinished, or its version is about to go live.
    fn is_job_under_way(&self, job: &TrainingJob) -> bool {
        !job.state.is_finished() || job.version.is_some_and(|version| self.version_going_live() == Some(version))
    }

    /// Returns why a job did not replace the live version, or `None` if it is unfinished or about to do so.
    fn unsuccessful_job_reason(&self, job: &TrainingJob) -> Option<String> {
        if self.is_job_under_way(job) {
            return None;
        }
        if let Some(error) = self.job_error(job) {
            return Some(format!("job {} failed: {error}", job.id));
        }
        let Some(version) = job.version else { return Some(format!("job {} was cancelled", job.id)) };
        Some(match self.models.get(&version).and_then(|model| self.held_back_reason(model)) {
            Some(reason) => format!("version {version} is held back: {reason}"),
            None => format!("version {version} was not activated"),
        })
    }

    fn update_delay(&self, cluster: &ClusterMetadata, attempts: &[&TrainingJob], now_ms: i64) -> Option<UpdateDelay> {
        if let Some(job) = attempts.iter().rfind(|job| self.is_job_under_way(job)) {
            let reason = match self.waiting_reason(cluster, job) {
                Some(reason) => format!("job {} is waiting: {reason}", job.id),
                None => format!("job {} is under way", job.id),
            };
            return Some(UpdateDelay { reason, is_routine: !has_elapsed(GRACE_PERIOD_MS, job.created_ms, now_ms) });
        }
        let reason = if self.is_restore_pending() {
            "a restore has not finished".to_owned()
        } else if let Some(version) = self.requested_rollback_target() {
            format!("a rollback has not finished; `docent models activate {version}` completes it")
        } else if self.is_job_queue_full() {
            "the queue of jobs is full".to_owned()
        } else {
            return None;
        };
        Some(UpdateDelay { reason, is_routine: false })
    }

    /// Waits for the oldest unfinished import that was not yet abandoned at `last_start_ms`. Later ones do not extend
    /// the wait, or an import that breaks off every night would stop the updates for good.
    fn import_delay(&self, last_start_ms: i64, now_ms: i64) -> Option<UpdateDelay> {
        let cutoff_ms = last_start_ms.min(now_ms).saturating_sub(MAX_IMPORT_WAIT_MS);
        let import = self.imports.values().find(|import| {
            import.started_ms > cutoff_ms && !is_in_future(import.started_ms, now_ms) && self.may_be_running(import)
        })?;
        if has_elapsed(MAX_IMPORT_WAIT_MS, import.started_ms, now_ms) {
            return None;
        }
        Some(UpdateDelay {
            reason: format!("import {} has not finished, and training waits up to two days for it", import.number),
            is_routine: !has_elapsed(GRACE_PERIOD_MS, import.started_ms, now_ms),
        })
    }

    /// Returns false if an import has finished, was undone, or was repeated successfully.
    fn may_be_running(&self, import: &ImportEntry) -> bool {
        let mut runs = self.imports.range(import.number..).filter(|(_, run)| run.source == import.source);
        import.undone_ms.is_none() && runs.all(|(_, run)| run.finished_ms.is_none())
    }
}
