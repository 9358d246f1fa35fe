//! Counts how many people like each item, for the user shards that this node leads, when another node asks.
//!
//! The events are the only record: a count reads all of a shard's, in about half a microsecond each, and replaces the one before. So a changed meaning of events,
//! an erasure or an event that was taken back needs no correction, and writing an event costs nothing here. Counting is kept to a small share of one core:
//! where there are many events and more keep coming, counts are older.

use crate::shards::Hosted;
use docent_placement::SlotHasher;
use docent_placement::initial::WORKER_SLOTS;
use docent_proto::internal::shard::TallyPart;
use docent_runtime::{Clock, Deadline, Threads};
use docent_shard::View;
use docent_shard::record::encode;
use docent_shard::tally::{Said, Tally, day_of, words};
use docent_types::catalog::Catalog;
use docent_types::schema::Schema;
use docent_types::{Error, Kind, Result, SlotRange, TenantId};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// Counting may take one part in so many of a core's time while events keep coming.
const REST: u32 = 50;
/// Burst allowance on top of that share, so that quick counts do not wait.
const AHEAD: Duration = Duration::from_secs(10);
/// Bytes of an answer, about: whoever asks asks again for the rest.
const ANSWER_BYTES: usize = 1 << 20;

/// The newest count of a user shard.
#[derive(Debug, Default)]
pub struct Counted(Mutex<Last>);

#[derive(Clone, Debug, Default)]
struct Last {
    /// The log index that was counted, and the revision of the schema; `None` before the first count.
    at: Option<(u64, u64)>,
    /// The log index at the last look, counted or not.
    seen: u64,
    /// By virtual worker of the items; none for those without events.
    parts: Arc<Vec<TallyPart>>,
}

impl Counted {
    fn last(&self) -> Last {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, last: Last) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = last;
    }

    /// Whether there is something to count: right away where nothing changed since the last look, else when there `is_time`.
    fn is_due(&self, index: u64, schema: u64, is_time: bool) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_quiet = std::mem::replace(&mut last.seen, index) == index;
        last.at != Some((index, schema)) && (last.at.is_none() || is_quiet || is_time)
    }
}

/// Counts the shards of this node, one at a time.
#[derive(Clone)]
pub struct Tallies {
    hasher: SlotHasher,
    catalog: watch::Receiver<Arc<Catalog>>,
    threads: Threads,
    clock: Arc<dyn Clock>,
    /// Until when counting has used its share.
    used: Arc<tokio::sync::Mutex<Duration>>,
}

impl Tallies {
    /// Counts by the schema of the `catalog`.
    pub fn new(
        hasher: SlotHasher,
        catalog: watch::Receiver<Arc<Catalog>>,
        threads: Threads,
        clock: Arc<dyn Clock>,
    ) -> Tallies {
        Tallies { hasher, catalog, threads, clock, used: Arc::default() }
    }

    /// The parts of a shard's tallies that differ from the `known` ones, given by virtual worker and digest; some of them where they are large.
    ///
    /// # Errors
    /// `NotLeader`; `DeadlineExceeded` where other shards are counted first; the store's.
    pub async fn differing(
        &self,
        hosted: &Hosted,
        counted: &Arc<Counted>,
        known: &[(u16, u64)],
        deadline: Deadline,
    ) -> Result<Vec<TallyPart>> {
        // Entries that change no user, such as stored answers, call for no new count.
        let ((index, view), _) =
            hosted.read_leader(deadline, |_| Ok((hosted.role.changes().newest(), hosted.view()?))).await?;
        let turn = async { Ok(self.used.clone().lock_owned().await) };
        let mut used = deadline.bound("the counts before this one", turn).await?;
        let (started, schema) = (self.clock.monotonic(), self.catalog.borrow().schema.clone());
        if counted.is_due(index, schema.revision, *used < started + AHEAD) {
            let (counting, counted, slots) = (self.clone(), counted.clone(), hosted.slots);
            let work = move || {
                // Finished also where whoever asked has given up by then: the next one finds the result.
                let parts = counting.count(&*view, slots, &schema, day_of(counting.clock.now_ms()))?;
                let took = counting.clock.monotonic().saturating_sub(started);
                *used = started.max(*used) + took * REST;
                counted.set(Last { at: Some((index, schema.revision)), seen: index, parts: Arc::new(parts) });
                Ok(())
            };
            let count = async { self.threads.blocking(work).await.map_err(|_| stopping())? };
            deadline.bound("counting what people like", count).await?;
        }
        Ok(differing(&counted.last().parts, known))
    }

    /// The tallies of a shard.
    fn count(&self, view: &dyn View, slots: SlotRange, schema: &Schema, today: i32) -> Result<Vec<TallyPart>> {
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
        let mut tallies: Vec<Tally> = Vec::new();
        let mut add = |item: u32, said: Said| {
            let item = item as usize;
            if tallies.len() <= item {
                tallies.resize(item + 1, Tally::default());
            }
            tallies[item].add(said, today);
            Ok(())
        };
        words(view, &tenant, slots, schema, &mut number, &mut add)?;
        metrics::counter!("docent_popularity_counts_total").increment(1);
        let placed = ids.into_iter().zip(tallies);
        let placed = placed.map(|(id, tally)| (self.hasher.slot(&tenant, &id).0 / WORKER_SLOTS, id, tally));
        let mut placed: Vec<(u16, Arc<str>, Tally)> = placed.collect();
        placed.sort_unstable_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
        let part = |items: &[(u16, Arc<str>, Tally)]| {
            let items_of = items.iter().map(|(_, id, tally)| (&**id, tally)).collect::<Vec<_>>();
            let items_of = encode(&items_of).to_vec();
            TallyPart { worker: items[0].0, digest: digest(&items_of), items: items_of }
        };
        Ok(placed.chunk_by(|a, b| a.0 == b.0).map(part).collect())
    }
}

fn stopping() -> Error {
    Error::new(Kind::Unavailable, "this node is stopping")
}

/// Tells two parts apart that one virtual worker had at different times.
fn digest(bytes: &[u8]) -> u64 {
    blake3::hash(bytes).as_bytes().first_chunk().map_or(0, |eight| u64::from_le_bytes(*eight))
}

/// The parts whose digests differ from `known`, with an empty part for each that is gone. Large results are truncated.
fn differing(parts: &[TallyPart], known: &[(u16, u64)]) -> Vec<TallyPart> {
    let (mut found, mut bytes) = (Vec::new(), 0);
    for &(worker, digest) in known {
        let part = match parts.binary_search_by_key(&worker, |part| part.worker) {
            Ok(at) => parts[at].clone(),
            Err(_) => TallyPart { worker, digest: 0, items: Vec::new() },
        };
        if part.digest != digest {
            bytes += part.items.len();
            found.push(part);
        }
        if bytes >= ANSWER_BYTES {
            break;
        }
    }
    found
}
