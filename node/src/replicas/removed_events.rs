//! Estimates how many of its accepted events each led user shard no longer stores, so that splits follow what is left.
//!
//! The estimate is kept as a difference, because the count of accepted events is always current. Between two samples,
//! a shard's size therefore follows new events at once, and only removals show late.

use crate::internal_error;
use crate::replicas::local_replica::{LocalReplica, LocalReplicas, RemovedEventEstimate, ReplicaState};
use docent_runtime::{BlockingExecutor, Clock};
use docent_shard::reads::event_sample::estimate_event_count;
use docent_shard::writes::ingest_count;
use docent_types::{Result, ShardId};
use std::sync::Arc;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SAMPLE_RECORDS: u64 = 100_000;
/// A shard that has changed is sampled again after this many times the duration of its last sample, within the bounds.
const COST_FACTOR: u32 = 2_000;
const MIN_SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
const MAX_SAMPLE_INTERVAL: Duration = Duration::from_secs(3_600);

/// Runs for the life of the node.
pub(crate) async fn run(replicas: Arc<LocalReplicas>, clock: Arc<dyn Clock>, threads: BlockingExecutor) -> Result<()> {
    loop {
        for replica in replicas.owning_slots() {
            let ReplicaState::Users(users) = &replica.state else { continue };
            if !replica.group.is_leader() {
                *users.removed_events.lock() = None;
                continue;
            }
            let applied_index = replica.group.applied_index();
            let started_at = clock.monotonic();
            let last = *users.removed_events.lock();
            if last.is_some_and(|last| last.applied_index == applied_index || started_at < last.next_sample_at) {
                continue;
            }
            let sampled_replica = replica.clone();
            match threads.run_blocking(move || sample(&sampled_replica)).await.map_err(internal_error)? {
                Ok(count) => {
                    let cost = clock.monotonic().saturating_sub(started_at) * COST_FACTOR;
                    let next_sample_at = started_at + cost.clamp(MIN_SAMPLE_INTERVAL, MAX_SAMPLE_INTERVAL);
                    *users.removed_events.lock() = Some(RemovedEventEstimate { count, applied_index, next_sample_at });
                }
                // The replica may have been closed meanwhile. A failed store is reported by the disk monitor.
                Err(error) => tracing::debug!(shard = %replica.shard_id, %error, "cannot sample the shard's events"),
            }
        }
        tokio::time::sleep(CHECK_INTERVAL).await; // Elections, splits and writes can each call for a sample.
    }
}

fn sample(replica: &LocalReplica) -> Result<u64> {
    let view = replica.view()?;
    let stored_count = estimate_event_count(&*view, replica.slots, SAMPLE_RECORDS)?;
    Ok(ingest_count::read(&*view)?.saturating_sub(stored_count))
}

/// Returns the estimates for a heartbeat.
pub(crate) fn report(replicas: &LocalReplicas) -> Vec<(ShardId, u64)> {
    let mut counts = Vec::new();
    for replica in replicas.owning_slots() {
        if let ReplicaState::Users(users) = &replica.state {
            let estimate = *users.removed_events.lock();
            counts.extend(estimate.map(|estimate| (replica.shard_id, estimate.count)));
        }
    }
    counts
}
