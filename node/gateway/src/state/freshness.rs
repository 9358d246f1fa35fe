//! Hands a sample of acknowledged writes to the probes that measure freshness.

use docent_types::{LogPosition, NodeId, UserId};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// The samplers that select acknowledged writes for measuring how soon they become visible.
#[derive(Default)]
pub struct FreshnessSamplers {
    pub events: WriteSampler<UserId>,
    /// The log position of a write, and the nodes that may serve its items.
    pub items: WriteSampler<(LogPosition, Vec<NodeId>)>,
    /// When this node last reported its traffic for an overview.
    pub overview_requested_at: watch::Sender<Option<Instant>>,
}

impl FreshnessSamplers {
    /// Makes the probes run for `OVERVIEW_PROBING_PERIOD` from now.
    pub(crate) fn record_overview_request(&self) {
        self.overview_requested_at.send_replace(Some(Instant::now()));
    }
}

/// Passes a write to the measuring task only if that task is idle, so that no sample's time includes queueing.
pub struct WriteSampler<T>(Mutex<Option<oneshot::Sender<(T, Instant)>>>);

impl<T> Default for WriteSampler<T> {
    fn default() -> Self {
        WriteSampler(Mutex::new(None))
    }
}

impl<T> WriteSampler<T> {
    pub fn offer(&self, write: T) {
        if let Some(probe) = self.0.lock().take() {
            // Sending fails only at shutdown, when the probe has stopped.
            let _ = probe.send((write, Instant::now()));
        }
    }

    pub fn next_sample(&self) -> oneshot::Receiver<(T, Instant)> {
        let (sender, receiver) = oneshot::channel();
        *self.0.lock() = Some(sender);
        receiver
    }
}
