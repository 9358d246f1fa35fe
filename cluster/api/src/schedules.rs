//! Schedules: training that begins by itself.

use crate::empty::Empty;
use crate::endpoint::Endpoint;
use crate::external_schemas;
use docent_types::schedule::{self, ScheduleState};
use docent_types::training::{AlgorithmRegistry, RawSettings};
use docent_types::{Error, ErrorKind, Result};
use jiff::SignedDuration;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Body of `PUT /v1/schedules/{name}`. At least one of `every` and `after_events` is needed; with both, a job is queued when the
/// first of them is due.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SetScheduleRequest {
    /// Settings of each job.
    #[serde(default)]
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Time between two jobs, such as `6h`, `90m` or `1d12h`: a second to 366 days.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// Number of events since the last job, at least 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_events: Option<u64>,
}

impl SetScheduleRequest {
    /// The schedule under its name.
    ///
    /// # Errors
    /// `Invalid` for settings that no job can have, or where `every` is no time.
    pub fn into_schedule(self, name: String, families: &AlgorithmRegistry) -> Result<schedule::TrainingSchedule> {
        let every_ms = self.every.as_deref().map(parse_duration_ms).transpose()?;
        Ok(schedule::TrainingSchedule {
            name,
            settings: families.parse_settings(self.settings)?,
            every_ms,
            after_events: self.after_events,
        })
    }
}

/// Schedule that starts training jobs by time or by event count.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Schedule {
    pub name: String,
    /// Settings of each job.
    #[schema(value_type = external_schemas::TrainSettings)]
    pub settings: RawSettings,
    /// Time between two jobs, such as `6h`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every: Option<String>,
    /// Number of events since the last job.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_events: Option<u64>,
    /// Number of jobs that it has queued.
    pub runs: u64,
    /// Id of the last of them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_job: Option<u64>,
    /// Milliseconds since 1970 when it queued the last job, or else when it was set.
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

/// Milliseconds of a time such as `6h`.
fn parse_duration_ms(text: &str) -> Result<u64> {
    let refuse = || Error::invalid("every", format!("{text:?} is no time; write it as 6h, 90m or 36h30m"));
    let time: SignedDuration = text.parse().map_err(|_| refuse())?;
    u64::try_from(time.as_millis()).map_err(|_| refuse())
}

pub(crate) fn endpoints() -> Vec<Endpoint> {
    vec![
        Endpoint::get("/v1/schedules", "get_schedules", "List the schedules")
            .json_response::<ListSchedulesResponse>("The schedules"),
        Endpoint::put("/v1/schedules/{name}", "put_schedule", "Write a schedule")
            .description(
                "An existing schedule keeps its last job and counts from that job. At most 100 schedules can exist.",
            )
            .body::<SetScheduleRequest>()
            .json_response::<Schedule>("The schedule"),
        Endpoint::delete("/v1/schedules/{name}", "delete_schedule", "Remove a schedule")
            .json_response::<Empty>("It queues no more jobs")
            .error_response(ErrorKind::NotFound, "There is no such schedule"),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_and_written_as_people_write_them() {
        assert_eq!(parse_duration_ms("6h").unwrap(), 6 * 3_600_000);
        assert_eq!(parse_duration_ms("1h 30m").unwrap(), 5_400_000);
        for wrong in ["", "6", "soon", "-6h", "1mo", "99999999999999999999h"] {
            assert_eq!(parse_duration_ms(wrong).unwrap_err().field.as_deref(), Some("every"), "{wrong}");
        }
        assert_eq!(format!("{:#}", SignedDuration::from_hours(6)), "6h");
    }
}
