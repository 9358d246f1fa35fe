//! Tells members from guests. Members name their cluster in a header, before any body, and their connections are never
//! evicted. Other callers, including joining nodes, are guests: limited in concurrency, request size and connection
//! lifetime. The header is not a secret; it keeps out stray traffic, not an attacker inside the network.

use crate::identity::Identity;
use docent_runtime::{Connection, port};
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
pub const CLUSTER_KEY: &str = "docent-cluster";
/// Calls of guests that are handled at once.
const CALLS_MAX: usize = 16;
/// Bytes that a guest may send in one call: a join has a few hundred.
pub(crate) const GUEST_BYTES_MAX: usize = 64 << 10;
/// The maximum lifetime of a connection that never identifies itself as a member's.
const STAY: Duration = Duration::from_secs(30);

/// Guest limits for an internal port, scaled to the process's file descriptor limit.
pub fn limits(descriptors: usize) -> port::Limits {
    port::Limits { guests_max: (descriptors / 16).clamp(16, 256), begin: STAY, idle: STAY }
}

/// `message` from a member: its cluster goes ahead of it.
pub(crate) fn request<T>(identity: &Identity, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    if let Some(cluster) = identity.cluster().and_then(|cluster| format!("{:032x}", cluster.0).parse().ok()) {
        request.metadata_mut().insert(CLUSTER_KEY, cluster);
    }
    request
}

/// Tells members from guests before `inner` reads anything.
#[derive(Clone)]
pub(crate) struct Gate<S> {
    inner: S,
    identity: Arc<Identity>,
    calls: Arc<Semaphore>,
}

impl<S> Gate<S> {
    pub(crate) fn before(inner: S, identity: Arc<Identity>) -> Gate<S> {
        Gate { inner, identity, calls: Arc::new(Semaphore::new(CALLS_MAX)) }
    }

    fn is_member(&self, request: &Request<Body>) -> bool {
        let named = request.headers().get(CLUSTER_KEY).and_then(|value| value.to_str().ok());
        let named = named.and_then(|digits| u128::from_str_radix(digits, 16).ok()).map(ClusterId);
        named.is_some() && named == self.identity.cluster()
    }
}

impl<S> Service<Request<Body>> for Gate<S>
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
            if let Some(connection) = request.extensions().get::<Connection>() {
                connection.admit();
            }
            return Box::pin(self.inner.call(request));
        }
        let Ok(permit) = self.calls.clone().try_acquire_owned() else {
            let refused = Status::unavailable("this member has as many calls of strangers at work as it takes");
            return Box::pin(async { Ok(refused.into_http()) });
        };
        let handled = self.inner.call(request.map(|body| Body::new(Small { body, left: GUEST_BYTES_MAX })));
        Box::pin(async move {
            let response = handled.await;
            drop(permit);
            response
        })
    }
}

/// A body that fails beyond its bytes.
struct Small {
    body: Body,
    left: usize,
}

impl hyper::body::Body for Small {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &polled {
            let length = frame.data_ref().map_or(0, Bytes::len);
            match self.left.checked_sub(length) {
                Some(left) => self.left = left,
                None => {
                    let message = format!("a caller that names no cluster may send {GUEST_BYTES_MAX} bytes");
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
