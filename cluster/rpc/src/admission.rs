//! Admission control for the internal port, which distinguishes cluster members from other callers.
//!
//! A member sends its cluster id in a header, which is checked before any of the body is read, and its connections are
//! never evicted. Other callers, including joining nodes, are limited in concurrency, request size and connection
//! lifetime. The cluster id is not a secret: it keeps out stray traffic, but not an attacker inside the network.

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
/// The maximum number of concurrent calls from non-members.
const MAX_NON_MEMBER_CALLS: usize = 16;
/// The maximum size of a non-member's request. A join request has a few hundred bytes.
pub(crate) const MAX_NON_MEMBER_REQUEST_BYTES: usize = 64 << 10;
/// The maximum lifetime of a connection that never identifies itself as a member's.
const NON_MEMBER_CONNECTION_LIFETIME: Duration = Duration::from_secs(30);

/// Returns the limits on non-member connections to an internal port, scaled to the process's file descriptor limit.
pub fn connection_limits(descriptors: usize) -> listener::ConnectionLimits {
    listener::ConnectionLimits {
        max_client_connections: (descriptors / 16).clamp(16, 256),
        first_request_timeout: NON_MEMBER_CONNECTION_LIFETIME,
        idle_timeout: NON_MEMBER_CONNECTION_LIFETIME,
    }
}

/// Wraps `message` in a request with the cluster id header, once this process knows its cluster.
pub(crate) fn member_request<T>(identity: &ProcessIdentity, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Some(cluster) = identity.cluster()
        && let Ok(header_value) = format!("{:032x}", cluster.0).parse()
    {
        request.metadata_mut().insert(CLUSTER_ID_HEADER, header_value);
    }
    request
}

/// A middleware that applies the limits for non-members before `inner` reads a request's body.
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
        let header = request.headers().get(CLUSTER_ID_HEADER).and_then(|value| value.to_str().ok());
        let caller_cluster = header.and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(ClusterId);
        caller_cluster.is_some() && caller_cluster == self.identity.cluster()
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
            let rejection = Status::unavailable("too many concurrent calls from outside the cluster; retry later");
            return Box::pin(async { Ok(rejection.into_http()) });
        };
        let request =
            request.map(|body| Body::new(LimitedBody { body, remaining_bytes: MAX_NON_MEMBER_REQUEST_BYTES }));
        let call = self.inner.call(request);
        Box::pin(async move {
            let response = call.await;
            drop(permit);
            response
        })
    }
}

/// A request body that fails once it exceeds a size limit.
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
            if length > self.remaining_bytes {
                let message =
                    format!("requests from outside the cluster are limited to {MAX_NON_MEMBER_REQUEST_BYTES} bytes");
                return Poll::Ready(Some(Err(Status::new(Code::PermissionDenied, message))));
            }
            self.remaining_bytes -= length;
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
