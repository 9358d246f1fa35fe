//! Decides when the new replica of a cancelled move can be deleted.
//!
//! A leader that has not seen the cancellation may still promote the replica. If the replica is gone by then, a group
//! of two can never leave joint consensus. So the replica stays until its group has removed it.

use super::{OpenReplicaError, ReplicaManager};
use docent_raft::GroupStatus;
use docent_types::Result;
use docent_types::metadata::{ClusterMetadata, ReplicaPlacement, ShardPlacement};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// A learner stops waiting for its removal when no leader has contacted it for this long. The entry that added it may
/// have been lost with its leader, and then no removal follows.
pub const LEARNER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

impl ReplicaManager {
    /// Closes a replica unless its group may need its vote, and returns true if it stays open. The check is repeated
    /// after closing, because the membership may change in between.
    pub(super) async fn close_unless_needed(
        &self,
        cluster_metadata: &ClusterMetadata,
        shard: &ShardPlacement,
        replica: ReplicaPlacement,
        metadata_watch: &watch::Receiver<Arc<ClusterMetadata>>,
    ) -> Result<bool> {
        let now = self.clock.monotonic();
        let cancelled_at = *self.cancellation_times.lock().entry(replica.id).or_insert(now);
        let mut waited = now.saturating_sub(cancelled_at);
        if let Some(group) = self.multi_raft.group(shard.id.group()) {
            if let Some(since_contact_ms) = group.millis_since_leader_contact() {
                waited = waited.min(Duration::from_millis(since_contact_ms));
            }
            if may_be_needed(&group.status(), shard.membership_index, waited) {
                return Ok(true);
            }
        }
        self.replicas.remove(shard.id);
        let last_status = self.multi_raft.close_and_read_status(shard.id.group()).await;
        if last_status.is_some_and(|status| !may_be_needed(&status, shard.membership_index, waited)) {
            return Ok(false);
        }
        tracing::info!(shard = %shard.id, replica = %replica.id, "keeping the replica, because it has become a member");
        self.open(cluster_metadata, shard, replica, metadata_watch).await.map_err(OpenReplicaError::into_error)?;
        Ok(true)
    }
}

/// Returns true if the replica with this status is a voter or may still become one.
///
/// `observed_index` is the index of a committed membership in which it is no voter. `waited` is the time since the
/// cancellation or since the last contact with a leader, whichever is shorter.
pub fn may_be_needed(status: &GroupStatus, observed_index: u64, waited: Duration) -> bool {
    // A leader promotes only a learner that has the entry which added it.
    let Some(own_entry) = status.members.iter().find(|member| member.member.replica == status.replica) else {
        return false;
    };
    if own_entry.is_voter {
        return status.membership_index > Some(observed_index);
    }
    // No leader tells a learner of its removal. But one that lacks the observed membership cannot have been promoted.
    status.membership_index >= Some(observed_index) && waited < LEARNER_REMOVAL_TIMEOUT
}
