//! Lets a node get newer cluster metadata from the other nodes while no coordinator serves it.
//!
//! A node that has missed changes would otherwise accept revoked keys, and leave those changes out of its backups,
//! until the coordinators return.

use crate::membership::coordinators::{RemoteCoordinators, apply_metadata_update};
use bytes::Bytes;
use docent_meta::LocalMetaStore;
use docent_proto::internal::ServiceId;
use docent_proto::internal::metadata_stream::{MetadataAssembler, encode_changes};
use docent_rpc::peer_client::ChunkStream;
use docent_rpc::{GrpcPeerClient, PeerClient, RpcHandler};
use docent_runtime::Deadline;
use docent_types::codec;
use docent_types::metadata::{ClusterMetadata, MetadataPosition};
use docent_types::placement::NodeState;
use docent_types::{ErrorKind, NodeId, Result};
use futures::StreamExt;
use futures::future::{BoxFuture, join_all};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// This is about as long as a node without coordinators goes on accepting a revoked key.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Responds to a [`MetadataPosition`] with this node's metadata if that is newer, and otherwise with no chunk.
pub(crate) struct PeerMetadataService(pub(crate) watch::Receiver<Arc<ClusterMetadata>>);

impl RpcHandler for PeerMetadataService {
    fn fetch(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        let metadata = self.0.borrow().clone();
        Box::pin(async move {
            let position: MetadataPosition = codec::decode("a metadata position", &body)?;
            let is_newer = metadata.index > position.index && metadata.supersedes(position);
            if !is_newer {
                return Ok(futures::stream::empty().boxed());
            }
            Ok(futures::stream::iter(encode_changes(None, &metadata)).map(Ok).boxed())
        })
    }
}

/// Asks the other nodes for newer metadata, and applies it like an update from the coordinators.
pub(crate) struct PeerMetadataPoller {
    pub(crate) peers: GrpcPeerClient,
    pub(crate) coordinators: RemoteCoordinators,
    pub(crate) meta_store: LocalMetaStore,
    pub(crate) publisher: watch::Sender<Arc<ClusterMetadata>>,
}

impl PeerMetadataPoller {
    /// Polls whenever this node's heartbeats fail. It returns only with an error of [`Self::poll`].
    pub(crate) async fn run(&self) -> Result<()> {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.coordinators.has_last_heartbeat_failed() {
                self.poll().await?;
            }
        }
    }

    /// Asks each node once.
    ///
    /// # Errors
    /// `Unsupported` if the cluster has a newer format than this binary.
    pub(crate) async fn poll(&self) -> Result<()> {
        let current = self.publisher.borrow().clone();
        let mut calls = Vec::new();
        for node in current.nodes.values() {
            if node.state != NodeState::Removed && Some(node.id) != self.peers.identity().node() {
                calls.push(self.fetch_newer(node.id, &current));
            }
        }
        let responses = join_all(calls).await;
        for response in responses.into_iter().flatten() {
            let applied = response.and_then(|received| {
                apply_metadata_update(&self.coordinators, &self.meta_store, &self.publisher, received)
            });
            match applied {
                Err(error) if error.kind == ErrorKind::Unsupported => return Err(error),
                Err(error) => tracing::warn!(%error, "cannot use another node's cluster metadata"),
                Ok(()) => {}
            }
        }
        Ok(())
    }

    /// Returns a node's metadata, or the error of decoding it. Returns `None` if it has none newer or does not respond.
    async fn fetch_newer(&self, node: NodeId, current: &ClusterMetadata) -> Option<Result<ClusterMetadata>> {
        let body = codec::encode(&current.position());
        let deadline = Deadline::after(REQUEST_TIMEOUT);
        let mut chunks = self.peers.fetch(node, ServiceId::MetadataWatch, body, deadline).await.ok()?;
        let mut assembler = MetadataAssembler::default();
        while let Ok(Some(Ok(chunk))) = tokio::time::timeout(REQUEST_TIMEOUT, chunks.next()).await {
            if let Some(received) = assembler.push(&chunk, current).transpose() {
                return Some(received);
            }
        }
        None
    }
}
