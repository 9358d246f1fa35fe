//! Counts every request in `docent_requests_total`, including those that are rejected before they reach an operation.
//!
//! An operation counts itself under its own name. A request that fails earlier, because its path, headers or body
//! cannot be read, is counted here under the method `unparsed`. The path is never a label, because clients choose it
//! freely.

use axum::response::Response;
use docent_proto::convert::error::KIND_KEY;
use docent_types::ErrorKind;
use std::cell::Cell;

pub(crate) const UNPARSED_METHOD: &str = "unparsed";

tokio::task_local! {
    /// Whether the request that this task is serving has been counted.
    static IS_COUNTED: Cell<bool>;
}

/// Counts a request of an operation. `code` is `ok` or the name of an error's kind.
pub(crate) fn count_request(method: &'static str, code: &'static str) {
    metrics::counter!("docent_requests_total", "method" => method, "code" => code).increment(1);
    // Calls that the node makes itself run outside any client request, so the task-local may be unset.
    let _outside_of_request = IS_COUNTED.try_with(|is_counted| is_counted.set(true));
}

/// Counts a request that reached no operation.
pub(crate) fn count_unparsed(kind: ErrorKind) {
    count_request(UNPARSED_METHOD, kind.name());
}

/// Serves a request, and counts it if it was rejected before an operation counted it.
pub(crate) async fn serve_and_count_rejections(serve: impl Future<Output = Response>) -> Response {
    let counted = async {
        let response = serve.await;
        if !IS_COUNTED.with(Cell::get)
            && let Some(kind) = error_kind(&response)
        {
            count_unparsed(kind);
        }
        response
    };
    IS_COUNTED.scope(Cell::new(false), counted).await
}

/// JSON errors carry their kind as an extension of the response, and gRPC errors in a header.
pub(crate) fn error_kind(response: &Response) -> Option<ErrorKind> {
    if let Some(kind) = response.extensions().get::<ErrorKind>() {
        return Some(*kind);
    }
    let name = response.headers().get(KIND_KEY)?.to_str().ok()?;
    Some(ErrorKind::from_name(name))
}
