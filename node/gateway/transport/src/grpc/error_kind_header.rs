//! Adds Docent's error-kind header to the errors that tonic generates itself, such as for an oversized message, an
//! unknown method or undecodable bytes.

use crate::origin::is_grpc;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use docent_proto::convert::error::{KIND_KEY, from_status};
use hyper::body::{Frame, SizeHint};
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::{Code, Status};

/// Middleware that derives a missing error kind from the gRPC status code, in both headers and trailers.
pub(crate) async fn add_error_kind(mut response: Response) -> Response {
    if !is_grpc(response.headers()) {
        return response;
    }
    insert_error_kind_if_missing(response.headers_mut());
    response.map(|body| Body::new(ErrorKindTrailerBody(body)))
}

fn insert_error_kind_if_missing(headers: &mut HeaderMap) {
    let code = headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
    if let Some(code) = code.filter(|code| *code != Code::Ok)
        && !headers.contains_key(KIND_KEY)
    {
        let kind = from_status(&Status::new(code, "")).kind;
        headers.insert(KIND_KEY, HeaderValue::from_static(kind.name()));
    }
}

/// A response body that adds the error kind to its trailers.
struct ErrorKindTrailerBody(Body);

impl HttpBody for ErrorKindTrailerBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let mut polled = Pin::new(&mut self.0).poll_frame(context);
        if let Poll::Ready(Some(Ok(frame))) = &mut polled
            && let Some(trailers) = frame.trailers_mut()
        {
            insert_error_kind_if_missing(trailers);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}
