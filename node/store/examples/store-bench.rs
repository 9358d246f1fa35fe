//! Measures the cost of applying and storing events: `cargo run --release -p docent-store --example store-bench --
//! FILE`.
//!
//! The file has lines of the form `user item item ...`. The events are split into batches of 10,000, as in an import,
//! and routed to 8 user shards. The output gives the wall-clock and CPU time per event in microseconds, including
//! background threads.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures with the real clock")]

use bytes::Bytes;
use docent_feedback::EventInterpretation;
use docent_feedback::activity::scan_activities;
use docent_feedback::history::read_history;
use docent_feedback::popularity_counts::UserSignals;
use docent_feedback::training::{EventSelection, ItemNaming, scan_training_users};
use docent_placement::SlotHasher;
use docent_placement::hash::fingerprint;
use docent_shard::{ItemShard, StateView, Transaction, UserShard};
use docent_store::{ShardStore, StateStore, StoreOptions};
use docent_types::append::AppendPolicy;
use docent_types::command::{ItemCommand, UserCommand};
use docent_types::event::Event;
use docent_types::schema::Schema;
use docent_types::{EventId, ItemId, Keyspace, SLOTS, ShardId, SlotRange, UserId};
use std::collections::{BTreeMap, HashMap};
use std::error::Error;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

type BenchResult = Result<(), Box<dyn Error>>;

const USER_SHARDS: u16 = 8;
const ITEM_SHARDS: u16 = 4;
const ALL_SLOTS: SlotRange = SlotRange { first: 0, end: SLOTS };

fn main() -> BenchResult {
    let path = std::env::args().nth(1).ok_or("usage: bench FILE [BATCH] [shuffled]")?;
    let batch: usize = std::env::args().nth(2).map_or(Ok(10_000), |batch| batch.parse())?;
    let mut events = read(&path)?;
    if std::env::args().nth(3).is_some() {
        // Sorting by the hash of the event id interleaves the users, as in data that is sorted by time.
        events.sort_by_cached_key(|event| crc32c::crc32c(event.event_id.as_str().as_bytes()));
    }
    let dir = tempfile::tempdir()?;
    let options = StoreOptions::default();
    let store = StateStore::open(dir.path(), &options)?;
    let hasher = SlotHasher::new(&[7; 16]);
    let bench = Bench { store, hasher, count: events.len() };
    bench.import(&events, batch)?;
    bench.import_again(&events, batch)?;
    bench.items(&events)?;
    bench.reads(&events)?;
    bench.snapshot()?;
    let reopening = Stopwatch::start();
    drop(bench);
    StateStore::open(dir.path(), &options)?.flush()?;
    reopening.print("close and open again", 1);
    Ok(())
}

fn read(path: &str) -> Result<Vec<Event>, Box<dyn Error>> {
    let mut events = Vec::new();
    for line in std::fs::read_to_string(path)?.lines() {
        let mut ids = line.split_ascii_whitespace();
        let Some(user) = ids.next() else { continue };
        let user_id = UserId::new(user)?;
        for item in ids {
            let event_id = EventId::new(format!("0f1e2d3c4b5a6978-{}", events.len()))?;
            let timestamp_ms = 1_700_000_000_000 + events.len() as i64;
            events.push(Event::new(event_id, user_id.clone(), ItemId::new(item)?, "view".into(), timestamp_ms));
        }
    }
    Ok(events)
}

struct Bench {
    store: StateStore,
    hasher: SlotHasher,
    count: usize,
}

impl Bench {
    fn user_shard(&self, index: u16) -> Result<ShardStore, docent_store::StoreError> {
        self.store.shard(ShardId::in_default_collection(Keyspace::Users, index))
    }

    fn import(&self, events: &[Event], batch: usize) -> BenchResult {
        let mut apply = Duration::ZERO;
        let mut commit = Duration::ZERO;
        let total = Stopwatch::start();
        self.append(events, batch, 1, &mut apply, &mut commit)?;
        self.store.flush()?;
        total.print(&format!("apply and commit, batches of {batch}"), self.count);
        println!("  of which apply {:.2} us, commit {:.2} us of wall clock an event", self.us(apply), self.us(commit));
        let usage = self.store.usage()?;
        println!("  {} records, {usage:?}", self.store.verify_and_count_records()?);
        Ok(())
    }

    fn import_again(&self, events: &[Event], batch: usize) -> BenchResult {
        let again = Stopwatch::start();
        self.append(events, batch, 1_000_000, &mut Duration::default(), &mut Duration::default())?;
        again.print("the same again, all duplicates", self.count);
        Ok(())
    }

    fn us(&self, duration: Duration) -> f64 {
        duration.as_secs_f64() * 1e6 / self.count as f64
    }

    fn append(
        &self,
        events: &[Event],
        batch: usize,
        first: u64,
        apply: &mut Duration,
        commit: &mut Duration,
    ) -> BenchResult {
        let machine = UserShard::new(self.hasher);
        for (index, events) in (first..).zip(events.chunks(batch)) {
            let mut routed: BTreeMap<u16, Vec<Event>> = BTreeMap::new();
            for event in events {
                let slot = self.hasher.slot(event.user_id.as_str());
                routed.entry(slot.0 / (SLOTS / USER_SHARDS)).or_default().push(event.clone());
            }
            for (shard, events) in routed {
                let shard = self.user_shard(shard)?;
                let command = UserCommand::append(&events, AppendPolicy::Keep);
                let start = Instant::now();
                let view = shard.view()?;
                let mut tx = Transaction::new(&view);
                machine.apply(&mut tx, index, command)?;
                *apply += start.elapsed();
                let start = Instant::now();
                shard.commit(tx.into_batch(), &index.to_be_bytes())?;
                *commit += start.elapsed();
            }
        }
        Ok(())
    }

    /// Measures creating stubs for all items, and scanning every user shard for popularity signals.
    fn items(&self, events: &[Event]) -> BenchResult {
        let machine = ItemShard::new(self.hasher);
        let mut item_ids: BTreeMap<u16, Vec<ItemId>> = BTreeMap::new();
        for event in events {
            item_ids.entry(self.item_shard(&event.item_id)).or_default().push(event.item_id.clone());
        }
        let stubs = Stopwatch::start();
        for (shard, mut item_ids) in item_ids {
            item_ids.sort();
            item_ids.dedup();
            self.item_command(&machine, shard, ItemCommand::CreateStubs { item_ids })?;
        }
        stubs.print("stubs for all items", self.count);
        let counting = Stopwatch::start();
        let mut pairs = 0;
        for index in 0..USER_SHARDS {
            let view = self.user_shard(index)?.view()?;
            let mut numbers = HashMap::new();
            let mut number = |item: &str| {
                let next = numbers.len() as u32;
                numbers.get(item).copied().unwrap_or_else(|| *numbers.entry(item.to_owned()).or_insert(next))
            };
            let schema = Schema::default();
            scan_activities(&UserShard::new(self.hasher), &view, ALL_SLOTS, &schema, &mut |_, activity| {
                pairs += UserSignals::new(activity, u64::MAX, i64::MAX, &schema, &Default::default(), &mut number)
                    .items
                    .len();
                Ok(())
            })?;
        }
        counting.print(&format!("popularity signals ({pairs} pairs), per event"), self.count);
        Ok(())
    }

    fn item_shard(&self, item_id: &ItemId) -> u16 {
        self.hasher.slot(item_id.as_str()).0 / (SLOTS / ITEM_SHARDS)
    }

    fn item_command(&self, machine: &ItemShard, index: u16, command: ItemCommand) -> BenchResult {
        let shard = self.store.shard(ShardId::in_default_collection(Keyspace::Items, index))?;
        let view = shard.view()?;
        let mut tx = Transaction::new(&view);
        machine.apply(&mut tx, 1, command)?;
        Ok(shard.commit(tx.into_batch(), b"1")?)
    }

    fn reads(&self, events: &[Event]) -> BenchResult {
        let machine = UserShard::new(self.hasher);
        let schema = Schema::default();
        let mut users: Vec<&UserId> = events.iter().map(|event| &event.user_id).collect();
        users.sort();
        users.dedup();
        let histories = Stopwatch::start();
        let mut positives = 0;
        for user_id in &users {
            let slot = self.hasher.slot(user_id.as_str());
            let view = self.user_shard(slot.0 / (SLOTS / USER_SHARDS))?.view()?;
            let history = read_history(
                &machine,
                &view,
                user_id,
                EventInterpretation { schema: &schema, now_ms: 0, products: &fingerprint },
            )?;
            positives += history.map_or(0, |history| history.positives.len());
        }
        histories.print(&format!("history of a user ({positives} positives in all), a user"), users.len());
        let training = Stopwatch::start();
        let mut pairs = 0;
        let mut numbers = HashMap::new();
        for index in 0..USER_SHARDS {
            let view = self.user_shard(index)?.view()?;
            let number = &mut |item: &str| {
                let known = numbers.get(item).copied();
                Ok(known.unwrap_or_else(|| {
                    numbers.insert(item.to_owned(), numbers.len() as u32);
                    numbers.len() as u32 - 1
                }))
            };
            let naming = ItemNaming { product_id: &|_| None, item_number: number };
            let selection = EventSelection::until(i64::MAX);
            scan_training_users(&machine, &view, ALL_SLOTS, &Schema::default(), selection, naming, &mut |user| {
                pairs += user.positives.len();
                Ok(ControlFlow::Continue(()))
            })?;
        }
        training.print(&format!("training input ({pairs} pairs), an event"), self.count);
        let scan = Stopwatch::start();
        let mut keys = 0;
        for index in 0..USER_SHARDS {
            self.user_shard(index)?.view()?.scan(b"", None, &mut |_, _| {
                keys += 1;
                Ok(ControlFlow::Continue(()))
            })?;
        }
        scan.print("a bare scan, a record", keys);
        Ok(())
    }

    fn snapshot(&self) -> BenchResult {
        let taking = Stopwatch::start();
        let source = self.user_shard(0)?;
        let chunks: Vec<Bytes> = source.snapshot()?.chunks(1 << 20).collect::<Result<_, _>>()?;
        let bytes: usize = chunks.iter().map(Bytes::len).sum();
        taking.print(
            &format!("taking a snapshot of one shard ({} chunks, {bytes} bytes), per event", chunks.len()),
            self.count / 8,
        );
        let installing = Stopwatch::start();
        self.user_shard(99)?.install(b"m", chunks.into_iter().map(Ok))?;
        installing.print("its installation, an event", self.count / 8);
        Ok(())
    }
}

/// Measures wall-clock and CPU time from its start.
struct Stopwatch {
    wall: Instant,
    cpu: Duration,
}

impl Stopwatch {
    fn start() -> Stopwatch {
        Stopwatch { wall: Instant::now(), cpu: cpu() }
    }

    fn print(&self, label: &str, count: usize) {
        let wall = self.wall.elapsed();
        let cpu = cpu() - self.cpu;
        let micros_each = |duration: Duration| duration.as_secs_f64() * 1e6 / count.max(1) as f64;
        println!(
            "{label}: {count} in {wall:.2?}, {:.2} us wall and {:.2} us CPU each",
            micros_each(wall),
            micros_each(cpu)
        );
    }
}

/// Returns the user and system time of all threads of this process, with a resolution of 10 ms.
fn cpu() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let after_name = stat.rsplit(')').next().unwrap_or_default();
    let ticks = after_name.split_ascii_whitespace().skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok());
    Duration::from_millis(10 * ticks.sum::<u64>())
}
