//! Detects work still in progress after the faults have ended. The checkers examine the final state, so a run waits for
//! quiescence or a timeout.

use crate::cluster::{ProcessState, SimCluster};
use docent_checker::MemberName;
use docent_raft::GroupStatus;
use docent_types::ShardId;
use docent_types::metadata::ShardPlacement;
use std::collections::{BTreeMap, BTreeSet};

/// The host and self-reported status of every replica, keyed by (group id, replica id).
type ReplicaStatuses = BTreeMap<(u64, u64), (MemberName, GroupStatus)>;

impl SimCluster {
    /// Describes the first unfinished job, split, move or catch-up. Returns `None` if the cluster is quiescent.
    pub fn pending_work(&self) -> Option<String> {
        if let Some(coordinator) = self.coordinator_yet_to_rejoin() {
            return Some(format!("{coordinator} has not rejoined"));
        }
        let metadata = self.moves.cluster_metadata();
        if let Some((_, job)) = metadata.jobs().find(|(_, job)| !job.state.is_finished()) {
            return Some(format!("job {} has not finished", job.id));
        }
        if let Some(parent) = metadata.collections.iter().find_map(|collection| collection.shard_splits.keys().next()) {
            return Some(format!("{parent} is still being split"));
        }
        if let Some(problem) = metadata.shards().find_map(|shard| self.check_fully_replicated(shard).err()) {
            return Some(problem);
        }
        if let Some(problem) = self.replica_of_deleted_collection() {
            return Some(problem);
        }
        let replicas = self.running_replicas();
        let groups: BTreeSet<u64> = replicas.keys().map(|(group, _)| *group).collect();
        for group in groups {
            let shard = ShardId::from_group(group).and_then(|id| metadata.shard(id));
            let serving = shard.into_iter().flat_map(|shard| &shard.serving_replicas);
            let serving: Vec<u64> =
                serving.filter(|replica| self.node_exists(replica.node)).map(|replica| replica.id.0).collect();
            if let Err(problem) = check_caught_up(group, &serving, &replicas) {
                return Some(problem);
            }
        }
        None
    }

    /// Describes a replica that still runs although its collection has been deleted.
    pub fn replica_of_deleted_collection(&self) -> Option<String> {
        let collections = &self.moves.cluster_metadata().collections;
        self.running_replicas().into_values().find_map(|(member, status)| {
            let shard =
                ShardId::from_group(status.group).filter(|shard| collections.get(shard.collection).is_none())?;
            Some(format!("{member} still runs {shard} of a deleted collection"))
        })
    }

    fn running_replicas(&self) -> ReplicaStatuses {
        let mut replicas = ReplicaStatuses::new();
        for (member, host) in self.hosts.iter().filter(|(_, host)| host.process_state == ProcessState::Up) {
            for status in host.handle.groups() {
                replicas.insert((status.group, status.replica), (*member, status));
            }
        }
        replicas
    }

    fn check_fully_replicated(&self, shard: &ShardPlacement) -> Result<(), String> {
        let name = shard.id;
        if shard.active_move.is_some() {
            return Err(format!("a replica of {name} is still moving"));
        }
        let required = self.nodes().len().min(self.topology.replication as usize);
        let live_count = shard.replicas.iter().filter(|replica| self.node_exists(replica.node)).count();
        if live_count < required { Err(format!("{name} has {live_count} of {required} replicas")) } else { Ok(()) }
    }
}

/// Checks that every voter and serving replica of a group has applied the leader's whole log, and has purged no entries
/// beyond its Raft snapshot.
fn check_caught_up(group_id: u64, serving_replicas: &[u64], replicas: &ReplicaStatuses) -> Result<(), String> {
    let name = ShardId::from_group(group_id).map_or_else(|| "the metadata".to_owned(), |shard| shard.to_string());
    let mut group_replicas = replicas.range((group_id, 0)..=(group_id, u64::MAX)).map(|(_, replica)| replica);
    let Some((_, leader)) = group_replicas.find(|(_, status)| status.is_leader()) else {
        return Err(format!("{name} has no leader"));
    };
    for replica in leader.voters.iter().chain(serving_replicas) {
        let Some((member, status)) = replicas.get(&(group_id, *replica)) else {
            return Err(format!("replica {replica} of {name} is not on any running member"));
        };
        if status.applied_index < leader.last_index {
            return Err(format!(
                "{name} on {member} has applied {:?} of {:?}",
                status.applied_index, leader.last_index
            ));
        }
        if status.purged_index > status.snapshot_index {
            return Err(format!(
                "{name} on {member} has purged its log up to {:?}, but its snapshot ends at {:?}",
                status.purged_index, status.snapshot_index
            ));
        }
    }
    Ok(())
}
