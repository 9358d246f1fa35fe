//! Proves how up to date each replica is, by asking its leader.
//!
//! A message from the leader proves nothing about the present, because it may have waited in a socket. So in each
//! heartbeat interval, a node sends one request to each node that leads some of its groups, and dates the responses
//! from its own time of sending. No disk is involved, and learners ask in the same way as voters.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::log_store::JournalLogStore;
use crate::status::millis_since_quorum_ack;
use crate::type_config::LogId;
use crate::{GroupError, GroupTransport, MultiRaft, RaftGroup, RaftMember, RaftMessageKind, record};

/// A leader's statement that no write which was acknowledged more than `age_ms` ago lies beyond `applied_index`.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct LeaderProgress {
    pub(crate) applied_index: u64,
    pub(crate) age_ms: u64,
}

#[derive(Serialize, Deserialize)]
struct FreshnessRequest {
    /// The group id and the replica id of each replica that asks.
    replicas: Vec<(u64, u64)>,
    is_disk_slow: bool,
}

/// The request of one interval to one node.
pub(crate) struct FreshnessProbe {
    /// Any of the leaders on that node.
    target: RaftMember,
    followers: Vec<RaftGroup>,
}

/// Returns one probe for each other node that leads some of `groups`.
pub(crate) fn plan_probes(groups: &[RaftGroup]) -> Vec<FreshnessProbe> {
    let mut probes = BTreeMap::new();
    for group in groups {
        let status = group.inner().status.borrow();
        let Some(leader) = status.leader.as_ref().filter(|leader| leader.replica != status.replica) else { continue };
        let probe = probes
            .entry(leader.node)
            .or_insert_with(|| FreshnessProbe { target: leader.clone(), followers: Vec::new() });
        probe.followers.push(group.clone());
    }
    probes.into_values().collect()
}

impl FreshnessProbe {
    /// Sends the request and records the responses. After a failure, the replicas simply grow stale.
    pub(crate) async fn send(self, transport: Arc<dyn GroupTransport>, is_disk_slow: bool, timeout: Duration) {
        let replicas = self.followers.iter().map(|group| (group.id(), group.replica_id())).collect();
        let body = record::encode(&FreshnessRequest { replicas, is_disk_slow });
        let sent_at = Instant::now();
        let Ok(body) = transport.call(&self.target, 0, RaftMessageKind::Freshness, body, timeout).await else { return };
        let Ok(responses) = record::decode::<Vec<Option<LeaderProgress>>>("freshness response", &body) else { return };
        for (follower, progress) in self.followers.iter().zip(responses) {
            if let Some(progress) = progress {
                follower.record_leader_progress(sent_at, progress);
            }
        }
    }
}

/// Responds to another node's request. A replica that its group has removed gets no progress.
pub(crate) fn handle(multi_raft: &MultiRaft, body: &[u8]) -> Result<Bytes, GroupError> {
    let request: FreshnessRequest = record::decode("freshness request", body)?;
    let mut responses = Vec::with_capacity(request.replicas.len());
    for (group, replica) in request.replicas {
        let group = multi_raft.group(group).filter(|group| has_member(group, replica));
        if let Some(group) = &group {
            group.inner().stalls.record_disk_report(replica, request.is_disk_slow);
        }
        responses.push(group.as_ref().and_then(leader_progress));
    }
    Ok(record::encode(&responses))
}

fn has_member(group: &RaftGroup, replica: u64) -> bool {
    group.inner().status.borrow().members.iter().any(|status| status.member.replica == replica)
}

/// Returns this replica's progress if it leads and has applied all entries of earlier leaders. Before that, it may lack
/// writes that an earlier leader has acknowledged (Ongaro's dissertation, section 6.4).
pub(crate) fn leader_progress(group: &RaftGroup) -> Option<LeaderProgress> {
    // These are read first, so that the index is at least as new as the times.
    let node_heartbeat_at = group.sleep().quorum_heartbeat_at();
    let (vote, applied, quorum_ack_age_ms) = {
        let receiver = group.raft().metrics();
        let metrics = receiver.borrow_watched();
        if metrics.state != ServerState::Leader {
            return None;
        }
        (metrics.vote, metrics.last_applied?, millis_since_quorum_ack(&metrics))
    };
    // While the followers' disks are full, even the leader's first entry may stay uncommitted.
    let is_up_to_date = applied.leader_id == vote.leader_id || entry_after(group, applied)?.leader_id == vote.leader_id;
    if !is_up_to_date || !group.has_vote(&vote) || group.is_transferring(vote.leader_id.term) {
        return None;
    }
    // No other leader acknowledges a write during the read lease. An eighth of it is a margin for clock drift.
    let lease_ms = group.options().read_lease_ms * 7 / 8;
    let since_lease_end_ms = quorum_ack_age_ms.map(|age_ms| age_ms.saturating_sub(lease_ms));
    let age_ms = since_lease_end_ms.into_iter().chain(node_heartbeat_at.map(elapsed_ms)).min()?;
    Some(LeaderProgress { applied_index: group.acknowledged_index().max(applied.index), age_ms })
}

fn entry_after(group: &RaftGroup, id: LogId) -> Option<LogId> {
    let journal_index = JournalLogStore::journal_index(id.index + 1);
    let entry = group.journal().read(journal_index..journal_index + 1).ok()?.pop()?;
    Some(record::decode_entry(id.index + 1, entry.term, &entry.payload).ok()?.log_id)
}

/// Returns the milliseconds since `time`.
pub(crate) fn elapsed_ms(time: Instant) -> u64 {
    u64::try_from(time.elapsed().as_millis()).unwrap_or(u64::MAX)
}
