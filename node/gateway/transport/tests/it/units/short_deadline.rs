//! Tests the status of a list that misses its deadline.

use axum::response::IntoResponse;
use docent_transport::http::short_deadline::to_http_error;
use docent_types::{Error, ErrorKind};
use std::time::Duration;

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
