//! The [`RpcHandler`] trait, which each internal service implements.

use crate::peer_client::{BulkResponse, ChunkStream};
use bytes::Bytes;
use docent_runtime::Deadline;
use docent_types::{Error, ErrorKind, Result};
use futures::future::BoxFuture;

/// Handles the requests of one internal service. The server has already checked the caller's cluster id and format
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

    /// Handles a request whose response is a stream of chunks of at most 1 MiB each.
    fn fetch(&self, _body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<ChunkStream>> {
        Box::pin(async { Err(Error::new(ErrorKind::Unsupported, "this service does not support streaming calls")) })
    }

    /// Handles a bulk read, whose response is a header followed by raw bytes in chunks of at most 512 KiB.
    fn read_bulk(&self, _body: Bytes, _deadline: Deadline) -> BoxFuture<'static, Result<BulkResponse>> {
        Box::pin(async { Err(Error::new(ErrorKind::Unsupported, "this service does not support bulk reads")) })
    }
}
