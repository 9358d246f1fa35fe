//! Hands a sample of acknowledged writes to the probes that measure freshness.

use docent_types::traffic::{TRAFFIC_INTERVAL_COUNT, TRAFFIC_INTERVAL_MS};
use docent_types::{CollectionId, LogPosition, NodeId, UserId};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long writes are probed after a request for an overview: as long as its history is.
pub(crate) const OVERVIEW_PROBING_PERIOD: Duration =
    Duration::from_millis((TRAFFIC_INTERVAL_COUNT * TRAFFIC_INTERVAL_MS) as u64);
/// The most probes that a node runs at a time, for all collections.
const MAX_PROBES: usize = 16;

/// What a probe needs to know about a write.
pub enum SampledWrite {
    Event(UserId),
    /// The log position of a write of items, and the nodes that may serve them.
    Items(LogPosition, Vec<NodeId>),
}

impl SampledWrite {
    /// Returns the label `write` of the metric.
    pub fn kind(&self) -> &'static str {
        match self {
            SampledWrite::Event(_) => "event",
            SampledWrite::Items(..) => "item",
        }
    }
}

/// A write that was chosen for a probe.
pub struct FreshnessSample {
    pub collection: CollectionId,
    pub write: SampledWrite,
    pub acknowledged_at: Instant,
}

/// Chooses a write only if none of its kind and collection is being probed, so that no sample's time includes queueing.
#[derive(Default)]
pub struct FreshnessSampler {
    state: Mutex<SamplerState>,
    has_samples: Notify,
}

#[derive(Default)]
struct SamplerState {
    /// The collection and kind of each sample that has not been finished.
    probing: BTreeSet<(CollectionId, &'static str)>,
    new_samples: Vec<FreshnessSample>,
}

impl FreshnessSampler {
    pub(crate) fn offer(&self, collection: CollectionId, write: SampledWrite) {
        let mut state = self.state.lock();
        if state.probing.len() < MAX_PROBES && state.probing.insert((collection, write.kind())) {
            state.new_samples.push(FreshnessSample { collection, write, acknowledged_at: Instant::now() });
            self.has_samples.notify_one();
        }
    }

    /// Waits for new samples. Each must be passed to [`FreshnessSampler::finish`] after its probe.
    pub async fn take_samples(&self) -> Vec<FreshnessSample> {
        self.has_samples.notified().await;
        std::mem::take(&mut self.state.lock().new_samples)
    }

    pub fn finish(&self, sample: &FreshnessSample) {
        self.state.lock().probing.remove(&(sample.collection, sample.write.kind()));
    }
}
