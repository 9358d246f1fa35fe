//! The state of a simulated cluster's disaster recoveries. [`crate::recovery`] carries them out.

use crate::result_slot::ResultSlot;
use docent_checker::{Fault, MemberName};
use std::time::Duration;

/// The number of Raft groups that a recovery has rebuilt, or the reason why it failed.
pub(crate) type RecoveryOutcome = Result<u64, String>;

/// A recovery command that is running.
pub(crate) struct PendingRecovery {
    pub(crate) fault: Fault,
    /// The member on whose machine it runs.
    pub(crate) host: MemberName,
    pub(crate) started_at: Duration,
    pub(crate) outcome: ResultSlot<RecoveryOutcome>,
}

impl PendingRecovery {
    pub(crate) fn new(fault: Fault, host: MemberName, started_at: Duration) -> PendingRecovery {
        PendingRecovery { fault, host, started_at, outcome: ResultSlot::default() }
    }
}

/// The recoveries in progress, and the results of earlier ones.
#[derive(Default)]
pub struct RecoveryTracker {
    pub(crate) coordinators: Option<PendingRecovery>,
    pub(crate) shards: Option<PendingRecovery>,
    /// The number of times that the coordinators were recovered.
    pub(crate) generation: u64,
    /// True from the loss of most coordinators' disks until their recovery. Raft promises nothing about their group
    /// during that time, so it is not observed.
    pub(crate) is_metadata_log_lost: bool,
    /// The reason why a recovery has failed.
    pub(crate) failure: Option<String>,
}

impl RecoveryTracker {
    /// Returns the fault of a recovery that is still running.
    pub(crate) fn running(&self) -> Option<&Fault> {
        self.coordinators.as_ref().or(self.shards.as_ref()).map(|recovery| &recovery.fault)
    }
}
