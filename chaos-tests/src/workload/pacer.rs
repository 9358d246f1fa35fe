//! Open-loop request pacing with rate surges. Requests are sent on schedule whether or not earlier ones were answered.

use docent_checker::workload::Workload;
use parking_lot::Mutex;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Schedules the requests of one kind, such as reads or writes.
#[derive(Debug)]
pub struct RequestPacer {
    rate: f64,
    /// The number and time of the next request. The schedule starts when the first one is asked for. Otherwise the
    /// requests for the time in which the cluster was prepared would all be sent at once, each on a new connection.
    next: Mutex<Option<(usize, Instant)>>,
    surges: Workload,
    /// The start of the chaos phase, from which surges are timed.
    chaos_started_at: OnceLock<Instant>,
    is_stopped: AtomicBool,
}

/// The time before the first request, in which the client threads start.
const START_DELAY: Duration = Duration::from_millis(50);
/// The longest single sleep, which bounds the delay in stopping.
const MAX_SLEEP: Duration = Duration::from_millis(20);

impl RequestPacer {
    /// Creates a pacer for `rate` requests per second, multiplied during the workload's surges.
    pub fn new(rate: f64, workload: &Workload) -> RequestPacer {
        RequestPacer {
            rate,
            next: Mutex::new(None),
            surges: workload.clone(),
            chaos_started_at: OnceLock::new(),
            is_stopped: AtomicBool::new(false),
        }
    }

    /// Marks the start of the chaos phase. Later calls have no effect.
    pub fn start_chaos(&self) {
        let _already_started = self.chaos_started_at.set(Instant::now());
    }

    /// Returns true if the chaos phase has started.
    pub fn has_chaos_started(&self) -> bool {
        self.chaos_started_at.get().is_some()
    }

    /// Stops issuing requests.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::SeqCst);
    }

    /// Returns true if the pacer has been stopped.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::SeqCst)
    }

    /// Waits until the next request is due and returns its number and scheduled time, or `None` once stopped.
    ///
    /// The caller sleeps while holding the lock, so no worker claims a request that is due far in the future.
    pub fn wait_for_next(&self) -> Option<(usize, Instant)> {
        let mut schedule = self.next.lock();
        let next = schedule.get_or_insert_with(|| (0, Instant::now() + START_DELAY));
        loop {
            let (number, due) = *next;
            let time_until_due = due.saturating_duration_since(Instant::now());
            if self.is_stopped() {
                return None;
            }
            if !time_until_due.is_zero() {
                std::thread::sleep(time_until_due.min(MAX_SLEEP));
                continue;
            }

            let surge_factor = match self.chaos_started_at.get() {
                Some(chaos_start) => self.surges.factor_at(ms_between(*chaos_start, due)),
                None => 1.0,
            };
            let rate = self.rate * surge_factor;
            if rate > 0.0 {
                *next = (number + 1, due + Duration::from_secs_f64(1.0 / rate));
                return Some((number, due));
            }
            next.1 = due + MAX_SLEEP;
        }
    }
}

fn ms_between(from: Instant, to: Instant) -> u64 {
    u64::try_from(to.saturating_duration_since(from).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docent_checker::workload::LoadSurge;

    #[test]
    fn no_requests_pile_up_before_the_load_starts() {
        let pacer = RequestPacer::new(100.0, &Workload::default());
        std::thread::sleep(START_DELAY * 2);
        let load_start = Instant::now();
        let (_, first_due) = pacer.wait_for_next().unwrap();
        assert!(first_due >= load_start);
    }

    #[test]
    fn a_surge_shortens_the_gaps_between_requests_until_it_ends() {
        let surge = LoadSurge { at_ms: 0, for_ms: 100, factor: 10.0 };
        let pacer = RequestPacer::new(50.0, &Workload { surges: vec![surge], ..Workload::default() });
        let (_, first_due) = pacer.wait_for_next().unwrap();
        pacer.chaos_started_at.set(first_due).unwrap();
        let due: Vec<Instant> = (0..80).filter_map(|_| pacer.wait_for_next()).map(|(_, due)| due).collect();
        let gaps: Vec<u128> = due.windows(2).map(|pair| (pair[1] - pair[0]).as_millis()).collect();
        assert_eq!((gaps.first(), gaps.last()), (Some(&2), Some(&20)));
        pacer.stop();
        assert!(pacer.wait_for_next().is_none());
    }
}
