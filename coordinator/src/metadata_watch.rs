//! Streams the cluster metadata to a watcher: the current version first, then newer ones, and never an older one.

use bytes::Bytes;
use docent_proto::internal::coordinator::WatchRequest;
use docent_proto::internal::metadata_stream::encode_changes;
use docent_rpc::peer_client::ChunkStream;
use docent_runtime::Deadline;
use docent_types::metadata::ClusterMetadata;
use docent_types::{Result, codec};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use tokio::sync::watch;

/// Serves `ServiceId::MetadataWatch` from this coordinator's applied state, so it needs no leader and no quorum.
#[derive(Clone, Debug)]
pub struct MetadataWatchHandler {
    metadata: watch::Receiver<Arc<ClusterMetadata>>,
}

impl MetadataWatchHandler {
    /// Creates a handler that streams the values of `metadata`.
    pub fn new(metadata: watch::Receiver<Arc<ClusterMetadata>>) -> MetadataWatchHandler {
        MetadataWatchHandler { metadata }
    }
}

impl docent_rpc::RpcHandler for MetadataWatchHandler {
    fn fetch(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        let metadata = self.metadata.clone();
        async move {
            let WatchRequest { after_index } = codec::decode("a metadata watch", &body)?;
            metrics::counter!("docent_coordinator_watches_total").increment(1);
            Ok(metadata_stream(metadata, after_index))
        }
        .boxed()
    }
}

/// Streams the metadata from index `after_index` on, waiting first if this coordinator is behind the watcher.
///
/// The version that the watcher already has is sent too, so that it knows the stream works. A slow reader skips
/// intermediate versions. After the first version, only what has changed is sent.
fn metadata_stream(metadata: watch::Receiver<Arc<ClusterMetadata>>, after_index: u64) -> ChunkStream {
    let stream = futures::stream::unfold((metadata, None), move |(mut metadata, sent)| async move {
        let sent: Option<Arc<ClusterMetadata>> = sent;
        let min_index = sent.as_ref().map_or(after_index, |sent| sent.index + 1);
        let next = metadata.wait_for(|metadata| metadata.index >= min_index).await.map(|metadata| (*metadata).clone());
        // The sender is dropped only at shutdown.
        let next = next.ok()?;
        let chunks = encode_changes(sent.as_deref(), &next);
        Some((futures::stream::iter(chunks), (metadata, Some(next))))
    });
    stream.flatten().map(Ok).boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_proto::internal::metadata_stream::MetadataChunk;

    fn metadata_at(index: u64) -> Arc<ClusterMetadata> {
        Arc::new(ClusterMetadata { index, ..ClusterMetadata::default() })
    }

    async fn next(chunks: &mut ChunkStream) -> Option<u64> {
        loop {
            let chunk = chunks.next().await?.unwrap();
            if let MetadataChunk::End { index, .. } = codec::decode("a chunk", &chunk).unwrap() {
                return Some(index);
            }
        }
    }

    #[tokio::test]
    async fn a_watch_starts_with_the_current_metadata_and_never_goes_back() {
        let (sender, receiver) = watch::channel(metadata_at(5));
        let mut chunks = metadata_stream(receiver, 5);
        assert_eq!(next(&mut chunks).await, Some(5));
        sender.send_replace(metadata_at(6));
        sender.send_replace(metadata_at(9));
        assert_eq!(next(&mut chunks).await, Some(9), "the watch should skip superseded versions");
        drop(sender);
        assert_eq!(next(&mut chunks).await, None);
    }

    #[tokio::test]
    async fn a_coordinator_that_lags_behind_its_watcher_waits() {
        let (sender, receiver) = watch::channel(metadata_at(3));
        let mut chunks = metadata_stream(receiver, 5);
        assert!(next(&mut chunks).now_or_never().is_none());
        sender.send_replace(metadata_at(4));
        assert!(next(&mut chunks).now_or_never().is_none());
        sender.send_replace(metadata_at(6));
        assert_eq!(next(&mut chunks).await, Some(6));
    }
}
