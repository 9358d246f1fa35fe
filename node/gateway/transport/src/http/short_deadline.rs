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
    let clock = app.gateway.clock();
    let started_at = clock.monotonic();
    query.map_err(move |error| to_http_error(error, deadline_ms, clock.monotonic().saturating_sub(started_at)))
}

pub fn to_http_error(mut error: Error, deadline_ms: u32, elapsed: Duration) -> HttpError {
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
