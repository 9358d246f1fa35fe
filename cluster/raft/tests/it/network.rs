//! An in-memory network with partitions, slow links and snapshot faults, which counts the messages sent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use docent_raft::{GroupTransport, MultiRaft, RaftMember, RaftMessageKind, TransportError};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::cluster::TEST_TIMEOUT;

/// The time that pings take to detect a dead connection.
const PING_TIMEOUT: Duration = Duration::from_millis(600);

/// A fault injected into a snapshot stream.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SnapshotFault {
    /// The stream ends early, without an error.
    Truncate,
    /// One bit in each chunk is flipped.
    FlipBit,
}

#[derive(Default)]
pub(crate) struct InMemoryNetwork {
    /// Faults for the next snapshot streams, consumed from the end.
    pub(crate) snapshot_faults: Mutex<Vec<SnapshotFault>>,
    nodes: Mutex<BTreeMap<u64, MultiRaft>>,
    partitioned_links: Mutex<BTreeSet<(u64, u64)>>,
    /// The nodes that receive every kind of message except appends.
    append_blocked_nodes: Mutex<BTreeSet<u64>>,
    /// The last heartbeat that each node has been sent.
    pub(crate) last_heartbeats: Mutex<BTreeMap<u64, Bytes>>,
    /// A node behind a slow link, and that link's bandwidth for appends in bytes per second.
    slow_link: Mutex<Option<(u64, u64)>>,
    /// Held while a message crosses the slow link, so that messages cross it one at a time.
    slow_link_lock: tokio::sync::Mutex<()>,
    /// Process exit notifications, counted by (notified node, exited node).
    peer_exits: watch::Sender<BTreeMap<(u64, u64), u64>>,
    /// The number of messages sent, including dropped ones, by sender and kind.
    pub(crate) sent: watch::Sender<BTreeMap<(u64, u8), u64>>,
}

impl InMemoryNetwork {
    pub(crate) fn connect(&self, node: u64, multi_raft: MultiRaft) {
        self.nodes.lock().insert(node, multi_raft);
    }

    pub(crate) fn disconnect(&self, node: u64) {
        self.nodes.lock().remove(&node);
    }

    /// Partitions a node from `others` in both directions.
    pub(crate) fn isolate(&self, node: u64, others: impl IntoIterator<Item = u64>) {
        let mut links = self.partitioned_links.lock();
        for other in others.into_iter().filter(|other| *other != node) {
            links.insert((node, other));
            links.insert((other, node));
        }
    }

    /// Drops appends to a node. Heartbeats still reach it.
    pub(crate) fn drop_appends_to(&self, node: u64) {
        self.append_blocked_nodes.lock().insert(node);
    }

    pub(crate) fn slow_down(&self, node: u64, bytes_per_s: u64) {
        *self.slow_link.lock() = Some((node, bytes_per_s));
    }

    async fn delay_for_bandwidth(&self, node: u64, bytes: usize) {
        let slow_link = *self.slow_link.lock();
        if let Some((slow_node, bytes_per_s)) = slow_link
            && slow_node == node
        {
            let _guard = self.slow_link_lock.lock().await;
            tokio::time::sleep(Duration::from_millis(bytes as u64 * 1_000 / bytes_per_s)).await;
        }
    }

    pub(crate) fn heal(&self) {
        self.partitioned_links.lock().clear();
        self.append_blocked_nodes.lock().clear();
    }

    /// Tells `observers` that the process of `node` has exited, whether or not that is true.
    pub(crate) fn report_peer_exit(&self, node: u64, observers: impl IntoIterator<Item = u64>) {
        self.peer_exits.send_modify(|exit_counts| {
            for observer in observers {
                *exit_counts.entry((observer, node)).or_default() += 1;
            }
        });
    }

    pub(crate) fn count(&self, node: u64, kind: RaftMessageKind) -> u64 {
        self.sent.borrow().get(&(node, kind.to_wire())).copied().unwrap_or(0)
    }

    /// Waits until a node has sent at least `count` messages of a kind in total.
    pub(crate) async fn wait_sent(&self, node: u64, kind: RaftMessageKind, count: u64) {
        let mut sent = self.sent.subscribe();
        let has_sent_enough =
            |sent: &BTreeMap<(u64, u8), u64>| sent.get(&(node, kind.to_wire())).is_some_and(|n| *n >= count);
        tokio::time::timeout(TEST_TIMEOUT, sent.wait_for(has_sent_enough)).await.unwrap().unwrap();
    }

    fn route(&self, from: u64, to: u64) -> Option<MultiRaft> {
        if self.partitioned_links.lock().contains(&(from, to)) {
            return None;
        }
        self.nodes.lock().get(&to).cloned()
    }
}

/// One node's end of the network.
pub(crate) struct InMemoryTransport {
    pub(crate) node: u64,
    pub(crate) net: Arc<InMemoryNetwork>,
}

fn rejected(node: u64, error: docent_raft::GroupError) -> TransportError {
    TransportError::Rejected { node, message: error.to_string() }
}

impl GroupTransport for InMemoryTransport {
    fn call(
        &self,
        target: &RaftMember,
        group: u64,
        kind: RaftMessageKind,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        self.net.sent.send_modify(|sent| *sent.entry((self.node, kind.to_wire())).or_default() += 1);
        let net = Arc::clone(&self.net);
        let from = self.node;
        let RaftMember { replica, node, .. } = *target;
        if kind == RaftMessageKind::Heartbeat {
            net.last_heartbeats.lock().insert(node, body.clone());
        }
        let call = async move {
            let is_blocked = kind == RaftMessageKind::Append && net.append_blocked_nodes.lock().contains(&node);
            let Some(multi_raft) = net.route(from, node).filter(|_| !is_blocked) else {
                // Pings detect a dead connection long before an append times out.
                tokio::time::sleep(deadline.min(PING_TIMEOUT)).await;
                return Err(TransportError::TimedOut { node });
            };

            if kind == RaftMessageKind::Append {
                net.delay_for_bandwidth(node, body.len()).await;
            }
            let response = multi_raft.handle_message(group, replica, kind, body).await;
            let response = response.map_err(|error| rejected(node, error))?;
            // The return path may have been partitioned in the meantime.
            net.route(node, from).map(|_| response).ok_or(TransportError::TimedOut { node })
        };
        call.boxed()
    }

    fn wait_for_peer_exit(&self, target: &RaftMember) -> BoxFuture<'static, ()> {
        let mut exit_counts = self.net.peer_exits.subscribe();
        let key = (self.node, target.node);
        let initial_count = exit_counts.borrow().get(&key).copied();
        async move {
            // This cannot fail, because the network outlives its nodes.
            exit_counts.wait_for(|counts| counts.get(&key).copied() > initial_count).await.unwrap();
        }
        .boxed()
    }

    fn send_snapshot(
        &self,
        target: &RaftMember,
        group: u64,
        header: Bytes,
        chunks: BoxStream<'static, Result<Bytes, TransportError>>,
        _deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, TransportError>> {
        let net = Arc::clone(&self.net);
        let from = self.node;
        let target = target.clone();
        let send = async move {
            let node = target.node;
            let unreachable = TransportError::Unreachable { node, message: "partitioned".to_owned() };
            let multi_raft = net.route(from, node).ok_or(unreachable)?;
            let fault = net.snapshot_faults.lock().pop();
            let chunks = match fault {
                None => chunks,
                Some(SnapshotFault::Truncate) => chunks.take(1).map_ok(|chunk| chunk.slice(..chunk.len() - 1)).boxed(),
                Some(SnapshotFault::FlipBit) => chunks
                    .map_ok(|chunk| {
                        let mut bytes = chunk.to_vec();
                        bytes[0] ^= 1;
                        bytes.into()
                    })
                    .boxed(),
            };
            multi_raft
                .handle_snapshot(group, target.replica, header, chunks)
                .await
                .map_err(|error| rejected(node, error))
        };
        send.boxed()
    }
}
