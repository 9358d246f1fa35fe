//! Counts requests in `docent_requests_total`, and lets the transport find those that no operation has counted.

use docent_types::{Error, ErrorKind};
use std::cell::Cell;

pub const UNPARSED_METHOD: &str = "unparsed";

tokio::task_local! {
    /// Whether the request that this task is serving has been counted.
    static IS_COUNTED: Cell<bool>;
}

/// Counts a request of an operation. `code` is `ok` or the name of an error's kind.
pub fn count_request(method: &'static str, code: &'static str) {
    metrics::counter!("docent_requests_total", "method" => method, "code" => code).increment(1);
    // Calls that the node makes itself run outside any client request, so the task-local may be unset.
    let _outside_of_request = IS_COUNTED.try_with(|is_counted| is_counted.set(true));
}

/// Serves a client's request, within which [`is_request_counted`] can be asked.
pub fn scope_request<F: Future>(serve: F) -> impl Future<Output = F::Output> {
    IS_COUNTED.scope(Cell::new(false), serve)
}

/// Returns whether the request that this task is serving has been counted.
pub fn is_request_counted() -> bool {
    IS_COUNTED.try_with(Cell::get).unwrap_or(false)
}

/// Returns the label `code` of a failed request. A collection at its own limit is no failure of the cluster, and must
/// not raise the alert for those.
pub fn metric_code(error: &Error) -> &'static str {
    match (error.kind, error.field.as_deref()) {
        (ErrorKind::Overloaded, Some("requests_per_second" | "stored_bytes")) => "collection_limit",
        (kind, _) => kind.name(),
    }
}
