//! Measures the time from the acknowledgement of a write to the first answer that could show it.
//!
//! Waiting for a client's next query would measure the client, so the gateway probes a sample of its own writes.

use crate::gateway::Gateway;
use docent_runtime::Deadline;
use docent_types::{LogPosition, NodeId, Result, UserId};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Pause between two probes of one kind.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The last bucket of the histogram. A probe that gives up is counted above it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before a failed probe is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// The places where acknowledged writes are sampled.
#[derive(Default)]
pub(crate) struct FreshnessSamplers {
    pub(crate) events: WriteSampler<UserId>,
    /// A write's position, and the nodes that may show its items.
    pub(crate) items: WriteSampler<(LogPosition, Vec<NodeId>)>,
}

/// Hands a write to the probe only if that is waiting, so no sample spends time in a queue.
pub(crate) struct WriteSampler<T>(Mutex<Option<oneshot::Sender<(T, Instant)>>>);

impl<T> Default for WriteSampler<T> {
    fn default() -> Self {
        WriteSampler(Mutex::new(None))
    }
}

impl<T> WriteSampler<T> {
    pub(crate) fn offer(&self, write: T) {
        if let Some(probe) = self.0.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // The probe is gone only at shutdown.
            let _ = probe.send((write, Instant::now()));
        }
    }

    fn next_sample(&self) -> oneshot::Receiver<(T, Instant)> {
        let (sender, receiver) = oneshot::channel();
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(sender);
        receiver
    }
}

impl Gateway {
    /// Probes for the life of the node, whenever the recommendation store is on. An event has arrived when a complete
    /// answer for its user was made; an item, when every replica that answers queries has indexed it.
    pub async fn probe_freshness(self) -> Result<()> {
        let FreshnessSamplers { events, items } = &self.inner.freshness;
        tokio::join!(
            self.run_freshness_probes("event", events, |user_id, _| Box::pin(self.run_probe_query(user_id))),
            self.run_freshness_probes("item", items, |write, deadline| self.wait_until_indexed(write, deadline)),
        );
        Ok(())
    }

    async fn wait_until_indexed(
        &self,
        (position, holders): (LogPosition, Vec<NodeId>),
        deadline: Deadline,
    ) -> Result<()> {
        self.wait_for_all_replicas(&self.metadata_view()?, position, holders, deadline).await
    }

    async fn run_freshness_probes<T: Clone, F: Future<Output = Result<()>>>(
        &self,
        write: &'static str,
        sampler: &WriteSampler<T>,
        probe: impl Fn(T, Deadline) -> F,
    ) {
        let mut catalog = self.inner.router.cluster_metadata.clone();
        while catalog.wait_for(|catalog| catalog.schema.recommendations.is_some()).await.is_ok() {
            let Ok((sample, acknowledged)) = sampler.next_sample().await else { continue };
            let deadline = Deadline::after(PROBE_TIMEOUT);
            while probe(sample.clone(), deadline).await.is_err() && !deadline.has_passed() {
                tokio::time::sleep(RETRY_DELAY).await; // no event tells a gateway that a shard serves again
            }
            metrics::histogram!("docent_freshness_seconds", "write" => write).record(acknowledged.elapsed());
            tokio::time::sleep(PROBE_INTERVAL).await; // bounds the cost of probing
        }
    }
}
