//! Measures the time from the acknowledgement of a write until a recommendation can reflect it.
//!
//! Waiting for a client's next query would measure the client, so the gateway probes a sample of its own writes.

use crate::RecommendHandlers;
use docent_gateway::data::items::ItemAccess;
use docent_gateway::state::freshness::{FreshnessSamplers, WriteSampler};
use docent_runtime::Deadline;
use docent_types::traffic::{TRAFFIC_INTERVAL_COUNT, TRAFFIC_INTERVAL_MS};
use docent_types::{LogPosition, NodeId, Result};
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::Instant;

/// Pause between two probes of one kind.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a probe. It equals the last bucket of the histogram, so that a probe that times out is counted above
/// that bucket.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a failed probe is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long writes are probed after a request for an overview: as long as its history is.
const OVERVIEW_PROBING_PERIOD: Duration = Duration::from_millis((TRAFFIC_INTERVAL_COUNT * TRAFFIC_INTERVAL_MS) as u64);

impl<'a> RecommendHandlers<'a> {
    /// Runs the probes for the life of the node, whenever the recommendation store is on or somebody has recently
    /// requested an overview.
    ///
    /// An event counts as visible once a complete recommendation for its user has been computed. An item counts as
    /// visible once every serving replica has indexed it.
    pub fn probe_freshness(self) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let FreshnessSamplers { events, items, .. } = self.gateway.freshness();
            tokio::join!(
                self.run_freshness_probes("event", events, |user_id, _| Box::pin(self.run_probe_query(user_id))),
                self.run_freshness_probes("item", items, |write, deadline| self.wait_until_indexed(write, deadline)),
            );
            Ok(())
        })
    }

    async fn wait_until_indexed(
        self,
        (position, holders): (LogPosition, Vec<NodeId>),
        deadline: Deadline,
    ) -> Result<()> {
        ItemAccess::new(self.gateway)
            .wait_for_all_replicas(&self.gateway.metadata_view()?, position, holders, deadline)
            .await
    }

    /// Waits until the recommendation store is on or an overview was requested recently. Returns false at shutdown.
    async fn wait_until_freshness_is_needed(self) -> bool {
        let mut metadata = self.gateway.router().cluster_metadata.clone();
        let mut requested_at = self.gateway.freshness().overview_requested_at.subscribe();
        let is_recent = |time: &Option<Instant>| time.is_some_and(|time| time.elapsed() < OVERVIEW_PROBING_PERIOD);
        tokio::select! {
            biased;
            result = metadata.wait_for(|metadata| metadata.collection.schema.recommendations.is_some()) => result.is_ok(),
            result = requested_at.wait_for(is_recent) => result.is_ok(),
        }
    }

    async fn run_freshness_probes<T: Clone, F: Future<Output = Result<()>>>(
        self,
        write_kind: &'static str,
        sampler: &WriteSampler<T>,
        probe: impl Fn(T, Deadline) -> F,
    ) {
        while self.wait_until_freshness_is_needed().await {
            let Ok((sample, acknowledged_at)) = sampler.next_sample().await else { continue };
            let deadline = Deadline::after(PROBE_TIMEOUT);
            while probe(sample.clone(), deadline).await.is_err() && !deadline.has_passed() {
                tokio::time::sleep(RETRY_DELAY).await; // Nothing notifies the gateway when a shard recovers.
            }
            let delay = acknowledged_at.elapsed();
            metrics::histogram!("docent_freshness_seconds", "write" => write_kind).record(delay);
            self.gateway.traffic().record_freshness(delay);
            tokio::time::sleep(PROBE_INTERVAL).await; // Limits the cost of probing.
        }
    }
}
