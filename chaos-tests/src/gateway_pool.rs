//! Tracks which nodes clients may currently use, as a load balancer in front of the cluster would.

use crate::client::{MAX_IDLE_CONNECTIONS, NodeClient};
use crate::credentials;
use crate::grpc::BlockingClient;
use anyhow::{Context, Result};
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The default client timeout, which is longer than any deadline of a node.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A client's handle to one node. A restarted node gets a new handle.
#[derive(Debug)]
pub struct GatewayHandle {
    /// Zero-based node index.
    pub index: usize,
    /// The address of the node's query port.
    pub addr: String,
    /// An HTTP client whose connections all belong to this run of the node's process.
    pub client: NodeClient,
    /// A gRPC client for this node alone.
    pub grpc: BlockingClient,
    is_marked_down: AtomicBool,
}

impl GatewayHandle {
    /// Returns true once the test has started to stop this node. From then on, requests through it are allowed to fail.
    pub fn is_marked_down(&self) -> bool {
        self.is_marked_down.load(Ordering::SeqCst)
    }
}

/// The set of nodes that clients may send requests to.
#[derive(Debug)]
pub struct GatewayPool {
    nodes: RwLock<Vec<Option<Arc<GatewayHandle>>>>,
    timeout: Duration,
    max_idle_connections: usize,
}

impl GatewayPool {
    /// Creates a pool of the given addresses with the default timeout.
    pub fn new(addrs: &[String]) -> GatewayPool {
        GatewayPool::with_timeout(addrs, TIMEOUT)
    }

    /// Creates a pool of the given addresses whose clients time out after `timeout`.
    pub fn with_timeout(addrs: &[String], timeout: Duration) -> GatewayPool {
        GatewayPool::with_limits(addrs, timeout, MAX_IDLE_CONNECTIONS)
    }

    /// Creates a pool that keeps at most `count` idle HTTP connections to each node.
    pub fn with_max_idle_connections(addrs: &[String], count: usize) -> GatewayPool {
        GatewayPool::with_limits(addrs, TIMEOUT, count)
    }

    fn with_limits(addrs: &[String], timeout: Duration, max_idle_connections: usize) -> GatewayPool {
        let pool = GatewayPool { nodes: RwLock::default(), timeout, max_idle_connections };
        for addr in addrs {
            pool.add(addr);
        }
        pool
    }

    /// Returns the alive node at index `number`, modulo the number of alive nodes.
    ///
    /// # Errors
    /// Fails if no node is alive.
    pub fn pick(&self, number: usize) -> Result<Arc<GatewayHandle>> {
        let alive = self.alive();
        alive.get(number % alive.len().max(1)).cloned().context("no node is alive")
    }

    /// Returns all nodes that are not marked down.
    pub fn alive(&self) -> Vec<Arc<GatewayHandle>> {
        self.nodes.read().iter().flatten().cloned().collect()
    }

    /// Stops routing requests to a node. Requests that are already in flight may fail.
    pub fn mark_down(&self, index: usize) {
        let mut nodes = self.nodes.write();
        if let Some(gateway) = nodes.get_mut(index).and_then(Option::take) {
            gateway.is_marked_down.store(true, Ordering::SeqCst);
        }
    }

    /// Adds a node to the pool.
    pub fn add(&self, addr: &str) {
        let mut nodes = self.nodes.write();
        let index = nodes.len();
        nodes.push(Some(new_handle(index, addr, self.timeout, self.max_idle_connections)));
    }

    /// Resumes routing requests to a node, using new connections.
    pub fn mark_up(&self, index: usize, addr: &str) {
        let mut nodes = self.nodes.write();
        if let Some(node) = nodes.get_mut(index) {
            *node = Some(new_handle(index, addr, self.timeout, self.max_idle_connections));
        }
    }
}

fn new_handle(index: usize, addr: &str, timeout: Duration, max_idle_connections: usize) -> Arc<GatewayHandle> {
    let client = NodeClient::with_limits(addr, &credentials::for_address(addr), timeout, max_idle_connections);
    let grpc = BlockingClient::new(&[addr.to_owned()], timeout);
    Arc::new(GatewayHandle { index, addr: addr.to_owned(), client, grpc, is_marked_down: AtomicBool::new(false) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_marked_down_gets_no_requests_and_returns_with_a_new_handle() {
        let addrs: Vec<String> = (0..3).map(|i| format!("127.0.0.1:{i}")).collect();
        let gateways = GatewayPool::new(&addrs);
        let before = gateways.pick(1).unwrap();
        gateways.mark_down(1);
        assert!(before.is_marked_down());
        assert!((0..10).all(|number| gateways.pick(number).unwrap().index != 1));
        gateways.mark_up(1, &addrs[1]);
        let after = gateways.pick(1).unwrap();
        assert_eq!((after.index, after.is_marked_down()), (1, false));
        (0..3).for_each(|index| gateways.mark_down(index));
        assert!(gateways.pick(0).is_err());
    }
}
