//! openraft's type parameters, and its configuration as derived from [`RaftOptions`].

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::{Config, SnapshotPolicy};
use serde::de::{Deserializer, Visitor};
use serde::{Deserialize, Serialize, Serializer};
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::options::{MAX_APPEND_ENTRIES, SNAPSHOT_TIMEOUT_MS};
use crate::snapshot_store::RaftSnapshotFile;
use crate::state_machine_adapter::StateMachineAdapter;
use crate::{GroupError, RaftMember, RaftOptions};

/// The types that Docent instantiates openraft with.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypeConfig;

impl openraft::RaftTypeConfig for TypeConfig {
    type D = OpaquePayload;
    type R = OpaquePayload;
    type NodeId = u64;
    type Node = ReplicaAddress;
    type Term = u64;
    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, u64>;
    type Vote = openraft::impls::Vote<Self::LeaderId>;
    type Membership = openraft::Membership<u64, ReplicaAddress>;
    type MembershipEdit = openraft::ChangeMembers<u64, ReplicaAddress>;
    type Payload = openraft::EntryPayload<OpaquePayload, Self::Membership>;
    type Entry = openraft::Entry<<Self::LeaderId as openraft::vote::RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = openraft_rt_tokio::TokioRuntime;
    type Responder<T>
        = ProposalResponder<T>
    where
        T: openraft::OptionalSend + 'static;
    type Batch<T>
        = openraft::impls::InlineBatch<T>
    where
        T: openraft::OptionalSend + 'static;
    type ErrorSource = openraft::impls::BoxedErrorSource;
}

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachineAdapter>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type LeaderId = openraft::type_config::alias::CommittedLeaderIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type EntryPayload = openraft::type_config::alias::EntryPayloadOf<TypeConfig>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type RaftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, RaftSnapshotFile>;
pub(crate) type OpenraftMetrics = openraft::RaftMetrics<TypeConfig>;
pub(crate) type OpenraftFatal = openraft::errors::Fatal<TypeConfig>;

/// Opaque bytes of a proposal or of a response to it.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct OpaquePayload(pub(crate) Bytes);

impl fmt::Display for OpaquePayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

impl Serialize for OpaquePayload {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for OpaquePayload {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct PayloadVisitor;
        impl Visitor<'_> for PayloadVisitor {
            type Value = OpaquePayload;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("bytes")
            }
            fn visit_bytes<E>(self, bytes: &[u8]) -> Result<OpaquePayload, E> {
                Ok(OpaquePayload(Bytes::copy_from_slice(bytes)))
            }
            fn visit_byte_buf<E>(self, bytes: Vec<u8>) -> Result<OpaquePayload, E> {
                Ok(OpaquePayload(bytes.into()))
            }
        }
        deserializer.deserialize_bytes(PayloadVisitor)
    }
}

/// A replica's node and address, as stored in the membership.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct ReplicaAddress {
    pub(crate) node: u64,
    pub(crate) addr: String,
}

impl ReplicaAddress {
    pub(crate) fn from_member(member: &RaftMember) -> Self {
        Self { node: member.node, addr: member.addr.clone() }
    }

    pub(crate) fn to_member(&self, replica: u64) -> RaftMember {
        RaftMember { replica, node: self.node, addr: self.addr.clone() }
    }
}

/// Extracts the leader hint from openraft's redirect.
pub(crate) fn leader_hint(forward: openraft::errors::ForwardToLeader<TypeConfig>) -> Option<RaftMember> {
    let peer = forward.leader_node?;
    Some(peer.to_member(forward.leader_id?))
}

/// The permits held by a proposal in flight.
pub(crate) struct ProposalPermits {
    pub(crate) _count: OwnedSemaphorePermit,
    pub(crate) _bytes: OwnedSemaphorePermit,
}

/// Passes openraft's result for one proposal to the caller. It holds the proposal's permits until then, so that the
/// in-flight limits also count proposals whose callers have stopped waiting.
pub(crate) struct ProposalResponder<T> {
    pub(crate) sender: oneshot::Sender<T>,
    pub(crate) permits: Arc<ProposalPermits>,
}

impl<T: Send + 'static> openraft::raft::responder::Responder<TypeConfig, T> for ProposalResponder<T> {
    fn on_complete(self, result: T) {
        drop(self.permits);
        // Sending fails if the caller has stopped waiting, in which case it was told that the outcome is unknown.
        self.sender.send(result).ok();
    }
}

/// Builds openraft's configuration for a group.
pub(crate) fn openraft_config(group: u64, options: &RaftOptions) -> Result<Arc<Config>, GroupError> {
    // Appends can replace heartbeats only if that cannot delay a heartbeat beyond the election timeout. openraft checks
    // the same condition.
    let can_skip_heartbeats = options.heartbeat_interval_ms * 2 < options.election_timeout_min_ms;
    let config = Config {
        cluster_name: format!("group-{group}"),
        heartbeat_interval: options.heartbeat_interval_ms,
        heartbeat_min_interval: Some(if can_skip_heartbeats { options.heartbeat_interval_ms } else { 0 }),
        election_timeout_min: options.election_timeout_min_ms,
        election_timeout_max: options.election_timeout_max_ms,
        install_snapshot_timeout: SNAPSHOT_TIMEOUT_MS,
        max_payload_entries: MAX_APPEND_ENTRIES,
        snapshot_policy: SnapshotPolicy::Never,
        snapshot_max_chunk_size: options.chunk_bytes as u64,
        // The compactor purges the log instead, because openraft's own purge can overtake a queued apply.
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(4_096),
        notification_channel_size: Some(4_096),
        backoff: Some("100ms 200ms 400ms ...1s".to_owned()),
        enable_pre_vote: Some(true),
        // `ReplicaSleep::should_withhold_heartbeat` takes its place.
        quorum_loss_probe_interval: None,
        // A restarted leader must not campaign at once, which skips the pre-vote and could depose its successor.
        enable_leader_restore: Some(false),
        // Let the leader resend entries to a replica that has lost them, for example after a restore of an old data
        // directory. Otherwise the leader would trust the earlier acknowledgement and never send them.
        allow_log_reversion: Some(true),
        ..Config::default()
    };
    config.validate().map(Arc::new).map_err(|error| GroupError::InvalidOptions { message: error.to_string() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_profiles_give_a_valid_config_with_the_safety_features_enabled() {
        for options in [RaftOptions::default(), RaftOptions::fast()] {
            let config = openraft_config(1, &options).unwrap();
            assert_eq!(config.enable_pre_vote, Some(true));
            assert_eq!(config.snapshot_policy, SnapshotPolicy::Never);
        }
    }
}
