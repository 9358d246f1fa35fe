//! Tells members from guests. Members name their cluster in a header, before any body, and their connections are never
//! evicted. Other callers, including joining nodes, are guests: limited in concurrency, request size and connection
//! lifetime. The header is not a secret; it keeps out stray traffic, not an attacker inside the network.

use crate::identity::ProcessIdentity;
use docent_runtime::{ConnectionHandle, listener};
use docent_types::ClusterId;
use hyper::body::{Frame, SizeHint};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Bytes, Service};
use tonic::{Code, Status};

/// The header with the caller's cluster id in hexadecimal digits.
pub const CLUSTER_ID_HEADER: &str = "docent-cluster";
/// Calls of guests that are handled at once.
const MAX_NON_MEMBER_CALLS: usize = 16;
/// Bytes that a guest may send in one call: a join has a few hundred.
pub(crate) const MAX_NON_MEMBER_REQUEST_BYTES: usize = 64 << 10;
/// The maximum lifetime of a connection that never identifies itself as a member's.
const NON_MEMBER_CONNECTION_LIFETIME: Duration = Duration::from_secs(30);

/// Guest limits for an internal port, scaled to the process's file descriptor limit.
pub fn connection_limits(descriptors: usize) -> listener::ConnectionLimits {
    listener::ConnectionLimits {
        max_client_connections: (descriptors / 16).clamp(16, 256),
        first_request_timeout: NON_MEMBER_CONNECTION_LIFETIME,
        idle_timeout: NON_MEMBER_CONNECTION_LIFETIME,
    }
}

/// `message` from a member: its cluster goes ahead of it.
pub(crate) fn member_request<T>(identity: &ProcessIdentity, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Some(cluster) = identity.cluster().and_then(|cluster| format!("{:032x}", cluster.0).parse().ok()) {
        request.metadata_mut().insert(CLUSTER_ID_HEADER, cluster);
    }
    request
}

/// Tells members from guests before `inner` reads anything.
#[derive(Clone)]
pub(crate) struct AdmissionService<S> {
    inner: S,
    identity: Arc<ProcessIdentity>,
    non_member_permits: Arc<Semaphore>,
}

impl<S> AdmissionService<S> {
    pub(crate) fn new(inner: S, identity: Arc<ProcessIdentity>) -> AdmissionService<S> {
        AdmissionService { inner, identity, non_member_permits: Arc::new(Semaphore::new(MAX_NON_MEMBER_CALLS)) }
    }

    fn is_member(&self, request: &Request<Body>) -> bool {
        let named = request.headers().get(CLUSTER_ID_HEADER).and_then(|value| value.to_str().ok());
        let named = named.and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(ClusterId);
        named.is_some() && named == self.identity.cluster()
    }
}

impl<S> Service<Request<Body>> for AdmissionService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if self.is_member(&request) {
            if let Some(connection) = request.extensions().get::<ConnectionHandle>() {
                connection.mark_as_member();
            }
            return Box::pin(self.inner.call(request));
        }
        let Ok(permit) = self.non_member_permits.clone().try_acquire_owned() else {
            let refused = Status::unavailable("this member has as many calls of strangers at work as it takes");
            return Box::pin(async { Ok(refused.into_http()) });
        };
        let handled = self
            .inner
            .call(request.map(|body| Body::new(LimitedBody { body, remaining_bytes: MAX_NON_MEMBER_REQUEST_BYTES })));
        Box::pin(async move {
            let response = handled.await;
            drop(permit);
            response
        })
    }
}

/// A body that fails beyond its bytes.
struct LimitedBody {
    body: Body,
    remaining_bytes: usize,
}

impl hyper::body::Body for LimitedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            let length = frame.data_ref().map_or(0, Bytes::len);
            match self.remaining_bytes.checked_sub(length) {
                Some(left) => self.remaining_bytes = left,
                None => {
                    let message =
                        format!("a caller that names no cluster may send {MAX_NON_MEMBER_REQUEST_BYTES} bytes");
                    return Poll::Ready(Some(Err(Status::new(Code::PermissionDenied, message))));
                }
            }
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
