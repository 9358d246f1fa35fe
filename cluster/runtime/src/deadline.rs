//! Request deadlines. Every internal call carries its caller's deadline explicitly, because the transport does not
//! propagate it.

use docent_types::{Error, ErrorKind, Result};
use std::future::Future;
use std::time::Duration;
use tokio::time::Instant;

/// The longest timeout that a caller can set.
const MAX_TIMEOUT: Duration = Duration::from_secs(3_600);

/// The point in time after which the caller no longer waits for a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Deadline(Instant);

impl Deadline {
    /// Returns the deadline that is `timeout` from now. Timeouts are capped at one hour.
    pub fn after(timeout: Duration) -> Deadline {
        Deadline(Instant::now() + timeout.min(MAX_TIMEOUT))
    }

    /// Returns the time left, which is zero once the deadline has passed.
    pub fn remaining(&self) -> Duration {
        self.0.saturating_duration_since(Instant::now())
    }

    /// Returns true if no time is left.
    pub fn has_passed(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Returns the earlier of this deadline and `timeout` from now. Use it to keep one step of a request from using up
    /// all of the request's time.
    #[must_use]
    pub fn at_most(&self, timeout: Duration) -> Deadline {
        Deadline(self.0.min(Instant::now() + timeout))
    }

    /// Runs `future` until it completes or the deadline passes.
    ///
    /// # Errors
    /// Returns the future's own error, or `DeadlineExceeded` with a message that names `operation`.
    pub async fn run_with_timeout<T>(&self, operation: &str, future: impl Future<Output = Result<T>>) -> Result<T> {
        match tokio::time::timeout_at(self.0, future).await {
            Ok(result) => result,
            Err(_) => Err(Error::new(ErrorKind::DeadlineExceeded, format!("{operation} timed out: deadline exceeded"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_timeout_error_names_the_operation() {
        let deadline = Deadline::after(Duration::from_millis(10));
        let error = deadline.run_with_timeout::<()>("the scan", std::future::pending()).await.unwrap_err();
        assert_eq!(error.kind, ErrorKind::DeadlineExceeded);
        assert!(error.message.contains("the scan"));
        assert!(deadline.has_passed());
    }

    #[tokio::test]
    async fn at_most_never_extends_a_deadline() {
        let deadline = Deadline::after(Duration::from_secs(60));
        assert_eq!(deadline.at_most(Duration::from_secs(90)), deadline);
        assert!(deadline.at_most(Duration::from_secs(3)) < deadline);
    }
}
