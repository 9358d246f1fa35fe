//! Admission control for the internal port, which distinguishes cluster members from other callers.
//!
//! A member has shown its certificate in the TLS handshake, and its connections are never evicted. Other callers, such
//! as joining nodes, can only make unary calls, and are limited in concurrency, request size and connection lifetime.

use crate::handler::Caller;
use docent_runtime::listener;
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

/// The only gRPC method that non-members may call.
const NON_MEMBER_METHOD: &str = "/docent.internal.Internal/Call";
/// The maximum number of concurrent calls from non-members.
const MAX_NON_MEMBER_CALLS: usize = 16;
/// The maximum size of a non-member's request. A join request has a few hundred bytes.
const MAX_NON_MEMBER_REQUEST_BYTES: usize = 64 << 10;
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

/// A middleware that applies the limits for non-members before `inner` reads a request's body.
#[derive(Clone)]
pub(crate) struct AdmissionService<S> {
    inner: S,
    non_member_permits: Arc<Semaphore>,
}

impl<S> AdmissionService<S> {
    pub(crate) fn new(inner: S) -> AdmissionService<S> {
        AdmissionService { inner, non_member_permits: Arc::new(Semaphore::new(MAX_NON_MEMBER_CALLS)) }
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
        if let Some(Caller::Member(_)) = request.extensions().get::<Caller>() {
            return Box::pin(self.inner.call(request));
        }
        if request.uri().path() != NON_MEMBER_METHOD {
            let rejection = Status::unauthenticated("this method needs a member certificate");
            return Box::pin(async { Ok(rejection.into_http()) });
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
