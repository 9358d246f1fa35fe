//! Measures the time from the acknowledgement of a write until a recommendation can reflect it.
//!
//! Waiting for a client's next query would measure the client, so the gateway probes a sample of its own writes.

use crate::RecommendHandlers;
use docent_gateway::data::items::ItemAccess;
use docent_gateway::state::freshness::{FreshnessSample, SampledWrite};
use docent_runtime::Deadline;
use docent_types::Result;
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use std::time::Duration;

/// Pause between two probes of one kind in one collection.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a probe. It equals the last bucket of the histogram, so that a probe that times out is counted above
/// that bucket.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a failed probe is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl<'a> RecommendHandlers<'a> {
    /// Runs the probes of all collections for the life of the node.
    ///
    /// An event counts as visible once a complete recommendation for its user has been computed. An item counts as
    /// visible once every serving replica has indexed it.
    pub fn probe_freshness(self) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let sampler = self.gateway.freshness();
            let samples = stream::repeat(()).then(move |()| sampler.take_samples()).flat_map(stream::iter);
            let probes: BoxFuture<'a, ()> =
                Box::pin(samples.for_each_concurrent(None, move |sample| self.measure_freshness(sample)));
            probes.await;
            Ok(())
        })
    }

    async fn measure_freshness(self, sample: FreshnessSample) {
        // The collection may have been deleted since the write.
        if let Ok(gateway) = self.gateway.in_collection(sample.collection) {
            let handlers = RecommendHandlers::new(&gateway);
            let deadline = Deadline::after(PROBE_TIMEOUT);
            while handlers.probe_write(&sample.write, deadline).await.is_err() && !deadline.has_passed() {
                tokio::time::sleep(RETRY_DELAY).await; // Nothing notifies the gateway when a shard recovers.
            }
            let delay = sample.acknowledged_at.elapsed();
            metrics::histogram!("docent_freshness_seconds", "write" => sample.write.kind()).record(delay);
            gateway.traffic().record_freshness(delay);
            tokio::time::sleep(PROBE_INTERVAL).await; // Limits the cost of probing.
        }
        self.gateway.freshness().finish(&sample);
    }

    /// Succeeds once a write is visible.
    fn probe_write(self, write: &'a SampledWrite, deadline: Deadline) -> BoxFuture<'a, Result<()>> {
        match write {
            SampledWrite::Event(user_id) => Box::pin(self.run_probe_query(user_id.clone())),
            SampledWrite::Items(position, holders) => Box::pin(async move {
                let view = self.gateway.metadata_view()?;
                ItemAccess::new(self.gateway).wait_for_all_replicas(&view, *position, holders.clone(), deadline).await
            }),
        }
    }
}
