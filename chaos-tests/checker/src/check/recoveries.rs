//! Identifies the writes that are expected to be lost when an operator recovers a shard from one surviving replica:
//! those that were acknowledged beyond the end of its log.

use crate::history::{ClientOperation, History, Observation};
use crate::names::{GroupName, RecordedLogPosition};

/// The recovery of a shard from one surviving replica.
#[derive(Debug)]
struct ShardRecovery {
    shard: GroupName,
    /// The last index in the survivor's log.
    last_index: u64,
    at_us: u64,
}

/// The shard recoveries of a run.
#[derive(Debug)]
pub(super) struct ShardRecoveries(Vec<ShardRecovery>);

impl ShardRecoveries {
    pub(super) fn from_history(history: &History) -> ShardRecoveries {
        let mut recoveries = Vec::new();
        for observation in &history.observations {
            if let Observation::Recovered { shard, last } = observation.fact {
                recoveries.push(ShardRecovery { shard, last_index: last, at_us: observation.at_us });
            }
        }
        ShardRecoveries(recoveries)
    }

    /// Returns true if a recovery discarded the write that was acknowledged at `position`. A shard without a majority
    /// acknowledges nothing, so each acknowledged write is clearly before or after the recovery.
    pub(super) fn has_lost(&self, write: &ClientOperation, position: RecordedLogPosition) -> bool {
        self.0.iter().any(|recovery| {
            let returned_before_recovery = write.returned_us.is_some_and(|returned_us| returned_us <= recovery.at_us);
            recovery.shard == position.group && position.index > recovery.last_index && returned_before_recovery
        })
    }
}
