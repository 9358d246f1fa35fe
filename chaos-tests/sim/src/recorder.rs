//! Records the history of a run. A call is recorded when it starts, so the checkers also see calls that never return.

use docent_checker::History;
use docent_checker::MemberName;
use docent_checker::collections::DEFAULT_COLLECTION;
use docent_checker::history::{
    CallError, CallOutcome, ClientCall, ClientOperation, FaultRecord, HistoryHeader, HistoryRecord, Observation,
    PhaseRecord, TimedObservation,
};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::sync::Arc;
use std::time::Duration;

/// Records the history of one collection in a run. Clones append to the same history.
#[derive(Clone)]
pub struct HistoryRecorder {
    history: Arc<Mutex<History>>,
    collection: &'static str,
}

/// Converts a duration to microseconds, the time unit of histories. Saturates at `u64::MAX`.
pub fn to_micros(at: Duration) -> u64 {
    u64::try_from(at.as_micros()).unwrap_or(u64::MAX)
}

impl HistoryRecorder {
    /// Creates a recorder with an empty history.
    pub fn new(header: HistoryHeader) -> HistoryRecorder {
        HistoryRecorder { history: Arc::new(Mutex::new(History::new(header))), collection: DEFAULT_COLLECTION }
    }

    /// Returns the recorder of a collection's history in the same run.
    #[must_use]
    pub fn in_collection(&self, collection: &'static str) -> HistoryRecorder {
        HistoryRecorder { history: self.history.clone(), collection }
    }

    fn history(&self) -> MappedMutexGuard<'_, History> {
        MutexGuard::map(self.history.lock(), |history| history.collection_mut(self.collection))
    }

    /// Replaces the header, which a collection otherwise shares with the default one.
    pub fn record_header(&self, header: HistoryHeader) {
        self.history().header = header;
    }

    /// Records the start of a call, and returns the operation id to pass to [`HistoryRecorder::record_return`].
    pub fn record_call(&self, client: u32, gateway: MemberName, call: ClientCall) -> u64 {
        let mut history = self.history();
        let id = history.operations.len() as u64;
        let open = CallOutcome::Unknown(CallError::new("open", "the run ended before the response"));
        let called_us = to_micros(turmoil::sim_elapsed().unwrap_or_default());
        history.operations.push(ClientOperation {
            id,
            client,
            gateway,
            call,
            called_us,
            returned_us: None,
            outcome: open,
        });
        id
    }

    /// Records the outcome of a call, when its response arrives or the client times out.
    pub fn record_return(&self, id: u64, outcome: CallOutcome) {
        let at = to_micros(turmoil::sim_elapsed().unwrap_or_default());
        if let Some(operation) = self.history().operations.get_mut(id as usize) {
            operation.returned_us = Some(at);
            operation.outcome = outcome;
        }
    }

    /// Counts a member's log lines in the history.
    pub fn log_line_count(&self, member: MemberName) -> u64 {
        let history = self.history();
        let is_line = |observation: &&TimedObservation| matches!(&observation.fact, Observation::Log { member: author, .. } if *author == member);
        history.observations.iter().filter(is_line).count() as u64
    }

    /// Adds an observation.
    pub fn observe(&self, at: Duration, observation: Observation) {
        self.history().observe(to_micros(at), observation);
    }

    /// Adds a fault.
    pub fn record_fault(&self, record: FaultRecord) {
        self.history().push(HistoryRecord::Fault(record));
    }

    /// Records the start of a phase.
    pub fn record_phase(&self, record: PhaseRecord) {
        self.history().push(HistoryRecord::Phase(record));
    }

    /// Returns a copy of the history recorded so far.
    pub fn finish(&self) -> History {
        self.history().clone()
    }
}
