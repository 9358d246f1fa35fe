//! Detects that another member's process has exited, using the fact that its kernel then closes its connections
//! immediately and refuses new ones.
//!
//! The detector keeps one idle stream open to each watched member. It reports an exit only if that stream has ended
//! *and* the member's port refuses a connection. A hung process, an unreachable machine and a process that has already
//! restarted are not detected, and are left to Raft's election timeout.

use crate::grpc_client::{GrpcPeerClient, TrafficClass, client};
use docent_raft::RaftMember;
use docent_runtime::{OnExit, Supervisor};
use docent_types::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

/// The first pause between two probes of a port. Probing must be repeated, because the kernel can still accept
/// connections for a dying process for a few milliseconds.
const MIN_PROBE_BACKOFF: Duration = Duration::from_millis(2);
const MAX_PROBE_BACKOFF: Duration = Duration::from_millis(256);

/// Counts the process exits of each watched node. Clones share their state.
#[derive(Clone, Default)]
pub(crate) struct PeerExitDetector {
    exit_counts: Arc<Mutex<BTreeMap<u64, watch::Sender<u64>>>>,
}

impl PeerExitDetector {
    /// Returns a receiver that changes whenever the member's process exits. The first subscriber starts the monitoring
    /// task.
    pub(crate) fn subscribe(
        &self,
        target: &RaftMember,
        peers: &GrpcPeerClient,
        supervisor: &Supervisor,
    ) -> watch::Receiver<u64> {
        let mut exit_counts = self.exit_counts.lock();
        if let Some(exit_count) = exit_counts.get(&target.node) {
            return exit_count.subscribe();
        }

        let (sender, receiver) = watch::channel(0);
        exit_counts.insert(target.node, sender.clone());
        let monitor = self.clone().monitor_peer(target.clone(), peers.clone(), sender);
        supervisor.spawn_cancellable("peer exit monitor", OnExit::Log, monitor);
        receiver
    }

    /// Increments `exit_count` each time the member's process exits, for as long as there are subscribers.
    async fn monitor_peer(
        self,
        target: RaftMember,
        peers: GrpcPeerClient,
        exit_count: watch::Sender<u64>,
    ) -> docent_types::Result<()> {
        let mut was_connected = false;
        let mut backoff = MIN_PROBE_BACKOFF;
        while self.retain_if_subscribed(target.node, &exit_count) {
            if wait_for_disconnect(&peers, &target).await {
                was_connected = true;
                backoff = MIN_PROBE_BACKOFF;
            }
            if was_connected && peers.is_connection_refused(NodeId(target.node), &target.addr).await {
                tracing::debug!(node = target.node, "a peer's process has exited");
                metrics::counter!("docent_rpc_peer_exits_total").increment(1);
                exit_count.send_modify(|count| *count += 1);
                was_connected = false;
            }
            tokio::time::sleep(backoff).await; // Between two probes of another process.
            backoff = (backoff * 2).min(MAX_PROBE_BACKOFF);
        }
        Ok(())
    }

    /// Returns true if the node still has subscribers, and otherwise stops tracking it.
    fn retain_if_subscribed(&self, node: u64, exit_count: &watch::Sender<u64>) -> bool {
        let mut exit_counts = self.exit_counts.lock();
        let has_subscribers = exit_count.receiver_count() > 0;
        if !has_subscribers {
            exit_counts.remove(&node);
        }
        has_subscribers
    }
}

/// Opens an idle stream to the member and returns true when it ends. Returns false if it cannot be opened.
async fn wait_for_disconnect(peers: &GrpcPeerClient, target: &RaftMember) -> bool {
    let Ok(channel) = peers.channel_to(NodeId(target.node), Some(&target.addr), TrafficClass::Raft) else {
        return false;
    };
    // The unused sender keeps this side of the stream open.
    let (_sender, no_frames) = mpsc::channel(1);
    let Ok(response) = client(channel).raft(ReceiverStream::new(no_frames)).await else { return false };

    let mut stream = response.into_inner();
    while let Ok(Some(_)) = stream.message().await {}
    true
}
