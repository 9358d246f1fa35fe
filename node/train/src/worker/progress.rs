//! Tracks how much of its current phase a worker has done, so that the driver can report on long phases.
use parking_lot::Mutex;

/// The finished share of the phase that a worker started last, from 0 to 1. It stays 0 in a phase that does not report.
#[derive(Default)]
pub(super) struct PhaseProgress(Mutex<f64>);

impl PhaseProgress {
    pub(super) fn reset(&self) {
        *self.0.lock() = 0.0;
    }

    /// Records that one more of the phase's `unit_count` equal units of work is done.
    pub(super) fn finish_unit(&self, unit_count: usize) {
        let mut share = self.0.lock();
        *share = (*share + 1.0 / unit_count.max(1) as f64).min(1.0);
    }

    pub(super) fn share(&self) -> f64 {
        *self.0.lock()
    }
}
