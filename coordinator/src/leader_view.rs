//! The inputs to the leader's decisions: the replicated state and the leader's own observations.

use crate::liveness::LivenessTracker;
use crate::metadata::CoordinatorState;
use crate::state_machine::MetadataStateMachine;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Gives access to the replicated state and the liveness tracker, each of which has its own lock.
///
/// Code that needs both must use [`LeaderView::with_state_and_liveness`]. Taking the locks in the opposite order would
/// deadlock the whole coordinator.
pub(crate) struct LeaderView {
    state_machine: Arc<MetadataStateMachine>,
    liveness: Mutex<LivenessTracker>,
}

impl LeaderView {
    /// Creates the view of a coordinator that has not heard from any member as of `now`.
    pub(crate) fn new(state_machine: Arc<MetadataStateMachine>, now: Duration) -> LeaderView {
        LeaderView { state_machine, liveness: Mutex::new(LivenessTracker::new(now)) }
    }

    /// Runs `read` on the applied state. `read` must not call back into this view.
    pub(crate) fn with_state<T>(&self, read: impl FnOnce(&CoordinatorState) -> T) -> T {
        self.state_machine.read(read)
    }

    /// Runs `access` on the liveness tracker. `access` must not call back into this view.
    pub(crate) fn with_liveness<T>(&self, access: impl FnOnce(&mut LivenessTracker) -> T) -> T {
        access(&mut self.liveness.lock())
    }

    /// Runs `access` while holding both locks. `access` must not call back into this view.
    pub(crate) fn with_state_and_liveness<T>(
        &self,
        access: impl FnOnce(&CoordinatorState, &mut LivenessTracker) -> T,
    ) -> T {
        self.state_machine.read(|state| self.with_liveness(|liveness| access(state, liveness)))
    }
}
