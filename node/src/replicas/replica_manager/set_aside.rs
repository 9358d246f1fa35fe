//! Keeps the files of a deleted replica for a while.
//!
//! Such a replica is closed and has no tombstone yet. Its log and its vote are intact, so it can safely be opened again
//! if a recovery of the coordinators returns to metadata that assigns it.

use super::{PURGED_THROUGH_KEY, ReplicaManager};
use crate::internal_error;
use docent_runtime::disk::DiskSpaceLevel;
use docent_types::metadata::ClusterMetadata;
use docent_types::{ReplicaId, Result, ShardId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The meta store's key for the replicas that are set aside, by shard.
const SET_ASIDE_KEY: &str = "set_aside";

#[derive(Clone, Copy, Serialize, Deserialize)]
struct SetAsideReplica {
    id: ReplicaId,
    since_ms: i64,
}

impl ReplicaManager {
    /// Closes a replica whose deletion was ordered. One that is lost or has no log is deleted at once.
    pub(super) async fn set_aside(&self, shard: ShardId, replica: ReplicaId) -> Result<()> {
        if self.recorded_replica_id(shard)? != Some(replica) || self.replicas.lost_replica(shard).is_some() {
            self.release_set_aside(shard, None).await?;
            return self.delete_replica(shard, replica).await;
        }
        self.replicas.remove(shard);
        self.multi_raft.close_group(shard.group()).await;

        let mut replicas = self.set_aside_replicas()?;
        if replicas.get(&shard).is_none_or(|entry| entry.id != replica) {
            replicas.insert(shard, SetAsideReplica { id: replica, since_ms: self.clock.now_ms() });
            self.meta_store.put(SET_ASIDE_KEY, &replicas).map_err(internal_error)?;
            tracing::info!(%shard, %replica, "replica set aside; its files are deleted within deleted_replica_keep_s");
        }
        Ok(())
    }

    /// Deletes the shard's replica that is set aside, if there is one. If it is the one that is being `reopened`, it
    /// only ceases to be set aside.
    pub(super) async fn release_set_aside(&self, shard: ShardId, reopened: Option<ReplicaId>) -> Result<()> {
        let Some(entry) = self.set_aside_replicas()?.remove(&shard) else { return Ok(()) };
        if reopened == Some(entry.id) {
            tracing::warn!(%shard, replica = %entry.id, "reopening a deleted replica, which is assigned again");
        } else if self.recorded_replica_id(shard)? == Some(entry.id) {
            self.delete_replica(shard, entry.id).await?;
        }
        // The list is read again, because the opening of another shard may have changed it meanwhile.
        let mut replicas = self.set_aside_replicas()?;
        replicas.remove(&shard);
        self.meta_store.put(SET_ASIDE_KEY, &replicas).map_err(internal_error)
    }

    /// Deletes the replicas that have been set aside for long enough, or all of them if a purge is due or disk space is
    /// low. Returns true if none is left.
    pub(super) async fn expire_set_aside(&self, cluster_metadata: &ClusterMetadata) -> Result<bool> {
        let purges = &cluster_metadata.purges;
        let purged_through: u64 = self.meta_store.get(PURGED_THROUGH_KEY).map_err(internal_error)?.unwrap_or(0);
        let is_purge_due = purged_through < purges.latest || purges.pending_nodes().contains(&self.node);
        let is_disk_low = self.reserve.space_level() <= DiskSpaceLevel::Low;

        let mut is_done = true;
        for (shard, entry) in self.set_aside_replicas()? {
            let age_s = self.clock.now_ms().abs_diff(entry.since_ms) / 1_000;
            if is_purge_due || is_disk_low || age_s >= self.settings.deleted_replica_keep_s {
                self.release_set_aside(shard, None).await?;
            } else {
                is_done = false;
            }
        }
        Ok(is_done)
    }

    pub(super) fn is_set_aside(&self, shard: ShardId, replica: ReplicaId) -> Result<bool> {
        Ok(self.set_aside_replicas()?.get(&shard).is_some_and(|entry| entry.id == replica))
    }

    fn set_aside_replicas(&self) -> Result<BTreeMap<ShardId, SetAsideReplica>> {
        Ok(self.meta_store.get(SET_ASIDE_KEY).map_err(internal_error)?.unwrap_or_default())
    }
}
