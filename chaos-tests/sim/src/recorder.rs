//! Records the history of a run. A call is recorded when it starts, so the checkers also see calls that never return.

use docent_trial::History;
use docent_trial::Member;
use docent_trial::history::{Call, FaultMark, Header, Observed, Operation, Outcome, PhaseMark, Refusal, Sighting};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Records one history. Clones append to the same history.
#[derive(Clone)]
pub struct Recorder {
    history: Arc<Mutex<History>>,
}

/// Converts a duration to microseconds, the time unit of histories. Saturates at `u64::MAX`.
pub fn us(at: Duration) -> u64 {
    u64::try_from(at.as_micros()).unwrap_or(u64::MAX)
}

impl Recorder {
    /// Creates a recorder with an empty history.
    pub fn new(header: Header) -> Recorder {
        Recorder { history: Arc::new(Mutex::new(History::new(header))) }
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the start of a call, and returns the operation id to pass to [`HistoryRecorder::record_return`].
    pub fn called(&self, client: u32, gateway: Member, call: Call) -> u64 {
        let mut history = self.history();
        let id = history.operations.len() as u64;
        let open = Outcome::Unknown(Refusal::new("open", "the run ended before the answer"));
        let called_us = us(turmoil::sim_elapsed().unwrap_or_default());
        history.operations.push(Operation { id, client, gateway, call, called_us, returned_us: None, outcome: open });
        id
    }

    /// Records the outcome of a call, when its response arrives or the client times out.
    pub fn returned(&self, id: u64, outcome: Outcome) {
        let at = us(turmoil::sim_elapsed().unwrap_or_default());
        if let Some(operation) = self.history().operations.get_mut(id as usize) {
            operation.returned_us = Some(at);
            operation.outcome = outcome;
        }
    }

    /// Counts a member's log lines in the history.
    pub fn log_lines(&self, member: Member) -> u64 {
        let history = self.history();
        let is_line =
            |sighting: &&Sighting| matches!(&sighting.what, Observed::Log { member: one, .. } if *one == member);
        history.observed.iter().filter(is_line).count() as u64
    }

    /// Adds an observation.
    pub fn see(&self, at: Duration, what: Observed) {
        self.history().see(us(at), what);
    }

    /// Adds a fault.
    pub fn fault(&self, mark: FaultMark) {
        self.history().faults.push(mark);
    }

    /// Records the start of a phase.
    pub fn phase(&self, mark: PhaseMark) {
        self.history().phases.push(mark);
    }

    /// Returns a copy of the history recorded so far.
    pub fn finish(&self) -> History {
        self.history().clone()
    }
}
