//! A rate limiter that uses the generic cell rate algorithm (ITU-T I.371), which is equivalent to a token bucket.

use docent_api::operations::Operation;
use docent_types::api_key::ApiKeyId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The state of one rate limit. It starts with its whole burst available.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RateLimiter {
    /// The monotonic time at which the whole burst is available again.
    refilled_at: Duration,
}

impl RateLimiter {
    /// Admits one event at the monotonic time `now`, or returns how long to wait until one is admitted.
    ///
    /// It admits `per_second` events per second on average, and up to `burst` at once.
    pub(crate) fn try_acquire(&mut self, now: Duration, per_second: u32, burst: u32) -> Result<(), Duration> {
        let interval = Duration::from_secs(1) / per_second.max(1);
        let refilled_at = self.refilled_at.max(now) + interval;
        let wait = refilled_at.saturating_sub(now + interval * burst);
        if !wait.is_zero() {
            return Err(wait);
        }
        self.refilled_at = refilled_at;
        Ok(())
    }

    /// Returns true if [`RateLimiter::try_acquire`] would admit an event.
    pub(crate) fn would_admit(mut self, now: Duration, per_second: u32, burst: u32) -> bool {
        self.try_acquire(now, per_second, burst).is_ok()
    }

    /// Counts an event that happens in any case. One above the rate empties the bucket, but leaves no debt.
    pub(crate) fn acquire_saturating(&mut self, now: Duration, per_second: u32, burst: u32) {
        let interval = Duration::from_secs(1) / per_second.max(1);
        let refilled_at = self.refilled_at.max(now) + interval;
        self.refilled_at = refilled_at.min(now + interval * burst);
    }

    /// Returns true if the whole burst is available at the monotonic time `now`.
    pub(crate) fn is_refilled(&self, now: Duration) -> bool {
        self.refilled_at <= now
    }
}

/// A limit on requests in which no flood can keep out a restriction, such as the revocation of the flood's key.
///
/// Once the limit is reached, each key has the same allowance again for each restricting operation.
#[derive(Debug, Default)]
pub(crate) struct RequestRateLimiter {
    shared: RateLimiter,
    restrictions: BTreeMap<(Option<ApiKeyId>, &'static str), RateLimiter>,
}

impl RequestRateLimiter {
    /// Admits a request at the monotonic time `now`, in bursts of up to a second, or returns how long to wait.
    pub(crate) fn try_acquire(
        &mut self,
        now: Duration,
        per_second: u32,
        key: Option<ApiKeyId>,
        operation: Option<Operation>,
    ) -> Result<(), Duration> {
        let Err(wait) = self.shared.try_acquire(now, per_second, per_second) else { return Ok(()) };
        let restriction = operation.filter(|operation| operation.permission().is_restriction).ok_or(wait)?;
        self.restrictions.retain(|_, limiter| !limiter.is_refilled(now));
        self.restrictions.entry((key, restriction.name())).or_default().try_acquire(now, per_second, per_second)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_admitted_at_once_and_the_next_event_after_the_returned_wait() {
        let mut limiter = RateLimiter::default();
        let start = Duration::from_secs(100);
        for _ in 0..4 {
            assert_eq!(limiter.try_acquire(start, 10, 4), Ok(()));
        }
        let wait = limiter.try_acquire(start, 10, 4).unwrap_err();
        assert_eq!(wait, Duration::from_millis(100));
        assert_eq!(limiter.try_acquire(start + wait, 10, 4), Ok(()));
        assert!(limiter.try_acquire(start + wait, 10, 4).is_err());
    }

    #[test]
    fn each_restriction_has_a_bounded_share_beyond_the_limit() {
        let mut limiter = RequestRateLimiter::default();
        let admitted =
            [Operation::Recommend, Operation::GetSchema, Operation::SetBlocks, Operation::RevokeKey].map(|operation| {
                (0..9).filter(|_| limiter.try_acquire(Duration::ZERO, 2, None, Some(operation)).is_ok()).count()
            });
        assert_eq!(admitted, [2, 0, 2, 2]);
    }
}
