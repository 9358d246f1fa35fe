//! The [`GroupTransport`] trait, which carries Raft messages to another node's [`crate::MultiRaft`]. `docent-rpc`
//! implements it.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// A replica of a group, and the node that hosts it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct RaftMember {
    /// The replica id, which is unique in the cluster and never reused.
    pub replica: u64,
    /// The id of the node that hosts the replica.
    pub node: u64,
    /// The node's internal address when the replica was created. The transport uses it only if it has no newer address.
    pub addr: String,
}

/// The message type, so that a transport can route votes and heartbeats ahead of other traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RaftMessageKind {
    /// Log entries from the leader. This is the only kind that can be large.
    Append = 1,
    /// An append without entries, which renews the leader's lease.
    Heartbeat = 2,
    /// A candidate's request for a vote.
    Vote = 3,
    /// A candidate's check whether it would get a vote, before it increments its term.
    PreVote = 4,
    /// The leader's announcement of a leadership transfer.
    TransferLeader = 5,
    /// The heartbeats of all sleeping groups between two nodes. The group and replica that it is sent to are ignored.
    NodeHeartbeat = 6,
    /// A node's request for the progress of all leaders on another. The group and replica are ignored here too.
    Freshness = 7,
}

impl RaftMessageKind {
    /// Decodes a kind from its byte, or returns `None` if the byte is unknown.
    pub fn from_wire(byte: u8) -> Option<Self> {
        [
            Self::Append,
            Self::Heartbeat,
            Self::Vote,
            Self::PreVote,
            Self::TransferLeader,
            Self::NodeHeartbeat,
            Self::Freshness,
        ]
        .into_iter()
        .find(|kind| kind.to_wire() == byte)
    }

    /// Returns the byte that represents this kind in a message.
    pub fn to_wire(self) -> u8 {
        self as u8
    }

    /// Returns true if messages of this kind must never queue behind log entries or bulk data.
    pub fn is_high_priority(self) -> bool {
        self != Self::Append
    }
}

/// A failure to get a reply to a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// The connection could not be made, or it broke.
    #[error("node {node} is unreachable: {message}")]
    Unreachable {
        /// The id of the target node.
        node: u64,
        message: String,
    },
    /// No response arrived before the timeout.
    #[error("node {node} did not respond in time")]
    TimedOut {
        /// The id of the target node.
        node: u64,
    },
    /// The target responded with an error, for example because it does not host the replica.
    #[error("node {node} rejected the message: {message}")]
    Rejected {
        /// The id of the target node.
        node: u64,
        message: String,
    },
}

/// Carries opaque Raft messages between the nodes of a cluster. This crate encodes and versions their bodies.
///
/// Every call must finish within its timeout, and must fail as soon as the peer is known to be down. The second rule
/// matters because appends have long timeouts to allow for slow links. The transport must not retry, because Raft does.
///
/// # Example
/// A transport that delivers messages to a [`crate::MultiRaft`] in the same process:
///
/// ```
/// use bytes::Bytes;
/// use docent_raft::{GroupError, GroupTransport, MultiRaft, RaftMember, RaftMessageKind, TransportError};
/// use futures::future::BoxFuture;
/// use futures::stream::BoxStream;
/// use std::time::Duration;
///
/// type Response = BoxFuture<'static, Result<Bytes, TransportError>>;
///
/// struct InProcessTransport(MultiRaft);
///
/// fn rejected(node: u64, error: GroupError) -> TransportError {
///     TransportError::Rejected { node, message: error.to_string() }
/// }
///
/// impl GroupTransport for InProcessTransport {
///     fn call(&self, target: &RaftMember, group: u64, kind: RaftMessageKind, body: Bytes, _: Duration) -> Response {
///         let peer = self.0.clone();
///         let RaftMember { replica, node, .. } = *target;
///         Box::pin(async move {
///             let result = peer.handle_message(group, replica, kind, body).await;
///             result.map_err(|error| rejected(node, error))
///         })
///     }
///
///     fn wait_for_peer_exit(&self, _target: &RaftMember) -> BoxFuture<'static, ()> {
///         Box::pin(std::future::pending())
///     }
///
///     fn send_snapshot(
///         &self,
///         target: &RaftMember,
///         group: u64,
///         header: Bytes,
///         chunks: BoxStream<'static, Result<Bytes, TransportError>>,
///         _timeout: Duration,
///     ) -> Response {
///         let peer = self.0.clone();
///         let RaftMember { replica, node, .. } = *target;
///         Box::pin(async move {
///             let result = peer.handle_snapshot(group, replica, header, chunks).await;
///             result.map_err(|error| rejected(node, error))
///         })
///     }
/// }
/// ```
pub trait GroupTransport: Send + Sync + 'static {
    /// Delivers a message to [`crate::MultiRaft::handle_message`] on `target.node`, and returns its response.
    fn call(
        &self,
        target: &RaftMember,
        group: u64,
        kind: RaftMessageKind,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Completes when there is evidence that the process of `target.node` has exited since this call: its connection
    /// has closed and its port refuses a new one. It never completes for a mere broken connection, a hung process or an
    /// unreachable machine.
    ///
    /// A false positive is safe. At worst it causes an unnecessary election.
    fn wait_for_peer_exit(&self, target: &RaftMember) -> BoxFuture<'static, ()>;

    /// Streams a snapshot to [`crate::MultiRaft::handle_snapshot`] on `target.node`, and returns its response. Chunks
    /// have at most `chunk_bytes` bytes.
    ///
    /// An error in `chunks` means that the sender has aborted. The receiver's stream must then yield an error too, and
    /// not end normally.
    fn send_snapshot(
        &self,
        target: &RaftMember,
        group: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, TransportError>>,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_round_trips_and_unknown_bytes_are_rejected() {
        for byte in 0..=u8::MAX {
            match RaftMessageKind::from_wire(byte) {
                Some(kind) => assert_eq!(kind.to_wire(), byte),
                None => assert!(!(1..=6).contains(&byte)),
            }
        }
    }
}
