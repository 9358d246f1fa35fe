//! Counts every request in `docent_requests_total`, including those that are rejected before they reach an operation.
//!
//! An operation counts itself under its own name. A request that fails earlier, because its path, headers or body
//! cannot be read, is counted here under the method `unparsed`. The path is never a label, because clients choose it
//! freely.

use axum::response::Response;
use docent_gateway::admission::request_count::{UNPARSED_METHOD, count_request, is_request_counted, scope_request};
use docent_proto::convert::error::KIND_KEY;
use docent_types::ErrorKind;

/// Counts a request that reached no operation.
pub(crate) fn count_unparsed(kind: ErrorKind) {
    count_request(UNPARSED_METHOD, kind.name());
}

/// Serves a request, and counts it if it was rejected before an operation counted it.
pub(crate) async fn serve_and_count_rejections(serve: impl Future<Output = Response>) -> Response {
    let counted = async {
        let response = serve.await;
        if !is_request_counted()
            && let Some(kind) = error_kind(&response)
        {
            count_unparsed(kind);
        }
        response
    };
    scope_request(counted).await
}

/// JSON errors carry their kind as an extension of the response, and gRPC errors in a header.
pub(crate) fn error_kind(response: &Response) -> Option<ErrorKind> {
    if let Some(kind) = response.extensions().get::<ErrorKind>() {
        return Some(*kind);
    }
    let name = response.headers().get(KIND_KEY)?.to_str().ok()?;
    Some(ErrorKind::from_name(name))
}
