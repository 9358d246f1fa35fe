//! The seam to the network: what `docent-rpc` implements, and what arrives at the other side's [`crate::MultiRaft`].

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// A replica of a group and where it lives.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct RaftMember {
    /// The replica id: unique for the life of the cluster, never reused.
    pub replica: u64,
    /// The Docent node it lives on.
    pub node: u64,
    /// Internal address as it was when the replica was made; a hint, the transport's address book goes first.
    pub addr: String,
}

/// The message type, so that a transport can route votes and heartbeats ahead of other traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum RaftMessageKind {
    /// Log entries, leader to follower. Large.
    Append = 1,
    /// An append without entries that carries the leader's lease. Small, urgent.
    Heartbeat = 2,
    /// A candidate asks for a vote. Small, urgent.
    Vote = 3,
    /// A candidate asks whether it would get a vote. Small, urgent.
    PreVote = 4,
    /// The leader hands over. Small, urgent.
    TransferLeader = 5,
}

impl RaftMessageKind {
    /// The kind of a byte on the wire; `None` for one that this binary does not know.
    pub fn from_wire(byte: u8) -> Option<Self> {
        [Self::Append, Self::Heartbeat, Self::Vote, Self::PreVote, Self::TransferLeader]
            .into_iter()
            .find(|kind| kind.to_wire() == byte)
    }

    /// The byte on the wire.
    pub fn to_wire(self) -> u8 {
        self as u8
    }

    /// Whether it must never queue behind bulk data.
    pub fn is_high_priority(self) -> bool {
        self != Self::Append
    }
}

/// A failure to get a reply to a message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransportError {
    /// No connection, or it broke.
    #[error("node {node} is unreachable: {message}")]
    Unreachable {
        /// The Docent node.
        node: u64,
        message: String,
    },
    /// No answer within the deadline.
    #[error("node {node} did not answer in time")]
    TimedOut {
        /// The Docent node.
        node: u64,
    },
    /// The other side answered with an error (no such group, another replica id, group stopped, ...).
    #[error("node {node} refused: {message}")]
    Rejected {
        /// The Docent node.
        node: u64,
        message: String,
    },
}

/// Carries opaque messages between the hosts of one cluster. Bodies are versioned by this crate.
///
/// Every call must end within its deadline, and as soon as the other side is known to be gone: entries have long deadlines, because a slow
/// line is no reason to send them again. A call must not be tried again by the transport: raft does that.
pub trait GroupTransport: Send + Sync + 'static {
    /// One request to [`crate::MultiRaft::handle`] of `target.node`, with `target.replica` as `to_replica`.
    fn call(
        &self,
        target: &RaftMember,
        group: u64,
        kind: RaftMessageKind,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;

    /// Ends on evidence that the process of `target.node` has ended since this was called: its connection closed, and its port refuses another.
    /// A connection that merely broke, a process that hangs and a machine that vanished are no evidence; then it never ends.
    ///
    /// It may be wrong: a leader that is taken for dead loses its office, and nothing else.
    fn wait_for_peer_exit(&self, target: &RaftMember) -> BoxFuture<'static, ()>;

    /// One stream to [`crate::MultiRaft::handle_snapshot`] of `target.node`. Chunks are at most `Options::chunk_bytes`.
    /// An error item means that the sender gave up: the receiver must see an error too, never a clean end.
    fn send_snapshot(
        &self,
        target: &RaftMember,
        group: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, TransportError>>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_survives_the_wire_and_unknown_bytes_are_refused() {
        for byte in 0..=u8::MAX {
            match RaftMessageKind::from_wire(byte) {
                Some(kind) => assert_eq!(kind.to_wire(), byte),
                None => assert!(!(1..=5).contains(&byte)),
            }
        }
    }
}
