//! Identifies the writes that are expected to be lost when an operator recovers a shard from one surviving replica:
//! those that were acked beyond the end of its log.

use crate::history::{ClientOperation, History, Observation};
use crate::names::{GroupName, RecordedLogPosition};

/// The shard recoveries of a run, as (shard, survivor's last log index, time in microseconds).
#[derive(Debug)]
pub(super) struct ShardRecoveries(Vec<(GroupName, u64, u64)>);

impl ShardRecoveries {
    pub(super) fn from_history(history: &History) -> ShardRecoveries {
        let recovered = history.observations.iter().filter_map(|observation| match observation.what {
            Observation::Recovered { shard, last } => Some((shard, last, observation.at_us)),
            _ => None,
        });
        ShardRecoveries(recovered.collect())
    }

    /// Returns true if a recovery discarded the write that was acked at `position`. A shard without a majority acks
    /// nothing, so each acked write is clearly before or after the recovery.
    pub(super) fn has_lost(&self, write: &ClientOperation, position: RecordedLogPosition) -> bool {
        let is_before = |at_us: u64| write.returned_us.is_some_and(|returned| returned <= at_us);
        self.0
            .iter()
            .any(|(shard, last, at_us)| *shard == position.group && position.index > *last && is_before(*at_us))
    }
}
