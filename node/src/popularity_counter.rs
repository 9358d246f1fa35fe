//! Counts how many users like each item, on the user shards that this node leads, when an item shard requests it.
//!
//! The events are the only source of truth. Each count scans all of a shard's events, at about half a microsecond each,
//! and replaces the previous count. Schema changes, erasures and deleted events therefore need no correction, and
//! ingestion does no extra work. Counting is limited to a small share of one core, so on a large shard under constant
//! writes the counts are less fresh.

use crate::local_replica::LocalReplica;
use docent_placement::SlotHasher;
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_proto::internal::shard::PopularityCountsChunk;
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_shard::StateView;
use docent_shard::popularity_counts::{PopularityCounts, day_number, scan_user_item_signals};
use docent_shard::record::encode;
use docent_types::metadata::ClusterMetadata;
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, Result, SlotRange, TenantId};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// While events keep arriving, recounting may use at most `1 / CPU_BUDGET_DIVISOR` of one core.
const CPU_BUDGET_DIVISOR: u32 = 50;
/// The CPU time that counting may use in a burst beyond that share, so that quick counts do not have to wait.
const CPU_BURST_ALLOWANCE: Duration = Duration::from_secs(10);
/// Writes to a shard count as stopped once none has arrived for this many times the duration of its last count. Polls
/// can be milliseconds apart, so two of them without a write in between do not show that an import has ended.
const IDLE_COUNT_DURATIONS: u32 = 4;
/// The approximate size of one response. The caller requests the remaining chunks separately.
const TARGET_RESPONSE_BYTES: usize = 1 << 20;

/// The latest popularity counts of a user shard.
#[derive(Debug, Default)]
pub struct ShardPopularity(Mutex<LatestCounts>);

#[derive(Clone, Debug, Default)]
struct LatestCounts {
    /// The log index and schema revision of the latest count; `None` before the first.
    counted_at: Option<(u64, u64)>,
    /// How long the latest count took.
    count_duration: Duration,
    /// The log index at the latest request, whether or not it led to a count.
    last_polled_index: u64,
    /// The monotonic time of the first request that saw `last_polled_index`.
    unchanged_since: Duration,
    /// One chunk for each virtual worker whose items have events, sorted by virtual worker.
    chunks: Arc<Vec<PopularityCountsChunk>>,
}

impl ShardPopularity {
    fn latest(&self) -> LatestCounts {
        self.0.lock().clone()
    }

    /// Replaces the counts with those of the given log index and schema revision.
    fn set(&self, counted_at: (u64, u64), chunks: Vec<PopularityCountsChunk>, count_duration: Duration) {
        let mut latest = self.0.lock();
        latest.counted_at = Some(counted_at);
        latest.chunks = Arc::new(chunks);
        latest.count_duration = count_duration;
    }

    /// Records a request that saw `log_index` at the monotonic time `polled_at`, and returns true if the shard should
    /// be counted again.
    ///
    /// The first count, and a count after writes have stopped, run regardless of the CPU budget, so that an idle
    /// shard always converges to exact counts.
    fn is_due(&self, log_index: u64, polled_at: Duration, schema_revision: u64, has_budget: bool) -> bool {
        let mut latest = self.0.lock();
        let is_unchanged = latest.last_polled_index == log_index;
        if !is_unchanged {
            latest.last_polled_index = log_index;
            latest.unchanged_since = polled_at;
        }
        let idle_time = polled_at.saturating_sub(latest.unchanged_since);
        let is_idle = is_unchanged && idle_time >= latest.count_duration * IDLE_COUNT_DURATIONS;
        let is_outdated = latest.counted_at != Some((log_index, schema_revision));
        is_outdated && (latest.counted_at.is_none() || is_idle || has_budget)
    }
}

/// Counts the shards of this node, one at a time.
#[derive(Clone)]
pub struct PopularityCounter {
    hasher: SlotHasher,
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    threads: BlockingExecutor,
    clock: Arc<dyn Clock>,
    /// The monotonic time up to which past counts have used the CPU budget. The lock also serializes counts.
    budget_used_until: Arc<tokio::sync::Mutex<Duration>>,
}

impl PopularityCounter {
    /// Creates a counter that interprets events under the schema in `cluster_metadata`.
    pub fn new(
        hasher: SlotHasher,
        cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
        threads: BlockingExecutor,
        clock: Arc<dyn Clock>,
    ) -> PopularityCounter {
        PopularityCounter { hasher, cluster_metadata, threads, clock, budget_used_until: Arc::default() }
    }

    /// Recounts the shard if that is due, and returns the chunks that differ from the caller's.
    ///
    /// `known_digests` holds a virtual worker and the digest of the caller's chunk for it. A large result is truncated,
    /// so the caller repeats the request until it is empty.
    ///
    /// # Errors
    /// Returns `NotLeader` on a follower, and `DeadlineExceeded` if this or another shard's count takes too long. Also
    /// fails if the store cannot be read.
    pub async fn changed_counts(
        &self,
        replica: &LocalReplica,
        popularity: &Arc<ShardPopularity>,
        known_digests: &[(u16, u64)],
        deadline: Deadline,
    ) -> Result<Vec<PopularityCountsChunk>> {
        // Use the index of the last change to a user, so that other entries, such as stored recommendations, do not
        // trigger a count.
        let ((log_index, view), _) = replica
            .read_at_leader(deadline, |_| Ok((replica.state.changes().last_change_index(), replica.view()?)))
            .await?;
        let polled_at = self.clock.monotonic();
        let lock = async { Ok(self.budget_used_until.clone().lock_owned().await) };
        let mut budget_used_until = deadline.run_with_timeout("waiting for earlier popularity counts", lock).await?;

        let started_at = self.clock.monotonic();
        let schema = self.cluster_metadata.borrow().schema.clone();
        let has_budget = *budget_used_until < started_at + CPU_BURST_ALLOWANCE;
        if popularity.is_due(log_index, polled_at, schema.revision, has_budget) {
            let counter = self.clone();
            let popularity = popularity.clone();
            let slots = replica.slots;
            // The count finishes even if the caller times out, so that the next request finds its result.
            let count = async move {
                let result = self
                    .threads
                    .run_blocking(move || {
                        let chunks = counter.count_shard(&*view, slots, &schema, day_number(counter.clock.now_ms()))?;
                        let elapsed = counter.clock.monotonic().saturating_sub(started_at);
                        *budget_used_until = started_at.max(*budget_used_until) + elapsed * CPU_BUDGET_DIVISOR;
                        popularity.set((log_index, schema.revision), chunks, elapsed);
                        Ok(())
                    })
                    .await;
                result.map_err(|_| node_stopping_error())?
            };
            deadline.run_with_timeout("counting popularity", count).await?;
        }
        Ok(changed_chunks(&popularity.latest().chunks, known_digests))
    }

    /// Counts all events of a shard, and returns one chunk for each virtual worker, in order.
    fn count_shard(
        &self,
        view: &dyn StateView,
        slots: SlotRange,
        schema: &Schema,
        today: i32,
    ) -> Result<Vec<PopularityCountsChunk>> {
        let tenant = TenantId::default();
        let mut numbering = ItemNumbering::default();
        let mut counts_by_number: Vec<PopularityCounts> = Vec::new();
        scan_user_item_signals(
            view,
            &tenant,
            slots,
            schema,
            &mut |id| Ok(numbering.number(id)),
            &mut |number, signal| {
                let index = number as usize;
                if counts_by_number.len() <= index {
                    counts_by_number.resize(index + 1, PopularityCounts::default());
                }
                counts_by_number[index].add(signal, today);
                Ok(())
            },
        )?;
        metrics::counter!("docent_popularity_counts_total").increment(1);

        let mut items = Vec::with_capacity(counts_by_number.len());
        for (id, counts) in numbering.ids.into_iter().zip(counts_by_number) {
            let virtual_worker = self.hasher.slot(&tenant, &id).0 / SLOTS_PER_VIRTUAL_WORKER;
            items.push(CountedItem { virtual_worker, id, counts });
        }
        items.sort_unstable_by(|a, b| (a.virtual_worker, &a.id).cmp(&(b.virtual_worker, &b.id)));
        Ok(items.chunk_by(|a, b| a.virtual_worker == b.virtual_worker).map(encode_chunk).collect())
    }
}

/// Numbers item ids in order of first appearance.
#[derive(Default)]
struct ItemNumbering {
    numbers: HashMap<Arc<str>, u32>,
    ids: Vec<Arc<str>>,
}

impl ItemNumbering {
    fn number(&mut self, id: &str) -> u32 {
        if let Some(number) = self.numbers.get(id) {
            return *number;
        }
        let number = self.ids.len() as u32;
        let id = Arc::<str>::from(id);
        self.ids.push(id.clone());
        self.numbers.insert(id, number);
        number
    }
}

struct CountedItem {
    virtual_worker: u16,
    id: Arc<str>,
    counts: PopularityCounts,
}

/// Encodes the items of one virtual worker. `items` must not be empty.
fn encode_chunk(items: &[CountedItem]) -> PopularityCountsChunk {
    let entries: Vec<(&str, &PopularityCounts)> = items.iter().map(|item| (&*item.id, &item.counts)).collect();
    let bytes = encode(&entries).to_vec();
    PopularityCountsChunk { virtual_worker: items[0].virtual_worker, digest: chunk_digest(&bytes), items: bytes }
}

fn node_stopping_error() -> Error {
    Error::new(ErrorKind::Unavailable, "this node is stopping")
}

/// Returns a 64-bit hash by which a caller can tell whether its copy of a chunk is current.
fn chunk_digest(bytes: &[u8]) -> u64 {
    blake3::hash(bytes).as_bytes().first_chunk().map_or(0, |prefix| u64::from_le_bytes(*prefix))
}

/// Returns the chunks whose digests differ from `known_digests`, up to about [`TARGET_RESPONSE_BYTES`]. A virtual
/// worker without events has an empty chunk with digest 0.
fn changed_chunks(chunks: &[PopularityCountsChunk], known_digests: &[(u16, u64)]) -> Vec<PopularityCountsChunk> {
    let mut changed = Vec::new();
    let mut response_bytes = 0;
    for &(virtual_worker, known_digest) in known_digests {
        let chunk = match chunks.binary_search_by_key(&virtual_worker, |chunk| chunk.virtual_worker) {
            Ok(index) => chunks[index].clone(),
            Err(_) => PopularityCountsChunk { virtual_worker, digest: 0, items: Vec::new() },
        };
        if chunk.digest != known_digest {
            response_bytes += chunk.items.len();
            changed.push(chunk);
        }
        if response_bytes >= TARGET_RESPONSE_BYTES {
            break;
        }
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_budget_a_shard_is_recounted_only_after_its_writes_have_stopped() {
        let popularity = ShardPopularity::default();
        let is_due = |log_index, now_ms| popularity.is_due(log_index, Duration::from_millis(now_ms), 1, false);
        assert!(is_due(5, 0), "the first count needs no budget");
        popularity.set((5, 1), Vec::new(), Duration::from_secs(1));

        assert!(!is_due(6, 10_000));
        assert!(!is_due(6, 10_005), "two polls between the same two writes should not look like an idle shard");
        assert!(!is_due(7, 12_000));
        assert!(!is_due(7, 14_000));
        assert!(is_due(7, 16_000));
        popularity.set((7, 1), Vec::new(), Duration::from_secs(1));
        assert!(!is_due(7, 60_000), "the counts are current");
    }
}
