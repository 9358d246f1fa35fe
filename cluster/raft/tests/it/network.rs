//! A network inside the process: hosts by node id, links that can be cut, messages counted by kind.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use docent_raft::{GroupTransport, MultiRaft, RaftMember, RaftMessageKind, TransportError};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use tokio::sync::watch;

use crate::cluster::TEST_TIMEOUT;

/// The time that pings take to detect a dead connection.
const PING_TIMEOUT: Duration = Duration::from_millis(600);

/// A fault injected into a snapshot stream.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SnapshotFault {
    /// It ends early, as if whole.
    Truncate,
    /// A bit changes on the way.
    FlipBit,
}

#[derive(Default)]
pub(crate) struct InMemoryNetwork {
    /// Faults for the next snapshot streams, consumed from the end.
    pub(crate) snapshot_faults: Mutex<Vec<SnapshotFault>>,
    hosts: Mutex<BTreeMap<u64, MultiRaft>>,
    partitioned_links: Mutex<BTreeSet<(u64, u64)>>,
    /// Nodes that get no appends, only what else is sent to them.
    starved: Mutex<BTreeSet<u64>>,
    /// A node behind a slow line, and how many bytes of appends that takes in a second, one message after the other.
    slow: Mutex<Option<(u64, u64)>>,
    line: tokio::sync::Mutex<()>,
    /// Process exit notifications, counted by (notified node, exited node).
    peer_exits: watch::Sender<BTreeMap<(u64, u64), u64>>,
    /// Messages sent, by (sender node, kind); cut ones too.
    pub(crate) sent: watch::Sender<BTreeMap<(u64, u8), u64>>,
}

impl InMemoryNetwork {
    pub(crate) fn connect(&self, node: u64, host: MultiRaft) {
        self.hosts.lock().unwrap().insert(node, host);
    }

    pub(crate) fn disconnect(&self, node: u64) {
        self.hosts.lock().unwrap().remove(&node);
    }

    /// Cuts a node off from all others, both ways.
    pub(crate) fn isolate(&self, node: u64, others: impl IntoIterator<Item = u64>) {
        let mut cut = self.partitioned_links.lock().unwrap();
        for other in others.into_iter().filter(|other| *other != node) {
            cut.insert((node, other));
            cut.insert((other, node));
        }
    }

    /// Keeps appends from a node; heartbeats still reach it.
    pub(crate) fn drop_appends_to(&self, node: u64) {
        self.starved.lock().unwrap().insert(node);
    }

    pub(crate) fn slow_down(&self, node: u64, bytes_per_s: u64) {
        *self.slow.lock().unwrap() = Some((node, bytes_per_s));
    }

    async fn delay_for_bandwidth(&self, node: u64, bytes: usize) {
        let rate = self.slow.lock().unwrap().filter(|(slow, _)| *slow == node);
        if let Some((_, rate)) = rate {
            let _line = self.line.lock().await;
            tokio::time::sleep(Duration::from_millis(bytes as u64 * 1_000 / rate)).await;
        }
    }

    pub(crate) fn heal(&self) {
        self.partitioned_links.lock().unwrap().clear();
        self.starved.lock().unwrap().clear();
    }

    /// Gives nodes evidence, true or not, that the process of `node` has ended.
    pub(crate) fn report_peer_exit(&self, node: u64, told: impl IntoIterator<Item = u64>) {
        self.peer_exits
            .send_modify(|deaths| told.into_iter().for_each(|told| *deaths.entry((told, node)).or_default() += 1));
    }

    pub(crate) fn count(&self, node: u64, kind: RaftMessageKind) -> u64 {
        self.sent.borrow().get(&(node, kind.to_wire())).copied().unwrap_or(0)
    }

    /// Waits until a node has sent so many messages of a kind.
    pub(crate) async fn wait_sent(&self, node: u64, kind: RaftMessageKind, count: u64) {
        let mut sent = self.sent.subscribe();
        let is_there = |sent: &BTreeMap<(u64, u8), u64>| sent.get(&(node, kind.to_wire())).is_some_and(|n| *n >= count);
        tokio::time::timeout(TEST_TIMEOUT, sent.wait_for(is_there)).await.unwrap().unwrap();
    }

    fn route(&self, from: u64, to: u64) -> Option<MultiRaft> {
        if self.partitioned_links.lock().unwrap().contains(&(from, to)) {
            return None;
        }
        self.hosts.lock().unwrap().get(&to).cloned()
    }
}

/// One node's end of the network.
pub(crate) struct InMemoryTransport {
    pub(crate) node: u64,
    pub(crate) net: Arc<InMemoryNetwork>,
}

fn refused(node: u64, error: docent_raft::GroupError) -> TransportError {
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
        let (net, from, target) = (Arc::clone(&self.net), self.node, target.clone());
        let call = async move {
            let node = target.node;
            let is_starved = kind == RaftMessageKind::Append && net.starved.lock().unwrap().contains(&node);
            match net.route(from, node).filter(|_| !is_starved) {
                Some(host) => {
                    if kind == RaftMessageKind::Append {
                        net.delay_for_bandwidth(node, body.len()).await;
                    }
                    let answer = host.handle_message(group, target.replica, kind, body).await;
                    let answer = answer.map_err(|error| refused(node, error))?;
                    // The way back may have been cut meanwhile.
                    net.route(node, from).map(|_| answer).ok_or(TransportError::TimedOut { node })
                }
                // A dead connection is found by its pings, long before entries are given up.
                None => {
                    tokio::time::sleep(deadline.min(PING_TIMEOUT)).await;
                    Err(TransportError::TimedOut { node })
                }
            }
        };
        call.boxed()
    }

    fn wait_for_peer_exit(&self, target: &RaftMember) -> BoxFuture<'static, ()> {
        let (mut deaths, way) = (self.net.peer_exits.subscribe(), (self.node, target.node));
        let known = deaths.borrow().get(&way).copied();
        async move {
            // The network outlives its nodes.
            deaths.wait_for(|deaths| deaths.get(&way).copied() > known).await.unwrap();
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
        let (net, from, target) = (Arc::clone(&self.net), self.node, target.clone());
        let send = async move {
            let node = target.node;
            let unreachable = TransportError::Unreachable { node, message: "cut".to_owned() };
            let host = net.route(from, node).ok_or(unreachable)?;
            let damage = net.snapshot_faults.lock().unwrap().pop();
            let chunks = match damage {
                None => chunks,
                Some(SnapshotFault::Truncate) => chunks.take(2).boxed(),
                Some(SnapshotFault::FlipBit) => chunks
                    .map_ok(|chunk| {
                        let mut bytes = chunk.to_vec();
                        bytes[0] ^= 1;
                        bytes.into()
                    })
                    .boxed(),
            };
            host.handle_snapshot(group, target.replica, header, chunks).await.map_err(|error| refused(node, error))
        };
        send.boxed()
    }
}
