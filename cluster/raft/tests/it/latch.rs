//! A latch with which a test can block other threads at a chosen point.

use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

/// Blocks threads while it is closed. It starts open, and clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Latch(Arc<LatchState>);

#[derive(Debug, Default)]
struct LatchState {
    is_closed: Mutex<bool>,
    changed: Condvar,
}

impl Latch {
    pub(crate) fn set_closed(&self, is_closed: bool) {
        *self.0.is_closed.lock() = is_closed;
        self.0.changed.notify_all();
    }

    pub(crate) fn wait_until_open(&self) {
        let mut is_closed = self.0.is_closed.lock();
        self.0.changed.wait_while(&mut is_closed, |is_closed| *is_closed);
    }
}
