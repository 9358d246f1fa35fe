//! The schedule of backups and their latest outcomes, as the cluster's status shows them.

use crate::time::Timestamp;
use docent_types::metadata::ClusterMetadata;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The schedule of backups and their latest outcomes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupStatus {
    /// Seconds between scheduled backups, or 0 without a schedule.
    pub interval_s: u64,
    /// Age in seconds at which scheduled backups are removed, or 0 without a schedule.
    pub retention_s: u64,
    /// Id of the node that is taking a scheduled backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running_node: Option<u64>,
    /// The latest scheduled or manual backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_success: Option<CompletedBackup>,
    /// Present if the latest scheduled attempt has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<BackupFailure>,
}

/// A backup that is complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CompletedBackup {
    /// Its directory or URL.
    pub location: String,
    /// Total size of its files.
    pub bytes: u64,
    /// Time of its completion.
    pub finished_at: Timestamp,
}

/// A scheduled backup that has failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupFailure {
    /// Id of the node that was taking it.
    pub node: u64,
    /// Time of the failure.
    pub failed_at: Timestamp,
    /// Why it failed.
    pub message: String,
}

impl BackupStatus {
    /// Returns `None` if the cluster has no schedule and has never been backed up.
    pub fn from_metadata(metadata: &ClusterMetadata) -> Option<BackupStatus> {
        let activity = &metadata.backups.activity;
        if activity.schedule.is_none() && activity.last_success.is_none() {
            return None;
        }
        let last_success = activity.last_success.as_ref().map(|backup| CompletedBackup {
            location: backup.location.clone(),
            bytes: backup.bytes,
            finished_at: Timestamp(backup.finished_ms),
        });
        let failure = activity.failure.as_ref().map(|failure| BackupFailure {
            node: failure.node.0,
            failed_at: Timestamp(failure.failed_ms),
            message: failure.message.clone(),
        });
        Some(BackupStatus {
            interval_s: activity.schedule.map_or(0, |schedule| schedule.interval_s),
            retention_s: activity.schedule.map_or(0, |schedule| schedule.retention_s),
            running_node: activity.running_attempt().map(|attempt| attempt.node.0),
            last_success,
            failure,
        })
    }
}
