//! Reports a list that fails for its own very short `deadline_ms` with the status 408 instead of 503 or 504.
//!
//! A healthy cluster often misses a deadline of a few milliseconds. As a server error, that would set off alerts and
//! make load balancers avoid the node, and any caller could cause it. The error's kind stays the same.

use super::HttpState;
use super::error::HttpError;
use axum::http::StatusCode;
use docent_types::{Error, ErrorKind, Result};
use futures::TryFutureExt;
use std::time::Duration;

/// The longest `deadline_ms` that counts as very short. Missing a longer one is the cluster's fault.
const MAX_SHORT_DEADLINE_MS: u32 = 250;

/// Runs `query`, which has the time limit `deadline_ms`, or the node's default if that is 0.
///
/// This is no `async fn`, whose future would hold the large future of the query twice.
pub(super) fn run<T>(
    app: &HttpState,
    deadline_ms: u32,
    query: impl Future<Output = Result<T>>,
) -> impl Future<Output = Result<T, HttpError>> {
    let clock = &app.gateway.inner.clock;
    let started_at = clock.monotonic();
    query.map_err(move |error| to_http_error(error, deadline_ms, clock.monotonic().saturating_sub(started_at)))
}

fn to_http_error(mut error: Error, deadline_ms: u32, elapsed: Duration) -> HttpError {
    let is_short = (1..=MAX_SHORT_DEADLINE_MS).contains(&deadline_ms);
    // Each stage of a query gets a share of the remaining time, so it can time out well before the deadline.
    let has_waited = elapsed >= Duration::from_millis(deadline_ms.into()) / 4;
    let is_timeout = has_waited && matches!(error.kind, ErrorKind::Unavailable | ErrorKind::DeadlineExceeded);
    if !(is_short && is_timeout) {
        return error.into();
    }
    error.message += &format!("; deadline_ms is only {deadline_ms}");
    HttpError::with_status(error, StatusCode::REQUEST_TIMEOUT)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::response::IntoResponse;

    #[test]
    fn only_a_timeout_under_a_very_short_deadline_is_the_callers_fault() {
        for (kind, deadline_ms, elapsed_ms, status) in [
            (ErrorKind::Unavailable, 1, 1, 408),
            (ErrorKind::DeadlineExceeded, 250, 100, 408),
            (ErrorKind::Unavailable, 100, 1, 503),
            (ErrorKind::DeadlineExceeded, 251, 251, 504),
            (ErrorKind::DeadlineExceeded, 0, 2_000, 504),
            (ErrorKind::Internal, 1, 1, 500),
        ] {
            let error = to_http_error(Error::new(kind, "failed"), deadline_ms, Duration::from_millis(elapsed_ms));
            assert_eq!(error.into_response().status(), status, "{kind:?} after {elapsed_ms} of {deadline_ms} ms");
        }
    }
}
