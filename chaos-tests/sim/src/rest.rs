//! Detects work still in progress after the faults have ended. The checkers examine the final state, so a run waits for
//! quiescence or a timeout.

use crate::cluster::{Cluster, Life, group};
use docent_raft::Status;
use docent_trial::Member;
use docent_types::catalog::Shard;
use std::collections::BTreeMap;

/// The host and self-reported status of every replica, keyed by (group id, replica id).
type Replicas = BTreeMap<(u64, u64), (Member, Status)>;

impl Cluster {
    /// Describes the first unfinished job, move or catch-up that it finds. Returns `None` if the cluster is quiescent.
    pub fn unrest(&self) -> Option<String> {
        let up = self.hosts.iter().filter(|(_, host)| host.life == Life::Up);
        let each = up.flat_map(|(member, host)| host.body.groups().into_iter().map(|status| (*member, status)));
        let replicas: Replicas =
            each.map(|(member, status)| ((status.group, status.replica), (member, status))).collect();
        let catalog = self.moves.catalog();
        let jobs =
            catalog.jobs.values().find(|job| !job.state.is_over()).map(|job| format!("job {} is not over", job.id));
        let moves = catalog.shards.values().find_map(|shard| self.is_whole(shard).err());
        let mut groups: Vec<u64> = replicas.keys().map(|(group, _)| *group).collect();
        groups.dedup();
        jobs.or(moves).or_else(|| groups.into_iter().find_map(|group| is_level(group, &replicas).err()))
    }

    fn is_whole(&self, shard: &Shard) -> Result<(), String> {
        let name = group(shard.id.group());
        if shard.change.is_some() {
            return Err(format!("a replica of {name} is on its way"));
        }
        let wanted = self.nodes().len().min(self.shape.replication as usize);
        let there = shard.replicas.iter().filter(|replica| self.is_there(replica.node)).count();
        if there < wanted { Err(format!("{name} has {there} of {wanted} replicas")) } else { Ok(()) }
    }
}

/// Checks that every voter of a group has applied the leader's whole log, and has purged no entries beyond its Raft
/// snapshot.
fn is_level(number: u64, replicas: &Replicas) -> Result<(), String> {
    let name = group(number);
    let of_group = || replicas.range((number, 0)..=(number, u64::MAX)).map(|(_, of)| of);
    let Some((_, leader)) = of_group().find(|(_, status)| status.is_leader()) else {
        return Err(format!("{name} has no leader"));
    };
    for voter in leader.voters.iter() {
        let Some((member, status)) = replicas.get(&(number, *voter)) else {
            return Err(format!("replica {voter} of {name} is nowhere"));
        };
        if status.applied < leader.last_log {
            return Err(format!("{name} on {member} has applied {:?} of {:?}", status.applied, leader.last_log));
        }
        if status.purged > status.snapshot {
            return Err(format!(
                "{name} on {member} has a log after {:?}, a snapshot to {:?}",
                status.purged, status.snapshot
            ));
        }
    }
    Ok(())
}
