//! Training schedules, which queue a job at an interval or after a number of new events.

use crate::error::{Error, Result};
use crate::training::TrainSettings;
use serde::{Deserialize, Serialize};

/// The maximum number of schedules in a cluster.
pub const MAX_SCHEDULES: usize = 100;
/// The metric with the number of events that the collection had accepted when a version's job read them.
pub const ACCEPTED_EVENTS_METRIC: &str = "accepted_events";
/// The maximum length of a schedule's name.
const MAX_NAME_BYTES: usize = 64;
/// The shortest allowed interval between two jobs of a schedule.
const MIN_INTERVAL_MS: u64 = 1_000;
/// A schedule whose last job is dated further ahead than this is due, because a wrong clock has dated that job.
const MAX_CLOCK_LEAD_MS: i64 = 60_000;
/// The longest interval: a year.
const MAX_INTERVAL_MS: u64 = 366 * 24 * 3_600_000;

/// The definition of a recurring training job.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TrainingSchedule {
    /// The name: 1 to 64 bytes of `a-z`, `0-9`, `-` and `_`.
    pub name: String,
    /// Settings for each scheduled job.
    pub settings: TrainSettings,
    /// The interval between two jobs in milliseconds, from a second to a year.
    pub every_ms: Option<u64>,
    /// The number of newly accepted events, at least 1, after which the next job is queued. Deleting events does not
    /// lower the count.
    pub after_events: Option<u64>,
}

/// A schedule and its progress, as the cluster metadata stores it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScheduleState {
    pub schedule: TrainingSchedule,
    /// The number of jobs queued so far. A proposal names the next run's number, so that no run is queued twice.
    pub runs: u64,
    /// The time at which the last job was queued or, before the first job, the schedule was set; by the proposer's
    /// clock.
    pub since_ms: i64,
    /// The number of events that the cluster had accepted at that time, or 0 before the first job.
    pub since_events: u64,
    /// The id of the job that the schedule queued most recently.
    pub last_job: Option<u64>,
}

impl TrainingSchedule {
    /// Checks the name, the settings and the triggers.
    ///
    /// # Errors
    /// `Invalid`, naming the field.
    pub fn validate(&self) -> Result<()> {
        check_name(&self.name)?;
        self.settings.validate()?;
        self.settings.reject_fixed_warm_start()?;
        if self.every_ms.is_none() && self.after_events.is_none() {
            return Err(Error::invalid("every", "a schedule must set `every` (a duration), `after_events`, or both"));
        }
        if self.every_ms.is_some_and(|ms| !(MIN_INTERVAL_MS..=MAX_INTERVAL_MS).contains(&ms)) {
            return Err(Error::invalid("every", "`every` must be between 1 second and 366 days"));
        }
        match self.after_events {
            Some(0) => Err(Error::invalid("after_events", "after_events must be at least 1")),
            _ => Ok(()),
        }
    }
}

/// Checks the name of a schedule or a study.
///
/// # Errors
/// Returns `Invalid` unless it has 1 to 64 characters from `a-z`, `0-9`, `-` and `_`.
pub fn check_name(name: &str) -> Result<()> {
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'-' | b'_');
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(());
    }
    Err(Error::invalid(
        "name",
        format!("the name {name:?} is invalid: it must have 1 to {MAX_NAME_BYTES} characters from a-z, 0-9, - and _"),
    ))
}

impl ScheduleState {
    /// Returns true if the next job is due. `events` is the total number of events that the cluster has accepted, if
    /// known.
    pub fn is_due(&self, now_ms: i64, events: Option<u64>) -> bool {
        let elapsed_ms = u64::try_from(now_ms.saturating_sub(self.since_ms)).unwrap_or(0);
        let new_events = events.map_or(0, |events| events.saturating_sub(self.since_events));
        let is_dated_in_future = self.since_ms.saturating_sub(now_ms) > MAX_CLOCK_LEAD_MS;
        self.schedule.every_ms.is_some_and(|every_ms| elapsed_ms >= every_ms || is_dated_in_future)
            || self.schedule.after_events.is_some_and(|threshold| new_events >= threshold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::training::SettingValue;

    fn schedule() -> TrainingSchedule {
        TrainingSchedule {
            name: "nightly".into(),
            settings: TrainSettings::default(),
            every_ms: Some(10_000),
            after_events: Some(500),
        }
    }

    #[test]
    fn a_validation_error_names_the_invalid_field() {
        let invalid_field = |schedule: TrainingSchedule| schedule.validate().unwrap_err().field.unwrap();
        assert!(schedule().validate().is_ok());
        for name in ["", "Nightly", "a b", "ü", &"n".repeat(65)] {
            assert_eq!(invalid_field(TrainingSchedule { name: name.into(), ..schedule() }), "name", "{name}");
        }
        for every_ms in [0, 999, MAX_INTERVAL_MS + 1, u64::MAX] {
            assert_eq!(
                invalid_field(TrainingSchedule { every_ms: Some(every_ms), ..schedule() }),
                "every",
                "{every_ms}"
            );
        }
        assert_eq!(invalid_field(TrainingSchedule { every_ms: None, after_events: None, ..schedule() }), "every");
        assert_eq!(invalid_field(TrainingSchedule { after_events: Some(0), ..schedule() }), "after_events");
        let settings = TrainSettings { holdout: 2.0, ..TrainSettings::default() };
        assert_eq!(invalid_field(TrainingSchedule { settings, ..schedule() }), "holdout");
        let mut warm = schedule();
        warm.settings.algorithm.values.insert("warm_epochs".into(), SettingValue::Integer(1));
        assert!(warm.validate().is_ok());
        warm.settings.algorithm.set_warm_from(1);
        assert_eq!(invalid_field(warm), "warm_from");
    }

    #[test]
    fn a_job_is_due_after_the_time_or_the_events_whichever_comes_first() {
        let scheduled =
            ScheduleState { schedule: schedule(), runs: 1, since_ms: 50_000, since_events: 1_000, last_job: Some(1) };
        for (now_ms, events, is_due) in [
            (59_999, Some(1_499), false),
            (60_000, Some(1_000), true),
            (60_000, None, true),
            (50_000, Some(1_500), true),
            (59_999, None, false),
            // The time and the event count can both decrease: after a clock is set back, and after a shard is recovered
            // from an older replica.
            (0, Some(0), false),
            (-crate::DAY_MS, None, true),
        ] {
            assert_eq!(scheduled.is_due(now_ms, events), is_due, "{now_ms} {events:?}");
        }
    }
}
