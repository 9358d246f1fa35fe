//! Counts how many people like each item, for the user shards that this node leads, when another node asks.
//!
//! The events are the only record: a count reads all of a shard's, in about half a microsecond each, and replaces the one before. So a changed meaning of events,
//! an erasure or an event that was taken back needs no correction, and writing an event costs nothing here. Counting is kept to a small share of one core:
//! where there are many events and more keep coming, counts are older.

use crate::local_replica::LocalReplica;
use docent_placement::SlotHasher;
use docent_placement::initial::SLOTS_PER_VIRTUAL_WORKER;
use docent_proto::internal::shard::PopularityCountsChunk;
use docent_runtime::{BlockingExecutor, Clock, Deadline};
use docent_shard::StateView;
use docent_shard::popularity_counts::{PopularityCounts, UserItemSignal, day_number, scan_user_item_signals};
use docent_shard::record::encode;
use docent_types::metadata::ClusterMetadata;
use docent_types::schema::Schema;
use docent_types::{Error, ErrorKind, Result, SlotRange, TenantId};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Counting may take one part in so many of a core's time while events keep coming.
const CPU_BUDGET_DIVISOR: u32 = 50;
/// Burst allowance on top of that share, so that quick counts do not wait.
const CPU_BURST_ALLOWANCE: Duration = Duration::from_secs(10);
/// Bytes of an answer, about: whoever asks asks again for the rest.
const TARGET_RESPONSE_BYTES: usize = 1 << 20;

/// The newest count of a user shard.
#[derive(Debug, Default)]
pub struct ShardPopularity(Mutex<LatestCounts>);

#[derive(Clone, Debug, Default)]
struct LatestCounts {
    /// The log index that was counted, and the revision of the schema; `None` before the first count.
    counted_at: Option<(u64, u64)>,
    /// The log index at the last look, counted or not.
    last_polled_index: u64,
    /// By virtual worker of the items; none for those without events.
    chunks: Arc<Vec<PopularityCountsChunk>>,
}

impl ShardPopularity {
    fn latest(&self) -> LatestCounts {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, last: LatestCounts) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = last;
    }

    /// Whether there is something to count: right away where nothing changed since the last look, else when there `is_time`.
    fn is_due(&self, index: u64, schema: u64, is_time: bool) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_quiet = std::mem::replace(&mut last.last_polled_index, index) == index;
        last.counted_at != Some((index, schema)) && (last.counted_at.is_none() || is_quiet || is_time)
    }
}

/// Counts the shards of this node, one at a time.
#[derive(Clone)]
pub struct PopularityCounter {
    hasher: SlotHasher,
    cluster_metadata: watch::Receiver<Arc<ClusterMetadata>>,
    threads: BlockingExecutor,
    clock: Arc<dyn Clock>,
    /// Until when counting has used its share.
    budget_used_until: Arc<tokio::sync::Mutex<Duration>>,
}

impl PopularityCounter {
    /// Counts by the schema of the `catalog`.
    pub fn new(
        hasher: SlotHasher,
        catalog: watch::Receiver<Arc<ClusterMetadata>>,
        threads: BlockingExecutor,
        clock: Arc<dyn Clock>,
    ) -> PopularityCounter {
        PopularityCounter { hasher, cluster_metadata: catalog, threads, clock, budget_used_until: Arc::default() }
    }

    /// The parts of a shard's tallies that differ from the `known` ones, given by virtual worker and digest; some of them where they are large.
    ///
    /// # Errors
    /// `NotLeader`; `DeadlineExceeded` where other shards are counted first; the store's.
    pub async fn changed_counts(
        &self,
        hosted: &LocalReplica,
        counted: &Arc<ShardPopularity>,
        known: &[(u16, u64)],
        deadline: Deadline,
    ) -> Result<Vec<PopularityCountsChunk>> {
        // Entries that change no user, such as stored answers, call for no new count.
        let ((index, view), _) = hosted
            .read_at_leader(deadline, |_| Ok((hosted.state.changes().last_change_index(), hosted.view()?)))
            .await?;
        let turn = async { Ok(self.budget_used_until.clone().lock_owned().await) };
        let mut used = deadline.run_with_timeout("the counts before this one", turn).await?;
        let (started, schema) = (self.clock.monotonic(), self.cluster_metadata.borrow().schema.clone());
        if counted.is_due(index, schema.revision, *used < started + CPU_BURST_ALLOWANCE) {
            let (counting, counted, slots) = (self.clone(), counted.clone(), hosted.slots);
            let work = move || {
                // Finished also where whoever asked has given up by then: the next one finds the result.
                let parts = counting.count_shard(&*view, slots, &schema, day_number(counting.clock.now_ms()))?;
                let took = counting.clock.monotonic().saturating_sub(started);
                *used = started.max(*used) + took * CPU_BUDGET_DIVISOR;
                counted.set(LatestCounts {
                    counted_at: Some((index, schema.revision)),
                    last_polled_index: index,
                    chunks: Arc::new(parts),
                });
                Ok(())
            };
            let count = async { self.threads.run_blocking(work).await.map_err(|_| node_stopping_error())? };
            deadline.run_with_timeout("counting what people like", count).await?;
        }
        Ok(changed_chunks(&counted.latest().chunks, known))
    }

    /// The tallies of a shard.
    fn count_shard(
        &self,
        view: &dyn StateView,
        slots: SlotRange,
        schema: &Schema,
        today: i32,
    ) -> Result<Vec<PopularityCountsChunk>> {
        let tenant = TenantId::default();
        let mut numbers: HashMap<Arc<str>, u32> = HashMap::new();
        let mut ids: Vec<Arc<str>> = Vec::new();
        let mut number = |id: &str| {
            Ok(match numbers.get(id) {
                Some(number) => *number,
                None => {
                    let (id, number) = (Arc::<str>::from(id), ids.len() as u32);
                    ids.push(id.clone());
                    numbers.insert(id, number);
                    number
                }
            })
        };
        let mut tallies: Vec<PopularityCounts> = Vec::new();
        let mut add = |item: u32, said: UserItemSignal| {
            let item = item as usize;
            if tallies.len() <= item {
                tallies.resize(item + 1, PopularityCounts::default());
            }
            tallies[item].add(said, today);
            Ok(())
        };
        scan_user_item_signals(view, &tenant, slots, schema, &mut number, &mut add)?;
        metrics::counter!("docent_popularity_counts_total").increment(1);
        let placed = ids.into_iter().zip(tallies);
        let placed = placed.map(|(id, tally)| (self.hasher.slot(&tenant, &id).0 / SLOTS_PER_VIRTUAL_WORKER, id, tally));
        let mut placed: Vec<(u16, Arc<str>, PopularityCounts)> = placed.collect();
        placed.sort_unstable_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        let part = |items: &[(u16, Arc<str>, PopularityCounts)]| {
            let items_of = items.iter().map(|(_, id, tally)| (&**id, tally)).collect::<Vec<_>>();
            let items_of = encode(&items_of).to_vec();
            PopularityCountsChunk { virtual_worker: items[0].0, digest: chunk_digest(&items_of), items: items_of }
        };
        Ok(placed.chunk_by(|a, b| a.0 == b.0).map(part).collect())
    }
}

fn node_stopping_error() -> Error {
    Error::new(ErrorKind::Unavailable, "this node is stopping")
}

/// Tells two parts apart that one virtual worker had at different times.
fn chunk_digest(bytes: &[u8]) -> u64 {
    blake3::hash(bytes).as_bytes().first_chunk().map_or(0, |eight| u64::from_le_bytes(*eight))
}

/// The parts whose digests differ from `known`, with an empty part for each that is gone. Large results are truncated.
fn changed_chunks(parts: &[PopularityCountsChunk], known: &[(u16, u64)]) -> Vec<PopularityCountsChunk> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    for &(worker, digest) in known {
        let part = match parts.binary_search_by_key(&worker, |part| part.virtual_worker) {
            Ok(at) => parts[at].clone(),
            Err(_) => PopularityCountsChunk { virtual_worker: worker, digest: 0, items: Vec::new() },
        };
        if part.digest != digest {
            bytes += part.items.len();
            found.push(part);
        }
        if bytes >= TARGET_RESPONSE_BYTES {
            break;
        }
    }
    found
}
