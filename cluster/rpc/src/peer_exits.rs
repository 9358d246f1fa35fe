//! Notices that the process of another member has ended: the kernel closes its connections at once, and refuses new ones.
//!
//! One stream without frames stays open to each member that somebody asks about. Only when it has ended *and* the port refuses a connection is
//! that told. What hangs or vanished neither closes nor refuses anything, and a process that listens again was restarted: both are for timers.

use crate::admission;
use crate::grpc_client::{GrpcPeerClient, TrafficClass, client};
use docent_raft::RaftMember;
use docent_runtime::{OnExit, Supervisor};
use docent_types::NodeId;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;

/// First and longest pause between two looks at a port. The kernel may take connections for a dying process for some milliseconds.
const PROBE_BACKOFF: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(256));

/// Ends of processes, counted by node. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct PeerExitDetector {
    exit_counts: Arc<Mutex<BTreeMap<u64, watch::Sender<u64>>>>,
}

impl PeerExitDetector {
    /// Changes when the process of a member ends from now on.
    pub(crate) fn subscribe(
        &self,
        target: &RaftMember,
        peers: &GrpcPeerClient,
        supervisor: &Supervisor,
    ) -> watch::Receiver<u64> {
        let mut nodes = self.exit_counts.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(deaths) = nodes.get(&target.node) {
            return deaths.subscribe();
        }
        let (sender, receiver) = watch::channel(0);
        nodes.insert(target.node, sender.clone());
        let watch = self.clone().monitor_peer(target.clone(), peers.clone(), sender);
        supervisor.spawn_cancellable("death watch", OnExit::Log, watch);
        receiver
    }

    async fn monitor_peer(
        self,
        target: RaftMember,
        peers: GrpcPeerClient,
        deaths: watch::Sender<u64>,
    ) -> docent_types::Result<()> {
        let (mut was_connected, mut pause) = (false, PROBE_BACKOFF.0);
        while self.retain_if_subscribed(target.node, &deaths) {
            if wait_for_disconnect(&peers, &target).await {
                (was_connected, pause) = (true, PROBE_BACKOFF.0);
            }
            if was_connected && peers.is_connection_refused(NodeId(target.node), &target.addr).await {
                tracing::debug!(node = target.node, "its process has ended");
                metrics::counter!("docent_rpc_peer_exits_total").increment(1);
                deaths.send_modify(|count| *count += 1);
                was_connected = false;
            }
            tokio::time::sleep(pause).await; // between looks at another process
            pause = (pause * 2).min(PROBE_BACKOFF.1);
        }
        Ok(())
    }

    /// Forgets a member that nobody asks about.
    fn retain_if_subscribed(&self, node: u64, deaths: &watch::Sender<u64>) -> bool {
        let mut nodes = self.exit_counts.lock().unwrap_or_else(PoisonError::into_inner);
        let is_wanted = deaths.receiver_count() > 0;
        if !is_wanted {
            nodes.remove(&node);
        }
        is_wanted
    }
}

/// Connects and returns when that connection has ended; whether there was one.
async fn wait_for_disconnect(peers: &GrpcPeerClient, target: &RaftMember) -> bool {
    let Ok(channel) = peers.channel_to(NodeId(target.node), Some(&target.addr), TrafficClass::Raft) else {
        return false;
    };
    // As long as the sender lives, the stream has not ended on this side.
    let (_sender, silence) = mpsc::channel(1);
    let Ok(answer) =
        client(channel).raft(admission::member_request(peers.identity(), ReceiverStream::new(silence))).await
    else {
        return false;
    };
    let mut stream = answer.into_inner();
    while let Ok(Some(_)) = stream.message().await {}
    true
}
