//! Runs hyper's server on one connection. The socket and the handler are boxed, so that the server is compiled once for
//! plaintext, TLS and in-process connections.

use axum::BoxError;
use axum::http::Request;
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use std::convert::Infallible;
use tokio::io::{AsyncRead, AsyncWrite};

/// The bytes to and from a client.
pub(crate) trait ClientStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ClientStream for T {}

/// Responds to the requests of a connection.
pub(crate) struct RequestService(Box<dyn Fn(Request<Incoming>) -> PendingResponse + Send + Sync>);

type PendingResponse = BoxFuture<'static, Result<Response, Infallible>>;

impl RequestService {
    pub(crate) fn new<F>(respond: impl Fn(Request<Incoming>) -> F + Send + Sync + 'static) -> RequestService
    where
        F: Future<Output = Response> + Send + 'static,
    {
        RequestService(Box::new(move |request| respond(request).map(Ok).boxed()))
    }
}

impl hyper::service::Service<Request<Incoming>> for RequestService {
    type Response = Response;
    type Error = Infallible;
    type Future = PendingResponse;

    fn call(&self, request: Request<Incoming>) -> PendingResponse {
        (self.0)(request)
    }
}

/// Serves a connection until the client closes it. After `shutdown`, only the requests in flight are completed.
pub(crate) fn serve<'a>(
    http: &'a Builder<TokioExecutor>,
    stream: Box<dyn ClientStream>,
    service: RequestService,
    shutdown: BoxFuture<'a, ()>,
) -> BoxFuture<'a, Result<(), BoxError>> {
    Box::pin(async move {
        let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(stream), service));
        tokio::select! {
            result = connection.as_mut() => result,
            () = shutdown => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    })
}
