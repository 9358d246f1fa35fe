//! Schedules, which start training jobs automatically.

use crate::external_schemas;
use docent_types::schedule::{self, ScheduleState};
use docent_types::training::{AlgorithmRegistry, RawSettings};
use docent_types::{Error, Result};
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of `PUT /v1/schedules/{name}`. At least one of `every` and `after_events` is required. With both, a job is
/// queued as soon as either is due.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({"every": "6h", "after_events": 100000})))]
pub struct SetScheduleRequest {
    /// Settings of each job.
    #[serde(default)]
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Time between two jobs, such as `6h`, `90m` or `36h30m`; from one second to 366 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// Number of new events after which a job is queued, at least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_events: Option<u64>,
}

impl SetScheduleRequest {
    /// Converts the request into the schedule called `name`.
    ///
    /// # Errors
    /// `Invalid` if the settings are invalid or `every` is not a duration.
    pub fn into_schedule(self, name: String, algorithms: &AlgorithmRegistry) -> Result<schedule::TrainingSchedule> {
        let every_ms = self.every.as_deref().map(parse_duration_ms).transpose()?;
        Ok(schedule::TrainingSchedule {
            name,
            settings: algorithms.parse_settings(self.settings)?,
            every_ms,
            after_events: self.after_events,
        })
    }
}

/// A schedule that starts training jobs by time or by event count.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Schedule {
    pub name: String,
    /// Settings of each job.
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Time between two jobs, such as `6h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// Number of new events after which a job is queued.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_events: Option<u64>,
    /// Number of jobs that it has queued.
    pub runs: u64,
    /// Id of the last job that it queued.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_job: Option<u64>,
    /// Time at which it queued the last job, or else at which it was created, in milliseconds since 1970.
    pub since_ms: i64,
}

impl From<ScheduleState> for Schedule {
    fn from(ScheduleState { schedule, runs, since_ms, last_job, .. }: ScheduleState) -> Schedule {
        let every = schedule.every_ms.and_then(|ms| i64::try_from(ms).ok());
        Schedule {
            name: schedule.name,
            settings: (&schedule.settings).into(),
            every: every.map(|ms| format!("{:#}", SignedDuration::from_millis(ms))),
            after_events: schedule.after_events,
            runs,
            last_job,
            since_ms,
        }
    }
}

/// All schedules.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ListSchedulesResponse {
    /// Schedules, by name.
    pub schedules: Vec<Schedule>,
}

/// Parses a duration such as `6h` into milliseconds.
fn parse_duration_ms(text: &str) -> Result<u64> {
    let invalid = || Error::invalid("every", format!("{text:?} is not a duration; write it as 6h, 90m or 36h30m"));
    let duration: SignedDuration = text.parse().map_err(|_| invalid())?;
    u64::try_from(duration.as_millis()).map_err(|_| invalid())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_parsed_and_formatted_with_units() {
        assert_eq!(parse_duration_ms("6h").unwrap(), 6 * 3_600_000);
        assert_eq!(parse_duration_ms("1h 30m").unwrap(), 5_400_000);
        for wrong in ["", "6", "soon", "-6h", "1mo", "99999999999999999999h"] {
            assert_eq!(parse_duration_ms(wrong).unwrap_err().field.as_deref(), Some("every"), "{wrong}");
        }
        assert_eq!(format!("{:#}", SignedDuration::from_hours(6)), "6h");
    }
}
