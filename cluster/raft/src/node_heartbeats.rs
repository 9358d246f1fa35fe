//! Sends one message to each peer node in place of the heartbeats of all [sleeping](crate::sleep) leaders.
//!
//! Every message lists all its groups again, in about 15 bytes each. The two nodes therefore share no state that a lost
//! message or a restart could make wrong, and a group that is closed, has failed or has woken is simply not listed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::type_config::LogId;
use crate::{GroupError, GroupTransport, MultiRaft, RaftGroup, RaftMember, RaftMessageKind, record};

/// Tells a replica that the leader that wrote `last_entry` has committed it, still leads, and has no later entry.
#[derive(Serialize, Deserialize)]
struct GroupHeartbeat {
    group: u64,
    to_replica: u64,
    last_entry: LogId,
}

#[derive(Serialize, Deserialize)]
enum HeartbeatOutcome {
    Accepted,
    /// The replica has another log or another leader.
    Rejected,
    /// The replica is not open. Like a dead one, it does not keep its group awake.
    NotOpen,
}

#[derive(Serialize, Deserialize)]
struct NodeHeartbeatResponse {
    /// One outcome for each heartbeat, in the same order.
    outcomes: Vec<HeartbeatOutcome>,
    is_disk_low: bool,
}

/// The heartbeats of one interval for one node.
pub(crate) struct NodeHeartbeat {
    /// Any of the replicas on that node.
    target: RaftMember,
    created_at: Instant,
    heartbeats: Vec<GroupHeartbeat>,
    /// The sender of each heartbeat.
    leaders: Vec<RaftGroup>,
}

/// Lets each replica fall asleep or wake, and returns the messages to send in this heartbeat interval.
pub(crate) fn tick(groups: &[RaftGroup]) -> Vec<NodeHeartbeat> {
    let now = Instant::now();
    let mut messages = BTreeMap::new();
    let mut sleeping_count = 0_u32;
    for group in groups {
        let is_asleep = group.is_asleep();
        sleeping_count += u32::from(is_asleep);
        let can_sleep = is_asleep || group.inner().compactor.state_machine.can_sleep();
        let Some(leader) = group.sleep().tick(group.raft(), now, can_sleep) else { continue };

        let members = leader.members.iter().map(|status| &status.member);
        for member in members.filter(|member| member.replica != group.replica_id()) {
            let message = messages.entry(member.node).or_insert_with(|| NodeHeartbeat {
                target: member.clone(),
                created_at: now,
                heartbeats: Vec::new(),
                leaders: Vec::new(),
            });
            let last_entry = leader.last_entry;
            message.heartbeats.push(GroupHeartbeat { group: group.id(), to_replica: member.replica, last_entry });
            message.leaders.push(group.clone());
        }
    }
    metrics::gauge!("docent_raft_sleeping_replicas").set(sleeping_count);
    messages.into_values().collect()
}

impl NodeHeartbeat {
    /// Sends the message and passes the outcomes to the leaders. A failure needs no handling, because a leader wakes
    /// when it has not heard from a quorum in time.
    pub(crate) async fn send(self, transport: Arc<dyn GroupTransport>, timeout: Duration) {
        let body = record::encode(&self.heartbeats);
        let Ok(body) = transport.call(&self.target, 0, RaftMessageKind::NodeHeartbeat, body, timeout).await else {
            return;
        };
        let Ok(response) = record::decode::<NodeHeartbeatResponse>("node heartbeat response", &body) else { return };

        for ((leader, heartbeat), outcome) in self.leaders.iter().zip(self.heartbeats).zip(response.outcomes) {
            let GroupHeartbeat { to_replica, last_entry, .. } = heartbeat;
            leader.inner().disk_full_replicas.record(to_replica, response.is_disk_low);
            match outcome {
                HeartbeatOutcome::Accepted => leader.sleep().record_acceptance(to_replica, self.created_at, last_entry),
                HeartbeatOutcome::Rejected => leader.sleep().record_rejection(leader.raft(), last_entry),
                HeartbeatOutcome::NotOpen => {}
            }
        }
    }
}

/// Passes the heartbeats in another node's message to their replicas, and returns the encoded response.
pub(crate) fn handle(multi_raft: &MultiRaft, body: &[u8], is_disk_low: bool) -> Result<Bytes, GroupError> {
    let now = Instant::now();
    let heartbeats: Vec<GroupHeartbeat> = record::decode("node heartbeat", body)?;
    let mut outcomes = Vec::with_capacity(heartbeats.len());
    for GroupHeartbeat { group, to_replica, last_entry } in heartbeats {
        let Some(group) = multi_raft.group(group).filter(|group| group.replica_id() == to_replica) else {
            outcomes.push(HeartbeatOutcome::NotOpen);
            continue;
        };
        let is_accepted = group.voted_for() == Some((last_entry.leader_id.term, last_entry.leader_id.node_id))
            && group.sleep().accept_heartbeat(group.raft(), now, last_entry);
        outcomes.push(if is_accepted { HeartbeatOutcome::Accepted } else { HeartbeatOutcome::Rejected });
    }
    Ok(record::encode(&NodeHeartbeatResponse { outcomes, is_disk_low }))
}
