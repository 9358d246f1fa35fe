//! Open-loop request pacing with rate surges. Requests are sent on schedule whether or not earlier ones were answered.

use docent_trial::workload::Workload;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

/// Schedules the requests of one kind, such as reads or writes.
#[derive(Debug)]
pub struct Pace {
    rate: f64,
    next: Mutex<(usize, Instant)>,
    surges: Workload,
    /// The start of the chaos phase, from which surges are timed.
    chaos: OnceLock<Instant>,
    is_over: AtomicBool,
}

/// The longest single sleep, which bounds the delay in stopping.
const SLICE: Duration = Duration::from_millis(20);

impl Pace {
    /// Creates a pacer for `rate` requests per second, multiplied during the workload's surges.
    pub fn new(rate: f64, workload: &Workload) -> Pace {
        let start = Instant::now() + Duration::from_millis(50);
        let next = Mutex::new((0, start));
        Pace { rate, next, surges: workload.clone(), chaos: OnceLock::new(), is_over: AtomicBool::new(false) }
    }

    /// Marks the start of the chaos phase. Later calls have no effect.
    pub fn begin_chaos(&self) {
        let _again = self.chaos.set(Instant::now());
    }

    /// Returns true if the chaos phase has started.
    pub fn is_chaos(&self) -> bool {
        self.chaos.get().is_some()
    }

    /// Stops issuing requests.
    pub fn stop(&self) {
        self.is_over.store(true, Ordering::SeqCst);
    }

    /// Returns true if the pacer has been stopped.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::SeqCst)
    }

    /// Waits until the next request is due and returns its number and scheduled time, or `None` once stopped.
    ///
    /// The caller sleeps while holding the lock, so no worker claims a request that is due far in the future.
    pub fn next(&self) -> Option<(usize, Instant)> {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        loop {
            let (number, due) = *next;
            let ahead = due.saturating_duration_since(Instant::now());
            if self.is_over() {
                return None;
            }
            if !ahead.is_zero() {
                std::thread::sleep(ahead.min(SLICE)); // until it is due: an open loop
                continue;
            }
            let rate = self.rate * self.chaos.get().map_or(1.0, |chaos| self.surges.factor_at(ms_between(*chaos, due)));
            if rate > 0.0 {
                *next = (number + 1, due + Duration::from_secs_f64(1.0 / rate));
                return Some((number, due));
            }
            next.1 = due + SLICE;
        }
    }
}

fn ms_between(from: Instant, to: Instant) -> u64 {
    u64::try_from(to.saturating_duration_since(from).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_trial::workload::Surge;

    #[test]
    fn a_surge_brings_requests_closer_together_and_then_no_more() {
        let surge = Surge { at_ms: 0, for_ms: 100, factor: 10.0 };
        let pace = Pace::new(50.0, &Workload { surges: vec![surge], ..Workload::default() });
        pace.begin_chaos();
        let due: Vec<Instant> = (0..80).filter_map(|_| pace.next()).map(|(_, due)| due).collect();
        let gaps: Vec<u128> = due.windows(2).map(|pair| (pair[1] - pair[0]).as_millis()).collect();
        assert_eq!((gaps.first(), gaps.last()), (Some(&2), Some(&20)));
        pace.stop();
        assert!(pace.next().is_none());
    }
}
