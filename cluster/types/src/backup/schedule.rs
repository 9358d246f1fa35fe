//! The schedule of backups, and the record of their outcomes.

use crate::codec::FieldSince35;
use crate::collection::CollectionName;
use crate::id::NodeId;
use serde::{Deserialize, Serialize};

/// The newest scheduled backups of a collection that stay, however old they are.
pub const MIN_KEPT_BACKUPS: usize = 3;

/// How often the cluster backs itself up, and how long it keeps those backups. The coordinators' leader copies it from
/// its settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupSchedule {
    /// The time from the start of one scheduled backup to the start of the next. It is above 0.
    pub interval_s: u64,
    /// The age at which a scheduled backup is removed, unless it is among the newest [`MIN_KEPT_BACKUPS`].
    pub retention_s: u64,
}

/// One attempt of a node to take a scheduled backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupAttempt {
    /// Increases by one with each attempt. Reports on earlier attempts are ignored.
    pub number: u64,
    pub node: NodeId,
    /// The start in milliseconds since 1970, by the proposer's clock.
    pub started_ms: i64,
    /// True until an outcome has been recorded.
    pub is_running: bool,
}

/// A backup that is complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompletedBackup {
    /// Its directory or URL, as its writer names it.
    pub location: String,
    /// The total size of its files.
    pub bytes: u64,
    /// The time of its completion in milliseconds since 1970.
    pub finished_ms: i64,
}

/// A scheduled backup that is kept past its retention period.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptBackup {
    pub collection: CollectionName,
    pub name: String,
    /// Its start in milliseconds since 1970.
    pub created_ms: i64,
}

/// The failure of the latest scheduled attempt that has ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    pub node: NodeId,
    /// The time of the failure in milliseconds since 1970.
    pub failed_ms: i64,
    /// The number of attempts that have failed in a row, including this one.
    pub count: u32,
    pub message: String,
}

/// The schedule, and the latest outcomes of scheduled and manual backups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupActivity {
    pub schedule: Option<BackupSchedule>,
    /// The time in milliseconds since 1970 from which the cluster has had a schedule.
    pub scheduled_since_ms: i64,
    pub last_attempt: Option<BackupAttempt>,
    /// The latest backup of all collections, whether it was scheduled or manual.
    pub last_success: Option<CompletedBackup>,
    /// Cleared when a scheduled attempt succeeds or the schedule is removed.
    pub failure: Option<BackupFailure>,
    /// What the last successful attempt has kept past the retention period.
    #[serde(with = "FieldSince35::<6>")]
    pub kept: Vec<KeptBackup>,
}

/// A change of the [`BackupActivity`]. Times are in milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupActivityChange {
    /// Sets or removes the schedule.
    SetSchedule { schedule: Option<BackupSchedule>, now_ms: i64 },
    /// Starts the attempt that follows the last one.
    StartAttempt { number: u64, node: NodeId, now_ms: i64 },
    /// Ends an attempt, with the reason if it has failed.
    FinishAttempt {
        number: u64,
        error: Option<String>,
        now_ms: i64,
        #[serde(with = "FieldSince35::<4>")]
        kept: Vec<KeptBackup>,
    },
    /// Records a scheduled or manual backup.
    RecordBackup(CompletedBackup),
}

impl BackupActivity {
    /// Returns the attempt that a node is to be working on.
    pub fn running_attempt(&self) -> Option<BackupAttempt> {
        self.last_attempt.filter(|attempt| attempt.is_running)
    }

    /// Returns the number that the next attempt must have.
    pub fn next_attempt_number(&self) -> u64 {
        self.last_attempt.map_or(1, |attempt| attempt.number + 1)
    }

    /// Applies a change. One that concerns an earlier attempt has no effect.
    pub fn apply(&mut self, change: BackupActivityChange) {
        match change {
            BackupActivityChange::SetSchedule { schedule, now_ms } => self.set_schedule(schedule, now_ms),
            BackupActivityChange::StartAttempt { number, node, now_ms } => {
                if self.schedule.is_some() && number == self.next_attempt_number() {
                    self.last_attempt = Some(BackupAttempt { number, node, started_ms: now_ms, is_running: true });
                }
            }
            BackupActivityChange::FinishAttempt { number, error, now_ms, kept } => {
                self.finish_attempt(number, error, now_ms, kept)
            }
            BackupActivityChange::RecordBackup(backup) => self.last_success = Some(backup),
        }
    }

    fn set_schedule(&mut self, schedule: Option<BackupSchedule>, now_ms: i64) {
        if self.schedule.is_none() {
            self.scheduled_since_ms = now_ms;
        }
        self.schedule = schedule;
        if schedule.is_none() {
            self.failure = None;
            self.last_attempt = self.last_attempt.map(|attempt| BackupAttempt { is_running: false, ..attempt });
        }
    }

    fn finish_attempt(&mut self, number: u64, error: Option<String>, now_ms: i64, kept: Vec<KeptBackup>) {
        let Some(attempt) = self.running_attempt().filter(|attempt| attempt.number == number) else { return };
        self.last_attempt = Some(BackupAttempt { is_running: false, ..attempt });
        if error.is_none() {
            self.kept = kept;
        }
        let count = self.failure.as_ref().map_or(1, |failure| failure.count.saturating_add(1));
        self.failure = error.map(|message| BackupFailure { node: attempt.node, failed_ms: now_ms, count, message });
    }
}
