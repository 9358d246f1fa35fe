//! Saves training schedules as JSON for backups and exports, and restores them.
//!
//! Unlike the schema and scenarios they are not saved as TOML, because a seed may exceed the range of TOML's integers.

use crate::error::{BackupError, Result};
use docent_client::{ClusterClient, GrpcClient};
use docent_proto::convert::metadata;
use docent_proto::v1;
use docent_types::model_import::ModelImportKind;
use docent_types::training::RawSettings;
use docent_types::{Error, ErrorKind};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// A schedule's definition. Its job history is omitted, because those jobs do not exist in another cluster.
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
    let listed = cluster.call_idempotent(GrpcClient::list_schedules, v1::ListSchedulesRequest {}).await?;
    Ok(listed.schedules.into_iter().map(Into::into).collect())
}

/// Returns a cluster's schedules in the form that [`parse`] reads.
pub async fn fetch_text(cluster: &ClusterClient) -> Result<String> {
    serde_json::to_string_pretty(&fetch(cluster).await?)
        .map_err(|error| BackupError::failed(format!("cannot write the schedules: {error}")))
}

/// Reads the schedules of a backup or an export. `file` is only for the message.
pub fn parse(file: &Path, text: &str) -> Result<Vec<SavedSchedule>> {
    serde_json::from_str(text)
        .map_err(|error| BackupError::invalid_input(format!("{}: cannot read the schedules: {error}", file.display())))
}

/// Creates the schedules that the cluster does not have. Returns a message for each one that was created or conflicts.
///
/// Call this only after all data has been restored, because a schedule may start a job immediately.
pub async fn restore(cluster: &ClusterClient, saved: Vec<SavedSchedule>) -> Result<Vec<String>> {
    let existing = fetch(cluster).await?;
    let mut notes = Vec::new();
    for schedule in saved {
        let name = schedule.name.clone();
        if let Some(other) = existing.iter().find(|other| other.name == name) {
            if *other != schedule {
                notes.push(format!(
                    "schedule {name} was not restored: the cluster has a different schedule with that name"
                ));
            }
            continue;
        }
        let request = v1::SetScheduleRequest { schedule: Some(schedule.into()) };
        match cluster.call_idempotent(GrpcClient::set_schedule, request).await {
            Ok(_) => notes.push(format!("restored schedule {name}; its interval starts now")),
            Err(error) if is_missing_import(&error) => notes.push(format!(
                "schedule {name} was not restored: {}. Import the model, and set the schedule with its new version",
                error.message
            )),
            Err(error) => {
                let hint = format!("the data is restored, but schedule {name} is not; run the same command again");
                return Err(BackupError::from(error).with_hint(hint));
            }
        }
    }
    Ok(notes)
}

/// Returns true if a schedule names an imported model that the cluster lacks. An export has no models, so no retry
/// would succeed.
fn is_missing_import(error: &Error) -> bool {
    let field = error.field.as_deref().unwrap_or_default();
    error.kind == ErrorKind::Conflict && ModelImportKind::ALL.iter().any(|kind| field.ends_with(kind.setting_key()))
}
