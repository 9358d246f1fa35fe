//! Settings of all raft groups of a process.

use serde::{Deserialize, Serialize};

use crate::GroupError;

/// The journal takes records of 16 MiB, ours have a header.
const MAX_PAYLOAD_BYTES: usize = 15 << 20;

/// Numbers that every group of a host shares. The default suits small shared machines; see [`Options::fast`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RaftOptions {
    /// The interval between a leader's heartbeats to its followers.
    pub heartbeat_interval_ms: u64,
    /// Shortest wait before a follower that hears nothing stands for election (after the lease below has run out).
    pub election_timeout_min_ms: u64,
    /// Longest such wait. Also how long followers refuse votes after they heard from their leader, unless its process has ended.
    pub election_timeout_max_ms: u64,
    /// The time after a quorum acknowledgement during which a leader serves reads locally. A new leader waits this long
    /// before answering, unless the old one handed over, so all members must use the same value.
    pub read_lease_ms: u64,
    /// For handing over a whole snapshot, beyond the time that its bytes take on a slow line.
    pub snapshot_timeout_ms: u64,
    /// A snapshot is made when this many entries were applied since the last one ...
    pub snapshot_entries: u64,
    /// ... or this many bytes of payload.
    pub snapshot_bytes: u64,
    /// Entries kept in the journal behind the last snapshot, so that a follower a little behind needs no snapshot.
    pub purge_margin_entries: u64,
    /// And at most so many bytes of them: large entries would fill the disk, and a start reads all of the journal.
    pub purge_margin_bytes: u64,
    /// Bytes kept for a replica that is alive and further behind, or being sent a snapshot: purged before it gets there, it would need the next
    /// snapshot, and on a slow line never end.
    pub catch_up_bytes_max: u64,
    /// The interval between checks for a due snapshot or purge.
    pub compaction_interval_ms: u64,
    /// Size of a snapshot chunk, in the file and on the wire.
    pub chunk_bytes: usize,
    /// Largest snapshot that is received.
    pub snapshot_bytes_max: u64,
    /// Snapshots built at the same time in this process, and as many received.
    pub snapshots_in_flight_max: usize,
    /// Largest payload of one proposal.
    pub payload_bytes_max: usize,
    /// Proposals of one group that are not answered yet.
    pub proposals_in_flight_max: usize,
    /// Bytes of those proposals.
    pub proposal_bytes_in_flight_max: usize,
    /// Entries in one append message.
    pub append_entries_max: u64,
    /// Bytes of entries in one append message or one read of the journal (at least one entry always goes).
    pub append_bytes_max: u64,
    /// Commands in one call of `StateMachine::apply`.
    pub apply_batch_max: usize,
    /// Bytes of payload in one call of `StateMachine::apply` (at least one command always goes).
    pub apply_bytes_max: usize,
}

impl Default for RaftOptions {
    fn default() -> Self {
        Self {
            heartbeat_interval_ms: 250,
            election_timeout_min_ms: 750,
            election_timeout_max_ms: 1_500,
            read_lease_ms: 300,
            snapshot_timeout_ms: 600_000,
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
            append_entries_max: 1_024,
            append_bytes_max: 2 << 20,
            apply_batch_max: 1_024,
            apply_bytes_max: 8 << 20,
        }
    }
}

impl RaftOptions {
    /// Timers for real hardware with a quiet network, and for tests.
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

    /// Refuses numbers that cannot work together.
    pub fn validate(&self) -> Result<(), GroupError> {
        let refuse = |message: &str| Err(GroupError::InvalidOptions { message: message.to_owned() });
        if self.heartbeat_interval_ms == 0 || self.heartbeat_interval_ms >= self.election_timeout_min_ms {
            return refuse("heartbeat_interval_ms must be above 0 and below election_timeout_min_ms");
        }
        if self.election_timeout_min_ms >= self.election_timeout_max_ms {
            return refuse("election_timeout_min_ms must be below election_timeout_max_ms");
        }
        if self.read_lease_ms < self.heartbeat_interval_ms {
            return refuse("read_lease_ms must be at least heartbeat_interval_ms");
        }
        if !(1..=(16 << 20)).contains(&self.chunk_bytes) {
            return refuse("chunk_bytes must be between 1 and 16 MiB");
        }
        if !(1..=MAX_PAYLOAD_BYTES).contains(&self.payload_bytes_max)
            || self.payload_bytes_max > self.proposal_bytes_in_flight_max
            || u32::try_from(self.proposal_bytes_in_flight_max).is_err()
        {
            return refuse(
                "payload_bytes_max must be at most 15 MiB and proposal_bytes_in_flight_max, that below 4 GiB",
            );
        }
        let counts = [
            self.snapshot_timeout_ms,
            self.snapshot_entries,
            self.snapshot_bytes,
            self.compaction_interval_ms,
            self.snapshots_in_flight_max as u64,
            self.proposals_in_flight_max as u64,
            self.append_entries_max,
            self.append_bytes_max,
            self.apply_batch_max as u64,
            self.apply_bytes_max as u64,
        ];
        if counts.contains(&0) {
            return refuse("no count, size or interval may be 0 (only what purging keeps may)");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_profiles_are_valid_and_nonsense_is_refused() {
        RaftOptions::default().validate().unwrap();
        RaftOptions::fast().validate().unwrap();
        let nonsense = [
            RaftOptions { heartbeat_interval_ms: 0, ..RaftOptions::default() },
            RaftOptions { heartbeat_interval_ms: 900, ..RaftOptions::default() },
            RaftOptions { election_timeout_min_ms: 2_000, ..RaftOptions::default() },
            RaftOptions { read_lease_ms: 200, ..RaftOptions::default() },
            RaftOptions { chunk_bytes: 0, ..RaftOptions::default() },
            RaftOptions { payload_bytes_max: 33 << 20, ..RaftOptions::default() },
            RaftOptions { apply_batch_max: 0, ..RaftOptions::default() },
        ];
        for options in nonsense {
            assert!(options.validate().is_err(), "{options:?}");
        }
    }
}
