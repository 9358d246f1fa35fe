//! Training schedules as the JSON text that backups and exports carry, and their way from and to a cluster.
//!
//! The text is not TOML like its neighbours, because a seed may be larger than TOML's integers.

use crate::client::{self, CallRetryPolicy, ClusterClient, GrpcClient};
use crate::error::{CliError, Result};
use crate::output;
use docent_proto::convert::metadata;
use docent_proto::v1;
use docent_types::training::RawSettings;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// What a schedule does, without the history of its jobs, which another cluster does not have.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedSchedule {
    name: String,
    every_ms: Option<u64>,
    after_events: Option<u64>,
    settings: RawSettings,
    is_default_algorithm: bool,
}

impl From<v1::Schedule> for SavedSchedule {
    fn from(schedule: v1::Schedule) -> SavedSchedule {
        SavedSchedule {
            settings: metadata::settings_from_proto(schedule.settings.as_ref()),
            name: schedule.name,
            every_ms: schedule.every_ms,
            after_events: schedule.after_events,
            is_default_algorithm: schedule.is_default_algorithm,
        }
    }
}

impl From<SavedSchedule> for v1::Schedule {
    fn from(saved: SavedSchedule) -> v1::Schedule {
        v1::Schedule {
            name: saved.name,
            settings: Some(saved.settings.into()),
            every_ms: saved.every_ms,
            after_events: saved.after_events,
            is_default_algorithm: saved.is_default_algorithm,
            ..v1::Schedule::default()
        }
    }
}

async fn fetch(cluster: &ClusterClient) -> Result<Vec<SavedSchedule>> {
    let call = |mut client: GrpcClient| async move { client.list_schedules(v1::ListSchedulesRequest {}).await };
    let listed = cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(client::to_cli_error)?;
    Ok(listed.schedules.into_iter().map(Into::into).collect())
}

/// Returns a cluster's schedules in the form that [`parse`] reads.
pub async fn fetch_text(cluster: &ClusterClient) -> Result<String> {
    serde_json::to_string_pretty(&fetch(cluster).await?)
        .map_err(|error| CliError::failed(format!("cannot write the schedules: {error}")))
}

/// Reads the schedules of a backup or an export. `file` is only for the message.
pub fn parse(file: &Path, text: &str) -> Result<Vec<SavedSchedule>> {
    serde_json::from_str(text)
        .map_err(|error| CliError::usage(format!("{}: cannot read the schedules: {error}", file.display())))
}

/// Reads the schedules of an export. One that an earlier version wrote has no such file.
pub fn read_file(file: &Path) -> Result<Vec<SavedSchedule>> {
    if !file.exists() {
        output::print_note(format!("{} is not there: no schedule is restored", file.display()));
        return Ok(Vec::new());
    }
    let text = std::fs::read_to_string(file).map_err(|error| CliError::io("read", file, &error))?;
    parse(file, &text)
}

/// Sets the schedules that the cluster lacks, and returns a line for each that was set or differs.
///
/// Call it when all data is in: a schedule may start a job at once.
pub async fn restore(cluster: &ClusterClient, saved: Vec<SavedSchedule>) -> Result<Vec<String>> {
    let existing = fetch(cluster).await?;
    let mut notes = Vec::new();
    for schedule in saved {
        let name = schedule.name.clone();
        if let Some(other) = existing.iter().find(|other| other.name == name) {
            if *other != schedule {
                notes.push(format!("schedule {name} was not restored: the cluster has another of that name"));
            }
            continue;
        }
        let request = v1::SetScheduleRequest { schedule: Some(schedule.into()) };
        let call = |mut client: GrpcClient| {
            let request = request.clone();
            async move { client.set_schedule(request).await }
        };
        cluster.call(CallRetryPolicy::Idempotent, call).await.map_err(|error| {
            client::to_cli_error(error)
                .with_hint(format!("the data is in, but schedule {name} is not; run the same command again"))
        })?;
        notes.push(format!("restored schedule {name}; its interval starts now"));
    }
    Ok(notes)
}
