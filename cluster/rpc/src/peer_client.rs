//! The [`PeerClient`] trait for calls to other members. [`crate::GrpcPeerClient`] implements it, and routing tests use
//! fakes.

use bytes::Bytes;
use docent_proto::internal::ServiceId;
use docent_proto::internal::shard::ShardResponse;
use docent_runtime::Deadline;
use docent_runtime::threads::block_in_place_if;
use docent_types::{Error, NodeId, Result};
use futures::future::BoxFuture;
use futures::stream::BoxStream;

/// Larger responses are decoded off the async threads, because decoding them would delay other requests.
const MAX_INLINE_DECODE_BYTES: usize = 256 << 10;

/// A streamed response body.
pub type ChunkStream = BoxStream<'static, Result<Bytes, Error>>;

/// The response to a bulk read: a short header, followed by raw bytes. Chunk boundaries are not preserved in transit,
/// so the header must describe the layout of the bytes.
pub struct BulkResponse {
    /// The response that precedes the chunks.
    pub header: Bytes,
    pub chunks: ChunkStream,
}

/// Calls other members. It retries nothing except [`PeerClient::read_bulk`], because only the caller knows what is safe
/// to repeat.
///
/// # Errors
/// `Unavailable` means that the request was not executed, `Unknown` that the connection broke after it was sent, and
/// `DeadlineExceeded` that no response arrived in time. Any other kind of error comes from the handler.
///
/// # Example
/// ```
/// use bytes::Bytes;
/// use docent_proto::internal::ServiceId;
/// use docent_rpc::PeerClient;
/// use docent_runtime::Deadline;
/// use docent_types::{NodeId, Result};
/// use std::time::Duration;
///
/// async fn call_shard(client: &dyn PeerClient, node: NodeId, request: Bytes) -> Result<Bytes> {
///     client.call(node, ServiceId::Shard, request, Deadline::after(Duration::from_secs(1))).await
/// }
/// ```
pub trait PeerClient: Send + Sync + 'static {
    /// Sends a request and returns its response.
    fn call(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<Bytes>>;

    /// Sends a request to [`ServiceId::Shard`] and returns its decoded response. A response from this process itself
    /// need not be encoded at all.
    fn call_shard(&self, to: NodeId, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<ShardResponse>> {
        decode_shard_response(self.call(to, ServiceId::Shard, body, deadline))
    }

    /// Sends a request and returns a stream of responses. The deadline applies only to opening the stream, so the
    /// caller must handle a stream that stalls.
    fn fetch(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<ChunkStream>>;

    /// Sends a request whose response is a header followed by raw bytes, which avoids the overhead of gRPC. The
    /// deadline applies only to the header. The request must be idempotent, because it is sent again if a pooled
    /// connection turns out to be closed.
    fn read_bulk(
        &self,
        to: NodeId,
        service: ServiceId,
        body: Bytes,
        deadline: Deadline,
    ) -> BoxFuture<'static, Result<BulkResponse>>;
}

/// Decodes the result of a call to [`ServiceId::Shard`].
pub(crate) fn decode_shard_response(
    call: BoxFuture<'static, Result<Bytes>>,
) -> BoxFuture<'static, Result<ShardResponse>> {
    Box::pin(async move {
        let bytes = call.await?;
        block_in_place_if(bytes.len() > MAX_INLINE_DECODE_BYTES, || ShardResponse::decode(&bytes))
    })
}
