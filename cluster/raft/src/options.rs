//! The settings that all Raft groups of a process share.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::GroupError;

/// The upper bound of `payload_bytes_max`. The journal's limit is 16 MiB per record, which must also hold the entry's
/// header.
const MAX_PAYLOAD_BYTES: usize = 15 << 20;
/// The maximum number of entries in an append message.
pub(crate) const MAX_APPEND_ENTRIES: u64 = 1_024;
/// The maximum size of the entries in an append message or a log read. A single larger entry is still allowed.
pub(crate) const MAX_APPEND_BYTES: u64 = 2 << 20;
/// The maximum number of commands in one call of `StateMachine::apply`.
pub(crate) const MAX_APPLY_COMMANDS: usize = 1_024;
/// The payload size at which a batch for `StateMachine::apply` takes no more commands.
pub(crate) const MAX_APPLY_BYTES: usize = 8 << 20;
/// The timeout for sending and installing a snapshot, in addition to the time that its bytes take on a slow link.
pub(crate) const SNAPSHOT_TIMEOUT_MS: u64 = 600_000;

/// The settings of all Raft groups in a process. The defaults suit small, shared machines; see also
/// [`RaftOptions::fast`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftOptions {
    /// The interval between a leader's heartbeats to its followers.
    pub heartbeat_interval_ms: u64,
    /// The minimum time that a follower waits for its leader before campaigning, counted from the end of the leader's
    /// lease.
    pub election_timeout_min_ms: u64,
    /// The maximum of that wait. It is also the leader's lease: followers reject votes for this long after hearing from
    /// their leader, unless its process has exited.
    pub election_timeout_max_ms: u64,
    /// The time after a quorum acknowledgement during which a leader serves reads locally. A new leader waits this long
    /// before responding, unless the leadership was transferred, so all members must use the same value.
    pub read_lease_ms: u64,
    /// A snapshot is built once this many entries have been applied since the last one.
    pub snapshot_entries: u64,
    /// A snapshot is also built once this many payload bytes have been applied since the last one. Bytes by which the
    /// state has grown count a quarter. If the last snapshot has at least four times this size, both thresholds are
    /// multiplied so that this one is up to half of it.
    pub snapshot_bytes: u64,
    /// The number of entries retained before the last snapshot, so that a slightly lagging follower needs no snapshot.
    pub purge_margin_entries: u64,
    /// The maximum total size of those entries. A small shard with few writes keeps less.
    pub purge_margin_bytes: u64,
    /// The maximum size of the entries retained for a live replica that lags further or is receiving a snapshot. If
    /// they were purged, it would need another snapshot, and on a slow link it might never catch up.
    pub catch_up_bytes_max: u64,
    /// The interval between checks for a due snapshot or purge.
    pub compaction_interval_ms: u64,
    /// The size of a snapshot chunk, on disk and on the network.
    pub chunk_bytes: usize,
    /// The size of the largest snapshot that this process accepts.
    pub snapshot_bytes_max: u64,
    /// The number of snapshots that this process builds concurrently, and also the number that it receives
    /// concurrently.
    pub snapshots_in_flight_max: usize,
    /// The maximum payload size of a proposal.
    pub payload_bytes_max: usize,
    /// The maximum number of unfinished proposals per group.
    pub proposals_in_flight_max: usize,
    /// The maximum total size of a group's unfinished proposals.
    pub proposal_bytes_in_flight_max: usize,
}

impl Default for RaftOptions {
    fn default() -> Self {
        Self {
            heartbeat_interval_ms: 250,
            election_timeout_min_ms: 750,
            election_timeout_max_ms: 1_500,
            read_lease_ms: 300,
            snapshot_entries: 20_000,
            snapshot_bytes: 64 << 20,
            purge_margin_entries: 10_000,
            purge_margin_bytes: 32 << 20,
            catch_up_bytes_max: 1 << 30,
            compaction_interval_ms: 1_000,
            chunk_bytes: 1 << 20,
            snapshot_bytes_max: 64 << 30,
            snapshots_in_flight_max: 1,
            payload_bytes_max: 4 << 20,
            proposals_in_flight_max: 4_096,
            proposal_bytes_in_flight_max: 32 << 20,
        }
    }
}

impl RaftOptions {
    /// Returns settings with shorter timers, for dedicated hardware on a quiet network and for tests.
    pub fn fast() -> Self {
        Self {
            heartbeat_interval_ms: 50,
            election_timeout_min_ms: 150,
            election_timeout_max_ms: 300,
            read_lease_ms: 100,
            compaction_interval_ms: 100,
            ..Self::default()
        }
    }

    /// Returns the longest delay of a message to a follower that may lag, which is 100 ms by default.
    pub(crate) fn pacing_window(&self) -> Duration {
        Duration::from_millis(self.heartbeat_interval_ms) * 2 / 5
    }

    /// Checks that the settings are in range and consistent with each other.
    pub fn validate(&self) -> Result<(), GroupError> {
        let invalid = |message: &str| Err(GroupError::InvalidOptions { message: message.to_owned() });
        if self.heartbeat_interval_ms == 0 || self.heartbeat_interval_ms >= self.election_timeout_min_ms {
            return invalid("heartbeat_interval_ms must be above 0 and below election_timeout_min_ms");
        }
        if self.election_timeout_min_ms >= self.election_timeout_max_ms {
            return invalid("election_timeout_min_ms must be below election_timeout_max_ms");
        }
        if self.read_lease_ms < self.heartbeat_interval_ms {
            return invalid("read_lease_ms must be at least heartbeat_interval_ms");
        }
        if !(1..=(16 << 20)).contains(&self.chunk_bytes) {
            return invalid("chunk_bytes must be between 1 and 16 MiB");
        }
        if !(1..=MAX_PAYLOAD_BYTES).contains(&self.payload_bytes_max)
            || self.payload_bytes_max > self.proposal_bytes_in_flight_max
            || u32::try_from(self.proposal_bytes_in_flight_max).is_err()
        {
            return invalid(
                "payload_bytes_max must be 1 byte to 15 MiB and at most proposal_bytes_in_flight_max, \
                 which must be below 4 GiB",
            );
        }
        let must_be_positive = [
            self.snapshot_entries,
            self.snapshot_bytes,
            self.compaction_interval_ms,
            self.snapshots_in_flight_max as u64,
            self.proposals_in_flight_max as u64,
        ];
        if must_be_positive.contains(&0) {
            return invalid(
                "counts, sizes and intervals must be above 0, except purge_margin_* and catch_up_bytes_max",
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_profiles_are_valid_and_inconsistent_settings_are_rejected() {
        RaftOptions::default().validate().unwrap();
        RaftOptions::fast().validate().unwrap();
        let invalid_options = [
            RaftOptions { heartbeat_interval_ms: 0, ..RaftOptions::default() },
            RaftOptions { heartbeat_interval_ms: 900, ..RaftOptions::default() },
            RaftOptions { election_timeout_min_ms: 2_000, ..RaftOptions::default() },
            RaftOptions { read_lease_ms: 200, ..RaftOptions::default() },
            RaftOptions { chunk_bytes: 0, ..RaftOptions::default() },
            RaftOptions { payload_bytes_max: 33 << 20, ..RaftOptions::default() },
            RaftOptions { snapshot_entries: 0, ..RaftOptions::default() },
        ];
        for options in invalid_options {
            assert!(options.validate().is_err(), "{options:?}");
        }
    }
}
