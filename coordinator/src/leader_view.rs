//! The inputs to a leader's decisions: the replicated catalog and its own observations.
//!
//! Each has a lock. Whoever needs both takes them here and so always in one order: two callers that took them in different orders would
//! wait for each other for ever, and hold up everything that the coordinator does.

use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorState;
use crate::state_machine::MetadataStateMachine;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// See the module.
pub(crate) struct LeaderView {
    state_machine: Arc<MetadataStateMachine>,
    liveness: Mutex<LivenessTracker>,
}

impl LeaderView {
    /// Of a coordinator that has heard nobody at `now`.
    pub(crate) fn new(machine: Arc<MetadataStateMachine>, now: Duration) -> LeaderView {
        LeaderView { state_machine: machine, liveness: Mutex::new(LivenessTracker::new(now)) }
    }

    /// The catalog as applied here. `read` must not come back here.
    pub(crate) fn with_state<T>(&self, read: impl FnOnce(&CoordinatorState) -> T) -> T {
        self.state_machine.read(read)
    }

    /// Runs `see` on the locked health state. `see` must not call this again, or it deadlocks.
    pub(crate) fn with_liveness<T>(&self, see: impl FnOnce(&mut LivenessTracker) -> T) -> T {
        see(&mut self.liveness.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Both, at one moment. `weigh` must not come back here.
    pub(crate) fn with_state_and_liveness<T>(
        &self,
        weigh: impl FnOnce(&CoordinatorState, &mut LivenessTracker) -> T,
    ) -> T {
        self.state_machine.read(|state| self.with_liveness(|health| weigh(state, health)))
    }
}
