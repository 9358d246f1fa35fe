//! The inputs to a leader's decisions: the replicated catalog and its own observations.
//!
//! Each has a lock. Whoever needs both takes them here and so always in one order: two callers that took them in different orders would
//! wait for each other for ever, and hold up everything that the coordinator does.

use crate::catalog::State;
use crate::health::Health;
use crate::machine::CatalogMachine;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// See the module.
pub(crate) struct Insight {
    machine: Arc<CatalogMachine>,
    health: Mutex<Health>,
}

impl Insight {
    /// Of a coordinator that has heard nobody at `now`.
    pub(crate) fn new(machine: Arc<CatalogMachine>, now: Duration) -> Insight {
        Insight { machine, health: Mutex::new(Health::new(now)) }
    }

    /// The catalog as applied here. `read` must not come back here.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        self.machine.read(read)
    }

    /// Runs `see` on the locked health state. `see` must not call this again, or it deadlocks.
    pub(crate) fn hear<T>(&self, see: impl FnOnce(&mut Health) -> T) -> T {
        see(&mut self.health.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Both, at one moment. `weigh` must not come back here.
    pub(crate) fn weigh<T>(&self, weigh: impl FnOnce(&State, &mut Health) -> T) -> T {
        self.machine.read(|state| self.hear(|health| weigh(state, health)))
    }
}
