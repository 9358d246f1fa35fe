//! Passes a result from a task on one simulated host to the code that waits for it on another.

use parking_lot::Mutex;
use std::sync::Arc;

/// A shared cell through which a host task returns its result.
#[derive(Clone)]
pub struct ResultSlot<T>(Arc<Mutex<Option<T>>>);

impl<T> Default for ResultSlot<T> {
    fn default() -> Self {
        ResultSlot(Arc::default())
    }
}

impl<T> ResultSlot<T> {
    pub(crate) fn fill(&self, value: T) {
        *self.0.lock() = Some(value);
    }

    /// Takes the result and leaves the slot empty.
    pub fn take(&self) -> Option<T> {
        self.0.lock().take()
    }
}
