//! The [`RpcHandler`] trait, which each internal service implements.

use crate::peer_client::{BulkResponse, ChunkStream, decode_shard_response};
use bytes::Bytes;
use docent_proto::internal::shard::ShardResponse;
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, NodeId, Result};
use futures::future::BoxFuture;

/// Returns the error for a request that only a member may make.
pub fn certificate_needed_error() -> Error {
    Error::new(ErrorKind::Unauthenticated, "this request needs a member certificate")
}

/// The origin of a request, as the TLS handshake has established it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The member that its certificate names.
    Member(NodeId),
    /// A process that has shown no certificate, such as a joining node.
    Anonymous,
}

/// Handles the requests of one internal service. The server has already checked the caller's certificate and format
/// version and the request's size.
///
/// Implement the methods that the service needs. The others fail with `Unsupported`.
///
/// ```
/// use bytes::Bytes;
/// use docent_rpc::RpcHandler;
/// use docent_runtime::Deadline;
/// use futures::future::BoxFuture;
///
/// struct Echo;
///
/// impl RpcHandler for Echo {
///     fn call(&self, body: Bytes, _deadline: Deadline) -> BoxFuture<'static, docent_types::Result<Bytes>> {
///         Box::pin(async move { Ok(body) })
///     }
/// }
/// ```
pub trait RpcHandler: Send + Sync + 'static {
    /// Handles a request that has a single response.
    fn call(&self, _body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        Box::pin(async { Err(Error::new(ErrorKind::Unsupported, "this service does not support unary calls")) })
    }

    /// Handles a request that has a single response and has arrived over the network. By default, it passes those of
    /// members to [`RpcHandler::call`] and refuses all others.
    fn call_from(&self, caller: Caller, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<Bytes>> {
        match caller {
            Caller::Member(_) => self.call(body, deadline),
            Caller::Anonymous => Box::pin(async { Err(certificate_needed_error()) }),
        }
    }

    /// Handles a request to a shard from this process itself. The shard service implements it so that its response is
    /// not encoded and decoded again.
    fn call_shard(&self, body: Bytes, deadline: Deadline) -> BoxFuture<'static, Result<ShardResponse>> {
        decode_shard_response(self.call(body, deadline))
    }

    /// Handles a request whose response is a stream of chunks of at most 1 MiB each.
    fn fetch(&self, _body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        Box::pin(async { Err(Error::new(ErrorKind::Unsupported, "this service does not support streaming calls")) })
    }

    /// Handles a bulk read, whose response is a header followed by raw bytes in chunks of at most 512 KiB.
    fn read_bulk(&self, _body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<BulkResponse>> {
        Box::pin(async { Err(Error::new(ErrorKind::Unsupported, "this service does not support bulk reads")) })
    }
}
